//! Gives an assumed caller, of a test or of `shoal explain --as`, the identity that its credential
//! would prove.

use super::{
    api_key_format::ApiKeyId,
    api_keys::{ApiKeyRegistry, KeyRefusal},
    certificate::PresentedCertificate,
    claims::Claims,
    identity::{Client, Credential, Identity, UNNAMED_CLIENT},
    record_content::ClientProfile,
    token_verifier::identity_of,
};
use config::{
    AssumedCaller, AuthMethod, AuthProvider, AuthRule, ClientNames, Route, TokenKeySource,
    TokenPolicy,
};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The client of a caller that names none.
const UNNAMED: &str = "test";

/// Whether the caller has a credential for this provider of `route`, one of `all`.
pub fn has_credential_for(
    caller: &AssumedCaller,
    provider: &AuthProvider,
    (route, all): (&Route, &[Arc<AuthProvider>]),
) -> bool {
    let name = provider.name.as_str();
    match &provider.method {
        // The former reads the caller's certificate, and the latter is asked.
        AuthMethod::Certificate(_) | AuthMethod::External(_) => false,
        _ if !caller.auth.is_empty() => caller.auth.iter().any(|named| **named == *name),
        AuthMethod::Webhook(_) => caller.client.as_deref() == Some(name),
        AuthMethod::Token(_) | AuthMethod::Login(_) => caller.has_credential(),
        AuthMethod::ApiKey | AuthMethod::Basic { .. } => {
            // Accepting the caller first would hide the claims and roles of its token.
            let has_token = !caller.claims.is_empty() || !caller.roles.is_empty();
            let takes_token =
                |it: &Arc<AuthProvider>| it.method.has_claims() && route.has_provider(&it.name);
            let shows_token =
                has_token && route.auth_rule != AuthRule::All && all.iter().any(takes_token);
            caller.has_credential() && !shows_token
        }
    }
}

/// Returns as much of the caller as a credential of this provider can carry.
pub fn identity(
    caller: &AssumedCaller,
    provider: &AuthProvider,
    records: &ApiKeyRegistry,
) -> Result<Identity, KeyRefusal> {
    let without_record = |name: Arc<str>, credential: fn(Arc<str>) -> Credential| {
        let client = Arc::new(Client::external(name.clone()));
        Identity::new(client, credential(name), Vec::new(), None)
    };

    let name = caller.client.clone().unwrap_or_else(|| UNNAMED.into());
    let identity = match (&provider.method, provider.token_policy()) {
        (_, Some(policy)) => of_token(caller, provider, policy, records),
        (AuthMethod::Basic { .. }, _) => without_record(name, Credential::Password),
        (AuthMethod::Webhook(_), _) => {
            without_record(provider.name.as_str().into(), Credential::Webhook)
        }
        _ => Identity::new(
            with_record(name, caller, records),
            Credential::ApiKey(ApiKeyId::new(0)),
            caller.scopes.clone(),
            caller.plan.clone(),
        ),
    };

    if identity.client.is_shut_out() {
        return Err(KeyRefusal::Disabled);
    }
    Ok(identity)
}

fn of_token(
    caller: &AssumedCaller,
    provider: &AuthProvider,
    policy: &TokenPolicy,
    records: &ApiKeyRegistry,
) -> Identity {
    let claimed = identity_of(Claims::new(caller.claims.clone()), &policy.claims, None);
    let name = match (&caller.client, caller.claims.is_empty()) {
        (Some(name), _) => name.clone(),
        (None, true) => UNNAMED.into(),
        (None, false) => claimed.client.name.clone(),
    };
    let credential = match claimed.credential.id() {
        UNNAMED_CLIENT => Credential::Token(name.clone()),
        _ => claimed.credential.clone(),
    };

    let has_record =
        policy.keys == TokenKeySource::Cluster || provider.clients == Some(ClientNames::Records);
    let client = if has_record {
        with_record(name, caller, records)
    } else {
        Arc::new(Client::external(name))
    };

    let has_plan = has_record || policy.claims.plan.is_some();
    let plan = match &caller.plan {
        Some(plan) if has_plan => Some(plan.clone()),
        _ => claimed.plan(),
    };
    let scopes = [&caller.scopes[..], &claimed.scopes].concat();
    let roles = [&caller.roles[..], &claimed.roles].concat();
    Identity::new(client, credential, scopes, plan).with_claims(roles, claimed.claims)
}

/// Returns the client of this name if there is one, unless the caller has attributes of its own.
fn with_record(name: Arc<str>, caller: &AssumedCaller, records: &ApiKeyRegistry) -> Arc<Client> {
    if caller.attributes.is_empty()
        && let Some((_, client)) = records.client_named(&name)
    {
        return client;
    }

    let client = Client::new(name);
    let profile = ClientProfile {
        attributes: caller.attributes.clone(),
        ..ClientProfile::default()
    };
    let is_ended = false;
    client.update(profile, is_ended);
    Arc::new(client)
}

/// Returns a certificate that has `name` wherever one of these providers looks for it.
pub fn certificate(
    name: &Arc<str>,
    providers: &[Arc<AuthProvider>],
    wall: SystemTime,
) -> PresentedCertificate {
    let mut names = Vec::new();
    for provider in providers {
        if let AuthMethod::Certificate(policy) = &provider.method
            && !names.contains(&(policy.client_name, name.clone()))
        {
            names.push((policy.client_name, name.clone()));
        }
    }

    PresentedCertificate::new(names, |_| UNNAMED.into(), wall + Duration::from_hours(1))
}
