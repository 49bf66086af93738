//! Tests that what works at another gateway is served, although shoal's own files may not say it.

use super::{Files, gateway};
use serde_json::json;
use shoal_translate::{Conversion, convert_kong, convert_nginx};
use std::path::Path;

#[track_caller]
fn check(converted: &Conversion, expected: &[&str]) {
    let text = &converted.text;
    assert_eq!(converted.closed_routes, 0, "{text}");
    for part in expected {
        assert!(text.contains(part), "{part}\n{text}");
    }
}

#[test]
fn literal_braces_of_nginx_are_escaped() {
    let text = r#"server {
        listen 8080;
        location /a/ {
            proxy_pass http://127.0.0.1:3000;
            proxy_set_header X-Form "{tenant} $host";
            proxy_set_header X-Name "{host} $scheme";
            add_header Link "</users/{id}>";
        }
        location /b { return 200 "hello {client}"; }
    }"#;
    let converted = convert_nginx(Path::new("nginx.conf"), text, &Files::default(), &[]);
    let converted = converted.expect("a conversion");

    check(
        &converted,
        &[
            "{{}tenant} {host}",
            "{{}host} {scheme}",
            "</users/{{}id}>",
            "hello {{}client}",
        ],
    );
    gateway(&converted.text);
}

#[test]
fn what_kong_takes_literally_or_ignores_closes_no_route() {
    let edits = json!({
        "append": { "headers": ["x-form:{tenant}", "x-name:{host}"], "querystring": ["q:$top"] },
        "replace": { "uri": "/odata/$metadata" },
    });
    let login = |issuer: &str| json!({ "name": "openid-connect", "config": { "issuer": issuer, "auth_methods": ["bearer"] } });
    let route = |path: &str, plugin| json!({ "name": &path[1..], "paths": [path], "methods": ["POST"], "plugins": [plugin] });
    let routes = [
        route(
            "/a",
            json!({ "name": "request-transformer", "config": edits }),
        ),
        route(
            "/b",
            json!({ "name": "proxy-cache", "config": { "strategy": "memory" } }),
        ),
        route("/c", login("https://one.test")),
        route("/d", login("https://two.test")),
    ];
    let file = json!({
        "_format_version": "3.0",
        "services": [{ "name": "shop", "url": "http://127.0.0.1:3000", "routes": routes }],
    });

    let converted = convert_kong("kong.yaml", &[file], &[]).expect("a conversion");
    check(
        &converted,
        &[
            "{{}tenant}",
            "{$}top",
            "{{}host}",
            "/odata/$metadata",
            "\"separate\"",
        ],
    );
}
