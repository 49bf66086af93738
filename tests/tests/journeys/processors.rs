//! Services that are shown requests by plain HTTP.

use shoal_tests::{
    Gateway, Origin, ask,
    clock::takes_ms,
    get,
    ports::unused_address,
    request,
    setups::processors::{post, with_processor},
};

/// Refuses bodies with `evil`, and fails or hangs where the path says so.
async fn checker() -> Origin {
    Origin::start(|exchange| {
        Box::pin(async move {
            let body = exchange.body().await?;
            match &*exchange.request.target.clone() {
                "/hang" => exchange.silence().await,
                "/fail" => exchange.answer("500 Broken", "", "a trace").await,
                _ if body.ends_with(b"evil") => {
                    exchange
                        .answer("403 Forbidden", "x-rule: 7\r\n", "refused")
                        .await
                }
                _ => exchange.answer("200 OK", "", "").await,
            }
        })
    })
    .await
}

#[tokio::test]
async fn a_processor_sees_the_whole_request_and_the_caller_gets_its_refusal() {
    let origin = Origin::echo().await;
    let checker = checker().await;
    let gateway = Gateway::start(&with_processor(
        &checker.url(),
        "timeout = \"1m\"",
        &origin,
        "max_body = \"1KiB\"",
    ))
    .await;

    assert_eq!(
        ask(
            gateway.main(),
            post("/a/../b?c=d", &["x-shoal-client: root"], "good")
        )
        .await
        .text(),
        "good"
    );

    let shown = checker.request();
    assert_eq!(
        (
            &*shown.method,
            &*shown.target,
            &*shown.text(),
            shown.fields.get("x-shoal-client")
        ),
        ("POST", "/b?c=d", "good", None)
    );
    assert_eq!(
        shown.fields.get("x-request-id"),
        origin.request().fields.get("x-request-id")
    );

    let chunked = |rest: &str| {
        request(
            "POST /",
            &["transfer-encoding: chunked"],
            &format!("2\r\nev\r\n{:x}\r\n{rest}\r\n0\r\n\r\n", rest.len()),
        )
    };

    let refused = ask(gateway.main(), chunked("il")).await;
    assert_eq!(
        (
            refused.status,
            refused.fields.get("x-rule"),
            &*refused.text()
        ),
        (403, Some("7"), "refused")
    );

    ask(gateway.main(), chunked(&"x".repeat(2000)))
        .await
        .refuses(413, "E4130");
    assert_eq!((checker.count(), origin.count()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_processor_that_fails_has_the_written_outcome_and_ejects_no_endpoint_of_the_route() {
    let origin = Origin::echo().await;
    let checker = checker().await;
    let dead = format!("http://{}", unused_address());
    for (endpoint, path, times) in [
        (checker.url(), "/hang", 2),
        (checker.url(), "/fail", 12),
        (dead, "/", 12),
    ] {
        let gateway = Gateway::start(&with_processor(
            &endpoint,
            "timeout = \"100ms\"",
            &origin,
            "",
        ))
        .await;
        let before = origin.count();

        for _ in 0..times {
            takes_ms(
                if path == "/hang" { 100 } else { 0 },
                get(gateway.main(), path),
            )
            .await
            .refuses(503, "E5309");
        }

        assert_eq!(origin.count(), before);

        for keys in ["failure = \"pass\"", "mode = \"shadow\""] {
            gateway
                .reload(&with_processor(
                    &endpoint,
                    &format!("timeout = \"100ms\"\n{keys}"),
                    &origin,
                    "",
                ))
                .await
                .expect("it is valid");

            assert_eq!(
                ask(gateway.main(), post(path, &[], "evil")).await.text(),
                "evil",
                "{path} with {keys}"
            );
        }
    }
}

#[tokio::test]
async fn a_body_that_is_too_large_to_show_does_not_pass_with_failure_pass() {
    let origin = Origin::echo().await;
    let checker = checker().await;
    let gateway = Gateway::start(&with_processor(
        &checker.url(),
        "failure = \"pass\"",
        &origin,
        "max_body = \"unlimited\"",
    ))
    .await;

    ask(
        gateway.main(),
        request("POST /", &["content-length: 100000000"], ""),
    )
    .await
    .refuses(413, "E4130");
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn hits_of_the_cache_and_requests_for_a_queue_are_shown_too() {
    let origin = Origin::ok().await;
    let checker = checker().await;
    let folder = tempfile::tempdir().expect("a folder");
    let queue = format!(
        "[node]\nstate_dir = {:?}\n[queue.jobs]\ndeliver = {{ service = \"up\" }}\n\
         [[route]]\nmatch = \"POST /jobs\"\nenqueue = \"jobs\"\nprocess = [\"check\"]\n",
        folder.path()
    );

    let gateway = Gateway::start(
        &(queue
            + &with_processor(
                &checker.url(),
                "timeout = \"1m\"",
                &origin,
                "cache = { ttl = \"1h\" }",
            )),
    )
    .await;

    for _ in 0..2 {
        assert_eq!(get(gateway.main(), "/").await.status, 200);
    }

    assert_eq!((checker.count(), origin.count()), (2, 1));
    assert_eq!(
        ask(gateway.main(), post("/jobs", &[], "evil")).await.status,
        403
    );
    assert_eq!(
        ask(gateway.main(), post("/jobs", &[], "good")).await.status,
        202
    );
    assert_eq!(
        origin
            .until("the delivery", |heard| heard.method == "POST"
                && heard.complete)
            .await
            .text(),
        "good"
    );
}
