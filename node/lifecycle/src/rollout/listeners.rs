//! Switches a node's listeners from one configuration to the next, without refusing a connection in
//! between.
//!
//! A listener that keeps its address keeps its socket, even if its name changes. A removed listener
//! finishes its requests within the configuration's `drain_bound`.

use admin::node::Node;
use arc_swap::ArcSwap;
use cluster::{Listener, World};
use config::ListenerName;
use data_plane::listener;
use live::{
    drain::{DrainStage, DrainState},
    listeners::{ListenerSettings, LiveListener},
    start_error::StartError,
};
use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize},
    },
    time::Duration,
};
use telemetry::metrics::ListenerMetrics;
use tokio::sync::watch;

/// The addresses on which a node listens already; none before its start.
#[derive(Default)]
pub(crate) struct HeldAddresses {
    listeners: Vec<HeldAddress>,
    admin: Option<SocketAddr>,
}

struct HeldAddress {
    listener: ListenerName,
    /// The address as the configuration has it, perhaps with port 0.
    configured: SocketAddr,
    bound: SocketAddr,
}

/// A newly bound listening socket, from which the node does not accept connections yet.
pub(super) struct NewSocket {
    settings: Arc<ListenerSettings>,
    configured: SocketAddr,
    socket: Box<dyn Listener>,
}

impl HeldAddresses {
    pub(crate) fn new(node: &Node, admin: Option<SocketAddr>) -> Self {
        let listeners = node.listeners.lock();
        let held = listeners
            .iter()
            .map(|((name, configured), live)| HeldAddress {
                listener: name.clone(),
                configured: *configured,
                bound: live.borrow().address,
            });

        Self {
            listeners: held.collect(),
            admin,
        }
    }

    /// Whether the node already has a socket for this address, under any listener's name. For port
    /// 0 the name has to match too, because each listener then gets its own port.
    fn contains(&self, name: &ListenerName, address: SocketAddr) -> bool {
        self.listeners.iter().any(|held| {
            held.configured == address && (held.listener == *name || address.port() != 0)
        })
    }

    /// Returns a bound address of this node that keeps `address` from being bound.
    fn conflicting(&self, address: SocketAddr) -> Option<SocketAddr> {
        let held = self.listeners.iter().map(|held| held.bound);
        held.chain(self.admin)
            .find(|held| config::is_bind_conflict(*held, address))
    }
}

/// Binds a socket for each listener address on which the node does not listen yet. `held` has the
/// addresses that it listens on.
pub(super) async fn bind_new(
    world: &dyn World,
    listeners: &[Arc<ListenerSettings>],
    held: &HeldAddresses,
) -> Result<Vec<NewSocket>, StartError> {
    let mut sockets = Vec::new();
    for settings in listeners {
        let name = &settings.listener.name;
        for address in settings
            .listener
            .bind
            .iter()
            .copied()
            .filter(|address| !held.contains(name, *address))
        {
            let part = format!("[listen.{name}]");
            if let Some(held) = held.conflicting(address) {
                return Err(StartError::AddressConflict {
                    part,
                    address,
                    held,
                });
            }

            let socket = bind(world, part, address).await?;
            sockets.push(NewSocket {
                settings: settings.clone(),
                configured: address,
                socket,
            });
        }
    }

    Ok(sockets)
}

pub(crate) async fn bind(
    world: &dyn World,
    part: String,
    address: SocketAddr,
) -> Result<Box<dyn Listener>, StartError> {
    world
        .listen(address)
        .await
        .map_err(|error| StartError::Bind {
            part,
            address,
            error,
        })
}

/// Switches the node to exactly the listeners in `settings`: updates those that stay, drains the
/// others, and starts accepting on the new `sockets`.
pub(super) fn replace_listeners(
    node: &Arc<Node>,
    settings: &[Arc<ListenerSettings>],
    sockets: Vec<NewSocket>,
    drain_bound: Duration,
) {
    rename_listeners(node, settings, drain_bound);
    update_or_close_listeners(node, settings, drain_bound);

    // A listener with metrics is internal, so probes are safest from callers there.
    let has_internal = settings.iter().any(|it| it.listener.serve_metrics);
    for NewSocket {
        settings,
        configured,
        mut socket,
    } in sockets
    {
        // Probes that fail would have a busy node restarted.
        if settings.listener.serve_metrics || settings.listener.serve_health && !has_internal {
            socket.use_half_of_reserved_descriptors();
        }

        let name = settings.listener.name.clone();
        let (sender, current) = watch::channel(live_listener(node, settings, socket.address()));
        node.listeners.lock().insert((name, configured), sender);
        tokio::spawn(listener::accept(node.requests.clone(), current, socket));
    }
}

/// Hands the socket of a removed listener to a listener with another name at the same address. The
/// socket keeps accepting throughout.
fn rename_listeners(node: &Arc<Node>, settings: &[Arc<ListenerSettings>], drain_bound: Duration) {
    let mut listeners = node.listeners.lock();
    for settings in settings {
        let name = &settings.listener.name;
        for address in settings
            .listener
            .bind
            .iter()
            .filter(|address| address.port() != 0)
        {
            if listeners.contains_key(&(name.clone(), *address)) {
                continue;
            }

            let other = listeners
                .keys()
                .find(|(_, configured)| configured == address)
                .cloned();
            let Some(sender) = other.and_then(|other| listeners.remove(&other)) else {
                continue;
            };

            let next = live_listener(node, settings.clone(), sender.borrow().address);
            let previous = sender.send_replace(next);
            listeners.insert((name.clone(), *address), sender);

            // Its connections keep its settings, and end with their next response.
            previous.drain.advance(DrainStage::Announced);
            abort_after(node, previous, drain_bound);
        }
    }
}

/// Starts to drain the connections of a node that shuts down, but keeps its sockets accepting:
/// replacement listeners serve each new connection for one response. Returns the replaced
/// listeners, whose connections are aborted when the node ends.
pub(crate) fn serve_late_callers(node: &Node) -> Vec<Arc<LiveListener>> {
    let mut earlier = Vec::new();
    for sender in node.listeners.lock().values() {
        let previous = sender.borrow().clone();
        let next = live_listener(node, previous.settings.load_full(), previous.address);
        next.drain.advance(DrainStage::Announced);
        sender.send_replace(next);
        previous.drain.advance(DrainStage::Closed);
        abort_after(node, previous.clone(), config::NO_TIMEOUT);
        earlier.push(previous);
    }

    earlier
}

fn update_or_close_listeners(
    node: &Arc<Node>,
    settings: &[Arc<ListenerSettings>],
    drain_bound: Duration,
) {
    let mut closed = Vec::new();
    node.listeners.lock().retain(|(name, address), live| {
        let kept = settings.iter().find(|settings| {
            settings.listener.name == *name && settings.listener.bind.contains(address)
        });
        match kept {
            Some(settings) => live.borrow().settings.store(settings.clone()),
            None => closed.push(live.borrow().clone()),
        }

        kept.is_some()
    });

    for live in closed {
        live.drain.advance(DrainStage::Closed);
        abort_after(node, live, drain_bound);
    }
}

fn live_listener(
    node: &Node,
    settings: Arc<ListenerSettings>,
    address: SocketAddr,
) -> Arc<LiveListener> {
    let name = settings.listener.name.clone();
    Arc::new(LiveListener {
        address,
        metrics: ListenerMetrics::new(&node.telemetry.metrics, name.as_str()),
        name,
        settings: ArcSwap::new(settings),
        drain: DrainState::default(),
        open_connections: AtomicUsize::new(0),
        is_accepting: AtomicBool::new(true),
        failed_handshakes: Mutex::default(),
    })
}

/// Aborts the remaining connections of a removed listener once `bound` has passed, or when the node
/// ends if that is earlier.
fn abort_after(node: &Node, live: Arc<LiveListener>, bound: Duration) {
    let status = node.status.clone();
    tokio::spawn(async move {
        let _ = tokio::time::timeout(bound, status.drain.wait_for(DrainStage::Aborted)).await;
        live.drain.advance(DrainStage::Aborted);
    });
}
