//! Serializes durations and headers for the JSON description of a configuration. The
//! configuration's revision is a hash of that output.

use crate::format_duration;
use http::{HeaderName, HeaderValue};
use serde::Serializer;
use std::time::Duration;

pub(super) fn serialize_duration<S: Serializer>(
    duration: &Duration,
    s: S,
) -> Result<S::Ok, S::Error> {
    s.serialize_str(&format_duration(*duration))
}

pub(super) fn serialize_duration_or_none<S: Serializer>(
    duration: &Option<Duration>,
    s: S,
) -> Result<S::Ok, S::Error> {
    s.serialize_str(&duration.map_or("none".to_string(), format_duration))
}

pub(super) fn serialize_duration_or_forever<S: Serializer>(
    duration: &Option<Duration>,
    s: S,
) -> Result<S::Ok, S::Error> {
    s.serialize_str(&duration.map_or("forever".to_string(), format_duration))
}

pub(super) fn header_name<S: Serializer>(name: &HeaderName, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(name.as_str())
}

pub(super) fn header_names<S: Serializer>(names: &[HeaderName], s: S) -> Result<S::Ok, S::Error> {
    s.collect_seq(names.iter().map(HeaderName::as_str))
}

pub(super) fn header_value<S: Serializer>(value: &HeaderValue, s: S) -> Result<S::Ok, S::Error> {
    s.collect_str(&String::from_utf8_lossy(value.as_bytes()))
}
