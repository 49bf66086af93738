//! Envoy's rate limit service, asked by Envoy itself.

use shoal_tests::{Caller, Gateway, Origin, manual::recipe, peers, request};

#[tokio::test]
async fn envoy_enforces_the_limit_of_the_manual() {
    const PAGE: &str = "envoy-rate-limits.md";

    let gateway = Gateway::start(
        &recipe(PAGE, "[limit.per-user]")
            .replace(":8081", ":0")
            .replace("100/min", "2/h"),
    )
    .await;

    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("envoy");
    let yaml = recipe(PAGE, "static_resources")
        .replace(
            "socket_address: { address: 127.0.0.1, port_value: 10000 }",
            &format!("pipe: {{ path: {socket:?} }}"),
        )
        .replace(
            "port_value: 8081",
            &format!("port_value: {}", gateway.listener("envoy").port()),
        )
        .replace(
            "port_value: 3000",
            &format!(
                "port_value: {}",
                origin.url().rsplit(':').next().expect("a port")
            ),
        )
        // A busy machine may need longer than the default.
        .replace("0.02s", "10s");

    let _envoy = peers::envoy(&yaml).await;
    let stream = shoal_tests::wait::until_some("Envoy to listen", || {
        std::os::unix::net::UnixStream::connect(&socket).ok()
    })
    .await;
    stream.set_nonblocking(true).expect("a socket");

    let mut caller = Caller::over(
        Box::new(tokio::net::UnixStream::from_std(stream).expect("a socket")),
        gateway.listener("envoy"),
    );

    for (user, status, left) in [
        ("ann", 200, "1"),
        ("ann", 200, "0"),
        ("ann", 429, "0"),
        ("bob", 200, "1"),
    ] {
        let answer = caller
            .ask(request("GET /", &[&format!("x-user: {user}")], ""))
            .await;
        let told = ["x-ratelimit-remaining", "x-ratelimit-limit", "retry-after"]
            .map(|name| answer.fields.get(name));
        assert_eq!(
            (answer.status, told[0], told[2].is_some()),
            (status, Some(left), status == 429),
            "{told:?}"
        );
        assert!(
            told[1].is_some_and(|limit| limit.starts_with("2, 2;w=3600")),
            "{told:?}"
        );
    }

    assert_eq!(origin.count(), 3);
}
