//! Parses the host of a request: a name or an address, with an optional port.

use super::TargetError;
use std::{
    borrow::Cow,
    cell::RefCell,
    fmt::{self, Write},
    net::{Ipv4Addr, Ipv6Addr},
};

/// The maximum length of a DNS name as text, in bytes.
const LENGTH_MAX: usize = 255;

/// A host in normal form, as routes and certificates are matched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestHost<'a> {
    /// The host name in lower case, without a trailing dot. An IPv6 address is in brackets and in
    /// its shortest form.
    pub name: Cow<'a, str>,
    pub port: Option<u16>,
}

/// Parses the value of `Host` or the authority of a URI. Allocates only if the name is not in
/// normal form.
///
/// It is stricter than RFC 3986: a name consists of letters, digits, hyphens, underscores and dots,
/// has no empty label, and ends in a label of digits only if it is an IPv4 address.
pub fn parse_host(raw: &str) -> Result<RequestHost<'_>, TargetError> {
    if raw.contains('@') {
        return Err(TargetError::Userinfo);
    }
    if raw.starts_with('[') {
        return bracketed(raw);
    }

    let (name, port) = match raw.split_once(':') {
        // An empty port means the default (RFC 3986, section 3.2.3).
        Some((name, "")) => (name, None),
        Some((name, digits)) => (name, Some(port(digits.as_bytes())?)),
        None => (raw, None),
    };

    let name = name.strip_suffix('.').unwrap_or(name);
    if name.is_empty() {
        return Err(TargetError::HostEmpty);
    }
    if name.len() > LENGTH_MAX {
        return Err(TargetError::HostLength);
    }

    let upper = is_name(name.as_bytes())?;
    let last = name.rsplit('.').next().unwrap_or(name);
    if last.bytes().all(|byte| byte.is_ascii_digit()) && name.parse::<Ipv4Addr>().is_err() {
        return Err(TargetError::HostName);
    }

    let name = if upper {
        Cow::Owned(name.to_ascii_lowercase())
    } else {
        Cow::Borrowed(name)
    };

    Ok(RequestHost { name, port })
}

/// The length of a host's name, and its port.
type NormalHost = (usize, Option<u16>);

/// Fast path for a host that is already in normal form: returns the length of its name and its
/// port. After `None`, use [`parse_host`].
#[inline]
pub(crate) fn scan_normal_host(raw: &[u8]) -> Option<NormalHost> {
    // Most requests ask for the host of the one before, and comparing costs a tenth of scanning.
    thread_local!(
        static LAST: RefCell<(Vec<u8>, Option<NormalHost>)> =
            const { RefCell::new((Vec::new(), None)) }
    );

    LAST.with_borrow_mut(|(text, host)| {
        if text != raw {
            *host = Some(scan(raw)?);
            raw.clone_into(text);
        }
        *host
    })
}

fn scan(raw: &[u8]) -> Option<NormalHost> {
    // `number` is the value of a label of digits, and more than an octet for one that cannot be a
    // part of an address.
    const NO_OCTET: u32 = 256;

    let (mut length, mut label, mut number, mut is_digits, mut octets, mut labels) =
        (0, 0, 0, true, 0, 1);
    for byte in raw {
        match byte {
            b'0'..=b'9' if label > 0 && number == 0 => number = NO_OCTET,
            b'0'..=b'9' => number = NO_OCTET.min(number * 10 + u32::from(byte - b'0')),
            b'a'..=b'z' | b'-' | b'_' => (number, is_digits) = (NO_OCTET, false),
            b'.' if label > 0 => {
                (octets, labels) = (octets + u32::from(number < NO_OCTET), labels + 1);
                (length, label, number, is_digits) = (length + label + 1, 0, 0, true);
                continue;
            }
            b':' => break,
            _ => return None,
        }

        label += 1;
    }

    length += label;
    let is_address = labels == 4 && octets == 3 && number < NO_OCTET;
    if label == 0 || length > LENGTH_MAX || (is_digits && !is_address) {
        return None;
    }

    Some((length, raw.get(length + 1..).map(port).transpose().ok()?))
}

/// Whether a name contains upper case; an error if it is not a valid name.
fn is_name(name: &[u8]) -> Result<bool, TargetError> {
    let (mut upper, mut before) = (false, b'.');
    for byte in name {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' => {}
            b'A'..=b'Z' => upper = true,
            b'.' if before != b'.' => {}
            _ => return Err(TargetError::HostName),
        }

        before = *byte;
    }

    if before == b'.' {
        Err(TargetError::HostName)
    } else {
        Ok(upper)
    }
}

fn bracketed(raw: &str) -> Result<RequestHost<'_>, TargetError> {
    let close = raw.find(']').ok_or(TargetError::HostName)?;
    let (name, rest) = raw.split_at(close + 1);
    let address: Ipv6Addr = name[1..close].parse().map_err(|_| TargetError::HostName)?;
    let port = match rest.strip_prefix(':') {
        Some("") => None,
        Some(digits) => Some(port(digits.as_bytes())?),
        None if rest.is_empty() => None,
        None => return Err(TargetError::HostName),
    };

    let mut unread = ExpectedText(name);
    let shortest = write!(unread, "[{address}]").is_ok() && unread.0.is_empty();
    let name = if shortest {
        Cow::Borrowed(name)
    } else {
        Cow::Owned(format!("[{address}]"))
    };

    Ok(RequestHost { name, port })
}

fn port(digits: &[u8]) -> Result<u16, TargetError> {
    let append = |number: u32, byte: u8| {
        byte.is_ascii_digit()
            .then(|| number * 10 + u32::from(byte - b'0'))
    };

    let number = if digits.len() <= 5 {
        digits.iter().copied().try_fold(0, append)
    } else {
        None
    };

    number
        .and_then(|number| u16::try_from(number).ok())
        .filter(|port| *port != 0)
        .ok_or(TargetError::Port)
}

/// Compares a text with a formatted value without writing the value out.
struct ExpectedText<'a>(&'a str);

impl Write for ExpectedText<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = self.0.strip_prefix(text).ok_or(fmt::Error)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(raw: &str, expected: Result<(&str, Option<u16>), TargetError>) {
        let found = parse_host(raw);
        let found = found
            .as_ref()
            .map(|host| (host.name.as_ref(), host.port))
            .map_err(|error| *error);
        assert_eq!(found, expected, "{raw:?}");
    }

    #[test]
    fn names_and_addresses_are_read() {
        check("example.com", Ok(("example.com", None)));
        check("example.com:", Ok(("example.com", None)));
        check("[::1]:", Ok(("[::1]", None)));
        check("Example.COM:8080", Ok(("example.com", Some(8080))));
        check("example.com.", Ok(("example.com", None)));
        check("example.com.:443", Ok(("example.com", Some(443))));
        check("a_b.svc", Ok(("a_b.svc", None)));
        check("localhost", Ok(("localhost", None)));
        check("127.0.0.1:80", Ok(("127.0.0.1", Some(80))));
        check("[::1]", Ok(("[::1]", None)));
        check(
            "[2001:DB8:0:0::1]:65535",
            Ok(("[2001:db8::1]", Some(65535))),
        );
    }

    #[test]
    fn anything_else_is_refused() {
        check("", Err(TargetError::HostEmpty));
        check(".", Err(TargetError::HostEmpty));
        check(":80", Err(TargetError::HostEmpty));
        check("user@example.com", Err(TargetError::Userinfo));
        check("example.com@evil", Err(TargetError::Userinfo));

        for name in [
            "a..b",
            ".a",
            "a..",
            "a b",
            " a",
            "a/b",
            "a?b",
            "a#b",
            "a\\b",
            "a,b",
            "é",
            "a%41",
            "a\0",
            "*",
            "a\tb",
            "127.1",
            "1.2.3.256",
        ] {
            check(name, Err(TargetError::HostName));
        }

        for name in [
            "[::1",
            "[]",
            "[::1]x",
            "[1.2.3.4]",
            "[fe80::1%eth0]",
            "[fe80::1%25eth0]",
            "[v1.x]",
            "::1]",
        ] {
            assert!(parse_host(name).is_err(), "{name}");
        }

        for port in [
            "a:0", "a:65536", "a:-1", "a:+1", "a:8x", "a:80:90", "a::", "a:000080",
        ] {
            check(port, Err(TargetError::Port));
        }

        check(&"a".repeat(256), Err(TargetError::HostLength));
    }

    #[test]
    fn a_host_in_lower_case_is_borrowed() {
        for raw in ["example.com:80", "[2001:db8::1]", "10.0.0.1", "a.b."] {
            assert!(
                matches!(
                    parse_host(raw),
                    Ok(RequestHost {
                        name: Cow::Borrowed(_),
                        ..
                    })
                ),
                "{raw}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_parsed_host_parses_to_itself(raw in "[a-zA-Z0-9._:\\[\\]-]{0,20}") {
            if let Ok(RequestHost { name, .. }) = parse_host(&raw) {
                prop_assert_eq!(
                    parse_host(&name),
                    Ok(RequestHost {
                        name: Cow::Borrowed(&*name),
                        port: None
                    })
                );
            }
        }
    }

    #[test]
    fn one_pass_finds_exactly_the_hosts_that_need_no_change() {
        let labels = [
            "",
            "0",
            "00",
            "01",
            "7",
            "255",
            "256",
            "99999999999",
            "a",
            "1a",
            "a1",
            "0a",
            "A",
            "-_",
            "a@b",
        ];

        let mut names: Vec<String> = labels.map(String::from).into();
        let mut longest = names.clone();
        for _ in 0..3 {
            longest = longest
                .iter()
                .flat_map(|name| labels.map(|label| format!("{name}.{label}")))
                .collect();
            names.extend(longest.iter().cloned());
        }

        names.extend([
            "1.2.3.4.5".into(),
            "a.1.2.3.4".into(),
            "a".repeat(LENGTH_MAX),
            "a".repeat(LENGTH_MAX + 1),
        ]);

        for (name, port) in names.iter().flat_map(|name| {
            ["", ":", ":80", ":0", ":65536", ":8a", ":80:80"].map(|port| (name, port))
        }) {
            let raw = format!("{name}{port}");
            let unchanged = parse_host(&raw)
                .ok()
                .filter(|host| host.name == **name && port != ":");
            assert_eq!(
                scan_normal_host(raw.as_bytes()),
                unchanged.map(|host| (name.len(), host.port)),
                "{raw}"
            );
        }
    }
}
