//! Clusters of whole nodes in regions: hosts, starts and restarts, and faults. All cluster
//! scenarios use this.

pub(super) mod key_operator;
pub(super) mod operator;
pub(super) mod plan;

use super::{
    cache::operator::CacheOperator,
    documents::operator::DocumentOperator,
    drain_node::{self, DrainOptions},
    usage::operator::UsageOperator,
};
use crate::{
    history::History,
    rng::SeededRng,
    shim,
    trace::Trace,
    world::{HostNames, SimWorld},
};
use ::cluster::lock;
use cluster::World;
use config::{Rate, Revision};
use lifecycle::reload::{ConfigFiles, ReloadOutcome};
use node::{StartOptions, load_saved_configuration, start_with_options};
use operator::ClusterOperator;
use plan::{ActiveFaults, ClusterPlan, FaultKind, Latencies};
use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{
            AtomicBool, AtomicU32,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::{Duration, SystemTime},
};
use tokio::{
    sync::{Notify, mpsc},
    time::sleep,
};
use toml::{Table, Value};
use turmoil::Sim;

/// Port for links between nodes, and the DNS name of the seed nodes.
pub(super) const PEER_PORT: u16 = 7946;
pub(super) const SEEDS: &str = "nodes.internal";

/// Port for callers in [`node_sections`].
pub(super) const NODE_PORT: u16 = 8080;

/// Length of a simulation tick. Most of the cost of a run is proportional to the number of ticks.
pub(super) const TICK: Duration = Duration::from_millis(5);

/// Length of a tick in runs of several hours.
pub(super) const LONG_TICK: Duration = Duration::from_millis(50);

/// Time after which all nodes know of a change.
pub(super) const SETTLED_WITHIN: Duration = Duration::from_secs(10);

/// Greatest error of the wall clock when a node starts, in microseconds and in both directions.
const CLOCK: u64 = 10_000_000;

/// The address under which the other nodes know a node: it looks like another process on the same
/// machine.
pub(super) fn loopback(number: usize) -> IpAddr {
    Ipv4Addr::new(
        127,
        0,
        1,
        u8::try_from(number + 1).expect("there are few nodes"),
    )
    .into()
}

/// When a node read its file again, and the revision that it serves since then; `None` if it
/// refused the file.
type FileRead = (Duration, Option<Revision>);

/// Directory for the state of a node.
pub(super) const STATE: &str = "/var/lib/shoal";

/// The beginning of a node's file: its name and region, its cluster, and a listener, whose table is
/// the last.
pub(super) fn node_sections(plan: &ClusterPlan, node: usize) -> String {
    format!(
        r#"
        [node]
        name = "{name}"
        region = "r{region}"
        state_dir = "{STATE}"

        [cluster]
        name = "sim"
        bind = "{address}:{PEER_PORT}"
        join = ["dns:{SEEDS}:{PEER_PORT}"]
        only_replica = true

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none""#,
        name = plan.nodes[node],
        region = plan.places[node].region + 1,
        address = loopback(node),
    )
}

/// A simulation of at most an hour, without hosts. Hosts outside the regions are near to all
/// others.
pub(super) fn new_simulation(seed: u64, tick: Duration, latencies: Latencies) -> Sim<'static> {
    turmoil::Builder::new()
        .epoch(SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(Duration::from_secs(60 * 60))
        .tick_duration(tick)
        .min_message_latency(latencies.near.0)
        .max_message_latency(latencies.near.1)
        .tcp_capacity(1_024)
        .rng_seed(SeededRng::named(seed, "network").draw())
        .build()
}

/// What a node served after a start.
#[derive(Clone, Debug)]
pub(super) struct NodeStart {
    pub(super) at: Duration,
    /// Whether its file was valid. Otherwise the node serves its saved configuration.
    pub(super) is_sound: bool,
    pub(super) serves: Revision,
}

/// The kind of simulated operator that uses a node's admin API while the node runs.
#[derive(Clone)]
pub(super) enum NodeOperator {
    Members(ClusterOperator),
    Documents(DocumentOperator),
    Cache(CacheOperator),
    Usage(UsageOperator),
    /// Operators use the admin API from other hosts.
    Remote,
}

impl From<ClusterOperator> for NodeOperator {
    fn from(operator: ClusterOperator) -> Self {
        Self::Members(operator)
    }
}

impl From<DocumentOperator> for NodeOperator {
    fn from(operator: DocumentOperator) -> Self {
        Self::Documents(operator)
    }
}

impl From<CacheOperator> for NodeOperator {
    fn from(operator: CacheOperator) -> Self {
        Self::Cache(operator)
    }
}

impl From<UsageOperator> for NodeOperator {
    fn from(operator: UsageOperator) -> Self {
        Self::Usage(operator)
    }
}

/// The host of a node, which stays the same when the node restarts.
#[derive(Clone)]
pub(super) struct NodeHost {
    number: usize,
    pub(super) world: SimWorld,
    starts: Duration,
    file: PathBuf,
    environment: Arc<HashMap<String, String>>,
    operator: NodeOperator,
    drain_options: DrainOptions,
    /// Draws the error of the wall clock for each start.
    clock: Arc<Mutex<SeededRng>>,
    history: History,
    restart_count: Arc<AtomicU32>,
    /// Whether the node serves requests.
    pub(super) up: Arc<AtomicBool>,
    pub(super) stop: Arc<Notify>,
    reads: Arc<Mutex<Vec<FileRead>>>,
    began: Arc<Mutex<Vec<NodeStart>>>,
}

impl NodeHost {
    /// Starts the node, runs the operator until `stop`, and drains the node.
    async fn run(self) -> turmoil::Result {
        let restarts = self.restart_count.fetch_add(1, SeqCst);
        if restarts == 0 {
            sleep(self.starts).await;
        }

        let ahead = lock(&self.clock).between(0..=2 * CLOCK);
        let of_all = if let NodeOperator::Usage(operator) = &self.operator {
            operator.clock_ahead().as_micros() as i64
        } else {
            0
        };
        self.world
            .set_clock(of_all + ahead.cast_signed() - CLOCK.cast_signed());

        let files = ConfigFiles {
            path: self.file.clone(),
            environment: Arc::clone(&self.environment),
        };
        let loaded = files.load(&self.world);
        let is_sound = loaded.gateway.is_some();
        let last = || {
            load_saved_configuration(&self.world.disk(), Path::new(STATE), &self.environment)?
                .1
                .gateway
        };

        let gateway = loaded.gateway.or_else(last);
        let gateway = gateway.ok_or_else(|| {
            format!(
                "the file of a node has mistakes, and it remembers no other: {:?}",
                loaded.problems
            )
        })?;

        self.starts().push(NodeStart {
            at: shim::elapsed(),
            is_sound,
            serves: gateway.revision.clone(),
        });

        let given = StartOptions {
            insecure_dev: true,
            environment: Arc::clone(&self.environment),
            ..StartOptions::default()
        };
        let running = start_with_options(Arc::new(self.world.clone()), gateway, given).await?;
        self.up.store(true, Relaxed);

        let admin = running
            .admin_address()
            .ok_or("this gateway has an admin listener")?;
        let (ask, asked) = mpsc::channel(1);
        running.set_reload_sender(ask);

        let work = async {
            match &self.operator {
                NodeOperator::Members(operator) => {
                    operator
                        .work(restarts, admin, running.admin_token().reveal(), &self.stop)
                        .await
                }
                NodeOperator::Documents(operator) => {
                    operator.work(&running, admin, &self.stop).await
                }
                NodeOperator::Usage(operator) => {
                    operator
                        .work(admin, running.admin_token().reveal(), &self.stop)
                        .await
                }
                NodeOperator::Cache(operator) => {
                    operator
                        .work(admin, running.admin_token().reveal(), &self.stop)
                        .await
                }
                NodeOperator::Remote => {
                    self.stop.notified().await;
                    Ok(())
                }
            }
        };

        tokio::select! {
            biased;
            done = work => done?,
            () = files.watch(&running, asked, |reloaded| self.note(&reloaded)) => {}
        }

        if let NodeOperator::Members(operator) = &self.operator {
            operator.count(&self.world);
        }

        drain_node::drain_node(running, &self.world, &self.drain_options, &self.history).await
    }

    fn note(&self, reloaded: &ReloadOutcome) {
        let revision = match reloaded {
            ReloadOutcome::Applied { revision, .. } => Some(revision.clone()),
            ReloadOutcome::Rejected { .. } => None,
        };
        self.reads().push((shim::elapsed(), revision));
    }

    pub(super) fn starts(&self) -> MutexGuard<'_, Vec<NodeStart>> {
        lock(&self.began)
    }

    pub(super) fn reads(&self) -> MutexGuard<'_, Vec<FileRead>> {
        lock(&self.reads)
    }
}

/// This percentage of a rate, but at least one.
pub(super) fn scale_rate(rate: Rate, percent: u64) -> Rate {
    Rate {
        count: (rate.count * percent / 100).max(1),
        ..rate
    }
}

/// The file with this percentage of the rates of its named limits.
fn with_scaled_rates(text: &str, percent: u64) -> String {
    let mut table: Table = toml::from_str(text).expect("the text has been parsed before");
    if percent == 100 {
        return text.to_owned();
    }

    for (_, limit) in table
        .get_mut("limit")
        .and_then(Value::as_table_mut)
        .into_iter()
        .flatten()
    {
        let rate = limit
            .get("rate")
            .and_then(Value::as_str)
            .and_then(|rate| Rate::parse(rate).ok());
        if let (Some(rate), Some(limit)) = (rate, limit.as_table_mut()) {
            limit.insert("rate".into(), scale_rate(rate, percent).to_string().into());
        }
    }

    toml::to_string(&table).expect("a parsed table can be serialised")
}

/// Settings that all hosts of a run share.
pub(super) struct ClusterSetup<'a, Operator = ClusterOperator> {
    pub(super) seed: u64,
    /// Path of the configuration on each node's disk.
    pub(super) file: PathBuf,
    pub(super) names: HostNames,
    /// DNS names after the endpoints have moved.
    pub(super) moved: HostNames,
    /// For each region, the simulated addresses that replace the configured addresses of endpoints.
    pub(super) replacements: Vec<BTreeMap<SocketAddr, SocketAddr>>,
    pub(super) environment: HashMap<String, String>,
    pub(super) drain_options: DrainOptions,
    pub(super) operator: &'a dyn Fn(usize) -> Operator,
    /// Files on the disk of each node before its first start.
    pub(super) files: &'a dyn Fn(usize) -> Vec<(PathBuf, Vec<u8>)>,
}

/// The nodes of a run, and the state of its faults.
pub(super) struct SimCluster {
    plan: Arc<ClusterPlan>,
    latencies: Latencies,
    pub(super) machines: Vec<NodeHost>,
    active: ActiveFaults,
    /// Draws which unsynced writes a power cut loses.
    power: SeededRng,
    /// The original file of each node, the number of edits so far, and the current percentage of
    /// its limits.
    written: Vec<String>,
    edits: u32,
    percent: u64,
    moved: HostNames,
    trace: Trace,
    history: History,
}

impl SimCluster {
    /// Creates a host for every node. The hosts of the endpoints must exist already.
    pub(super) fn build(
        sim: &mut Sim<'_>,
        plan: &Arc<ClusterPlan>,
        latencies: Latencies,
        setup: ClusterSetup<'_, impl Into<NodeOperator>>,
        trace: &Trace,
        history: &History,
    ) -> Self {
        let ClusterSetup {
            seed,
            mut names,
            mut moved,
            environment,
            drain_options,
            ..
        } = setup;

        for names in [&mut names, &mut moved] {
            names.insert(
                SEEDS.to_owned(),
                plan.seeds.iter().map(|seed| loopback(*seed)).collect(),
            );
        }

        let neighbours: BTreeMap<IpAddr, IpAddr> = (0..plan.nodes.len())
            .map(|number| (loopback(number), sim.lookup(plan.nodes[number])))
            .collect();
        let environment = Arc::new(environment);
        let machine = |(number, name): (usize, &&'static str)| {
            let place = plan.places[number];
            let replacements = setup
                .replacements
                .get(place.region)
                .cloned()
                .unwrap_or_default();
            let world = SimWorld::new(name, seed, usize::MAX, names.clone(), trace.clone())
                .with_neighbours(neighbours.clone())
                .with_replacements(replacements);

            for (path, content) in (setup.files)(number) {
                world
                    .disk()
                    .replace(&path, &content)
                    .expect("writing to the simulated disk cannot fail");
            }

            NodeHost {
                number,
                world,
                starts: place.starts,
                file: setup.file.clone(),
                environment: Arc::clone(&environment),
                operator: (setup.operator)(number).into(),
                drain_options,
                clock: Arc::new(Mutex::new(SeededRng::named(
                    seed,
                    &format!("clock of {name}"),
                ))),
                history: history.clone(),
                restart_count: Arc::default(),
                up: Arc::default(),
                stop: Arc::default(),
                reads: Arc::default(),
                began: Arc::default(),
            }
        };

        let machines: Vec<NodeHost> = plan.nodes.iter().enumerate().map(machine).collect();
        for machine in &machines {
            let host = machine.clone();
            sim.host(plan.nodes[machine.number], move || host.clone().run());
        }

        latencies.set_all(plan, sim);
        let text = |machine: &NodeHost| {
            machine
                .world
                .disk()
                .read(&machine.file)
                .expect("every node has a file")
        };

        let written = machines
            .iter()
            .map(|machine| String::from_utf8_lossy(&text(machine)).into_owned())
            .collect();

        Self {
            plan: Arc::clone(plan),
            latencies,
            machines,
            active: ActiveFaults::default(),
            power: SeededRng::named(seed, "power"),
            written,
            edits: 0,
            percent: 100,
            moved,
            trace: trace.clone(),
            history: history.clone(),
        }
    }

    /// Begins and ends the faults that are due. Returns the nodes whose processes have just ended.
    pub(super) fn advance(&mut self, sim: &mut Sim<'_>) -> Vec<usize> {
        let plan = Arc::clone(&self.plan);
        let due = plan.apply(&mut self.active, &self.latencies, sim, &self.trace);
        for (kind, over) in &due {
            match kind {
                FaultKind::Clock { node, ahead } => self.machines[*node]
                    .world
                    .set_clock(if *over { 0 } else { ahead * 1_000_000 }),
                FaultKind::Disk { node, disk_fault } => self.machines[*node]
                    .world
                    .set_disk_fault(*disk_fault, !over),
                FaultKind::Edit { sound } if !over => self.edit(*sound),
                FaultKind::Move if !over => self
                    .machines
                    .iter()
                    .for_each(|machine| machine.world.rename(self.moved.clone())),
                FaultKind::Amend { percent } => {
                    self.percent = if *over { 100 } else { *percent };
                    self.edit(true);
                }
                _ => {}
            }
        }

        let (ended, back) = plan.turns(&mut self.active, sim.elapsed());
        for node in &ended {
            let machine = &self.machines[*node];
            machine.up.store(false, Relaxed);

            let is_restart = due.iter().any(|(kind, _)| {
                matches!(
                    kind,
                    FaultKind::Restart { node: restarted } if restarted == node
                )
            });
            if is_restart {
                machine.stop.notify_one();
                continue;
            }

            let power = due.iter().any(|(kind, _)| {
                **kind
                    == FaultKind::Crash {
                        node: *node,
                        power: true,
                    }
            });
            self.kill(sim, *node, power);
        }

        for node in back {
            sim.bounce(plan.nodes[node]);
        }

        ended
    }

    /// Kills the process of a node. If `power` is set, this simulates a power failure.
    pub(super) fn kill(&mut self, sim: &mut Sim<'_>, node: usize, power: bool) {
        let machine = &self.machines[node];
        machine.up.store(false, Relaxed);

        // turmoil drops the node's tasks, which may still write. A killed process does not, so the
        // disk is restored afterwards.
        let left = machine
            .world
            .surviving_files(power.then_some(&mut self.power));
        sim.crash(self.plan.nodes[node]);
        machine.world.restore_disk(left);
    }

    /// Erases the disk of a stopped node, except for its configuration file.
    pub(super) fn empty_disk(&self, node: usize) {
        let machine = &self.machines[node];
        machine.world.restore_disk(Default::default());
        machine
            .world
            .disk()
            .replace(&machine.file, self.written[node].as_bytes())
            .expect("writing to the simulated disk cannot fail");
    }

    /// Replaces the file of every node, as a deployment does.
    fn edit(&mut self, sound: bool) {
        self.edits += 1;
        let mistake = if sound { "" } else { "[[route]\nmatch = " };
        for (machine, written) in self.machines.iter().zip(&self.written) {
            let text = format!(
                "{}\n# edit {}\n{mistake}\n",
                with_scaled_rates(written, self.percent),
                self.edits
            );
            machine
                .world
                .disk()
                .replace(&machine.file, text.as_bytes())
                .expect("writing to the simulated disk cannot fail");
        }
    }

    /// Tells all nodes to drain.
    pub(super) fn end(&self) {
        self.trace.line("network", "the nodes are told to drain");
        self.machines
            .iter()
            .for_each(|machine| machine.stop.notify_one());
    }

    /// Number of drains that have ended.
    pub(super) fn left(&self) -> usize {
        self.history.record().left.len()
    }
}
