//! The entries for mirrors.

use super::{AdminPage, CLUSTER, NODE, get};

pub(super) static PAGES: &[AdminPage] = &[
    AdminPage {
        path: "/v1/mirrors",
        operations: &[get(
            "listMirrors",
            "The copies of this node by mirror; for one route, also where the answers differ.",
            |request, _| request.mirrors(),
        )
        .parameters(&["route"])],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/mirrors",
        operations: &[get("listClusterMirrors", "The sums of all members.", |request, _| request.cluster_mirrors()).parameters(&["route"])],
        ..CLUSTER
    },
];
