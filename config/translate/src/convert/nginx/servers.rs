//! Determines which hosts each nginx `server` block serves on each listener, and generates the
//! block's routes for those hosts.
//!
//! A route that cannot be converted is closed: it answers 503.

use super::{
    Converter,
    conditions::{Comparison, Condition},
    directives::BlockKind,
    listeners::Listener,
    locations::Location,
    maps,
    requests::RequestSet,
    scope::{Block, Scope},
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::{
    comment::Comment,
    order::{self, Rule},
    paths::Paths,
    toml_text::Table,
};
use serde_json::json;
use std::{collections::BTreeMap, rc::Rc, slice};

/// An nginx `server` block.
struct Server<'a> {
    directive: &'a Directive,
    scope: Scope<'a>,
    names: Vec<String>,
    /// The reasons why some of its host names, such as regular expressions, cannot be converted.
    name_problems: Vec<String>,
    /// The reasons why its listeners cannot be converted. They close all its routes.
    listen_problems: Vec<String>,
    /// Whether its rules depend on the requested host, as with `if ($host = example.com)`.
    reads_host: bool,
    /// The comments for its first route.
    comments: Vec<Comment>,
}

impl Server<'_> {
    fn has_wildcard_name(&self) -> bool {
        self.names.iter().any(|name| name.contains('*'))
    }
}

/// The hosts of one listener for which an nginx `server` block yields the same rules.
struct HostGroup {
    hosts: Vec<String>,
    rules: Vec<Rule>,
}

/// A group of listeners and hosts for whose requests an nginx `server` block yields the same rules.
struct Audience {
    /// The host names in this group. An empty string stands for all hosts that no nginx `server`
    /// block names.
    hosts: Vec<String>,
    listeners: Vec<String>,
    rules: Vec<Rule>,
}

impl Audience {
    /// Adds to each rule what it has from its server: the start of its id, the reasons why the
    /// server is `closed`, and a `listen` key, which is left out if it would name every listener.
    fn complete_rules(&mut self, id_prefix: &str, closed: &[String], listener_count: usize) {
        for rule in &mut self.rules {
            rule.id = format!("{id_prefix} {}", rule.id);
            rule.table.closed.extend_from_slice(closed);
            if self.listeners.len() < listener_count {
                rule.table.keys.insert(0, ("listen", json!(self.listeners)));
            }
        }
    }
}

/// The host names that one nginx `server` block gets on one listener.
#[derive(Clone, Default)]
struct Hosts {
    names: Vec<String>,
    is_default: bool,
    /// Whether a default server needs routes for its own host names besides those for all hosts. It
    /// does if another route could take these hosts, such as one for `*.example.com`.
    needs_names: bool,
    /// For a default server, the reasons why some host names of other servers cannot be converted.
    /// Their requests would wrongly reach this server, so its routes for all hosts are closed.
    name_problems: Vec<String>,
}

impl<'a> Converter<'a> {
    /// Adds the listeners and the routes of all `server` blocks to the output. If the file also
    /// `has_stream`, each route names its listeners, so that none is served on a tunnel's port.
    pub(super) fn convert_servers(&mut self, has_stream: bool) {
        let mut servers = Vec::new();
        for directive in self.http.own_block().all("server").to_vec() {
            servers.push(self.read_server(directive));
        }

        let listeners = self.convert_listeners(&mut servers);

        // A host that an `if` or `map` compares with is converted separately, so that the result of
        // the comparison is known.
        let mut compared_hosts = Vec::new();
        for server in &mut servers {
            let block = &server.directive.block;
            let map_depth = 0;
            server.reads_host = self.find_host_tests(block, map_depth, &mut compared_hosts);
        }

        let hosts_by_listener: Vec<Vec<Hosts>> = listeners
            .iter()
            .map(|listener| hosts_on(listener, &servers, &compared_hosts))
            .collect();

        let is_only_server = servers.len() == 1;
        let listener_count = listeners.len() + usize::from(has_stream);
        for (index, server) in servers.iter().enumerate() {
            self.read_locations(&server.scope);

            let own_hosts = hosts_by_listener.iter().map(|hosts| &hosts[index]);
            let served = listeners.iter().zip(own_hosts);
            for audience in self.audiences(&server.scope, served, server.reads_host) {
                self.add_audience_routes(server, audience, listener_count, is_only_server);
            }
        }
    }

    /// Converts the listeners of all `servers`, and stores in each server its `listen_problems`.
    fn convert_listeners(&mut self, servers: &mut [Server<'a>]) -> Vec<Listener> {
        let scopes: Vec<_> = servers.iter().map(|server| server.scope.clone()).collect();
        let mut problems_by_server = vec![Vec::new(); servers.len()];
        let listeners = self.listeners(&scopes, &mut problems_by_server);
        for (server, problems) in servers.iter_mut().zip(problems_by_server) {
            server.listen_problems = problems;
        }

        self.move_comments_to_head();
        listeners
    }

    /// Adds the routes of `server` for one `audience` to the output, under a heading.
    fn add_audience_routes(
        &mut self,
        server: &Server<'a>,
        mut audience: Audience,
        listener_count: usize,
        is_only_server: bool,
    ) {
        let id_prefix = match server.names.first() {
            Some(name) if !is_only_server => name,
            _ => "",
        };
        audience.complete_rules(id_prefix, &server.listen_problems, listener_count);

        let mut routes = self.ordered_routes(server, &audience, id_prefix);
        if let Some(first) = routes.first_mut() {
            let mut comments = vec![heading(server, &audience.hosts, is_only_server)];
            comments.extend(server.comments.iter().cloned());
            first.comments.splice(0..0, comments);
        }

        self.output.add_routes(routes);
    }

    fn read_server(&mut self, directive: &'a Directive) -> Server<'a> {
        self.ledger.converted(&directive.origin);
        let block = Block::read(&directive.block, BlockKind::Server, &mut self.ledger);
        let scope = self.http.enter(block);
        let names = self.server_names(&scope);

        Server {
            directive,
            scope,
            names,
            name_problems: self.ledger.take_reasons(),
            listen_problems: Vec::new(),
            reads_host: false,
            comments: self.ledger.take_comments(),
        }
    }

    /// Turns the rules of `audience` into routes. If there are too many, each host gets one closed
    /// route instead, with the id `closed_id`.
    fn ordered_routes(
        &mut self,
        server: &Server<'a>,
        audience: &Audience,
        closed_id: &str,
    ) -> Vec<Table> {
        let error = match order::routes(&audience.rules, &audience.hosts) {
            Ok(routes) => return routes,
            Err(error) => error,
        };

        let why = format!("{}; {}", error.message, error.help);
        self.ledger.close_always(&server.directive.origin, &why);
        let closed_rules = [Rule {
            id: closed_id.into(),
            hosts: Vec::new(),
            methods: Vec::new(),
            paths: Paths::prefix("/"),
            position: 0,
            table: Table {
                keys: vec![("listen", json!(audience.listeners))],
                closed: self.ledger.take_reasons(),
                ..Table::default()
            },
        }];

        audience
            .hosts
            .iter()
            .flat_map(|host| {
                order::routes(&closed_rules, slice::from_ref(host)).unwrap_or_default()
            })
            .collect()
    }

    /// Converts an nginx `server` block once for each listener and, if its directives read the host
    /// (`reads_host`), for each host. Listeners and hosts that yield the same rules are merged into
    /// one group.
    fn audiences<'l>(
        &mut self,
        server: &Scope<'a>,
        served: impl Iterator<Item = (&'l Listener, &'l Hosts)>,
        reads_host: bool,
    ) -> Vec<Audience> {
        let mut audiences: Vec<Audience> = Vec::new();
        for (listener, hosts) in served {
            for HostGroup { hosts, rules } in self.host_groups(server, listener, hosts, reads_host)
            {
                let alike = audiences
                    .iter_mut()
                    .find(|other| other.hosts == hosts && are_alike(&other.rules, &rules));
                match alike {
                    Some(audience) => audience.listeners.push(listener.name.clone()),
                    None => audiences.push(Audience {
                        hosts,
                        listeners: vec![listener.name.clone()],
                        rules,
                    }),
                }
            }
        }

        audiences
    }

    /// Converts an nginx `server` block for its hosts on one listener.
    fn host_groups(
        &mut self,
        server: &Scope<'a>,
        listener: &Listener,
        hosts: &Hosts,
        reads_host: bool,
    ) -> Vec<HostGroup> {
        let rejects_handshake = listener.is_tls
            && !hosts.is_default
            && server.enabled("ssl_reject_handshake").is_some();
        let mut names = hosts.names.clone();
        if hosts.is_default {
            // The empty name stands for all hosts that no server names.
            names.push(String::new());
        }

        let mut groups: Vec<HostGroup> = Vec::new();
        // If the server does not read the host, it is converted only once.
        let mut rules_for_any_host = None;
        for host in names {
            let mut rules = if rejects_handshake {
                self.rejecting_rules(server)
            } else if reads_host {
                self.rules_for_host(server, listener, &host)
            } else {
                rules_for_any_host
                    .get_or_insert_with(|| self.server_rules(server, listener.facts()))
                    .clone()
            };

            let is_catch_all = host.is_empty();
            if is_catch_all {
                for rule in &mut rules {
                    rule.table.closed.extend_from_slice(&hosts.name_problems);
                }
            }

            let alike = groups
                .iter_mut()
                .find(|group| are_alike(&group.rules, &rules));
            match alike {
                // The routes for all hosts also cover the named hosts that have the same rules.
                Some(group) if is_catch_all && !hosts.needs_names => group.hosts = vec![host],
                Some(group) => group.hosts.push(host),
                None => groups.push(HostGroup {
                    hosts: vec![host],
                    rules,
                }),
            }
        }

        groups
    }

    /// Converts an nginx `server` block with `$host` known, if `host` names exactly one host.
    fn rules_for_host(&mut self, server: &Scope<'a>, listener: &Listener, host: &str) -> Vec<Rule> {
        let mut facts = listener.facts();
        let is_one_host = !host.is_empty() && !host.contains(['*', '$']);
        if is_one_host {
            facts.insert("host", host.into());
        }

        self.server_rules(server, facts)
    }

    /// Adds to `compared` the hosts that an nginx `if` or `map` in `directives` compares with.
    /// Returns whether any directive reads the host. `depth` counts the maps followed so far.
    fn find_host_tests(
        &self,
        directives: &[Directive],
        depth: usize,
        compared: &mut Vec<String>,
    ) -> bool {
        let mut reads_host = false;
        for directive in directives {
            if let Some(condition) = Condition::from_step(directive) {
                let tests_host = is_host_variable(condition.variable);
                reads_host |= tests_host;

                // Any variable may hold a copy of the host, so every text with a dot is collected.
                if let Comparison::Equals(host) = condition.comparison
                    && (tests_host || host.contains('.'))
                {
                    compared.push(host.into());
                }
            }

            reads_host |= directive.name() == "set" && is_host_variable(directive.arg(1));
            for arg in &directive.args {
                reads_host |= self.find_host_tests_in_maps(arg, depth, compared);
            }
            reads_host |= self.find_host_tests(&directive.block, depth, compared);
        }

        compared.retain(|host| config::pattern::is_host(host));
        reads_host
    }

    /// Does the same as `find_host_tests` for the maps whose variables occur in `text`.
    fn find_host_tests_in_maps(
        &self,
        text: &str,
        depth: usize,
        compared: &mut Vec<String>,
    ) -> bool {
        if depth >= maps::DEPTH_MAX || !text.contains('$') {
            return false;
        }

        let mut reads_host = false;
        let resolved = Variables::default().resolve(text);
        for map in values::variables_in(&resolved).filter_map(|name| self.maps.get(name)) {
            let source = map.arg(0);
            let keys = map
                .block
                .iter()
                .map(Directive::name)
                .filter(|key| *key != "default");
            if is_host_variable(source) && keys.clone().any(|key| !key.is_empty()) {
                reads_host = true;
                compared.extend(keys.map(str::to_ascii_lowercase));
            }

            reads_host |= self.find_host_tests_in_maps(source, depth + 1, compared);
            reads_host |= self.find_host_tests(&map.block, depth + 1, compared);
        }

        reads_host
    }

    /// Returns the rules for a server with `ssl_reject_handshake`. Its requests can still arrive on
    /// a connection for another name.
    fn rejecting_rules(&mut self, server: &Scope<'a>) -> Vec<Rule> {
        let location = Rc::new(Location::for_server(server));
        let requests = RequestSet::new(&location, Variables::default());

        if let Some(reject) = server.one("ssl_reject_handshake") {
            self.ledger.differs(
                &reject.origin,
                "if the TLS handshake succeeds, requests for this host are rejected with 421",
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

    /// Returns the host names of `server`. `.example.com` counts as the domain and `*.example.com`.
    pub(super) fn server_names(&mut self, server: &Scope<'a>) -> Vec<String> {
        let mut names = Vec::new();
        for directive in server.own_block().all("server_name") {
            self.ledger.converted(&directive.origin);
            for written in &directive.args {
                let resolved = Variables::default().resolve(written);

                // The name of an environment variable, `${NAME}`, has to keep its capitals.
                let name = if resolved.contains("${") {
                    resolved
                } else {
                    resolved.to_ascii_lowercase()
                };

                // By convention, these are the names of a server that has none.
                if ["_", "", "-"].contains(&name.as_str()) {
                    continue;
                }

                if !is_host_or_wildcard(&name) {
                    self.ledger.close(
                        &directive.origin,
                        "unsupported server name pattern; list the hosts explicitly",
                    );
                } else if let Some(domain) = name.strip_prefix('.') {
                    names.push(domain.to_string());
                    names.push(format!("*.{domain}"));
                } else {
                    names.push(name);
                }
            }
        }

        names
    }
}

fn is_host_variable(variable: &str) -> bool {
    ["$host", "$http_host"].contains(&variable)
}

/// Whether a server name is a host, which may have a wildcard at one end or environment variables.
fn is_host_or_wildcard(name: &str) -> bool {
    let host = name
        .strip_prefix("*.")
        .or(name.strip_suffix(".*"))
        .unwrap_or(name);
    host.chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._${}".contains(c))
}

/// Returns the comment above the routes of `server` for `hosts`.
fn heading(server: &Server<'_>, hosts: &[String], is_only_server: bool) -> Comment {
    let catch_all = if is_only_server && hosts.len() == 1 {
        "any host"
    } else {
        "any other host"
    };
    let hosts: Vec<&str> = hosts
        .iter()
        .map(|host| if host.is_empty() { catch_all } else { host })
        .collect();

    let place = &server.directive.origin.place;
    Comment::Heading(format!("== {place}: server for {}", hosts.join(", ")))
}

fn are_alike(a: &[Rule], b: &[Rule]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_alike(a, b))
}

fn is_alike(a: &Rule, b: &Rule) -> bool {
    a.paths == b.paths
        && a.methods == b.methods
        && a.table.keys == b.table.keys
        && a.table.closed == b.table.closed
}

/// Returns the hosts that each of `servers` gets on a listener. Each host in `compared`, which an
/// `if` or `map` compares with, is listed for the server that gets it.
fn hosts_on(listener: &Listener, servers: &[Server<'_>], compared: &[String]) -> Vec<Hosts> {
    let mut owners: BTreeMap<&str, usize> = BTreeMap::new();
    let mut hosts = vec![Hosts::default(); servers.len()];

    // If several servers have a name, the first one gets it.
    for &index in &listener.servers {
        for name in &servers[index].names {
            if !owners.contains_key(name.as_str()) {
                owners.insert(name, index);
                hosts[index].names.push(name.clone());
            }
        }
    }

    for host in compared {
        if !owners.contains_key(host.as_str()) {
            let index = wildcard_owner(host, &owners).unwrap_or(listener.default);
            owners.insert(host, index);
            hosts[index].names.push(host.clone());
        }
    }

    mark_as_default(&mut hosts[listener.default], listener, servers, compared);
    hosts
}

/// Completes `default`, the hosts of the default server of `listener`, with what follows from the
/// names of the other servers.
fn mark_as_default(
    default: &mut Hosts,
    listener: &Listener,
    servers: &[Server<'_>],
    compared: &[String],
) {
    let other_servers: Vec<&Server<'_>> = listener
        .servers
        .iter()
        .filter(|index| **index != listener.default)
        .map(|index| &servers[*index])
        .collect();

    default.is_default = true;
    default.name_problems = other_servers
        .iter()
        .flat_map(|server| server.name_problems.clone())
        .collect();

    let is_catch_all_closed = !default.name_problems.is_empty();
    let others_have_wildcard = other_servers
        .iter()
        .any(|server| server.has_wildcard_name());
    let wildcard_may_take_compared =
        servers[listener.default].has_wildcard_name() && !compared.is_empty();
    default.needs_names = is_catch_all_closed || others_have_wildcard || wildcard_may_take_compared;
}

/// Returns the server whose wildcard name nginx chooses for `host`.
fn wildcard_owner(host: &str, owners: &BTreeMap<&str, usize>) -> Option<usize> {
    wildcards_for(host).find_map(|pattern| owners.get(pattern.as_str()).copied())
}

/// Returns the wildcard names that match `host` in nginx's order: those that begin with `*`, then
/// those that end with `*`, and the longest of each first.
pub(super) fn wildcards_for(host: &str) -> impl Iterator<Item = String> {
    let leading = host
        .match_indices('.')
        .map(|(at, _)| format!("*{}", &host[at..]));
    let trailing = host
        .rmatch_indices('.')
        .map(|(at, _)| format!("{}*", &host[..=at]));
    leading.chain(trailing)
}
