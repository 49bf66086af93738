//! A WebSocket or an event stream ends when the credential with which it was opened does.

use super::{oauth::Issuer, one_client::asking_listener};
use serde_json::{Value, json};
use shoal_tests::{
    Caller, Gateway, Origin,
    certificates::Authority,
    cluster::Node,
    request,
    setups::together::{node, route, send, service, write},
    tokens::{SigningKey, now},
    wait::until,
    websocket::{KEY, welcome},
};
use std::time::Duration;
use tokio::time::timeout;

const OWN_TOKENS: &str = "[listen.main]\nbind = '127.0.0.1:0'\nserve = ['auth']\n\
                          [auth.keys]\ntype = 'api_key'\n\
                          [auth.own]\ntype = 'jwt'\nissuer = 'cluster'\n";
const FORM: &str = "content-type: application/x-www-form-urlencoded";

/// An endpoint whose WebSockets and streams never end.
async fn streaming() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let head = match &*exchange.request.target {
                "/socket" => welcome(),
                "/upload" => return exchange.silence().await,
                _ => "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n".into(),
            };
            exchange.say(head).await?;
            std::future::pending().await
        })
    })
    .await
}

async fn open(mut caller: Caller, path: &str, credential: &str) -> Caller {
    let key = format!("sec-websocket-key: {KEY}");
    let mut fields = vec![credential];
    if path == "/socket" {
        let upgrade = ["upgrade: websocket", "connection: upgrade"];
        fields.extend(
            upgrade
                .into_iter()
                .chain(["sec-websocket-version: 13", &key]),
        );
    }

    caller
        .send(request(&format!("GET {path}"), &fields, ""))
        .await;
    let head = caller.head().await;
    assert!(head.start.contains(" 101 ") || head.start.contains(" 200 "));
    caller
}

/// Whether the connection ends within one interval of the check, and a margin.
async fn ends(caller: &mut Caller) -> bool {
    timeout(Duration::from_secs(6), caller.end()).await.is_ok()
}

async fn new_key(node: &Node, order: Value) -> (String, String) {
    let made = node.post("/v1/apikeys", order).await.json();
    let text = |name: &str| made[name].as_str().expect("a text").to_string();
    (text("id"), format!("x-api-key: {}", text("key")))
}

/// Returns a form with the credentials of a new secret.
async fn new_secret(node: &Node, client: &str) -> String {
    node.post("/v1/clients", json!({ "name": client })).await;
    let path = format!("/v1/clients/{client}/secret");
    let made = node.post(&path, json!({})).await.json();
    let secret = made["key"].as_str().expect("a secret");
    format!("client_id={client}&client_secret={secret}")
}

#[tokio::test(start_paused = true)]
async fn a_revocation_ends_the_streams_of_its_key_client_or_token_and_no_others() {
    let origin = streaming().await;
    let routes = route("/**", "auth = ['keys', 'own']\nservice = 'up'");
    let (node, _cluster) = node(&format!("{OWN_TOKENS}{}{routes}", service(&origin))).await;
    let connect = async || Caller::connect(node.main()).await;

    for (path, client) in [("/socket", "acme"), ("/events", "globex")] {
        let secret = new_secret(&node, client).await;
        let grant = format!("grant_type=client_credentials&{secret}");
        let issued = send(&node, "POST /auth", &[FORM], &grant).await.json();
        let token = issued["access_token"].as_str().expect("a token");
        let (id, lost) = new_key(&node, json!({ "client": client })).await;
        let (_, kept) = new_key(&node, json!({ "client": client })).await;

        let bearer = format!("authorization: Bearer {token}");
        let mut by_token = open(connect().await, path, &bearer).await;
        let mut by_lost = open(connect().await, path, &lost).await;
        let mut by_kept = open(connect().await, path, &kept).await;

        node.call(&format!("DELETE /v1/apikeys/{id}"), "").await;
        assert!(
            ends(&mut by_lost).await && !ends(&mut by_token).await,
            "{path}"
        );

        let revocation = format!("token={token}&{secret}");
        send(&node, "POST /auth/revoke", &[FORM], &revocation).await;
        assert!(
            ends(&mut by_token).await && !ends(&mut by_kept).await,
            "{path}"
        );

        node.call(&format!("DELETE /v1/clients/{client}"), "").await;
        assert!(ends(&mut by_kept).await, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_needs_each_of_several_credentials_and_an_upload_ends_before_its_response() {
    let origin = streaming().await;
    let routes = route("/upload", "auth = 'keys'\nservice = 'up'")
        + &route("/socket", "auth.all = ['keys', 'own']\nservice = 'up'")
        + &route("/events", "auth.all = ['own', 'keys']\nservice = 'up'");
    let (node, _cluster) = node(&format!("{OWN_TOKENS}{}{routes}", service(&origin))).await;
    let connect = async || Caller::connect(node.main()).await;

    let secret = new_secret(&node, "acme").await;
    let grant = format!("grant_type=client_credentials&{secret}");
    let issued = send(&node, "POST /auth", &[FORM], &grant).await.json();
    let token = issued["access_token"].as_str().expect("a token");
    let (id, key) = new_key(&node, json!({ "client": "acme" })).await;

    let both = format!("{key}\r\nauthorization: Bearer {token}");
    let mut socket = open(connect().await, "/socket", &both).await;
    let mut events = open(connect().await, "/events", &both).await;
    assert!(!ends(&mut socket).await && !ends(&mut events).await);

    let mut upload = connect().await;
    let head = request("POST /upload", &[&key, "transfer-encoding: chunked"], "");
    upload.send(head + "1\r\na\r\n").await;
    until("the upload to begin", || origin.open() == 3).await;

    node.call(&format!("DELETE /v1/apikeys/{id}"), "").await;
    upload.answer().await.refuses(401, "E4012");
    assert!(ends(&mut socket).await && ends(&mut events).await);
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_after_a_ban_or_a_change_of_its_key() {
    let origin = streaming().await;
    let routes = route("/**", "auth = 'keys'\nscopes = 'read'\nservice = 'up'");
    let (node, _cluster) = node(&format!("{OWN_TOKENS}{}{routes}", service(&origin))).await;

    for (client, path, change) in [
        ("acme", "/socket", Some(json!({ "scopes": ["write"] }))),
        (
            "bolt",
            "/events",
            Some(json!({ "networks": ["10.0.0.0/8"] })),
        ),
        ("core", "/events", None),
    ] {
        let (id, key) = new_key(&node, json!({ "client": client, "scopes": ["read"] })).await;
        let mut caller = open(Caller::connect(node.main()).await, path, &key).await;
        assert!(!ends(&mut caller).await, "{client}");

        let changed = match change {
            Some(terms) => {
                node.call(&format!("PATCH /v1/apikeys/{id}"), &terms.to_string())
                    .await
            }
            None => node.post("/v1/bans", json!({ "client": client })).await,
        };
        assert!(changed.status < 300, "{}", changed.text());
        assert!(ends(&mut caller).await, "{client}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_when_its_route_no_longer_admits_its_caller() {
    let origin = streaming().await;
    let file = |keys: &str| service(&origin) + &route("/**", &format!("service = 'up'\n{keys}"));

    for (keys, is_refused) in [
        ("allow = ['10.0.0.0/8']", true),
        ("require = \"client_ip == '10.0.0.1'\"", true),
        ("auth = 'keys'\n[auth.keys]\ntype = 'api_key'", true),
        (
            "allow = ['127.0.0.0/8']\nrequire = \"method == 'GET'\"",
            false,
        ),
    ] {
        let gateway = Gateway::start(&file("")).await;
        let mut caller = open(Caller::connect(gateway.main()).await, "/events", "x-a: b").await;
        gateway.reload(&file(keys)).await.expect("it is valid");
        assert_eq!(ends(&mut caller).await, is_refused, "{keys}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_with_the_key_or_the_audience_of_its_token() {
    let (origin, folder) = (streaming().await, tempfile::tempdir().expect("a folder"));
    let (old, new) = (SigningKey::new("one"), SigningKey::new("one"));
    let file = |keys: &[&SigningKey], audience: &str| {
        let keys: Vec<_> = keys.iter().map(|key| key.published(json!({}))).collect();
        write(
            folder.path(),
            "keys.json",
            json!({ "keys": keys }).to_string(),
        );
        format!(
            "[auth.staff]\ntype = 'jwt'\nissuer = 'https://staff.test'\naudiences = ['{audience}']\n\
             jwks = {:?}\n{}{}",
            folder.path().join("keys.json"),
            service(&origin),
            route("/**", "service = 'up'")
        )
    };
    let claims =
        json!({ "iss": "https://staff.test", "aud": "shop", "sub": "ann", "exp": now() + 300 });
    let token = format!("authorization: Bearer {}", old.sign(&claims));

    for (keys, audience, is_refused) in [
        (&[&new, &old][..], "shop", false),
        (&[&new], "shop", true),
        (&[&old], "payroll", true),
    ] {
        let gateway = Gateway::start(&file(&[&old], "shop")).await;
        let mut caller = open(Caller::connect(gateway.main()).await, "/events", &token).await;
        gateway
            .reload(&file(keys, audience))
            .await
            .expect("it is valid");
        assert_eq!(
            ends(&mut caller).await,
            is_refused,
            "{} keys, {audience}",
            keys.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_when_its_password_is_changed_or_removed() {
    const ANN: &str = "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";
    const BOB: &str = "bob:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=\n";

    let (origin, folder) = (streaming().await, tempfile::tempdir().expect("a folder"));
    let text = format!(
        "[auth.staff]\ntype = 'basic'\nfile = {:?}\n{}{}",
        folder.path().join("users"),
        service(&origin),
        route("/**", "service = 'up'")
    );

    for (users, is_refused) in [
        (format!("{BOB}{ANN}"), false),
        (BOB.into(), true),
        (BOB.replace("bob", "ann"), true),
    ] {
        write(folder.path(), "users", ANN);
        let gateway = Gateway::start(&text).await;
        let login = "authorization: Basic YW5uOnNlY3JldA==";
        let mut caller = open(Caller::connect(gateway.main()).await, "/socket", login).await;

        write(folder.path(), "users", &users);
        gateway.reload(&text).await.expect("it is valid");
        assert_eq!(ends(&mut caller).await, is_refused, "{users}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_certificate_loses_its_streams() {
    let (authority, origin) = (Authority::new(), streaming().await);
    let list = authority.revoke_in_list(1, &[], 2100);
    let text = asking_listener(&authority, &format!(", client_crl = {list:?}"))
        + &service(&origin)
        + &route("/**", "service = 'up'");
    let gateway = Gateway::start(&text).await;

    let mut callers = Vec::new();
    for (path, serial) in [("/socket", 7), ("/events", 7), ("/socket", 8)] {
        let certificate = authority.issue_numbered("ann", serial);
        let address = gateway.listener("partners");
        let caller = authority.try_call(address, "shop.test", Some(&certificate));
        let caller = caller.await.expect("a handshake");
        callers.push((open(caller, path, "x-a: b").await, serial));
    }

    authority.revoke_in_list(2, &[7], 2100);
    gateway.reload(&text).await.expect("a newer list");
    for (mut caller, serial) in callers {
        assert_eq!(ends(&mut caller).await, serial == 7);
    }
}

#[tokio::test(start_paused = true)]
async fn a_banned_client_gets_no_token() {
    let (node, _cluster) = node(OWN_TOKENS).await;
    let secret = new_secret(&node, "acme").await;
    let grant = format!("grant_type=client_credentials&{secret}");
    assert_eq!(send(&node, "POST /auth", &[FORM], &grant).await.status, 200);

    node.post("/v1/bans", json!({ "client": "acme" })).await;
    let refused = send(&node, "POST /auth", &[FORM], &grant).await;
    assert_eq!(refused.status, 429);
    assert!(refused.fields.get("retry-after").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_reset_or_a_revocation_says_when_its_name_cannot_mean_a_caller() {
    let text = "[auth.people]\ntype = 'jwt'\nissuer = 'https://issuer.test'\naudiences = 'a'\n\
                jwks = 'http://127.0.0.1:1/keys'\nclients = 'separate'\n\
                [limit.each]\nrate = '1/s'\nkey = 'client'\n";
    let routes = route("/", "limit = 'each'\nrespond.body = ''");
    let (node, _cluster) = node(&format!("{text}{routes}")).await;

    let warning = async |name: &str| {
        let reset = node.post("/v1/limits/each/reset", json!({ "key": [name] }));
        reset.await.json()["warning"].to_string()
    };
    assert!(warning("ann").await.contains("`people:ann`"));
    assert_eq!(warning("people:ann").await, "null");

    let revoked = node.call("DELETE /v1/clients/people:ann", "").await;
    revoked.refuses(404, "E9040");
    assert!(revoked.text().contains("at its issuer"));
}

#[tokio::test(start_paused = true)]
async fn a_stream_ends_when_the_issuer_revokes_its_opaque_token_and_not_when_it_expires() {
    let (issuer, origin) = (Issuer::start().await, streaming().await);
    let provider = issuer.provider("partners", "cache = '1s'");
    let routes = route("/**", "service = 'up'\nscopes = 'read'");
    let (node, _cluster) = node(&format!("{provider}{}{routes}", service(&origin))).await;

    let inactive = json!({ "active": false });
    let narrowed = json!({ "active": true, "aud": "orders", "sub": "narrowed", "scope": "none" });
    for (token, lifetime, answer, has_ended) in [
        ("revoked", 30, &inactive, true),
        ("narrowed", 3_600, &narrowed, true),
        ("unanswered", 3_600, &json!(500), false),
        ("expired", 9, &inactive, false),
    ] {
        issuer.grant(token, json!({ "scope": "read", "exp": now() + lifetime }));
        let bearer = format!("authorization: Bearer {token}");
        let mut caller = open(Caller::connect(node.main()).await, "/events", &bearer).await;
        assert!(!ends(&mut caller).await, "{token}");

        issuer.say(token, answer.clone());
        assert_eq!(ends(&mut caller).await, has_ended, "{token}");
    }
}
