//! All actors of one node by path. The tree belongs to the node, because a process may contain
//! several nodes.

use super::{ActorPath, ActorSlot, ActorStatus};
use cluster::lock;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

/// The most removed actors whose history is kept.
const REMOVED_MAX: usize = 256;

#[derive(Default)]
pub struct ActorTree {
    slots: Mutex<TreeSlots>,
    /// Restart counts, by the kind of actor and by how the previous incarnation ended.
    restarts: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
}

#[derive(Default)]
struct TreeSlots {
    present: BTreeMap<ActorPath, Arc<ActorSlot>>,
    /// The status and history of removed actors, newest last. There is at most one entry for each
    /// path, and none for a path in `present`.
    removed: VecDeque<Arc<ActorSlot>>,
}

/// The result of looking up an actor's path in the supervision tree: a present actor or a removed
/// one.
#[derive(Clone)]
pub enum TreeEntry {
    Present(Arc<ActorSlot>),
    /// The actor was removed, for example by a reload. Its history is still available.
    Removed(Arc<ActorSlot>),
}

impl ActorTree {
    pub fn new() -> Self {
        Self::default()
    }

    /// The status of every actor, without asking any. Parents come before their children, siblings
    /// are sorted by name.
    pub fn statuses(&self) -> Vec<ActorStatus> {
        self.slots().iter().map(|slot| slot.status()).collect()
    }

    /// Returns the slots of all actors, in the same order as [`ActorTree::statuses`].
    pub fn slots(&self) -> Vec<Arc<ActorSlot>> {
        self.locked().present.values().map(Arc::clone).collect()
    }

    pub fn find(&self, id: &ActorPath) -> Option<TreeEntry> {
        let slots = self.locked();
        let present = slots
            .present
            .get(id)
            .map(|slot| TreeEntry::Present(Arc::clone(slot)));

        present.or_else(|| {
            slots
                .removed
                .iter()
                .find(|slot| slot.id() == id)
                .map(|slot| TreeEntry::Removed(Arc::clone(slot)))
        })
    }

    /// Number of restarts by the kind of actor and by how the previous incarnation ended. Includes
    /// removed actors.
    pub fn restarts(&self) -> Vec<(&'static str, &'static str, u64)> {
        let restarts = lock(&self.restarts);
        restarts
            .iter()
            .map(|((kind, reason), count)| (*kind, *reason, *count))
            .collect()
    }

    pub(crate) fn count_restart(&self, kind: &'static str, reason: &'static str) {
        *lock(&self.restarts).entry((kind, reason)).or_default() += 1;
    }

    /// Adds an actor. It takes over the history of the previous actor with the same path.
    pub(crate) fn insert(&self, slot: &Arc<ActorSlot>) {
        let mut slots = self.locked();
        let before = match slots.present.insert(slot.id().clone(), Arc::clone(slot)) {
            Some(before) => Some(before),
            None => {
                let at = slots
                    .removed
                    .iter()
                    .position(|removed| removed.id() == slot.id());
                at.and_then(|at| slots.removed.remove(at))
            }
        };

        if let Some(before) = before.filter(|before| !Arc::ptr_eq(before, slot)) {
            slot.inherit_history(&before);
        }
    }

    /// Removes an actor and everything below it. Does nothing if another actor has the same path by
    /// now.
    pub(crate) fn remove(&self, slot: &Arc<ActorSlot>) {
        let mut slots = self.locked();
        let TreeSlots { present, removed } = &mut *slots;
        if !present
            .get(slot.id())
            .is_some_and(|present| Arc::ptr_eq(present, slot))
        {
            return;
        }

        let subtree: Vec<_> = present
            .range(slot.id().clone()..)
            .map(|(id, _)| id.clone())
            .take_while(|id| slot.id().covers(id))
            .collect();

        let is_remembered = !slot.record().is_going_to_rest;
        for id in &subtree {
            let entry = present.remove(id);
            if is_remembered {
                removed.extend(entry);
            }
        }

        removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
    }

    /// Lists an actor as removed although it had no slot in the tree, because it was not running
    /// while its service was idle.
    pub fn note_removed(&self, id: ActorPath, kind: &'static str) {
        let TreeSlots { present, removed } = &mut *self.locked();
        if !present.contains_key(&id) && removed.iter().all(|slot| *slot.id() != id) {
            removed.push_back(Arc::new(ActorSlot::new(id, kind)));
            removed.drain(..removed.len().saturating_sub(REMOVED_MAX));
        }
    }

    fn locked(&self) -> MutexGuard<'_, TreeSlots> {
        lock(&self.slots)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use crate::runtime::inspect::ExitReason;
    use std::time::Instant;

    fn ids(tree: &ActorTree) -> Vec<String> {
        tree.statuses()
            .into_iter()
            .map(|status| status.id.to_string())
            .collect()
    }

    #[test]
    fn removing_an_actor_removes_everything_below_it_and_nothing_else() {
        let tree = ActorTree::new();
        let root = ActorPath::root();
        let shop = Arc::new(ActorSlot::new(root.child("shop"), "supervisor"));
        for id in [
            root.clone(),
            shop.id().child("pool:a"),
            shop.id().child("pool:b"),
            root.child("shop-2"),
            root.child("a"),
        ] {
            tree.insert(&Arc::new(ActorSlot::new(id, "pool")));
        }

        tree.insert(&shop);
        tree.remove(&shop);
        assert_eq!(ids(&tree), ["root", "root/a", "root/shop-2"]);
        assert!(matches!(
            tree.find(&shop.id().child("pool:b")),
            Some(TreeEntry::Removed(_))
        ));
        assert!(tree.find(&root.child("unknown")).is_none());
    }

    #[test]
    fn an_actor_that_comes_back_keeps_its_history() {
        let now = Instant::now();
        let tree = ActorTree::new();
        let id = ActorPath::root().child("shop");
        let first = Arc::new(ActorSlot::new(id.clone(), "service"));
        tree.insert(&first);

        let (incarnation, _) = first.begin_incarnation(now).expect("the slot is free");
        first.end_incarnation(
            incarnation,
            ExitReason::panicked("out of cheese", "reload"),
            now,
        );
        tree.remove(&first);

        let second = Arc::new(ActorSlot::new(id.clone(), "service"));
        tree.insert(&second);
        assert_eq!(second.incarnations(), first.incarnations());
        assert_eq!(
            second
                .begin_incarnation(now)
                .map(|(incarnation, _)| incarnation),
            Ok(2)
        );
        assert!(
            matches!(tree.find(&id), Some(TreeEntry::Present(slot)) if Arc::ptr_eq(&slot, &second))
        );

        tree.remove(&first);
        assert_eq!(ids(&tree), ["root/shop"]);
    }

    #[test]
    fn the_oldest_removed_actors_are_forgotten_first() {
        let tree = ActorTree::new();
        for number in 0..REMOVED_MAX + 10 {
            let slot = Arc::new(ActorSlot::new(
                ActorPath::root().child(&format!("{number}")),
                "pool",
            ));
            tree.insert(&slot);
            tree.remove(&slot);
        }

        assert!(tree.find(&ActorPath::root().child("9")).is_none());
        assert!(tree.find(&ActorPath::root().child("10")).is_some());
    }
}
