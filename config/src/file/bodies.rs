//! The keys by which routes check and change bodies: `json`, `body`, `validate`, `openapi` and `operations`.

mod cost;

pub(crate) use cost::{CostChoice, CostTable};

use super::{
    DeadlinesOverride, RequestTable, ResponseTable, RetryOverride,
    auth::{AuthChoice, ClaimChoice, RequiredValuesChoice},
    cache::CacheChoice,
    choice::ErrorsChoice,
    overload::ImportanceChoice,
    quantity::SizeOrUnlimited,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    text::HeaderValueText,
    value::{OneOrMany, SpannedList, SpannedMap},
    value_schema::ValueSchema,
};
use crate::{
    ApiDocument, BodySchema, BodyValidation, JsonPath, JsonStep, LimitMode, OpenApiUse,
    bodies::json_files::JsonFiles,
    pattern::parse_json_path,
    problem::codes,
    source_text::{Span, Spanned},
    strip_bom,
};
use ipnet::IpNet;
use std::{path::PathBuf, sync::Arc};
use toml::de::{DeTable, DeValue};

/// The most warnings about single operations of one document.
const WARNINGS_MAX: usize = 20;

section! {
    /// Changes to a body of JSON, in the order of these keys. What is not touched stays byte for byte.
    JsonTable {
        /// Path of the value that becomes the body, such as `result.data`. The other paths start at it.
        unwrap: JsonPath,
        /// Paths of the only fields that stay, such as `items[].name`. `*` is any name.
        keep: OneOrMany<JsonPath>,
        /// Paths of fields to remove, in any letter case. `**.password` is that field at any depth.
        remove: OneOrMany<JsonPath> = [],
        /// New names by path, as in `{ "items[].qty" = "quantity" }`. A target with a dot is a path from the top, to which the field moves.
        rename: ByJsonPath<SharedStr> = {},
        /// Values by path. Texts have the placeholders of headers, and `"{null}"` is null.
        set: ByJsonPath<WrittenJson> = {},
        /// Path of the field whose value the body becomes.
        wrap: JsonPath,
    }
}

section! {
    /// A template that writes a new body from one of JSON or a form.
    TemplateTable {
        /// File with the template, in the language of Jinja.
        template: TemplateFile = required,
        /// Type of what it writes: JSON, XML or `application/x-www-form-urlencoded`. Values are escaped for it.
        content_type: HeaderValueText = "application/json",
    }
}

section! {
    /// A check of request bodies.
    ValidateTable {
        /// File with a JSON Schema, as JSON or YAML. `$ref` may name other local files.
        schema: SchemaFile = required,
        /// `shadow` lets invalid requests pass, and only counts and logs them.
        mode: LimitMode = "enforce",
    }
}

section! {
    /// An OpenAPI document.
    OpenApiTable {
        /// File of OpenAPI 3.0 or 3.1, as JSON or YAML. `$ref` may name other local files.
        file: OpenApiFile = required,
        /// `shadow` lets all requests pass, and only counts and logs those that do not fit.
        mode: LimitMode = "enforce",
        /// What stands before the document's paths, such as `/api/v1`. Default: the path of its first server.
        base_path: SharedStr,
    }
}

section! {
    /// Settings of one operation.
    OperationTable {
        /// Limits that apply beside those of the route.
        limit: OneOrMany<SharedStr> = [],
        /// In place of the route's.
        cost: CostChoice,
        /// In place of the route's.
        auth: AuthChoice,
        /// In place of the route's.
        scopes: RequiredValuesChoice,
        /// In place of the route's.
        roles: RequiredValuesChoice,
        /// In place of the route's.
        claims: SpannedMap<ClaimChoice>,
        /// Networks that may call, among those that the route allows.
        allow: SpannedList<IpNet>,
        /// Networks that may not call, beside those of the route.
        deny: SpannedList<IpNet>,
        /// Changes to the request, after those of the route. The path cannot be changed.
        request: Box<RequestTable>,
        /// Changes to the response, after those of the route.
        response: Box<ResponseTable>,
        /// In place of the route's.
        max_body: SizeOrUnlimited,
        /// In place of the route's.
        validate: BodyValidation,
        /// In place of the route's.
        deadlines: DeadlinesOverride,
        /// In place of the route's.
        retry: RetryOverride,
        /// In place of the route's.
        cache: CacheChoice,
        /// In place of the route's.
        purge: OneOrMany<SharedStr>,
        /// In place of the route's.
        compress: bool,
        /// In place of the route's.
        importance: ImportanceChoice,
        /// In place of the route's.
        errors: ErrorsChoice,
        /// In place of the route's.
        websocket: bool,
    }
}

/// Keeps a table that few routes have out of the memory of all.
impl<T: ConfigValue> ConfigValue for Box<T> {
    fn schema() -> ValueSchema {
        T::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        T::read(node, r).map(Self::new)
    }
}

impl ConfigValue for JsonPath {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path of fields", "items[].name")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        parse_json_path(text).map_or_else(|error| error.report(node.at, text, r), Some)
    }
}

/// A table whose keys are paths, in the order of the file. TOML makes nested tables of `a.b = 1`, which count as that path.
#[derive(Clone, Debug)]
pub(crate) struct ByJsonPath<T>(pub(crate) Vec<(Spanned<JsonPath>, Spanned<T>)>);

impl<T: ConfigValue> ConfigValue for ByJsonPath<T> {
    fn schema() -> ValueSchema {
        let nested = ValueSchema::Map(Box::new(ValueSchema::Anything));
        ValueSchema::Map(Box::new(ValueSchema::Any(vec![T::schema(), nested])))
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Table(table) = node.value else { return r.wrong_type(node, &Self::schema()) };
        let mut entries = Self(Vec::new());
        entries.add(&[], table, r);
        entries.0.sort_by_key(|(path, _)| path.at);
        Some(entries)
    }
}

impl<T: ConfigValue> ByJsonPath<T> {
    fn add(&mut self, before: &[JsonStep], table: &DeTable<'_>, r: &mut ConfigReader<'_>) {
        for (key, value) in table {
            let (at, node) = (r.span(key.span()), TomlNode { value: value.get_ref(), at: r.span(value.span()) });
            let Some(path) = parse_json_path(key.get_ref()).map_or_else(|error| error.report(at, key.get_ref(), r), Some) else { continue };
            let steps = [before, &path.0].concat();
            match node.value {
                DeValue::Table(inner) if !inner.is_empty() && !is_reference(inner) => self.add(&steps, inner, r),
                _ => self.0.extend(T::read(node, r).map(|value| (Spanned { value: JsonPath(steps), at }, Spanned { value, at: node.at }))),
            }
        }
    }
}

fn is_reference(table: &DeTable<'_>) -> bool {
    let has_only = |keys: &[&str]| table.contains_key(keys[0]) && table.keys().all(|key| keys.contains(&&**key.get_ref()));
    has_only(&["env", "default"]) || ["file", "expand", "key_vault"].into_iter().any(|key| has_only(&[key]))
}

/// A value of `set`.
#[derive(Clone, Debug)]
pub(crate) enum WrittenJson {
    /// A number, a boolean or a date, as JSON.
    Fixed(String),
    Text(ExternalText),
    List(SpannedList<WrittenJson>),
    Object(Vec<(Arc<str>, Spanned<WrittenJson>)>),
}

impl ConfigValue for WrittenJson {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![ExternalText::schema(), ValueSchema::Anything])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let number = match node.value {
            DeValue::Table(table) if !is_reference(table) => {
                let members = SpannedMap::read(node, r)?.0;
                return Some(Self::Object(members.into_iter().map(|(name, value)| (name.value, value)).collect()));
            }
            DeValue::String(_) | DeValue::Table(_) => return ExternalText::read(node, r).map(Self::Text),
            DeValue::Array(_) => return SpannedList::read(node, r).map(Self::List),
            DeValue::Boolean(value) => return Some(Self::Fixed(value.to_string())),
            DeValue::Datetime(date) => return Some(Self::Fixed(format!("\"{date}\""))),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix()).ok().map(|number| number.to_string()),
            DeValue::Float(number) => number.as_str().parse().ok().and_then(serde_json::Number::from_f64).map(|number| number.to_string()),
        };
        if number.is_none() {
            r.problems.error(codes::OUT_OF_RANGE, node.at, "JSON cannot have this number").help("write it as a text");
        }
        number.map(Self::Fixed)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TemplateFile {
    pub(crate) written: Arc<str>,
    pub(crate) path: PathBuf,
    pub(crate) source: Arc<str>,
}

impl ConfigValue for TemplateFile {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "order.xml.j2")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        if written.contains("{{") || written.contains("{%") {
            let problem = r.problems.error(codes::BAD_TEMPLATE, node.at, "`template` is the path of a file, not the template itself");
            problem.help("move it into a file beside this one");
            return None;
        }
        let path = r.resolve_public(written, node.at)?;
        let content = r.read_if_available(&path, node.at)?;
        Some(Self { written: written.into(), source: strip_bom(r.utf8(&path, &content, node.at)?).into(), path })
    }
}

/// In the mode `enforce`.
#[derive(Clone, Debug)]
pub(crate) struct SchemaFile(BodyValidation);

impl ConfigValue for SchemaFile {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "order.json")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        let files = JsonFiles::read(written, node.at, r)?;
        let schema = r.compiled.schemas.get(&files.hash).cloned().map_or_else(|| BodySchema::of_files(&files).map(Arc::new), Ok);
        let report = |why| {
            let problem = r.problems.error(codes::BAD_SCHEMA, node.at, format!("`{written}` is no JSON Schema that can be used: {why}"));
            problem.help("correct it; `$schema` names its draft if that is not 2020-12");
        };
        let schema = schema.map_err(report).ok()?;
        r.compiled.schemas.insert(files.hash, Arc::clone(&schema));
        Some(Self(BodyValidation { file: written.into(), hash: format!("{:016x}", files.hash).into(), mode: LimitMode::Enforce, schema }))
    }
}

/// `"order.json"` or a table.
impl ConfigValue for BodyValidation {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SchemaFile::schema(), ValidateTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            return SchemaFile::read(node, r).map(|file| file.0);
        }
        let ValidateTable { schema, mode, meta } = ValidateTable::read(node, r)?;
        Some(Self { mode: mode.value, ..schema.filter(|_| meta.is_valid())?.value.0 })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OpenApiFile(pub(crate) Arc<ApiDocument>);

impl ConfigValue for OpenApiFile {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "orders.yaml")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let written = r.text(node, &Self::schema())?;
        let files = JsonFiles::read(written, node.at, r)?;
        Self::of_files(written, &files, node.at, r)
    }
}

impl OpenApiFile {
    /// Warns of what is not checked, where the file is first named.
    pub(crate) fn of_files(written: &str, files: &JsonFiles, at: Span, r: &mut ConfigReader<'_>) -> Option<Self> {
        if let Some(known) = r.compiled.documents.get(&files.hash) {
            return Some(Self(Arc::clone(known)));
        }
        let report = |(message, help)| _ = r.problems.error(codes::BAD_SCHEMA, at, message).help(help);
        let document = Arc::new(ApiDocument::of_files(written, files).map_err(report).ok()?);
        let gaps = document.operations.iter().filter(|operation| !operation.unchecked.is_empty());
        let gaps = gaps.map(|it| format!("{} {} is not checked whole: {}", it.method, it.path.text, it.unchecked.join("; ")));
        let gaps: Vec<String> = document.skipped.iter().cloned().chain(gaps).collect();
        for gap in gaps.iter().take(WARNINGS_MAX) {
            r.problems.warning(codes::UNCHECKED_OPERATION, at, gap).help("correct the document, or have the service check this itself");
        }
        if gaps.len() > WARNINGS_MAX {
            let message = format!("{} more operations are not checked whole", gaps.len() - WARNINGS_MAX);
            r.problems.warning(codes::UNCHECKED_OPERATION, at, message).help("`shoal routes` shows all");
        }
        let mut others = document.operations.iter().filter_map(|operation| Some((operation, operation.checked_by_type().next()?)));
        if let Some((first, media_type)) = others.next() {
            let more = Some(others.count()).filter(|more| *more > 0).map(|more| format!(" and {more} more")).unwrap_or_default();
            let message = format!("bodies that are not JSON are checked for their type alone: {media_type} of {}{more}", first.name);
            r.problems.warning(codes::UNCHECKED_BODIES, at, message).help("have the service check their content");
        }
        r.compiled.documents.insert(files.hash, Arc::clone(&document));
        Some(Self(document))
    }
}

/// `"orders.yaml"`, a table, or `"none"`.
#[derive(Clone, Debug)]
pub(crate) struct OpenApiChoice(pub(crate) Option<OpenApiUse>);

impl ConfigValue for OpenApiChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![OpenApiFile::schema(), OpenApiTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let used = match node.value {
            DeValue::String(text) if text == "none" => return Some(Self(None)),
            DeValue::Table(_) => {
                let OpenApiTable { file, mode, base_path, meta } = OpenApiTable::read(node, r)?;
                OpenApiUse {
                    document: file.filter(|_| meta.is_valid())?.value.0,
                    mode: mode.value,
                    base_path: base_path.map(|it| it.value),
                }
            }
            _ => OpenApiUse { document: OpenApiFile::read(node, r)?.0, mode: LimitMode::Enforce, base_path: None },
        };
        Some(Self(Some(used)))
    }
}
