//! Checks `cors` of routes.

use super::{header_names, values_of};
use crate::file::{ConfigReader, auth::CorsTable};
use config::{CorsOrigin, CorsPolicy, problem::codes, source_text::Spanned};
use std::sync::Arc;

pub(super) fn cors(table: &CorsTable, r: &mut ConfigReader<'_>) -> Option<CorsPolicy> {
    let errors = r.problems.errors();
    let written = table.origins.as_ref()?;
    let origins: Vec<CorsOrigin> = written
        .value
        .0
        .iter()
        .filter_map(|origin| parse_origin(origin, r))
        .collect();

    if written.value.0.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`origins` is empty, so no origin is allowed",
            )
            .help("list the allowed origins, for example `origins = \"https://app.example.com\"`");
    }

    if table.credentials.value && origins.contains(&CorsOrigin::Any) {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            table.credentials.at,
            "`credentials` cannot be used with the wildcard origin `*`: browsers would not send \
             cookies",
        );
        problem.help("list the allowed origins").also(written.at);
    }

    let headers = header_names(&table.headers, r);
    let expose = header_names(&table.expose, r);

    for method in table.methods.iter().filter(|method| !is_method(method)) {
        let problem = r.problems.error(
            codes::BAD_METHOD,
            method.at,
            format!("invalid HTTP method `{}`", method.value),
        );
        problem.help(
            "use uppercase names, for example `methods = [\"GET\", \"PUT\"]`, or omit `methods` to \
             allow all",
        );
    }

    (r.problems.errors() == errors).then(|| CorsPolicy {
        origins,
        methods: values_of(&table.methods),
        headers,
        expose,
        keeps_endpoint_headers: table.endpoint_headers.0,
        credentials: table.credentials.value,
        max_age: table.max_age.value.0,
    })
}

fn parse_origin(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<CorsOrigin> {
    let text = &*written.value;
    if text == "*" {
        return Some(CorsOrigin::Any);
    }

    // Files and sandboxed pages have the origin `null`, and any page can get it by sandboxing
    // itself. So it is an error in a file, and accepted only from Kubernetes objects.
    if text == "null" && r.is_for_object {
        return Some(CorsOrigin::Exact(text.into()));
    }

    let origin = web_origin(text);
    if origin.is_none() {
        let problem = r.problems.error(
            codes::BAD_TEXT,
            written.at,
            format!("invalid origin `{text}`"),
        );
        problem.help(
            "use the form that browsers send, such as https://app.example.com, with no path and no \
             default port",
        );
    }

    origin
}

/// Parses an origin such as `https://app.example.com` or `https://*.example.com:8443`.
fn web_origin(text: &str) -> Option<CorsOrigin> {
    let (scheme, host) = text.split_once("://")?;
    let parent_domain = host.strip_prefix("*.");
    let name = parent_domain.unwrap_or(host);
    if !is_scheme(scheme) || !is_host_and_port(name) {
        return None;
    }

    // Browsers omit the default port.
    let default_port = match scheme {
        "https" => ":443",
        "http" => ":80",
        _ => "",
    };
    let name = name.strip_suffix(default_port).unwrap_or(name);

    Some(match parent_domain {
        Some(_) => CorsOrigin::Below {
            scheme: scheme.into(),
            name: name.into(),
            is_one_label: false,
        },
        None => CorsOrigin::Exact(format!("{scheme}://{name}").into()),
    })
}

fn is_method(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'-'))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'+' | b'-' | b'.'))
}

fn is_host_and_port(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(
            |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b':' | b'[' | b']'),
        )
}
