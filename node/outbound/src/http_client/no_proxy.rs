//! Parses `NO_PROXY`, the list of hosts for which the HTTP proxy is bypassed.
//!
//! No standard defines the list. It is read as curl and Go read it; where they differ, more hosts
//! are exempt: entries may be separated by commas or blanks, and `.example.com` also means
//! `example.com` itself. The matcher of `hyper-util` knows no entry with a port.

use config::networks;
use ipnet::IpNet;
use std::net::IpAddr;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct NoProxy(Vec<Exemption>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Exemption {
    /// The entry `*` in `NO_PROXY`: no host is reached through the proxy.
    All,
    /// An address or a network. It does not match names, which are not resolved for this.
    Network(IpNet, Option<u16>),
    /// A `NO_PROXY` entry for a DNS name and all its subdomains, with an optional port. It does not
    /// match IP addresses.
    Name(String, Option<u16>),
}

impl NoProxy {
    pub(super) fn parse(list: &str) -> Self {
        Self(
            list.split([',', ' ', '\t'])
                .filter(|entry| !entry.is_empty())
                .filter_map(Exemption::parse)
                .collect(),
        )
    }

    pub(super) fn matches(&self, host: &str, port: u16) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let ip: Option<IpAddr> = host.parse().ok();
        self.0.iter().any(|exemption| match exemption {
            Exemption::All => true,
            Exemption::Network(network, only) => {
                only.is_none_or(|only| only == port) && ip.is_some_and(|ip| network.contains(&ip))
            }
            Exemption::Name(name, only) => {
                let above = host.strip_suffix(name.as_str());
                ip.is_none()
                    && only.is_none_or(|only| only == port)
                    && above.is_some_and(|above| above.is_empty() || above.ends_with('.'))
            }
        })
    }
}

impl Exemption {
    /// Parses one entry of `NO_PROXY`. Returns `None` for an entry without a host, which curl and
    /// Go ignore, too.
    fn parse(entry: &str) -> Option<Self> {
        if entry == "*" {
            return Some(Self::All);
        }
        if let Some(network) = networks::parse_one(entry) {
            return Some(Self::Network(network, None));
        }

        let with_port = entry
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = with_port.map_or((entry, None), |(host, port)| (host, Some(port)));
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        if let Some(network) = networks::parse_one(bare) {
            return Some(Self::Network(network, port));
        }

        let name = host
            .strip_prefix('*')
            .unwrap_or(host)
            .trim_matches('.')
            .to_ascii_lowercase();

        (!name.is_empty()).then_some(Self::Name(name, port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(list: &str, host: &str, port: u16, exempt: bool) {
        assert_eq!(
            NoProxy::parse(list).matches(host, port),
            exempt,
            "{host}:{port} in {list:?}"
        );
    }

    #[test]
    fn a_name_exempts_itself_and_the_names_below_it() {
        for list in [
            "example.com",
            ".example.com",
            "*.example.com",
            "a.test, Example.COM",
            "a.test example.com",
        ] {
            check(list, "example.com", 443, true);
            check(list, "login.example.com", 443, true);
            check(list, "LOGIN.example.com.", 443, true);
            check(list, "badexample.com", 443, false);
            check(list, "example.com.evil.test", 443, false);
        }
    }

    #[test]
    fn a_port_restricts_an_entry() {
        check("example.com:8443", "example.com", 8443, true);
        check("example.com:8443", "example.com", 443, false);
        check("10.0.0.1:80", "10.0.0.1", 443, false);
        check("[fd00::1]:443", "fd00::1", 443, true);
        check("[fd00::1]:443", "fd00::1", 80, false);
    }

    #[test]
    fn networks_match_addresses_only() {
        check("10.0.0.0/8", "10.2.3.4", 443, true);
        check("10.0.0.0/8", "11.2.3.4", 443, false);
        check("10.0.0.0/8", "ten.example", 443, false);
        check("fd00::/8", "fd00::7", 443, true);
        check("fd00::1", "fd00::1", 443, true);
        check("2.3.4", "1.2.3.4", 443, false);
    }

    #[test]
    fn an_asterisk_exempts_everything_and_an_empty_list_nothing() {
        check("a.test,*", "example.com", 443, true);
        for list in ["", " , ", ":443", "."] {
            check(list, "example.com", 443, false);
        }
    }
}
