//! Lets an operator end all sessions of a user, and have cached answers about callers forgotten.

use super::clients::reply_when_held;
use crate::exchange::{
    error::AdminError,
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use actors::credentials::{caller_name::CallerName, forgotten::EVERYBODY, session::SessionMark};
use api::auth::{CallerToForget, EndedSessions, ForgottenCaller, LogoutOrder};
use config::{AuthMethod, GatewayConfig};
use records::{audit::AuditChanges, clients::ChangeError};
use std::collections::BTreeSet;

const NAME_MAX: usize = 255;

impl AdminRequest<'_> {
    pub(crate) fn forget_caller(self) -> AdminResult<ForgottenCaller> {
        let wait = self.query.wait()?;
        let CallerToForget { client } = self.body()?;
        let name = client.as_deref().unwrap_or(EVERYBODY);
        if client.is_some() {
            check_name("client", name)?;
        }

        let gateway = self.gateway();
        let names: Vec<_> = spellings(name)
            .flat_map(|name| names_in_caches(name, &gateway))
            .collect();
        let warning = names
            .is_empty()
            .then(|| format!("no provider or service caches results for caller `{name}`"));

        // Another node may have another configuration.
        let as_typed: Vec<_> = spellings(name).collect();
        let changed = self
            .node
            .records
            .forget_answers(
                if names.is_empty() { &as_typed } else { &names },
                &self.operator.name,
            )
            .map_err(ChangeError::from)?;
        self.node.replicate(&changed);

        let audited = AuditChanges::summary(
            "forgotten",
            client.clone().unwrap_or_else(|| "all callers".into()),
        );

        Ok(reply_when_held(wait, &changed, move |held_by| {
            Reply::json(&ForgottenCaller {
                client: client.clone(),
                warning: warning.clone(),
                held_by,
            })
        })
        .audited(audited))
    }

    pub(crate) fn end_sessions(self) -> AdminResult<EndedSessions> {
        let wait = self.query.wait()?;
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        let LogoutOrder { user, provider } = self.body()?;
        let user = user.as_str();
        check_name("user", user)?;

        let gateway = self.gateway();
        let mut logins = Vec::new();
        for user in spellings(user) {
            logins.extend(logins_of(user, provider.as_deref(), &gateway).map_err(invalid)?);
        }

        // Each provider has a record of its own.
        let mut changed = Vec::new();
        for (login, own_name) in &logins {
            let ended = self.node.records.end_sessions(
                login,
                SessionMark::User(own_name),
                Some(own_name),
                &self.operator.name,
            );
            let ended = ended.map_err(ChangeError::from)?;
            self.node.replicate(&ended);
            changed.extend(ended);
        }

        let providers: BTreeSet<_> = logins.iter().map(|(login, _)| login.to_string()).collect();
        let mut content = EndedSessions {
            user: user.into(),
            providers: providers.into_iter().collect(),
            warning: CallerName::parse(user, &gateway.providers).why_prefix_is_doubtful(),
            held_by: None,
        };
        let reply = reply_when_held(wait, &changed, move |held_by| {
            content.held_by = held_by;
            Reply::json(&content)
        });

        Ok(reply.audited(AuditChanges::summary("signed_out", user.to_string())))
    }
}

fn check_name(field: &str, name: &str) -> Result<(), AdminError> {
    let is_valid =
        (1..=NAME_MAX).contains(&name.trim().len()) && !name.trim().contains(char::is_control);
    if is_valid {
        return Ok(());
    }

    Err(AdminError::InvalidBody {
        detail: format!(
            "`{field}` must be a name of 1 to {NAME_MAX} bytes without control characters"
        ),
    })
}

/// Returns a name without the spaces at its ends, which are usually pasted by mistake, and as typed
/// if it has any, because a subject may have them.
fn spellings(typed: &str) -> impl Iterator<Item = &str> {
    let trimmed = typed.trim();
    let has_spaces =
        trimmed != typed && typed.len() <= NAME_MAX && !typed.contains(char::is_control);
    [trimmed].into_iter().chain(has_spaces.then_some(typed))
}

/// Returns the names under which cached answers about a caller are kept. Empty if there can be
/// none.
fn names_in_caches<'a>(typed: &'a str, gateway: &'a GatewayConfig) -> Vec<&'a str> {
    let name = CallerName::parse(typed, &gateway.providers);
    let exchanges: Vec<_> = gateway
        .services
        .iter()
        .filter_map(|service| service.token_exchange())
        .collect();

    let mut names = Vec::new();
    for provider in &gateway.providers {
        if provider.introspection().is_some() {
            names.extend(name.at(provider));
        }

        // These get the caller after `clients` of its provider was applied.
        let is_exchanged = exchanges.iter().any(|it| it.takes_tokens_of(provider));
        if is_exchanged && let Some(own_name) = name.at(provider) {
            names.extend([typed, own_name]);
        }
        if matches!(provider.method, AuthMethod::External(_)) {
            names.push(typed);
            names.extend(name.at(provider));
        }
    }

    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the logins at which a user of this name can have sessions, each with its own name for
/// the user. `Err` says why there is none.
fn logins_of<'a>(
    user: &'a str,
    only: Option<&str>,
    gateway: &'a GatewayConfig,
) -> Result<Vec<(&'a str, &'a str)>, String> {
    let name = CallerName::parse(user, &gateway.providers);
    let mut has_login = false;
    let mut logins = Vec::new();
    for provider in &gateway.providers {
        let login = provider.name.as_str();
        if provider.login().is_some() && only.is_none_or(|only| only == login) {
            has_login = true;
            logins.extend(name.at(provider).map(|own_name| (login, own_name)));
        }
    }

    match name.provider() {
        _ if !logins.is_empty() => Ok(logins),
        Some(other) if has_login => Err(format!(
            "`{user}` authenticates with provider `{}` and has no matching browser session to \
             revoke; use `shoal bans add --client` to block this caller",
            other.name
        )),
        _ => Err(
            "no matching provider of type `oidc` on this node; run `shoal auth status` to list \
             providers"
                .into(),
        ),
    }
}
