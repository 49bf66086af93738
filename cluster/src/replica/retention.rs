//! Decides when replicated records are removed, and recognises a node whose state is older than the
//! tombstones.
//!
//! A clock may have jumped, so its time counts only if it has run evenly for days, or as far as the
//! stamps of records bear it out.
//!
//! A tombstone keeps a node that was away from bringing the record back. Of those whose time is
//! over, the newest stays. A node that lacks it may have missed the earlier ones too, and must not
//! be linked.
//!
//! The record of an imported key that an operator has revoked or changed stays whole for ever,
//! because a file may list the key again.

use super::{LOST_KEPT, LostEdit, Record, RecordId, RecordKind, Replica};
use crate::hybrid_clock::Hlc;
use bytes::Bytes;
use config::unix_seconds;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const HOUR: u64 = 60 * 60;
pub(super) const DAY: Duration = Duration::from_secs(24 * HOUR);

/// How long the content of a record is kept after its end.
pub const ENDED_SHOWN_FOR: Duration = DAY.saturating_mul(30);

/// How long a tombstone is kept. So is an expired key, which an operator may renew.
pub const ENDED_KEPT_FOR: Duration = DAY.saturating_mul(400);

/// How long an expired key is kept while the replica is filling. Not if its terms were changed,
/// because its earlier terms may still be valid.
const EXPIRED_KEPT_IF_FILLING: Duration = DAY.saturating_mul(7);

/// The fraction of the capacity from which the replica counts as filling.
const FILLING_FROM: f64 = 0.5;

/// How long a clock has to run without a jump, or how old a stamp has to be, to be believed.
pub const CLOCK_TRUSTED_AFTER: Duration = DAY.saturating_mul(3);

/// A clock that is further behind the latest record would make tombstones that are removed much too
/// early.
const BEHIND_MAX: Duration = DAY.saturating_mul(100);

/// A change that has ended a record at least [`ENDED_KEPT_FOR`] ago. Earlier ones may have been
/// removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OldRevocation {
    pub stamp: Hlc,
    pub id: RecordId,
}

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The time that was believed at the last removal.
    removed_until: Option<SystemTime>,
    /// Whether the replica was filling then.
    is_filling: bool,
    /// The newest revocation whose time was over then.
    kept: Option<OldRevocation>,
    /// The revocation whose time is over first, with that time.
    first_over: Option<(SystemTime, OldRevocation)>,
    oldest_key: Option<Hlc>,
    latest: Hlc,
}

/// Notices whether the wall clock runs evenly.
#[derive(Default)]
pub struct SteadyClock(Option<(Instant, SystemTime)>);

impl SteadyClock {
    /// Takes a reading of both clocks, and returns whether they have agreed for
    /// [`CLOCK_TRUSTED_AFTER`].
    pub fn read(&mut self, now: Instant, wall: SystemTime) -> bool {
        self.0.take_if(|(since, then)| {
            hour_of(*then + now.saturating_duration_since(*since)).abs_diff(hour_of(wall)) > 1
        });
        now >= self.0.get_or_insert((now, wall)).0 + CLOCK_TRUSTED_AFTER
    }
}

impl Retention {
    pub(super) fn note(&mut self, record: &Record) {
        self.latest = self.latest.max(record.stamp());
        self.first_over = self.first_over.into_iter().chain(revocation(record)).min();
        if record.kind == RecordKind::API_KEY && record.end.is_none() {
            self.oldest_key = self
                .oldest_key
                .into_iter()
                .chain(record.groups.values().map(|group| group.stamp))
                .min();
        }
    }

    /// Returns the time that an end gets if it is made now.
    pub(super) fn time_of_end(&self, wall: SystemTime) -> SystemTime {
        if wall + BEHIND_MAX < self.latest.wall_time() {
            self.latest.wall_time()
        } else {
            wall
        }
    }

    pub(super) fn is_removed(&self, record: &Record, wall: SystemTime) -> bool {
        let is_over = self
            .removed_until
            .zip(over_at(record, self.is_filling))
            .is_some_and(|(now, over)| over <= now.min(wall));
        is_over && revocation(record).is_none_or(|(_, revocation)| Some(revocation) < self.kept)
    }
}

impl Replica {
    /// Removes expired records, and the content of those that were deleted long enough ago. Returns
    /// the changes to store, where `None` deletes a record, and the lost edits that are too old to
    /// keep.
    pub fn remove_expired(
        &mut self,
        wall: SystemTime,
        is_clock_steady: bool,
    ) -> (Vec<(RecordId, Option<Bytes>)>, Vec<LostEdit>) {
        self.remove_expired_at_fill(self.fill(), wall, is_clock_steady)
    }

    pub(super) fn remove_expired_at_fill(
        &mut self,
        fill: f64,
        wall: SystemTime,
        is_clock_steady: bool,
    ) -> (Vec<(RecordId, Option<Bytes>)>, Vec<LostEdit>) {
        let is_filling = fill >= FILLING_FROM;
        let mut retention = Retention {
            is_filling,
            ..Retention::default()
        };
        let mut witnessed = UNIX_EPOCH;
        let mut candidates = Vec::new();
        for record in self.iter() {
            let believed_at = record.stamp().wall_time() + CLOCK_TRUSTED_AFTER;
            if believed_at <= wall {
                witnessed = witnessed.max(believed_at + DAY);
            }

            match is_hidden(&record, wall)
                || over_at(&record, is_filling).is_some_and(|over| over <= wall)
            {
                true => candidates.push(record),
                false => retention.note(&record),
            }
        }

        // All nodes remove a record at the same full hour.
        let now = UNIX_EPOCH
            + Duration::from_secs(
                hour_of(if is_clock_steady {
                    wall
                } else {
                    wall.min(witnessed)
                }) * HOUR,
            );

        let kept = candidates
            .iter()
            .filter_map(revocation)
            .filter(|(over, _)| *over <= now)
            .map(|(_, revocation)| revocation)
            .max();
        self.retention = Retention {
            removed_until: Some(now),
            kept,
            ..retention
        };

        let mut changed = Vec::new();
        for mut record in candidates {
            if self.retention.is_removed(&record, wall) {
                self.remove(&record);
                changed.push((record.id, None));
            } else if is_hidden(&record, now) {
                record.groups.clear();
                self.put(&record);
                changed.push((record.id, Some(record.encode())));
            } else {
                self.retention.note(&record);
            }
        }

        let old: Vec<_> = self
            .lost
            .keys()
            .filter(|(stamp, ..)| stamp.wall_time() + LOST_KEPT <= now)
            .copied()
            .collect();

        (
            changed,
            old.into_iter()
                .filter_map(|key| self.lost.remove(&key))
                .collect(),
        )
    }

    pub fn latest_change(&self) -> Hlc {
        self.retention.latest
    }

    /// Returns the revocation that a peer has to know.
    pub fn old_revocation(&self, wall: SystemTime) -> Option<OldRevocation> {
        self.retention
            .first_over
            .filter(|(over, _)| *over <= wall)
            .map(|(_, revocation)| revocation)
    }

    /// Whether this replica may have keys whose tombstones a peer with this revocation has removed.
    pub fn has_missed(&self, theirs: OldRevocation, wall: SystemTime) -> bool {
        self.old_revocation(wall) < Some(theirs)
            && !self.knows(theirs.id, theirs.stamp)
            && self
                .retention
                .oldest_key
                .is_some_and(|oldest| oldest <= theirs.stamp)
    }
}

impl OldRevocation {
    pub fn to_bytes(self) -> Bytes {
        [&self.stamp.to_bits().to_be_bytes()[..], &self.id.0]
            .concat()
            .into()
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stamp, id) = bytes.split_first_chunk()?;
        Some(Self {
            stamp: Hlc::from_bits(u64::from_be_bytes(*stamp)),
            id: RecordId(id.try_into().ok()?),
        })
    }
}

/// The hours since 1970. [`Replica::remove_expired`] has something to do only when this changes.
pub fn hour_of(wall: SystemTime) -> u64 {
    unix_seconds(wall) / HOUR
}

fn is_hidden(record: &Record, now: SystemTime) -> bool {
    !record.groups.is_empty()
        && record
            .end
            .as_ref()
            .is_some_and(|end| end.stamp.wall_time() + ENDED_SHOWN_FOR <= now)
        && !record.is_lasting()
}

/// Returns from when on the record may be removed.
fn over_at(record: &Record, is_filling: bool) -> Option<SystemTime> {
    let expired_kept_for = if is_filling {
        EXPIRED_KEPT_IF_FILLING
    } else {
        ENDED_KEPT_FOR
    };
    match (record.kind.lasts(), revocation(record)) {
        _ if record.is_lasting() => None,
        (Some(lasts), _) => Some(record.stamp().wall_time() + lasts),
        (None, Some((over, _))) => Some(over),
        (None, None) if record.kind == RecordKind::API_KEY => record
            .expires()?
            .max(record.stamp().wall_time())
            .checked_add(expired_kept_for),
        (None, None) => None,
    }
}

/// If an earlier state of the record may be valid when this one is not, returns the change, and
/// when it may be removed.
fn revocation(record: &Record) -> Option<(SystemTime, OldRevocation)> {
    let (stamp, ended) = match &record.end {
        // The end of a client is kept for ever, because its keys end with it.
        _ if record.kind == RecordKind::CLIENT || record.kind.lasts().is_some() => return None,
        _ if record.is_lasting() => return None,
        Some(end) => (end.stamp, end.stamp.wall_time()),
        None => {
            let terms = record
                .terms()
                .filter(|it| record.kind == RecordKind::API_KEY && !it.before.is_empty())?;
            (terms.stamp, record.expires()?.max(terms.stamp.wall_time()))
        }
    };

    Some((
        ended.checked_add(ENDED_KEPT_FOR)?,
        OldRevocation {
            stamp,
            id: record.id,
        },
    ))
}
