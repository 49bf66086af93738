//! Which keys each type of provider has.

use crate::{
    check::login,
    file::{ConfigReader, auth::ProviderTable, value::ProviderKind},
    problem::codes,
    source_text::{Span, Spanned},
};

/// Keys that providers of all types have.
const COMMON: [&str; 3] = ["type", "plan", "mode"];

/// Reports keys of an `[auth.NAME]` table that belong to another type of provider: they would be
/// ignored, although the operator relies on them.
pub(super) fn check_keys(table: &ProviderTable, kind: ProviderKind, r: &mut ConfigReader<'_>) {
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

    #[rustfmt::skip]
    const INTROSPECTION: &[&str] = &[
        "issuer", "url", "cache", "timeout", "audience_claim", "client_id", "client_secret",
        "secret_in", "client_certificate", "client_key", "workload_identity",
    ];

    let (word, groups): (_, [&[&str]; 2]) = match kind {
        ProviderKind::ApiKey => (
            "api_key",
            [&["header", "query", "cookie", "stale_ok", "forward"], &[]],
        ),
        ProviderKind::Mtls => ("mtls", [&["client_name", "names", "clients"], &[]]),
        ProviderKind::Jwt => (
            "jwt",
            [
                TOKEN,
                &[
                    "issuer",
                    "jwks",
                    "public_key",
                    "secret",
                    "secret_encoding",
                    "algorithms",
                    "audience_claim",
                    "require_exp",
                ],
            ],
        ),
        ProviderKind::Entra => ("entra", [TOKEN, &["jwks", "tenants", "cloud"]]),
        ProviderKind::Introspection => ("introspection", [TOKEN, INTROSPECTION]),
        ProviderKind::Webhook => (
            "webhook",
            [
                &["sender", "secret", "secret_encoding", "tolerance", "header"],
                &[],
            ],
        ),
        ProviderKind::Oidc => {
            let of_tokens = &[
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
            ("oidc", [login::KEYS, of_tokens])
        }
        ProviderKind::Basic => ("basic", [&["file", "realm"], &[]]),
        ProviderKind::External => (
            "external",
            [
                &[
                    "url",
                    "protocol",
                    "timeout",
                    "request_headers",
                    "endpoint_headers",
                    "token",
                    "ca",
                ],
                &["renamed_headers", "login", "login_for", "cache"],
            ],
        ),
    };

    fn at<T>(value: &Option<Spanned<T>>) -> Option<Span> {
        value.as_ref().map(|value| value.at)
    }

    let with_default = |key: &str, at: Span| table.meta.is_written(key).then_some(at);
    let written = [
        ("header", at(&table.header)),
        ("query", at(&table.query)),
        ("cookie", at(&table.cookie)),
        ("stale_ok", with_default("stale_ok", table.stale_ok.at)),
        ("issuer", at(&table.issuer)),
        ("jwks", at(&table.jwks)),
        ("public_key", at(&table.public_key)),
        ("secret", at(&table.secret)),
        (
            "secret_encoding",
            with_default("secret_encoding", table.secret_encoding.at),
        ),
        ("audiences", at(&table.audiences)),
        ("algorithms", at(&table.algorithms)),
        ("leeway", with_default("leeway", table.leeway.at)),
        (
            "require_exp",
            with_default("require_exp", table.require_exp.at),
        ),
        ("forward", with_default("forward", table.forward.at)),
        ("tenants", at(&table.tenants)),
        ("cloud", with_default("cloud", table.cloud.at)),
        ("client_claim", at(&table.client_claim)),
        ("scopes_claim", at(&table.scopes_claim)),
        ("roles_claim", at(&table.roles_claim)),
        ("plan_claim", at(&table.plan_claim)),
        ("audience_claim", at(&table.audience_claim)),
        ("file", at(&table.file)),
        ("realm", at(&table.realm)),
        ("url", at(&table.url)),
        ("protocol", with_default("protocol", table.protocol.at)),
        ("timeout", with_default("timeout", table.timeout.at)),
        (
            "request_headers",
            with_default("request_headers", table.request_headers.at),
        ),
        (
            "endpoint_headers",
            with_default("endpoint_headers", table.endpoint_headers.at),
        ),
        (
            "renamed_headers",
            with_default("renamed_headers", table.renamed_headers.at),
        ),
        ("login", at(&table.login)),
        ("login_for", with_default("login_for", table.login_for.at)),
        ("token", at(&table.token)),
        ("sender", at(&table.sender)),
        ("tolerance", with_default("tolerance", table.tolerance.at)),
        (
            "client_name",
            with_default("client_name", table.client_name.at),
        ),
        ("names", at(&table.names)),
        ("client_id", at(&table.client_id)),
        ("client_secret", at(&table.client_secret)),
        ("client_certificate", at(&table.client_certificate)),
        ("client_key", at(&table.client_key)),
        (
            "workload_identity",
            with_default("workload_identity", table.workload_identity.at),
        ),
        ("discovery", at(&table.discovery)),
        ("id_token_hint", at(&table.id_token_hint)),
        ("logout_url", at(&table.logout_url)),
        (
            "logout_parameters",
            with_default("logout_parameters", table.logout_parameters.at),
        ),
        ("after_logout", at(&table.after_logout)),
        ("scopes", with_default("scopes", table.scopes.at)),
        (
            "parameters",
            with_default("parameters", table.parameters.at),
        ),
        ("session", with_default("session", table.session.at)),
        ("path", with_default("path", table.path.at)),
        ("userinfo", at(&table.userinfo)),
        ("ca", at(&table.ca)),
        ("clients", at(&table.clients)),
        ("cache", at(&table.cache)),
        ("secret_in", at(&table.secret_in)),
    ];

    let known = || COMMON.iter().chain(groups.into_iter().flatten()).copied();
    for (key, at) in written {
        if let Some(at) = at
            && !known().any(|known| known == key)
        {
            let message = format!("`{key}` has no meaning for a provider of type `{word}`");
            let keys = known().collect::<Vec<_>>().join(", ");
            r.problems
                .error(codes::OTHER_PROVIDER_TYPE, at, message)
                .help(format!("its keys are {keys}"));
        }
    }
}
