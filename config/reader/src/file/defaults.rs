//! The table `[defaults]`.

use super::{
    DeadlinesOverride, MIB, RetryOverride,
    auth::{AuthChoice, ClaimChoice},
    bodies::CostChoice,
    cache::CacheChoice,
    choice::{CookiesChoice, CorsChoice, ErrorsChoice, LinkRule},
    expression::{ConditionText, HeaderText},
    overload::ImportanceChoice,
    quantity::{BoundedInt, BoundedSize, SizeOrUnlimited},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    route::SuccessTable,
    section::section,
    value::{DoubleSlashRule, KeepOrReject, OneOrMany, PathCase, SpannedList, SpannedMap},
    value_schema::ValueSchema,
};
use config::{ByteSize, LimitHeaderFormat, Requirements, problem::codes};
use ipnet::IpNet;

section! {
    /// Settings for all routes.
    DefaultsTable {
        /// Listeners that serve routes by default. If unset, routes are served on all listeners,
        /// including those for metrics and health checks. Required if the listeners differ in their
        /// client certificates.
        listen: SpannedList<SharedStr>,
        /// Authentication providers that routes use by default.
        auth: AuthChoice,
        /// Scopes that routes require by default. They do not apply to routes whose `auth` is
        /// `none` or `optional`.
        scopes: Requirements,
        /// Roles that routes require by default. They do not apply to routes whose `auth` is `none`
        /// or `optional`.
        roles: Requirements,
        /// Token claims that routes require by default. They do not apply to routes whose `auth` is
        /// `none` or `optional`.
        claims: SpannedMap<ClaimChoice>,
        /// [Conditions](rules.md#rules-for-all-routes) that requests on every route must meet, in
        /// addition to the route's own. No route can turn them off.
        require: OneOrMany<ConditionText> = [],
        /// Names of the processors that inspect the requests of routes by default.
        process: OneOrMany<SharedStr>,
        /// Networks that may call routes by default. `allow = []` in a route opens that route to
        /// all networks.
        allow: SpannedList<IpNet>,
        /// Networks that routes refuse by default.
        deny: SpannedList<IpNet>,
        /// Limits that apply to routes by default. All routes share a named limit; an inline limit
        /// (`"RATE … per KEY"`) is counted separately for each route.
        limit: OneOrMany<SharedStr> as Limit,
        /// Default cost that a request counts against limits and in usage.
        cost: CostChoice,
        /// Default formats of the response headers that tell callers their rate limits.
        limit_headers: SpannedList<LimitHeaderFormat>,
        /// Default priority of requests under overload; the least important requests are refused
        /// first.
        importance: ImportanceChoice,
        /// Default CORS settings of routes: which web pages on other sites may call them.
        cors: CorsChoice,
        /// Whether routes compress text responses by default.
        compress: bool,
        /// Whether and how routes cache responses by default.
        cache: CacheChoice,
        /// Whether routes are [transparent](applications.md) by default, and so pass on an
        /// application's traffic with fewer limits and changes. Applies only to routes that forward
        /// requests to a service.
        transparent: bool,
        /// Default maximum size of a request body. Larger requests get 413.
        max_body: SizeOrUnlimited,
        /// Default timeouts of routes, which override those of the service.
        deadlines: DeadlinesOverride,
        /// Default retry settings of routes, which override those of the service.
        retry: RetryOverride,
        /// Default handling of the letter case of a path.
        path_case: PathCase,
        /// Default handling of `%2F` and `%5C` in a path: forward them, or reject the request
        /// with 400.
        encoded_slash: KeepOrReject,
        /// Default handling of `;` in a path: forward it, or reject the request with 400.
        semicolon: KeepOrReject,
        /// Default handling of `//` in a path: merge it into `/`, or keep it.
        double_slash: DoubleSlashRule,
        /// Default handling of double-encoded characters in a path, such as `%252F`: forward them,
        /// or reject the request with 400.
        double_escape: KeepOrReject,
        /// Default handling, on `transparent` routes, of a path that an endpoint may resolve to
        /// above its root, such as `/..%2Fa`: forward it, or reject the request with 400.
        above_root: KeepOrReject,
        /// Whether routes by default receive a request's body in full before the endpoint gets it.
        buffer_uploads: bool,
        /// Whether routes allow WebSocket connections by default.
        websocket: bool,
        /// Whether routes write their requests to the access log by default.
        access_log: bool,
        /// Default custom error bodies, by status, class or error code. They also apply to requests
        /// that match no route. `errors = {}` in a route restores shoal's built-in bodies.
        errors: ErrorsChoice,
        /// Default changes to request headers: `set`, `add` and `remove`.
        request: DefaultHeadersTable = {},
        /// Default changes to response headers, links and cookies.
        response: DefaultResponseTable = {},
        /// Keys of `[defaults]` that routes in other documents or files [cannot
        /// override](rules.md#locked-defaults).
        locked: SpannedList<LockedKey> = [],
        /// Maximum total `size` of the disk queues in each document other than the one with
        /// `[defaults]`.
        queue_size_max: BoundedSize<MIB, { 1 << 50 }>,
        /// Maximum total `length` of the Redis queues in each document other than the one with
        /// `[defaults]`.
        queue_length_max: BoundedInt<1, 1_000_000_000_000>,
    }
}

impl DefaultsTable {
    /// The `max_body` of a route if neither the route nor `[defaults]` sets one.
    pub(crate) const MAX_BODY: ByteSize = ByteSize(MIB);

    pub(crate) fn locks(&self, key: &str) -> bool {
        self.locked.iter().any(|lock| lock.0 == key)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LockedKey(pub(crate) &'static str);

#[rustfmt::skip]
const LOCKABLE: &[&str] = &[
    "limit", "deny", "process", "listen", "allow", "max_body", "auth", "scopes", "roles", "claims",
    "cors", "cost", "importance", "cache", "websocket", "encoded_slash", "semicolon",
    "double_escape", "access_log", "transparent", "path_case", "double_slash",
];

impl ConfigValue for LockedKey {
    fn schema() -> ValueSchema {
        ValueSchema::Keywords(LOCKABLE)
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let key = LOCKABLE.iter().find(|key| **key == text);
        if key.is_none() {
            let help = if text == "require" {
                "remove `require` from `locked`; it always applies".into()
            } else {
                format!("keys that can be locked: {}", LOCKABLE.join(", "))
            };

            r.problems
                .error(codes::LOCKED, node.at, format!("`{text}` cannot be locked"))
                .help(help);
        }

        key.copied().map(Self)
    }
}

section! {
    /// Changes to headers.
    DefaultHeadersTable {
        /// Request headers that routes set by default, replacing existing values.
        set: SpannedMap<HeaderText>,
        /// Request headers that routes add by default, keeping existing values.
        add: SpannedMap<HeaderText>,
        /// Request headers that routes remove by default.
        remove: SpannedList<SharedStr>,
        /// Whether a route's own `request.set`, `add` and `remove` extend these defaults instead of
        /// replacing them, unless the route sets `inherit` itself. Default: `true`.
        inherit: bool,
    }
}

section! {
    /// Changes to responses.
    DefaultResponseTable {
        /// Response headers that routes set by default, replacing existing values.
        set: SpannedMap<HeaderText>,
        /// Response headers that routes add by default, keeping existing values.
        add: SpannedMap<HeaderText>,
        /// Response headers that routes remove by default.
        remove: SpannedList<SharedStr>,
        /// Whether a route's own `response.set`, `add` and `remove` extend these defaults instead
        /// of replacing them, unless the route sets `inherit` itself. Default: `true`.
        inherit: bool,
        /// Whether changes to response headers also apply, by default, to shoal's own errors and
        /// CORS preflight responses. This includes requests that match no route.
        always: bool,
        /// Default header changes that apply only to responses with a status below 400.
        on_success: Box<SuccessTable>,
        /// Whether routes by default rewrite the endpoint's paths and address in response headers
        /// such as `Location` to those that callers use.
        links: LinkRule,
        /// Attributes that routes by default add to the cookies that endpoints set.
        cookies: CookiesChoice,
    }
}
