//! Records the requests that a simulated cluster admitted, and those that a single ideal token
//! bucket for all nodes would have admitted.

use config::Rate;
use std::time::Duration;

/// One bucket for each caller, without any delay.
pub(crate) struct IdealBuckets {
    rate: f64,
    burst: f64,
    /// Tokens in each bucket, and the time for which this holds.
    levels: Vec<(f64, Duration)>,
}

/// The admissions and messages of a run.
#[derive(Default)]
pub(crate) struct AdmissionLog {
    admitted: TokenTimes,
    ideal: TokenTimes,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// The time of each admitted token in milliseconds, in order.
#[derive(Default)]
struct TokenTimes(Vec<u64>);

impl IdealBuckets {
    pub(crate) fn new(rate: Rate, burst: u64, callers: usize) -> Self {
        Self {
            rate: rate.per_second(),
            burst: burst as f64,
            levels: vec![(burst as f64, Duration::ZERO); callers],
        }
    }

    /// Changes rate and burst. Each bucket stays as full as it was, in proportion.
    pub(super) fn change_rate(&mut self, rate: Rate, burst: u64) {
        let part = burst as f64 / self.burst;
        self.levels.iter_mut().for_each(|(level, _)| *level *= part);
        (self.rate, self.burst) = (rate.per_second(), burst as f64);
    }

    /// Takes a token if there is one. Returns whether it did, and how long the bucket takes to be
    /// full.
    pub(crate) fn take(&mut self, caller: usize, now: Duration) -> (bool, Duration) {
        let (level, at) = &mut self.levels[caller];
        *level = (*level + (now - *at).as_secs_f64() * self.rate).min(self.burst);
        *at = now;
        let granted = *level >= 1.0;
        if granted {
            *level -= 1.0;
        }

        (
            granted,
            Duration::from_secs_f64((self.burst - *level) / self.rate),
        )
    }
}

impl TokenTimes {
    fn count(&mut self, now: Duration) {
        self.0.push(now.as_millis() as u64);
    }

    /// Number of tokens before this time.
    fn before(&self, millis: u64) -> usize {
        self.0.partition_point(|token| *token < millis)
    }

    /// Number of tokens between two times in seconds.
    fn between(&self, from: f64, to: f64) -> f64 {
        (self.before(millis(to)) - self.before(millis(from))) as f64
    }
}

fn millis(seconds: f64) -> u64 {
    (seconds * 1_000.0) as u64
}

impl AdmissionLog {
    pub(super) fn admit(&mut self, now: Duration) {
        self.admitted.count(now);
    }

    pub(super) fn admit_ideally(&mut self, now: Duration) {
        self.ideal.count(now);
    }

    /// Tokens admitted between two times in seconds.
    pub(crate) fn admitted(&self, from: f64, to: f64) -> f64 {
        self.admitted.between(from, to)
    }

    pub(crate) fn ideal(&self, from: f64, to: f64) -> f64 {
        self.ideal.between(from, to)
    }

    /// The least and the greatest number of tokens in any window of `span` seconds between `from`
    /// and `to`.
    pub(crate) fn windows(&self, span: f64, from: f64, to: f64) -> (f64, f64) {
        let tokens = &self.admitted.0;
        let (span, from) = (millis(span), millis(from));
        let to = millis(to).min(tokens.last().map_or(0, |last| last + 1));
        if to < from + span {
            return (f64::NAN, f64::NAN);
        }

        let (mut first, mut next) = (
            self.admitted.before(from),
            self.admitted.before(from + span),
        );
        let (mut least, mut most) = (next - first, next - first);
        for end in from + span + 1..=to {
            next += tokens[next..]
                .iter()
                .take_while(|token| **token < end)
                .count();

            first += tokens[first..]
                .iter()
                .take_while(|token| **token < end - span)
                .count();
            least = least.min(next - first);
            most = most.max(next - first);
        }

        (least as f64, most as f64)
    }
}
