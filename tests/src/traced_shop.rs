//! A caller, a service and a collector built with OpenTelemetry's official Python packages, for
//! testing traces through a gateway.

use crate::{
    peers::{beside_build, missing},
    wait::{started, within},
};
use serde_json::Value;
use std::{io, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

pub struct TracedShop {
    /// Where the collector listens on loopback.
    pub collector: u16,
    /// The ports of the service's two servers.
    pub service: [u16; 2],
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl TracedShop {
    /// `protocol` is `http` or `grpc`. With `has_logs`, each call also waits for a log record.
    pub async fn start(protocol: &str, has_logs: bool) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/traced_shop.py");
        let mut command = Command::new(beside_build("opentelemetry/bin/python"));
        command
            .args([script, protocol])
            .args(has_logs.then_some("logs"))
            .env("no_proxy", "*")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);

        let mut process = match command.spawn() {
            Ok(process) => process,
            Err(error) => missing("OpenTelemetry for Python", &error),
        };

        let mut output = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let ports = started("the shop", output.next_line())
            .await
            .ok()
            .flatten()
            .unwrap_or_default();
        let ports: Vec<u16> = ports
            .split(' ')
            .filter_map(|port| port.parse().ok())
            .collect();

        let [collector, service @ ..] = &ports[..] else {
            missing(
                "OpenTelemetry for Python",
                &io::Error::other("the shop has not started"),
            );
        };

        let service = service.try_into().expect("the service has two servers");
        Self {
            collector: *collector,
            service,
            input: process.stdin.take().expect("it is piped"),
            output,
            _process: process,
        }
    }

    /// What the collector gets next, without a call.
    pub async fn collected(&mut self) -> Vec<Value> {
        self.call("", "").await
    }

    /// Calls a URL, within a span unless a `header` is given, and returns all spans and log records
    /// that this has led to.
    pub async fn call(&mut self, url: &str, header: &str) -> Vec<Value> {
        self.input
            .write_all(format!("{url} {header}\n").as_bytes())
            .await
            .expect("the shop reads");

        let line = within("the spans of a request", self.output.next_line())
            .await
            .expect("it is text")
            .expect("the shop still runs");
        serde_json::from_str(&line).expect("it is JSON")
    }
}
