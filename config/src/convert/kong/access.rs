//! The plugins that are about callers: who they are, which groups may pass, and how often.

use super::{
    Converter,
    entities::{Entity, owned},
    plugins::{Plugin, Plugins},
    transformers::Edits,
};
use crate::convert::{
    secrets::variable_name,
    toml_text::{Keys, one_or_many, text},
};
use serde_json::{Value, json};

/// Kong replaces these after a login, so endpoints trust them.
const CONSUMER_HEADERS: [&str; 6] = [
    "x-consumer-id",
    "x-consumer-custom-id",
    "x-consumer-username",
    "x-consumer-groups",
    "x-credential-identifier",
    "x-anonymous-consumer",
];

/// The fewest bytes that shoal accepts as the secret of tokens.
const SECRET_MIN: usize = 32;

impl Converter<'_> {
    /// Takes the plugins that it converts out of `plugins`.
    pub(super) fn access(&mut self, plugins: &mut Plugins, mut of_consumers: Vec<Plugin>, edits: &mut Edits) -> Keys {
        let logins: Vec<Plugin> = ["key-auth", "jwt", "basic-auth"].iter().filter_map(|name| plugins.remove(*name)).collect();
        let names: Vec<&str> = logins.iter().map(|login| login.origin.name.as_str()).collect();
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
                self.ledger.close(&acl.origin, "groups are converted for `allow` beside `key-auth` alone, or `jwt` alone");
            } else if has_keys {
                keys.push(("scopes", if groups.len() == 1 { json!(groups) } else { json!({ "any": groups }) }));
            }
            groups
        });
        let mut choices: Vec<Vec<Value>> = Vec::new();
        for login in &logins {
            if login.config.text("anonymous").is_some() {
                self.ledger.differs(&login.config.origin("anonymous"), "callers without a credential get 401; see `auth.optional`");
            }
            let providers = match login.origin.name.as_str() {
                "key-auth" => self.key_providers(&login.config),
                "jwt" => self.token_providers(login, groups.as_deref()),
                _ => {
                    login.config.classify("anonymous", "hide_credentials realm", &mut self.ledger);
                    self.ledger
                        .differs(&login.origin, "write its users into `kong.htpasswd` with `htpasswd -B`; endpoints get no password");
                    vec![self.output.define("auth", "users", vec![("type", "basic".into()), ("file", "kong.htpasswd".into())])]
                }
            };
            choices.push(providers.into_iter().map(Value::from).collect());
        }
        let needs_all = logins.len() > 1 && logins.iter().any(|login| login.config.text("anonymous").is_none());
        match choices.concat() {
            all if all.is_empty() => {}
            all if needs_all => {
                if all.len() != logins.len() {
                    self.ledger.close_always(&logins[0].origin, "`auth.all` cannot have a choice among its providers");
                }
                keys.insert(0, ("auth", json!({ "all": all })));
            }
            any => keys.insert(0, ("auth", one_or_many(any))),
        }

        let known = [("x-consumer-username", "{client}"), ("x-consumer-custom-id", "{client_ref}")];
        for header in CONSUMER_HEADERS {
            match known.iter().find(|(name, _)| *name == header && has_keys) {
                Some((_, placeholder)) => edits.set("request.set", header, (*placeholder).into()),
                None => edits.remove("request.remove", header),
            }
        }
        if let Some(login) = logins.first() {
            let how = if has_keys { "only `X-Consumer-Username` and `-Custom-ID`" } else { "`X-Shoal-Client` in place of `X-Consumer-*`" };
            self.ledger.differs(&login.origin, &format!("endpoints get {how}"));
        } else {
            // Without a login there is no consumer.
            of_consumers.clear();
        }
        keys.extend(self.limits(plugins.remove("rate-limiting"), of_consumers, &names));
        keys
    }

    fn key_providers(&mut self, config: &Entity) -> Vec<String> {
        config.classify(
            "key_names hide_credentials key_in_header key_in_query key_in_body anonymous",
            "run_on_preflight realm",
            &mut self.ledger,
        );
        self.needs_keys = true;
        if config.get("key_in_body") == true {
            self.ledger.lost(&config.origin("key_in_body"), "shoal looks for no key in a body");
        }
        if config.get("key_in_header") == false {
            self.ledger.differs(&config.origin("key_in_header"), "a key in the header counts, too");
        }
        let mut names = config.texts("key_names");
        names.extend(names.is_empty().then(|| "apikey".into()));
        let provider = |name: &String| {
            let mut keys: Keys = vec![("type", "api_key".into()), ("header", name.to_ascii_lowercase().into())];
            keys.extend((config.get("key_in_query") != false).then(|| ("query", name.clone().into())));
            keys.extend((config.get("hide_credentials") != true).then(|| ("forward", true.into())));
            self.output.define("auth", name, keys)
        };
        names.iter().map(provider).collect()
    }

    /// One for each credential. Its holder signs the tokens, so the consumer's `groups` are judged here, and not by what a token says.
    fn token_providers(&mut self, Plugin { origin, config, .. }: &Plugin, groups: Option<&[String]>) -> Vec<String> {
        let mut needless = "run_on_preflight realm".to_string();
        for (field, usual) in [("key_claim_name", json!("iss")), ("maximum_expiration", json!(0))] {
            if *config.get(field) == usual {
                needless += &format!(" {field}");
            }
        }
        config.classify(
            "uri_param_names cookie_names header_names secret_is_base64 claims_to_verify anonymous",
            &needless,
            &mut self.ledger,
        );
        let mut providers = Vec::new();
        for consumer in &self.entities.consumers {
            let is_member = |groups: &[String]| {
                owned(&self.entities.acls, "consumer", consumer).any(|it| groups.iter().any(|group| it.get("group") == group))
            };
            for secret in owned(&self.entities.jwt_secrets, "consumer", consumer).filter(|_| groups.is_none_or(is_member)) {
                providers.extend(self.token_provider(config, consumer, secret));
            }
        }
        if providers.is_empty() {
            self.ledger.close_always(origin, "the file has no credential that may pass; write a provider of type `jwt`");
        }
        providers
    }

    fn token_provider(&mut self, config: &Entity, consumer: &Entity, secret: &Entity) -> Option<String> {
        let origin = consumer.origin("jwt_secrets");
        let algorithm = secret.text("algorithm").unwrap_or_else(|| "HS256".into());
        let mut keys: Keys = vec![("type", "jwt".into()), ("issuer", text(&secret.text("key")?))];
        if algorithm.starts_with("HS") {
            let written = secret.text("secret").unwrap_or_default();
            let variable = written.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')).map(String::from);
            if variable.is_none() && !written.starts_with("{vault") && written.len() < SECRET_MIN {
                self.ledger
                    .close_always(&origin, &format!("shoal takes no secret of less than {SECRET_MIN} bytes; give its holder a new one"));
            }
            // Tokens show their issuer, but some use it as their secret.
            if secret.get("key") == secret.get("secret") {
                keys[1].1 = json!({ "env": variable_name(&format!("JWT_KEY_{}", consumer.name())) });
            }
            let variable = variable.unwrap_or_else(|| variable_name(&format!("JWT_SECRET_{}_{}", consumer.name(), secret.serial)));
            self.ledger.differs(&origin, &format!("the secret comes from the variable {variable}"));
            keys.push(("secret", json!({ "env": variable })));
            keys.extend((config.get("secret_is_base64") == true).then(|| ("secret_encoding", "base64".into())));
        } else {
            let file = format!("jwt-{}.pem", secret.serial);
            self.ledger.differs(&origin, &format!("save `rsa_public_key` as {file}"));
            keys.extend([("public_key", file.into()), ("audiences", json!(["*"]))]);
        }
        keys.extend((algorithm != "HS256").then(|| ("algorithms", algorithm.into())));
        let first = |field: &str| config.texts(field).into_iter().next();
        keys.extend(first("header_names").filter(|name| !name.eq_ignore_ascii_case("authorization")).map(|name| ("header", name.into())));
        let query = if config.get("uri_param_names").is_null() { Some("jwt".into()) } else { first("uri_param_names") };
        keys.extend(query.map(|name| ("query", name.into())));
        keys.extend(first("cookie_names").map(|name| ("cookie", name.into())));
        keys.extend([("client_claim", "iss".into()), ("forward", true.into()), ("leeway", "0s".into())]);
        if !config.texts("claims_to_verify").iter().any(|claim| claim == "exp") {
            self.ledger.differs(&config.origin("claims_to_verify"), "a token whose `exp` has passed is refused in any case");
            keys.push(("require_exp", false.into()));
        }
        Some(self.output.define("auth", &consumer.name(), keys))
    }

    /// A consumer's own limit takes the place of the general one.
    fn limits(&mut self, general: Option<Plugin>, of_consumers: Vec<Plugin>, logins: &[&str]) -> Keys {
        let mut limited = Vec::new();
        let mut plugins = Vec::new();
        for plugin in of_consumers {
            let consumer = self.entities.consumers.iter().find(|it| plugin.consumer.as_deref().is_some_and(|name| it.is_called(name)));
            // Other clients get a name that only the import knows.
            let client = consumer.and_then(|it| it.text("username")).filter(|name| crate::file::value::ConfigName::is_valid(name));
            match (plugin.origin.name.as_str(), client) {
                // `shoal keys import` takes them over.
                ("ip-restriction" | "request-termination", _) if logins == ["key-auth"] => {}
                ("rate-limiting", Some(client)) if logins == ["key-auth"] => {
                    plugins.push((Some(format!("client == '{client}'")), plugin));
                    limited.push(format!("'{client}'"));
                }
                _ => self.ledger.close(&plugin.origin, "it is for one consumer or group; see `plan` and `when` of a limit, and `require`"),
            }
        }
        plugins.extend(general.map(|general| ((!limited.is_empty()).then(|| format!("!(client in [{}])", limited.join(", "))), general)));
        let Some((_, last)) = plugins.last() else { return Keys::new() };
        let headers = if last.config.get("hide_client_headers") == true { json!([]) } else { json!(["kong"]) };
        let names: Vec<Value> = plugins.iter().flat_map(|(when, plugin)| self.windows(plugin, when.as_deref(), logins)).collect();
        vec![("limit", one_or_many(names)), ("limit_headers", headers)]
    }

    fn windows(&mut self, Plugin { origin, config, .. }: &Plugin, when: Option<&str>, logins: &[&str]) -> Vec<Value> {
        let needless = "fault_tolerant sync_rate error_code error_message redis redis_host redis_port redis_password redis_username redis_ssl \
            redis_ssl_verify redis_server_name redis_timeout redis_database";
        config.classify("second minute hour day month limit_by header_name policy hide_client_headers", needless, &mut self.ledger);
        let key = match config.text("limit_by").as_deref() {
            None | Some("consumer") if !logins.is_empty() => "client".into(),
            Some("credential") if logins == ["key-auth"] => "api_key".into(),
            Some("credential") if !logins.is_empty() => "client".into(),
            Some("service") if origin.place == "global" => {
                self.ledger.differs(&config.origin("limit_by"), "each route counts by itself");
                "route".into()
            }
            Some("service") => "all".into(),
            Some("header") => {
                self.ledger.differs(&config.origin("limit_by"), "requests without the header share one count");
                format!("header:{}", config.text("header_name").unwrap_or_default().to_ascii_lowercase())
            }
            _ => "client_ip".to_string(),
        };
        let mut names = Vec::new();
        for window in ["second", "minute", "hour", "day", "month"] {
            let Some(count) = config.text(window) else { continue };
            self.needs_state |= window != "second";
            let mut keys: Keys = match window {
                "second" => vec![("rate", text(&format!("{count}/s")))],
                _ => vec![("quota", text(&format!("{count}/{window}")))],
            };
            keys.push(("key", key.clone().into()));
            keys.extend(when.map(|when| ("when", when.into())));
            keys.extend(config.text("policy").is_none_or(|policy| policy == "local").then(|| ("scope", "node".into())));
            let owner = origin.place.split_once(' ').map_or(&*origin.place, |(_, name)| name);
            names.push(self.output.define_apart("limit", &format!("{owner} {window}"), origin.serial, keys).into());
        }
        if names.is_empty() {
            self.ledger.close(origin, "it names no window that shoal has");
        }
        names
    }
}
