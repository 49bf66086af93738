//! The environment of a simulated node: turmoil's network, simulated time, random numbers from the
//! seed, and a disk in memory.
//!
//! Everything that a node does to its environment is traced: bytes with their hash, connections,
//! DNS queries and files.
//! If two runs differ inside the node, the traces therefore differ as soon as the difference has an
//! effect.

mod disk;
mod pacing;
mod stream;

use crate::{rng::SeededRng, shim, trace::Trace};
use cluster::{
    BoxFuture, BoxStream, Disk, Listener, World,
    dns::{DnsNotFound, DnsQuery, DnsRecord, DnsRecordType, DnsResponse},
    lock,
    log::NodeLog,
};
use config::ConfigSource;
use disk::MemoryDisk;
pub(crate) use disk::{DiskFault, DiskFiles};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant, SystemTime},
};
use stream::SimStream;
pub(crate) use stream::TLS_PORT;
use tokio::time::sleep;
use turmoil::net::{TcpListener, TcpStream};

/// Host names with their addresses.
pub(crate) type HostNames = BTreeMap<String, Vec<IpAddr>>;

/// Time to live of DNS records.
const NAME_TTL: Duration = Duration::from_secs(10);

/// The environment of one host. Clones are the same host: disk, random numbers and counters outlive
/// a restart.
#[derive(Clone)]
pub(crate) struct SimWorld(Arc<HostState>);

struct HostState {
    host: &'static str,
    trace: Trace,
    names: Mutex<HostNames>,
    rng: Mutex<SeededRng>,
    disk: Arc<MemoryDisk>,
    /// The hosts that this one knows under loopback addresses, like processes on one machine. Nodes
    /// accept links without certificates only on loopback.
    neighbours: BTreeMap<IpAddr, IpAddr>,
    /// Configured addresses, and the simulated addresses that replace them.
    replacements: BTreeMap<SocketAddr, SocketAddr>,
    /// Microseconds by which the wall clock is ahead of the simulation.
    ahead: AtomicI64,
    /// Most bytes that a connection accepts in one write.
    write_max: usize,
    /// The hosts that do not answer this one's attempts to connect.
    blocked: Mutex<BTreeSet<IpAddr>>,
    /// The bytes per second that each connection carries to a host. Hosts that are not listed have
    /// no limit.
    bandwidths: Mutex<BTreeMap<IpAddr, u32>>,
    connections: AtomicU64,
    open: AtomicUsize,
    /// Open connections that this host has made, by their number: the address that it dialed, and
    /// when.
    dialed: Mutex<BTreeMap<u64, (SocketAddr, Duration)>>,
    listening: AtomicUsize,
    log: NodeLog,
}

impl SimWorld {
    pub(crate) fn new(
        host: &'static str,
        seed: u64,
        write_max: usize,
        names: HostNames,
        trace: Trace,
    ) -> Self {
        Self(Arc::new(HostState {
            host,
            names: Mutex::new(names),
            rng: Mutex::new(SeededRng::named(seed, host)),
            disk: Arc::new(MemoryDisk::new(host, trace.clone())),
            trace,
            write_max,
            neighbours: BTreeMap::new(),
            replacements: BTreeMap::new(),
            ahead: AtomicI64::new(0),
            blocked: Mutex::default(),
            bandwidths: Mutex::default(),
            connections: AtomicU64::new(0),
            open: AtomicUsize::new(0),
            dialed: Mutex::default(),
            listening: AtomicUsize::new(0),
            log: telemetry::log::to_standard_error_without_thread(),
        }))
    }

    /// Sets the loopback addresses of other hosts. Must be called before the first clone.
    pub(crate) fn with_neighbours(mut self, neighbours: BTreeMap<IpAddr, IpAddr>) -> Self {
        Arc::get_mut(&mut self.0)
            .expect("a new world has no clones")
            .neighbours = neighbours;
        self
    }

    /// Sets replacements for configured addresses. Must be called before the first clone.
    pub(crate) fn with_replacements(
        mut self,
        replacements: BTreeMap<SocketAddr, SocketAddr>,
    ) -> Self {
        Arc::get_mut(&mut self.0)
            .expect("a new world has no clones")
            .replacements = replacements;
        self
    }

    /// Begins or ends a fault of the disk.
    pub(crate) fn set_disk_fault(&self, fault: DiskFault, begins: bool) {
        self.0.disk.set(fault, begins);
    }

    /// From now on, reading this file crashes the process: nothing that it writes afterwards
    /// reaches the disk or the network.
    pub(crate) fn crash_on_read(&self, path: &Path) {
        self.0.disk.crash_on_read(path);
    }

    /// Whether the process has read the file given to `crash_on_read`, and has to be killed.
    pub(crate) fn has_crashed(&self) -> bool {
        self.0.disk.has_crashed()
    }

    /// A copy of the disk. After a power cut, a random part of the unsynced writes is missing.
    pub(crate) fn surviving_files(&self, power: Option<&mut SeededRng>) -> DiskFiles {
        self.0.disk.surviving_files(power)
    }

    /// Replaces the content of the disk.
    pub(crate) fn restore_disk(&self, left: DiskFiles) {
        self.0.disk.restore(left);
    }

    /// Changes a file behind the back of a process that has it open.
    pub(crate) fn overwrite(&self, path: &Path, content: &[u8]) {
        self.0.disk.overwrite(path, content);
    }

    /// Replaces all host names.
    pub(crate) fn rename(&self, names: HostNames) {
        *lock(&self.0.names) = names;
    }

    /// Drops this host's attempts to connect to these hosts, as a firewall does. Open connections
    /// and the other direction still work.
    pub(crate) fn set_blocked(&self, hosts: BTreeSet<IpAddr>) {
        *lock(&self.0.blocked) = hosts;
    }

    /// Limits what each connection carries from this host to another one, in bytes per second.
    pub(crate) fn set_bandwidth(&self, to: IpAddr, bandwidth: u32) {
        lock(&self.0.bandwidths).insert(to, bandwidth);
    }

    /// Sets the error of the wall clock.
    pub(crate) fn set_clock(&self, ahead_micros: i64) {
        self.0.ahead.store(ahead_micros, Relaxed);
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.0.open.load(Relaxed)
    }

    /// Number of connections that this host has made to an address, and that have been open for
    /// this long.
    pub(crate) fn dialed(&self, address: SocketAddr, age_min: Duration) -> usize {
        self.0
            .dialed()
            .values()
            .filter(|(to, opened)| *to == address && *opened + age_min <= shim::elapsed())
            .count()
    }

    pub(crate) fn open_listeners(&self) -> usize {
        self.0.listening.load(Relaxed)
    }
}

impl HostState {
    fn trace(&self, event: impl Display) {
        self.trace.line(self.host, event);
    }

    fn dialed(&self) -> MutexGuard<'_, BTreeMap<u64, (SocketAddr, Duration)>> {
        lock(&self.dialed)
    }

    fn wrap_stream(
        self: &Arc<Self>,
        stream: TcpStream,
        dialed: Option<SocketAddr>,
        event: impl Display,
    ) -> BoxStream {
        let number = self.connections.fetch_add(1, Relaxed);
        self.open.fetch_add(1, Relaxed);
        self.trace(format_args!("#{number} {event}"));
        if let Some(address) = dialed {
            self.dialed().insert(number, (address, shim::elapsed()));
        }
        Box::new(SimStream::new(stream, number, Arc::clone(self)))
    }

    fn lookup(&self, question: &DnsQuery) -> DnsResponse {
        let name = question.name.strip_suffix('.').unwrap_or(&question.name);
        let names = lock(&self.names);
        let Some(addresses) = names.get(name) else {
            return DnsResponse::NotFound(DnsNotFound::NoName);
        };

        let asked = |ip: &&IpAddr| match question.kind {
            DnsRecordType::A => ip.is_ipv4(),
            DnsRecordType::Aaaa => ip.is_ipv6(),
            DnsRecordType::Srv => false,
        };

        let records: Vec<_> = addresses
            .iter()
            .filter(asked)
            .copied()
            .map(DnsRecord::Address)
            .collect();

        if records.is_empty() {
            DnsResponse::NotFound(DnsNotFound::NoRecord)
        } else {
            DnsResponse::Records {
                records,
                ttl: NAME_TTL,
            }
        }
    }
}

impl World for SimWorld {
    #[expect(
        clippy::disallowed_methods,
        reason = "the simulated world uses tokio's clock, which the simulation advances"
    )]
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn wall_time(&self) -> SystemTime {
        let wall = SystemTime::UNIX_EPOCH + shim::wall();
        let ahead = self.0.ahead.load(Relaxed);
        let by = Duration::from_micros(ahead.unsigned_abs());
        if ahead < 0 { wall - by } else { wall + by }
    }

    fn random_u64(&self) -> u64 {
        lock(&self.0.rng).draw()
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let host_state = &self.0;
            let neighbour = host_state.neighbours.contains_key(&address.ip());
            let bound = if neighbour {
                SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port())
            } else {
                address
            };

            let listener = Arc::new(TcpListener::bind(bound).await?);
            let address = if neighbour {
                address
            } else {
                listener.local_addr()?
            };

            self.0.trace(format_args!("listens on {address}"));
            self.0.listening.fetch_add(1, Relaxed);
            let accepting = Box::pin(accept(Arc::clone(&listener)));
            Ok(Box::new(SimListener {
                listener,
                accepting,
                address,
                host_state: Arc::clone(&self.0),
            }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            self.0.trace(format_args!("connects to {address}"));
            let host = self
                .0
                .neighbours
                .get(&address.ip())
                .copied()
                .unwrap_or(address.ip());

            let behind = self
                .0
                .replacements
                .get(&address)
                .copied()
                .unwrap_or(SocketAddr::new(host, address.port()));

            match connect(behind, &self.0.blocked).await {
                Ok(stream) => Ok(self.0.wrap_stream(
                    stream,
                    Some(address),
                    format_args!("connected to {address}"),
                )),
                Err(error) => {
                    self.0.trace(format_args!(
                        "cannot connect to {address}: {}",
                        error.kind()
                    ));
                    Err(error)
                }
            }
        })
    }

    /// Connects to a simulated Unix socket. Its file name is the TCP address that replaces it, as
    /// in `/srv/shop/192.168.0.1:9000`.
    fn connect_socket<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<BoxStream>> {
        let address = path
            .file_name()
            .and_then(|name| name.to_str()?.parse().ok());
        Box::pin(async move { self.connect(address.ok_or(io::ErrorKind::NotFound)?).await })
    }

    fn lookup<'a>(
        &'a self,
        _: &'a [SocketAddr],
        question: &'a DnsQuery,
    ) -> BoxFuture<'a, DnsResponse> {
        Box::pin(async move {
            let answer = self.0.lookup(question);
            self.0.trace(format_args!(
                "asks for {:?} of {}: {answer:?}",
                question.kind, question.name
            ));
            answer
        })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(delay) = self.0.disk.delay() {
                sleep(delay).await;
            }
            work();
        })
    }

    fn log(&self) -> &NodeLog {
        &self.0.log
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.0.disk) as Arc<dyn Disk>
    }
}

/// Reads configurations from the simulated disk, without environment variables.
impl ConfigSource for SimWorld {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.disk.read(path)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.0.disk.real_path(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.disk.list(folder)
    }

    fn env(&self, _name: &str) -> Option<String> {
        None
    }
}

/// Retries of Linux for a lost SYN (`tcp_syn_retries`), and the first delay, which doubles each
/// time.
const SYN_RETRIES: u32 = 6;
const SYN_AGAIN: Duration = Duration::from_secs(1);

/// Retries while the path is cut, like TCP. turmoil refuses a connection at once in that case,
/// where a real caller would get no answer. A refusal that took no time cannot have come from the
/// other host.
async fn connect(address: SocketAddr, blocked: &Mutex<BTreeSet<IpAddr>>) -> io::Result<TcpStream> {
    let mut again = SYN_AGAIN;
    for _ in 0..=SYN_RETRIES {
        let asked = shim::elapsed();
        let is_blocked = lock(blocked).contains(&address.ip());
        let attempt = if is_blocked {
            Err(io::ErrorKind::ConnectionRefused.into())
        } else {
            TcpStream::connect(address).await
        };

        match attempt {
            Err(error)
                if error.kind() == io::ErrorKind::ConnectionRefused && shim::elapsed() == asked =>
            {
                sleep(again).await
            }
            answered => return answered,
        }

        again *= 2;
    }

    Err(io::ErrorKind::TimedOut.into())
}

type Accepting = Pin<Box<dyn Future<Output = io::Result<(TcpStream, SocketAddr)>> + Send + Sync>>;

async fn accept(listener: Arc<TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    listener.accept().await
}

struct SimListener {
    listener: Arc<TcpListener>,
    /// The pending accept, because turmoil has no poll function for it.
    accepting: Accepting,
    address: SocketAddr,
    host_state: Arc<HostState>,
}

impl Listener for SimListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        let accepted = ready!(self.accepting.as_mut().poll(cx));
        self.accepting = Box::pin(accept(Arc::clone(&self.listener)));
        let (stream, caller) = accepted?;
        Poll::Ready(Ok((
            self.host_state
                .wrap_stream(stream, None, format_args!("accepted from {caller}")),
            caller,
        )))
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.host_state.listening.fetch_sub(1, Relaxed);
        self.host_state
            .trace(format_args!("no longer listens on {}", self.address));
    }
}
