//! What is wrong at one node is named at every other, with its cause, and goes from the list when
//! it is over.

use futures_util::future::join_all;
use serde_json::json;
use shoal_tests::{
    Origin,
    cluster::{Cluster, Node, all_see_all},
    setups::{
        problems::{HELLO, LISTENER, PAGE},
        together::{key, node, route, send, service},
    },
};
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn a_listener_that_takes_no_further_connection_is_a_problem() {
    let cluster = Cluster::new();
    let node = cluster
        .founder("a", "eu")
        .with(&format!("{LISTENER}max_connections = 1\n{HELLO}"))
        .start()
        .await;
    let mut first = shoal_tests::Caller::connect(node.main()).await;
    assert_eq!(first.get("/hello").await.status, 200);

    for _ in 0..5 {
        shoal_tests::Caller::connect(node.main()).await.end().await;
    }

    node.until_page(PAGE, |page| {
        page["findings"][0]["text"] == "listeners refusing connections: main"
    })
    .await;
}

/// Sends a request every half second, and returns the problems after that as `KIND SUBJECT: CAUSE`.
async fn problems_after(node: &Node, seconds: u64, line: &str, fields: &[&str]) -> String {
    for _ in 0..2 * seconds {
        send(node, line, fields, "").await;
        sleep(Duration::from_millis(500)).await;
    }
    problems(node).await
}

async fn problems(node: &Node) -> String {
    let page = node.get(PAGE).await.json();
    let items = page["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|it| it["severity"] == "problem");
    items
        .map(|it| format!("{} {}: {}\n", it["kind"], it["subject"], it["cause"]).replace('"', ""))
        .collect()
}

/// Answers with the status that the query names, and with the request's own address as `Location`.
async fn obedient() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let target = exchange.request.target.clone();
            let status = target.split_once('?').map_or("200", |(_, status)| status);
            exchange
                .answer(
                    &format!("{status} As Asked"),
                    &format!("location: {target}\r\n"),
                    "",
                )
                .await
        })
    })
    .await
}

/// Each case has a node of its own and they run at once, because a case takes nine minutes on the
/// real clock.
#[tokio::test(start_paused = true)]
async fn what_used_to_succeed_and_now_fails_is_a_problem_until_it_succeeds_again() {
    let origin = obedient().await;
    let text = service(&origin)
        + "[auth.keys]\ntype = 'api_key'\n"
        + &route("GET /**", "id = 'all'\nservice = 'up'");
    let case = async |line: &str, other_key: Option<&str>, problem: &str, cause: &str| {
        let (node, _cluster) = node(&text).await;
        let key = &*key(&node, json!({ "client": "acme" })).await;
        assert_eq!(
            problems_after(&node, 60, "GET /a", &[key]).await,
            "",
            "before {line}"
        );

        let found = problems_after(&node, 30, line, &[other_key.unwrap_or(key)]).await;
        assert!(
            found.contains(problem) && found.contains(cause),
            "{line}: {found}"
        );

        sleep(Duration::from_secs(400)).await;
        assert!(
            problems(&node).await.contains(problem),
            "{line}, after a silence"
        );
        assert_eq!(
            problems_after(&node, 60, "GET /a", &[key]).await,
            "",
            "after {line}"
        );
    };

    join_all([
        case(
            "GET /a?404",
            None,
            "service_failing up",
            "responded with status 404",
        ),
        case(
            "GET /a?302",
            None,
            "route_failing all",
            "redirects to the same URL",
        ),
        case(
            "GET /a?500",
            None,
            "server_errors all",
            "responded with status 500",
        ),
        case(
            "GET /a",
            Some("x-api-key: other"),
            "provider_failing keys",
            "unknown API key",
        ),
        case("PUT /a", None, "listener_failing main", "no matching route"),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_scanner_is_no_problem_also_if_it_comes_when_all_others_leave() {
    let origin = obedient().await;
    let (node, _cluster) = node(&(service(&origin) + &route("/**", "service = 'up'"))).await;
    for line in [
        "GET /wp-login.php?404",
        "PROPFIND /dav?501",
        "GET /../etc/passwd",
    ] {
        problems_after(&node, 30, "GET /shop", &[]).await;
        assert_eq!(problems_after(&node, 60, line, &[]).await, "", "{line}");
    }

    assert!(!node.get(PAGE).await.text().contains("transparent"));
}

#[tokio::test(start_paused = true)]
async fn a_balancer_that_stops_sending_its_proxy_header_is_a_problem_whose_command_shows_the_connections()
 {
    let (node, _cluster) = node(&format!(
        "{LISTENER}proxy_protocol = ['127.0.0.0/8']\n{HELLO}"
    ))
    .await;

    for header in ["PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n", ""] {
        for _ in 0..30 {
            let mut caller = shoal_tests::Caller::connect(node.main()).await;
            caller
                .send(format!(
                    "{header}GET /hello HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
                ))
                .await;
            caller.end().await;
            sleep(Duration::from_secs(1)).await;
        }
    }

    assert_eq!(
        node.get(PAGE).await.json()["findings"][0]["next"],
        "requests --kind failed,refused --listener main"
    );
    assert!(
        node.get("/v1/cluster/requests?kind=failed,refused&listener=main")
            .await
            .text()
            .contains("missing or invalid PROXY protocol header")
    );
}

#[tokio::test(start_paused = true)]
async fn failures_that_are_too_few_at_each_node_are_summed() {
    let (cluster, origin) = (Cluster::new(), obedient().await);
    let text = service(&origin) + &route("/**", "id = 'all'\nservice = 'up'");
    let a = cluster.founder("a", "eu").with(&text).start().await;
    let b = cluster
        .enrolled("b", "eu")
        .joins(&a)
        .with(&text)
        .start()
        .await;

    all_see_all(&[&a, &b]).await;
    assert_eq!(problems_after(&a, 2, "GET /?500", &[]).await, "");
    assert!(
        problems_after(&b, 2, "GET /?500", &[])
            .await
            .contains("server_errors all: 100%")
    );

    let hour = a.get("/v1/cluster/outcomes/service/up").await.json();
    assert_eq!(
        hour["minutes"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|it| it["failed"].as_u64())
            .sum::<u64>(),
        8
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_over_its_own_limit_is_no_problem_but_a_route_that_a_limit_closes_for_all_is() {
    for (key, expected) in [("client_ip", false), ("all", true)] {
        let (node, _cluster) = node(&route(
            "/**",
            &format!("respond = {{}}\nlimit = '20/h per {key}'"),
        ))
        .await;
        assert_eq!(
            problems_after(&node, 60, "GET /", &[])
                .await
                .contains("route_failing"),
            expected,
            "{key}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_fails_behind_stale_responses_is_a_problem() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .answer(
                    if exchange.request.fields.has("x-fail") {
                        "500 No"
                    } else {
                        "200 OK"
                    },
                    "",
                    "a",
                )
                .await
        })
    });

    let origin = origin.await;
    let (node, _cluster) = node(
        &(service(&origin)
            + &route(
                "/**",
                "service = 'up'\ncache = { ttl = '1s', stale_if_error = '1h', ignore_headers = ['x-fail'] }",
            )),
    )
    .await;
    problems_after(&node, 1, "GET /", &[]).await;

    let found = problems_after(&node, 30, "GET /", &["x-fail: 1"]).await;
    assert!(
        found.contains("service_failing up") && !found.contains("server_errors"),
        "{found}"
    );
}
