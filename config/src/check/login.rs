//! Checks a provider of type `oidc`.

use super::provider::{claim_names, path, required, url};
use crate::{
    ClaimNames, EntraCloud, LoginPolicy, SESSION_MAX, TokenAlgorithm, TokenIssuer, TokenKeySource, TokenPolicy,
    file::{ConfigReader, auth::ProviderTable},
    problem::codes,
    source_text::Spanned,
};
use std::sync::Arc;

/// shoal writes these itself, or could not read the answer to them.
#[rustfmt::skip]
const OWN_PARAMETERS: [&str; 11] = [
    "client_id", "redirect_uri", "response_type", "response_mode", "scope", "state", "nonce", "code_challenge", "code_challenge_method", "request",
    "request_uri",
];

pub(super) fn policy(table: &ProviderTable, r: &mut ConfigReader<'_>) -> Option<LoginPolicy> {
    let issuer = required(table.issuer.as_ref(), "issuer", "its address, as in https://login.example.com", table, r);
    let issuer = issuer.and_then(|written| issuer_address(written, r));
    let client_id = required(table.client_id.as_ref(), "client_id", "the id that the issuer has given to this application", table, r);
    if table.session.value > SESSION_MAX {
        let problem = r.problems.error(codes::OUT_OF_RANGE, table.session.at, "a session lasts at most 24h");
        problem.help("the next login needs no password while the issuer's own session lasts");
    }
    let is_segment = |it: &str| it.starts_with(|c: char| c != '.') && it.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    if !table.path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment)) {
        let problem =
            r.problems.error(codes::BAD_PATH, table.path.at, format!("the pages of a login cannot be below `{}`", table.path.value));
        problem.help("write a path of letters, digits and `-` without a slash at its end, as in \"/login\"");
    }
    for (name, _) in table.parameters.0.iter().filter(|(name, _)| OWN_PARAMETERS.contains(&&*name.value)) {
        let problem = r.problems.error(codes::CONTRADICTION, name.at, format!("`{}` cannot be among `parameters`", name.value));
        problem.help("shoal writes it; scopes belong into `scopes`");
    }
    let mut scopes: Vec<Arc<str>> = vec!["openid".into()];
    for scope in table.scopes.0.iter().flat_map(|written| written.split_whitespace()) {
        if !scopes.iter().any(|known| **known == *scope) {
            scopes.push(scope.into());
        }
    }
    let issuer = issuer?;
    let client_id = client_id?.value.clone();
    let names = claim_names(table);
    let tokens = TokenPolicy {
        keys: TokenKeySource::Discovery(issuer.clone()),
        issuer: TokenIssuer::Exact(issuer.clone()),
        audiences: vec![client_id.clone()],
        algorithms: {
            use TokenAlgorithm::{EdDsa, Es256, Es384, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};
            vec![Rs256, Rs384, Rs512, Ps256, Ps384, Ps512, Es256, Es384, EdDsa]
        },
        leeway: table.leeway.0,
        // Older issuers write no `exp` into logout tokens.
        is_exp_optional: true,
        is_of_login: true,
        forward: table.forward.value,
        // With the application as their client, all users would share limits and cached responses.
        claims: ClaimNames { client: names.client.or_else(|| Some("sub".into())), ..names },
        ca: path(table.ca.as_ref()),
    };
    Some(LoginPolicy {
        asks_userinfo: table.userinfo.as_ref().map_or(entra_tenant(&issuer).is_none(), |written| written.value),
        issuer,
        client_id,
        client_secret: table.client_secret.as_ref().map(|secret| secret.value.clone()),
        scopes,
        parameters: table.parameters.0.iter().map(|(name, value)| (name.value.clone(), value.value.clone())).collect(),
        session: table.session.value,
        path: table.path.value.clone(),
        tokens: Arc::new(tokens),
    })
}

fn issuer_address(written: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let help = match (written.split_once("/.well-known/"), entra_tenant(written)) {
        (Some((issuer, _)), _) => format!("write {issuer}"),
        (_, Some("common" | "organizations")) => "write the id of your tenant: https://login.microsoftonline.com/TENANT/v2.0".into(),
        _ => return url(written, r),
    };
    r.problems.error(codes::BAD_URL, written.at, format!("no token names `{}` as its issuer", written.value)).help(help);
    None
}

fn entra_tenant(issuer: &str) -> Option<&str> {
    let mut parts = issuer.strip_prefix("https://")?.split('/');
    let clouds = [EntraCloud::Global, EntraCloud::UsGovernment, EntraCloud::China];
    parts.next().filter(|host| clouds.iter().any(|cloud| cloud.authority() == *host)).and(parts.next())
}
