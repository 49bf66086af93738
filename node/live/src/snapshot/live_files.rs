//! State shared by all routes with `files`: the node's private files, which must never be served,
//! the limit on concurrent reads, and what was recently found out about served files.

use bytes::Bytes;
use cache::{
    key::CacheKey,
    store::{KeyedCache, keyed_cache},
};
use cluster::{Disk, FileStamp};
use config::GatewayConfig;
use http::HeaderValue;
use quick_cache::{UnitWeighter, Weighter};
use std::{
    fs::File,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};
use tokio::sync::{OnceCell, Semaphore};

/// The limit on concurrent file reads. Further reads wait, so that a disk that hangs leaves threads
/// for the other blocking work of the node.
const READS_MAX: usize = 32;

const DIGESTS_MAX: usize = 16_384;

/// The memory for recently served files, in bytes, and what one takes beside its path and content.
const RECENT_BYTES_MAX: u64 = 8 << 20;
const RECENT_OVERHEAD: usize = 256;

const READ_PARTS_MAX: usize = 1_024;

/// Each has up to 1 MiB, and a descriptor.
const COPIED_PARTS_MAX: usize = 16;

/// A file that has passed all checks.
pub struct CheckedFile {
    pub real: PathBuf,
    /// Whether it was reached through a symbolic link.
    pub has_link: bool,
    pub stamp: FileStamp,
    /// Changes whenever the file is written or replaced.
    pub version: CacheKey,
    /// Has a hash of the content. Size and modification time do not identify that, because builds
    /// and deployments can give different files the same ones.
    pub tag: HeaderValue,
    /// The hash in `tag`.
    pub digest: u64,
    pub last_modified: Option<HeaderValue>,
    pub content_type: &'static str,
    /// The whole content of a small file.
    pub content: Option<Bytes>,
    pub checked_at: Instant,
}

/// A copy in memory of a part of a large file.
pub struct PartCopy {
    pub range: Range<u64>,
    pub begun_at: Instant,
    /// Has the part at its original offset. Empty while the first download makes it.
    pub file: OnceCell<Arc<File>>,
}

#[derive(Clone)]
pub struct FileWeight;

impl Weighter<CacheKey, Arc<CheckedFile>> for FileWeight {
    fn weight(&self, _: &CacheKey, file: &Arc<CheckedFile>) -> u64 {
        (RECENT_OVERHEAD
            + file.real.as_os_str().len()
            + file.content.as_ref().map_or(0, Bytes::len)) as u64
    }
}

pub struct LiveFiles {
    /// The files that were served under this configuration, by route, directory and name.
    pub recent: KeyedCache<Arc<CheckedFile>, FileWeight>,
    /// What was last read of each part of a large file, and when, by the file's version plus the
    /// part's number.
    pub read_parts: KeyedCache<(Range<u64>, Instant), UnitWeighter>,
    /// Copies in memory of parts near the end of large files, under the same keys.
    pub copied_parts: KeyedCache<Arc<PartCopy>, UnitWeighter>,
    pub reads: Arc<Semaphore>,
    /// The cached content hashes of served files that are too large to read for each request, keyed
    /// by the file's real path and metadata.
    pub digests: Arc<KeyedCache<u64, UnitWeighter>>,
    /// The `state_dir` that the node has started with, and uses until it starts again.
    state_dir: Option<PathBuf>,
    /// Whether any route serves static files with `files`.
    are_used: bool,
    /// The real paths of the node's files that no route may serve. Empty if no route has `files`.
    private: Vec<PathBuf>,
    /// Among the node's files that no route may serve, those that are symbolic links, each with the
    /// real path of its directory. Kubernetes points such a link at another file for each version
    /// of a Secret.
    links: Vec<(PathBuf, PathBuf)>,
}

impl LiveFiles {
    /// Finds the node's private files, which no route may serve. Blocks on the disk.
    pub(super) fn prepare(
        gateway: &GatewayConfig,
        are_used: bool,
        previous: Option<&Self>,
        disk: impl FnOnce() -> Arc<dyn Disk>,
    ) -> Self {
        let reads = previous.map_or_else(
            || Arc::new(Semaphore::new(READS_MAX)),
            |previous| Arc::clone(&previous.reads),
        );

        let state_dir = previous
            .map_or(&gateway.node.state_dir, |previous| &previous.state_dir)
            .clone();
        let mut private = Vec::new();
        let mut links = Vec::new();
        if are_used {
            // Schemas, templates and the bodies of errors have no secrets.
            let read = gateway
                .files
                .iter()
                .filter(|file| gateway.body_files.iter().all(|(public, _)| public != *file));
            let own = read
                .chain(gateway.sources.iter().map(|(path, _)| path))
                .chain(&state_dir)
                .chain(&gateway.node.state_dir);

            let named = own
                .map(PathBuf::as_path)
                .chain(gateway.unwatched_secret_files());
            let disk = disk();
            for path in named.chain(gateway.config.allowances.private_paths()) {
                let Ok(real) = disk.real_path(path) else {
                    continue;
                };

                let directory = disk
                    .real_path(&path.with_file_name("."))
                    .ok()
                    .filter(|directory| real.parent() != Some(directory));
                links.extend(directory.map(|directory| (path.to_path_buf(), directory)));
                private.push(real);
            }
        }

        let new = || {
            Arc::new(keyed_cache(
                1,
                DIGESTS_MAX,
                DIGESTS_MAX as u64,
                UnitWeighter,
            ))
        };

        let recent = keyed_cache(
            1,
            RECENT_BYTES_MAX as usize >> 12,
            RECENT_BYTES_MAX,
            FileWeight,
        );

        let read_parts = keyed_cache(1, READ_PARTS_MAX, READ_PARTS_MAX as u64, UnitWeighter);
        let copied_parts = keyed_cache(1, COPIED_PARTS_MAX, COPIED_PARTS_MAX as u64, UnitWeighter);
        Self {
            recent,
            read_parts,
            copied_parts,
            reads,
            digests: previous.map_or_else(new, |previous| previous.digests.clone()),
            state_dir,
            are_used,
            private,
            links,
        }
    }

    pub(super) fn are_used(&self) -> bool {
        self.are_used
    }

    /// Whether the canonical path `real` below `root` belongs to the node's state, its
    /// configuration, or a key or secret file that the configuration names. Blocks.
    pub fn is_private(&self, real: &Path, root: &Path, disk: &dyn Disk) -> bool {
        let mut near = self
            .links
            .iter()
            .filter(|(_, directory)| directory.starts_with(root) || root.starts_with(directory));
        self.private.iter().any(|private| real.starts_with(private))
            || near.any(|(link, _)| disk.real_path(link).is_ok_and(|it| it == real))
    }
}
