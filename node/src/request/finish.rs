//! Completes the head of a response, whatever has made it.

use crate::{
    live::auth,
    request::{
        AdmittedRequest, api_version, context::RequestContext, cors, grpc_call, identify, rejection::Rejection,
        response_body::ResponseBody, template_context::TemplateContext, transform,
    },
    telemetry::request_id::X_REQUEST_ID,
};
use http::{Response, request::Parts};

/// Adds what the route's limits say, and makes the route's changes.
#[inline(always)]
pub(super) fn edit_response(response: &mut Response<ResponseBody>, admitted: &AdmittedRequest<'_>, context: &RequestContext) {
    let AdmittedRequest { checked, live_route: live, identity, limit_result, .. } = admitted;
    let template = TemplateContext { route: &live.route, checked, identity: identity.as_deref(), request_id: context.request_id() };
    limit_result.add_headers(response.headers_mut(), context.wall_time());
    // After everything that shoal writes, so that the route's edits win.
    transform::edit_response(response, &template, context.is_h1());
}

/// The rejection in the form that the caller expects.
pub(super) fn rejection_response(rejection: Rejection, parts: &Parts, context: &mut RequestContext) -> Response<ResponseBody> {
    // A 404 would tell callers and their caches that the path does not exist.
    let is_unconfigured = matches!(rejection, Rejection::NoRoute) && context.connection.environment.status.awaits_configuration();
    let rejection = if is_unconfigured { Rejection::Unconfigured } else { rejection };
    context.report.set_rejection(&rejection);
    context.is_guessing = identify::is_guessing(&rejection, &context.connection);
    let response = match grpc_call::connect_form(parts, context.report.route.as_deref()) {
        Some(form) => rejection.into_connect_response(context, form),
        None => rejection.into_response(context, context.is_grpc),
    };
    with_request_id(response, context)
}

/// Adds what every response of the route has, also a rejection: what an external service has asked for, CORS, and the state of its version.
#[inline(always)]
pub(super) fn complete_head(response: &mut Response<ResponseBody>, context: &mut RequestContext) {
    if !context.service_edits.is_empty() {
        auth::edit_headers(response.headers_mut(), std::mem::take(&mut context.service_edits));
    }
    if let Some(live) = &context.report.route {
        cors::add_headers(live, context.page_origin.as_ref(), response);
        api_version::announce(&live.route.announcements, response.headers_mut());
    }
    if context.is_grpc {
        context.report.read_grpc_status(response.headers());
    }
    context.head_ready(response.status());
    if context.has_unread_upload() {
        context.connection.timer.close_after_response();
    }
}

/// Adds the request's id, which a route cannot change here.
pub(super) fn with_request_id(mut response: Response<ResponseBody>, context: &RequestContext) -> Response<ResponseBody> {
    response.headers_mut().insert(&X_REQUEST_ID, context.request_id().header());
    response
}
