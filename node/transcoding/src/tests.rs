//! Table-driven tests for the rules of `google.api.http` and of the proto3 JSON mapping.

mod descriptors;
mod paths;
mod responses;
mod uploads;

use super::{
    answer::StreamForm,
    json_writer::{NotJson, write_message},
    *,
};
use config::{ByteSize, ProtoSource};
use http::StatusCode;
use prost::Message;
use prost_reflect::DynamicMessage;
use serde_json::{Value as Json, json};
use std::{io, path::Path};

const SHOP: &str = include_str!("tests/shop.proto");

fn settings() -> GrpcTranscoding {
    GrpcTranscoding {
        source: ProtoSource::Files {
            files: vec!["/shop/shop.proto".into()],
            include: Vec::new(),
        },
        services: Vec::new(),
        unknown_fields: UnknownFields::Refuse,
        message_max: ByteSize(64 * 1024),
        print_defaults: false,
        proto_names: false,
    }
}

fn load(settings: &GrpcTranscoding, files: &[(&str, &str)]) -> Result<Transcoder, DefinitionError> {
    Transcoder::load(settings, &|path: &Path| {
        let found = files.iter().find(|(name, _)| Path::new(name) == path);
        found
            .map(|(_, text)| text.as_bytes().to_vec())
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    })
}

fn shop(settings: &GrpcTranscoding) -> Transcoder {
    load(settings, &[("/shop/shop.proto", SHOP)]).unwrap_or_else(|error| panic!("{error:?}"))
}

/// What the endpoint receives for a request: the method, and the messages as JSON.
fn call(shop: &Transcoder, request: &str, body: &str) -> Result<(String, Vec<Json>), CallRefusal> {
    let (method, target) = request
        .split_once(' ')
        .expect("a request has a method and a target");
    let target = PathAndQuery::try_from(target).expect("the target is one");
    let call = shop.find(&method.parse().expect("the method is one"), &target)?;
    let kind = HeaderValue::from_static("text/plain");
    let framed = call.encode(
        body.as_bytes(),
        target.query().unwrap_or_default(),
        Some(&kind),
    )?;

    let method = call
        .path()
        .path()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_string();

    Ok((method, messages(&call, &framed)))
}

fn messages(call: &GrpcCall, framed: &[u8]) -> Vec<Json> {
    let mut reader = framing::MessageReader::new(usize::MAX);
    reader.push(framed);
    let mut found = Vec::new();
    while let Some(message) = reader.next().expect("the messages are framed") {
        let mut json = Vec::new();
        write_message(
            &call.binding.method.input(),
            &message,
            call.options.write,
            &mut json,
        )
        .expect("the message has a form in JSON");
        found.push(serde_json::from_slice(&json).expect("the JSON is valid"));
    }

    found
}

/// Returns the HTTP response for a successful unary gRPC call in which the endpoint has sent
/// `data`.
fn single_answer(call: &GrpcCall, data: &[u8]) -> Result<WholeAnswer, BadAnswer> {
    let mut message = call.single_message(None);
    message.push(data)?;
    call.answer(message, &GrpcStatus::new(0, ""))
}

/// Encodes `json` as a length-prefixed gRPC message of the test service in `shop.proto`.
fn framed(shop: &Transcoder, json: &Json) -> Bytes {
    let path = PathAndQuery::from_static("/shop.v1.Orders/Plain");
    let call = shop
        .find(&Method::POST, &path)
        .expect("every method has this path");
    call.encode(json.to_string().as_bytes(), "", None)
        .unwrap_or_else(|why| panic!("{json}: {why:?}"))
}

#[test]
fn requests_become_calls_by_the_rules_of_google_api_http() {
    let shop = shop(&settings());
    for (rule, request, body, method, message) in [
        (
            "a field in the path",
            "GET /v1/orders/7",
            "",
            "Get",
            json!({ "id": "7" }),
        ),
        (
            "HEAD is GET",
            "HEAD /v1/orders/7",
            "",
            "Get",
            json!({ "id": "7" }),
        ),
        (
            "PUT",
            "PUT /v1/orders/7",
            r#"{"paid":true}"#,
            "Replace",
            json!({ "id": "7", "paid": true }),
        ),
        (
            "PATCH, and a repeated field as the body",
            "PATCH /v1/orders/7",
            r#"["a","b"]"#,
            "Change",
            json!({ "id": "7", "tags": ["a", "b"] }),
        ),
        (
            "DELETE",
            "DELETE /v1/orders/7",
            "",
            "Remove",
            json!({ "id": "7" }),
        ),
        (
            "a method of its own",
            "PURGE /v1/orders",
            "",
            "Purge",
            json!({}),
        ),
        ("every method", "PUT /v1/anyhow", "", "Anyhow", json!({})),
        (
            "additional_bindings",
            "GET /v1/customers/3/orders/7",
            "",
            "Get",
            json!({ "name": "customers/3/orders/7" }),
        ),
        (
            "nested fields in the path",
            "GET /v1/by-customer/ann/3",
            "",
            "Get",
            json!({ "customer": { "name": "ann", "number": 3 } }),
        ),
        (
            "a field as the body",
            "POST /v1/customers/3/orders",
            r#"{"number":3}"#,
            "Create",
            json!({ "name": "customers/3", "customer": { "number": 3 } }),
        ),
        (
            "the query beside a body",
            "POST /v1/customers/3/orders?paid=true",
            "{}",
            "Create",
            json!({ "name": "customers/3", "customer": {}, "paid": true }),
        ),
        (
            "a verb",
            "POST /v1/orders/7:cancel",
            "{}",
            "Cancel",
            json!({ "id": "7" }),
        ),
        (
            "a colon that is not a verb",
            "GET /v1/orders/a:b",
            "",
            "Get",
            json!({ "id": "a:b" }),
        ),
        (
            "a literal wins over a field",
            "GET /v1/orders/latest",
            "",
            "Latest",
            json!({}),
        ),
        (
            "all segments that are left",
            "GET /v1/files/a/b/c",
            "",
            "File",
            json!({ "name": "a/b/c" }),
        ),
        ("none of them", "GET /v1/files", "", "File", json!({})),
        (
            "one segment is decoded completely",
            "GET /v1/orders/a%2Fb%20c",
            "",
            "Get",
            json!({ "id": "a/b c" }),
        ),
        (
            "in several segments slashes stay escaped",
            "GET /v1/files/a%2Fb/c%20d",
            "",
            "File",
            json!({ "name": "a%2Fb/c d" }),
        ),
        (
            "the path wins over the body",
            "PUT /v1/orders/7",
            r#"{"id":"8"}"#,
            "Replace",
            json!({ "id": "7" }),
        ),
        (
            "the path wins over the query",
            "GET /v1/orders/7?id=8",
            "",
            "Get",
            json!({ "id": "7" }),
        ),
        (
            "an empty body is an empty message",
            "PUT /v1/orders/7",
            "",
            "Replace",
            json!({ "id": "7" }),
        ),
        (
            "parameters are fields",
            "GET /v1/orders/7?name=x&total=5",
            "",
            "Get",
            json!({ "id": "7", "name": "x", "total": "5" }),
        ),
        (
            "nested ones have dots",
            "GET /v1/orders/7?customer.number=3",
            "",
            "Get",
            json!({ "id": "7", "customer": { "number": 3 } }),
        ),
        (
            "repeated ones are repeated",
            "GET /v1/orders/7?tags=a&tags=b",
            "",
            "Get",
            json!({ "id": "7", "tags": ["a", "b"] }),
        ),
        (
            "names as in JSON",
            "GET /v1/orders/7?orderNumber=3",
            "",
            "Get",
            json!({ "id": "7", "orderNumber": "3" }),
        ),
        (
            "names as in the file",
            "GET /v1/orders/7?order_number=3",
            "",
            "Get",
            json!({ "id": "7", "orderNumber": "3" }),
        ),
        (
            "a plus is a space",
            "GET /v1/orders/7?name=a+b%2Bc",
            "",
            "Get",
            json!({ "id": "7", "name": "a b+c" }),
        ),
        (
            "values of enums by name or number",
            "GET /v1/orders/7?size=LARGE&sizes=1",
            "",
            "Get",
            json!({ "id": "7", "size": "LARGE", "sizes": ["SMALL"] }),
        ),
        (
            "bytes in either base64",
            "GET /v1/orders/7?seal=-_-_",
            "",
            "Get",
            json!({ "id": "7", "seal": "+/+/" }),
        ),
        (
            "times and wrappers",
            "GET /v1/orders/7?within=1.5s&count=2&gift=false",
            "",
            "Get",
            json!({ "id": "7", "within": "1.500s", "count": "2", "gift": false }),
        ),
        (
            "without an option: the path of gRPC",
            "POST /shop.v1.Orders/Plain",
            r#"{"id":"7"}"#,
            "Plain",
            json!({ "id": "7" }),
        ),
        (
            "that path exists beside an option",
            "POST /shop.v1.Orders/Get",
            r#"{"id":"7"}"#,
            "Get",
            json!({ "id": "7" }),
        ),
        (
            "HttpBody is the body as it is",
            "POST /v1/upload",
            "no {JSON",
            "Upload",
            json!({ "contentType": "text/plain", "data": "bm8ge0pTT04=" }),
        ),
    ] {
        assert_eq!(
            call(&shop, request, body),
            Ok((method.to_string(), vec![message])),
            "{rule}: {request}"
        );
    }
}

#[test]
fn a_request_that_is_no_call_is_told_why() {
    let shop = shop(&settings());
    let deep = format!(
        "{{\"anything\":{}1{}}}",
        "[".repeat(10_000),
        "]".repeat(10_000)
    );

    let content = |why: &str| CallRefusal::Content(why.to_string());
    for (request, body, why) in [
        ("GET /v1/nothing", "", CallRefusal::Path),
        ("GET /v1/orders/", "", CallRefusal::Path),
        (
            "POST /v1/orders/7",
            "",
            CallRefusal::Method(vec![
                Method::DELETE,
                Method::GET,
                Method::PATCH,
                Method::PUT,
            ]),
        ),
        (
            "GET /v1/orders/7?colour=red",
            "",
            content("invalid query parameter `colour`: shop.v1.Order has no field `colour`"),
        ),
        (
            "GET /v1/orders/7?total=many",
            "",
            content("invalid query parameter `total`: expected a 64-bit integer, got `many`"),
        ),
        (
            "GET /v1/orders/7?customer=x",
            "",
            content(
                "invalid query parameter `customer`: a message field requires a subfield, for \
                 example `customer.name`",
            ),
        ),
        (
            "GET /v1/orders/7?tags.x=1",
            "",
            content(
                "invalid query parameter `tags.x`: field `tags` of shop.v1.Order has no subfields",
            ),
        ),
        (
            "GET /v1/orders/7?name=%FF",
            "",
            content("the query string is not valid UTF-8"),
        ),
        (
            "GET /v1/orders/%FF",
            "",
            content("the path is not valid UTF-8"),
        ),
        (
            "GET /v1/by-customer/ann/x",
            "",
            content("invalid path parameter `customer.number`: expected a 32-bit integer, got `x`"),
        ),
        (
            "PUT /v1/orders/7?paid=true",
            "{}",
            content("parameter `paid` must be sent in the request body"),
        ),
        (
            "POST /v1/customers/ann/orders?customer.number=999",
            "{}",
            content("parameter `customer.number` must be sent in the request body"),
        ),
        (
            "PATCH /v1/orders/7?tags=extra",
            "[]",
            content("parameter `tags` must be sent in the request body"),
        ),
        (
            "PUT /v1/orders/7",
            r#"{"colour":"red"}"#,
            content("shop.v1.Order has no field `colour` at line 1 column 9"),
        ),
        (
            "PUT /v1/orders/7",
            r#"{"paid":true"#,
            content("EOF while parsing an object at line 1 column 12"),
        ),
        (
            "PUT /v1/orders/7",
            "{} {}",
            content("trailing characters at line 1 column 4"),
        ),
        (
            "PUT /v1/orders/7",
            &deep,
            content("recursion limit exceeded at line 1 column 139"),
        ),
        (
            "PATCH /v1/orders/7",
            r#"[],"total":5"#,
            content("trailing characters at line 1 column 3"),
        ),
    ] {
        assert_eq!(
            call(&shop, request, body),
            Err(why),
            "{request} {}",
            &body[..body.len().min(40)]
        );
    }
}

#[test]
fn unknown_fields_are_ignored_by_choice() {
    let shop = shop(&GrpcTranscoding {
        unknown_fields: UnknownFields::Ignore,
        ..settings()
    });

    let order = || {
        Ok((
            "Replace".to_string(),
            vec![json!({ "id": "7", "paid": true })],
        ))
    };

    assert_eq!(
        call(
            &shop,
            "PUT /v1/orders/7?x=1",
            r#"{"paid":true,"colour":{"a":[1]}}"#
        ),
        order()
    );
    assert_eq!(
        call(&shop, "GET /v1/orders/7?x=1&paid=true", ""),
        Ok(("Get".to_string(), order().expect("it is one").1))
    );
}

/// Tests the rules of <https://protobuf.dev/programming-guides/json/>. The last column is the JSON
/// expected after a round trip.
#[test]
fn fields_are_written_in_json_as_proto3_maps_them() {
    let shop = shop(&settings());
    let path = PathAndQuery::from_static("/shop.v1.Orders/Plain");
    for (read, written) in [
        // 64 bits are texts, because JavaScript's numbers have 53.
        (
            r#""total":-9223372036854775808"#,
            r#""total":"-9223372036854775808""#,
        ),
        (
            r#""big":"18446744073709551615""#,
            r#""big":"18446744073709551615""#,
        ),
        (
            r#""customer":{"number":"-5"}"#,
            r#""customer":{"number":-5}"#,
        ),
        (
            r#""customer":{"number":1e3}"#,
            r#""customer":{"number":1000}"#,
        ),
        (r#""part":4294967295"#, r#""part":4294967295"#),
        // Enums have names, and numbers that are unknown stay.
        (r#""size":"LARGE""#, r#""size":"LARGE""#),
        (r#""size":2"#, r#""size":"LARGE""#),
        (r#""size":77"#, r#""size":77"#),
        (r#""seal":"-_-_""#, r#""seal":"+/+/""#),
        (r#""seal":"AQ""#, r#""seal":"AQ==""#),
        (r#""weight":"NaN""#, r#""weight":"NaN""#),
        (r#""weight":"-Infinity""#, r#""weight":"-Infinity""#),
        (r#""width":"Infinity""#, r#""width":"Infinity""#),
        (r#""weight":1.5"#, r#""weight":1.5"#),
        (r#""weight":3.0"#, r#""weight":3"#),
        (r#""weight":"2.5""#, r#""weight":2.5"#),
        (r#""weight":1e300"#, r#""weight":1e+300"#),
        (r#""width":0.1"#, r#""width":0.1"#),
        (
            r#""at":"2026-12-24T20:15:00+01:00""#,
            r#""at":"2026-12-24T19:15:00Z""#,
        ),
        (
            r#""at":"2026-12-24T20:15:00.5Z""#,
            r#""at":"2026-12-24T20:15:00.500Z""#,
        ),
        (
            r#""at":"0001-01-01T00:00:00Z""#,
            r#""at":"0001-01-01T00:00:00Z""#,
        ),
        (
            r#""at":"9999-12-31T23:59:59.999999999Z""#,
            r#""at":"9999-12-31T23:59:59.999999999Z""#,
        ),
        (r#""within":"-1.5s""#, r#""within":"-1.500s""#),
        (r#""within":"0.000001s""#, r#""within":"0.000001s""#),
        (r#""within":"3s""#, r#""within":"3s""#),
        (
            r#""mask":"customer.orderNumber,tags""#,
            r#""mask":"customer.orderNumber,tags""#,
        ),
        (
            r#""extra":{"a":[1,null,"x",{"b":true}]}"#,
            r#""extra":{"a":[1,null,"x",{"b":true}]}"#,
        ),
        (r#""anything":null"#, r#""anything":null"#),
        (r#""anything":[1.5]"#, r#""anything":[1.5]"#),
        (r#""list":[1,"a"]"#, r#""list":[1,"a"]"#),
        (r#""nothing":null"#, ""),
        // Wrappers are their value, and null is none.
        (r#""note":"""#, r#""note":"""#),
        (r#""note":null"#, ""),
        (r#""count":"5""#, r#""count":"5""#),
        (r#""gift":false"#, r#""gift":false"#),
        (r#""measure":0.5"#, r#""measure":0.5"#),
        (r#""measure":"NaN""#, r#""measure":"NaN""#),
        (r#""stamp":"AQ==""#, r#""stamp":"AQ==""#),
        (
            r#""detail":{"@type":"type.googleapis.com/shop.v1.Customer","number":3}"#,
            r#""detail":{"@type":"type.googleapis.com/shop.v1.Customer","number":3}"#,
        ),
        (
            r#""detail":{"@type":"type.googleapis.com/google.protobuf.Duration","value":"1s"}"#,
            r#""detail":{"@type":"type.googleapis.com/google.protobuf.Duration","value":"1s"}"#,
        ),
        (r#""lines":{"a":1}"#, r#""lines":{"a":1}"#),
        (
            r#""others":{"-1":{"number":1}}"#,
            r#""others":{"-1":{"number":1}}"#,
        ),
        // Default values are left out, except where their presence means something.
        (r#""id":"","total":0,"paid":false,"tags":[],"lines":{}"#, ""),
        (r#""rank":0"#, r#""rank":0"#),
        (r#""invoice":0"#, r#""invoice":0"#),
        (r#""tags":null,"customer":null"#, ""),
        (r#""order_number":"a""#, r#""orderNumber":"a""#),
        (r#""orderNumber":"a""#, r#""orderNumber":"a""#),
        (r#""name":"\u00e4\ud83d\ude00""#, r#""name":"ä😀""#),
    ] {
        let call = shop
            .find(&Method::POST, &path)
            .expect("every method has this path");
        let framed = call
            .encode(format!("{{{read}}}").as_bytes(), "", None)
            .unwrap_or_else(|why| panic!("{read}: {why:?}"));

        // Another implementation reads the same from the text and from what it became.
        let order = call.binding.method.input();
        let other = DynamicMessage::deserialize(
            order.clone(),
            &mut serde_json::Deserializer::from_str(&format!("{{{read}}}")),
        );

        let ours = DynamicMessage::decode(order, &framed[5..])
            .unwrap_or_else(|error| panic!("{read}: {error}"));
        assert_eq!(
            ours.encode_to_vec(),
            other
                .unwrap_or_else(|error| panic!("{read}: {error}"))
                .encode_to_vec(),
            "{read}"
        );

        let answer = single_answer(&call, &framed).unwrap_or_else(|why| panic!("{read}: {why:?}"));
        assert_eq!(answer.body, format!("{{{written}}}"), "{read}");
    }

    for refused in [
        r#""total":9223372036854775808"#,
        r#""total":1.5"#,
        r#""part":-1"#,
        r#""customer":{"number":2147483648}"#,
        r#""size":"HUGE""#,
        r#""seal":"*""#,
        r#""weight":"nan!""#,
        r#""width":1e50"#,
        r#""paid":"true""#,
        r#""at":"2026-12-24 20:15:00Z""#,
        r#""at":"10000-01-01T00:00:00Z""#,
        r#""within":"1""#,
        r#""within":"315576000001s""#,
        r#""mask":"a_b""#,
        r#""detail":{"number":3}"#,
        r#""detail":{"@type":"type.googleapis.com/shop.v1.Nothing"}"#,
        r#""tags":"a""#,
        r#""tags":[null]"#,
        r#""id":5"#,
        r#""card":"a","invoice":1"#,
        r#""id":"a","id":"b""#,
    ] {
        let call = shop
            .find(&Method::POST, &path)
            .expect("every method has this path");
        let read = call.encode(format!("{{{refused}}}").as_bytes(), "", None);
        assert!(
            matches!(read, Err(CallRefusal::Content(_))),
            "{refused}: {read:?}"
        );
    }
}

#[test]
fn mistakes_in_the_files_are_shown_with_their_place() {
    let wrong = |files: &[(&str, &str)]| {
        let source = ProtoSource::Files {
            files: vec![files[0].0.into()],
            include: vec!["/include".into()],
        };
        let error = load(
            &GrpcTranscoding {
                source,
                ..settings()
            },
            files,
        )
        .err()
        .expect("there is a mistake");

        let place = error
            .place
            .map(|place| format!("{}:{}:{} ", place.file.display(), place.line, place.column));
        place.unwrap_or_default() + &error.message
    };

    assert_eq!(
        wrong(&[(
            "/shop/a.proto",
            "syntax=\"proto3\";\nmessage A {\n  strin id = 1;\n}\n"
        )]),
        "/shop/a.proto:3:3 name 'strin' is not defined"
    );
    assert_eq!(
        wrong(&[("/shop/a.proto", "syntax=\"proto3\";\nmessage {\n}\n")]),
        "/shop/a.proto:2:9 expected an identifier, but found '{'"
    );
    assert_eq!(
        wrong(&[(
            "/shop/a.proto",
            "syntax=\"proto3\";\n\nimport \"b/c.proto\";\n"
        )]),
        "/shop/a.proto:3:1 import 'b/c.proto' not found; add its directory to `include`"
    );
    assert_eq!(
        wrong(&[
            (
                "/shop/a.proto",
                "syntax=\"proto3\"; import \"b/c.proto\";\n"
            ),
            ("/include/b/c.proto", "messag A {}")
        ]),
        "/include/b/c.proto:1:1 expected 'enum', 'extend', 'import', 'message', 'option', \
         'service', 'package' or ';', but found 'messag'"
    );
    assert_eq!(
        wrong(&[("/shop/a.proto", "syntax=\"proto3\";\n")]),
        "no gRPC service is defined in the protobuf files"
    );
}

#[test]
fn the_paths_of_a_service_can_be_listed() {
    let shop = shop(&settings());
    let paths: Vec<_> = shop
        .paths()
        .into_iter()
        .map(|path| format!("{} {} {}", path.http_method, path.path, path.method))
        .collect();

    assert_eq!(
        paths[..2],
        [
            "GET /v1/orders/{id} shop.v1.Orders.Get",
            "GET /v1/{name=customers/*/orders/*} shop.v1.Orders.Get"
        ]
    );
    assert!(paths.contains(&"* /v1/anyhow shop.v1.Orders.Anyhow".to_string()));
    assert_eq!(
        paths.last().map(String::as_str),
        Some("POST /shop.v1.Orders/Plain shop.v1.Orders.Plain")
    );

    let document = shop.openapi("shop");
    let get = &document["paths"]["/v1/orders/{id}"]["get"];
    let parameters = get["parameters"].as_array().expect("there are parameters");
    let names: Vec<_> = parameters
        .iter()
        .filter_map(|parameter| parameter["name"].as_str())
        .collect();

    assert_eq!(
        names[..5],
        [
            "id",
            "name",
            "customer.name",
            "customer.number",
            "customer.since"
        ]
    );
    assert_eq!(
        get["responses"]["200"]["content"]["application/json"]["schema"]["$ref"],
        "#/components/schemas/shop.v1.Order"
    );

    let order = &document["components"]["schemas"]["shop.v1.Order"]["properties"];
    assert_eq!(
        (&order["total"]["format"], &order["at"]["format"]),
        (&json!("int64"), &json!("date-time"))
    );
    assert!(
        document["paths"]
            .as_object()
            .is_some_and(|paths| !paths.contains_key("/shop.v1.Orders/Get"))
    );
}

#[test]
fn a_whole_number_with_a_fraction_or_an_exponent_keeps_every_digit() {
    for (text, expected) in [
        ("1e5", Some(100_000)),
        ("-1.50E+1", Some(-15)),
        ("1200e-2", Some(12)),
        ("9007199254740993.0", Some(9_007_199_254_740_993)),
        ("1.8446744073709551615e19", Some(u64::MAX.into())),
        ("1.5", None),
        ("15e-1", None),
        ("1e536870000", None),
        ("1.5e-2147483648", None),
        ("1.", None),
        ("-.5e1", None),
        ("1.-5e9", None),
        ("1e", None),
        ("", None),
    ] {
        assert_eq!(wire::whole(text), expected, "{text}");
    }
}

#[test]
fn of_entries_with_the_same_key_only_the_last_is_written() {
    let shop = shop(&settings());
    let call = shop
        .find(
            &Method::POST,
            &PathAndQuery::from_static("/shop.v1.Orders/Plain"),
        )
        .expect("the method is known");

    for (field, entries, expected) in [
        (
            "lines",
            r#"{"b":1,"a":22,"b":333,"c":4,"a":5,"b":6}"#,
            r#"{"c":4,"a":5,"b":6}"#,
        ),
        (
            "lines",
            r#"{"b":1,"ab":2,"a":3}"#,
            r#"{"b":1,"ab":2,"a":3}"#,
        ),
        (
            "others",
            r#"{"2":{},"1":{"name":"x"},"1":{"number":1}}"#,
            r#"{"2":{},"1":{"number":1}}"#,
        ),
        (
            "extra",
            r#"{"a":1,"b":{"c":1,"c":2},"a":[]}"#,
            r#"{"b":{"c":2},"a":[]}"#,
        ),
    ] {
        // Entries are sent on as they are read, also those whose key comes again.
        let sent = call
            .encode(format!("{{\"{field}\":{entries}}}").as_bytes(), "", None)
            .expect("the entries fit");
        let mut json = Vec::new();
        write_message(
            &call.binding.method.output(),
            &sent[5..],
            call.options.write,
            &mut json,
        )
        .expect("the message has a form in JSON");

        assert_eq!(
            String::from_utf8_lossy(&json),
            format!("{{\"{field}\":{expected}}}")
        );
    }
}

#[test]
fn what_a_route_sets_takes_the_place_of_a_field_in_the_path() {
    let shop = shop(&settings());
    for (target, field, value, expected) in [
        (
            "/v1/orders/7?paid=true",
            &["id"][..],
            Some("a/b c"),
            Ok(Some("/v1/orders/a%2Fb%20c?paid=true")),
        ),
        ("/v1/orders/7", &["id"], Some("7"), Ok(None)),
        ("/v1/orders/7", &["paid"], Some("true"), Ok(None)),
        (
            "/v1/by-customer/ann/3",
            &["customer", "name"],
            Some("bob"),
            Ok(Some("/v1/by-customer/bob/3")),
        ),
        (
            "/v1/customers/3/orders/7",
            &["name"],
            Some("customers/1/orders/2"),
            Ok(Some("/v1/customers/1/orders/2")),
        ),
        (
            "/v1/customers/3/orders/7",
            &["name"],
            Some("orders/2"),
            Err(()),
        ),
        ("/v1/orders/7", &["id"], None, Err(())),
    ] {
        let wanted = |names: &[&str]| (names == field).then(|| value.map(String::from));
        let replaced = shop.with_fields(&Method::GET, &PathAndQuery::from_static(target), wanted);
        assert_eq!(
            replaced
                .as_ref()
                .map(|it| it.as_ref().map(PathAndQuery::as_str))
                .map_err(drop),
            expected,
            "{target} {value:?}"
        );
    }
}
