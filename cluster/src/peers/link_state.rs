//! The state shared by the sending and receiving halves of a peer link, and the link's stream of
//! outgoing frames.

use super::{
    PeersInner,
    counters::PeerCounters,
    link_clock::LinkClock,
    outbox::{NextFrame, Outbox, PutResult},
};
use crate::lock;
use futures_util::Stream;
use proto::{Refusal, codec::RawFrame, frame::Frame};
use std::{
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// The state that both directions of a link share, from before the peer is identified.
pub(super) struct LinkState {
    outbox_state: Mutex<OutboxState>,
    clock: Mutex<LinkClock>,
    pub(super) received: LinkTraffic,
    pub(super) sent: LinkTraffic,
}

impl LinkState {
    pub(super) fn new(now: Instant) -> Arc<Self> {
        let outbox_state = OutboxState {
            outbox: Outbox::default(),
            waker: None,
            moved: now,
        };
        Arc::new(Self {
            outbox_state: Mutex::new(outbox_state),
            clock: Mutex::new(LinkClock::new(now)),
            received: LinkTraffic::default(),
            sent: LinkTraffic::default(),
        })
    }

    pub(super) fn put(&self, frame: Frame, counts: &PeerCounters) -> bool {
        let put = self.change(|outbox| outbox.put(frame));
        let dropped = match put {
            PutResult::Kept => 0,
            PutResult::Displaced(older) => older as u64,
            PutResult::Full => 1,
        };
        counts.dropped.fetch_add(dropped, Relaxed);
        put != PutResult::Full
    }

    /// Ends the stream of outgoing frames of a peer link. If `last` has a refusal, that is queued
    /// first.
    pub(super) fn end(&self, last: Option<Refusal>) {
        self.change(|outbox| {
            if let Some(refusal) = last {
                outbox.put(Frame::Refusal(refusal));
            }
            outbox.end();
        });
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut outbox_state = self.outbox_state();
        let changed = change(&mut outbox_state.outbox);
        let waker = outbox_state.waker.take();
        drop(outbox_state);
        if let Some(waker) = waker {
            waker.wake();
        }
        changed
    }

    /// For how long the connection has accepted no frame although some are queued.
    pub(super) fn stuck(&self, now: Instant) -> Duration {
        let outbox_state = self.outbox_state();
        if outbox_state.outbox.waits() {
            now.saturating_duration_since(outbox_state.moved)
        } else {
            Duration::ZERO
        }
    }

    fn outbox_state(&self) -> MutexGuard<'_, OutboxState> {
        lock(&self.outbox_state)
    }

    pub(super) fn clock(&self) -> MutexGuard<'_, LinkClock> {
        lock(&self.clock)
    }
}

struct OutboxState {
    outbox: Outbox,
    waker: Option<Waker>,
    /// When the connection last asked for a frame to send.
    moved: Instant,
}

#[derive(Default)]
pub(super) struct LinkTraffic {
    frames: AtomicU64,
    bytes: AtomicU64,
}

impl LinkTraffic {
    pub(super) fn add(&self, bytes: usize) {
        self.frames.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn total(&self) -> (u64, u64) {
        (self.frames.load(Relaxed), self.bytes.load(Relaxed))
    }
}

/// The stream of frames that the connection sends. It takes a frame from the outbox only when the
/// connection has room.
pub(super) struct OutgoingFrames {
    inner: Arc<PeersInner>,
    state: Arc<LinkState>,
}

impl OutgoingFrames {
    pub(super) fn new(inner: &Arc<PeersInner>, state: &Arc<LinkState>) -> Self {
        Self {
            inner: Arc::clone(inner),
            state: Arc::clone(state),
        }
    }

    fn seal(&self, frame: &Frame, counts: &PeerCounters) -> Option<RawFrame> {
        match frame.encode() {
            Ok(bytes) => {
                counts.sent.add(frame.kind(), bytes.len());
                self.state.sent.add(bytes.len());
                Some(RawFrame(bytes))
            }
            Err(_) => {
                counts.dropped.fetch_add(1, Relaxed);
                None
            }
        }
    }
}

impl Stream for OutgoingFrames {
    type Item = RawFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<RawFrame>> {
        let world = &*self.inner.world;
        loop {
            let now = world.now();
            let next = {
                let mut outbox_state = self.state.outbox_state();
                outbox_state.moved = now;
                let next = outbox_state.outbox.next();
                if next == NextFrame::Nothing {
                    outbox_state.waker = Some(cx.waker().clone());
                }
                next
            };

            let frame = match next {
                NextFrame::Frame(frame) => frame,
                NextFrame::Beat => Frame::Beat(self.state.clock().beat(now, world.wall_time())),
                NextFrame::Nothing => return Poll::Pending,
                NextFrame::End => return Poll::Ready(None),
            };

            if let Some(sealed) = self.seal(&frame, &self.inner.counts) {
                return Poll::Ready(Some(sealed));
            }
        }
    }
}
