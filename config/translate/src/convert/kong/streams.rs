//! Converts Kong's routes for TCP and TLS into tunnels.

use super::{Converter, entities::Entity, plugins::OBSERVING};
use crate::convert::{
    comment::Comment,
    toml_text::{Keys, Table, duration, one_or_many, text},
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, net::IpAddr};

pub(super) const PROTOCOLS: [&str; 3] = ["tcp", "tls", "tls_passthrough"];

const CONVERTED: &str = "service plugins protocols snis sources destinations";

/// The fields for HTTP that decK fills in for every route.
const NEEDLESS: &str = "strip_path preserve_host regex_priority path_handling request_buffering \
                        response_buffering https_redirect_status_code";

/// The ports for routes that name none. Kong's file does not have `stream_listen`.
const TCP_PORT: &str = "9000";
const TLS_PORT: &str = "9443";

/// Kong's default for `read_timeout` and `connect_timeout`, in milliseconds.
const TIMEOUT_DEFAULT: u64 = 60_000;

/// What a route does with TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tls {
    None,
    Terminated,
    PassedThrough,
}

impl Tls {
    fn for_route(route: &Entity) -> Self {
        let protocols = route.texts("protocols");
        let has = |name: &str| protocols.iter().any(|protocol| protocol == name);
        if has("tls_passthrough") {
            Self::PassedThrough
        } else if has("tls") && (!has("tcp") || !route.texts("snis").is_empty()) {
            Self::Terminated
        } else {
            Self::None
        }
    }
}

impl Converter<'_> {
    /// Adds a tunnel for each address of each of these routes.
    pub(super) fn add_tunnels(&mut self, routes: &[&Entity]) {
        let terminating: BTreeSet<String> = routes
            .iter()
            .filter(|route| Tls::for_route(route) == Tls::Terminated)
            .flat_map(|route| addresses(route))
            .collect();

        for route in routes {
            let keys = self.tunnel_keys(route);
            let closed = [self.entities.closed.clone(), self.ledger.take_reasons()].concat();
            let mut comments = vec![Comment::Heading(route.place.clone())];
            comments.extend(self.ledger.take_comments());

            for address in addresses(route) {
                let listener = self.stream_listener(&address, terminating.contains(&address));
                let mut all: Keys = vec![("id", route.name().into()), ("listen", listener.into())];
                all.extend(keys.clone());
                self.output.add_tunnel(Table {
                    comments: comments.clone(),
                    keys: all,
                    closed: closed.clone(),
                    ..Table::default()
                });
            }
        }
    }

    fn stream_listener(&mut self, address: &str, has_tls: bool) -> String {
        let port = address.rsplit(':').next().unwrap_or_default();
        let tls = if has_tls {
            json!({ "cert": "cert.pem", "key": "key.pem" })
        } else {
            "none".into()
        };

        let keys = vec![("bind", text(address)), ("tls", tls)];
        self.output.define("listen", &format!("tcp-{port}"), keys)
    }

    fn tunnel_keys(&mut self, route: &Entity) -> Keys {
        route.classify(CONVERTED, NEEDLESS, &mut self.ledger);
        self.check_destinations(route);

        if route.texts("protocols").len() > 1 {
            let how = "a tunnel has one protocol, and no UDP; define another for each further port";
            self.ledger.differs(&route.origin("protocols"), how);
        }

        let mut keys = Keys::new();
        let names = route.texts("snis");
        if !names.is_empty() {
            let hosts = names.iter().map(|name| text(name)).collect();
            keys.push(("host", one_or_many(hosts)));
        }
        match Tls::for_route(route) {
            Tls::None => {}
            Tls::PassedThrough => keys.push(("passthrough", true.into())),
            Tls::Terminated => self.ledger.differs(
                &route.origin("protocols"),
                "name the files of the certificate in the listener's `tls`",
            ),
        }

        let Some(service) = self.entities.service_of(route) else {
            let why = "the route's service is not defined in this file";
            self.ledger.close_always(&route.origin("service"), why);
            return keys;
        };

        keys.push(("service", self.define_stream_service(service).into()));
        keys.push(("auth", "none".into()));
        keys.extend(self.stream_networks(route, service));

        let time = |field| duration(service.get(field).as_u64().unwrap_or(TIMEOUT_DEFAULT));
        let deadlines = json!({ "connect": time("connect_timeout"), "idle": time("read_timeout") });
        keys.push(("deadlines", deadlines));

        keys
    }

    fn check_destinations(&mut self, route: &Entity) {
        let origin = route.origin("destinations");
        let destinations = route.parts("destinations");
        if destinations.is_empty() || destinations.iter().any(|it| it.text("port").is_none()) {
            let how = "Kong's file has no `stream_listen`; set the port in the listener's `bind`";
            self.ledger.differs(&origin, how);
        }

        for destination in destinations {
            destination.classify("ip port", "", &mut self.ledger);
            if destination.text("ip").is_some() && single_address(&destination).is_none() {
                let why = "a listener binds single addresses, not networks";
                self.ledger.close(&origin, why);
            }
        }
    }

    /// Converts `sources` and the plugins of a stream route into `allow` and `deny`.
    fn stream_networks(&mut self, route: &Entity, service: &Entity) -> Keys {
        let mut keys = Keys::new();
        for (name, plugin) in self.stream_plugins(route, service) {
            match name.as_str() {
                "ip-restriction" => keys = self.ip_restriction(&plugin.origin, &plugin.config),
                name if OBSERVING.contains(&name) => self.note_observing(&plugin.origin),
                _ => self.ledger.close(
                    &plugin.origin,
                    "this plugin cannot be converted for a tunnel, and may affect security",
                ),
            }
        }

        let mut networks = Vec::new();
        for source in route.parts("sources") {
            source.classify("ip", "", &mut self.ledger);
            networks.extend(source.text("ip").map(|network| text(&network)));
        }

        if networks.is_empty() {
            return keys;
        }
        if keys.iter().any(|(key, _)| *key == "allow") {
            let why = "`ip-restriction` lists networks too; keep those that both lists have";
            self.ledger.close_always(&route.origin("sources"), why);
        } else {
            keys.push(("allow", Value::from(networks)));
        }

        keys
    }
}

/// Returns the addresses on which a route takes connections.
fn addresses(route: &Entity) -> BTreeSet<String> {
    let default_port = match Tls::for_route(route) {
        Tls::None => TCP_PORT,
        Tls::Terminated | Tls::PassedThrough => TLS_PORT,
    };

    let mut destinations = route.parts("destinations");
    if destinations.is_empty() {
        destinations.push(Entity::default());
    }

    let mut addresses = BTreeSet::new();
    for destination in destinations {
        let port = destination.text("port").unwrap_or(default_port.into());
        addresses.insert(match single_address(&destination) {
            Some(IpAddr::V6(address)) => format!("[{address}]:{port}"),
            Some(address) => format!("{address}:{port}"),
            None => format!("0.0.0.0:{port}"),
        });
    }

    addresses
}

fn single_address(destination: &Entity) -> Option<IpAddr> {
    destination.text("ip")?.parse().ok()
}
