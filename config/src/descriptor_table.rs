//! Finds the limit for an Envoy rate limit descriptor, as envoyproxy/ratelimit does.
//!
//! Entries are matched in order. An exact value wins over a pattern with `*`, which wins over an
//! entry that accepts any value. The search never backtracks, and a limit applies only if it has
//! all of the descriptor's entries.

use crate::{DescriptorEntry, EnvoyRate, Limit};
use std::{cmp::Reverse, collections::HashMap, sync::Arc};

/// The maximum number of entries in a limit's descriptor.
pub const ENTRIES_MAX: usize = 64;

/// Maps Envoy descriptors to limits. A limit is identified by its index in the list that the table
/// was built from.
#[derive(Default, Debug)]
pub struct DescriptorTable {
    domains: ByText<Level>,
}

type ByText<T> = HashMap<Box<[u8]>, T>;

/// A node of the tree of Envoy rate limit descriptors. It stands for a sequence of descriptor
/// entries, and holds the limits for exactly that sequence and the entries that may follow it.
#[derive(Default, Debug)]
struct Level {
    /// The limits whose Envoy rate limit descriptor ends at this tree node, by the rate override
    /// that each stands for.
    limits: HashMap<Option<EnvoyRate>, usize>,
    keys: ByText<Values>,
}

#[derive(Default, Debug)]
struct Values {
    exact: ByText<Level>,
    /// The Envoy descriptor values that have wildcards, each with its subtree, in the order in
    /// which they are tried.
    patterns: Vec<(Arc<str>, Level)>,
    any: Option<Level>,
}

impl DescriptorTable {
    pub fn new<'a>(limits: impl IntoIterator<Item = &'a Limit>) -> Self {
        let mut table = Self::default();
        for (position, limit) in limits.into_iter().enumerate() {
            table.insert(position, limit);
        }
        table
    }

    /// Adds a limit under its descriptor. Returns the index of the limit that had the same
    /// descriptor before.
    pub fn insert(&mut self, position: usize, limit: &Limit) -> Option<usize> {
        let envoy = limit.envoy.as_ref()?;
        let domain = self
            .domains
            .entry(envoy.domain.as_bytes().into())
            .or_default();
        envoy
            .descriptor
            .iter()
            .fold(domain, Level::open)
            .limits
            .insert(
                envoy.by_override.then(|| EnvoyRate::from_limit(limit)),
                position,
            )
    }

    /// Returns the index of the limit for an Envoy rate limit descriptor, whose `entries` are keys
    /// and values. `wanted` is the descriptor's rate override. It is ignored if no limit is defined
    /// for that override.
    pub fn find<'a>(
        &self,
        domain: &[u8],
        entries: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        wanted: Option<EnvoyRate>,
    ) -> Option<usize> {
        let level = entries
            .into_iter()
            .try_fold(self.domains.get(domain)?, |level, (key, value)| {
                level.keys.get(key)?.find(value)
            })?;
        level
            .limits
            .get(&wanted)
            .or_else(|| level.limits.get(&None))
            .copied()
    }
}

impl Level {
    fn open(&mut self, entry: &DescriptorEntry) -> &mut Self {
        let values = self.keys.entry(entry.key.as_bytes().into()).or_default();
        match &entry.value {
            None => values.any.get_or_insert_default(),
            Some(pattern) if pattern.contains('*') => {
                let found = values
                    .patterns
                    .binary_search_by_key(&pattern_rank(pattern), |(known, _)| pattern_rank(known));
                let at = found
                    .inspect_err(|at| {
                        values
                            .patterns
                            .insert(*at, (pattern.clone(), Self::default()))
                    })
                    .unwrap_or_else(|at| at);
                &mut values.patterns[at].1
            }
            Some(value) => values.exact.entry(value.as_bytes().into()).or_default(),
        }
    }
}

impl Values {
    fn find(&self, value: &[u8]) -> Option<&Level> {
        let by_pattern = || {
            self.patterns
                .iter()
                .find(|(pattern, _)| fits(pattern, value))
                .map(|(_, level)| level)
        };

        self.exact
            .get(value)
            .or_else(by_pattern)
            .or(self.any.as_ref())
    }
}

/// Returns the sort key of a wildcard pattern. The one with most fixed characters comes first, so
/// the order of files and documents does not matter.
pub fn pattern_rank(pattern: &str) -> (Reverse<usize>, &str) {
    (
        Reverse(pattern.bytes().filter(|byte| *byte != b'*').count()),
        pattern,
    )
}

/// Whether `value` matches `pattern`, which has at least one `*`.
fn fits(pattern: &str, value: &[u8]) -> bool {
    let mut pieces = pattern.split('*').map(str::as_bytes);
    let first = pieces.next().unwrap_or_default();
    let last = pieces.next_back().unwrap_or_default();
    let Some(between) = value
        .strip_prefix(first)
        .and_then(|rest| rest.strip_suffix(last))
    else {
        return false;
    };

    pieces
        .try_fold(between, |rest, piece| {
            Some(&rest[memchr::memmem::find(rest, piece)? + piece.len()..])
        })
        .is_some()
}
