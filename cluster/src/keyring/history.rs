//! Orders the changes that are made to the keyring for the whole cluster, so that nodes can merge
//! their keyrings.
//!
//! The keys of each purpose have a version, and the higher one wins. `shoal keyring` changes one
//! node and leaves the version alone, so its changes neither spread nor are undone by a peer.

use super::{KeyId, KeyPurpose, KeySet, Keyring, KeyringError, LockOuts, SecretKey};
use crate::stable_hash;
use config::unix_time;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use strum::VariantArray;

/// A lock-out counts as this many steps, so that its token key wins over those that the node has
/// seen during a partition.
const LOCK_OUT_STEPS: u64 = 1_000;

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KeyringHistory {
    /// In the order of the variants of [`KeyPurpose`].
    versions: [Version; 3],
    removed_peppers: BTreeSet<KeyId>,
    lock_outs: LockOuts,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
struct Version {
    steps: u64,
    /// The time of the last step, in milliseconds since 1970. It rises with each step.
    at: u64,
    /// Tells steps apart that two nodes have made in the same millisecond.
    keys: u32,
}

impl KeyringHistory {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Keyring {
    /// Whether it was ever changed for the whole cluster.
    pub fn has_history(&self) -> bool {
        !self.history.is_empty()
    }

    /// A hash that is equal on nodes that know the same changes. It is no secret.
    pub fn history_digest(&self) -> u64 {
        stable_hash(&[&serde_json::to_vec(&self.history).expect("texts and numbers are JSON")])
    }

    /// Returns when the keys of a purpose were last changed for the whole cluster.
    pub fn changed_at(&self, purpose: KeyPurpose) -> Option<SystemTime> {
        let Version { steps, at, .. } = self.history.versions[purpose as usize];
        if steps > 0 {
            UNIX_EPOCH.checked_add(Duration::from_millis(at))
        } else {
            None
        }
    }

    /// Returns the keyring after a step that all nodes are to take.
    pub fn after_step(
        &self,
        purpose: KeyPurpose,
        wall: SystemTime,
        step: impl FnOnce(&mut Self) -> Result<(), KeyringError>,
    ) -> Result<Self, KeyringError> {
        let mut next = self.clone();
        step(&mut next)?;
        next.raise_version(purpose, 1, wall);
        Ok(next)
    }

    /// Returns the keyring with these lock-outs, and with `token` as the only key for join tokens.
    pub fn after_lock_out(&self, lock_outs: LockOuts, token: SecretKey, wall: SystemTime) -> Self {
        let mut next = Self {
            token: KeySet::from_key(token),
            ..self.clone()
        };
        next.history.lock_outs = lock_outs;
        next.raise_version(KeyPurpose::Token, LOCK_OUT_STEPS, wall);
        next
    }

    pub fn lock_outs(&self) -> &LockOuts {
        &self.history.lock_outs
    }

    /// Returns this keyring with the changes that only `other` knows.
    pub fn merged(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        merged.history.lock_outs.merge(&other.history.lock_outs);
        merged
            .history
            .removed_peppers
            .extend(&other.history.removed_peppers);

        for &purpose in KeyPurpose::VARIANTS {
            let [ours, theirs] =
                [self, other].map(|keyring| keyring.history.versions[purpose as usize]);
            if theirs > ours {
                *merged.key_set_mut(purpose) = other.key_set(purpose).clone();
                merged.history.versions[purpose as usize] = theirs;
            }

            if purpose == KeyPurpose::Pepper && ours != theirs && ours.min(theirs).steps > 0 {
                merged.keep_peppers_of(if theirs > ours { self } else { other });
            }
        }

        merged
    }

    /// If both sides of a partition have rotated the pepper, what the side that loses has
    /// encrypted needs its pepper too.
    fn keep_peppers_of(&mut self, loser: &Self) {
        for key in loser
            .pepper
            .keys
            .iter()
            .rev()
            .skip_while(|key| key.id() != loser.pepper.used)
        {
            if !self.history.removed_peppers.contains(&key.id())
                && self.add_old(KeyPurpose::Pepper, key.clone()).is_ok()
            {
                self.raise_version(KeyPurpose::Pepper, 1, UNIX_EPOCH);
            }
        }
    }

    pub(super) fn note_removal(&mut self, purpose: KeyPurpose, id: KeyId) {
        if purpose == KeyPurpose::Pepper && self.changed_at(purpose).is_some() {
            self.history.removed_peppers.insert(id);
        }
    }

    fn raise_version(&mut self, purpose: KeyPurpose, steps: u64, wall: SystemTime) {
        let keys = self
            .ids(purpose)
            .fold(self.active_key_id(purpose).0, |hash, id| {
                hash.rotate_left(7) ^ id.0
            });

        let now = unix_time(wall).as_millis() as u64;
        let version = &mut self.history.versions[purpose as usize];
        *version = Version {
            steps: version.steps.saturating_add(steps),
            at: now.max(version.at.saturating_add(1)),
            keys,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyPurpose::{Pepper, Token};

    fn key(seed: u8) -> SecretKey {
        SecretKey::new([seed; 32])
    }

    fn first() -> Keyring {
        Keyring::new([1, 2, 3].map(key))
    }

    fn rotated(keyring: &Keyring, purpose: KeyPurpose, seed: u8) -> Keyring {
        keyring
            .after_step(purpose, UNIX_EPOCH, |it| {
                it.add(purpose, key(seed))
                    .and_then(|id| it.activate(purpose, id))
            })
            .expect("room")
    }

    #[test]
    fn no_earlier_keyring_undoes_a_step_or_brings_a_removed_pepper_back() {
        let second = rotated(&first(), Pepper, 4);
        let third = second
            .after_step(Pepper, UNIX_EPOCH, |it| it.remove(Pepper, key(2).id()))
            .expect("it is not in use");
        for earlier in [first(), second] {
            assert_eq!(
                (&third.merged(&earlier), &earlier.merged(&third)),
                (&third, &third)
            );
        }
    }

    #[test]
    fn after_rotations_on_both_sides_of_a_partition_all_nodes_hold_both_peppers() {
        let [left, right] = [4, 5].map(|seed| rotated(&first(), Pepper, seed));
        let merged = left.merged(&right);
        assert!(merged.includes(&left) && merged.includes(&right));
        assert_eq!(
            [
                &right.merged(&left),
                &left.merged(&merged),
                &right.merged(&merged)
            ],
            [&merged; 3]
        );
    }

    #[test]
    fn a_merge_keeps_more_peppers_than_a_rotation_may_add() {
        let earlier = rotated(&first(), Pepper, 4);
        let sides = [5, 6, 7].map(|seed| rotated(&earlier, Pepper, seed));
        let mut merged = sides[0].merged(&sides[1]).merged(&sides[2]);
        assert!(sides.iter().all(|side| merged.includes(side)));
        assert_eq!(merged.reveal().reveal().parse(), Ok(merged.clone()));
        assert_eq!(merged.add(Pepper, key(8)), Err(KeyringError::Full(Pepper)));
    }

    #[test]
    fn a_lock_out_wins_over_token_keys_that_the_node_has_seen_meanwhile() {
        let locked = first().after_lock_out(LockOuts::default(), key(9), UNIX_EPOCH);
        assert_eq!(
            rotated(&rotated(&first(), Token, 4), Token, 5).merged(&locked),
            locked
        );
    }

    #[test]
    fn a_change_by_hand_stays_at_its_node_and_in_the_released_format() {
        let mut changed = first();
        changed.add(Pepper, key(4)).expect("room");
        assert_eq!(
            (changed.merged(&first()), first().merged(&changed)),
            (changed.clone(), first())
        );
        assert!(!changed.reveal().reveal().contains("history"));
    }
}
