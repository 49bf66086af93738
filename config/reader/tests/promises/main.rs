//! Tests of the configuration format, through the public interface of the crate.

mod additions;
mod allowances;
mod allowed_keys;
mod api;
mod bodies;
mod bypasses;
mod cache;
mod callers;
mod changes;
mod cluster;
mod costs;
mod credentials;
mod defaults;
mod documents;
mod grpc;
mod header_names;
mod health;
mod held;
mod includes;
mod ineffective;
mod kubernetes;
mod logins;
mod manual;
mod messages;
mod mistakes;
mod operations;
mod operators;
mod otlp;
mod overlaps;
mod ownership;
mod packing;
mod placeholders;
mod protection;
mod providers;
mod reuse;
mod routing;
mod rules;
mod secrets;
mod state;
mod tokens;
mod transparency;
mod tunnels;
mod values;
mod variables;

#[path = "../../../../tests/support/inputs.rs"]
mod inputs;
mod lookups;

use config::{ConfigProblem, ConfigSource, Document, DocumentContent, GatewayConfig};
use config_reader::{LoadResult, load};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// Files and environment variables in memory.
#[derive(Default)]
struct Files {
    files: BTreeMap<PathBuf, Vec<u8>>,
    env: BTreeMap<String, String>,
    /// Simulated symbolic links: the target of each, by the link's path.
    links: BTreeMap<PathBuf, PathBuf>,
    without_secrets: bool,
}

impl Files {
    fn new(files: &[(&str, &str)]) -> Self {
        let files = files
            .iter()
            .map(|(path, content)| (PathBuf::from(path), content.as_bytes().to_vec()))
            .collect();
        Self {
            files,
            ..Self::default()
        }
    }

    fn env(mut self, name: &str, value: &str) -> Self {
        self.env.insert(name.to_string(), value.to_string());
        self
    }

    fn load(&self, path: &str) -> LoadResult {
        load(Path::new(path), self)
    }
}

impl ConfigSource for Files {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.files
            .get(path)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(self
            .links
            .get(path)
            .cloned()
            .unwrap_or_else(|| config::without_dots(&Path::new("/").join(path))))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let paths = self.files.keys().flat_map(|file| file.ancestors());
        let mut files: Vec<PathBuf> = paths
            .filter(|path| path.parent() == Some(folder))
            .map(Path::to_path_buf)
            .collect();
        files.dedup();
        if files.is_empty() {
            Err(io::ErrorKind::NotFound.into())
        } else {
            Ok(files)
        }
    }

    fn env(&self, name: &str) -> Option<String> {
        self.env.get(name).cloned()
    }

    fn has_external_values(&self) -> bool {
        !self.without_secrets
    }
}

/// A small configuration without problems. Other sections can be added before and after it.
const BASE: &str = r#"
[listen.main]
bind = "127.0.0.1:8080"

[service.hello]
endpoints = ["http://127.0.0.1:3000"]

[limit.slow]
rate = "1/min"

[[route]]
id = "base"
match = "/base"
service = "hello"
limit = ["slow"]
"#;

/// Builds a configuration document from paths and contents. The first of `files` is its main file.
fn document(name: &str, files: &[(&str, &str)]) -> Document {
    let content = DocumentContent {
        main: files[0].0.into(),
        files: files
            .iter()
            .map(|(path, text)| ((*path).into(), text.as_bytes().into()))
            .collect(),
    };
    Document {
        name: name.into(),
        content: content.into(),
    }
}

/// A problem as `file:line:column CODE`.
fn short(problem: &ConfigProblem) -> String {
    format!("{} {}", problem.place, problem.code)
}

fn shorts(loaded: &LoadResult) -> Vec<String> {
    loaded.problems.iter().map(short).collect()
}

/// Loads a configuration from a string, and panics if it has errors.
fn gateway(text: &str) -> GatewayConfig {
    let loaded = Files::new(&[("shoal.toml", text)]).load("shoal.toml");
    let rendered: Vec<String> = loaded.problems.iter().map(ConfigProblem::render).collect();
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{}", rendered.join("\n")))
}

/// Writes `allow = []` and `require = []` into the routes and tunnels that lack the key. They may
/// then lead around others, which a comparison of two files has to notice all the same.
fn declared_open(text: &str) -> String {
    let declare = |table: &str| {
        let Some((header @ ("[route]]" | "[tunnel]]"), keys)) = table.split_once('\n') else {
            return table.to_string();
        };

        let is_lacking = |key: &&str| !keys.lines().any(|line| line.starts_with(key));
        let lacking = ["allow", "require"].into_iter().filter(is_lacking);
        let lines: String = lacking.map(|key| format!("{key} = []\n")).collect();
        format!("{header}\n{lines}{keys}")
    };

    text.split("\n[")
        .map(declare)
        .collect::<Vec<_>>()
        .join("\n[")
}
