//! The admin API paths for traffic statistics, and for the summaries on the first page of the web
//! console.

use super::{AdminPath, CLUSTER, NODE, get, operations};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/traffic",
            operations: operations([get(
                "showTraffic",
                "Get response counts and latencies by route since the node started.",
                |request, _| request.traffic(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/{page}",
            operations: operations([get(
                "showOfAllMembers",
                "Get `overview`, `upstreams`, `limits`, `limit-totals` or `traffic` from every \
                 member.",
                |request, path| request.for_each_member(&path[0]),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/overview",
            operations: operations([get(
                "showOverview",
                "Get the busiest routes and limits, and the services with problems. Counts cover \
                 the few seconds since an earlier call, so poll this endpoint.",
                |request, _| request.overview(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/failures",
            operations: operations([get(
                "listFailures",
                "List recent requests with problems, grouping identical failures with a count.",
                |request, _| request.failures(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/failures",
            operations: operations([get(
                "listClusterFailures",
                "List recent failures across all members.",
                |request, _| request.cluster_failures(),
            )]),
            ..CLUSTER
        },
    ]
}
