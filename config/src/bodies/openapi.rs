//! Compiles an OpenAPI document into operations, each with the schemas of its parameters and its
//! request body.
//!
//! `fields` refuses what shoal does not understand. Valid parts that cannot be validated are skipped,
//! and listed in their operation. `schemas` converts the document's schemas to JSON Schema, `paths` finds the operation for a request, and
//! `parameters` describes how parameter values are parsed.

mod fields;
mod parameters;
mod paths;
mod schemas;

pub use parameters::{ApiParameter, ParameterPlace, ParameterStyle, ValueShape};
pub use paths::{ApiPath, ApiSegment};

use super::{
    BodyFormat, BodySchema, FormatRules, Strictness, hash_with,
    json_files::{JsonFiles, Located, UNRESOLVED},
    schema_depth::TOO_RECURSIVE,
};
use crate::names::route_id_from_match;
use http::Method;
use paths::PathTree;
use schemas::{MALFORMED, SchemaCompiler};
use serde::{Serialize, Serializer};
use serde_json::json;
use std::{collections::HashSet, fmt, sync::Arc};

/// The methods of an OpenAPI path item that become operations. TRACE is missing because it is never
/// forwarded.
const METHODS: [&str; 8] = [
    "get", "head", "post", "put", "patch", "delete", "options", "query",
];

pub const MULTIPART_FORM: &str = "multipart/form-data";

const NAME_MAX: usize = 120;

/// The settings by which an OpenAPI document is compiled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DocumentRules {
    /// Whether OpenAPI validation also checks form bodies, and regex patterns with lookaround or
    /// backreferences.
    pub thorough: bool,
    pub formats: FormatRules,
    /// The names of OpenAPI path parameters that may span several segments, slashes included, at
    /// the end of a path.
    pub multi_segment: Vec<Arc<str>>,
}

impl Default for DocumentRules {
    fn default() -> Self {
        Self {
            thorough: true,
            formats: FormatRules::default(),
            multi_segment: Vec::new(),
        }
    }
}

impl DocumentRules {
    fn is_lenient(&self) -> bool {
        self.formats.default != Strictness::Strict
    }
}

pub struct ApiDocument {
    /// The path of the OpenAPI file, as written in the configuration.
    pub file: Arc<str>,
    /// The path of the document's first server URL, without a slash at the end.
    pub server_path: String,
    pub operations: Vec<ApiOperation>,
    /// Messages about the parts of the OpenAPI document that have not become operations.
    pub skipped: Vec<String>,
    pub rules: DocumentRules,
    hash: u64,
    paths: PathTree,
    /// The names of all fields in the document's schemas, also those of responses, sorted.
    fields: Box<[Box<str>]>,
}

#[derive(Debug)]
pub struct ApiOperation {
    /// The name of the operation. It is unique in the document, and valid in the id of a route.
    pub name: Arc<str>,
    /// The `operationId`, as written in the document.
    pub written_id: Option<Arc<str>>,
    pub method: Method,
    pub path: ApiPath,
    pub parameters: Vec<ApiParameter>,
    pub is_body_required: bool,
    /// The request bodies that the operation takes; empty if it describes none. Media types come
    /// before ranges such as `image/*`.
    pub bodies: Vec<ApiBody>,
    /// Messages about the parts of the operation that are not checked.
    pub unchecked: Vec<String>,
}

#[derive(Debug)]
pub struct ApiBody {
    /// The media type of the body, in lower case and without parameters.
    pub media_type: String,
    /// The schema by which the body is checked, if the body is JSON or there is a `form`.
    pub schema: Option<Arc<BodySchema>>,
    pub form: Option<ApiForm>,
}

/// The rules by which the fields of a form body are converted to JSON, for validation against an
/// OpenAPI schema.
#[derive(Debug)]
pub struct ApiForm {
    pub shape: Arc<ValueShape>,
    /// The form fields that carry a whole list in one value, each with the character between the
    /// entries.
    pub separators: Vec<(String, char)>,
    pub is_lenient: bool,
}

impl ApiDocument {
    /// Compiles an OpenAPI document from its parsed files. The error is a message and a hint for
    /// the operator.
    pub fn from_files(
        file: &str,
        files: &JsonFiles,
        rules: &DocumentRules,
    ) -> Result<Self, (String, &'static str)> {
        let root = files.root();
        let version = root
            .text("openapi")
            .map_or_else(|| root.value["openapi"].to_string(), String::from);
        if !["3.0", "3.1", "3.2"]
            .iter()
            .any(|known| version.starts_with(known))
        {
            return Err(match &*version {
                _ if root.value.get("swagger").is_some() => (
                    format!("`{file}` is a Swagger 2.0 document, which is not supported"),
                    "convert it to OpenAPI 3.0, for example with `npx swagger2openapi FILE`",
                ),
                "null" => (
                    format!("`{file}` is not an OpenAPI document"),
                    "add `openapi: 3.1.0`, or use `validate` if the file is a JSON Schema",
                ),
                _ => (
                    format!("`{file}` uses unsupported OpenAPI version {version}"),
                    "use OpenAPI 3.0 to 3.2",
                ),
            });
        }

        fields::check(root)
            .map_err(|error| (format!("in `{file}`: {}", error.message), error.help))?;

        let server_path = server_urls(root)
            .next()
            .map(|url| split_url(&url).1.to_string())
            .unwrap_or_default();
        let mut document = Self {
            file: file.into(),
            server_path,
            operations: Vec::new(),
            skipped: Vec::new(),
            rules: rules.clone(),
            hash: hash_with(files.hash, rules),
            paths: PathTree::default(),
            fields: files.field_names().into_iter().map(Box::from).collect(),
        };

        let mut schemas = SchemaCompiler::new(root, version.starts_with("3.0"), rules);
        let mut names = HashSet::new();
        for written in written_operations(root, &mut document.skipped) {
            let path = ApiPath::parse(written.path, |name| {
                written.takes_several_segments(name)
                    || rules.multi_segment.iter().any(|it| **it == *name)
            });

            if let Err(earlier) =
                document
                    .paths
                    .insert(&path, &written.method, document.operations.len())
            {
                let earlier = &document.operations[earlier].path.text;
                document.skipped.push(format!(
                    "{} {} is ignored: the path is equivalent to {earlier}, so requests are \
                     validated against that operation",
                    written.method, written.path
                ));
                continue;
            }

            let mut operation = written.compile(path, &mut names, &mut schemas);
            if let Some(url) = written
                .own_server()
                .filter(|url| split_url(url).1 != document.server_path)
            {
                operation.unchecked.push(format!(
                    "the `servers` override {url} is ignored; the operation uses the base path of \
                     the OpenAPI document"
                ));
            }

            document.operations.push(operation);
        }

        // A reference without its target, or a schema without a validator, would let any value pass.
        let of_operations = document.operations.iter().flat_map(|it| &it.unchecked);
        let mut gaps = document.skipped.iter().chain(of_operations);
        if let Some(gap) = gaps.clone().find(|gap| gap.contains(TOO_RECURSIVE)) {
            return Err((
                format!("in `{file}`: {gap}"),
                "remove `unevaluatedProperties` from types that refer to each other, or shorten the \
 chain of references",
            ));
        }
        if let Some(gap) = gaps.clone().find(|gap| gap.contains(MALFORMED)) {
            return Err((
                format!("in `{file}`: {gap}"),
                "use JSON Schema's types, such as `integer`; write numbers and booleans without \
                 quotes, and list required properties in the object's `required`",
            ));
        }
        if let Some(gap) = gaps.find(|gap| gap.contains(UNRESOLVED)) {
            return Err((
                format!("in `{file}`: {gap}"),
                "correct the reference, or save its target in a local file",
            ));
        }

        if document.operations.is_empty() {
            let why = document
                .skipped
                .first()
                .map(|why| format!(": {why}"))
                .unwrap_or_default();
            return Err((
                format!("`{file}` defines no operations{why}"),
                "define operations under `paths`",
            ));
        }

        Ok(document)
    }

    pub fn has_field(&self, name: &str) -> bool {
        self.fields.binary_search_by_key(&name, |own| own).is_ok()
    }

    /// Returns the index of the operation that a request is for. The error lists the methods that
    /// the request's path has.
    pub fn find(&self, method: &Method, path: &str) -> Result<usize, Vec<Method>> {
        self.paths.find(method, path)
    }
}

impl ApiOperation {
    /// Returns the operation's description of request bodies of this media type; `None` if it does
    /// not take them.
    pub fn body(&self, media_type: &str) -> Option<&ApiBody> {
        self.bodies
            .iter()
            .find(|body| match body.media_type.split_once('*') {
                Some(("", _)) => true,
                Some((start, end)) => media_type.starts_with(start) && media_type.ends_with(end),
                None => body.media_type == media_type,
            })
    }

    /// Returns the media types of this operation's request bodies for which only the `Content-Type`
    /// is checked, not the content. Within a range such as `*/*`, JSON content is still checked.
    pub fn checked_by_type(&self) -> impl Iterator<Item = &str> {
        let is_other = |body: &&ApiBody| {
            body.form.is_none()
                && BodyFormat::from_media_type(&body.media_type) != Some(BodyFormat::Json)
        };

        self.bodies
            .iter()
            .filter(is_other)
            .map(|body| &*body.media_type)
    }

    /// Whether a key in a route's `operations` names this operation: by method and path, by name,
    /// or by `operationId`.
    pub fn is_named(&self, key: &str) -> bool {
        let by_path = key
            .split_once(' ')
            .is_some_and(|(method, path)| self.method == method && *self.path.text == *path);
        by_path || *self.name == *key || self.written_id.as_deref() == Some(key)
    }
}

impl ApiBody {
    fn compile<'f>(
        media_type: String,
        content: Located<'f>,
        schemas: &mut SchemaCompiler<'f>,
        gaps: &mut Vec<String>,
    ) -> Self {
        let format = BodyFormat::from_media_type(&media_type);
        let written = content.get("schema");
        let is_file = written
            .resolved()
            .is_ok_and(|schema| schema.text("format") == Some("binary"));

        // Uploads stream, whatever their size.
        let is_form = format == Some(BodyFormat::Form)
            || media_type == MULTIPART_FORM && !schemas::has_file(written);
        let has_schema = !is_file && !written.value.is_null();
        let mut body = Self {
            media_type,
            schema: None,
            form: None,
        };

        if has_schema && is_form && schemas.rules.thorough {
            let separator = |(name, encoding): (&str, Located<'_>)| match encoding.text("style") {
                _ if encoding.value["explode"] == true => None,
                Some("spaceDelimited") => Some((name.to_string(), ' ')),
                Some("pipeDelimited") => Some((name.to_string(), '|')),
                _ => (encoding.value["explode"] == false).then(|| (name.to_string(), ',')),
            };

            let compiled = schemas.compile(written, true, gaps);
            let separators = content
                .get("encoding")
                .members()
                .filter_map(separator)
                .collect();

            body.form = Some(ApiForm {
                shape: compiled.shape,
                separators,
                is_lenient: schemas.rules.is_lenient(),
            });

            body.schema = compiled.schema;
        } else if has_schema && (body.media_type.contains('*') || format == Some(BodyFormat::Json))
        {
            body.schema = schemas.compile(written, false, gaps).schema;
        }

        body
    }
}

/// An operation as it is written in the OpenAPI document, before it is compiled.
pub struct WrittenOperation<'f> {
    pub method: Method,
    pub path: &'f str,
    item: Located<'f>,
    pub operation: Located<'f>,
}

pub fn written_operations<'f>(
    root: Located<'f>,
    skipped: &mut Vec<String>,
) -> Vec<WrittenOperation<'f>> {
    let mut found = Vec::new();
    let paths = root
        .get("paths")
        .resolved()
        .map_err(|why| skipped.push(why));

    for (path, item) in paths
        .into_iter()
        .flat_map(Located::members)
        .filter(|(path, _)| !path.starts_with("x-"))
    {
        let Ok(item) = item
            .resolved()
            .map_err(|why| skipped.push(format!("{path} is not served: {why}")))
        else {
            continue;
        };

        let usual = METHODS.into_iter().map(|name| (name, item.get(name)));
        for (name, operation) in usual
            .chain(item.get("additionalOperations").members())
            .filter(|(_, it)| it.value.is_object())
        {
            let Ok(method) = name.to_ascii_uppercase().parse::<Method>() else {
                skipped.push(format!("{name} {path} is not served: invalid HTTP method"));
                continue;
            };

            match operation.resolved() {
                Ok(operation) => found.push(WrittenOperation {
                    method,
                    path,
                    item,
                    operation,
                }),
                Err(why) => skipped.push(format!("{method} {path} is not served: {why}")),
            }
        }
    }

    found
}

impl<'f> WrittenOperation<'f> {
    /// Returns the parameters of the operation. Its own come first, and replace those of its path.
    fn parameters(&self) -> impl Iterator<Item = Result<Located<'f>, String>> + use<'f> {
        self.operation
            .get("parameters")
            .items()
            .chain(self.item.get("parameters").items())
            .map(Located::resolved)
    }

    /// Returns the first URL in the `servers` of the operation, or else in those of its path.
    pub fn own_server(&self) -> Option<String> {
        server_urls(self.operation)
            .chain(server_urls(self.item))
            .next()
    }

    fn takes_several_segments(&self, name: &str) -> bool {
        self.parameters()
            .flatten()
            .any(|it| it.text("name") == Some(name) && it.value["x-multi-segment"] == true)
    }

    fn compile(
        &self,
        path: ApiPath,
        names: &mut HashSet<Arc<str>>,
        schemas: &mut SchemaCompiler<'f>,
    ) -> ApiOperation {
        let mut unchecked = Vec::new();
        let mut parameters = Vec::<ApiParameter>::new();
        for written in self.parameters() {
            let mut gaps = Vec::new();
            let parameter = written
                .map_err(|why| gaps.push(why))
                .ok()
                .and_then(|it| ApiParameter::compile(it, &path, schemas, &mut gaps));

            if !parameter.as_ref().is_some_and(|new| {
                parameters
                    .iter()
                    .any(|known| known.name == new.name && known.place == new.place)
            }) {
                parameters.extend(parameter);
                unchecked.append(&mut gaps);
            }
        }

        let body = self
            .operation
            .get("requestBody")
            .resolved()
            .map_err(|why| unchecked.push(why))
            .ok();

        let mut bodies = Vec::new();
        for (written, content) in body
            .into_iter()
            .flat_map(|body| body.get("content").members())
        {
            let content = content
                .resolved()
                .map_err(|why| unchecked.push(why))
                .unwrap_or(content);
            bodies.push(ApiBody::compile(
                BodyFormat::media_type(written),
                content,
                schemas,
                &mut unchecked,
            ));
        }

        bodies.sort_by_key(|body| body.media_type.matches('*').count());
        let mut seen = HashSet::new();
        unchecked.retain(|gap| seen.insert(gap.clone()));

        ApiOperation {
            name: self.name(names),
            written_id: self.operation.text("operationId").map(Arc::from),
            method: self.method.clone(),
            path,
            parameters,
            is_body_required: body.is_some_and(|body| body.value["required"] == true),
            bodies,
            unchecked,
        }
    }

    fn name(&self, taken: &mut HashSet<Arc<str>>) -> Arc<str> {
        let plain = |c: char| {
            if c.is_ascii_alphanumeric() || "_.~".contains(c) {
                c
            } else {
                '-'
            }
        };

        let written = self
            .operation
            .text("operationId")
            .filter(|id| id.contains(|c: char| c.is_ascii_alphanumeric()));
        let base = match written {
            Some(id) => id.chars().map(plain).take(NAME_MAX).collect(),
            None => route_id_from_match(&format!("{} {}", self.method, self.path)),
        };

        let numbered = (1..).map(|number| {
            if number == 1 {
                base.as_str().into()
            } else {
                Arc::from(format!("{base}-{number}"))
            }
        });

        numbered
            .take(taken.len() + 1)
            .find(|name: &Arc<str>| taken.insert(Arc::clone(name)))
            .expect("one of so many names is free")
    }
}

/// The addresses of `servers`, with the defaults of their variables.
pub fn server_urls(root: Located<'_>) -> impl Iterator<Item = String> {
    root.get("servers").items().filter_map(|server| {
        let fill = |url: String, (name, variable): (&str, Located<'_>)| {
            let default = variable
                .text("default")
                .map_or_else(|| variable.value["default"].to_string(), String::from);
            url.replace(&format!("{{{name}}}"), &default)
        };

        Some(
            server
                .get("variables")
                .members()
                .fold(server.text("url")?.trim().to_string(), fill),
        )
    })
}

/// Splits a URL into its scheme with the authority, and its path without a slash at the end.
pub fn split_url(url: &str) -> (&str, &str) {
    let after_scheme = url.find("//").map_or(0, |at| at + 2);
    let (origin, path) = url.split_at(
        url[after_scheme..]
            .find('/')
            .map_or(url.len(), |at| after_scheme + at),
    );

    (
        origin,
        path.split(['?', '#'])
            .next()
            .unwrap_or_default()
            .trim_end_matches('/'),
    )
}

impl PartialEq for ApiDocument {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl fmt::Debug for ApiDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiDocument({})", self.file)
    }
}

impl Serialize for ApiDocument {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut shown = json!({
            "file": self.file,
            "hash": format!("{:016x}", self.hash),
            "operations": self.operations.len(),
        });
        if self.rules != DocumentRules::default() {
            shown["rules"] = json!(self.rules);
        }

        shown.serialize(s)
    }
}
