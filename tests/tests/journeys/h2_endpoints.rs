//! Endpoints that speak HTTP/2 as they really do: they renew connections, refuse streams, and send
//! small pieces to callers that do not read.

mod grpc_statuses;

use http::Method;
use shoal_tests::{
    Caller, Gateway,
    h2::{self, Frame, Framed, block},
    http2::{self, H2Caller},
    in_front_of,
    net::TcpListener,
    ports::listen,
    request,
    wait::within,
};

async fn before(listener: &TcpListener) -> Gateway {
    let address = listener
        .local_addr()
        .expect("a bound listener has an address");
    Gateway::start(&in_front_of(&format!("h2c://{address}"), "")).await
}

fn ok(stream: u32) -> Frame {
    Frame::new(
        h2::HEADERS,
        h2::END_HEADERS,
        stream,
        block(&[(":status", "200")]),
    )
}

/// Answers the next request with its body.
async fn echo(endpoint: &mut Framed) {
    let mut body = Vec::new();
    loop {
        let frame = endpoint.next().await.expect("a request");
        if frame.kind == h2::DATA {
            body.extend(frame.payload);
        }

        if matches!(frame.kind, h2::DATA | h2::HEADERS) && frame.flags & h2::END_STREAM != 0 {
            endpoint
                .send(&ok(frame.stream))
                .await
                .expect("the gateway reads");
            endpoint
                .send(&Frame::new(h2::DATA, h2::END_STREAM, frame.stream, body))
                .await
                .expect("the gateway reads");
            return;
        }
    }
}

#[tokio::test]
async fn what_an_endpoint_has_not_looked_at_is_sent_again_on_another_connection() {
    let goodbye = |_: u32| Frame::new(h2::GOAWAY, 0, 0, [0; 8]);
    let refusal = |stream| Frame::new(h2::RST_STREAM, 0, stream, 7_u32.to_be_bytes());
    for refuse in [&goodbye as &dyn Fn(u32) -> Frame, &refusal] {
        let listener = listen();
        let gateway = before(&listener).await;
        let mut caller = Caller::connect(gateway.main()).await;
        for method in ["POST", "GET"] {
            caller
                .send(request(
                    &format!("{method} /"),
                    &["content-length: 5", "connection: keep-alive"],
                    "hello",
                ))
                .await;

            let mut first = Framed::accept(&listener).await;
            let head = first.next_of(h2::HEADERS).await;
            first
                .send(&refuse(head.stream))
                .await
                .expect("the gateway reads");

            let mut second = Framed::accept(&listener).await;
            echo(&mut second).await;
            let answer = caller.answer().await;
            assert_eq!(
                (answer.status, answer.text().as_str()),
                (200, "hello"),
                "{method}"
            );

            // The connection that served is told to go as well, so that the next request begins
            // anew.
            second.send(&goodbye(0)).await.expect("the gateway reads");
        }
    }
}

#[tokio::test]
async fn what_an_endpoint_may_have_looked_at_is_not_sent_again() {
    let listener = listen();
    let gateway = before(&listener).await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller
        .send(request("POST /", &["content-length: 5"], "hello"))
        .await;

    let mut endpoint = Framed::accept(&listener).await;
    let head = endpoint.next_of(h2::HEADERS).await;
    let goodbye = [head.stream.to_be_bytes(), [0; 4]].concat();
    endpoint
        .send(&Frame::new(h2::GOAWAY, 0, 0, goodbye))
        .await
        .expect("the gateway reads");
    drop(endpoint);
    assert_eq!(caller.answer().await.status, 502);
}

#[tokio::test]
async fn callers_that_do_not_read_leave_the_streams_of_others_alone() {
    /// What one stream may send ahead, and a message whose frames the codec would rather not keep.
    const WINDOW: usize = 256 * 1024;
    const MESSAGE: [u8; 60] = [b'x'; 60];
    const SLEEPERS: u32 = 5;

    let listener = listen();
    let gateway = before(&listener).await;
    let mut callers = Framed::connect_with(gateway.main(), &[(4, 0)]).await;
    for number in 0..SLEEPERS {
        callers
            .send(&Frame::request(2 * number + 1, "GET", "/prices", false))
            .await
            .expect("the gateway reads");
    }

    let mut endpoint = Framed::accept(&listener).await;
    let mut streams = Vec::new();
    for _ in 0..SLEEPERS {
        let stream = endpoint.next_of(h2::HEADERS).await.stream;
        endpoint.send(&ok(stream)).await.expect("the gateway reads");
        streams.push(stream);
    }

    for stream in streams {
        let frame = Frame::new(h2::DATA, 0, stream, MESSAGE).bytes();
        endpoint
            .send_bytes(frame.repeat(WINDOW / MESSAGE.len()))
            .await
            .expect("the gateway reads");
    }

    // An error about those frames would come before this answer.
    let mut awake = H2Caller::connect(gateway.main()).await;
    let news = awake.send(
        http2::request(Method::POST, "/news")
            .body(http2::full("any?"))
            .expect("a request"),
    );
    let (reply, ()) = tokio::join!(news, echo(&mut endpoint));
    assert_eq!(reply.text(), "any?");
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_is_silent_for_long_is_not_pinged() {
    let listener = listen();
    let gateway = before(&listener).await;
    let mut caller = H2Caller::connect(gateway.main()).await;
    let call = async {
        caller
            .try_send(
                http2::request(Method::GET, "/")
                    .body(http2::nothing())
                    .expect("a request"),
            )
            .await
    };

    let mut endpoint = None;
    let (answer, ()) = tokio::join!(call, async {
        let mut framed = Framed::accept(&listener).await;
        let head = framed.next_of(h2::HEADERS).await;
        framed
            .send(&ok(head.stream))
            .await
            .expect("the gateway reads");
        endpoint = Some(framed);
    });

    let mut endpoint = endpoint.expect("it was asked");

    // Longer than connections used to go without a ping.
    let quiet = std::time::Duration::from_secs(11);
    let pinged = tokio::time::timeout(quiet, endpoint.next_of(h2::PING)).await;
    assert!(pinged.is_err());
    drop(answer);
}

#[tokio::test]
async fn an_endpoint_may_send_more_ahead_where_a_stream_takes_all_of_it() {
    let listener = listen();
    let gateway = before(&listener).await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;

    let mut endpoint = Framed::accept(&listener).await;
    let stream = endpoint.next_of(h2::HEADERS).await.stream;
    endpoint.send(&ok(stream)).await.expect("the gateway reads");
    let reading = tokio::spawn(async move {
        let (_, mut decoder) = caller.begin().await;
        while let Ok(Some(_)) = caller.piece(&mut decoder).await {}
    });

    let wider = async {
        let mut room = 256 * 1024_usize;
        loop {
            while room >= 16 * 1024 {
                endpoint
                    .send(&Frame::new(h2::DATA, 0, stream, vec![b'x'; 16 * 1024]))
                    .await
                    .expect("the gateway reads");
                room -= 16 * 1024;
            }

            let frame = endpoint.next().await.expect("the connection stays");
            match frame.kind {
                h2::WINDOW_UPDATE if frame.stream == stream => {
                    room +=
                        u32::from_be_bytes(frame.payload.try_into().expect("four bytes")) as usize;
                }
                h2::SETTINGS if frame.flags & h2::ACK == 0 && !frame.payload.is_empty() => {
                    return frame.payload;
                }
                _ => {}
            }
        }
    };

    let settings = within("a larger window", wider).await;
    assert_eq!(
        settings,
        [&[0, 4][..], &(512 * 1024_u32).to_be_bytes()].concat()
    );

    reading.abort();
}

#[tokio::test]
async fn an_endpoint_that_sends_empty_frames_within_a_response_or_with_each_loses_no_request() {
    let listener = listen();
    let gateway = before(&listener).await;
    let serve = async |mut endpoint: Framed| {
        while let Some(frame) = endpoint.next().await {
            if frame.kind == h2::HEADERS {
                let data = |flags, text: &str| {
                    Frame::new(h2::DATA, flags, frame.stream, text.as_bytes().to_vec())
                };

                let empty = vec![data(0, ""); if frame.stream == 1 { 500 } else { 1 }];
                for part in [ok(frame.stream)]
                    .into_iter()
                    .chain(empty)
                    .chain([data(h2::END_STREAM, "whole")])
                {
                    endpoint.send(&part).await.expect("the gateway reads");
                }
            }
        }
    };

    let serving = tokio::spawn(async move {
        loop {
            tokio::spawn(serve(Framed::accept(&listener).await));
        }
    });
    let mut caller = Caller::connect(gateway.main()).await;

    // The codec allows a hundred on one connection.
    for _ in 0..120 {
        assert_eq!(caller.ask(request("GET /", &[], "")).await.text(), "whole");
    }
    serving.abort();
}
