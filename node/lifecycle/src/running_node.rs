//! The handle to a running node for the program that started it: listener addresses, reloads, and
//! operators' shutdown requests. The shutdown itself is in `shutdown.rs`.

use crate::{switch::ConfigurationSwitch, tasks::NodeTasks};
use actors::runtime::root_watchdog::RootWatchdog;
use admin::{AdminState, node::Node};
use cluster::{World, lock};
use config::{ConfigDiff, GatewayConfig, ListenerName, Secret};
use live::{
    drain::ShutdownMode, failed_handshakes::FailedHandshake, reload_request::ReloadRequest,
    start_error::StartError,
};
use records::clients::format_date;
use std::{net::SocketAddr, sync::Arc};
use tokio::sync::mpsc;

pub struct RunningNode {
    pub node: Arc<Node>,
    /// Keeps the admin API's state alive: other members read from it, even if the node has no
    /// admin listener.
    pub admin_state: Arc<AdminState>,
    pub(super) switch: Arc<ConfigurationSwitch>,
    pub admin_token: Secret,
    pub(crate) tasks: NodeTasks,
    pub(crate) root_watchdog: RootWatchdog,
}

impl RunningNode {
    /// The address of each listener, in the order of names.
    pub fn addresses(&self) -> Vec<(ListenerName, SocketAddr)> {
        let listeners = self.node.listeners.lock();
        listeners
            .values()
            .map(|live| live.borrow().clone())
            .map(|live| (live.name.clone(), live.address))
            .collect()
    }

    /// The cluster's name, the address at which other nodes reach this one, and the address that is
    /// bound for them.
    pub fn cluster(&self) -> Option<(Arc<str>, SocketAddr, SocketAddr)> {
        let cluster_node = self.node.cluster_node.as_ref()?;
        let (advertised, bound) = cluster_node.addresses();
        Some((cluster_node.cluster_name().clone(), advertised, bound))
    }

    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.switch.admin
    }

    /// The token that the admin listener asks for: the configured one, or the one made at the
    /// start.
    pub fn admin_token(&self) -> &Secret {
        &self.admin_token
    }

    pub fn gateway(&self) -> Arc<GatewayConfig> {
        self.node.snapshot.load().gateway.clone()
    }

    pub fn world(&self) -> &Arc<dyn World> {
        &self.node.world
    }

    /// Sends the reloads that operators request on the admin API to `sender`.
    pub fn set_reload_sender(&self, sender: mpsc::Sender<ReloadRequest>) {
        let _ = self.node.reload_requests.set(sender);
    }

    /// Returns when an operator has requested on the admin API that the node ends. The caller
    /// should then drain it.
    pub async fn shutdown_requested(&self) -> ShutdownMode {
        let mut requested = self.node.shutdown_requested.subscribe();
        let mode = requested
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|mode| *mode);
        mode.expect("the node holds the sender, and is held by this")
    }

    /// Open connections on all listeners.
    pub fn connection_count(&self) -> usize {
        self.node.listeners.connections.total()
    }

    /// The node's events and its last failed TLS handshakes, one on a line and in the order of
    /// time.
    pub fn timeline(&self) -> String {
        let mut lines = Vec::new();
        for (_, event) in self.node.telemetry.events.all() {
            lines.push(format!(
                "{} {}: {}\n",
                format_date(event.at),
                event.kind.name(),
                event.text
            ));
        }

        for listener in self.node.listeners.lock().values() {
            let listener = listener.borrow();
            for FailedHandshake { at, caller, reason } in lock(&listener.failed_handshakes).recent()
            {
                lines.push(format!(
                    "{} listener {}: TLS handshake with {caller} failed: {reason}\n",
                    format_date(*at),
                    listener.name
                ));
            }
        }

        lines.sort();
        lines.concat()
    }

    /// Counts a rejected configuration in the node's metrics.
    pub fn count_rejected_revision(&self) {
        self.node.telemetry.stats.node.config_rejected.add(1);
    }

    /// Switches the node to this configuration and returns what has changed. After an error,
    /// nothing has changed.
    ///
    /// Connections stay open. Those of a listener that the configuration no longer has are drained.
    pub async fn apply(&self, gateway: GatewayConfig) -> Result<ConfigDiff, StartError> {
        self.switch.apply(Arc::new(gateway)).await
    }
}
