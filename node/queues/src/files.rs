//! The files of one queue: its waiting messages, its dead letters, the states of requests, and
//! whether it is paused.
//! Every call blocks.
//!
//! A message that moves between the two logs is synced in one before it is finished in the other.

mod commands;

use crate::{
    counters::{self, CountersFile},
    log::{AppendError, Chunk, Loss, MessageLog, Position},
    message::{Envelope, Message, MessageId},
    moves::Moves,
    recent_ids::RecentIds,
    request_states::StateRecord,
    segment::RECORD_HEAD,
};
use api::queues::QueueCounters;
use bytes::Bytes;
use cluster::{DiskFile, World};
use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The extension of a queue's lock file, which is locked while a node has the queue open. Queues on
/// disk are found by these files.
pub(super) const LOCK: &str = "queue";

const OWNER: &str = "owner";

/// The extension of the empty file that marks a queue as paused (`is_paused`).
const PAUSED: &str = "paused";
/// The extension of the empty file that marks a queue as possibly having messages in Redis
/// (`has_stream`).
const STREAM: &str = "redis";

const FILE_SIZE_MAX: u64 = 16 << 20;

/// How many of a queue's files are kept although all their messages are finished, so that the
/// message ids in them still detect duplicate requests.
const FILES_KEPT: usize = 2;

/// The number and size of the files for the delivery states of queued requests. Together they hold
/// more states than a node remembers.
const STATE_FILES: (usize, u64) = (16, 512 << 10);

/// The most bytes that compaction copies. A full queue copies its waiting messages into new files
/// if they take at most an eighth of the queue's size.
const COPIED_BYTES_MAX: u64 = 64 << 20;

/// The most dead letters that may wait for room on the disk.
const UNBURIED_MAX: usize = 10_000;

pub struct QueueFiles {
    world: Arc<dyn World>,
    /// The path of the queue's files without their extension.
    stem: PathBuf,
    _lock: Box<dyn DiskFile>,
    pub(super) is_paused: bool,
    /// Whether Redis may have messages under the queue's name.
    pub(super) has_stream: bool,
    /// The name of the configuration document that owns the queue's messages. `None` until a
    /// document has claimed the queue.
    pub(super) owner: Option<Arc<str>>,
    pub(super) waiting: MessageLog,
    pub(super) dead: MessageLog,
    states: MessageLog,
    /// The delivery states of queued requests that were loaded from disk, until the queue has taken
    /// them.
    pub(super) restored: Vec<StateRecord>,
    moves: Moves,
    recent: RecentIds,
    file_size: u64,
    pub(super) counters: QueueCounters,
    counters_file: CountersFile,
    /// Whether no earlier run has left message counters or messages of this queue on disk.
    pub(super) is_new: bool,
    /// Dead letters for which the disk has no room yet, with their failures. They are still among
    /// the waiting messages.
    unburied: BTreeMap<Position, String>,
    /// Whether a write has failed since `upkeep` last ran, so that it has to free disk space.
    lacks_room: bool,
    /// The positions of messages that an operator has removed or moved after they were read for
    /// delivery.
    pub withdrawn: Vec<Position>,
    /// The number of lost messages that have not been reported to the queue yet, and the latest
    /// cause.
    pub(super) untold_loss: Option<(u64, String)>,
    /// Descriptions of failures that no method has returned as an error, and that have yet to be
    /// reported.
    pub(super) errors: Vec<String>,
}

/// A message that is to be stored.
pub(super) struct NewMessage {
    pub(super) envelope: Envelope,
    pub(super) encoded: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stored {
    Now,
    /// The same request was stored before, with this id.
    Earlier(MessageId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueRefusal {
    /// The message is larger than half of the queue's `size`, or than its broker accepts.
    TooLarge,
    /// A different request has the same message id.
    IdTaken,
    Full,
    /// The queue's files cannot be opened or written, its broker is down or busy, or too many
    /// messages are already waiting to be stored.
    Unavailable,
    /// Storing was not confirmed, but the message may have been stored.
    Unconfirmed,
    /// The caller asks for the status of a queued request by an id (ticket) that no node knows for
    /// this caller.
    UnknownTicket,
    /// The node that may know the request's state does not answer.
    StateUnavailable,
}

/// A change in a queued message's delivery state, to be recorded in the queue's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    Finished,
    /// The queued message can no longer be read from its file.
    Lost,
    FailedAttempts(u8),
}

impl QueueFiles {
    pub(super) fn open(world: Arc<dyn World>, directory: &Path, name: &str) -> io::Result<Self> {
        let disk = world.disk();
        let path = |ending: &str| directory.join(format!("{name}.{ending}"));
        let lock = disk.open(&path(LOCK))?;
        let present = disk.list(directory)?;
        let mut recent = RecentIds::default();
        let remember = |file, mut message: &[u8]| {
            if let Some(envelope) = Envelope::read(&mut message) {
                recent.add(&envelope, file);
            }
        };

        let (waiting, damage) =
            MessageLog::open(world.clone(), path("waiting"), &present, remember)?;
        let (dead, more) = MessageLog::open(world.clone(), path("dead"), &present, |_, _| {})?;
        let mut restored = Vec::new();
        let restore = |_, record: &[u8]| restored.extend(StateRecord::try_from(record));
        let (mut states, _) = MessageLog::open(world.clone(), path("states"), &present, restore)?;
        states.is_synced = false;

        let owner = present
            .contains(&path(OWNER))
            .then(|| disk.read(&path(OWNER)))
            .transpose()?;

        let mut errors = [damage, more].concat();
        let mut counters_file = CountersFile::new(directory, name);
        let cause = errors
            .first()
            .cloned()
            .unwrap_or_else(|| format!("a file in {} was deleted or emptied", directory.display()));

        let before = counters_file.read(&*disk).unwrap_or_else(|error| {
            errors.push(format!(
                "cannot read the message counters: {error}; they were reset, so lost messages may \
                 go undetected"
            ));
            None
        });
        let counters =
            counters::reconciled(before.unwrap_or_default(), [waiting.counts, dead.counts]);
        let lost = counters.lost - before.unwrap_or_default().0.lost;

        Ok(Self {
            world,
            stem: directory.join(name),
            owner: owner.map(|name| String::from_utf8_lossy(&name).trim().into()),
            _lock: lock,
            is_paused: present.contains(&path(PAUSED)),
            has_stream: present.contains(&path(STREAM)),
            waiting,
            dead,
            states,
            restored,
            moves: Moves::default(),
            recent,
            file_size: FILE_SIZE_MAX,
            counters,
            counters_file,
            is_new: before.is_none() && counters.taken == 0,
            unburied: BTreeMap::new(),
            lacks_room: false,
            withdrawn: Vec::new(),
            untold_loss: (lost > 0).then(|| (lost, format!("{cause} (since the last run)"))),
            errors,
        })
    }

    fn path(&self, ending: &str) -> PathBuf {
        let mut path = self.stem.clone().into_os_string();
        path.push(format!(".{ending}"));
        path.into()
    }

    pub(super) fn used(&self) -> u64 {
        self.waiting.bytes + self.dead.bytes
    }

    /// Appends messages to the queue with one disk sync, and returns a result for each. `size`
    /// limits the total bytes of the queue's files.
    pub(super) fn store(
        &mut self,
        messages: &[NewMessage],
        size: u64,
    ) -> Vec<Result<Stored, QueueRefusal>> {
        self.file_size = (size / 16).min(FILE_SIZE_MAX);
        let length = |message: &NewMessage| (RECORD_HEAD + message.encoded.len()) as u64;
        let needed = messages.iter().map(length).sum::<u64>();
        self.delete_finished(if self.used() + needed > size {
            0
        } else {
            FILES_KEPT
        });

        if self.used() + needed > size && self.waiting.bytes > size / 4 {
            self.copy_forward_if_few();
        }

        // A request counts as stored only while its file is there.
        if messages
            .iter()
            .any(|message| self.find_earlier(message).is_some())
        {
            let checked = self.waiting.check();
            self.note("cannot check the queue files", checked);
            self.book_losses();
        }

        let mut room = size.saturating_sub(self.used());
        let mut taken = Vec::new();
        let mut in_batch = HashMap::new();

        // Each with whether it holds only if this write succeeds.
        let mut results = Vec::with_capacity(messages.len());
        for message in messages {
            let Envelope {
                id, fingerprint, ..
            } = message.envelope;
            results.push(match (self.find_earlier(message), in_batch.get(&id)) {
                (Some(earlier), _) => (earlier, false),
                (None, Some(earlier)) => (
                    (Some(*earlier) == fingerprint)
                        .then_some(Stored::Earlier(id))
                        .ok_or(QueueRefusal::IdTaken),
                    true,
                ),
                (None, None) if length(message) > room => (Err(QueueRefusal::Full), false),
                (None, None) => {
                    room -= length(message);
                    in_batch.extend(fingerprint.map(|fingerprint| (id, fingerprint)));
                    taken.push((message.envelope, &message.encoded[..]));
                    (Ok(Stored::Now), true)
                }
            });
        }

        let failure = if taken.is_empty() {
            None
        } else {
            self.append_waiting(&taken).err()
        };

        let refusal = failure.map(|failure| {
            let refusal = if matches!(failure, AppendError::NotStored(_)) {
                QueueRefusal::Unavailable
            } else {
                QueueRefusal::Unconfirmed
            };
            self.note("cannot store messages", Err(failure.into()));

            // That may make room on a full disk.
            self.delete_finished(0);
            self.lacks_room = true;
            refusal
        });
        self.counters.taken += refusal.map_or(taken.len() as u64, |_| 0);

        results
            .into_iter()
            .map(|(result, needs_write)| match refusal {
                Some(refusal) if needs_write => Err(refusal),
                _ => result,
            })
            .collect()
    }

    /// Detects a repeated request: returns the earlier message's id, or `IdTaken` if the requests
    /// differ. `None` if the id is not a recent one.
    fn find_earlier(&mut self, message: &NewMessage) -> Option<Result<Stored, QueueRefusal>> {
        let Envelope {
            id,
            stored,
            fingerprint,
            ..
        } = message.envelope;
        let (fingerprint, earlier) = (fingerprint?, self.recent.find(id, stored)?);
        Some(
            (fingerprint == earlier)
                .then_some(Stored::Earlier(id))
                .ok_or(QueueRefusal::IdTaken),
        )
    }

    fn append_waiting(&mut self, messages: &[(Envelope, &[u8])]) -> Result<Position, AppendError> {
        let first = self.waiting.append(
            &messages
                .iter()
                .map(|(_, encoded)| *encoded)
                .collect::<Vec<_>>(),
            self.file_size,
        )?;

        for (envelope, _) in messages.iter() {
            self.recent.add(envelope, first.file);
        }

        Ok(first)
    }

    fn copy_forward_if_few(&mut self) {
        if self.waiting.waiting_bytes() <= (self.waiting.bytes / 8).min(COPIED_BYTES_MAX)
            && self.waiting.counts.waiting > 0
        {
            let copied = self.copy_forward();
            self.note("cannot copy messages to a new queue file", copied);
        }
    }

    /// Compacts the queue: copies the waiting messages into new files, so that a few retried ones
    /// do not keep old files alive. All are copied, so that their order stays.
    fn copy_forward(&mut self) -> io::Result<()> {
        let mut from = Position::default();
        let end = self.waiting.end();
        let mut records = Vec::new();
        while from < end {
            let chunk = self.waiting.read(from)?;
            records.extend(
                chunk
                    .records
                    .iter()
                    .map(|record| (record.at, record.attempts, record.message.to_vec())),
            );
            from = if chunk.next > from { chunk.next } else { end };
        }

        self.waiting.close_file();
        let mut to = self.waiting.append(
            &records
                .iter()
                .map(|(.., message)| &message[..])
                .collect::<Vec<_>>(),
            self.file_size,
        )?;

        for (at, attempts, message) in records {
            self.moves.moved(at, to);
            if self.waiting.held.contains(&at) {
                self.waiting.held.insert(to);
            }
            if let Some(envelope) = Envelope::read(&mut &message[..]) {
                self.recent.add(&envelope, to.file);
            }

            let marked = self
                .waiting
                .finish(at)
                .and(self.waiting.set_attempts(to, attempts));
            self.note(
                "cannot finish moving a message to a new queue file, so it may be delivered twice",
                marked,
            );
            to.offset += (RECORD_HEAD + message.len()) as u64;
        }

        self.delete_finished(0);
        Ok(())
    }

    pub(super) fn save_states(&mut self, records: &[StateRecord]) {
        if !records.is_empty() {
            let appended = self.states.append(
                &records.iter().map(|record| &record[..]).collect::<Vec<_>>(),
                STATE_FILES.1,
            );
            let saved = appended
                .map_err(io::Error::from)
                .and_then(|_| self.states.delete_oldest(STATE_FILES.0));
            self.note("cannot save request states", saved);
        }
    }

    pub fn record(&mut self, progress: &[(Position, Progress)]) {
        for (read_at, progress) in progress {
            // An operator may have taken it away meanwhile.
            let Some(at) = self.still_held(*read_at) else {
                continue;
            };

            match progress {
                Progress::FailedAttempts(count) => {
                    let written = self.waiting.set_attempts(at, *count);
                    self.note("cannot record a delivery attempt", written);
                    continue;
                }
                Progress::Finished => self.counters.delivered += 1,
                Progress::Lost => {
                    let cause = format!(
                        "{} is corrupt or missing",
                        self.waiting.path(at.file).display()
                    );
                    self.waiting.losses.push(Loss {
                        file: at.file,
                        messages: 1,
                        cause,
                    });
                }
            }

            self.finish(*read_at);
        }

        self.delete_finished(FILES_KEPT);
    }

    fn still_held(&self, read_at: Position) -> Option<Position> {
        Some(self.moves.current(read_at)).filter(|at| self.waiting.held.contains(at))
    }

    fn finish(&mut self, read_at: Position) {
        let written = self.waiting.finish(self.moves.finish(read_at));
        self.note(
            "cannot mark a message as done, so it will be redelivered after a restart",
            written,
        );
    }

    /// Reads the next waiting messages from position `from` on, and marks them as held for
    /// delivery.
    pub fn read(&mut self, from: Position) -> io::Result<Chunk> {
        if from == Position::default() {
            (self.moves, self.unburied, self.withdrawn) = Default::default();
            self.waiting.release_held()?;
        }

        let mut chunk = self.waiting.read(from)?;
        chunk
            .records
            .retain(|record| !self.moves.is_copy(record.at));
        self.waiting
            .held
            .extend(chunk.records.iter().map(|record| record.at));
        self.moves.read_up_to = chunk.next;

        Ok(chunk)
    }

    /// Reads one waiting message. Returns `None` if it is damaged or was removed.
    pub fn read_one(&mut self, at: Position) -> io::Result<Option<Bytes>> {
        self.waiting.read_one(self.moves.current(at))
    }

    /// Turns a waiting message into a dead letter, even if the queue is full. If the disk is full,
    /// that is put off until there is room.
    pub fn bury(&mut self, at: Position, letter: Message) -> io::Result<()> {
        if self.still_held(at).is_none() {
            return Ok(());
        }

        match self.dead.append(&[&letter.encode()], self.file_size) {
            Ok(_) => self.finish(at),
            Err(error) if self.unburied.len() >= UNBURIED_MAX => return Err(error.into()),
            Err(error) => {
                self.note(
                    "cannot store a dead letter until disk space is available",
                    Err(error.into()),
                );
                self.unburied.insert(at, letter.failure);
            }
        }

        self.delete_finished(FILES_KEPT);
        Ok(())
    }

    /// Detects queue files that were deleted, and makes room on a full disk.
    pub(super) fn upkeep(&mut self) -> io::Result<()> {
        let disk = self.world.disk();
        self.counters_file.check(&*disk);
        if disk
            .stamp(&self.path(LOCK))
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            self._lock = disk.open(&self.path(LOCK))?;
            let marks = [
                (PAUSED, self.is_paused.then_some("")),
                (STREAM, self.has_stream.then_some("")),
                (OWNER, self.owner.as_deref()),
            ];
            marks.into_iter().try_for_each(|(ending, text)| {
                text.map_or(Ok(()), |text| {
                    disk.replace(&self.path(ending), text.as_bytes())
                })
            })?;
        }

        self.waiting.check()?;
        self.dead.check()?;
        if std::mem::take(&mut self.lacks_room) || !self.unburied.is_empty() {
            self.waiting.give_up_an_end()?;
            self.delete_finished(0);

            // The last first, because the end of a file is what can be freed.
            while let Some((at, failure)) = self.unburied.pop_last() {
                let read = self
                    .read_one(at)
                    .inspect_err(|_| _ = self.unburied.insert(at, failure.clone()))?;
                match read.as_ref().and_then(Message::decode) {
                    Some(message) => self.bury(at, Message { failure, ..message })?,
                    None => self.record(&[(at, Progress::Lost)]),
                }

                if self.unburied.contains_key(&at) {
                    return Ok(());
                }
            }

            self.delete_finished(0);
            self.copy_forward_if_few();
        }

        Ok(())
    }

    pub(super) fn needs_upkeep(&self) -> bool {
        self.waiting.counts.waiting + self.dead.counts.waiting > 0 || self.untold_loss.is_some()
    }

    fn book_losses(&mut self) -> bool {
        let of_waiting = std::mem::take(&mut self.waiting.losses);
        let of_dead = std::mem::take(&mut self.dead.losses);
        let mut files: Vec<u64> = of_waiting.iter().map(|it| it.file).collect();
        let has_lost = of_waiting.len() + of_dead.len() > 0;
        files.dedup();
        for file in files {
            self.recent.forget_file(file);
        }

        for Loss {
            messages, cause, ..
        } in of_waiting.into_iter().chain(of_dead)
        {
            self.counters.lost += messages;
            self.untold_loss = Some((
                self.untold_loss.take().map_or(0, |(before, _)| before) + messages,
                cause,
            ));
        }

        has_lost
    }

    /// Writes the queue's message counters to disk, and then truncates or deletes the files whose
    /// records are no longer counted.
    pub(super) fn settle(&mut self) {
        self.states.losses.clear();
        let is_synced = self.book_losses() || self.waiting.has_spare() || self.dead.has_spare();
        let written = self.counters_file.write(
            &*self.world.disk(),
            (self.counters, [self.waiting.counts, self.dead.counts]),
            is_synced,
        );
        self.note("cannot save message counters", written);

        let freed = self.waiting.free_spare().and(self.dead.free_spare());
        self.note("cannot delete a queue file", freed);
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) -> io::Result<()> {
        self.set_mark(PAUSED, self.is_paused, is_paused)
            .map(|()| self.is_paused = is_paused)
    }

    pub fn set_has_stream(&mut self, has_stream: bool) -> io::Result<()> {
        self.set_mark(STREAM, self.has_stream, has_stream)
            .map(|()| self.has_stream = has_stream)
    }

    fn set_mark(&self, ending: &str, before: bool, after: bool) -> io::Result<()> {
        match (before, after) {
            (false, true) => {
                cluster::replace_in_directory(&*self.world.disk(), &self.path(ending), b"")
            }
            (true, false) => self
                .world
                .disk()
                .remove(&self.path(ending))
                .or_else(cluster::unless_missing),
            _ => Ok(()),
        }
    }

    /// Makes a configuration document the queue's owner, unless another one has messages in it.
    /// Returns whether `document` owns the queue.
    pub fn claim(&mut self, document: &str) -> io::Result<bool> {
        let is_own = self.owner.as_deref() == Some(document);
        if !is_own
            && (self.owner.is_none() || self.waiting.counts.waiting + self.dead.counts.waiting == 0)
        {
            self.world
                .disk()
                .replace(&self.path(OWNER), document.as_bytes())?;
            self.owner = Some(document.into());
            return Ok(true);
        }

        if let Some(owner) = self.owner.as_ref()
            && !is_own
        {
            self.errors.push(format!(
                "configuration document `{document}` cannot reuse this queue name: the queue \
                 previously belonged to document `{owner}` and is not empty"
            ));
        }

        Ok(is_own)
    }

    fn delete_finished(&mut self, kept: usize) {
        self.waiting.give_up_finished(kept);
        self.dead.give_up_finished(0);
        if self.waiting.has_spare() || self.dead.has_spare() {
            self.settle();
        }
    }

    fn note(&mut self, what: &str, result: io::Result<()>) {
        self.errors
            .extend(result.err().map(|error| format!("{what}: {error}")));
    }
}

impl From<AppendError> for io::Error {
    fn from(
        (AppendError::NotStored(error) | AppendError::Unconfirmed(error)): AppendError,
    ) -> Self {
        error
    }
}
