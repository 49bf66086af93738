//! Three complete nodes get a certificate by ACME and renew it twice. The first renewal happens
//! during a partition and a power failure. The second is advised by the CA, which then asks the
//! nodes to retry later, and all nodes are killed meanwhile.
//!
//! Private keys are not derived from the seed, so two runs of a seed have the same faults but send
//! different bytes.

mod authority;

use super::{
    cluster::{
        ClusterSetup, LONG_TICK, NODE_PORT, SimCluster, new_simulation, node_sections,
        operator::ClusterOperator,
        plan::{ClusterPlan, Fault, FaultKind, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
};
use crate::{
    history::History, invariants::Violation, rng::SeededRng, shim, trace::Trace, world::HostNames,
};
use authority::{ADDRESS, ADVISED_AGE, LIFETIME, NAME, PORT, RETRY_AFTER, SimAuthority};
use cluster::lock;
use std::{
    collections::HashMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs},
};
use turmoil::net::TcpStream;

const NODES: [&str; 3] = ["a", "b", "c"];
const AUTHORITY: &str = "ca";
const FILE: &str = "/etc/shoal.toml";
const TLS_PORT: u16 = 8443;

/// The time from which every running node must present a valid certificate. The run ends at `ENDS`
/// at the latest.
const SERVED_FROM: Duration = Duration::from_secs(30);
const ENDS: Duration = Duration::from_secs(1_200);

/// By how much the clocks of two nodes may differ.
const CLOCKS: Duration = Duration::from_secs(21);

/// What the caller has seen.
#[derive(Default)]
struct Handshakes {
    good: usize,
    failed: Vec<String>,
    /// Whether all nodes have presented the certificate that was issued after the CA's
    /// `Retry-After` delay.
    is_renewed_twice: bool,
}

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "acme");
    let plan = Arc::new(plan(&mut rng));
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (LONG_TICK, 2 * LONG_TICK),
    };
    let mut sim = new_simulation(seed, LONG_TICK, latencies);
    let authority = SimAuthority::new(seed, trace);
    let served = authority.clone();
    sim.host(AUTHORITY, move || served.clone().serve());

    let findings = Arc::default();
    let register = Arc::default();
    let setup = ClusterSetup {
        seed,
        file: PathBuf::from(FILE),
        names: HostNames::new(),
        moved: HostNames::new(),
        replacements: vec![
            [(
                ADDRESS.parse().expect("the address is valid"),
                SocketAddr::new(sim.lookup(AUTHORITY), PORT),
            )]
            .into(),
        ],
        environment: HashMap::new(),
        drain_options: DrainOptions {
            wait: Duration::ZERO,
            bound: Duration::from_millis(200),
            access_log: None,
        },
        operator: &|node| ClusterOperator::new((seed, node), &plan, &findings, &register, trace),
        files: &|node| vec![(PathBuf::from(FILE), file(&plan, node).into_bytes())],
    };

    let mut sim_cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
    authority.lock().nodes = NODES
        .map(|name| SocketAddr::new(sim.lookup(name), NODE_PORT))
        .into();
    let seen = Arc::<Mutex<Handshakes>>::default();
    sim.client("caller", call(authority.clone(), seen.clone()));

    // When the authority has asked to wait, all nodes lose power at once, so that only their disks
    // know of it.
    let mut are_killed = false;
    let ended = loop {
        sim_cluster.advance(&mut sim);
        if !are_killed
            && authority
                .lock()
                .refused_at
                .is_some_and(|at| sim.elapsed() > at + RETRY_AFTER / 9)
        {
            are_killed = true;
            (0..NODES.len()).for_each(|node| sim_cluster.kill(&mut sim, node, true));
            NODES.into_iter().for_each(|name| sim.bounce(name));
        }

        let stepped = sim.step();
        shim::advance_to(sim.elapsed());
        if !matches!(stepped, Ok(false)) {
            break stepped;
        }
    };

    let authority = authority.lock();
    let seen = lock(&seen);
    let asked_between = |from: Duration, to: Duration| {
        authority
            .asked
            .iter()
            .filter(|at| **at > from && **at < to)
            .count()
    };

    let summary = format!(
        "orders at {:?} s, refused at {:?} s, issued at {:?} s, {} accounts; {} handshakes, \
         failed: {:?}",
        authority
            .asked
            .iter()
            .map(Duration::as_secs)
            .collect::<Vec<_>>(),
        authority.refused_at.map(|at| at.as_secs()),
        authority
            .issued
            .iter()
            .map(|(at, _)| at.as_secs())
            .collect::<Vec<_>>(),
        authority.accounts,
        seen.good,
        seen.failed.first(),
    );

    let is_first_alone =
        asked_between(Duration::ZERO, LIFETIME * 2 / 3 - CLOCKS) == 1 && authority.accounts == 1;
    let has_waited = authority
        .refused_at
        .is_some_and(|at| asked_between(at, at + RETRY_AFTER - CLOCKS) == 0);
    let is_advised = authority
        .refused_at
        .zip(authority.advised())
        .is_some_and(|(at, advised)| at < advised + ADVISED_AGE);

    let promises = [
        (
            160,
            "a cluster without faults has one account and places one order",
            is_first_alone,
        ),
        (
            161,
            "every node that runs shows a valid certificate, through cuts and restarts",
            seen.failed.is_empty() && seen.good > 0,
        ),
        (
            162,
            "no node orders while the authority has asked to wait, also after a restart",
            has_waited,
        ),
        (
            163,
            "a certificate is renewed when the authority advises it, and all nodes show the new \
             one",
            is_advised && seen.is_renewed_twice,
        ),
        (
            164,
            "a renewal takes four orders at most, on both sides of a cut",
            asked_between(LIFETIME / 2, LIFETIME) <= 4 && authority.asked.len() <= 7,
        ),
        (
            165,
            "nodes that order certificates keep running",
            ended.is_ok(),
        ),
    ];
    let broken = promises
        .into_iter()
        .filter(|(.., holds)| !holds)
        .map(|(number, sentence, _)| Violation::new(number, sentence, summary.clone()));

    (summary.clone(), broken.collect())
}

/// Plans the faults. When the first renewal is due, one node is partitioned from the others and
/// possibly the CA, and one loses power.
fn plan(rng: &mut SeededRng) -> ClusterPlan {
    let due = LIFETIME * 2 / 3;
    let alone = NODES[rng.between(0..=2) as usize];
    let others = NODES
        .into_iter()
        .chain((rng.between(0..=1) == 1).then_some(AUTHORITY))
        .filter(|other| *other != alone);
    let cut = FaultKind::Cut {
        what: format!("{alone} is cut off"),
        paths: others
            .flat_map(|other| [(alone, other), (other, alone)])
            .collect(),
    };

    let crash = FaultKind::Crash {
        node: rng.between(0..=2) as usize,
        power: true,
    };
    let killed = due + rng.millis(0..=20_000);
    let faults = vec![
        Fault {
            kind: cut,
            begins: due - Duration::from_secs(30),
            ends: due + rng.millis(40_000..=80_000),
        },
        Fault {
            kind: crash,
            begins: killed,
            ends: killed + rng.millis(1_000..=15_000),
        },
    ];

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
        endpoints: vec![AUTHORITY],
        seeds: vec![0],
        faults,
        is_long: true,
        ..ClusterPlan::default()
    }
}

/// Performs a TLS handshake every ten seconds with each node that accepts a connection.
async fn call(authority: SimAuthority, seen: Arc<Mutex<Handshakes>>) -> turmoil::Result {
    let mut roots = RootCertStore::empty();
    roots.add(authority.lock().root.der().clone())?;
    let settings = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()?;
    let mut settings = settings.with_root_certificates(roots).with_no_client_auth();
    settings.resumption = tokio_rustls::rustls::client::Resumption::disabled();

    let connector = TlsConnector::from(Arc::new(settings));
    let is_slow = authority.lock().is_slow;
    sleep(if is_slow {
        SERVED_FROM + authority::ISSUING
    } else {
        SERVED_FROM
    })
    .await;

    while shim::elapsed() < ENDS {
        let mut shown = Vec::new();
        for node in NODES {
            let Ok(Ok(stream)) =
                timeout(Duration::from_secs(1), TcpStream::connect((node, TLS_PORT))).await
            else {
                continue;
            };

            let shaken = timeout(
                Duration::from_secs(2),
                connector.connect(NAME.try_into()?, stream),
            )
            .await;

            let mut seen = lock(&seen);
            match shaken {
                Ok(Ok(stream)) => {
                    seen.good += 1;
                    shown.extend(
                        stream
                            .get_ref()
                            .1
                            .peer_certificates()
                            .map(|chain| chain[0].to_vec()),
                    );
                }
                Ok(Err(error)) if error.kind() == std::io::ErrorKind::InvalidData => {
                    seen.failed.push(format!(
                        "{node} at {} s: {error}",
                        shim::elapsed().as_secs()
                    ));
                }
                // It was killed meanwhile.
                Ok(Err(_)) | Err(_) => {}
            }
        }

        let last = {
            let authority = authority.lock();
            authority
                .issued
                .last()
                .filter(|(at, _)| authority.refused_at.is_some_and(|refused| *at > refused))
                .cloned()
        };

        if last.is_some_and(|(_, last)| {
            shown.iter().filter(|shown| **shown == last).count() == NODES.len()
        }) {
            lock(&seen).is_renewed_twice = true;
            break;
        }

        sleep(Duration::from_secs(10)).await;
    }

    Ok(())
}

fn file(plan: &ClusterPlan, node: usize) -> String {
    format!(
        r#"{node_sections}
        redirect = "https"

        [listen.https]
        bind = "0.0.0.0:{TLS_PORT}"
        tls = {{ acme = ["{NAME}"] }}

        [acme]
        directory = "http://{ADDRESS}/directory"
        accept_terms = true

        [[route]]
        match = "/**"
        respond = {{ status = 200 }}

        [telemetry]
        access_log = {{ to = "off" }}
        "#,
        node_sections = node_sections(plan, node),
    )
}
