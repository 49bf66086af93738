//! What a node prints when it has started.

use super::{count, version::VERSION};
use config::{GatewayConfig, ListenerConfig, TlsVersion};
use lifecycle::running_node::RunningNode;
use std::{collections::HashSet, fmt, net::SocketAddr};

/// What a node prints once all its listeners are bound.
pub(super) struct StartupBanner {
    source: Option<String>,
    revision: String,
    listeners: Vec<(String, String)>,
    admin: Option<String>,
    /// The cluster's name and the address at which other nodes reach this one, as text for the
    /// startup banner.
    cluster: Option<String>,
    /// A hint that says where commands find the admin token.
    pub(super) token_place: Option<String>,
    serves: String,
}

impl StartupBanner {
    pub(super) fn new(running: &RunningNode, source: Option<String>) -> Self {
        let gateway = running.gateway();
        let mut listeners = Vec::new();
        for (name, address) in running.addresses() {
            let listener = gateway
                .listeners
                .iter()
                .find(|listener| listener.name == name);
            let speaks = listener
                .map(|listener| listening(address, listener, &gateway))
                .unwrap_or_default();
            listeners.push((name.to_string(), speaks));
        }

        let admin = running
            .admin_address()
            .map(|address| url(address, gateway.admin.tls.is_some()));

        let for_envoy = gateway.limits.iter().filter(|limit| limit.envoy.is_some());
        let used = gateway
            .routes
            .iter()
            .flat_map(|route| &route.limits)
            .chain(for_envoy);
        let limits = used.map(|limit| &limit.name).collect::<HashSet<_>>().len();
        let serves = [
            routes_and_tunnels(&gateway),
            count(gateway.services.len(), "service"),
            count(limits, "limit"),
        ];

        Self {
            source,
            revision: gateway.revision.to_string(),
            listeners,
            token_place: None,
            admin,
            cluster: running.cluster().map(|(name, advertised, _)| {
                format!("{name}, advertised to peers as {advertised}")
            }),
            serves: serves.join(", "),
        }
    }
}

impl fmt::Display for StartupBanner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self
            .source
            .as_ref()
            .map(|source| format!("{source} "))
            .unwrap_or_default();
        writeln!(f, "shoal {VERSION}  config {source}({})", self.revision)?;

        let names = self.listeners.iter().map(|(name, _)| name.chars().count());
        let width = names
            .chain([
                "admin".len(),
                "serves".len(),
                self.cluster.as_ref().map_or(0, |_| "cluster".len()),
            ])
            .max()
            .unwrap_or(0);

        for (name, speaks) in &self.listeners {
            writeln!(f, "  {name:<width$}  {speaks}")?;
        }

        match &self.admin {
            Some(admin) => writeln!(f, "  {:<width$}  {admin}", "admin")?,
            None => writeln!(f, "  {:<width$}  off", "admin")?,
        }

        if let Some(place) = &self.token_place {
            writeln!(f, "  {:<width$}  {place}", "")?;
        }
        if let Some(cluster) = &self.cluster {
            writeln!(f, "  {:<width$}  {cluster}", "cluster")?;
        }

        writeln!(f, "  {:<width$}  {}", "serves", self.serves)
    }
}

fn url(address: SocketAddr, tls: bool) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}

/// The address of a listener and its protocols.
fn listening(address: SocketAddr, listener: &ListenerConfig, gateway: &GatewayConfig) -> String {
    let mut speaks = Vec::new();
    if gateway.routes.find_tunnel(listener, "").is_some() {
        let scheme = if listener.tls.is_some() { "tls" } else { "tcp" };
        speaks.push(format!("{scheme}://{address}"));
    } else {
        speaks.push(url(address, listener.tls.is_some()));
        speaks.extend(listener.http1.then(|| "h1".to_string()));
        speaks.extend(listener.http2.then(|| "h2".to_string()));
    }

    if gateway.routes.tunnels_at(&listener.name).is_some() {
        speaks.push("tunnel".into());
    }
    if let Some(tls) = &listener.tls {
        speaks.push(match tls.version_min {
            TlsVersion::Tls12 => "tls 1.2+".to_string(),
            TlsVersion::Tls13 => "tls 1.3".to_string(),
        });
        speaks.extend((!tls.acme.is_empty()).then(|| "acme".to_string()));
    }

    if !listener.proxy_protocol.is_empty() {
        speaks.push("proxy protocol".to_string());
    }

    let is_any_ipv4 = |other: &SocketAddr| {
        other.is_ipv4() && other.ip().is_unspecified() && other.port() == address.port()
    };

    if address.is_ipv6() && address.ip().is_unspecified() && !listener.bind.iter().any(is_any_ipv4)
    {
        speaks.push(format!(
            "IPv6 only; add \"0.0.0.0:{}\" for IPv4",
            address.port()
        ));
    }

    speaks.join("  ")
}

/// Like [`listening`], for all addresses of a listener in a configuration.
pub(super) fn listens(listener: &ListenerConfig, gateway: &GatewayConfig) -> String {
    let all: Vec<_> = listener
        .bind
        .iter()
        .map(|address| listening(*address, listener, gateway))
        .collect();
    all.join(", ")
}

/// Counts the routes, and the tunnels if there are any.
pub(super) fn routes_and_tunnels(gateway: &GatewayConfig) -> String {
    let tunnels = gateway
        .routes
        .each_once()
        .filter(|it| it.is_tunnel())
        .count();
    let routes = count(gateway.routes.len() - tunnels, "route");
    match tunnels {
        0 => routes,
        _ => format!("{routes}, {}", count(tunnels, "tunnel")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_banner_lists_all_listeners() {
        let mut banner = StartupBanner {
            source: Some("shop.toml".into()),
            revision: "a1f3c9".into(),
            listeners: vec![
                ("main".into(), "http://0.0.0.0:8080  h1  h2".into()),
                ("secure-one".into(), "https://[::]:8443  h2  tls 1.3".into()),
            ],
            admin: Some("http://127.0.0.1:9901".into()),
            cluster: None,
            token_place: Some("token saved to /run/shoal/a.token".into()),
            serves: "3 routes, 1 service, 0 limits".into(),
        };

        let expected = "\
shoal VERSION  config shop.toml (a1f3c9)
  main        http://0.0.0.0:8080  h1  h2
  secure-one  https://[::]:8443  h2  tls 1.3
  admin       http://127.0.0.1:9901
              token saved to /run/shoal/a.token
  serves      3 routes, 1 service, 0 limits
";
        assert_eq!(banner.to_string(), expected.replace("VERSION", VERSION));

        banner = StartupBanner {
            source: None,
            listeners: Vec::new(),
            admin: None,
            cluster: None,
            token_place: None,
            ..banner
        };

        let expected = "shoal VERSION  config (a1f3c9)\n  admin   off\n  serves  3 routes, \
                        1 service, 0 limits\n";
        assert_eq!(banner.to_string(), expected.replace("VERSION", VERSION));
    }
}
