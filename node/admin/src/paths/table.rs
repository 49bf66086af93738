//! The table of admin API paths. Routing, permission checks, the `Allow` header and the OpenAPI
//! document are derived from it.
//!
//! A new path needs one entry in a file in `table/`, and one method of [`AdminRequest`] for
//! each operation. The type that this method returns is the schema of the reply.

mod actors;
mod auth;
mod bans;
mod cache;
mod clients;
mod console;
mod documents;
mod limits;
mod log_levels;
mod members;
mod mirrors;
mod node;
mod objects;
mod problems;
mod queues;
mod requests;
mod traffic;
mod upstreams;
mod usage;

use crate::exchange::{
    error::AdminError,
    operator::Operator,
    reply::{AdminResponse, AdminResult, Reply},
    request::{AdminRequest, is_read},
};
use config::AdminRole;
use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::sync::LazyLock;

/// One path of the admin API with its operations.
pub(crate) struct AdminPath {
    /// `{name}` stands for one segment, and `{*name}` at the end for the rest of the path,
    /// which may be empty.
    pub(crate) template: &'static str,
    /// An older template, which still works.
    pub(crate) alias: Option<&'static str>,
    /// The roles of which an operator needs one for GET and HEAD.
    pub(crate) read_roles: &'static [AdminRole],
    /// The roles of which an operator needs one for methods other than GET and HEAD.
    pub(crate) write_roles: &'static [AdminRole],
    pub scope: PathScope,
    pub changes: PathChanges,
    pub operations: &'static [AdminOperation],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathScope {
    /// A health check. It is answered without a token and under any host name, because load
    /// balancers have neither.
    Health,
    /// The console's files and its sign-in, which need no token.
    Browser,
    /// An admin API path that reports on this node alone. Other members may request it.
    Node,
    /// An admin API path that reports on this node alone, and is meant only for other cluster
    /// members. The OpenAPI document leaves it out.
    Internal,
    /// An admin API path whose handler queries other members, so they may not request it in turn.
    Cluster,
}

/// The kind of state that a request to an admin API path changes, if its method is not GET or HEAD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathChanges {
    Nothing,
    Node,
    /// The request changes replicated records, such as clients and API keys. Such changes wait for
    /// the disk, one after the other.
    Records,
    /// The request changes configuration documents. Such changes are tried before they are stored.
    Documents,
}

/// How large the body of a request may be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyKind {
    Small,
    /// The body is a configuration document, as JSON or TOML.
    Document,
    Directory,
}

/// One HTTP method of an admin API path, with its handler and its OpenAPI description.
pub(crate) struct AdminOperation {
    pub method: Method,
    pub(crate) handler: Box<UntypedHandler>,
    /// The `operationId` in the OpenAPI document.
    pub id: &'static str,
    pub summary: &'static str,
    /// Names of query parameters and headers, which `openapi` describes.
    pub(crate) parameters: &'static [&'static str],
    /// The schema of the request's body.
    pub body: Option<SchemaOf>,
    pub(crate) body_kind: BodyKind,
    pub reply: SchemaOf,
    /// The status of a successful response.
    pub status: u16,
    pub(crate) media_type: &'static str,
}

/// The handler of an admin API operation. It gets the request and the values of the path's
/// parameters, in their order.
type AdminHandler<T> = for<'a> fn(AdminRequest<'a>, &[String]) -> AdminResult<T>;

pub(crate) type UntypedHandler =
    dyn Fn(AdminRequest<'_>, &[String]) -> Result<AdminResponse, AdminError> + Send + Sync;

pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

impl AdminPath {
    pub(crate) fn is_open_to_members(&self) -> bool {
        matches!(self.scope, PathScope::Node | PathScope::Internal)
    }

    /// Checks that the operator has one of the roles that this path needs for the method.
    pub(crate) fn authorize(&self, operator: &Operator, method: &Method) -> Result<(), AdminError> {
        let needed = if is_read(method) {
            self.read_roles
        } else {
            self.write_roles
        };

        if needed.iter().any(|needed| operator.has(*needed)) {
            return Ok(());
        }

        Err(AdminError::Role {
            name: operator.name.to_string(),
            needed: (!operator.has_no_role()).then(|| needed[0]),
        })
    }

    /// Returns the operation for a method. HEAD is allowed wherever GET is.
    pub(crate) fn operation(&self, method: &Method) -> Option<&'static AdminOperation> {
        let method = if *method == Method::HEAD {
            &Method::GET
        } else {
            method
        };

        self.operations
            .iter()
            .find(|operation| operation.method == *method)
    }

    pub(crate) fn allowed_methods(&self) -> Vec<Method> {
        let with_head = |method: &Method| {
            if *method == Method::GET {
                vec![Method::GET, Method::HEAD]
            } else {
                vec![method.clone()]
            }
        };

        self.operations
            .iter()
            .flat_map(|operation| with_head(&operation.method))
            .collect()
    }
}

impl AdminOperation {
    fn new<T: JsonSchema + 'static>(
        method: Method,
        id: &'static str,
        summary: &'static str,
        handler: AdminHandler<T>,
    ) -> Self {
        let handler: Box<UntypedHandler> =
            Box::new(move |request, path| handler(request, path).map(Reply::into_response));
        let reply = SchemaGenerator::subschema_for::<T>;
        Self {
            method,
            handler,
            id,
            summary,
            parameters: &[],
            body: None,
            body_kind: BodyKind::Small,
            reply,
            status: 200,
            media_type: "application/json",
        }
    }

    fn parameters(mut self, names: &'static [&'static str]) -> Self {
        self.parameters = names;
        self
    }

    fn body<T: JsonSchema>(mut self) -> Self {
        self.body = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    fn with_document(mut self) -> Self {
        self.body_kind = BodyKind::Document;
        self
    }

    fn with_directory(mut self) -> Self {
        self.body_kind = BodyKind::Directory;
        self
    }

    fn status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    fn text(mut self) -> Self {
        self.media_type = "text/plain";
        self
    }
}

fn get<T: JsonSchema + 'static>(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<T>,
) -> AdminOperation {
    AdminOperation::new(Method::GET, id, summary, handler)
}

fn post<T: JsonSchema + 'static>(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<T>,
) -> AdminOperation {
    AdminOperation::new(Method::POST, id, summary, handler)
}

fn patch<T: JsonSchema + 'static>(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<T>,
) -> AdminOperation {
    AdminOperation::new(Method::PATCH, id, summary, handler)
}

fn delete<T: JsonSchema + 'static>(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<T>,
) -> AdminOperation {
    AdminOperation::new(Method::DELETE, id, summary, handler)
}

const LIST: &[&str] = &["limit", "cursor"];

const EVENTS: &[&str] = &["kind", "node", "since", "limit"];
const WAIT: &[&str] = &["wait", "timeout"];
const ONCE: &[&str] = &["wait", "timeout", "idempotency-key"];
const GUARDED: &[&str] = &["wait", "timeout", "if-match"];

/// The role list that admits an operator with any admin role, because every other role includes one
/// of these two.
const SOME: &[AdminRole] = &[AdminRole::Metrics, AdminRole::ClientAdmin];

const NODE: AdminPath = AdminPath {
    template: "",
    alias: None,
    read_roles: &[AdminRole::Viewer],
    write_roles: &[AdminRole::Operator],
    scope: PathScope::Node,
    changes: PathChanges::Node,
    operations: &[],
};
const HEALTH: AdminPath = AdminPath {
    scope: PathScope::Health,
    ..NODE
};
const CLUSTER: AdminPath = AdminPath {
    scope: PathScope::Cluster,
    ..NODE
};
/// The defaults for admin API paths that change configuration documents. Their handlers confine a
/// `config-admin` to its own documents.
const OF_DOCUMENTS: AdminPath = AdminPath {
    write_roles: &[AdminRole::Operator, AdminRole::ConfigAdmin],
    ..CLUSTER
};
const CLIENTS: AdminPath = AdminPath {
    read_roles: &[AdminRole::Viewer, AdminRole::ClientAdmin],
    write_roles: &[AdminRole::ClientAdmin],
    changes: PathChanges::Records,
    ..NODE
};
const ADMINS: AdminPath = AdminPath {
    read_roles: &[AdminRole::Admin],
    write_roles: &[AdminRole::Admin],
    ..NODE
};
const TOKENS: AdminPath = AdminPath {
    changes: PathChanges::Records,
    ..ADMINS
};

/// Leaks the operations of an admin API path to make them static. The table of paths is built once,
/// and lasts as long as the process.
fn operations<const COUNT: usize>(all: [AdminOperation; COUNT]) -> &'static [AdminOperation] {
    Box::leak(Box::new(all))
}

pub(crate) fn paths() -> impl Iterator<Item = &'static AdminPath> {
    static PATHS: LazyLock<Vec<Vec<AdminPath>>> = LazyLock::new(|| {
        vec![
            actors::paths(),
            auth::paths(),
            bans::paths(),
            cache::paths(),
            clients::paths(),
            console::paths(),
            documents::paths(),
            limits::paths(),
            members::paths(),
            mirrors::paths(),
            node::paths(),
            objects::paths(),
            problems::paths(),
            log_levels::paths(),
            queues::paths(),
            requests::paths(),
            traffic::paths(),
            upstreams::paths(),
            usage::paths(),
        ]
    });

    PATHS.iter().flatten()
}
