//! The types of a checked configuration, such as [`GatewayConfig`], [`Route`] and [`Limit`], and
//! what a node does with them: it finds routes, evaluates conditions, and applies schemas and
//! templates. The crate `config_reader` makes these types from files.
//!
//! This crate never opens a socket, reads the clock or waits. Only `source.rs` opens files.
//!
//! Invariants:
//!
//! - Everything that restricts access to a route is in one [`Protection`], and no other code
//!   compares how two routes are protected. A new field of `Route` does not compile until it is
//!   classified there, and described in `gateway/describe.rs`.
//! - `gateway/route/destinations.rs` lists the services of a route. Checks read that list, and a
//!   request can only be sent to one of its entries.
//! - Every configured header name goes through `header_names.rs`, so a route knows whether it uses
//!   a header that shoal adds.
//! - What a library follows by recursion is limited first, because a stack overflow ends the
//!   process: `bodies/schema_depth.rs` and `bodies/template/nesting.rs`.
//! - A [`Secret`] is masked when it is printed, logged or serialised.
//! - [`percent`] is the only percent decoder, and [`unix_time`] the only conversion to the time
//!   since 1970.

pub mod allowances;
pub mod bodies;
mod changes;
pub mod client_values;
pub mod descriptor_table;
pub mod documents;
mod error_code;
pub mod expression;
pub mod gateway;
mod gateway_config;
pub mod header_names;
pub mod header_text;
pub mod hosts;
pub mod json_path;
mod log_levels;
pub mod names;
pub mod networks;
mod newer_protection;
pub mod null_words;
pub mod object_key;
pub mod own_addresses;
mod panics;
pub mod path_pattern;
pub mod pattern;
pub mod percent;
pub mod problem;
mod protection;
mod quota;
pub mod recording_source;
mod request_values;
mod revision;
mod route_test;
pub mod routing_table;
mod secret;
pub mod source;
pub mod source_text;
pub mod spelling;
mod units;
pub mod unix_time;
mod value_template;
mod vault_secret;
pub mod way_back;

pub use allowances::{
    Allowances, NotAllowed, RealPath, STATE_DIR_VARIABLE, TOKEN_DIRECTORIES, without_dots,
};
pub use bodies::{
    ApiBody, ApiDocument, ApiForm, ApiOperation, ApiParameter, ApiPath, ApiSegment, BodyFormat,
    BodySchema, BodyTemplate, Charset, DocumentRules, FormatRules, JsonNumberText, MULTIPART_FORM,
    ParameterPlace, ParameterStyle, RenderedBody, SchemaViolation, Strictness, TemplateFailure,
    TemplateRole, ValueShape, ViolationKind, declared_encoding, yaml_options,
};
pub use changes::{ConfigDiff, OldAndNew, ResourceChanges, without_common_ends};
pub use descriptor_table::DescriptorTable;
pub use documents::{
    CarriedFiles, DOCUMENT_MAX, Document, DocumentContent, MAIN_DOCUMENT, check_document_name,
    is_among, is_within_confinement, matches_document, with_plain_line_ends,
};
pub use error_code::{ErrorClass, ErrorCode};
pub use expression::{
    Expression, Input, InputForm, InputRead, InputValue, JsonParts, RequestInputs,
};
pub use gateway::*;
pub use gateway_config::{
    DocumentInputs, Fallbacks, GatewayConfig, HeldDocument, HeldDocuments, HeldState, ObjectsConfig,
};
pub use header_names::{LookupRead, NamedHeaders, covers_header, is_protected_header};
pub use header_text::header_text;
pub use json_path::{JsonPath, JsonStep};
pub use log_levels::{LOG_VARIABLE, LogArea, LogFilter, LogFilterError, LogLevel};
pub use names::{
    LimitName, ListenerName, ProviderName, RouteId, ServiceName, is_dns_label, is_dns_name,
    is_identity_header,
};
pub use newer_protection::{NewerProtection, Outline};
pub use panics::{catch_panic, panic_text};
pub use path_pattern::{CatchAll, PathGroups, PathPattern, PathSegment};
pub use problem::{ConfigProblem, Severity, explain_code};
pub use protection::{Guard, Protection};
pub use quota::{Quota, QuotaWindow, TimeZone};
pub use recording_source::RecordedInputs;
pub use request_values::{
    ANY_CASE, CertificateField, RequestVariable, SentValue, is_attribute_name, is_named, php_name,
};
pub use revision::Revision;
pub use route_test::{
    AssumedCaller, Expectations, ExpectedHeader, GivenAnswer, GivenAnswers, RouteTest, TestResult,
};
pub use routing_table::{
    MismatchObserver, PrecedenceReason, RouteAlternative, RouteMismatch, RoutingRequest,
    RoutingTable, lower_case,
};
pub use secret::Secret;
pub use source::{Assumption, ConfigSource, OsSource};
pub use source_text::{SourceLocation, strip_bom};
pub use units::{ByteSize, NO_TIMEOUT, Rate, Ratio, UnitError, format_duration, parse_duration};
pub use unix_time::{unix_millis, unix_seconds, unix_time};
pub use value_template::{HeaderEditValue, LookupField, ValueTemplate, ValueTemplatePart};
pub use vault_secret::VaultSecret;
