//! Shutdown: the node announces it, answers what it has accepted, and then accepts no new
//! connections.

use shoal_tests::{
    Caller, Gateway, Origin, get,
    h2::{self, Frame, Framed},
    http2::H2Caller,
    in_front_of, listener, request,
    setups::drain::{LONG, leave},
    wait::{until, within},
    websocket,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

/// An endpoint that answers when it is told to.
async fn held(go: Arc<Notify>) -> Origin {
    Origin::start(move |exchange| {
        let go = go.clone();
        Box::pin(async move {
            go.notified().await;
            exchange.answer("200 OK", "", "ok").await
        })
    })
    .await
}

#[tokio::test]
async fn a_node_without_connections_leaves_at_once() {
    let gateway = Gateway::start(&in_front_of("http://127.0.0.1:9", "")).await;
    let address = gateway.main();
    assert_eq!(
        within("the node", gateway.drain(Duration::ZERO, LONG)).await,
        0
    );
    assert!(
        Caller::try_connect(address).await.is_none(),
        "the listener is closed"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_in_flight_is_answered() {
    let go = Arc::new(Notify::new());
    let origin = held(go.clone()).await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;

    let mut h2 = H2Caller::connect(gateway.main()).await;
    let asking = tokio::spawn(async move { h2.get("/").await.status });
    until("both requests", || origin.count() == 2).await;
    let left = leave(&gateway, Duration::ZERO, LONG);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!left.is_finished(), "it waits for them");

    go.notify_waiters();
    let answer = caller.answer().await;
    assert_eq!(
        (answer.status, answer.fields.get("connection")),
        (200, Some("close"))
    );
    assert_eq!(asking.await.expect("an answer"), 200);
    assert_eq!(within("the node", left).await.expect("it leaves"), 0);
}

#[tokio::test(start_paused = true)]
async fn new_callers_are_served_for_as_long_as_a_stream_holds_the_node() {
    let origin = websocket::echoing().await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let address = gateway.main();
    let stream = websocket::open(&gateway, "/chat").await;
    let mut idle = Caller::connect(address).await;
    assert_eq!(idle.get("/").await.status, 200);

    let left = leave(&gateway, Duration::ZERO, LONG);
    assert_eq!(idle.end().await, b"", "the wait is over");

    for _ in 0..3 {
        let answer = get(address, "/").await;
        assert_eq!(
            (answer.status, answer.fields.get("connection")),
            (200, Some("close"))
        );
    }

    let mut late = websocket::open_at(address, "/chat").await;
    drop(stream);
    assert_eq!(
        within("the node", left).await.expect("it leaves"),
        1,
        "a late stream does not get the whole bound"
    );

    late.end().await;
}

#[tokio::test]
async fn idle_connections_end_and_do_not_hold_the_node() {
    let origin = Origin::ok().await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let mut h1 = Caller::connect(gateway.main()).await;
    assert_eq!(h1.get("/").await.status, 200);

    let mut h2 = H2Caller::connect(gateway.main()).await;
    assert_eq!(h2.get("/").await.status, 200);

    let mut fresh = Caller::connect(gateway.main()).await;
    until("all three", || gateway.connections() == 3).await;
    assert_eq!(
        within("the node", leave(&gateway, Duration::ZERO, LONG))
            .await
            .expect("it leaves"),
        0
    );
    assert_eq!(h1.end().await, b"");

    fresh.end().await;
    h2.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_announced_node_still_serves_and_says_that_it_leaves() {
    let origin = Origin::ok().await;
    let gateway = Arc::new(
        Gateway::start(&(listener("serve = [\"health\"]") + &in_front_of(&origin.url(), ""))).await,
    );
    let address = gateway.main();
    let mut before = Caller::connect(address).await;
    assert_eq!(before.get("/readyz").await.status, 200);

    let mut framed = Framed::connect(address).await;
    framed
        .send(&Frame::request(1, "GET", "/", false))
        .await
        .expect("the gateway reads");
    framed.next_of(h2::DATA).await;

    let left = leave(&gateway, Duration::from_secs(2), LONG);

    // HTTP/2 is told at once, without having asked.
    assert_eq!(framed.next_of(h2::GOAWAY).await.reason(), 0);

    drop(framed);
    let answer = before.get("/readyz").await;
    assert_eq!(
        (answer.status, answer.fields.get("connection")),
        (503, Some("close")),
        "load balancers are told"
    );

    let newcomer = get(address, "/").await;
    assert_eq!(
        (newcomer.status, newcomer.fields.get("connection")),
        (200, Some("close"))
    );
    assert_eq!(
        get(address, "/livez").await.status,
        200,
        "a node that leaves is not sick"
    );

    for _ in 0..5 {
        assert_eq!(
            H2Caller::connect(address).await.get("/").await.status,
            200,
            "newcomers of HTTP/2 are served as well"
        );
    }

    assert_eq!(within("the node", left).await.expect("it leaves"), 0);
    assert!(Caller::try_connect(address).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_of_http_2_that_takes_its_time_is_served_once() {
    let origin = Origin::ok().await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let address = gateway.main();
    let mut first = Framed::connect(address).await;
    first
        .send(&Frame::request(1, "GET", "/", false))
        .await
        .expect("the gateway reads");
    first.next_of(h2::DATA).await;

    let left = leave(&gateway, Duration::from_secs(2), LONG);
    first.next_of(h2::GOAWAY).await;
    drop(first);

    // It asks only once it has seen the settings, as many libraries do; a goodbye before that would
    // send it away for nothing.
    let mut newcomer = Framed::connect(address).await;
    newcomer.next_of(h2::SETTINGS).await;
    newcomer
        .send(&Frame::new(h2::SETTINGS, h2::ACK, 0, []))
        .await
        .expect("the gateway reads");

    let early =
        tokio::time::timeout(Duration::from_millis(100), newcomer.next_of(h2::GOAWAY)).await;
    assert!(
        early.is_err(),
        "it is sent away before it has asked for anything"
    );

    newcomer
        .send(&Frame::request(1, "GET", "/", false))
        .await
        .expect("the gateway reads");
    newcomer.next_of(h2::DATA).await;
    newcomer.next_of(h2::GOAWAY).await;
    drop(newcomer);
    assert_eq!(within("the node", left).await.expect("it leaves"), 0);
}

#[tokio::test(start_paused = true)]
async fn what_takes_longer_than_the_bound_is_cut_off_and_counted() {
    let origin = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;
    origin.until("the request", |_| true).await;

    let cut_off = within(
        "the node",
        leave(&gateway, Duration::ZERO, Duration::from_millis(300)),
    )
    .await
    .expect("it leaves");
    assert_eq!(cut_off, 1);
    caller.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_websocket_lives_until_the_bound() {
    let origin = websocket::echoing().await;
    let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
    let mut caller = websocket::open(&gateway, "/chat").await;
    let left = leave(&gateway, Duration::ZERO, Duration::from_secs(1));
    websocket::echo(&mut caller, "still here").await;
    assert_eq!(within("the node", left).await.expect("it leaves"), 1);
    caller.end().await;
}

#[tokio::test]
async fn connections_to_endpoints_end_with_the_node() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);
    assert_eq!(origin.open(), 1);

    gateway.drain(Duration::ZERO, LONG).await;
    drop(gateway);
    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_listener_that_is_closed_just_after_it_was_announced_ends_all_the_same() {
    for _ in 0..20 {
        let origin = Origin::ok().await;
        let gateway = Arc::new(Gateway::start(&in_front_of(&origin.url(), "")).await);
        let mut idle = Caller::connect(gateway.main()).await;
        assert_eq!(idle.get("/").await.status, 200);
        assert_eq!(
            within("the node", leave(&gateway, Duration::ZERO, LONG))
                .await
                .expect("it leaves"),
            0
        );
    }
}
