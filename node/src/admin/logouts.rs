//! Lets an operator end all sessions of a user.

use super::{AdminError, AdminRequest, AdminResult, pages::json_response_of};
use crate::records::{audit::AuditChanges, clients::ChangeError};
use actors::credentials::session::SessionMark;
use serde::Deserialize;
use serde_json::json;

const NAME_MAX: usize = 255;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LogoutOrder {
    user: String,
    provider: Option<String>,
}

impl AdminRequest<'_> {
    pub(super) fn end_sessions(self) -> AdminResult {
        self.query.expect_empty()?;
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        let LogoutOrder { user, provider } = serde_json::from_value(self.json()?).map_err(|error| invalid(error.to_string()))?;
        let user = user.trim();
        if !(1..=NAME_MAX).contains(&user.len()) || user.contains(char::is_control) {
            return Err(invalid(format!("`user` is a name of 1 to {NAME_MAX} bytes")));
        }
        let gateway = self.backend.gateway();
        let logins = gateway.iter().flat_map(|gateway| &gateway.providers).filter(|it| it.login().is_some()).map(|it| it.name.as_str());
        let names: Vec<&str> = logins.filter(|name| provider.as_ref().is_none_or(|only| only == name)).collect();
        if names.is_empty() {
            return Err(invalid("this node has no such provider of type `oidc`; `shoal auth status` lists the providers".into()));
        }
        for name in &names {
            let ended = self.backend.records().end_sessions(name, SessionMark::User(user), Some(user), &self.operator.name);
            self.backend.replicate(&ended.map_err(ChangeError::from)?);
        }
        let mut response = json_response_of(&json!({ "user": user, "providers": names }));
        response.extensions_mut().insert(AuditChanges::summary("signed_out", user.to_string()));
        Ok(response.into())
    }
}
