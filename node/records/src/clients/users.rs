//! Manages users, which are clients with a password. A user can exchange the password for tokens at
//! `/auth`, and may be an operator of the admin API.

use super::{
    AppliedChange, ChangeContext, ChangeError, ClientNameStatus, apply_edits, client_for,
    client_name_status, client_record_of, holds, list, name,
    reports::{user_password, user_report},
    revoke_client, scope, sessions, set_first_profile,
    tokens::check_operator_name,
};
use crate::{ReplicatedRecords, passwords::hash_password};
use actors::credentials::record_content::{
    CLIENT_PROFILE_GROUP, ClientProfile, USER_PASSWORD_GROUP, USER_TERMS_GROUP, UserPassword,
    UserTerms, from_json, to_json,
};
use api::clients::{
    ChangedClient, RecordChangeNotes,
    users::{ChangedUser, UserChange, UserReport},
};
use cluster::replica::{Record, RecordEdit, RecordKind};
use config::AdminRole;
use std::sync::Arc;

/// A new password, hashed.
pub struct HashedPassword(String);

impl HashedPassword {
    /// Hashes a new password. Takes some milliseconds, so it must not run on a thread that serves
    /// requests. The error states the rules for passwords.
    pub fn new(records: &ReplicatedRecords, password: &str) -> Result<Self, ChangeError> {
        hash_password(password, records.random_bits())
            .map(Self)
            .map_err(ChangeError::Invalid)
    }

    fn group(self) -> (u32, bytes::Bytes) {
        (
            USER_PASSWORD_GROUP,
            to_json(&UserPassword {
                hash: self.0.into(),
                ..UserPassword::default()
            }),
        )
    }
}

pub fn create(
    records: &ReplicatedRecords,
    name: &str,
    password: HashedPassword,
    change: UserChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedUser>, ChangeError> {
    let name: Arc<str> = self::name("name", name)?.into();
    check_operator_name(&name)?;
    let (edit, id) = client_for(records, &name, context)?;
    let Some(mut edit) = edit else {
        let help = "use `shoal users passwd` to set its password, or `shoal users change` to \
                    change its permissions";
        return Err(ChangeError::Invalid(format!(
            "a user or client named `{name}` already exists; {help}"
        )));
    };

    let profile = ClientProfile {
        name,
        disabled: change.disabled.unwrap_or_default(),
        ..ClientProfile::default()
    };
    let terms = changed_user_terms(change, UserTerms::default(), context)?;
    set_first_profile(&mut edit, &profile);
    edit.groups
        .extend([password.group(), (USER_TERMS_GROUP, to_json(&terms))]);

    apply_edits(records, vec![edit], id, changed_user)
}

/// Changes a user. `password` is the hash of the new password, if `change` sets one. Setting a
/// password turns a client without one into a user.
pub fn change(
    records: &ReplicatedRecords,
    name: &str,
    password: Option<HashedPassword>,
    change: UserChange,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedUser>, ChangeError> {
    let before = match &password {
        None => user_record_of(records, name, context)?,
        Some(_) => {
            check_operator_name(name)?;
            client_record_of(records, name, context)?
        }
    };

    let mut edits = Vec::new();
    let mut groups = Vec::new();
    if let Some(disabled) = change.disabled {
        edits = holds::follow_client(records, (name, before.id), disabled, context);
        let profile: ClientProfile =
            from_json(before.content(CLIENT_PROFILE_GROUP)).unwrap_or_default();
        groups.push((
            CLIENT_PROFILE_GROUP,
            to_json(&ClientProfile {
                disabled,
                ..profile
            }),
        ));
    }

    let terms = changed_user_terms(
        change,
        from_json(before.content(USER_TERMS_GROUP)).unwrap_or_default(),
        context,
    )?;
    groups.push((USER_TERMS_GROUP, to_json(&terms)));

    if let Some(password) = password {
        groups.push(password.group());

        // Whoever has signed in with the old password has to know the new one.
        edits.extend(sessions::end_all(records, before.id, context));
    }

    edits.push(RecordEdit {
        id: before.id,
        kind: RecordKind::CLIENT,
        author: context.author.clone(),
        groups,
        end: false,
    });

    apply_edits(records, edits, before.id, changed_user)
}

/// Revokes a user with all keys and tokens for good.
pub fn delete(
    records: &ReplicatedRecords,
    name: &str,
    context: &ChangeContext<'_>,
) -> Result<AppliedChange<ChangedClient>, ChangeError> {
    if let ClientNameStatus::Taken(_) =
        records.with_replica(|replica| client_name_status(replica, name))
    {
        user_record_of(records, name, context)?;
    }
    revoke_client(records, name, context).map_err(no_user)
}

fn changed_user(record: &Record) -> Option<ChangedUser> {
    Some(ChangedUser {
        user: user_report(record)?,
        notes: RecordChangeNotes::default(),
    })
}

fn user_record_of(
    records: &ReplicatedRecords,
    name: &str,
    context: &ChangeContext<'_>,
) -> Result<Record, ChangeError> {
    let record = client_record_of(records, name, context).map_err(no_user)?;
    if user_password(&record).is_none() {
        Err(ChangeError::NoUser(name.into()))
    } else {
        Ok(record)
    }
}

fn no_user(why: ChangeError) -> ChangeError {
    if let ChangeError::NoClient(name) = why {
        ChangeError::NoUser(name)
    } else {
        why
    }
}

/// Returns the user with this name for the admin API, and the record.
pub fn find(records: &ReplicatedRecords, name: &str) -> Option<(Record, UserReport)> {
    let record = records.with_replica(|replica| super::find_client(replica, name))?;
    let user = user_report(&record)?;
    Some((record, user))
}

fn changed_user_terms(
    change: UserChange,
    mut terms: UserTerms,
    context: &ChangeContext<'_>,
) -> Result<UserTerms, ChangeError> {
    if let Some(scopes) = change.scopes {
        terms.scopes = list("scopes", scopes, scope)?;
    }
    if let Some(roles) = change.roles {
        terms.roles = list("roles", roles, scope)?;
    }

    if let Some(roles) = change.admin_roles {
        let roles = list("admin_roles", roles, |role| {
            AdminRole::parse(role).map(|role| Arc::from(role.as_str()))
        })?;
        if roles != terms.admin_roles && !context.is_admin {
            return Err(ChangeError::NotAdmin(context.author.clone()));
        }
        terms.admin_roles = roles;
    }

    Ok(terms)
}
