//! Checks that an OpenAPI document describes its requests only with fields that shoal knows, and
//! with values of their types. A misspelt `required`, or one that says `yes`, would otherwise make
//! a value optional. Responses decide nothing, and `schemas` reads the schemas.

use super::METHODS;
use crate::bodies::json_files::Located;
use serde_json::Value;

/// What a field may hold.
#[derive(Clone, Copy)]
enum Content {
    Any,
    Boolean,
    /// One of these words.
    Word(&'static [&'static str]),
    List,
    One(&'static Fields),
    ListOf(&'static Fields),
    MapOf(&'static Fields),
}

/// The fields of one kind of object. Each entry has names, separated by spaces.
struct Fields(&'static [(&'static str, Content)]);

/// Fields that only document. They are harmless wherever they stand.
const DOCUMENTING: &str = "description summary title tags externalDocs example examples deprecated \
                           default $comment";

const STYLE: Content = Content::Word(&[
    "form",
    "simple",
    "label",
    "matrix",
    "spaceDelimited",
    "pipeDelimited",
    "deepObject",
    "cookie",
]);

static DOCUMENT: Fields = Fields(&[
    (
        "openapi info jsonSchemaDialect webhooks definitions $defs $schema $self $id",
        Content::Any,
    ),
    ("security", Content::List),
    ("servers", Content::ListOf(&SERVER)),
    ("paths", Content::MapOf(&PATH_ITEM)),
    ("components", Content::One(&COMPONENTS)),
]);

static SERVER: Fields = Fields(&[("url name variables", Content::Any)]);

/// Parameters and bodies are checked where an operation refers to them.
static COMPONENTS: Fields = Fields(&[
    (
        "schemas responses parameters requestBodies headers links callbacks pathItems mediaTypes",
        Content::Any,
    ),
    ("securitySchemes", Content::MapOf(&SECURITY_SCHEME)),
]);

static SECURITY_SCHEME: Fields = Fields(&[(
    "type name in scheme bearerFormat flows scopes openIdConnectUrl oauth2MetadataUrl",
    Content::Any,
)]);

/// A path item also has an operation under each of [`METHODS`].
static PATH_ITEM: Fields = Fields(&[
    ("trace", Content::Any),
    ("servers", Content::ListOf(&SERVER)),
    ("parameters", Content::ListOf(&PARAMETER)),
    ("additionalOperations", Content::MapOf(&OPERATION)),
]);

static OPERATION: Fields = Fields(&[
    ("operationId responses produces callbacks", Content::Any),
    ("security", Content::List),
    ("servers", Content::ListOf(&SERVER)),
    ("parameters", Content::ListOf(&PARAMETER)),
    ("requestBody", Content::One(&REQUEST_BODY)),
]);

static PARAMETER: Fields = Fields(&[
    ("name schema nullable", Content::Any),
    (
        "in",
        Content::Word(&["path", "query", "header", "cookie", "querystring"]),
    ),
    (
        "required explode allowEmptyValue allowReserved",
        Content::Boolean,
    ),
    ("style", STYLE),
    ("content", Content::MapOf(&MEDIA_TYPE)),
]);

static REQUEST_BODY: Fields = Fields(&[
    ("name", Content::Any),
    ("required", Content::Boolean),
    ("content", Content::MapOf(&MEDIA_TYPE)),
]);

/// The fields for items describe streams, of which only the type is checked.
static MEDIA_TYPE: Fields = Fields(&[
    (
        "schema itemSchema itemEncoding prefixEncoding",
        Content::Any,
    ),
    ("encoding", Content::MapOf(&ENCODING)),
]);

static ENCODING: Fields = Fields(&[
    (
        "contentType headers encoding itemEncoding prefixEncoding",
        Content::Any,
    ),
    ("explode allowReserved", Content::Boolean),
    ("style", STYLE),
]);

/// A field that shoal does not understand.
pub(super) struct FieldError {
    pub(super) message: String,
    pub(super) help: &'static str,
}

pub(super) fn check(root: Located<'_>) -> Result<(), FieldError> {
    check_object(root, &DOCUMENT, "")
}

fn check_object(object: Located<'_>, fields: &Fields, path: &str) -> Result<(), FieldError> {
    if !object.value.is_object() && !object.value.is_null() {
        return Err(wrong_type(path, "a table"));
    }

    // A reference that leads nowhere is reported where it is needed.
    let object = object.resolved().unwrap_or(object);
    for (name, value) in object.members() {
        let is_harmless = name.starts_with("x-") || name == "$ref" || lists(DOCUMENTING, name);
        if is_harmless || is_empty(value.value) {
            continue;
        }

        let path = format!("{path}.{name}");
        let listed = fields.0.iter().find(|(names, _)| lists(names, name));
        let content = match listed {
            Some((_, content)) => *content,
            None if std::ptr::eq(fields, &raw const PATH_ITEM) && METHODS.contains(&name) => {
                Content::One(&OPERATION)
            }
            None => {
                return Err(FieldError {
                    message: format!("unknown field `{}`", &path[1..]),
                    help: "it may describe a rule that shoal would not check; correct or remove \
                           it, or begin its name with `x-`",
                });
            }
        };
        check_content(value, content, &path)?;
    }

    Ok(())
}

fn check_content(value: Located<'_>, content: Content, path: &str) -> Result<(), FieldError> {
    match (content, value.value) {
        (Content::Any, _) | (Content::Boolean, Value::Bool(_)) => Ok(()),
        (Content::List, Value::Array(_)) => Ok(()),
        (Content::Word(words), Value::String(word)) if words.contains(&&**word) => Ok(()),
        (Content::One(fields), _) => check_object(value, fields, path),
        (Content::ListOf(fields), Value::Array(_)) => (0..)
            .zip(value.items())
            .try_for_each(|(index, item)| check_object(item, fields, &format!("{path}[{index}]"))),
        (Content::MapOf(fields), Value::Object(_)) => value
            .resolved()
            .unwrap_or(value)
            .members()
            .filter(|(name, _)| !name.starts_with("x-") && *name != "$ref")
            .try_for_each(|(name, item)| check_object(item, fields, &format!("{path}.{name}"))),
        (Content::Boolean, _) => Err(FieldError {
            help: "remove any quotes; YAML is read as 1.2, in which `yes` and `on` are text",
            ..wrong_type(path, "`true` or `false`")
        }),
        (Content::Word(words), _) => Err(wrong_type(path, &format!("one of {}", words.join(", ")))),
        (Content::List | Content::ListOf(_), _) => Err(wrong_type(path, "a list")),
        (Content::MapOf(_), _) => Err(wrong_type(path, "a table")),
    }
}

fn wrong_type(path: &str, expected: &str) -> FieldError {
    FieldError {
        message: format!("`{}` must be {expected}", path.trim_start_matches('.')),
        help: "correct the value",
    }
}

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}
