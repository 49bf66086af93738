//! An overloaded service: what its callers get, and what operators see. How well it is protected is for the simulator to show.

use http::Method;
use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    caller::{Answer, Caller, ask, request},
    cluster::{Cluster, Node, together},
    http2::{self, H2Caller},
    peers,
    wait::{eventually, eventually_some},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};

/// An endpoint that works on one request at a time, for 20 ms.
async fn narrow_endpoint() -> Origin {
    let place = Arc::new(Semaphore::new(1));
    Origin::start(move |exchange| {
        let place = place.clone();
        Box::pin(async move {
            let _place = place.acquire().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            exchange.answer("200 OK", "", "").await
        })
    })
    .await
}

fn shop(origin: &Origin, overload: &str) -> String {
    format!(
        r#"[service.shop]
        endpoints = ["{}"]
        {overload}
        [[route]]
        match = "/**"
        service = "shop"
        [[route]]
        match = "/checkout"
        service = "shop"
        importance = "critical"
        limit = ["1000/h per client_ip"]
        "#,
        origin.url()
    )
}

/// Callers that each send a request every 50 ms at most, until the set is dropped.
fn crowd(address: SocketAddr, callers: usize) -> JoinSet<()> {
    let call = move |_| async move {
        let mut caller = Caller::connect(address).await;
        let mut pace = tokio::time::interval(Duration::from_millis(50));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for _ in 0..2_000 {
            pace.tick().await;
            caller.get("/browse").await;
        }
    };
    (0..callers).map(call).collect()
}

async fn until_overload(node: &Node, will_do: impl Fn(&Value) -> bool) -> Value {
    node.until_page("/v1/upstreams", |page| will_do(&page[0]["overload"])).await[0]["overload"].take()
}

async fn checkout(node: &Node, importance: &str) -> Answer {
    ask(node.main(), request("GET /checkout", &[&format!("X-Importance: {importance}")], "")).await
}

async fn command(node: &Node, arguments: &[&str]) -> Option<String> {
    let running = node.running();
    let address = running.admin_address().expect("it has one").to_string();
    let token = running.admin_token().reveal().to_string();
    let output = peers::shoal(arguments, &[("SHOAL_ADMIN", &*address), ("SHOAL_TOKEN", &*token)], "").await?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
async fn a_node_refuses_the_least_important_for_load_that_came_through_another() {
    let origin = narrow_endpoint().await;
    let rest = shop(&origin, "overload = { latency = \"100ms\" }");
    let cluster = Cluster::new();
    let (_seats, [a, b]) = together([cluster.founder("a", "eu").with(&rest), cluster.enrolled("b", "eu").with(&rest)]).await;
    let crowd = crowd(a.main(), 40);
    let shown = until_overload(&b, |overload| overload["limit"]["nodes"] == 2 && overload["limit"]["importance"] == "normal").await;
    assert_eq!((&shown["mode"], &shown["overloaded"]), (&json!("enforce"), &json!(true)), "{shown:#}");

    let mut served = 0;
    let refused = eventually_some("a refusal", async || {
        let answer = checkout(&b, "Background").await;
        served += usize::from(answer.status == 200);
        (answer.status != 200).then_some(answer)
    })
    .await;
    refused.refuses(503, "E5039");
    assert!(["1", "2", "3", "4"].contains(&refused.fields.get("retry-after").expect("a time")), "{refused:?}");
    assert!(refused.text().contains("`background`"), "{}", refused.text());
    let answer = checkout(&b, "critical").await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let left = format!(";r={};", 999 - served);
    assert!(answer.fields.get("ratelimit").is_some_and(|field| field.contains(&left)), "a refusal uses up nothing: {answer:?}");
    b.until_metric(r#"shoal_overload_refusals_total{service="shop",importance="background",mode="enforce"}"#, |count| count == 1.0).await;

    let explained = ["explain", "GET", "http://shop.example/browse", "-H", "X-Importance: background"];
    eventually("an explained refusal", async || {
        command(&b, &explained).await.is_none_or(|told| told.contains("service shop is overloaded"))
    })
    .await;

    let mut connection = H2Caller::connect(b.main()).await;
    let call = || http2::request(Method::POST, "/browse").header("content-type", "application/grpc").header("x-importance", "low");
    eventually("a refused call", async || {
        connection.send(call().body(http2::nothing()).expect("a request")).await.header("grpc-status") == Some("14")
    })
    .await;

    if let Some(told) = command(&a, &["requests", refused.json()["request_id"].as_str().expect("an id")]).await {
        assert!(told.contains("to service shop") && told.contains("The service was overloaded"), "{told}");
    }
    drop(crowd);
    let shown = until_overload(&b, |overload| overload["overloaded"] == false).await;
    assert!(shown["text"].as_str().is_some_and(|text| text.starts_with("shop was overloaded for")), "{shown:#}");
    assert_eq!(checkout(&b, "background").await.status, 200);
}

#[tokio::test]
async fn without_the_line_operators_are_told_which_one_would_help() {
    let origin = narrow_endpoint().await;
    let cluster = Cluster::new();
    let seat = cluster.founder("a", "eu").with(&shop(&origin, ""));
    let node = seat.start().await;
    // All that follows is the work of the actor after a restart. A drill is refused until it runs.
    let kill = json!({ "actor": "overload", "do": "kill" });
    eventually("the drill", async || node.post("/v1/drills", kill.clone()).await.status == 202).await;
    // Calm times: one caller, for seven seconds.
    let calm = crowd(node.main(), 1);
    node.until_metric(r#"shoal_service_responses_total{service="shop",class="2xx"}"#, |count| count >= 140.0).await;
    drop(calm);
    let _crowd = crowd(node.main(), 60);

    let line = "`overload = true` in [service.shop]";
    let shown = until_overload(&node, |overload| overload["overloaded"] == true).await;
    assert!(shown["text"].as_str().is_some_and(|text| text.contains(line)) && shown["limit"].is_null(), "{shown:#}");
    node.until_page("/v1/events", |page| page.to_string().contains(line)).await;
    assert_eq!(node.metric(r#"shoal_service_overloaded{service="shop"}"#).await, 1.0);
    assert_eq!(checkout(&node, "background").await.status, 200);
    if let Some(listed) = command(&node, &["upstreams"]).await {
        assert!(listed.contains("shop is overloaded") && listed.contains(line), "{listed}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_service_refuses_fetches_and_neither_hits_nor_what_may_be_served_stale() {
    let origin = narrow_endpoint().await;
    let route =
        |path, cache| format!("[[route]]\nmatch = \"{path}\"\nservice = \"shop\"\nimportance = \"background\"\ncache = {{ {cache} }}\n");
    let routes =
        [route("/fresh", "ttl = \"1h\""), route("/stale", "ttl = \"1ms\", stale_if_error = \"1h\""), route("/expired", "ttl = \"1ms\"")];
    let cluster = Cluster::new();
    let node = cluster.founder("a", "eu").with(&(shop(&origin, "overload = { latency = \"100ms\" }") + &routes.concat())).start().await;
    let get = async |path: &str| ask(node.main(), request(&format!("GET {path}"), &[], "")).await;
    for path in ["/fresh", "/stale", "/expired"] {
        assert_eq!(get(path).await.status, 200);
    }
    let _crowd = crowd(node.main(), 40);
    let is_refused = async || {
        let fresh = get("/fresh").await;
        let stale = get("/stale").await;
        let expired = get("/expired").await;
        assert_eq!((fresh.status, stale.status), (200, 200));
        expired.status == 503 && stale.fields.get("cache-status").is_some_and(|status| status.ends_with("detail=stale"))
    };
    eventually("a refusal", is_refused).await;
}
