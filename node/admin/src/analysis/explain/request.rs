//! Parses the request that an operator wants to have explained.

use config::AssumedCaller;
use http::{HeaderName, HeaderValue, Method, Request, Uri, header, request::Parts};
use protocol::{
    caller_address::ConnectionFacts,
    request_target::{self, RawTarget},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

/// The request to be explained, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Question")]
pub struct ExplainRequest {
    #[schemars(example = &"GET")]
    pub method: String,
    /// An absolute URL, or a path with a `Host` header.
    #[schemars(example = &"http://localhost/")]
    pub url: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, HeaderValues>,
    /// Address of the caller; loopback if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"127.0.0.1")]
    pub client_ip: Option<IpAddr>,
    /// Name of the listener; the one that matches the URL if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The request body. It counts as JSON unless `headers` give another type. Without it, only the
    /// head is checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The caller's certificate in PEM. It counts as verified if the listener asks for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// A caller that counts as authenticated, in place of a credential.
    #[serde(rename = "as", default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<AssumedCaller>,
}

/// The values of one header.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum HeaderValues {
    One(String),
    Many(Vec<String>),
}

/// The HTTP request that `shoal explain` is asked about, in parsed form.
pub struct ParsedExplainRequest {
    /// The request head as in HTTP/1.1: the path as target, and the authority in `Host`.
    pub parts: Parts,
    pub declared: Option<u64>,
    pub server_name: Option<String>,
    /// Whether the scheme of the URL is https; `None` if it has none.
    pub tls: Option<bool>,
    pub port: Option<u16>,
    /// Whether the URL asks about a connection, and not about a request.
    pub(crate) is_connection: bool,
    client_ip: IpAddr,
}

impl ExplainRequest {
    pub fn parse(&self) -> Result<ParsedExplainRequest, String> {
        let method = Method::from_bytes(self.method.as_bytes())
            .map_err(|_| format!("invalid HTTP method `{}`", self.method))?;

        // A listener escapes these, too, and keeps the target as it was sent.
        let escaped = ['"', '<', '>', '`']
            .iter()
            .fold(self.url.clone(), |url, sign| {
                url.replace(*sign, &format!("%{:02X}", *sign as u8))
            });
        let url = self
            .url
            .parse::<Uri>()
            .or_else(|_| escaped.parse())
            .map_err(|error| format!("invalid URL `{}`: {error}", self.url))?;

        let tls = match url.scheme_str() {
            Some("http" | "tcp") => Some(false),
            Some("https" | "tls") => Some(true),
            None if url.authority().is_none() => None,
            _ => {
                return Err(
                    "URL must start with `http://`, `https://` or `/`, or for a tunnel with \
                            `tcp://` or `tls://`"
                        .to_string(),
                );
            }
        };

        let mut request = Request::builder().method(method);
        let written_host = self
            .headers
            .keys()
            .any(|name| name.eq_ignore_ascii_case("host"));
        if let Some(authority) = url.authority()
            && !written_host
        {
            request = request.header(header::HOST, authority.as_str());
        }

        for (name, values) in &self.headers {
            for value in values.iter() {
                request = request.header(header_name(name)?, header_value(name, value)?);
            }
        }

        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let (mut parts, ()) = request
            .uri(target)
            .body(())
            .map_err(|error| error.to_string())?
            .into_parts();

        if self.url.parse::<Uri>().is_err() {
            let origin = url
                .scheme_str()
                .zip(url.authority())
                .map_or(0, |(scheme, host)| {
                    scheme.len() + "://".len() + host.as_str().len()
                });
            parts.extensions.insert(RawTarget(
                self.url
                    .as_bytes()
                    .get(origin..)
                    .unwrap_or_default()
                    .to_vec()
                    .into(),
            ));
        }

        if let Some(body) = &self.body {
            if !parts.headers.contains_key(header::TRANSFER_ENCODING) {
                parts
                    .headers
                    .insert(header::CONTENT_LENGTH, body.len().into());
            }
            parts
                .headers
                .entry(header::CONTENT_TYPE)
                .or_insert(HeaderValue::from_static("application/json"));
        }

        let host = parts
            .headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let name = url
            .authority()
            .map(|authority| authority.as_str())
            .or(host)
            .and_then(|host| request_target::parse_host(host).ok());

        let is_address = |name: &str| {
            name.trim_start_matches('[')
                .trim_end_matches(']')
                .parse::<IpAddr>()
                .is_ok()
        };

        let declared = parts
            .headers
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse().ok());

        Ok(ParsedExplainRequest {
            declared,
            server_name: name
                .map(|host| host.name.into_owned())
                .filter(|name| !is_address(name)),
            port: tls.map(|tls| url.port_u16().unwrap_or(if tls { 443 } else { 80 })),
            tls,
            is_connection: matches!(url.scheme_str(), Some("tcp" | "tls")),
            client_ip: self.client_ip.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            parts,
        })
    }
}

impl ParsedExplainRequest {
    pub(crate) fn connection_facts(&self, tls: bool) -> ConnectionFacts {
        ConnectionFacts {
            peer: self.client_ip,
            proxied: None,
            tls,
        }
    }
}

impl HeaderValues {
    pub fn push(&mut self, value: String) {
        match self {
            Self::One(first) => *self = Self::Many(vec![std::mem::take(first), value]),
            Self::Many(values) => values.push(value),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &String> {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
        .iter()
    }
}

fn header_name(name: &str) -> Result<HeaderName, String> {
    HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("invalid header name `{name}`"))
}

fn header_value(name: &str, value: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| format!("invalid value for header `{name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(url: &str, headers: &[(&str, &str)]) -> ExplainRequest {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.to_string(), HeaderValues::One(value.to_string())))
            .collect();

        ExplainRequest {
            method: "GET".into(),
            url: url.into(),
            headers,
            client_ip: None,
            listener: None,
            body: None,
            certificate: None,
            caller: None,
        }
    }

    /// Parses a request, and asserts its target, `Host`, server name and port, or the parse error.
    #[track_caller]
    fn check(url: &str, headers: &[(&str, &str)], expected: &str) {
        let read = match ask(url, headers).parse() {
            Ok(parsed) => {
                let host = parsed
                    .parts
                    .headers
                    .get(header::HOST)
                    .map_or("-", |host| host.to_str().expect("ASCII"));

                let port = parsed.port.map_or("-".to_string(), |port| port.to_string());
                format!(
                    "{} {host} {} {port}",
                    parsed.parts.uri,
                    parsed.server_name.as_deref().unwrap_or("-")
                )
            }
            Err(error) => error,
        };
        assert_eq!(read, expected);
    }

    #[test]
    fn a_url_becomes_a_target_and_a_host() {
        check(
            "https://shop.example/a?b=c",
            &[],
            "/a?b=c shop.example shop.example 443",
        );
        check(
            "http://shop.example:8080",
            &[],
            "/ shop.example:8080 shop.example 8080",
        );
        check("http://127.0.0.1:8080/a", &[], "/a 127.0.0.1:8080 - 8080");
        check("http://[::1]/a", &[], "/a [::1] - 80");
        check(
            "/a",
            &[("Host", "Shop.example")],
            "/a Shop.example shop.example -",
        );
        check("/a", &[], "/a - - -");
        check(
            "https://a.example/",
            &[("host", "b.example")],
            "/ b.example a.example 443",
        );
    }

    #[test]
    fn an_invalid_request_is_refused() {
        check(
            "ftp://a/",
            &[],
            "URL must start with `http://`, `https://` or `/`, or for a tunnel with `tcp://` or \
             `tls://`",
        );
        check(
            "a.example",
            &[],
            "URL must start with `http://`, `https://` or `/`, or for a tunnel with `tcp://` or \
             `tls://`",
        );
        check("/", &[("a b", "c")], "invalid header name `a b`");
        check("/", &[("a", "b\nc")], "invalid value for header `a`");
    }

    #[test]
    fn json_is_the_same_after_a_round_trip() {
        let json = r#"{"method":"GET","url":"/","headers":{"a":"1","b":["2","3"]},"client_ip":"192.0.2.1","listener":"main"}"#;
        let request: ExplainRequest = serde_json::from_str(json).expect("a question");
        assert_eq!(serde_json::to_string(&request).expect("JSON"), json);
        assert!(
            serde_json::from_str::<ExplainRequest>(r#"{"method":"GET","url":"/","trailers":"x"}"#)
                .is_err()
        );
    }
}
