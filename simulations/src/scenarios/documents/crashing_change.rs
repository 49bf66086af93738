//! Three complete nodes get a configuration change that crashes every node that loads it. A
//! supervisor restarts them.
//!
//! Once the nodes have reverted to the earlier configuration by themselves, an operator rolls the
//! change back. Then one node is killed, and must restart with the earlier configuration.

use super::{
    ENDPOINTS, FIRST_CHANGE, NODES,
    ledger::{Action, Change, Content, Mark, SECRET},
    promises::disagreement,
    run::DocumentRun,
};
use crate::{
    history::History,
    invariants::Violation,
    rng::SeededRng,
    scenarios::cluster::{
        LONG_TICK, SETTLED_WITHIN,
        plan::{ClusterPlan, NodePlace},
    },
    shim,
    trace::Trace,
};
use cluster::documents::GOOD_AFTER;
use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const COUNT: usize = 3;
const DOCUMENT: &str = "orders";

/// How long a process survives the change in [`Case::Late`].
const LATE: Duration = Duration::from_secs(5 * 60);

/// Time for three crashes at load with their restarts, or for a change with its answer.
const PATIENCE: Duration = Duration::from_secs(40);

/// Seeds take these cases in turn.
const CASES: [Case; 4] = [Case::Tried, Case::AtStart, Case::TriedElsewhere, Case::Late];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    /// The change crashes a node when it is loaded, and is applied with a trial. The node that
    /// receives it is the first to load it.
    Tried,
    /// Like `Tried`, but the node that receives the change is skipped, so another node loads it
    /// first.
    TriedElsewhere,
    /// The change is stored. Then a file that it names starts to crash every node that reads it,
    /// and all nodes are restarted.
    AtStart,
    /// The change passes its trial, and crashes after [`LATE`].
    Late,
}

/// Starts nodes again after they have crashed.
struct Supervisor<'a> {
    run: DocumentRun,
    plan: &'a ClusterPlan,
    rng: SeededRng,
    trace: &'a Trace,
    /// The change that crashes after [`LATE`], and since when each process serves it.
    late: Option<Mark>,
    serves_since: [Option<Duration>; COUNT],
    starts_at: [Option<Duration>; COUNT],
    crashes: [u32; COUNT],
}

/// Returns a summary and the broken invariant.
pub(crate) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let case = CASES[(seed.wrapping_sub(1) % CASES.len() as u64) as usize];
    let plan = Arc::new(ClusterPlan {
        nodes: NODES[..COUNT].to_vec(),
        places: vec![
            NodePlace {
                region: 0,
                zone: 1,
                starts: Duration::ZERO
            };
            COUNT
        ],
        endpoints: ENDPOINTS[..1].to_vec(),
        seeds: vec![0],
        ..ClusterPlan::default()
    });

    let mut supervisor = Supervisor {
        run: DocumentRun::new(seed, &plan, LONG_TICK, trace, history),
        plan: &plan,
        rng: SeededRng::named(seed, "crashing change"),
        trace,
        late: None,
        serves_since: [None; COUNT],
        starts_at: [None; COUNT],
        crashes: [0; COUNT],
    };
    let ended = supervisor.play(case);
    (
        format!("{case:?}, ends of each node: {:?}", supervisor.crashes),
        ended.err().into_iter().collect(),
    )
}

impl Supervisor<'_> {
    fn play(&mut self, case: Case) -> Result<(), Violation> {
        self.wait(2 * FIRST_CHANGE)?;
        let first = self.change(Action::Put(Content::Answer));
        let earlier = self.send(first)?;

        // Nodes go back to their last good configuration, and without one to that before the last
        // change.
        let is_good = case == Case::AtStart && self.rng.one_in(3);
        self.wait(if is_good {
            GOOD_AFTER + SETTLED_WITHIN
        } else {
            SETTLED_WITHIN
        })?;

        let mut change = Change {
            with_trial: true,
            ..self.change(Action::Put(Content::Secret))
        };
        change.skip = match case {
            Case::Tried | Case::AtStart | Case::Late => Vec::new(),
            Case::TriedElsewhere => vec![self.plan.nodes[change.node]],
        };

        if matches!(case, Case::Tried | Case::TriedElsewhere) {
            self.spoil_file();
        }

        let crashing = self.send(change)?;
        self.late = (case == Case::Late).then_some(crashing);

        match case {
            Case::Tried | Case::TriedElsewhere => self.after_trial(earlier, crashing),
            Case::AtStart => {
                self.wait(SETTLED_WITHIN)?;
                self.spoil_file();
                (0..COUNT).for_each(|node| self.kill(node));
                self.recover(earlier, PATIENCE)
            }
            Case::Late => self.recover(earlier, 3 * LATE + PATIENCE),
        }
    }

    fn spoil_file(&self) {
        self.run
            .cluster
            .machines
            .iter()
            .for_each(|machine| machine.world.crash_on_read(Path::new(SECRET)));
    }

    fn after_trial(&mut self, earlier: Mark, crashing: Mark) -> Result<(), Violation> {
        self.wait(PATIENCE)?;
        self.run.close()?;

        let is_stored = self.run.ledger.lock().history_of(crashing).next().is_some();
        let is_contained =
            !is_stored && self.crashes.iter().sum::<u32>() == 1 && self.all_serve(earlier);
        self.check(
            128,
            "with a trial, a crash at load ends one node once, and the change is not stored",
            is_contained,
        )
    }

    fn recover(&mut self, earlier: Mark, within: Duration) -> Result<(), Violation> {
        let has_gone_back = self.wait_until(within, |it| {
            !it.crashes.contains(&0) && it.all_serve(earlier)
        })?;
        self.check(
            129,
            "nodes that keep crashing come up with the earlier configuration",
            has_gone_back,
        )?;

        // A slow operator comes after the nodes have tried the change again.
        let delay = if self.rng.one_in(3) {
            self.rng.millis(120_000..=270_000)
        } else {
            self.rng.millis(0..=10_000)
        };

        self.wait(delay)?;
        let mut rollback = self.roll_back()?;
        if self.run.ledger.lock().changes[rollback].answer.is_none() {
            // Its node has crashed meanwhile.
            rollback = self.roll_back()?;
        }

        self.wait(2 * SETTLED_WITHIN)?;
        let is_accepted = self.run.ledger.lock().changes[rollback]
            .answer
            .as_ref()
            .is_some_and(|answer| answer.status < 300);
        self.check(
            130,
            "a rollback after crashes is accepted, and served by all",
            is_accepted && self.all_serve(earlier),
        )?;

        let node = self.rng.below(COUNT);
        self.kill(node);
        let crashes = self.crashes;
        self.wait(2 * SETTLED_WITHIN)?;
        self.run.close()?;
        const STAYS_GONE: &str =
            "a change that was rolled back does not return with a restart, and no node holds";

        self.check(
            131,
            STAYS_GONE,
            self.crashes == crashes && self.all_serve(earlier),
        )?;

        disagreement(&self.run.ledger.lock(), self.plan).map_or(Ok(()), |evidence| {
            Err(Violation::new(131, STAYS_GONE, evidence))
        })
    }

    fn roll_back(&mut self) -> Result<Mark, Violation> {
        let change = self.change(Action::Restore(0));
        self.send(change)
    }

    fn check(&self, number: u32, sentence: &'static str, holds: bool) -> Result<(), Violation> {
        let serving: Vec<Option<Mark>> = (0..COUNT).map(|node| self.serving(node)).collect();
        let evidence = format!(
            "at {:?} the nodes have ended {:?} times, and serve {serving:?}",
            shim::elapsed(),
            self.crashes
        );

        if holds {
            Ok(())
        } else {
            Err(Violation::new(number, sentence, evidence))
        }
    }

    /// A change that is due now at any node.
    fn change(&mut self, action: Action) -> Change {
        Change::new(shim::elapsed(), self.rng.below(COUNT), DOCUMENT, action)
    }

    /// Submits a configuration change, and waits until the node responds or crashes.
    fn send(&mut self, change: Change) -> Result<Mark, Violation> {
        let node = change.node;
        let crashes = self.crashes;
        let mark = self.run.ledger.lock().add(change);
        self.wait_until(PATIENCE, |it| {
            it.crashes[node] > crashes[node] || it.run.ledger.lock().changes[mark].answer.is_some()
        })?;
        Ok(mark)
    }

    /// Returns the index of the change that a node serves. `None` if the node is down or has no
    /// documents.
    fn serving(&self, node: usize) -> Option<Mark> {
        let is_up = self.run.cluster.machines[node].up.load(Relaxed);
        self.run
            .ledger
            .lock()
            .latest(node)
            .filter(|_| is_up)?
            .mark(DOCUMENT)
    }

    fn all_serve(&self, mark: Mark) -> bool {
        (0..COUNT).all(|node| self.serving(node) == Some(mark))
    }

    fn wait(&mut self, time: Duration) -> Result<(), Violation> {
        self.wait_until(time, |_| false).map(drop)
    }

    /// Returns whether `is_done` has come true in time.
    fn wait_until(
        &mut self,
        within: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let until = shim::elapsed() + within;
        while shim::elapsed() < until && !is_done(self) {
            self.run.step()?;
            (0..COUNT).for_each(|node| self.supervise(node));
        }
        Ok(is_done(self))
    }

    fn supervise(&mut self, node: usize) {
        let now = shim::elapsed();
        let serves_late = self.late.is_some() && self.serving(node) == self.late;
        self.serves_since[node] = serves_late.then(|| self.serves_since[node].unwrap_or(now));
        if self.run.cluster.machines[node].world.has_crashed()
            || self.serves_since[node].is_some_and(|since| now >= since + LATE)
        {
            self.kill(node);
        }

        if self.starts_at[node].take_if(|at| *at <= now).is_some() {
            self.trace.line(
                "network",
                format_args!("{} is started again", self.plan.nodes[node]),
            );
            self.run.sim.bounce(self.plan.nodes[node]);
        }
    }

    fn kill(&mut self, node: usize) {
        self.trace
            .line("network", format_args!("{} crashes", self.plan.nodes[node]));
        self.run.cluster.kill(&mut self.run.sim, node, false);
        self.crashes[node] += 1;
        self.starts_at[node] = Some(shim::elapsed() + self.rng.millis(500..=4_000));
    }
}
