//! The table of admin pages. Routing, permission checks, the `Allow` header and the OpenAPI document follow from it.
//!
//! A new page is one entry in [`PAGES`] and one method of [`AdminRequest`] for each operation.

mod bans;
mod cache;
mod clients;
mod console;
mod documents;
mod mirrors;
mod objects;
mod queues;
mod usage;

use super::{AdminRequest, AdminResult, health::HealthProbe};
use config::AdminRole;
use http::Method;

/// One path with everything that may be done there.
pub(super) struct AdminPage {
    /// `{name}` stands for one segment, and `{*name}` at the end for the rest of the path, which may be empty.
    pub(super) path: &'static str,
    /// An older path of the page, which still works.
    pub(super) alias: Option<&'static str>,
    /// An operator needs one of these for GET and HEAD.
    pub(super) read_roles: &'static [AdminRole],
    /// An operator needs one of these for all other methods.
    pub(super) write_roles: &'static [AdminRole],
    pub(super) scope: PageScope,
    pub(super) changes: PageChanges,
    pub(super) operations: &'static [AdminOperation],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PageScope {
    /// Answered without a token and under any host name, because load balancers have neither.
    Health,
    /// The console's files and its sign-in, which need no token.
    Browser,
    /// Shows this node. Other members may ask for it.
    Node,
    /// Like `Node`, but made for other members only: the OpenAPI document leaves it out.
    Internal,
    /// Asks other members, so they may not ask for it in turn.
    Cluster,
}

/// What methods other than GET and HEAD change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PageChanges {
    Nothing,
    Node,
    /// Records that all nodes hold. Such changes wait for the disk, one after the other.
    Records,
    /// Documents of the configuration. Such changes are tried first.
    Documents,
}

/// One method of a page.
pub(super) struct AdminOperation {
    pub(super) method: Method,
    pub(super) handler: AdminHandler,
    /// The `operationId` in the OpenAPI document.
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    /// Names of query parameters and headers, which `openapi` describes.
    pub(super) parameters: &'static [&'static str],
    /// The schema of the request's body.
    pub(super) body: Option<&'static str>,
    /// The status of a successful response.
    pub(super) status: u16,
    pub(super) media_type: &'static str,
}

/// Gets the request and the values of the path's parameters, in their order.
pub(super) type AdminHandler = for<'a> fn(AdminRequest<'a>, &[String]) -> AdminResult;

impl AdminPage {
    pub(super) fn is_open_to_members(&self) -> bool {
        matches!(self.scope, PageScope::Node | PageScope::Internal)
    }

    /// HEAD is allowed wherever GET is.
    pub(super) fn operation(&self, method: &Method) -> Option<&'static AdminOperation> {
        let method = if *method == Method::HEAD { &Method::GET } else { method };
        self.operations.iter().find(|operation| operation.method == *method)
    }

    pub(super) fn allowed_methods(&self) -> Vec<Method> {
        let with_head = |method: &Method| if *method == Method::GET { vec![Method::GET, Method::HEAD] } else { vec![method.clone()] };
        self.operations.iter().flat_map(|operation| with_head(&operation.method)).collect()
    }
}

impl AdminOperation {
    const fn new(method: Method, id: &'static str, summary: &'static str, handler: AdminHandler) -> Self {
        Self { method, handler, id, summary, parameters: &[], body: None, status: 200, media_type: "application/json" }
    }

    const fn parameters(mut self, names: &'static [&'static str]) -> Self {
        self.parameters = names;
        self
    }

    const fn body(mut self, schema: &'static str) -> Self {
        self.body = Some(schema);
        self
    }

    const fn status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    const fn text(mut self) -> Self {
        self.media_type = "text/plain";
        self
    }
}

const fn get(id: &'static str, summary: &'static str, handler: AdminHandler) -> AdminOperation {
    AdminOperation::new(Method::GET, id, summary, handler)
}

const fn post(id: &'static str, summary: &'static str, handler: AdminHandler) -> AdminOperation {
    AdminOperation::new(Method::POST, id, summary, handler)
}

const fn patch(id: &'static str, summary: &'static str, handler: AdminHandler) -> AdminOperation {
    AdminOperation::new(Method::PATCH, id, summary, handler)
}

const fn delete(id: &'static str, summary: &'static str, handler: AdminHandler) -> AdminOperation {
    AdminOperation::new(Method::DELETE, id, summary, handler)
}

const LIST: &[&str] = &["limit", "cursor"];
const REQUESTS: &[&str] = &["id", "route", "status", "client", "endpoint", "reason", "kind", "after", "limit"];
const EVENTS: &[&str] = &["kind", "node", "since", "limit"];
const WAIT: &[&str] = &["wait", "timeout"];
const ONCE: &[&str] = &["wait", "timeout", "idempotency-key"];
const GUARDED: &[&str] = &["wait", "timeout", "if-match"];

/// Any role: each of the others covers one of these.
const SOME: &[AdminRole] = &[AdminRole::Metrics, AdminRole::ClientAdmin];

const NODE: AdminPage = AdminPage {
    path: "",
    alias: None,
    read_roles: &[AdminRole::Viewer],
    write_roles: &[AdminRole::Operator],
    scope: PageScope::Node,
    changes: PageChanges::Node,
    operations: &[],
};
const HEALTH: AdminPage = AdminPage { scope: PageScope::Health, ..NODE };
const CLUSTER: AdminPage = AdminPage { scope: PageScope::Cluster, ..NODE };
/// Its handler confines a `config-admin` to its own documents.
const OF_DOCUMENTS: AdminPage = AdminPage { write_roles: &[AdminRole::Operator, AdminRole::ConfigAdmin], ..CLUSTER };
const CLIENTS: AdminPage = AdminPage {
    read_roles: &[AdminRole::Viewer, AdminRole::ClientAdmin],
    write_roles: &[AdminRole::ClientAdmin],
    changes: PageChanges::Records,
    ..NODE
};
const ADMINS: AdminPage = AdminPage { read_roles: &[AdminRole::Admin], write_roles: &[AdminRole::Admin], ..NODE };
const TOKENS: AdminPage = AdminPage { changes: PageChanges::Records, ..ADMINS };

pub(super) fn pages() -> impl Iterator<Item = &'static AdminPage> {
    PAGES
        .iter()
        .chain(clients::PAGES)
        .chain(console::PAGES)
        .chain(documents::PAGES)
        .chain(cache::PAGES)
        .chain(queues::PAGES)
        .chain(usage::PAGES)
        .chain(bans::PAGES)
        .chain(mirrors::PAGES)
        .chain(objects::PAGES)
}

static PAGES: &[AdminPage] = &[
    AdminPage {
        path: "/livez",
        operations: &[
            get("isLive", "Whether the process works. If not, restart it.", |request, _| request.health_page(HealthProbe::Live)).text()
        ],
        ..HEALTH
    },
    AdminPage {
        path: "/readyz",
        operations: &[
            get("isReady", "Whether the node is ready for requests.", |request, _| request.health_page(HealthProbe::Ready)).text()
        ],
        ..HEALTH
    },
    AdminPage {
        path: "/startupz",
        operations: &[get("hasStarted", "Whether the node has finished its start.", |request, _| {
            request.health_page(HealthProbe::Started)
        })
        .text()],
        ..HEALTH
    },
    AdminPage {
        path: "/metrics",
        read_roles: &[AdminRole::Metrics],
        write_roles: &[AdminRole::Metrics],
        operations: &[get("metrics", "All metrics in the text format of Prometheus.", |request, _| request.metrics()).text()],
        ..NODE
    },
    AdminPage { path: "/v1/openapi.json", operations: &[get("describe", "This document.", |request, _| request.openapi())], ..NODE },
    AdminPage {
        path: "/v1/config",
        operations: &[get("showConfig", "The configuration in effect, without secrets.", |request, _| request.config())],
        ..NODE
    },
    AdminPage {
        path: "/v1/reload",
        operations: &[
            post("reload", "Reads the configuration again, and returns what changed.", |request, _| request.reload()).body("Reload")
        ],
        ..NODE
    },
    AdminPage {
        path: "/v1/routes",
        operations: &[get("listRoutes", "All routes.", |request, _| request.routes()).parameters(&["search", "service", "limit", "cursor"])],
        ..NODE
    },
    AdminPage {
        path: "/v1/explain",
        write_roles: &[AdminRole::Viewer],
        changes: PageChanges::Nothing,
        operations: &[post("explain", "Explains how a request would be handled, without sending it.", |request, _| request.explain())
            .parameters(&["text"])
            .body("Question")],
        ..NODE
    },
    AdminPage {
        path: "/v1/auth",
        operations: &[get("listProviders", "All providers that authenticate callers, with the keys of issuers.", |request, _| {
            request.auth()
        })],
        ..NODE
    },
    AdminPage {
        path: "/v1/auth/logout",
        operations: &[post("endSessions", "Ends all sessions that a user has in browsers, on all nodes.", |request, _| {
            request.end_sessions()
        })
        .body("Logout")],
        ..CLIENTS
    },
    AdminPage {
        path: "/v1/traffic",
        operations: &[get("showTraffic", "Responses and their durations by route, since the node started.", |request, _| {
            request.traffic()
        })],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/{page}",
        operations: &[get(
            "showOfAllMembers",
            "The pages `overview`, `upstreams`, `limits` or `traffic` of all members.",
            |request, path| request.cluster_page(&path[0]),
        )],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/versions",
        operations: &[get(
            "listVersions",
            "APIs with several versions, and who has called each of them at this node in the last 400 days.",
            |request, _| request.versions(),
        )],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/versions",
        operations: &[get("listClusterVersions", "The same of all members.", |request, _| request.cluster_versions())],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/certificates",
        operations: &[get(
            "listCertificates",
            "The certificates of this node with their ends, and how orders by ACME stand.",
            |request, _| request.certificates(),
        )],
        ..NODE
    },
    AdminPage {
        path: "/v1/certificates/{name}/renew",
        operations: &[post(
            "renewCertificate",
            "Has a certificate ordered by ACME as soon as the authority allows it.",
            |request, path| request.renew_certificate(&path[0]),
        )
        .status(202)],
        ..NODE
    },
    AdminPage {
        path: "/v1/upstreams",
        operations: &[get("listUpstreams", "All services with their endpoints and the health of each.", |request, _| request.upstreams())],
        ..NODE
    },
    AdminPage {
        path: "/v1/upstreams/{service}",
        operations: &[get("showUpstream", "One of them.", |request, path| request.upstream(&path[0]))],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/upstreams/{service}",
        operations: &[get("showClusterUpstream", "The same as each member sees it.", |request, path| request.cluster_upstream(&path[0]))],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/upstreams/{service}/endpoints/{endpoint}/drain",
        operations: &[
            post("drainEndpoint", "Stops new requests to an endpoint.", |request, path| request.drain(&path[0], &path[1])).body("Drain")
        ],
        ..NODE
    },
    AdminPage {
        path: "/v1/upstreams/{service}/endpoints/{endpoint}/undrain",
        operations: &[post("undrainEndpoint", "Lets an endpoint get new requests again.", |request, path| {
            request.undrain(&path[0], &path[1])
        })],
        ..NODE
    },
    AdminPage {
        path: "/v1/requests",
        operations: &[get(
            "listRequests",
            "Recent requests of this node that failed, were refused or slow, and a share of all others.",
            |request, _| request.requests(),
        )
        .parameters(REQUESTS)],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/requests",
        operations: &[get("listClusterRequests", "The same of all members.", |request, _| request.cluster_requests()).parameters(REQUESTS)],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/events",
        operations: &[get("listEvents", "What happened on this node and what it has seen of others, the newest first.", |request, _| {
            request.events()
        })
        .parameters(EVENTS)],
        ..NODE
    },
    AdminPage {
        path: "/v1/cluster/events",
        operations: &[get("listClusterEvents", "The same of all members as one timeline, by the clock of this node.", |request, _| {
            request.cluster_events()
        })
        .parameters(EVENTS)],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/limits",
        operations: &[get("listLimits", "All limits with their counters.", |request, _| request.limits()).parameters(LIST)],
        ..NODE
    },
    AdminPage {
        path: "/v1/limits/{name}/keys",
        operations: &[get("listRefused", "The keys that a limit refused most often in the last minutes.", |request, path| {
            request.refused(&path[0])
        })
        .parameters(&["top"])],
        ..NODE
    },
    AdminPage {
        path: "/v1/limits/{name}/reset",
        operations: &[post("resetLimit", "Resets one key of a limit, as if it had used nothing.", |request, path| request.reset(&path[0]))
            .body("Key")],
        ..NODE
    },
    AdminPage {
        path: "/v1/limits/status",
        alias: Some("/ratelimit/status"),
        operations: &[
            get("showUsage", "The usage of one key of a limit in the cluster.", |request, _| request.usage()).parameters(&["limit", "key"])
        ],
        ..NODE
    },
    AdminPage {
        path: "/v1/accounts/{key}",
        scope: PageScope::Internal,
        operations: &[get("showAccount", "What this node, as the owner of a limit's key, has counted for it.", |request, path| {
            request.account(&path[0])
        })],
        ..NODE
    },
    AdminPage {
        path: "/v1/conflicts",
        write_roles: &[AdminRole::Operator],
        changes: PageChanges::Node,
        operations: &[get("listConflicts", "Changes that were overwritten by concurrent ones, as seen by this node.", |request, _| {
            request.conflicts()
        })],
        ..CLIENTS
    },
    AdminPage {
        path: "/v1/tokens",
        operations: &[
            get("listTokens", "The tokens of operators, without their secrets.", |request, _| request.tokens()),
            post("makeToken", "Creates a token for an operator. Only this response contains it.", |request, _| request.create_token())
                .parameters(ONCE)
                .body("NewToken")
                .status(201),
        ],
        ..TOKENS
    },
    AdminPage {
        path: "/v1/tokens/{id}",
        operations: &[
            delete("revokeToken", "Revokes a token for good.", |request, path| request.revoke_token(&path[0])).parameters(GUARDED)
        ],
        ..TOKENS
    },
    AdminPage {
        path: "/v1/audit",
        operations: &[
            get("listAudit", "The audit log: changes made on all nodes, the latest first.", |request, _| request.audit()).parameters(LIST)
        ],
        ..ADMINS
    },
    AdminPage {
        path: "/v1/actors",
        operations: &[get("listActors", "The actors of the node.", |request, _| request.actors())
            .parameters(&["depth", "under", "kind", "limit", "cursor"])],
        ..NODE
    },
    AdminPage {
        path: "/v1/actors/{id}",
        operations: &[get("showActor", "One actor with its state.", |request, path| request.actor(&path[0]))],
        ..NODE
    },
    AdminPage {
        path: "/v1/actors/{id}/history",
        operations: &[get("showLives", "Each start of an actor, and how it ended.", |request, path| request.history(&path[0]))],
        ..NODE
    },
    AdminPage {
        path: "/v1/drills",
        operations: &[post("drill", "Makes an actor fail or stall on purpose, if the configuration allows it.", |request, _| {
            request.drill()
        })
        .body("Drill")
        .status(202)],
        ..NODE
    },
    AdminPage {
        path: "/v1/members",
        operations: &[
            get("listMembers", "The members of the cluster, as this node sees them.", |request, _| request.members()).parameters(LIST)
        ],
        ..NODE
    },
    AdminPage {
        path: "/v1/members/{name}",
        operations: &[get("showMember", "One member.", |request, path| request.member(&path[0]))],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/members/{name}/{*page}",
        operations: &[get("askMember", "A page of another member.", |request, path| request.member_page(&path[0], &path[1]))],
        ..CLUSTER
    },
    AdminPage {
        path: "/v1/members/join",
        operations: &[post("join", "Connects to another node of the cluster.", |request, _| request.join()).body("Address").status(202)],
        ..NODE
    },
    AdminPage {
        path: "/v1/members/forget",
        operations: &[post("forget", "Removes members that will not come back.", |request, _| request.forget()).body("Gone").status(202)],
        ..NODE
    },
    AdminPage {
        path: "/v1/views",
        operations: &[get("listViews", "The members that each member sees.", |request, _| request.views())],
        ..CLUSTER
    },
    AdminPage { path: "/v1/sees", operations: &[get("showView", "The members that this node sees.", |request, _| request.sees())], ..NODE },
    AdminPage {
        path: "/v1/leave",
        operations: &[post("leave", "Makes the node leave and end.", |request, _| request.leave()).body("Leave").status(202)],
        ..NODE
    },
];
