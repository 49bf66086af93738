//! Decides which members keep a usage file, which files a node offers them, and when the node may
//! remove its own copy.

use crate::{
    file_name::{DAY, FileName},
    messages::{OfferReply, OfferedFile},
};
use cluster::stable_hash;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

/// The number of members that keep each usage file.
pub(super) const COPIES: usize = 3;

/// How often all usage files are offered again for replication, in case a member has lost one.
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageMember {
    pub name: Arc<str>,
    pub region: Arc<str>,
    /// Identifies one start of the member's process. A member that has restarted may have lost its
    /// usage files.
    pub generation: u64,
    pub is_leaving: bool,
}

/// The name and the version number of a usage file that this node has.
pub(super) type HeldFile = (FileName, u64);

#[derive(Debug, Default)]
pub(super) struct CopyPlan {
    /// The members that can keep usage files.
    members: Vec<UsageMember>,
    /// Since when the cluster's members have been the same, and when all usage files were last
    /// offered to them for replication.
    since: Option<(Instant, Instant)>,
    /// For each usage file's id, the version that has reached all members that should keep a copy.
    settled: HashMap<u64, u64>,
}

/// One round of replicating usage files: which files are offered to which member, and what the
/// members have replied.
#[derive(Debug, Default)]
pub(super) struct OfferRound {
    /// The usage files to offer to each member for replication, the newest first.
    pub(super) offers: BTreeMap<Arc<str>, Vec<OfferedFile>>,
    files: HashMap<u64, OfferState>,
}

/// How completely other members have copied the usage file with the fewest copies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum CopyState {
    /// No other cluster member can keep a copy of the usage file.
    NoKeeper,
    Lacking,
    TooFew,
    Complete,
}

#[derive(Debug)]
struct OfferState {
    version: u64,
    /// The number of members that have not confirmed this version of the usage file. `behind`
    /// counts those that have not confirmed the version before it either.
    lacking: usize,
    behind: usize,
    is_held_elsewhere: bool,
    may_be_removed: bool,
}

/// Returns the members that keep a usage file: the node whose counts it holds, and others by
/// rendezvous hashing, in different regions where possible. All files of one node and day have the
/// same keepers, so that a node sends its counts to few members.
pub(super) fn keepers<'m>(name: &FileName, members: &'m [UsageMember]) -> Vec<&'m UsageMember> {
    let day = (name.begins / DAY).to_le_bytes();
    let mut ranked: Vec<_> = members.iter().collect();
    ranked.sort_by_cached_key(|member| {
        (
            member.name != name.node,
            stable_hash(&[&day, name.node.as_bytes(), b"/", member.name.as_bytes()]),
        )
    });

    let mut chosen: Vec<&UsageMember> = Vec::new();
    while chosen.len() < COPIES && !ranked.is_empty() {
        let in_new_region = ranked
            .iter()
            .position(|member| chosen.iter().all(|other| other.region != member.region));
        chosen.push(ranked.remove(in_new_region.unwrap_or_default()));
    }

    chosen
}

impl CopyPlan {
    pub(super) fn begin(
        &mut self,
        me: &str,
        mut members: Vec<UsageMember>,
        mut held: Vec<HeldFile>,
        now: Instant,
    ) -> OfferRound {
        members.retain(|member| !member.is_leaving);
        let (mut stable_since, checked) = self.since.unwrap_or((now, now));
        if members != self.members {
            (self.members, stable_since) = (members, now);
        }

        let is_due = stable_since == now || now - checked >= CHECK_INTERVAL;
        if is_due {
            self.settled.clear();
        }
        self.since = Some((stable_since, if is_due { now } else { checked }));

        // While members come and go, a spare copy saves fetching it again.
        let removes = now - stable_since >= CHECK_INTERVAL
            && self.members.iter().any(|member| *member.name == *me);
        held.retain(|(name, version)| self.settled.get(&name.id) != Some(version));
        held.sort_by_key(|(name, _)| (std::cmp::Reverse(name.ends()), name.resolution));

        let mut round = OfferRound::default();
        for (name, version) in held {
            let keepers = keepers(&name, &self.members);
            let offered = OfferedFile {
                id: name.id,
                resolution: name.resolution.into(),
                begins: name.begins,
                version,
            };

            let others = keepers.iter().filter(|member| *member.name != *me);
            let lacking = others
                .map(|member| {
                    round
                        .offers
                        .entry(member.name.clone())
                        .or_default()
                        .push(offered)
                })
                .count();

            round.files.insert(
                name.id,
                OfferState {
                    version,
                    lacking,
                    behind: lacking,
                    is_held_elsewhere: false,
                    may_be_removed: removes && lacking == COPIES,
                },
            );
        }

        round
    }

    /// Ends a round of replication, and notes the fully copied usage files. Returns the ids and
    /// versions of those that this node need not keep.
    pub(super) fn end(&mut self, round: &OfferRound) -> Vec<(u64, u64)> {
        let settled = || round.files.iter().filter(|(_, state)| state.lacking == 0);
        self.settled
            .extend(settled().map(|(id, state)| (*id, state.version)));

        let mut spare: Vec<_> = settled()
            .filter(|(_, state)| state.may_be_removed)
            .map(|(id, state)| (*id, state.version))
            .collect();
        spare.sort_unstable();
        spare
    }
}

impl OfferRound {
    /// Records which version of a usage file a member says that it has.
    pub(super) fn hear(&mut self, id: u64, version: u64) {
        let Some(state) = self.files.get_mut(&id) else {
            return;
        };
        state.lacking -= usize::from(version >= state.version && state.lacking > 0);
        state.behind -= usize::from(version >= state.version - 1 && state.behind > 0);
        state.is_held_elsewhere |= version >= state.version;
        state.may_be_removed &= version != OfferReply::DECLINED;
    }

    pub(super) fn copies(&self) -> CopyState {
        let of_file = |state: &OfferState| match state {
            OfferState {
                lacking: 0,
                is_held_elsewhere: false,
                ..
            } => CopyState::NoKeeper,
            OfferState { lacking: 0, .. } => CopyState::Complete,
            OfferState {
                is_held_elsewhere: true,
                ..
            } => CopyState::TooFew,
            _ => CopyState::Lacking,
        };

        self.files
            .values()
            .map(of_file)
            .min()
            .unwrap_or(CopyState::Complete)
    }

    pub(super) fn files_without_copies(&self) -> usize {
        self.files.values().filter(|state| state.behind > 0).count()
    }
}
