//! Finds the change that could have caused a problem: one that has touched its subject, or something
//! that the subject depends on, shortly before it began.

use crate::node::Node;
use api::outcomes::{Change, SubjectKind, SubjectOutcomes};
use config::{ConfigDiff, Destination, ResourceChanges, Route, RoutingTable};
use records::clients::format_date;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use telemetry::{changes::ConfigChange, events::EventKind, outcomes::verdict};

/// A change is a possible cause for this long, and after that until its subject serves a request.
const EFFECT_WITHIN: Duration = Duration::from_secs(120);

/// The most changed routes that are searched for one that goes to a service.
const ROUTES_MAX: usize = 200;

/// The most removed routes, services and the like that are named.
const REMOVED_MAX: usize = 5;

/// What is known about a problem when its cause is sought.
pub(super) struct Symptom<'a> {
    pub(super) kind: SubjectKind,
    pub(super) name: &'a str,
    pub(super) lasts: Duration,
    /// How long ago the subject has last served a request.
    pub(super) served_ago: Option<Duration>,
    /// Whether shoal itself refuses the requests, so that its general settings matter.
    pub(super) is_own_refusal: bool,
    /// Whether the requests may be those of other routes or listeners.
    pub(super) has_moved_traffic: bool,
    /// Whether the subject is a service, or an endpoint of it, that does not work for any request.
    pub(super) is_outage: bool,
}

impl<'a> Symptom<'a> {
    /// The trouble of a subject that is not judged by its requests.
    pub(super) fn new(kind: SubjectKind, name: &'a str, lasts: Duration) -> Self {
        Self {
            kind,
            name,
            lasts,
            served_ago: None,
            is_own_refusal: false,
            has_moved_traffic: false,
            is_outage: false,
        }
    }

    pub(super) fn from_requests(outcomes: &'a SubjectOutcomes) -> Self {
        let reason = verdict::leading_reason(outcomes).map(|leading| &leading.reason);
        Self {
            served_ago: outcomes.served_s_ago.map(Duration::from_secs),
            is_own_refusal: reason.is_some_and(|it| {
                (it.code.is_some() && it.service.is_none())
                    || it.setting.as_deref() == Some("trusted_proxies")
            }),
            has_moved_traffic: outcomes.shift.has_moved_traffic,
            ..Self::new(
                outcomes.kind,
                &outcomes.name,
                Duration::from_secs(outcomes.for_s),
            )
        }
    }

    pub(super) fn possible_cause(&self, node: &Node) -> Option<Change> {
        let wall = node.world.wall_time();
        let began = wall - self.lasts;
        let last_served = wall - self.served_ago.unwrap_or_default();
        let times = (began - EFFECT_WITHIN).min(last_served)..=began;

        let snapshot = node.snapshot.load();
        let of_configuration = node
            .telemetry
            .changes
            .newest_first()
            .into_iter()
            .find(|change| {
                times.contains(&change.at)
                    && self.is_touched(&change.diff, snapshot.routing_table())
                    && !self.has_survived(change, node)
            });
        if let Some(change) = of_configuration {
            return Some(describe(&change, began));
        }

        let (kind, what): (_, &[&str]) = match self.kind {
            SubjectKind::Listener if !self.is_own_refusal => {
                (EventKind::Certificate, &["renewed", "issued"])
            }
            SubjectKind::Provider => (EventKind::Config, &["keyring_changed"]),
            _ => return None,
        };
        let event = node.telemetry.events.last_of(kind, what, began)?;
        times.contains(&event.at).then(|| Change {
            what: event.what.into(),
            at: format_date(event.at),
            before_s: seconds_between(event.at, began),
            text: event.text,
            ..Change::default()
        })
    }

    /// A change of routes can lead to a service that is out already, but cannot take one out. So it
    /// is no cause if the service has served since.
    fn has_survived(&self, change: &ConfigChange, node: &Node) -> bool {
        if !self.is_outage || has(&change.diff.services, self.name) {
            return false;
        }

        let age = node.world.wall_time().duration_since(change.at);
        let at = node.world.now().checked_sub(age.unwrap_or_default());
        at.is_some_and(|at| {
            node.telemetry
                .outcomes
                .has_served_after(self.kind, self.name, at)
        })
    }

    fn is_touched(&self, diff: &ConfigDiff, routes: &RoutingTable) -> bool {
        let moves_traffic = diff.routes != ResourceChanges::default();
        let changes_all = diff.node || diff.redis || diff.bans != ResourceChanges::default();
        if (self.is_own_refusal && changes_all) || (self.has_moved_traffic && moves_traffic) {
            return true;
        }

        match self.kind {
            SubjectKind::Listener => {
                let may_lose_paths =
                    !diff.routes.removed.is_empty() || !diff.routes.changed.is_empty();
                has(&diff.listeners, self.name)
                    || diff.node
                    || (self.is_own_refusal && may_lose_paths)
            }
            SubjectKind::Provider => has(&diff.auth, self.name) || diff.tokens,
            SubjectKind::Service => {
                let touched = diff
                    .routes
                    .added
                    .iter()
                    .chain(&diff.routes.changed)
                    .take(ROUTES_MAX);
                let mut touched = touched.filter_map(|id| routes.get(id));
                has(&diff.services, self.name)
                    || touched.any(|route| services_of(route).any(|it| it == self.name))
            }
            SubjectKind::Route => {
                // A version is written ROUTE@VERSION, and an operation ROUTE:OPERATION.
                let outer = || routes.get(self.name.split(['@', ':']).next()?);
                let is_listener_changed = self.is_own_refusal && !diff.listeners.changed.is_empty();
                is_listener_changed
                    || routes
                        .get(self.name)
                        .or_else(outer)
                        .is_some_and(|route| touches_route(diff, route))
            }
        }
    }
}

fn touches_route(diff: &ConfigDiff, route: &Route) -> bool {
    has(&diff.routes, route.id.as_str())
        || services_of(route).any(|service| has(&diff.services, service))
        || route
            .providers
            .iter()
            .any(|it| has(&diff.auth, it.name.as_str()))
        || route
            .limits
            .iter()
            .any(|it| has(&diff.limits, it.name.as_str()))
        || route
            .processors()
            .iter()
            .any(|name| has(&diff.processors, name))
        || route
            .enqueue
            .iter()
            .any(|it| has(&diff.queues, &it.queue.name))
}

fn services_of(route: &Route) -> impl Iterator<Item = &str> {
    let services = route
        .destinations()
        .into_iter()
        .filter_map(Destination::answering);
    let looked_up = route.lookups().iter().map(|it| it.service.as_str());
    services
        .map(|service| service.name.as_str())
        .chain(looked_up)
}

fn has(changes: &ResourceChanges, name: &str) -> bool {
    changes
        .added
        .iter()
        .chain(&changes.changed)
        .any(|touched| **touched == *name)
}

/// Returns the last change that has touched any route in the time `within` before `until`.
pub(super) fn for_routes(node: &Node, until: SystemTime, within: Duration) -> Option<Change> {
    let changes = node.telemetry.changes.newest_first();
    let found = changes.iter().find(|change| {
        (until - within..=until).contains(&change.at)
            && change.diff.routes != ResourceChanges::default()
    });
    Some(describe(found?, until))
}

fn describe(change: &ConfigChange, began: SystemTime) -> Change {
    let diff = &change.diff;
    let mut described = Change {
        what: "reloaded".into(),
        at: format_date(change.at),
        before_s: seconds_between(change.at, began),
        document: None,
        revision: Some(change.revision.to_string()),
        text: format!("configuration changed: {diff}"),
        removed: removed_by(diff),
    };

    if let Some(document) = &change.document {
        described.what = "applied".into();
        described.text = format!(
            "{} applied {} {}: {diff}",
            document.author, document.name, document.revision
        );
        described.document = Some(document.name.clone());
        described.revision = Some(document.revision.clone());
    }
    described
}

fn removed_by(diff: &ConfigDiff) -> Vec<String> {
    let kinds: [(&str, &[Arc<str>]); 5] = [
        ("route", &diff.routes.removed),
        ("service", &diff.services.removed),
        ("listener", &diff.listeners.removed),
        ("provider", &diff.auth.removed),
        ("queue", &diff.queues.removed),
    ];

    let mut removed = Vec::new();
    for (kind, names) in kinds {
        removed.extend(
            names
                .iter()
                .take(REMOVED_MAX)
                .map(|name| format!("{kind} `{name}`")),
        );
    }
    removed.truncate(REMOVED_MAX);

    let more = kinds.iter().map(|(_, names)| names.len()).sum::<usize>() - removed.len();
    if more > 0 {
        removed.push(format!("{more} more"));
    }
    removed
}

fn seconds_between(earlier: SystemTime, later: SystemTime) -> u64 {
    later.duration_since(earlier).unwrap_or_default().as_secs()
}
