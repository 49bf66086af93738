//! Decides when an issuer's keys are fetched.
//!
//! An issuer's keys (JWKS) are refreshed before they expire, and kept for a day if the issuer
//! cannot be reached. A token with an unknown key id triggers an immediate fetch, at most once a
//! second. A key id that a fetch did not find triggers no further fetch for a while.

use cluster::backoff::doubled;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The shortest time between two fetches of one issuer's keys.
pub const FETCH_INTERVAL: Duration = Duration::from_secs(1);

/// After a fetched key set (JWKS) has lacked a key id, tokens with that id trigger no further fetch
/// for this long.
const NOT_FOUND: Duration = Duration::from_secs(30);

/// The most key ids that are remembered as missing from an issuer's JWKS. With more, the oldest is
/// forgotten.
const NOT_FOUND_MAX: usize = 1_000;

/// The shortest cache lifetime of a fetched JWKS, whatever the issuer says.
const LIFETIME_MIN: Duration = Duration::from_secs(5 * 60);
/// The longest cache lifetime of a fetched JWKS, whatever the issuer says.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The lifetime of a key set whose issuer gives none.
pub const LIFETIME_DEFAULT: Duration = Duration::from_secs(60 * 60);

/// How long an issuer's cached keys may still verify JWTs after the last successful fetch of its
/// key set.
pub const STALE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The shortest wait before a failed JWKS fetch is retried.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest wait before a failed JWKS fetch is retried.
const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct KeyRefresh {
    /// When the last fetch began, whether or not it succeeded.
    attempted: Option<Instant>,
    /// When the keys were last fetched successfully.
    fetched: Option<Instant>,
    /// When to fetch the issuer's JWKS next, unless a JWT with an unknown key id triggers an
    /// earlier fetch.
    next: Instant,
    /// Failures since the last success.
    failures: u32,
    not_found: BTreeMap<String, Instant>,
    /// Whether a JWT with an unknown key id is waiting for the next JWKS fetch.
    is_wanted: bool,
}

/// What becomes of a token whose key is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnknownKey {
    /// The token waits for the next fetch of the issuer's keys.
    Wait,
    /// A recent fetch of the issuer's key set did not contain the token's key id, so the token does
    /// not wait for another fetch.
    NotFound,
}

impl KeyRefresh {
    pub fn new(now: Instant) -> Self {
        Self {
            attempted: None,
            fetched: None,
            next: now,
            failures: 0,
            not_found: BTreeMap::new(),
            is_wanted: false,
        }
    }

    /// Notes that the issuer's keys were restored from an earlier run, which fetched them at
    /// `fetched`. They are still fetched again at once.
    pub fn restored(&mut self, fetched: Instant) {
        self.fetched = Some(fetched);
    }

    /// Decides whether a token whose key id is not in the key set waits for a fetch, and requests
    /// the fetch if so.
    pub fn unknown_key(&mut self, id: &str, now: Instant) -> UnknownKey {
        if self
            .not_found
            .get(id)
            .is_some_and(|since| now.saturating_duration_since(*since) < NOT_FOUND)
        {
            return UnknownKey::NotFound;
        }

        self.is_wanted = true;
        UnknownKey::Wait
    }

    /// When the keys are to be fetched.
    pub fn due(&self) -> Instant {
        let soonest = self.attempted.map(|attempted| attempted + FETCH_INTERVAL);
        match soonest {
            Some(soonest) if self.is_wanted => soonest.min(self.next),
            Some(soonest) => soonest.max(self.next),
            None => self.next,
        }
    }

    pub fn started(&mut self, now: Instant) {
        self.attempted = Some(now);
        self.is_wanted = false;
    }

    /// Records a successful fetch of the issuer's keys, which are valid for `lifetime`. `missing`
    /// are key ids that tokens waited for and that the issuer did not send.
    pub fn succeeded(
        &mut self,
        lifetime: Option<Duration>,
        missing: impl IntoIterator<Item = String>,
        now: Instant,
    ) {
        let lifetime = lifetime
            .unwrap_or(LIFETIME_DEFAULT)
            .clamp(LIFETIME_MIN, LIFETIME_MAX);
        self.fetched = Some(now);
        self.failures = 0;
        self.next = now + lifetime.mul_f64(0.8);
        self.not_found
            .retain(|_, since| now.saturating_duration_since(*since) < NOT_FOUND);

        for id in missing {
            if self.not_found.len() >= NOT_FOUND_MAX
                && let Some(oldest) = self
                    .not_found
                    .iter()
                    .min_by_key(|(_, since)| **since)
                    .map(|(id, _)| id.clone())
            {
                self.not_found.remove(&oldest);
            }

            self.not_found.insert(id, now);
        }
    }

    /// Cancels the request for another key fetch, because a fetch that was already running has
    /// brought the keys that tokens waited for.
    pub fn wanted_keys_arrived(&mut self) {
        self.is_wanted = false;
    }

    pub fn failed(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.next = now + doubled(RETRY_MIN, self.failures - 1, RETRY_MAX);
    }

    /// Whether the keys are too old to verify tokens.
    pub fn is_stale(&self, now: Instant) -> bool {
        self.fetched
            .is_some_and(|fetched| now.saturating_duration_since(fetched) > STALE_MAX)
    }

    pub fn fetched(&self) -> Option<Instant> {
        self.fetched
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any time will do to begin with")]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn keys_are_renewed_before_they_end() {
        let begin = Instant::now();
        let mut refresh = KeyRefresh::new(begin);
        assert_eq!(refresh.due(), begin);

        refresh.started(begin);
        refresh.succeeded(Some(Duration::from_secs(10 * 60)), [], begin);
        assert_eq!(refresh.due(), begin + Duration::from_secs(8 * 60));

        refresh.succeeded(Some(SECOND), [], begin);
        assert_eq!(
            refresh.due(),
            begin + Duration::from_secs(4 * 60),
            "an issuer that forbids caching is not asked all the time"
        );
    }

    #[test]
    fn unknown_keys_cause_one_fetch_a_second() {
        let begin = Instant::now();
        let mut refresh = KeyRefresh::new(begin);
        refresh.started(begin);
        refresh.succeeded(None, [], begin);
        assert_eq!(refresh.unknown_key("b", begin), UnknownKey::Wait);
        assert_eq!(refresh.unknown_key("c", begin), UnknownKey::Wait);
        assert_eq!(refresh.due(), begin + SECOND);

        refresh.started(begin + SECOND);
        refresh.succeeded(None, ["c".to_string()], begin + SECOND);
        assert!(refresh.due() > begin + Duration::from_secs(10 * 60));
        assert_eq!(
            refresh.unknown_key("c", begin + 30 * SECOND),
            UnknownKey::NotFound
        );
        assert_eq!(
            refresh.unknown_key("c", begin + 31 * SECOND),
            UnknownKey::Wait
        );
    }

    #[test]
    fn an_issuer_that_is_away_is_asked_less_and_less_and_its_keys_serve_for_a_day() {
        let begin = Instant::now();
        let mut refresh = KeyRefresh::new(begin);
        refresh.started(begin);
        refresh.succeeded(None, [], begin);

        let mut waits = Vec::new();
        for _ in 0..8 {
            refresh.started(begin);
            refresh.failed(begin);
            waits.push((refresh.due() - begin).as_secs());
        }

        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert!(
            !refresh.is_stale(begin + STALE_MAX) && refresh.is_stale(begin + STALE_MAX + SECOND)
        );
    }
}
