//! Routes: which requests match, where they go, and how requests and responses are changed.

mod alternatives;
mod answers;
mod content_types;
mod cost;
mod destinations;
mod identity_headers;
mod mirror;
mod rules;
mod servers;
mod transparency;
mod tunnel;
mod written_keys;

pub use alternatives::ServiceTerms;
pub use alternatives::{
    BodyOperation, BodyOperations, Fallback, OTHER_OPERATIONS, OperationSelector,
};
pub use answers::ErrorSelector;
pub use answers::{CookieFlags, ErrorPage, ErrorPages, FileDirectory};
pub use content_types::content_type_of;
pub use cost::{
    COST_PATH_NAME_MAX, COST_PATHS_MAX, CostFields, CostSource, ModelApi, ModelSign, ReportedCost,
};
pub use destinations::{Destination, Way};
pub use identity_headers::IdentityHeaders;
pub use mirror::Mirror;
pub use rules::{ErrorService, ObjectRules, RedirectEdit, RouteRefusal, RouteRules, SplitShare};
pub use servers::Server;
pub use transparency::{TRANSPARENT_TIMEOUT, TransparentListener};
pub use tunnel::{StartTls, TUNNEL_IDLE, TunnelHandshake, TunnelKind};
pub use written_keys::{AccessKey, AccessKeys, WrittenKeys};

use crate::{
    AccessRules, AuthMethod, AuthProvider, AuthRule, BodyStep, BodyValidation, ByteSize,
    CachePolicy, Deadlines, Enqueue, Expression, HeaderEditValue, Input, JsonEdits, KeyPart, Limit,
    ListenerName, NamedHeaders, PathPattern, ProviderName, RetryPolicy, RouteId, RouteImportance,
    RouteOperation, RouteOperations, RouteVersions, ServiceConfig, SourceLocation, ValueTemplate,
    ValueTemplatePart, names::route_id_from_match,
};
use http::{HeaderName, HeaderValue, Method};
use ipnet::{IpNet, Ipv6Net};
use serde::Serialize;
use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

/// A route with its match, action and policies. One that is written with several matches becomes
/// one `Route` for each. These follow each other and have the same id, and so the same metrics and
/// inline limits.
///
/// Large settings that few routes have are behind pointers, because there may be ten thousand
/// routes.
#[derive(Clone, Debug)]
pub struct Route {
    pub id: RouteId,
    /// The route's number, unique in its [`RoutingTable`](crate::RoutingTable). It stays the same
    /// while other routes come and go.
    pub index: usize,
    /// Identifies the build that made this route, for [`is_copy_of`](Self::is_copy_of).
    pub build: RouteBuild,
    pub matcher: Arc<RouteMatcher>,
    pub action: RouteAction,
    /// The directory from which the route serves static files. If the route also has a service,
    /// requests that match no file are forwarded.
    pub files: Option<Arc<FileDirectory>>,
    pub errors: Option<Arc<ErrorPages>>,
    /// The API versions of this route. If set, a request is handled by the route of its API version
    /// instead of this one.
    pub versions: Option<Box<RouteVersions>>,
    /// The routes for the operations of this route's OpenAPI document. If set, a request is handled
    /// by the route of its operation instead of this one.
    pub operations: Option<Box<RouteOperations>>,
    pub operation: Option<Box<RouteOperation>>,
    pub validate: Option<Arc<BodyValidation>>,
    /// If set, requests are stored in a queue instead of being forwarded.
    pub enqueue: Option<Arc<Enqueue>>,
    /// The headers that tell callers about their API version, such as `Sunset`, on every response
    /// including errors. `Link` and `Vary` are added to existing values.
    pub announcements: Box<[(HeaderName, HeaderValue)]>,
    /// The limits that a request must pass, in the order in which they are checked.
    pub limits: Box<[Arc<Limit>]>,
    /// Tokens that a request takes from each limit. At least 1.
    pub cost: u64,
    /// If set, responses report the cost of their request, and the limits listed here are charged
    /// that cost instead of the fixed `cost`.
    pub reported_cost: Option<Arc<ReportedCost>>,
    /// Headers that tell callers their limits.
    pub limit_headers: Box<[LimitHeaderFormat]>,
    pub importance: Arc<RouteImportance>,
    pub networks: Arc<NetworkRules>,
    /// The providers that authenticate callers. Empty if the route needs no authentication.
    pub providers: Box<[Arc<AuthProvider>]>,
    /// How many of the route's authentication providers must accept the caller.
    pub auth_rule: AuthRule,
    /// The scopes, roles and token claims that a caller must have, and the networks that are exempt
    /// from authentication.
    pub access: Arc<AccessRules>,
    pub rules: Option<Arc<RouteRules>>,
    /// Web pages that may call the route. If `None`, the endpoints answer preflight requests.
    pub cors: Option<Box<CorsPolicy>>,
    pub request: Arc<RequestRewrite>,
    pub response: Arc<ResponseRewrite>,
    /// Whether responses are compressed for callers that accept it.
    pub compress: bool,
    /// How the route caches responses. `None` if it caches none.
    pub cache: Option<Arc<CachePolicy>>,
    /// The cache tags that a write request on this route purges, which removes the cached responses
    /// with these tags.
    pub purge: Box<[ValueTemplate]>,
    /// Whether POST requests on this route only read, and so purge nothing from the cache.
    pub read_only_post: bool,
    /// Whether the route passes requests on as they are sent, with relaxed limits and timeouts.
    /// This only changes the defaults of other settings. The other fields already have those
    /// defaults, except for `deadlines`.
    pub transparent: bool,
    /// The maximum size of a request body. `None` is unlimited.
    pub max_body: Option<ByteSize>,
    /// Whether the route or `[defaults]` sets `max_body` explicitly. The default limit does not
    /// apply to client-streaming gRPC calls.
    pub is_max_body_written: bool,
    /// The route's timeouts. `None` means those of the service.
    pub deadlines: Option<Box<Deadlines>>,
    pub retry: Option<Box<RetryPolicy>>,
    /// Whether `%2F` and `%5C` in a path are passed on; otherwise the request is refused.
    pub encoded_slash: bool,
    /// Whether `;` in a path is passed on; otherwise the request is refused.
    pub semicolon: bool,
    /// Whether `//` in a path is passed on; otherwise it becomes one slash.
    pub double_slash: bool,
    /// Whether double escapes such as `%252F` are passed on; otherwise the request is refused.
    pub double_escape: bool,
    /// Whether a route with `transparent` refuses a path that, in any way an endpoint may interpret
    /// it, leads above the root.
    pub refuses_above_root: bool,
    pub buffers_uploads: bool,
    /// Whether upgrades are allowed: to a WebSocket, and with `transparent` to other protocols.
    pub websocket: bool,
    /// The headers that the route may read or change, for [`names_header`](Self::names_header).
    pub named_headers: NamedHeaders,
    pub written: WrittenKeys,
    pub place: SourceLocation,
}

/// Identifies one construction of a route from its configuration. Clones share it, which shows that
/// a route was reused and not rebuilt.
#[derive(Clone, Debug, Default)]
pub struct RouteBuild(Arc<()>);

impl Route {
    /// Whether an enforced limit counts the tokens of a language model, which shoal reads from
    /// responses and cannot see in the messages of a WebSocket.
    pub fn is_limited_by_tokens(&self) -> bool {
        let Some(cost) = &self.reported_cost else {
            return false;
        };

        let is_of_tokens = matches!(&cost.source, CostSource::Json(fields) if fields.api.is_some());
        is_of_tokens
            && self.limits.iter().any(|limit| {
                limit.mode == super::LimitMode::Enforce && cost.limits.contains(&limit.name)
            })
    }

    /// Whether this route is a copy of `other` that a new configuration reused without building it
    /// again. They may then differ only in their `index`, in the source locations of what they
    /// refer to, and in the endpoints of their services.
    pub fn is_copy_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.build.0, &other.build.0)
    }

    /// Whether shoal generated this route to tell callers the status of their queued messages. No
    /// written id has a colon.
    pub(crate) fn is_status_route(&self) -> bool {
        self.enqueue.is_some() && self.id.as_str().ends_with(":status")
    }

    /// Returns the route's id without its number, if the id is derived from the match and numbered
    /// because another route has it.
    pub fn numbered_id_base(&self) -> Option<&str> {
        let (base, number) = self.id.as_str().rsplit_once('-')?;
        (number.bytes().all(|byte| byte.is_ascii_digit())
            && base == route_id_from_match(&self.matcher.match_text))
        .then_some(base)
    }

    /// Whether the route only serves static files.
    pub fn has_only_files(&self) -> bool {
        matches!(self.action, RouteAction::Files)
    }

    /// Whether the route forwards to a service or serves files, as opposed to only redirecting or
    /// giving a fixed response.
    pub fn has_content(&self) -> bool {
        matches!(self.action, RouteAction::Forward(_)) || self.files.is_some()
    }

    /// Whether this provider is one of the route's.
    pub fn has_provider(&self, name: &ProviderName) -> bool {
        self.providers.iter().any(|provider| provider.name == *name)
    }

    /// Returns the plan of callers that have none: that of the first provider that has one.
    pub fn default_plan(&self) -> Option<&Arc<str>> {
        self.providers
            .iter()
            .find_map(|provider| provider.plan.as_ref())
    }

    /// Whether one of the route's limits names this plan.
    pub fn has_limit_for(&self, plan: &str) -> bool {
        self.limits
            .iter()
            .any(|limit| limit.plan.as_deref() == Some(plan))
    }

    /// Returns the CEL conditions (`require`) that a request must meet to be admitted.
    pub fn conditions(&self) -> &[Arc<Expression>] {
        self.rules.as_ref().map_or(&[], |rules| &rules.require)
    }

    /// Whether one of the route's own conditions reads what a shared cache does not know of a URL:
    /// who asks for it, or when.
    pub fn has_condition_on_caller_or_time(&self) -> bool {
        let own = self
            .rules
            .iter()
            .flat_map(|rules| &rules.require[rules.of_defaults..]);
        own.flat_map(|condition| condition.reads())
            .any(|read| read.input == Input::Now || read.input.is_personal())
    }

    pub fn processors(&self) -> &[Arc<str>] {
        self.rules.as_ref().map_or(&[], |rules| &rules.processors)
    }

    pub fn lookups(&self) -> &[Arc<crate::LookupConfig>] {
        self.rules.as_ref().map_or(&[], |rules| &rules.lookups)
    }

    pub fn mirrors(&self) -> &[Mirror] {
        self.rules.as_ref().map_or(&[], |rules| &rules.mirrors)
    }

    /// Returns the rules that only a route from a Kubernetes object can have.
    #[inline]
    pub fn object_rules(&self) -> Option<&ObjectRules> {
        self.rules.as_ref()?.object.as_deref()
    }

    pub fn has_access_log(&self) -> bool {
        self.rules.as_ref().is_none_or(|rules| !rules.is_unlogged)
    }

    /// Returns the CEL expressions that compute values of headers and query parameters, each with
    /// the route key that contains it: `request` or `response`. Those of the route's fallbacks are
    /// among them.
    pub fn computed_values(&self) -> impl Iterator<Item = (&'static str, &Arc<Expression>)> {
        let requests = || {
            [&*self.request]
                .into_iter()
                .chain(self.fallbacks().iter().map(|fallback| &fallback.request))
        };

        let of_query = requests()
            .flat_map(|request| &request.query_templates)
            .map(|(_, template)| ("request", template));
        let sides = requests()
            .map(|request| ("request", &request.headers))
            .chain([("response", &self.response.headers)]);
        let sides = sides.chain(
            self.response
                .on_success
                .as_deref()
                .map(|edits| ("response", edits)),
        );

        let of_headers = sides.flat_map(|(key, edits)| {
            let values = edits.set.iter().chain(&edits.add);
            values.filter_map(move |(_, it)| {
                if let HeaderEditValue::Template { template, .. } = it {
                    Some((key, template))
                } else {
                    None
                }
            })
        });

        of_query.chain(of_headers).filter_map(|(key, it)| {
            if let [ValueTemplatePart::Computed(it)] = &it.0[..] {
                Some((key, it))
            } else {
                None
            }
        })
    }

    /// Whether the route may read or change this header of a request: it is named by the route, by
    /// `[defaults]`, or by a limit, service, provider or API that the route uses. A route with
    /// versions names what any of them does.
    ///
    /// Names of response headers count, too. Ask once for each revision, not for each request.
    pub fn names_header(&self, name: &HeaderName) -> bool {
        // An external service gets the headers of the request, and may change any of them.
        self.named_headers.contains(name)
            || self
                .providers
                .iter()
                .any(|provider| matches!(provider.method, AuthMethod::External(_)))
    }
}

/// A set of response headers that tell callers their limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub enum LimitHeaderFormat {
    /// `RateLimit` and `RateLimit-Policy` (draft-ietf-httpapi-ratelimit-headers).
    #[serde(rename = "ratelimit")]
    Standard,
    /// `X-RateLimit-Limit`, `-Remaining` and `-Reset`, the last in seconds from now.
    #[serde(rename = "x-ratelimit")]
    Seconds,
    /// `X-RateLimit-Limit`, `-Remaining` and `-Reset`, the last as Unix time.
    #[serde(rename = "x-ratelimit-epoch")]
    Epoch,
    /// `RateLimit-Limit`, `-Remaining` and `-Reset`, and `X-RateLimit-Limit-Minute` and the like
    /// for each limit.
    #[serde(rename = "kong")]
    Kong,
}

/// The conditions that a request must meet.
#[derive(Clone, Debug)]
pub struct RouteMatcher {
    /// The match as it is written in the route's `match` key.
    pub match_text: Arc<str>,
    /// All matches of the route. `None` if the route has only this match.
    pub list: Option<Box<MatchList>>,
    /// The methods that match. Empty means any.
    pub methods: Vec<Method>,
    pub host: HostPattern,
    pub path: PathPattern,
    /// Whether the path is matched without regard to ASCII case. `path_regex` is then
    /// case-insensitive too.
    pub ignores_case: bool,
    /// Whether the route takes a path although a stricter route has it in another letter case, or
    /// with a final slash added or removed.
    pub keeps_spellings: bool,
    pub headers: Box<[(HeaderName, ValueMatch)]>,
    pub query: Box<[(Arc<str>, ValueMatch)]>,
    /// A regular expression that must match the whole normalised path.
    pub path_regex: Option<Box<regex::Regex>>,
    /// The higher number wins between equally specific routes. `None` counts as 0, but two routes
    /// without a priority are reported as ambiguous.
    pub priority: Option<i32>,
    /// Listeners that serve the route; empty means all.
    pub listeners: Vec<ListenerName>,
    /// Hosts for which the route takes only http requests. Set for redirects that change only the
    /// scheme: they would redirect https requests to themselves.
    pub http_only_hosts: Option<Box<HostPattern>>,
    /// Whether the route is from an Ingress. As in ingress-nginx, a wildcard in its host then
    /// matches only one label, and conditions on methods, headers and query parameters do not raise
    /// its precedence.
    pub is_of_ingress: bool,
    /// Set for a tunnel, which matches connections by listener and server name, and no request.
    pub tunnel: Option<TunnelKind>,
    /// Set for a tunnel with `alpn` or `starttls`.
    pub handshake: Option<Arc<TunnelHandshake>>,
}

/// All `match` entries of a route as written, and the position of the current entry among them.
#[derive(Clone, Debug)]
pub struct MatchList {
    pub texts: Arc<[Arc<str>]>,
    pub position: usize,
}

impl RouteMatcher {
    /// Returns the index of this matcher among the entries of its route's `match`. Route listings
    /// show only the entry with index 0.
    pub fn position(&self) -> usize {
        self.list.as_ref().map_or(0, |list| list.position)
    }

    /// Whether the route's `match` names several hosts, by a wildcard or in its entries.
    pub fn names_several_hosts(&self) -> bool {
        fn host_of(text: &str) -> Option<&str> {
            text.split('/').next()?.rsplit(' ').next()
        }

        let own = host_of(&self.match_text);
        let mut entries = self.list.iter().flat_map(|list| list.texts.iter());
        matches!(
            self.host,
            HostPattern::Wildcard(_) | HostPattern::Leading(_)
        ) || entries.any(|text| host_of(text) != own)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HostPattern {
    Any,
    /// One host name, in lower case and without a trailing dot or a port.
    Exact(Arc<str>),
    /// `*.example.com`, stored as `example.com`. Matches one or more labels before it.
    Wildcard(Arc<str>),
    /// `auth.*`, stored as `auth`. Matches one or more labels after it.
    Leading(Arc<str>),
}

#[derive(Clone, Debug)]
pub enum ValueMatch {
    Exact(Arc<str>),
    Regex(regex::Regex),
    Present,
    Absent,
}

impl ValueMatch {
    /// Whether a request that meets this condition is known to meet `wanted`, for the same name.
    pub fn implies(&self, wanted: &Self) -> bool {
        use ValueMatch::{Absent, Exact, Present, Regex};

        match (wanted, self) {
            (Present, Present | Exact(_) | Regex(_)) | (Absent, Absent) => true,
            (Exact(wanted), Exact(given)) => wanted == given,
            (Regex(wanted), Exact(given)) => wanted.is_match(given),
            (Regex(wanted), Regex(given)) => wanted.as_str() == given.as_str(),
            _ => false,
        }
    }
}

#[derive(Clone, Debug)]
pub enum RouteAction {
    Forward(ForwardAction),
    Redirect(Box<RedirectAction>),
    Respond(Arc<DirectResponse>),
    /// The route only serves static files, from the directory in its `files`.
    Files,
    /// Callers manage their own API keys.
    Account(Arc<crate::AccountPolicy>),
}

/// One or more services with weights that are not all zero.
#[derive(Clone, Debug)]
pub struct ForwardAction {
    pub split: Vec<(Arc<ServiceConfig>, u32)>,
    /// Key by which callers stay on one service of the split. `None` chooses randomly for each
    /// request.
    pub sticky: Option<Arc<KeyPart>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedirectAction {
    /// The status of the redirect: 301, 302, 303, 307 or 308.
    pub status: u16,
    /// The scheme of the redirect's target. Here and in the other parts of the URL, `None` keeps
    /// that of the request.
    pub scheme: Option<Arc<str>>,
    pub host: Option<Arc<str>>,
    pub port: Option<u16>,
    pub path: Option<PathTemplate>,
    pub keep_query: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectResponse {
    pub status: u16,
    pub body: Arc<str>,
    pub content_type: HeaderValue,
    /// Writes the body, in place of `body`.
    pub template: Option<Arc<crate::BodyTemplate>>,
}

/// Text with captures of the route's path, such as `/v2/{name}`. Captures are percent-encoded
/// again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathTemplate(pub Vec<PathTemplatePart>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PathTemplatePart {
    Literal(Arc<str>),
    Capture(Arc<str>),
    /// A value that becomes one segment, such as a claim or a query parameter. Only `request.path`
    /// and the path of a lookup have them.
    Value(ValueTemplatePart),
}

/// The networks that may call a route. `deny` overrides `allow`. An empty `allow` allows all
/// networks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NetworkRules {
    pub allow: Vec<IpNet>,
    pub deny: Vec<IpNet>,
}

impl NetworkRules {
    #[inline]
    pub fn admit(&self, caller: IpAddr) -> bool {
        let has_caller = |networks: &[IpNet]| networks.iter().any(|it| it.contains(&caller));
        !has_caller(&self.deny) && (self.allow.is_empty() || has_caller(&self.allow))
    }

    /// Whether `allow` keeps the internet out. It does not if its networks add up to all of IPv4,
    /// or to all public addresses of IPv6.
    pub fn is_restricted(&self) -> bool {
        Self::leave_out_internet(&self.allow)
    }

    /// Whether `networks` cover neither all of IPv4 nor all public IPv6 addresses. False for an
    /// empty list.
    pub(crate) fn leave_out_internet(networks: &[IpNet]) -> bool {
        const PUBLIC_V6: IpNet = IpNet::V6(Ipv6Net::new_assert(
            Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0),
            3,
        ));

        let Some(halvings) = networks.len().checked_ilog2() else {
            return false;
        };

        // So few networks that are all so small cannot add up to that, which saves merging them.
        if networks.iter().all(|network| {
            u32::from(network.prefix_len()) > u32::from(PUBLIC_V6.prefix_len()) + halvings
        }) {
            return true;
        }

        !IpNet::aggregate(&networks.to_vec())
            .iter()
            .any(|network| network.prefix_len() == 0 || network.contains(&PUBLIC_V6))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequestRewrite {
    pub headers: HeaderEdits,
    /// The only headers of the caller that pass, in lower case. A `*` at the end of a name stands
    /// for any rest.
    pub keep: Option<Vec<Arc<str>>>,
    pub method: Option<Method>,
    pub path: Option<PathRewrite>,
    /// Parameters with fixed values. Applied after `query_remove`.
    pub query_set: Vec<(Arc<str>, Arc<str>)>,
    /// Parameters whose value depends on the request.
    pub query_templates: Vec<(Arc<str>, ValueTemplate)>,
    /// The names of the query parameters that are set from an environment variable. Their values
    /// are masked wherever they would be shown.
    pub query_masked: Vec<Arc<str>>,
    /// The query parameters to remove. A trailing `*` matches any rest of a name.
    pub query_remove: Vec<Arc<str>>,
    /// If set, the only query parameters of the caller that are kept. A trailing `*` matches any
    /// rest of a name.
    pub query_keep: Option<Vec<Arc<str>>>,
    pub body: Vec<BodyStep>,
}

impl RequestRewrite {
    /// Returns the method that endpoints receive when a caller has sent `sent`.
    #[inline]
    pub fn method_for<'m>(&'m self, sent: &'m Method) -> &'m Method {
        match &self.method {
            Some(method) if *sent != Method::HEAD => method,
            _ => sent,
        }
    }

    pub fn json_edits(&self) -> impl Iterator<Item = &JsonEdits> {
        self.body.iter().filter_map(|step| {
            if let BodyStep::Json(edits) = step {
                Some(&**edits)
            } else {
                None
            }
        })
    }

    pub fn has_query_edits(&self) -> bool {
        !(self.query_set.is_empty()
            && self.query_templates.is_empty()
            && self.query_remove.is_empty()
            && self.query_keep.is_none())
    }

    /// Whether the caller's parameter of this unescaped name is removed, or replaced.
    pub fn removes_parameter(&self, name: &[u8]) -> bool {
        let has_other_spelling = name.iter().any(|byte| b" .[\0".contains(byte));
        self.replaces_parameter(name)
            || has_other_spelling && self.replaces_parameter(&crate::php_name(name))
            || self
                .query_keep
                .as_ref()
                .is_some_and(|kept| !Self::names_parameter(kept, name))
    }

    /// Whether the parameter is set or removed by its name.
    pub(crate) fn replaces_parameter(&self, name: &[u8]) -> bool {
        let mut set = self
            .query_set
            .iter()
            .map(|(set, _)| set)
            .chain(self.query_templates.iter().map(|(set, _)| set));
        set.any(|set| set.as_bytes() == name) || Self::names_parameter(&self.query_remove, name)
    }

    pub(crate) fn names_parameter(list: &[Arc<str>], name: &[u8]) -> bool {
        list.iter().any(|listed| {
            listed
                .strip_suffix('*')
                .map_or(name == listed.as_bytes(), |start| {
                    name.starts_with(start.as_bytes())
                })
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PathRewrite {
    /// Replaces the whole path.
    To(PathTemplate),
    /// Removes whole segments from the start of the path.
    StripPrefix(Arc<str>),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResponseRewrite {
    pub headers: HeaderEdits,
    /// Whether the edits in `headers` also apply to error responses that shoal itself generates.
    /// `None` if the configuration does not set it.
    pub always: Option<bool>,
    pub body: Vec<BodyStep>,
    /// The maximum size of a response body that the steps in `body` read. `None` for the default.
    pub max_body: Option<ByteSize>,
    /// Header edits that are applied after `headers` if the status is below 400.
    pub on_success: Option<Box<HeaderEdits>>,
    /// The response headers in which the endpoint's paths are rewritten to those that callers use.
    /// `None` if the configuration does not set it.
    pub links: Option<LinkRewrite>,
    pub cookies: Option<Arc<CookieFlags>>,
}

/// Selects the response headers in which the endpoint's paths are rewritten to the paths that
/// callers use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkRewrite {
    Keep,
    /// Paths are rewritten only in the `Location` and `Refresh` headers.
    Redirects,
    All,
}

impl ResponseRewrite {
    /// The largest body of a response that is read as a whole.
    pub fn body_max(&self) -> u64 {
        self.max_body.map_or(8 << 20, |size| size.0)
    }
}

/// Changes to headers, applied in this order: remove, set, add.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeaderEdits {
    /// Names, and prefixes that end with `*`.
    pub remove: Vec<HeaderName>,
    pub set: Vec<(HeaderName, HeaderEditValue)>,
    pub add: Vec<(HeaderName, HeaderEditValue)>,
}

impl RedirectAction {
    /// Returns the hosts for which the redirect changes only the scheme, to https.
    pub fn https_upgrade_hosts(&self) -> Option<HostPattern> {
        let changes_scheme = self.scheme.as_deref() == Some("https") && self.path.is_none();
        changes_scheme.then(|| {
            self.host
                .clone()
                .map_or(HostPattern::Any, HostPattern::Exact)
        })
    }
}

impl HeaderEdits {
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty() && self.add.is_empty()
    }

    /// Returns whether `remove` includes a header.
    pub fn removes(&self, name: &str) -> bool {
        self.remove
            .iter()
            .any(|pattern| crate::covers_header(pattern.as_str(), name))
    }

    /// Returns whether the original values of a header are removed.
    pub fn removes_original(&self, name: &str) -> bool {
        self.removes(name) || self.set.iter().any(|(set, _)| set == name)
    }
}

/// Web pages of other sites that may call a route (WHATWG Fetch, section 3.2).
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CorsPolicy {
    pub origins: Vec<CorsOrigin>,
    /// The methods that cross-origin requests may use. Empty means all methods of the route.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<Arc<str>>,
    /// The headers that cross-origin requests may set. Empty means any.
    #[serde(serialize_with = "super::header_names")]
    pub headers: Vec<HeaderName>,
    /// The response headers that pages of other origins may read (`Access-Control-Expose-Headers`).
    #[serde(serialize_with = "super::header_names")]
    pub expose: Vec<HeaderName>,
    /// Whether the endpoint's `Access-Control-Expose-Headers` and `-Allow-Credentials` pass where
    /// the policy sets none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_endpoint_headers: bool,
    /// Whether browsers may send cookies with cross-origin requests. Never true if the allowed
    /// origin is `*`.
    pub credentials: bool,
    /// How long browsers may cache the response to a CORS preflight request.
    #[serde(serialize_with = "super::serialize_duration")]
    pub max_age: Duration,
}

/// A pattern for the origins that a CORS policy allows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CorsOrigin {
    Any,
    /// Allows every origin and echoes it in the response, so that browsers send cookies. Only an
    /// HTTPRoute can ask for it.
    Each,
    Exact(Arc<str>),
    /// Allows CORS origins on any subdomain of `name`.
    Below {
        scheme: Arc<str>,
        name: Arc<str>,
        /// Whether the origin pattern matches only direct subdomains, with a single label before
        /// the name.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        is_one_label: bool,
    },
}

impl CorsPolicy {
    /// Returns whether cross-origin requests may use this method. `GET` includes `HEAD`.
    pub fn allows_method(&self, method: &Method) -> bool {
        self.methods.is_empty()
            || self
                .methods
                .iter()
                .any(|own| **own == *method.as_str() || &**own == "GET" && method == Method::HEAD)
    }

    /// Returns whether the CORS policy allows requests from this origin.
    pub fn allows(&self, origin: &str) -> bool {
        self.origins.iter().any(|allowed| match allowed {
            CorsOrigin::Any | CorsOrigin::Each => true,
            CorsOrigin::Exact(exact) => **exact == *origin,
            CorsOrigin::Below {
                scheme,
                name,
                is_one_label,
            } => {
                let host = origin
                    .strip_prefix(&**scheme)
                    .and_then(|rest| rest.strip_prefix("://"));
                let below = host
                    .and_then(|host| host.strip_suffix(&**name))
                    .and_then(|host| host.strip_suffix('.'));
                below.is_some_and(|below| {
                    !(below.is_empty()
                        || below.starts_with('.')
                        || *is_one_label && below.contains('.'))
                })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes must be strictly below the block size, because mimalloc may use the next size
    /// class for an exact fit.
    #[test]
    fn a_route_and_its_matcher_fit_small_blocks_with_their_reference_counts() {
        for (size, block) in [(size_of::<Route>(), 384), (size_of::<RouteMatcher>(), 256)] {
            assert!(
                size + 2 * size_of::<usize>() < block,
                "{size} bytes: put a rare setting behind a pointer"
            );
        }
    }
}
