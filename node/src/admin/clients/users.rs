//! Pages for users.

use super::{
    super::{AdminError, AdminRequest, AdminResult},
    listed, page_items, read,
};
use crate::records::clients::{
    self,
    users::{self, HashedPassword, UserChange},
};
use cluster::replica::{RecordId, RecordKind};
use http::StatusCode;
use serde_json::Value;

impl AdminRequest<'_> {
    pub(in crate::admin) fn users(self) -> AdminResult {
        let page = self.query.page()?;
        let list = self.backend.records().with_replica(|replica| {
            let clients =
                replica.iter_after(page.after.as_deref().and_then(RecordId::parse)).filter(|record| record.kind == RecordKind::CLIENT);
            page_items(clients, page.limit, clients::user_json)
        });
        Ok(listed(list, page.limit, "/v1/users"))
    }

    pub(in crate::admin) fn user(self, name: &str) -> AdminResult {
        self.query.expect_empty()?;
        let (record, shown) = users::find(self.backend.records(), name).ok_or_else(|| AdminError::NoUser { name: name.into() })?;
        Ok(self.tagged_record(&record, &shown))
    }

    /// The body is `{"name": "ana", "password": "…", "scopes": ["read"]}`.
    pub(in crate::admin) fn create_user(self) -> AdminResult {
        let mut question = self.json()?;
        let missing = |detail: &str| AdminError::InvalidBody { detail: detail.into() };
        let name = take_text(&mut question, "name")?.ok_or_else(|| missing("`name` is missing: the name of the user"))?;
        let password = take_text(&mut question, "password")?.ok_or_else(|| missing("`password` is missing"))?;
        let change: UserChange = read(question)?;
        let records = self.backend.records();
        let password = HashedPassword::of(records, &password)?;
        self.apply_change(StatusCode::CREATED, |given| users::create(records, &name, password, change, given))
    }

    pub(in crate::admin) fn change_user(self, name: &str) -> AdminResult {
        let mut question = self.json()?;
        let password = take_text(&mut question, "password")?;
        let change: UserChange = read(question)?;
        let records = self.backend.records();
        let password = password.map(|password| HashedPassword::of(records, &password)).transpose()?;
        self.apply_change(StatusCode::OK, |given| users::change(records, name, password, change, given))
    }

    pub(in crate::admin) fn delete_user(self, name: &str) -> AdminResult {
        self.apply_change(StatusCode::OK, |given| users::delete(self.backend.records(), name, given))
    }

    /// Creates a token for the user whose name and password the request has. A token is not enough, so that none can prolong itself.
    pub(in crate::admin) fn sign_in(self) -> AdminResult {
        let user = self.operator.user.as_ref().ok_or(AdminError::MissingPassword)?;
        self.apply_change(StatusCode::CREATED, |given| clients::sign_in(self.backend.records(), user, given))
    }
}

/// Removes a member, so that no error can quote it.
fn take_text(question: &mut Value, name: &str) -> Result<Option<String>, AdminError> {
    match question.as_object_mut().and_then(|members| members.remove(name)) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(AdminError::InvalidBody { detail: format!("`{name}` is a string") }),
    }
}
