//! NTLM and Negotiate sign in a connection. It then belongs to the connection of its caller.

use shoal_tests::{Caller, Gateway, Origin, get, http2, in_front_of, request, wait::until};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

/// Takes `NTLM hello` and then `NTLM NAME` on one connection, or `Negotiate NAME`. Answers each
/// later request there with the name.
async fn intranet() -> Origin {
    let users = Arc::new(Mutex::new(HashMap::new()));
    Origin::start(move |exchange| {
        let mut users = users.lock().expect("no test panics with it");
        let connection = exchange.request.connection;
        match exchange
            .request
            .fields
            .get("authorization")
            .and_then(|value| value.split_once(' '))
        {
            Some(("NTLM", "hello")) => _ = users.insert(connection, None),
            Some((scheme, name)) if scheme != "NTLM" || users.contains_key(&connection) => {
                _ = users.insert(connection, Some(name.to_string()))
            }
            _ => {}
        }

        match users.get(&connection).cloned().flatten() {
            Some(name) => {
                Box::pin(exchange.answer("200 OK", "cache-control: max-age=60\r\n", name))
            }
            None => Box::pin(exchange.answer("401 Unauthorized", "www-authenticate: NTLM\r\n", "")),
        }
    })
    .await
}

async fn start(keys: &str) -> ([Origin; 2], Gateway) {
    let origins = [intranet().await, intranet().await];
    let endpoints = origins.each_ref().map(Origin::url);
    let service = format!(
        "[node]\ntrusted_proxies = [\"127.0.0.0/8\"]\n[service.up]\nendpoints = {endpoints:?}\n\
         balance = \"round_robin\"\n"
    );
    let gateway = Gateway::start(&format!(
        "{service}[[route]]\nmatch = \"/**\"\nservice = \"up\"\n{keys}"
    ))
    .await;
    (origins, gateway)
}

async fn sign_in(gateway: &Gateway, name: &str) -> Caller {
    let mut caller = Caller::connect(gateway.main()).await;
    assert_eq!(
        caller
            .ask(request("GET /", &["authorization: NTLM hello"], ""))
            .await
            .status,
        401
    );
    assert_eq!(
        caller
            .ask(request(
                "GET /",
                &[&format!("authorization: NTLM {name}")],
                ""
            ))
            .await
            .text(),
        name
    );

    caller
}

#[tokio::test]
async fn each_caller_stays_who_it_is_and_no_other_caller_becomes_it() {
    for keys in ["", "cache = true"] {
        let (origins, gateway) = start(keys).await;
        let (mut ann, mut bob) = (
            sign_in(&gateway, "ann").await,
            sign_in(&gateway, "bob").await,
        );

        for _ in 0..4 {
            assert_eq!(get(gateway.main(), "/").await.status, 401);
            assert_eq!(
                (ann.get("/").await.text(), bob.get("/").await.text()),
                ("ann".into(), "bob".into())
            );
        }

        let open = || origins.iter().map(Origin::open).sum::<usize>();
        let before = open();
        drop((ann, bob));
        until("their connections to be closed", || open() <= before - 2).await;
        assert_eq!(get(gateway.main(), "/").await.status, 401);
    }
}

#[tokio::test]
async fn callers_that_share_the_connection_of_a_trusted_proxy_are_told_apart() {
    let (_origins, gateway) = start("").await;
    let mut proxy = Caller::connect(gateway.main()).await;
    assert_eq!(
        proxy
            .ask(request(
                "GET /",
                &["x-forwarded-for: 192.0.2.1", "authorization: negotiate ann"],
                ""
            ))
            .await
            .text(),
        "ann"
    );

    for _ in 0..4 {
        assert_eq!(
            proxy
                .ask(request("GET /", &["x-forwarded-for: 192.0.2.2"], ""))
                .await
                .status,
            401
        );
        assert_eq!(
            proxy
                .ask(request("GET /", &["x-forwarded-for: 192.0.2.1"], ""))
                .await
                .text(),
            "ann"
        );
    }
}

#[tokio::test]
async fn a_caller_of_http_2_keeps_its_login_to_itself() {
    let (_origins, gateway) = start("").await;
    let mut ann = http2::H2Caller::connect(gateway.main()).await;
    let signed = http2::request(http::Method::GET, "/")
        .header("authorization", "Negotiate ann")
        .body(http2::nothing());
    assert_eq!(ann.send(signed.expect("a request")).await.text(), "ann");

    for _ in 0..4 {
        assert_eq!(get(gateway.main(), "/").await.status, 401);
    }
    assert_eq!(ann.get("/").await.text(), "ann");
}

#[tokio::test]
async fn a_login_stays_at_its_side_of_a_split() {
    let origins = [intranet().await, intranet().await];
    let services = format!(
        "[service.a]\nendpoints = ['{}']\n[service.b]\nendpoints = ['{}']\n",
        origins[0].url(),
        origins[1].url()
    );
    let gateway = Gateway::start(
        &(services + "[[route]]\nmatch = '/**'\nsplit = [{ service = 'a' }, { service = 'b' }]"),
    )
    .await;

    for _ in 0..20 {
        assert_eq!(sign_in(&gateway, "ann").await.get("/").await.text(), "ann");
    }
}

#[tokio::test]
async fn a_login_at_an_authorisation_service_admits_no_other_caller() {
    let (checker, origin) = (intranet().await, Origin::saying("200 OK", "ann").await);
    let provider = format!(
        "[auth.windows]\ntype = 'external'\nurl = '{}/check'\ntimeout = '30s'\n",
        checker.url()
    );
    let gateway = Gateway::start(&(provider + &in_front_of(&origin.url(), ""))).await;
    let mut ann = sign_in(&gateway, "ann").await;
    assert_eq!(
        (
            get(gateway.main(), "/").await.status,
            ann.get("/").await.status
        ),
        (401, 200)
    );
}

#[tokio::test(start_paused = true)]
async fn idle_callers_with_a_login_leave_the_authorisation_service_to_others() {
    let (checker, origin) = (intranet().await, Origin::saying("200 OK", "ann").await);
    let provider = format!(
        "[auth.windows]\ntype = 'external'\nurl = '{}/check'\ntimeout = '30s'\n",
        checker.url()
    );

    let node = "[node]\nmax_connections = 1000\nmax_connections_per_address = 1000\n";
    let gateway =
        Gateway::start(&[node, &provider, &in_front_of(&origin.url(), "")].concat()).await;
    let mut idle = Vec::new();
    for _ in 0..520 {
        idle.push(sign_in(&gateway, "ann").await);
    }
    assert_eq!(checker.open(), idle.len());
}
