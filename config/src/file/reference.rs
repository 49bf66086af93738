//! Values that are read from the environment or from files, and paths of files.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value_schema::ValueSchema,
};
use crate::{Secret, loader::strip_bom, problem::codes, source_text::Span};
use std::{path::PathBuf, sync::Arc};
use toml::de::DeValue;

section! {
    /// A reference to a value outside the configuration file.
    Reference {
        /// Name of an environment variable.
        env: SharedStr,
        /// Value if the variable is not set, or empty.
        default: SharedStr,
        /// File whose content is the value, without the line break at its end.
        file: SharedStr,
    }
}

impl Reference {
    /// Returns the value that the reference points to.
    fn resolve(self, at: Span, r: &mut ConfigReader<'_>) -> Option<String> {
        match (self.env, self.file) {
            (Some(name), None) => {
                let placeholder = (!r.has_external_values()).then(|| placeholder(&name));
                // Kubernetes sets a variable to nothing where the label that it comes from is missing.
                let value = r.variable(&name, name.at)?.filter(|value| !value.is_empty() || self.default.is_none());
                let value = value.or_else(|| self.default.map(|default| default.to_string())).or(placeholder);
                if value.is_none() {
                    r.problems
                        .error(codes::MISSING_ENV, name.at, format!("the environment variable `{}` is not set", name.value))
                        .help("set it, or add `default = \"…\"`");
                }
                value
            }
            (None, Some(file)) => {
                let path = r.node_path(&file, file.at)?;
                if !r.has_external_values() {
                    return Some(placeholder(&file));
                }
                let content = r.read_file(&path, file.at)?;
                match String::from_utf8(content) {
                    Ok(text) => Some(strip_bom(&text).trim_end_matches(['\n', '\r']).to_string()),
                    Err(_) => {
                        r.problems
                            .error(codes::NOT_UTF8, file.at, format!("`{}` is not UTF-8 text", file.value))
                            .help("save it as UTF-8; the `secret` of tokens may be bytes in base64, with secret_encoding = \"base64\"");
                        None
                    }
                }
            }
            _ if self.meta.is_valid() => {
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, at, "a reference names either `env` or `file`")
                    .help("write { env = \"NAME\" } or { file = \"/path\" }");
                None
            }
            _ => None,
        }
    }
}

/// Returns a replacement for a value that is not available: valid as a name, long enough for a secret, and different for each variable and
/// file.
fn placeholder(name: &str) -> String {
    let plain: String = name.to_ascii_lowercase().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let plain = plain.trim_matches('-');
    format!("{:x<32}", &plain[plain.len().saturating_sub(60)..].trim_start_matches('-'))
}

/// Text in the file itself, or from the environment or another file.
#[derive(Clone, Debug)]
pub(crate) struct ExternalText {
    pub(crate) text: Arc<str>,
    /// Whether the text comes from the environment or another file. It may then be secret.
    pub(crate) is_external: bool,
}

impl ConfigValue for ExternalText {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), Reference::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Table(_) => {
                let text = Reference::read(node, r)?.resolve(node.at, r)?;
                Some(Self { text: text.into(), is_external: true })
            }
            DeValue::String(text) => Some(Self { text: Arc::from(&**text), is_external: false }),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// Secrets must come from the environment or a file, so that the configuration can be shared.
impl ConfigValue for Secret {
    fn schema() -> ValueSchema {
        Reference::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            r.texts.mark_secret(node.at);
            let key = r.current_key();
            r.problems
                .error(codes::SECRET_IN_FILE, node.at, format!("`{key}` is a secret and does not belong into the file"))
                .help("write { env = \"NAME\" } or { file = \"/path\" }");
            return None;
        }
        let reference = Reference::read(node, r)?;
        if let Some(default) = &reference.default {
            r.texts.mark_secret(default.at);
            if r.is_in_document(default.at) {
                let message = "a secret cannot have a `default` in a document, which all viewers can read";
                r.problems.error(codes::SECRET_IN_FILE, default.at, message).help("take it away, and set the variable on each node");
                return None;
            }
        }
        let secret = reference.resolve(node.at, r)?;
        if secret.is_empty() {
            let key = r.current_key();
            r.problems.error(codes::EMPTY_SECRET, node.at, format!("`{key}` is empty"));
            return None;
        }
        Some(Self::new(secret))
    }
}

section! {
    /// A file.
    FileTable {
        /// Path of the file, relative to the folder of this file.
        file: SharedStr = required,
    }
}

/// A file that the node will read, such as a certificate or key.
#[derive(Clone, Debug)]
pub(crate) struct InputFile(pub(crate) PathBuf);

impl ConfigValue for InputFile {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ValueSchema::text("a path", "/etc/shoal/cert.pem"), FileTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let (path, at) = written_path(node, r)?;
        let path = r.node_path(&path, at)?;
        r.check_readable(&path, at).map(|()| Self(path))
    }
}

/// A file without secrets that the node will read, such as the certificates of authorities. It can travel in a document.
#[derive(Clone, Debug)]
pub(crate) struct PublicFile(pub(crate) PathBuf);

impl ConfigValue for PublicFile {
    fn schema() -> ValueSchema {
        InputFile::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let (path, at) = written_path(node, r)?;
        let path = r.resolve_public(&path, at)?;
        r.check_readable(&path, at).map(|()| Self(path))
    }
}

/// Reads `"path"` or `{ file = "path" }`.
fn written_path(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<(Arc<str>, Span)> {
    match node.value {
        DeValue::String(path) => Some((Arc::from(&**path), node.at)),
        DeValue::Table(_) => FileTable::read(node, r)?.file.map(|file| (file.value, file.at)),
        _ => r.wrong_type(node, &InputFile::schema()),
    }
}

/// A path to which shoal writes.
#[derive(Clone, Debug)]
pub(crate) struct OutputPath(pub(crate) PathBuf);

impl ConfigValue for OutputPath {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "/var/lib/shoal")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = r.text(node, &Self::schema())?;
        if path.is_empty() {
            let key = r.current_key();
            r.problems.error(codes::EMPTY, node.at, format!("`{key}` is empty"));
            return None;
        }
        r.node_path(path, node.at).map(Self)
    }
}
