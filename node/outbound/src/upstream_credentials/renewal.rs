//! Decides when an access token is fetched, and how long it is used.
//!
//! A token is renewed after about three quarters of its lifetime. If the renewal fails, the token
//! stays in use until it expires, and the fetch is retried with increasing backoff. If an endpoint
//! refuses the token, it is renewed early, unless fetches are currently failing.

use cluster::backoff::backoff;
use std::time::{Duration, Instant};

/// The shortest time between two fetches of an access token. Azure's metadata service requires this
/// interval.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The longest backoff between failing fetches of an access token.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The longest time between two failing fetches while there is no access token, or soon will be
/// none.
const RETRY_MAX_URGENT: Duration = Duration::from_secs(15);

/// The longest `Retry-After` of a token endpoint that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// The shortest time between two fetches of an access token that are caused by endpoints refusing
/// it. A new token may be refused as well.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// The renewal schedule of an access token: its lifetime and the time of the next fetch. There is
/// one fetch at a time.
#[derive(Clone, Debug)]
pub(super) struct TokenRenewal {
    token: Option<TokenLife>,
    fetch_at: Instant,
    /// The number of consecutive failures to fetch an access token.
    failures: u32,
    /// When a fetch was last triggered by an endpoint refusing the access token.
    refused_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct TokenLife {
    pub(super) fetched: Instant,
    pub(super) ends: Instant,
}

/// When a failed fetch of an access token can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RetryAdvice {
    /// Retry the token request soon, because the cause of its failure is likely to pass.
    Soon,
    /// Retry at long intervals: the token request itself was refused, and only a change of settings
    /// somewhere will help.
    Seldom,
    /// Retry the token request only after this time, which the server has given in `Retry-After`.
    After(Duration),
}

impl TokenRenewal {
    /// Starts without a token, with the first fetch due at once.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            token: None,
            fetch_at: now,
            failures: 0,
            refused_at: None,
        }
    }

    pub(super) fn fetch_at(&self) -> Instant {
        self.fetch_at
    }

    /// Returns the validity period of the current access token, or `None` if there is none or it
    /// has expired.
    pub(super) fn current(&self, now: Instant) -> Option<TokenLife> {
        self.token.filter(|token| now < token.ends)
    }

    /// Records a token that was requested at `asked` and is valid for `lifetime`, and schedules its
    /// renewal at 70 to 80% of that. `random` spreads the renewals of several nodes.
    pub(super) fn fetched(
        &mut self,
        asked: Instant,
        lifetime: Duration,
        now: Instant,
        random: u64,
    ) {
        self.token = Some(TokenLife {
            fetched: now,
            ends: asked + lifetime,
        });
        self.failures = 0;
        let share = 0.7 + 0.1 * (random as f64 / u64::MAX as f64);
        self.fetch_at = (asked + lifetime.mul_f64(share)).max(now + FETCH_INTERVAL_MIN);
    }

    pub(super) fn failed(&mut self, advice: RetryAdvice, now: Instant, random: u64) {
        self.failures = self.failures.saturating_add(1);
        let is_urgent = self.current(now + RETRY_MAX).is_none();
        let wait = backoff(
            self.failures,
            random,
            FETCH_INTERVAL_MIN,
            if is_urgent {
                RETRY_MAX_URGENT
            } else {
                RETRY_MAX
            },
        );

        self.fetch_at = now
            + match advice {
                RetryAdvice::Soon => wait,
                RetryAdvice::Seldom => RETRY_MAX,
                RetryAdvice::After(least) => wait.max(least.min(RETRY_AFTER_MAX)),
            };
    }

    /// Records that an endpoint has refused the access token. Returns whether this triggers an
    /// early fetch of a new token.
    pub(super) fn refused(&mut self, now: Instant) -> bool {
        let is_recent = self
            .refused_at
            .is_some_and(|at| now.saturating_duration_since(at) < REFUSAL_INTERVAL);
        let is_due = !is_recent && self.failures == 0 && self.fetch_at > now;
        if is_due {
            (self.refused_at, self.fetch_at) = (Some(now), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn any_instant() -> Instant {
        Instant::now()
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn with_token(start: Instant) -> TokenRenewal {
        let mut renewal = TokenRenewal::new(start);
        renewal.fetched(start, HOUR, start, 0);
        renewal
    }

    #[test]
    fn a_token_is_renewed_before_it_ends() {
        let start = any_instant();
        let mut renewal = TokenRenewal::new(start);
        assert_eq!(renewal.fetch_at(), start);

        for random in [0, u64::MAX / 2, u64::MAX] {
            renewal.fetched(start, HOUR, start + seconds(2), random);
            let after = renewal.fetch_at() - start;
            assert!(
                (HOUR.mul_f64(0.7)..=HOUR.mul_f64(0.8)).contains(&after),
                "{after:?}"
            );
        }

        assert!(renewal.current(start + HOUR - seconds(1)).is_some());
        assert!(
            renewal.current(start + HOUR).is_none(),
            "the life of a token begins when it is asked for"
        );
    }

    #[test]
    fn a_token_that_soon_ends_is_not_fetched_all_the_time() {
        let start = any_instant();
        let mut renewal = TokenRenewal::new(start);
        renewal.fetched(start, Duration::from_millis(100), start, 0);
        assert_eq!(renewal.fetch_at(), start + seconds(1));
    }

    #[test]
    fn a_failed_renewal_keeps_the_token_and_is_repeated_at_growing_distances() {
        let mut renewal = with_token(any_instant());
        assert_eq!(waits(&mut renewal), [2, 4, 8, 16, 32, 60, 60]);
        assert!(renewal.current(renewal.fetch_at()).is_some());
    }

    #[test]
    fn attempts_are_closer_while_there_is_no_token() {
        assert_eq!(
            waits(&mut TokenRenewal::new(any_instant())),
            [2, 4, 8, 15, 15, 15, 15]
        );
    }

    /// Records seven failed fetches in a row, and returns the backoff after each, in seconds.
    fn waits(renewal: &mut TokenRenewal) -> [u64; 7] {
        std::array::from_fn(|_| {
            let now = renewal.fetch_at();
            renewal.failed(RetryAdvice::Soon, now, u64::MAX);
            (renewal.fetch_at() - now).as_secs_f64().round() as u64
        })
    }

    #[test]
    fn a_refused_request_is_seldom_repeated_and_retry_after_is_kept() {
        let start = any_instant();
        let check = |advice, expected| {
            let mut renewal = TokenRenewal::new(start);
            renewal.failed(advice, start, 0);
            assert_eq!(renewal.fetch_at(), start + expected, "{advice:?}");
        };

        check(RetryAdvice::Soon, seconds(1));
        check(RetryAdvice::Seldom, seconds(60));
        check(RetryAdvice::After(seconds(20)), seconds(20));
        check(RetryAdvice::After(seconds(100_000)), seconds(300));
    }

    #[test]
    fn an_endpoint_that_refuses_the_token_has_it_renewed_once_in_ten_seconds() {
        let start = any_instant();
        let mut renewal = with_token(start);
        let now = start + seconds(60);
        assert!(renewal.refused(now));
        assert_eq!(renewal.fetch_at(), now);
        assert!(!renewal.refused(now), "the fetch is due already");

        renewal.fetched(now, HOUR, now + seconds(1), 0);
        assert!(!renewal.refused(now + seconds(9)));
        assert!(renewal.refused(now + seconds(10)));
    }

    #[test]
    fn a_refusal_does_not_hurry_fetches_that_fail() {
        let start = any_instant();
        let mut renewal = with_token(start);
        renewal.failed(RetryAdvice::Seldom, start, 0);
        assert!(!renewal.refused(start + seconds(1)));
    }
}
