//! Copies a body while it streams through, up to a size limit. Copying never delays the body and
//! never makes it fail.

use crate::memory::{MemoryBudget, ReservedMemory};
use bytes::Bytes;
use http_body::Frame;

/// Observes each frame of a body as it passes, and then the body's end.
pub trait BodyWatcher: Send + Sync {
    fn read(&mut self, frame: Option<&Frame<Bytes>>, is_last: bool);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyFailure {
    TooLarge,
    NoMemory,
    /// The body has failed, or was not read to its end.
    BrokenOff,
}

pub type Copied = Result<Bytes, CopyFailure>;

pub struct BodyCopy {
    bytes: Vec<u8>,
    size_max: usize,
    /// The memory reserved for the copy of the body. It is `None` once copying has ended, and so is
    /// `receiver`.
    memory: Option<ReservedMemory>,
    receiver: Option<Box<dyn FnOnce(Copied) + Send + Sync>>,
}

impl BodyCopy {
    /// Starts a copy of a body. `receiver` is called once, unless the copy is dropped before the
    /// end of the body.
    pub fn new(
        size_max: usize,
        budget: &MemoryBudget,
        receiver: impl FnOnce(Copied) + Send + Sync + 'static,
    ) -> Self {
        Self {
            bytes: Vec::new(),
            size_max,
            memory: budget.reserve(0),
            receiver: Some(Box::new(receiver)),
        }
    }

    fn add(&mut self, data: &[u8]) -> Result<(), CopyFailure> {
        let length = self.bytes.len() + data.len();
        if length > self.size_max {
            return Err(CopyFailure::TooLarge);
        }

        if length > self.bytes.capacity() {
            let room = (2 * self.bytes.len()).clamp(length, self.size_max);
            if !self
                .memory
                .as_mut()
                .is_some_and(|memory| memory.grow_to(room, length))
            {
                return Err(CopyFailure::NoMemory);
            }

            self.bytes.reserve_exact(room - self.bytes.len());
        }

        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

impl BodyWatcher for BodyCopy {
    fn read(&mut self, frame: Option<&Frame<Bytes>>, is_last: bool) {
        let added = match frame.and_then(Frame::data_ref) {
            Some(data) if self.receiver.is_some() => self.add(data),
            _ => Ok(()),
        };

        if let Some(receiver) = self.receiver.take_if(|_| is_last || added.is_err()) {
            let bytes = std::mem::take(&mut self.bytes);
            let memory = self.memory.take();
            receiver(added.and_then(|()| Ok(memory.ok_or(CopyFailure::NoMemory)?.hold(bytes))));
        }
    }
}
