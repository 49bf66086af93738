//! Which request fetches, which ones wait, and what callers get while the endpoint is slow or
//! fails.

use super::status;
use futures_util::future::join_all;
use shoal_tests::{
    Caller, Gateway, Origin, in_front_of,
    machine::Machine,
    request,
    setups::cache::{MINUTE, body, counter, send},
    wait::{eventually, until},
};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// An endpoint that answers with its number and these headers, once it is given a permit.
pub(super) async fn held(fields: &'static str) -> (Origin, Arc<Semaphore>) {
    let permits = Arc::new(Semaphore::new(0));
    let count = std::sync::atomic::AtomicUsize::new(1);
    let waited_for = permits.clone();
    let origin = Origin::start(move |exchange| {
        let permits = waited_for.clone();
        let number = count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        Box::pin(async move {
            permits.acquire().await.expect("it is open").forget();
            exchange.answer("200 OK", fields, number.to_string()).await
        })
    })
    .await;

    (origin, permits)
}

/// Callers that have sent their requests.
pub(super) async fn asking(gateway: std::net::SocketAddr, count: usize) -> Vec<Caller> {
    let mut callers = Vec::new();
    for _ in 0..count {
        callers.push(Caller::connect(gateway).await);
        callers
            .last_mut()
            .expect("one was added")
            .send(request("GET /", &[], ""))
            .await;
    }

    callers
}

pub(super) async fn bodies(callers: &mut [Caller]) -> Vec<String> {
    join_all(
        callers
            .iter_mut()
            .map(async |caller| caller.answer().await.text()),
    )
    .await
}

#[tokio::test]
async fn many_misses_make_one_fetch_which_outlives_its_caller() {
    let (origin, permits) = held("cache-control: max-age=60\r\n").await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "cache = true")).await;
    let mut first = Caller::connect_abrupt(gateway.main()).await;
    first.send(request("GET /", &[], "")).await;
    until("the fetch", || origin.count() == 1).await;
    drop(first);
    until("the first caller has gone", || gateway.connections() == 0).await;

    let mut others = asking(gateway.main(), 50).await;
    permits.add_permits(100);
    assert_eq!(
        (bodies(&mut others).await, origin.count()),
        (vec!["1".to_string(); 50], 1)
    );
}

#[tokio::test]
async fn callers_of_what_cannot_be_stored_do_not_wait_in_line() {
    for fields in [
        "cache-control: no-store\r\n",
        "cache-control: no-cache\r\netag: \"1\"\r\n",
    ] {
        let (origin, permits) = held(fields).await;
        let gateway = Gateway::start(&in_front_of(&origin.url(), "cache = true")).await;
        let mut callers = asking(gateway.main(), 20).await;
        permits.add_permits(1);
        until("all others are at the endpoint together", || {
            origin.count() == 20
        })
        .await;

        callers.extend(asking(gateway.main(), 5).await);
        until("later ones wait for none of them", || origin.count() == 25).await;
        permits.add_permits(24);
        assert_eq!(
            bodies(&mut callers)
                .await
                .into_iter()
                .collect::<std::collections::BTreeSet<_>>()
                .len(),
            25
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_response_is_served_while_one_fetch_replaces_it() {
    let (origin, permits) = held("cache-control: max-age=60, stale-while-revalidate=600\r\n").await;
    let (machine, gateway) = Machine::start(&in_front_of(&origin.url(), "cache = true")).await;
    permits.add_permits(1);
    body(gateway.main(), "/", &[]).await;
    machine.skip(Duration::from_secs(61));

    for _ in 0..3 {
        let stale = send(gateway.main(), "GET /", &[]).await;
        assert_eq!(
            (stale.text(), status(&stale)),
            ("1".into(), "shoal; hit; detail=stale".into())
        );
    }

    permits.add_permits(9);
    eventually("the new one", async || {
        body(gateway.main(), "/", &[]).await == "2"
    })
    .await;
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn a_stale_response_replaces_an_error_for_as_long_as_that_is_allowed() {
    let origin = counter().await;
    let (machine, gateway) = Machine::start(&in_front_of(
        &origin.url(),
        "cache = { ignore_headers = [\"say\", \"status\"], stale_if_error = \"10m\" }",
    ))
    .await;

    for (path, more) in [
        ("/", MINUTE),
        ("/strict", "say: cache-control: must-revalidate"),
    ] {
        body(gateway.main(), path, &[MINUTE, more]).await;
    }

    machine.skip(Duration::from_secs(61));
    let stale = send(gateway.main(), "GET /", &["status: 503", MINUTE]).await;
    assert_eq!(
        (stale.status, stale.text(), status(&stale)),
        (200, "1".into(), "shoal; fwd=stale; detail=stale".into())
    );
    assert_eq!(
        send(gateway.main(), "GET /strict", &["status: 503"])
            .await
            .status,
        503
    );

    machine.skip(Duration::from_secs(600));
    assert_eq!(
        send(gateway.main(), "GET /", &["status: 503"]).await.status,
        503
    );
}

#[tokio::test]
async fn a_service_without_room_refuses_no_hit_and_no_request_for_which_a_stale_response_is_allowed()
 {
    let (origin, permits) = held("cache-control: max-age=60, stale-if-error=600\r\n").await;
    let text = in_front_of(&origin.url(), "cache = true")
        .replace("endpoints", "breaker = { max_requests = 1 }\nendpoints");
    let (machine, gateway) = Machine::start(&text).await;
    permits.add_permits(1);
    body(gateway.main(), "/stored", &[]).await;
    machine.skip(Duration::from_secs(61));

    let _occupying = asking(gateway.main(), 1).await;
    until("the service is full", || origin.count() == 2).await;
    send(gateway.main(), "GET /other", &[])
        .await
        .refuses(503, "E5031");
    assert_eq!(body(gateway.main(), "/stored", &[]).await, "1");
}

#[tokio::test]
async fn a_body_that_breaks_off_is_never_stored() {
    for rest in [
        "content-length: 9\r\n\r\nabc",
        "transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n",
    ] {
        let origin = Origin::start(move |exchange| {
            Box::pin(async move {
                exchange.hang_up();
                exchange
                    .say(format!(
                        "HTTP/1.1 200 OK\r\ncache-control: max-age=60\r\n{rest}"
                    ))
                    .await
            })
        })
        .await;

        let gateway = Gateway::start(&in_front_of(&origin.url(), "cache = true")).await;
        for count in 1..=2 {
            let mut caller = Caller::connect(gateway.main()).await;
            caller
                .send(request("GET /", &["connection: close"], ""))
                .await;
            caller.end().await;
            assert_eq!(origin.count(), count, "{rest}");
        }
    }
}

#[tokio::test]
async fn a_slow_body_reaches_its_caller_as_it_comes_and_is_stored_unless_it_grows_too_large() {
    for (last, fetches) in [("end".to_string(), 1), ("x".repeat(2000), 2)] {
        let next = Arc::new(Semaphore::new(0));
        let whole = format!("first {last} more");
        let origin = Origin::start({
            let next = next.clone();
            move |exchange| {
                let next = next.clone();
                let last = last.clone();
                Box::pin(async move {
                    exchange
                        .say(
                            "HTTP/1.1 200 OK\r\ncache-control: max-age=60\r\n\
                             transfer-encoding: chunked\r\n\r\n",
                        )
                        .await?;
                    exchange.chunk("first ").await?;
                    drop(next.acquire().await);
                    exchange.chunk(last).await?;
                    exchange.chunk(" more").await?;
                    exchange.chunk("").await
                })
            }
        })
        .await;

        let gateway = Gateway::start(&in_front_of(
            &origin.url(),
            "cache = true\n[cache]\nbody_max = \"1KiB\"",
        ))
        .await;
        let mut caller = asking(gateway.main(), 1).await.remove(0);
        let (_, mut decoder) = caller.begin().await;
        let mut received = Vec::new();
        while let Some(piece) = caller.piece(&mut decoder).await.expect("it goes on") {
            received.extend(piece);
            next.add_permits(1);
        }

        assert_eq!(String::from_utf8_lossy(&received), whole);
        assert_eq!(
            (body(gateway.main(), "/", &[]).await, origin.count()),
            (whole, fetches)
        );
    }
}

#[tokio::test]
async fn a_response_that_the_endpoint_refuses_now_is_not_served_stale_any_more() {
    let origin = counter().await;
    let (machine, gateway) = Machine::start(&in_front_of(
        &origin.url(),
        "cache = { stale_if_error = \"10m\" }",
    ))
    .await;
    body(gateway.main(), "/", &[MINUTE]).await;
    machine.skip(Duration::from_secs(61));

    for status in [403, 503] {
        assert_eq!(
            send(gateway.main(), "GET /", &[&format!("status: {status}")])
                .await
                .status,
            status
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_fetch_holds_up_its_waiters_only_until_a_second_one_has_answered() {
    let count = std::sync::atomic::AtomicUsize::new(0);
    let origin = Origin::start(move |exchange| {
        let is_first = count.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0;
        Box::pin(async move {
            if is_first {
                exchange.silence().await
            } else {
                exchange.answer("200 OK", "", "second").await
            }
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "cache.ttl = '1h'\ndeadlines = { first_byte = '10m', total = 'none' }",
    ))
    .await;
    let _stalled = asking(gateway.main(), 1).await;

    until("the fetch", || origin.count() == 1).await;
    assert_eq!(
        (
            bodies(&mut asking(gateway.main(), 10).await).await,
            origin.count()
        ),
        (vec!["second".to_string(); 10], 2)
    );
}

#[tokio::test(start_paused = true)]
async fn waiters_get_a_slow_body_as_it_comes_also_if_it_turns_out_too_large_to_store() {
    for last in [1, 5000] {
        let end = Arc::new(Semaphore::new(0));
        let may_end = end.clone();
        let origin = Origin::start(move |exchange| {
            let may_end = may_end.clone();
            Box::pin(async move {
                exchange
                    .say("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                    .await?;

                for _ in 0..600 {
                    exchange.chunk(".").await?;
                    if tokio::time::timeout(Duration::from_millis(50), may_end.acquire())
                        .await
                        .is_ok()
                    {
                        break;
                    }
                }

                exchange.chunk("!".repeat(last)).await?;
                exchange.say("1\r\n$\r\n0\r\n\r\n").await
            })
        })
        .await;

        let gateway = Gateway::start(&in_front_of(
            &origin.url(),
            "cache.ttl = '1h'\n[cache]\nbody_max = '1KiB'",
        ))
        .await;
        let mut callers = asking(gateway.main(), 5).await;
        let begun = join_all(callers.iter_mut().map(Caller::begin)).await;
        end.add_permits(1);

        for (caller, (_, mut decoder)) in callers.iter_mut().zip(begun) {
            let mut body = Vec::new();
            while let Some(piece) = caller
                .piece(&mut decoder)
                .await
                .expect("it does not break off")
            {
                body.extend(piece);
            }

            assert_eq!(
                String::from_utf8_lossy(&body).trim_start_matches('.'),
                "!".repeat(last) + "$"
            );
        }

        assert_eq!(origin.count(), 1);
    }
}
