//! Decides what this node reports about one concurrency limit key and when, and how long it keeps
//! to the share that the node owning the key last granted.

use crate::limiter::slots::{SlotCounter, SlotSample};
use cluster::limits::slot_account::{REPEAT_INTERVAL, SlotGrant, SlotReport, UNRESTRICTED};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a granted share of a concurrency limit stays valid without renewal: long enough for
/// another member to take over if the node that owns the key dies.
const GRANT_KEPT_FOR: Duration = Duration::from_secs(6);

/// The length of a counting window. Recent demand is measured over the current window and the one
/// before it.
const WINDOW: Duration = Duration::from_millis(200);

pub(super) struct ReportedKey {
    counter: Arc<SlotCounter>,
    owner: u64,
    grant: SlotGrant,
    granted_at: Instant,
    sample: SlotSample,
    windows: [WindowCounts; 2],
    window_ends: Instant,
    /// The last report to the node that owns the concurrency limit key, without its request counts.
    /// `reported_at` is when it was sent, or `None` if the current owner has not been sent one.
    reported: SlotReport,
    reported_at: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct WindowCounts {
    wanted_max: u32,
    ended: u32,
}

impl ReportedKey {
    pub(super) fn new(counter: Arc<SlotCounter>, owner: u64, now: Instant) -> Self {
        let sample = counter.sample();
        Self {
            counter,
            owner,
            grant: SlotGrant::default(),
            granted_at: now,
            // Only the requests in flight are new to the owner.
            sample: SlotSample {
                held: 0,
                admitted: sample.admitted.wrapping_sub(sample.held),
                ..sample
            },
            windows: Default::default(),
            window_ends: now + WINDOW,
            reported: SlotReport::default(),
            reported_at: None,
        }
    }

    pub(super) fn owner(&self) -> u64 {
        self.owner
    }

    /// Sets the node that owns (coordinates) this concurrency limit key. This node's share of the
    /// limit stays in force, and is reported to the new owner.
    pub(super) fn set_owner(&mut self, owner: u64) {
        if std::mem::replace(&mut self.owner, owner) != owner {
            (self.grant.number, self.reported_at) = (0, None);
        }
    }

    pub(super) fn apply(&mut self, grant: SlotGrant, now: Instant) {
        (self.grant, self.granted_at) = (grant, now);
        self.counter.set_share(grant.share);
    }

    /// Samples a concurrency limit key's counter. Returns a usage report for the node that owns the
    /// key if something has changed, or if the last report has to be repeated.
    pub(super) fn report(&mut self, now: Instant) -> Option<SlotReport> {
        if now >= self.granted_at + GRANT_KEPT_FOR {
            self.apply(SlotGrant::default(), now);
        }

        let (sample, refused) = (self.counter.sample(), self.counter.take_refused());
        let before = std::mem::replace(&mut self.sample, sample);
        let SlotSample { limit, held, .. } = sample;
        let admitted = sample.admitted.wrapping_sub(before.admitted);
        if now >= self.window_ends {
            (self.windows, self.window_ends) =
                ([WindowCounts::default(), self.windows[0]], now + WINDOW);
        }

        let [current, previous] = &mut self.windows;
        current.wanted_max = current
            .wanted_max
            .max(held.saturating_add(refused).max(admitted.min(1)));
        current.ended = current
            .ended
            .saturating_add(before.held.wrapping_add(admitted).wrapping_sub(held));

        // As many requests as have ended lately may end before other nodes learn of them.
        let lasting = held.saturating_sub(current.ended.saturating_add(previous.ended));
        let wanted = current.wanted_max.max(previous.wanted_max);
        let state = SlotReport {
            limit,
            held,
            lasting,
            wanted,
            admitted: 0,
            refused: 0,
            grant: self.grant,
        };

        let is_news = wanted > 0
            || self.reported.wanted > 0
            || self.grant.is_divided
            || self.reported.grant.is_divided;

        // Half of the interval, because idle keys are looked at only once in each.
        let is_repeated = self
            .reported_at
            .is_none_or(|at| now >= at + REPEAT_INTERVAL / 2);
        (is_news && (is_repeated || state != self.reported || admitted > 0 || refused > 0)).then(
            || {
                (self.reported, self.reported_at) = (state, Some(now));
                SlotReport {
                    admitted,
                    refused,
                    ..state
                }
            },
        )
    }

    /// Whether the usage report for this concurrency limit key will change without new requests,
    /// because its recent demand has yet to expire.
    pub(super) fn is_changing(&self) -> bool {
        self.windows
            .iter()
            .any(|window| window.ended > 0 || window.wanted_max > self.sample.held)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reported.wanted == 0 && self.grant.share == UNRESTRICTED
    }
}

/// Lifts this node's granted share of the concurrency limit from the key's counter, because a key
/// that is no longer reported to its owning node gets no further grants.
impl Drop for ReportedKey {
    fn drop(&mut self) {
        self.counter.set_share(UNRESTRICTED);
    }
}
