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
            "The head of the request is ambiguous or contains something that no endpoint should \
             get, such as several Host fields, both a length and an encoding, or a body longer \
             than announced. Nothing was forwarded, and an HTTP/1.1 connection was closed \
             afterwards. The detail of the response names the problem; the caller has to send a \
             correct request.",
        MalformedTarget = "E4001":
            "The path can be read in more than one way: it has an encoded slash, a semicolon, a \
             double escape, or it leaves its root. The detail of the response says which. \
             `encoded_slash = \"keep\"`, `semicolon = \"keep\"` and `double_escape = \"keep\"` of \
             a route allow the first three. `transparent = true` allows all, unless another \
             reading of the path would match another route or rule; `shoal requests ID` then shows \
             that reading. In a `request.path` with a value of the caller, each capture before \
             that value has to be exactly one segment, and no capture may lead upwards.",
        InvalidGrpcRequest = "E4002":
            "The service uses gRPC, and the method does not accept what was sent: the JSON is \
             malformed, or a field or parameter is unknown or has a value of the wrong type. The \
             detail of the response says which and where. `unknown_fields = \"ignore\"` in `grpc` \
             of the service ignores unknown ones.",
        SchemaViolation = "E4003":
            "The request does not match the JSON Schema in `validate` of its route, or its \
             operation in the OpenAPI document. `errors` in the response lists where. \
             `shoal explain METHOD URL --body FILE` tries a request, and `mode = \"shadow\"` lets \
             such requests pass.",
        UnreadableBody = "E4004":
            "The route checks or changes the body, and cannot read it: it is not JSON, has a \
             duplicate name in an object, is nested too deeply, cannot be decompressed, \
             or lacks what `unwrap` or the template needs. The detail of the response says which.",
        AmbiguousOperation = "E4005":
            "The route has `operations_by` or `mcp`, and the endpoint could find a different \
             operation in the body than shoal does: the body is not a JSON object, is a batch, has \
             a name twice or in different letter case, or differs from `Mcp-Name`. \
             The detail of the response says which.",
        UnknownTool = "E4006":
            "The route has `mcp`, and its `operations` list neither this tool nor `\"*\"`. \
             Add one of them.",
        InvalidKeyRequest = "E4007":
            "The body of a request for a new key on a route with `account` is not a form or a JSON \
             object with at most a `name`.",
        MissingTemplateValue = "E4008":
            "`respond.template` of the route writes a claim, header or parameter that is missing \
             or does not fit. Give it `| default(…)`.",
        MissingCredentials = "E4010":
            "The route needs authentication, and the request has no credentials. \
             `WWW-Authenticate` says which ones are accepted and where they belong; \
             `shoal keys create` creates an API key.",
        InvalidCredentials = "E4011":
            "The credentials are wrong. An API key is mistyped, truncated, or from another \
             cluster: `shoal keys verify` checks it. A token is not signed by the issuer, is for \
             another audience, or is from `/auth` and was revoked: \
             `shoal explain METHOD URL --bearer FILE` shows which check fails.",
        ExpiredOrRevokedCredentials = "E4012":
            "The credential was valid once: it has expired, or it is an API key that is disabled \
             or revoked. The detail says which. `shoal keys show ID` says when and by whom; a \
             caller with an expired token has to get a new one from its issuer. A stream that a \
             logout has ended is logged with this code, too.",
        RefusedByAuthorizer = "E4013":
            "The authorization service of an `external` provider refused the caller. \
             The response comes from that service, and its logs give the reason.",
        InvalidSignature = "E4014":
            "The signature of a webhook is malformed or wrong; the detail says which. If it is \
             wrong, the provider's `secret` is not the one that the sender has for this address, \
             or something in front of shoal has changed the body, even if only its white space.",
        SignatureOutOfTolerance = "E4015":
            "The signed timestamp of a webhook differs from the node's clock by more than the \
             provider's `tolerance`. The request was replayed, or a clock is wrong. \
             The detail says by how much.",
        InvalidLoginRequest = "E4016":
            "A login endpoint was called with invalid input: a forged `state`, a return URL on \
             another host, or a logout token that is not valid. Or the browser does not keep the \
             cookies. `shoal requests ID` has the reason.",
        LoginDenied = "E4017":
            "The issuer has refused the user, or the user has cancelled the login. \
             `shoal requests ID` shows the issuer's response.",
        AddressDenied = "E4030":
            "The route has `allow` or `deny`, which exclude the caller's address. `deny` takes \
             precedence. If the node is behind a load balancer, add the balancer to \
             `[node] trusted_proxies`; otherwise all callers seem to have its address. \
             `shoal explain --client-ip` shows how an address is treated.",
        UpgradeNotAllowed = "E4031":
            "The request asks for a WebSocket or another upgrade, but the route has \
             `websocket = false`, changes bodies, or has a limit on the tokens of a model.",
        KeyAddressDenied = "E4032":
            "The API key may be used only from certain networks, and the caller is in none of \
             them. `shoal keys show ID` lists them.",
        KeyMethodDenied = "E4033":
            "The API key may be used only with certain methods, and the request's method is not \
             one of them. `shoal keys show ID` lists them.",
        MissingScope = "E4034":
            "The route requires `scopes` that the API key or the token does not have. \
             `shoal explain` shows what the route requires, and `shoal keys show ID` what a key \
             has. Scopes of tokens are in `scope` or `scp`; `scopes_claim` of the provider names \
             another claim.",
        MissingRole = "E4035":
            "The route requires `roles` that the token does not have. Roles are in the claim \
             `roles`; `roles_claim` of the provider names another one. Other credentials have no \
             roles.",
        MissingClaim = "E4036":
            "The route requires `claims` that the token does not have, or has with other values. \
             Other credentials have no claims.",
        TooManyGroups = "E4037":
            "The route requires groups, but Entra ID left them out of the token because the caller \
             is in more than 200. In the application's token configuration, send only the groups \
             that are assigned to the application, or use application roles.",
        ConditionNotMet = "E4038":
            "A condition in `require` of the route, its operation or `[defaults]` is false for the \
             request, or could not be evaluated, for example because it reads a header that is \
             missing or sent twice. The caller is not told which. `shoal requests ID` and \
             `shoal explain` name it.",
        RefusedByProcessor = "E4039":
            "A processor of the route, such as a firewall, has refused the request or answered it \
             itself. The caller gets the processor's status and body. `processors` in the access \
             log says which; the processor's own log has the request's id and the reason.",
        NoRoute = "E4040":
            "No route matches the request. `shoal explain METHOD URL` shows the routes that almost \
             match and why they do not: often the host, the method or the listener differs.",
        UnknownVersion = "E4041":
            "The route has `api`, and the request names a version that this API does not have, \
             or names no version and the API has no `default`. The response lists the versions.",
        UnknownGrpcPath = "E4042":
            "The service uses gRPC, and none of its methods has this path. `shoal routes` lists \
             their paths. The route's path rewrite is applied first.",
        UnknownOpenApiPath = "E4043":
            "The route has an OpenAPI document, and no operation of it has this path. \
             `shoal routes` lists their paths. `base_path` in `openapi` says where they begin; \
             a route with `openapi = \"none\"` serves paths that the document lacks.",
        UnknownStatusUrl = "E4044":
            "No node knows this status URL of a request with `Prefer: respond-async`. It belongs \
             to another caller, it is not the URL from the 202 response, or the node that accepted \
             the request no longer keeps its status.",
        FileNotFound = "E4045":
            "The directory in `files` of the route has no such file; `shoal explain` shows which \
             file is looked up. shoal never serves names that begin with a dot, links that lead \
             out of the directory, files that the node may not read, or the node's own state, \
             configuration and keys.",
        UnknownOperation = "E4046":
            "The route has `operations_by`, and its `operations` list neither the value of that \
             field nor `\"*\"`. A request without the field, or without a body, also needs \
             `\"*\"`. `shoal routes` lists the operations.",
        UnknownMcpSession = "E4047":
            "The route has `mcp`, and `Mcp-Session-Id` does not belong to a session at one of its \
             endpoints: the endpoint is gone, or the session was not started through this cluster. \
             The client has to start a new session.",
        NotInAccount = "E4048":
            "A route with `account` has no such path or method, or the key is not one of the \
             caller's own.",
        TraceNotAllowed = "E4050":
            "TRACE is never forwarded, because it would show callers what proxies have added to \
             their requests.",
        GrpcMethodNotAllowed = "E4051":
            "The service uses gRPC, and the gRPC method at this path requires a different HTTP \
             method. `Allow` lists the accepted methods.",
        OpenApiMethodNotAllowed = "E4052":
            "The OpenAPI document of the route has this path only with other methods. \
             `Allow` lists those.",
        FileMethodNotAllowed = "E4053":
            "The route has only `files`, which supports GET and HEAD. If the route also has a \
             `service`, that service receives the other methods.",
        BodyTooSlow = "E4080":
            "The body paused for longer than the listener's `bounds.body_idle`, or arrived slower \
             than `bounds.body_rate_min` after the first ten seconds. These limits protect against \
             callers that are slow on purpose; for slow networks, lower the rate.",
        HeadTooSlow = "E4081":
            "The head of the request took longer than the listener's `bounds.head_timeout`. This \
             timeout protects against callers that hold connections by being slow on purpose; \
             a caller on a bad network can try again.",
        CallerStalled = "E4082":
            "The caller read no data for the listener's `bounds.write_stall`, so the response was \
             cut off. Players and downloads that pause need a longer value, which is the default \
             of a route with `transparent = true`.",
        NoFurtherKey = "E4090":
            "An account gets no further key: it has as many as `account.keys` allows, \
             has got 20 within a day, or the key to rotate is not valid or was replaced already.",
        VersionRetired = "E4100":
            "This API version has been retired: its `sunset` has passed, and it has \
             `after_sunset = \"gone\"`.",
        FileChanged = "E4120":
            "The file is not the one that `If-Match` or `If-Unmodified-Since` of the request \
             names. The caller has to fetch it again.",
        BodyTooLarge = "E4130":
            "The body is longer than the route's `max_body`, which is 1MiB by default. \
             `max_body = \"unlimited\"` removes the limit. For a service with `grpc`, one message \
             may also be longer than its `message_max`. The detail of the response says which.",
        UriTooLong = "E4140":
            "The target of the request is longer than the listener's `bounds.uri_size`. \
             Send large parameters in the body instead.",
        UnsupportedCallType = "E4150":
            "A Connect protocol call has a `Content-Type` that its method does not accept, or is \
             compressed in a way that shoal does not know. Streaming methods accept \
             `application/connect+json` and `application/connect+proto`, others `application/json` \
             and `application/proto`. JSON needs definitions in `grpc` of the service.",
        UnsupportedBodyType = "E4151":
            "The route checks or changes the body, which has a type, charset or coding that it \
             cannot read, or that its operation in the OpenAPI document does not list. \
             The detail of the response says what is accepted.",
        BodyNotPlainJson = "E4152":
            "The route has `operations_by` or `mcp`, and reads only `application/json` in UTF-8 \
             that is not compressed. Give uploads and forms a route of their own.",
        RangeNotSatisfiable = "E4160":
            "The `Range` of the request begins beyond the end of the cached response or the file. \
             `Content-Range` has its length.",
        MisdirectedRequest = "E4210":
            "The connection was opened for one host, but the request is for another one that the \
             certificate of the connection does not cover. Correct clients open another \
             connection. If both names belong together, use a certificate that has both.",
        IdempotencyKeyReused = "E4220":
            "The route stores requests in a queue, and has already stored a different request with \
             this `Idempotency-Key` or `id`. This one was not stored. A key may be sent again only \
             with the same method, path, query and body.",
        LimitExceeded = "E4290":
            "A limit of the route is used up. The response names the limit, and `Retry-After` says \
             when to try again. `shoal explain` shows which key the caller is counted under; \
             `mode = \"shadow\"` counts without refusing.",
        MissingLimitKey = "E4291":
            "A limit of the route counts by a part of the request that is missing, such as a \
             header, and has `missing = \"refuse\"`. Make the caller send it, or set the limit to \
             `missing = \"share\"` or `\"skip\"`. With `\"skip\"`, this error means that the \
             request has so many values that it could count as more than eight callers.",
        LoginThrottled = "E4292":
            "Five different wrong passwords were sent for this name from this address, so no \
             password is checked for a while, not even the correct one. The lockout lasts 10 \
             seconds at first and grows to 15 minutes with further wrong passwords; it is reset \
             after an hour without one. If it affects callers that only share a proxy, add the \
             proxy to `trusted_proxies`. After twenty wrong passwords from many addresses, the \
             addresses from which the name has not signed in recently take turns of five minutes.",
        ConcurrencyExceeded = "E4293":
            "The caller has as many requests in flight as a limit with `concurrent` allows, or as \
             this node's share of it. Downloads, streams and WebSockets count until they end. The \
             response names the limit; `shoal limits status LIMIT VALUE` shows how many slots are \
             in use. The request was not counted against the route's other limits.",
        Banned = "E4294":
            "The caller's address or client is banned, by a rule `[ban.NAME]` or by an operator. \
             `Retry-After` says for how long. `shoal bans --search ADDRESS` shows why, \
             and `shoal bans lift` ends it. Requests during a ban do not prolong it.",
        OriginNotAllowed = "E4300":
            "The route has `mcp`, no `auth` and no host in its `match`, so any web page could \
             reach it by DNS rebinding. Name the host in `match`, or list the page's origin in \
             `cors.origins`.",
        TokenNotExchanged = "E4301":
            "The service exchanges the caller's token. The caller has none of a provider in \
             `credentials.from`, or the issuer refuses the exchange. `shoal upstreams` shows the \
             issuer's last error.",
        NoAccount = "E4302":
            "The caller's token names no subject, or an operator has disabled or revoked the \
             client of its account.",
        UnusableCallerValue = "E4303":
            "`request.path` or `operations_by` of the route names a value of the caller that is \
             missing, empty, an object, a list of several, or unfit for a path. It is unfit if it \
             is `.` or `..`, is longer than 1,024 bytes, has a control character, `/`, `\\`, `;` \
             or an escape, or leads to another operation or gRPC method. See docs/by-caller.md.",
        CallerNotListed = "E4304":
            "The route's `operations` list neither the caller's claim, client or plan nor `\"*\"`. \
             Letter case counts.",
        HeadTooLarge = "E4310":
            "The head of the request has more fields than the listener's `bounds.head_count`, \
             or more bytes than `bounds.head_size`. The usual cause is cookies that keep growing.",
        CallerGone = "E4990":
            "The caller closed the connection before it had the whole response, or before it had \
             sent its whole body. If this happens often, callers have shorter timeouts than the \
             service needs.",
    }

    Server {
        TemplateFailed = "E5001":
            "The template in `request.body` or `respond` of the route produced invalid JSON or an \
             object with a duplicate name, or that of `respond` took too many steps. Nothing was \
             forwarded. Look for an extra or missing comma in its loops and conditions.",
        InvalidRouteRule = "E5002":
            "The rule of an HTTPRoute or GRPCRoute that matches this request cannot be served: it \
             names a backend or a ConfigMap that is missing, wrong or not permitted, or has a \
             filter that shoal does not support. `kubectl describe` shows the reason in the \
             route's conditions.",
        ConnectNotSupported = "E5010":
            "CONNECT is not supported, because a gateway opens no tunnels to arbitrary addresses.",
        EndpointUnreachable = "E5020":
            "No endpoint of the service accepted a connection within `deadlines.connect`, retries \
             included. `shoal upstreams` shows the endpoints and their errors; the access log \
             names the endpoint that was tried last.",
        InvalidResponse = "E5021":
            "An endpoint accepted the connection, but its response was not valid HTTP, or it \
             closed the connection before it responded. Check that the endpoint supports the \
             service's `protocol`, and that its keep-alive timeout is longer than `pool.idle`.",
        ResponseAborted = "E5022":
            "The endpoint aborted its response after the head had been forwarded. \
             The caller has seen a connection that ended early.",
        ResponseNotTranscoded = "E5023":
            "The service uses gRPC, and its response cannot be converted to JSON. Most often the \
             definitions that `grpc` of the service names differ from those of the endpoint, \
             or the response is larger than `message_max`. The detail of the response says which.",
        ResponseNotTransformed = "E5024":
            "The route changes responses, and could not change this one: it is not JSON, is \
             malformed, partial or larger than `response.max_body`, or lacks what `unwrap` or the \
             template needs. The endpoint has handled the request, and this does not count as a \
             failure of the endpoint. `body_problem` in the access log and `shoal requests` say \
             which.",
        ResponseNotProcessed = "E5025":
            "A processor that has to inspect the response failed, or the response is larger than \
             `response.max_body`. The endpoint has handled the request, and this does not count as \
             a failure of the endpoint. `processor_error` in the access log and `shoal requests` \
             say which.",
        ResponseHeadTooLarge = "E5026":
            "The head of the endpoint's response is larger than shoal accepts: 256 KiB, or 1,000 \
             headers. These limits are fixed, and browsers refuse such a head too. The endpoint \
             has handled the request, and this does not count as a failure of the endpoint.",
        ConnectionsBusy = "E5030":
            "All connections that `pool.max_connections` allows to the endpoint were busy, and \
             none became free within `deadlines.connect`. The service is too slow for its load, \
             or the pool is too small.",
        ServiceFull = "E5031":
            "The service has as many requests in flight as `breaker.max_requests` allows, or each \
             of its endpoints as many as `breaker.max_requests_per_endpoint` allows. \
             The service has become slow, or the limit is too small for its load.",
        TooManyWaiting = "E5032":
            "All connections that `pool.max_connections` allows were busy, and \
             `breaker.max_waiting` requests were already waiting for one.",
        BreakersOpen = "E5033":
            "The circuit breakers of all usable endpoints are open, because too large a share of \
             their requests failed (`breaker.error_ratio`). `shoal upstreams` shows the errors and \
             when the endpoints are tried again.",
        NoEndpoint = "E5034":
            "The service's name (`discovery.name`) has no SRV records with addresses: none were \
             found yet, or they have been missing for longer than `discovery.stale`. \
             `shoal upstreams` shows the state of the name and the last error.",
        CredentialsUnverifiable = "E5035":
            "The credentials cannot be checked at the moment. A new node may still wait for the \
             cluster's clients and API keys, which `shoal status` says. For an API key: this node \
             has been cut off from another region, or from half of its own, for longer than \
             `stale_ok` of `[auth.NAME]`, so the key may have been revoked there; `shoal members` \
             shows the missing members, and `stale_ok = \"forever\"` accepts keys in this case. \
             For a token: the issuer's keys have never been fetched, or not within the last day; \
             `shoal auth status` shows why. For a password: too many are being checked.",
        NoServiceToken = "E5036":
            "The service has `credentials` that require fetching a token, and no token is \
             available: the token endpoint was not reached or refused the request. \
             `shoal upstreams` and the log show the reason. Requests are served again as soon as \
             there is a token.",
        AuthorizerUnavailable = "E5037":
            "The authorization service of an `external` provider did not respond within the \
             provider's `timeout`, or responded with an error of its own. The node's log has the \
             reason. For an `introspection` provider, `shoal auth status` has it.",
        GrpcMethodsUnknown = "E5038":
            "The service's gRPC methods are discovered by server reflection (`reflection = true`), \
             which has not succeeded yet. The log gives the reason, and `shoal actors` shows the \
             last error of `methods`. Once it succeeds, the methods are saved in `state_dir` for \
             the next start.",
        ServiceOverloaded = "E5039":
            "The service was overloaded, so this request was refused immediately so that others \
             are served in time. Less important requests are refused first, and within one level \
             of importance, the same callers are refused for a minute. No limit or quota was used. \
             The caller should wait for `Retry-After`; `shoal upstreams` shows the load, \
             and `importance` of a route changes the order.",
        FirstByteTimeout = "E5040":
            "The endpoint did not begin its response within `deadlines.first_byte`, \
             or stopped reading the request's body for that long.",
        TotalTimeout = "E5041":
            "The request took longer than `deadlines.total`. If the response had begun, \
             it was cut off.",
        IdleTimeout = "E5042":
            "The endpoint paused within its response for longer than `deadlines.idle`. For streams \
             with long pauses, set a longer value, or let the endpoint send something regularly.",
        NotCached = "E5043":
            "The request says `Cache-Control: only-if-cached`, and this node has no response that \
             it may use.",
        LoopDetected = "E5080":
            "The request came back to the route that had forwarded it: an endpoint of the service \
             is this gateway, or forwards to it. Set the service to the address of the actual \
             endpoint. The node recognises such loops by `CDN-Loop`, which it adds to all \
             forwarded requests.",
        NodeOverloaded = "E5300":
            "The node was near its memory limit or its worker threads were overloaded, and it \
             refused requests of this importance to protect itself. The request reached no \
             endpoint and used up no limit. `shoal events --kind node` has the cause; add nodes, \
             or raise `[node] memory` or the limit of the container.",
        NoConfiguration = "E5301":
            "The node takes its configuration from the cluster and has none that it can serve: \
             nothing was applied yet, or a document needs what the node lacks. `shoal members` \
             says which.",
        NoMemoryForBody = "E5302":
            "The node holds 256 MiB of bodies that routes check or change, and this one does not \
             fit in addition. If the access log names an endpoint, that endpoint has handled the \
             request. Lower `max_body` and `response.max_body`, limit concurrent requests, \
             or add nodes.",
        QueueFull = "E5303":
            "The route's queue has reached its `size` on this node or its `length`, or the broker \
             says that it is full, so the request was not stored. `shoal queues` says why messages \
             wait. Dead letters count, too: replay or discard them.",
        QueueUnavailable = "E5304":
            "The node cannot open or write the files of the route's queue, its broker is down or \
             busy, or too many requests are waiting to be stored. The request was not stored. \
             `shoal queues` has the last error, such as a full disk or a wrong password.",
        QueueUnconfirmed = "E5305":
            "The disk or the broker has not confirmed the request within the queue's `wait`, or \
             has failed meanwhile. It may be delivered anyway, so a caller that sends it again may \
             cause a second delivery.",
        QueueStatusUnavailable = "E5306":
            "The node that accepted the request behind this status URL is down, or 256 status \
             requests are already waiting for other nodes. `shoal members` shows which node is \
             down, and `shoal force-leave` removes a node that will not come back.",
        FileUnreadable = "E5307":
            "The file could not be read: the disk has failed or has not responded within 30 s, \
             or the node has no file descriptors left.",
        RouteClosed = "E5308":
            "The node cannot serve the current version of a document that the route belongs to or \
             needs, for example because a secret is missing. It has no earlier version, or only \
             one that would protect the request differently. `shoal members` names the document \
             and what is wrong.",
        ProcessorFailed = "E5309":
            "A processor of the route could not be reached, has not responded within its \
             `timeout`, or has asked for a change that it may not make. The request was not sent \
             to any endpoint. `shoal requests ID` says which.",
        InvalidIngress = "E5310":
            "The Ingress that matches this request cannot be served: it restricts access in a way \
             that shoal does not know, or names a Service, a Secret or a ConfigMap that is missing \
             or wrong. `kubectl describe ingress` shows the reason as an Event.",
        LoginUnavailable = "E5311":
            "A login cannot be started or completed: the issuer is down or refuses the \
             application, its tokens are not accepted, or the session is too large for cookies. \
             `shoal requests ID` has the reason.",
        LogoutNotRecorded = "E5312":
            "A logout could not be recorded, so a copy of the session's cookie would still be \
             accepted. `shoal requests ID` has the reason, such as a full disk. \
             `shoal auth logout USER` at another node ends the user's sessions.",
        CutByShutdown = "E5313":
            "The node or its listener shut down while the response was in progress, so it was cut \
             off. `drain.bound` of `[node]` is how long responses may continue; a request that \
             arrives during that time has at least five seconds.",
        NoSpaceForUpload = "E5314":
            "The route has `buffer_uploads`, and the node could not store the body: other uploads \
             have used up `upload_space` of `[node]`, or the disk of `upload_dir` is full or does \
             not respond. The endpoint has got nothing. `shoal requests ID` has the reason.",
        AccountNotStored = "E5315":
            "A change of an account was not stored: the node has not received all records yet, its \
             disk fails, too many changes wait, or half of the room for records is used. \
             `shoal status` shows the state of the records.",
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
