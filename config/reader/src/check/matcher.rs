//! Builds the matcher of a route, and reports if no request can match.

use super::{ConfigDefinitions, header_name, path_regex, report_case_duplicates};
use crate::file::{
    ConfigReader, RouteTable,
    text::FullMatchRegex,
    value::{KeepOrReject, PathCase},
};
use config::{
    HostPattern, ListenerName, PathSegment, RouteMatcher, ValueMatch, is_identity_header,
    problem::codes,
    source_text::{Span, Spanned},
};
use http::HeaderName;
use std::sync::Arc;

/// Builds the matcher of a route, and returns it with the location of `match`; `None` if there is
/// an error in it.
pub(super) fn matcher(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<(RouteMatcher, Span)> {
    let errors = r.problems.errors();
    let headers = headers(table, r);
    let listeners = listeners(table, known, r);

    let written = table.r#match.as_ref()?;
    let keys = [
        "match",
        "headers",
        "query",
        "path_regex",
        "priority",
        "listen",
    ];
    if !table.meta.has_valid(&keys) || r.problems.errors() != errors {
        return None;
    }

    let matcher = RouteMatcher {
        match_text: Arc::clone(&written.text),
        list: None,
        ignores_case: table.path_case.value == PathCase::Ignore,
        keeps_spellings: table.path_case.value == PathCase::Keep,
        methods: written.parsed.methods.clone(),
        host: written.parsed.host.clone(),
        path: written.parsed.path.clone(),
        headers: Vec::into_boxed_slice(headers),
        query: table
            .query
            .0
            .iter()
            .map(|(name, wanted)| (Arc::clone(&name.value), wanted.0.clone()))
            .collect(),
        path_regex: table
            .path_regex
            .as_ref()
            .map(|pattern| Box::new(pattern.value.0.clone())),
        priority: table.priority.map(|priority| priority.get()),
        listeners,
        http_only_hosts: None,
        is_of_ingress: false,
        tunnel: written.parsed.tunnel,
        handshake: written.parsed.handshake.clone(),
    };

    check_matcher(&matcher, table, written.at, r);
    Some((matcher, written.at))
}

fn headers(table: &RouteTable, r: &mut ConfigReader<'_>) -> Vec<(HeaderName, ValueMatch)> {
    report_case_duplicates(&table.headers, r);

    let mut headers = Vec::with_capacity(table.headers.0.len());
    for (name, wanted) in &table.headers.0 {
        let Some(header) = header_name(name, r) else {
            continue;
        };
        if header == http::header::HOST {
            let message = "`host` cannot be matched in a route's `headers`";
            r.problems
                .error(codes::FORBIDDEN_HEADER, name.at, message)
                .help("put the host in `match`, for example \"shop.example.com/**\"");
            continue;
        }

        headers.push((header, wanted.0.clone()));
    }

    headers
}

/// Returns the names in a route's `listen`. Reports unknown ones where the node's listeners are
/// known.
fn listeners(
    table: &RouteTable,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Vec<ListenerName> {
    let mut listeners = Vec::new();
    for name in table.listen.iter() {
        // Documents that are checked alone and Kubernetes objects do not see the node's listeners.
        let are_listeners_known = !r.is_for_any_node && !r.is_for_object;
        // The errors of a closed document, one that cannot be served, are ignored.
        let is_in_closed_document = r.closed_at(name.at).is_some();
        if are_listeners_known && !is_in_closed_document {
            known.listeners.resolve(name, codes::UNKNOWN_LISTENER, r);
        }
        listeners.push(ListenerName::new(Arc::clone(&name.value)));
    }

    listeners
}

/// Reports a route that no request can match, and a host that is a mistyped IPv4 address.
fn check_matcher(matcher: &RouteMatcher, table: &RouteTable, at: Span, r: &mut ConfigReader<'_>) {
    if let Some(regex) = &table.path_regex {
        check_path_regex(regex, r);
    }

    for (name, wanted) in &table.headers.0 {
        let header = name.to_ascii_lowercase();
        if is_identity_header(&header) && !matches!(wanted.0, ValueMatch::Absent) {
            let message = format!(
                "this route can never match: shoal strips `{header}` from incoming requests"
            );
            let help = "use `auth` and `scopes` to restrict which clients can call the route";
            report_unreachable(name.at, message, help, r);
        }
    }

    let needs_semicolon = matcher.path.segments.iter().any(has_semicolon);
    let is_relaxed = table.transparent.value && !table.meta.is_written("semicolon");
    if needs_semicolon && table.semicolon.value == KeepOrReject::Reject && !is_relaxed {
        let message = "this route can never match: paths that contain `;` are rejected";
        report_unreachable(at, message.into(), "add `semicolon = \"keep\"`", r);
    }

    // A host of digits and dots that is not an IPv4 address is a mistyped address.
    if let HostPattern::Exact(host) = &matcher.host
        && host.bytes().all(|b| b.is_ascii_digit() || b == b'.')
        && host.parse::<std::net::Ipv4Addr>().is_err()
    {
        r.problems
            .error(
                codes::BAD_HOST,
                at,
                format!("`{host}` is not a valid host name or IP address"),
            )
            .help("use a full IPv4 address with four octets");
    }
}

fn report_unreachable(at: Span, message: String, help: &str, r: &mut ConfigReader<'_>) {
    // Gateway API accepts a match that no request meets, and serves the rule's other matches.
    if !r.is_for_object {
        r.problems
            .error(codes::UNREACHABLE_ROUTE, at, message)
            .help(help);
    }
}

fn has_semicolon(segment: &PathSegment) -> bool {
    match segment {
        PathSegment::Literal(literal) => literal.contains(';') || literal.contains("%3B"),
        PathSegment::Capture(_) => false,
    }
}

/// Reports a `path_regex` that matches no path of a route. `tables` has one for each of its matches.
pub(super) fn report_unmatched_regex(tables: &[&RouteTable], r: &mut ConfigReader<'_>) {
    let Some(regex) = tables.first().and_then(|table| table.path_regex.as_ref()) else {
        return;
    };

    let never_matches = |table: &&RouteTable| {
        let path = table.r#match.as_ref().map(|written| &written.parsed.path);
        path.and_then(|path| path_regex::can_match(regex.value.0.as_str(), path)) == Some(false)
    };
    if tables.iter().all(never_matches) {
        let message =
            "this route can never match: `path_regex` matches no path that `match` allows";
        let help = "make the regex match the whole path, including the leading slash, for example \
                    `/v[0-9]+/.*`";
        report_unreachable(regex.at, message.into(), help, r);
    }
}

/// Reports a `path_regex` that was probably written for only the beginning of the path.
fn check_path_regex(regex: &Spanned<FullMatchRegex>, r: &mut ConfigReader<'_>) {
    // The pattern was wrapped in `^(?:` and `)$` when it was read.
    let whole = regex.value.0.as_str();
    let written = whole
        .trim_start_matches("(?i)")
        .strip_prefix("^(?:")
        .and_then(|rest| rest.strip_suffix(")$"))
        .unwrap_or(whole);

    // `^/api/` matches a prefix in nginx, but only that very path here.
    let is_anchored = written
        .trim_start_matches("(?i)")
        .trim_start_matches('(')
        .starts_with('^');
    let is_open = |choice: &str| !choice.trim_end_matches(')').ends_with(['$', '*', '+']);
    let looks_like_prefix = is_anchored && written.split("|^").any(is_open);

    if looks_like_prefix {
        let message = "`path_regex` looks like a prefix pattern, but it must match the whole path";
        r.problems
            .error(codes::PARTIAL_REGEX, regex.at, message)
            .help(format!(
                "use `{}.*` for a prefix match, or `{}$` for an exact match",
                written.replace("|^", ".*|^"),
                written.replace("|^", "$|^")
            ));
    }
}

/// Returns the only path that the pattern matches, or `None` if there are several.
pub(super) fn literal_path(matcher: &RouteMatcher) -> Option<String> {
    if matcher.path.catch_all.is_some() {
        return None;
    }

    let mut path = String::new();
    for segment in &matcher.path.segments {
        match segment {
            PathSegment::Literal(literal) => {
                path.push('/');
                path.push_str(literal);
            }
            PathSegment::Capture(_) => return None,
        }
    }

    Some(path)
}
