//! The admin API paths for clients' usage statistics, and for the callers of each API version.

use super::{AdminPath, CLIENTS, CLUSTER, NODE, get, operations};

const PARAMETERS: &[&str] = &[
    "client", "route", "by", "since", "until", "month", "top", "order", "format", "limit", "cursor",
];

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/versions",
            operations: operations([get(
                "listVersions",
                "List versioned APIs and the callers of each version on this node over the last \
                 400 days.",
                |request, _| request.versions(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/versions",
            operations: operations([get(
                "listClusterVersions",
                "List versioned APIs and their callers across all members.",
                |request, _| request.cluster_versions(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/usage",
            read_roles: CLIENTS.read_roles,
            operations: operations([get(
                "getUsage",
                "Get cluster-wide requests, rejections, errors, bytes and cost by client, route \
                 or time.",
                |request, _| request.usage_report(),
            )
            .parameters(PARAMETERS)]),
            ..CLUSTER
        },
    ]
}
