//! A cluster of real nodes on loopback, with certificates as `shoal cluster init` and `token` make
//! them.

mod runner;

use self::runner::NodeRunner;
use crate::{
    caller::{Answer, ask},
    clock::{self, wall_time},
    gateway,
    wait::{PATIENCE, eventually, eventually_some, look_for, within},
};
use cluster::{
    World,
    join_token::JoinRole,
    keyring::{Keyring, SecretKey},
    store::{NodeStore, RegionAuthority, StoreError},
};
use membership::{
    authority::{CertificateSigner, RootAuthority},
    enrolment::EnrolmentServer,
};
use node::{RunningNode, StartError, StartOptions};
use real_world::RealWorld;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long certificates are valid, unless a test is about that.
const LIFE: Duration = Duration::from_secs(60 * 60);

const EXTRA_ANSWER_TIME: Duration = Duration::from_secs(7);

/// Interval between two attempts to open a store that a node is writing.
const LOOK: Duration = Duration::from_millis(20);

/// The certificate authorities, the keyring and the state folders of a cluster.
pub struct Cluster {
    folder: tempfile::TempDir,
    name: Arc<str>,
    root: RootAuthority,
    life: Duration,
    keyring: Keyring,
}

/// The settings with which a test node is started. They exist whether or not the node runs.
#[derive(Clone)]
pub struct Seat {
    pub name: String,
    pub region: String,
    pub zone: String,
    /// Additional settings for the node's `[cluster]` section.
    pub keys: String,
    /// Additional settings for the node's `[node]` section.
    node_keys: String,
    /// The rest of its configuration.
    pub rest: String,
    pub given: StartOptions,
    cluster: Arc<str>,
    state_dir: Option<PathBuf>,
}

/// A node that runs.
pub struct Node {
    pub name: String,
    running: Option<Arc<RunningNode>>,
    runner: NodeRunner,
}

impl Cluster {
    #[expect(clippy::new_without_default, reason = "every cluster is another one")]
    pub fn new() -> Self {
        Self::called("shop", LIFE, 1)
    }

    /// Creates a cluster whose certificates are valid for `life`, with a keyring derived from
    /// `secret`.
    pub fn called(name: &str, life: Duration, secret: u8) -> Self {
        let root = RootAuthority::create(name, wall_time()).expect("a root");
        let keyring = keyring(secret);
        Self {
            folder: tempfile::tempdir().expect("a folder"),
            name: name.into(),
            root,
            life,
            keyring,
        }
    }

    /// Returns the cluster with the same CA but another keyring, derived from `secret`.
    pub fn with_secrets(self, secret: u8) -> Self {
        Self {
            keyring: keyring(secret),
            ..self
        }
    }

    /// Returns the cluster with the same CA, which from now on issues certificates that are valid
    /// for `life`.
    pub fn lasting(self, life: Duration) -> Self {
        Self { life, ..self }
    }

    /// Returns the cluster with its state directories in memory, where the system offers that. On a
    /// busy disk, a short-lived certificate may expire before its node has started. Call it before
    /// any node is added.
    pub fn in_memory(self) -> Self {
        Self {
            folder: tempfile::tempdir_in("/dev/shm").unwrap_or(self.folder),
            ..self
        }
    }

    /// A second node with the same name, its own certificate and another folder.
    pub fn reissued(&self, name: &str, region: &str, folder: &Path) -> Seat {
        let seat = self
            .seat(name, region)
            .remembers_in(Some(folder.to_path_buf()));
        self.enrol(&seat, &self.signer(region));
        seat
    }

    /// A node without certificate and keyring.
    pub fn seat(&self, name: &str, region: &str) -> Seat {
        let state_dir = self.folder.path().join(name);
        std::fs::create_dir_all(&state_dir).expect("a folder");

        Seat {
            name: name.into(),
            region: region.into(),
            zone: format!("{region}-1"),
            keys: String::new(),
            node_keys: String::new(),
            rest: String::new(),
            given: StartOptions {
                environment: Arc::new([("TOKEN".into(), gateway::TOKEN.into())].into()),
                ..StartOptions::default()
            },
            cluster: self.name.clone(),
            state_dir: Some(state_dir),
        }
    }

    /// A node that has its certificate and the keyring.
    pub fn enrolled(&self, name: &str, region: &str) -> Seat {
        let seat = self.seat(name, region);
        self.enrol(&seat, &self.signer(region));
        seat
    }

    /// Prepares a node that has its certificate and the keyring, and may sign certificates for its
    /// region.
    pub fn founder(&self, name: &str, region: &str) -> Seat {
        self.founder_since(name, region, wall_time())
    }

    /// As [`Self::founder`], with a CA that was made at this time.
    pub fn founder_since(&self, name: &str, region: &str, made: std::time::SystemTime) -> Seat {
        let seat = self.seat(name, region);
        let signer = self
            .root
            .create_region_authority(&self.name, region, self.life, made)
            .expect("an authority");
        self.enrol(&seat, &signer);
        memory(seat.state_dir())
            .save_region_authority(&signer)
            .expect("it can be written");
        seat
    }

    /// Nodes `a`, `b` and `c`: the first two in one region, the third in another.
    pub fn three(&self) -> [Seat; 3] {
        [("a", "eu"), ("b", "eu"), ("c", "us")].map(|(name, region)| self.enrolled(name, region))
    }

    pub fn signer(&self, region: &str) -> RegionAuthority {
        self.root
            .create_region_authority(&self.name, region, self.life, wall_time())
            .expect("an authority")
    }

    fn enrol(&self, seat: &Seat, signer: &RegionAuthority) {
        let authority = CertificateSigner::open(&self.name, signer).expect("its own authority");
        let memory = memory(seat.state_dir());
        memory
            .keep_credentials(
                &authority
                    .issue_first(&seat.name, wall_time())
                    .expect("a certificate"),
            )
            .expect("it can be written");
        memory
            .keep_keyring(&self.keyring)
            .expect("it can be written");
    }

    /// A join token as `shoal cluster token` prints it on this node.
    pub fn token(&self, by: &Seat, region: &str, expires: Duration) -> config::Secret {
        let desk = EnrolmentServer::new(self.name.clone(), Arc::new(memory(by.state_dir())));
        let token = desk.create_join_token(
            region,
            JoinRole::Member,
            wall_time() + expires,
            rand(region, expires),
        );
        token
            .expect("a node that can sign can make tokens")
            .reveal()
    }
}

/// Makes the tokens of one test differ.
fn rand(region: &str, expires: Duration) -> u64 {
    region.len() as u64 + expires.as_nanos() as u64
}

fn keyring(secret: u8) -> Keyring {
    Keyring::new([1, 2, 3].map(|purpose| SecretKey::new([secret * 8 + purpose; 32])))
}

fn memory(folder: &Path) -> NodeStore {
    for _ in 0..250 {
        match NodeStore::open_shared(RealWorld::new().disk(), Some(folder)) {
            // A running node is writing.
            Err(StoreError::InUse { .. }) => std::thread::sleep(LOOK),
            opened => return opened.expect("the folder can be written"),
        }
    }

    panic!("{} is in use for too long", folder.display())
}

impl Seat {
    pub fn state_dir(&self) -> &Path {
        self.state_dir.as_deref().expect("the node remembers")
    }

    pub fn remembers_in(self, folder: Option<PathBuf>) -> Self {
        Self {
            state_dir: folder,
            ..self
        }
    }

    /// Joins through this node.
    pub fn joins(self, node: &Node) -> Self {
        self.joins_at(node.peers())
    }

    pub fn joins_at(self, address: SocketAddr) -> Self {
        self.with_keys(&format!("join = [\"{address}\"]"))
    }

    pub fn with_keys(mut self, keys: &str) -> Self {
        self.keys += keys;
        self.keys.push('\n');
        self
    }

    pub fn trusting(mut self, proxy: &str) -> Self {
        self.node_keys += &format!("trusted_proxies = [\"{proxy}\"]\n");
        self
    }

    /// Appends `rest` to the node's configuration.
    pub fn with(mut self, rest: &str) -> Self {
        self.rest += rest;
        self.rest.push('\n');
        self
    }

    pub fn with_token(mut self, token: config::Secret) -> Self {
        self.given.token = Some(token);
        self
    }

    /// Extends the node's timeouts for other members and for the region's cache, so that a busy
    /// machine does not affect the test. On a paused clock the node keeps its real timeouts.
    pub fn with_long_waits(mut self) -> Self {
        if !clock::is_paused() {
            self.given.extra_answer_time = EXTRA_ANSWER_TIME;
        }
        self
    }

    pub fn insecure(mut self) -> Self {
        self.given.insecure_dev = true;
        self
    }

    pub fn text(&self) -> String {
        let Self {
            name,
            region,
            zone,
            keys,
            node_keys,
            rest,
            cluster,
            ..
        } = self;

        let state_dir = self
            .state_dir
            .as_ref()
            .map(|folder| format!("state_dir = {folder:?}\n"))
            .unwrap_or_default();

        let bind = if keys.contains("bind = ") {
            ""
        } else {
            "bind = \"127.0.0.1:0\"\n"
        };

        format!(
            "[node]\nname = \"{name}\"\nregion = \"{region}\"\nzone = \"{zone}\"\nworkers = 1\n\
             {state_dir}{node_keys}\
             [cluster]\nname = \"{cluster}\"\n{bind}{keys}\
             [admin]\nbind = \"127.0.0.1:0\"\ntoken = {{ env = \"TOKEN\" }}\n[drills]\n\
             allow = true\n{rest}"
        )
    }

    pub async fn start(&self) -> Node {
        self.start_on(crate::world()).await
    }

    /// Starts the node in the given `World`, which provides its clock, network and disk.
    pub async fn start_on(&self, world: Arc<dyn World>) -> Node {
        match self.try_start_on(world).await {
            Ok(node) => node,
            Err(error) => panic!("{error}\n{}", self.text()),
        }
    }

    pub async fn try_start(&self) -> Result<Node, StartError> {
        self.try_start_on(crate::world()).await
    }

    async fn try_start_on(&self, world: Arc<dyn World>) -> Result<Node, StartError> {
        let mut gateway = gateway::read(&self.text())
            .unwrap_or_else(|problems| panic!("{problems}\nin\n{}", self.text()));
        gateway.cache.wait += self.given.extra_answer_time;

        let mut runner = NodeRunner::new();
        let started = runner.spawn(lifecycle::startup::start_with_options(
            world,
            gateway,
            self.given.clone(),
        ));
        let running = within("the start of a node", started)
            .await
            .expect("a start does not panic")?;
        runner.find_host(running.admin_address().expect("the text turns [admin] on"));
        crate::admin_schemas::watch(&running);

        Ok(Node {
            name: self.name.clone(),
            running: Some(Arc::new(running)),
            runner,
        })
    }
}

impl Node {
    pub fn running(&self) -> &Arc<RunningNode> {
        self.running.as_ref().expect("the node has not ended")
    }

    /// The address on which the node listens for peers.
    pub fn peers(&self) -> SocketAddr {
        self.running().cluster().expect("it is in a cluster").2
    }

    /// The address on which the node listens for callers.
    pub fn main(&self) -> SocketAddr {
        self.running()
            .addresses()
            .first()
            .expect("it has a listener")
            .1
    }

    pub async fn call(&self, line: &str, body: &str) -> Answer {
        let address = self
            .running()
            .admin_address()
            .expect("the text turns [admin] on");

        let token = self.running().admin_token().reveal();
        let length = body.len();
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {length}\r\n"
        );

        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.call(&format!("GET {path}"), "").await
    }

    pub async fn post(&self, path: &str, body: Value) -> Answer {
        self.call(&format!("POST {path}"), &body.to_string()).await
    }

    /// The members that it lists, by name.
    pub async fn members(&self) -> BTreeMap<String, Value> {
        let page = self.get("/v1/members").await.json();
        let items = page["items"].as_array().expect("a list");
        items
            .iter()
            .map(|member| {
                (
                    member["name"].as_str().expect("a name").to_string(),
                    member.clone(),
                )
            })
            .collect()
    }

    /// The state of each member as this node sees it: `alive`, `gone` or `left`.
    pub async fn sees(&self) -> BTreeMap<String, String> {
        let members = self.members().await;
        members
            .into_iter()
            .map(|(name, member)| (name, member["seen"].as_str().expect("a word").to_string()))
            .collect()
    }

    /// The value of a series, written as in the exposition; 0 where there is none.
    pub async fn metric(&self, series: &str) -> f64 {
        let metrics = self.get("/metrics").await.text();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or_default()
    }

    /// Waits until it lists exactly these members in these states.
    pub async fn until_sees(&self, expected: &[(&str, &str)]) {
        let expected: BTreeMap<String, String> = expected
            .iter()
            .map(|(name, seen)| (name.to_string(), seen.to_string()))
            .collect();

        let mut seen = BTreeMap::new();
        let found = look_for(PATIENCE, async || {
            seen = self.sees().await;
            (seen == expected).then_some(())
        });
        assert!(
            found.await.is_some(),
            "{} sees {seen:?}, not {expected:?}",
            self.name
        );
    }

    /// Waits until the value of a series satisfies `will_do`.
    pub async fn until_metric(&self, series: &str, will_do: impl Fn(f64) -> bool) -> f64 {
        eventually_some(&format!("{series} of {}", self.name), async || {
            let value = self.metric(series).await;
            will_do(value).then_some(value)
        })
        .await
    }

    /// Waits until it is ready.
    pub async fn until_ready(&self) {
        eventually(&format!("{} is ready", self.name), async || {
            self.get("/readyz").await.status == 200
        })
        .await;
    }

    /// Waits until a page of the admin API satisfies `will_do`.
    pub async fn until_page(&self, path: &str, will_do: impl Fn(&Value) -> bool) -> Value {
        let mut page = Value::Null;
        let found = look_for(PATIENCE, async || {
            page = self.get(path).await.json();
            will_do(&page).then_some(())
        });
        assert!(
            found.await.is_some(),
            "{path} of {} says to the end: {page:#}",
            self.name
        );

        page
    }

    /// Waits until the node is told to leave the cluster, and then drains it, as a real process
    /// does.
    pub async fn drained(mut self, wait: Duration, bound: Duration) {
        let addresses = self.addresses();
        let running = self.running.take().expect("it runs");
        let running = Arc::into_inner(running).expect("no other reference is left");
        let left = self.runner.spawn(async move {
            running.shutdown_requested().await;
            running.drain(wait, bound).await
        });
        within("the end of a node", left)
            .await
            .expect("a drain does not panic");
        self.runner.end(addresses).await;
    }

    /// Stops the node as if its process were killed. When this returns, another node can open its
    /// state directory.
    pub async fn kill(mut self) {
        let addresses = self.addresses();
        drop(self.running.take());
        self.runner.end(addresses).await;
    }

    /// The addresses on which the node listens for callers and peers.
    fn addresses(&self) -> Vec<SocketAddr> {
        self.running()
            .addresses()
            .into_iter()
            .map(|(_, address)| address)
            .chain([self.peers()])
            .collect()
    }

    /// Freezes the node until the returned guard is dropped.
    pub async fn freeze(&self) -> std::sync::mpsc::Sender<()> {
        let (thaw, thawed) = std::sync::mpsc::channel::<()>();
        let (stands, still) = tokio::sync::oneshot::channel();
        assert!(
            !clock::is_paused(),
            "only a node on the real clock has a thread to freeze"
        );

        // This blocks the runtime's only thread.
        self.runner
            .spawn(async move { stands.send(()).is_ok() && thawed.recv().is_ok() });
        within("a node that stands still", still)
            .await
            .expect("it is told before the thread is kept");

        thaw
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(running) = &self.running {
            crate::failure::print_timeline(running);
        }
    }
}

/// Waits until each node sees all nodes, and has the records of the cluster.
pub async fn all_see_all(nodes: &[&Node]) {
    let expected: Vec<(&str, &str)> = nodes
        .iter()
        .map(|node| (node.name.as_str(), "alive"))
        .collect();

    for node in nodes {
        node.until_sees(&expected).await;
        eventually("a new node has the records", async || {
            !node
                .get("/readyz")
                .await
                .text()
                .contains("waiting for clients and API keys")
        })
        .await;
    }
}

/// Starts the nodes one after the other, joining through the first, and waits until each sees all.
pub async fn together<const COUNT: usize>(seats: [Seat; COUNT]) -> ([Seat; COUNT], [Node; COUNT]) {
    let mut nodes: Vec<Node> = Vec::new();
    let mut placed = Vec::new();
    for seat in seats {
        let seat = match nodes.first() {
            Some(first) => seat.joins(first),
            None => seat,
        };
        nodes.push(seat.start().await);
        placed.push(seat);
    }

    all_see_all(&nodes.iter().collect::<Vec<_>>()).await;

    (
        placed
            .try_into()
            .unwrap_or_else(|_| unreachable!("as many as were given")),
        nodes
            .try_into()
            .unwrap_or_else(|_| unreachable!("as many as were given")),
    )
}
