//! AMQP 1.0 brokers on loopback (a real RabbitMQ and a mock of Azure Service Bus), and third-party
//! AMQP clients.

use crate::{
    heavy::take_turn,
    peers::{beside_build, missing, printed, run},
    wait::{eventually_some, started},
};
use serde_json::Value;
use std::{io::ErrorKind, path::PathBuf, process::Stdio};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    net::TcpListener,
    process::{Child, ChildStdout, Command},
};

const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");

/// A running RabbitMQ with the user `test` and the queues that `peers/rabbitmq.sh` lists.
pub struct RabbitMq {
    pub port: u16,
    script: Child,
    folder: TempDir,
}

/// A running mock of Azure Service Bus with the queue `orders`.
pub struct ServiceBus {
    pub port: u16,
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

fn installed(path: &str) -> PathBuf {
    let path = beside_build(path);
    if path.exists() {
        path
    } else {
        missing(&path.display().to_string(), &ErrorKind::NotFound)
    }
}

/// Runs `peers/NAME.py`, and returns the messages that it prints.
pub async fn client(name: &str, arguments: &[&str]) -> Vec<Value> {
    let python = beside_build("amqp/bin/python").display().to_string();
    let script = format!("{PEERS}/{name}.py");
    let output = run(&python, &[&[&*script], arguments].concat()).await;
    printed(&output)
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

impl RabbitMq {
    /// Starts RabbitMQ. Returns
    pub async fn start() -> Self {
        let (prefix, _, folder) = (
            installed("rabbitmq"),
            installed("amqp"),
            tempfile::tempdir().expect("a folder"),
        );
        take_turn().await;

        let port = three_free_ports().await;
        let mut command = Command::new(format!("{PEERS}/rabbitmq.sh"));
        command
            .arg(prefix)
            .arg(folder.path())
            .arg(port.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped());

        let mut script = command.spawn().expect("the script runs");
        let mut lines = BufReader::new(script.stdout.take().expect("it is piped")).lines();
        let broker = Self {
            port,
            script,
            folder,
        };

        // The script bounds this time.
        assert_eq!(
            lines.next_line().await.ok().flatten().as_deref(),
            Some("ready")
        );

        broker
    }

    pub fn password_file(&self) -> PathBuf {
        self.folder.path().join("password")
    }

    /// Returns the broker's URL with credentials, for the script `amqp_client`.
    #[expect(
        clippy::disallowed_methods,
        reason = "the broker is no part of a simulated world"
    )]
    pub fn url(&self) -> String {
        format!(
            "amqp://test:{}@127.0.0.1:{}",
            std::fs::read_to_string(self.password_file()).expect("it has started"),
            self.port
        )
    }
}

/// Sends SIGTERM to the wrapper script, so that it stops the broker. After SIGKILL it could not.
impl Drop for RabbitMq {
    fn drop(&mut self) {
        if let Some(id) = &self.script.id() {
            let _ = std::process::Command::new("kill")
                .arg(id.to_string())
                .status();
        }
    }
}

/// Returns the first of three consecutive free ports. They are below the ephemeral range, where
/// another test could get them first.
async fn three_free_ports() -> u16 {
    for port in (0..1_000)
        .map(|turn| 20_000 + (std::process::id() + turn) % 3_000 * 3)
        .map(|port| port as u16)
    {
        let bind = |port| TcpListener::bind(("127.0.0.1", port));
        if tokio::try_join!(bind(port), bind(port + 1), bind(port + 2)).is_ok() {
            return port;
        }
    }

    panic!("loopback has no three free ports in a row");
}

impl ServiceBus {
    /// Starts the mock Service Bus. Returns
    pub async fn start(arguments: &[&str]) -> Self {
        let mut command = Command::new(installed("amqp/bin/python"));
        command
            .arg(format!("{PEERS}/service_bus.py"))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut process = command.kill_on_drop(true).spawn().expect("Python runs");
        let mut lines = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let line = started("the mock Service Bus", lines.next_line())
            .await
            .ok()
            .flatten()
            .unwrap_or_default();

        Self {
            port: line
                .strip_prefix("ready ")
                .and_then(|port| port.parse().ok())
                .expect("it has started"),
            process,
            lines,
        }
    }

    pub fn connection_string(&self) -> String {
        let key = "SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE";
        format!(
            "Endpoint=sb://127.0.0.1:{};{key};UseDevelopmentEmulator=true",
            self.port
        )
    }

    /// Waits until the mock's counter `name` has reached `least`, and returns all its counters.
    pub async fn until_count(&mut self, name: &str, least: u64) -> Value {
        eventually_some(name, async || {
            self.process
                .stdin
                .as_mut()
                .expect("it is piped")
                .write_all(b"stats\n")
                .await
                .expect("it runs");

            let counts: Value =
                serde_json::from_str(&self.lines.next_line().await.ok().flatten().expect("a line"))
                    .expect("JSON");
            (counts[name].as_u64() >= Some(least)).then_some(counts)
        })
        .await
    }
}
