//! Decides which queued message is delivered next, and when. The oldest goes first, messages of one
//! group are delivered one at a time, failed deliveries are retried later, and delivery pauses
//! while the service is down.
//!
//! It knows only the first messages of a queue, so its memory does not depend on the backlog.
//! `request/delivery/deliverer.rs` carries out the deliveries.

#[cfg(test)]
mod tests;

use crate::{
    files::Progress,
    log::{Position, Record},
    message::{Envelope, Message},
};
use bytes::Bytes;
use cluster::backoff::backoff;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    num::NonZeroU64,
    time::{Duration, Instant, SystemTime},
};

/// The most queued messages that are tracked in memory, such as those that wait for a retry or for
/// their group. No more are read beyond it.
const KNOWN_MAX: usize = 10_000;

/// More messages are read from the queue's files when fewer than this number are ready for
/// delivery.
const READY_MIN: usize = 256;

/// The most bytes of messages that are kept in memory. Other messages are read again when their
/// turn comes.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// The most messages from a broker that a node holds in addition to the `at_once` that it may
/// deliver concurrently. The next two constants limit their total bytes, and how many are requested
/// at once.
const HELD_MAX: usize = 1_000;
const HELD_BYTES_MAX: usize = 32 << 20;
const ASKED_MAX: usize = 100;

/// While a service is down, a node takes up to this many messages from the broker beyond its
/// delivery concurrency (`at_once`), to test whether the service refuses them too.
const TRIALS_MAX: usize = 10;

const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// The shortest time between trial deliveries while a service is down. The backoff grows to
/// `HOLD_MAX`, and a `Retry-After` is followed up to `RETRY_AFTER_MAX`.
const HOLD_MIN: Duration = Duration::from_millis(250);
const HOLD_MAX: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct Entry {
    pub at: Position,
    pub envelope: Envelope,
    pub failed_attempts: u8,
    /// How many deliveries of this message in a row were postponed because the service accepted no
    /// messages.
    postponed: u32,
    /// How many deliveries the queue had finished when this message was last postponed. It shows
    /// whether the service has accepted other messages since.
    finished_before: u64,
    /// The length of the message, in bytes.
    pub length: usize,
    /// The encoded queued message, if it is kept in memory. `None` if it has to be read from disk.
    pub message: Option<Bytes>,
    /// Whether the message came from a broker. Such a message cannot be read again.
    pub is_of_broker: bool,
}

/// The result of an attempt to deliver a queued message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Finished,
    /// The message needs no further handling, because it is already a dead letter, or back in its
    /// broker.
    Gone,
    /// The queued message can no longer be read from its file.
    Lost,
    /// The delivery has failed and used up an attempt.
    Failed,
    /// The service accepts no messages at present, so the delivery is retried later without using
    /// up an attempt. Holds the response's `Retry-After`.
    Postponed(Option<Duration>),
}

#[derive(Default)]
pub struct Schedule {
    ready: BTreeMap<Position, Entry>,
    delayed: BTreeMap<(Instant, Position), Entry>,
    /// For each message group with a message ready, delayed or being delivered, the later messages
    /// that wait behind it.
    groups: HashMap<NonZeroU64, VecDeque<Entry>>,
    /// The time at which each scheduled message was stored, by its position in the queue.
    stored: BTreeMap<Position, SystemTime>,
    kept_bytes: usize,
    /// The length in bytes of the largest message recently received from the broker. It decays with
    /// each smaller message.
    largest: usize,
    taken: usize,
    /// The messages that an operator has removed or moved while they were being delivered. They
    /// must not be retried.
    withdrawn: BTreeSet<Position>,
    finished: u64,
    hold: Option<Hold>,
}

/// A pause of deliveries during an outage. Nothing is delivered before `until`, and after it one
/// message at a time.
#[derive(Clone, Copy)]
struct Hold {
    until: Instant,
    trials: u32,
    /// The position of the only message that the service has turned away during this pause. `None`
    /// once it has turned away another one, too.
    only: Option<Position>,
    /// The latest time until which any postponed delivery has to wait, by the service's
    /// `Retry-After` or else by the backoff.
    asked_until: Instant,
}

impl Entry {
    fn new(at: Position, envelope: Envelope, length: usize) -> Self {
        Self {
            at,
            envelope,
            failed_attempts: 0,
            postponed: 0,
            finished_before: 0,
            length,
            message: None,
            is_of_broker: false,
        }
    }
}

impl Schedule {
    pub fn wants_more(&self) -> bool {
        self.ready.len() < READY_MIN && self.stored.len() < KNOWN_MAX
    }

    pub fn add(&mut self, record: &Record) {
        let Some(envelope) = Envelope::read(&mut &record.message[..]) else {
            return;
        };

        // Copied, because a slice would keep its whole chunk.
        let message = (self.kept_bytes + record.message.len() <= KEPT_BYTES_MAX)
            .then(|| Bytes::copy_from_slice(&record.message));
        self.insert(Entry {
            failed_attempts: record.attempts,
            message,
            ..Entry::new(record.at, envelope, record.message.len())
        });
    }

    /// Returns how many more messages to request from the broker, which withholds them from other
    /// nodes while this one has them. `at_once` is the limit on concurrent deliveries.
    pub fn wanted_of_broker(&self, at_once: usize) -> usize {
        let (ready_max, held_max) = if self.is_held() {
            (1, at_once + TRIALS_MAX)
        } else {
            (at_once.min(ASKED_MAX), at_once + HELD_MAX)
        };

        // The first message shows how large they are.
        let fitting =
            HELD_BYTES_MAX
                .saturating_sub(self.kept_bytes)
                .div_ceil(if self.largest == 0 {
                    HELD_BYTES_MAX
                } else {
                    self.largest
                });
        let room = held_max.saturating_sub(self.stored.len()).min(fitting);
        ready_max.saturating_sub(self.ready.len()).min(room)
    }

    pub fn add_of_broker(&mut self, at: Position, message: &Message) {
        let encoded = Bytes::from(message.encode());
        self.largest = encoded.len().max(self.largest - self.largest / 16);
        self.insert(Entry {
            message: Some(encoded.clone()),
            is_of_broker: true,
            ..Entry::new(at, message.envelope, encoded.len())
        });
    }

    /// Drops from the delivery schedule the messages that an operator has removed or moved to
    /// another queue.
    pub fn withdraw(&mut self, positions: Vec<Position>) {
        self.withdrawn.extend(
            positions
                .into_iter()
                .filter(|at| self.stored.contains_key(at)),
        );

        if self.withdrawn.is_empty() {
            return;
        }

        let withdrawn = &self.withdrawn;
        let mut behind = Vec::new();
        for group in self.groups.values_mut() {
            let (gone, staying): (VecDeque<_>, _) = std::mem::take(group)
                .into_iter()
                .partition(|entry| withdrawn.contains(&entry.at));
            behind.extend(gone);
            *group = staying;
        }

        let mut first: Vec<Entry> = withdrawn
            .iter()
            .filter_map(|at| self.ready.remove(at))
            .collect();

        let (gone, staying): (BTreeMap<_, _>, _) = std::mem::take(&mut self.delayed)
            .into_iter()
            .partition(|((_, at), _)| withdrawn.contains(at));
        first.extend(gone.into_values());
        self.delayed = staying;
        for group in first.iter().filter_map(|entry| entry.envelope.group) {
            self.release(group);
        }

        for entry in first.into_iter().chain(behind) {
            self.kept_bytes -= entry.message.map_or(0, |message| message.len());
            self.stored.remove(&entry.at);
            self.withdrawn.remove(&entry.at);
        }
    }

    /// Drops all messages from the schedule except those that are being delivered.
    pub fn forget_waiting(&mut self) {
        let behind: Vec<Entry> = self.groups.values_mut().flat_map(std::mem::take).collect();
        let first = std::mem::take(&mut self.ready)
            .into_values()
            .chain(std::mem::take(&mut self.delayed).into_values());
        for entry in first {
            if let Some(group) = &entry.envelope.group {
                self.groups.remove(group);
            }
            self.stored.remove(&entry.at);
        }

        for entry in behind {
            self.stored.remove(&entry.at);
        }
        self.kept_bytes = 0;
    }

    fn insert(&mut self, entry: Entry) {
        let envelope = entry.envelope;
        self.kept_bytes += entry.message.as_ref().map_or(0, Bytes::len);
        self.stored.insert(entry.at, envelope.stored);

        match envelope.group.and_then(|group| self.groups.get_mut(&group)) {
            Some(behind) => behind.push_back(entry),
            None => {
                self.groups
                    .extend(envelope.group.map(|group| (group, VecDeque::new())));
                self.ready.insert(entry.at, entry);
            }
        }
    }

    /// Returns the message that is next for delivery, which [`Schedule::take`] would return now,
    /// without taking it.
    pub fn peek(&mut self, now: Instant) -> Option<&Entry> {
        while let Some(due) = self.delayed.first_entry().filter(|due| due.key().0 <= now) {
            let entry = due.remove();
            self.ready.insert(entry.at, entry);
        }

        if self
            .hold
            .is_some_and(|hold| hold.until > now || self.taken != 0)
        {
            return None;
        }

        self.ready.values().next()
    }

    pub fn take(&mut self) -> Option<Entry> {
        let (_, entry) = self.ready.pop_first()?;
        self.kept_bytes -= entry.message.as_ref().map_or(0, Bytes::len);
        self.taken += 1;
        Some(entry)
    }

    /// Applies the outcome of a delivery attempt, and returns the change to record in the queue's
    /// files. The retry delay starts at `first_retry` and doubles with each failed attempt.
    pub fn settle(
        &mut self,
        mut entry: Entry,
        outcome: Outcome,
        first_retry: Duration,
        now: Instant,
        random_bits: u64,
    ) -> Option<Progress> {
        self.taken -= 1;
        entry.message.take_if(|_| !entry.is_of_broker);

        // A request that began before the hold says nothing about its end.
        let ended = self.hold.take_if(|hold| hold.until <= now);
        let (due, progress) = match if self.withdrawn.remove(&entry.at) {
            Outcome::Gone
        } else {
            outcome
        } {
            outcome @ (Outcome::Finished | Outcome::Lost | Outcome::Gone) => {
                self.finished += u64::from(outcome == Outcome::Finished);
                self.stored.remove(&entry.at);
                if let Some(group) = entry.envelope.group {
                    self.release(group);
                }

                return (outcome != Outcome::Gone).then_some(if outcome == Outcome::Lost {
                    Progress::Lost
                } else {
                    Progress::Finished
                });
            }
            Outcome::Failed => {
                (entry.failed_attempts, entry.postponed) =
                    (entry.failed_attempts.saturating_add(1), 0);
                let delay = backoff(
                    entry.failed_attempts.into(),
                    random_bits,
                    first_retry,
                    RETRY_MAX,
                );
                (
                    now + delay,
                    Some(Progress::FailedAttempts(entry.failed_attempts)),
                )
            }
            Outcome::Postponed(retry_after) => {
                let before = self.hold.or(ended.map(|hold| Hold {
                    trials: hold.trials + 1,
                    ..hold
                }));
                let (trials, only) = before.map_or((0, Some(entry.at)), |hold| {
                    (hold.trials, hold.only.filter(|only| *only == entry.at))
                });
                let wait = retry_after
                    .unwrap_or_else(|| backoff(trials, random_bits, HOLD_MIN, HOLD_MAX))
                    .clamp(HOLD_MIN, RETRY_AFTER_MAX);

                let is_alone = before.is_none()
                    && retry_after.is_some()
                    && entry.postponed > 0
                    && entry.finished_before < self.finished;
                let asked_until = before.map_or(now, |hold| hold.asked_until).max(now + wait);

                // One answer may be about its message alone, so all wait for `Retry-After` only
                // when a second one is postponed.
                let until = if only.is_some() && retry_after.is_some() {
                    now + HOLD_MIN
                } else {
                    asked_until
                };

                self.hold = (!is_alone).then_some(Hold {
                    until,
                    trials,
                    only,
                    asked_until,
                });

                (entry.postponed, entry.finished_before) = (entry.postponed + 1, self.finished);

                // Later than the others, so that a message that alone is refused does not hold up
                // the queue.
                (
                    asked_until + backoff(entry.postponed, random_bits, HOLD_MIN, HOLD_MAX),
                    None,
                )
            }
        };

        self.kept_bytes += entry.message.as_ref().map_or(0, Bytes::len);
        self.delayed.insert((due, entry.at), entry);

        progress
    }

    fn release(&mut self, group: NonZeroU64) {
        match self.groups.get_mut(&group).and_then(VecDeque::pop_front) {
            Some(next) => drop(self.ready.insert(next.at, next)),
            None => drop(self.groups.remove(&group)),
        }
    }

    /// Returns the future time at which a retry delay or a pause ends and a message can be
    /// delivered. `None` if no message waits only for that.
    pub fn next_time(&self, now: Instant) -> Option<Instant> {
        let first = if self.ready.is_empty() {
            self.delayed.keys().next()?.0
        } else {
            now
        };
        Some(self.hold.map_or(first, |hold| hold.until.max(first))).filter(|time| *time > now)
    }

    pub fn taken(&self) -> usize {
        self.taken
    }

    pub fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    pub fn oldest(&self) -> Option<SystemTime> {
        self.stored.values().next().copied()
    }
}
