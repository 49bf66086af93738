//! Encodes the PROXY protocol header (version 1 or 2, without extensions), which passes the
//! caller's address to an endpoint.

use config::ProxyProtocolVersion;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// The two ends of a caller's connection, in one address family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallerAddresses {
    source: SocketAddr,
    destination: SocketAddr,
}

impl CallerAddresses {
    /// Converts the called address to the caller's address family, because endpoints refuse a
    /// PROXY header that mixes families.
    pub fn new(caller: SocketAddr, called: SocketAddr) -> Self {
        let source = caller.ip().to_canonical();
        let destination = match (source, called.ip().to_canonical()) {
            (IpAddr::V4(_), IpAddr::V6(_)) => Ipv4Addr::UNSPECIFIED.into(),
            (IpAddr::V6(_), IpAddr::V4(_)) => Ipv6Addr::UNSPECIFIED.into(),
            (_, own) => own,
        };

        Self {
            source: SocketAddr::new(source, caller.port()),
            destination: SocketAddr::new(destination, called.port()),
        }
    }
}

/// Encodes a PROXY protocol header. Without a caller, the header says that the connection is the
/// node's own.
pub(super) fn encode(version: ProxyProtocolVersion, caller: Option<CallerAddresses>) -> Vec<u8> {
    let Some(CallerAddresses {
        source,
        destination,
    }) = caller
    else {
        return match version {
            ProxyProtocolVersion::V1 => b"PROXY UNKNOWN\r\n".to_vec(),
            ProxyProtocolVersion::V2 => [SIGNATURE, &[0x20, 0, 0, 0]].concat(),
        };
    };

    match version {
        ProxyProtocolVersion::V1 => {
            let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
            format!(
                "PROXY {family} {} {} {} {}\r\n",
                source.ip(),
                destination.ip(),
                source.port(),
                destination.port()
            )
            .into()
        }
        ProxyProtocolVersion::V2 => {
            let fixed: &[u8] = if source.is_ipv4() {
                &[0x21, 0x11, 0, 12]
            } else {
                &[0x21, 0x21, 0, 36]
            };

            let ports = [
                source.port().to_be_bytes(),
                destination.port().to_be_bytes(),
            ];
            [
                SIGNATURE,
                fixed,
                &octets(source.ip()),
                &octets(destination.ip()),
                ports.as_flattened(),
            ]
            .concat()
        }
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_has_the_family_of_the_caller() {
        for (caller, listener, line, length) in [
            (
                "192.0.2.7:4096",
                "10.0.0.1:80",
                "TCP4 192.0.2.7 10.0.0.1 4096 80",
                28,
            ),
            (
                "[::ffff:192.0.2.7]:4096",
                "[::]:80",
                "TCP4 192.0.2.7 0.0.0.0 4096 80",
                28,
            ),
            (
                "[2001:db8::7]:0",
                "10.0.0.1:80",
                "TCP6 2001:db8::7 :: 0 80",
                52,
            ),
        ] {
            let addresses = Some(CallerAddresses::new(
                caller.parse().expect("an address"),
                listener.parse().expect("an address"),
            ));
            assert_eq!(
                encode(ProxyProtocolVersion::V1, addresses),
                format!("PROXY {line}\r\n").as_bytes()
            );
            assert_eq!(encode(ProxyProtocolVersion::V2, addresses).len(), length);
        }
    }
}
