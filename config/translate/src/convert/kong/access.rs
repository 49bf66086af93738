//! Converts the Kong plugins that authenticate callers and restrict access by group.

use super::{
    Converter, NAMED_MAX,
    entities::{Entity, owned},
    plugins::{Plugin, Plugins},
    transformers::Edits,
};
use crate::convert::{
    secrets::variable_name,
    toml_text::{Keys, one_or_many, text},
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The headers that identify a consumer. Kong replaces them after authentication, so endpoints
/// trust them.
const CONSUMER_HEADERS: [&str; 6] = [
    "x-consumer-id",
    "x-consumer-custom-id",
    "x-consumer-username",
    "x-consumer-groups",
    "x-credential-identifier",
    "x-anonymous-consumer",
];

/// The plugins that authenticate callers. Each of them is called a login here.
const LOGINS: [&str; 4] = ["key-auth", "jwt", "basic-auth", "openid-connect"];

/// The minimum length in bytes that shoal accepts for a JWT secret.
const SECRET_MIN: usize = 32;

impl Converter<'_> {
    /// Converts the authentication, access and rate limiting plugins into route keys, and removes
    /// them from `plugins`. `consumer_plugins` are those that apply to one consumer or group.
    pub(super) fn access(
        &mut self,
        plugins: &mut Plugins,
        mut consumer_plugins: Vec<Plugin>,
        edits: &mut Edits,
    ) -> Keys {
        let logins: Vec<Plugin> = LOGINS
            .iter()
            .filter_map(|name| plugins.remove(*name))
            .collect();
        let login_names: Vec<&str> = logins
            .iter()
            .map(|login| login.origin.name.as_str())
            .collect();

        // The keys for what an authenticated caller needs, such as `scopes`. The `acl` comes
        // first, because its groups decide which JWT providers the route gets.
        let mut requirements = Keys::new();
        let mut allowed_groups = None;
        if let Some(acl) = plugins.remove("acl") {
            allowed_groups = Some(self.acl(&acl, &login_names, &mut requirements));
        }

        let mut providers = Vec::new();
        for login in &logins {
            let groups = allowed_groups.as_deref();
            providers.extend(self.providers(login, groups, &mut requirements, edits));
        }

        let mut keys = Keys::new();
        if !providers.is_empty() {
            keys.push(("auth", self.auth(&logins, providers)));
        }
        keys.extend(requirements);

        self.replace_consumer_headers(&logins, edits);

        // Without a login there is no consumer.
        if logins.is_empty() {
            consumer_plugins.clear();
        }
        keys.extend(self.limits(plugins, consumer_plugins, &login_names));

        keys
    }

    /// Defines the providers for one authentication plugin, and returns their names.
    fn providers(
        &mut self,
        login: &Plugin,
        allowed_groups: Option<&[String]>,
        requirements: &mut Keys,
        edits: &mut Edits,
    ) -> Vec<String> {
        if login.config.text("anonymous").is_some() {
            self.ledger.differs(
                &login.config.origin("anonymous"),
                "requests without credentials are rejected with 401; see `auth.optional`",
            );
        }

        match login.origin.name.as_str() {
            "key-auth" => self.key_providers(&login.config, edits),
            "jwt" => self.token_providers(login, allowed_groups, edits),
            "openid-connect" => self.openid_providers(login, requirements, edits),
            _ => vec![self.basic_provider(login)],
        }
    }

    /// Sets or removes each of [`CONSUMER_HEADERS`], so that a caller cannot forge them.
    fn replace_consumer_headers(&mut self, logins: &[Plugin], edits: &mut Edits) {
        let uses_only_api_keys = matches!(logins, [only] if only.origin.name == "key-auth");
        for header in CONSUMER_HEADERS {
            match header {
                "x-consumer-username" if uses_only_api_keys => {
                    edits.set("request.set", header, "{client}".into())
                }
                "x-consumer-custom-id" if uses_only_api_keys => {
                    edits.set("request.set", header, "{client_ref}".into())
                }
                _ => edits.remove("request.remove", header),
            }
        }

        if let Some(login) = logins.first() {
            let headers = if uses_only_api_keys {
                "only `X-Consumer-Username` and `X-Consumer-Custom-ID`"
            } else {
                "`X-Shoal-Client` instead of `X-Consumer-*`"
            };
            self.ledger
                .differs(&login.origin, &format!("endpoints receive {headers}"));
        }
    }

    /// Returns the groups that an `acl` plugin allows. With API keys, they become the route's
    /// `scopes`.
    fn acl(&mut self, acl: &Plugin, logins: &[&str], requirements: &mut Keys) -> Vec<String> {
        acl.config.classify(
            "allow whitelist",
            "hide_groups_header include_consumer_groups always_use_authenticated_groups",
            &mut self.ledger,
        );

        let groups = [acl.config.texts("allow"), acl.config.texts("whitelist")].concat();
        match (logins, groups.len()) {
            (["key-auth"], 1) => requirements.push(("scopes", json!(groups))),
            (["key-auth"], 2..) => requirements.push(("scopes", json!({ "any": groups }))),
            // `token_providers` leaves out the providers of consumers that are in none of the
            // groups.
            (["jwt"], 1..) => {}
            _ => self.ledger.close(
                &acl.origin,
                "the `acl` plugin can only be converted if it uses `allow` and the route's only \
                 authentication plugin is `key-auth` or `jwt`",
            ),
        }

        groups
    }

    /// Returns a route's `auth`. In Kong a caller has to pass every authentication plugin, unless
    /// all of them admit anonymous callers.
    fn auth(&mut self, logins: &[Plugin], providers: Vec<String>) -> Value {
        let needs_all = logins.len() > 1
            && logins
                .iter()
                .any(|login| login.config.text("anonymous").is_none());
        if !needs_all {
            return one_or_many(providers.into_iter().map(Value::from).collect());
        }

        // `all` needs one provider for each plugin. A plugin with several providers, or with a name
        // pattern, offers a choice among them.
        let has_pattern = providers.iter().any(|name| name.ends_with('*'));
        if providers.len() != logins.len() || has_pattern {
            self.ledger.close_always(
                &logins[0].origin,
                "cannot combine this route's authentication plugins: `auth.all` requires exactly \
                 one provider per plugin, but one plugin converts to several",
            );
        }

        json!({ "all": providers })
    }

    fn basic_provider(&mut self, plugin: &Plugin) -> String {
        plugin
            .config
            .classify("anonymous", "hide_credentials realm", &mut self.ledger);
        self.ledger.differs(
            &plugin.origin,
            "add the users to `kong.htpasswd` with `htpasswd -B`; passwords are not forwarded to \
             endpoints",
        );

        let keys = vec![("type", "basic".into()), ("file", "kong.htpasswd".into())];
        self.output.define("auth", "users", keys)
    }

    fn key_providers(&mut self, config: &Entity, edits: &mut Edits) -> Vec<String> {
        // By default, Konnect names the realm of the control plane's own keys.
        let mut realms = config
            .get("identity_realms")
            .as_array()
            .into_iter()
            .flatten();
        let needless = if realms.all(|realm| realm["scope"] == "cp") {
            "run_on_preflight realm identity_realms"
        } else {
            "run_on_preflight realm"
        };
        config.classify(
            "key_names hide_credentials key_in_header key_in_query key_in_body anonymous",
            needless,
            &mut self.ledger,
        );

        self.needs_keys = true;
        if config.get("key_in_body") == true {
            self.ledger.lost(
                &config.origin("key_in_body"),
                "API keys in the request body are not supported",
            );
        }

        if config.get("key_in_header") == false {
            self.ledger.differs(
                &config.origin("key_in_header"),
                "API keys in the request header are also accepted",
            );
        }

        let mut key_names = config.texts("key_names");
        if key_names.is_empty() {
            key_names.push("apikey".into());
        }

        let reads_query = config.get("key_in_query") != false;
        let forwards_key = config.get("hide_credentials") != true;
        let mut providers = Vec::new();
        for name in &key_names {
            let mut keys: Keys = vec![
                ("type", "api_key".into()),
                ("header", name.to_ascii_lowercase().into()),
            ];
            if reads_query {
                keys.push(("query", name.clone().into()));
            }
            if forwards_key {
                keys.push(("forward", true.into()));
            }
            if reads_query && forwards_key {
                keep_parameter(name, edits);
            }

            providers.push(self.output.define("auth", name, keys));
        }

        providers
    }

    /// Defines a JWT provider for each credential, and returns those that the route admits. A
    /// consumer signs its own tokens and could claim any group, so `groups` is checked here against
    /// the consumer, not against the claims of a token.
    fn token_providers(
        &mut self,
        Plugin { origin, config, .. }: &Plugin,
        groups: Option<&[String]>,
        edits: &mut Edits,
    ) -> Vec<String> {
        let needless = needless_jwt_fields(config);
        config.classify(
            "uri_param_names cookie_names header_names secret_is_base64 claims_to_verify anonymous",
            &needless,
            &mut self.ledger,
        );
        if let Some(name) = token_parameter(config) {
            keep_parameter(&name, edits);
        }

        let entries = self.consumer_providers_once(config);
        let providers: Vec<String> = entries
            .iter()
            .filter_map(|entry| provider_if_allowed(entry, groups))
            .map(String::from)
            .collect();
        if providers.is_empty() {
            self.ledger.close_always(
                origin,
                "no consumer in this file has a usable JWT credential and access to this route; \
                 define a provider of type `jwt`",
            );
        }

        providers
    }

    /// Returns the JWT providers of all Kong consumers. `jwt` plugins with the same settings share
    /// them.
    ///
    /// Each returned entry has a name or a pattern on its first line, and one group of its
    /// consumers on each further line, as in `"alice\nadmins\nstaff"`.
    fn consumer_providers_once(&mut self, config: &Entity) -> Vec<String> {
        let settings = json!(config.fields).to_string();
        let earlier_variants = self
            .generated
            .keys()
            .filter(|identity| identity.starts_with("jwt "))
            .count();

        self.generate_once(format!("jwt {settings}"), |converter| {
            if converter.entities.jwt_secrets.len() > NAMED_MAX {
                converter.providers_by_pattern(config, earlier_variants + 1)
            } else {
                converter.providers_by_name(config)
            }
        })
    }

    /// Defines a provider for each JWT credential, and returns an entry for each.
    fn providers_by_name(&mut self, config: &Entity) -> Vec<String> {
        let no_prefix = "";
        let mut entries = Vec::new();
        for consumer in &self.entities.consumers {
            let groups = self.group_lines(consumer);
            for credential in owned(&self.entities.jwt_secrets, "consumer", consumer) {
                if let Some(name) = self.token_provider(config, consumer, credential, no_prefix) {
                    entries.push(name + &groups);
                }
            }
        }

        entries
    }

    /// Defines a provider for each JWT credential, and returns an entry for each set of ACL groups.
    /// The providers of consumers with the same groups share a name prefix, so that a pattern can
    /// stand for them: `jwt_1_2-*` is for the first `variant` of the plugin's settings, and the
    /// second set of groups.
    fn providers_by_pattern(&mut self, config: &Entity, variant: usize) -> Vec<String> {
        let mut entries = Vec::new();
        let mut group_sets: Vec<String> = Vec::new();

        for consumer in &self.entities.consumers {
            let groups = self.group_lines(consumer);
            let known_index = group_sets.iter().position(|known| *known == groups);
            let index = known_index.unwrap_or(group_sets.len());
            let prefix = format!("jwt_{variant}_{}-", index + 1);

            let mut has_provider = false;
            for credential in owned(&self.entities.jwt_secrets, "consumer", consumer) {
                let provider = self.token_provider(config, consumer, credential, &prefix);
                has_provider |= provider.is_some();
            }

            if has_provider && known_index.is_none() {
                entries.push(format!("{prefix}*{groups}"));
                group_sets.push(groups);
            }
        }

        entries
    }

    /// Returns the sorted ACL groups of a consumer, each after a line break.
    fn group_lines(&self, consumer: &Entity) -> String {
        let groups: BTreeSet<String> = owned(&self.entities.acls, "consumer", consumer)
            .filter_map(|acl| acl.text("group"))
            .collect();
        groups.iter().map(|group| format!("\n{group}")).collect()
    }

    /// Defines the provider for one JWT credential of a consumer, and returns its name, which
    /// begins with `prefix`. Returns `None` if the credential has no `key`, or too short a secret.
    fn token_provider(
        &mut self,
        config: &Entity,
        consumer: &Entity,
        credential: &Entity,
        prefix: &str,
    ) -> Option<String> {
        let algorithm = credential
            .text("algorithm")
            .unwrap_or_else(|| "HS256".into());
        let is_hmac = algorithm.starts_with("HS");
        let key = credential.text("key")?;

        // The `key` is the issuer, which is normally public. If the credential also uses it as its
        // secret, it must not appear in the converted file.
        let issuer = if is_hmac && credential.get("key") == credential.get("secret") {
            json!({ "env": variable_name(&format!("JWT_KEY_{}", consumer.name())) })
        } else {
            text(&key)
        };

        let mut keys: Keys = vec![("type", "jwt".into()), ("issuer", issuer)];
        if is_hmac {
            let variable = self.secret_variable(consumer, credential)?;
            keys.push(("secret", json!({ "env": variable })));
            if config.get("secret_is_base64") == true {
                keys.push(("secret_encoding", "base64".into()));
            }
        } else {
            let file = format!("jwt-{}.pem", credential.serial);
            self.ledger.differs(
                &consumer.origin("jwt_secrets"),
                &format!("save `rsa_public_key` as {file}"),
            );
            keys.extend([("public_key", file.into()), ("audiences", json!(["*"]))]);
        }
        if algorithm != "HS256" {
            keys.push(("algorithms", algorithm.into()));
        }

        keys.extend(token_sources(config));
        keys.extend([
            ("client_claim", "iss".into()),
            ("forward", true.into()),
            ("leeway", "0s".into()),
        ]);

        let verified_claims = config.texts("claims_to_verify");
        if !verified_claims.iter().any(|claim| claim == "exp") {
            self.ledger.differs(
                &config.origin("claims_to_verify"),
                "expired tokens (`exp`) are always rejected",
            );
            keys.push(("require_exp", false.into()));
        }

        let name = format!("{prefix}{}", consumer.name());
        Some(self.output.define("auth", &name, keys))
    }

    /// Returns the environment variable for the secret of a JWT credential, or `None` if the
    /// secret is too short.
    fn secret_variable(&mut self, consumer: &Entity, credential: &Entity) -> Option<String> {
        let origin = consumer.origin("jwt_secrets");
        let secret = credential.text("secret").unwrap_or_default();
        let written_variable = secret
            .strip_prefix("${")
            .and_then(|rest| rest.strip_suffix('}'));

        let is_literal = written_variable.is_none() && !secret.starts_with("{vault");
        if is_literal && secret.len() < SECRET_MIN {
            let why = format!(
                "the JWT secret is shorter than the minimum of {SECRET_MIN} bytes, so this \
                 consumer's tokens will be rejected; issue a new secret"
            );
            self.ledger.lost(&origin, &why);
            return None;
        }

        let variable = match written_variable {
            Some(variable) => variable.to_string(),
            None => variable_name(&format!(
                "JWT_SECRET_{}_{}",
                consumer.name(),
                credential.serial
            )),
        };
        self.ledger.differs(
            &origin,
            &format!("the secret is read from environment variable `{variable}`"),
        );

        Some(variable)
    }
}

/// Returns the fields of a `jwt` plugin that need no conversion. Some are among them only while
/// they have Kong's default value.
fn needless_jwt_fields(config: &Entity) -> String {
    let mut needless = "run_on_preflight realm".to_string();
    for (field, default) in [
        ("key_claim_name", json!("iss")),
        ("maximum_expiration", json!(0)),
    ] {
        if *config.get(field) == default {
            needless += &format!(" {field}");
        }
    }

    needless
}

/// Returns the provider of an entry from `consumer_providers_once`, unless the route has a list of
/// allowed groups and the provider's consumers are in none of them.
fn provider_if_allowed<'e>(entry: &'e str, allowed_groups: Option<&[String]>) -> Option<&'e str> {
    let mut lines = entry.lines();
    let provider = lines.next()?;
    let Some(allowed_groups) = allowed_groups else {
        return Some(provider);
    };

    let is_member = lines.any(|group| allowed_groups.iter().any(|allowed| allowed == group));
    is_member.then_some(provider)
}

/// Returns the provider keys that say where a request carries its token.
fn token_sources(config: &Entity) -> Keys {
    let mut keys = Keys::new();
    if let Some(header) = config.texts("header_names").first()
        && !header.eq_ignore_ascii_case("authorization")
    {
        keys.push(("header", header.as_str().into()));
    }
    if let Some(parameter) = token_parameter(config) {
        keys.push(("query", parameter.into()));
    }
    if let Some(cookie) = config.texts("cookie_names").first() {
        keys.push(("cookie", cookie.as_str().into()));
    }

    keys
}

fn token_parameter(config: &Entity) -> Option<String> {
    if config.get("uri_param_names").is_null() {
        Some("jwt".into())
    } else {
        config.texts("uri_param_names").into_iter().next()
    }
}

/// Makes a route pass the query parameter `name` on. shoal removes a credential from the query,
/// whereas Kong leaves it there.
fn keep_parameter(name: &str, edits: &mut Edits) {
    edits.set(
        "request.query.set",
        name,
        format!("{{query.{name}}}").into(),
    );
}
