//! What a supervisor knows about one child: its state and its failures.

use super::ChildSpec;
use crate::runtime::inspect::ActorState;
use std::{collections::VecDeque, time::Instant};

pub(super) struct ChildRecord {
    pub(super) spec: ChildSpec,
    pub(super) state: ChildState,
    /// Times of failures within the window; at most one more than allowed.
    pub(super) failures: VecDeque<Instant>,
    pub(super) last_failed_at: Option<Instant>,
    /// How many times in a row the child has entered the state `down`, the long backoff after too
    /// many failures.
    pub(super) times_down: u32,
    /// The child stops because another one failed, and is started again.
    pub(super) restarts_with_others: bool,
    /// Set if the child was removed. Contains the child with the same id that replaces it, if there
    /// is one.
    pub(super) removed: Option<ReplacementSpec>,
}

pub(super) type ReplacementSpec = Option<ChildSpec>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChildState {
    Waiting,
    Starting,
    Running { since: Instant },
    Stopping { kill_at: Option<Instant> },
    BackingOff { until: Instant, down: bool },
    Ended,
}

impl ChildRecord {
    pub(super) fn new(spec: ChildSpec) -> Self {
        Self {
            spec,
            state: ChildState::Waiting,
            failures: VecDeque::new(),
            last_failed_at: None,
            times_down: 0,
            restarts_with_others: false,
            removed: None,
        }
    }

    /// Whether the supervisor should keep a child with this id: the child was not removed, or
    /// another one with the same id replaces it.
    pub(super) fn is_wanted(&self) -> bool {
        !matches!(self.removed, Some(None))
    }

    pub(super) fn is_alive(&self) -> bool {
        matches!(
            self.state,
            ChildState::Starting | ChildState::Running { .. } | ChildState::Stopping { .. }
        )
    }

    /// Whether this child no longer delays the start of later children: it runs, has ended, or was
    /// removed.
    pub(super) fn is_ready(&self) -> bool {
        self.removed.is_some()
            || matches!(self.state, ChildState::Running { .. } | ChildState::Ended)
    }

    pub(super) fn is_backing_off(&self) -> bool {
        matches!(self.state, ChildState::BackingOff { .. })
    }
}

impl ChildState {
    pub(super) fn actor_state(&self) -> (ActorState, Option<Instant>) {
        match *self {
            Self::Waiting | Self::Starting => (ActorState::Waiting, None),
            Self::Running { .. } => (ActorState::Running, None),
            Self::Stopping { .. } => (ActorState::Stopping, None),
            Self::BackingOff { until, down: false } => (ActorState::BackingOff, Some(until)),
            Self::BackingOff { until, down: true } => (ActorState::Down, Some(until)),
            Self::Ended => (ActorState::Stopped, None),
        }
    }
}
