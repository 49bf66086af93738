//! The per-route state for validating and editing request and response bodies.

use bodies::entity_tags;
use config::{BodyStep, Route, RouteAction, RouteId};
use std::sync::Arc;
use strum::IntoStaticStr;
use telemetry::metrics::{BODY_PROBLEMS, Metrics};

pub struct LiveBodies {
    /// The suffix for the `ETag` of the route's responses. `None` if their bodies are not changed.
    pub tag_suffix: Option<String>,
    /// Whether the route's edits put a caller-specific value into the response body.
    pub is_response_personal: bool,
    route: RouteId,
    metrics: Arc<Metrics>,
}

/// The values of `result` in `shoal_body_problems_total`.
#[derive(Clone, Copy, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum BodyResult {
    Invalid,
    Shadow,
    Request,
    Response,
    Dropped,
}

impl LiveBodies {
    /// Prepares a route's body checks and edits. `None` if the route streams all bodies unchecked.
    pub(super) fn prepare(route: &Route, metrics: &Arc<Metrics>) -> Option<Self> {
        let request = &route.request.body;
        let response = &route.response.body;
        let is_checked = route.validate.is_some()
            || route.operations.is_some()
            || route.operation.is_some()
            || route.service_document().is_some();

        (matches!(route.action, RouteAction::Forward(_))
            && (is_checked || !request.is_empty() || !response.is_empty()))
        .then(|| Self {
            tag_suffix: (!response.is_empty()).then(|| entity_tags::suffix(response)),
            is_response_personal: response.iter().any(|step| match step {
                BodyStep::Xml(_) => false,
                BodyStep::Json(edits) => edits.set.iter().any(|(_, value)| value.is_personal()),
                BodyStep::Template(template) => template.personal_variables().next().is_some(),
            }),
            route: route.id.clone(),
            metrics: metrics.clone(),
        })
    }

    pub fn count(&self, result: BodyResult) {
        let word: &str = result.into();
        self.metrics
            .counter(&BODY_PROBLEMS, &[self.route.as_str(), word])
            .add(1);
    }
}
