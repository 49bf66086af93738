//! Settings that few routes use, such as conditions, additional services that see the route's requests, and turning off the access log.

use crate::{BodyOperation, BodyOperations, Expression, Fallback, HeaderEdits, Mirror, RouteDocument, ValueTemplate};
use std::sync::Arc;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct RouteRules {
    /// The conditions that a request must all meet: those of `[defaults]`, then the route's, then the operation's.
    pub require: Vec<Arc<Expression>>,
    /// How many of the conditions in `require` come from `[defaults]`.
    pub of_defaults: usize,
    /// The names of the route's processors, in the order in which they see a request.
    pub processors: Vec<Arc<str>>,
    pub mirrors: Vec<Mirror>,
    /// The services for failover, in the order in which they are tried.
    pub fallbacks: Vec<Fallback>,
    /// The operations that a request's body selects. If set, requests follow the route of their operation instead of this one.
    pub body_operations: Option<Box<BodyOperations>>,
    pub body_operation: Option<Box<BodyOperation>>,
    pub service_document: Option<Arc<RouteDocument>>,
    pub is_mcp: bool,
    /// Whether the route has `access_log = false`.
    pub is_unlogged: bool,
    pub object: Option<Box<ObjectRules>>,
}

/// The behaviour that Kubernetes objects ask for and that no route key can express.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ObjectRules {
    pub refusal: Option<RouteRefusal>,
    /// The settings for each service of the route's traffic split, in the order of the services. May be empty.
    pub shares: Vec<Arc<SplitShare>>,
    /// A template that replaces the key by which the service's hash balancing chooses an endpoint.
    pub hash_by: Option<ValueTemplate>,
    pub error_service: Option<ErrorService>,
}

/// The service that writes the pages for some errors of a route, as for `custom-http-errors` of ingress-nginx.
#[derive(Clone, PartialEq, Debug)]
pub struct ErrorService {
    pub service: crate::ServiceName,
    pub statuses: Vec<u16>,
    /// Whether the error service also replaces error responses from endpoints.
    pub is_for_endpoints: bool,
    /// The headers that tell the error service which route the error belongs to.
    pub headers: Vec<(http::HeaderName, http::HeaderValue)>,
}

/// Why a route refuses all requests that it matches. The route stays in the routing table, so that no less specific route gets them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RouteRefusal {
    /// The route is a catch-all for a host, and answers the requests whose path no other route of that host matches.
    NoRoute,
    /// A rule of an HTTPRoute or GRPCRoute cannot be served, for this reason.
    InvalidRule(Arc<str>),
    /// An Ingress cannot be served, for this reason.
    InvalidIngress(Arc<str>),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct SplitShare {
    /// Whether the backend for this share of a traffic split is invalid. The placeholder service that stands in for it gets no request.
    pub is_refused: bool,
    /// Edits of request headers for this service of a traffic split, applied after those of the route.
    pub request: HeaderEdits,
}

impl RouteRules {
    /// Returns these rarely used route settings in an `Arc`, or `None` if all have their default.
    pub(crate) fn unless_empty(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}
