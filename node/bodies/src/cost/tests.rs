use super::{
    CostBasis::{Capped, Invalid, Missing, Partial, Reported},
    *,
};
use config::{CostFields, JsonPath, JsonStep, ModelApi};
use http::header::CONTENT_ENCODING;
use proptest::prelude::*;
use std::io::Write as _;

const MAX: u64 = 1_000_000;

const ANTHROPIC_START: &str = "event: message_start\n\
                               data: {\"type\":\"message_start\",\"message\":{\"content\":[],\"usage\":\
                               {\"input_tokens\":100,\"cache_read_input_tokens\":20,\"cache_creation_input_tokens\":null,\"output_tokens\":1}}}\n\
                               \n\
                               event: content_block_delta\n\
                               data: {\"delta\":{\"type\":\"text_delta\",\"text\":\"twelve \
                               bytes\"}}\n\n";

fn meter(fields: CostFields, coding: &str) -> CostMeter {
    let settings = ReportedCost {
        source: CostSource::Json(fields),
        limits: Vec::new(),
        min: 1,
        max: MAX,
        missing: None,
    };
    let mut meter = CostMeter::new(Arc::new(settings));
    meter.read_head(
        StatusCode::OK,
        &HeaderMap::from_iter([(CONTENT_ENCODING, coding.parse().expect("a value"))]),
    );

    meter
}

/// Returns settings that read a request's cost from the JSON path `a.n`.
fn nested() -> CostFields {
    let path = JsonPath(["a", "n"].map(|name| JsonStep::Name(name.into())).into());
    CostFields {
        terms: vec![vec![path]],
        signs: Vec::new(),
        api: None,
    }
}

fn charge(mut meter: CostMeter, body: &[u8], piece: usize, is_complete: bool) -> (u64, CostBasis) {
    for piece in body.chunks(piece) {
        meter.read_data(piece);
    }

    if is_complete {
        meter.end();
    }

    let charge = meter
        .charge(
            RequestEnd {
                bytes_in: 400,
                ..RequestEnd::default()
            },
            &ChargedWork::default(),
        )
        .0;

    (charge.cost, charge.basis)
}

/// Checks the cost that is read from `body`, with every kind of line ending and in chunks of
/// several sizes.
#[track_caller]
fn check(fields: &CostFields, body: &str, is_complete: bool, expected: (u64, CostBasis)) {
    let endings = if body.contains("data:") {
        &["\n", "\r\n", "\r"][..]
    } else {
        &["\n", "\r\n"]
    };

    for (ending, piece) in endings
        .iter()
        .flat_map(|ending| [1, 2, 7, usize::MAX].map(|piece| (ending, piece)))
    {
        let body = body.replace('\n', ending);
        assert_eq!(
            charge(
                meter(fields.clone(), ""),
                body.as_bytes(),
                piece,
                is_complete
            ),
            expected,
            "{body:?} in pieces of {piece}"
        );
    }
}

#[test]
fn the_tokens_of_each_api_are_counted_once() {
    let anthropic = |usage: &str| {
        format!(
            "{ANTHROPIC_START}data: {{\"delta\":{{}},\"usage\":{{{usage}}}}}\n\n\
             data: {{\"type\":\"message_stop\"}}\n\n"
        )
    };

    for (api, body, cost) in [
        (
            ModelApi::OpenAi,
            r#"{"metadata":{"usage":{"total_tokens":9}},"usage":{"prompt_tokens":5,"total_tokens":30}}"#.into(),
            30,
        ),
        (
            ModelApi::OpenAi,
            "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}],\"usage\":null}\n\n\
             data:{\"usage\":{\"total_tokens\":31}}\n\ndata: [DONE]\n\n"
            .into(),
            31,
        ),
        (
            ModelApi::OpenAi,
            ": ping\n\ndata: {\"delta\":\"a\"}\n\nevent: response.completed\ndata: {\"response\":\n\
             data: {\"usage\":{\"total_tokens\":32}}}"
            .into(),
            32,
        ),
        (
            ModelApi::Anthropic,
            r#"{"content":[{"input":{"usage":{"input_tokens":999}}}],"usage":{"input_tokens":3,"output_tokens":4}}"#.into(),
            7,
        ),
        (ModelApi::Anthropic, anthropic("\"output_tokens\":50"), 170),
        (
            ModelApi::Anthropic,
            anthropic("\"input_tokens\":100,\"cache_read_input_tokens\":20,\"output_tokens\":50"),
            170,
        ),
        (
            ModelApi::Anthropic,
            anthropic("\"input_tokens\":0,\"output_tokens\":50"),
            170,
        ),
        (
            ModelApi::Gemini,
            "[{\"usageMetadata\":{\"totalTokenCount\":5}}\n,\n\
             {\"usageMetadata\":{\"totalTokenCount\":9},\"candidates\":[{\"content\":{\"parts\":[{\"text\":\"a\"}]}}]}]"
            .into(),
            9,
        ),
        (
            ModelApi::Anthropic,
            anthropic(r#""output_tokens":50,"iterations":[{"input_tokens":900,"output_tokens":30},{"input_tokens":100,"cache_read_input_tokens":20,"output_tokens":50}]"#),
            1100,
        ),
        (
            ModelApi::Anthropic,
            r#"{"usage":{"input_tokens":3,"output_tokens":4,"total_tokens":7}}"#.into(),
            7,
        ),
        (
            ModelApi::Anthropic,
            r#"{"id":"a","choices":[],"usage":{"prompt_tokens":3,"total_tokens":8}}"#.into(),
            8,
        ),
        (
            ModelApi::Ollama,
            r#"{"usage":{"total_tokens":8}}"#.into(),
            8,
        ),
        (
            ModelApi::Gemini,
            r#"{"id":"a","status":"completed","usage":{"total_tokens":90}}"#.into(),
            90,
        ),
        (
            ModelApi::Gemini,
            "data: {\"delta\":{\"text\":\"a\"}}\n\n\
             data: {\"interaction\":{\"usage\":{\"total_tokens\":91}}}\n\n"
            .into(),
            91,
        ),
        (
            ModelApi::Ollama,
            "{\"response\":\"a\",\"done\":false}\n\
             {\"response\":\"\",\"prompt_eval_count\":26,\"eval_count\":290}\n"
            .into(),
            316,
        ),
    ] {
        let body: String = body;
        check(&api.fields(), &body, true, (cost, Reported));
    }
}

#[test]
fn a_stream_without_its_last_count_is_estimated() {
    check(
        &ModelApi::Anthropic.fields(),
        ANTHROPIC_START,
        false,
        (121 + 3, Partial),
    );

    let text = "data: {\"choices\":[{\"delta\":{\"content\":\"eight by\"}}]}\n\n".repeat(5);
    check(
        &ModelApi::OpenAi.fields(),
        &text,
        false,
        (100 + 10, Partial),
    );
    check(
        &ModelApi::OpenAi.fields(),
        &(text.clone() + "data: [DONE]\n\n"),
        true,
        (100 + 10, Missing),
    );

    check(
        &ModelApi::OpenAi.fields(),
        &(text + "data: {\"usage\":{\"total_tokens\":31}}\n\n"),
        false,
        (31, Reported),
    );
    check(
        &ModelApi::OpenAi.fields(),
        r#"{"object":"list"}"#,
        true,
        (1, Missing),
    );

    let of_prompt = r#"data: {"candidates":[{"content":{"parts":[{"text":"eight by"}]}}],"usageMetadata":{"totalTokenCount":10}}"#;
    check(
        &ModelApi::Gemini.fields(),
        &format!("{of_prompt}\n\n").repeat(6),
        false,
        (10 + 10, Partial),
    );
    check(
        &ModelApi::Gemini.fields(),
        &"data: {\"delta\":{\"text\":\"eight by\"}}\n\n".repeat(5),
        false,
        (100 + 10, Partial),
    );
}

#[test]
fn a_stored_response_is_free_and_work_in_the_background_is_charged_once() {
    let charged = ChargedWork::default();
    let result = r#"{"result":{"message":{"usage":{"input_tokens":30,"output_tokens":5}}}}"#;
    for (api, is_read, body, expected) in [
        (
            ModelApi::OpenAi,
            false,
            r#"{"id":"a","background":false,"status":"completed","usage":{"total_tokens":50}}"#,
            50,
        ),
        (
            ModelApi::OpenAi,
            true,
            r#"{"id":"a","background":false,"status":"completed","usage":{"total_tokens":50}}"#,
            1,
        ),
        (
            ModelApi::OpenAi,
            true,
            r#"{"id":"b","background":true,"status":"completed","usage":{"total_tokens":60}}"#,
            60,
        ),
        (
            ModelApi::OpenAi,
            true,
            r#"{"id":"b","background":true,"status":"completed","usage":{"total_tokens":60}}"#,
            1,
        ),
        (
            ModelApi::OpenAi,
            true,
            r#"{"id":"c","object":"batch","status":"in_progress","usage":{"total_tokens":100}}"#,
            100,
        ),
        (
            ModelApi::OpenAi,
            false,
            r#"{"id":"c","object":"batch","status":"cancelling","usage":{"total_tokens":170}}"#,
            70,
        ),
        (
            ModelApi::Gemini,
            false,
            r#"{"id":"d","status":"in_progress"}"#,
            1,
        ),
        (
            ModelApi::Gemini,
            true,
            r#"{"id":"d","status":"completed","usage":{"total_tokens":80}}"#,
            80,
        ),
        (
            ModelApi::Gemini,
            true,
            r#"{"id":"d","status":"completed","usage":{"total_tokens":80}}"#,
            1,
        ),
        (
            ModelApi::Anthropic,
            true,
            &format!("{result}\n{result}\n"),
            70,
        ),
        (
            ModelApi::Anthropic,
            true,
            &format!("{result}\n{result}\n"),
            1,
        ),
    ] {
        let mut meter = meter(api.fields(), "");
        meter.read_data(body.as_bytes());
        meter.end();
        assert_eq!(
            meter
                .charge(
                    RequestEnd {
                        read_path: is_read.then_some(7),
                        ..RequestEnd::default()
                    },
                    &charged
                )
                .0
                .cost,
            expected,
            "{body}"
        );
    }
}

#[test]
fn each_kind_of_value_has_its_outcome() {
    for (value, expected) in [
        ("7", (7, Reported)),
        ("\"7\"", (7, Reported)),
        ("6.01", (7, Reported)),
        ("7e2", (700, Reported)),
        ("0", (1, Reported)),
        ("99999999999999999999999", (MAX, Capped)),
        ("1e999", (MAX, Capped)),
        ("-7", (1, Invalid)),
        ("\"NaN\"", (1, Invalid)),
        ("true", (1, Invalid)),
        ("null", (1, Missing)),
        ("{\"n\":7}", (1, Missing)),
        ("[7]", (1, Missing)),
    ] {
        check(
            &nested(),
            &format!(
                "\u{feff} {{\"n\":5,\"s\":\"\\\"}}\\\\\",\"a\" : {{\"\\u006e\": {value}\n}}}}"
            ),
            true,
            expected,
        );
    }

    check(&nested(), "{\"a\":{\"n\":12", false, (1, Partial));
    check(
        &nested(),
        "data: {\"a\":[{\"x\n\ndata: {\"a\":{\"n\":12}}\n\n",
        true,
        (12, Reported),
    );
}

fn packed(coding: &str, plain: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut encoder: Box<dyn std::io::Write> = match coding {
        "gzip" => Box::new(flate2::write::GzEncoder::new(
            &mut packed,
            flate2::Compression::fast(),
        )),
        "deflate" => Box::new(flate2::write::ZlibEncoder::new(
            &mut packed,
            flate2::Compression::fast(),
        )),
        "br" => Box::new(brotli::CompressorWriter::new(&mut packed, 4096, 1, 22)),
        _ => Box::new(
            zstd::Encoder::new(&mut packed, 1)
                .expect("an encoder")
                .auto_finish(),
        ),
    };

    encoder.write_all(plain).expect("memory is there");
    drop(encoder);

    packed
}

#[test]
fn compressed_bodies_are_read_up_to_a_bound() {
    let body = |padding: usize| {
        format!("{{\"pad\":\"{}\",\"a\":{{\"n\":42}}}}", "x".repeat(padding)).into_bytes()
    };

    for coding in ["gzip", "deflate", "br", "zstd"] {
        for piece in [1, 13, usize::MAX] {
            assert_eq!(
                charge(
                    meter(nested(), coding),
                    &packed(coding, &body(300_000)),
                    piece,
                    true
                ),
                (42, Reported),
                "{coding}, {piece}"
            );
        }

        assert_eq!(
            charge(meter(nested(), coding), &[0x11; 64], 5, true),
            (1, Invalid),
            "{coding}"
        );
    }

    assert_eq!(
        charge(meter(nested(), "compress"), &body(0), 5, true),
        (1, Invalid)
    );
    assert_eq!(
        charge(
            meter(nested(), "zstd"),
            &packed("zstd", &body(20 << 20)),
            usize::MAX,
            true
        ),
        (1, Invalid)
    );
}

fn values() -> impl Strategy<Value = serde_json::Value> {
    let leaf = prop_oneof![
        (1..1000_u64).prop_map(serde_json::Value::from),
        r#"[x"\\{}\[\],:\n]{1,6}"#.prop_map(serde_json::Value::from)
    ];

    leaf.prop_recursive(4, 40, 4, |inner| {
        let object = prop::collection::vec(("[anx]", inner.clone()), 0..4)
            .prop_map(serde_json::Value::from_iter);
        prop_oneof![
            1 => prop::collection::vec(inner, 0..3).prop_map(serde_json::Value::from),
            3 => object,
        ]
    })
}

proptest! {
    #[test]
    fn it_finds_what_serde_finds(a in values(), x in values(), piece in 1..20_usize) {
        let value = serde_json::json!({ "a": a, "x": x });
        let (cost, basis) = charge(
            meter(nested(), ""),
            format!("{value:#}").as_bytes(),
            piece,
            true,
        );
        prop_assert_eq!(
            (basis == Reported).then_some(cost),
            value["a"]["n"].as_u64()
        );
    }

    #[test]
    fn any_body_costs_the_same_however_it_is_cut(
        body in r#"(data:|\r|\n|\{|\}|\[|\]|,|:|"|\\|"usage":|"delta":|"total_tokens":|7| ){0,40}"#,
    ) {
        let read = |piece| {
            charge(
                meter(ModelApi::OpenAi.fields(), ""),
                body.as_bytes(),
                piece,
                true,
            )
        };
        prop_assert_eq!(read(1), read(usize::MAX));
    }
}
