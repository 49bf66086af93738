//! Binds a gRPC method to one of its HTTP paths: which parts of a request go into which protobuf
//! fields.

use crate::{
    body_mask::mask_field,
    field_path::FieldPath,
    http_rule::HttpRule,
    path_template::{PathTemplate, TemplateCapture},
};
use http::{Method, uri::PathAndQuery};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

pub(super) struct Binding {
    pub(super) method: MethodDescriptor,
    /// The gRPC path that endpoints get: `/package.Service/Method`.
    pub(super) path: PathAndQuery,
    /// The HTTP method that the binding matches. `None` matches all.
    pub(super) http_method: Option<Method>,
    /// The HTTP path template that callers use, as written in the `.proto` file.
    pub(super) pattern: String,
    /// Whether this is the default binding `/package.Service/Method`, which every gRPC method has
    /// without an HTTP rule.
    pub(super) is_implicit: bool,
    pub(super) captures: Vec<(TemplateCapture, FieldPath)>,
    pub(super) body: BoundBody,
    /// The `FieldMask` field that is filled with the names of the body's fields, unless the caller
    /// sets it. Only a PATCH has one.
    pub(super) update_mask: Option<FieldDescriptor>,
    /// The field that is the body of the response. `None` for the whole message.
    pub(super) response_body: Option<FieldDescriptor>,
}

/// The part of the gRPC request message that the HTTP request body maps to.
#[derive(Clone, Debug)]
pub(super) enum BoundBody {
    /// The body maps to no field. Fields that are not in the path come from the query.
    None,
    /// The HTTP body maps to the whole gRPC request message, so no field comes from the query.
    Message,
    Field(FieldDescriptor),
}

impl Binding {
    /// Creates the binding for the path that every gRPC method has: `/package.Service/Method`.
    pub(super) fn implicit(method: &MethodDescriptor) -> Result<(PathTemplate, Self), String> {
        let path = grpc_path(method)?;
        let template = PathTemplate::parse(path.as_str())?;
        let binding = Self {
            method: method.clone(),
            http_method: Some(Method::POST),
            pattern: path.to_string(),
            path,
            is_implicit: true,
            captures: Vec::new(),
            body: BoundBody::Message,
            update_mask: None,
            response_body: None,
        };

        Ok((template, binding))
    }

    /// Creates the binding of a gRPC method for a `google.api.http` rule. `Err` says what is wrong
    /// with the rule.
    pub(super) fn new(
        method: &MethodDescriptor,
        rule: &HttpRule,
    ) -> Result<(PathTemplate, Self), String> {
        let mut template = PathTemplate::parse(&rule.path)
            .map_err(|why| format!("invalid path `{}`: {why}", rule.path))?;
        let input = method.input();
        let mut captures = Vec::with_capacity(template.captures.len());
        for capture in std::mem::take(&mut template.captures) {
            let field = FieldPath::resolve(&input, &capture.field)
                .map_err(|why| format!("invalid path `{}`: {why}", rule.path))?;
            if !field.is_single_value() {
                return Err(format!(
                    "invalid path `{}`: field `{}` must be a string, a number or another scalar \
                     value",
                    rule.path, capture.field
                ));
            }

            captures.push((capture, field));
        }

        let field = |message: &MessageDescriptor, key: &str, name: &str| {
            let wrong = || {
                format!(
                    "invalid `{key}` for path `{}`: {} has no field `{name}`",
                    rule.path,
                    message.full_name()
                )
            };

            message.get_field_by_name(name).ok_or_else(wrong)
        };

        let body = match &*rule.body {
            "" => BoundBody::None,
            "*" => BoundBody::Message,
            name => BoundBody::Field(field(&input, "body", name)?),
        };

        let response_body = match &*rule.response_body {
            "" => None,
            name => Some(field(&method.output(), "response_body", name)?),
        };

        let update_mask = match &body {
            BoundBody::Field(field) if rule.method == Some(Method::PATCH) && !is_raw(field) => {
                mask_field(field)
            }
            _ => None,
        };

        let (path, http_method, pattern) =
            (grpc_path(method)?, rule.method.clone(), rule.path.clone());
        Ok((
            template,
            Self {
                method: method.clone(),
                path,
                http_method,
                pattern,
                is_implicit: false,
                captures,
                body,
                update_mask,
                response_body,
            },
        ))
    }

    /// Whether the request body is passed on as raw bytes in a `google.api.HttpBody`, instead of
    /// being parsed as JSON.
    pub(super) fn is_request_raw(&self) -> bool {
        match &self.body {
            BoundBody::None => false,
            BoundBody::Message => is_http_body(&self.method.input()),
            BoundBody::Field(field) => is_raw(field),
        }
    }

    /// Whether the response body is the raw bytes of a `google.api.HttpBody`, instead of JSON.
    pub(super) fn is_response_raw(&self) -> bool {
        match &self.response_body {
            None => is_http_body(&self.method.output()),
            Some(field) => is_raw(field),
        }
    }
}

fn is_raw(field: &FieldDescriptor) -> bool {
    !field.is_list() && matches!(field.kind(), Kind::Message(message) if is_http_body(&message))
}

fn is_http_body(message: &MessageDescriptor) -> bool {
    message.full_name() == "google.api.HttpBody"
}

fn grpc_path(method: &MethodDescriptor) -> Result<PathAndQuery, String> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    PathAndQuery::try_from(path).map_err(|_| "the method name is not a valid URL path".to_string())
}
