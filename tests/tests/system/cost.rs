//! A request costs what its response reports, and limits count that.

use serde_json::json;
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    cluster::{Cluster, together},
    get, in_front_of,
    peers::start,
    ports::unused_address,
    request,
    setups::cost::LIMITS,
    wait::{eventually, eventually_some},
};
use std::net::SocketAddr;

/// An endpoint that responds in chunks with the header, `body`, `trailer` and `status` that the
/// request names. `|` stands for a line break in the body. With `hang`, the response does not end.
async fn mirror() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let asked = exchange.request.fields.clone();
            let line = |name| {
                asked
                    .get(name)
                    .map(|line| format!("{line}\r\n"))
                    .unwrap_or_default()
            };

            let status = asked.get("status").unwrap_or("200");
            exchange
                .say(format!(
                    "HTTP/1.1 {status} Said\r\ntransfer-encoding: chunked\r\n{}\r\n",
                    line("say")
                ))
                .await?;
            exchange
                .chunk(asked.get("body").unwrap_or("-").replace('|', "\n"))
                .await?;

            if asked.has("hang") {
                exchange.silence().await
            } else {
                exchange.say(format!("0\r\n{}\r\n", line("last"))).await
            }
        })
    })
    .await
}

async fn serving(keys: &str) -> (Gateway, Origin) {
    let origin = mirror().await;
    (
        Gateway::start(&format!("{}{LIMITS}", in_front_of(&origin.url(), keys))).await,
        origin,
    )
}

async fn send(address: SocketAddr, fields: &[&str]) -> Answer {
    ask(address, request("GET /", fields, "")).await
}

/// What the tightest limit had left when the request was admitted.
fn left(answer: &Answer) -> &str {
    answer
        .fields
        .get("ratelimit")
        .and_then(|field| field.split(";t=").next())
        .expect("the route has a limit")
}

async fn until_metric(gateway: &Gateway, line: &str) {
    let question = format!("GET /metrics HTTP/1.1\r\nhost: {}\r\n\r\n", gateway.admin());
    eventually(line, async || {
        ask(gateway.admin(), &question)
            .await
            .text()
            .lines()
            .any(|found| found == line)
    })
    .await;
}

#[tokio::test]
async fn a_header_a_trailer_and_a_field_are_charged_before_the_next_request() {
    for (source, field) in [
        ("header = ['x-in', 'x-out']", "say: x-out: 300"),
        ("trailer = 'x-cost'", "last: x-cost: 300"),
        (
            "json = ['in', ['out', 'end.out']]",
            r#"body: {"in":100,"out":1}|{"end":{"out":200}}|"#,
        ),
    ] {
        let (gateway, _origin) = serving(&format!("limit = 'tokens'\ncost = {{ {source} }}")).await;
        assert_eq!(
            left(&send(gateway.main(), &[field]).await),
            "\"tokens\";r=999"
        );
        assert_eq!(
            left(&send(gateway.main(), &[field]).await),
            "\"tokens\";r=699",
            "{source}"
        );
    }
}

#[tokio::test]
async fn a_caller_waits_for_all_of_its_debt_and_a_limit_on_requests_counts_one() {
    let (gateway, _origin) = serving(
        "limit = ['5/h per all', 'tokens']\n\
         cost = { header = 'x-cost', limit = 'tokens', min = 10 }",
    )
    .await;
    assert_eq!(
        left(&send(gateway.main(), &["say: x-cost: 100"]).await),
        "\"all#1\";r=4"
    );
    assert_eq!(
        left(&send(gateway.main(), &["say: x-cost: 3890"]).await),
        "\"all#1\";r=3"
    );

    let refused = get(gateway.main(), "/").await;
    refused.refuses(429, "E4290");

    let wait: u64 = refused
        .fields
        .get("retry-after")
        .and_then(|wait| wait.parse().ok())
        .expect("a number");
    assert_eq!(
        wait.div_ceil(3_600),
        3 * 24,
        "2,990 tokens of debt and 10 in advance"
    );
}

#[tokio::test]
async fn missing_wrong_and_huge_costs_errors_and_cache_hits_have_their_price() {
    let (gateway, _origin) =
        serving("cost = { header = 'x-cost', min = 2, missing = 50, max = 400 }").await;
    for (field, basis, cost) in [
        ("say: a: b", "missing", 50),
        ("say: x-cost: -5", "invalid", 50),
        ("say: x-cost: 1e30", "capped", 400),
        ("status: 500", "minimum", 2),
    ] {
        send(gateway.main(), &[field]).await;
        until_metric(
            &gateway,
            &format!("shoal_cost_total{{route=\"all\",basis=\"{basis}\"}} {cost}"),
        )
        .await;
    }

    let (gateway, origin) = serving("limit = 'tokens'\ncache = true\ncost = { json = 'n' }").await;
    for expected in [999, 899, 898] {
        let answer = send(
            gateway.main(),
            &["say: cache-control: max-age=600", r#"body: {"n":100}"#],
        )
        .await;
        assert_eq!(left(&answer), format!("\"tokens\";r={expected}"));
    }

    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_field_counts_also_if_the_route_removes_it() {
    let (gateway, _origin) = serving("response.json.remove = 'n'\ncost = { json = 'n' }").await;
    assert_eq!(
        send(
            gateway.main(),
            &["say: content-type: application/json", r#"body: {"n":100}"#]
        )
        .await
        .text(),
        "{}"
    );

    until_metric(
        &gateway,
        "shoal_cost_total{route=\"all\",basis=\"reported\"} 100",
    )
    .await;
}

#[tokio::test]
async fn events_pass_at_once_and_a_caller_that_leaves_pays_for_what_it_has_got() {
    let (gateway, _origin) = serving("limit = 'tokens'\ncost = { tokens = 'anthropic' }").await;
    let events = r#"data: {"message":{"usage":{"input_tokens":100}}}||data: {"delta":{"text":"twelve bytes"}}||"#;
    let mut caller = Caller::connect_abrupt(gateway.main()).await;
    caller
        .send(request(
            "GET /",
            &[&format!("body: {events}"), "hang: yes"],
            "",
        ))
        .await;

    let (_, mut decoder) = caller.begin().await;
    assert_eq!(
        caller.piece(&mut decoder).await.expect("a piece"),
        Some(events.replace('|', "\n").into_bytes())
    );

    drop(caller);
    until_metric(
        &gateway,
        "shoal_cost_total{route=\"all\",basis=\"partial\"} 103",
    )
    .await;
}

#[tokio::test]
async fn all_nodes_refuse_a_caller_that_has_used_up_a_rate_or_a_quota_at_one() {
    let origin = mirror().await;
    let limits = [
        ("rate", "rate = '1000/h'"),
        ("strict", "rate = '1000/h'\nstrict = 'cluster'"),
        ("quota", "quota = '1000/month'"),
    ];

    let route = |(name, limit): (&str, &str)| {
        format!(
            "[limit.{name}]\n{limit}\n[[route]]\nmatch = '/{name}'\nservice = 'up'\n\
             limit = '{name}'\ncost.header = 'x-cost'\n"
        )
    };

    let rest = format!(
        "[service.up]\nendpoints = ['{}']\n{}",
        origin.url(),
        limits.map(route).concat()
    );

    let cluster = Cluster::new();
    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    for (name, _) in limits {
        assert_eq!(
            ask(
                nodes[0].main(),
                request(&format!("GET /{name}"), &["say: x-cost: 5000"], "")
            )
            .await
            .status,
            200
        );

        for node in &nodes {
            let path = format!("/{name}");
            node.until_page(
                &format!("/ratelimit/status?limit={name}&key=127.0.0.1"),
                |page| page["remaining"] == json!(0),
            )
            .await;
            get(node.main(), &path).await.refuses(429, "E4290");
        }
    }
}

#[tokio::test]
async fn a_redis_keeps_the_debt_for_all_nodes() {
    let origin = mirror().await;
    let store = unused_address();
    let port = store.port().to_string();
    let _redis = start(
        "redis-server",
        &[
            "--bind",
            "127.0.0.1",
            "--port",
            &port,
            "--save",
            "",
            "--appendonly",
            "no",
        ],
    )
    .await;

    let route = in_front_of(&origin.url(), "limit = 'tokens'\ncost.header = 'x-cost'");
    let text =
        format!("{route}{LIMITS}backend = 'redis'\n[redis]\naddress = '{store}'\nwait = '1s'\n");
    let nodes = [Gateway::start(&text).await, Gateway::start(&text).await];
    for node in &nodes {
        until_metric(node, "shoal_ratelimit_store_answers 1").await;
    }

    assert_eq!(
        send(nodes[0].main(), &["say: x-cost: 4000"]).await.status,
        200
    );

    let wait = eventually_some("a refusal", async || {
        get(nodes[1].main(), "/")
            .await
            .fields
            .get("retry-after")?
            .parse::<u64>()
            .ok()
    });
    assert_eq!(wait.await / 86_400, 3);
}

#[tokio::test]
async fn usage_has_the_reported_cost() {
    let origin = mirror().await;
    let node = Cluster::new()
        .founder("a", "eu")
        .with(&format!(
            "[listen.main]\nbind = '127.0.0.1:0'\n{}",
            in_front_of(&origin.url(), "cost.header = 'x-cost'")
        ))
        .start()
        .await;

    for cost in [40, 2] {
        assert_eq!(
            send(node.main(), &[&format!("say: x-cost: {cost}")])
                .await
                .status,
            200
        );
    }

    node.until_page("/v1/usage?since=9d&by=none", |page| {
        page["items"][0]["cost"] == 42
    })
    .await;
}

#[tokio::test]
async fn work_in_the_background_is_charged_once_whichever_node_is_asked_for_it() {
    let cluster = Cluster::new();
    let origin = mirror().await;
    let rest = format!(
        "[listen.main]\nbind = '127.0.0.1:0'\n{}",
        in_front_of(&origin.url(), "cost.tokens = 'openai'")
    );
    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    let mut round = 0;

    // The other nodes hear of a charge a moment after it, so each round has another response.
    eventually("a node knows what another has charged", async || {
        round += 1;
        let body =
            format!(r#"body: {{"id":"{round}","background":true,"usage":{{"total_tokens":500}}}}"#);
        for node in [&nodes[0], &nodes[0], &nodes[1]] {
            assert_eq!(send(node.main(), &[&body]).await.status, 200);
        }

        let metrics = nodes[1].get("/metrics").await.text();
        metrics.lines().any(|line| {
            line.starts_with("shoal_cost_requests_total")
                && line.contains("minimum")
                && !line.ends_with(" 0")
        })
    })
    .await;
}
