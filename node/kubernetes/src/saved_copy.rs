//! The copy of the Kubernetes objects in `state_dir`, with which a node starts while the API server
//! is down. Only the node's user can read the file, because it contains the Secrets that the
//! objects refer to.

use cluster::{World, lock, log, offload};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use telemetry::log::saved_copy;
use tokio::sync::Notify;
use translate::objects::ObjectStore;

const FILE: &str = "kubernetes.json";

/// The least time between two saved copies of the Kubernetes objects. A large one waits for longer,
/// so that writing takes at most a twentieth of the time.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 20;

type Content = Box<dyn FnOnce() -> Vec<u8> + Send>;

pub(super) struct SavedCopy {
    world: Arc<dyn World>,
    path: Option<PathBuf>,
    progress: Mutex<Progress>,
    has_next: Notify,
}

#[derive(Default)]
struct Progress {
    /// The change counter of the Kubernetes object store when it was last saved to disk.
    clock: Option<u64>,
    not_before: Option<Instant>,
    next: Option<Content>,
    is_failing: bool,
}

impl SavedCopy {
    pub(super) fn new(world: Arc<dyn World>, directory: Option<&Path>) -> Self {
        Self {
            world,
            path: directory.map(|directory| directory.join(FILE)),
            progress: Mutex::default(),
            has_next: Notify::new(),
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        lock(&self.progress)
    }

    /// Reads the saved copy of the Kubernetes objects, if there is a usable one. Blocks.
    pub(super) fn read(&self) -> Option<ObjectStore> {
        let path = self.path.as_ref()?;
        let store = ObjectStore::from_copy(&saved_copy(
            self.world.log(),
            path,
            self.world.disk().read(path),
        )?);
        if store.is_none() {
            log!(
                self.world.log(),
                Warn,
                Kubernetes,
                "{FILE} is corrupt or was written by a newer release; waiting for the \
                 API server"
            );
        }

        store
    }

    /// Schedules saving the Kubernetes objects to disk if they have changed. If it is too early for
    /// that, returns when to call again.
    pub(super) fn save_if_due(&self, store: &ObjectStore) -> Option<Instant> {
        let now = self.world.now();
        let mut progress = self.progress();
        if self.path.is_none() || progress.clock == Some(store.clock()) {
            return None;
        }
        if let Some(due) = progress.not_before.filter(|due| *due > now) {
            return Some(due);
        }

        (progress.clock, progress.not_before) = (Some(store.clock()), Some(now + PAUSE_MIN));
        progress.next = Some(Box::new(store.copy()));
        self.has_next.notify_one();

        None
    }

    pub(super) async fn run(&self) {
        loop {
            self.has_next.notified().await;
            let Some((path, content)) = self.path.clone().zip(self.progress().next.take()) else {
                continue;
            };

            let disk = self.world.disk();
            let begun = self.world.now();
            let written =
                offload(&*self.world, move || disk.replace_secret(&path, &content())).await;
            let mut progress = self.progress();
            progress.not_before = progress.not_before.max(Some(
                begun + self.world.now().saturating_duration_since(begun) * PAUSE_FACTOR,
            ));

            if let Err(error) = &written
                && !progress.is_failing
            {
                log!(
                    self.world.log(),
                    Warn,
                    Kubernetes,
                    "cannot write {FILE}, so the API server must be reachable when this node \
                     restarts: {error}"
                );
            }

            progress.is_failing = written.is_err();
            if written.is_err() {
                progress.clock = None;
            }
        }
    }
}
