//! Chooses the claims that a session stores, and records which claim lookups they can answer. A
//! claim that was left out of the session must not be mistaken for one that the user lacks.

use config::ClaimUse;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Claims that every session keeps: the caller's id and scopes, those by which the cache tells
/// callers apart, and Entra ID's markers for omitted groups.
const ALWAYS: [&str; 7] = [
    "sub",
    "oid",
    "tid",
    "scope",
    "scp",
    "_claim_names",
    "hasgroups",
];

/// A list claim of up to this many bytes is stored whole, so that a route that checks for another
/// of its values needs no session refresh.
const WHOLE_MAX: usize = 256;

/// The bytes that one entry of `known` takes in the session cookie. An entry is the hash of a claim
/// lookup that the session can answer.
const NOTE_SIZE: usize = 11;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct KeptClaims {
    pub(super) claims: Map<String, Value>,
    /// Sorted hashes of the claim lookups that `claims` can answer.
    pub(super) known: Vec<u32>,
    /// Which claims came only from the ID token, and which only from the issuer's user info. `None`
    /// if the issuer was not asked for user info.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origins: Option<ClaimOrigins>,
}

/// The names of the claims that only the ID token has, and of those that only the user info has.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ClaimOrigins {
    pub id_token: Vec<String>,
    pub user_info: Vec<String>,
}

/// The claims that a refresh has returned from either the ID token or the user info, when the other
/// gave none.
#[derive(Clone, Serialize, Deserialize)]
pub enum ClaimPart {
    IdToken(Map<String, Value>),
    UserInfo(Map<String, Value>),
}

impl KeptClaims {
    pub(super) fn new(
        mut claims: Map<String, Value>,
        mut origins: Option<ClaimOrigins>,
        wanted: &[ClaimUse<'_>],
    ) -> Self {
        if wanted.contains(&ClaimUse::ALL) {
            return Self {
                claims,
                known: vec![hash(ClaimUse::ALL)],
                origins,
            };
        }

        let mut shortened = Vec::new();
        claims.retain(|name, value| {
            ALWAYS.contains(&name.as_str()) || reduce(name, value, wanted, &mut shortened)
        });
        for names in origins
            .iter_mut()
            .flat_map(|origins| [&mut origins.id_token, &mut origins.user_info])
        {
            names.retain(|name| claims.contains_key(name));
        }

        let note = |it: &ClaimUse<'_>| {
            hash(if shortened.iter().any(|name| name == it.name) {
                *it
            } else {
                ClaimUse::whole(it.name)
            })
        };

        Self {
            claims,
            known: sorted(wanted.iter().map(note)),
            origins,
        }
    }

    /// Returns the session's claims after a refresh that gave only the ID token or only the user
    /// info. Claims that only the other source had are kept, and the flag says whether there were
    /// any.
    pub(super) fn renewed(&self, part: ClaimPart, wanted: &[ClaimUse<'_>]) -> (Self, bool) {
        let (fresh, of_other_source) = match part {
            ClaimPart::IdToken(claims) => (claims, self.origins.as_ref().map(|it| &it.user_info)),
            ClaimPart::UserInfo(claims) => (claims, self.origins.as_ref().map(|it| &it.id_token)),
        };

        let mut new = Self::new(fresh, None, wanted);
        let is_fresh = |it: &ClaimUse<'_>| new.claims.keys().any(|name| is_about(it, name));
        let known = sorted(wanted.iter().filter_map(|it| {
            if is_fresh(it) {
                new.note_of(*it)
            } else {
                self.note_of(*it)
            }
        }));

        let mut staying = self.claims.clone();
        staying.retain(|name, _| {
            !new.claims.contains_key(name)
                && of_other_source.is_none_or(|names| names.contains(name))
        });

        let has_staying = !staying.is_empty();
        new.claims.append(&mut staying);

        (
            Self {
                claims: new.claims,
                known,
                origins: self.origins.clone(),
            },
            has_staying,
        )
    }

    /// Returns the entry of `known` (hashes of the claim lookups that the session can answer) that
    /// covers the lookup `it`, either for the whole claim or for the value asked for.
    fn note_of(&self, it: ClaimUse<'_>) -> Option<u32> {
        let whole = ClaimUse::whole(it.name);
        [whole, it]
            .into_iter()
            .find(|note| covers(&self.known, std::iter::once(*note)))
            .map(hash)
    }
}

/// Whether a lookup reads the claim at `path`, or a member nested in it.
fn is_about(it: &ClaimUse<'_>, path: &str) -> bool {
    it.name
        .strip_prefix(path)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Removes from the claim at `path` the parts that no lookup in `wanted` reads. Returns whether any
/// lookup reads the claim.
fn reduce(
    path: &str,
    value: &mut Value,
    wanted: &[ClaimUse<'_>],
    shortened: &mut Vec<String>,
) -> bool {
    let uses: Vec<ClaimUse<'_>> = wanted
        .iter()
        .filter(|it| is_about(it, path))
        .copied()
        .collect();
    if uses.is_empty() {
        return false;
    }

    let is_only_compared = uses.iter().all(|it| it.name == path && it.value.is_some());
    let is_shortened =
        is_only_compared && value.to_string().len() > WHOLE_MAX + NOTE_SIZE * uses.len();
    let is_asked_for = |text: &str| uses.iter().any(|it| it.value == Some(text));
    match value {
        Value::Object(members) if uses.iter().all(|it| it.name != path) => {
            members
                .retain(|name, value| reduce(&format!("{path}.{name}"), value, &uses, shortened));
        }
        // Roles may be the names of members.
        Value::Object(members) if is_shortened => {
            members.retain(|name, _| is_asked_for(name));
            shortened.push(path.into());
        }
        Value::Array(entries) if is_shortened => {
            entries.retain(|entry| {
                is_asked_for(
                    &entry
                        .as_str()
                        .map_or_else(|| entry.to_string(), String::from),
                )
            });

            shortened.push(path.into());
        }
        _ => {}
    }

    true
}

fn sorted(notes: impl Iterator<Item = u32>) -> Vec<u32> {
    let mut notes: Vec<u32> = notes.collect();
    notes.sort_unstable();
    notes.dedup();
    notes
}

pub(super) fn covers<'a>(known: &[u32], mut needed: impl Iterator<Item = ClaimUse<'a>>) -> bool {
    let has = |it: ClaimUse<'_>| known.binary_search(&hash(it)).is_ok();
    has(ClaimUse::ALL)
        || needed.all(|it| ALWAYS.contains(&it.name) || has(ClaimUse::whole(it.name)) || has(it))
}

fn hash(ClaimUse { name, value }: ClaimUse<'_>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in [
        name,
        if value.is_some() { "\0=" } else { "\0" },
        value.unwrap_or_default(),
    ] {
        hasher.update(part.as_bytes());
    }

    hasher.finalize()
}
