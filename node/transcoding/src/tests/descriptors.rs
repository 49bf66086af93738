//! Tests for compiled protobuf descriptor sets: sets that use editions, invalid sets, and sets
//! received through server reflection.

use super::*;
use wire::write_bytes;

/// Encodes a length-delimited protobuf field: a string or a message.
fn part(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    write_bytes(number, content.as_ref(), &mut field);
    field
}

fn number(number: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::uint64::encode(number, &value, &mut field);
    field
}

/// The field numbers of protobuf's `FeatureSet`.
const PRESENCE: u32 = 1;
const ENUM_TYPE: u32 = 2;
const REPEATED_ENCODING: u32 = 3;
const MESSAGE_ENCODING: u32 = 5;

const SINGLE: u64 = 1;
const REPEATED: u64 = 3;

fn field(name: &str, at: u64, label: u64, kind: &str, features: &[u8]) -> Vec<u8> {
    let kind = match kind {
        "int32" => number(5, 5),
        ".Size" => [number(5, 14), part(6, kind)].concat(),
        _ => [number(5, 11), part(6, kind)].concat(),
    };

    part(
        2,
        [
            part(1, name),
            number(3, at),
            number(4, label),
            kind,
            part(8, part(21, features)),
        ]
        .concat(),
    )
}

fn service(name: &str) -> Vec<u8> {
    part(
        6,
        [
            part(1, name),
            part(2, [part(1, "M"), part(2, ".A"), part(3, ".A")].concat()),
        ]
        .concat(),
    )
}

/// Encodes a descriptor set with one file of this protobuf edition. Each `own_…` field overrides
/// one of the file's features with value 1.
fn edition(edition: u64, features: &[u8]) -> Vec<u8> {
    let map = |name: &str, value: &str| {
        let entry = [
            part(1, name),
            field("key", 1, SINGLE, "int32", &[]),
            field("value", 2, SINGLE, value, &[]),
            part(7, number(7, 1)),
        ];
        part(3, entry.concat())
    };

    let message = [
        part(1, "A"),
        field("count", 1, SINGLE, "int32", &[]),
        field("counts", 2, REPEATED, "int32", &[]),
        field("inner", 3, SINGLE, ".A", &[]),
        field("size", 4, SINGLE, ".Size", &[]),
        field("sizes", 5, REPEATED, ".Size", &[]),
        field("parts", 6, REPEATED, ".A.PartsEntry", &[]),
        field("boxes", 7, REPEATED, ".A.BoxesEntry", &[]),
        field("own_count", 8, SINGLE, "int32", &number(PRESENCE, 1)),
        field(
            "own_counts",
            9,
            REPEATED,
            "int32",
            &number(REPEATED_ENCODING, 1),
        ),
        field("own_inner", 10, SINGLE, ".A", &number(MESSAGE_ENCODING, 1)),
        map("PartsEntry", ".A"),
        map("BoxesEntry", ".Size"),
    ];

    let value = |name: &str, at: u64| part(2, [part(1, name), number(2, at)].concat());
    let size = [part(1, "Size"), value("NONE", 0), value("SMALL", 1)];
    let syntax = [
        part(12, "editions"),
        number(14, edition),
        part(8, part(50, features)),
    ];

    part(
        1,
        [
            part(1, "a.proto"),
            part(4, message.concat()),
            part(5, size.concat()),
            service("S"),
            syntax.concat(),
        ]
        .concat(),
    )
}

fn method(set: &[u8]) -> GrpcCall {
    let transcoder = Transcoder::from_descriptor_set(&settings(), set)
        .unwrap_or_else(|error| panic!("{error:?}"));
    transcoder.method("/S/M").expect("the method is known")
}

fn json_of(call: &GrpcCall, message: &[u8]) -> String {
    let mut json = Vec::new();
    write_message(
        &call.binding.method.output(),
        message,
        call.options.write,
        &mut json,
    )
    .expect("the message has a form in JSON");
    String::from_utf8(json).expect("JSON is text")
}

#[test]
fn the_features_of_an_edition_decide_how_messages_are_encoded() {
    let second = |feature| number(feature, 2);
    for (features, json, encoded) in [
        (vec![], r#"{"count":0}"#, &b"\x08\x00"[..]),
        (vec![], r#"{"counts":[1,2]}"#, b"\x12\x02\x01\x02"),
        (vec![], r#"{"inner":{"count":1}}"#, b"\x1a\x02\x08\x01"),
        (vec![], r#"{"size":7}"#, b"\x20\x07"),
        (second(PRESENCE), r#"{"ownCount":0}"#, b"\x40\x00"),
        (
            second(REPEATED_ENCODING),
            r#"{"counts":[1,2],"ownCounts":[3]}"#,
            b"\x10\x01\x10\x02\x4a\x01\x03",
        ),
        (
            second(MESSAGE_ENCODING),
            r#"{"inner":{"count":1,"inner":{}},"ownInner":{}}"#,
            b"\x1b\x08\x01\x1b\x1c\x1c\x52\x00",
        ),
        (
            second(MESSAGE_ENCODING),
            r#"{"parts":{"1":{}}}"#,
            b"\x32\x04\x08\x01\x12\x00",
        ),
        (second(ENUM_TYPE), r#"{"size":"SMALL"}"#, b"\x20\x01"),
    ] {
        for year in [1000, 1001] {
            let call = method(&edition(year, &features));
            assert_eq!(
                call.encode(json.as_bytes(), "", None)
                    .map(|framed| framed.slice(5..))
                    .as_deref(),
                Ok(encoded),
                "{json}"
            );
            assert_eq!(json_of(&call, encoded), json);
        }
    }

    let implicit = method(&edition(1000, &second(PRESENCE)));
    assert_eq!(
        implicit.encode(br#"{"count":0}"#, "", None).as_deref(),
        Ok(&[0; 5][..])
    );
    assert_eq!(json_of(&implicit, b"\x08\x00"), "{}");
}

#[test]
fn a_closed_enum_has_only_its_own_values() {
    let closed = method(&edition(1000, &number(ENUM_TYPE, 2)));
    let why = "enum Size has no value 7 at line 1 column 9";
    assert_eq!(
        closed.encode(br#"{"size":7}"#, "", None),
        Err(CallRefusal::Content(why.to_string()))
    );

    for (encoded, json) in [
        (&b"\x20\x07"[..], "{}"),
        (b"\x20\x01\x20\x07", r#"{"size":"SMALL"}"#),
        (
            b"\x2a\x03\x01\x07\x00\x28\x07",
            r#"{"sizes":["SMALL","NONE"]}"#,
        ),
        (
            b"\x3a\x04\x08\x01\x10\x07\x3a\x04\x08\x02\x10\x01",
            r#"{"boxes":{"2":"SMALL"}}"#,
        ),
    ] {
        assert_eq!(json_of(&closed, encoded), json);
    }
}

#[test]
fn a_source_with_an_edition_is_told_how_to_be_compiled() {
    let files = [
        (
            "/shop/shop.proto",
            "syntax = \"proto3\";\nimport \"new.proto\";",
        ),
        ("/shop/new.proto", "// New.\nedition = \"2023\";"),
    ];
    let error = load(&settings(), &files)
        .err()
        .expect("the compiler knows no editions");
    assert_eq!(
        error.place.map(|place| place.to_string()).as_deref(),
        Some("/shop/new.proto:2:1")
    );

    assert!(
        error
            .message
            .contains("`protoc --include_imports -I /shop -o api.binpb /shop/shop.proto`"),
        "{}",
        error.message
    );
}

#[test]
fn an_option_that_is_nested_without_end_is_an_error() {
    let in_value = format!("(x) = {}{{}}{}", "{a:".repeat(9_000), "}".repeat(9_000));
    for option in [in_value, format!("(x){} = {{}}", ".a".repeat(9_000))] {
        let source = format!(
            "syntax = 'proto3'; import 'google/protobuf/descriptor.proto'; \
             extend google.protobuf.MessageOptions {{ A x = 5000; }} \
             message A {{ A a = 1; option {option}; }}"
        );
        let error = load(&settings(), &[("/shop/shop.proto", &source)]).err();
        let message = error.expect("it is too deep").message;
        assert!(message.contains("more than 500 messages"), "{message}");
    }
}

#[test]
fn definitions_that_are_wrong_are_an_error_and_never_a_panic() {
    let importing = |name: &str, import: &str| {
        part(1, [part(1, name), part(3, import), number(10, 0)].concat())
    };

    let unknown = "`a.proto` uses an unsupported syntax: expected proto2, proto3, or edition 2023, \
                   2024 or 2026";
    for (set, why) in [
        (edition(9999, &[]), unknown),
        (
            part(1, [part(1, "a.proto"), part(12, "proto4")].concat()),
            unknown,
        ),
        (
            [importing("a", "b"), importing("b", "a")].concat(),
            "import cycle detected in `a`",
        ),
        (
            (0..5_000)
                .flat_map(|n| importing(&n.to_string(), &(n + 1).to_string()))
                .collect(),
            "`100` is in a chain of more than 100 imports",
        ),
        (b"text".to_vec(), "invalid or incomplete descriptor set"),
    ] {
        let error = Transcoder::from_descriptor_set(&settings(), &set)
            .err()
            .expect("the set is wrong");
        assert!(error.message.starts_with(why), "{}", error.message);
    }

    let error = without_panic(|| std::panic::resume_unwind(Box::new("no such index")))
        .err()
        .expect("it has panicked");
    assert_eq!(
        error.message,
        "panicked while reading the protobuf definitions: no such index"
    );
}

#[test]
fn reflection_publishes_the_services_that_are_served_or_those_of_them_that_are_listed() {
    let framed = |message: Vec<u8>| {
        [
            &[0][..],
            &u32::try_from(message.len())
                .expect("it is short")
                .to_be_bytes(),
            &message,
        ]
        .concat()
    };

    let file = [
        part(1, "a.proto"),
        part(4, part(1, "A")),
        service("Orders"),
        service("Stock"),
        service("Unserved"),
    ]
    .concat();

    let published = |listed: &[&str]| {
        let mut dialogue =
            ReflectionDialogue::new(&listed.iter().map(ToString::to_string).collect::<Vec<_>>());
        dialogue.answered(
            &framed(part(
                6,
                ["Orders", "Stock"]
                    .map(|name| part(1, part(1, name)))
                    .concat(),
            )),
            None,
        )?;

        assert_eq!(
            dialogue.answered(&framed(part(4, part(1, &file))), None),
            Ok(None)
        );

        let transcoder =
            Transcoder::from_descriptor_set(&settings(), &dialogue.into_descriptor_set())
                .map_err(|error| error.message)?;
        Ok::<_, String>(
            transcoder
                .paths()
                .into_iter()
                .map(|path| path.method)
                .collect::<Vec<_>>()
                .join(" "),
        )
    };

    assert_eq!(published(&[]).as_deref(), Ok("Orders.M Stock.M"));
    assert_eq!(published(&["Stock"]).as_deref(), Ok("Stock.M"));
    assert_eq!(
        published(&["Unserved"]),
        Err(
            "unknown gRPC service `Unserved` in `services`; the endpoint serves Orders, Stock"
                .to_string()
        )
    );
}
