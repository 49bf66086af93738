//! Finds the address that a `proxy_pass` with variables has for the connections of one host.
//!
//! The port, constants from `set`, the server name, and each `map` of these are known during
//! conversion. Any other variable closes the tunnel.

use super::names::{Found, NameMap, OTHERS, in_lower_case};
use crate::convert::{
    ledger::Ledger,
    nginx::{
        listeners::Listener,
        maps,
        scope::Scope,
        syntax::Directive,
        values::{self, Variables},
    },
};
use std::collections::{BTreeMap, BTreeSet};

/// Maps can be built from each other, so the length of an address and the number of its variables
/// bound the work.
const ADDRESS_LENGTH_MAX: usize = 512;
const VARIABLES_MAX: usize = 4;

const PREREAD_NAME: &str = "ssl_preread_server_name";
const TLS_NAME: &str = "ssl_server_name";

/// What is known about the variables of the connections on one listener.
pub(super) struct Addresses<'m, 'a> {
    maps: &'m BTreeMap<String, NameMap<'a>>,
    variables: Variables,
    /// The variable that has the caller's server name, if nginx reads one on this listener.
    name_variable: Option<&'static str>,
}

impl<'m, 'a> Addresses<'m, 'a> {
    /// `default` is the listener's default server. nginx runs its `set` directives, and no others,
    /// before it reads the server name.
    pub(super) fn new(
        maps: &'m BTreeMap<String, NameMap<'a>>,
        listener: &Listener,
        default: &Scope<'a>,
        ledger: &mut Ledger,
    ) -> Self {
        let preread = default.enabled("ssl_preread");
        let mut variables = Variables::default();
        variables.set("server_port", &listener.port);
        match preread {
            Some(preread) => ledger.converted(&preread.origin),
            None => variables.set(PREREAD_NAME, ""),
        }
        if !listener.is_tls {
            variables.set(TLS_NAME, "");
        }

        for set in default.own_block().all("set") {
            ledger.converted(&set.origin);
            let value = variables.resolve(set.arg(1));
            let is_constant = !value.contains("$(");
            variables.set(set.arg(0), if is_constant { &value } else { "$()" });
        }

        // Where nginx terminates TLS, `ssl_preread` reads a second handshake within the first.
        let name_variable = if listener.is_tls {
            Some(TLS_NAME)
        } else {
            preread.map(|_| PREREAD_NAME)
        };
        Self {
            maps,
            variables,
            name_variable,
        }
    }

    pub(super) fn knows_names(&self) -> bool {
        self.name_variable.is_some()
    }

    /// Returns the maps of the server name on which the address of `pass` depends.
    pub(super) fn maps_of_names(&self, pass: &'a Directive) -> Vec<&'m NameMap<'a>> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        let mut texts = vec![pass.arg(0)];
        while let Some(text) = texts.pop() {
            for name in values::variables_in(&self.variables.resolve(text)) {
                if let Some(map) = self.maps.get(name)
                    && seen.insert(name.to_string())
                {
                    texts.push(map.directive.arg(0));
                    texts.extend(map.directive.block.iter().map(|entry| entry.arg(0)));
                    found.push(map);
                }
            }
        }

        found.retain(|map| self.is_of_names(map));
        found
    }

    fn is_of_names(&self, map: &NameMap<'_>) -> bool {
        let source = self.variables.resolve(map.directive.arg(0));
        self.knows_names() && values::only_variable(&source) == self.name_variable
    }

    /// Returns the address of `pass` for the connections of `host`, or `None` if it differs
    /// between them.
    pub(super) fn get(&self, pass: &Directive, host: &str, ledger: &mut Ledger) -> Option<String> {
        self.expand(pass.arg(0), host, 0, ledger)
    }

    /// `depth` counts the maps that have been followed to reach `written`.
    fn expand(
        &self,
        written: &str,
        host: &str,
        depth: usize,
        ledger: &mut Ledger,
    ) -> Option<String> {
        let resolved = self.variables.resolve(written);
        let names: BTreeSet<&str> = values::variables_in(&resolved).collect();
        if names.len() > VARIABLES_MAX || depth > maps::DEPTH_MAX {
            return None;
        }

        let mut text = resolved.clone();
        for name in names {
            let value = if Some(name) == self.name_variable && !host.contains('*') {
                host.into()
            } else {
                let entry = self.entry(self.maps.get(name)?, host, depth, ledger)?;
                self.expand(entry, host, depth + 1, ledger)?
            };
            text = text.replace(&format!("$({name})"), &value);

            if text.len() > ADDRESS_LENGTH_MAX {
                return None;
            }
        }

        (!text.contains("$(")).then_some(text)
    }

    /// Returns the written value that `map` has for the connections of `host`.
    fn entry(
        &self,
        map: &NameMap<'a>,
        host: &str,
        depth: usize,
        ledger: &mut Ledger,
    ) -> Option<&'a str> {
        let origin = &map.directive.origin;
        let key = if self.is_of_names(map) {
            host.into()
        } else {
            let source = self.expand(map.directive.arg(0), host, depth + 1, ledger)?;
            if source.contains("${") || source.contains('*') {
                return None;
            }
            in_lower_case(&source)
        };

        ledger.converted(origin);
        match map.entries.find(&key) {
            Found::Entry(value) => return Some(value),
            Found::Ambiguous => return None,
            Found::Nothing => {}
        }

        if map.has_expression && !key.is_empty() {
            ledger.close(
                origin,
                "regular expressions cannot choose a tunnel; list the names, or use `hostnames` \
                 with wildcards",
            );
        }
        if key == OTHERS && matches!(map.entries.find(""), Found::Entry(it) if it != map.default) {
            ledger.close(
                origin,
                "connections without a server name go to the same tunnel as unknown names, so the \
                 key \"\" must have the value of `default`",
            );
        }

        Some(map.default)
    }
}
