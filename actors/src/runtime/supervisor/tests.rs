#![expect(clippy::disallowed_methods, reason = "an instant to count from")]

use super::*;
use proptest::{
    collection::vec, prop_assert, prop_assert_eq, prop_oneof, proptest, sample::select,
    strategy::Strategy as Generator,
};
use std::collections::{BTreeMap, BTreeSet};
use {RestartPolicy::*, RestartStrategy::*};

fn id(name: &str) -> ActorPath {
    ActorPath::root().child(name)
}

fn name(id: &ActorPath) -> &str {
    id.segments().last().unwrap_or_default()
}

fn spec(name: &str, restart: RestartPolicy) -> ChildSpec {
    ChildSpec {
        id: id(name),
        restart,
        stop_within: Duration::from_secs(1),
    }
}

/// A clock, and children that do what the supervisor wants unless a test sets them to misbehave.
struct SupervisorSimulation {
    supervisor: Supervisor,
    now: Instant,
    alive: Vec<ActorPath>,
    /// Children that do not stop when they are asked to.
    stuck: BTreeSet<ActorPath>,
    /// Children that do not even end when they are killed.
    unkillable: BTreeSet<ActorPath>,
    /// Children that fail when they are started.
    failing_to_start: BTreeSet<ActorPath>,
    shown: BTreeMap<ActorPath, (ActorState, Option<Instant>)>,
    log: Vec<String>,
}

impl SupervisorSimulation {
    fn new(policy: SupervisorPolicy) -> Self {
        Self {
            supervisor: Supervisor::new(policy),
            now: Instant::now(),
            alive: Vec::new(),
            stuck: BTreeSet::new(),
            unkillable: BTreeSet::new(),
            failing_to_start: BTreeSet::new(),
            shown: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    fn with(strategy: RestartStrategy, children: &str) -> Self {
        let mut simulation = Self::new(SupervisorPolicy {
            strategy,
            ..SupervisorPolicy::default()
        });

        for child in children.split(' ') {
            simulation.add(child, Permanent);
        }
        simulation
    }

    fn add(&mut self, name: &str, restart: RestartPolicy) {
        self.supervisor
            .add(spec(name, restart), self.now)
            .expect("there is room and the id is free");
        self.perform();
    }

    fn perform(&mut self) {
        loop {
            let effects = self.supervisor.take_effects();
            if effects.is_empty() {
                return;
            }

            for effect in effects {
                self.perform_one(effect);
            }
        }
    }

    fn perform_one(&mut self, effect: SupervisorEffect) {
        match effect {
            SupervisorEffect::Start(id) => {
                assert!(!self.alive.contains(&id), "{id} runs already");

                if self.failing_to_start.contains(&id) {
                    self.log.push(format!("+{}!", name(&id)));
                    self.supervisor.exited(&id, true, 0, self.now);
                } else {
                    self.log.push(format!("+{}", name(&id)));
                    self.alive.push(id.clone());
                    self.supervisor.started(&id, self.now);
                }
            }
            SupervisorEffect::Stop(id) => {
                self.log.push(format!("-{}", name(&id)));
                if !self.stuck.contains(&id) {
                    self.end(&id, false);
                }
            }
            SupervisorEffect::Kill(id) => {
                self.log.push(format!("x{}", name(&id)));
                if !self.unkillable.contains(&id) {
                    self.end(&id, true);
                }
            }
            SupervisorEffect::Forget(id) => {
                assert!(
                    !self.alive.contains(&id),
                    "{id} is forgotten while it lives"
                );
                self.log.push(format!("~{}", name(&id)));
            }
            SupervisorEffect::StateChanged { id, state, until } => {
                self.shown.insert(id, (state, until));
            }
            SupervisorEffect::Ended(SupervisorOutcome::Stopped { abandoned }) => {
                let without = abandoned
                    .iter()
                    .map(|id| format!(" without {}", name(id)))
                    .collect::<String>();
                self.log.push(format!("left{without}"));
            }
            SupervisorEffect::Ended(SupervisorOutcome::Escalated(_)) => {
                self.log.push("gave up".into())
            }
        }
    }

    fn end(&mut self, id: &ActorPath, failed: bool) {
        self.alive.retain(|alive| alive != id);
        self.supervisor.exited(id, failed, 0, self.now);
    }

    fn wait(&mut self, span: Duration) {
        let until = self.now + span;
        while let Some(deadline) = self
            .supervisor
            .deadline()
            .filter(|deadline| *deadline <= until)
        {
            self.now = self.now.max(deadline);
            self.supervisor.expire(self.now);
            self.perform();
        }

        self.now = until;
    }

    /// Actions: `b!` fails, `b.` ends well, `?b` fails whenever it is started, `#b` ignores
    /// requests to stop, `##b` cannot be killed, `+d` is added, `-d` is removed, `leave` stops the
    /// supervisor, and `100ms` waits.
    fn run_action(&mut self, action: &str) {
        let marked = |mark: &str| action.strip_prefix(mark).map(id);
        if action == "leave" {
            self.supervisor.shut_down(self.now);
        } else if let Some(id) = action.strip_suffix('!').map(id) {
            self.end(&id, true);
        } else if let Some(id) = action.strip_suffix('.').map(id) {
            self.end(&id, false);
        } else if let Some(id) = marked("?") {
            self.failing_to_start.insert(id);
        } else if let Some(id) = marked("##") {
            self.stuck.insert(id.clone());
            self.unkillable.insert(id);
        } else if let Some(id) = marked("#") {
            self.stuck.insert(id);
        } else if let Some(added) = action.strip_prefix('+') {
            self.add(added, Permanent);
        } else if let Some(id) = marked("-") {
            self.supervisor.remove(&id, self.now);
        } else {
            let millis = action
                .strip_suffix("ms")
                .and_then(|number| number.parse().ok());
            self.wait(Duration::from_millis(
                millis.expect("anything else is a span in milliseconds"),
            ));
        }

        self.perform();
    }

    fn state(&self, name: &str) -> ActorState {
        self.shown[&id(name)].0
    }
}

/// Runs `actions` after the start. Expected are the effects: `+` started, `-` asked to stop, `x`
/// killed, `~` forgotten.
fn check(strategy: RestartStrategy, children: &str, actions: &str, expected: &str) {
    let mut simulation = SupervisorSimulation::with(strategy, children);
    simulation.log.clear();
    for action in actions.split(' ') {
        simulation.run_action(action);
    }

    assert_eq!(
        simulation.log.join(" "),
        expected,
        "{strategy:?} of {children}: {actions}"
    );
}

#[test]
fn children_start_in_their_order_and_stop_in_reverse() {
    for strategy in [OneForOne, OneForAll, RestForOne] {
        assert_eq!(
            SupervisorSimulation::with(strategy, "a b c").log.join(" "),
            "+a +b +c"
        );
        check(strategy, "a b c", "leave", "-c -b -a left");
    }
}

#[test]
fn a_failure_restarts_the_children_that_the_strategy_names() {
    check(OneForOne, "a b c d", "b! 100ms", "+b");
    check(RestForOne, "a b c d", "b! 100ms", "-d -c +b +c +d");
    check(OneForAll, "a b c d", "b! 100ms", "-d -c -a +a +b +c +d");
    check(RestForOne, "a b c d", "d! 100ms", "+d");
    check(OneForAll, "a", "a! 100ms", "+a");
}

#[test]
fn no_child_starts_before_all_that_have_to_stop_have_stopped() {
    check(RestForOne, "a b c", "#c a! 900ms", "-c");
    check(RestForOne, "a b c", "#c a! 1100ms", "-c xc -b +a +b +c");
    check(OneForAll, "a b c", "#a c! 100ms a! 100ms", "-b -a +a +b +c");
}

#[test]
fn a_child_waits_for_one_that_it_depends_on() {
    check(RestForOne, "a b c", "?b b! 35ms", "-c +b! +b! +b!");
    check(OneForAll, "a b", "?a a! 35ms", "-b +a! +a! +a!");
    check(OneForOne, "a b", "?a a! b! 35ms", "+a! +b +a! +a!");
}

#[test]
fn a_child_is_restarted_according_to_its_policy() {
    for (restart, failed, ended, after) in [
        (Permanent, "+x", "+x", ActorState::Running),
        (Transient, "+x", "", ActorState::Stopped),
        (Temporary, "~x", "~x", ActorState::Running),
    ] {
        let mut simulation = SupervisorSimulation::new(SupervisorPolicy::default());
        simulation.add("x", restart);
        simulation.log.clear();
        simulation.run_action("x!");
        simulation.run_action("100ms");
        assert_eq!(
            simulation.log.join(" "),
            failed,
            "{restart:?} after a failure"
        );

        let mut simulation = SupervisorSimulation::new(SupervisorPolicy::default());
        simulation.add("x", restart);
        simulation.log.clear();
        simulation.run_action("x.");
        simulation.run_action("100ms");
        assert_eq!(
            simulation.log.join(" "),
            ended,
            "{restart:?} after a good end"
        );
        assert_eq!(simulation.state("x"), after, "{restart:?}");
    }
}

#[test]
fn a_child_that_keeps_failing_is_put_down() {
    let mut simulation = SupervisorSimulation::with(OneForOne, "a b");
    simulation.failing_to_start.insert(id("a"));
    let start = simulation.now;
    simulation.run_action("a!");

    let mut waits = Vec::new();
    let mut at = start;
    while simulation.state("a") == ActorState::BackingOff {
        let until = simulation
            .supervisor
            .deadline()
            .expect("it is to be started again");
        waits.push((until - at).as_millis());
        at = until;
        simulation.wait(until - simulation.now);
    }

    assert_eq!(waits, [10; 5], "chance 0 gives the shortest wait");
    assert_eq!(simulation.state("a"), ActorState::Down);
    assert_eq!(
        simulation.shown[&id("a")].1,
        Some(simulation.now + Duration::from_secs(30))
    );
    assert_eq!(
        simulation.state("b"),
        ActorState::Running,
        "the other child is not affected"
    );

    // It fails again when it is restarted, and is down at once.
    simulation.run_action("30000ms");
    assert_eq!(simulation.state("a"), ActorState::Down);

    // Once it has run for a whole window, earlier failures are forgotten.
    simulation.failing_to_start.clear();
    simulation.run_action("60000ms");
    assert_eq!(simulation.state("a"), ActorState::Running);

    simulation.run_action("a!");
    assert_eq!(simulation.state("a"), ActorState::BackingOff);
}

#[test]
fn chance_spreads_the_waits_over_the_whole_span() {
    let now = Instant::now();
    for (failures, random_bits, expected) in [
        (1, 0, 10),
        (1, u64::MAX, 20),
        (2, u64::MAX, 40),
        (3, u64::MAX, 80),
        (5, u64::MAX, 320),
    ] {
        let mut supervisor = Supervisor::new(SupervisorPolicy::default());
        supervisor
            .add(spec("a", Permanent), now)
            .expect("there is room");
        supervisor.started(&id("a"), now);

        for _ in 1..failures {
            supervisor.exited(&id("a"), true, 0, now);
            supervisor.expire(now + Duration::from_secs(1));
            supervisor.started(&id("a"), now);
        }

        supervisor.exited(&id("a"), true, random_bits, now);
        let wait = supervisor.deadline().expect("it is to be started again") - now;
        assert_eq!(
            wait.as_millis(),
            expected,
            "failure {failures}, chance {random_bits:x}"
        );
    }
}

#[test]
fn failures_far_apart_never_put_a_child_down() {
    let mut simulation = SupervisorSimulation::with(OneForOne, "a");
    for _ in 0..100 {
        simulation.run_action("2001ms");
        simulation.run_action("a!");
        assert_eq!(simulation.state("a"), ActorState::BackingOff);
    }
}

/// Lets `failing` of `children` children fail at the same time.
fn check_escalation(children: usize, failing: usize, gives_up: bool) {
    let names: Vec<String> = (0..children).map(|number| format!("c{number}")).collect();
    let mut simulation = SupervisorSimulation::with(OneForOne, &names.join(" "));
    simulation.log.clear();
    for name in names[..failing].iter() {
        simulation.run_action(&format!("{name}!"));
    }

    simulation.run_action("1000ms");
    assert_eq!(
        simulation.log.last().is_some_and(|last| last == "gave up"),
        gives_up,
        "{failing} of {children}"
    );
    assert_eq!(simulation.alive.is_empty(), gives_up);
}

#[test]
fn a_supervisor_gives_up_when_many_different_children_fail_and_only_then() {
    check_escalation(3, 3, false);
    check_escalation(6, 5, false);
    check_escalation(6, 6, true);
    check_escalation(64, 16, false);
    check_escalation(64, 17, true);
}

#[test]
fn one_child_that_always_fails_never_ends_its_supervisor() {
    let mut simulation = SupervisorSimulation::with(OneForOne, "a b c d e f g");
    simulation.run_action("?a");
    simulation.run_action("a!");
    simulation.run_action("3600000ms");
    assert_eq!(simulation.state("a"), ActorState::Down);
    assert!(!simulation.log.iter().any(|line| line == "gave up"));
}

#[test]
fn stopping_takes_a_bounded_time_whatever_the_children_do() {
    check(OneForOne, "a b c", "#b leave 900ms", "-c -b");
    check(OneForOne, "a b c", "#b leave 1000ms", "-c -b xb -a left");
    check(OneForOne, "a b", "##b leave 4900ms", "-b xb");
    check(OneForOne, "a b", "##b leave 5000ms", "-b xb xa");
    check(
        OneForOne,
        "a b",
        "##b leave 6000ms",
        "-b xb xa left without b",
    );

    check(
        OneForOne,
        "a b c d e f g",
        "#a #b #c #d #e #f #g leave 6000ms",
        "-g xg -f xf -e xe -d xd -c xc xb xa left",
    );
    check(OneForOne, "a b", "b! leave 1000ms", "-a left");
}

#[test]
fn children_can_be_added_and_removed_at_any_time() {
    check(OneForOne, "a b", "+c -a", "+c -a ~a");
    check(RestForOne, "a b c", "-b a! 100ms", "-b ~b -c +a +c");
    check(OneForOne, "a", "a! -a 1000ms", "");
    check(OneForOne, "a b", "#a -a b! 100ms a. 100ms", "-a +b ~a");
}

#[test]
fn a_replacement_starts_after_the_old_child_has_ended() {
    check(OneForOne, "a b", "#a -a +a 500ms a. 100ms", "-a ~a +a");
    check(OneForOne, "a b", "#a -a +a -a a. 100ms", "-a ~a");
    check(OneForOne, "a b", "#a -a +a -a +a 1000ms", "-a xa ~a +a");

    let mut simulation = SupervisorSimulation::with(OneForOne, "a");
    assert_eq!(
        simulation
            .supervisor
            .add(spec("a", Permanent), simulation.now),
        Err(AddChildError::Exists)
    );

    simulation.run_action("leave");
    assert_eq!(
        simulation
            .supervisor
            .add(spec("b", Permanent), simulation.now),
        Err(AddChildError::SupervisorStopping)
    );

    let mut simulation = SupervisorSimulation::new(SupervisorPolicy {
        children_max: 1,
        ..SupervisorPolicy::default()
    });
    simulation.add("a", Permanent);
    assert_eq!(
        simulation
            .supervisor
            .add(spec("b", Permanent), simulation.now),
        Err(AddChildError::Full { max: 1 })
    );
}

#[test]
fn a_postponed_start_is_no_failure() {
    let now = Instant::now();
    let mut supervisor = Supervisor::new(SupervisorPolicy::default());
    supervisor
        .add(spec("a", Permanent), now)
        .expect("there is room");

    for round in 1..100u32 {
        supervisor.start_postponed(&id("a"), 0, now);
        assert_eq!(
            supervisor.children().next().map(|(_, state, _)| state),
            Some(ActorState::BackingOff),
            "round {round}"
        );

        supervisor.expire(now + Duration::from_secs(1));
    }
}

#[derive(Clone, Debug)]
enum SimulatedAction {
    Add(u8, u8),
    Remove(u8),
    Fail(u8),
    End(u8),
    Stick(u8),
    Break(u8),
    Mend(u8),
    Wait(u64),
}

fn actions() -> impl Generator<Value = Vec<SimulatedAction>> {
    let child = 0..8u8;
    let action = prop_oneof![
        3 => (child.clone(), 0..3u8)
            .prop_map(|(child, restart)| SimulatedAction::Add(child, restart)),
        1 => child.clone().prop_map(SimulatedAction::Remove),
        4 => child.clone().prop_map(SimulatedAction::Fail),
        1 => child.clone().prop_map(SimulatedAction::End),
        1 => child.clone().prop_map(SimulatedAction::Stick),
        1 => child.clone().prop_map(SimulatedAction::Break),
        1 => child.prop_map(SimulatedAction::Mend),
        3 => (0..3000u64).prop_map(SimulatedAction::Wait),
    ];

    vec(action, 0..60)
}

proptest! {
    /// For any sequence of actions, a child never runs twice at the same time (checked by the
    /// simulation). Once nothing fails any more, all permanent children run, unless the supervisor
    /// gave up.
    #[test]
    fn no_child_is_lost_and_none_runs_twice(
        actions in actions(),
        strategy in select(&[OneForOne, OneForAll, RestForOne]),
    ) {
        let mut simulation = SupervisorSimulation::new(SupervisorPolicy {
            strategy,
            ..SupervisorPolicy::default()
        });

        let mut wanted: BTreeMap<ActorPath, RestartPolicy> = BTreeMap::new();
        for action in actions {
            let child = |number: u8| id(&format!("c{number}"));
            match action {
                SimulatedAction::Add(number, restart) => {
                    let restart = [Permanent, Transient, Temporary][restart as usize];
                    let spec = ChildSpec {
                        id: child(number),
                        restart,
                        stop_within: Duration::from_secs(1),
                    };
                    if simulation.supervisor.add(spec, simulation.now).is_ok() {
                        wanted.insert(child(number), restart);
                    }
                }
                SimulatedAction::Remove(number) => {
                    simulation.supervisor.remove(&child(number), simulation.now);
                    wanted.remove(&child(number));
                }
                SimulatedAction::Fail(number) if simulation.alive.contains(&child(number)) => {
                    simulation.end(&child(number), true)
                }
                SimulatedAction::End(number) if simulation.alive.contains(&child(number)) => {
                    simulation.end(&child(number), false)
                }
                SimulatedAction::Fail(_) | SimulatedAction::End(_) => {}
                SimulatedAction::Stick(number) => drop(simulation.stuck.insert(child(number))),
                SimulatedAction::Break(number) => {
                    simulation.failing_to_start.insert(child(number));
                }
                SimulatedAction::Mend(number) => {
                    simulation.stuck.remove(&child(number));
                    simulation.failing_to_start.remove(&child(number));
                }
                SimulatedAction::Wait(millis) => simulation.wait(Duration::from_millis(millis)),
            }

            simulation.perform();
        }

        simulation.stuck.clear();
        simulation.failing_to_start.clear();
        simulation.wait(Duration::from_secs(3600));

        let left = simulation.log.last().is_some_and(|line| line == "gave up");
        if left {
            prop_assert!(simulation.alive.is_empty());
        } else {
            for (id, restart) in &wanted {
                prop_assert!(
                    *restart != Permanent || simulation.alive.contains(id),
                    "{id} is lost: {:?}",
                    simulation.log
                );
            }

            prop_assert!(
                simulation.alive.iter().all(|id| wanted.contains_key(id)),
                "a removed child still runs"
            );

            simulation.supervisor.shut_down(simulation.now);
            simulation.perform();
            simulation.wait(Duration::from_secs(10));
            prop_assert_eq!(simulation.log.last().map(String::as_str), Some("left"));
            prop_assert!(simulation.alive.is_empty());
        }

        prop_assert_eq!(simulation.supervisor.deadline(), None);
    }
}
