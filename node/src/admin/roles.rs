//! Operators and their roles.
//!
//! The token of `[admin]` allows everything. All other tokens have a name and roles. They stand in the node's configuration file, or
//! operators create them through the API. Those are stored as API keys that no route accepts, so they expire, are revoked and are
//! replicated in the same way. Tokens of a provider are in `operator_tokens`, users with a password in `sign_in`.

use super::{AdminError, is_read, page_table::AdminPage};
use crate::records::{clients::PEER, passwords::PasswordUser};
use actors::credentials::identity::Identity;
use config::{AdminRole, AdminToken};
use http::Method;
use std::sync::Arc;

/// The person or program whose token a request has.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    pub(super) name: Arc<str>,
    roles: Vec<AdminRole>,
    /// The user, if the request has a name and a password.
    pub(super) user: Option<PasswordUser>,
}

impl Operator {
    /// The operator with the token of `[admin]`.
    pub(super) fn root() -> Self {
        Self::new("admin".into(), vec![AdminRole::Admin])
    }

    /// May read. For other members, and for requests without a token where none is needed.
    pub(super) fn reader() -> Self {
        Self::new(PEER.into(), vec![AdminRole::Viewer])
    }

    pub(super) fn new(name: Arc<str>, roles: Vec<AdminRole>) -> Self {
        Self { name, roles, user: None }
    }

    /// The operator of a named token of the configuration file.
    pub(super) fn from_file_token(token: &AdminToken) -> Self {
        Self::new(token.name.clone(), token.roles.clone())
    }

    pub(super) fn is_root(&self) -> bool {
        self.roles.contains(&AdminRole::Admin)
    }

    /// Whether a provider has accepted the operator's token, and no entry of `[[admin.operators]]` fits it.
    pub(super) fn has_no_role(&self) -> bool {
        self.roles.is_empty()
    }

    /// The operator with a token that was created through the API.
    pub(super) fn from_identity(identity: &Identity) -> Self {
        let client = &identity.client;
        // The token may belong to a user, who may have fewer roles by now. Other tokens have a client without a record.
        let user = client.is_active().then(|| client.user());
        let has =
            |role: &Arc<str>| user.as_ref().is_none_or(|user| user.as_ref().is_some_and(|user| user.terms.admin_roles.contains(role)));
        Self::new(client.name.clone(), parse_roles(identity.scopes.iter().filter(|role| has(role))))
    }

    pub(super) fn from_user(user: PasswordUser) -> Self {
        let roles = parse_roles(&user.user.terms.admin_roles);
        Self { user: Some(user.clone()), ..Self::new(user.client.name.clone(), roles) }
    }

    /// Checks that the operator has one of the roles that the page needs for this method.
    pub(super) fn authorize(&self, page: &AdminPage, method: &Method) -> Result<(), AdminError> {
        let needed = if is_read(method) { page.read_roles } else { page.write_roles };
        if needed.iter().any(|needed| self.roles.iter().any(|role| role.covers(*needed))) {
            return Ok(());
        }
        Err(AdminError::Role { name: self.name.to_string(), needed: (!self.has_no_role()).then(|| needed[0]) })
    }
}

/// Leaves out roles of later releases.
fn parse_roles<'a>(names: impl IntoIterator<Item = &'a Arc<str>>) -> Vec<AdminRole> {
    names.into_iter().filter_map(|name| AdminRole::parse(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::page_match::AdminTarget, *};

    #[test]
    fn each_role_allows_its_own_pages() {
        let operator = |roles: &[AdminRole]| Operator::new("a".into(), roles.into());
        let pages = [
            ("/metrics", Method::GET),
            ("/v1/config", Method::GET),
            ("/v1/explain", Method::POST),
            ("/v1/apikeys", Method::GET),
            ("/v1/apikeys", Method::POST),
            ("/v1/leave", Method::POST),
            ("/v1/tokens", Method::GET),
        ];
        for (roles, expected) in [
            (&[][..], "-------"),
            (&[AdminRole::Metrics], "x------"),
            (&[AdminRole::Viewer], "xxxx---"),
            (&[AdminRole::ClientAdmin], "---xx--"),
            (&[AdminRole::Operator], "xxxx-x-"),
            (&[AdminRole::Viewer, AdminRole::ClientAdmin], "xxxxx--"),
            (&[AdminRole::Admin], "xxxxxxx"),
        ] {
            let may = pages.iter().map(|(path, method)| {
                let target = AdminTarget::of(path).expect("a page");
                if operator(roles).authorize(target.page, method).is_ok() { 'x' } else { '-' }
            });
            let may: String = may.collect();
            assert_eq!(may, expected, "{roles:?}");
        }
    }
}
