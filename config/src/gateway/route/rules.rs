//! Settings that few routes use, such as conditions, additional services that see the route's
//! requests, and turning off the access log.

use crate::{
    BodyOperation, BodyOperations, Expression, Fallback, HeaderEdits, LookupConfig, Mirror,
    RouteDocument, ServiceName, ValueTemplate, ValueTemplatePart, gateway::ServiceTerms,
};
use regex::{Regex, RegexBuilder};
use std::sync::Arc;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct RouteRules {
    /// The conditions that a request must all meet: those of `[defaults]`, then the route's, then
    /// the operation's.
    pub require: Vec<Arc<Expression>>,
    /// How many of the conditions in `require` come from `[defaults]`.
    pub of_defaults: usize,
    /// The names of the route's processors, in the order in which they see a request.
    pub processors: Vec<Arc<str>>,
    /// The lookups that the route names, and those that they read.
    pub lookups: Vec<Arc<LookupConfig>>,
    pub mirrors: Vec<Mirror>,
    /// The services for failover, in the order in which they are tried.
    pub fallbacks: Vec<Fallback>,
    /// The deadlines and retries at the sides of a split, where they differ from the route's, which
    /// are those at its first side.
    pub terms_of_sides: Vec<(ServiceName, ServiceTerms)>,
    /// The operations that a request's body or caller selects. If set, requests follow the route of
    /// their operation instead of this one.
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
    /// The settings for each service of the route's traffic split, in the order of the services.
    /// May be empty.
    pub shares: Vec<Arc<SplitShare>>,
    /// A template that replaces the key by which the service's hash balancing chooses an endpoint.
    pub hash_by: Option<ValueTemplate>,
    /// What takes the place of `Path` and `SameSite` in the session affinity cookie.
    pub cookie_attributes: Option<String>,
    pub redirect_edit: Option<RedirectEdit>,
    pub error_service: Option<ErrorService>,
}

/// The service that writes the pages for some errors of a route, as for `custom-http-errors` of
/// ingress-nginx.
#[derive(Clone, PartialEq, Debug)]
pub struct ErrorService {
    pub service: ServiceName,
    pub statuses: Vec<u16>,
    /// Whether the error service also replaces error responses from endpoints.
    pub is_for_endpoints: bool,
    /// The headers that tell the error service which route the error belongs to.
    pub headers: Vec<(http::HeaderName, http::HeaderValue)>,
}

/// Why a route refuses all requests that it matches. The route stays in the routing table, so that
/// no less specific route gets them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RouteRefusal {
    /// The route is a catch-all for a host, and answers the requests whose path no other route of
    /// that host matches.
    NoRoute,
    /// A rule of a Gateway API route cannot be served, for this reason.
    InvalidRule(Arc<str>),
    /// An Ingress cannot be served, for this reason.
    InvalidIngress(Arc<str>),
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct SplitShare {
    /// Whether the backend for this share of a traffic split is invalid. The placeholder service
    /// that stands in for it gets no request.
    pub is_refused: bool,
    /// Edits of request headers for this service of a traffic split, applied after those of the
    /// route.
    pub request: HeaderEdits,
}

impl RouteRules {
    /// Returns these rarely used route settings in an `Arc`, or `None` if all have their default.
    pub fn unless_empty(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

/// Replaces the beginning of the URL in an endpoint's `Location` and `Refresh`, as `proxy_redirect`
/// of nginx does.
#[derive(Clone, Debug)]
pub struct RedirectEdit {
    pub from: ValueTemplate,
    /// The expression of a `from` that begins with `~`. Where it matches, `to` replaces the whole
    /// URL.
    regex: Option<Regex>,
    pub to: ValueTemplate,
}

impl PartialEq for RedirectEdit {
    fn eq(&self, other: &Self) -> bool {
        (&self.from, &self.to) == (&other.from, &other.to)
    }
}

impl RedirectEdit {
    pub fn new(from: &str, to: &str, parse: impl Fn(&str) -> Option<ValueTemplate>) -> Self {
        let literal = |text: &str| ValueTemplate([ValueTemplatePart::Literal(text.into())].into());
        let template = |text| parse(text).unwrap_or_else(|| literal(text));
        Self {
            from: template(from),
            regex: Self::regex(from),
            to: template(to),
        }
    }

    /// Compiles `~EXPRESSION`, or `~*EXPRESSION`, which ignores case.
    pub fn regex(from: &str) -> Option<Regex> {
        let pattern = from.strip_prefix("~*").or(from.strip_prefix('~'))?;
        RegexBuilder::new(pattern)
            .case_insensitive(from.starts_with("~*"))
            .size_limit(1 << 20)
            .build()
            .ok()
    }

    /// Returns the changed URL, or `None` if `from` does not match it.
    pub fn apply(
        &self,
        url: &str,
        render: impl Fn(&ValueTemplate) -> Option<String>,
    ) -> Option<String> {
        let Some(regex) = &self.regex else {
            return Some(render(&self.to)? + url.strip_prefix(&render(&self.from)?)?);
        };

        // A group's number has one digit, also before a letter.
        let to = (1..=9).fold(render(&self.to)?, |to, group| {
            to.replace(&format!("${group}"), &format!("${{{group}}}"))
        });
        let mut edited = String::new();
        regex.captures(url)?.expand(&to, &mut edited);
        Some(edited)
    }
}
