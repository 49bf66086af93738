//! Finalises the headers of a response, whether it comes from an endpoint, the cache or shoal
//! itself.

pub(super) mod error_pages;
pub(super) mod error_service;
pub(super) mod guessing;
pub(super) mod privacy;
mod version_headers;

use crate::request::{
    features::{
        cors, grpc_call,
        links::{self, LinkMap},
        login::RefusalPage,
        redirect::with_one_slash,
        set_cookie,
    },
    rejection::{McpRequestId, Rejection},
    send::endpoint_cookie,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        prepared::PreparedAction,
        response_body::ResponseBody,
    },
    values::{template_context::TemplateContext, transform},
};
use http::{Response, request::Parts};
use live::auth;
use telemetry::request_id::X_REQUEST_ID;

/// Adapts an endpoint's response, also a cached one, for the caller: rewrites its links and
/// cookies, and replaces an error body if the route has a page for that error.
#[inline(always)]
pub(super) fn adapt_response(
    response: &mut Response<ResponseBody>,
    action: &PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) {
    if admitted.live_route.adapts_responses
        && (matches!(action, PreparedAction::Forward(_)) || context.report.cache.is_some())
    {
        adapt(response, action, admitted, context);
    }
}

#[inline(never)]
fn adapt(
    response: &mut Response<ResponseBody>,
    action: &PreparedAction<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) {
    let route = &admitted.live_route.route;
    if let Some(rules) = route.object_rules()
        && let Some(edit) = &rules.redirect_edit
    {
        let values = TemplateContext {
            route,
            checked: &admitted.checked,
            identity: admitted.identity.as_deref(),
            request_id: context.request_id(),
        };

        links::edit_redirects(response.headers_mut(), |url| {
            let url = edit.apply(url, |template| values.render(template))?;

            // A path with two slashes in front would name another host.
            if url.starts_with('/') {
                Some(with_one_slash(&url))
            } else {
                Some(url)
            }
        });
    }

    if let Some(links) = LinkMap::from_admitted(admitted) {
        links.rewrite(response.headers_mut());
    }
    if let PreparedAction::Forward(forward) = action {
        endpoint_cookie::set(response.headers_mut(), forward, admitted, context);
    }
    if let Some(flags) = &route.response.cookies {
        set_cookie::add_flags(response.headers_mut(), flags);
    }

    // Callers of gRPC methods, also by JSON or Connect, read the error from the body, so no error
    // page replaces it.
    let is_call = context.is_grpc
        || matches!(
            &admitted.action,
            ResolvedAction::Forward(target) if target.to.service.methods.is_some()
        );
    if let Some(pages) = &route.errors
        && !is_call
    {
        error_pages::replace_foreign(response, pages, context);
    }
}

/// Adds the route's rate limit headers to a response, applies the route's edits, and marks a
/// personal response as private.
#[inline(always)]
pub(super) fn edit_response(
    response: &mut Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &RequestContext,
) {
    let AdmittedRequest {
        checked,
        live_route: live,
        identity,
        limit_result,
        ..
    } = admitted;
    let template = TemplateContext {
        route: &live.route,
        checked,
        identity: identity.as_deref(),
        request_id: context.request_id(),
    };
    limit_result.add_headers(response.headers_mut(), context.wall_time());

    // After everything that shoal writes, so that the route's edits win.
    transform::edit_response(response, &template, context.is_h1());
    if live.has_private_responses {
        privacy::mark(response, admitted, context);
    }
}

/// Builds the response for a rejection, in the form that the caller expects.
pub(super) fn rejection_response(
    rejection: Rejection,
    parts: &Parts,
    context: &mut RequestContext,
) -> Response<ResponseBody> {
    // A node that still waits for its configuration has no routes. A 404 would tell callers and
    // their caches that the path does not exist.
    let is_unconfigured = matches!(rejection, Rejection::NoRoute)
        && context.connection.environment.status.awaits_configuration();
    let rejection = if is_unconfigured {
        Rejection::Unconfigured
    } else {
        rejection
    };

    context
        .report
        .set_rejection(&rejection, &context.connection.settings.listener);
    context.is_guessing = guessing::count_and_check(&rejection, &context.connection);

    if let Some(McpRequestId(id)) = parts.extensions.get() {
        context.report.rules.get_or_insert_default().mcp_id = Some(id.clone());
    }

    let is_of_processor = matches!(rejection, Rejection::Processor(_));
    let mut response = match grpc_call::connect_form(parts, context.report.route.as_deref()) {
        Some(form) => rejection.into_connect_response(context, form),
        None if context.is_grpc => {
            let as_grpc = true;
            rejection.into_response(context, as_grpc)
        }
        None => {
            let page = RefusalPage::new(&rejection, parts, context);
            let mut response = error_pages::rejection_response(rejection, context);
            if let Some(page) = page {
                page.replace_body(&mut response, context);
            }
            response
        }
    };

    if is_of_processor {
        privacy::mark_answer_of_processor(response.headers_mut(), context);
    }

    own_answer(response, context)
}

/// Adds the headers that every response of the route has, also a rejection: those that an external
/// service has asked for, CORS, and the state of the API version.
#[inline(always)]
pub(super) fn complete_head(response: &mut Response<ResponseBody>, context: &mut RequestContext) {
    if !context.service_edits.is_empty() {
        auth::edit_headers(
            response.headers_mut(),
            std::mem::take(&mut context.service_edits),
        );
    }

    if let Some(live) = &context.report.route {
        cors::add_headers(
            live,
            context.page_origin.as_ref(),
            context.method(),
            response,
        );
        version_headers::announce(&live.route.announcements, response.headers_mut());
    }

    if context.is_grpc {
        context.report.read_grpc_status(response.headers());
    }

    if response.status().is_redirection() {
        let chains = &context.connection.environment.telemetry.outcomes.redirects;
        context.report.note_redirect(response.headers(), chains);
    }

    context.head_ready(response.status());
    if context.has_unread_upload() {
        context.connection.timer.close_after_response();
    }
}

/// Completes a response that shoal itself has made: adds the request id, and applies the route's
/// header edits that have `always`.
pub(super) fn own_answer(
    mut response: Response<ResponseBody>,
    context: &RequestContext,
) -> Response<ResponseBody> {
    response
        .headers_mut()
        .insert(&X_REQUEST_ID, context.request_id().header());
    error_pages::edit_headers(response.headers_mut(), context);
    response
}
