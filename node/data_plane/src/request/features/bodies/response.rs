//! Applies a route's edits to a response body. If the edits fail, the body is never sent to the
//! caller, and the failure does not count against the endpoint's health.

use super::{
    buffering::{ReadError, read_whole},
    report, template_context,
    threads::run_body_work,
    variables::RequestValues,
};
use crate::request::{
    features::whole_response,
    rejection::Rejection,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        response_body::{ResponseBody, ResponseError},
    },
};
use bodies::{
    content_head::{self, ContentHead},
    entity_tags,
    fault::BodyFault,
    memory::MemoryBudget,
    work::{BodyReading, BodyRules, BodySide},
};
use bytes::Bytes;
use config::BodyStep;
use http::{HeaderMap, HeaderValue, Method, Response, header};
use http_body::Body as _;
use live::snapshot::BodyResult;
use std::borrow::Cow;

/// The most bytes that are read and discarded from an error response that cannot be edited, so that
/// its connection can be reused.
const DISCARDED_MAX: usize = 64 << 10;

/// Why a response body could not be edited.
enum EditFailure {
    Fault(BodyFault),
    Broken(ResponseError),
}

/// Returns the suffix that the `ETag` of an edited response gets, so that the tag changes whenever
/// the route's edits do. If the edits write values about the caller, it depends on those too.
/// `None` if the route edits no response.
pub(crate) fn tag_suffix<'a>(
    admitted: &AdmittedRequest<'a>,
    context: &RequestContext,
) -> Option<Cow<'a, str>> {
    let bodies = admitted.live_route.bodies.as_ref()?;
    let suffix = bodies.tag_suffix.as_deref()?;
    if !bodies.is_response_personal {
        return Some(suffix.into());
    }

    let values = RequestValues {
        template: template_context(admitted, context),
        method: context.method(),
        headers: &HeaderMap::new(),
        status: None,
        masks_secrets: false,
    };
    let personal = values.personal(&admitted.live_route.route.response.body);

    Some(entity_tags::suffix_of(&format!("{suffix}{personal}")).into())
}

/// Applies the route's edits to a response. If they fail, a successful response becomes a
/// rejection, and any other is sent without its body.
pub(crate) async fn change_response(
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let Some(bodies) = &admitted.live_route.bodies else {
        return Ok(());
    };

    let Err(failure) = change_body(response, admitted, context).await else {
        return Ok(());
    };

    let (text, rejection) = match failure {
        EditFailure::Fault(BodyFault::NoMemory) => {
            (BodyFault::NoMemory.to_string(), BodyFault::NoMemory.into())
        }
        EditFailure::Fault(fault) => (fault.operator_text(), Rejection::ResponseBody),
        EditFailure::Broken(error) => {
            context.attempts.break_off(&error);
            (error.to_string(), error.into())
        }
    };

    // Some frameworks answer a CORS preflight with a word in the body, which cannot be edited. That
    // is no problem to report, because a browser reads only the head.
    let is_preflight = context.method() == Method::OPTIONS;
    if !is_preflight {
        let problem = format!("response: {text}");
        if response.status().as_u16() < 300 {
            report(bodies, BodyResult::Response, problem, context);
            return Err(rejection);
        }
        report(bodies, BodyResult::Dropped, problem, context);
    }

    let headers = response.headers_mut();
    content_head::describe(headers, Some(0), None);
    headers.remove(header::CONTENT_TYPE);
    headers.remove(header::ETAG);

    Ok(())
}

/// Applies the route's edits to a response body. On failure, the response is left without a body.
async fn change_body(
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) -> Result<(), EditFailure> {
    let status = response.status().as_u16();
    let original = std::mem::replace(response.body_mut(), ResponseBody::whole(Bytes::new()));
    let side = BodySide::Response {
        is_error: status >= 400,
    };
    let rules = BodyRules {
        route: admitted.live_route.route.clone(),
        side,
        head: ContentHead::from_headers(response.headers()),
        is_checked: false,
    };

    if whole_response::is_partial(response) {
        return Err(EditFailure::Fault(BodyFault::Partial));
    }

    // A 304 and a response to `HEAD` have no body, but their headers describe the unedited one.
    if original.is_end_stream() {
        if status == 304 {
            content_head::describe(response.headers_mut(), None, None);
        } else if context.method() == Method::HEAD {
            content_head::describe(response.headers_mut(), None, rendered_type(&rules));
        }
        return Ok(());
    }

    let memory = &context.connection.environment.bodies.memory;
    let body = read_for_edits(original, status, &rules, memory).await?;
    if body.is_empty() {
        return Ok(());
    }

    let is_protobuf = matches!(
        &admitted.action,
        ResolvedAction::Forward(target) if target.to.service.methods.is_some()
    );

    let values = RequestValues {
        template: template_context(admitted, context),
        method: context.method(),
        headers: response.headers(),
        status: Some(status),
        masks_secrets: false,
    };

    let work = values.work(rules, body.clone(), is_protobuf, memory);
    let worked = run_body_work(work, context)
        .await
        .map_err(EditFailure::Fault)?;
    let body = worked.body.unwrap_or(body);
    content_head::describe(
        response.headers_mut(),
        Some(body.len()),
        worked.content_type,
    );
    *response.body_mut() = ResponseBody::whole(body);
    if let Some(status) = worked.status {
        // The endpoint has meant these for its own status.
        if status != response.status() && !status.is_success() {
            for name in [
                header::ETAG,
                header::LAST_MODIFIED,
                header::CACHE_CONTROL,
                header::EXPIRES,
            ] {
                response.headers_mut().remove(name);
            }
        }
        *response.status_mut() = status;
    }

    Ok(())
}

/// Reads the whole body of a response, unless the rules cannot edit it.
async fn read_for_edits(
    body: ResponseBody,
    status: u16,
    rules: &BodyRules,
    memory: &MemoryBudget,
) -> Result<Bytes, EditFailure> {
    // A body that the rules refuse is still read, because it may turn out to be empty, which needs
    // no edit. A limit of 0 bytes is enough to find that out.
    let (size_max, refusal) = match rules.reading() {
        BodyReading::Refuse(fault) if status >= 300 => (DISCARDED_MAX, Some(fault)),
        BodyReading::Refuse(fault) => (0, Some(fault)),
        BodyReading::Whole | BodyReading::Stream(_) => (rules.size_max(), None),
    };

    let read = match body.as_whole() {
        Some(whole) if whole.len() <= size_max => Ok(whole.clone()),
        _ => read_whole(body, size_max, memory)
            .await
            .map(|whole| whole.bytes),
    };
    editable_body(read, refusal)
}

/// The content type that the route's last template or conversion gives a body.
fn rendered_type(rules: &BodyRules) -> Option<HeaderValue> {
    rules.steps().iter().rev().find_map(|step| match step {
        BodyStep::Template(template) => Some(template.content_type.clone()),
        BodyStep::Xml(_) => Some(HeaderValue::from_static("application/json")),
        BodyStep::Json(_) => None,
    })
}

/// Returns the body that was read, or why it cannot be edited. `refusal` is a fault that the
/// response head has shown already, such as a content type that the edits cannot read. It does not
/// apply to an empty body.
fn editable_body(
    read: Result<Bytes, ReadError<ResponseError>>,
    refusal: Option<BodyFault>,
) -> Result<Bytes, EditFailure> {
    let fault = match read {
        Ok(body) if body.is_empty() => return Ok(body),
        Ok(body) => match refusal {
            Some(fault) => fault,
            None => return Ok(body),
        },
        Err(ReadError::Broken(error)) => return Err(EditFailure::Broken(error)),
        Err(ReadError::TooLarge) => refusal.unwrap_or(BodyFault::TooLarge),
        Err(ReadError::NoMemory) => refusal.unwrap_or(BodyFault::NoMemory),
    };

    Err(EditFailure::Fault(fault))
}
