//! The socket at which this node accepts peers.

use cluster::{Listener, lock};
use std::{net::SocketAddr, sync::Mutex};

pub(super) struct PeerPort {
    address: SocketAddr,
    /// It is bound at the start, and kept here until the background task `door` takes it.
    listener: Mutex<Option<Box<dyn Listener>>>,
}

impl PeerPort {
    pub(super) fn new(listener: Box<dyn Listener>) -> Self {
        Self {
            address: listener.address(),
            listener: Mutex::new(Some(listener)),
        }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns `None` to a task that was restarted, which has to bind the address again.
    pub(super) fn take_listener(&self) -> Option<Box<dyn Listener>> {
        lock(&self.listener).take()
    }
}
