//! The admin API paths for the list of current health problems.

use super::{AdminPage, CLUSTER, NODE, get, operations};

pub(super) fn pages() -> Vec<AdminPage> {
    vec![
        AdminPage {
            path: "/v1/problems",
            operations: operations([get("listProblems", "What is wrong at this node.", |request, _| request.problems())]),
            ..NODE
        },
        AdminPage {
            path: "/v1/cluster/problems",
            operations: operations([get("listClusterProblems", "The same of all members, as `shoal status` shows it.", |request, _| {
                request.cluster_problems()
            })]),
            ..CLUSTER
        },
    ]
}
