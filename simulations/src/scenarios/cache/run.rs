//! A cluster whose routes have a cache, with its endpoints, operators and callers.

use super::{
    caller::CacheCaller,
    endpoint::{CacheEndpoint, Conduct, ENDPOINT_PORT},
    ledger::{Page, SharedLedger},
    operator::CacheOperator,
};
use crate::{
    history::History,
    invariants::Violation,
    scenarios::{
        cluster::{
            ClusterSetup, NODE_PORT, SimCluster, new_simulation, node_sections,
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
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::task::spawn_local;
use turmoil::Sim;

const FILE: &str = "/etc/shoal.toml";

/// The time by which the nodes have the API keys and share cached responses.
pub(super) const READY: Duration = Duration::from_secs(5);

pub(super) struct CacheRun {
    sim: Sim<'static>,
    cluster: SimCluster,
    plan: Arc<ClusterPlan>,
    trace: Trace,
    pub(super) ledger: SharedLedger,
}

impl CacheRun {
    pub(super) fn new(
        seed: u64,
        plan: &Arc<ClusterPlan>,
        tick: Duration,
        conduct: Conduct,
        trace: &Trace,
        history: &History,
    ) -> Self {
        let latencies = Latencies {
            near: (Duration::from_millis(1), 2 * tick),
            far: (tick, 6 * tick),
        };
        let (mut sim, ledger) = (
            new_simulation(seed, tick, latencies),
            SharedLedger::default(),
        );

        for host in &plan.endpoints {
            let endpoint = CacheEndpoint {
                seed,
                host,
                conduct,
                ledger: ledger.clone(),
                trace: trace.clone(),
            };
            sim.host(*host, move || endpoint.clone().serve());
        }

        let endpoints: Vec<IpAddr> = plan
            .endpoints
            .iter()
            .map(|host| sim.lookup(*host))
            .collect();
        let setup = ClusterSetup {
            seed,
            file: PathBuf::from(FILE),
            names: HostNames::new(),
            moved: HostNames::new(),
            replacements: Vec::new(),
            environment: HashMap::new(),
            drain_options: DrainOptions {
                wait: Duration::ZERO,
                bound: Duration::from_millis(200),
                access_log: None,
            },
            operator: &|node| CacheOperator {
                node,
                plan: Arc::clone(plan),
                ledger: ledger.clone(),
                trace: trace.clone(),
            },
            files: &|node| {
                vec![(
                    FILE.into(),
                    file(plan, node, endpoints[plan.places[node].region]).into_bytes(),
                )]
            },
        };

        let cluster = SimCluster::build(&mut sim, plan, latencies, setup, trace, history);
        Self {
            sim,
            cluster,
            plan: Arc::clone(plan),
            trace: trace.clone(),
            ledger,
        }
    }

    pub(super) fn caller(&self, node: usize) -> CacheCaller {
        let name = self.plan.nodes[node];
        let address = SocketAddr::new(self.sim.lookup(name), NODE_PORT);
        CacheCaller {
            node,
            name,
            address,
            connection: None,
            ledger: self.ledger.clone(),
            trace: self.trace.clone(),
        }
    }

    /// Runs until all callers are done, but no longer than `until`. Fails if a node cannot start,
    /// or makes no API key.
    pub(super) fn play(
        &mut self,
        callers: Vec<impl Future<Output = ()> + 'static>,
        until: Duration,
    ) -> Result<(), Violation> {
        self.sim.client("caller", async move {
            for caller in callers.into_iter().map(spawn_local).collect::<Vec<_>>() {
                caller.await?;
            }
            Ok(())
        });

        while shim::elapsed() < until {
            self.cluster.advance(&mut self.sim);
            let stepped = self.sim.step();
            shim::advance_to(self.sim.elapsed());

            if stepped.map_err(|error| {
                Violation::new(
                    140,
                    "nodes with a cache start and keep running",
                    error.to_string(),
                )
            })? {
                break;
            }
        }

        Ok(())
    }
}

fn file(plan: &ClusterPlan, node: usize, endpoint: IpAddr) -> String {
    format!(
        r#"{node_sections}

        [auth.key]
        type = "api_key"

        [service.shop]
        endpoints = ["http://{endpoint}:{ENDPOINT_PORT}"]
        {routes}
        [[route]]
        match = "POST /items/{{item}}"
        service = "shop"
        purge = ["item:{{item}}"]

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
        routes = Page::ALL.map(route).concat(),
    )
}

/// Returns a cached route's configuration. Only responses of [`Page::Brief`] expire during a run,
/// even after a clock jumps by an hour.
fn route(page: Page) -> String {
    let cache = match page {
        Page::Own => r#"ttl = "10h", tags = ["item:{item}"]"#,
        Page::Plain | Page::Unstorable => r#"ttl = "10h", per = "all", tags = ["item:{item}"]"#,
        Page::Varied => r#"ttl = "10h", per = "all""#,
        Page::Brief => {
            r#"ttl = "1s", per = "all", tags = ["item:{item}"], stale_while_revalidate = "500ms", stale_if_error = "10h""#
        }
    };

    format!(
        r#"
        [[route]]
        id = "{name}"
        match = "/{name}/{{item}}"
        service = "shop"
        cache = {{ {cache} }}
        "#,
        name = page.name(),
    )
}
