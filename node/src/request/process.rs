//! Shows a request to the processors of its route, in their order, and its response in the opposite order.
//!
//! They see the caller's head as it was understood, without the credentials that the endpoint does not get either. What they change is
//! applied before the route's own edits. This file decides what a refusal or a failure means; `by_http` and `ext_proc` ask.

mod by_http;
mod changes;
mod connection;
mod ext_proc;

pub(super) use changes::ProcessedHeaders;

use super::{AdmittedRequest, Rejection, RequestContext, ResolvedAction, ResponseBody, bodies, cache, identify::remove_credentials};
use crate::{
    live::{auth::RefusedResponse, snapshot::LiveProcessor},
    protocol::{head_checks, incoming_body::IncomingBody},
    telemetry::rule_notes::ProcessorResult,
};
use bytes::Bytes;
use changes::ShownRequest;
use config::{ProcessorFailure, ProcessorProtocol, ShownPart, WHOLE_BODY_MAX};
use ext_proc::Stream;
use http::{Response, header, request::Parts};
use http_body::Body as _;
use std::sync::Arc;

/// The processors that wait for the response.
pub(super) type OpenStreams = Option<Box<[Stream]>>;

/// Why a processor does not simply let a request go on.
enum Stop {
    /// It has answered in the endpoint's place.
    Answered(RefusedResponse),
    /// It has not answered in time, or wrongly.
    Failed(String),
    /// The body is too large to show, or has broken off.
    Unread(Rejection),
}

/// What a processor can be shown of a request.
struct Asked<'r, 'a> {
    admitted: &'r AdmittedRequest<'a>,
    shown: &'r mut ShownRequest,
    body: &'r mut IncomingBody,
}

pub(super) async fn request(
    open: &mut OpenStreams,
    admitted: &mut AdmittedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let mut shown = shown_request(admitted, parts, context);
    let mut streams = Vec::new();
    for name in admitted.live_route.route.processors() {
        let processor = context.snapshot.processor(name).cloned().ok_or(Rejection::ProcessorFailed)?;
        let asked = Asked { admitted, shown: &mut shown, body };
        let waits = match processor.config.protocol {
            ProcessorProtocol::Http => by_http::ask(&processor, asked, context).await.map(|()| None),
            ProcessorProtocol::ExtProc => Stream::show_request(&processor, asked, context).await,
        };
        match waits {
            Ok(Some(stream)) => streams.push(stream),
            ended => conclude(&processor, ended.map(drop), Rejection::ProcessorFailed, context)?,
        }
    }
    if streams.iter().any(|stream| stream.wants_response_body() && !stream.processor().config.is_shadow()) {
        shown.ask_for_whole_response();
    }
    if matches!(body, IncomingBody::Whole(_)) {
        // The caller has been told to go on.
        parts.headers.remove(header::EXPECT);
    }
    *open = (!streams.is_empty()).then(|| streams.into());
    shown.apply(admitted, parts, context)
}

pub(super) async fn response(
    open: OpenStreams,
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    // The compressed forms of the original must not be served in its place.
    response.extensions_mut().remove::<cache::StoredBodyId>();
    for stream in open.unwrap_or_default().into_iter().rev() {
        let processor = stream.processor().clone();
        let ended = stream.show_response(response, admitted, context).await;
        conclude(&processor, ended, Rejection::ResponseUnprocessed, context)?;
    }
    Ok(())
}

/// Counts what a processor has said, and decides whether the request goes on.
fn conclude(
    processor: &LiveProcessor,
    ended: Result<(), Stop>,
    on_failure: Rejection,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let config = &processor.config;
    let (result, error, rejection) = match ended {
        Ok(()) => (ProcessorResult::Passed, None, None),
        Err(Stop::Answered(_)) if config.is_shadow() => (ProcessorResult::ShadowRefused, None, None),
        Err(Stop::Answered(response)) => (ProcessorResult::Refused, None, Some(Rejection::Processor(response))),
        Err(Stop::Failed(why)) => {
            let refuses = config.failure == ProcessorFailure::Refuse && !config.is_shadow();
            (ProcessorResult::Failed, Some(why), refuses.then_some(on_failure))
        }
        Err(Stop::Unread(why)) => (ProcessorResult::Unread, Some(why.title().to_string()), Some(why)),
    };
    processor.count(result);
    context.report.rules.get_or_insert_default().add_processor(&config.name, result, error);
    rejection.map_or(Ok(()), Err)
}

fn shown_request(admitted: &AdmittedRequest<'_>, parts: &Parts, context: &RequestContext) -> ShownRequest {
    let checked = &admitted.checked;
    let mut headers = parts.headers.clone();
    head_checks::strip_request(&mut headers, &checked.head);
    remove_credentials(&mut headers, admitted.live_route, context.accepted_by, &context.connection.environment.keys);
    headers.remove(header::EXPECT);
    headers.extend(checked.head.authority.clone().map(|host| (header::HOST, host)));
    for (name, value) in admitted.identity.iter().flat_map(|identity| identity.header_fields()) {
        headers.insert(name, value.clone());
    }
    context.added_headers(checked).insert_into(&mut headers);
    let separator = if checked.query.is_empty() { "" } else { "?" };
    ShownRequest::new(parts.method.clone(), format!("{}{separator}{}", checked.path.text, checked.query), headers)
}

impl Asked<'_, '_> {
    /// Only an action that sends the body on has one.
    fn has_body(&self) -> bool {
        matches!(self.admitted.action, ResolvedAction::Forward(_)) && !self.body.is_end_stream()
    }

    /// `None` if there is none, or the processor is not shown it.
    async fn whole_body(
        &mut self,
        processor: &Arc<LiveProcessor>,
        part: ShownPart,
        context: &mut RequestContext,
    ) -> Result<Option<Bytes>, Stop> {
        if part != ShownPart::Body || !self.has_body() {
            return Ok(None);
        }
        let live = self.admitted.live_route;
        let longest = self.body.size_hint().exact().or(live.route.max_body.map(|size| size.0));
        if processor.config.is_shadow() && longest.is_none_or(|length| length > WHOLE_BODY_MAX) {
            return Err(Stop::Failed("the body may be too large to show".into()));
        }
        bodies::read_in_place(self.body, live, context).await.map(Some).map_err(Stop::Unread)
    }
}
