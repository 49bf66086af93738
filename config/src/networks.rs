//! Parses IP networks, and subtracts them from each other. Subtraction is needed where deny rules
//! cannot be expressed directly: in the allow list of an API key, and for access lists in which the
//! first matching line wins.

use ipnet::IpNet;
use std::net::IpAddr;

/// The maximum number of networks that an API key can have.
pub const NETWORKS_MAX: usize = 64;

/// The maximum number of networks that may result from subtracting IP networks. With more, the
/// subtraction gives up.
const PIECES_MAX: usize = 1_024;

/// Parses a network or a single IP address, and keeps any host bits. An IPv4 network that is written
/// as IPv6 (`::ffff:192.0.2.7`) becomes IPv4, as the addresses of callers do.
pub fn parse_one(text: &str) -> Option<IpNet> {
    let network = match text.parse::<IpAddr>() {
        Ok(address) => IpNet::from(address),
        Err(_) => text.parse().ok()?,
    };

    match (
        network.addr().to_canonical(),
        network.prefix_len().checked_sub(96),
    ) {
        (address @ IpAddr::V4(_), Some(prefix)) => IpNet::new(address, prefix).ok(),
        _ => Some(network),
    }
}

/// Parses networks and single IP addresses, and merges adjacent or overlapping ones. Returns `None`
/// if any string cannot be parsed.
pub fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Option<Vec<IpNet>> {
    Some(IpNet::aggregate(
        &texts
            .into_iter()
            .map(|text| parse_one(text.trim()))
            .collect::<Option<_>>()?,
    ))
}

/// Returns the networks of `allow`, or all addresses if it is empty, minus those of `deny`. `None`
/// if the result has more networks than the allow list of an API key can hold.
pub fn allowed(allow: Vec<IpNet>, deny: &[IpNet]) -> Option<Vec<IpNet>> {
    let mut pieces = without_all(
        if allow.is_empty() {
            parse(["0.0.0.0/0", "::/0"])?
        } else {
            allow
        },
        deny,
    )?;
    pieces.sort_unstable();
    (pieces.len() <= NETWORKS_MAX).then_some(pieces)
}

/// Subtracts the networks `others` from `pieces`. Returns `None` if that makes too many pieces.
pub fn without_all(mut pieces: Vec<IpNet>, others: &[IpNet]) -> Option<Vec<IpNet>> {
    for other in others {
        if pieces.len() > PIECES_MAX {
            return None;
        }

        pieces = pieces
            .into_iter()
            .flat_map(|piece| without(piece, *other))
            .collect();
    }

    Some(pieces)
}

/// The addresses that both lists have. Two networks either do not overlap, or one contains the
/// other.
pub fn intersection(one: &[IpNet], other: &[IpNet]) -> Vec<IpNet> {
    let within =
        |network: &&IpNet, list: &[IpNet]| list.iter().any(|wider| wider.contains(*network));
    let both = one
        .iter()
        .filter(|network| within(network, other))
        .chain(other.iter().filter(|network| within(network, one)));
    IpNet::aggregate(&both.copied().collect())
}

fn without(network: IpNet, denied: IpNet) -> Vec<IpNet> {
    if denied.contains(&network) {
        return Vec::new();
    }
    if !network.contains(&denied) {
        return vec![network];
    }

    network
        .subnets(network.prefix_len() + 1)
        .into_iter()
        .flatten()
        .flat_map(|half| without(half, denied))
        .collect()
}
