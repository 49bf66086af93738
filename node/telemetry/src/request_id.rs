//! Request ids, which appear in logs, in responses and in requests to endpoints.
//!
//! An id is a UUID of version 7 (RFC 9562). It begins with the time, so that ids sort in the order
//! of requests. Only trusted proxies, and the callers of transparent routes, may set an id
//! themselves.

use config::unix_time;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::{fmt, time::SystemTime};

pub static X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The longest request id that is accepted from a proxy. Longer ones are replaced.
pub const EXTERNAL_ID_MAX: usize = 128;

#[derive(Clone)]
pub struct RequestId(RequestIdValue);

#[derive(Clone)]
enum RequestIdValue {
    Created(UuidText),
    /// An id from the request: 1 to `EXTERNAL_ID_MAX` visible ASCII characters.
    External(HeaderValue),
}

/// A UUID as text. It is aligned, because the check for UTF-8 then reads whole words.
#[derive(Clone)]
#[repr(align(8))]
struct UuidText([u8; 36]);

impl RequestId {
    /// Uses the id of a trusted proxy, or else creates one.
    #[inline]
    pub fn from_headers(
        headers: &HeaderMap,
        trusted: bool,
        wall: SystemTime,
        random_bits: [u64; 2],
    ) -> Self {
        if trusted && let Some(given) = Self::given(headers) {
            return given;
        }
        Self::new(wall, random_bits)
    }

    /// Returns the id in `X-Request-Id`, if the request has exactly one such header and its value
    /// is 1 to 128 visible ASCII characters.
    pub fn given(headers: &HeaderMap) -> Option<Self> {
        let mut given = headers.get_all(&X_REQUEST_ID).iter();
        let (Some(id), None) = (given.next(), given.next()) else {
            return None;
        };
        let is_valid = (1..=EXTERNAL_ID_MAX).contains(&id.len())
            && id.as_bytes().iter().all(u8::is_ascii_graphic);
        is_valid.then(|| Self(RequestIdValue::External(id.clone())))
    }

    /// Creates a request id, a UUID of version 7, from the time and the random bits in `random_bits`. A
    /// time before 1970 counts as 1970.
    #[inline]
    pub fn new(wall: SystemTime, random_bits: [u64; 2]) -> Self {
        let millis = unix_time(wall).as_millis() as u64;
        let high = millis << 16 | 0x7000 | random_bits[0] & 0x0fff;
        let low = random_bits[1] >> 2 | 1 << 63;
        let mut digits = [0; 32];
        crate::traces::write_hex(
            &mut digits,
            &(u128::from(high) << 64 | u128::from(low)).to_be_bytes(),
        );

        let mut text = [b'-'; 36];
        for (to, from) in [
            (0..8, 0..8),
            (9..13, 8..12),
            (14..18, 12..16),
            (19..23, 16..20),
            (24..36, 20..32),
        ] {
            text[to].copy_from_slice(&digits[from]);
        }

        Self(RequestIdValue::Created(UuidText(text)))
    }

    pub fn given_mut(&mut self) -> Option<&mut HeaderValue> {
        if let RequestIdValue::External(given) = &mut self.0 {
            Some(given)
        } else {
            None
        }
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            RequestIdValue::Created(UuidText(text)) => text,
            RequestIdValue::External(text) => text.as_bytes(),
        }
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("an id is ASCII")
    }

    #[inline]
    pub fn header(&self) -> HeaderValue {
        match &self.0 {
            RequestIdValue::Created(UuidText(text)) => {
                HeaderValue::from_bytes(text).expect("an id is ASCII")
            }
            RequestIdValue::External(text) => text.clone(),
        }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;
    use std::time::UNIX_EPOCH;

    const WALL: SystemTime = UNIX_EPOCH;

    /// Checks whether the ids that a proxy sends are used.
    fn check(given: &[&str], trusted: bool, is_used: bool) {
        let headers = given
            .iter()
            .map(|id| {
                (
                    X_REQUEST_ID.clone(),
                    config::header_text(id).expect("a value"),
                )
            })
            .collect();
        let id = RequestId::from_headers(&headers, trusted, WALL, [1, 2]);
        assert_eq!(given == [id.as_str()], is_used, "{given:?}");
        assert_eq!(id.header(), id.as_str());
    }

    #[test]
    fn only_valid_ids_of_trusted_proxies_are_used() {
        check(&["abc-123"], true, true);
        check(&["abc-123"], false, false);
        check(&[&"x".repeat(128)], true, true);
        check(&[&"x".repeat(129)], true, false);
        check(&[""], true, false);
        check(&["a b"], true, false);
        check(&["a\tb"], true, false);
        check(&["ä"], true, false);
        check(&["one", "two"], true, false);
        check(&[], true, false);
    }

    #[test]
    fn the_example_of_the_standard() {
        // RFC 9562, appendix A.6.
        let wall = UNIX_EPOCH + Duration::from_millis(0x017F_22E2_79B0);
        let id = RequestId::new(wall, [0xCC3, 0x18C4_DC0C_0C07_398F << 2]);
        assert_eq!(id.as_str(), "017f22e2-79b0-7cc3-98c4-dc0c0c07398f");
    }

    proptest! {
        #[test]
        fn later_ids_sort_later(early in 0u64..1 << 40, later in 1u64..1 << 40, random_bits: [u64; 4]) {
            let at = |millis| UNIX_EPOCH + Duration::from_millis(millis);
            let first = RequestId::new(at(early), [random_bits[0], random_bits[1]]);
            let second = RequestId::new(at(early + later), [random_bits[2], random_bits[3]]);
            prop_assert!(first.as_str() < second.as_str());
            prop_assert_eq!(&first.as_str()[14..15], "7");
            prop_assert!("89ab".contains(&first.as_str()[19..20]));
        }
    }
}
