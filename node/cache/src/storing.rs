//! Decides whether a response may be stored, and for how long it is fresh (RFC 9111, sections 3 and
//! 4.2).

use crate::{
    directives::{self, ResponseDirectives, SURROGATE_CONTROL},
    outcome::NotStored,
};
use config::{CachePolicy, CacheSharing};
use http::{HeaderMap, HeaderName, StatusCode, header};
use std::time::{Duration, SystemTime};

/// The longest heuristic freshness lifetime. A response that has `Last-Modified` but no explicit
/// lifetime is fresh for a tenth of the time since then (RFC 9111, section 4.2.2), up to this
/// limit.
const HEURISTIC_MAX: Duration = Duration::from_secs(60);

/// Statuses that may be stored without a lifetime of their own (RFC 9110, section 15.1).
const STORED_BY_DEFAULT: [u16; 11] = [200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501];

/// Statuses that are never stored, because they depend on a part of the request that is not in the
/// cache key.
const NEVER_STORED: [u16; 6] = [408, 412, 416, 417, 429, 431];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Freshness {
    /// The age of the response when its head came.
    pub initial_age: Duration,
    pub lifetime: Duration,
    pub(crate) stale_while_revalidate: Duration,
    pub(crate) stale_if_error: Duration,
    /// Whether the response must not be served stale, even to a caller that accepts that.
    pub(crate) must_revalidate: bool,
    /// Whether the cached response may also be served to requests that have credentials.
    pub is_public: bool,
}

/// What decides whether a response is stored, in addition to the response itself.
#[derive(Clone, Copy)]
pub struct StoringTerms<'a> {
    pub policy: &'a CachePolicy,
    /// Whether the request has a credential that is not in the cache key, and the route does not
    /// explicitly share responses.
    pub needs_public: bool,
    /// The time from the beginning of the fetch to the head of the response.
    pub delay: Duration,
    pub wall: SystemTime,
}

impl Freshness {
    /// Whether the response has to be validated for each request, so that no request gains by
    /// waiting for another.
    pub fn is_never_fresh(&self) -> bool {
        self.initial_age >= self.lifetime
    }
}

/// Whether the complete response would be stored, judging by the headers of one of its parts.
pub fn is_whole_storable(headers: &HeaderMap, terms: &StoringTerms<'_>) -> bool {
    judge(StatusCode::OK, headers, terms).is_ok()
}

pub fn judge(
    status: StatusCode,
    headers: &HeaderMap,
    terms: &StoringTerms<'_>,
) -> Result<Freshness, NotStored> {
    let (said, policy) = (ResponseDirectives::from_headers(headers), terms.policy);
    let is_public = said.public || said.s_maxage.is_some();
    check_permitted(status, headers, &said)?;
    if said.private && policy.per != CacheSharing::Caller {
        return Err(NotStored::Private);
    }
    if terms.needs_public && !is_public {
        return Err(NotStored::Credentials);
    }

    // The time on the way counts only if the response comes from another cache: an endpoint makes
    // it just before it sends it.
    let mut initial_age = directives::age(headers).map_or(Duration::ZERO, |age| age + terms.delay);
    let date = headers
        .get(header::DATE)
        .and_then(directives::date)
        .unwrap_or(terms.wall);
    let lifetime = if let Some(lifetime) = said.s_maxage.or(said.max_age) {
        lifetime
    } else if !said.is_targeted
        && let Some(expires) = headers.get(header::EXPIRES)
    {
        initial_age = initial_age.max(terms.wall.duration_since(date).unwrap_or_default());
        directives::date(expires)
            .and_then(|expires| expires.duration_since(date).ok())
            .unwrap_or_default()
    } else if has_directive(headers, &header::PRAGMA, b"no-cache") {
        // It is not meant for responses, but an endpoint that sends it has not said nothing.
        Duration::ZERO
    } else if let Some(ttl) = route_ttl(policy, status.as_u16()) {
        ttl
    } else if STORED_BY_DEFAULT.contains(&status.as_u16()) || said.public {
        heuristic(headers, date)
    } else {
        return Err(NotStored::Status);
    };

    let forbids_stale = said.must_revalidate || said.no_cache;

    // `s-maxage` forbids stale responses, too, but beside it an endpoint may allow them (section
    // 4.2.4).
    let must_revalidate = forbids_stale || said.s_maxage.is_some();
    let stale = |own: Option<Duration>, for_route| match own {
        Some(own) if !forbids_stale => own,
        _ if must_revalidate => Duration::ZERO,
        _ => for_route,
    };

    let freshness = Freshness {
        initial_age,
        lifetime: if said.no_cache {
            Duration::ZERO
        } else {
            lifetime
        },
        stale_while_revalidate: stale(said.stale_while_revalidate, policy.stale_while_revalidate),
        stale_if_error: stale(said.stale_if_error, policy.stale_if_error),
        must_revalidate,
        is_public: is_public && !said.private,
    };

    let has_validator =
        headers.contains_key(header::ETAG) || headers.contains_key(header::LAST_MODIFIED);
    let is_usable = initial_age
        < freshness.lifetime
            + freshness
                .stale_while_revalidate
                .max(freshness.stale_if_error);

    if is_usable || has_validator {
        Ok(freshness)
    } else {
        Err(NotStored::NoLifetime)
    }
}

fn route_ttl(policy: &CachePolicy, status: u16) -> Option<Duration> {
    let by_default = if STORED_BY_DEFAULT.contains(&status) {
        policy.ttl
    } else {
        None
    };
    policy.ttl_by_status.get(&status).copied().or(by_default)
}

fn check_permitted(
    status: StatusCode,
    headers: &HeaderMap,
    said: &ResponseDirectives,
) -> Result<(), NotStored> {
    let is_events = |kind: &http::HeaderValue| {
        kind.as_bytes()
            .get(..17)
            .is_some_and(|it| it.eq_ignore_ascii_case(b"text/event-stream"))
    };

    if matches!(status.as_u16(), 206 | 304) {
        Err(NotStored::Partial)
    } else if status.is_informational()
        || said.must_understand && status.canonical_reason().is_none()
    {
        Err(NotStored::Status)
    } else if said.no_store && !said.must_understand
        || has_directive(headers, &SURROGATE_CONTROL, b"no-store") && !said.is_targeted
    {
        Err(NotStored::NoStore)
    } else if NEVER_STORED.contains(&status.as_u16()) {
        Err(NotStored::Status)
    } else if headers.contains_key(header::SET_COOKIE) {
        Err(NotStored::SetCookie)
    } else if headers.get(header::CONTENT_TYPE).is_some_and(is_events) {
        Err(NotStored::Stream)
    } else {
        Ok(())
    }
}

fn has_directive(headers: &HeaderMap, name: &HeaderName, wanted: &[u8]) -> bool {
    directives::directives(headers, name).any(|directive| *directive.name == *wanted)
}

fn heuristic(headers: &HeaderMap, date: SystemTime) -> Duration {
    let unchanged_for = headers
        .get(header::LAST_MODIFIED)
        .and_then(directives::date)
        .and_then(|changed| date.duration_since(changed).ok());
    (unchanged_for.unwrap_or_default() / 10).min(HEURISTIC_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directives::tests::headers;
    use NotStored::*;

    const NOW: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

    fn judged(
        status: u16,
        lines: &str,
        policy: &CachePolicy,
        needs_public: bool,
    ) -> Result<Freshness, NotStored> {
        let wall = httpdate::parse_http_date(NOW).expect("a date");
        let terms = StoringTerms {
            policy,
            needs_public,
            delay: Duration::from_secs(2),
            wall,
        };

        judge(
            StatusCode::from_u16(status).expect("a status"),
            &headers(lines),
            &terms,
        )
    }

    /// The seconds for which a response stays fresh.
    fn fresh_for(status: u16, lines: &str, ttl: Option<u64>) -> Result<u64, NotStored> {
        let policy = CachePolicy {
            ttl: ttl.map(Duration::from_secs),
            ..CachePolicy::default()
        };
        judged(status, lines, &policy, false)
            .map(|it| it.lifetime.saturating_sub(it.initial_age).as_secs())
    }

    #[test]
    fn the_endpoint_decides_how_long_its_response_is_fresh() {
        for (status, lines, expected) in [
            (200, "cache-control: max-age=60", Ok(60)),
            (503, "cache-control: max-age=60", Ok(60)),
            (200, "cache-control: max-age=60, s-maxage=5", Ok(5)),
            (200, "cache-control: max-age=60 | age: 50, 1", Ok(8)),
            (
                200,
                "cache-control: max-age=60 | date: Wed, 31 Dec 2025 00:00:00 GMT",
                Ok(60),
            ),
            (200, "expires: Thu, 01 Jan 2026 00:01:00 GMT", Ok(60)),
            (
                200,
                "expires: Thu, 01 Jan 2026 01:01:00 GMT | date: Thu, 01 Jan 2026 01:00:00 GMT",
                Ok(60),
            ),
            (200, "expires: 0", Err(NoLifetime)),
            (200, "pragma: no-cache", Err(NoLifetime)),
            (200, "surrogate-control: no-store", Err(NoStore)),
            (
                200,
                "cache-control: no-store | cdn-cache-control: max-age=9",
                Ok(9),
            ),
            (
                200,
                "cache-control: max-age=60, no-cache | etag: \"1\"",
                Ok(0),
            ),
            (200, "cache-control: max-age=60, no-cache", Err(NoLifetime)),
            (200, "cache-control: max-age=60, no-store", Err(NoStore)),
            (
                200,
                "cache-control: max-age=60, no-store, must-understand",
                Ok(60),
            ),
            (
                599,
                "cache-control: max-age=60, must-understand",
                Err(Status),
            ),
            (200, "cache-control: max-age=60, private", Err(Private)),
            (
                200,
                "cache-control: max-age=60, public | set-cookie: a=b",
                Err(SetCookie),
            ),
            (
                200,
                "cache-control: max-age=60 | content-type: text/event-stream",
                Err(Stream),
            ),
            (206, "cache-control: max-age=60", Err(Partial)),
            (429, "cache-control: max-age=60", Err(Status)),
        ] {
            assert_eq!(fresh_for(status, lines, None), expected, "{status} {lines}");
            assert_eq!(
                fresh_for(status, lines, Some(300)),
                expected,
                "{status} {lines}, with a ttl"
            );
        }
    }

    #[test]
    fn a_status_can_have_a_ttl_of_its_own() {
        let ttl_by_status = [(302, 5), (410, 2), (404, 0)]
            .map(|(status, seconds)| (status, Duration::from_secs(seconds)))
            .into();
        let policy = CachePolicy {
            ttl: Some(Duration::from_secs(9)),
            ttl_by_status,
            ..CachePolicy::default()
        };
        let lifetime = |status| {
            judged(status, "", &policy, false)
                .ok()
                .map(|fresh| fresh.lifetime.as_secs())
        };

        assert_eq!(
            [200, 302, 410, 404, 500].map(lifetime),
            [Some(9), Some(5), Some(2), None, None]
        );
    }

    #[test]
    fn ttl_is_for_responses_that_say_nothing_and_not_for_errors() {
        assert_eq!(
            [200, 404, 302, 403, 500].map(|status| fresh_for(status, "", Some(9))),
            [Ok(9), Ok(9), Err(Status), Err(Status), Err(Status)]
        );
        assert_eq!(fresh_for(200, "", None), Err(NoLifetime));
        assert_eq!(
            fresh_for(200, "last-modified: Wed, 31 Dec 2025 23:59:00 GMT", None),
            Ok(6)
        );
        assert_eq!(
            fresh_for(200, "last-modified: Wed, 01 Jan 2020 00:00:00 GMT", None),
            Ok(60)
        );
    }

    #[test]
    fn the_response_to_a_request_with_a_credential_has_to_say_that_it_is_for_all() {
        let policy = CachePolicy {
            ttl: Some(Duration::from_secs(9)),
            ..CachePolicy::default()
        };

        for (value, is_stored) in [
            ("public", true),
            ("s-maxage=9", true),
            ("max-age=9", false),
            ("max-age=9, must-revalidate", false),
        ] {
            assert_eq!(
                judged(200, &format!("cache-control: {value}"), &policy, true).is_ok(),
                is_stored,
                "{value}"
            );
        }
    }

    #[test]
    fn a_private_response_is_stored_only_for_its_own_caller() {
        for (per, is_stored) in [
            (CacheSharing::Caller, true),
            (CacheSharing::Client, false),
            (CacheSharing::All, false),
        ] {
            let policy = CachePolicy {
                per,
                ..CachePolicy::default()
            };
            assert_eq!(
                judged(200, "cache-control: private, max-age=9", &policy, false).is_ok(),
                is_stored
            );
        }
    }

    #[test]
    fn the_route_allows_stale_responses_only_where_the_endpoint_does_not_say_otherwise() {
        let policy = CachePolicy {
            stale_if_error: Duration::from_secs(9),
            ..CachePolicy::default()
        };

        for (value, expected) in [
            ("max-age=1", 9),
            ("max-age=1, stale-if-error=5", 5),
            ("s-maxage=1", 0),
            ("s-maxage=1, stale-if-error=5", 5),
            ("max-age=1, stale-if-error=5, must-revalidate", 0),
        ] {
            let freshness = judged(200, &format!("cache-control: {value}"), &policy, false)
                .expect("it is stored");
            assert_eq!(freshness.stale_if_error.as_secs(), expected, "{value}");
        }
    }
}
