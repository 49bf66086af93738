//! Routes with `mcp`.

use flate2::{Compression, read::GzEncoder};
use serde_json::json;
use shoal_tests::{
    Gateway, Origin, ask, get, in_front_of, request, setups::processors::post, tokens::SigningKey,
};
use std::io::Read as _;

#[tokio::test]
async fn a_lost_session_a_foreign_page_and_headers_that_differ_from_the_body_reach_no_server() {
    let server = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &server.url(),
        "mcp = true\noperations.read = {}",
    ))
    .await;

    for (field, tool, status) in [
        ("mcp-session-id: 0123456789abcdef.a", "read", 404),
        ("mcp-session-id: a", "read", 404),
        ("mcp-name: delete", "read", 400),
        ("origin: http://rebound.test", "read", 403),
        ("mcp-method: ping", "read", 400),
        ("mcp-name: delete", "delete", 400),
        ("mcp-name: =?base64?cmVhZA==?=", "read", 200),
    ] {
        let body = json!({
            "jsonrpc": "2.0",
            "id": 1,
            "method": "tools/call",
            "params": { "name": tool },
        })
        .to_string();

        let fields = [
            field,
            "content-type: application/json",
            &format!("content-length: {}", body.len()),
        ];
        assert_eq!(
            ask(gateway.main(), request("POST /mcp", &fields, &body))
                .await
                .status,
            status,
            "{field}"
        );
    }

    assert_eq!(server.count(), 1);
}

#[tokio::test]
async fn a_list_of_tools_is_filtered_also_if_it_arrives_compressed() {
    let server = Origin::start(|exchange| {
        Box::pin(async move {
            exchange.body().await?;
            let mut packed = Vec::new();
            GzEncoder::new(
                &br#"{"result":{"tools":[{"name":"read"},{"name":"delete"}]}}"#[..],
                Compression::fast(),
            )
            .read_to_end(&mut packed)?;

            exchange
                .answer("200 OK", "content-encoding: gzip\r\n", packed)
                .await
        })
    })
    .await;

    let gateway = Gateway::start(&in_front_of(
        &server.url(),
        "mcp = true\ntransparent = true\noperations.read = {}",
    ))
    .await;

    let listed = ask(
        gateway.main(),
        post(
            "/mcp",
            &["content-type: application/json", "mcp_name: delete"],
            r#"{"method":"tools/list"}"#,
        ),
    )
    .await;
    assert_eq!(
        listed.json()["result"]["tools"],
        json!([{ "name": "read" }])
    );
    assert!(!server.last().fields.has("mcp_name"));
}

#[tokio::test]
async fn a_client_finds_entra_id_and_scopes_with_their_application() {
    const TENANT: &str = "11111111-2222-3333-4444-555555555555";

    let (server, keys) = (
        Origin::ok().await,
        tempfile::NamedTempFile::new().expect("a file"),
    );
    std::fs::write(
        &keys,
        json!({ "keys": [SigningKey::new("a").published(json!({}))] }).to_string(),
    )
    .expect("a file");

    for (audiences, route, scope) in [
        ("'tools'", "scopes = ['use']", Some("api://tools/use")),
        (
            "['api://tools', 'http://shop.test/mcp']",
            "",
            Some("http://shop.test/mcp/.default"),
        ),
        ("'tools'", "allow = ['10.0.0.9']", None),
    ] {
        let provider = format!(
            "[auth.staff]\ntype = 'entra'\ntenants = '{TENANT}'\naudiences = {audiences}\n\
             jwks = {:?}\n",
            keys.path()
        );

        let gateway = Gateway::start(
            &(provider + &in_front_of(&server.url(), &format!("mcp = true\n{route}"))),
        )
        .await;
        let metadata = get(gateway.main(), "/.well-known/oauth-protected-resource/mcp")
            .await
            .json();
        assert_eq!(metadata["scopes_supported"][0].as_str(), scope);

        if let Some(scope) = scope {
            assert_eq!(
                metadata["authorization_servers"][0],
                format!("https://login.microsoftonline.com/{TENANT}/v2.0")
            );
            assert!(
                get(gateway.main(), "/mcp")
                    .await
                    .fields
                    .all("www-authenticate")[0]
                    .contains(&format!("scope=\"{scope}\""))
            );
        }
    }
}

#[tokio::test]
async fn a_refusal_has_the_id_of_its_call() {
    let server = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(
        &server.url(),
        "mcp = true\noperations.read = {}",
    ))
    .await;

    for id in [json!(7), json!("a\"b")] {
        let call = json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": { "name": "delete" } }).to_string();
        let fields = [
            "content-type: application/json",
            &format!("content-length: {}", call.len()),
        ];
        let refusal = ask(gateway.main(), request("POST /mcp", &fields, &call)).await;
        assert_eq!(refusal.json()["id"], id);
    }
}

#[tokio::test]
async fn a_list_of_tools_is_filtered_in_a_resumed_stream() {
    let event =
        "id: 2\ndata: {\"result\":{\"tools\":[{\"name\":\"read\"},{\"name\":\"delete\"}]}}\n\n";
    let fields = "content-type: text/event-stream\r\n";
    let server = Origin::start(move |it| Box::pin(it.answer("200 OK", fields, event))).await;
    let route = "mcp = true\noperations.read = {}";
    let gateway = Gateway::start(&in_front_of(&server.url(), route)).await;

    let resumed = request("GET /mcp", &["last-event-id: 1"], "");
    let stream = ask(gateway.main(), resumed).await;
    assert_eq!(stream.text(), event.replace(r#",{"name":"delete"}"#, ""));
}
