//! Whole nodes that come and go, on networks that work only in part, while callers with valid keys
//! stay below their limits.
//!
//! A run installs a cluster and plays one or two episodes. `plan` draws them, `episodes` plays them
//! with the operations of `run`, `network`, `operator` and `inspection`, and `promises` judges what
//! they have written into the `ledger`.

mod balancer;
mod episodes;
mod files;
mod inspection;
mod joining;
mod ledger;
mod network;
mod operator;
mod plan;
mod promises;
mod run;

use crate::{
    invariants::Violation,
    trace::{PLAN, Trace},
};
use plan::Plan;
use run::ChurnRun;

/// Returns a summary and the broken invariants.
pub(super) fn run(seed: u64, trace: &Trace) -> (String, Vec<Violation>) {
    run_plan(seed, Plan::draw(seed), trace)
}

pub(super) fn run_years(seed: u64, trace: &Trace) -> (String, Vec<Violation>) {
    run_plan(seed, Plan::for_years(seed), trace)
}

pub(super) fn run_keys(seed: u64, trace: &Trace) -> (String, Vec<Violation>) {
    run_plan(seed, Plan::for_keys(seed), trace)
}

fn run_plan(seed: u64, plan: Plan, trace: &Trace) -> (String, Vec<Violation>) {
    trace.line(PLAN, format_args!("{plan:?}"));
    let mut run = ChurnRun::new(seed, plan, trace);
    let played = episodes::play(&mut run);
    let mut ledger = run.ledger();
    ledger
        .failures
        .extend(played.err().map(|error| error.to_string()));

    (
        format!(
            "{}; {:?}, {:?}",
            ledger.summary(),
            plan.episode,
            plan.joining
        ),
        promises::violations(&ledger),
    )
}
