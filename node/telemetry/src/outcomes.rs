//! Counts what becomes of the requests of each listener, provider, route and service, so that
//! health is judged without knowing the cause.
//!
//! Requests add to a `counter` and never wait. Each check for problems reads the counters into a
//! `history`, and `verdict` judges its numbers.

mod counter;
mod history;
mod paths;
mod redirects;
mod refusal_run;
mod shift;
pub mod verdict;

pub use counter::{OutcomeCounter, Unserved};
pub use redirects::{Redirect, RedirectChains, RedirectVerdict};
pub use refusal_run::{RefusalRun, RefusingEndpoint};

use actors::service::EndpointFailure;
use api::outcomes::{OutcomeCounts, OutcomeRates, SubjectKind, SubjectOutcomes, WeightedReason};
use cluster::lock;
use history::{History, MINUTES};
use paths::KnownPaths;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The route under which built-in paths such as `/auth` are counted. No route can have this id.
pub const OWN_PAGES: &str = "(own pages)";

/// A service or provider that has had no request for this long counts as replaced, if the route
/// that failed at it works again.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// Callers that have stayed away for longer have not merely moved to another route or listener.
const LOST_LATELY: Duration = Duration::from_secs(60);

/// How long the paths of a removed route count as known at other routes.
const MOVED_FOR: Duration = Duration::from_secs(3600);

/// What has become of a request. `status`, `traffic`, `requests`, usage and the console all go by
/// this.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Served,
    /// The caller may be the cause.
    Refused,
    /// The node or a service is the cause.
    Failed,
}

impl Outcome {
    #[inline]
    pub fn from_status(status: u16) -> Self {
        match status {
            ..400 => Self::Served,
            _ if EndpointFailure::is_status(status) => Self::Failed,
            _ => Self::Refused,
        }
    }
}

pub type SubjectKey = (SubjectKind, Arc<str>);

type Histories = BTreeMap<SubjectKey, (Arc<OutcomeCounter>, History)>;

/// The subjects that have had a request. They outlast revisions of the configuration.
#[derive(Default)]
pub struct Subjects {
    counters: Mutex<Counters>,
    histories: Mutex<Histories>,
    /// Whether the configuration has just changed, so that a limit may be the cause of its
    /// refusals, and not the caller.
    pub is_configuration_new: AtomicBool,
    pub own_pages: CounterHandle,
    pub redirects: RedirectChains,
    /// A hash of the caller that an untrusted peer has named in the last request over a limit.
    pub last_forwarded_caller: std::sync::atomic::AtomicU32,
    /// The paths of the routes that a change has removed, or left without requests. Other routes
    /// get their callers.
    pub moved_paths: KnownPaths,
    removed: Mutex<RemovedRoutes>,
}

/// What the routes that recent changes have removed used to serve.
#[derive(Default)]
struct RemovedRoutes {
    /// The successes per second.
    rate: f64,
    /// When paths were last added to `Subjects::moved_paths`.
    last: Option<Instant>,
}

#[derive(Default)]
struct Counters {
    all: BTreeMap<SubjectKey, Arc<OutcomeCounter>>,
    /// Whether one was added since `Subjects::keep_only`.
    has_new: bool,
}

/// Spares all but the first request of a subject the search for its counter.
#[derive(Clone, Debug, Default)]
pub struct CounterHandle(OnceLock<Arc<OutcomeCounter>>);

impl CounterHandle {
    #[inline(always)]
    pub fn get<'n>(
        &self,
        all: &Subjects,
        kind: SubjectKind,
        name: impl FnOnce() -> &'n str,
    ) -> &Arc<OutcomeCounter> {
        self.0.get_or_init(|| all.counter(kind, name()))
    }
}

/// What a reading of all counters has found.
#[derive(Default)]
pub struct Readings {
    /// The subjects with requests that were not served.
    pub troubled: Vec<SubjectOutcomes>,
    /// The routes with failures in the last five minutes: how many, and the most frequent reason.
    pub lately_failed: Vec<(Arc<str>, u64, String)>,
    /// The listeners whose steady traffic has ended, and how long ago.
    pub silent: Vec<(Arc<str>, Duration)>,
}

impl Subjects {
    #[cold]
    fn counter(&self, kind: SubjectKind, name: &str) -> Arc<OutcomeCounter> {
        let outer = name
            .rsplit_once([':', '@'])
            .filter(|(outer, _)| kind == SubjectKind::Route && !outer.is_empty());
        let outer = outer.map(|(outer, _)| self.counter(kind, outer));
        let Counters { all, has_new } = &mut *lock(&self.counters);
        let new = || {
            *has_new = true;
            Arc::new(OutcomeCounter::within(outer))
        };

        all.entry((kind, name.into())).or_insert_with(new).clone()
    }

    pub fn has_new(&self) -> bool {
        lock(&self.counters).has_new
    }

    /// Begins a history for each new subject, and forgets those that are not configured.
    pub fn keep_only(&self, exists: impl Fn(&SubjectKey) -> bool, last_read: Instant) {
        let mut histories = lock(&self.histories);
        histories.retain(|key, (counter, history)| {
            let is_kept = exists(key);
            if !is_kept && key.0 == SubjectKind::Route {
                let mut removed = lock(&self.removed);
                removed.rate += history.usual_rate();
                removed.last = Some(last_read);
                self.moved_paths.add_all(&counter.paths);
            }
            is_kept
        });

        let mut counters = lock(&self.counters);
        counters.has_new = false;
        counters
            .all
            .retain(|key, counter| Arc::strong_count(counter) > 1 || exists(key));

        let all = counters.all.clone();
        drop(counters);
        for (key, counter) in all.into_iter().filter(|(key, _)| exists(key)) {
            histories
                .entry(key)
                .or_insert_with(|| (counter, History::new(last_read)));
        }
    }

    /// Notes a change of the configuration.
    pub fn note_change(&self, now: Instant) {
        for ((kind, name), (counter, history)) in lock(&self.histories).iter_mut() {
            history.shift.take_if(|shift| shift.is_noise());

            // The change may have removed the built-in path that failed.
            if *kind == SubjectKind::Route && &**name == OWN_PAGES {
                counter.end_run();
                history.end_interruption(now);
            }
        }
    }

    /// Keeps a subject's shift beyond the time for judging it, or not.
    pub fn confirm_shift(&self, subject: &SubjectOutcomes, is_confirmed: bool) {
        let key = (subject.kind, subject.name.as_str().into());
        if let Some((_, history)) = lock(&self.histories).get_mut(&key)
            && let Some(shift) = &mut history.shift
        {
            shift.is_confirmed = is_confirmed;
        }
    }

    /// Tells the subjects that have begun to refuse how many requests others of their kind have
    /// lost. Callers move between listeners at any time, and between routes after a change.
    fn share_moved_traffic(&self, histories: &mut Histories, now: Instant) {
        let is_configuration_new = self.is_configuration_new.load(Relaxed);
        let mut removed = lock(&self.removed);
        if !is_configuration_new {
            removed.rate = 0.0;
        }
        if removed
            .last
            .take_if(|last| now >= *last + MOVED_FOR)
            .is_some()
        {
            self.moved_paths.clear();
        }

        let (mut at_listeners, mut at_routes) = (0.0, removed.rate);
        for ((kind, _), (counter, history)) in histories.iter() {
            let may_move = *kind == SubjectKind::Listener
                || (*kind == SubjectKind::Route && is_configuration_new);
            if !may_move
                || history
                    .lost_callers(now)
                    .is_none_or(|silence| silence > LOST_LATELY)
            {
                continue;
            }

            if *kind == SubjectKind::Listener {
                at_listeners += history.usual_rate();
            } else {
                at_routes += history.usual_rate();
                removed.last = Some(now);
                self.moved_paths.add_all(&counter.paths);
            }
        }

        for ((kind, _), (_, history)) in histories.iter_mut() {
            match (kind, &mut history.shift) {
                (SubjectKind::Listener, Some(shift)) => shift.expect_moved(at_listeners, now),
                (SubjectKind::Route, Some(shift)) => shift.expect_moved(at_routes, now),
                _ => {}
            }
        }
    }

    /// Reads all counters. `minute` is that of the wall clock, counted from 1970.
    pub fn read(&self, now: Instant, minute: u64) -> Readings {
        let mut histories = lock(&self.histories);
        let mut readings = Readings::default();
        for ((kind, name), (counter, history)) in histories.iter_mut() {
            if history.advance(counter.totals(), counter.longest_wait(), now, minute) {
                counter.begin_step();
            }

            if *kind == SubjectKind::Listener {
                readings.silent.extend(
                    history
                        .unusual_silence(now)
                        .map(|time| (name.clone(), time)),
                );
            }
        }

        self.share_moved_traffic(&mut histories, now);

        let mut at_failing_service = BTreeMap::new();
        let is_mended = |route: Arc<str>, since| {
            histories
                .get(&(SubjectKind::Route, route))
                .is_none_or(|(_, it)| it.has_served_after(since))
        };

        for ((kind, name), (counter, history)) in histories
            .iter()
            .filter(|(_, (_, history))| history.has_had_failures())
        {
            if *kind == SubjectKind::Route
                && let count @ 1.. = history
                    .minutes(minute)
                    .filter(|(ago, _)| *ago < 5)
                    .map(|(_, counts)| counts.failed)
                    .sum()
            {
                let failures = counter.reasons(Outcome::Failed, true);
                let reason = WeightedReason::leading(&failures).map(ToString::to_string);
                readings
                    .lately_failed
                    .push((name.clone(), count, reason.unwrap_or_default()));
            }

            let Some(numbers) = history.numbers(counter.failed_in_a_row(), now) else {
                continue;
            };

            let last = history.last_request();
            let can_be_replaced = matches!(kind, SubjectKind::Provider | SubjectKind::Service)
                && now >= last + REPLACED_AFTER;
            if !(can_be_replaced
                && counter
                    .last_route()
                    .is_none_or(|route| is_mended(route, last)))
            {
                if *kind == SubjectKind::Service && verdict::is_outage(&numbers.interruption) {
                    at_failing_service.extend(
                        counter
                            .last_route()
                            .map(|route| (route, numbers.interruption.usually_unserved)),
                    );
                }

                let failures = counter.reasons(Outcome::Failed, true);
                let refusals = counter.reasons(
                    Outcome::Refused,
                    numbers.refused_at_known_paths + numbers.interruption.unserved > 0,
                );
                readings.troubled.push(SubjectOutcomes {
                    kind: *kind,
                    name: name.to_string(),
                    failure_reasons: as_texts(&failures),
                    refusal_reasons: as_texts(&refusals),
                    failures,
                    refusals,
                    ..numbers
                });
            }
        }

        // The callers that a route always refuses itself do not explain what its service now
        // refuses.
        for route in readings
            .troubled
            .iter_mut()
            .filter(|it| it.kind == SubjectKind::Route)
        {
            if let Some(usual) = at_failing_service.get(&*route.name) {
                route.interruption.usually_unserved =
                    route.interruption.usually_unserved.min(*usual);
            }
        }

        readings
    }

    /// Returns the routes whose steady requests have ended while `refusing` refuses such paths, and
    /// how long ago.
    pub fn deserted_routes(
        &self,
        refusing: &SubjectOutcomes,
        now: Instant,
    ) -> Vec<(Arc<str>, Duration)> {
        let histories = lock(&self.histories);
        let Some((counter, _)) = histories.get(&(refusing.kind, refusing.name.as_str().into()))
        else {
            return Vec::new();
        };

        let refused = counter.last_refused_paths();
        let routes = histories.iter().filter(|(key, (counter, _))| {
            key.0 == SubjectKind::Route && refused.iter().any(|path| counter.paths.has(*path))
        });

        routes
            .filter_map(|((_, name), (_, history))| {
                history.lost_callers(now).map(|time| (name.clone(), time))
            })
            .collect()
    }

    /// Returns the last hour of a subject as of the last reading. That of a route includes its
    /// versions and operations.
    pub fn last_hour(&self, kind: SubjectKind, name: &str, minute: u64) -> Vec<OutcomeCounts> {
        let mut minutes = vec![OutcomeCounts::default(); MINUTES];
        for (history, is_inner) in with_inner(&lock(&self.histories), kind, name) {
            for (ago, mut counts) in history.minutes(minute) {
                if is_inner {
                    counts.served = 0;
                }
                minutes[MINUTES - 1 - ago] += counts;
            }
        }

        minutes
    }

    /// Returns the rates of the last 30 seconds as of the last reading, as for [`Self::last_hour`].
    pub fn recent_rates(&self, kind: SubjectKind, name: &str, now: Instant) -> OutcomeRates {
        let mut sum = OutcomeRates::default();
        for (history, is_inner) in with_inner(&lock(&self.histories), kind, name) {
            let mut rates = history.recent_rates(now);
            if is_inner {
                rates.served = 0.0;
            }
            sum += rates;
        }

        sum
    }

    /// Whether a subject has served a request after `time`, as of the last reading.
    pub fn has_served_after(&self, kind: SubjectKind, name: &str, time: Instant) -> bool {
        let histories = lock(&self.histories);
        let history = histories.get(&(kind, name.into()));
        history.is_some_and(|(_, history)| history.has_served_after(time))
    }

    /// Returns the requests of a subject since the node's start.
    pub fn totals(&self, kind: SubjectKind, name: &str) -> OutcomeCounts {
        let counters = lock(&self.counters);
        let counter = counters.all.get(&(kind, name.into()));
        counter
            .map(|counter| counter.totals().counts)
            .unwrap_or_default()
    }

    /// Returns the totals of the routes that have refused or failed requests.
    pub fn unserved_by_route(&self) -> BTreeMap<Arc<str>, OutcomeCounts> {
        let counters = lock(&self.counters);
        let routes = counters
            .all
            .iter()
            .filter(|(key, _)| key.0 == SubjectKind::Route)
            .map(|(key, it)| (&key.1, it.totals().counts));
        routes
            .filter(|(_, counts)| counts.all() > counts.served)
            .map(|(name, counts)| (name.clone(), counts))
            .collect()
    }
}

/// Returns a subject's history and, marked as inner, those of its versions and operations. The
/// successes of these are in the route's own history, too.
fn with_inner<'h>(
    histories: &'h Histories,
    kind: SubjectKind,
    name: &str,
) -> Vec<(&'h History, bool)> {
    let mut found = Vec::new();
    for ((other_kind, other), (_, history)) in histories.range((kind, name.into())..) {
        let rest = match other.strip_prefix(name) {
            Some(rest) if *other_kind == kind => rest,
            _ => break,
        };

        let is_inner = kind == SubjectKind::Route && rest.starts_with([':', '@']);
        if rest.is_empty() || is_inner {
            found.push((history, is_inner));
        }
    }
    found
}

fn as_texts(reasons: &[WeightedReason]) -> BTreeMap<String, u64> {
    reasons
        .iter()
        .map(|weighted| (weighted.to_string(), weighted.weight))
        .collect()
}
