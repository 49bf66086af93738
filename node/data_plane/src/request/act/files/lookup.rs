//! Maps a request path to a static file, and opens the file.
//!
//! After all symbolic links are resolved, the file must be inside the route's directory, and must
//! not be one of the node's own files, which `node/live/src/snapshot/live_files.rs` lists. The
//! directory itself may be a symbolic link. It is resolved again for each request, because
//! deployments switch versions that way.
//!
//! Those checks block, so they run on another thread, and their result is remembered for a few
//! seconds. In that time, a request needs no other thread if the kernel can confirm from its caches
//! that the name still leads to the same file, and that the file is unchanged.

use super::spelling::is_as_stored;
use crate::request::{
    rejection::FileRefusal,
    state::response_body::file_body::{OpenFile, PIECE_MAX, digest},
};
use bytes::Bytes;
use cache::key::{CacheKey, KeyWriter};
use cluster::{Disk, FileStamp};
use config::{Allowances, FileDirectory, Route, content_type_of, percent};
use http::HeaderValue;
use live::snapshot::{CheckedFile, LiveFiles};
use protocol::content_coding::ContentCoding;
use std::{
    borrow::Cow,
    cell::Cell,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

/// How long the checks of an unchanged file hold.
const CHECKED_FOR: Duration = Duration::from_secs(5);

/// How long ago a file must have changed for its checks to be remembered. Some file systems count
/// time in seconds, so a second change within the same second would go unnoticed.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// The start of 1990, since the Unix epoch. Earlier modification times are not used: Nix,
/// buildpacks and npm give all files one such time.
const REAL_TIMES_BEGIN: Duration = Duration::from_secs(631_152_000);

/// Opens a file by its name in the route's directory.
type Open<'a> = &'a dyn Fn(&str) -> io::Result<OpenFile>;

pub(super) struct FileSearch {
    /// The request path in normal form, after the route's rewrite.
    pub(super) path: String,
    /// Whether the path ends with a value of the caller's identity, such as its subject.
    pub(super) is_named_by_caller: bool,
    /// Whether a request for a directory may be redirected to the same path with a trailing slash,
    /// which requires that the route matches that path too.
    pub(super) may_add_slash: bool,
    /// The codings that the caller accepts, the best first. Empty unless the route has
    /// precompressed files.
    pub(super) codings: Vec<ContentCoding>,
    pub(super) route: Arc<Route>,
    pub(super) files: Arc<LiveFiles>,
    pub(super) allowances: Arc<Allowances>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) now: Instant,
    /// The time since the Unix epoch.
    pub(super) wall: Duration,
}

pub(super) enum Found {
    /// The opened file, and what its name adds to the request path: a file extension, or the name
    /// of the index file.
    File(OpenFile, String),
    /// A directory with an index file, whose relative links need a slash at the end of the caller's
    /// path.
    Directory,
}

impl FileSearch {
    /// Finds and opens the file for the request path. Blocks.
    pub(super) fn find(&self) -> Result<Found, FileRefusal> {
        let directory = self.route.files.as_ref().ok_or(FileRefusal::Missing)?;
        let root = self
            .disk
            .real_path(&directory.directory)
            .map_err(|_| FileRefusal::Missing)?;
        self.find_with(directory, &|name| {
            self.open(&directory.directory, &root, name)
        })
    }

    /// Returns what [`Self::find`] would, or `None` if that needs the disk. Never blocks.
    pub(super) fn find_cached(&self) -> Option<Result<Found, FileRefusal>> {
        let directory = self.route.files.as_ref()?;

        // The search runs as usual, but opens only files whose checks are remembered. If it meets a
        // name that is neither remembered nor known to be missing, its result is discarded.
        let needs_disk = Cell::new(false);
        let found = self.find_with(directory, &|name| {
            if let Some(file) = self.open_again(&directory.directory, name) {
                return Ok(file);
            }
            if !self.is_known_to_be_missing(&directory.directory.join(name)) {
                needs_disk.set(true);
            }
            Err(ErrorKind::NotFound.into())
        });

        if needs_disk.get() { None } else { Some(found) }
    }

    fn is_known_to_be_missing(&self, path: &Path) -> bool {
        self.disk
            .cached_real_path(path)
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Tries the file that the path names, then the index file of a directory, then the fallback.
    fn find_with(&self, directory: &FileDirectory, open: Open<'_>) -> Result<Found, FileRefusal> {
        let name = file_name(&self.path).ok_or(FileRefusal::Missing)?;
        let found = if self.path.ends_with('/') {
            self.find_index(directory, open, &name)
        } else {
            match self.find_file(directory, open, &name) {
                Err(error) if error.kind() == ErrorKind::IsADirectory => {
                    self.find_index(directory, open, &name)
                }
                found => found,
            }
        };
        let found = found.map_err(refusal);

        // By default the fallback stands in only for pages. A browser that asks for a missing
        // script and gets HTML in place of a 404 fails with a confusing error.
        if matches!(found, Err(FileRefusal::Missing))
            && let Some(fallback) = &directory.fallback
            && (directory.fallback_for_all || may_be_page(&name))
        {
            let file = self.open_best(open, fallback).map_err(refusal)?;
            return Ok(Found::File(file, String::new()));
        }

        found
    }

    /// Tries a name as it is, and then with each of the directory's `endings`. A file that exists
    /// and may not be read ends the search.
    fn find_file(
        &self,
        directory: &FileDirectory,
        open: Open<'_>,
        name: &str,
    ) -> io::Result<Found> {
        let first_error = match self.open_with_ending(directory, open, name, "") {
            Ok(file) => return Ok(Found::File(file, String::new())),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            Err(error) => error,
        };

        for ending in directory.endings.iter() {
            match self.open_with_ending(directory, open, name, ending) {
                Ok(file) => return Ok(Found::File(file, ending.to_string())),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
                Err(_) => {}
            }
        }

        Err(first_error)
    }

    /// Opens a name with an ending, unless that is the file of another caller: `ann.pdf` belongs to
    /// `ann` if `.pdf` is among the endings, and not to a caller named `ann.pdf`.
    fn open_with_ending(
        &self,
        directory: &FileDirectory,
        open: Open<'_>,
        name: &str,
        ending: &str,
    ) -> io::Result<OpenFile> {
        let whole = match ending {
            "" => Cow::Borrowed(name),
            _ => Cow::Owned(format!("{name}{ending}")),
        };
        let file = self.open_best(open, &whole)?;

        if self.is_named_by_caller && longest_added_ending(directory, &whole) > ending.len() {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(file)
    }

    fn find_index(
        &self,
        directory: &FileDirectory,
        open: Open<'_>,
        name: &str,
    ) -> io::Result<Found> {
        let index = directory.index.as_ref().ok_or(ErrorKind::NotFound)?;
        let index_path = Path::new(name).join(&**index);
        let file = self.open_best(open, index_path.to_str().unwrap_or_default())?;
        if self.may_add_slash {
            return Ok(Found::Directory);
        }

        let slash = if self.path.ends_with('/') { "" } else { "/" };
        Ok(Found::File(file, format!("{slash}{index}")))
    }

    /// Opens the best precompressed form of a file, or else the file itself. The original must
    /// exist: it decides whether the name is served.
    fn open_best(&self, open: Open<'_>, name: &str) -> io::Result<OpenFile> {
        let original = open(name)?;
        for coding in &self.codings {
            if let Ok(compressed) = open(&format!("{name}{}", coding.file_ending())) {
                return Ok(OpenFile {
                    content_type: original.content_type,
                    coding: Some(*coding),
                    ..compressed
                });
            }
        }

        Ok(original)
    }

    /// Returns the key under which the checks of a file are remembered.
    fn key(&self, directory: &Path, name: &str) -> CacheKey {
        KeyWriter::without_secret()
            .add(self.route.id.as_str())
            .add(directory.as_os_str().as_encoded_bytes())
            .add(name)
            .finish()
    }

    /// Opens a file that has recently passed the checks of [`Self::open`], if nothing has changed.
    fn open_again(&self, directory: &Path, name: &str) -> Option<OpenFile> {
        let checked = self
            .files
            .recent
            .get(&self.key(directory, name))
            .filter(|checked| self.now < checked.checked_at + CHECKED_FOR)?;

        // A symbolic link on the way may have been switched since the checks.
        if checked.has_link {
            let real = self.disk.cached_real_path(&directory.join(name)).ok()?;
            if real != checked.real {
                return None;
            }

            let root = self.disk.cached_real_path(directory).ok()?;
            if !real.starts_with(root) {
                return None;
            }
        }

        let (file, stamp) = self.disk.open_cached(&checked.real).ok()?;
        (stamp == checked.stamp).then(|| OpenFile {
            file,
            content_type: checked.content_type,
            checked,
            coding: None,
        })
    }

    /// Checks and opens a file, and remembers the result for [`Self::open_again`]. `root` is
    /// `directory` with its links resolved.
    fn open(&self, directory: &Path, root: &Path, name: &str) -> io::Result<OpenFile> {
        let real = self
            .disk
            .real_path(&root.join(name))
            .map_err(|_| ErrorKind::NotFound)?;
        if !self.may_serve(&real, root) {
            return Err(ErrorKind::NotFound.into());
        }

        let (file, stamp) = self.disk.open_to_serve(&real)?;
        let exists = |path: &Path| self.disk.stamp(path).is_ok();
        if !is_as_stored(root, name, exists, |directory| self.disk.list(directory)) {
            return Err(ErrorKind::NotFound.into());
        }

        let mut content = None;
        if stamp.length <= PIECE_MAX {
            let mut bytes = vec![0; stamp.length as usize];
            file.read_at(0, &mut bytes)?;
            content = Some(bytes);
        }

        let content_type = content_type_of(name).unwrap_or("application/octet-stream");
        let version = version(&real, &stamp);

        // The `ETag` is a hash of the content. That of a large file is computed once for each
        // version.
        let digest = match &content {
            Some(content) => KeyWriter::without_secret().add(content).finish() as u64,
            None => self
                .files
                .digests
                .get_or_insert_with(&version, || digest(&*file, &stamp))?,
        };

        let checked = Arc::new(CheckedFile {
            has_link: !std::path::absolute(directory.join(name)).is_ok_and(|named| named == real),
            real,
            stamp,
            version,
            tag: format!("\"{digest:x}-{:x}\"", stamp.length)
                .try_into()
                .expect("digits are a value"),
            digest,
            last_modified: self.last_modified(&stamp),
            content_type,
            content: content.map(Bytes::from),
            checked_at: self.now,
        });

        if file.local().is_some() && stamp.changed + SETTLED_AFTER < self.wall {
            self.files
                .recent
                .insert(self.key(directory, name), checked.clone());
        }

        Ok(OpenFile {
            file,
            checked,
            content_type,
            coding: None,
        })
    }

    /// Whether the route may serve the file at `real`, a path without links.
    fn may_serve(&self, real: &Path, root: &Path) -> bool {
        if !real.starts_with(root) || self.files.is_private(real, root, &*self.disk) {
            return false;
        }

        // A route from a separate configuration document may serve only the directories that are
        // allowed for that document. That is checked again here, because a directory may have been
        // replaced by a link since the document was loaded.
        self.route.place.document().is_none_or(|document| {
            self.allowances
                .check_path(document, real, &|path| self.disk.real_path(path))
                .is_ok()
        })
    }

    fn last_modified(&self, stamp: &FileStamp) -> Option<HeaderValue> {
        if stamp.modified < REAL_TIMES_BEGIN {
            return None;
        }

        let date = httpdate::fmt_http_date(UNIX_EPOCH + stamp.modified.min(self.wall));
        Some(date.try_into().expect("a date is a value"))
    }
}

fn may_be_page(name: &str) -> bool {
    content_type_of(name).is_none_or(|content_type| content_type.starts_with("text/html"))
}

/// Returns a key that changes whenever the file is written or replaced.
fn version(path: &Path, stamp: &FileStamp) -> CacheKey {
    let numbers = [
        stamp.modified.as_nanos(),
        stamp.changed.as_nanos(),
        stamp.length.into(),
        stamp.identity.into(),
    ];
    KeyWriter::without_secret()
        .add(path.as_os_str().as_encoded_bytes())
        .add_list(numbers.map(u128::to_le_bytes))
        .finish()
}

fn refusal(error: io::Error) -> FileRefusal {
    use ErrorKind::{InvalidFilename, IsADirectory, NotADirectory, NotFound};

    match error.kind() {
        NotFound | IsADirectory | NotADirectory | InvalidFilename => FileRefusal::Missing,
        _ => FileRefusal::Unreadable,
    }
}

/// Returns the file that a request path names, without looking at the disk.
pub(super) fn wanted(directory: &FileDirectory, path: &str) -> Option<PathBuf> {
    let named = directory.directory.join(file_name(path)?);
    if !path.ends_with('/') {
        return Some(named);
    }

    let index = directory.index.as_ref()?;
    Some(named.join(&**index))
}

/// Returns the file path for a request path, relative to the route's directory. `None` if a segment
/// is a dotfile other than `.well-known`, or decodes to contain a slash, backslash or NUL, and so
/// is not the segment that the route has matched.
fn file_name(path: &str) -> Option<String> {
    let mut names = Vec::new();
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        let name = percent::decode_strictly(segment)?;
        let is_hidden = name.starts_with('.') && name != ".well-known";
        if is_hidden || name.contains(['/', '\\', '\0']) {
            return None;
        }
        names.push(name);
    }

    Some(names.join("/"))
}

/// Returns the length of the longest end of a file's name that a search may have added to a path.
fn longest_added_ending(directory: &FileDirectory, name: &str) -> usize {
    let of_codings: &[&str] = if directory.precompressed {
        &[".gz", ".br", ".zst"]
    } else {
        &[]
    };
    let endings = directory.endings.iter().map(|ending| &**ending);

    endings
        .chain(of_codings.iter().copied())
        .filter(|ending| name.ends_with(ending))
        .map(str::len)
        .max()
        .unwrap_or(0)
}
