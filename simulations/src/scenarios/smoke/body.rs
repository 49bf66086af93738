//! A body of several pieces with pauses between them, which may fail before its end.

use crate::rng::SeededRng;
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use std::{
    collections::VecDeque,
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Sleep, sleep};

#[derive(Default)]
pub(super) struct PiecedBody {
    pieces: VecDeque<Bytes>,
    pause: Duration,
    pausing: Option<Pin<Box<Sleep>>>,
    /// Whether the length is known in advance.
    sized: bool,
    /// Whether the body fails in place of its last piece.
    cut: bool,
}

impl PiecedBody {
    /// Splits `content` into one to four pieces.
    pub(super) fn new(content: &Bytes, rng: &mut SeededRng) -> Self {
        let mut pieces = VecDeque::new();
        let mut rest = content.clone();
        for _ in 0..rng.between(0..=3) {
            if rest.len() > 1 {
                pieces.push_back(rest.split_to(rng.between(1..=rest.len() as u64 - 1) as usize));
            }
        }

        pieces.push_back(rest);

        Self {
            pieces,
            pause: rng.millis(0..=15),
            pausing: None,
            sized: rng.one_in(2),
            cut: false,
        }
    }

    /// Sets the pause between two pieces.
    pub(super) fn with_pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    pub(super) fn cut(mut self) -> Self {
        self.cut = true;
        self
    }
}

impl Body for PiecedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(pausing) = &mut self.pausing {
            ready!(pausing.as_mut().poll(cx));
            self.pausing = None;
        }

        if self.cut && self.pieces.len() == 1 {
            return Poll::Ready(Some(Err(io::Error::other("the service breaks off"))));
        }

        let piece = self.pieces.pop_front();
        if piece.is_some() && !self.pieces.is_empty() {
            self.pausing = Some(Box::pin(sleep(self.pause)));
        }

        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let length = self.pieces.iter().map(|piece| piece.len() as u64).sum();
        if self.sized {
            SizeHint::with_exact(length)
        } else {
            SizeHint::new()
        }
    }
}

/// Random letters and digits.
pub(super) fn content(length: u64, rng: &mut SeededRng) -> Bytes {
    let alphabet = b"abcdefghijklmnopqrstuvwxyz012345";
    (0..length)
        .map(|_| alphabet[(rng.draw() >> 59) as usize])
        .collect()
}
