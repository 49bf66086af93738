//! Values that are read from the environment, from files or from Key Vault, and paths of files.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode, named_file},
    section::section,
    value_schema::ValueSchema,
    variables::{self, Expanded},
};
use config::{
    Assumption, Secret, VaultSecret,
    problem::codes,
    source_text::{Span, Spanned},
    strip_bom,
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use toml::de::DeValue;

section! {
    /// A reference to a value outside the configuration file.
    Reference {
        /// Name of the environment variable that contains the value.
        env: SharedStr,
        /// Value to use if the environment variable is unset or empty.
        default: SharedStr,
        /// Path of a file that contains the value. A trailing line break is removed.
        file: SharedStr,
        /// A string in which each `${NAME}` and `${NAME:-default}` is replaced by the value of that
        /// environment variable.
        expand: SharedStr,
        /// URL of the secret in Azure Key Vault that contains the value.
        key_vault: VaultSecret,
    }
}

impl Reference {
    /// Returns the value that the reference points to, and where its default is. A secret is refused
    /// where all viewers could read that default.
    fn resolve(
        self,
        at: Span,
        is_secret: bool,
        r: &mut ConfigReader<'_>,
    ) -> Option<(String, Option<Span>)> {
        let (expanded, default_at) = match (self.env, self.expand, self.file, self.key_vault) {
            (Some(name), None, None, None) => {
                let default = self.default.as_ref();
                (
                    Expanded::from_variable(&name, default.map(|default| &*default.value), r),
                    default.filter(|it| !it.is_empty()).map(|it| it.at),
                )
            }
            (None, Some(_), None, None) if self.default.is_some() => {
                return variables::report_mixed(at, r);
            }
            (None, Some(text), None, None) => {
                let expanded = Expanded::from_text(&text, r)?;
                let default_at = expanded.has_default.then_some(text.at);
                (Some(expanded), default_at)
            }
            (None, None, Some(file), None) => {
                let default_at = self.default.map(|default| default.at);
                if is_secret {
                    refuse_default(default_at, r)?;
                }
                let text = text_of_file(&r.node_path(&file, file.at)?, &file, r)?;
                return Some((text, default_at));
            }
            (None, None, None, Some(secret)) if self.default.is_none() => {
                let written = Spanned {
                    value: secret.as_str().into(),
                    at: secret.at,
                };
                return Some((text_of_file(&secret.path(), &written, r)?, None));
            }
            _ if self.meta.is_valid() => {
                if is_secret && let Some(default) = &self.default {
                    r.texts.mark_secret(default.at);
                }

                r.problems
                    .error(
                        codes::EXCLUSIVE_KEYS,
                        at,
                        "a reference must set exactly one of `env`, `file`, `expand` and \
                         `key_vault`",
                    )
                    .help(
                        "use { env = \"NAME\" } or { file = \"/path\" }; `default` is only allowed \
                         with `env`",
                    );
                return None;
            }
            _ => {
                if is_secret {
                    refuse_default(self.default.map(|default| default.at), r)?;
                }
                return None;
            }
        };

        if is_secret {
            refuse_default(default_at, r)?;
        }

        Some((expanded?.text(), default_at))
    }
}

/// Masks the default of a secret, and refuses it in a document.
pub(crate) fn refuse_default(at: Option<Span>, r: &mut ConfigReader<'_>) -> Option<()> {
    let Some(at) = at else { return Some(()) };
    r.texts.mark_secret(at);
    if r.is_in_document(at) {
        let message = "a secret cannot have a `default` in configuration that is stored in the \
                       cluster, because anyone with the `viewer` role could read it";
        r.problems
            .error(codes::SECRET_IN_FILE, at, message)
            .help("remove `default`, and set the variable on every node");
        return None;
    }

    Some(())
}

fn text_of_file(
    path: &Path,
    written: &Spanned<Arc<str>>,
    r: &mut ConfigReader<'_>,
) -> Option<String> {
    if !r.has_external_values() {
        r.source().assume(Assumption::Value(named_file(path)));
        return Some(variables::placeholder(written));
    }

    match String::from_utf8(r.read_file(path, written.at)?) {
        Ok(text) => Some(strip_bom(&text).trim_end_matches(['\n', '\r']).to_string()),
        Err(_) => {
            r.problems
                .error(
                    codes::NOT_UTF8,
                    written.at,
                    format!("`{}` is not valid UTF-8", written.value),
                )
                .help(
                    "save the file as UTF-8; for a binary token `secret`, encode it in base64 and \
                     set secret_encoding = \"base64\"",
                );

            None
        }
    }
}

/// Text in the file itself, or from the environment or another file.
#[derive(Clone, Debug)]
pub(crate) struct ExternalText {
    pub(crate) text: Arc<str>,
    /// Whether the text comes from the environment or another file. It may then be secret.
    pub(crate) is_external: bool,
    /// Where the configuration has a default for such a text.
    pub(crate) default_at: Option<Span>,
}

impl ConfigValue for ExternalText {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), Reference::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            // Braces in a string from a Kubernetes object are not placeholders.
            DeValue::Table(table)
                if r.is_for_object && table.len() == 1 && table.contains_key("text") =>
            {
                let text = table.get("text").and_then(|text| text.get_ref().as_str());
                text.map(|text| Self {
                    text: text.into(),
                    is_external: true,
                    default_at: None,
                })
                .or_else(|| r.wrong_type(node, &Self::schema()))
            }
            DeValue::Table(_) => {
                let (text, default_at) = Reference::read(node, r)?.resolve(node.at, false, r)?;
                if r.has_external_values() {
                    r.texts.mark_external(node.at);
                }

                Some(Self {
                    text: text.into(),
                    is_external: true,
                    default_at,
                })
            }
            DeValue::String(text) => Some(Self {
                text: Arc::from(&**text),
                is_external: false,
                default_at: None,
            }),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

/// Secrets must come from the environment, a file or Key Vault, so that the configuration can be
/// shared.
impl ConfigValue for Secret {
    fn schema() -> ValueSchema {
        Reference::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            r.texts.mark_secret(node.at);
            let key = r.current_key();
            r.problems
                .error(
                    codes::SECRET_IN_FILE,
                    node.at,
                    format!(
                        "`{key}` is a secret and must not be stored inline in the configuration"
                    ),
                )
                .help("use { env = \"NAME\" } or { file = \"/path\" }");
            return None;
        }

        let (secret, _) = Reference::read(node, r)?.resolve(node.at, true, r)?;
        if secret.is_empty() {
            let key = r.current_key();
            r.problems
                .error(codes::EMPTY_SECRET, node.at, format!("`{key}` is empty"));
            return None;
        }

        Some(Self::new(secret))
    }
}

section! {
    /// The table form of a file setting: a path on disk, or a secret in Azure Key Vault.
    FileTable {
        /// Path of the file, relative to the directory of the configuration file.
        file: SharedStr,
        /// URL of a secret or a certificate in Azure Key Vault.
        key_vault: VaultSecret,
    }
}

/// A file that the node will read, such as a certificate or key.
#[derive(Clone, Debug)]
pub(crate) struct InputFile(pub(crate) PathBuf);

impl ConfigValue for InputFile {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::text("a path", "/etc/shoal/cert.pem"),
            FileTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        readable_path(node, r, ConfigReader::node_path).map(Self)
    }
}

/// A file without secrets that the node will read, such as CA certificates. It can be stored as
/// part of a document.
#[derive(Clone, Debug)]
pub(crate) struct PublicFile(pub(crate) PathBuf);

impl ConfigValue for PublicFile {
    fn schema() -> ValueSchema {
        InputFile::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        readable_path(node, r, ConfigReader::resolve_public).map(Self)
    }
}

/// Reads `"path"`, `{ file = "path" }` or `{ key_vault = "address" }`, and reports a file that
/// cannot be read.
fn readable_path<'s>(
    node: TomlNode<'_>,
    r: &mut ConfigReader<'s>,
    resolve: fn(&mut ConfigReader<'s>, &str, Span) -> Option<PathBuf>,
) -> Option<PathBuf> {
    let (path, at) = match node.value {
        DeValue::String(text) if text.contains("-----BEGIN") => {
            let key = r.current_key();
            let problem = r.problems.error(
                codes::BAD_TEXT,
                node.at,
                format!("`{key}` must be a file path, not the file's content"),
            );
            problem.help("save the content to a file and use its path, or store it in Key Vault");
            r.texts.mark_secret(node.at);
            return None;
        }
        DeValue::String(path) => (resolve(r, path, node.at)?, node.at),
        DeValue::Table(_) => match FileTable::read(node, r)? {
            FileTable {
                file: Some(file),
                key_vault: None,
                ..
            } => (resolve(r, &file, file.at)?, file.at),
            FileTable {
                file: None,
                key_vault: Some(secret),
                ..
            } => (secret.path(), secret.at),
            table => {
                if table.meta.is_valid() {
                    let code = if table.file.is_some() {
                        codes::EXCLUSIVE_KEYS
                    } else {
                        codes::MISSING_KEY
                    };

                    let problem = r.problems.error(
                        code,
                        node.at,
                        "this table must set exactly one of `file` and `key_vault`",
                    );
                    problem.help(
                        "use \"/path\" or { key_vault = \
                         \"https://NAME.vault.azure.net/secrets/NAME\" }",
                    );
                }

                return None;
            }
        },
        _ => return r.wrong_type(node, &InputFile::schema()),
    };

    r.check_readable(&path, at).map(|()| path)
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
            r.problems
                .error(codes::EMPTY, node.at, format!("`{key}` is empty"));
            return None;
        }

        r.node_path(path, node.at).map(Self)
    }
}
