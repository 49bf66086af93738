//! The table `[[route]]`: which requests it matches, and how they are handled.

use super::{
    KIB,
    auth::{AccountTable, AuthChoice, ClaimChoice},
    bodies::{CostChoice, JsonTable, OpenApiChoice, OperationTable, TemplateTable, XmlTable},
    cache::CacheChoice,
    choice::{CookiesChoice, CorsChoice, ErrorsChoice, FilesChoice, LinkRule},
    endpoint::ServerName,
    expression::{ConditionText, HeaderText, ParameterText},
    fallback::FallbackChoice,
    mirror::MirrorChoice,
    overload::ImportanceChoice,
    quantity::{BoundedInt, BoundedSize, DurationOrNone, DurationOrZero, SizeOrUnlimited},
    queue::EnqueueChoice,
    reader::SharedStr,
    section::section,
    text::{
        FullMatchRegex, HeaderValueText, MatchText, PathPrefix, PathTemplateText, RedirectScheme,
        RedirectStatus, RedirectTarget, RespondStatus, ValueChoice,
    },
    value::{
        ConfigName, DoubleSlashRule, KeepOrReject, OneOrMany, PathCase, RedirectQueryRule,
        SpannedList, SpannedMap,
    },
};
use config::{BodyValidation, KeyPart, LimitHeaderFormat, Requirements, WHOLE_BODY_MAX};
use ipnet::IpNet;
use std::time::Duration;

section! {
    /// A route: which requests it matches, and how they are handled.
    RouteTable {
        /// Name of the route in metrics, logs and the admin API. Default: derived from `match`.
        id: ConfigName,
        /// Requests that the route matches: `"[METHOD[,METHOD] ][HOST]/PATH"`. `GET` also matches
        /// `HEAD`, unless another route names `HEAD`. Use a list of up to 256 entries for several
        /// hosts and paths.
        r#match: MatchText = required,
        /// Headers that a request must have to match the route: `{ name = "exact" }`,
        /// `{ name = { regex = "…" } }` or `{ name = { present = true } }`.
        headers: SpannedMap<ValueChoice> = {},
        /// Query parameters that a request must have to match the route, with the same syntax as
        /// `headers`.
        query: SpannedMap<ValueChoice> = {},
        /// Regular expression that the whole path must match, in addition to `match`. Named groups,
        /// as in `(?<name>.*)`, become captures.
        path_regex: FullMatchRegex,
        /// Whether paths are matched case-sensitively. `ignore` matches the letters A to Z in
        /// either case; the endpoint still gets the caller's spelling. A path gets 400 if a
        /// stricter route to the same endpoint has it in another letter case, or with a final
        /// slash added or removed. `keep` matches like `exact` and forwards such a path: use it
        /// only for an endpoint that tells those spellings apart.
        path_case: PathCase = "exact",
        /// Priority that decides between equally specific routes; the higher number wins.
        priority: BoundedInt<-1_000_000, 1_000_000>,
        /// Names of the listeners that serve the route. If empty, all listeners serve it. The route
        /// or `[defaults]` must set it if the listeners differ in their client certificates.
        listen: SpannedList<SharedStr> = [],
        /// Name of the service to which requests are forwarded. A route has one of `service`,
        /// `split`, `api`, `enqueue`, `files`, `redirect` and `respond`.
        service: SharedStr,
        /// Splits traffic between several services by weight.
        split: SpannedList<SplitTable>,
        /// Name of an `[api.NAME]`. The API version of a request then selects the service.
        api: SharedStr,
        /// Name of a `[queue.NAME]`, or a table of settings. Requests are stored in that queue and
        /// get 202. If the route also has a `service`, only requests with `Prefer: respond-async`
        /// are queued.
        enqueue: EnqueueChoice,
        /// Key that keeps each caller on the same service of a `split`, such as `client_ip`.
        /// Default: each request is assigned at random.
        sticky: KeyPart,
        /// Services for [failover](fallback.md): a name or a table, or a list of up to four. They
        /// are tried in order when the previous service is unreachable or returns 429 or 5xx. A
        /// `POST` that may have been carried out is sent again only after a status in `statuses`.
        fallback: OneOrMany<FallbackChoice> = [],
        /// Services that receive [copies of the requests](releasing.md#traffic-mirroring-shadowing)
        /// (traffic mirroring or shadowing): a name or a table, or a list of them.
        mirror: OneOrMany<MirrorChoice> = [],
        /// Responds with a redirect instead of forwarding the request.
        redirect: RedirectTable,
        /// Returns a fixed response instead of forwarding the request.
        respond: RespondTable,
        /// Lets callers [manage their own API keys](clients.md#let-callers-manage-their-keys)
        /// instead of forwarding the request.
        account: AccountTable,
        /// Directory from which static files are served for GET and HEAD, or a table of settings.
        /// If the route also has `service`, `split` or `api`, requests that match no file are
        /// forwarded there.
        files: FilesChoice,
        /// Custom error bodies, by status (`404`), class (`5xx`) or error code (`E4290`). The
        /// status and headers are unchanged. Does not apply to gRPC calls.
        errors: ErrorsChoice,
        /// Limits that apply to the route: names of `[limit.NAME]`, a pattern `TEXT*` for the
        /// limits in this file whose names begin with `TEXT`, or inline limits written
        /// `"RATE[ burst N] per KEY[,KEY]"`. All of them must allow the request.
        limit: OneOrMany<SharedStr> as Limit = [],
        /// Cost that a request counts against each limit and in usage: a number, or a table that
        /// says where the response reports the cost.
        cost: CostChoice = 1,
        /// Formats of the response headers that tell callers their rate limits. `ratelimit`:
        /// `RateLimit` and `RateLimit-Policy`. `x-ratelimit`: `X-RateLimit-Limit`, `-Remaining` and
        /// `-Reset` in seconds from now, as Envoy sends them. `x-ratelimit-epoch`: the same with
        /// `-Reset` as Unix time, as GitHub sends it. `kong`: `RateLimit-Limit`, `-Remaining` and
        /// `-Reset`, and `X-RateLimit-Limit-Minute` and the like. `[]`: only `Retry-After`.
        limit_headers: SpannedList<LimitHeaderFormat> = ["ratelimit"],
        /// Priority of the route's requests when a service or the node is overloaded: `background`
        /// is refused first, then `low`, `normal` and `critical`. A table sets it by plan. Callers
        /// can lower it with the `X-Importance` header.
        importance: ImportanceChoice = "normal",
        /// Authentication providers of the route: names of `[auth.NAME]` or prefix patterns
        /// `TEXT*`, one of which must accept the caller; `{ all = […] }`; `{ optional = … }`; or
        /// `"none"`. Default: the only defined provider. If there are several, the route or
        /// `[defaults]` must set `auth`.
        auth: AuthChoice,
        /// Scopes that the caller's credential must have. A list requires all of them, and
        /// `{ any = ["read", "write"] }` at least one.
        scopes: Requirements = [],
        /// Roles that the caller's token must have. A list requires all of them, and
        /// `{ any = […] }` at least one. Each role is compared as a whole, including spaces.
        roles: Requirements = [],
        /// Claims that the caller's token must have, as in `{ department = { is = "sales" } }`. Use
        /// dots for nested claims. Without `is`, values have the same syntax as `scopes`, and a
        /// string claim also matches each of its words, so `"sales"` matches `"after sales"`.
        claims: SpannedMap<ClaimChoice> = {},
        /// [Conditions](rules.md) that a request must meet, as in `"claim.tenant == path.tenant"`,
        /// in addition to those in `[defaults]`. Other requests get 403.
        require: OneOrMany<ConditionText> = [],
        /// Names of the `[processor.NAME]` that [inspect the request](processors.md), in this
        /// order, after it has passed authentication and limits.
        process: OneOrMany<SharedStr> = [],
        /// Names of the `[lookup.NAME]` whose JSON the route's conditions, placeholders and
        /// templates [can read](lookups.md). They run after authentication and limits.
        lookup: OneOrMany<SharedStr> = [],
        /// CORS settings: which web pages on other sites may call the route. shoal responds to
        /// preflight requests itself, without checking API keys or limits. If absent or `"none"`,
        /// preflight requests go to the endpoint; a route that requires an API key then rejects
        /// them, so such pages cannot call it.
        cors: CorsChoice,
        /// IP allowlist: networks that may call the route. If empty, all networks may.
        allow: SpannedList<IpNet> = [],
        /// IP denylist: networks that may not call the route. Takes precedence over `allow`.
        deny: SpannedList<IpNet> = [],
        /// Whether the route's `deny`, `scopes`, `roles`, `claims`, `process` and header changes
        /// [add to those of `[defaults]`](#defaults-for-routes). If `false`, each of these keys that the route
        /// sets replaces its default.
        inherit: bool = true,
        /// Changes to the request. Headers and parameters are removed first, then set, then added.
        request: RequestTable = {},
        /// Changes to the response. Headers are removed first, then set, then added. shoal's own
        /// error responses are not changed unless `always` is set.
        response: ResponseTable = {},
        /// JSON Schema file that request bodies must match.
        validate: BodyValidation,
        /// OpenAPI document against which requests are validated; only the operations that it
        /// defines are allowed. Overrides the service's `openapi`, and `"none"` turns validation
        /// off.
        openapi: OpenApiChoice,
        /// What names the operation: [a field of a JSON body](models.md#choose-by-model), as in
        /// `"body:model"`, or [the caller](by-caller.md#send-each-tenant-to-its-service), by
        /// `"claim:NAME"`, `"client"` or `"plan"`.
        operations_by: SharedStr,
        /// Whether the service is an [MCP server](mcp.md). Its tools are then the route's
        /// operations, and each session stays on one endpoint.
        mcp: bool = false,
        /// Settings for individual operations. With an OpenAPI document, the key is an
        /// `operationId` or has the form `"POST /orders"`. Otherwise it is a value of
        /// `operations_by` or the name of an MCP tool, and `"*"` matches all others.
        operations: SpannedMap<OperationTable> = {},
        /// Whether text responses are compressed with zstd, Brotli or gzip, according to the
        /// caller's `Accept-Encoding`. This is unsafe if a response contains both a secret and text
        /// from the request: see [compression](websites.md#response-compression-gzip-brotli-zstd).
        compress: bool = false,
        /// Whether responses to GET requests are cached, as far as their `Cache-Control` allows. A
        /// table turns caching on and configures it.
        cache: CacheChoice = false,
        /// Cache tags to purge on all nodes when a write (any method except GET, HEAD and OPTIONS)
        /// may have been executed. Tags may contain the same placeholders as `request.set`. The
        /// path of the write is always purged.
        purge: OneOrMany<SharedStr> = [],
        /// Whether POST requests on this route only read, as a search does, and so purge nothing
        /// from the cache and fail over as a GET does.
        read_only_post: bool = false,
        /// Whether the route [passes on what an application and its clients send](applications.md):
        /// bodies of any size, long URLs and pauses, header names with underscores, any `Upgrade`,
        /// and path, query and host byte for byte. This changes only the defaults of other keys.
        transparent: bool = false,
        /// Maximum size of a request body. Larger requests get 413. Unless it is set explicitly, it
        /// does not apply to client-streaming methods defined in the service's `grpc`; each of
        /// their messages is limited by `message_max` instead.
        max_body: SizeOrUnlimited = "1MiB",
        /// Timeouts that override those of the service: `total`, `connect`, `first_byte` and
        /// `idle`. All but `connect` can be `"none"`.
        deadlines: DeadlinesOverride,
        /// Retry settings that override those of the service: `max`, `statuses`, `backoff_min` and
        /// `backoff_max`.
        retry: RetryOverride,
        /// Whether a path with `%2F` or `%5C` is forwarded, or rejected with 400.
        encoded_slash: KeepOrReject = "reject",
        /// Whether a path with `;` is forwarded, or rejected with 400.
        semicolon: KeepOrReject = "reject",
        /// Whether `//` in a path is merged into `/`. Routes are always matched against the merged
        /// path; `keep` forwards `//` only if both forms match this route.
        double_slash: DoubleSlashRule = "merge",
        /// Whether a path with double-encoded characters, such as `%252F`, is forwarded, or
        /// rejected with 400.
        double_escape: KeepOrReject = "reject",
        /// Whether a `transparent` route forwards a path that an endpoint may resolve to above its
        /// root, such as `/..%2Fa`, or rejects it with 400.
        above_root: KeepOrReject = "reject",
        /// Whether a request's body is [received in full](timeouts.md#buffer-uploads) before the
        /// endpoint gets it, with its length. gRPC calls and upgrades are never buffered.
        buffer_uploads: bool = false,
        /// Whether WebSocket connections are allowed. On a `transparent` route, this also covers
        /// other protocol upgrades.
        websocket: bool = true,
        /// Whether the route's requests are written to the access log. Metrics, usage and
        /// `shoal requests` include them either way.
        access_log: bool = true,
    }
}

section! {
    /// One service of a split.
    SplitTable {
        /// Name of a service that receives part of the route's traffic.
        service: SharedStr = required,
        /// Share of the route's requests that this service receives, relative to the other weights
        /// in the split.
        weight: BoundedInt<0, 1_000_000> = 1,
    }
}

section! {
    /// Where a redirect leads.
    RedirectTable {
        /// Target URL of the redirect, such as `https://host/path/{name}`, instead of `scheme`,
        /// `host`, `port` and `path`. If it has no path, the request's path is kept.
        to: RedirectTarget,
        /// Scheme of the redirect target.
        scheme: RedirectScheme,
        /// Host of the redirect target.
        host: ServerName,
        /// Port of the redirect target.
        port: BoundedInt<1, 65_535>,
        /// Path of the redirect target. It may contain captures from the route's `match`.
        path: PathTemplateText,
        /// Status of the redirect: 301, 302, 303, 307 or 308. 307 and 308 preserve the request
        /// method.
        status: RedirectStatus = 308,
        /// Whether the request's query string is kept in the redirect target.
        query: RedirectQueryRule = "keep",
    }
}

section! {
    /// A fixed response.
    RespondTable {
        /// Status code of the fixed response.
        status: RespondStatus = 200,
        /// Body of the fixed response.
        body: SharedStr = "",
        /// Text file of up to 256 KiB with the body of the fixed response, instead of `body`. Its
        /// file extension determines the default `content_type`.
        file: super::choice::PageFile,
        /// File with a Jinja template that [writes the body for each
        /// caller](by-caller.md#answer-from-a-template), instead of `body`.
        template: super::bodies::TemplateFile,
        /// `Content-Type` header of the response. With `template`, the default is JSON, unless the
        /// name ends in `.html`, `.txt` or `.xml`, with or without `.j2`.
        content_type: HeaderValueText = "text/plain; charset=utf-8",
    }
}

section! {
    /// Changes to a request.
    RequestTable {
        /// Request headers to set, replacing existing values. Values may contain captures from the
        /// match and other [placeholders](headers.md#placeholders), such as `{client}`; if a
        /// placeholder has no value for a request, the header is removed. Values from `{ env }` or
        /// `{ file }` are used unchanged. `{ expr = "…" }`
        /// [computes](rules.md#compute-header-and-query-values) a value.
        set: SpannedMap<HeaderText> = {},
        /// Request headers to add, keeping existing values.
        add: SpannedMap<HeaderText> = {},
        /// Request headers to remove. A trailing `*` matches any characters, as in `x-internal-*`.
        remove: SpannedList<SharedStr> = [],
        /// Allowlist of request headers. If set, all other headers from the caller are removed,
        /// except [those that the request needs](headers.md#allow-only-some-headers). A trailing
        /// `*` in a name matches any characters.
        keep: SpannedList<SharedStr>,
        /// Method to send to the endpoint instead of the caller's. Retries and the cache use the
        /// new method. `HEAD` is never changed.
        method: SharedStr,
        /// Whether `set`, `add` and `remove` extend the request changes in `[defaults]`. If
        /// `false`, each replaces the default with the same name.
        inherit: bool = true,
        /// Rewrites the request path. The new path may contain captures from the route's `match`,
        /// [values of the caller](by-caller.md) such as `{claim.sub}`, `{query.NAME}`, and values
        /// of lookups.
        path: PathTemplateText,
        /// Prefix of whole segments to remove from the request path, such as `/api`.
        strip_prefix: PathPrefix,
        /// Changes to the request's query parameters.
        query: QueryTable = {},
        /// [Converts an XML request body to JSON](xml.md), before `json` and `body`. `{}` turns it
        /// on.
        xml: Box<XmlTable>,
        /// Changes to a JSON request body. Requests with other bodies are refused.
        json: Box<JsonTable>,
        /// A template that generates a new request body. It is applied after `json`.
        body: Box<TemplateTable>,
    }
}

section! {
    /// Changes to a query.
    QueryTable {
        /// Query parameters to set. Values may contain the same placeholders and expressions as
        /// header values.
        set: SpannedMap<ParameterText> = {},
        /// Query parameters to remove. A trailing `*` in a name matches any characters, as in
        /// `utm_*`.
        remove: SpannedList<SharedStr> = [],
        /// Allowlist of query parameters. If set, all other parameters are removed. A trailing `*`
        /// in a name matches any characters.
        keep: SpannedList<SharedStr>,
    }
}

section! {
    /// Changes to a response.
    ResponseTable {
        /// Response headers to set, replacing existing values. Values may contain the same
        /// placeholders as in `request.set`.
        set: SpannedMap<HeaderText> = {},
        /// Response headers to add, keeping existing values.
        add: SpannedMap<HeaderText> = {},
        /// Response headers to remove. A trailing `*` matches any characters, as in `x-amz-*`.
        remove: SpannedList<SharedStr> = [],
        /// Whether `set`, `add` and `remove` extend the response changes in `[defaults]`. If
        /// `false`, each replaces the default with the same name.
        inherit: bool = true,
        /// Whether `set`, `add` and `remove` also apply to shoal's own errors and CORS preflight
        /// responses. For these, only the placeholders `{request_id}`, `{client_ip}` and `{route}`
        /// have values.
        always: bool,
        /// Additional header changes that apply only to responses with a status below 400.
        on_success: Box<SuccessTable>,
        /// Whether the endpoint's paths and address in response headers are rewritten to those that
        /// callers use, as is needed after `strip_prefix`. `rewrite`: in `Location`,
        /// `Content-Location`, `Link`, `Refresh` and cookies. `redirects`: only in `Location` and
        /// `Refresh`. Default: `keep`.
        links: LinkRule,
        /// Attributes to add to the cookies that the endpoint sets.
        cookies: CookiesChoice,
        /// [Converts an XML response body to JSON](xml.md), before `json` and `body`. `{}` turns it
        /// on.
        xml: Box<XmlTable>,
        /// Changes to a JSON response body. Bodies that are not JSON are not forwarded to the
        /// caller.
        json: Box<JsonTable>,
        /// A template that generates a new response body. It is applied after `json`.
        body: Box<TemplateTable>,
        /// Maximum size of a response body that `json` and `body` transform, or that is sent to a
        /// processor. Default: 8MiB.
        max_body: BoundedSize<KIB, WHOLE_BODY_MAX>,
    }
}

section! {
    /// Changes to the headers of a response with a status below 400.
    SuccessTable {
        /// Headers to set on responses with a status below 400, replacing existing values.
        set: SpannedMap<HeaderText> = {},
        /// Headers to add to responses with a status below 400, keeping existing values.
        add: SpannedMap<HeaderText> = {},
    }
}

section! {
    /// Timeouts of a route. Keys that are absent are taken from the service.
    DeadlinesOverride {
        /// Timeout from the first byte of the request to the last byte of the response. Overrides
        /// the service's value; `"none"` turns the timeout off.
        total: DurationOrNone as LongTime,
        /// Timeout for establishing a connection to an endpoint. Overrides the service's value.
        connect: Duration,
        /// Timeout from the end of the request to the response headers. Overrides the service's
        /// value.
        first_byte: DurationOrNone,
        /// Maximum time without data in either direction during a response or in a tunnel.
        /// Overrides the service's value.
        idle: DurationOrNone,
    }
}

section! {
    /// Retries of a route. Keys that are absent are taken from the service.
    RetryOverride {
        /// Maximum number of retries per request; `0` turns retries off. Overrides the service's
        /// value.
        max: BoundedInt<0, 10>,
        /// Response statuses that are retried, for idempotent methods only. Overrides the service's
        /// value.
        statuses: SpannedList<BoundedInt<400, 599>>,
        /// Delay before the first retry; it doubles with each retry, with jitter. Overrides the
        /// service's value.
        backoff_min: DurationOrZero,
        /// Maximum delay between retries. Overrides the service's value.
        backoff_max: DurationOrZero as LongTime,
        /// Once every endpoint has been tried, try them again. Overrides the service's value.
        same_endpoint: bool,
    }
}
