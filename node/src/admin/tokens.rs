//! Pages for the tokens of operators and for the audit log.

use super::{
    AdminError, AdminRequest, AdminResult,
    pages::{json_response_of, list_page},
};
use crate::records::{audit, clients};
use config::{AdminRole, check_confinement};
use http::{StatusCode, header};
use serde_json::json;
use std::sync::Arc;

impl AdminRequest<'_> {
    /// The body is `{"name": "grafana", "roles": ["metrics"], "expires_in": "90d"}`, and may have `"documents": ["orders*"]`.
    pub(super) fn create_token(self) -> AdminResult {
        let mut question = self.json()?;
        let body = question.to_string();
        let wrong = |detail: String| AdminError::InvalidBody { detail };
        let members = question.as_object_mut().ok_or_else(|| wrong("the body is an object with a `name` and `roles`".into()))?;
        let name = members.remove("name").and_then(|name| name.as_str().map(String::from));
        let name = name.ok_or_else(|| wrong("`name` is missing: the person or program that will use the token".into()))?;
        let roles = members.remove("roles").unwrap_or_default();
        let roles: Option<Vec<AdminRole>> =
            roles.as_array().and_then(|roles| roles.iter().map(|role| role.as_str().and_then(AdminRole::parse)).collect());
        let Some(roles) = roles.filter(|roles| !roles.is_empty()) else {
            return Err(wrong(format!("`roles` needs at least one of {}", AdminRole::ALL.map(AdminRole::as_str).join(", "))));
        };
        // `null` is refused: a script that has lost its list must not make a token for all documents.
        let documents: Option<Vec<Arc<str>>> = (members.remove("documents").map(serde_json::from_value).transpose())
            .map_err(|_| wrong("`documents` is a list of names, as in [\"orders*\"]".into()))?;
        documents.as_ref().map_or(Ok(()), |documents| check_confinement(&roles, documents)).map_err(wrong)?;
        members.insert("scopes".into(), json!(roles));
        let change = serde_json::from_value(question).map_err(|error| wrong(error.to_string()))?;
        self.apply_change(StatusCode::CREATED, |given| {
            clients::create_token(self.backend.records(), &name, change, documents.as_deref(), body.as_bytes(), given)
        })
    }

    pub(super) fn tokens(self) -> AdminResult {
        self.query.expect_empty()?;
        Ok(json_response_of(&json!({ "items": clients::tokens(self.backend.records()) })).into())
    }

    pub(super) fn revoke_token(self, id: &str) -> AdminResult {
        self.apply_change(StatusCode::OK, |given| clients::revoke_token(self.backend.records(), id, given))
    }

    /// Changes made on all nodes, the latest first.
    pub(super) fn audit(self) -> AdminResult {
        let page = self.query.page()?;
        let (mut items, broken) = audit::page(self.backend.records(), page.after.as_deref(), page.limit + 1);
        let more = items.len() > page.limit;
        items.truncate(page.limit);
        let next = items.last().filter(|_| more).map(|(place, _)| place.clone());
        let items = items.into_iter().map(|(_, entry)| entry).collect();
        let (mut list, link) = list_page(items, next.as_deref(), &format!("/v1/audit?limit={}", page.limit));
        list["not_whole"] = json!(broken);
        let mut response = json_response_of(&list);
        if let Some(link) = link {
            response.headers_mut().insert(header::LINK, link);
        }
        Ok(response.into())
    }
}
