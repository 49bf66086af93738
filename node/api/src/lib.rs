//! The admin API's request and response types. Each type is shared by its handler and the CLI
//! commands.
//!
//! The OpenAPI document is derived from these types, so their comments are its descriptions.
//! CLI commands and cluster members also read replies from the previous release, so a field that
//! is new in a reply needs `#[serde(default)]`. A released field is never removed.

pub mod actors;
pub mod auth;
pub mod bans;
pub mod cache;
pub mod certificates;
pub mod clients;
pub mod configuration;
pub mod console;
pub mod documents;
pub mod events;
pub mod impact_report;
pub mod incidents;
pub mod keyring;
pub mod limits;
pub mod log;
pub mod members;
pub mod mirror_report;
pub mod mirrors;
mod no_answer;
pub mod outcomes;
pub mod problems;
pub mod queues;
pub mod requests;
pub mod traffic;
pub mod upstreams;
pub mod usage;

pub use no_answer::NoAnswer;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A list that is not split into pages.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct List<T> {
    pub items: Vec<T>,
}

/// One page of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The `cursor` of the next page; null on the last one.
    pub next: Option<String>,
    /// The number of items on all pages, for lists that can be searched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<usize>,
}

/// A member that has not answered.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SilentMember {
    pub name: String,
    #[schemars(with = "String")]
    pub why: NoAnswer,
}

/// The responses of the cluster members to the same admin API request.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}ByMember")]
pub struct ByMember<T> {
    /// Each member's response, by the member's name.
    pub members: BTreeMap<String, T>,
    #[serde(default)]
    pub silent: Vec<SilentMember>,
}

/// An error, as RFC 9457 describes it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Problem")]
pub struct ErrorReply {
    pub r#type: String,
    pub status: u16,
    /// The error code, which `shoal error CODE` explains.
    pub code: String,
    pub title: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    pub request_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
    /// With E9058: whether the trial has failed because of refusals that were not predicted, and
    /// that the operator can accept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unexpected_refusals: Option<bool>,
    /// The errors and warnings of a draft configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<DraftProblem>,
}

/// An error or a warning about a draft of the configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DraftProblem {
    /// `error` or `warning`.
    pub severity: String,
    pub code: String,
    pub message: String,
    /// How to correct the problem.
    pub help: Option<String>,
    /// The configuration document with the problem. Null if the problem's location is not in such a
    /// document.
    pub document: Option<String>,
    /// The path of the file with the problem, within its configuration document.
    pub file: Option<String>,
    /// The line of the problem. Lines and columns count from 1.
    pub line: u32,
    pub column: u32,
    /// The problem as `shoal check` prints it.
    pub text: String,
}
