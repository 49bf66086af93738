//! Queues in RabbitMQ, Service Bus and Redis. `bench/queues.py` kills these brokers under load.

use serde_json::json;
use shoal_tests::{
    Answer, Gateway, Origin,
    brokers::{RabbitMq, ServiceBus, client},
    gateway,
    peers::{self, Peer, printed},
    ports::unused_address,
    setups::queues::{admin, post, scripted, until_counts, until_state},
    tokens::{Issuer, SigningKey},
    wait::{eventually_some, until},
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tempfile::TempDir;

const DELIVER: &str =
    "deliver = { service = 'up', backoff = '1ms', attempts = 2, path = '/foreign' }";

/// Each queue has a route that begins with its name. Its `group` is what follows.
fn with_queues(origin: &Origin, queues: &[(&str, String)]) -> String {
    let mut text = format!(
        "[admin]\nbind = '127.0.0.1:0'\ntoken = {{ env = 'TOKEN' }}\n[service.up]\n\
         endpoints = ['{}']\n",
        origin.url()
    );

    for (name, keys) in queues {
        let enqueue = format!("{{ queue = '{name}', group = 'path:group', id = 'header:x-id' }}");
        text += &format!(
            "[queue.{name}]\n{keys}\n[[route]]\nmatch = '/{name}/{{group}}'\nenqueue = {enqueue}\n"
        );
    }

    text
}

async fn start_with(text: &str, variables: &[(&str, &str)]) -> Gateway {
    let read = gateway::read_with(text, variables).unwrap_or_else(|problems| panic!("{problems}"));
    Gateway::from_node(
        node::start(Arc::new(real_world::RealWorld::new()), read)
            .await
            .expect("it starts"),
    )
}

/// Sends it again while the broker is away.
async fn until_accepted(gateway: &Gateway, target: &str, fields: &[&str], body: &str) -> Answer {
    let answer = eventually_some("a 202", async || {
        Some(post(gateway, target, fields, body).await).filter(|answer| answer.status != 503)
    })
    .await;
    assert_eq!(answer.status, 202, "{}", answer.text());
    answer
}

/// Three messages of one group: one that is tried again, one that is refused, and one that is taken
/// at once.
async fn deliver_in_order(gateway: &Gateway, origin: &Origin) {
    for (target, statuses) in [("/q/a?1", "429 408"), ("/q/a?2", "400"), ("/q/a?3", "")] {
        until_accepted(gateway, target, &[], statuses).await;
    }

    until("all are delivered", || origin.count() == 5).await;
    assert_eq!(
        origin
            .requests()
            .iter()
            .map(|request| &request.target[5..])
            .collect::<String>(),
        "11123"
    );
}

async fn replay_the_dead_letter(gateway: &Gateway, origin: &Origin) {
    let dead = admin(gateway, "GET /v1/queues/q/dead", json!({}))
        .await
        .json()["nodes"][0]
        .take();

    let letter = &dead["dead"][0];
    assert_eq!(
        [&dead["count"], &letter["failure"], &letter["path"]],
        [&json!(1), &json!("status 400: why not"), &json!("/q/a")],
        "{dead}"
    );
    assert_eq!(
        admin(
            gateway,
            "POST /v1/queues/q/replay",
            json!({ "id": letter["id"] })
        )
        .await
        .json()["nodes"][0]["count"],
        1
    );

    until("it is delivered", || origin.count() == 6).await;
    assert_eq!(
        origin.requests()[5].fields.get("x-shoal-message-id"),
        letter["id"].as_str()
    );
}

#[tokio::test]
async fn rabbitmq_has_what_was_confirmed_and_shoal_delivers_from_it() {
    let (broker, origin) = (RabbitMq::start().await, scripted().await);
    let port = broker.port;
    let password = broker.password_file();
    let url = broker.url();
    let at = |queue: &str| {
        format!(
            "type = 'amqp'\nurl = 'amqp://127.0.0.1:{port}/queues/{queue}'\nuser = 'test'\n\
             password.file = {password:?}"
        )
    };

    let queues = [
        ("q", format!("{}\n{DELIVER}", at("load"))),
        ("out", at("orders")),
        ("small", at("small")),
        ("typo", at("odrers")),
    ];
    let gateway = Gateway::start(&with_queues(&origin, &queues)).await;

    let accepted = until_accepted(
        &gateway,
        "/out/ana?b",
        &["content-type: text/plain", "authorization: Basic YTpi"],
        "é\n",
    )
    .await;

    post(&gateway, "/out/ana", &[], &"x".repeat(300_000))
        .await
        .refuses(413, "E4130");
    assert_eq!(
        post(&gateway, "/out/ana", &[], "").await.status,
        202,
        "a message that is too large harms no other"
    );

    let read = client("amqp_client", &[&url, "/queues/orders", "receive", "2"])
        .await
        .remove(0);
    assert_eq!(
        [
            &read["body"],
            &read["group"],
            &read["content_type"],
            &read["properties"]["http.target"]
        ],
        ["é\n", "ana", "text/plain", "/out/ana?b"]
    );
    assert_eq!(
        (&read["id"], &read["durable"]),
        (&accepted.json()["id"], &json!(true))
    );
    assert!(!read.to_string().contains("YTpi"));

    for _ in 0..3 {
        until_accepted(&gateway, "/small/a", &[], "").await;
    }

    post(&gateway, "/small/a", &[], "")
        .await
        .refuses(503, "E5303");
    post(&gateway, "/typo/a", &[], "")
        .await
        .refuses(503, "E5304");

    deliver_in_order(&gateway, &origin).await;
    assert_eq!(
        client("amqp_client", &[&url, "/queues/dead", "receive", "1"]).await[0]["body"],
        "400"
    );

    client("amqp_client", &[&url, "/queues/load", "send", "200"]).await;
    until("the message of another program is delivered", || {
        origin.count() == 6
    })
    .await;

    assert_eq!(
        (
            &*origin.requests()[5].target,
            &origin.requests()[5].body[..]
        ),
        ("/foreign", &b"200"[..])
    );
}

#[tokio::test]
async fn a_dead_letter_that_rabbitmq_drops_is_kept_by_the_node_and_can_be_replayed() {
    let (broker, origin) = (RabbitMq::start().await, scripted().await);
    let folder = TempDir::new().expect("a folder");
    let queue = format!(
        "type = 'amqp'\nurl = 'amqp://127.0.0.1:{}/queues/orders'\nuser = 'test'\n\
         password.file = {:?}\n{DELIVER}",
        broker.port,
        broker.password_file()
    );
    let text = format!("[node]\nstate_dir = {:?}\n", folder.path());
    let gateway = Gateway::start(&(text + &with_queues(&origin, &[("q", queue)]))).await;

    deliver_in_order(&gateway, &origin).await;
    replay_the_dead_letter(&gateway, &origin).await;
}

#[tokio::test]
async fn microsofts_client_reads_what_shoal_has_sent_after_its_links_were_dropped() {
    let (mut bus, origin) = (
        ServiceBus::start(&["--idle", "1", "--busy-every", "2"]).await,
        scripted().await,
    );
    let text = with_queues(
        &origin,
        &[(
            "orders",
            "type = 'servicebus'\nconnection_string.env = 'BUS'".into(),
        )],
    );
    let gateway = start_with(&text, &[("BUS", &bus.connection_string())]).await;
    let first = until_accepted(&gateway, "/orders/a", &[], "1").await;
    bus.until_count("dropped_idle", 1).await;

    let second = until_accepted(&gateway, "/orders/a", &[], "2").await;
    bus.until_count("busy", 1).await;

    let read = client(
        "service_bus_client",
        &[&bus.connection_string(), "orders", "receive", "2"],
    )
    .await;
    assert_eq!(
        [&read[0]["id"], &read[1]["id"], &read[1]["body"]],
        [&first.json()["id"], &second.json()["id"], &json!("2")]
    );

    let wrong = start_with(
        &text,
        &[("BUS", &bus.connection_string().replace("SAS_KEY", "OTHER"))],
    )
    .await;
    post(&wrong, "/orders/a", &[], "")
        .await
        .refuses(503, "E5304");

    let report = admin(&wrong, "GET /v1/queues", json!({})).await.text();
    assert!(
        report.contains("unavailable")
            && report.contains("authenticating: InvalidSignature")
            && !report.contains("sig="),
        "{report}"
    );
}

#[tokio::test]
async fn service_bus_keeps_messages_locked_while_they_wait_and_its_dead_letters_can_be_replayed() {
    let (mut bus, origin) = (ServiceBus::start(&["--lock", "5"]).await, scripted().await);
    let text = with_queues(
        &origin,
        &[(
            "q",
            format!(
                "type = 'servicebus'\nconnection_string.env = 'BUS'\nentity = 'orders'\n{DELIVER}"
            ),
        )],
    );

    let gateway = start_with(&text, &[("BUS", &bus.connection_string())]).await;
    deliver_in_order(&gateway, &origin).await;
    bus.until_count("dead", 1).await;
    replay_the_dead_letter(&gateway, &origin).await;
    until_accepted(&gateway, "/q/b", &[], &"429 ".repeat(100)).await;
    assert_eq!(bus.until_count("renewals", 2).await["locks_lost"], 0);
}

async fn redis(address: SocketAddr, folder: &TempDir) -> Peer {
    let port = address.port().to_string();
    let folder = folder.path().display().to_string();
    let keeps = [
        "--save",
        "",
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--dir",
        &folder,
    ];

    peers::start(
        "redis-server",
        &[&["--bind", "127.0.0.1", "--port", &port][..], &keeps].concat(),
    )
    .await
}

#[tokio::test]
async fn a_redis_that_is_away_costs_503_and_one_that_is_killed_keeps_what_was_confirmed() {
    let origin = scripted().await;
    let address = unused_address();
    let folder = tempfile::tempdir().expect("a folder");
    let text = with_queues(
        &origin,
        &[("q", format!("type = 'redis'\nlength = 3\n{DELIVER}"))],
    ) + &format!("[redis]\naddress = '{address}'");
    let gateway = Gateway::start(&text).await;
    let refused = post(&gateway, "/q/a", &[], "").await;
    assert_eq!(refused.fields.get("retry-after"), Some("5"));

    refused.refuses(503, "E5304");
    let server = redis(address, &folder).await;
    deliver_in_order(&gateway, &origin).await;
    until_counts(&gateway, 0, 1).await;
    replay_the_dead_letter(&gateway, &origin).await;
    until_counts(&gateway, 0, 0).await;

    admin(&gateway, "POST /v1/queues/q/pause", json!({})).await;
    for (id, is_repeated) in [("1", false), ("1", true), ("2", false), ("3", false)] {
        let answer = post(&gateway, &format!("/q/{id}"), &[&format!("x-id: {id}")], "").await;
        assert_eq!(
            (
                answer.status,
                answer.fields.get("idempotent-replayed").is_some()
            ),
            (202, is_repeated)
        );
    }

    post(&gateway, "/q/1", &["x-id: 1"], "201")
        .await
        .refuses(422, "E4220");
    post(&gateway, "/q/4", &[], "").await.refuses(503, "E5303");
    server.end().await;
    let _server = redis(address, &folder).await;
    admin(&gateway, "POST /v1/queues/q/resume", json!({})).await;
    until("all three are delivered", || origin.count() == 9).await;
}

#[tokio::test]
async fn a_status_page_follows_a_message_through_a_broker() {
    let origin = scripted().await;
    let address = unused_address();
    let folder = tempfile::tempdir().expect("a folder");
    let _server = redis(address, &folder).await;
    let more = format!("service = 'up'\ncors.origins = '*'\n[redis]\naddress = '{address}'");
    let gateway = Gateway::start(
        &(with_queues(&origin, &[("q", format!("type = 'redis'\n{DELIVER}"))]) + &more),
    )
    .await;

    let accepted = until_accepted(
        &gateway,
        "/q/a",
        &["prefer: respond-async", "origin: https://a.example"],
        "201",
    )
    .await;
    assert!(
        accepted
            .fields
            .get("access-control-expose-headers")
            .is_some_and(|names| names.contains("location"))
    );
    assert_eq!(
        until_state(gateway.main(), &accepted, &[], "done").await["status"],
        201
    );
}

#[tokio::test]
async fn a_caller_is_delivered_from_a_broker_only_if_shoal_has_stored_its_request() {
    check_callers_from_redis("secret.env = 'TOKEN'").await;
}

#[tokio::test]
async fn a_lone_node_signs_its_messages_with_a_key_of_its_own() {
    check_callers_from_redis("").await;
}

async fn check_callers_from_redis(queue_keys: &str) {
    let origin = scripted().await;
    let key = SigningKey::new("k");
    let address = unused_address();
    let folder = tempfile::tempdir().expect("a folder");
    let (_server, issuer) = (redis(address, &folder).await, Issuer::start(&[&key]).await);
    let provider = format!(
        "[auth.staff]\ntype = 'jwt'\nissuer = '{}'\naudiences = 'shop'\n[redis]\n\
         address = '{address}'",
        issuer.url()
    );

    let gateway = Gateway::start(
        &(with_queues(
            &origin,
            &[("q", format!("type = 'redis'\n{queue_keys}\n{DELIVER}"))],
        ) + &provider),
    )
    .await;

    let token = format!(
        "authorization: Bearer {}",
        key.sign(&issuer.claims(json!({ "sub": "ana" })))
    );
    until_accepted(&gateway, "/q/a", &[&token], "").await;
    until("it is delivered", || origin.count() == 1).await;

    let forged = [
        "-p",
        &address.port().to_string(),
        "XADD",
        "{shoal}:queue:q",
        "*",
        "http.header.x-shoal-client",
        "root",
        "body",
        "200",
    ];

    let output = &peers::run("redis-cli", &forged).await;
    printed(output);
    until("the other is delivered", || origin.count() == 2).await;
    assert_eq!(
        origin
            .requests()
            .iter()
            .map(|request| request.fields.get("x-shoal-client").is_some())
            .collect::<Vec<_>>(),
        [true, false]
    );
}

#[tokio::test]
async fn a_group_in_redis_keeps_its_order_through_a_restart_and_a_change_of_type() {
    let address = unused_address();
    let folder = tempfile::tempdir().expect("a folder");
    let is_up = Arc::new(AtomicUsize::new(0));
    let (_server, takes) = (redis(address, &folder).await, is_up.clone());
    let taken = Arc::new(std::sync::Mutex::new(String::new()));
    let noted = taken.clone();
    let origin = Origin::start(move |exchange| {
        let is_taken = takes
            .try_update(SeqCst, SeqCst, |left| left.checked_sub(1))
            .is_ok();
        noted.lock().expect("no panic").push_str(if is_taken {
            &exchange.request.target[5..]
        } else {
            ""
        });

        Box::pin(async move {
            exchange
                .answer(if is_taken { "200 OK" } else { "503 Away" }, "", "")
                .await
        })
    })
    .await;

    let letters = "abcdefghijklmnopqrstuvwxyz";
    let state = tempfile::tempdir().expect("a folder");
    let text = |kind| {
        let queues = with_queues(&origin, &[("q", format!("type = '{kind}'\n{DELIVER}"))]);
        format!(
            "{queues}[node]\nstate_dir = {:?}\n[redis]\naddress = '{address}'",
            state.path()
        )
    };

    let gateway = Gateway::start(&text("redis")).await;
    for letter in letters.chars() {
        until_accepted(&gateway, &format!("/q/a?{letter}"), &[], "").await;
    }

    until("it has tried one", || origin.count() > 0).await;
    gateway.drain(Duration::ZERO, Duration::ZERO).await;
    drop(gateway);
    is_up.store(20, SeqCst);
    let gateway = Gateway::start(&text("redis")).await;
    until_counts(&gateway, 6, 0).await;
    gateway.drain(Duration::ZERO, Duration::ZERO).await;
    drop(gateway);

    is_up.store(6, SeqCst);
    let gateway = Gateway::start(&text("disk")).await;
    let left =
        async || admin(&gateway, "GET /v1/queues", json!({})).await.json()["items"][1].clone();
    eventually_some("what is left is listed", async || {
        Some(left().await).filter(|it| it["waiting"] == 6 && it["state"] == "unconfigured")
    })
    .await;

    assert_eq!(
        admin(&gateway, "POST /v1/queues/q/move", json!({ "to": "q" }))
            .await
            .json()["nodes"][0]["count"],
        6
    );

    until("all are delivered", || is_up.load(SeqCst) == 0).await;
    assert_eq!(*taken.lock().expect("no panic"), letters);
}

#[tokio::test]
async fn a_renewal_that_service_bus_refuses_is_tried_again_while_the_lock_holds() {
    let (mut bus, origin) = (
        ServiceBus::start(&["--lock", "9", "--busy-renewals", "2"]).await,
        scripted().await,
    );
    let text = with_queues(
        &origin,
        &[(
            "q",
            format!(
                "type = 'servicebus'\nconnection_string.env = 'BUS'\nentity = 'orders'\n{DELIVER}"
            ),
        )],
    );

    let gateway = start_with(&text, &[("BUS", &bus.connection_string())]).await;
    until_accepted(&gateway, "/q/a", &[], &"429 ".repeat(100)).await;
    let counts = bus.until_count("renewals", 1).await;
    assert_eq!(
        [&counts["delivered"], &counts["locks_lost"]],
        [1, 0],
        "{counts}"
    );
}
