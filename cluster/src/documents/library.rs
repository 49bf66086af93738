//! A node's store (library) of configuration document revisions and their blobs, in memory and on
//! disk. It also decides which to retain.
//!
//! A change is accepted only once all blobs needed to serve it are present, so the library always
//! provides a complete configuration. Other blobs, such as those of uncommitted changes (drafts),
//! stay in memory for [`UNUSED_KEPT`].

use super::{
    BlobId, Change, ChangeSet, CrashGuard, DocumentList, Head, Heads, blob::to_json,
    decode_content, list::ListPart,
};
use crate::{
    lock,
    store::{DocumentStore, GUARD, StoreError},
};
use bytes::Bytes;
use config::DocumentContent;
use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, VecDeque},
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::{Duration, Instant},
};

/// How many revisions of each configuration document are kept in its history.
pub const HISTORY_KEPT: usize = 20;

/// The most bytes that the earlier revisions of all configuration documents may take together. The
/// oldest are dropped first.
const HISTORY_BYTES: usize = 64 << 20;

/// The most bytes that all blobs (the contents, revisions and version lists of configuration
/// documents) may take together.
const BYTES_MAX: usize = 512 << 20;

const UNUSED_KEPT: Duration = Duration::from_secs(2 * 60);

/// The most shards of document lists that are cached in decoded form: enough for the current list
/// and those of nearly 200 changes before it.
const DECODED_PARTS_MAX: usize = 256;

const BLOB: &str = "blob/";
const HEAD: &str = "head/";

pub struct Library {
    store: DocumentStore,
    /// Held while the disk is written, which may take any time. Taken before `state`.
    disk_access: Mutex<()>,
    state: Mutex<LibraryState>,
}

#[derive(Default)]
struct LibraryState {
    blobs: HashMap<BlobId, Blob>,
    bytes: usize,
    /// The shards of configuration document lists that are cached in decoded form, the oldest
    /// first.
    decoded_parts: VecDeque<BlobId>,
    heads: Heads,
    /// The hashes of the change sets (atomic changes of several documents) that revisions in
    /// `heads` belong to, but whose own blobs have not arrived yet.
    awaited_sets: BTreeSet<BlobId>,
    /// A counter that grows when the documents' latest revisions (`heads`) change, or an awaited
    /// change set arrives.
    generation: u64,
    guard: CrashGuard,
    stored_guard: Bytes,
    /// The entries that the next write to the disk stores, by key; `None` deletes an entry.
    unwritten: BTreeMap<String, Option<Bytes>>,
    last_error: Option<StoreError>,
}

struct Blob {
    bytes: Bytes,
    used: Instant,
    /// Whether the blob is on the disk, or waits to be written.
    is_kept: bool,
    /// The decoded configuration document, cached while in use so that an unchanged one is
    /// recognised by pointer equality. This copy counts towards no memory limit.
    content: Option<Arc<DocumentContent>>,
    /// The blob decoded as one shard of a list of configuration document versions. `None` inside if
    /// it is not a valid one.
    part: OnceLock<Option<Arc<ListPart>>>,
    /// Whether the blob is a shard of a configuration document list, and the contents of all its
    /// documents are stored. A configuration change then need not check them.
    is_whole: bool,
}

impl Blob {
    fn new(bytes: Bytes, used: Instant, is_kept: bool) -> Self {
        Self {
            bytes,
            used,
            is_kept,
            content: None,
            part: OnceLock::new(),
            is_whole: false,
        }
    }

    fn decoded_part(&self) -> Option<&Arc<ListPart>> {
        self.part.get()?.as_ref()
    }
}

/// The error that the node's store of configuration documents has no room for another blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LibraryFull;

impl fmt::Display for LibraryFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the configuration store is full: configuration documents, their history and \
             uncommitted changes from the last two minutes have reached the {} MiB limit",
            BYTES_MAX >> 20
        )
    }
}

impl Library {
    /// Loads the blobs and revisions from the disk, blocking. Damaged ones are left out, and
    /// fetched from peers again.
    pub fn open(store: DocumentStore, now: Instant) -> Self {
        let mut state = LibraryState::default();
        let mut heads = Vec::new();
        let read = store.each(|name, bytes| {
            if name.starts_with(BLOB) {
                state.bytes += bytes.len();
                state.blobs.insert(
                    BlobId::from_bytes(bytes),
                    Blob::new(Bytes::copy_from_slice(bytes), now, true),
                );
            } else if name.starts_with(HEAD) {
                heads.extend(bytes.try_into().ok().map(BlobId));
            } else if name == GUARD {
                state.guard = serde_json::from_slice(bytes).unwrap_or_default();
            }
        });
        state.last_error = read.err();
        state.stored_guard = to_json(&state.guard);

        for id in heads {
            if let Some(head) = state.head(id)
                && state.missing(id, false).is_empty()
            {
                state.await_set(&head);
                state.heads.insert(head);
            }
        }

        if state
            .heads
            .latest()
            .is_some_and(|latest| !state.missing(latest.id, true).is_empty())
        {
            state.heads = Heads::default();
        }

        Self {
            store,
            disk_access: Mutex::default(),
            state: Mutex::new(state),
        }
    }

    pub fn add(&self, bytes: Bytes, now: Instant) -> Result<BlobId, LibraryFull> {
        let id = BlobId::from_bytes(&bytes);
        self.state().add(id, bytes, now).map(|()| id)
    }

    pub fn add_list(&self, list: &DocumentList, now: Instant) -> Result<BlobId, LibraryFull> {
        let (id, index) = list.encode();
        let mut state = self.state();
        for part in list.filled_parts() {
            let (id, bytes) = part.encode();
            state.add(*id, bytes.clone(), now)?;
            if state.blobs[id].part.set(Some(part.clone())).is_ok() {
                state.decoded_parts.push_back(*id);
            }
        }

        while state.decoded_parts.len() > DECODED_PARTS_MAX
            && let Some(oldest) = state.decoded_parts.pop_front()
        {
            state
                .blobs
                .entry(oldest)
                .and_modify(|blob| (blob.part, blob.is_whole) = (OnceLock::new(), false));
        }

        state.add(id, index, now).map(|()| id)
    }

    pub fn blob(&self, id: BlobId) -> Option<Bytes> {
        self.state().blob(id).cloned()
    }

    pub fn head(&self, id: BlobId) -> Option<Arc<Head>> {
        self.state().head(id)
    }

    pub fn list(&self, id: BlobId) -> Option<DocumentList> {
        self.state().list(id)
    }

    pub fn content(&self, id: BlobId) -> Option<Arc<DocumentContent>> {
        self.state().content(id)
    }

    pub fn set(&self, id: BlobId) -> Option<ChangeSet> {
        self.state().set(id)
    }

    /// Returns all revisions of the configuration change whose last revision is `lead`, or `None`
    /// if a part of it is missing.
    pub fn change(&self, lead: BlobId) -> Option<Change> {
        let state = self.state();
        let lead = state.head(lead)?;
        let others = state
            .rest_of_set(&lead)?
            .into_iter()
            .map(|id| state.head(id));
        others
            .chain([Some(lead)])
            .collect::<Option<_>>()
            .map(Change)
    }

    /// Returns the list of configuration documents and their versions that was served before the
    /// revision `head` was made.
    pub fn list_before(&self, head: &Head) -> Option<DocumentList> {
        let state = self.state();
        state.list(
            head.revision
                .set
                .map_or(Some(head.revision.list), |set| Some(state.set(set)?.before))?,
        )
    }

    /// Returns the blobs to fetch next for a configuration document's revision; they may refer to
    /// further blobs. Set `with_list` for the latest change, because its list of all document
    /// versions is served and is therefore needed too.
    pub fn missing(&self, revision: BlobId, with_list: bool) -> Vec<BlobId> {
        let state = self.state();
        state
            .wanted(revision, with_list)
            .into_iter()
            .filter(|id| !state.blobs.contains_key(id))
            .collect()
    }

    /// Marks the blobs of a configuration document's uncommitted revision as used now, so that they
    /// are kept for another `UNUSED_KEPT`.
    pub fn touch(&self, revision: BlobId, now: Instant) {
        let mut state = self.state();
        for id in state.wanted(revision, true) {
            state.blobs.entry(id).and_modify(|blob| blob.used = now);
        }
    }

    /// Marks the blobs that a document revision needs, so that the next write stores them on the
    /// disk.
    pub fn keep(&self, revision: BlobId) {
        let mut state = self.state();
        let wanted = state.wanted(revision, true);
        state.keep(wanted);
    }

    /// Accepts those of these document revisions whose blobs this node has, and returns the newly
    /// accepted ones. A revision that would be the latest of all is only accepted if the node also
    /// has the list of document versions that it was checked with.
    pub fn admit(&self, revisions: &[BlobId]) -> Vec<Arc<Head>> {
        let mut state = self.state();
        let whole = revisions
            .iter()
            .filter(|id| state.missing(**id, false).is_empty());
        let mut whole: Vec<Arc<Head>> = whole.filter_map(|id| state.head(*id)).collect();
        whole.sort_by(|a, b| a.order().cmp(&b.order()));

        let latest = state.heads.latest().cloned();
        while let Some(last) = whole.last().filter(|last| {
            latest
                .as_ref()
                .is_none_or(|latest| last.order() > latest.order())
        }) {
            if state.missing(last.id, true).is_empty() {
                let wanted = state.wanted(last.id, true);
                state.keep(wanted);
                break;
            }
            whole.pop();
        }

        whole.retain(|head| state.heads.insert(head.clone()));
        for head in &whole {
            state.keep(
                [head.id]
                    .into_iter()
                    .chain(head.revision.content)
                    .chain(head.revision.set),
            );
            state.await_set(head);
            state.unwritten.insert(
                format!("{HEAD}{}", head.record().id()),
                Some(Bytes::copy_from_slice(&head.id.0)),
            );
            state.generation += 1;
        }

        whole
    }

    pub fn generation(&self) -> u64 {
        self.state().generation
    }

    pub fn with_heads<T>(&self, look: impl FnOnce(&Heads) -> T) -> T {
        look(&self.state().heads)
    }

    /// Calls `act` with the crash guard, which tracks the configurations that the node has crashed
    /// with. [`Library::write`] stores the guard, with the document lists that it names.
    pub fn guard<T>(&self, act: impl FnOnce(&mut CrashGuard) -> T) -> T {
        act(&mut self.state().guard)
    }

    /// Returns the revisions of a configuration document that this node has stored, the latest
    /// first.
    pub fn history(&self, document: &str) -> Vec<Arc<Head>> {
        self.state().history(document).0
    }

    /// Drops the blobs that are no longer needed. Returns the ids of the missing blobs of the
    /// revision history, which peers may have.
    pub fn tidy(&self, now: Instant) -> Vec<BlobId> {
        let mut state = self.state();
        for blob in state.blobs.values_mut() {
            blob.is_whole = false;
        }

        // The contents of a list are in use for as long as its parts are.
        let parts: Vec<_> = state
            .blobs
            .values()
            .filter_map(|blob| Some((blob.decoded_part()?.clone(), blob.used)))
            .collect();

        for (part, used) in parts {
            for (_, id) in part.contents() {
                state
                    .blobs
                    .entry(id)
                    .and_modify(|blob| blob.used = blob.used.max(used));
            }
        }

        let mut kept: BTreeSet<BlobId> = state
            .heads
            .iter()
            .flat_map(|head| state.wanted(head.id, false))
            .collect();
        kept.extend(
            state
                .heads
                .latest()
                .into_iter()
                .flat_map(|latest| state.wanted(latest.id, true)),
        );

        kept.extend(
            state
                .guard
                .lists()
                .flat_map(|list| state.needed_by_list(list, None)),
        );

        let mut earlier = Vec::new();
        let mut missing = Vec::new();
        for document in state.heads.documents() {
            let (history, lacking) = state.history(document);
            missing.extend(lacking);
            earlier.extend(history);
        }

        earlier.sort_by(|a, b| b.order().cmp(&a.order()));
        let mut room = HISTORY_BYTES;
        for id in earlier.iter().flat_map(|head| {
            [head.id]
                .into_iter()
                .chain(head.revision.content)
                .chain(head.revision.set)
        }) {
            match state.blob(id) {
                Some(_) if kept.contains(&id) => {}
                Some(bytes) if bytes.len() <= room => _ = (room -= bytes.len(), kept.insert(id)),
                Some(_) => room = 0,
                None => missing.push(id),
            }
        }

        for (id, mut blob) in std::mem::take(&mut state.blobs) {
            blob.content
                .take_if(|content| Arc::strong_count(content) == 1);
            if kept.contains(&id) || now.saturating_duration_since(blob.used) < UNUSED_KEPT {
                state.blobs.insert(id, blob);
                continue;
            }

            state.bytes -= blob.bytes.len();
            if blob.is_kept {
                state.unwritten.insert(format!("{BLOB}{id}"), None);
            }
        }

        state.keep(kept);

        // With little room, what is fetched would be forgotten again.
        missing.retain(|id| room >= HISTORY_BYTES / 2 && !state.awaited_sets.contains(id));
        let awaited = std::mem::take(&mut state.awaited_sets);
        state.awaited_sets = state
            .heads
            .iter()
            .filter_map(|head| head.revision.set)
            .filter(|id| awaited.contains(id))
            .collect();

        missing.extend(&state.awaited_sets);
        missing.sort();
        missing.dedup();
        missing
    }

    /// Writes all pending changes to disk atomically, and blocks meanwhile. After an error, the
    /// next write tries again.
    pub fn write(&self) -> Result<(), StoreError> {
        let _writing = lock(&self.disk_access);
        let mut changes = {
            let mut state = self.state();
            let guard = to_json(&state.guard);
            if guard != state.stored_guard {
                let lists: BTreeSet<BlobId> =
                    [state.guard.good, state.guard.last, state.guard.attempt]
                        .into_iter()
                        .flatten()
                        .collect();
                let needed: Vec<BlobId> = lists
                    .into_iter()
                    .flat_map(|list| state.needed_by_list(list, None))
                    .collect();
                state.keep(needed);
                state.stored_guard = guard.clone();
                state.unwritten.insert(GUARD.into(), Some(guard));
            }

            std::mem::take(&mut state.unwritten)
        };

        if changes.is_empty() {
            return Ok(());
        }

        let written = self.store.write(&changes);
        let mut state = self.state();
        if written.is_err() {
            changes.append(&mut state.unwritten);
            state.unwritten = changes;
        }

        state.last_error = written.clone().err();
        written
    }

    /// Why the last access to the disk has failed.
    pub fn last_error(&self) -> Option<StoreError> {
        self.state().last_error.clone()
    }

    fn state(&self) -> MutexGuard<'_, LibraryState> {
        lock(&self.state)
    }
}

impl LibraryState {
    fn add(&mut self, id: BlobId, bytes: Bytes, now: Instant) -> Result<(), LibraryFull> {
        if let Some(blob) = self.blobs.get_mut(&id) {
            blob.used = now;
        } else if self.bytes + bytes.len() > BYTES_MAX {
            return Err(LibraryFull);
        } else {
            self.bytes += bytes.len();
            self.blobs.insert(id, Blob::new(bytes, now, false));
        }

        if self.awaited_sets.remove(&id) {
            self.keep([id]);
            self.generation += 1;
        }

        Ok(())
    }

    fn await_set(&mut self, head: &Head) {
        self.awaited_sets.extend(
            head.revision
                .set
                .filter(|set| !self.blobs.contains_key(set)),
        );
    }

    fn set(&self, id: BlobId) -> Option<ChangeSet> {
        serde_json::from_slice(self.blob(id)?).ok()
    }

    /// Returns the other document revisions of the configuration change whose last revision is
    /// `lead`, or `None` if a needed blob is missing.
    fn rest_of_set(&self, lead: &Head) -> Option<Vec<BlobId>> {
        let Some(set) = lead.revision.set else {
            return Some(Vec::new());
        };

        let list = self.list(lead.revision.list)?;
        let documents = self
            .set(set)?
            .documents
            .into_keys()
            .filter(|document| *document != lead.revision.document);

        documents
            .map(|document| Some(list.version(&document)?.revision))
            .collect()
    }

    fn keep(&mut self, ids: impl IntoIterator<Item = BlobId>) {
        let mut parts = Vec::new();
        for id in ids {
            let Some(blob) = self.blobs.get_mut(&id) else {
                continue;
            };

            if !std::mem::replace(&mut blob.is_kept, true) {
                self.unwritten
                    .insert(format!("{BLOB}{id}"), Some(blob.bytes.clone()));
            }

            if let Some(part) = blob.decoded_part()
                && !blob.is_whole
            {
                parts.push((id, part.clone()));
            }
        }

        for (id, part) in parts {
            let is_whole = part
                .contents()
                .all(|(_, content)| self.blobs.get(&content).is_some_and(|blob| blob.is_kept));
            self.blobs
                .entry(id)
                .and_modify(|blob| blob.is_whole = is_whole);
        }
    }

    fn content(&mut self, id: BlobId) -> Option<Arc<DocumentContent>> {
        let blob = self.blobs.get_mut(&id)?;
        if blob.content.is_none() {
            blob.content = decode_content(&blob.bytes).map(Arc::new);
        }
        blob.content.clone()
    }

    fn part(&self, id: BlobId) -> Option<&Arc<ListPart>> {
        let blob = self.blobs.get(&id)?;
        blob.part
            .get_or_init(|| ListPart::decode(id, &blob.bytes).map(Arc::new))
            .as_ref()
    }

    fn blob(&self, id: BlobId) -> Option<&Bytes> {
        self.blobs.get(&id).map(|blob| &blob.bytes)
    }

    fn head(&self, id: BlobId) -> Option<Arc<Head>> {
        Some(Arc::new(Head {
            id,
            revision: serde_json::from_slice(self.blob(id)?).ok()?,
        }))
    }

    fn list(&self, id: BlobId) -> Option<DocumentList> {
        DocumentList::from_parts(
            DocumentList::parts(self.blob(id)?)?
                .into_iter()
                .map(|part| self.part(part)),
        )
    }

    fn missing(&self, revision: BlobId, with_list: bool) -> Vec<BlobId> {
        let mut needed = self.needed(revision, with_list);
        needed.retain(|id| !self.blobs.contains_key(id));
        needed
    }

    /// Returns the hashes of the blobs that a configuration document's revision needs, with those
    /// of its list of document versions if `with_list` is set. The result lacks blobs that only a
    /// still missing blob refers to.
    fn needed(&self, revision: BlobId, with_list: bool) -> Vec<BlobId> {
        let Some(head) = self.head(revision) else {
            return vec![revision];
        };

        let mut needed: Vec<BlobId> = [revision]
            .into_iter()
            .chain(head.revision.content)
            .collect();
        if with_list {
            needed.extend(self.needed_by_list(head.revision.list, Some(&head.revision.document)));
        }

        needed
    }

    /// Returns the blobs that a document revision needs, plus those of its change set (an atomic
    /// change of several documents). A node can serve the latest change without the latter, but
    /// needs them for a trial of it, to merge it with others, and to return to the configuration
    /// before it.
    fn wanted(&self, revision: BlobId, with_list: bool) -> Vec<BlobId> {
        let mut wanted = self.needed(revision, with_list);
        let Some((set, head)) = self
            .head(revision)
            .and_then(|head| Some((head.revision.set?, head)))
        else {
            return wanted;
        };

        wanted.push(set);
        if with_list && let Some(set) = self.set(set) {
            wanted.extend(self.rest_of_set(&head).unwrap_or_default());
            wanted.extend(self.needed_by_list(set.before, None));
        }

        wanted
    }

    /// Returns the blobs that a list of configuration documents needs. It omits the content of the
    /// document `replaced`, and the contents in shards of the list that are already stored
    /// completely.
    fn needed_by_list(&self, id: BlobId, replaced: Option<&str>) -> Vec<BlobId> {
        let parts = self
            .blob(id)
            .and_then(|index| DocumentList::parts(index))
            .unwrap_or_default();
        let open = parts
            .iter()
            .filter(|part| self.blobs.get(part).is_some_and(|blob| !blob.is_whole))
            .filter_map(|part| self.part(*part));
        let contents = open
            .flat_map(|part| part.contents())
            .filter(|(name, _)| Some(&***name) != replaced)
            .map(|(_, content)| content);

        [id].into_iter()
            .chain(parts.iter().copied())
            .chain(contents)
            .collect()
    }

    /// Returns a document's recent revisions, latest first, and the ids of those that belong among
    /// them but are missing.
    fn history(&self, document: &str) -> (Vec<Arc<Head>>, Vec<BlobId>) {
        let mut next: BinaryHeap<(u64, BlobId)> = self
            .heads
            .get(document)
            .map(|head| (head.revision.stamp, head.id))
            .collect();
        let mut seen: BTreeSet<BlobId> = next.iter().map(|(_, id)| *id).collect();
        let mut history = Vec::new();
        let mut missing = Vec::new();

        while let Some(head) = next.pop().and_then(|(_, id)| self.head(id)) {
            history.push(head.clone());
            if history.len() == HISTORY_KEPT {
                break;
            }

            for id in head.revision.predecessors().filter(|id| seen.insert(*id)) {
                match self.head(id) {
                    Some(earlier) => next.push((earlier.revision.stamp, id)),
                    None => missing.push(id),
                }
            }
        }

        (history, missing)
    }
}
