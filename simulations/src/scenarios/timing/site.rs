//! The fixture for timing tests: simulated nodes that share one configuration, an endpoint, and a
//! test script that sends them requests.

use crate::{
    history::History,
    run_on_new_thread,
    scenarios::{
        client::AdminClient,
        cluster::{
            ClusterSetup, NODE_PORT, NodeHost, NodeOperator, SimCluster, loopback, new_simulation,
            node_sections,
            plan::{ClusterPlan, Latencies, NodePlace},
        },
        drain_node::DrainOptions,
    },
    shim,
    trace::Trace,
    world::HostNames,
};
use hyper::Method;
use serde_json::Value;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::sleep,
};
use turmoil::net::{TcpListener, TcpStream};

const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const ADMIN_PORT: u16 = 9901;
const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const TICK: Duration = Duration::from_millis(1);

/// The time after startup by which the nodes know each other.
const SETTLED: Duration = Duration::from_secs(3);

/// The first host of a simulation has this address.
pub(super) const ENDPOINT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 168, 0, 1)), PORTS[0]);

/// The endpoint answers at all of these.
pub(super) const PORTS: [u16; 3] = [9000, 9001, 9002];

pub(super) struct Site {
    machines: Vec<NodeHost>,
    history: History,
}

/// Runs `script` against `nodes` nodes, which alternate between two regions. `rest` is
/// configuration appended to their listener's table.
pub(super) fn play(nodes: usize, rest: String, script: impl AsyncFnOnce(Site) + Send + 'static) {
    run_on_new_thread(1, move || {
        let latencies = Latencies {
            near: (TICK, TICK),
            far: (40 * TICK, 80 * TICK),
        };

        let plan = Arc::new(ClusterPlan {
            nodes: NODES[..nodes].to_vec(),
            places: (0..nodes)
                .map(|node| NodePlace {
                    region: node % 2,
                    zone: 1,
                    starts: Duration::ZERO,
                })
                .collect(),
            endpoints: vec!["endpoint", "unused"],
            seeds: vec![0],
            ..ClusterPlan::default()
        });

        let mut sim = new_simulation(1, TICK, latencies);
        for host in &plan.endpoints {
            sim.host(*host, serve);
        }

        let file = |node| {
            let admin = format!(
                "[admin]\nbind = \"{}:{ADMIN_PORT}\"\ntoken = {{ env = \"TOKEN\" }}",
                loopback(node)
            );
            format!(
                "{}\n{rest}\n{admin}\n[telemetry]\naccess_log = {{ to = \"off\" }}\n",
                node_sections(&plan, node)
            )
        };

        let setup = ClusterSetup {
            seed: 1,
            file: "/etc/shoal.toml".into(),
            names: HostNames::new(),
            moved: HostNames::new(),
            replacements: Vec::new(),
            environment: [("TOKEN".to_owned(), TOKEN.to_owned())].into(),
            drain_options: DrainOptions {
                wait: Duration::ZERO,
                bound: Duration::from_secs(30),
                access_log: None,
            },
            operator: &|_| NodeOperator::Remote,
            files: &|node| vec![("/etc/shoal.toml".into(), file(node).into_bytes())],
        };

        let trace = Trace::default();
        let history = History::new(trace.clone());
        let machines =
            SimCluster::build(&mut sim, &plan, latencies, setup, &trace, &history).machines;
        sim.client("script", async move {
            sleep(SETTLED).await;
            script(Site { machines, history }).await;
            Ok(())
        });

        while !sim.step().expect("the nodes start, and the script ends") {
            shim::advance_to(sim.elapsed());
        }
    });
}

impl Site {
    pub(super) async fn connect(&self, node: usize) -> Connection {
        Connection {
            stream: TcpStream::connect((NODES[node], NODE_PORT))
                .await
                .expect("the node listens"),
            read: String::new(),
        }
    }

    /// The status of a request with these lines of headers, on a new connection.
    pub(super) async fn get(&self, node: usize, path: &str, headers: &str) -> u16 {
        let mut connection = self.connect(node).await;
        connection
            .send(&format!("GET {path} HTTP/1.1\r\nhost: a\r\n{headers}\r\n"))
            .await;
        connection.answer().await.0
    }

    pub(super) async fn admin(
        &self,
        node: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> (u16, Value) {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };

        let (status, answer) = Self::admin_text(node, method, path, body).await;
        (
            status,
            serde_json::from_str(&answer).expect("it answers in JSON"),
        )
    }

    pub(super) async fn metrics(&self, node: usize) -> String {
        Self::admin_text(node, Method::GET, "/metrics", String::new())
            .await
            .1
    }

    async fn admin_text(node: usize, method: Method, path: &str, body: String) -> (u16, String) {
        let mut admin =
            AdminClient::connect((turmoil::lookup(NODES[node]), ADMIN_PORT).into(), TOKEN)
                .await
                .expect("the node listens");
        let (status, answer) = admin
            .ask(method, path, body)
            .await
            .expect("the admin API answers");
        (status, String::from_utf8_lossy(&answer).into_owned())
    }

    /// The state in which a node sees a member.
    pub(super) async fn sees(&self, node: usize, member: usize) -> Value {
        let (_, page) = self
            .admin(node, Method::GET, "/v1/members", Value::Null)
            .await;
        page["items"]
            .as_array()
            .and_then(|all| all.iter().find(|it| it["name"] == NODES[member]))
            .expect("it is listed")["seen"]
            .clone()
    }

    /// Drains a node, and returns how long that took.
    pub(super) async fn drain(&self, node: usize) -> Duration {
        self.machines[node].stop.notify_one();
        loop {
            if let Some(left) = self.history.record().left.first() {
                return left.drained_in;
            }
            sleep(TICK).await;
        }
    }

    /// Holds back all messages between a node and the others, which leaves their connections open
    /// and silent.
    pub(super) fn freeze(&self, node: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            turmoil::hold(NODES[node], NODES[other]);
        }
    }
}

/// One side of a connection of HTTP/1.1, whose bytes are written by hand.
pub(super) struct Connection {
    stream: TcpStream,
    read: String,
}

impl Connection {
    pub(super) async fn send(&mut self, text: &str) {
        self.stream
            .write_all(text.as_bytes())
            .await
            .expect("the connection is open");
    }

    /// Status and body of the next response.
    pub(super) async fn answer(&mut self) -> (u16, String) {
        let (head, body) = self.message().await.expect("a whole response");
        (head[9..12].parse().expect("a status"), body)
    }

    /// All that comes until the connection is closed.
    pub(super) async fn rest(&mut self) -> String {
        while self.fill().await.is_ok() {}
        std::mem::take(&mut self.read)
    }

    /// Head and body of the next message. The chunks of a body are left as they are.
    async fn message(&mut self) -> io::Result<(String, String)> {
        loop {
            if let Some((head, rest)) = self.read.split_once("\r\n\r\n") {
                let length = match head
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: "))
                {
                    Some(length) => length.parse().ok().filter(|length| *length <= rest.len()),
                    None if head.contains("transfer-encoding: chunked") => {
                        rest.find("0\r\n\r\n").map(|end| end + 5)
                    }
                    None => Some(0),
                };

                if let Some(length) = length {
                    let message = (head.to_owned(), rest[..length].to_owned());
                    self.read = rest[length..].to_owned();
                    return Ok(message);
                }
            }

            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> io::Result<()> {
        let mut bytes = [0; 4096];
        let count = self.stream.read(&mut bytes).await?;
        self.read
            .push_str(&String::from_utf8_lossy(&bytes[..count]));
        if count == 0 {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        }
    }
}

async fn serve() -> turmoil::Result {
    for port in PORTS {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(Connection {
                    stream,
                    read: String::new(),
                }));
            }
        });
    }

    std::future::pending().await
}

/// `/silent` gets no answer, `/late` one after 600 ms, and `/drip` eight bytes, one every 80 ms.
/// Other paths get their body back.
async fn answer(mut connection: Connection) -> io::Result<()> {
    loop {
        let (head, body) = connection.message().await?;
        match head.split(['/', ' ']).nth(2) {
            Some("silent") => continue,
            Some("late") => sleep(Duration::from_millis(600)).await,
            Some("drip") => {
                connection
                    .send("HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\n")
                    .await;
                for _ in 0..8 {
                    sleep(Duration::from_millis(80)).await;
                    connection.send("x").await;
                }

                continue;
            }
            _ => {}
        }

        connection
            .send(&format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            ))
            .await;
    }
}
