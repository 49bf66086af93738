//! The codes of errors and what they mean. E4xxx and E5xxx are for requests, E6xxx for commands, and E9xxx for the admin API. Codes from
//! E1xxx to W4xxx are for configurations and are explained in `config`.

use config::explain_code;

/// Every code that a request may end with. Each is a counter that starts at 0, so that its first occurrence shows as an increase.
pub(crate) const REJECTION_CODES: [&str; 50] = [
    "E4000", "E4001", "E4002", "E4010", "E4011", "E4012", "E4013", "E4030", "E4031", "E4032", "E4033", "E4034", "E4035", "E4036", "E4037",
    "E4040", "E4041", "E4042", "E4050", "E4051", "E4080", "E4081", "E4100", "E4130", "E4140", "E4150", "E4210", "E4290", "E4291", "E4292",
    "E4310", "E4990", "E5010", "E5020", "E5021", "E5022", "E5023", "E5030", "E5031", "E5032", "E5033", "E5034", "E5035", "E5036", "E5037",
    "E5038", "E5040", "E5041", "E5042", "E5080",
];

/// The meaning of any code, also of those for configurations.
pub(crate) fn meaning(code: &str) -> Option<&'static str> {
    let ours = TABLE.iter().find(|(known, _)| *known == code).map(|(_, text)| *text);
    ours.or_else(|| explain_code(code))
}

pub(crate) const TABLE: &[(&str, &str)] = &[
    (
        "E4000",
        "The head of the request is ambiguous or contains something that no endpoint should get, such as several Host fields, both a \
         length and an encoding, or a body longer than announced. Nothing was forwarded, and an HTTP/1.1 connection was closed \
         afterwards. The detail of the response names the problem; the caller has to send a correct request.",
    ),
    (
        "E4001",
        "The path can be read in more than one way: it has an encoded slash, a semicolon, a double escape, or it leaves its root. The \
         detail of the response says which. If a route needs such paths, `encoded_slash = \"keep\"`, `semicolon = \"keep\"` and \
         `double_escape = \"keep\"` allow the first three.",
    ),
    (
        "E4002",
        "The service is called by gRPC, and the method does not take what was sent: the JSON is malformed, or a field or parameter is unknown \
         or has a value of the wrong type. The detail of the response says which and where. `unknown_fields = \"ignore\"` in `grpc` of the \
         service ignores unknown ones.",
    ),
    (
        "E4010",
        "The route needs authentication, and the request has no credentials. `WWW-Authenticate` says which ones are accepted and where they \
         belong; `shoal keys create` creates an API key. Set `auth = \"none\"` on a route that is public.",
    ),
    (
        "E4011",
        "The credentials are wrong. An API key is mistyped, truncated, or from another cluster: `shoal keys verify` checks it. A token is not \
         signed by the issuer, or is for another audience: `shoal explain METHOD URL --bearer FILE` says what does not fit.",
    ),
    (
        "E4012",
        "The API key or the token was valid once: it has expired, is disabled, or was revoked. The detail says which. `shoal keys show ID` \
         says when and by whom; a caller with an expired token has to get a new one from its issuer.",
    ),
    (
        "E4013",
        "The service of a provider of type `external` does not accept the caller. The response is the service's own; its logs say why.",
    ),
    (
        "E4030",
        "The route has `allow` or `deny`, which exclude the caller's address. `deny` takes precedence. If the node is behind a load \
         balancer, add the balancer to `[node] trusted_proxies`; otherwise all callers seem to have its address. `shoal explain \
         --client-ip` shows how an address is treated.",
    ),
    ("E4031", "The request asks for a WebSocket, but the route has `websocket = false`."),
    ("E4032", "The API key may be used only from certain networks, and the caller is in none of them. `shoal keys show ID` lists them."),
    ("E4033", "The API key may be used only with certain methods, and this is none of them. `shoal keys show ID` lists them."),
    (
        "E4034",
        "The route requires `scopes` that the API key or the token does not have. `shoal explain` shows what the route requires, and `shoal \
         keys show ID` what a key has. Scopes of tokens are in `scope` or `scp`; `scopes_claim` of the provider names another claim.",
    ),
    (
        "E4035",
        "The route requires `roles` that the token does not have. Roles are in the claim `roles`; `roles_claim` of the provider names another \
         one. Other credentials have no roles.",
    ),
    ("E4036", "The route requires `claims` that the token does not have, or has with other values. Other credentials have no claims."),
    (
        "E4037",
        "The route asks for groups, and the caller is in so many that Entra ID has left them out of the token: in more than 200. In the \
         application's token configuration, have it send only the groups that are assigned to the application, or use application roles.",
    ),
    (
        "E4040",
        "No route matches the request. `shoal explain METHOD URL` shows the routes that almost match and why they do not: often the \
         host, the method or the listener differs.",
    ),
    (
        "E4041",
        "The route has `api`, and the request names a version that this API does not have, or none where there is no `default`. The response \
         lists the versions.",
    ),
    (
        "E4042",
        "The service is called by gRPC, and none of its methods has this path. `shoal routes` lists their paths. A rewrite of the route is \
         applied before.",
    ),
    ("E4050", "TRACE is never forwarded, because it would show callers what proxies have added to their requests."),
    ("E4051", "The service is called by gRPC, and its method at this path is called with another method of HTTP. `Allow` lists those."),
    (
        "E4080",
        "The body paused for longer than the listener's `bounds.body_idle`, or arrived slower than `bounds.body_rate_min` after the \
         first ten seconds. These bounds protect against callers that are slow on purpose; for slow networks, lower the rate.",
    ),
    (
        "E4081",
        "The head of the request took longer than the listener's `bounds.head_timeout`. This bound protects against callers that hold \
         connections by being slow on purpose; a caller on a bad network can try again.",
    ),
    ("E4100", "The version of the API has ended: its `sunset` has passed, and it has `after_sunset = \"gone\"`."),
    (
        "E4130",
        "The body is longer than the route's `max_body`, which is 1MiB by default. `max_body = \"unlimited\"` removes the limit. For a service \
         with `grpc`, one message may also be longer than its `message_max`. The detail of the response says which.",
    ),
    ("E4140", "The target of the request is longer than the listener's `bounds.uri_size`. Send large parameters in the body instead."),
    (
        "E4150",
        "A call by the Connect protocol has a `Content-Type` that its method does not take, or is compressed in a way that shoal does not know. \
         Methods with a stream take `application/connect+json` and `application/connect+proto`, others `application/json` and \
         `application/proto`. JSON needs definitions in `grpc` of the service.",
    ),
    (
        "E4210",
        "The connection was opened for one host, but the request is for another one that the certificate of the connection does not \
         cover. Correct clients open another connection. If both names belong together, use a certificate that has both.",
    ),
    (
        "E4290",
        "A limit of the route is used up. The response names the limit, and `Retry-After` says when to try again. `shoal explain` shows \
         which key the caller is counted under; `mode = \"shadow\"` counts without refusing.",
    ),
    (
        "E4291",
        "A limit of the route counts by a part of the request that is missing, such as a header, and has `missing = \"refuse\"`. Either \
         the caller sends it, or the limit is set to `missing = \"share\"` or `\"skip\"`. With `\"skip\"`, this error means that the \
         request has so many values that it could count as more than eight callers.",
    ),
    (
        "E4292",
        "There were five different wrong passwords for this name from this address, so none is looked at for some time, not even the right \
         one: 10 seconds at first, up to 15 minutes after further wrong ones, until none was wrong for an hour. If callers are affected \
         that share only a proxy, add the proxy to `trusted_proxies`. After twenty wrong passwords from many addresses, those where the \
         name has not signed in lately take turns of five minutes.",
    ),
    (
        "E4310",
        "The head of the request has more fields than the listener's `bounds.head_count`, or more bytes than `bounds.head_size`. The \
         usual cause are cookies that keep growing.",
    ),
    (
        "E4990",
        "The caller closed the connection before it had the whole response, or before it had sent its whole body. If this happens \
         often, callers have shorter timeouts than the service needs.",
    ),
    ("E5010", "CONNECT is not supported, because a gateway opens no tunnels to arbitrary addresses."),
    (
        "E5020",
        "No endpoint of the service accepted a connection within `deadlines.connect`, retries included. `shoal upstreams` shows the \
         endpoints and their errors; the access log names the endpoint that was tried last.",
    ),
    (
        "E5021",
        "An endpoint accepted the connection, but its response was not valid HTTP, or it closed the connection before it responded. \
         Check that the endpoint supports the service's `protocol`, and that its keep-alive timeout is longer than `pool.idle`.",
    ),
    ("E5022", "The endpoint aborted its response after the head had been forwarded. The caller has seen a connection that ended early."),
    (
        "E5023",
        "The service is called by gRPC, and its answer cannot be written as JSON. Most often the definitions that `grpc` of the service names \
         are not those of the endpoint, or the answer is larger than `message_max`. The detail of the response says which.",
    ),
    (
        "E5030",
        "All connections that `pool.max_connections` allows to the endpoint were busy, and none became free within `deadlines.connect`. \
         The service is too slow for its load, or the pool is too small.",
    ),
    (
        "E5031",
        "The service has as many requests in flight as `breaker.max_requests` allows, or each of its endpoints as many as \
         `breaker.max_requests_per_endpoint` allows. The service has become slow, or the limit is too small for its load.",
    ),
    (
        "E5032",
        "All connections that `pool.max_connections` allows were busy, and `breaker.max_waiting` requests were already waiting for one.",
    ),
    (
        "E5033",
        "The breakers of all usable endpoints are open, because too large a share of their requests failed (`breaker.error_ratio`). \
         `shoal upstreams` shows the errors and when the endpoints are tried again.",
    ),
    (
        "E5034",
        "The service's name (`discovery.name`) has no SRV records with addresses: none were found yet, or they have been missing for \
         longer than `discovery.stale`. `shoal upstreams` shows the state of the name and the last error.",
    ),
    (
        "E5035",
        "The credentials cannot be checked at the moment. For an API key: this node has had no contact with some region for longer than \
         `stale_ok` of `[auth.NAME]`, so the key may have been revoked there; `shoal members` shows the missing members, and `stale_ok = \
         \"forever\"` accepts keys in this case. For a token: the issuer's keys have never arrived, or not for a day; `shoal auth status` \
         shows why. For a password: too many are being checked.",
    ),
    (
        "E5036",
        "The service has `credentials` for which a token is fetched, and there is none: the token endpoint was not reached or refused the \
         request. `shoal upstreams` and the log show the reason. Requests are served again as soon as there is a token.",
    ),
    (
        "E5037",
        "The service of a provider of type `external` did not answer within the provider's `timeout`, or answered with an error of its own. \
         The node's log has the reason.",
    ),
    (
        "E5038",
        "The service describes its methods of gRPC itself (`reflection = true`), and has not done so yet. The log says why, and `shoal actors` \
         shows the last error of `methods`. Once it has, the methods are kept in `state_dir` for the next start.",
    ),
    ("E5040", "The endpoint got the request but did not begin its response within `deadlines.first_byte`."),
    ("E5041", "The request took longer than `deadlines.total`. If the response had begun, it was cut off."),
    (
        "E5042",
        "The endpoint paused within its response for longer than `deadlines.idle`. For streams with long pauses, set a longer value, or \
         let the endpoint send something regularly.",
    ),
    (
        "E5080",
        "The request came back to the route that had forwarded it: an endpoint of the service is this gateway, or forwards to it. Set \
         the service to the address of the actual endpoint. The node recognises such loops by `CDN-Loop`, which it adds to all \
         forwarded requests.",
    ),
    (USAGE, "The arguments are not valid. `shoal --help` and `shoal COMMAND --help` list the commands and options."),
    (
        NO_FILE,
        "No configuration file was given, and there is no shoal.toml in this folder. Ten lines are enough for one; `shoal proxy` and \
         `shoal demo` need none.",
    ),
    (
        PROBLEMS,
        "The configuration has errors, which are listed above with their positions. A node does not start with them, and a running node \
         keeps its present configuration.",
    ),
    (
        BIND,
        "An address could not be bound. Usually another process uses it (`ss -ltnp` shows which), or the port is below 1024 and needs \
         privileges, or the address does not belong to this machine.",
    ),
    (TLS, "A certificate, a key or an authority cannot be used: the message says which file and why. No listener was started."),
    (
        UNREACHABLE,
        "The node did not reply. By default its admin listener is at 127.0.0.1:9901; use --admin or SHOAL_ADMIN for another address. \
         `shoal explain --on FILE` needs no running node.",
    ),
    (
        TOKEN,
        "The admin API needs a token. It is set in `[admin] token`; otherwise each start creates a new one and prints it, which \
         commands of the same user on the same machine find by themselves. Others pass it with --token or SHOAL_TOKEN.",
    ),
    (NOT_READY, "The node is running but not ready for requests: it is starting or shutting down."),
    (OTHER_VERSION, "The node's response could not be read. The node probably runs another version of shoal than this command."),
    (OUTPUT, "The output could not be written: the pipe is closed, or the disk is full."),
    (NO_CODE, "This version of shoal does not have this error code."),
    (SIGNALS, "The operating system did not let the process handle signals or create threads. Check the resource limits of the process."),
    (NO_SERVICE, "The node's configuration has no such service. `shoal upstreams` without a name shows all services."),
    (
        NO_CLUSTER,
        "The command needs a cluster, but the configuration has none or is incomplete. A node of a cluster needs `[cluster]` with a \
         name, `[node]` with its own name and a `state_dir`, and no `tls` if the cluster signs its certificates itself. Or the node has \
         not joined the cluster yet.",
    ),
    (
        CLUSTER_EXISTS,
        "What the command should create exists already. Nothing was overwritten. A lost root key cannot be created again, because the \
         other nodes trust only the original one.",
    ),
    (
        MEMORY,
        "The state of the node in `[node] state_dir` could not be read or written: the message says which file and why. A running node \
         goes on without it, but this command cannot.",
    ),
    (AUTHORITY, "A certificate could not be created, because its authority is missing, has expired, or cannot be read."),
    (
        KEYRING,
        "The keyring was not changed. Add a key on every node before any node uses it, and use it on every node before the old one is \
         removed; `shoal keyring list` shows the state of this node.",
    ),
    (
        NO_SIMULATOR,
        "The simulator is a separate program, shoal-sim, which has to be in the same folder as shoal. `cargo install --git ADDRESS \
         shoal shoal-simulations` installs both programs, where ADDRESS is the repository of shoal. Container images contain only \
         shoal.",
    ),
    (
        BACKUP,
        "A backup could not be created, read or restored; the message says why. Nothing was overwritten: a node can be restored only \
         while it is stopped, into a folder without a state. A backup cannot be read without its passphrase.",
    ),
    (NO_MEMBER, "The node knows no such member of the cluster. `shoal members` lists all members that it knows."),
    (
        STILL_THERE,
        "The node was told to drain and has not ended in time. Requests in flight may take as long as `[node] drain.bound`; after that, \
         their connections are cut off.",
    ),
    (
        CLUSTER,
        "A node with `[cluster]` has to authenticate to the others: with a certificate in its `state_dir`, a join token, certificates \
         from outside, or, only on loopback, --insecure-dev. The message says what is missing. `shoal cluster init` creates a cluster, \
         and `shoal cluster token` a token with which a node joins one.",
    ),
    (
        KEY_IMPORT,
        "`shoal keys import` refused a file. An error of a row names the row and column; nothing is imported until all rows are right. A \
         file that is empty or cut off, or that lacks more than a tenth of the keys that it had before, changes nothing without `--force`: \
         look first whether its export was complete. `--dry-run` shows what an import would change.",
    ),
    (
        AUTH,
        "A provider in [auth.NAME] cannot verify credentials: its key set, public key or password file cannot be read or has nothing that can \
         be used. The message says which file and why. No listener was started.",
    ),
    (
        KUBERNETES,
        "`shoal kubernetes` could not read or create a Secret, or found one that cannot be used. The message names it. What was there is \
         unchanged, and the command can be repeated.",
    ),
    (
        NO_REQUEST,
        "No node remembers a request with this id. Nodes remember those that failed, were refused or slow, and a share of all others, in as \
         much memory as `[telemetry.requests]` allows, until they end. The access log may have it.",
    ),
    (NO_API, "No node has an `[api.NAME]` of this name in its configuration. `shoal versions` lists all APIs."),
    (
        DEFINITIONS,
        "The files that `grpc` of a service names cannot be compiled, or a path in them is wrong. The message says what is wrong, and `shoal \
         check` shows the line.",
    ),
    (
        PANIC,
        "shoal has failed while it prepared a part of the configuration, which is a bug in shoal or in one of its libraries. A running node \
         serves its previous configuration. Undo the last change to that part or to its files, and report the message with that change.",
    ),
    ("E9001", "A request to the admin API has no Host, or two different ones. HTTP/1.1 requires exactly one `Host`."),
    (
        "E9002",
        "The `Host` of a request to the admin API is not a name of the node. It accepts its IP addresses, localhost, and the names of \
         its certificate, so that web pages cannot reach it with a domain that resolves to its address.",
    ),
    ("E9003", "A browser sent the request for a page of another site. The admin API accepts only its own origin."),
    ("E9004", "The request needs the admin token, as `Authorization: Bearer TOKEN`."),
    (
        "E9005",
        "The admin token is wrong, or the token of an identity provider has expired. A node without `[admin] token` creates a new one at every \
         start.",
    ),
    ("E9006", "There were ten wrong tokens within a minute. A valid token is still accepted; wait before you try another one."),
    ("E9007", "The path of a request to the admin API is not UTF-8, or has a percent sign without two hexadecimal digits."),
    ("E9008", "The admin API has no such page."),
    ("E9009", "The present configuration has no route with this id. `/v1/routes` lists them."),
    ("E9010", "The page exists but does not support this method. `Allow` lists the methods that it supports."),
    ("E9011", "A parameter of the request is unknown, repeated, or out of its range. The detail says which."),
    ("E9012", "The body of a request to the admin API needs `Content-Type: application/json`."),
    ("E9013", "The body of a request to the admin API is too large."),
    ("E9014", "The body of a request to the admin API is not valid JSON. The detail says where."),
    ("E9015", "The body is JSON but not valid for this page: a member is missing, unknown or wrong. The detail says which."),
    (
        "E9016",
        "A drill makes an actor fail on purpose, so it is refused unless the configuration has `[drills] allow = true`. Set this only \
         on nodes where a failure does no harm.",
    ),
    ("E9017", "The node has no actor with this id. `shoal actors tree` lists all of them; `root/` in front may be left out."),
    (
        "E9018",
        "The actor existed but was removed, usually because a reload removed its service or its endpoint. The response says how it \
         ended.",
    ),
    (
        "E9019",
        "A drill needs a running actor. This one has just failed and waits for its restart, or an actor above it does, which has to run \
         first: the detail says which. `shoal actors why` shows its history.",
    ),
    ("E9020", "The node's configuration has no service of this name. `shoal upstreams` lists all services."),
    (
        "E9021",
        "The service has no such endpoint at present. An endpoint is named by its address and port, or as `name@address:port` if it was \
         found by a name; `shoal upstreams SERVICE` lists them.",
    ),
    (
        "E9022",
        "This is the last healthy endpoint of its service: without it, requests would go to endpoints that fail, or still to this one \
         if all others are draining too. `--force` drains it anyway, and `shoal upstreams` shows the state of the others.",
    ),
    (
        "E9023",
        "The configuration file has `drain = true` for this endpoint, which the admin API cannot undo. Remove it from the file; a \
         reload is enough.",
    ),
    (
        "E9024",
        "No route of the present configuration has a limit of this name. `shoal limits` lists them; a limit that is defined on a route \
         is named after the route, with a number.",
    ),
    (
        "E9030",
        "The node is not in a cluster: its configuration has no `[cluster]`. Adding one takes effect at the next start, not at a \
         reload.",
    ),
    (
        "E9031",
        "The node knows no member of this name, or none in this region. `shoal members` lists all members, including those that are \
         gone.",
    ),
    (
        "E9032",
        "The request was for a page of another member, which did not reply: it is gone, disconnected, or too busy. The detail says \
         which, and how long it has been gone. Try again, or ask the member itself.",
    ),
    (
        "E9033",
        "Only members that are gone can be removed. A member that is alive would be listed again within a second; make it leave \
         instead.",
    ),
    ("E9040", "There is no client of this name. `shoal clients list` lists them, including revoked ones."),
    ("E9041", "There is no API key with this id, or it was revoked more than a month ago. `shoal keys list` lists them."),
    ("E9042", "A revoked key or client cannot be used or changed again: create a new one."),
    (
        "E9043",
        "The same `Idempotency-Key` was used before with another request. Repeating the same request returns the first result, but \
         without the secret, which is shown only once.",
    ),
    (
        "E9044",
        "The object has changed since you read it (`If-Match`), or the object to create exists already. Read it again before you repeat \
         the change.",
    ),
    (
        "E9045",
        "The change could not be stored, usually because the disk of the node is full. Nothing was changed. The node still serves \
         requests, and other nodes may accept the change.",
    ),
    (
        "E9046",
        "The token does not have the role that this request needs. `shoal admin tokens` lists all tokens with their roles; it needs the \
         token of `[admin]` or one with the role admin.",
    ),
    (
        "E9047",
        "One operator can make up to a thousand changes at once, and a hundred per second after that, so that a stolen token cannot \
         fill the disks of the cluster. Nothing was changed; `Retry-After` says when to continue.",
    ),
    (
        "E9048",
        "The files were read again, but the node keeps its present configuration: the files have errors, or no listener or no route, \
         like a file that is still being written. `shoal check` shows the errors; `shoal reload --allow-empty` accepts a configuration \
         that serves nothing.",
    ),
    ("E9049", "There is no user of this name, or it is a client without a password. `shoal users list` lists all users."),
    (
        "E9050",
        "The request needs the name and password of a user, and these are wrong, or the user is disabled. A user with `admin_roles` can \
         sign in to the admin API. `shoal users passwd NAME` sets another password.",
    ),
    (
        "E9051",
        "After several wrong passwords for a name, the next one is not looked at for a while, whether it is right or wrong; nor is it while a \
         node checks too many passwords at once. `Retry-After` says when to try again. Tokens are accepted meanwhile.",
    ),
    (
        "E9052",
        "The link to the console works once and for a limited time. `shoal console` prints a new one, and the page also takes a token, or the \
         name and password of a user.",
    ),
];
