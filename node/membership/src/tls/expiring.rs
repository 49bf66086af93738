//! A connection that ends when the certificate of the other side expires or is locked out.
//!
//! It reads the clock at each read and write, which peers do several times a second. A peer that
//! has renewed its certificate is linked again with the new one; the others are refused.

use super::PeerAuthError;
use ::cluster::{
    BoxStream, World,
    keyring::{LockOuts, PeerCertificate},
};
use arc_swap::ArcSwap;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct ExpiringStream {
    pub(super) stream: BoxStream,
    pub(super) world: Arc<dyn World>,
    pub(super) expires: SystemTime,
    pub(super) peer: PeerCertificate,
    pub(super) lock_outs: Arc<ArcSwap<LockOuts>>,
}

impl ExpiringStream {
    fn check_expiry(&mut self) -> io::Result<Pin<&mut BoxStream>> {
        if self.world.wall_time() > self.expires {
            return Err(PeerAuthError::Expired.into());
        }
        if !self.lock_outs.load().admits(&self.peer) {
            return Err(PeerAuthError::LockedOut.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for ExpiringStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_expiry()?.poll_read(cx, into)
    }
}

impl AsyncWrite for ExpiringStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_expiry()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_expiry()?.poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
