//! Tracks the members and regions that an operator has removed from the cluster ("forgotten").
//!
//! A removal covers all runs of a member up to a generation (run number), so the member can rejoin
//! only with a higher generation. Every node that learns of a removal keeps the entry for a day,
//! which is longer than any node remembers the member itself.

use super::published_state::FORGOTTEN_MAX;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

const HELD: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Default)]
pub(super) struct ForgottenMembers {
    members: BTreeMap<Arc<str>, ForgottenEntry>,
    regions: BTreeMap<Arc<str>, ForgottenEntry>,
}

#[derive(Clone, Copy)]
pub(super) struct ForgottenEntry {
    pub(super) generation: u64,
    until: Instant,
    /// Whether the operator's request to remove the member or region from the cluster was made on
    /// this node, and not learned by gossip.
    pub(super) ours: bool,
}

impl ForgottenMembers {
    pub(super) fn forget_member(
        &mut self,
        name: &Arc<str>,
        generation: u64,
        ours: bool,
        now: Instant,
    ) -> bool {
        hold(&mut self.members, name, generation, ours, now)
    }

    pub(super) fn forget_region(
        &mut self,
        name: &Arc<str>,
        generation: u64,
        ours: bool,
        now: Instant,
    ) -> bool {
        hold(&mut self.regions, name, generation, ours, now)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.members.retain(|_, held| now < held.until);
        self.regions.retain(|_, held| now < held.until);
    }

    pub(super) fn contains(&self, name: &str, region: &str, generation: u64) -> bool {
        let holds =
            |held: Option<&ForgottenEntry>| held.is_some_and(|held| generation <= held.generation);
        holds(self.members.get(name)) || holds(self.regions.get(region))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = (&Arc<str>, ForgottenEntry)> {
        self.members.iter().map(|(name, held)| (name, *held))
    }

    pub(super) fn regions(&self) -> impl Iterator<Item = (&Arc<str>, ForgottenEntry)> {
        self.regions.iter().map(|(name, held)| (name, *held))
    }
}

/// Records in `held` that an operator has removed the member or region `name` from the cluster, for
/// all its runs up to the number `generation`. Returns `false` if that was known already, or if
/// there is no room.
fn hold(
    held: &mut BTreeMap<Arc<str>, ForgottenEntry>,
    name: &Arc<str>,
    generation: u64,
    ours: bool,
    now: Instant,
) -> bool {
    let known = held.get(name);
    let news = known.is_none_or(|known| generation > known.generation)
        && (known.is_some() || held.len() < FORGOTTEN_MAX);
    if news {
        held.insert(
            Arc::clone(name),
            ForgottenEntry {
                generation,
                until: now + HELD,
                ours,
            },
        );
    }

    news
}
