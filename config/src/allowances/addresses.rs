//! Recognises, in any notation, the addresses that configuration documents may not reach without
//! explicit permission.

use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Where most clouds have their metadata service.
const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// The cloud metadata addresses that are not link-local: IPv4 for Azure, Alibaba and Oracle, and
/// IPv6 for AWS (two), Google, Oracle, Scaleway and Akamai.
const OTHER_METADATA: [IpAddr; 9] = [
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1)),
];

/// The host names of cloud metadata services, which are treated like the address [`METADATA`]. A
/// bare `metadata` may be any service, and is judged by what it resolves to.
const METADATA_NAMES: [&str; 6] = [
    "metadata.google.internal",
    "metadata.goog",
    "instance-data",
    "instance-data.ec2.internal",
    "metadata.tencentyun.com",
    "api.metadata.cloud.ibm.com",
];

/// An entry of `addresses` in `[[config.allow]]`, which configuration documents may reach: a
/// network, or an address with or without a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AllowedAddress {
    network: IpNet,
    /// The allowed port; `None` means any port.
    port: Option<u16>,
}

impl AllowedAddress {
    pub fn parse(text: &str) -> Option<Self> {
        let network = text
            .parse()
            .ok()
            .or_else(|| text.parse().ok().map(|ip| IpNet::from(canonical_ip(ip))));
        network
            .map(|network| Self {
                network,
                port: None,
            })
            .or_else(|| text.parse::<SocketAddr>().ok().map(Self::from))
    }

    pub(super) fn contains(self, address: SocketAddr) -> bool {
        self.network.contains(&address.ip()) && self.port.is_none_or(|port| port == address.port())
    }
}

impl From<SocketAddr> for AllowedAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            network: canonical_ip(address.ip()).into(),
            port: Some(address.port()),
        }
    }
}

pub(super) fn is_metadata(ip: IpAddr) -> bool {
    OTHER_METADATA.contains(&ip)
        || match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        }
}

/// Whether a connection to a canonical address may arrive at a socket of this node. The node does
/// not know all addresses of its machine, so for a socket that is bound to all of them, the port
/// alone decides.
pub(super) fn may_reach(address: SocketAddr, bound: SocketAddr) -> bool {
    let (ip, own) = (address.ip(), bound.ip().to_canonical());
    address.port() == bound.port()
        && (own.is_unspecified() || own == ip || own.is_loopback() && ip.is_loopback())
}

pub(super) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(canonical_ip(address.ip()), address.port())
}

/// Returns where a connection to this address arrives: at the IPv4 address within an IPv6 address,
/// and at loopback for the unspecified address.
fn canonical_ip(ip: IpAddr) -> IpAddr {
    let embedded = |high: u16, low: u16| {
        IpAddr::V4(Ipv4Addr::from_bits(u32::from(high) << 16 | u32::from(low)))
    };

    match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(_) => ip,
        IpAddr::V6(v6) => match v6.segments() {
            [0, 0, 0, 0, 0, 0, 0, 0 | 1] => Ipv6Addr::LOCALHOST.into(),
            // Compatible and mapped addresses, NAT64 (RFC 6052 and 8215), and 6to4.
            [0, 0, 0, 0, 0, 0 | 0xffff, high, low]
            | [0x64, 0xff9b, 0 | 1, _, _, _, high, low]
            | [0x2002, high, low, ..] => canonical_ip(embedded(high, low)),
            _ => ip,
        },
    }
}

/// Returns where a connection to a host and port arrives, if that is known without a lookup.
pub(crate) fn known_socket_address(host: &str, port: u16) -> Option<SocketAddr> {
    Some(SocketAddr::new(canonical_ip(known_address(host)?), port))
}

/// Returns the address of a host if it is known without a lookup.
pub(super) fn known_address(host: &str) -> Option<IpAddr> {
    let host = host
        .trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_ascii_lowercase();
    if host.is_empty() || host == "localhost" || host.ends_with(".localhost") {
        return Some(Ipv4Addr::LOCALHOST.into());
    }

    if METADATA_NAMES.contains(&&*host)
        || host.starts_with("instance-data.") && host.ends_with(".compute.internal")
    {
        return Some(METADATA.into());
    }

    let without_zone = host.split('%').next()?;
    without_zone
        .parse()
        .ok()
        .or_else(|| numeric_address(&host).map(IpAddr::V4))
}

/// Reads an address as `inet_aton` does, and with it many proxies: up to four numbers, decimal,
/// octal or hexadecimal, of which the last fills the remaining bytes.
fn numeric_address(host: &str) -> Option<Ipv4Addr> {
    let number = |text: &str| match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => u32::from_str_radix(text, if text.starts_with('0') { 8 } else { 10 }).ok(),
    };

    let numbers: Vec<u32> = host.split('.').map(number).collect::<Option<_>>()?;
    let (last, first) = numbers.split_last().filter(|(_, first)| first.len() < 4)?;
    let mut bytes = last.to_be_bytes();
    for (byte, number) in bytes.iter_mut().zip(first) {
        if *byte != 0 {
            return None;
        }
        *byte = u8::try_from(*number).ok()?;
    }

    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metadata_service_is_recognised_in_every_spelling() {
        let is_refused =
            |host: &str| known_address(host).is_some_and(|ip| is_metadata(canonical_ip(ip)));
        for host in [
            "169.254.169.254",
            "169.254.170.2.",
            "2852039166",
            "0xA9FEA9FE",
            "0251.0376.0251.0376",
            "169.254.43518",
            "169.16689662",
            "[::ffff:169.254.169.254]",
            "::ffff:a9fe:a9fe",
            "::a9fe:a9fe",
            "64:ff9b::a9fe:a9fe",
            "2002:a9fe:a9fe::",
            "[fe80::1%25eth0]",
            "FD00:EC2:0::254",
            "168.63.129.16",
            "100.100.100.200",
            "Metadata.Google.Internal.",
            "instance-data.eu-west-1.compute.internal",
        ] {
            assert!(is_refused(host), "{host}");
        }

        for host in [
            "10.0.0.1",
            "169.253.1.1",
            "169.254.1.1.1",
            "169.254.65536",
            "::1",
            "localhost",
            "metadata.shop.svc",
            "2001:db8::a9fe:a9fe",
        ] {
            assert!(!is_refused(host), "{host}");
        }
    }

    #[test]
    fn an_own_port_is_recognised_at_every_address_that_leads_to_it() {
        for (bound, address, expected) in [
            ("127.0.0.1:9901", "127.0.0.1:9901", true),
            ("127.0.0.1:9901", "0.0.0.0:9901", true),
            ("127.0.0.1:9901", "[::ffff:0.0.0.0]:9901", true),
            ("[::1]:9901", "[::]:9901", true),
            ("127.0.0.1:9901", "127.0.0.1:9902", false),
            ("127.0.0.1:9901", "10.0.0.1:9901", false),
            ("10.0.0.1:9901", "[::ffff:10.0.0.1]:9901", true),
            ("10.0.0.1:9901", "10.0.0.2:9901", false),
            ("0.0.0.0:9901", "10.0.0.2:9901", true),
            ("[::]:9901", "127.0.0.1:9901", true),
        ] {
            let parsed = |text: &str| text.parse().expect("an address");
            assert_eq!(
                may_reach(canonical(parsed(address)), parsed(bound)),
                expected,
                "{address} {bound}"
            );
        }
    }
}
