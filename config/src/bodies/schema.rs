//! Compiles JSON Schemas and validates bodies against them. A violation gives its location in the
//! body, but never quotes the body's values.

use super::{
    formats::{FormatRules, Strictness, lenient_check},
    json_files::JsonFiles,
    looking_pattern::{self, FORMAT_START, LookingPattern},
    schema_depth::{self, DepthError, Loops, TOO_RECURSIVE},
    schema_pattern::strict_pattern,
};
use crate::percent;
use jsonschema::{
    Draft, PatternCache, PatternOptions, Registry, Retrieve, Uri, ValidationError,
    ValidationOptions, Validator, error::ValidationErrorKind, json::JsonText,
};
use serde_json::{Map, Number, Value, json};
use std::{collections::BTreeSet, error::Error, fmt, path::Path, sync::Arc};

/// The maximum number of characters in the detail of a violation. Longer details are truncated,
/// such as those that list an `enum`.
const DETAIL_MAX: usize = 200;

/// A regex with lookaround or backreferences, and the name of the custom JSON Schema `format` that
/// stands for it.
pub(super) type LookingFormat = (String, Arc<LookingPattern>);

pub struct BodySchema {
    validator: Validator<JsonText>,
    /// The deepest nesting of a body for which the validator fits on the stack; `None` for any.
    depth_max: Option<usize>,
    source: Box<str>,
    /// All that may be the name of a field in the schema.
    names: BTreeSet<Box<str>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SchemaViolation {
    /// The location of the invalid value in the body, as a JSON Pointer.
    pub pointer: String,
    pub detail: String,
    pub kind: ViolationKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ViolationKind {
    /// The field may not be there, whatever its value is.
    UnwantedField,
    /// The value has another type, or fits none of the listed values or alternatives.
    Mismatch,
    Other,
}

impl SchemaViolation {
    /// Returns a violation of the body as a whole.
    pub fn for_body(detail: impl Into<String>) -> Self {
        Self {
            pointer: String::new(),
            detail: detail.into(),
            kind: ViolationKind::Other,
        }
    }
}

impl BodySchema {
    /// Compiles the JSON Schema in the main file, with the files that it refers to. The error is a
    /// sentence for the operator.
    pub fn from_files(files: &JsonFiles, formats: &FormatRules) -> Result<Self, String> {
        let root = files.root().value;
        if root.get("openapi").is_some() {
            return Err("the file is an OpenAPI document; use `openapi` instead".to_string());
        }

        let readable = files
            .files
            .iter()
            .filter_map(|(path, file)| Some((path, &file.as_ref().ok()?.value)));
        let mut all: Vec<_> = readable
            .map(|(path, value)| (file_uri(path), value.clone()))
            .collect();

        // A reference into a list of alternatives needs that list where it is.
        let keeps_alternatives = all.iter().any(|(_, value)| refers_into_alternatives(value));
        let has_if = Draft::default().detect(root) >= Draft::Draft7;
        let prepare = |schema: &mut Map<String, Value>| {
            if let Some(Value::String(pattern)) = schema.get_mut("pattern") {
                *pattern = strict_pattern(pattern);
            }
            if !keeps_alternatives {
                simplify_alternatives(schema, has_if);
            }
        };

        for (_, value) in &mut all {
            for_each_schema(value, &prepare);
        }

        let main = file_uri(&files.main);
        let root = all
            .iter()
            .find(|(uri, _)| *uri == main)
            .map(|(_, value)| value.clone())
            .unwrap_or_default();
        let local = LocalFiles(all.into());
        let depth_max = depth_max(&root, &main, &local, Loops::None);
        let options = options(formats).with_base_uri(main).with_retriever(local);
        let (validator, depth_max) = build(&options, &root, depth_max)?;

        Ok(Self {
            validator,
            depth_max,
            source: source_text(files.bundled(), formats),
            names: possible_names(&files.bundled()),
        })
    }

    /// Compiles a schema of draft 2020-12 that refers only to itself.
    pub(super) fn from_value(
        schema: &Value,
        patterns: &PatternCache,
        formats: &FormatRules,
        looking: &[LookingFormat],
    ) -> Result<Self, String> {
        let mut options = options(formats)
            .with_draft(Draft::Draft202012)
            .offline()
            .with_pattern_cache(patterns.clone());

        for (name, pattern) in looking.iter().cloned() {
            options = options.with_format(name, move |text| pattern.fits(text));
        }

        // Without references, a schema is only as deep as its document.
        let depth_max = match schema.get("$defs") {
            Some(_) => depth_max(schema, "file:///", &LocalFiles::default(), Loops::Harmless),
            None => Ok(None),
        };
        let (validator, depth_max) = build(&options, schema, depth_max)?;

        Ok(Self {
            validator,
            depth_max,
            source: source_text(schema.clone(), formats),
            names: possible_names(schema),
        })
    }

    /// Returns the schema as one JSON string, whose references are pointers into itself. Its extra
    /// key `$formats` says how strictly string formats are checked.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether the schema may have a rule for a field of this name, at any depth.
    pub fn mentions(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Validates a JSON body, and returns up to `max` violations of the schema. With a `max` above
    /// 1, all are collected first, so the body has to be short.
    pub fn violations(&self, text: &[u8], max: usize) -> Vec<SchemaViolation> {
        let Ok(document) = JsonText::parse(text) else {
            let detail = "contains an out-of-range number or an unpaired surrogate";
            return vec![SchemaViolation::for_body(detail)];
        };

        if let Some(max) = self.depth_max
            && schema_depth::depth_of(text) > max
        {
            let detail = format!("is nested more than {max} levels deep");
            return vec![SchemaViolation::for_body(detail)];
        }

        looking_pattern::renew_work();
        if self.validator.is_valid(document.root()) {
            return Vec::new();
        }

        looking_pattern::renew_work();
        let errors: Vec<_> = match max {
            1 => self
                .validator
                .validate(document.root())
                .err()
                .into_iter()
                .collect(),
            _ => self
                .validator
                .iter_errors(document.root())
                .take(max)
                .collect(),
        };

        let found: Vec<_> = errors
            .iter()
            .flat_map(|error| described(error, max))
            .take(max)
            .collect();

        // The bound of work may fall otherwise the second time.
        if found.is_empty() {
            vec![SchemaViolation::for_body("is too complex to validate")]
        } else {
            found
        }
    }

    /// Returns the names of the string formats that can be checked.
    pub fn formats() -> Vec<String> {
        options(&FormatRules::default())
            .known_formats(Draft::Draft202012)
            .into_iter()
            .map(String::from)
            .collect()
    }
}

/// Returns the deepest nesting of a body that the schema `root`, whose URI is `main`, can validate.
fn depth_max(
    root: &Value,
    main: &str,
    files: &LocalFiles,
    loops: Loops,
) -> Result<Option<usize>, DepthError> {
    let registry = Registry::new()
        .add(main, root)?
        .retriever(files.clone())
        .draft(Draft::default().detect(root))
        .skip_ignored_conditionals()
        .prepare()?;

    let mut depths = vec![schema_depth::body_depth_max(&registry, main, loops)?];
    for (file, value) in files.0.iter() {
        for target in schema_depth::dynamic_targets(value, &format!("{file}#")) {
            match schema_depth::body_depth_max(&registry, &target, loops) {
                // It only looks like a schema, as an example may.
                Err(DepthError::Reference(_)) => {}
                depth => depths.push(depth?),
            }
        }
    }

    Ok(depths.into_iter().flatten().min())
}

/// Builds the validator, unless the schema is too deep even for that.
fn build(
    options: &ValidationOptions<'_, Arc<dyn Retrieve>, JsonText>,
    schema: &Value,
    depth_max: Result<Option<usize>, DepthError>,
) -> Result<(Validator<JsonText>, Option<usize>), String> {
    let validator = || options.build(schema).map_err(|error| mistake(&error));
    match depth_max {
        Ok(depth_max) => Ok((validator()?, depth_max)),
        Err(DepthError::Reference(error)) => Err(mistake(&error.into())),
        Err(error) => Err(as_written(&format!("{TOO_RECURSIVE} {error}"))),
    }
}

/// Takes out of a place in a schema what [`simplify_alternatives`] has put there.
fn as_written(place: &str) -> String {
    place
        .replace("/if/anyOf", "/anyOf")
        .replace("/if/oneOf", "/oneOf")
}

/// Returns the keys of all objects in a schema, as under `properties`, and the texts in all lists,
/// as under `required`.
fn possible_names(schema: &Value) -> BTreeSet<Box<str>> {
    let mut names = BTreeSet::new();
    let mut waiting = vec![schema];
    while let Some(value) = waiting.pop() {
        if let Some(members) = value.as_object() {
            names.extend(members.keys().map(|name| Box::from(name.as_str())));
            waiting.extend(members.values());
        } else if let Some(items) = value.as_array() {
            names.extend(items.iter().filter_map(Value::as_str).map(Box::from));
            waiting.extend(items);
        }
    }

    names
}

impl fmt::Debug for BodySchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BodySchema")
    }
}

fn source_text(mut schema: Value, formats: &FormatRules) -> Box<str> {
    if let Some(keywords) = schema.as_object_mut()
        && *formats != FormatRules::default()
    {
        keywords.insert("$formats".into(), json!(formats));
    }
    schema.to_string().into()
}

fn options(formats: &FormatRules) -> ValidationOptions<'static, Arc<dyn Retrieve>, JsonText> {
    let within = |bits: i32| {
        move |number: &Number| match number.as_i64() {
            Some(whole) => bits == 64 || i32::try_from(whole).is_ok(),
            None => number
                .as_f64()
                .is_some_and(|number| number.abs() < 2f64.powi(bits - 1)),
        }
    };

    // Drafts before 2019-09 lack this format, and their schemas use it all the same.
    let is_uuid = |text: &str| {
        text.len() == 36
            && text.bytes().enumerate().all(|(at, c)| {
                if matches!(at, 8 | 13 | 18 | 23) {
                    c == b'-'
                } else {
                    c.is_ascii_hexdigit()
                }
            })
    };

    let mut options = jsonschema::options_for::<JsonText>()
        .should_validate_formats(true)
        .with_format("uuid", is_uuid)
        .with_number_format("int32", within(32))
        .with_number_format("int64", within(64))
        .with_pattern_options(PatternOptions::regex());

    for name in options
        .known_formats(Draft::Draft202012)
        .into_iter()
        .map(String::from)
        .collect::<Vec<_>>()
    {
        match (formats.get(&name), lenient_check(&name)) {
            (Strictness::None, _) => options = options.with_format(name, |_| true),
            (Strictness::Lenient, Some(check)) => options = options.with_format(name, check),
            (Strictness::Lenient, None) | (Strictness::Strict, _) => {}
        }
    }

    options
}

fn mistake(error: &ValidationError<'_>) -> String {
    let place = as_written(error.instance_path().as_str());

    let why = match error.kind() {
        ValidationErrorKind::Referencing(_) if error.to_string().contains("in the registry") => {
            "unsupported `$schema`: expected draft 4, 6, 7, 2019-09 or 2020-12".to_string()
        }
        ValidationErrorKind::Referencing(_) => {
            error.to_string().replace("file:///", "").replace("-/", "")
        }
        ValidationErrorKind::Format { format } if format == "regex" => {
            format!("{error}, or uses lookaround or backreferences")
        }
        _ => error.to_string(),
    };

    cut(
        if place.is_empty() {
            why
        } else {
            format!("at {place}: {why}")
        },
        2 * DETAIL_MAX,
    )
}

fn cut(text: String, max: usize) -> String {
    text.char_indices()
        .nth(max)
        .map(|(end, _)| format!("{}…", &text[..end]))
        .unwrap_or(text)
}

fn described(error: &ValidationError<'_>, max: usize) -> Vec<SchemaViolation> {
    let place = error.instance_path().as_str();
    let member = |name: &str, detail: &str, kind| SchemaViolation {
        pointer: format!("{place}/{}", name.replace('~', "~0").replace('/', "~1")),
        detail: detail.to_string(),
        kind,
    };

    let detail = match error.kind() {
        ValidationErrorKind::Required { property } => {
            let name = property.as_str().unwrap_or_default();
            return vec![member(name, "is required", ViolationKind::Other)];
        }
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => {
            return unexpected
                .iter()
                .take(max)
                .map(|name| member(name, "is not allowed", ViolationKind::UnwantedField))
                .collect();
        }
        ValidationErrorKind::FalseSchema if error.schema_path().as_str().ends_with("/else") => {
            NO_ALTERNATIVE.to_string()
        }
        ValidationErrorKind::Not { schema } if schema.get("not").is_some() => {
            NO_ALTERNATIVE.to_string()
        }
        ValidationErrorKind::FalseSchema | ValidationErrorKind::Not { .. } => {
            "is not allowed".to_string()
        }
        ValidationErrorKind::AdditionalItems { .. }
        | ValidationErrorKind::UnevaluatedItems { .. } => "has too many items".to_string(),
        ValidationErrorKind::Format { format } if format.starts_with(FORMAT_START) => {
            format!(
                "does not match the pattern \"{}\", or is too long to check against it",
                &format[FORMAT_START.len()..]
            )
        }
        ValidationErrorKind::PropertyNames { .. } => {
            "contains a field name that is not allowed".to_string()
        }
        _ => error.masked_with("").to_string().trim().to_string(),
    };

    let kind = match error.kind() {
        _ if detail == NO_ALTERNATIVE => ViolationKind::Mismatch,
        ValidationErrorKind::FalseSchema => ViolationKind::UnwantedField,
        ValidationErrorKind::Type { .. }
        | ValidationErrorKind::Enum { .. }
        | ValidationErrorKind::Constant { .. } => ViolationKind::Mismatch,
        _ => ViolationKind::Other,
    };

    vec![SchemaViolation {
        pointer: place.to_string(),
        detail: cut(detail, DETAIL_MAX),
        kind,
    }]
}

const NO_ALTERNATIVE: &str =
    "matches none of the `anyOf` or `oneOf` schemas, or more than one `oneOf` schema";

/// Rewrites `anyOf` and `oneOf` of a schema so that they fail with one error. The library would
/// collect those of each alternative, which for nested ones takes time and memory beyond any limit.
/// `has_if` says whether the draft has `if`, which keeps what `unevaluatedProperties` needs.
pub(super) fn simplify_alternatives(schema: &mut Map<String, Value>, has_if: bool) {
    let is_null = |schema: &Value| {
        *schema == json!({ "type": "null" }) || *schema == json!({ "type": ["null"] })
    };

    for keyword in ["anyOf", "oneOf"] {
        if schema.get("allOf").is_some_and(|all| !all.is_array()) {
            continue;
        }
        let Some(Value::Array(alternatives)) = schema.get(keyword) else {
            continue;
        };

        let simple = match &alternatives[..] {
            [only] => only.clone(),
            // An optional value, whose errors keep their places.
            [a, b] if has_if && (is_null(a) || is_null(b)) => {
                json!({ "if": { "type": "null" }, "else": if is_null(a) { b } else { a } })
            }
            _ if has_if => json!({ "if": { keyword: alternatives }, "then": true, "else": false }),
            _ => json!({ "not": { "not": { keyword: alternatives } } }),
        };

        schema.remove(keyword);
        require_also(schema, simple);
    }
}

/// Adds a schema to `allOf`.
pub(super) fn require_also(schema: &mut Map<String, Value>, other: Value) {
    if let Value::Array(all) = schema.entry("allOf").or_insert_with(|| json!([])) {
        all.push(other);
    }
}

/// Applies `change` to a schema and to every schema within it, the inner ones first.
fn for_each_schema(value: &mut Value, change: &impl Fn(&mut Map<String, Value>)) {
    match value {
        Value::Object(members) => {
            for (keyword, inner) in members.iter_mut() {
                match (&**keyword, inner) {
                    ("const" | "enum" | "default" | "examples" | "dependentRequired", _) => {}
                    (
                        "properties" | "patternProperties" | "$defs" | "definitions",
                        Value::Object(named),
                    ) => {
                        for schema in named.values_mut() {
                            for_each_schema(schema, change);
                        }
                    }
                    (_, inner) => for_each_schema(inner, change),
                }
            }

            change(members);
        }
        Value::Array(items) => {
            for item in items {
                for_each_schema(item, change);
            }
        }
        _ => {}
    }
}

fn refers_into_alternatives(value: &Value) -> bool {
    match value {
        Value::Object(members) => {
            let reference = members
                .get("$ref")
                .and_then(Value::as_str)
                .unwrap_or_default();
            reference.contains("/anyOf/")
                || reference.contains("/oneOf/")
                || members.values().any(refers_into_alternatives)
        }
        Value::Array(items) => items.iter().any(refers_into_alternatives),
        _ => false,
    }
}

/// Returns a URI for a file, which is used only to resolve references. `..` cannot begin a URI's
/// path, so a relative path is placed below several dummy directories.
fn file_uri(path: &Path) -> String {
    let path = crate::without_dots(&Path::new("/-/-/-/-/-/-/-/-").join(path));
    format!(
        "file://{}",
        percent::encode(&path.to_string_lossy()).replace("%2F", "/")
    )
}

/// The files that were read, by their URIs.
#[derive(Clone, Default)]
struct LocalFiles(Arc<[(String, Value)]>);

impl Retrieve for LocalFiles {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let decoded = |uri: &str| percent::decode(uri.as_bytes()).into_owned();
        let name = |uri: &str| decoded(uri.rsplit('/').next().unwrap_or_default());
        let wanted = uri.as_str();
        let exact = self
            .0
            .iter()
            .find(|(own, value)| decoded(own) == decoded(wanted) || value["$id"] == wanted);

        // Below an `$id`, a reference to the file beside it becomes a URL.
        let by_name = || {
            let mut named = self
                .0
                .iter()
                .filter(|(own, _)| !wanted.starts_with("file:") && name(own) == name(wanted));
            let first = named.next();
            if named.next().is_none() { first } else { None }
        };

        exact
            .or_else(by_name)
            .map(|(_, value)| value.clone())
            .ok_or_else(|| "local file not found, and remote references are not fetched".into())
    }
}
