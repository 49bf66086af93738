//! A log of queued messages in numbered files. Only the last file is appended to, and a file is
//! deleted once all its messages are finished. Every call blocks.
//!
//! Files from an earlier run are never appended to, so a partly written record at the end of one is
//! left in place. If a file turns out to be damaged, truncated or deleted, its messages are
//! recounted, and the missing ones count as lost.

use crate::{
    counters::RecordCounts,
    segment::{self, ATTEMPTS_AT, FILE_HEAD, FINISHED, Found, Marker, RECORD_HEAD, STATE_AT},
};
use bytes::Bytes;
use cluster::{DiskFile, World};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The number of bytes read from a queue file at once, unless a record is longer.
const CHUNK: usize = 256 << 10;
const OPEN_FILES_MAX: usize = 8;

/// How many of a queue's log files are checked at a time for having been deleted or truncated.
const CHECKED_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    pub(super) file: u64,
    pub(super) offset: u64,
}

pub struct Record {
    pub at: Position,
    pub attempts: u8,
    pub(super) is_finished: bool,
    /// The encoded queue message, as a slice of the whole chunk that was read from its file.
    pub message: Bytes,
}

/// The records of one read from a queue's log, and the position at which the next read begins.
pub struct Chunk {
    pub records: Vec<Record>,
    pub next: Position,
    /// The damaged byte ranges of the queue file, which belong to no message record.
    damage: Vec<Range<u64>>,
}

pub(super) enum AppendError {
    NotStored(io::Error),
    /// The append has failed, but the messages may still be in the file after a restart.
    Unconfirmed(io::Error),
}

/// The number of waiting messages that were lost from one log file, and the cause.
pub(super) struct Loss {
    pub(super) file: u64,
    pub(super) messages: u64,
    pub(super) cause: String,
}

pub(super) struct MessageLog {
    world: Arc<dyn World>,
    /// The path of the log's files, without the dot and the file number.
    stem: PathBuf,
    files: BTreeMap<u64, LogFile>,
    /// The open files, each with its number and its identity on the disk.
    open: VecDeque<(u64, u64, Box<dyn DiskFile>)>,
    /// The number of the queue's log file that new messages are appended to.
    growing: Option<u64>,
    last_number: u64,
    /// The number of the log file at which the next check for deleted or truncated files begins.
    unchecked: u64,
    pub(super) counts: RecordCounts,
    pub(super) bytes: u64,
    /// Whether `append` waits until the messages are synced to disk.
    pub(super) is_synced: bool,
    /// The positions of the messages that the delivery task has read and not finished. It may have
    /// them in memory, so they do not count as lost if their file is.
    pub(super) held: BTreeSet<Position>,
    pub(super) losses: Vec<Loss>,
    /// The log files that have yet to be truncated or deleted: each file's number, and the bytes
    /// that this frees.
    spare: Vec<(u64, u64)>,
}

#[derive(Default)]
struct LogFile {
    marker: Marker,
    /// The file's length in bytes, up to the end of the last confirmed record.
    length: u64,
    counts: RecordCounts,
    /// The damaged byte ranges in order, as of the last count of the file.
    damage: Vec<Range<u64>>,
    /// The number of waiting messages in the file when finished records were last trimmed from its
    /// end.
    trimmed_with: u64,
}

impl MessageLog {
    /// Opens a log, and calls `seen` with each message, finished or not, and its file number. Also
    /// returns descriptions of any damage.
    pub(super) fn open(
        world: Arc<dyn World>,
        stem: PathBuf,
        present: &[PathBuf],
        mut seen: impl FnMut(u64, &[u8]),
    ) -> io::Result<(Self, Vec<String>)> {
        let number = |path: &Path| {
            if path.with_extension("") == stem {
                path.extension()?.to_str()?.parse::<u64>().ok()
            } else {
                None
            }
        };

        let numbers: BTreeMap<_, _> = present
            .iter()
            .filter_map(|path| Some((number(path)?, path)))
            .collect();
        let last_number = numbers.keys().last().copied().unwrap_or_default();
        let (files, open, counts, held, losses, spare) = Default::default();
        let growing = None;

        let unchecked = 0;
        let bytes = 0;
        let is_synced = true;
        let mut log = Self {
            world,
            stem,
            files,
            open,
            growing,
            last_number,
            unchecked,
            counts,
            bytes,
            is_synced,
            held,
            losses,
            spare,
        };

        let mut damage = Vec::new();
        for (number, path) in numbers {
            let found = log.adopt(number, &mut seen).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })?;
            damage.extend(found.map(|found| format!("{}: {found}", path.display())));
        }

        Ok((log, damage))
    }

    /// Adds a queue file from an earlier run to the log, and calls `seen` for its messages. Returns
    /// a description of its damage, if any.
    fn adopt(
        &mut self,
        number: u64,
        seen: &mut impl FnMut(u64, &[u8]),
    ) -> io::Result<Option<String>> {
        let skipped = |bytes: u64| {
            (bytes > 0).then(|| format!("skipped {bytes} bytes (unconfirmed write or corruption)"))
        };

        let file = self.file(number)?;
        let mut start = [0; FILE_HEAD + size_of::<Marker>()];
        let length = file.length()?;
        if length < start.len() as u64 {
            self.files.insert(number, LogFile::default());
            return Ok(skipped(length % FILE_HEAD as u64));
        }

        file.read_at(0, &mut start)?;

        // A killed process may have left messages that are not synced, and a caller that sends one
        // again is told that it is stored.
        file.sync()?;

        for marker in segment::markers_of(&start).map_err(io::Error::other)? {
            self.files.insert(
                number,
                LogFile {
                    marker,
                    length,
                    ..LogFile::default()
                },
            );

            let file = self.count(number, length, |record| seen(number, &record.message))?;
            if file.counts.records > 0 || start.starts_with(&segment::file_head(marker)) {
                let damaged = file
                    .damage
                    .iter()
                    .map(|range| range.end - range.start)
                    .sum();
                self.set_file(number, file, (RecordCounts::default(), 0));
                return Ok(skipped(damaged));
            }
        }

        self.files.remove(&number);
        Ok(Some(
            "file header is corrupt, so no messages can be recovered; the file is kept until you \
             delete it"
                .into(),
        ))
    }

    /// Counts the message records in the first `length` bytes of a queue file, and calls `seen` for
    /// them.
    fn count(
        &mut self,
        number: u64,
        length: u64,
        mut seen: impl FnMut(&Record),
    ) -> io::Result<LogFile> {
        let mut file = LogFile {
            marker: self.files[&number].marker,
            length,
            ..LogFile::default()
        };
        let mut from = Position {
            file: number,
            offset: FILE_HEAD as u64,
        };

        while from.offset < length {
            let chunk = self.read_at(from, length, CHUNK)?;
            for record in chunk
                .records
                .iter()
                .filter(|record| !self.held.contains(&record.at))
            {
                seen(record);
                file.counts.records += 1;
                file.counts.waiting += u64::from(!record.is_finished);
            }

            for range in chunk.damage {
                let start = file
                    .damage
                    .pop_if(|last| last.end == range.start)
                    .map_or(range.start, |last| last.start);
                file.damage.push(start..range.end);
            }

            from = chunk.next;
        }

        let held = self
            .held
            .range(
                Position {
                    file: number,
                    offset: 0,
                }..Position {
                    file: number + 1,
                    offset: 0,
                },
            )
            .count() as u64;
        (file.counts.records, file.counts.waiting) =
            (file.counts.records + held, file.counts.waiting + held);

        Ok(file)
    }

    /// Replaces the metadata of one queue file, and updates the totals over all files of the log.
    /// `before` and `length` are the file's previous record counts and length, which are subtracted
    /// from the totals.
    fn set_file(&mut self, number: u64, file: LogFile, (before, length): (RecordCounts, u64)) {
        self.counts.records = self.counts.records - before.records + file.counts.records;
        self.counts.waiting = self.counts.waiting - before.waiting + file.counts.waiting;
        self.bytes = self.bytes - length + file.length;
        self.files.insert(number, file);
    }

    /// Recounts the messages of a log file that was deleted, truncated or damaged. Nothing more is
    /// appended to that file.
    fn recount(&mut self, number: u64) -> io::Result<()> {
        self.open.retain(|(open, ..)| *open != number);
        self.growing.take_if(|growing| *growing == number);

        let path = self.path(number);
        let &LogFile { counts, length, .. } = &self.files[&number];
        let (left, what) = match self.world.disk().stamp(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => (0, "was deleted"),
            Ok(stamp) if stamp.length < length => (stamp.length, "was truncated"),
            stamp => stamp.map(|_| (length, "is corrupt"))?,
        };
        let mut file = self.count(number, left, |_| {})?;

        // A message is finished also if that could not be written.
        file.counts.waiting = file.counts.waiting.min(counts.waiting);
        if left < length {
            file.damage.push(left..length);
        }

        let messages = counts.waiting - file.counts.waiting;
        self.losses.extend((messages > 0).then(|| Loss {
            file: number,
            messages,
            cause: format!("{} {what}", path.display()),
        }));

        self.set_file(number, file, (counts, length));
        Ok(())
    }

    /// Whether the queue's log file with this number is still on disk, and was neither replaced nor
    /// truncated.
    fn is_in_place(&self, number: u64) -> io::Result<bool> {
        let is_same = |identity| {
            self.open
                .iter()
                .all(|(open, known, _)| *open != number || *known == identity)
        };

        match self.world.disk().stamp(&self.path(number)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(self.files[&number].length == 0)
            }
            stamp => stamp
                .map(|stamp| stamp.length >= self.files[&number].length && is_same(stamp.identity)),
        }
    }

    /// Checks that the next `CHECKED_MAX` log files are still on disk in full, and recounts those
    /// that are not.
    pub(super) fn check(&mut self) -> io::Result<()> {
        let numbers: Vec<u64> = self
            .files
            .range(self.unchecked..)
            .take(CHECKED_MAX)
            .map(|(number, _)| *number)
            .collect();
        self.unchecked = numbers.get(CHECKED_MAX - 1).map_or(0, |last| last + 1);

        numbers.into_iter().try_for_each(|number| {
            if self.is_in_place(number)? {
                Ok(())
            } else {
                self.recount(number)
            }
        })
    }

    /// After the delivery task has restarted, stops treating the messages that it had read as held
    /// in memory, and recounts those of their files that are damaged.
    pub(super) fn release_held(&mut self) -> io::Result<()> {
        let numbers: BTreeSet<u64> = std::mem::take(&mut self.held)
            .into_iter()
            .map(|at| at.file)
            .collect();
        let damaged: Vec<u64> = numbers
            .into_iter()
            .filter(|number| {
                self.files
                    .get(number)
                    .is_some_and(|it| !it.damage.is_empty())
            })
            .collect();

        damaged
            .into_iter()
            .try_for_each(|number| self.recount(number))
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        let mut path = self.stem.clone().into_os_string();
        path.push(format!(".{number:010}"));
        path.into()
    }

    fn file(&mut self, number: u64) -> io::Result<&dyn DiskFile> {
        let entry = match self
            .open
            .iter()
            .position(|(open, ..)| *open == number)
            .and_then(|at| self.open.remove(at))
        {
            Some(entry) => entry,
            // Opening would create a file that an operator has deleted.
            None => (
                number,
                self.world.disk().stamp(&self.path(number))?.identity,
                self.world.disk().open(&self.path(number))?,
            ),
        };

        self.open.truncate(OPEN_FILES_MAX - 1);
        self.open.push_front(entry);

        Ok(&*self.open[0].2)
    }

    /// Appends messages to the log. Returns once the messages are on stable storage. A file that
    /// has `file_size` bytes gets no more. The position is that of the first message.
    pub(super) fn append(
        &mut self,
        messages: &[&[u8]],
        file_size: u64,
    ) -> Result<Position, AppendError> {
        if let Some(number) = self.growing
            && !self.is_in_place(number).map_err(AppendError::NotStored)?
        {
            self.recount(number).map_err(AppendError::NotStored)?;
        }

        let number = match self
            .growing
            .filter(|number| self.files[number].length < file_size)
        {
            Some(number) => number,
            None => self.begin_file().map_err(AppendError::NotStored)?,
        };

        let LogFile { marker, length, .. } = self.files[&number];
        let mut records = Vec::with_capacity(
            messages
                .iter()
                .map(|message| RECORD_HEAD + message.len())
                .sum(),
        );

        for message in messages.iter() {
            segment::write_record(marker, message, &mut records);
        }

        let is_synced = self.is_synced;
        let file = self.file(number).map_err(AppendError::NotStored)?;
        let synced = match file.write_at(length, &records) {
            Err(error) if file.resize(length).is_ok() => return Err(AppendError::NotStored(error)),
            written => written.and_then(|()| if is_synced { file.sync() } else { Ok(()) }),
        };

        let is_gone = || {
            io::Error::other(format!(
                "{} was deleted during a write",
                self.path(number).display()
            ))
        };

        if let Err(error) = synced.and_then(|()| {
            if self.is_in_place(number)? {
                Ok(())
            } else {
                Err(is_gone())
            }
        }) {
            // After a failed sync, the system may report a later one as done without having
            // written.
            self.growing = None;
            return Err(AppendError::Unconfirmed(error));
        }

        let count = messages.len() as u64;
        let bytes = records.len() as u64;
        let file = self.files.get_mut(&number).expect("it is growing");
        for counts in [&mut file.counts, &mut self.counts] {
            (counts.records, counts.waiting) = (counts.records + count, counts.waiting + count);
        }

        (file.length, self.bytes) = (length + bytes, self.bytes + bytes);
        Ok(Position {
            file: number,
            offset: length,
        })
    }

    fn begin_file(&mut self) -> io::Result<u64> {
        let number = self.last_number + 1;
        let marker = self.world.random_u64().to_le_bytes();

        // This also syncs the folder.
        cluster::replace_in_directory(
            &*self.world.disk(),
            &self.path(number),
            &segment::file_head(marker),
        )?;

        self.files.insert(
            number,
            LogFile {
                marker,
                length: FILE_HEAD as u64,
                ..LogFile::default()
            },
        );

        (self.last_number, self.growing, self.bytes) =
            (number, Some(number), self.bytes + FILE_HEAD as u64);

        Ok(number)
    }

    /// Returns the first position at or after `from` at which a log file has record data.
    fn next_bytes(&self, from: Position) -> Option<Position> {
        self.files.range(from.file..).find_map(|(number, file)| {
            let offset = (FILE_HEAD as u64).max(if *number == from.file { from.offset } else { 0 });
            (offset < file.length).then_some(Position {
                file: *number,
                offset,
            })
        })
    }

    /// Returns the position after the last record of the log.
    pub(super) fn end(&self) -> Position {
        self.files
            .last_key_value()
            .map_or_else(Position::default, |(number, file)| Position {
                file: *number,
                offset: file.length,
            })
    }

    /// Reads the next messages that are still waiting from the queue's log.
    pub(super) fn read(&mut self, from: Position) -> io::Result<Chunk> {
        // Each round that fails leaves one file less to fail.
        for _ in 0..=self.files.len() {
            let Some(at) = self.next_bytes(from) else {
                break;
            };

            match self.read_at(at, self.files[&at.file].length, CHUNK) {
                Err(error) if is_missing(&error) => self.recount(at.file)?,
                read => {
                    let mut chunk = read?;
                    let known = &self.files[&at.file].damage;
                    let is_known = |new: &Range<u64>| {
                        known[..known.partition_point(|it| it.start <= new.start)]
                            .last()
                            .is_some_and(|it| it.end >= new.end)
                    };

                    if !chunk.damage.iter().all(is_known) {
                        self.recount(at.file)?;
                    }

                    chunk.records.retain(|record| !record.is_finished);
                    return Ok(chunk);
                }
            }
        }

        Ok(Chunk {
            records: Vec::new(),
            next: self.next_bytes(from).unwrap_or(from.max(self.end())),
            damage: Vec::new(),
        })
    }

    /// Reads the message at a position. Returns `None` if its record is finished, damaged or gone.
    pub(super) fn read_one(&mut self, at: Position) -> io::Result<Option<Bytes>> {
        let Some(length) = self
            .files
            .get(&at.file)
            .map(|file| file.length)
            .filter(|length| at.offset < *length)
        else {
            return Ok(None);
        };

        match self.read_at(at, length, RECORD_HEAD) {
            Err(error) if is_missing(&error) => Ok(None),
            read => Ok(read?
                .records
                .into_iter()
                .find(|record| record.at == at && !record.is_finished)
                .map(|record| record.message)),
        }
    }

    fn read_at(&mut self, from: Position, length: u64, wanted: usize) -> io::Result<Chunk> {
        let marker = self.files[&from.file].marker;
        let mut bytes = vec![0; (length - from.offset).min(wanted as u64) as usize];
        self.file(from.file)?.read_at(from.offset, &mut bytes)?;
        let mut bytes = Bytes::from(bytes);
        let mut chunk = Chunk {
            records: Vec::new(),
            next: from,
            damage: Vec::new(),
        };

        while !bytes.is_empty() {
            let used = match segment::find(marker, &bytes, length - chunk.next.offset) {
                Found::Short(needed) if chunk.next == from => {
                    return self.read_at(from, length, needed);
                }
                Found::Short(_) => break,
                Found::Damage(skipped) => {
                    chunk
                        .damage
                        .push(chunk.next.offset..chunk.next.offset + skipped as u64);
                    skipped
                }
                Found::Record {
                    message,
                    is_finished,
                    attempts,
                } => {
                    chunk.records.push(Record {
                        at: chunk.next,
                        attempts,
                        is_finished,
                        message: bytes.slice(message.clone()),
                    });

                    message.end
                }
            };

            chunk.next.offset += used as u64;
            bytes = bytes.slice(used.min(bytes.len())..);
        }

        Ok(chunk)
    }

    /// Marks a message as finished, even if the write fails. The mark is not synced: after a power
    /// cut the message may wait again.
    pub(super) fn finish(&mut self, at: Position) -> io::Result<()> {
        self.held.remove(&at);
        let Some(file) = self
            .files
            .get_mut(&at.file)
            .filter(|file| file.counts.waiting > 0)
        else {
            return Ok(());
        };

        (file.counts.waiting, self.counts.waiting) =
            (file.counts.waiting - 1, self.counts.waiting - 1);
        self.mark(at, STATE_AT, FINISHED)
    }

    pub(super) fn set_attempts(&mut self, at: Position, attempts: u8) -> io::Result<()> {
        self.mark(at, ATTEMPTS_AT, attempts)
    }

    fn mark(&mut self, at: Position, field: u64, value: u8) -> io::Result<()> {
        match self
            .files
            .get(&at.file)
            .filter(|file| at.offset + field < file.length)
        {
            Some(_) => self.file(at.file)?.write_at(at.offset + field, &[value]),
            None => Ok(()),
        }
    }

    /// About how many bytes the waiting messages take.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.files
            .values()
            .map(|file| file.length * file.counts.waiting / file.counts.records.max(1))
            .sum()
    }

    /// Stops appending to the current file, so that the next message begins a new one.
    pub(super) fn close_file(&mut self) {
        self.growing = None;
    }

    /// Deletes all of the log's files but the last `kept`, including their waiting messages.
    pub(super) fn delete_oldest(&mut self, kept: usize) -> io::Result<()> {
        for file in self.files.values_mut().rev().skip(kept) {
            self.counts.waiting -= std::mem::take(&mut file.counts.waiting);
        }
        self.give_up_finished(kept);
        self.free_spare()
    }

    /// Marks the log files without a waiting message for deletion, except among the last `kept`.
    pub(super) fn give_up_finished(&mut self, kept: usize) {
        let finished = self
            .files
            .iter()
            .rev()
            .skip(kept)
            .filter(|(_, file)| file.counts.waiting == 0);

        for number in finished.map(|(number, _)| *number).collect::<Vec<_>>() {
            let Some(file) = self.files.remove(&number) else {
                continue;
            };

            self.open.retain(|(open, ..)| *open != number);
            self.growing.take_if(|growing| *growing == number);
            self.counts.records -= file.counts.records;
            self.spare.push((number, file.length));
        }
    }

    /// Marks the finished messages at the end of one log file for truncation. Unlike compaction by
    /// copying, that needs no free disk space.
    pub(super) fn give_up_an_end(&mut self) -> io::Result<()> {
        let may_have_one = |file: &LogFile| {
            ![file.counts.records, file.trimmed_with, 0].contains(&file.counts.waiting)
        };

        let candidates = self
            .files
            .iter()
            .filter(|(_, file)| may_have_one(file) && file.damage.is_empty());
        let Some((&number, &LogFile { counts, length, .. })) =
            candidates.min_by_key(|(_, file)| file.counts.waiting)
        else {
            return Ok(());
        };

        let mut end = FILE_HEAD as u64;
        let mut after = 0;

        // Apart, so that held messages are seen, too.
        let held = std::mem::take(&mut self.held);
        let counted = self.count(number, length, |record| match record.is_finished {
            true => after += 1,
            false => {
                (end, after) = (
                    record.at.offset + (RECORD_HEAD + record.message.len()) as u64,
                    0,
                )
            }
        });

        self.held = held;
        if !counted?.damage.is_empty() {
            return self.recount(number);
        }

        let file = self.files.get_mut(&number).expect("it was counted");
        (file.length, file.trimmed_with, file.counts.records) =
            (end, counts.waiting, counts.records - after);
        self.counts.records -= after;
        if after > 0 {
            // Delivery may have read beyond the new end.
            self.growing.take_if(|growing| *growing == number);
            self.spare.push((number, length - end));
        }

        Ok(())
    }

    pub(super) fn has_spare(&self) -> bool {
        !self.spare.is_empty()
    }

    /// Frees disk space by truncating or deleting the queue files whose message records are no
    /// longer counted.
    pub(super) fn free_spare(&mut self) -> io::Result<()> {
        while let Some(&(number, bytes)) = self.spare.last() {
            let freed = match self.files.get(&number).map(|file| file.length) {
                Some(length) => self.file(number).and_then(|file| file.resize(length)),
                None => self.world.disk().remove(&self.path(number)),
            };

            freed.or_else(|error| {
                if is_missing(&error) {
                    Ok(())
                } else {
                    Err(error)
                }
            })?;

            self.bytes -= bytes;
            self.spare.pop();
        }

        Ok(())
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
    )
}
