//! Tracks and limits the incarnations (runs of cluster members) that the digest of a gossip group
//! lists.
//!
//! chitchat, the gossip library, keeps every incarnation that any peer names until it has been dead
//! for minutes, and fails when its digest does not fit into a datagram. The roster therefore limits
//! which incarnations are accepted. It also mutes those about which there is nothing more to say:
//! they are neither named to other members nor accepted from them.

use super::{
    chitchat_format::{self, IncarnationId},
    packing::short_id,
};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::SocketAddr,
    sync::Arc,
    time::Instant,
};

/// The maximum length of a gossip digest in bytes. chitchat, the gossip library, fills the rest of
/// a datagram's 65,507 bytes with its reply, and panics if fewer than a hundred are left.
const DIGEST_MAX: usize = 56_000;

pub(super) struct Roster {
    me: IncarnationId,
    known: BTreeMap<u32, RosterEntry>,
    /// Member incarnations whose short gossip identifier, a hash, is already taken by one in
    /// `known`. They are always named in full. By chance this happens in one of a million clusters;
    /// an attacker can cause it at will.
    twins: BTreeMap<u32, BTreeSet<IncarnationId>>,
    muted: BTreeSet<IncarnationId>,
    /// The highest incarnation number of each cluster member, which identifies its latest run, with
    /// that run's address.
    newest: BTreeMap<Arc<str>, (u64, SocketAddr)>,
    /// The length in bytes of a gossip digest that lists all known member incarnations.
    length: usize,
}

pub(super) struct RosterEntry {
    pub(super) id: IncarnationId,
    pub(super) since: Instant,
    /// Whether the gossip digest that is being processed contains this member incarnation.
    present: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RosterAdmission {
    Added,
    Known,
    /// The member incarnation is muted: gossip about it is neither sent to other members nor
    /// accepted from them.
    Muted,
    /// A newer incarnation (a later run) of the same cluster member is known.
    Outdated,
    Full,
}

impl Roster {
    pub(super) fn new(me: IncarnationId, now: Instant) -> Self {
        let mut roster = Self {
            me: me.clone(),
            known: BTreeMap::new(),
            twins: BTreeMap::new(),
            muted: BTreeSet::new(),
            newest: BTreeMap::new(),
            length: 0,
        };
        roster.add(me, now);
        roster
    }

    pub(super) fn me(&self) -> &IncarnationId {
        &self.me
    }

    pub(super) fn len(&self) -> usize {
        self.known.len() + self.twins.values().map(BTreeSet::len).sum::<usize>()
    }

    /// Updates the known member incarnations from a gossip digest written by this node's own gossip
    /// library, chitchat.
    pub(super) fn observe(&mut self, digest: &[chitchat_format::DigestEntry], now: Instant) {
        for entry in digest {
            let hash = short_id(&entry.id);
            match self.known.get_mut(&hash) {
                Some(known) if known.id == entry.id => known.present = true,
                Some(_) if contains(&self.twins, hash, &entry.id) => {}
                Some(_) | None => {
                    self.add(entry.id.clone(), now);
                    if let Some(known) = self
                        .known
                        .get_mut(&hash)
                        .filter(|known| known.id == entry.id)
                    {
                        known.present = true;
                    }
                }
            }
        }

        if self.len() == digest.len() {
            for known in self.known.values_mut() {
                known.present = false;
            }
            return;
        }

        let named: BTreeSet<&IncarnationId> = if self.twins.is_empty() {
            BTreeSet::new()
        } else {
            digest.iter().map(|entry| &entry.id).collect()
        };

        self.twins.retain(|_, twins| {
            twins.retain(|twin| named.contains(twin));
            !twins.is_empty()
        });
        self.known
            .retain(|_, known| std::mem::take(&mut known.present));

        let ids = self
            .known
            .values()
            .map(|known| &known.id)
            .chain(self.twins.values().flatten());

        let mut newest: BTreeMap<Arc<str>, (u64, SocketAddr)> = BTreeMap::new();
        let mut length = 0;
        for id in ids {
            length += id.entry_len();
            let newest = newest
                .entry(Arc::clone(&id.name))
                .or_insert((id.incarnation, id.address));
            *newest = (*newest).max((id.incarnation, id.address));
        }

        (self.newest, self.length) = (newest, length);
    }

    /// Adds a member incarnation whose full identifier a peer has sent by gossip, unless it is
    /// muted or outdated, or there is no room.
    pub(super) fn admit(&mut self, id: &IncarnationId, now: Instant) -> RosterAdmission {
        if self.muted.contains(id) {
            return RosterAdmission::Muted;
        }
        if self.knows(id) {
            return RosterAdmission::Known;
        }

        if self
            .newest
            .get(&id.name)
            .is_some_and(|newest| *newest > (id.incarnation, id.address))
        {
            return RosterAdmission::Outdated;
        }

        if self.length + id.entry_len() > DIGEST_MAX {
            return RosterAdmission::Full;
        }
        self.add(id.clone(), now);

        RosterAdmission::Added
    }

    /// Replaces the set of member incarnations about which gossip is neither sent nor accepted.
    pub(super) fn mute(&mut self, ids: BTreeSet<IncarnationId>) {
        self.muted = ids;
    }

    pub(super) fn is_muted(&self, id: &IncarnationId) -> bool {
        self.muted.contains(id)
    }

    pub(super) fn muted(&self) -> impl Iterator<Item = &IncarnationId> {
        self.muted.iter()
    }

    pub(super) fn knows(&self, id: &IncarnationId) -> bool {
        let hash = short_id(id);
        self.known.get(&hash).is_some_and(|known| known.id == *id)
            || contains(&self.twins, hash, id)
    }

    /// Returns the member incarnation whose gossip identifier has this hash, unless two have the
    /// same hash.
    pub(super) fn resolve(&self, hash: u32) -> Option<&RosterEntry> {
        if self.twins.contains_key(&hash) {
            None
        } else {
            self.known.get(&hash)
        }
    }

    /// Counts the known member incarnations (runs) for which `is_new` holds. Those whose id hash
    /// collides with that of an earlier one are left out.
    pub(super) fn newcomers(&self, is_new: impl Fn(&RosterEntry) -> bool) -> usize {
        self.known.values().filter(|known| is_new(known)).count()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &IncarnationId> {
        self.known
            .values()
            .map(|known| &known.id)
            .chain(self.twins.values().flatten())
    }

    /// Whether the address is worth gossiping with: some member incarnation there is not muted
    /// (excluded from gossip).
    pub(super) fn is_worthwhile(&self, address: SocketAddr) -> bool {
        self.muted.is_empty()
            || self
                .ids()
                .any(|id| id.address == address && !self.muted.contains(id))
    }

    fn add(&mut self, id: IncarnationId, since: Instant) {
        self.length += id.entry_len();
        let newest = self
            .newest
            .entry(Arc::clone(&id.name))
            .or_insert((id.incarnation, id.address));
        *newest = (*newest).max((id.incarnation, id.address));

        let hash = short_id(&id);
        match self.known.entry(hash) {
            Entry::Occupied(_) => _ = self.twins.entry(hash).or_default().insert(id),
            Entry::Vacant(free) => {
                _ = free.insert(RosterEntry {
                    id,
                    since,
                    present: false,
                })
            }
        }
    }
}

fn contains(twins: &BTreeMap<u32, BTreeSet<IncarnationId>>, hash: u32, id: &IncarnationId) -> bool {
    twins.get(&hash).is_some_and(|twins| twins.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::chitchat_format::DigestEntry;

    fn id(name: &str) -> IncarnationId {
        IncarnationId {
            name: name.into(),
            incarnation: 1,
            address: ([10, 0, 0, 1], 7_400).into(),
        }
    }

    /// Two members with the same short identifier, and another one.
    fn twins() -> [IncarnationId; 3] {
        let mut seen = BTreeMap::new();
        let pair = (0..).find_map(|number| {
            let one = id(&format!("n{number}"));
            seen.insert(short_id(&one), one.clone())
                .map(|other| [other, one])
        });
        let [one, other] = pair.expect("among so many there are two");
        [one, other, id("single")]
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant does")]
    fn a_short_id_of_two_members_is_ambiguous_until_one_is_gone() {
        let now = Instant::now();
        let [one, other, single] = twins();
        let mut roster = Roster::new(id("me"), now);
        for id in [&one, &other, &single] {
            assert_eq!(roster.admit(id, now), RosterAdmission::Added);
            assert_eq!(roster.admit(id, now), RosterAdmission::Known);
        }

        assert!(roster.len() == 4 && roster.ids().count() == 4);
        assert!(
            roster.resolve(short_id(&one)).is_none() && roster.knows(&one) && roster.knows(&other)
        );
        assert!(
            roster
                .resolve(short_id(&single))
                .is_some_and(|known| known.id == single)
        );

        let digest = |ids: &[&IncarnationId]| {
            ids.iter()
                .map(|id| DigestEntry {
                    id: (*id).clone(),
                    heartbeat: 1,
                    collected: 0,
                    version: 0,
                })
                .collect::<Vec<_>>()
        };

        let me = id("me");
        roster.observe(&digest(&[&me, &one, &other, &single]), now);
        assert_eq!(roster.len(), 4);

        roster.observe(&digest(&[&me, &one, &single]), now);
        assert!(
            roster
                .resolve(short_id(&one))
                .is_some_and(|known| known.id == one)
                && !roster.knows(&other)
        );
    }
}
