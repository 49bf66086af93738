//! Tracks the results of this node's recent OAuth token requests, to decide whether to report a
//! login provider's problem to operators.

use std::time::{Duration, Instant};

/// How long the issuer's refusal of the client credentials is reported if no further token request
/// is made.
const REFUSAL_KEPT: Duration = Duration::from_secs(60 * 60);
const OUTAGE_KEPT: Duration = Duration::from_secs(5 * 60);

/// How many refreshes in a row have to fail to count as an outage.
const FAILURES_MIN: u32 = 3;

#[derive(Default)]
pub struct TokenHealth {
    /// When and why the token issuer last refused shoal's OAuth client credentials.
    client_refusal: Option<(Instant, String)>,
    last_failure: Option<(Instant, String)>,
    failures: u32,
}

impl TokenHealth {
    pub(super) fn client_refused(&mut self, why: &str, now: Instant) {
        self.client_refusal = Some((now, first_line(why)));
    }

    pub(super) fn got_tokens(&mut self) {
        self.client_refusal = None;
    }

    pub(super) fn refresh_failed(&mut self, why: &str, now: Instant) {
        self.last_failure = Some((now, first_line(why)));
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn refresh_answered(&mut self) {
        self.failures = 0;
    }

    /// Returns why the token issuer has refused shoal's OAuth client credentials, if it has done so
    /// within `REFUSAL_KEPT`.
    pub fn client_refusal(&self, now: Instant) -> Option<&str> {
        self.client_refusal
            .as_ref()
            .filter(|(at, _)| now < *at + REFUSAL_KEPT)
            .map(|(_, why)| why.as_str())
    }

    /// Returns why OAuth token refreshes keep failing. `None` if they do not, or if the issuer
    /// refuses shoal's client credentials, which is reported separately.
    pub fn outage(&self, now: Instant) -> Option<&str> {
        let (at, why) = self.last_failure.as_ref()?;
        (self.failures >= FAILURES_MIN
            && now < *at + OUTAGE_KEPT
            && self.client_refusal(now).is_none())
        .then_some(why)
    }
}

/// Returns the first line of an error, shortened. Entra ID adds lines with ids that differ in each
/// answer.
fn first_line(text: &str) -> String {
    text.lines()
        .next()
        .unwrap_or_default()
        .chars()
        .take(400)
        .collect()
}
