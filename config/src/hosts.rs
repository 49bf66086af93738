//! Parses the hosts that a node connects to: endpoints, names to look up, and seeds.

use crate::{SeedAddress, pattern};

/// Returns whether a string is a host name, which may end with a dot, an IPv4 address, or an IPv6
/// address in brackets.
pub fn is_endpoint_host(text: &str) -> bool {
    match text.strip_prefix('[') {
        Some(inner) => inner
            .strip_suffix(']')
            .is_some_and(|inner| inner.parse::<std::net::Ipv6Addr>().is_ok()),
        None => pattern::is_host(&text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase()),
    }
}

/// Whether DNS can be asked for this name. Unlike host names, it may contain underscores.
pub fn is_lookup_name(text: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };

    // A trailing dot means that no search list applies.
    let name = text.strip_suffix('.').unwrap_or(text);
    name.len() <= 253 && name.split('.').all(label)
}

impl SeedAddress {
    /// Parses an entry of `join`. `Display` writes the same form.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(name) = text.strip_prefix("srv:") {
            return is_lookup_name(name).then(|| Self::Srv { name: name.into() });
        }

        let (dns, rest) = text
            .strip_prefix("dns:")
            .map_or((false, text), |rest| (true, rest));
        let (host, digits) = rest.rsplit_once(':')?;
        let port = digits
            .parse::<u16>()
            .ok()
            .filter(|port| *port > 0 && digits.bytes().all(|byte| byte.is_ascii_digit()))?;

        if dns {
            return is_lookup_name(host).then(|| Self::Dns {
                name: host.into(),
                port,
            });
        }

        let bracketed = host.starts_with('[') && host.ends_with(']');
        let usable = is_endpoint_host(host) && (bracketed || !host.contains(':'));
        usable.then(|| Self::Host {
            host: host.trim_start_matches('[').trim_end_matches(']').into(),
            port,
        })
    }
}
