//! Failover to other services, and operations that a body names.

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    clock::takes_ms,
    cluster::{Cluster, together},
    gateway::{SCRAPER, TOKEN, read},
    in_front_of,
    manual::recipe,
    model_clients,
    ports::unused_address,
    request,
};
use std::collections::BTreeMap;

async fn post(gateway: &Gateway, fields: &[&str], body: &str) -> Answer {
    let length = format!("content-length: {}", body.len());
    ask(gateway.main(), request("POST /chat", &[fields, &[&length]].concat(), body)).await
}

const JSON: &str = "content-type: application/json";

fn with_second(first: &str, second: &Origin, route: &str) -> String {
    format!("[service.second]\nendpoints = ['{}']\n{}", second.url(), in_front_of(first, route))
}

async fn answering(status: &'static str, fields: &'static str) -> Origin {
    Origin::start(move |exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer(status, fields, "first").await
        })
    })
    .await
}

/// What the provider bills for a request.
fn tokens(asked: &Value) -> u64 {
    asked.to_string().len() as u64
}

async fn provider() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let asked: Value = serde_json::from_slice(&exchange.body().await?).expect("JSON");
            let usage = json!({ "prompt_tokens": tokens(&asked) - 2, "completion_tokens": 2, "total_tokens": tokens(&asked) });
            if asked["stream"] != true {
                let body = json!({ "choices": [{ "message": { "content": "one two" } }], "usage": usage });
                return exchange.answer("200 OK", "content-type: application/json\r\n", body.to_string()).await;
            }
            exchange.say("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n").await?;
            for text in ["one", " two"] {
                exchange.chunk(format!("data: {}\n\n", json!({ "choices": [{ "delta": { "content": text } }] }))).await?;
            }
            exchange.chunk(format!("data: {}\n\ndata: [DONE]\n\n", json!({ "choices": [], "usage": usage }))).await?;
            exchange.say("0\r\n\r\n").await
        })
    })
    .await
}

/// Both official clients call three nodes with the guide's configuration.
async fn complete_beside(first: &str) {
    let second = provider().await;
    let guide = recipe("models.md", "operations_by").replace("127.0.0.1:8080", "127.0.0.1:0").replace("http://127.0.0.1:8001", first);
    let guide = guide.replace("http://127.0.0.1:8002", &second.url()).replace("FIRST_KEY", "TOKEN").replace("SECOND_KEY", "SCRAPER");
    let cluster = Cluster::new();
    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&guide[guide.find("[listen").expect("a listener")..]))).await;
    let urls = nodes.each_ref().map(|node| format!("http://{}/v1", node.main()));
    for (name, script) in [("python", "completions.py"), ("javascript", "completions.js")] {
        let made = nodes[0].post("/v1/apikeys", json!({ "client": name, "scopes": ["large"] })).await.json();
        for node in &nodes {
            node.until_page(&format!("/v1/apikeys/{}", made["id"].as_str().expect("an id")), |key| key["client"] == name).await;
        }
        let key = made["key"].as_str().expect("a key");
        let Some(said) = model_clients::client(script, &[key, name, "300", &urls[0], &urls[1], &urls[2]]).await else { return };
        assert_eq!(said, "300 whole\nno such operation: the body names no model or operation that is served at this address (E4046)\n");
    }
    let mut billed = BTreeMap::<(String, String), u64>::new();
    for got in second.requests() {
        assert_eq!(got.fields.get("authorization"), Some(&*format!("Bearer {SCRAPER}")));
        assert!(!got.raw_head.contains(TOKEN) && !got.raw_head.contains("shl_"), "{}", got.raw_head);
        let asked: Value = serde_json::from_slice(&got.body).expect("JSON");
        let route = if asked["model"] == "large-2026" { "chat:large" } else { "chat:small" };
        *billed.entry((asked["messages"][0]["content"].as_str().expect("a name").into(), route.into())).or_default() += tokens(&asked);
    }
    assert_eq!(billed.len(), 4);
    let counted = |page: &Value| -> BTreeMap<_, _> {
        let text = |row: &Value, key: &str| row[key].as_str().unwrap_or_default().to_owned();
        let rows = page["items"].as_array().into_iter().flatten().filter(|row| row["route"] != "chat");
        rows.map(|row| ((text(row, "client"), text(row, "route")), row["cost"].as_u64().unwrap_or_default())).collect()
    };
    nodes[1].until_page("/v1/usage?since=9d&by=client,route", |page| counted(page) == billed).await;
}

#[tokio::test]
async fn no_call_of_the_official_clients_fails_while_the_first_provider_is_throttled() {
    let first = answering("429 Too Many Requests", "").await;
    complete_beside(&first.url()).await;
    for got in first.requests() {
        assert_eq!(["api-key", "authorization"].map(|name| got.fields.get(name)), [Some(TOKEN), None]);
        assert!(!got.text().contains("large-2026"));
    }
}

#[tokio::test]
async fn no_call_of_the_official_clients_fails_while_the_first_provider_is_dead() {
    complete_beside(&format!("http://{}", unused_address())).await;
}

#[tokio::test]
async fn only_a_429_or_5xx_goes_on_with_its_whole_body_and_takes_its_limit_once() {
    let body = "x".repeat(300_000);
    for (status, goes_on) in [("429 Slow", true), ("500 Failed", true), ("529 Overloaded", true), ("400 Bad", false), ("401 Who", false)] {
        let (first, second) = (answering(status, "").await, Origin::echo().await);
        let gateway = Gateway::start(&with_second(&first.url(), &second, "fallback = 'second'\nlimit = '1/h per client_ip'")).await;
        let answer = post(&gateway, &[], &body).await;
        assert_eq!((answer.status == 200, second.count()), (goes_on, usize::from(goes_on)), "{status}");
        assert_eq!(answer.text().len(), if goes_on { body.len() } else { "first".len() });
    }
}

#[tokio::test]
async fn a_service_that_asks_for_a_pause_gets_it_and_the_last_one_is_always_asked() {
    let pausing = || answering("429 Slow", "retry-after: 3600\r\n");
    let (first, second) = (pausing().await, pausing().await);
    let gateway = Gateway::start(&with_second(&first.url(), &second, "fallback = 'second'")).await;
    for _ in 0..3 {
        assert_eq!(post(&gateway, &[], "a").await.fields.get("retry-after"), Some("3600"));
    }
    assert_eq!((first.count(), second.count()), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_goes_on_only_where_the_fallback_asks_for_it() {
    for (fallback, status) in [("'second'", 504), ("{ service = 'second', after_timeout = true }", 200)] {
        let (first, second) = (Origin::start(|exchange| Box::pin(exchange.silence())).await, Origin::ok().await);
        let text = format!(
            "[service.first]\nendpoints = ['{}']\ndeadlines.first_byte = '100ms'\n[service.second]\nendpoints = ['{}']\n\
             [[route]]\nmatch = '/**'\nservice = 'first'\nfallback = {fallback}",
            first.url(),
            second.url()
        );
        assert_eq!(takes_ms(100, post(&Gateway::start(&text).await, &[], "a")).await.status, status);
    }
}

#[tokio::test]
async fn a_body_that_could_name_another_operation_reaches_no_service() {
    let (first, second) = (Origin::ok().await, Origin::ok().await);
    let route = "operations_by = 'body:model'\noperations = { '*' = {}, large = { service = 'second', limit = '1/h per client_ip' } }";
    let gateway = Gateway::start(&with_second(&first.url(), &second, route)).await;
    let large = r#"{"model":"large"}"#;
    for (fields, body, code) in [
        (&[JSON][..], r#"{"model":"small","model":"large"}"#, "E4005"),
        (&[JSON], r#"{"Model":"large"}"#, "E4005"),
        (&[JSON], r#"{"model":"Large "}"#, "E4005"),
        (&[JSON], r#"[{"model":"large"}]"#, "E4005"),
        (&["content-type: text/plain"], large, "E4152"),
        (&["content-type: application/json; charset=utf-16"], large, "E4152"),
        (&[JSON, "content-encoding: gzip"], large, "E4152"),
    ] {
        assert_eq!(post(&gateway, fields, body).await.json()["error"]["code"], code, "{fields:?} {body}");
    }
    assert_eq!(first.count() + second.count(), 0);
    for (body, status) in [(large, 200), (large, 429), (r#"{"model":"invented"}"#, 200), ("{}", 200)] {
        assert_eq!(post(&gateway, &[JSON], body).await.status, status, "{body}");
    }
    assert_eq!((first.count(), second.count()), (2, 1));
}

#[test]
fn what_cannot_work_or_would_pass_a_secret_on_is_refused_with_the_reason() {
    for (route, said) in [
        ("fallback = 'second'\nrequest.set.api-key = { env = 'TOKEN' }", "would get the `api-key`"),
        ("fallback = 'second'\nrequest.json.set.key = { env = 'TOKEN' }", "would get the `key`"),
        ("operations_by = 'body:model'\noperations.a.service = 'second'\nrequest.set.x-key = { env = 'TOKEN' }", "would get the `x-key`"),
        ("operations_by = 'body:model'\noperations.a = {}\nrequest.json.rename.engine = 'model'", "put another value there"),
        ("fallback = 'third'", "third"),
        ("fallback = 'second'\nmcp = true", "no other service knows a session"),
        ("mcp = true\ncache = true", "cache"),
        ("operations_by = 'model'\noperations.a = {}", "names no field"),
        ("operations_by = 'body:model'", "there is no operation"),
        ("operations_by = 'body:model'\noperations = { a = {}, A = {} }", "named twice"),
        ("operations_by = 'body:model'\noperations.a.auth = 'none'", "is needed before the body"),
    ] {
        let text = format!("[service.second]\nendpoints = ['http://127.0.0.1:2']\n{}", in_front_of("http://127.0.0.1:1", route));
        let error = read(&text).err().unwrap_or_else(|| panic!("{route} is accepted"));
        assert!(error.contains(said), "{route}: {error}");
    }
}
