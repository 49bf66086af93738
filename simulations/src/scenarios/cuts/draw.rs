//! Draws the nodes of a cluster and their faults from a seed.

use super::{
    super::cluster::plan::{ClusterPlan, Fault, FaultKind, NetworkPath, NodePlace},
    ENDPOINTS, NODES, QUIET,
};
use crate::{rng::SeededRng, world::DiskFault};
use std::{collections::BTreeSet, time::Duration};

pub(super) fn draw(rng: &mut SeededRng) -> ClusterPlan {
    let count = rng.between(4..=NODES.len() as u64) as usize;
    let regions = rng.between(2..=ENDPOINTS.len() as u64) as usize;
    let mut places: Vec<NodePlace> = (0..count)
        .map(|number| NodePlace {
            // Every region has at least one node.
            region: if number < regions {
                number
            } else {
                rng.between(0..=regions as u64 - 1) as usize
            },
            zone: rng.between(1..=2),
            starts: rng.millis(0..=2_000),
        })
        .collect();

    let seeds: Vec<usize> = (0..rng.between(1..=2))
        .map(|_| rng.between(0..=count as u64 - 1) as usize)
        .collect();
    if rng.one_in(4) {
        places
            .iter_mut()
            .for_each(|place| place.starts = Duration::ZERO);
    }

    let (nodes, endpoints) = (NODES[..count].to_vec(), ENDPOINTS[..regions].to_vec());
    let mut plan = ClusterPlan {
        nodes,
        places,
        endpoints,
        seeds,
        ..ClusterPlan::default()
    };
    let mut at = plan.started()
        + if rng.one_in(3) {
            rng.millis(0..=4_000)
        } else {
            QUIET
        };

    for _ in 0..rng.between(1..=3) {
        let (ends, faults) = episode(&plan, rng, at);
        plan.faults.extend(faults);

        // Some episodes begin before the cluster has recovered from the last one.
        at = ends
            + if rng.one_in(2) {
                rng.millis(300..=4_000)
            } else {
                QUIET
            };
    }

    plan.faults.sort_by_key(|fault| fault.begins);
    plan
}

/// One to three faults at about the same time.
fn episode(plan: &ClusterPlan, rng: &mut SeededRng, begins: Duration) -> (Duration, Vec<Fault>) {
    // Either long enough for all nodes to notice, or probably too short.
    let lasts = if rng.one_in(3) {
        rng.millis(300..=8_000)
    } else {
        QUIET + rng.millis(0..=6_000)
    };

    let mut faults: Vec<Fault> = Vec::new();
    for _ in 0..rng.between(1..=3) {
        let kind = kind(plan, rng);

        // Each node has at most one fault per episode that ends its process.
        let same = |fault: &Fault| {
            fault.kind.ends_process().is_some() && fault.kind.ends_process() == kind.ends_process()
        };

        if faults.iter().any(same) {
            continue;
        }

        let begins = begins + rng.millis(0..=1_000);
        faults.push(Fault {
            kind,
            begins,
            ends: begins + lasts + rng.millis(0..=1_000),
        });
    }

    (
        faults
            .iter()
            .map(|fault| fault.ends)
            .max()
            .unwrap_or(begins),
        faults,
    )
}

fn kind(plan: &ClusterPlan, rng: &mut SeededRng) -> FaultKind {
    let (nodes, regions) = (&plan.nodes, plan.regions());
    let any = |rng: &mut SeededRng, count: usize| rng.between(0..=count as u64 - 1) as usize;
    let other = |rng: &mut SeededRng, than: usize, count: usize| {
        (than + rng.between(1..=count as u64 - 1) as usize) % count
    };
    let one_way = |rng: &mut SeededRng| rng.one_in(3);

    match rng.between(0..=9) {
        0 => {
            let one = any(rng, regions);
            let two = other(rng, one, regions);
            FaultKind::cut(
                "between two regions",
                &plan.hosts_of(one),
                &plan.hosts_of(two),
                one_way(rng),
            )
        }
        1 => {
            let alone = any(rng, regions);
            let rest: Vec<&'static str> = (0..regions)
                .filter(|region| *region != alone)
                .flat_map(|region| plan.hosts_of(region))
                .collect();
            FaultKind::cut(
                "around a region",
                &plan.hosts_of(alone),
                &rest,
                one_way(rng),
            )
        }
        2 => {
            // Within the region with the most nodes.
            let members = (0..regions)
                .map(|region| plan.nodes_of(region).collect::<Vec<_>>())
                .max_by_key(Vec::len)
                .unwrap_or_default();

            let (mut one, mut two) = (Vec::new(), Vec::new());
            for (number, member) in members.into_iter().enumerate() {
                let first = number == 0 || (number > 1 && rng.one_in(2));
                if first {
                    one.push(nodes[member])
                } else {
                    two.push(nodes[member])
                }
            }

            FaultKind::cut("inside a region", &one, &two, one_way(rng))
        }
        3 => {
            let one = any(rng, nodes.len());
            let two = other(rng, one, nodes.len());
            FaultKind::cut(
                "between two nodes",
                &[nodes[one]],
                &[nodes[two]],
                one_way(rng),
            )
        }
        4 => {
            let mut paths: BTreeSet<NetworkPath> = BTreeSet::new();
            for (at, one) in nodes.iter().enumerate() {
                for two in &nodes[at + 1..] {
                    if rng.one_in(3) {
                        paths.extend([(*one, *two), (*two, *one)]);
                    }
                }
            }

            FaultKind::Cut {
                what: "here and there".to_owned(),
                paths,
            }
        }
        5 => {
            let alone = any(rng, nodes.len());
            let rest: Vec<&'static str> = nodes
                .iter()
                .copied()
                .filter(|node| *node != nodes[alone])
                .collect();
            FaultKind::cut("around a node", &[nodes[alone]], &rest, one_way(rng))
        }
        6 => FaultKind::Clock {
            node: any(rng, nodes.len()),
            ahead: rng.between(0..=7_200).cast_signed() - 3_600,
        },
        7 => FaultKind::Disk {
            node: any(rng, nodes.len()),
            disk_fault: DiskFault::Full,
        },
        _ => FaultKind::Crash {
            node: any(rng, nodes.len()),
            power: rng.one_in(2),
        },
    }
}
