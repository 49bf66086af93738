//! Authenticates operators by a token from an authentication provider, as configured in
//! `[[admin.operators]]`.
//!
//! The same provider may also authenticate callers of routes. Such a caller is an operator only if
//! its token has the claims that an entry requires.

use super::access::{AccessPolicy, bearer_token};
use crate::{
    exchange::{error::AdminError, operator::Operator},
    node::Node,
};
use actors::credentials::{client_link, identity::Identity, token_verifier::TokenRefusal};
use config::{ClientNames, OperatorRule, ProviderName};
use http::HeaderMap;
use live::auth::LiveAuthMethod;
use std::sync::Arc;

/// The claims that may hold an operator's readable name. The first that a token has is used.
const READABLE: [&str; 5] = ["preferred_username", "upn", "email", "unique_name", "name"];

/// The most characters of an operator's readable name in the audit log.
const READABLE_MAX: usize = 100;

impl AccessPolicy {
    /// Verifies a token with the authentication providers of `[[admin.operators]]`, and returns its
    /// operator with the roles of all entries that match the token. If no entry matches, the
    /// operator has no roles.
    pub(super) fn token_operator(&self, token: &[u8], node: &Node) -> Result<Operator, AdminError> {
        let mut error = AdminError::WrongToken;
        for provider in self.operator_providers() {
            match verify_token(node, provider, token) {
                Some(Ok(identity)) => {
                    let fitting = self
                        .operators
                        .iter()
                        .filter(|rule| rule.auth == *provider && fits(rule, &identity));
                    return Ok(Operator::from_rules(
                        audit_name(provider, &identity),
                        fitting,
                    ));
                }
                Some(Err(TokenRefusal::Expired { seconds_ago })) => {
                    error = AdminError::ExpiredToken { seconds_ago }
                }
                Some(Err(_)) | None => {}
            }
        }

        Err(error)
    }

    /// Returns the distinct providers that `[[admin.operators]]` names.
    fn operator_providers(&self) -> impl Iterator<Item = &ProviderName> {
        let names = self.operators.iter().map(|rule| &rule.auth).enumerate();
        names
            .filter(|(at, name)| {
                self.operators[..*at]
                    .iter()
                    .all(|earlier| earlier.auth != **name)
            })
            .map(|(_, name)| name)
    }
}

/// Verifies a token with a provider, without waiting for its keys. `None` if no provider for tokens
/// has this name, or the token's client is revoked or disabled.
fn verify_token(
    node: &Node,
    provider: &ProviderName,
    token: &[u8],
) -> Option<Result<Arc<Identity>, TokenRefusal>> {
    let snapshot = node.snapshot.load();
    let live = snapshot
        .providers
        .iter()
        .find(|live| live.provider.name == *provider)?;
    let LiveAuthMethod::Token(issuer) = &live.method else {
        return None;
    };

    let identity = match issuer.verify(token, node.world.wall_time()) {
        Ok(identity) => identity,
        Err(why) => return Some(Err(why)),
    };

    // Until the cluster's records have arrived, the client may be revoked without this node knowing.
    let records = &*node.records.keys;
    let is_unknown = live.provider.clients == Some(ClientNames::Records) && records.lacks_records();
    let admitted = client_link::admit(identity.clone(), &live.provider, Some(records));
    if is_unknown || admitted.is_err() {
        return None;
    }

    // The audit log names the provider anyway, so it keeps the name without a prefix.
    Some(Ok(identity))
}

fn fits(rule: &OperatorRule, identity: &Identity) -> bool {
    rule.claims
        .iter()
        .all(|(name, values)| identity.claims.meets(name, values))
}

/// Returns an operator's name for the audit log: the readable name, which may change or be given to
/// somebody else, and the id, which may not. It has a space, so it is never the name of another
/// kind of token.
fn audit_name(provider: &ProviderName, identity: &Identity) -> Arc<str> {
    let id = identity.credential.id();
    let readable = READABLE
        .iter()
        .find_map(|claim| identity.claims.text(claim))
        .filter(|name| **name != *id);

    match readable {
        Some(name) => {
            let name: String = name
                .chars()
                .filter(|c| !c.is_control())
                .take(READABLE_MAX)
                .collect();
            format!("{name} ({provider} {id})").into()
        }
        None => format!("{provider} {id}").into(),
    }
}

/// Waits for the token issuer's signing keys if an admin request's bearer token may need keys that
/// the node lacks. After this, the token can be verified without I/O.
pub(super) async fn fetch_keys(access: &AccessPolicy, headers: &HeaderMap, node: &Node) {
    let Some(token) = bearer_token(headers) else {
        return;
    };

    for name in access.operator_providers() {
        let snapshot = node.snapshot.load_full();
        let provider = snapshot
            .providers
            .iter()
            .find(|live| live.provider.name == *name);

        if let Some(LiveAuthMethod::Token(issuer)) = provider.map(|live| &live.method)
            && let Err(refusal) = issuer.verify(token, node.world.wall_time())
            && issuer.may_have_new_keys(&refusal)
        {
            // Its result is remembered, or decided again.
            let _ = issuer
                .verify_with_new_keys(token, refusal, node.world.now(), node.world.wall_time())
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::credentials::{
        claims::Claims,
        identity::{Client, Credential},
    };
    use serde_json::{Value, json};

    fn identity(claims: Value) -> Identity {
        let client = Arc::new(Client::external("cli".into()));
        let claims = Claims::new(claims.as_object().expect("an object").clone());
        Identity::new(client, Credential::Token("5b0c".into()), Vec::new(), None)
            .with_claims(Vec::new(), claims)
    }

    #[test]
    fn the_audit_log_has_a_name_and_an_id() {
        let name = |claims| audit_name(&ProviderName::new("staff"), &identity(claims)).to_string();
        assert_eq!(
            name(json!({ "preferred_username": "ann@example.com", "name": "Ann" })),
            "ann@example.com (staff 5b0c)"
        );
        assert_eq!(name(json!({ "name": "admin\n" })), "admin (staff 5b0c)");
        assert_eq!(
            (name(json!({})), name(json!({ "email": "5b0c" }))),
            ("staff 5b0c".into(), "staff 5b0c".into())
        );
    }
}
