//! Decides about the children of one supervisor: in which order they start, when one is restarted
//! after a failure, which others are restarted with it, and when the supervisor itself gives up.
//!
//! The strategies are those of Erlang's OTP. The handling of repeated failures is not: a child that
//! keeps failing does not end its supervisor. After more than five failures in ten seconds its
//! state is `down`, and it is restarted only after half a minute or more. A supervisor gives up
//! only if many different children fail at the same time, because the cause is then probably not in
//! the children. Its own supervisor restarts it, or marks it as `down` in turn.
//!
//! Every failure counts towards these limits, including one that an operator has injected (a
//! drill).
//!
//! A child never runs twice at the same time: it is started only after its previous incarnation has
//! ended.

pub(crate) mod actor;
mod child_record;
mod handle;
mod policy;

pub use self::{
    actor::Child,
    handle::{AddChildError, SupervisorHandle},
    policy::{RestartPolicy, RestartStrategy, SupervisorPolicy},
};

use self::child_record::{ChildRecord, ChildState};
use crate::runtime::inspect::{ActorPath, ActorState};
use std::time::{Duration, Instant};

/// How long a supervisor that stops waits for killed children before it ends without them.
const ABANDON_AFTER: Duration = Duration::from_secs(1);

/// What a supervisor needs to know about a child.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChildSpec {
    pub id: ActorPath,
    pub restart: RestartPolicy,
    /// How long the child may take to stop before it is killed.
    pub stop_within: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SupervisorEffect {
    Start(ActorPath),
    /// Ask the child to stop.
    Stop(ActorPath),
    Kill(ActorPath),
    /// Drop what is stored about this child: it has ended and is not restarted, or is replaced by
    /// another one with the same id.
    Forget(ActorPath),
    StateChanged {
        id: ActorPath,
        state: ActorState,
        until: Option<Instant>,
    },
    /// The supervisor has ended with this outcome. No further action follows.
    Ended(SupervisorOutcome),
}

/// How a supervisor ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SupervisorOutcome {
    /// The supervisor has stopped. `abandoned` lists the children that had not ended although they
    /// were killed.
    Stopped {
        abandoned: Vec<ActorPath>,
    },
    Escalated(String),
}

/// The result of removing a child.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildRemoval {
    /// The child was not running and is already removed.
    Done,
    /// The child has not ended yet. [`SupervisorEffect::Forget`] follows when it has.
    Stopping,
    Unknown,
}

/// The children of one supervisor, in the order in which they start.
pub struct Supervisor {
    policy: SupervisorPolicy,
    children: Vec<ChildRecord>,
    phase: SupervisorPhase,
    effects: Vec<SupervisorEffect>,
}

enum SupervisorPhase {
    Working,
    Stopping {
        outcome: SupervisorOutcome,
        kill_at: Instant,
        abandon_at: Option<Instant>,
    },
    Ended,
}

impl Supervisor {
    pub fn new(policy: SupervisorPolicy) -> Self {
        Self {
            policy,
            children: Vec::new(),
            phase: SupervisorPhase::Working,
            effects: Vec::new(),
        }
    }

    /// Adds a child after all others. If a removed child with the same id has not ended yet, the
    /// new one starts after it.
    pub fn add(&mut self, spec: ChildSpec, now: Instant) -> Result<(), AddChildError> {
        if !matches!(self.phase, SupervisorPhase::Working) {
            return Err(AddChildError::SupervisorStopping);
        }

        let at = self.position(&spec.id);
        if at.is_some_and(|at| self.children[at].is_wanted()) {
            return Err(AddChildError::Exists);
        }

        if self
            .children
            .iter()
            .filter(|child| child.is_wanted())
            .count()
            >= self.policy.children_max
        {
            return Err(AddChildError::Full {
                max: self.policy.children_max,
            });
        }

        if let Some(at) = at {
            self.children[at].removed = Some(Some(spec));
            return Ok(());
        }

        self.append(spec);
        self.start_or_stop_next(now);

        Ok(())
    }

    pub fn remove(&mut self, id: &ActorPath, now: Instant) -> ChildRemoval {
        let Some(at) = self.position(id) else {
            return ChildRemoval::Unknown;
        };

        let child = &mut self.children[at];
        let alive = child.is_alive();
        let removal = match &mut child.removed {
            Some(replacement) => match replacement.take() {
                Some(_) => ChildRemoval::Done,
                None => ChildRemoval::Unknown,
            },
            removed @ None if alive => {
                *removed = Some(None);
                ChildRemoval::Stopping
            }
            None => {
                self.children.remove(at);
                ChildRemoval::Done
            }
        };

        self.start_or_stop_next(now);
        removal
    }

    pub fn started(&mut self, id: &ActorPath, now: Instant) {
        let Some(at) = self.position(id) else { return };
        if self.children[at].state == ChildState::Starting {
            self.set_child_state(at, ChildState::Running { since: now });
            self.start_or_stop_next(now);
        }
    }

    /// Schedules another start of a child whose previous run has not ended yet. This does not count
    /// as a failure.
    pub fn start_postponed(&mut self, id: &ActorPath, random_bits: u64, now: Instant) {
        let Some(at) = self.position(id) else { return };
        if self.children[at].state != ChildState::Starting {
            return;
        }

        if self.children[at].removed.is_some() {
            self.ended(at);
        } else {
            let wait = self.policy.restart_wait(1, random_bits);
            self.children[at].restarts_with_others = false;
            self.set_child_state(
                at,
                ChildState::BackingOff {
                    until: now + wait,
                    down: false,
                },
            );
        }

        self.start_or_stop_next(now);
    }

    /// Handles a child that has ended or could not start, according to its restart policy. `failed`
    /// tells whether that was a failure.
    pub fn exited(&mut self, id: &ActorPath, failed: bool, random_bits: u64, now: Instant) {
        let Some(at) = self.position(id) else { return };
        let child = &self.children[at];
        if !child.is_alive() {
            return;
        }

        let was_asked_to_stop = matches!(child.state, ChildState::Stopping { .. });
        let restarts = match child.spec.restart {
            RestartPolicy::Permanent => true,
            RestartPolicy::Transient => failed,
            RestartPolicy::Temporary => false,
        };

        if child.removed.is_some() {
            self.ended(at);
        } else if !matches!(self.phase, SupervisorPhase::Working) {
            self.set_child_state(at, ChildState::Ended);
        } else if was_asked_to_stop {
            match child.spec.restart {
                RestartPolicy::Temporary => self.ended(at),
                RestartPolicy::Permanent | RestartPolicy::Transient => {
                    self.children[at].restarts_with_others = false;
                    self.set_child_state(at, ChildState::Waiting);
                }
            }
        } else if restarts {
            self.failed(at, random_bits, now);
        } else if child.spec.restart == RestartPolicy::Temporary {
            self.ended(at);
        } else {
            self.children[at].restarts_with_others = false;
            self.set_child_state(at, ChildState::Ended);
        }

        self.start_or_stop_next(now);
    }

    /// Stops all children in reverse order. [`SupervisorEffect::Ended`] follows at most a second
    /// after the policy's `stop_within`.
    pub fn shut_down(&mut self, now: Instant) {
        self.begin_stop(
            SupervisorOutcome::Stopped {
                abandoned: Vec::new(),
            },
            now,
        );
        self.start_or_stop_next(now);
    }

    pub fn deadline(&self) -> Option<Instant> {
        let children = self.children.iter().filter_map(|child| match child.state {
            ChildState::BackingOff { until, .. } => Some(until),
            ChildState::Stopping { kill_at } => kill_at,
            _ => None,
        });

        let own = match &self.phase {
            SupervisorPhase::Working => None,
            SupervisorPhase::Stopping {
                kill_at,
                abandon_at,
                ..
            } => Some(abandon_at.unwrap_or(*kill_at)),
            SupervisorPhase::Ended => return None,
        };

        children.chain(own).min()
    }

    pub fn expire(&mut self, now: Instant) {
        for at in 0..self.children.len() {
            match self.children[at].state {
                ChildState::BackingOff { until, .. } if until <= now => {
                    self.set_child_state(at, ChildState::Waiting)
                }
                ChildState::Stopping {
                    kill_at: Some(kill_at),
                } if kill_at <= now => self.kill(at),
                _ => {}
            }
        }

        self.expire_stop(now);
        self.start_or_stop_next(now);
    }

    pub fn take_effects(&mut self) -> Vec<SupervisorEffect> {
        std::mem::take(&mut self.effects)
    }

    /// The children in the order in which they start, with their states.
    pub fn children(&self) -> impl Iterator<Item = (&ActorPath, ActorState, Option<Instant>)> {
        self.children.iter().map(|child| {
            let (state, until) = child.state.actor_state();
            (&child.spec.id, state, until)
        })
    }

    fn expire_stop(&mut self, now: Instant) {
        let SupervisorPhase::Stopping {
            kill_at,
            abandon_at,
            ..
        } = &mut self.phase
        else {
            return;
        };

        match abandon_at {
            None if *kill_at <= now => {
                *abandon_at = Some(now + ABANDON_AFTER);
                for at in (0..self.children.len()).rev() {
                    match self.children[at].state {
                        ChildState::Running { .. } | ChildState::Stopping { kill_at: Some(_) } => {
                            self.kill(at)
                        }
                        _ => {}
                    }
                }
            }
            Some(abandon_at) if *abandon_at <= now => self.finish_stop(),
            _ => {}
        }
    }

    /// Starts or stops the child that is next in order. Children start one at a time, and those
    /// that have to stop in order do so one at a time.
    fn start_or_stop_next(&mut self, now: Instant) {
        match &self.phase {
            SupervisorPhase::Working => {}
            SupervisorPhase::Stopping { .. } => return self.stop_next(now),
            SupervisorPhase::Ended => return,
        }

        for at in 0..self.children.len() {
            if self.children[at].removed.is_some()
                && matches!(self.children[at].state, ChildState::Running { .. })
            {
                self.stop(at, now);
            }
        }

        if let Some(at) = self
            .children
            .iter()
            .rposition(|child| child.restarts_with_others && child.is_alive())
        {
            if matches!(self.children[at].state, ChildState::Running { .. }) {
                self.stop(at, now);
            }

            // No child starts while others stop, because they may depend on each other.
            return;
        }

        if self
            .children
            .iter()
            .any(|child| child.state == ChildState::Starting)
        {
            return;
        }

        let next = (0..self.children.len())
            .find(|at| self.children[*at].state == ChildState::Waiting && self.may_start(*at));
        if let Some(at) = next {
            self.set_child_state(at, ChildState::Starting);
            self.effects
                .push(SupervisorEffect::Start(self.children[at].spec.id.clone()));
        }
    }

    fn may_start(&self, at: usize) -> bool {
        match self.policy.strategy {
            RestartStrategy::OneForOne => true,
            RestartStrategy::RestForOne => self.children[..at].iter().all(ChildRecord::is_ready),
            RestartStrategy::OneForAll => {
                self.children[..at].iter().all(ChildRecord::is_ready)
                    && !self.children.iter().any(ChildRecord::is_backing_off)
            }
        }
    }

    fn stop_next(&mut self, now: Instant) {
        match self.children.iter().rposition(ChildRecord::is_alive) {
            None => self.finish_stop(),
            Some(at) if matches!(self.children[at].state, ChildState::Running { .. }) => {
                self.stop(at, now)
            }
            Some(_) => {}
        }
    }

    fn begin_stop(&mut self, outcome: SupervisorOutcome, now: Instant) {
        if !matches!(self.phase, SupervisorPhase::Working) {
            return;
        }

        self.phase = SupervisorPhase::Stopping {
            outcome,
            kill_at: now + self.policy.stop_within,
            abandon_at: None,
        };

        for at in 0..self.children.len() {
            if !self.children[at].is_alive() {
                self.set_child_state(at, ChildState::Ended);
            }
        }
    }

    fn finish_stop(&mut self) {
        let SupervisorPhase::Stopping { mut outcome, .. } =
            std::mem::replace(&mut self.phase, SupervisorPhase::Ended)
        else {
            return;
        };

        if let SupervisorOutcome::Stopped { abandoned } = &mut outcome {
            abandoned.extend(
                self.children
                    .iter()
                    .filter(|child| child.is_alive())
                    .map(|child| child.spec.id.clone()),
            );
        }

        self.effects.push(SupervisorEffect::Ended(outcome));
    }

    /// Handles the failure of a child that is to be restarted.
    fn failed(&mut self, at: usize, random_bits: u64, now: Instant) {
        let SupervisorPolicy {
            window,
            restarts_max,
            ..
        } = self.policy;
        let recent = |failed: Instant| now.saturating_duration_since(failed) < window;
        let child = &mut self.children[at];
        if matches!(child.state, ChildState::Running { since } if !recent(since)) {
            child.times_down = 0;
        }

        child.failures.retain(|failed| recent(*failed));
        child.failures.push_back(now);
        child.last_failed_at = Some(now);
        child.restarts_with_others = false;

        // A child that was down and fails again within a window is down at once.
        let down = child.times_down > 0 || child.failures.len() > restarts_max as usize;
        let wait = if down {
            child.times_down += 1;
            child.failures.clear();
            self.policy.down_wait(child.times_down, random_bits)
        } else {
            self.policy
                .restart_wait(child.failures.len() as u32, random_bits)
        };

        self.set_child_state(
            at,
            ChildState::BackingOff {
                until: now + wait,
                down,
            },
        );
        self.restart_others_with(at);

        let all = self.children.len();
        let failing = || {
            self.children
                .iter()
                .filter(|child| child.last_failed_at.is_some_and(recent))
        };

        if failing().count() > self.policy.failing_max.max(all / 4) {
            let reason = format!(
                "{} of {all} children failed within {}s; last to fail: {}",
                failing().count(),
                window.as_secs_f64(),
                self.children[at].spec.id
            );
            self.begin_stop(SupervisorOutcome::Escalated(reason), now);
        }
    }

    /// Marks the children that have to be restarted together with one that failed.
    fn restart_others_with(&mut self, failed: usize) {
        let first = match self.policy.strategy {
            RestartStrategy::OneForOne => return,
            RestartStrategy::OneForAll => 0,
            RestartStrategy::RestForOne => failed + 1,
        };

        for at in (first..self.children.len()).filter(|at| *at != failed) {
            if self.children[at].is_alive() {
                self.children[at].restarts_with_others = true;
            } else if self.children[at].state == ChildState::Ended {
                self.set_child_state(at, ChildState::Waiting);
            }
        }
    }

    fn stop(&mut self, at: usize, now: Instant) {
        self.set_child_state(
            at,
            ChildState::Stopping {
                kill_at: Some(now + self.children[at].spec.stop_within),
            },
        );
        self.effects
            .push(SupervisorEffect::Stop(self.children[at].spec.id.clone()));
    }

    fn kill(&mut self, at: usize) {
        self.set_child_state(at, ChildState::Stopping { kill_at: None });
        self.effects
            .push(SupervisorEffect::Kill(self.children[at].spec.id.clone()));
    }

    /// Removes the child at index `at`, which has ended for good, and adds the child with the same
    /// id that was waiting to replace it, if any.
    fn ended(&mut self, at: usize) {
        let child = self.children.remove(at);
        self.effects.push(SupervisorEffect::Forget(child.spec.id));
        if let (Some(Some(replacement)), SupervisorPhase::Working) = (child.removed, &self.phase) {
            self.append(replacement);
        }
    }

    fn append(&mut self, spec: ChildSpec) {
        self.children.push(ChildRecord::new(spec));
        self.report_state(self.children.len() - 1);
    }

    fn set_child_state(&mut self, at: usize, state: ChildState) {
        let before = std::mem::replace(&mut self.children[at].state, state);
        if before.actor_state() != state.actor_state() {
            self.report_state(at);
        }
    }

    fn report_state(&mut self, at: usize) {
        let child = &self.children[at];
        let (state, until) = child.state.actor_state();
        self.effects.push(SupervisorEffect::StateChanged {
            id: child.spec.id.clone(),
            state,
            until,
        });
    }

    fn position(&self, id: &ActorPath) -> Option<usize> {
        self.children.iter().position(|child| child.spec.id == *id)
    }
}

#[cfg(test)]
mod tests;
