//! The admin API path for Kubernetes objects.

use super::{AdminPath, NODE, PathChanges, operations, post};
use api::documents::ObjectsDraft;
use config::AdminRole;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![AdminPath {
        template: "/v1/objects/diff",
        // A draft may name the ConfigMaps of any namespace.
        write_roles: &[AdminRole::ConfigAdmin],
        changes: PathChanges::Nothing,
        operations: operations([post(
            "diffObjects",
            "Preview what Kubernetes objects would change on this node, without applying them.",
            |request, _| request.diff_objects(),
        )
        .body::<ObjectsDraft>()]),
        ..NODE
    }]
}
