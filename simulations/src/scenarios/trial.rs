//! An operator's own configuration in a simulated cluster with faults.
//!
//! The regions are those that the file names. Callers in each region send requests that match each
//! route, at twice the rate that its limits allow. The report says what each limit admitted and may
//! admit, which requests failed, and how long the cluster took to recover. The scene `spike` has
//! other callers and another report, in `spiked_services`.

mod caller;
mod demand;
mod directory;
mod envoy_calls;
mod events;
mod guessers;
mod invalid_client;
mod new_key_client;
mod picture;
mod promises;
mod scenes;
mod service;
mod sim_config;
mod spiked_services;
mod store;
mod summary;

use super::{
    cluster::{
        ClusterSetup, LONG_TICK, NodeStart, SimCluster, TICK,
        key_operator::KeyRegister,
        operator::{ClusterFindings, ClusterOperator},
        plan::{ClusterPlan, FaultKind, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
    spike::{ServicePlaces, SpikeCallers},
};
use crate::{
    faults::{LinkFaults, remove_indexes},
    history::History,
    invariants::{GatewayPromises, Violation},
    rng::SeededRng,
    shim,
    trace::Trace,
};
use caller::{TrialCaller, TrialNode, TrialRequest};
use cluster::lock;
use demand::RequestFlow;
use invalid_client::InvalidClient;
use new_key_client::NewKeyClient;
use scenes::{ExtraClient, ExtraClientKind, TrialScript};
pub(crate) use scenes::{SCENES, Scene};
pub(super) use service::RegionEndpoints;
use sim_config::SimConfig;
use spiked_services::SpikedService;
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;

/// The configuration that is used without `--config`.
const EXAMPLE: &str = include_str!("../../two-regions.toml");

/// Returns the example configuration, with host names for its endpoints and any extra settings that
/// the scene needs.
fn example(scene: &Scene) -> String {
    let named = EXAMPLE
        .replace("127.0.0.1:9000", "eu.shop.internal:9000")
        .replace("127.0.0.1:9001", "us.shop.internal:9000");
    if scene.name == "spike" {
        let checkout = "\n[[route]]\nmatch = \"POST /checkout\"\nservice = \"shop\"\n\
                        importance = \"critical\"\n";
        return named.replace("[service.shop]\n", "[service.shop]\noverload = true\n") + checkout;
    }

    if scene.name == "bans" {
        return named + "\n[ban.guessing]\ncount = [401]\nafter = \"20/min\"\n";
    }
    if scene.name != "store" {
        return named;
    }

    // From another region a reply takes a whole round trip.
    let store = "\n[redis]\naddress = \"redis.internal:6379\"\nwait = \"150ms\"\n";
    named.replace("[limit.search]\n", "[limit.search]\nbackend = \"redis\"\n") + store
}

/// Most regions of a configuration.
pub(crate) const REGIONS_MAX: usize = 5;

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::from_millis(500),
    bound: Duration::from_secs(4),
    access_log: None,
};

/// Latency inside a region and between regions.
const LATENCIES: Latencies = Latencies {
    near: (Duration::from_millis(1), Duration::from_millis(2)),
    far: (Duration::from_millis(40), Duration::from_millis(45)),
};

/// How long the run continues after the last fault.
const AFTERWARDS: Duration = Duration::from_secs(25);

/// Callers for each kind of request in each region. They share its rate.
const CALLERS: u32 = 4;

/// What to run.
pub(crate) struct TrialOptions {
    pub(crate) scene: &'static Scene,
    sim_config: SimConfig,
    /// Nodes in each region.
    pub(crate) nodes: usize,
    /// Indexes of faults to leave out.
    pub(crate) without: Vec<usize>,
    /// The operator's file; `None` for the example.
    file: Option<PathBuf>,
}

impl TrialOptions {
    /// Reads the operator's documents and file, or takes the example.
    pub(crate) fn read(
        scene: &'static Scene,
        (documents, file): (Option<&Path>, Option<&Path>),
        environment: HashMap<String, String>,
        nodes: usize,
        without: Vec<usize>,
    ) -> Result<Self, String> {
        let (file, own) = (documents.or(file), documents.and(file));
        let mut sim_config = match file {
            Some(file) => SimConfig::read(file, own, environment)?,
            None => SimConfig::from_text(&example(scene))?,
        };

        let lacks = match scene.name {
            "store" if sim_config.gateway.redis.is_none() => Some("has no [redis]"),
            "invented-keys"
                if demand::flows(&sim_config)
                    .0
                    .iter()
                    .all(|flow| flow.named_by.is_empty()) =>
            {
                Some("has no route whose limits all count by a header")
            }
            "bans" if !sim_config.bans.iter().any(|rule| guessers::is_played(rule)) => {
                Some("has no [ban.NAME] by address with a threshold of up to 1,000")
            }
            "moved-endpoints" if sim_config.ports().1.is_empty() => {
                Some("calls no endpoint by a name")
            }
            "spike"
                if spiked_services::choose(&sim_config, &demand::flows(&sim_config).0)
                    .is_empty() =>
            {
                Some("has no route that sends its requests to one service")
            }
            _ => None,
        };

        if let Some(lacks) = lacks {
            return Err(format!(
                "the file {lacks}, which is what `{}` is about",
                scene.name
            ));
        }

        if scene.name == "bans" {
            sim_config.play_bans()?;
        }

        let regions = sim_config.regions.len();
        if regions > REGIONS_MAX {
            return Err(format!(
                "the file names {regions} regions, and up to {REGIONS_MAX} can be played"
            ));
        }

        Ok(Self {
            scene,
            sim_config,
            nodes,
            without,
            file: file.map(Path::to_owned),
        })
    }
}

/// The records of a finished run.
pub(super) struct TrialRun {
    script: Arc<TrialScript>,
    sim_config: SimConfig,
    flows: Arc<Vec<RequestFlow>>,
    routes_without_request: Vec<Arc<str>>,
    asked: Vec<TrialRequest>,
    /// The services that got a load spike. Empty if the scene has none.
    spiked: Vec<SpikedService>,
    /// The callers that test ban rules. Empty if the scene has no bans.
    guessers: Vec<guessers::Guesser>,
    findings: ClusterFindings,
    /// For each node, when it read its file again and what it serves since then.
    reads: Vec<Vec<(Duration, Option<config::Revision>)>>,
    starts: Vec<Vec<NodeStart>>,
    /// When the store was asked to decide.
    stored: Vec<Duration>,
    /// How long each drain took, in the order in which they ended.
    left_within: Vec<Duration>,
    lasted: Duration,
    /// The error that ended the simulation early, if any.
    broke_off: Option<String>,
    file: Option<PathBuf>,
}

/// The report for the operator.
pub(crate) struct TrialReport {
    pub(crate) summary: String,
    pub(crate) picture: String,
    /// One line for each event, one column for each node.
    pub(crate) events: String,
}

/// Leaks a host name, because turmoil needs static names. The process runs one scenario, so the
/// leak is bounded.
fn host(name: String) -> &'static str {
    name.leak()
}

/// The region's name if it is valid in the name of a node, otherwise a numbered one.
fn label(number: usize, region: &str) -> String {
    let letters = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    if region.chars().all(letters) && region.len() <= 20 {
        region.to_owned()
    } else {
        format!("region{}", number + 1)
    }
}

fn plan(sim_config: &SimConfig, nodes: usize) -> ClusterPlan {
    let store = sim_config.gateway.redis.is_some().then_some("store");
    let mut plan = ClusterPlan {
        seeds: vec![0],
        store,
        ..ClusterPlan::default()
    };

    for (region, name) in sim_config.regions.iter().enumerate() {
        let name = label(region, name);
        plan.endpoints.push(host(format!("{name}-endpoints")));
        for number in 1..=nodes {
            plan.nodes.push(host(format!("{name}-{number}")));
            plan.places.push(NodePlace {
                region,
                zone: 1,
                starts: Duration::ZERO,
            });
        }
    }

    plan
}

/// Runs the scenario and checks its own invariants.
pub(super) fn run(
    seed: u64,
    options: TrialOptions,
    trace: &Trace,
    history: &History,
) -> (LinkFaults, GatewayPromises, Vec<Violation>, TrialRun) {
    let TrialOptions {
        scene,
        mut sim_config,
        nodes,
        without,
        file,
    } = options;
    let mut script = TrialScript {
        regions: sim_config.regions.clone(),
        plan: plan(&sim_config, nodes),
        demand: Vec::new(),
        extra_clients: Vec::new(),
        spike: None,
        rng: SeededRng::named(seed, "script"),
    };
    (scene.write)(&mut script);

    // Shifts each fault by up to 0.9 s, because nodes poll files and other things on full seconds.
    for fault in &mut script.plan.faults {
        let late = script.rng.millis(1..=900);
        fault.begins += late;
        fault.ends += late;
    }

    script.plan.faults.sort_by_key(|fault| fault.begins);
    trace.planned(script.plan.faults.len());
    remove_indexes(&mut script.plan.faults, &without);
    let script = Arc::new(script);
    let plan = Arc::new(script.plan.clone());
    history.record().disks_lose_data = plan.has_unreliable_disk();

    let (flows, routes_without_request) = demand::flows(&sim_config);
    let flows = Arc::new(flows);
    let mut spiked = Vec::new();
    if script.spike.is_some() {
        sim_config.trust_callers();
        spiked = spiked_services::choose(&sim_config, &flows);
    }

    let lasts = script.end() + AFTERWARDS;
    let patience = lasts + Duration::from_secs(60);
    let mut builder = turmoil::Builder::new();
    builder
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * patience)
        .tick_duration(if plan.is_long { LONG_TICK } else { TICK })
        .tcp_capacity(4_096)
        .rng_seed(SeededRng::named(seed, "trial").draw());

    if script.spike.is_some() {
        // The way from callers to nodes counts towards being in time.
        builder
            .min_message_latency(LATENCIES.near.0)
            .max_message_latency(LATENCIES.near.1);
    }

    let mut sim = builder.build();
    let (stay, leave) = sim_config.ports();
    let moved = Arc::new(AtomicBool::new(false));
    let places = ServicePlaces::default();
    for host in &plan.endpoints {
        let endpoints = RegionEndpoints {
            stay: stay.clone(),
            leave: leave.clone(),
            moved: Arc::clone(&moved),
            places: places.clone(),
        };
        sim.host(*host, move || endpoints.clone().serve());
    }

    let hosts: Vec<IpAddr> = plan
        .endpoints
        .iter()
        .map(|host| sim.lookup(*host))
        .collect();

    let stored = store::StoreDecisions::default();
    let store = plan.store.map(|host| {
        let stored = Arc::clone(&stored);
        sim.host(host, move || store::serve(Arc::clone(&stored)));
        sim.lookup(host)
    });

    let named = |moved| {
        sim_config
            .names(moved)
            .into_iter()
            .map(|(name, ip)| (name, vec![ip]))
            .collect()
    };

    let findings = Arc::new(Mutex::new(ClusterFindings::default()));
    let register = Arc::new(Mutex::new(KeyRegister::default()));
    let setup = ClusterSetup {
        seed,
        file: sim_config.path().to_owned(),
        names: named(false),
        moved: named(true),
        replacements: (0..plan.regions())
            .map(|region| sim_config.replacements(region, &hosts, store))
            .collect(),
        environment: sim_config.environment.clone(),
        drain_options: DRAIN_OPTIONS,
        operator: &|node| ClusterOperator::new((seed, node), &plan, &findings, &register, trace),
        files: &|node| sim_config.files(&plan, node),
    };
    let mut sim_cluster = SimCluster::build(&mut sim, &plan, LATENCIES, setup, trace, history);

    let asked = Arc::new(Mutex::new(Vec::new()));
    let over = Arc::new(AtomicBool::new(false));
    let nodes: Vec<TrialNode> = (0..plan.nodes.len())
        .map(|number| TrialNode {
            number,
            address: sim.lookup(plan.nodes[number]),
            up: Arc::clone(&sim_cluster.machines[number].up),
        })
        .collect();

    let mut callers = Vec::new();
    for region in (0..plan.regions()).filter(|_| script.spike.is_none()) {
        for (flow, what) in flows.iter().enumerate() {
            callers.extend((0..CALLERS).map(|number| {
                TrialCaller {
                    script: Arc::clone(&script),
                    flow,
                    flows: Arc::clone(&flows),
                    region,
                    nodes: plan
                        .nodes_of(region)
                        .map(|node| nodes[node].clone())
                        .collect(),
                    rate: what.rate / plan.regions() as f64 / f64::from(CALLERS),
                    rng: SeededRng::named(seed, &format!("caller {region}/{flow}/{number}")),
                    asked: Arc::clone(&asked),
                    trace: trace.clone(),
                }
            }));
        }
    }

    let spike_callers = spiked
        .iter()
        .enumerate()
        .map(|(service, spiked)| SpikeCallers {
            service,
            routes: spiked.routes(&flows),
            count: spiked_services::CALLERS,
            nodes: plan
                .nodes_of(0)
                .map(|node| (nodes[node].address, Arc::clone(&nodes[node].up)))
                .collect(),
            times: spiked_services::TIMES,
            in_time: spiked.in_time,
            asked: Arc::clone(&spiked.asked),
            trace: trace.clone(),
        });

    let spike_callers: Vec<SpikeCallers> = spike_callers.collect();
    let port = sim_config
        .gateway
        .listeners
        .first()
        .map_or(0, |listener| listener.bind[0].port());
    let addresses = |region| {
        plan.nodes_of(region)
            .map(|node| SocketAddr::new(nodes[node].address, port))
            .collect()
    };

    let regions: Vec<_> = sim_config
        .regions
        .iter()
        .enumerate()
        .map(|(region, name)| (&**name, addresses(region)))
        .collect();

    let guessers = guessers::for_rules(&sim_config.gateway.bans, &regions);
    let enough = Arc::clone(&over);
    let guessing = guessers.clone();
    sim.client("callers", async move {
        // Gives the nodes time to find each other. Until then each counts limits alone.
        sleep(Duration::from_secs(3)).await;
        for caller in callers {
            tokio::spawn(caller.ask(Arc::clone(&enough)));
        }

        for (caller, guesser) in guessing.into_iter().enumerate() {
            tokio::spawn(guesser.guess(caller));
        }

        for callers in spike_callers {
            let rng = SeededRng::named(seed, &format!("callers of service {}", callers.service));
            tokio::spawn(callers.ask(rng));
        }

        sleep(2 * patience).await;
        Ok(())
    });

    for ExtraClient { by, from, to } in script.extra_clients.iter().copied() {
        let addresses: Vec<IpAddr> = nodes.iter().map(|node| node.address).collect();
        let from = Duration::from_secs(from);
        let to = Duration::from_secs(to);

        // Connections that these clients leave open need their host's runtime until they end.
        match by {
            ExtraClientKind::InvalidClient => {
                let listeners = sim_config
                    .gateway
                    .listeners
                    .iter()
                    .flat_map(|listener| &listener.bind)
                    .map(SocketAddr::port)
                    .collect();
                let invalid_client = InvalidClient {
                    nodes: addresses,
                    listeners,
                    from,
                    to,
                    rng: SeededRng::named(seed, "stranger"),
                    trace: trace.clone(),
                };

                sim.client("stranger", async move {
                    invalid_client.send_invalid_bytes().await;
                    sleep(2 * patience).await;
                    Ok(())
                });
            }
            ExtraClientKind::NewKeyClient => {
                let new_key_client = NewKeyClient {
                    nodes: addresses,
                    flows: Arc::clone(&flows),
                    from,
                    to,
                    rng: SeededRng::named(seed, "inventor"),
                };
                sim.client("inventor", async move {
                    new_key_client.ask().await;
                    sleep(2 * patience).await;
                    Ok(())
                });
            }
        }
    }

    let restarts = plan
        .faults
        .iter()
        .filter(|fault| matches!(fault.kind, FaultKind::Restart { .. }))
        .count();
    let expected = plan.nodes.len() + restarts;
    let mut is_draining = false;
    let mut broke_off = None;

    while sim.elapsed() < patience && sim_cluster.left() < expected {
        sim_cluster.advance(&mut sim);
        let left = plan
            .faults
            .iter()
            .any(|fault| fault.kind == FaultKind::Move && fault.ends <= sim.elapsed());
        moved.store(left, Relaxed);

        if let Err(error) = sim.step() {
            trace.line("network", format_args!("the simulation ends: {error}"));
            broke_off = Some(error.to_string());
            break;
        }

        shim::advance_to(sim.elapsed());
        if !is_draining && sim.elapsed() >= lasts {
            is_draining = true;
            over.store(true, Relaxed);
            sim_cluster.end();
        }
    }

    if let Err(error) = history.count_threads() {
        trace.line(
            "network",
            format_args!("the threads cannot be counted: {error}"),
        );
    }

    let reads = sim_cluster
        .machines
        .iter()
        .map(|machine| machine.reads().clone())
        .collect();

    let starts = sim_cluster
        .machines
        .iter()
        .map(|machine| machine.starts().clone())
        .collect();

    let lasted = sim.elapsed();
    let near: Vec<IpAddr> = plan
        .nodes_of(0)
        .map(|node| sim.lookup(plan.nodes[node]))
        .collect();
    drop(sim);

    let asked = std::mem::take(&mut *lock(&asked));
    let mut findings = std::mem::take(&mut *lock(&findings));
    if sim_config
        .gateway
        .routes
        .iter()
        .any(|route| route.cache.is_some())
    {
        // Within a region, the cache has connections of its own, which look like second links.
        let region = |node: usize| plan.places[node].region;
        findings
            .dialed
            .retain(|(one, other), _| region(*one) != region(*other));
    }

    let stored = std::mem::take(&mut *lock(&stored));

    // Nodes in other regions may not get the reply of the store in time.
    let stored = stored
        .into_iter()
        .filter(|(_, from)| near.contains(from))
        .map(|(at, _)| at)
        .collect();

    let left_within = history
        .record()
        .left
        .iter()
        .map(|left| left.drained_in)
        .collect();

    let run = TrialRun {
        script,
        sim_config,
        flows,
        routes_without_request,
        asked,
        spiked,
        guessers,
        findings,
        reads,
        starts,
        stored,
        left_within,
        lasted,
        broke_off,
        file,
    };

    let mut violations = promises::violations(&run);
    violations.extend(run.spiked.iter().flat_map(SpikedService::violations));
    violations.extend(guessers::violations(&run.guessers));
    violations.extend(run.findings.violations(&plan.nodes));
    violations.extend(lock(&register).violations(&plan.nodes));

    (
        LinkFaults::none(),
        GatewayPromises {
            nodes: expected,
            ..PROMISES
        },
        violations,
        run,
    )
}

/// Writes the report for people.
pub(super) fn describe(
    scene: &Scene,
    seed: u64,
    run: &TrialRun,
    violations: &[Violation],
) -> TrialReport {
    TrialReport {
        summary: summary::describe(scene, seed, run, violations),
        picture: picture::draw(scene, seed, run),
        events: events::describe(run),
    }
}

/// Callers do not use the common record, so only the invariants about drains, panics and threads
/// apply.
const PROMISES: GatewayPromises = GatewayPromises {
    rate_per_second: 1,
    burst: 1,
    deadline: Duration::from_secs(60),
    attempts: 1,
    nodes: 0,
    drain: Duration::from_secs(6),
    latency_max: Duration::from_millis(45),
};
