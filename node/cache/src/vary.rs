//! Implements `Vary`: finds the request headers on which a URL's responses depend, and selects a
//! request's variant (RFC 9111, section 4.1).

use crate::{
    fetches::FetchKey,
    key::{CacheKey, KeyWriter},
};
use http::{HeaderMap, HeaderName, header};
use smallvec::SmallVec;

pub(super) const NAMES_MAX: usize = 32;

/// Among the names by which a response varies, this one stands for all request headers whose meaning
/// is not known.
pub static UNKNOWN_HEADERS: HeaderName = HeaderName::from_static("x-shoal-unknown-headers");

/// Returns the sorted names of the headers that a response varies by. `None` for `Vary: *` or too
/// many names.
pub fn names(response: &HeaderMap) -> Option<Vec<HeaderName>> {
    let listed = response.get_all(header::VARY).into_iter().flat_map(|line| {
        line.as_bytes()
            .split(|byte| matches!(byte, b',' | b' ' | b'\t'))
    });

    let name = |text: &[u8]| {
        if text == b"*" {
            None
        } else {
            HeaderName::from_bytes(text).ok()
        }
    };

    let mut names: Vec<HeaderName> = listed
        .filter(|text| !text.is_empty())
        .map(name)
        .collect::<Option<_>>()?;

    // Endpoints often forget this one.
    names.extend(
        response
            .contains_key(header::CONTENT_ENCODING)
            .then_some(header::ACCEPT_ENCODING),
    );
    names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
    names.dedup();

    (names.len() <= NAMES_MAX).then_some(names)
}

/// Returns the cache key of the variant that a request selects by its values of the `Vary` headers
/// in `names`.
pub fn variant(
    mut writer: KeyWriter,
    url: FetchKey,
    names: &[HeaderName],
    request: &HeaderMap,
) -> CacheKey {
    if names.is_empty() {
        return url.key;
    }

    writer.add(url.key.to_le_bytes());
    for name in names {
        let lines = request
            .get_all(name)
            .into_iter()
            .map(|line| line.as_bytes());
        writer.add(name);

        if *name == UNKNOWN_HEADERS {
            writer.add_list(url.unknown_headers.map(|hash| hash.get().to_le_bytes()));
        } else if *name == header::ACCEPT_ENCODING || *name == header::ACCEPT_LANGUAGE {
            let entries = lines.flat_map(|line| line.split(|byte| *byte == b','));
            let normal = |entry: &[u8]| {
                entry
                    .iter()
                    .filter(|byte| !byte.is_ascii_whitespace())
                    .map(u8::to_ascii_lowercase)
                    .collect()
            };

            let mut entries: SmallVec<SmallVec<u8, 24>, 8> = entries.map(normal).collect();

            // Endpoints take the first of equally weighted languages, so their order stays.
            if *name == header::ACCEPT_ENCODING {
                entries.sort_unstable();
            }
            writer.add_list(entries);
        } else {
            // Spaces around commas mean nothing, except within quotes.
            writer.add_list(lines.flat_map(|line| {
                let is_list = !line.contains(&b'"');
                line.split(move |byte| is_list && *byte == b',')
                    .map(<[u8]>::trim_ascii)
            }));
        }
    }

    // An endpoint may read `X_Shop` as `X-Shop`, or the other way round.
    let letters = |name: &HeaderName| {
        name.as_str()
            .bytes()
            .map(|it| if it.is_ascii_alphanumeric() { it } else { b'-' })
            .collect::<SmallVec<u8, 32>>()
    };

    for (other, value) in request {
        if names.iter().any(|name| {
            name != other
                && name.as_str().len() == other.as_str().len()
                && letters(name) == letters(other)
        }) {
            writer.add(other).add(value);
        }
    }

    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directives::tests::headers;

    const URL: FetchKey = FetchKey {
        key: 1,
        needs_public: false,
        unknown_headers: None,
        is_per_caller: false,
    };

    #[test]
    fn requests_share_a_variant_only_if_their_headers_mean_the_same() {
        for (response, first, second, is_shared) in [
            ("vary: a, B", "a: 1 | c: 1", "c: 2 | a: 1", true),
            ("vary: a", "a: 1,2", "a: 1 | a: 2", true),
            ("vary: a", "a: 1", "a: 2", false),
            ("vary: a", "a: ", "", false),
            ("vary: a, b", "a: 1", "b: 1", false),
            ("vary: a", "a: \"1, 2\"", "a: \"1,2\"", false),
            (
                "vary: accept-language",
                "accept-language: de, EN; q=0.5",
                "accept-language: de,en;q=0.5",
                true,
            ),
            (
                "vary: accept-language",
                "accept-language: de, en",
                "accept-language: en, de",
                false,
            ),
            (
                "content-encoding: gzip",
                "accept-encoding: gzip, br",
                "accept-encoding: br,gzip",
                true,
            ),
            ("content-encoding: gzip", "accept-encoding: gzip", "", false),
        ] {
            let names = names(&headers(response)).expect("names");
            let [a, b] = [first, second]
                .map(|lines| variant(KeyWriter::without_secret(), URL, &names, &headers(lines)));
            assert_eq!(a == b, is_shared, "{response}: {first} and {second}");
        }
    }

    #[test]
    fn a_response_that_varies_by_everything_has_no_variants() {
        assert!(
            ["vary: *", "vary: a, *", "vary:  | vary: *"]
                .iter()
                .all(|lines| names(&headers(lines)).is_none())
        );
    }
}
