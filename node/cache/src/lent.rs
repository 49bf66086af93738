//! Counts the bytes of bodies that have left the cache but are still held by responses to slow
//! readers.

use bytes::Bytes;
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

#[derive(Clone, Default)]
pub struct LentBytes(Arc<AtomicUsize>);

/// A body that the cache holds. Once the last clone is dropped, its bytes count as lent (in use
/// outside the cache) until all copies of its `Bytes` are dropped.
#[derive(Clone)]
pub struct KeptBytes(Arc<Keeper>);

struct Keeper {
    bytes: Bytes,
    lent: LentBytes,
}

struct Owner {
    bytes: Box<[u8]>,
    lent: LentBytes,
}

impl LentBytes {
    pub fn count(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub fn keep(&self, bytes: Box<[u8]>) -> KeptBytes {
        KeptBytes(Arc::new(Keeper {
            bytes: Bytes::from_owner(Owner {
                bytes,
                lent: self.clone(),
            }),
            lent: self.clone(),
        }))
    }

    /// Returns a copy of the bytes that counts as lent, that is, as in use outside the cache, until
    /// it is dropped.
    pub fn lend(&self, bytes: &[u8]) -> Bytes {
        Bytes::clone(&self.keep(bytes.into()))
    }
}

impl KeptBytes {
    /// The memory overhead, in bytes, of each cached body for tracking whether responses still hold
    /// it after it has left the cache.
    pub(super) const OVERHEAD: usize = 112;
}

impl Deref for KeptBytes {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.0.bytes
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.lent.0.fetch_add(self.bytes.len(), Relaxed);
    }
}

/// When a body's bytes are freed, subtracts them from the count of bytes that responses still hold
/// after eviction from the cache. They were added when the cache's handle, the `Keeper`, was
/// dropped, which always happens first.
impl Drop for Owner {
    fn drop(&mut self) {
        self.lent.0.fetch_sub(self.bytes.len(), Relaxed);
    }
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
