//! The demo's temporary directory. It holds the nodes' state, and configuration documents that the
//! user can edit and apply.

use crate::cli::{CliContext, CliError, Exit, error};
use cluster::World;
use std::{
    fs::{File, Permissions, remove_dir_all},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

/// How many times removing the directory is tried: a node that has not quite ended may still add a
/// file.
const REMOVE_ATTEMPTS: usize = 3;

/// The demo's temporary directory, which only its user can read. It is removed when this is
/// dropped.
pub(super) struct DemoDirectory(tempfile::TempDir);

impl DemoDirectory {
    pub(super) fn create(context: &CliContext) -> Result<Self, CliError> {
        let parent = context
            .environment
            .get("TMPDIR")
            .filter(|parent| !parent.is_empty())
            .map_or("/tmp", String::as_str);

        let directory = tempfile::Builder::new()
            .prefix("shoal-demo-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent);

        Ok(Self(
            directory.map_err(|error| not_written(Path::new(parent), &error))?,
        ))
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn write(&self, world: &dyn World, name: &str, text: &str) -> Result<(), CliError> {
        let path = self.path().join(name);
        world
            .disk()
            .replace(&path, text.as_bytes())
            .map_err(|error| not_written(&path, &error))
    }

    /// Returns the path of a file in the demo's directory, quoted as one word for a shell.
    pub(super) fn shell_word(&self, name: &str) -> String {
        shell_word(&self.path().join(name))
    }

    pub(super) fn create_file(&self, name: &str) -> Result<File, CliError> {
        let path = self.path().join(name);
        File::create(&path).map_err(|error| not_written(&path, &error))
    }
}

pub(super) fn shell_word(path: &Path) -> String {
    let path = path.display().to_string();
    if path
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    {
        path
    } else {
        format!("'{}'", path.replace('\'', r"'\''"))
    }
}

impl Drop for DemoDirectory {
    fn drop(&mut self) {
        let _ = (0..REMOVE_ATTEMPTS).any(|_| remove_dir_all(self.path()).is_ok());
    }
}

fn not_written(path: &Path, error: &io::Error) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::OUTPUT,
        message: format!("cannot write {}: {error}", path.display()),
        help: Some("set TMPDIR to a writable directory for the demo's temporary files".into()),
    }
}
