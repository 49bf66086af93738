//! The admin API's request and response types for users. Types that contain a password do not
//! implement `Debug`.

use super::{LastRecordChange, RecordChangeNotes, present};
use crate::auth::admin_role_schema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A client with a password.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserReport {
    pub name: Arc<str>,
    /// `active`, `disabled` or `revoked`.
    pub state: String,
    /// Scopes that the user's tokens may have.
    pub scopes: Vec<Arc<str>>,
    /// Roles that the user's tokens have.
    pub roles: Vec<Arc<str>>,
    /// What the user may do in the admin API.
    pub admin_roles: Vec<Arc<str>>,
    /// When the password was set.
    pub password_set: String,
    pub changed: Option<LastRecordChange>,
}

/// A user after a change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangedUser {
    #[serde(flatten)]
    pub user: UserReport,
    #[serde(flatten)]
    pub notes: RecordChangeNotes,
}

/// A user to create.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    pub name: String,
    #[schemars(length(min = 8), extend("format" = "password"))]
    pub password: String,
    /// Scopes that the user's tokens may have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
    /// Roles that the user's tokens have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
    /// What the user may do in the admin API.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("items" = admin_role_schema()))]
    pub admin_roles: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

/// Changes of a user. `null` removes a list.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserChange {
    /// The new password. With it, a client that has no password becomes a user.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", length(min = 8), extend("format" = "password"))]
    pub password: Option<String>,
    /// Scopes that the user's tokens may have.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Option<Vec<String>>>,
    /// Roles that the user's tokens have.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub roles: Option<Option<Vec<String>>>,
    /// What the user may do in the admin API.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("items" = admin_role_schema()))]
    pub admin_roles: Option<Option<Vec<String>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disabled: Option<bool>,
}

impl NewUser {
    /// Returns the new user's scopes, roles and `disabled` flag, as a change to be applied to a
    /// user that has none.
    pub fn rights(&self) -> UserChange {
        UserChange {
            password: None,
            scopes: self.scopes.clone().map(Some),
            roles: self.roles.clone().map(Some),
            admin_roles: self.admin_roles.clone().map(Some),
            disabled: self.disabled,
        }
    }
}
