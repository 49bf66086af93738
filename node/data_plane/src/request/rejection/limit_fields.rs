//! The response headers that tell a caller the state of its rate limits.

use config::unix_time;
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::field_values::{number_value, seconds_rounded_up};
use std::time::{Duration, SystemTime};

static RATELIMIT: HeaderName = HeaderName::from_static("ratelimit");
static RATELIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
static X_RATELIMIT_LIMIT: HeaderName = HeaderName::from_static("x-ratelimit-limit");
static X_RATELIMIT_REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
static X_RATELIMIT_RESET: HeaderName = HeaderName::from_static("x-ratelimit-reset");

/// The rate limit headers of one response.
#[derive(Clone, Debug)]
pub(crate) struct RateLimitFields {
    /// The values of `RateLimit-Policy` and `RateLimit`.
    pub(crate) standard: Option<(HeaderValue, HeaderValue)>,
    pub(crate) legacy: Option<LegacyFields>,
    /// The headers that the Kong gateway would send, for callers that rely on them.
    pub(crate) kong: Vec<(HeaderName, u64)>,
}

/// `X-RateLimit-Limit`, `-Remaining` and `-Reset`, of the limit with the least left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LegacyFields {
    /// Whether the reset is a Unix time rather than a number of seconds from now.
    pub(crate) epoch: bool,
    pub(crate) limit: u64,
    pub(crate) remaining: u64,
    /// How long until the rate limit has more permits for the caller.
    pub(crate) wait: Duration,
}

impl RateLimitFields {
    /// Adds the headers to a response. `began` is when the request came, from which a reset in Unix
    /// time is computed.
    pub(crate) fn write_to(self, headers: &mut HeaderMap, began: SystemTime) {
        if let Some((policy, state)) = self.standard {
            // Both fields are lists, so what an endpoint says of its own limits stays.
            headers.append(&RATELIMIT_POLICY, policy);
            headers.append(&RATELIMIT, state);
        }

        for (name, value) in self.kong {
            headers.insert(name, number_value(value));
        }

        if let Some(LegacyFields {
            epoch,
            limit,
            remaining,
            wait,
        }) = self.legacy
        {
            let reset = if epoch { unix_time(began + wait) } else { wait };
            headers.insert(&X_RATELIMIT_LIMIT, number_value(limit));
            headers.insert(&X_RATELIMIT_REMAINING, number_value(remaining));
            headers.insert(&X_RATELIMIT_RESET, number_value(seconds_rounded_up(reset)));
        }
    }
}
