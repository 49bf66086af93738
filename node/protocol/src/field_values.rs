//! Formats and parses the values of rate limit headers, such as `Retry-After`.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use std::time::{Duration, SystemTime};

/// Rounds a duration up to whole seconds, so that a caller which waits that long is not refused
/// again for coming early.
#[inline]
pub fn seconds_rounded_up(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

/// The numbers from `000` to `999`, one after the other.
static SMALL_NUMBERS: &str = {
    const DIGITS: [u8; 3_000] = {
        let mut digits = [b'0'; 3_000];
        let mut number = 0;
        while number < 1_000 {
            digits[3 * number] += (number / 100) as u8;
            digits[3 * number + 1] += (number / 10 % 10) as u8;
            digits[3 * number + 2] += (number % 10) as u8;
            number += 1;
        }

        digits
    };

    match str::from_utf8(&DIGITS) {
        Ok(text) => text,
        Err(_) => panic!("digits are text"),
    }
};

/// Returns a number as a header's value. One below 1,000 takes no allocation.
pub fn number_value(number: u64) -> HeaderValue {
    let length = match number {
        0..10 => 1,
        10..100 => 2,
        100..1_000 => 3,
        _ => return number.into(),
    };

    let end = 3 * (number as usize + 1);
    HeaderValue::from_static(&SMALL_NUMBERS[end - length..end])
}

/// Parses a response's `Retry-After` into a delay. A date is taken relative to the response's
/// `Date` header, because the clocks may differ, or else relative to `wall`.
pub fn retry_after(headers: &HeaderMap, wall: Option<SystemTime>) -> Option<Duration> {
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
pub fn quoted_string(name: &str) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_written_without_leading_zeros() {
        for number in (0..1_100).chain([u64::MAX]) {
            assert_eq!(number_value(number), number.to_string());
        }
    }
}
