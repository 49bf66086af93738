//! Bounded mailboxes, with a policy for each queue that says what happens when it is full.
//!
//! A [`Mailbox`] belongs to a slot in the tree, not to one run (incarnation) of the actor. Senders
//! therefore stay valid across restarts, and waiting messages are handled by the next incarnation;
//! only the message that ended the actor is lost. A mailbox has several queues with their own size
//! limits, so that many messages of one kind cannot displace another kind. Messages are handled in
//! the order in which they were sent, whatever their queue.
//!
//! Nothing here waits: a message is accepted or refused at once.

use crate::runtime::inspect::{ActorPath, ActorSlot};
use cluster::lock;
use std::{
    collections::VecDeque,
    fmt,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
};

pub trait ActorMessage: Send + 'static {
    /// What operators see while the message is handled: one or two words, the same for all messages
    /// of this kind.
    fn kind(&self) -> &'static str;
}

/// What happens to a message when its queue is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OverflowPolicy {
    /// The new message is returned to its sender. For commands, whose sender can report the
    /// failure.
    Refuse { bound: usize },
    /// The oldest message of the queue is dropped. For observations, which lose their value with
    /// time.
    DropOldest { bound: usize },
    /// The queue holds one message, and a new one replaces it. For state updates, of which only the
    /// latest matters.
    KeepLatest,
}

/// The messages that wait for an actor, whether or not it is running.
pub struct Mailbox<M> {
    slot: Arc<ActorSlot>,
    queues: Mutex<MailboxQueues<M>>,
}

struct MailboxQueues<M> {
    queues: Vec<MailboxQueue<M>>,
    /// Number of messages sent so far to all queues. Each message keeps its number, which
    /// determines the order.
    sent: u64,
    closed: bool,
}

struct MailboxQueue<M> {
    waiting: VecDeque<(u64, M)>,
    overflow: OverflowPolicy,
}

/// Sends messages to one queue of a mailbox.
pub struct MailboxSender<M> {
    mailbox: Arc<Mailbox<M>>,
    queue: usize,
}

/// What happened to a message that was accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    Queued,
    /// The oldest message was dropped to make room.
    Dropped,
    /// The message has replaced the one that was waiting in a queue that keeps only the latest
    /// message.
    Replaced,
}

/// The message was not accepted and is returned.
#[derive(PartialEq, Eq)]
pub enum MailboxSendError<M> {
    Full(M),
    /// The actor was removed from the tree and does not come back.
    Gone(M),
}

impl OverflowPolicy {
    fn bound(self) -> usize {
        match self {
            Self::Refuse { bound } | Self::DropOldest { bound } => bound.max(1),
            Self::KeepLatest => 1,
        }
    }
}

impl<M: ActorMessage> Mailbox<M> {
    /// Creates the mailbox of an actor, before the actor is added to a supervisor.
    pub fn new(id: ActorPath, kind: &'static str) -> Arc<Self> {
        let queues = MailboxQueues {
            queues: Vec::new(),
            sent: 0,
            closed: false,
        };
        Arc::new(Self {
            slot: Arc::new(ActorSlot::new(id, kind)),
            queues: Mutex::new(queues),
        })
    }

    /// Adds a queue. A bound of 0 counts as 1. Queues are added once, when the mailbox is created.
    #[must_use]
    pub fn open_queue(self: &Arc<Self>, overflow: OverflowPolicy) -> MailboxSender<M> {
        let mut queues = self.locked();
        queues.queues.push(MailboxQueue {
            waiting: VecDeque::new(),
            overflow,
        });

        self.slot
            .stats
            .bound
            .fetch_add(overflow.bound() as u64, Relaxed);

        MailboxSender {
            mailbox: Arc::clone(self),
            queue: queues.queues.len() - 1,
        }
    }

    pub fn slot(&self) -> &Arc<ActorSlot> {
        &self.slot
    }

    /// Takes the message that was sent first.
    pub(crate) fn take(&self) -> Option<M> {
        let mut queues = self.locked();
        let number =
            |queue: &&mut MailboxQueue<M>| queue.waiting.front().map(|(number, _)| *number);
        let first = queues
            .queues
            .iter_mut()
            .filter(|queue| !queue.waiting.is_empty())
            .min_by_key(number)?;
        let (_, message) = first.waiting.pop_front()?;
        self.slot.stats.depth.fetch_sub(1, Relaxed);
        Some(message)
    }

    /// Drops all waiting messages and refuses new ones, because the actor was removed.
    pub(crate) fn close(&self) {
        let mut queues = self.locked();
        queues.closed = true;
        let waiting: Vec<_> = queues
            .queues
            .iter_mut()
            .map(|queue| std::mem::take(&mut queue.waiting))
            .collect();
        drop(queues);

        let count = waiting.iter().map(|queue| queue.len() as u64).sum();
        self.slot.stats.depth.fetch_sub(count, Relaxed);
        self.slot.stats.dropped.fetch_add(count, Relaxed);
    }

    fn send(&self, queue: usize, message: M) -> Result<SendOutcome, MailboxSendError<M>> {
        let mut queues = self.locked();
        if queues.closed {
            return Err(MailboxSendError::Gone(message));
        }

        let stats = &self.slot.stats;
        let number = queues.sent;
        queues.sent += 1;
        let queue = &mut queues.queues[queue];

        // Dropped after the lock is released, because dropping a message may run any code.
        let mut displaced = None;
        let sent = if queue.waiting.len() < queue.overflow.bound() {
            queue.waiting.push_back((number, message));
            stats.depth.fetch_add(1, Relaxed);
            SendOutcome::Queued
        } else {
            match queue.overflow {
                OverflowPolicy::Refuse { .. } => {
                    stats.refused.fetch_add(1, Relaxed);
                    return Err(MailboxSendError::Full(message));
                }
                OverflowPolicy::DropOldest { .. } => {
                    displaced = queue.waiting.pop_front();
                    queue.waiting.push_back((number, message));
                    stats.dropped.fetch_add(1, Relaxed);
                    SendOutcome::Dropped
                }
                // The new state keeps the place of the old one. Otherwise a state that changes all
                // the time would never be handled.
                OverflowPolicy::KeepLatest => {
                    displaced = queue.waiting.pop_front().map(|(number, older)| {
                        queue.waiting.push_back((number, message));
                        (number, older)
                    });
                    stats.replaced.fetch_add(1, Relaxed);
                    SendOutcome::Replaced
                }
            }
        };

        drop(queues);
        drop(displaced);
        self.slot.waker.wake();

        Ok(sent)
    }

    fn locked(&self) -> MutexGuard<'_, MailboxQueues<M>> {
        lock(&self.queues)
    }
}

impl<M: ActorMessage> MailboxSender<M> {
    pub fn send(&self, message: M) -> Result<SendOutcome, MailboxSendError<M>> {
        self.mailbox.send(self.queue, message)
    }

    pub fn id(&self) -> &ActorPath {
        self.mailbox.slot.id()
    }

    pub fn slot(&self) -> &Arc<ActorSlot> {
        &self.mailbox.slot
    }
}

impl<M> Clone for MailboxSender<M> {
    fn clone(&self) -> Self {
        Self {
            mailbox: Arc::clone(&self.mailbox),
            queue: self.queue,
        }
    }
}

impl<M> fmt::Debug for MailboxSendError<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full(_) => "Full",
            Self::Gone(_) => "Gone",
        })
    }
}

#[cfg(test)]
mod tests;
