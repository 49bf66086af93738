//! Exchanges: streams for large messages between peers. They use a separate connection, so that a
//! large message never delays the frames of the long-lived peer link.
//!
//! An exchange is one stream in both directions. A message is cut into frames, each of which begins
//! with a byte that says whether more follow. Dropping either end ends the exchange, which the
//! other end notices.

use super::closable_stream::StreamHandle;
use crate::BoxFuture;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use proto::{PeerClient, codec::RawFrame};
use std::task::Poll;
use tokio::sync::mpsc;
use tonic::{Status, Streaming, transport::Channel};

/// The maximum number of exchanges (bidirectional streams for large messages) open on one peer
/// connection. Further ones wait.
pub(super) const OPEN_MAX: u32 = 1024;

/// The most bytes of a message in one frame. Other exchanges have their turn between frames.
const PIECE_MAX: usize = 32 << 10;

const MORE: u8 = 1;
const LAST: u8 = 0;

pub(super) type ReplyFrames = BoxStream<'static, Result<RawFrame, Status>>;

/// A dedicated connection to a peer for exchanges, which are bidirectional streams for large
/// messages. Dropping it ends them.
pub struct ExchangeConnection {
    client: PeerClient<Channel>,
    _handle: StreamHandle,
}

pub struct Exchange {
    outgoing: mpsc::Sender<RawFrame>,
    incoming: Streaming<RawFrame>,
}

impl ExchangeConnection {
    pub(super) fn new(client: PeerClient<Channel>, handle: StreamHandle) -> Self {
        Self {
            client,
            _handle: handle,
        }
    }

    /// Opens an exchange (a bidirectional message stream) with the peer, and sends the short
    /// message `first`. Returns `None` if the connection has ended.
    pub async fn open(&self, first: &[u8]) -> Option<Exchange> {
        let (outgoing, mut frames) = mpsc::channel(1);
        outgoing.try_send(piece(LAST, first)).ok()?;

        let incoming = self
            .client
            .clone()
            .exchange(stream::poll_fn(move |cx| frames.poll_recv(cx)))
            .await
            .ok()?
            .into_inner();
        Some(Exchange { outgoing, incoming })
    }
}

impl Exchange {
    /// Accepts an exchange that a peer has opened, and returns the frames that `converse` sends.
    /// `converse` runs while the frames are polled, and so ends with the stream.
    pub(super) fn accept(
        incoming: Streaming<RawFrame>,
        converse: impl FnOnce(Self) -> BoxFuture<'static, ()>,
    ) -> ReplyFrames {
        let (outgoing, mut frames) = mpsc::channel(1);
        let mut conversation = Some(converse(Self { outgoing, incoming }));
        let replies = stream::poll_fn(move |cx| {
            if conversation
                .as_mut()
                .is_some_and(|running| running.as_mut().poll(cx) == Poll::Ready(()))
            {
                conversation = None;
            }

            frames.poll_recv(cx)
        });

        replies.map(Ok).boxed()
    }

    /// Sends a message to the peer, split into frames. Returns `false` if the exchange has ended.
    pub async fn send(&mut self, mut message: &[u8]) -> bool {
        loop {
            let (now, later) = message.split_at(message.len().min(PIECE_MAX));
            if self
                .outgoing
                .send(piece(if later.is_empty() { LAST } else { MORE }, now))
                .await
                .is_err()
            {
                return false;
            }

            if later.is_empty() {
                return true;
            }
            message = later;
        }
    }

    /// Receives the peer's next message. Returns `None` if the exchange has ended, or if the
    /// message is longer than `bytes_max`.
    pub async fn receive(&mut self, bytes_max: usize) -> Option<Bytes> {
        let mut message = BytesMut::new();
        loop {
            let RawFrame(frame) = self.incoming.message().await.ok()??;
            let (mark, data) = frame
                .split_first()
                .filter(|(_, data)| message.len() + data.len() <= bytes_max)?;
            message.put_slice(data);
            if *mark == LAST {
                return Some(message.freeze());
            }
        }
    }

    /// Waits until the peer has closed this message stream, and so has read all that it wants of
    /// what was sent.
    pub async fn finish(self) {
        let Self {
            outgoing,
            mut incoming,
        } = self;
        drop(outgoing);
        while let Ok(Some(_)) = incoming.message().await {}
    }
}

fn piece(mark: u8, data: &[u8]) -> RawFrame {
    RawFrame([&[mark], data].concat().into())
}
