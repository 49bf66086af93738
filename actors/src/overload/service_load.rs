//! The load counters of a service, which requests update, and the load shedding decision that
//! applies to those requests. This state belongs to the node and is kept across reloads.

use super::baseline::LONG_POLL;
use arc_swap::ArcSwapOption;
use cluster::{
    load::{CLASSES, COHORTS, LoadDecision, LoadReport, ROUTES_MAX, RouteTimes},
    lock,
    per_worker::LazyPerWorker,
    stable_hash,
};
use config::Importance;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::{Duration, Instant},
};

/// A request gives no latency sample if it takes longer than [`LONG_POLL`], and longer than this
/// many times both its route's baseline and the service's current latency.
const OUTLIER_FACTOR: u32 = 10;

/// A service without requests is marked as unused once its average request rate has decayed below
/// this many requests a second.
const RATE_MIN: f64 = 1e-3;

/// How many low bits of a route's latency counter hold the sum of its samples in microseconds. The
/// high bits hold their number.
const SUM_BITS: u32 = 44;

/// The cap on one latency sample, in microseconds, so that the packed sum does not overflow into
/// the sample count.
const SAMPLE_MAX: u64 = 600_000_000;

/// The ids of services that have received a request after an idle period.
pub(super) type NewlyUsed = Arc<Mutex<BTreeSet<u64>>>;

#[derive(Debug)]
pub struct ServiceLoad {
    id: u64,
    counts: LazyPerWorker<WorkerCounts>,
    routes: Mutex<BTreeMap<u64, Arc<RouteLoad>>>,
    /// Whether the service is overloaded. While it is not, requests need not load `applied`.
    is_limiting: AtomicBool,
    /// Whether the service has recent requests. A load report that finds none clears it, and
    /// periodic overload checks then skip the service.
    is_used: AtomicBool,
    /// The shared set to which the first request after an idle period adds this service's id.
    newly_used: OnceLock<NewlyUsed>,
    has_been_overloaded: AtomicBool,
    applied: ArcSwapOption<AppliedDecision>,
    history: Mutex<History>,
}

/// One worker thread's request counters for a service. The totals only grow, and wrap around.
#[derive(Debug, Default)]
struct WorkerCounts {
    started: AtomicU32,
    ended: AtomicU32,
    passed: AtomicU32,
    given_up: AtomicU32,
    /// Request counts by importance class and cohort (group of callers) since the last load report.
    /// Only services with `overload` count them.
    arrivals: OnceLock<Box<[AtomicU32]>>,
}

/// The latency of one route at one service.
#[derive(Debug)]
pub struct RouteLoad {
    /// The route's baseline latency in microseconds; 0 while it is not known.
    base: AtomicU32,
    /// The longest latency that still counts as a sample, in microseconds; 0 while it is not known.
    longest: AtomicU32,
    /// The number and sum of latency samples since the last report, packed into one word per
    /// worker.
    samples: LazyPerWorker<AtomicU64>,
}

#[derive(Debug)]
struct AppliedDecision {
    decision: LoadDecision,
    /// The most requests that this node may have in flight to the service, for the importance class
    /// that is partly shed.
    in_flight_max: u32,
    /// The limit of requests in flight that applies to requests of background importance. It has no
    /// headroom for bursts, which deliveries from a message queue would use up at once.
    background_max: u32,
}

#[derive(Debug, Default)]
struct History {
    /// The request totals as of the last load report: started, ended, passed by load shedding, and
    /// abandoned.
    reported: [u32; 4],
    /// Requests per second on this node.
    rate: f64,
    /// The service's latest overload: when it began, when it was last seen, and the decision at its
    /// highest latency.
    overloaded: Option<(Instant, Instant, Arc<AppliedDecision>)>,
    episodes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Pass,
    /// The request is refused because its class or its cohort of callers is being shed.
    Shed,
    /// This node has as many requests in flight as it may have.
    Full,
}

/// A service's load as operators are shown it. Amounts are those of all nodes that decide together.
#[derive(Clone, Debug, Default)]
pub struct LoadStatus {
    /// The latest overload decision for the service. `None` before the first request.
    pub decision: Option<LoadDecision>,
    /// How often the service has become overloaded.
    pub episodes: u64,
    /// The latest overload: when it began, when it was last seen, and the decision at its highest
    /// latency.
    pub overloaded: Option<(Instant, Instant, LoadDecision)>,
}

impl ServiceLoad {
    pub fn new(name: &str) -> Arc<Self> {
        Arc::new(Self {
            id: stable_hash(&[name.as_bytes()]),
            counts: LazyPerWorker::default(),
            routes: Mutex::default(),
            is_limiting: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            newly_used: OnceLock::new(),
            has_been_overloaded: AtomicBool::new(false),
            applied: ArcSwapOption::empty(),
            history: Mutex::default(),
        })
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Returns the latency counters of a route. All revisions that have a route with this id share
    /// them.
    pub fn route(&self, id: &str) -> Arc<RouteLoad> {
        let id = stable_hash(&[id.as_bytes()]);
        let fresh = || {
            Arc::new(RouteLoad {
                base: AtomicU32::new(0),
                longest: AtomicU32::new(0),
                samples: LazyPerWorker::default(),
            })
        };

        let mut routes = lock(&self.routes);

        // Those that no revision has any more are forgotten now and then: a pass for each would
        // take the square of their number.
        if routes
            .len()
            .is_multiple_of((routes.len() / 4).next_power_of_two())
            && !routes.contains_key(&id)
        {
            routes.retain(|_, route| Arc::strong_count(route) > 1);
        }

        routes.entry(id).or_insert_with(fresh).clone()
    }

    /// Counts a request for the service, and decides whether to shed it. `caller` is a hash of the
    /// caller's name or address.
    #[inline]
    pub fn admit(
        &self,
        importance: Importance,
        caller: u64,
        random: impl FnOnce() -> u64,
    ) -> Verdict {
        let counts = self.counts.own();
        let arrivals = counts
            .arrivals
            .get_or_init(|| (0..CLASSES * COHORTS).map(|_| AtomicU32::new(0)).collect());
        arrivals[importance as usize * COHORTS + cohort(caller)].fetch_add(1, Relaxed);
        let verdict = self.peek(importance, caller, random);

        // The share that passes makes up for bursts that find the node full, and not for a queue
        // that keeps it so.
        if verdict == Verdict::Pass || verdict == Verdict::Full && !self.has_long_queue() {
            counts.passed.fetch_add(1, Relaxed);
        }
        self.note_use();

        verdict
    }

    /// Decides whether a request would pass, as `admit` does, without counting it.
    #[inline]
    pub fn peek(
        &self,
        importance: Importance,
        caller: u64,
        random: impl FnOnce() -> u64,
    ) -> Verdict {
        if self.is_limiting.load(Relaxed) {
            self.decide(importance, cohort(caller), random())
        } else {
            Verdict::Pass
        }
    }

    /// Whether the service counts as overloaded now.
    pub fn is_limiting(&self) -> bool {
        self.is_limiting.load(Relaxed)
    }

    fn decide(&self, importance: Importance, cohort: usize, random: u64) -> Verdict {
        let applied = self.applied.load();
        let Some((limit, applied)) = applied
            .as_ref()
            .and_then(|applied| Some((applied.decision.limit.as_ref()?, applied)))
        else {
            return Verdict::Pass;
        };

        let most = if importance == Importance::Background {
            applied.background_max
        } else {
            applied.in_flight_max
        };

        let class = importance as u8;
        if class < limit.class
            || class == limit.class
                && u64::from(limit.passing[cohort]) <= random % u64::from(u16::MAX)
        {
            return Verdict::Shed;
        }

        if importance == Importance::Critical && class > limit.class {
            return Verdict::Pass;
        }

        // More important requests find room when the others do not, and so do those of callers
        // beside one that floods.
        let is_spared =
            class > limit.class || limit.passing[cohort] == u16::MAX && !limit.passing.contains(&0);
        let has_reserve = is_spared && limit.refused > 0.0 && importance != Importance::Background;
        if self.in_flight()
            < if has_reserve {
                most.saturating_add(most / 2 + 2)
            } else {
                most
            }
        {
            Verdict::Pass
        } else {
            Verdict::Full
        }
    }

    fn has_long_queue(&self) -> bool {
        self.applied
            .load()
            .as_ref()
            .is_some_and(|applied| self.in_flight() > applied.in_flight_max.saturating_add(1))
    }

    /// Counts a request as sent to the service. [`ServiceLoad::end`] has to follow.
    #[inline]
    pub fn begin(&self) {
        self.counts.own().started.fetch_add(1, Relaxed);
        self.note_use();
    }

    /// Marks the service as in use. Only the first request after an idle period writes, so that
    /// cores can share the cache line.
    #[inline]
    fn note_use(&self) {
        if !self.is_used.load(Relaxed) {
            self.end_rest();
        }
    }

    #[cold]
    fn end_rest(&self) {
        self.is_used.store(true, SeqCst);
        if let Some(list) = self.newly_used.get() {
            lock(list).insert(self.id);
        }
    }

    pub(super) fn report_use_to(&self, list: &NewlyUsed) {
        self.newly_used.get_or_init(|| list.clone());
    }

    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(SeqCst)
    }

    pub fn has_been_overloaded(&self) -> bool {
        self.has_been_overloaded.load(Relaxed)
    }

    /// Counts a request as ended: its response head has arrived, or none will.
    #[inline]
    pub fn end(&self) {
        self.counts.own().ended.fetch_add(1, Relaxed);
    }

    /// Counts a request that has ended without a response after `waited`. If its route usually
    /// responds sooner, the service has probably not got to it yet, so it counts as a latency
    /// sample of twice that time.
    pub fn fail(&self, route: &RouteLoad, waited: Duration) {
        if route.is_sample(waited, true) {
            self.counts.own().given_up.fetch_add(1, Relaxed);
            route.add(2 * waited);
        }
    }

    /// Requests of this node that wait for the head of a response.
    pub fn in_flight(&self) -> u32 {
        let ended = self.total(|counts| &counts.ended);

        // A request that begins and ends between the two sums must not make the number negative.
        self.total(|counts| &counts.started)
            .wrapping_sub(ended)
            .cast_signed()
            .max(0)
            .cast_unsigned()
    }

    fn total(&self, of: fn(&WorkerCounts) -> &AtomicU32) -> u32 {
        self.counts
            .all()
            .fold(0, |sum, counts| sum.wrapping_add(of(counts).load(Relaxed)))
    }

    /// Returns a report of the service's load since the last call, `span` ago. `None` if there was
    /// no request, and none is in flight.
    pub(super) fn take_report(&self, span: Duration) -> Option<LoadReport> {
        if !self.is_used.load(Relaxed) {
            return None;
        }

        let mut history = lock(&self.history);
        let counters: [fn(&WorkerCounts) -> &AtomicU32; 4] = [
            |it| &it.started,
            |it| &it.ended,
            |it| &it.passed,
            |it| &it.given_up,
        ];
        let totals = counters.map(|counter| self.total(counter));
        let before = std::mem::replace(&mut history.reported, totals);
        let [started, ended, passed, given_up] =
            std::array::from_fn(|at| totals[at].wrapping_sub(before[at]));

        let in_flight = self.in_flight();
        let is_limiting = self.is_limiting.load(Relaxed);
        let arrivals = if passed > 0 || is_limiting {
            self.take_arrivals()
        } else {
            Vec::new()
        };

        let rate = arrivals
            .iter()
            .map(|(_, count)| f64::from(*count))
            .sum::<f64>()
            / span.as_secs_f64().max(0.01);
        history.rate += (rate - history.rate) / 2.0;

        if started == 0 && ended == 0 && in_flight == 0 && arrivals.is_empty() {
            if history.rate < RATE_MIN {
                self.is_used.store(false, SeqCst);

                // A request that has just come may have found the flag still set.
                self.is_used.fetch_or(
                    counters.map(|counter| self.total(counter)) != totals,
                    SeqCst,
                );
            }

            return None;
        }

        let span = u32::try_from(span.as_micros()).unwrap_or(u32::MAX);
        Some(LoadReport {
            service: self.id,
            span,
            in_flight,
            passed,
            started,
            ended,
            given_up,
            arrivals,
            routes: self.take_samples(),
        })
    }

    fn take_arrivals(&self) -> Vec<(u16, u32)> {
        let mut cells = BTreeMap::<u16, u32>::new();
        for arrivals in self.counts.all().filter_map(|counts| counts.arrivals.get()) {
            for (cell, count) in (0..)
                .zip(arrivals)
                .filter(|(_, count)| count.load(Relaxed) > 0)
            {
                *cells.entry(cell).or_default() += count.swap(0, Relaxed);
            }
        }

        cells.into_iter().collect()
    }

    /// Takes the latency samples of each route. Only the busiest routes are returned if there are
    /// more than a report may have.
    fn take_samples(&self) -> Vec<RouteTimes> {
        let mut all = Vec::new();
        for (route, load) in lock(&self.routes).iter() {
            let written = load.samples.all().filter(|packed| packed.load(Relaxed) > 0);
            let (count, micros) = written.map(|packed| packed.swap(0, Relaxed)).fold(
                (0, 0),
                |(count, micros), packed| {
                    (
                        count + (packed >> SUM_BITS) as u32,
                        micros + (packed & ((1 << SUM_BITS) - 1)),
                    )
                },
            );

            all.extend((count > 0).then_some(RouteTimes {
                route: *route,
                count,
                micros,
            }));
        }

        all.sort_by_key(|times| std::cmp::Reverse(times.count));
        all.truncate(ROUTES_MAX);
        all
    }

    /// Publishes an overload decision for requests to follow. Requests in flight are capped only if
    /// `is_enforced`, because without shedding their number does not come down.
    pub(super) fn apply(&self, decision: LoadDecision, is_enforced: bool, now: Instant) {
        let routes = lock(&self.routes);
        for (load, base) in decision
            .bases
            .iter()
            .filter_map(|(route, base)| Some((routes.get(route)?, *base)))
        {
            let longest = base
                .max((decision.latency * 1e6) as u32)
                .saturating_mul(OUTLIER_FACTOR)
                .max(LONG_POLL.as_micros() as u32);
            load.base.store(base, Relaxed);
            load.longest.store(longest, Relaxed);
        }

        drop(routes);
        let mut history = lock(&self.history);
        let enforced = if is_enforced {
            decision.limit.as_ref()
        } else {
            None
        };

        let (background_max, in_flight_max) = enforced.map_or((u32::MAX, u32::MAX), |limit| {
            let share = (history.rate / f64::from(decision.rate).max(1e-3))
                .clamp(1.0 / f64::from(decision.nodes), 1.0);
            let part = share * f64::from(limit.in_flight);

            // Requests come in bursts, so a node needs more room than its mean.
            (part.ceil() as u32, (part + 2.0 * part.sqrt()).ceil() as u32)
        });

        let applied = Arc::new(AppliedDecision {
            decision,
            in_flight_max,
            background_max,
        });
        let is_limiting = applied.decision.limit.is_some();
        self.applied.store(Some(applied.clone()));
        self.has_been_overloaded.fetch_or(is_limiting, Relaxed);
        let was_limiting = self.is_limiting.swap(is_limiting, Relaxed);

        match &mut history.overloaded {
            _ if !is_limiting => {}
            Some((_, last, worst)) if was_limiting => {
                *last = now;
                if applied.decision.latency > worst.decision.latency {
                    *worst = applied;
                }
            }
            _ => {
                (history.overloaded, history.episodes) =
                    (Some((now, now, applied)), history.episodes + 1)
            }
        }
    }

    pub fn status(&self) -> LoadStatus {
        let history = lock(&self.history);
        LoadStatus {
            decision: self
                .applied
                .load()
                .as_ref()
                .map(|applied| applied.decision.clone()),
            episodes: history.episodes,
            overloaded: history
                .overloaded
                .as_ref()
                .map(|(since, last, worst)| (*since, *last, worst.decision.clone())),
        }
    }
}

impl RouteLoad {
    /// Records the time that the service took to send the response headers.
    #[inline]
    pub fn record(&self, latency: Duration, is_error: bool) {
        if self.is_sample(latency, is_error) {
            self.add(latency);
        }
    }

    /// Whether a request's latency counts as a sample for overload detection. Long polls, and
    /// errors that are faster than the route's baseline latency, say nothing about a queue at the
    /// service.
    #[inline]
    fn is_sample(&self, latency: Duration, is_error: bool) -> bool {
        let micros = latency.as_micros() as u64;
        match self.base.load(Relaxed) {
            0 => !is_error,
            base => {
                micros <= self.longest.load(Relaxed).into() && !(is_error && micros < base.into())
            }
        }
    }

    #[inline]
    fn add(&self, latency: Duration) {
        self.samples.own().fetch_add(
            1 << SUM_BITS | (latency.as_micros() as u64).min(SAMPLE_MAX),
            Relaxed,
        );
    }
}

fn cohort(caller: u64) -> usize {
    (caller >> (u64::BITS - COHORTS.ilog2())) as usize
}
