//! Wraps a Redis connection, and fails it if the server sends more data than the commands sent so
//! far can account for. The Redis client library would otherwise buffer all of that data in memory.

use super::RedisPurpose;
use cluster::BoxStream;
use std::{
    io::{Error, Result},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How many bytes Redis may send on a new connection before shoal has written a command. More make
/// the connection fail.
const SPARE: usize = 4 << 10;

/// The limit on the reply bytes that Redis may have outstanding on the connection for rate limits.
const ALLOWANCE_MAX: usize = 4 << 20;

/// How many bytes Redis may send after any command on a connection for queues or cached responses:
/// twice the largest `body_max`.
const RESPONSES_ALLOWANCE: usize = 128 << 20;

pub(super) struct BoundedStream {
    purpose: RedisPurpose,
    stream: BoxStream,
    pub(super) allowance: ReplyAllowance,
}

/// How many more bytes Redis may send. On the connection for rate limits, each byte that is written
/// allows one more, because a reply is shorter than its command.
#[derive(Clone)]
pub(super) struct ReplyAllowance(Arc<AtomicUsize>);

impl ReplyAllowance {
    /// Makes room for a reply that is longer than its command, such as the nodes of a cluster.
    pub(super) fn expect_long_reply(&self) {
        self.0.fetch_max(ALLOWANCE_MAX, Relaxed);
    }
}

impl BoundedStream {
    pub(super) fn new(stream: BoxStream, purpose: RedisPurpose) -> Self {
        Self {
            purpose,
            stream,
            allowance: ReplyAllowance(Arc::new(SPARE.into())),
        }
    }
}

impl AsyncRead for BoundedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;

        let left = self
            .allowance
            .0
            .load(Relaxed)
            .checked_sub(buf.filled().len() - before);
        self.allowance.0.store(
            left.ok_or_else(|| Error::other("the server's replies exceed the expected size"))?,
            Relaxed,
        );

        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BoundedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        let allowance = match self.purpose {
            RedisPurpose::Limits => (self.allowance.0.load(Relaxed) + written).min(ALLOWANCE_MAX),
            RedisPurpose::Responses | RedisPurpose::Queues => RESPONSES_ALLOWANCE,
        };
        self.allowance.0.store(allowance, Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_reply_may_be_as_long_as_its_command_and_a_little_more() {
        let (mut store, node) = tokio::io::duplex(1 << 20);
        let mut node = BoundedStream::new(Box::new(node), RedisPurpose::Limits);
        let mut received = vec![0; 3 * SPARE];
        node.write_all(&[0; SPARE]).await.expect("there is room");
        store
            .write_all(&[0; 3 * SPARE])
            .await
            .expect("there is room");

        node.read_exact(&mut received[..2 * SPARE])
            .await
            .expect("so much was asked for");
        node.read_exact(&mut received[..1])
            .await
            .expect_err("and no more");
    }
}
