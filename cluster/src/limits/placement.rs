//! Determines which member of a region owns (coordinates) a limit key. There is no election: every
//! node computes the owner from the members that it sees.
//!
//! The upper ten bits of a key's hash select one of 1,024 slots, and rendezvous hashing (Thaler and
//! Ravishankar, 1998) selects the owner of each slot. A member that joins or leaves moves only its
//! own slots. Nodes with different views may name different owners for a while; [`super`] says what
//! that costs.

use crate::stable_hash::stable_hash;

/// The number of hash slots.
pub const HASH_SLOTS: usize = 1 << HASH_SLOT_BITS;

pub const HASH_SLOT_BITS: u32 = 10;

/// Maps the hash of a limit key to its hash slot, which determines the member that coordinates the
/// key.
pub fn hash_slot(key: u64) -> usize {
    (key >> (64 - HASH_SLOT_BITS)) as usize
}

/// Returns the index of the member that coordinates the limit keys in this hash slot; `None` if
/// there are no members.
pub fn owner<'a>(slot: usize, members: impl IntoIterator<Item = &'a str>) -> Option<usize> {
    let scored = members
        .into_iter()
        .enumerate()
        .map(|(at, name)| (score(slot, name), name, at));
    scored.max().map(|(.., at)| at)
}

/// Returns the id of a cluster member: a hash of its name.
pub fn member_id(name: &str) -> u64 {
    stable_hash(&[name.as_bytes()])
}

/// Returns the id under which one run of a member counts its usage of quotas.
pub fn member_id_in_run(name: &str, run: u32) -> u64 {
    member_id(name) ^ u64::from(run)
}

/// Returns the part of an id that is the same in all runs of a member.
pub fn node_of(member_id: u64) -> u32 {
    (member_id >> u32::BITS) as u32
}

fn score(slot: usize, name: &str) -> u64 {
    stable_hash(&[&(slot as u64).to_le_bytes(), name.as_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(members: &[&str]) -> Vec<String> {
        (0..HASH_SLOTS)
            .map(|slot| {
                owner(slot, members.iter().copied())
                    .map(|at| members[at].to_owned())
                    .unwrap_or_default()
            })
            .collect()
    }

    #[test]
    fn the_order_in_which_members_are_known_does_not_matter() {
        assert_eq!(owners(&["a", "b", "c"]), owners(&["c", "a", "b"]));
        assert_eq!(owner(0, []), None);
    }

    #[test]
    fn every_member_owns_about_as_much_as_the_others() {
        let owners = owners(&["west-1", "west-2", "west-3", "west-4"]);
        for name in ["west-1", "west-2", "west-3", "west-4"] {
            let slots = owners.iter().filter(|owner| *owner == name).count();
            assert!(
                (190..=322).contains(&slots),
                "{name} owns {slots} of {HASH_SLOTS}"
            );
        }
    }

    #[test]
    fn a_member_that_leaves_moves_only_its_own_slots() {
        let (before, after) = (owners(&["a", "b", "c", "d"]), owners(&["a", "b", "d"]));
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(before, after)| before != after);
        assert!(moved.clone().count() > 0);
        assert!(moved.clone().all(|(before, _)| before == "c"));
    }

    /// The expected values were computed by another program, because members of different builds
    /// have to agree.
    #[test]
    fn ownership_is_part_of_the_protocol() {
        assert_eq!(
            [hash_slot(0), hash_slot(1 << 54), hash_slot(u64::MAX)],
            [0, 1, HASH_SLOTS - 1]
        );
        assert_eq!(
            owners(&["a", "b", "c", "d"])[..24].concat(),
            "dbdbabadaddcbdcaadbcccaa"
        );
    }
}
