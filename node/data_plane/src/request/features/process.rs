//! Passes a request through its route's external processors in the configured order, and the
//! response in reverse order.
//!
//! Processors are shown (sent) the parsed request head, without the credentials that are also
//! withheld from the endpoint. Their changes are applied before the route's own edits. A processor
//! in shadow mode is called too, but its changes and refusals are not applied.
//!
//! This file handles refusals and failures; `by_http` and `ext_proc` implement the two protocols
//! for calling a processor.

mod by_http;
mod changes;
mod connection;
mod error;
mod ext_proc;

pub(crate) use changes::{ProcessedHeaders, ProcessedPath};

use self::{changes::ShownRequest, error::ProcessorError, ext_proc::Stream};
use super::{bodies, whole_response::Awaited};
use crate::request::{
    rejection::{Rejection, call_error::ImmediateStatus},
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        prepared::Replaced,
        response_body::ResponseBody,
    },
    values::credentials::remove_credentials,
};
use bytes::Bytes;
use config::{ProcessorConfig, ProcessorFailure, ProcessorProtocol, ShownPart, WHOLE_BODY_MAX};
use http::{Response, header, request::Parts};
use http_body::Body as _;
use live::{auth::RefusedResponse, snapshot::LiveProcessor};
use protocol::{head_checks, incoming_body::IncomingBody};
use std::sync::Arc;
use telemetry::rule_notes::ProcessorResult;

/// The open gRPC streams to those external processors of a request that wait to be shown its
/// response.
#[derive(Default)]
pub(crate) struct OpenStreams(Vec<Stream>);

impl OpenStreams {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any external processor wants the response body. Processors in shadow mode are
    /// ignored, so that they do not affect the request to the endpoint.
    pub(crate) fn want_body(&self) -> bool {
        self.0
            .iter()
            .any(|stream| stream.wants_response_body() && !stream.processor().config.is_shadow())
    }
}

/// What follows after an external processor has let a request pass.
#[expect(
    clippy::large_enum_variant,
    reason = "it is only returned, and never stored"
)]
enum Passed {
    Done,
    /// The processor also wants to see the response, on this stream.
    AwaitsResponse(Stream),
}

/// Why an external processor stops a request: it has answered itself, it has failed, or the body
/// could not be read for it.
enum Stop {
    /// The processor has answered in the endpoint's place.
    Answered(RefusedResponse),
    /// The processor has not answered in time, or its answer is invalid.
    Failed(ProcessorError),
    /// The body is too large to send to the external processor, or has broken off.
    Unread(Rejection),
}

/// The parts of a request that an external processor can be shown, and may change.
struct RequestInProcess<'r, 'a> {
    admitted: &'r AdmittedRequest<'a>,
    shown: &'r mut ShownRequest,
    body: &'r mut IncomingBody,
    /// The caller's own query and body, once a processor has replaced them.
    replaced: &'r mut Replaced,
}

impl RequestInProcess<'_, '_> {
    /// Whether the request has a body to send to an external processor. Only a request that is
    /// forwarded has one.
    fn has_body(&self) -> bool {
        matches!(self.admitted.action, ResolvedAction::Forward(_)) && !self.body.is_end_stream()
    }

    /// Reads the whole request body for a processor. `None` if there is none, or the processor is
    /// not shown it.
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
        let length_max = self
            .body
            .size_hint()
            .exact()
            .or(live.route.max_body.map(|size| size.0));

        // Reading a body that turns out too large fails the request, which a processor in shadow
        // mode must never cause.
        if processor.config.is_shadow() && length_max.is_none_or(|length| length > WHOLE_BODY_MAX) {
            return Err(Stop::Failed(ProcessorError::RequestNotShown));
        }

        bodies::read_in_place(self.body, live, context)
            .await
            .map(Some)
            .map_err(Stop::Unread)
    }
}

/// Passes a request through the route's processors. The streams of those that also want the
/// response are left in `awaited`.
pub(crate) async fn request(
    awaited: &mut Option<Box<Awaited>>,
    admitted: &mut AdmittedRequest<'_>,
    parts: &mut Parts,
    body: &mut IncomingBody,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let mut shown = shown_request(admitted, parts, context);
    let mut streams = Vec::new();
    let mut replaced = Replaced::default();
    for name in admitted.live_route.route.processors() {
        let processor = context
            .snapshot
            .processor(name)
            .cloned()
            .ok_or(Rejection::ProcessorFailed)?;

        let request = RequestInProcess {
            admitted,
            shown: &mut shown,
            body,
            replaced: &mut replaced,
        };
        let outcome = match processor.config.protocol {
            ProcessorProtocol::Http => by_http::ask(&processor, request, context)
                .await
                .map(|()| Passed::Done),
            ProcessorProtocol::ExtProc => Stream::show_request(&processor, request, context).await,
        };

        let remark = shown.take_remark();
        let ended = match outcome {
            Ok(Passed::AwaitsResponse(_)) if is_own_page(admitted, context) => Ok(remark),
            Ok(Passed::AwaitsResponse(stream)) => {
                streams.push(stream.with_remark(remark));
                continue;
            }
            Ok(Passed::Done) => Ok(remark),
            Err(stop) => Err(stop),
        };
        conclude(&processor, ended, Rejection::ProcessorFailed, context)?;
    }

    if matches!(body, IncomingBody::Whole(_)) {
        // The body has been read, so the caller needs no further `100 Continue`.
        parts.headers.remove(header::EXPECT);
    }

    if !streams.is_empty() {
        awaited.get_or_insert_default().streams = OpenStreams(streams);
    }

    if shown.has_new_target() {
        replaced.query = Some(admitted.checked.query.to_string());
    }
    if replaced.query.is_some() || replaced.body.is_some() {
        parts.extensions.insert(replaced);
    }

    shown.apply(admitted, parts, context)
}

/// Passes a response through the processors that wait for it, the last one first.
pub(crate) async fn response(
    open: OpenStreams,
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    for stream in open.0.into_iter().rev() {
        let processor = stream.processor().clone();
        let ended = stream.show_response(response, admitted, context).await;
        conclude(&processor, ended, Rejection::ResponseUnprocessed, context)?;
    }
    Ok(())
}

/// Records an external processor's result in the metrics and for the log, and returns the rejection
/// if the request must stop. If the processor has let the request pass, `ended` may hold a note for
/// the log.
fn conclude(
    processor: &LiveProcessor,
    ended: Result<Option<String>, Stop>,
    on_failure: Rejection,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let config = &processor.config;
    let Conclusion {
        result,
        note,
        rejection,
    } = Conclusion::new(ended, config, on_failure);

    processor.count(result);
    context.end_call(
        &config.name,
        result.as_str(),
        result == ProcessorResult::Failed,
    );
    context
        .report
        .rules
        .get_or_insert_default()
        .add_processor(&config.name, result, note);

    rejection.map_or(Ok(()), Err)
}

/// What follows from the end of a call to a processor.
struct Conclusion {
    result: ProcessorResult,
    /// A note for the access log.
    note: Option<String>,
    /// `None` if the request goes on.
    rejection: Option<Rejection>,
}

impl Conclusion {
    fn new(
        ended: Result<Option<String>, Stop>,
        config: &ProcessorConfig,
        on_failure: Rejection,
    ) -> Self {
        match ended {
            Ok(remark) => Self {
                result: ProcessorResult::Passed,
                note: remark,
                rejection: None,
            },
            Err(Stop::Answered(response)) if config.is_shadow() => Self {
                result: ProcessorResult::ShadowRefused,
                note: details_of(&response),
                rejection: None,
            },
            Err(Stop::Answered(response)) => Self {
                result: ProcessorResult::Refused,
                note: details_of(&response),
                rejection: Some(Rejection::Processor(response)),
            },
            Err(Stop::Failed(why)) => {
                let refuses = config.failure == ProcessorFailure::Refuse && !config.is_shadow();
                Self {
                    result: ProcessorResult::Failed,
                    note: Some(why.to_string()),
                    rejection: refuses.then_some(on_failure),
                }
            }
            Err(Stop::Unread(why)) => Self {
                result: ProcessorResult::Unread,
                note: Some(why.title().to_string()),
                rejection: Some(why),
            },
        }
    }
}

fn details_of(response: &RefusedResponse) -> Option<String> {
    ImmediateStatus::from_response(response)?.details.clone()
}

/// Builds the request as the first processor is shown it.
fn shown_request(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &RequestContext,
) -> ShownRequest {
    let checked = &admitted.checked;
    let mut headers = parts.headers.clone();
    head_checks::strip_request(&mut headers, &checked.head);
    remove_credentials(
        &mut headers,
        admitted.live_route,
        context.accepted_by,
        &context.connection.environment.keys,
    );

    headers.remove(header::EXPECT);
    if let Some(host) = &checked.head.authority {
        headers.append(header::HOST, host.clone());
    }
    if let Some(identity) = &admitted.identity {
        for (name, value) in identity.header_fields() {
            headers.insert(name, value.clone());
        }
    }
    context.added_headers(checked).insert_into(&mut headers);

    let separator = if checked.query.is_empty() { "" } else { "?" };
    ShownRequest::new(
        parts.method.clone(),
        format!("{}{separator}{}", checked.path.text, checked.query),
        headers,
    )
}

/// Whether the request is for an account or the console, whose responses have new keys. No
/// processor is shown those.
fn is_own_page(admitted: &AdmittedRequest<'_>, context: &RequestContext) -> bool {
    match (&admitted.action, context.snapshot.gateway.admin.bind) {
        (ResolvedAction::Account(_), _) => true,
        (ResolvedAction::Forward(target), Some(admin)) => target.to.service.service.leads_to(admin),
        _ => false,
    }
}
