//! Reads a JSON or YAML file and all local files that its `$ref`s point to.

use crate::file::ConfigReader;
use config::{
    bodies::{
        hash,
        json_files::{JsonFiles, ParsedFile, beside, collect_references, parse_text},
    },
    problem::codes,
    source::io_error_text,
    source_text::Span,
    without_dots,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

const FILES_MAX: usize = 5000;

const FILE_SIZE_MAX: usize = 128 << 20;

/// Reads the file that the configuration names as `written` at `at`, with all files that it
/// refers to. Returns `None` after an error, and if files are not available to this check.
pub fn read_json_files(written: &str, at: Span, r: &mut ConfigReader<'_>) -> Option<JsonFiles> {
    let main = without_dots(Path::new(written));
    let path = r.resolve_public(written, at)?;
    let content = r.read_if_available(&path, at)?;
    let first = parse(&path, &content, at, r)?;
    let mut waiting: Vec<_> = first
        .references
        .iter()
        .map(|name| beside(&main, name))
        .collect();

    let mut files = BTreeMap::from([(main.clone(), Ok(first))]);
    while let Some(name) = waiting.pop() {
        if files.contains_key(&name) {
            continue;
        }

        if files.len() == FILES_MAX {
            let message = format!("`{written}` references more than {FILES_MAX} files");
            r.problems
                .error(codes::OUT_OF_RANGE, at, message)
                .help("bundle the referenced files into one");
            return None;
        }

        let travelling = r.relative_public_paths.len();
        let path = r.resolve_public(&name.to_string_lossy(), at)?;
        r.refer_to(&path);

        let file = match r.read(&path) {
            Ok(content) => {
                r.keep_text(&path, &content, at);
                Ok(parse(&path, &content, at, r)?)
            }
            Err(error) => {
                r.relative_public_paths.truncate(travelling);
                Err(io_error_text(&error))
            }
        };

        waiting.extend(
            file.iter()
                .flat_map(|file| &file.references)
                .map(|next| beside(&name, next)),
        );
        files.insert(name, file);
    }

    let parts: Vec<_> = files
        .iter()
        .map(|(name, file)| format!("{name:?} {:?}", file.as_ref().ok().map(|it| it.hash)))
        .collect();
    let hash = hash(
        parts
            .iter()
            .map(String::as_bytes)
            .chain([written.as_bytes()]),
    );

    Some(JsonFiles { main, files, hash })
}

fn parse(
    path: &Path,
    content: &[u8],
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<ParsedFile>> {
    if content.len() > FILE_SIZE_MAX {
        let message = format!(
            "`{}` is larger than {} MiB",
            path.display(),
            FILE_SIZE_MAX >> 20
        );
        r.problems
            .error(codes::OUT_OF_RANGE, at, message)
            .help("reduce the file's size by removing unused paths and schemas");
        return None;
    }

    let hash = hash([content]);
    if let Some(known) = r.compiled.parsed.get(&hash) {
        return Some(Arc::clone(known));
    }

    let text = r.utf8(path, content, at)?;
    let value = parse_text(text)
        .map_err(|mistake| {
            r.problems
                .error_in_file(codes::BAD_SCHEMA, at, path, text, mistake)
        })
        .ok()?;
    let mut references = BTreeSet::new();
    collect_references(&value, &mut references);

    Some(Arc::clone(r.compiled.parsed.entry(hash).or_insert(
        Arc::new(ParsedFile {
            value,
            hash,
            references,
        }),
    )))
}
