//! Checks the gateway's guarantees (promises) across combinations of features. One to three nodes
//! serve routes with random features to callers of all kinds, while operators administer the
//! cluster.
//!
//! `plan` generates a random run from `features`, and `texts` writes its configuration. `caller`,
//! `endpoint`, `ext_proc`, `issuer` and `operator` carry out the run and record it in the `ledger`,
//! which `promises` checks. `routes` is their simple model of the configuration. `known` lists
//! failures that are not fixed yet, and `coverage` counts the combinations that were tested.
//! `tunnels` has the tunnels of a run, with their callers and endpoints, and `lookups` its lookups.

mod caller;
mod calls;
mod coverage;
mod endpoint;
mod ext_proc;
mod features;
mod issuer;
mod known;
mod ledger;
mod lookups;
mod machines;
mod operator;
mod plan;
mod promises;
mod routes;
mod texts;
mod tunnels;

use super::{
    cluster::{
        ClusterSetup, NodeOperator, SimCluster, new_simulation,
        plan::{ClusterPlan, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
};
use crate::{
    history::History, invariants::Violation, rng::SeededRng, shim, trace::Trace, world::HostNames,
};
use calls::Place;
pub(crate) use coverage::Coverage;
use ledger::{Ledger, SharedLedger};
use machines::{Machines, ProcessOrder};
use operator::Operator;
use plan::Plan;
use promises::{Finding, Promise};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tunnels::connections::keep_connecting;

/// The names of the nodes. The third is in another region. The fourth runs only once an operator
/// has added it.
const NODES: [&str; 4] = ["a", "b", "c", "d"];

const TICK: Duration = Duration::from_millis(10);

/// Returns a summary and the broken invariants.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (String, Vec<Violation>) {
    let plan = Rc::new(Plan::draw(seed, without, trace));
    for line in plan.describe().lines() {
        trace.line(crate::trace::PLAN, line);
    }

    let ledger = SharedLedger::new(trace.clone(), plan.documents.clone());
    ledger.lock().denies_street = plan.defaults().has_locks;
    if let Some(tunnels) = &plan.tunnels {
        ledger.lock().offer_tunnels(&tunnels.first);
    }

    let (played, logged) = shim::with_standard_error_kept(|| play(seed, &plan, &ledger, history));
    let mut ledger = ledger.lock();
    for line in logged.lines() {
        trace.line("log", line);
    }

    ledger.look_for_secrets("the log of a node", &logged);
    if let Err(error) = played {
        ledger.note(Promise::Truth, "run ends", error);
    }

    judge(&ledger)
}

/// Runs the simulation of a plan. Fails if a node cannot start, or the cluster cannot be set up.
fn play(
    seed: u64,
    plan: &Rc<Plan>,
    ledger: &SharedLedger,
    history: &History,
) -> Result<(), String> {
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (TICK, 2 * TICK),
    };
    let mut sim = new_simulation(seed, TICK, latencies);

    // In this order, which gives them the addresses that the features name.
    let for_store = ledger.clone();
    sim.host("store", move || endpoint::serve(seed, for_store.clone()));
    sim.lookup("office");

    let for_street = ledger.clone();
    let habits = plan.habits.clone();
    sim.host("street", move || {
        let connecting = keep_connecting(for_street.clone(), seed, Place::Street);
        let calling = caller::keep_calling(
            for_street.clone(),
            SeededRng::named(seed, "street"),
            Place::Street,
            habits.clone(),
        );
        async move {
            tokio::task::spawn_local(connecting);
            calling.await
        }
    });

    let cluster_plan = Arc::new(ClusterPlan {
        nodes: NODES.to_vec(),
        // None starts by itself.
        places: [0, 0, 1, 0]
            .map(|region| NodePlace {
                region,
                zone: 1,
                starts: ledger::NEVER,
            })
            .to_vec(),
        endpoints: vec!["store", "street"],
        ..ClusterPlan::default()
    });

    let setup = ClusterSetup {
        seed,
        file: texts::FILE.into(),
        names: HostNames::new(),
        moved: HostNames::new(),
        replacements: Vec::new(),
        environment: texts::environment(),
        drain_options: DrainOptions {
            wait: Duration::ZERO,
            bound: Duration::from_secs(1),
            access_log: None,
        },
        operator: &|_| NodeOperator::Remote,
        files: &|_| vec![(texts::FILE.into(), Vec::new())],
    };

    let trace = ledger.lock().trace.clone();
    let mut cluster = SimCluster::build(&mut sim, &cluster_plan, latencies, setup, &trace, history);
    let orders = Rc::new(RefCell::new(Vec::new()));
    let machines = Machines {
        plan: plan.clone(),
        cluster_plan,
        hosts: cluster.machines.clone(),
        orders: orders.clone(),
        history: history.clone(),
        ledger: ledger.clone(),
        members: BTreeSet::new(),
        running: BTreeSet::new(),
    };

    let callers = caller::keep_calling(
        ledger.clone(),
        SeededRng::named(seed, "office"),
        Place::Office,
        plan.habits.clone(),
    );
    let connecting = keep_connecting(ledger.clone(), seed, Place::Office);
    sim.client("office", async move {
        tokio::task::spawn_local(callers);
        tokio::task::spawn_local(connecting);
        Operator::new(machines, seed).work().await
    });

    loop {
        for order in orders.take() {
            match order {
                ProcessOrder::Start(node) => sim.bounce(NODES[node]),
                ProcessOrder::Kill(node) => cluster.kill(&mut sim, node, false),
            }
        }

        if sim.step().map_err(|error| error.to_string())? {
            return Ok(());
        }
        shim::advance_to(sim.elapsed());
    }
}

/// Checks the recorded run. Returns a summary, and the first violation with each symptom that is
/// not a known failure.
fn judge(ledger: &Ledger) -> (String, Vec<Violation>) {
    let mut known = BTreeSet::new();
    let mut new = BTreeMap::<(Promise, &str), Finding>::new();
    for finding in promises::findings(ledger) {
        match known::known_as(&finding) {
            Some(failure) => _ = known.insert(failure.what),
            None => {
                _ = new
                    .entry((finding.promise, finding.symptom))
                    .or_insert(finding)
            }
        }
    }

    coverage::write(ledger, &known);
    let violation = |finding: Finding| {
        let (number, sentence) = finding.promise.invariant();
        let involved = finding.involved.into_iter().collect::<Vec<_>>().join(" ");
        Violation::new(
            number,
            sentence,
            format!(
                "{}: at {:?}, {}; with {involved}",
                finding.symptom, finding.at, finding.evidence
            ),
        )
    };

    let served = ledger.calls.iter().filter(|call| call.is_served()).count();
    let connections = ledger.connections.iter();
    let relayed = connections.filter(|it| it.endpoint.is_some()).count();
    (
        format!(
            "served: {served} of {}, relayed: {relayed} of {}, known failures: {}",
            ledger.calls.len(),
            ledger.connections.len(),
            known.len()
        ),
        new.into_values().map(violation).collect(),
    )
}
