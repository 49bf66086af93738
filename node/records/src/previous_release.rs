//! What a cluster needs while some of its members still run 0.6.0. The release after this one
//! deletes this file, and `ApiKeyRegistry::has_peers` with it.
//!
//! Those members know neither lookup keys nor the two groups of an imported key's terms. So the
//! cluster gets its lookup key only when none of them is left, and imports and rotations of the
//! pepper wait for that. What they send goes through `cluster::store::migrate`.

use actors::credentials::record_content::{
    API_KEY_TERMS_GROUP, ImportedTerms, Superseded, to_json,
};
use bytes::Bytes;
use cluster::replica::Record;
use serde_json::json;

pub fn is_version(build: &str) -> bool {
    build.starts_with("0.6.")
}

/// Returns the group from which 0.6.0 reads an operator's change of an imported key. `None` for a
/// key that it has never seen.
pub(crate) fn mixed_terms(record: &Record, terms: &ImportedTerms) -> Option<(u32, Bytes)> {
    record.groups.get(&API_KEY_TERMS_GROUP)?;

    let ImportedTerms { file, operator, .. } = terms;
    let mut mixed = terms.in_effect();
    let is_rotated = operator.retires.is_some() && file.superseded != Some(Superseded::Replaced);
    let fields = [
        (
            "operator_expires",
            json!(operator.expiry.and_then(|it| it.expires)),
        ),
        ("missing", json!(mixed.disabled && !operator.disabled)),
        ("blocked", json!(file.state.blocked)),
        ("source_networks", json!(file.networks)),
        ("rotated", json!(is_rotated)),
    ];
    mixed
        .rest
        .extend(fields.map(|(name, value)| (name.into(), value)));

    Some((API_KEY_TERMS_GROUP, to_json(&mixed)))
}
