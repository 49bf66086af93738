//! The codes of the errors that a request may end with, and the explanations that `shoal error`
//! prints.
//!
//! The data plane's `request/rejection.rs` chooses the code and the status of a response. Only the
//! text of a code, such as `E4290`, is stored or sent, and a released text does not change.

use serde::{Serialize, Serializer};
use strum::{Display, EnumString, IntoStaticStr, VariantArray};

/// Defines [`ErrorCode`] from a table, so that no code lacks its class or its explanation.
macro_rules! error_codes {
    ($($class:ident { $($name:ident = $text:literal: $explanation:literal,)* })*) => {
        /// Why shoal has refused a request or could not complete it. Codes are ordered like their
        /// texts.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Display, EnumString, IntoStaticStr, VariantArray)]
        pub enum ErrorCode {
            $($(
                #[strum(serialize = $text)]
                $name,
            )*)*
        }

        impl ErrorCode {
            pub fn class(self) -> ErrorClass {
                match self {
                    $($(Self::$name)|* => ErrorClass::$class,)*
                }
            }

            /// Returns a paragraph whose first sentence says what has happened. The others say what
            /// to do.
            pub fn explanation(self) -> &'static str {
                match self {
                    $($(Self::$name => $explanation,)*)*
                }
            }
        }
    };
}

/// Which side has caused an error, as in the classes of HTTP statuses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// E4xxx: the caller.
    Caller,
    /// E5xxx: shoal, or something that it depends on.
    Server,
}

impl ErrorCode {
    /// Returns all codes in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().copied()
    }

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

error_codes! {
    Caller {
        MalformedRequest = "E4000":
            "The request headers are ambiguous or unsafe to forward, for example multiple Host \
             headers, both Content-Length and Transfer-Encoding, or a body longer than declared. \
             Nothing was forwarded, and on HTTP/1.1 the connection was closed. The response detail \
             describes the problem; the caller must fix the request.",
        MalformedTarget = "E4001":
            "The request path is ambiguous: it contains an encoded slash, a semicolon or double \
             encoding, or it escapes the root. The response detail shows which. To allow the first \
             three, set `encoded_slash = \"keep\"`, `semicolon = \"keep\"` or `double_escape = \
             \"keep\"` on the route. `transparent = true` allows all three, unless another \
             interpretation of the path would match a different route or rule. A path is also \
             refused if a stricter route has it in another letter case, or with a final slash \
             added or removed. `shoal requests ID` shows that interpretation or route. \
             If `request.path` contains a placeholder for the \
             caller's identity, such as `{claim.sub}`, each capture before that placeholder must \
             be exactly one segment, and no capture may traverse to a parent path.",
        InvalidGrpcRequest = "E4002":
            "The request is not valid for the gRPC method: the JSON is malformed, or a field or \
             parameter is unknown or has the wrong type. The response detail shows the error and \
             its location. To ignore unknown fields and parameters, set \
             `unknown_fields = \"ignore\"` in the service's `grpc` settings.",
        SchemaViolation = "E4003":
            "The request failed validation against the route's JSON Schema (`validate`) or OpenAPI \
             operation. The `errors` field in the response lists the violations. Test a request \
             with `shoal explain METHOD URL --body FILE`, or set `mode = \"shadow\"` to let \
             invalid requests through.",
        UnreadableBody = "E4004":
            "The route validates or transforms the request body but could not parse it. The body \
             is not JSON, has a duplicate key, is nested too deeply, cannot be decompressed, or is \
             missing a value that `unwrap` or the template requires. The response detail shows the \
             cause.",
        AmbiguousOperation = "E4005":
            "The route uses `operations_by` or `mcp`, and the request body is ambiguous, so the \
             endpoint could run a different operation than the one shoal detected. The body is not \
             a JSON object, is a batch, has a key that is duplicated or in a different case, or \
             does not match `Mcp-Name`. The response detail shows the cause.",
        UnknownTool = "E4006":
            "The requested MCP tool is not listed in the route's `operations`. Add the tool, or \
             add `\"*\"` to allow all tools.",
        InvalidKeyRequest = "E4007":
            "A request to create an API key on an `account` route has an invalid body. Send a form \
             or a JSON object whose only field is an optional `name`.",
        MissingTemplateValue = "E4008":
            "The route's `respond.template` uses a claim, header or parameter that is missing or \
             invalid. Add a fallback with `| default(…)`.",
        UnusableRequestValue = "E4009":
            "The route's `request.path` or one of its lookups needs a query parameter, header, \
             cookie or part of the path that is missing, empty or sent more than once, or that is \
             not a valid path segment, for example because it contains `/` or is `..`.",
        MissingCredentials = "E4010":
            "The route requires authentication, but the request has no credentials. The \
             `WWW-Authenticate` header shows which credentials are accepted and where to send \
             them. To create an API key, run `shoal keys create`.",
        InvalidCredentials = "E4011":
            "The credentials are invalid. An API key may be mistyped, truncated or from another \
             cluster; check it with `shoal keys verify`. A token may have an invalid signature or \
             the wrong audience, or may have been issued by `/auth` and then revoked; run \
             `shoal explain METHOD URL --bearer FILE` to see which check fails.",
        ExpiredOrRevokedCredentials = "E4012":
            "The credential has expired, or the API key was disabled or revoked. The response \
             detail shows the cause; run `shoal keys show ID` to see who disabled or revoked a key \
             and when. A caller with an expired token must request a new one from the issuer. \
             Streams closed by a logout are also logged with this code.",
        RefusedByAuthorizer = "E4013":
            "The authorization service of an `external` provider denied the request. The response \
             comes from that service; check its logs for the reason.",
        InvalidSignature = "E4014":
            "The webhook signature is malformed or does not match; the response detail shows \
             which. A mismatch means that the provider's `secret` differs from the one the sender \
             uses for this URL, or that a proxy in front of shoal modified the body (even a \
             whitespace change breaks the signature).",
        SignatureOutOfTolerance = "E4015":
            "The webhook's signed timestamp differs from the node's clock by more than the \
             provider's `tolerance`. Either the request was replayed or a clock is wrong. The \
             response detail shows the difference.",
        InvalidLoginRequest = "E4016":
            "A login endpoint received an invalid request: a forged `state`, a return URL on \
             another host, or an invalid logout token. This also happens when the browser blocks \
             cookies. Run `shoal requests ID` to see the reason.",
        LoginDenied = "E4017":
            "The issuer denied the login, or the user cancelled it. Run `shoal requests ID` to see \
             the issuer's response.",
        AddressDenied = "E4030":
            "The caller's IP address is blocked by the route's `allow` or `deny` list; `deny` \
             takes precedence. If the node is behind a load balancer, add the load balancer to \
             `[node] trusted_proxies`, or all requests will appear to come from its address. Test \
             an address with `shoal explain --client-ip`.",
        UpgradeNotAllowed = "E4031":
            "The request asked for a WebSocket or another protocol upgrade, which the route does \
             not allow. The route sets `websocket = false`, transforms bodies, or enforces a limit \
             that counts LLM tokens.",
        KeyAddressDenied = "E4032":
            "The API key is restricted to specific networks, and the caller's address is outside \
             them. Run `shoal keys show ID` to list the allowed networks.",
        KeyMethodDenied = "E4033":
            "The API key is restricted to specific HTTP methods, and the request used a different \
             one. Run `shoal keys show ID` to list the allowed methods.",
        MissingScope = "E4034":
            "The API key or token is missing `scopes` that the route requires. `shoal explain` \
             shows the required scopes, and `shoal keys show ID` shows a key's scopes. Token \
             scopes are read from the `scope` or `scp` claim; set the provider's `scopes_claim` to \
             use a different claim.",
        MissingRole = "E4035":
            "The token is missing `roles` that the route requires. Roles are read from the `roles` \
             claim; set the provider's `roles_claim` to use a different claim. Only tokens carry \
             roles.",
        MissingClaim = "E4036":
            "The token is missing `claims` that the route requires, or their values do not match. \
             Only tokens carry claims.",
        TooManyGroups = "E4037":
            "The route requires groups, but Entra ID omitted them from the token because the \
             caller belongs to more than 200 groups. In the application's token configuration, \
             emit only the groups assigned to the application, or use application roles.",
        ConditionNotMet = "E4038":
            "A `require` condition on the route, its operation or `[defaults]` evaluated to false \
             or failed, for example because it reads a missing or repeated header. The response \
             does not reveal the condition; use `shoal requests ID` or `shoal explain` to find it.",
        RefusedByProcessor = "E4039":
            "One of the route's processors, such as a firewall, rejected the request or responded \
             to it directly. The caller receives the processor's status and body. The `processors` \
             field in the access log identifies the processor; look up the request ID in that \
             processor's log for the reason.",
        NoRoute = "E4040":
            "No route matches the request. Run `shoal explain METHOD URL` to see the closest \
             routes and why they do not match; usually the host, method or listener differs.",
        UnknownVersion = "E4041":
            "The request specifies a version that the route's `api` does not define, or specifies \
             none and the API has no `default`. The response lists the available versions.",
        UnknownGrpcPath = "E4042":
            "No gRPC method of the service matches the request path. Run `shoal routes` to list \
             the method paths. The route's path rewrite is applied before matching.",
        UnknownOpenApiPath = "E4043":
            "No operation in the route's OpenAPI document matches the request path. Run \
             `shoal routes` to list the operation paths, and check their prefix, which is set by \
             `base_path` in `openapi`. To serve paths that are not in the document, use a route \
             with `openapi = \"none\"`.",
        UnknownStatusUrl = "E4044":
            "The status URL of a `Prefer: respond-async` request was not found on any node. Either \
             the URL belongs to another caller or differs from the one in the 202 response, or the \
             node that accepted the request no longer stores its status.",
        FileNotFound = "E4045":
            "The file was not found in the route's `files` directory. Run `shoal explain` to see \
             which file is looked up. shoal never serves dotfiles, symlinks that point outside the \
             directory, files that the node has no permission to read, or the node's own state, \
             configuration and keys.",
        UnknownOperation = "E4046":
            "The body field named in the route's `operations_by` has a value that is not listed in \
             `operations`, and there is no `\"*\"` entry. Requests without that field or without a \
             body also require a `\"*\"` entry. Run `shoal routes` to list the operations.",
        UnknownMcpSession = "E4047":
            "The `Mcp-Session-Id` header does not match a session on any endpoint of this `mcp` \
             route. Either the endpoint is gone or the session was not started through this \
             cluster. The client must start a new session.",
        NotInAccount = "E4048":
            "The `account` route does not support this path or method, or the API key does not \
             belong to the caller.",
        TraceNotAllowed = "E4050":
            "TRACE requests are never forwarded, because the response would reveal what proxies \
             added to the request.",
        GrpcMethodNotAllowed = "E4051":
            "The gRPC method at this path requires a different HTTP method. The `Allow` header \
             lists the accepted methods.",
        OpenApiMethodNotAllowed = "E4052":
            "The route's OpenAPI document does not define this method for the path. The `Allow` \
             header lists the accepted methods.",
        FileMethodNotAllowed = "E4053":
            "The route only serves `files`, which supports GET and HEAD. To forward other methods, \
             add a `service` to the route.",
        BodyTooSlow = "E4080":
            "The request body stalled for longer than the listener's `bounds.body_idle`, or \
             arrived more slowly than `bounds.body_rate_min` after the first ten seconds. These \
             limits protect against slow-client attacks; lower the minimum rate for callers on \
             slow networks.",
        HeadTooSlow = "E4081":
            "The request headers did not arrive within the listener's `bounds.head_timeout`. This \
             timeout protects against slow-client attacks that hold connections open; a caller on \
             a poor network can retry.",
        CallerStalled = "E4082":
            "The response was aborted because the caller stopped reading for longer than the \
             listener's `bounds.write_stall`. Increase the timeout for callers that pause, such as \
             media players. Routes with `transparent = true` use a longer timeout by default.",
        NoFurtherKey = "E4090":
            "The account cannot create another API key. Either it has reached the `account.keys` \
             limit or the limit of 20 new keys per day, or the key to rotate is invalid or was \
             already replaced.",
        VersionRetired = "E4100":
            "This API version is retired: its `sunset` date has passed, and \
             `after_sunset = \"gone\"` is set.",
        FileChanged = "E4120":
            "The file does not satisfy the request's `If-Match` or `If-Unmodified-Since` \
             precondition. The caller must fetch the file again.",
        BodyTooLarge = "E4130":
            "The request body is larger than the route's `max_body` (1MiB by default). Set \
             `max_body = \"unlimited\"` to remove the limit. On a `grpc` service, this error also \
             occurs when a single message exceeds `message_max`. The response detail shows which \
             limit was exceeded.",
        UriTooLong = "E4140":
            "The request URI is longer than the listener's `bounds.uri_size`. Send large \
             parameters in the body instead.",
        UnsupportedCallType = "E4150":
            "A Connect protocol call uses a `Content-Type` that the method does not accept, or an \
             unsupported compression. Streaming methods accept `application/connect+json` and \
             `application/connect+proto`; unary methods accept `application/json` and \
             `application/proto`. JSON requires protobuf definitions in the service's `grpc` \
             settings.",
        UnsupportedBodyType = "E4151":
            "The route validates or transforms the request body, but the body's content type, \
             charset or encoding is unsupported or not listed for the OpenAPI operation. The \
             response detail shows what is accepted.",
        BodyNotPlainJson = "E4152":
            "Routes with `operations_by` or `mcp` only accept uncompressed `application/json` \
             bodies in UTF-8. Use a separate route for uploads and forms.",
        RangeNotSatisfiable = "E4160":
            "The requested `Range` starts beyond the end of the cached response or file. The \
             `Content-Range` header shows the actual length.",
        MisdirectedRequest = "E4210":
            "The request is for a host that the connection's certificate does not cover, because \
             the connection was opened for a different host. Compliant clients retry on a new \
             connection. If the hosts should share connections, use a certificate that covers \
             both.",
        IdempotencyKeyReused = "E4220":
            "The route's queue already stored a different request with the same `Idempotency-Key` \
             or `id`, so this request was not stored. A key may only be reused with the same \
             method, path, query and body.",
        LimitExceeded = "E4290":
            "The request exceeded one of the route's limits. The response identifies the limit, \
             and `Retry-After` shows when to retry. Run `shoal explain` to see which key the \
             caller is counted under, or set `mode = \"shadow\"` to count requests without \
             rejecting them.",
        MissingLimitKey = "E4291":
            "The request is missing a value, such as a header, that one of the route's limits uses \
             as its key, and the limit sets `missing = \"refuse\"`. Have the caller send the \
             value, or set `missing = \"share\"` or `\"skip\"` on the limit. With `\"skip\"`, this \
             error still occurs if headers or cookies used in the key are repeated and produce \
             more than eight combinations of values.",
        LoginThrottled = "E4292":
            "This username is temporarily locked out for this address after five different wrong \
             passwords; even the correct password is rejected. The lockout starts at 10 seconds, \
             grows to 15 minutes with further failures, and resets after an hour without failures. \
             If it affects unrelated callers behind the same proxy, add the proxy to \
             `trusted_proxies`. After twenty wrong passwords for the username from many addresses, \
             only one address may try every five minutes; addresses from which the user signed in \
             within 30 days are exempt.",
        ConcurrencyExceeded = "E4293":
            "The caller has reached a `concurrent` limit on in-flight requests, or this node's \
             share of that limit. Downloads, streams and WebSockets count until they finish. The \
             response identifies the limit; run `shoal limits status LIMIT VALUE` to see how many \
             slots are in use. The request was not counted against the route's other limits.",
        Banned = "E4294":
            "The caller's address or client was banned by a `[ban.NAME]` rule or by an operator. \
             `Retry-After` shows the remaining time. Run `shoal bans --search ADDRESS` to see why, \
             and `shoal bans lift` to lift the ban. Requests during a ban do not extend it.",
        OriginNotAllowed = "E4300":
            "The request's origin was rejected to prevent DNS rebinding: the `mcp` route has no \
             `auth` and no host in `match`, so any web page could reach it. Add the host to \
             `match`, or add the page's origin to `cors.origins`.",
        TokenNotExchanged = "E4301":
            "The token exchange for the service failed: the caller has no token from a provider in \
             `credentials.from`, or the issuer rejected the exchange. Run `shoal upstreams` to see \
             the issuer's last error.",
        NoAccount = "E4302":
            "The `account` route, where callers manage their own API keys, is not available to \
             this caller. Either the caller's token has no subject (`sub`), or an operator \
             disabled or revoked the client that the account belongs to.",
        UnusableCallerValue = "E4303":
            "The route's `request.path` or `operations_by` uses a value from the caller's \
             identity, such as a token claim, and that value is missing, empty, an object, a list \
             with several entries, or unsafe in a path. A value is unsafe if it is `.` or `..`, is \
             longer than 1,024 bytes, contains a control character, `/`, `\\`, `;` or a \
             percent-encoded byte, or would select a different operation or gRPC method. See \
             docs/by-caller.md.",
        CallerNotListed = "E4304":
            "The route selects operations by claim, client or plan (`operations_by`), but the \
             caller's value is not listed in `operations`, and there is no `\"*\"` entry. Matching \
             is case-sensitive.",
        RefusedByLookup = "E4305":
            "The service of one of the route's lookups responded with a status that the lookup \
             lists in `pass_statuses`, and the caller receives the same status. The `lookups` \
             field of the access log names the lookup.",
        HeadTooLarge = "E4310":
            "The request has more headers than the listener's `bounds.head_count`, or its headers \
             are larger than `bounds.head_size`. The usual cause is cookies that keep growing.",
        CallerGone = "E4990":
            "The caller closed the connection before receiving the full response or before sending \
             the full request body. If this happens often, the callers' timeouts are shorter than \
             the service's response time.",
    }

    Server {
        TemplateFailed = "E5001":
            "The route's `request.body` or `respond` template produced invalid JSON or a duplicate \
             key, or the `respond` template exceeded its step limit. Nothing was forwarded. Check \
             the template's loops and conditions for an extra or missing comma.",
        InvalidRouteRule = "E5002":
            "The HTTPRoute or GRPCRoute rule that matches this request cannot be served. It \
             references a backend or ConfigMap that is missing, invalid or not permitted, or uses \
             an unsupported filter. Run `kubectl describe` to see the reason in the route's \
             conditions.",
        ConnectNotSupported = "E5010":
            "CONNECT is not supported, because the gateway does not open tunnels to arbitrary \
             addresses.",
        EndpointUnreachable = "E5020":
            "No endpoint of the service accepted a connection within `deadlines.connect`, \
             including retries. Run `shoal upstreams` to see the endpoints and their errors; the \
             access log shows the last endpoint tried.",
        InvalidResponse = "E5021":
            "An endpoint accepted the connection, but sent an invalid HTTP response or closed the \
             connection before responding. Check that the endpoint supports the service's \
             `protocol`, and that its keep-alive timeout is longer than `pool.idle`.",
        ResponseAborted = "E5022":
            "The endpoint aborted its response after the headers were forwarded. The caller saw \
             the connection close prematurely.",
        ResponseNotTranscoded = "E5023":
            "The gRPC response could not be transcoded to JSON. Usually the protobuf definitions \
             in the service's `grpc` settings differ from the endpoint's, or the response is \
             larger than `message_max`. The response detail shows the cause.",
        ResponseNotTransformed = "E5024":
            "The route could not transform the response body. The body is not JSON, is malformed, \
             partial or larger than `response.max_body`, or is missing a value that `unwrap` or \
             the template requires. The endpoint did process the request, and this does not count \
             as an endpoint failure. See `body_problem` in the access log or `shoal requests` for \
             the cause.",
        ResponseNotProcessed = "E5025":
            "A processor that must inspect the response failed, or the response is larger than \
             `response.max_body`. The endpoint did process the request, and this does not count as \
             an endpoint failure. See `processor_error` in the access log or `shoal requests` for \
             the cause.",
        ResponseHeadTooLarge = "E5026":
            "The endpoint's response headers exceed the limit of 256 KiB or 1,000 headers. These \
             limits are not configurable, and browsers also reject such responses. The endpoint \
             did process the request, and this does not count as an endpoint failure.",
        ConnectionsBusy = "E5030":
            "All connections to the endpoint (`pool.max_connections`) were busy, and none became \
             available within `deadlines.connect`. Either the service is too slow for its load or \
             the pool is too small.",
        ServiceFull = "E5031":
            "The service reached its `breaker.max_requests` limit on in-flight requests, or every \
             endpoint reached `breaker.max_requests_per_endpoint`. Either the service has slowed \
             down or the limit is too low for its load.",
        TooManyWaiting = "E5032":
            "All connections (`pool.max_connections`) were busy, and the queue of requests waiting \
             for a connection (`breaker.max_waiting`) was full.",
        BreakersOpen = "E5033":
            "The circuit breakers of all usable endpoints are open, because their error rate \
             exceeded `breaker.error_ratio`. Run `shoal upstreams` to see the errors and when each \
             endpoint will be retried.",
        NoEndpoint = "E5034":
            "The service has no endpoints, because its DNS name (`discovery.name`) has no SRV \
             records that resolve to an address. Either no lookup has found any yet, or the \
             records have been missing for longer than `discovery.stale`. Run `shoal upstreams` to \
             see the lookup state and the last error.",
        CredentialsUnverifiable = "E5035":
            "The credentials cannot be verified right now. A new node may still be syncing clients \
             and API keys from the cluster; check `shoal status`. Otherwise, the cause depends on \
             the type of credential. For API keys, this node has been unable to reach another \
             region, or half of the nodes in its own region, for longer than `stale_ok` in \
             `[auth.NAME]`, so it may have missed a revocation. Run `shoal members` to see the \
             unreachable members, or set `stale_ok = \"forever\"` to accept keys anyway. For \
             tokens, the issuer's keys were never fetched or are more than a day old; run `shoal \
             auth status` to see why. For passwords, too many password checks are in progress; the \
             caller should retry.",
        NoServiceToken = "E5036":
            "The service's `credentials` require an access token, but none is available, because \
             the token endpoint was unreachable or rejected the request. See `shoal upstreams` or \
             the log for the reason. Requests resume as soon as a token is obtained.",
        AuthorizerUnavailable = "E5037":
            "The authorization service of an `external` provider did not respond within the \
             provider's `timeout`, or returned an error. See the node's log for the reason. For an \
             `introspection` provider, run `shoal auth status`.",
        GrpcMethodsUnknown = "E5038":
            "The service's gRPC methods are not known yet, because server reflection \
             (`reflection = true`) has not succeeded. For the reason, check the log, or run \
             `shoal actors` and see the last error of the `methods` actor. Once reflection \
             succeeds, the methods are cached in `state_dir` across restarts.",
        ServiceOverloaded = "E5039":
            "The service was overloaded, so the request was rejected immediately to keep other \
             requests fast. Less important requests are shed first. Within an importance level, \
             shoal rejects a fixed subset of callers for a minute at a time, so that the other \
             callers can finish their work. The request did not count against any limit or quota. \
             The caller should retry after `Retry-After`. Run `shoal upstreams` to see the load, \
             and set a route's `importance` to change the shedding order.",
        FirstByteTimeout = "E5040":
            "The endpoint did not start responding within `deadlines.first_byte`, or stopped \
             reading the request body for that long.",
        TotalTimeout = "E5041":
            "The request took longer than `deadlines.total`. If the response had already started, \
             it was aborted.",
        IdleTimeout = "E5042":
            "The endpoint's response stalled for longer than `deadlines.idle`. For streams with \
             long pauses, increase the timeout or have the endpoint send regular keep-alive data.",
        NotCached = "E5043":
            "The request has `Cache-Control: only-if-cached`, but this node has no usable cached \
             response.",
        LoopDetected = "E5080":
            "A forwarding loop was detected: the request returned to the route that forwarded it. \
             One of the service's endpoints is this gateway or forwards to it. Point the service \
             at the actual backend address. Loops are detected with the `CDN-Loop` header, which \
             the node adds to all forwarded requests.",
        NodeOverloaded = "E5300":
            "The node was near its memory limit or its worker threads were overloaded, so it shed \
             requests of this importance level. The request was not forwarded and did not count \
             against any limit. Run `shoal events --kind node` to see the cause, then add nodes, \
             or raise `[node] memory` or the container's limit.",
        NoConfiguration = "E5301":
            "The node loads its configuration from the cluster but has none that it can serve. \
             Either nothing has been applied with `shoal apply` yet, or the applied configuration \
             requires something that is missing on this node, such as a secret. Run `shoal \
             members` to see the cause.",
        NoMemoryForBody = "E5302":
            "The body does not fit in the free space of the node's buffer for validating and \
             transforming bodies, which has 256 MiB or, under a low memory limit, less. If the \
             access log shows an endpoint, the request was already processed by that endpoint. \
             Lower `max_body` and `response.max_body`, limit concurrent requests, raise `[node] \
             memory`, or add nodes.",
        QueueFull = "E5303":
            "The request was not stored, because the route's queue reached its `length` or its \
             `size` on this node, or the broker reported that it is full. Run `shoal queues` to \
             see why messages are backing up. Dead letters count toward the limits; replay or \
             discard them.",
        QueueUnavailable = "E5304":
            "The request was not stored, because the node cannot open or write the queue's files, \
             the broker is down or busy, or too many requests are waiting to be stored. Run \
             `shoal queues` to see the last error, such as a full disk or a wrong password.",
        QueueUnconfirmed = "E5305":
            "The disk or broker did not confirm the write within the queue's `wait`, or failed \
             during the write. The request may still be delivered, so retrying it can cause a \
             duplicate delivery.",
        QueueStatusUnavailable = "E5306":
            "The status of the queued request is unavailable, because the node that accepted it is \
             down, or 256 status lookups are already waiting for a reply from other nodes. Run \
             `shoal members` to see which node is down, and `shoal force-leave` to remove a node \
             that is permanently gone.",
        FileUnreadable = "E5307":
            "The file could not be read: the disk failed or did not respond within 30s, or the \
             node ran out of file descriptors.",
        RouteClosed = "E5308":
            "The route belongs to or depends on a configuration document (applied with \
             `shoal apply`) that the node cannot load, for example because a secret is missing. \
             The node cannot fall back to an earlier version, because it has none or that version \
             applies different access controls to the request. Run `shoal members` to see the \
             document and the error.",
        ProcessorFailed = "E5309":
            "One of the route's processors was unreachable, did not respond within its `timeout`, \
             or requested a change that it is not allowed to make. The request was not forwarded. \
             Run `shoal requests ID` to see the cause.",
        InvalidIngress = "E5310":
            "The Ingress that matches this request cannot be served. It uses an unsupported access \
             restriction, or references a Service, Secret or ConfigMap that is missing or invalid. \
             Run `kubectl describe ingress` to see the reason in its events.",
        LoginUnavailable = "E5311":
            "The login could not be started or completed: the issuer is down or rejected shoal's \
             client credentials, the issuer's tokens failed validation, or the session is too \
             large to fit in cookies. Run `shoal requests ID` to see the reason.",
        LogoutNotRecorded = "E5312":
            "The logout could not be recorded, so the session was not revoked and any copy of its \
             cookie is still valid. Run `shoal requests ID` to see the reason, such as a full \
             disk. To revoke the user's sessions, run `shoal auth logout USER` on another node.",
        CutByShutdown = "E5313":
            "The response was aborted because the node or its listener shut down. `drain.bound` in \
             `[node]` sets the grace period for in-flight responses; requests that arrive while \
             draining have at least five seconds to finish.",
        NoSpaceForUpload = "E5314":
            "The node could not buffer the request body for a route with `buffer_uploads`. Other \
             uploads have used up `upload_space` in `[node]`, or the disk for `upload_dir` is full \
             or unresponsive. Nothing was sent to the endpoint. Run `shoal requests ID` to see the \
             reason.",
        AccountNotStored = "E5315":
            "An `account` route could not read or save the caller's API keys. Run `shoal status` \
             to see whether the node is still syncing clients and keys from the cluster, or its \
             disk is failing. Accounts also cannot create keys once the cluster's storage for \
             clients and keys is half full; see the metric `shoal_records_fill_ratio`. If none of \
             these applies, too many account requests were waiting, and the caller should retry.",
        LookupFailed = "E5316":
            "One of the route's lookups failed: its service was unreachable, did not respond \
             within `timeout`, responded with a status other than 2xx, or sent a body that is too \
             large or is not valid JSON or XML. It also fails if it lacks a value of another \
             lookup. The request was not forwarded. Run `shoal requests ID` to see the cause.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_code_is_unique_in_order_and_names_its_class() {
        assert!(
            ErrorCode::all()
                .map(ErrorCode::as_str)
                .is_sorted_by(|earlier, later| earlier < later)
        );

        for code in ErrorCode::all() {
            let prefix = match code.class() {
                ErrorClass::Caller => "E4",
                ErrorClass::Server => "E5",
            };

            let digits = code.as_str().strip_prefix(prefix).unwrap_or_default();
            assert!(
                digits.len() == 3 && digits.bytes().all(|byte| byte.is_ascii_digit()),
                "{code:?} is {code}"
            );
        }
    }

    #[test]
    fn a_code_is_printed_serialized_and_parsed_as_its_text() {
        assert_eq!(ErrorCode::LimitExceeded.to_string(), "E4290");
        assert_eq!(serde_json::json!(ErrorCode::LimitExceeded), "E4290");
        assert_eq!("E4290".parse(), Ok(ErrorCode::LimitExceeded));

        for unknown in ["E4999", "e4290", "4290", "LimitExceeded", ""] {
            assert!(unknown.parse::<ErrorCode>().is_err(), "{unknown}");
        }
    }
}
