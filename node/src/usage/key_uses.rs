//! When each API key was last used at any node. The later time counts, so members can pass on what they know in any order.

use super::{
    Usage, UsageState,
    messages::{KeyUseChanges, KeyUsePosition, Question},
    store::replace_file,
};
use actors::credentials::api_keys::{ApiKeyId, ApiKeyRegistry};
use cluster::World;
use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The id of a key, and the minute.
const ENTRY_SIZE: usize = 16;

/// The most entries of one answer, and the most answers that are fetched in a row.
const ANSWERED_MAX: usize = 100_000;
const ANSWERS_MAX: usize = 32;

/// Uses of keys that this node does not know are forgotten once there are this many. The records of a few may still be on their way.
const UNKNOWN_MAX: usize = 100_000;

/// The most members whose position is remembered.
const POSITIONS_MAX: usize = 1_024;

pub(super) struct KeyUses {
    path: Option<PathBuf>,
    /// The minute since 1970, and the number of the change that has brought it.
    uses: BTreeMap<[u8; 12], (u32, u64)>,
    position: KeyUsePosition,
    saved_change: u64,
    /// How far the changes of other members were fetched.
    fetched: HashMap<Arc<str>, KeyUsePosition>,
}

impl KeyUses {
    pub(super) fn new(folder: Option<&Path>) -> Self {
        let path = folder.map(|folder| folder.join("key-uses.v1"));
        Self { path, uses: BTreeMap::new(), position: KeyUsePosition::default(), saved_change: 0, fetched: HashMap::new() }
    }

    /// A damaged file counts as none: other members have the same.
    pub(super) fn load(&mut self, world: &dyn World) {
        self.position.run = world.random_u64();
        let stored = self.path.as_ref().and_then(|path| world.disk().read(path).ok()).unwrap_or_default();
        if let Some((_, entries)) =
            stored.split_first_chunk().filter(|(checksum, entries)| **checksum == crc32fast::hash(entries).to_le_bytes())
        {
            self.add_entries(entries);
        }
        self.saved_change = self.position.change;
    }

    pub(super) fn save(&mut self, world: &dyn World) {
        let Some(path) = self.path.as_ref().filter(|_| self.saved_change != self.position.change) else { return };
        let entries = encode(self.uses.iter());
        if replace_file(&*world.disk(), path, &[&crc32fast::hash(&entries).to_le_bytes()[..], &entries].concat()).is_ok() {
            self.saved_change = self.position.change;
        }
    }

    fn add_entries(&mut self, entries: &[u8]) {
        for [id @ .., a, b, c, d] in entries.as_chunks::<ENTRY_SIZE>().0 {
            self.add(*id, u32::from_le_bytes([*a, *b, *c, *d]));
        }
    }

    /// Returns the later minute.
    fn add(&mut self, id: [u8; 12], minute: u32) -> u32 {
        let known = self.uses.get(&id).map_or(0, |(minute, _)| *minute);
        if minute > known {
            self.position.change += 1;
            self.uses.insert(id, (minute, self.position.change));
        }
        minute.max(known)
    }

    /// Learns the uses at this node, and tells its keys those at others.
    pub(super) fn exchange(&mut self, keys: &ApiKeyRegistry) {
        let mut count = 0;
        keys.exchange_last_uses(|id, minute| {
            count += 1;
            self.add(*id.bytes(), minute)
        });
        if self.uses.len() > count + UNKNOWN_MAX {
            self.uses.retain(|id, _| str::from_utf8(id).ok().and_then(ApiKeyId::parse).is_some_and(|id| keys.get(id).is_some()));
        }
    }

    fn changes_after(&self, known: &KeyUsePosition) -> KeyUseChanges {
        let after = if known.run == self.position.run { known.change } else { 0 };
        let mut changed: Vec<_> = self.uses.iter().filter(|(_, (_, change))| *change > after).collect();
        changed.sort_unstable_by_key(|(_, (_, change))| *change);
        let left_out = changed.get(ANSWERED_MAX).map(|(_, (_, change))| *change);
        let position = KeyUsePosition { change: left_out.map_or(self.position.change, |change| change - 1), ..self.position };
        KeyUseChanges { uses: encode(changed.into_iter().take(ANSWERED_MAX)), position, has_more: left_out.is_some() }
    }
}

fn encode<'a>(uses: impl Iterator<Item = (&'a [u8; 12], &'a (u32, u64))>) -> Vec<u8> {
    uses.flat_map(|(id, (minute, _))| id.iter().copied().chain(minute.to_le_bytes())).collect()
}

impl Usage {
    pub(super) fn key_uses_after(&self, state: &mut UsageState, known: &KeyUsePosition) -> KeyUseChanges {
        state.key_uses.exchange(&self.environment.keys);
        state.key_uses.changes_after(known)
    }

    /// What a member that does not answer knows is fetched another time.
    pub(super) async fn fetch_key_uses(self: &Arc<Self>, member: &str) {
        let member = Arc::<str>::from(member);
        let mut position = self.state.lock().await.key_uses.fetched.get(&member).copied().unwrap_or_default();
        for _ in 0..ANSWERS_MAX {
            let Ok(changes) = self.ask_peer::<KeyUseChanges>(&member, Question::KeyUses(position)).await else { return };
            let (member, has_more) = (member.clone(), changes.has_more);
            position = changes.position;
            self.with_state(move |usage, UsageState { key_uses, .. }| {
                if key_uses.fetched.len() >= POSITIONS_MAX {
                    key_uses.fetched.clear();
                }
                key_uses.fetched.insert(member, position);
                if !changes.uses.is_empty() {
                    key_uses.add_entries(&changes.uses);
                    key_uses.exchange(&usage.environment.keys);
                }
            })
            .await;
            if !has_more {
                return;
            }
        }
    }
}
