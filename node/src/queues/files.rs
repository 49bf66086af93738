//! The files of one queue: its waiting messages, its dead letters, the states of requests, and whether it is paused.
//! Every call blocks.
//!
//! A message that moves between the two logs is synced in one before it is finished in the other.

use super::{
    log::{AppendError, Chunk, MessageLog, Position},
    message::{Envelope, Message, MessageId},
    moves::Moves,
    recent_ids::RecentIds,
    request_states::StateRecord,
    segment::RECORD_HEAD,
};
use bytes::Bytes;
use cluster::{DiskFile, World};
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The ending of the file that is locked while a node has the queue, and by which queues are found.
pub(super) const LOCK: &str = "queue";

const FILE_SIZE_MAX: u64 = 16 << 20;

/// How many files are kept although their messages are finished, for the ids in them.
const FILES_KEPT: usize = 2;

/// So many files of this size hold more states than a node remembers.
const STATE_FILES: (usize, u64) = (16, 512 << 10);

/// A full queue copies its messages into new files if they take less than an eighth of it, and at most this.
const COPIED_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct QueueFiles {
    world: Arc<dyn World>,
    _lock: Box<dyn DiskFile>,
    pause_file: PathBuf,
    pub(super) is_paused: bool,
    owner_file: PathBuf,
    /// The document whose messages these are. `None` until a document has had the queue.
    pub(super) owner: Option<Arc<str>>,
    pub(super) waiting: MessageLog,
    pub(super) dead: MessageLog,
    states: MessageLog,
    /// Those of earlier runs, until the queue has taken them.
    pub(super) restored: Vec<StateRecord>,
    moves: Moves,
    recent: RecentIds,
    file_size: u64,
    /// Sentences about failures that no caller of a method has been told.
    pub(super) trouble: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stored {
    Now,
    /// The same request with the same id.
    Earlier,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QueueRefusal {
    /// It has more than half of the queue's `size`, or more than its broker takes.
    TooLarge,
    /// Another request has its id.
    IdTaken,
    Full,
    /// The files cannot be opened or written, the broker is away or busy, or too much waits for either.
    Unavailable,
    /// The message may be stored all the same.
    Unconfirmed,
    /// A status page has a ticket that no node knows for this caller.
    UnknownTicket,
    /// The node that may know it does not answer.
    StateUnavailable,
}

/// What delivery has found out about a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    Finished,
    FailedAttempts(u8),
}

impl QueueFiles {
    pub(super) fn open(world: Arc<dyn World>, folder: &Path, name: &str) -> io::Result<Self> {
        let (disk, path) = (world.disk(), |ending: &str| folder.join(format!("{name}.{ending}")));
        let (lock, pause_file) = (disk.open(&path(LOCK))?, path("paused"));
        let (present, mut recent) = (disk.list(folder)?, RecentIds::default());
        let remember = |mut message: &[u8]| Envelope::read(&mut message).iter().for_each(|envelope| recent.add(envelope));
        let (waiting, damage) = MessageLog::open(world.clone(), path("waiting"), &present, remember)?;
        let (dead, more) = MessageLog::open(world.clone(), path("dead"), &present, |_| {})?;
        let mut restored = Vec::new();
        let (mut states, _) = MessageLog::open(world.clone(), path("states"), &present, |it| restored.extend(StateRecord::try_from(it)))?;
        states.is_synced = false;
        let (is_paused, trouble, moves) = (present.contains(&pause_file), [damage, more].concat(), Moves::default());
        let owner_file = path("owner");
        let owner = present.contains(&owner_file).then(|| disk.read(&owner_file)).transpose()?;
        Ok(Self {
            world,
            owner_file,
            owner: owner.map(|name| String::from_utf8_lossy(&name).trim().into()),
            _lock: lock,
            pause_file,
            is_paused,
            waiting,
            dead,
            states,
            restored,
            moves,
            recent,
            file_size: FILE_SIZE_MAX,
            trouble,
        })
    }

    pub(super) fn used(&self) -> u64 {
        self.waiting.bytes + self.dead.bytes
    }

    /// Stores messages with one sync. `size` bounds all files together.
    pub(super) fn store(&mut self, messages: &[(Envelope, Vec<u8>)], size: u64) -> Vec<Result<Stored, QueueRefusal>> {
        self.file_size = (size / 16).min(FILE_SIZE_MAX);
        let length = |message: &[u8]| (RECORD_HEAD + message.len()) as u64;
        let needed = messages.iter().map(|(_, message)| length(message)).sum::<u64>();
        self.delete_finished(if self.used() + needed > size { 0 } else { FILES_KEPT });
        let live = || self.waiting.waiting_bytes();
        if self.used() + needed > size && self.waiting.bytes > size / 4 && live() <= (self.waiting.bytes / 8).min(COPIED_BYTES_MAX) {
            let copied = self.copy_forward();
            self.note("messages cannot be copied into a new file", copied);
        }
        let (mut room, mut taken, mut in_batch) = (size.saturating_sub(self.used()), Vec::new(), HashMap::new());
        // Each with whether it holds only if this write succeeds.
        let mut results = Vec::with_capacity(messages.len());
        for (envelope, message) in messages {
            let repeated = |earlier| if Some(earlier) == envelope.fingerprint { Ok(Stored::Earlier) } else { Err(QueueRefusal::IdTaken) };
            results.push(match (self.recent.find(envelope), in_batch.get(&envelope.id)) {
                (Some(earlier), _) => (repeated(earlier), false),
                (None, Some(earlier)) => (repeated(*earlier), true),
                (None, None) if length(message) > room => (Err(QueueRefusal::Full), false),
                (None, None) => {
                    room -= length(message);
                    in_batch.extend(envelope.fingerprint.map(|fingerprint| (envelope.id, fingerprint)));
                    taken.push((envelope, &message[..]));
                    (Ok(Stored::Now), true)
                }
            });
        }
        let written: Vec<_> = taken.iter().map(|(_, message)| *message).collect();
        let failure = if written.is_empty() { None } else { self.waiting.append(&written, self.file_size).err() };
        let refusal = failure.map(|failure| {
            let refusal = if matches!(failure, AppendError::NotStored(_)) { QueueRefusal::Unavailable } else { QueueRefusal::Unconfirmed };
            self.note("messages cannot be stored", Err(failure.into()));
            // That may make room on a full disk.
            self.delete_finished(0);
            refusal
        });
        taken.iter().filter(|_| refusal.is_none()).for_each(|(envelope, _)| self.recent.add(envelope));
        results.into_iter().map(|(result, needs_write)| refusal.filter(|_| needs_write).map_or(result, Err)).collect()
    }

    /// Frees files that a few messages keep while they wait for a retry. All are copied, so that their order stays.
    fn copy_forward(&mut self) -> io::Result<()> {
        let (mut from, end, mut records) = (Position::default(), self.waiting.end(), Vec::new());
        while from < end {
            let chunk = unfinished(&mut self.waiting, from)?;
            records.extend(chunk.records.iter().map(|record| (record.at, record.attempts, record.message.to_vec())));
            from = chunk.next;
        }
        self.waiting.close_file();
        let mut to = self.waiting.append(&records.iter().map(|(.., message)| &message[..]).collect::<Vec<_>>(), self.file_size)?;
        for (at, attempts, message) in records {
            self.moves.moved(at, to);
            let marked = self.waiting.finish(at).and(self.waiting.set_attempts(to, attempts));
            self.note("a message may be delivered twice", marked);
            to.offset += (RECORD_HEAD + message.len()) as u64;
        }
        self.waiting.delete_finished(0)
    }

    pub(super) fn save_states(&mut self, records: &[StateRecord]) {
        if !records.is_empty() {
            let appended = self.states.append(&records.iter().map(|record| &record[..]).collect::<Vec<_>>(), STATE_FILES.1);
            let saved = appended.map_err(io::Error::from).and_then(|_| self.states.delete_oldest(STATE_FILES.0));
            self.note("the states of requests cannot be saved", saved);
        }
    }

    pub(crate) fn record(&mut self, progress: &[(Position, Progress)]) {
        for (at, progress) in progress {
            let written = match progress {
                Progress::Finished => self.waiting.finish(self.moves.finish(*at)),
                Progress::FailedAttempts(count) => self.waiting.set_attempts(self.moves.current(*at), *count),
            };
            self.note("a delivery cannot be recorded, and is repeated after a restart", written);
        }
        self.delete_finished(FILES_KEPT);
    }

    /// The next messages that wait.
    pub(crate) fn read(&mut self, from: Position) -> io::Result<Chunk> {
        if from == Position::default() {
            self.moves = Moves::default();
        }
        let mut chunk = unfinished(&mut self.waiting, from)?;
        chunk.records.retain(|record| !self.moves.is_copy(record.at));
        self.moves.read_up_to = chunk.next;
        Ok(chunk)
    }

    /// `None` if it has been damaged.
    pub(crate) fn read_one(&mut self, at: Position) -> io::Result<Option<Bytes>> {
        self.waiting.read_one(self.moves.current(at))
    }

    /// Makes a waiting message a dead letter, also in a full queue.
    pub(crate) fn bury(&mut self, at: Position, letter: &Message) -> io::Result<()> {
        self.dead.append(&[&letter.encode()], self.file_size)?;
        self.record(&[(at, Progress::Finished)]);
        Ok(())
    }

    /// The next dead letters.
    pub(super) fn read_dead(&mut self, from: Position) -> io::Result<(Vec<(Position, Message)>, Position)> {
        let chunk = unfinished(&mut self.dead, from)?;
        Ok((chunk.records.iter().filter_map(|record| Some((record.at, Message::decode(&record.message)?))).collect(), chunk.next))
    }

    /// Takes away the next dead letters before `end`, or the one with this id among them. Returns their number and the next position.
    pub(super) fn take_dead(
        &mut self,
        (from, end): (Position, Position),
        id: Option<MessageId>,
        replays: bool,
    ) -> io::Result<(u64, Position)> {
        let (mut letters, next) = self.read_dead(from)?;
        letters.retain(|(at, letter)| *at < end && id.is_none_or(|id| id == letter.envelope.id));
        if replays && !letters.is_empty() {
            let anew = |letter: &Message| Message {
                envelope: Envelope { stored: self.world.wall_time(), ..letter.envelope },
                failure: String::new(),
                ..letter.clone()
            };
            let messages: Vec<_> = letters.iter().map(|(_, letter)| anew(letter).encode()).collect();
            self.waiting.append(&messages.iter().map(Vec::as_slice).collect::<Vec<_>>(), self.file_size)?;
        }
        letters.iter().try_for_each(|(at, _)| self.dead.finish(*at))?;
        self.dead.delete_finished(0)?;
        Ok((letters.len() as u64, next))
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) -> io::Result<()> {
        match (self.is_paused, is_paused) {
            (false, true) => self.world.disk().replace(&self.pause_file, b"")?,
            (true, false) => self.world.disk().remove(&self.pause_file)?,
            _ => {}
        }
        self.is_paused = is_paused;
        Ok(())
    }

    /// Gives the queue to a document, unless another one has messages in it. Returns whether the document has it.
    pub(crate) fn claim(&mut self, document: &str) -> io::Result<bool> {
        let is_own = self.owner.as_deref() == Some(document);
        if !is_own && (self.owner.is_none() || self.waiting.waiting + self.dead.waiting == 0) {
            self.world.disk().replace(&self.owner_file, document.as_bytes())?;
            self.owner = Some(document.into());
            return Ok(true);
        }
        if let Some(owner) = self.owner.as_ref().filter(|_| !is_own) {
            self.trouble
                .push(format!("it has messages of the document `{owner}`, so `{document}` can neither store nor deliver under this name"));
        }
        Ok(is_own)
    }

    fn delete_finished(&mut self, kept: usize) {
        let deleted = self.waiting.delete_finished(kept);
        self.note("a file cannot be deleted", deleted);
    }

    fn note(&mut self, what: &str, result: io::Result<()>) {
        self.trouble.extend(result.err().map(|error| format!("{what}: {error}")));
    }
}

fn unfinished(log: &mut MessageLog, from: Position) -> io::Result<Chunk> {
    let mut chunk = log.read(from)?;
    chunk.records.retain(|record| !record.is_finished);
    Ok(chunk)
}

impl From<AppendError> for io::Error {
    fn from((AppendError::NotStored(error) | AppendError::Unconfirmed(error)): AppendError) -> Self {
        error
    }
}
