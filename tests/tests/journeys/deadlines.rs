//! Deadlines for endpoints.

use shoal_tests::{
    Caller, Gateway, Origin, ask,
    clock::takes_ms,
    get,
    http2::H2Caller,
    in_front_of, request,
    wait::{until, within},
};
use std::{io, time::Duration};

async fn silent() -> Origin {
    Origin::start(|exchange| Box::pin(exchange.silence())).await
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_does_not_answer_in_time_is_504() {
    let origin = silent().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { first_byte = \"200ms\" }",
    ))
    .await;

    takes_ms(200, get(gateway.main(), "/"))
        .await
        .refuses(504, "E5040");
    takes_ms(
        200,
        ask(
            gateway.main(),
            request("POST /", &["content-length: 5"], "hello"),
        ),
    )
    .await
    .refuses(504, "E5040");

    assert_eq!(
        takes_ms(200, H2Caller::connect(gateway.main()).await.get("/"))
            .await
            .status,
        504
    );
    assert_eq!(
        origin.count(),
        3,
        "what may have been acted on is not tried again"
    );

    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test]
async fn interim_answers_without_end_are_no_answer() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            let storm = "HTTP/1.1 100 Continue\r\n\r\n".repeat(500);
            loop {
                exchange.say(&storm).await?;
            }

            #[expect(
                unreachable_code,
                reason = "it gives the type of the loop that only an error ends"
            )]
            io::Result::Ok(())
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { first_byte = \"1h\" }",
    ))
    .await;
    get(gateway.main(), "/").await.refuses(502, "E5021");
    assert_eq!(
        H2Caller::connect(gateway.main())
            .await
            .get("/")
            .await
            .status,
        502
    );

    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_total_bounds_everything_together() {
    let origin = silent().await;
    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { total = \"200ms\", first_byte = \"10s\" }",
    ))
    .await;
    takes_ms(200, get(gateway.main(), "/"))
        .await
        .refuses(504, "E5041");
}

#[tokio::test(start_paused = true)]
async fn the_total_ends_an_answer_that_never_ends() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                .await?;
            loop {
                exchange.chunk("tick").await?;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { total = \"1s\" }",
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;

    let (head, mut body) = caller.begin().await;
    assert!(head.start.contains(" 200 "), "{}", head.start);
    assert!(
        takes_ms(
            1000,
            within("the end of the answer", caller.wire.body(&mut body))
        )
        .await
        .is_err(),
        "it does not look whole"
    );

    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_total_ends_an_answer_that_never_pauses() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                .await?;
            loop {
                exchange.chunk([b'x'; 16 * 1024]).await?;
            }

            #[expect(
                unreachable_code,
                reason = "it gives the type of the loop that only an error ends"
            )]
            io::Result::Ok(())
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { total = \"1s\" }",
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;

    let (_, mut body) = caller.begin().await;
    let ended = within("the end of the answer", async {
        while matches!(caller.wire.piece(&mut body).await, Ok(Some(_))) {}
    });
    ended.await;
    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_stands_still_is_ended() {
    let origin = Origin::start(|exchange| {
        Box::pin(async move {
            exchange
                .say("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhello")
                .await?;
            exchange.silence().await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &origin.url(),
        "deadlines = { idle = \"200ms\" }",
    ))
    .await;
    let mut caller = Caller::connect(gateway.main()).await;
    caller.send(request("GET /", &[], "")).await;

    let (_, mut body) = caller.begin().await;
    assert!(
        takes_ms(
            200,
            within("the end of the answer", caller.wire.body(&mut body))
        )
        .await
        .is_err()
    );

    until("the endpoint to be let go", || origin.open() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_route_overrides_what_its_service_says_key_by_key() {
    let origin = silent().await;
    let text = format!(
        "[service.up]\nendpoints = [\"{}\"]\n\
         deadlines = {{ first_byte = \"1h\", total = \"2h\" }}\n\
         [[route]]\nmatch = \"/**\"\nservice = \"up\"\ndeadlines = {{ first_byte = \"150ms\" }}\n",
        origin.url()
    );
    let gateway = Gateway::start(&text).await;
    takes_ms(150, get(gateway.main(), "/"))
        .await
        .refuses(504, "E5040");
}
