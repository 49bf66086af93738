//! `overload` of a service and `importance` of a route.

use super::{
    reader::{ConfigReader, ConfigValue, TomlNode},
    section::section,
    value::SpannedMap,
    value_schema::ValueSchema,
};
use config::{Importance, LimitMode, OverloadPolicy, RouteImportance, problem::codes};
use std::time::Duration;
use toml::de::DeValue;

section! {
    /// Load shedding, which protects a service from more requests than it can handle in time.
    OverloadTable {
        /// Whether load shedding is enforced. `shadow` only counts the requests that would be
        /// refused.
        mode: LimitMode = "enforce",
        /// Acceptable mean time to the response headers; below it, no request is shed. Default:
        /// twice the service's latency under light load, which each node must learn first. Set it
        /// if all nodes may start during a traffic spike.
        latency: Duration,
    }
}

section! {
    /// Importance by the caller's plan.
    ImportanceTable {
        /// Importance of requests from callers that have no plan, or whose plan is not listed in
        /// `plans`.
        default: Importance = "normal",
        /// Importance of requests by the caller's plan, as in
        /// `{ gold = "critical", free = "low" }`.
        plans: SpannedMap<Importance> = {},
    }
}

/// The value of a service's `overload` key, which turns on load shedding: `true`, `false` (`None`),
/// or a table of settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverloadChoice(pub(crate) Option<OverloadPolicy>);

impl ConfigValue for OverloadChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ValueSchema::Boolean, OverloadTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Boolean(is_on) => Some(Self(is_on.then_some(OverloadPolicy {
                mode: LimitMode::Enforce,
                latency: None,
            }))),
            DeValue::Table(_) => {
                let table = OverloadTable::read(node, r)?;
                Some(Self(Some(OverloadPolicy {
                    mode: table.mode.value,
                    latency: table.latency.map(|latency| latency.value),
                })))
            }
            DeValue::String(_) => {
                let help = "use overload = true, overload = { mode = \"shadow\" } or overload = { \
                            latency = \"150ms\" }";
                r.problems
                    .error(
                        codes::WRONG_TYPE,
                        node.at,
                        "`overload` must be true, false or a table, not a string",
                    )
                    .help(help);
                None
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// The value of an `importance` key, the priority under overload: `background`, `low`, `normal` or
/// `critical`, or a table by plan.
#[derive(Clone, Debug)]
pub(crate) struct ImportanceChoice(pub(crate) RouteImportance);

impl ConfigValue for ImportanceChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![Importance::schema(), ImportanceTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(_) => Importance::read(node, r).map(|default| {
                Self(RouteImportance {
                    default,
                    ..RouteImportance::default()
                })
            }),
            DeValue::Table(_) => {
                let table = ImportanceTable::read(node, r)?;
                let plans = table
                    .plans
                    .0
                    .iter()
                    .map(|(plan, importance)| (plan.value.clone(), importance.value))
                    .collect();
                Some(Self(RouteImportance {
                    default: table.default.value,
                    plans,
                }))
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}
