//! Three whole nodes with two tunnels, before, during and after a partition. One tunnel has a limit
//! on open connections and the other a rate of new ones, and callers ask each for three times that.
//!
//! The endpoint counts the connections. Seeds cycle through the node that is cut off: each of three
//! in one region, and then one that is a region of its own.

use super::{
    cluster::{
        ClusterSetup, NODE_PORT, NodeOperator, SETTLED_WITHIN, SimCluster, TICK, new_simulation,
        node_sections,
        plan::{ClusterPlan, Fault, FaultKind, Latencies, NodePlace},
    },
    drain_node::DrainOptions,
};
use crate::{
    history::History, invariants::Violation, rng::SeededRng, shim, trace::Trace, world::HostNames,
};
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr},
    ops::Range,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::spawn_local,
    time::{sleep, timeout},
};
use turmoil::net::{TcpListener, TcpStream};

const NODES: [&str; 3] = ["a", "b", "c"];
const ENDPOINTS: [&str; 2] = ["db-1", "db-2"];
const FILE: &str = "/etc/shoal.toml";

/// The ports of the two tunnels, at the nodes and at the endpoint.
const HELD_PORT: u16 = NODE_PORT;
const RATED_PORT: u16 = NODE_PORT + 1;

const OPEN_MAX: usize = 10;
const PER_SECOND: u32 = 20;
const BURST: u32 = 10;

/// When the callers start, and when a node is cut off.
const BEGINS: Duration = Duration::from_secs(5);
const CUT: Range<Duration> = Duration::from_secs(22)..Duration::from_secs(42);
const HEALED: Duration = CUT.end.saturating_add(SETTLED_WITHIN);
const ENDS: Duration = Duration::from_secs(67);

/// The periods that are measured, each with whether the nodes may count in two groups. The bounds
/// do not cover the first moments of the flood.
const PERIODS: [(&str, Range<Duration>, bool); 4] = [
    ("before", Duration::from_secs(7)..CUT.start, false),
    ("during", CUT, true),
    ("healing", CUT.end..HEALED, true),
    ("after", HEALED..ENDS, false),
];

/// What the endpoint and the callers see.
#[derive(Default)]
struct Counts {
    open: Cell<usize>,
    /// When each connection of the tunnel with the rate has arrived.
    arrivals: RefCell<Vec<Duration>>,
    /// Connections that were admitted, and did not last until their caller ended them.
    broken: Cell<usize>,
}

/// The measurements of one period.
#[derive(Clone, Copy, Debug)]
struct Measured {
    name: &'static str,
    seconds: f64,
    is_split: bool,
    open_max: usize,
    open_mean: f64,
    admitted: usize,
}

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let plan = Arc::new(plan(seed));
    let latencies = Latencies {
        near: (Duration::from_millis(1), Duration::from_millis(2)),
        far: (TICK, 2 * TICK),
    };
    let mut sim = new_simulation(seed, TICK, latencies);

    let counts = Rc::new(Counts::default());
    let mut endpoints = Vec::new();
    for host in &plan.endpoints {
        let counts = counts.clone();
        sim.host(*host, move || serve(counts.clone()));
        endpoints.push(sim.lookup(*host));
    }

    let setup = ClusterSetup {
        seed,
        file: FILE.into(),
        names: HostNames::new(),
        moved: HostNames::new(),
        replacements: Vec::new(),
        environment: HashMap::new(),
        drain_options: DrainOptions {
            wait: Duration::ZERO,
            bound: Duration::ZERO,
            access_log: None,
        },
        operator: &|_| NodeOperator::Remote,
        files: &|node| vec![(FILE.into(), file(&plan, node, &endpoints).into_bytes())],
    };
    let mut cluster = SimCluster::build(&mut sim, &plan, latencies, setup, trace, history);
    sim.client("caller", call(seed, counts.clone()));

    let mut open = Vec::new();
    let ended = loop {
        cluster.advance(&mut sim);
        let stepped = sim.step();
        shim::advance_to(sim.elapsed());
        open.push((sim.elapsed(), counts.open.get()));
        if !matches!(stepped, Ok(false)) {
            break stepped;
        }
    };

    let periods = PERIODS.map(|period| Measured::new(period, &open, &counts.arrivals.borrow()));
    let mut violations: Vec<_> = periods.iter().flat_map(Measured::violations).collect();
    let broken = (counts.broken.get() > 0).then(|| format!("{} are cut", counts.broken.get()));
    if let Some(evidence) = ended.err().map(|error| error.to_string()).or(broken) {
        let sentence = "nodes keep running, and a partition ends no connection";
        violations.push(Violation::new(215, sentence, evidence));
    }

    (periods.map(|it| it.summary()).join("; "), violations)
}

impl Measured {
    fn new(
        (name, period, is_split): (&'static str, Range<Duration>, bool),
        open: &[(Duration, usize)],
        arrivals: &[Duration],
    ) -> Self {
        let within = open.iter().filter(|(at, _)| period.contains(at));
        let open: Vec<usize> = within.map(|(_, open)| *open).collect();

        Self {
            name,
            seconds: (period.end - period.start).as_secs_f64(),
            is_split,
            open_max: open.iter().copied().max().unwrap_or(0),
            open_mean: open.iter().sum::<usize>() as f64 / open.len().max(1) as f64,
            admitted: arrivals.iter().filter(|at| period.contains(*at)).count(),
        }
    }

    fn summary(&self) -> String {
        format!(
            "{}: at most {} open, {:.1} on average, {:.1} new a second",
            self.name,
            self.open_max,
            self.open_mean,
            self.admitted as f64 / self.seconds
        )
    }

    fn violations(&self) -> Vec<Violation> {
        let (groups, rates) = if self.is_split { (2, 1.5) } else { (1, 1.0) };
        let of_rate = f64::from(PER_SECOND) * self.seconds;
        let admitted = self.admitted as f64;

        let promises = [
            (
                212,
                "each group of nodes has at most the limit open, and one more for each further node",
                self.open_max <= groups * OPEN_MAX + NODES.len() - groups,
            ),
            (
                213,
                "new connections stay within the rate and a burst, and within 1.5 times the rate \
                 during a partition",
                admitted <= rates * of_rate + f64::from(BURST),
            ),
            (
                214,
                "callers that ask for more get four fifths of the slots and nine tenths of the rate",
                self.open_mean >= 0.8 * OPEN_MAX as f64 && admitted >= 0.9 * of_rate,
            ),
        ];

        promises
            .into_iter()
            .filter(|(.., holds)| !holds)
            .map(|(number, sentence, _)| Violation::new(number, sentence, self.summary()))
            .collect()
    }
}

fn plan(seed: u64) -> ClusterPlan {
    let (cut_off, regions) = match seed % 4 {
        0 => (2, 2),
        case => (case as usize - 1, 1),
    };
    let place = |node| NodePlace {
        region: if node == cut_off { regions - 1 } else { 0 },
        zone: 1,
        starts: Duration::ZERO,
    };

    let mut others = NODES.to_vec();
    let alone = others.remove(cut_off);
    let cut = Fault {
        kind: FaultKind::cut("around one node", &[alone], &others, false),
        begins: CUT.start,
        ends: CUT.end,
    };

    ClusterPlan {
        nodes: NODES.to_vec(),
        places: (0..NODES.len()).map(place).collect(),
        endpoints: ENDPOINTS[..regions].to_vec(),
        seeds: vec![0],
        faults: vec![cut],
        ..ClusterPlan::default()
    }
}

async fn call(seed: u64, counts: Rc<Counts>) -> turmoil::Result {
    sleep(BEGINS).await;
    for number in 0..3 * OPEN_MAX {
        let rng = SeededRng::named(seed, &format!("holder {number}"));
        spawn_local(keep_holding(
            NODES[number % NODES.len()],
            rng,
            counts.clone(),
        ));
    }

    let mut rng = SeededRng::named(seed, "new connections");
    let mut next = shim::elapsed();
    while next < ENDS {
        sleep(next.saturating_sub(shim::elapsed())).await;
        let node = *rng.pick(&NODES);
        spawn_local(visit(node, RATED_PORT, Duration::ZERO, counts.clone()));
        next += Duration::from_secs_f64(rng.pause() / f64::from(3 * PER_SECOND));
    }

    Ok(())
}

/// Holds one connection after the other, and tries again soon after a refusal.
async fn keep_holding(node: &'static str, mut rng: SeededRng, counts: Rc<Counts>) {
    while shim::elapsed() < ENDS {
        sleep(rng.millis(100..=500)).await;
        visit(node, HELD_PORT, rng.millis(1_000..=4_000), counts.clone()).await;
    }
}

/// Connects, and if the endpoint greets, holds the connection for a time and expects an echo.
async fn visit(node: &'static str, port: u16, holds: Duration, counts: Rc<Counts>) {
    let visiting = async {
        let mut stream = TcpStream::connect((node, port)).await?;
        if stream.read_u8().await.is_err() {
            return Ok(true);
        }

        sleep(holds).await;
        stream.write_all(b"bye").await?;
        stream.shutdown().await?;
        let mut echo = Vec::new();
        stream.read_to_end(&mut echo).await?;
        io::Result::Ok(echo == b"bye")
    };

    let outcome = timeout(holds + Duration::from_secs(1), visiting).await;
    if !matches!(outcome, Ok(Ok(true))) {
        counts.broken.set(counts.broken.get() + 1);
    }
}

async fn serve(counts: Rc<Counts>) -> turmoil::Result {
    let held = TcpListener::bind((Ipv4Addr::UNSPECIFIED, HELD_PORT)).await?;
    let rated = TcpListener::bind((Ipv4Addr::UNSPECIFIED, RATED_PORT)).await?;

    let for_rated = counts.clone();
    spawn_local(async move {
        while let Ok((stream, _)) = rated.accept().await {
            for_rated.arrivals.borrow_mut().push(shim::elapsed());
            spawn_local(greet_and_echo(stream));
        }
    });

    loop {
        let (stream, _) = held.accept().await?;
        let counts = counts.clone();
        counts.open.set(counts.open.get() + 1);
        spawn_local(async move {
            // The caller notices a failure.
            let _ = greet_and_echo(stream).await;
            counts.open.set(counts.open.get() - 1);
        });
    }
}

async fn greet_and_echo(mut stream: TcpStream) -> io::Result<()> {
    stream.write_u8(b'+').await?;
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await?;
    stream.write_all(&received).await
}

fn file(plan: &ClusterPlan, node: usize, endpoints: &[IpAddr]) -> String {
    format!(
        r#"{node_sections}

        [listen.rated]
        bind = "0.0.0.0:{RATED_PORT}"
        tls = "none"

        [limit.open]
        concurrent = {OPEN_MAX}
        key = "all"

        [limit.new]
        rate = "{PER_SECOND}/s"
        burst = {BURST}
        key = "all"

        [service.held]
        endpoints = ["tcp://{endpoint}:{HELD_PORT}"]

        [service.rated]
        endpoints = ["tcp://{endpoint}:{RATED_PORT}"]

        [[tunnel]]
        listen = "plain"
        service = "held"
        limit = "open"

        [[tunnel]]
        listen = "rated"
        service = "rated"
        limit = "new"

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
    fn measurements_just_beyond_a_bound_break_its_invariant() {
        for (is_split, open_max, open_mean, admitted, expected) in [
            (false, 12, 8.0, 210, None),
            (false, 13, 8.0, 210, Some(212)),
            (false, 12, 8.0, 211, Some(213)),
            (false, 12, 7.9, 180, Some(214)),
            (false, 12, 8.0, 179, Some(214)),
            (true, 21, 8.0, 310, None),
            (true, 22, 8.0, 310, Some(212)),
            (true, 21, 8.0, 311, Some(213)),
        ] {
            let measured = Measured {
                name: "any",
                seconds: 10.0,
                is_split,
                open_max,
                open_mean,
                admitted,
            };
            let broken: Vec<_> = measured.violations().iter().map(|it| it.number).collect();
            assert_eq!(broken, Vec::from_iter(expected), "{measured:?}");
        }
    }
}
