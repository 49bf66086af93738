//! FastAPI, and Django REST framework in gunicorn, stand behind their own documents.
//! `tests/frameworks/` has them and their callers.

use futures_util::future::join_all;
use shoal_tests::{
    Gateway, ask, get, in_front_of,
    peers::{Peer, beside_build, printed, run, serve},
    request,
    wait::eventually,
};
use tempfile::TempDir;

struct Shop {
    gateway: Gateway,
    url: String,
    document: String,
    _kept: (Peer, TempDir),
}

fn python() -> String {
    beside_build("frameworks/bin/python").display().to_string()
}

fn script(name: &str) -> String {
    format!("{}/frameworks/{name}.py", env!("CARGO_MANIFEST_DIR"))
}

impl Shop {
    async fn start(name: &str, route: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let document = folder.path().join("shop.json").display().to_string();
        let (peer, port) = serve(&python(), &["-B", &script(name), &document]).await;
        let url = format!("http://127.0.0.1:{port}");
        let text = format!(
            "[admin]\nbind = '127.0.0.1:0'\nmetrics = 'open'\n[service.shop]\n\
             endpoints = ['{url}']\n\
             openapi = {{ file = {document:?}, thorough = true, multi_segment = 'name' }}\n\
             [[route]]\nmatch = '/**'\nservice = 'shop'\n{route}"
        );

        Self {
            gateway: Gateway::start(&text).await,
            url,
            document,
            _kept: (peer, folder),
        }
    }

    /// The last two requests of the callers do not fit.
    async fn accepts_what_the_service_accepts(&self) {
        let arguments = [
            "-B",
            &script("callers"),
            &self.document,
            &self.url,
            &format!("http://{}", self.gateway.main()),
        ];
        let said = printed(&run(&python(), &arguments).await);
        let fitting = ["ok"; 8].join(" ");
        assert!(
            said.contains(&format!("{fitting} refused refused\n{fitting} shoal shoal")),
            "{said}"
        );
    }
}

#[tokio::test]
async fn what_fastapi_accepts_of_a_browser_and_of_its_generated_client_passes() {
    let shop = Shop::start("fastapi_shop", "response.json.remove = 'secret'").await;
    shop.accepts_what_the_service_accepts().await;

    let preflight = request(
        "OPTIONS /shops/",
        &[
            "origin: https://page.example",
            "access-control-request-method: POST",
        ],
        "",
    );

    let answer = ask(shop.gateway.main(), preflight).await;
    assert_eq!(
        (
            answer.status,
            answer.fields.get("access-control-allow-origin")
        ),
        (200, Some("https://page.example"))
    );
}

#[tokio::test]
async fn what_django_accepts_of_a_browser_and_of_its_generated_client_passes() {
    let shop = Shop::start("django_shop", "").await;
    shop.accepts_what_the_service_accepts().await;
}

#[tokio::test]
async fn after_a_burst_no_unused_connection_takes_a_thread_of_gunicorn() {
    let Shop { gateway, _kept, .. } = Shop::start("django_shop", "").await;
    let has_none_open = async || {
        let page = ask(
            gateway.admin(),
            format!("GET /metrics HTTP/1.1\r\nhost: {}\r\n\r\n", gateway.admin()),
        )
        .await
        .text();
        page.lines()
            .any(|line| line.starts_with("http_client_open_connections{") && line.ends_with(" 0"))
    };

    // It lasts for longer than the pool takes to notice it.
    let burst = join_all((0..160).map(|_| get(gateway.main(), "/files/slow"))).await;
    assert!(burst.iter().all(|answer| answer.status == 200));

    eventually(
        "gunicorn has closed the idle connections, and none has taken their place",
        has_none_open,
    )
    .await;
}

#[tokio::test]
async fn django_reads_a_chunked_upload_only_if_it_is_buffered() {
    let shop = Shop::start("django_shop", "").await;

    // Its error says how far it has read.
    let body = " ".repeat(200_000) + "?";
    let head = "POST /shops/ HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
                transfer-encoding: chunked";
    for (is_buffered, body) in [(true, &*body), (true, "  ?"), (false, "  ?")] {
        let gateway = Gateway::start(&in_front_of(
            &shop.url,
            &format!("buffer_uploads = {is_buffered}"),
        ))
        .await;

        let said = ask(
            gateway.main(),
            format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()),
        )
        .await
        .text();
        assert_eq!(
            said.contains(&format!("(char {})", body.len() - 1)),
            is_buffered,
            "{said}"
        );
    }
}
