//! What a seed decides before its run: the episode, the way of joining, the regions and the
//! settings.

use crate::rng::SeededRng;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) episode: Episode,
    pub(super) ends_with_rollout: bool,
    /// What DNS answers at the beginning of a rollout that is not blocked otherwise.
    pub(super) dns_fault: Option<DnsFault>,
    /// Whether a side that is cut off replaces one of its nodes.
    pub(super) replaces_while_cut_off: bool,
    pub(super) joining: Joining,
    /// The number of nodes that each region begins with.
    pub(super) regions: &'static [usize],
    pub(super) storage: Storage,
    pub(super) stale_ok: Option<Duration>,
    /// Whether the rate limit has `partitioned = "keep"`.
    pub(super) keeps_share: bool,
    /// The number of callers with a quota. Without any there is no quota, which would delay the
    /// readiness of nodes.
    pub(super) tenants: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Episode {
    Rollout,
    BrieflyBlockedRollout,
    LongBlockedRollout,
    Deaths,
    TwoDie,
    ZoneDies,
    BrokenLink,
    OneDirection,
    LargeDocument,
    ManyKeys,
    NeighbourDies,
    MinorityCutOff,
    /// Three years with rotations and lock-outs. It is a scenario of its own, because it is long.
    Years,
    /// Imported keys through rotations, partitions and restores. It is a scenario of its own, too.
    Keys,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DnsFault {
    NoSuchName,
    /// Each node is told only its own address.
    OnlyItself,
}

/// The episodes in the order of their seeds, each with the clusters that it may be played in.
const EPISODES: [(Episode, &[&[usize]]); 12] = [
    (Episode::Rollout, &[&[1], &[3], &[2, 2], &[2, 1, 1]]),
    (Episode::BrieflyBlockedRollout, &[&[2], &[3], &[2, 1]]),
    (Episode::LongBlockedRollout, &[&[1], &[2], &[3], &[1, 1]]),
    (Episode::Deaths, &[&[3], &[3], &[3, 1]]),
    (Episode::TwoDie, &[&[6], &[6], &[3, 3]]),
    (Episode::ZoneDies, &[&[6], &[7]]),
    (Episode::BrokenLink, &[&[3], &[3], &[3, 1], &[1, 1, 1]]),
    (Episode::OneDirection, &[&[3], &[1, 1], &[2, 2], &[1, 1, 1]]),
    (Episode::LargeDocument, &[&[1, 1], &[1, 2]]),
    (Episode::ManyKeys, &[&[1, 1]]),
    (Episode::NeighbourDies, &[&[2], &[2, 1], &[2, 3]]),
    (
        Episode::MinorityCutOff,
        &[&[5], &[5], &[3], &[2, 3], &[1, 1, 1]],
    ),
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Joining {
    ExternalCertificates,
    /// Each node has its region's CA, as in the Helm chart.
    Authority,
    Token,
    InsecureDev,
}

const JOININGS: [Joining; 4] = [
    Joining::ExternalCertificates,
    Joining::Authority,
    Joining::Token,
    Joining::InsecureDev,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Storage {
    /// Only the first node has a `state_dir`, without which the cluster would take no key.
    OneDisk,
    /// Every other node has a `state_dir`.
    SomeDisks,
    Disks,
    /// All nodes have a `state_dir`, and the cluster holds the configuration.
    Documents,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) region: usize,
    pub(super) zone: usize,
}

const ZONES: usize = 3;

impl Plan {
    pub(super) fn for_years(seed: u64) -> Self {
        Self {
            episode: Episode::Years,
            ends_with_rollout: false,
            dns_fault: None,
            replaces_while_cut_off: false,
            joining: if seed.is_multiple_of(3) {
                Joining::Authority
            } else {
                Joining::Token
            },
            regions: if seed.is_multiple_of(2) {
                &[3, 2]
            } else {
                &[3]
            },
            storage: Storage::Disks,
            stale_ok: None,
            keeps_share: false,
            tenants: 0,
        }
    }

    pub(super) fn for_keys(seed: u64) -> Self {
        Self {
            episode: Episode::Keys,
            regions: [&[3][..], &[2], &[2, 1], &[3]][seed as usize % 4],
            ..Self::for_years(seed)
        }
    }

    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = SeededRng::named(seed, "churn plan");
        let number = seed.saturating_sub(1) as usize;
        let (round, index) = (number / EPISODES.len(), number % EPISODES.len());
        let (episode, clusters) = EPISODES[index];
        let regions = *rng.pick(clusters);

        let storage = *rng.pick(&[
            Storage::OneDisk,
            Storage::SomeDisks,
            Storage::Disks,
            Storage::Documents,
        ]);

        let stale_ok = match episode {
            Episode::NeighbourDies | Episode::MinorityCutOff => Some(rng.between(5..=8)),
            _ => rng.one_in(3).then_some(10),
        };

        let tenants = match episode {
            Episode::TwoDie | Episode::ZoneDies => 80,
            _ if rng.one_in(5) => 8,
            _ => 0,
        };

        // The only replica takes a name that lists it alone for a first installation.
        let dns_fault = match round % 3 {
            0 => None,
            2 if regions != [1] => Some(DnsFault::OnlyItself),
            _ => Some(DnsFault::NoSuchName),
        };

        Self {
            episode,
            dns_fault,
            replaces_while_cut_off: round % 3 > 0,
            ends_with_rollout: round > 0 && regions.iter().sum::<usize>() <= 3 && rng.one_in(5),
            joining: JOININGS[(round + index) % JOININGS.len()],
            regions,
            storage: if episode == Episode::LargeDocument {
                Storage::Documents
            } else {
                storage
            },
            stale_ok: stale_ok.map(Duration::from_secs),
            keeps_share: rng.one_in(3),
            tenants,
        }
    }

    /// The places of the first nodes, which take the zones of their region in turn.
    pub(super) fn places(&self) -> Vec<Place> {
        let regions = self.regions.iter().enumerate();
        regions
            .flat_map(|(region, nodes)| {
                (0..*nodes).map(move |node| Place {
                    region,
                    zone: node % ZONES,
                })
            })
            .collect()
    }

    pub(super) fn has_disk(&self, node: usize) -> bool {
        match self.storage {
            Storage::OneDisk => node == 0,
            Storage::SomeDisks => node.is_multiple_of(2),
            Storage::Disks | Storage::Documents => true,
        }
    }

    pub(super) fn has_documents(&self) -> bool {
        self.storage == Storage::Documents
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_first_seeds_play_each_episode_with_each_way_of_joining() {
        let episodes: BTreeSet<_> = (1..=12).map(|seed| Plan::draw(seed).episode).collect();
        let pairs: BTreeSet<_> = (1..=48)
            .map(Plan::draw)
            .map(|plan| (plan.episode, plan.joining))
            .collect();
        assert_eq!(
            (episodes.len(), pairs.len()),
            (EPISODES.len(), EPISODES.len() * JOININGS.len())
        );
    }
}
