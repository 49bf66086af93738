//! Four to seven whole nodes in two or three regions, whose routes have a cache. Callers with
//! several API keys read at all nodes, and operators change and purge what they read, while nodes
//! are cut off and killed, endpoints are lost and clocks jump.

mod caller;
mod endpoint;
mod ledger;
pub(super) mod operator;
mod promises;
mod run;
pub(super) mod stampede;

use super::cluster::plan::{ClusterPlan, Fault, FaultKind, NodePlace};
use crate::{
    faults::remove_indexes, history::History, invariants::Violation, rng::SeededRng, shim,
    trace::Trace,
};
use caller::CacheCaller;
use endpoint::Conduct;
use ledger::{Change, LANGUAGES, Means, Page, Question, Resource, Scope};
use operator::KEY_CLIENTS;
use promises::CAUGHT_UP_WITHIN;
use run::{CacheRun, READY};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::sleep;

const NODES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
const ENDPOINTS: [&str; 3] = ["shop-1", "shop-2", "shop-3"];

const TICK: Duration = Duration::from_millis(10);

/// The cached routes that callers read. There are few resources, so that each is read often at each
/// node.
const PAGES: [Page; 4] = [Page::Own, Page::Plain, Page::Varied, Page::Brief];
const ITEMS: usize = 3;

const CALLERS_PER_NODE: usize = 3;

/// The time by which all faults have ended. No data changes later, because that would hide a purge
/// that a node has missed.
const HEALED: Duration = Duration::from_secs(22);

/// The resource whose purge is lost in half of the runs.
const LOST: Resource = Resource {
    page: Page::Own,
    item: 0,
};

/// The period in which a node that has lost a purge gets no requests, until it has reconnected to
/// its peers. It would otherwise fetch all responses from the endpoint itself.
const RETURNING: Range<Duration> = HEALED..HEALED.saturating_add(Duration::from_secs(3));

/// How long callers go on after all nodes must have caught up.
const CHECKED_FOR: Duration = Duration::from_secs(2);

/// Returns a summary and the broken invariants.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "cache");
    let mut plan = draw_nodes(&mut rng);
    let mut changes = draw_changes(&mut rng, &plan);
    plan.faults = [
        draw_cuts(&mut rng, &plan),
        draw_kills(&mut rng, &plan, &changes),
        draw_other_faults(&mut rng, &plan),
    ]
    .concat();

    let returning = if rng.one_in(2) {
        add_lost_purge(&mut rng, &mut plan, &mut changes)
    } else {
        None
    };

    plan.faults.sort_by_key(|fault| fault.begins);
    trace.planned(plan.faults.len());
    remove_indexes(&mut plan.faults, without);
    let plan = Arc::new(plan);
    let mut run = CacheRun::new(seed, &plan, TICK, Conduct::Erratic, trace, history);
    run.ledger.lock().changes = changes;

    let ends = HEALED + CAUGHT_UP_WITHIN + CHECKED_FOR;
    let nodes = (0..plan.nodes.len()).flat_map(|node| [node; CALLERS_PER_NODE]);
    let callers = nodes
        .map(|node| {
            call(
                run.caller(node),
                SeededRng::named(rng.draw(), "caller"),
                returning,
                ends,
            )
        })
        .collect();

    let ended = run.play(callers, ends);
    let ledger = run.ledger.lock();
    (
        promises::summary(&ledger, &plan),
        ended.map_or_else(
            |violation| vec![violation],
            |()| promises::violations(&ledger, &plan),
        ),
    )
}

async fn call(
    mut caller: CacheCaller,
    mut rng: SeededRng,
    returning: Option<usize>,
    ends: Duration,
) {
    sleep(READY).await;
    while shim::elapsed() < ends {
        sleep(rng.millis(10..=150)).await;
        if returning == Some(caller.node) && RETURNING.contains(&shim::elapsed()) {
            continue;
        }

        let resource = Resource {
            page: PAGES[rng.below(PAGES.len())],
            item: rng.below(ITEMS),
        };
        caller
            .read(Question {
                resource,
                key: rng.below(KEY_CLIENTS.len()),
                language: LANGUAGES[rng.below(LANGUAGES.len())],
            })
            .await;
    }
}

/// Generates the nodes. The first two regions have two or three each, which share cached responses.
/// A third region, if any, has one.
fn draw_nodes(rng: &mut SeededRng) -> ClusterPlan {
    let sizes = [2 + rng.below(2), 2 + rng.below(2), rng.below(2)];
    let places = (0..).zip(sizes).flat_map(|(region, size)| {
        vec![
            NodePlace {
                region,
                zone: 1,
                starts: Duration::ZERO
            };
            size
        ]
    });

    let places: Vec<NodePlace> = places.collect();
    let (nodes, endpoints) = (
        NODES[..places.len()].to_vec(),
        ENDPOINTS[..2 + sizes[2]].to_vec(),
    );

    ClusterPlan {
        nodes,
        places,
        endpoints,
        seeds: vec![0],
        ..ClusterPlan::default()
    }
}

fn draw_changes(rng: &mut SeededRng, plan: &ClusterPlan) -> Vec<Change> {
    let (mut changes, mut due) = (Vec::new(), READY + Duration::from_secs(1));
    while due < HEALED {
        let (page, item) = (Some(PAGES[rng.below(PAGES.len())]), Some(rng.below(ITEMS)));
        let (scope, means) = match rng.below(20) {
            0 => (
                Scope {
                    page: None,
                    item: None,
                },
                Means::Purge,
            ),
            1 => (Scope { page, item }, Means::SoftPurge),
            2..=4 => (Scope { page, item: None }, Means::Purge),
            5..=7 => (Scope { page: None, item }, Means::Purge),
            8..=12 => (Scope { page, item }, Means::Purge),
            13..=15 => (Scope { page: None, item }, Means::Write),
            _ => (Scope { page, item }, Means::Write),
        };

        // A second change meets the fetches that the first has caused.
        for _ in 0..rng.between(1..=2) {
            changes.push(Change::new(due, rng.below(plan.nodes.len()), scope, means));
            due += rng.millis(100..=500);
        }

        due += rng.millis(0..=800);
    }

    changes.retain(|change| change.due < HEALED);
    changes
}

/// Generates the partitions. The last one is long and ends last. Earlier ones may be too short for
/// a node to notice.
fn draw_cuts(rng: &mut SeededRng, plan: &ClusterPlan) -> Vec<Fault> {
    let mut cuts = vec![Fault {
        kind: draw_cut(rng, plan),
        begins: HEALED - rng.millis(3_000..=8_000),
        ends: HEALED,
    }];

    for _ in 0..rng.between(0..=2) {
        let begins = READY + rng.millis(2_000..=10_000);
        cuts.push(Fault {
            kind: draw_cut(rng, plan),
            begins,
            ends: begins + rng.millis(100..=3_000),
        });
    }

    cuts
}

/// Generates one random partition between nodes. All nodes can still reach their endpoints.
fn draw_cut(rng: &mut SeededRng, plan: &ClusterPlan) -> FaultKind {
    let node = rng.below(plan.nodes.len());
    let (what, apart) = if rng.one_in(2) {
        ("around one node", vec![plan.nodes[node]])
    } else {
        (
            "around one region",
            plan.nodes_of(plan.places[node].region)
                .map(|node| plan.nodes[node])
                .collect(),
        )
    };

    let others: Vec<&str> = plan
        .nodes
        .iter()
        .copied()
        .filter(|name| !apart.contains(name))
        .collect();
    let (from, to) = if rng.one_in(2) {
        (&apart, &others)
    } else {
        (&others, &apart)
    };

    FaultKind::cut(what, from, to, rng.one_in(4))
}

/// Generates node kills, at most one for each node. Each happens during or soon after a data
/// change, mostly at the node that handles it.
fn draw_kills(rng: &mut SeededRng, plan: &ClusterPlan, changes: &[Change]) -> Vec<Fault> {
    let mut kills: Vec<Fault> = Vec::new();
    for _ in 0..rng.between(1..=3) {
        let change = &changes[rng.below(changes.len())];
        let node = if rng.one_in(3) {
            rng.below(plan.nodes.len())
        } else {
            change.node
        };

        let kind = if rng.one_in(4) {
            FaultKind::Restart { node }
        } else {
            FaultKind::Crash {
                node,
                power: rng.one_in(2),
            }
        };

        let begins = change.due + rng.millis(0..=300);
        let ends = begins + rng.millis(1_200..=3_000);
        if ends <= HEALED
            && kills
                .iter()
                .all(|kill| kill.kind.ends_process() != Some(node))
        {
            kills.push(Fault { kind, begins, ends });
        }
    }

    kills
}

/// A node that is cut off answers a write, and is killed with the only copy of its purge. It
/// returns to peers that have the old responses. Returns that node, unless all nodes of the drawn
/// region end for other reasons.
fn add_lost_purge(
    rng: &mut SeededRng,
    plan: &mut ClusterPlan,
    changes: &mut Vec<Change>,
) -> Option<usize> {
    let is_spared = |node: &usize| {
        plan.faults
            .iter()
            .all(|fault| fault.kind.ends_process() != Some(*node))
    };

    let node = plan.nodes_of(rng.below(2)).find(is_spared)?;
    let mut others = plan.nodes.clone();
    let cut = FaultKind::cut(
        "around a node with a purge",
        &[others.remove(node)],
        &others,
        false,
    );
    let [parted, due, killed] =
        [1_500, 1_400, 400].map(|millis| HEALED - Duration::from_millis(millis));

    // A new node is sent all earlier purges and makes them anew, so one of the same resource would
    // replace the lost one.
    let Resource { page, item } = LOST;
    changes.retain(|change| !change.scope.covers(LOST));
    changes.push(Change::new(
        due,
        node,
        Scope {
            page: Some(page),
            item: Some(item),
        },
        Means::Write,
    ));

    plan.faults.push(Fault {
        kind: cut,
        begins: parted,
        ends: HEALED,
    });

    plan.faults.push(Fault {
        kind: FaultKind::Crash { node, power: false },
        begins: killed,
        ends: HEALED,
    });

    Some(node)
}

/// Wrong clocks, and perhaps the loss of an endpoint.
fn draw_other_faults(rng: &mut SeededRng, plan: &ClusterPlan) -> Vec<Fault> {
    let mut kinds = Vec::from_iter(rng.one_in(2).then(|| FaultKind::Loss {
        region: rng.below(plan.regions()),
    }));
    for _ in 0..rng.between(0..=2) {
        kinds.push(FaultKind::Clock {
            node: rng.below(plan.nodes.len()),
            ahead: rng.between(0..=7_200).cast_signed() - 3_600,
        });
    }

    let fault = |kind| {
        let begins = READY + rng.millis(1_000..=12_000);
        Fault {
            kind,
            begins,
            ends: begins + rng.millis(1_000..=4_000),
        }
    };

    kinds.into_iter().map(fault).collect()
}
