//! A map from 12-byte keys to numbers, replicated to all members. A merge keeps the greater number,
//! so members can exchange updates in any order.

use crate::messages::{ChangePosition, ChangedValues};
use cluster::World;
use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::Arc,
};

/// The size of an encoded entry of the replicated map, in bytes: a 12-byte key and its 4-byte
/// value.
const ENTRY_SIZE: usize = 16;

/// The most changed entries of a replicated map, such as the last uses of API keys, that one reply
/// to another member has.
const ANSWERED_MAX: usize = 100_000;

/// The most members for which this node remembers how far it has fetched their changes to a
/// replicated map, such as the last uses of API keys.
const POSITIONS_MAX: usize = 1_024;

pub(super) struct GreatestValues {
    path: Option<PathBuf>,
    /// The greatest known value for each key of the replicated map, with the sequence number of the
    /// change that has set it.
    pub(super) values: BTreeMap<[u8; 12], (u32, u64)>,
    position: ChangePosition,
    saved_change: u64,
    /// For each other member, how far its changes to this replicated map have been fetched.
    fetched: HashMap<Arc<str>, ChangePosition>,
}

impl GreatestValues {
    pub(super) fn new(path: Option<PathBuf>) -> Self {
        Self {
            path,
            values: BTreeMap::new(),
            position: ChangePosition::default(),
            saved_change: 0,
            fetched: HashMap::new(),
        }
    }

    /// Loads the replicated map from disk. A damaged file counts as empty, because other members
    /// have the same values.
    pub(super) fn load(&mut self, world: &dyn World) {
        self.position.run = world.random_u64();
        let stored = self
            .path
            .as_ref()
            .and_then(|path| world.disk().read(path).ok())
            .unwrap_or_default();

        if let Some((_, entries)) = stored
            .split_first_chunk()
            .filter(|(checksum, entries)| **checksum == crc32fast::hash(entries).to_le_bytes())
        {
            self.add_entries(entries);
        }

        self.saved_change = self.position.change;
    }

    pub(super) fn save(&mut self, world: &dyn World) {
        let Some(path) = &self.path else { return };
        if self.saved_change == self.position.change {
            return;
        }

        let entries = encode(self.values.iter());
        if cluster::replace_in_directory(
            &*world.disk(),
            path,
            &[&crc32fast::hash(&entries).to_le_bytes()[..], &entries].concat(),
        )
        .is_ok()
        {
            self.saved_change = self.position.change;
        }
    }

    fn add_entries(&mut self, entries: &[u8]) {
        for [key @ .., a, b, c, d] in entries.as_chunks::<ENTRY_SIZE>().0 {
            self.add(*key, u32::from_le_bytes([*a, *b, *c, *d]));
        }
    }

    /// Raises a key's value in the replicated map to at least `value`, and returns the resulting
    /// value.
    pub(super) fn add(&mut self, key: [u8; 12], value: u32) -> u32 {
        let known = self.values.get(&key).map_or(0, |(value, _)| *value);
        if value > known {
            self.position.change += 1;
            self.values.insert(key, (value, self.position.change));
        }
        value.max(known)
    }

    pub(super) fn changes_after(&self, known: &ChangePosition) -> ChangedValues {
        let after = if known.run == self.position.run {
            known.change
        } else {
            0
        };

        let mut changed: Vec<_> = self
            .values
            .iter()
            .filter(|(_, (_, change))| *change > after)
            .collect();
        changed.sort_unstable_by_key(|(_, (_, change))| *change);

        let left_out = changed.get(ANSWERED_MAX).map(|(_, (_, change))| *change);
        let position = ChangePosition {
            change: left_out.map_or(self.position.change, |change| change - 1),
            ..self.position
        };

        let entries = encode(changed.into_iter().take(ANSWERED_MAX));
        ChangedValues {
            entries,
            position,
            has_more: left_out.is_some(),
            ..ChangedValues::default()
        }
    }

    pub(super) fn position_at(&self, member: &str) -> ChangePosition {
        self.fetched.get(member).copied().unwrap_or_default()
    }

    pub(super) fn take_changes(&mut self, member: Arc<str>, changes: &ChangedValues) {
        if self.fetched.len() >= POSITIONS_MAX {
            self.fetched.clear();
        }
        self.fetched.insert(member, changes.position);
        self.add_entries(&changes.entries);
    }
}

fn encode<'a>(values: impl Iterator<Item = (&'a [u8; 12], &'a (u32, u64))>) -> Vec<u8> {
    values
        .flat_map(|(key, (value, _))| key.iter().copied().chain(value.to_le_bytes()))
        .collect()
}
