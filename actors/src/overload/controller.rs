//! Decides whether a service is overloaded, from the load reports of a region's nodes.
//!
//! High latency alone does not mean overload: a service that has merely become slower still answers
//! all requests, only later. A service is overloaded if it is slow, has more requests in flight
//! than its usual latency explains, and one of these conditions holds:
//!
//! - It answers fewer requests than it receives, and no more than before, while its latency keeps
//!   rising.
//! - It receives far more requests than usual, or many requests of background importance.
//! - It was overloaded recently, or its latency is above the configured `latency`.

use super::{
    baseline::Baseline,
    limiting::Limiting,
    shedding::Arrivals,
    window::{Measurement, Window, approach, per_second},
};
use cluster::load::{COHORTS, LoadDecision, LoadLimit, LoadReport, ROUTES_MAX};
use config::{LimitMode, OverloadPolicy, unix_seconds};
use std::time::{Duration, SystemTime};

/// The averaging period, in seconds, for the usual request rate and for the number of requests in
/// flight that give no latency sample, such as long polls.
const USUAL_SECONDS: f64 = 5.0;

/// The factor by which a service's request rate has to exceed its usual rate to count as a spike.
const SPIKE_FACTOR: f64 = 1.5;

/// The share of background requests above which a service may be getting the backlog of a message
/// queue. A backlog fills a service without a higher rate, because each delivery waits for the one
/// before.
const BACKLOG_SHARE: f64 = 0.1;

/// The most windows over which the request rate is averaged to detect a spike while the service is
/// slow.
const SPIKE_WINDOWS: usize = 8;

/// The seconds without overload that are needed before a service's usual load counts as known.
const CALM_KNOWN: f64 = 2.0;

/// The requests without overload that are needed before a service's usual latency counts as known.
const CALM_SAMPLES: f64 = 100.0;

/// If a service's latency stays high without overload for this many seconds, and for ten times that
/// latency, the service is assumed to have become slower.
const SLOWER_AFTER: f64 = 10.0;

/// The most measurement windows that are kept while a service's latency is high but it is not yet
/// considered overloaded.
const SLOW_WINDOWS_MAX: usize = 1_000;

/// A service's overload counts as ended after at least this many seconds without a queue at the
/// service and without a refused request.
const OVER_AFTER: f64 = 2.0;

/// For a service with a low capacity, an overload ends only after it has had no queue for the time
/// that it needs to answer this many requests. That time is capped at `OVER_AFTER_MAX` seconds.
const OVER_SAMPLES: f64 = 100.0;
const OVER_AFTER_MAX: f64 = 10.0;

/// For this many seconds after an overload, a queue counts as overload without further evidence.
const WARY_FOR: f64 = 60.0;

/// The fewest requests in flight, at its usual latency, for a service to count as busy. Below that
/// it is mostly idle, so a higher latency comes from different requests and not from a queue.
const BUSY_MIN: f64 = 0.3;

/// When load shedding is not enforced, a service that has been overloaded for this many seconds is
/// assumed to have merely become slower. Without shedding, the measurements cannot tell the two
/// apart.
const UNENFORCED_MAX: f64 = 300.0;

/// How long load shedding refuses the same cohorts (groups of callers) first.
const TURN: Duration = Duration::from_secs(60);
/// By how many cohorts (groups of callers) the shedding order rotates after each `TURN`: a little
/// over half of them.
const TURN_COHORTS: u64 = 79;

/// Detects whether one service is overloaded, and decides how much of its load to shed.
#[derive(Debug, Default)]
pub(super) struct Controller {
    nodes: u32,
    baseline: Baseline,
    arrivals: Arrivals,
    window: Window,
    /// The service's latency and request counts in the last complete measurement window.
    seen: Measurement,
    /// The requests per second that the service gets under normal load.
    usual_rate: f64,
    /// For how many seconds the service has been observed under normal load.
    calm_seconds: f64,
    usual_given_up: f64,
    /// The seconds left of [`WARY_FOR`], the time after an overload in which any queue counts as a
    /// new overload.
    wary_for: f64,
    /// The average number of requests in flight that give no latency sample, such as long polls.
    standing: f64,
    /// The requests per second that load shedding has let pass.
    passed: f64,
    /// The requests per second that were sent to the service, having passed both load shedding and
    /// limits.
    started: f64,
    /// The measurements since the service became slow. They are collected while it is not yet
    /// considered overloaded.
    slow: Vec<Measurement>,
    /// The latency samples, by route, of all measurement windows since the service's latency became
    /// high.
    slow_samples: Window,
    limiting: Option<Limiting>,
}

/// The input of one periodic overload decision: the latest load report of each node, and the time
/// since the last decision.
pub(super) struct Tick<'a> {
    pub(super) reports: &'a [&'a LoadReport],
    pub(super) seconds: f64,
    pub(super) wall: SystemTime,
    /// The number of nodes that the overload decision applies to, including those that sent no load
    /// report.
    pub(super) nodes: u32,
    pub(super) policy: Option<OverloadPolicy>,
}

impl Controller {
    pub(super) fn is_overloaded(&self) -> bool {
        self.limiting.is_some()
    }

    /// Whether the service's usual load is known, and the service is neither slow nor overloaded.
    pub(super) fn is_calm(&self) -> bool {
        self.calm_seconds >= CALM_KNOWN && self.slow.is_empty() && !self.is_overloaded()
    }

    pub(super) fn decide(&mut self, service: u64, tick: &Tick<'_>) -> LoadDecision {
        let Tick {
            reports, seconds, ..
        } = *tick;
        self.set_nodes(tick.nodes);

        let rate = |count: fn(&LoadReport) -> u32| {
            reports
                .iter()
                .map(|report| f64::from(count(report)) * per_second(report))
                .sum::<f64>()
        };

        approach(&mut self.passed, rate(|report| report.passed), seconds);
        let started = rate(|report| report.started);
        approach(&mut self.started, started, seconds);
        self.arrivals.update(reports, seconds);
        let in_flight: f64 = reports
            .iter()
            .map(|report| f64::from(report.in_flight))
            .sum();

        self.wary_for -= seconds;
        self.window.seconds += seconds;
        for report in reports {
            self.window.add(report, seconds);
        }

        if self.window.is_complete() {
            let window = std::mem::take(&mut self.window);
            self.judge(&window, in_flight, tick.policy);
        }

        let mut routes: Vec<u64> = reports
            .iter()
            .flat_map(|report| &report.routes)
            .map(|times| times.route)
            .collect();
        routes.sort_unstable();
        routes.dedup();

        LoadDecision {
            service,
            nodes: self.nodes,
            limit: self.limit(in_flight, tick),
            rate: self.arrivals.total().max(started) as f32,
            usual_rate: self.usual_rate as f32,
            in_flight: in_flight as f32,
            standing: self.standing as f32,
            latency: self.seen.latency as f32,
            usual_latency: self.seen.base as f32,
            bases: routes
                .into_iter()
                .filter_map(|route| Some((route, self.baseline.for_route(route)?)))
                .take(ROUTES_MAX)
                .collect(),
        }
    }

    /// Copies the state from another node's overload decision, so that this node can continue if
    /// that node falls silent.
    pub(super) fn follow(&mut self, decision: &LoadDecision) {
        self.baseline.adopt(&decision.bases);
        let standing = f64::from(decision.standing);
        *self = Self {
            nodes: decision.nodes,
            baseline: std::mem::take(&mut self.baseline),
            usual_rate: decision.usual_rate.into(),
            calm_seconds: if decision.usual_rate > 0.0 {
                USUAL_SECONDS
            } else {
                0.0
            },
            standing,
            limiting: decision
                .limit
                .as_ref()
                .map(|limit| Limiting::resume(limit, standing)),
            ..Self::default()
        };
    }

    /// Scales the usual load to a new number of nodes, assuming that each node has had the same
    /// share.
    fn set_nodes(&mut self, nodes: u32) {
        let before = std::mem::replace(&mut self.nodes, nodes);
        if before != 0 && before != nodes {
            let factor = f64::from(nodes) / f64::from(before);
            self.usual_rate *= factor;
            self.standing *= factor;
            self.arrivals = Arrivals::default();
            if let Some(limiting) = &mut self.limiting {
                limiting.scale(factor);
            }
        }
    }

    fn judge(&mut self, window: &Window, in_flight: f64, policy: Option<OverloadPolicy>) {
        if let Some(limiting) = &mut self.limiting
            && window.started + window.ended == 0.0
        {
            limiting.rest(window.seconds);
        }

        let written = policy
            .and_then(|policy| policy.latency)
            .map(|latency| latency.as_secs_f64());
        let of_known_routes = self.baseline.measure(window, written);
        let slowdown = match of_known_routes {
            Some(seen) if seen.is_slow() || self.is_overloaded() => seen.latency / seen.base,
            Some(_) => 1.0,
            // The first window may be one of overload. Then the configuration knows better.
            None => written.map_or(1.0, |written| 2.0 * mean_latency(window) / written),
        };

        let has_new_routes = self.baseline.add_new_routes(window, slowdown.max(1.0));
        let Some(seen) = (if has_new_routes {
            self.baseline.measure(window, written)
        } else {
            of_known_routes
        }) else {
            return;
        };

        self.seen = seen;
        let slowdown = match &mut self.limiting {
            Some(limiting) if is_enforced(policy) => {
                let slowdown = limiting.update(&seen);
                let is_settled = limiting.age > OVER_AFTER.max(2.0 * seen.latency);

                // A queue that has not been answered yet does not stand.
                let is_queue = seen.is_slow() && seen.in_flight - seen.explained() > self.standing;
                if is_settled && !is_queue && (seen.started - seen.ended).abs() < 0.5 * seen.ended {
                    self.learn_standing(&seen, USUAL_SECONDS / 3.0);
                }
                slowdown
            }
            Some(limiting) => {
                limiting.observe(&seen);
                self.limiting
                    .take_if(|limiting| limiting.age > UNENFORCED_MAX)
                    .map(|_| seen.latency / seen.base)
            }
            // The first answers are the quick ones, so what follows them is usual unless requests
            // pile up.
            None if self.calm_seconds < CALM_KNOWN && written.is_none() && !seen.is_growing() => {
                return self.learn(window, &seen);
            }
            None if seen.is_slow() => self.judge_slow(window, seen, in_flight, written.is_some()),
            None => return self.learn(window, &seen),
        };

        if let Some(factor) = slowdown {
            self.baseline.scale(factor);
            self.slow.clear();
        }
    }

    fn learn(&mut self, window: &Window, seen: &Measurement) {
        // A slow time that has passed by itself is a part of what is usual. Some answers are slow
        // by nature.
        if !std::mem::take(&mut self.slow).is_empty() {
            self.baseline.learn(&self.slow_samples);
        }

        // The beginning of a spike is not slow yet.
        if seen.is_growing() && (self.calm_seconds < CALM_KNOWN || self.is_spike(seen)) {
            return;
        }

        self.baseline.learn(window);
        self.calm_seconds += seen.seconds;
        let over = USUAL_SECONDS.max(10.0 * seen.seconds);
        approach(
            &mut self.usual_rate,
            seen.started / seen.seconds,
            seen.seconds / self.calm_seconds.min(over),
        );

        approach(
            &mut self.usual_given_up,
            seen.share_given_up(),
            seen.seconds / over,
        );
        self.learn_standing(seen, over);
    }

    fn learn_standing(&mut self, seen: &Measurement, over: f64) {
        approach(
            &mut self.standing,
            seen.in_flight - seen.explained(),
            seen.seconds / over.max(2.0 * seen.latency),
        );
        self.standing = self.standing.max(0.0);
    }

    /// Evaluates a measurement window with high latency, and starts load shedding if the service is
    /// overloaded. If it has merely become slower, returns its latency divided by the baseline
    /// latency.
    fn judge_slow(
        &mut self,
        window: &Window,
        seen: Measurement,
        in_flight: f64,
        has_latency: bool,
    ) -> Option<f64> {
        if self.slow.is_empty() {
            self.slow_samples = Window::default();
        }

        self.slow_samples.add_samples(window);
        self.slow.push(seen);
        let is_base_known =
            self.calm_seconds >= CALM_KNOWN && self.calm_seconds * self.usual_rate >= CALM_SAMPLES;
        let lately = sum(&self.slow[self.slow.len().saturating_sub(SPIKE_WINDOWS)..]);
        let has_backlog = self.arrivals.background() > BACKLOG_SHARE * self.started;
        let is_expected = has_latency
            || self.wary_for > 0.0
            || is_base_known && (has_backlog || self.is_spike(&lately));

        let is_busy = seen.samples / seen.seconds * seen.base >= BUSY_MIN;
        if self.has_queue(in_flight) && (is_expected && is_busy || is_falling_behind(&self.slow)) {
            self.slow.clear();
            self.limiting = Some(Limiting::begin(
                &seen,
                self.usual_rate,
                self.usual_given_up,
                is_base_known,
            ));
            return None;
        }

        let (first, second) = halves(&self.slow);
        let is_lasting = first.seconds + second.seconds >= SLOWER_AFTER.max(10.0 * second.latency)
            || self.slow.len() >= SLOW_WINDOWS_MAX;
        is_lasting.then_some(second.latency / second.base)
    }

    fn is_spike(&self, seen: &Measurement) -> bool {
        let usual = self.usual_rate * seen.seconds;
        seen.started > (SPIKE_FACTOR * usual).max(usual + 4.0 * usual.sqrt())
    }

    /// Whether requests are queueing at the service: more are in flight than an acceptable latency
    /// and random variation can explain.
    fn has_queue(&self, in_flight: f64) -> bool {
        let seen = &self.seen;
        let throughput = if seen.samples > 0.0 {
            seen.throughput()
        } else {
            0.0
        };
        let most = throughput.max(self.usual_rate.min(2.0 * throughput)) * seen.threshold;
        in_flight - self.standing > most + 2.0 * (1.0 + self.standing).sqrt()
    }

    fn limit(&mut self, in_flight: f64, tick: &Tick<'_>) -> Option<LoadLimit> {
        let has_queue = self.has_queue(in_flight)
            || self
                .limiting
                .as_ref()
                .is_some_and(Limiting::has_unseen_queue);

        let limiting = self.limiting.as_mut()?;
        let allowed = if is_enforced(tick.policy) {
            // Critical requests do not wait for the queue to shrink, unless they are too many by
            // themselves.
            let (critical, lasting) = self.arrivals.critical();
            let least = if lasting <= limiting.answered_max() {
                1.01 * critical
            } else {
                0.5 * limiting.capacity()
            }
            .max(1.0);

            // Limits refuse some of those that pass here.
            let sent = if self.passed > 0.0 {
                (self.started / self.passed).clamp(0.02, 1.0)
            } else {
                1.0
            };

            limiting.allowed(in_flight - self.standing).max(least) / sent
        } else if has_queue {
            limiting.capacity().max(1.0)
        } else {
            f64::INFINITY
        };

        // The nodes refuse further ones when they are full.
        let served = if is_enforced(tick.policy) {
            allowed.min(limiting.capacity().max(self.started))
        } else {
            allowed
        };

        let refused = (1.0 - served / self.arrivals.total()).max(0.0);
        limiting.age += tick.seconds;
        limiting.calm_for = if has_queue || refused > 0.0 {
            0.0
        } else {
            limiting.calm_for + tick.seconds
        };

        if limiting.calm_for
            >= (OVER_SAMPLES / limiting.capacity()).clamp(OVER_AFTER, OVER_AFTER_MAX)
        {
            (self.limiting, self.wary_for) = (None, WARY_FOR);
            return None;
        }

        let turn = unix_seconds(tick.wall) / TURN.as_secs();
        let (class, passing) = self
            .arrivals
            .divide(allowed, (turn * TURN_COHORTS) as usize % COHORTS);

        Some(LoadLimit {
            capacity: limiting.capacity() as f32,
            in_flight: (limiting.in_flight() + self.standing) as f32,
            refused: refused as f32,
            class,
            passing,
        })
    }
}

fn is_enforced(policy: Option<OverloadPolicy>) -> bool {
    policy.is_some_and(|policy| policy.mode == LimitMode::Enforce)
}

fn mean_latency(window: &Window) -> f64 {
    let (count, sum) = window
        .routes
        .values()
        .fold((0.0, 0.0), |all, (count, sum)| (all.0 + count, all.1 + sum));
    sum / count.max(f64::MIN_POSITIVE)
}

fn sum(windows: &[Measurement]) -> Measurement {
    let mut sum = Measurement::default();
    for window in windows {
        sum.add(window);
    }
    sum
}

fn halves(windows: &[Measurement]) -> (Measurement, Measurement) {
    let (first, second) = windows.split_at(windows.len() / 2);
    (sum(first), sum(second))
}

/// Whether the queue of a service with high latency keeps growing, judged by comparing the earlier
/// and later half of the measurements in `slow`. A service that has merely become slower would show
/// rising throughput instead.
fn is_falling_behind(slow: &[Measurement]) -> bool {
    let (first, second) = halves(slow);
    first.seconds + second.seconds >= 0.75
        && first.samples >= 12.0
        && second.throughput() <= 1.1 * first.throughput()
        && (second.latency / second.base >= 1.3 * first.latency / first.base
            || second.share_given_up() > 0.8)
        && second.started - second.ended + second.given_up > 2.0 * second.in_flight.sqrt()
}
