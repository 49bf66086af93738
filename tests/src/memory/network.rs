//! The loopback network of one test: its ports, its listeners, and the time that traffic takes.

use super::{
    host::{Close, Host},
    pipe::Pipe,
};
use crate::clock;
use cluster::{BoxStream, Listener, lock};
use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The ports that the network chooses, as Linux does by default.
const PORT_FIRST: u16 = 32_768;
const PORT_COUNT: u16 = 28_232;

/// When a SYN that got no answer is sent again.
const SYN_INTERVAL: Duration = Duration::from_secs(1);

/// How many writes of a test take no time, after each jump of the clock. Each further one takes a
/// millisecond.
const FREE_WRITES: usize = 1_000;

/// A large write counts as one more for each so many bytes.
const WRITE_BYTES: usize = 16 * 1024;

thread_local! {
    /// Each test has its own thread.
    static NETWORK: Option<Network> = clock::is_paused().then(Network::default);
}

#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    ports: Vec<Weak<Port>>,
    ports_chosen: u16,
    /// The test's writes since the clock last jumped, and the time after the latest of them.
    writes: usize,
    written_at: Option<Instant>,
}

pub(crate) struct MemoryListener(Arc<Port>);

struct Port {
    address: SocketAddr,
    host: Arc<Host>,
    backlog: Mutex<Backlog>,
}

#[derive(Default)]
struct Backlog {
    connections: VecDeque<(Pipe, SocketAddr)>,
    acceptor: Option<Waker>,
    drops_syn: bool,
    is_closed: bool,
}

impl Network {
    /// Returns `None` if the current test runs on real sockets.
    pub(crate) fn for_test() -> Option<Self> {
        NETWORK.with(Clone::clone)
    }

    /// Replaces port 0 by one that the network has not chosen before.
    pub(crate) fn with_port(&self, mut address: SocketAddr) -> SocketAddr {
        if address.port() == 0 {
            let mut state = lock(&self.0);
            state.ports_chosen = (state.ports_chosen + 1) % PORT_COUNT;
            address.set_port(PORT_FIRST + state.ports_chosen);
        }
        address
    }

    pub(crate) fn listen(
        &self,
        host: &Arc<Host>,
        address: SocketAddr,
    ) -> io::Result<MemoryListener> {
        if !address.ip().is_loopback() && !address.ip().is_unspecified() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }

        let address = self.with_port(address);
        if self.port_at(address).is_some() {
            return Err(io::ErrorKind::AddrInUse.into());
        }

        let port = host.open(Port {
            address,
            host: host.clone(),
            backlog: Mutex::default(),
        });
        lock(&self.0).ports.push(Arc::downgrade(&port));

        Ok(MemoryListener(port))
    }

    pub(crate) async fn connect(&self, host: &Host, address: SocketAddr) -> io::Result<Pipe> {
        while self
            .port_at(address)
            .is_some_and(|port| lock(&port.backlog).drops_syn)
        {
            sleep(SYN_INTERVAL).await;
        }

        host.stop_if_killed().await;
        let Some(port) = self.port_at(address) else {
            // Otherwise a loop that tries again at once would never reach its timeout.
            clock::begin_step();
            return Err(io::ErrorKind::ConnectionRefused.into());
        };

        let ip = if address.is_ipv4() {
            IpAddr::from(Ipv4Addr::LOCALHOST)
        } else {
            address.ip()
        };

        let from = self.with_port(SocketAddr::new(ip, 0));
        let (near, far) = Pipe::pair((host, from), (&port.host, address));
        let mut backlog = lock(&port.backlog);
        backlog.connections.push_back((far, from));
        if let Some(acceptor) = backlog.acceptor.take() {
            acceptor.wake();
        }

        Ok(near)
    }

    /// The host that listens at this address.
    pub(crate) fn host_at(&self, address: SocketAddr) -> Option<Arc<Host>> {
        self.port_at(address).map(|port| port.host.clone())
    }

    fn port_at(&self, address: SocketAddr) -> Option<Arc<Port>> {
        let overlaps = |bound: SocketAddr| {
            let is_wildcard = bound.ip().is_unspecified() || address.ip().is_unspecified();
            bound == address
                || (is_wildcard
                    && bound.port() == address.port()
                    && bound.is_ipv4() == address.is_ipv4())
        };

        lock(&self.0)
            .ports
            .iter()
            .filter_map(Weak::upgrade)
            .find(|port| overlaps(port.address) && !lock(&port.backlog).is_closed)
    }

    /// Lets time pass for a write of the test's own clients and endpoints. A paused clock jumps
    /// only when all tasks wait, so traffic that never pauses would otherwise keep every timer from
    /// firing.
    pub(crate) fn count_write(&self, bytes: usize) {
        let mut state = lock(&self.0);
        if state.written_at != Some(Instant::now()) {
            state.writes = 0;
        }

        let writes = 1 + bytes / WRITE_BYTES;
        state.writes += writes;
        if state.writes > FREE_WRITES {
            clock::spend(Duration::from_millis(writes as u64));
        }
        state.written_at = Some(Instant::now());
    }
}

impl Close for Port {
    fn close(&self) {
        *lock(&self.backlog) = Backlog {
            is_closed: true,
            ..Backlog::default()
        };
    }
}

impl MemoryListener {
    pub(crate) fn poll_pipe(&self, cx: &Context<'_>) -> Poll<(Pipe, SocketAddr)> {
        let mut backlog = lock(&self.0.backlog);
        backlog.acceptor = Some(cx.waker().clone());
        backlog
            .connections
            .pop_front()
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl Listener for MemoryListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        self.poll_pipe(cx)
            .map(|(pipe, from)| Ok((Box::new(pipe) as BoxStream, from)))
    }

    fn stop_listening(&self) {
        lock(&self.0.backlog).drops_syn = true;
    }

    fn address(&self) -> SocketAddr {
        self.0.address
    }
}
