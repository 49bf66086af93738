//! The errors of translating Kubernetes objects. They become text in a status condition, an Event,
//! or a route that refuses requests.
//!
//! Each message includes its cause, because a condition or an Event has only one message.

use super::{
    ObjectKey, ObjectKind,
    object::SETTINGS_ANNOTATION,
    problem::Problem,
    settings::{FILE, SIZE_MAX},
    specs::Unreadable,
    table::Origin,
};
use config::{ConfigProblem, ListenerName, NotAllowed, spelling::closest_match};
use std::{num::ParseIntError, str::Utf8Error, sync::Arc};

/// Why the data of a Secret or ConfigMap cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataError {
    #[error("cannot read {0}: its namespace is not listed in shoal's `secret_namespaces`")]
    NamespaceNotListed(ObjectKey),
    #[error("cannot read {0}: forbidden; bind a Role to shoal's service account in that namespace")]
    Forbidden(ObjectKey),
    #[error("{0} not found")]
    NotFound(ObjectKey),
    #[error("cannot read {0}")]
    NotLoaded(ObjectKey),
    #[error("{owner} has no key `{key}`")]
    MissingKey { owner: ObjectKey, key: String },
    #[error("{secret} does not contain a valid certificate and key: {why}")]
    InvalidCertificate { secret: ObjectKey, why: String },
    #[error("{owner} has no valid CA certificates in `ca.crt`: {why}")]
    InvalidAuthorities { owner: ObjectKey, why: String },
    #[error("no CA certificates specified")]
    NoAuthorities,
}

/// The node does not know the providers, limits and defaults of its cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node cannot load the cluster's `main` configuration document, which may define access \
     control for this route"
)]
pub(super) struct SharedUnavailable;

/// Why a settings ConfigMap cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("`parametersRef` must refer to a ConfigMap, got kind `{kind}` in group `{group}`")]
    WrongKind { kind: String, group: String },
    #[error(transparent)]
    Data(#[from] DataError),
    #[error("`{}` in {map} is larger than {} KiB", FILE, SIZE_MAX >> 10)]
    TooLarge { map: ObjectKey },
    #[error("`{}` in {map} is not valid UTF-8", FILE)]
    NotUtf8 { map: ObjectKey, source: Utf8Error },
    #[error("{map}, line {line}: {}", .source.message())]
    Syntax {
        map: ObjectKey,
        line: usize,
        source: Box<toml::de::Error>,
    },
    #[error("`{}` in {map} must have between 1 and 1,000 keys, got {count}", FILE)]
    KeyCount { map: ObjectKey, count: usize },
    #[error("{}{source}", origin_prefix(.origin))]
    Entry {
        origin: Option<Origin>,
        source: Box<EntryError>,
    },
    #[error("`{key}` is locked by the Gateway's settings")]
    Locked { key: String },
    #[error(
        "`{key}` cannot add to that of the Gateway's settings, because one of them has `any`; use \
         `require`, or replace the Gateway's with `inherit = false`"
    )]
    CannotAddUp { key: &'static str },
    #[error("`transparent` would change `{key}`, which is locked by the Gateway's settings")]
    TransparentChangesLocked { key: String },
    #[error(transparent)]
    Part(#[from] PartError),
}

/// What is wrong with one key or definition of a settings ConfigMap.
#[derive(Debug, thiserror::Error)]
pub(super) enum EntryError {
    #[error(
        "unknown key `{key}` in {} settings; {}",
        .referrer.name(),
        key_help(.key, .known)
    )]
    UnknownKey {
        key: String,
        referrer: ObjectKind,
        known: &'static [&'static str],
    },
    #[error("`{key}` is already set by another ConfigMap for this rule")]
    DuplicateKey { key: String },
    #[error("`locked` must be a list of keys, for example [\"auth\", \"allow\"]")]
    InvalidLocked,
    #[error("`{written}` is missing a key; use `{written}/KEY`")]
    FileWithoutKey { written: String },
    #[error("invalid name `{name}`; use only letters, digits and `-`")]
    InvalidName { name: String },
    #[error("`{key}` must be a name or a list of names")]
    ExpectedNames { key: String },
    #[error("`envoy` and `backend` are only allowed on limits in the node's own configuration")]
    NodeOnlyLimit,
    #[error(
        "a provider that accepts shoal's own API keys or tokens cannot be defined here; define it \
         in the node's configuration, and list it under `providers` in `[[config.allow]]`"
    )]
    NodeOnlyProvider,
    #[error("{0}")]
    NotShared(NotAllowed),
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// Why an authentication provider may not call a URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError {
    #[error("`{url}` is not a valid URL")]
    Syntax {
        url: String,
        source: http::uri::InvalidUri,
    },
    #[error("`{url}` is not a valid URL")]
    NoHost { url: String },
    #[error("{0} (`objects.allow` in the Helm chart)")]
    Forbidden(NotAllowed),
}

/// Why configuration that was translated from a Kubernetes object cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum PartError {
    #[error("{}{source}", origin_prefix(.origin))]
    Invalid {
        /// Where the faulty value comes from. `None` if it is from the Kubernetes object itself, or
        /// no single value is at fault.
        origin: Option<Origin>,
        source: CheckError,
    },
    #[error(transparent)]
    Shared(#[from] SharedUnavailable),
    #[error("internal error while processing this object: {message}; please report this as a bug")]
    Panicked { message: String },
    /// The node cannot prepare a service or a provider.
    #[error("{why}")]
    NotPrepared { why: String },
}

/// The problems that the configuration check has found. Only the first is shown.
#[derive(Debug, thiserror::Error)]
#[error("{}", first_problem(.problems))]
pub(super) struct CheckError {
    pub(super) problems: Vec<ConfigProblem>,
}

/// Why a rule or an Ingress path cannot send requests to a backend.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackendError {
    #[error("the backend must be a Service")]
    NotService,
    #[error("the rule has no backend with a non-zero weight")]
    NoWeight,
    #[error(transparent)]
    Unresolved(Problem),
    #[error("{gateway}: {source}")]
    GatewaySettings { gateway: ObjectKey, source: Problem },
    #[error(transparent)]
    UnreadablePolicy(#[from] Unreadable),
    #[error("{policy}: {source}")]
    InvalidPolicy { policy: ObjectKey, source: Problem },
    #[error(transparent)]
    ClientCertificate(DataError),
}

/// Why a rule of a Gateway API route is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum RuleError {
    #[error("filter {filter} is not supported")]
    UnsupportedFilter { filter: String },
    #[error("filter {filter} is not supported on a backend")]
    FilterOnBackend { filter: String },
    #[error("filter {filter} is not supported on a backend when the rule has multiple backends")]
    FilterOnSplit { filter: String },
    #[error(
        "cannot apply path modifier `{modifier}` to this match; ReplacePrefixMatch requires a \
         PathPrefix match"
    )]
    PathModifier { modifier: String },
    #[error("`{written}` is not a valid duration")]
    InvalidDuration { written: String },
    #[error("a TLSRoute or TCPRoute can have only one rule; list all backends in it")]
    SeveralRules,
    #[error(transparent)]
    UnknownField(Problem),
    #[error(transparent)]
    Part(#[from] PartError),
}

/// Why a path of an Ingress is not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum IngressError {
    #[error("cannot convert a snippet that may restrict access: {why}")]
    RestrictingSnippet { why: String },
    #[error(
        "{ingress} requires client certificates for this whole host, which shoal does not support \
         on an Ingress"
    )]
    HostProtection { ingress: ObjectKey },
    #[error("`ssl-passthrough` needs a `host` in each rule")]
    PassthroughWithoutHost,
    #[error("`ssl-passthrough` needs the path `/` or a default backend, because it sees no paths")]
    PassthroughWithoutRoot,
    #[error("`ssl-passthrough` would bypass the access restrictions of {ingress} on this host")]
    PassthroughAroundIngress { ingress: ObjectKey },
    #[error(
        "`ssl-passthrough` would bypass the access restrictions of {ingress}, which uses the same \
         Service"
    )]
    PassthroughToProtectedService { ingress: ObjectKey },
    #[error(
        "listener `{listener}` requires client certificates, which `ssl-passthrough` would bypass"
    )]
    PassthroughAroundCertificates { listener: ListenerName },
    #[error(transparent)]
    UnknownField(Problem),
    #[error(transparent)]
    Match(#[from] MatchError),
    /// All paths of an Ingress share an error from reading its annotations.
    #[error(transparent)]
    Annotation(#[from] Arc<AnnotationError>),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    Shared(#[from] SharedUnavailable),
    #[error(transparent)]
    Part(#[from] PartError),
}

/// Why the requests that belong to an Ingress path cannot be determined.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum MatchError {
    /// The nginx converter has refused the snippets.
    #[error("{why}")]
    Snippet { why: String },
    #[error(
        "path `{path}` is not a valid regular expression, or uses unsupported lookahead or \
         lookbehind"
    )]
    Regex { path: String },
}

/// An annotation that shoal cannot follow, and without which its Ingress must not be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum AnnotationError {
    #[error("unsupported annotation `{domain}/{name}` may restrict access")]
    UnknownRestriction { domain: String, name: String },
    #[error(
        "`{annotation}` refers to Secret `{written}` in another namespace; copy the Secret to \
         `{namespace}`"
    )]
    ForeignSecret {
        annotation: String,
        written: String,
        namespace: Arc<str>,
    },
    #[error(
        "`auth-tls-secret` is not supported: all hosts on a listener share one `client_ca`; use a \
         Gateway, which can have its own"
    )]
    ClientCertificates,
    #[error("`{annotation}` is empty; list at least one network, or remove the annotation")]
    EmptyNetworks { annotation: &'static str },
    #[error("`{annotation}` must list at least one network")]
    NoNetwork { annotation: &'static str },
    #[error("a `source-range` annotation contains an invalid network")]
    InvalidNetwork,
    #[error(
        "only `auth-type: basic` is supported, and `auth-secret` must contain an htpasswd file \
         under the key `auth`"
    )]
    AuthType,
    #[error(
        "cannot combine this Ingress's authentication with `auth` in `[defaults]`; set \
         `enable-global-auth: false` to skip the default"
    )]
    GlobalAuthConflict,
    #[error("`auth-method` is not supported: auth requests always use GET")]
    AuthMethod,
    #[error("variable `${name}` is not supported in `{annotation}`")]
    UnknownVariable { annotation: String, name: String },
    #[error(
        "`auth-snippet` sets header `{name}` to an unsupported value, which may affect the auth \
         service's decision"
    )]
    AuthHeader { name: String },
    #[error("invalid `rewrite-target` `{target}`: only the variables `$1` to `$9` are supported")]
    RewriteVariable { target: String },
    #[error(
        "`rewrite-target` must not contain a query string; use `request.query.set` in `{}` instead",
        SETTINGS_ANNOTATION
    )]
    RewriteQuery,
    #[error(
        "annotation `{domain}/{name}` may restrict access, and cannot apply to connections that \
         are not decrypted; remove it, or remove `ssl-passthrough`"
    )]
    NeedsDecryption { domain: String, name: String },
    #[error("unsupported `backend-protocol` {protocol}: expected HTTP, HTTPS, GRPC or GRPCS")]
    BackendProtocol { protocol: String },
    #[error("`proxy-ssl-verify` requires `proxy-ssl-secret` and `proxy-ssl-name`")]
    IncompleteVerification,
    #[error(
        "the pods' certificates would not be verified; add `proxy-ssl-verify`, `proxy-ssl-secret` \
         and `proxy-ssl-name`, or set `ingressController.unverifiedTls` in the Helm chart \
         (`unverified_tls` in `[kubernetes.ingress]`)"
    )]
    UnverifiedTls,
    #[error("the `{key}` list is set by both an annotation and a snippet; remove one of them")]
    SnippetConflict { key: &'static str },
    #[error(
        "`{key}` is set by both an annotation and the ConfigMap named in `{}`; remove one of them",
        SETTINGS_ANNOTATION
    )]
    SettingsConflict { key: &'static str },
    #[error("`{annotation}` must be a non-negative integer, got `{written}`")]
    InvalidNumber {
        annotation: &'static str,
        written: String,
        source: ParseIntError,
    },
    #[error("invalid `auth-url`: {0}")]
    AuthUrl(#[source] UrlError),
    /// The nginx converter has refused `auth-snippet`.
    #[error("{why}")]
    AuthSnippet { why: String },
    #[error(transparent)]
    Data(#[from] DataError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Shared(#[from] SharedUnavailable),
}

fn origin_prefix(origin: &Option<Origin>) -> String {
    origin
        .as_ref()
        .map(|origin| format!("{origin}: "))
        .unwrap_or_default()
}

fn key_help(key: &str, known: &[&str]) -> String {
    match closest_match(key, known.iter().copied()) {
        Some(closest) => format!("did you mean `{closest}`?"),
        None => format!("expected one of {}", known.join(", ")),
    }
}

fn first_problem(problems: &[ConfigProblem]) -> String {
    match problems.first() {
        Some(ConfigProblem {
            code,
            message,
            help: Some(help),
            ..
        }) => format!("{code} {message}; {help}"),
        Some(ConfigProblem { code, message, .. }) => format!("{code} {message}"),
        None => String::new(),
    }
}
