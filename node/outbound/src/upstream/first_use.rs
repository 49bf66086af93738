//! Notifies the node when an idle service without running actors is used. Such a service has no
//! open connections, so the check is needed only when a connection is opened.

use cluster::lock;
use config::ServiceName;
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst, fence},
    },
};
use tokio::sync::Notify;

/// The idle services that have opened a connection, and now need their actors (background tasks) to
/// be started.
#[derive(Default)]
pub struct UsedServices {
    names: Mutex<BTreeSet<ServiceName>>,
    added: Notify,
}

/// Reports the first connection to an endpoint, so that the actors (background tasks) of its idle
/// service are started.
pub struct FirstUse {
    pub(super) service: ServiceName,
    used: Arc<UsedServices>,
    has_happened: AtomicBool,
}

impl UsedServices {
    /// Waits until an idle service, whose actors (background tasks) are not running, may have
    /// opened a connection.
    pub async fn wait(&self) {
        self.added.notified().await;
    }

    pub fn take(&self) -> BTreeSet<ServiceName> {
        std::mem::take(&mut lock(&self.names))
    }
}

impl FirstUse {
    pub(super) fn new(service: &ServiceName, used: &Arc<UsedServices>) -> Self {
        Self {
            service: service.clone(),
            used: used.clone(),
            has_happened: AtomicBool::new(false),
        }
    }

    /// Reports the idle service as used, unless that has been done, so that its actors (background
    /// tasks) are started. Call it after the new connection has been counted in its pool.
    pub(super) fn note(&self) {
        // With the fence in `expect`: either its caller sees the connection, or the flag is seen
        // here.
        fence(SeqCst);
        if !self.has_happened.swap(true, SeqCst) {
            lock(&self.used.names).insert(self.service.clone());
            self.used.added.notify_one();
        }
    }

    /// Re-arms the trigger, so that the next connection to the endpoint starts the background tasks
    /// of its idle service. The calling function then has to check for connections that are already
    /// open.
    pub fn expect(&self) {
        self.has_happened.store(false, SeqCst);
        fence(SeqCst);
    }
}
