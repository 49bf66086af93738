//! Formats the parts of a limit's key for display to operators.

use crate::request::state::head::KeyInputs;
use config::KeyPart;
use http::{HeaderName, header};
use ipnet::Ipv6Net;
use protocol::caller_address::address_text;
use std::net::IpAddr;

/// Returns the name of a part of a limit's key, as it is written in the configuration.
pub fn key_part_name(part: &KeyPart) -> String {
    match part {
        KeyPart::ClientIp => "client_ip".to_string(),
        KeyPart::Client => "client".to_string(),
        KeyPart::ApiKey => "api_key".to_string(),
        KeyPart::Claim(name) => format!("claim:{name}"),
        KeyPart::Header(name) => format!("header:{name}"),
        KeyPart::Cookie(name) => format!("cookie:{name}"),
        KeyPart::Path(name) => format!("path:{name}"),
        KeyPart::Host => "host".to_string(),
        KeyPart::Route => "route".to_string(),
        KeyPart::All => "all".to_string(),
    }
}

/// Returns the value that a request has for a part of a limit's key, hidden if it is secret.
pub fn key_part_value(
    keys: &KeyInputs<'_>,
    part: &KeyPart,
    redact: &[HeaderName],
) -> Option<String> {
    if matches!(part, KeyPart::ClientIp) {
        return Some(client_network(keys.client_ip));
    }

    let mut found = None;
    keys.read_part(part, &mut |value| {
        found = Some(String::from_utf8_lossy(value).into_owned())
    });

    if is_secret_key_part(part, redact) {
        found.map(|_| "••••".to_string())
    } else {
        found
    }
}

pub(crate) fn is_secret_key_part(part: &KeyPart, redact: &[HeaderName]) -> bool {
    match part {
        KeyPart::Header(name) => redact.contains(name),
        KeyPart::Cookie(_) => redact.contains(&header::COOKIE),
        KeyPart::ClientIp
        | KeyPart::Client
        | KeyPart::ApiKey
        | KeyPart::Claim(_)
        | KeyPart::Path(_)
        | KeyPart::Host
        | KeyPart::Route
        | KeyPart::All => false,
    }
}

/// Returns what limits count an address by: itself for IPv4, its /64 network for IPv6.
fn client_network(address: IpAddr) -> String {
    match address.to_canonical() {
        address @ IpAddr::V4(_) => {
            String::from_utf8(address_text(address).as_bytes().to_vec()).expect("digits are text")
        }
        IpAddr::V6(address) => {
            let network = Ipv6Net::new(address, 64).expect("64 is no longer than an address");
            network.trunc().to_string()
        }
    }
}
