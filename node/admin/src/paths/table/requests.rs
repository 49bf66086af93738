//! The admin API paths for recent requests and events.

use super::{AdminPath, CLUSTER, EVENTS, NODE, get, operations};
use crate::exchange::query::REQUEST_PARAMETERS;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/requests",
            operations: operations([get(
                "listRequests",
                "List this node's recent failed, rejected and slow requests, plus a sample of the \
                 rest.",
                |request, _| request.requests(),
            )
            .parameters(&REQUEST_PARAMETERS)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/requests",
            operations: operations([get(
                "listClusterRequests",
                "List recent requests across all members.",
                |request, _| request.cluster_requests(),
            )
            .parameters(&REQUEST_PARAMETERS)]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/events",
            operations: operations([get(
                "listEvents",
                "List this node's events, including its observations of other nodes, newest first.",
                |request, _| request.events(),
            )
            .parameters(EVENTS)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/events",
            operations: operations([get(
                "listClusterEvents",
                "List events from all members as a single timeline, adjusted to this node's clock.",
                |request, _| request.cluster_events(),
            )
            .parameters(EVENTS)]),
            ..CLUSTER
        },
    ]
}
