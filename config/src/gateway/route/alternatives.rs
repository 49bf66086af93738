//! A route's alternatives for handling a request: operations that the request body or the caller
//! selects, and failover services.

use crate::{
    AccessRules, BodyTemplate, Deadlines, ForwardAction, NetworkRules, PathRewrite,
    PathTemplatePart, RequestRewrite, RetryPolicy, Route, RouteAction, RouteDocument, RouteId,
    RouteRules, ServiceConfig, ServiceName, ValueTemplatePart,
};
use std::sync::Arc;

/// The name of the catch-all entry in a route's `operations`, which gets the requests that match no
/// other operation.
pub const OTHER_OPERATIONS: &str = "*";

/// A failover service, which gets a request after the route's service or the previous fallback has
/// failed.
#[derive(Clone, Debug)]
pub struct Fallback {
    pub service: Arc<ServiceConfig>,
    /// Changes to the request when it goes to this failover service, applied after those of the
    /// route.
    pub request: RequestRewrite,
    pub after_timeout: bool,
    /// The statuses of the service before it that lead to this fallback. `None` stands for 429 and
    /// 5xx.
    pub statuses: Option<Vec<u16>>,
    pub terms: ServiceTerms,
}

/// The settings of a route that depend on its service, for a service that takes that one's place.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ServiceTerms {
    pub deadlines: Option<Box<Deadlines>>,
    pub retry: Option<Box<RetryPolicy>>,
    pub document: Option<Arc<RouteDocument>>,
}

impl Fallback {
    /// Whether a response with this status from the service before it leads to this fallback.
    pub fn follows(&self, status: u16) -> bool {
        self.statuses
            .as_ref()
            .map_or(matches!(status, 429 | 500..600), |statuses| {
                statuses.contains(&status)
            })
    }

    /// As [`Self::follows`], for a request that must not take effect twice. Only 429 says that it
    /// has not taken effect, so any other status has to be listed.
    pub fn follows_write(&self, status: u16) -> bool {
        self.follows(status) && (status == 429 || self.statuses.is_some())
    }
}

impl PartialEq for Fallback {
    /// Compares fallbacks with their services by name. As in a route, a change within the service
    /// does not count.
    fn eq(&self, other: &Self) -> bool {
        (&self.service.name, &self.request, self.after_timeout)
            == (&other.service.name, &other.request, other.after_timeout)
            && (&self.statuses, &self.terms) == (&other.statuses, &other.terms)
    }
}

/// The operations of a route that a request's body or caller selects (`operations_by` or `mcp`),
/// with one variant of the route for each.
#[derive(Clone, Debug)]
pub struct BodyOperations {
    pub by: OperationSelector,
    pub routes: Vec<Arc<Route>>,
}

/// What names the operation of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperationSelector {
    /// A field at the top of a JSON body.
    Field(Arc<str>),
    /// The tool of an MCP call.
    Tool,
    Identity(ValueTemplatePart),
}

impl OperationSelector {
    pub fn identity(&self) -> Option<&ValueTemplatePart> {
        if let Self::Identity(value) = self {
            Some(value)
        } else {
            None
        }
    }
}

impl PartialEq for BodyOperations {
    fn eq(&self, other: &Self) -> bool {
        self.by == other.by
            && self.routes.len() == other.routes.len()
            && self
                .routes
                .iter()
                .zip(&other.routes)
                .all(|(own, other)| own.eq_ignoring_place(other))
    }
}

/// The operation, selected by `operations_by` or `mcp`, that a variant of a route serves.
#[derive(Clone, PartialEq, Debug)]
pub struct BodyOperation {
    pub name: Arc<str>,
    pub by: OperationSelector,
    /// The id of the route that the operation belongs to.
    pub route: RouteId,
    /// The rules of that route, which a caller has passed before the operation is chosen.
    pub access: Arc<AccessRules>,
    pub networks: Arc<NetworkRules>,
}

impl BodyOperations {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.routes
            .iter()
            .filter_map(|route| Some(&*route.body_operation()?.name))
    }

    /// Whether a value that is not listed is refused.
    pub fn is_closed(&self) -> bool {
        !self.routes.is_empty() && self.position(None).is_none()
    }

    /// Returns the position in `routes` of the operation that `value` selects. A missing or unknown
    /// value selects the catch-all operation `*`, if there is one.
    pub fn position(&self, value: Option<&str>) -> Option<usize> {
        self.names()
            .position(|name| Some(name) == value)
            .or_else(|| self.names().position(|name| name == OTHER_OPERATIONS))
    }
}

impl RequestRewrite {
    /// Returns the values in the path that the caller cannot choose.
    pub fn identity_in_path(&self) -> impl Iterator<Item = &ValueTemplatePart> {
        self.values_in_path()
            .filter(|value| !matches!(value, ValueTemplatePart::Sent(_)))
    }

    pub fn values_in_path(&self) -> impl Iterator<Item = &ValueTemplatePart> {
        let parts = if let Some(PathRewrite::To(template)) = &self.path {
            &template.0[..]
        } else {
            &[]
        };

        parts.iter().filter_map(|part| {
            if let PathTemplatePart::Value(value) = part {
                Some(value)
            } else {
                None
            }
        })
    }
}

impl Route {
    pub fn fallbacks(&self) -> &[Fallback] {
        self.rules.as_ref().map_or(&[], |rules| &rules.fallbacks)
    }

    pub fn terms_of_sides(&self) -> &[(ServiceName, ServiceTerms)] {
        self.rules
            .as_ref()
            .map_or(&[], |rules| &rules.terms_of_sides)
    }

    #[inline]
    pub(super) fn terms_at(&self, side: &ServiceConfig) -> Option<&ServiceTerms> {
        let mut all = self.terms_of_sides().iter();
        all.find_map(|(name, terms)| (*name == side.name).then_some(terms))
    }

    /// Returns the retry policy for requests to `service`: the route's own, or else the service's.
    #[inline]
    pub fn retry_at<'a>(&'a self, service: &'a ServiceConfig) -> &'a RetryPolicy {
        let Some(own) = &self.retry else {
            return &service.retry;
        };

        let of_side = self.terms_at(service).and_then(|it| it.retry.as_ref());
        of_side.unwrap_or(own)
    }

    pub fn body_operations(&self) -> Option<&BodyOperations> {
        self.rules.as_ref()?.body_operations.as_deref()
    }

    pub fn body_operation(&self) -> Option<&BodyOperation> {
        self.rules.as_ref()?.body_operation.as_deref()
    }

    /// What chooses among this route's operations, or has chosen this operation.
    pub fn operation_selector(&self) -> Option<&OperationSelector> {
        self.body_operations()
            .map(|all| &all.by)
            .or_else(|| Some(&self.body_operation()?.by))
    }

    pub fn is_selected_by_body(&self) -> bool {
        self.operation_selector()
            .is_some_and(|by| by.identity().is_none())
    }

    /// Returns the values of the caller's identity that choose the operation, or the path at the
    /// route's service or a fallback.
    pub fn choosing_values(&self) -> impl Iterator<Item = &ValueTemplatePart> {
        let requests = self
            .fallbacks()
            .iter()
            .map(|fallback| &fallback.request)
            .chain([&*self.request]);
        requests.flat_map(RequestRewrite::identity_in_path).chain(
            self.operation_selector()
                .and_then(OperationSelector::identity),
        )
    }

    pub fn response_template(&self) -> Option<&BodyTemplate> {
        if let RouteAction::Respond(response) = &self.action {
            response.template.as_deref()
        } else {
            None
        }
    }

    /// Whether the route is for MCP. Also true for the route of a single tool.
    pub fn is_mcp(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.is_mcp)
    }

    /// Returns the routes for this route's operations, from an OpenAPI document or `operations_by`
    /// or `mcp`. A route has at most one of the two kinds.
    pub fn operation_routes(&self) -> &[Arc<Self>] {
        let of_document = self
            .operations
            .as_ref()
            .map(|operations| &operations.routes[..]);
        of_document
            .or_else(|| Some(&self.body_operations()?.routes))
            .unwrap_or_default()
    }

    /// Returns the OpenAPI document of a fallback's or an operation's own service. It validates
    /// requests, and chooses no settings.
    pub fn service_document(&self) -> Option<&Arc<RouteDocument>> {
        self.rules.as_ref()?.service_document.as_ref()
    }

    /// Returns a copy of the route that sends requests to the failover service `fallback`.
    pub fn for_fallback(&self, fallback: &Fallback) -> Self {
        let mut route = self.with_service(&fallback.service, fallback.terms.clone());
        route.request = Arc::new(
            self.request
                .kept_by(&fallback.request)
                .then(fallback.request.clone()),
        );

        let rules = route.rules.as_deref().cloned().unwrap_or_default();
        route.rules = RouteRules {
            fallbacks: Vec::new(),
            mirrors: Vec::new(),
            ..rules
        }
        .unless_empty();

        route
    }

    /// Returns a copy of the route with another service, and without versions and operations.
    /// Versions, fallbacks and operations with a service are all made from it, so none has a
    /// setting of the route's own service.
    pub fn with_service(
        &self,
        service: &Arc<ServiceConfig>,
        ServiceTerms {
            deadlines,
            retry,
            document,
        }: ServiceTerms,
    ) -> Self {
        let rules = self.rules.as_deref().cloned().unwrap_or_default();
        Self {
            action: RouteAction::Forward(ForwardAction {
                split: vec![(Arc::clone(service), 1)],
                sticky: None,
            }),
            rules: RouteRules {
                body_operations: None,
                service_document: document,
                terms_of_sides: Vec::new(),
                ..rules
            }
            .unless_empty(),
            deadlines,
            retry,
            versions: None,
            operations: None,
            ..self.clone()
        }
    }
}
