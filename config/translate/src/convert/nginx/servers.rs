//! Determines which hosts each nginx `server` block serves on each listener, and generates the
//! block's routes for those hosts.

use super::{
    Converter,
    conditions::{Comparison, Condition},
    listeners::Listener,
    maps,
    scope::{Block, Scope},
    syntax::Directive,
    values::Variables,
};
use crate::convert::{
    comment::Comment,
    order::{self, Rule},
    paths::Paths,
    toml_text::Table,
};
use serde_json::json;
use std::collections::BTreeMap;

/// A group of listeners and hosts for whose requests an nginx `server` block yields the same rules.
struct Audience {
    /// The host names in this group. An empty string stands for all hosts that no nginx `server`
    /// block names.
    hosts: Vec<String>,
    listeners: Vec<String>,
    rules: Vec<Rule>,
}

/// The host names that one nginx `server` block gets on one listener.
#[derive(Clone, Default)]
struct Hosts {
    names: Vec<String>,
    is_default: bool,
    /// Whether the routes of a default server must list its host names instead of only matching all
    /// hosts, because other routes might otherwise take those hosts.
    needs_names: bool,
    /// The reasons why some host names of other nginx servers could not be determined. Their
    /// requests would reach the default server.
    unknown: Vec<String>,
}

impl<'a> Converter<'a> {
    pub(super) fn servers(&mut self) {
        let directives = self.http.own().all("server").to_vec();
        let mut servers = Vec::new();
        let mut comments = Vec::new();
        let mut names = Vec::new();
        let mut unnamed = Vec::new();
        for directive in &directives {
            self.ledger.converted(&directive.origin);
            let server = self
                .http
                .enter(Block::read(&directive.block, 's', &mut self.ledger));
            names.push(self.names(&server));
            unnamed.push(self.ledger.take_reasons());
            comments.push(self.ledger.take_comments());
            servers.push(server);
        }

        let mut closed = vec![Vec::new(); servers.len()];
        let listeners = self.listeners(&servers, &mut closed);
        self.output
            .head
            .extend(self.ledger.take_comments().iter().map(ToString::to_string));

        let mut asked = Vec::new();
        for directive in &directives {
            self.add_asked_hosts(&directive.block, 0, &mut asked);
        }

        let hosts: Vec<Vec<Hosts>> = listeners
            .iter()
            .map(|listener| hosts_on(listener, &names, &unnamed, &asked))
            .collect();

        for (index, server) in servers.iter().enumerate() {
            self.read_locations(server);
            let title = if servers.len() > 1 {
                names[index].first().map_or("", String::as_str)
            } else {
                ""
            };

            let own = listeners
                .iter()
                .zip(hosts.iter().map(|hosts| &hosts[index]));
            let reads_host = self.add_asked_hosts(&directives[index].block, 0, &mut Vec::new());
            for mut audience in self.audiences(server, own, reads_host) {
                let mut rules = std::mem::take(&mut audience.rules);
                for rule in &mut rules {
                    rule.id = format!("{title} {}", rule.id);
                    rule.table.closed.extend(closed[index].iter().cloned());
                    if audience.listeners.len() < listeners.len() {
                        rule.table
                            .keys
                            .insert(0, ("listen", json!(audience.listeners)));
                    }
                }

                let mut routes = order::routes(&rules, &audience.hosts).unwrap_or_else(|error| {
                    self.ledger.close_always(
                        &directives[index].origin,
                        &format!("{}; {}", error.message, error.help),
                    );

                    let table = Table {
                        keys: vec![("listen", json!(audience.listeners))],
                        closed: self.ledger.take_reasons(),
                        ..Table::default()
                    };
                    let all = Rule {
                        id: title.into(),
                        hosts: Vec::new(),
                        methods: Vec::new(),
                        paths: Paths::prefix("/"),
                        position: 0,
                        table,
                    };

                    audience
                        .hosts
                        .chunks(1)
                        .flat_map(|host| {
                            order::routes(std::slice::from_ref(&all), host).unwrap_or_default()
                        })
                        .collect()
                });

                if let Some(first) = routes.first_mut() {
                    let hosts: Vec<&str> = audience
                        .hosts
                        .iter()
                        .map(|host| {
                            if host.is_empty() {
                                "any other host"
                            } else {
                                host
                            }
                        })
                        .collect();

                    let hosts = if servers.len() == 1 && audience.hosts == [""] {
                        "any host".into()
                    } else {
                        hosts.join(", ")
                    };

                    let heading = Comment::Heading(format!(
                        "== {}: server for {hosts}",
                        directives[index].origin.place
                    ));
                    first.comments.splice(
                        0..0,
                        [heading].into_iter().chain(comments[index].iter().cloned()),
                    );
                }

                self.output.add_routes(routes);
            }
        }
    }

    /// Converts an nginx `server` block once for each listener and, if its directives read the host
    /// (`reads_host`), for each host. Listeners and hosts that yield the same rules are merged into
    /// one group.
    fn audiences<'l>(
        &mut self,
        server: &Scope<'a>,
        on: impl Iterator<Item = (&'l Listener, &'l Hosts)>,
        reads_host: bool,
    ) -> Vec<Audience> {
        let mut all: Vec<Audience> = Vec::new();
        for (
            listener,
            Hosts {
                names,
                is_default,
                needs_names,
                unknown,
            },
        ) in on
        {
            let mut of_listener: Vec<(Vec<String>, Vec<Rule>)> = Vec::new();
            let mut shared = None;
            for host in names.iter().cloned().chain(is_default.then(String::new)) {
                let mut facts = listener.facts();
                facts.extend(
                    (reads_host && !host.is_empty() && !host.contains(['*', '$']))
                        .then(|| ("host", host.clone())),
                );

                let is_rejected = listener.is_tls
                    && !is_default
                    && server.enabled("ssl_reject_handshake").is_some();
                let mut rules = match (is_rejected, reads_host) {
                    (true, _) => self.rejecting_rules(server),
                    (_, true) => self.server_rules(server, facts),
                    (_, false) => shared
                        .get_or_insert_with(|| self.server_rules(server, facts))
                        .clone(),
                };

                if host.is_empty() {
                    for rule in &mut rules {
                        rule.table.closed.extend(unknown.iter().cloned());
                    }
                }

                match of_listener
                    .iter_mut()
                    .find(|(_, other)| are_alike(other, &rules))
                {
                    Some((hosts, _)) if host.is_empty() && !needs_names => *hosts = vec![host],
                    Some((hosts, _)) => hosts.push(host),
                    None => of_listener.push((vec![host], rules)),
                }
            }

            for (hosts, rules) in of_listener {
                match all
                    .iter_mut()
                    .find(|other| other.hosts == hosts && are_alike(&other.rules, &rules))
                {
                    Some(other) => other.listeners.push(listener.name.clone()),
                    None => all.push(Audience {
                        hosts,
                        listeners: vec![listener.name.clone()],
                        rules,
                    }),
                }
            }
        }

        all
    }

    /// Adds to `asked` the hosts that an nginx `if` or `map` in `directives` compares with. Returns
    /// whether any of them reads the host.
    fn add_asked_hosts(
        &self,
        directives: &[Directive],
        depth: usize,
        asked: &mut Vec<String>,
    ) -> bool {
        let is_host = |variable: &str| ["$host", "$http_host"].contains(&variable);
        let mut reads_host = false;
        for directive in directives {
            if let Some(condition) = Condition::of(directive) {
                reads_host |= is_host(condition.variable);

                // A `set` may have copied the host.
                if let Comparison::Equals(host) = condition.comparison {
                    asked.extend(
                        (is_host(condition.variable) || host.contains('.')).then(|| host.into()),
                    );
                }
            }

            reads_host |= directive.name() == "set" && is_host(directive.arg(1));
            for arg in directive
                .args
                .iter()
                .filter(|arg| depth < maps::DEPTH_MAX && arg.contains('$'))
            {
                let resolved = Variables::default().resolve(arg);
                for map in
                    super::values::variables_in(&resolved).filter_map(|name| self.maps.get(name))
                {
                    if is_host(map.arg(0))
                        && map
                            .block
                            .iter()
                            .any(|entry| !["", "default"].contains(&entry.name()))
                    {
                        reads_host = true;
                        asked.extend(
                            map.block
                                .iter()
                                .filter(|it| it.name() != "default")
                                .map(|entry| entry.name().to_ascii_lowercase()),
                        );
                    }

                    let source = Directive {
                        origin: map.origin.clone(),
                        args: vec![map.arg(0).into()],
                        block: Vec::new(),
                    };
                    reads_host |= self.add_asked_hosts(&[source], depth + 1, asked)
                        | self.add_asked_hosts(&map.block, depth + 1, asked);
                }
            }

            reads_host |= self.add_asked_hosts(&directive.block, depth, asked);
        }

        asked.retain(|host| config::pattern::is_host(host));
        reads_host
    }

    /// Returns the rules for a server with `ssl_reject_handshake`. Its requests can still arrive on
    /// a connection for another name.
    fn rejecting_rules(&mut self, server: &Scope<'a>) -> Vec<Rule> {
        let requests = super::requests::RequestSet::new(
            &std::rc::Rc::new(super::locations::Location::of_server(server)),
            Variables::default(),
        );

        if let Some(reject) = server.one("ssl_reject_handshake") {
            self.ledger.differs(
                &reject.origin,
                "requests for this host get 421, where the handshake succeeds",
            );
        }

        let mut rules = Vec::new();
        self.add_rule(
            &requests,
            vec![("respond", json!({ "status": 421 }))],
            &mut rules,
        );

        rules
    }

    fn names(&mut self, server: &Scope<'a>) -> Vec<String> {
        let mut names = Vec::new();
        for directive in server.own().all("server_name") {
            self.ledger.converted(&directive.origin);
            for written in &directive.args {
                let resolved = Variables::default().resolve(written);
                let name = if resolved.contains("${") {
                    resolved
                } else {
                    resolved.to_ascii_lowercase()
                };

                let is_name = |it: char| it.is_ascii_alphanumeric() || "-._${}".contains(it);
                match name.strip_prefix('.') {
                    _ if ["_", "", "-"].contains(&&*name) => {}
                    _ if !name
                        .strip_prefix("*.")
                        .or(name.strip_suffix(".*"))
                        .unwrap_or(&name)
                        .chars()
                        .all(is_name) =>
                    {
                        self.ledger.close(
                            &directive.origin,
                            "shoal cannot tell which hosts this pattern names; list them",
                        );
                    }
                    Some(domain) => names.extend([domain.to_string(), format!("*{name}")]),
                    None => names.push(name),
                }
            }
        }

        names
    }
}

fn are_alike(a: &[Rule], b: &[Rule]) -> bool {
    let is_same = |(a, b): (&Rule, &Rule)| {
        (&a.paths, &a.methods, &a.table.keys, &a.table.closed)
            == (&b.paths, &b.methods, &b.table.keys, &b.table.closed)
    };
    a.len() == b.len() && a.iter().zip(b).all(is_same)
}

/// Returns the hosts that each nginx `server` block gets on a listener. For each server, `names`
/// has its host names, and `unnamed` the reasons why some are unknown. Each host in `asked`, which
/// an `if` or `map` compares with, is listed for the server that gets it.
fn hosts_on(
    listener: &Listener,
    names: &[Vec<String>],
    unnamed: &[Vec<String>],
    asked: &[String],
) -> Vec<Hosts> {
    let mut owners: BTreeMap<&str, usize> = BTreeMap::new();
    let mut all = vec![Hosts::default(); names.len()];
    let mut add = |owners: &mut BTreeMap<_, _>, name, index: usize| {
        if !owners.contains_key(name) {
            owners.insert(name, index);
            all[index].names.push(String::from(name));
        }
    };

    for index in &listener.servers {
        for name in &names[*index] {
            add(&mut owners, name.as_str(), *index);
        }
    }

    for host in asked {
        let ends = host
            .match_indices('.')
            .map(|(at, _)| format!("*{}", &host[at..]));
        let starts = host
            .rmatch_indices('.')
            .map(|(at, _)| format!("{}*", &host[..=at]));
        let owner = ends
            .chain(starts)
            .find_map(|pattern| owners.get(&*pattern).copied())
            .unwrap_or(listener.default);
        add(&mut owners, host.as_str(), owner);
    }

    let others = || {
        listener
            .servers
            .iter()
            .filter(|index| **index != listener.default)
    };

    let default = &mut all[listener.default];
    default.is_default = true;
    default.unknown = others().flat_map(|index| unnamed[*index].clone()).collect();
    let has_wildcard = |index: &usize| names[*index].iter().any(|name| name.contains('*'));
    default.needs_names = !default.unknown.is_empty()
        || others().any(has_wildcard)
        || has_wildcard(&listener.default) && !asked.is_empty();

    all
}
