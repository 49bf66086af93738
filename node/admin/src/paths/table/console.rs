//! The admin API paths for the web console: its files and its sessions.

use super::{
    AdminPath, CLUSTER, NODE, PathChanges, PathScope, SOME, delete, get, operations, post,
};
use api::console::{ConsoleCodeRequest, DemoRequest, RedeemedCode};

const BROWSER: AdminPath = AdminPath {
    scope: PathScope::Browser,
    changes: PathChanges::Nothing,
    ..NODE
};
/// The defaults for the web console's own admin API paths, which any operator may use.
const SESSION: AdminPath = AdminPath {
    read_roles: SOME,
    write_roles: SOME,
    changes: PathChanges::Nothing,
    ..CLUSTER
};

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/",
            operations: operations([get(
                "showConsole",
                "Get the web console's HTML page.",
                |request, _| request.console_file("console.html"),
            )
            .text()]),
            ..BROWSER
        },
        AdminPath {
            template: "/console.css",
            operations: operations([get(
                "showConsoleStyle",
                "Get the console's stylesheet.",
                |request, _| request.console_file("console.css"),
            )
            .text()]),
            ..BROWSER
        },
        AdminPath {
            template: "/console.js",
            operations: operations([get(
                "showConsoleScript",
                "Get the console's main script.",
                |request, _| request.console_file("console.js"),
            )
            .text()]),
            ..BROWSER
        },
        AdminPath {
            template: "/console/{*file}",
            operations: operations([get(
                "showConsoleModule",
                "Get a console script module.",
                |request, path| request.console_file(&format!("console/{}", path[0])),
            )
            .text()]),
            ..BROWSER
        },
        AdminPath {
            template: "/v1/session/redeem",
            operations: operations([post(
                "redeemCode",
                "Start a session with a one-time code.",
                |request, _| request.redeem_code(),
            )
            .body::<RedeemedCode>()]),
            ..BROWSER
        },
        AdminPath {
            template: "/v1/session/codes",
            operations: operations([post(
                "createCode",
                "Create a one-time code that starts a browser session with this operator's \
                 permissions.",
                |request, _| request.create_code(),
            )
            .body::<ConsoleCodeRequest>()
            .status(201)]),
            ..SESSION
        },
        AdminPath {
            template: "/v1/session",
            operations: operations([
                get(
                    "showSession",
                    "Get the signed-in operator and the current node.",
                    |request, _| request.session(),
                ),
                post(
                    "beginSession",
                    "Start a session using this request's token or password.",
                    |request, _| request.begin_session(),
                ),
                delete("endSession", "End the current session.", |request, _| {
                    request.end_session()
                }),
            ]),
            ..SESSION
        },
        AdminPath {
            template: "/v1/demo",
            operations: operations([post(
                "breakDemo",
                "Inject a fault into `shoal demo` (network partition, request flood or service \
                 overload), or clear all faults.",
                |request, _| request.demo(),
            )
            .body::<DemoRequest>()
            .status(202)]),
            changes: PathChanges::Nothing,
            ..CLUSTER
        },
    ]
}
