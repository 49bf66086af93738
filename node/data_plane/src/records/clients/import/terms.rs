//! Applies the settings that an import file has for a key to those that the key has so far.

use super::super::{ChangeError, NOTE_MAX, changes, list, scope, text};
use actors::credentials::record_content::ApiKeyTerms;
use api::clients::import::KeyToImport;

/// An import treats two expiry times of an API key as equal if they differ by less than this, in
/// milliseconds. Kong exports the remaining seconds, so the computed time varies a little between
/// imports.
const EXPIRY_TOLERANCE: u64 = 60_000;

pub(super) fn imported_terms(
    key: KeyToImport,
    mut terms: ApiKeyTerms,
) -> Result<ApiKeyTerms, ChangeError> {
    if let Some(scopes) = key.scopes {
        terms.scopes = list("scopes", scopes, scope)?;
    }

    if let Some(plan) = key.plan {
        terms.plan = plan.as_deref().map(changes::plan).transpose()?;
    }

    if let Some(expires) = key.expires {
        let expires = expires.into_iter().chain(terms.operator_expires).min();
        let is_same = expires
            .zip(terms.expires)
            .is_some_and(|(new, old)| new.abs_diff(old) < EXPIRY_TOLERANCE);
        terms.expires = if is_same { terms.expires } else { expires };
    }

    if let Some(networks) = key.networks {
        let networks = list("networks", Some(networks), changes::network)?;
        if !networks.is_empty() || terms.networks == terms.source_networks {
            terms.networks.clone_from(&networks);
        }
        terms.source_networks = networks;
    }

    let restriction = key
        .restriction
        .map(|why| text("restriction", why, NOTE_MAX))
        .transpose()?;
    let is_decided_by_operator = restriction.is_some() && restriction == terms.blocked;
    if let Some(disabled) = key.disabled {
        terms.blocked = disabled.then(|| restriction.unwrap_or_else(|| "shut off".into()));
        if disabled && !terms.disabled && !is_decided_by_operator {
            terms.disabled = true;
            terms.missing = true;
        }
    }

    if terms.missing && terms.blocked.is_none() {
        terms.disabled = false;
        terms.missing = false;
    }

    Ok(terms)
}

/// Says where the resulting terms differ from the file because an operator has decided otherwise.
/// `wanted_expiry` is that of [`KeyToImport`].
#[expect(
    clippy::option_option,
    reason = "a file may omit the expiry or remove it"
)]
pub(super) fn override_warning(
    terms: &ApiKeyTerms,
    wanted_expiry: Option<Option<u64>>,
    client: &str,
) -> Option<String> {
    if terms.blocked.is_some() && !terms.disabled {
        return Some(format!(
            "a key of client `{client}` is disabled or restricted in the import source, but \
             remains enabled because of an operator override"
        ));
    }

    let limit = terms.operator_expires?;
    wanted_expiry?.is_none_or(|wanted| wanted > limit).then(|| {
        format!(
            "a key of client `{client}` keeps the earlier expiry that an operator has given it; \
             `shoal keys change ID --expires never` lifts that"
        )
    })
}
