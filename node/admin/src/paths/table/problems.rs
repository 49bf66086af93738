//! The admin API paths for the list of current health problems.

use super::{AdminPath, CLUSTER, NODE, get, operations, post};
use api::incidents::AcknowledgementOrder;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/problems",
            operations: operations([get(
                "listProblems",
                "List current problems on this node.",
                |request, _| request.problems(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/problems",
            operations: operations([get(
                "listClusterProblems",
                "List problems across all members, as shown by `shoal status`.",
                |request, _| request.cluster_problems(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/cluster/acknowledgements",
            operations: operations([post(
                "acknowledgeIncident",
                "Acknowledge an incident temporarily, so that `shoal status` exits with 0.",
                |request, _| request.acknowledge(),
            )
            .body::<AcknowledgementOrder>()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/outcomes/{kind}",
            operations: operations([get(
                "listOutcomes",
                "Get served, rejected and failed request counts for several resources of one kind.",
                |request, path| request.recent_outcomes(&path[0]),
            )
            .parameters(&["names", "minutes"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/outcomes/{kind}",
            operations: operations([get(
                "listClusterOutcomes",
                "Get request counts for several resources, aggregated across all members.",
                |request, path| request.cluster_recent_outcomes(&path[0]),
            )
            .parameters(&["names", "minutes"])]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/outcomes/{kind}/{name}",
            operations: operations([get(
                "showOutcomes",
                "Get the last hour's served, rejected and failed request counts for a `listener`, \
                 `provider`, `route` or `service`.",
                |request, path| request.outcomes(&path[0], &path[1]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/outcomes/{kind}/{name}",
            operations: operations([get(
                "showClusterOutcomes",
                "Get the last hour's request counts for one resource, aggregated across all \
                 members.",
                |request, path| request.cluster_outcomes(&path[0]),
            )]),
            ..CLUSTER
        },
    ]
}
