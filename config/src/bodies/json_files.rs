//! Holds a JSON or YAML file together with the local files that its `$ref`s point to, and resolves
//! these references.

use super::yaml;
use crate::{percent, problem::FileMistake, strip_bom, without_dots};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum length of a chain of `$ref`s in which each leads to the next.
const CHAIN_MAX: usize = 32;

/// The start of each message about a `$ref` that leads to no value.
pub(super) const UNRESOLVED: &str = "cannot resolve `$ref`";

/// A JSON or YAML file and all local files that it refers to, by their paths relative to the
/// configuration's directory.
pub struct JsonFiles {
    pub main: PathBuf,
    /// The parsed files by path. The error says why a file cannot be read. That matters only if a
    /// reference to it is followed.
    pub files: BTreeMap<PathBuf, Result<Arc<ParsedFile>, String>>,
    pub hash: u64,
}

pub struct ParsedFile {
    pub value: Value,
    pub hash: u64,
    /// The local files that this file's `$ref`s name, as written.
    pub references: BTreeSet<String>,
}

/// A JSON value with the file that it is in, against which its `$ref`s are resolved.
#[derive(Clone, Copy)]
pub struct Located<'f> {
    files: &'f JsonFiles,
    file: &'f Path,
    pub value: &'f Value,
}

impl JsonFiles {
    pub fn root(&self) -> Located<'_> {
        self.file(&self.main).expect("the main file has been read")
    }

    fn file(&self, path: &Path) -> Result<Located<'_>, String> {
        match self.files.get_key_value(path) {
            Some((file, Ok(parsed))) => Ok(Located {
                files: self,
                file,
                value: &parsed.value,
            }),
            Some((_, Err(why))) => Err(format!("cannot read the referenced file: {why}")),
            None => Err("target not found".to_string()),
        }
    }
}

impl<'f> Located<'f> {
    /// Returns the member of a JSON object with this name, or null if there is none.
    pub fn get(self, name: &str) -> Self {
        self.with(&self.value[name])
    }

    pub fn with(self, value: &'f Value) -> Self {
        Self { value, ..self }
    }

    pub fn text(self, name: &str) -> Option<&'f str> {
        self.value[name].as_str()
    }

    pub fn members(self) -> impl Iterator<Item = (&'f str, Self)> {
        self.value
            .as_object()
            .into_iter()
            .flatten()
            .map(move |(name, value)| (&**name, self.with(value)))
    }

    pub(crate) fn items(self) -> impl Iterator<Item = Self> {
        self.value
            .as_array()
            .into_iter()
            .flatten()
            .map(move |value| self.with(value))
    }

    /// Returns the value that a `$ref` in this file points to. The error is a sentence for the
    /// operator.
    pub(crate) fn follow(self, reference: &str) -> Result<Self, String> {
        let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let file = match name {
            "" => self.files.file(self.file),
            _ if is_local(name) => self.files.file(&beside(self.file, name)),
            _ => Err("only local files are supported".to_string()),
        };

        let pointer = String::from_utf8_lossy(&percent::decode(pointer.as_bytes())).into_owned();
        let found = file.and_then(|file| {
            file.value
                .pointer(&pointer)
                .map(|value| file.with(value))
                .ok_or("target not found".to_string())
        });

        found.map_err(|why| format!("{UNRESOLVED} `{reference}`: {why}"))
    }

    /// Follows a chain of `$ref`s to its end. A value without `$ref` is returned as it is.
    pub fn resolved(mut self) -> Result<Self, String> {
        for _ in 0..CHAIN_MAX {
            let Some(reference) = self.text("$ref") else {
                return Ok(self);
            };
            self = self.follow(reference)?;
        }

        Err(format!(
            "{UNRESOLVED} `{}`: it is a circular reference",
            self.text("$ref").unwrap_or_default()
        ))
    }
}

impl JsonFiles {
    /// Bundles all files into one JSON value: the main file, with the others below `$files` and
    /// with references rewritten to point there.
    pub(super) fn bundled(&self) -> Value {
        let readable: Vec<_> = self
            .files
            .iter()
            .filter_map(|(path, file)| Some((path, &file.as_ref().ok()?.value)))
            .collect();
        let start = |path: &Path| {
            let position = readable.iter().position(|(own, _)| *own == path)?;
            Some(if path == self.main {
                "#".to_string()
            } else {
                format!("#/$files/{position}")
            })
        };

        let mut main = Value::Null;
        let mut others = Vec::new();
        for (path, value) in &readable {
            let mut value = (*value).clone();
            change_references(&mut value, &|reference| {
                let (name, pointer) = reference.split_once('#').unwrap_or((reference, ""));
                Some(
                    start(&if name.is_empty() {
                        path.to_path_buf()
                    } else {
                        beside(path, name)
                    })? + pointer,
                )
            });

            others.push(if **path == self.main {
                std::mem::replace(&mut main, value)
            } else {
                value
            });
        }

        if let Some(keywords) = main.as_object_mut()
            && others.len() > 1
        {
            keywords.insert("$files".into(), others.into());
        }

        main
    }

    /// The names that any schema in the files has under `properties`.
    pub(super) fn field_names(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        let mut waiting = Vec::from_iter(self.files.values().flatten().map(|file| &file.value));
        while let Some(value) = waiting.pop() {
            names.extend(
                value["properties"]
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(name, _)| name.as_str()),
            );

            waiting.extend(value.as_array().into_iter().flatten());
            waiting.extend(
                value
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(_, inner)| inner),
            );
        }

        names
    }
}

fn change_references(value: &mut Value, change: &dyn Fn(&str) -> Option<String>) {
    if let Some(changed) = value["$ref"].as_str().and_then(change) {
        value["$ref"] = changed.into();
    }

    match value {
        Value::Object(members) => {
            for inner in members.values_mut() {
                change_references(inner, change);
            }
        }
        Value::Array(items) => {
            for item in items {
                change_references(item, change);
            }
        }
        _ => {}
    }
}

fn is_local(name: &str) -> bool {
    !name.is_empty() && !name.contains(':') && !name.starts_with("//")
}

/// Returns the path of the file that a `$ref` in `file` names.
pub fn beside(file: &Path, name: &str) -> PathBuf {
    let name = String::from_utf8_lossy(&percent::decode(name.as_bytes())).into_owned();
    without_dots(&file.parent().unwrap_or(Path::new("")).join(name))
}

/// Parses a text as JSON or as YAML, whichever it is.
pub fn parse_text(text: &str) -> Result<Value, FileMistake> {
    let text = strip_bom(text);
    let yaml = || yaml::parse(text);
    if !text.trim_start().starts_with('{') {
        return yaml();
    }

    // YAML may begin with a brace, but then seldom with a name in quotes.
    let is_json = text.trim_start()[1..].trim_start().starts_with('"');
    serde_json::from_str(text).or_else(|error| {
        if is_json {
            Err(FileMistake::from_json(
                &error,
                "invalid JSON",
                "fix the syntax error in the file",
            ))
        } else {
            yaml()
        }
    })
}

/// Adds the local files that the `$ref`s in a value name to `found`.
pub fn collect_references(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            let name = members
                .get("$ref")
                .and_then(Value::as_str)
                .and_then(|reference| reference.split('#').next());
            found.extend(name.filter(|name| is_local(name)).map(String::from));

            // Examples and descriptions may be in files that are neither JSON nor YAML.
            let is_prose = |name: &str, value: &Value| {
                let file = value["$ref"]
                    .as_str()
                    .and_then(|reference| reference.split('#').next())
                    .unwrap_or_default();
                let is_data = [".json", ".yaml", ".yml"]
                    .iter()
                    .any(|ending| file.to_ascii_lowercase().ends_with(ending));
                !file.is_empty()
                    && !is_data
                    && (name.starts_with("x-")
                        || matches!(name, "description" | "example" | "value" | "source"))
            };

            for (_, value) in members
                .iter()
                .filter(|(name, value)| !is_prose(name, value))
            {
                collect_references(value, found);
            }
        }
        Value::Array(items) => {
            for item in items {
                collect_references(item, found);
            }
        }
        _ => {}
    }
}
