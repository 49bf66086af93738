//! Determines the members of this node's region, and which of them are alive.

use super::{
    ENTRY_COUNT_BITS, GONE_MAX, LEFT_FOR, NAMED_FOR, OwnRegionMember, ViewBuilder,
    early_forgetting, other_regions::OtherRegions,
};
use crate::{
    gossip::{
        chitchat_format::IncarnationId, member_record::MemberRecord, ring_table::IncarnationStatus,
    },
    member::{
        Member, MemberInfo, MemberLiveness, MemberSource, MemberState, REMEMBERED_FOR, RegionLosses,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// After a node has rejoined its region's gossip group, it keeps its previous view of the cluster
/// for this time, until it has received current information.
pub(super) const RESUMES_FOR: Duration = Duration::from_secs(8);

/// How long after its start a node takes over from its neighbours that their side of a partition
/// has no majority.
const LEARNS_LOSSES_FOR: Duration = Duration::from_secs(30);

impl ViewBuilder {
    /// Updates the members of this region. For each name the newest live incarnation counts, or the
    /// newest if none is alive.
    pub(super) fn update_own_region(&mut self, other_regions: &OtherRegions, now: Instant) {
        self.early_forgotten.update(&self.region, now);
        let before = std::mem::take(&mut self.ours);
        let mut named: BTreeMap<&Arc<str>, (&IncarnationId, &IncarnationStatus, &Arc<MemberInfo>)> =
            BTreeMap::new();
        for (id, status) in self.region.iter().filter(|(id, _)| id.name != self.me) {
            let Some(info) = status
                .info
                .as_ref()
                .filter(|info| info.region == self.info.region)
            else {
                continue;
            };

            let only_named =
                !status.was_live && now.saturating_duration_since(status.first) < NAMED_FOR;
            let over = status.over_for(now) >= LEFT_FOR || self.has_left_for_long(id, now);
            if over && named.get(&id.name).is_some_and(|(_, older, _)| !older.live) {
                // It started after the older one, and has left.
                named.remove(&id.name);
            }

            let is_forgotten = self.early_forgotten.contains(id)
                || self.forgotten.contains(
                    &id.name,
                    &info.region,
                    id.incarnation >> ENTRY_COUNT_BITS,
                );
            if only_named || over || is_forgotten {
                continue;
            }

            match named.get(&id.name) {
                // Incarnations are iterated from the oldest to the newest.
                Some((_, older, _)) if older.live && !status.live => {}
                Some(_) | None => _ = named.insert(&id.name, (id, status, info)),
            }
        }

        let mut ours: BTreeMap<Arc<str>, OwnRegionMember> = BTreeMap::new();
        for (name, (id, status, info)) in named {
            let generation = id.incarnation >> ENTRY_COUNT_BITS;
            let info = self.with_announced_leave(name, generation, Arc::clone(info));
            let gone_since = match before.get(name) {
                Some(OwnRegionMember {
                    member:
                        Member {
                            liveness: MemberLiveness::Gone { since },
                            ..
                        },
                    incarnation,
                    ..
                }) if *incarnation == id.incarnation => *since,
                // The member was alive only through other regions, and that connection ends now.
                Some(OwnRegionMember {
                    member:
                        Member {
                            liveness: MemberLiveness::Alive,
                            source: MemberSource::Representative(_),
                            ..
                        },
                    ..
                }) => now,
                Some(_) | None => status.quiet_since.unwrap_or(now),
            };

            let seen = match (info.state, status.live) {
                (MemberState::Left, _) => MemberLiveness::Left,
                (_, true) => MemberLiveness::Alive,
                (_, false) => MemberLiveness::Gone { since: gone_since },
            };

            let member = Member {
                name: Arc::clone(name),
                generation,
                info,
                liveness: seen,
                source: MemberSource::Direct,
            };

            let (incarnation, version, heartbeat) =
                (id.incarnation, status.version, status.heartbeat);
            ours.insert(
                Arc::clone(name),
                OwnRegionMember {
                    member,
                    incarnation,
                    version,
                    heartbeat,
                },
            );
        }

        self.meet_neighbours(&mut ours, other_regions);

        // chitchat forgets dead members after some minutes, but they stay in the view.
        let resumes = self.resumes(now);
        let (mut remembered, mut last) = (Vec::new(), None);
        for (name, mut known) in before
            .into_iter()
            .filter(|(name, _)| *name != self.me && !ours.contains_key(name))
        {
            let member = &mut known.member;
            let over = |(id, status): (&IncarnationId, &IncarnationStatus)| {
                id.incarnation >= known.incarnation && status.over_since.is_some()
            };

            if self
                .forgotten
                .contains(&name, &self.info.region, member.generation)
                || self.region.incarnations_of(&name).any(over)
            {
                continue;
            }

            let since = match member.liveness {
                MemberLiveness::Alive => now,
                MemberLiveness::Gone { since } if now < since + REMEMBERED_FOR => since,
                MemberLiveness::Gone { .. } => {
                    last = last.or(Some((name, known)));
                    continue;
                }
                MemberLiveness::Left => continue,
            };

            if member.liveness != MemberLiveness::Alive || !resumes {
                member.liveness = MemberLiveness::Gone { since };
            }
            remembered.push((std::cmp::Reverse(since), name, known));
        }

        remembered
            .sort_by(|(since, name, _), (other, named, _)| (since, name).cmp(&(other, named)));
        let remembered = remembered.into_iter().map(|(_, name, known)| (name, known));
        ours.extend(remembered.take(GONE_MAX));
        if ours.is_empty() {
            ours.extend(last);
        }

        let region = &self.region;
        self.leaving_peers.retain(|name, _| {
            region.incarnations_of(name).next().is_some() || self.others.contains_key(name)
        });

        let itself = self.itself(
            self.region_id
                .as_ref()
                .map_or(0, |id| id.incarnation >> ENTRY_COUNT_BITS),
        );
        ours.insert(Arc::clone(&self.me), itself);

        for name in early_forgetting::due(&ours, now) {
            let forgotten = ours.remove(&name).map(|known| known.incarnation);
            self.early_forgotten
                .insert(name, forgotten.unwrap_or_default(), now);
        }

        self.ours = ours;
        self.update_losses(now);
    }

    fn update_losses(&mut self, now: Instant) {
        let (mut alive, mut gone) = (BTreeMap::new(), BTreeMap::new());
        let mut draining = BTreeSet::new();
        for (name, known) in &self.ours {
            let is_heard = *name != self.me && known.member.source == MemberSource::Direct;
            let heartbeats = if is_heard {
                self.status_of(known)
            } else {
                None
            };

            match known.member.liveness {
                MemberLiveness::Alive => {
                    alive.insert(
                        Arc::clone(name),
                        heartbeats.map_or(now, |status| status.heard_at),
                    );
                    if known.member.info.state == MemberState::Draining {
                        draining.insert(Arc::clone(name));
                    }
                }
                MemberLiveness::Gone { since } => _ = gone.insert(Arc::clone(name), since),
                MemberLiveness::Left => {}
            }
        }

        self.losses.update(&alive, &draining, &gone);
        self.has_own_history |= self
            .entered
            .is_some_and(|entered| now >= entered + LEARNS_LOSSES_FOR);
    }

    pub(super) fn region_losses(&self) -> RegionLosses {
        let mut losses = RegionLosses::default();
        for (name, known) in self.ours.iter().filter(|(name, _)| **name != self.me) {
            if known.member.gone_since().is_some() && !self.losses.counts(name) {
                losses.presumed_dead.insert(Arc::clone(name));
            } else if let Some(status) = self.status_of(known).filter(|status| status.is_present())
            {
                losses.reported = losses.reported.max(status.published.cut_off_from.into());
            }
        }

        // A member that comes back from a partition may still miss members that have long left.
        // That must not cut off the others.
        if self.has_own_history {
            losses.reported = losses.reported.min(self.view.losses.reported);
        }

        losses
    }

    pub(super) fn status_of(&self, known: &OwnRegionMember) -> Option<&IncarnationStatus> {
        let Member { name, info, .. } = &known.member;
        self.region.get(&IncarnationId {
            name: Arc::clone(name),
            incarnation: known.incarnation,
            address: info.address,
        })
    }

    /// Adds members of this region that are only heard through other regions. They count as alive,
    /// so that this node dials them and they are heard in the region's own gossip group again.
    fn meet_neighbours(
        &self,
        ours: &mut BTreeMap<Arc<str>, OwnRegionMember>,
        other_regions: &OtherRegions,
    ) {
        for (name, (record, by)) in other_regions
            .neighbours
            .iter()
            .filter(|(name, _)| **name != self.me)
        {
            let generation = record.incarnation >> ENTRY_COUNT_BITS;
            let is_over = record.gone
                || record.info.state == MemberState::Left
                || self.forgotten.contains(name, &self.info.region, generation)
                || self
                    .leaving_peers
                    .get(name)
                    .is_some_and(|(goodbye, _)| *goodbye >= generation);

            let known = ours.get(name).map(|known| &known.member);
            let is_told_better = known.is_some_and(|known| {
                !matches!(known.liveness, MemberLiveness::Gone { .. })
                    || known.generation > generation
            });
            if is_over || is_told_better {
                continue;
            }

            let (info, by) = (
                Arc::clone(&record.info),
                MemberSource::Representative(Arc::clone(by)),
            );
            let member = Member {
                name: Arc::clone(name),
                generation,
                info,
                liveness: MemberLiveness::Alive,
                source: by,
            };

            let MemberRecord {
                incarnation,
                version,
                heartbeat,
                ..
            } = *record;
            ours.insert(
                Arc::clone(name),
                OwnRegionMember {
                    member,
                    incarnation,
                    version,
                    heartbeat,
                },
            );
        }
    }

    /// Whether the member is alive according to the gossip within this region.
    pub(super) fn is_in_region(&self, name: &Arc<str>) -> bool {
        self.region
            .incarnations_of(name)
            .any(|(_, status)| status.live)
    }

    /// Whether a member that is heard in cross-region gossip but not in this region's gossip is
    /// behind a partition of the region. A member that has died is silent in both gossip groups,
    /// but is noticed later in the one with fewer heartbeats.
    pub(super) fn is_beyond(&self, id: &IncarnationId, status: &IncarnationStatus) -> bool {
        self.region
            .incarnations_of(&id.name)
            .all(|(_, lost)| status.outlives(lost))
    }

    /// Whether this node has joined its region's gossip group so recently that its previous view of
    /// the cluster still applies where it has no current information.
    pub(super) fn resumes(&self, now: Instant) -> bool {
        self.entered
            .is_some_and(|entered| now < entered + RESUMES_FOR)
    }

    pub(super) fn itself(&self, generation: u64) -> OwnRegionMember {
        let status = self.region_id.as_ref().and_then(|id| self.region.get(id));
        let seen = if self.info.state == MemberState::Left {
            MemberLiveness::Left
        } else {
            MemberLiveness::Alive
        };

        let (name, info) = (Arc::clone(&self.me), Arc::new(self.info.clone()));
        OwnRegionMember {
            member: Member {
                name,
                generation,
                info,
                liveness: seen,
                source: MemberSource::Direct,
            },
            incarnation: self
                .region_id
                .as_ref()
                .map_or(generation << ENTRY_COUNT_BITS, |id| id.incarnation),
            version: status.map_or(0, |status| status.version),
            heartbeat: status.map_or(0, |status| status.heartbeat),
        }
    }
}
