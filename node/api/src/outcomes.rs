//! The admin API's types for what has become of the requests of one listener, provider, route or
//! service.

use super::SilentMember;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, ops::AddAssign};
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
pub struct OutcomeCounts {
    pub served: u64,
    /// Requests that were not served, possibly through the caller's fault.
    pub refused: u64,
    /// Requests that were not served through the fault of a node or a service.
    pub failed: u64,
}

/// The numbers by which the health of a subject is judged. Those of several nodes can be added up.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SubjectOutcomes {
    pub kind: SubjectKind,
    pub name: String,
    /// The requests of the last 30 seconds.
    pub recent: OutcomeCounts,
    /// Those recent refusals whose path begins like one that was served.
    pub refused_at_known_paths: u64,
    /// The failures since the last success, however old they are.
    pub failed_in_a_row: u64,
    /// How many readings of the last 30 seconds, about five seconds apart, have found new failures.
    pub failing_readings: u64,
    pub interruption: Interruption,
    /// The most frequent reasons, with their weights.
    pub failure_reasons: BTreeMap<String, u64>,
    pub refusal_reasons: BTreeMap<String, u64>,
    /// How long ago the last request ended.
    pub quiet_s: u64,
    /// How long ago the failures or the interruption began.
    pub for_s: u64,
    /// `possible_cause` as text.
    pub change: Option<String>,
    /// The last change at the node that could have caused them.
    pub possible_cause: Option<Change>,
    /// `failure_reasons` and `refusal_reasons` as fields.
    pub failures: Vec<WeightedReason>,
    pub refusals: Vec<WeightedReason>,
    pub shift: Shift,
    /// How long ago the last request was served, if one was.
    pub served_s_ago: Option<u64>,
}

/// Why requests were not served.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Reason {
    /// The status that the callers have got.
    pub status: Option<u16>,
    /// shoal's error code, if the response was its own.
    pub code: Option<String>,
    pub text: String,
    /// The service, provider or limit that has failed or refused the requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The setting whose value has decided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setting: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WeightedReason {
    pub reason: Reason,
    /// Grows with the number of requests. Recent ones weigh more.
    pub weight: u64,
    /// The parts of the weight at some of the endpoints.
    pub endpoints: BTreeMap<String, u64>,
}

/// The time since a subject has begun to refuse more requests than it used to. All zero if it has
/// not.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Shift {
    pub seconds: f64,
    pub served: u64,
    /// How many requests would have been served in this time at the earlier rate.
    pub usually_served: f64,
    /// The refusals that the earlier rate does not explain.
    pub more_refused: f64,
    /// Whether `usually_served` includes the requests that other routes or listeners have lost.
    pub has_moved_traffic: bool,
}

/// A change of the configuration, of a certificate or of the cluster's secrets.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Change {
    /// `reloaded`, `applied`, `renewed`, `issued` or `keyring_changed`.
    pub what: String,
    pub at: String,
    /// How long before the trouble it was made.
    pub before_s: u64,
    /// The document that was changed, if it was one.
    pub document: Option<String>,
    pub revision: Option<String>,
    pub text: String,
    /// The first of the routes, services and the like that it has removed.
    pub removed: Vec<String>,
}

/// The recent requests of several subjects of one kind.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OutcomeHistories {
    /// By name. Subjects without a request in these minutes are left out.
    pub items: BTreeMap<String, RecentOutcomes>,
    /// The number of whole minutes from 1970 to the current one.
    pub current_minute: u64,
    pub silent: Vec<SilentMember>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RecentOutcomes {
    /// The oldest first, and the current minute last.
    pub minutes: Vec<OutcomeCounts>,
    /// The rates of the last 30 seconds.
    pub per_second: OutcomeRates,
}

#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct OutcomeRates {
    pub served: f64,
    pub refused: f64,
    pub failed: f64,
}

/// The time since the successes of a subject have stopped while requests went on. All zero if they
/// have not.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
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
        self.failing_readings = self.failing_readings.max(other.failing_readings);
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

        add_reasons(&mut self.failures, other.failures);
        add_reasons(&mut self.refusals, other.refusals);
        self.shift += other.shift;
        self.served_s_ago = self
            .served_s_ago
            .into_iter()
            .chain(other.served_s_ago)
            .min();

        if other.for_s > self.for_s {
            self.for_s = other.for_s;
            self.change = other.change;
            self.possible_cause = other.possible_cause;
        }
    }
}

fn add_reasons(sums: &mut Vec<WeightedReason>, more: Vec<WeightedReason>) {
    for weighted in more {
        let Some(sum) = sums.iter_mut().find(|sum| sum.reason == weighted.reason) else {
            sums.push(weighted);
            continue;
        };

        sum.weight += weighted.weight;
        for (endpoint, weight) in weighted.endpoints {
            *sum.endpoints.entry(endpoint).or_default() += weight;
        }
    }
}

impl AddAssign for Shift {
    fn add_assign(&mut self, other: Self) {
        self.seconds = self.seconds.max(other.seconds);
        self.served += other.served;
        self.usually_served += other.usually_served;
        self.more_refused += other.more_refused;
        self.has_moved_traffic |= other.has_moved_traffic;
    }
}

impl AddAssign for OutcomeRates {
    fn add_assign(&mut self, other: Self) {
        self.served += other.served;
        self.refused += other.refused;
        self.failed += other.failed;
    }
}

impl Reason {
    pub fn from_text(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }
}

impl WeightedReason {
    /// Returns the reason with the most weight.
    pub fn leading(all: &[Self]) -> Option<&Self> {
        all.iter().max_by_key(|weighted| weighted.weight)
    }

    /// Returns the endpoint that has nearly all the weight, if one has.
    pub fn main_endpoint(&self) -> Option<&str> {
        let (endpoint, weight) = self.endpoints.iter().max_by_key(|(_, weight)| **weight)?;
        (weight * 10 >= self.weight * 9).then_some(endpoint)
    }

    /// Says at which endpoint this has happened.
    pub fn place(&self) -> Option<String> {
        match self.main_endpoint() {
            Some(endpoint) => Some(format!("at endpoint {endpoint}")),
            None if self.endpoints.is_empty() => None,
            None => Some("at several endpoints".into()),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let (Some(status), Some(code)) = (self.status, &self.code) {
            write!(f, "{status}, {code} ")?;
        }
        f.write_str(&self.text)
    }
}

impl fmt::Display for WeightedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place() {
            Some(place) => write!(f, "{} ({place})", self.reason),
            None => self.reason.fmt(f),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {:.220}", self.at, self.text)?;
        if !self.removed.is_empty() {
            write!(f, "; removed {}", self.removed.join(", "))?;
        }
        Ok(())
    }
}
