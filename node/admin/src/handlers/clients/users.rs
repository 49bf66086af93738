//! Admin API handlers for users, which are clients with a password.

use super::{has_text, invalid, listed, page_items};
use crate::exchange::{error::AdminError, reply::AdminResult, request::AdminRequest};
use api::{
    Page,
    clients::{
        ChangedClient,
        keys::CreatedApiKey,
        users::{ChangedUser, NewUser, UserChange, UserReport},
    },
};
use cluster::replica::{RecordId, RecordKind};
use http::StatusCode;
use records::clients::{
    self,
    users::{self, HashedPassword},
};

impl AdminRequest<'_> {
    pub(crate) fn users(self) -> AdminResult<Page<UserReport>> {
        let page = self.query.page()?;
        let list = self.node.records.with_replica(|replica| {
            let clients = replica
                .iter_after(page.after.as_deref().and_then(RecordId::parse))
                .filter(|record| record.kind == RecordKind::CLIENT);
            page_items(clients, page.limit, clients::user_report)
        });
        Ok(listed(list, page.limit, "/v1/users"))
    }

    pub(crate) fn user(self, name: &str) -> AdminResult<UserReport> {
        self.query.expect_empty()?;
        let (record, shown) = users::find(&self.node.records, name)
            .ok_or_else(|| AdminError::NoUser { name: name.into() })?;
        Ok(self.tagged_record(&record, &shown))
    }

    pub(crate) fn create_user(self) -> AdminResult<ChangedUser> {
        let question = self.json()?;
        if !has_text(&question, "name")? {
            return Err(invalid("`name` is required: the name of the new user"));
        }
        if !has_text(&question, "password")? {
            return Err(invalid("`password` is required"));
        }

        let new: NewUser = self.body()?;
        let records = &self.node.records;
        let password = HashedPassword::new(records, &new.password)?;
        self.apply_change(StatusCode::CREATED, |given| {
            users::create(records, &new.name, password, new.rights(), given)
        })
    }

    pub(crate) fn change_user(self, name: &str) -> AdminResult<ChangedUser> {
        has_text(&self.json()?, "password")?;
        let mut change: UserChange = self.body()?;
        let records = &self.node.records;
        let password = change
            .password
            .take()
            .map(|password| HashedPassword::new(records, &password))
            .transpose()?;
        self.apply_change(StatusCode::OK, |given| {
            users::change(records, name, password, change, given)
        })
    }

    pub(crate) fn delete_user(self, name: &str) -> AdminResult<ChangedClient> {
        self.apply_change(StatusCode::OK, |given| {
            users::delete(&self.node.records, name, given)
        })
    }

    /// Creates a token for the user whose name and password the request has. A token is not enough,
    /// so that none can prolong itself.
    pub(crate) fn sign_in(self) -> AdminResult<CreatedApiKey> {
        let user = self
            .operator
            .user
            .as_ref()
            .ok_or(AdminError::MissingPassword)?;
        self.apply_change(StatusCode::CREATED, |given| {
            clients::sign_in(&self.node.records, user, given)
        })
    }
}
