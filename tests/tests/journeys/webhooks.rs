//! A route with a provider of type `webhook` serves only what its sender has signed.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use http::Method;
use jsonwebtoken::{Algorithm, EncodingKey};
use serde_json::json;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    gateway::{self, SCRAPER, TOKEN},
    http2::{self, H2Caller},
    in_front_of, request,
    tokens::{Issuer, SigningKey, now},
    websocket,
};

/// Parsing and writing it again would change it.
const BODY: &str = "{ \"title\": \"caf\\u00e9 🐟\",\r\n  \"n\": 1.0 }\n";

fn provider(name: &str, sender: &str, keys: &str) -> String {
    format!(
        "[auth.{name}]\ntype = 'webhook'\nsender = '{sender}'\nsecret = {{ env = 'TOKEN' }}\n\
         {keys}\n"
    )
}

async fn serving(sender: &str, route: &str) -> (Gateway, Origin) {
    let origin = Origin::ok().await;
    (
        Gateway::start(&(provider("hook", sender, "") + &in_front_of(&origin.url(), route))).await,
        origin,
    )
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let key = EncodingKey::from_secret(key).expect("a key");
    let signature =
        jsonwebtoken::crypto::sign(text.as_bytes(), &key, Algorithm::HS256).expect("it signs");
    URL_SAFE_NO_PAD.decode(signature).expect("base64")
}

fn hex_hmac(key: &str, text: &str) -> String {
    hmac(key.as_bytes(), text)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn by_github(body: &str) -> String {
    format!("x-hub-signature-256: sha256={}", hex_hmac(TOKEN, body))
}

fn by_stripe(time: u64) -> String {
    format!(
        "stripe-signature: t={time},v1={}",
        hex_hmac(TOKEN, &format!("{time}.{BODY}"))
    )
}

fn by_standard(family: &str, id: &str) -> String {
    let time = now();
    let signature = STANDARD.encode(hmac(
        &STANDARD.decode(TOKEN).expect("base64"),
        &format!("{id}.{time}.{BODY}"),
    ));
    format!("{family}-id: {id}\r\n{family}-timestamp: {time}\r\n{family}-signature: v1,{signature}")
}

fn posting(path: &str, fields: &[&str], body: &str) -> String {
    request(
        &format!("POST {path}"),
        &[fields, &[&format!("content-length: {}", body.len())]].concat(),
        body,
    )
}

async fn post(gateway: &Gateway, fields: &[&str], body: &str) -> Answer {
    ask(gateway.main(), posting("/", fields, body)).await
}

#[tokio::test]
async fn the_service_gets_the_body_and_the_signature_of_each_sender_as_they_came() {
    let signed = [
        ("github", by_github(BODY)),
        ("stripe", by_stripe(now())),
        ("standard", by_standard("webhook", "1")),
        ("standard", by_standard("svix", "1")),
    ];
    for (sender, fields) in signed {
        let (gateway, origin) = serving(sender, "").await;
        let mut caller = Caller::connect(gateway.main()).await;
        caller
            .ask(posting("/", &[&fields], BODY.trim_end()))
            .await
            .refuses(401, "E4014");
        caller
            .ask(posting("/", &[], BODY))
            .await
            .refuses(401, "E4010");

        assert_eq!(
            caller
                .ask(posting("/", &[&fields, "x-shoal-client: other"], BODY))
                .await
                .status,
            200,
            "{sender}"
        );

        let got = origin.request();
        assert_eq!(
            (got.text().as_str(), got.fields.all("x-shoal-client")),
            (BODY, vec!["hook"])
        );
        assert!(
            fields.lines().all(|line| got.raw_head.contains(line)),
            "{}",
            got.raw_head
        );
    }
}

#[tokio::test]
async fn a_body_is_verified_however_it_is_framed() {
    let (gateway, origin) = serving("github", "").await;
    let long = "x".repeat(500_000);
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .ask(posting("/", &[&by_github(BODY)], &long))
        .await
        .refuses(401, "E4014");
    caller
        .ask(posting("/", &[&by_github(BODY)], ""))
        .await
        .refuses(401, "E4014");

    assert_eq!(
        caller
            .ask(posting("/", &[&by_github(&long)], &long))
            .await
            .status,
        200
    );
    assert_eq!(
        caller.ask(posting("/", &[&by_github("")], "")).await.status,
        200
    );

    caller
        .send(request(
            "POST /",
            &[
                &by_github("a=1&b=%20"),
                "transfer-encoding: chunked",
                "expect: 100-continue",
            ],
            "",
        ))
        .await;

    assert!(caller.head().await.start.contains("100"));
    assert_eq!(
        caller
            .ask("4\r\na=1&\r\n5\r\nb=%20\r\n0\r\n\r\n")
            .await
            .status,
        200
    );

    let mut caller = H2Caller::connect(gateway.main()).await;
    for (body, status) in [("other", 401), (BODY, 200)] {
        let head = http2::request(Method::POST, "/").header(
            "x-hub-signature-256",
            format!("sha256={}", hex_hmac(TOKEN, BODY)),
        );
        assert_eq!(
            caller
                .send(head.body(http2::full(body)).expect("a request"))
                .await
                .status,
            status
        );
    }

    assert_eq!(
        origin
            .requests()
            .iter()
            .map(|got| got.text())
            .collect::<Vec<_>>(),
        [&long, "", "a=1&b=%20", BODY]
    );
    assert!(
        origin
            .requests()
            .iter()
            .all(|got| !got.fields.has("expect"))
    );
}

#[tokio::test]
async fn what_the_head_gives_away_is_refused_before_the_body_is_asked_for() {
    let (gateway, origin) = serving("stripe", "max_body = '1KiB'").await;
    for (field, length, status, code, detail) in [
        (
            "a: b".to_string(),
            9,
            401,
            "E4010",
            "`stripe-signature` header is missing",
        ),
        (
            by_stripe(now()).replace("v1", "v0"),
            9,
            401,
            "E4014",
            "expected `v1=`",
        ),
        (by_stripe(now() - 400), 9, 401, "E4015", "s old"),
        (by_stripe(now() + 400), 9, 401, "E4015", "s in the future"),
        (by_stripe(now()), 1025, 413, "E4130", "max_body"),
    ] {
        let answer = ask(
            gateway.main(),
            request(
                "POST /",
                &[
                    &field,
                    &format!("content-length: {length}"),
                    "expect: 100-continue",
                ],
                "",
            ),
        )
        .await;
        answer.refuses(status, code);
        assert!(answer.text().contains(detail), "{}", answer.text());
    }

    let endless = request(
        "POST /",
        &[&by_stripe(now()), "transfer-encoding: chunked"],
        &format!("401\r\n{}\r\n", "x".repeat(1025)),
    );
    ask(gateway.main(), endless).await.refuses(413, "E4130");
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn no_action_serves_a_request_that_is_not_verified() {
    let origin = Origin::ok().await;
    for (method, action, status) in [
        ("POST", "respond = { status = 204 }", 204),
        ("POST", "redirect = { path = '/other', status = 307 }", 307),
        (
            "GET",
            "service = 'up'\ncache = { ttl = '1m', per = 'all' }",
            200,
        ),
    ] {
        let route = format!(
            "[service.up]\nendpoints = ['{}']\n[[route]]\nmatch = '/'\n{action}\n",
            origin.url()
        );
        let gateway = Gateway::start(&(provider("hook", "github", "") + &route)).await;
        let signed = |body| {
            ask(
                gateway.main(),
                request(&format!("{method} /"), &[&by_github(body)], ""),
            )
        };

        assert_eq!(signed("").await.status, status, "{action}");
        signed(BODY).await.refuses(401, "E4014");
        post(&gateway, &[&by_github("")], BODY)
            .await
            .refuses(401, "E4014");
    }

    let (gateway, origin) = serving("github", "").await;
    let upgrade = websocket::hello("/").replacen("\r\n", &format!("\r\n{}\r\n", by_github("")), 1);
    ask(gateway.main(), upgrade).await.refuses(401, "E4014");
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn the_signature_is_of_the_body_before_the_route_changes_it() {
    let (gateway, origin) = serving("github", "request.json.remove = ['title']").await;
    let json = "content-type: application/json";
    post(&gateway, &[json, &by_github(BODY)], "no JSON")
        .await
        .refuses(401, "E4014");
    assert_eq!(
        post(&gateway, &[json, &by_github(BODY)], BODY).await.status,
        200
    );
    assert!(!origin.request().text().contains("title"));
}

#[tokio::test]
async fn forged_requests_use_up_no_limit_but_that_of_their_address() {
    for (key, after_forgeries) in [("client", 200), ("route", 200), ("client_ip", 429)] {
        let (gateway, _origin) = serving(
            "github",
            &format!("limit = 'l'\n[limit.l]\nrate = '1/h'\nburst = 2\nkey = '{key}'"),
        )
        .await;
        post(&gateway, &[&by_github("other")], BODY)
            .await
            .refuses(401, "E4014");
        post(&gateway, &[], BODY).await.refuses(401, "E4010");

        for status in [after_forgeries, after_forgeries, 429] {
            assert_eq!(
                post(&gateway, &[&by_github(BODY)], BODY).await.status,
                status,
                "{key}"
            );
        }
    }
}

#[tokio::test]
async fn only_verified_requests_are_stored_and_one_that_comes_again_is_stored_once() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let rest = format!(
        "[node]\nstate_dir = {:?}\n[service.up]\nendpoints = ['{}']\n[queue.q]\nsize = '1MiB'\n\
         deliver = {{ service = 'up' }}\n\
         [[route]]\nmatch = '/'\n\
         enqueue = {{ queue = 'q', id = 'header:webhook-id', headers = 'webhook-signature' }}\n",
        folder.path(),
        origin.url()
    );

    let gateway = Gateway::start(&(provider("hook", "standard", "") + &rest)).await;
    post(&gateway, &[&by_standard("webhook", "1")], "forged")
        .await
        .refuses(401, "E4014");
    post(
        &gateway,
        &[&by_standard("webhook", "1"), "connection: webhook-id"],
        BODY,
    )
    .await
    .refuses(400, "E4000");

    for (family, is_replayed) in [("webhook", false), ("webhook", true), ("svix", true)] {
        let answer = post(&gateway, &[&by_standard(family, "1")], BODY).await;
        assert_eq!(
            (answer.status, answer.fields.has("idempotent-replayed")),
            (202, is_replayed)
        );
    }

    let got = origin
        .until("the message is delivered", |got| got.complete)
        .await;
    assert_eq!(
        (got.text().as_str(), got.fields.get("x-shoal-client")),
        (BODY, Some("hook"))
    );
    assert!(got.fields.has("webhook-signature"));
}

#[tokio::test]
async fn beside_other_providers_a_signature_counts_and_is_passed_on_only_if_it_is_right() {
    let origin = Origin::ok().await;
    let key = SigningKey::new("k");
    let issuer = Issuer::start(&[&key]).await;
    let providers = format!(
        "[auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = '*'\n",
        issuer.url()
    ) + &provider("hook", "standard", "");

    let token = format!(
        "authorization: Bearer {}",
        key.sign(&issuer.claims(json!({ "sub": "ann" })))
    );
    let signed = by_standard("svix", "1");

    let gateway = Gateway::start(
        &(providers.clone() + &in_front_of(&origin.url(), "auth = ['hook', 'staff']")),
    )
    .await;

    post(&gateway, &[&signed], "forged")
        .await
        .refuses(401, "E4014");
    assert_eq!(
        post(&gateway, &[&signed, &token], "by ann").await.status,
        200
    );
    assert!(!origin.request().fields.has("svix-signature"));
    assert_eq!(post(&gateway, &[&signed], BODY).await.status, 200);

    gateway
        .reload(&(providers + &in_front_of(&origin.url(), "auth = { all = ['hook', 'staff'] }")))
        .await
        .expect("a good file");

    post(&gateway, &[&signed, &token], "by ann")
        .await
        .refuses(401, "E4014");
    post(&gateway, &[&signed], BODY).await.refuses(401, "E4010");
    assert_eq!(post(&gateway, &[&signed, &token], BODY).await.status, 200);
}

#[tokio::test]
async fn in_shadow_mode_a_forged_request_passes_whole_and_without_a_client() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &(provider("hook", "github", "mode = 'shadow'") + &in_front_of(&origin.url(), "")),
    )
    .await;
    assert_eq!(
        post(&gateway, &[&by_github("other")], BODY).await.status,
        200
    );
    assert_eq!(
        (
            origin.request().text().as_str(),
            origin.request().fields.get("x-shoal-client")
        ),
        (BODY, None)
    );
}

#[tokio::test]
async fn while_a_secret_is_changed_both_are_accepted() {
    let (gateway, origin) = serving("github", "").await;
    let old = by_github(BODY);
    let new = format!("x-hub-signature-256: sha256={}", hex_hmac(SCRAPER, BODY));
    for (secret, expected) in [
        ("[{ env = 'TOKEN' }, { env = 'SCRAPER' }]", [200, 200]),
        ("{ env = 'SCRAPER' }", [401, 200]),
    ] {
        let text = provider("hook", "github", "").replace("{ env = 'TOKEN' }", secret)
            + &in_front_of(&origin.url(), "");
        gateway.reload(&text).await.expect("a good file");
        assert_eq!(
            [
                post(&gateway, &[&old], BODY).await.status,
                post(&gateway, &[&new], BODY).await.status
            ],
            expected
        );
    }
}

#[test]
fn what_cannot_work_is_an_error_that_does_not_show_the_secret() {
    let second = provider("other", "stripe", "");
    for (sender, keys, route, secret, expected) in [
        (
            "github",
            "",
            "auth = { optional = 'hook' }",
            TOKEN,
            "cannot be optional",
        ),
        (
            "github",
            "",
            "scopes = 'read'",
            TOKEN,
            "only verifies webhook signatures",
        ),
        ("github", "", "websocket = true", TOKEN, "are not signed"),
        (
            "github",
            "tolerance = '1m'",
            "",
            TOKEN,
            "do not include a timestamp",
        ),
        (
            "github",
            "query = 'signature'",
            "",
            TOKEN,
            "does not apply to",
        ),
        ("github", &second, "", TOKEN, "which of them it accepts"),
        ("github", "", "", "\t \n", "only whitespace"),
        (
            "standard",
            "header = 'signature'",
            "",
            TOKEN,
            "fixed header names",
        ),
        ("standard", "", "", "whsec_!!!!", "expected base64"),
        ("standard", "", "", "v1,whsec_", "expected base64"),
        ("standard", "", "", "whpk_AAAA", "asymmetric"),
    ] {
        let text = provider("hook", sender, keys).replace("TOKEN", "HOOK")
            + &in_front_of("http://127.0.0.1:1", route);
        let problems = gateway::read_with(&text, &[("HOOK", secret)]).expect_err(expected);
        assert!(
            problems.contains(expected) && !problems.contains(secret),
            "{problems}"
        );
    }
}

#[tokio::test]
async fn slack_gets_its_challenge_and_200_and_an_event_that_it_sends_again_is_stored_once() {
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let rest = format!(
        "[node]\nstate_dir = {:?}\n[service.up]\nendpoints = ['{}']\n[queue.q]\n\
         deliver.service = 'up'\n\
         [[route]]\nmatch = '/'\nenqueue = {{ queue = 'q', id = 'body:event.id', status = 200 }}",
        folder.path(),
        origin.url()
    );

    let gateway = Gateway::start(&(provider("hook", "slack", "") + &rest)).await;
    let send = async |body: &str| {
        let time = now();
        let signature = format!(
            "x-slack-signature: v0={}",
            hex_hmac(TOKEN, &format!("v0:{time}:{body}"))
        );
        post(
            &gateway,
            &[&format!("x-slack-request-timestamp: {time}"), &signature],
            body,
        )
        .await
    };

    assert_eq!(
        send(r#"{"type":"url_verification","challenge":"a\"b"}"#)
            .await
            .json(),
        json!({ "challenge": "a\"b" })
    );

    for (body, is_repeated) in [
        (r#"{"event":{"id":7},"try":1}"#, false),
        (r#"{"event":{"id":7},"try":2}"#, true),
        ("a=b", false),
        ("a=b", false),
    ] {
        let answer = send(body).await;
        assert_eq!(
            (
                answer.status,
                answer.text(),
                answer.fields.get("idempotent-replayed").is_some()
            ),
            (200, String::new(), is_repeated)
        );
    }

    gateway
        .drain(
            std::time::Duration::ZERO,
            std::time::Duration::from_secs(60),
        )
        .await;
    assert_eq!(origin.count(), 3);
}
