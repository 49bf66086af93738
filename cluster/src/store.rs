//! What a node stores across restarts: its identity, the peers that it knew, and its last
//! configuration.
//!
//! This state is small, so it is served from memory and changes are written through to a file. The
//! file is open only during a write, so that `shoal cluster token` can read it while the node runs.
//! Reading never changes the file.
//!
//! Problems with the file never stop a node. If it cannot be read, the node starts with an empty
//! store. If it cannot be written, the node continues and tries again with the next write.
//! [`NodeStore::trouble`] has the reason. A damaged file is not touched, so that an operator may
//! recover something from it. A single damaged record in an intact file is ignored.
//!
//! [`migrate`] brings what an earlier release has stored into today's format.

mod backup;
mod backup_loss;
mod credentials;
mod document_store;
mod keyring;
mod known_peers;
pub mod migrate;
mod record_age;
mod record_store;
mod redb;

pub use backup::{BACKUP_MAX, Backup, BackupError, BackupLabel, PASSPHRASE_MIN};
pub use backup_loss::BackupLoss;
pub use credentials::{Credentials, RegionAuthority};
pub(crate) use document_store::GUARD;
pub use document_store::{DOCUMENTS_FILE, DocumentStore};
pub use keyring::NodeRole;
pub use known_peers::{KnownPeer, PEERS_MAX, select_peers};
pub use record_store::{LoadedExtras, RECORDS_FILE, RecordStore};

use crate::{Disk, DiskFile, lock};
use aws_lc_rs::digest;
use config::{unix_seconds, unix_time};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The name of the file in `[node] state_dir` that holds the node's own state.
pub const NODE_FILE: &str = "node.redb";

/// The name of the file that is locked while a node runs: two nodes with the same directory would
/// use the same name.
const LOCK: &str = "node.lock";

/// How many times to try to open a file that another process uses, such as a backup. Each attempt
/// waits for a while by itself.
const TRIES: usize = 20;

/// A persistent key-value store, whose entries (records) are bytes under a name. Every call may
/// block.
pub trait KeyValueStore: Send + Sync + 'static {
    /// Reads all records, without writing anything.
    fn read(&self) -> Result<StoredRecords, StoreError>;

    /// Reads all records one after the other, without holding them in memory. Other processes may
    /// be unable to write meanwhile.
    fn each(&self, take: &mut dyn FnMut(&str, &[u8])) -> Result<(), StoreError> {
        for (name, content) in self.read()? {
            take(&name, &content);
        }
        Ok(())
    }

    /// Writes all of the changes or none; `None` deletes a record.
    fn write(&self, changes: &[(&str, Option<&[u8]>)]) -> Result<(), StoreError>;
}

pub type StoredRecords = BTreeMap<String, Vec<u8>>;

/// Why the node's state cannot be read from disk or written to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreError {
    /// The configuration has no `state_dir`.
    NoStateDir,
    /// Another process has the file open.
    InUse {
        file: PathBuf,
    },
    Full {
        file: PathBuf,
    },
    /// The file cannot be written because of its permissions, or because the disk is mounted
    /// read-only.
    NotWritable {
        file: PathBuf,
    },
    /// The file or its directory may not be read, so nothing is known of its content.
    NotReadable {
        file: PathBuf,
    },
    /// The file is not a valid store.
    Damaged {
        file: PathBuf,
    },
    /// A later release of shoal has written the file.
    NewerFormat {
        file: PathBuf,
    },
    Disk {
        file: PathBuf,
        error: Arc<str>,
    },
}

/// The persistent state of a node. Calls that change it write to disk, so they belong into
/// [`crate::World::offload`]. A change is effective at once, even if it could not be written.
pub struct NodeStore {
    store: Option<Box<dyn KeyValueStore>>,
    /// Locked during disk access, which may take any time. Reading the state in memory does not
    /// need this lock.
    disk_access: Mutex<()>,
    inner: Mutex<NodeStoreInner>,
    _lock: Option<Box<dyn DiskFile>>,
}

#[derive(Default)]
struct NodeStoreInner {
    records: StoredRecords,
    /// The names of the entries that were changed or removed in memory, and not on disk yet.
    unwritten: BTreeSet<String>,
    /// The names of the records that could not be read.
    damaged: Vec<String>,
    last_error: Option<StoreError>,
    /// Why the file could not be read at the start. It may have secrets that this run must not
    /// replace with its own.
    unread: Option<StoreError>,
}

const GENERATION: &str = "generation";
const PEERS: &str = "peers";
const CREDENTIALS: &str = "credentials";
const KEYRING: &str = "keyring";
const OWN_KEYRING: &str = "own-keyring";
const CONFIGURATION: &str = "configuration";
const SIGNER: &str = "signer/";
const SEED: &str = "seed";
const QUOTAS: &str = "quotas/";
const JOINED: &str = "joined";
const AWAITS_RECORDS: &str = "awaits-records";
const HAD_CLIENTS: &str = "had-clients";
const RUN: &str = "run";

impl NodeStore {
    /// Opens the store of a node that is about to run. Fails only if another node uses the same
    /// directory.
    pub fn open(disk: Arc<dyn Disk>, directory: Option<&Path>) -> Result<Self, StoreError> {
        let Some(directory) = directory else {
            return Ok(Self::without(None, StoreError::NoStateDir));
        };

        let lock = match disk.open(&directory.join(LOCK)) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(StoreError::InUse {
                    file: directory.join(LOCK),
                });
            }
            // If the lock file cannot be created, the store cannot be written either, and `failure`
            // reports that.
            Err(_) => None,
        };

        let read = || {
            let file = redb::RedbFile::new(disk.clone(), directory.join(NODE_FILE));
            Self::from_store(Box::new(file))
        };

        let is_free = |store: &Self| !matches!(store.last_error(), Some(StoreError::InUse { .. }));
        let mut node_store = (0..TRIES)
            .map(|_| read())
            .find(is_free)
            .unwrap_or_else(read);
        node_store._lock = lock;

        Ok(node_store)
    }

    /// Opens the store of a node that may be running, to read or change it. Any problem is an error
    /// here.
    pub fn open_shared(disk: Arc<dyn Disk>, directory: Option<&Path>) -> Result<Self, StoreError> {
        let directory = directory.ok_or(StoreError::NoStateDir)?;
        let node_store = Self::from_store(Box::new(redb::RedbFile::new(
            disk,
            directory.join(NODE_FILE),
        )));

        // Only the node stores a migration, because its previous release may still be running.
        node_store.inner().unwritten.clear();
        match node_store.last_error() {
            Some(failure) => Err(failure),
            None => Ok(node_store),
        }
    }

    /// Creates the node's state from the records in a key-value store. Its first write also stores
    /// their migration.
    pub fn from_store(store: Box<dyn KeyValueStore>) -> Self {
        match store
            .read()
            .and_then(|stored| NodeStoreInner::decode(&stored))
        {
            Ok(inner) => Self {
                store: Some(store),
                disk_access: Mutex::default(),
                inner: Mutex::new(inner),
                _lock: None,
            },
            // Writing to a file that cannot be read would destroy what may still be recovered.
            Err(failure @ (StoreError::Damaged { .. } | StoreError::NewerFormat { .. })) => {
                Self::without(None, failure)
            }
            Err(failure) => Self::without(Some(store), failure),
        }
    }

    fn without(store: Option<Box<dyn KeyValueStore>>, failure: StoreError) -> Self {
        let inner = Mutex::new(NodeStoreInner {
            unread: Some(failure.clone()),
            last_error: Some(failure),
            ..NodeStoreInner::default()
        });
        Self {
            store,
            disk_access: Mutex::default(),
            inner,
            _lock: None,
        }
    }

    /// Returns the storage error, if any, because of which current data would be lost if the node
    /// stopped now.
    pub fn last_error(&self) -> Option<StoreError> {
        self.inner().last_error.clone()
    }

    /// Returns the names of the entries in the node's state file that could not be read.
    pub fn damaged(&self) -> Vec<String> {
        self.inner().damaged.clone()
    }

    /// Stores and returns a new generation, the number that identifies this run of the node. It is
    /// higher than every previous one that is known, and almost certainly than those that were lost
    /// with a disk.
    pub fn begin_generation(&self, wall: SystemTime) -> u64 {
        let stored = self.read(GENERATION, |bytes| {
            bytes.try_into().ok().map(u64::from_le_bytes)
        });
        let generation = next_generation(stored, wall);
        let _ = self.write(GENERATION, generation.to_le_bytes().to_vec());
        generation
    }

    /// Stores a higher generation (the number of this run of the node), after other nodes have
    /// reported a later one. The next one will be higher still.
    pub fn raise_generation(&self, generation: u64) {
        let _ = self.write(GENERATION, generation.to_le_bytes().to_vec());
    }

    /// Records that the node has started. If its previous run did not end cleanly with
    /// [`Self::end_run`], returns when that run began.
    pub fn begin_run(&self, wall: SystemTime) -> Option<SystemTime> {
        let unended = self
            .read(RUN, |bytes| bytes.try_into().ok().map(u64::from_le_bytes))
            .filter(|seconds| *seconds > 0);
        let seconds = unix_seconds(wall).max(1);

        // A failed write is repeated with the next one.
        let _ = self.write(RUN, seconds.to_le_bytes().to_vec());
        UNIX_EPOCH.checked_add(Duration::from_secs(unended?))
    }

    pub fn end_run(&self) -> Result<(), StoreError> {
        self.write(RUN, 0_u64.to_le_bytes().to_vec())
    }

    /// Returns the stored peers, which the node can dial if it discovers no others.
    pub fn peers(&self) -> Vec<KnownPeer> {
        self.read(PEERS, |bytes| serde_json::from_slice(bytes).ok())
            .unwrap_or_default()
    }

    /// Stores these peers, and as many of the previous ones as there is room for.
    pub fn save_peers(&self, peers: Vec<KnownPeer>) -> Result<(), StoreError> {
        let kept = select_peers(self.peers(), peers);
        self.write(
            PEERS,
            serde_json::to_vec(&kept).expect("names and addresses are JSON"),
        )
    }

    /// Removes the peers for which `gone` holds from the stored list of known peers, because they
    /// will not come back.
    pub fn forget(&self, gone: impl Fn(&KnownPeer) -> bool) -> Result<(), StoreError> {
        let mut peers = self.peers();
        peers.retain(|peer| !gone(peer));
        self.write(
            PEERS,
            serde_json::to_vec(&peers).expect("names and addresses are JSON"),
        )
    }

    /// Marks the stored peers for which `is_former` holds as no longer listed by the cluster, and
    /// writes the list to disk.
    pub fn mark_former(&self, is_former: impl Fn(&KnownPeer) -> bool) -> Result<(), StoreError> {
        let mut peers = self.peers();
        for peer in &mut peers {
            peer.is_former |= is_former(peer);
        }

        self.write(
            PEERS,
            serde_json::to_vec(&peers).expect("names and addresses are JSON"),
        )
    }

    /// Marks these stored peers as presumed dead, and writes the list to disk.
    pub fn mark_presumed_dead(&self, names: &BTreeSet<Arc<str>>) -> Result<(), StoreError> {
        let mut peers = self.peers();
        for peer in &mut peers {
            peer.is_presumed_dead |= names.contains(&peer.name);
        }

        self.write(
            PEERS,
            serde_json::to_vec(&peers).expect("names and addresses are JSON"),
        )
    }

    /// The node's certificate and key.
    pub fn credentials(&self) -> Option<Credentials> {
        self.read(CREDENTIALS, Credentials::read)
    }

    pub fn keep_credentials(&self, credentials: &Credentials) -> Result<(), StoreError> {
        self.write(CREDENTIALS, credentials.written())
    }

    /// Returns the regional CAs for which this node may sign, sorted by region.
    pub fn region_authorities(&self) -> Vec<RegionAuthority> {
        self.inner()
            .records
            .range(SIGNER.to_string()..)
            .filter_map(|(name, bytes)| RegionAuthority::read(name.strip_prefix(SIGNER)?, bytes))
            .collect()
    }

    pub fn region_authority(&self, region: &str) -> Option<RegionAuthority> {
        self.read(&format!("{SIGNER}{region}"), |bytes| {
            RegionAuthority::read(region, bytes)
        })
    }

    pub fn save_region_authority(&self, signer: &RegionAuthority) -> Result<(), StoreError> {
        self.write(&format!("{SIGNER}{}", signer.region), signer.written())
    }

    /// The number of the join token with which this node last enrolled.
    pub fn join_token_number(&self) -> Option<u64> {
        self.read(JOINED, |bytes| {
            bytes.try_into().ok().map(u64::from_be_bytes)
        })
    }

    pub fn save_join_token_number(&self, token: u64) -> Result<(), StoreError> {
        self.write(JOINED, token.to_be_bytes().to_vec())
    }

    /// Whether the node has begun to fetch the cluster's records for the first time, and may have
    /// stored only a part of them.
    pub fn awaits_records(&self) -> bool {
        self.read(AWAITS_RECORDS, |bytes| Some(bytes == [1]))
            .unwrap_or_default()
    }

    pub fn set_awaits_records(&self, awaits: bool) -> Result<(), StoreError> {
        self.write(AWAITS_RECORDS, vec![awaits.into()])
    }

    pub fn has_run_in_cluster(&self) -> bool {
        self.inner().records.contains_key(GENERATION)
    }

    /// Whether the node has ever had a client. Its record is never removed.
    pub fn has_had_clients(&self) -> bool {
        self.inner().records.contains_key(HAD_CLIENTS)
    }

    pub fn note_clients(&self) -> Result<(), StoreError> {
        self.write(HAD_CLIENTS, vec![1])
    }

    /// The last active configuration, as the node has encoded it.
    pub fn configuration(&self) -> Option<Vec<u8>> {
        self.read(CONFIGURATION, |bytes| Some(bytes.to_vec()))
    }

    pub fn keep_configuration(&self, configuration: &[u8]) -> Result<(), StoreError> {
        self.write(CONFIGURATION, configuration.to_vec())
    }

    /// The key for hashes of quota keys on a node outside a cluster. It is stored so that the node
    /// finds its quotas again.
    pub fn quota_hash_seed(&self, fresh: impl FnOnce() -> [u8; 16]) -> [u8; 16] {
        self.read(SEED, |bytes| bytes.try_into().ok())
            .unwrap_or_else(|| {
                let seed = fresh();

                // A failed write is repeated with the next one.
                let _ = self.write(SEED, seed.to_vec());
                seed
            })
    }

    /// Returns the stored quota usage in encoded form, with one entry for each part of the key
    /// space.
    pub fn quotas(&self) -> Vec<Vec<u8>> {
        let inner = self.inner();
        let parts = inner
            .records
            .range(QUOTAS.to_string()..)
            .take_while(|(name, _)| name.starts_with(QUOTAS));
        parts.map(|(_, bytes)| bytes.clone()).collect()
    }

    pub fn keep_quotas(&self, parts: Vec<(usize, Vec<u8>)>) -> Result<(), StoreError> {
        self.write_all(
            parts
                .into_iter()
                .map(|(part, rows)| (format!("{QUOTAS}{part:02}"), rows)),
        )
    }

    /// Whether the node's state is backed by a file, and so survives a restart.
    pub fn is_persistent(&self) -> bool {
        self.store.is_some()
    }

    /// Reads the file again, to take over changes by other processes, such as a key that an
    /// operator has added.
    pub fn reload(&self) -> Result<(), StoreError> {
        let Some(store) = &self.store else {
            return Err(self.last_error().unwrap_or(StoreError::NoStateDir));
        };

        let _disk_access = self.disk_access();
        let stored = NodeStoreInner::decode(&store.read()?)?;
        let mut inner = self.inner();
        for (name, content) in stored.records {
            if !inner.unwritten.contains(&name) {
                inner.records.insert(name, content);
            }
        }

        Ok(())
    }

    /// Writes the changes of the node's state that earlier writes failed to store. Succeeds if
    /// there is nothing to write.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.store_unwritten()
    }

    fn read<T>(&self, name: &str, parse: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        let mut inner = self.inner();
        let bytes = inner.records.get(name)?;
        let parsed = parse(bytes);
        if parsed.is_none() && !inner.damaged.iter().any(|damaged| damaged == name) {
            inner.damaged.push(name.to_string());
        }
        parsed
    }

    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), StoreError> {
        self.write_all([(name.to_string(), content)])
    }

    fn write_all(
        &self,
        records: impl IntoIterator<Item = (String, Vec<u8>)>,
    ) -> Result<(), StoreError> {
        self.hold(records);
        self.store_unwritten()
    }

    /// Changes entries in memory. The next write stores them.
    fn hold(&self, records: impl IntoIterator<Item = (String, Vec<u8>)>) {
        let mut inner = self.inner();
        for (name, content) in records {
            if inner.records.get(&name) != Some(&content) {
                inner.records.insert(name.clone(), content);
                inner.unwritten.insert(name);
            }
        }
    }

    fn store_unwritten(&self) -> Result<(), StoreError> {
        let Some(store) = &self.store else {
            return Err(self.last_error().unwrap_or(StoreError::NoStateDir));
        };

        let _disk_access = self.disk_access();
        let encoded: Vec<(String, Option<Vec<u8>>)> = {
            let inner = self.inner();
            inner
                .unwritten
                .iter()
                .map(|name| (name.clone(), inner.encoded(name)))
                .collect()
        };

        if encoded.is_empty() {
            return Ok(());
        }

        let unread = self.inner().unread.clone();
        if let Some(why) = unread
            && !store.read()?.is_empty()
        {
            return Err(why);
        }

        self.inner().unread = None;
        let changes: Vec<(&str, Option<&[u8]>)> = encoded
            .iter()
            .map(|(name, bytes)| (name.as_str(), bytes.as_deref()))
            .collect();
        let written = store.write(&changes);
        let mut inner = self.inner();
        inner.last_error = written.clone().err();

        if written.is_ok() {
            // Records that have changed meanwhile still have to be written.
            for (name, as_written) in &encoded {
                let content = as_written.as_ref().map(|encoded| &encoded[CHECKSUM..]);
                if inner.records.get(name).map(Vec::as_slice) == content {
                    inner.unwritten.remove(name);
                }
            }
        }

        written
    }

    fn disk_access(&self) -> MutexGuard<'_, ()> {
        lock(&self.disk_access)
    }

    fn inner(&self) -> MutexGuard<'_, NodeStoreInner> {
        lock(&self.inner)
    }
}

impl NodeStoreInner {
    /// Verifies and migrates the entries of a file.
    fn decode(stored: &StoredRecords) -> Result<Self, StoreError> {
        let mut inner = Self::default();
        for (name, encoded) in stored {
            match verify_checksum(name, encoded) {
                Some(content) => _ = inner.records.insert(name.clone(), content.to_vec()),
                None => inner.damaged.push(name.clone()),
            }
        }

        inner.unwritten = migrate::node_state(&mut inner.records)?;
        Ok(inner)
    }

    fn encoded(&self, name: &str) -> Option<Vec<u8>> {
        Some(add_checksum(name, self.records.get(name)?))
    }
}

/// Returns a node's next generation, the number that identifies one run of the node. A number is
/// never repeated if the clock is set back, and hardly ever after the loss of a disk.
pub fn next_generation(stored: Option<u64>, wall: SystemTime) -> u64 {
    let now = unix_time(wall).as_millis();
    let now = u64::try_from(now).unwrap_or(u64::MAX);
    stored.map_or(now, |stored| now.max(stored.saturating_add(1)))
}

const CHECKSUM: usize = 8;

/// Encodes a record for the disk: the first bytes of a hash over its name and content, then the
/// content.
fn add_checksum(name: &str, content: &[u8]) -> Vec<u8> {
    [&hash(name, content)[..], content].concat()
}

fn verify_checksum<'a>(name: &str, encoded: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, content) = encoded.split_first_chunk::<CHECKSUM>()?;
    (*checksum == hash(name, content)).then_some(content)
}

fn hash(name: &str, content: &[u8]) -> [u8; CHECKSUM] {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(name.as_bytes());
    context.update(&[0]);
    context.update(content);
    *context
        .finish()
        .as_ref()
        .first_chunk()
        .expect("SHA-256 has 32 bytes")
}

impl StoreError {
    fn io(file: &Path, error: &io::Error) -> Self {
        let file = file.to_owned();
        match error.kind() {
            io::ErrorKind::WouldBlock => Self::InUse { file },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { file },
            // The error of a write to a file that could only be opened for reading.
            _ if error.raw_os_error() == Some(EBADF) => Self::NotWritable { file },
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                Self::NotWritable { file }
            }
            io::ErrorKind::UnexpectedEof => Self::Damaged { file },
            _ => Self::Disk {
                file,
                error: error.to_string().into(),
            },
        }
    }
}

const EBADF: i32 = 9;

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoStateDir => {
                f.write_str("nothing is persisted because `state_dir` is not set in [node]")
            }
            Self::InUse { file } => write!(
                f,
                "{} is in use by another process; each node needs its own state directory",
                file.display()
            ),
            Self::Full { file } => {
                write!(f, "cannot write {}: the disk is full", file.display())
            }
            Self::NotWritable { file } => {
                write!(f, "cannot write {}: permission denied", file.display())
            }
            Self::NotReadable { file } => write!(
                f,
                "cannot read {}: permission denied; the directory and its files must be owned by \
                 the node's user, and commands must run as that user or root",
                file.display()
            ),
            Self::Damaged { file } => {
                write!(
                    f,
                    "{} is corrupt and was left untouched; move it aside to let the node rejoin \
                     with a join token",
                    file.display()
                )
            }
            Self::NewerFormat { file } => write!(
                f,
                "{} was written by a later release of shoal and was left untouched; run that \
                 release, or restore a backup from before the upgrade into an empty `state_dir`",
                file.display()
            ),
            Self::Disk { file, error } => write!(f, "{}: {error}", file.display()),
        }
    }
}

impl std::error::Error for StoreError {}

#[cfg(test)]
mod tests;
