//! The system's resolver configuration: the hosts file, the DNS servers and the search list.
//!
//! It is read for every query, as the C library does, because both files change when the machine
//! moves to another network. `resolv-conf` 0.7 would drop a server such as `fe80::1%br-lan`.

use cluster::{
    Disk,
    dns::{DnsNotFound, DnsQuery, DnsRecord, DnsRecordType, DnsResponse},
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    path::Path,
    time::Duration,
};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOSTS: &str = "/etc/hosts";
/// Linux lists the indexes of network interfaces here.
const INTERFACES: &str = "/sys/class/net";
const PORT: u16 = 53;

/// The TTL of addresses from the hosts file, which has none of its own.
const HOSTS_TTL: Duration = Duration::from_secs(10);

/// The largest `ndots` option of the DNS resolver. This limit and those that follow are from
/// resolv.conf(5).
const NDOTS_MAX: usize = 15;
const TIMEOUT_MAX: u64 = 30;
const ATTEMPTS_MAX: u32 = 5;

/// The maximum length of the search list, the same as in Kubernetes.
const SEARCH_MAX: usize = 32;

#[derive(PartialEq, Eq, Debug)]
pub(super) struct ResolverConfig {
    pub(super) servers: Vec<SocketAddr>,
    /// The search list: domains without a trailing dot.
    search: Vec<String>,
    /// A name with at least this many dots is tried as it is before the search list is used.
    ndots: usize,
    /// How long to wait for one server's response.
    pub(super) timeout: Duration,
    /// How often the list of servers is tried if none responds.
    pub(super) attempts: u32,
    hosts: String,
}

impl ResolverConfig {
    /// Reads the files, which blocks. Fails if one cannot be read at the moment, because names would
    /// then seem not to exist.
    pub(super) fn read(disk: &dyn Disk) -> io::Result<Self> {
        let interface = |name: &str| {
            let index = read_text(disk, &format!("{INTERFACES}/{name}/ifindex")).ok()?;
            index.trim().parse().ok()
        };

        let resolv_conf = read_text(disk, RESOLV_CONF)?;
        let hosts = read_text(disk, HOSTS)?;
        Ok(Self::parse(&resolv_conf, hosts, &interface))
    }

    /// Parses the files and ignores unknown lines and options. `interface` returns the index of a
    /// network interface.
    pub(super) fn parse(
        resolv_conf: &str,
        hosts: String,
        interface: &dyn Fn(&str) -> Option<u32>,
    ) -> Self {
        let mut system = Self {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            hosts,
        };

        for line in resolv_conf.lines() {
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("nameserver") => {
                    system
                        .servers
                        .extend(words.next().and_then(|word| server(word, interface)));
                }
                // The last of these lines wins.
                Some("search" | "domain") => {
                    let domains = words.map(|domain| domain.trim_matches('.').to_ascii_lowercase());
                    system.search = domains
                        .filter(|domain| !domain.is_empty())
                        .take(SEARCH_MAX)
                        .collect();
                }
                Some("options") => {
                    for option in words {
                        system.option(option);
                    }
                }
                _ => {}
            }
        }

        if system.servers.is_empty() {
            system.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }

        system
    }

    fn option(&mut self, option: &str) {
        let Some((name, number)) = option.split_once(':') else {
            return;
        };
        let Ok(number) = number.parse::<u32>() else {
            return;
        };

        match name {
            "ndots" => self.ndots = (number as usize).min(NDOTS_MAX),
            "timeout" => {
                self.timeout = Duration::from_secs(u64::from(number).clamp(1, TIMEOUT_MAX))
            }
            "attempts" => self.attempts = number.clamp(1, ATTEMPTS_MAX),
            _ => {}
        }
    }

    /// Answers a query without a server, if possible. A name in the hosts file has the addresses
    /// listed there and no others. `localhost`, `invalid` and names below them are never sent to a
    /// server (RFC 6761). Many hosts files list only the IPv4 address of `localhost`; the missing
    /// one is added.
    pub(super) fn local_answer(&self, question: &DnsQuery) -> Option<DnsResponse> {
        let name = question.name.strip_suffix('.').unwrap_or(&question.name);
        let mut addresses = self.addresses_in_hosts(name);
        let below = |top: &str| {
            name.rsplit('.')
                .next()
                .is_some_and(|last| last.eq_ignore_ascii_case(top))
        };

        let local = below("localhost");
        if local {
            for loopback in [
                IpAddr::from(Ipv4Addr::LOCALHOST),
                Ipv6Addr::LOCALHOST.into(),
            ] {
                if !addresses
                    .iter()
                    .any(|ip| ip.is_ipv4() == loopback.is_ipv4())
                {
                    addresses.push(loopback);
                }
            }
        }

        if addresses.is_empty() && below("invalid") {
            return Some(DnsResponse::NotFound(DnsNotFound::NoName));
        }
        if addresses.is_empty() || question.kind == DnsRecordType::Srv && !local {
            return None;
        }

        addresses.retain(|ip| match question.kind {
            DnsRecordType::A => ip.is_ipv4(),
            DnsRecordType::Aaaa => ip.is_ipv6(),
            DnsRecordType::Srv => false,
        });

        if addresses.is_empty() {
            return Some(DnsResponse::NotFound(DnsNotFound::NoRecord));
        }

        Some(DnsResponse::Records {
            records: addresses.into_iter().map(DnsRecord::Address).collect(),
            ttl: HOSTS_TTL,
        })
    }

    fn addresses_in_hosts(&self, name: &str) -> Vec<IpAddr> {
        let lines = self
            .hosts
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default());

        lines
            .filter_map(|line| {
                let mut words = line.split_ascii_whitespace();
                let ip = words.next()?.parse().ok()?;
                words
                    .any(|host| host.eq_ignore_ascii_case(name))
                    .then_some(ip)
            })
            .collect()
    }

    /// The fully qualified names to try for a name, in order, each with a trailing dot.
    pub(super) fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_string()];
        }

        let itself = format!("{name}.");
        let found = self.search.iter().map(|domain| format!("{name}.{domain}."));
        if name.matches('.').count() >= self.ndots {
            std::iter::once(itself).chain(found).collect()
        } else {
            found.chain(std::iter::once(itself)).collect()
        }
    }
}

/// Reads a file. As in the C library, it counts as empty if the error is one that will not pass.
fn read_text(disk: &dyn Disk, path: &str) -> io::Result<String> {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};

    match disk.read(Path::new(path)) {
        Ok(content) => Ok(String::from_utf8_lossy(&content).into_owned()),
        Err(error) => match error.kind() {
            NotFound | PermissionDenied | IsADirectory | NotADirectory => Ok(String::new()),
            kind => Err(io::Error::new(kind, format!("cannot read {path}: {error}"))),
        },
    }
}

/// Parses a server's address. A link-local one names the interface or its index, as in
/// `fe80::1%eth0`.
fn server(word: &str, interface: &dyn Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    let Some((ip, scope)) = word.split_once('%') else {
        return Some(SocketAddr::new(word.parse().ok()?, PORT));
    };

    // The interface may not exist yet. The server is kept, and cannot be reached until it does.
    let number = scope
        .parse()
        .ok()
        .or_else(|| {
            if scope.contains('/') {
                None
            } else {
                interface(scope)
            }
        })
        .unwrap_or_default();

    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, number).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eth0(name: &str) -> Option<u32> {
        (name == "eth0").then_some(7)
    }

    fn question(name: &str, kind: DnsRecordType) -> DnsQuery {
        DnsQuery {
            name: name.into(),
            kind,
        }
    }

    #[test]
    fn resolv_conf_is_read_as_the_c_library_reads_it() {
        let check = |text: &str, expected: &str| {
            let system = ResolverConfig::parse(text, String::new(), &eth0);
            let servers: Vec<_> = system.servers.iter().map(ToString::to_string).collect();
            let found = format!(
                "{} | {} | {} {} {}",
                servers.join(" "),
                system.search.join(" "),
                system.ndots,
                system.timeout.as_secs(),
                system.attempts
            );
            assert_eq!(found, expected, "{text}");
        };

        // resolv.conf(5): without a server, the one on this machine is used.
        check("", "127.0.0.1:53 |  | 1 5 2");
        check(
            "nameserver fe80::1%eth0\nnameserver fe80::2%3\nnameserver fe80::3%gone",
            "[fe80::1%7]:53 [fe80::2%3]:53 [fe80::3]:53 |  | 1 5 2",
        );
        check(
            "nameserver 10.0.0.10\nnameserver ::1\n",
            "10.0.0.10:53 [::1]:53 |  | 1 5 2",
        );
        check(
            "# nameserver 1.1.1.1\n; x\nnameserver dns.example\nnameserver",
            "127.0.0.1:53 |  | 1 5 2",
        );
        check(
            "search a.svc Cluster.Local.\noptions ndots:5 edns0 timeout:2 attempts:1",
            "127.0.0.1:53 | a.svc cluster.local | 5 2 1",
        );
        check("search a b\ndomain c", "127.0.0.1:53 | c | 1 5 2");
        check("search -- .", "127.0.0.1:53 | -- | 1 5 2");
        check(
            "options ndots:99 timeout:0 attempts:99 rotate ndots:x",
            "127.0.0.1:53 |  | 15 1 5",
        );
        check(
            &format!("search {}", "d ".repeat(99)),
            &format!("127.0.0.1:53 | {} | 1 5 2", vec!["d"; SEARCH_MAX].join(" ")),
        );
    }

    #[test]
    fn an_unqualified_name_is_tried_with_the_search_list() {
        let check = |ndots: usize, name: &str, expected: &str| {
            let system = ResolverConfig::parse(
                &format!("search a.test b.test\noptions ndots:{ndots}"),
                String::new(),
                &eth0,
            );
            assert_eq!(
                system.candidates(name).join(" "),
                expected,
                "{ndots} {name}"
            );
        };

        check(1, "orders", "orders.a.test. orders.b.test. orders.");
        check(
            1,
            "orders.shop",
            "orders.shop. orders.shop.a.test. orders.shop.b.test.",
        );
        check(
            5,
            "orders.shop",
            "orders.shop.a.test. orders.shop.b.test. orders.shop.",
        );
        check(5, "orders.shop.", "orders.shop.");
        check(0, "orders", "orders. orders.a.test. orders.b.test.");
    }

    #[test]
    fn names_that_the_system_knows_are_not_sent_to_a_server() {
        let hosts = "127.0.0.1 localhost\n10.0.0.1\tOrders orders.shop # 10.0.0.9 no\n\
                     10.0.0.2 orders\nfe80::1 orders\nx y\n10.0.0.3";
        let check = |name: &str, kind: DnsRecordType, expected: &str| {
            let found = match ResolverConfig::parse("", hosts.into(), &eth0)
                .local_answer(&question(name, kind))
            {
                None => "asked".to_string(),
                Some(DnsResponse::NotFound(absence)) => format!("{absence:?}"),
                Some(answer) => answer
                    .addresses()
                    .map(|ip| ip.to_string())
                    .collect::<Vec<_>>()
                    .join(" "),
            };
            assert_eq!(found, expected, "{name} {kind:?}");
        };

        check("orders", DnsRecordType::A, "10.0.0.1 10.0.0.2");
        check("ORDERS.", DnsRecordType::Aaaa, "fe80::1");
        check("orders.shop", DnsRecordType::A, "10.0.0.1");
        check("orders.shop", DnsRecordType::Aaaa, "NoRecord");
        check("orders", DnsRecordType::Srv, "asked");
        check("no", DnsRecordType::A, "asked");
        check("y", DnsRecordType::A, "asked");
        check("localhost", DnsRecordType::A, "127.0.0.1");
        check("localhost", DnsRecordType::Aaaa, "::1");
        check("a.LocalHost.", DnsRecordType::A, "127.0.0.1");
        check("a.localhost", DnsRecordType::Aaaa, "::1");
        check("localhost", DnsRecordType::Srv, "NoRecord");
        check("localhost.shop", DnsRecordType::A, "asked");
        check("orders.invalid", DnsRecordType::A, "NoName");
        check("orders.invalid.", DnsRecordType::Srv, "NoName");
    }
}
