//! The actor of a [`BackgroundTask`]. It starts the task when it starts, and fails when the task
//! ends.

use super::BackgroundTask;
use crate::runtime::{
    logic::{ActorContext, ActorLogic},
    mailbox::{ActorMessage, Mailbox},
    supervisor::{Child, SupervisorHandle},
};
use serde_json::{Value, json};
use std::{sync::Arc, time::Instant};

/// Creates the actor of a background task, to be added to the supervisor `above`. Operators can
/// filter actors by `kind`.
pub fn child(
    above: &SupervisorHandle,
    name: &str,
    kind: &'static str,
    task: Arc<dyn BackgroundTask>,
) -> Child {
    let mailbox = Mailbox::new(above.id().child(name), kind);
    Child::actor(&mailbox, move |context| {
        BackgroundTaskActor::new(Arc::clone(&task), context)
    })
}

/// The task has ended, for this reason.
pub(super) struct TaskEnded(String);

impl ActorMessage for TaskEnded {
    fn kind(&self) -> &'static str {
        "ended"
    }
}

struct BackgroundTaskActor {
    task: Arc<dyn BackgroundTask>,
    since: Instant,
}

impl BackgroundTaskActor {
    fn new(task: Arc<dyn BackgroundTask>, context: &mut ActorContext<'_, TaskEnded>) -> Self {
        let running = Arc::clone(&task).run();
        context
            .spawn(Box::pin(async move { TaskEnded(running.await) }))
            .expect("a new actor has no other tasks");
        Self {
            task,
            since: context.now(),
        }
    }
}

impl ActorLogic for BackgroundTaskActor {
    type Message = TaskEnded;

    const TASKS_MAX: usize = 1;

    fn handle(&mut self, TaskEnded(reason): TaskEnded, context: &mut ActorContext<'_, TaskEnded>) {
        context.fail(reason);
    }

    fn inspect(&self, now: Instant) -> Value {
        let mut state = self.task.inspect(now);
        if let Some(fields) = state.as_object_mut() {
            fields.insert(
                "performed_for_ms".into(),
                json!(now.saturating_duration_since(self.since).as_millis() as u64),
            );
        }

        state
    }
}
