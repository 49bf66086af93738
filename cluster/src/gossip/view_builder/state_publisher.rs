//! Determines the key-value pairs that this node publishes in each gossip group, and which of them
//! have changed.

use super::{
    MemberInfo, MemberRecord, OtherRegions, RecordRelay, RegionNote, ServiceHealth, StaticInfo,
    ViewBuilder, early_forgetting, list, service, summary_text, to_token,
};
use crate::{
    health,
    member::{MemberLiveness, MemberSource, REMEMBERED_FOR},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// A node gossips which members it sees (its visibility row) once that has been stable for this
/// time, multiplied by the number of members.
const ROW_STEADY: Duration = Duration::from_millis(30);
/// The lower limit on how long a node's report of which members it sees has to be stable before it
/// is gossiped.
const ROW_STEADY_LEAST: Duration = Duration::from_millis(500);
/// The upper limit on how long a node's report of which members it sees has to be stable before it
/// is gossiped.
const ROW_STEADY_MOST: Duration = Duration::from_secs(5);
/// After this time, a node's changed report of which members it sees is gossiped even if it is not
/// stable.
const ROW_WAIT: Duration = Duration::from_secs(30);

/// Multiplied by the number of members, this is the minimum interval between a node's gossiped
/// updates of service health. Every update reaches every member, so that the traffic grows with the
/// square of the number of members.
const PACE: Duration = Duration::from_millis(15);
const PACE_LEAST: Duration = Duration::from_millis(500);

/// The smallest change of a node's load, in percentage points, that is published.
const LOAD_STEP: u8 = 10;

/// When an unresponsive member is due to be removed from the member list, all members of its region
/// remove it within this time of each other.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(10);

/// The maximum number of a region's representatives that the gossip entry about that region lists.
/// There are more only for moments.
const SPEAKERS_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GossipKeyChange {
    Set(String, String),
    Delete(String),
}

/// The key-value pairs that this node publishes in one gossip group, and the state that paces their
/// changes.
#[derive(Default)]
pub(super) struct StatePublisher {
    written: BTreeMap<String, String>,
    relay: RecordRelay,
    row: DebouncedText,
    paced_at: Option<Instant>,
    waits: bool,
}

/// A gossip value that is published only once it has stopped changing.
#[derive(Default)]
struct DebouncedText {
    text: String,
    /// Since when the debounced gossip value has been unchanged.
    steady_since: Option<Instant>,
    /// Since when the debounced gossip value has differed from the published one.
    differs_since: Option<Instant>,
}

impl StatePublisher {
    pub(super) fn waits(&self) -> bool {
        self.waits || self.relay.waits()
    }

    /// Returns the gossip key changes after which exactly the `wanted` keys are published.
    fn replace_keys(&mut self, wanted: BTreeMap<String, String>) -> Vec<GossipKeyChange> {
        let gone = self
            .written
            .keys()
            .filter(|key| !wanted.contains_key(*key))
            .cloned()
            .map(GossipKeyChange::Delete);
        let mut writes: Vec<GossipKeyChange> = gone.collect();
        let changed = wanted
            .iter()
            .filter(|(key, value)| self.written.get(*key) != Some(value));
        writes.extend(changed.map(|(key, value)| GossipKeyChange::Set(key.clone(), value.clone())));
        self.written = wanted;

        writes
    }

    fn relayed(&self, wanted: &mut BTreeMap<String, String>) {
        wanted.extend(
            self.relay
                .written()
                .map(|(name, record)| (format!("m/{name}"), record.text())),
        );
    }

    /// Limits how often the gossip keys under `prefix` change: returns `keys`, or the published
    /// ones if it is too early for a change.
    fn paced(
        &mut self,
        keys: BTreeMap<String, String>,
        prefix: &str,
        members: usize,
        now: Instant,
    ) -> BTreeMap<String, String> {
        let published = || {
            self.written
                .range(prefix.to_owned()..)
                .take_while(|(key, _)| key.starts_with(prefix))
        };

        if published().eq(keys.iter()) {
            return keys;
        }

        let pace = (PACE * u32::try_from(members).unwrap_or(u32::MAX)).max(PACE_LEAST);
        if self.paced_at.is_some_and(|at| now < at + pace) {
            self.waits = true;
            return published()
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
        }

        self.paced_at = Some(now);
        keys
    }
}

impl DebouncedText {
    /// Returns the value to publish: the current `text` once it is stable or has waited for
    /// `ROW_WAIT`, and otherwise the `published` one.
    fn next_text(
        &mut self,
        published: Option<&String>,
        text: String,
        members: usize,
        now: Instant,
    ) -> Option<String> {
        if published == Some(&text) {
            *self = Self::default();
            return Some(text);
        }

        if self.text != text {
            (self.text, self.steady_since) = (text, Some(now));
        }

        let differs_since = *self.differs_since.get_or_insert(now);
        let steady = (ROW_STEADY * u32::try_from(members).unwrap_or(u32::MAX))
            .clamp(ROW_STEADY_LEAST, ROW_STEADY_MOST);
        if self.steady_since.is_some_and(|since| now >= since + steady)
            || now >= differs_since + ROW_WAIT
        {
            return Some(self.text.clone());
        }

        published.cloned()
    }
}

impl ViewBuilder {
    /// Returns the changes to this node's gossip keys, for the region ring and for the world ring.
    pub(super) fn key_changes(
        &mut self,
        rank: Option<usize>,
        other_regions: &OtherRegions,
        now: Instant,
    ) -> (Vec<GossipKeyChange>, Vec<GossipKeyChange>) {
        (self.region_publisher.waits, self.world_publisher.waits) = (false, false);
        let region = if self.region_id.is_some() {
            self.region_key_changes(rank, other_regions, now)
        } else {
            Vec::new()
        };

        let world = if self.world_id.is_some() {
            self.world_key_changes(rank, other_regions, now)
        } else {
            Vec::new()
        };

        (region, world)
    }

    fn region_key_changes(
        &mut self,
        rank: Option<usize>,
        other_regions: &OtherRegions,
        now: Instant,
    ) -> Vec<GossipKeyChange> {
        let mut wanted = about(&self.info);
        if self.info.forget_after < REMEMBERED_FOR {
            wanted.insert("g".to_owned(), self.info.forget_after.as_secs().to_string());
        }

        if self.info.is_diskless {
            wanted.insert("d".to_owned(), "1".to_owned());
        }
        if !other_regions.heard_diskless.is_empty() {
            wanted.insert("D".to_owned(), list(&other_regions.heard_diskless));
        }

        let lost = self.view.lost_neighbours().count();
        if lost >= self.view.live_in_region() {
            wanted.insert("p".to_owned(), lost.to_string());
        }

        let members = self.ours.len();
        let publisher = &mut self.region_publisher;
        wanted.extend(publisher.paced(summaries("h/", &self.info.health), "h/", members, now));

        let load = publisher
            .written
            .get("l")
            .and_then(|load| load.parse::<u8>().ok());
        if let Some(load) = load.filter(|load| load.abs_diff(self.info.load) < LOAD_STEP) {
            wanted.insert("l".to_owned(), load.to_string());
        }

        let row = self.view.rows[&self.me].text();
        if let Some(row) = publisher
            .row
            .next_text(publisher.written.get("v"), row, members, now)
        {
            publisher.waits |= row != self.view.rows[&self.me].text();
            wanted.insert("v".to_owned(), row);
        } else {
            publisher.waits = true;
        }

        if self.world_id.is_some() {
            wanted.insert(
                "n".to_owned(),
                list(&other_regions.representatives.keys().cloned().collect()),
            );
        }

        let settled = self.role.is_settled(now);
        publisher.waits |= rank.is_some() && !settled;
        if let Some(rank) = rank
            && settled
        {
            let mut known = other_regions.to_pass_on.clone();

            // The last known members of an unreachable region are passed on, so that a node that
            // starts now knows which addresses to dial.
            let lost = self
                .others
                .iter()
                .filter(|(_, other)| !other_regions.has_reports_of(&other.record.info.region));
            known.extend(lost.map(|(name, other)| (Arc::clone(name), other.record.clone())));
            known.retain(|name, _| {
                self.others.contains_key(name) || other_regions.neighbours.contains_key(name)
            });

            publisher.relay.step(
                &known,
                &other_regions.passed_on,
                &BTreeMap::new(),
                rank,
                now,
            );

            for (region, view) in &self.view.regions {
                let representatives = other_regions
                    .representatives
                    .get(region)
                    .cloned()
                    .unwrap_or_default();
                let note = RegionNote {
                    representatives: representatives.into_iter().take(SPEAKERS_MAX).collect(),
                    heard_regions: view.reachable_regions.clone(),
                };
                wanted.insert(format!("r/{region}"), note.text());
            }

            if rank == 0 {
                let others = self
                    .view
                    .regions
                    .iter()
                    .filter(|(name, _)| **name != self.info.region);
                for (name, region) in others {
                    let prefix = format!("q/{name}/");
                    wanted.extend(summaries(&prefix, &region.health));
                }
            }

            forgets(self, &mut wanted, false);
            wanted.insert("w".to_owned(), "1".to_owned());
        } else {
            forgets(self, &mut wanted, true);
        }

        self.region_publisher.relayed(&mut wanted);
        self.region_publisher.replace_keys(wanted)
    }

    fn world_key_changes(
        &mut self,
        rank: Option<usize>,
        other_regions: &OtherRegions,
        now: Instant,
    ) -> Vec<GossipKeyChange> {
        let mut wanted = about(&MemberInfo {
            load: 0,
            ..self.info.clone()
        });
        if self.role.is_leaving() {
            wanted.insert("e".to_owned(), "1".to_owned());
        }

        let own_region = self.view.regions.get(&self.info.region);
        if own_region.is_some_and(|region| region.is_diskless) {
            wanted.insert("d".to_owned(), "1".to_owned());
        }

        let hears = other_regions.representatives.keys().cloned().collect();
        wanted.insert("n".to_owned(), list(&hears));
        forgets(self, &mut wanted, false);

        if let Some(rank) = rank {
            // Otherwise the next representative would report a member again that the first has just
            // forgotten.
            let soon_forgotten = if rank == 0 {
                BTreeSet::new()
            } else {
                early_forgetting::due(&self.ours, now + FORGOTTEN_WITHIN)
            };

            // Members that are only known through other regions are reported by the nodes that hear
            // them.
            let reported = self
                .ours
                .iter()
                .filter(|(name, _)| !soon_forgotten.contains(*name));

            let ours = reported.filter(|(_, ours)| match ours.member.liveness {
                // The last member of a region remembers one gone member for longer than a day.
                // Other regions do not need to know it.
                MemberLiveness::Gone { since } => now < since + REMEMBERED_FOR,
                MemberLiveness::Alive => ours.member.source == MemberSource::Direct,
                MemberLiveness::Left => true,
            });
            let known: BTreeMap<Arc<str>, MemberRecord> = ours
                .map(|(name, ours)| (Arc::clone(name), record(ours)))
                .collect();

            let members = self.ours.len();
            let alive = self
                .view
                .for_region(&self.info.region)
                .filter(|member| member.is_alive());
            let health = health::region_health(alive.map(|member| &member.info.health));

            self.world_publisher.relay.step(
                &known,
                &other_regions.own_region_records,
                &other_regions.partitioned_records,
                rank,
                now,
            );

            if rank == 0 {
                let summaries =
                    self.world_publisher
                        .paced(summaries("h/", &health), "h/", members, now);
                wanted.extend(summaries);
            }

            wanted.insert("w".to_owned(), "1".to_owned());
        }

        self.world_publisher.relayed(&mut wanted);
        self.world_publisher.replace_keys(wanted)
    }
}

fn about(info: &MemberInfo) -> BTreeMap<String, String> {
    BTreeMap::from([
        ("f".to_owned(), StaticInfo::text(info)),
        ("s".to_owned(), info.state.name()[..1].to_owned()),
        ("c".to_owned(), to_token(&info.configuration)),
        ("l".to_owned(), info.load.min(100).to_string()),
    ])
}

fn summaries(prefix: &str, health: &BTreeMap<Arc<str>, ServiceHealth>) -> BTreeMap<String, String> {
    let published = health.iter().filter_map(|(name, summary)| {
        Some((
            format!("{prefix}{}", service(name)?),
            summary_text(*summary),
        ))
    });
    published.collect()
}

/// Adds to `wanted` the gossip keys that announce which members and regions operators have removed
/// from the cluster. Within its region a node publishes only the removals requested on itself
/// (`ours_only`); the region's representatives publish all.
fn forgets(builder: &ViewBuilder, wanted: &mut BTreeMap<String, String>, ours_only: bool) {
    let is_published = |held: &super::super::forced_leaves::ForgottenEntry| held.ours || !ours_only;
    let members = builder
        .forgotten
        .members()
        .filter(|(_, held)| is_published(held));
    wanted.extend(members.map(|(name, held)| (format!("x/{name}"), held.generation.to_string())));

    let regions = builder
        .forgotten
        .regions()
        .filter(|(_, held)| is_published(held));
    wanted.extend(regions.map(|(name, held)| (format!("X/{name}"), held.generation.to_string())));
}

fn record(ours: &super::OwnRegionMember) -> MemberRecord {
    let super::OwnRegionMember {
        member,
        incarnation,
        version,
        heartbeat,
    } = ours;
    let info = MemberInfo {
        health: BTreeMap::new(),
        ..(*member.info).clone()
    };

    let gone = matches!(member.liveness, MemberLiveness::Gone { .. });
    MemberRecord {
        incarnation: *incarnation,
        version: *version,
        heartbeat: *heartbeat,
        gone,
        info: Arc::new(info),
    }
}
