//! All scenarios, and what their runs have in common: one seed, one thread, one trace.

mod acme;
mod cache;
mod churn;
mod client;
mod cluster;
mod concurrent;
mod cuts;
mod documents;
mod drain_node;
mod limits;
#[cfg(test)]
mod links;
mod membership;
mod mixed;
mod overload;
mod queue;
mod quotas;
mod smoke;
mod spike;
#[cfg(test)]
mod timing;
mod trial;
mod tunnels;
mod upstreams;
mod usage;

use crate::{
    faults::LinkFaults,
    history::{History, RequestOutcome},
    invariants::{EXCUSED_ERRORS, FinishedRun, GatewayPromises, Violation},
    shim,
    trace::Trace,
};
pub(crate) use membership::{ClusterSize, DEFAULT_SIZE};
pub(crate) use mixed::Coverage;
use std::{collections::BTreeMap, fmt, panic, time::Duration};
pub(crate) use trial::{SCENES, Scene, TrialOptions, TrialReport};

#[derive(Clone, Copy)]
pub(crate) enum Scenario {
    /// One node, one service and a few callers.
    Smoke,
    /// One node with endpoints that crash, are slow, flap and are cut off, while actors are killed
    /// and stalled.
    Upstreams,
    /// A cluster in two or three regions with network partitions, crashes and restarts.
    Cuts,
    /// Five nodes with half-used quotas, of which one, two and all are restarted.
    Quotas,
    /// Five nodes with a limit on requests at once, of which one is killed.
    Concurrent,
    /// Three nodes with limits on the connections of tunnels, through a partition.
    Tunnels,
    /// Operators who change the cluster's documents during cuts and kills.
    Documents,
    /// Three nodes with a change that crashes them.
    CrashingChange,
    /// Callers of routes with a cache, and purges during fetches, cuts and kills.
    Cache,
    /// Ten nodes of a region with many misses at once.
    Stampede,
    /// Three nodes with a queue, during power cuts, full disks and an outage of the service.
    Queue,
    /// Three nodes that renew a certificate by ACME, through a cut and restarts.
    Acme,
    /// Five nodes that count a known load, through a cut, restarts, new pods and a kill.
    Usage,
    /// Nodes that come and go, on networks that work only in part.
    Churn,
    /// Three years with rotations, lock-outs and returning nodes.
    Years,
    /// Imported keys through withdrawals, rotations, partitions and restores.
    Keys,
    /// One to three nodes with random features, callers and operators.
    Mixed,
    /// 24 members in three regions with gossip only.
    Membership,
    /// One or ten nodes in front of a service that is asked for three times its capacity, with and
    /// without faults.
    Overload,
    /// One limit in clusters of all sizes, with and without faults.
    Limits,
    /// Limits for simulated weeks.
    Weeks,
    /// Callers within their limit, during kills, stalls and rollouts.
    WithinLimit,
    /// An operator's configuration with a scene of faults.
    Trial(&'static Scene),
}

impl Scenario {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let own = [
            Self::Smoke,
            Self::Upstreams,
            Self::Cuts,
            Self::Quotas,
            Self::Concurrent,
            Self::Tunnels,
            Self::Documents,
            Self::CrashingChange,
            Self::Cache,
            Self::Stampede,
            Self::Queue,
            Self::Acme,
            Self::Usage,
            Self::Churn,
            Self::Years,
            Self::Keys,
            Self::Mixed,
            Self::Membership,
            Self::Overload,
            Self::Limits,
            Self::Weeks,
            Self::WithinLimit,
        ];

        own.into_iter().chain(SCENES.iter().map(Self::Trial))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Smoke => "smoke",
            Self::Upstreams => "upstreams",
            Self::Cuts => "cuts",
            Self::Quotas => "quotas",
            Self::Concurrent => "concurrent",
            Self::Tunnels => "tunnels",
            Self::Documents => "documents",
            Self::CrashingChange => "crashing-change",
            Self::Cache => "cache",
            Self::Stampede => "stampede",
            Self::Queue => "queue",
            Self::Acme => "acme",
            Self::Usage => "usage",
            Self::Churn => "churn",
            Self::Years => "years",
            Self::Keys => "keys",
            Self::Mixed => "mixed",
            Self::Membership => "membership",
            Self::Overload => "overload",
            Self::Limits => "limits",
            Self::Weeks => "weeks",
            Self::WithinLimit => "within-limit",
            Self::Trial(scene) => scene.name,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The result of a run.
pub(crate) struct RunResult {
    pub(crate) trace: String,
    pub(crate) hash: u64,
    pub(crate) summary: String,
    pub(crate) violations: Vec<Violation>,
    /// Simulated time.
    pub(crate) lasted: Duration,
}

impl Scenario {
    /// Whether the scenario has its own invariant about the causes of errors, which replaces
    /// [`EXCUSED_ERRORS`].
    fn explains_errors(self) -> bool {
        matches!(self, Self::Upstreams | Self::Cuts | Self::Trial(_))
    }

    /// Runs the scenario on this thread, which must have the seed's clock and entropy already.
    /// `without` has the indexes of faults to leave out.
    pub(crate) fn run(self, seed: u64, without: &[usize]) -> RunResult {
        let (run_result, ()) = run_with_history(self, |trace, history| {
            let (faults, promises, violations) = match self {
                Self::Smoke => smoke::run(seed, without, trace, history),
                Self::Upstreams => upstreams::run(seed, without, trace, history),
                Self::Cuts => cuts::run(seed, without, trace, history),
                Self::Quotas
                | Self::Concurrent
                | Self::Tunnels
                | Self::Documents
                | Self::CrashingChange
                | Self::Cache
                | Self::Stampede
                | Self::Queue
                | Self::Acme
                | Self::Usage
                | Self::Churn
                | Self::Years
                | Self::Keys
                | Self::Mixed
                | Self::Membership
                | Self::Overload
                | Self::Limits
                | Self::Weeks
                | Self::WithinLimit
                | Self::Trial(_) => {
                    unreachable!("it is played by itself")
                }
            };

            (faults, promises, violations, ())
        });

        run_result
    }
}

/// Runs an operator's configuration like [`Scenario::run`], and returns a report for people, too.
pub(crate) fn run_trial(seed: u64, options: TrialOptions) -> (RunResult, TrialReport) {
    let scene = options.scene;
    let (run_result, run) = run_with_history(Scenario::Trial(scene), |trace, history| {
        trial::run(seed, options, trace, history)
    });
    let report = trial::describe(scene, seed, &run, &run_result.violations);
    (run_result, report)
}

/// Runs a spike against a service with `overload`; `nodes` replaces the number of nodes that the
/// seed has.
pub(crate) fn overload(seed: u64, nodes: Option<usize>) -> RunResult {
    let (run_result, summary) = run_with_history(Scenario::Overload, |trace, history| {
        overload::run(seed, nodes, trace, history)
    });
    RunResult {
        summary,
        ..run_result
    }
}

/// Runs a scenario with a new history, and checks the invariants of every run.
fn run_with_history<T>(
    scenario: Scenario,
    run: impl FnOnce(&Trace, &History) -> (LinkFaults, GatewayPromises, Vec<Violation>, T),
) -> (RunResult, T) {
    let trace = Trace::default();
    let history = History::new(trace.clone());
    let panic_history = history.clone();
    panic::set_hook(Box::new(move |panic| panic_history.panicked(panic)));
    let (faults, promises, mut violations, report) = run(&trace, &history);

    // Restores the default hook: later panics are bugs of the simulator.
    drop(panic::take_hook());

    let common_violations = FinishedRun {
        record: &history.record(),
        faults: &faults,
        promises: &promises,
    }
    .violations();
    violations.extend(
        common_violations
            .into_iter()
            .filter(|violation| violation.number != EXCUSED_ERRORS || !scenario.explains_errors()),
    );
    violations.sort_by_key(|violation| violation.number);

    (run_result(&trace, &history, violations), report)
}

/// Runs gossip in a cluster of this size. There are no requests, so only the invariants of this
/// scenario apply.
pub(crate) fn membership(seed: u64, size: ClusterSize) -> RunResult {
    let trace = if size.is_large() {
        Trace::with_stderr()
    } else {
        Trace::default()
    };

    let history = History::new(trace.clone());
    let panic_history = history.clone();
    panic::set_hook(Box::new(move |panic| panic_history.panicked(panic)));

    let (summary, violations) = membership::run(seed, size, &trace, &history);
    drop(panic::take_hook());
    let hash = trace.hash();
    RunResult {
        trace: trace.take(),
        hash,
        summary,
        violations,
        lasted: shim::elapsed(),
    }
}

/// Runs restarts under half-used quotas. Its requests are not recorded, so only the invariants of
/// this scenario apply.
pub(crate) fn quotas(seed: u64, without: &[usize]) -> RunResult {
    run_alone(|trace, history| quotas::run(seed, without, trace, history))
}

/// Runs callers beyond and below a limit on requests at once. Only the invariants of this scenario
/// apply.
pub(crate) fn concurrent(seed: u64) -> RunResult {
    run_alone(|trace, history| concurrent::run(seed, trace, history))
}

/// Runs callers beyond the limits of two tunnels, through a partition. Only the invariants of this
/// scenario apply.
pub(crate) fn tunnels(seed: u64) -> RunResult {
    run_without_panics(|trace, history| tunnels::run(seed, trace, history))
}

/// Runs changes of documents during cuts and kills. Only the invariants of this scenario apply.
pub(crate) fn documents(seed: u64, without: &[usize]) -> RunResult {
    run_without_panics(|trace, history| documents::run(seed, without, trace, history))
}

/// Runs a change that crashes nodes. Only the invariants of this scenario apply.
pub(crate) fn crashing_change(seed: u64) -> RunResult {
    run_without_panics(|trace, history| documents::crashing_change::run(seed, trace, history))
}

/// Runs callers of a cache and purges during cuts and kills. Only the invariants of this scenario
/// apply.
pub(crate) fn cache(seed: u64, without: &[usize]) -> RunResult {
    run_without_panics(|trace, history| cache::run(seed, without, trace, history))
}

/// Runs many misses at once. Only the invariants of this scenario apply.
pub(crate) fn stampede(seed: u64) -> RunResult {
    run_without_panics(|trace, history| cache::stampede::run(seed, trace, history))
}

/// Runs a queue through faults. Only the invariants of this scenario apply.
pub(crate) fn queue(seed: u64) -> RunResult {
    run_without_panics(|trace, history| queue::run(seed, trace, history))
}

/// Runs renewals of a certificate through faults. Only the invariants of this scenario apply.
pub(crate) fn acme(seed: u64) -> RunResult {
    run_without_panics(|trace, history| acme::run(seed, trace, history))
}

/// Runs a known load whose usage is reported. Only the invariants of this scenario apply.
pub(crate) fn usage(seed: u64) -> RunResult {
    run_without_panics(|trace, history| usage::run(seed, trace, history))
}

/// Runs rollouts, deaths and partial faults of the network. Only the invariants of this scenario
/// apply.
pub(crate) fn churn(seed: u64) -> RunResult {
    run_without_panics(|trace, _| churn::run(seed, trace))
}

/// Runs three years of a cluster, with the invariants of `churn`.
pub(crate) fn years(seed: u64) -> RunResult {
    run_without_panics(|trace, _| churn::run_years(seed, trace))
}

/// Runs imports, withdrawals and rotations, with the invariants of `churn`.
pub(crate) fn keys(seed: u64) -> RunResult {
    run_without_panics(|trace, _| churn::run_keys(seed, trace))
}

/// Runs random features together. Only the invariants of this scenario apply.
pub(crate) fn mixed(seed: u64, without: &[usize]) -> RunResult {
    run_without_panics(|trace, history| mixed::run(seed, without, trace, history))
}

/// Like [`run_alone`], and a panic of a node breaks an invariant.
fn run_without_panics(run: impl FnOnce(&Trace, &History) -> (String, Vec<Violation>)) -> RunResult {
    run_alone(|trace, history| {
        let panic_history = history.clone();
        panic::set_hook(Box::new(move |panic| panic_history.panicked(panic)));

        let (summary, mut violations) = run(trace, history);
        drop(panic::take_hook());
        violations.extend(
            history
                .record()
                .panics
                .first()
                .map(|panic| Violation::new(132, "no node panics", panic.clone())),
        );
        (summary, violations)
    })
}

/// Runs a scenario that returns its own summary and its broken invariants.
fn run_alone(run: impl FnOnce(&Trace, &History) -> (String, Vec<Violation>)) -> RunResult {
    let trace = Trace::default();
    let (summary, violations) = run(&trace, &History::new(trace.clone()));
    let hash = trace.hash();
    RunResult {
        trace: trace.take(),
        hash,
        summary,
        violations,
        lasted: shim::elapsed(),
    }
}

/// Runs limiters without nodes: all measurements, or an overload of a cluster of this size.
pub(crate) fn limits(seed: u64, size: Option<ClusterSize>) -> RunResult {
    run_table(|trace| limits::run(seed, size, trace))
}

/// Runs limiters for simulated weeks.
pub(crate) fn weeks(seed: u64) -> RunResult {
    run_table(|trace| limits::run_weeks(seed, trace))
}

/// Runs callers beside one ideal bucket, which bounds from both sides what they get.
pub(crate) fn within_limit(seed: u64) -> RunResult {
    run_table(|trace| {
        let mut violations = limits::within_limit::run(seed, trace);
        violations.extend(limits::over_limit::run(seed, trace));
        violations
    })
}

fn run_table(run: impl FnOnce(&Trace) -> Vec<Violation>) -> RunResult {
    let trace = Trace::default();
    let violations = run(&trace);
    let hash = trace.hash();
    RunResult {
        trace: trace.take(),
        hash,
        summary: format!("{} promises broken", violations.len()),
        violations,
        lasted: shim::elapsed(),
    }
}

fn run_result(trace: &Trace, history: &History, violations: Vec<Violation>) -> RunResult {
    let record = history.record();
    let mut outcomes: BTreeMap<String, usize> = BTreeMap::new();
    for (_, answer) in record
        .exchanges
        .values()
        .flat_map(|exchange| &exchange.answers)
    {
        let outcome = match answer {
            RequestOutcome::Whole { status, .. } => status.as_u16().to_string(),
            RequestOutcome::Broken(_) => "broken".to_owned(),
            RequestOutcome::None(_) => "none".to_owned(),
        };
        *outcomes.entry(outcome).or_default() += 1;
    }

    let outcomes: Vec<String> = outcomes
        .into_iter()
        .map(|(outcome, count)| format!("{outcome}: {count}"))
        .collect();

    let hash = trace.hash();
    RunResult {
        trace: trace.take(),
        hash,
        summary: outcomes.join(", "),
        violations,
        lasted: shim::elapsed(),
    }
}
