//! An `ETag` is a hash of the content this node holds: two nodes with the same content have the
//! same tag.

use http::{HeaderMap, HeaderValue, header};

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct EntityTag(String);

impl EntityTag {
    /// Computes an `ETag` with 128-bit FNV-1a. It detects changes, and is not cryptographic.
    pub(crate) fn from_content(content: &[u8]) -> Self {
        const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

        let hash = content.iter().fold(BASIS, |hash, byte| {
            (hash ^ u128::from(*byte)).wrapping_mul(PRIME)
        });
        Self(format!("\"{hash:032x}\""))
    }

    /// Creates an `ETag` from an id in digits that the content already has, such as a configuration
    /// revision, instead of hashing it.
    pub(crate) fn named(name: &str) -> Self {
        Self(format!("\"{name}\""))
    }

    pub(crate) fn header(&self) -> HeaderValue {
        HeaderValue::from_str(&self.0).expect("digits and quotes are a value")
    }

    /// Whether this `ETag` satisfies the request's `If-Match` (RFC 9110, 13.1.1).
    pub(crate) fn matches_if_match(&self, headers: &HeaderMap) -> bool {
        let tags = headers
            .get_all(header::IF_MATCH)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','));
        tags.map(str::trim).any(|tag| tag == "*" || tag == self.0)
    }

    /// Whether the caller has this content already (RFC 9110, 13.1.2).
    pub(crate) fn matches_if_none_match(&self, headers: &HeaderMap) -> bool {
        headers
            .get_all(header::IF_NONE_MATCH)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .any(|tag| {
                let tag = tag.trim();
                tag == "*" || tag.strip_prefix("W/").unwrap_or(tag) == self.0
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_the_published_one() {
        // From the test vectors of the FNV draft: the empty input and "a".
        assert_eq!(
            EntityTag::from_content(b"").0,
            "\"6c62272e07bb014262b821756295c58d\""
        );
        assert_eq!(
            EntityTag::from_content(b"a").0,
            "\"d228cb696f1a8caf78912b704e4a8964\""
        );
    }

    #[test]
    fn a_caller_may_know_several_tags() {
        let tag = EntityTag::from_content(b"a");
        for (known, expected) in [
            ("\"d228cb696f1a8caf78912b704e4a8964\"", true),
            ("\"x\", W/\"d228cb696f1a8caf78912b704e4a8964\"", true),
            ("*", true),
            ("\"x\"", false),
            ("d228cb696f1a8caf78912b704e4a8964", false),
            ("", false),
        ] {
            let headers =
                HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static(known))]);
            assert_eq!(tag.matches_if_none_match(&headers), expected, "{known}");
        }
    }
}
