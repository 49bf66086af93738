//! Writes the attributes of spans and log records, following OpenTelemetry's semantic conventions.
//! Attributes that are specific to shoal have the prefix `shoal.`.

use super::protobuf::{AttributeValue, attribute, attribute_with, message, value};
use crate::access_log::FIELD_MAX;
use std::net::IpAddr;

/// Appends OpenTelemetry attributes to the protobuf encoding of a span or log record.
pub(super) struct Attributes<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// The number of the protobuf field that holds the attributes.
    pub(super) field: u8,
}

impl Attributes<'_> {
    pub(super) fn text(&mut self, name: &str, text: Option<&str>) {
        if let Some(text) = text {
            attribute(
                self.out,
                self.field,
                name,
                AttributeValue::Text(limited(text)),
            );
        }
    }

    pub(super) fn number(&mut self, name: &str, number: impl Into<u64>) {
        attribute(
            self.out,
            self.field,
            name,
            AttributeValue::Number(number.into()),
        );
    }

    pub(super) fn decimal(&mut self, name: &str, number: f64) {
        attribute(self.out, self.field, name, AttributeValue::Decimal(number));
    }

    pub(super) fn texts<'t>(&mut self, name: &str, texts: impl Iterator<Item = &'t str>) {
        attribute_with(self.out, self.field, name, |out| {
            message(out, 5, |out| {
                for text in texts {
                    message(out, 1, |out| {
                        value(out, AttributeValue::Text(limited(text)))
                    });
                }
            });
        });
    }

    /// Appends the attribute `shoal.NAME`, if it has a value.
    pub(super) fn own(&mut self, name: &str, text: Option<&str>) {
        if text.is_some() {
            self.text(&format!("shoal.{name}"), text);
        }
    }

    pub(super) fn method(&mut self, method: &str) {
        let known = known_method(method);
        self.text("http.request.method", Some(known.unwrap_or("_OTHER")));
        if known.is_none() {
            self.text("http.request.method_original", Some(method));
        }
    }

    /// Appends the host as the caller has named it, and the port if one was given.
    pub(super) fn server(&mut self, authority: Option<&str>) {
        if let Some((host, port)) = authority.map(host_and_port) {
            self.text("server.address", Some(host));
            if let Some(port) = port {
                self.number("server.port", port);
            }
        }
    }

    pub(super) fn caller(&mut self, client: IpAddr, peer: IpAddr) {
        self.text("client.address", Some(&client.to_string()));
        self.text("network.peer.address", Some(&peer.to_string()));
    }
}

pub(super) fn limited(text: &str) -> &str {
    let end = (0..=FIELD_MAX.min(text.len()))
        .rev()
        .find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or_default()]
}

/// Returns the method if OpenTelemetry's conventions know it. Callers can invent any number of
/// others.
pub(super) fn known_method(method: &str) -> Option<&str> {
    let known = [
        "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH", "QUERY",
    ];
    Some(method).filter(|method| known.contains(method))
}

/// Splits an authority into host and port, and removes the brackets of an IPv6 address.
fn host_and_port(authority: &str) -> (&str, Option<u16>) {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
        _ => (authority, None),
    };
    (host.trim_matches(['[', ']']), port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_no_port_and_no_brackets() {
        for (authority, host, port) in [
            ("shop.test", "shop.test", None),
            ("shop.test:81", "shop.test", Some(81)),
            ("[::1]", "::1", None),
            ("[::1]:81", "::1", Some(81)),
        ] {
            assert_eq!(host_and_port(authority), (host, port));
        }
    }

    #[test]
    fn a_long_value_ends_between_two_characters() {
        let long = "ä".repeat(FIELD_MAX);
        assert_eq!(limited(&format!("a{long}")).len(), FIELD_MAX - 1);
    }
}
