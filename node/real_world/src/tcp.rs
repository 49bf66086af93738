//! Opens TCP sockets and sets the socket options that shoal needs.
//!
//! TCP keepalive and, on Linux, `TCP_USER_TIMEOUT` end connections whose other side has vanished.

use crate::{InheritedSockets, descriptors, stream::RealStream};
use cluster::{BoxStream, Listener};
use std::{
    ffi::c_int,
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// How many connections the kernel keeps until they are accepted.
const BACKLOG: i32 = 4096;

/// The TCP keep-alive settings, which end an idle connection 30 s after its other end has vanished.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// The same for the caller of a tunnel, which may be a device on a battery. Load balancers and NATs
/// commonly forget a connection after four silent minutes.
pub(super) const TUNNEL_KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new()
    .with_time(Duration::from_secs(120))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);

/// How long data may stay unacknowledged before the connection is closed (`TCP_USER_TIMEOUT`).
/// Keep-alive does not cover this: the kernel would retransmit for a quarter of an hour. Time in
/// which the peer's receive window is full counts as well, so the timeout is lifted while much data
/// is sent: see `stream.rs`.
#[cfg(target_os = "linux")]
pub(super) const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);

/// The limit on unsent bytes in a socket's kernel buffer. By default the kernel buffers several
/// MiB, and reports the socket as writable only after a third of that is sent. A slow but steady
/// reader would then appear stalled for minutes.
pub(super) const UNSENT_MAX: u32 = 32 * 1024;

/// The flags of a write that waits in the socket for what follows: `MSG_MORE`, and `MSG_NOSIGNAL`
/// as in every write. Other systems send it at once.
pub(super) const MORE_FOLLOWS: c_int = if cfg!(target_os = "linux") {
    0x8000 | 0x4000
} else {
    0
};

pub(super) fn new_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// Opens a TCP connection with socket options that soon detect a dead peer.
pub(super) async fn connect_tcp(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpStream> {
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;

    // A firewall in between may drop an idle connection. Keep-alive detects that.
    let socket = socket2::SockRef::from(&stream);
    socket.set_tcp_keepalive(&KEEPALIVE)?;

    // If the kernel refuses the option, a dead connection is only detected later.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
    limit_unsent(&socket, UNSENT_MAX);
    Ok(stream)
}

/// A socket filter that drops segments with SYN and without ACK: the flags are byte 13 of a TCP
/// header (RFC 9293, section 3.1).
#[cfg(target_os = "linux")]
const NO_SYN: [socket2::SockFilter; 5] = {
    use socket2::SockFilter;
    const LOAD_BYTE: u16 = 0x30;
    const JUMP_IF_SET: u16 = 0x45;
    const RETURN: u16 = 0x06;

    [
        SockFilter::new(LOAD_BYTE, 0, 0, 13),
        SockFilter::new(JUMP_IF_SET, 2, 0, 0x10),
        SockFilter::new(JUMP_IF_SET, 0, 1, 0x02),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
    ]
};

/// Limits a socket's unsent bytes in the kernel, with Linux's `TCP_NOTSENT_LOWAT`. Failing to set
/// the option is ignored: the only effect is that slow readers seem to stall.
#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "only Linux has the option")
)]
pub(super) fn limit_unsent(socket: &socket2::Socket, bytes: u32) {
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(bytes);
}

pub(super) struct RealListener {
    listener: TcpListener,
    address: SocketAddr,
    /// Whether the socket outlives the process.
    is_inherited: bool,
    reserve: ReserveAccess,
}

/// How a listener treats the reserved file descriptors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReserveAccess {
    /// The listener may use the lower half of the reserve.
    Half,
    Allowed,
    /// The listener has never come near them, and saves the system calls of a check.
    Unchecked,
    /// The listener checks before it accepts, so that connections wait instead of being closed.
    Checked,
}

impl RealListener {
    pub(super) fn open(address: SocketAddr, inherited: &InheritedSockets) -> io::Result<Self> {
        let given = inherited.duplicate(address).transpose()?;
        let is_inherited = given.is_some();
        let socket = given.map_or_else(|| bind(address), Ok)?;
        socket.set_nonblocking(true)?;

        // Accepted sockets take it over.
        limit_unsent(&socket, UNSENT_MAX);
        let listener = TcpListener::from_std(socket.into())?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            is_inherited,
            reserve: ReserveAccess::Unchecked,
        })
    }
}

fn bind(address: SocketAddr) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        None,
    )?;

    if address.is_ipv6() {
        // `[::]` is IPv6 only. For both, the configuration lists `0.0.0.0`, too, and the start
        // reports both.
        socket.set_only_v6(true)?;
    }

    // Without this a restart would fail while old connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;

    Ok(socket)
}

impl Listener for RealListener {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        match self.reserve {
            ReserveAccess::Checked => descriptors::require_unreserved(&self.listener)?,
            ReserveAccess::Half => descriptors::require_half_of_reserve(&self.listener)?,
            ReserveAccess::Unchecked | ReserveAccess::Allowed => {}
        }

        let (mut stream, peer) = std::task::ready!(self.listener.poll_accept(cx))?;
        match self.reserve {
            // Another thread may have taken the last descriptor since the check.
            ReserveAccess::Checked => stream = descriptors::outside_reserve(stream)?,
            ReserveAccess::Unchecked if descriptors::is_beyond_half(&stream) => {
                self.reserve = ReserveAccess::Checked;
            }
            ReserveAccess::Unchecked | ReserveAccess::Half | ReserveAccess::Allowed => {}
        }

        // On Linux, it has the option from `bind`.
        if self.is_inherited || !cfg!(target_os = "linux") {
            stream.set_nodelay(true)?;
        }
        Poll::Ready(Ok((Box::new(RealStream::accepted(stream)), peer)))
    }

    fn use_reserved_descriptors(&mut self) {
        self.reserve = ReserveAccess::Allowed;
    }

    fn use_half_of_reserved_descriptors(&mut self) {
        self.reserve = ReserveAccess::Half;
    }

    /// Makes Linux drop the SYN of new connections. The caller sends it again after a second, and
    /// may then reach another listener at this address.
    #[cfg(target_os = "linux")]
    fn stop_listening(&self) {
        // The filter would stay on an inherited socket, whose connections wait for the next
        // process.
        if !self.is_inherited {
            // Without the filter, connections that arrive while the socket is closed are reset.
            let _ = socket2::SockRef::from(&self.listener).attach_filter(&NO_SYN);
        }
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::{super::RealWorld, *};
    use cluster::World as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    async fn connect_to(listener: &TcpListener) -> TcpStream {
        let address = listener.local_addr().expect("an address");
        let socket = new_socket(address).expect("a descriptor");
        connect_tcp(socket, address).await.expect("a listener")
    }

    #[tokio::test]
    async fn a_listener_that_stops_accepts_open_connections_and_no_new_ones() {
        let world = RealWorld::new();
        let mut listener = world
            .listen(SocketAddr::from(([127, 0, 0, 1], 0)))
            .await
            .expect("a port");
        let address = listener.address();
        let early = world.connect(address).await.expect("a listener");
        listener.stop_listening();

        let late = tokio::time::timeout(Duration::from_millis(100), world.connect(address)).await;
        assert!(
            late.is_err(),
            "a refused connection would not be tried again"
        );

        let (arrived, _) = std::future::poll_fn(|cx| listener.poll_accept(cx))
            .await
            .expect("the early one");
        drop((early, arrived));
    }

    #[tokio::test]
    async fn a_connection_has_a_time_limit_for_unacknowledged_data() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = connect_to(&listener).await;
        let socket = socket2::SockRef::from(&stream);
        assert_eq!(
            socket.tcp_user_timeout().expect("an option that Linux has"),
            Some(UNACKNOWLEDGED_MAX)
        );
        assert!(socket.keepalive().expect("an option"));
    }

    #[tokio::test]
    async fn that_limit_does_not_hold_while_a_large_upload_waits_for_its_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = connect_to(&listener).await;
        let same = socket2::SockRef::from(&stream)
            .try_clone()
            .expect("a descriptor");
        let limit = || same.tcp_user_timeout().expect("an option that Linux has");

        let (mut stream, (mut endpoint, _)) = (
            RealStream::connected(stream),
            listener.accept().await.expect("a connection"),
        );
        stream
            .write_all(&[0; 40_000])
            .await
            .expect("the kernel has room");
        assert_eq!(limit(), None);

        endpoint
            .write_all(b"answer")
            .await
            .expect("the kernel has room");

        stream.read_exact(&mut [0; 6]).await.expect("the answer");
        stream
            .write_all(b"next request")
            .await
            .expect("the kernel has room");
        assert_eq!(limit(), Some(UNACKNOWLEDGED_MAX));
    }
}
