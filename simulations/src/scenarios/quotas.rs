//! Five whole nodes with a quota of which tenants have used half. One, two and then all nodes are
//! restarted.
//!
//! After each restart, as soon as all nodes are ready, a tenant sends requests to the nodes in turn
//! until all of them refuse it. The seed decides the regions, which nodes stop and how, and when
//! each starts again.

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
    faults::remove_indexes,
    history::{History, RequestOutcome},
    invariants::Violation,
    rng::SeededRng,
    shim,
    trace::Trace,
    world::HostNames,
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, StatusCode, client::conn::http1::SendRequest, header};
use std::{
    cell::RefCell, collections::HashMap, net::SocketAddr, path::PathBuf, rc::Rc, sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A plan has a host for the endpoints of each region. They stay idle, because the route answers by
/// itself.
const ENDPOINTS: [&str; 2] = ["shop-1", "shop-2"];

const FILE: &str = "/etc/shoal.toml";

const QUOTA: usize = 160;
const LEFT: usize = QUOTA / 2;

/// How many nodes are restarted together.
const ROUNDS: [usize; 3] = [1, 2, 5];

/// The time of the first restart. By then each tenant has used half of its quota, and the nodes
/// have saved the counts.
const FIRST_ROUND: Duration = Duration::from_secs(14);
const ROUND_INTERVAL: Duration = Duration::from_secs(9);

/// The time within which a restarted node must be ready: the five seconds that the manual states,
/// plus time for the caller to notice.
const READY_WITHIN: Duration = Duration::from_millis(5_300);

const DRAIN_OPTIONS: DrainOptions = DrainOptions {
    wait: Duration::ZERO,
    bound: Duration::from_millis(200),
    access_log: None,
};

/// What the tenant of one round has seen.
#[derive(Clone, Copy, Debug)]
struct RoundOutcome {
    restarted: usize,
    /// The time from the start of the last node until all nodes were ready.
    ready_after: Duration,
    served: usize,
}

/// Returns a summary and the broken invariants.
pub(super) fn run(
    seed: u64,
    without: &[usize],
    trace: &Trace,
    history: &History,
) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "quotas");
    let (mut plan, last_starts) = draw(&mut rng);
    trace.planned(plan.faults.len());
    remove_indexes(&mut plan.faults, without);

    let plan = Arc::new(plan);
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (TICK, 2 * TICK),
    };
    let mut sim = turmoil::Builder::new()
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(FIRST_ROUND + 5 * ROUND_INTERVAL)
        .tick_duration(TICK)
        .min_message_latency(latencies.near.0)
        .max_message_latency(latencies.near.1)
        .tcp_capacity(1_024)
        .rng_seed(rng.draw())
        .build();

    plan.endpoints
        .iter()
        .for_each(|host| sim.host(*host, || async { Ok(()) }));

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
        files: &|node| vec![(PathBuf::from(FILE), file(&plan, node).into_bytes())],
    };

    let mut sim_cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
    let outcomes = Rc::new(RefCell::new(Vec::new()));
    let nodes = NODES.map(|name| SocketAddr::new(sim.lookup(name), NODE_PORT));
    sim.client(
        "caller",
        call(nodes, last_starts, Rc::clone(&outcomes), trace.clone()),
    );

    let ended = loop {
        sim_cluster.advance(&mut sim);
        let stepped = sim.step();
        shim::advance_to(sim.elapsed());
        if !matches!(stepped, Ok(false)) {
            break stepped;
        }
    };

    let outcomes = outcomes.take();
    let mut violations = violations(&outcomes);
    violations.extend(ended.err().map(|error| {
        Violation::new(
            52,
            "nodes that are ready answer every request",
            error.to_string(),
        )
    }));

    let served: Vec<String> = outcomes
        .iter()
        .map(|outcome| outcome.served.to_string())
        .collect();

    (
        format!("200: {} of {LEFT} that were left", served.join(", ")),
        violations,
    )
}

fn violations(outcomes: &[RoundOutcome]) -> Vec<Violation> {
    let check = |number, sentence, holds: fn(&RoundOutcome) -> bool| {
        let RoundOutcome {
            restarted,
            ready_after,
            served,
        } = outcomes.iter().find(|outcome| !holds(outcome))?;
        let evidence = format!(
            "{restarted} nodes were restarted, were ready after {ready_after:?} and served \
             {served} of {LEFT}"
        );
        Some(Violation::new(number, sentence, evidence))
    };

    let checked = [
        check(
            49,
            "after a restart, ready nodes admit at most an eighth more than is left of a quota",
            |it| it.served <= LEFT + LEFT / 8,
        ),
        check(
            50,
            "after a restart, nodes admit all that is left of a quota",
            |it| it.served >= LEFT,
        ),
        check(51, "a restarted node is ready within five seconds", |it| {
            it.ready_after <= READY_WITHIN
        }),
    ];

    checked.into_iter().flatten().collect()
}

/// Returns the plan, and for each round when its last node starts.
fn draw(rng: &mut SeededRng) -> (ClusterPlan, [Duration; 3]) {
    let in_first_region = rng.between(3..=5) as usize;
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
    let mut plan = ClusterPlan {
        nodes: NODES.to_vec(),
        places,
        endpoints,
        seeds: vec![0],
        ..ClusterPlan::default()
    };

    let mut begins = FIRST_ROUND;
    let last_starts = ROUNDS.map(|restarted| {
        let first = rng.between(0..=4) as usize;
        for node in (first..first + restarted).map(|node| node % NODES.len()) {
            let kind = if rng.one_in(2) {
                FaultKind::Restart { node }
            } else {
                FaultKind::Crash {
                    node,
                    power: rng.one_in(2),
                }
            };

            plan.faults.push(Fault {
                kind,
                begins,
                ends: begins + rng.millis(1_200..=2_000),
            });
        }

        begins += ROUND_INTERVAL;
        plan.end()
    });

    (plan, last_starts)
}

/// Uses half of the quota of one tenant for each round, and the rest after that round's restart.
async fn call(
    nodes: [SocketAddr; 5],
    last_starts: [Duration; 3],
    outcomes: Rc<RefCell<Vec<RoundOutcome>>>,
    trace: Trace,
) -> turmoil::Result {
    let mut connections = connect_when_ready(nodes).await;
    for tenant in ROUNDS {
        for request in 0..QUOTA - LEFT {
            if !is_served(&mut connections[request % NODES.len()], "/", tenant).await? {
                return Err(format!("request {request} of tenant {tenant} was refused").into());
            }
        }
    }

    for (restarted, last_start) in ROUNDS.into_iter().zip(last_starts) {
        connections.clear();
        sleep(last_start.saturating_sub(shim::elapsed())).await;
        connections = connect_when_ready(nodes).await;

        let ready_after = shim::elapsed().saturating_sub(last_start);
        let (mut served, mut refused_in_a_row) = (0, 0);
        for node in (0..NODES.len()).cycle() {
            if is_served(&mut connections[node], "/", restarted).await? {
                (served, refused_in_a_row) = (served + 1, 0);
            } else {
                refused_in_a_row += 1;
            }

            if refused_in_a_row == 2 * NODES.len() {
                break;
            }
        }

        let outcome = RoundOutcome {
            restarted,
            ready_after,
            served,
        };
        trace.line("caller", format_args!("{outcome:?}"));
        outcomes.borrow_mut().push(outcome);
    }

    Ok(())
}

async fn connect_when_ready(nodes: [SocketAddr; 5]) -> Vec<SendRequest<Full<Bytes>>> {
    let mut connections = Vec::new();
    while let Some(node) = nodes.get(connections.len()) {
        if let Ok(mut connection) = connect(*node).await
            && is_served(&mut connection, "/readyz", 0).await == Ok(true)
        {
            connections.push(connection);
        } else {
            sleep(TICK).await;
        }
    }

    connections
}

/// Sends a request as a tenant. Returns true for status 200, false for 429, and an error for
/// anything else.
async fn is_served(
    connection: &mut SendRequest<Full<Bytes>>,
    path: &str,
    tenant: usize,
) -> Result<bool, String> {
    connection
        .ready()
        .await
        .map_err(|error| error.to_string())?;

    let request = Request::get(path)
        .header(header::HOST, "shop.example")
        .header("x-tenant", tenant);

    match exchange(
        connection,
        request
            .body(Full::default())
            .expect("the parts of the request are valid"),
    )
    .await
    {
        RequestOutcome::Whole {
            status: StatusCode::OK,
            ..
        } => Ok(true),
        RequestOutcome::Whole {
            status: StatusCode::TOO_MANY_REQUESTS,
            ..
        } => Ok(false),
        other => Err(format!("{path} was answered {other:?}")),
    }
}

/// The configuration file of a node. The quota is weekly, because a run begins at the turn of a
/// year and clocks are wrong by seconds.
fn file(plan: &ClusterPlan, node: usize) -> String {
    format!(
        r#"{node_sections}
        serve = ["health"]

        [limit.plan]
        quota = "{QUOTA}/week"
        key = "header:x-tenant"

        [[route]]
        match = "/**"
        respond = {{ body = "hello" }}
        limit = "plan"

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_just_beyond_a_bound_breaks_its_invariant() {
        for (served, millis, expected) in [
            (80, 0, None),
            (90, 5_300, None),
            (91, 0, Some(49)),
            (79, 0, Some(50)),
            (80, 5_301, Some(51)),
        ] {
            let broken = violations(&[RoundOutcome {
                restarted: 1,
                ready_after: Duration::from_millis(millis),
                served,
            }]);
            assert_eq!(
                broken
                    .iter()
                    .map(|violation| violation.number)
                    .collect::<Vec<_>>(),
                Vec::from_iter(expected)
            );
        }
    }
}
