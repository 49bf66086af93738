//! Queues the items of limit messages, such as usage reports, for one peer. A newer item replaces
//! the previous one about the same limit key, because items are cumulative. A slow peer therefore
//! reads current values.

use proto::{
    frame::Frame,
    limits::{ITEMS_MAX, ItemBody, ItemHeader, LimitItem, LimitMessage},
};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

/// The maximum number of limit message items, such as usage reports, queued for one peer. Further
/// ones are dropped and will be sent again soon.
pub(super) const QUEUED_ITEMS_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct LimitMessageQueue {
    waiting: BTreeMap<LimitEnvelope, BTreeMap<LimitItemKey, LimitItem>>,
    items: usize,
    /// The sender and recipient of the last limit message taken from the queue, so that all pairs
    /// of them get their turn.
    last: Option<LimitEnvelope>,
}

/// The key under which a queued limit message item replaces an older one: its kind, and its limit
/// key with check and limit. Items about single requests or members also have the number of the
/// request or the member, and do not replace each other.
type LimitItemKey = (u8, u64, u32, u64, Option<u64>);

/// The header of a message between nodes about shared limits. Queued items with the same header are
/// sent together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct LimitEnvelope {
    from: String,
    to: String,
    incarnation: u64,
    hops_left: u8,
}

impl LimitMessageQueue {
    /// Queues the items of a limit message, such as usage reports. Returns how many were dropped
    /// for lack of room.
    pub(super) fn put(&mut self, message: LimitMessage) -> usize {
        let LimitMessage {
            hops_left,
            from,
            to,
            incarnation,
            items,
        } = message;

        for reset in items
            .iter()
            .filter(|item| matches!(item.body, ItemBody::KeyReset(_)))
        {
            self.drop_rate_items(&from, &to, reset.header);
        }

        let waiting = self
            .waiting
            .entry(LimitEnvelope {
                from,
                to,
                incarnation,
                hops_left,
            })
            .or_default();

        let mut dropped = 0;
        for item in items {
            let distinct = match item.body {
                ItemBody::DecisionRequest(_) => Some(item.header.number.into()),
                ItemBody::DecisionReply(reply) => Some(reply.request_number.into()),
                ItemBody::QuotaUsed(used) => Some(used.member),
                ItemBody::QuotaTotal(sum) => Some(sum.member),
                ItemBody::UsageReport(..)
                | ItemBody::LeaseGrant(_)
                | ItemBody::LevelHint(_)
                | ItemBody::RegionReport(..)
                | ItemBody::RegainedUsage(..)
                | ItemBody::KeyReset(_) => None,
            };

            let item_key = (
                item.body.kind(),
                item.header.key,
                item.header.check,
                item.header.limit,
                distinct,
            );
            if let Some(older) = waiting.get_mut(&item_key) {
                *older = item;
            } else if self.items < QUEUED_ITEMS_MAX {
                waiting.insert(item_key, item);
                self.items += 1;
            } else {
                dropped += 1;
            }
        }

        self.waiting.retain(|_, items| !items.is_empty());
        dropped
    }

    /// Drops the queued items about a rate limit's key when the key is reset. Items do not leave in
    /// the order in which they came, and one that arrived after the reset would undo it.
    fn drop_rate_items(&mut self, from: &str, to: &str, reset: ItemHeader) {
        for (_, items) in self
            .waiting
            .iter_mut()
            .filter(|(envelope, _)| envelope.from == from && envelope.to == to)
        {
            let before = items.len();
            items.retain(|_, LimitItem { header, body }| {
                !body.is_about_rate()
                    || (header.key, header.check, header.limit)
                        != (reset.key, reset.check, reset.limit)
            });

            self.items -= before - items.len();
        }
    }

    pub(super) fn take(&mut self) -> Option<Frame> {
        let next = self
            .last
            .as_ref()
            .and_then(|last| self.waiting.range((Excluded(last), Unbounded)).next());
        let envelope = next.or_else(|| self.waiting.first_key_value())?.0.clone();
        let mut items = self.waiting.remove(&envelope)?;
        let rest = items.keys().nth(ITEMS_MAX).copied();
        if let Some(rest) = rest.map(|first| items.split_off(&first)) {
            self.waiting.insert(envelope.clone(), rest);
        }

        self.items -= items.len();
        self.last = Some(envelope.clone());

        let LimitEnvelope {
            from,
            to,
            incarnation,
            hops_left,
        } = envelope;

        Some(Frame::Limits(LimitMessage {
            hops_left,
            from,
            to,
            incarnation,
            items: items.into_values().collect(),
        }))
    }

    pub(super) fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{frame, limits::KeyReset};

    fn message(to: &str, keys: std::ops::Range<u64>, number: u32) -> LimitMessage {
        let item = |key| LimitItem {
            header: ItemHeader {
                key,
                check: 0,
                limit: 1,
                number,
            },
            body: ItemBody::LevelHint(number as f32),
        };

        LimitMessage {
            to: to.into(),
            items: keys.map(item).collect(),
            ..LimitMessage::default()
        }
    }

    fn taken(queue: &mut LimitMessageQueue) -> Vec<(String, usize, u32)> {
        std::iter::from_fn(|| queue.take())
            .map(|frame| {
                let Frame::Limits(message) = &frame else {
                    unreachable!("they are nothing else")
                };
                assert!(frame::decode(&frame.encode().expect("it fits")).is_ok());

                (
                    message.to.clone(),
                    message.items.len(),
                    message.items[0].header.number,
                )
            })
            .collect()
    }

    #[test]
    fn a_newer_item_replaces_the_previous_one() {
        let mut queue = LimitMessageQueue::default();
        queue.put(message("", 0..3, 1));
        queue.put(message("b", 0..1, 1));
        queue.put(message("", 0..4, 2));
        assert_eq!(
            taken(&mut queue),
            [(String::new(), 4, 2), ("b".into(), 1, 1)]
        );
        assert!(!queue.waits());
    }

    #[test]
    fn queued_items_are_bounded_and_sent_in_valid_frames() {
        let mut queue = LimitMessageQueue::default();
        let most = QUEUED_ITEMS_MAX as u64;
        assert_eq!(queue.put(message("", 0..most + 5, 1)), 5);
        assert_eq!(queue.put(message("", 0..9, 2)), 0, "what waits is replaced");
        assert_eq!(queue.put(message("b", 0..9, 2)), 9);

        let frames = taken(&mut queue);
        assert_eq!(
            frames.iter().map(|(_, items, _)| items).sum::<usize>(),
            QUEUED_ITEMS_MAX
        );
        assert!(frames.len() > 1 && queue.items == 0);
    }

    #[test]
    fn nothing_from_before_a_reset_leaves_after_it() {
        let mut queue = LimitMessageQueue::default();
        queue.put(LimitMessage {
            incarnation: 9,
            ..message("b", 1..3, 1)
        });

        let header = ItemHeader {
            key: 1,
            check: 0,
            limit: 1,
            number: 2,
        };
        let reset = LimitItem {
            header,
            body: ItemBody::KeyReset(KeyReset { stamp: 5 }),
        };

        queue.put(LimitMessage {
            to: "b".into(),
            items: vec![reset],
            ..LimitMessage::default()
        });

        let sent = std::iter::from_fn(|| queue.take()).flat_map(|frame| match frame {
            Frame::Limits(message) => message.items,
            other => panic!("{other:?}"),
        });
        let sent: Vec<_> = sent
            .map(|item| (item.header.key, matches!(item.body, ItemBody::KeyReset(_))))
            .collect();
        assert_eq!((sent, queue.items), (vec![(1, true), (2, false)], 0));
    }
}
