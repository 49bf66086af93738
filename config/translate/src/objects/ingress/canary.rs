//! Translates canary Ingresses. Requests to a canary are subject to all the rules of the main
//! Ingress. The canary is selected by header first, then by cookie, then by weight.

use super::{annotations::Annotations, find_backend, paths::IngressPath};
use crate::{
    convert::paths::escape,
    objects::{
        ObjectKey,
        backends::{Backend, ServiceVariant},
        context::Context,
        error::{IngressError, PartError},
        object::Body,
        part::{PartDraft, RouteDraft},
        problem::Reason,
        specs::ingress::Ingress,
        table::Table,
        unknown_fields::UnknownFields,
    },
};
use serde_json::{Value, json};
use std::sync::Arc;

/// The values of the canary header or cookie that ingress-nginx knows by default, each with whether
/// it sends the request to the canary.
const KEYWORDS: [(&str, bool); 2] = [("never", false), ("always", true)];

pub(super) struct Canary {
    pub(super) key: ObjectKey,
    backend: Backend,
    choices: Vec<CanaryChoice>,
    /// Of `total` requests that meet none of the `choices`, this many go to the canary.
    weight: u64,
    total: u64,
}

/// A condition on a request header that decides for or against the canary, whatever its weight is.
struct CanaryChoice {
    header: String,
    condition: Value,
    /// Whether the requests that meet the condition go to the canary.
    goes_to_canary: bool,
}

impl CanaryChoice {
    fn new(header: &str, condition: Value, goes_to_canary: bool) -> Self {
        Self {
            header: header.into(),
            condition,
            goes_to_canary,
        }
    }

    fn to_canary(header: &str, condition: Value) -> Self {
        Self {
            header: header.into(),
            condition,
            goes_to_canary: true,
        }
    }

    /// Returns a copy of `main` for the requests that meet the condition. Returns `None` if a
    /// snippet has given `main` a condition on the same header, because a route can have only one.
    fn route(&self, main: &RouteDraft, id: String, canary_service: &str) -> Option<RouteDraft> {
        let header = self.header.as_str();
        let entries = &main.table.entries;
        if entries
            .iter()
            .any(|entry| entry.path == ["headers", header])
        {
            return None;
        }

        let mut route = main.clone();
        route.table.set("id", id);
        route
            .table
            .set_in("headers", header, self.condition.clone());
        if self.goes_to_canary {
            route.table.set("service", canary_service);
        }

        Some(route)
    }
}

/// Returns the choices of a canary Ingress, in the order in which they apply.
fn read_choices(annotations: &Annotations<'_>) -> Vec<CanaryChoice> {
    let mut choices = Vec::new();
    if let Some(header) = annotations.get("canary-by-header") {
        let header = header.to_ascii_lowercase();
        if let Some(value) = annotations.get("canary-by-header-value") {
            choices.push(CanaryChoice::to_canary(&header, json!(value)));
        } else if let Some(pattern) = annotations.get("canary-by-header-pattern") {
            let condition = json!({ "regex": format!(".*(?:{pattern}).*") });
            choices.push(CanaryChoice::to_canary(&header, condition));
        } else {
            for (value, goes_to_canary) in KEYWORDS {
                choices.push(CanaryChoice::new(&header, json!(value), goes_to_canary));
            }
        }
    }

    if let Some(cookie) = annotations.get("canary-by-cookie") {
        for (value, goes_to_canary) in KEYWORDS {
            let regex = format!("(?:.*; *)?(?i:{})={value}(?:;.*)?", escape(cookie));
            let condition = json!({ "regex": regex });
            choices.push(CanaryChoice::new("cookie", condition, goes_to_canary));
        }
    }

    choices
}

impl Canary {
    /// Returns the oldest canary Ingress for a path, in the namespace of the main Ingress. As in
    /// ingress-nginx, one without a ready pod is passed over.
    pub(super) fn from_path(
        all: &[Arc<Body>],
        main: &ObjectKey,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Option<Self> {
        for body in all
            .iter()
            .filter(|body| body.key.namespace == main.namespace)
        {
            let Ok(ingress) = body.read::<Ingress>() else {
                continue;
            };
            let same_path = IngressPath::all_of(&ingress)
                .into_iter()
                .find(|other| other.host == path.host && other.path == path.path);

            if let Some(same_path) = same_path {
                let unknown = UnknownFields::find(body, &ingress.spec, cx);
                if unknown.affecting(&same_path.place).is_some() {
                    return None;
                }

                let canary = Self::read(&body.key, &ingress, &same_path, cx).ok()?;
                return canary.backend.has_pods(cx).then_some(canary);
            }
        }

        None
    }

    fn read(
        key: &ObjectKey,
        ingress: &Ingress,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Result<Self, IngressError> {
        let annotations = Annotations::from_ingress(ingress);
        let total = annotations
            .number("canary-weight-total")
            .unwrap_or(100)
            .clamp(100, 1_000_000);
        let weight = annotations.number("canary-weight").unwrap_or(0).min(total);
        Ok(Self {
            key: key.clone(),
            backend: find_backend(key, &path.backend, cx)?,
            choices: read_choices(&annotations),
            weight,
            total,
        })
    }

    /// Splits the requests of the last route in the configuration fragment `part` between that
    /// route's single service and the service of the canary Ingress.
    pub(super) fn add_to(
        &self,
        part: &mut PartDraft,
        variant: &ServiceVariant,
        owner: &ObjectKey,
        id: &str,
    ) {
        let canary_service = self.backend.define(variant, part);
        let Some(entry) = part
            .routes
            .last()
            .and_then(|main| main.table.get("service"))
        else {
            return;
        };
        let main_service = entry.value.clone();
        if main_service == canary_service {
            return;
        }

        // Each choice gets a copy of the main route, with its condition. The main route stays last,
        // and splits the remaining requests by weight.
        let mut main = part.routes.pop().expect("the last route has a service");
        for (number, choice) in self.choices.iter().enumerate() {
            let id = owner.part_name(&format!("{id}-canary{number}"));
            part.routes.extend(choice.route(&main, id, &canary_service));
        }

        if self.weight > 0 {
            main.table.take(&["service"]);
            let shares = json!([
                { "service": main_service, "weight": self.total - self.weight },
                { "service": canary_service, "weight": self.weight },
            ]);
            main.table.set("split", shares);
        }

        part.routes.push(main);
    }

    /// Builds the canary's service and choices without a main Ingress, to find their errors.
    fn check_alone(self, cx: &Context<'_>) -> Result<(), PartError> {
        let mut part = PartDraft::default();
        let service = self.backend.define(&ServiceVariant::default(), &mut part);
        let plain = Table::default()
            .with("match", "/**")
            .with("auth", "none")
            .with("service", service);
        part.routes.push(RouteDraft {
            table: plain.clone().with("id", "main"),
            ..RouteDraft::default()
        });

        for (number, choice) in self.choices.into_iter().enumerate() {
            let mut table = plain.clone().with("id", format!("choice{number}"));
            table.set_in("headers", &choice.header, choice.condition);
            part.routes.push(RouteDraft {
                table,
                ..RouteDraft::default()
            });
        }

        part.build(&self.key, cx)?;
        Ok(())
    }
}

/// Reports why a canary Ingress gets no requests, if that is the case.
pub(super) fn report(key: &ObjectKey, ingress: &Ingress, cx: &Context<'_>) {
    for path in IngressPath::all_of(ingress) {
        let oldest = cx
            .host_facts(&path.host)
            .and_then(|facts| facts.oldest.as_ref());
        if oldest.is_none() || !cx.host_has_path(&path.host, &path.path) {
            cx.note(
                Reason::NoMainIngress,
                format!(
                    "this canary receives no requests: no main Ingress defines {}{}",
                    path.host, path.path
                ),
            );
        }

        let checked = Canary::read(key, ingress, &path, cx)
            .and_then(|canary| canary.check_alone(cx).map_err(IngressError::Part));
        if let Err(why) = checked {
            cx.note(
                Reason::Closed,
                format!("this canary receives no requests: {why}"),
            );
        }
    }

    let annotations = Annotations::from_ingress(ingress);
    if annotations.get("canary-weight").is_some() && annotations.number("canary-weight").is_none() {
        cx.note(
            Reason::NoEffect,
            "`canary-weight` has no effect: the value must be a non-negative integer",
        );
    }
}
