//! The admin API paths for the response cache.

use super::{AdminPath, CLUSTER, NODE, OF_DOCUMENTS, get, operations, post};
use api::cache::PurgeOrder;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/cache",
            operations: operations([get(
                "showCache",
                "Get this node's cache usage and statistics by route.",
                |request, _| request.cache(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/cache",
            operations: operations([get(
                "showClusterCache",
                "Get cache statistics aggregated across all members.",
                |request, _| request.cluster_cache(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/cache/purge",
            operations: operations([post(
                "purge",
                "Purge cached responses on all members, and report any that did not confirm.",
                |request, _| request.purge(),
            )
            .body::<PurgeOrder>()]),
            ..OF_DOCUMENTS
        },
    ]
}
