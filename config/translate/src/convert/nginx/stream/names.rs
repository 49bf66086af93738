//! Looks up TLS server names as nginx does among `server_name` directives and in a `map`.
//!
//! What is looked up is a *host*, which stands for the connections of a tunnel: an exact name, a
//! wildcard for the names that no more specific host takes, or [`OTHERS`].

use crate::convert::{
    ledger::Ledger,
    nginx::{servers::wildcards_for, syntax::Directive, values::Variables},
};
use std::{collections::BTreeMap, net::IpAddr};

/// The host that stands for all connections that no other host takes, with or without a name.
pub(super) const OTHERS: &str = "*";

pub(super) enum Found<T> {
    Entry(T),
    Nothing,
    /// The names of a wildcard have different entries: `*.example.com` in a table with `mail.*`.
    Ambiguous,
}

/// Values by exact name and by wildcard.
pub(super) struct NameTable<T> {
    exact: BTreeMap<String, T>,
    wildcards: BTreeMap<String, T>,
    has_trailing_wildcard: bool,
}

impl<T: Copy> NameTable<T> {
    pub(super) fn new() -> Self {
        Self {
            exact: BTreeMap::new(),
            wildcards: BTreeMap::new(),
            has_trailing_wildcard: false,
        }
    }

    /// Adds a name or a wildcard. If it is there already, the first value stays.
    pub(super) fn add(&mut self, name: &str, value: T) {
        self.has_trailing_wildcard |= name.ends_with(".*");
        let table = if name.contains('*') {
            &mut self.wildcards
        } else {
            &mut self.exact
        };
        table.entry(name.into()).or_insert(value);
    }

    /// Returns the names and wildcards that a tunnel can take.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        let names = self.exact.keys().chain(self.wildcards.keys());
        names
            .map(String::as_str)
            .filter(|name| is_server_name(name))
    }

    pub(super) fn find(&self, host: &str) -> Found<T> {
        let by_wildcard =
            || wildcards_for(host).find_map(|it| Some((self.wildcards.get(&it)?, it)));
        let is_leading_wildcard = host.starts_with("*.");

        if let Some(value) = self.exact.get(host) {
            return Found::Entry(*value);
        }

        match by_wildcard() {
            Some((value, wildcard)) if !is_leading_wildcard || wildcard.starts_with('*') => {
                Found::Entry(*value)
            }
            _ if is_leading_wildcard && self.has_trailing_wildcard => Found::Ambiguous,
            _ => Found::Nothing,
        }
    }
}

/// A `map` of a `stream` block.
pub(super) struct NameMap<'a> {
    pub(super) directive: &'a Directive,
    pub(super) entries: NameTable<&'a str>,
    pub(super) default: &'a str,
    /// Whether a key is a regular expression. nginx tries those after all others.
    pub(super) has_expression: bool,
    /// The keys that no server name matches, such as a wildcard without `hostnames`.
    unmatched: Vec<&'a Directive>,
}

impl<'a> NameMap<'a> {
    /// Returns `None` for `geo`, for a missing included file, and for an invalid entry.
    pub(super) fn read(directive: &'a Directive) -> Option<Self> {
        if directive.name() != "map" {
            return None;
        }

        let mut map = Self {
            directive,
            entries: NameTable::new(),
            default: "",
            has_expression: false,
            unmatched: Vec::new(),
        };
        let mut has_hostnames = false;
        for entry in &directive.block {
            match (entry.name(), &entry.args[..]) {
                ("hostnames", []) => has_hostnames = true,
                ("volatile", []) => {}
                ("include", _) => return None,
                ("default", [value]) => map.default = value,
                (key, [_]) if key.starts_with('~') => map.has_expression = true,
                (_, [value]) => map.add(entry, value, has_hostnames),
                _ => return None,
            }
        }

        Some(map)
    }

    fn add(&mut self, entry: &'a Directive, value: &'a str, has_hostnames: bool) {
        let written = entry.name();
        let key = in_lower_case(written.strip_prefix('\\').unwrap_or(written));

        if has_hostnames && let Some(domain) = key.strip_prefix('.') {
            self.entries.add(domain, value);
            self.entries.add(&format!("*.{domain}"), value);
            return;
        }

        let is_literal_star = !has_hostnames && key.contains('*');
        if is_literal_star || !(key.is_empty() || is_server_name(&key)) {
            self.unmatched.push(entry);
        }
        if !is_literal_star {
            self.entries.add(&key, value);
        }
    }

    /// Records the keys that become no tunnel, in a map of server names.
    pub(super) fn note_unmatched(&self, ledger: &mut Ledger) {
        for entry in &self.unmatched {
            ledger.lost(
                &entry.origin,
                "this key is not a DNS name, or is a wildcard in a `map` without `hostnames`, so \
                 no tunnel takes it",
            );
        }
    }
}

/// Returns a name in lower case, unless it has an environment variable.
pub(super) fn in_lower_case(written: &str) -> String {
    let resolved = Variables::default().resolve(written);
    if resolved.contains("${") {
        resolved
    } else {
        resolved.to_ascii_lowercase()
    }
}

/// Whether `name` can be the `host` of a tunnel.
pub(super) fn is_server_name(name: &str) -> bool {
    let fixed = name.strip_prefix("*.").or(name.strip_suffix(".*"));
    let is_dns_name =
        config::pattern::is_host(fixed.unwrap_or(name)) && name.parse::<IpAddr>().is_err();

    is_dns_name || name.contains("${")
}
