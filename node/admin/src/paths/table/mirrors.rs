//! The admin API paths for traffic mirroring.

use super::{AdminPath, CLUSTER, NODE, get, operations};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/mirrors",
            operations: operations([get(
                "listMirrors",
                "List this node's mirror statistics. For a single route, also list response \
                 differences.",
                |request, _| request.mirrors(),
            )
            .parameters(&["route"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/mirrors",
            operations: operations([get(
                "listClusterMirrors",
                "List mirror statistics aggregated across all members.",
                |request, _| request.cluster_mirrors(),
            )
            .parameters(&["route"])]),
            ..CLUSTER
        },
    ]
}
