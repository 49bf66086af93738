//! Decides from the dry run of a change whether a pipeline has to stop.

use super::text::{items, word};
use crate::cli::{CliError, Exit, error};
use serde_json::Value;

/// What `--expect` takes for a document that must not exist yet.
pub(super) const NO_REVISION: &str = "none";

#[derive(Default, Clone, Copy)]
pub(super) struct Guards<'a> {
    /// The revision that the document has to be at.
    pub(super) expected: Option<&'a str>,
    pub(super) stops_if_harmful: bool,
    /// Members without whose requests the impact may be judged.
    pub(super) skipped: &'a [String],
}

impl Guards<'_> {
    /// A draft that is served already passes, so that a pipeline can run again.
    pub(super) fn check(self, draft: &Value) -> Result<(), CliError> {
        if draft["same"] == true {
            return Ok(());
        }
        let name = word(&draft["document"]);
        let served = draft["previous"].as_str().filter(|_| draft["exists"] == true);
        if let Some(expected) = self.expected.filter(|expected| *expected != served.unwrap_or(NO_REVISION)) {
            return Err(outdated(&name, served, expected));
        }
        let Some(why) = self.harm(&draft["impact"]).filter(|_| self.stops_if_harmful) else { return Ok(()) };
        let help = Some("read the impact with `shoal diff --impact`; if it is intended, apply without --stop-if-harmful".into());
        Err(CliError { exit: Exit::Failed, code: error::HARMFUL, message: format!("{name} was not changed: {why}"), help })
    }

    fn harm(self, impact: &Value) -> Option<String> {
        let report = &impact["report"];
        let harmful = items(&report["findings"]).iter().filter(|finding| finding["kind"] == "refused" || finding["kind"] == "loses_route");
        let count: u64 = harmful.filter_map(|finding| finding["requests"]["sampled"].as_u64()).sum();
        let missing = items(&impact["missing"]).iter().map(|member| word(&member["name"])).find(|name| !self.skipped.contains(name));
        if count > 0 {
            Some(format!("{count} of the sampled requests would be newly refused or lose their route"))
        } else if report.is_null() || impact["judged"] == false || report["nodes_without_sample"].as_u64().is_some_and(|nodes| nodes > 0) {
            Some("its impact cannot be judged".into())
        } else {
            missing.map(|name| format!("its impact on the requests of {name} is not known; --skip {name} goes on without them"))
        }
    }
}

pub(super) fn outdated(name: &str, served: Option<&str>, expected: &str) -> CliError {
    let message = format!("{name} was not changed: it is at revision {}, and {expected} was expected", served.unwrap_or(NO_REVISION));
    let help = Some(format!("`shoal history {name}` says who has changed it, and `shoal config get {name}` shows what is served"));
    CliError { exit: Exit::Failed, code: error::OUTDATED, message, help }
}
