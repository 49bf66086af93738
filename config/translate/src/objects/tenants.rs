//! Enforces each Kubernetes namespace's maximum number of routes and, unless hosts are shared,
//! confines it to the host names that it owns.

use super::{
    ObjectKey,
    gateways::host_pattern,
    owners::{HostOwners, owner_text},
    problem::{Problem, Reason},
    translator::{Outcome, Translated},
};
use config::{HostPattern, ObjectSettings, Route, ValueMatch};
use std::{collections::HashMap, sync::Arc};

/// A compiled regular expression takes some kilobytes, so routes that have one are limited further,
/// to one in this many of `namespace_routes`.
const ROUTES_PER_EXPRESSION: usize = 10;

/// Which routes of a Kubernetes object are served.
#[derive(Clone)]
pub(super) enum Selection {
    All,
    /// All routes of the Kubernetes object are served, except those for hosts that other namespaces
    /// own.
    Partial(Box<Problem>),
    /// No route of the object is served.
    Refused(Box<Problem>),
}

impl Selection {
    pub(super) fn problem(&self) -> Option<&Problem> {
        match self {
            Self::All => None,
            Self::Partial(problem) | Self::Refused(problem) => Some(problem),
        }
    }
}

/// A host that a route names at a Gateway, and that another namespace owns.
pub(super) struct TakenHost {
    pub(super) gateway: ObjectKey,
    pub(super) host: HostPattern,
}

/// What some routes count against the limits of their namespace.
#[derive(Clone, Copy, Default)]
struct Size {
    routes: usize,
    /// The number of routes with a regular expression.
    expressions: usize,
}

fn has_expression(route: &Route) -> bool {
    let matcher = &route.matcher;
    let of_headers = matcher.headers.iter().map(|(_, value)| value);
    let of_query = matcher.query.iter().map(|(_, value)| value);

    matcher.path_regex.is_some()
        || of_headers
            .chain(of_query)
            .any(|value| matches!(value, ValueMatch::Regex(_)))
}

impl Size {
    fn plus(self, outcome: &Outcome) -> Self {
        let with_expressions = outcome.routes().filter(|route| has_expression(route));
        Self {
            routes: self.routes + outcome.routes().count(),
            expressions: self.expressions + with_expressions.count(),
        }
    }

    fn exceeds(self, max: usize) -> bool {
        self.routes > max || self.expressions > max.div_ceil(ROUTES_PER_EXPRESSION)
    }
}

/// Counts the routes of each namespace (tenant) while the objects are merged.
pub(super) struct Tenants<'a> {
    /// The setting `namespace_routes`.
    max: usize,
    owners: &'a HostOwners,
    /// By namespace, the route counts of the objects that are admitted so far.
    served: HashMap<Arc<str>, Size>,
    /// By namespace, the route counts of the Kubernetes objects that have their own access
    /// restrictions.
    protecting: HashMap<Arc<str>, Size>,
}

/// Whether a Kubernetes object has access restrictions of its own on its routes. If it were
/// dropped, a less specific route without restrictions could get its requests. A tunnel counts too,
/// because its names could then be terminated or relayed by another.
fn protects(outcome: &Outcome) -> bool {
    outcome.routes().any(|route| {
        route.is_tunnel() || (outcome.has_own_guards && route.protection().has_guards())
    })
}

impl<'a> Tenants<'a> {
    pub(super) fn new(
        settings: &ObjectSettings,
        owners: &'a HostOwners,
        objects: &[Translated],
    ) -> Self {
        let mut protecting = HashMap::<Arc<str>, Size>::new();
        for object in objects {
            if let Some(outcome) = &object.outcome
                && protects(outcome)
            {
                let size = protecting
                    .entry(Arc::clone(&object.body.key.namespace))
                    .or_default();
                *size = size.plus(outcome);
            }
        }

        Self {
            max: settings.namespace_routes,
            owners,
            served: HashMap::new(),
            protecting,
        }
    }

    /// Decides which routes of a Kubernetes object are served. Also returns the hosts that the
    /// object does not own. Objects must be passed in order of age.
    pub(super) fn select(
        &mut self,
        object: &ObjectKey,
        outcome: &Outcome,
    ) -> (Selection, Vec<TakenHost>) {
        if let Err(message) = self.admit(&object.namespace, outcome) {
            let problem = Problem::new(Reason::TooManyRoutes, message);
            return (Selection::Refused(Box::new(problem)), Vec::new());
        }

        let mut taken = Vec::new();
        let mut problem = None;
        for (gateway, claim) in &outcome.claims {
            if let Some(owner) = self.owners.rival(claim) {
                let message = format!(
                    "host `{}` is not served: it belongs to {}",
                    claim.host,
                    owner_text(owner)
                );
                problem = Some(Box::new(Problem::new(Reason::HostTaken, message)));
                taken.push(TakenHost {
                    gateway: gateway.clone(),
                    host: host_pattern(&claim.host),
                });
            }
        }

        let are_all_taken = taken.len() == outcome.claims.len();
        let selection = match problem {
            None => Selection::All,
            Some(problem) if are_all_taken => Selection::Refused(problem),
            Some(problem) => Selection::Partial(problem),
        };
        (selection, taken)
    }

    /// Counts a Kubernetes object's routes against its namespace's limit, or returns why they are
    /// too many. An object that restricts access is served beyond the limit, so that no open route
    /// gets its requests. If such objects alone exceed twice the limit, nothing of the namespace is
    /// served.
    fn admit(&mut self, namespace: &Arc<str>, outcome: &Outcome) -> Result<(), String> {
        let max = self.max;
        if self
            .protecting
            .get(namespace)
            .is_some_and(|size| size.exceeds(2 * max))
        {
            return Err(format!(
                "no routes in this namespace are served: objects with access control may use up \
                 to twice the limit of {max} routes (`namespace_routes`), and this namespace \
                 exceeds that"
            ));
        }

        let size = self.served.entry(Arc::clone(namespace)).or_default();
        let grown = size.plus(outcome);
        if grown.exceeds(max) && !protects(outcome) {
            return Err(format!(
                "this object is not served: a namespace is limited to {max} routes \
                 (`namespace_routes`), of which at most 10% may use regular expressions"
            ));
        }

        *size = grown;
        Ok(())
    }
}
