//! Writes, reads and compacts a node's usage files, both its own and its copies of other nodes'
//! files, and keeps them within their limits.
//!
//! A file is held in memory if there is no `state_dir`, or while it cannot be written to disk.
//! Every call may block.

use crate::{
    blocks::{self, FileContent, FileVersion, Unpacker},
    file_name::{FileName, MINUTE, Resolution},
    messages::{Fetch, Piece},
};
use cluster::Disk;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The most bytes of all usage files that are held in memory.
const MEMORY_MAX: u64 = 32 << 20;

/// The most usage files that a node keeps. Each takes about 200 bytes of memory.
const FILES_MAX: usize = 30_000;

/// The size limit of a usage file, in bytes. No file within the recorder's limits is larger.
pub(super) const FILE_SIZE_MAX: usize = 64 << 20;

const PIECE_SIZE: u64 = 1 << 20;

/// A usage file is compacted once this many versions have been appended to its first (base)
/// version.
const VERSIONS_MAX: usize = 240;
/// A usage file is also compacted once its appended versions take more bytes than both its base
/// version and this.
const COMPACTED_SIZE_MIN: u64 = 256 << 10;

/// The number of maintenance rounds that pass before the usage files of another expired day are
/// removed. This equals one hour of uptime.
pub(super) const EXPIRY_ROUNDS: u64 = 720;

/// The name of the file that stores [`UsageStore::dropped_before`].
const DROPPED_FILE: &str = "dropped";

pub(super) struct UsageStore {
    disk: Arc<dyn Disk>,
    directory: Option<PathBuf>,
    is_opened: bool,
    /// Why the usage directory cannot be read.
    pub(super) unopened: Option<String>,
    pub(super) files: BTreeMap<u64, StoredFile>,
    /// For each resolution, the time before which usage files were removed, for their age or for
    /// lack of room.
    pub(super) dropped_before: [u64; 3],
    /// Calls of [`Self::maintain`] since the start, or since the usage files of an expired day were
    /// last removed.
    rounds: u64,
    pub(super) last_error: Option<String>,
}

pub(super) struct StoredFile {
    pub(super) name: FileName,
    /// The usage file's newest version. Its number is 0 if nothing of the file can be read.
    pub(super) version: FileVersion,
    /// The offsets in the usage file at which its base version and each later version end.
    ends: Vec<u64>,
    /// The content of the usage file, held in memory. `None` if the disk has all of it.
    memory: Option<Vec<u8>>,
    /// Whether this run of the node is still writing new counts to the usage file.
    pub(super) is_open: bool,
    pub(super) is_damaged: bool,
}

impl StoredFile {
    fn new(name: FileName) -> Self {
        Self {
            name,
            version: FileVersion::default(),
            ends: Vec::new(),
            memory: None,
            is_open: false,
            is_damaged: false,
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.ends.last().copied().unwrap_or_default()
    }

    fn base(&self) -> u64 {
        self.version.number + 1 - self.ends.len() as u64
    }

    /// Returns the version number of the usage file that other members can rely on: the newest, or
    /// 0 if the file is damaged.
    pub(super) fn intact_version(&self) -> u64 {
        if self.is_damaged {
            0
        } else {
            self.version.number
        }
    }

    fn is_worth_compacting(&self, now: u64) -> bool {
        let [base, _, ..] = self.ends[..] else {
            return false;
        };

        let is_over = !self.is_open && now > self.name.ends() + MINUTE;
        !self.is_damaged
            && (is_over
                || self.ends.len() > VERSIONS_MAX
                || self.size() - base > base.max(COMPACTED_SIZE_MIN))
    }
}

impl UsageStore {
    pub(super) fn new(disk: Arc<dyn Disk>, directory: Option<PathBuf>) -> Self {
        Self {
            disk,
            directory,
            is_opened: false,
            unopened: None,
            files: BTreeMap::new(),
            dropped_before: [0; 3],
            rounds: 0,
            last_error: None,
        }
    }

    /// Finds the usage files from before the node's start. Returns `false` if it has done so
    /// before, or cannot yet.
    pub(super) fn open(&mut self) -> bool {
        if self.is_opened {
            return false;
        }

        let listed = self.directory.as_ref().map_or(Ok(Vec::new()), |directory| {
            self.disk.list(directory).or_else(cluster::unless_missing)
        });
        let listed = listed.and_then(|paths| {
            paths
                .iter()
                .find_map(|path| self.denial(path))
                .map_or(Ok(paths), Err)
        });
        (self.is_opened, self.unopened) = (
            listed.is_ok(),
            listed.as_ref().err().map(ToString::to_string),
        );

        for path in listed.into_iter().flatten() {
            let text = path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default();

            if text == DROPPED_FILE {
                // Without it, the catalog still names the files that are missing.
                self.dropped_before = self
                    .disk
                    .read(&path)
                    .ok()
                    .and_then(|json| serde_json::from_slice(&json).ok())
                    .unwrap_or_default();
            } else if let Some(name) = FileName::parse(text) {
                if !self.files.contains_key(&name.id) {
                    self.open_file(&path, name);
                }
            } else if text
                .strip_suffix(".new")
                .and_then(FileName::parse)
                .is_some()
            {
                // A replacement that a crash has cut short. If it stays, it only takes room.
                let _ = self.disk.remove(&path);
            }
        }

        self.is_opened
    }

    /// Returns the error for a file that may not be read. It must not be replaced like one that is
    /// damaged or absent.
    fn denial(&self, path: &Path) -> Option<io::Error> {
        let error = self
            .disk
            .open_to_serve(path)
            .err()
            .filter(|error| error.kind() == io::ErrorKind::PermissionDenied)?;
        Some(io::Error::other(format!("{}: {error}", path.display())))
    }

    /// Finds the versions of a usage file on the disk. A version that a crash has cut short is left
    /// out.
    fn open_file(&mut self, path: &Path, name: FileName) {
        let mut stored = StoredFile::new(name);
        let content = self
            .disk
            .open(path)
            .and_then(|file| file.length().map(|length| FileContent::Disk(file, length)));

        for block in content.iter().flat_map(FileContent::blocks) {
            let Some(version) = block.head.completes else {
                continue;
            };

            if if stored.ends.is_empty() {
                !version.is_base
            } else {
                version.number != stored.version.number + 1
            } {
                break;
            }

            // After a power cut, a file may have its last length without its last bytes.
            if !version.is_base
                && content.iter().any(|content| {
                    block.end() == content.length() && content.packed_rows(&block).is_none()
                })
            {
                break;
            }

            stored.version = version;
            stored.ends.push(block.end());
        }

        stored.is_damaged = stored.ends.is_empty();
        self.files.insert(stored.name.id, stored);
    }

    pub(super) fn content(&self, file: &'_ StoredFile) -> io::Result<FileContent<'_>> {
        match self
            .files
            .get(&file.name.id)
            .and_then(|file| file.memory.as_deref())
        {
            Some(bytes) => Ok(FileContent::Memory(bytes)),
            None => Ok(FileContent::Disk(
                self.disk.open(&self.path(&file.name)?)?,
                file.size(),
            )),
        }
    }

    fn path(&self, name: &FileName) -> io::Result<PathBuf> {
        Ok(self
            .directory
            .as_ref()
            .ok_or(io::ErrorKind::Unsupported)?
            .join(name.to_string()))
    }

    /// Appends whole versions to a usage file, or replaces it if they begin with a base version,
    /// which includes all earlier counts. Returns `false`, and changes nothing, if they are damaged
    /// or do not follow what the file has.
    pub(super) fn add(&mut self, name: &FileName, bytes: Vec<u8>) -> bool {
        let Some(versions) = whole_versions(&bytes) else {
            return false;
        };

        let first = versions[0].0;
        let last = versions[versions.len() - 1].0;
        let known = self.files.get(&name.id);
        let follows = match known {
            Some(file) if file.name != *name => false,
            Some(file) if first.is_base => {
                last.number > file.version.number
                    || file.is_damaged && last.number == file.version.number
            }
            Some(file) => !file.ends.is_empty() && first.number == file.version.number + 1,
            None => first.is_base,
        };

        if follows {
            self.write(name, bytes, &versions);
        }

        follows
    }

    fn write(&mut self, name: &FileName, bytes: Vec<u8>, versions: &[(FileVersion, u64)]) {
        let mut file = self
            .files
            .remove(&name.id)
            .unwrap_or_else(|| StoredFile::new(name.clone()));

        let replaces = versions[0].0.is_base;
        let offset = if replaces { 0 } else { file.size() };
        if replaces {
            file = StoredFile {
                is_open: file.is_open,
                ..StoredFile::new(name.clone())
            };
            file.memory = self.replace_on_disk(name, &bytes).is_err().then_some(bytes);
        } else if let Some(memory) = &mut file.memory {
            memory.extend_from_slice(&bytes);
        } else if let Err(error) = self.append_on_disk(name, offset, &bytes) {
            self.last_error = Some(error.to_string());

            // What cannot be read back is zeros, and so is found damaged.
            let before = self
                .content(&file)
                .and_then(|content| content.read(0, offset as usize));
            file.memory =
                Some([before.unwrap_or_else(|_| vec![0; offset as usize]), bytes].concat());
        }

        for (version, end) in versions {
            file.version = *version;
            file.ends.push(offset + end);
        }

        self.files.insert(name.id, file);
    }

    fn append_on_disk(&self, name: &FileName, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.disk.open(&self.path(name)?)?;
        file.write_at(offset, bytes)?;
        file.sync()
    }

    fn replace_on_disk(&mut self, name: &FileName, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(name)?;
        let written = cluster::replace_in_directory(&*self.disk, &path, bytes);
        self.last_error = written.as_ref().err().map(ToString::to_string);
        written
    }

    /// Returns the next chunk of a usage file for a member that fetches what it lacks. Empty if
    /// there is nothing newer, or it cannot be read.
    pub(super) fn piece(&self, fetch: &Fetch) -> Piece {
        let Some(file) = self
            .files
            .get(&fetch.id)
            .filter(|file| file.intact_version() > fetch.after)
        else {
            return Piece::default();
        };

        let after = fetch
            .after
            .checked_sub(file.base())
            .map_or(0, |versions| file.ends[versions as usize]);
        let offset = after.saturating_add(fetch.received).min(file.size());
        let length = PIECE_SIZE.min(file.size() - offset);

        match self
            .content(file)
            .and_then(|content| content.read(offset, length as usize))
        {
            Ok(bytes) => Piece {
                name: file.name.to_string(),
                base: file.base(),
                bytes,
                is_last: offset + length == file.size(),
            },
            Err(_) => Piece::default(),
        }
    }

    /// Whether the store accepts a usage file with this start time: it has not expired, and is not
    /// older than files that were removed.
    pub(super) fn takes(&self, resolution: Resolution, begins: u64, now: u64) -> bool {
        begins >= self.dropped_before[resolution as usize].max(resolution.kept_since(now))
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(path) = self
            .files
            .remove(&id)
            .and_then(|file| self.path(&file.name).ok())
        {
            // A file that stays is found again at the next start.
            let _ = self.disk.remove(&path);
        }
    }

    /// Removes usage files that are too old or exceed the storage limits, compacts files, and
    /// writes those that could not be written before.
    pub(super) fn maintain(&mut self, size: u64, now: u64) {
        let dropped_before = self.dropped_before;
        self.expire(now);
        for id in self
            .ids(|file| file.is_worth_compacting(now))
            .into_iter()
            .take(8)
        {
            self.compact(id);
        }

        for id in self.ids(|file| file.memory.is_some() && self.directory.is_some()) {
            let Some(mut file) = self.files.remove(&id) else {
                continue;
            };

            file.memory
                .take_if(|bytes| self.replace_on_disk(&file.name, bytes).is_ok());
            self.files.insert(id, file);
            if self.last_error.is_some() {
                break;
            }
        }

        self.make_room(size);
        if let Some(directory) = &self.directory
            && dropped_before != self.dropped_before
        {
            // Without it, reports after a restart do not say that these times are missing.
            let _ = cluster::replace_in_directory(
                &*self.disk,
                &directory.join(DROPPED_FILE),
                serde_json::json!(self.dropped_before)
                    .to_string()
                    .as_bytes(),
            );
        }
    }

    fn ids(&self, is_meant: impl Fn(&StoredFile) -> bool) -> Vec<u64> {
        self.files
            .values()
            .filter(|file| is_meant(file))
            .map(|file| file.name.id)
            .collect()
    }

    /// Removes expired usage files. Daily files are removed one day at a time, and none in the
    /// node's first hour, so that a clock that jumps ahead deletes little.
    fn expire(&mut self, now: u64) {
        let expired = self
            .ids(|file| !file.is_open && file.name.begins < file.name.resolution.kept_since(now));
        let day_of = |store: &Self, id: &u64| {
            store
                .files
                .get(id)
                .filter(|file| file.name.resolution == Resolution::Day)
                .map(|it| it.name.begins)
        };

        let oldest_day = if self.rounds >= EXPIRY_ROUNDS {
            expired.iter().filter_map(|id| day_of(self, id)).min()
        } else {
            None
        };

        self.rounds = if oldest_day.is_some() {
            0
        } else {
            self.rounds + 1
        };

        for id in expired {
            if day_of(self, &id).is_none_or(|day| Some(day) == oldest_day) {
                self.drop_file(id);
            }
        }
    }

    /// Compacts a usage file: merges all its incremental versions into one base version.
    fn compact(&mut self, id: u64) {
        let Some(file) = self.files.get(&id) else {
            return;
        };

        let name = file.name.clone();
        let version = FileVersion {
            is_base: true,
            ..file.version
        };
        let Ok(content) = self.content(file) else {
            return;
        };

        let mut rows = Vec::new();
        let mut end = 0;
        let mut unpacker = Unpacker::default();
        for block in content.blocks() {
            let Some(more) = unpacker.rows(&content, &block) else {
                break;
            };
            rows.extend_from_slice(more);
            end = block.end();
        }

        let is_whole = end == content.length();
        drop(content);
        if !is_whole {
            return self.mark_damaged(id);
        }

        let bytes = blocks::encode(&rows, version);
        let end = bytes.len() as u64;
        self.write(&name, bytes, &[(version, end)]);
    }

    pub(super) fn mark_damaged(&mut self, id: u64) {
        self.files
            .entry(id)
            .and_modify(|file| file.is_damaged = true);
    }

    /// Removes the oldest usage files until the store fits `size`. Counts by hour and minute may
    /// take only half of it, because bills are made from daily counts.
    fn make_room(&mut self, size: u64) {
        let size = if self.directory.is_some() {
            size
        } else {
            size.min(MEMORY_MAX)
        };

        self.drop_oldest(size / 2, FILES_MAX / 2, |file| {
            file.name.resolution != Resolution::Day
        });
        self.drop_oldest(size, FILES_MAX, |_| true);
        self.drop_oldest(MEMORY_MAX, FILES_MAX, |file| file.memory.is_some());
    }

    fn drop_oldest(&mut self, size: u64, count: usize, is_meant: impl Fn(&StoredFile) -> bool) {
        let meant = || self.files.values().filter(|file| is_meant(file));
        let mut used = meant().map(StoredFile::size).sum::<u64>();
        let mut files = meant().count();
        if used <= size && files <= count {
            return;
        }

        let mut oldest: Vec<_> = meant()
            .filter(|file| !file.is_open)
            .map(|file| (file.name.clone(), file.size()))
            .collect();
        oldest.sort_by_key(|(name, _)| (name.ends(), std::cmp::Reverse(name.resolution)));

        for (name, freed) in oldest {
            if used <= size && files <= count {
                break;
            }
            (used, files) = (used - freed, files - 1);
            self.drop_file(name.id);
        }
    }

    /// Removes a usage file and records its time as dropped, so that usage reports for that time
    /// say that counts are missing.
    fn drop_file(&mut self, id: u64) {
        if let Some(StoredFile { name, .. }) = self.files.get(&id) {
            let dropped = &mut self.dropped_before[name.resolution as usize];
            *dropped = name.ends().max(*dropped);
        }
        self.remove(id);
    }
}

/// Returns the file versions in `bytes`, each with its end offset. `None` unless the bytes are one
/// or more intact versions in a row.
fn whole_versions(bytes: &[u8]) -> Option<Vec<(FileVersion, u64)>> {
    let content = FileContent::Memory(bytes);
    let mut versions = Vec::<(FileVersion, u64)>::new();
    for block in content.blocks() {
        content.packed_rows(&block)?;
        let Some(version) = block.head.completes else {
            continue;
        };

        let follows = versions
            .last()
            .is_none_or(|(before, _)| !version.is_base && before.number + 1 == version.number);
        versions.push(
            (follows && (1..1 << 48).contains(&version.number))
                .then_some((version, block.end()))?,
        );
    }

    (versions.last()?.1 == content.length()).then_some(versions)
}
