//! Decides whether a stored response may answer a request (RFC 9111, section 4; RFC 5861).

use crate::{Usable, directives::RequestDirectives, storing::Freshness};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reuse {
    Fresh,
    /// The stale response is served, and fetched again in the background.
    Stale,
    /// The endpoint has to validate the response before it is served.
    Validate,
}

/// The age and freshness of a stored response at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResponseAge {
    pub age: Duration,
    /// How long the response has been stale. `None` while it is fresh.
    pub stale_for: Option<Duration>,
    freshness: Freshness,
}

impl ResponseAge {
    #[inline]
    pub fn from_usable(usable: &Usable, now: Instant) -> Self {
        let since = |time| now.saturating_duration_since(time);
        Self::new(
            usable.response.freshness,
            since(usable.response.received),
            usable.softly_purged.map(since),
        )
    }

    #[inline]
    fn new(
        freshness: Freshness,
        stored_for: Duration,
        softly_purged_for: Option<Duration>,
    ) -> Self {
        let age = freshness.initial_age + stored_for;
        Self {
            age,
            stale_for: age.checked_sub(freshness.lifetime).max(softly_purged_for),
            freshness,
        }
    }

    #[inline]
    pub fn reuse(&self, asked: &RequestDirectives) -> Reuse {
        let Freshness {
            lifetime,
            stale_while_revalidate,
            must_revalidate,
            ..
        } = self.freshness;
        let is_too_old = asked.max_age.is_some_and(|max| self.age >= max)
            || asked.min_fresh.is_some_and(|min| self.age + min > lifetime);

        match self.stale_for {
            _ if asked.no_cache || is_too_old => Reuse::Validate,
            None => Reuse::Fresh,
            Some(stale_for) if stale_for < stale_while_revalidate => Reuse::Stale,
            Some(stale_for)
                if !must_revalidate && asked.max_stale.is_some_and(|max| stale_for <= max) =>
            {
                Reuse::Stale
            }
            Some(_) => Reuse::Validate,
        }
    }

    /// Whether the response may be served when the service fails or is overloaded.
    pub fn may_replace_error(&self) -> bool {
        let allowed = self
            .freshness
            .stale_if_error
            .max(self.freshness.stale_while_revalidate);
        !allowed.is_zero() && self.stale_for.unwrap_or_default() < allowed
    }

    /// The seconds for which the response stays fresh; negative once it is stale.
    #[inline]
    pub fn ttl(&self) -> i64 {
        self.stale_for.map_or_else(
            || (self.freshness.lifetime - self.age).as_secs() as i64,
            |stale_for| -(stale_for.as_secs() as i64) - 1,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directives::tests::headers;
    use Reuse::*;

    fn at(seconds: u64, softly_purged_for: Option<u64>) -> ResponseAge {
        let [lifetime, stale_while_revalidate, stale_if_error] =
            [10, 5, 20].map(Duration::from_secs);
        let freshness = Freshness {
            lifetime,
            stale_while_revalidate,
            stale_if_error,
            ..Freshness::default()
        };

        ResponseAge::new(
            freshness,
            Duration::from_secs(seconds),
            softly_purged_for.map(Duration::from_secs),
        )
    }

    #[test]
    fn a_response_is_fresh_then_stale_then_only_good_against_errors() {
        let state = |seconds| {
            (
                at(seconds, None).reuse(&RequestDirectives::default()),
                at(seconds, None).may_replace_error(),
            )
        };

        assert_eq!(
            [9, 10, 15, 30].map(state),
            [
                (Fresh, true),
                (Stale, true),
                (Validate, true),
                (Validate, false)
            ]
        );
        assert_eq!([9, 10].map(|seconds| at(seconds, None).ttl()), [1, -1]);
    }

    #[test]
    fn a_soft_purge_counts_as_the_expiry() {
        assert_eq!(
            [0, 5].map(|since| at(6, Some(since)).reuse(&RequestDirectives::default())),
            [Stale, Validate]
        );
    }

    #[test]
    fn a_caller_can_ask_for_a_newer_response_or_accept_an_older_one() {
        for (value, seconds, expected) in [
            ("no-cache", 0, Validate),
            ("max-age=0", 0, Validate),
            ("max-age=5", 4, Fresh),
            ("min-fresh=7", 4, Validate),
            ("max-stale", 99, Stale),
            ("max-stale=9", 20, Validate),
        ] {
            assert_eq!(
                at(seconds, None).reuse(&RequestDirectives::from_headers(&headers(&format!(
                    "cache-control: {value}"
                )))),
                expected,
                "{value}"
            );
        }
    }
}
