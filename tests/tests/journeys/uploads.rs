//! Uploads that are received in full before the endpoint gets them.

use shoal_tests::{Caller, Gateway, Origin, ask, in_front_of, request, wait::eventually};
use std::path::Path;

const CHUNKED: &str = "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n";
const END: &str = "0\r\n\r\n";

fn chunk(text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("{:x}\r\n{text}\r\n", text.len())
    }
}

fn with_length(body: &str) -> String {
    request(
        "POST /",
        &[&format!("content-length: {}", body.len())],
        body,
    )
}

fn numbers(length: usize) -> String {
    (0..)
        .flat_map(|number: u32| format!("{number} ").into_bytes())
        .take(length)
        .map(char::from)
        .collect()
}

async fn start(origin: &Origin, folder: &Path, keys: &str) -> Gateway {
    let node = format!(
        "[node]\nupload_dir = {folder:?}\nupload_space = '400KiB'\n[admin]\nbind = '127.0.0.1:0'\n\
         metrics = 'open'\n"
    );
    Gateway::start(&(node + &in_front_of(&origin.url(), &format!("buffer_uploads = true\n{keys}"))))
        .await
}

async fn has_metric(gateway: &Gateway, line: &str) -> bool {
    ask(
        gateway.admin(),
        "GET /metrics HTTP/1.1\r\nhost: localhost\r\n\r\n",
    )
    .await
    .text()
    .contains(line)
}

#[tokio::test(start_paused = true)]
async fn a_chunked_body_of_any_size_arrives_whole_with_its_length() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    let gateway = start(&origin, folder.path(), "").await;
    let mut caller = Caller::connect(gateway.main()).await;
    for length in [0, 1, 65_536, 65_537, 400 << 10] {
        let body = numbers(length);
        assert_eq!(
            caller
                .ask([CHUNKED, &chunk(&body), END].concat())
                .await
                .status,
            200
        );
        assert!(origin.last().text() == body);
        assert_eq!(
            origin.last().fields.get("content-length"),
            Some(&*length.to_string())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_upload_holds_no_endpoint_and_its_space_only_until_its_caller_leaves() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    let gateway = start(&origin, folder.path(), "").await;
    let is_empty = async || has_metric(&gateway, "shoal_upload_space_used_bytes 0\n").await;
    let (mut slow, large) = (Caller::connect(gateway.main()).await, numbers(390 << 10));
    slow.send([CHUNKED, &chunk(&numbers(100_000))].concat())
        .await;
    eventually("a file has a part of it", async || !is_empty().await).await;

    ask(gateway.main(), with_length(&large))
        .await
        .refuses(503, "E5314");
    ask(gateway.main(), [CHUNKED, &chunk(&large), END].concat())
        .await
        .refuses(503, "E5314");
    ask(gateway.main(), with_length(&numbers(401 << 10)))
        .await
        .refuses(413, "E4130");

    assert_eq!(
        (
            origin.connections(),
            folder.path().read_dir().expect("a folder").count()
        ),
        (0, 0)
    );

    eventually("it is a problem", async || {
        has_metric(&gateway, "uploads_refused").await
    })
    .await;
    drop(slow);
    eventually("the space is free", is_empty).await;
    assert_eq!(ask(gateway.main(), with_length(&large)).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn without_a_directory_a_large_body_is_streamed_and_the_node_says_so() {
    let (origin, body) = (Origin::ok().await, numbers(200_000));
    let gateway = start(&origin, Path::new("/no/such/folder"), "max_body = '256KiB'").await;
    assert_eq!(
        ask(gateway.main(), [CHUNKED, &chunk(&body), END].concat())
            .await
            .status,
        200
    );

    assert!(origin.last().text() == body && origin.last().fields.get("content-length").is_none());
    assert!(
        has_metric(
            &gateway,
            "shoal_buffered_uploads_total{result=\"streamed\"} 1"
        )
        .await
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_is_not_buffered_and_a_limit_refuses_before_the_body_is_sent() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    let gateway = start(&origin, folder.path(), "limit = '1/h per client_ip'").await;
    let with = |field: &str| CHUNKED.replace("host: a", &format!("host: a\r\n{field}"));
    ask(
        gateway.main(),
        with("content-type: application/connect+json") + &chunk("x") + END,
    )
    .await;
    assert_eq!(origin.last().fields.get("content-length"), None);

    ask(gateway.main(), with("expect: 100-continue"))
        .await
        .refuses(429, "E4290");
}
