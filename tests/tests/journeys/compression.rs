//! Responses are compressed for callers that accept it.

use shoal_tests::{
    Caller, Gateway, Origin,
    h2::{self, Frame, Framed},
    in_front_of, listener, request,
    setups::compression::{PLAIN, numbers},
    wait::{until, within},
};

#[tokio::test]
async fn a_caller_that_holds_a_compressed_response_need_not_get_it_again() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let is_current = exchange.request.fields.get("if-none-match") == Some("\"v1\"");
            let (status, body) = if is_current {
                ("304 Not Modified", String::new())
            } else {
                ("200 OK", numbers())
            };

            exchange
                .answer(status, &format!("{PLAIN}etag: \"v1\"\r\n"), body)
                .await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "compress = true")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    for method in ["GET", "HEAD"] {
        let first = caller
            .ask(request(
                &format!("{method} /"),
                &["accept-encoding: gzip"],
                "",
            ))
            .await;

        let fields = ["content-encoding", "content-length", "vary", "etag"]
            .map(|name| first.fields.get(name));
        assert_eq!(
            fields,
            [
                Some("gzip"),
                None,
                Some("accept-encoding"),
                Some("\"v1~gzip\"")
            ],
            "{method}"
        );
        assert_eq!(first.body.is_empty(), method == "HEAD");
    }

    let again = caller
        .ask(request(
            "GET /",
            &["accept-encoding: gzip", "if-none-match: \"v1~gzip\""],
            "",
        ))
        .await;
    assert_eq!(
        (again.status, again.fields.get("etag")),
        (304, Some("\"v1~gzip\""))
    );

    let other = caller
        .ask(request(
            "GET /",
            &["accept-encoding: br", "if-none-match: \"v1~gzip\""],
            "",
        ))
        .await;
    assert_eq!(
        (other.status, other.fields.get("etag")),
        (200, Some("\"v1~br\""))
    );
}

#[tokio::test]
async fn a_compressed_response_that_breaks_off_does_not_look_complete() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say(format!(
                    "HTTP/1.1 200 OK\r\n{PLAIN}content-length: 5000\r\n\r\nthe first part"
                ))
                .await?;
            Err(std::io::ErrorKind::ConnectionAborted.into())
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(&origin.url(), "compress = true")).await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .send(request("GET /", &["accept-encoding: gzip"], ""))
        .await;
    let (head, mut body) = caller.begin().await;
    assert_eq!(head.fields.get("content-encoding"), Some("gzip"));

    let mut received = 0;
    let ended = loop {
        match caller.piece(&mut body).await {
            Ok(Some(piece)) => received += piece.len(),
            ended => break ended,
        }
    };

    assert!(
        ended.is_err() && received > 10,
        "{received} bytes, then {ended:?}"
    );
}

#[tokio::test]
async fn a_caller_that_does_not_ask_gets_the_original() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move { exchange.answer("200 OK", PLAIN, numbers()).await })
    })
    .await;
    let routes = in_front_of(&origin.url(), "")
        .replace("[[route]]", "[defaults]\ncompress = true\n\n[[route]]");
    let gateway = Gateway::start(&format!(
        "{routes}\n[[route]]\nmatch = \"/plain\"\nservice = \"up\"\ncompress = false\n"
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;

    for (path, accepted, vary) in [
        ("/", "x-none: 1", Some("accept-encoding")),
        (
            "/",
            "accept-encoding: ;q=,,gzip;q=one,\"",
            Some("accept-encoding"),
        ),
        ("/plain", "accept-encoding: gzip", None),
    ] {
        let answer = caller
            .ask(request(&format!("GET {path}"), &[accepted], ""))
            .await;
        assert_eq!(
            (
                answer.fields.get("content-encoding"),
                answer.fields.get("vary")
            ),
            (None, vary),
            "{path} {accepted}"
        );
        assert!(answer.text() == numbers(), "{path} {accepted}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_reads_nothing_does_not_keep_the_memory_of_a_compressor() {
    const INITIAL_WINDOW_SIZE: u16 = 4;

    // Compressed, it has still several pieces.
    let text: String = (0..8_000_u64)
        .map(|number| format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    let origin = Origin::start(move |exchange| {
        let text = text.clone();
        Box::pin(async move { exchange.answer("200 OK", PLAIN, text).await })
    })
    .await;

    let quick = "[[route]]\nmatch = \"/quick\"\nrespond = { status = 204 }\n";
    let bounds = listener("bounds = { write_stall = \"60ms\", keep_alive = \"100ms\" }");
    let gateway =
        Gateway::start(&(bounds + &in_front_of(&origin.url(), "compress = true") + quick)).await;
    let mut caller = Framed::connect_with(gateway.main(), &[(INITIAL_WINDOW_SIZE, 1)]).await;
    let fields = [
        (":method", "GET"),
        (":scheme", "http"),
        (":path", "/"),
        (":authority", "shop.test"),
        ("accept-encoding", "gzip"),
    ];

    let unread = Frame::new(
        h2::HEADERS,
        h2::END_HEADERS | h2::END_STREAM,
        1,
        h2::block(&fields),
    );
    caller.send(&unread).await.expect("the gateway reads");

    let others_move = async {
        for stream in (3..).step_by(2) {
            if caller
                .send(&Frame::request(stream, "GET", "/quick", false))
                .await
                .is_err()
            {
                return;
            }

            loop {
                match caller.next().await {
                    None => return,
                    Some(frame) if frame.kind == h2::GOAWAY => return,
                    Some(frame) if frame.stream == stream => break,
                    Some(_) => {}
                }
            }
        }
    };

    within("the connection to be told to end", others_move).await;
    until("the connection to be ended", || gateway.connections() == 0).await;
}
