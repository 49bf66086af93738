//! Collects the tunnels of a converted configuration, and repairs those that `shoal check` would
//! refuse.
//!
//! A closed tunnel keeps its listener and hosts, and denies every address. If not even that is
//! valid, the listener is omitted with all its tunnels, so that the rest of the file still works.

use super::{Output, unusable};
use crate::convert::{
    ConvertError,
    comment::closed_line,
    ledger::Ledger,
    toml_text::{Keys, TUNNEL_HEADER, Table},
};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const LEGEND: &str =
    "Tunnels marked `closed` refuse all connections until you fix them.";

#[derive(Default)]
pub(super) struct Tunnels {
    pub(super) tables: Vec<Table>,
    /// The keys of a tunnel that refuses all connections. Empty until one needs them.
    pub(super) refusing_keys: Keys,
    /// The names of the tunnels' listeners, by the headers of their tables.
    listeners: BTreeMap<String, String>,
    omitted: usize,
}

impl Tunnels {
    pub(super) fn count(&self) -> usize {
        self.tables.len() + self.omitted
    }

    pub(super) fn closed_count(&self) -> usize {
        let closed = self.tables.iter().filter(|it| !it.closed.is_empty());
        closed.count() + self.omitted
    }
}

/// A table that only concerns tunnels.
pub(super) enum TunnelPart {
    Listener { name: String },
    Tunnel { position: usize },
}

impl Output {
    /// Adds a tunnel. Its first key is its preferred id, and `listen` names one listener.
    pub(crate) fn add_tunnel(&mut self, mut tunnel: Table) {
        tunnel.header = TUNNEL_HEADER.into();
        if let Some((_, id)) = tunnel.keys.first_mut() {
            // Tunnels and routes share their ids.
            let wanted = id.as_str().unwrap_or_default();
            *id = self.unique_name("route", wanted).into();
        }
        if !tunnel.closed.is_empty() {
            self.refusing_keys();
        }

        let listener = listener_of(&tunnel);
        let header = format!("[listen.{listener}]");
        self.tunnels.listeners.insert(header, listener.into());
        self.tunnels.tables.push(tunnel);
    }

    /// Counts a tunnel that cannot be written at all, and lists the `reasons` at the top.
    pub(crate) fn omit_tunnel(&mut self, reasons: &[String]) {
        self.head.extend(reasons.iter().map(|it| closed_line(it)));
        self.tunnels.omitted += 1;
    }

    pub(crate) fn has_tunnels(&self) -> bool {
        !self.tunnels.tables.is_empty()
    }

    /// Returns the keys of a tunnel that refuses all connections. Every tunnel needs a service, so
    /// this defines one whose endpoint can never be a socket.
    pub(crate) fn refusing_keys(&mut self) -> Keys {
        let nowhere = vec![
            ("endpoints", json!(["unix:/dev/null"])),
            ("protocol", "tcp".into()),
        ];
        self.tunnels.refusing_keys = vec![
            ("service", self.define("service", "nowhere", nowhere).into()),
            ("deny", json!(["0.0.0.0/0", "::/0"])),
        ];

        self.tunnels.refusing_keys.clone()
    }

    /// `index` counts the tables, routes and tunnels in the order in which they are written.
    pub(super) fn tunnel_part_at(&self, index: usize) -> Option<TunnelPart> {
        if let Some(table) = self.tables.get(index) {
            let name = self.tunnels.listeners.get(&table.header)?.clone();
            return Some(TunnelPart::Listener { name });
        }

        let position = index.checked_sub(self.tables.len() + self.routes.len())?;
        (position < self.tunnels.tables.len()).then_some(TunnelPart::Tunnel { position })
    }

    /// Closes each tunnel that has one of the `errors`. Omits each listener that has one, or whose
    /// tunnel has one although it is closed.
    pub(super) fn repair_tunnels(
        &mut self,
        errors: Vec<(TunnelPart, &str)>,
        ledger: &mut Ledger,
    ) -> Result<(), ConvertError> {
        let mut newly_closed = BTreeSet::new();
        let mut invalid_listeners = BTreeMap::new();
        for (part, message) in errors {
            match part {
                TunnelPart::Listener { name } => {
                    invalid_listeners.entry(name).or_insert(message);
                }
                TunnelPart::Tunnel { position } => {
                    let tunnel = &mut self.tunnels.tables[position];
                    if tunnel.closed.is_empty() || newly_closed.contains(&position) {
                        let reason = format!("tunnel {} is invalid: {message}", tunnel.keys[0].1);
                        ledger.note(&closed_line(&reason));
                        tunnel.closed.push(reason);
                        newly_closed.insert(position);
                    } else {
                        let name = listener_of(tunnel).to_string();
                        invalid_listeners.entry(name).or_insert(message);
                    }
                }
            }
        }

        if !newly_closed.is_empty() {
            self.refusing_keys();
        }

        for (name, message) in invalid_listeners {
            self.omit_listener(&name, message, ledger)?;
        }

        Ok(())
    }

    fn omit_listener(
        &mut self,
        name: &str,
        message: &str,
        ledger: &mut Ledger,
    ) -> Result<(), ConvertError> {
        let header = format!("[listen.{name}]");
        let tunnels = &mut self.tunnels.tables;
        let own_count = tunnels.iter().filter(|it| listener_of(it) == name).count();
        if own_count == tunnels.len() && self.routes.is_empty() {
            return Err(unusable(format!(
                "the converted {header} is invalid: {message}"
            )));
        }

        tunnels.retain(|tunnel| listener_of(tunnel) != name);
        self.tables.retain(|table| table.header != header);
        self.tunnels.omitted += own_count;

        let reason = format!("{header} is invalid and was omitted with its tunnels: {message}");
        let line = closed_line(&reason);
        ledger.note(&line);
        self.head.push(line);
        Ok(())
    }
}

fn listener_of(tunnel: &Table) -> &str {
    let name = tunnel.get("listen").and_then(|name| name.as_str());
    name.unwrap_or_default()
}
