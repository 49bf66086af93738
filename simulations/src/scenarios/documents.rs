//! Three to five whole nodes in two regions, whose operators change documents that depend on each
//! other, while the regions are cut apart, nodes are killed and clocks are wrong. After the last
//! fault, one more node starts with an empty disk.

pub(super) mod crashing_change;
mod ledger;
pub(super) mod operator;
mod promises;
mod run;

use super::cluster::{
    SETTLED_WITHIN,
    plan::{ClusterPlan, Fault, FaultKind, NodePlace},
};
use crate::{
    faults::remove_indexes, history::History, invariants::Violation, rng::SeededRng, shim,
    trace::Trace,
};
use ledger::{Action, Change, Content, DEAD_ENDPOINT, LIVE_ENDPOINT, Ledger};
use run::DocumentRun;
use std::{sync::Arc, time::Duration};

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const NEWCOMER: &str = "new";
const ENDPOINTS: [&str; 2] = ["shop-1", "shop-2"];

/// For each region, a document that is applied once during the partition and conflicts with no
/// other.
const OF_REGIONS: [&str; 2] = ["east", "west"];

const TICK: Duration = Duration::from_millis(10);

/// The time of the first configuration change, by which the nodes know each other.
const FIRST_CHANGE: Duration = Duration::from_secs(4);

/// The latest time at which a configuration change is due or a fault begins.
const LAST_CHANGE: Duration = Duration::from_secs(27);

const RANDOM_CHANGES: usize = 20;

/// Pairs of conflicting changes. The two changes of one pair are made on opposite sides of the
/// partition.
const CLASHES: [[(&str, Action); 2]; 4] = [
    [
        ("shop", Action::Remove),
        ("orders", Action::Put(Content::Forward)),
    ],
    [
        ("main", Action::Put(Content::Nothing)),
        ("orders", Action::Put(Content::Answer)),
    ],
    [
        ("carts", Action::Put(Content::Contested)),
        ("orders", Action::Put(Content::Contested)),
    ],
    [
        ("orders", Action::Put(Content::Answer)),
        ("orders", Action::Put(Content::Forward)),
    ],
];

/// Returns a summary and the broken invariants.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "documents");
    let mut plan = draw_nodes(&mut rng);
    let cut = draw_cut(&mut rng, &plan);
    let changes = draw_changes(&mut rng, &plan, cut.begins);
    plan.faults = [
        vec![cut],
        draw_kills(&mut rng, &plan, &changes),
        draw_other_faults(&mut rng, &plan),
    ]
    .concat();
    plan.faults.sort_by_key(|fault| fault.begins);

    let healed = plan.end().max(LAST_CHANGE + Duration::from_secs(3));
    plan.nodes.push(NEWCOMER);
    plan.places.push(NodePlace {
        region: rng.below(2),
        zone: 1,
        starts: healed,
    });

    trace.planned(plan.faults.len());
    remove_indexes(&mut plan.faults, without);
    let plan = Arc::new(plan);
    let mut run = DocumentRun::new(seed, &plan, TICK, trace, history);
    run.ledger.lock().changes = changes;

    let ended = play(&mut run, healed + SETTLED_WITHIN);
    let ledger = run.ledger.lock();
    (
        summary(&ledger),
        ended.map_or_else(
            |violation| vec![violation],
            |()| promises::violations(&ledger, &plan),
        ),
    )
}

fn play(run: &mut DocumentRun, until: Duration) -> Result<(), Violation> {
    while shim::elapsed() < until {
        run.step()?;
    }
    run.close()
}

fn summary(ledger: &Ledger) -> String {
    let count = |is: fn(&Change) -> bool| ledger.changes.iter().filter(|change| is(change)).count();
    format!(
        "stored: {}, refused: {}, no answer: {}, conflicts: {}",
        count(|change| change.revision().is_some()),
        count(Change::is_refused),
        count(|change| change.sent.is_some() && change.answer.is_none()),
        ledger
            .reports
            .values()
            .next()
            .map_or(0, |report| report.conflicts.len()),
    )
}

fn draw_nodes(rng: &mut SeededRng) -> ClusterPlan {
    let count = 3 + rng.below(3);
    let in_first_region = 1 + rng.below(count - 1);
    let places = (0..count).map(|node| NodePlace {
        region: usize::from(node >= in_first_region),
        zone: 1,
        starts: Duration::ZERO,
    });

    ClusterPlan {
        nodes: NODES[..count].to_vec(),
        places: places.collect(),
        endpoints: ENDPOINTS.to_vec(),
        seeds: vec![0],
        ..ClusterPlan::default()
    }
}

fn draw_cut(rng: &mut SeededRng, plan: &ClusterPlan) -> Fault {
    let (kind, begins) = (
        FaultKind::cut(
            "between the regions",
            &plan.hosts_of(0),
            &plan.hosts_of(1),
            false,
        ),
        rng.millis(6_000..=9_000),
    );

    Fault {
        kind,
        begins,
        ends: begins + rng.millis(9_000..=18_000),
    }
}

fn draw_changes(rng: &mut SeededRng, plan: &ClusterPlan, cut: Duration) -> Vec<Change> {
    let mut changes = vec![
        Change::new(FIRST_CHANGE, 0, "main", Action::Put(Content::Provider)),
        Change::new(
            FIRST_CHANGE + Duration::from_millis(500),
            0,
            "shop",
            Action::Put(Content::Service(LIVE_ENDPOINT)),
        ),
    ];

    let (clash, swap) = (CLASHES[rng.below(CLASHES.len())], rng.below(2));
    for region in 0..2 {
        let nodes: Vec<usize> = plan.nodes_of(region).collect();
        for (document, action) in [
            clash[region ^ swap],
            (OF_REGIONS[region], Action::Put(Content::Nothing)),
        ] {
            changes.push(Change::new(
                cut + rng.millis(100..=4_000),
                nodes[rng.below(nodes.len())],
                document,
                action,
            ));
        }
    }

    // Most runs have no `allow_open`, because one such change excuses every open route after it.
    let may_open = rng.one_in(3);

    // Any later change of a document ends its conflict, so half of the runs leave the pair alone.
    let spared = if rng.one_in(2) { &clash[..] } else { &[] };
    for _ in 0..RANDOM_CHANGES {
        let due = cut + rng.millis(0..=(LAST_CHANGE - cut).as_secs() * 1_000 + 1_000)
            - Duration::from_secs(1);
        let (document, action) = draw_action(rng, spared);
        let with_trial = rng.one_in(3) || action == Action::Put(Content::Service(DEAD_ENDPOINT));
        let allow_open = may_open && rng.one_in(2);
        changes.push(Change {
            with_trial,
            allow_open,
            ..Change::new(due, rng.below(plan.nodes.len()), document, action)
        });
    }

    changes
}

fn draw_action(rng: &mut SeededRng, spared: &[(&str, Action)]) -> (&'static str, Action) {
    const ROUTES: &[Content] = &[
        Content::Answer,
        Content::Forward,
        Content::Forward,
        Content::Contested,
        Content::Open,
    ];
    const DOCUMENTS: [(&str, &[Content]); 4] = [
        ("main", &[Content::Provider, Content::Nothing]),
        (
            "shop",
            &[
                Content::Service(LIVE_ENDPOINT),
                Content::Service(DEAD_ENDPOINT),
            ],
        ),
        ("orders", ROUTES),
        ("carts", ROUTES),
    ];

    let documents: Vec<_> = DOCUMENTS
        .into_iter()
        .filter(|(name, _)| spared.iter().all(|(other, _)| other != name))
        .collect();
    let (document, contents) = documents[rng.below(documents.len())];
    let action = match rng.below(10) {
        0 | 1 => Action::Remove,
        2 => Action::Undo,
        3 => Action::Restore(rng.below(10)),
        _ => Action::Put(contents[rng.below(contents.len())]),
    };

    (document, action)
}

/// Generates node kills, at most two for each node, because after three unclean exits a node
/// reverts to an earlier configuration.
fn draw_kills(rng: &mut SeededRng, plan: &ClusterPlan, changes: &[Change]) -> Vec<Fault> {
    let mut kills: Vec<Fault> = Vec::new();
    if rng.one_in(3) {
        let begins = rng.millis(15_000..=26_000);
        for node in 0..plan.nodes.len() {
            kills.push(Fault {
                kind: FaultKind::Crash { node, power: true },
                begins,
                ends: begins + rng.millis(500..=2_000),
            });
        }
    }

    for _ in 0..rng.between(1..=3) {
        // During a change or soon after it, at its node or at another one.
        let change = &changes[changes.len() - 1 - rng.below(RANDOM_CHANGES)];
        let node = if rng.one_in(3) {
            rng.below(plan.nodes.len())
        } else {
            change.node
        };

        let begins = change.due + rng.millis(0..=if change.with_trial { 1_500 } else { 300 });
        let kind = if rng.one_in(5) {
            FaultKind::Restart { node }
        } else {
            FaultKind::Crash {
                node,
                power: rng.one_in(2),
            }
        };

        let ends = begins + rng.millis(1_200..=3_000);
        let earlier: Vec<&Fault> = kills
            .iter()
            .filter(|kill| kill.kind.ends_process() == Some(node))
            .collect();
        if earlier.len() < 2
            && earlier
                .iter()
                .all(|kill| kill.ends + 10 * TICK < begins || ends + 10 * TICK < kill.begins)
        {
            kills.push(Fault { kind, begins, ends });
        }
    }

    kills
}

/// Wrong clocks, and perhaps a cut around one node.
fn draw_other_faults(rng: &mut SeededRng, plan: &ClusterPlan) -> Vec<Fault> {
    let mut faults = Vec::new();
    for _ in 0..rng.between(0..=2) {
        let kind = FaultKind::Clock {
            node: rng.below(plan.nodes.len()),
            ahead: rng.between(0..=7_200).cast_signed() - 3_600,
        };
        let begins = rng.millis(5_000..=15_000);
        faults.push(Fault {
            kind,
            begins,
            ends: begins + rng.millis(3_000..=15_000),
        });
    }

    if rng.one_in(2) {
        let mut others = plan.nodes.clone();
        let alone = others.remove(rng.below(others.len()));
        let (kind, begins) = (
            FaultKind::cut("around one node", &[alone], &others, rng.one_in(3)),
            rng.millis(14_000..=24_000),
        );
        faults.push(Fault {
            kind,
            begins,
            ends: begins + rng.millis(2_000..=6_000),
        });
    }

    faults
}
