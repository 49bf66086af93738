//! Reads the `google.api.http` option of a gRPC method, which maps HTTP requests to that method.

use http::Method;
use prost_reflect::{DynamicMessage, MethodDescriptor, Value};

/// A `google.api.http` rule as written in the `.proto` file: one HTTP path by which a gRPC method
/// is called.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct HttpRule {
    /// The HTTP method of the rule. `None` matches all.
    pub(super) method: Option<Method>,
    pub(super) path: String,
    /// The request message's field that the HTTP body maps to: `*` for the whole message, empty for
    /// none.
    pub(super) body: String,
    /// The field that becomes the body of the response. Empty for the whole message.
    pub(super) response_body: String,
}

impl HttpRule {
    /// The `google.api.http` rules of a gRPC method, or what is wrong with each; none if it has no
    /// such option.
    pub(super) fn from_method(method: &MethodDescriptor) -> Vec<Result<Self, String>> {
        let Some(option) = method
            .parent_pool()
            .get_extension_by_name("google.api.http")
        else {
            return Vec::new();
        };

        let options = method.options();
        if !options.has_extension(&option) {
            return Vec::new();
        }

        let value = options.get_extension(&option);
        let Some(rule) = value.as_message() else {
            return vec![Err(
                "the `google.api.http` option must be a message".to_string()
            )];
        };

        let additional = rule.get_field_by_name("additional_bindings");
        let additional = additional
            .as_deref()
            .and_then(Value::as_list)
            .unwrap_or_default();

        std::iter::once(rule)
            .chain(additional.iter().filter_map(Value::as_message))
            .map(Self::read)
            .collect()
    }

    fn read(rule: &DynamicMessage) -> Result<Self, String> {
        let text = |message: &DynamicMessage, field: &str| -> String {
            message
                .get_field_by_name(field)
                .and_then(|value| value.as_str().map(str::to_string))
                .unwrap_or_default()
        };

        let patterns = [
            ("get", Method::GET),
            ("put", Method::PUT),
            ("post", Method::POST),
            ("delete", Method::DELETE),
            ("patch", Method::PATCH),
        ];
        let (method, path) = match patterns
            .into_iter()
            .find(|(field, _)| rule.has_field_by_name(field))
        {
            Some((field, method)) => (Some(method), text(rule, field)),
            None => {
                let custom = if rule.has_field_by_name("custom") {
                    rule.get_field_by_name("custom")
                } else {
                    None
                };

                let custom = custom
                    .as_deref()
                    .and_then(Value::as_message)
                    .ok_or("the `google.api.http` option is missing a path")?;
                let kind = text(custom, "kind");
                let method = Method::from_bytes(kind.as_bytes())
                    .map_err(|_| format!("invalid HTTP method `{kind}`"))?;
                ((kind != "*").then_some(method), text(custom, "path"))
            }
        };

        Ok(Self {
            method,
            path,
            body: text(rule, "body"),
            response_body: text(rule, "response_body"),
        })
    }
}
