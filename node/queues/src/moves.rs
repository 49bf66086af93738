//! Tracks where compaction has moved queued messages, so that the delivery task can keep referring
//! to them by their original positions.

use crate::Position;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Moves {
    /// The position up to which the delivery task has read the queue.
    pub(super) read_up_to: Position,
    copies: BTreeMap<Position, Position>,
    originals: BTreeMap<Position, Position>,
}

impl Moves {
    pub(super) fn moved(&mut self, from: Position, to: Position) {
        if let Some(original) = self
            .originals
            .remove(&from)
            .or((from < self.read_up_to).then_some(from))
        {
            self.copies.insert(original, to);
            self.originals.insert(to, original);
        }
    }

    pub(super) fn current(&self, read_at: Position) -> Position {
        self.copies.get(&read_at).copied().unwrap_or(read_at)
    }

    /// Whether the record at `at` is a copy, made by compaction, of a message that was already read
    /// for delivery.
    pub(super) fn is_copy(&self, at: Position) -> bool {
        self.originals.contains_key(&at)
    }

    /// Returns the position at which the message now at `at` was read for delivery, before
    /// compaction moved it.
    pub(super) fn known_as(&self, at: Position) -> Position {
        self.originals.get(&at).copied().unwrap_or(at)
    }

    /// Forgets that compaction has moved a queued message which is now finished, and returns its
    /// current position.
    pub(super) fn finish(&mut self, read_at: Position) -> Position {
        self.copies
            .remove(&read_at)
            .inspect(|copy| _ = self.originals.remove(copy))
            .unwrap_or(read_at)
    }
}
