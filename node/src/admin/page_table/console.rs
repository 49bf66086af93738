//! The entries for the console: its files, its sessions, and the summaries on its first page.

use super::{AdminPage, CLUSTER, NODE, PageChanges, PageScope, SOME, delete, get, post};

const BROWSER: AdminPage = AdminPage { scope: PageScope::Browser, changes: PageChanges::Nothing, ..NODE };
/// For the console itself, by any operator.
const SESSION: AdminPage = AdminPage { read_roles: SOME, write_roles: SOME, changes: PageChanges::Nothing, ..CLUSTER };

pub(super) static PAGES: &[AdminPage] = &[
    AdminPage {
        path: "/",
        operations: &[get("showConsole", "The page for browsers.", |request, _| request.console_file("console.html")).text()],
        ..BROWSER
    },
    AdminPage {
        path: "/console.css",
        operations: &[get("showConsoleStyle", "Its style.", |request, _| request.console_file("console.css")).text()],
        ..BROWSER
    },
    AdminPage {
        path: "/console.js",
        operations: &[get("showConsoleScript", "Its script.", |request, _| request.console_file("console.js")).text()],
        ..BROWSER
    },
    AdminPage {
        path: "/console/{*file}",
        operations: &[get("showConsoleModule", "A module of that script.", |request, path| {
            request.console_file(&format!("console/{}", path[0]))
        })
        .text()],
        ..BROWSER
    },
    AdminPage {
        path: "/v1/session/redeem",
        operations: &[post("redeemCode", "Begins a session with a one-time code.", |request, _| request.redeem_code())],
        ..BROWSER
    },
    AdminPage {
        path: "/v1/session/codes",
        operations: &[post(
            "createCode",
            "Creates a one-time code, with which a browser begins a session like this operator's.",
            |request, _| request.create_code(),
        )
        .body("Code")
        .status(201)],
        ..SESSION
    },
    AdminPage {
        path: "/v1/session",
        operations: &[
            get("showSession", "Who is signed in, and at which node.", |request, _| request.session()),
            post("beginSession", "Begins a session with the token or password of this request.", |request, _| request.begin_session()),
            delete("endSession", "Ends the session of this request.", |request, _| request.end_session()),
        ],
        ..SESSION
    },
    AdminPage {
        path: "/v1/demo",
        operations: &[post(
            "breakDemo",
            "Cuts the regions of `shoal demo` apart, floods a limit, overloads a service, or heals all.",
            |request, _| request.demo(),
        )
        .body("DemoCommand")
        .status(202)],
        changes: PageChanges::Nothing,
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/overview",
        operations: &[get(
            "showOverview",
            "The busiest routes and limits since an earlier request for this page, some seconds ago, and the services in trouble.",
            |request, _| request.overview(),
        )],
        ..NODE
    },
    AdminPage {
        path: "/v1/failures",
        operations: &[get("listFailures", "The remembered requests with problems; equal ones are one item with a count.", |request, _| {
            request.failures()
        })],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/failures",
        operations: &[get("listClusterFailures", "The same of all members.", |request, _| request.cluster_failures())],
        ..CLUSTER
    },
];
