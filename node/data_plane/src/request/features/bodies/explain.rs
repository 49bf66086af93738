//! Predicts the result of a route's body checks and edits, for `shoal explain` and
//! `shoal diff --impact`.

use super::{incoming::IncomingRequest, own_response, reading_for};
use crate::request::{rejection::Rejection, state::admitted::AdmittedRequest};
use bodies::{
    content_head,
    memory::MemoryBudget,
    work::{self, BodyReading, BodyRules, BodyWork},
};
use bytes::Bytes;
use config::{ApiParameter, BodySchema, BodyStep, LimitMode};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use std::sync::Arc;
use telemetry::request_id::RequestId;

/// What `shoal explain` reports for a request that passes a route's body validation: the edited
/// body, and violations in shadow mode.
#[derive(Default)]
pub struct BodyProspect {
    /// The request body that the endpoint would get, and its content type. `None` if no body was
    /// given.
    pub sent: Option<(Bytes, Option<HeaderValue>)>,
    /// The violation that a check has found in shadow mode, where it is reported and not enforced.
    pub shadow: Option<String>,
    /// If the route changes the body, its new length and type, as far as they are known.
    changed: Option<(Option<usize>, Option<HeaderValue>)>,
}

impl BodyProspect {
    /// Makes the headers for the endpoint describe the body that it gets.
    pub fn describe(&self, headers: &mut HeaderMap) {
        if let Some((length, content_type)) = self.changed.clone() {
            content_head::describe(headers, length, content_type);
        }
    }
}

/// Predicts the checks and edits of a request for `explain`. Without a `body`, only the head is
/// checked. Secrets are masked.
pub fn predict_for_explain(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    request_id: &RequestId,
    body: Option<Bytes>,
) -> Result<BodyProspect, Rejection> {
    let has_lookup_results = admitted.checked.lookups().is_some();

    // A route's own response is rendered only to see whether that ends in a rejection.
    if let Some(template) = admitted.live_route.route.response_template()
        && (has_lookup_results || !template.reads_lookups())
    {
        let variables = own_response::variables(template, admitted, parts, request_id);
        work::render_quickly(template, variables).map_err(own_response::rejection)?;
    }

    let Some(incoming) = IncomingRequest::new(admitted, parts, request_id) else {
        return Ok(BodyProspect::default());
    };

    // An enforced check fails with a rejection. One in shadow mode only returns its violation.
    let head_shadow_violation = incoming.check_head(&|_parameter| true)?;
    let rules = incoming.rules();
    let content_type = parts.headers.get(header::CONTENT_TYPE).cloned();
    let has_body = body.as_ref().is_some_and(|body| !body.is_empty()) || content_type.is_some();
    let last_step = if has_body { rules.steps().last() } else { None };
    let mut changed = last_step.map(|step| match step {
        BodyStep::Template(template) => (None, Some(template.content_type.clone())),
        BodyStep::Xml(_) => (None, Some(HeaderValue::from_static("application/json"))),
        BodyStep::Json(_) => (None, None),
    });
    let Some(body) = body else {
        return Ok(BodyProspect {
            sent: None,
            shadow: head_shadow_violation,
            changed,
        });
    };

    let (sent, body_shadow_violation) = match reading_for(&rules, body.is_empty()) {
        BodyReading::Refuse(fault) => return Err(fault.into()),
        BodyReading::Stream(shadow_violation) => ((body, content_type), shadow_violation),
        BodyReading::Whole if needs_lookups(&rules) && !has_lookup_results => {
            return Ok(BodyProspect {
                sent: None,
                shadow: head_shadow_violation,
                changed,
            });
        }
        BodyReading::Whole => {
            let work = work_with_masked_secrets(&incoming, rules, body.clone());
            let worked = work.run()?;
            let length = worked.body.as_ref().map(Bytes::len);
            changed = length.map(|_| (length, worked.content_type.clone()));
            let body = worked.body.unwrap_or(body);
            let content_type = worked.content_type.or(content_type);
            ((body, content_type), worked.shadow)
        }
    };

    Ok(BodyProspect {
        sent: Some(sent),
        shadow: head_shadow_violation.or(body_shadow_violation.map(|fault| fault.operator_text())),
        changed,
    })
}

/// Whether the edited body may depend on lookups, which a prediction does not send.
fn needs_lookups(rules: &BodyRules) -> bool {
    !rules.route.lookups().is_empty() && !rules.steps().is_empty()
}

/// Prepares the checks and edits of a body for a prediction, which must not reveal secrets.
fn work_with_masked_secrets(
    incoming: &IncomingRequest<'_>,
    rules: BodyRules,
    body: Bytes,
) -> BodyWork {
    let masks_secrets = true;
    incoming.work(rules, body, &MemoryBudget::default(), masks_secrets)
}

/// The predicted result of a route's validation for a request whose body is not available.
#[derive(Default)]
pub struct ForeseenChecks {
    /// The rejection that can be predicted from the request head alone, if any.
    pub rejection: Option<Rejection>,
    /// The schemas that the body has to match as the caller sends it, without the route's edits.
    pub schemas: Vec<Arc<BodySchema>>,
    /// The validation checks whose result cannot be predicted. Each has a description of what it
    /// checks, such as a parameter, and a fingerprint of its rule, which changes whenever the rule
    /// does.
    pub unknown: Vec<(String, String)>,
}

/// Predicts the result of a route's request validation for `diff --impact`, without the body.
/// `is_known` says whether a parameter's original value is available. Returns `None` if the route
/// validates nothing.
pub fn predict_for_diff(
    admitted: &AdmittedRequest<'_>,
    (parts, has_body): (&Parts, bool),
    request_id: &RequestId,
    is_known: &dyn Fn(&ApiParameter) -> bool,
) -> Option<ForeseenChecks> {
    let incoming = IncomingRequest::new(admitted, parts, request_id)
        .filter(|incoming| incoming.live.bodies.is_some())?;
    let rules = incoming.rules();
    let mut foreseen = ForeseenChecks::default();

    if let Some(operation) = &incoming.live.route.operation
        && operation.document.used.mode == LimitMode::Enforce
    {
        for parameter in &operation.described().parameters {
            if !is_known(parameter) && !incoming.is_handled_by_route(parameter) {
                foreseen.add_unknown_parameter(parameter);
            }
        }
    }

    let is_empty = !has_body;
    let body_fault = match reading_for(&rules, is_empty) {
        BodyReading::Refuse(fault) => Some(fault),
        BodyReading::Stream(_) => None,
        // An empty body is the only one whose content is known, so its checks can run. They fail
        // if the route requires a body, for example.
        BodyReading::Whole if is_empty && !needs_lookups(&rules) => {
            let work = work_with_masked_secrets(&incoming, rules, Bytes::new());
            work.run().err()
        }
        BodyReading::Whole => {
            foreseen.add_schemas(&rules);
            None
        }
    };

    foreseen.rejection = match incoming.check_head(is_known) {
        Err(rejection) => Some(rejection),
        Ok(_) => body_fault.map(Rejection::from),
    };

    Some(foreseen)
}

impl ForeseenChecks {
    fn add_unknown_parameter(&mut self, parameter: &ApiParameter) {
        let description = format!(
            "{} parameter `{}`",
            parameter.place.as_str(),
            parameter.name
        );
        let rule = (
            &parameter.name,
            parameter.is_required,
            parameter.allows_empty,
            parameter.style,
            parameter.explodes,
            parameter.schema.as_deref().map(BodySchema::source),
        );

        self.unknown.push((description, format!("{rule:?}")));
    }

    /// Notes the schemas that the body has to match. Those that apply after an edit count as
    /// unknown.
    fn add_schemas(&mut self, rules: &BodyRules) {
        const BEFORE_EDITS: bool = false;
        const AFTER_EDITS: bool = true;

        for schema in rules.enforced_schemas(AFTER_EDITS) {
            let description = "a body that the route transforms before validation".to_string();
            self.unknown
                .push((description, schema.source().to_string()));
        }

        self.schemas = rules.enforced_schemas(BEFORE_EDITS);
    }
}
