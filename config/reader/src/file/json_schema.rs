//! The JSON Schema (2020-12) of configuration files. Editors use it to complete and check them.

use super::{
    Root,
    manual::join_doc_lines,
    reader::ConfigValue,
    value_schema::{KeySchema, TableSchema, ValueSchema},
    variables::{VariableTable, takes_variable},
};
use serde_json::{Map, Value, json};

/// Returns the schema that `shoal config schema` prints.
pub fn json_schema() -> Value {
    let mut schema = schema_of(&Root::schema());
    let root = schema
        .as_object_mut()
        .expect("the schema of a table is an object");
    root.insert(
        "$schema".to_string(),
        json!("https://json-schema.org/draft/2020-12/schema"),
    );

    root.insert("title".to_string(), json!("shoal configuration"));
    root.insert(
        "$defs".to_string(),
        json!({ "variable": schema_of(&VariableTable::schema()) }),
    );

    schema
}

/// The schema of a key or of an entry, which may come from the environment.
fn value_or_variable(schema: &ValueSchema) -> Value {
    if takes_variable(schema) {
        json!({ "anyOf": [schema_of(schema), { "$ref": "#/$defs/variable" }] })
    } else {
        schema_of(schema)
    }
}

fn schema_of(schema: &ValueSchema) -> Value {
    match schema {
        ValueSchema::Text(text) => {
            let mut schema = json!({ "type": "string", "examples": [text.example] });
            if let Some(pattern) = text.pattern {
                schema["pattern"] = json!(pattern);
            }
            schema
        }
        ValueSchema::Keywords(words) => json!({ "enum": words }),
        ValueSchema::Anything => json!({}),
        ValueSchema::Boolean => json!({ "type": "boolean" }),
        ValueSchema::Whole { min, max: i64::MAX } => json!({ "type": "integer", "minimum": min }),
        ValueSchema::Whole { min, max } => {
            json!({ "type": "integer", "minimum": min, "maximum": max })
        }
        ValueSchema::Size { .. } => {
            json!({
                "type": "string",
                "examples": ["64KiB"],
                "pattern": "^[0-9]+ ?(B|KiB|MiB|GiB|KB|MB|GB)$",
            })
        }
        ValueSchema::Number { min, max } => {
            json!({ "type": "number", "minimum": min, "maximum": max })
        }
        ValueSchema::List(items) => json!({ "type": "array", "items": value_or_variable(items) }),
        ValueSchema::Map(items) => {
            json!({ "type": "object", "additionalProperties": value_or_variable(items) })
        }
        ValueSchema::Table(table) => table_schema(table),
        ValueSchema::Any(schemas) => {
            json!({ "anyOf": schemas.iter().map(schema_of).collect::<Vec<_>>() })
        }
    }
}

fn table_schema(table: &TableSchema) -> Value {
    let keys = (table.keys)();
    let required: Vec<&str> = keys
        .iter()
        .filter(|key| key.required)
        .map(|key| key.name)
        .collect();

    let properties: Map<String, Value> = keys
        .iter()
        .map(|key| (key.name.to_string(), key_schema(key)))
        .collect();
    let mut schema = json!({
        "type": "object",
        "description": join_doc_lines(table.doc),
        "properties": properties,
        "additionalProperties": false,
    });

    if !required.is_empty() {
        schema["required"] = json!(required);
    }

    schema
}

fn key_schema(key: &KeySchema) -> Value {
    let mut schema = value_or_variable(&key.schema);
    schema["description"] = json!(join_doc_lines(key.doc));
    if let Some(default) = key.default.and_then(toml_to_json) {
        schema["default"] = default;
    }
    schema
}

/// Converts a default from TOML to JSON.
fn toml_to_json(default: &str) -> Option<Value> {
    let table: toml::Table = toml::from_str(&format!("default = {default}")).ok()?;
    serde_json::to_value(&table["default"]).ok()
}
