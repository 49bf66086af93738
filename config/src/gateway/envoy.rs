//! The settings that select which of Envoy's rate limit descriptors a limit matches, and how it
//! counts them.

use crate::{Limit, LimitName, QuotaWindow};
use serde::Serialize;
use std::{fmt, sync::Arc};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EnvoyMatch {
    pub domain: Arc<str>,
    /// The entries that an Envoy descriptor must have to match the limit. Never empty.
    pub descriptor: Vec<DescriptorEntry>,
    pub verdict: Option<FixedVerdict>,
    pub replaces: Vec<LimitName>,
    /// Whether the hits of an Envoy rate limit descriptor report usage that has already happened.
    pub reported: bool,
    /// Whether the limit matches only Envoy descriptors that carry a rate limit override equal to
    /// this limit's rate.
    pub by_override: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct DescriptorEntry {
    pub key: Arc<str>,
    /// The value that the entry must have, in which `*` stands for any characters. `None` matches
    /// any value.
    pub value: Option<Arc<str>>,
    /// Whether each value of this descriptor entry is counted in a rate limit bucket of its own.
    pub is_counted: bool,
    /// Whether operators see the values of this descriptor entry in reports, instead of a hash.
    pub is_shown: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FixedVerdict {
    Allow,
    Deny,
}

/// The spans of time in which Envoy states limits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EnvoyUnit {
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Year,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct EnvoyRate {
    pub count: u32,
    pub unit: EnvoyUnit,
}

impl EnvoyMatch {
    /// Returns the Envoy descriptor entries whose values form the key of a rate limit bucket.
    pub fn counted(&self) -> impl Iterator<Item = &DescriptorEntry> {
        self.descriptor.iter().filter(|entry| entry.is_counted)
    }
}

impl fmt::Display for DescriptorEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{}={value}", self.key),
            None => f.write_str(&self.key),
        }
    }
}

impl FixedVerdict {
    /// Returns what a limit that always allows or always denies admits, `everything` or `nothing`.
    /// The word is shown in place of a rate.
    pub fn allows(self) -> &'static str {
        match self {
            Self::Allow => "everything",
            Self::Deny => "nothing",
        }
    }
}

impl EnvoyRate {
    /// Converts a limit into Envoy's requests per unit. A rate uses the shortest unit that is not
    /// shorter than its own period: `5/10s` is 30 a minute.
    pub fn from_limit(limit: &Limit) -> Self {
        use EnvoyUnit::{Day, Hour, Minute, Month, Second, Week, Year};
        const DAY: u128 = 86_400;
        const UNITS: [(EnvoyUnit, u128); 7] = [
            (Second, 1),
            (Minute, 60),
            (Hour, 3_600),
            (Day, DAY),
            (Week, 7 * DAY),
            (Month, 30 * DAY),
            (Year, 365 * DAY),
        ];

        let (count, unit) = match limit
            .quota
            .map(|quota| (u128::from(quota.count), quota.window))
        {
            Some((count, QuotaWindow::Minute)) => (count, Minute),
            Some((count, QuotaWindow::Hour)) => (count, Hour),
            Some((count, QuotaWindow::Day)) => (count, Day),
            Some((count, QuotaWindow::Week)) => (count, Week),
            Some((count, QuotaWindow::Month)) => (count, Month),
            None => {
                let millis = limit.rate.per.as_millis().max(1);
                let (unit, seconds) = UNITS
                    .into_iter()
                    .find(|(_, seconds)| seconds * 1_000 >= millis)
                    .unwrap_or(UNITS[6]);
                (
                    u128::from(limit.rate.count) * seconds * 1_000 / millis,
                    unit,
                )
            }
        };

        Self {
            count: u32::try_from(count).unwrap_or(u32::MAX),
            unit,
        }
    }
}
