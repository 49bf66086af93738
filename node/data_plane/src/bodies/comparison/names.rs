//! Distinguishes a service's own JSON field names from names that callers have chosen, such as map
//! keys, when no OpenAPI document lists the fields.
//!
//! A name counts as a field if it looks like one, and has appeared in the responses to several
//! different requests that did not contain it.

use cluster::stable_hash;
use serde_json::Value;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// In the responses to how many different mirrored requests a JSON field name must occur to count
/// as a field of the service, and not as caller data such as a map key. While there have been fewer
/// requests, it must occur for all.
const REQUESTS_NEEDED: usize = 3;

/// The most JSON field names that are remembered from the responses to mirrored requests.
const NAMES_MAX: usize = 5_000;
/// The number of JSON field names at which collecting them from the responses to one mirrored
/// request stops.
const OF_ANSWER_MAX: usize = 1_000;

type Requests = SmallVec<u64, REQUESTS_NEEDED>;

#[derive(Default)]
pub(crate) struct CommonNames {
    requests: Requests,
    /// For the hash of each JSON field name, the mirrored requests whose responses contained that
    /// name.
    seen: BTreeMap<u64, Requests>,
}

/// The hashes of the JSON field names in the responses to one mirrored request.
pub(crate) struct SeenNames {
    /// A hash of the caller and the path, which tells different mirrored requests apart.
    request: u64,
    names: BTreeSet<u64>,
}

/// Whether a JSON key looks like a field name. Mail addresses, ids and numbers do not.
pub(crate) fn looks_like_field(name: &str) -> bool {
    let rest = name.strip_prefix(['@', '$']).unwrap_or(name);
    (1..=48).contains(&rest.len())
        && rest
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        && rest.bytes().filter(u8::is_ascii_digit).count() <= 3
        && !rest.starts_with(|first: char| first.is_ascii_digit())
}

fn hash(name: &[u8]) -> u64 {
    stable_hash(&[&name.to_ascii_lowercase()])
}

impl SeenNames {
    /// Collects the field names in the responses to one request. `sent` are the query, the headers
    /// and the body of the request.
    pub(crate) fn of<'a>(
        request: u64,
        sent: impl Iterator<Item = &'a [u8]>,
        answers: impl Iterator<Item = &'a Value>,
    ) -> Self {
        let mut names = BTreeSet::new();
        let mut waiting = Vec::from_iter(answers);
        while names.len() < OF_ANSWER_MAX
            && let Some(value) = waiting.pop()
        {
            match value {
                Value::Array(items) => waiting.extend(items),
                Value::Object(fields) => {
                    names.extend(
                        fields
                            .keys()
                            .filter(|name| looks_like_field(name))
                            .take(OF_ANSWER_MAX)
                            .map(|it| hash(it.as_bytes())),
                    );
                    waiting.extend(fields.values());
                }
                _ => {}
            }
        }

        let words = sent.flat_map(|text| {
            text.split(|byte| !byte.is_ascii_alphanumeric() && !b"_-@$".contains(byte))
        });
        for word in words.filter(|word| !word.is_empty()) {
            names.remove(&hash(word));
        }

        Self { request, names }
    }
}

impl CommonNames {
    pub(super) fn add(&mut self, SeenNames { request, names }: SeenNames) {
        let note = |requests: &mut Requests| {
            if requests.len() < REQUESTS_NEEDED && !requests.contains(&request) {
                requests.push(request);
            }
        };

        note(&mut self.requests);
        if self.seen.len() >= NAMES_MAX {
            self.seen
                .retain(|_, requests| requests.len() == REQUESTS_NEEDED);
        }

        for name in names {
            if self.seen.len() < NAMES_MAX || self.seen.contains_key(&name) {
                note(self.seen.entry(name).or_default());
            }
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.seen
            .get(&hash(name.as_bytes()))
            .is_some_and(|requests| requests.len() >= self.requests.len())
    }
}
