//! Converts the `listen` directives of all nginx `server` blocks into shoal listeners, with their
//! certificates and trusted proxies.
//!
//! A server that cannot be converted is closed: its routes answer 503. The parameter
//! `closing_reasons` collects why, with one list for each server.

mod stream;

use super::{
    Converter,
    scope::Scope,
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::toml_text::{Keys, duration, one_or_many, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// An nginx timeout that shoal has for a whole listener.
struct Timeout {
    directive: &'static str,
    /// Its key in the listener's `bounds`.
    key: &'static str,
    nginx_default_ms: u64,
}

const TIMEOUTS: [Timeout; 3] = [
    Timeout {
        directive: "client_body_timeout",
        key: "body_idle",
        nginx_default_ms: 60_000,
    },
    Timeout {
        directive: "send_timeout",
        key: "write_stall",
        nginx_default_ms: 60_000,
    },
    Timeout {
        directive: "keepalive_timeout",
        key: "keep_alive",
        nginx_default_ms: 75_000,
    },
];

impl Timeout {
    /// Reads the time of `directive`. The default takes the place of 0 and of unreadable times.
    fn milliseconds(&self, directive: &Directive) -> u64 {
        match values::milliseconds(directive.arg(0)) {
            None | Some(0) => self.nginx_default_ms,
            Some(time) => time,
        }
    }
}

pub(super) struct Listener {
    pub(super) name: String,
    /// The indices of the listener's servers among all servers, in order.
    pub(super) servers: Vec<usize>,
    /// The index of the default server, which gets the hosts that no server names.
    pub(super) default: usize,
    pub(super) is_tls: bool,
    pub(super) port: String,
}

impl Listener {
    /// Returns the nginx variables that have the same value for all requests on this listener.
    pub(super) fn facts(&self) -> BTreeMap<&'static str, String> {
        let mut facts = scheme_facts(self.is_tls);
        if !self.port.contains('$') {
            facts.insert("server_port", self.port.clone());
        }
        if !self.is_tls {
            facts.insert("ssl_protocol", String::new());
        }

        facts
    }
}

/// Returns the values of `$scheme` and `$https`.
pub(super) fn scheme_facts(is_tls: bool) -> BTreeMap<&'static str, String> {
    let scheme = if is_tls { "https" } else { "http" };
    let https = if is_tls { "on" } else { "" };

    BTreeMap::from([("scheme", scheme.into()), ("https", https.into())])
}

/// An address that nginx listens on, or several that share a port and all settings.
#[derive(Default)]
struct Socket<'a> {
    addresses: Vec<String>,
    port: String,
    servers: Vec<usize>,
    /// The index of the default server: the one with `default_server`, or else the first.
    default: Option<usize>,
    is_tls: bool,
    /// The first `listen` that has the argument `proxy_protocol`.
    proxy_protocol: Option<&'a Directive>,
}

impl<'a> Socket<'a> {
    /// Adds the server with the number `index`. `listen` is `None` if it has no such directive.
    fn add_server(&mut self, index: usize, server: &Scope<'a>, listen: Option<&'a Directive>) {
        if self.servers.last() != Some(&index) {
            self.servers.push(index);
        }
        self.is_tls |= server.enabled("ssl").is_some();

        let Some(listen) = listen else {
            return;
        };

        self.is_tls |= listen.has_arg("ssl");
        if listen.has_arg("default_server") || listen.has_arg("default") {
            self.default.get_or_insert(index);
        }
        if listen.has_arg("proxy_protocol") {
            self.proxy_protocol.get_or_insert(listen);
        }
    }

    /// Whether this socket listens on all addresses (`0.0.0.0` or `[::]`), and `other` on a single
    /// address of the same family and port.
    fn covers(&self, other: &Self) -> bool {
        let address = &other.addresses[0];
        let wildcard = if address.starts_with('[') {
            "[::]"
        } else {
            "0.0.0.0"
        };

        self.port == other.port && self.addresses[0] == wildcard && address != wildcard
    }

    fn differs_only_in_address(&self, other: &Self) -> bool {
        self.port == other.port
            && self.servers == other.servers
            && self.default == other.default
            && self.is_tls == other.is_tls
            && self.proxy_protocol.is_some() == other.proxy_protocol.is_some()
    }

    fn listener_name(&self) -> String {
        let scheme = if self.is_tls { "https" } else { "http" };
        if self.port == "80" || self.port == "443" || self.port.starts_with('$') {
            scheme.into()
        } else {
            format!("{scheme}-{}", self.port)
        }
    }
}

impl<'a> Converter<'a> {
    /// Converts the `listen` directives of all servers into listeners.
    pub(super) fn listeners(
        &mut self,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Vec<Listener> {
        let trusted = self.trusted_proxies(servers);
        let sockets = self.sockets(servers);

        self.joined_sockets(sockets, servers, closing_reasons)
            .into_iter()
            .map(|socket| self.listener(socket, servers, &trusted, closing_reasons))
            .collect()
    }

    /// Returns one socket for each listener: those that differ only in their address are joined.
    fn joined_sockets(
        &mut self,
        mut sockets: Vec<Socket<'a>>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Vec<Socket<'a>> {
        for socket in &mut sockets {
            socket.default = socket.default.or(socket.servers.first().copied());
        }

        self.remove_covered_sockets(&mut sockets, servers, closing_reasons);

        let mut joined: Vec<Socket<'a>> = Vec::new();
        for socket in sockets {
            let alike = joined
                .iter_mut()
                .find(|other| other.differs_only_in_address(&socket));
            match alike {
                Some(alike) => alike.addresses.extend(socket.addresses),
                None => joined.push(socket),
            }
        }

        joined
    }

    /// Returns one socket for each address and port that any server listens on.
    fn sockets(&mut self, servers: &[Scope<'a>]) -> Vec<Socket<'a>> {
        let mut sockets = Vec::new();
        for (index, server) in servers.iter().enumerate() {
            let listens = server.own_block().all("listen");
            if listens.is_empty() {
                socket_at(&mut sockets, "0.0.0.0", "80").add_server(index, server, None);
            }

            for &listen in listens {
                let written = Variables::default().resolve(listen.arg(0));
                if written.starts_with("unix:") || listen.has_arg("quic") {
                    self.ledger.lost(
                        &listen.origin,
                        "shoal only listens on TCP, not on Unix sockets or QUIC",
                    );
                    continue;
                }
                self.ledger.converted(&listen.origin);

                let (address, port) = address_and_port(&written);
                for address in bound_addresses(address, listen) {
                    socket_at(&mut sockets, address, port).add_server(index, server, Some(listen));
                }
            }
        }

        sockets
    }

    /// Removes each socket for one address whose port also has a socket for all addresses, and
    /// closes the servers of both. nginx binds only the latter, and chooses the servers by the
    /// local address of each connection, which shoal cannot do.
    fn remove_covered_sockets(
        &mut self,
        sockets: &mut Vec<Socket<'a>>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) {
        for position in (0..sockets.len()).rev() {
            let narrow = &sockets[position];
            let Some(wide) = sockets.iter().find(|other| other.covers(narrow)) else {
                continue;
            };

            if let Some(listen) = servers[narrow.servers[0]].own_block().one("listen") {
                for &index in narrow.servers.iter().chain(&wide.servers) {
                    self.ledger.close_always(
                        &listen.origin,
                        "shoal cannot listen on both a specific address and the wildcard address \
                         on the same port",
                    );
                    closing_reasons[index].extend(self.ledger.take_reasons());
                }
            }

            sockets.remove(position);
        }
    }

    /// Defines the listener for `socket`. `trusted` has the networks of the trusted proxies.
    fn listener(
        &mut self,
        socket: Socket<'a>,
        servers: &[Scope<'a>],
        trusted: &[Value],
        closing_reasons: &mut [Vec<String>],
    ) -> Listener {
        let default = socket.default.unwrap_or_default();
        let mut keys = self.bind_and_tls(&socket, servers, closing_reasons);

        if let Some(listen) = socket.proxy_protocol {
            self.ledger.differs(
                &listen.origin,
                "connections from outside the networks in `proxy_protocol` are refused, and the \
                 address in the PROXY header is always used as the client IP",
            );

            let senders = if trusted.is_empty() {
                json!(["127.0.0.1"])
            } else {
                trusted.into()
            };
            keys.push(("proxy_protocol", senders));
        }

        // The converted routes are `transparent`, for which shoal's defaults differ from nginx's.
        // So the next two keys are always written.
        let underscores = match servers[default].enabled("underscores_in_headers") {
            Some(directive) => {
                self.ledger.converted(&directive.origin);
                "keep"
            }
            None => "drop",
        };
        keys.push(("underscores_in_headers", underscores.into()));
        keys.push(("bounds", self.timeouts(&socket, servers)));

        let name = self.output.define("listen", &socket.listener_name(), keys);
        Listener {
            name,
            servers: socket.servers,
            default,
            is_tls: socket.is_tls,
            port: socket.port,
        }
    }

    fn bind_and_tls(
        &mut self,
        socket: &Socket<'a>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Keys {
        let binds = socket
            .addresses
            .iter()
            .map(|address| text(&format!("{address}:{}", socket.port)))
            .collect();
        let tls = if socket.is_tls {
            self.tls(socket, servers, closing_reasons)
        } else {
            "none".into()
        };

        vec![("bind", one_or_many(binds)), ("tls", tls)]
    }

    /// Returns the timeouts of a listener, each the longest that any of its locations has.
    fn timeouts(&mut self, socket: &Socket<'a>, servers: &[Scope<'a>]) -> Value {
        let mut bounds = json!({});
        for timeout in &TIMEOUTS {
            let longest = self.longest_timeout(timeout, socket, servers);
            let is_default_keep_alive =
                timeout.key == "keep_alive" && longest == timeout.nginx_default_ms;
            if !is_default_keep_alive {
                bounds[timeout.key] = duration(longest);
            }
        }

        bounds
    }

    /// Returns the longest time of `timeout` on a socket in milliseconds, and notes the directives
    /// that ask for a shorter one.
    fn longest_timeout(
        &mut self,
        timeout: &Timeout,
        socket: &Socket<'a>,
        servers: &[Scope<'a>],
    ) -> u64 {
        let mut directives = Vec::new();
        let mut longest = 0;
        for &index in &socket.servers {
            let server = &servers[index];
            let locations = server.own_block().all("location");
            let in_locations = locations.iter().flat_map(|location| &location.block);
            directives.extend(in_locations.filter(|inner| inner.name() == timeout.directive));

            match server.one(timeout.directive) {
                Some(directive) => directives.push(directive),
                None => longest = timeout.nginx_default_ms,
            }
        }

        for directive in &directives {
            longest = longest.max(timeout.milliseconds(directive));
        }

        for directive in directives {
            if timeout.milliseconds(directive) == longest {
                self.ledger.converted(&directive.origin);
            } else {
                let how = format!(
                    "all routes on a listener share `bounds.{}`, so the longest timeout applies",
                    timeout.key
                );
                self.ledger.differs(&directive.origin, &how);
            }
        }

        longest
    }

    /// Returns the `tls` table of a listener.
    fn tls(
        &mut self,
        socket: &Socket<'a>,
        servers: &[Scope<'a>],
        closing_reasons: &mut [Vec<String>],
    ) -> Value {
        let default = &servers[socket.default.unwrap_or_default()];
        let mut pairs = Vec::new();
        self.add_certificates(default, &mut pairs);
        for &index in &socket.servers {
            self.add_certificates(&servers[index], &mut pairs);
        }

        let mut tls = match pairs.len() {
            // No file is known, so the user has to supply the certificate through the environment.
            0 => json!({ "cert": { "env": "TLS_CERT" }, "key": { "env": "TLS_KEY" } }),
            1 => pairs.remove(0),
            _ => json!({ "certificates": pairs }),
        };

        if let Some(reject) = default.enabled("ssl_reject_handshake") {
            self.ledger.differs(
                &reject.origin,
                "TLS handshakes are rejected for server names that match no certificate",
            );
            tls["strict_sni"] = true.into();
        }

        match default.one("ssl_protocols") {
            Some(protocols) if protocols.args == ["TLSv1.3"] => tls["min"] = "1.3".into(),
            Some(old) if old.has_arg("TLSv1") || old.has_arg("TLSv1.1") => {
                self.ledger
                    .differs(&old.origin, "TLS versions older than 1.2 are not supported");
            }
            _ => {}
        }

        let all_verify_alike = socket
            .servers
            .iter()
            .all(|&index| verify_alike(&servers[index], default));
        for &index in &socket.servers {
            self.verify_clients(&servers[index], all_verify_alike, &mut tls);
            closing_reasons[index].extend(self.ledger.take_reasons());
        }

        tls
    }

    /// Adds each certificate of `server` with its key to `pairs`, unless it is there already.
    fn add_certificates(&mut self, server: &Scope<'a>, pairs: &mut Vec<Value>) {
        let certs = server.all(&["ssl_certificate"]);
        let keys = server.all(&["ssl_certificate_key"]);
        for (cert, key) in certs.into_iter().zip(keys) {
            if !names_fixed_file(cert) || !names_fixed_file(key) {
                self.ledger.lost(
                    &cert.origin,
                    "certificate paths must be fixed; list each certificate file in \
                     `tls.certificates`",
                );
                continue;
            }

            self.ledger.converted(&cert.origin);
            self.ledger.converted(&key.origin);
            let pair = json!({ "cert": file_of(cert), "key": file_of(key) });
            if !pairs.contains(&pair) {
                pairs.push(pair);
            }
        }
    }

    /// Converts the `ssl_verify_client` of `server` into keys of the `tls` table. The table is for
    /// the whole listener, so all its servers have to verify callers alike.
    fn verify_clients(&mut self, server: &Scope<'a>, all_verify_alike: bool, tls: &mut Value) {
        let Some(verify) = server.enabled("ssl_verify_client") else {
            return;
        };
        let mode = match verify.arg(0) {
            "on" => Some("required"),
            "optional" => Some("optional"),
            _ => None,
        };

        if all_verify_alike
            && let Some(mode) = mode
            && let Some(ca) = server.one("ssl_client_certificate")
        {
            if self.is_for_stream {
                self.ledger.converted(&verify.origin);
            } else {
                self.ledger.differs(
                    &verify.origin,
                    "callers without a valid client certificate fail the TLS handshake instead of \
                     receiving a 400",
                );
            }

            tls["client_ca"] = file_of(ca);
            tls["client_auth"] = mode.into();
            if let Some(lists) = server.one("ssl_crl") {
                tls["client_crl"] = file_of(lists);
            }
        } else {
            self.ledger.close(
                &verify.origin,
                "all hosts on a listener must use the same `client_ca`; see the `mtls` provider \
                 type",
            );
        }
    }
}

/// Splits the first argument of `listen`, which may lack either part: `8080`, `[::1]` or
/// `10.0.0.1:443`. A lone variable is taken for a port.
fn address_and_port(written: &str) -> (&str, &str) {
    match written.rsplit_once(':') {
        Some(both) if !written.ends_with(']') => both,
        _ if written.starts_with('$') || written.parse::<u16>().is_ok() => ("*", written),
        _ => (written, "80"),
    }
}

/// Returns the addresses to bind for the `address` of a `listen`.
fn bound_addresses<'t>(address: &'t str, listen: &Directive) -> Vec<&'t str> {
    match address {
        "*" => vec!["0.0.0.0"],
        "localhost" => vec!["127.0.0.1"],
        "[::]" if listen.has_arg("ipv6only=off") => vec!["0.0.0.0", "[::]"],
        address => vec![address],
    }
}

/// Returns the socket for an address and a port, and adds it if there is none yet.
fn socket_at<'s, 'a>(
    sockets: &'s mut Vec<Socket<'a>>,
    address: &str,
    port: &str,
) -> &'s mut Socket<'a> {
    let existing = sockets
        .iter()
        .position(|socket| socket.addresses[0] == address && socket.port == port);
    if let Some(position) = existing {
        return &mut sockets[position];
    }

    let position = sockets.len();
    sockets.push(Socket {
        addresses: vec![address.into()],
        port: port.into(),
        ..Socket::default()
    });
    &mut sockets[position]
}

fn names_fixed_file(directive: &Directive) -> bool {
    let name = directive.arg(0);
    !name.starts_with("data:") && !Variables::default().resolve(name).contains("$(")
}

fn file_of(directive: &Directive) -> Value {
    text(&Variables::default().resolve(directive.arg(0)))
}

/// Whether two servers verify the certificates of callers in the same way, or both not at all.
fn verify_alike(one: &Scope<'_>, other: &Scope<'_>) -> bool {
    match (
        one.enabled("ssl_verify_client"),
        other.enabled("ssl_verify_client"),
    ) {
        (Some(verify), Some(other_verify)) => {
            let has_same_files = ["ssl_client_certificate", "ssl_crl"].iter().all(|name| {
                one.one(name).map(|file| file.arg(0)) == other.one(name).map(|file| file.arg(0))
            });
            verify.arg(0) == other_verify.arg(0) && has_same_files
        }
        (None, None) => true,
        _ => false,
    }
}
