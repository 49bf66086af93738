//! The layers that a connection may have above its socket: TLS, and bytes that were read ahead.

use cluster::BoxStream;
use std::{
    any::Any,
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::{client, server};

/// Returns the stream below all layers.
pub fn transport(stream: &mut BoxStream) -> &mut BoxStream {
    let layer: &dyn Any = &**stream;
    let is_layer = layer.is::<PrefixedStream>()
        || layer.is::<server::TlsStream<BoxStream>>()
        || layer.is::<client::TlsStream<BoxStream>>();
    if !is_layer {
        return stream;
    }

    let layer: &mut dyn Any = &mut **stream;
    let below = if layer.is::<PrefixedStream>() {
        layer
            .downcast_mut()
            .map(|it: &mut PrefixedStream| &mut it.io)
    } else if layer.is::<server::TlsStream<BoxStream>>() {
        layer
            .downcast_mut()
            .map(|it: &mut server::TlsStream<BoxStream>| it.get_mut().0)
    } else {
        layer
            .downcast_mut()
            .map(|it: &mut client::TlsStream<BoxStream>| it.get_mut().0)
    };
    transport(below.expect("it is one of these"))
}

/// A stream that first returns bytes which were already read from it.
pub struct PrefixedStream {
    head: Vec<u8>,
    read: usize,
    io: BoxStream,
}

impl PrefixedStream {
    pub fn new(head: Vec<u8>, io: BoxStream) -> Self {
        Self { head, read: 0, io }
    }
}

impl AsyncRead for PrefixedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let left = &this.head[this.read..];
        if left.is_empty() {
            return Pin::new(&mut this.io).poll_read(cx, buf);
        }

        let taken = left.len().min(buf.remaining());
        buf.put_slice(&left[..taken]);
        this.read += taken;
        if this.read == this.head.len() {
            (this.head, this.read) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PrefixedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }
}
