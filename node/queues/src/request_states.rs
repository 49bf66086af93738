//! The delivery states of recent queued requests, for the status pages that their callers can poll.
//!
//! The node that stores a request keeps a hash of its status id (ticket) and its caller. The node
//! that delivers it keeps the outcome under its message id.

use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};

/// The most request states that a node remembers. A request takes two entries if one node stores
/// and delivers it.
const ENTRIES_MAX: usize = 200_000;

/// A queued request's delivery state on disk: its lookup key in 16 bytes, the kind of state in one,
/// and the HTTP status in two.
pub(super) type StateRecord = [u8; 19];

/// The delivery state of a queued request. Variants are in order of precedence: a later one
/// supersedes an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "state", content = "status")]
pub enum RequestState {
    Waiting,
    /// Delivery has failed. Holds the last status, if there was a response.
    Failed(Option<u16>),
    Done(u16),
}

#[derive(Default)]
pub struct RequestStates {
    by_key: HashMap<u128, RequestState>,
    /// The keys of the request states in `by_key`, oldest first, for eviction.
    order: VecDeque<u128>,
    pub(super) unsaved: Vec<StateRecord>,
}

impl RequestStates {
    pub fn get(&self, key: u128) -> Option<RequestState> {
        self.by_key.get(&key).copied()
    }

    pub(super) fn set(&mut self, key: u128, state: RequestState, is_saved: bool) {
        self.insert(key, state);
        let (kind, status) = match state {
            RequestState::Waiting => (0, 0),
            RequestState::Failed(status) => (1, status.unwrap_or_default()),
            RequestState::Done(status) => (2, status),
        };

        if is_saved && self.unsaved.len() < ENTRIES_MAX {
            let mut record = [kind; size_of::<StateRecord>()];
            record[..16].copy_from_slice(&key.to_le_bytes());
            record[17..].copy_from_slice(&status.to_le_bytes());
            self.unsaved.push(record);
        }
    }

    pub(super) fn restore(&mut self, [key @ .., kind, low, high]: StateRecord) {
        let status = u16::from_le_bytes([low, high]);
        let state = match kind {
            1 => RequestState::Failed(Some(status).filter(|status| *status != 0)),
            2 => RequestState::Done(status),
            _ => RequestState::Waiting,
        };
        self.insert(u128::from_le_bytes(key), state);
    }

    fn insert(&mut self, key: u128, state: RequestState) {
        if self.by_key.insert(key, state).is_none() {
            self.order.push_back(key);
        }

        if self.order.len() > ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_key.remove(&oldest);
        }
    }
}
