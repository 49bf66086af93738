//! `shoal convert` for decK. What is expected comes from Kong's documentation, and was not compared
//! with a running Kong.

use shoal_tests::{Gateway, Origin, ask, get, request, setups::converters::convert};

/// Serves what becomes of a file in which `ORIGIN` stands for the endpoint.
async fn served(text: &str) -> (Gateway, Origin, tempfile::TempDir) {
    let origin = Origin::ok().await;
    let state = tempfile::tempdir().expect("a folder");
    let converted = convert(
        &[(
            "kong.yml",
            &format!(
                "_format_version: '3.0'\n{}",
                text.replace("ORIGIN", &origin.url())
            ),
        )],
        &[],
    )
    .await;
    assert_eq!(converted.status, 0, "{}", converted.said);

    let text = converted
        .text
        .replace("0.0.0.0:8000", "127.0.0.1:0")
        .replace("listen.http", "listen.main");

    (
        Gateway::start(&text.replace("/var/lib/shoal", &state.path().display().to_string())).await,
        origin,
        state,
    )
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

    let (gateway, origin, _state) = served(text).await;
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
        let got = origin.last();
        assert_eq!(
            (&*got.target, got.fields.get("host")),
            (sent, Some(&*origin.address.to_string())),
            "{asked}"
        );
    }
}

#[tokio::test]
async fn more_kinds_of_conditions_win_and_then_headers_expressions_and_length() {
    let route = |name: &str, keys: &str| {
        format!(
            "  - {{ {keys}, plugins: [{{ name: request-termination, config: {{ status_code: 200, \
             body: {name} }} }}] }}\n"
        )
    };

    let routes = [
        route("long", "paths: [/a/b/c]"),
        route("short", "paths: [/a]"),
        route("expression", "paths: ['~/a/.*[.]js']"),
        route("host", "hosts: [shop.test]"),
        route("method", "paths: [/], methods: [POST]"),
        route("header", "paths: [/], headers: { x-stage: [test, next] }"),
    ];
    let (gateway, ..) = served(&format!("routes:\n{}", routes.concat())).await;
    for (line, host, header, expected) in [
        ("GET /a/b/c/d", "other.test", "a: 1", "long"),
        ("GET /a/b", "other.test", "a: 1", "short"),
        ("GET /a/b/c/d.js", "other.test", "a: 1", "expression"),
        ("GET /a/b/c/d.js", "shop.test", "a: 1", "host"),
        ("POST /a/b/c", "shop.test", "a: 1", "method"),
        ("GET /a/b/c", "shop.test", "x-stage: NEXT", "header"),
        ("POST /a/b/c", "other.test", "x-stage: test", "header"),
    ] {
        assert_eq!(
            ask(
                gateway.main(),
                request(line, &[header], "").replace("shop.test", host)
            )
            .await
            .text(),
            expected,
            "{line} {host}"
        );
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

    let (gateway, origin, _state) = served(text).await;
    let first = ask(
        gateway.main(),
        request(
            "GET /more",
            &["x-consumer-username: ann", "x-role: admin", "x-a: own"],
            "",
        ),
    )
    .await;
    assert_eq!(first.fields.get("x-ratelimit-remaining-day"), Some("1"));

    let got = origin.request();
    assert_eq!(
        ["x-consumer-username", "x-role", "x-a", "x-b"].map(|name| got.fields.get(name)),
        [None, None, Some("own"), Some("default")]
    );

    for (path, status) in [
        ("/keys", 401),
        ("/tls", 403),
        ("/inner", 403),
        ("/off", 404),
        ("/few", 200),
        ("/few", 429),
        ("/more", 200),
    ] {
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

    let converted = convert(&[("kong.yml", text)], &[]).await;
    assert!(
        !converted.text.contains("hush") && !converted.said.contains("hush"),
        "{}{}",
        converted.text,
        converted.said
    );

    let closed =
        ["keys", "tokens", "denied", "script", "names", "sets"].map(|id| converted.is_closed(id));
    assert_eq!(
        (converted.status, closed),
        (1, [false, false, true, true, true, false]),
        "{}",
        converted.text
    );
    assert!(
        converted
            .route("keys")
            .contains("scopes = { any = [\"a\", \"b\"] }")
            && converted.text.contains("\"client == 'ann'\"")
    );
    assert!(
        converted.route("tokens").contains("auth = \"ann\"\n")
            && converted.route("sets").contains("auth = \"none\"\n")
    );
    assert!(
        converted.text.contains("\"http://${DECK_HOST}:80\"")
            && converted.said.contains("kong.yml --source kong --prune\n")
    );

    assert!(
        converted
            .route("both")
            .contains("auth = { all = [\"apikey\", \"users\"] }")
    );

    let with_expression = text.replace(
        "paths: [/names], snis: [a.test]",
        "expression: 'http.path ^= \"/k\" && net.src.port > 9'",
    );
    let wider = convert(&[("kong.yml", &with_expression)], &[]).await;
    assert!(
        wider.is_closed("names")
            && wider.route("names").contains("/k")
            && !wider.text.contains("\"/keys"),
        "{}",
        wider.text
    );
}

#[tokio::test]
async fn routes_with_expressions_come_first_by_their_priority() {
    let route = |name: &str, keys: &str| {
        format!(
            "  - {{ {keys}, plugins: [{{ name: request-termination, config: {{ status_code: 200, \
             body: {name} }} }}] }}\n"
        )
    };

    let routes = [
        route("plain", "paths: [/a/b/c, /]"),
        route("exact", r#"expression: 'http.path == "/a/"'"#),
        route(
            "low",
            r#"priority: 1, expression: '(http.method == "GET" || http.method == "PUT") && http.path ^= "/a/b"'"#,
        ),
        route(
            "high",
            r##"priority: 2, expression: 'http.path ~ r#"^/a/\w+$"# && http.headers.x_stage == "test"'"##,
        ),
    ];

    let (gateway, ..) = served(&format!("routes:\n{}", routes.concat())).await;
    for (line, header, expected) in [
        ("GET /a/", "a: 1", "exact"),
        ("GET /a/b/c", "a: 1", "low"),
        ("POST /a/b/c", "a: 1", "plain"),
        ("GET /a/b", "x-stage: test", "high"),
        ("GET /a/b/c", "x-stage: test", "low"),
    ] {
        assert_eq!(
            ask(gateway.main(), request(line, &[header], ""))
                .await
                .text(),
            expected,
            "{line}"
        );
    }
}

#[tokio::test]
async fn a_consumers_own_limit_replaces_the_general_one_and_its_token_stays_in_the_query() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    let consumer = |number: usize| {
        let own = format!(
            "{{ name: rate-limiting-advanced, config: {{ limit: [{}], window_size: [86400], \
             window_type: fixed }} }}",
            number + 1
        );
        format!(
            "  - {{ username: c{number}, jwt_secrets: [{{ key: k{number}, secret: $SECRET }}], \
             plugins: [{}] }}\n",
            if number > 0 { &own } else { "" }
        )
    };

    let service = |number: usize| {
        let plugins = "{ name: jwt }, { name: cors }, { name: rate-limiting-advanced, config: \
                       { limit: [1], window_size: [86400] } }";
        format!(
            "  - {{ name: s{number}, url: ORIGIN, routes: [{{ paths: [/s{number}/] }}], plugins: \
             [{plugins}] }}\n"
        )
    };

    let file = |count: usize| {
        format!(
            "consumers:\n{}services:\n{}",
            (0..count).map(consumer).collect::<String>(),
            (0..count).map(service).collect::<String>()
        )
    };

    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer("200 OK", "access-control-expose-headers: x-total\r\n", "")
                .await
        })
    })
    .await;

    let mut sizes = Vec::new();
    for count in [48, 12] {
        let converted = convert(
            &[("kong.yml", &file(count).replace("ORIGIN", &origin.url()))],
            &[],
        )
        .await;
        assert_eq!(converted.status, 0, "{}", converted.said);
        sizes.push(converted.text);
    }

    assert!(
        sizes[0].len() < 5 * sizes[1].len(),
        "the output grows faster than the input:\n{}",
        sizes[0]
    );

    let state = tempfile::tempdir().expect("a folder");
    std::fs::write(state.path().join("secret"), SECRET).expect("a file");

    let text = sizes[1]
        .replace("0.0.0.0:8000", "127.0.0.1:0")
        .replace("listen.http", "listen.main");
    let text = text.replace(
        "{ env = \"SECRET\" }",
        "{ file = \"/var/lib/shoal/secret\" }",
    );
    let gateway =
        Gateway::start(&text.replace("/var/lib/shoal", &state.path().display().to_string())).await;

    for (issuer, admitted) in [("k0", 1), ("k2", 3)] {
        let key = jsonwebtoken::EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
        let token = jsonwebtoken::encode(
            &jsonwebtoken::Header::default(),
            &serde_json::json!({ "iss": issuer }),
            &key,
        )
        .expect("a token");

        for number in 0..=admitted {
            let answer = ask(
                gateway.main(),
                request(
                    &format!("GET /s1/a?jwt={token}"),
                    &["origin: https://a.test"],
                    "",
                ),
            )
            .await;

            let expected = if number < admitted {
                (200, Some("x-total"))
            } else {
                (429, None)
            };

            assert_eq!(
                (
                    answer.status,
                    answer.fields.get("access-control-expose-headers")
                ),
                expected,
                "{issuer} {number}"
            );
        }

        assert_eq!(origin.last().target, format!("/a?jwt={token}"));
    }
}

#[tokio::test]
async fn openid_connect_becomes_tokens_and_a_login_with_what_it_requires() {
    let file = |more: &str| {
        format!(
            "_format_version: '3.0'\n\
             services:\n  - {{ name: app, url: 'http://app', routes: [{{ paths: [/] }}], plugins: \
             [{{ name: openid-connect, config: {{ issuer: \
             'https://id.test/.well-known/openid-configuration', client_id: [web], client_secret: \
             [hush], session_rolling_timeout: 60, auth_methods: [bearer, authorization_code], \
             roles_required: [a, b], roles_claim: [realm_access, roles], {more} }} }}] }}"
        )
    };

    let converted = convert(&[("kong.yml", &file(""))], &[]).await;
    assert!(
        converted.status == 0
            && !converted.text.contains("hush")
            && converted.text.contains("\"realm_access.roles\""),
        "{}",
        converted.text
    );
    assert!(
        converted
            .route("app")
            .contains("auth = [\"bearer\", \"login\"]\nroles = { any = [\"a\", \"b\"] }"),
        "{}",
        converted.text
    );
    assert!(
        convert(&[("kong.yml", &file("consumer_claim: [email]"))], &[])
            .await
            .is_closed("app")
    );
}
