//! The admin API paths for bans of addresses and clients.

use super::{AdminPath, NODE, get, operations, post};
use api::bans::{BanOrder, BannedCaller};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/bans",
            operations: operations([
                get(
                    "listBans",
                    "List the banned callers known to this node.",
                    |request, _| request.bans(),
                )
                .parameters(&["search", "limit", "cursor"]),
                post(
                    "addBan",
                    "Ban an address, network or client on all nodes.",
                    |request, _| request.add_ban(),
                )
                .body::<BanOrder>(),
            ]),
            ..NODE
        },
        AdminPath {
            template: "/v1/bans/lift",
            operations: operations([post(
                "liftBan",
                "Lift all bans on an address, network or client, and reset its strike count.",
                |request, _| request.lift_ban(),
            )
            .body::<BannedCaller>()]),
            ..NODE
        },
    ]
}
