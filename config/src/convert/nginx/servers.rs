//! Finds the hosts that each server gets on each listener, and writes its routes for them.

use super::{
    Converter,
    listeners::Listener,
    scope::{Block, Scope},
    steps,
    values::Variables,
};
use crate::convert::{ConvertError, order};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Requests that a server treats alike.
struct Audience {
    /// An empty one stands for all that no server names.
    hosts: Vec<String>,
    listeners: Vec<String>,
    closed: Vec<String>,
}

impl<'a> Converter<'a> {
    pub(super) fn servers(&mut self) -> Result<(), ConvertError> {
        let directives = self.http.own().all("server").to_vec();
        let mut servers = Vec::new();
        let mut comments = Vec::new();
        let mut names = Vec::new();
        let mut unnamed = Vec::new();
        for directive in &directives {
            self.ledger.converted(&directive.origin);
            let server = self.http.enter(Block::read(&directive.block, 's', &mut self.ledger));
            names.push(self.names(&server));
            unnamed.push(self.ledger.take_reasons());
            comments.push(self.ledger.take_comments());
            servers.push(server);
        }
        let mut closed = vec![Vec::new(); servers.len()];
        let listeners = self.listeners(&servers, &mut closed);
        self.output.head.extend(self.ledger.take_comments());

        for (index, audiences) in audiences(&servers, &names, &unnamed, &listeners).into_iter().enumerate() {
            let server = &servers[index];
            self.read_locations(server);
            let title = names[index].first().filter(|_| servers.len() > 1).map_or("", String::as_str);
            for audience in audiences {
                let mut rules = self.server_rules(server, &audience.hosts, &names[index]);
                for rule in &mut rules {
                    rule.id = format!("{title} {}", rule.id);
                    rule.table.closed.extend(closed[index].iter().chain(&audience.closed).cloned());
                    if audience.listeners.len() < listeners.len() {
                        rule.table.keys.insert(0, ("listen", json!(audience.listeners)));
                    }
                }
                let mut routes = order::routes(&rules, &audience.hosts)?;
                if let Some(first) = routes.first_mut() {
                    let hosts: Vec<&str> =
                        audience.hosts.iter().map(|host| if host.is_empty() { "any other host" } else { host }).collect();
                    let hosts = if servers.len() == 1 && audience.hosts == [""] { "any host".into() } else { hosts.join(", ") };
                    let heading = format!("== {}: server for {hosts}", directives[index].origin.place);
                    first.comments.splice(0..0, [heading].into_iter().chain(comments[index].drain(..)));
                }
                self.output.add_routes(routes);
            }
        }
        Ok(())
    }

    fn names(&mut self, server: &Scope<'a>) -> Vec<String> {
        let mut names = Vec::new();
        for directive in server.own().all("server_name") {
            self.ledger.converted(&directive.origin);
            for written in &directive.args {
                let resolved = Variables::default().resolve(written);
                let name = if resolved.contains("${") { resolved } else { resolved.to_ascii_lowercase() };
                let is_name = |it: char| it.is_ascii_alphanumeric() || "-._${}".contains(it);
                match name.strip_prefix('.') {
                    _ if ["_", "", "-"].contains(&&*name) => {}
                    _ if !name.trim_start_matches("*.").chars().all(is_name) => {
                        self.ledger.close(&directive.origin, "shoal cannot tell which hosts this pattern names; list them");
                    }
                    Some(domain) => names.extend([domain.to_string(), format!("*{name}")]),
                    None => names.push(name),
                }
            }
        }
        names
    }
}

/// For each server. `unnamed` says why some of a server's hosts are not known.
fn audiences(servers: &[Scope<'_>], names: &[Vec<String>], unnamed: &[Vec<String>], listeners: &[Listener]) -> Vec<Vec<Audience>> {
    let mut all: Vec<BTreeMap<_, Vec<String>>> = vec![BTreeMap::new(); servers.len()];
    for listener in listeners {
        let others = || listener.servers.iter().filter(|index| **index != listener.default);
        // Their requests would reach the default server.
        let unknown: Vec<String> = others().flat_map(|index| unnamed[*index].clone()).collect();
        let needs_names = !unknown.is_empty() || others().flat_map(|index| &names[*index]).any(|name| name.starts_with('*'));
        let mut taken = BTreeSet::new();
        for index in &listener.servers {
            let asked = steps::asked_hosts(&servers[*index]);
            let (apart, mut hosts): (Vec<String>, Vec<String>) =
                names[*index].iter().filter(|name| taken.insert(*name)).cloned().partition(|name| asked.contains(name));
            let mut groups: Vec<(Vec<String>, Vec<String>)> = apart.into_iter().map(|host| (vec![host], Vec::new())).collect();
            if *index == listener.default {
                hosts.retain(|_| needs_names);
                if unknown.is_empty() {
                    hosts.push(String::new());
                } else {
                    groups.push((vec![String::new()], unknown.clone()));
                }
            }
            groups.push((hosts, Vec::new()));
            for group in groups.into_iter().filter(|(hosts, _)| !hosts.is_empty()) {
                all[*index].entry(group).or_default().push(listener.name.clone());
            }
        }
    }
    // Names come before "any other host".
    all.into_iter()
        .map(|groups| groups.into_iter().rev().map(|((hosts, closed), listeners)| Audience { hosts, listeners, closed }).collect())
        .collect()
}
