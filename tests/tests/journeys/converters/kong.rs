//! `shoal convert` for decK. What is expected comes from Kong's documentation, and was not compared with a running Kong.

use super::convert;
use shoal_tests::{Gateway, Origin, ask, get, request};

/// Serves what becomes of a file in which `ORIGIN` stands for the endpoint.
async fn served(text: &str) -> Option<(Gateway, Origin, tempfile::TempDir)> {
    let origin = Origin::ok().await;
    let state = tempfile::tempdir().expect("a folder");
    let converted = convert(&[("kong.yml", &format!("_format_version: '3.0'\n{}", text.replace("ORIGIN", &origin.url())))], &[]).await?;
    assert_eq!(converted.status, 0, "{}", converted.said);
    let text = converted.text.replace("0.0.0.0:8000", "127.0.0.1:0").replace("listen.http", "listen.main");
    Some((Gateway::start(&text.replace("/var/lib/shoal", &state.path().display().to_string())).await, origin, state))
}

#[tokio::test]
async fn paths_are_joined_as_by_kong() {
    let text = r"
services:
  - url: ORIGIN/s
    routes:
      - { paths: [/fv0], strip_path: false }
      - { paths: [/tv0] }
      - { paths: [/fw0/], strip_path: false }
      - { paths: [/tw0/] }
      - { paths: ['~/v\d+/users'] }
      - { paths: ['~/items/(?<id>[^#?/]+)$'], strip_path: false }
  - { url: ORIGIN, routes: [{ paths: [/] }, { paths: [/top] }] }";
    let Some((gateway, origin, _state)) = served(text).await else { return };
    for (asked, sent) in [
        ("/fv0/req", "/s/fv0/req"),
        ("/fv0", "/s/fv0"),
        ("/fv0req", "/s/fv0req"),
        ("/tv0/req", "/s/req"),
        ("/tv0", "/s"),
        ("/tv0/", "/s/"),
        ("/tv0req", "/s/req"),
        ("/fw0/", "/s/fw0/"),
        ("/fw0", "/fw0"),
        ("/tw0/req?a=1", "/s/req?a=1"),
        ("/tw0/", "/s/"),
        ("/v2/users/7", "/s/7"),
        ("/v2/users", "/s"),
        ("/items/a%20b", "/s/items/a%20b"),
        ("/items/a/b", "/items/a/b"),
        ("/top", "/"),
        ("/topic", "/ic"),
    ] {
        assert_eq!(get(gateway.main(), asked).await.status, 200, "{asked}");
        let got = origin.requests().pop().expect("a request");
        assert_eq!((&*got.target, got.fields.get("host")), (sent, Some(&*origin.address.to_string())), "{asked}");
    }
}

#[tokio::test]
async fn more_kinds_of_conditions_win_and_then_headers_expressions_and_length() {
    let route = |name: &str, keys: &str| {
        format!("  - {{ {keys}, plugins: [{{ name: request-termination, config: {{ status_code: 200, body: {name} }} }}] }}\n")
    };
    let routes = [
        route("long", "paths: [/a/b/c]"),
        route("short", "paths: [/a]"),
        route("expression", "paths: ['~/a/.*[.]js']"),
        route("host", "hosts: [shop.test]"),
        route("method", "paths: [/], methods: [POST]"),
        route("header", "paths: [/], headers: { x-stage: [test, next] }"),
    ];
    let Some((gateway, ..)) = served(&format!("routes:\n{}", routes.concat())).await else { return };
    for (line, host, header, expected) in [
        ("GET /a/b/c/d", "other.test", "a: 1", "long"),
        ("GET /a/b", "other.test", "a: 1", "short"),
        ("GET /a/b/c/d.js", "other.test", "a: 1", "expression"),
        ("GET /a/b/c/d.js", "shop.test", "a: 1", "host"),
        ("POST /a/b/c", "shop.test", "a: 1", "method"),
        ("GET /a/b/c", "shop.test", "x-stage: NEXT", "header"),
        ("POST /a/b/c", "other.test", "x-stage: test", "header"),
    ] {
        assert_eq!(ask(gateway.main(), request(line, &[header], "").replace("shop.test", host)).await.text(), expected, "{line} {host}");
    }
}

#[tokio::test]
async fn only_the_most_specific_instance_of_a_plugin_runs_and_callers_cannot_name_a_consumer() {
    let text = "
_plugin_configs: { few: { day: 1 } }
_info: { defaults: { route: { strip_path: false } } }
plugins:
  - { name: rate-limiting, _config: few }
  - { name: rate-limiting, route: more, config: { day: 2 } }
  - { name: key-auth, route: keys }
  - { name: key-auth, route: more, enabled: false }
  - { name: request-transformer, config: { add: { headers: ['x-a:default', 'x-b:default'] }, remove: { headers: [x-role] } } }
services:
  - { name: off, enabled: false, url: ORIGIN, routes: [{ paths: [/off] }] }
  - name: shop
    url: ORIGIN
    routes:
      - { name: few, paths: [/few] }
      - { name: more, paths: [/more] }
      - { name: keys, paths: [/keys] }
      - { name: tls, paths: [/tls], protocols: [https], plugins: [{ name: rate-limiting, config: { day: 9 } }] }
      - { name: inner, paths: [/inner], plugins: [{ name: ip-restriction, config: { allow: [10.0.0.0/8] } }] }";
    let Some((gateway, origin, _state)) = served(text).await else { return };
    let first = ask(gateway.main(), request("GET /more", &["x-consumer-username: ann", "x-role: admin", "x-a: own"], "")).await;
    assert_eq!(first.fields.get("x-ratelimit-remaining-day"), Some("1"));
    let got = origin.request();
    assert_eq!(
        ["x-consumer-username", "x-role", "x-a", "x-b"].map(|name| got.fields.get(name)),
        [None, None, Some("own"), Some("default")]
    );
    for (path, status) in [("/keys", 401), ("/tls", 403), ("/inner", 403), ("/off", 404), ("/few", 200), ("/few", 429), ("/more", 200)] {
        assert_eq!(get(gateway.main(), path).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn what_protects_and_is_not_converted_closes_its_routes_and_no_secret_is_printed() {
    let text = r#"
_format_version: "3.0"
services:
  - name: shop
    url: "http://ann:hush1@${{ env "DECK_HOST" }}:80"
    routes:
      - { name: keys, paths: [/keys], plugins: [{ name: key-auth }, { name: acl, config: { allow: [a, b] } }] }
      - { name: tokens, paths: [/tokens], plugins: [{ name: jwt }, { name: acl, config: { allow: [a] } }] }
      - { name: denied, paths: [/denied], plugins: [{ name: key-auth }, { name: acl, config: { deny: [b] } }] }
      - { name: script, paths: [/script], plugins: [{ name: pre-function, config: { access: [hush2] } }] }
      - { name: both, paths: [/both], plugins: [{ name: key-auth, config: { anonymous: "" } }, { name: basic-auth, config: { anonymous: "" } }] }
      - { name: names, paths: [/names], snis: [a.test] }
      - { name: sets, paths: [/sets], plugins: [{ name: request-transformer, config: { add: { headers: ["Authorization:Bearer hush3"] } } }] }
consumers:
  - username: ann
    acls: [{ group: a }]
    keyauth_credentials: [{ key: hush4 }]
    jwt_secrets: [{ key: ann-app, secret: hush5hush5hush5hush5hush5hush5hush5 }]
    plugins: [{ name: rate-limiting, route: keys, config: { minute: 5, redis_password: hush6 } }]
  - { username: bob, jwt_secrets: [{ key: bob-app, secret: hush7hush7hush7hush7hush7hush7hush7 }] }"#;
    let Some(converted) = convert(&[("kong.yml", text)], &[]).await else { return };
    assert!(!converted.text.contains("hush") && !converted.said.contains("hush"), "{}{}", converted.text, converted.said);
    let closed = ["keys", "tokens", "denied", "script", "names", "sets"].map(|id| converted.is_closed(id));
    assert_eq!((converted.status, closed), (1, [false, false, true, true, true, false]), "{}", converted.text);
    assert!(converted.route("keys").contains("scopes = { any = [\"a\", \"b\"] }") && converted.text.contains("\"client == 'ann'\""));
    assert!(converted.route("tokens").contains("auth = \"ann\"\n") && converted.route("sets").contains("auth = \"none\"\n"));
    assert!(converted.text.contains("\"http://${DECK_HOST}:80\"") && converted.said.contains("kong.yml --source kong --prune\n"));

    assert!(converted.route("both").contains("auth = { all = [\"apikey\", \"users\"] }"));

    let with_expression = text.replace("snis: [a.test]", "expression: 'http.path ^= \"/\"'");
    assert!(convert(&[("kong.yml", &with_expression)], &[]).await.expect("it is built").is_closed("keys"));
}
