//! Builds the list and watch requests for a collection of Kubernetes objects, and decides when a
//! watch may be resumed.
//!
//! A watch can start at the resource version of a new list, or resume at the last version that the
//! previous watch reported. Resuming avoids a list request, but an API server that was restored
//! from a backup accepts a version that it has not reached yet, and sends no events until it
//! reaches that version. A restore ends open watches, possibly without an error. So a watch is
//! resumed only if it has run for its full duration; otherwise the collection is listed again. The
//! small collections of a single Service are listed before every watch.
//!
//! Each module that uses these requests has its own retry loop, because the consequence of a
//! failure differs: the node is not ready, the list of pods may be stale, or a Service has to be
//! polled.

use super::ApiError;
use config::percent;
use serde_json::Value;
use std::time::Duration;

/// A watch without any event for this long is opened again: its connection may be dead. The API
/// server sends a bookmark every minute.
pub const SILENCE_MAX: Duration = Duration::from_secs(90);

/// A Kubernetes watch that has lasted this long counts as stable, and resets the backoff between
/// attempts.
pub const STABLE: Duration = Duration::from_secs(5);

/// How much earlier than requested a watch may end because the clock of the API server runs faster
/// than ours.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// Whether a Kubernetes watch that has ended without an error may be resumed without listing the
/// objects again. That is so if it has `lasted` as long as `requested`, within `CLOCK_TOLERANCE`.
pub fn may_resume(lasted: Duration, requested: Duration) -> bool {
    lasted + CLOCK_TOLERANCE >= requested
}

/// The Kubernetes objects that a list or a watch is about.
pub struct Collection {
    pub path: String,
    /// The query parameter that selects some of the objects at `path`, such as `labelSelector=…`.
    pub selector: Option<String>,
    /// Whether the objects come without their content.
    pub only_metadata: bool,
}

impl Collection {
    /// Returns the path and query for one page of a Kubernetes list request. `next` is the previous
    /// page's `continue` token, and `None` for the first page.
    pub fn page_target(&self, limit: usize, next: Option<&str>) -> String {
        match next {
            Some(token) => self.target(&format!(
                "limit={limit}&continue={}",
                percent::encode(token)
            )),
            None => self.target(&format!("limit={limit}")),
        }
    }

    /// Returns the path and query of a watch for the changes since `version`, which the API server
    /// ends after `duration`.
    pub(super) fn watch_target(&self, version: &str, duration: Duration) -> String {
        let seconds = duration.as_secs();
        self.target(&format!(
            "watch=1&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={}",
            percent::encode(version)
        ))
    }

    fn target(&self, query: &str) -> String {
        match &self.selector {
            Some(selector) => format!("{}?{selector}&{query}", self.path),
            None => format!("{}?{query}", self.path),
        }
    }
}

/// One page of a list.
pub struct ListPage {
    pub items: Vec<Value>,
    /// The resource version of the whole list, at which a watch can begin.
    pub version: String,
    /// The token that asks for the next page. `None` on the last page.
    pub next: Option<String>,
}

impl ListPage {
    /// Reads the response to a list request. A response that is not a list is an error, so that it
    /// never counts as an empty list.
    pub fn read(mut page: Value) -> Result<Self, ApiError> {
        let invalid = || ApiError::Invalid("list is missing `resourceVersion` or `items`".into());
        let items = match page.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            Some(Value::Null) => Vec::new(),
            _ => return Err(invalid()),
        };

        let version = page["metadata"]["resourceVersion"]
            .as_str()
            .ok_or_else(invalid)?
            .into();
        let next = page["metadata"]["continue"]
            .as_str()
            .filter(|token| !token.is_empty())
            .map(String::from);

        Ok(Self {
            items,
            version,
            next,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_watch_that_has_run_its_full_time_is_resumed() {
        let resumes = |millis| may_resume(Duration::from_millis(millis), Duration::from_secs(75));
        assert_eq!(
            [6_000, 73_000, 74_990, 75_020].map(resumes),
            [false, false, true, true]
        );
    }

    #[test]
    fn only_a_response_with_items_and_a_version_is_a_list() {
        let metadata = json!({ "resourceVersion": "7", "continue": "" });
        let page =
            ListPage::read(json!({ "metadata": metadata, "items": null })).expect("an empty list");
        assert_eq!(
            (page.items.len(), &*page.version, page.next),
            (0, "7", None)
        );

        for other in [
            json!({ "metadata": metadata }),
            json!({ "metadata": metadata, "items": "a" }),
            json!({ "items": [] }),
            json!([]),
        ] {
            assert!(ListPage::read(other.clone()).is_err(), "{other}");
        }
    }
}
