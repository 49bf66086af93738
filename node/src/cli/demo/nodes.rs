//! The three nodes of the demo, which form one cluster in two regions. Each has its own threads, so
//! that it can be ended like a killed process.

use super::{
    LAST_REQUESTS,
    buttons::DemoButtons,
    network::{DemoNetwork, RegionWorld},
};
use ::config::{GatewayConfig, OsSource};
use cluster::{Disk, World, offload, store::DOCUMENTS_FILE};
use config_reader::load_text;
use lifecycle::{running_node::RunningNode, startup::start_with_options};
use live::start_error::StartError;
use membership::cluster_node::ClusterStartError;
use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

pub(super) const REGIONS: [&str; 2] = ["eu", "us"];

/// The name, region and preferred ports of each node.
const NODES: [(&str, &str, u16, u16); 3] = [
    ("eu-1", "eu", 8081, 9901),
    ("eu-2", "eu", 8082, 9902),
    ("us-1", "us", 8083, 9903),
];

const OWN_FILE: &str = include_str!("node.toml");

/// The file by which a node claims its `state_dir`.
const LOCK_FILE: &str = "node.lock";

/// How long the demo's start waits for all nodes to serve the configuration documents.
const SERVED_MAX: Duration = Duration::from_secs(10);
/// How often the demo's start checks whether all nodes serve the configuration documents.
const SERVED_INTERVAL: Duration = Duration::from_millis(5);

/// How long the demo waits for a node's threads to end when it kills that node.
const ENDED_MAX: Duration = Duration::from_secs(10);

/// The name of the environment variable with the admin token of all nodes.
const TOKEN: &str = "DEMO_TOKEN";

/// One of the three nodes, running or not.
pub(super) struct DemoNode {
    pub(super) name: &'static str,
    pub(super) region: &'static str,
    pub(super) gateway: SocketAddr,
    pub(super) admin: SocketAddr,
    /// The address at which the other nodes reach this one.
    peers: SocketAddr,
    node: Option<(RunningNode, NodeRuntime)>,
}

/// The threads of a node. Dropping a runtime blocks, which is not allowed on an async thread; this
/// one is shut down in the background instead.
struct NodeRuntime(Option<Runtime>);

impl NodeRuntime {
    fn new() -> io::Result<Self> {
        Ok(Self(Some(
            Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()?,
        )))
    }

    fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.0
            .as_ref()
            .expect("they run until they are dropped")
            .spawn(task)
    }

    /// Shuts the node's runtime down, and blocks until all tasks have been dropped.
    fn end(mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(ENDED_MAX);
        }
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub(super) struct DemoCluster {
    pub(super) nodes: Vec<DemoNode>,
    pub(super) network: Arc<DemoNetwork>,
    pub(super) buttons: Arc<DemoButtons>,
    pub(super) token: String,
    world: Arc<dyn World>,
    /// The directory that contains the `state_dir` of each node.
    directory: PathBuf,
}

impl DemoCluster {
    /// Starts the first node, which has no documents yet. Nodes get their preferred ports if those
    /// are free.
    pub(super) async fn start_first(
        world: &Arc<dyn World>,
        directory: &Path,
    ) -> Result<Self, StartError> {
        let network = Arc::<DemoNetwork>::default();
        let buttons = Arc::new(DemoButtons::new(network.clone()));
        let token = [world.random_u64(), world.random_u64()]
            .map(|word| format!("{word:016x}"))
            .concat();
        let mut nodes = Self {
            nodes: Vec::new(),
            network,
            buttons,
            token,
            world: world.clone(),
            directory: directory.into(),
        };
        nodes.add(&NODES[..1]).await?;

        Ok(nodes)
    }

    /// Starts the demo's remaining nodes. They get a copy of the first node's configuration
    /// documents, because nodes take seconds to find each other.
    pub(super) async fn start_others(&mut self) -> Result<(), StartError> {
        let (disk, directory) = (self.world.disk(), self.directory.clone());

        // Without the copy they get the documents from the first node.
        let _ = offload(&*self.world, move || copy_documents(&*disk, &directory)).await;
        self.add(&NODES[1..]).await
    }

    async fn add(
        &mut self,
        nodes: &[(&'static str, &'static str, u16, u16)],
    ) -> Result<(), StartError> {
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        for &(name, region, main, admin) in nodes {
            let mut seat = DemoNode {
                name,
                region,
                gateway: local(main),
                admin: local(admin),
                peers: local(0),
                node: None,
            };
            self.start_node(&mut seat).await?;
            self.nodes.push(seat);
        }

        Ok(())
    }

    /// Waits until all demo nodes have the records and the configuration revision of the first one.
    /// A node that takes too long follows later.
    pub(super) async fn until_alike(&self) {
        let running = || {
            self.nodes
                .iter()
                .filter_map(|seat| seat.node.as_ref())
                .map(|(running, _)| running)
        };

        let revisions = || running().map(|it| it.gateway().revision.clone());
        let any_lacks_records = || running().any(|it| it.node.records.is_incomplete());
        let alike = async {
            while any_lacks_records()
                || revisions()
                    .zip(revisions().skip(1))
                    .any(|(one, next)| one != next)
            {
                tokio::time::sleep(SERVED_INTERVAL).await;
            }
        };

        let _ = tokio::time::timeout(SERVED_MAX, alike).await;
    }

    fn environment(&self) -> HashMap<String, String> {
        [(TOKEN.to_string(), self.token.clone())].into()
    }

    async fn start_node(&self, seat: &mut DemoNode) -> Result<(), StartError> {
        loop {
            match self.try_start(seat).await {
                Ok((running, threads)) => {
                    seat.gateway = running
                        .addresses()
                        .first()
                        .map_or(seat.gateway, |(_, address)| *address);
                    seat.admin = running.admin_address().unwrap_or(seat.admin);
                    seat.peers = running.cluster().map_or(seat.peers, |(_, _, bound)| bound);
                    self.network.add_address(seat.peers, seat.region);
                    seat.node = Some((running, threads));
                    return Ok(());
                }
                Err(StartError::Bind { address, error, .. })
                    if error.kind() == io::ErrorKind::AddrInUse && address.port() != 0 =>
                {
                    let taken = if address == seat.gateway {
                        &mut seat.gateway
                    } else {
                        &mut seat.admin
                    };
                    taken.set_port(0);
                }
                // While the node was away, the system may have given its port to a connection of
                // another program.
                Err(StartError::Cluster(error))
                    if seat.peers.port() != 0
                        && matches!(error.downcast_ref(), Some(ClusterStartError::Bind { .. })) =>
                {
                    seat.peers.set_port(0)
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn try_start(&self, seat: &DemoNode) -> Result<(RunningNode, NodeRuntime), StartError> {
        let gateway = self.gateway(seat);
        let world = Arc::new(RegionWorld {
            world: self.world.clone(),
            region: seat.region,
            network: self.network.clone(),
            log: telemetry::log::to_standard_error(),
        });

        let (environment, buttons) = (Arc::new(self.environment()), self.buttons.clone());
        let given = lifecycle::startup::StartOptions {
            insecure_dev: true,
            environment,
            demo: Some(buttons),
            ..lifecycle::startup::StartOptions::default()
        };

        let threads = NodeRuntime::new().map_err(|error| StartError::Bind {
            part: "threads".into(),
            address: seat.gateway,
            error,
        })?;
        let started = threads
            .spawn(start_with_options(world, gateway, given))
            .await;
        Ok((started.expect("a start does not panic")?, threads))
    }

    fn gateway(&self, seat: &DemoNode) -> GatewayConfig {
        let others = self
            .nodes
            .iter()
            .filter(|other| other.name != seat.name)
            .map(|other| format!("\"{}\"", other.peers));

        let text = node_config(
            &self.directory,
            seat,
            &others.collect::<Vec<_>>().join(", "),
        );
        let loaded = load_text(
            Path::new("node.toml"),
            &text,
            &OsSource::new(self.environment()),
        );

        loaded
            .gateway
            .expect("the demo's configuration has no errors")
    }

    /// Ends a demo node at once, without a drain. Returns false if it is not running.
    pub(super) async fn kill(&mut self, name: &str) -> bool {
        let Some((running, threads)) = self
            .nodes
            .iter_mut()
            .find(|seat| seat.name == name)
            .and_then(|seat| seat.node.take())
        else {
            return false;
        };

        // Otherwise the node would blame its documents after the third kill, and start with earlier
        // ones.
        running.node.documents.stop().await;
        drop(running);

        // Its ports are free only when its tasks have been dropped, and the next start needs them.
        offload(&*self.world, move || threads.end()).await;

        true
    }

    /// Starts killed nodes again and returns their names.
    pub(super) async fn restart_killed(&mut self) -> Result<Vec<&'static str>, StartError> {
        let mut back = Vec::new();
        for at in 0..self.nodes.len() {
            if self.nodes[at].node.is_none() {
                let (name, region) = (self.nodes[at].name, self.nodes[at].region);
                let DemoNode {
                    gateway,
                    admin,
                    peers,
                    ..
                } = self.nodes[at];
                let mut seat = DemoNode {
                    name,
                    region,
                    gateway,
                    admin,
                    peers,
                    node: None,
                };

                // A killed node's lock lasts as long as this process. If it stays, the start says
                // so.
                let (disk, lock) = (self.world.disk(), self.directory.join(name).join(LOCK_FILE));
                let _ = offload(&*self.world, move || disk.remove(&lock)).await;
                self.start_node(&mut seat).await?;
                self.nodes[at] = seat;
                back.push(name);
            }
        }

        Ok(back)
    }

    /// Drains all nodes and ends them.
    pub(super) async fn end(self) {
        let mut ending = Vec::new();
        for (running, threads) in self.nodes.into_iter().filter_map(|seat| seat.node) {
            let drained = threads.spawn(running.drain(Duration::ZERO, LAST_REQUESTS));
            ending.push((drained, threads));
        }

        for (drained, _threads) in ending {
            // The result does not matter: the node ends in any case.
            let _ = drained.await;
        }
    }
}

/// Copies the documents from the `state_dir` of the first node to those of the others.
fn copy_documents(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    let [first, others @ ..] = NODES.map(|(name, ..)| directory.join(name).join(DOCUMENTS_FILE));

    // The node does not write while the file is open here.
    let locked = disk.open(&first)?;
    let content = disk.read(&first)?;
    drop(locked);
    others
        .iter()
        .try_for_each(|file| disk.open(file)?.write_at(0, &content))
}

/// Returns the text of one demo node's configuration file.
pub(super) fn node_config(directory: &Path, seat: &DemoNode, join: &str) -> String {
    let state_dir = toml::Value::from(directory.join(seat.name).display().to_string());
    OWN_FILE
        .replace("MAIN", &seat.gateway.to_string())
        .replace("ADMIN", &seat.admin.to_string())
        .replace("PEERS", &seat.peers.to_string())
        .replace("NAME", seat.name)
        .replace("REGION", seat.region)
        .replace("JOIN", join)
        // Last, because a path may contain the other words.
        .replace("STATE", &state_dir.to_string())
}

#[cfg(test)]
impl DemoNode {
    pub(super) fn unbound() -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 7));
        Self {
            name: "eu-1",
            region: "eu",
            gateway: address,
            admin: SocketAddr::from((Ipv4Addr::LOCALHOST, 8)),
            peers: SocketAddr::from((Ipv4Addr::LOCALHOST, 9)),
            node: None,
        }
    }
}
