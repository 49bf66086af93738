//! Tests for translating request bodies for client-streaming gRPC methods.

use super::*;

const UPLOADS: &str = r#"
syntax = "proto3";
import "google/api/annotations.proto";
import "google/api/httpbody.proto";
import "google/protobuf/struct.proto";
message Point { string track = 1; int32 height = 2; Point near = 3; repeated int32 steps = 4; }
message File { string name = 1; google.api.HttpBody content = 2; }
service Uploads {
  rpc Points(stream Point) returns (Point) {
    option (google.api.http) = {
      post: "/points" body: "*"
      additional_bindings { put: "/tracks/{track}" body: "*" }
      additional_bindings { post: "/near/{track}" body: "near" }
      additional_bindings { post: "/heights" body: "height" }
      additional_bindings { post: "/steps" body: "steps" }
    };
  }
  rpc Values(stream google.protobuf.Value) returns (Point) { option (google.api.http) = { post: "/values" body: "*" }; }
  rpc Files(stream File) returns (Point) { option (google.api.http) = { post: "/files/{name}" body: "content" }; }
}
"#;

fn uploads() -> Transcoder {
    load(&settings(), &[("/shop/shop.proto", UPLOADS)]).unwrap_or_else(|error| panic!("{error:?}"))
}

fn stream(uploads: &Transcoder, request: &str) -> (GrpcCall, RequestStream) {
    let (method, target) = request
        .split_once(' ')
        .expect("a request has a method and a target");
    let target = PathAndQuery::try_from(target).expect("the target is one");
    let call = uploads
        .find(&method.parse().expect("the method is one"), &target)
        .expect("the method is known");
    let stream = call.request_stream(
        target.query().unwrap_or_default(),
        Some(&HeaderValue::from_static("image/png")),
    );

    (call, stream.expect("the query fits"))
}

/// Passes `data` to the stream, or ends the request body if it is `None`, and returns everything
/// that is then forwarded to the endpoint.
fn sent(stream: &mut RequestStream, data: Option<&[u8]>) -> Result<Vec<u8>, CallRefusal> {
    match data {
        Some(data) => stream.push(Bytes::copy_from_slice(data)),
        None => stream.end(),
    }

    std::iter::from_fn(|| stream.next_batch().transpose())
        .collect::<Result<Vec<_>, _>>()
        .map(|batches| batches.concat())
}

/// The messages of a body, which are the same whether it comes whole or byte by byte.
fn upload(uploads: &Transcoder, request: &str, body: &str) -> Result<Json, CallRefusal> {
    let (method, mut stream) = stream(uploads, request);
    let pieces = body
        .as_bytes()
        .chunks(1)
        .map(Some)
        .chain([None])
        .map(|piece| sent(&mut stream, piece));

    let found = pieces
        .collect::<Result<Vec<_>, _>>()
        .map(|framed| messages(&method, &framed.concat()));
    assert_eq!(
        call(uploads, request, body).map(|(_, messages)| messages),
        found,
        "{body}"
    );

    found.map(Json::from)
}

#[test]
fn a_stream_of_requests_is_an_array_or_one_message_after_the_other() {
    let uploads = uploads();
    let two = json!([{ "height": 1 }, { "height": 2 }]);
    for (request, body, expected) in [
        (
            "POST /points",
            r#"[{"height":1},{"height":2}]"#,
            two.clone(),
        ),
        (
            "POST /points",
            "{\"height\":1}\n{\"height\":2}\n",
            two.clone(),
        ),
        ("POST /points", r#"{"height":1}{"height":2}"#, two.clone()),
        ("POST /points", "[]", json!([])),
        ("POST /points", "", json!([])),
        (
            "PUT /tracks/t",
            r#"[{"height":1},{"track":"u"}]"#,
            json!([{ "track": "t", "height": 1 }, { "track": "t" }]),
        ),
        ("PUT /tracks/t", "", json!([{ "track": "t" }])),
        ("PUT /tracks/t", "[]", json!([])),
        (
            "POST /near/t?height=3",
            "{} {}",
            json!([
                { "track": "t", "height": 3, "near": {} },
                { "track": "t", "height": 3, "near": {} },
            ]),
        ),
        ("POST /heights", "[1,2]", two.clone()),
        ("POST /heights", "1 2", two),
        (
            "POST /steps",
            "[1,2] [3]",
            json!([{ "steps": [1, 2] }, { "steps": [3] }]),
        ),
        (
            "POST /values",
            r#"["a\"]", null, [1], {"b":true}, -1.5]"#,
            json!(["a\"]", null, [1], { "b": true }, -1.5]),
        ),
    ] {
        assert_eq!(
            upload(&uploads, request, body),
            Ok(expected),
            "{request} {body}"
        );
    }
}

#[test]
fn a_stream_that_is_wrong_is_told_which_message_is() {
    let uploads = uploads();
    for (body, why) in [
        (
            "[{}{}]",
            "message 2: unexpected `{` before the start of the message",
        ),
        (
            "{},{}",
            "message 2: unexpected `,` before the start of the message",
        ),
        (
            "[{}]{}",
            "message 2: unexpected `{` before the start of the message",
        ),
        (
            "[{}",
            "message 2: the body ended before the message was complete",
        ),
        (
            "7",
            "message 1: unexpected `7` before the start of the message",
        ),
        (
            "{}{\"track\":7}",
            "message 2: invalid type: integer `7`, expected a string at line 1 column 10",
        ),
        ("{]", "message 1: key must be a string at line 1 column 2"),
    ] {
        assert_eq!(
            upload(&uploads, "POST /points", body),
            Err(CallRefusal::Content(why.to_string())),
            "{body}"
        );
    }

    assert_eq!(
        upload(
            &uploads,
            "POST /points",
            &format!("{{\"track\":\"{}\"}}", "x".repeat(64 * 1024))
        ),
        Err(CallRefusal::TooLarge)
    );
}

#[test]
fn a_message_of_a_stream_is_sent_on_when_it_is_complete() {
    let (call, mut stream) = stream(&uploads(), "POST /points");
    assert_eq!(
        sent(&mut stream, Some(br#"[{"track":"}\"","near":{"#)),
        Ok(Vec::new())
    );

    let framed = sent(&mut stream, Some(b"}}, ")).expect("the message is right");
    assert_eq!(
        messages(&call, &framed),
        [json!({ "track": "}\"", "near": {} })]
    );
}

#[test]
fn a_file_is_sent_in_messages_within_the_bound() {
    let uploads = uploads();
    let (call, mut file) = stream(&uploads, "POST /files/a");
    let parts = messages(
        &call,
        &sent(&mut file, Some(&[7; 200_000])).expect("no message is too large"),
    );

    let data = |part: &Json| {
        field_path::decode_base64(part["content"]["data"].as_str().expect("there is data"))
            .expect("it is base64")
    };

    assert_eq!(
        (parts.len(), parts.iter().flat_map(data).collect::<Vec<_>>()),
        (4, vec![7; 200_000])
    );
    assert!(
        parts
            .iter()
            .all(|part| part["name"] == "a" && part["content"]["contentType"] == "image/png")
    );
    assert_eq!(sent(&mut file, None), Ok(Vec::new()));

    let (call, mut empty) = stream(&uploads, "POST /files/a");
    let framed = sent(&mut empty, None).expect("a file may be empty");
    assert_eq!(
        messages(&call, &framed),
        [json!({ "name": "a", "content": { "contentType": "image/png" } })]
    );
}

#[test]
fn a_short_body_that_becomes_many_messages_is_not_translated_at_once() {
    let (_, mut stream) = stream(&uploads(), &format!("PUT /tracks/{}", "t".repeat(8000)));
    stream.push("{}".repeat(8000).into());
    let first = stream
        .next_batch()
        .expect("the messages are right")
        .expect("there are some");
    assert!(first.len() < 2 * framing::BATCH, "{}", first.len());
}

#[test]
fn messages_of_grpc_pass_unchanged_up_to_their_bound() {
    let within = [
        &b"\0\0\0\0\x03abc"[..],
        b"\0\0\0\0\0",
        b"\x01\0\0\0\x03\0\0\x09",
    ]
    .concat();

    for size in 1..=within.len() {
        let mut stream = RequestStream::unchanged(3);
        let passed: Result<Vec<_>, _> = within
            .chunks(size)
            .map(|piece| sent(&mut stream, Some(piece)))
            .collect();
        assert_eq!(passed.map(|pieces| pieces.concat()).as_ref(), Ok(&within));
        assert_eq!(
            sent(&mut stream, Some(b"\0\0\0\0\x04")),
            Err(CallRefusal::TooLarge)
        );
    }
}
