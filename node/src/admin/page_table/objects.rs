//! The entry for objects of Kubernetes.

use super::{AdminPage, NODE, PageChanges, post};
use config::AdminRole;

pub(super) static PAGES: &[AdminPage] = &[AdminPage {
    path: "/v1/objects/diff",
    // A draft may name the ConfigMaps of any namespace.
    write_roles: &[AdminRole::ConfigAdmin],
    changes: PageChanges::Nothing,
    operations: &[post("diffObjects", "Says what objects of Kubernetes would change at this node, without changing it.", |request, _| {
        request.diff_objects()
    })
    .body("Objects")],
    ..NODE
}];
