//! Keeps track of the sockets and files of one node in memory, and closes them when the node is
//! killed, as a kernel does for a process.

use cluster::lock;
use std::sync::{
    Arc, Mutex, Weak,
    atomic::{AtomicBool, Ordering::Relaxed},
};

#[derive(Default)]
pub(crate) struct Host {
    /// False for the test's own clients and endpoints.
    pub(super) is_node: bool,
    is_killed: AtomicBool,
    opened: Mutex<Vec<Weak<dyn Close>>>,
}

/// A socket or a file.
pub(super) trait Close: Send + Sync + 'static {
    fn close(&self);
}

impl Host {
    pub(super) fn for_node() -> Arc<Self> {
        Arc::new(Self {
            is_node: true,
            ..Self::default()
        })
    }

    pub(super) fn open<T: Close>(&self, resource: T) -> Arc<T> {
        let resource = Arc::new(resource);
        lock(&self.opened).push(Arc::<T>::downgrade(&resource));
        resource
    }

    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Relaxed);
        let opened = std::mem::take(&mut *lock(&self.opened));
        for resource in opened.iter().filter_map(Weak::upgrade) {
            resource.close();
        }
    }

    pub(super) async fn stop_if_killed(&self) {
        if self.is_killed.load(Relaxed) {
            std::future::pending().await
        }
    }
}
