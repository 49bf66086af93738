//! Which content codings a caller accepts (RFC 9110 section 12.5.3).

use http::{HeaderMap, header};
use protocol::content_coding::ContentCoding;
use std::cmp::Reverse;
use strum::{EnumCount as _, VariantArray};

/// `q=1`, which is also the weight of an entry without `q`.
const WEIGHT_MAX: u16 = 1000;

/// The weights of `Accept-Encoding`, in thousandths. 0 means that a coding is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct AcceptedCodings {
    /// The weight of each coding, in the order of the variants of [`ContentCoding`].
    weights: [u16; ContentCoding::COUNT],
    /// The weight of `identity`, an uncompressed response. `None` if the caller gives none: it then
    /// accepts such a response, but prefers every coding that it names.
    original: Option<u16>,
}

impl AcceptedCodings {
    /// Parses `Accept-Encoding`. Without the field no coding is accepted: the standard allows any
    /// then, but many such callers can decode none. Entries that cannot be understood accept
    /// nothing either.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Self {
        let mut named = [None; ContentCoding::COUNT];
        let mut original = None;
        let mut wildcard = None;
        let lines = headers
            .get_all(header::ACCEPT_ENCODING)
            .into_iter()
            .filter_map(|line| line.to_str().ok());

        for entry in lines.flat_map(|line| line.split(',')) {
            let mut parts = entry.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default().to_ascii_lowercase();
            let weight = parts
                .find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")))
                .map_or(WEIGHT_MAX, parse_weight);

            match &*name {
                "identity" => original = Some(weight),
                "*" => wildcard = Some(weight),
                "x-gzip" => named[ContentCoding::Gzip as usize] = Some(weight),
                name => {
                    let mut codings = ContentCoding::VARIANTS.iter();
                    if let Some(&coding) = codings.find(|coding| coding.name() == name) {
                        named[coding as usize] = Some(weight);
                    }
                }
            }
        }

        // `*` stands for gzip only: a caller that names no codings is most likely to know the
        // oldest.
        let gzip = &mut named[ContentCoding::Gzip as usize];
        *gzip = gzip.or(wildcard);

        Self {
            weights: named.map(Option::unwrap_or_default),
            original: original.or(wildcard),
        }
    }

    fn weight(&self, coding: ContentCoding) -> u16 {
        self.weights[coding as usize]
    }

    /// The lowest weight that a coding needs to be used: above 0, and at least that of an
    /// uncompressed response.
    fn weight_min(&self) -> u16 {
        self.original.unwrap_or_default().max(1)
    }

    pub(crate) fn accepts(&self, coding: ContentCoding) -> bool {
        self.weight(coding) > 0
    }

    /// Whether a response without a coding is not acceptable.
    pub(crate) fn refuses_original(&self) -> bool {
        self.original == Some(0)
    }

    /// Returns the codings that the caller weights at least as high as no compression, the best
    /// first.
    pub(crate) fn in_order(&self) -> Vec<ContentCoding> {
        let mut codings = ContentCoding::VARIANTS.to_vec();
        codings.retain(|coding| self.weight(*coding) >= self.weight_min());
        codings.sort_by_key(|coding| Reverse(self.weight(*coding)));
        codings
    }

    /// The coding that the caller prefers. `None` if it accepts none, or prefers a response without
    /// one.
    pub(crate) fn preferred(&self) -> Option<ContentCoding> {
        // Of codings with equal weights, the first variant wins. `max_by_key` returns the last, so
        // the order is reversed.
        let codings = ContentCoding::VARIANTS.iter().copied().rev();
        let best = codings.max_by_key(|coding| self.weight(*coding))?;
        (self.weight(best) >= self.weight_min()).then_some(best)
    }
}

/// Parses a `q` value into thousandths. An invalid one is 0.
fn parse_weight(written: &str) -> u16 {
    written
        .parse::<f32>()
        .ok()
        .filter(|weight| (0.0..=1.0).contains(weight))
        .map_or(0, |weight| (weight * 1000.0).round() as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ContentCoding::{Brotli, Gzip, Zstd};

    #[test]
    fn the_caller_decides_which_coding_it_gets() {
        let cases: &[(&[&str], Option<ContentCoding>)] = &[
            (&[], None),
            (&[""], None),
            (&["gzip"], Some(Gzip)),
            (&["GZip"], Some(Gzip)),
            (&["x-gzip"], Some(Gzip)),
            // As browsers and curl send it.
            (&["gzip, deflate, br, zstd"], Some(Zstd)),
            (&["gzip, deflate, br"], Some(Brotli)),
            (&["gzip,deflate", "br"], Some(Brotli)),
            (&["gzip;q=1.0, zstd;q=0.5"], Some(Gzip)),
            (&["br;q=0.9 , gzip ; q=0.901"], Some(Gzip)),
            (&["gzip;q=0"], None),
            (&["gzip;q=0.000, br;Q=0.001"], Some(Brotli)),
            (&["deflate, compress"], None),
            (&["*"], Some(Gzip)),
            (&["*;q=0"], None),
            (&["gzip;q=0, *"], None),
            (&["identity"], None),
            (&["identity, gzip"], Some(Gzip)),
            (&["identity, gzip;q=0.5"], None),
            (&["identity;q=0.4, gzip;q=0.5"], Some(Gzip)),
            (&["identity;q=0"], None),
            (&["identity;q=0, br;q=0.1"], Some(Brotli)),
            // Nonsense.
            (&[",,;;=,q=1,;q=1"], None),
            (&["gzip;q=nan"], None),
            (&["gzip;q=-1, br;q=2, zstd;q="], None),
            (&["gzip gzip"], None),
            (&["gzip;level=9"], Some(Gzip)),
            (&["brotli, gzip;q=0.1"], Some(Gzip)),
        ];

        for (lines, expected) in cases {
            assert_eq!(accepted(lines).preferred(), *expected, "{lines:?}");
        }
    }

    #[test]
    fn a_response_without_coding_is_accepted_unless_it_is_refused() {
        for (line, refused) in [
            ("gzip", false),
            ("identity;q=0", true),
            ("gzip, *;q=0", true),
            ("identity;q=0.1, *;q=0", false),
            ("*", false),
        ] {
            assert_eq!(accepted(&[line]).refuses_original(), refused, "{line}");
        }
    }

    fn accepted(lines: &[&'static str]) -> AcceptedCodings {
        let lines = lines.iter().map(|line| {
            (
                header::ACCEPT_ENCODING,
                http::HeaderValue::from_static(line),
            )
        });

        let mut headers = HeaderMap::new();
        for (name, line) in lines {
            headers.append(name, line);
        }

        AcceptedCodings::from_headers(&headers)
    }
}
