//! Nodes that are processes of their own, of this build or of the previous release.

use crate::{
    caller::{Answer, Caller, ask, status},
    gateway::TOKEN,
    h1::Head,
    peers::{Peer, beside_build, built_shoal, missing, printed},
    ports::require_more_addresses,
    wait::{look_for, within},
};
use std::{
    fs::{File, OpenOptions, read_to_string},
    io::{Error, ErrorKind},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};
use tokio::process::Command;

/// A `shoal` that can be run.
#[derive(Clone, Debug)]
pub struct Release(PathBuf);

impl Release {
    /// What `cargo test --workspace` has built.
    pub fn current() -> Self {
        Self::at(
            built_shoal(),
            "shoal, which `cargo test --workspace` builds",
        )
    }

    /// The release before this one, which `.ci/run released` has built from the history.
    pub fn previous() -> Self {
        Self::at(
            beside_build("released-b5f0cd8f/shoal"),
            "the previous release, which `bash .ci/run released` builds",
        )
    }

    fn at(program: PathBuf, what: &str) -> Self {
        // Each of its nodes has an address to itself.
        require_more_addresses();
        if program.exists() {
            Self(program)
        } else {
            missing(what, &Error::from(ErrorKind::NotFound))
        }
    }
}

/// A node with its file and its folder, whether its process runs or not.
pub struct ProcessNode {
    pub name: &'static str,
    ip: Ipv4Addr,
    folder: PathBuf,
    process: Option<Peer>,
}

impl ProcessNode {
    /// Writes the node's file: what every node of a cluster needs, and `rest`. Each node has an
    /// address of loopback to itself, so that its ports are still free when it is started again.
    pub fn new(folder: &std::path::Path, number: u8, name: &'static str, rest: &str) -> Self {
        Self::in_region(folder, number, name, "eu", rest)
    }

    /// Like `new`, in the given region. Concurrent tests need different values of `number`. The
    /// nodes in each block of ten numbers join the first of that block: 1, 11 and so on.
    pub fn in_region(
        folder: &std::path::Path,
        number: u8,
        name: &'static str,
        region: &str,
        rest: &str,
    ) -> Self {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let ip = |number| Ipv4Addr::new(127, 100 + high % 100, low, number);
        let folder = folder.join(name);
        let own = ip(number);
        let first = ip(number / 10 * 10 + 1);
        std::fs::create_dir_all(&folder).expect("a folder");

        let text = format!(
            "[node]\nname = \"{name}\"\nregion = \"{region}\"\nstate_dir = {folder:?}\n\
             workers = 3\ndrain = {{ wait = \"1s\", bound = \"10s\" }}\n\
             [cluster]\nname = \"shop\"\nbind = \"{own}:7900\"\njoin = [\"{first}:7900\"]\n\
             [listen.main]\nbind = \"{own}:8080\"\nserve = [\"health\"]\n\
             [admin]\nbind = \"{own}:9901\"\ntoken = {{ env = \"TOKEN\" }}\n[telemetry]\n\
             access_log = {{ to = \"off\" }}\n{rest}"
        );
        std::fs::write(folder.join("shoal.toml"), text).expect("a file");

        Self {
            name,
            ip: own,
            folder,
            process: None,
        }
    }

    /// The address on which the node listens for callers.
    pub fn main(&self) -> SocketAddr {
        (self.ip, 8080).into()
    }

    fn command(&self, release: &Release, arguments: &[&str]) -> Command {
        let mut command = Command::new(&release.0);
        command
            .args(arguments)
            .arg("-c")
            .arg(self.folder.join("shoal.toml"));
        command
            .env_clear()
            .env("TOKEN", TOKEN)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Runs a `shoal` command for this node, and returns its output.
    pub async fn run(&self, release: &Release, arguments: &[&str]) -> String {
        let output = within("a command", self.command(release, arguments).output())
            .await
            .expect("it can be started");
        printed(&output).trim().to_string()
    }

    /// Runs a `shoal` command against the node's admin API, in the parent of the nodes'
    /// directories. Returns the exit code, and the text of stdout and stderr.
    pub async fn ask(&self, release: &Release, arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(&release.0);
        command
            .args(arguments)
            .current_dir(self.folder.join(".."))
            .env_clear()
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
            .env("SHOAL_TOKEN", TOKEN)
            .env("SHOAL_ADMIN", format!("{}:9901", self.ip));

        let output = tokio::time::timeout(Duration::from_secs(60), command.output())
            .await
            .expect("it ends")
            .expect("it can be started");

        (
            output.status.code().unwrap_or(-1),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// The node's `state_dir`, which also holds its configuration file.
    pub fn folder(&self) -> &std::path::Path {
        &self.folder
    }

    /// Starts it, with a join token if it needs one, and waits until it is ready.
    pub async fn start(&mut self, release: &Release, join_token: Option<&str>) {
        self.launch(release, join_token);
        self.until_ready().await;
    }

    /// Starts it without waiting.
    pub fn launch(&mut self, release: &Release, join_token: Option<&str>) {
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("a file");

        let mut command = self.command(release, &["run"]);
        command
            .envs(join_token.map(|token| ("SHOAL_JOIN_TOKEN", token)))
            .stdout(Stdio::null())
            .stderr(log);
        self.process = Some(Peer(command.spawn().expect("it can be started")));
    }

    pub async fn until_ready(&self) {
        let ready = look_for(Duration::from_secs(60), async || {
            is_ready(self.main()).await.then_some(())
        });
        assert!(
            ready.await.is_some(),
            "{} is not ready:\n{}",
            self.name,
            self.logged()
        );
    }

    /// What all of its runs have written to standard error.
    pub fn logged(&self) -> String {
        read_to_string(self.log()).unwrap_or_default()
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Sends the node SIGTERM, and waits until it has drained and exited.
    pub async fn stop(&mut self) {
        let process = self.process.take().expect("it runs");
        process.signal("TERM").await;
        process.ended().await;
    }

    /// Kills the node's process with SIGKILL.
    pub async fn kill(&mut self) {
        self.process.take().expect("it runs").end().await;
    }

    /// Returns the resident memory of its process in KiB, without the pages of the program itself.
    pub fn anonymous_kib(&self) -> u64 {
        let process = self.process.as_ref().and_then(|process| process.0.id());
        let path = format!("/proc/{}/status", process.expect("it runs"));
        let status = read_to_string(path).expect("the system is Linux");

        let mut words = status.split_whitespace();
        words.find(|word| *word == "RssAnon:");
        words
            .next()
            .and_then(|kib| kib.parse().ok())
            .expect("a size")
    }

    /// Sends it a signal, such as `STOP`.
    pub async fn signal(&self, name: &str) {
        self.process.as_ref().expect("it runs").signal(name).await;
    }

    /// Sends a request to the node's admin API. `line` is the method and the path.
    pub async fn order(&self, line: &str, body: &str) -> Answer {
        let address: SocketAddr = (self.ip, 9901).into();
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {TOKEN}\r\n\
             content-length: {}\r\n",
            body.len()
        );
        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
    }
}

impl Drop for ProcessNode {
    fn drop(&mut self) {
        crate::failure::print(|| format!("the log of {}:\n{}", self.name, self.logged()));
    }
}

/// Whether the node at `address` reports on `/readyz` that it is ready. False if it is not running
/// or is shutting down.
pub async fn is_ready(address: SocketAddr) -> bool {
    let answered = async {
        let mut caller = Caller::try_connect(address).await?;
        caller
            .try_send("GET /readyz HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            .await
            .ok()?;
        Head::parse(&caller.wire.head().await.ok()??).ok()
    };

    within("word of a node", answered)
        .await
        .is_some_and(|head| status(&head) == 200)
}
