//! Drains a simulated node and records what it leaves open.

use crate::{
    history::{History, Id, Left},
    shim,
    world::SimWorld,
};
use cluster::World;
use hyper::StatusCode;
use node::RunningNode;
use std::{path::Path, time::Duration};
use tokio::{runtime::Handle, time::sleep};

#[derive(Clone, Copy)]
pub(super) struct DrainOptions {
    /// Time between the announcement of the drain and the closing of listeners.
    pub(super) wait: Duration,
    /// Connections that are still open after this time are aborted.
    pub(super) bound: Duration,
    /// Path of the access log, if there is one.
    pub(super) access_log: Option<&'static str>,
}

/// Drains the node, and records what is left.
pub(super) async fn drain_node(
    running: RunningNode,
    world: &SimWorld,
    drain_options: &DrainOptions,
    history: &History,
) -> turmoil::Result {
    let began = shim::elapsed();
    running.drain(drain_options.wait, drain_options.bound).await;
    let drained_in = shim::elapsed() - began;

    // Tasks that were told to end need one more turn of the runtime.
    sleep(Duration::from_millis(5)).await;
    let left = Left {
        connections: world.open_connections(),
        listeners: world.open_listeners(),
        tasks: Handle::current().metrics().num_alive_tasks(),
        drained_in,
    };

    let log = drain_options
        .access_log
        .map_or(Ok(Vec::new()), |log| world.disk().read(Path::new(log)))?;
    let mut record = history.record();
    record
        .logged
        .extend(String::from_utf8_lossy(&log).lines().filter_map(logged));
    record.left.push(left);

    Ok(())
}

/// Request and status of a line of the access log.
fn logged(line: &str) -> Option<(Id, StatusCode)> {
    let after = |key: &str| line.split_once(key).map(|(_, rest)| rest);
    let id = after(r#""x-request":""#)?
        .split('"')
        .next()
        .and_then(Id::parse)?;
    let status = after(r#""status":"#)?.split([',', '}']).next()?;
    Some((id, StatusCode::from_bytes(status.as_bytes()).ok()?))
}
