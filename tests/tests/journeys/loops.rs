//! Requests that come back to the gateway are refused instead of looping.

use shoal_tests::{Gateway, Origin, ask, get, in_front_of, ports::unused_address, request};

#[tokio::test]
async fn a_request_that_comes_back_to_its_route_is_refused() {
    for more in [
        "",
        "request = { path = \"/deeper/x\" }",
        "retry = { max = 3 }",
    ] {
        // A loop within one file is an error, so this one leads through a second node.
        let here = unused_address();
        let hop = Gateway::start(&in_front_of(&format!("http://{here}"), "")).await;
        let text = format!(
            "[listen.main]\nbind = \"{here}\"\n{}",
            in_front_of(&format!("http://{}", hop.main()), more)
        );
        let _gateway = Gateway::start(&text).await;
        let answer = get(here, "/a").await;

        // The second time that the request came by, it was refused, and had an id of its own.
        assert_eq!((answer.status, answer.code().as_str()), (508, "E5080"));
        assert!(answer.text().contains("loop"), "{}", answer.text());
    }
}

#[tokio::test]
async fn a_request_may_pass_the_node_again_by_another_route_or_listener() {
    let here = unused_address();
    let side = unused_address();
    let origin = Origin::ok().await;
    let service = |name: &str, url: &str| format!("[service.{name}]\nendpoints = [\"{url}\"]\n");
    let text = format!("[listen.main]\nbind = \"{here}\"\n[listen.side]\nbind = \"{side}\"\n")
        + &service("again", &format!("http://{here}"))
        + &service("beside", &format!("http://{side}"))
        + &service("up", &origin.url())
        + "[[route]]\nmatch = \"/outer/**\"\nservice = \"again\"\n\
           request = { strip_prefix = \"/outer\" }\n"
        + "[[route]]\nmatch = \"/inner\"\nservice = \"up\"\n"
        + "[[route]]\nmatch = \"/both\"\nlisten = [\"main\"]\nservice = \"beside\"\n"
        + "[[route]]\nmatch = \"/both\"\nlisten = [\"side\"]\nservice = \"up\"\n";

    let gateway = Gateway::start(&text).await;
    for path in ["/outer/inner", "/both"] {
        assert_eq!(get(gateway.main(), path).await.status, 200, "{path}");
    }
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn what_other_gateways_have_written_is_passed_on() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    assert_eq!(
        ask(
            gateway.main(),
            request("GET /", &["cdn-loop: example-cdn; a=\"b, c\", other"], "")
        )
        .await
        .status,
        200
    );

    let seen = origin.request();
    let marks = seen.fields.all("cdn-loop");
    assert!(
        matches!(marks[..], ["example-cdn; a=\"b, c\", other", ours] if ours.starts_with("shoal-")),
        "{marks:?}"
    );
    assert!(
        !seen.fields.has("via"),
        "nginx does not compress answers to requests with one"
    );
}

#[tokio::test]
async fn an_endpoint_is_told_of_the_gateway_where_that_is_asked_for() {
    let origin = Origin::ok().await;
    let text = in_front_of(&origin.url(), "").replace("[[route]]", "via = true\n[[route]]");
    let gateway = Gateway::start(&text).await;
    assert_eq!(
        ask(gateway.main(), request("GET /", &["via: 1.0 front"], ""))
            .await
            .status,
        200
    );
    assert_eq!(
        origin.request().fields.all("via"),
        ["1.0 front", "1.1 shoal"]
    );
}
