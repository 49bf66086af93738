//! A connection that ends when the certificate of the other side expires.
//!
//! It reads the clock at each read and write, which peers do several times a second. A peer that has renewed its certificate is linked
//! again with the new one; the others are refused.

use super::PeerAuthError;
use ::cluster::{BoxStream, World};
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct ExpiringStream {
    stream: BoxStream,
    world: Arc<dyn World>,
    expires: SystemTime,
}

impl ExpiringStream {
    pub(super) fn new(stream: BoxStream, world: Arc<dyn World>, expires: SystemTime) -> Self {
        Self { stream, world, expires }
    }

    fn check_expiry(&mut self) -> io::Result<Pin<&mut BoxStream>> {
        if self.world.wall_time() > self.expires {
            return Err(PeerAuthError::Expired.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for ExpiringStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_expiry()?.poll_read(cx, into)
    }
}

impl AsyncWrite for ExpiringStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_expiry()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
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
