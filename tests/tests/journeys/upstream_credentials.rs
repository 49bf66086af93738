//! Endpoints get shoal's credentials and never the caller's. Token endpoints, metadata services and
//! proxies are mocks on loopback.

use node::{ProxySettings, StartOptions, start_with_options};
use shoal_tests::{
    Exchange, Gateway, Origin, Recorded, ask,
    certificates::Authority,
    clock::wall_time,
    gateway::{TOKEN, read, read_with},
    get, listener,
    net::TcpStream,
    origin::BoxFuture,
    ports::unused_address,
    wait::{eventually, until},
};
use std::{
    collections::{BTreeSet, HashMap},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    time::Instant,
};

/// A service `up` with these credentials, and a route to it. No name is looked up outside this
/// machine.
fn with_credentials(origin: &Origin, credentials: &str) -> String {
    let service = format!(
        "[service.up]\nendpoints = [\"{}\"]\ncredentials = {{ {credentials} }}\n",
        origin.url()
    );
    format!(
        "[node]\ndns = [\"127.0.0.1:9\"]\n{service}[[route]]\nmatch = \"/**\"\nservice = \"up\"\n\
         auth = \"none\"\n"
    )
}

fn oauth(tokens: &Origin) -> String {
    format!(
        "type = \"oauth2\", token_url = \"{}/token\", client_id = \"shop\", client_secret = {{ env \
         = \"TOKEN\" }}",
        tokens.url()
    )
}

/// Issues `token-1`, `token-2` and so on, each for so many seconds.
async fn issuing(seconds: u64) -> Origin {
    let count = AtomicUsize::new(0);
    Origin::start(move |exchange| issue(exchange, count.fetch_add(1, SeqCst) + 1, seconds)).await
}

fn issue(exchange: &mut Exchange, number: usize, seconds: u64) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        exchange.body().await?;
        let token = format!(
            r#"{{"access_token":"token-{number}","token_type":"Bearer","expires_in":{seconds}}}"#
        );
        exchange
            .answer("200 OK", "content-type: application/json\r\n", token)
            .await
    })
}

fn authorization(request: &Recorded) -> &str {
    request.fields.get("authorization").unwrap_or_default()
}

#[tokio::test]
async fn a_token_replaces_what_the_caller_has_sent() {
    let origin = Origin::ok().await;
    let tokens = issuing(3_600).await;
    let gateway = Gateway::start(&with_credentials(
        &origin,
        &format!("{}, scopes = [\"a\", \"b\"]", oauth(&tokens)),
    ))
    .await;

    let request = "GET / HTTP/1.1\r\nhost: a.test\r\nauthorization: Bearer the-callers-own\r\n\r\n";
    for _ in 0..2 {
        assert_eq!(ask(gateway.main(), request).await.status, 200);
    }

    for request in origin.requests() {
        assert_eq!(authorization(&request), "Bearer token-1");
        assert!(!request.raw_head.contains("the-callers-own"));
    }

    let asked = tokens.request();
    assert_eq!(
        (&*asked.method, &*asked.target, &*asked.text()),
        (
            "POST",
            "/token",
            "grant_type=client_credentials&scope=a%20b"
        )
    );
    assert!(authorization(&asked).starts_with("Basic "));
}

#[tokio::test]
async fn a_token_endpoint_gets_the_fields_that_it_asks_for_and_may_answer_in_its_own_way() {
    let tokens = Origin::saying(
        "200 OK",
        r#"{"access_token":"t","token_type":"BearerToken","expires_in":1799.5}"#,
    )
    .await;

    let origin = Origin::ok().await;
    let keys = r#"resource = "urn:orders", parameters = { grant_type = "account_credentials", "a&b" = "c d", pin = { env = "TOKEN" } }"#;
    let gateway = Gateway::start(&with_credentials(
        &origin,
        &format!("{}, {keys}", oauth(&tokens)),
    ))
    .await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(authorization(&origin.request()), "Bearer t");
    assert_eq!(
        tokens.request().text(),
        format!("grant_type=account_credentials&resource=urn%3Aorders&a%26b=c%20d&pin={TOKEN}")
    );
}

#[tokio::test(start_paused = true)]
async fn a_token_is_renewed_without_a_refused_request() {
    const LIFETIME: Duration = Duration::from_secs(2);

    let issued = Arc::new(Mutex::new(HashMap::new()));
    let known = issued.clone();
    let tokens = Origin::start(move |exchange| {
        let mut issued = issued.lock().expect("no test panics in here");
        let number = issued.len() + 1;
        issued.insert(format!("Bearer token-{number}"), Instant::now());
        issue(exchange, number, LIFETIME.as_secs())
    })
    .await;

    let origin = Origin::start(move |exchange| {
        let issued = known
            .lock()
            .expect("no test panics in here")
            .get(authorization(&exchange.request))
            .copied();
        let is_valid = issued.is_some_and(|at| at.elapsed() < LIFETIME);
        Box::pin(async move {
            exchange
                .answer(
                    if is_valid {
                        "200 OK"
                    } else {
                        "401 Unauthorized"
                    },
                    "",
                    "",
                )
                .await
        })
    })
    .await;

    let gateway = Gateway::start(&with_credentials(&origin, &oauth(&tokens))).await;
    let mut seen = BTreeSet::new();
    eventually("a second token", async || {
        assert_eq!(get(gateway.main(), "/").await.status, 200);

        seen.extend(
            origin
                .requests()
                .last()
                .map(|request| authorization(request).to_string()),
        );
        seen.len() >= 2
    })
    .await;
    assert_eq!(tokens.count(), 2, "one fetch for each token");
}

#[tokio::test]
async fn azures_services_are_asked_as_documented() {
    let origin = Origin::ok().await;
    let tokens = issuing(3_600).await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("token");
    std::fs::write(&file, "a.b.c\n").expect("a file");

    let machine = format!(
        "type = \"azure_managed_identity\", resource = \"api://orders\", endpoint = \
         \"{}/identity\"",
        tokens.url()
    );
    let app = format!("{machine}, client_id = \"1-2\", identity_header = {{ env = \"TOKEN\" }}");

    let pod = format!(
        "type = \"azure_workload_identity\", tenant = \"contoso\", client_id = \"1-2\", \
         scopes = \"api://orders/.default\", authority = \"{}\", token_file = {file:?}",
        tokens.url()
    );
    for credentials in [machine, app, pod] {
        let gateway = Gateway::start(&with_credentials(&origin, &credentials)).await;
        assert_eq!(get(gateway.main(), "/").await.status, 200, "{credentials}");
    }

    let seen: Vec<_> = origin
        .requests()
        .iter()
        .map(|request| authorization(request).to_string())
        .collect();
    assert_eq!(seen, ["Bearer token-1", "Bearer token-2", "Bearer token-3"]);

    let asked = tokens.requests();
    assert_eq!(
        asked[0].target,
        "/identity?api-version=2018-02-01&resource=api%3A%2F%2Forders"
    );
    assert_eq!(asked[0].fields.get("metadata"), Some("true"));
    assert_eq!(
        asked[1].target,
        "/identity?api-version=2019-08-01&resource=api%3A%2F%2Forders&client_id=1-2"
    );
    assert_eq!(asked[1].fields.get("x-identity-header"), Some(TOKEN));
    assert_eq!(
        (&*asked[2].method, &*asked[2].target),
        ("POST", "/contoso/oauth2/v2.0/token")
    );
    assert!(
        asked[2]
            .text()
            .ends_with("client-assertion-type%3Ajwt-bearer&client_assertion=a.b.c"),
        "{}",
        asked[2].text()
    );
}

const POD: &str = "type = \"azure_workload_identity\", tenant = \"contoso\", client_id = \"1-2\", \
                   scopes = \"api://orders/.default\"";

#[tokio::test]
async fn a_workload_identity_takes_from_azures_variables_what_the_file_leaves_out() {
    let origin = Origin::ok().await;
    let of_variable = issuing(3_600).await;
    let of_file = issuing(3_600).await;
    let folder = tempfile::tempdir().expect("a folder");
    let [mounted, written] = ["mounted", "written"].map(|name| {
        std::fs::write(folder.path().join(name), name).expect("a file");
        folder.path().join(name).display().to_string()
    });

    let host = format!("{}/", of_variable.url());
    let variables = [
        ("AZURE_FEDERATED_TOKEN_FILE", &*mounted),
        ("AZURE_AUTHORITY_HOST", &*host),
    ];
    let keys = format!(
        ", authority = \"{}\", token_file = {written:?}",
        of_file.url()
    );

    for (keys, asked, assertion) in [("", &of_variable, "mounted"), (&*keys, &of_file, "written")] {
        let config = read_with(
            &with_credentials(&origin, &format!("{POD}{keys}")),
            &variables,
        )
        .expect("it is sound");

        let gateway = Gateway::from_node(
            node::start(shoal_tests::world(), config)
                .await
                .expect("a node"),
        );
        assert_eq!(get(gateway.main(), "/").await.status, 200);
        assert_eq!(asked.request().target, "/contoso/oauth2/v2.0/token");
        assert!(
            asked
                .request()
                .text()
                .ends_with(&format!("&client_assertion={assertion}"))
        );
    }
}

#[tokio::test]
async fn azures_variables_are_checked_and_shown_and_change_no_revision() {
    let text = with_credentials(&Origin::ok().await, POD);
    let with = |file, host| {
        read_with(
            &text,
            &[
                ("AZURE_FEDERATED_TOKEN_FILE", file),
                ("AZURE_AUTHORITY_HOST", host),
            ],
        )
    };

    let unset = with("", "").expect("it is sound");
    let pod = with("/wi/a17/token", "login.test").expect("it is sound");
    let shown = |config: &config::GatewayConfig| {
        config.describe()["services"][0]["credentials"]["from_environment"].clone()
    };

    assert_eq!(
        shown(&pod),
        serde_json::json!({ "authority": "https://login.test", "token_file": "/wi/a17/token" })
    );
    assert!(shown(&unset).is_null());
    assert_eq!(pod.revision, unset.revision);
    assert!(with("", "ftp://login.test").is_err_and(|problems| {
        problems.contains("`AZURE_AUTHORITY_HOST` is not a valid HTTP(S) URL")
    }));
}

#[tokio::test(start_paused = true)]
async fn a_token_from_a_cache_is_renewed_by_its_date() {
    let tokens = Origin::start(|exchange| {
        let soon = wall_time()
            .duration_since(UNIX_EPOCH)
            .expect("it is later")
            .as_secs()
            + 2;
        let token = format!(r#"{{"access_token":"t","expires_in":"86400","expires_on":"{soon}"}}"#);
        Box::pin(async move { exchange.answer("200 OK", "", token).await })
    })
    .await;

    let machine = format!(
        "type = \"azure_managed_identity\", resource = \"api://orders\", endpoint = \"{}\"",
        tokens.url()
    );
    let _gateway = Gateway::start(&with_credentials(&Origin::ok().await, &machine)).await;
    until("a second token", || tokens.count() > 1).await;
}

#[tokio::test]
async fn a_fixed_credential_needs_no_server() {
    let origin = Origin::ok().await;
    let basic = "type = \"basic\", user = \"shop\", password = { env = \"TOKEN\" }";
    let key = "type = \"header\", name = \"x-functions-key\", value = { env = \"TOKEN\" }";
    for credentials in [basic, key] {
        let gateway = Gateway::start(&with_credentials(&origin, credentials)).await;
        let request = "GET / HTTP/1.1\r\nhost: a.test\r\nauthorization: Basic mine\r\n\
                       x-functions-key: mine\r\n\r\n";
        assert_eq!(ask(gateway.main(), request).await.status, 200);
    }

    let [basic, key] = &origin.requests()[..] else {
        panic!("two requests")
    };

    // `shop:` and the token, in base64.
    assert_eq!(
        authorization(basic),
        "Basic c2hvcDowMTIzNDU2Nzg5YWJjZGVmMDEyMzQ1Njc4OWFiY2RlZg=="
    );
    assert_eq!(
        (
            key.fields.get("x-functions-key"),
            key.fields.get("authorization")
        ),
        (Some(TOKEN), Some("Basic mine"))
    );
}

#[tokio::test]
async fn a_header_that_a_route_sets_comes_first() {
    let origin = Origin::ok().await;
    let tokens = issuing(3_600).await;
    let text = with_credentials(&origin, &oauth(&tokens))
        + "request = { set = { authorization = \"Bearer of-the-route\" } }\n";
    let gateway = Gateway::start(&text).await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(authorization(&origin.request()), "Bearer of-the-route");
}

#[tokio::test]
async fn without_a_token_callers_get_503_and_operators_the_reason() {
    let origin = Origin::ok().await;
    let refusal = r#"{"error":"invalid_client","error_description":"0123456789abcdef0123456789abcdef is not a secret of mine"}"#;
    let tokens = Origin::saying("401 Unauthorized", refusal).await;
    let text = with_credentials(&origin, &oauth(&tokens))
        + "[admin]\nbind = \"127.0.0.1:0\"\n"
        + &listener("");
    let gateway = Gateway::start(&text).await;
    let refused = get(gateway.main(), "/").await;
    refused.refuses(503, "E5036");
    assert_eq!(refused.fields.get("retry-after"), Some("1"));

    let admin = gateway.admin();
    let token = gateway.admin_token();
    let shown = ask(
        admin,
        format!(
            "GET /v1/upstreams HTTP/1.1\r\nhost: {admin}\r\nauthorization: Bearer {token}\r\n\r\n"
        ),
    )
    .await;

    let state = &shown.json()[0]["credentials"];
    assert_eq!(state["token"], "missing");
    assert_eq!(
        state["last_error"]["what"],
        "the token endpoint returned status 401: invalid_client: •••• is not a secret of mine"
    );
    assert!(!shown.text().contains(TOKEN));
    assert_eq!(
        (origin.count(), tokens.count()),
        (0, 1),
        "a request that is refused for its content is not repeated at once"
    );
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_refuses_the_token_has_it_renewed_once() {
    let tokens = issuing(3_600).await;
    let origin = Origin::saying("401 Unauthorized", "").await;
    let gateway = Gateway::start(&with_credentials(&origin, &oauth(&tokens))).await;
    assert_eq!(get(gateway.main(), "/").await.status, 401);

    until("a second token", || tokens.count() == 2).await;
    eventually("a request with it", async || {
        assert_eq!(get(gateway.main(), "/").await.status, 401);
        origin
            .requests()
            .last()
            .is_some_and(|request| authorization(request) == "Bearer token-2")
    })
    .await;
    assert_eq!(get(gateway.main(), "/").await.status, 401);
    assert_eq!(tokens.count(), 2);
}

#[tokio::test]
async fn a_reload_keeps_the_token_unless_its_settings_change() {
    let origin = Origin::ok().await;
    let tokens = issuing(3_600).await;
    let text = with_credentials(&origin, &oauth(&tokens));
    let gateway = Gateway::start(&text).await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);

    gateway
        .reload(&text.replace("credentials =", "via = true\ncredentials ="))
        .await
        .expect("a good text");
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(tokens.count(), 1);

    gateway
        .reload(&text.replace("client_id = \"shop\"", "client_id = \"store\""))
        .await
        .expect("a good text");
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(
        origin
            .requests()
            .iter()
            .map(authorization)
            .collect::<Vec<_>>(),
        ["Bearer token-1", "Bearer token-1", "Bearer token-2"]
    );
}

/// Accepts one tunnel after the other, all to `server`, and records where they were to lead.
async fn proxy(server: &Origin) -> (String, Arc<Mutex<Vec<String>>>) {
    let listening = shoal_tests::ports::listen();
    let url = format!(
        "http://me:secret@{}",
        listening
            .local_addr()
            .expect("a bound listener has an address")
    );

    let asked = Arc::new(Mutex::new(Vec::new()));
    let server = server.address;
    let record = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listening.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(caller.read_u8().await.expect("a whole head"));
            }

            record
                .lock()
                .expect("no test panics in here")
                .push(String::from_utf8(head).expect("text"));
            caller
                .write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
                .await
                .expect("an open connection");

            let mut server = TcpStream::connect(server).await.expect("it listens");
            let _ = copy_bidirectional(&mut caller, &mut server).await;
        }
    });

    (url, asked)
}

#[tokio::test]
async fn a_token_endpoint_is_reached_through_the_proxy_and_endpoints_are_not() {
    let authority = Authority::new();
    let origin = Origin::ok().await;
    let files = authority.issue("login", &["login.test"]);
    let tokens = Origin::start_tls(authority.acceptor(&files, &["http/1.1"]), |exchange| {
        issue(exchange, 1, 3_600)
    })
    .await;
    let (url, asked) = proxy(&tokens).await;

    let credentials = format!(
        "{}, ca = {:?}",
        oauth(&tokens).replace(&tokens.url(), "https://login.test"),
        authority.file()
    );
    let gateway = read(&with_credentials(&origin, &credentials)).expect("a good text");

    let environment = [
        ("HTTPS_PROXY".to_string(), url),
        (
            "HTTP_PROXY".to_string(),
            format!("http://{}", unused_address()),
        ),
    ];
    let options = StartOptions {
        proxy: ProxySettings::from_environment(&environment.into()),
        ..StartOptions::default()
    };

    let gateway = Gateway::from_node(
        start_with_options(shoal_tests::world(), gateway, options)
            .await
            .expect("it starts"),
    );
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(authorization(&origin.request()), "Bearer token-1");

    let asked = asked.lock().expect("no test panics in here").clone();
    assert_eq!(
        asked,
        [
            "CONNECT login.test:443 HTTP/1.1\r\nhost: login.test:443\r\n\
             proxy-authorization: Basic bWU6c2VjcmV0\r\n\r\n"
        ]
    );
}
