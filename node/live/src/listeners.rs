//! The addresses on which a node listens, with their settings.

use crate::{
    connection_counts::ConnectionCounts,
    drain::{DrainStage, DrainState},
    failed_handshakes::FailedHandshakes,
};
use arc_swap::{ArcSwap, ArcSwapOption};
use cluster::lock;
use config::ListenerName;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize},
    },
};
use telemetry::metrics::ListenerMetrics;
use tls::ServerTls;
use tokio::sync::watch;

/// The listeners by name and configured address. The sender tells the accepting task which listener
/// it serves.
pub type ListenerMap = BTreeMap<(ListenerName, SocketAddr), watch::Sender<Arc<LiveListener>>>;

/// All listeners of a node.
#[derive(Default)]
pub struct Listeners {
    by_address: Mutex<ListenerMap>,
    pub connections: Arc<ConnectionCounts>,
    /// The TLS settings of the admin listener, if it uses TLS.
    pub admin_tls: ArcSwapOption<ServerTls>,
}

/// A bound address and the settings for its connections. The address stays the same; a revision may
/// change the settings.
pub struct LiveListener {
    pub name: ListenerName,
    pub address: SocketAddr,
    pub settings: ArcSwap<ListenerSettings>,
    pub drain: DrainState,
    pub metrics: ListenerMetrics,
    /// The number of open connections.
    pub open_connections: AtomicUsize,
    /// Whether connections may still arrive. False once the listener is closed and everything in
    /// its backlog is accepted.
    pub is_accepting: AtomicBool,
    pub failed_handshakes: Mutex<FailedHandshakes>,
}

pub struct ListenerSettings {
    pub listener: Arc<config::ListenerConfig>,
    pub tls: Option<Arc<ServerTls>>,
    /// A hash of the files that `tls` was made from. If they have not changed, a reload keeps `tls`
    /// and its sessions.
    pub tls_fingerprint: u64,
}

impl Listeners {
    pub fn lock(&self) -> MutexGuard<'_, ListenerMap> {
        lock(&self.by_address)
    }

    pub fn settings(&self) -> Vec<Arc<ListenerSettings>> {
        self.lock()
            .values()
            .map(|live| live.borrow().settings.load_full())
            .collect()
    }

    /// Returns the TLS settings of each listener that has any, with its section such as
    /// `[listen.main]` or `[admin]`.
    pub fn all_tls(&self) -> BTreeMap<String, Arc<ServerTls>> {
        tls_by_section(&self.settings(), self.admin_tls.load_full())
    }

    /// Moves all listeners to a stage of the drain.
    pub fn advance_drain(&self, stage: DrainStage) {
        for live in self.lock().values() {
            live.borrow().drain.advance(stage);
        }
    }
}

/// Returns the TLS of these listeners and of the admin listener, by the names of their sections.
pub fn tls_by_section(
    listeners: &[Arc<ListenerSettings>],
    admin: Option<Arc<ServerTls>>,
) -> BTreeMap<String, Arc<ServerTls>> {
    let mut all = BTreeMap::new();
    for settings in listeners {
        if let Some(tls) = &settings.tls {
            all.insert(format!("[listen.{}]", settings.listener.name), tls.clone());
        }
    }

    all.extend(admin.map(|tls| ("[admin]".into(), tls)));
    all
}
