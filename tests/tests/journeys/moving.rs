//! What the callers and endpoints of other gateways expect, and shoal does if it is asked to.

use serde_json::json;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask, get, in_front_of, request,
    tokens::{Issuer, SigningKey},
    wait::until_some,
};
use std::{collections::BTreeSet, fs};
use tokio::net::{TcpStream, UnixListener};

fn cookie_of(answer: &Answer) -> Option<String> {
    answer
        .fields
        .get("set-cookie")
        .and_then(|cookie| cookie.split(';').next())
        .map(|pair| format!("cookie: {pair}"))
}

#[tokio::test]
async fn a_cookie_keeps_a_caller_at_its_endpoint_while_others_are_added_and_shows_no_address() {
    let mut origins = Vec::new();
    for name in ["a", "b", "c", "d"] {
        origins.push(Origin::saying("200 OK", name).await);
    }

    let text = |origins: &[Origin]| {
        let urls: Vec<_> = origins.iter().map(Origin::url).collect();
        format!(
            "[service.up]\nendpoints = {urls:?}\nbalance = {{ cookie = 'at', max_age = '1h' }}\n\
             [[route]]\nmatch = '/**'\nservice = 'up'"
        )
    };

    let gateway = Gateway::start(&text(&origins[..2])).await;
    let mut callers = Vec::new();
    for _ in 0..30 {
        let first = get(gateway.main(), "/").await;
        let cookie = first.fields.all("set-cookie").concat();
        assert!(
            cookie.ends_with("; Path=/; HttpOnly; SameSite=Lax; Max-Age=3600")
                && !cookie.contains("127.0"),
            "{cookie}"
        );

        callers.push((cookie_of(&first).expect("a cookie"), first.text()));
    }

    assert_eq!(
        callers
            .iter()
            .map(|(_, name)| name)
            .collect::<BTreeSet<_>>()
            .len(),
        2
    );

    gateway.reload(&text(&origins)).await.expect("it is valid");
    for (cookie, name) in &callers {
        let again = ask(gateway.main(), request("GET /", &[cookie], "")).await;
        assert_eq!((&again.text(), cookie_of(&again)), (name, None));
    }

    gateway
        .reload(&text(&origins[1..]))
        .await
        .expect("it is valid");

    let (gone, _) = callers
        .iter()
        .find(|(_, name)| name == "a")
        .expect("a caller of the first");

    for cookie in [gone, "cookie: at=nonsense"] {
        let moved = ask(gateway.main(), request("GET /", &[cookie], "")).await;
        let again = ask(
            gateway.main(),
            request("GET /", &[&cookie_of(&moved).expect("a new cookie")], ""),
        )
        .await;
        assert_eq!((again.text(), cookie_of(&again)), (moved.text(), None));
    }
}

#[tokio::test]
async fn an_endpoint_on_a_unix_socket_gets_requests_and_probes() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("app.sock");
    let socket = UnixListener::bind(&path).expect("a socket");
    let address = origin.address;
    let relay = tokio::spawn(async move {
        while let Ok((mut near, _)) = socket.accept().await {
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(address).await?)
                    .await
            });
        }
    });

    let service = format!(
        "[service.up]\nendpoints = ['unix:{}']\nhost = 'endpoint'\nhealth.path = '/up'\n",
        path.display()
    );
    let gateway = Gateway::start(&(service + "[[route]]\nmatch = '/**'\nservice = 'up'")).await;
    assert_eq!(get(gateway.main(), "/a").await.status, 200);
    assert_eq!(
        origin
            .until("the request", |it| it.target == "/a")
            .await
            .fields
            .get("host"),
        Some("localhost")
    );

    origin.until("a probe", |it| it.target == "/up").await;
    relay.abort();
}

#[tokio::test]
async fn a_route_without_access_log_writes_no_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("access.log");
    let routes = "[[route]]\nmatch = '/health'\nrespond = {}\naccess_log = false\n[[route]]\n\
                  match = '/**'\nrespond = {}\n";
    let gateway = Gateway::start(&format!(
        "{routes}[telemetry]\naccess_log = {{ to = {{ file = {file:?} }}, format = '{{path}}' }}"
    ))
    .await;

    let mut caller = Caller::connect(gateway.main()).await;
    assert_eq!(
        (
            caller.get("/health").await.status,
            caller.get("/other").await.status
        ),
        (200, 200)
    );
    assert_eq!(
        until_some("a line", || fs::read_to_string(&file)
            .ok()
            .filter(|text| text.ends_with('\n')))
        .await,
        "/other\n"
    );
}

#[tokio::test]
async fn only_the_listed_headers_pass_and_the_port_is_a_placeholder() {
    let origin = Origin::ok().await;
    let keys = "request = { keep = ['Accept', 'x-partner-*'], set = { x-port = '{port}' } }";
    let gateway = Gateway::start(&in_front_of(&format!("{}/", origin.url()), keys)).await;
    let sent = [
        "accept: a",
        "x-partner-id: 1",
        "cookie: c=1",
        "x-debug: 1",
        "content-type: text/plain",
        "content-length: 1",
    ];
    assert_eq!(
        ask(gateway.main(), request("POST /", &sent, "x"))
            .await
            .status,
        200
    );

    let got = origin.request().fields;
    assert!(
        ["accept", "x-partner-id", "content-type", "x-forwarded-for"]
            .iter()
            .all(|name| got.has(name)),
        "{got:?}"
    );
    assert!(!got.has("cookie") && !got.has("x-debug"), "{got:?}");
    assert_eq!(got.get("x-port"), Some(&*gateway.main().port().to_string()));
}

#[tokio::test]
async fn retries_and_the_cache_go_by_the_method_that_the_endpoint_gets() {
    let origins = [
        Origin::saying("503 Busy", "").await,
        Origin::saying("503 Busy", "").await,
    ];
    let text = format!(
        "[service.up]\nendpoints = {:?}\n[[route]]\nmatch = '/**'\nservice = 'up'\n\
         request.method = 'POST'",
        origins.each_ref().map(Origin::url)
    );

    let gateway = Gateway::start(&text).await;
    assert_eq!(get(gateway.main(), "/").await.status, 503);
    assert_eq!(
        origins
            .iter()
            .flat_map(Origin::requests)
            .map(|it| it.method)
            .collect::<Vec<_>>(),
        ["POST"]
    );

    let origin = Origin::ok().await;
    let routes = format!(
        "[defaults]\ncache.ttl = '1h'\n{}",
        in_front_of(&origin.url(), "request.method = 'POST'")
    );
    let gateway = Gateway::start(&routes).await;
    assert_eq!(
        (
            get(gateway.main(), "/").await.status,
            get(gateway.main(), "/").await.status,
            origin.count()
        ),
        (200, 200, 2)
    );
}

#[tokio::test]
async fn a_header_for_successes_is_not_on_errors_and_redirects_are_rewritten_without_cookies() {
    let origin = Origin::start(|exchange| {
        let status = if exchange.request.target == "/gone" {
            "404 Not Found"
        } else {
            "302 Found"
        };

        Box::pin(exchange.answer(
            status,
            "location: /login\r\nset-cookie: s=1; Path=/\r\n",
            "",
        ))
    })
    .await;

    let keys = "request.strip_prefix = '/app'\n\
                response = { set.x-all = '1', on_success.set.x-good = '1', links = 'redirects' }";
    let gateway = Gateway::start(&in_front_of(&origin.url(), keys).replace("/**", "/app/**")).await;
    let good = get(gateway.main(), "/app/").await.fields;
    let bad = get(gateway.main(), "/app/gone").await.fields;
    assert_eq!(
        [
            good.has("x-all"),
            good.has("x-good"),
            bad.has("x-all"),
            bad.has("x-good")
        ],
        [true, true, true, false]
    );
    assert_eq!(
        (good.get("location"), good.get("set-cookie")),
        (Some("/app/login"), Some("s=1; Path=/"))
    );
}

#[tokio::test]
async fn files_are_found_with_an_ending_precompressed_or_by_the_fallback_for_all() {
    let folder = tempfile::tempdir().expect("a folder");
    for name in [
        "index.html",
        "about.html",
        "app.js",
        "app.js.gz",
        "app.js.br",
    ] {
        fs::write(folder.path().join(name), name).expect("a file");
    }

    let keys =
        "fallback = 'index.html', fallback_for = 'all', endings = '.html', precompressed = true";
    let gateway = Gateway::start(&format!(
        "[[route]]\nmatch = '/**'\nfiles = {{ folder = {:?}, {keys} }}",
        folder.path()
    ))
    .await;
    assert_eq!(get(gateway.main(), "/about").await.text(), "about.html");
    assert_eq!(
        get(gateway.main(), "/missing.js").await.text(),
        "index.html"
    );

    let mut tags = BTreeSet::new();
    for (accepted, file, coding) in [
        ("identity", "app.js", None),
        ("gzip, zstd", "app.js.gz", Some("gzip")),
        ("gzip, br", "app.js.br", Some("br")),
    ] {
        let answer = ask(
            gateway.main(),
            request(
                "GET /app.js",
                &[&format!("accept-encoding: {accepted}")],
                "",
            ),
        )
        .await;
        assert_eq!(
            (&*answer.text(), answer.fields.get("content-encoding")),
            (file, coding)
        );
        assert!(
            answer
                .fields
                .all("content-type")
                .concat()
                .contains("javascript")
        );
        assert!(
            answer
                .fields
                .all("vary")
                .concat()
                .eq_ignore_ascii_case("accept-encoding")
        );
        assert!(tags.insert(answer.fields.all("etag").concat()));
    }
}

#[tokio::test]
async fn callers_of_kong_get_its_headers_for_a_window_of_the_clock() {
    let text = "[limit.l]\nquota = '2/hour'\n[[route]]\nmatch = '/**'\nrespond = {}\nlimit = 'l'\n\
                limit_headers = ['kong']";
    let gateway = Gateway::start(text).await;
    let first = get(gateway.main(), "/").await.fields;

    let names = [
        "x-ratelimit-limit-hour",
        "x-ratelimit-remaining-hour",
        "ratelimit-limit",
        "ratelimit-remaining",
    ];
    assert_eq!(
        names.map(|name| first.all(name).concat()),
        ["2", "1", "2", "1"]
    );

    let reset: u64 = first
        .all("ratelimit-reset")
        .concat()
        .parse()
        .expect("a number");
    assert!(
        (shoal_tests::tokens::now() + reset + 30) % 3600 < 60,
        "{reset} s do not lead to a full hour"
    );
}

#[tokio::test]
async fn a_token_without_an_end_passes_only_by_choice_and_an_ended_one_never() {
    let key = SigningKey::new("one");
    let issuer = Issuer::start(&[&key]).await;
    let ended = issuer.claims(json!({ "exp": 1_000 }));
    let mut endless = issuer.claims(json!({}));
    endless.as_object_mut().expect("an object").remove("exp");

    for (keys, expected) in [("", [401, 401]), ("require_exp = false", [200, 401])] {
        let provider = format!(
            "[auth.a]\ntype = 'jwt'\nissuer = '{}'\naudiences = {}\n{keys}\n",
            issuer.url(),
            ended["aud"]
        );
        let gateway = Gateway::start(&(provider + "[[route]]\nmatch = '/**'\nrespond = {}")).await;
        for (claims, status) in [&endless, &ended].into_iter().zip(expected) {
            let token = format!("authorization: Bearer {}", key.sign(claims));
            assert_eq!(
                ask(gateway.main(), request("GET /", &[&token], ""))
                    .await
                    .status,
                status,
                "{keys}"
            );
        }
    }
}
