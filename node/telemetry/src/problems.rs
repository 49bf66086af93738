//! The node's single list of current health problems. `shoal status`, the console, the event log
//! and the metric `shoal_problems` display this list, and detect no problems themselves.
//!
//! A component that tracks state adds its problems to [`FoundProblems`] each time it is polled, so
//! a problem ends when it is no longer reported. A component that only observes individual failures
//! calls [`ProblemList::raise`] and [`ProblemList::clear`]. The module `requests` counts problem
//! requests. `node/admin/src/analysis/problems.rs` polls all components.

mod kinds;
pub mod requests;

pub use kinds::{KindFacts, ProblemKind};

use api::problems::Severity;
use cluster::{lock, url_secrets};
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{Mutex, Weak},
    time::{Duration, Instant},
};

/// The most subjects (the things that a problem is about) that are listed for one kind of problem.
const SUBJECTS_MAX: usize = 50;

/// The most characters in the subject and in the detail text of an entry in the node's list of
/// problems. Parts of them come from other programs.
const TEXT_MAX: usize = 500;

/// How long a problem must last before its beginning and its end are written to the event log.
const ANNOUNCED_AFTER: Duration = Duration::from_secs(4);

type ProblemKey = (ProblemKind, String);

/// The problems that the components of a node have reported in one round of checks, each with its
/// cause.
#[derive(Default)]
pub struct FoundProblems {
    causes: BTreeMap<ProblemKey, String>,
    requests: BTreeMap<ProblemKey, u64>,
    counts: BTreeMap<ProblemKind, usize>,
}

#[derive(Default)]
pub struct ProblemList {
    raised: Mutex<BTreeMap<ProblemKey, Raised>>,
    current: Mutex<BTreeMap<ProblemKey, Lasting>>,
    pub requests: requests::RequestTallies,
    pub last_check: Mutex<LastCheck>,
}

/// What the next check for problems compares with.
#[derive(Default)]
pub struct LastCheck {
    pub at: Option<Instant>,
    pub gateway: Weak<config::GatewayConfig>,
    /// The number of API keys that lack their pepper, and when they are counted again.
    pub unverifiable_keys: Option<(usize, Instant)>,
    /// For each output of telemetry, how many items it has dropped, and when that number last grew.
    pub dropped: [(u64, Option<Instant>); 3],
}

struct Raised {
    cause: String,
    from: Option<Instant>,
    until: Option<Instant>,
}

struct Lasting {
    cause: String,
    requests: Option<u64>,
    since: Instant,
    is_announced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CurrentProblem {
    pub kind: ProblemKind,
    pub subject: String,
    pub cause: String,
    /// The number of requests with which `cause` begins.
    pub requests: Option<u64>,
    pub lasts: Duration,
}

/// The beginning or the end of a problem, which becomes an event.
#[derive(PartialEq, Eq, Debug)]
pub enum ProblemChange {
    Began(CurrentProblem),
    Ended(CurrentProblem),
}

impl FoundProblems {
    /// Adds a problem. If its subject has several causes, the first one counts.
    pub fn add(&mut self, kind: ProblemKind, subject: impl Display, cause: impl Display) {
        let count = self.counts.entry(kind).or_default();
        if *count < SUBJECTS_MAX {
            self.causes
                .entry((kind, one_line(subject)))
                .or_insert_with(|| {
                    *count += 1;
                    one_line(cause)
                });
        }
    }

    /// Adds a problem whose cause begins with a number of requests, which is summed over the nodes.
    pub fn add_counted(&mut self, kind: ProblemKind, subject: &str, requests: u64, reason: &str) {
        self.requests.insert((kind, one_line(subject)), requests);
        self.add(kind, subject, counted_cause(requests, reason));
    }

    pub fn has(&self, kind: ProblemKind, subject: &str) -> bool {
        self.causes.contains_key(&(kind, subject.into()))
    }
}

pub fn counted_cause(requests: u64, reason: &str) -> String {
    format!(
        "{requests} {}: {reason}",
        if requests == 1 { "request" } else { "requests" }
    )
}

impl ProblemList {
    /// Raises a problem, which lasts until it is cleared or until `until`.
    pub fn raise(
        &self,
        kind: ProblemKind,
        subject: impl Display,
        cause: impl Display,
        until: Option<Instant>,
    ) {
        lock(&self.raised).insert(
            (kind, one_line(subject)),
            Raised {
                cause: one_line(cause),
                from: None,
                until,
            },
        );
    }

    /// Raises a problem at `from`, unless it is cleared before. One that is raised already keeps
    /// its beginning.
    pub fn raise_later(
        &self,
        kind: ProblemKind,
        subject: impl Display,
        cause: impl Display,
        from: Instant,
    ) {
        let mut all = lock(&self.raised);
        let raised = all.entry((kind, one_line(subject))).or_insert(Raised {
            cause: String::new(),
            from: Some(from),
            until: None,
        });
        raised.cause = one_line(cause);
    }

    pub fn clear(&self, kind: ProblemKind, subject: impl Display) {
        lock(&self.raised).remove(&(kind, one_line(subject)));
    }

    /// Rebuilds the list from the found and the raised problems. Returns those of the severity
    /// `problem` that have begun or ended.
    pub fn update(&self, mut found: FoundProblems, now: Instant) -> Vec<ProblemChange> {
        let mut raised = lock(&self.raised);
        raised.retain(|_, raised| raised.until.is_none_or(|until| now < until));
        for ((kind, subject), raised) in raised.iter() {
            if raised.from.is_some_and(|from| now < from) {
                continue;
            }

            // The part that has seen the failure knows its cause best.
            found.causes.remove(&(*kind, subject.clone()));
            found.add(*kind, subject, &raised.cause);
        }

        drop(raised);

        let mut current = lock(&self.current);
        let mut before = std::mem::take(&mut *current);
        let mut changes = Vec::new();
        for (key, cause) in found.causes {
            let precursor = key.0.precursor().map(|kind| (kind, key.1.clone()));
            let known = before.remove(&key).or_else(|| before.remove(&precursor?));
            let mut lasting = known.unwrap_or(Lasting {
                cause: String::new(),
                requests: None,
                since: now,
                is_announced: false,
            });
            (lasting.cause, lasting.requests) = (cause, found.requests.remove(&key));

            let KindFacts {
                severity, delay, ..
            } = key.0.facts();
            let is_due = now.saturating_duration_since(lasting.since) >= delay.max(ANNOUNCED_AFTER);
            if severity == Severity::Problem && is_due && !lasting.is_announced {
                lasting.is_announced = true;
                changes.push(ProblemChange::Began(lasting.at(&key, now)));
            }

            current.insert(key, lasting);
        }

        let ended = before.iter().filter(|(_, lasting)| lasting.is_announced);
        changes.extend(ended.map(|(key, lasting)| ProblemChange::Ended(lasting.at(key, now))));
        changes
    }

    /// Returns for how long a problem has lasted, if the last update has found it.
    pub fn age(&self, kind: ProblemKind, subject: &str, now: Instant) -> Option<Duration> {
        let since = lock(&self.current).get(&(kind, one_line(subject)))?.since;
        Some(now.saturating_duration_since(since))
    }

    /// Returns the problems as of the last update, in the order of their kinds.
    pub fn current(&self, now: Instant) -> Vec<CurrentProblem> {
        let current = lock(&self.current);
        current
            .iter()
            .map(|(key, lasting)| lasting.at(key, now))
            .filter(|problem| problem.lasts >= problem.kind.facts().delay)
            .collect()
    }
}

impl Lasting {
    fn at(&self, (kind, subject): &ProblemKey, now: Instant) -> CurrentProblem {
        CurrentProblem {
            kind: *kind,
            subject: subject.clone(),
            cause: self.cause.clone(),
            requests: self.requests,
            lasts: now.saturating_duration_since(self.since),
        }
    }
}

fn one_line(text: impl Display) -> String {
    url_secrets::hide(text)
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it })
        .take(TEXT_MAX)
        .collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::{ProblemKind::*, *};

    fn found(kind: ProblemKind, subjects: impl IntoIterator<Item = impl Display>) -> FoundProblems {
        let mut found = FoundProblems::default();
        for subject in subjects {
            found.add(kind, subject, "why\nnot");
        }
        found
    }

    #[test]
    fn a_problem_keeps_its_beginning_and_ends_when_it_is_not_named_any_more() {
        let (list, start) = (ProblemList::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let shop = |second| CurrentProblem {
            kind: ServiceDown,
            subject: "shop".into(),
            cause: "why not".into(),
            requests: None,
            lasts: Duration::from_secs(second),
        };

        assert_eq!(
            list.update(found(ServiceDown, ["shop", "brief"]), at(0)),
            []
        );
        assert_eq!(
            list.update(found(ServiceDown, ["shop"]), at(5)),
            [ProblemChange::Began(shop(5))]
        );
        assert_eq!(
            (
                list.update(found(ServiceDown, ["shop"]), at(10)),
                list.current(at(10))
            ),
            (vec![], vec![shop(10)])
        );
        assert_eq!(
            (
                list.update(FoundProblems::default(), at(15)),
                list.current(at(15))
            ),
            (vec![ProblemChange::Ended(shop(15))], vec![])
        );
    }

    #[test]
    fn a_raised_problem_lasts_until_it_is_cleared_or_its_time_is_over() {
        let (list, start) = (ProblemList::default(), Instant::now());
        let subjects = |second| {
            let now = start + Duration::from_secs(second);
            list.update(FoundProblems::default(), now);
            list.current(now)
                .into_iter()
                .map(|problem| problem.subject)
                .collect::<Vec<_>>()
        };

        list.raise(ReloadRefused, "a", "", None);
        list.raise(
            TelemetryLost,
            "traces",
            "",
            Some(start + Duration::from_secs(60)),
        );

        assert_eq!(
            (subjects(59), subjects(60)),
            (
                vec!["a".to_string(), "traces".into()],
                vec!["a".to_string()]
            )
        );

        list.clear(ReloadRefused, "a");
        assert_eq!(subjects(61), [""; 0]);
    }

    #[test]
    fn what_also_happens_for_a_moment_is_shown_late_and_each_kind_is_bounded() {
        let (list, start) = (ProblemList::default(), Instant::now());
        list.update(found(ServiceEmpty, 0..1_000), start);
        assert_eq!(
            [4, 5].map(|second| list.current(start + Duration::from_secs(second)).len()),
            [0, SUBJECTS_MAX]
        );
    }
}
