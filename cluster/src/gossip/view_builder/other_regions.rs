//! Collects the gossip that this node receives about other regions, and records which members it
//! comes from.

use super::{IncarnationStatus, MemberRecord, RingTable, ViewBuilder};
use crate::{health::ServiceHealth, topology};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the membership records gossiped by a region's dead representative stay in use, so that
/// its successor has time to publish what only the dead one had published.
const ECHO_FOR: Duration = Duration::from_secs(10);

/// All nodes notice the death of a member within this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct OtherRegions {
    /// The gossiped membership record of each member of another region, and the regional
    /// representative that it comes from.
    pub(super) records: BTreeMap<Arc<str>, (MemberRecord, Arc<str>)>,
    /// The gossiped membership records that this node may relay into its region: those that it
    /// receives directly, and those that no other representative of the region relays any more.
    pub(super) to_pass_on: BTreeMap<Arc<str>, MemberRecord>,
    /// Membership records of other regions that this region's other live representatives relay into
    /// it by gossip.
    pub(super) passed_on: BTreeMap<Arc<str>, MemberRecord>,
    /// Membership records of this region that its other representatives publish in cross-region
    /// gossip, if these are also heard in the region's own gossip.
    pub(super) own_region_records: BTreeMap<Arc<str>, MemberRecord>,
    /// Membership records of this region from representatives that are not heard in its own gossip
    /// group: they are on the other side of a network partition.
    pub(super) partitioned_records: BTreeMap<Arc<str>, MemberRecord>,
    /// Members of this region that are heard through other regions, but not in its own gossip
    /// group: the region is split. A representative relays to its side of the partition what it
    /// learns about the other side in cross-region gossip.
    pub(super) neighbours: BTreeMap<Arc<str>, (MemberRecord, Arc<str>)>,
    /// The representatives of each other region that this node hears directly.
    pub(super) representatives: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    /// Those of these regions in which no member has a `state_dir`.
    pub(super) heard_diskless: BTreeSet<Arc<str>>,
    /// The same, as any member of this region hears them.
    pub(super) diskless: BTreeSet<Arc<str>>,
    /// The regions from which any member of this region receives gossip.
    heard: BTreeSet<Arc<str>>,
    /// The regions that were reachable before this node rejoined its region's gossip group.
    resumed: BTreeSet<Arc<str>>,
    /// The regions that members of this region hear in cross-region gossip, whether or not they
    /// relay membership records.
    noticed: BTreeSet<Arc<str>>,
    hears: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    health: BTreeMap<Arc<str>, BTreeMap<Arc<str>, ServiceHealth>>,
    settled: bool,
}

impl OtherRegions {
    pub(super) fn new(builder: &ViewBuilder, now: Instant) -> Self {
        let mut heard = Self::default();

        // Only representatives need to know what could be passed on.
        let passes_on = builder.world_id.is_some();
        let own = &builder.info.region;

        // A replaced representative still publishes, but is not relied upon.
        let relied_on = |name: &Arc<str>| {
            builder
                .view
                .regions
                .get(own)
                .is_some_and(|region| region.representatives.contains(name))
        };

        let mut represented = BTreeSet::new();
        for (id, status) in builder
            .world
            .iter()
            .filter(|(id, status)| status.is_present() && id.name != builder.me)
        {
            let Some(base) = &status.published.static_info else {
                continue;
            };
            heard
                .hears
                .entry(Arc::clone(&base.region))
                .or_default()
                .extend(status.published.heard_regions.iter().cloned());

            if base.region != *own {
                heard
                    .representatives
                    .entry(Arc::clone(&base.region))
                    .or_default()
                    .insert(Arc::clone(&id.name));
                let diskless = status
                    .published
                    .is_diskless
                    .then(|| Arc::clone(&base.region));
                heard.heard_diskless.extend(diskless);
                represented.extend(status.published.is_representative.then_some(&base.region));
                continue;
            }

            if builder.is_in_region(&id.name) {
                if status.published.is_representative && passes_on && relied_on(&id.name) {
                    merge(
                        &mut heard.own_region_records,
                        &status.published.records,
                        |record| record.info.region == *own,
                    );
                }

                continue;
            }

            if !builder.is_beyond(id, status) {
                continue;
            }

            let itself = MemberRecord::from_published(id, status);
            let reports = status.published.records.iter().filter(|(_, record)| {
                record.info.region == *own && status.published.is_representative
            });
            for (name, record) in reports.chain(itself.as_ref().map(|record| (&id.name, record))) {
                put(&mut heard.neighbours, name, record, &id.name);
            }
        }

        heard.partitioned_records = heard
            .neighbours
            .iter()
            .map(|(name, (record, _))| (Arc::clone(name), record.clone()))
            .collect();
        heard
            .neighbours
            .retain(|name, _| !builder.is_in_region(name));
        heard.heard = heard.representatives.keys().cloned().collect();
        heard
            .hears
            .entry(Arc::clone(own))
            .or_default()
            .extend(heard.representatives.keys().cloned());

        heard.diskless.clone_from(&heard.heard_diskless);
        for (_, status) in builder.region.iter().filter(|(_, it)| it.is_present()) {
            let published = &status.published;
            heard
                .noticed
                .extend(published.heard_regions.iter().cloned());
            heard
                .diskless
                .extend(published.diskless_regions.iter().cloned());
        }

        let passing = Self::passing(builder, now);
        for (id, status) in passing.iter().filter(|(_, status)| status.is_present()) {
            if passes_on && relied_on(&id.name) {
                merge(&mut heard.passed_on, &status.published.records, |_| true);
            }

            for (region, note) in &status.published.notes {
                if region != own && !note.representatives.is_empty() {
                    heard.heard.insert(Arc::clone(region));
                }

                heard
                    .hears
                    .entry(Arc::clone(region))
                    .or_default()
                    .extend(note.heard_regions.iter().cloned());
            }
        }

        let mut by_way_of = merge_records(&passing, |record| record.info.region != *own);

        // Direct information about a region is better than what is passed on, above all about
        // records that no longer exist.
        let mut known = builder
            .view
            .regions
            .keys()
            .filter(|region| *region != own)
            .peekable();
        heard.settled = builder.role.is_settled(now)
            || known.peek().is_some() && known.all(|region| represented.contains(region));

        if heard.settled {
            by_way_of.retain(|_, (record, _): &mut (MemberRecord, Arc<str>)| {
                !heard.representatives.contains_key(&record.info.region)
            });
        }

        if builder.resumes(now) {
            let reachable = builder
                .view
                .regions
                .iter()
                .filter(|(name, region)| region.reachable && *name != own);
            heard.resumed = reachable.map(|(name, _)| Arc::clone(name)).collect();
        }

        heard.records = Self::direct(builder, now);
        for (name, (record, by)) in by_way_of {
            put(&mut heard.records, &name, &record, &by);
        }

        heard.to_pass_on.clear();
        if passes_on {
            let ours = heard.records.iter().chain(&heard.neighbours);
            heard
                .to_pass_on
                .extend(ours.map(|(name, (record, _))| (Arc::clone(name), record.clone())));
        }

        let reachable_through_others = |region: &Arc<str>| {
            heard.heard.contains(region)
                && !heard.representatives.contains_key(region)
                && !Self::just_lost(builder, region, now)
        };

        heard
            .to_pass_on
            .retain(|_, record| !reachable_through_others(&record.info.region));

        // Only now are records about this region added that others pass on into it: if this node
        // passed them on again, they would circulate for ever.
        for (id, status) in passing.iter().filter(|(_, status)| status.is_present()) {
            let of_ours =
                status.published.records.iter().filter(|(name, record)| {
                    record.info.region == *own && !builder.is_in_region(name)
                });
            for (name, record) in of_ours {
                put(&mut heard.neighbours, name, record, &id.name);
            }
        }

        heard.health = Self::summaries(builder, &heard.representatives, &passing);
        heard
    }

    /// Whether a member of the region fell silent in cross-region gossip so recently that others
    /// may not have noticed.
    fn just_lost(builder: &ViewBuilder, region: &Arc<str>, now: Instant) -> bool {
        let lost = |status: &IncarnationStatus| {
            !status.is_present() && status.quiet_for(now).max(status.over_for(now)) < NOTICED_WITHIN
        };

        builder.world.iter().any(|(_, status)| {
            status
                .published
                .static_info
                .as_ref()
                .is_some_and(|base| base.region == *region)
                && lost(status)
        })
    }

    /// Returns the other members that relay membership records into this region by gossip.
    fn passing(
        builder: &ViewBuilder,
        now: Instant,
    ) -> Vec<(&super::IncarnationId, &IncarnationStatus)> {
        let own = &builder.info.region;
        publishing(&builder.region, now)
            .into_iter()
            .filter(|(id, status)| {
                id.name != builder.me
                    && status
                        .published
                        .static_info
                        .as_ref()
                        .is_some_and(|base| base.region == *own)
            })
            .collect()
    }

    /// Returns the membership records that the representatives of other regions publish about their
    /// own regions in cross-region gossip.
    fn direct(builder: &ViewBuilder, now: Instant) -> BTreeMap<Arc<str>, (MemberRecord, Arc<str>)> {
        let mut by_region: BTreeMap<&Arc<str>, Vec<(&super::IncarnationId, &IncarnationStatus)>> =
            BTreeMap::new();
        let all = builder.world.iter().filter(|(id, status)| {
            status.published.is_representative && !builder.world.is_superseded(id)
        });
        for (id, status) in all {
            if let Some(base) = status
                .published
                .static_info
                .as_ref()
                .filter(|base| base.region != builder.info.region)
            {
                by_region
                    .entry(&base.region)
                    .or_default()
                    .push((id, status));
            }
        }

        let mut records = BTreeMap::new();
        for (region, representatives) in by_region {
            for (name, (record, by)) in
                merge_records(&select_used(representatives, now), |record| {
                    record.info.region == *region
                })
            {
                put(&mut records, &name, &record, &by);
            }
        }

        records
    }

    /// Returns the health of the services in each other region. It comes by gossip from the first
    /// of that region's representatives that publishes it, or else from the first representative of
    /// this region that relays it.
    fn summaries(
        builder: &ViewBuilder,
        representatives: &BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
        passing: &[(&super::IncarnationId, &IncarnationStatus)],
    ) -> BTreeMap<Arc<str>, BTreeMap<Arc<str>, ServiceHealth>> {
        let mut summaries = BTreeMap::new();
        for region in representatives.keys() {
            let representatives = topology::representatives(&builder.view, region);
            let mut reports = representatives.iter().filter_map(|name| {
                let present = builder
                    .world
                    .incarnations_of(name)
                    .rev()
                    .find(|(_, status)| status.is_present());
                present
                    .map(|(_, status)| &status.published.health)
                    .filter(|health| !health.is_empty())
                    .cloned()
            });
            summaries.extend(reports.next().map(|health| (Arc::clone(region), health)));
        }

        let ours = topology::representatives(&builder.view, &builder.info.region);
        let others: BTreeSet<&Arc<str>> = passing
            .iter()
            .flat_map(|(_, status)| status.published.region_health.keys())
            .collect();

        for region in others.into_iter().filter(|region| {
            !representatives.contains_key(*region) && **region != builder.info.region
        }) {
            let mut reports = ours.iter().filter_map(|name| {
                let present = passing
                    .iter()
                    .find(|(id, status)| id.name == *name && status.is_present());
                present
                    .and_then(|(_, status)| status.published.region_health.get(region))
                    .cloned()
            });
            summaries.extend(reports.next().map(|health| (Arc::clone(region), health)));
        }

        summaries
    }

    /// Whether this node knows the membership records that it has to relay: it hears a
    /// representative of every known region, or has been in the cross-region gossip group for long
    /// enough.
    pub(super) fn is_settled(&self) -> bool {
        self.settled
    }

    pub(super) fn reachable(&self, region: &Arc<str>) -> bool {
        self.has_reports_of(region) || self.resumed.contains(region)
    }

    /// Whether gossip from `region` reaches any member of this node's region.
    pub(super) fn has_reports_of(&self, region: &Arc<str>) -> bool {
        self.heard.contains(region)
    }

    /// Whether any member of this node's region hears from `region`, or did until just now.
    pub(super) fn is_noticed(&self, region: &Arc<str>) -> bool {
        self.reachable(region) || self.noticed.contains(region)
    }

    pub(super) fn regions(&self) -> impl Iterator<Item = Arc<str>> + '_ {
        self.heard.iter().cloned()
    }

    /// Returns the regions that `region` reports as reachable.
    pub(super) fn hears(&self, region: &Arc<str>) -> BTreeSet<Arc<str>> {
        self.hears.get(region).cloned().unwrap_or_default()
    }

    pub(super) fn health(&self, region: &Arc<str>) -> BTreeMap<Arc<str>, ServiceHealth> {
        self.health.get(region).cloned().unwrap_or_default()
    }
}

fn publishing(table: &RingTable, now: Instant) -> Vec<(&super::IncarnationId, &IncarnationStatus)> {
    select_used(
        table
            .iter()
            .filter(|(id, status)| status.published.is_representative && !table.is_superseded(id))
            .collect(),
        now,
    )
}

/// Selects the members whose gossiped membership records are used: live ones, and dead ones for
/// [`ECHO_FOR`] after they fell silent. If no member is alive, all are used.
fn select_used<'a>(
    mut publishing: Vec<(&'a super::IncarnationId, &'a IncarnationStatus)>,
    now: Instant,
) -> Vec<(&'a super::IncarnationId, &'a IncarnationStatus)> {
    if publishing.iter().any(|(_, status)| status.is_present()) {
        publishing.retain(|(_, status)| {
            status.is_present() || status.quiet_for(now).max(status.over_for(now)) < ECHO_FOR
        });
    }
    publishing
}

/// Merges the membership records that these representatives have gossiped. If a live representative
/// has a record of a member, that record decides whether the member is gone. It reflects current
/// knowledge, unlike the last record of a dead representative, even if that has a later heartbeat.
fn merge_records(
    representatives: &[(&super::IncarnationId, &IncarnationStatus)],
    about: impl Fn(&MemberRecord) -> bool,
) -> BTreeMap<Arc<str>, (MemberRecord, Arc<str>)> {
    let (mut words, mut echoes) = (BTreeMap::new(), BTreeMap::new());
    for (id, status) in representatives {
        let into = if status.is_present() {
            &mut words
        } else {
            &mut echoes
        };

        let records = status
            .published
            .records
            .iter()
            .filter(|(_, record)| about(record));
        for (name, record) in records {
            put(into, name, record, &id.name);
        }
    }

    for (name, (mut echo, by)) in echoes {
        if words
            .get(&name)
            .is_some_and(|(word, _)| word.incarnation == echo.incarnation)
        {
            (echo.heartbeat, echo.gone) = (0, false);
        }

        put(&mut words, &name, &echo, &by);
    }

    words
}

fn merge(
    into: &mut BTreeMap<Arc<str>, MemberRecord>,
    records: &BTreeMap<Arc<str>, MemberRecord>,
    about: impl Fn(&MemberRecord) -> bool,
) {
    for (name, record) in records.iter().filter(|(_, record)| about(record)) {
        match into.get_mut(name) {
            Some(known) => _ = known.merge(record),
            None => _ = into.insert(Arc::clone(name), record.clone()),
        }
    }
}

fn put(
    into: &mut BTreeMap<Arc<str>, (MemberRecord, Arc<str>)>,
    name: &Arc<str>,
    record: &MemberRecord,
    by: &Arc<str>,
) {
    match into.get_mut(name) {
        Some((known, whose)) => {
            if known.merge(record) {
                *whose = Arc::clone(by);
            }
        }
        None => _ = into.insert(Arc::clone(name), (record.clone(), Arc::clone(by))),
    }
}
