//! One replicated record, and how two versions of it are merged.

use crate::hybrid_clock::Hlc;
use aws_lc_rs::digest;
use bytes::Bytes;
use hex::FromHex;
use prost::Message;
use proto::records;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Identifies a record on all nodes. It is random or the hash of a name, so that ids are spread
/// evenly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId(pub [u8; 16]);

/// The type of a replicated record, such as an API key or an audit entry. Unknown kinds of later
/// releases are stored and passed on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RecordKind(pub u32);

/// The number of the field group in an API key's record that holds its hash and owner, as JSON.
pub const API_KEY_PROOF_GROUP: u32 = 1;

/// The `env` of operators' tokens.
pub const OPERATOR_ENV: &str = "admin";

/// The number of the field group that holds the scopes and expiry of a key that shoal has generated,
/// as JSON.
pub const API_KEY_TERMS_GROUP: u32 = 2;

/// The number of the field group that holds what its file says about an imported key.
pub const FILE_TERMS_GROUP: u32 = 3;

/// The number of the field group that holds what operators have decided about an imported key.
pub const OPERATOR_TERMS_GROUP: u32 = 4;

/// The number of the field group that ties an imported key to its disabled client.
pub const HOLD_GROUP: u32 = 5;

impl RecordKind {
    pub const CLIENT: Self = Self(1);
    pub const API_KEY: Self = Self(2);
    /// The kind of an audit record, which logs an action of an operator.
    pub const AUDIT: Self = Self(3);
    /// A key that signs the tokens of this cluster.
    pub const SIGNING_KEY: Self = Self(4);
    /// A token of this cluster that was revoked before it expired.
    pub const REVOKED_TOKEN: Self = Self(5);
    /// The kind of replicated record that holds one node's latest change to one configuration
    /// document.
    pub const DOCUMENT: Self = Self(6);
    /// The kind of replicated record that holds an account with an ACME CA, or the certificate of
    /// one host name.
    pub const ACME: Self = Self(7);
    /// A node's latest report on the messages in its queues.
    pub const BACKLOG: Self = Self(8);
    /// An imported API key that no import may bring back, although it has no record of its own.
    pub const WITHDRAWN_KEY: Self = Self(9);
    /// A secret with which API keys are hashed, encrypted with a pepper.
    pub const LOOKUP_KEY: Self = Self(10);

    /// How long replicated records of this kind are kept if they are not deleted; `None` means for
    /// ever.
    pub(super) fn lasts(self) -> Option<Duration> {
        let days = match self {
            Self::AUDIT => 90,
            // A key signs for 30 days, and its last tokens end a day later.
            Self::SIGNING_KEY => 60,
            // No token is valid for longer than a day, and a wrong clock may remove a record four
            // days early.
            Self::REVOKED_TOKEN => 6,
            _ => return None,
        };

        Some(Duration::from_secs(days * 24 * 60 * 60))
    }
}

/// A replicated record. Nodes that receive different changes hold the same record once they have
/// exchanged them, because [`Record::merge`] does not depend on the order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    pub id: RecordId,
    pub kind: RecordKind,
    /// The field groups of the replicated record, which are changed independently, by number. Of
    /// two changes to a group the later one counts.
    pub groups: BTreeMap<u32, RecordGroup>,
    /// The record's tombstone, if it was ended (deleted). It is permanent once it is set, whatever
    /// other changes there are.
    pub end: Option<RecordEnd>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordGroup {
    pub stamp: Hlc,
    /// The node that wrote this version of a replicated record's field group.
    pub origin: Arc<str>,
    /// The operator who requested the change.
    pub author: Arc<str>,
    /// The timestamps of the field group's earlier versions that this one replaced, newest first,
    /// at most eight.
    pub before: Vec<Hlc>,
    pub content: Bytes,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordEnd {
    pub stamp: Hlc,
    pub origin: Arc<str>,
    pub author: Arc<str>,
}

/// An edit of a replicated record that was overwritten by a concurrent edit, whose author did not
/// know of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostEdit {
    pub id: RecordId,
    pub kind: RecordKind,
    pub number: u32,
    pub group: RecordGroup,
}

/// How many timestamps of replaced versions each field group of a record keeps, to detect
/// concurrent edits.
pub(super) const BEFORE_MAX: usize = 8;

impl RecordId {
    /// Derives the id of a named record from its kind and its name.
    pub fn from_name(kind: RecordKind, name: &[u8]) -> Self {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(&kind.0.to_le_bytes());
        context.update(name);
        Self(
            *context
                .finish()
                .as_ref()
                .first_chunk()
                .expect("SHA-256 has 32 bytes"),
        )
    }

    pub fn parse(text: &str) -> Option<Self> {
        FromHex::from_hex(text).ok().map(Self)
    }
}

impl RecordGroup {
    /// The order that decides between two edits of a replicated record: whether the edit replaced
    /// an earlier one, then the timestamp, then any property that all nodes see alike. Creating a
    /// client a second time, without knowledge of the first, therefore does not undo changes made
    /// to the first one.
    fn rank(&self) -> (bool, Hlc, &Arc<str>, &Bytes, &Arc<str>, &[Hlc]) {
        (
            !self.before.is_empty(),
            self.stamp,
            &self.origin,
            &self.content,
            &self.author,
            &self.before,
        )
    }

    /// Whether this version would win over `other` by more than a tie-break.
    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        (!self.before.is_empty(), self.stamp) > (!other.before.is_empty(), other.stamp)
    }

    /// Whether this version of a record's field group was written with knowledge of `other`, so
    /// that the two are not concurrent. A version older than all in a full `before` list counts as
    /// known.
    fn has_seen(&self, other: &Self) -> bool {
        let forgotten = self.before.len() == BEFORE_MAX
            && self.before.last().is_some_and(|last| other.stamp < *last);
        self.before.contains(&other.stamp) || forgotten
    }

    /// Returns the next version of this field group of a replicated record, with new content and a
    /// later timestamp.
    pub fn followed_by(
        &self,
        content: Bytes,
        origin: Arc<str>,
        author: Arc<str>,
        wall: SystemTime,
    ) -> Self {
        let before = std::iter::once(self.stamp)
            .chain(self.before.iter().copied())
            .take(BEFORE_MAX)
            .collect();
        Self {
            stamp: Hlc::after(Some(self.stamp), wall),
            origin,
            author,
            before,
            content,
        }
    }
}

impl Record {
    pub fn content(&self, group: u32) -> Option<&Bytes> {
        self.groups.get(&group).map(|group| &group.content)
    }

    /// Gives an existing group new content, stamped `at` or right after its present version. Nodes
    /// that make the same change get the same record, and a later change on another node wins.
    pub fn amend(&mut self, number: u32, content: Bytes, at: SystemTime) {
        if let Some(group) = self.groups.get_mut(&number) {
            *group = group.followed_by(content, group.origin.clone(), group.author.clone(), at);
        }
    }

    /// Returns the timestamp of the latest change to this replicated record.
    pub fn stamp(&self) -> Hlc {
        self.groups
            .values()
            .map(|group| group.stamp)
            .chain(self.end.as_ref().map(|end| end.stamp))
            .max()
            .unwrap_or_default()
    }

    /// Returns when an API key expires or retires. `None` also if its terms cannot be read, because
    /// a later release may have written them.
    pub(crate) fn expires(&self) -> Option<SystemTime> {
        #[derive(Deserialize)]
        struct Ends {
            expires: Option<u64>,
            retires: Option<u64>,
        }

        let Ends { expires, retires } = serde_json::from_slice(&self.terms()?.content).ok()?;
        UNIX_EPOCH.checked_add(Duration::from_millis(
            expires.into_iter().chain(retires).min()?,
        ))
    }

    /// The group with an API key's expiry.
    pub(super) fn terms(&self) -> Option<&RecordGroup> {
        let of_file = self.groups.get(&FILE_TERMS_GROUP);
        of_file.or_else(|| self.groups.get(&API_KEY_TERMS_GROUP))
    }

    /// Whether this is an imported key that the next import would not restore as it is.
    pub(super) fn is_lasting(&self) -> bool {
        #[derive(Deserialize)]
        struct FileTerms {
            #[serde(default)]
            is_kept: bool,
        }

        #[derive(Deserialize)]
        struct Hold {
            owner: Option<String>,
        }

        let (RecordKind::API_KEY, Some(file)) = (self.kind, self.content(FILE_TERMS_GROUP)) else {
            return false;
        };

        self.end.is_some()
            || self
                .content(OPERATOR_TERMS_GROUP)
                .is_some_and(|terms| *terms != "{}")
            || self.content(HOLD_GROUP).is_some_and(|hold| {
                serde_json::from_slice(hold).is_ok_and(|hold: Hold| hold.owner.is_some())
            })
            || serde_json::from_slice(file).is_ok_and(|file: FileTerms| file.is_kept)
    }

    /// Whether this API key is an operator's token.
    pub(super) fn is_of_operator(&self) -> bool {
        let proof = self
            .content(API_KEY_PROOF_GROUP)
            .and_then(|content| serde_json::from_slice::<serde_json::Value>(content).ok());
        proof.is_some_and(|proof| proof["env"] == OPERATOR_ENV)
    }

    /// Returns the merged record, and the edits that were replaced by concurrent ones.
    pub fn merge(&self, other: &Self) -> (Self, Vec<LostEdit>) {
        let mut joined = self.clone();
        let mut lost = Vec::new();
        for (number, theirs) in &other.groups {
            let Some(ours) = joined.groups.get_mut(number) else {
                joined.groups.insert(*number, theirs.clone());
                continue;
            };

            if ours == theirs {
                continue;
            }

            let loser = if theirs.rank() > ours.rank() {
                std::mem::replace(ours, theirs.clone())
            } else {
                theirs.clone()
            };

            if !ours.has_seen(&loser) && ours.content != loser.content {
                lost.push(LostEdit {
                    id: self.id,
                    kind: self.kind,
                    number: *number,
                    group: loser,
                });
            }
        }

        joined.end = match (joined.end.take(), &other.end) {
            // Of two ends the first one counts.
            (Some(ours), Some(theirs)) => Some(ours.min(theirs.clone())),
            (ours, theirs) => ours.or_else(|| theirs.clone()),
        };

        (joined, lost)
    }

    /// A hash of the replicated record's state. For a deleted record it only covers the tombstone,
    /// because the content may be removed at any time.
    pub(super) fn version(&self) -> u128 {
        let mut context = digest::Context::new(&digest::SHA256);
        let mut text = |bytes: &[u8]| {
            context.update(&(bytes.len() as u64).to_le_bytes());
            context.update(bytes);
        };

        text(&self.id.0);
        text(&self.kind.0.to_le_bytes());
        match &self.end {
            Some(end) => {
                text(&end.stamp.to_bits().to_le_bytes());
                text(end.origin.as_bytes());
                text(end.author.as_bytes());
            }
            None => {
                for (number, group) in &self.groups {
                    text(&number.to_le_bytes());
                    text(&group.stamp.to_bits().to_le_bytes());
                    text(group.origin.as_bytes());
                    text(&group.content);
                }
            }
        }

        u128::from_le_bytes(
            *context
                .finish()
                .as_ref()
                .first_chunk()
                .expect("SHA-256 has 32 bytes"),
        )
    }

    pub fn encode(&self) -> Bytes {
        let bits = |stamps: &[Hlc]| stamps.iter().map(|stamp| stamp.to_bits()).collect();
        let group = |(number, group): (&u32, &RecordGroup)| proto::Group {
            number: *number,
            stamp: group.stamp.to_bits(),
            origin: group.origin.to_string(),
            author: group.author.to_string(),
            before: bits(&group.before),
            content: group.content.clone(),
        };

        let end = |end: &RecordEnd| proto::End {
            stamp: end.stamp.to_bits(),
            origin: end.origin.to_string(),
            author: end.author.to_string(),
        };

        let written = proto::Record {
            id: Bytes::copy_from_slice(&self.id.0),
            kind: self.kind.0,
            groups: self.groups.iter().map(group).collect(),
            end: self.end.as_ref().map(end),
        };
        written.encode_to_vec().into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        records::read(bytes).ok().and_then(Self::from_proto)
    }

    /// Converts a record from its wire format. Returns `None` if the record is not valid.
    pub(super) fn from_proto(written: proto::Record) -> Option<Self> {
        let id = RecordId(written.id.as_ref().try_into().ok()?);
        let mut groups = BTreeMap::new();
        for proto::Group {
            number,
            stamp,
            origin,
            author,
            before,
            content,
        } in written.groups
        {
            let before: Vec<Hlc> = before.into_iter().map(Hlc::from_bits).collect();
            let falling = before.iter().is_sorted_by(|newer, older| newer > older);
            if before.len() > BEFORE_MAX
                || !falling
                || before.first().is_some_and(|last| last.to_bits() >= stamp)
            {
                return None;
            }

            let group = RecordGroup {
                stamp: Hlc::from_bits(stamp),
                origin: origin.into(),
                author: author.into(),
                before,
                content,
            };
            if groups.insert(number, group).is_some() {
                return None;
            }
        }

        let end = written.end.map(|end| RecordEnd {
            stamp: Hlc::from_bits(end.stamp),
            origin: end.origin.into(),
            author: end.author.into(),
        });

        (!groups.is_empty() || end.is_some()).then_some(Self {
            id,
            kind: RecordKind(written.kind),
            groups,
            end,
        })
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
