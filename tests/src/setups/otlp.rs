//! The set-up of the tests in `otlp`.

use serde_json::Value;

/// A log that is off, and traces to this address.
pub fn traces_to(endpoint: &str, keys: &str) -> String {
    format!(
        "[telemetry]\naccess_log = {{ to = \"off\", headers = [\"accept-encoding\"] }}\n\
         [telemetry.otlp]\nendpoint = \"{endpoint}\"\n{keys}\n"
    )
}

pub fn spans_named<'a>(spans: &'a [Value], from: &str, name: &str) -> Vec<&'a Value> {
    spans
        .iter()
        .filter(|span| span["from"] == from && span["name"] == name)
        .collect()
}
