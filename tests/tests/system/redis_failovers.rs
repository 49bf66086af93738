//! Failovers of real Redis servers under steady writes, with the access rights that the manual
//! lists.
//!
//! `SHOAL_REDIS_SERVER` names another program, such as Valkey's.

#![expect(
    clippy::print_stdout,
    reason = "the counts and times are of interest where the test passes"
)]

use shoal_tests::{
    Origin, ask,
    cluster::{Cluster, Node},
    gateway::TOKEN,
    get,
    manual::recipe,
    peers::{Peer, run, start},
    ports::unused_address,
    request,
    wait::{eventually, until, until_listening},
};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tempfile::TempDir;

struct Server {
    address: SocketAddr,
    process: Peer,
    _folder: TempDir,
}

impl Server {
    /// `rights` is a word in the manual's block with the rights of the user `gateway`.
    async fn start(settings: &str, rights: &str, options: &[&str]) -> Self {
        let (address, folder) = (unused_address(), TempDir::new().expect("a folder"));
        let file = folder.path().join("conf").display().to_string();
        let user = format!(
            "user gateway on >{TOKEN} {}",
            recipe("redis.md", rights).replace('\n', " ")
        );

        std::fs::write(
            &file,
            format!(
                "bind 127.0.0.1\nport {}\ndir {:?}\n{user}\n{settings}\n",
                address.port(),
                folder.path()
            ),
        )
        .expect("a file");

        let program = std::env::var("SHOAL_REDIS_SERVER").unwrap_or("redis-server".into());
        let process = start(&program, &[&[&*file], options].concat()).await;
        until_listening("Redis", address).await;

        Self {
            address,
            process,
            _folder: folder,
        }
    }

    async fn with_data(settings: &str) -> Self {
        Self::start(
            &format!("save \"\"\nrepl-diskless-sync-delay 0\n{settings}"),
            "+evalsha",
            &[],
        )
        .await
    }

    async fn tell(&self, command: &str) -> String {
        let line = format!("-h 127.0.0.1 -p {} {command}", self.address.port());
        String::from_utf8_lossy(
            &run("redis-cli", &line.split(' ').collect::<Vec<_>>())
                .await
                .stdout,
        )
        .into()
    }

    async fn until_says(&self, command: &str, part: &str) {
        eventually(&format!("`{part}` in the reply to {command}"), async || {
            self.tell(command).await.contains(part)
        })
        .await;
    }

    /// Waits until this server counts the limit, holds a response, and has passed a message on.
    async fn until_used(&self, gateway: &Node, origin: &Origin) {
        let before = origin.count();
        eventually("a message", async || {
            ask(gateway.main(), request("POST /jobs", &[], ""))
                .await
                .status
                == 202
        })
        .await;
        until("its delivery", || origin.count() > before).await;
        self.until_says("XLEN {shoal}:queue:jobs", "0").await;

        for keys in ["KEYS *:few:*", "KEYS *cache*"] {
            let before = self.tell(keys).await.len();
            eventually(keys, async || {
                assert_eq!(
                    get(gateway.main(), &format!("/pages/{}", origin.count()))
                        .await
                        .status,
                    200
                );

                self.tell(keys).await.len() > before
            })
            .await;
        }

        assert_eq!(self.tell("ACL LOG").await.trim(), "");
    }
}

async fn gateway(redis: &str) -> (Cluster, Node, Origin) {
    let origin = Origin::start(|exchange| {
        Box::pin(exchange.answer("200 OK", "cache-control: max-age=600\r\n", "page"))
    })
    .await;
    let text = format!(
        "[redis]\n{redis}\nwait = '1s'\nuser = 'gateway'\npassword = {{ env = 'TOKEN' }}\n[cache]\n\
         region = 'redis'\n\
         [service.up]\nendpoints = ['{}']\n\
         [limit.few]\nrate = '1/h'\nkey = 'path:page'\nbackend = 'redis'\n\
         [queue.orders]\ntype = 'redis'\n[queue.jobs]\ntype = 'redis'\n\
         deliver = {{ service = 'up' }}\n\
         [[route]]\nmatch = 'POST /orders'\nenqueue = 'orders'\n[[route]]\nmatch = 'POST /jobs'\n\
         enqueue = 'jobs'\n\
         [[route]]\nmatch = 'GET /pages/{{page}}'\nservice = 'up'\nlimit = 'few'\ncache = true\n",
        origin.url()
    );

    let cluster = Cluster::new();
    let node = cluster.founder("a", "eu").with(&text).start().await;
    (cluster, node, origin)
}

/// A caller that sends a hundred messages a second, with the bodies and times of those that were
/// confirmed.
struct Writer(Arc<Mutex<Vec<(String, Instant)>>>);

impl Writer {
    fn start(gateway: SocketAddr) -> Self {
        let writer = Self(Arc::default());
        let confirmed = Arc::downgrade(&writer.0);
        tokio::spawn(async move {
            let mut pace = tokio::time::interval(Duration::from_millis(10));
            for number in 0.. {
                pace.tick().await;
                let body = format!("<{number}>");
                let Some(confirmed) = confirmed.upgrade() else {
                    break;
                };

                if ask(
                    gateway,
                    request(
                        "POST /orders",
                        &[&format!("content-length: {}", body.len())],
                        &body,
                    ),
                )
                .await
                .status
                    == 202
                {
                    confirmed.lock().unwrap().push((body, Instant::now()));
                }
            }
        });

        writer
    }

    /// Waits for the first confirmation after this time, and returns how much later it came.
    async fn next_after(&self, time: Instant) -> Duration {
        shoal_tests::wait::until_some("a confirmed message", || {
            self.0
                .lock()
                .unwrap()
                .iter()
                .find_map(|it| it.1.checked_duration_since(time))
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_cache_and_queues_follow_a_planned_failover_of_sentinel() {
    let first = Server::with_data("").await;
    let second = Server::with_data(&format!("replicaof 127.0.0.1 {}", first.address.port())).await;
    second
        .until_says("INFO replication", "master_link_status:up")
        .await;
    let monitor = format!("sentinel monitor main 127.0.0.1 {} 2", first.address.port());
    let sentinel = async || Server::start(&monitor, "+sentinel|", &["--sentinel"]).await;
    let (other, leader) = (sentinel().await, sentinel().await);

    let login =
        "sentinel = 'main'\nsentinel_user = 'gateway'\nsentinel_password = { env = 'TOKEN' }";
    let (_cluster, gateway, origin) = gateway(&format!(
        "address = ['{}', '{}', '{}']\n{login}",
        unused_address(),
        other.address,
        leader.address
    ))
    .await;
    first.until_used(&gateway, &origin).await;

    let writer = Writer::start(gateway.main());
    writer.next_after(Instant::now()).await;

    leader.until_says("SENTINEL FAILOVER main", "OK").await;
    leader
        .until_says(
            "SENTINEL GET-MASTER-ADDR-BY-NAME main",
            &second.address.port().to_string(),
        )
        .await;

    let bound = Instant::now() + Duration::from_secs(2);
    writer.next_after(bound + Duration::from_secs(1)).await;
    let confirmed = writer.0.lock().unwrap().clone();
    let stored = second.tell("XRANGE {shoal}:queue:orders - +").await;
    let lost: Vec<_> = confirmed
        .iter()
        .filter(|(body, _)| !stored.contains(body))
        .collect();

    println!(
        "SENTINEL FAILOVER has lost {} of {} confirmed messages",
        lost.len(),
        confirmed.len()
    );
    assert!(lost.iter().all(|(_, time)| *time < bound), "{lost:?}");
    second.until_used(&gateway, &origin).await;

    drop((other, leader));
    eventually("a problem", async || {
        gateway
            .get("/metrics")
            .await
            .text()
            .contains("redis_unreachable")
    })
    .await;
    writer.next_after(Instant::now()).await;
}

/// The node with shoal's keys, its replica, and two more primaries.
async fn redis_cluster() -> Vec<Server> {
    let buses = [(); 4].map(|()| unused_address().port());
    let mut nodes = Vec::new();
    for bus in buses {
        let settings =
            "cluster-enabled yes\ncluster-node-timeout 3000\ncluster-replica-validity-factor 0";
        nodes.push(Server::with_data(&format!("{settings}\ncluster-port {bus}")).await);
    }

    for (at, slots) in [(0, "2 16383"), (2, "0 0"), (3, "1 1")] {
        nodes[at]
            .tell(&format!("CLUSTER ADDSLOTSRANGE {slots}"))
            .await;
        nodes[at]
            .tell(&format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1))
            .await;
    }

    for node in &nodes[1..] {
        node.tell(&format!(
            "CLUSTER MEET 127.0.0.1 {} {}",
            nodes[0].address.port(),
            buses[0]
        ))
        .await;
    }

    nodes[1]
        .until_says(
            &format!(
                "CLUSTER REPLICATE {}",
                nodes[0].tell("CLUSTER MYID").await.trim()
            ),
            "OK",
        )
        .await;

    nodes[1]
        .until_says("INFO replication", "master_link_status:up")
        .await;
    for node in &nodes {
        node.until_says("CLUSTER INFO", "cluster_state:ok").await;
        node.until_says("CLUSTER NODES", "slave").await;
    }

    nodes
}

async fn the_named_node_ends_by(signal: &str) {
    let nodes = redis_cluster().await;
    let (_cluster, gateway, origin) = gateway(&format!("address = '{}'", nodes[0].address)).await;
    nodes[0].until_used(&gateway, &origin).await;
    let writer = Writer::start(gateway.main());
    writer.next_after(Instant::now()).await;

    nodes[0].process.signal(signal).await;
    nodes[1].until_says("SET {shoal}:test 1", "OK").await;
    let delay = writer.next_after(Instant::now()).await;
    println!("after SIG{signal}, a message is confirmed {delay:?} after the cluster works again");
    assert!(delay < Duration::from_secs(5), "{delay:?}");
    nodes[1].until_used(&gateway, &origin).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_cluster_is_used_again_when_its_named_node_dies() {
    the_named_node_ends_by("KILL").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_cluster_is_used_again_when_its_named_node_falls_silent() {
    the_named_node_ends_by("STOP").await;
}
