use super::*;
use serde_json::json;

/// Checks a body that passes the schema `before` against the schema `after`. Returns the
/// violations, or else the new rules that cannot be decided.
fn judged(before: &Value, after: &Value, body: &Value) -> String {
    let shape = from_json(body, 7);
    let [before, after] =
        [before, after].map(|schema| Schema::parse(&schema.to_string()).fit(&shape, 7));
    assert_eq!(before.faults, []);

    let new = after
        .open
        .iter()
        .filter(|rule| !before.open.iter().any(|met| rule.follows_from(met)));

    if after.faults.is_empty() {
        new.map(|rule| format!("{} {}", rule.path, rule.keyword))
            .collect()
    } else {
        format!("{:?}", after.faults)
    }
}

#[test]
fn only_rules_on_values_that_have_become_stricter_are_not_judged() {
    let field = |rules: Value| json!({ "properties": { "a": rules } });
    let before = field(json!({ "enum": ["x", "y"], "maxLength": 5, "pattern": "x" }));
    for (rules, expected) in [
        (
            json!({ "enum": ["y", "x", "z"], "maxLength": 6, "pattern": "x", "minimum": 3 }),
            "",
        ),
        (json!({ "enum": ["x"] }), "a enum"),
        (json!({ "maxLength": 4 }), "a maxLength"),
        (json!({ "enum": [1, 2] }), r#"[Type("a", "a string")]"#),
    ] {
        assert_eq!(
            judged(&before, &field(rules), &json!({ "a": "x" })),
            expected
        );
    }
}

#[test]
fn a_change_behind_a_reference_is_seen_and_a_new_name_of_a_definition_is_none() {
    let schema = |name: &str, most: u8| {
        json!({
            "patternProperties": { "^a": { "$ref": format!("#/$defs/{name}") } },
            "$defs": { name: { "maximum": most } },
        })
    };

    assert_eq!(
        judged(&schema("0", 1), &schema("1", 1), &json!({ "a": 1 })),
        ""
    );
    assert_eq!(
        judged(&schema("0", 1), &schema("0", 0), &json!({ "a": 1 })),
        " patternProperties"
    );
}

#[test]
fn an_alternative_that_a_value_chooses_is_not_judged_where_its_result_may_have_changed() {
    let schema = |then: Value| {
        json!({
            "if": { "properties": { "kind": { "const": "cat" } } },
            "then": then,
        })
    };

    let before = schema(json!({ "required": ["name"] }));
    let body = json!({ "kind": "cat", "name": "x" });
    assert_eq!(
        judged(
            &before,
            &schema(json!({ "required": ["name"], "properties": { "age": false } })),
            &body
        ),
        ""
    );

    assert_eq!(
        judged(
            &before,
            &schema(json!({ "required": ["name", "age"] })),
            &body
        ),
        " an alternative"
    );
}

#[test]
fn a_schema_that_never_ends_is_not_judged() {
    let endless = json!({ "allOf": [{ "$ref": "#" }, { "$ref": "#" }] });
    assert_eq!(judged(&json!({}), &endless, &json!(1)), " the schema");
}
