//! The admin API's types for what has become of the requests of one listener, provider, route or
//! service.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::AddAssign};
use strum::{EnumString, IntoStaticStr, VariantArray};

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
    EnumString,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum SubjectKind {
    Listener,
    Provider,
    #[default]
    Route,
    Service,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OutcomeCounts {
    pub served: u64,
    /// Requests that were not served, possibly through the caller's fault.
    pub refused: u64,
    /// Requests that were not served through the fault of a node or a service.
    pub failed: u64,
}

/// The numbers by which the health of a subject is judged. Those of several nodes can be added up.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SubjectOutcomes {
    pub kind: SubjectKind,
    pub name: String,
    /// The requests of the last 30 seconds.
    pub recent: OutcomeCounts,
    /// Those recent refusals whose path begins like one that was served.
    pub refused_at_known_paths: u64,
    /// The failures since the last success, however old they are.
    pub failed_in_a_row: u64,
    pub interruption: Interruption,
    /// The most frequent reasons, with their weights.
    pub failure_reasons: BTreeMap<String, u64>,
    pub refusal_reasons: BTreeMap<String, u64>,
    /// How long ago the last request ended.
    pub quiet_s: u64,
    /// How long ago the failures or the interruption began.
    pub for_s: u64,
    /// The last change at the node before that.
    pub change: Option<String>,
}

/// The time since the successes of a subject have stopped while requests went on. All zero if they
/// have not.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Interruption {
    pub seconds: f64,
    pub unserved: u64,
    /// How many requests would have been served in this time, and how many would not, at the
    /// earlier rates.
    pub usually_served: f64,
    pub usually_unserved: f64,
    /// The number of successes that the earlier rates rest on.
    pub served_before: f64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OutcomeHistory {
    /// The last 60 minutes, the current one last. A node has only the time since its start.
    pub minutes: Vec<OutcomeCounts>,
    /// The number of whole minutes from 1970 to the current one.
    pub current_minute: u64,
    pub silent: Vec<SilentMember>,
}

impl SubjectKind {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl OutcomeCounts {
    pub fn all(self) -> u64 {
        self.served + self.refused + self.failed
    }
}

impl AddAssign for OutcomeCounts {
    fn add_assign(&mut self, other: Self) {
        self.served += other.served;
        self.refused += other.refused;
        self.failed += other.failed;
    }
}

impl AddAssign for SubjectOutcomes {
    fn add_assign(&mut self, other: Self) {
        self.recent += other.recent;
        self.refused_at_known_paths += other.refused_at_known_paths;
        self.failed_in_a_row += other.failed_in_a_row;
        self.quiet_s = self.quiet_s.min(other.quiet_s);

        let (sum, more) = (&mut self.interruption, other.interruption);
        sum.seconds = sum.seconds.max(more.seconds);
        sum.unserved += more.unserved;
        sum.usually_served += more.usually_served;
        sum.usually_unserved += more.usually_unserved;
        sum.served_before += more.served_before;

        for (sums, more) in [
            (&mut self.failure_reasons, other.failure_reasons),
            (&mut self.refusal_reasons, other.refusal_reasons),
        ] {
            for (reason, weight) in more {
                *sums.entry(reason).or_default() += weight;
            }
        }

        if other.for_s > self.for_s {
            (self.for_s, self.change) = (other.for_s, other.change);
        }
    }
}
