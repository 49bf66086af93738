//! Keeps a node out of an endless crash loop caused by a configuration. Trying a change on one node
//! first does not catch crashes that come late or only with rare requests.
//!
//! The node records on disk which configuration it is about to load, and marks it as known good
//! once it has run for [`GOOD_AFTER`]. After [`UNCLEAN_ENDS_MAX`] crashes before that, the node
//! starts with an earlier configuration, and tries the current one again from time to time.

use super::BlobId;
use crate::backoff::backoff;
use serde::{Deserialize, Serialize};
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

pub const GOOD_AFTER: Duration = Duration::from_secs(10 * 60);
const UNCLEAN_ENDS_MAX: u32 = 3;

/// The shortest wait before the node retries the current configuration after crashing with it.
const RETRY_MIN: Duration = Duration::from_secs(2 * 60);
/// The longest wait before the node retries the current configuration after crashing with it.
const RETRY_MAX: Duration = Duration::from_secs(2 * 60 * 60);

/// Limits how many configurations wait to be marked as known good, and so have to be kept. If the
/// node serves new ones more often than this interval, only some of them are tracked.
const CANDIDATE_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks which configurations a node has survived or crashed with. Each is named by the hash of
/// its document list.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CrashGuard {
    pub good: Option<BlobId>,
    /// The configuration that the node served last, not counting changes on trial and earlier
    /// configurations that it fell back to after crashes.
    pub last: Option<BlobId>,
    /// The configuration that was loaded last, which is the suspect after a crash.
    pub attempt: Option<BlobId>,
    /// The configuration that a crash would be blamed on now: the current one, the earlier one that
    /// the node has fallen back to, or neither.
    at_risk: Option<Risk>,
    unclean_ends: u32,
    /// How often the node has also crashed with the earlier configuration to which it fell back.
    failed_fallbacks: u32,
    /// The configurations that have not run long enough to be marked as known good, each with the
    /// time when the node began to serve it.
    #[serde(skip)]
    candidates: VecDeque<(Instant, BlobId)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Risk {
    Current,
    Fallback,
}

/// Which configuration a node starts with, depending on its earlier crashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartChoice {
    Current,
    /// The node starts with the last configuration that is known to run without a crash, or else
    /// with the one before the latest change.
    Fallback,
    /// The node starts without any configuration documents, so that at least the admin API and the
    /// connections to peers come up.
    Nothing,
}

impl CrashGuard {
    /// Counts a crash of the previous run, if there was one, and chooses the configuration to start
    /// with.
    pub fn start(&mut self) -> StartChoice {
        match self.at_risk.take() {
            Some(Risk::Current) => self.unclean_ends = self.unclean_ends.saturating_add(1),
            Some(Risk::Fallback) => self.failed_fallbacks = self.failed_fallbacks.saturating_add(1),
            None => {}
        }

        match (self.unclean_ends, self.failed_fallbacks) {
            (..UNCLEAN_ENDS_MAX, _) => StartChoice::Current,
            (_, ..UNCLEAN_ENDS_MAX) => StartChoice::Fallback,
            _ => StartChoice::Nothing,
        }
    }

    pub fn unclean_ends(&self) -> u32 {
        self.unclean_ends
    }

    /// Whether the node has also crashed with the fallback configuration.
    pub fn has_failed_fallback(&self) -> bool {
        self.failed_fallbacks > 0
    }

    /// Returns the wait before the current configuration is tried again. It is random, so that
    /// nodes that crashed together do not retry together.
    pub fn retry_delay(&self, random_bits: u64) -> Duration {
        backoff(
            self.unclean_ends.saturating_sub(UNCLEAN_ENDS_MAX) + 1,
            random_bits,
            RETRY_MIN,
            RETRY_MAX,
        )
    }

    /// Records the configuration that is about to be loaded, so that a crash is blamed on it. This
    /// `CrashGuard` has to be written to disk before the configuration is loaded.
    pub fn before_loading(&mut self, list: BlobId) {
        (self.attempt, self.at_risk) = (Some(list), Some(Risk::Current));
    }

    pub fn before_fallback(&mut self) {
        self.at_risk = Some(Risk::Fallback);
    }

    /// Stops blaming crashes on the cluster's configuration. Called when the node stops, serves an
    /// earlier configuration instead, or loads a proposed change (a draft).
    pub fn suspend(&mut self) {
        self.at_risk = None;
    }

    /// Blames crashes on the current configuration again, unless all served configurations are
    /// known to be good. Called when the node is back at the configuration that it served last.
    pub fn resume(&mut self) {
        self.at_risk = (!self.candidates.is_empty()).then_some(Risk::Current);
    }

    pub fn serves(&mut self, list: BlobId, now: Instant) {
        if self
            .candidates
            .back()
            .is_none_or(|(_, newest)| *newest != list)
        {
            if let [.., (before, _), (newest, _)] = self.candidates.make_contiguous()
                && newest.saturating_duration_since(*before) < CANDIDATE_INTERVAL
                && now.saturating_duration_since(*newest) < CANDIDATE_INTERVAL
            {
                self.candidates.pop_back();
            }

            self.candidates.push_back((now, list));
        }

        (self.last, self.attempt, self.at_risk) = (Some(list), Some(list), Some(Risk::Current));
    }

    /// Returns when the next configuration will have run long enough for [`CrashGuard::advance`] to
    /// mark it as known good.
    pub fn deadline(&self) -> Option<Instant> {
        self.candidates
            .front()
            .map(|(since, _)| *since + GOOD_AFTER)
    }

    /// Marks as known good the configurations that the node has served for `GOOD_AFTER` without a
    /// crash, and resets the crash counts if there are any.
    pub fn advance(&mut self, now: Instant) {
        while self.deadline().is_some_and(|deadline| deadline <= now) {
            self.good = self.candidates.pop_front().map(|(_, list)| list);
            (self.unclean_ends, self.failed_fallbacks) = (0, 0);
            if self.candidates.is_empty() {
                self.at_risk = None;
            }
        }
    }

    /// Returns the hashes of the configurations that the crash guard refers to, whose stored data
    /// has to be kept.
    pub(super) fn lists(&self) -> impl Iterator<Item = BlobId> {
        [self.good, self.last, self.attempt]
            .into_iter()
            .flatten()
            .chain(self.candidates.iter().map(|(_, list)| *list))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant will do")]
mod tests {
    use super::*;

    fn restarted(guard: &mut CrashGuard) -> StartChoice {
        *guard = serde_json::from_slice(&serde_json::to_vec(guard).expect("JSON"))
            .expect("what was stored");
        guard.start()
    }

    #[test]
    fn three_early_crashes_lead_to_the_last_good_configuration_and_three_more_to_none() {
        let now = Instant::now();
        let good = BlobId::from_bytes(b"good");
        let bad = BlobId::from_bytes(b"bad");
        let mut guard = CrashGuard::default();
        guard.serves(good, now);
        guard.advance(now + GOOD_AFTER);
        assert_eq!(restarted(&mut guard), StartChoice::Current);

        for expected in [
            StartChoice::Current,
            StartChoice::Current,
            StartChoice::Fallback,
        ] {
            guard.before_loading(bad);
            guard.serves(bad, now);
            guard.advance(now + GOOD_AFTER / 2);
            assert_eq!((restarted(&mut guard), guard.good), (expected, Some(good)));
        }

        for expected in [
            StartChoice::Fallback,
            StartChoice::Fallback,
            StartChoice::Nothing,
        ] {
            guard.before_fallback();
            assert_eq!(restarted(&mut guard), expected);
        }

        guard.serves(good, now);
        guard.advance(now + GOOD_AFTER);
        assert_eq!(
            restarted(&mut guard),
            StartChoice::Current,
            "ten good minutes clear the count"
        );
    }

    #[test]
    fn clean_ends_and_ends_in_a_trial_do_not_count() {
        let mut guard = CrashGuard::default();
        for _ in 0..10 {
            guard.serves(BlobId::from_bytes(b"a"), Instant::now());
            guard.suspend();
            assert_eq!(restarted(&mut guard), StartChoice::Current);
        }
    }

    #[test]
    fn with_a_change_every_second_a_recent_one_is_good_and_few_are_kept() {
        let start = Instant::now();
        let mut guard = CrashGuard::default();
        let list = |second: u64| BlobId::from_bytes(&second.to_le_bytes());
        for second in 0..3_600 {
            let now = start + Duration::from_secs(second);
            guard.serves(list(second), now);
            guard.advance(now);
            assert!(guard.lists().count() <= 15);
        }

        assert!((2_900..3_000).any(|second| guard.good == Some(list(second))));
    }
}
