//! Tests for how the messages and errors of a gRPC service become HTTP responses.

use super::*;

/// The response for a method that answers with this message.
fn answer(shop: &Transcoder, request: &str, message: &Json) -> (StatusCode, String, String) {
    let (method, path) = request
        .split_once(' ')
        .expect("a request has a method and a path");
    let call = shop.find(
        &method.parse().expect("the method is one"),
        &PathAndQuery::try_from(path).expect("the path is one"),
    );

    let WholeAnswer {
        status,
        content_type,
        body,
    } = single_answer(&call.expect("the method is known"), &framed(shop, message))
        .expect("the answer is good");

    (
        status,
        content_type.to_str().expect("the type is text").into(),
        String::from_utf8(body.to_vec()).expect("the body is text"),
    )
}

#[test]
fn a_response_is_the_message_or_a_field_of_it() {
    let shop = shop(&settings());
    let json = |body: &str| {
        (
            StatusCode::OK,
            "application/json".to_string(),
            body.to_string(),
        )
    };

    let order = json!({ "id": "7", "tags": ["a"], "customer": { "number": 3 }, "total": "5" });
    assert_eq!(
        answer(&shop, "GET /v1/orders/7", &json!({ "id": "7" })),
        json(r#"{"id":"7"}"#)
    );

    for (request, full, empty) in [
        ("GET /v1/orders/latest", r#"{"number":3}"#, "{}"),
        ("GET /v1/tags", r#"["a"]"#, "[]"),
        ("GET /v1/total", r#""5""#, r#""0""#),
    ] {
        assert_eq!(answer(&shop, request, &order), json(full));
        assert_eq!(answer(&shop, request, &json!({})), json(empty));
    }

    // An order has an id and a name where an HttpBody has its type and its data.
    let file = (StatusCode::OK, "text/csv".to_string(), "a;b".to_string());
    assert_eq!(
        answer(
            &shop,
            "GET /v1/files/a",
            &json!({ "id": "text/csv", "name": "a;b" })
        ),
        file
    );
}

#[test]
fn responses_have_default_values_and_original_names_by_choice() {
    let files = [(
        "/shop/a.proto",
        "syntax=\"proto3\"; message A { int64 order_id = 1; repeated A parts = 2; \
         } service S { rpc M(A) returns (A); }",
    )];
    let source = ProtoSource::Files {
        files: vec!["/shop/a.proto".into()],
        include: Vec::new(),
    };

    for (print_defaults, proto_names, expected) in [
        (false, false, "{}"),
        (true, false, r#"{"orderId":"0","parts":[]}"#),
        (true, true, r#"{"order_id":"0","parts":[]}"#),
    ] {
        let settings = GrpcTranscoding {
            source: source.clone(),
            print_defaults,
            proto_names,
            ..settings()
        };
        let transcoder = load(&settings, &files).unwrap_or_else(|error| panic!("{error:?}"));
        let call = transcoder
            .find(&Method::POST, &PathAndQuery::from_static("/S/M"))
            .expect("the method is known");
        assert_eq!(
            single_answer(&call, &[0; 5])
                .expect("the answer is good")
                .body,
            expected
        );
    }
}

/// Trailers with a status, and with details where there are any.
fn trailers(code: u32, message: &str, details: Option<&[u8]>) -> HeaderMap {
    use base64::Engine;

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(code));
    trailers.insert(
        "grpc-message",
        HeaderValue::from_str(message).expect("the message is escaped"),
    );

    if let Some(details) = details {
        let details = base64::prelude::BASE64_STANDARD_NO_PAD.encode(details);
        trailers.insert(
            "grpc-status-details-bin",
            HeaderValue::from_str(&details).expect("base64 is text"),
        );
    }

    trailers
}

#[test]
fn each_code_of_grpc_has_its_status_of_http() {
    let shop = shop(&settings());
    let call = shop
        .find(&Method::GET, &PathAndQuery::from_static("/v1/orders/7"))
        .expect("the method is known");

    let statuses = [
        200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401, 500,
    ];
    for (code, status) in (0..).zip(statuses) {
        let found = GrpcStatus::take(&mut trailers(code, "gone%20%C3%A4", None))
            .expect("there is a status");
        let answer = call.failure(&found);
        let body = format!("{{\"code\":{code},\"message\":\"gone ä\",\"details\":[]}}");
        assert_eq!((answer.status.as_u16(), answer.body), (status, body.into()));
    }
}

#[test]
fn details_of_errors_are_decoded_where_their_types_are_known() {
    let shop = shop(&settings());
    let call = shop
        .find(&Method::GET, &PathAndQuery::from_static("/v1/orders/7"))
        .expect("the method is known");
    let pool = call.binding.method.parent_pool();
    let detail = |name: &str, value: Json| {
        let message = pool
            .get_message_by_name(name)
            .expect("the type is built in");
        let message = DynamicMessage::deserialize(message, value).expect("the value fits");
        prost_any(
            &format!("type.googleapis.com/{name}"),
            &message.encode_to_vec(),
        )
    };

    let details = [
        detail(
            "google.rpc.BadRequest",
            json!({ "fieldViolations": [{ "field": "id", "description": "too long" }] }),
        ),
        detail("google.rpc.RetryInfo", json!({ "retryDelay": "2s" })),
        prost_any("type.googleapis.com/other.Thing", b"\x01\x02"),
    ];
    let status = details
        .iter()
        .fold(b"\x08\x03".to_vec(), |mut status, detail| {
            status.extend([
                0x1a,
                u8::try_from(detail.len()).expect("the detail is short"),
            ]);
            status.extend(detail);
            status
        });

    let found =
        GrpcStatus::take(&mut trailers(3, "wrong", Some(&status))).expect("there is a status");
    let body: Json = serde_json::from_slice(&call.failure(&found).body).expect("the body is JSON");
    let expected = json!([
        {
            "@type": "type.googleapis.com/google.rpc.BadRequest",
            "fieldViolations": [{ "field": "id", "description": "too long" }],
        },
        { "@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": "2s" },
        { "@type": "type.googleapis.com/other.Thing", "value": "AQI=" },
    ]);
    assert_eq!(body["details"], expected);
}

/// An encoded `google.protobuf.Any`.
fn prost_any(kind: &str, value: &[u8]) -> Vec<u8> {
    let length = |length: usize| {
        let mut bytes = Vec::new();
        prost::encoding::encode_varint(length as u64, &mut bytes);
        bytes
    };

    [
        &[0x0a],
        &*length(kind.len()),
        kind.as_bytes(),
        &[0x12],
        &length(value.len()),
        value,
    ]
    .concat()
}

#[test]
fn a_stream_of_answers_has_the_form_that_the_caller_accepts() {
    let shop = shop(&settings());
    for (accept, content_type, expected) in [
        (
            "",
            "application/json",
            ["[{\"id\":\"1\"}", ",\n{\"id\":\"2\"}", "]\n"],
        ),
        (
            "*/*",
            "application/json",
            ["[{\"id\":\"1\"}", ",\n{\"id\":\"2\"}", "]\n"],
        ),
        (
            "application/x-ndjson",
            "application/x-ndjson",
            ["{\"id\":\"1\"}\n", "{\"id\":\"2\"}\n", ""],
        ),
        (
            "text/event-stream, */*;q=0.1",
            "text/event-stream",
            ["data: {\"id\":\"1\"}\n\n", "data: {\"id\":\"2\"}\n\n", ""],
        ),
    ] {
        let call = shop
            .find(&Method::GET, &PathAndQuery::from_static("/v1/orders:watch"))
            .expect("the method is known");
        let headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
        let form = call
            .stream_form(&headers)
            .expect("the method sends several messages");
        assert_eq!(form.content_type(), content_type);

        let mut answers = call.answer_stream(form, None);
        let first = framed(&shop, &json!({ "id": "1" }));
        let second = framed(&shop, &json!({ "id": "2" }));

        // A message is sent when its last byte has come, and not before.
        assert_eq!(answers.push(&first[..7]), Ok(Bytes::new()));
        assert_eq!(
            answers.push(&first[7..]).as_deref(),
            Ok(expected[0].as_bytes())
        );
        assert_eq!(answers.push(&second).as_deref(), Ok(expected[1].as_bytes()));
        assert_eq!(
            answers.finish(Some(GrpcStatus::new(0, ""))).as_deref(),
            Ok(expected[2].as_bytes())
        );
    }
}

#[test]
fn a_stream_that_fails_ends_with_the_error() {
    let shop = shop(&settings());
    let error = r#"{"code":14,"message":"away","details":[]}"#;
    for (form, failed, broken) in [
        (
            StreamForm::Array,
            format!("[{{\"error\":{error}}}]\n"),
            format!("[{{\"error\":{error}}}"),
        ),
        (
            StreamForm::Lines,
            format!("{{\"error\":{error}}}\n"),
            format!("{{\"error\":{error}}}\n"),
        ),
        (
            StreamForm::Events,
            format!("event: error\ndata: {error}\n\n"),
            format!("event: error\ndata: {error}\n\n"),
        ),
    ] {
        let call = shop
            .find(&Method::GET, &PathAndQuery::from_static("/v1/orders:watch"))
            .expect("the method is known");
        let answers = || call.clone().answer_stream(form, None);
        assert_eq!(
            answers()
                .finish(Some(GrpcStatus::new(14, "away")))
                .as_deref(),
            Ok(failed.as_bytes())
        );
        assert_eq!(answers().break_off("away"), broken);
    }
}

#[test]
fn a_stream_with_a_message_over_the_bound_has_those_before_it_and_says_why_it_ends() {
    let shop = shop(&settings());
    let call = shop
        .find(&Method::GET, &PathAndQuery::from_static("/v1/orders:watch"))
        .expect("the method is known");
    let mut answers = call.answer_stream(StreamForm::Array, None);
    let data = [&framed(&shop, &json!({ "id": "1" }))[..], &[0, 0, 1, 0, 1]].concat();
    assert_eq!(
        answers.push(&data),
        Err(BadAnswer::Frame(FrameError::TooLarge))
    );

    let error = concat!(
        r#"{"code":8,"message":"the gRPC response exceeds the `message_max` size limit","#,
        r#""details":[]}"#
    );
    assert_eq!(
        answers.break_off("away"),
        format!("[{{\"id\":\"1\"}},\n{{\"error\":{error}}}")
    );
}

#[test]
fn a_stream_of_raw_bytes_has_its_own_type_and_no_error_among_them() {
    let shop = shop(&settings());
    let call = shop
        .find(&Method::GET, &PathAndQuery::from_static("/v1/export"))
        .expect("the method is known");
    let form = call
        .stream_form(&HeaderMap::new())
        .expect("the method sends several messages");
    let mut answers = call.answer_stream(form, None);

    // An order has an id and a name where an HttpBody has its type and its data.
    let parts = [
        json!({ "id": "text/csv", "name": "a;b\n" }),
        json!({ "name": "c;d\n" }),
    ];
    let sent: Vec<_> = parts
        .iter()
        .map(|part| {
            answers
                .push(&framed(&shop, part))
                .expect("the part is good")
        })
        .collect();

    assert_eq!(
        (sent.concat(), answers.content_type()),
        (b"a;b\nc;d\n".to_vec(), HeaderValue::from_static("text/csv"))
    );
    assert_eq!(
        answers.finish(Some(GrpcStatus::new(14, "away"))),
        Err(BadAnswer::Partial)
    );
    assert_eq!(
        answers.finish(Some(GrpcStatus::new(0, ""))),
        Ok(Bytes::new())
    );
}

#[test]
fn answers_that_do_not_fit_are_refused() {
    let shop = shop(&settings());
    let call = shop
        .find(&Method::GET, &PathAndQuery::from_static("/v1/orders/7"))
        .expect("the method is known");

    let finish = |data: &[u8]| single_answer(&call, data).map(|_| ());
    assert_eq!(
        finish(&[0, 0, 1, 0, 1]),
        Err(BadAnswer::Frame(FrameError::TooLarge))
    );
    assert_eq!(
        finish(&[1, 0, 0, 0, 0]),
        Err(BadAnswer::Frame(FrameError::Compressed))
    );
    assert_eq!(
        finish(&[0, 0, 0, 0, 1, 0xff]),
        Err(BadAnswer::NotJson(NotJson::Malformed))
    );
    assert_eq!(finish(&[0, 0, 0, 0, 2, 0x0a]), Err(BadAnswer::Count));
    assert_eq!(finish(&[0; 10]), Err(BadAnswer::Count));
    assert_eq!(finish(&[]), Err(BadAnswer::Count));

    // Each `Any` is decoded anew while it is written, so that only a count of ours bounds the
    // stack.
    let nested = (0..200).fold(Vec::new(), |inner, _| {
        prost_any("/google.protobuf.Any", &inner)
    });
    let mut order = vec![0x8a, 0x01];
    prost::encoding::encode_varint(nested.len() as u64, &mut order);
    order.extend(nested);

    let length = u32::try_from(order.len())
        .expect("the order is short")
        .to_be_bytes();
    assert_eq!(
        finish(&[&[0], &length[..], &order].concat()),
        Err(BadAnswer::NotJson(NotJson::TooDeep))
    );
}
