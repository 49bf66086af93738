//! Chooses the claims that a session holds, and notes which reads it can answer. A claim that was left out must not count as absent.

use config::ClaimUse;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The caller's key, its scopes, what the cache tells callers apart by, and Entra ID's signs that it has left the groups out.
const ALWAYS: [&str; 7] = ["sub", "oid", "tid", "scope", "scp", "_claim_names", "hasgroups"];

/// A list up to this size is kept whole, so that a route which asks for another of its values needs no refresh.
const WHOLE_MAX: usize = 256;

/// What the note of one value takes, in bytes.
const NOTE_SIZE: usize = 11;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct KeptClaims {
    pub(super) claims: Map<String, Value>,
    /// Hashes of the uses, sorted.
    pub(super) known: Vec<u32>,
}

impl KeptClaims {
    pub(super) fn of(mut claims: Map<String, Value>, wanted: &[ClaimUse<'_>]) -> Self {
        if wanted.contains(&ClaimUse::ALL) {
            return Self { claims, known: vec![hash(ClaimUse::ALL)] };
        }
        let mut shortened = Vec::new();
        claims.retain(|name, value| {
            // A dot may lead into an object.
            let is_about = |it: &&ClaimUse<'_>| it.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
            let uses: Vec<_> = wanted.iter().filter(is_about).collect();
            let is_only_compared = !uses.is_empty() && uses.iter().all(|it| it.name == name && it.value.is_some());
            let is_long = value.to_string().len() > WHOLE_MAX + NOTE_SIZE * uses.len();
            if let Some(entries) = value.as_array_mut().filter(|_| is_only_compared && is_long && !ALWAYS.contains(&name.as_str())) {
                entries.retain(|entry| {
                    let text = entry.as_str().map_or_else(|| entry.to_string(), String::from);
                    uses.iter().any(|it| it.value == Some(&text))
                });
                shortened.push(name.clone());
            }
            !uses.is_empty() || ALWAYS.contains(&name.as_str())
        });
        let note = |it: &ClaimUse<'_>| hash(if shortened.iter().any(|name| name == it.name) { *it } else { ClaimUse::whole(it.name) });
        let mut known: Vec<u32> = wanted.iter().map(note).collect();
        known.sort_unstable();
        known.dedup();
        Self { claims, known }
    }
}

pub(super) fn covers<'a>(known: &[u32], mut needed: impl Iterator<Item = ClaimUse<'a>>) -> bool {
    let has = |it: ClaimUse<'_>| known.binary_search(&hash(it)).is_ok();
    has(ClaimUse::ALL) || needed.all(|it| ALWAYS.contains(&it.name) || has(ClaimUse::whole(it.name)) || has(it))
}

fn hash(ClaimUse { name, value }: ClaimUse<'_>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in [name, if value.is_some() { "\0=" } else { "\0" }, value.unwrap_or_default()] {
        hasher.update(part.as_bytes());
    }
    hasher.finalize()
}
