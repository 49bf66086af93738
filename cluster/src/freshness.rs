//! Decides how old this node's replicated records may be: the time since the cluster has last
//! confirmed them. Requests compare that age with `stale_ok`.
//!
//! While a node runs, the age is how long it has been cut off, which `isolation` decides. But a
//! node cannot have seen what happened before its start or during a pause. It then takes the age
//! from its disk, from the length of the pause, or from the peer whose records it has fetched. The
//! age keeps growing until a peer confirms the records, or the node finds that it is not cut off.
//!
//! Lost members are forgotten after a day, which confirms nothing. So a node that is cut off then
//! keeps counting them.

use crate::{
    isolation::{IsolationState, Unreached, lost_in_region},
    limits::MissedNodes,
    member::{ClusterView, Member, MemberLiveness, REMEMBERED_FOR},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// A node that has not looked at its cluster for this long was paused.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// How long after its start, and after a pause, a node's own view shows whether it is cut off.
/// After a pause, all members seem alive until their silence has been noticed.
const START_SETTLES_IN: Duration = Duration::from_secs(3);
const PAUSE_SETTLES_IN: Duration = Duration::from_secs(15);

/// A shorter pause only delays a wait that has begun, or frequent ones would never let it end.
const SHORT_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The longest wait for records that match those of the peers, which they never do if they change
/// all the time.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(30);

/// How far from the end of their day lost members may vanish from the view.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(60);

/// What a node tells its peers and its own next run about its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordAge {
    /// Whether the node is in contact with the cluster, and has caught up with it.
    pub is_confirmed: bool,
    /// `None` if the node has never had the records.
    pub age: Option<Duration>,
    pub losses: Losses,
}

/// From whom a node is cut off. Gossip does not tell a new node of members that are gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Losses {
    neighbours: usize,
    /// The number of regions that the cluster has, reachable or not.
    of_regions: usize,
}

/// What a node sees of its cluster.
pub struct Observation<'a> {
    pub view: &'a ClusterView,
    /// The members of the node's previous run that it has not found.
    pub missed: MissedNodes,
    /// When the node has started, and so began to miss them.
    pub started: Instant,
    /// Whether gossip may still be bringing the members to a node that has just started.
    pub is_meeting: bool,
    /// Whether the view no longer lists the members that a node without any link is cut off from.
    pub has_forgotten: bool,
    pub has_records: bool,
    /// Whether no peer is known to have records that this node lacks.
    pub is_in_sync: bool,
}

/// What a peer has said of its records.
pub struct PeerAnswer<'a> {
    pub peer: &'a Arc<str>,
    pub age: RecordAge,
    /// The name and the region of each member that the peer reaches.
    pub live_members: &'a [(Arc<str>, Arc<str>)],
}

/// The age of the records at the last update, for requests to read.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublishedAge {
    age: Duration,
    /// The time of the update. `None` if there is no other member that could change a record.
    updated_at: Option<Instant>,
}

#[derive(Default)]
pub struct Freshness {
    isolation: IsolationState,
    doubt: Option<Doubt>,
    /// The peers whose records this node has fetched since its last pause.
    answered: BTreeSet<Arc<str>>,
    /// What the last update has seen, if the node was cut off then.
    losses: Losses,
    /// The same without what the node has inherited or forgotten.
    remembered: Option<RememberedLosses>,
    published: PublishedAge,
}

/// The losses that a node's view and its list of peers have at one time.
struct RememberedLosses {
    losses: Losses,
    seen_at: Instant,
    /// When each of the members is due to be forgotten.
    ends: Vec<Instant>,
}

/// The records may lack changes from a time in which this node did not watch its cluster.
#[derive(Clone, Copy)]
struct Doubt {
    since: Instant,
    /// The age of the records at `since`.
    age: Option<Duration>,
    /// Whether the time since then adds to the age. After a pause it does only if the node turns out
    /// to be cut off, just as the time in which a running node has not noticed that does not.
    is_ageing: bool,
    /// From when on the node's own view can end the doubt.
    settles_at: Instant,
    /// The losses that this node knows of only from its disk or from a peer.
    inherited: Losses,
    /// How many lost neighbours the node has forgotten while it was cut off.
    forgotten: usize,
}

impl RememberedLosses {
    fn new(seen: &Observation<'_>, now: Instant) -> Self {
        let lost = seen.view.members.values().filter_map(Member::gone_since);
        let missed = (seen.missed != MissedNodes::default()).then_some(seen.started);

        Self {
            losses: Losses::new(seen.view, seen.missed),
            seen_at: now,
            ends: lost.chain(missed).map(|at| at + REMEMBERED_FOR).collect(),
        }
    }

    /// Whether members that have vanished until `now` were forgotten, and have not come back or
    /// been removed by an operator.
    fn is_due(&self, now: Instant) -> bool {
        self.ends
            .iter()
            .any(|end| self.seen_at <= *end + FORGOTTEN_WITHIN && *end <= now + FORGOTTEN_WITHIN)
    }
}

impl RecordAge {
    /// Returns the age after a time in which the node has not run.
    pub fn after(self, downtime: Duration) -> Self {
        Self {
            is_confirmed: false,
            age: self.age.map(|age| age.saturating_add(downtime)),
            losses: self.losses,
        }
    }

    pub fn is_cut_off(&self) -> bool {
        self.losses != Losses::default()
    }
}

impl PublishedAge {
    /// Returns the age of the records. It includes a pause that no update has seen yet, because
    /// requests that have waited through the pause may come first.
    pub fn at(&self, now: Instant) -> Duration {
        self.age.saturating_add(self.pause(now).unwrap_or_default())
    }

    fn pause(&self, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.updated_at?);
        (passed >= PAUSE_MIN).then_some(passed)
    }
}

impl Freshness {
    /// Creates the state of a node that has other members, and has just started with records of
    /// this age.
    pub fn starting_with(stored: RecordAge, now: Instant) -> Self {
        let doubt = Doubt {
            since: now,
            age: stored.age,
            is_ageing: true,
            settles_at: now + START_SETTLES_IN,
            inherited: stored.losses,
            forgotten: 0,
        };

        Self {
            doubt: Some(doubt),
            ..Self::default()
        }
    }

    pub fn update(&mut self, seen: &Observation<'_>, now: Instant) -> PublishedAge {
        if let Some(pause) = self.published.pause(now) {
            self.doubt_after_pause(pause, now);
        }

        self.count_forgotten(seen, now);
        let missed = match &mut self.doubt {
            Some(doubt) => doubt.missed_members(seen),
            None if seen.is_meeting => MissedNodes::default(),
            None => seen.missed,
        };
        if !seen.has_forgotten {
            self.isolation
                .update(seen.view, missed, seen.is_in_sync, now);
            self.losses = if self.isolation.is_cut_off() {
                Losses::new(seen.view, missed)
            } else {
                Losses::default()
            };
        }

        self.remembered = self
            .isolation
            .is_cut_off()
            .then(|| RememberedLosses::new(seen, now));
        self.settle_doubt(seen, now);
        self.published = PublishedAge {
            age: self.age(now).unwrap_or_default(),
            updated_at: seen.view.has_other_members().then_some(now),
        };
        self.published
    }

    /// Takes the answer that a peer has given when it was `asked`. This node must have all of the
    /// peer's records.
    pub fn take_answer(&mut self, answer: &PeerAnswer<'_>, view: &ClusterView, asked: Instant) {
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| asked >= doubt.since) else {
            return;
        };

        // A node counts only those members as lost that it has seen alive. Until it has met them,
        // it could not tell that it is cut off.
        if answer.age.is_confirmed
            && let Some(unmet) = Losses::for_unmet(answer.live_members, view)
        {
            (doubt.since, doubt.age, doubt.inherited) = (asked, Some(Duration::ZERO), unmet);
            return;
        }

        let is_after_pause = !doubt.is_ageing;
        if is_after_pause && answer.age.is_cut_off() {
            // The cluster may have grown during the pause, by members that this node has not seen.
            (doubt.is_ageing, doubt.inherited) = (true, answer.age.losses);
        } else if is_after_pause {
            self.answered.insert(answer.peer.clone());
            if !self.would_be_cut_off_without_silent_peers(view, asked) {
                return self.confirm();
            }
        }

        self.adopt(answer.age, asked);
    }

    /// Members that were all paused together confirm each other's records in this way.
    fn would_be_cut_off_without_silent_peers(&self, view: &ClusterView, now: Instant) -> bool {
        let mut view = view.clone();
        for member in view.members.values_mut() {
            if member.is_alive() && member.name != view.me && !self.answered.contains(&member.name)
            {
                member.liveness = MemberLiveness::Gone { since: now };
            }
        }

        let mut isolation = IsolationState::default();
        isolation.update(&view, MissedNodes::default(), true, now);
        isolation.is_cut_off()
    }

    fn adopt(&mut self, theirs: RecordAge, asked: Instant) {
        // An answer from before a pause says nothing about it.
        let Some(doubt) = self.doubt.as_mut().filter(|doubt| asked >= doubt.since) else {
            return;
        };
        if theirs.is_confirmed {
            return self.confirm();
        }
        let Some(their_age) = theirs.age else {
            return;
        };

        // Only once, or two nodes would remind each other of members that were removed.
        let own_age = doubt.age_at(asked);
        if own_age.is_none() {
            doubt.inherited = theirs.losses;
        }

        doubt.age = Some(own_age.map_or(their_age, |own| own.min(their_age)));
        doubt.since = asked;
    }

    /// Takes the records for current, as far as the node's own view allows.
    pub fn confirm(&mut self) {
        self.doubt = None;
        self.answered.clear();
    }

    /// Stops counting the lost members that this node has never seen or has forgotten, because an
    /// operator has removed members.
    pub fn forget_inherited_losses(&mut self) {
        if let Some(doubt) = &mut self.doubt {
            (doubt.inherited, doubt.forgotten) = (Losses::default(), 0);
        }
    }

    /// Whether the node should ask its peers for the age of their records.
    pub fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Returns from which members the node is cut off, or was until a moment ago.
    pub fn unreached(&self, now: Instant) -> Option<&Unreached> {
        self.isolation.current(now).map(|(from, _)| from)
    }

    pub fn record_age(&self, now: Instant) -> RecordAge {
        RecordAge {
            is_confirmed: self.doubt.is_none() && self.unreached(now).is_none(),
            age: self.age(now),
            losses: self.losses,
        }
    }

    fn age(&self, now: Instant) -> Option<Duration> {
        let isolated_for = self
            .isolation
            .current(now)
            .map_or(Duration::ZERO, |(_, lasts)| lasts);
        match &self.doubt {
            Some(doubt) => doubt.age_at(now).map(|age| age.max(isolated_for)),
            None => Some(isolated_for),
        }
    }

    fn doubt_after_pause(&mut self, pause: Duration, now: Instant) {
        self.answered.clear();
        let has_age = self.age(now).is_some();
        let settles_at = match self.doubt {
            Some(before) if pause < SHORT_PAUSE_MAX => before.settles_at + pause,
            _ => now + PAUSE_SETTLES_IN,
        };

        self.doubt = Some(Doubt {
            since: now,
            age: has_age.then(|| self.published.at(now)),
            is_ageing: self.doubt.is_some_and(|before| before.is_ageing),
            settles_at,
            inherited: self.doubt.map(|doubt| doubt.inherited).unwrap_or_default(),
            forgotten: self.doubt.map_or(0, |doubt| doubt.forgotten),
        });
    }

    fn count_forgotten(&mut self, seen: &Observation<'_>, now: Instant) {
        let Some(before) = self.remembered.take().filter(|it| it.is_due(now)) else {
            return;
        };

        let left = Losses::new(seen.view, seen.missed);
        let neighbours = before.losses.neighbours.saturating_sub(left.neighbours);
        let has_forgotten_region = left.of_regions < before.losses.of_regions;
        if neighbours == 0 && !has_forgotten_region {
            return;
        }

        let age = self.age(now);
        let doubt = self.doubt.get_or_insert(Doubt {
            since: now,
            age,
            is_ageing: true,
            settles_at: now,
            inherited: Losses::default(),
            forgotten: 0,
        });

        doubt.forgotten += neighbours;
        if has_forgotten_region {
            doubt.inherited.of_regions = self.losses.of_regions;
        }
    }

    /// Ends the doubt without a peer's word if the node is not cut off. No node has confirmed
    /// records after an outage of all of them.
    fn settle_doubt(&mut self, seen: &Observation<'_>, now: Instant) {
        let is_isolated = self.unreached(now).is_some();
        let Some(doubt) = &mut self.doubt else {
            return;
        };
        doubt.is_ageing |= is_isolated;

        if !seen.has_records {
            doubt.settles_at = now + START_SETTLES_IN;
            return;
        }

        let wait = if seen.is_in_sync {
            Duration::ZERO
        } else {
            SYNC_WAIT_MAX
        };
        if !is_isolated && now >= doubt.settles_at + wait {
            self.confirm();
        }
    }
}

impl Doubt {
    fn age_at(&self, now: Instant) -> Option<Duration> {
        if !self.is_ageing {
            return self.age;
        }
        let passed = now.saturating_duration_since(self.since);
        self.age.map(|age| age.saturating_add(passed))
    }

    /// Returns the members that are lost and not in the view. An inherited loss counts until the
    /// node knows of it by itself.
    fn missed_members(&mut self, seen: &Observation<'_>) -> MissedNodes {
        let unlisted = seen.missed.in_region + self.forgotten;
        let neighbours = seen.view.lost_neighbours().count() + unlisted;
        let regions = count_regions(seen.view) + seen.missed.regions;

        let inherited = &mut self.inherited;
        if neighbours >= inherited.neighbours {
            inherited.neighbours = 0;
        }
        if regions >= inherited.of_regions {
            inherited.of_regions = 0;
        }

        MissedNodes {
            in_region: unlisted + inherited.neighbours.saturating_sub(neighbours),
            regions: seen.missed.regions + inherited.of_regions.saturating_sub(regions),
        }
    }
}

impl Losses {
    /// Returns the members that a peer reaches and this node has not met, if they are at least half
    /// of its neighbours, or a whole region.
    fn for_unmet(live_members: &[(Arc<str>, Arc<str>)], view: &ClusterView) -> Option<Self> {
        let is_met = |name: &Arc<str>| {
            *name == view.me || view.members.get(name).is_some_and(Member::is_alive)
        };
        let neighbours = live_members
            .iter()
            .filter(|(name, region)| *region == view.region && !is_met(name))
            .count();

        let mut regions: BTreeSet<_> = live_members.iter().map(|(_, region)| region).collect();
        regions.insert(&view.region);
        let lacks_region = regions.iter().any(|region| {
            **region != view.region && !view.for_region(region).any(Member::is_alive)
        });

        let met_neighbours = view.live_in_region() - 1;
        (lacks_region || neighbours >= met_neighbours.max(1)).then_some(Self {
            neighbours,
            of_regions: regions.len(),
        })
    }

    fn new(view: &ClusterView, missed: MissedNodes) -> Self {
        Self {
            neighbours: lost_in_region(view, missed),
            of_regions: count_regions(view) + missed.regions,
        }
    }
}

/// Counts the regions that have a member which has not left.
fn count_regions(view: &ClusterView) -> usize {
    let staying = view
        .members
        .values()
        .filter(|member| member.liveness != MemberLiveness::Left);
    let mut regions: BTreeSet<_> = staying.map(|member| &member.info.region).collect();
    regions.insert(&view.region);
    regions.len()
}

#[cfg(test)]
mod tests;
