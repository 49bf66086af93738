//! The messages about usage statistics that cluster members exchange. A request has at most 12 KiB,
//! and a reply at most 4 MiB.

use crate::{blocks::FileVersion, file_name::Resolution};
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct UsageQuestion {
    #[prost(oneof = "Question", tags = "1, 2, 3, 4, 5, 6, 7")]
    pub(super) question: Option<Question>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Question {
    #[prost(message, tag = "1")]
    Offer(Offer),
    #[prost(message, tag = "2")]
    Fetch(Fetch),
    #[prost(message, tag = "3")]
    List(List),
    #[prost(message, tag = "4")]
    Scan(Scan),
    #[prost(message, tag = "5")]
    KeyUses(ChangePosition),
    /// Announces that the named member is about to leave, so that its last uses of API keys and its
    /// list of usage files are fetched now.
    #[prost(string, tag = "6")]
    Leaving(String),
    #[prost(message, tag = "7")]
    Catalog(ChangePosition),
}

/// Offers a member the usage files of which it should keep copies. The member fetches those that it
/// lacks.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Offer {
    #[prost(string, tag = "1")]
    pub(super) from: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) files: Vec<OfferedFile>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct OfferedFile {
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    #[prost(enumeration = "Resolution", tag = "2")]
    pub(super) resolution: i32,
    #[prost(uint64, tag = "3")]
    pub(super) begins: u64,
    #[prost(uint64, tag = "4")]
    pub(super) version: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct OfferReply {
    /// The version that the member has of each offered usage file, 0 if none, or
    /// [`OfferReply::DECLINED`].
    #[prost(uint64, repeated, tag = "1")]
    pub(super) versions: Vec<u64>,
}

impl OfferReply {
    /// The version number with which a member declines to keep a copy of an offered usage file,
    /// because the file has expired or is older than files that the member has removed.
    pub(super) const DECLINED: u64 = u64::MAX;
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Fetch {
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    /// The version of the usage file that the asking member has already. Only what follows it is
    /// sent.
    #[prost(uint64, tag = "2")]
    pub(super) after: u64,
    /// How many bytes of the usage file the asking member has already received beyond the version
    /// that it has.
    #[prost(uint64, tag = "3")]
    pub(super) received: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Piece {
    /// The name of the requested usage file. Empty if there is no such file.
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// The number of the usage file's first (base) version, which compaction changes. Fetched
    /// chunks fit together only while it stays the same.
    #[prost(uint64, tag = "2")]
    pub(super) base: u64,
    #[prost(bytes, tag = "3")]
    pub(super) bytes: Vec<u8>,
    #[prost(bool, tag = "4")]
    pub(super) is_last: bool,
}

/// Asks a member which usage files it has for a time span, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct List {
    #[prost(enumeration = "Resolution", tag = "1")]
    pub(super) resolution: i32,
    #[prost(uint64, tag = "2")]
    pub(super) from: u64,
    #[prost(uint64, tag = "3")]
    pub(super) until: u64,
    /// Whether the reply may lack the latest usage counts. Otherwise the member first stores what
    /// it has counted until now.
    #[prost(bool, tag = "4")]
    pub(super) may_lag: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListReply {
    #[prost(message, repeated, tag = "1")]
    pub(super) files: Vec<ListedFile>,
    /// The member has removed its usage files that begin before this time, in seconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(super) dropped_before: u64,
    /// Why the member cannot read its usage directory.
    #[prost(string, optional, tag = "3")]
    pub(super) unopened: Option<String>,
    /// The time by the member's clock.
    #[prost(uint64, tag = "4")]
    pub(super) now: u64,
    /// The parts of the requested time span for which the member knows that usage counts may be
    /// missing, each as JSON.
    #[prost(string, repeated, tag = "5")]
    pub(super) doubts: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListedFile {
    #[prost(fixed64, tag = "1")]
    pub(super) id: u64,
    #[prost(string, tag = "2")]
    pub(super) node: String,
    #[prost(uint64, tag = "3")]
    pub(super) begins: u64,
    #[prost(message, required, tag = "4")]
    pub(super) version: FileVersion,
    /// Whether the member is still writing new counts to the usage file.
    #[prost(bool, tag = "5")]
    pub(super) is_open: bool,
    #[prost(bool, tag = "6")]
    pub(super) is_damaged: bool,
}

/// Asks a member to add up the rows of some usage files, grouped by dimensions such as client or
/// route, in the order of the groups' keys.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Scan {
    #[prost(fixed64, repeated, tag = "1")]
    pub(super) files: Vec<u64>,
    #[prost(uint32, tag = "2")]
    pub(super) table: u32,
    #[prost(string, optional, tag = "3")]
    pub(super) client: Option<String>,
    /// The only route whose usage is added up, named with or without its API version.
    #[prost(string, optional, tag = "4")]
    pub(super) route: Option<String>,
    /// What the usage rows are grouped by: one bit for each `Dimension`.
    #[prost(uint32, tag = "5")]
    pub(super) by: u32,
    #[prost(uint64, tag = "6")]
    pub(super) from: u64,
    #[prost(uint64, tag = "7")]
    pub(super) until: u64,
    /// The cursor for a page of a usage report: only rows of sums with a greater key are returned.
    #[prost(bytes, tag = "8")]
    pub(super) after: Vec<u8>,
    #[prost(uint32, tag = "9")]
    pub(super) groups_max: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ScanReply {
    /// The compressed rows of usage sums, one for each group, such as a client or a route.
    #[prost(bytes, tag = "1")]
    pub(super) rows: Vec<u8>,
    /// The key of the last group in this page of usage sums. `None` if no groups follow.
    #[prost(bytes, optional, tag = "2")]
    pub(super) ends_at: Option<Vec<u8>>,
    /// The ids of usage files that are gone or damaged. What could be read of them is in the sums.
    #[prost(fixed64, repeated, tag = "3")]
    pub(super) unreadable: Vec<u64>,
}

/// A cursor that says how far one member has read another member's numbered changes. The changes
/// are those of the list of usage files, or of the times at which API keys were last used.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct ChangePosition {
    /// Identifies one start of the member's process. The sequence numbers of its changes to a
    /// replicated map begin again with each start.
    #[prost(fixed64, tag = "1")]
    pub(super) run: u64,
    #[prost(uint64, tag = "2")]
    pub(super) change: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ChangedValues {
    /// The changed entries of a replicated map, such as the last uses of API keys, one after the
    /// other: each is a key of twelve bytes and its value in four bytes.
    #[prost(bytes, tag = "1")]
    pub(super) entries: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(super) position: ChangePosition,
    #[prost(bool, tag = "3")]
    pub(super) has_more: bool,
    /// The member's usage history as JSON: since when it knows of all usage files, and when counts
    /// may be missing. This field and `now` are set only in a reply with the list of usage files
    /// (the catalog).
    #[prost(string, tag = "4")]
    pub(super) history: String,
    #[prost(uint64, tag = "5")]
    pub(super) now: u64,
}
