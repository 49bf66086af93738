//! The settings of external processors: services run by the operator that inspect requests, and may
//! refuse or change them.

use crate::{LimitMode, Route, SourceLocation};
use serde::Serialize;
use std::{sync::Arc, time::Duration};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ProcessorConfig {
    pub name: Arc<str>,
    pub service: Arc<str>,
    pub protocol: ProcessorProtocol,
    pub request: ShownPart,
    pub response: ShownPart,
    /// The timeout for each response of the processor.
    #[serde(serialize_with = "super::serialize_duration")]
    pub timeout: Duration,
    /// The longest timeout that the processor may ask for in place of `timeout`. Zero if it may not
    /// ask.
    #[serde(
        serialize_with = "super::serialize_duration",
        skip_serializing_if = "Duration::is_zero"
    )]
    pub timeout_max: Duration,
    pub failure: ProcessorFailure,
    pub mode: LimitMode,
    pub place: SourceLocation,
}

#[derive(Clone, Debug)]
pub struct ProcessorWithRoute {
    pub config: Arc<ProcessorConfig>,
    /// The internal route to the processor's service. No request of a caller matches it.
    pub route: Arc<Route>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessorProtocol {
    Http,
    ExtProc,
}

/// Which part of a request or response is sent to an external processor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShownPart {
    None,
    Head,
    /// The external processor gets the body as well as the HTTP head.
    Body,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProcessorFailure {
    Refuse,
    Pass,
}

impl ProcessorConfig {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }

    pub fn is_shadow(&self) -> bool {
        self.mode == LimitMode::Shadow
    }
}
