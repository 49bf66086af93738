//! Translates the Ingress annotations `default-backend` and `custom-http-errors`. They configure a
//! Service that answers while a path's backend has no pods, and that serves error pages.

use super::{annotations::Annotations, paths::IngressPath};
use crate::objects::{
    ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    part::{PartDraft, RouteDraft},
    problem::Reason,
};
use config_reader::check::ErrorServiceDraft;
use serde_json::json;

#[derive(Default)]
pub(super) struct CustomErrors {
    /// The Service that `default-backend` names.
    backend: Option<Backend>,
    /// The statuses that `custom-http-errors` lists.
    statuses: Vec<u16>,
    /// Whether the error pages also replace the responses of pods, and not only those of shoal.
    is_for_endpoints: bool,
}

/// Returns the headers that tell the error Service which Ingress path an error belongs to.
fn headers(ingress: &ObjectKey, path: &IngressPath) -> Vec<(&'static str, String)> {
    let variables = path.variables(ingress);
    let names = [
        ("x-namespace", "$namespace"),
        ("x-ingress-name", "$ingress_name"),
        ("x-service-name", "$service_name"),
        ("x-service-port", "$service_port"),
    ];
    names
        .into_iter()
        .map(|(header, variable)| (header, variables.resolve(variable)))
        .collect()
}

impl CustomErrors {
    pub(super) fn read(
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Self {
        let mut errors = Self {
            is_for_endpoints: !annotations.is_on("disable-proxy-intercept-errors"),
            ..Self::default()
        };

        for written in annotations.list("custom-http-errors") {
            match written.parse() {
                Ok(status @ 400..600) => errors.statuses.push(status),
                _ => cx.note(
                    Reason::NoEffect,
                    format!(
                        "`{written}` in `custom-http-errors` has no effect: expected a status code \
                         from 400 to 599"
                    ),
                ),
            }
        }

        if let Some(name) = annotations.get("default-backend") {
            let service = ObjectKey::new(ObjectKind::Service, &ingress.namespace, name);
            match Backend::first_of(service, cx) {
                Ok(backend) => errors.backend = Some(backend),
                Err(problem) => cx.note(
                    Reason::NoEffect,
                    format!("`default-backend` has no effect: {}", problem.message),
                ),
            }
        } else if !errors.statuses.is_empty() {
            cx.note(
                Reason::Differs,
                "`custom-http-errors` is set without `default-backend`, so these errors are \
                 returned with a one-line text body",
            );
        }

        errors
    }

    /// Applies the Ingress annotations `default-backend` and `custom-http-errors` to a route that
    /// forwards to `path_backend`.
    pub(super) fn apply(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        path_backend: &Backend,
        route: &mut RouteDraft,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) {
        let Some(backend) = &self.backend else {
            if self.is_for_endpoints {
                for status in &self.statuses {
                    route.table.set_in(
                        "errors",
                        &status.to_string(),
                        json!({ "body": "{status} {title}\n", "endpoint": true }),
                    );
                }
            }

            return;
        };

        let service = backend.define(&ServiceVariant::default(), part);
        let headers = headers(ingress, path);

        // While the path has no pods, its requests go straight to the error Service, which is told
        // to serve its page for 503.
        if !path_backend.has_pods(cx) && backend.has_pods(cx) {
            route.table.set("service", service);
            route
                .table
                .set_in("request.set", "x-format", "{header.accept}");
            for (name, value) in headers.into_iter().chain([("x-code", "503".into())]) {
                route.table.set_header("request.set", name, &value);
            }
        } else if !self.statuses.is_empty() {
            route.extras.error_service = Some(ErrorServiceDraft {
                service,
                statuses: self.statuses.clone(),
                is_for_endpoints: self.is_for_endpoints,
                headers,
            });
        }
    }
}
