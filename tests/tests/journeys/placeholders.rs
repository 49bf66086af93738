//! What endpoints are told of the request and its client: values of headers, cookies and the query,
//! attributes, and the API key.

use serde_json::{Value, json};
use shoal_tests::{Answer, Gateway, Origin, ask, get, http2::H2Caller, in_front_of, request};

const ADMIN: &str = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";

async fn order(gateway: &Gateway, line: &str, body: Value) -> Answer {
    let (address, token, body) = (gateway.admin(), gateway.admin_token(), body.to_string());
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );
    ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{body}"),
    )
    .await
}

async fn key_of(gateway: &Gateway, client: &str) -> String {
    order(gateway, "POST /v1/apikeys", json!({ "client": client }))
        .await
        .json()["key"]
        .as_str()
        .expect("a key")
        .to_string()
}

#[tokio::test]
async fn remove_takes_a_prefix_and_an_escaped_mark_is_sent_as_it_is() {
    let origin = Origin::ok().await;
    let keys = "request.remove = ['X-Internal-*', 'x-forwarded-*']\n\
                request.set.x-internal-own = '{{}host} {$}top {scheme}'";
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;

    let sent = [
        "x-internal-role: root",
        "x-internal.role: root",
        "x-internals: 1",
    ];
    ask(gateway.main(), request("GET /", &sent, "")).await;

    let heard = origin.request();
    for name in ["x-internal-role", "x-internal.role", "x-forwarded-for"] {
        assert_eq!(heard.fields.get(name), None, "{name}");
    }
    assert_eq!(heard.fields.get("x-internals"), Some("1"));
    assert_eq!(heard.fields.get("x-internal-own"), Some("{host} $top http"));
}

#[tokio::test]
async fn placeholders_have_what_the_caller_sent_whatever_the_edits_do() {
    let origin = Origin::ok().await;
    let keys = r#"
        request.remove = ["x-old", "cookie"]
        request.set = { x-a = "{header.X-B}", x-b = "{header.x-a}", x-new = "{header.x-old}", x-sid = "{cookie.sid}", x-q = "{query.q}" }
        request.query = { remove = ["q"], set = { old = "{header.x-old}" } }
        response.set = { x-echo = "{header.x-old} {query.q}" }"#;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;

    let fields = [
        "x-a: 1",
        "x-b: 2",
        "x-old: a&b",
        "x-old: c",
        "cookie: asid=0; sid=s%201; sid=2",
    ];
    let answer = ask(
        gateway.main(),
        request("GET /?q=J%C3%B6rg+M&q=2", &fields, ""),
    )
    .await;

    let heard = origin.request();
    let told =
        ["x-a", "x-b", "x-new", "x-sid", "x-old", "cookie"].map(|name| heard.fields.get(name));
    assert_eq!(
        told,
        [
            Some("2"),
            Some("1"),
            Some("a&b, c"),
            Some("s%201"),
            None,
            None
        ]
    );

    assert!(
        heard.raw_head.contains("x-q: Jörg M\r\n"),
        "{}",
        heard.raw_head
    );
    assert_eq!(heard.target, "/?old=a%26b%2C%20c");
    assert!(
        answer
            .fields
            .get("x-echo")
            .is_some_and(|echo| echo.starts_with("a&b, c J"))
    );
}

#[tokio::test]
async fn text_that_no_header_can_have_counts_as_missing() {
    let origin = Origin::ok().await;
    let keys = r#"request.set = { x-q = "{query.q}", x-host = "{header.host}", x-who = "{header.x-shoal-client}" }"#;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;
    for (query, expected) in [
        ("q=a%0D%0Ax-b:%201", None),
        ("q=%00", None),
        ("q=%FF", None),
        ("q=", None),
        ("", None),
        ("q=+a+", Some("a")),
    ] {
        assert_eq!(
            ask(
                gateway.main(),
                request(
                    &format!("GET /?{query}"),
                    &["x-q: own", "x-shoal-client: root"],
                    ""
                )
            )
            .await
            .status,
            200
        );

        let heard = origin.last();
        assert_eq!(
            ["x-q", "x-b", "x-who"].map(|name| heard.fields.get(name)),
            [expected, None, None],
            "{query}"
        );
    }

    H2Caller::connect(gateway.main()).await.get("/").await;
    assert!(
        origin
            .requests()
            .iter()
            .all(|heard| heard.fields.get("x-host") == heard.fields.get("host"))
    );
}

#[tokio::test]
async fn a_caller_cannot_supply_what_only_an_external_service_may_set() {
    let (origin, service) = (Origin::ok().await, Origin::ok().await);
    let provider = format!(
        "[auth.sso]\ntype = \"external\"\nurl = \"{}/\"\ntimeout = \"10s\"\n\
         endpoint_headers = [\"x-user\"]\n",
        service.url()
    );

    let gateway = Gateway::start(
        &(provider
            + &in_front_of(
                &origin.url(),
                r#"request.set = { remote-user = "{header.x-user}" }"#,
            )),
    )
    .await;
    assert_eq!(
        ask(gateway.main(), request("GET /", &["x-user: root"], ""))
            .await
            .status,
        200
    );
    assert_eq!(origin.request().fields.get("remote-user"), None);
}

#[tokio::test]
async fn versions_of_an_api_have_placeholders_of_their_own() {
    let origin = Origin::ok().await;
    let api = "[api.o]\nfrom = \"query:v\"\n[api.o.versions.v1]\nservice = \"up\"\n\
               request.set = { x-to = \"{header.x-from}\" }\n";
    let text = format!(
        "[service.up]\nendpoints = [\"{}\"]\n{api}[[route]]\nmatch = \"/**\"\napi = \"o\"\n",
        origin.url()
    );

    let gateway = Gateway::start(&text).await;
    assert_eq!(
        ask(gateway.main(), request("GET /?v=v1", &["x-from: a"], ""))
            .await
            .status,
        200
    );
    assert_eq!(origin.request().fields.get("x-to"), Some("a"));
}

#[tokio::test]
async fn callers_whose_values_differ_share_no_stored_response() {
    let origin = Origin::ok().await;
    let keys = r#"
        cache = { ttl = "1h" }
        request = { remove = ["x-lang", "cookie"], set = { x-to = "{header.x-lang}", x-skin = "{cookie.skin}" } }"#;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;
    for (fields, fetched) in [
        (["x-lang: de", "cookie: skin=a"], 1),
        (["x-lang: fr", "cookie: skin=a"], 2),
        (["x-lang: de", "cookie: skin=b"], 3),
    ] {
        for _ in 0..2 {
            assert_eq!(
                ask(gateway.main(), request("GET /", &fields, ""))
                    .await
                    .status,
                200
            );
            assert_eq!(origin.count(), fetched, "{fields:?}");
        }
    }
}

#[tokio::test]
async fn endpoints_get_the_attributes_that_a_client_has_at_that_moment() {
    let origin = Origin::ok().await;
    let keys = r#"request.set = { x-email = "{client.email}", x-team = "{client.team}" }"#;
    let gateway = Gateway::start(&format!(
        "{ADMIN}[auth.k]\ntype = \"api_key\"\n{}",
        in_front_of(&origin.url(), keys)
    ))
    .await;
    let key = format!("x-api-key: {}", key_of(&gateway, "acme").await);

    for (change, expected) in [
        (json!({}), [None, None]),
        (
            json!({ "email": "ann@shop.test", "team": "a,b" }),
            [Some("ann@shop.test"), Some("a,b")],
        ),
        (json!({ "team": null }), [Some("ann@shop.test"), None]),
        (Value::Null, [None, None]),
    ] {
        let changed = order(
            &gateway,
            "PATCH /v1/clients/acme",
            json!({ "attributes": change }),
        )
        .await;
        assert_eq!(
            (
                changed.status,
                changed.json()["attributes"]["email"].as_str()
            ),
            (200, expected[0])
        );
        assert_eq!(
            ask(
                gateway.main(),
                request("GET /", &[&key, "x-email: root@shop.test"], "")
            )
            .await
            .status,
            200
        );

        let heard = origin.last();
        assert_eq!(
            ["x-email", "x-team"].map(|name| heard.fields.get(name)),
            expected
        );
    }

    let long = "x".repeat(900);
    for wrong in [
        json!({ "E Mail": "a" }),
        json!({ "a": "1\r\n2" }),
        json!({ "a": 1 }),
        json!({ "a": long, "b": long, "c": long }),
    ] {
        let refused = order(
            &gateway,
            "PATCH /v1/clients/acme",
            json!({ "attributes": wrong }),
        )
        .await;
        assert!((400..500).contains(&refused.status), "{wrong}");
    }
}

#[tokio::test]
async fn an_api_key_reaches_only_the_endpoints_of_a_provider_that_forwards_it() {
    let origin = Origin::ok().await;
    let providers = "[auth.told]\ntype = \"api_key\"\nforward = true\nquery = \"key\"\n\
                     cookie = \"key\"\n[auth.quiet]\ntype = \"api_key\"\n";
    let others = r#"
        [[route]]
        match = "/quiet"
        service = "up"
        auth = "quiet"
        request.set = { authorization = "Bearer {header.x-api-key}" }
        [[route]]
        match = "/open"
        service = "up"
        auth = "none""#;

    let gateway = Gateway::start(&format!(
        "{ADMIN}{providers}{}{others}",
        in_front_of(&origin.url(), "auth = \"told\"")
    ))
    .await;
    let key = key_of(&gateway, "acme").await;
    let (header, cookie) = (format!("x-api-key: {key}"), format!("cookie: key={key}"));
    for (target, fields, expected) in [
        ("/", vec![&*header], Some(&*key)),
        (&format!("/?key={key}"), vec![], Some(&key)),
        ("/", vec![&cookie], Some(&key)),
        ("/open", vec![&header, &cookie], None),
        ("/quiet", vec![&header], None),
    ] {
        assert_eq!(
            ask(
                gateway.main(),
                request(&format!("GET {target}"), &fields, "")
            )
            .await
            .status,
            200,
            "{target}"
        );

        let heard = origin.last();
        assert_eq!(
            (
                heard.fields.get("x-api-key"),
                heard.fields.get("cookie"),
                heard.target.contains('?')
            ),
            (expected, None, false),
            "{target}"
        );
    }

    assert_eq!(
        origin.last().fields.get("authorization"),
        Some(&*format!("Bearer {key}"))
    );
}

#[tokio::test]
async fn a_limit_for_all_has_one_bucket_for_every_caller_host_and_route() {
    let route = |path: &str, limit: &str| {
        format!("[[route]]\nmatch = \"{path}\"\nrespond = {{}}\nlimit = \"{limit}\"\n")
    };

    let routes = [
        route("/a", "total"),
        route("/b", "total"),
        route("/c", "1/h per all"),
    ]
    .concat();
    let gateway = Gateway::start(&format!(
        "[node]\ntrusted_proxies = [\"127.0.0.1\"]\n[limit.total]\nrate = \"2/h\"\nkey = \"all\"\n\
         {routes}"
    ))
    .await;

    for (number, (path, status)) in [
        ("/a", 200),
        ("/b", 200),
        ("/a", 429),
        ("/b", 429),
        ("/c", 200),
    ]
    .into_iter()
    .enumerate()
    {
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: h{number}.test\r\n\
             x-forwarded-for: 192.0.2.{number}\r\n\r\n"
        );
        assert_eq!(
            ask(gateway.main(), request).await.status,
            status,
            "{number}"
        );
    }

    assert_eq!(get(gateway.main(), "/c").await.status, 429);
}

#[tokio::test]
async fn endpoints_can_be_told_key_scheme_and_path_and_callers_what_the_cache_did() {
    let origin = Origin::ok().await;
    let keys = r#"
        cache = { ttl = "1m", per = "client" }
        request = { path = "/new", set = { x-key = "{key}", x-was = "{scheme}:{path}" } }
        response.set = { x-cached = "{cache}" }"#;
    let gateway = Gateway::start(&format!(
        "{ADMIN}[auth.keys]\ntype = \"api_key\"\n{}",
        in_front_of(&origin.url(), keys)
    ))
    .await;
    let key = format!("x-api-key: {}", key_of(&gateway, "acme").await);

    for expected in ["miss", "hit"] {
        assert_eq!(
            ask(gateway.main(), request("GET /a%20b?c", &[&key], ""))
                .await
                .fields
                .get("x-cached"),
            Some(expected)
        );
    }

    let heard = origin.request();
    assert_eq!(
        (heard.fields.get("x-was"), heard.fields.get("x-key")),
        (Some("http:/a%20b"), heard.fields.get("x-shoal-key"))
    );
}

#[tokio::test]
async fn headers_that_are_set_always_are_on_shoals_own_errors_too() {
    let text = r#"
        [defaults.response]
        always = true
        set = { x-frame-options = "DENY", x-id = "id {request_id}", x-item = "{id}" }
        [[route]]
        match = "/closed/{id}"
        deny = ["127.0.0.0/8"]
        respond = {}
        [[route]]
        match = "/plain/{id}"
        deny = ["127.0.0.0/8"]
        respond = {}
        response.always = false"#;

    let gateway = Gateway::start(text).await;
    for (path, status) in [("/closed/1", 403), ("/nowhere", 404)] {
        let answer = get(gateway.main(), path).await;
        assert_eq!(
            (answer.status, answer.fields.get("x-frame-options")),
            (status, Some("DENY")),
            "{path}"
        );
        assert_eq!(
            answer
                .fields
                .get("x-id")
                .and_then(|id| id.strip_prefix("id ")),
            answer.fields.get("x-request-id")
        );
    }

    assert_eq!(
        get(gateway.main(), "/closed/1").await.fields.get("x-item"),
        None
    );
    assert_eq!(
        get(gateway.main(), "/plain/1")
            .await
            .fields
            .get("x-frame-options"),
        None
    );
}

#[tokio::test]
async fn the_callers_address_is_in_the_first_named_header_that_a_trusted_proxy_sends() {
    let origin = Origin::ok().await;
    let start = async |trusted: &str| {
        let node = format!(
            "[node]\ntrusted_proxies = [\"{trusted}\"]\n\
             client_ip_headers = [\"CF-Connecting-IP\", \"x-real-ip\"]\n"
        );
        Gateway::start(
            &(node + &in_front_of(&origin.url(), r#"request.set = { x-ip = "{client_ip}" }"#)),
        )
        .await
    };

    let (trusting, other) = (start("127.0.0.0/8").await, start("10.0.0.0/8").await);
    for (gateway, fields, ip, chain) in [
        (
            &trusting,
            &["x-real-ip: 192.0.2.2", "cf-connecting-ip: 192.0.2.1"][..],
            "192.0.2.1",
            "192.0.2.1, 127.0.0.1",
        ),
        (
            &trusting,
            &["x-real-ip: 192.0.2.2", "x-forwarded-for: 192.0.2.3"],
            "192.0.2.2",
            "192.0.2.2, 127.0.0.1",
        ),
        (
            &trusting,
            &["x-forwarded-for: 192.0.2.3"],
            "127.0.0.1",
            "127.0.0.1",
        ),
        (
            &trusting,
            &["cf-connecting-ip: unknown", "x-real-ip: 192.0.2.2"],
            "127.0.0.1",
            "127.0.0.1",
        ),
        (
            &other,
            &["cf-connecting-ip: 192.0.2.1"],
            "127.0.0.1",
            "127.0.0.1",
        ),
    ] {
        assert_eq!(
            ask(gateway.main(), request("GET /", fields, ""))
                .await
                .status,
            200
        );

        let heard = origin.last();
        assert_eq!(
            ["x-ip", "x-forwarded-for"].map(|name| heard.fields.get(name)),
            [Some(ip), Some(chain)],
            "{fields:?}"
        );
    }
}

#[tokio::test]
async fn a_configured_value_that_is_not_ascii_is_sent_as_utf_8() {
    let origin = Origin::ok().await;
    let keys = r#"request.set = { x-fixed = "Zürich", x-joined = "Köln {query.q}" }"#;
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys)).await;

    get(gateway.main(), "/?q=1").await;

    let head = origin.request().raw_head;
    for line in ["x-fixed: Zürich\r\n", "x-joined: Köln 1\r\n"] {
        assert!(head.contains(line), "{head}");
    }
}
