//! Real nodes for the tests of the admin API, on a network in memory and with a paused clock.

use actors::runtime::{
    inspect::{ActorPath, ActorState, Drill, TreeEntry},
    supervisor::{Child, SupervisorHandle, SupervisorPolicy},
};
use admin::{AdminState, node::Node};
use cluster::{BoxFuture, BoxStream, Disk, DiskFile, FileStamp, Listener, World, dns, lock};
use lifecycle::{
    running_node::RunningNode,
    startup::{StartOptions, start_with_options},
};
use membership::member_api::ClusterBackend as _;
use real_world::RealWorld;
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::{Duration, Instant, SystemTime},
};
use tokio::{runtime::Runtime, sync::mpsc, task::AbortHandle};

/// The routes `a`, `b-c` and `d`, and a service whose last endpoint the configuration drains.
const ROUTES: &str = r#"
[service.shop]
endpoints = ["http://10.1.0.1:1", "http://[fd00::1]:1", { url = "http://10.1.0.3:1", drain = true }]

[[route]]
id = "a"
match = "/a"
service = "shop"

[[route]]
match = "/b/{c}"
service = "shop"

[[route]]
id = "d"
match = "/v1"
redirect = { to = "/v2", status = 302 }
"#;

/// A started node named `a`. Its tasks run only during [`TestNode::run_for`], so nothing changes
/// between the requests of a test.
pub(super) struct TestNode {
    running: RunningNode,
    _other_members: Vec<RunningNode>,
    pub(super) runtime: Runtime,
}

impl TestNode {
    /// Starts a node that is in no cluster.
    pub(super) fn start() -> Self {
        Self::with_settings("")
    }

    /// Starts a node that is in no cluster, with more top-level keys in its configuration.
    pub(super) fn with_settings(settings: &str) -> Self {
        let runtime = paused_runtime();
        let running = runtime.block_on(start_node(&Arc::default(), "a", 1, settings));
        let node = Self {
            running,
            _other_members: Vec::new(),
            runtime,
        };

        node.run_for(Duration::from_millis(10));
        node
    }

    /// Starts a cluster in which `a` is this node, `b` is alive and `c` does not respond.
    pub(super) fn in_cluster() -> Self {
        let runtime = paused_runtime();
        let network = Arc::default();
        let [a, b, c] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, host)| {
            let settings = format!(
                "cluster.name = 'test'\ncluster.bind = '127.0.0.{host}:7900'\n\
                 cluster.join = ['127.0.0.1:7900', '127.0.0.2:7900']"
            );
            runtime.block_on(start_node(&network, name, host, &settings))
        });
        let node = Self {
            running: a,
            _other_members: vec![b, c],
            runtime,
        };

        node.run_until_members_are(&["alive", "alive", "alive"]);
        network.cut_off([127, 0, 0, 3].into());
        node.run_until_members_are(&["alive", "alive", "gone"]);
        node
    }

    pub(super) fn state(&self) -> &AdminState {
        &self.running.admin_state
    }

    pub(super) fn node(&self) -> &Node {
        &self.running.node
    }

    pub(super) fn now(&self) -> Instant {
        let _runtime = self.runtime.enter();
        self.node().world.now()
    }

    /// Adds the supervisors `root/a` and `root/a/b` to the tree, and kills the first, which then
    /// waits for its restart.
    pub(super) fn add_stopped_actors(&self) {
        let supervision = &self.node().supervision;
        let not_added = supervision.add_branch("a", |branch| {
            let b = SupervisorHandle::new(branch.id().child("b"), SupervisorPolicy::default());
            branch.add(Child::supervisor(&b))
        });
        assert!(not_added.is_empty());
        self.run_for(Duration::from_millis(10));

        let Some(TreeEntry::Present(slot)) = supervision.find(&ActorPath::root().child("a")) else {
            panic!("the supervisor is in the tree");
        };

        slot.drill(Drill::Kill).expect("a running actor");
        self.run_for(Duration::from_millis(1));
        assert_eq!(slot.status().state, ActorState::BackingOff);
    }

    /// Lists `root/gone` as an actor that was removed.
    pub(super) fn add_removed_actor(&self) {
        let tree = self.node().supervision.tree();
        tree.note_removed(ActorPath::root().child("gone"), "pool");
    }

    fn run_for(&self, time: Duration) {
        self.runtime
            .block_on(async { tokio::time::sleep(time).await });
    }

    fn run_until_members_are(&self, expected: &[&str]) {
        let cluster = self.node().cluster_node.as_ref().expect("a cluster");
        let mut seen = Vec::new();
        for _ in 0..600 {
            self.run_for(Duration::from_millis(100));
            seen = cluster
                .members(self.now())
                .into_iter()
                .map(|member| member.seen)
                .collect();
            if seen == expected {
                return;
            }
        }
        panic!("the members are {seen:?}, not {expected:?}");
    }
}

fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

/// Starts a node on the address `127.0.0.{host}` of the network.
async fn start_node(network: &Arc<Network>, name: &str, host: u8, settings: &str) -> RunningNode {
    let text = format!(
        "node.name = '{name}'\nnode.region = 'eu'\nadmin.enabled = false\n\
         listen.main.bind = '127.0.0.{host}:8080'\n{settings}\n{ROUTES}"
    );
    let loaded =
        config_reader::load_text(Path::new("shoal.toml"), &text, &config::OsSource::default());
    let gateway = loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems));

    let world = Arc::new(NetworkWorld {
        network: network.clone(),
        address: [127, 0, 0, host].into(),
        real: RealWorld::new(),
    });
    let options = StartOptions {
        insecure_dev: true,
        ..StartOptions::default()
    };
    start_with_options(world, gateway, options)
        .await
        .expect("a node that starts")
}

/// A network without sockets.
#[derive(Default)]
struct Network {
    listeners: Mutex<HashMap<SocketAddr, mpsc::UnboundedSender<(BoxStream, SocketAddr)>>>,
    /// The two hosts of each connection, and the task that carries its bytes.
    connections: Mutex<Vec<([IpAddr; 2], AbortHandle)>>,
    cut_off: Mutex<Option<IpAddr>>,
}

impl Network {
    fn connect(&self, from: IpAddr, to: SocketAddr) -> io::Result<BoxStream> {
        let hosts = [from, to.ip()];
        let is_cut = lock(&self.cut_off).is_some_and(|host| hosts.contains(&host));
        let listener = lock(&self.listeners).get(&to).cloned();
        let Some(listener) = listener.filter(|_| !is_cut) else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };

        let (client, mut client_side) = tokio::io::duplex(1 << 16);
        let (server, mut server_side) = tokio::io::duplex(1 << 16);
        let carrier = tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut client_side, &mut server_side).await
        });
        lock(&self.connections).push((hosts, carrier.abort_handle()));

        listener
            .send((Box::new(server), SocketAddr::new(from, 40_000)))
            .map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(client))
    }

    /// Ends the connections of a host, and refuses new ones.
    fn cut_off(&self, host: IpAddr) {
        *lock(&self.cut_off) = Some(host);
        for (hosts, carrier) in lock(&self.connections).iter() {
            if hosts.contains(&host) {
                carrier.abort();
            }
        }
    }
}

struct NetworkListener {
    address: SocketAddr,
    incoming: mpsc::UnboundedReceiver<(BoxStream, SocketAddr)>,
}

impl Listener for NetworkListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        self.incoming
            .poll_recv(cx)
            .map(|accepted| accepted.ok_or(io::ErrorKind::NotConnected.into()))
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

/// The world of one host of the network.
struct NetworkWorld {
    network: Arc<Network>,
    address: IpAddr,
    real: RealWorld,
}

impl World for NetworkWorld {
    #[expect(clippy::disallowed_methods, reason = "the tests advance tokio's clock")]
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn random_u64(&self) -> u64 {
        self.real.random_u64()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        let (sender, incoming) = mpsc::unbounded_channel();
        lock(&self.network.listeners).insert(address, sender);
        Box::pin(
            async move { Ok(Box::new(NetworkListener { address, incoming }) as Box<dyn Listener>) },
        )
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move { self.network.connect(self.address, address) })
    }

    fn lookup<'a>(
        &'a self,
        _: &'a [SocketAddr],
        _: &'a dns::DnsQuery,
    ) -> BoxFuture<'a, dns::DnsResponse> {
        Box::pin(async { dns::DnsResponse::NotFound(dns::DnsNotFound::NoName) })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move { work() })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(EmptyDisk)
    }
}

/// Keeps the changing numbers of `/proc` out of the metrics.
struct EmptyDisk;

impl Disk for EmptyDisk {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn replace_secret(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, _: &Path) -> io::Result<Box<dyn DiskFile>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn append(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn stamp(&self, _: &Path) -> io::Result<FileStamp> {
        Err(io::ErrorKind::NotFound.into())
    }
}
