//! The codes of configuration problems, each with the paragraph that `shoal error CODE` prints.
//!
//! E1xxx: a single value or file is wrong. E2xxx: parts contradict each other. E3xxx: external
//! files, variables and secrets. W4xxx: warnings; the configuration is served. A code is never
//! reused for another problem.

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $name:ident = $code:literal;)*) => {
        $(pub const $name: &str = $code;)*

        const TABLE: &[(&str, &str)] = &[$(($code, concat!($($doc),*))),*];
    };
}

/// Returns the explanation of a code, or `None` if the code does not exist.
pub fn explain_code(code: &str) -> Option<&'static str> {
    TABLE
        .iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(code))
        .map(|(_, text)| text.trim_start())
}

codes! {
    /// The file is not valid TOML. The rest of the file was still checked, so any other reported
    /// problems are real. Common causes are a missing quote, bracket or comma.
    SYNTAX = "E1001";
    /// The same key or table appears twice in one file. Remove one of them. Routes use `[[route]]`,
    /// with double brackets, because a file can have several.
    DUPLICATE_KEY = "E1002";
    /// The file is not valid UTF-8. Save it with UTF-8 encoding.
    NOT_UTF8 = "E1003";
    /// The format specified by `version` is not supported. This version of shoal supports format 1.
    VERSION = "E1004";
    /// The file is empty or contains only comments. Editors and deployment tools often truncate a
    /// file before writing it, so shoal never accepts an empty file as a configuration.
    EMPTY_FILE = "E1005";
    /// An internal error occurred while reading this configuration. This is a bug in shoal. A
    /// running node keeps serving its previous configuration. Undo the last change to the files,
    /// and report the message together with that change.
    READING_FAILED = "E1006";

    /// A value has the wrong type, such as a string instead of a number or one value instead of a
    /// list. Quantities with a unit are strings: `"250ms"`, `"64KiB"`, `"100/s"`, `"20%"`.
    WRONG_TYPE = "E1101";
    /// A required key is missing. docs/configuration.md lists the required keys of each table.
    MISSING_KEY = "E1102";
    /// The key is not valid in this table. Unknown keys are errors, because a misspelled key would
    /// otherwise be silently ignored. `shoal config schema` prints a schema that editors can use
    /// for completion.
    UNKNOWN_KEY = "E1103";
    /// A quantity is invalid. Use durations like `250ms`, `30s`, `5m`, `1h`; sizes like `500B`,
    /// `64KiB`, `1MiB`; rates like `100/s`, `5/min`, `1000/h`; and percentages like `20%`.
    BAD_QUANTITY = "E1104";
    /// A number or duration is outside the range that this key allows.
    OUT_OF_RANGE = "E1105";
    /// The value is not one of the keywords that this key accepts.
    UNKNOWN_WORD = "E1106";
    /// A network is invalid. Use CIDR notation, such as `10.0.0.0/8` or `2001:db8::/32`, or a
    /// single address. Host bits must be zero; otherwise it is unclear whether the network or the
    /// address is meant.
    BAD_NETWORK = "E1107";
    /// An address is invalid. Use `127.0.0.1:8080`, `0.0.0.0:8080` or `[::]:8080` for listen
    /// addresses, and `10.0.0.10:53` for DNS servers. Host names are not allowed for either.
    BAD_ADDRESS = "E1108";
    /// An endpoint is invalid. Use `http://host:port`, `https://host:port` or `h2c://host:port`,
    /// without a path, query or credentials. Use the route's `request` settings to rewrite the path
    /// or to set a header with credentials. For the pods of a Kubernetes Service, use
    /// `k8s://name.namespace:port`.
    BAD_ENDPOINT = "E1109";
    /// A name is invalid. Names of nodes, listeners, services, limits, providers and routes appear
    /// in metrics, logs and admin API URLs, so they are limited to 128 letters, digits, `-`, `_`,
    /// `.` and `~`.
    BAD_NAME = "E1110";
    /// A header name is invalid. Use only letters, digits and `-`. Names with `_` are rejected,
    /// because many servers treat `X_User` and `X-User` as the same header, so a caller could send
    /// one to spoof the other.
    BAD_HEADER = "E1111";
    /// This header controls the connection or message framing and cannot be overridden. shoal sets
    /// it automatically; otherwise two servers could disagree about where a message ends. To change
    /// `Host`, use the service's `host`.
    FORBIDDEN_HEADER = "E1112";
    /// A regular expression is invalid. shoal uses the syntax of the Rust regex crate, without
    /// lookaround or backreferences, so that matching runs in linear time.
    BAD_REGEX = "E1113";
    /// The key for a limit, `sticky` or `balance.hash` is invalid. Valid keys are `client_ip`,
    /// `client`, `api_key`, `header:NAME`, `cookie:NAME`, `path:CAPTURE`, `host` and `route`.
    BAD_KEY = "E1114";
    /// A route's limit is invalid. Use the name of a `[limit.NAME]` or the format
    /// `RATE[ burst N] per KEY[,KEY]`, such as `10/s per client_ip` or
    /// `100/min burst 20 per header:x-tenant,path:id`.
    BAD_LIMIT = "E1115";
    /// This status is not allowed here. Redirects accept 301, 302, 303, 307 or 308, fixed responses
    /// 200 to 599, retries 400 to 599, and probes 100 to 599 or a range like `200-299`. Bans accept
    /// 300 to 499, or a caller error code.
    BAD_STATUS = "E1116";
    /// This feature is not supported in this version of shoal. It is reported as an error, because
    /// ignoring part of the configuration would be unsafe.
    NOT_IN_THIS_VERSION = "E1117";
    /// Two keys are mutually exclusive, or exactly one of several keys is required.
    EXCLUSIVE_KEYS = "E1118";
    /// A value that must not be empty, such as a list or a name, is empty.
    EMPTY = "E1119";
    /// The string is not valid for this key. Examples are control characters in a header value, a
    /// host with a path, and a path without a leading slash.
    BAD_TEXT = "E1120";
    /// A seed address is invalid. Use `host:port`, `dns:name:port` for all addresses of a DNS name,
    /// or `srv:_name._tcp.domain` for SRV records, which include the port.
    BAD_SEED = "E1121";
    /// Cluster and region names must be DNS labels: up to 63 lowercase letters, digits and `-`, not
    /// starting or ending with `-`. A node name may consist of several labels separated by dots.
    /// These names appear in certificates, so each must have a single spelling. A zone may be any
    /// Kubernetes label value, so it may also contain uppercase letters, `_` and `.`.
    BAD_LABEL = "E1122";
    /// The URL of an issuer or a service is invalid. Use `https://host/path`, or `http://…` on a
    /// trusted network only.
    BAD_URL = "E1123";

    /// A `match` is invalid. Use the format `[METHOD[,METHOD] ][HOST]/PATH`. Omit the method or
    /// host to match any.
    BAD_MATCH = "E1201";
    /// A `match` contains an invalid method. Use uppercase method names, separated by commas
    /// without spaces. CONNECT and TRACE are never forwarded.
    BAD_METHOD = "E1202";
    /// The host in a `match` must be a name, an address, or `*.` followed by a name. It must not
    /// include a port; use `listen` to choose where a route is served.
    BAD_HOST = "E1203";
    /// No request can match this path. Request paths are normalised before matching: dot segments
    /// are resolved, double slashes are merged, and encoded slashes are rejected.
    BAD_PATH = "E1204";
    /// A capture is invalid. `{name}` must be a whole segment, `**` and `{name=**}` are only
    /// allowed at the end, and each name may be used only once.
    BAD_CAPTURE = "E1205";
    /// A template uses a capture that the match does not define.
    UNKNOWN_CAPTURE = "E1206";
    /// A field path in `json` is invalid. Use field names separated by dots, `[]` for every array
    /// element, and `*` for any name, for example `items[].name`. In `remove`, `**.name` matches
    /// the field at any depth. A backslash escapes the next character. Use a template for changes
    /// that paths cannot express.
    BAD_JSON_PATH = "E1207";
    /// An expression is invalid. Conditions and `{ expr = … }` use CEL, for example
    /// `method == 'GET' && has(query.id)`, and are limited to 4,096 bytes and 32 levels of nesting.
    /// See docs/reference/conditions.md for the language.
    BAD_EXPRESSION = "E1208";
    /// An expression uses an unknown variable or function, or reads a value that requests on its
    /// route never have, such as a claim on a route without tokens. Strings must be quoted. The
    /// names of headers, parameters and claims must be literals.
    EXPRESSION_NAME = "E1209";
    /// An operator or function received a value of the wrong type, or a condition does not evaluate
    /// to true or false. All request values are strings, so use `int(query.page) < 10` or
    /// `query.page == '1'`.
    EXPRESSION_TYPE = "E1210";
    /// This text looks like a placeholder, a keyword or a route's ID but is not one, so all callers
    /// would get the same literal text. Header and parameter values may contain captures from
    /// `match` and placeholders such as `{client}` and `{claim.NAME}`; the error lists them all.
    /// Variables of other gateways, such as `$remote_addr`, are not supported. If the text is
    /// meant, write `{ expr = '"$top"' }` in a header or a parameter. In `json.set`, cache tags and
    /// `respond.body`, put its `{`, `$` or `%` in braces, as in `{$}top`.
    UNKNOWN_NAME = "E1211";
    /// `path_regex` must match the whole path. An expression that begins with `^` and does not end
    /// with `$` was probably written to match only the start. Add `.*`, or `$` if it is complete.
    PARTIAL_REGEX = "E1212";

    /// A route references a service that is not defined.
    UNKNOWN_SERVICE = "E2001";
    /// A route references a limit that is not defined.
    UNKNOWN_LIMIT = "E2002";
    /// A route references a listener that is not defined.
    UNKNOWN_LISTENER = "E2003";
    /// A route references an authentication provider that is not defined. Define it as
    /// `[auth.NAME]`, or set `auth = "none"` if the route needs no authentication.
    UNKNOWN_PROVIDER = "E2004";
    /// A route references an undefined API, or an API references an undefined version. Define them
    /// as `[api.NAME]` and `[api.NAME.versions.VERSION]`.
    UNKNOWN_API = "E2005";
    /// A route matches no operation in its OpenAPI document, or does not match the one listed in
    /// `operations`. The document's paths are relative to the path of its first server, or to
    /// `base_path`. If the document belongs to a service, its paths are compared with the path that
    /// is sent to the endpoints.
    UNKNOWN_OPERATION = "E2006";
    /// A route references a queue that is not defined. Define it as `[queue.NAME]`.
    UNKNOWN_QUEUE = "E2007";
    /// A route references a processor that is not defined. Define it as `[processor.NAME]`.
    UNKNOWN_PROCESSOR = "E2008";
    /// A name is defined in two files, or two routes have the same ID. Definitions never override
    /// each other; remove or rename one.
    DUPLICATE_NAME = "E2011";
    /// Two listeners use the same address and port, so one of them could not start.
    DUPLICATE_ADDRESS = "E2012";
    /// All weights in a split or in a service's endpoint list are zero, so no target can be
    /// selected.
    NO_WEIGHT = "E2021";
    /// All endpoints of a service must use the same protocol. `h2c://` means HTTP/2 without TLS and
    /// cannot be mixed with other schemes.
    MIXED_PROTOCOLS = "E2022";
    /// Two values contradict each other, such as a minimum that is larger than the maximum.
    CONTRADICTION = "E2023";
    /// The route matches some paths that do not start with the prefix to strip, so nothing would be
    /// stripped from those requests.
    STRIP_PREFIX = "E2024";
    /// The file defines several providers, and this route does not say which ones it accepts.
    /// Without this check, adding a provider would open existing routes to its callers. Set `auth`
    /// on the route or in `[defaults]`.
    UNNAMED_PROVIDERS = "E2025";
    /// This key applies to a different provider `type` and would be ignored.
    OTHER_PROVIDER_TYPE = "E2026";
    /// The listeners differ in the client certificates that they require or accept, and this route
    /// does not say which of them serve it. Without this check, a listener that is added for health
    /// probes would serve all routes to callers without a certificate. Set `listen` on the route or
    /// in `[defaults]`; `listen = []` means all listeners.
    UNNAMED_LISTENERS = "E2027";
    /// Two providers can give the same name to different callers, which would then share limits,
    /// usage and bans. Set the provider's `clients` to say whether they are the same client.
    SHARED_NAMES = "E2029";
    /// All of a route's limits apply only to specific plans, so other callers would not be limited.
    /// Set `plan` in `[auth.NAME]` to one of these plans, or add a limit without `plan`.
    NO_PLAN = "E2030";
    /// Two routes match the same requests and neither is more specific. Their order in the file
    /// does not matter. Add a method, a header, a literal segment or a `priority` to one of them.
    AMBIGUOUS_ROUTES = "E2041";
    /// A listener serves this path itself, so no request would reach the route.
    SERVED_PATH = "E2042";
    /// A route can never match: more specific or higher-priority routes receive all of its
    /// requests, or its own conditions are mutually exclusive.
    UNREACHABLE_ROUTE = "E2043";
    /// A route or tunnel admits callers to what another route keeps them from: by its host, by a
    /// rewritten path, by a lookup, or from another listener. Protect it in the same way. If that is
    /// meant, write the key on that route itself, as in `auth = "none"` or `allow = []`.
    BYPASSED_ROUTE = "E2044";
    /// A more specific route receives an operation's requests but does not have that operation's
    /// `auth`, scopes, networks or limit, so these would not be enforced. An operation can set
    /// `max_body`, edits and other policies directly, so it does not need its own route.
    OPERATION_TAKEN = "E2045";
    /// A service's endpoint is a listener in the same file, and the forwarded requests match the
    /// same route again, so each of them would end with 508.
    ROUTING_LOOP = "E2046";
    /// The admin API, which exposes the whole configuration, is reachable from other machines.
    /// Configure your own token and TLS, or set `tls = "none"` if the network is already encrypted.
    ADMIN_EXPOSED = "E2051";
    /// This node would advertise an address that other nodes cannot reach, such as 0.0.0.0, which
    /// is only for listening.
    UNREACHABLE_NODE = "E2052";
    /// Cluster nodes are identified by name, so each node needs a unique name.
    NAMELESS_NODE = "E2053";
    /// Two admin API tokens are identical, so the node cannot tell their owners and permissions
    /// apart. Generate a separate token for each.
    SAME_TOKEN = "E2054";
    /// `documents` on a token or an operator lists the documents that the `config-admin` role may
    /// change; `*` is a wildcard. It requires that role and cannot be combined with the `admin`
    /// role, which could create an unrestricted token for itself.
    BAD_CONFINEMENT = "E2055";
    /// A listener with `serve = ["envoy_ratelimit"]` is reachable from other machines. Any caller
    /// of that service can exhaust the limits of all clients, so the listener must use TLS with
    /// `client_ca` and require client certificates. Neither is needed on loopback.
    ENVOY_EXPOSED = "E2056";
    /// The node has no place for something that has to outlast a restart: the count of a quota, the
    /// dead letters of an `amqp` queue, or the key that signs messages in a broker. Set `state_dir`
    /// in `[node]`.
    NO_STATE_DIR = "E2057";
    /// A node with `source = "cluster"` loads services, routes, APIs, limits, `[defaults]`,
    /// `[auth]`, `[tokens]` and `[redis]` from documents, so that all nodes serve the same
    /// configuration. Upload them with `shoal apply FILE`, and remove them from the node's file.
    /// Only providers used by `[[admin.operators]]` stay there.
    SHARED_SECTION = "E2061";
    /// `[defaults]`, `[auth]`, `[ban]`, `[tokens]` and `[redis]` apply to the routes of all
    /// documents, so only the document `main` may contain them.
    MAIN_SECTION = "E2062";
    /// `[defaults]` lists this key in `locked`, or sets limits for queues, and all other documents
    /// and files must comply. A route may add to a locked `limit`, `deny` or `process`, and may
    /// narrow `listen`, `allow` and `max_body`. It cannot set other locked keys.
    LOCKED = "E2063";
    /// A tunnel relays connections without reading them. A setting of the tunnel, its service, its
    /// listener or `[defaults]` needs HTTP requests or a certificate that the tunnel does not see,
    /// or a route uses a service that is for tunnels.
    NOT_FOR_TUNNELS = "E2064";
    /// A lookup is not defined as `[lookup.NAME]`, or is read by a route that does not name it in
    /// `lookup`.
    UNKNOWN_LOOKUP = "E2065";
    /// Lookups read each other's results in a cycle, so none of them could run first.
    LOOKUP_CYCLE = "E2066";
    /// A setting cannot do what it says, so a protection that relies on it would be missing. Add
    /// what it needs, or remove it.
    NO_EFFECT = "E2071";
    /// A secret intended for one service would also be sent to another: a mirror, a fallback, or an
    /// operation's service. All of them receive the route's `request` settings, in which every value
    /// from a variable or a file counts as a secret. Each receives only its own `credentials`.
    PASSED_SECRET = "E2072";
    /// A route forwards to the admin API in a way that lets others impersonate the signed-in
    /// operator. Either a service or processor receives the operator's token, or pages from other
    /// origins can use the session, because the route has `cors` and hides `Origin` from the admin
    /// API.
    EXPOSED_OPERATOR = "E2073";
    /// Anyone can create an account at Google, so its login alone restricts nobody. Name your
    /// domain with `claims = { hd = "example.com" }`, or admit all accounts with `hd = "*"`.
    OPEN_LOGIN = "E2078";
    /// The request of a `[[test]]` is not handled as the test expects. Correct the configuration, or
    /// change the test if the new behaviour is intended. `shoal explain` shows the steps.
    TEST_FAILED = "E2081";
    /// The result of a `[[test]]` depends on something that a test does not have, such as a real
    /// credential, a secret, or the answer of a lookup. Such a test fails. Describe the caller in
    /// `as`, and give answers in `answers`.
    TEST_UNDECIDED = "E2082";
    /// A token that is confined to some documents may test only requests that their routes get.
    /// Otherwise it could keep other teams from changing or adding routes.
    FOREIGN_TEST = "E2083";

    /// A file that the configuration needs cannot be read. Relative paths are resolved from the
    /// directory of the file that contains them. For a Key Vault secret, the message includes the
    /// vault's response.
    UNREADABLE_FILE = "E3001";
    /// An environment variable is not set or is empty, and the reference has no default.
    MISSING_ENV = "E3002";
    /// A secret is empty: the variable or file exists but has no content.
    EMPTY_SECRET = "E3003";
    /// A secret is stored inline in the configuration file. Reference it with `{ env = "NAME" }`,
    /// `{ file = "/path" }` or `{ key_vault = "https://…" }` instead, so that the file is safe to
    /// share. In a document, a secret cannot have a `default` either, and a header such as
    /// `authorization` cannot be set to a literal value.
    SECRET_IN_FILE = "E3004";
    /// An included file has its own `include`. Only the main file may include other files, so that
    /// it lists every file that is read.
    NESTED_INCLUDE = "E3005";
    /// An include pattern is invalid. `*` stands for a part of one name, as in
    /// `teams/*/routes.toml`, and there is no `**`.
    BAD_INCLUDE = "E3006";
    /// A file is outside the document's directory. A document bundles its included files and the
    /// public files that it references by relative path: `.proto` files, descriptor sets, CA
    /// certificates, public keys and key sets. They must be in the main file's directory or a
    /// subdirectory. A public file with an absolute path is read on each node instead.
    OUTSIDE_DOCUMENT = "E3007";
    /// A file that would be stored in a document contains a private key. Documents are copied to
    /// every node and into backups, and viewers can read them. Remove the key from the file, or
    /// keep the file on every node and reference it by its absolute path.
    PRIVATE_KEY_IN_DOCUMENT = "E3008";
    /// A document is limited to 1,000 files and 16 MiB in total. Its files must have plain relative
    /// paths, and its name may only contain letters, digits, `-`, `_`, `.`, `~` and `/`. Split a
    /// larger document into several.
    BAD_DOCUMENT = "E3009";
    /// The file in `validate` must be a JSON Schema, and the file in `openapi` must be an OpenAPI
    /// 3.0 to 3.2 document. Both may be JSON or YAML. Their references may point to other local
    /// files; nothing is fetched over the network.
    BAD_SCHEMA = "E3011";
    /// A body template has a syntax error, uses a name, filter or test that does not exist, or
    /// cannot produce its `content_type`. docs/reference/bodies.md lists the names.
    BAD_TEMPLATE = "E3012";
    /// An admin token or the `secret` of a `jwt` provider is short enough to be guessed. Generate one
    /// with `openssl rand -hex 32`.
    SHORT_TOKEN = "E3013";
    /// A document references a file, directory, environment variable, Key Vault secret or node
    /// identity that the node's configuration file does not allow. Without this check, anyone who
    /// can apply a document could read the node's files. Add the resource to `[[config.allow]]` on
    /// every node. Symbolic links are checked by their target.
    NOT_ALLOWED = "E3021";
    /// A document references a resource that would let its author impersonate an operator or a
    /// node: `state_dir`, the node's own configuration files, `/proc`, or a file or variable that
    /// holds a secret from `[admin]` or `[cluster]`. `[[config.allow]]` cannot grant access to
    /// these.
    NEVER_ALLOWED = "E3022";
    /// A document references a link-local address, a cloud metadata service, or the node's admin
    /// API or cluster port. If the node listens on that port on all interfaces, the port is
    /// rejected for every address. If this is intended, add the address to `addresses` in
    /// `[[config.allow]]` on every node.
    ADDRESS_NOT_ALLOWED = "E3023";

    /// An include pattern matches no files. Ignore this warning if files will be added later.
    EMPTY_INCLUDE = "W4001";
    /// A listener without TLS is reachable from other machines. If this is intended, set
    /// `tls = "none"`.
    PLAINTEXT_LISTENER = "W4002";
    /// No route uses this service or limit. This is harmless, but often means that a route was
    /// supposed to reference it.
    UNUSED = "W4004";
    /// The configuration has no listener or no route, so there is nothing to serve.
    NOTHING_SERVED = "W4005";
    /// The configuration works as it is written, but a setting has less effect than it may seem to:
    /// on this node, in this environment, or on one of the routes that share it.
    INACTIVE_SETTING = "W4006";
    /// A webhook's secret is short enough to be guessed. Use 32 random characters, if the sender
    /// lets you choose it.
    SHORT_WEBHOOK_SECRET = "W4007";
    /// A limit is keyed on a header whose value depends on the caller's network path, so callers
    /// can evade it. `X-Forwarded-For` lists every proxy on the way, and an IPv6 caller has
    /// millions of addresses. Use `client_ip`, which is the caller's own address, or its /64
    /// network for IPv6.
    EVADABLE_LIMIT = "W4010";
    /// A route redirects all requests to HTTPS, but more specific routes on the same listener still
    /// respond in plaintext. Set `redirect = "https"` on the listener to redirect all requests,
    /// except for routes that explicitly list the listener.
    PLAINTEXT_ROUTE = "W4012";
    /// A certificate expires within two weeks. Replace the files; the node reloads them without a
    /// restart.
    CERTIFICATE_EXPIRES = "W4017";
    /// An issuer's keys or requests to an external authorization service are transferred without
    /// TLS. Anyone who can modify that traffic can grant access to callers.
    PLAINTEXT_ISSUER = "W4018";
    /// A password file is usable but has a problem: some hashes use a weak algorithm that is easy
    /// to crack, a username appears twice, or the file has no users. Run `htpasswd -B FILE NAME` to
    /// create a stronger hash; the user must enter a password again.
    PASSWORD_FILE = "W4019";
    /// A gRPC service's definitions map a method to a path that shoal does not support. JSON
    /// callers cannot use that path; the service's other paths and methods are still served.
    UNMAPPED_PATH = "W4020";
    /// A key in a provider's key file has an unsupported size, so tokens signed with it are
    /// rejected. RSA keys must have 2048 to 8192 bits; create a new key at the issuer.
    KEY_SIZE = "W4023";
    /// `[node]`, `[cluster]`, `[config]`, `[listen]`, `[cache]`, `[kubernetes]`, `[admin]`,
    /// `[telemetry]` and `[drills]` are per-node settings and are ignored in a document. Move them
    /// to each node's configuration file.
    NODE_SECTION = "W4024";
    /// Part of an OpenAPI operation cannot be validated, such as a malformed keyword or an
    /// invalid pattern. Its requests are accepted if they pass all other checks. An
    /// operation that cannot be parsed at all is not served.
    UNCHECKED_OPERATION = "W4025";
    /// Some OpenAPI operations accept uploads as `multipart/form-data`. These are streamed to the
    /// endpoint, so none of their fields is validated.
    UNCHECKED_BODIES = "W4026";
    /// RabbitMQ interprets an address without `/queues/` or `/exchanges/` as an older format, for
    /// which it may create a queue and accept messages that no consumer reads. For other brokers, a
    /// plain name is correct.
    BARE_ADDRESS = "W4028";
    /// The webhook secret is probably not the one that the sender signs with, so every request
    /// would be rejected.
    ODD_SECRET = "W4030";
    /// The regional cache and a queue share one Redis instance. Once cached responses fill it, the
    /// queue rejects requests even when it is empty, or Redis evicts the queue's messages or
    /// deduplication IDs.
    SHARED_REDIS = "W4032";
    /// A listener's CAs or revocation lists may reject valid callers or accept revoked ones: a CA
    /// in `client_ca` is expiring, is revoked or has no CRL in `client_crl`, or a CRL has an
    /// invalid signature.
    CLIENT_TRUST = "W4039";
    /// The secret in `[cluster] authority` is damaged, or is for another cluster or region, so a
    /// node would not start with it. This is not an error, because a pipeline may check the file
    /// with a placeholder for the secret.
    REGION_SECRET = "W4041";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_unique_and_explained() {
        for (index, (code, text)) in TABLE.iter().enumerate() {
            assert!(
                TABLE[..index].iter().all(|(earlier, _)| earlier < code),
                "{code} is out of order or used twice"
            );
            assert!(code.starts_with(['E', 'W']) && code.len() == 5, "{code}");
            assert!(text.trim().len() > 40, "{code} has no paragraph");
            assert_eq!(explain_code(&code.to_lowercase()), Some(text.trim_start()));
        }
    }
}
