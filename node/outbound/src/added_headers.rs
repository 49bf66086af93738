//! The headers that shoal adds to every request that it forwards.
//!
//! Inserting them into the request's header map takes about a tenth of the processing time of a
//! request. So they are written directly into the upstream request head. If the route's
//! configuration refers to one of them, they are inserted into the header map instead, so that the
//! route's limits and header edits see them.

use http::{HeaderMap, HeaderName, HeaderValue, header::HOST};
use protocol::caller_address::{Scheme, X_FORWARDED_FOR, X_FORWARDED_HOST, X_FORWARDED_PROTO};
use telemetry::request_id::{RequestId, X_REQUEST_ID};

pub const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

#[derive(Clone, Copy)]
pub struct AddedHeaders<'a> {
    /// The requested host in normal form. It replaces `Host`, which may spell it differently.
    pub host: Option<&'a HeaderValue>,
    /// The caller's address and scheme, for `X-Forwarded-For` and `X-Forwarded-Proto`. `None` if
    /// the request has these headers already, as it does behind a trusted proxy.
    pub caller: Option<(&'a [u8], Scheme)>,
    /// The value of `X-Request-Id`, which replaces the caller's.
    pub request_id: &'a RequestId,
    /// This node's mark for `CDN-Loop`, which is added to the marks of other gateways.
    pub loop_mark: Option<&'a HeaderValue>,
}

impl AddedHeaders<'_> {
    /// Inserts the added headers, except `Host`, into a header map.
    pub fn insert_into(&self, headers: &mut HeaderMap) {
        if let Some((address, scheme)) = self.caller {
            headers.insert(
                X_FORWARDED_FOR,
                HeaderValue::from_bytes(address).expect("an address is a value"),
            );
            headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme.as_str()));
            if let Some(host) = self.host {
                headers.insert(X_FORWARDED_HOST, host.clone());
            }
        }

        headers.insert(&X_REQUEST_ID, self.request_id.header());
        if let Some(mark) = self.loop_mark {
            headers.append(CDN_LOOP, mark.clone());
        }
    }

    /// Writes the headers that shoal adds to a forwarded request, except `Host`, as HTTP/1.1 header
    /// lines.
    #[inline]
    pub(crate) fn write_lines(&self, out: &mut Vec<u8>) {
        if let Some((address, scheme)) = self.caller {
            write_line(b"x-forwarded-for: ", address, out);
            write_line(b"x-forwarded-proto: ", scheme.as_str().as_bytes(), out);
            if let Some(host) = self.host {
                write_line(b"x-forwarded-host: ", host.as_bytes(), out);
            }
        }

        write_line(b"x-request-id: ", self.request_id.as_bytes(), out);
        if let Some(mark) = self.loop_mark {
            write_line(b"cdn-loop: ", mark.as_bytes(), out);
        }
    }
}

#[inline(always)]
fn write_line<const N: usize>(name: &[u8; N], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(name);
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Returns the names of the headers that shoal adds to forwarded requests.
pub fn added_names() -> [HeaderName; 6] {
    [
        HOST,
        X_FORWARDED_FOR,
        X_FORWARDED_PROTO,
        X_FORWARDED_HOST,
        X_REQUEST_ID.clone(),
        CDN_LOOP,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::caller_address::{ConnectionFacts, RequestOrigin, address_text};
    use std::time::UNIX_EPOCH;

    fn lines(headers: &HeaderMap) -> String {
        headers
            .iter()
            .map(|(name, value)| format!("{name}: {}\r\n", value.to_str().expect("text")))
            .collect()
    }

    #[test]
    fn an_endpoint_gets_the_same_headers_whenever_they_are_added() {
        let (host, mark) = (
            HeaderValue::from_static("shop.example:8443"),
            HeaderValue::from_static("shoal-1"),
        );
        let request_id = &RequestId::new(UNIX_EPOCH, [1, 2]);
        for (peer, tls, host) in [
            ("203.0.113.9", true, Some(&host)),
            ("2001:db8::1", false, None),
            ("::ffff:10.0.0.1", false, Some(&host)),
        ] {
            let facts = ConnectionFacts {
                peer: peer.parse().expect("an address"),
                proxied: None,
                tls,
            };
            let origin = RequestOrigin::determine(facts, &HeaderMap::new(), &[]);
            let address = address_text(origin.client_ip);
            let added = AddedHeaders {
                host,
                caller: Some((address.as_bytes(), origin.scheme)),
                request_id,
                loop_mark: Some(&mark),
            };

            let (mut early, mut late, mut written) =
                (HeaderMap::new(), HeaderMap::new(), Vec::new());
            origin.write_headers(&mut early, host);
            AddedHeaders {
                caller: None,
                ..added
            }
            .insert_into(&mut early);

            added.insert_into(&mut late);
            added.write_lines(&mut written);
            assert_eq!(lines(&late), lines(&early));
            assert_eq!(String::from_utf8_lossy(&written), lines(&early));
            assert!(early.keys().all(|name| added_names().contains(name)));
        }
    }
}
