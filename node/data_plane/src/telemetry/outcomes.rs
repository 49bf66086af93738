//! Counts what becomes of the requests of each listener, provider, route and service, so that
//! health is judged without knowing the cause.
//!
//! Requests add to a `counter` and never wait. Each check for problems reads the counters into a
//! `history`, and `verdict` judges its numbers.

mod counter;
mod history;
pub mod verdict;

pub(crate) use counter::{OutcomeCounter, Reason};

use actors::service::EndpointFailure;
use api::outcomes::{OutcomeCounts, SubjectKind, SubjectOutcomes};
use cluster::lock;
use history::{History, MINUTES};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicBool},
    time::{Duration, Instant},
};

/// The route under which built-in paths such as `/auth` are counted. No route can have this id.
pub const OWN_PAGES: &str = "(own pages)";

/// A service or provider that has had no request for this long counts as replaced, if the route
/// that failed at it works again.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// What has become of a request. `status`, `traffic`, `requests`, usage and the console all go by
/// this.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Served,
    /// The caller may be the cause.
    Refused,
    /// The node or a service is the cause.
    Failed,
}

impl Outcome {
    #[inline]
    pub(crate) fn of_status(status: u16) -> Self {
        match status {
            ..400 => Self::Served,
            _ if EndpointFailure::is_status(status) => Self::Failed,
            _ => Self::Refused,
        }
    }
}

pub type SubjectKey = (SubjectKind, Arc<str>);

/// The subjects that have had a request. They outlast revisions of the configuration.
#[derive(Default)]
pub struct Subjects {
    counters: Mutex<Counters>,
    histories: Mutex<BTreeMap<SubjectKey, (Arc<OutcomeCounter>, History)>>,
    /// Whether the configuration has just changed, so that a limit may be the cause of its
    /// refusals, and not the caller.
    pub is_configuration_new: AtomicBool,
    pub(crate) own_pages: CounterHandle,
}

#[derive(Default)]
struct Counters {
    all: BTreeMap<SubjectKey, Arc<OutcomeCounter>>,
    /// Whether one was added since `Subjects::keep_only`.
    has_new: bool,
}

/// Spares all but the first request of a subject the search for its counter.
#[derive(Clone, Debug, Default)]
pub(crate) struct CounterHandle(OnceLock<Arc<OutcomeCounter>>);

impl CounterHandle {
    #[inline(always)]
    pub(crate) fn get<'n>(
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
        histories.retain(|key, _| exists(key));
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

    /// Ends a lasting problem of the built-in paths, because a change may have removed the one that
    /// failed.
    pub fn reset_own_pages(&self, now: Instant) {
        if let Some((counter, history)) =
            lock(&self.histories).get_mut(&(SubjectKind::Route, OWN_PAGES.into()))
        {
            counter.end_run();
            history.end_interruption(now);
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

        let mut at_failing_service = BTreeMap::new();
        let is_mended = |route: Arc<str>, since| {
            histories
                .get(&(SubjectKind::Route, route))
                .is_none_or(|(_, it)| it.has_served_after(since))
        };

        for ((kind, name), (counter, history)) in histories
            .iter()
            .filter(|(_, (_, history))| history.has_had_trouble())
        {
            if *kind == SubjectKind::Route
                && let count @ 1.. = history
                    .minutes(minute)
                    .filter(|(ago, _)| *ago < 5)
                    .map(|(_, counts)| counts.failed)
                    .sum()
            {
                readings.lately_failed.push((
                    name.clone(),
                    count,
                    verdict::commonest(&counter.reasons(Outcome::Failed, true)).into(),
                ));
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

                let failure_reasons = counter.reasons(Outcome::Failed, true);
                let refusal_reasons = counter.reasons(
                    Outcome::Refused,
                    numbers.refused_at_known_paths + numbers.interruption.unserved > 0,
                );
                readings.troubled.push(SubjectOutcomes {
                    kind: *kind,
                    name: name.to_string(),
                    failure_reasons,
                    refusal_reasons,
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

    /// Returns the routes whose steady requests have ended while a listener refuses such paths, and
    /// how long ago.
    pub fn deserted_routes(&self, now: Instant) -> Vec<(Arc<str>, Duration)> {
        let histories = lock(&self.histories);
        let listeners = histories
            .iter()
            .take_while(|(key, _)| key.0 == SubjectKind::Listener);
        let refused: Vec<_> = listeners
            .flat_map(|(_, (counter, _))| counter.last_refused_paths())
            .collect();
        let routes = histories.iter().filter(|(key, (counter, _))| {
            key.0 == SubjectKind::Route && refused.iter().any(|path| counter.knows(*path))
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
        let histories = lock(&self.histories);
        for ((_, other), (_, history)) in histories
            .range((kind, name.into())..)
            .take_while(|(key, _)| key.0 == kind)
        {
            let Some(rest) = other.strip_prefix(name) else {
                break;
            };

            if rest.is_empty() || kind == SubjectKind::Route && rest.starts_with([':', '@']) {
                for (ago, counts) in history.minutes(minute) {
                    // The route's own counter has the successes already.
                    minutes[MINUTES - 1 - ago] += if rest.is_empty() {
                        counts
                    } else {
                        OutcomeCounts {
                            served: 0,
                            ..counts
                        }
                    };
                }
            }
        }

        minutes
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
