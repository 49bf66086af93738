//! Requests are judged by what their callers got, and the problems of one cause are one incident.

use serde_json::{Value, json};
use shoal_tests::{
    Caller, Origin,
    certificates::Authority,
    cluster::{Cluster, Node, Seat, together},
    gateway,
    ports::unused_address,
    request,
    setups::{
        problems::{LISTENER, PAGE},
        together::{node, route, send, service},
    },
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::sleep;

const ROUND: Duration = Duration::from_millis(250);

/// Plays a round four times a second.
async fn play(seconds: u64, round: impl AsyncFn(u64)) {
    for number in 0..4 * seconds {
        round(number).await;
        sleep(ROUND).await;
    }
}

async fn get_each(node: &Node, paths: &[&str]) {
    for path in paths {
        send(node, &format!("GET {path}"), &[], "").await;
    }
}

async fn incidents(node: &Node) -> Vec<Value> {
    let page = node.get(PAGE).await.json();
    page["incidents"].as_array().expect("a list").clone()
}

/// Checks that there is one incident, and that it has these texts.
async fn only_incident(node: &Node, texts: &[&str]) -> Value {
    let all = Value::from(incidents(node).await);
    let has_texts = texts.iter().all(|text| all[0].to_string().contains(text));
    assert!(has_texts && all[1].is_null(), "{texts:?} in {all:#}");
    all[0].clone()
}

async fn change(node: &Node, seat: &Seat, text: &str) {
    let gateway = gateway::read(&seat.clone().with(text).text()).expect("it is valid");
    node.running().apply(gateway).await.expect("it is served");
}

/// An endpoint that answers 200 until its switch is set, and then as `broken` says for a path.
async fn breaking(
    broken: fn(&str) -> (&'static str, String, Duration),
) -> (Origin, Arc<AtomicBool>) {
    let switch = Arc::new(AtomicBool::new(false));
    let is_broken = switch.clone();
    let origin = Origin::start(move |exchange| {
        let answer = is_broken
            .load(SeqCst)
            .then(|| broken(&exchange.request.target));
        Box::pin(async move {
            let (status, fields, delay) =
                answer.unwrap_or(("200 OK", String::new(), Duration::ZERO));
            sleep(delay).await;
            exchange.answer(status, &fields, "").await
        })
    });
    (origin.await, switch)
}

fn named_route(name: &str, keys: &str) -> String {
    route(&format!("/{name}/**"), &format!("id = '{name}'\n{keys}"))
}

#[tokio::test(start_paused = true)]
async fn callers_that_leave_before_their_response_are_not_served() {
    let (origin, is_slow) = breaking(|_| ("200 OK", String::new(), Duration::from_secs(4))).await;
    let (node, _cluster) = node(&(service(&origin) + &named_route("a", "service = 'up'"))).await;
    play(30, async |_| get_each(&node, &["/a"]).await).await;

    is_slow.store(true, SeqCst);
    play(40, async |_| {
        let mut caller = Caller::connect(node.main()).await;
        caller.send(request("GET /a", &[], "")).await;
        tokio::spawn(async move {
            sleep(Duration::from_secs(2)).await;
            drop(caller);
        });
    })
    .await;

    only_incident(&node, &["service:up", "the caller disconnected"]).await;
    let slow = node.get("/v1/requests?kind=slow").await.text();
    assert!(slow.contains("E4990"), "{slow}");
}

#[tokio::test(start_paused = true)]
async fn callers_that_are_redirected_in_a_circle_are_not_served() {
    let (origin, is_looping) = breaking(|path| {
        let other = if path == "/a/1" { "/a/2" } else { "/a/1" };
        (
            "302 Found",
            format!("location: {other}\r\n"),
            Duration::ZERO,
        )
    })
    .await;
    let (node, _cluster) = node(&(service(&origin) + &named_route("a", "service = 'up'"))).await;
    play(30, async |_| get_each(&node, &["/a/1"]).await).await;

    is_looping.store(true, SeqCst);
    play(35, async |_| {
        get_each(&node, &["/a/1", "/a/2"].repeat(5)).await
    })
    .await;
    only_incident(&node, &["service:up", "redirect loop"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_redirect_to_https_is_a_loop_only_for_callers_that_use_https() {
    let (node, _cluster) = node(&named_route("a", "redirect.scheme = 'https'")).await;
    play(60, async |_| get_each(&node, &["/a"]).await).await;
    assert_eq!(incidents(&node).await, [Value::Null; 0]);

    play(35, async |_| {
        _ = send(&node, "GET /a", &["x-forwarded-proto: https"], "").await
    })
    .await;
    only_incident(&node, &["redirect loop", "trusted_proxies"]).await;
}

#[tokio::test(start_paused = true)]
async fn callers_that_share_the_limit_of_an_untrusted_balancer_are_an_incident() {
    let cluster = Cluster::new();
    let text = named_route("a", "respond = {}\nlimit = '20/min per client_ip'");
    let node = cluster.founder("a", "eu").with(&text).start().await;

    // The limit's burst is what the callers used to get.
    play(45, async |number| {
        let field = format!("x-forwarded-for: 198.51.100.{}", number % 200);
        send(&node, "GET /a", &[&field], "").await;
    })
    .await;
    only_incident(&node, &["trusted_proxies"]).await;
}

#[tokio::test(start_paused = true)]
async fn refusals_of_a_part_of_the_traffic_are_traced_to_the_change_that_they_began_with() {
    let (cluster, missing) = (Cluster::new(), Origin::saying("404 No", "").await);
    let origin = Origin::ok().await;
    let shop =
        |keys: &str| service(&origin) + &named_route("shop", &format!("service = 'up'\n{keys}"));
    let cart = named_route("cart", "respond = {}");
    let rest = format!("[service.rest]\nendpoints = ['{}']\n", missing.url())
        + &route("/**", "service = 'rest'");

    for (name, before, after, texts) in [
        ("a", shop("") + &cart, shop(""), ["E4040", "route `cart`"]),
        (
            "b",
            shop("") + &cart + &rest,
            shop("") + &rest,
            ["responded with status 404", "route `cart`"],
        ),
        (
            "c",
            shop("") + &cart,
            shop("max_body = '1B'") + &cart,
            ["E4130", "max_body"],
        ),
    ] {
        let seat = cluster.founder(name, "eu");
        let node = seat.clone().with(&before).start().await;
        let round = async |_| {
            get_each(&node, &["/shop/1", "/shop/2", "/shop/3", "/cart"]).await;
            send(&node, "POST /shop/4", &["content-length: 2"], "{}").await;
        };
        play(40, round).await;

        change(&node, &seat, &after).await;
        play(35, round).await;
        let incident = only_incident(&node, &texts).await;
        assert_eq!(incident["change"]["what"], "reloaded", "{incident:#}");

        change(&node, &seat, &before).await;
        play(45, round).await;
        assert_eq!(incidents(&node).await, [Value::Null; 0], "{texts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_route_that_takes_the_requests_of_another_and_refuses_them_is_named() {
    let (cluster, origin) = (Cluster::new(), Origin::ok().await);
    let (pages, is_picky) = breaking(|path| {
        let status = if path == "/ui" { "200 OK" } else { "404 No" };
        (status, String::new(), Duration::ZERO)
    })
    .await;
    is_picky.store(true, SeqCst);

    let before = service(&origin)
        + &format!("[service.ui]\nendpoints = ['{}']\n", pages.url())
        + &named_route("api", "service = 'up'")
        + &named_route("ui", "service = 'ui'");
    let seat = cluster.founder("a", "eu");
    let node = seat.clone().with(&before).start().await;
    let round = async |_| {
        for line in ["GET /api/1", "GET /api/2", "GET /api/3", "GET /ui"] {
            send(&node, line, &[], "").await;
        }
    };
    play(40, round).await;

    let taking = route("shop.test/**", "id = 'web'\nservice = 'ui'");
    change(&node, &seat, &(before + &taking)).await;
    play(55, round).await;
    only_incident(
        &node,
        &[
            "`web`",
            "responded with status 404",
            "configuration changed",
        ],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn few_failures_are_an_incident_if_they_go_on_and_not_if_they_come_at_once() {
    let (origin, is_broken) = breaking(|_| ("500 No", String::new(), Duration::ZERO)).await;
    let (node, _cluster) = node(&(service(&origin) + &named_route("a", "service = 'up'"))).await;
    let round = async |has_failure| {
        get_each(&node, &["/a"; 4]).await;
        is_broken.store(has_failure, SeqCst);
        get_each(&node, &["/a"]).await;
        is_broken.store(false, SeqCst);
    };

    play(35, async |number| round((120..130).contains(&number)).await).await;
    assert_eq!(incidents(&node).await, [Value::Null; 0]);

    play(80, async |number| round(number % 10 == 0).await).await;
    only_incident(&node, &["service:up", "responded with status 500"]).await;

    // An acknowledgement of these few does not cover an outage.
    let order = json!({ "incident": "service:up" });
    node.post("/v1/cluster/acknowledgements", order).await;
    assert_eq!(node.get(PAGE).await.json()["is_well"], true);
    is_broken.store(true, SeqCst);
    play(35, async |_| get_each(&node, &["/a"; 5]).await).await;
    assert_eq!(node.get(PAGE).await.json()["is_well"], false);
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_answers_only_404_beside_others_is_named() {
    let (odd, is_broken) = breaking(|_| ("404 No", String::new(), Duration::ZERO)).await;
    let (one, other) = (Origin::ok().await, Origin::ok().await);
    let endpoints = [&odd, &one, &other].map(Origin::url);
    let text = format!("[service.up]\nendpoints = {endpoints:?}\nbalance = 'round_robin'\n");
    let (node, _cluster) = node(&(text + &named_route("a", "service = 'up'"))).await;
    play(30, async |_| get_each(&node, &["/a"]).await).await;

    is_broken.store(true, SeqCst);
    play(30, async |_| get_each(&node, &["/a"]).await).await;
    only_incident(&node, &["endpoint_refusing", &odd.address.to_string()]).await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_waits_for_a_missing_path_is_no_incident() {
    let (origin, is_missing) = breaking(|_| ("404 No", String::new(), Duration::ZERO)).await;
    let (node, _cluster) = node(&(service(&origin) + &named_route("jobs", "service = 'up'"))).await;
    play(30, async |_| get_each(&node, &["/jobs/1"]).await).await;

    is_missing.store(true, SeqCst);
    for _ in 0..120 {
        get_each(&node, &["/jobs/2"]).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(incidents(&node).await, [Value::Null; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_no_caller_misses_is_a_note_for_two_minutes() {
    let origin = Origin::ok().await;
    let endpoints = [origin.url(), format!("http://{}", unused_address())];
    let text = format!("[service.up]\nendpoints = {endpoints:?}\nhealth.path = '/'\n");
    let (node, _cluster) = node(&(text + &named_route("a", "service = 'up'"))).await;

    play(100, async |_| get_each(&node, &["/a"]).await).await;
    let page = node.get(PAGE).await.json();
    assert!(
        page["is_well"] == true && page["items"][0]["kind"] == "endpoint_out",
        "{page:#}"
    );

    play(50, async |_| get_each(&node, &["/a"]).await).await;
    let incident = only_incident(&node, &["endpoint_failing"]).await;
    assert!(incident["for_s"].as_u64() > Some(120), "{incident:#}");
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_refuses_the_certificate_after_the_handshake_is_down_for_that_reason() {
    let authority = Authority::new();
    let demanding = authority.demanding(&authority.issue("endpoint", &["127.0.0.1"]));
    let origin = Origin::start_tls(demanding, |it| Box::pin(it.answer("200 OK", "", ""))).await;
    let text = format!(
        "[service.up]\nendpoints = ['https://{}']\ntls.ca = {:?}\n",
        origin.address,
        authority.file()
    );
    let (node, _cluster) = node(&(text + &named_route("a", "service = 'up'"))).await;

    send(&node, "GET /a", &[], "").await.refuses(502, "E5020");
    play(20, async |_| get_each(&node, &["/a"]).await).await;
    only_incident(&node, &["service_down", "CertificateRequired"]).await;
}

#[tokio::test(start_paused = true)]
async fn two_causes_are_two_incidents_and_blame_no_endpoint_or_change_without_reason() {
    let cluster = Cluster::new();
    let broken = |_: &str| ("500 Broken", String::new(), Duration::ZERO);
    let ((one, is_one_broken), (other, is_other_broken)) =
        (breaking(broken).await, breaking(broken).await);
    let text = [
        format!(
            "{LISTENER}[service.up]\nendpoints = {:?}\nbalance = 'round_robin'\n",
            [one.url(), other.url()]
        ),
        format!(
            "[service.dead]\nendpoints = ['http://{}']\n",
            unused_address()
        ),
        named_route("a", "service = 'up'") + &named_route("b", "service = 'up'"),
        named_route("c", "service = 'dead'"),
    ]
    .concat();
    let seat = cluster.founder("a", "eu");
    let node = seat.clone().with(&text).start().await;
    play(20, async |_| get_each(&node, &["/a", "/b"]).await).await;

    change(
        &node,
        &seat,
        &(text + &named_route("unrelated", "respond = {}")),
    )
    .await;
    is_one_broken.store(true, SeqCst);
    is_other_broken.store(true, SeqCst);
    play(30, async |_| get_each(&node, &["/a", "/b", "/c"]).await).await;

    let mut all = incidents(&node).await;
    all.sort_by_key(|incident| incident["id"].to_string());
    let summaries: Vec<_> = all
        .iter()
        .map(|it| {
            json!([
                it["id"],
                it["title"],
                it["reason"]["status"],
                it["affects_count"],
                it["change"]
            ])
        })
        .collect();
    assert_eq!(
        summaries,
        [
            json!(["service:dead", "Service `dead` is down", 502, 1, null]),
            json!(["service:up", "Service `up` is failing", 500, 2, null]),
        ],
        "{all:#?}"
    );
    assert!(
        all[1].to_string().contains("at several endpoints"),
        "{:#}",
        all[1]
    );
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_route_is_blamed_for_a_dead_service_only_if_that_has_not_served_since() {
    for is_dead_already in [false, true] {
        let cluster = Cluster::new();
        let mut origin = Some(
            Origin::start(|exchange| {
                Box::pin(exchange.answer("200 OK", "connection: close\r\n", ""))
            })
            .await,
        );
        let urls = Vec::from_iter(origin.iter().map(Origin::url));
        let text = format!("{LISTENER}[service.up]\nendpoints = {urls:?}\n");
        let seat = cluster.founder("a", "eu");
        let before = text.clone() + &named_route("a", "respond = {}");
        let node = seat.clone().with(&before).start().await;

        origin.take_if(|_| is_dead_already);
        change(&node, &seat, &(text + &named_route("a", "service = 'up'"))).await;
        play(10, async |_| get_each(&node, &["/a"]).await).await;
        drop(origin);
        play(20, async |_| get_each(&node, &["/a"]).await).await;

        let incident = only_incident(&node, &["is down"]).await;
        assert_eq!(
            incident["change"].is_object(),
            is_dead_already,
            "{incident:#}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_holds_at_every_node_until_it_ends_or_the_incident_grows() {
    let cluster = Cluster::new();
    let (_seats, [a, b, c]) = together(cluster.three()).await;
    let is_well = async |node: &Node| node.get(PAGE).await.json()["is_well"] == true;
    let acknowledge = async |node: &Node, time: &str| {
        let order = json!({ "incident": "member_gone", "for": time, "note": "maintenance" });
        node.post("/v1/cluster/acknowledgements", order)
            .await
            .status
    };
    assert_eq!(acknowledge(&a, "1h").await, 422);

    c.kill().await;
    for node in [&a, &b] {
        node.until_page(PAGE, |page| page["incidents"][0]["id"] == "member_gone")
            .await;
    }
    sleep(Duration::from_secs(60)).await;

    assert_eq!(acknowledge(&a, "1m").await, 200);
    assert!(is_well(&b).await);
    assert_eq!(
        a.metric("shoal_problems{kind=\"member_gone\",severity=\"problem\"}")
            .await,
        1.0
    );
    sleep(Duration::from_secs(61)).await;
    assert!(!is_well(&b).await);

    acknowledge(&a, "1h").await;
    sleep(Duration::from_secs(1)).await;
    acknowledge(&b, "0s").await;
    assert!(!is_well(&a).await);

    sleep(Duration::from_secs(1)).await;
    acknowledge(&a, "1h").await;
    b.kill().await;
    a.until_page(PAGE, |page| page["is_well"] == false).await;
}

#[tokio::test(start_paused = true)]
async fn the_rates_of_a_route_stay_true_across_a_change_of_it() {
    let cluster = Cluster::new();
    let seat = cluster.founder("a", "eu");
    let node = seat
        .clone()
        .with(&named_route("a", "respond.body = 'old'"))
        .start()
        .await;
    play(100, async |_| get_each(&node, &["/a"]).await).await;

    change(&node, &seat, &named_route("a", "respond.body = 'new'")).await;
    node.get("/v1/overview").await;
    play(5, async |_| get_each(&node, &["/a"]).await).await;
    let traffic = &node.get("/v1/overview").await.json()["traffic"];
    assert_eq!(
        [
            &traffic["total"]["responses"][1],
            &traffic["items"][0]["responses"][1]
        ],
        [20, 20]
    );

    let recent = node
        .get("/v1/cluster/outcomes/route?names=a,b&minutes=5")
        .await
        .json();
    let rate = recent["items"]["a"]["per_second"]["served"]
        .as_f64()
        .expect("a rate");
    assert!(
        (3.0..=4.5).contains(&rate) && recent["items"]["b"].is_null(),
        "{recent:#}"
    );
}
