//! Applies the settings that an import file has for a key to those of earlier files.

use super::super::{ChangeError, NOTE_MAX, changes, list, scope, text};
use actors::credentials::record_content::{FileTerms, ImportedTerms};
use api::clients::import::KeyToImport;

/// An import treats two expiry times of an API key as equal if they differ by less than this, in
/// milliseconds. Kong exports the remaining seconds, so the computed time varies a little between
/// imports.
const EXPIRY_TOLERANCE: u64 = 60_000;

/// `now` is in milliseconds since 1970.
pub(super) fn file_terms(
    key: KeyToImport,
    mut terms: FileTerms,
    now: u64,
) -> Result<FileTerms, ChangeError> {
    if let Some(scopes) = key.scopes {
        terms.scopes = list("scopes", scopes, scope)?;
    }

    if let Some(plan) = key.plan {
        terms.plan = plan.as_deref().map(changes::plan).transpose()?;
    }

    terms.is_kept = key.expires.is_none() && terms.expires.is_some_and(|expires| expires <= now);
    if let Some(expires) = key.expires {
        let is_same = expires
            .zip(terms.expires)
            .is_some_and(|(new, old)| new.abs_diff(old) < EXPIRY_TOLERANCE);
        terms.expires = if is_same { terms.expires } else { expires };
    }

    if let Some(networks) = key.networks {
        terms.networks = list("networks", Some(networks), changes::network)?;
    }

    let restriction = key
        .restriction
        .map(|why| text("restriction", why, NOTE_MAX))
        .transpose()?;
    let blocked = match key.disabled {
        Some(disabled) => disabled.then(|| restriction.unwrap_or_else(|| "shut off".into())),
        None => terms.state.blocked.clone(),
    };
    terms.state.set(blocked, false);

    Ok(terms)
}

/// Says where an operator has allowed more than the file, or set something else.
pub(super) fn override_warning(terms: &ImportedTerms, client: &str) -> Option<String> {
    if terms.has_left_disabled_client {
        return Some(format!(
            "a key of client `{client}` is disabled, because an operator disabled its earlier \
             client; to use it, run `shoal keys change ID --enable`"
        ));
    }

    let (file, in_effect) = (&terms.file, terms.in_effect());
    if file.state.is_disabled() && !in_effect.disabled {
        return Some(format!(
            "a key of client `{client}` is disabled or restricted in the import source, but \
             remains enabled because of an operator override"
        ));
    }

    let differences = [
        (
            "scopes",
            !file.scopes.is_empty() && file.scopes != in_effect.scopes,
        ),
        ("plan", file.plan.is_some() && file.plan != in_effect.plan),
        (
            "networks",
            !file.networks.is_empty() && file.networks != in_effect.networks,
        ),
        (
            "expiry",
            file.expires.is_some() && file.expires != in_effect.expires,
        ),
    ];
    let (setting, _) = differences.into_iter().find(|(_, differs)| *differs)?;

    Some(format!(
        "a key of client `{client}` keeps the {setting} that an operator has given it; `shoal keys \
         change ID --as-imported` returns to the file's"
    ))
}
