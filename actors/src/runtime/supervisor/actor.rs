//! The actor of a supervisor. It starts and stops children as the [`Supervisor`] decides, and
//! reports to it which have ended.
//!
//! It waits only for the start of a child, which is a plain function. Children that do not stop are
//! handled by the deadlines of the [`Supervisor`].

use super::{
    ChildRemoval, RestartPolicy, Supervisor, SupervisorEffect, SupervisorHandle, SupervisorOutcome,
    SupervisorPolicy, handle::ListedChild,
};
use crate::runtime::{
    inspect::{ActorPath, ActorSlot, ExitReason, SUPERVISOR_ENDED},
    logic::{
        ActorContext, ActorLogic,
        actor::{ActorEnvironment, ActorRunner, HostedActor, MailboxActor, StepResult},
    },
    mailbox::Mailbox,
};
use cluster::BoxFuture;
use ractor::{ActorCell, ActorId, SpawnErr};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// How long an actor may take to stop: it finishes its current message and runs `stop`, neither of
/// which waits for anything.
const STOP_WITHIN: Duration = Duration::from_secs(1);

/// How much longer than its children a supervisor may take to stop, for killing them and noticing
/// their end.
const STOP_MARGIN: Duration = Duration::from_secs(2);

/// How long a failed supervisor waits for its children to end, so that their slots are free when it
/// is restarted.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) type SpawnResult = Result<(ActorCell, JoinHandle<()>), SpawnErr>;

/// Starts a child, each time that it has to be started.
trait ChildSpawner: Send + Sync {
    fn spawn(
        &self,
        environment: ActorEnvironment,
        above: Option<ActorCell>,
    ) -> BoxFuture<'_, SpawnResult>;

    /// Closes the child for good, because it will not be started again.
    fn close(&self);
}

/// A child to be added to a supervisor.
#[derive(Clone)]
pub struct Child {
    slot: Arc<ActorSlot>,
    spawn: Arc<dyn ChildSpawner>,
    pub(super) restart: RestartPolicy,
    pub(super) stop_within: Duration,
}

impl Child {
    /// An actor that reads `mailbox`. `make` creates its logic each time the actor starts.
    pub fn actor<B: ActorLogic>(
        mailbox: &Arc<Mailbox<B::Message>>,
        make: impl Fn(&mut ActorContext<'_, B::Message>) -> B + Send + Sync + 'static,
    ) -> Self {
        let slot = Arc::clone(mailbox.slot());
        let spawn = ActorSpawner::<B> {
            mailbox: Arc::clone(mailbox),
            make: Arc::new(make),
        };
        Self {
            slot,
            spawn: Arc::new(spawn),
            restart: RestartPolicy::Permanent,
            stop_within: STOP_WITHIN,
        }
    }

    /// A supervisor with the children in its list.
    pub fn supervisor(handle: &Arc<SupervisorHandle>) -> Self {
        Self {
            slot: Arc::clone(handle.slot()),
            spawn: Arc::new(SupervisorSpawner(Arc::clone(handle))),
            restart: RestartPolicy::Permanent,
            stop_within: handle.policy().stop_within + STOP_MARGIN,
        }
    }

    pub(crate) fn slot(&self) -> &Arc<ActorSlot> {
        &self.slot
    }

    pub(crate) fn close(&self) {
        self.spawn.close();
    }

    pub(crate) async fn spawn(
        &self,
        environment: &ActorEnvironment,
        above: Option<ActorCell>,
    ) -> SpawnResult {
        self.spawn.spawn(environment.clone(), above).await
    }
}

type ActorLogicFactory<B> =
    Arc<dyn Fn(&mut ActorContext<'_, <B as ActorLogic>::Message>) -> B + Send + Sync>;

struct ActorSpawner<B: ActorLogic> {
    mailbox: Arc<Mailbox<B::Message>>,
    make: ActorLogicFactory<B>,
}

impl<B: ActorLogic> ChildSpawner for ActorSpawner<B> {
    fn spawn(
        &self,
        environment: ActorEnvironment,
        above: Option<ActorCell>,
    ) -> BoxFuture<'_, SpawnResult> {
        let (mailbox, make, world) = (
            Arc::clone(&self.mailbox),
            Arc::clone(&self.make),
            Arc::clone(&environment.world),
        );
        let hosted =
            move |_, now| MailboxActor::new(Arc::clone(&mailbox), Arc::clone(&world), now, &*make);

        Box::pin(
            ActorRunner::new(
                Arc::clone(self.mailbox.slot()),
                environment,
                Box::new(hosted),
            )
            .spawn(above),
        )
    }

    fn close(&self) {
        self.mailbox.close();
    }
}

struct SupervisorSpawner(Arc<SupervisorHandle>);

impl ChildSpawner for SupervisorSpawner {
    fn spawn(
        &self,
        environment: ActorEnvironment,
        above: Option<ActorCell>,
    ) -> BoxFuture<'_, SpawnResult> {
        let (handle, below) = (Arc::clone(&self.0), environment.clone());
        let hosted =
            move |myself, _| SupervisorActor::new(Arc::clone(&handle), below.clone(), myself);
        Box::pin(
            ActorRunner::new(Arc::clone(self.0.slot()), environment, Box::new(hosted)).spawn(above),
        )
    }

    fn close(&self) {
        self.0.close();
    }
}

/// The state of a supervisor's actor during one run, from its start to its end.
struct SupervisorActor {
    handle: Arc<SupervisorHandle>,
    environment: ActorEnvironment,
    myself: ActorCell,
    supervisor: Supervisor,
    /// How many changes to its list of children the supervisor has applied.
    applied_changes: Option<u64>,
    /// The supervisor's list of children as of the last applied change.
    known: BTreeMap<ActorPath, ListedChild>,
    /// Children that were removed from the list and have not ended yet.
    leaving: BTreeMap<ActorPath, ListedChild>,
    running: BTreeMap<ActorPath, (ActorCell, Arc<ActorSlot>)>,
    by_cell: HashMap<ActorId, ActorPath>,
}

impl SupervisorActor {
    fn new(
        handle: Arc<SupervisorHandle>,
        environment: ActorEnvironment,
        myself: ActorCell,
    ) -> Self {
        let supervisor = Supervisor::new(handle.policy());
        Self {
            handle,
            environment,
            myself,
            supervisor,
            applied_changes: None,
            known: BTreeMap::new(),
            leaving: BTreeMap::new(),
            running: BTreeMap::new(),
            by_cell: HashMap::new(),
        }
    }

    /// Adds and removes children so that they match the list in the supervisor's handle.
    fn apply_list(&mut self, now: Instant) {
        let Some((changes, list)) = self.handle.changes_since(self.applied_changes) else {
            return;
        };
        self.applied_changes = Some(changes);

        let numbers: HashMap<&ActorPath, u64> = list
            .iter()
            .map(|listed| (listed.child.id(), listed.number))
            .collect();
        let unwanted: Vec<ActorPath> = self
            .known
            .iter()
            .filter(|(id, known)| numbers.get(id) != Some(&known.number))
            .map(|(id, _)| id.clone())
            .collect();

        for id in unwanted {
            let Some(listed) = self.known.remove(&id) else {
                continue;
            };

            match self.supervisor.remove(&id, now) {
                ChildRemoval::Stopping => drop(self.leaving.insert(id, listed)),
                ChildRemoval::Done | ChildRemoval::Unknown => self.forget(&listed),
            }
        }

        for listed in list {
            let id = listed.child.id().clone();
            if self.known.contains_key(&id) {
                continue;
            }

            // Fails while the supervisor stops. The children in the list then start with its next
            // incarnation.
            if self.supervisor.add(listed.child.spec(), now).is_ok() {
                if !self.leaving.contains_key(&id) {
                    self.environment.tree.insert(listed.child.slot());
                }
                self.known.insert(id, listed);
            }
        }
    }

    fn forget(&self, listed: &ListedChild) {
        listed.child.close();
        self.environment.tree.remove(listed.child.slot());
    }

    /// Carries out the actions that the [`Supervisor`] has decided, such as starting and stopping
    /// children, until none is left.
    async fn perform(&mut self) -> Option<SupervisorOutcome> {
        loop {
            let effects = self.supervisor.take_effects();
            if effects.is_empty() {
                return None;
            }

            for effect in effects {
                match effect {
                    SupervisorEffect::Start(id) => self.start(id).await,
                    SupervisorEffect::Stop(id) => {
                        if let Some((_, slot)) = self.running.get(&id) {
                            slot.request_stop();
                        }
                    }
                    SupervisorEffect::Kill(id) => {
                        if let Some((cell, slot)) = self.running.get(&id) {
                            slot.set_kill_reason("graceful stop timed out");
                            cell.kill();
                        }
                    }
                    SupervisorEffect::Forget(id) => self.remove_ended_child(&id),
                    SupervisorEffect::StateChanged { id, state, until } => {
                        if let Some(listed) = self.leaving.get(&id).or_else(|| self.known.get(&id))
                        {
                            listed.child.slot().set_state(state, until);
                        }
                    }
                    SupervisorEffect::Ended(outcome) => return Some(outcome),
                }
            }
        }
    }

    async fn start(&mut self, id: ActorPath) {
        let now = self.environment.world.now();
        let random_bits = self.environment.world.random_u64();
        let Some(child) = self.known.get(&id).map(|listed| listed.child.clone()) else {
            // The child was removed from the list in the meantime. Reporting an end has it
            // forgotten.
            return self.supervisor.exited(&id, false, random_bits, now);
        };

        if child.slot().is_occupied() {
            return self.supervisor.start_postponed(&id, random_bits, now);
        }

        match child
            .spawn(&self.environment, Some(self.myself.clone()))
            .await
        {
            Ok((cell, _)) => {
                self.by_cell.insert(cell.get_id(), id.clone());
                self.running
                    .insert(id.clone(), (cell, Arc::clone(child.slot())));
                self.supervisor.started(&id, now);
            }
            // The child is not linked yet, so no event reports its end. The reason is in its
            // history.
            Err(_) => {
                child.slot().force_end(now);
                self.supervisor.exited(&id, true, random_bits, now);
            }
        }

        // Children start on the threads that serve requests. Let requests run in between, because
        // there may be a thousand children.
        tokio::task::yield_now().await;
    }

    fn remove_ended_child(&mut self, id: &ActorPath) {
        if let Some(listed) = self.leaving.remove(id) {
            self.forget(&listed);
            if let Some(replacement) = self.known.get(id) {
                self.environment.tree.insert(replacement.child.slot());
            }
        } else if let Some(listed) = self.known.remove(id) {
            self.handle.remove_ended(listed.number);
            self.forget(&listed);
        }
    }
}

impl HostedActor for SupervisorActor {
    async fn step(&mut self, now: Instant) -> StepResult {
        self.handle.slot().set_busy("supervise", now);
        self.apply_list(now);
        if self
            .supervisor
            .deadline()
            .is_some_and(|deadline| deadline <= now)
        {
            self.supervisor.expire(now);
        }

        let left = self.perform().await;
        self.handle.slot().set_idle();

        match left {
            Some(SupervisorOutcome::Stopped { .. }) => StepResult::Ended(ExitReason::Stopped),
            Some(SupervisorOutcome::Escalated(reason)) => {
                StepResult::Ended(ExitReason::escalated(&reason))
            }
            None => StepResult::Idle,
        }
    }

    fn child_ended(&mut self, child: &ActorCell, now: Instant) {
        let Some(id) = self.by_cell.remove(&child.get_id()) else {
            return;
        };
        let Some((_, slot)) = self.running.remove(&id) else {
            return;
        };

        // An actor that was killed has not recorded its end itself.
        let failed = slot.force_end(now).is_none_or(|exit| exit.is_failure());
        self.supervisor
            .exited(&id, failed, self.environment.world.random_u64(), now);
    }

    fn deadline(&self) -> Option<Instant> {
        self.supervisor.deadline()
    }

    fn inspect(&self, now: Instant) -> Value {
        let SupervisorPolicy {
            strategy,
            restarts_max,
            window,
            ..
        } = self.handle.policy();

        let children: Vec<Value> = self
            .supervisor
            .children()
            .map(|(id, state, until)| {
                let again_in_ms =
                    until.map(|until| until.saturating_duration_since(now).as_millis() as u64);
                json!({ "id": id.as_str(), "state": state.as_str(), "again_in_ms": again_in_ms })
            })
            .collect();

        json!({
            "strategy": strategy.as_str(),
            "restarts_max": restarts_max,
            "window_ms": window.as_millis() as u64,
            "children": children,
        })
    }

    fn begin_stop(&mut self, now: Instant) {
        self.supervisor.shut_down(now);
    }

    async fn clean_up(&mut self) {
        for (cell, slot) in self.running.values().rev() {
            slot.set_kill_reason(SUPERVISOR_ENDED);
            cell.kill();
        }

        let ended = async {
            for (cell, _) in self.running.values() {
                // Cannot fail without a timeout.
                let _ = cell.wait(None).await;
            }
        };

        // A child cannot be interrupted in the middle of a message. Its slot is checked again
        // before the child is restarted.
        let _ = tokio::time::timeout(CLEAN_UP_TIMEOUT, ended).await;
    }
}
