//! Formats and parses the values of rate limit headers, such as `Retry-After`.

use http::{HeaderMap, HeaderName, header};
use std::time::{Duration, SystemTime};

/// Rounds a duration up to whole seconds, so that a caller which waits that long is not refused
/// again for coming early.
pub fn seconds_rounded_up(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

/// Parses a response's `Retry-After` into a delay. A date is taken relative to the response's
/// `Date` header, because the clocks may differ, or else relative to `wall`.
pub(crate) fn retry_after(headers: &HeaderMap, wall: Option<SystemTime>) -> Option<Duration> {
    let text = |name: HeaderName| Some(headers.get(name)?.to_str().ok()?.trim());
    let date = |name: HeaderName| httpdate::parse_http_date(text(name)?).ok();
    let seconds = text(header::RETRY_AFTER)?
        .parse()
        .ok()
        .map(Duration::from_secs);

    seconds.or_else(|| {
        date(header::RETRY_AFTER)?
            .duration_since(date(header::DATE).or(wall)?)
            .ok()
    })
}

/// Writes a name as a structured field's string (RFC 9651, section 3.3.3). Characters that are not
/// allowed there become `?`.
pub(crate) fn quoted_string(name: &str) -> String {
    let mut quoted = String::with_capacity(name.len() + 2);
    quoted.push('"');
    for character in name.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            ' '..='~' => quoted.push(character),
            _ => quoted.push('?'),
        }
    }

    quoted.push('"');
    quoted
}
