//! Requests are checked against a JSON Schema.

use serde_json::json;
use shoal_tests::setups::bodies::{JSON, admin, last_body, send, serving};

const ORDER: &str = r#"{
    "$id": "https://shop.example/order.json", "required": ["items"], "additionalProperties": false,
    "properties": { "items": { "items": { "$ref": "item.yaml" } }, "mail": { "anyOf": [{ "format": "email" }, { "type": "null" }] } }
}"#;
const ITEM: &str = "\u{feff}required: [qty]\r\n\
                    properties:\r\n  qty: { type: integer, minimum: 1 }\r\n  country: { enum: [no, \
                    se] }\r\n";
const FILES: &[(&str, &str)] = &[("order.json", ORDER), ("item.yaml", ITEM)];

#[tokio::test]
async fn a_refusal_lists_the_places_and_no_value() {
    let (gateway, origin, _) = serving("validate = 'DIR/order.json'", FILES).await;
    let wrong =
        r#"{"items":[{"qty":-4711},{"country":"hunter2"}],"mail":"hunter2","a/b":"hunter2"}"#;
    let answer = send(gateway.main(), "POST /", &[JSON], wrong).await;
    let problem = answer.json();
    let mut places: Vec<_> = problem["errors"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|error| error["pointer"].as_str())
        .collect();

    places.sort();
    assert_eq!(
        places,
        [
            "/a~1b",
            "/items/0/qty",
            "/items/1/country",
            "/items/1/qty",
            "/mail"
        ]
        .map(Some)
    );
    assert!(
        !format!("{}{}", problem["errors"], problem["detail"]).contains("hunter2")
            && !problem["errors"].to_string().contains("4711")
    );

    answer.refuses(400, "E4003");

    send(gateway.main(), "POST /", &[JSON], "")
        .await
        .refuses(400, "E4003");
    send(
        gateway.main(),
        "POST /",
        &["content-type: text/plain"],
        wrong,
    )
    .await
    .refuses(415, "E4151");

    send(
        gateway.main(),
        "POST /",
        &[JSON],
        r#"{"items":[{"qty":-1,"qty":1}]}"#,
    )
    .await
    .refuses(400, "E4004");

    let many = format!(r#"{{"items":[{}]}}"#, vec!["{}"; 100_000].join(","));
    assert_eq!(
        send(gateway.main(), "POST /", &[JSON], many).await.json()["errors"],
        json!([{ "in": "body", "pointer": "/items/0/qty", "detail": "is required" }])
    );
    assert_eq!(
        (
            origin.count(),
            send(gateway.main(), "GET /", &[], "").await.status
        ),
        (0, 200)
    );

    let right = "\u{feff}{ \"items\": [{\"qty\": 1.0, \"country\": \"no\"}] }\n";
    assert_eq!(
        (
            send(gateway.main(), "PUT /", &[JSON], right).await.status,
            last_body(&origin).as_str()
        ),
        (200, right)
    );
}

#[tokio::test]
async fn in_shadow_mode_a_request_passes_unchanged_and_is_counted_and_remembered() {
    let (gateway, origin, _) = serving(
        "validate = { schema = 'DIR/order.json', mode = 'shadow' }",
        FILES,
    )
    .await;

    for (fields, body) in [
        (&[JSON][..], "{}"),
        (&[JSON], "{"),
        (&["content-type: text/plain"], "a"),
        (&[JSON, "content-encoding: gzip"], "b"),
    ] {
        assert_eq!(
            (
                send(gateway.main(), "POST /", fields, body).await.status,
                last_body(&origin).as_str()
            ),
            (200, body)
        );
    }

    assert!(
        admin(&gateway, "GET /metrics", "")
            .await
            .text()
            .contains("shoal_body_problems_total{route=\"all\",result=\"shadow\"} 4")
    );
    assert!(
        admin(&gateway, "GET /v1/requests", "")
            .await
            .text()
            .contains("body /items: is required")
    );
}

#[tokio::test]
async fn nested_alternatives_take_no_more_time_than_their_values() {
    let branch = |kind| {
        json!({
            "properties": { "a": { "$ref": "#" }, "kind": { "minLength": kind } },
            "required": ["kind"],
        })
    };

    let schema =
        json!({ "type": "object", "anyOf": [branch(1), branch(2), branch(3)] }).to_string();
    let (gateway, _origin, _) = serving("validate = 'DIR/s.json'", &[("s.json", &schema)]).await;
    let nested = format!("{}1{}", r#"{"kind":"abc","a":"#.repeat(90), "}".repeat(90));
    send(gateway.main(), "POST /", &[JSON], nested)
        .await
        .refuses(400, "E4003");
}

#[tokio::test]
async fn a_long_recursive_chain_of_schemas_validates_only_shallow_bodies() {
    let hop = |n: usize| format!("d{n}: {{$ref: '#/$defs/d{}'}}, ", n + 1);
    let chain: String = (0..200).map(hop).collect();
    let schema =
        format!("{{$ref: '#/$defs/d0', $defs: {{{chain} d200: {{items: {{$ref: '#'}}}}}}}}");
    let (gateway, _origin, _) = serving("validate = 'DIR/s'", &[("s", &schema)]).await;

    let nested = |depth| format!(r#"{}"\"[[["{}"#, "[".repeat(depth), "]".repeat(depth));
    let shallow = send(gateway.main(), "POST /", &[JSON], nested(2)).await;
    assert_eq!(shallow.status, 200);

    let deep = send(gateway.main(), "POST /", &[JSON], nested(49)).await;
    deep.refuses(400, "E4003");
    assert!(
        deep.text().contains("more than 48 levels"),
        "{}",
        deep.text()
    );
}
