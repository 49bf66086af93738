//! Converts the servers of an nginx `stream` block into tunnels.
//!
//! Each listener gets one tunnel for each group of server names that nginx treats alike, and always
//! one for all other connections, so that none reaches a route. A tunnel that cannot be converted
//! is closed: it keeps its names, and refuses every caller.

mod addresses;
mod names;
mod policies;

use super::{
    Converter,
    directives::BlockKind,
    listeners::Listener,
    scope::{Block, Scope},
    syntax::Directive,
};
use crate::convert::{
    comment::Comment,
    toml_text::{Keys, Table, one_or_many, text},
};
use addresses::Addresses;
use names::{Found, NameMap, NameTable, OTHERS, is_server_name};
use std::collections::{BTreeMap, BTreeSet};

/// The differences from nginx that are listed at the top of a file with tunnels.
const ALWAYS_DIFFERENT: [&str; 2] = [
    "differs: tunnels pass a half-close on, as nginx does with `proxy_half_close on`",
    "differs: connections to tunnels count towards `max_connections` of their listener and \
     `max_connections_per_address` of the node, which is 256 by default",
];

/// The maximum number of entries in the `host` of one tunnel.
const HOSTS_MAX: usize = 256;

/// A `server` of a `stream` block.
struct Server<'a> {
    directive: &'a Directive,
    scope: Scope<'a>,
    names: Vec<String>,
    /// The reasons why some of its names, such as regular expressions, cannot be converted.
    name_problems: Vec<String>,
    /// The reasons why all its tunnels are closed.
    closing_reasons: Vec<String>,
    comments: Vec<Comment>,
}

/// What nginx does with some connections of a listener.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Handling {
    /// The index of the server.
    server: usize,
    /// Where they are relayed. `None` if nginx refuses them, or if that is not known.
    address: Option<String>,
    closing_reasons: Vec<String>,
    comments: Vec<Comment>,
}

impl<'a> Converter<'a> {
    /// Adds the listeners and tunnels of `stream`, a block within `main`, to the output. Its
    /// upstreams, maps and zones are apart from those of `http`, so a new converter takes over.
    pub(super) fn convert_stream(mut self, main: &Scope<'a>, stream: &'a Directive) -> Self {
        self.ledger.converted(&stream.origin);
        let block = Block::read(&stream.block, BlockKind::Stream, &mut self.ledger);
        let mut converter = Self {
            output: self.output,
            is_for_stream: true,
            ..Self::new(main.enter(block), &stream.block, self.source, self.ledger)
        };

        converter.read_upstreams_and_maps();
        converter.convert_stream_servers();
        converter
    }

    fn convert_stream_servers(&mut self) {
        let stream = self.http.clone();
        if stream.own_block().all("server").is_empty() {
            // The servers may be in a file that is missing.
            if stream.own_block().missing_include.is_some() {
                self.output.omit_tunnel(&stream.own_block().closing_reasons);
            }
            return;
        }

        self.output.head.extend(ALWAYS_DIFFERENT.map(String::from));
        self.move_comments_to_head();

        let mut servers = Vec::new();
        for &directive in stream.own_block().all("server") {
            servers.push(self.read_stream_server(directive));
        }

        let scopes: Vec<_> = servers.iter().map(|server| server.scope.clone()).collect();
        let mut problems_by_server = vec![Vec::new(); servers.len()];
        let listeners = self.stream_listeners(&scopes, &mut problems_by_server);
        self.move_comments_to_head();

        let served: BTreeSet<_> = listeners.iter().flat_map(|it| &it.servers).collect();
        for (index, (server, problems)) in servers.iter_mut().zip(problems_by_server).enumerate() {
            server.closing_reasons.extend(problems);
            if !served.contains(&index) {
                let comments = server.comments.iter().map(ToString::to_string);
                self.output.head.extend(comments);
            }
        }

        let maps: BTreeMap<_, _> = (self.maps.iter())
            .filter_map(|(name, map)| Some((name.clone(), NameMap::read(map)?)))
            .collect();
        for listener in &listeners {
            let default = &servers[listener.default].scope;
            let addresses = Addresses::new(&maps, listener, default, &mut self.ledger);
            self.add_tunnels(listener, &servers, &addresses);
        }
    }

    fn read_stream_server(&mut self, directive: &'a Directive) -> Server<'a> {
        self.ledger.converted(&directive.origin);
        let block = Block::read(&directive.block, BlockKind::StreamServer, &mut self.ledger);
        let scope = self.http.enter(block);
        if scope.one("listen").is_none() {
            let why = "this server has no `listen`, so it is omitted";
            self.ledger.close_always(&directive.origin, why);
            self.output.omit_tunnel(&self.ledger.take_reasons());
        }

        let names = self.server_names(&scope);
        if let Some(written) = scope.one("server_name")
            && !names.iter().all(|name| is_server_name(name))
        {
            let what = "only DNS names can choose a tunnel, so the other names are omitted";
            self.ledger.lost(&written.origin, what);
        }

        let blocks = scope.blocks();
        let closing_reasons = blocks.flat_map(|it| it.closing_reasons.clone()).collect();
        Server {
            directive,
            scope,
            names,
            name_problems: self.ledger.take_reasons(),
            closing_reasons,
            comments: self.ledger.take_comments(),
        }
    }

    /// Adds the tunnels of one listener to the output, those with hosts first.
    fn add_tunnels(
        &mut self,
        listener: &Listener,
        servers: &[Server<'a>],
        addresses: &Addresses<'_, 'a>,
    ) {
        let owners = self.owners_of_names(listener, servers, addresses);
        let mut hosts: BTreeSet<&str> = owners.hosts().collect();
        for &index in &listener.servers {
            let pass = servers[index].scope.one("proxy_pass");
            for map in pass.iter().flat_map(|pass| addresses.maps_of_names(pass)) {
                map.note_unmatched(&mut self.ledger);
                hosts.extend(map.entries.hosts());
            }
        }

        if let Some(preread) = servers[listener.default].scope.enabled("ssl_preread")
            && !listener.is_tls
            && !hosts.is_empty()
        {
            let how = "connections with an invalid ClientHello, or with one that offers only TLS \
                       versions older than 1.2, are closed";
            self.ledger.differs(&preread.origin, how);
        }
        self.move_comments_to_head();

        let mut groups: BTreeMap<Handling, Vec<&str>> = BTreeMap::new();
        for host in hosts {
            let handling = self.handling(host, listener, &owners, servers, addresses);
            groups.entry(handling).or_default().push(host);
        }

        // Hosts that are treated like all others need no tunnel, unless a wildcard would take them.
        let of_others = self.handling(OTHERS, listener, &owners, servers, addresses);
        let has_other_wildcard = groups.iter().any(|(handling, hosts)| {
            *handling != of_others && hosts.iter().any(|host| host.contains('*'))
        });
        if !has_other_wildcard {
            groups.remove(&of_others);
        }

        for (handling, hosts) in &groups {
            for hosts in hosts.chunks(HOSTS_MAX) {
                self.add_tunnel(listener, servers, handling, hosts);
            }
        }
        self.add_tunnel(listener, servers, &of_others, &[]);
    }

    /// Returns the index of the server for each `server_name` on a listener.
    fn owners_of_names(
        &mut self,
        listener: &Listener,
        servers: &[Server<'a>],
        addresses: &Addresses<'_, 'a>,
    ) -> NameTable<usize> {
        let mut owners = NameTable::new();
        for &index in &listener.servers {
            let server = &servers[index];
            let is_reachable = addresses.knows_names() && !server.names.is_empty();
            if is_reachable {
                for name in &server.names {
                    owners.add(name, index);
                }
            } else if index != listener.default && server.name_problems.is_empty() {
                self.ledger.lost(
                    &server.directive.origin,
                    "another server takes all connections of this port; choosing one by \
                     `server_name` needs `ssl`, or `ssl_preread` in the default server",
                );
            }
        }

        owners
    }

    fn handling(
        &mut self,
        host: &str,
        listener: &Listener,
        owners: &NameTable<usize>,
        servers: &[Server<'a>],
        addresses: &Addresses<'_, 'a>,
    ) -> Handling {
        let default = &servers[listener.default];
        let mut closing_reasons = Vec::new();
        let server = match owners.find(host) {
            Found::Entry(index) => index,
            Found::Nothing => {
                // A name that cannot be converted may take these connections from the default.
                for &index in listener
                    .servers
                    .iter()
                    .filter(|it| **it != listener.default)
                {
                    closing_reasons.extend_from_slice(&servers[index].name_problems);
                }
                listener.default
            }
            Found::Ambiguous => {
                let why = "a wildcard in a `map` overlaps a `server_name` that ends with `*`";
                self.ledger.close_always(&default.directive.origin, why);
                listener.default
            }
        };

        // What cannot be converted in the default server may restrict access to all names.
        if server != listener.default {
            closing_reasons.extend_from_slice(&default.scope.own_block().closing_reasons);
        }

        let address = self.address(&servers[server], host, listener, addresses);
        closing_reasons.extend(self.ledger.take_reasons());
        Handling {
            server,
            address,
            closing_reasons,
            comments: self.ledger.take_comments(),
        }
    }

    /// Returns where `server` relays the connections of `host`.
    fn address(
        &mut self,
        server: &Server<'a>,
        host: &str,
        listener: &Listener,
        addresses: &Addresses<'_, 'a>,
    ) -> Option<String> {
        if listener.is_tls
            && let Some(reject) = server.scope.enabled("ssl_reject_handshake")
        {
            let how = "if the TLS handshake succeeds, the connection is closed after it";
            self.ledger.differs(&reject.origin, how);
            return None;
        }

        let Some(pass) = server.scope.one("proxy_pass") else {
            if server.closing_reasons.is_empty() {
                let why = "this server has no `proxy_pass`";
                self.ledger.close_always(&server.directive.origin, why);
            }
            return None;
        };

        self.ledger.converted(&pass.origin);
        let Some(address) = addresses.get(pass, host, &mut self.ledger) else {
            self.ledger.close_always(
                &pass.origin,
                "the address depends on the connection in a way that tunnels cannot match; only a \
                 complete `map` of the server name or the port can choose among fixed addresses",
            );
            return None;
        };

        // An empty value of a `map` is the usual way to refuse a name, also in `$name:443`.
        let is_refused = address.is_empty() || address.starts_with(':');
        (!is_refused).then_some(address)
    }

    /// Adds the tunnel for `hosts`, or for all other connections if there are none.
    fn add_tunnel(
        &mut self,
        listener: &Listener,
        servers: &[Server<'a>],
        handling: &Handling,
        hosts: &[&str],
    ) {
        let server = &servers[handling.server];
        let id = format!("{} {}", listener.name, hosts.first().unwrap_or(&""));
        let mut keys: Keys = vec![("id", id.into()), ("listen", listener.name.clone().into())];
        if !hosts.is_empty() {
            let hosts = hosts.iter().map(|host| text(host)).collect();
            keys.push(("host", one_or_many(hosts)));
            if !listener.is_tls {
                keys.push(("passthrough", true.into()));
            }
        }

        let mut closed = [&server.closing_reasons[..], &handling.closing_reasons].concat();
        let mut heading = format!("== {}: stream server", server.directive.origin.place);
        if let Some(address) = &handling.address
            && let Some(pass) = server.scope.one("proxy_pass")
        {
            let default = &servers[listener.default].scope;
            keys.extend(self.relay_keys(&server.scope, default, pass, address));
            if listener.is_tls
                && let Some(alpn) = server.scope.one("ssl_alpn")
            {
                self.ledger.converted(&alpn.origin);
                keys.push(("alpn", alpn.args.iter().map(|name| text(name)).collect()));
            }
        } else if closed.is_empty() {
            heading += ", which refuses these connections";
            keys.extend(self.output.refusing_keys());
        }
        closed.extend(self.ledger.take_reasons());

        let mut comments = vec![Comment::Heading(heading)];
        comments.extend(server.comments.iter().chain(&handling.comments).cloned());
        comments.extend(self.ledger.take_comments());
        self.output.add_tunnel(Table {
            comments,
            keys,
            closed,
            ..Table::default()
        });
    }
}
