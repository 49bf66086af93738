//! Transcodes HTTP/JSON requests into gRPC calls as `google.api.http` describes, and does the same
//! for Connect protocol requests.
//!
//! This crate only transforms bytes and never waits; `request/features/grpc_call.rs` reads and
//! sends them. JSON is converted to protobuf while it is parsed, and vice versa, because a tree of
//! the values would need a hundred times the memory of the message.
//!
//! It needs only a service's definitions. `nesting` limits them before a library follows them by
//! recursion.

mod answer;
mod binding;
mod body_mask;
mod connect;
mod definitions;
mod editions;
mod field_path;
mod framing;
mod http_rule;
mod json_reader;
mod json_values;
mod json_writer;
mod message_coding;
mod method_table;
mod nesting;
mod openapi;
mod path_template;
mod reflection;
mod request_stream;
mod status;
mod url_fields;
mod wire;

pub use answer::{AnswerStream, BadAnswer, SingleMessage, StreamForm, WholeAnswer};
pub use connect::{
    ConnectCall, ConnectForm, ConnectStream, code_name, connect_timeout, end_of_stream, error_json,
};
pub use definitions::DefinitionError;
pub use framing::FrameError;
pub use message_coding::MessageCoding;
pub use openapi::MethodPath;
pub use reflection::{ANSWER_MAX, REFLECTION_PATHS, ReflectionDialogue};
pub use request_stream::RequestStream;
pub use status::{DEADLINE_EXCEEDED, GrpcStatus, UNAVAILABLE};
pub use url_fields::{CapturedField, usual_json_name};

#[cfg(test)]
mod tests;

use answer::{HTTP_BODY_DATA, HTTP_BODY_TYPE};
use binding::{Binding, BoundBody};
use bytes::Bytes;
use config::{GrpcTranscoding, UnknownFields};
use definitions::Definitions;
use http::{HeaderMap, HeaderValue, Method, header, uri::PathAndQuery};
use http_rule::HttpRule;
use json_reader::Target;
use json_writer::WriteOptions;
use method_table::{MethodTable, NotFound};
use std::{collections::HashMap, fmt, sync::Arc};
use tls::ReadFile;
use url_fields::UrlFields;

/// A gRPC message's JSON form may be this many times `message_max`, because JSON adds a name to
/// each value.
const JSON_GROWTH_MAX: usize = 8;

/// Translates HTTP requests into calls of a service's gRPC methods, by the HTTP bindings in its
/// protobuf definitions.
pub struct Transcoder {
    table: MethodTable,
    /// The bindings of HTTP paths to gRPC methods, in the order of the `.proto` files.
    bindings: Vec<Arc<Binding>>,
    /// The default binding of each gRPC method, by its path `/package.Service/Method`.
    methods: HashMap<String, Arc<Binding>>,
    /// The errors of HTTP rules in the protobuf definitions whose paths are therefore not served.
    unmapped: Vec<DefinitionError>,
    options: Arc<Options>,
}

struct Options {
    write: WriteOptions,
    unknown_fields: UnknownFields,
    /// The size limit of a gRPC message, in bytes.
    message_max: usize,
}

/// Why a request cannot be translated into a gRPC call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallRefusal {
    /// No gRPC method is bound to the request's path.
    Path,
    /// The path allows only these HTTP methods.
    Method(Vec<Method>),
    /// The request's content is not valid for the gRPC method. The text says why, and where.
    Content(String),
    /// A message is larger than `message_max`.
    TooLarge,
    /// A gRPC-Web call in base64 exceeds its size limit.
    TextTooLarge,
    /// The gRPC method does not accept the request's `Content-Type`. The string says which types it
    /// accepts.
    MediaType(&'static str),
    /// The request uses an unknown compression. The string lists the supported ones.
    Coding(String),
}

impl fmt::Display for CallRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path => f.write_str("no gRPC method matches this path"),
            Self::Method(others) => {
                write!(
                    f,
                    "method not allowed; this path accepts {}",
                    others
                        .iter()
                        .map(Method::as_str)
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
            Self::Content(why) | Self::Coding(why) => f.write_str(why),
            Self::TooLarge => f.write_str("a message exceeds the `message_max` size limit"),
            Self::TextTooLarge => f.write_str(
                "base64-encoded gRPC-Web requests are limited to 16 MiB; use \
                 application/grpc-web instead of application/grpc-web-text",
            ),
            Self::MediaType(why) => f.write_str(why),
        }
    }
}

impl Transcoder {
    /// Reads the definitions of a service. Blocks on files.
    pub fn load(settings: &GrpcTranscoding, read: ReadFile<'_>) -> Result<Self, DefinitionError> {
        without_panic(|| Self::new(settings, &Definitions::load(&settings.source, read)?))
    }

    /// Builds the transcoder from an encoded `FileDescriptorSet` that the service has sent.
    pub fn from_descriptor_set(
        settings: &GrpcTranscoding,
        set: &[u8],
    ) -> Result<Self, DefinitionError> {
        without_panic(|| Self::new(settings, &Definitions::decode(set)?))
    }

    fn new(settings: &GrpcTranscoding, definitions: &Definitions) -> Result<Self, DefinitionError> {
        let mut table = MethodTable::default();
        let mut bindings = Vec::new();
        let mut unmapped = Vec::new();
        for method in definitions
            .published(&settings.services)?
            .iter()
            .flat_map(|service| service.methods())
        {
            let rules = HttpRule::from_method(&method)
                .into_iter()
                .map(|rule| Binding::new(&method, &rule?));
            for bound in rules.chain([Binding::implicit(&method)]) {
                match bound {
                    Ok((template, binding)) => {
                        let binding = Arc::new(binding);
                        table.add(&template, binding.clone());
                        bindings.push(binding);
                    }
                    Err(why) => {
                        let message = format!(
                            "skipped an HTTP binding of method `{}`: {why}",
                            method.full_name()
                        );
                        unmapped.push(DefinitionError {
                            place: definitions.place(&method),
                            message,
                        });
                    }
                }
            }
        }

        let methods = bindings
            .iter()
            .filter(|binding| binding.is_implicit)
            .map(|binding| (binding.pattern.clone(), binding.clone()))
            .collect();

        let message_max = message_max(settings);
        let write = WriteOptions {
            length_max: message_max.saturating_mul(JSON_GROWTH_MAX),
            print_defaults: settings.print_defaults,
            proto_names: settings.proto_names,
            has_closed_enums: definitions
                .pool
                .all_enums()
                .any(|values| editions::is_closed(&values)),
        };
        let options = Options {
            write,
            unknown_fields: settings.unknown_fields,
            message_max,
        };

        Ok(Self {
            table,
            bindings,
            methods,
            unmapped,
            options: Arc::new(options),
        })
    }

    pub fn unmapped_paths(&self) -> &[DefinitionError] {
        &self.unmapped
    }

    /// The method that gRPC and Connect call by this path.
    pub fn method(&self, path: &str) -> Option<GrpcCall> {
        self.methods
            .get(path)
            .map(|binding| self.call(binding, Vec::new()))
    }

    fn call(&self, binding: &Arc<Binding>, captured: Vec<String>) -> GrpcCall {
        GrpcCall {
            binding: binding.clone(),
            captured,
            route_parameters: Vec::new(),
            set_parameters: Vec::new(),
            options: self.options.clone(),
        }
    }

    /// Finds the gRPC method that an HTTP request maps to.
    pub fn find(&self, method: &Method, target: &PathAndQuery) -> Result<GrpcCall, CallRefusal> {
        let (binding, segments) =
            self.table
                .find(method, target.path())
                .map_err(|why| match why {
                    NotFound::Path => CallRefusal::Path,
                    NotFound::Method(others) => CallRefusal::Method(others),
                })?;

        let captured = binding
            .captures
            .iter()
            .map(|(capture, _)| capture.value(&segments));
        let captured = captured
            .collect::<Option<_>>()
            .ok_or_else(|| CallRefusal::Content("the path is not valid UTF-8".to_string()))?;
        Ok(self.call(binding, captured))
    }

    /// Overrides the path segments that are bound to gRPC message fields with values from `wanted`,
    /// and returns the new target, or `None` if nothing changes. `wanted` gets a field's path
    /// within the body, as a list of names. It returns `None` to keep the segment, and
    /// `Some(None)`, which is an error, if the field has to be replaced but has no value.
    pub fn with_fields(
        &self,
        method: &Method,
        target: &PathAndQuery,
        wanted: impl Fn(&[&str]) -> Option<Option<String>>,
    ) -> Result<Option<PathAndQuery>, CallRefusal> {
        let Ok((binding, _)) = self.table.find(method, target.path()) else {
            return Ok(None);
        };

        let mut path = target.path().to_string();
        for (capture, _) in &binding.captures {
            let names: Vec<&str> = capture.field.split('.').collect();
            let is_in_body =
                matches!(&binding.body, BoundBody::Field(field) if field.name() == names[0]);
            let Some(value) = wanted(&names[usize::from(is_in_body)..]) else {
                continue;
            };

            let has_value = |path: &String| {
                let found = self.table.find(method, path);
                found.is_ok_and(|(found, segments)| {
                    Arc::ptr_eq(found, binding) && capture.value(&segments) == value
                })
            };

            let replace = |value: &String| {
                capture.replaced(&path, &self.table.find(method, &path).ok()?.1, value)
            };

            let unfit = || {
                CallRefusal::Content(format!(
                    "cannot override path field `{}`: the value set by the route is missing or \
                     does not match the method's path template",
                    capture.field
                ))
            };

            path = value
                .as_ref()
                .and_then(replace)
                .filter(has_value)
                .ok_or_else(unfit)?;
        }

        let query = target
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();

        (path != target.path())
            .then(|| PathAndQuery::try_from(path + &query).map_err(|_| CallRefusal::Path))
            .transpose()
    }
}

/// `message_max` in bytes.
pub fn message_max(settings: &GrpcTranscoding) -> usize {
    usize::try_from(settings.message_max.0).unwrap_or(usize::MAX)
}

/// Turns a panic in `prepare` into an error. The protobuf libraries panic on some invalid
/// definitions, which may come from any endpoint.
fn without_panic(
    prepare: impl FnOnce() -> Result<Transcoder, DefinitionError>,
) -> Result<Transcoder, DefinitionError> {
    let failed = |why| DefinitionError {
        place: None,
        message: format!("panicked while reading the protobuf definitions: {why}"),
    };
    config::catch_panic(prepare).map_err(failed)?
}

/// An HTTP request matched to a gRPC method, with the values captured from its path.
#[derive(Clone)]
pub struct GrpcCall {
    binding: Arc<Binding>,
    /// The values of the path template's variables, taken from the request's path.
    captured: Vec<String>,
    /// The query parameters that the route itself uses. They need not be fields of the gRPC
    /// message.
    route_parameters: Vec<Arc<str>>,
    /// The query parameters whose values come from the route, and not from the caller.
    set_parameters: Vec<Arc<str>>,
    options: Arc<Options>,
}

impl GrpcCall {
    /// Returns the full name of the gRPC method, such as `shop.v1.Orders.Get`.
    pub fn name(&self) -> &str {
        self.binding.method.full_name()
    }

    /// Returns the gRPC path that endpoints get: `/package.Service/Method`.
    pub fn path(&self) -> &PathAndQuery {
        &self.binding.path
    }

    /// Sets the query parameters that are ignored if the gRPC method has no such field.
    pub fn with_route_parameters(self, route_parameters: Vec<Arc<str>>) -> Self {
        Self {
            route_parameters,
            ..self
        }
    }

    /// Sets the query parameters that may fill a part of the body, because the route has set them.
    pub fn with_set_parameters(self, set_parameters: Vec<Arc<str>>) -> Self {
        Self {
            set_parameters,
            ..self
        }
    }

    /// The largest message, in bytes.
    pub fn message_max(&self) -> usize {
        self.options.message_max
    }

    /// Whether the request body is a stream of messages for a client-streaming gRPC method.
    pub fn takes_stream(&self) -> bool {
        self.binding.method.is_client_streaming() && !matches!(self.binding.body, BoundBody::None)
    }

    /// Translates the messages of a body one by one, for a method that [takes a
    /// stream](Self::takes_stream).
    pub fn request_stream(
        &self,
        query: &str,
        content_type: Option<&HeaderValue>,
    ) -> Result<RequestStream, CallRefusal> {
        Ok(RequestStream::for_call(
            self.clone(),
            self.url_fields(query)?,
            content_type,
        ))
    }

    /// Translates the request's body and query into length-prefixed gRPC messages for the endpoint.
    pub fn encode(
        &self,
        body: &[u8],
        query: &str,
        content_type: Option<&HeaderValue>,
    ) -> Result<Bytes, CallRefusal> {
        if self.takes_stream() {
            return self.request_stream(query, content_type)?.into_whole(body);
        }
        let mut framed = Vec::with_capacity(body.len() + query.len() + 64);
        self.append_message(body, &self.url_fields(query)?, content_type, &mut framed)?;
        Ok(framed.into())
    }

    /// Translates `body` and the fields from the URL into one length-prefixed gRPC message, and
    /// appends it to `to`.
    fn append_message(
        &self,
        body: &[u8],
        fields: &UrlFields,
        content_type: Option<&HeaderValue>,
        to: &mut Vec<u8>,
    ) -> Result<(), CallRefusal> {
        let binding = &self.binding;
        let message_max = self.options.message_max;
        let begin = framing::begin(to);
        let mut target = Target {
            to: &mut *to,
            ignores_unknown: self.ignores_unknown(),
        };

        let has_body = body.iter().any(|byte| !byte.is_ascii_whitespace());
        match (&binding.body, binding.is_request_raw()) {
            (BoundBody::None, _) => {}
            (BoundBody::Message, true) => append_http_body(body, content_type, to),
            (BoundBody::Field(field), true) => {
                let begin = wire::begin_message(field, to);
                append_http_body(body, content_type, to);
                wire::end_message(field, begin, to);
            }
            (BoundBody::Message, false) if has_body => {
                json_reader::read_message(body, &binding.method.input(), &mut target)
                    .map_err(CallRefusal::Content)?;
            }
            (BoundBody::Field(field), false) if has_body => {
                json_reader::read_field(body, field, &mut target).map_err(CallRefusal::Content)?;
                if let Some(mask) = binding.update_mask.as_ref()
                    && !fields.has_mask
                {
                    body_mask::append_mask(body, (field, mask), message_max, to)?;
                }
            }
            _ => {}
        }

        to.extend_from_slice(&fields.encoded);

        if framing::end(begin, message_max, to) {
            Ok(())
        } else {
            Err(CallRefusal::TooLarge)
        }
    }

    fn ignores_unknown(&self) -> bool {
        self.options.unknown_fields == UnknownFields::Ignore
    }

    /// Returns the format in which the caller gets a server-streaming response. `None` if the gRPC
    /// method returns a single message.
    pub fn stream_form(&self, headers: &HeaderMap) -> Option<StreamForm> {
        let form = || {
            if self.binding.is_response_raw() {
                StreamForm::Raw
            } else {
                StreamForm::accepted(headers)
            }
        };

        self.binding.method.is_server_streaming().then(form)
    }
}

/// Appends a body as it is, as a `google.api.HttpBody`.
fn append_http_body(body: &[u8], content_type: Option<&HeaderValue>, to: &mut Vec<u8>) {
    let kind = content_type
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default();
    wire::write_bytes(HTTP_BODY_TYPE, kind.as_bytes(), to);
    wire::write_bytes(HTTP_BODY_DATA, body, to);
}

/// Whether a request is already a gRPC or gRPC-Web call.
pub fn is_grpc_content(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
