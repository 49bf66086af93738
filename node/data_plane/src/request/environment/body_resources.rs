//! The memory and threads that the requests of a node share for bodies and for mirrored copies.

use super::upload_storage::UploadStorage;
use bodies::{cost::background::ChargedWork, memory::MemoryBudget};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The most bodies that are validated or edited at once outside the worker threads.
const THREADS_MAX: usize = 4;

/// The memory limit for all copies of mirrored requests and their responses at a node, in bytes.
const COPIES_MEMORY_MAX: usize = 64 << 20;

/// The memory and threads that all checks and edits of bodies on a node share.
pub struct BodyResources {
    pub memory: MemoryBudget,
    pub uploads: Arc<UploadStorage>,
    /// The tokens that were charged for each background job of a language model, so that none is
    /// charged twice.
    pub charged_work: Arc<ChargedWork>,
    /// The permits for the [`THREADS_MAX`] threads.
    pub(crate) threads: Arc<Semaphore>,
}

impl Default for BodyResources {
    fn default() -> Self {
        Self {
            memory: MemoryBudget::default(),
            uploads: Arc::default(),
            charged_work: Arc::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }
}

/// The resources for the copies of requests that a node sends to mirrors. Callers' requests use
/// none of them.
pub struct CopyResources {
    pub memory: MemoryBudget,
    /// The permit for the thread that compares large responses.
    pub(crate) thread: Semaphore,
}

impl Default for CopyResources {
    fn default() -> Self {
        Self {
            memory: MemoryBudget::with_limit(COPIES_MEMORY_MAX),
            thread: Semaphore::new(1),
        }
    }
}
