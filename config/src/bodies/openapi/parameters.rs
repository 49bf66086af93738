//! The parameters of an OpenAPI operation: their location in the request, their serialization
//! style, and the types their values may have.

use super::{ApiPath, schemas::SchemaCompiler};
use crate::{BodyFormat, BodySchema, bodies::json_files::Located};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};
use strum::IntoStaticStr;

/// The limits for collecting the types that an OpenAPI parameter's schema allows: the depth of its
/// lists and objects, and the number of schemas that are visited. They are needed because schemas
/// may refer to each other.
const PARAMETER_BOUNDS: (usize, usize) = (4, 2000);
const FORM_BOUNDS: (usize, usize) = (9, 10_000);

#[derive(Debug)]
pub struct ApiParameter {
    /// The name of the parameter; in lower case for a header.
    pub name: Arc<str>,
    pub place: ParameterPlace,
    pub is_required: bool,
    pub allows_empty: bool,
    /// Whether the parameter's value may be written as HTML forms send it, such as `.5` for the
    /// number 0.5.
    pub is_lenient: bool,
    pub style: ParameterStyle,
    pub explodes: bool,
    pub shape: Arc<ValueShape>,
    /// The schema of the parameter's value; `None` if the value is not checked.
    pub schema: Option<Arc<BodySchema>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum ParameterPlace {
    Path,
    Query,
    Header,
    Cookie,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ParameterStyle {
    /// An OpenAPI parameter style such as `simple` or `form`, with the character that separates the
    /// entries of a list.
    Delimited(char),
    Label,
    Matrix,
    DeepObject,
    /// The parameter's value is written as JSON text.
    Json,
}

/// The JSON types that an OpenAPI schema allows in any of its alternatives, with those of its list
/// entries and fields.
#[derive(Debug, Default)]
pub struct ValueShape {
    pub has_text: bool,
    pub has_integer: bool,
    pub has_number: bool,
    pub has_boolean: bool,
    pub has_null: bool,
    /// The types that the list's entries may have, if the schema allows a list.
    pub items: Option<Box<ValueShape>>,
    /// The types that fields not named in `fields` may have, if the schema allows an object.
    pub other_fields: Option<Box<ValueShape>>,
    pub fields: BTreeMap<String, ValueShape>,
}

impl ApiParameter {
    /// Compiles a parameter of an operation. Returns `None` if it is not checked at all. `gaps`
    /// gets the reasons for what is not checked.
    pub(super) fn compile<'f>(
        written: Located<'f>,
        path: &ApiPath,
        schemas: &mut SchemaCompiler<'f>,
        gaps: &mut Vec<String>,
    ) -> Option<Self> {
        if written.value["in"] == "querystring" {
            gaps.push("`in: querystring` parameters are not supported".to_string());
            return None;
        }

        let (Some(name), Ok(place)) = (
            written.text("name"),
            ParameterPlace::deserialize(&written.value["in"]),
        ) else {
            gaps.push(
                "a parameter has no `name`, or its `in` is not path, query, header or cookie"
                    .to_string(),
            );
            return None;
        };

        let name = if place == ParameterPlace::Header {
            name.to_ascii_lowercase()
        } else {
            name.to_string()
        };

        // OpenAPI has these ignored.
        if place == ParameterPlace::Header
            && matches!(&*name, "accept" | "content-type" | "authorization")
        {
            return None;
        }

        if place == ParameterPlace::Path && !path.has_parameter(&name) {
            gaps.push(format!(
                "path parameter `{name}` does not appear in the path"
            ));
            return None;
        }

        let (style, schema) = match (
            written.get("content").members().next(),
            written.text("style"),
        ) {
            (Some((media_type, content)), _) => {
                let is_json = BodyFormat::from_media_type(&BodyFormat::media_type(media_type))
                    == Some(BodyFormat::Json);
                (
                    if is_json {
                        ParameterStyle::Json
                    } else {
                        ParameterStyle::Delimited(',')
                    },
                    content.resolved().unwrap_or(content).get("schema"),
                )
            }
            (None, Some("label")) => (ParameterStyle::Label, written.get("schema")),
            (None, Some("matrix")) => (ParameterStyle::Matrix, written.get("schema")),
            (None, Some("deepObject")) => (ParameterStyle::DeepObject, written.get("schema")),
            (None, Some("spaceDelimited")) => {
                (ParameterStyle::Delimited(' '), written.get("schema"))
            }
            (None, Some("pipeDelimited")) => {
                (ParameterStyle::Delimited('|'), written.get("schema"))
            }
            (None, _) => (ParameterStyle::Delimited(','), written.get("schema")),
        };

        let compiled = schemas.compile(schema, false, gaps);
        let is_readable = matches!(style, ParameterStyle::Json | ParameterStyle::DeepObject)
            || compiled.shape.is_flat();
        if !is_readable {
            gaps.push(format!(
                "parameter `{name}` has nested objects or arrays, which its `style` cannot \
                 represent"
            ));
        }

        let is_form = matches!(place, ParameterPlace::Query | ParameterPlace::Cookie)
            && style == ParameterStyle::Delimited(',');
        let explodes = written.value["explode"].as_bool().unwrap_or(is_form);

        // The fields of such an object are parameters of their own, so nothing has its name.
        let has_no_name =
            explodes && is_form && compiled.shape.other_fields.is_some() && !is_readable;
        let is_lenient = schemas.rules.is_lenient();
        Some(Self {
            name: name.into(),
            place,
            is_required: written.value["required"] == true && !has_no_name,
            allows_empty: written.value["allowEmptyValue"] == true
                || is_lenient && written.value["required"] != true,
            is_lenient,
            style,
            explodes,
            schema: if is_readable { compiled.schema } else { None },
            shape: compiled.shape,
        })
    }
}

impl ParameterPlace {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl ValueShape {
    /// Collects the types that a schema allows. `definition` returns the schema that a `$ref`
    /// names.
    pub(super) fn new<'s>(
        schema: &'s Value,
        is_form: bool,
        definition: &impl Fn(&str) -> Option<&'s Value>,
    ) -> Self {
        let mut shape = Self::default();
        let (depth, mut left) = if is_form {
            FORM_BOUNDS
        } else {
            PARAMETER_BOUNDS
        };
        shape.add(schema, depth + 1, definition, &mut left);
        shape
    }

    /// Whether the schema allows a scalar, which a parameter writes as a single string, and not
    /// only lists or objects.
    pub fn may_be_scalar(&self) -> bool {
        self.has_text
            || self.has_integer
            || self.has_number
            || self.has_boolean
            || (self.items.is_none() && self.other_fields.is_none())
    }

    /// Whether an OpenAPI parameter of this shape can be written without brackets such as `a[b]=1`.
    /// A field may be a list, as a parameter that occurs several times.
    fn is_flat(&self) -> bool {
        let has_plain_items = |shape: &Self| {
            shape
                .items
                .as_ref()
                .is_none_or(|items| items.may_be_scalar())
        };

        has_plain_items(self)
            && self.fields.values().all(|field| {
                field.may_be_scalar() || field.items.is_some() && has_plain_items(field)
            })
    }

    fn add<'s>(
        &mut self,
        schema: &'s Value,
        depth: usize,
        definition: &impl Fn(&str) -> Option<&'s Value>,
        left: &mut usize,
    ) {
        let mut waiting = vec![schema];
        while let Some(schema) = waiting.pop()
            && *left > 0
            && depth > 0
        {
            *left -= 1;
            let listed = |keyword: &str| schema[keyword].as_array().into_iter().flatten();
            let types = listed("type")
                .chain([&schema["type"]])
                .filter_map(Value::as_str);
            for name in types.chain(listed("enum").chain(schema.get("const")).map(type_of)) {
                self.add_type(name);
            }

            for items in listed("prefixItems").chain(schema.get("items")) {
                self.items
                    .get_or_insert_default()
                    .add(items, depth - 1, definition, left);
            }

            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                self.add_type("object");
                self.fields.entry(name.clone()).or_default().add(
                    field,
                    depth - 1,
                    definition,
                    left,
                );
            }

            if let Some(others) = schema
                .get("additionalProperties")
                .filter(|others| others.is_object())
            {
                self.other_fields
                    .get_or_insert_default()
                    .add(others, depth - 1, definition, left);
            }

            waiting.extend(schema["$ref"].as_str().and_then(definition));
            waiting.extend(["allOf", "anyOf", "oneOf"].into_iter().flat_map(listed));
            waiting.extend(
                ["if", "then", "else"]
                    .into_iter()
                    .filter_map(|keyword| schema.get(keyword)),
            );
        }
    }

    fn add_type(&mut self, name: &str) {
        match name {
            "string" => self.has_text = true,
            "integer" => self.has_integer = true,
            "number" => self.has_number = true,
            "boolean" => self.has_boolean = true,
            "null" => self.has_null = true,
            "array" => _ = self.items.get_or_insert_default(),
            _ => _ = self.other_fields.get_or_insert_default(),
        }
    }
}

fn type_of(value: &Value) -> &str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
