//! With `Prefer: respond-async`, a caller gets 202 and a page that says what has become of its
//! request.

use super::{configuration, serving};
use serde_json::json;
use shoal_tests::{
    Gateway, ask,
    cluster::{Cluster, together},
    request,
    setups::queues::{post, post_to, scripted, until_state},
    tokens::{Issuer, SigningKey},
};
use std::time::Duration;

const PREFER: &str = "prefer: wait=1, respond-async";

#[tokio::test(start_paused = true)]
async fn only_the_same_caller_sees_the_state_of_its_request_at_any_node() {
    let origin = scripted().await;
    let key = SigningKey::new("k");
    let issuer = Issuer::start(&[&key]).await;
    let rest = format!(
        "[service.up]\nendpoints = ['{}']\n[queue.q]\ndeliver.service = 'up'\n[auth.staff]\n\
         type = 'jwt'\nissuer = '{}'\naudiences = 'shop'\n\
         [[route]]\nmatch = 'POST /reports/{{name}}'\nservice = 'up'\nenqueue = 'q'\n[[route]]\n\
         match = '/**'\nrespond.status = 418",
        origin.url(),
        issuer.url()
    );

    let cluster = Cluster::new();
    let (_seats, [a, b]) =
        together(["a", "b"].map(|name| cluster.enrolled(name, "eu").with(&rest))).await;
    let token = |claims| format!("authorization: Bearer {}", key.sign(&issuer.claims(claims)));
    let [ana, ana_again, bo] = [
        json!({ "sub": "ana" }),
        json!({ "sub": "ana", "scope": "more" }),
        json!({ "sub": "bo" }),
    ]
    .map(token);

    assert_eq!(
        post_to(a.main(), "/reports/now", &[&ana], "201")
            .await
            .status,
        201,
        "without the preference it is forwarded"
    );

    a.post("/v1/queues/q/pause", json!({})).await;
    let done = post_to(a.main(), "/reports/a", &[&ana, PREFER], "201").await;
    let failed = post_to(a.main(), "/reports/b", &[&ana, PREFER], "403").await;
    assert_eq!(
        (done.status, done.fields.get("preference-applied")),
        (202, Some("respond-async"))
    );

    until_state(b.main(), &done, &[&ana], "waiting").await;
    b.post("/v1/queues/q/resume", json!({})).await;
    assert_eq!(
        until_state(b.main(), &done, &[&ana_again], "done").await["status"],
        201
    );
    assert_eq!(
        until_state(a.main(), &failed, &[&ana], "failed").await["status"],
        403
    );

    assert!(
        origin
            .requests()
            .iter()
            .all(|request| request.fields.get("x-shoal-has-page").is_none())
    );

    let page = done.fields.get("location").expect("a page");
    ask(b.main(), request(&format!("GET {page}"), &[&bo], ""))
        .await
        .refuses(404, "E4044");
    ask(
        b.main(),
        request(
            &format!(
                "GET {}{:032}{}",
                &page[..page.len() - 40],
                0,
                &page[page.len() - 8..]
            ),
            &[&ana],
            "",
        ),
    )
    .await
    .refuses(404, "E4044");

    assert_eq!(
        ask(b.main(), request(&format!("GET {page}"), &[], ""))
            .await
            .status,
        401
    );

    a.post("/v1/leave", json!({ "wait": false })).await;
    a.drained(Duration::ZERO, Duration::ZERO).await;
    ask(b.main(), request(&format!("GET {page}"), &[&ana], ""))
        .await
        .refuses(503, "E5306");
}

#[tokio::test(start_paused = true)]
async fn a_page_outlives_a_restart() {
    let origin = scripted().await;
    let route = "service = 'up'\nenqueue = 'q'";
    let (gateway, folder) = serving(&origin, "at_once = 1", route).await;
    let accepted = post(&gateway, "/a", &[PREFER], "204").await;
    gateway.drain(Duration::ZERO, Duration::from_secs(60)).await;
    drop(gateway);

    let gateway = Gateway::start(&configuration(&folder, &origin, "at_once = 1", route)).await;
    assert_eq!(
        until_state(gateway.main(), &accepted, &[], "done").await["status"],
        204
    );
}
