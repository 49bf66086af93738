//! Parses the limits that are written inline in a route, and the keys that limits count by.

use super::{path, value_template::is_claim_name};
use crate::{
    KeyPart, Rate,
    header_names::{ClaimRead, HeaderNameLog},
    problem::{PatternError, codes},
};
use std::ops::Range;

/// A rate limit that is written inline in a route instead of being defined in `[limit.NAME]`.
#[derive(Clone, PartialEq, Debug)]
pub struct InlineLimit {
    pub rate: Rate,
    pub burst: Option<u64>,
    /// The parts of the rate limit key, each with its byte range in the parsed text.
    pub key: Vec<(KeyPart, Range<usize>)>,
}

/// Returns whether a text is an inline limit and not a name. Names contain neither slashes nor
/// spaces.
pub fn is_inline_limit(text: &str) -> bool {
    text.contains(['/', ' '])
}

pub fn parse_inline_limit(
    text: &str,
    header_names: &mut HeaderNameLog,
) -> Result<InlineLimit, PatternError> {
    const FORM: &str = "use the name of a [limit.NAME] or the format RATE[ burst N] per KEY[,KEY], \
                        for example `10/s burst 20 per client_ip`";

    let wrong = |range: Range<usize>, message: String| {
        Err(PatternError::new(codes::BAD_LIMIT, range, message, FORM))
    };

    let mut words = Vec::new();
    let mut at = 0;
    for word in text.split(' ') {
        words.push((word, at..at + word.len()));
        at += word.len() + 1;
    }

    let (rate, burst, per) = match &words[..] {
        [rate, (word, _), burst, rest @ ..] if *word == "burst" => (rate, Some(burst), rest),
        [rate, rest @ ..] => (rate, None, rest),
        [] => unreachable!("splitting a text gives at least one piece"),
    };

    let rate = Rate::parse(rate.0).map_err(|error| {
        PatternError::new(
            codes::BAD_QUANTITY,
            rate.1.clone(),
            format!("invalid rate `{}`", rate.0),
            error.0,
        )
    })?;

    let burst = match burst {
        None => None,
        Some((number, range)) => match number.parse::<u64>() {
            Ok(burst @ 1..=BURST_MAX) => Some(burst),
            _ => {
                return wrong(
                    range.clone(),
                    format!("`burst` must be an integer of at least 1, not `{number}`"),
                );
            }
        },
    };

    let (keys, range) = match per {
        [(word, _), keys] if *word == "per" => keys,
        [] => return wrong(0..text.len(), "missing `per KEY` in this limit".to_string()),
        [(word, range), ..] if *word != "per" => {
            return wrong(range.clone(), format!("expected `per`, found `{word}`"));
        }
        [(_, range)] => return wrong(range.clone(), "missing key after `per`".to_string()),
        [_, _, (_, range), ..] => {
            return wrong(
                range.start..text.len(),
                "keys must be separated by commas, without spaces".to_string(),
            );
        }
        _ => return wrong(0..text.len(), "invalid limit syntax".to_string()),
    };

    let mut key = Vec::new();
    let mut at = range.start;
    for word in keys.split(',') {
        let part = if *keys == "all" {
            KeyPart::All
        } else {
            parse_key_part(word, header_names).map_err(|error| error.shifted(at))?
        };

        if key.iter().any(|(earlier, _)| *earlier == part) {
            return wrong(at..at + word.len(), format!("duplicate key `{word}`"));
        }

        key.push((part, at..at + word.len()));
        at += word.len() + 1;
    }

    Ok(InlineLimit { rate, burst, key })
}

/// The largest burst of a limit: above any real burst, and small enough not to overflow.
pub const BURST_MAX: u64 = 1_000_000_000;

pub fn parse_key_part(
    text: &str,
    header_names: &mut HeaderNameLog,
) -> Result<KeyPart, PatternError> {
    const FORM: &str = "use client_ip, client, api_key, claim:NAME, header:NAME, cookie:NAME, \
                        path:CAPTURE, host or route; limits also accept `all`";

    let all = 0..text.len();
    let wrong = |message: String| {
        Err(PatternError::new(
            codes::BAD_KEY,
            all.clone(),
            message,
            FORM,
        ))
    };

    match text.split_once(':') {
        None => match text {
            "client_ip" => Ok(KeyPart::ClientIp),
            "client" => Ok(KeyPart::Client),
            "api_key" => Ok(KeyPart::ApiKey),
            "host" => Ok(KeyPart::Host),
            "route" => Ok(KeyPart::Route),
            "all" => wrong(
                "`all` is only valid in limits and cannot be combined with other keys".to_string(),
            ),
            _ => {
                let near = crate::spelling::closest_match(
                    text,
                    ["client_ip", "client", "api_key", "host", "route"],
                );
                wrong(format!(
                    "invalid key `{text}`{}",
                    near.map(|near| format!("; did you mean `{near}`?"))
                        .unwrap_or_default()
                ))
            }
        },
        Some((_, "")) => wrong(format!("missing name after the colon in `{text}`")),
        Some(("claim", name)) if is_claim_name(name) => {
            header_names.read_claim(ClaimRead::Named(name.into()));
            Ok(KeyPart::Claim(name.into()))
        }
        Some(("header", name)) => match header_names.parse(name) {
            Ok(name) => Ok(KeyPart::Header(name)),
            Err(error) => Err(error.shifted("header:".len())),
        },
        Some(("cookie", name))
            if name
                .trim_start_matches(crate::ANY_CASE)
                .bytes()
                .all(|b| b.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?={}".contains(&b)) =>
        {
            Ok(KeyPart::Cookie(name.into()))
        }
        Some(("path", name)) if path::is_capture_name(name) => Ok(KeyPart::Path(name.into())),
        Some(_) => wrong(format!("invalid key `{text}`")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderName;

    #[test]
    fn keys_are_parsed() {
        for (text, expected) in [
            ("client_ip", Ok(KeyPart::ClientIp)),
            ("host", Ok(KeyPart::Host)),
            ("route", Ok(KeyPart::Route)),
            (
                "header:X-Tenant",
                Ok(KeyPart::Header(HeaderName::from_static("x-tenant"))),
            ),
            ("cookie:sid", Ok(KeyPart::Cookie("sid".into()))),
            ("path:id", Ok(KeyPart::Path("id".into()))),
            ("clientip", Err(codes::BAD_KEY)),
            ("header:", Err(codes::BAD_KEY)),
            ("header:x_y", Err(codes::BAD_HEADER)),
            ("path:a-b", Err(codes::BAD_KEY)),
            ("principal", Err(codes::BAD_KEY)),
            ("claim:sub", Ok(KeyPart::Claim("sub".into()))),
        ] {
            assert_eq!(
                parse_key_part(text, &mut HeaderNameLog::default()).map_err(|error| error.code),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn an_inline_limit_has_a_rate_a_burst_and_keys() {
        let check = |text: &str, expected: &str| {
            let found = match parse_inline_limit(text, &mut HeaderNameLog::default()) {
                Ok(limit) => {
                    format!(
                        "{} {:?} {:?}",
                        limit.rate,
                        limit.burst,
                        limit
                            .key
                            .iter()
                            .map(|(_, at)| &text[at.clone()])
                            .collect::<Vec<_>>()
                    )
                }
                Err(error) => format!("{} at `{}`", error.code, &text[error.range]),
            };
            assert_eq!(found, expected, "{text}");
        };

        check("10/s per client_ip", "10/s None [\"client_ip\"]");
        check(
            "5/min burst 20 per header:x-a,path:id",
            "5/min Some(20) [\"header:x-a\", \"path:id\"]",
        );
        check("10/s per all", "10/s None [\"all\"]");
        check("10/s per all,host", "E1114 at `all`");
        check("10/s", "E1115 at `10/s`");
        check("10/s per", "E1115 at `per`");
        check("10/s by client_ip", "E1115 at `by`");
        check("10/m per client_ip", "E1104 at `10/m`");
        check("10/s burst 0 per client_ip", "E1115 at `0`");
        check("10/s per client_ip, host", "E1115 at `host`");
        check("10/s per client_ip,", "E1114 at ``");
        check("10/s per client_ip host", "E1115 at `host`");
        check("10/s per host,host", "E1115 at `host`");
        check("10/s per client_ip,hots", "E1114 at `hots`");
    }
}
