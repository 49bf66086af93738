//! Tests that the checks notice when requests for an API operation lose its access restrictions,
//! whichever route would serve them.

use super::document;
use config::GatewayConfig;
use config_reader::{Assembler, LoadResult, diff, opened_by_change};

const START: &str =
    "[auth.keys]\ntype = 'api_key'\n[service.shop]\nendpoints = ['http://10.0.0.1']\n";
const API: &str = r#"{"openapi": "3.0.0", "info": {"title": "shop", "version": "1"}, "paths": {
    "/shop/items": {"get": {"operationId": "items"}},
    "/shop/export/{id}": {"get": {"operationId": "export"}},
    "/shop/export/sample": {"get": {"operationId": "sample"}}}}"#;
const GUARDED: &str = "id = 'shop'\nopenapi = 'api.json'\noperations.export.auth = 'keys'";

fn route(matched: &str, keys: &str) -> String {
    let auth = if keys.contains("\nauth") {
        ""
    } else {
        "auth = 'none'\n"
    };
    format!("[[route]]\nmatch = '{matched}'\nservice = 'shop'\ncors = 'none'\n{auth}{keys}\n")
}

fn check(routes: &str) -> LoadResult {
    Assembler::default().check_documents(&[document(
        "main",
        &[("a.toml", &format!("{START}{routes}")), ("api.json", API)],
    )])
}

#[track_caller]
fn checked(routes: &str) -> GatewayConfig {
    let loaded = check(routes);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

#[test]
fn a_change_that_opens_requests_of_an_operation_is_found_however_it_is_made() {
    let guarded = route("/shop/**", GUARDED);
    let all = route("/**", "id = 'all'");
    let with_open_items = |id: &str| {
        route(
            "/shop/**",
            &format!(
                "id = '{id}'\nauth = 'keys'\nopenapi = 'api.json'\noperations.items.auth = 'none'"
            ),
        )
    };

    for (before, after, opens) in [
        (guarded.clone() + &all, all.clone(), true),
        (
            guarded.clone() + &all,
            route("/shop/items", "id = 'shop'") + &all,
            true,
        ),
        (
            guarded.clone(),
            route("/shop/**", "id = 'store'\nopenapi = 'api.json'"),
            true,
        ),
        (
            route("/shop/**", "id = 'a'\nauth = 'keys'"),
            with_open_items("b"),
            true,
        ),
        (
            guarded.clone(),
            guarded.replace("'shop'\nopenapi", "'store'\nopenapi"),
            false,
        ),
        (with_open_items("a"), with_open_items("b"), false),
        (
            guarded.clone(),
            guarded.clone() + "max_body = '2MiB'\n",
            false,
        ),
        (guarded.clone(), guarded.clone() + &all, false),
        (
            guarded.clone(),
            guarded.clone() + &route("/shop/items", ""),
            false,
        ),
        (
            guarded.clone(),
            guarded.clone() + &route("/shop/export/sample", ""),
            false,
        ),
        (
            guarded.clone(),
            guarded.clone() + &route("POST /shop/export/7", ""),
            false,
        ),
        (
            guarded.clone(),
            guarded.clone() + &route("/shop/export/7", "\nauth = 'keys'"),
            false,
        ),
    ] {
        let opened = opened_by_change(&checked(&before), &checked(&after));
        assert_eq!(
            !opened.is_empty(),
            opens,
            "{before}becomes\n{after}{opened:?}"
        );
    }
}

#[test]
fn check_refuses_a_route_that_takes_requests_from_an_operation_with_rules_of_its_own() {
    let refuses = |keys: &str, matched: &str| {
        let routes = route(
            "/shop/**",
            &format!("openapi = 'api.json'\noperations.export = {keys}"),
        ) + &route(matched, "");
        check(&routes)
            .problems
            .iter()
            .any(|problem| problem.code == "E2045")
    };

    assert!(
        refuses("{ auth = 'keys' }", "/shop/export/**")
            && refuses("{ auth = 'keys' }", "/shop/export/7")
            && refuses("{ auth = 'keys' }", "a.test/**")
            && refuses("{ limit = '1/s per route' }", "GET /shop/export/7")
    );
    assert!(
        !refuses("{ auth = 'keys' }", "/shop/items")
            && !refuses("{ auth = 'keys' }", "/**")
            && !refuses("{ cost = 2 }", "/shop/export/7")
    );
}

#[test]
fn each_policy_of_an_operation_is_a_change_of_its_route() {
    let with = |keys: &str| {
        checked(&route(
            "/shop/**",
            &format!("{GUARDED}\noperations.items = {{ compress = false, {keys} }}"),
        ))
    };

    let plain = with("cost = 1");
    for keys in [
        "allow = ['10.0.0.0/8']",
        "deny = ['10.0.0.0/8']",
        "request.set.x-a = 'b'",
        "response.json.remove = 'a'",
        "max_body = '5MiB'",
        "deadlines.total = '1s'",
        "retry.max = 0",
        "cache = true",
        "purge = 'a'",
        "importance = 'low'",
        "websocket = false",
    ] {
        assert_eq!(diff(&plain, &with(keys)).to_string(), "routes ~1", "{keys}");
    }

    let moved = check(&route(
        "/shop/**",
        "openapi = 'api.json'\noperations.items.request.path = '/a'",
    ));
    assert!(
        moved.gateway.is_none()
            && moved.problems.iter().any(|problem| problem
                .message
                .contains("cannot rewrite the path or method"))
    );
}

#[test]
fn check_names_settings_that_do_not_do_what_they_seem_to() {
    for (keys, expected) in [
        (r"path_regex = '/[\w-]{1,64}/\w{1,255}'", None),
        ("path_regex = '^/api/(.*)'", None),
        (
            "path_regex = '^/(v1|api)'",
            Some("looks like a prefix pattern"),
        ),
        (
            "cache = true\nresponse.set.Cache-Control = 'no-store'",
            Some("only affects callers"),
        ),
        ("request.query.remove = ['*_id']", Some("only at the end")),
        (
            "openapi = { file = 'api.json', formats.emial = 'none' }",
            Some("did you mean `email`"),
        ),
    ] {
        let said = format!("{:?}", check(&route("/**", keys)).problems);
        assert!(
            expected.map_or(
                !said.contains("path_regex") && !said.contains("regular"),
                |text| said.contains(text)
            ),
            "{keys}: {said}"
        );
    }
}

#[test]
fn a_field_of_an_openapi_document_is_understood_or_an_error() {
    let document_with = |marked: usize, field: &str| {
        let text = "{openapi: 3.1.0, paths: {/a: {post: {parameters: [{name: n, in: query, #}], \
                    requestBody: {content: {application/json: {schema: {type: object, #}, #}}, #}, \
                    #}, #}}, #}";
        let parts = text.split('#').enumerate();
        let api: String = parts
            .map(|(at, part)| part.to_string() + if at == marked { field } else { "" })
            .collect();

        let routes = START.to_string() + &route("/**", "openapi = 'api.yaml'");
        let files = [("a.toml", &*routes), ("api.yaml", &*api)];
        let loaded = Assembler::default().check_documents(&[document("main", &files)]);
        loaded.gateway.is_some()
    };

    let in_schema = 1;
    for level in 0..7 {
        assert_eq!(document_with(level, "madeUp: 1"), level == in_schema);
        assert!(document_with(level, "x-made-up: 1") && document_with(level, "madeUp: {}"));
    }

    assert!(document_with(0, "required: true"));
    for (level, wrong) in [
        (0, "required: yes"),
        (3, "required: 'true'"),
        (in_schema, "maxProperties: '5'"),
    ] {
        assert!(!document_with(level, wrong), "{wrong}");
    }
}
