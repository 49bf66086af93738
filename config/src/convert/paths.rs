//! Sets of paths, as a location or a route of the original takes them, and changes of their start.

use super::toml_text::Keys;
use regex::Regex;
use serde_json::json;

/// Characters of ASCII that routes see percent-encoded. nginx matches the decoded path.
pub(super) const ENCODED: &str = " \"<>[]^`{|}%?#";

pub(super) const ANY_REST: &str = ".*";

/// All texts are in the normal form of a path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Paths {
    Exact(String),
    /// This path, which has no slash at its end, and all below it. The part after it is the capture `rest`.
    Folder(String),
    /// What follows `start` has to fit the expression `rest`, and is the capture of that name.
    Prefix {
        start: String,
        rest: String,
    },
    /// The expression is for the whole path. All that it matches begins with `start`.
    Regex {
        start: String,
        regex: String,
    },
}

impl Paths {
    pub(super) fn prefix(start: &str) -> Self {
        Self::Prefix { start: start.into(), rest: ANY_REST.into() }
    }

    pub(super) fn start(&self) -> &str {
        match self {
            Self::Exact(start) | Self::Folder(start) | Self::Prefix { start, .. } | Self::Regex { start, .. } => start,
        }
    }

    /// For `path_regex`.
    pub(super) fn regex(&self) -> String {
        match self {
            Self::Exact(path) => format!("/(?<rest>{})", escape(path.get(1..).unwrap_or_default())),
            Self::Folder(path) => format!("{}(?<rest>(?:/.*)?)", escape(path)),
            Self::Prefix { start, rest } => format!("{}(?<rest>{rest})", escape(start)),
            Self::Regex { regex, .. } => regex.clone(),
        }
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        match self {
            Self::Exact(own) => own == path,
            _ if !path.starts_with(self.start()) => false,
            Self::Prefix { rest, .. } if rest == ANY_REST => true,
            _ => Regex::new(&format!("^(?:{})$", self.regex())).is_ok_and(|regex| regex.is_match(path)),
        }
    }

    /// False only if no path is in both.
    pub(super) fn may_overlap(&self, other: &Self) -> bool {
        let (short, long) = if self.start().len() <= other.start().len() { (self, other) } else { (other, self) };
        match (short, long.start().strip_prefix(short.start())) {
            (_, None) => false,
            (_, Some("")) => true,
            (Self::Exact(_), _) => false,
            (Self::Folder(_), Some(rest)) => rest.starts_with('/'),
            _ => true,
        }
    }

    /// The keys that put `new` in the place of the start of these paths. `None` if an expression hides where the rest begins.
    pub(super) fn replace_start(&self, new: &str) -> Option<Keys> {
        let old = self.start();
        let stripped = old.strip_suffix(new).filter(|_| new.starts_with('/') || matches!(self, Self::Folder(_)) && new.is_empty());
        Some(match (self, stripped) {
            _ if old == new => Keys::new(),
            (Self::Exact(_), _) => vec![("request.path", json!(with_slash(new)))],
            (_, Some(prefix)) if is_plain(prefix) => vec![("request.strip_prefix", json!(prefix))],
            (Self::Regex { .. }, _) => return None,
            (Self::Folder(_), _) => vec![("request.path", json!(format!("{new}/{{rest}}")))],
            _ => vec![("request.path", json!(format!("{}{{rest}}", with_slash(new))))],
        })
    }
}

pub(super) fn with_slash(path: &str) -> String {
    if path.starts_with('/') { path.into() } else { format!("/{path}") }
}

/// Whether `match` can have this path as it is.
pub(super) fn is_plain(path: &str) -> bool {
    path.chars().all(|it| it.is_ascii_alphanumeric() || "/-._~@:+,=%".contains(it))
        && !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// A decoded path in the form in which routes see it.
pub(crate) fn encode(path: &str) -> String {
    let byte = |byte: u8| match char::from(byte) {
        plain if byte.is_ascii_graphic() && !ENCODED.contains(plain) => plain.to_string(),
        _ => format!("%{byte:02X}"),
    };
    path.bytes().map(byte).collect()
}

/// With fewer backslashes than `regex::escape` writes.
pub(crate) fn escape(text: &str) -> String {
    text.chars().flat_map(|it| r"\.+*?()|[]{}^$".contains(it).then_some('\\').into_iter().chain([it])).collect()
}

/// An expression for all texts that begin with none of these.
pub(super) fn not_beginning_with(starts: &[&str]) -> String {
    let mut alternatives = Vec::new();
    let beginnings: std::collections::BTreeSet<&str> = starts.iter().flat_map(|start| (0..start.len()).map(|end| &start[..end])).collect();
    for beginning in beginnings.into_iter().filter(|beginning| !starts.iter().any(|start| beginning.starts_with(start))) {
        let next: String = starts.iter().filter_map(|start| start.strip_prefix(beginning)?.get(..1)).map(regex::escape).collect();
        alternatives.push(format!("{}(?:[^{next}].*)?", escape(beginning)));
    }
    alternatives.join("|")
}
