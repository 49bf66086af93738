//! The simulated cluster of the `usage` scenario, and the operations on it. Each operation advances
//! the simulation until it has finished.

use super::{
    NEWCOMER,
    caller::{ROUTES, call},
    ledger::{Ledger, SharedLedger},
    operator::UsageOperator,
};
use crate::{
    history::History,
    rng::SeededRng,
    scenarios::{
        cluster::{
            ClusterSetup, NODE_PORT, SETTLED_WITHIN, SimCluster, loopback, new_simulation,
            node_sections,
            plan::{ClusterPlan, Latencies, NodePlace},
        },
        drain_node::DrainOptions,
    },
    shim,
    trace::Trace,
    world::HostNames,
};
use std::{collections::HashMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};
use turmoil::Sim;

pub(super) const NODES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const REGIONS: [usize; NODES.len()] = [0, 0, 0, 1, 1, 1];

/// A plan has a host for the endpoints of each region. They stay idle, because no route needs an
/// endpoint that answers.
const ENDPOINTS: [&str; 2] = ["shop-1", "shop-2"];

const FILE: &str = "/etc/shoal.toml";
const TICK: Duration = Duration::from_millis(25);
const HOUR: Duration = Duration::from_secs(60 * 60);

/// The end of the first month, measured from the simulator's epoch.
const END_OF_MONTH: Duration = HOUR.saturating_mul(31 * 24);

pub(super) struct UsageRun {
    sim: Sim<'static>,
    cluster: SimCluster,
    trace: Trace,
    pub(super) ledger: SharedLedger,
}

impl UsageRun {
    pub(super) fn new(seed: u64, rng: &mut SeededRng, trace: &Trace, history: &History) -> Self {
        let place = |node| NodePlace {
            region: REGIONS[node],
            zone: 1,
            starts: if node == NEWCOMER {
                HOUR
            } else {
                Duration::ZERO
            },
        };

        let places = (0..NODES.len()).map(place).collect();

        // A first installation waits for every node that its seeds name.
        let seeds = (0..NEWCOMER).collect();
        let plan = Arc::new(ClusterPlan {
            nodes: NODES.to_vec(),
            places,
            endpoints: ENDPOINTS.to_vec(),
            seeds,
            ..ClusterPlan::default()
        });

        let latencies = Latencies {
            near: (Duration::from_millis(1), TICK),
            far: (TICK, 2 * TICK),
        };
        let mut sim = new_simulation(seed, TICK, latencies);
        let ledger = SharedLedger::default();
        ledger.lock().clock_ahead = END_OF_MONTH - rng.millis(8_000..=25_000);
        ENDPOINTS
            .iter()
            .for_each(|host| sim.host(*host, || async { Ok(()) }));

        let setup = ClusterSetup {
            seed,
            file: PathBuf::from(FILE),
            names: HostNames::new(),
            moved: HostNames::new(),
            replacements: Vec::new(),
            environment: HashMap::new(),
            drain_options: DrainOptions {
                wait: Duration::from_millis(200),
                bound: Duration::from_millis(500),
                access_log: None,
            },
            operator: &|node| UsageOperator {
                node,
                ledger: ledger.clone(),
                trace: trace.clone(),
            },
            files: &|node| vec![(FILE.into(), file(&plan, node).into_bytes())],
        };

        let cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
        let caller = |(node, name)| {
            call(
                node,
                SocketAddr::new(sim.lookup(name), NODE_PORT),
                SeededRng::named(rng.draw(), "caller"),
                ledger.clone(),
            )
        };

        let callers: Vec<_> = NODES.into_iter().enumerate().map(caller).collect();
        sim.client("caller", async move {
            for caller in callers {
                tokio::task::spawn_local(caller);
            }
            std::future::pending().await
        });

        Self {
            sim,
            cluster,
            trace: trace.clone(),
            ledger,
        }
    }

    fn step(&mut self) -> Result<(), String> {
        let stepped = self.sim.step();
        shim::advance_to(self.sim.elapsed());
        stepped.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn wait(&mut self, time: Duration) -> Result<(), String> {
        (0..time.as_millis().div_ceil(TICK.as_millis())).try_for_each(|_| self.step())
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        within: Duration,
        holds: impl Fn(&Ledger) -> bool,
    ) -> Result<(), String> {
        self.step_until(what, within, |run| holds(&run.ledger.lock()))
    }

    fn step_until(
        &mut self,
        what: &str,
        within: Duration,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        let since = shim::elapsed();
        while !holds(self) {
            if shim::elapsed() > since + within {
                return Err(format!(
                    "from {since:?}, it took more than {within:?} until {what}"
                ));
            }
            self.step()?;
        }

        Ok(())
    }

    /// Cuts the regions apart, or ends the cut.
    pub(super) fn cut(&mut self, begins: bool) {
        self.trace.line(
            "network",
            format_args!(
                "cut between the regions: {}",
                if begins { "begins" } else { "ends" }
            ),
        );

        let of = |region| {
            NODES
                .into_iter()
                .zip(REGIONS)
                .filter(move |(_, own)| *own == region)
                .map(|(name, _)| name)
        };

        for (one, two) in of(0).flat_map(|one| of(1).map(move |two| (one, two))) {
            if begins {
                self.sim.partition(one, two)
            } else {
                self.sim.repair(one, two)
            }
        }
    }

    pub(super) fn stop(&mut self, node: usize) -> Result<(), String> {
        self.trace
            .line("network", format_args!("{} is told to stop", NODES[node]));
        let left = self.cluster.left();
        self.cluster.machines[node].stop.notify_one();
        self.step_until(
            &format!("{} has stopped", NODES[node]),
            SETTLED_WITHIN,
            |run| run.cluster.left() > left,
        )
    }

    pub(super) fn kill(&mut self, node: usize, power: bool) {
        self.trace.line(
            "network",
            format_args!(
                "{} of {}",
                if power { "power cut" } else { "crash" },
                NODES[node]
            ),
        );
        self.cluster.kill(&mut self.sim, node, power);
    }

    pub(super) fn empty_disk(&mut self, node: usize) {
        self.trace
            .line("network", format_args!("{} loses its disk", NODES[node]));
        self.cluster.empty_disk(node);
    }

    /// Starts a node and, like a deployment, waits only until it is ready.
    pub(super) fn start(&mut self, node: usize) -> Result<(), String> {
        self.trace
            .line("network", format_args!("{} is started", NODES[node]));
        self.ledger.lock().is_serving[node] = false;
        self.sim.bounce(NODES[node]);
        self.wait_until(
            &format!("{} is ready", NODES[node]),
            2 * SETTLED_WITHIN,
            |ledger| ledger.is_serving[node],
        )
    }

    /// Sets all clocks right, and forward to shortly before the end of an hour.
    pub(super) fn end_hour_in(&mut self, time: Duration) {
        let ahead = END_OF_MONTH + HOUR - time - shim::elapsed();
        self.trace
            .line("network", format_args!("the hour ends in {time:?}"));
        self.ledger.lock().clock_ahead = ahead;
        self.cluster
            .machines
            .iter()
            .for_each(|machine| machine.world.set_clock(ahead.as_micros() as i64));
    }

    /// Has these nodes make reports.
    pub(super) fn ask(&mut self, nodes: &[usize]) -> Result<(), String> {
        nodes
            .iter()
            .for_each(|node| self.ledger.lock().is_asked[*node] = true);
        self.wait_until("all reports are made", SETTLED_WITHIN, |ledger| {
            !ledger.is_asked.contains(&true)
        })
    }

    /// Waits until these nodes see each other, and asks them while callers pause.
    pub(super) fn compare(&mut self, event: &'static str, nodes: &[usize]) -> Result<(), String> {
        nodes
            .iter()
            .for_each(|node| self.ledger.lock().awaited_members[*node] = Some(nodes.len()));
        self.wait_until("all see each other", 2 * SETTLED_WITHIN, |ledger| {
            ledger.awaited_members.iter().all(Option::is_none)
        })?;
        self.ledger.lock().is_paused = true;
        self.wait(10 * TICK)?;

        let known = self.ledger.lock().reports.len();
        self.ask(nodes)?;
        let mut ledger = self.ledger.lock();
        ledger.reports[known..]
            .iter_mut()
            .for_each(|report| report.after = Some(event));
        ledger.is_paused = false;

        Ok(())
    }
}

/// Returns a node's configuration file. A real node is not ready before it has peers, because it
/// must first be admitted to the cluster. Simulated nodes skip that step, so the file has a quota,
/// which has the same effect.
fn file(plan: &ClusterPlan, node: usize) -> String {
    let route = |(id, cost, settings)| {
        format!("[[route]]\nid = \"{id}\"\nmatch = \"/{id}\"\ncost = {cost}\n{settings}\n")
    };

    format!(
        r#"{node_sections}
        serve = ["health"]

        [auth.key]
        type = "api_key"

        [limit.plan]
        quota = "1000000/week"
        key = "client"

        [service.down]
        endpoints = ["http://{address}:1"]
        deadlines.connect = "100ms"
        retry.max = 0

        {routes}
        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
        address = loopback(node),
        routes = ROUTES.map(route).concat(),
    )
}
