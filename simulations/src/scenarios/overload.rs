//! Complete nodes of one region proxy to a service that has an `overload` policy, while callers
//! send three times its capacity.
//!
//! Seeds take the [`CASES`] in turn. They also decide when requests come, whether from one address
//! or from many, and the details of a fault.

use super::{
    cluster::{
        ClusterSetup, PEER_PORT, SEEDS, STATE, SimCluster, TICK, loopback,
        operator::{ClusterFindings, ClusterOperator},
        plan::{ClusterPlan, Fault, FaultKind, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
    spike::{
        CALLERS_NETWORK, IN_TIME_FACTOR, SETTLING, ServicePlaces, SpikeCallers, SpikeFigures,
        SpikeRoute, SpikeTimes, WORK,
    },
    trial::RegionEndpoints,
};
use crate::{
    faults::LinkFaults,
    history::History,
    invariants::{GatewayPromises, Violation},
    rng::SeededRng,
    shim,
    trace::Trace,
    world::HostNames,
};
use ::cluster::lock;
use config::Importance;
use hyper::{HeaderMap, Method, header};
use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::sleep;

/// The number of nodes and the fault of the seeds 1 to 5, 6 to 10, and so on.
const CASES: [(usize, Option<SpikeFault>); 5] = [
    (1, None),
    (10, None),
    (10, Some(SpikeFault::Cut)),
    (10, Some(SpikeFault::DeciderLoss)),
    (10, Some(SpikeFault::Start)),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SpikeFault {
    /// Two groups of nodes do not hear each other for the rest of the spike. Both reach the
    /// service.
    Cut,
    /// The node that makes the region's overload decisions is killed, and does not come back.
    DeciderLoss,
    /// The nodes start after the spike has begun, so none has measured the service under normal
    /// load. The service has `latency`.
    Start,
}

const SERVICE: &str = "shop";
const FILE: &str = "/etc/shoal.toml";
const NODE_PORT: u16 = 8080;
const ENDPOINT_PORT: u16 = 9000;

/// The time of the first request, by which the nodes have found each other.
const FIRST_REQUEST: Duration = Duration::from_secs(4);

/// How long it is calm before the spike, how long the spike is judged, and how long it is calm
/// afterwards.
const BEFORE: Duration = Duration::from_secs(8);
const JUDGED: Duration = Duration::from_secs(6);
const AFTER: Duration = Duration::from_secs(6);

/// The time after a fault that is not judged.
const FAULT_SETTLING: Duration = Duration::from_secs(5);

/// Above this many nodes the operators poll rarely, because lists of members would cost more than
/// the requests.
const POLLED_OFTEN_MAX: usize = 20;

/// The time limit of a run, after which it counts as hung.
const PATIENCE: Duration = Duration::from_secs(60);

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::ZERO,
    bound: Duration::from_secs(4),
    access_log: None,
};

/// Callers do not use the common record, so only the invariants about drains, panics and threads
/// apply.
const PROMISES: GatewayPromises = GatewayPromises {
    rate_per_second: 1,
    burst: 1,
    deadline: PATIENCE,
    attempts: 1,
    nodes: 0,
    drain: Duration::from_secs(6),
    latency_max: Duration::from_millis(2),
};

struct OverloadPlan {
    cluster: Arc<ClusterPlan>,
    fault: Option<SpikeFault>,
    /// When the fault comes, or the last node starts.
    fault_at: Duration,
    times: SpikeTimes,
    callers: u32,
}

/// Runs the seed's case, with `nodes` in place of its own number if that is given. The last value
/// is a summary.
pub(super) fn run(
    seed: u64,
    nodes: Option<usize>,
    trace: &Trace,
    history: &History,
) -> (LinkFaults, GatewayPromises, Vec<Violation>, String) {
    let mut rng = SeededRng::named(seed, "overload");
    let (usual_nodes, fault) = CASES[(seed.wrapping_sub(1) % CASES.len() as u64) as usize];
    let plan = draw(nodes.unwrap_or(usual_nodes), fault, &mut rng);
    let cluster = &plan.cluster;
    let times = plan.times;

    let mut sim = turmoil::Builder::new()
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * PATIENCE)
        .tick_duration(TICK)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(PROMISES.latency_max)
        .tcp_capacity(4_096)
        .rng_seed(rng.draw())
        .build();

    let stay = vec![(ENDPOINT_PORT, false)];
    let endpoints = RegionEndpoints {
        stay,
        leave: Vec::new(),
        moved: Arc::default(),
        places: ServicePlaces::default(),
    };
    sim.host(SERVICE, move || endpoints.clone().serve());

    let findings = Arc::<Mutex<ClusterFindings>>::default();
    let register = Arc::default();
    let setup = ClusterSetup {
        seed,
        file: PathBuf::from(FILE),
        names: HostNames::from([(format!("{SERVICE}.internal"), vec![sim.lookup(SERVICE)])]),
        moved: HostNames::new(),
        replacements: Vec::new(),
        environment: HashMap::new(),
        drain_options: DRAIN_OPTIONS,
        operator: &|node| ClusterOperator::new((seed, node), cluster, &findings, &register, trace),
        files: &|node| vec![(PathBuf::from(FILE), file(&plan, node).into_bytes())],
    };

    let near = (Duration::from_millis(1), PROMISES.latency_max);
    let mut sim_cluster = SimCluster::build(
        &mut sim,
        cluster,
        Latencies { near, far: near },
        setup,
        trace,
        history,
    );

    let asked = Arc::default();
    let callers = SpikeCallers {
        service: 0,
        routes: vec![
            route("/browse", Importance::Normal),
            route("/checkout", Importance::Critical),
        ],
        count: plan.callers,
        nodes: cluster
            .nodes
            .iter()
            .zip(&sim_cluster.machines)
            .map(|(name, host)| (sim.lookup(*name), Arc::clone(&host.up)))
            .collect(),
        times,
        in_time: IN_TIME_FACTOR * WORK,
        asked: Arc::clone(&asked),
        trace: trace.clone(),
    };

    sim.client("callers", async move {
        callers.ask(SeededRng::named(seed, "callers")).await;

        // Connections that callers leave open need this host's runtime until they end.
        sleep(2 * PATIENCE).await;
        Ok(())
    });

    let mut kill_at = (fault == Some(SpikeFault::DeciderLoss)).then_some(plan.fault_at);
    let mut drain_at = Some(times.last + Duration::from_secs(1));
    let survivors = cluster.nodes.len() - usize::from(kill_at.is_some());
    while sim.elapsed() < PATIENCE && sim_cluster.left() < survivors {
        sim_cluster.advance(&mut sim);

        // Which node is the oldest depends on the clocks of the nodes, so the plan cannot name it.
        if kill_at.take_if(|at| *at <= sim.elapsed()).is_some() {
            let node = decider(cluster, &lock(&findings));
            trace.line(
                "network",
                format_args!("crash of {}, which decides", cluster.nodes[node]),
            );
            sim_cluster.machines[node].up.store(false, Relaxed);
            sim.crash(cluster.nodes[node]);
        }

        if drain_at.take_if(|at| *at <= sim.elapsed()).is_some() {
            sim_cluster.end();
        }

        if let Err(error) = sim.step() {
            trace.line("network", format_args!("the simulation ends: {error}"));
            break;
        }

        shim::advance_to(sim.elapsed());
    }

    if let Err(error) = history.count_threads() {
        trace.line(
            "network",
            format_args!("the threads cannot be counted: {error}"),
        );
    }

    let figures = SpikeFigures::new(&lock(&asked), &times, times.ends - JUDGED);
    let violations = if fault.is_some() {
        figures.violations_with_fault(SERVICE)
    } else {
        figures.violations(SERVICE)
    };

    let fault = fault.map_or_else(String::new, |fault| format!(" with {fault:?}"));
    let summary = format!(
        "to {} callers at {} nodes{fault}: {figures}",
        plan.callers,
        cluster.nodes.len()
    );

    (
        LinkFaults::none(),
        GatewayPromises {
            nodes: survivors,
            ..PROMISES
        },
        violations,
        summary,
    )
}

fn draw(nodes: usize, fault: Option<SpikeFault>, rng: &mut SeededRng) -> OverloadPlan {
    let is_start = fault == Some(SpikeFault::Start);
    let (first, begins) = if is_start {
        (Duration::ZERO, Duration::ZERO)
    } else {
        (FIRST_REQUEST, FIRST_REQUEST + BEFORE)
    };

    let place = |_| NodePlace {
        region: 0,
        zone: 1,
        starts: if is_start {
            rng.millis(0..=1_000)
        } else {
            Duration::ZERO
        },
    };

    let mut cluster = ClusterPlan {
        // turmoil needs static names. The process runs one scenario, so the leak is bounded.
        nodes: (1..=nodes)
            .map(|number| &*format!("n{number}").leak())
            .collect(),
        places: (0..nodes).map(place).collect(),
        endpoints: vec![SERVICE],
        seeds: vec![0],
        is_long: nodes > POLLED_OFTEN_MAX,
        ..ClusterPlan::default()
    };

    let fault_at = if is_start {
        cluster.started()
    } else {
        begins + rng.millis(0..=3_000)
    };

    let ends = JUDGED
        + if fault.is_some() {
            fault_at + FAULT_SETTLING
        } else {
            begins + SETTLING
        };

    if fault == Some(SpikeFault::Cut) {
        let (one, two) = cluster.nodes.split_at(1 + rng.below(nodes - 1));
        let kind = FaultKind::cut(
            &format!("between {} and {} nodes", one.len(), two.len()),
            one,
            two,
            false,
        );

        cluster.faults.push(Fault {
            kind,
            begins: fault_at,
            ends,
        });
    }

    let callers = if rng.one_in(2) { 1 } else { 1_000 };
    OverloadPlan {
        cluster: Arc::new(cluster),
        fault,
        fault_at,
        times: SpikeTimes {
            first,
            begins,
            ends,
            last: ends + AFTER,
        },
        callers,
    }
}

/// Returns the node that makes the region's overload decisions: the oldest member in the latest
/// poll.
fn decider(plan: &ClusterPlan, findings: &ClusterFindings) -> usize {
    let members = findings
        .polls
        .last()
        .into_iter()
        .flat_map(|poll| &poll.members);
    members
        .min_by_key(|(node, seen)| (seen.generation, plan.nodes[**node]))
        .map_or(0, |(node, _)| *node)
}

fn route(path: &str, importance: Importance) -> SpikeRoute {
    let headers = HeaderMap::from_iter([(
        header::HOST,
        header::HeaderValue::from_static("shop.example"),
    )]);

    SpikeRoute {
        importance,
        port: NODE_PORT,
        method: Method::GET,
        target: path.to_owned(),
        headers,
        named_by: Vec::new(),
    }
}

/// The configuration file of a node.
fn file(plan: &OverloadPlan, node: usize) -> String {
    format!(
        r#"
        [node]
        name = "{name}"
        state_dir = "{STATE}"
        trusted_proxies = ["{CALLERS_NETWORK}"]

        [cluster]
        name = "sim"
        bind = "{address}:{PEER_PORT}"
        join = ["dns:{SEEDS}:{PEER_PORT}"]
        only_replica = true

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none"

        [service.{SERVICE}]
        endpoints = ["http://{SERVICE}.internal:{ENDPOINT_PORT}"]
        overload = {overload}

        [[route]]
        match = "/browse"
        service = "{SERVICE}"

        [[route]]
        match = "/checkout"
        service = "{SERVICE}"
        importance = "critical"

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        name = plan.cluster.nodes[node],
        address = loopback(node),
        overload = if plan.fault == Some(SpikeFault::Start) {
            r#"{ latency = "150ms" }"#
        } else {
            "true"
        },
    )
}
