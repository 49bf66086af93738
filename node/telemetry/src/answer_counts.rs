//! A node's response counts, by route. When one node serves a configuration change first, as a
//! canary, these counts are compared between nodes.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response counts since the node's start, by route id, for routes with at least one response.
/// The id "" stands for requests without a route. Health probes and scrapes are not counted.
pub type AnswerCounts = BTreeMap<String, RouteAnswers>;

/// The numbers of a route's responses by status, whether shoal or the endpoint made them.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteAnswers {
    pub total: u64,
    /// The number of responses with status 401 or 403.
    pub refused: u64,
    /// The number of responses with status 404.
    pub not_found: u64,
    /// The number of responses with status 429.
    pub limited: u64,
    /// The number of responses with any other status from 400 to 498.
    pub invalid: u64,
    /// The number of responses with status 500 or above.
    pub failed: u64,
}

/// Adds the increase of each route's response counts from `before` to `now` to `sum`.
pub fn add_growth(sum: &mut AnswerCounts, before: &AnswerCounts, now: &AnswerCounts) {
    for (route, now) in now {
        let before = before.get(route).copied().unwrap_or_default();
        let sum = sum.entry(route.clone()).or_default();
        sum.total += now.total.saturating_sub(before.total);
        sum.refused += now.refused.saturating_sub(before.refused);
        sum.not_found += now.not_found.saturating_sub(before.not_found);
        sum.limited += now.limited.saturating_sub(before.limited);
        sum.invalid += now.invalid.saturating_sub(before.invalid);
        sum.failed += now.failed.saturating_sub(before.failed);
    }
}

impl RouteAnswers {
    pub fn has_errors(&self) -> bool {
        self.refused + self.not_found + self.limited + self.invalid + self.failed > 0
    }

    pub fn add(&mut self, status: u16, count: u64) {
        self.total += count;
        match status {
            401 | 403 => self.refused += count,
            404 => self.not_found += count,
            429 => self.limited += count,
            400..=498 => self.invalid += count,
            500.. => self.failed += count,
            _ => {}
        }
    }
}
