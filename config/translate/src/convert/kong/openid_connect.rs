//! Converts Kong's `openid-connect` plugin: authentication with JWT bearer tokens, and browser
//! login.

use super::{Converter, entities::Entity, plugins::Plugin, transformers::Edits};
use crate::convert::{
    secrets::variable_name,
    toml_text::{Keys, text},
};
use serde_json::{Value, json};

const CONVERTED: &str = "issuer auth_methods client_id client_secret scopes scopes_required \
                         scopes_claim audience_required roles_required roles_claim groups_required \
                         groups_claim upstream_headers_claims upstream_headers_names redirect_uri \
                         leeway anonymous";

/// Prefixes of the `openid-connect` plugin's fields that say how Kong talks to the issuer, keeps
/// sessions and answers refusals. These fields neither admit nor refuse a caller.
const NEEDLESS_STARTS: &str = "session_ cache_ cluster_cache redis token_ logout_ login_ \
                               downstream_ authorization_ unauthorized_ forbidden_ unexpected_ \
                               introspection_ userinfo_ revocation_ end_session_ discovery_ \
                               rediscovery_ response_ refresh_ client_ password_ bearer_token_ \
                               id_token_ verify_ http_ https_ no_proxy ssl_verify timeout \
                               keepalive display_errors expose_error_code hide_credentials \
                               run_on_preflight credential_claim consumer_by consumer_optional \
                               preserve_query_args reverify search_user_info \
                               resolve_distributed_claims jwt_session_ enable_hs_signatures \
                               ignore_signature disable_session using_pseudo_issuer \
                               by_username_ignore_case issuers_allowed tls_client_auth_ \
                               upstream_access_token_header introspect_ dpop_ \
                               proof_of_possession_auth audience";

impl Converter<'_> {
    /// Defines the providers for an `openid-connect` plugin and returns their names. Adds what the
    /// route requires of callers to `keys`.
    pub(super) fn openid_providers(
        &mut self,
        Plugin { origin, config, .. }: &Plugin,
        keys: &mut Keys,
        edits: &mut Edits,
    ) -> Vec<String> {
        let is_needless = |(name, value): &(&String, &Value)| match &***name {
            "introspect_jwt_tokens" => **value != true,
            "audience_claim" => **value == json!(["aud"]),
            "consumer_claim" | "consumer_claims" => config.get("consumer_optional") == true,
            _ => {
                **value == false
                    || **value == "off"
                    || NEEDLESS_STARTS
                        .split_whitespace()
                        .any(|start| name.starts_with(start))
            }
        };

        let is_converted = |name: &str| CONVERTED.split_whitespace().any(|own| own == name);
        let needless: Vec<&str> = config
            .fields
            .iter()
            .filter(is_needless)
            .map(|(name, _)| &**name)
            .filter(|name| !is_converted(name))
            .collect();
        config.classify(CONVERTED, &needless.join(" "), &mut self.ledger);

        let Some(issuer) = config.text("issuer") else {
            self.ledger.close_always(origin, "it names no issuer");
            return Vec::new();
        };

        let issuer = issuer.trim_end_matches("/.well-known/openid-configuration");
        let claim = |field: &str, key| {
            Some(config.texts(field).join("."))
                .filter(|name| !name.is_empty())
                .map(|name| (key, Value::from(name)))
        };

        let mut common: Keys = vec![("issuer", text(issuer)), ("forward", true.into())];
        common.extend(claim("roles_claim", "roles_claim").filter(|(_, name)| name != "roles"));
        common.push((
            "leeway",
            format!("{}s", config.text("leeway").unwrap_or_else(|| "0".into())).into(),
        ));

        let methods = config.texts("auth_methods");
        let has = |method: &str| methods.is_empty() || methods.iter().any(|own| own == method);
        let audiences = Some(config.texts("audience_required")).filter(|all| !all.is_empty());
        let mut names = Vec::new();
        if has("bearer") {
            if audiences
                .iter()
                .flatten()
                .any(|audience| audience.contains(' '))
            {
                self.ledger.close(
                    &config.origin("audience_required"),
                    "one of `audiences` suffices; write several as `require`",
                );
            }

            let mut own = [vec![("type", "jwt".into())], common.clone()].concat();
            own.push((
                "audiences",
                audiences.clone().map_or(json!(["*"]), |all| {
                    all.iter().map(|audience| text(audience)).collect()
                }),
            ));
            own.extend(claim("scopes_claim", "scopes_claim").filter(|(_, name)| name != "scope"));
            names.push(self.output.define("auth", "bearer", own));
        }

        if let Some(client) = config.texts("client_id").first()
            && has("authorization_code")
        {
            self.needs_state = true;
            self.ledger.differs(
                &config.origin("redirect_uri"),
                "register /login/callback of each host at the issuer",
            );

            if audiences.is_some() {
                self.ledger.differs(
                    &config.origin("audience_required"),
                    "a login has to be for `client_id`, whatever its access token is for",
                );
            }

            let mut own = [
                vec![("type", "oidc".into()), ("client_id", text(client))],
                common,
            ]
            .concat();

            if let Some(secret) = config.texts("client_secret").first() {
                let variable = text(secret)
                    .get("env")
                    .cloned()
                    .unwrap_or_else(|| variable_name(&format!("client secret {client}")).into());
                self.ledger.differs(
                    &config.origin("client_secret"),
                    &format!(
                        "the secret comes from the variable {}",
                        variable.as_str().unwrap_or_default()
                    ),
                );
                own.push(("client_secret", json!({ "env": variable })));
            }

            own.push((
                "scopes",
                config
                    .texts("scopes")
                    .into_iter()
                    .filter(|scope| scope != "openid")
                    .collect(),
            ));
            names.push(self.output.define("auth", "login", own));
        }

        if names.is_empty() {
            self.ledger.close_always(
                &config.origin("auth_methods"),
                "only `bearer` and `authorization_code` are converted",
            );
        } else if methods.is_empty()
            || methods
                .iter()
                .any(|method| !["bearer", "authorization_code", "session"].contains(&&**method))
        {
            self.ledger.differs(
                &config.origin("auth_methods"),
                "callers need a token that is a JWT, or a login; other methods get 401",
            );
        }

        keys.extend(
            self.required(config, "scopes_required")
                .map(|values| ("scopes", values)),
        );
        keys.extend(
            self.required(config, "roles_required")
                .map(|values| ("roles", values)),
        );

        let groups = claim("groups_claim", "").map_or("groups".into(), |(_, name)| {
            name.as_str().unwrap_or_default().to_string()
        });
        keys.extend(
            self.required(config, "groups_required")
                .map(|values| ("claims", json!({ groups: values }))),
        );

        for (claim, header) in config
            .texts("upstream_headers_claims")
            .iter()
            .zip(config.texts("upstream_headers_names"))
        {
            edits.set(
                "request.set",
                &header.to_ascii_lowercase(),
                format!("{{claim.{claim}}}").into(),
            );
        }

        names
    }

    /// Converts a plugin field that lists required values. In Kong, a caller needs all the
    /// space-separated values of at least one entry.
    fn required(&mut self, config: &Entity, field: &str) -> Option<Value> {
        match &config.texts(field)[..] {
            [] => None,
            [all] => Some(all.split_whitespace().collect()),
            any if any.iter().all(|value| !value.contains(' ')) => Some(json!({ "any": any })),
            _ => {
                self.ledger.close(
                    &config.origin(field),
                    "a route asks for all values or for one; write this choice as `require`",
                );
                None
            }
        }
    }
}
