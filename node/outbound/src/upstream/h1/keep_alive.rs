//! Reads from a response how long the endpoint keeps an idle connection open:
//! `Keep-Alive: timeout=5, max=100`.
//!
//! A request that is sent while the endpoint closes the connection is lost, and a POST must not be
//! sent again. So a connection is not reused shortly before its timeout. The field has no standard;
//! it is parsed as Apache, Node and nginx write it.

use std::time::Duration;

/// An idle connection is no longer reused this long before the endpoint's `Keep-Alive` timeout, so
/// that a request arrives before the endpoint closes it.
const MARGIN: Duration = Duration::from_secs(1);

/// Parses a `Keep-Alive` header into how long the connection may be idle and still be reused; zero
/// if it must not be reused. `None` if the header has no known parameter.
pub(super) fn idle_max(value: &[u8]) -> Option<Duration> {
    let mut shortest = None;
    for parameter in value.split(|byte| matches!(byte, b',' | b';')) {
        let mut halves = parameter.splitn(2, |byte| *byte == b'=');
        let (Some(name), Some(number)) = (halves.next(), halves.next().and_then(number)) else {
            continue;
        };

        let name = name.trim_ascii();
        let idle = if name.eq_ignore_ascii_case(b"timeout") {
            let timeout = Duration::from_secs(number);
            timeout - MARGIN.min(timeout / 2)
        } else if name.eq_ignore_ascii_case(b"max") && number == 0 {
            // `max` is the number of further requests that the endpoint accepts on this connection.
            Duration::ZERO
        } else {
            continue;
        };

        shortest = Some(shortest.map_or(idle, |shortest: Duration| shortest.min(idle)));
    }

    shortest
}

/// Parses a decimal number, which may be quoted. A number that is too large becomes the largest
/// one.
fn number(text: &[u8]) -> Option<u64> {
    let text = text.trim_ascii();
    let bare = text
        .strip_prefix(b"\"")
        .and_then(|text| text.strip_suffix(b"\""))
        .unwrap_or(text);
    let digits = !bare.is_empty() && bare.iter().all(u8::is_ascii_digit);
    digits.then(|| {
        bare.iter().fold(0_u64, |number, digit| {
            number
                .saturating_mul(10)
                .saturating_add(u64::from(digit - b'0'))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_field_is_read_as_servers_write_it() {
        let check = |value: &str, expected: Option<f64>| {
            assert_eq!(
                idle_max(value.as_bytes()).map(|idle| idle.as_secs_f64()),
                expected,
                "{value:?}"
            );
        };

        check("timeout=5", Some(4.0));
        check("timeout=5, max=100", Some(4.0));
        check("max=100, Timeout = 5 ", Some(4.0));
        check("TIMEOUT=\"65\"", Some(64.0));
        check("timeout=5;max=3", Some(4.0));
        check("timeout=5, max=0", Some(0.0));
        check("max=0", Some(0.0));

        // The margin is at most half of the timeout.
        check("timeout=2", Some(1.0));
        check("timeout=1", Some(0.5));
        check("timeout=0", Some(0.0));
        check("timeout=9, timeout=3", Some(2.0));
        check(
            "timeout=99999999999999999999999",
            Some(u64::MAX as f64 - 1.0),
        );

        for nonsense in [
            "",
            "5",
            "timeout",
            "timeout=",
            "timeout=-1",
            "timeout=5s",
            "timeout=\"5",
            "timeouts=5",
            "=5",
            ",;,",
            "max=7",
            "max=",
            "\u{ff}=1",
        ] {
            check(nonsense, None);
        }
    }
}
