//! The admin API paths for services and their endpoints.

use super::{AdminPath, CLUSTER, NODE, get, operations, post};
use api::upstreams::{DrainRequest, UndrainRequest};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/upstreams",
            operations: operations([get(
                "listUpstreams",
                "List services with their endpoints and endpoint health.",
                |request, _| request.upstreams(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/upstreams/{service}",
            operations: operations([get(
                "showUpstream",
                "Get a service with its endpoints and endpoint health.",
                |request, path| request.upstream(&path[0]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/upstreams/{service}",
            operations: operations([get(
                "showClusterUpstream",
                "Get a service's endpoint health as seen by each member.",
                |request, path| request.cluster_upstream(&path[0]),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/upstreams/{service}/endpoints/{endpoint}/drain",
            operations: operations([post(
                "drainEndpoint",
                "Stop sending new requests to an endpoint, on this node or on all members.",
                |request, path| request.drain(&path[0], &path[1]),
            )
            .body::<DrainRequest>()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/upstreams/{service}/endpoints/{endpoint}/undrain",
            operations: operations([post(
                "undrainEndpoint",
                "Resume sending requests to an endpoint.",
                |request, path| request.undrain(&path[0], &path[1]),
            )
            .body::<UndrainRequest>()]),
            ..CLUSTER
        },
    ]
}
