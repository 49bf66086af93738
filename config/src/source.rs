//! Gives access to files and environment variables.
//!
//! This is the only module of the crate that reads them from the machine. All others read through a
//! [`ConfigSource`].

use crate::allowances::follow_links;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

/// Gives access to files and environment variables.
pub trait ConfigSource {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Lists the files and folders in a folder, in any order. The paths include the folder.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    fn env(&self, name: &str) -> Option<String>;
    /// Returns the absolute path with symbolic links resolved, whether or not the file exists. If a
    /// source does not support this, configuration documents cannot refer to any of its files.
    fn real_path(&self, _path: &Path) -> io::Result<PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Whether variables, secrets and certificates are available. If not, as in a CI job,
    /// references to them are assumed to be correct.
    fn has_external_values(&self) -> bool {
        true
    }
    /// Is told of each reference that is assumed to be correct.
    fn assume(&self, _assumption: Assumption) {}
}

/// A variable or a file that a check has had to do without.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Assumption {
    Value(String),
    /// One that decides what happens to requests, such as the networks of a route.
    Rule(String),
}

/// Files of this machine, with environment variables that were captured before.
#[derive(Clone, Debug, Default)]
pub struct OsSource {
    env: BTreeMap<String, String>,
}

impl OsSource {
    pub fn new(env: impl IntoIterator<Item = (String, String)>) -> Self {
        Self {
            env: env.into_iter().collect(),
        }
    }
}

impl ConfigSource for OsSource {
    #[expect(
        clippy::disallowed_methods,
        reason = "commands without a `World` read files directly"
    )]
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        // The folder of a file that is named without one is the empty path.
        std::fs::read_dir(Path::new(".").join(directory))?
            .map(|entry| entry.map(|entry| directory.join(entry.file_name())))
            .collect()
    }

    fn env(&self, name: &str) -> Option<String> {
        self.env.get(name).cloned()
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        follow_links(&std::path::absolute(Path::new(".").join(path))?, |path| {
            std::fs::read_link(path).ok()
        })
    }
}

/// A configuration source with the files of another source, or no files, and without variables,
/// secrets and certificates.
pub struct WithoutExternalValues<'s>(pub Option<&'s dyn ConfigSource>);

impl ConfigSource for WithoutExternalValues<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.ok_or(io::ErrorKind::NotFound)?.read(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.ok_or(io::ErrorKind::NotFound)?.list(directory)
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }

    fn has_external_values(&self) -> bool {
        false
    }
}

/// A configuration source like another one, but which assumes that missing variables, and all secrets
/// and certificates, exist.
pub struct WithoutSecrets<'s> {
    source: &'s dyn ConfigSource,
    assumed: RefCell<BTreeSet<Assumption>>,
}

impl<'s> WithoutSecrets<'s> {
    pub fn new(source: &'s dyn ConfigSource) -> Self {
        Self {
            source,
            assumed: RefCell::default(),
        }
    }

    pub fn into_assumptions(self) -> BTreeSet<Assumption> {
        self.assumed.into_inner()
    }
}

impl ConfigSource for WithoutSecrets<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.source.read(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.source.list(directory)
    }

    fn env(&self, name: &str) -> Option<String> {
        self.source.env(name)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.source.real_path(path)
    }

    fn has_external_values(&self) -> bool {
        false
    }

    fn assume(&self, assumption: Assumption) {
        self.assumed.borrow_mut().insert(assumption);
    }
}

/// A configuration source with the environment variables of another source, and none of its files.
pub struct OnlyVariables<'s>(pub &'s dyn ConfigSource);

impl ConfigSource for OnlyVariables<'_> {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn env(&self, name: &str) -> Option<String> {
        self.0.env(name)
    }

    fn has_external_values(&self) -> bool {
        false
    }
}

/// Returns the text of an I/O error in lower case and without its number.
pub fn io_error_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_string(),
        io::ErrorKind::PermissionDenied => "permission denied".to_string(),
        io::ErrorKind::IsADirectory => "is a directory".to_string(),
        // Not from the system: names in it keep their capitals.
        io::ErrorKind::Other => error.to_string(),
        _ => error.to_string().to_lowercase(),
    }
}
