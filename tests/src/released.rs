//! Nodes that start from what a released version has stored, in `tests/released/`.

use crate::{
    Gateway,
    gateway::{TOKEN, read_as},
    peers::{printed, shoal},
    processes::is_ready,
    real_world::pass_to_real,
    wait::eventually,
};
use cluster::{BoxFuture, BoxStream, World};
use node::StartOptions;
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tempfile::TempDir;
use tokio::time::Instant;

/// The port of the service in the documents of formats 3 to 5.
pub const BILLING_PORT: u16 = 25744;

/// The stored data of one format, and a folder for a node that uses it.
pub struct ReleasedData {
    source: PathBuf,
    folder: TempDir,
    /// Addresses that the node knows, and the servers of the test that answer there.
    stand_ins: Vec<(SocketAddr, SocketAddr)>,
    /// The provider of the stored `main` that has to get `clients` before a node can serve it.
    without_clients: Option<&'static str>,
    /// The clocks of all its nodes run from this moment, so that they agree.
    begun: Instant,
}

impl ReleasedData {
    pub fn for_format(format: u32) -> Self {
        let source =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("released/format-{format}"));
        Self {
            source,
            folder: tempfile::tempdir().expect("a folder"),
            stand_ins: Vec::new(),
            without_clients: matches!(format, 4 | 5).then_some("staff"),
            begun: Instant::now(),
        }
    }

    /// Lets the node reach `server` when it calls this port of loopback.
    pub fn with_stand_in(mut self, port: u16, server: SocketAddr) -> Self {
        self.stand_ins.push((([127, 0, 0, 1], port).into(), server));
        self
    }

    /// The text of one of its files.
    pub fn text(&self, file: &str) -> String {
        fs::read_to_string(self.source.join(file)).expect("it is there")
    }

    /// A key, token or password by its name in `credentials.txt`.
    pub fn credential(&self, name: &str) -> String {
        let text = self.text("credentials.txt");
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_else(|| panic!("no {name}"))
            .to_string()
    }

    /// Where a file or folder of this name lies in the nodes' folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Copies one of its files or folders into the nodes' folder, under the name `to`.
    pub fn copy(&self, name: &str, to: &str) {
        copy_entry(&self.source.join(name), &self.path(to)).expect("a copy");
    }

    fn state_dir(&self) -> PathBuf {
        self.folder.path().join("state")
    }

    fn configuration(&self) -> String {
        let mut routes = self.text("routes.toml");

        // Formats 1 and 2 have a route whose only limit is for this plan.
        if routes.contains("[limit.gold]") {
            routes = routes.replace("[auth.partner]\n", "[auth.partner]\nplan = 'gold'\n");
        }
        if self.without_clients.is_some() {
            routes += "[[config.allow]]\ndocuments = ['main']\nidentities = 'clients'\n";
        }

        format!(
            "[node]\nname = \"eu-1\"\nregion = \"eu\"\nstate_dir = {:?}\n[cluster]\n\
             name = \"released\"\nbind = \"127.0.0.1:0\"\n\
             [listen.main]\nbind = \"127.0.0.1:0\"\nserve = [\"health\", \"auth\"]\n\
             [admin]\nbind = \"127.0.0.1:0\"\ntoken = {{ env = \"TOKEN\" }}\n{routes}",
            self.state_dir()
        )
    }

    /// Starts a node from the state directory, with the clock set to `seconds` since 1970, so that
    /// none of the stored data has expired.
    pub async fn start_at(&self, seconds: u64) -> Gateway {
        copy_folder(&self.source.join("state"), &self.state_dir()).expect("a copy");
        self.start(&self.configuration(), seconds).await
    }

    /// Restores the backup into an empty folder, and starts a node from it today.
    pub async fn start_restored(&self) -> Gateway {
        self.start_restored_at(crate::tokens::now()).await
    }

    /// Like `start_restored`, with the clock set to `seconds` since 1970.
    pub async fn start_restored_at(&self, seconds: u64) -> Gateway {
        fs::write(self.file(), self.configuration()).expect("a file");

        let [backup, passphrase, file] = [
            self.source.join("backup"),
            self.source.join("passphrase"),
            self.file(),
        ]
        .map(|it| it.display().to_string());
        printed(
            &shoal(
                &[
                    "restore",
                    &backup,
                    "-c",
                    &file,
                    "--passphrase-file",
                    &passphrase,
                ],
                &[("TOKEN", TOKEN)],
                "",
            )
            .await,
        );

        self.start(&self.configuration(), seconds).await
    }

    /// Starts a node from the state directory of a pod. It reaches no API server, and its Gateways
    /// listen at this address.
    pub async fn start_pod_at(&self, seconds: u64, gateways: Ipv4Addr) -> Gateway {
        let settings = format!(
            "ingress = {{ listen = ['main'] }}\n\
             gateway = {{ bind = '{gateways}:25784', service = {{ namespace = 'gateway', \
             selector = {{ app = 'shoal' }}, type = 'ClusterIP' }} }}\n"
        );
        self.start_pod_with(seconds, &settings).await
    }

    /// Like `start_pod_at`, for a pod that serves only Ingresses and gives each host to one
    /// namespace.
    pub async fn start_ingress_pod_at(&self, seconds: u64) -> Gateway {
        self.start_pod_with(
            seconds,
            "ingress = { listen = ['main'], service = 'shoal.gateway', status = false }\n\
             shared_hosts = false\n",
        )
        .await
    }

    async fn start_pod_with(&self, seconds: u64, settings: &str) -> Gateway {
        copy_folder(&self.source.join("pod"), &self.state_dir()).expect("a copy");
        fs::write(self.folder.path().join("pod.token"), "unused").expect("a file");

        let text = format!(
            "[node]\nstate_dir = {:?}\n[listen.main]\nbind = '127.0.0.1:0'\nserve = ['health']\n\
             [admin]\nbind = '127.0.0.1:0'\ntoken = {{ env = 'TOKEN' }}\n\
             [kubernetes]\nserver = 'http://127.0.0.1:25798'\ntoken = 'pod.token'\n{settings}",
            self.state_dir()
        );
        self.start(&text, seconds).await
    }

    /// Runs a `shoal` command against the node's admin API, and returns its output. Panics unless
    /// it exits with one of `exit_codes`.
    pub async fn command(node: &Gateway, line: &str, exit_codes: &[i32]) -> String {
        let environment = [
            ("SHOAL_ADMIN", &*node.admin().to_string()),
            ("SHOAL_TOKEN", TOKEN),
        ];
        let output = shoal(&line.split(' ').collect::<Vec<_>>(), &environment, "").await;
        assert!(
            output
                .status
                .code()
                .is_some_and(|code| exit_codes.contains(&code)),
            "shoal {line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        String::from_utf8(output.stdout).expect("text")
    }

    /// Takes the step of an upgrade that the stored `main` of formats 4 to 7 needs: exports the
    /// documents, gives this provider the `clients` that it lacks, and applies them.
    pub async fn add_clients(node: &Gateway, provider: &str) {
        let folder = tempfile::tempdir().expect("a folder");
        let export = folder.path().display();
        Self::command(node, &format!("config export {export}"), &[0]).await;

        let file = folder.path().join("main/main.toml");
        let text = fs::read_to_string(&file).expect("it was exported");
        let header = format!("[auth.{provider}]\n");
        assert!(text.contains(&header), "{text}");
        let corrected = text.replace(&header, &format!("{header}clients = 'records'\n"));
        fs::write(file, corrected).expect("a file");

        // Members that are absent do not confirm the change.
        Self::command(node, &format!("apply {export} --now"), &[0, 7]).await;
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("shoal.toml")
    }

    async fn start(&self, text: &str, seconds: u64) -> Gateway {
        if self.source.join("site").exists() {
            copy_folder(&self.source.join("site"), &self.folder.path().join("site"))
                .expect("a copy");
        }

        let node = self.launch(text, seconds, StartOptions::default()).await;

        // A pod has no documents.
        if let Some(provider) = self.without_clients
            && text.contains("[cluster]")
        {
            Self::add_clients(&node, provider).await;
        }

        // It waits some seconds for the peers that it remembers.
        eventually("the node to be ready", async || is_ready(node.main()).await).await;
        node
    }

    /// Starts a node of this configuration with the clock set to `seconds` since 1970, and does not
    /// wait until it is ready.
    pub async fn launch(&self, text: &str, seconds: u64, options: StartOptions) -> Gateway {
        let wall = UNIX_EPOCH + Duration::from_secs(seconds);
        let world = LonelyWorld {
            real: crate::world(),
            begun: self.begun,
            wall,
            stand_ins: self.stand_ins.clone(),
        };
        let gateway =
            read_as(&self.file(), text, &[]).unwrap_or_else(|problems| panic!("{problems}"));

        // The variables that the stored documents name.
        let variables = [
            ("TOKEN", TOKEN.to_string()),
            ("BILLING", format!("http://127.0.0.1:{BILLING_PORT}")),
            ("GATEWAY_SECRET", "throw-away-secret".to_string()),
        ];
        let environment = Arc::new(
            variables
                .map(|(name, value)| (name.to_string(), value))
                .into(),
        );

        let started = node::start_with_options(
            Arc::new(world),
            gateway,
            StartOptions {
                environment,
                ..options
            },
        )
        .await;

        Gateway::from_node(started.unwrap_or_else(|error| panic!("{error}")))
    }
}

fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        return copy_folder(from, to);
    }

    fs::copy(from, to)?;
    fs::set_permissions(to, fs::Permissions::from_mode(0o600))
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy_entry(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

/// A world with a clock of its own, in which only stand-ins can be connected to: other programs may
/// have the ports of the former peers.
struct LonelyWorld {
    real: Arc<dyn World>,
    begun: Instant,
    wall: SystemTime,
    stand_ins: Vec<(SocketAddr, SocketAddr)>,
}

impl World for LonelyWorld {
    pass_to_real!(
        now,
        random_u64,
        listen,
        lookup,
        offload,
        offload_in_order,
        disk,
        log
    );

    fn wall_time(&self) -> SystemTime {
        self.wall + self.begun.elapsed()
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        match self.stand_ins.iter().find(|(known, _)| *known == address) {
            Some((_, server)) => self.real.connect(*server),
            None => Box::pin(std::future::ready(Err(
                io::ErrorKind::ConnectionRefused.into()
            ))),
        }
    }
}
