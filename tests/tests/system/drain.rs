//! A drain under load from several threads, which callers do not notice.

use shoal_tests::{
    Caller, Gateway, Origin,
    http2::H2Caller,
    in_front_of, request,
    setups::drain::{LONG, leave},
    wait::{until, within},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

/// Callers that keep their connections and go to `next` as soon as they are told to.
async fn leave_under_load(first: Gateway, next: Gateway, workers: usize) {
    let first = Arc::new(first);
    let next_address = next.main();
    let first_address = first.main();
    let over = Arc::new(AtomicBool::new(false));
    let answered = Arc::new(AtomicUsize::new(0));
    let moved = Arc::new(AtomicUsize::new(0));
    let mut asking = tokio::task::JoinSet::new();

    for number in 0..workers {
        let over = over.clone();
        let answered = answered.clone();
        let moved = moved.clone();
        asking.spawn(async move {
            let mut caller = Caller::connect(first_address).await;
            let mut told = false;
            while !over.load(SeqCst) {
                if told {
                    caller = Caller::connect(next_address).await;
                    moved.fetch_add(1, SeqCst);
                }

                let answer = caller
                    .ask(request("POST /", &["content-length: 5"], "hello"))
                    .await;
                assert_eq!(answer.status, 200, "caller {number}");

                answered.fetch_add(1, SeqCst);
                told = answer.fields.get("connection") == Some("close");
            }
        });
    }

    until("traffic", || answered.load(SeqCst) > 100).await;
    let cut_off = within("the node", leave(&first, Duration::from_millis(500), LONG))
        .await
        .expect("it leaves");
    let after = answered.load(SeqCst);
    until("traffic elsewhere", || answered.load(SeqCst) > after + 100).await;
    over.store(true, SeqCst);
    asking.join_all().await;
    assert_eq!(cut_off, 0);
    assert_eq!(moved.load(SeqCst), workers, "each was told once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_caller_that_heeds_connection_close_notices_a_drain() {
    let origin = Origin::echo().await;
    let text = in_front_of(&origin.url(), "");
    leave_under_load(Gateway::start(&text).await, Gateway::start(&text).await, 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_caller_that_heeds_goaway_notices_a_drain() {
    let origin = Origin::echo().await;
    let text = in_front_of(&origin.url(), "");
    let first = Arc::new(Gateway::start(&text).await);
    let next = Gateway::start(&text).await;
    let first_address = first.main();
    let next_address = next.main();
    let over = Arc::new(AtomicBool::new(false));
    let answered = Arc::new(AtomicUsize::new(0));
    let mut asking = tokio::task::JoinSet::new();

    for _ in 0..4 {
        let over = over.clone();
        let answered = answered.clone();
        asking.spawn(async move {
            let mut caller = H2Caller::connect(first_address).await;
            while !over.load(SeqCst) {
                if caller.is_over() {
                    caller = H2Caller::connect(next_address).await;
                }

                match caller.post("/", "hello").await {
                    Some(reply) => {
                        assert_eq!(
                            (reply.status.as_u16(), reply.text().as_str()),
                            (200, "hello")
                        );
                        answered.fetch_add(1, SeqCst);
                    }
                    None => caller = H2Caller::connect(next_address).await,
                }
            }
        });
    }

    until("traffic", || answered.load(SeqCst) > 100).await;
    let cut_off = within("the node", leave(&first, Duration::from_millis(300), LONG))
        .await
        .expect("it leaves");
    let after = answered.load(SeqCst);
    until("traffic elsewhere", || answered.load(SeqCst) > after + 100).await;

    over.store(true, SeqCst);
    asking.join_all().await;
    assert_eq!(cut_off, 0);
    assert_eq!(
        origin.count(),
        answered.load(SeqCst),
        "whatever was not answered was not looked at either"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_was_let_in_is_answered() {
    let origin = Origin::echo().await;
    let text = in_front_of(&origin.url(), "");
    let first = Arc::new(Gateway::start(&text).await);
    let address = first.main();
    let closed = Arc::new(AtomicUsize::new(0));
    let answered = Arc::new(AtomicUsize::new(0));
    let mut asking = tokio::task::JoinSet::new();

    for _ in 0..4 {
        let closed = closed.clone();
        let answered = answered.clone();
        asking.spawn(async move {
            // One connection for each request, until the listener is closed.
            while let Some(mut caller) = Caller::try_connect(address).await {
                let answer = caller
                    .ask(request("POST /", &["content-length: 5"], "hello"))
                    .await;
                assert_eq!(answer.status, 200);
                answered.fetch_add(1, SeqCst);
            }

            closed.fetch_add(1, SeqCst);
        });
    }

    until("traffic", || answered.load(SeqCst) > 100).await;
    assert_eq!(
        within("the node", leave(&first, Duration::from_millis(100), LONG))
            .await
            .expect("it leaves"),
        0
    );

    asking.join_all().await;
    assert_eq!(closed.load(SeqCst), 4);
}
