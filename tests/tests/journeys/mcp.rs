//! Routes with `mcp`.

use serde_json::json;
use shoal_tests::{Gateway, Origin, ask, in_front_of, request};

#[tokio::test]
async fn a_lost_session_a_foreign_page_and_headers_that_differ_from_the_body_reach_no_server() {
    let server = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&server.url(), "mcp = true\noperations.read = {}")).await;
    for (field, tool, status) in [
        ("mcp-session-id: 0123456789abcdef.a", "read", 404),
        ("mcp-session-id: a", "read", 404),
        ("mcp-name: delete", "read", 400),
        ("origin: http://rebound.test", "read", 403),
        ("mcp-method: ping", "read", 400),
        ("mcp-name: delete", "delete", 400),
        ("mcp-name: =?base64?cmVhZA==?=", "read", 200),
    ] {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": { "name": tool } }).to_string();
        let fields = [field, "content-type: application/json", &format!("content-length: {}", body.len())];
        assert_eq!(ask(gateway.main(), request("POST /mcp", &fields, &body)).await.status, status, "{field}");
    }
    assert_eq!(server.count(), 1);
}
