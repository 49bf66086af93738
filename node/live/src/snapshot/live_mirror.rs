//! A route's traffic mirror, with its limit on requests in flight and its counters. The route's API
//! versions and operations share it.

use super::SharedState;
use api::mirror_report::CopyResult;
use api::mirrors::MirrorReport;
use bodies::comparison::tally::Tally;
use cluster::lock;
use config::{Mirror, Route, RouteId};
use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use strum::{EnumCount, VariantArray};
use telemetry::metrics::{Counter, MIRROR_COPIES};
use tokio::sync::Semaphore;

/// The limit on in-flight mirrored requests per mirror and node, so that a mirror that hangs leaves
/// memory for other mirrors.
const IN_FLIGHT_MAX: usize = 200;

pub type LiveMirrors = Vec<Arc<LiveMirror>>;

pub struct LiveMirror {
    pub config: Mirror,
    pub slots: Arc<Semaphore>,
    route: RouteId,
    since: Instant,
    /// The counts of mirrored requests by result. Each pair has the node's metric counter, and this
    /// mirror's own count since the time in the field `since`.
    results: [(Counter, AtomicU64); CopyResult::COUNT],
    tally: Mutex<Tally>,
}

impl LiveMirror {
    /// Prepares a route's mirrors, or returns `None` if it has none. A mirror that has not changed
    /// goes on counting.
    pub(super) fn prepare_all(route: &Route, shared: &SharedState<'_>) -> Option<Arc<LiveMirrors>> {
        let before = || {
            let same_match = shared
                .previous?
                .gateway
                .routes
                .with_id(route.id.as_str())
                .get(route.matcher.position())?;
            shared.previous?.live_route(same_match).mirrors.clone()
        };

        let one = |config: &Mirror| {
            let kept =
                before().and_then(|all| all.iter().find(|live| live.config == *config).cloned());
            kept.unwrap_or_else(|| Arc::new(Self::new(config, route, shared)))
        };

        (!route.mirrors().is_empty()).then(|| Arc::new(route.mirrors().iter().map(one).collect()))
    }

    fn new(config: &Mirror, route: &Route, shared: &SharedState<'_>) -> Self {
        let counter = |result: &str| {
            shared.metrics.counter(
                &MIRROR_COPIES,
                &[route.id.as_str(), config.service.as_str(), result],
            )
        };

        Self {
            config: config.clone(),
            slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            route: route.id.clone(),
            since: shared.now,
            results: std::array::from_fn(|at| {
                let result = CopyResult::VARIANTS[at];
                (counter(result.as_str()), AtomicU64::new(0))
            }),
            tally: Mutex::default(),
        }
    }

    pub fn count(&self, result: CopyResult) {
        let (series, count) = &self.results[result as usize];
        series.add(1);
        count.fetch_add(1, Relaxed);
    }

    pub fn tally(&self) -> MutexGuard<'_, Tally> {
        lock(&self.tally)
    }

    pub fn report(&self, has_differences: bool, now: Instant) -> MirrorReport {
        MirrorReport {
            route: self.route.to_string(),
            service: self.config.service.to_string(),
            share: self.config.share.to_string(),
            compare: self.config.compare,
            since_s: now.saturating_duration_since(self.since).as_secs(),
            copies: CopyResult::VARIANTS
                .iter()
                .map(|&result| {
                    (
                        result.as_str().to_string(),
                        self.results[result as usize].1.load(Relaxed),
                    )
                })
                .collect(),
            differences: if has_differences {
                self.tally().report(now).collect()
            } else {
                Vec::new()
            },
            left_out: 0,
        }
    }
}
