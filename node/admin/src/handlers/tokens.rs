//! Admin API handlers for the tokens of operators and for the audit log.

use super::clients::cut_to_page;
use crate::exchange::{
    error::AdminError,
    reply::{AdminResult, Reply, page_and_link},
    request::AdminRequest,
};
use api::{
    List, Page,
    auth::{AuditLogPage, NewToken},
    clients::keys::{ApiKeyReport, ChangedApiKey, CreatedApiKey},
};
use config::{AdminRole, check_confinement};
use http::{StatusCode, header};
use records::{audit, clients};
use serde::Deserialize as _;
use serde_json::Value;
use std::sync::Arc;
use strum::VariantNames;

impl AdminRequest<'_> {
    pub(crate) fn create_token(self) -> AdminResult<CreatedApiKey> {
        let question = self.json()?;
        let body = question.to_string();
        let documents =
            check_new_token(&question).map_err(|detail| AdminError::InvalidBody { detail })?;
        let new: NewToken = self.body()?;

        self.apply_change(StatusCode::CREATED, |given| {
            clients::create_token(
                &self.node.records,
                &new.name,
                new.terms(),
                documents.as_deref(),
                body.as_bytes(),
                given,
            )
        })
    }

    pub(crate) fn tokens(self) -> AdminResult<List<ApiKeyReport>> {
        self.query.expect_empty()?;
        Ok(Reply::json(&List {
            items: clients::tokens(&self.node.records),
        }))
    }

    pub(crate) fn revoke_token(self, id: &str) -> AdminResult<ChangedApiKey> {
        self.apply_change(StatusCode::OK, |given| {
            clients::revoke_token(&self.node.records, id, given)
        })
    }

    /// Returns one page of the audit log: the changes made on all nodes, the latest first.
    pub(crate) fn audit(self) -> AdminResult<AuditLogPage> {
        let page = self.query.page()?;
        let (entries, not_whole) =
            audit::page(&self.node.records, page.after.as_deref(), page.limit + 1);
        let (entries, last) = cut_to_page(entries, page.limit);
        let (Page { items, next, .. }, link) = page_and_link(
            entries,
            last.as_deref(),
            &format!("/v1/audit?limit={}", page.limit),
        );

        Ok(link.into_iter().fold(
            Reply::json(&AuditLogPage {
                items,
                next,
                not_whole,
            }),
            |reply, link| reply.header(header::LINK, link),
        ))
    }
}

/// Checks the name, the roles and the permitted configuration documents of a new admin token, with
/// messages that say more than serde's. Returns the documents.
fn check_new_token(question: &Value) -> Result<Option<Vec<Arc<str>>>, String> {
    if !question.is_object() {
        return Err("request body must be a JSON object with `name` and `roles`".into());
    }
    if !question.get("name").is_some_and(Value::is_string) {
        return Err("`name` is required: the person or program that will use the token".into());
    }

    let roles: Option<Vec<AdminRole>> =
        question
            .get("roles")
            .and_then(Value::as_array)
            .and_then(|roles| {
                roles
                    .iter()
                    .map(|role| role.as_str().and_then(AdminRole::parse))
                    .collect()
            });

    let Some(roles) = roles.filter(|roles| !roles.is_empty()) else {
        return Err(format!(
            "`roles` must contain at least one of {}",
            AdminRole::VARIANTS.join(", ")
        ));
    };

    // `null` is refused: a script that has lost its list must not make a token for all documents.
    let Some(documents) = question.get("documents") else {
        return Ok(None);
    };
    let documents = Vec::<Arc<str>>::deserialize(documents)
        .map_err(|_| "`documents` must be a list of names, for example [\"orders*\"]")?;
    check_confinement(&roles, &documents)?;

    Ok(Some(documents))
}
