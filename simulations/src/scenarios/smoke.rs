//! One node between a few callers and one service, on a network with latency and faults.
//!
//! The callers send small and large requests, with and without bodies, on new and on kept
//! connections. After the last fault each caller sends one slow request, and the node is told to
//! drain while these are in progress.

mod body;
mod caller;
mod service;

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
use caller::SmokeCaller;
use config::GatewayConfig;
use node::start;
use service::SmokeService;
use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};
use tokio::{
    sync::{Barrier, Notify},
    time::sleep,
};

const PROMISES: GatewayPromises = GatewayPromises {
    rate_per_second: 4,
    burst: 3,
    deadline: Duration::from_secs(3),
    attempts: 2,
    nodes: 1,
    drain: Duration::from_secs(5),
    latency_max: Duration::from_millis(40),
};

const LOG: &str = "/var/log/shoal/access.log";

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::from_millis(500),
    bound: Duration::from_secs(4),
    access_log: Some(LOG),
};

const NODE_PORT: u16 = 8080;
const SERVICE_PORT: u16 = 9000;

/// Faults begin within this time from the start.
const FAULTS_BEGIN_WITHIN: Duration = Duration::from_secs(3);

/// The time limit of a run, after which it counts as hung.
const PATIENCE: Duration = Duration::from_secs(90);

/// Runs the scenario. It has no invariants besides those of every run.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (LinkFaults, GatewayPromises, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "smoke");
    let mut faults = LinkFaults::draw(&mut SeededRng::named(seed, "faults"), FAULTS_BEGIN_WITHIN);
    trace.planned(faults.len());
    faults.remove_indexes(without);
    let callers = u32::try_from(rng.between(3..=6)).expect("the range fits");
    let requests = u32::try_from(rng.between(8..=20)).expect("the range fits");
    let write_max = if rng.one_in(3) { 700 } else { usize::MAX };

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

    let service = SmokeService::new(seed, history.clone());
    sim.host("service", move || service.clone().serve(SERVICE_PORT));

    let names = HostNames::from([("service.internal".to_owned(), vec![sim.lookup("service")])]);
    let world = SimWorld::new("node", seed, write_max, names, trace.clone());
    let stop = Arc::new(Notify::new());
    {
        let (stop, history) = (Arc::clone(&stop), history.clone());
        sim.host("node", move || {
            node(world.clone(), Arc::clone(&stop), history.clone())
        });
    }

    // The last requests of all callers are in progress when the node is told to drain.
    let (together, calm) = (
        Arc::new(Barrier::new(callers as usize)),
        faults.end() + 2 * PROMISES.latency_max,
    );
    let node = SocketAddr::new(sim.lookup("node"), NODE_PORT);
    sim.client("caller", {
        let history = history.clone();
        async move {
            for number in 0..callers {
                let caller = SmokeCaller::new(seed, number, node, history.clone());
                tokio::spawn(caller.ask(requests, Arc::clone(&together), calm));
            }

            // Connections that callers leave open need this host's runtime until they end.
            sleep(2 * PATIENCE).await;
            Ok(())
        }
    });

    let mut draining_at = None;
    while sim.elapsed() < PATIENCE {
        faults.apply(&sim, trace);
        if let Err(error) = sim.step() {
            trace.line("network", format_args!("the simulation ends: {error}"));
            break;
        }

        shim::advance_to(sim.elapsed());
        let record = history.record();
        let all_asked = record.exchanges.len() == (callers * requests) as usize;
        if draining_at.is_none() && all_asked {
            // By then the last bytes of the last request have arrived.
            draining_at = Some(sim.elapsed() + 2 * PROMISES.latency_max);
        }

        if draining_at == Some(sim.elapsed()) {
            trace.line("network", "the node is told to drain");
            stop.notify_one();
        }

        if !record.left.is_empty() && record.callers_done == callers {
            break;
        }
    }

    if let Err(error) = history.count_threads() {
        trace.line(
            "network",
            format_args!("the threads cannot be counted: {error}"),
        );
    }

    (faults, PROMISES, Vec::new())
}

/// The configuration of the node.
fn gateway(world: &SimWorld) -> GatewayConfig {
    let GatewayPromises {
        rate_per_second,
        burst,
        deadline,
        attempts,
        ..
    } = PROMISES;

    let text = format!(
        r#"
        [node]
        drain = {{ wait = "{wait}ms", bound = "{bound}ms" }}

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none"

        [service.only]
        endpoints = ["http://service.internal:{SERVICE_PORT}"]
        protocol = "h1"
        deadlines = {{ total = "{deadline}ms", connect = "1s" }}
        retry = {{ max = {retries} }}

        [[route]]
        match = "/**"
        service = "only"
        max_body = "64KiB"

        [[route]]
        match = "/limited/**"
        service = "only"
        max_body = "64KiB"
        limit = "{rate_per_second}/s burst {burst} per client_ip"

        [[route]]
        match = "/changed/**"
        service = "only"
        max_body = "64KiB"
        response.json = {{ remove = ["secret"] }}

        [admin]
        enabled = false

        [telemetry]
        access_log = {{ to = {{ file = "{log}" }}, headers = ["x-request"] }}
        "#,
        wait = DRAIN_OPTIONS.wait.as_millis(),
        bound = DRAIN_OPTIONS.bound.as_millis(),
        deadline = deadline.as_millis(),
        retries = attempts - 1,
        log = LOG,
    );

    let loaded = config_reader::load_text(Path::new("/etc/shoal.toml"), &text, world);
    assert!(
        loaded.problems.is_empty(),
        "the gateway of this scenario has no mistakes: {:?}",
        loaded.problems
    );

    loaded.gateway.expect("a gateway without problems exists")
}

/// Starts the node, waits for `stop`, and drains the node.
async fn node(world: SimWorld, stop: Arc<Notify>, history: History) -> turmoil::Result {
    let running = start(Arc::new(world.clone()), gateway(&world)).await?;
    stop.notified().await;
    drain_node::drain_node(running, &world, &DRAIN_OPTIONS, &history).await
}
