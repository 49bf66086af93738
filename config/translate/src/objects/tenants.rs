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

/// A namespace may have one route with a regular expression per this many routes of its limit. Each
/// takes some kilobytes.
const ROUTES_PER_EXPRESSION: usize = 10;

/// Which routes of a Kubernetes object are served.
#[derive(Clone)]
pub(super) enum Selection {
    All,
    /// All routes of the Kubernetes object are served, except those for hosts that other namespaces
    /// own.
    Some(Box<Problem>),
    Refused(Box<Problem>),
}

impl Selection {
    pub(super) fn problem(&self) -> Option<&Problem> {
        match self {
            Self::All => None,
            Self::Some(problem) | Self::Refused(problem) => Some(problem),
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Size {
    routes: usize,
    expressions: usize,
}

impl Size {
    fn with(self, outcome: &Outcome) -> Self {
        let has_expression = |route: &&Route| {
            let mut conditions = route
                .matcher
                .headers
                .iter()
                .map(|(_, it)| it)
                .chain(route.matcher.query.iter().map(|(_, it)| it));
            route.matcher.path_regex.is_some()
                || conditions.any(|it| matches!(it, ValueMatch::Regex(_)))
        };

        Self {
            routes: self.routes + outcome.routes().count(),
            expressions: self.expressions + outcome.routes().filter(has_expression).count(),
        }
    }

    fn exceeds(self, max: usize) -> bool {
        self.routes > max || self.expressions > max.div_ceil(ROUTES_PER_EXPRESSION)
    }
}

pub(super) struct Tenants<'a> {
    max: usize,
    owners: &'a HostOwners,
    served: HashMap<Arc<str>, Size>,
    /// By namespace, the route counts of the Kubernetes objects that have their own access
    /// restrictions.
    protecting: HashMap<Arc<str>, Size>,
}

/// Whether a Kubernetes object has access restrictions of its own on its routes. If it were
/// dropped, a less specific route without restrictions could get its requests.
fn protects(outcome: &Outcome) -> bool {
    outcome.has_own_guards
        && outcome
            .routes()
            .any(|route| route.protection().has_guards())
}

impl<'a> Tenants<'a> {
    pub(super) fn new(
        settings: &ObjectSettings,
        owners: &'a HostOwners,
        objects: &[Translated],
    ) -> Self {
        let mut protecting = HashMap::<Arc<str>, Size>::new();
        for object in objects {
            if let Some(outcome) = object.outcome.as_ref().filter(|outcome| protects(outcome)) {
                let size = protecting
                    .entry(Arc::clone(&object.body.key.namespace))
                    .or_default();
                *size = size.with(outcome);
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
    /// object does not own, each with its Gateway. Objects must be passed in order of age.
    pub(super) fn select(
        &mut self,
        object: &ObjectKey,
        outcome: &Outcome,
    ) -> (Selection, Vec<(ObjectKey, HostPattern)>) {
        if let Some(message) = self.count(&object.namespace, outcome) {
            return (
                Selection::Refused(Box::new(Problem::new(Reason::TooManyRoutes, message))),
                Vec::new(),
            );
        }

        let mut taken = Vec::new();
        let mut problem = None;
        for (gateway, claim) in &outcome.claims {
            if let Some(owner) = self.owners.rival(claim) {
                let message = format!(
                    "the host `{}` is not served: it belongs to {}",
                    claim.host,
                    owner_text(owner)
                );
                problem = Some(Box::new(Problem::new(Reason::HostTaken, message)));
                taken.push((gateway.clone(), host_pattern(&claim.host)));
            }
        }

        match problem {
            None => (Selection::All, taken),
            Some(problem) if taken.len() == outcome.claims.len() => {
                (Selection::Refused(problem), taken)
            }
            Some(problem) => (Selection::Some(problem), taken),
        }
    }

    /// Counts a Kubernetes object's routes against its namespace's limit, or returns why they are
    /// too many. Objects that restrict access are served up to twice the limit.
    fn count(&mut self, namespace: &Arc<str>, outcome: &Outcome) -> Option<String> {
        let max = self.max;
        if self
            .protecting
            .get(namespace)
            .is_some_and(|size| size.exceeds(2 * max))
        {
            return Some(format!(
                "nothing of the namespace is served: it has more than twice {max} protected routes \
                 (`namespace_routes`)"
            ));
        }

        let size = self.served.entry(Arc::clone(namespace)).or_default();
        let grown = size.with(outcome);
        if grown.exceeds(max) && !protects(outcome) {
            return Some(format!(
                "it is not served: a namespace may have {max} routes (`namespace_routes`), \
                 a tenth of them with expressions"
            ));
        }

        *size = grown;
        None
    }
}
