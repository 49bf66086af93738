//! Tests of the translations, through the public interface of the crate.

mod envoy;
mod nginx_stream;
mod objects;
mod rewording;

#[path = "../../../../tests/support/inputs.rs"]
mod inputs;

use config::{ConfigProblem, ConfigSource, GatewayConfig};
use config_reader::LoadResult;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// Files and environment variables in memory, without directories and links.
#[derive(Default)]
struct Files {
    files: BTreeMap<PathBuf, String>,
    env: BTreeMap<String, String>,
}

impl Files {
    fn new(files: &[(&str, &str)]) -> Self {
        Self {
            files: files
                .iter()
                .map(|&(path, content)| (path.into(), content.into()))
                .collect(),
            env: BTreeMap::new(),
        }
    }

    fn env(mut self, name: &str, value: &str) -> Self {
        self.env.insert(name.into(), value.into());
        self
    }

    fn load(&self, path: &str) -> LoadResult {
        config_reader::load(Path::new(path), self)
    }
}

impl ConfigSource for Files {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(self
            .files
            .get(path)
            .ok_or(io::ErrorKind::NotFound)?
            .clone()
            .into_bytes())
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(config::without_dots(&Path::new("/").join(path)))
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn env(&self, name: &str) -> Option<String> {
        self.env.get(name).cloned()
    }
}

/// Loads `text` as a configuration file, and panics if it has errors.
fn gateway(text: &str) -> GatewayConfig {
    let loaded = Files::new(&[("shoal.toml", text)]).load("shoal.toml");
    loaded.gateway.unwrap_or_else(|| {
        panic!(
            "{}",
            loaded
                .problems
                .iter()
                .map(ConfigProblem::render)
                .collect::<String>()
        )
    })
}
