//! Applies `clients` of a provider: gives a caller that an issuer or a CA has named the record of
//! that client, or a name of its own.

use crate::credentials::{
    api_keys::{ApiKeyRegistry, KeyRefusal, client_record_id},
    identity::{Client, Credential, Identity, LinkedIdentity},
};
use cluster::lock;
use config::{AuthProvider, ClientNames};
use std::sync::Arc;

/// Returns the caller as the rest of the request sees it. The result is kept with `caller` until
/// any client's record changes. Without `records`, no client has one.
pub fn link(
    caller: Arc<Identity>,
    provider: &AuthProvider,
    records: Option<&ApiKeyRegistry>,
) -> Arc<Identity> {
    let Some(names) = provider.clients else {
        return caller;
    };
    if names == ClientNames::Records && records.is_none() {
        return caller;
    }

    let version = records.map_or(0, ApiKeyRegistry::clients_version);
    let mut kept = lock(&caller.linked);
    kept.take_if(|kept| {
        (kept.version, kept.names, &kept.provider) != (version, names, &provider.name)
    });

    let kept = kept.get_or_insert_with(|| {
        let identity = match names {
            ClientNames::Records => records.and_then(|records| with_record(&caller, records)),
            ClientNames::Separate => Some(with_prefix(&caller, provider.name.as_str())),
        };

        LinkedIdentity {
            version,
            names,
            provider: provider.name.clone(),
            identity: identity.map(Arc::new),
        }
    });

    kept.identity.clone().unwrap_or_else(|| caller.clone())
}

/// Refuses a caller whose client is revoked or disabled.
pub fn check(client: &Client) -> Result<(), KeyRefusal> {
    match (client.is_ended(), client.is_disabled()) {
        (true, _) => Err(KeyRefusal::Revoked),
        (false, true) => Err(KeyRefusal::Disabled),
        (false, false) => Ok(()),
    }
}

fn with_record(caller: &Identity, records: &ApiKeyRegistry) -> Option<Identity> {
    let name = &caller.client.name;
    let revoked = || {
        records
            .client_of_record(client_record_id(name, 0))
            .filter(|client| client.is_ended())
    };

    let client = records
        .client_named(name)
        .map(|(_, client)| client)
        .or_else(revoked)?;
    Some(caller.renamed(client, caller.credential.clone()))
}

fn with_prefix(caller: &Identity, provider: &str) -> Identity {
    let name: Arc<str> = format!("{provider}:{}", caller.client.name).into();
    let credential = match &caller.credential {
        Credential::Token(subject) => Credential::Token(format!("{provider}:{subject}").into()),
        other => other.clone(),
    };
    caller.renamed(Arc::new(Client::external(name)), credential)
}
