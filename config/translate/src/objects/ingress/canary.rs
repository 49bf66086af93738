//! Translates canary Ingresses. Requests to a canary are subject to all the rules of the main
//! Ingress. The canary is selected by header first, then by cookie, then by weight.

use super::{annotations::Annotations, find_backend, paths::IngressPath};
use crate::{
    convert::paths::escape,
    objects::{
        ObjectKey,
        backends::{Backend, ServiceVariant},
        context::Context,
        error::IngressError,
        object::Body,
        part::{PartDraft, RouteDraft},
        problem::Reason,
        specs::ingress::Ingress,
        table::Table,
    },
};
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) struct Canary {
    pub(super) key: ObjectKey,
    backend: Backend,
    choices: Vec<CanaryChoice>,
    weight: u64,
    total: u64,
}

/// A condition on a request header that decides for or against the canary, whatever its weight is.
struct CanaryChoice {
    header: String,
    condition: Value,
    /// Whether the requests that meet the condition go to the canary.
    is_chosen: bool,
}

impl Canary {
    /// Returns the oldest canary Ingress for a path, in the namespace of the main Ingress. As in
    /// ingress-nginx, one without a ready pod is passed over.
    pub(super) fn of_path(
        all: &[Arc<Body>],
        main: &ObjectKey,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Option<Self> {
        let with_path = |body: &Arc<Body>| {
            let ingress: Ingress = body.read().ok()?;
            let own = IngressPath::all_of(&ingress)
                .into_iter()
                .find(|own| own.host == path.host && own.path == path.path)?;
            Some(Self::read(&body.key, &ingress, &own, cx))
        };

        let canary = all
            .iter()
            .filter(|body| body.key.namespace == main.namespace)
            .find_map(with_path)?
            .ok()?;

        canary.backend.has_pods(cx).then_some(canary)
    }

    fn read(
        key: &ObjectKey,
        ingress: &Ingress,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Result<Self, IngressError> {
        let annotations = Annotations::of(ingress);
        let mut choices = Vec::new();
        if let Some(header) = annotations
            .get("canary-by-header")
            .map(str::to_ascii_lowercase)
        {
            match (
                annotations.get("canary-by-header-value"),
                annotations.get("canary-by-header-pattern"),
            ) {
                (Some(value), _) => choices.push(CanaryChoice {
                    header,
                    condition: json!(value),
                    is_chosen: true,
                }),
                (None, Some(pattern)) => choices.push(CanaryChoice {
                    header,
                    condition: json!({ "regex": format!(".*(?:{pattern}).*") }),
                    is_chosen: true,
                }),
                (None, None) => choices.extend([
                    CanaryChoice {
                        header: header.clone(),
                        condition: json!("never"),
                        is_chosen: false,
                    },
                    CanaryChoice {
                        header,
                        condition: json!("always"),
                        is_chosen: true,
                    },
                ]),
            }
        }

        if let Some(cookie) = annotations.get("canary-by-cookie") {
            let with = |value: &str| {
                json!({
                    "regex": format!("(?:.*; *)?(?i:{})={value}(?:;.*)?", escape(cookie)),
                })
            };

            choices.extend([
                CanaryChoice {
                    header: "cookie".into(),
                    condition: with("never"),
                    is_chosen: false,
                },
                CanaryChoice {
                    header: "cookie".into(),
                    condition: with("always"),
                    is_chosen: true,
                },
            ]);
        }

        let total = annotations
            .number("canary-weight-total")
            .unwrap_or(100)
            .clamp(100, 1_000_000);
        let weight = annotations.number("canary-weight").unwrap_or(0).min(total);
        Ok(Self {
            key: key.clone(),
            backend: find_backend(key, &path.backend, cx)?,
            choices,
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
        (owner, id): (&ObjectKey, &str),
    ) {
        let service = self.backend.define(variant, part);
        let Some(own) = part
            .routes
            .last()
            .and_then(|main| main.table.get("service"))
            .map(|entry| entry.value.clone())
        else {
            return;
        };

        let Some(mut main) = part.routes.pop_if(|_| own != service) else {
            return;
        };

        for (
            number,
            CanaryChoice {
                header,
                condition,
                is_chosen,
            },
        ) in self.choices.iter().enumerate()
        {
            // A snippet has chosen this route by that header.
            if main
                .table
                .entries
                .iter()
                .any(|entry| entry.path == ["headers", header])
            {
                continue;
            }

            let mut route = main.clone();
            route
                .table
                .set("id", owner.part_name(&format!("{id}-canary{number}")));
            route.table.set_in("headers", header, condition.clone());
            if *is_chosen {
                route.table.set("service", service.as_str());
            }
            part.routes.push(route);
        }

        if self.weight > 0 {
            main.table.take(&["service"]);
            let shares = json!([
                { "service": own, "weight": self.total - self.weight },
                { "service": service, "weight": self.weight },
            ]);
            main.table.set("split", shares);
        }

        part.routes.push(main);
    }
}

/// Reports why a canary Ingress gets no requests, if that is the case.
pub(super) fn report(key: &ObjectKey, ingress: &Ingress, cx: &Context<'_>) {
    for path in IngressPath::all_of(ingress) {
        let first = cx
            .host_facts(&path.host)
            .and_then(|facts| facts.first.as_ref());
        if first.is_none() || !cx.host_has_path(&path.host, &path.path) {
            cx.note(
                Reason::NoMainIngress,
                format!(
                    "no other Ingress has {}{}, so this canary gets no requests",
                    path.host, path.path
                ),
            );
        }

        let try_alone = |canary: Canary| {
            let mut part = PartDraft::default();
            let service = canary.backend.define(&ServiceVariant::default(), &mut part);
            let plain = Table::default()
                .with("match", "/**")
                .with("auth", "none")
                .with("service", service);
            part.routes.push(RouteDraft {
                table: plain.clone().with("id", "main"),
                ..RouteDraft::default()
            });

            for (
                number,
                CanaryChoice {
                    header, condition, ..
                },
            ) in canary.choices.into_iter().enumerate()
            {
                let mut table = plain.clone().with("id", format!("choice{number}"));
                table.set_in("headers", &header, condition);
                part.routes.push(RouteDraft {
                    table,
                    ..RouteDraft::default()
                });
            }

            part.build(key, cx).map_err(IngressError::Part)
        };

        if let Err(why) = Canary::read(key, ingress, &path, cx).and_then(try_alone) {
            cx.note(
                Reason::Closed,
                format!("this canary gets no requests: {why}"),
            );
        }
    }

    let annotations = Annotations::of(ingress);
    if annotations.get("canary-weight").is_some() && annotations.number("canary-weight").is_none() {
        cx.note(
            Reason::NoEffect,
            "`canary-weight` has no effect: it is not a whole number",
        );
    }
}
