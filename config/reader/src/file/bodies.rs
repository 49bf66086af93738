//! The keys by which routes check and change bodies: `json`, `body`, `validate`, `openapi` and
//! `operations`.

mod cost;
mod json_files;
mod schemas;

pub(crate) use cost::{CostChoice, CostTable};
pub use json_files::read_json_files;
pub use schemas::{OpenApiChoice, compile_document};

use super::{
    DeadlinesOverride, RequestTable, ResponseTable, RetryOverride,
    auth::{AuthChoice, ClaimChoice},
    cache::CacheChoice,
    choice::ErrorsChoice,
    expression::ConditionText,
    fallback::FallbackChoice,
    overload::ImportanceChoice,
    quantity::SizeOrUnlimited,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    text::HeaderValueText,
    value::{OneOrMany, SpannedList, SpannedMap},
    value_schema::ValueSchema,
};
use config::{
    BodyValidation, JsonPath, JsonStep, Requirements, json_path::parse_json_path, problem::codes,
    source_text::Spanned, strip_bom,
};
use ipnet::IpNet;
use std::{path::PathBuf, sync::Arc};
use toml::de::{DeTable, DeValue};

section! {
    /// Changes to a JSON body, applied in the order of these keys. Everything else is preserved
    /// byte for byte.
    JsonTable {
        /// Path of the JSON value that replaces the whole body, such as `result.data`. The other
        /// paths in this table are relative to it.
        unwrap: JsonPath,
        /// Paths of the JSON fields to keep, such as `items[].name`; all other fields are removed.
        /// `*` matches any field name.
        keep: OneOrMany<JsonPath>,
        /// Paths of the JSON fields to remove, ignoring case. `**.password` matches that field at
        /// any depth.
        remove: OneOrMany<JsonPath> = [],
        /// JSON fields to rename, by path, as in `{ "items[].qty" = "quantity" }`. A new name with
        /// a dot is a path from the root, to which the field is moved.
        rename: ByJsonPath<SharedStr> = {},
        /// JSON fields to set, by path. Strings may contain the same placeholders as header values,
        /// and `"{null}"` sets null.
        set: ByJsonPath<WrittenJson> = {},
        /// Path of a new JSON field in which the whole body is wrapped.
        wrap: JsonPath,
    }
}

section! {
    /// How XML is converted to JSON.
    XmlTable {
        /// Elements that always become a list, even if there is only one, by local name. With
        /// `PARENT.NAME`, a parent without any gets an empty list.
        lists: OneOrMany<SharedStr> = [],
    }
}

section! {
    /// A template that generates a new body from a JSON or form body.
    TemplateTable {
        /// File with the Jinja template that generates the body.
        template: TemplateFile = required,
        /// Content type of the template's output: JSON, XML or `application/x-www-form-urlencoded`.
        /// Inserted values are escaped for this type.
        content_type: HeaderValueText = "application/json",
    }
}

section! {
    /// Settings of one operation.
    OperationTable {
        /// Name of the service that receives this operation's requests, instead of the route's
        /// service. Requires `operations_by`.
        service: SharedStr,
        /// Failover services for this operation. Overrides the route's `fallback`. An operation
        /// with its own `service` does not inherit the route's fallbacks.
        fallback: OneOrMany<FallbackChoice>,
        /// Limits that apply to this operation in addition to those of the route.
        limit: OneOrMany<SharedStr> as Limit = [],
        /// Cost that a request for this operation counts against limits and in usage. Overrides the
        /// route's `cost`.
        cost: CostChoice,
        /// Authentication providers for this operation. Overrides the route's `auth`.
        auth: AuthChoice,
        /// Scopes that a caller needs for this operation, in addition to those of the route.
        scopes: Requirements,
        /// Roles that a caller needs for this operation, in addition to those of the route.
        roles: Requirements,
        /// Token claims that a caller needs for this operation, in addition to the route's other
        /// claims.
        claims: SpannedMap<ClaimChoice>,
        /// Whether the `scopes`, `roles` and `claims` of an OpenAPI operation add to the route's.
        /// If `false`, each of these keys that the operation sets replaces that of the route.
        inherit: bool = true,
        /// Conditions that requests for this operation must meet, in addition to those of the
        /// route.
        require: OneOrMany<ConditionText> = [],
        /// Networks that may call this operation. The route must allow them too.
        allow: SpannedList<IpNet>,
        /// Networks that may not call this operation, in addition to those that the route denies.
        deny: SpannedList<IpNet>,
        /// Changes to this operation's requests, applied after those of the route. An operation
        /// from an OpenAPI document cannot change its path.
        request: Box<RequestTable>,
        /// Changes to this operation's responses, applied after those of the route.
        response: Box<ResponseTable>,
        /// Maximum size of a request body for this operation. Overrides the route's `max_body`.
        max_body: SizeOrUnlimited,
        /// JSON Schema file that this operation's request bodies must match. Overrides the route's
        /// `validate`.
        validate: BodyValidation,
        /// Timeouts for this operation. Overrides the route's `deadlines`.
        deadlines: DeadlinesOverride,
        /// Retry settings for this operation. Overrides the route's `retry`.
        retry: RetryOverride,
        /// Whether and how this operation's responses are cached. Overrides the route's `cache`.
        cache: CacheChoice,
        /// Cache tags that a write through this operation purges. Overrides the route's `purge`.
        purge: OneOrMany<SharedStr>,
        /// Whether a POST for this operation only reads, and so purges nothing from the cache.
        /// Overrides the route's `read_only_post`.
        read_only_post: bool,
        /// Whether this operation's responses are compressed. Overrides the route's `compress`.
        compress: bool,
        /// Priority of this operation's requests under overload. Overrides the route's
        /// `importance`.
        importance: ImportanceChoice,
        /// Custom error bodies for this operation. Overrides the route's `errors`.
        errors: ErrorsChoice,
        /// Whether this operation allows WebSocket connections. Overrides the route's `websocket`.
        websocket: bool,
    }
}

/// Boxes a table that few routes have, so that the other routes do not reserve memory for it.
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
        ValueSchema::text("a field path", "items[].name")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        parse_json_path(text).map_or_else(|error| r.report(error, node.at, text), Some)
    }
}

/// A table whose keys are paths, in file order. TOML parses `a.b = 1` as nested tables, which are
/// treated as the path `a.b`.
#[derive(Clone, Debug)]
pub(crate) struct ByJsonPath<T>(pub(crate) Vec<(Spanned<JsonPath>, Spanned<T>)>);

impl<T: ConfigValue> ConfigValue for ByJsonPath<T> {
    fn schema() -> ValueSchema {
        let nested = ValueSchema::Map(Box::new(ValueSchema::Anything));
        ValueSchema::Map(Box::new(ValueSchema::Any(vec![T::schema(), nested])))
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Table(table) = node.value else {
            return r.wrong_type(node, &Self::schema());
        };

        let mut entries = Self(Vec::new());
        entries.add(&[], table, r);
        entries.0.sort_by_key(|(path, _)| path.at);
        Some(entries)
    }
}

impl<T: ConfigValue> ByJsonPath<T> {
    fn add(&mut self, before: &[JsonStep], table: &DeTable<'_>, r: &mut ConfigReader<'_>) {
        for (key, value) in table {
            let at = r.span(key.span());
            let node = TomlNode {
                value: value.get_ref(),
                at: r.span(value.span()),
            };
            let Some(path) = parse_json_path(key.get_ref())
                .map_or_else(|error| r.report(error, at, key.get_ref()), Some)
            else {
                continue;
            };

            let steps = [before, &path.0].concat();
            match node.value {
                DeValue::Table(inner) if !inner.is_empty() && !is_reference(inner) => {
                    self.add(&steps, inner, r)
                }
                _ => self.0.extend(T::read(node, r).map(|value| {
                    (
                        Spanned {
                            value: JsonPath(steps),
                            at,
                        },
                        Spanned { value, at: node.at },
                    )
                })),
            }
        }
    }
}

fn is_reference(table: &DeTable<'_>) -> bool {
    let has_only = |keys: &[&str]| {
        table.contains_key(keys[0]) && table.keys().all(|key| keys.contains(&&**key.get_ref()))
    };
    has_only(&["env", "default"])
        || ["file", "expand", "key_vault"]
            .into_iter()
            .any(|key| has_only(&[key]))
}

/// A JSON value as written in `json.set`, the table of fields to set in a body.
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
                return Some(Self::Object(
                    members
                        .into_iter()
                        .map(|(name, value)| (name.value, value))
                        .collect(),
                ));
            }
            DeValue::String(_) | DeValue::Table(_) => {
                return ExternalText::read(node, r).map(Self::Text);
            }
            DeValue::Array(_) => return SpannedList::read(node, r).map(Self::List),
            DeValue::Boolean(value) => return Some(Self::Fixed(value.to_string())),
            DeValue::Datetime(date) => return Some(Self::Fixed(format!("\"{date}\""))),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .ok()
                .map(|number| number.to_string()),
            DeValue::Float(number) => number
                .as_str()
                .parse()
                .ok()
                .and_then(serde_json::Number::from_f64)
                .map(|number| number.to_string()),
        };

        if number.is_none() {
            r.problems
                .error(
                    codes::OUT_OF_RANGE,
                    node.at,
                    "this number cannot be represented in JSON",
                )
                .help("use a string instead");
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
            let problem = r.problems.error(
                codes::BAD_TEMPLATE,
                node.at,
                "`template` must be a file path, not an inline template",
            );
            problem.help("move the template to a file next to this configuration file");
            return None;
        }

        let path = r.resolve_public(written, node.at)?;
        let content = r.read_if_available(&path, node.at)?;
        Some(Self {
            written: written.into(),
            source: strip_bom(r.utf8(&path, &content, node.at)?).into(),
            path,
        })
    }
}
