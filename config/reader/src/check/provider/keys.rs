//! Which keys each type of provider has.

use crate::{
    check::{login, route::span_of},
    file::{ConfigReader, auth::ProviderTable, value::ProviderKind},
};
use config::{problem::codes, source_text::Span};

/// Keys that providers of all types have.
const COMMON: [&str; 3] = ["type", "plan", "mode"];

/// Keys of the types `jwt`, `entra` and `introspection`.
const TOKEN: &[&str] = &[
    "header",
    "query",
    "cookie",
    "clients",
    "audiences",
    "leeway",
    "forward",
    "client_claim",
    "scopes_claim",
    "roles_claim",
    "plan_claim",
    "ca",
];

const INTROSPECTION: &[&str] = &[
    "issuer",
    "url",
    "cache",
    "timeout",
    "audience_claim",
    "access_tokens_only",
    "client_id",
    "client_secret",
    "secret_in",
    "client_certificate",
    "client_key",
    "client_key_id",
    "workload_identity",
];

const JWT: &[&str] = &[
    "issuer",
    "jwks",
    "public_key",
    "secret",
    "secret_encoding",
    "algorithms",
    "audience_claim",
    "require_exp",
];

/// Keys of the type `oidc` that concern its tokens.
const OIDC_TOKEN: &[&str] = &[
    "stale_ok",
    "leeway",
    "forward",
    "client_claim",
    "roles_claim",
    "plan_claim",
    "ca",
    "jwks",
    "tenants",
];

const EXTERNAL: &[&str] = &[
    "url",
    "protocol",
    "timeout",
    "request_headers",
    "endpoint_headers",
    "token",
    "ca",
    "renamed_headers",
    "login",
    "login_for",
    "cache",
];

const ENTRA: &[&str] = &["jwks", "tenants", "cloud"];
const API_KEY: &[&str] = &["header", "query", "cookie", "stale_ok", "forward"];
const MTLS: &[&str] = &["client_name", "names", "clients"];
const WEBHOOK: &[&str] = &["sender", "secret", "secret_encoding", "tolerance", "header"];
const BASIC: &[&str] = &["file", "realm"];

/// Reports keys of an `[auth.NAME]` table that belong to another type of provider: they would be
/// ignored, although the operator relies on them.
pub(super) fn check_keys(table: &ProviderTable, kind: ProviderKind, r: &mut ConfigReader<'_>) {
    let (type_name, keys) = name_and_keys(kind);
    let allowed = [&COMMON[..], &keys].concat();

    for (key, at) in written_keys(table) {
        if let Some(at) = at
            && !allowed.contains(&key)
        {
            let message = format!("`{key}` does not apply to providers of type `{type_name}`");
            r.problems
                .error(codes::OTHER_PROVIDER_TYPE, at, message)
                .help(format!(
                    "check the provider's type; its keys are {}",
                    allowed.join(", ")
                ));
        }
    }
}

/// Returns the name of a type of provider, and the keys that it has besides [`COMMON`].
fn name_and_keys(kind: ProviderKind) -> (&'static str, Vec<&'static str>) {
    match kind {
        ProviderKind::ApiKey => ("api_key", API_KEY.to_vec()),
        ProviderKind::Mtls => ("mtls", MTLS.to_vec()),
        ProviderKind::Jwt => ("jwt", [TOKEN, JWT].concat()),
        ProviderKind::Entra => ("entra", [TOKEN, ENTRA].concat()),
        ProviderKind::Introspection => ("introspection", [TOKEN, INTROSPECTION].concat()),
        ProviderKind::Webhook => ("webhook", WEBHOOK.to_vec()),
        ProviderKind::Oidc => ("oidc", [login::KEYS, OIDC_TOKEN].concat()),
        ProviderKind::Basic => ("basic", BASIC.to_vec()),
        ProviderKind::External => ("external", EXTERNAL.to_vec()),
    }
}

/// Returns each key that only some types of provider have, with its location if it is written.
fn written_keys(table: &ProviderTable) -> Vec<(&'static str, Option<Span>)> {
    // A key with a default has a value even if it is not written.
    let with_default = |key, at| (key, table.meta.is_written(key).then_some(at));

    vec![
        ("header", span_of(&table.header)),
        ("query", span_of(&table.query)),
        ("cookie", span_of(&table.cookie)),
        with_default("stale_ok", table.stale_ok.at),
        ("issuer", span_of(&table.issuer)),
        ("jwks", span_of(&table.jwks)),
        ("public_key", span_of(&table.public_key)),
        ("secret", span_of(&table.secret)),
        with_default("secret_encoding", table.secret_encoding.at),
        ("audiences", span_of(&table.audiences)),
        ("algorithms", span_of(&table.algorithms)),
        with_default("leeway", table.leeway.at),
        with_default("require_exp", table.require_exp.at),
        with_default("forward", table.forward.at),
        ("tenants", span_of(&table.tenants)),
        with_default("cloud", table.cloud.at),
        ("client_claim", span_of(&table.client_claim)),
        ("scopes_claim", span_of(&table.scopes_claim)),
        ("roles_claim", span_of(&table.roles_claim)),
        ("plan_claim", span_of(&table.plan_claim)),
        ("audience_claim", span_of(&table.audience_claim)),
        with_default("access_tokens_only", table.access_tokens_only.at),
        ("file", span_of(&table.file)),
        ("realm", span_of(&table.realm)),
        ("url", span_of(&table.url)),
        with_default("protocol", table.protocol.at),
        with_default("timeout", table.timeout.at),
        with_default("request_headers", table.request_headers.at),
        with_default("endpoint_headers", table.endpoint_headers.at),
        with_default("renamed_headers", table.renamed_headers.at),
        ("login", span_of(&table.login)),
        with_default("login_for", table.login_for.at),
        ("token", span_of(&table.token)),
        ("sender", span_of(&table.sender)),
        with_default("tolerance", table.tolerance.at),
        with_default("client_name", table.client_name.at),
        ("names", span_of(&table.names)),
        ("client_id", span_of(&table.client_id)),
        ("client_secret", span_of(&table.client_secret)),
        ("client_certificate", span_of(&table.client_certificate)),
        ("client_key", span_of(&table.client_key)),
        ("client_key_id", span_of(&table.client_key_id)),
        with_default("workload_identity", table.workload_identity.at),
        ("discovery", span_of(&table.discovery)),
        ("id_token_hint", span_of(&table.id_token_hint)),
        ("logout_url", span_of(&table.logout_url)),
        with_default("logout_parameters", table.logout_parameters.at),
        ("after_logout", span_of(&table.after_logout)),
        with_default("scopes", table.scopes.at),
        with_default("parameters", table.parameters.at),
        with_default("session", table.session.at),
        with_default("path", table.path.at),
        ("userinfo", span_of(&table.userinfo)),
        ("ca", span_of(&table.ca)),
        ("clients", span_of(&table.clients)),
        ("cache", span_of(&table.cache)),
        ("secret_in", span_of(&table.secret_in)),
    ]
}
