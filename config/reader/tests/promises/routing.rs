//! The routing table finds the right route.

use crate::{Files, gateway, inputs::input_size};
use config::{
    GatewayConfig, HostPattern, ListenerName, MismatchObserver, PathSegment, PrecedenceReason,
    Route, RouteMatcher, RouteMismatch, RoutingRequest, RoutingTable, ValueMatch,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use proptest::prelude::*;
use std::{cmp::Reverse, collections::BTreeSet, fmt::Write, sync::Arc};

/// Loads routes, each written as `MATCH|further lines`.
fn table(routes: &[&str]) -> GatewayConfig {
    gateway(&text_of_table(routes))
}

fn text_of_table(routes: &[&str]) -> String {
    let mut text =
        "[listen.main]\nbind = \"127.0.0.1:1\"\n[listen.b]\nbind = \"127.0.0.1:2\"\n".to_string();
    for route in routes {
        let (matched, lines) = route.split_once('|').unwrap_or((route, ""));
        write!(
            text,
            "[[route]]\nid = \"{}\"\nmatch = \"{}\"\nrespond = {{}}\n{lines}\n",
            text.len(),
            matched.trim()
        )
        .expect("a string takes everything");
    }

    text
}

struct Request {
    listener: ListenerName,
    method: Method,
    host: String,
    path: String,
    query: String,
    headers: HeaderMap,
}

impl Request {
    /// Parses a test request that is written as `METHOD host/path?query name:value…`.
    fn new(text: &str) -> Self {
        let mut words = text.split(' ');
        let method = words
            .next()
            .and_then(|word| word.parse().ok())
            .expect("a method comes first");

        let target = words.next().expect("a target follows");
        let (host, rest) = target.split_at(target.find('/').expect("a target has a path"));
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let headers = words.filter_map(|header| header.split_once(':'));
        let headers = headers.map(|(name, value)| {
            (
                name.parse::<HeaderName>().expect("a name"),
                HeaderValue::from_str(value).expect("a value"),
            )
        });
        let headers = headers.fold(HeaderMap::new(), |mut all, (name, value)| {
            all.append(name, value);
            all
        });

        Self {
            listener: "main".into(),
            method,
            host: host.into(),
            path: path.into(),
            query: query.into(),
            headers,
        }
    }

    fn parts(&self) -> RoutingRequest<'_> {
        RoutingRequest {
            listener: &self.listener,
            method: &self.method,
            host: &self.host,
            path: &self.path,
            query: &self.query,
            headers: &self.headers,
            https: false,
            explicit_listener_only: false,
        }
    }
}

#[track_caller]
fn check(routes: &[&str], cases: &[(&str, Option<&str>)]) {
    let gateway = table(routes);
    for (request, expected) in cases {
        let found = gateway
            .routes
            .find(&Request::new(request).parts(), &mut ())
            .map(|route| &*route.matcher.match_text);
        assert_eq!(found, *expected, "{request}");
    }
}

#[test]
fn a_catch_all_begins_at_a_segment() {
    check(
        &["/v1/**"],
        &[
            ("GET x/v1", Some("/v1/**")),
            ("GET x/v1/", Some("/v1/**")),
            ("GET x/v1/x", Some("/v1/**")),
            ("GET x/v1/x/y/", Some("/v1/**")),
            ("GET x/v10", None),
            ("GET x/", None),
        ],
    );
    check(
        &["/**"],
        &[("GET x/", Some("/**")), ("GET x/a", Some("/**"))],
    );
}

#[test]
fn a_slash_at_the_end_is_a_segment_of_its_own() {
    check(&["/v1"], &[("GET x/v1", Some("/v1")), ("GET x/v1/", None)]);
    check(
        &["/v1/"],
        &[("GET x/v1", None), ("GET x/v1/", Some("/v1/"))],
    );
    check(
        &["/v1/{x}"],
        &[
            ("GET x/v1/", None),
            ("GET x/v1/a", Some("/v1/{x}")),
            ("GET x/v1/a/", None),
        ],
    );
}

#[test]
fn the_most_specific_route_wins_in_any_order() {
    let mut routes = [
        "/**",
        "/a/**",
        "/a/{x}",
        "/a/b",
        "GET /a/b",
        "x.com/**",
        "*.x.com/**",
        "*.y.x.com/a/**",
    ];

    for _ in 0..routes.len() {
        routes.rotate_left(1);
        check(
            &routes,
            &[
                ("GET z/a/b", Some("GET /a/b")),
                ("PUT z/a/b", Some("/a/b")),
                ("GET z/a/c", Some("/a/{x}")),
                ("GET z/a/c/d", Some("/a/**")),
                ("GET z/b", Some("/**")),
                ("GET x.com/a/b", Some("x.com/**")),
                ("GET q.x.com/a/b", Some("*.x.com/**")),
                ("GET q.y.x.com/a/b", Some("*.y.x.com/a/**")),
                ("GET q.y.x.com/b", Some("*.x.com/**")),
                ("GET y.x.com.z/b", Some("/**")),
            ],
        );
    }
}

#[test]
fn the_next_best_route_is_used_if_a_condition_fails() {
    check(
        &["/a/b/c", "/a/{x}/d", "/{y}/b/e", "GET /a/b/f", "/a/b/{z}"],
        &[
            ("GET x/a/b/d", Some("/a/b/{z}")),
            ("GET x/a/q/d", Some("/a/{x}/d")),
            ("PUT x/a/b/f", Some("/a/b/{z}")),
            ("GET x/q/b/e", Some("/{y}/b/e")),
        ],
    );

    check(
        &[
            "x.com/a|headers = { k = \"1\" }",
            "/a|query = { q = { regex = \"[0-9]+\" } }",
            "/**",
        ],
        &[
            ("GET x.com/a k:1", Some("x.com/a")),
            ("GET x.com/a k:2 k:1", Some("x.com/a")),
            ("GET x.com/a?q=12", Some("/a")),
            ("GET x.com/a?q=x&q=1", Some("/a")),
            ("GET x.com/a?%71=%31", Some("/a")),
            ("GET x.com/a?q=1x", Some("/**")),
        ],
    );
}

#[test]
fn predicates_are_compared_in_order() {
    check(
        &[
            "/a",
            "/a|query = { p = \"1\", q = \"1\" }",
            "/a|headers = { h = \"1\" }\npriority = -5",
            "PUT /a",
            "/{x}|path_regex = \"/a|/b\"",
            "/{x}",
        ],
        &[
            ("GET x/a?p=1&q=1 h:1", Some("/a")),
            ("GET x/b", Some("/{x}")),
            ("PUT x/a h:1", Some("PUT /a")),
        ],
    );

    let gateway = table(&[
        "/a|query = { p = \"1\", q = \"1\" }",
        "/a|headers = { h = \"1\" }",
    ]);
    let found = gateway
        .routes
        .find(&Request::new("GET x/a?p=1&q=1 h:1").parts(), &mut ())
        .expect("both match");
    assert_eq!(found.matcher.headers.len(), 1);
}

#[test]
fn a_route_is_served_only_on_its_listeners() {
    let gateway = table(&["/a|listen = [\"b\"]"]);
    let mut request = Request::new("GET x/a");
    assert!(gateway.routes.find(&request.parts(), &mut ()).is_none());
    request.listener = "b".into();
    assert!(gateway.routes.find(&request.parts(), &mut ()).is_some());
}

#[test]
fn captures_have_the_values_of_their_segments() {
    let gateway = table(&["/a/{x}/{y}/{rest=**}"]);
    let path = &gateway
        .routes
        .iter()
        .next()
        .expect("there is a route")
        .matcher
        .path;
    let check = |text: &str, expected: &[(&str, &str)]| {
        assert_eq!(path.captures(text).collect::<Vec<_>>(), expected, "{text}")
    };

    check("/a/1/2/3/4", &[("x", "1"), ("y", "2"), ("rest", "3/4")]);
    check("/a/1/2/", &[("x", "1"), ("y", "2"), ("rest", "")]);
    check("/a/1/2", &[("x", "1"), ("y", "2"), ("rest", "")]);
    assert_eq!(path.capture("/a/1/2", "z"), None);
}

#[derive(Default)]
struct MismatchLog(Vec<(String, RouteMismatch)>);

impl MismatchObserver for MismatchLog {
    fn on_mismatch(&mut self, route: &Arc<Route>, mismatch: RouteMismatch) {
        self.0
            .push((route.matcher.match_text.to_string(), mismatch));
    }
}

#[test]
fn alternatives_and_mismatches_have_reasons() {
    let gateway = table(&[
        "x.com/a/b",
        "/a/b",
        "PUT /a/b",
        "/a/{c}|headers = { h = \"1\" }",
        "/a/{c}",
        "/a/{c}|path_regex = \"/a/x\"",
        "/**",
    ]);

    let request = Request::new("GET x.com/a/b h:2");
    let mut log = MismatchLog::default();
    let (winner, others) = gateway
        .routes
        .find_with_alternatives(&request.parts(), &mut log);
    assert_eq!(
        winner.map(|route| &*route.matcher.match_text),
        Some("x.com/a/b")
    );

    let others: Vec<(&str, PrecedenceReason)> = others
        .iter()
        .map(|other| (&*other.route.matcher.match_text, other.reason))
        .collect();
    assert_eq!(
        others,
        [
            ("/a/b", PrecedenceReason::Host),
            ("/a/{c}", PrecedenceReason::Host),
            ("/**", PrecedenceReason::Host)
        ]
    );

    let expected = [
        ("PUT /a/b", RouteMismatch::Method),
        ("/a/{c}", RouteMismatch::Header(0)),
        ("/a/{c}", RouteMismatch::PathRegex),
    ];
    assert_eq!(
        log.0,
        expected.map(|(written, mismatch)| (written.to_string(), mismatch))
    );

    let request = Request::new("GET y/a/b");
    let others = gateway.routes.alternatives(&request.parts());
    let others: Vec<String> = others
        .iter()
        .map(|other| other.reason.to_string())
        .collect();
    assert_eq!(
        others,
        [
            "less specific path, starting at segment 2",
            "less specific path, starting at segment 1"
        ]
    );
}

#[test]
fn a_lookup_visits_only_routes_with_the_same_path() {
    let routes: Vec<String> = (0..2_000)
        .map(|number| format!("PUT /v1/r{number}/{{id}}"))
        .collect();
    let gateway = table(&routes.iter().map(String::as_str).collect::<Vec<_>>());
    let mut log = MismatchLog::default();
    assert!(
        gateway
            .routes
            .find_with_alternatives(&Request::new("GET x/v1/r1234/5").parts(), &mut log)
            .0
            .is_none()
    );
    assert_eq!(
        log.0,
        [("PUT /v1/r1234/{id}".to_string(), RouteMismatch::Method)]
    );
}

/// Returns all routes that match, sorted by precedence: a simple reference for the table.
fn expected_order<'a>(
    table: &'a RoutingTable,
    request: &RoutingRequest<'_>,
) -> Vec<&'a Arc<Route>> {
    let mut all: Vec<(usize, &Arc<Route>)> = table
        .iter()
        .enumerate()
        .filter(|(_, route)| matches(&route.matcher, request))
        .collect();

    all.sort_by_key(|(index, route)| {
        let matcher = &route.matcher;
        let host = match &matcher.host {
            HostPattern::Exact(_) => (0, Reverse(0)),
            HostPattern::Wildcard(suffix) => (1, Reverse(suffix.split('.').count())),
            HostPattern::Leading(start) => (2, Reverse(start.split('.').count())),
            HostPattern::Any => (3, Reverse(0)),
        };

        let mut path: Vec<u8> = matcher
            .path
            .segments
            .iter()
            .map(|segment| u8::from(matches!(segment, PathSegment::Capture(_))))
            .collect();

        let begins = matcher
            .path
            .rest_begins
            .as_ref()
            .map(|begins| 9 - begins.len() as u8);
        path.push(begins.unwrap_or(if matcher.path.catch_all.is_some() {
            10
        } else {
            0
        }));

        (
            host,
            path,
            matcher.methods.is_empty(),
            Reverse(matcher.headers.len()),
            Reverse(matcher.query.len()),
            matcher.path_regex.is_none(),
            Reverse(matcher.priority.unwrap_or(0)),
            *index,
        )
    });

    all.into_iter().map(|(_, route)| route).collect()
}

fn matches(matcher: &RouteMatcher, request: &RoutingRequest<'_>) -> bool {
    let host = match &matcher.host {
        HostPattern::Any => true,
        HostPattern::Exact(host) => **host == *request.host,
        HostPattern::Wildcard(suffix) => request.host.ends_with(&format!(".{suffix}")),
        HostPattern::Leading(start) => request.host.starts_with(&format!("{start}.")),
    };

    let segments: Vec<&str> = request.path[1..].split('/').collect();
    let wanted = &matcher.path.segments;
    let long_enough = if matcher.path.catch_all.is_some() {
        segments.len() >= wanted.len()
    } else {
        segments.len() == wanted.len()
    };

    let path = long_enough
        && matcher.path.rest_begins.as_ref().is_none_or(|begins| {
            segments
                .get(wanted.len())
                .is_some_and(|next| next.starts_with(&**begins))
        })
        && wanted
            .iter()
            .zip(&segments)
            .all(|(wanted, segment)| match wanted {
                PathSegment::Literal(literal) => **literal == **segment,
                PathSegment::Capture(_) => !segment.is_empty(),
            });

    let value = |wanted: &ValueMatch, values: &[&str]| match wanted {
        ValueMatch::Exact(exact) => values.contains(&&**exact),
        ValueMatch::Regex(regex) => values.iter().any(|value| regex.is_match(value)),
        ValueMatch::Present => !values.is_empty(),
        ValueMatch::Absent => values.is_empty(),
    };

    let headers = matcher.headers.iter().all(|(name, wanted)| {
        let values: Vec<&str> = request
            .headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        value(wanted, &values)
    });

    let query = matcher.query.iter().all(|(name, wanted)| {
        let pairs = request
            .query
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        let values: Vec<&str> = pairs
            .filter(|(key, _)| **key == **name)
            .map(|(_, value)| value)
            .collect();
        value(wanted, &values)
    });

    host && path
        && headers
        && query
        && (matcher.methods.is_empty() || matcher.methods.contains(request.method))
        && matcher
            .path_regex
            .as_ref()
            .is_none_or(|regex| regex.is_match(request.path))
}

fn any_route() -> impl Strategy<Value = String> {
    let methods = prop::sample::select(vec!["", "", "GET ", "PUT ", "GET,PUT "]);
    let host = prop::sample::select(vec![
        "", "", "a.x", "b.x", "*.x", "*.a.x", "*.b.a.x", "b.*", "b.a.*",
    ]);
    let segment = prop::sample::select(vec!["a", "b", "c", "{}", "{}"]);

    let rest = prop::sample::select(vec![
        "",
        "",
        "/**",
        "/{rest=**}",
        "/",
        "/*",
        "/a*",
        "/ab{rest=*}",
    ]);

    let headers = prop::sample::select(vec![
        "",
        "",
        "h = \"1\"",
        "h = { present = true }",
        "h = { present = false }",
        "h = \"2\", k = { regex = \"[12]\" }",
    ]);

    let query = prop::sample::select(vec![
        "",
        "",
        "q = \"1\"",
        "q = { regex = \"1|2\" }, r = { present = false }",
    ]);

    let regex = prop::sample::select(vec![
        "",
        "",
        "",
        "path_regex = \"/a.*\"\n",
        "path_regex = \".*/b\"\n",
    ]);

    (
        methods,
        host,
        prop::collection::vec(segment, 0..4),
        rest,
        headers,
        query,
        regex,
    )
        .prop_map(|(methods, host, segments, rest, headers, query, regex)| {
            let mut path = String::new();
            for (index, segment) in segments.iter().enumerate() {
                path += &format!("/{}", segment.replace("{}", &format!("{{p{index}}}")));
            }

            path += rest;
            let path = if path.is_empty() { "/" } else { &path };
            format!(
                "{methods}{host}{path}|headers = {{ {headers} }}\nquery = {{ {query} }}\n{regex}"
            )
        })
}

fn any_request() -> impl Strategy<Value = String> {
    let method = prop::sample::select(vec!["GET", "PUT", "POST"]);
    let host = prop::sample::select(vec![
        "a.x", "b.x", "c.x", "b.a.x", "d.b.a.x", "x", "y", "b.a.y",
    ]);
    let segment = prop::sample::select(vec!["a", "b", "c", "d", "ab"]);
    let end = prop::sample::select(vec!["", "", "/"]);
    let query = prop::sample::select(vec!["", "?q=1", "?q=3&q=2", "?q=1&r=1"]);
    let headers = prop::sample::select(vec!["", " h:1", " h:2 k:1", " h:3 h:1", " k:3"]);

    (
        method,
        host,
        prop::collection::vec(segment, 0..5),
        end,
        query,
        headers,
    )
        .prop_map(|(method, host, segments, end, query, headers)| {
            let path: String = segments
                .iter()
                .flat_map(|segment| ["/", segment])
                .chain([end])
                .collect();
            format!(
                "{method} {host}{}{query}{headers}",
                if path.is_empty() { "/" } else { &path }
            )
        })
}

/// Builds a table without the routes that can never match, which a file must not have.
fn table_of_reachable(mut routes: Vec<String>) -> GatewayConfig {
    loop {
        let text = text_of_table(&routes.iter().map(String::as_str).collect::<Vec<_>>());
        let loaded = Files::new(&[("shoal.toml", &text)]).load("shoal.toml");
        if let Some(gateway) = loaded.gateway {
            return gateway;
        }

        let mut unreachable = BTreeSet::new();
        for problem in loaded.problems.iter().filter(|it| it.is_error()) {
            assert_eq!(problem.code, "E2043", "{problem}");
            let above = text.lines().take(problem.place.line as usize);
            unreachable.insert(above.filter(|line| *line == "[[route]]").count() - 1);
        }
        for position in unreachable.into_iter().rev() {
            routes.remove(position);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(24, 400)))]

    #[test]
    fn the_table_agrees_with_a_sorted_list(
        routes in prop::collection::vec(any_route(), 1..40),
        requests in prop::collection::vec(any_request(), 20),
    ) {
        // With different priorities, no two routes are ambiguous.
        let routes: Vec<String> = routes
            .iter()
            .enumerate()
            .map(|(index, route)| format!("{route}\npriority = {}", (index * 7) % 41))
            .collect();
        let gateway = table_of_reachable(routes);
        for text in requests {
            let request = Request::new(&text);
            let expected: Vec<&str> = expected_order(&gateway.routes, &request.parts())
                .iter()
                .map(|route| route.id.as_str())
                .collect();

            let found = gateway
                .routes
                .find(&request.parts(), &mut ())
                .map(|route| route.id.as_str());
            prop_assert_eq!(found, expected.first().copied(), "{}", &text);

            let (winner, others) = gateway
                .routes
                .find_with_alternatives(&request.parts(), &mut ());
            let visited: Vec<&str> = winner
                .into_iter()
                .chain(others.iter().map(|other| &other.route))
                .map(|route| route.id.as_str())
                .collect();
            prop_assert_eq!(visited, expected, "{}", &text);
        }
    }
}
