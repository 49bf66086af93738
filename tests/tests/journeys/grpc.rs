//! Mistakes in the definitions of a service of gRPC.

use shoal_tests::{
    Gateway, ask, gateway::whole, get, peers::shoal, ports::unused_address, request,
};

#[tokio::test]
async fn a_mistake_in_a_proto_file_is_shown_with_its_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("shoal.toml");
    let proto = folder.path().join("orders.proto");
    std::fs::write(
        &proto,
        "syntax = \"proto3\";\nmessage Order {\n  strin id = 1;\n}\n",
    )
    .expect("a file");

    let service =
        "[service.up]\nendpoints = [\"http://127.0.0.1:1\"]\ngrpc = { proto = \"orders.proto\" }\n";
    std::fs::write(
        &file,
        whole(&format!(
            "{service}[[route]]\nmatch = \"/**\"\nservice = \"up\"\n"
        )),
    )
    .expect("a file");

    let output = shoal(&["check", &file.display().to_string()], &[], "").await;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let expected = format!(
        "{}:3:3  E6029 [service.up] grpc: name 'strin' is not defined",
        proto.display()
    );
    assert!(text.lines().any(|line| line == expected), "{text}");
}

#[tokio::test]
async fn a_reload_brings_new_methods() {
    let folder = tempfile::tempdir().expect("a folder");
    let proto = folder.path().join("orders.proto");
    let write = |path: &str| {
        let rule = format!("option (google.api.http) = {{ get: \"{path}\" }};");
        let text = format!(
            "syntax = \"proto3\";\nimport \"google/api/annotations.proto\";\nmessage Order {{}}\n\
             service Orders {{ rpc Get(Order) returns (Order) {{ {rule} }} }}\n"
        );
        std::fs::write(&proto, text).expect("a file");
    };

    write("/v1/order");
    let service = format!(
        "[service.up]\nendpoints = [\"http://{}\"]\ngrpc = {{ proto = {proto:?} }}\n",
        unused_address()
    );
    let text = format!("{service}[[route]]\nmatch = \"/**\"\nservice = \"up\"\n");
    let gateway = Gateway::start(&text).await;

    // Known methods are called, and no endpoint is there to answer.
    get(gateway.main(), "/v1/order").await.refuses(502, "E5020");
    get(gateway.main(), "/v2/order").await.refuses(404, "E4042");
    write("/v2/order");
    gateway.reload(&text).await.expect("the new file is right");
    get(gateway.main(), "/v1/order").await.refuses(404, "E4042");
    get(gateway.main(), "/v2/order").await.refuses(502, "E5020");
    std::fs::write(&proto, "message {").expect("a file");

    let refused = gateway
        .reload(&text)
        .await
        .expect_err("a message has a name");
    assert!(refused.contains("expected an identifier"), "{refused}");
    get(gateway.main(), "/v2/order").await.refuses(502, "E5020");
}

#[tokio::test]
async fn a_field_in_the_path_has_to_fit_the_schema_of_the_body() {
    let folder = tempfile::tempdir().expect("a folder");
    let [proto, schema] = ["orders.proto", "order.json"].map(|name| folder.path().join(name));
    let definitions = r#"syntax = "proto3";
        import "google/api/annotations.proto";
        message Order { string id = 1; int64 max_qty = 2; string shelf = 3; string note = 4; }
        message Change { Order order = 1; }
        service Orders { rpc Put(Change) returns (Order) { option (google.api.http) = {
            put: "/v1/{order.shelf}/{order.id}/{order.max_qty}" body: "order" }; } }"#;
    let rules = r#"{"required": ["note"], "additionalProperties": false,
        "properties": {"id": {"not": {"const": "admin"}}, "maxQty": {"minimum": 1}, "note": {}},
        "if": {"required": ["note"], "properties": {"note": {"const": "bulk"}}},
        "else": {"properties": {"maxQty": {"maximum": 10}}}}"#;
    std::fs::write(&proto, definitions).expect("a file");
    std::fs::write(&schema, rules).expect("a file");

    let gateway = Gateway::start(&format!(
        "[service.up]\nendpoints = ['http://{}']\ngrpc = {{ proto = {proto:?} }}\n\
         [[route]]\nmatch = '/v1/**'\nservice = 'up'\nvalidate = {schema:?}\n",
        unused_address()
    ))
    .await;

    // What passes finds no endpoint.
    for (path, note, status) in [
        ("a/7/10", "some", 502),
        ("a/7/11", "some", 400),
        ("a/7/11", "bulk", 502),
        ("a/7/0", "bulk", 400),
        ("a/admin/1", "some", 400),
    ] {
        let headers = ["content-type: application/json", "content-length: 15"];
        let body = format!(r#"{{"note":"{note}"}}"#);
        let put = request(&format!("PUT /v1/{path}"), &headers, &body);
        assert_eq!(
            ask(gateway.main(), put).await.status,
            status,
            "{path} {note}"
        );
    }
}

#[tokio::test]
async fn the_rule_for_a_query_parameter_holds_under_both_names_of_its_field() {
    let folder = tempfile::tempdir().expect("a folder");
    let [proto, openapi] = ["orders.proto", "api.yaml"].map(|name| folder.path().join(name));
    let definitions = r#"syntax = "proto3";
        import "google/api/annotations.proto";
        message Item { string item_id = 1; }
        message Search { Item item = 1; }
        service Orders { rpc Find(Search) returns (Item) {
            option (google.api.http) = { get: "/v1/items" }; } }"#;
    let document = "{openapi: 3.0.3, info: {title: a, version: '1'}, paths: {/v1/items: {get: {\
        parameters: [{name: item.itemId, in: query, schema: {type: string, maxLength: 2}}], \
        responses: {'200': {description: a}}}}}}";
    std::fs::write(&proto, definitions).expect("a file");
    std::fs::write(&openapi, document).expect("a file");

    let gateway = Gateway::start(&format!(
        "[service.up]\nendpoints = ['http://{}']\ngrpc = {{ proto = {proto:?} }}\n\
         [[route]]\nmatch = '/v1/**'\nservice = 'up'\nopenapi = {openapi:?}\n",
        unused_address()
    ))
    .await;

    for (query, status) in [
        ("item_id=ab", 502),
        ("itemId=abc", 400),
        ("item_id=abc", 400),
    ] {
        let answer = get(gateway.main(), &format!("/v1/items?item.{query}")).await;
        assert_eq!(answer.status, status, "{query}");
    }
}

#[tokio::test]
async fn a_service_that_is_not_listed_is_closed_in_every_protocol() {
    let folder = tempfile::tempdir().expect("a folder");
    let proto = folder.path().join("shop.proto");
    let definitions = "syntax = \"proto3\";\nmessage Text {}\n\
                       service Orders { rpc Get(Text) returns (Text); }\n\
                       service Admin { rpc Get(Text) returns (Text); }\n";
    std::fs::write(&proto, definitions).expect("a file");

    let gateway = Gateway::start(&format!(
        "[service.up]\nendpoints = ['http://{}']\n\
         grpc = {{ proto = {proto:?}, services = ['Orders', 'grpc.health.v1.Health'] }}\n\
         [[route]]\nmatch = '/**'\nservice = 'up'\ntransparent = true\n",
        unused_address()
    ))
    .await;

    for kind in ["json", "grpc", "grpc-web+proto"] {
        let content_type = format!("content-type: application/{kind}");
        for (path, is_listed) in [
            ("/Orders/Get", true),
            ("/grpc.health.v1.Health/Check", kind != "json"),
            ("/Admin/Get", false),
            ("/Orders/..%2FAdmin%2FGet", false),
        ] {
            let fields = [&content_type, "content-length: 0"];
            let sent = request(&format!("POST {path}"), &fields, "");
            let answer = ask(gateway.main(), sent).await;
            assert_eq!(answer.status != 404, is_listed, "{kind} {path}: {answer:?}");
        }
    }
}
