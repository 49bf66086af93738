//! The names of routes, services and other configured items. Each kind has its own type, so that a
//! route name cannot be used to look up a service.

use serde::Serialize;
use std::{borrow::Borrow, fmt, sync::Arc};

macro_rules! name {
    ($(#[doc = $doc:expr])* $name:ident) => {
        $(#[doc = $doc])*
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
        #[serde(transparent)]
        pub struct $name(Arc<str>);

        impl $name {
            pub fn new(name: impl Into<Arc<str>>) -> Self {
                Self(name.into())
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl From<$name> for Arc<str> {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl From<&str> for $name {
            fn from(name: &str) -> Self {
                Self(name.into())
            }
        }
    };
}

name!(
    /// Name of a route: its `id`, or a name derived from its match.
    RouteId
);
name!(
    /// Name of a service, as in `[service.NAME]`.
    ServiceName
);
name!(
    /// Name of a limit, as in `[limit.NAME]`. An inline limit is named after its route and its
    /// position there.
    LimitName
);
name!(
    /// Name of an authentication provider, as in `[auth.NAME]`.
    ProviderName
);
name!(
    /// Name of a listener, as in `[listen.NAME]`.
    ListenerName
);

/// Returns whether a text is a DNS label in lower case. Names of clusters and regions must be,
/// because they appear in certificates.
pub fn is_dns_label(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=LABEL_MAX).contains(&text.len())
        && text.bytes().all(plain)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Returns whether a text is a node name: DNS labels with dots between them, 63 characters at most.
pub fn is_dns_name(text: &str) -> bool {
    text.len() <= LABEL_MAX && text.split('.').all(is_dns_label)
}

/// Returns whether a text can be the value of a label in Kubernetes: empty, or up to 63 letters,
/// digits, `-`, `_` and `.` that begin and end with a letter or a digit.
pub fn is_label_value(text: &str) -> bool {
    const MARKS: [char; 3] = ['-', '_', '.'];

    let plain = |character: char| character.is_ascii_alphanumeric() || MARKS.contains(&character);
    text.len() <= LABEL_MAX
        && text.chars().all(plain)
        && !text.starts_with(MARKS)
        && !text.ends_with(MARKS)
}

const LABEL_MAX: usize = 63;

/// Returns whether a header, given in lower case, identifies the caller. Only shoal may set such
/// headers: those that callers send are removed before routes are matched.
pub fn is_identity_header(name: &str) -> bool {
    name == "x-api-client" || name.starts_with("x-shoal-") || name.starts_with("x-jwt-")
}

/// Returns whether a name matches a pattern in which `*` stands for any characters.
pub fn glob(pattern: &str, name: &str) -> bool {
    let mut pieces = pattern.split('*');
    let first = pieces.next().unwrap_or_default();
    let Some(mut left) = name.strip_prefix(first) else {
        return false;
    };

    let mut pieces: Vec<&str> = pieces.collect();
    let Some(last) = pieces.pop() else {
        return left.is_empty();
    };

    for piece in pieces {
        match left.find(piece) {
            Some(at) => left = &left[at + piece.len()..],
            None => return false,
        }
    }

    left.len() >= last.len() && left.ends_with(last)
}

/// Returns whether a text is a valid name for a service, limit or other named definition: 1 to 128
/// letters, digits and `-`, `_`, `.`, `~`.
pub fn is_valid_name(text: &str) -> bool {
    (1..=128).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'~'))
}

/// Derives the id of a route from its match: `GET shop.example.com/v1/{sku}` becomes
/// `get-shop.example.com-v1-sku`.
pub fn route_id_from_match(text: &str) -> String {
    let mut id = String::new();
    for c in text.chars() {
        match c {
            'a'..='z' | '0'..='9' | '.' | '_' | '~' => id.push(c),
            'A'..='Z' => id.push(c.to_ascii_lowercase()),
            '*' if id.ends_with("all") => {}
            '*' => id.push_str("all"),
            _ if id.ends_with('-') || id.is_empty() => {}
            _ => id.push('-'),
        }

        if id.len() >= 100 {
            break;
        }
    }

    let id = id.trim_end_matches('-');
    if id.is_empty() {
        "root".to_string()
    } else {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_characters() {
        for (pattern, name, expected) in [
            ("*.toml", "a.toml", true),
            ("*.toml", ".toml", true),
            ("*.toml", "a.toml.bak", false),
            ("a*b*c", "abc", true),
            ("a*b*c", "a1b2c", true),
            ("a*b*c", "ac", false),
            ("a*a", "a", false),
            ("x", "x", true),
            ("x", "xy", false),
        ] {
            assert_eq!(glob(pattern, name), expected, "{pattern} {name}");
        }
    }
}
