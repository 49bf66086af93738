//! The tables `[auth.NAME]` and `cors`, and the authentication requirements of routes.

use super::{
    choice::{EndpointHeadersRule, PagesOrAll},
    quantity::{BoundedInt, DurationOrZero, duration_schema},
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::{InputFile, PublicFile},
    section::section,
    value::{OneOrMany, ProviderKind, SecretEncoding, SpannedList, SpannedMap},
    value_schema::ValueSchema,
};
use config::{
    AuthRule, CertificateNameKind, ClientNames, DecisionCache, EntraCloud, ExternalAuthProtocol,
    LimitMode, RequestDetail, RequiredValues, Requirements, Secret, SecretPlace, TokenAlgorithm,
    WebhookSender, pattern::lookalikes, problem::codes,
};
use ipnet::IpNet;
use std::{sync::Arc, time::Duration};
use toml::de::DeValue;

section! {
    /// An authentication provider. Which keys apply depends on `type`.
    ProviderTable {
        /// Authentication method. `api_key`: a key from `shoal keys create` or `shoal keys import`.
        /// `jwt`: a signed JSON Web Token. `entra`: a Microsoft Entra ID token. `basic`: user name
        /// and password. `external`: an external service authorizes each request. `webhook`: a
        /// signature of the body. `mtls`: the client certificate that the listener has verified.
        /// `oidc`: an OpenID Connect [login for browsers](login.md). `introspection`: a token about
        /// which [its issuer is asked](oauth.md#accept-opaque-tokens); it also takes the keys for
        /// `entra`, except `jwks`, `tenants` and `cloud`.
        r#type: ProviderKind = required,
        /// Request header that contains the credential; in `authorization`, a token must follow
        /// `Bearer `, and an API key may. Default: `x-api-key` for `api_key`, the sender's signature header for
        /// `webhook`, otherwise `authorization`. Endpoints receive `x-shoal-client`, `x-shoal-key`
        /// and `x-shoal-scopes`. Unless `forward` is set, they do not receive the credential,
        /// except for a webhook's signature.
        header: SharedStr,
        /// For `api_key`, `jwt` and `entra`: query parameter that may contain the credential
        /// instead of the header, for WebSockets and event streams in browsers. It is neither
        /// logged nor forwarded.
        query: SharedStr,
        /// For `api_key`, `jwt` and `entra`: cookie that may contain the credential instead of the
        /// header. It is neither logged nor forwarded; other cookies are forwarded. For a WebSocket
        /// or an unsafe method, it is accepted only if `Origin` is absent, is the requested host,
        /// or is listed in `cors.origins`.
        cookie: SharedStr,
        /// Default plan for callers whose credential and client have no plan. A route's limits also
        /// use it for a plan that none of them names. Required if all limits of a route have plans.
        plan: SharedStr,
        /// Whether authentication is enforced. `shadow` admits requests without a valid credential
        /// and only counts them.
        mode: LimitMode = "enforce",
        /// For tokens, logins and certificates: how callers relate to [clients](clients.md).
        /// `records`: the client of the same name gives its plan and attributes, and can be
        /// disabled or revoked. `separate`: callers are named `PROVIDER:NAME`. Required if
        /// another provider could give the same names.
        clients: ClientNames,
        /// For `introspection`: how long the issuer's answer about a token is used; default `30s`.
        /// For `external`: how long an acceptance holds for equal requests; by default, the service
        /// is asked each time. At most `1h`.
        cache: AnswerCacheChoice,
        /// For `api_key`: how long a node that is cut off from another region, or from half of its
        /// own, still accepts keys, which may have been revoked there.
        /// For `oidc`: how long a session stays valid after its token has expired, while the token
        /// cannot be refreshed. After that time, callers get 503.
        stale_ok: DurationOrForever = "forever",
        /// For `jwt`: the issuer, as it appears in the `iss` claim. Unless `jwks`, `public_key` or
        /// `secret` is set, the signing keys are found through its OpenID configuration.
        /// `"cluster"` accepts the tokens that this cluster issues; see `[tokens]`. For `oidc`: the
        /// issuer at which users sign in. For `introspection`: the issuer that is asked.
        issuer: SharedStr as HttpsUrl,
        /// For `jwt` and `entra`: URL or file of the issuer's key set (JWKS). For `oidc`: URL of
        /// the key set, overriding the one that the issuer publishes.
        jwks: SharedStr as HttpsUrl,
        /// For `jwt`: PEM file with the public keys or the certificate that verifies tokens.
        public_key: PublicFile,
        /// For `jwt`: shared secret with which the issuer signs tokens (`HS256`), at least 32 bytes
        /// long. For `webhook`: secret with which the sender signs requests, or several secrets
        /// during a rotation.
        secret: OneOrMany<Secret>,
        /// For `jwt` and `webhook`: how `secret` is encoded. Use `base64` for a binary secret
        /// written in base64 or base64url; this is the default for `sender = "standard"`.
        secret_encoding: SecretEncoding = "text",
        /// For `jwt` and `entra`: accepted audiences. A token's `aud` claim must contain one of
        /// them; `["*"]` accepts any token from the issuer.
        audiences: OneOrMany<SharedStr>,
        /// For `jwt`: accepted signature algorithms. Default: `HS256` with a `secret`, otherwise
        /// `RS256`, `PS256`, `ES256` and `EdDSA`.
        algorithms: OneOrMany<TokenAlgorithm>,
        /// For `jwt`, `entra` and `oidc`: allowed clock skew between the issuer and the node.
        leeway: DurationOrZero = "60s",
        /// For `jwt`: whether tokens without an `exp` claim are refused. If they are accepted, they
        /// stay valid until the issuer's key changes.
        require_exp: bool = true,
        /// For `api_key`, `jwt` and `entra`: whether the accepted key or token is forwarded to
        /// endpoints, always in the header named by `header`. For `oidc`: whether the access token
        /// is forwarded, in `authorization`.
        forward: bool = false,
        /// For `entra`, and for `oidc` with the Entra ID issuer `organizations` or `common`: IDs of
        /// the accepted tenants; `["*"]` accepts all organisations.
        tenants: OneOrMany<SharedStr> as Uuid,
        /// For `entra`: the Azure cloud that hosts the tenants.
        cloud: EntraCloud = "global",
        /// For `jwt`, `entra` and `oidc`: token claim that identifies the client. Default:
        /// `client_id`, `azp` or `appid`, or `sub` if the token has none of these. For `oidc` the
        /// default is `sub`, so that each user is a client.
        client_claim: SharedStr,
        /// Token claim that contains the caller's scopes. Default: `scope` or `scp`. Use dots for
        /// nested claims, as in `resource_access.shop.roles`.
        scopes_claim: SharedStr,
        /// Token claim that contains the caller's roles: a list, a string with one role, or an
        /// object whose keys are the roles. Default: `roles`. Keycloak uses `realm_access.roles`.
        roles_claim: SharedStr,
        /// Token claim that contains the caller's plan, which selects the limits that apply.
        plan_claim: SharedStr,
        /// For `jwt` and `introspection`: claim that is compared with `audiences`. Default: `aud`.
        /// Amazon Cognito access tokens have only `client_id`.
        audience_claim: SharedStr,
        /// For `introspection`: whether the issuer never describes a refresh token as it describes
        /// an access token. Otherwise a token that is no JWT passes only if the answer has both
        /// `token_type` and `aud`. Never set it for authentik or Okta.
        access_tokens_only: bool = false,
        /// For `basic`: file with user names and password hashes, in `htpasswd` format.
        file: InputFile,
        /// For `basic`: realm in the authentication challenge, under which browsers remember the
        /// password. Default: `shoal`.
        realm: SharedStr,
        /// For `external`: URL of the authorization service, such as
        /// `"http://127.0.0.1:4180/oauth2/auth"`. For `introspection`: URL of the introspection
        /// endpoint, overriding the one that the issuer publishes.
        url: SharedStr as HttpsUrl,
        /// For `external`: protocol of the authorization service. `http` sends a request without a
        /// body, as nginx's `auth_request` and Traefik's `forwardAuth` do; `grpc` and `envoy_http`
        /// are the two forms of Envoy's `ext_authz`; `opa` is the REST API of Open Policy Agent.
        /// Required if `url` has the path of an OPA rule.
        protocol: ExternalAuthProtocol = "http",
        /// For `external`: timeout for the authorization service's response. When it expires, the
        /// caller gets 503. For `introspection`: the same for the issuer, with the default `5s`.
        timeout: Duration = "250ms",
        /// For `external`: request headers that are sent to the authorization service. If empty,
        /// all are sent.
        request_headers: SpannedList<SharedStr> = [],
        /// For `external`: headers to copy from the authorization response to the request for the
        /// endpoint. Headers with these names from the caller are removed.
        endpoint_headers: SpannedList<SharedStr> = [],
        /// For `external`: headers to copy from the authorization response to the request for the
        /// endpoint under a new name, as in `{ x-user = "x-auth-request-user" }`.
        renamed_headers: SpannedMap<SharedStr> = {},
        /// For `external`: login URL to which callers are redirected when the authorization service
        /// returns a bare 401, such as `"/oauth2/sign_in?rd={path}"`. `{method}` is the request's
        /// method, `{path}` its path and query, and `{url}` its full URL. `"{location}"` uses the
        /// `Location` header of the 401.
        login: SharedStr,
        /// For `external`: which callers are redirected to `login`. `pages`: only browsers that
        /// open a page. `all`: also scripts and API clients.
        login_for: PagesOrAll = "pages",
        /// For `external` with `opa`: the bearer token that OPA requires if it runs with
        /// `--authentication=token`.
        token: Secret,
        /// For `webhook`: the sender, which determines how the body is signed. `standard` is
        /// Standard Webhooks, also with Svix's header names.
        sender: WebhookSender,
        /// For `webhook` from `stripe`, `slack` or `standard`: maximum difference between the
        /// signed timestamp and the node's clock, in either direction. An intercepted request can
        /// be replayed for this long.
        tolerance: Duration = "5m",
        /// For `mtls`: which name in the certificate identifies the client: the subject's common
        /// name (`cn`), or a subject alternative name of type `dns`, `uri` or `email`. If there are
        /// several, the first that `names` allows is used.
        client_name: CertificateNameKind = "cn",
        /// For `mtls`: accepted certificate names, of the type selected by `client_name`; `*`
        /// matches any characters. Default: all.
        names: OneOrMany<SharedStr>,
        /// For `oidc` and `introspection`: the client ID that the issuer has assigned to this
        /// application.
        client_id: SharedStr,
        /// With `client_id`: the application's client secret. A public client has none.
        client_secret: Secret,
        /// How `client_secret` is sent: `header` for a client that is registered with
        /// `client_secret_basic`, `body` for `client_secret_post`. Default: `header`, unless the
        /// issuer publishes that it does not take it.
        secret_in: SecretPlace,
        /// Instead of `client_secret`: PEM file with the application's certificate, whose RSA key
        /// signs each token request.
        client_certificate: InputFile,
        /// PEM file with the private key of `client_certificate`. Default: the certificate's file.
        client_key: InputFile,
        /// ID under which the issuer knows the key of `client_certificate`, sent as `kid`. Zitadel
        /// needs it.
        client_key_id: SharedStr,
        /// Instead of `client_secret`: whether the application authenticates with the Azure
        /// workload identity token from the file named by `AZURE_FEDERATED_TOKEN_FILE`.
        workload_identity: bool = false,
        /// For `oidc`: full URL of the issuer's OpenID configuration (discovery document). Default:
        /// `/.well-known/openid-configuration` below `issuer`.
        discovery: SharedStr,
        /// For `oidc`: scopes to request in addition to `openid`.
        scopes: OneOrMany<SharedStr> = ["profile", "email"],
        /// For `oidc`: additional parameters for the issuer's login page, such as
        /// `{ prompt = "consent" }`.
        parameters: SpannedMap<SharedStr> = {},
        /// For `oidc`: lifetime of a session, counted from the login, at most `24h`.
        session: Duration = "8h",
        /// For `oidc`: path prefix of the login paths `start`, `callback`, `logout`, `done` and
        /// `backchannel`. They are served on each host of the routes that use this provider.
        path: SharedStr = "/login",
        /// For `oidc`: whether claims are also fetched from the issuer's UserInfo endpoint.
        /// Default: `true`, except for Entra ID.
        userinfo: bool,
        /// For `oidc`: whether the ID token is sent to the issuer at logout. The session cookie
        /// then stores it. Default: `true` only for Okta's hosts.
        id_token_hint: bool,
        /// For `oidc`: the issuer's logout URL, overriding the one that the issuer publishes.
        logout_url: SharedStr,
        /// For `oidc`: additional parameters for the issuer's logout URL. `{done}` in a value is
        /// replaced by the URL of the `done` path below `path`.
        logout_parameters: SpannedMap<SharedStr> = {},
        /// For `oidc`: path or URL to which the browser is redirected after a logout, from the
        /// `done` path below `path`.
        after_logout: SharedStr,
        /// CA certificates used to verify the token issuer or the authorization service. Default:
        /// the system's CA certificates.
        ca: PublicFile,
    }
}

section! {
    /// How the answers of an issuer or an authorization service are cached.
    AnswerCacheTable {
        /// How long an answer is used.
        ttl: DurationOrZero = required,
        /// For `external` with the protocol `http`: what the service is not told, so that one
        /// answer holds for requests that differ in it.
        without: SpannedList<RequestDetail> = [],
    }
}

/// `cache` of a provider: a duration, or a table.
#[derive(Clone, Debug)]
pub(crate) struct AnswerCacheChoice(pub(crate) DecisionCache);

impl ConfigValue for AnswerCacheChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![duration_schema(), AnswerCacheTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let cache = if node.value.is_table() {
            let table = AnswerCacheTable::read(node, r)?;
            DecisionCache {
                ttl: table.ttl?.0,
                without: table.without.iter().map(|detail| detail.value).collect(),
            }
        } else {
            DecisionCache {
                ttl: DurationOrZero::read(node, r)?.0,
                without: Vec::new(),
            }
        };

        if cache.ttl > Duration::from_secs(60 * 60) {
            let problem = r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                "auth decisions cannot be cached for longer than 1h",
            );
            problem.help(
                "use a shorter duration such as \"30s\"; revoked credentials are accepted until \
                 the cached decision expires",
            );
        }

        Some(Self(cache))
    }
}

section! {
    /// The terms of the API keys that callers create for themselves.
    AccountTable {
        /// The most valid keys of one account.
        keys: BoundedInt<1, 10> = 2,
        /// Plan of a new account. `shoal clients change` gives an account another one.
        plan: SharedStr,
        /// Scopes of each new key.
        scopes: OneOrMany<SharedStr> = [],
        /// Lifetime of each new key, such as `"90d"`. A key stays valid when its owner can no
        /// longer sign in.
        expires: Duration = required,
        /// Whether `{client_ref}` of a new account is its owner's `sub`. Turn it on only if the
        /// issuer's subjects are the ids that your routes expect there.
        client_ref: bool = false,
    }
}

section! {
    /// The `{ any = […] }` form of required scopes, roles or claim values: one of the listed values
    /// is enough.
    AnyOfTable {
        /// Accepted values; the caller must have at least one of them.
        any: SpannedList<SharedStr> = required,
    }
}

/// Values that a caller needs: `"one"`, `["all", "of", "them"]` or
/// `{ any = ["one", "of", "them"] }`.
#[derive(Clone, Debug)]
pub(crate) struct RequiredValuesChoice(pub(crate) RequiredValues);

impl ConfigValue for RequiredValuesChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::list(SharedStr::schema()),
            SharedStr::schema(),
            AnyOfTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let plain = |list: SpannedList<SharedStr>| {
            list.into_iter()
                .map(|value| value.value)
                .collect::<Vec<_>>()
        };

        let (values, any) = match node.value {
            DeValue::String(text) => (vec![Arc::from(&**text)], false),
            DeValue::Array(_) => (plain(SpannedList::read(node, r)?), false),
            DeValue::Table(_) => (plain(AnyOfTable::read(node, r)?.any?.value), true),
            _ => return r.wrong_type(node, &Self::schema()),
        };

        if any && values.is_empty() {
            r.problems
                .error(
                    codes::EMPTY,
                    node.at,
                    "`any` is empty, so no caller can match",
                )
                .help("list at least one value, or remove `any`");
            return None;
        }

        if let Some(value) = values.iter().find(|value| {
            lookalikes(value, |_| false)
                .iter()
                .any(|found| value[found.clone()].contains('{'))
        }) {
            let message =
                format!("`{value}` is compared literally; placeholders are not supported here");
            r.problems
                .error(codes::UNKNOWN_NAME, node.at, message)
                .help("use a literal value, or do the comparison in `require`");
        }

        Some(Self(RequiredValues { values, any }))
    }
}

impl ConfigValue for Requirements {
    fn schema() -> ValueSchema {
        RequiredValuesChoice::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        RequiredValuesChoice::read(node, r).map(|choice| choice.0.into())
    }
}

section! {
    /// Values that a claim must have.
    ClaimTable {
        /// Required value, compared with the whole claim, or with a whole entry if the claim is a
        /// list. A list requires all of its values, and `{ any = […] }` at least one.
        is: RequiredValuesChoice,
        /// Accepted values; the claim must contain at least one of them.
        any: SpannedList<SharedStr>,
    }
}

/// The values that a token claim must have, written like a [`RequiredValuesChoice`], by itself or
/// within `{ is = … }`.
#[derive(Clone, Debug)]
pub(crate) struct ClaimChoice(pub(crate) RequiredValues);

impl ConfigValue for ClaimChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![
            ValueSchema::list(SharedStr::schema()),
            SharedStr::schema(),
            ClaimTable::schema(),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            return RequiredValuesChoice::read(node, r).map(|choice| Self(choice.0));
        }

        let table = ClaimTable::read(node, r)?;
        match (table.is, table.any) {
            _ if !table.meta.is_valid() => None,
            (Some(is), None) if is.0.values.is_empty() => {
                r.problems
                    .error(
                        codes::EMPTY,
                        is.at,
                        "`is` is empty, so every caller would be allowed",
                    )
                    .help("set a value, or remove `is`");
                None
            }
            (Some(is), None) => Some(Self(is.value.0)),
            (None, Some(_)) => RequiredValuesChoice::read(node, r).map(|choice| Self(choice.0)),
            _ => {
                let problem = r.problems.error(
                    codes::EXCLUSIVE_KEYS,
                    node.at,
                    "a claim requirement must set exactly one of `is` and `any`",
                );
                problem.help("use { is = \"one\" } or { is = { any = [\"one\", \"other\"] } }");
                None
            }
        }
    }
}

section! {
    /// Providers, and how many of them must accept a caller.
    AuthTable {
        /// Authentication providers, at least one of which must accept the caller. This is
        /// equivalent to a plain list of names.
        any: OneOrMany<SharedStr>,
        /// Authentication providers that must all accept the caller. External services are called
        /// last, and receive the identity that the other providers have established.
        all: OneOrMany<SharedStr>,
        /// Authentication providers that check a credential only if the caller sends one. Callers
        /// without a credential are admitted; an invalid or expired credential still gets 401.
        optional: OneOrMany<SharedStr>,
        /// Networks whose callers need no credential and are exempt from `scopes`, `roles` and
        /// `claims`. Use it together with `any` or `all`.
        except: SpannedList<IpNet> = [],
    }
}

/// `auth` of a route: names of providers, or a table that says how they decide together.
#[derive(Clone, Debug)]
pub struct AuthChoice {
    pub names: SpannedList<SharedStr>,
    pub rule: AuthRule,
    pub exempt: Vec<IpNet>,
}

impl ConfigValue for AuthChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![OneOrMany::<SharedStr>::schema(), AuthTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if !node.value.is_table() {
            return OneOrMany::read(node, r).map(|names| Self {
                names: names.0,
                rule: AuthRule::Any,
                exempt: Vec::new(),
            });
        }

        let table = AuthTable::read(node, r)?;
        let (names, rule) = match (table.any, table.all, table.optional) {
            _ if !table.meta.is_valid() => return None,
            (Some(names), None, None) => (names, AuthRule::Any),
            (None, Some(names), None) => (names, AuthRule::All),
            (None, None, Some(names)) => (names, AuthRule::Optional),
            _ => {
                let problem = r.problems.error(
                    codes::EXCLUSIVE_KEYS,
                    node.at,
                    "`auth` must set exactly one of `any`, `all` and `optional`",
                );
                problem.help("use, for example, auth = { all = [\"staff\", \"policy\"] }");
                return None;
            }
        };

        if rule == AuthRule::Optional && !table.except.is_empty() {
            let problem = r.problems.error(
                codes::CONTRADICTION,
                table.except.at,
                "`except` has no effect with `optional`, which never requires credentials",
            );
            problem.help("use `any` instead of `optional`");
        }

        Some(Self {
            names: names.value.0,
            rule,
            exempt: table.except.iter().map(|network| network.value).collect(),
        })
    }
}

/// A configuration value that is a duration, or `"forever"` (`None`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct DurationOrForever(pub(crate) Option<Duration>);

impl ConfigValue for DurationOrForever {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![duration_schema(), ValueSchema::Keywords(&["forever"])])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "forever" => Some(Self(None)),
            _ => Duration::read(node, r).map(|duration| Self(Some(duration))),
        }
    }
}

section! {
    /// Cross-origin resource sharing (CORS): which web pages on other sites may call a route.
    CorsTable {
        /// Origins that may make cross-origin requests: `https://app.example.com`,
        /// `https://*.example.com` for all subdomains, or `"*"` for any origin.
        origins: OneOrMany<SharedStr> as HttpsUrl = required,
        /// Methods allowed in cross-origin requests. If empty, all methods that the route matches
        /// are allowed.
        methods: SpannedList<SharedStr> = [],
        /// Headers allowed in cross-origin requests. If empty, any header is allowed.
        headers: SpannedList<SharedStr> = [],
        /// Response headers that cross-origin pages may read, in addition to those that browsers
        /// always expose.
        expose: SpannedList<SharedStr> = [],
        /// How the endpoint's own CORS headers are handled. `keep` forwards its
        /// `Access-Control-Expose-Headers` and `Access-Control-Allow-Credentials` unless this table
        /// sets them.
        endpoint_headers: EndpointHeadersRule = "replace",
        /// Whether cross-origin requests may include credentials such as cookies. Not allowed with
        /// the origin `"*"`.
        credentials: bool = false,
        /// How long browsers may cache a preflight response. A long time delays changes to the CORS
        /// settings.
        max_age: DurationOrZero = "10m",
    }
}
