//! The admin API paths for actors (supervised background tasks) and drills (injected faults).

use super::{AdminPath, NODE, get, operations, post};
use api::actors::DrillRequest;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/actors",
            operations: operations([get("listActors", "List the node's actors.", |request, _| {
                request.actors()
            })
            .parameters(&["depth", "under", "kind", "limit", "cursor"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/actors/{id}",
            operations: operations([get(
                "showActor",
                "Get an actor and its state.",
                |request, path| request.actor(&path[0]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/actors/{id}/history",
            operations: operations([get(
                "showLives",
                "Get an actor's restart history, with the reason for each exit.",
                |request, path| request.history(&path[0]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/drills",
            operations: operations([post(
                "drill",
                "Inject a fault by killing or stalling an actor. Requires `[drills] allow = true`.",
                |request, _| request.drill(),
            )
            .body::<DrillRequest>()
            .status(202)]),
            ..NODE
        },
    ]
}
