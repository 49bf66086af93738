//! Compiles the files that are used to validate and generate HTTP bodies: JSON Schemas, OpenAPI
//! documents and templates.
//!
//! This happens while the configuration is read, so that `check` finds their mistakes and a reload
//! notices their changes.

mod charset;
mod formats;
pub mod json_files;
mod looking_pattern;
mod openapi;
mod schema;
mod schema_depth;
mod schema_pattern;
mod template;
mod yaml;

pub use charset::{Charset, declared_encoding};
pub use formats::{FormatRules, Strictness};
pub use openapi::*;
pub use schema::{BodySchema, SchemaViolation, ViolationKind};
pub use template::{
    BodyFormat, BodyTemplate, JsonNumberText, RenderedBody, TemplateFailure, TemplateRole,
};
pub use yaml::yaml_options;

use fnv::FnvHasher;
use std::{
    collections::{BTreeMap, HashMap},
    hash::Hasher,
    path::PathBuf,
    sync::Arc,
};

/// The schemas and OpenAPI documents that were compiled while a configuration is read, by the hash
/// of their content. Many routes may name the same file.
#[derive(Default)]
pub struct CompiledFiles {
    pub parsed: HashMap<u64, Arc<json_files::ParsedFile>>,
    pub schemas: HashMap<u64, Arc<BodySchema>>,
    pub documents: HashMap<u64, Arc<ApiDocument>>,
    /// The contents of the files by path, for
    /// [`GatewayConfig::body_files`](crate::GatewayConfig::body_files).
    pub texts: BTreeMap<PathBuf, Arc<str>>,
}

/// Combines the hash of schema or OpenAPI files with the settings by which they are compiled.
/// Default settings leave the hash unchanged.
pub fn hash_with<T: Default + PartialEq + serde::Serialize>(files: u64, settings: &T) -> u64 {
    if *settings == T::default() {
        files
    } else {
        hash([
            &files.to_le_bytes()[..],
            serde_json::json!(settings).to_string().as_bytes(),
        ])
    }
}

/// Hashes a sequence of byte strings, with the same result on every node.
pub fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hash = FnvHasher::default();
    for part in parts {
        hash.write(part);
        hash.write(&[0xff]);
    }
    hash.finish()
}
