//! The admin API paths for the members of the cluster.

use super::{ADMINS, AdminPath, CLUSTER, LIST, NODE, get, operations, post};
use api::{
    keyring::{LockOutRequest, RotationRequest},
    members::{GoneMembers, JoinRequest, LeaveRequest},
};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/members",
            operations: operations([get(
                "listMembers",
                "List cluster members, as seen by this node.",
                |request, _| request.members(),
            )
            .parameters(LIST)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/members/{name}",
            operations: operations([get(
                "showMember",
                "Get a cluster member.",
                |request, path| request.member(&path[0]),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/members/{name}/{*page}",
            operations: operations([get(
                "askMember",
                "Forward an admin API read request to another member.",
                |request, path| request.for_member(&path[0], &path[1]),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/members/join",
            operations: operations([post(
                "join",
                "Join the cluster through another node.",
                |request, _| request.join(),
            )
            .body::<JoinRequest>()
            .status(202)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/members/forget",
            operations: operations([post(
                "forget",
                "Remove members that are permanently gone.",
                |request, _| request.forget(),
            )
            .body::<GoneMembers>()
            .status(202)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/cluster/rotate",
            operations: operations([post(
                "rotateSecret",
                "Rotate a secret on all members.",
                |request, _| request.rotate_secret(),
            )
            .body::<RotationRequest>()]),
            ..ADMINS
        },
        AdminPath {
            template: "/v1/cluster/export-secret",
            operations: operations([post(
                "exportSecret",
                "Export the current secret for this node's region. The export is recorded in the \
                 audit log.",
                |request, _| request.export_secret(),
            )]),
            ..ADMINS
        },
        AdminPath {
            template: "/v1/cluster/lock-out",
            operations: operations([post(
                "lockOut",
                "Permanently lock a node out of the cluster.",
                |request, _| request.lock_out(),
            )
            .body::<LockOutRequest>()]),
            ..ADMINS
        },
        AdminPath {
            template: "/v1/views",
            operations: operations([get(
                "listViews",
                "Get each member's view of the cluster membership.",
                |request, _| request.views(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/sees",
            operations: operations([get(
                "showView",
                "List the members visible to this node.",
                |request, _| request.sees(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/force-ready",
            operations: operations([post(
                "forceReady",
                "Mark the node ready without waiting for cluster data.",
                |request, _| request.force_ready(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/leave",
            operations: operations([post(
                "leave",
                "Leave the cluster and shut down the node.",
                |request, _| request.leave(),
            )
            .body::<LeaveRequest>()
            .status(202)]),
            ..NODE
        },
    ]
}
