//! Five complete nodes in two regions count the usage of a known load during a partition, a rolling
//! restart, the removal of a node, the start of new pods, and a kill.
//!
//! The seed decides which node each event affects, and when the month ends. Callers keep sending
//! while nodes drain. They pause only while the totals are fetched from all nodes, which must
//! agree.

mod caller;
mod ledger;
pub(super) mod operator;
mod promises;
mod run;

use super::cluster::SETTLED_WITHIN;
use crate::{history::History, invariants::Violation, rng::SeededRng, shim, trace::Trace};
use run::{NODES, UsageRun};
use std::time::Duration;

/// The node that starts late, as a pod with a new name.
const NEWCOMER: usize = NODES.len() - 1;

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "usage");
    let mut run = UsageRun::new(seed, &mut rng, trace, history);
    let played = play(&mut run, &mut rng, seed);
    let ledger = run.ledger.lock();
    let mut violations = promises::violations(&ledger);
    violations.extend(
        played
            .err()
            .map(|why| Violation::new(175, "nodes start, stop and make reports in time", why)),
    );

    (promises::summary(&ledger), violations)
}

fn play(run: &mut UsageRun, rng: &mut SeededRng, seed: u64) -> Result<(), String> {
    let mut running: Vec<usize> = (0..NEWCOMER).collect();
    run.wait_until("all nodes serve", SETTLED_WITHIN, |ledger| {
        running.iter().all(|node| ledger.is_serving[*node])
    })?;
    run.wait(rng.millis(500..=2_000))?;

    run.cut(true);
    run.wait(rng.millis(2_000..=6_000))?;
    if rng.one_in(2) {
        let node = rng.below(NEWCOMER);
        run.stop(node)?;
        run.start(node)?;
    }

    run.ask(&running)?;
    run.cut(false);

    // Links that have lost messages are replaced meanwhile.
    run.wait(Duration::from_secs(2))?;
    run.compare("the cut", &running)?;

    let first = rng.below(NEWCOMER);
    for node in (first..first + NEWCOMER).map(|node| node % NEWCOMER) {
        run.stop(node)?;
        run.start(node)?;
    }

    run.compare("the rolling restart", &running)?;

    run.wait(rng.millis(200..=1_000))?;
    run.stop(running.remove(rng.below(running.len())))?;
    run.ask(&running)?;

    // Every disk goes, so what the cluster still knows has been handed on, some of it several
    // times.
    let renamed = rng.below(running.len());
    for (place, node) in running.iter_mut().enumerate() {
        run.stop(*node)?;
        run.empty_disk(*node);
        *node = if place == renamed { NEWCOMER } else { *node };
        run.start(*node)?;
    }

    run.compare("the new pods", &running)?;

    // Nobody asks meanwhile, because a report makes all nodes store their counts.
    let victim = running[rng.below(running.len())];
    match seed % 4 {
        0 => {
            run.wait(Duration::from_secs(2))?;
            run.end_hour_in(Duration::from_secs(1));
            run.wait(rng.millis(1_500..=5_500))?;
        }
        1 => {
            run.stop(victim)?;
            run.start(victim)?;
            run.wait(rng.millis(500..=3_000))?;
        }
        _ => run.wait(rng.millis(7_000..=12_000))?,
    }

    run.ledger.lock().kill = Some((victim, shim::elapsed()));
    run.kill(victim, rng.one_in(2));
    if rng.one_in(2) {
        run.empty_disk(victim);
    }

    run.wait(rng.millis(100..=1_000))?;
    run.start(victim)?;
    run.compare("the kill", &running)
}
