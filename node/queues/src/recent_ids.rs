//! The message ids that callers have chosen lately, so that a request that is sent again is not
//! queued again.

use crate::message::{Envelope, MessageId};
use std::{
    collections::{HashMap, VecDeque},
    num::NonZeroU32,
    time::{Duration, SystemTime},
};

const IDS_MAX: usize = 100_000;
const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);

#[derive(Default)]
pub(super) struct RecentIds {
    /// The fingerprint and the file number of each recent message id.
    fingerprints: HashMap<MessageId, (NonZeroU32, u64)>,
    /// The recent message ids of a queue with the times at which they were stored, oldest first.
    order: VecDeque<(MessageId, SystemTime)>,
}

impl RecentIds {
    pub(super) fn add(&mut self, envelope: &Envelope, file: u64) {
        let Some(fingerprint) = envelope.fingerprint else {
            return;
        };

        if self
            .fingerprints
            .insert(envelope.id, (fingerprint, file))
            .is_none()
        {
            self.order.push_back((envelope.id, envelope.stored));
        }

        if self.order.len() > IDS_MAX {
            self.forget_oldest();
        }
    }

    /// Returns the fingerprint (request checksum) of a recently queued message with this id, if
    /// there is one.
    pub(super) fn find(&mut self, id: MessageId, wall: SystemTime) -> Option<NonZeroU32> {
        while self
            .order
            .front()
            .is_some_and(|(_, stored)| wall.duration_since(*stored).is_ok_and(|age| age > KEPT_FOR))
        {
            self.forget_oldest();
        }

        self.fingerprints
            .get(&id)
            .map(|(fingerprint, _)| *fingerprint)
    }

    /// Forgets the message ids in one queue file, because a request whose message may be lost has
    /// to be stored again.
    pub(super) fn forget_file(&mut self, number: u64) {
        self.fingerprints.retain(|_, (_, file)| *file != number);
        self.order
            .retain(|(id, _)| self.fingerprints.contains_key(id));
    }

    fn forget_oldest(&mut self) {
        if let Some((id, _)) = self.order.pop_front() {
            self.fingerprints.remove(&id);
        }
    }
}
