//! Parses the protocols in the `Upgrade` header. Protocols that carry HTTP, such as `h2c`, are
//! never forwarded, because requests inside the tunnel would reach the endpoint without being
//! checked against any route.

use super::connection::tokens;
use http::{HeaderMap, HeaderValue, header::UPGRADE};

/// Returns the `Upgrade` value to forward: the caller's protocols without those that carry HTTP.
/// `None` if no protocol is left.
pub fn offered_protocols(headers: &HeaderMap) -> Option<HeaderValue> {
    let offered = || headers.get_all(UPGRADE).iter().flat_map(tokens);
    let passed: Vec<&[u8]> = offered().filter(|protocol| may_pass(protocol)).collect();
    match headers.get_all(UPGRADE).iter().collect::<Vec<_>>()[..] {
        _ if passed.is_empty() => None,
        [only] if passed.len() == offered().count() => Some(only.clone()),
        _ => HeaderValue::from_bytes(&passed.join(&b", "[..])).ok(),
    }
}

/// Whether a response with status 101 may begin a tunnel.
pub fn may_switch(headers: &HeaderMap) -> bool {
    headers
        .get_all(UPGRADE)
        .iter()
        .flat_map(tokens)
        .all(may_pass)
}

/// Whether an `Upgrade` protocol may be forwarded: it must not carry HTTP. A protocol is a name
/// with an optional version (RFC 9110, section 7.8). Some servers only look for `h2c` anywhere in
/// the value.
fn may_pass(protocol: &[u8]) -> bool {
    let Ok(protocol) = str::from_utf8(protocol).map(str::to_ascii_lowercase) else {
        return false;
    };

    let name = protocol.split('/').next().unwrap_or_default();
    let carries_http = matches!(name, "http" | "https" | "tls" | "h2" | "h3")
        || name.starts_with("h2-")
        || protocol.contains("h2c");
    !carries_http
        && protocol
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/.-_+".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_protocols_that_carry_no_http_are_offered() {
        for (lines, expected) in [
            (&["SPDY/3.1"][..], Some("SPDY/3.1")),
            (&["a,b"], Some("a,b")),
            (&["tcp", "DERP"], Some("tcp, DERP")),
            (&["h2c, websocket"], Some("websocket")),
            (&["H2C"], None),
            (&["h2c-14", "HTTP/2.0", "TLS/1.2", "h2"], None),
            (&["foo h2", ""], None),
        ] {
            let headers: HeaderMap = lines
                .iter()
                .map(|line| (UPGRADE, HeaderValue::from_static(line)))
                .collect();
            assert_eq!(
                offered_protocols(&headers),
                expected.map(HeaderValue::from_static),
                "{lines:?}"
            );
        }
    }
}
