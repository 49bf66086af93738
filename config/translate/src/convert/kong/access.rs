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

/// The minimum length in bytes that shoal accepts for a JWT secret.
const SECRET_MIN: usize = 32;

impl Converter<'_> {
    /// Converts the authentication and access plugins into route keys, and removes them from
    /// `plugins`.
    pub(super) fn access(
        &mut self,
        plugins: &mut Plugins,
        mut of_consumers: Vec<Plugin>,
        edits: &mut Edits,
    ) -> Keys {
        let logins: Vec<Plugin> = ["key-auth", "jwt", "basic-auth", "openid-connect"]
            .iter()
            .filter_map(|name| plugins.remove(*name))
            .collect();
        let names: Vec<&str> = logins
            .iter()
            .map(|login| login.origin.name.as_str())
            .collect();

        let has_keys = names == ["key-auth"];
        let mut keys = Keys::new();
        let groups = plugins.remove("acl").map(|acl| {
            acl.config.classify(
                "allow whitelist",
                "hide_groups_header include_consumer_groups always_use_authenticated_groups",
                &mut self.ledger,
            );

            let groups = [acl.config.texts("allow"), acl.config.texts("whitelist")].concat();
            if groups.is_empty() || !has_keys && names != ["jwt"] {
                self.ledger.close(
                    &acl.origin,
                    "groups are converted only for `allow`, with either `key-auth` or `jwt`",
                );
            } else if has_keys {
                keys.push((
                    "scopes",
                    if groups.len() == 1 {
                        json!(groups)
                    } else {
                        json!({ "any": groups })
                    },
                ));
            }

            groups
        });

        let mut choices: Vec<Vec<Value>> = Vec::new();
        for login in &logins {
            if login.config.text("anonymous").is_some() {
                self.ledger.differs(
                    &login.config.origin("anonymous"),
                    "callers without a credential get 401; see `auth.optional`",
                );
            }

            let providers = match login.origin.name.as_str() {
                "key-auth" => self.key_providers(&login.config, edits),
                "jwt" => self.token_providers(login, groups.as_deref(), edits),
                "openid-connect" => self.openid_providers(login, &mut keys, edits),
                _ => {
                    login
                        .config
                        .classify("anonymous", "hide_credentials realm", &mut self.ledger);
                    self.ledger.differs(
                        &login.origin,
                        "write its users into `kong.htpasswd` with `htpasswd -B`; \
                         endpoints get no password",
                    );

                    vec![self.output.define(
                        "auth",
                        "users",
                        vec![("type", "basic".into()), ("file", "kong.htpasswd".into())],
                    )]
                }
            };

            choices.push(providers.into_iter().map(Value::from).collect());
        }

        let needs_all = logins.len() > 1
            && logins
                .iter()
                .any(|login| login.config.text("anonymous").is_none());

        match choices.concat() {
            all if all.is_empty() => {}
            all if needs_all => {
                if all.len() != logins.len()
                    || all
                        .iter()
                        .any(|name| name.as_str().is_some_and(|name| name.ends_with('*')))
                {
                    self.ledger.close_always(
                        &logins[0].origin,
                        "`auth.all` cannot have a choice among its providers",
                    );
                }

                keys.insert(0, ("auth", json!({ "all": all })));
            }
            any => keys.insert(0, ("auth", one_or_many(any))),
        }

        let known = [
            ("x-consumer-username", "{client}"),
            ("x-consumer-custom-id", "{client_ref}"),
        ];
        for header in CONSUMER_HEADERS {
            match known.iter().find(|(name, _)| *name == header && has_keys) {
                Some((_, placeholder)) => edits.set("request.set", header, (*placeholder).into()),
                None => edits.remove("request.remove", header),
            }
        }

        if let Some(login) = logins.first() {
            let how = if has_keys {
                "only `X-Consumer-Username` and `-Custom-ID`"
            } else {
                "`X-Shoal-Client` in place of `X-Consumer-*`"
            };
            self.ledger
                .differs(&login.origin, &format!("endpoints get {how}"));
        } else {
            // Without a login there is no consumer.
            of_consumers.clear();
        }

        keys.extend(self.limits(plugins, of_consumers, &names));
        keys
    }

    fn key_providers(&mut self, config: &Entity, edits: &mut Edits) -> Vec<String> {
        config.classify(
            "key_names hide_credentials key_in_header key_in_query key_in_body anonymous",
            "run_on_preflight realm",
            &mut self.ledger,
        );

        self.needs_keys = true;
        if config.get("key_in_body") == true {
            self.ledger.lost(
                &config.origin("key_in_body"),
                "shoal looks for no key in a body",
            );
        }

        if config.get("key_in_header") == false {
            self.ledger.differs(
                &config.origin("key_in_header"),
                "a key in the header counts, too",
            );
        }

        let mut names = config.texts("key_names");
        names.extend(names.is_empty().then(|| "apikey".into()));

        let provider = |name: &String| {
            if config.get("key_in_query") != false && config.get("hide_credentials") != true {
                keep_parameter(name, edits);
            }

            let mut keys: Keys = vec![
                ("type", "api_key".into()),
                ("header", name.to_ascii_lowercase().into()),
            ];
            keys.extend(
                (config.get("key_in_query") != false).then(|| ("query", name.clone().into())),
            );
            keys.extend((config.get("hide_credentials") != true).then(|| ("forward", true.into())));
            self.output.define("auth", name, keys)
        };

        names.iter().map(provider).collect()
    }

    /// Defines a JWT provider for each credential. The holder signs its own tokens, so `groups` is
    /// checked here against the consumer, not against a token's claims.
    fn token_providers(
        &mut self,
        Plugin { origin, config, .. }: &Plugin,
        groups: Option<&[String]>,
        edits: &mut Edits,
    ) -> Vec<String> {
        let mut needless = "run_on_preflight realm".to_string();
        for (field, usual) in [
            ("key_claim_name", json!("iss")),
            ("maximum_expiration", json!(0)),
        ] {
            if *config.get(field) == usual {
                needless += &format!(" {field}");
            }
        }

        config.classify(
            "uri_param_names cookie_names header_names secret_is_base64 claims_to_verify anonymous",
            &needless,
            &mut self.ledger,
        );
        token_parameter(config).inspect(|name| keep_parameter(name, edits));

        let settings = json!(config.fields).to_string();
        let variant = self
            .known
            .keys()
            .filter(|identity| identity.starts_with("jwt "))
            .count()
            + 1;
        let all = self.shared(format!("jwt {settings}"), |converter| {
            converter.providers_of_consumers(config, variant)
        });

        // Each entry has a name or pattern, and after a line break each group of its consumers.
        let is_member = |entry: &&String| {
            groups.is_none_or(|groups| {
                entry
                    .lines()
                    .skip(1)
                    .any(|own| groups.iter().any(|group| group == own))
            })
        };

        let providers: Vec<String> = all
            .iter()
            .filter(is_member)
            .filter_map(|entry| entry.lines().next())
            .map(String::from)
            .collect();

        if providers.is_empty() {
            self.ledger.close_always(
                origin,
                "the file has no credential that may pass; write a provider of type `jwt`",
            );
        }

        providers
    }

    /// Defines the JWT providers of all Kong consumers. If there are many, those of consumers with
    /// the same ACL groups share a name prefix.
    fn providers_of_consumers(&mut self, config: &Entity, variant: usize) -> Vec<String> {
        let mut entries: Vec<String> = Vec::new();
        let mut kinds: Vec<String> = Vec::new();
        for consumer in &self.entities.consumers {
            let groups: BTreeSet<String> = owned(&self.entities.acls, "consumer", consumer)
                .filter_map(|acl| acl.text("group"))
                .collect();
            let groups: String = groups.iter().map(|group| format!("\n{group}")).collect();
            for secret in owned(&self.entities.jwt_secrets, "consumer", consumer) {
                if self.entities.jwt_secrets.len() <= NAMED_MAX {
                    entries.extend(
                        self.token_provider(config, consumer, secret, "")
                            .map(|name| name + &groups),
                    );
                    continue;
                }

                let kind = kinds
                    .iter()
                    .position(|known| *known == groups)
                    .unwrap_or(kinds.len());
                let start = format!("jwt_{variant}_{}-", kind + 1);
                if self
                    .token_provider(config, consumer, secret, &start)
                    .is_some()
                    && kind == kinds.len()
                {
                    entries.push(format!("{start}*{groups}"));
                    kinds.push(groups.clone());
                }
            }
        }

        entries
    }

    /// Defines the provider for one JWT credential of a consumer, and returns its name, which
    /// begins with `start`.
    fn token_provider(
        &mut self,
        config: &Entity,
        consumer: &Entity,
        secret: &Entity,
        start: &str,
    ) -> Option<String> {
        let origin = consumer.origin("jwt_secrets");
        let algorithm = secret.text("algorithm").unwrap_or_else(|| "HS256".into());
        let mut keys: Keys = vec![
            ("type", "jwt".into()),
            ("issuer", text(&secret.text("key")?)),
        ];

        if algorithm.starts_with("HS") {
            let written = secret.text("secret").unwrap_or_default();
            let variable = written
                .strip_prefix("${")
                .and_then(|rest| rest.strip_suffix('}'))
                .map(String::from);

            if variable.is_none() && !written.starts_with("{vault") && written.len() < SECRET_MIN {
                let why = format!(
                    "its tokens are refused, because shoal takes no secret of less than \
                     {SECRET_MIN} bytes; give it a new one"
                );
                self.ledger.lost(&origin, &why);
                return None;
            }

            // Tokens show their issuer, but some use it as their secret.
            if secret.get("key") == secret.get("secret") {
                keys[1].1 =
                    json!({ "env": variable_name(&format!("JWT_KEY_{}", consumer.name())) });
            }

            let variable = variable.unwrap_or_else(|| {
                variable_name(&format!("JWT_SECRET_{}_{}", consumer.name(), secret.serial))
            });
            self.ledger.differs(
                &origin,
                &format!("the secret comes from the variable {variable}"),
            );

            keys.push(("secret", json!({ "env": variable })));
            keys.extend(
                (config.get("secret_is_base64") == true)
                    .then(|| ("secret_encoding", "base64".into())),
            );
        } else {
            let file = format!("jwt-{}.pem", secret.serial);
            self.ledger
                .differs(&origin, &format!("save `rsa_public_key` as {file}"));
            keys.extend([("public_key", file.into()), ("audiences", json!(["*"]))]);
        }

        keys.extend((algorithm != "HS256").then(|| ("algorithms", algorithm.into())));
        let first = |field: &str| config.texts(field).into_iter().next();
        keys.extend(
            first("header_names")
                .filter(|name| !name.eq_ignore_ascii_case("authorization"))
                .map(|name| ("header", name.into())),
        );
        keys.extend(token_parameter(config).map(|name| ("query", name.into())));
        keys.extend(first("cookie_names").map(|name| ("cookie", name.into())));
        keys.extend([
            ("client_claim", "iss".into()),
            ("forward", true.into()),
            ("leeway", "0s".into()),
        ]);

        if !config
            .texts("claims_to_verify")
            .iter()
            .any(|claim| claim == "exp")
        {
            self.ledger.differs(
                &config.origin("claims_to_verify"),
                "a token whose `exp` has passed is refused in any case",
            );
            keys.push(("require_exp", false.into()));
        }

        Some(
            self.output
                .define("auth", &format!("{start}{}", consumer.name()), keys),
        )
    }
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
