//! The admin API paths for the levels of the nodes' own logs.

use super::{AdminPath, CLUSTER, NODE, get, operations, post};
use api::log::LogLevelOrder;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/log",
            operations: operations([get(
                "showLogLevels",
                "Get this node's log levels.",
                |request, _| request.log_levels(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/log",
            operations: operations([
                get(
                    "showClusterLogLevels",
                    "Get the log levels of all members.",
                    |request, _| request.cluster_log_levels(),
                ),
                post(
                    "setLogLevels",
                    "Temporarily change log levels on this node or on all members.",
                    |request, _| request.set_log_levels(),
                )
                .body::<LogLevelOrder>(),
            ]),
            ..CLUSTER
        },
    ]
}
