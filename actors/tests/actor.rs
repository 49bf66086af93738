//! Runs trees of actors on their real runtime with a simulated clock, and tests the effects of
//! panics, stalls, floods of messages, and shutdown.

#![expect(
    clippy::disallowed_methods,
    reason = "the tests' world asks the clock that the tests turn"
)]

#[path = "actor/background_tasks.rs"]
mod background_tasks;

use cluster::{
    BoxFuture, BoxStream, Disk, Listener, World,
    dns::{DnsQuery, DnsResponse},
};
use serde_json::{Value, json};
use shoal_actors::runtime::{
    ActorContext, ActorEnvironment, ActorLogic,
    inspect::{
        ActorInspection, ActorPath, ActorSlot, ActorState, ActorStatus, ActorTree, Drill,
        ExitReason, INSPECTION_TIMEOUT, TreeEntry, inspect_actor,
    },
    mailbox::{ActorMessage, Mailbox, MailboxSendError, MailboxSender, OverflowPolicy},
    root_watchdog::RootWatchdog,
    supervisor::{
        AddChildError, Child, RestartPolicy, RestartStrategy, SupervisorHandle, SupervisorPolicy,
    },
};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use tokio::time::sleep;

/// A world that provides only time and random numbers.
struct Clock(AtomicU64);

impl World for Clock {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn random_u64(&self) -> u64 {
        self.0.fetch_add(0x9E37_79B9_7F4A_7C15, Relaxed)
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        unreachable!("actors have no sockets")
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        unreachable!("actors have no sockets")
    }

    fn lookup<'a>(&'a self, _: &'a [SocketAddr], _: &'a DnsQuery) -> BoxFuture<'a, DnsResponse> {
        unreachable!("actors look no names up by themselves")
    }

    fn offload(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        unreachable!("actors do no blocking work")
    }

    fn disk(&self) -> Arc<dyn Disk> {
        unreachable!("actors have no files")
    }
}

/// What happened, in order, over all actors.
type Log = Arc<Mutex<Vec<String>>>;

#[derive(Debug, PartialEq, Eq)]
enum TestMessage {
    Note(u64),
    Panic,
    Finish,
    /// Spawns a task that sends a note after this many milliseconds.
    Later(u64),
    /// Spawns a task that panics.
    PanicInTask,
    WakeAt(Instant),
}

impl ActorMessage for TestMessage {
    fn kind(&self) -> &'static str {
        match self {
            Self::Note(_) => "note",
            Self::Panic => "panic",
            Self::Finish => "finish",
            Self::Later(_) => "later",
            Self::PanicInTask => "trip",
            Self::WakeAt(_) => "wake at",
        }
    }
}

/// Records its messages.
struct TestActor {
    name: String,
    log: Log,
    notes: Vec<u64>,
    deadline: Option<Instant>,
}

impl TestActor {
    fn write(&self, what: &str) {
        self.log
            .lock()
            .expect("no thread panics while it writes")
            .push(format!("{what}{}", self.name));
    }
}

impl ActorLogic for TestActor {
    type Message = TestMessage;

    const TASKS_MAX: usize = 2;

    fn handle(&mut self, order: TestMessage, context: &mut ActorContext<'_, TestMessage>) {
        match order {
            TestMessage::Note(number) => self.notes.push(number),
            TestMessage::Panic => panic!("index out of bounds"),
            TestMessage::Finish => context.finish(),
            TestMessage::Later(millis) => {
                let begun = context.spawn(Box::pin(async move {
                    sleep(Duration::from_millis(millis)).await;
                    TestMessage::Note(millis)
                }));
                if begun.is_err() {
                    self.write("no room ");
                }
            }
            TestMessage::PanicInTask => context
                .spawn(Box::pin(async { panic!("stumbled") }))
                .expect("there is room for a task"),
            TestMessage::WakeAt(deadline) => self.deadline = Some(deadline),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    fn expire(&mut self, context: &mut ActorContext<'_, TestMessage>) {
        assert!(
            self.deadline
                .take()
                .is_some_and(|deadline| deadline <= context.now())
        );
        self.write("alarm ");
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({ "notes": self.notes })
    }

    fn stop(&mut self, _now: Instant) {
        self.write("-");
    }
}

struct TestTree {
    environment: ActorEnvironment,
    root: Arc<SupervisorHandle>,
    log: Log,
    watchdog: RootWatchdog,
}

impl TestTree {
    /// Starts a root with these supervisors. The children of each are given by name.
    fn new(
        supervisors: &[(&str, RestartStrategy, &[&str])],
    ) -> (
        Self,
        BTreeMap<String, MailboxSender<TestMessage>>,
        Vec<Arc<SupervisorHandle>>,
    ) {
        let environment = ActorEnvironment {
            world: Arc::new(Clock(AtomicU64::new(1))),
            tree: Arc::new(ActorTree::new()),
        };
        let log = Log::default();
        let root = SupervisorHandle::new(ActorPath::root(), SupervisorPolicy::default());
        let mut senders = BTreeMap::new();
        let mut made = Vec::new();

        for (name, strategy, children) in supervisors {
            let supervisor = SupervisorHandle::new(
                root.id().child(name),
                SupervisorPolicy {
                    strategy: *strategy,
                    ..SupervisorPolicy::default()
                },
            );

            for child in *children {
                let (sender, child_) = test_actor(
                    &supervisor,
                    child,
                    &log,
                    OverflowPolicy::Refuse { bound: 8 },
                );
                supervisor.add(child_).expect("the name is free");
                senders.insert((*child).to_string(), sender);
            }

            root.add(Child::supervisor(&supervisor))
                .expect("the name is free");
            made.push(supervisor);
        }

        let watchdog = RootWatchdog::start(environment.clone(), &root);
        (
            Self {
                environment,
                root,
                log,
                watchdog,
            },
            senders,
            made,
        )
    }

    /// Starts a root with one supervisor, called `work`, and these children.
    fn with(
        strategy: RestartStrategy,
        children: &[&str],
    ) -> (
        Self,
        BTreeMap<String, MailboxSender<TestMessage>>,
        Arc<SupervisorHandle>,
    ) {
        let (tree, senders, mut supervisors) = Self::new(&[("work", strategy, children)]);
        let supervisor = supervisors.pop().expect("one branch was asked for");
        (tree, senders, supervisor)
    }

    fn logged(&self) -> String {
        std::mem::take(&mut *self.log.lock().expect("no thread panics while it writes")).join(" ")
    }

    /// All actors with their restarts.
    fn restarts(&self) -> Vec<(String, u64)> {
        self.environment
            .tree
            .statuses()
            .into_iter()
            .map(|view| (view.id.to_string(), view.restarts))
            .collect()
    }

    fn all_run(&self) -> bool {
        self.environment
            .tree
            .statuses()
            .iter()
            .all(|view| view.state == ActorState::Running)
    }

    fn slot(&self, id: &ActorPath) -> Arc<ActorSlot> {
        match self.environment.tree.find(id) {
            Some(TreeEntry::Present(slot)) => slot,
            _ => panic!("{id} is not in the tree"),
        }
    }
}

fn test_actor(
    supervisor: &SupervisorHandle,
    name: &str,
    log: &Log,
    full: OverflowPolicy,
) -> (MailboxSender<TestMessage>, Child) {
    let mailbox = Mailbox::new(supervisor.id().child(name), "clerk");
    let sender = mailbox.open_queue(full);
    let name = name.to_string();
    let log = Arc::clone(log);
    let child = Child::actor(&mailbox, move |_: &mut ActorContext<'_, TestMessage>| {
        let test_actor = TestActor {
            name: name.clone(),
            log: Arc::clone(&log),
            notes: Vec::new(),
            deadline: None,
        };
        test_actor.write("+");
        test_actor
    });

    (sender, child)
}

/// Lets all actors work, and restarts happen.
async fn a_while() {
    sleep(Duration::from_millis(100)).await;
}

fn view(sender: &MailboxSender<TestMessage>) -> ActorStatus {
    sender.slot().status()
}

async fn notes(sender: &MailboxSender<TestMessage>) -> Value {
    match inspect_actor(sender.slot()).await {
        ActorInspection::Fresh(state) => state["notes"].clone(),
        ActorInspection::Stale(_) => panic!("{} does not answer", sender.id()),
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_loses_one_message_and_is_kept_in_the_history() {
    let (tree, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a", "b"]);
    a_while().await;
    let a = &actors["a"];
    for order in [
        TestMessage::Note(1),
        TestMessage::Panic,
        TestMessage::Note(2),
        TestMessage::Note(3),
    ] {
        a.send(order).expect("there is room");
    }

    a_while().await;
    assert_eq!(
        notes(a).await,
        json!([2, 3]),
        "the next incarnation handles waiting messages"
    );

    let incarnations = a.slot().incarnations();
    let [first, second] = &incarnations[..] else {
        panic!("{incarnations:?}")
    };

    assert_eq!(
        first.ended.as_ref().map(|(_, exit)| exit),
        Some(&ExitReason::Panicked {
            text: "index out of bounds".into(),
            during: "panic"
        })
    );
    assert_eq!((second.number, &second.ended), (2, &None));

    let view = view(a);
    assert_eq!(
        (view.state, view.restarts, view.handled, view.depth),
        (ActorState::Running, 1, 3, 0)
    );
    assert!(
        view.failure.is_some_and(
            |(_, exit)| exit.to_string() == "panicked during panic: index out of bounds"
        )
    );
    assert_eq!(
        tree.restarts()[2..],
        [("root/work/a".into(), 1), ("root/work/b".into(), 0)]
    );
}

/// Starts the actors `a`, `b` and `c`, and makes `b` panic. `expected` lists the resulting starts
/// and stops.
async fn check(strategy: RestartStrategy, expected: &str) {
    let (tree, actors, _) = TestTree::with(strategy, &["a", "b", "c"]);
    a_while().await;
    assert_eq!(tree.logged(), "+a +b +c");

    actors["b"].send(TestMessage::Panic).expect("there is room");
    a_while().await;
    assert_eq!(tree.logged(), expected, "{strategy:?}");
    assert!(tree.all_run());
}

#[tokio::test(start_paused = true)]
async fn a_failure_restarts_the_children_that_the_strategy_names() {
    check(RestartStrategy::OneForOne, "+b").await;
    check(RestartStrategy::RestForOne, "-c +b +c").await;
    check(RestartStrategy::OneForAll, "-c -a +a +b +c").await;
}

#[tokio::test(start_paused = true)]
async fn only_the_child_that_keeps_failing_is_down() {
    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a", "b"]);
    a_while().await;
    for _ in 0..6 {
        actors["a"].send(TestMessage::Panic).expect("there is room");
    }

    sleep(Duration::from_secs(2)).await;
    let a = view(&actors["a"]);
    assert_eq!((a.state, a.restarts), (ActorState::Down, 5));
    assert!(
        a.restarts_at
            .is_some_and(|until| until > tree.environment.world.now() + Duration::from_secs(20))
    );
    assert_eq!(view(&actors["b"]).state, ActorState::Running);
    assert_eq!(supervisor.slot().status().restarts, 0);

    actors["a"]
        .send(TestMessage::Note(7))
        .expect("an actor that is down still accepts messages");
    sleep(Duration::from_secs(120)).await;
    assert_eq!(notes(&actors["a"]).await, json!([7]));
}

#[tokio::test(start_paused = true)]
async fn a_supervisor_is_restarted_when_many_children_fail_at_once() {
    let names = ["a", "b", "c", "d", "e", "f"];
    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &names);
    a_while().await;
    for name in names.iter() {
        let _ = actors[*name].send(TestMessage::Panic);
    }

    a_while().await;
    let incarnations = supervisor.slot().incarnations();
    let Some((_, ExitReason::Escalated(reason))) = &incarnations[0].ended else {
        panic!("{incarnations:?}")
    };

    assert!(
        reason.starts_with("6 of 6 children failed within 10s"),
        "{reason}"
    );
    assert!(tree.all_run());
    assert_eq!(tree.root.slot().status().restarts, 0);

    let restarts: Vec<u64> = tree
        .restarts()
        .into_iter()
        .map(|(_, restarts)| restarts)
        .collect();
    assert_eq!(restarts, [0, 1, 1, 1, 1, 1, 1, 1]);
}

/// Kills every actor in turn, and checks which actors were restarted.
async fn kill_every_actor() {
    let supervisors: [(&str, RestartStrategy, &[&str]); 2] = [
        (
            "limits",
            RestartStrategy::OneForOne,
            &["shard-0", "shard-1"],
        ),
        ("services", RestartStrategy::OneForOne, &["shop", "stock"]),
    ];
    let (tree, _, _) = TestTree::new(&supervisors);
    a_while().await;
    let before = tree.restarts();
    assert_eq!(before.len(), 7);

    let mut expected: BTreeMap<String, u64> = before.iter().cloned().collect();
    for (id, _) in &before {
        let id = ActorPath::from_text(id);
        assert_eq!(tree.slot(&id).drill(Drill::Kill), Ok(()));

        for (_, restarts) in expected
            .iter_mut()
            .filter(|(other, _)| id.covers(&ActorPath::from_text(other)))
        {
            *restarts += 1;
        }

        let expected: Vec<_> = expected.clone().into_iter().collect();
        for _ in 0..100 {
            a_while().await;
            if tree.all_run() && tree.restarts() == expected {
                break;
            }
        }

        assert_eq!(tree.restarts(), expected, "after {id} was killed");
        assert!(tree.all_run(), "after {id} was killed");

        let killed = tree
            .slot(&id)
            .incarnations()
            .iter()
            .rev()
            .nth(1)
            .and_then(|life| life.ended.clone());
        assert_eq!(
            killed.map(|(_, exit)| exit),
            Some(ExitReason::Panicked {
                text: "killed by a drill".into(),
                during: "kill"
            })
        );
    }

    tree.watchdog.stop().await;
}

#[tokio::test(start_paused = true)]
async fn every_actor_can_be_killed_and_only_what_is_below_it_restarts() {
    kill_every_actor().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_actor_can_be_killed_on_real_threads() {
    kill_every_actor().await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_actor_is_shown_as_busy_while_others_respond() {
    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a", "b"]);
    a_while().await;
    actors["a"]
        .send(TestMessage::Note(1))
        .expect("there is room");
    a_while().await;
    assert_eq!(notes(&actors["a"]).await, json!([1]));

    let stalled_at = tree.environment.world.now();
    actors["a"]
        .slot()
        .drill(Drill::Stall {
            until: Some(stalled_at + Duration::from_secs(30)),
        })
        .expect("it lives");

    a_while().await;
    actors["a"]
        .send(TestMessage::Note(2))
        .expect("there is room");

    let asked = tokio::time::Instant::now();
    let (a, b, above) = tokio::join!(
        inspect_actor(actors["a"].slot()),
        inspect_actor(actors["b"].slot()),
        inspect_actor(supervisor.slot())
    );

    assert_eq!(asked.elapsed(), INSPECTION_TIMEOUT);
    assert!(
        matches!(a, ActorInspection::Stale(Some((_, state))) if state["notes"] == json!([1])),
        "the last response is shown"
    );
    assert!(matches!(b, ActorInspection::Fresh(_)));
    assert!(
        matches!(above, ActorInspection::Fresh(state) if state["children"][0]["state"] == "running")
    );

    let actor_status = view(&actors["a"]);
    let busy = actor_status.busy.expect("it is busy");
    assert_eq!(
        (busy.name, busy.since, actor_status.depth),
        ("stall", stalled_at, 1)
    );

    sleep(Duration::from_secs(30)).await;
    assert_eq!(notes(&actors["a"]).await, json!([1, 2]));
    assert_eq!(
        (view(&actors["a"]).busy, view(&actors["a"]).restarts),
        (None, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_stall_can_be_released_and_a_stalled_actor_killed() {
    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    a_while().await;
    let slot = Arc::clone(actors["a"].slot());
    slot.drill(Drill::Stall { until: None }).expect("it lives");
    a_while().await;
    slot.drill(Drill::Release).expect("it lives");
    assert_eq!(notes(&actors["a"]).await, json!([]));

    // A stalled supervisor restarts no children until it continues.
    supervisor
        .slot()
        .drill(Drill::Stall { until: None })
        .expect("it lives");

    slot.drill(Drill::Stall { until: None }).expect("it lives");
    a_while().await;
    slot.drill(Drill::Kill).expect("it lives");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(slot.status().state, ActorState::Stopped);
    assert_eq!(
        slot.drill(Drill::Kill),
        Err(ActorState::Stopped),
        "the actor is not running"
    );

    supervisor.slot().drill(Drill::Release).expect("it lives");
    a_while().await;
    assert!(tree.all_run());
    assert_eq!(slot.status().restarts, 1);
}

#[tokio::test(start_paused = true)]
async fn shutdown_is_ordered_and_takes_a_bounded_time() {
    let (tree, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a", "b", "c"]);
    a_while().await;
    tree.logged();

    let began = tokio::time::Instant::now();
    tree.watchdog.stop().await;
    assert!(began.elapsed() < Duration::from_millis(10));
    assert_eq!(
        std::mem::take(&mut *tree.log.lock().expect("no thread panics while it writes")).join(" "),
        "-c -b -a"
    );

    assert!(
        tree.environment
            .tree
            .statuses()
            .iter()
            .all(|view| view.state == ActorState::Stopped)
    );
    assert_eq!(
        actors["a"].slot().incarnations()[0]
            .ended
            .as_ref()
            .map(|(_, exit)| exit),
        Some(&ExitReason::Stopped)
    );

    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a", "b", "c"]);
    a_while().await;
    for slot in tree.environment.tree.slots() {
        slot.drill(Drill::Stall { until: None }).expect("it lives");
    }

    a_while().await;
    let began = tokio::time::Instant::now();
    tree.watchdog.stop().await;
    assert!(
        began.elapsed() <= Duration::from_secs(12),
        "{:?}",
        began.elapsed()
    );

    a_while().await;
    for slot in [actors["a"].slot(), supervisor.slot(), tree.root.slot()] {
        let incarnations = slot.incarnations();
        assert!(
            matches!(incarnations[0].ended, Some((_, ExitReason::Killed(_)))),
            "{incarnations:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn children_can_be_removed_and_added_again_with_their_history() {
    let (tree, actors, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    a_while().await;
    actors["a"].send(TestMessage::Panic).expect("there is room");
    a_while().await;
    tree.logged();

    let id = actors["a"].id().clone();
    assert!(supervisor.remove(&id) && !supervisor.remove(&id));

    a_while().await;
    assert_eq!(tree.logged(), "-a");
    assert!(matches!(
        tree.environment.tree.find(&id),
        Some(TreeEntry::Removed(_))
    ));
    assert_eq!(
        actors["a"].send(TestMessage::Note(1)),
        Err(MailboxSendError::Gone(TestMessage::Note(1)))
    );

    // Removed and added again before the supervisor reacts: the old actor ends before the new one
    // starts.
    for _ in 0..2 {
        let (sender, child) = test_actor(&supervisor, "a", &tree.log, OverflowPolicy::KeepLatest);
        supervisor.remove(&id);
        supervisor.add(child).expect("the name is free");
        sender
            .send(TestMessage::Note(9))
            .expect("a state is always taken");
        a_while().await;
        assert_eq!(notes(&sender).await, json!([9]));
    }

    assert_eq!(tree.logged(), "+a -a +a");
    assert_eq!(tree.slot(&id).status().incarnation, 4);
    assert!(tree.slot(&id).status().failure.is_some());

    let (_, again) = test_actor(&supervisor, "a", &tree.log, OverflowPolicy::KeepLatest);
    assert_eq!(supervisor.add(again), Err(AddChildError::Exists));
    let (_, astray) = test_actor(&tree.root, "b", &tree.log, OverflowPolicy::KeepLatest);
    assert_eq!(supervisor.add(astray), Err(AddChildError::Misplaced));

    tree.root.remove(supervisor.id());
    a_while().await;
    assert_eq!(tree.restarts(), [("root".to_string(), 0)]);

    let (_, late) = test_actor(&supervisor, "late", &tree.log, OverflowPolicy::KeepLatest);
    assert_eq!(supervisor.add(late), Err(AddChildError::SupervisorStopping));
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_finishes_is_restarted_according_to_its_policy() {
    let (tree, _, supervisor) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    for (name, restart) in [
        ("permanent", RestartPolicy::Permanent),
        ("transient", RestartPolicy::Transient),
        ("temporary", RestartPolicy::Temporary),
    ] {
        let (sender, child) = test_actor(
            &supervisor,
            name,
            &tree.log,
            OverflowPolicy::Refuse { bound: 8 },
        );
        supervisor
            .add(child.restart(restart))
            .expect("the name is free");
        sender.send(TestMessage::Finish).expect("there is room");
    }

    a_while().await;
    let state = |name: &str| match tree.environment.tree.find(&supervisor.id().child(name)) {
        Some(TreeEntry::Present(slot)) => Some(slot.status().state),
        _ => None,
    };

    assert_eq!(
        ["permanent", "transient", "temporary"].map(state),
        [Some(ActorState::Running), Some(ActorState::Stopped), None]
    );

    // A restarted supervisor starts all children in its list.
    supervisor.slot().drill(Drill::Kill).expect("it lives");
    a_while().await;
    assert_eq!(
        ["permanent", "transient", "temporary"].map(state),
        [Some(ActorState::Running), Some(ActorState::Running), None]
    );
}

#[tokio::test(start_paused = true)]
async fn the_result_of_a_task_arrives_as_a_message() {
    let (tree, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    a_while().await;
    let a = &actors["a"];
    for millis in [300, 200, 100] {
        a.send(TestMessage::Later(millis)).expect("there is room");
    }

    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        tree.logged(),
        "+a no room a",
        "there may be two tasks at a time"
    );
    assert_eq!(notes(a).await, json!([200, 300]));

    // The result of a task never reaches a later incarnation.
    a.send(TestMessage::Later(200)).expect("there is room");
    a.send(TestMessage::Panic).expect("there is room");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(notes(a).await, json!([]));

    a.send(TestMessage::PanicInTask).expect("there is room");
    a_while().await;
    let failure = view(a).failure.map(|(_, exit)| exit.to_string());
    assert_eq!(
        failure.as_deref(),
        Some("panicked during task: a task panicked: stumbled")
    );
}

#[tokio::test(start_paused = true)]
async fn a_deadline_is_met_and_can_be_changed() {
    let (tree, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    a_while().await;
    tree.logged();

    let now = tree.environment.world.now();
    let a = &actors["a"];
    a.send(TestMessage::WakeAt(now + Duration::from_secs(60)))
        .expect("there is room");
    a_while().await;
    a.send(TestMessage::WakeAt(now + Duration::from_secs(10)))
        .expect("there is room");
    sleep(Duration::from_millis(9_850)).await;
    assert_eq!(tree.logged(), "");

    a_while().await;
    assert_eq!(tree.logged(), "alarm a");

    a.send(TestMessage::WakeAt(now + Duration::from_secs(20)))
        .expect("there is room");
    a_while().await;
    a.send(TestMessage::WakeAt(now + Duration::from_secs(40)))
        .expect("there is room");
    sleep(Duration::from_secs(29)).await;
    assert_eq!(tree.logged(), "");

    sleep(Duration::from_secs(2)).await;
    assert_eq!(tree.logged(), "alarm a");
}

#[tokio::test(start_paused = true)]
async fn a_full_mailbox_refuses_messages() {
    let (_house, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    a_while().await;
    let a = &actors["a"];
    a.slot()
        .drill(Drill::Stall { until: None })
        .expect("it lives");
    a_while().await;

    let refused = (0..10_000)
        .filter(|number| a.send(TestMessage::Note(*number)).is_err())
        .count();
    let actor_status = view(a);
    assert_eq!(
        (
            refused as u64,
            actor_status.refused,
            actor_status.depth,
            actor_status.bound
        ),
        (9_992, 9_992, 8, 8)
    );

    a.slot().drill(Drill::Release).expect("it lives");
    assert_eq!(
        notes(a).await,
        json!([]),
        "inspections come before waiting messages"
    );

    a_while().await;
    assert_eq!(notes(a).await, json!([0, 1, 2, 3, 4, 5, 6, 7]));
}

/// Kills an actor on real threads while messages are sent. Every accepted message is handled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_is_lost_when_an_actor_is_killed() {
    let (tree, actors, _) = TestTree::with(RestartStrategy::OneForOne, &["a"]);
    let a = actors["a"].clone();
    let sender = tokio::spawn({
        let a = a.clone();
        async move {
            let mut taken = 0;
            while taken < 2_000 {
                if a.send(TestMessage::Note(taken)).is_err() {
                    sleep(Duration::from_millis(1)).await;
                    continue;
                }

                taken += 1;
                if taken % 500 == 250 {
                    // The actor may be restarting, and is then not killed.
                    let _ = a.slot().drill(Drill::Kill);
                }
            }
        }
    });
    sender.await.expect("the sender does not panic");

    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while view(&a).handled < 2_000 && tokio::time::Instant::now() < deadline {
        sleep(Duration::from_millis(5)).await;
    }

    let view = view(&a);
    assert_eq!(
        (view.handled, view.depth),
        (2_000, 0),
        "a drill kills an actor between two messages"
    );
    assert!(view.restarts >= 1);
    tree.watchdog.stop().await;
}
