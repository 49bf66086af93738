//! Writes the response of a route with `respond.template`.

use super::{template_context, variables::RequestValues};
use crate::{
    bodies::{fault::BodyFault, work},
    request::{AdmittedRequest, Rejection, RequestContext, ResponseBody, rejection::ValueRefusal, transform},
};
use config::{DirectResponse, TemplateFailure};
use http::{HeaderValue, Response, header, request::Parts};
use minijinja::Value;

#[inline(never)]
pub(in crate::request) fn own_response(
    respond: &DirectResponse,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    let template = respond.template.as_ref().expect("only a route with a template comes here");
    let (method, headers) = (&parts.method, &parts.headers);
    let values = RequestValues { template: template_context(admitted, context), method, headers, status: None, masks_secrets: false };
    let variables = Value::from_pairs(template.variables().filter_map(|name| Some((name, values.variable(name)?))));
    let body = work::render_quickly(template, variables).map_err(|failure| {
        context.report.body_problem = Some(BodyFault::Template(failure.clone()).operator_text().into());
        match failure {
            TemplateFailure::Values { what, .. } => Rejection::from(ValueRefusal::Template(what)),
            TemplateFailure::Character => ValueRefusal::Template("a value has a control character".into()).into(),
            TemplateFailure::OutOfFuel | TemplateFailure::Malformed => BodyFault::Template(TemplateFailure::Malformed).into(),
        }
    })?;
    let mut response = transform::fixed_response(&DirectResponse { body: body.into(), ..respond.clone() }, method);
    // Values are escaped only for the declared type.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}
