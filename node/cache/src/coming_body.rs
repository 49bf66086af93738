//! Streams a response body that is still being fetched to the requests that wait for it. Each
//! request gets the chunks received so far, and then the rest as they arrive.

use bytes::Bytes;
use cluster::lock;
use http::HeaderMap;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub enum BodyPiece {
    Data(Bytes),
    Trailers(HeaderMap),
    /// A marker between the chunks of a streamed body. The receiving request drops it to signal
    /// that it has read all earlier chunks.
    Mark(oneshot::Sender<()>),
    End,
}

/// A waiting request that receives a response body while it is being fetched for the cache. If the
/// reader is dropped before the end, that request's response is aborted.
pub trait BodyReader: Send {
    /// Passes a piece of the body to the reader. Returns whether the reader is still there.
    fn send(&self, piece: BodyPiece) -> bool;
}

pub struct ComingBody {
    pub length: Option<u64>,
    /// The body chunks received so far, and the waiting requests that read them. `None` once the
    /// upstream fetch has taken over those readers.
    state: Mutex<Option<Begun>>,
}

#[derive(Default)]
struct Begun {
    pieces: Vec<Bytes>,
    readers: Vec<Box<dyn BodyReader>>,
}

impl ComingBody {
    pub fn new(length: Option<u64>) -> Self {
        Self {
            length,
            state: Mutex::new(Some(Begun::default())),
        }
    }

    pub fn push(&self, data: &Bytes) {
        let Some(begun) = &mut *self.state() else {
            return;
        };
        begun
            .readers
            .retain(|reader| reader.send(BodyPiece::Data(data.clone())));
        begun.pieces.push(data.clone());
    }

    /// Adds a waiting request as a reader of the body, and sends it the chunks received so far.
    /// Returns `false` if the upstream fetch has already taken over the readers.
    pub fn join(&self, reader: Box<dyn BodyReader>) -> bool {
        let Some(begun) = &mut *self.state() else {
            return false;
        };

        for data in begun.pieces.iter() {
            let _ = reader.send(BodyPiece::Data(data.clone()));
        }

        begun.readers.push(reader);
        true
    }

    /// Removes and returns the readers of the body. No reader can join afterwards.
    pub fn take_readers(&self) -> Vec<Box<dyn BodyReader>> {
        self.state().take().unwrap_or_default().readers
    }

    fn state(&self) -> MutexGuard<'_, Option<Begun>> {
        lock(&self.state)
    }
}
