//! The shortest file in examples/ does what it shows.

use shoal_tests::{
    Caller, Gateway, Origin,
    peers::{printed, run},
    setups::examples::moved,
};

#[tokio::test]
async fn ten_lines_answer_their_curl() {
    let origin = Origin::saying("200 OK", "hello from the service\n").await;
    let text = moved(
        "minimal.toml",
        &[
            ("0.0.0.0:8080", "127.0.0.1:0"),
            ("127.0.0.1:3000", &origin.address.to_string()),
        ],
    );

    let gateway = Gateway::start(&text).await;
    let url = format!("http://{}/hello/world", gateway.main());
    let output = run("curl", &["-sS", "-m", "10", "-i", &url]).await;
    let said = printed(&output);
    assert!(
        said.starts_with("HTTP/1.1 200 OK\r\n")
            && said.ends_with("\r\n\r\nhello from the service\n"),
        "{said}"
    );
    assert!(
        said.contains("q=10;w=1") && said.contains(";r=9;"),
        "{said}"
    );

    let mut caller = Caller::connect(gateway.main()).await;
    let mut statuses = Vec::new();
    for _ in 0..30 {
        statuses.push(caller.get("/hello/world").await.status);
    }

    assert!(
        statuses.contains(&200) && statuses.contains(&429),
        "ten a second, and no more: {statuses:?}"
    );

    caller.get("/goodbye").await.refuses(404, "E4040");
}
