//! Reuses header values, such as `Date`, that are usually the same as in the previous response.
//! Comparing a value takes a quarter of the time of validating and constructing it again.

use http::{HeaderName, HeaderValue, header};
use std::cell::RefCell;

/// The longest response header value that is cached for the next response, in bytes. A longer one,
/// such as a multipart `Content-Type` with its boundary, is unlikely to come again.
const LENGTH_MAX: usize = 64;

thread_local! {
    static LAST: RefCell<[Option<HeaderValue>; 3]> = const { RefCell::new([None, None, None]) };
}

/// Returns the value of a `Date`, `Server` or `Content-Type` header, reusing this thread's last one
/// if the bytes are equal. `None` for other headers, and for invalid or overlong values.
#[inline]
pub(super) fn value(name: &HeaderName, bytes: &[u8]) -> Option<HeaderValue> {
    let place = [
        *name == header::DATE,
        *name == header::SERVER,
        *name == header::CONTENT_TYPE,
    ]
    .into_iter()
    .position(|is_it| is_it)?;

    if bytes.len() > LENGTH_MAX {
        return None;
    }

    LAST.with_borrow_mut(|values| {
        let last = &mut values[place];
        if last.as_ref().is_none_or(|last| last.as_bytes() != bytes) {
            // A copy, because a part of the response would keep its whole buffer.
            *last = HeaderValue::from_bytes(bytes).ok();
        }
        last.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_response_has_its_own_values_whatever_came_before() {
        for text in [
            "text/plain",
            "text/plain",
            "text/Plain",
            "",
            "text/plain; charset=utf-8",
            "text/plain",
        ] {
            for name in [header::CONTENT_TYPE, header::SERVER] {
                assert_eq!(
                    value(&name, text.as_bytes()),
                    Some(HeaderValue::from_static(text))
                );
            }
        }

        assert_eq!(value(&header::CONTENT_TYPE, b"text/\0"), None);
    }

    #[test]
    fn no_other_field_is_kept() {
        assert_eq!(value(&header::SET_COOKIE, b"session=1"), None);
    }
}
