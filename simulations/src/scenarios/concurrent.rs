//! Five whole nodes with `concurrent = 10`, and three tenants. The endpoint counts what each of
//! them has in flight.
//!
//! The tenant `flood` sends three times the limit: to all nodes, then to one, to another, and to
//! all again while a node is killed and restarted. `holder` occupies all its slots at the node that
//! is killed, and then needs them at another. `modest` stays below the limit and sends its requests
//! round robin. The seed decides the regions, the node that is killed, and how long requests last.

use super::{
    client::{connect, exchange},
    cluster::{
        ClusterSetup, NODE_PORT, SimCluster, TICK, node_sections,
        operator::ClusterOperator,
        plan::{ClusterPlan, Fault, FaultKind, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
};
use crate::{
    history::{History, RequestOutcome},
    invariants::Violation,
    rng::SeededRng,
    shim,
    trace::Trace,
    world::HostNames,
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode, body::Incoming, client::conn::http1::SendRequest, header,
    server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpListener;

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const ENDPOINTS: [&str; 2] = ["shop-1", "shop-2"];
const FILE: &str = "/etc/shoal.toml";
const ENDPOINT_PORT: u16 = 9000;

const PLACES: u64 = 10;
const AT_ONCE_MAX: u64 = PLACES + NODES.len() as u64 - 1;
/// The most requests in flight allowed after the restart: those that four nodes admit, plus the
/// fifth of the limit that the restarted node uses until it is assigned a share.
const RESTART_MAX: u64 = AT_ONCE_MAX - 1 + PLACES / NODES.len() as u64;
const RETURNED_WITHIN: Duration = Duration::from_secs(10);

/// When the callers start. The next constants say when the tenant `flood` moves (to one node, to
/// another, and back to all), when the node is killed and restarted, and when the run ends.
const BEGINS: Duration = Duration::from_secs(5);
const MOVES: [Duration; 3] = [
    Duration::from_secs(8),
    Duration::from_secs(11),
    Duration::from_secs(14),
];
const KILLED: Duration = Duration::from_secs(15);
const BACK: Duration = Duration::from_secs(22);
const ENDS: Duration = Duration::from_secs(28);

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::ZERO,
    bound: Duration::from_millis(200),
    access_log: None,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tenant {
    Flood,
    Holder,
    Modest,
}

#[derive(Default)]
struct LiveCounts {
    flood_in_flight: AtomicU64,
    /// Requests of `holder` that have reached the endpoint after the node was killed.
    holder_moved: AtomicU64,
    modest_served: AtomicU64,
    modest_refused: AtomicU64,
}

/// The measurements of a run. The first second of the tenant `flood` is not measured.
#[derive(Clone, Copy, Debug, Default)]
struct PlaceFindings {
    flood_max: u64,
    /// The most requests that the tenant `flood` had in flight after the node's restart.
    restart_max: u64,
    flood_mean: f64,
    returned_after: Option<Duration>,
    modest_served: u64,
    modest_refused: u64,
}

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "concurrent");
    let killed = rng.between(0..=4) as usize;
    let plan = Arc::new(plan(rng.between(3..=5) as usize, killed));
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (TICK, 2 * TICK),
    };
    let mut sim = turmoil::Builder::new()
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * ENDS)
        .tick_duration(TICK)
        .min_message_latency(latencies.near.0)
        .max_message_latency(latencies.near.1)
        .tcp_capacity(1_024)
        .rng_seed(rng.draw())
        .build();

    let counts = Arc::new(LiveCounts::default());
    for host in &plan.endpoints {
        let counts = Arc::clone(&counts);
        sim.host(*host, move || serve(Arc::clone(&counts)));
    }

    let endpoints: Vec<IpAddr> = plan
        .endpoints
        .iter()
        .map(|host| sim.lookup(*host))
        .collect();

    let (findings, register) = (Arc::default(), Arc::default());
    let setup = ClusterSetup {
        seed,
        file: PathBuf::from(FILE),
        names: HostNames::new(),
        moved: HostNames::new(),
        replacements: Vec::new(),
        environment: HashMap::new(),
        drain_options: DRAIN_OPTIONS,
        operator: &|node| ClusterOperator::new((seed, node), &plan, &findings, &register, trace),
        files: &|node| {
            vec![(
                PathBuf::from(FILE),
                file(&plan, node, &endpoints).into_bytes(),
            )]
        },
    };
    let mut sim_cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
    let nodes = NODES.map(|name| SocketAddr::new(sim.lookup(name), NODE_PORT));
    sim.client("caller", call(nodes, killed, rng, Arc::clone(&counts)));

    let (mut found, mut flood) = (PlaceFindings::default(), Vec::new());
    let ended = loop {
        sim_cluster.advance(&mut sim);
        let stepped = sim.step();
        shim::advance_to(sim.elapsed());

        if sim.elapsed() >= BEGINS + Duration::from_secs(1) {
            let in_flight = counts.flood_in_flight.load(Relaxed);
            let max = if sim.elapsed() < BACK {
                &mut found.flood_max
            } else {
                &mut found.restart_max
            };
            *max = in_flight.max(*max);
            flood.push(in_flight);
        }

        if counts.holder_moved.load(Relaxed) == PLACES {
            found
                .returned_after
                .get_or_insert(sim.elapsed().saturating_sub(KILLED));
        }

        if !matches!(stepped, Ok(false)) {
            break stepped;
        }
    };

    for quarter in flood.chunks(50) {
        trace.line(
            "endpoint",
            format_args!(
                "flood has {:?} to {:?} in flight",
                quarter.iter().min(),
                quarter.iter().max()
            ),
        );
    }

    found.flood_mean = flood.iter().sum::<u64>() as f64 / flood.len().max(1) as f64;
    (found.modest_served, found.modest_refused) = (
        counts.modest_served.load(Relaxed),
        counts.modest_refused.load(Relaxed),
    );

    let mut violations = found.violations();
    violations.extend(ended.err().map(|error| {
        Violation::new(
            114,
            "nodes with a limit on requests at once keep running",
            error.to_string(),
        )
    }));

    (found.summary(), violations)
}

impl PlaceFindings {
    fn summary(&self) -> String {
        let Self {
            flood_max,
            restart_max,
            flood_mean,
            returned_after,
            modest_served,
            modest_refused,
        } = self;

        let returned =
            returned_after.map_or("never".to_owned(), |after| format!("after {after:.1?}"));
        format!(
            "200: at most {flood_max} at once, {restart_max} after the restart, {flood_mean:.1} on \
             average; places back {returned}; below the limit {modest_served} served, \
             {modest_refused} refused"
        )
    }

    fn violations(&self) -> Vec<Violation> {
        let promises = [
            (
                110,
                "after its first second, a key has at most the limit in flight, and one more for \
                 each further node",
                self.flood_max <= AT_ONCE_MAX && self.restart_max <= RESTART_MAX,
            ),
            (
                111,
                "a key that asks for more gets four fifths of its limit",
                self.flood_mean >= 0.8 * PLACES as f64,
            ),
            (
                112,
                "the places of a killed node return within ten seconds",
                self.returned_after
                    .is_some_and(|after| after <= RETURNED_WITHIN),
            ),
            (
                113,
                "a caller below its limit is not refused at any node",
                self.modest_served > 0 && self.modest_refused == 0,
            ),
        ];

        promises
            .into_iter()
            .filter(|(.., holds)| !holds)
            .map(|(number, sentence, _)| Violation::new(number, sentence, self.summary()))
            .collect()
    }
}

fn plan(in_first_region: usize, killed: usize) -> ClusterPlan {
    let place = |node| NodePlace {
        region: usize::from(node >= in_first_region),
        zone: 1,
        starts: Duration::ZERO,
    };

    let regions = if in_first_region < NODES.len() { 2 } else { 1 };
    let (places, endpoints) = (
        (0..NODES.len()).map(place).collect(),
        ENDPOINTS[..regions].to_vec(),
    );

    let faults = vec![Fault {
        kind: FaultKind::Crash {
            node: killed,
            power: false,
        },
        begins: KILLED,
        ends: BACK,
    }];

    ClusterPlan {
        nodes: NODES.to_vec(),
        places,
        endpoints,
        seeds: vec![0],
        faults,
        ..ClusterPlan::default()
    }
}

async fn call(
    nodes: [SocketAddr; 5],
    killed: usize,
    mut rng: SeededRng,
    counts: Arc<LiveCounts>,
) -> turmoil::Result {
    sleep(BEGINS).await;
    for (tenant, callers) in [
        (Tenant::Flood, 3 * PLACES),
        (Tenant::Holder, PLACES),
        (Tenant::Modest, 2),
    ] {
        for number in 0..callers as usize {
            let caller = TenantCaller {
                tenant,
                nodes,
                killed,
                connections: Default::default(),
                counts: Arc::clone(&counts),
            };
            tokio::spawn(caller.run(number, SeededRng::named(rng.draw(), "caller")));
        }
    }

    sleep(ENDS - BEGINS).await;
    Ok(())
}

/// Sends one request after the other.
struct TenantCaller {
    tenant: Tenant,
    nodes: [SocketAddr; 5],
    killed: usize,
    connections: [Option<SendRequest<Full<Bytes>>>; 5],
    counts: Arc<LiveCounts>,
}

impl TenantCaller {
    async fn run(mut self, number: usize, mut rng: SeededRng) {
        for turn in number..usize::MAX {
            let now = shim::elapsed();
            let (node, lasts) = match self.tenant {
                Tenant::Flood if (MOVES[0]..MOVES[2]).contains(&now) => {
                    (usize::from(now >= MOVES[1]), rng.millis(200..=600))
                }
                Tenant::Flood => (number, rng.millis(200..=600)),
                Tenant::Holder if now < KILLED => (self.killed, KILLED - now + TICK * 20),
                Tenant::Holder => (self.killed + 1, ENDS),
                Tenant::Modest => (turn, rng.millis(10..=300)),
            };

            let status = self.ask(node % NODES.len(), lasts).await;
            match (self.tenant, status) {
                (Tenant::Modest, Some(StatusCode::OK)) => {
                    _ = self.counts.modest_served.fetch_add(1, Relaxed)
                }
                (Tenant::Modest, Some(StatusCode::TOO_MANY_REQUESTS)) => {
                    _ = self.counts.modest_refused.fetch_add(1, Relaxed)
                }
                (_, Some(StatusCode::OK)) => {}
                _ => sleep(rng.millis(50..=150)).await,
            }
        }
    }

    /// Sends a request that takes the endpoint the time `lasts`, and returns its status. `None` if
    /// the node does not answer.
    async fn ask(&mut self, node: usize, lasts: Duration) -> Option<StatusCode> {
        let request = Request::get("/")
            .header(header::HOST, "shop.example")
            .header("x-tenant", format!("{:?}", self.tenant))
            .header("x-lasts", lasts.as_millis().to_string());
        let asking = async {
            let mut connection = match self.connections[node].take() {
                Some(connection) => connection,
                None => connect(self.nodes[node]).await.ok()?,
            };
            connection.ready().await.ok()?;

            let outcome = exchange(
                &mut connection,
                request
                    .body(Full::default())
                    .expect("the parts of the request are valid"),
            )
            .await;
            let RequestOutcome::Whole { status, .. } = outcome else {
                return None;
            };

            self.connections[node] = Some(connection);
            Some(status)
        };

        timeout(lasts + Duration::from_millis(300), asking)
            .await
            .ok()
            .flatten()
    }
}

/// An endpoint that takes as long as each request says, also if its node has gone.
async fn serve(counts: Arc<LiveCounts>) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, ENDPOINT_PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let counts = Arc::clone(&counts);
        let service = service_fn(move |request| answer(request, Arc::clone(&counts)));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn answer(
    request: Request<Incoming>,
    counts: Arc<LiveCounts>,
) -> Result<Response<Full<Bytes>>, !> {
    let text = |name: &str| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };

    let is_from = |tenant: Tenant| text("x-tenant") == format!("{tenant:?}");
    let (lasts, flood) = (
        Duration::from_millis(text("x-lasts").parse().unwrap_or_default()),
        u64::from(is_from(Tenant::Flood)),
    );
    counts
        .holder_moved
        .fetch_add((is_from(Tenant::Holder) && lasts == ENDS).into(), Relaxed);
    counts.flood_in_flight.fetch_add(flood, Relaxed);

    let work = tokio::spawn(async move {
        sleep(lasts).await;
        counts.flood_in_flight.fetch_sub(flood, Relaxed);
    });

    // Fails only when the run ends.
    let _ = work.await;
    Ok(Response::new(Full::from("ok\n")))
}

fn file(plan: &ClusterPlan, node: usize, endpoints: &[IpAddr]) -> String {
    format!(
        r#"{node_sections}

        [limit.busy]
        concurrent = {PLACES}
        key = "header:x-tenant"

        [service.shop]
        endpoints = ["http://{endpoint}:{ENDPOINT_PORT}"]

        [[route]]
        match = "/**"
        service = "shop"
        limit = "busy"

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
        endpoint = endpoints[plan.places[node].region],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_just_beyond_a_bound_break_its_invariant() {
        let sound = PlaceFindings {
            flood_max: 14,
            restart_max: 15,
            flood_mean: 8.0,
            returned_after: Some(RETURNED_WITHIN),
            modest_served: 1,
            modest_refused: 0,
        };
        for (found, expected) in [
            (sound, None),
            (
                PlaceFindings {
                    flood_max: 15,
                    ..sound
                },
                Some(110),
            ),
            (
                PlaceFindings {
                    restart_max: 16,
                    ..sound
                },
                Some(110),
            ),
            (
                PlaceFindings {
                    flood_mean: 7.9,
                    ..sound
                },
                Some(111),
            ),
            (
                PlaceFindings {
                    returned_after: None,
                    ..sound
                },
                Some(112),
            ),
            (
                PlaceFindings {
                    modest_refused: 1,
                    ..sound
                },
                Some(113),
            ),
        ] {
            assert_eq!(
                found
                    .violations()
                    .iter()
                    .map(|violation| violation.number)
                    .collect::<Vec<_>>(),
                Vec::from_iter(expected)
            );
        }
    }
}
