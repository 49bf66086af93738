//! Members of the cluster: what each publishes about itself, and how this node sees it.
//!
//! A member is identified by its name. Each process that runs under the name is an incarnation,
//! numbered by its generation; the highest generation is the current one. [`MemberInfo`] is what a
//! member publishes about itself. Other nodes decide whether a member is alive, but only the member
//! itself can declare that it has [left](MemberState::Left).

mod visibility_row;

pub use visibility_row::{ROW_MAX, Visibility, VisibilityRow};

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use strum::{IntoStaticStr, VariantArray};

/// The longest name of a node, a region or a zone, in bytes.
pub const NAME_MAX: usize = 63;

/// How long an unresponsive member stays in the member list, unless it has published a shorter
/// `forget_after`.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// What a member publishes about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    pub region: Arc<str>,
    pub zone: Arc<str>,
    /// The address at which peers connect to the member.
    pub address: SocketAddr,
    /// The oldest and the newest version of the peer protocol that the member supports.
    pub protocol: (u16, u16),
    pub build: Arc<str>,
    pub state: MemberState,
    /// A hash of the configuration in use.
    pub configuration: Arc<str>,
    /// The member's load in percent of its capacity. Published only within the region.
    pub load: u8,
    /// How long other nodes keep the member in their lists after it stops responding. Published
    /// only within its region; other regions follow what that region reports.
    pub forget_after: Duration,
    /// Whether the member is known to have no `state_dir`. Published only within its region.
    pub is_diskless: bool,
    /// How many endpoints of each service the member judges usable. Published only within the
    /// region; regions exchange a summary.
    pub health: BTreeMap<Arc<str>, ServiceHealth>,
}

/// How many endpoints of a service are usable.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ServiceHealth {
    pub usable: u32,
    pub total: u32,
}

impl ServiceHealth {
    /// Returns the share of usable endpoints in thousandths; 0 if there are no endpoints.
    pub(crate) fn permille(self) -> u64 {
        u64::from(self.usable.min(self.total)) * 1_000 / u64::from(self.total.max(1))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum MemberState {
    /// The member has not served requests yet.
    Joining,
    Serving,
    /// The member completes its requests and takes no new ones.
    Draining,
    /// The member has shut down on purpose.
    Left,
}

impl MemberState {
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// One member as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub name: Arc<str>,
    pub generation: u64,
    pub info: Arc<MemberInfo>,
    pub liveness: MemberLiveness,
    pub source: MemberSource,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberLiveness {
    Alive,
    /// The member is not heard of any more, and has not announced that it leaves.
    Gone {
        since: Instant,
    },
    Left,
}

/// Where the information about a member comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberSource {
    /// This node is the member, or receives its heartbeats in the region's gossip group.
    Direct,
    /// This node knows of the member through a region's representative (a node with links to other
    /// regions) of this name.
    Representative(Arc<str>),
}

/// Everything that this node knows about the cluster at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterView {
    /// The version of this view of the cluster, which increases with each change.
    pub version: u64,
    pub me: Arc<str>,
    pub region: Arc<str>,
    /// All known members by name, including this node. A member that has left is removed after some
    /// seconds. An unresponsive member stays for a day or for its `forget_after` time, or until an
    /// operator removes it.
    pub members: BTreeMap<Arc<str>, Member>,
    /// All known regions by name, including this node's own.
    pub regions: BTreeMap<Arc<str>, RegionView>,
    /// Each member's report of which members of this region it sees, by the reporting member's
    /// name. This node's own is always included.
    pub rows: BTreeMap<Arc<str>, VisibilityRow>,
    pub losses: RegionLosses,
}

/// What is known of the members of this node's region that are gone.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RegionLosses {
    /// The members that were lost while this side kept the majority, or that this node has never
    /// seen alive.
    pub presumed_dead: BTreeSet<Arc<str>>,
    /// The most members from which a live neighbour reports to be cut off. A node that starts
    /// during a partition learns of it this way.
    pub reported: usize,
}

/// What is known of a region as a whole.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RegionView {
    /// Whether gossip from one of the region's representatives reaches this node, directly or
    /// through other regions.
    pub reachable: bool,
    /// The members that represent the region, in order of preference.
    pub representatives: Vec<Arc<str>>,
    /// The regions that this region reports as reachable.
    pub reachable_regions: BTreeSet<Arc<str>>,
    /// The summary of the health reports of the region's members, by service.
    pub health: BTreeMap<Arc<str>, ServiceHealth>,
    /// Whether all members of the region are known to have no `state_dir`.
    pub is_diskless: bool,
}

impl Member {
    pub fn is_alive(&self) -> bool {
        self.liveness == MemberLiveness::Alive
    }

    pub fn gone_since(&self) -> Option<Instant> {
        match self.liveness {
            MemberLiveness::Gone { since } => Some(since),
            MemberLiveness::Alive | MemberLiveness::Left => None,
        }
    }
}

impl ClusterView {
    /// Builds a view for tests: node `me` sees these members, given as region and name, all alive
    /// and serving.
    pub fn new(me: &str, members: &[(&str, &str)]) -> Self {
        let (mut known, mut regions) = (BTreeMap::new(), BTreeMap::new());
        for (region, name) in members {
            let info = MemberInfo {
                region: (*region).into(),
                zone: (*region).into(),
                address: ([127, 0, 0, 1], 1).into(),
                protocol: (1, 1),
                build: "1".into(),
                state: MemberState::Serving,
                configuration: "c".into(),
                load: 0,
                forget_after: REMEMBERED_FOR,
                is_diskless: false,
                health: BTreeMap::new(),
            };

            let member = Member {
                name: (*name).into(),
                generation: 1,
                info: Arc::new(info),
                liveness: MemberLiveness::Alive,
                source: MemberSource::Direct,
            };
            known.insert(member.name.clone(), member);

            regions.insert(
                (*region).into(),
                RegionView {
                    reachable: true,
                    ..RegionView::default()
                },
            );
        }

        let region = known
            .get(me)
            .map_or_else(|| "".into(), |member: &Member| member.info.region.clone());

        Self {
            version: 1,
            me: me.into(),
            region,
            members: known,
            regions,
            rows: BTreeMap::new(),
            losses: RegionLosses::default(),
        }
    }

    /// Returns the live members of all regions, including this node.
    pub fn alive(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_alive())
    }

    pub fn for_region<'a>(&'a self, region: &'a str) -> impl Iterator<Item = &'a Member> {
        self.members
            .values()
            .filter(move |member| &*member.info.region == region)
    }

    /// The number of live members of this node's region, including this node.
    pub fn live_in_region(&self) -> usize {
        self.for_region(&self.region)
            .filter(|member| member.is_alive())
            .count()
            .max(1)
    }

    /// Returns when each member of this region was lost that may be serving on the other side of a
    /// partition.
    pub fn lost_neighbours(&self) -> impl Iterator<Item = Instant> {
        self.for_region(&self.region)
            .filter(|member| !self.losses.presumed_dead.contains(&member.name))
            .filter_map(Member::gone_since)
    }

    /// Whether there is another member that has not left, reachable or not.
    pub fn has_other_members(&self) -> bool {
        self.members
            .values()
            .any(|member| member.name != self.me && member.liveness != MemberLiveness::Left)
    }

    /// Whether all members are known to have no `state_dir`, so that none could keep a change.
    pub fn is_diskless(&self) -> bool {
        self.regions.values().all(|region| region.is_diskless)
    }

    /// The members by the configuration that they serve. More than one configuration is worth a
    /// warning if it lasts. Members of other builds are left out, because they compute other hashes.
    pub fn configurations(&self) -> BTreeMap<&str, Vec<&Arc<str>>> {
        let mut held: BTreeMap<&str, Vec<&Arc<str>>> = BTreeMap::new();
        let own = self.members.get(&self.me).map(|me| &me.info.build);
        for member in self.alive().filter(|it| Some(&it.info.build) == own) {
            held.entry(&member.info.configuration)
                .or_default()
                .push(&member.name);
        }

        held
    }
}

/// What an operator declares as gone for good: one member, or all members of a region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ForgetScope {
    Member(Arc<str>),
    Region(Arc<str>),
}

/// Whether the string is a valid name for a node, a region or a zone: DNS labels joined by dots.
pub fn is_name(text: &str) -> bool {
    let label = |label: &str| {
        let inside = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !label.is_empty()
            && label.bytes().all(inside)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };

    text.len() <= NAME_MAX && text.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_made_of_dns_labels() {
        let long = "a".repeat(64);
        for (text, good) in [
            ("n1", true),
            ("shoal-7f9c.eu-west", true),
            ("A-1", true),
            ("", false),
            (".", false),
            ("a..b", false),
            ("-a", false),
            ("a-", false),
            ("a b", false),
            ("ä", false),
            ("a/b", false),
            (&long[..63], true),
            (&long, false),
        ] {
            assert_eq!(is_name(text), good, "{text:?}");
        }
    }
}
