//! Validates and applies the changes that an admin command may make to an API key or a client.

use super::ChangeError;
use actors::credentials::accounts::is_account;
use actors::credentials::record_content::{
    ApiKeyTerms, ClientAttributes, ClientProfile, ImportedTerms, OperatorExpiry, to_json,
};
use api::clients::{ClientChange, keys::ApiKeyChange};
use config::{
    client_values::{self, NAME_MAX, ValueError},
    is_attribute_name, networks, parse_duration, unix_millis,
};
use http::Method;
use ipnet::IpNet;
use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

/// The most scopes, networks or methods of one API key.
const LIST_MAX: usize = 64;
/// The length limit of an operator's note on a client, and of an attribute's value, in characters.
pub(super) const NOTE_MAX: usize = 1_000;
/// Longest `ref` of a client, in characters.
const REFERENCE_MAX: usize = 255;
/// The size limit of a client's attributes as JSON, in bytes. An audit log entry has them twice,
/// and has to fit into a record.
const ATTRIBUTES_MAX: usize = 2_048;

pub(super) fn changed_terms(
    change: ApiKeyChange,
    mut terms: ApiKeyTerms,
    wall: SystemTime,
) -> Result<ApiKeyTerms, ChangeError> {
    if let Some(name) = change.name {
        terms.name = text("name", name.unwrap_or_default(), NAME_MAX)?;
    }
    if let Some(scopes) = change.scopes {
        terms.scopes = list("scopes", scopes, scope)?;
    }

    if let Some(plan) = change.plan {
        terms.plan = plan.as_deref().map(self::plan).transpose()?;
    }

    if let Some(networks) = change.networks {
        terms.networks = list("networks", networks, network)?;
    }
    if let Some(methods) = change.methods {
        terms.methods = list("methods", methods, method)?;
    }

    if let Some(expires_in) = change.expires_in {
        let parsed = expires_in.map(|text| {
            parse_duration(&text)
                .map_err(|error| ChangeError::Invalid(format!("invalid `expires_in`: {error}")))
        });
        terms.expires = parsed
            .transpose()?
            .map(|expires_in| unix_millis(wall + expires_in));
        terms.retires = None;
    }

    terms.disabled = change.disabled.unwrap_or(terms.disabled);
    Ok(terms)
}

/// Makes the settings in `change` an operator's decisions about an imported key.
pub(super) fn changed_imported_terms(
    change: ApiKeyChange,
    mut terms: ImportedTerms,
    wall: SystemTime,
) -> Result<ImportedTerms, ChangeError> {
    if change.as_imported {
        let own = &mut terms.operator;
        (own.scopes, own.plan, own.networks, own.expiry) = (None, None, None, None);
    }

    let wanted = changed_terms(change.clone(), terms.in_effect(), wall)?;
    let ImportedTerms { file, operator, .. } = &mut terms;
    (operator.name, operator.methods) = (wanted.name, wanted.methods);
    operator.retires = wanted.retires;

    if change.scopes.is_some() {
        operator.scopes = Some(wanted.scopes);
    }
    if change.plan.is_some() {
        operator.plan = Some(wanted.plan);
    }
    if change.networks.is_some() {
        operator.networks = Some(wanted.networks);
    }
    if change.expires_in.is_some() {
        operator.expiry = Some(OperatorExpiry {
            expires: wanted.expires,
            in_place_of: file.expires,
        });
    }
    if let Some(disabled) = change.disabled {
        operator.disabled = disabled;
        operator.enabled_despite =
            (!disabled && file.state.is_disabled()).then(|| file.state.clone());
    }

    Ok(terms)
}

pub(super) fn changed_profile(
    change: ClientChange,
    mut profile: ClientProfile,
) -> Result<ClientProfile, ChangeError> {
    if let Some(note) = change.note {
        profile.note = text("note", note.unwrap_or_default(), NOTE_MAX)?;
    }

    if let Some(plan) = change.plan {
        profile.plan = plan.as_deref().map(self::plan).transpose()?;
    }

    if let Some(reference) = change.reference {
        profile.reference = reference.map(self::reference).transpose()?;
        profile.reference_source = None;
        profile.is_reference_allowed = is_account(&profile.name);
        profile.is_reference_of_owner = false;
    }

    match change.attributes {
        Some(Some(changes)) => change_attributes(&mut profile.attributes, changes)?,
        Some(None) => profile.attributes.clear(),
        None => {}
    }

    profile.disabled = change.disabled.unwrap_or(profile.disabled);
    Ok(profile)
}

fn change_attributes(
    attributes: &mut ClientAttributes,
    changes: BTreeMap<String, Option<String>>,
) -> Result<(), ChangeError> {
    for (name, value) in changes {
        if !is_attribute_name(&name) {
            return Err(ChangeError::Invalid(
                "attribute names must be at most 64 characters: lowercase letters, digits, `-` and \
                 `_`"
                    .into(),
            ));
        }

        match value.filter(|value| !value.trim().is_empty()) {
            Some(value) => attributes.insert(name.as_str().into(), text(&name, value, NOTE_MAX)?),
            None => attributes.remove(name.as_str()),
        };
    }

    if to_json(attributes).len() > ATTRIBUTES_MAX {
        return Err(ChangeError::Invalid(format!(
            "a client's attributes must not exceed {ATTRIBUTES_MAX} bytes in total, encoded as JSON"
        )));
    }

    Ok(())
}

fn invalid(what: &str, why: ValueError) -> ChangeError {
    ChangeError::Invalid(format!("`{what}` {why}"))
}

pub(super) fn name<'a>(what: &str, text: &'a str) -> Result<&'a str, ChangeError> {
    client_values::stored_name(text).map_err(|why| invalid(what, why))
}

/// Refuses text such as `NULL` as the name of something new. What is stored keeps its name.
pub(super) fn reject_null(what: &str, text: &str) -> Result<(), ChangeError> {
    client_values::not_null(text).map_err(|why| invalid(what, why))?;
    Ok(())
}

pub(super) fn plan(text: &str) -> Result<Arc<str>, ChangeError> {
    let plan = client_values::new_name(text).map_err(|why| invalid("plan", why))?;
    Ok(plan.into())
}

pub(super) fn text(what: &str, text: String, most: usize) -> Result<Arc<str>, ChangeError> {
    if text.chars().count() <= most && !text.chars().any(char::is_control) {
        return Ok(text.into());
    }
    Err(ChangeError::Invalid(format!(
        "`{what}` must be a single line of at most {most} characters"
    )))
}

/// Validates `ref`, a client's id in another system, which endpoints may get in a header.
pub(super) fn reference(written: String) -> Result<Arc<str>, ChangeError> {
    if written.trim().is_empty() {
        return Err(ChangeError::Invalid(
            "`ref` (the client's ID in an external system) must not be empty; set it to null to \
             remove it"
                .into(),
        ));
    }
    reject_null("ref", &written)?;
    text("ref", written, REFERENCE_MAX)
}

pub(super) fn list<T>(
    what: &str,
    written: Option<Vec<String>>,
    read: fn(&str) -> Option<T>,
) -> Result<Vec<T>, ChangeError> {
    let written = written.unwrap_or_default();
    if written.len() > LIST_MAX {
        return Err(ChangeError::Invalid(format!(
            "`{what}` must have at most {LIST_MAX} entries"
        )));
    }

    let expected = match what {
        "networks" => "expected a CIDR range or IP address, such as 10.0.0.0/8 or 192.0.2.7",
        "methods" => "expected an uppercase HTTP method, such as GET",
        "roles" => "a role must be at most 64 printable characters, without spaces or quotes",
        "admin_roles" => {
            "an admin role must be one of viewer, operator, admin, client-admin, config-admin or \
             metrics"
        }
        _ => "a scope must be at most 64 printable characters, without spaces or quotes",
    };

    written
        .iter()
        .map(|entry| {
            reject_null(what, entry)?;
            read(entry).ok_or_else(|| ChangeError::Invalid(format!("invalid `{what}`: {expected}")))
        })
        .collect()
}

pub(super) fn scope(text: &str) -> Option<Arc<str>> {
    client_values::scope(text).ok().map(Arc::from)
}

pub(super) fn network(text: &str) -> Option<IpNet> {
    networks::parse_one(text).map(|network| network.trunc())
}

fn method(text: &str) -> Option<Arc<str>> {
    let known = Method::from_bytes(text.as_bytes()).is_ok()
        && text.bytes().all(|byte| byte.is_ascii_uppercase());
    (known && text.len() <= 16).then(|| text.into())
}
