//! Packs a configuration file into a document for the cluster to store: collects its includes and
//! the public files that it names, and blanks out per-node sections such as `[listen]`.

mod proto_imports;

use crate::{
    file::{ConfigReader, Root, grpc::GrpcTable},
    loader::FileLoader,
    sections::{FileRole, NODE_SECTIONS},
};
use config::{
    ConfigProblem, ConfigSource, DocumentContent, catch_panic,
    documents::{is_plain_path, normalize},
    problem::codes,
    source::{WithoutExternalValues, io_error_text},
    source_text::{Span, Spanned},
};
use proto_imports::imports;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};
use toml::de::{DeTable, DeValue};

/// The error codes that keep a configuration file from being packed for storage in the cluster. The
/// receiving node reports all others.
const FAILURES: [&str; 4] = [
    codes::UNREADABLE_FILE,
    codes::OUTSIDE_DOCUMENT,
    codes::PRIVATE_KEY_IN_DOCUMENT,
    codes::BAD_DOCUMENT,
];

/// A configuration file bundled with its includes and public files, ready to be sent to the cluster
/// as a document.
#[derive(Debug)]
pub struct PackedDocument {
    pub content: DocumentContent,
    /// The per-node sections, such as `[listen]`, that were left out of the packed files. Their
    /// lines are blank there.
    pub skipped: Vec<String>,
}

/// Bundles a configuration file with its includes and the non-secret files that it names, to be
/// stored in the cluster as a document. This needs no other document, no secret and no running
/// node.
pub fn pack_document(
    path: &Path,
    source: &dyn ConfigSource,
) -> Result<PackedDocument, Vec<ConfigProblem>> {
    catch_panic(|| pack(path, source))
        .unwrap_or_else(|why| Err(vec![ConfigProblem::reading_failed(path, &why)]))
}

fn pack(path: &Path, source: &dyn ConfigSource) -> Result<PackedDocument, Vec<ConfigProblem>> {
    let without_secrets = WithoutExternalValues(Some(source));
    let mut reader = ConfigReader::new(&without_secrets);

    // A pipe can be read only once.
    let main = source.read(path);
    let mut main_content = main.as_ref().ok().cloned();
    let roots = FileLoader::new(&mut reader, FileRole::Draft)
        .load(path, main)
        .roots;
    let mut packer = Packer {
        source,
        directory: path.parent().unwrap_or(Path::new("")),
        files: BTreeMap::new(),
        r: reader,
    };

    let mut skipped = BTreeSet::new();
    for (file, (path, text)) in (0..).zip(packer.r.texts.sources()) {
        // The text of a file that is not UTF-8 has replacement characters, which would hide the
        // mistake from the node.
        let Some(content) = main_content.take().or_else(|| source.read(&path).ok()) else {
            continue;
        };

        let blanked = str::from_utf8(&content)
            .ok()
            .and_then(|_| without_node_sections(&text, &mut skipped));
        packer.add(
            &path,
            blanked.map_or(content, String::into_bytes),
            Span::new(file, 0..0),
        );
    }

    packer.add_public_files(&roots);

    let Packer { files, mut r, .. } = packer;
    let content = DocumentContent {
        main: path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into(),
        files,
    };
    let mut problems = std::mem::take(&mut r.problems).into_problems(&r.texts);
    problems.retain(|problem| FAILURES.contains(&problem.code));

    if let Err(why) = content.validate()
        && problems.is_empty()
    {
        r.problems
            .error(codes::BAD_DOCUMENT, Span::new(0, 0..0), why);
        problems = r.problems.into_problems(&r.texts);
    }

    let skipped = NODE_SECTIONS
        .iter()
        .filter(|name| skipped.contains(*name))
        .map(|name| format!("[{name}]"))
        .collect();

    if problems.is_empty() {
        Ok(PackedDocument { content, skipped })
    } else {
        Err(problems)
    }
}

struct Packer<'s> {
    source: &'s dyn ConfigSource,
    /// The directory of the main file.
    directory: &'s Path,
    files: BTreeMap<Arc<str>, Arc<[u8]>>,
    r: ConfigReader<'s>,
}

impl Packer<'_> {
    fn add_public_files(&mut self, roots: &[Root]) {
        // `jwks` is an address or a path, so reading it has not resolved it.
        let key_sets = roots
            .iter()
            .flat_map(|root| &root.auth.0)
            .filter_map(|(_, provider)| provider.jwks.as_ref());
        let key_sets =
            key_sets.filter(|jwks| !jwks.contains("://") && Path::new(&*jwks.value).is_relative());
        let mut named: Vec<_> = key_sets
            .map(|jwks| Spanned {
                value: self.r.resolve_from(jwks.at.file, jwks),
                at: jwks.at,
            })
            .collect();

        let relative = std::mem::take(&mut self.r.relative_public_paths);
        let grpc = || {
            roots
                .iter()
                .flat_map(|root| &root.service.0)
                .filter_map(|(_, service)| service.grpc.as_ref())
        };

        let directories: Vec<Span> = grpc()
            .flat_map(|grpc| &grpc.include)
            .flat_map(|directories| &directories.0)
            .map(|directory| directory.at)
            .collect();
        named.extend(relative.iter().cloned());

        for path in named {
            if self.name(&path, path.at).is_none() || directories.contains(&path.at) {
                continue;
            }

            match self.source.read(&path) {
                Ok(content) => self.add(&path, content, path.at),
                Err(error) => self.unreadable(&path, &error, path.at),
            }
        }

        let relative: BTreeSet<&Path> = relative.iter().map(|path| path.as_path()).collect();
        for grpc in grpc() {
            self.add_imports(grpc, &relative);
        }
    }

    /// Adds the files that `.proto` files import, searching as the node does: in `include`, then
    /// next to the files. An import that is not found may be built in, or on the node.
    fn add_imports(&mut self, grpc: &Spanned<GrpcTable>, relative: &BTreeSet<&Path>) {
        let listed = grpc
            .proto
            .iter()
            .flat_map(|files| &files.0)
            .map(|file| &*file.value.0)
            .filter(|file| relative.contains(file));

        let include = grpc
            .include
            .iter()
            .flat_map(|directories| &directories.0)
            .map(|directory| &*directory.value.0);
        let directories: Vec<&Path> = include
            .filter(|it| relative.contains(it))
            .chain(listed.clone().filter_map(Path::parent))
            .collect();

        let mut waiting: Vec<Vec<u8>> = listed
            .filter_map(|file| self.source.read(file).ok())
            .collect();
        let mut seen = BTreeSet::new();
        while let Some(content) = waiting.pop() {
            let names = imports(&String::from_utf8_lossy(&content));

            // The compiler refuses other names.
            for name in names
                .into_iter()
                .filter(|name| is_plain_path(name) && seen.insert(name.clone()))
            {
                let Some((path, content)) = self.find_import(&directories, &name, grpc.at) else {
                    continue;
                };
                self.add(&path, content.clone(), grpc.at);
                waiting.push(content);
            }
        }
    }

    fn find_import(
        &mut self,
        directories: &[&Path],
        name: &str,
        at: Span,
    ) -> Option<(PathBuf, Vec<u8>)> {
        for path in directories.iter().map(|directory| directory.join(name)) {
            match self.source.read(&path) {
                Ok(content) => return Some((path, content)),
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                    ) => {}
                Err(error) => self.unreadable(&path, &error, at),
            }
        }

        None
    }

    fn add(&mut self, path: &Path, content: Vec<u8>, at: Span) {
        let Some(name) = self.name(path, at) else {
            return;
        };

        if has_private_key(&content) {
            let message = format!(
                "`{}` contains a private key, which would be copied to every node and be readable \
                 by anyone with the `viewer` role",
                path.display()
            );
            let problem = self
                .r
                .problems
                .error(codes::PRIVATE_KEY_IN_DOCUMENT, at, message);

            problem.help(
                "remove the key from the file, or keep the file on every node and use its absolute \
                 path",
            );
            return;
        }

        self.files
            .entry(name.into())
            .or_insert_with(|| content.into());
    }

    /// Returns the path of a file within the configuration document being packed, or reports that
    /// the file is outside it.
    fn name(&mut self, path: &Path, at: Span) -> Option<String> {
        let name = path
            .strip_prefix(self.directory)
            .ok()
            .and_then(Path::to_str)
            .and_then(normalize);
        if name.is_none() {
            self.r.report_outside_document(path, at);
        }

        name
    }

    fn unreadable(&mut self, path: &Path, error: &io::Error, at: Span) {
        let message = format!("cannot read `{}`: {}", path.display(), io_error_text(error));

        let help = "relative paths are resolved from the directory of the file that contains them; \
                    use an absolute path for a file that exists on every node";
        self.r
            .problems
            .error(codes::UNREADABLE_FILE, at, message)
            .help(help);
    }
}

/// Whether a file has a private key in PEM, or is a key set with a private or symmetric key (RFC
/// 7518, section 6).
fn has_private_key(content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    let is_pem = text.split("-----BEGIN ").skip(1).any(|rest| {
        rest.split(['-', '\n'])
            .next()
            .is_some_and(|it| it.contains("PRIVATE KEY"))
    });

    let is_private = |key: &serde_json::Value| key["d"].is_string() || key["k"].is_string();
    let set: serde_json::Value = serde_json::from_str(config::strip_bom(&text)).unwrap_or_default();
    is_pem
        || is_private(&set)
        || set["keys"]
            .as_array()
            .is_some_and(|keys| keys.iter().any(is_private))
}

/// Blanks the lines of per-node sections such as `[listen]`, so that all other lines keep their
/// numbers. Returns `None` if there are no such sections, or if the text is not TOML.
fn without_node_sections(text: &str, skipped: &mut BTreeSet<&'static str>) -> Option<String> {
    let table = DeTable::parse(text).ok()?.into_inner();
    let mut ranges = Vec::new();
    for (key, value) in &table {
        let Some(name) = NODE_SECTIONS.iter().find(|name| **name == key.get_ref()) else {
            continue;
        };
        skipped.insert(name);
        ranges.push(key.span());
        statements(text, value, &mut ranges);
    }

    let mut start = 0;
    let lines = text.split_inclusive('\n').map(|line| {
        let end = start + line.len();
        let is_skipped = ranges
            .iter()
            .any(|range| range.start < end && start < range.end);
        start = end;

        if is_skipped {
            &line[line.trim_end_matches(['\r', '\n']).len()..]
        } else {
            line
        }
    });

    (!ranges.is_empty()).then(|| lines.collect())
}

/// Collects byte ranges that touch every line of a TOML value. No line of TOML has two statements.
fn statements(text: &str, value: &toml::Spanned<DeValue<'_>>, ranges: &mut Vec<Range<usize>>) {
    let span = value.span();
    if text[..span.start]
        .trim_end_matches([' ', '\t'])
        .ends_with('=')
    {
        return ranges.push(span);
    }

    // Other sections may stand between the parts of a table with headers.
    ranges.push(span.start..span.end.min(span.start + 1));

    match value.get_ref() {
        DeValue::Table(table) => {
            for (key, value) in table.iter() {
                ranges.push(key.span());
                statements(text, value, ranges);
            }
        }
        DeValue::Array(tables) => {
            for table in tables.iter() {
                statements(text, table, ranges);
            }
        }
        _ => {}
    }
}
