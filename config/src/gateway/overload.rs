//! The load shedding settings: when a service counts as overloaded, and which requests are refused
//! first.

use super::serialize_duration_or_none;
use crate::LimitMode;
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use strum::{EnumCount, IntoStaticStr, VariantArray};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct OverloadPolicy {
    pub mode: LimitMode,
    /// The acceptable mean time to the response headers. Up to this latency, the service never
    /// counts as overloaded.
    #[serde(serialize_with = "serialize_duration_or_none")]
    pub latency: Option<Duration>,
}

/// The importance of a request under overload. The variants are ordered from the least important,
/// which is refused first.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    Serialize,
    EnumCount,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Importance {
    Background,
    Low,
    #[default]
    Normal,
    Critical,
}

impl Importance {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// How important the requests of a route are.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct RouteImportance {
    /// The importance of requests under overload, for callers that have no plan or one that is not
    /// in `plans`.
    pub default: Importance,
    pub plans: BTreeMap<Arc<str>, Importance>,
}

impl RouteImportance {
    pub fn for_plan(&self, plan: Option<&str>) -> Importance {
        plan.and_then(|plan| self.plans.get(plan))
            .copied()
            .unwrap_or(self.default)
    }
}
