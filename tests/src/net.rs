//! The sockets of a test's clients and endpoints: [in memory](crate::memory) if its clock is
//! paused, and tokio's otherwise.

use crate::memory::{
    Host,
    network::{MemoryListener, Network},
    pipe::Pipe,
};
use cluster::{BoxStream, Listener as _};
use std::{
    future::poll_fn,
    io,
    net::{SocketAddr, ToSocketAddrs},
    pin::Pin,
    sync::{Arc, Once},
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpSocket,
};

const NARROW_BUFFER: u32 = 4 * 1024;

pub struct TcpStream {
    stream: BoxStream,
    local: SocketAddr,
}

pub struct TcpListener(Listening);

enum Listening {
    Real(tokio::net::TcpListener),
    InMemory(MemoryListener),
}

impl TcpStream {
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        Self::connect_with(address, |_| Ok(()), |_| {}).await
    }

    /// Connects with a small receive buffer, so that a sender soon blocks when nothing is read.
    pub(crate) async fn connect_narrow(address: SocketAddr) -> io::Result<Self> {
        Self::connect_with(
            address,
            |socket| socket.set_recv_buffer_size(NARROW_BUFFER),
            |pipe| pipe.set_receive_buffer(NARROW_BUFFER as usize),
        )
        .await
    }

    /// Connects so that dropping the stream resets the connection.
    pub(crate) async fn connect_abrupt(address: SocketAddr) -> io::Result<Self> {
        Self::connect_with(address, TcpSocket::set_zero_linger, Pipe::reset_at_close).await
    }

    async fn connect_with(
        address: SocketAddr,
        set_up_socket: fn(&TcpSocket) -> io::Result<()>,
        set_up_pipe: fn(&Pipe),
    ) -> io::Result<Self> {
        if let Some(network) = Network::for_test() {
            crate::clock::begin_step();
            let pipe = network.connect(&Host::default(), address).await?;
            set_up_pipe(&pipe);
            return Ok(Self::from_pipe(pipe));
        }

        let socket = socket_for(address)?;
        set_up_socket(&socket)?;
        Self::from_socket(socket.connect(address).await?)
    }

    fn from_pipe(pipe: Pipe) -> Self {
        Self {
            local: pipe.local,
            stream: Box::new(pipe),
        }
    }

    fn from_socket(stream: tokio::net::TcpStream) -> io::Result<Self> {
        // Some systems refuse this for a connection that has been reset already.
        let _ = stream.set_nodelay(true);
        Ok(Self {
            local: stream.local_addr()?,
            stream: Box::new(stream),
        })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, pieces))?;
        if let Some(network) = Network::for_test() {
            network.count_write(written);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl TcpListener {
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::at(
            address
                .to_socket_addrs()?
                .next()
                .ok_or(io::ErrorKind::InvalidInput)?,
        )
    }

    pub(crate) fn at(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(match Network::for_test() {
            Some(network) => Listening::InMemory(network.listen(&Arc::default(), address)?),
            // A short backlog silently loses connections.
            None => Listening::Real(bound_socket(address)?.listen(4096)?),
        }))
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.0 {
            Listening::Real(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((TcpStream::from_socket(stream)?, from))
            }
            Listening::InMemory(listener) => {
                let (pipe, from) = poll_fn(|cx| listener.poll_pipe(cx)).await;
                Ok((TcpStream::from_pipe(pipe), from))
            }
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Listening::Real(listener) => listener.local_addr(),
            Listening::InMemory(listener) => Ok(listener.address()),
        }
    }

    /// Returns the kernel's socket, which another process can inherit. A listener in memory has
    /// none.
    pub fn into_std(self) -> io::Result<std::net::TcpListener> {
        match self.0 {
            Listening::Real(listener) => listener.into_std(),
            Listening::InMemory(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// A real socket that is bound and does not listen yet.
pub(crate) fn bound_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = socket_for(address)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    // The tests that run side by side share one process, and need more files together than the
    // usual 1,024.
    static RAISED: Once = Once::new();

    RAISED.call_once(|| _ = rlimit::increase_nofile_limit(u64::MAX));
    if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }
}
