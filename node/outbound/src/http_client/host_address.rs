//! Addresses of HTTP servers as operators write them: `host:port`, with a scheme, or as part of a
//! URL.

use crate::upstream::ConnectTarget;
use actors::service::endpoint_list::LocatedEndpoint;
use config::{Endpoint, EndpointProtocol};
use real_world::resolve::NameServers;
use std::{fmt, net::IpAddr, str::FromStr};

/// A host, a port, and whether TLS is used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostAddress {
    pub tls: bool,
    pub host: String,
    pub port: u16,
}

impl FromStr for HostAddress {
    type Err = String;

    /// Parses `host:port`, or `:port` for this machine, each with an optional scheme. With a
    /// scheme, the port may be omitted.
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("invalid address `{text}`: expected `host:port`");
        let (scheme, rest) = text
            .split_once("://")
            .map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        let (tls, own_port) = match scheme {
            None => (false, None),
            Some("http") => (false, Some(80)),
            Some("https") => (true, Some(443)),
            Some(other) => {
                return Err(format!(
                    "unsupported scheme `{other}`: expected `http` or `https`"
                ));
            }
        };

        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, Some(port.parse::<u16>().map_err(|_| wrong())?))
            }
            _ => (rest, None),
        };

        let port = port.or(own_port).ok_or_else(wrong)?;
        let host = match host {
            "" => "127.0.0.1",
            host => host
                .strip_prefix('[')
                .and_then(|host| host.strip_suffix(']'))
                .unwrap_or(host),
        };

        let named = protocol::request_target::parse_host(&bracketed(host)).is_ok();
        if named {
            Ok(Self {
                tls,
                host: host.to_string(),
                port,
            })
        } else {
            Err(wrong())
        }
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_string()
    }
}

impl HostAddress {
    /// Whether the address is on this machine. Names other than `localhost` are not resolved.
    pub fn is_local(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    pub fn authority(&self) -> String {
        format!("{}:{}", bracketed(&self.host), self.port)
    }

    /// The endpoint to connect to. `name_servers` resolve the host if it is a name.
    pub fn endpoint(&self, protocol: EndpointProtocol, name_servers: NameServers) -> ConnectTarget {
        let endpoint = Endpoint::new(self.tls, self.host.as_str().into(), self.port);
        ConnectTarget::new(
            &LocatedEndpoint::from_configuration(endpoint),
            protocol,
            name_servers,
        )
    }
}

impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            if self.tls { "https" } else { "http" },
            self.authority()
        )
    }
}

/// Splits a URL into its address and the path with its query.
pub fn parse_url(text: &str) -> Result<(HostAddress, String), String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        return Err(format!("invalid URL `{text}`"));
    };

    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let address = format!("{scheme}://{}", &rest[..end]).parse()?;
    let path = match &rest[end..] {
        path if path.starts_with('/') => path.to_string(),
        path => format!("/{path}"),
    };

    Ok((address, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &str) {
        let read = text
            .parse::<HostAddress>()
            .map_or_else(|error| error, |address| address.to_string());
        assert_eq!(read, expected);
    }

    #[test]
    fn an_address_may_be_written_short() {
        check("127.0.0.1:9901", "http://127.0.0.1:9901");
        check(":9901", "http://127.0.0.1:9901");
        check("http://localhost", "http://localhost:80");
        check("https://admin.example/", "https://admin.example:443");
        check("[::1]:9901", "http://[::1]:9901");
        check("https://[::1]", "https://[::1]:443");
        check(
            "localhost",
            "invalid address `localhost`: expected `host:port`",
        );
        check(
            "localhost:",
            "invalid address `localhost:`: expected `host:port`",
        );
        check("a b:1", "invalid address `a b:1`: expected `host:port`");
        check(
            "ftp://a:1",
            "unsupported scheme `ftp`: expected `http` or `https`",
        );
    }

    #[test]
    fn a_url_has_an_address_and_a_path() {
        let check = |text: &str, expected: &str| {
            let (address, path) = parse_url(text).expect("a URL");
            assert_eq!(format!("{address} {path}"), expected);
        };

        check(
            "http://127.0.0.1:8080/readyz?a=b",
            "http://127.0.0.1:8080 /readyz?a=b",
        );
        check("https://a.example", "https://a.example:443 /");
        check("http://a.example?b", "http://a.example:80 /?b");
        assert_eq!(
            parse_url("a.example/b").expect_err("no URL"),
            "invalid URL `a.example/b`"
        );
    }
}
