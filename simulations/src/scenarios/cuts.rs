//! A whole cluster whose nodes are cut off from each other, crash and come back, while callers send
//! requests to all of them.
//!
//! Each node has its own address, disk and wall clock. Each region has an endpoint, which its nodes
//! prefer. An operator at each node polls the members twice per second. Faults come in episodes:
//! some last until all nodes must have noticed, others are too short for that. After the last fault
//! the cluster gets the time in which it has to recover.
//! Then the operators poll once more, and the nodes drain.

mod caller;
mod draw;
mod endpoint;
mod promises;

use super::{
    cluster::{
        ClusterSetup, PEER_PORT, SEEDS, SETTLED_WITHIN, SimCluster, TICK,
        key_operator::KeyRegister,
        loopback,
        operator::{ClusterFindings, ClusterOperator},
        plan::{ClusterPlan, Latencies},
    },
    drain_node::DrainOptions,
};
use crate::{
    faults::{LinkFaults, remove_indexes},
    history::History,
    invariants::{GatewayPromises, Violation},
    rng::SeededRng,
    shim,
    trace::Trace,
    world::HostNames,
};
use caller::CutsCaller;
use cluster::lock;
use endpoint::CutsEndpoint;
use promises::{CutsRecords, LOGGED_WITHIN};
use std::{
    collections::HashMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;

const PROMISES: GatewayPromises = GatewayPromises {
    rate_per_second: 1,
    burst: 1,
    deadline: Duration::from_secs(3),
    attempts: 3,
    // Set from the plan.
    nodes: 0,
    drain: Duration::from_secs(6),
    latency_max: Duration::from_millis(30),
};

const NODES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
const ENDPOINTS: [&str; 3] = ["shop-1", "shop-2", "shop-3"];
const SERVICE: &str = "shop";

const FILE: &str = "/etc/shoal.toml";
const NODE_PORT: u16 = 8080;
const ENDPOINT_PORT: u16 = 9000;

/// Long enough for all nodes to notice a change, and for some polls after that.
const QUIET: Duration = Duration::from_secs(12);
/// How long a node takes to notice that an endpoint can be reached, or cannot.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// The time limit of a run, after which it counts as hung.
const PATIENCE: Duration = Duration::from_secs(240);

const LOG: &str = "/var/log/shoal/access.log";

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::from_millis(500),
    bound: Duration::from_secs(4),
    access_log: Some(LOG),
};

/// Runs the scenario and checks its own invariants.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (LinkFaults, GatewayPromises, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "cuts");
    let mut plan = draw::draw(&mut SeededRng::named(seed, "plan"));
    trace.planned(plan.faults.len());
    remove_indexes(&mut plan.faults, without);

    let plan = Arc::new(plan);
    let count = plan.places.len();
    for (name, place) in plan.nodes.iter().zip(&plan.places) {
        trace.line("network", format_args!("{name} is in {place}"));
    }

    let mut builder = turmoil::Builder::new();
    builder
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * PATIENCE)
        .tick_duration(TICK)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(PROMISES.latency_max)
        .tcp_capacity(1_024)
        .rng_seed(rng.draw());

    if rng.one_in(2) {
        builder.enable_random_order();
    }
    let mut sim = builder.build();

    let mut names = HostNames::new();
    for host in &plan.endpoints {
        let endpoint = CutsEndpoint::new(seed, host, history.clone());
        sim.host(*host, move || endpoint.clone().serve(ENDPOINT_PORT));
        names.insert(format!("{host}.internal"), vec![sim.lookup(*host)]);
    }

    let findings = Arc::new(Mutex::new(ClusterFindings::default()));
    let register = Arc::new(Mutex::new(KeyRegister::default()));
    let setup = ClusterSetup {
        seed,
        file: PathBuf::from(FILE),
        names,
        moved: HostNames::new(),
        replacements: Vec::new(),
        environment: HashMap::new(),
        drain_options: DRAIN_OPTIONS,
        operator: &|node| ClusterOperator::new((seed, node), &plan, &findings, &register, trace),
        files: &|node| vec![(PathBuf::from(FILE), file(&plan, node).into_bytes())],
    };

    let near = (Duration::from_millis(1), PROMISES.latency_max);
    let mut sim_cluster = SimCluster::build(
        &mut sim,
        &plan,
        Latencies { near, far: near },
        setup,
        trace,
        history,
    );

    let stop_callers = Arc::new(AtomicBool::new(false));
    let callers: Vec<CutsCaller> = (0..)
        .zip(plan.nodes.iter().zip(&sim_cluster.machines))
        .map(|(number, (name, machine))| {
            let node = SocketAddr::new(sim.lookup(*name), NODE_PORT);
            CutsCaller::new(seed, number, node, Arc::clone(&machine.up), history.clone())
        })
        .collect();

    sim.client("caller", {
        let stop_callers = Arc::clone(&stop_callers);
        async move {
            for caller in callers {
                tokio::spawn(caller.ask(Arc::clone(&stop_callers)));
            }

            // Connections that callers leave open need this host's runtime until they end.
            sleep(2 * PATIENCE).await;
            Ok(())
        }
    });

    let calm = plan.end() + QUIET;
    let mut is_draining = false;
    while sim.elapsed() < PATIENCE {
        for node in sim_cluster.advance(&mut sim) {
            let caller = u32::try_from(node).expect("there are few nodes");
            history.crashed(caller, sim.elapsed().saturating_sub(LOGGED_WITHIN));
        }

        if let Err(error) = sim.step() {
            trace.line("network", format_args!("the simulation ends: {error}"));
            break;
        }

        shim::advance_to(sim.elapsed());
        if sim.elapsed() >= calm {
            stop_callers.store(true, Relaxed);
        }

        if !is_draining && history.record().callers_done as usize == count {
            is_draining = true;
            sim_cluster.end();
        }

        if sim_cluster.left() == count {
            break;
        }
    }

    if let Err(error) = history.count_threads() {
        trace.line(
            "network",
            format_args!("the threads cannot be counted: {error}"),
        );
    }

    let findings = lock(&findings);
    let mut violations = CutsRecords {
        record: &history.record(),
        findings: &findings,
        plan: &plan,
    }
    .violations();
    violations.extend(findings.violations(&plan.nodes));
    violations.extend(lock(&register).violations(&plan.nodes));

    (
        LinkFaults::none(),
        GatewayPromises {
            nodes: count,
            ..PROMISES
        },
        violations,
    )
}

/// The configuration file of a node.
fn file(plan: &ClusterPlan, node: usize) -> String {
    let place = plan.places[node];
    let endpoints = plan.endpoints.iter().zip(1..).map(|(host, region)| {
        format!("{{ url = \"http://{host}.internal:{ENDPOINT_PORT}\", region = \"r{region}\" }}")
    });

    format!(
        r#"
        [node]
        name = "{name}"
        region = "r{region}"
        zone = "z{zone}"
        state_dir = "/var/lib/shoal"
        drain = {{ wait = "{wait}ms", bound = "{bound}ms" }}

        [cluster]
        name = "sim"
        bind = "{address}:{PEER_PORT}"
        advertise = "{address}:{PEER_PORT}"
        join = ["dns:{SEEDS}:{PEER_PORT}"]
        only_replica = true

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none"

        [service.{SERVICE}]
        endpoints = [{endpoints}]
        protocol = "h1"
        deadlines = {{ total = "{deadline}ms", connect = "250ms", first_byte = "500ms" }}
        retry = {{ max = {retries} }}

        [service.{SERVICE}.health]
        path = "/health"
        interval = "1s"
        timeout = "500ms"
        unhealthy = 2
        healthy = 2

        [[route]]
        match = "/**"
        service = "{SERVICE}"

        [telemetry]
        access_log = {{ to = {{ file = "{log}" }}, headers = ["x-request"] }}
        "#,
        name = plan.nodes[node],
        region = place.region + 1,
        zone = place.zone,
        wait = DRAIN_OPTIONS.wait.as_millis(),
        bound = DRAIN_OPTIONS.bound.as_millis(),
        address = loopback(node),
        endpoints = endpoints.collect::<Vec<String>>().join(", "),
        deadline = PROMISES.deadline.as_millis(),
        retries = PROMISES.attempts - 1,
        log = LOG,
    )
}
