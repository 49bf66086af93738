//! Three complete nodes store requests in a queue, while they are killed and lose power, their
//! disks fill up, and the endpoint is down.
//!
//! Each caller stays at one node and is a `group` of its own. The endpoint fails some messages
//! once, and refuses some for good.

use super::{
    client::{connect, exchange},
    cluster::{
        ClusterSetup, NODE_PORT, SimCluster, TICK, new_simulation, node_sections,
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
    world::{DiskFault, HostNames},
};
use bytes::Bytes;
use cluster::lock;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response, StatusCode, body::Incoming, header, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpListener;

const NODES: [&str; 3] = ["a", "b", "c"];
const ENDPOINT: (&str, u16) = ("shop-1", 9000);
const FILE: &str = "/etc/shoal.toml";
const CALLERS: u64 = 9;

/// When the callers and the faults begin and end, and the latest end of the run.
const BEGINS: Duration = Duration::from_secs(4);
const CALM: Duration = Duration::from_secs(20);
const ENDS: Duration = Duration::from_secs(70);

/// A caller, and the number of its request.
type Sent = (u64, u64);

#[derive(Default)]
struct Findings {
    accepted: BTreeSet<Sent>,
    refused: u64,
    /// The messages to which the endpoint has given a final response, and how often for each.
    answered: BTreeMap<Sent, u64>,
    failed_once: BTreeSet<Sent>,
    altered: u64,
    overtaking: u64,
}

#[derive(Clone, Default)]
struct SharedFindings(Arc<Mutex<Findings>>);

impl SharedFindings {
    fn lock(&self) -> MutexGuard<'_, Findings> {
        lock(&self.0)
    }
}

impl Findings {
    fn missing(&self) -> impl Iterator<Item = &Sent> {
        self.accepted
            .iter()
            .filter(|sent| !self.answered.contains_key(sent))
    }
}

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "queue");
    let plan = Arc::new(plan(&mut rng));
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (TICK, 2 * TICK),
    };
    let mut sim = new_simulation(seed, TICK, latencies);
    let found = SharedFindings::default();
    let of_endpoint = found.clone();
    sim.host(ENDPOINT.0, move || serve(of_endpoint.clone()));

    let endpoint = sim.lookup(ENDPOINT.0);
    let findings = Arc::default();
    let register = Arc::default();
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
        operator: &|node| ClusterOperator::new((seed, node), &plan, &findings, &register, trace),
        files: &|node| {
            vec![(
                PathBuf::from(FILE),
                file(&plan, node, endpoint).into_bytes(),
            )]
        },
    };

    let mut sim_cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
    let nodes = NODES.map(|name| SocketAddr::new(sim.lookup(name), NODE_PORT));
    let of_callers = found.clone();
    sim.client("caller", async move {
        sleep(BEGINS).await;
        for caller in 0..CALLERS {
            tokio::spawn(call(
                caller,
                nodes[caller as usize % NODES.len()],
                SeededRng::named(rng.draw(), "caller"),
                of_callers.clone(),
            ));
        }

        sleep(CALM - BEGINS + Duration::from_secs(1)).await;
        while of_callers.lock().missing().next().is_some() && shim::elapsed() < ENDS {
            sleep(Duration::from_millis(200)).await;
        }

        Ok(())
    });

    let ended = loop {
        sim_cluster.advance(&mut sim);
        let stepped = sim.step();
        shim::advance_to(sim.elapsed());
        if !matches!(stepped, Ok(false)) {
            break stepped;
        }
    };

    let found = found.lock();
    let accepted = found.accepted.len();
    let missing = found.missing().count();
    let twice = found.answered.values().filter(|times| **times > 1).count();

    let Findings {
        refused,
        altered,
        overtaking,
        ..
    } = *found;
    let summary = format!(
        "202: {accepted}, 503: {refused}; {missing} missing, {twice} delivered again, \
         {altered} altered, {overtaking} out of order"
    );

    let promises = [
        (
            150,
            "every request that got 202 reaches the endpoint until that takes or refuses it",
            missing == 0 && accepted > 0,
        ),
        (151, "a message has the body of its request", altered == 0),
        (
            152,
            "no message of a group arrives before those that its node has accepted earlier are \
             answered for good",
            overtaking == 0,
        ),
        (153, "nodes with a queue keep running", ended.is_ok()),
    ];
    let broken = promises
        .into_iter()
        .filter(|(.., holds)| !holds)
        .map(|(number, sentence, _)| Violation::new(number, sentence, summary.clone()));

    (summary.clone(), broken.collect())
}

/// Plans one fault every two seconds. The first is a power failure while the endpoint is down, so
/// that there is a backlog to lose.
fn plan(rng: &mut SeededRng) -> ClusterPlan {
    let at = |seconds| BEGINS + Duration::from_secs(seconds);
    let mut faults = vec![Fault {
        kind: FaultKind::Loss { region: 0 },
        begins: at(1),
        ends: at(3),
    }];

    for turn in 1..8 {
        let node = rng.between(0..=2) as usize;
        let kind = match if turn == 1 { 0 } else { rng.between(0..=4) } {
            0 | 1 => FaultKind::Crash { node, power: true },
            2 => FaultKind::Crash { node, power: false },
            3 => FaultKind::Disk {
                node,
                disk_fault: DiskFault::Full,
            },
            _ => FaultKind::Restart { node },
        };

        faults.push(Fault {
            kind,
            begins: at(2 * turn) + rng.millis(0..=300),
            ends: at(2 * turn) + rng.millis(900..=1_900),
        });
    }

    let places = NODES
        .map(|_| NodePlace {
            region: 0,
            zone: 1,
            starts: Duration::ZERO,
        })
        .into();

    ClusterPlan {
        nodes: NODES.to_vec(),
        places,
        endpoints: vec![ENDPOINT.0],
        seeds: vec![0],
        faults,
        ..ClusterPlan::default()
    }
}

/// Returns the body of a request. Some bodies are longer than a disk sector, so that a write can be
/// torn.
fn body((caller, number): Sent) -> Bytes {
    format!("{caller}.{number} ")
        .repeat(number as usize % 7 * 60)
        .into()
}

async fn call(caller: u64, node: SocketAddr, mut rng: SeededRng, found: SharedFindings) {
    let mut kept = None;
    for number in (0..).take_while(|_| shim::elapsed() < CALM) {
        let request =
            Request::post(format!("/{caller}/{number}")).header(header::HOST, "shop.example");
        let asking = async {
            let mut connection = match kept.take() {
                Some(connection) => connection,
                None => connect(node).await.ok()?,
            };
            connection.ready().await.ok()?;

            let outcome = exchange(
                &mut connection,
                request
                    .body(Full::new(body((caller, number))))
                    .expect("its parts are valid"),
            )
            .await;
            let RequestOutcome::Whole { status, .. } = outcome else {
                return None;
            };

            kept = Some(connection);
            Some(status)
        };

        match timeout(Duration::from_millis(500), asking)
            .await
            .ok()
            .flatten()
        {
            Some(StatusCode::ACCEPTED) => _ = found.lock().accepted.insert((caller, number)),
            Some(_) => found.lock().refused += 1,
            None => {}
        }

        sleep(rng.millis(50..=250)).await;
    }
}

async fn serve(found: SharedFindings) -> turmoil::Result {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, ENDPOINT.1)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let found = found.clone();
        let service = service_fn(move |request| answer(request, found.clone()));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn answer(
    request: Request<Incoming>,
    found: SharedFindings,
) -> hyper::Result<Response<Full<Bytes>>> {
    let mut numbers = request
        .uri()
        .path()
        .split('/')
        .filter_map(|segment| segment.parse().ok());
    let sent = numbers.next().zip(numbers.next()).unwrap_or_default();
    let received = request.into_body().collect().await?.to_bytes();
    let mut found = found.lock();
    found.altered += u64::from(received != body(sent));

    found.overtaking += u64::from(
        found
            .accepted
            .range((sent.0, 0)..sent)
            .any(|earlier| !found.answered.contains_key(earlier)),
    );

    let status = if sent.1 % 11 == 5 && found.failed_once.insert(sent) {
        StatusCode::REQUEST_TIMEOUT
    } else {
        *found.answered.entry(sent).or_default() += 1;
        if sent.1 % 13 == 6 {
            StatusCode::BAD_REQUEST
        } else {
            StatusCode::OK
        }
    };

    Ok(Response::builder()
        .status(status)
        .body(Full::default())
        .expect("its parts are valid"))
}

fn file(plan: &ClusterPlan, node: usize, endpoint: IpAddr) -> String {
    format!(
        r#"{node_sections}

        [service.shop]
        endpoints = ["http://{endpoint}:{port}"]
        deadlines.first_byte = "1s"

        [queue.orders]
        size = "1MiB"
        deliver = {{ service = "shop", at_once = 6, rate = "300/s", backoff = "50ms" }}

        [[route]]
        match = "/{{caller}}/**"
        enqueue = {{ queue = "orders", group = "path:caller" }}

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
        port = ENDPOINT.1,
    )
}
