//! The records that are replicated to all nodes of a cluster: clients, API keys and the audit log.
//! Each node keeps them in memory, on disk, and in the API key registry that requests read.
//!
//! A change made on this node is written to disk before it takes effect. A change that was reported
//! as successful therefore survives a crash; if the write fails, nothing is changed and requests
//! are served as before. Records from other nodes take effect at once and are written later,
//! because the sender already has them on disk. `node/membership/src/cluster_node/record_sync.rs`
//! sends each change to every connected peer.
//!
//! `clients` carries out operators' commands. The merging of records is in `cluster::replica`, and
//! the checking of keys in `actors::credentials`.

pub mod acme;
pub mod audit;
pub mod backlogs;
pub mod clients;
mod logouts;
mod lost_keys;
pub mod passwords;
mod peppers;
pub mod previous_release;
mod record_writer;

pub use self::record_writer::RecordWriter;

use actors::credentials::{
    api_keys::ApiKeyRegistry,
    record_content::{API_KEY_PROOF_GROUP, ApiKeyProof, from_json},
};
use cluster::{
    World,
    documents::ChangeRecord,
    hybrid_clock::Hlc,
    lock, log,
    replica::{
        LOST_MAX, LostEdit, OldRevocation, Record, RecordEdit, RecordId, RecordKind, RecordRefusal,
        Replica, read_batch,
    },
    store::{LoadedExtras, RECORDS_FILE, RecordStore, StoreError, migrate},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::sync::Notify;

pub struct ReplicatedRecords {
    world: Arc<dyn World>,
    /// This node's name, which replicated records carry as the origin of the changes made here.
    pub origin: Arc<str>,
    store: RecordStore,
    /// Serialises writes of replicated records to the disk, which may take any time. Taken before
    /// `state`, and never by code that only reads or merges.
    write_lock: Mutex<()>,
    state: Mutex<RecordState>,
    /// Whether the disk has not responded for too long.
    hangs: AtomicBool,
    /// Wakes the [`RecordWriter`].
    work_available: Notify,
    /// Notified after each attempt to write replicated records to disk.
    write_tried: Notify,
    /// The hash over all replicated records in `state.replica`. This and the next fields are copies
    /// that can be read while `state` is locked.
    root: Mutex<u128>,
    old_revocation: Mutex<Option<OldRevocation>>,
    last_error: Mutex<Option<StoreError>>,
    /// Used share of the space for replicated records, in thousandths.
    fill_ratio: AtomicU32,
    /// The number of replicated records that are not on disk yet.
    unwritten: AtomicUsize,
    /// The sequence number of this node's latest audit log entry.
    audit_number: AtomicU64,
    /// The sequence number of this node's latest audit log entry that is on disk.
    audit_number_on_disk: AtomicU64,
    /// Whether there was no space for the latest entry of the audit log.
    is_audit_full: AtomicBool,
    pub keys: Arc<ApiKeyRegistry>,
    /// The decoded records of changes to configuration documents.
    documents: Mutex<BTreeMap<RecordId, ChangeRecord>>,
    /// The records of changes to configuration documents that this node may not have applied yet.
    unfollowed: Mutex<BTreeMap<RecordId, ChangeRecord>>,
    /// Wakes the task that applies changes to configuration documents.
    pub document_changed: Notify,
    /// The replicated records of ACME accounts, orders and certificates.
    acme: Mutex<BTreeMap<RecordId, Record>>,
    /// Wakes the task that acts on changes to ACME accounts, orders and certificates.
    pub acme_changed: Notify,
    /// Notified when a token or a login session is revoked. Wakes the open streams of all login
    /// sessions.
    pub token_revoked: Arc<Notify>,
    backlogs: Mutex<BTreeMap<RecordId, backlogs::NodeBacklog>>,
    withdrawn_keys: Mutex<lost_keys::WithdrawnKeys>,
    change_lock: Mutex<()>,
    /// Whether this node started without any replicated records on its disk. Other nodes may still
    /// have records that it made earlier.
    is_blank: bool,
    /// Why this node may lack replicated records that other nodes have, and since when.
    catching_up: Mutex<Option<(CatchUpReason, Instant)>>,
}

/// Why a node may lack replicated records that other nodes have. It is not ready for requests until
/// it has them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CatchUpReason {
    /// The node has just joined the cluster or lost its disk, and may lack any replicated record.
    /// It answers API keys with 503, and allows no changes to records.
    Joined,
    /// The node was restarted or has the records of one peer, and lacks only recent changes, such
    /// as revocations. Changes are allowed.
    Restarted,
}
#[derive(Default)]
struct RecordState {
    replica: Replica,
    /// The replicated records that are in effect and not on disk yet.
    unwritten: BTreeSet<RecordId>,
    /// The replicated records in `unwritten` that have shrunk or were removed. They are written
    /// first, because a full disk accepts nothing else.
    smaller: BTreeSet<RecordId>,
    /// The latest edits of replicated records that lost against a concurrent edit and are not on
    /// disk yet.
    unwritten_lost: VecDeque<LostEdit>,
    /// Edits of replicated records that lost a conflict and were dropped from the list of such
    /// edits, but have yet to be deleted from the disk. Any beyond `LOST_MAX` are removed at the
    /// next start.
    forgotten: VecDeque<LostEdit>,
    /// Since when another process has been using the file that stores the replicated records.
    in_use: Option<Instant>,
    /// The end of this node's part of the audit log.
    audit_tail: audit::AuditTail,
}

/// Why a replicated record, such as a client or an API key, was not changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordWriteError {
    Refused(RecordRefusal),
    /// The disk failed.
    Disk(StoreError),
    /// This node has not received all replicated records yet, so the change might clash with a
    /// record of the same name on another node.
    NotCaughtUp,
    /// The cluster refuses this node, so no other node would learn of the change.
    NodeRefused,
    /// Neither this node nor another member has a `state_dir`.
    Diskless,
}

/// Result of merging a batch of replicated records from another node.
#[derive(Default)]
pub struct BatchResult {
    /// The replicated records of a peer's batch that were new to this node.
    pub changed: Vec<Record>,
    /// Newer versions of replicated records, which the peer that sent the batch lacks.
    pub missing_at_sender: Vec<Record>,
    /// The number of replicated records in a peer's batch that were refused or unreadable.
    pub refused: usize,
    /// The reason for the last refusal of a replicated record in a peer's batch; `None` if that
    /// record was unreadable.
    pub why: Option<RecordRefusal>,
    /// The same, without audit log entries, whose absence changes no response.
    pub why_serious: Option<RecordRefusal>,
    /// The last replicated record of a peer's batch, whether or not it was accepted.
    pub last: Option<RecordId>,
}

/// Used share of the space for replicated records, in thousandths, from which on a warning is
/// logged.
const NEARLY_FULL: u32 = 800;

impl ReplicatedRecords {
    /// Loads the replicated records from the disk. Blocks.
    pub fn open(
        world: Arc<dyn World>,
        site: &config::NodeConfig,
        keys: Arc<ApiKeyRegistry>,
    ) -> Self {
        let disk = world.disk();
        let is_new = site
            .state_dir
            .as_ref()
            .is_some_and(|directory| disk.is_absent(&directory.join(RECORDS_FILE)));

        let records = Self::from_parts(world, site.name.clone(), keys, |take| {
            RecordStore::open(disk, site.state_dir.as_deref(), take)
        });
        Self {
            is_blank: is_new || records.store.last_error().is_some(),
            ..records
        }
    }

    /// Creates a store that keeps replicated records in memory only.
    pub fn in_memory(world: Arc<dyn World>, origin: &str) -> Self {
        let disk = world.disk();
        Self::from_parts(world, origin.into(), Arc::default(), |take| {
            RecordStore::open(disk, None, take)
        })
    }

    fn from_parts(
        world: Arc<dyn World>,
        origin: Arc<str>,
        keys: Arc<ApiKeyRegistry>,
        open: impl FnOnce(&mut dyn FnMut(Record)) -> (RecordStore, LoadedExtras),
    ) -> Self {
        let wall = world.wall_time();
        let mut state = RecordState::default();
        let (store, loaded) = open(&mut |record| state.replica.load(&record));
        let error = store.last_error().cloned();
        if let Some(error) = &error {
            // With only a part of the records, keys could be valid whose revocation is in the other
            // part.
            state.replica = Replica::default();
            if *error != StoreError::NoStateDir {
                log!(
                    world.log(),
                    Error,
                    Records,
                    "{error}; this node will only use clients and API keys received from other \
                     nodes, and will not persist them"
                );
            }
        } else {
            let forgotten: Vec<LostEdit> = loaded
                .lost
                .into_iter()
                .filter_map(|lost| state.replica.keep_lost(lost, wall))
                .collect();
            state.add_dropped_edits(forgotten);
        }

        let mut documents = BTreeMap::new();
        let mut acme = BTreeMap::new();
        let mut backlogs = BTreeMap::new();
        let mut withdrawn_keys = lost_keys::WithdrawnKeys::default();
        keys.apply_records(state.replica.iter().inspect(|record| {
            documents.extend(ChangeRecord::from_record(record).map(|it| (record.id, it)));
            acme.extend((record.kind == RecordKind::ACME).then(|| (record.id, record.clone())));
            backlogs.extend(backlogs::NodeBacklog::from_record(record).map(|it| (record.id, it)));
            withdrawn_keys.apply(record);
        }));

        state.audit_tail = audit::find_tail(&state.replica, &origin, wall);
        if loaded.damaged > 0 {
            log!(
                world.log(),
                Error,
                Records,
                "skipped {} corrupt records in the on-disk store of clients, API keys and other \
                 cluster data; other nodes may have intact copies",
                loaded.damaged
            );
        }

        let records = Self {
            world,
            origin,
            store,
            root: Mutex::new(state.replica.root()),
            old_revocation: Mutex::default(),
            state: Mutex::new(state),
            write_lock: Mutex::default(),
            hangs: AtomicBool::new(false),
            work_available: Notify::new(),
            write_tried: Notify::new(),
            last_error: Mutex::new(error),
            fill_ratio: AtomicU32::new(0),
            unwritten: AtomicUsize::new(0),
            audit_number: AtomicU64::new(0),
            audit_number_on_disk: AtomicU64::new(0),
            is_audit_full: AtomicBool::new(false),
            keys,
            unfollowed: Mutex::new(documents.clone()),
            documents: Mutex::new(documents),
            document_changed: Notify::new(),
            acme: Mutex::new(acme),
            acme_changed: Notify::new(),
            token_revoked: Arc::default(),
            backlogs: Mutex::new(backlogs),
            withdrawn_keys: Mutex::new(withdrawn_keys),
            change_lock: Mutex::default(),
            is_blank: false,
            catching_up: Mutex::default(),
        };
        records.publish(&records.state(), &[]);
        records
    }

    /// Why this node still catches up with other nodes, and for how long it has.
    pub fn catching_up(&self) -> Option<(CatchUpReason, Duration)> {
        let (reason, since) = (*self.lock_catching_up())?;
        Some((reason, self.world.now().saturating_duration_since(since)))
    }

    pub fn start_catching_up(&self, reason: CatchUpReason) {
        *self.lock_catching_up() = Some((reason, self.world.now()));
        self.keys
            .is_incomplete
            .store(reason == CatchUpReason::Joined, Relaxed);
    }

    /// Answers credentials with 503 until `finish_catching_up`, at a node that stays ready.
    pub fn set_incomplete(&self) {
        self.keys.is_incomplete.store(true, Relaxed);
    }

    pub fn finish_catching_up(&self) {
        self.keys.is_incomplete.store(false, Relaxed);
        *self.lock_catching_up() = None;
    }

    /// Whether the node waits for the records of its cluster, and may lack any of them.
    pub fn is_incomplete(&self) -> bool {
        self.keys.is_incomplete.load(Relaxed)
    }

    /// Returns whether the file of the records exists and has all of them. Creates it if there are
    /// none. Blocks.
    pub fn complete_file(&self) -> bool {
        let _at_work = self.write_lock();
        self.unwritten.load(Relaxed) == 0 && (self.root() != 0 || self.store.create().is_ok())
    }

    fn lock_catching_up(&self) -> MutexGuard<'_, Option<(CatchUpReason, Instant)>> {
        lock(&self.catching_up)
    }

    /// Whether this node started without any replicated records on its disk.
    pub fn is_blank(&self) -> bool {
        self.is_blank
    }

    /// Locks out other changes to replicated records on this node, for code that checks a record
    /// before it changes it.
    pub fn lock_changes(&self) -> MutexGuard<'_, ()> {
        lock(&self.change_lock)
    }

    /// Edits replicated records, writing them to disk before they take effect. Blocks.
    pub fn write(&self, edits: Vec<RecordEdit>) -> Result<Vec<Record>, RecordWriteError> {
        if self.is_incomplete() {
            return Err(RecordWriteError::NotCaughtUp);
        }
        if self.keys.is_refused.load(Relaxed) {
            return Err(RecordWriteError::NodeRefused);
        }

        self.check_disk()?;
        let _at_work = self.write_lock();
        let wall = self.world.wall_time();
        let edited = {
            let state = self.state();
            let edited = edits
                .into_iter()
                .map(|edit| state.replica.prepare_edit(edit, &self.origin, wall));
            edited
                .collect::<Result<Vec<Record>, RecordRefusal>>()
                .map_err(RecordWriteError::Refused)?
        };

        let writes: Vec<_> = edited
            .iter()
            .map(|record| (record.id, record.encode()))
            .collect();
        let written = self.store.write_with_retry(&writes);
        let mut state = self.state();
        match written {
            // Without a `state_dir` nothing is stored, which is logged at the start.
            Ok(()) if state.unwritten.is_empty() => self.set_error(None),
            Ok(()) | Err(StoreError::NoStateDir) => {}
            Err(error) => {
                self.set_error(Some(error.clone()));
                return Err(RecordWriteError::Disk(error));
            }
        }

        let settled: Vec<Result<Record, RecordRefusal>> = edited
            .into_iter()
            .map(|record| state.apply_written(record, wall))
            .collect();
        let refused = settled
            .iter()
            .find_map(|settled| settled.as_ref().err().copied());
        let changed: Vec<Record> = settled.into_iter().flatten().collect();
        self.publish(&state, &changed);

        refused.map_or(Ok(changed), |refused| {
            Err(RecordWriteError::Refused(refused))
        })
    }

    /// Adds an entry to the audit log. The command has already been carried out, so the entry takes
    /// effect before it is stored: see [`Self::wait_for_audit`].
    pub(crate) fn append_audit(
        &self,
        next: impl FnOnce(&audit::AuditTail) -> (RecordEdit, audit::AuditTail),
    ) -> Vec<Record> {
        let mut state = self.state();
        let (edit, last) = next(&state.audit_tail);
        match state
            .replica
            .prepare_edit(edit, &self.origin, self.world.wall_time())
        {
            Ok(entry) => {
                self.audit_number.store(last.number(), Relaxed);
                state.audit_tail = last;
                self.is_audit_full.store(false, Relaxed);
                state.replica.load(&entry);
                state.unwritten.insert(entry.id);
                self.publish(&state, std::slice::from_ref(&entry));
                self.work_available.notify_one();
                vec![entry]
            }
            Err(RecordRefusal::Full) if !self.is_audit_full.swap(true, Relaxed) => {
                log!(
                    self.world.log(),
                    Warn,
                    Records,
                    "audit log is full; admin commands are recorded only in the access log until \
                     older entries expire"
                );
                Vec::new()
            }
            // An entry is never too long, and never of another kind.
            Err(_) => Vec::new(),
        }
    }

    /// Merges a batch of replicated records from another node. It takes effect before it is stored:
    /// an API key that was revoked elsewhere is refused at once.
    pub fn merge_batch(&self, batch: &[u8]) -> BatchResult {
        self.merge(read_batch(batch).map(|mut record| {
            if let Some(record) = &mut record {
                migrate::record(record);
            }
            record
        }))
    }

    /// Returns the clients to which a batch gives keys of this node, and which neither the batch nor
    /// the node has. Such a key would be refused from the merge until its new client arrives.
    pub fn missing_clients(&self, batch: &[u8]) -> Vec<RecordId> {
        let records: BTreeMap<_, _> = read_batch(batch).flatten().map(|it| (it.id, it)).collect();
        let state = self.state();
        let is_held = |id| state.replica.encoded([id]).next().is_some();

        let mut missing = BTreeSet::new();
        for (id, record) in &records {
            // Only an import gives a key to another client.
            if record.kind == RecordKind::API_KEY
                && record.end.is_none()
                && is_held(*id)
                && let Some(proof) = from_json::<ApiKeyProof>(record.content(API_KEY_PROOF_GROUP))
                && proof.source.is_some()
                && let Some(client) = RecordId::parse(&proof.owner)
                && !records.contains_key(&client)
                && !is_held(client)
            {
                missing.insert(client);
            }
        }

        missing.into_iter().collect()
    }

    /// Merges records that this node has [amended](Record::amend), and returns those that change.
    fn merge_own(&self, records: Vec<Record>) -> Vec<Record> {
        self.merge(records.into_iter().map(Some)).changed
    }

    /// `None` stands for a record that could not be read.
    fn merge(&self, records: impl Iterator<Item = Option<Record>>) -> BatchResult {
        let wall = self.world.wall_time();
        let mut state = self.state();
        let mut result = BatchResult::default();
        let mut lost = Vec::new();
        let mut forgotten = Vec::new();
        for record in records {
            result.last = record.as_ref().map(|record| record.id).or(result.last);
            let is_audit = record
                .as_ref()
                .is_some_and(|record| record.kind == RecordKind::AUDIT);
            let merged = match record.map(|record| state.replica.merge(record, wall)) {
                Some(Ok(merged)) => merged,
                refused => {
                    result.refused += 1;
                    result.why = refused.and_then(Result::err);
                    if !is_audit {
                        result.why_serious = result.why.or(result.why_serious);
                    }
                    continue;
                }
            };

            if merged.is_sender_behind {
                result.missing_at_sender.push(merged.record.clone());
            }

            lost.extend(merged.lost);
            forgotten.extend(merged.forgotten);
            if merged.changed {
                state.unwritten.insert(merged.record.id);
                result.changed.push(merged.record);
            }
        }

        if !result.changed.is_empty() || !lost.is_empty() {
            self.publish(&state, &result.changed);
            state.add_lost_edits(lost);
            state.add_dropped_edits(forgotten);
            self.work_available.notify_one();
        }

        result
    }

    /// Whether there was no space for the latest entry of the audit log.
    pub fn is_audit_full(&self) -> bool {
        self.is_audit_full.load(Relaxed)
    }

    fn publish(&self, state: &RecordState, records: &[Record]) {
        self.keys.apply_records(records);
        if records
            .iter()
            .any(|record| record.kind == RecordKind::REVOKED_TOKEN)
        {
            self.token_revoked.notify_waiters();
        }

        for change in records.iter().filter_map(ChangeRecord::from_record) {
            lock(&self.unfollowed).insert(change.id(), change.clone());
            lock(&self.documents).insert(change.id(), change);
            self.document_changed.notify_one();
        }

        for record in records
            .iter()
            .filter(|record| record.kind == RecordKind::ACME)
        {
            lock(&self.acme).insert(record.id, record.clone());
            self.acme_changed.notify_one();
        }

        for (id, backlog) in records
            .iter()
            .filter_map(|record| Some((record.id, backlogs::NodeBacklog::from_record(record)?)))
        {
            lock(&self.backlogs).insert(id, backlog);
        }
        for record in records {
            lock(&self.withdrawn_keys).apply(record);
        }

        self.update_counts(state);
        *lock(&self.root) = state.replica.root();
        *lock(&self.old_revocation) = state.replica.old_revocation(self.wall());

        let fill = (state.replica.fill() * 1_000.0) as u32;
        if fill >= NEARLY_FULL && self.fill_ratio.swap(fill, Relaxed) < NEARLY_FULL {
            log!(
                self.world.log(),
                Warn,
                Records,
                "storage for clients, API keys and the audit log is 80% full; creating keys will \
                 fail once it is full"
            );
        }

        self.fill_ratio.store(fill, Relaxed);
    }

    /// Used share of the space for replicated records, from 0 to 1.
    pub fn fill(&self) -> f64 {
        f64::from(self.fill_ratio.load(Relaxed)) / 1_000.0
    }

    /// Hash over all replicated records, equal on nodes that have the same ones.
    pub fn root(&self) -> u128 {
        *lock(&self.root)
    }

    pub fn old_revocation(&self) -> Option<OldRevocation> {
        *lock(&self.old_revocation)
    }

    pub fn wall(&self) -> SystemTime {
        self.world.wall_time()
    }

    pub fn random_bits<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        for some in bytes.chunks_mut(8) {
            some.copy_from_slice(&self.world.random_u64().to_le_bytes()[..some.len()]);
        }
        bytes
    }

    pub fn with_document_records<T>(
        &self,
        look: impl FnOnce(&BTreeMap<RecordId, ChangeRecord>) -> T,
    ) -> T {
        look(&lock(&self.documents))
    }

    /// Returns the changes to configuration documents that this node has not applied. `has` says
    /// whether a change is applied, and one that is will not be checked again.
    pub fn unfollowed_changes(&self, has: impl Fn(&ChangeRecord) -> bool) -> Vec<ChangeRecord> {
        let mut unfollowed = lock(&self.unfollowed);
        unfollowed.retain(|_, change| !has(change));
        unfollowed.values().cloned().collect()
    }

    pub fn with_replica<T>(&self, look: impl FnOnce(&Replica) -> T) -> T {
        look(&self.state().replica)
    }

    /// Whether this node has a replicated record in this version or a later one, and has written it
    /// to disk if it keeps records there.
    pub fn is_durable(&self, id: RecordId, stamp: Hlc) -> bool {
        let state = self.state();
        state.replica.knows(id, stamp) && !state.unwritten.contains(&id)
    }

    /// Why replicated records cannot be written to disk; `None` if they can.
    pub fn last_error(&self) -> Option<StoreError> {
        self.lock_error().clone()
    }

    fn set_error(&self, error: Option<StoreError>) {
        let mut before = self.lock_error();
        if let Some(new) = error
            .as_ref()
            .filter(|new| **new != StoreError::NoStateDir && before.as_ref() != Some(*new))
        {
            log!(
                self.world.log(),
                Error,
                Records,
                "{new}; this node cannot persist clients and API keys, but continues to serve \
                 requests"
            );
        }

        *before = error;
    }

    fn lock_error(&self) -> MutexGuard<'_, Option<StoreError>> {
        lock(&self.last_error)
    }

    fn write_lock(&self) -> MutexGuard<'_, ()> {
        lock(&self.write_lock)
    }

    fn state(&self) -> MutexGuard<'_, RecordState> {
        lock(&self.state)
    }
}

impl RecordState {
    /// Adds a replicated record that has just been written to disk. If another node has changed it
    /// during the write, both changes are merged, which is refused only if the result is too long;
    /// then the caller gets an error although its change is on the disk.
    fn apply_written(
        &mut self,
        written: Record,
        wall: SystemTime,
    ) -> Result<Record, RecordRefusal> {
        if !self.unwritten.contains(&written.id) || self.replica.get(written.id).is_none() {
            self.replica.load(&written);
            return Ok(written);
        }

        let merged = self.replica.merge(written, wall)?;
        self.add_lost_edits(merged.lost);
        self.add_dropped_edits(merged.forgotten);
        Ok(merged.record)
    }

    fn add_lost_edits(&mut self, lost: Vec<LostEdit>) {
        self.unwritten_lost.extend(lost);
        keep_latest(&mut self.unwritten_lost);
    }

    fn add_dropped_edits(&mut self, forgotten: Vec<LostEdit>) {
        self.forgotten.extend(forgotten);
        keep_latest(&mut self.forgotten);
    }
}

fn keep_latest(words: &mut VecDeque<LostEdit>) {
    words.drain(..words.len().saturating_sub(LOST_MAX));
}

impl fmt::Display for RecordWriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(refused) => refused.fmt(f),
            Self::NodeRefused => f.write_str(
                "the cluster refuses this node, so no other node would learn of the change; use \
                 another node (see `shoal status` for details)",
            ),
            Self::Diskless => f.write_str(
                "no running node has a `state_dir`, so this would be lost; start a member that has \
                 one, or add `state_dir = \"/var/lib/shoal\"` to [node] and restart this node",
            ),
            Self::NotCaughtUp => f.write_str(
                "this node just joined and is still syncing clients and API keys; retry shortly or \
                 use another node (see `shoal status` for details)",
            ),
            Self::Disk(error) => write!(
                f,
                "{error}; nothing was changed, and traffic is not affected"
            ),
        }
    }
}

impl std::error::Error for RecordWriteError {}

#[cfg(test)]
mod tests;
