//! Saves the last good configuration in the node's `state_dir`, so that the node can start even if
//! its configuration files are missing or have errors.
//!
//! The contents of the configuration files are saved, with their schemas and templates. Secrets and
//! certificates are not saved: a starting node reads them from their configured locations.
//! `cli/run.rs` decides whether a node starts with the saved configuration.

use cluster::{
    Disk, World, log, offload,
    store::{NodeStore, StoreError},
};
use config::{ConfigSource, GatewayConfig};
use config_reader::LoadResult;
use documents::OwnSource;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The saved texts of a configuration's files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SavedConfiguration {
    /// The path of the main configuration file, which includes the others.
    pub(crate) main: PathBuf,
    texts: BTreeMap<PathBuf, Arc<str>>,
}

impl SavedConfiguration {
    /// Collects the texts of a configuration's files. `None` for a configuration that was not read
    /// from files.
    pub(crate) fn from_gateway(gateway: &GatewayConfig) -> Option<Self> {
        let (main, _) = gateway.sources.first()?;
        Some(Self {
            main: main.clone(),
            texts: gateway
                .sources
                .iter()
                .chain(&gateway.body_files)
                .cloned()
                .collect(),
        })
    }

    pub(crate) fn read(store: &NodeStore) -> Option<Self> {
        serde_json::from_slice(&store.configuration()?).ok()
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("paths and texts that were read as text are JSON")
    }

    /// Loads and checks the saved configuration, with the secrets and certificates that there are
    /// now.
    pub(crate) fn load(
        self,
        disk: Arc<dyn Disk>,
        environment: Arc<HashMap<String, String>>,
    ) -> LoadResult {
        let main = self.main.clone();
        config_reader::load(
            &main,
            &SavedSource {
                saved: self,
                disk,
                environment,
            },
        )
    }
}

/// Saves the served configuration to the node's store. An error is written to standard error.
pub(crate) async fn save(
    world: &dyn World,
    store: Option<&Arc<NodeStore>>,
    gateway: &GatewayConfig,
) {
    let (Some(store), Some(saved)) = (store.cloned(), SavedConfiguration::from_gateway(gateway))
    else {
        return;
    };

    // A node without a `state_dir` is not meant to save anything.
    if let Err(error) = offload(world, move || store.keep_configuration(&saved.to_json())).await
        && error != StoreError::NoStateDir
    {
        log!(
            world.log(),
            Warn,
            Disk,
            "{error}; the configuration is being served, but cannot be restored if its files \
             are lost"
        );
    }
}

/// Returns what the node with this `state_dir` served last, and the file from which it was read.
/// `None` if nothing is saved.
pub fn load_saved_configuration(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    environment: &Arc<HashMap<String, String>>,
) -> Option<(PathBuf, LoadResult)> {
    let store = NodeStore::open_shared(disk.clone(), Some(directory)).ok()?;
    let saved = SavedConfiguration::read(&store)?;
    Some((
        saved.main.clone(),
        saved.load(disk.clone(), environment.clone()),
    ))
}

/// Returns a reader of the node's local configuration file, for combining it with the cluster's
/// configuration documents. It has the texts that are being served, so that errors in the file on
/// disk block no change.
pub(crate) fn own_source(
    disk: Arc<dyn Disk>,
    environment: Arc<HashMap<String, String>>,
) -> OwnSource {
    Box::new(move |gateway| {
        let saved = SavedConfiguration::from_gateway(gateway)?;
        Some((
            saved.main.clone(),
            Box::new(SavedSource {
                saved,
                disk: disk.clone(),
                environment: environment.clone(),
            }),
        ))
    })
}

/// Returns a source that reads the node's files and environment variables, without a saved
/// configuration.
pub fn node_source(
    disk: Arc<dyn Disk>,
    environment: Arc<HashMap<String, String>>,
) -> Box<dyn ConfigSource + Send + Sync> {
    Box::new(SavedSource {
        saved: SavedConfiguration {
            main: PathBuf::new(),
            texts: BTreeMap::new(),
        },
        disk,
        environment,
    })
}

/// Reads the configuration's files from `saved`, and all other files from the disk.
struct SavedSource {
    saved: SavedConfiguration,
    disk: Arc<dyn Disk>,
    environment: Arc<HashMap<String, String>>,
}

impl ConfigSource for SavedSource {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.saved.texts.get(path) {
            Some(text) => Ok(text.as_bytes().to_vec()),
            None => self.disk.read(path),
        }
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.real_path(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self
            .saved
            .texts
            .keys()
            .filter(|path| path.parent() == Some(directory))
            .cloned()
            .collect())
    }

    fn env(&self, name: &str) -> Option<String> {
        self.environment.get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_configuration_is_read_when_its_files_are_broken() {
        let directory = tempfile::tempdir().expect("a folder");
        let world = real_world::RealWorld::new();
        let write = |name: &str, text: &str| {
            world
                .disk()
                .replace(&directory.path().join(name), text.as_bytes())
                .expect("the disk takes it")
        };

        write(
            "shoal.toml",
            "include = [\"routes.d/*.toml\"]\n[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\n\
             token = { file = \"token\" }\n",
        );

        std::fs::create_dir(directory.path().join("routes.d")).expect("a folder");
        write(
            "routes.d/a.toml",
            "[[route]]\nmatch = \"/a\"\nrespond = { status = 204 }\n",
        );
        write("token", "0123456789abcdef0123456789abcdef");

        let files = crate::reload::ConfigFiles {
            path: directory.path().join("shoal.toml"),
            environment: Arc::default(),
        };
        let gateway = files.load(&world).gateway.expect("it is good");
        let saved = SavedConfiguration::from_gateway(&gateway).expect("it was read from files");
        assert!(
            !String::from_utf8_lossy(&saved.to_json()).contains("0123456789abcdef"),
            "secrets are not saved"
        );

        let saved: SavedConfiguration =
            serde_json::from_slice(&saved.to_json()).expect("it is JSON");
        for name in ["shoal.toml", "routes.d/a.toml"] {
            write(name, "this is not a configuration");
        }

        let again = saved
            .clone()
            .load(world.disk(), Arc::default())
            .gateway
            .expect("it was good");
        assert_eq!((again.revision, again.routes.len()), (gateway.revision, 1));

        std::fs::remove_file(directory.path().join("token")).expect("it is there");
        assert!(
            saved.load(world.disk(), Arc::default()).gateway.is_none(),
            "what it refers to has to be there"
        );
    }
}
