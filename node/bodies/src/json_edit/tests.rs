use super::*;
use config::{BodyStep, JsonSetValue, OsSource};
use std::path::Path;

const RULES: EditRules = EditRules {
    is_protobuf: false,
    is_error: false,
    size_max: 1 << 20,
};

fn edited(edits: &str, text: &str, rules: EditRules) -> Result<String, JsonError> {
    let file = format!(
        "service.a.endpoints = ['http://a']\n[[route]]\nmatch = '/'\nservice = 'a'\n\
         request.json = {{ {edits} }}"
    );
    let loaded = config_reader::load_text(Path::new("a.toml"), &file, &OsSource::default());
    let gateway = loaded
        .gateway
        .unwrap_or_else(|| panic!("{:?}", loaded.problems));
    let Some(BodyStep::Json(edits)) = gateway
        .routes
        .iter()
        .find_map(|route| route.request.body.first())
    else {
        panic!("no edits")
    };

    let fixed = |value: &JsonSetValue| {
        if let JsonSetValue::Fixed(json) = value {
            Some(json.to_string())
        } else {
            None
        }
    };

    apply(
        edits,
        &edits
            .set
            .iter()
            .map(|(_, value)| fixed(value))
            .collect::<Vec<_>>(),
        text,
        rules,
    )
    .map(Cow::into_owned)
}

/// Checks that applying `edits` to the JSON `text` gives `expected`. The strings use `'` in place
/// of `"`.
#[track_caller]
fn check(edits: &str, text: &str, expected: &str) {
    assert_eq!(
        edited(edits, &text.replace('\'', "\""), RULES),
        Ok(expected.replace('\'', "\""))
    );
}

#[test]
fn what_is_not_touched_stays_byte_for_byte() {
    let text = "\u{feff}{\r\n  'z': 12345678901234567890123, 'a' : [ ],\n  'x': 1,\n  'e': \
                '\\u00e4\\/', 'f': 1.10E+2, 'o': {}\n}\n";
    check("remove = 'nothing', rename = { no = 'z' }", text, text);
    check("remove = 'x'", text, &text.replace(",\n  'x': 1", ""));
    check("remove = 'a'", "{ 'a': 1, 'b': 2 }", "{ 'b': 2 }");
    check("remove = ['a', 'b']", "{'a':1,'b':2}", "{}");
    check(
        "set = { c = 3, a = 0 }",
        "{\n 'a': 1,\n 'b': 2\n}",
        "{\n 'a': 0,\n 'b': 2,'c':3\n}",
    );
}

#[test]
fn a_removed_field_is_removed_however_it_is_spelled_and_nested() {
    check(
        "remove = 'task'",
        "{'Task':1,'\\u0074ask':2,'taſ\u{212a}':3,'task\\u0000x':4,'tasks':5}",
        "{'tasks':5}",
    );
    check(
        "remove = 'user.key'",
        "[{'USER':[[{'key':1,'a':2}]]},3,null]",
        "[{'USER':[[{'a':2}]]},3,null]",
    );
    check(
        "remove = 'items[].key'",
        "{'items':{'0':{'key':1},'2':{'key':1},'key':1}}",
        "{'items':{'0':{},'2':{}}}",
    );
    check(
        "remove = '**.key'",
        "{'key':1,'a':[{'b':{'key':{'key':2}}}]}",
        "{'a':[{'b':{}}]}",
    );
    check(
        "remove = 'a.*.key'",
        "{'a':{'x':{'key':1},'key':2}}",
        "{'a':{'x':{},'key':2}}",
    );
    check(r"remove = 'a\.b'", "{'a.b':1,'a':{'b':2}}", "{'a':{'b':2}}");
}

#[test]
fn keep_leaves_nothing_that_it_does_not_name() {
    let edits = "keep = ['id', 'items[].name']";
    check(
        edits,
        "{'ID':0,'id':{'a':[]},'items':[{'name':1,'b':2},'text',null,{}],'c':3}",
        "{'id':{'a':[]},'items':[{'name':1},null,{}]}",
    );
    check(edits, "{'items':'secret'}", "{}");
    check(edits, "'secret'", "null");
    check("keep = []", "{'a':1}", "{}");
}

#[test]
fn a_caller_cannot_keep_its_own_value_where_one_is_set() {
    check(
        "set = { user = 'me' }",
        "{'User':'x','user':'y','USER':'z'}",
        "{'user':'me'}",
    );
    check(
        "set.a.b = 1",
        "{'a':'x','A':{'B':2}}",
        "{'a':{'b':1},'A':{'b':1}}",
    );
    check(
        "set = { 'items[].a.b' = true }",
        "[{'items':[{'a':null},1]},{}]",
        "[{'items':[{'a':{'b':true}},1]},{}]",
    );
    check(
        "set = { user = '{client}', none = '{null}' }",
        "{'user':'x'}",
        "{'none':null}",
    );
}

#[test]
fn a_field_is_renamed_in_its_place_or_moved() {
    check(
        "rename = { 'l[].a' = 'b' }",
        "{'l':[{'B':0,'a' : 1,'c':2},{'b':3}]}",
        "{'l':[{'b' : 1,'c':2},{'b':3}]}",
    );
    check("rename = { id = 'ID' }", "{'id':1}", "{'ID':1}");
    check(
        "rename = { 'u.id' = '.id', city = 'to.city' }",
        "{'u':{'id':1.0},'city':[ ]}",
        "{'u':{},'id':1.0,'to':{'city':[ ]}}",
    );
    check("rename = { a = 'a.a' }", "{'a':1}", "{'a':{'a':1}}");
}

#[test]
fn an_error_is_not_wrapped_and_need_not_have_what_is_unwrapped() {
    let (edits, error) = (
        "unwrap = 'a.b', remove = 'key', wrap = 'c.d'",
        EditRules {
            is_error: true,
            ..RULES
        },
    );
    check(edits, "{'a':{'b':[{'key':1}]},'e':0}", "{'c':{'d':[{}]}}");

    assert_eq!(
        edited(edits, r#"{"key":1,"why":2}"#, RULES),
        Err(JsonError::Missing)
    );
    assert_eq!(
        edited(edits, r#"{"key":1,"a":{"b":null}}"#, error).as_deref(),
        Ok(r#"{"a":{"b":null}}"#)
    );
    assert_eq!(
        edited(edits, r#"{"a":{"b":{"key":1}}}"#, error).as_deref(),
        Ok("{}")
    );
}

#[test]
fn every_edit_refuses_a_text_that_is_malformed_or_has_its_field_twice() {
    for edits in [
        "remove = 'a'",
        "keep = 'a'",
        "rename = { a = 'b' }",
        "set = { a = 1 }",
        "unwrap = 'a'",
    ] {
        assert_eq!(
            edited(edits, r#"{"a":1,"a":2}"#, RULES),
            Err(JsonError::Duplicate(7)),
            "{edits}"
        );
    }

    for edits in [
        "remove = 'a'",
        "keep = 'a'",
        "rename = { a = 'b' }",
        "set = { a = 1 }",
        "unwrap = 'a'",
        "wrap = 'a'",
    ] {
        for text in [
            r#"{"a":1}{"a":2}"#,
            r#"{"a":1,"b":[1,]}"#,
            r#"{"a":1,/**/"b":2}"#,
            r#"{"a":1"#,
            "{'a':1}",
            " ",
        ] {
            assert!(
                matches!(edited(edits, text, RULES), Err(JsonError::Malformed(_))),
                "{edits}: {text}"
            );
        }
    }

    assert_eq!(
        edited("remove = '**.a'", &"[{\"b\":".repeat(100_000), RULES),
        Err(JsonError::TooDeep)
    );
    assert_eq!(
        edited(
            "set.a = 1",
            "[{},{},{}]",
            EditRules {
                size_max: 16,
                ..RULES
            }
        ),
        Err(JsonError::TooLarge)
    );
}

#[test]
fn both_names_of_a_field_of_protobuf_are_one() {
    let (text, rules) = (
        r#"{"unitPrice":1,"order_id":2,"x":3}"#,
        EditRules {
            is_protobuf: true,
            ..RULES
        },
    );
    assert_eq!(
        edited(
            "keep = ['unit_price', 'orderId'], remove = 'unit_price'",
            text,
            rules
        )
        .as_deref(),
        Ok(r#"{"order_id":2}"#)
    );
    assert_eq!(
        edited("remove = 'unit_price'", text, RULES).as_deref(),
        Ok(text)
    );
}
