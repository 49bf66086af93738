//! Validates each admin API response in an end-to-end test against the OpenAPI document. Only nodes
//! of the current build are checked.

use crate::Answer;
use jsonschema::Validator;
use serde_json::{Value, json};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, LazyLock, Mutex},
};

thread_local! {
    /// The admin addresses of the current test's nodes, except those of earlier releases. Each test
    /// has its own thread.
    static LISTENERS: RefCell<Vec<SocketAddr>> = const { RefCell::new(Vec::new()) };
}

static DOCUMENT: LazyLock<Value> = LazyLock::new(|| as_json_schema(admin::openapi_document()));

/// The compiled validators, by the location of their schema in the OpenAPI document.
static VALIDATORS: Mutex<BTreeMap<String, Arc<Validator>>> = Mutex::new(BTreeMap::new());

pub(crate) fn watch(running: &node::RunningNode) {
    LISTENERS.with_borrow_mut(|all| all.extend(running.admin_address()));
}

/// Panics if the answer does not fit the schema of its operation and status.
pub(crate) fn check(address: SocketAddr, request: &[u8], answer: &Answer) {
    if !LISTENERS.with_borrow(|all| all.contains(&address)) {
        return;
    }

    let line = String::from_utf8_lossy(
        request
            .split(|byte| *byte == b'\r')
            .next()
            .unwrap_or_default(),
    );
    let [method, target, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
        return;
    };

    let (Some(operation), Ok(reply)) = (
        operation(method, target),
        serde_json::from_slice::<Value>(&answer.body),
    ) else {
        return;
    };

    let response = if answer.status >= 400 {
        &DOCUMENT["components"]["responses"]["problem"]
    } else {
        &operation["responses"][answer.status.to_string()]
    };

    let schema =
        &response["content"][answer.fields.get("content-type").unwrap_or_default()]["schema"];
    assert!(
        schema.is_object(),
        "{line}: the document has no schema for a reply with status {}",
        answer.status
    );

    let validator = validator(schema);
    let faults: Vec<String> = validator
        .iter_errors(&reply)
        .map(|fault| format!("{}: {fault}", fault.instance_path()))
        .collect();
    assert!(
        faults.is_empty(),
        "{line}: the reply does not fit its schema: {faults:#?}"
    );
}

/// Finds the OpenAPI operation for a request. If several paths match, the one with the fewest
/// parameters wins.
fn operation(method: &str, target: &str) -> Option<&'static Value> {
    let segments: Vec<&str> = target.split('?').next()?.split('/').collect();
    let matches = |template: &str| {
        template.split('/').count() == segments.len()
            && template
                .split('/')
                .zip(&segments)
                .all(|(part, segment)| part.starts_with('{') || part == *segment)
    };

    let pages = DOCUMENT["paths"]
        .as_object()?
        .iter()
        .filter(|(template, _)| matches(template));
    let (template, page) = pages.min_by_key(|(template, _)| template.matches('{').count())?;

    // The health pages are text with any status.
    page.get(method.to_lowercase())
        .filter(|_| template.starts_with("/v1/"))
}

fn validator(schema: &Value) -> Arc<Validator> {
    let mut all = VALIDATORS.lock().expect("no test panics in here");
    let make = || {
        let whole = json!({
            "allOf": [schema],
            "components": { "schemas": DOCUMENT["components"]["schemas"] },
        });
        Arc::new(jsonschema::draft7::new(&whole).expect("the document has valid schemas"))
    };

    all.entry(schema.to_string()).or_insert_with(make).clone()
}

/// Converts OpenAPI 3.0 schemas to JSON Schema, which has the type `null` instead of `nullable`.
fn as_json_schema(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(as_json_schema).collect(),
        Value::Object(mut members) => {
            let is_nullable = members.get("nullable") == Some(&Value::Bool(true))
                && members.remove("nullable").is_some();
            let schema = members
                .into_iter()
                .map(|(name, member)| (name, as_json_schema(member)))
                .collect();

            if is_nullable {
                json!({ "anyOf": [{ "type": "null" }, Value::Object(schema)] })
            } else {
                Value::Object(schema)
            }
        }
        other => other,
    }
}
