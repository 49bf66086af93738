//! Tests which headers a route is recorded as reading or changing.

use crate::Files;
use config::{GatewayConfig, Route};
use http::HeaderName;
use std::{fs, path::Path};

const TO_A: &str = "service = \"a\"\n";

/// A configuration with further lines for the service `a` and the route `it`, in which `NAME`
/// stands for `x-tenant`. The routes before and after `it` name nothing.
fn gateway(service: &str, route: &str) -> GatewayConfig {
    let plain = |id: &str| {
        format!(
            "[[route]]\nid = \"{id}\"\nmatch = \"/{id}\"\nservice = \"plain\"\nauth = \"none\"\n"
        )
    };

    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:1\"\n[service.plain]\n\
         endpoints = [\"http://127.0.0.1:4\"]\n\
         [service.a]\nendpoints = [\"http://127.0.0.1:2\"]\n{service}\n{}[[route]]\nid = \"it\"\n\
         match = \"/**\"\n{route}\n{}",
        plain("before"),
        plain("after")
    );

    let loaded = Files::new(&[("shoal.toml", &text.replace("NAME", "X-Tenant"))])
        .env("SECRET", "a long secret")
        .load("shoal.toml");
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{text}: {:?}", loaded.problems))
}

fn route<'g>(gateway: &'g GatewayConfig, id: &str) -> &'g Route {
    gateway.routes.get(id).expect("the route is in the file")
}

fn names(route: &Route, name: &'static str) -> bool {
    route.names_header(&HeaderName::from_static(name))
}

#[test]
fn every_place_that_can_name_a_header_is_looked_at() {
    for (service, lines) in [
        ("", format!("{TO_A}headers = {{ NAME = \"https\" }}")),
        ("", format!("{TO_A}request.remove = [\"NAME\"]")),
        ("", format!("{TO_A}request.set = {{ NAME = \"a\" }}")),
        ("", format!("{TO_A}request.add = {{ NAME = \"a\" }}")),
        ("", format!("{TO_A}limit = [\"1/s per header:NAME\"]")),
        (
            "",
            format!("{TO_A}limit = [\"l\"]\n[limit.l]\nrate = \"1/s\"\nkey = \"header:NAME\""),
        ),
        (
            "",
            format!("{TO_A}[auth.k]\ntype = \"api_key\"\nheader = \"NAME\""),
        ),
        (
            "[service.b]\nendpoints = [\"http://127.0.0.1:3\"]",
            "split = [{ service = \"a\" }, { service = \"b\" }]\nsticky = \"header:NAME\""
                .to_string(),
        ),
        ("balance = { hash = \"header:NAME\" }", TO_A.to_string()),
        (
            "credentials = { type = \"header\", name = \"NAME\", value = { env = \"SECRET\" } }",
            TO_A.to_string(),
        ),
        (
            "",
            format!("api = \"o\"\n[api.o]\nfrom = \"header:NAME\"\n[api.o.versions.v1]\n{TO_A}"),
        ),
        (
            "",
            format!(
                "api = \"o\"\n[api.o]\nfrom = \"query:v\"\n[api.o.versions.v1]\n\
                 {TO_A}request.remove = [\"NAME\"]"
            ),
        ),
    ] {
        let gateway = gateway(service, &lines);
        let it = route(&gateway, "it");
        for route in it
            .versions
            .iter()
            .flat_map(|versions| &versions.routes)
            .map(|route| &**route)
            .chain([it])
        {
            assert!(
                names(route, "x-tenant") && !names(route, "x-request-id"),
                "{} with {service}\n{lines}",
                route.id
            );
        }

        assert!(
            !names(route(&gateway, "before"), "x-tenant")
                && !names(route(&gateway, "after"), "x-tenant"),
            "{service}\n{lines}"
        );
    }
}

#[test]
fn a_route_names_what_it_takes_from_the_defaults() {
    for defaults in [
        "request.remove = [\"NAME\"]",
        "limit = \"1/s per header:NAME\"",
        "auth = \"k\"\n[auth.k]\ntype = \"api_key\"\nheader = \"NAME\"",
    ] {
        let gateway = gateway(
            "",
            &format!(
                "api = \"o\"\n[api.o]\nfrom = \"query:v\"\n[api.o.versions.v1]\n{TO_A}[defaults]\n\
                 {defaults}"
            ),
        );

        let it = route(&gateway, "it");
        assert!(
            names(it, "x-tenant")
                && names(
                    &it.versions.as_ref().expect("it has an API").routes[0],
                    "x-tenant"
                ),
            "{defaults}"
        );
    }
}

#[test]
fn a_version_names_the_headers_of_its_route_and_of_its_own_service() {
    let versions = "[api.o]\nfrom = \"query:v\"\n[api.o.versions.v1]\nservice = \"plain\"\n\
                    [api.o.versions.v2]\nservice = \"a\"";
    let gateway = gateway(
        "balance = { hash = \"header:NAME\" }",
        &format!("api = \"o\"\nrequest.remove = [\"x-old\"]\n{versions}"),
    );

    let it = route(&gateway, "it");
    let versions = &it.versions.as_ref().expect("it has an API").routes;
    assert_eq!(
        [it, &versions[0], &versions[1]].map(|route| names(route, "x-tenant")),
        [true, false, true]
    );
    assert!(versions.iter().all(|route| names(route, "x-old")));
}

#[test]
fn a_provider_names_its_default_header_and_an_external_one_names_all() {
    let keys = gateway("", &format!("{TO_A}[auth.k]\ntype = \"api_key\""));
    assert!(names(route(&keys, "it"), "x-api-key"));

    let external = gateway(
        "",
        &format!("{TO_A}[auth.sso]\ntype = \"external\"\nurl = \"http://127.0.0.1:4180/auth\""),
    );
    assert!(
        names(route(&external, "it"), "x-request-id")
            && !names(route(&external, "after"), "x-request-id")
    );
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the test is about the source text"
)]
fn only_one_function_makes_a_header_name_from_a_text() {
    let mut paths = ["src", "../src", "../translate/src"]
        .map(|folder| Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))
        .to_vec();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(
                fs::read_dir(&path)
                    .expect("the folder is readable")
                    .map(|entry| entry.expect("it has entries").path()),
            );
        } else if !path.ends_with("src/header_names.rs") {
            let text = fs::read_to_string(&path).expect("the file is readable");
            let is_harmless =
                |after: &str| after.starts_with("from_static(") || after.starts_with("as_str");
            let converts = |line: &&str| {
                !line.split("HeaderName::").skip(1).all(is_harmless)
                    || line.contains("::<HeaderName>")
                    || line.contains("HeaderName")
                        && (line.contains(".parse()") || line.contains(".try_into()"))
            };

            assert_eq!(
                with_joined_chains(&text).lines().find(converts),
                None,
                "{}: use `header_names.parse` of the reader",
                path.display()
            );
        }
    }
}

/// Puts each chain of calls, and each assignment, back on one line.
fn with_joined_chains(source: &str) -> String {
    let mut joined = String::new();
    for line in source.lines().map(str::trim) {
        if !line.starts_with('.') && !joined.ends_with('=') {
            joined.push('\n');
        }
        joined.push_str(line);
    }

    joined
}
