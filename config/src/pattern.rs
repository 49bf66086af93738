//! Parses strings with a syntax of their own: the match of a route, keys, inline limits, and
//! templates.
//!
//! Requests are normalised before they are matched, and literals here are normalised in the same
//! way. A literal that no normalised request can contain is an error.

mod limit;
mod lookalikes;
mod path;
mod value_template;

pub use limit::{BURST_MAX, is_inline_limit, parse_inline_limit, parse_key_part};
pub use lookalikes::escape_lookalikes;
pub use lookalikes::{lookalikes, meant_placeholder, unescape};
pub use path::{ParsedPathTemplate, is_capture_name, parse_path, parse_path_template};
pub use value_template::is_request_value;
pub use value_template::{is_claim_name, parse_value_template, placeholder, value_placeholder};

use crate::{
    HostPattern, PathPattern,
    problem::{PatternError, codes},
};
use http::Method;
use std::{ops::Range, sync::Arc};

/// The parts of `[METHOD[,METHOD] ][HOST]/PATH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParsedMatch {
    pub methods: Vec<Method>,
    pub host: HostPattern,
    pub path: PathPattern,
    /// Set in the match that stands for a tunnel.
    pub tunnel: Option<crate::TunnelKind>,
    pub handshake: Option<Arc<crate::TunnelHandshake>>,
}

pub fn parse_match(text: &str) -> Result<ParsedMatch, PatternError> {
    const FORM: &str = "use the format [METHOD[,METHOD] ][HOST]/PATH, for example \
                        `GET shop.example.com/v1/orders/{id}`";

    let (before, target) = match text.split_once(' ') {
        Some((methods, target)) => (Some(methods), target),
        None => (None, text),
    };

    let offset = text.len() - target.len();
    if let Some(space) = target.find(char::is_whitespace) {
        let at = offset + space;
        return Err(PatternError::new(
            codes::BAD_MATCH,
            at..at + 1,
            "unexpected whitespace in `match`: only one space is allowed, after the methods",
            FORM,
        ));
    }

    let Some(slash) = target.find('/') else {
        let message = if target.is_empty() {
            "`match` requires a path"
        } else {
            "missing path in `match`"
        };

        let help = match before {
            None if is_method(text) => format!("use `{text} /**` to match every path"),
            _ => format!("{FORM}; `{target}/**` matches every path"),
        };

        return Err(PatternError::new(
            codes::BAD_MATCH,
            offset..text.len(),
            message,
            help,
        ));
    };

    Ok(ParsedMatch {
        methods: before.map(parse_methods).transpose()?.unwrap_or_default(),
        host: parse_host(&target[..slash]).map_err(|error| error.shifted(offset))?,
        path: parse_path(&target[slash..]).map_err(|error| error.shifted(offset + slash))?,
        tunnel: None,
        handshake: None,
    })
}

pub fn is_method(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_uppercase() || b == b'-')
}

fn parse_methods(text: &str) -> Result<Vec<Method>, PatternError> {
    let mut methods = Vec::new();
    let mut at = 0;
    for word in text.split(',') {
        let range = at..at + word.len();
        at = range.end + 1;

        let wrong = |message: String, help: &str| {
            Err(PatternError::new(
                codes::BAD_METHOD,
                range.clone(),
                message,
                help,
            ))
        };

        if word == "*" || word.eq_ignore_ascii_case("any") {
            return wrong(
                format!("invalid HTTP method `{word}`"),
                "omit the method to match all methods",
            );
        }

        if word.is_empty() {
            return wrong(
                "missing HTTP method in the method list".to_string(),
                "separate methods with a single comma, for example `GET,HEAD /`",
            );
        }

        if !is_method(word) {
            return wrong(
                format!("invalid HTTP method `{word}`"),
                "use uppercase method names, for example `GET,HEAD /`",
            );
        }

        if matches!(word, "CONNECT" | "TRACE") {
            return wrong(
                format!("{word} requests are never forwarded"),
                "remove this method",
            );
        }

        let method = Method::from_bytes(word.as_bytes()).expect("capitals and dashes are a token");
        if methods.contains(&method) {
            return wrong(format!("duplicate method {word}"), "remove the duplicate");
        }
        methods.push(method);
    }

    Ok(methods)
}

pub fn parse_host(text: &str) -> Result<HostPattern, PatternError> {
    let wrong = |range: Range<usize>, message: String, help: &str| {
        Err(PatternError::new(codes::BAD_HOST, range, message, help))
    };

    let all = 0..text.len();
    if text.is_empty() {
        return Ok(HostPattern::Any);
    }

    if text == "*" {
        return wrong(
            all,
            "`*` is not a valid host".to_string(),
            "omit the host to match all hosts",
        );
    }

    if let Some(scheme) = text
        .strip_suffix(':')
        .filter(|scheme| matches!(*scheme, "http" | "https" | "h2c"))
    {
        return wrong(
            all,
            format!("`match` must not include a scheme (`{scheme}://`)"),
            "start with the host, for example `shop.example.com/`",
        );
    }

    if let Some(inner) = text.strip_prefix('[') {
        return match inner
            .strip_suffix(']')
            .map(str::parse::<std::net::Ipv6Addr>)
        {
            Some(Ok(address)) => Ok(HostPattern::Exact(format!("[{address}]").into())),
            _ => wrong(
                all,
                format!("invalid IPv6 address `{text}`"),
                "put the address in brackets, without a port, for example `[2001:db8::1]/`",
            ),
        };
    }

    if let Some(colon) = text.find(':') {
        return wrong(
            colon..text.len(),
            "the host in `match` must not include a port".to_string(),
            "remove the port; use `listen = [\"NAME\"]` to choose the route's listeners",
        );
    }

    let lower = text.to_ascii_lowercase();
    let lower = lower.strip_suffix('.').unwrap_or(&lower);
    let (name, pattern): (_, fn(Arc<str>) -> HostPattern) =
        match (lower.strip_prefix("*."), lower.strip_suffix(".*")) {
            (Some(suffix), _) => (suffix, HostPattern::Wildcard),
            (None, Some(start)) => (start, HostPattern::Leading),
            (None, None) => (lower, HostPattern::Exact),
        };

    if name.contains('*') {
        let help = "use `*` for one or more labels at the start or end of the host, for example \
                    `*.example.com/` or `auth.*/`";
        return wrong(all, format!("invalid wildcard position in `{text}`"), help);
    }

    if !is_host(name) {
        let help = "use only letters, digits, `-` and dots; convert internationalized names to \
                    Punycode (xn--)";
        return wrong(all, format!("invalid host `{text}`"), help);
    }

    Ok(pattern(name.into()))
}

/// Returns whether a text is an IPv4 address or a host name in lower case (RFC 1123, with
/// underscores, which occur in practice).
pub fn is_host(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };

    name.len() <= 253 && name.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::route_id_from_match;

    /// Asserts the result of parsing a route's `match`. `expected` is the parsed match, or the
    /// error code with the text that it refers to.
    fn check(text: &str, expected: &str) {
        let found = match parse_match(text) {
            Ok(parsed) => describe(&parsed),
            Err(error) => format!("{} at `{}`", error.code, &text[error.range]),
        };
        assert_eq!(found, expected, "{text}");
    }

    fn describe(parsed: &ParsedMatch) -> String {
        let methods: Vec<&str> = parsed.methods.iter().map(Method::as_str).collect();
        format!("{:?} {:?} {}", methods, parsed.host, parsed.path)
    }

    #[test]
    fn a_match_is_methods_a_host_and_a_path() {
        check("/", "[] Any /");
        check("/**", "[] Any /**");
        check("GET /hello/{name}", "[\"GET\"] Any /hello/{name}");
        check(
            "GET,POST Shop.Example.com./v1/**",
            "[\"GET\", \"POST\"] Exact(\"shop.example.com\") /v1/**",
        );
        check(
            "*.example.com/{rest=**}",
            "[] Wildcard(\"example.com\") /{rest=**}",
        );
        check("PROPFIND 10.0.0.1/", "[\"PROPFIND\"] Exact(\"10.0.0.1\") /");
        check("[2001:DB8:0::1]/", "[] Exact(\"[2001:db8::1]\") /");
    }

    #[test]
    fn a_star_for_any_method_or_host_is_an_error() {
        check("* shop.example.com/", "E1202 at `*`");
        check("ANY /", "E1202 at `ANY`");
        check("GET */v1", "E1203 at `*`");
    }

    #[test]
    fn an_error_refers_to_the_part_that_is_wrong() {
        check("", "E1201 at ``");
        check("GET", "E1201 at `GET`");
        check("GET ", "E1201 at ``");
        check("GET  /", "E1201 at ` `");
        check("GET, POST /", "E1201 at ` `");
        check("get /", "E1202 at `get`");
        check("GET,GET /", "E1202 at `GET`");
        check("GET,,POST /", "E1202 at ``");
        check("TRACE /", "E1202 at `TRACE`");
        check("example.com:8080/", "E1203 at `:8080`");
        check("https://example.com/", "E1203 at `https:`");
        check("a.*.example.com/", "E1203 at `a.*.example.com`");
        check("-a.example.com/", "E1203 at `-a.example.com`");
        check("münchen.example/", "E1203 at `münchen.example`");
        check("GET [::1/", "E1203 at `[::1`");
    }

    #[test]
    fn a_route_without_an_id_is_named_after_its_match() {
        for (text, expected) in [
            ("GET /hello/{name}", "get-hello-name"),
            (
                "GET,POST shop.example.com/v1/**",
                "get-post-shop.example.com-v1-all",
            ),
            ("/", "root"),
            ("/**", "all"),
            ("*.example.com/", "all.example.com"),
        ] {
            assert_eq!(route_id_from_match(text), expected);
        }
    }
}
