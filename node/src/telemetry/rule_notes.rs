//! What the operator's rules have said about a request, for its line in the access log.

use config::{Expression, SourceLocation};
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct RuleNotes {
    /// The condition that has refused the request, or else the first expression that has failed.
    pub condition: Option<Arc<Expression>>,
    pub condition_error: Option<String>,
}

impl RuleNotes {
    /// The log has only the place of a condition, because its text may have values that not all readers of the log should see.
    pub(crate) fn condition_place(&self) -> Option<String> {
        self.condition.as_ref().map(|condition| short_place(&condition.place))
    }

    pub(crate) fn has_error(&self) -> bool {
        self.condition_error.is_some()
    }

    /// The fields of the log, by their names.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = [("condition", self.condition_place()), ("condition_error", self.condition_error.clone())];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

/// Such as `shop.toml:7`.
pub(crate) fn short_place(place: &SourceLocation) -> String {
    format!("{}:{}", place.file.file_name().unwrap_or(place.file.as_os_str()).to_string_lossy(), place.line)
}
