//! Finds text that looks like a placeholder but is not one, because it is mistyped or uses another
//! gateway's syntax.
//!
//! Such text would be sent as it is, so all callers would get the same value. JSON, prices, escapes
//! and hashes of passwords are not reported. Text that is meant has its mark in braces: `{$}top`.

use regex::Regex;
use std::{ops::Range, sync::LazyLock};

/// The characters with which lookalikes begin. Alone in braces, each stands for itself.
pub(super) const MARKS: [&str; 4] = ["{", "$", "%", "@"];

static LOOKALIKE: LazyLock<Regex> = LazyLock::new(|| {
    let forms = [
        // Shells, nginx and Kong: `${host}`, `$(headers.host)`.
        r"\$\{[^{}]*\}|\$\([^()]*\)",
        // Go's and other templates: `{{ .User }}`.
        r#"\{\{[^{}"]*\}\}"#,
        // shoal's own, mistyped, and Caddy's: `{claims.sub}`, `{ client }`, `{http.request.host}`,
        // `{claim.sub`.
        r#"\{ *[A-Za-z_][^{}"' ,=;]* *(?:\}|$)"#,
        // nginx and APISIX: `$remote_addr`, `$1`.
        r"\$[A-Za-z_][A-Za-z0-9_]{2,}|\B\$[1-9](?:$|[/?&-])",
        // Azure API Management: `@(context.User.Id)`.
        r"^@\(.+\)$",
        // Envoy and HAProxy: `%REQ(host)%`, `%DOWNSTREAM_REMOTE_ADDRESS%`, `%[src]`.
        r"%[A-Z_]+\([^%]*\)%|%[A-Z]+_[A-Z_]+%|%(?:HOSTNAME|PROTOCOL)%|%\[[^\]]+\]",
    ];
    Regex::new(&forms.join("|")).expect("the expression is valid")
});

/// Returns the ranges of everything in a string that looks like a placeholder but is none.
/// `is_replaced` says whether a name in braces is a real placeholder there.
pub fn lookalikes(text: &str, is_replaced: impl Fn(&str) -> bool) -> Vec<Range<usize>> {
    let is_real = |found: &str| {
        found
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'))
            .is_some_and(&is_replaced)
    };

    let is_hash = text.starts_with('$')
        && text.matches('$').count() >= 3
        && !text.contains([' ', '/', '_', ':']);
    if is_hash {
        return Vec::new();
    }

    LOOKALIKE
        .find_iter(text)
        .filter(|found| !is_real(found.as_str()))
        .map(|found| found.range())
        .collect()
}

/// Rewrites a value so that what [`lookalikes`] finds in it is sent as it is.
pub fn escape_lookalikes(text: &str, is_replaced: impl Fn(&str) -> bool) -> String {
    let mut escaped = text.to_string();
    for range in lookalikes(text, is_replaced).into_iter().rev() {
        let mut literal = String::new();
        for piece in text[range.clone()].split("") {
            literal += &if MARKS.contains(&piece) {
                format!("{{{piece}}}")
            } else {
                piece.into()
            };
        }
        escaped.replace_range(range, &literal);
    }

    escaped
}

/// Undoes [`escape_lookalikes`] in a text that has no placeholders.
pub fn unescape(text: &str) -> String {
    // The brace comes last, or it could become part of another escape.
    MARKS.iter().rev().fold(text.to_string(), |text, mark| {
        text.replace(&format!("{{{mark}}}"), mark)
    })
}

/// Returns the shoal placeholder that was probably meant by a mistyped one or one of another
/// gateway, if it is known.
pub fn meant_placeholder(lookalike: &str) -> Option<String> {
    let name = lookalike.trim_matches(|c: char| "${}()%[] .".contains(c));
    let lower = name.to_ascii_lowercase().replace('-', "_");
    let prefixes = [
        "claims.",
        "claim:",
        "claims:",
        "claim.",
        "jwt.claims.",
        "jwt_claim_",
        "jwt.",
        "token.",
    ];
    if let Some(prefix) = prefixes.iter().find(|prefix| lower.starts_with(**prefix)) {
        return Some(format!("{{claim.{}}}", &name[prefix.len()..]));
    }

    let sent = [
        (
            "header",
            &[
                "http.request.header.",
                "headers.",
                "header.",
                "header:",
                "req(",
                "http_",
            ][..],
        ),
        (
            "cookie",
            &["http.request.cookie.", "cookies.", "cookie:", "cookie_"],
        ),
        (
            "query",
            &["http.request.uri.query.", "query_params.", "query:", "arg_"],
        ),
    ];

    if lower != "http_host" {
        for (kind, prefixes) in sent {
            if let Some(prefix) = prefixes.iter().find(|prefix| lower.starts_with(**prefix)) {
                let rest = &name[prefix.len()..];
                return Some(format!(
                    "{{{kind}.{}}}",
                    if kind == "header" {
                        rest.replace('_', "-")
                    } else {
                        rest.to_string()
                    }
                ));
            }
        }
    }

    let meant = match lower.as_str() {
        "ssl_client_s_dn" | "downstream_peer_subject" => "cert.subject",
        "ssl_client_i_dn" | "downstream_peer_issuer" => "cert.issuer",
        "client_ip"
        | "remote_addr"
        | "remote_host"
        | "src"
        | "downstream_remote_address_without_port" => "client_ip",
        "host" | "http_host" | "http.request.host" => "host",
        "client" | "remote_user" | "consumer_name" => "client",
        "server_port" => "port",
        "request_id" | "req_id" => "request_id",
        _ => return None,
    };

    Some(format!("{{{meant}}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[&str]) {
        let found: Vec<&str> = lookalikes(text, |name| ["client", "claim.sub"].contains(&name))
            .into_iter()
            .map(|at| &text[at])
            .collect();
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn placeholders_of_other_gateways_and_mistyped_ones_are_found() {
        for text in [
            "{claims.sub}",
            "{claim:sub}",
            "{claim.sub",
            "{ client }",
            "{Client}",
            "{client-ip}",
            "{{client}}",
            "{{ .User }}",
            "${client}",
            "$remote_addr",
            "$(headers.host)",
            "$1",
            "%REQ(:authority)%",
            "%DOWNSTREAM_REMOTE_ADDRESS%",
            "%[src]",
            "{http.request.header.X-User}",
        ] {
            check(text, &[text]);

            let escaped = escape_lookalikes(text, |_| false);
            check(&escaped, &[]);
            assert_eq!(unescape(&escaped), text);
        }

        check("$scheme://$host/{client}", &["$scheme", "$host"]);
        check("/v2/$1", &["$1"]);
    }

    #[test]
    fn ordinary_text_is_not() {
        for text in [
            "{client} {claim.sub}",
            r#"{"group":"default","endpoints":[{"url":"https://a.example"}]}"#,
            "{} {1} {a b} {a=1}",
            "US$5 or $5.00 or $20",
            "%EF%BB%BF%C3%A4 100%",
            "$apr1$salt$hash",
            "max-age=31536000; includeSubDomains",
        ] {
            check(text, &[]);
        }
    }

    #[test]
    fn what_was_meant_is_named() {
        for (text, meant) in [
            ("{claims.Sub}", "{claim.Sub}"),
            ("$remote_addr", "{client_ip}"),
            ("{{ client }}", "{client}"),
        ] {
            assert_eq!(meant_placeholder(text).as_deref(), Some(meant));
        }

        for (text, meant) in [
            ("$http_x_user", "{header.x-user}"),
            ("%REQ(accept)%", "{header.accept}"),
            ("$arg_page_no", "{query.page_no}"),
        ] {
            assert_eq!(meant_placeholder(text).as_deref(), Some(meant));
        }

        assert_eq!(meant_placeholder("$scheme"), None);
    }
}
