//! Converts the `listen` directives of all nginx `server` blocks into shoal listeners, with their
//! certificates and trusted proxies.

use super::{
    Converter,
    scope::Scope,
    syntax::Directive,
    values::{self, Variables},
};
use crate::convert::toml_text::{Keys, one_or_many, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) struct Listener {
    pub(super) name: String,
    /// The indices of the listener's servers among all servers, in order.
    pub(super) servers: Vec<usize>,
    /// The index of the default server, which gets the hosts that no server names.
    pub(super) default: usize,
    pub(super) is_tls: bool,
    port: String,
}

impl Listener {
    /// Returns the nginx variables that have the same value for all requests on this listener.
    pub(super) fn facts(&self) -> BTreeMap<&'static str, String> {
        let (scheme, https) = if self.is_tls {
            ("https", "on")
        } else {
            ("http", "")
        };

        let port = if self.port.contains('$') {
            None
        } else {
            Some(("server_port", &*self.port))
        };

        let protocol = (!self.is_tls).then_some(("ssl_protocol", ""));
        [("scheme", scheme), ("https", https)]
            .into_iter()
            .chain(port)
            .chain(protocol)
            .map(|(name, value)| (name, value.into()))
            .collect()
    }
}

/// An address that nginx listens on.
#[derive(Default)]
struct Socket<'a> {
    addresses: Vec<String>,
    port: String,
    servers: Vec<usize>,
    default: Option<usize>,
    is_tls: bool,
    proxy_protocol: Option<&'a Directive>,
}

impl<'a> Converter<'a> {
    /// Converts the `listen` directives of all servers into listeners. Adds to `closed` why a
    /// server cannot be served as in nginx.
    pub(super) fn listeners(
        &mut self,
        servers: &[Scope<'a>],
        closed: &mut [Vec<String>],
    ) -> Vec<Listener> {
        let trusted = self.trusted_proxies(servers);
        let mut sockets = self.sockets(servers);

        // nginx tells the addresses of a port apart after it has accepted a connection.
        let wildcard_of = |address: &str| {
            if address.starts_with('[') {
                "[::]"
            } else {
                "0.0.0.0"
            }
        };

        for own in (0..sockets.len()).rev() {
            let address = &sockets[own].addresses[0];
            let port = &sockets[own].port;
            let is_wider = |other: &Socket<'_>| {
                other.port == *port
                    && other.addresses[0] == wildcard_of(address)
                    && other.addresses[0] != *address
            };

            let Some(wide) = sockets.iter().position(is_wider) else {
                continue;
            };

            for index in sockets[own].servers.iter().chain(&sockets[wide].servers) {
                if let Some(listen) = servers[sockets[own].servers[0]].own().one("listen") {
                    self.ledger.close_always(
                        &listen.origin,
                        "shoal cannot listen on both one address and all addresses of a port",
                    );
                    closed[*index].extend(self.ledger.take_reasons());
                }
            }

            sockets.remove(own);
        }

        let mut joined: Vec<Socket<'a>> = Vec::new();
        for socket in sockets {
            let is_alike = |it: &&mut Socket<'_>| {
                (
                    &it.port,
                    &it.servers,
                    it.default,
                    it.is_tls,
                    it.proxy_protocol.is_some(),
                ) == (
                    &socket.port,
                    &socket.servers,
                    socket.default,
                    socket.is_tls,
                    socket.proxy_protocol.is_some(),
                )
            };

            match joined.iter_mut().find(is_alike) {
                Some(alike) => alike.addresses.extend(socket.addresses),
                None => joined.push(socket),
            }
        }

        joined
            .into_iter()
            .map(|socket| self.listener(socket, servers, &trusted, closed))
            .collect()
    }

    fn sockets(&mut self, servers: &[Scope<'a>]) -> Vec<Socket<'a>> {
        let mut sockets: Vec<Socket<'a>> = Vec::new();
        for (index, server) in servers.iter().enumerate() {
            let listens = server.own().all("listen");
            for listen in listens
                .iter()
                .copied()
                .map(Some)
                .chain(listens.is_empty().then_some(None))
            {
                let has = |word: &str| listen.is_some_and(|listen| listen.has_arg(word));
                let written = listen.map_or_else(
                    || "80".into(),
                    |listen| Variables::default().resolve(listen.arg(0)),
                );

                if let Some(listen) = listen {
                    if written.starts_with("unix:") || has("quic") {
                        self.ledger
                            .lost(&listen.origin, "shoal listens only for TCP");
                        continue;
                    }
                    self.ledger.converted(&listen.origin);
                }

                let (address, port) = match written.rsplit_once(':') {
                    Some(both) if !written.ends_with(']') => both,
                    _ if written.starts_with('$') || written.parse::<u16>().is_ok() => {
                        ("*", &*written)
                    }
                    _ => (&*written, "80"),
                };

                let addresses = match address {
                    "*" => vec!["0.0.0.0"],
                    "localhost" => vec!["127.0.0.1"],
                    "[::]" if has("ipv6only=off") => vec!["0.0.0.0", "[::]"],
                    address => vec![address],
                };

                for address in addresses {
                    let at = sockets
                        .iter()
                        .position(|it| it.addresses[0] == address && it.port == port)
                        .unwrap_or_else(|| {
                            sockets.push(Socket {
                                addresses: vec![address.into()],
                                port: port.into(),
                                ..Socket::default()
                            });
                            sockets.len() - 1
                        });

                    let socket = &mut sockets[at];
                    socket
                        .servers
                        .extend((socket.servers.last() != Some(&index)).then_some(index));
                    socket.default = socket
                        .default
                        .or((has("default_server") || has("default")).then_some(index));
                    socket.is_tls |= has("ssl") || server.enabled("ssl").is_some();
                    if has("proxy_protocol") {
                        socket.proxy_protocol = socket.proxy_protocol.or(listen);
                    }
                }
            }
        }

        for socket in &mut sockets {
            socket.default = socket.default.or(socket.servers.first().copied());
        }

        sockets
    }

    fn listener(
        &mut self,
        socket: Socket<'a>,
        servers: &[Scope<'a>],
        trusted: &[Value],
        closed: &mut [Vec<String>],
    ) -> Listener {
        let default = socket.default.unwrap_or_default();
        let binds = socket
            .addresses
            .iter()
            .map(|address| text(&format!("{address}:{}", socket.port)))
            .collect();
        let mut keys: Keys = vec![("bind", one_or_many(binds))];
        keys.push((
            "tls",
            if socket.is_tls {
                self.tls(&socket, servers, closed)
            } else {
                "none".into()
            },
        ));

        if let Some(listen) = socket.proxy_protocol {
            self.ledger.differs(
                &listen.origin,
                "only the networks in `proxy_protocol` send the header, and its address always \
                 counts",
            );

            keys.push((
                "proxy_protocol",
                if trusted.is_empty() {
                    json!(["127.0.0.1"])
                } else {
                    trusted.into()
                },
            ));
        }

        // Transparent routes have other defaults than nginx for these.
        let underscores = servers[default]
            .enabled("underscores_in_headers")
            .inspect(|it| self.ledger.converted(&it.origin));
        keys.push((
            "underscores_in_headers",
            if underscores.is_some() {
                "keep"
            } else {
                "drop"
            }
            .into(),
        ));

        keys.push(("bounds", self.timeouts(&socket, servers)));
        let scheme = if socket.is_tls { "https" } else { "http" };
        let is_usual = ["80", "443"].contains(&&*socket.port) || socket.port.starts_with('$');
        let name = self.output.define(
            "listen",
            &if is_usual {
                scheme.into()
            } else {
                format!("{scheme}-{}", socket.port)
            },
            keys,
        );

        Listener {
            name,
            servers: socket.servers,
            default,
            is_tls: socket.is_tls,
            port: socket.port,
        }
    }

    /// Returns the timeouts of a listener, each the longest that any of its locations has.
    fn timeouts(&mut self, socket: &Socket<'a>, servers: &[Scope<'a>]) -> Value {
        let mut bounds = json!({});
        for (name, key, usual) in [
            ("client_body_timeout", "body_idle", 60_000),
            ("send_timeout", "write_stall", 60_000),
            ("keepalive_timeout", "keep_alive", 75_000),
        ] {
            let mut times = Vec::new();
            for server in socket.servers.iter().map(|index| &servers[*index]) {
                let inner = server
                    .own()
                    .all("location")
                    .iter()
                    .flat_map(|location| &location.block)
                    .filter(|it| it.name() == name);

                let time = |it: &'a Directive| {
                    (
                        Some(it),
                        values::milliseconds(it.arg(0))
                            .filter(|time| *time > 0)
                            .unwrap_or(usual),
                    )
                };

                times.extend(
                    inner
                        .map(time)
                        .chain([server.one(name).map_or((None, usual), time)]),
                );
            }

            let longest = times.iter().map(|(_, time)| *time).max().unwrap_or(usual);
            for (directive, time) in times
                .iter()
                .filter_map(|(directive, time)| Some(((*directive)?, *time)))
            {
                if time == longest {
                    self.ledger.converted(&directive.origin);
                } else {
                    self.ledger.differs(
                        &directive.origin,
                        &format!("all routes of a listener share `bounds.{key}`"),
                    );
                }
            }

            if key != "keep_alive" || longest != usual {
                bounds[key] = crate::convert::toml_text::duration(longest);
            }
        }

        bounds
    }

    fn tls(
        &mut self,
        socket: &Socket<'a>,
        servers: &[Scope<'a>],
        closed: &mut [Vec<String>],
    ) -> Value {
        let default = &servers[socket.default.unwrap_or_default()];
        let file = |directive: &Directive| text(&Variables::default().resolve(directive.arg(0)));
        let mut pairs: Vec<Value> = Vec::new();
        for server in [default]
            .into_iter()
            .chain(socket.servers.iter().map(|index| &servers[*index]))
        {
            for (cert, key) in server
                .all(&["ssl_certificate"])
                .into_iter()
                .zip(server.all(&["ssl_certificate_key"]))
            {
                if [cert, key].iter().any(|it| {
                    it.arg(0).starts_with("data:")
                        || Variables::default().resolve(it.arg(0)).contains("$(")
                }) {
                    self.ledger.lost(
                        &cert.origin,
                        "name each certificate's file in `tls.certificates`",
                    );
                    continue;
                }

                self.ledger.converted(&cert.origin);
                self.ledger.converted(&key.origin);
                let pair = json!({ "cert": file(cert), "key": file(key) });
                pairs.extend((!pairs.contains(&pair)).then_some(pair));
            }
        }

        let mut tls = match pairs.len() {
            0 => json!({ "cert": { "env": "TLS_CERT" }, "key": { "env": "TLS_KEY" } }),
            1 => pairs.remove(0),
            _ => json!({ "certificates": pairs }),
        };

        if let Some(reject) = default.enabled("ssl_reject_handshake") {
            self.ledger.differs(
                &reject.origin,
                "handshakes are refused for the names that no certificate has",
            );
            tls["strict_sni"] = true.into();
        }

        match default.one("ssl_protocols") {
            Some(protocols) if protocols.args == ["TLSv1.3"] => tls["min"] = "1.3".into(),
            Some(old) if old.has_arg("TLSv1") || old.has_arg("TLSv1.1") => self
                .ledger
                .differs(&old.origin, "shoal has no TLS before 1.2"),
            _ => {}
        }

        let verified = |server: &Scope<'a>| {
            server
                .enabled("ssl_verify_client")
                .map(|it| (it, server.one("ssl_client_certificate")))
        };

        let words = |server: &Scope<'a>| {
            verified(server).map(|(verify, ca)| (verify.arg(0), ca.map(|ca| ca.arg(0))))
        };
        let is_for_all = socket
            .servers
            .iter()
            .all(|index| words(&servers[*index]) == words(default));

        for index in &socket.servers {
            match verified(&servers[*index]) {
                Some((verify, Some(ca)))
                    if is_for_all && ["on", "optional"].contains(&verify.arg(0)) =>
                {
                    self.ledger.differs(
                        &verify.origin,
                        "a caller without a good certificate fails the handshake, and gets no 400",
                    );

                    tls["client_ca"] = file(ca);
                    tls["client_auth"] = if verify.arg(0) == "on" {
                        "required"
                    } else {
                        "optional"
                    }
                    .into();
                }
                Some((verify, _)) => self.ledger.close(
                    &verify.origin,
                    "all hosts of a listener need the same `client_ca`; see type `mtls`",
                ),
                None => {}
            }

            closed[*index].extend(self.ledger.take_reasons());
        }

        tls
    }
}
