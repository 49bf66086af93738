//! Counts an endpoint's requests and failures within a time window for the circuit breaker, packed
//! into one 64-bit word.
//!
//! Windows do not slide: each begins with the first outcome after the previous one has ended.
//! Failures on both sides of a boundary are therefore judged separately. At worst this delays the
//! opening of the breaker by the least number of requests that it needs.

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ErrorWindow(pub(super) u64);

/// The number of bits that hold the start of the circuit breaker's error ratio window, in units of
/// 64 ms. It wraps around after twelve days.
const STAMP_BITS: u32 = 24;
const COUNT_BITS: u32 = 20;
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;

impl ErrorWindow {
    pub(super) fn total(self) -> u32 {
        (self.0 >> COUNT_BITS & COUNT_MAX) as u32
    }

    pub(super) fn failed(self) -> u32 {
        (self.0 & COUNT_MAX) as u32
    }

    /// Removes one successful request from the circuit breaker's counts; `None` if the time window
    /// has none.
    pub(super) fn without_success(self) -> Option<Self> {
        (self.total() > self.failed()).then(|| Self(self.0 - (1 << COUNT_BITS)))
    }

    /// Counts an outcome at `now`, in milliseconds, for windows of `length` milliseconds. When the
    /// counter is full, both counts are halved, which keeps their ratio.
    pub(super) fn with_outcome(self, failed: bool, now: u32, length: u32) -> Self {
        let tick = now >> 6 & ((1 << STAMP_BITS) - 1);
        let started = (self.0 >> (2 * COUNT_BITS)) as u32;
        let passed = tick.wrapping_sub(started) & ((1 << STAMP_BITS) - 1);
        let fresh = self.total() == 0 || passed >= (length >> 6).max(1);
        let (started, total, failures) = match self.total() {
            _ if fresh => (tick, 0, 0),
            total if u64::from(total) == COUNT_MAX => (started, total / 2, self.failed() / 2),
            total => (started, total, self.failed()),
        };

        let (total, failures) = (
            u64::from(total + 1),
            u64::from(failures + u32::from(failed)),
        );
        Self(u64::from(started) << (2 * COUNT_BITS) | total << COUNT_BITS | failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each event is `at.` for a success or `at!` for a failure. Expected is `failed/total` after
    /// each.
    fn check(length: u32, events: &str, expected: &str) {
        let mut window = ErrorWindow::default();
        let shown: Vec<String> = events
            .split(' ')
            .map(|event| {
                let failed = event.ends_with('!');
                let at = event
                    .trim_end_matches(['!', '.'])
                    .parse()
                    .expect("milliseconds");
                window = window.with_outcome(failed, at, length);
                format!("{}/{}", window.failed(), window.total())
            })
            .collect();
        assert_eq!(shown.join(" "), expected, "{events}");
    }

    #[test]
    fn a_window_counts_until_it_is_over() {
        check(1_000, "0. 100! 900! 1100. 1200!", "0/1 1/2 2/3 0/1 1/2");
    }

    #[test]
    fn a_window_begins_with_its_first_outcome() {
        check(1_000, "900! 1800! 1900!", "1/1 2/2 1/1");
        check(1_000, "4294967290! 4294967295!", "1/1 2/2");
    }

    #[test]
    fn full_counts_keep_their_share() {
        let full = (0..=COUNT_MAX).fold(ErrorWindow::default(), |window, at| {
            window.with_outcome(at % 4 == 0, 1, 10_000)
        });
        assert!(full.total() > 500_000 && full.total() < 600_000);
        assert!((f64::from(full.failed()) / f64::from(full.total()) - 0.25).abs() < 0.001);
    }
}
