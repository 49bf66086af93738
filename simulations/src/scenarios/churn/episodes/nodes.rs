//! The episodes in which nodes are replaced or die.

use super::{
    super::{
        ledger::Expected,
        operator::ApiKey,
        plan::{Episode, Joining, Place},
        run::ChurnRun,
    },
    WATCHED_FOR,
};
use crate::{scenarios::cluster::SETTLED_WITHIN, shim};
use std::{ops::RangeInclusive, time::Duration};
use turmoil::Result;

const DEATHS_MIN: usize = 8;

const DNS_FAULT_LASTS: Duration = Duration::from_secs(20);

/// Replaces all nodes as a Deployment does: it starts one or two, and ends an old one as soon as a
/// new one is ready.
///
/// `blocked_millis` says for how long new nodes cannot reach old ones. Without it, the plan may hide
/// the old ones from DNS instead.
pub(super) fn roll_out(
    run: &mut ChurnRun,
    key: &ApiKey,
    blocked_millis: Option<RangeInclusive<u64>>,
) -> Result {
    let is_cut = blocked_millis.is_some();
    let mut blocked_until = blocked_millis.map(|millis| shim::elapsed() + run.rng.millis(millis));
    if !is_cut && let Some(fault) = run.plan.dns_fault {
        run.break_dns(fault);
        blocked_until = Some(shim::elapsed() + DNS_FAULT_LASTS);
    }

    let (old, surge) = (run.running.clone(), 1 + run.rng.below(2));

    // Every other node is killed, or none is.
    let first_killed = run.rng.below(3);
    let killed: Vec<usize> = old
        .iter()
        .enumerate()
        .filter(|(index, _)| index % 2 == first_killed)
        .map(|(_, node)| *node)
        .collect();

    for batch in old.chunks(surge) {
        let added = batch
            .iter()
            .map(|node| run.start(run.hosts[*node].place))
            .collect::<Result<Vec<_>>>()?;
        if is_cut && blocked_until.is_some() {
            run.cut(&added, &old);
        }

        for (replaced, new) in batch.iter().zip(added) {
            if let Some(deadline) = blocked_until
                && !run.is_ready_by(new, deadline)?
            {
                inspect_waiting(run, new, key)?;
                run.heal();
                blocked_until = None;
            }

            run.until_ready(&[new])?;
            if killed.contains(replaced) {
                run.kill(&[*replaced])
            } else {
                run.stop(*replaced)?
            }
        }
    }

    if killed.is_empty() {
        run.wait(WATCHED_FOR)
    } else {
        watch_survivors(run)
    }
}

/// Asks a node that has not reached the cluster yet. It must not call a valid key unknown, and has
/// to say what it waits for.
fn inspect_waiting(run: &mut ChurnRun, node: usize, key: &ApiKey) -> Result {
    let answer = run.try_key(node, key)?;
    if answer.status != 503 {
        run.ledger().answers.push(answer);
    }

    // Other nodes wait for their certificate or their configuration first.
    if run.plan.episode == Episode::LongBlockedRollout
        && run.network.dns_fault.is_none()
        && run.plan.joining != Joining::Token
        && !run.plan.has_documents()
    {
        run.inspect_problems(node, Expected::Kind("waiting_for_records"))?;
    }

    Ok(())
}

/// Adds nodes to a region of three and kills as many, again and again. Those that stay are always
/// the majority.
pub(super) fn come_and_die(run: &mut ChurnRun) -> Result {
    let (mut dead, kills_oldest) = (0, run.rng.one_in(3));
    while dead < DEATHS_MIN {
        let count = if run.rng.one_in(5) { 1 } else { 2 };
        let added = (0..count)
            .map(|zone| run.start(Place { region: 0, zone }))
            .collect::<Result<Vec<_>>>()?;
        run.until_ready(&added)?;
        run.until_members_agree()?;

        let candidates = if kills_oldest {
            run.running_in(|place| place.region == 0)
        } else {
            added
        };

        run.kill(&candidates[..count]);
        dead += count;
        if dead < DEATHS_MIN {
            run.until_members_agree()?;
        }
    }

    watch_survivors(run)
}

/// Returns those of the first nodes that the episode kills together.
pub(super) fn victims(run: &mut ChurnRun) -> Vec<usize> {
    match run.plan.episode {
        Episode::TwoDie => {
            let first = run.any_node();
            let others = run.running_except(&[first]);
            vec![first, *run.rng.pick(&others)]
        }
        Episode::ZoneDies => run.running_in(|place| place.zone == 0),
        Episode::NeighbourDies => vec![run.rng.below(2)],
        _ => Vec::new(),
    }
}

pub(super) fn die(run: &mut ChurnRun, victims: &[usize]) -> Result {
    run.kill(victims);
    watch_survivors(run)
}

/// Lets callers go on until a death has been noticed and `stale_ok` has passed.
fn watch_survivors(run: &mut ChurnRun) -> Result {
    run.wait(SETTLED_WITHIN + run.plan.stale_ok.unwrap_or_default().max(WATCHED_FOR))
}
