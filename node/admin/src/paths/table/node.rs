//! The admin API paths for the health, the metrics and the configuration of the node.

use super::{AdminPath, HEALTH, NODE, PathChanges, get, operations, post};
use crate::{analysis::explain::ExplainRequest, handlers::health::HealthProbe};
use api::configuration::ReloadOptions;
use config::AdminRole;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/livez",
            operations: operations([get(
                "isLive",
                "Check whether the process is alive. Restart it if this check fails.",
                |request, _| request.health(HealthProbe::Live),
            )
            .text()]),
            ..HEALTH
        },
        AdminPath {
            template: "/readyz",
            operations: operations([get(
                "isReady",
                "Check whether the node is ready to serve requests.",
                |request, _| request.health(HealthProbe::Ready),
            )
            .text()]),
            ..HEALTH
        },
        AdminPath {
            template: "/startupz",
            operations: operations([get(
                "hasStarted",
                "Check whether the node has finished starting up.",
                |request, _| request.health(HealthProbe::Started),
            )
            .text()]),
            ..HEALTH
        },
        AdminPath {
            template: "/metrics",
            read_roles: &[AdminRole::Metrics],
            write_roles: &[AdminRole::Metrics],
            operations: operations([get(
                "metrics",
                "Get all metrics in Prometheus text format.",
                |request, _| request.metrics(),
            )
            .text()]),
            ..NODE
        },
        AdminPath {
            template: "/v1/openapi.json",
            operations: operations([get(
                "describe",
                "Get this OpenAPI document.",
                |request, _| request.openapi(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/config",
            operations: operations([get(
                "showConfig",
                "Get the active configuration, without secrets.",
                |request, _| request.config(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/reload",
            operations: operations([post(
                "reload",
                "Reload the configuration and return what changed.",
                |request, _| request.reload(),
            )
            .body::<ReloadOptions>()]),
            ..NODE
        },
        AdminPath {
            template: "/v1/routes",
            operations: operations([get("listRoutes", "List routes.", |request, _| {
                request.routes()
            })
            .parameters(&["search", "service", "names", "limit", "cursor"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/explain",
            write_roles: &[AdminRole::Viewer],
            changes: PathChanges::Nothing,
            operations: operations([post(
                "explain",
                "Explain how a request would be handled, without sending it.",
                |request, _| request.explain(),
            )
            .parameters(&["text"])
            .body::<ExplainRequest>()]),
            ..NODE
        },
    ]
}
