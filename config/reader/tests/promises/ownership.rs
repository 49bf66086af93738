//! Tests that an operator who may edit only some configuration documents cannot take over requests
//! or use definitions of the others.

use crate::inputs::input_size;
use config::{GatewayConfig, ListenerName, RoutingRequest};
use config_reader::{Assembler, ownership_violations};
use http::{HeaderMap, HeaderValue, Method};
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use std::cell::Cell;

fn is_own(document: &str) -> bool {
    document.ends_with("own")
}

/// Builds a configuration from documents, each given as its name and its TOML. Returns `None` if
/// they have an error.
fn checked(documents: &[(&str, &str)]) -> Option<GatewayConfig> {
    let document = |(name, text): &(&str, &str)| {
        crate::document(name, &[("a.toml", &format!("version = 1\n{text}"))])
    };
    let mut documents: Vec<_> = documents.iter().map(document).collect();
    documents.sort_by_key(|document| document.name.clone());
    Assembler::default().check_documents(&documents).gateway
}

/// Routes, each written as `MATCH|further lines`. Their ids begin with `prefix`.
fn routes(prefix: &str, routes: &[impl AsRef<str>]) -> String {
    let route = |(number, route): (usize, &str)| {
        let (matched, lines) = route.split_once('|').unwrap_or((route, ""));
        format!(
            "[[route]]\nid = \"{prefix}{number}\"\nmatch = \"{matched}\"\nrespond = {{}}\n{lines}\n"
        )
    };

    routes
        .iter()
        .map(AsRef::as_ref)
        .enumerate()
        .map(route)
        .collect()
}

/// Returns the ways in which changing the document `own` from `before` to `after` intrudes on the
/// document `main`.
#[track_caller]
fn taken(main: &str, before: &str, after: &str) -> Vec<String> {
    let with = |own| checked(&[("main", main), ("own", own)]).expect("no error");
    ownership_violations(&with(before), &with(after), &is_own)
}

#[track_caller]
fn check(other: &str, before: &[&str], after: &[&str], is_refused: bool) {
    let found = taken(
        &routes("m", &[other]),
        &routes("o", before),
        &routes("o", after),
    );
    assert_eq!(
        !found.is_empty(),
        is_refused,
        "{other} {before:?} {after:?}: {found:?}"
    );
}

#[test]
fn a_more_specific_route_takes_nothing_from_another_document() {
    check("/pay/**", &[], &["shop.example/**"], true);
    check("*.example/pay", &[], &["shop.example/pay"], true);
    check("*.example/pay", &[], &["*.eu.example/**"], true);
    check("/pay/**", &[], &["/pay/cards"], true);
    check("/pay/{id}", &[], &["/pay/7"], true);
    check("/pay*", &[], &["/payroll*"], true);
    check("/pay*", &[], &["/pa*", "/page"], false);
    check("/**", &["/a*"], &["/a*", "/b/**"], true);
    check("/**", &["/a*"], &["/a*", "/ab/**"], false);
    check("pay.*/**", &[], &["*.example/**"], true);
    check("pay.*/**", &[], &["pay.example/a"], true);
    check("/{tenant}/pay", &[], &["/orders/**"], true);
    check("/pay", &[], &["POST /pay"], true);
    check("/pay", &[], &["/pay|headers = { x = \"1\" }"], true);
    check("/pay", &[], &["/pay|query = { x = \"1\" }"], true);
    check("GET,PUT /pay", &[], &["GET /pay|priority = 1"], true);
    check(
        "/pay",
        &[],
        &["/pay|priority = 1\nlisten = [\"inner\"]"],
        true,
    );

    check(
        "/pay/**",
        &[],
        &["/pay/**|path_regex = \"/pay/[0-9]+\""],
        true,
    );

    check("GET /pay", &[], &["HEAD /pay"], true);
    assert_eq!(
        taken(
            &routes("m", &["/pay/**"]),
            "",
            &routes("o", &["/pay/cards"])
        ),
        [
            "route `o0` (/pay/cards) would take over requests from route `m0` (/pay/**) in \
             document `main`"
        ]
    );
}

#[test]
fn requests_that_no_other_document_serves_are_free() {
    check("/pay/**", &[], &["/orders/**", "/**"], false);
    check(
        "pay.example/**",
        &[],
        &["shop.example/**", "*.example/pay", "/pay"],
        false,
    );
    check("GET /pay", &[], &["POST /pay"], false);
    check("/pay/{id}", &[], &["/pay/", "/pay/7/items"], false);
    check(
        "/pay|listen = [\"outer\"]",
        &[],
        &["GET /pay|listen = [\"inner\"]"],
        false,
    );

    check(
        "/pay/**|path_regex = \"/pay/[0-9]+\"",
        &[],
        &["/pay/cards"],
        false,
    );
}

#[test]
fn what_a_document_has_served_stays_its_own() {
    check(
        "/**",
        &["/orders/**"],
        &[
            "/orders/**",
            "GET /orders/{id}|headers = { x = \"1\" }",
            "shop.example/orders/new",
        ],
        false,
    );

    check("/**", &["/orders/**"], &["/orders/{id}"], false);
    check(
        "/**",
        &["GET /orders", "POST /orders"],
        &["GET,POST /orders"],
        false,
    );
    check("/**", &["GET /orders"], &["/orders"], true);
    check("/**", &["/orders/{id}"], &["/orders/**"], true);
    check(
        "/orders/refunds/**",
        &["/orders/**"],
        &["/orders/**", "/orders/refunds/all"],
        true,
    );

    check(
        "/orders/refunds/**",
        &["/orders/**"],
        &["shop.example/orders/**"],
        true,
    );
}

#[test]
fn services_and_limits_of_others_are_named_only_as_before() {
    let main = "[service.pay]\nendpoints = [\"http://pay\"]\n[limit.pay]\nrate = \"1/s\"\n\
                [limit.all]\nrate = \"9/s\"\n[defaults]\nlimit = [\"all\"]";

    let service =
        |path: &str| format!("[[route]]\nid = \"o\"\nmatch = \"{path}\"\nservice = \"pay\"\n");
    assert_eq!(
        taken(main, "", &service("/a")),
        ["route `o` (/a) references service `pay`, which belongs to document `main`"]
    );
    assert_eq!(taken(main, &service("/a"), &service("/b")), [""; 0]);
    assert_eq!(
        taken(main, "", &routes("o", &["/a|limit = [\"pay\"]"])),
        ["route `o0` (/a) references limit `pay`, which belongs to document `main`"]
    );
    assert_eq!(
        taken(main, "", &routes("o", &["/a"])),
        [""; 0],
        "the limit of [defaults] is for all routes"
    );

    let fallback = "[service.own]\nendpoints = ['http://own']\n[[route]]\nid = 'o'\nmatch = '/a'\n\
                    service = 'own'\nfallback = 'pay'";
    assert_eq!(
        taken(main, "", fallback),
        ["route `o` (/a) references service `pay`, which belongs to document `main`"]
    );

    let api = "[api.pay]\nfrom = [\"header:version\"]\n[api.pay.versions.v1]\nservice = \"pay\"\n";
    assert_eq!(
        taken(main, "", api),
        ["api `pay` references service `pay`, which belongs to document `main`"]
    );
    assert_eq!(
        taken(
            &format!("{main}\n{api}"),
            "",
            "[[route]]\nmatch = \"/a\"\napi = \"pay\""
        )
        .len(),
        1
    );
}

#[test]
fn ten_thousand_routes_stay_within_the_bound_on_comparisons() {
    let many = |pattern: &str| {
        (0..5_000)
            .map(|number| pattern.replace('#', &number.to_string()))
            .collect::<Vec<_>>()
    };

    let main = routes("m", &[many("/m#/{id}"), vec!["/**".to_string()]].concat());
    assert_eq!(
        taken(
            &main,
            &routes("o", &many("/o#/**")),
            &routes("o", &many("GET /o#/{id}"))
        ),
        [""; 0]
    );
}

fn any_route() -> impl Strategy<Value = String> {
    let method = select(&["", "", "", "GET ", "HEAD ", "GET,POST "][..]);
    let host = select(&["", "", "", "a.x", "*.x", "*.a.x"][..]);
    let path = select(
        &[
            "/**", "/a/**", "/a/**", "/a", "/a/", "/b", "/{p}", "/a/b", "/a/{q}", "/{p}/b",
            "/{p}/**",
        ][..],
    );

    let condition = select(
        &[
            "",
            "",
            "",
            "headers = { h = \"1\" }",
            "headers = { h = \"2\" }",
            "headers = { h = { present = true } }",
            "headers = { h = { present = false } }",
            "query = { q = { regex = \"1|2\" } }",
            "query = { q = \"1\" }",
            "path_regex = \"/a.*\"",
        ][..],
    );

    let listen = select(
        &[
            "",
            "",
            "",
            "listen = [\"one\"]",
            "listen = [\"one\", \"two\"]",
        ][..],
    );

    (method, host, path, condition, listen, 0..4).prop_map(
        |(method, host, path, condition, listen, priority)| {
            format!("{method}{host}{path}|{condition}\n{listen}\npriority = {priority}")
        },
    )
}

/// Whether some request goes from a route of another document to one of the operator's.
fn is_a_request_taken(old: &GatewayConfig, new: &GatewayConfig) -> bool {
    let with = |values: &[&'static str]| {
        values
            .iter()
            .map(|value| {
                (
                    "h".parse().expect("a name"),
                    HeaderValue::from_static(value),
                )
            })
            .collect()
    };

    let headers: [HeaderMap; 4] = [with(&[]), with(&["1"]), with(&["2"]), with(&["1", "2"])];
    let listeners = [
        ("one", false),
        ("one", true),
        ("two", false),
        ("three", false),
    ]
    .map(|(name, only)| (ListenerName::new(name), only));

    let is_taken = |request: RoutingRequest<'_>| {
        let owner = |gateway: &GatewayConfig| {
            Some(is_own(
                gateway.routes.find(&request, &mut ())?.place.document()?,
            ))
        };
        owner(old) == Some(false) && owner(new) == Some(true)
    };

    let targets = ["a.x", "b.x", "b.a.x", "y"].into_iter().flat_map(|host| {
        [
            "/", "/a", "/a/", "/b", "/c", "/a/b", "/a/c", "/c/b", "/c/c", "/a/b/c",
        ]
        .map(|path| (host, path))
    });
    let mut targets =
        targets.flat_map(|(host, path)| ["", "q=1", "q=2"].map(|query| (host, path, query)));

    targets.any(|(host, path, query)| {
        [Method::GET, Method::HEAD, Method::POST, Method::PUT]
            .iter()
            .any(|method| {
                listeners.iter().any(|(listener, only)| {
                    let request = |headers| RoutingRequest {
                        listener,
                        method,
                        host,
                        path,
                        query,
                        headers,
                        https: false,
                        explicit_listener_only: *only,
                    };

                    headers.iter().map(request).any(is_taken)
                })
            })
    })
}

#[test]
fn no_change_that_passes_takes_a_request_in_the_routing_table() {
    let some = |most| prop::collection::vec(any_route(), 0..most);

    // One of the operator's documents comes before `main`, and one after it.
    let changes = (
        prop::collection::vec(any_route(), 1..4),
        some(4),
        some(3),
        any::<[bool; 2]>(),
    );

    let cases = input_size(60, 600);
    let config = Config {
        cases,
        failure_persistence: None,
        ..Config::default()
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &[47; 32]));

    let [passed, refused, refused_in_doubt] = [0; 3].map(Cell::new);
    let outcome = runner.run(&changes, |(main, kept, added, is_first)| {
        let with = |is_first: bool, own: &[String]| {
            checked(&[
                ("main", &routes("m", &main)),
                (if is_first { "a-own" } else { "own" }, &routes("o", own)),
            ])
        };

        let (Some(old), Some(new)) = (
            with(is_first[0], &kept),
            with(is_first[1], &[kept.clone(), added].concat()),
        ) else {
            return Ok(());
        };

        let is_refused = !ownership_violations(&old, &new, &is_own).is_empty();
        let is_taken = is_a_request_taken(&old, &new);
        prop_assert!(is_refused || !is_taken);

        let count = if is_taken {
            &refused
        } else if is_refused {
            &refused_in_doubt
        } else {
            &passed
        };

        count.set(count.get() + 1);
        Ok(())
    });
    outcome.expect("no request is taken");

    let counts = [passed.get(), refused.get(), refused_in_doubt.get()];
    assert!(
        counts[0] > cases / 5 && counts[1] > cases / 5 && counts[2] < counts[1] / 4,
        "passed, refused, refused in doubt: {counts:?}"
    );
}

#[test]
fn a_domain_of_envoy_in_which_others_have_limits_is_theirs() {
    let limit = |name: &str, rate: &str, domain: &str, entry: &str| {
        format!(
            "[limit.{name}]\nrate = '{rate}'\n\
             envoy = {{ domain = '{domain}', descriptor = '{entry}' }}\n"
        )
    };

    let main = limit("all", "5/s", "shop", "user");
    let own = limit("ann", "5/s", "shop", "user=ann");
    assert_eq!(
        taken(&main, "", &own),
        ["limit `ann` matches descriptors in domain `shop`, which belongs to document `main`"]
    );
    assert_eq!(
        taken(&main, &own, &limit("ann", "5/s", "shop", "user=*")).len(),
        1
    );
    assert!(taken(&main, &own, &limit("ann", "9/s", "shop", "user=ann")).is_empty());
    assert!(taken(&main, &own, &limit("ann", "5/s", "blog", "user")).is_empty());
}

#[test]
fn an_undo_takes_back_only_what_no_newer_route_of_another_document_has_got() {
    let with = |main: &[&str], own: &[&str]| {
        checked(&[("main", &routes("m", main)), ("own", &routes("o", own))]).expect("no error")
    };

    let earlier = with(&["/**"], &["/orders/**"]);
    for (main, is_refused) in [
        (&["/**"][..], false),
        (&["/**", "/carts/**"], false),
        (&["/**", "/{any}/new"], true),
    ] {
        let old = with(main, &[]);
        let new = with(main, &["/orders/**"]);
        assert!(!ownership_violations(&old, &new, &is_own).is_empty());
        assert_eq!(
            !config_reader::ownership_violations_of_undo(&old, &new, Some(&earlier), &is_own)
                .is_empty(),
            is_refused,
            "{main:?}"
        );
    }
}

#[test]
fn a_new_route_does_not_get_the_id_of_an_older_one() {
    let route = |keys: &str| format!("[[route]]\nrespond = {{}}\n{keys}\n");
    let older = route("match = '/a/b'");
    let same_id = route("match = '/a-b'");
    let taken = |first: &str, last: &str| {
        let with = |first: &str, last: &str| {
            checked(&[("a", first), ("m", &older), ("z", last)]).expect("no error")
        };
        config_reader::taken_ids(&with("", ""), &with(first, last))
            .iter()
            .map(|it| it.place.document().map(String::from))
            .collect::<Vec<_>>()
    };

    assert_eq!(taken(&same_id, ""), [Some("a".into())]);
    assert_eq!(
        taken("", &route("id = 'a-b'\nmatch = '/other'")),
        [Some("z".into())]
    );
    assert_eq!(taken("", &same_id), [], "the new one gets a number");
}

#[test]
fn a_pattern_of_names_has_only_those_of_its_own_document() {
    let limit = |name: &str| format!("[limit.{name}]\nrate = \"1/s\"\n");
    let main = limit("team-a") + &limit("team-b") + &routes("m", &["/pay|limit = \"team-*\""]);
    let gateway = checked(&[("main", &main), ("own", &limit("team-c"))]).expect("no error");
    let names: Vec<&str> = gateway
        .routes
        .get("m0")
        .expect("the route")
        .limits
        .iter()
        .map(|it| it.name.as_str())
        .collect();
    assert_eq!(names, ["team-a", "team-b"]);
}
