//! The admin API's overview of a node's current activity: its busiest routes and limits, and the
//! services that have problems.
//!
//! The overview is polled every few seconds, so its size is limited regardless of the size of the
//! configuration.

mod recent_counts;
mod recent_routes;

use self::{
    recent_counts::CountWindow,
    recent_routes::{CLASSES, FAILED, REFUSED, RecentRoutes, RouteCounts},
};
use super::{
    limits::{allowance, setting_word},
    overload::is_told,
    traffic::bounds_ms,
    upstreams::{EndpointCounts, upstream_report},
};
use crate::node::Node;
use api::traffic::{
    NodeOverview, OverviewLimit, OverviewLimits, OverviewServices, OverviewTraffic, RouteResponses,
};
use cluster::lock;
use live::snapshot::Snapshot;
use std::{cmp::Reverse, collections::HashMap, sync::Mutex, time::Instant};

/// The most rows in each list of the overview.
const ROWS_MAX: usize = 50;

/// The most routes with errors that are listed ahead of busier routes.
const ERRING_MAX: usize = 10;

/// Earlier counter totals of routes and limits, from which the overview computes rates. Empty until
/// it is first requested.
#[derive(Default)]
pub(crate) struct Overview {
    routes: Mutex<RecentRoutes>,
    /// Recent counts of each limit: granted, refused, and refused in shadow mode.
    limits: Mutex<CountWindow<3>>,
}

impl Overview {
    pub(crate) fn report(&self, node: &Node) -> NodeOverview {
        let snapshot = node.snapshot.load_full();
        let now = node.world.now();
        NodeOverview {
            traffic: self.traffic(node, &snapshot, now),
            limits: self.limits(&snapshot, now),
            services: services(&snapshot, now),
        }
    }

    fn traffic(&self, node: &Node, snapshot: &Snapshot, now: Instant) -> OverviewTraffic {
        let (span, rows) = lock(&self.routes).advance(node, snapshot, now);
        let mut total = RouteCounts::default();
        for counts in rows.values() {
            recent_routes::add(&mut total, counts);
        }

        let mut rows: Vec<_> = rows.into_iter().collect();
        let count = rows.len();
        rows.sort_by(|(id, counts), (other_id, other)| {
            other[FAILED].cmp(&counts[FAILED]).then(id.cmp(other_id))
        });

        let erring = rows
            .iter()
            .take(ERRING_MAX)
            .filter(|(_, numbers)| numbers[FAILED] > 0)
            .count();
        rows[erring..].sort_by_key(|(_, numbers)| Reverse(numbers[..CLASSES].iter().sum::<u64>()));

        let items = rows
            .iter()
            .take(ROWS_MAX)
            .map(|(id, counts)| responses(id, counts));

        OverviewTraffic {
            for_ms: span.as_millis() as u64,
            bounds_ms: bounds_ms(),
            items: items.collect(),
            count,
            total: responses("", &total),
        }
    }

    /// Lists the limits for the overview: those that refuse first, then the busiest, then all
    /// others.
    fn limits(&self, snapshot: &Snapshot, now: Instant) -> OverviewLimits {
        let mut window = lock(&self.limits);
        let all = snapshot.limits_by_name();
        let totals = all.iter().map(|live| {
            let counts = live.policy.counts();
            (
                live.limit.name.as_str(),
                [counts.granted, counts.refused, counts.shadow_refused],
            )
        });

        let (span, used) = window.advance(totals, now);
        let used: HashMap<_, _> = used.into_iter().collect();
        let mut rows: Vec<_> = all
            .iter()
            .map(|live| {
                (
                    used.get(live.limit.name.as_str())
                        .copied()
                        .unwrap_or_default(),
                    &live.limit,
                )
            })
            .collect();

        rows.sort_by_key(|([granted, refused, shadow_refused], _)| {
            Reverse((*refused, *shadow_refused, *granted))
        });

        let items =
            rows.iter()
                .take(ROWS_MAX)
                .map(
                    |&([granted, refused, shadow_refused], limit)| OverviewLimit {
                        name: limit.name.to_string(),
                        allows: allowance(limit),
                        mode: setting_word(limit.mode),
                        granted,
                        refused,
                        shadow_refused,
                    },
                );

        OverviewLimits {
            for_ms: span.as_millis() as u64,
            items: items.collect(),
            count: rows.len(),
        }
    }
}

fn responses(id: &str, counts: &RouteCounts) -> RouteResponses {
    RouteResponses {
        route: (!id.is_empty()).then(|| id.to_string()),
        responses: counts[..CLASSES].to_vec(),
        durations: counts[CLASSES..REFUSED].to_vec(),
        refused: counts[REFUSED],
        failed: counts[FAILED],
    }
}

fn services(snapshot: &Snapshot, now: Instant) -> OverviewServices {
    let all: Vec<_> = snapshot
        .services
        .iter()
        .map(|live| (live, EndpointCounts::new(live, now)))
        .collect();
    let troubled: Vec<_> = all
        .iter()
        .filter(|(live, counts)| counts.failing > 0 || is_told(live, now))
        .map(|(live, _)| live)
        .collect();

    OverviewServices {
        count: snapshot.services.len(),
        endpoints: all.iter().map(|(_, counts)| counts.all).sum(),
        untried: all.iter().map(|(_, counts)| counts.untried).sum(),
        troubled: troubled
            .iter()
            .take(ROWS_MAX)
            .map(|live| upstream_report(live, &snapshot.gateway.node, now))
            .collect(),
        troubled_count: troubled.len(),
    }
}
