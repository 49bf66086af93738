//! A transparent route passes on what an application and its clients say to each other, and other
//! routes stay strict beside it.

mod readings;

use shoal_tests::{
    Caller, Gateway, Origin, Recorded, ask, get,
    http2::{self, H2Caller},
    in_front_of, listener, request,
    wait::within,
};

const TRANSPARENT: &str = "transparent = true";

/// `/strict/**` has the usual defaults.
fn beside_strict(origin: &Origin, keys: &str) -> String {
    in_front_of(&origin.url(), &format!("{TRANSPARENT}\n{keys}"))
        + "[[route]]\nid = \"strict\"\nmatch = \"/strict/**\"\nservice = \"up\"\n"
}

/// The last request of an endpoint that may get what a strict reader refuses.
fn last(origin: &Origin) -> Recorded {
    origin.take_faults();
    origin.last()
}

#[tokio::test]
async fn path_and_query_arrive_byte_for_byte() {
    let origin = Origin::ok().await;
    let keys = format!("{TRANSPARENT}\nabove_root = 'keep'");
    let gateway = Gateway::start(&in_front_of(&origin.url(), &keys)).await;
    for target in [
        "/@acme%2fwidgets",
        "/login.jsp;jsessionid=A1?",
        "/job/feature%252Fx/",
        "//bucket//./a/../%2e%2e/..;/../../../b",
        "/Icon%0D/a%09b%00",
        "/%61%7e%c3%a9/100%/a\\b",
        "/é/<a>/`{b}`|?q={\"é\":<1>}%",
        "/a/%2e%2e/b;c%3Bd/e%2Ff%5Cg\\h//i%09j/%252Fk",
    ] {
        assert_eq!(get(gateway.main(), target).await.status, 200, "{target}");

        // The endpoint has a character for each byte.
        assert_eq!(
            last(&origin).target,
            target.bytes().map(char::from).collect::<String>()
        );
    }

    assert_eq!(
        H2Caller::connect(gateway.main())
            .await
            .get("/a/./%2e%2e//b;c?d=|")
            .await
            .status,
        200
    );
    assert_eq!(last(&origin).target, "/a/./%2e%2e//b;c?d=|");
}

#[tokio::test]
async fn written_rewrites_change_only_their_part_of_a_path() {
    let origin = Origin::ok().await;
    let route = |path: &str, keys: &str| {
        format!("[[route]]\nmatch = \"{path}\"\nservice = \"up\"\n{keys}\n")
    };

    let text = format!(
        "[defaults]\n{TRANSPARENT}\n[service.up]\nendpoints = [\"{}\"]\nbase_path = \"/base\"\n",
        origin.url()
    ) + &route("/strip/**", "request.strip_prefix = \"/strip\"")
        + &route(
            "/merge/**",
            "double_slash = \"merge\"\nsemicolon = \"reject\"",
        )
        + &route("/new/{rest=**}", "request.path = \"/v2/{rest}\"");

    let gateway = Gateway::start(&text).await;
    for (sent, expected) in [
        ("/strip//a/./%2f;<", "/base//a/./%2f;<"),
        ("/%73trip/%61", "/base/%61"),
        ("/./strip/%61", "/base/a"),
        ("/merge//a/./%2f", "/base/merge/a/./%2f"),
        ("/new/a/./%2f;b", "/base/v2/a/%2F;b"),
    ] {
        assert_eq!(get(gateway.main(), sent).await.status, 200, "{sent}");
        assert_eq!(last(&origin).target, expected);
    }

    for sent in [
        "/strip/..;/strip/a",
        "/strip/%2e%2e%2fa",
        "/merge/../../merge/a",
        "/merge/a;b/../c",
        "/new/..;/a",
    ] {
        get(gateway.main(), sent).await.refuses(400, "E4001");
    }
}

#[tokio::test]
async fn host_request_id_and_names_with_underscores_pass_both_ways() {
    let origin = Origin::start(|exchange| {
        let own = if exchange.request.target == "/own" {
            "x-request-id: of the application\r\n"
        } else {
            ""
        };
        Box::pin(exchange.answer("200 OK", own, "ok"))
    })
    .await;
    let gateway = Gateway::start(&beside_strict(&origin, "")).await;

    let asked = |path: &str| {
        format!(
            "GET {path} HTTP/1.1\r\nhost: Shop.Test.:80\r\nx-request-id: a b\r\n\
             x-amz-meta-user_id: 7\r\n\r\n"
        )
    };

    let seen = |got: &Recorded| {
        ["host", "x-request-id", "x-amz-meta-user_id"]
            .map(|name| got.fields.get(name).map(String::from))
    };

    let answer = ask(gateway.main(), asked("/own")).await;
    assert_eq!(
        seen(&last(&origin)),
        ["Shop.Test.:80", "a b", "7"].map(|value| Some(value.to_string()))
    );
    assert_eq!(answer.fields.all("x-request-id"), ["of the application"]);

    let answer = ask(gateway.main(), asked("/strict/a")).await;
    assert_eq!(
        seen(&last(&origin)),
        [
            Some("shop.test:80".into()),
            answer.fields.get("x-request-id").map(String::from),
            None
        ]
    );

    let answer = get(gateway.main(), "/").await;
    assert_eq!(
        last(&origin).fields.get("x-request-id"),
        answer.fields.get("x-request-id"),
        "shoal gives one where there is none"
    );
}

#[tokio::test]
async fn a_name_with_underscores_never_passes_for_one_that_shoal_sets_removes_or_reads() {
    let origin = Origin::ok().await;
    let keys = "request = { set = { x-user = \"a\", x-team-id = \"b\" }, remove = [\"x-debug\"] }\n\
                require = \"!('x-banned' in headers)\"";
    let by_header = "[[route]]\nid = \"beta\"\nmatch = \"/**\"\nheaders = { x-beta = \"1\" }\n\
                     respond.status = 403\n";
    let gateway = Gateway::start(&(beside_strict(&origin, keys) + by_header)).await;

    let imitations = [
        "x_user",
        "x_team-id",
        "x_debug",
        "x_banned",
        "x_beta",
        "x_forwarded_for",
        "x_shoal_client",
        "x_request_id",
        "content_length",
    ];

    let lines: Vec<_> = imitations
        .iter()
        .chain(&["x_own"])
        .map(|name| format!("{name}: 1"))
        .collect();
    assert_eq!(
        ask(
            gateway.main(),
            request(
                "GET /",
                &lines.iter().map(|line| &**line).collect::<Vec<_>>(),
                ""
            )
        )
        .await
        .status,
        200
    );

    let got = last(&origin);
    let mut with_underscores: Vec<_> = got
        .fields
        .0
        .iter()
        .filter(|(name, _)| name.contains('_'))
        .map(|(name, value)| (&**name, &**value))
        .collect();
    with_underscores.sort_unstable();
    assert_eq!(with_underscores, [("x_own", "1")]);
}

#[tokio::test]
async fn long_urls_and_large_bodies_pass_there_and_nowhere_else() {
    let origin = Origin::ok().await;
    let gateway =
        Gateway::start(&(listener("serve = [\"health\"]") + &beside_strict(&origin, ""))).await;
    let long = "a".repeat(60_000);
    let cookie = format!("cookie: {}", "a".repeat(40_000));

    let upload = |path: &str| {
        request(
            &format!("PUT {path}"),
            &["content-length: 3000000"],
            &"a".repeat(3_000_000),
        )
    };

    assert_eq!(
        ask(
            gateway.main(),
            request(&format!("GET /?{long}"), &[&cookie], "")
        )
        .await
        .status,
        200
    );
    assert_eq!(ask(gateway.main(), upload("/")).await.status, 200);

    let mut h2 = H2Caller::connect(gateway.main()).await;
    assert_eq!(
        h2.send(
            http2::request(http::Method::GET, &format!("/?{long}"))
                .body(http2::nothing())
                .expect("a request")
        )
        .await
        .status,
        200
    );

    for path in ["/strict/a", "/readyz"] {
        get(gateway.main(), &format!("{path}?{long}"))
            .await
            .refuses(414, "E4140");
        ask(
            gateway.main(),
            request(&format!("GET {path}"), &[&cookie], ""),
        )
        .await
        .refuses(431, "E4310");
    }

    ask(
        gateway.main(),
        request(
            "PUT /strict/a",
            &["content-length: 3000000", "expect: 100-continue"],
            "",
        ),
    )
    .await
    .refuses(413, "E4130");

    for path in [
        "/strict/a%09",
        "/strict/a%2Fb",
        "/strict/a\\b",
        "/../readyz",
        "/a%c0%afb",
    ] {
        get(gateway.main(), path).await.refuses(400, "E4001");
    }

    ask(
        gateway.main(),
        request("POST /", &["content-length: 1", "content-length: 2"], "ab"),
    )
    .await
    .refuses(400, "E4000");
    assert_eq!(origin.count(), 3);
}

/// Switches to the protocol in `x-switch-to` before it reads the body, and then sends back the body
/// and four further bytes.
async fn switching() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let Some(protocol) = exchange.request.fields.get("x-switch-to").map(String::from)
            else {
                return exchange.answer("200 OK", "", "plain").await;
            };

            exchange.hang_up();
            exchange
                .say(format!(
                    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\
                     upgrade: {protocol}\r\n\r\n"
                ))
                .await?;

            let body = exchange.body().await?;
            while exchange.wire.buffer.len() < 4 && exchange.wire.fill().await? > 0 {}
            let rest = std::mem::take(&mut exchange.wire.buffer);
            exchange.say([body, rest].concat()).await
        })
    })
    .await
}

#[tokio::test]
async fn any_upgrade_becomes_a_tunnel_and_loses_no_byte_of_its_body() {
    let origin = switching().await;
    let gateway = Gateway::start(&beside_strict(&origin, "")).await;
    for (number, protocol) in ["SPDY/3.1", "tcp", "tailscale-control-protocol", "websocket"]
        .into_iter()
        .enumerate()
    {
        let mut caller = Caller::connect(gateway.main()).await;
        let fields = [
            "connection: Upgrade",
            &format!("upgrade: {protocol}"),
            &format!("x-switch-to: {protocol}"),
            "content-length: 4",
        ];
        caller.send(request("POST /exec", &fields, "bo")).await;
        shoal_tests::wait::until("the head", || origin.count() > number).await;
        caller.send("dy").await;

        let head = caller.head().await;
        assert_eq!(
            (&*head.start, head.fields.get("upgrade")),
            ("HTTP/1.1 101 Switching Protocols", Some(protocol))
        );

        caller.send("ping").await;
        assert_eq!(within("the echo", caller.end()).await, b"bodyping");
        assert_eq!(last(&origin).fields.get("upgrade"), Some(protocol));
    }
}

#[tokio::test]
async fn no_upgrade_carries_requests_past_the_routes() {
    let origin = switching().await;
    let gateway = Gateway::start(&beside_strict(&origin, "")).await;
    let upgrade = |path: &str, protocols: &str, more: &str| {
        request(
            &format!("GET {path}"),
            &[
                "connection: upgrade",
                &format!("upgrade: {protocols}"),
                more,
            ],
            "",
        )
    };

    for (path, offered, arrives) in [
        ("/", "h2c", None),
        ("/", "TLS/1.2, HTTP/2.0, tcp", Some("tcp")),
        ("/strict/a", "tcp", None),
    ] {
        assert_eq!(
            ask(gateway.main(), upgrade(path, offered, "a: b"))
                .await
                .text(),
            "plain"
        );
        assert_eq!(last(&origin).fields.get("upgrade"), arrives);
    }

    ask(gateway.main(), upgrade("/", "tcp", "x-switch-to: h2c"))
        .await
        .refuses(502, "E5021");

    // Without the endpoint's 101, what follows is a request like any other.
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .send(upgrade("/", "tcp", "a: b") + &request("GET /strict/a;b", &[], ""))
        .await;
    assert_eq!(caller.answer().await.text(), "plain");
    caller.answer().await.refuses(400, "E4001");

    gateway
        .reload(&beside_strict(&origin, "websocket = false"))
        .await
        .expect("it is valid");
    ask(gateway.main(), upgrade("/", "tcp", "x-switch-to: tcp"))
        .await
        .refuses(403, "E4031");
    origin.take_faults();
}

#[tokio::test]
async fn a_name_with_dots_passes_on_every_route_unless_php_would_take_it_for_another() {
    let origin = Origin::ok().await;
    let rules = "[defaults]\nrequest.set.x-user = \"a\"\nrequire = \"!('x-banned' in headers)\"\n";
    let gateway = Gateway::start(&format!("{rules}{}", beside_strict(&origin, ""))).await;
    let lines = [
        "X.Shoal.Client: root",
        "X.Real.IP: 10.1.1.1",
        "x~forwarded-for: 10.1.1.1",
        "x.user: b",
        "x.banned: 1",
        "x.own: 1",
    ];

    for path in ["/", "/strict/a"] {
        assert_eq!(
            ask(gateway.main(), request(&format!("GET {path}"), &lines, ""))
                .await
                .status,
            200
        );

        let odd: Vec<_> = last(&origin)
            .fields
            .0
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| name.contains(['.', '~']))
            .collect();
        assert_eq!(odd, ["x.own"], "{path}");
    }
}

#[tokio::test]
async fn a_426_still_names_the_protocol_that_the_endpoint_wants() {
    let origin = Origin::start(|exchange| {
        Box::pin(exchange.answer(
            "426 Upgrade Required",
            "connection: upgrade\r\nupgrade: tcp\r\n",
            "",
        ))
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), TRANSPARENT)).await;
    assert_eq!(
        get(gateway.main(), "/").await.fields.get("upgrade"),
        Some("tcp")
    );
}
