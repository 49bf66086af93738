//! The keys `validate` and `openapi`, whose files are compiled while they are read.

use crate::file::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{OneOrMany, SpannedMap},
    value_schema::ValueSchema,
};
use config::{
    ApiDocument, BodySchema, BodyValidation, DocumentRules, FormatRules, LimitMode, MULTIPART_FORM,
    OpenApiUse, Strictness,
    bodies::{hash_with, json_files::JsonFiles},
    problem::codes,
    source_text::Span,
    spelling::closest_match,
};
use std::{fmt, sync::Arc};
use toml::de::DeValue;

/// Maximum number of warnings about individual operations in one document.
const WARNINGS_MAX: usize = 20;

section! {
    /// Validation of request bodies.
    ValidateTable {
        /// JSON Schema file, in JSON or YAML, that request bodies must match. `$ref` may refer to
        /// other local files.
        schema: NamedFiles = required,
        /// Whether validation is enforced. `shadow` admits invalid requests, and only counts and
        /// logs them.
        mode: LimitMode = "enforce",
        /// How strictly the schema keyword `format` is validated. `lenient` accepts values as
        /// frameworks and browsers write them, such as times without an offset; `strict` follows
        /// the standards; `none` skips the check. A table sets this per format, as in
        /// `{ default = "strict", email = "none" }`.
        formats: FormatRules = "lenient",
    }
}

section! {
    /// An OpenAPI document.
    OpenApiTable {
        /// File with an OpenAPI 3.0 to 3.2 document, in JSON or YAML. `$ref` may refer to other
        /// local files.
        file: NamedFiles = required,
        /// Whether validation is enforced. `shadow` admits invalid requests, and only counts and
        /// logs them.
        mode: LimitMode = "enforce",
        /// Prefix of all paths in the OpenAPI document, such as `/api/v1`. Default: the path of the
        /// document's first server.
        base_path: SharedStr,
        /// Whether OpenAPI validation also checks form bodies, and patterns with lookahead,
        /// lookbehind or backreferences.
        thorough: bool = true,
        /// How strictly the schema keyword `format` is validated. `lenient` accepts values as
        /// frameworks and browsers write them, such as times without an offset; `strict` follows
        /// the standards; `none` skips the check. A table sets this per format, as in
        /// `{ default = "strict", email = "none" }`.
        formats: FormatRules = "lenient",
        /// Parameters at the end of a path that may contain slashes although the OpenAPI document
        /// does not say so, such as FastAPI's `{name:path}`.
        multi_segment: OneOrMany<SharedStr> = [],
    }
}

/// A file name as written, with all files that the file refers to.
#[derive(Clone)]
pub(crate) struct NamedFiles(Arc<str>, Arc<JsonFiles>);

impl fmt::Debug for NamedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl ConfigValue for NamedFiles {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "orders.yaml")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        Some(Self(
            written.into(),
            Arc::new(super::read_json_files(written, node.at, r)?),
        ))
    }
}

/// Reads `formats`, the strictness of JSON Schema `format` checks: one keyword for all formats, or
/// a table by format.
impl ConfigValue for FormatRules {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            Strictness::schema(),
            ValueSchema::Map(Box::new(Strictness::schema())),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            return Strictness::read(node, r).map(|default| Self {
                default,
                ..Self::default()
            });
        }

        let mut rules = Self::default();
        let known = BodySchema::formats();
        for (name, strictness) in SpannedMap::<Strictness>::read(node, r)?.0 {
            if &*name.value == "default" {
                rules.default = strictness.value;
            } else if known.iter().any(|format| **format == *name.value) {
                rules.single.insert(name.value, strictness.value);
            } else {
                let near = closest_match(&name, known.iter().map(String::as_str))
                    .map(|near| format!("; did you mean `{near}`?"));
                let message = format!(
                    "unknown format `{}`{}",
                    name.value,
                    near.unwrap_or_default()
                );
                r.problems
                    .error(codes::UNKNOWN_KEY, name.at, message)
                    .help(format!("use `default` or one of: {}", known.join(", ")));
            }
        }

        Some(rules)
    }
}

/// Reads a route's `validate`: the name of a JSON Schema file, such as `"order.json"`, or a table
/// of settings.
impl ConfigValue for BodyValidation {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![NamedFiles::schema(), ValidateTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let (NamedFiles(file, files), at, mode, formats) = if node.value.is_table() {
            let ValidateTable {
                schema,
                mode,
                formats,
                meta,
            } = ValidateTable::read(node, r)?;
            if !meta.is_valid() {
                return None;
            }

            let schema = schema?;
            (schema.value, schema.at, mode.value, formats.value)
        } else {
            (
                NamedFiles::read(node, r)?,
                node.at,
                LimitMode::Enforce,
                FormatRules::default(),
            )
        };

        let hash = hash_with(files.hash, &formats);
        let schema = r.compiled.schemas.get(&hash).cloned().map_or_else(
            || BodySchema::from_files(&files, &formats).map(Arc::new),
            Ok,
        );

        let report = |why| {
            let problem = r.problems.error(
                codes::BAD_SCHEMA,
                at,
                format!("invalid JSON Schema in `{file}`: {why}"),
            );
            problem.help("fix the schema; set `$schema` if it uses a draft other than 2020-12");
        };

        let schema = schema.map_err(report).ok()?;
        r.compiled.schemas.insert(hash, Arc::clone(&schema));

        Some(Self {
            file,
            hash: format!("{hash:016x}").into(),
            mode,
            schema,
        })
    }
}

/// Compiles an OpenAPI document. Warnings about parts that are not validated point to the first
/// mention of the file.
pub fn compile_document(
    written: &str,
    files: &JsonFiles,
    rules: &DocumentRules,
    at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<ApiDocument>> {
    let hash = hash_with(files.hash, rules);
    if let Some(known) = r.compiled.documents.get(&hash) {
        return Some(Arc::clone(known));
    }

    let report = |(message, help)| _ = r.problems.error(codes::BAD_SCHEMA, at, message).help(help);
    let document = Arc::new(
        ApiDocument::from_files(written, files, rules)
            .map_err(report)
            .ok()?,
    );
    let gaps = document
        .operations
        .iter()
        .filter(|operation| !operation.unchecked.is_empty());

    let gaps = gaps.map(|it| {
        format!(
            "{} {} is only partially validated: {}",
            it.method,
            it.path.text,
            it.unchecked.join("; ")
        )
    });

    let gaps: Vec<String> = document.skipped.iter().cloned().chain(gaps).collect();
    for gap in gaps.iter().take(WARNINGS_MAX) {
        r.problems
            .warning(codes::UNCHECKED_OPERATION, at, gap)
            .help("fix the OpenAPI document, or validate this part in the service");
    }

    if gaps.len() > WARNINGS_MAX {
        let message = format!(
            "{} more operations are only partially validated",
            gaps.len() - WARNINGS_MAX
        );
        r.problems
            .warning(codes::UNCHECKED_OPERATION, at, message)
            .help("run `shoal routes` to list them all");
    }

    let mut uploads = document
        .operations
        .iter()
        .filter(|operation| operation.checked_by_type().any(|it| it == MULTIPART_FORM));
    if let Some(first) = uploads.next() {
        let more = Some(uploads.count())
            .filter(|more| *more > 0)
            .map(|more| format!(" and {more} more"))
            .unwrap_or_default();
        let message = format!(
            "only the content type is validated for uploads: {MULTIPART_FORM} in {}{more}",
            first.name
        );
        r.problems
            .warning(codes::UNCHECKED_BODIES, at, message)
            .help("validate the fields of these bodies in the service");
    }

    r.compiled.documents.insert(hash, Arc::clone(&document));
    Some(document)
}

/// The value of an `openapi` key: the name of an OpenAPI file, such as `"orders.yaml"`, a table of
/// settings, or `"none"`.
#[derive(Clone, Debug)]
pub struct OpenApiChoice(pub(crate) Option<OpenApiUse>);

impl ConfigValue for OpenApiChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![NamedFiles::schema(), OpenApiTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let (NamedFiles(written, files), at, rules, mode, base_path) = match node.value {
            DeValue::String(text) if text == "none" => return Some(Self(None)),
            DeValue::Table(_) => {
                let OpenApiTable {
                    file,
                    mode,
                    base_path,
                    thorough,
                    formats,
                    multi_segment,
                    meta,
                } = OpenApiTable::read(node, r)?;
                if !meta.is_valid() {
                    return None;
                }

                let file = file?;
                let multi_segment = multi_segment.0.iter().map(|it| it.value.clone()).collect();
                let rules = DocumentRules {
                    thorough: thorough.value,
                    formats: formats.value,
                    multi_segment,
                };
                (
                    file.value,
                    file.at,
                    rules,
                    mode.value,
                    base_path.map(|it| it.value),
                )
            }
            _ => (
                NamedFiles::read(node, r)?,
                node.at,
                DocumentRules::default(),
                LimitMode::Enforce,
                None,
            ),
        };

        Some(Self(Some(OpenApiUse {
            document: compile_document(&written, &files, &rules, at, r)?,
            mode,
            base_path,
        })))
    }
}
