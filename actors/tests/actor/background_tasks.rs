//! Tests background tasks, which are supervised like actors.

use super::*;
use shoal_actors::runtime::background_task::{self, BackgroundTask};

/// Counts how often it is started, and fails when a test tells it to.
struct TestTask {
    rounds: AtomicU64,
    wrong: tokio::sync::Notify,
}

impl BackgroundTask for TestTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        self.rounds.fetch_add(1, Relaxed);
        Box::pin(async move {
            self.wrong.notified().await;
            "the lamp went out".into()
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({ "rounds": self.rounds.load(Relaxed) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_background_task_that_ends_is_restarted_and_its_reason_kept() {
    let (tree, _, supervisor) = TestTree::with(RestartStrategy::OneForOne, &[]);
    let task = Arc::new(TestTask {
        rounds: AtomicU64::new(0),
        wrong: tokio::sync::Notify::new(),
    });
    supervisor
        .add(background_task::child(
            &supervisor,
            "patrol",
            "duty",
            task.clone(),
        ))
        .expect("the name is free");

    a_while().await;
    let slot = tree.slot(&supervisor.id().child("patrol"));
    assert_eq!(
        (slot.status().state, task.rounds.load(Relaxed)),
        (ActorState::Running, 1)
    );

    task.wrong.notify_waiters();
    a_while().await;
    let incarnations = slot.incarnations();
    let ended = incarnations
        .first()
        .and_then(|life| life.ended.as_ref())
        .map(|(_, exit)| exit.clone());
    assert_eq!(ended, Some(ExitReason::Failed("the lamp went out".into())));

    let ActorInspection::Fresh(state) = inspect_actor(&slot).await else {
        panic!("it does not answer")
    };
    assert_eq!(
        (slot.status().state, &state["rounds"]),
        (ActorState::Running, &json!(2))
    );
    assert!(state["performed_for_ms"].is_u64());
}
