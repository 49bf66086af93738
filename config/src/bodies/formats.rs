//! Decides how strictly strings are validated against their `format`. Frameworks, their clients and
//! browsers write some formats differently from what JSON Schema specifies.

use regex::Regex;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Strictness {
    #[default]
    Lenient,
    Strict,
    None,
}

/// How strictly each string format is checked: the `formats` setting of `openapi` and `validate`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct FormatRules {
    pub default: Strictness,
    #[serde(flatten)]
    pub single: BTreeMap<Arc<str>, Strictness>,
}

impl FormatRules {
    pub(super) fn get(&self, format: &str) -> Strictness {
        self.single.get(format).copied().unwrap_or(self.default)
    }
}

/// Returns the lenient check for a string format; `None` if the format has no other form than that
/// of its standard.
pub(super) fn lenient_check(format: &str) -> Option<fn(&str) -> bool> {
    Some(match format {
        "time" => is_time,
        "date-time" => |text| {
            text.split_once(['T', 't', ' '])
                .is_some_and(|(date, time)| is_date(date) && is_time(time))
        },
        "duration" => is_duration,
        "email" => |text| {
            text.rsplit_once('@').is_some_and(|(name, host)| {
                is_word(host) && (is_word(name) || name.starts_with('"'))
            })
        },
        "uri" => |text| SCHEME.is_match(text) && is_word(text),
        _ => return None,
    })
}

fn compiled(pattern: &str) -> Regex {
    Regex::new(pattern).expect("it is a pattern")
}

static SCHEME: LazyLock<Regex> = LazyLock::new(|| compiled("^[A-Za-z][A-Za-z0-9+.-]*:"));

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.as_bytes()[4] == b'-' && text.parse::<jiff::civil::Date>().is_ok()
}

/// Whether a string is a time of day. Seconds and the offset may be left out.
fn is_time(text: &str) -> bool {
    static TIME: LazyLock<Regex> = LazyLock::new(|| {
        compiled(
            "^([01][0-9]|2[0-3]):[0-5][0-9](:([0-5][0-9]|60)([.,][0-9]+)?)?([Zz]|[+-]([01][0-9]|2[0-3])(:?[0-5][0-9])?)?$",
        )
    });

    TIME.is_match(text)
}

/// Whether a string is a duration: as in ISO 8601 with a sign and fractions, as in Django and .NET,
/// or in seconds as in Protocol Buffers.
fn is_duration(text: &str) -> bool {
    static DURATION: LazyLock<Regex> = LazyLock::new(|| {
        let pattern = "^[+-]?(P(#Y)?(#M)?(#W)?(#D)?(T(#H)?(#M)?(#S)?)?|([0-9]+[ \
                       .])?[0-9]{1,2}:[0-5][0-9]:[0-5][0-9]([.][0-9]+)?|#s)$";
        compiled(&pattern.replace('#', "-?[0-9]+([.,][0-9]+)?"))
    });

    DURATION.is_match(text) && !text.ends_with(['P', 'T'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_pass_as_frameworks_and_browsers_write_them() {
        for (format, fitting, others) in [
            (
                "time",
                "10:30|10:30:00|10:30:00.123456|10:30:00Z|23:59:60+01:00",
                "24:00|10|10:30:00+|soon",
            ),
            (
                "date-time",
                "2026-01-31T10:30|2026-01-31 10:30:00+0100|2026-01-31t10:30:00.5z",
                "2026-02-30T10:30|2026-01-31|20260131T10:30",
            ),
            (
                "duration",
                "PT0.5S|P1DT1H30S|-P3W|1 02:03:04.5|00:10:00|3.5s",
                "P|P1DT|PT1D|5|",
            ),
            ("email", "jörg@büro.example|a@b", "a|@b|a b@c|"),
            (
                "uri",
                "https://example.com/ü?a[]=1|urn:a",
                "/a|https://a b|",
            ),
        ] {
            let fits = lenient_check(format).expect("it has a lenient form");
            for text in fitting.split('|') {
                assert!(fits(text), "{format} {text}");
            }

            for text in others.split('|') {
                assert!(!fits(text), "{format} {text}");
            }
        }
    }
}
