//! Edits give what jq gives, on generated documents.

use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use serde_json::{Map, Value};
use shoal_tests::{
    Gateway, peers,
    setups::bodies::{JSON, SAYS_JSON, mirror, send},
};

const DOCUMENTS: usize = 60;

/// `each(f)` applies `f` to an object, or to the objects in lists, as paths do. `at(n; f)` applies
/// it to their member, if they have it.
const FUNCTIONS: &str = r#"
    def each(f): if type == "array" then map(each(f)) elif type == "object" then f else . end;
    def at(n; f): each(if has(n) then .[n] |= f else . end);
    def deep: type == "object" or type == "array" or . == null;
    def kept(f): if type == "array" then map(select(deep) | kept(f)) elif type == "object" then f else . end;
    def only(names): with_entries(select(.key | IN(names)));
    def put(n; v): if type == "array" or type == "object" then each(.[n] = v) else {(n): v} end;
"#;

const EDITS: [(&str, &str); 11] = [
    ("remove = ['a', 'b']", "del(.a, .b)"),
    ("remove = 'a.b.c'", r#"at("a"; at("b"; each(del(.c))))"#),
    (
        "remove = '**.a'",
        r#"walk(if type == "object" then del(.a) else . end)"#,
    ),
    ("remove = '*.b'", "map_values(each(del(.b)))"),
    (
        "keep = ['a', 'b[].c']",
        r#"only("a", "b") | if .b | deep then at("b"; kept(only("c"))) else del(.b) end"#,
    ),
    (
        "rename = { 'a[].b' = 'c' }",
        r#"at("a"; each(if has("b") then .c = .b | del(.b) else . end))"#,
    ),
    (
        "rename = { a = 'new.a' }",
        r#"if has("a") then .new.a = .a | del(.a) else . end"#,
    ),
    (
        "set = { a = [1, 'ü'], 'b.c' = 2.5 }",
        r#".a = [1, "ü"] | .b |= put("c"; 2.5)"#,
    ),
    (
        "set = { 'a[].b' = '{null}' }",
        r#"at("a"; each(.b = null))"#,
    ),
    (
        "unwrap = 'always', remove = 'a', wrap = 'x.y'",
        "{x: {y: .always | each(del(.a))}}",
    ),
    ("remove = 'nothing', rename = { nothing = 'a' }", "."),
];

fn members(value: impl Strategy<Value = Value>) -> impl Strategy<Value = Map<String, Value>> {
    prop::collection::vec(("a|b|c|d|ä \"", value), 0..5).prop_map(Map::from_iter)
}

fn document() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i32>().prop_map(Value::from),
        "[a\"\\\\{},:\nü𝄞]{0,12}".prop_map(Value::from)
    ];

    let value = scalar.prop_recursive(4, 60, 4, |inner| {
        prop_oneof![
            1 => prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            2 => members(inner).prop_map(Value::from),
        ]
    });

    (members(value.clone()), value).prop_map(|(mut members, always)| {
        members.insert("always".into(), always);
        members.into()
    })
}

#[tokio::test]
async fn edits_agree_with_jq_and_one_that_finds_nothing_changes_no_byte() {
    let (origin, mut runner) = (mirror().await, TestRunner::default());
    let routes = EDITS.iter().enumerate().map(|(number, (edits, _))| {
        format!("[[route]]\nmatch = '/{number}'\nservice = 'up'\nrequest.json = {{ {edits} }}\n")
    });
    let gateway = Gateway::start(&format!(
        "service.up.endpoints = ['{}']\n{}",
        origin.url(),
        routes.collect::<String>()
    ))
    .await;

    let documents = (0..DOCUMENTS).map(|_| {
        document()
            .new_tree(&mut runner)
            .expect("a document")
            .current()
    });

    let texts: Vec<String> = documents
        .enumerate()
        .map(|(number, it)| {
            if number % 2 == 0 {
                format!("{it}")
            } else {
                format!("{it:#}\n")
            }
        })
        .collect();

    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, texts.join("\n")).expect("it can be written");
    for (number, (edits, filter)) in EDITS.into_iter().enumerate() {
        let output = peers::run(
            "jq",
            &[
                "-c",
                &format!("{FUNCTIONS} {filter}"),
                file.path().to_str().expect("a path"),
            ],
        )
        .await;

        let expected: Vec<Value> = serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter()
            .map(|it| it.expect("JSON"))
            .collect();
        assert_eq!(expected.len(), DOCUMENTS, "{}", peers::printed(&output));

        for (text, expected) in texts.iter().zip(expected) {
            let answer = send(
                gateway.main(),
                &format!("POST /{number}"),
                &[JSON, SAYS_JSON],
                text,
            )
            .await;
            assert_eq!(answer.json(), expected, "{edits}: {text}");
            assert!(filter != "." || answer.text() == *text, "{text}");
        }
    }
}
