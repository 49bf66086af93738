//! The name of a usage file, the period that the file covers, and how long it is kept.

use std::{fmt, sync::Arc};
use strum::{EnumString, IntoStaticStr, VariantArray};

pub(super) const MINUTE: u64 = 60;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;

/// The extension of usage files, which names their format. A release leaves files with another
/// extension alone.
const ENDING: &str = ".v1";

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    prost::Enumeration,
    EnumString,
    IntoStaticStr,
    VariantArray,
)]
#[repr(i32)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Resolution {
    Day = 0,
    Hour = 1,
    /// The resolution with usage counts for each minute. They are only by route, and in one file
    /// for each hour.
    Minute = 2,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FileName {
    /// The usage file's random id, which is the same for all its copies.
    pub(super) id: u64,
    pub(super) resolution: Resolution,
    /// The beginning of the day or hour that the usage file covers, in seconds since 1970.
    pub(super) begins: u64,
    /// The node whose counts the usage file holds.
    pub(super) node: Arc<str>,
}

impl Resolution {
    pub(super) fn as_str(self) -> &'static str {
        self.into()
    }

    /// The length of the time span that one usage count covers at this resolution, in seconds.
    pub(super) fn step(self) -> u64 {
        match self {
            Self::Day => DAY,
            Self::Hour => HOUR,
            Self::Minute => MINUTE,
        }
    }

    /// The length of the time span that one usage file covers at this resolution, in seconds.
    pub(super) fn span(self) -> u64 {
        self.step().max(HOUR)
    }

    /// Returns the start time of the usage file that covers `time`, in seconds since 1970.
    pub(super) fn file_at(self, time: u64) -> u64 {
        time - time % self.span()
    }

    /// Returns the start time of the oldest usage file that is still retained at this resolution,
    /// in seconds since 1970.
    pub(super) fn kept_since(self, now: u64) -> u64 {
        let retention = match self {
            Self::Day => 400 * DAY,
            Self::Hour => 7 * DAY,
            Self::Minute => DAY,
        };
        self.file_at(now.saturating_sub(retention))
    }
}

impl FileName {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_suffix(ENDING)?.splitn(4, '-');
        let resolution = parts.next()?.parse().ok()?;
        let (begins, id) = (
            parts.next()?.parse().ok()?,
            u64::from_str_radix(parts.next()?, 16).ok()?,
        );

        let node = parts.next().filter(|node| is_node_name(node))?.into();
        Some(Self {
            id,
            resolution,
            begins,
            node,
        })
        .filter(|name| name.begins < 1 << 37 && name.to_string() == text)
    }

    pub(super) fn ends(&self) -> u64 {
        self.begins + self.resolution.span()
    }
}

/// Whether a node's name is safe to use in a file name.
pub(super) fn is_node_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{:016x}-{}{ENDING}",
            self.resolution.as_str(),
            self.begins,
            self.id,
            self.node
        )
    }
}
