//! Operators and their roles.
//!
//! The token of `[admin]` allows everything. All other tokens have a name and roles. They are
//! defined in the node's configuration file, or created through the admin API. The latter are
//! stored as API keys that no route accepts, so they expire, are revoked and are replicated like
//! API keys. `operator_tokens` handles tokens from an authentication provider, and `sign_in`
//! handles users with a password.

use super::error::AdminError;
use actors::credentials::identity::Identity;
use config::{AdminRole, AdminToken, OperatorRule, SourceLocation};
use records::{
    clients::{CONFINED_SCOPE, PEER},
    passwords::PasswordUser,
};
use std::sync::Arc;

/// The person or program whose token a request has.
#[derive(Clone, Debug)]
pub(crate) struct Operator {
    pub(crate) name: Arc<str>,
    roles: Vec<AdminRole>,
    /// The name patterns of the configuration documents that the operator may change with the role
    /// `config-admin`. `None` if the role is not restricted to certain documents.
    pub(crate) documents: Option<Arc<[Arc<str>]>>,
    /// The user, if the request has a name and a password.
    pub(crate) user: Option<PasswordUser>,
}

impl Operator {
    /// The operator with the token of `[admin]`.
    pub(crate) fn root() -> Self {
        Self::new("admin".into(), vec![AdminRole::Admin])
    }

    /// Returns a read-only operator, for other members and for requests that need no token.
    pub(crate) fn reader() -> Self {
        Self::new(PEER.into(), vec![AdminRole::Viewer])
    }

    pub(crate) fn new(name: Arc<str>, roles: Vec<AdminRole>) -> Self {
        Self {
            name,
            roles,
            documents: None,
            user: None,
        }
    }

    /// Creates an operator with the combined rights of several grants. Each grant has admin roles,
    /// and may be restricted to certain configuration documents. Only a grant that itself allows
    /// all documents lifts another's restriction.
    fn with_grants<'a>(
        name: Arc<str>,
        grants: impl IntoIterator<Item = (&'a [AdminRole], Option<&'a [Arc<str>]>)>,
    ) -> Self {
        let mut roles = Vec::new();
        let mut patterns = Vec::new();
        let mut is_confined = false;
        let mut has_all = false;
        for (granted, documents) in grants {
            roles.extend(granted);
            patterns.extend(documents.into_iter().flatten().cloned());
            is_confined |= documents.is_some();
            has_all |= documents.is_none()
                && granted
                    .iter()
                    .any(|role| role.covers(AdminRole::ConfigAdmin));
        }

        Self {
            documents: (is_confined && !has_all).then(|| patterns.into()),
            ..Self::new(name, roles)
        }
    }

    /// Creates an operator with the combined rights of these matching entries of
    /// `[[admin.operators]]`.
    pub(crate) fn from_rules<'a>(
        name: Arc<str>,
        rules: impl Iterator<Item = &'a OperatorRule>,
    ) -> Self {
        Self::with_grants(
            name,
            rules.map(|rule| (&rule.roles[..], rule.documents.as_deref())),
        )
    }

    /// The operator of a named token of the configuration file.
    pub(crate) fn from_file_token(token: &AdminToken) -> Self {
        Self::with_grants(
            token.name.clone(),
            [(&token.roles[..], token.documents.as_deref())],
        )
    }

    /// Whether one of the operator's roles covers this one.
    pub(crate) fn has(&self, needed: AdminRole) -> bool {
        self.roles.iter().any(|role| role.covers(needed))
    }

    pub(crate) fn is_root(&self) -> bool {
        self.roles.contains(&AdminRole::Admin)
    }

    /// Whether a provider has accepted the operator's token, and no entry of `[[admin.operators]]`
    /// fits it.
    pub(crate) fn has_no_role(&self) -> bool {
        self.roles.is_empty()
    }

    /// The operator with a token that was created through the API.
    pub(crate) fn from_identity(identity: &Identity) -> Self {
        let client = &identity.client;

        // The token may belong to a user, who may have fewer roles by now. Other tokens have a
        // client without a record.
        let user = client.is_active().then(|| client.user());
        let has = |role: &Arc<str>| {
            user.as_ref().is_none_or(|user| {
                user.as_ref()
                    .is_some_and(|user| user.terms.admin_roles.contains(role))
            })
        };

        Self::from_scopes(
            client.name.clone(),
            identity.scopes.iter().filter(|role| has(role)),
        )
    }

    fn from_scopes<'a>(name: Arc<str>, scopes: impl Iterator<Item = &'a Arc<str>> + Clone) -> Self {
        let patterns: Vec<Arc<str>> = scopes
            .clone()
            .filter_map(|scope| scope.strip_prefix(CONFINED_SCOPE))
            .map(Arc::from)
            .collect();
        let confined =
            (!patterns.is_empty()).then_some((&[AdminRole::ConfigAdmin][..], Some(&patterns[..])));

        Self::with_grants(
            name,
            [(&parse_roles(scopes)[..], None)]
                .into_iter()
                .chain(confined),
        )
    }

    pub(crate) fn from_user(user: PasswordUser) -> Self {
        let roles = parse_roles(&user.user.terms.admin_roles);
        Self {
            user: Some(user.clone()),
            ..Self::new(user.client.name.clone(), roles)
        }
    }

    /// Whether the operator may apply, change or remove this document.
    pub(crate) fn may_change(&self, document: &str) -> bool {
        self.has(AdminRole::ConfigAdmin)
            && self
                .documents
                .as_ref()
                .is_none_or(|patterns| config::is_within_confinement(patterns, document))
    }

    /// Whether the operator may purge the cache of the route, or replay the dead letters of the
    /// queue, that is defined at `place`.
    pub(crate) fn may_operate(&self, place: &SourceLocation) -> bool {
        self.has(AdminRole::Operator)
            || place
                .document()
                .is_some_and(|document| self.may_change(document))
    }

    /// Returns the error for a command that needs the `operator` role because it affects more than
    /// the operator's own documents.
    pub(crate) fn lacks_operator_role(&self) -> AdminError {
        AdminError::Role {
            name: self.name.to_string(),
            needed: Some(AdminRole::Operator),
        }
    }
}

/// Parses role names, and skips the unknown ones of later releases.
fn parse_roles<'a>(names: impl IntoIterator<Item = &'a Arc<str>>) -> Vec<AdminRole> {
    names
        .into_iter()
        .filter_map(|name| AdminRole::parse(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of the documents `orders`, `orders/v2`, `carts` and `main` the operator may change.
    fn changes(operator: &Operator) -> String {
        ["orders", "orders/v2", "carts", "main"]
            .iter()
            .map(|name| if operator.may_change(name) { 'x' } else { '-' })
            .collect()
    }

    #[test]
    fn only_an_entry_for_all_documents_lifts_a_confinement() {
        let rule = |role, pattern: Option<&str>| OperatorRule {
            auth: config::ProviderName::new("staff"),
            claims: [].into(),
            roles: vec![role],
            documents: pattern.map(|pattern| vec![pattern.into()]),
        };

        let orders = || rule(AdminRole::ConfigAdmin, Some("orders*"));
        for (rules, expected) in [
            (vec![], "----"),
            (vec![rule(AdminRole::Operator, None)], "----"),
            (vec![orders()], "xx--"),
            (
                vec![
                    rule(AdminRole::Viewer, None),
                    orders(),
                    rule(AdminRole::Operator, None),
                ],
                "xx--",
            ),
            (
                vec![orders(), rule(AdminRole::ConfigAdmin, Some("carts"))],
                "xxx-",
            ),
            (vec![orders(), rule(AdminRole::ConfigAdmin, None)], "xxxx"),
            (vec![rule(AdminRole::Admin, None), orders()], "xxxx"),
        ] {
            assert_eq!(
                changes(&Operator::from_rules("a".into(), rules.iter())),
                expected,
                "{rules:?}"
            );
        }
    }

    #[test]
    fn a_stored_token_is_confined_by_scopes_that_are_no_roles() {
        let stored = |scopes: &str| {
            Operator::from_scopes(
                "a".into(),
                scopes.split(' ').map(Arc::from).collect::<Vec<_>>().iter(),
            )
        };

        assert_eq!(changes(&stored("config-admin")), "xxxx");
        assert_eq!(
            changes(&stored("operator config-admin:orders config-admin:carts")),
            "x-x-"
        );
        assert_eq!(changes(&stored("viewer")), "----");
        assert_eq!(AdminRole::parse("config-admin:orders"), None);
    }
}
