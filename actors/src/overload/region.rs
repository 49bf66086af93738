//! One node's role in the overload control of its region: it reports its load, and either makes the
//! load shedding decisions or applies those of another node.
//!
//! There is no leader election. Each node reports to the member that it considers the decider, and
//! applies only that member's decisions. Nodes that disagree about the decider, or that receive no
//! decision, decide for themselves. The service then has several controllers, which all observe the
//! same queue.

use super::{
    ServiceLoad,
    controller::{Controller, Tick},
    service_load::NewlyUsed,
};
use cluster::{
    load::{LoadDecision, LoadMessage, LoadReport},
    lock,
};
use config::{LimitMode, OverloadPolicy};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// How often nodes report the load of their services, and overload decisions are made.
pub const TICK: Duration = Duration::from_millis(100);

/// The interval of overload decisions for a service under normal load that has no overload policy.
/// Nothing is shed for it, and a decision costs time for each route.
const CALM_WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The longest that a node's load report is used if no newer one arrives.
const REPORT_LASTS: Duration = Duration::from_millis(500);

/// A node makes its own overload decisions once it has received none for this long. Peer links
/// detect a dead node sooner, so another node has normally taken over by then.
const DECISION_LASTS: Duration = Duration::from_secs(2);

/// The most nodes whose reports are kept for a service.
const REPORTERS_MAX: usize = 4_096;

/// The members of this node's region that it can reach, including itself: their number, and which
/// of them makes the overload decisions.
pub struct RegionMembers {
    /// The member that makes the region's overload decisions; `None` if this node does.
    pub decider: Option<Arc<str>>,
    pub count: u32,
}

/// A message of overload control to send: load reports for the deciding member, or decisions for
/// the whole region.
#[derive(Debug)]
pub enum Outgoing {
    ToDecider(Arc<str>, LoadMessage),
    ToRegion(LoadMessage),
}

#[derive(Debug, Default)]
pub struct RegionLoad {
    configured: BTreeMap<u64, (Arc<ServiceLoad>, Option<OverloadPolicy>)>,
    /// The overload state of each service that has had a request, here or at another node, by its
    /// id. An idle service keeps its state.
    services: BTreeMap<u64, Box<WatchedService>>,
    /// The ids of the services that each periodic overload check evaluates.
    busy: BTreeSet<u64>,
    newly_used: NewlyUsed,
    decider: Option<Arc<str>>,
    last_tick: Option<Instant>,
}

#[derive(Debug)]
struct WatchedService {
    load: Arc<ServiceLoad>,
    policy: Option<OverloadPolicy>,
    controller: Controller,
    /// Each other node's latest load report for the service.
    reports: BTreeMap<Arc<str>, (Instant, LoadReport)>,
    /// Since when this node has been waiting for another node's overload decision about the
    /// service.
    waiting_since: Option<Instant>,
    /// Whether this node had any load on the service to report at the last periodic overload check.
    was_busy: bool,
    /// The time that this node's next load report for the service covers so far.
    unreported: Duration,
}

impl RegionLoad {
    /// Adds or updates a service. A service without an overload policy is only monitored, and each
    /// node monitors it separately.
    pub fn set_service(&mut self, load: &Arc<ServiceLoad>, policy: Option<OverloadPolicy>) {
        load.report_use_to(&self.newly_used);
        self.configured.insert(load.id(), (load.clone(), policy));
        if (load.is_used() || self.services.contains_key(&load.id()))
            && let Some(service) = self.wake(load.id())
        {
            (
                service.load,
                service.policy,
                service.waiting_since,
                service.was_busy,
            ) = (load.clone(), policy, None, true);
        }
    }

    pub fn remove_service(&mut self, load: &ServiceLoad) {
        self.configured.remove(&load.id());
        self.services.remove(&load.id());
    }

    /// Includes a service in the periodic overload checks until nothing is left to decide, and
    /// returns its state. `None` if it is not configured.
    fn wake(&mut self, id: u64) -> Option<&mut WatchedService> {
        let (load, policy) = self.configured.get(&id)?;
        self.busy.insert(id);

        let new = || {
            let (controller, reports, unreported) = Default::default();
            Box::new(WatchedService {
                load: load.clone(),
                policy: *policy,
                controller,
                reports,
                waiting_since: None,
                was_busy: true,
                unreported,
            })
        };

        Some(self.services.entry(id).or_insert_with(new))
    }

    pub fn tick(&mut self, members: &RegionMembers, now: Instant, wall: SystemTime) -> Outgoing {
        let passed = self
            .last_tick
            .replace(now)
            .map_or(TICK, |last| now.saturating_duration_since(last));
        self.decider.clone_from(&members.decider);

        let mut reports = Vec::new();
        let mut decisions = Vec::new();
        let newly_used = std::mem::take(&mut *lock(&self.newly_used));
        for id in newly_used {
            self.wake(id);
        }

        for id in &self.busy.clone() {
            let Some(service) = self.services.get_mut(id) else {
                self.busy.remove(id);
                continue;
            };

            service.unreported += passed;
            if service.policy.is_none()
                && service.unreported < CALM_WATCH_INTERVAL
                && service.controller.is_calm()
            {
                continue;
            }

            let span = std::mem::take(&mut service.unreported);
            let own = service.load.take_report(span);
            let was_busy = std::mem::replace(&mut service.was_busy, own.is_some());
            service
                .reports
                .retain(|_, (at, _)| now.saturating_duration_since(*at) <= REPORT_LASTS);

            if own.is_none()
                && !was_busy
                && service.reports.is_empty()
                && !service.controller.is_overloaded()
            {
                service.waiting_since = None;
                if !service.load.is_used() {
                    self.busy.remove(id);
                }
                continue;
            }

            let is_shared = service.policy.is_some();
            let follows = is_shared && members.decider.is_some();
            if follows {
                // An empty report takes the place of the last one.
                reports.push(own.clone().unwrap_or(LoadReport {
                    service: *id,
                    ..LoadReport::default()
                }));

                if now.saturating_duration_since(*service.waiting_since.get_or_insert(now))
                    < DECISION_LASTS
                {
                    continue;
                }
            }

            let for_all = is_shared && !follows;
            let mut all: Vec<_> = own.iter().collect();
            if for_all {
                all.extend(service.reports.values().map(|(_, report)| report));
            }

            let nodes = if for_all { members.count } else { 1 };
            let seconds = span.as_secs_f64().clamp(0.01, 1.0);
            let decision = service.controller.decide(
                *id,
                &Tick {
                    reports: &all,
                    seconds,
                    wall,
                    nodes,
                    policy: service.policy,
                },
            );
            decisions.extend((nodes > 1).then(|| decision.clone()));
            service.apply(decision, now);
        }

        match &members.decider {
            Some(decider) => Outgoing::ToDecider(decider.clone(), LoadMessage::Reports(reports)),
            None => Outgoing::ToRegion(LoadMessage::Decisions(decisions)),
        }
    }

    /// Applies the load reports or overload decisions that a member of this region has sent.
    pub fn receive(&mut self, from: &Arc<str>, message: LoadMessage, now: Instant) {
        match message {
            LoadMessage::Reports(reports) => {
                for report in reports {
                    if let Some(service) = self
                        .shared_service(report.service)
                        .filter(|service| service.reports.len() < REPORTERS_MAX)
                    {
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
        self.configured.get(&id)?.1?;
        self.wake(id)
    }
}

impl WatchedService {
    fn apply(&self, decision: LoadDecision, now: Instant) {
        self.load.apply(
            decision,
            self.policy
                .is_some_and(|policy| policy.mode == LimitMode::Enforce),
            now,
        );
    }
}
