//! CORS preflight requests on routes whose endpoints answer them.

use shoal_tests::{Gateway, Origin, ask, request};

const ASKS: [&str; 2] = [
    "origin: https://app.test",
    "access-control-request-method: POST",
];

#[tokio::test]
async fn the_endpoint_answers_a_browser_where_the_route_says_nothing() {
    let (shop, other) = (Origin::ok().await, Origin::ok().await);
    let service = |name: &str, origin: &Origin| {
        format!("[service.{name}]\nendpoints = [\"{}\"]\n", origin.url())
    };

    let text = service("shop", &shop)
        + &service("other", &other)
        + "[[route]]\nmatch = \"GET /x\"\nservice = \"other\"\n"
        + "[[route]]\nmatch = \"POST /x\"\nservice = \"shop\"\n"
        + "[[route]]\nmatch = \"POST /named\"\nservice = \"shop\"\n"
        + "[[route]]\nmatch = \"OPTIONS /named\"\nservice = \"other\"\n"
        + "[[route]]\nmatch = \"POST /fixed\"\nrespond = {}\n"
        + "[[route]]\nmatch = \"/**\"\nrespond = { status = 404 }\n";

    let gateway = Gateway::start(&text).await;
    for (path, fields, status, seen) in [
        ("/x", &ASKS[..], 200, (1, 0)),
        ("/named", &ASKS, 200, (1, 1)),
        ("/fixed", &ASKS, 404, (1, 1)),
        // Not a browser's question, but a request like others.
        ("/x", &ASKS[..1], 404, (1, 1)),
    ] {
        assert_eq!(
            ask(
                gateway.main(),
                request(&format!("OPTIONS {path}"), fields, "")
            )
            .await
            .status,
            status,
            "{path}"
        );
        assert_eq!((shop.count(), other.count()), seen, "{path}");
    }

    assert_eq!(shop.request().method, "OPTIONS");
}
