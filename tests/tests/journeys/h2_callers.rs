//! Interim responses and complete refusals for HTTP/2 callers.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use http::{Request, StatusCode};
use shoal_tests::{
    Caller, Gateway, Origin,
    h2::{self as frames, Frame, Framed, block},
    in_front_of, request,
    wait::within,
};
use std::{future::poll_fn, net::SocketAddr};

async fn connect(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = within("a connection", tokio::net::TcpStream::connect(address))
        .await
        .expect("the gateway listens");
    let (sender, connection) = within("settings", h2::client::handshake(stream))
        .await
        .expect("HTTP/2");
    tokio::spawn(connection);
    within("a stream", sender.ready())
        .await
        .expect("the connection stands")
}

async fn interim(answer: &mut ResponseFuture) -> http::Response<()> {
    within(
        "an interim answer",
        poll_fn(|cx| answer.poll_informational(cx)),
    )
    .await
    .expect("one comes first")
    .expect("the stream stands")
}

/// Sends an interim answer with a link, and one that is only about the connection, before the one
/// that counts.
async fn hinting() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say(
                    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\
                     connection: x\r\n\r\n",
                )
                .await?;
            exchange.answer("200 OK", "", "ok").await
        })
    })
    .await
}

#[tokio::test]
async fn early_hints_reach_callers_of_http_2_and_are_kept_from_those_of_http_1_1() {
    let origin = hinting().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    let mut sender = connect(gateway.main()).await;
    let get = Request::get("http://shop.test/")
        .body(())
        .expect("a request");
    let (mut answer, _) = sender.send_request(get, true).expect("a stream");
    let hint = interim(&mut answer).await;

    assert_eq!(
        (
            hint.status().as_u16(),
            hint.headers().get("link").map(|link| link.as_bytes())
        ),
        (103, Some(&b"</a.css>"[..]))
    );
    assert!(!hint.headers().contains_key("connection"));
    assert_eq!(
        within("the answer", answer)
            .await
            .expect("an answer")
            .status(),
        StatusCode::OK
    );

    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;
    assert_eq!(caller.answer().await.status, 200);
}

#[tokio::test]
async fn a_caller_of_http_2_is_told_to_continue_once_its_body_is_wanted() {
    let origin = Origin::echo().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "max_body = \"1KiB\"")).await;
    let mut sender = connect(gateway.main()).await;
    let post = |length: &str| {
        let request = Request::post("http://shop.test/")
            .header("expect", "100-continue")
            .header("content-length", length);
        request.body(()).expect("a request")
    };

    let (mut answer, mut body) = sender.send_request(post("5"), false).expect("a stream");
    assert_eq!(interim(&mut answer).await.status(), StatusCode::CONTINUE);

    body.send_data("hello".into(), true)
        .expect("room for five bytes");
    assert_eq!(
        within("the answer", answer)
            .await
            .expect("an answer")
            .status(),
        StatusCode::OK
    );

    let (mut answer, _body) = sender.send_request(post("5000"), false).expect("a stream");
    assert!(
        within("the answer", poll_fn(|cx| answer.poll_informational(cx)))
            .await
            .is_none(),
        "there is no further response"
    );
    assert_eq!(
        within("the answer", answer)
            .await
            .expect("an answer")
            .status(),
        StatusCode::PAYLOAD_TOO_LARGE
    );
}

#[tokio::test]
async fn a_refused_caller_may_end_its_body_before_its_stream_is_reset() {
    let gateway = Gateway::start("[[route]]\nmatch = \"/\"\nrespond = { status = 401 }\n").await;
    let mut caller = Framed::connect(gateway.main()).await;
    caller
        .send(&Frame::request(1, "POST", "/", true))
        .await
        .expect("the gateway reads");

    while caller.next().await.expect("an answer").flags & frames::END_STREAM == 0 {}
    caller
        .send(&Frame::new(frames::DATA, frames::END_STREAM, 1, "late"))
        .await
        .expect("the gateway reads");
    caller
        .send(&Frame::new(frames::PING, 0, 0, [7; 8]))
        .await
        .expect("the gateway reads");

    loop {
        let frame = caller.next().await.expect("the connection stays");
        assert_ne!(frame.kind, frames::RST_STREAM);
        if frame.kind == frames::PING {
            break;
        }
    }
}

#[tokio::test]
async fn a_caller_may_send_more_ahead_where_its_upload_is_taken_at_once() {
    let origin =
        Origin::start(|exchange| Box::pin(async move { exchange.body().await.map(drop) })).await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "max_body = \"unlimited\"")).await;
    let mut caller = Framed::connect(gateway.main()).await;
    caller.next_of(frames::SETTINGS).await;
    caller
        .send(&Frame::new(frames::SETTINGS, frames::ACK, 0, []))
        .await
        .expect("the gateway reads");

    caller
        .send(&Frame::request(1, "POST", "/", true))
        .await
        .expect("the gateway reads");

    let wider = async {
        let mut room = 60 * 1024_usize;
        loop {
            while room >= 8 * 1024 {
                caller
                    .send(&Frame::new(frames::DATA, 0, 1, vec![b'x'; 8 * 1024]))
                    .await
                    .expect("the gateway reads");
                room -= 8 * 1024;
            }

            let frame = caller.next().await.expect("the connection stays");
            match frame.kind {
                frames::WINDOW_UPDATE if frame.stream == 1 => {
                    room +=
                        u32::from_be_bytes(frame.payload.try_into().expect("four bytes")) as usize;
                }
                // The first settings are those of every connection.
                frames::SETTINGS if frame.payload.len() == 6 => return frame.payload,
                _ => {}
            }
        }
    };

    assert_eq!(
        within("a larger window", wider).await,
        [&[0, 4][..], &(128 * 1024_u32).to_be_bytes()].concat()
    );
}

#[tokio::test]
async fn uploads_in_small_frames_may_wait_for_a_slow_endpoint() {
    const UPLOADS: u32 = 8;

    // It reads heads only.
    let origin = Origin::start(|exchange| Box::pin(exchange.silence())).await;
    let quick = "[[route]]\nmatch = \"/quick\"\nrespond = { status = 204 }\n";
    let gateway = Gateway::start(&(in_front_of(&origin.url(), "") + quick)).await;
    let mut caller = Framed::connect(gateway.main()).await;

    // The connection has room for all of them from here on.
    caller.next_of(frames::WINDOW_UPDATE).await;

    for upload in 0..UPLOADS {
        let stream = 2 * upload + 1;
        caller
            .send(&Frame::request(stream, "POST", "/", true))
            .await
            .expect("the gateway reads");

        let frame = Frame::new(frames::DATA, 0, stream, [b'x'; 16]).bytes();
        caller
            .send_bytes(frame.repeat(60 * 1024 / 16))
            .await
            .expect("the gateway reads");
    }

    caller
        .send(&Frame::request(2 * UPLOADS + 1, "GET", "/quick", false))
        .await
        .expect("the gateway reads");

    loop {
        let frame = caller.next().await.expect("the connection stays");
        assert!(
            !matches!(frame.kind, frames::GOAWAY | frames::RST_STREAM),
            "{frame:?}"
        );

        if frame.stream > 2 * UPLOADS {
            break;
        }
    }
}

#[tokio::test]
async fn trailers_with_a_pseudo_header_field_make_a_request_malformed() {
    let origin =
        Origin::start(|exchange| Box::pin(async move { exchange.body().await.map(drop) })).await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    let mut caller = Framed::connect(gateway.main()).await;
    caller
        .send(&Frame::request(1, "POST", "/", true))
        .await
        .expect("the gateway reads");

    let trailers = block(&[(":path", "/other"), ("x-sum", "1")]);
    caller
        .send(&Frame::new(
            frames::HEADERS,
            frames::END_HEADERS | frames::END_STREAM,
            1,
            trailers,
        ))
        .await
        .expect("the gateway reads");
    assert_eq!(caller.next_of(frames::RST_STREAM).await.reason(), 1);
    assert!(origin.requests().iter().all(|request| !request.complete));
}
