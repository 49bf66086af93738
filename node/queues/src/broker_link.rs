//! The state that a queue shares with its broker connections, which are in `outbound`: messages to
//! send, received messages, and the outcomes of their delivery.
//!
//! A received message stays in the broker, which withholds it from other consumers until it is
//! settled or its connection closes.

use crate::{BrokerMessage, Position, QueueRefusal};
use cluster::lock;
use std::sync::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot};

/// The most messages that may wait to be sent to the broker.
const OUTGOING_MAX: usize = 8_192;

pub struct BrokerLink {
    pub(super) to_send: mpsc::Sender<Outgoing>,
    pub outgoing: tokio::sync::Mutex<mpsc::Receiver<Outgoing>>,
    inbox: Mutex<Inbox>,
    /// Wakes the broker connection when more messages are wanted, or when a message is settled.
    pub changed: Notify,
}

/// A message that waits to be sent to the broker. If `reply` is dropped without a result, the
/// message counts as unconfirmed: it may or may not have been stored.
pub struct Outgoing {
    pub message: BrokerMessage,
    pub reply: oneshot::Sender<Result<(), QueueRefusal>>,
}

#[derive(Default)]
pub struct Inbox {
    /// How many more messages to request from the broker for delivery.
    pub wanted: usize,
    pub arrived: Vec<(Position, BrokerMessage)>,
    /// The messages whose delivery has ended, to be reported to the broker. Each has the reason for
    /// its failure if it is a dead letter.
    settled: Vec<(Position, Option<String>)>,
    /// The queue position that the next message from the broker gets. Its `file` field holds the
    /// number of the broker connection.
    next: Position,
    /// The number of messages whose delivery has ended, but which have not been reported to the
    /// broker yet.
    unsent: usize,
}

impl Default for BrokerLink {
    fn default() -> Self {
        let (to_send, outgoing) = mpsc::channel(OUTGOING_MAX);
        Self {
            to_send,
            outgoing: outgoing.into(),
            inbox: Mutex::default(),
            changed: Notify::new(),
        }
    }
}

impl BrokerLink {
    pub fn inbox(&self) -> MutexGuard<'_, Inbox> {
        lock(&self.inbox)
    }

    pub fn settle(&self, at: Position, failure: Option<String>) {
        let mut inbox = self.inbox();
        if at >= inbox.first_held() {
            inbox.settled.push((at, failure));
            inbox.unsent += 1;
            self.changed.notify_one();
        }
    }
}

impl Inbox {
    pub fn add(&mut self, message: BrokerMessage) -> Position {
        let at = self.next;
        (self.next.offset, self.wanted) = (at.offset + 1, self.wanted.saturating_sub(1));
        self.arrived.push((at, message));
        at
    }

    /// Takes the messages whose delivery has ended. The connection calls [`Self::sent`] once it has
    /// reported them to the broker.
    pub fn take_settled(&mut self) -> Vec<(Position, Option<String>)> {
        std::mem::take(&mut self.settled)
    }

    pub fn sent(&mut self) {
        self.unsent = self.settled.len();
    }

    pub fn has_unsent(&self) -> bool {
        self.unsent > 0
    }

    /// Forgets all messages received from the broker. The broker redelivers those whose outcome it
    /// has not been told.
    pub fn give_all_back(&mut self) {
        *self = Self {
            wanted: self.wanted,
            next: Position {
                file: self.next.file + 1,
                offset: 0,
            },
            ..Self::default()
        };
    }

    /// Returns the position of the first message received on the current broker connection. Earlier
    /// messages are back in the broker.
    pub fn first_held(&self) -> Position {
        Position {
            file: self.next.file,
            offset: 0,
        }
    }
}
