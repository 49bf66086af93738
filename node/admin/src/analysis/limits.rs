//! Describes the settings of a limit for operators.

use config::Limit;
use serde::Serialize;
use serde_json::json;

/// What a limit lets pass, as in `10/s` or `3 at once`.
pub(crate) fn allowance(limit: &Limit) -> String {
    match (limit.fixed_verdict(), limit.concurrent, limit.quota) {
        (Some(verdict), ..) => verdict.allows().to_string(),
        (_, Some(slots), _) => format!("{slots} at once"),
        (.., Some(quota)) => quota.to_string(),
        _ => limit.rate.to_string(),
    }
}

/// Returns an enum value of a setting as it is written in a configuration file, such as `shadow`.
pub(crate) fn setting_word(choice: impl Serialize) -> String {
    json!(choice).as_str().unwrap_or_default().to_string()
}
