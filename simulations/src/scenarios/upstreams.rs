//! One node and a service whose endpoints crash, are slow, flap and are cut off, while an operator
//! kills and stalls actors.
//!
//! Callers send requests all the time, and the operator polls the admin API ten times per second.
//! At least one endpoint has no fault. After the last fault, and the time that its effects may
//! last, the operator polls once more, and the node drains.

mod caller;
mod endpoint;
mod operator;
mod plan;
mod promises;

use super::drain_node::{self, DrainOptions};
use crate::{
    faults::LinkFaults,
    history::History,
    invariants::{GatewayPromises, Violation},
    rng::SeededRng,
    shim,
    trace::Trace,
    world::{HostNames, SimWorld},
};
use caller::UpstreamsCaller;
use cluster::lock;
use config::GatewayConfig;
use endpoint::UpstreamsEndpoint;
use node::start;
use operator::{UpstreamsFindings, UpstreamsOperator};
use plan::UpstreamsPlan;
use promises::UpstreamsRecords;
use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::Notify, time::sleep};

const PROMISES: GatewayPromises = GatewayPromises {
    rate_per_second: 1,
    burst: 1,
    deadline: Duration::from_secs(2),
    attempts: 3,
    nodes: 1,
    drain: Duration::from_secs(5),
    latency_max: Duration::from_millis(10),
};

const NODE_PORT: u16 = 8080;
const ENDPOINT_PORT: u16 = 9000;
const ENDPOINTS: [&str; 5] = ["shop-1", "shop-2", "shop-3", "shop-4", "shop-5"];
const SERVICE: &str = "shop";

/// Settings of the node, which the invariants refer to.
const FIRST_BYTE: Duration = Duration::from_millis(300);
const PROBE_EVERY: Duration = Duration::from_millis(250);
const PROBE_WITHIN: Duration = Duration::from_millis(200);
const PROBES_FAIL: u32 = 2;
const EJECTED_MAX: Duration = Duration::from_secs(2);
const MIN_HEALTHY: usize = 3;

/// Faults begin within this time from the start.
const FAULTS_BEGIN_WITHIN: Duration = Duration::from_secs(5);
/// Longest time that the effects of a fault last: the longest ejection with its jitter, the probes
/// that a flapping endpoint has to pass, and the first requests to it.
const RECOVERED_WITHIN: Duration = Duration::from_secs(6);
/// The time limit of a run, after which it counts as hung.
const PATIENCE: Duration = Duration::from_secs(60);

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
    let mut rng = SeededRng::named(seed, "upstreams");
    let mut plan = UpstreamsPlan::draw(&mut SeededRng::named(seed, "plan"));
    trace.planned(plan.faults().len());
    plan.remove_indexes(without);
    let callers = u32::try_from(rng.between(2..=4)).expect("the range fits");

    let mut builder = turmoil::Builder::new();
    builder
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * PATIENCE)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(PROMISES.latency_max)
        .tcp_capacity(1_024)
        .rng_seed(rng.draw());

    if rng.one_in(2) {
        builder.enable_random_order();
    }
    let mut sim = builder.build();

    let mut names = HostNames::new();
    let mut open = Vec::new();
    for (at, host) in ENDPOINTS.into_iter().enumerate() {
        let endpoint = UpstreamsEndpoint::new(seed, host, plan.own_faults(at), history.clone());
        open.push(endpoint.open());
        sim.host(host, move || endpoint.clone().serve(ENDPOINT_PORT));
        names.insert(format!("{host}.internal"), vec![sim.lookup(host)]);
    }

    let world = SimWorld::new("node", seed, usize::MAX, names, trace.clone());
    let stop = Arc::new(Notify::new());
    let findings = Arc::new(Mutex::new(UpstreamsFindings::default()));
    {
        let operator =
            UpstreamsOperator::new(open, plan.drills(), Arc::clone(&findings), trace.clone());
        let stop = Arc::clone(&stop);
        let history = history.clone();
        let probes = plan.probes;
        sim.host("node", move || {
            node(
                world.clone(),
                probes,
                operator.clone(),
                Arc::clone(&stop),
                history.clone(),
            )
        });
    }

    let node = SocketAddr::new(sim.lookup("node"), NODE_PORT);
    let stop_callers = Arc::new(AtomicBool::new(false));
    sim.client("caller", {
        let history = history.clone();
        let stop_callers = Arc::clone(&stop_callers);
        async move {
            for number in 0..callers {
                tokio::spawn(
                    UpstreamsCaller::new(seed, number, node, history.clone())
                        .ask(Arc::clone(&stop_callers)),
                );
            }

            // Connections that callers leave open need this host's runtime until they end.
            sleep(2 * PATIENCE).await;
            Ok(())
        }
    });

    let calm = plan.end() + RECOVERED_WITHIN;
    let mut is_draining = false;
    while sim.elapsed() < PATIENCE {
        plan.apply(&mut sim, trace);
        if let Err(error) = sim.step() {
            trace.line("network", format_args!("the simulation ends: {error}"));
            break;
        }

        shim::advance_to(sim.elapsed());
        if sim.elapsed() >= calm {
            stop_callers.store(true, Relaxed);
        }

        let record = history.record();
        if !is_draining && record.callers_done == callers {
            is_draining = true;
            trace.line("network", "the node is told to drain");
            stop.notify_one();
        }

        if !record.left.is_empty() {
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
    let violations = UpstreamsRecords {
        record: &history.record(),
        findings: &findings,
        plan: &plan,
    }
    .violations();

    (LinkFaults::none(), PROMISES, violations)
}

/// The configuration of the node.
fn gateway(world: &SimWorld, probes: bool) -> GatewayConfig {
    let health = if probes {
        let every = PROBE_EVERY.as_millis();
        let within = PROBE_WITHIN.as_millis();
        format!(
            "[service.{SERVICE}.health]\npath = \"/health\"\ninterval = \"{every}ms\"\n\
             timeout = \"{within}ms\"\nunhealthy = {PROBES_FAIL}\nhealthy = 2"
        )
    } else {
        String::new()
    };

    let endpoints: Vec<String> = ENDPOINTS
        .iter()
        .map(|host| format!("\"http://{host}.internal:{ENDPOINT_PORT}\""))
        .collect();
    let text = format!(
        r#"
        [node]
        drain = {{ wait = "{wait}ms", bound = "{bound}ms" }}

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none"

        [service.{SERVICE}]
        endpoints = [{endpoints}]
        protocol = "h1"
        deadlines = {{ total = "{deadline}ms", connect = "250ms", first_byte = "{first_byte}ms" }}
        retry = {{ max = {retries} }}
        slow_start = {{ window = "1s" }}

        {health}

        [service.{SERVICE}.outlier]
        consecutive_5xx = 3
        consecutive_gateway_failure = 3
        consecutive_local_origin_failure = 3
        interval = "1s"
        base_ejection_time = "1s"
        max_ejection_time = "{ejected}ms"
        max_ejection_percent = "60%"
        min_healthy = {MIN_HEALTHY}

        [[route]]
        match = "/**"
        service = "{SERVICE}"

        [drills]
        allow = true

        [telemetry]
        access_log = {{ to = {{ file = "{log}" }}, headers = ["x-request"] }}
        "#,
        wait = DRAIN_OPTIONS.wait.as_millis(),
        bound = DRAIN_OPTIONS.bound.as_millis(),
        endpoints = endpoints.join(", "),
        deadline = PROMISES.deadline.as_millis(),
        first_byte = FIRST_BYTE.as_millis(),
        retries = PROMISES.attempts - 1,
        ejected = EJECTED_MAX.as_millis(),
        log = LOG,
    );

    let loaded = config_reader::load_text(Path::new("/etc/shoal.toml"), &text, world);
    assert!(
        loaded.gateway.is_some(),
        "the gateway of this scenario has no mistakes: {:?}",
        loaded.problems
    );

    loaded.gateway.expect("a gateway without mistakes exists")
}

/// Starts the node, runs the operator until `stop`, and drains the node.
async fn node(
    world: SimWorld,
    probes: bool,
    operator: UpstreamsOperator,
    stop: Arc<Notify>,
    history: History,
) -> turmoil::Result {
    let running = start(Arc::new(world.clone()), gateway(&world, probes)).await?;
    let admin = running
        .admin_address()
        .ok_or("this gateway has an admin listener")?;
    operator
        .work(admin, running.admin_token().reveal(), &stop)
        .await?;
    drain_node::drain_node(running, &world, &DRAIN_OPTIONS, &history).await
}
