//! Buffers the bodies of routes that validate or edit them, and passes them to `bodies`.
//! Other routes stream their bodies.
//!
//! A request is processed before the cache and gRPC transcoding, and a response after both.
//! `incoming` holds the checks of a request, and `explain` predicts their result for
//! `shoal explain` and for the impact analysis of a configuration change. `buffering` and `threads`
//! also serve other features that need a whole body.

mod buffering;
mod call_target;
mod explain;
mod incoming;
mod own_response;
mod response;
mod threads;
mod variables;

pub(crate) use buffering::{read_in_place, read_request, read_response};
pub use explain::{BodyProspect, ForeseenChecks, predict_for_diff, predict_for_explain};
pub(crate) use own_response::own_response;
pub(crate) use response::{change_response, tag_suffix};
pub(crate) use threads::{run_on_thread, work_on};

use self::{incoming::IncomingRequest, threads::run_body_work};
use crate::request::{
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest,
        context::RequestContext,
        prepared::{PreparedAction, PreparedForward},
        upstream_request::{AttemptBody, UpstreamRequest},
    },
    values::template_context::TemplateContext,
};
use bodies::{
    content_head::{self, ContentHead},
    entity_tags,
    fault::BodyFault,
    json_parts,
    path_fields::PathField,
    work::{BodyReading, BodyRules},
};
use bytes::Bytes;
use http::{header, request::Parts, uri::PathAndQuery};
use live::{
    grpc_methods::GrpcMethods,
    snapshot::{BodyResult, LiveBodies, LiveRoute},
};
use std::sync::Arc;
use transcoding::{GrpcCall, Transcoder};

/// What decides the gRPC call that a JSON request later becomes, if its service has `grpc`.
struct Transcoding {
    transcoder: Option<Arc<Transcoder>>,
    /// The path and query after the route's body edits, if those change them (`call_target.rs`).
    new_target: Option<PathAndQuery>,
}

impl Transcoding {
    fn find_call(&self, request: &UpstreamRequest) -> Option<GrpcCall> {
        let transcoder = self.transcoder.as_ref()?;
        let target = self.new_target.as_ref().unwrap_or(&request.path);
        transcoder.find(&request.method, target).ok()
    }
}

/// Whether [`check_request`] has to run: the route checks or edits bodies, or the request has
/// `If-Match` and any route reads bodies.
#[inline(always)]
pub(crate) fn takes(
    live: &LiveRoute,
    action: &PreparedAction<'_>,
    context: &RequestContext,
) -> bool {
    context.snapshot.uses_bodies && (live.bodies.is_some() || has_if_match(action))
}

#[inline(always)]
fn has_if_match(action: &PreparedAction<'_>) -> bool {
    matches!(
        action,
        PreparedAction::Forward(forward) | PreparedAction::Enqueue(forward)
            if forward.request.headers.contains_key(header::IF_MATCH)
    )
}

/// Validates a request that is to be forwarded or queued, and applies the route's edits to its
/// body.
pub(crate) async fn check_request(
    action: &mut PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    parts: &mut Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let (PreparedAction::Forward(forward) | PreparedAction::Enqueue(forward)) = action else {
        return Ok(());
    };
    entity_tags::remove_any_suffix(&mut forward.request.headers);
    let Some(bodies) = &admitted.live_route.bodies else {
        return Ok(());
    };

    match check_and_change(forward, admitted, context).await {
        Ok(Some(violation)) => report(bodies, BodyResult::Shadow, violation, context),
        Ok(None) => {}
        Err(rejection) => {
            if let Rejection::Body(fault) = &rejection {
                report_refusal(bodies, fault, context);
            }

            forward.return_headers(parts);
            return Err(rejection);
        }
    }

    Ok(())
}

/// Validates a request and edits its body.
///
/// Returns one violation that checks in shadow mode have found. One in a body that an external
/// processor has replaced comes first, then one in the head, and then one in the body to be sent.
async fn check_and_change(
    forward: &mut PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<Option<String>, Rejection> {
    let incoming = incoming_request(forward, admitted, context);
    let mut shadow = incoming.check_head(&|_| true)?;
    let mut rules = incoming.rules();

    // An external processor has replaced the body: the checks apply to the caller's, and the edits
    // to the new one.
    if let Some(sent) = forward.sent_body() {
        shadow = check_sent_body(&incoming, sent, context).await?.or(shadow);
        rules = BodyRules {
            head: ContentHead::from_headers(&forward.request.headers),
            is_checked: true,
            ..rules
        };
    }

    let reading = reading_for(&rules, matches!(forward.request.body, AttemptBody::Empty));
    let methods = forward.to.service().methods.as_ref();
    let transcoder = methods.and_then(GrpcMethods::transcoder);
    let transcoding = Transcoding {
        new_target: incoming.call_target(transcoder.as_deref())?,
        transcoder,
    };

    let (size_max, too_large) = match reading {
        BodyReading::Stream(fault) => {
            return Ok(shadow.or(fault.map(|fault| fault.operator_text())));
        }
        BodyReading::Whole => (rules.size_max(), BodyFault::TooLarge),
        // Only an empty body passes, so the first byte causes the refusal.
        BodyReading::Refuse(fault) => (0, fault),
    };
    let body = read_request(&mut forward.request, size_max, too_large, context).await?;

    let fault = process_whole_body(forward, body, rules, transcoding, admitted, context).await?;
    Ok(shadow.or(fault.map(|fault| fault.operator_text())))
}

/// Validates and edits a body that has been read, and puts the result into the request. Returns the
/// fault that a check in shadow mode has found, if any.
async fn process_whole_body(
    forward: &mut PreparedForward<'_>,
    body: Bytes,
    rules: BodyRules,
    transcoding: Transcoding,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<Option<BodyFault>, Rejection> {
    let fixes_fields = rules.fixes_fields();
    let has_template = rules.has_template();

    let memory = &context.connection.environment.bodies.memory;
    let mut work =
        incoming_request(forward, admitted, context).work(rules, body.clone(), memory, false);
    let call = transcoding.find_call(&forward.request);
    if let Some(call) = &call {
        work.message = call.body_message();
        let captured = call.captured_body_fields();
        work.path_fields = captured.iter().map(PathField::from_capture).collect();
    }
    let worked = run_body_work(work, context).await?;

    if let Some(changed) = &worked.body {
        if admitted.live_route.route.enqueue.is_some() {
            forward.keep_sent_body(&body);
        }
        let headers = &mut forward.request.headers;
        content_head::describe(headers, Some(changed.len()), worked.content_type);
    }

    let request = &mut forward.request;
    let body = worked.body.unwrap_or(body);
    request.body = AttemptBody::whole(body.clone());
    // Reading the body has already sent `100 Continue` to the caller.
    request.headers.remove(header::EXPECT);
    if let Some(target) = transcoding.new_target {
        request.path = target;
        request.query = None;
    }

    if fixes_fields && let Some(call) = call {
        check_path_against_body(&call, &body, has_template)?;
    }

    Ok(worked.shadow)
}

/// Refuses a transcoded gRPC call whose path and body give different values to one message field.
fn check_path_against_body(
    call: &GrpcCall,
    body: &[u8],
    has_template: bool,
) -> Result<(), Rejection> {
    let Ok(json) = str::from_utf8(body) else {
        return Ok(());
    };

    call.check_path_against(|names| {
        let mut values = json_parts::protobuf_field(config::strip_bom(json), names);

        // Callers write `null` or `""` for a field that they leave to the path. If a template has
        // written them, they are meant as values.
        if !has_template {
            values.retain(|value| !matches!(*value, "null" | "\"\""));
        }
        values
    })?;
    Ok(())
}

/// Validates the body that the caller sent, after an external processor has replaced it. Returns
/// the violation that a check in shadow mode has found, if any.
async fn check_sent_body(
    incoming: &IncomingRequest<'_>,
    sent: &Bytes,
    context: &RequestContext,
) -> Result<Option<String>, Rejection> {
    let rules = incoming.rules();
    let reading = reading_for(&rules, sent.is_empty());
    if !rules.has_checks() {
        return Ok(None);
    }

    let fault = match reading {
        BodyReading::Refuse(fault) => return Err(fault.into()),
        BodyReading::Stream(fault) => fault,
        BodyReading::Whole => {
            let memory = &context.connection.environment.bodies.memory;
            let work = incoming.work(rules, sent.clone(), memory, false);
            run_body_work(work, context).await?.shadow
        }
    };

    Ok(fault.map(|fault| fault.operator_text()))
}

/// Decides how a request body is read. An empty one is checked whatever its head says.
fn reading_for(rules: &BodyRules, is_empty: bool) -> BodyReading {
    if is_empty {
        BodyReading::Whole
    } else {
        rules.reading()
    }
}

fn incoming_request<'a>(
    forward: &'a PreparedForward<'_>,
    admitted: &'a AdmittedRequest<'a>,
    context: &'a RequestContext,
) -> IncomingRequest<'a> {
    IncomingRequest {
        live: admitted.live_route,
        template: template_context(admitted, context),
        method: &forward.request.method,
        headers: forward.sent_headers(),
        query: forward.sent_query(&admitted.checked),
        target: &forward.request.path,
        is_protobuf: forward.to.service().methods.is_some(),
    }
}

fn template_context<'a>(
    admitted: &'a AdmittedRequest<'a>,
    context: &'a RequestContext,
) -> TemplateContext<'a> {
    let AdmittedRequest {
        live_route,
        checked,
        identity,
        ..
    } = admitted;

    TemplateContext {
        route: &live_route.route,
        checked,
        identity: identity.as_deref(),
        request_id: context.request_id(),
    }
}

fn report_refusal(bodies: &LiveBodies, fault: &BodyFault, context: &mut RequestContext) {
    let result = if matches!(fault, BodyFault::Invalid(_)) {
        BodyResult::Invalid
    } else {
        BodyResult::Request
    };
    report(bodies, result, fault.operator_text(), context);

    if let Some(sampled) = &context.sampled
        && *fault != BodyFault::NoMemory
    {
        sampled.note_refusal(&context.snapshot.gateway);
    }
}

fn report(bodies: &LiveBodies, result: BodyResult, text: String, context: &mut RequestContext) {
    bodies.count(result);
    context.report.body_problem.get_or_insert(text.into());
}
