//! A service is treated alike, however a route reaches it.

use shoal_tests::{Gateway, Origin, ask, gateway::read, request, setups::fallbacks::answering};

/// The ways past the route's first service. `TO` stands for the keys that name the second, and its edits.
const WAYS: [&str; 3] = [
    "fallback = { TO }",
    "operations_by = 'body:model'\noperations.large = { TO }",
    "operations_by = 'body:model'\noperations.large = { fallback = { TO } }",
];

fn configuration(first: &str, second: &str, route: &str) -> String {
    format!(
        "[service.first]\nendpoints = ['{first}']\n[service.second]\nendpoints = ['{second}']\n[[route]]\nmatch = '/chat'\nservice = 'first'\n{route}\n"
    )
}

async fn post(gateway: &Gateway, field: &str, body: &str) -> u16 {
    let length = format!("content-length: {}", body.len());
    ask(gateway.main(), request("POST /chat", &[field, "content-type: application/json", &length], body)).await.status
}

#[tokio::test]
async fn what_a_later_edit_removes_or_replaces_does_not_reach_its_service() {
    let (first, second) = (answering("500 Failed", "").await, Origin::ok().await);
    for way in WAYS {
        for (sets, undoes, arrives) in [
            ("set.x-team", "remove = ['other']", true),
            ("set.api-key", "remove = ['api-key']", false),
            ("add.api-key", "set.api-key = 'own'", false),
            ("query.set.key", "query.remove = ['k*']", false),
            ("query.set.key", "query.set.key = 'own'", false),
        ] {
            let route = format!("request.{sets} = 'of-first'\n{}", way.replace("TO", &format!("service = 'second', request.{undoes}")));
            let gateway = Gateway::start(&configuration(&first.url(), &second.url(), &route)).await;
            assert_eq!(post(&gateway, "accept: */*", r#"{"model":"large"}"#).await, 200, "{route}");
            assert_eq!(format!("{:?}", second.last()).contains("of-first"), arrives, "{route}");
        }
    }
}

#[test]
fn each_way_is_among_the_destinations_of_its_route() {
    for way in WAYS.into_iter().chain(["mirror = { TO }"]) {
        let text = configuration("http://127.0.0.1:1", "http://127.0.0.1:2", &way.replace("TO", "service = 'second'"));
        let gateway = read(&text).expect("it is valid");
        let names: Vec<_> = gateway.routes.iter().flat_map(|route| route.destinations()).map(|it| it.name().as_str()).collect();
        assert_eq!(names, ["first", "second"], "{way}");
    }
}

#[tokio::test]
async fn an_mcp_server_gets_the_headers_of_its_protocol_whatever_the_route_keeps() {
    let server = Origin::ok().await;
    let gateway = Gateway::start(&configuration(&server.url(), &server.url(), "mcp = true\nrequest.keep = ['x-tenant']")).await;
    post(&gateway, "mcp-protocol-version: 2025-06-18", r#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#).await;
    assert!(format!("{:?}", server.last()).contains("2025-06-18"));
}
