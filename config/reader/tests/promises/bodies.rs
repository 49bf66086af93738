//! Tests the checks of JSON edits, templates, schemas and OpenAPI documents, and how their files
//! are packed into a configuration document.

use super::{BASE, Files, shorts};
use config::{Document, GatewayConfig};
use config_reader::{Assembler, LoadResult, diff, opened_routes, pack_document};
use std::path::Path;

const API: &str = "openapi: 3.1.0\nservers: [{url: /v1}]\n\
                   paths:\n  /a: {get: {operationId: showA}}\n  /b: {post: {requestBody: {$ref: \
                   'parts/b.yaml'}}}";
const PART: &str = "content: {application/json: {schema: {$ref: '../c.json'}}}";

/// Loads the base configuration plus a route with the match `matched` and the settings `keys`,
/// which begin at line 18 of the file.
fn load(matched: &str, keys: &str, files: &[(&str, &str)]) -> LoadResult {
    let text = format!("{BASE}[[route]]\nmatch = '{matched}'\n{keys}\nservice = 'hello'\nid = 'r'");
    Files::new(
        &[
            &[
                ("shoal.toml", &*text),
                ("api.yaml", API),
                ("parts/b.yaml", PART),
                ("c.json", "{}"),
            ],
            files,
        ]
        .concat(),
    )
    .load("shoal.toml")
}

#[track_caller]
fn check(keys: &str, file: &str, expected: &[&str]) {
    let loaded = load("/v1/{id}", keys, &[("f", file)]);
    assert_eq!(shorts(&loaded), expected, "{:?}", loaded.problems);
}

#[test]
fn a_path_that_cannot_do_what_its_key_does_is_an_error() {
    check(
        "request.json.remove = 'items[0].a'",
        "",
        &["shoal.toml:18:29 E1207"],
    );
    check(
        "request.json = { keep = '**.a', wrap = 'a[].b' }",
        "",
        &["shoal.toml:18:25 E1207", "shoal.toml:18:40 E1207"],
    );
    check(
        "response.json.rename = { 'a[].b' = '.b' }",
        "",
        &["shoal.toml:18:36 E1207"],
    );
    check(
        "response.json.rename = { a = 'b', b = 'a' }",
        "",
        &["shoal.toml:18:35 E2023"],
    );
    check(
        "request.json.set.a = '{clinet}'",
        "",
        &["shoal.toml:18:23 E1211"],
    );
    check("request.json = {}", "", &["shoal.toml:18:16 W4006"]);
}

#[test]
fn a_mistake_in_a_template_is_found_at_its_place() {
    let keys = "request.body.template = 'f'";
    check(
        keys,
        "{\"a\": {{ path.id }},\r\n \"{{ body.b }}\": \"{{ {'a': {'b': 1}} | length }} | text\"{# \
         c | d #}}",
        &[],
    );
    check(keys, "{\n  {% for a in body %}", &["f:2:20 E3012"]);
    check(
        keys,
        "[{{ body.boyd }},\n {{ boyd.a }}, {{ path.other }}, {{ status }}]",
        &["f:2:5 E3012", "f:2:19 E3012", "f:2:37 E3012"],
    );
    check(
        keys,
        "{{ body | safe if body is big }}",
        &["f:1:11 E3012", "f:1:27 E3012"],
    );
    check(
        keys,
        "{{ body.a.upper() ~ headers['X-A'] ~ headers['x-a'] ~ '.b()' }}",
        &["f:1:11 E3012", "f:1:30 E3012"],
    );
    check(keys, "{\"a\": {{ body.a }},\n}", &["f:2:1 E3012"]);
    check(keys, &format!("{{{{ [{}] }}}}", "1,".repeat(5_000)), &[]);
    let sum = format!("{{{{ {}1 }}}}", "1+".repeat(50_000));
    check(keys, &sum, &["f:1:1004 E3012"]);
    let branches = format!(
        "{{% if 0 %}}{}{{% endif %}}",
        "\n{% elif 0 %}".repeat(5_000)
    );
    check(keys, &branches, &["f:1002:4 E3012"]);
    let wrapped = |value: &str, times| {
        "{% set a = 1 %}".to_owned() + &format!("\n{{% set a = {value} %}}").repeat(times)
    };
    let in_macro = |body: String| format!("{{% macro m() %}}{body}{{% endmacro %}}");
    check(keys, &wrapped("[[a], 1]", 2_500), &[]);
    check(keys, &wrapped("[[a], 1]", 2_501), &["f:2502:21 E3012"]);
    check(keys, &in_macro(wrapped("a,", 251)), &["f:252:15 E3012"]);
    check(keys, &in_macro(wrapped("a ~ (query.a | trim)", 500)), &[]);
    check(
        "request.body = { template = 'f', content_type = 'text/html' }",
        "",
        &["shoal.toml:18:49 E3012"],
    );
}

#[test]
fn a_schema_or_document_that_cannot_be_used_is_an_error_and_nothing_is_fetched() {
    check(
        "validate = 'f'",
        "{\"type\": \"object\",\n}",
        &["f:2:1 E3011"],
    );

    for schema in [
        "type: thing",
        "$ref: https://schemas.example/a.json",
        "$ref: missing.json",
        "pattern: (?=a)",
        API,
    ] {
        check("validate = 'f'", schema, &["shoal.toml:18:12 E3011"]);
    }

    for document in [
        "swagger: '2.0'",
        "type: object",
        "openapi: 3.0.0\npaths: {}",
    ] {
        check("openapi = 'f'", document, &["shoal.toml:18:11 E3011"]);
    }
}

#[test]
fn a_schema_may_refer_to_itself_only_for_a_part_of_the_value() {
    let hop = |n: usize| format!("d{n}: {{$ref: '#/$defs/d{}'}}, ", n + 1);
    let chain: String = (0..2_000).map(hop).collect();
    let chain = format!("{{$ref: '#/$defs/d0', $defs: {{{chain} d2000: true}}}}");

    for (schema, refusal) in [
        ("items: {$ref: '#'}", None),
        ("{$dynamicAnchor: a, items: {$dynamicRef: '#a'}}", None),
        ("$ref: '#'", Some("at #: the schema refers back")),
        (
            "items: {if: {not: {$ref: '#/items', unevaluatedProperties: false}}}",
            Some("at #/items: the schema refers back"),
        ),
        ("anyOf: [{$ref: g}, {type: string}]", Some("refers back")),
        (
            "{$ref: h, $defs: {a: {$dynamicAnchor: a, not: {$ref: h}}}}",
            Some("refers back"),
        ),
        (
            "{allOf: [{$ref: '#/$defs/a'}, {$ref: '#/$defs/a'}], unevaluatedProperties: false, \
             $defs: {a: {patternProperties: {a: {$ref: '#'}}}}}",
            Some("would take too long"),
        ),
        (&chain, Some("more than 2000 schemas in a row")),
    ] {
        let dynamic = "{$dynamicRef: '#a', $defs: {a: {$dynamicAnchor: a}}}";
        let files = [("f", schema), ("g", "not: {$ref: f}"), ("h", dynamic)];
        let problems = load("/", "validate = 'f'", &files).problems;
        match (&problems[..], refusal) {
            ([], None) => {}
            ([only], Some(part)) if only.code == "E3011" && only.message.contains(part) => {}
            _ => panic!("{schema}: {problems:?}"),
        }
    }
}

#[test]
fn a_type_of_a_document_may_list_the_subtypes_that_extend_it() {
    let document = |more: &str| {
        format!(
            "openapi: 3.1.0\npaths: {{/v1/a: {{post: {{requestBody: {{content: \
             {{application/json: {{schema: {{$ref: '#/x-pet'}}}}}}}}}}}}}}\n\
             x-pet: {{oneOf: [{{$ref: '#/x-cat'}}]}}\nx-cat: {{allOf: [{{$ref: '#/x-pet'}}]{more}}}"
        )
    };

    check("openapi = 'f'", &document(""), &[]);
    let closed = document(", unevaluatedProperties: false");
    check("openapi = 'f'", &closed, &["shoal.toml:18:11 E3011"]);
}

#[test]
fn what_cannot_be_checked_costs_its_operation_a_warning() {
    let body = |content: &str| format!("{{post: {{requestBody: {{content: {content}}}}}}}");
    let (unchecked, form) = (
        body("{application/json: {schema: {pattern: '('}}}"),
        body("{multipart/form-data: {}}"),
    );
    check(
        "openapi = 'f'",
        &format!("openapi: 3.0.1\npaths: {{/v1/a: {unchecked}, /v1/b: {form}, /v1/c: {form}}}"),
        &["shoal.toml:18:11 W4025", "shoal.toml:18:11 W4026"],
    );
}

#[test]
fn a_reference_of_a_request_without_a_target_is_an_error() {
    for operation in [
        "{requestBody: {content: {application/json: {schema: {$ref: '#/Ordre'}}}}}",
        "{requestBody: {content: {application/json: {schema: {$ref: 'https://a.example/b'}}}}}",
        "{requestBody: {content: {application/json: {schema: {$ref: '#/Outer'}}}}}",
        "{requestBody: {$ref: '#/Loop'}}",
        "{parameters: [{$ref: 'missing.yaml'}]}",
    ] {
        let document = format!(
            "openapi: 3.1.0\npaths: {{/v1/a: {{post: {operation}}}}}\n\
             Outer: {{items: {{$ref: '#/Inner'}}}}\nLoop: {{$ref: '#/Loop'}}"
        );
        check("openapi = 'f'", &document, &["shoal.toml:18:11 E3011"]);
    }

    let of_response = "openapi: 3.1.0\npaths: {/v1/a: {get: {responses: {200: {$ref: '#/No'}}}}}";
    check("openapi = 'f'", of_response, &[]);
}

#[test]
fn the_paths_of_a_document_begin_where_the_route_reaches_them() {
    for (matched, keys, expected) in [
        ("/**", "", &["/v1/a", "/v1/b"][..]),
        ("GET /v1/**", "", &["/v1/a"]),
        ("/b", "", &["/b"]),
        (
            "/shop/**",
            "request.strip_prefix = '/shop'",
            &["/shop/v1/a", "/shop/v1/b"],
        ),
        ("/api/v2/**", "", &["/api/v2/a", "/api/v2/b"]),
    ] {
        let gateway = load(matched, &format!("openapi = 'api.yaml'\n{keys}"), &[])
            .gateway
            .expect("it has no errors");
        let routes = gateway.routes.get("r").expect("the route").inner_routes();
        assert_eq!(
            routes
                .filter_map(|route| Some(route.operation.as_ref()?.path()))
                .collect::<Vec<_>>(),
            expected,
            "{matched}"
        );
    }

    let of_service = "request.strip_prefix = '/v1'\nservice = 'b'\n[service.b]\n\
                      endpoints = ['http://b']\nopenapi = 'api.yaml'\n[[route]]\nmatch = '/c'";
    let gateway = load("/v1/**", &format!("id = 'stripping'\n{of_service}"), &[])
        .gateway
        .expect("it has no errors");
    let operations = gateway
        .routes
        .get("stripping")
        .and_then(|route| route.operations.as_ref())
        .expect("its operations");

    assert_eq!(
        operations.document.below_base("/a"),
        Some("/a"),
        "the service gets no /v1"
    );
    assert_eq!(
        shorts(&load("/c", "openapi = 'api.yaml'", &[])),
        ["shoal.toml:18:11 E2006"]
    );
    assert_eq!(
        shorts(&load(
            "/**",
            "operations.showB.cost = 1\nopenapi = 'api.yaml'",
            &[]
        )),
        ["shoal.toml:18:12 E2006"]
    );
}

#[test]
fn a_change_of_a_file_or_of_an_operation_is_a_change_of_the_route() {
    let with = |settings: &str, schema: &str| -> GatewayConfig {
        let files = [
            ("c.json", schema),
            ("auth.toml", "auth.keys.type = 'api_key'"),
        ];
        let text = format!(
            "include = ['auth.toml']\n{BASE}[[route]]\nid = 'r'\nmatch = '/**'\nservice = 'hello'\n\
             openapi = 'api.yaml'\n{settings}"
        );

        let loaded = Files::new(
            &[
                &[
                    ("shoal.toml", &*text),
                    ("api.yaml", API),
                    ("parts/b.yaml", PART),
                ],
                &files[..],
            ]
            .concat(),
        )
        .load("shoal.toml");
        assert!(loaded.files.contains(&"c.json".into()), "it is watched");

        loaded.gateway.expect("it has no errors")
    };

    assert_eq!(
        with("", "{}").body_files.len(),
        3,
        "they are saved with the last good configuration"
    );

    let (plain, opened) = (with("", "{}"), with("operations.showA.auth = 'none'", "{}"));
    assert!(diff(&plain, &with("", "{}")).is_empty() && !diff(&plain, &opened).is_empty());
    assert_ne!(plain.revision, with("", "{\"type\":\"object\"}").revision);
    assert_eq!(
        (
            opened_routes(&plain, &opened),
            opened_routes(&opened, &plain)
        ),
        (vec!["r:showA".into()], vec![])
    );
}

#[test]
fn referenced_files_travel_in_a_document_and_cannot_name_those_of_the_node() {
    let main = "service.a = { endpoints = ['http://a'], openapi = 'api.yaml' }\n[[route]]\n\
                match = '/**'\nservice = 'a'\nrequest.body.template = 't.j2'";
    let assemble = |schema: &str| {
        let files = Files::new(&[
            ("a/main.toml", main),
            ("a/api.yaml", API),
            ("a/parts/b.yaml", PART),
            ("a/c.json", schema),
            ("a/t.j2", "{}"),
        ]);
        let content = pack_document(Path::new("a/main.toml"), &files)
            .expect("a document")
            .content;
        assert_eq!(content.files.len(), 5);

        let node = Files::new(&[
            ("/etc/shoal.toml", super::allowances::OWN),
            ("/etc/secret.json", "{}"),
        ]);
        Assembler::default().assemble(
            Path::new("/etc/shoal.toml"),
            &node,
            &[Document {
                name: "main".into(),
                content: content.into(),
            }],
        )
    };

    assert!(assemble("{}").gateway.is_some());
    assert_eq!(
        super::allowances::errors(&assemble("{\"$ref\":\"gone.json\"}")),
        ["E3011"]
    );
    assert_eq!(
        super::allowances::errors(&assemble("{\"$ref\":\"/etc/secret.json\"}")),
        ["E3021"]
    );
}
