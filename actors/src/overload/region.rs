//! One node's part in the decisions of its region: it reports, and follows or decides.
//!
//! There is no election. Each node reports to the member that it takes for the deciding one, and follows only that. Nodes that disagree
//! about it, or that get no decision, decide for themselves: the service then has several controllers, which all see the same queue.

use super::{
    ServiceLoad,
    controller::{Controller, Tick},
};
use cluster::load::{LoadDecision, LoadMessage, LoadReport};
use config::{LimitMode, OverloadPolicy};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// The interval of reports and decisions.
pub const TICK: Duration = Duration::from_millis(100);

/// The same for a calm service without a policy. Nothing is refused for it, and a decision costs time for each of its routes.
const CALM_WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// A report stands for its node until the next one comes, and for no longer than this.
const REPORT_LASTS: Duration = Duration::from_millis(500);

/// A node decides for itself when it has had no decision for this long. Links notice a dead member sooner, so another one has taken over
/// by then.
const DECISION_LASTS: Duration = Duration::from_secs(2);

/// The most nodes whose reports are kept for a service.
const REPORTERS_MAX: usize = 4_096;

/// The members of a region that this node hears, itself included.
pub struct RegionMembers {
    /// `None` for this node.
    pub decider: Option<Arc<str>>,
    pub count: u32,
}

/// What a tick sends.
#[derive(Debug)]
pub enum Outgoing {
    ToDecider(Arc<str>, LoadMessage),
    ToRegion(LoadMessage),
}

#[derive(Debug, Default)]
pub struct RegionLoad {
    services: BTreeMap<u64, WatchedService>,
    decider: Option<Arc<str>>,
    last_tick: Option<Instant>,
}

#[derive(Debug)]
struct WatchedService {
    load: Arc<ServiceLoad>,
    policy: Option<OverloadPolicy>,
    controller: Controller,
    /// The latest report of each other node.
    reports: BTreeMap<Arc<str>, (Instant, LoadReport)>,
    /// Since when a decision of another node is waited for.
    waiting_since: Option<Instant>,
    /// Whether the last tick had a report of this node.
    was_busy: bool,
    /// The time that the next report of this node covers so far.
    unreported: Duration,
}

impl RegionLoad {
    /// Sets the services of a revision. Those without a policy are only watched, by each node for itself.
    pub fn set_services(&mut self, services: impl Iterator<Item = (Arc<ServiceLoad>, Option<OverloadPolicy>)>) {
        let mut before = std::mem::take(&mut self.services);
        for (load, policy) in services {
            load.forget_unused_routes();
            let known = before.remove(&load.id());
            let (controller, reports, unreported) = known.map(|it| (it.controller, it.reports, it.unreported)).unwrap_or_default();
            let service = WatchedService { load, policy, controller, reports, waiting_since: None, was_busy: true, unreported };
            self.services.insert(service.load.id(), service);
        }
    }

    pub fn tick(&mut self, members: &RegionMembers, now: Instant, wall: SystemTime) -> Outgoing {
        let passed = self.last_tick.replace(now).map_or(TICK, |last| now.saturating_duration_since(last));
        self.decider.clone_from(&members.decider);
        let (mut reports, mut decisions) = (Vec::new(), Vec::new());
        for (id, service) in &mut self.services {
            service.unreported += passed;
            if service.policy.is_none() && service.unreported < CALM_WATCH_INTERVAL && service.controller.is_calm() {
                continue;
            }
            let span = std::mem::take(&mut service.unreported);
            let own = service.load.take_report(span);
            let was_busy = std::mem::replace(&mut service.was_busy, own.is_some());
            service.reports.retain(|_, (at, _)| now.saturating_duration_since(*at) <= REPORT_LASTS);
            if own.is_none() && !was_busy && service.reports.is_empty() && !service.controller.is_overloaded() {
                service.waiting_since = None;
                continue;
            }
            let is_shared = service.policy.is_some();
            let follows = is_shared && members.decider.is_some();
            if follows {
                // An empty report takes the place of the last one.
                reports.push(own.clone().unwrap_or(LoadReport { service: *id, ..LoadReport::default() }));
                if now.saturating_duration_since(*service.waiting_since.get_or_insert(now)) < DECISION_LASTS {
                    continue;
                }
            }
            let for_all = is_shared && !follows;
            let others = service.reports.values().map(|(_, report)| report).filter(|_| for_all);
            let all: Vec<_> = own.iter().chain(others).collect();
            let nodes = if for_all { members.count } else { 1 };
            let seconds = span.as_secs_f64().clamp(0.01, 1.0);
            let decision = service.controller.decide(*id, &Tick { reports: &all, seconds, wall, nodes, policy: service.policy });
            decisions.extend((nodes > 1).then(|| decision.clone()));
            service.apply(decision, now);
        }
        match &members.decider {
            Some(decider) => Outgoing::ToDecider(decider.clone(), LoadMessage::Reports(reports)),
            None => Outgoing::ToRegion(LoadMessage::Decisions(decisions)),
        }
    }

    /// Takes a message of a member of this region.
    pub fn receive(&mut self, from: &Arc<str>, message: LoadMessage, now: Instant) {
        match message {
            LoadMessage::Reports(reports) => {
                for report in reports {
                    if let Some(service) = self.shared_service(report.service).filter(|service| service.reports.len() < REPORTERS_MAX) {
                        service.reports.insert(from.clone(), (now, report));
                    }
                }
            }
            LoadMessage::Decisions(decisions) if self.decider.as_ref() == Some(from) => {
                for decision in decisions {
                    if let Some(service) = self.shared_service(decision.service) {
                        service.waiting_since = None;
                        service.controller.follow(&decision);
                        service.apply(decision, now);
                    }
                }
            }
            LoadMessage::Decisions(_) => {}
        }
    }

    fn shared_service(&mut self, id: u64) -> Option<&mut WatchedService> {
        self.services.get_mut(&id).filter(|service| service.policy.is_some())
    }
}

impl WatchedService {
    fn apply(&self, decision: LoadDecision, now: Instant) {
        self.load.apply(decision, self.policy.is_some_and(|policy| policy.mode == LimitMode::Enforce), now);
    }
}
