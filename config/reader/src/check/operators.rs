//! Checks `[[admin.operators]]`, once the auth providers that it refers to have been checked. Also
//! checks the `documents` key, which restricts an operator or an admin token to some configuration
//! documents.

use super::{Definitions, NamedTables, provider};
use crate::file::{
    ConfigReader, OperatorTable,
    auth::ProviderTable,
    reader::TableMeta,
    value::{OneOrMany, SpannedList},
};
use config::{
    AdminConfig, AdminRole, AuthMethod, AuthProvider, OperatorRule, ProviderName, TokenKeySource,
    check_confinement, gateway::OPERATORS_PREFIX, problem::codes, source_text::Spanned,
};
use std::sync::Arc;

/// Checks `[[admin.operators]]` for a node that serves configuration documents, stores them in
/// `admin`, and returns their auth providers. These get names that no document can define.
pub(super) fn own_providers(
    written: &SpannedList<OperatorTable>,
    tables: NamedTables<ProviderTable>,
    admin: Option<&mut AdminConfig>,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<AuthProvider>> {
    let mut providers = Definitions::new("provider", "[auth.NAME]", tables, r, provider::provider);
    if let Some(admin) = admin {
        admin.operators = rules(written, admin.bind.is_some(), &mut providers, r);
        for rule in &mut admin.operators {
            rule.auth = prefixed(&rule.auth);
        }
    }

    let mut renamed = Vec::new();
    for provider in providers.into_values() {
        renamed.push(Arc::new(AuthProvider {
            name: prefixed(&provider.name),
            ..AuthProvider::clone(&provider)
        }));
    }

    renamed
}

fn prefixed(name: &ProviderName) -> ProviderName {
    ProviderName::new(format!("{OPERATORS_PREFIX}{name}"))
}

pub(super) fn rules(
    written: &SpannedList<OperatorTable>,
    is_admin_enabled: bool,
    providers: &mut Definitions<AuthProvider>,
    r: &mut ConfigReader<'_>,
) -> Vec<OperatorRule> {
    if let Some(first) = written.first()
        && !is_admin_enabled
    {
        let problem = r.problems.warning(
            codes::INACTIVE_SETTING,
            first.at,
            "[[admin.operators]] has no effect, because the admin API is disabled",
        );
        problem.help("remove `enabled = false`, or remove the operators");
    }

    written
        .iter()
        .filter_map(|table| rule(table, providers, r))
        .collect()
}

fn rule(
    table: &Spanned<OperatorTable>,
    providers: &mut Definitions<AuthProvider>,
    r: &mut ConfigReader<'_>,
) -> Option<OperatorRule> {
    check_claims(table, r);
    if let Some(roles) = &table.roles
        && roles.0.is_empty()
    {
        r.problems
            .error(
                codes::EMPTY,
                roles.at,
                "`roles` is empty, so this operator has no permissions",
            )
            .help("add a role, for example `roles = \"viewer\"`");
    }

    let auth = table.auth.as_ref()?;
    let provider = providers.resolve(auth, codes::UNKNOWN_PROVIDER, r)??;
    check_provider(&provider, auth, r);

    let roles = &table.roles.as_ref()?.0;
    let roles: Vec<AdminRole> = roles.iter().map(|role| role.value).collect();
    let claims = &table.claims.as_ref()?.0;

    Some(OperatorRule {
        auth: provider.name.clone(),
        claims: claims
            .iter()
            .map(|(name, values)| (name.value.clone(), values.0.clone()))
            .collect(),
        documents: confinement(table.documents.as_ref(), &roles, &table.meta, r),
        roles,
    })
}

/// Reports `claims` that would let more tokens pass than is likely meant.
fn check_claims(table: &OperatorTable, r: &mut ConfigReader<'_>) {
    let Some(claims) = &table.claims else { return };
    if claims.0.is_empty() {
        let message = "`claims` is empty, so anyone with a token from this provider would be an \
                       operator";
        let help = "require a claim that only operators have, for example `claims = { groups = \
                    \"platform\" }`";
        r.problems
            .error(codes::EMPTY, claims.at, message)
            .help(help);
    }
}

/// Reports a provider by which operators cannot authenticate. `auth` is the key that names it.
fn check_provider(provider: &AuthProvider, auth: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) {
    if !matches!(provider.method, AuthMethod::Token(_)) {
        let message = format!(
            "operators must authenticate with tokens, but provider `{}` does not accept tokens",
            auth.value
        );
        r.problems
            .error(codes::CONTRADICTION, auth.at, message)
            .help("use a provider of type `jwt` or `entra`");
    }

    if provider.introspection().is_some() {
        let problem = r.problems.error(
            codes::CONTRADICTION,
            auth.at,
            "operators cannot use token introspection, because the admin API must keep working \
             when the issuer is down",
        );
        problem.help("use a provider of type `jwt` or `entra`");
    }

    if matches!(
        &provider.method,
        AuthMethod::Token(policy) if policy.keys == TokenKeySource::Cluster
    ) {
        // shoal issues these tokens itself, with scopes and roles that a `client-admin` chooses.
        // That role must not be able to make operators.
        let problem = r.problems.error(
            codes::CONTRADICTION,
            auth.at,
            "tokens issued by `/auth` are valid only for routes, not for the admin API",
        );
        problem.help(
            "grant users an admin role instead: `shoal users change NAME --admin-role viewer`",
        );
    }
}

/// Returns the patterns in `documents` of an operator or an admin token. Reports an error if these
/// roles cannot be restricted to documents.
pub(super) fn confinement(
    written: Option<&Spanned<OneOrMany<Arc<str>>>>,
    roles: &[AdminRole],
    table: &TableMeta,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<Arc<str>>> {
    let written = written?;
    let patterns: Vec<_> = written
        .0
        .iter()
        .map(|pattern| Arc::clone(&pattern.value))
        .collect();

    if let Err(why) = check_confinement(roles, &patterns)
        && table.has_valid(&["roles", "documents"])
    {
        r.problems
            .error(codes::BAD_CONFINEMENT, written.at, why)
            .help("use `roles = \"config-admin\"` with `documents = [\"orders*\"]`, for example");
    }

    Some(patterns)
}
