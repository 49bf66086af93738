//! Generates an OpenAPI document for the HTTP paths of a transcoded gRPC service, for use by
//! callers and client generators.

use crate::{
    Transcoder,
    binding::{Binding, BoundBody},
    wire::WellKnown,
};
use http::Method;
use prost_reflect::{EnumDescriptor, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The nesting depth up to which message fields are listed as query parameters in the OpenAPI
/// document.
const PARAMETER_DEPTH: usize = 3;

/// The protobuf message whose OpenAPI schema describes every error response of a gRPC service.
const STATUS: &str = "google.rpc.Status";

/// An HTTP method and path, with the gRPC method that they call, as strings.
pub struct MethodPath {
    pub http_method: String,
    pub path: String,
    /// The full name of the gRPC method, such as `shop.v1.Orders.Get`.
    pub method: String,
}

impl Transcoder {
    /// Lists the HTTP paths of all gRPC methods in file order. A method's default path is left out
    /// if it has others.
    pub fn paths(&self) -> Vec<MethodPath> {
        let path = |binding: &&Binding| MethodPath {
            http_method: binding
                .http_method
                .as_ref()
                .map_or("*", Method::as_str)
                .to_string(),
            path: binding.pattern.clone(),
            method: binding.method.full_name().to_string(),
        };

        self.described().iter().map(path).collect()
    }

    fn described(&self) -> Vec<&Binding> {
        let bindings = || self.bindings.iter().map(|binding| &**binding);
        let has_own = |method: &str| {
            bindings().any(|other| !other.is_implicit && other.method.full_name() == method)
        };
        bindings()
            .filter(|binding| !binding.is_implicit || !has_own(binding.method.full_name()))
            .collect()
    }

    /// An OpenAPI document of version 3.0.
    pub fn openapi(&self, title: &str) -> Value {
        let mut schemas = Schemas {
            proto_names: self.options.write.proto_names,
            found: BTreeMap::new(),
        };
        let mut paths = BTreeMap::<String, Map<String, Value>>::new();
        for (number, binding) in self.described().into_iter().enumerate() {
            let method = binding
                .http_method
                .as_ref()
                .unwrap_or(&Method::POST)
                .as_str()
                .to_ascii_lowercase();

            // The format knows no others.
            if [
                "get", "put", "post", "delete", "options", "head", "patch", "trace",
            ]
            .contains(&&*method)
            {
                let operation = operation(binding, number, &mut schemas);
                paths
                    .entry(openapi_path(binding))
                    .or_default()
                    .entry(method)
                    .or_insert(operation);
            }
        }

        if let Some(status) = self
            .bindings
            .first()
            .and_then(|binding| binding.method.parent_pool().get_message_by_name(STATUS))
        {
            schemas.message(&status);
        }

        json!({
            "openapi": "3.0.3",
            "info": { "title": title, "version": "1" },
            "paths": paths,
            "components": { "schemas": schemas.found },
        })
    }
}

/// Converts a binding's path to OpenAPI's form: `/v1/{name=shelves/*}` becomes `/v1/{name}`.
fn openapi_path(binding: &Binding) -> String {
    let mut path = String::new();
    for (index, part) in binding.pattern.split('{').enumerate() {
        let variable = if index > 0 {
            part.split_once('}')
        } else {
            None
        };

        match variable {
            Some((variable, rest)) => {
                let name = variable.split('=').next().unwrap_or_default();
                path += &format!("{{{name}}}{rest}");
            }
            None => path += part,
        }
    }

    path
}

fn operation(binding: &Binding, number: usize, schemas: &mut Schemas) -> Value {
    let method = &binding.method;
    let input = method.input();
    let mut parameters = Vec::new();
    for (capture, field) in &binding.captures {
        parameters.push(json!({
            "name": capture.field,
            "in": "path",
            "required": true,
            "schema": schemas.field(field.last()),
        }));
    }

    let body = match &binding.body {
        BoundBody::None => None,
        BoundBody::Message => Some(schemas.reference(&input)),
        BoundBody::Field(field) => Some(schemas.field(field)),
    };

    if !matches!(binding.body, BoundBody::Message) {
        let is_elsewhere = |path: &str, field: &FieldDescriptor| {
            binding
                .captures
                .iter()
                .any(|(capture, _)| capture.field == path)
                || matches!(&binding.body, BoundBody::Field(body) if body == field)
        };

        schemas.parameters(&input, "", PARAMETER_DEPTH, &is_elsewhere, &mut parameters);
    }

    let answer = match &binding.response_body {
        None => schemas.reference(&method.output()),
        Some(field) => schemas.field(field),
    };

    let content = match (method.is_server_streaming(), binding.is_response_raw()) {
        (_, true) => json!({ "*/*": {} }),
        (false, false) => json!({ "application/json": { "schema": answer } }),
        (true, false) => json!({
            "application/json": { "schema": { "type": "array", "items": answer } },
            "application/x-ndjson": { "schema": answer },
            "text/event-stream": { "schema": answer },
        }),
    };

    let error = json!({ "application/json": { "schema": reference(STATUS) } });
    let service = method.parent_service();
    let mut operation = json!({
        // Several paths of a method have different names.
        "operationId": format!("{}_{}_{number}", service.name(), method.name()),
        "tags": [service.full_name()],
        "parameters": parameters,
        "responses": {
            "200": { "description": "A successful response.", "content": content },
            "default": { "description": "An error response.", "content": error },
        },
    });

    if let Some(text) = comment(&method.parent_file(), method.path()) {
        operation["description"] = text.into();
    }

    if let Some(schema) = body {
        let content = if binding.is_request_raw() {
            json!({ "*/*": {} })
        } else {
            json!({ "application/json": { "schema": schema } })
        };
        operation["requestBody"] = json!({ "content": content });
    }

    operation
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the comment above a definition in a `.proto` file, if the file's descriptor has source
/// information.
fn comment(file: &FileDescriptor, path: &[i32]) -> Option<String> {
    let locations = &file
        .file_descriptor_proto()
        .source_code_info
        .as_ref()?
        .location;
    let text = locations
        .iter()
        .find(|location| location.path == path)?
        .leading_comments
        .as_ref()?;

    Some(text.trim())
        .filter(|text| !text.is_empty())
        .map(str::to_string)
}

/// The OpenAPI schemas of protobuf messages and enums, by their full names.
struct Schemas {
    proto_names: bool,
    found: BTreeMap<String, Value>,
}

impl Schemas {
    fn reference(&mut self, message: &MessageDescriptor) -> Value {
        match (
            WellKnown::from_full_name(message.full_name()),
            message.name(),
        ) {
            (None | Some(WellKnown::Empty), _) => {
                self.message(message);
                reference(message.full_name())
            }
            (Some(WellKnown::Text), "Timestamp") => {
                json!({ "type": "string", "format": "date-time" })
            }
            (Some(WellKnown::Text), _) => json!({ "type": "string" }),
            (Some(WellKnown::Wrapper), _) => message
                .get_field(1)
                .map_or_else(|| json!({}), |value| self.field(&value)),
            (Some(WellKnown::Any), _) => {
                json!({
                    "type": "object",
                    "properties": { "@type": { "type": "string" } },
                    "additionalProperties": true,
                })
            }
            (Some(WellKnown::Struct), _) => {
                json!({ "type": "object", "additionalProperties": true })
            }
            (Some(WellKnown::List), _) => json!({ "type": "array", "items": {} }),
            (Some(WellKnown::Value), _) => json!({}),
        }
    }

    fn message(&mut self, message: &MessageDescriptor) {
        if self.found.contains_key(message.full_name()) {
            return;
        }

        // Before its fields, which may refer to it.
        self.found
            .insert(message.full_name().to_string(), Value::Null);
        let mut properties = Map::new();
        for field in message.fields() {
            let mut schema = self.field(&field);

            // Nothing may stand beside a reference.
            if schema.get("$ref").is_none()
                && let Some(text) = comment(&message.parent_file(), field.path())
            {
                schema["description"] = text.into();
            }

            properties.insert(self.name(&field).to_string(), schema);
        }

        let mut schema = json!({ "type": "object", "properties": properties });
        if let Some(text) = comment(&message.parent_file(), message.path()) {
            schema["description"] = text.into();
        }
        self.found.insert(message.full_name().to_string(), schema);
    }

    fn name<'f>(&self, field: &'f FieldDescriptor) -> &'f str {
        if self.proto_names {
            field.name()
        } else {
            field.json_name()
        }
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let kind = field.kind();
        if let (true, Kind::Message(entry)) = (field.is_map(), &kind) {
            let value = self.kind(&entry.map_entry_value_field().kind());
            return json!({ "type": "object", "additionalProperties": value });
        }

        let schema = self.kind(&kind);
        if field.is_list() {
            json!({ "type": "array", "items": schema })
        } else {
            schema
        }
    }

    fn kind(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Message(message) => self.reference(message),
            Kind::Enum(values) => self.enumeration(values),
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            Kind::Double => json!({ "type": "number", "format": "double" }),
            Kind::Float => json!({ "type": "number", "format": "float" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "minimum": 0 }),
            // JSON has them as text.
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "string", "format": "int64" })
            }
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "string", "format": "uint64" }),
        }
    }

    fn enumeration(&mut self, values: &EnumDescriptor) -> Value {
        if values.full_name() == "google.protobuf.NullValue" {
            return json!({ "nullable": true, "type": "string" });
        }

        let names: Vec<_> = values
            .values()
            .map(|value| value.name().to_string())
            .collect();
        self.found
            .entry(values.full_name().to_string())
            .or_insert_with(|| json!({ "type": "string", "enum": names }));
        reference(values.full_name())
    }

    /// Appends an OpenAPI parameter for each field of a protobuf message that may be set in the
    /// query string.
    fn parameters(
        &mut self,
        message: &MessageDescriptor,
        prefix: &str,
        depth: usize,
        is_elsewhere: &dyn Fn(&str, &FieldDescriptor) -> bool,
        to: &mut Vec<Value>,
    ) {
        for field in message.fields().filter(|field| !field.is_map()) {
            let (in_file, shown) = (
                format!("{prefix}{}", field.name()),
                format!("{prefix}{}", self.name(&field)),
            );
            if is_elsewhere(&in_file, &field) {
                continue;
            }

            match field.kind() {
                Kind::Message(inner)
                    if !matches!(
                        WellKnown::from_full_name(inner.full_name()),
                        Some(WellKnown::Text | WellKnown::Wrapper)
                    ) =>
                {
                    if depth > 1
                        && !field.is_list()
                        && WellKnown::from_full_name(inner.full_name()).is_none()
                    {
                        self.parameters(&inner, &format!("{shown}."), depth - 1, is_elsewhere, to);
                    }
                }
                _ => to.push(json!({ "name": shown, "in": "query", "schema": self.field(&field) })),
            }
        }
    }
}
