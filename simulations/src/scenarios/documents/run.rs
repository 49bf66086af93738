//! A cluster whose nodes have `source = "cluster"`, each with an operator, advanced tick by tick.

use super::{
    ledger::{DEAD_ENDPOINT, LIVE_ENDPOINT, SECRET, SharedLedger},
    operator::DocumentOperator,
};
use crate::{
    history::History,
    invariants::Violation,
    scenarios::{
        cluster::{
            ClusterSetup, SimCluster, new_simulation, node_sections,
            plan::{ClusterPlan, Latencies},
        },
        drain_node::DrainOptions,
    },
    shim,
    trace::Trace,
    world::HostNames,
};
use std::{
    collections::HashMap,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use turmoil::{Sim, net::TcpListener};

const FILE: &str = "/etc/shoal.toml";

/// How long nodes may take for their final reports.
const REPORTS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct DocumentRun {
    pub(super) sim: Sim<'static>,
    pub(super) cluster: SimCluster,
    pub(super) ledger: SharedLedger,
}

impl DocumentRun {
    pub(super) fn new(
        seed: u64,
        plan: &Arc<ClusterPlan>,
        tick: Duration,
        trace: &Trace,
        history: &History,
    ) -> Self {
        let latencies = Latencies {
            near: (Duration::from_millis(1), Duration::from_millis(2)),
            far: (tick, 3 * tick),
        };
        let mut sim = new_simulation(seed, tick, latencies);
        let [live, dead] = [LIVE_ENDPOINT, DEAD_ENDPOINT]
            .map(|address| address.parse::<SocketAddr>().expect("the address is valid"));
        plan.endpoints
            .iter()
            .for_each(|host| sim.host(*host, move || accept_all(live.port())));

        let in_region = |host: &&str| {
            [live, dead]
                .map(|address| (address, SocketAddr::new(sim.lookup(*host), address.port())))
                .into()
        };

        let ledger = SharedLedger::default();
        let setup = ClusterSetup {
            seed,
            file: PathBuf::from(FILE),
            names: HostNames::new(),
            moved: HostNames::new(),
            replacements: plan.endpoints.iter().map(in_region).collect(),
            environment: HashMap::new(),
            drain_options: DrainOptions {
                wait: Duration::ZERO,
                bound: Duration::from_millis(200),
                access_log: None,
            },
            operator: &|node| DocumentOperator {
                node,
                name: plan.nodes[node],
                tick,
                ledger: ledger.clone(),
                trace: trace.clone(),
            },
            files: &|node| {
                vec![
                    (FILE.into(), file(plan, node).into_bytes()),
                    (SECRET.into(), b"a secret".to_vec()),
                ]
            },
        };

        let cluster = SimCluster::build(&mut sim, plan, latencies, setup, trace, history);
        Self {
            sim,
            cluster,
            ledger,
        }
    }

    /// Advances the simulation by one tick. Fails if a node cannot start, or its admin API does not
    /// answer.
    pub(super) fn step(&mut self) -> Result<(), Violation> {
        self.cluster.advance(&mut self.sim);
        let stepped = self.sim.step();
        shim::advance_to(self.sim.elapsed());
        stepped.map(drop).map_err(|error| {
            Violation::new(
                120,
                "nodes start, and their admin API answers",
                error.to_string(),
            )
        })
    }

    /// Asks all nodes for their final reports.
    pub(super) fn close(&mut self) -> Result<(), Violation> {
        self.ledger.lock().is_closing = true;
        let until = shim::elapsed() + REPORTS_WITHIN;
        while shim::elapsed() < until
            && self.ledger.lock().reports.len() < self.cluster.machines.len()
        {
            self.step()?;
        }

        Ok(())
    }
}

/// A mock endpoint that only accepts connections. It gets no requests, because the trial of a
/// change only connects to it.
async fn accept_all(port: u16) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    loop {
        listener.accept().await?;
    }
}

/// Returns a node's local configuration file.
fn file(plan: &ClusterPlan, node: usize) -> String {
    format!(
        r#"{node_sections}

        [config]
        source = "cluster"
        trial = ["node 1s"]
        allow = [{{ files = ["{SECRET}"] }}]

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
    )
}
