//! The published state of every actor, which can be read without asking the actor.
//!
//! An actor has an [`ActorSlot`] in the node's [`ActorTree`]. The slot outlives the actor. It holds
//! the counters, the current activity and the history of earlier runs (incarnations). Counters are
//! atomics. Fields that have to be read together are behind a lock, which is held only for a copy
//! and never while the actor works.
//!
//! Only the internal state has to be requested from the actor itself. [`inspect_actor`] waits at
//! most 100 ms for it. If the actor does not respond, operators see its current activity and its
//! last response.

mod actor;
mod drill;
mod history;
mod path;
mod tree;
mod waker;

pub use self::{
    actor::{INSPECTION_TIMEOUT, inspect_actor},
    drill::Drill,
    history::{ActorIncarnation, ExitReason},
    path::ActorPath,
    tree::{ActorTree, TreeEntry},
};
pub(crate) use history::SUPERVISOR_ENDED;

use self::{
    drill::{ActiveStall, DrillState},
    history::ActorHistory,
    waker::ActorWaker,
};
use cluster::lock;
use serde_json::Value;
use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::Waker,
    time::Instant,
};
use strum::IntoStaticStr;

/// Most readers that wait for one actor's response at the same time. Beyond that, the oldest one
/// gets no response.
const READERS_MAX: usize = 32;

/// An actor's entry in the supervision tree, with its status, counters and history. It outlives
/// restarts of the actor.
pub struct ActorSlot {
    id: ActorPath,
    kind: &'static str,
    pub(crate) stats: MailboxCounters,
    pub(crate) waker: ActorWaker,
    drills: DrillState,
    stop_requested: AtomicBool,
    record: Mutex<SlotRecord>,
    inspection: Mutex<InspectionState>,
}

/// The counters of an actor's mailbox, which are kept across restarts.
#[derive(Default)]
pub(crate) struct MailboxCounters {
    pub(crate) depth: AtomicU64,
    pub(crate) bound: AtomicU64,
    pub(crate) handled: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) replaced: AtomicU64,
}

/// The state of an actor as its supervisor sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ActorState {
    /// Not started yet, because others have to start first.
    #[default]
    Waiting,
    Running,
    Stopping,
    /// Failed, and is restarted soon.
    #[strum(serialize = "backing off")]
    BackingOff,
    /// Failed too often, and is restarted only after a longer time.
    Down,
    Stopped,
}

/// What an actor currently works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActorActivity {
    pub since: Instant,
    /// The kind of message, or `start`, `deadline`, `supervise`, `stall` and so on.
    pub name: &'static str,
}

/// The state of an actor at one moment.
#[derive(Clone, PartialEq, Debug)]
pub struct ActorStatus {
    pub id: ActorPath,
    /// What the actor is for: `supervisor`, `service`, `pool` and so on.
    pub kind: &'static str,
    pub state: ActorState,
    /// When the actor is restarted, if it is backing off or down.
    pub restarts_at: Option<Instant>,
    /// Number of starts so far.
    pub incarnation: u64,
    pub restarts: u64,
    pub busy: Option<ActorActivity>,
    /// The kind of the last message, whether or not it was handled completely.
    pub last_activity: Option<&'static str>,
    /// The number of messages in the actor's mailbox. `bound` is the total capacity of its queues.
    pub depth: u64,
    pub bound: u64,
    /// Messages that were handled completely.
    pub handled: u64,
    /// Messages that were refused because their queue was full.
    pub refused: u64,
    /// Messages that were dropped to make room for newer ones.
    pub dropped: u64,
    /// The number of state updates in the actor's mailbox that newer ones replaced before they were
    /// handled.
    pub replaced: u64,
    /// The time and reason of the last failure in the actor's history.
    pub failure: Option<(Instant, ExitReason)>,
}

/// The internal state of an actor.
#[derive(Clone, PartialEq, Debug)]
pub enum ActorInspection {
    Fresh(Arc<Value>),
    /// The actor did not respond in time. Contains its last response, if there is one.
    /// [`ActorStatus`] shows what it is busy with.
    Stale(Option<(Instant, Arc<Value>)>),
}

/// The actor's previous run has not ended, so it cannot be started again yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SlotOccupied;

#[derive(Clone, Default)]
struct SlotRecord {
    state: ActorState,
    until: Option<Instant>,
    busy: Option<ActorActivity>,
    last: Option<&'static str>,
    incarnation: u64,
    /// Why the actor is about to be killed.
    kill_reason: Option<&'static str>,
    history: ActorHistory,
    /// Whether the actor is about to start again after it was stopped for being idle. Injected
    /// faults (drills) and requests for its internal state then wait for it.
    is_waking: bool,
    /// Whether the actor stops only because it is idle, so that the supervision tree need not keep
    /// its history.
    is_going_to_rest: bool,
}

#[derive(Default)]
struct InspectionState {
    is_requested: bool,
    /// How often the actor has responded to a request for its internal state.
    responses: u64,
    last: Option<(Instant, Arc<Value>)>,
    readers: VecDeque<Waker>,
}

impl ActorSlot {
    pub(crate) fn new(id: ActorPath, kind: &'static str) -> Self {
        Self {
            id,
            kind,
            stats: MailboxCounters::default(),
            waker: ActorWaker::default(),
            drills: DrillState::default(),
            stop_requested: AtomicBool::new(false),
            record: Mutex::default(),
            inspection: Mutex::default(),
        }
    }

    pub fn id(&self) -> &ActorPath {
        &self.id
    }

    /// What the actor is for: `supervisor`, `service`, `pool` and so on.
    pub fn kind(&self) -> &'static str {
        self.kind
    }

    pub fn status(&self) -> ActorStatus {
        let mut record = self.record().clone();
        if record.is_waking {
            (record.state, record.incarnation) = (ActorState::Running, record.incarnation + 1);
        }

        let count = |counter: &AtomicU64| counter.load(Relaxed);
        let failed = |incarnation: &ActorIncarnation| {
            incarnation
                .ended
                .clone()
                .filter(|(_, exit)| exit.is_failure())
        };

        ActorStatus {
            id: self.id.clone(),
            kind: self.kind,
            state: record.state,
            restarts_at: record.until,
            incarnation: record.incarnation,
            restarts: record.incarnation.saturating_sub(1),
            busy: record.busy,
            last_activity: record.last,
            depth: count(&self.stats.depth),
            bound: count(&self.stats.bound),
            handled: count(&self.stats.handled),
            refused: count(&self.stats.refused),
            dropped: count(&self.stats.dropped),
            replaced: count(&self.stats.replaced),
            failure: record.history.incarnations().filter_map(failed).last(),
        }
    }

    /// Returns the actor's runs (incarnations) that its history still holds, oldest first.
    pub fn incarnations(&self) -> Vec<ActorIncarnation> {
        self.record().history.incarnations().cloned().collect()
    }

    /// Injects a fault (a drill) into the actor, such as a panic or a stall. If the actor is not
    /// running, nothing happens and its state is returned.
    pub fn drill(&self, drill: Drill) -> Result<(), ActorState> {
        {
            let record = self.record();
            if record.current_incarnation().is_none() && !record.is_waking {
                return Err(record.state);
            }

            // Under the lock, so that the order cannot reach the next incarnation.
            self.drills.order(drill);
        }

        self.waker.wake();
        Ok(())
    }
}

/// Methods for resting actors: idle ones that are taken out of the supervision tree, and listed by
/// the code that took them out.
impl ActorSlot {
    /// Returns the status of an idle actor that was taken out of the tree. It shows as running,
    /// because it runs as soon as it has work.
    pub fn resting_status(id: ActorPath, kind: &'static str, bound: u64) -> ActorStatus {
        let status = Self::new(id, kind).status();
        ActorStatus {
            state: ActorState::Running,
            incarnation: 1,
            last_activity: Some("rest"),
            bound,
            ..status
        }
    }

    /// Marks a resting actor that its supervisor is about to start, so that it shows as running.
    pub fn mark_waking(&self) {
        let mut record = self.record();
        record.is_waking = record.incarnation == 0;
    }

    /// Marks the actor as stopping only because it is idle. The tree then keeps no history of it or
    /// its descendants when they are removed.
    pub fn mark_going_to_rest(&self) {
        self.record().is_going_to_rest = true;
    }
}

/// The methods by which a supervisor sets its child's state and stops it.
impl ActorSlot {
    pub(crate) fn set_state(&self, state: ActorState, until: Option<Instant>) {
        let mut record = self.record();
        record.state = state;
        record.until = until;
    }

    pub(crate) fn is_occupied(&self) -> bool {
        self.record().current_incarnation().is_some()
    }

    /// Asks the actor to stop after its current message.
    pub(crate) fn request_stop(&self) {
        self.stop_requested.store(true, Relaxed);
        self.waker.wake();
    }

    /// Records why the actor is killed, because it may not be able to do so itself.
    pub(crate) fn set_kill_reason(&self, reason: &'static str) {
        self.record().kill_reason.get_or_insert(reason);
    }

    /// Records the actor's current run as killed, if it has not ended. Returns how the actor's last
    /// run ended.
    pub(crate) fn force_end(&self, now: Instant) -> Option<ExitReason> {
        let incarnation = self.record().current_incarnation();
        if let Some(incarnation) = incarnation {
            self.end_as_killed(incarnation, now);
        }

        self.record()
            .history
            .last()
            .and_then(|incarnation| incarnation.ended.as_ref())
            .map(|(_, exit)| exit.clone())
    }

    fn inherit_history(&self, previous: &Self) {
        let old = previous.record().clone();
        let mut record = self.record();
        record.incarnation = old.incarnation;
        record.history = old.history;
    }
}

/// The methods by which an actor records its own start, activity and end.
impl ActorSlot {
    /// Records the start of a new run (incarnation) of the actor. Returns the run's number and how
    /// the previous run ended.
    pub(crate) fn begin_incarnation(
        &self,
        now: Instant,
    ) -> Result<(u64, Option<ExitReason>), SlotOccupied> {
        let mut record = self.record();
        if record.current_incarnation().is_some() {
            return Err(SlotOccupied);
        }

        let previous = record
            .history
            .last()
            .and_then(|incarnation| incarnation.ended.as_ref())
            .map(|(_, exit)| exit.clone());
        record.incarnation += 1;

        let incarnation = record.incarnation;
        record.history.begin(incarnation, now);
        record.state = ActorState::Running;
        record.until = None;
        record.kill_reason = None;
        record.busy = Some(ActorActivity {
            since: now,
            name: "start",
        });

        if !std::mem::take(&mut record.is_waking) {
            self.drills.clear();
        }
        self.stop_requested.store(false, Relaxed);

        Ok((incarnation, previous))
    }

    pub(crate) fn end_incarnation(&self, incarnation: u64, exit: ExitReason, now: Instant) {
        let mut record = self.record();
        if record.history.end(incarnation, exit, now) {
            record.state = ActorState::Stopped;
            record.until = None;
            record.busy = None;
            self.waker.disconnect();
        }
    }

    pub(crate) fn end_as_killed(&self, incarnation: u64, now: Instant) {
        let reason = self.record().kill_reason.unwrap_or(SUPERVISOR_ENDED);
        self.end_incarnation(incarnation, ExitReason::Killed(reason), now);
    }

    pub(crate) fn set_busy(&self, activity: &'static str, now: Instant) {
        let mut record = self.record();
        record.busy = Some(ActorActivity {
            since: now,
            name: activity,
        });
        record.last = Some(activity);
    }

    /// Records the actor's current activity without changing the kind of its last message.
    pub(crate) fn set_busy_without_message(&self, activity: &'static str, now: Instant) {
        self.record().busy = Some(ActorActivity {
            since: now,
            name: activity,
        });
    }

    pub(crate) fn set_idle(&self) {
        self.record().busy = None;
    }

    /// The current activity, or else the last one.
    pub(crate) fn current_activity(&self) -> &'static str {
        let record = self.record();
        record
            .busy
            .map(|busy| busy.name)
            .or(record.last)
            .unwrap_or("start")
    }

    pub(crate) fn is_stop_requested(&self) -> bool {
        self.stop_requested.load(Relaxed)
    }

    pub(crate) fn is_kill_ordered(&self) -> bool {
        self.drills.is_kill_ordered()
    }

    pub(crate) fn current_stall(&self, now: Instant) -> Option<ActiveStall> {
        self.drills.current_stall(now)
    }

    pub(crate) fn has_drill_changed(&self, stall: ActiveStall, waker: &Waker) -> bool {
        self.drills.has_changed(stall, waker)
    }

    pub(crate) fn is_inspection_requested(&self) -> bool {
        self.inspection().is_requested
    }

    pub(crate) fn publish_inspection(&self, state: Value, now: Instant) {
        let mut inspection = self.inspection();
        inspection.is_requested = false;
        inspection.responses += 1;
        inspection.last = Some((now, Arc::new(state)));

        let readers = std::mem::take(&mut inspection.readers);
        drop(inspection);
        for reader in readers {
            reader.wake();
        }
    }
}

/// The methods that request an actor's internal state and wait for the response.
impl ActorSlot {
    /// Asks the actor to report its internal state. Returns how often it has done so before, by
    /// which the new response can be recognised.
    fn request_inspection(&self) -> u64 {
        let responses = {
            let mut inspection = self.inspection();
            inspection.is_requested = true;
            inspection.responses
        };

        self.waker.wake();
        responses
    }

    /// Returns the actor's latest inspection response if it has given more than `responses`.
    /// Otherwise keeps the waker until it responds.
    fn response_after(&self, responses: u64, waker: &Waker) -> Option<Arc<Value>> {
        let mut inspection = self.inspection();
        if inspection.responses > responses {
            return inspection.last.as_ref().map(|(_, state)| Arc::clone(state));
        }
        if inspection.readers.len() == READERS_MAX {
            inspection.readers.pop_front();
        }

        inspection.readers.push_back(waker.clone());
        None
    }

    fn last_response(&self) -> Option<(Instant, Arc<Value>)> {
        self.inspection().last.clone()
    }

    fn inspection(&self) -> MutexGuard<'_, InspectionState> {
        lock(&self.inspection)
    }

    fn record(&self) -> MutexGuard<'_, SlotRecord> {
        lock(&self.record)
    }
}

impl ActorState {
    /// The name that operators see.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl SlotRecord {
    /// Returns the number of the actor's current run (incarnation), or `None` if it is not running.
    fn current_incarnation(&self) -> Option<u64> {
        self.history
            .last()
            .filter(|incarnation| incarnation.ended.is_none())
            .map(|incarnation| incarnation.number)
    }
}
