//! What operators and disks do to queues loses no message, or says so.

use super::{configuration, serving};
use serde_json::{Value, json};
use shoal_tests::{
    Gateway, Origin, gateway,
    setups::{
        queues::{admin, post, scripted, until_counts},
        queues_accidents::targets,
    },
    tokens::{Issuer, SigningKey},
    wait::eventually,
};
use std::{collections::BTreeSet, fs, time::Duration};
use tempfile::TempDir;

async fn paused(origin: &Origin, route: &str) -> (Gateway, TempDir) {
    let (gateway, folder) = serving(origin, "at_once = 1", route).await;
    until_counts(&gateway, 0, 0).await;
    admin(&gateway, "POST /v1/queues/q/pause", json!({})).await;
    (gateway, folder)
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_is_in_the_books_the_events_and_the_metrics_and_the_others_are_delivered() {
    let origin = scripted().await;
    let (gateway, folder) = paused(&origin, "enqueue = 'q'").await;
    for name in ["/a", "/b", "/c"] {
        assert_eq!(
            post(&gateway, name, &[], &" ".repeat(70_000)).await.status,
            202
        );
    }

    gateway.drain(Duration::ZERO, Duration::ZERO).await;
    drop(gateway);
    fs::remove_file(folder.path().join("queues/q.waiting.0000000002"))
        .expect("each message has a file");

    let gateway = Gateway::start(&configuration(
        &folder,
        &origin,
        "at_once = 1",
        "enqueue = 'q'",
    ))
    .await;
    until_counts(&gateway, 2, 0).await;

    admin(&gateway, "POST /v1/queues/q/resume", json!({})).await;
    assert_eq!(
        until_counts(&gateway, 0, 0).await["books"],
        json!({ "taken": 3, "delivered": 2, "discarded": 0, "lost": 1 })
    );
    assert_eq!(targets(&origin), "ac");
    assert!(
        admin(&gateway, "GET /v1/events", json!({}))
            .await
            .text()
            .contains("queue q: lost 1 acknowledged message:")
    );

    let metrics = admin(&gateway, "GET /metrics", json!({})).await.text();
    assert!(
        metrics.contains("shoal_queue_lost_messages{queue=\"q\"} 1")
            && metrics.contains("result=\"damaged\"} 1"),
        "{metrics}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_renamed_queue_that_has_lost_its_last_message_is_still_listed_after_a_restart() {
    let origin = scripted().await;
    let (mut gateway, folder) = paused(&origin, "enqueue = 'q'").await;
    assert_eq!(post(&gateway, "/a", &[], "").await.status, 202);

    let renamed = configuration(&folder, &origin, "at_once = 1", "enqueue = 'r'")
        .replace("[queue.q]", "[queue.r]");
    for _ in 0..2 {
        gateway.drain(Duration::ZERO, Duration::ZERO).await;
        drop(gateway);
        fs::write(folder.path().join("queues/q.waiting.0000000001"), "")
            .expect("it can be emptied");
        gateway = Gateway::start(&renamed).await;

        let is_told = async || {
            let first =
                admin(&gateway, "GET /v1/queues", json!({})).await.json()["items"][0].take();
            first["queue"] == "q" && first["books"]["lost"] == 1
        };
        eventually("the loss to be listed", is_told).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_message_is_removed_and_those_of_a_renamed_queue_are_moved() {
    let origin = scripted().await;
    let (gateway, folder) = paused(&origin, "enqueue = { queue = 'q', group = 'host' }").await;
    let mut ids = Vec::new();
    for name in ["/a", "/b", "/c"] {
        ids.push(post(&gateway, name, &[], "").await.json()["id"].take());
    }

    assert_eq!(
        admin(
            &gateway,
            "POST /v1/queues/q/remove",
            json!({ "id": ids[0] })
        )
        .await
        .json()["nodes"][0]["count"],
        1
    );
    assert_eq!(until_counts(&gateway, 2, 0).await["books"]["discarded"], 1);

    let renamed = configuration(&folder, &origin, "at_once = 1", "enqueue = 'r'")
        .replace("[queue.q]", "[queue.r]");
    let diff = gateway
        .running()
        .apply(gateway::read(&renamed).expect("it is valid"))
        .await
        .expect("it is served");
    assert!(
        diff.warning()
            .is_some_and(|text| text.contains("queue `q` leaves behind 2 waiting messages")),
        "{diff:?}"
    );
    assert_eq!(until_counts(&gateway, 2, 0).await["state"], "unconfigured");

    admin(&gateway, "POST /v1/queues/q/move", json!({ "to": "s" }))
        .await
        .refuses(404, "E9062");
    assert_eq!(
        admin(&gateway, "POST /v1/queues/q/move", json!({ "to": "r" }))
            .await
            .json()["nodes"][0]["count"],
        2
    );

    let report = until_counts(&gateway, 0, 0).await;
    assert_eq!(
        (
            &report["queue"],
            &report["books"]["delivered"],
            targets(&origin)
        ),
        (&json!("r"), &json!(2), "bc".into())
    );
    assert_eq!(
        origin.requests()[0].fields.get("x-shoal-message-id"),
        ids[1].as_str()
    );
}

#[tokio::test(start_paused = true)]
async fn a_key_stands_for_the_request_as_it_came_and_for_its_client_with_any_credential() {
    let origin = scripted().await;
    let key = SigningKey::new("k");
    let issuer = Issuer::start(&[&key]).await;
    let providers = format!(
        "[auth.keys]\ntype = 'api_key'\n[auth.staff]\ntype = 'jwt'\nissuer = '{}'\n\
         audiences = 'shop'\nclients = 'records'",
        issuer.url()
    );

    let (gateway, _folder) = paused(
        &origin,
        &format!(
            "enqueue = 'q'\nauth = ['keys', 'staff']\nrequest.json.remove = ['price']\n{providers}"
        ),
    )
    .await;

    let api_key = async || {
        admin(&gateway, "POST /v1/apikeys", json!({ "client": "acme" }))
            .await
            .json()["key"]
            .take()
    };

    let keys = [api_key().await, api_key().await]
        .map(|key| format!("x-api-key: {}", key.as_str().expect("a key")));
    let tokens = ["a", "a b"].map(|scope| {
        format!(
            "authorization: Bearer {}",
            key.sign(&issuer.claims(json!({ "sub": "ana", "scope": scope })))
        )
    });

    for [first, second] in [keys, tokens] {
        let send = async |caller: &str, target, body| {
            post(
                &gateway,
                target,
                &[
                    caller,
                    "idempotency-key: 1",
                    "content-type: application/json",
                ],
                body,
            )
            .await
        };

        let stored = send(&first, "/1?2", r#"{"price":1}"#).await;
        let again = send(&second, "/1?2", r#"{"price":1}"#).await;
        assert_eq!(
            (
                stored.status,
                again.json(),
                again.fields.get("idempotent-replayed")
            ),
            (202, stored.json(), Some("true"))
        );

        send(&first, "/1?2", r#"{"price":2}"#)
            .await
            .refuses(422, "E4220");
        send(&first, "/12", r#"{"price":1}"#)
            .await
            .refuses(422, "E4220");
    }
}

#[tokio::test(start_paused = true)]
async fn a_delivery_is_a_request_in_the_log_with_its_conditions_and_the_statuses_that_are_retried()
{
    let origin = scripted().await;
    let logs = tempfile::tempdir().expect("a folder");
    let log = logs.path().join("access.log");
    let route = format!("enqueue = 'q'\n[telemetry]\naccess_log.to.file = {log:?}");
    let (gateway, _folder) = serving(&origin, "statuses = [404]", &route).await;
    let id = post(
        &gateway,
        "/a",
        &["if-match: \"1\"", "x-b3-flags: 1"],
        "404 500",
    )
    .await
    .json()["id"]
        .take();

    until_counts(&gateway, 0, 1).await;
    assert_eq!(
        ["if-match", "x-b3-flags"]
            .map(|name| origin.requests()[1].fields.get(name).map(String::from)),
        [Some("\"1\"".into()), Some("1".into())]
    );
    assert_eq!(
        admin(&gateway, "GET /v1/usage?by=none&since=2d", json!({}))
            .await
            .json()["items"][0]["requests"],
        1
    );
    assert_eq!(
        admin(&gateway, "GET /v1/actors/root%2Fqueues%2Fq", json!({}))
            .await
            .json()["kind"],
        "queue"
    );

    gateway.drain(Duration::ZERO, Duration::ZERO).await;
    let lines: Vec<Value> = fs::read_to_string(log)
        .expect("a log")
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();

    let of_deliveries = lines
        .iter()
        .filter(|line| line["msg"] == "delivery" && line["message_id"] == id);
    let seen: BTreeSet<_> = of_deliveries
        .map(|line| format!("{} {} {}", line["attempt"], line["status"], line["result"]))
        .collect();
    assert_eq!(Vec::from_iter(seen), ["1 404 \"failed\"", "2 500 \"dead\""]);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_fails_its_probes_uses_up_no_attempts() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move { exchange.answer("500 Down", "", "").await })
    })
    .await;

    let folder = tempfile::tempdir().expect("a folder");
    let probed = "health = { path = '/health', interval = '100ms', timeout = '100ms' }\n[queue.q]";
    let gateway = Gateway::start(
        &configuration(&folder, &origin, "attempts = 1", "enqueue = 'q'")
            .replace("[queue.q]", probed),
    )
    .await;

    eventually("it is unhealthy", async || {
        admin(&gateway, "GET /v1/upstreams", json!({}))
            .await
            .text()
            .contains("\"unhealthy\"")
    })
    .await;
    post(&gateway, "/a", &[], "").await;
    eventually("the queue is held", async || {
        until_counts(&gateway, 1, 0).await["state"] == "held"
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn large_messages_are_delivered_within_the_memory_for_deliveries() {
    let origin = Origin::start(|_| Box::pin(std::future::pending())).await;
    let folder = tempfile::tempdir().expect("a folder");
    let text = configuration(
        &folder,
        &origin,
        "at_once = 10",
        "enqueue = 'q'\nmax_body = '30MiB'",
    )
    .replace("'1MiB'", "'1GiB'\nwait = '1m'");
    let gateway = Gateway::start(&text).await;

    for _ in 0..3 {
        assert_eq!(
            post(&gateway, "/a", &[], &" ".repeat(25 << 20))
                .await
                .status,
            202
        );
    }

    assert_eq!(post(&gateway, "/a", &[], "").await.status, 202);
    eventually("two are in flight", async || {
        until_counts(&gateway, 4, 0).await["in_flight"].as_u64() >= Some(2)
    })
    .await;
    assert_eq!(until_counts(&gateway, 4, 0).await["in_flight"], 2);
}
