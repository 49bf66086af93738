//! Says what shoal's own pages do not take from `[defaults]`: a route with `account`, a route to
//! the console, and a listener's built-in paths such as `/auth` and `/ratelimit/status`.
//!
//! They show keys, tokens and usage. So they inherit what refuses or limits a caller, and nothing
//! that lets another origin, a cache or a processor get at a response.

use crate::file::{defaults::DefaultsTable, expression::HeaderText, value::SpannedMap};
use config::is_protected_header;

/// Returns the defaults for a route that is an own page. Processors stay, because they may refuse
/// callers; they are not shown the response.
pub(crate) fn inherited(defaults: &DefaultsTable) -> DefaultsTable {
    let mut kept = defaults.clone();
    kept.cors = None;
    kept.cache = None;

    let response = &mut kept.response.value;
    for edits in response.set.iter_mut().chain(&mut response.add) {
        drop_protected(&mut edits.value);
    }
    if let Some(removed) = &mut response.remove {
        removed.value.retain(|name| !is_protected_header(name));
    }
    if let Some(on_success) = &mut response.on_success {
        drop_protected(&mut on_success.value.set.value);
        drop_protected(&mut on_success.value.add.value);
    }

    kept
}

fn drop_protected(edits: &mut SpannedMap<HeaderText>) {
    edits.0.retain(|(name, _)| !is_protected_header(name));
}
