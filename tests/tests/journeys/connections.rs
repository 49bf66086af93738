//! Limits on the number and the lifetime of connections.

use shoal_tests::{
    Caller, Gateway, Origin, certificates::Authority, get, http2::H2Caller, in_front_of, listener,
    request, wait::until,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

#[tokio::test]
async fn a_listener_takes_no_more_connections_than_it_may() {
    let origin = Origin::ok().await;
    let gateway =
        Gateway::start(&(listener("max_connections = 3") + &in_front_of(&origin.url(), ""))).await;
    full_at_three(&gateway).await;
}

#[tokio::test]
async fn a_node_takes_no_more_connections_than_it_may() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &("[node]\nmax_connections = 3\n".to_string() + &in_front_of(&origin.url(), "")),
    )
    .await;
    full_at_three(&gateway).await;
}

async fn full_at_three(gateway: &Gateway) {
    let mut callers = Vec::new();
    for _ in 0..3 {
        let mut caller = Caller::connect(gateway.main()).await;
        assert_eq!(caller.get("/").await.status, 200);
        callers.push(caller);
    }

    let mut fourth = Caller::connect(gateway.main()).await;
    assert_eq!(fourth.end().await, b"", "one too many is closed at once");

    for caller in &mut callers {
        assert_eq!(
            caller.get("/").await.status,
            200,
            "those before it are not touched"
        );
    }

    callers.pop();
    until("room", || gateway.connections() == 2).await;
    assert_eq!(get(gateway.main(), "/").await.status, 200);
}

#[tokio::test]
async fn one_address_takes_no_more_connections_than_it_may() {
    let origin = Origin::ok().await;
    let text = "[node]\nmax_connections_per_address = 2\n".to_string()
        + &listener("proxy_protocol = [\"127.0.0.0/8\"]")
        + &in_front_of(&origin.url(), "");
    let gateway = Gateway::start(&text).await;

    let from = |address: &str| {
        format!(
            "PROXY TCP4 {address} 10.0.0.1 1000 80\r\n{}",
            request("GET /", &[], "")
        )
    };

    let mut callers = Vec::new();
    for address in ["192.0.2.1", "192.0.2.1", "192.0.2.2"] {
        let mut caller = Caller::connect(gateway.main()).await;
        assert_eq!(caller.ask(from(address)).await.status, 200);
        callers.push(caller);
    }

    let mut third = Caller::connect(gateway.main()).await;
    let _ = third.try_send(from("192.0.2.1")).await;
    assert_eq!(third.end().await, b"");

    callers.remove(0);
    until("room", || gateway.connections() == 2).await;
    assert_eq!(
        Caller::connect(gateway.main())
            .await
            .ask(from("192.0.2.1"))
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn a_caller_with_a_network_of_addresses_takes_no_more_than_one_with_a_single_one() {
    let origin = Origin::ok().await;
    let text = "[node]\nmax_connections_per_address = 2\n".to_string()
        + &listener("proxy_protocol = [\"127.0.0.0/8\"]")
        + &in_front_of(&origin.url(), "");
    let gateway = Gateway::start(&text).await;

    let from = |address: &str| {
        format!(
            "PROXY TCP6 {address} 2001:db8::1 1000 80\r\n{}",
            request("GET /", &[], "")
        )
    };

    let mut callers = Vec::new();
    for address in ["2001:db8:0:1::1", "2001:db8:0:1::2", "2001:db8:0:2::1"] {
        let mut caller = Caller::connect(gateway.main()).await;
        assert_eq!(caller.ask(from(address)).await.status, 200);
        callers.push(caller);
    }

    let mut third = Caller::connect(gateway.main()).await;
    let _ = third.try_send(from("2001:db8:0:1:ffff::3")).await;
    assert_eq!(third.end().await, b"");
}

#[tokio::test]
async fn loopback_is_not_counted_by_address() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &("[node]\nmax_connections_per_address = 1\n".to_string()
            + &in_front_of(&origin.url(), "")),
    )
    .await;

    let mut callers = Vec::new();
    for _ in 0..5 {
        let mut caller = Caller::connect(gateway.main()).await;
        assert_eq!(caller.get("/").await.status, 200);
        callers.push(caller);
    }
}

#[tokio::test]
async fn a_connection_is_closed_politely_after_its_last_request() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(
        &(listener("bounds = { requests_per_connection = 3 }") + &in_front_of(&origin.url(), "")),
    )
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    for count in 1..=3 {
        let answer = caller.get("/").await;
        assert_eq!(
            (answer.status, answer.fields.has("connection")),
            (200, count == 3)
        );
    }

    assert_eq!(caller.end().await, b"");

    let mut caller = H2Caller::connect(gateway.main()).await;
    for _ in 0..3 {
        assert_eq!(caller.get("/").await.status, 200);
    }
    caller.end().await;
}

#[tokio::test]
async fn a_caller_that_says_close_is_taken_at_its_word() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    let answer = caller
        .ask(request("GET /", &["connection: close"], ""))
        .await;
    assert_eq!(
        (answer.status, answer.fields.get("connection")),
        (200, Some("close"))
    );
    assert_eq!(caller.end().await, b"");
}

#[tokio::test]
async fn the_last_response_arrives_whole_before_the_end_of_its_connection() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let length = exchange.request.fields.get("x-length").expect("a length");
            let body = "x".repeat(length.parse().expect("a number"));
            exchange.answer("200 OK", "", body).await
        })
    })
    .await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;

    for length in [0, 1_000, 40_000, 3_000_000] {
        let field = format!("x-length: {length}");
        for last in [
            request("GET /", &[&field, "connection: close"], ""),
            format!("GET / HTTP/1.0\r\nhost: shop.test\r\n{field}\r\n\r\n"),
        ] {
            let mut caller = Caller::connect(gateway.main()).await;
            caller.send(request("GET /", &[&field], "") + &last).await;
            for _ in 0..2 {
                assert_eq!(caller.answer().await.body.len(), length, "{last}");
            }
            assert_eq!(caller.end().await, b"");
        }
    }
}

#[tokio::test]
async fn the_last_response_arrives_although_later_bytes_are_never_read() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    let mut caller = Caller::connect(gateway.main()).await;

    let unread = "x".repeat(20_000);
    caller
        .send(request("GET /", &["connection: close"], "") + &unread)
        .await;
    assert_eq!(caller.answer().await.status, 200);
}

#[tokio::test]
async fn a_listener_speaks_only_what_it_is_told_to() {
    let origin = Origin::ok().await;
    let h1 = Gateway::start(&(listener("http = [\"h1\"]") + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(get(h1.main(), "/").await.status, 200);

    let mut caller = Caller::connect(h1.main()).await;
    caller.send(shoal_tests::h2::PREFACE).await;
    let said = String::from_utf8_lossy(&caller.end().await).into_owned();
    assert!(said.is_empty() || said.starts_with("HTTP/1.1 4"), "{said}");

    let h2 = Gateway::start(&(listener("http = [\"h2\"]") + &in_front_of(&origin.url(), ""))).await;
    assert_eq!(
        H2Caller::connect(h2.main()).await.get("/").await.status,
        200
    );

    let mut caller = Caller::connect(h2.main()).await;
    caller.send(request("GET /", &[], "")).await;
    let said = String::from_utf8_lossy(&caller.end().await).into_owned();
    assert!(!said.contains(" 200 "), "{said}");
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn a_listener_may_have_several_addresses() {
    let origin = Origin::ok().await;
    let text = "[listen.main]\nbind = [\"127.0.0.1:0\", \"[::1]:0\"]\n".to_string()
        + &in_front_of(&origin.url(), "");
    let gateway = Gateway::start(&text).await;
    let addresses = gateway.running().addresses();
    assert_eq!(addresses.len(), 2, "{addresses:?}");

    for (_, address) in addresses {
        assert_eq!(get(address, "/").await.status, 200, "{address}");
    }
}

#[tokio::test]
async fn a_caller_that_closes_its_sending_side_gets_its_answer() {
    let asked = Arc::new(Notify::new());
    let go_on = asked.clone();
    let origin = Origin::start(move |exchange| {
        let go_on = go_on.clone();
        Box::pin(async move {
            go_on.notified().await;
            exchange.answer("200 OK", "", "late").await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for body in ["", "hello"] {
        let mut caller = Caller::connect(gateway.main()).await;
        caller
            .send(request(
                "POST /",
                &[&format!("content-length: {}", body.len())],
                body,
            ))
            .await;

        caller.wire.finish().await.expect("the connection stands");
        origin
            .until("the request", |request| request.complete)
            .await;
        asked.notify_one();
        assert_eq!(caller.answer().await.text(), "late");
        assert_eq!(caller.end().await, b"");
    }
}

#[tokio::test]
async fn requests_that_come_while_one_is_answered_are_answered_in_their_order() {
    let origin = Origin::echo().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    let all: String = (0..40)
        .map(|number| request("POST /", &["content-length: 2"], &format!("{number:02}")))
        .collect();
    for piece in all.as_bytes().chunks(333) {
        caller.send(piece).await;
    }

    for number in 0..40 {
        assert_eq!(caller.answer().await.text(), format!("{number:02}"));
    }
}

/// A connection gives its buffers back after a second. None of this is seen from outside.
#[tokio::test(start_paused = true)]
async fn a_connection_that_was_idle_for_long_goes_on_as_before() {
    let origin = Origin::echo().await;
    let authority = Authority::new();
    let text = format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\nbounds = {{ requests_per_connection = 4 }}\n\
         [listen.tls]\nbind = \"127.0.0.1:0\"\ntls = {}\n",
        authority.issue("shop", &["shop.test"]).toml()
    );

    let gateway = Gateway::start(&(text + &in_front_of(&origin.url(), ""))).await;
    let mut callers = [
        Caller::connect(gateway.main()).await,
        authority
            .try_call(gateway.listener("tls"), "shop.test", None)
            .await
            .expect("a connection"),
    ];
    let idle = || tokio::time::sleep(Duration::from_millis(1500));

    for caller in &mut callers {
        assert_eq!(
            caller
                .ask(request("POST /", &["content-length: 5"], "first"))
                .await
                .text(),
            "first"
        );
    }

    idle().await;
    for caller in &mut callers {
        caller
            .send(request("POST /", &["content-length: 6"], "second") + "POST / HT")
            .await;
        assert_eq!(caller.answer().await.text(), "second");

        caller
            .send("TP/1.1\r\nhost: shop.test\r\ncontent-length: 5\r\n\r\nthird")
            .await;
        assert_eq!(caller.answer().await.text(), "third");
    }

    idle().await;
    let [plain, encrypted] = &mut callers;
    let last = plain
        .ask(request("POST /", &["content-length: 4"], "last"))
        .await;
    assert_eq!(
        (last.text().as_str(), last.fields.get("connection")),
        ("last", Some("close")),
        "requests are counted over all of it"
    );

    gateway.drain(Duration::ZERO, Duration::from_secs(5)).await;
    assert_eq!(encrypted.end().await, b"", "a drain ends it");
}
