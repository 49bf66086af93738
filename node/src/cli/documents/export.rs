//! `shoal config export`: updates a directory so that it has exactly the configuration documents
//! that are being served. It deletes only files that an earlier export has written.

use super::{DOCUMENTS, ReadArgs, document_path};
use crate::cli::{CliContext, CliError, Exit, Terminal, admin_client::AdminClient, error};
use ::config::{
    ConfigSource, DocumentContent, OsSource, documents::entries_of, with_plain_line_ends,
};
use api::documents::{DocumentFiles, ListedDocument, RevisionWithFiles};
use cluster::documents::BlobId;
use config_reader::{
    directory::{INDEX, IndexEntry},
    pack_document,
};
use serde_json::json;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

const INDEX_HEAD: &str = "# Documents that `shoal apply` reads from this directory. \
                          A new entry requires only `file`.\n\n";

/// The file that lists each file written by the last export, in the format of `sha256sum`.
const WRITTEN: &str = ".shoal-export";

/// The most attempts of `shoal config export` to read all configuration documents. It starts again
/// if they change while it reads them.
const READS_MAX: usize = 5;

#[derive(clap::Args, Debug)]
pub(crate) struct ExportArgs {
    /// The directory to export to. It will contain one subdirectory per document, and a
    /// documents.toml listing their names and revisions.
    #[arg(value_name = "FOLDER")]
    directory: PathBuf,
    /// Also replace files that were edited since the last export, and drop entries of
    /// documents.toml that were never applied.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    node: ReadArgs,
}

/// The documents that the cluster serves at one moment.
#[derive(Default)]
struct Served {
    index: BTreeMap<String, IndexEntry>,
    /// The contents of the documents' files, by their paths relative to the export directory.
    files: BTreeMap<PathBuf, Arc<[u8]>>,
}

pub(crate) fn export(
    args: &ExportArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let directory = &args.directory;
    let served = read_served(&args.node.admin, context)?;
    let mut outdated = written_earlier(directory, context);
    let edited = if args.overwrite {
        Vec::new()
    } else {
        unapplied_edits(directory, &served, &outdated, context)
    };

    if !edited.is_empty() {
        let message = format!(
            "export aborted: it would overwrite unapplied changes to {}",
            edited.join(", ")
        );

        let help = Some(
            "apply the changes first, export to an empty directory, or discard them with \
             `--overwrite`"
                .into(),
        );
        return Err(CliError {
            exit: Exit::Failed,
            code: error::FOREIGN_FILE,
            message,
            help,
        });
    }

    let Served { index, files } = served;
    outdated.retain(|path| !files.contains_key(path));

    let after = DirectoryAfter {
        directory,
        files: &files,
        outdated: &outdated,
        disk: OsSource::default(),
        foreign: RefCell::default(),
    };

    // Only the files that packing reads matter here.
    for main in index.values().flat_map(|entry| &entry.file) {
        let _ = pack_document(&directory.join(main), &after);
    }

    let foreign: Vec<String> = after
        .foreign
        .take()
        .iter()
        .map(|path| path.display().to_string())
        .collect();

    if !foreign.is_empty() {
        let message = format!(
            "export aborted: a document would include {}, which is not part of the cluster's \
             configuration",
            foreign.join(", ")
        );

        let help = Some(
            "files not created by an export are never deleted; move them away, or export to an \
             empty directory"
                .into(),
        );
        return Err(CliError {
            exit: Exit::Failed,
            code: error::FOREIGN_FILE,
            message,
            help,
        });
    }

    for (path, bytes) in &files {
        write_file(&directory.join(path), bytes, context)?;
    }

    for path in &outdated {
        context
            .world
            .disk()
            .remove(&directory.join(path))
            .map_err(|error| not_written(&directory.join(path), &error))?;

        writeln!(
            terminal.err,
            "deleted {}, which is no longer part of the cluster's configuration",
            directory.join(path).display()
        )?;

        // This ends at the first folder that is not empty.
        let _ = path
            .ancestors()
            .skip(1)
            .filter(|it| *it != Path::new(""))
            .try_for_each(|it| std::fs::remove_dir(directory.join(it)));
    }

    let text = INDEX_HEAD.to_string() + &toml::to_string(&index).expect("names and paths are text");
    write_file(&directory.join(INDEX), text.as_bytes(), context)?;
    let written: String = files
        .iter()
        .map(|(path, bytes)| format!("{}  {}\n", BlobId::from_bytes(bytes), path.display()))
        .collect();
    write_file(&directory.join(WRITTEN), written.as_bytes(), context)?;

    let summary = || {
        format!(
            "exported the cluster's documents to {} ({} in total)\n",
            directory.display(),
            index.len()
        )
    };

    args.node.show(&json!(index), summary, terminal)
}

/// Fetches all served documents. They are read one by one, so this repeats until their list is
/// unchanged afterwards.
fn read_served(admin: &AdminClient, context: &CliContext) -> Result<Served, CliError> {
    let list = || {
        let listed = admin
            .fetch_all::<ListedDocument>(DOCUMENTS, context)?
            .content;
        Ok::<Vec<_>, CliError>(
            listed
                .into_iter()
                .map(|it| (it.summary.document, it.summary.revision))
                .collect(),
        )
    };

    let mut read = BTreeMap::<Arc<str>, RevisionWithFiles>::new();
    for _ in 0..READS_MAX {
        let mut listed = list()?;
        read.retain(|name, known| {
            listed
                .binary_search(&(name.clone(), known.summary.revision.clone()))
                .is_ok()
        });

        listed.retain(|(name, _)| !read.contains_key(name));
        if listed.is_empty() {
            return read
                .iter()
                .try_fold(Served::default(), |served, (name, document)| {
                    served.with(name, document, admin)
                });
        }

        for (name, _) in listed {
            read.insert(
                name.clone(),
                admin
                    .fetch::<RevisionWithFiles>(&document_path(&name), context)?
                    .content,
            );
        }
    }

    let message = "export aborted: the documents kept changing while being read".into();
    Err(CliError {
        exit: Exit::Failed,
        code: error::OUTDATED,
        message,
        help: Some("retry the export".into()),
    })
}

impl Served {
    fn with(
        mut self,
        name: &str,
        document: &RevisionWithFiles,
        admin: &AdminClient,
    ) -> Result<Self, CliError> {
        ::config::check_document_name(name).map_err(|why| admin.version_mismatch(&why))?;

        // No name has a `+`. With it, a folder is never within another one, nor is it the index or
        // `..`.
        let own = PathBuf::from(
            if name == INDEX || name.starts_with('.') {
                format!("+{name}")
            } else {
                name.into()
            }
            .replace('/', "+"),
        );

        let content = content_of(document, admin)?;
        self.index.insert(
            name.into(),
            IndexEntry {
                file: Some(own.join(&*content.main)),
                revision: Some(document.summary.revision.clone()),
                remove: false,
            },
        );

        self.files.extend(
            content
                .files
                .into_iter()
                .map(|(path, bytes)| (own.join(&*path), bytes)),
        );

        Ok(self)
    }
}

/// The files that the last export has written and that nobody has edited since.
fn written_earlier(directory: &Path, context: &CliContext) -> BTreeSet<PathBuf> {
    let disk = context.world.disk();
    let text = String::from_utf8(disk.read(&directory.join(WRITTEN)).unwrap_or_default())
        .unwrap_or_default();
    let unedited = |line: &str| {
        let (hash, path) = line
            .split_once("  ")
            .map(|(hash, path)| (hash, PathBuf::from(path)))?;
        let is_within = path
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        let content = if is_within {
            disk.read(&directory.join(&path)).ok()?
        } else {
            return None;
        };

        [
            BlobId::from_bytes(&content),
            BlobId::from_bytes(&with_plain_line_ends(&content)),
        ]
        .contains(&BlobId::parse(hash)?)
        .then_some(path)
    };

    ::config::strip_bom(&text)
        .lines()
        .filter_map(unedited)
        .collect()
}

/// Returns the local edits that `shoal config export` would overwrite: files and index entries that
/// neither the cluster nor the last export has. They cannot be detected in a directory that an
/// earlier release has exported.
fn unapplied_edits(
    directory: &Path,
    Served { index, files }: &Served,
    unedited: &BTreeSet<PathBuf>,
    context: &CliContext,
) -> Vec<String> {
    let disk = context.world.disk();
    let listed = disk.read(&directory.join(INDEX));
    if listed
        .as_ref()
        .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    {
        return vec![format!("{INDEX} (permission denied)")];
    }

    if listed.is_ok() && disk.is_absent(&directory.join(WRITTEN)) {
        return Vec::new();
    }

    let differs = |path: &Path, served: &[u8]| match disk.read(path) {
        Ok(own) => with_plain_line_ends(&own) != with_plain_line_ends(served),
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };

    let edited = files.iter().filter(|(path, served)| {
        !unedited.contains(*path) && differs(&directory.join(path), served)
    });
    let listed = String::from_utf8(listed.unwrap_or_default()).unwrap_or_default();
    let entries: BTreeMap<String, IndexEntry> =
        toml::from_str(::config::strip_bom(&listed)).unwrap_or_default();
    let is_pending = |(name, entry): &(&String, &IndexEntry)| match index.contains_key(*name) {
        true => entry.remove,
        false => !entry.remove && entry.revision.is_none(),
    };

    let pending = entries
        .iter()
        .filter(is_pending)
        .map(|(name, _)| format!("[{name}] in {INDEX}"));

    edited
        .map(|(path, _)| directory.join(path).display().to_string())
        .chain(pending)
        .collect()
}

/// A view of the directory as it will be after `shoal config export`. It records reads of files
/// that are not part of the export, because an exported document must not include those.
struct DirectoryAfter<'a> {
    directory: &'a Path,
    files: &'a BTreeMap<PathBuf, Arc<[u8]>>,
    outdated: &'a BTreeSet<PathBuf>,
    disk: OsSource,
    foreign: RefCell<BTreeSet<PathBuf>>,
}

impl ConfigSource for DirectoryAfter<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let own = path
            .strip_prefix(self.directory)
            .ok()
            .filter(|own| !self.outdated.contains(*own))
            .ok_or(io::ErrorKind::NotFound)?;

        match self.files.get(own) {
            Some(bytes) => Ok(bytes.to_vec()),
            None => self
                .disk
                .read(path)
                .inspect(|_| _ = self.foreign.borrow_mut().insert(path.into())),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let own = directory
            .strip_prefix(self.directory)
            .map_err(|_| io::ErrorKind::NotFound)?;
        let below = self
            .files
            .range(own.to_path_buf()..)
            .map(|(path, _)| path.as_path())
            .take_while(|path| path.starts_with(own));

        let mut all: BTreeSet<PathBuf> = entries_of(own, below)
            .iter()
            .map(|path| self.directory.join(path))
            .collect();
        all.extend(self.disk.list(directory).unwrap_or_default());

        Ok(all.into_iter().collect())
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

/// Decodes and validates the files of a configuration document from an admin API response.
pub(super) fn content_of(
    document: &RevisionWithFiles,
    admin: &AdminClient,
) -> Result<DocumentContent, CliError> {
    let files = DocumentFiles {
        main: document.main.clone().unwrap_or_default(),
        files: document.files.clone().unwrap_or_default(),
    };
    files
        .decode()
        .filter(|content| content.validate().is_ok())
        .ok_or_else(|| admin.version_mismatch("document files are missing or invalid"))
}

pub(crate) fn write_file(path: &Path, bytes: &[u8], context: &CliContext) -> Result<(), CliError> {
    let written = path
        .parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| context.world.disk().replace(path, bytes));
    written.map_err(|error| not_written(path, &error))
}

fn not_written(path: &Path, error: &io::Error) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::OUTPUT,
        message: format!("cannot write {}: {error}", path.display()),
        help: None,
    }
}
