//! Writes the response of a route with `respond.template`.

use super::{threads::run_on_thread, variables::RequestValues};
use crate::request::{
    rejection::{Rejection, ValueRefusal},
    state::{admitted::AdmittedRequest, context::RequestContext, response_body::ResponseBody},
    values::{template_context::TemplateContext, transform},
};
use bodies::{fault::BodyFault, work};
use config::{BodyTemplate, DirectResponse, TemplateFailure};
use http::{HeaderMap, HeaderValue, Response, header, request::Parts};
use live::snapshot::LiveRoute;
use minijinja::Value;
use telemetry::request_id::RequestId;

pub(crate) async fn own_response(
    respond: &DirectResponse,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let template = respond
        .template
        .as_ref()
        .expect("only a route with a template comes here");
    let variables = variables(template, admitted, parts, context.request_id());

    let rendered = match work::render_quickly(template, variables.clone()) {
        // The responses of lookups may be as large as bodies, and get the same budget.
        Err(TemplateFailure::OutOfFuel) if template.reads_lookups() => {
            let template = template.clone();
            let memory = context.environment().bodies.memory.clone();
            let render = move || work::render_slowly(&template, &variables, &memory);
            run_on_thread(render, context).await
        }
        rendered => rendered.map_err(BodyFault::Template),
    };

    let rendered = match rendered {
        Ok(rendered) => rendered,
        Err(fault) => {
            context.report.body_problem = Some(fault.operator_text().into());
            return Err(match fault {
                // What is missing is most likely in a service's response, and not in the request.
                BodyFault::Template(
                    TemplateFailure::Values { .. } | TemplateFailure::Character,
                ) if template.reads_lookups() => Rejection::ResponseBody,
                BodyFault::Template(failure) => rejection(failure),
                other => other.into(),
            });
        }
    };

    let status = rendered.status.map_or(respond.status, u16::from);
    let body = template.charset.encode(rendered.text).into();
    let mut response = transform::response_with(status, &respond.content_type, body, &parts.method);

    // A slow caller holds the body, which may be as large as the lookups.
    if template.reads_lookups()
        && let Some(body) = response.body().as_whole()
    {
        let memory = &context.environment().bodies.memory;
        let room = memory.reserve_for_body(body.len(), body.len());
        *response.body_mut() =
            ResponseBody::whole(room.ok_or(BodyFault::NoMemory)?.hold(body.to_vec()));
    }

    // The template escapes values for the declared content type only, so a browser must not guess
    // another type.
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );

    Ok(response)
}

pub(super) fn variables(
    template: &BodyTemplate,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    request_id: &RequestId,
) -> Value {
    let AdmittedRequest {
        live_route: live,
        checked,
        identity,
        ..
    } = admitted;

    let headers = without_credentials(&parts.headers, live);
    let context = TemplateContext {
        route: &live.route,
        checked,
        identity: identity.as_deref(),
        request_id,
    };
    let values = RequestValues {
        template: context,
        method: &parts.method,
        headers: &headers,
        status: None,
        masks_secrets: false,
    };

    let variables = template
        .variables()
        .filter_map(|name| Some((name, values.variable(name)?)));
    Value::from_pairs(variables)
}

/// Returns the headers that a template may read. The template could copy a header into the
/// response, where scripts of a page can read it. So it gets no credential, not even one that an
/// endpoint would get.
fn without_credentials(headers: &HeaderMap, live: &LiveRoute) -> HeaderMap {
    let mut headers = headers.clone();

    let standard = [
        header::AUTHORIZATION,
        header::PROXY_AUTHORIZATION,
        header::COOKIE,
    ];
    let places = &live.places;
    for name in standard
        .iter()
        .chain(&places.credential_headers)
        .chain(&places.service_headers)
    {
        headers.remove(name);
    }

    headers
}

pub(super) fn rejection(failure: TemplateFailure) -> Rejection {
    match failure {
        TemplateFailure::Values { what, .. } => ValueRefusal::Template(what).into(),
        TemplateFailure::Character => ValueRefusal::Template(
            "a value has a control character, or one that the encoding lacks".into(),
        )
        .into(),
        TemplateFailure::OutOfFuel | TemplateFailure::Malformed => {
            BodyFault::Template(TemplateFailure::Malformed).into()
        }
    }
}
