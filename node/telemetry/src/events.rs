//! The node's event log, from which the cluster's timeline is built. Events include members joining
//! and leaving, configuration changes, endpoint failures, and limits refusing requests.
//!
//! Events are rare, and are never added on the request path. An event that is also logged to
//! standard error is added by the call that logs it. All other events are detected by polling
//! published state once a second (`node/admin/src/analysis/watch.rs`). Each kind of event has its
//! own buffer, so that a constantly failing endpoint does not evict the record of who changed the
//! configuration.

use cluster::{
    lock,
    log::{LogArea, LogLevel, NodeLog},
};
use config::unix_time;
use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard},
    time::SystemTime,
};
use strum::{EnumCount, EnumString, IntoStaticStr, VariantArray};

/// The most events of one kind that the event log keeps. `BYTES_MAX` is the most bytes that they
/// may take.
const EVENTS_MAX: usize = 1_000;
const BYTES_MAX: usize = 128 * 1024;

/// The most characters that are kept of an event's text.
const TEXT_MAX: usize = 500;

/// The bytes that an event takes in addition to its strings.
const OVERHEAD: usize = size_of::<(u64, Event)>();

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    EnumCount,
    EnumString,
    IntoStaticStr,
    VariantArray,
    strum::VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub enum EventKind {
    Node,
    Member,
    Config,
    Endpoint,
    Limit,
    Certificate,
    Actor,
    Problem,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: EventKind,
    /// One word that says what happened in the event.
    pub what: &'static str,
    /// The subject of the event: the name of a member, endpoint, limit or the like. Nodes that
    /// report the same `what` about the same subject have seen the same event.
    pub about: String,
    pub text: String,
    /// How many requests were refused.
    pub refused: Option<u64>,
    pub at: SystemTime,
}

#[derive(Debug, Default)]
pub struct EventLog {
    parts: Mutex<Parts>,
    log: NodeLog,
}

#[derive(Debug, Default)]
struct Parts {
    by_kind: [Part; EventKind::COUNT],
    last_id: u64,
}

/// The event log's entries of one kind with their ids, in the order in which they were added.
#[derive(Debug, Default)]
struct Part {
    events: VecDeque<(u64, Event)>,
    bytes: usize,
    /// The time of the last event that was evicted to make room.
    forgotten: Option<SystemTime>,
}

impl EventKind {
    pub fn name(self) -> &'static str {
        self.into()
    }

    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok()
    }
}

impl Event {
    pub fn new(
        kind: EventKind,
        what: &'static str,
        about: impl Into<String>,
        text: impl Into<String>,
        at: SystemTime,
    ) -> Self {
        Self {
            kind,
            what,
            about: about.into(),
            text: text.into(),
            refused: None,
            at,
        }
    }

    fn bytes(&self) -> usize {
        self.about.len() + self.text.len() + OVERHEAD
    }
}

impl EventLog {
    pub fn new(log: NodeLog) -> Self {
        Self {
            parts: Mutex::default(),
            log,
        }
    }

    /// Adds an event, and writes its text to the node's own log if the level of `area` allows it.
    pub fn log(&self, level: LogLevel, area: LogArea, event: Event) {
        self.log.write(level, area, &event.text);
        self.add(event);
    }

    /// Adds an event to the event log, and evicts the oldest events of its kind if there is no
    /// room.
    pub fn add(&self, mut event: Event) {
        if let Some((end, _)) = event.text.char_indices().nth(TEXT_MAX) {
            event.text.truncate(end);
            event.text.push('…');
        }

        let mut parts = self.parts();

        // Ids begin with the time, so that those of a restarted node are new.
        let micros = unix_time(event.at).as_micros();
        parts.last_id = (parts.last_id + 1).max(u64::try_from(micros).unwrap_or_default());

        let id = parts.last_id;
        let part = &mut parts.by_kind[event.kind as usize];
        part.bytes += event.bytes();
        part.events.push_back((id, event));
        while part.events.len() > EVENTS_MAX || part.bytes > BYTES_MAX {
            let Some((_, oldest)) = part.events.pop_front() else {
                break;
            };
            part.bytes -= oldest.bytes();
            part.forgotten = part.forgotten.max(Some(oldest.at));
        }
    }

    /// All events with their ids, by kind.
    pub fn all(&self) -> Vec<(u64, Event)> {
        self.parts()
            .by_kind
            .iter()
            .flat_map(|part| part.events.iter().cloned())
            .collect()
    }

    /// Returns the last event up to this time that says one of `what`.
    pub fn last_of(&self, kind: EventKind, what: &[&str], until: SystemTime) -> Option<Event> {
        let parts = self.parts();
        let mut newest_first = parts.by_kind[kind as usize]
            .events
            .iter()
            .rev()
            .map(|(_, event)| event);
        newest_first
            .find(|event| what.contains(&event.what) && event.at <= until)
            .cloned()
    }

    /// Returns the kinds of which events were evicted, each with the time of the last evicted one.
    pub fn forgotten(&self) -> Vec<(EventKind, SystemTime)> {
        let parts = self.parts();
        EventKind::VARIANTS
            .iter()
            .copied()
            .zip(&parts.by_kind)
            .filter_map(|(kind, part)| Some((kind, part.forgotten?)))
            .collect()
    }

    fn parts(&self) -> MutexGuard<'_, Parts> {
        lock(&self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use std::time::UNIX_EPOCH;

    fn event(kind: EventKind, second: u64, text: &str) -> Event {
        Event::new(
            kind,
            "happened",
            "x",
            text,
            UNIX_EPOCH + Duration::from_secs(second),
        )
    }

    #[test]
    fn many_events_of_one_kind_leave_the_others_alone() {
        let log = EventLog::default();
        log.add(event(EventKind::Config, 1, "reloaded"));
        for second in 2..5_000 {
            log.add(event(EventKind::Endpoint, second, "ejected"));
        }

        let all = log.all();
        assert_eq!(
            all.iter()
                .filter(|(_, event)| event.kind == EventKind::Config)
                .count(),
            1
        );
        assert_eq!(
            all.len(),
            1 + log.parts().by_kind[EventKind::Endpoint as usize]
                .events
                .len()
        );
        assert_eq!(
            all.last().map(|(_, event)| event.at),
            Some(UNIX_EPOCH + Duration::from_secs(4_999))
        );

        let oldest = all
            .iter()
            .find(|(_, event)| event.kind == EventKind::Endpoint)
            .map(|(_, event)| event.at)
            .expect("it has some");
        assert_eq!(
            log.forgotten(),
            [(EventKind::Endpoint, oldest - Duration::from_secs(1))]
        );
    }

    #[test]
    fn the_memory_is_bounded_by_number_and_bytes() {
        let log = EventLog::default();
        for second in 0..3_000 {
            log.add(event(EventKind::Node, second, ""));
            log.add(event(EventKind::Member, second, &"é".repeat(100_000)));
        }

        let parts = log.parts();
        assert_eq!(
            parts.by_kind[EventKind::Node as usize].events.len(),
            EVENTS_MAX
        );

        let long = &parts.by_kind[EventKind::Member as usize];
        assert!(
            long.bytes <= BYTES_MAX && long.events.len() > 50,
            "{} in {}",
            long.events.len(),
            long.bytes
        );
        assert_eq!(
            long.bytes,
            long.events
                .iter()
                .map(|(_, event)| event.bytes())
                .sum::<usize>()
        );
    }

    #[test]
    fn ids_only_rise_even_if_the_clock_is_set_back() {
        let log = EventLog::default();
        for second in [5, 3, 3, 9] {
            log.add(event(EventKind::Node, second, ""));
        }
        let ids: Vec<u64> = log.all().into_iter().map(|(id, _)| id).collect();
        assert_eq!(ids, [5_000_000, 5_000_001, 5_000_002, 9_000_000]);
    }

    #[test]
    fn a_kind_is_found_by_its_name() {
        assert!(
            EventKind::VARIANTS
                .iter()
                .enumerate()
                .all(|(at, kind)| *kind as usize == at
                    && EventKind::from_name(kind.name()) == Some(*kind))
        );
        assert_eq!(EventKind::from_name("breaker"), None);
    }
}
