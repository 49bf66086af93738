//! Signed tokens: which callers are admitted, what endpoints learn of them, and how issuers' keys
//! arrive.

mod browsers;
mod issuer_keys;
mod recipes;
mod route_rules;

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    cluster::{Cluster, together},
    tokens::{Issuer, SigningKey, now},
};

async fn show(gateway: &Gateway, path: &str, fields: &str) -> Answer {
    ask(
        gateway.main(),
        format!("GET {path} HTTP/1.1\r\nhost: a\r\n{fields}\r\n"),
    )
    .await
}

async fn bearer(gateway: &Gateway, token: &str) -> Answer {
    show(gateway, "/", &format!("authorization: Bearer {token}\r\n")).await
}

fn provider(issuer: &Issuer, rest: &str) -> String {
    format!(
        "[auth.staff]\ntype = \"jwt\"\nissuer = \"{}\"\naudiences = \"shop\"\n{rest}\n",
        issuer.url()
    )
}

fn route(origin: &Origin, rest: &str) -> String {
    format!(
        "[service.origin]\nendpoints = [\"{}\"]\n[[route]]\nmatch = \"/**\"\nservice = \"origin\"\n\
         {rest}\n",
        origin.url()
    )
}

#[tokio::test]
async fn endpoints_learn_what_the_issuer_says_and_nothing_that_the_caller_claims() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let origin = Origin::ok().await;
    let set = "request.set = { x-tenant = \"{claim.tenant.id}\", x-name = \"{claim.name}\" }";
    let gateway = Gateway::start(&[provider(&issuer, ""), route(&origin, set)].concat()).await;

    let token =
        key.sign(&issuer.claims(json!({ "azp": "web", "scope": "read", "tenant": { "id": 7 } })));
    let forged = "x-name: root\r\nx-tenant: 1\r\nx-shoal-client: root\r\n";
    let answer = show(
        &gateway,
        "/",
        &format!("authorization: bearer {token}\r\n{forged}"),
    )
    .await;

    assert_eq!(
        answer.status,
        200,
        "the first token waits for the issuer's keys: {}",
        answer.text()
    );

    let heard = origin.request();
    let field = |name: &str| heard.fields.get(name).map(str::to_string);
    assert_eq!(
        (
            field("x-shoal-client"),
            field("x-shoal-key"),
            field("x-shoal-scopes")
        ),
        (Some("web".into()), Some("ann".into()), Some("read".into()))
    );
    assert_eq!(
        (field("x-tenant"), field("x-name"), field("authorization")),
        (Some("7".into()), None, None)
    );

    let nothing = show(&gateway, "/", "").await;
    nothing.refuses(401, "E4010");
    assert_eq!(
        nothing.fields.get("www-authenticate"),
        Some("Bearer realm=\"shoal\"")
    );

    let expired = bearer(
        &gateway,
        &key.sign(&issuer.claims(json!({ "exp": now() - 100 }))),
    )
    .await;
    expired.refuses(401, "E4012");

    let challenge = "Bearer realm=\"shoal\", error=\"invalid_token\", error_description=\"the \
                     token has expired\"";
    assert_eq!(expired.fields.get("www-authenticate"), Some(challenge));
}

#[tokio::test(start_paused = true)]
async fn new_keys_are_fetched_when_a_token_needs_them_and_unknown_ones_not_again_and_again() {
    let (old, new, never) = (
        SigningKey::new("old"),
        SigningKey::new("new"),
        SigningKey::new("never"),
    );
    let issuer = Issuer::start(&[&old]).await;
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&[provider(&issuer, ""), route(&origin, "")].concat()).await;
    assert_eq!(
        bearer(&gateway, &old.sign(&issuer.claims(json!({}))))
            .await
            .status,
        200
    );

    issuer.rotate(&[&new]);
    let token = new.sign(&issuer.claims(json!({})));
    let waiting: Vec<_> = (0..20).map(|_| bearer(&gateway, &token)).collect();
    for answer in futures_util::future::join_all(waiting).await {
        assert_eq!(answer.status, 200);
    }

    let fetched = issuer.fetches();
    assert_eq!(fetched, 2, "all of them waited for one fetch");

    let unknown = never.sign(&issuer.claims(json!({})));
    for _ in 0..5 {
        bearer(&gateway, &unknown).await.refuses(401, "E4011");
    }
    assert_eq!(issuer.fetches(), fetched + 1);
}

#[tokio::test(start_paused = true)]
async fn tokens_are_accepted_while_the_issuer_is_away() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let origin = Origin::ok().await;
    let text = [provider(&issuer, ""), route(&origin, "")].concat();
    let gateway = Gateway::start(&text).await;
    let first = key.sign(&issuer.claims(json!({})));
    let second = key.sign(&issuer.claims(json!({ "sub": "bob" })));
    assert_eq!(bearer(&gateway, &first).await.status, 200);

    drop(issuer);
    assert_eq!(bearer(&gateway, &second).await.status, 200);

    gateway
        .reload(&text.replace("/**", "/{rest=**}"))
        .await
        .expect("a good configuration");
    assert_eq!(
        bearer(&gateway, &second).await.status,
        200,
        "a reload keeps the keys"
    );

    gateway
        .reload(&text.replace("type = \"jwt\"", "type = \"jwt\"\nleeway = \"5s\""))
        .await
        .expect("a good configuration");
    assert_eq!(
        bearer(&gateway, &second).await.status,
        200,
        "also if the provider has changed"
    );
}

#[tokio::test]
async fn each_provider_says_what_it_expects_and_any_of_them_suffices() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let origin = Origin::ok().await;
    let open = "[[route]]\nmatch = \"/open/**\"\nservice = \"origin\"\nauth = \"none\"\n";

    let keys = "[auth.partner]\ntype = \"api_key\"\nquery = \"api_key\"\n[admin]\n\
                bind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";
    let gateway = Gateway::start(
        &[
            keys.to_string(),
            provider(&issuer, "clients = 'records'"),
            route(&origin, "auth = [\"partner\", \"staff\"]"),
            open.to_string(),
        ]
        .concat(),
    )
    .await;
    let nothing = show(&gateway, "/", "").await;
    nothing.refuses(401, "E4010");

    assert_eq!(
        nothing.fields.all("www-authenticate"),
        [
            "ApiKey realm=\"shoal\", header=\"x-api-key\"",
            "Bearer realm=\"shoal\""
        ]
    );
    assert_eq!(
        bearer(&gateway, &key.sign(&issuer.claims(json!({}))))
            .await
            .status,
        200
    );

    let address = gateway.admin();
    let token = gateway.admin_token();
    let body = json!({ "client": "acme" }).to_string();
    let head = format!(
        "POST /apikeys HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-type: application/json\r\n"
    );

    let made = ask(
        address,
        format!("{head}content-length: {}\r\n\r\n{body}", body.len()),
    )
    .await
    .json();

    let secret = made["key"].as_str().expect("a key");
    assert_eq!(
        show(&gateway, &format!("/orders?a=1&api_key={secret}&b=2"), "")
            .await
            .status,
        200
    );
    assert_eq!(
        origin.requests()[1].target,
        "/orders?a=1&b=2",
        "the endpoint does not get the key"
    );

    assert_eq!(
        show(&gateway, &format!("/open/a?api_key={secret}&b=2"), "")
            .await
            .status,
        200
    );
    assert_eq!(
        origin.requests()[2].target,
        "/open/a?b=2",
        "nor does that of a route without authentication"
    );
    assert_eq!(
        show(&gateway, "/open/a?api_key=its-own", "").await.status,
        200
    );
    assert_eq!(origin.requests()[3].target, "/open/a?api_key=its-own");

    let status: Value = ask(
        address,
        format!(
            "GET /v1/auth HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n"
        ),
    )
    .await
    .json();
    assert_eq!(
        status[1]["issuer"]["keys"],
        json!([{ "id": "a", "type": "EC" }])
    );
    assert_eq!(status[1]["issuer"]["last_error"], Value::Null);
}

#[tokio::test]
async fn limits_count_by_a_claim() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &[
            provider(&issuer, ""),
            route(&origin, "limit = \"1/h per claim:tenant_id\""),
        ]
        .concat(),
    )
    .await;

    let token = |tenant: &str, sub: &str| {
        key.sign(&issuer.claims(json!({ "tenant_id": tenant, "sub": sub })))
    };
    assert_eq!(bearer(&gateway, &token("a", "ann")).await.status, 200);

    bearer(&gateway, &token("a", "bob"))
        .await
        .refuses(429, "E4290");
    assert_eq!(bearer(&gateway, &token("b", "bob")).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn one_node_asks_an_issuer_for_all() {
    let old = SigningKey::new("old");
    let new = SigningKey::new("new");
    let issuer = Issuer::start(&[&old]).await;
    let origin = Origin::ok().await;
    let cluster = Cluster::new();

    let rest = [
        provider(&issuer, ""),
        route(&origin, ""),
        "[listen.main]\nbind = \"127.0.0.1:0\"\n".to_string(),
    ]
    .concat();

    let (_seats, nodes) = together(
        cluster
            .three()
            .map(|seat| seat.with(&rest).with_long_waits()),
    )
    .await;

    let ask_all = async |token: String| {
        let request = format!("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n");
        let answers = nodes.iter().map(|node| ask(node.main(), request.clone()));
        futures_util::future::join_all(answers)
            .await
            .iter()
            .map(|answer| answer.status)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        ask_all(old.sign(&issuer.claims(json!({})))).await,
        [200, 200, 200]
    );

    let before = issuer.fetches();
    issuer.rotate(&[&new]);
    assert_eq!(
        ask_all(new.sign(&issuer.claims(json!({})))).await,
        [200, 200, 200]
    );
    assert_eq!(issuer.fetches() - before, 1);
}
