//! The level of a key's shared bucket, with a margin for reports that are on their way.
//!
//! A report is charged when it arrives, although its tokens were used earlier. If the bucket was
//! full in between, it has discarded tokens that one central bucket would have gained. This bucket
//! therefore fills beyond the burst, by what it gains while a report can be late. That equals
//! charging each report to the earliest time at which its tokens can have been used, so the level
//! is never below that of a central bucket.
//!
//! An empty bucket is then evidence that the key is over its limit.

use std::time::{Duration, Instant};

/// A key counts as over its limit for this long after its bucket was empty.
const EVIDENCE_LASTS: Duration = Duration::from_secs(2);

/// After a delay, the reports that were held up arrive within this time.
const BACKLOG_LASTS: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct BucketLevel {
    /// Tokens in the bucket, with the margin; negative if it is in debt.
    pub(super) tokens: f64,
    /// The part of `tokens` that a bucket without a margin would have discarded.
    margin: f64,
    /// The longest recent delay of reports, and until when it counts.
    delay: Duration,
    delay_until: Instant,
    emptied_at: Option<Instant>,
}

impl BucketLevel {
    pub(super) fn full(burst: f64, now: Instant) -> Self {
        Self {
            tokens: burst,
            margin: 0.0,
            delay: Duration::ZERO,
            delay_until: now,
            emptied_at: None,
        }
    }

    /// Returns the tokens without the margin. Only evidence makes the result negative.
    pub(super) fn without_margin(&self) -> f64 {
        (self.tokens - self.margin).max(self.tokens.min(0.0))
    }

    /// How long ago the tokens of the next reports may have been used, in seconds.
    pub(super) fn delay(&self) -> f64 {
        self.delay.as_secs_f64()
    }

    /// Notes that reports may be late by `delay` now.
    pub(super) fn note_delay(&mut self, delay: Duration, now: Instant) {
        if delay >= self.delay || now >= self.delay_until {
            self.delay = delay;
            self.delay_until = now + BACKLOG_LASTS;
        }
    }

    pub(super) fn add_margin(&mut self, tokens: f64) {
        self.tokens += tokens;
        self.margin += tokens;
    }

    /// Discards the tokens beyond `capacity`, except for a margin of up to `margin_max`.
    pub(super) fn discard_beyond(&mut self, capacity: f64, margin_max: f64) {
        let within = (self.tokens - self.margin).min(capacity);
        self.tokens = self.tokens.min(capacity + margin_max);
        self.margin = (self.tokens - within).max(0.0);
    }

    /// Lowers the bucket to what another node has had in its own, plus `margin` for the time since.
    /// Returns by how much.
    pub(super) fn lower_to(&mut self, tokens: f64, margin: f64) -> f64 {
        let lowered = (self.tokens - tokens - margin).max(0.0);
        if lowered > 0.0 {
            self.tokens = tokens + margin;
            self.margin = margin;
        }
        lowered
    }

    pub(super) fn scale(&mut self, factor: f64) {
        self.tokens *= factor;
        self.margin *= factor;
    }

    /// Takes the margin back. What the key has used of it becomes a debt.
    pub(super) fn remove_margin(&mut self) {
        self.tokens -= self.margin;
        self.margin = 0.0;
    }

    /// Notes evidence that the key is over its limit.
    pub(super) fn mark_emptied(&mut self, now: Instant) {
        self.emptied_at = Some(now);
    }

    pub(super) fn forget_emptied(&mut self) {
        self.emptied_at = None;
    }

    pub(super) fn was_emptied_lately(&self, now: Instant) -> bool {
        self.emptied_at.is_some_and(|at| now < at + EVIDENCE_LASTS)
    }
}
