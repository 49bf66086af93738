//! The order of a run: the installation, the callers, the episodes, and the final inspection.

mod keys;
mod lines;
mod nodes;
mod years;

use super::{balancer::Affinity, files::routes, operator::ApiKey, plan::Episode, run::ChurnRun};
use std::{rc::Rc, time::Duration};
use turmoil::Result;

/// How long callers go on once refusals are no longer allowed. A caller that gets too small a share
/// uses up its burst in this time.
const WATCHED_FOR: Duration = Duration::from_secs(6);

pub(super) fn play(run: &mut ChurnRun) -> Result {
    install(run)?;
    match run.plan.episode {
        Episode::Years => return years::play(run),
        Episode::Keys => return keys::play(run),
        _ => {}
    }

    let key = start_callers(run)?;
    let victims = nodes::victims(run);
    if run.plan.tenants > 0 {
        // A count is most at risk if the node that has counted it dies.
        let counting = if victims.is_empty() {
            run.running.clone()
        } else {
            victims.clone()
        };
        run.use_quotas(&counting)?;
    }

    match run.plan.episode {
        Episode::Rollout => nodes::roll_out(run, &key, None)?,
        Episode::BrieflyBlockedRollout => nodes::roll_out(run, &key, Some(8_000..=20_000))?,
        Episode::LongBlockedRollout => nodes::roll_out(run, &key, Some(35_000..=50_000))?,
        Episode::Deaths => nodes::come_and_die(run)?,
        Episode::TwoDie | Episode::ZoneDies | Episode::NeighbourDies => nodes::die(run, &victims)?,
        Episode::BrokenLink => lines::break_link(run)?,
        Episode::OneDirection => lines::connect_in_one_direction(run)?,
        Episode::LargeDocument => lines::send_large_document(run)?,
        Episode::ManyKeys => lines::send_many_keys(run)?,
        Episode::MinorityCutOff => lines::cut_off_minority(run)?,
        Episode::Years | Episode::Keys => unreachable!("they have their own callers"),
    }

    if run.plan.ends_with_rollout {
        run.inspect_healing()?;
        nodes::roll_out(run, &key, None)?;
    }

    run.until_ready(&run.running.clone())?;
    run.inspect_records()?;
    if run.plan.tenants > 0 {
        run.inspect_quotas()?;
    }

    run.inspect_healing()
}

/// Starts the first nodes, all at once or shortly after each other.
fn install(run: &mut ChurnRun) -> Result {
    let is_staggered = run.rng.one_in(2);
    for place in run.plan.places() {
        run.start(place)?;
        if is_staggered {
            let pause = run.rng.millis(0..=500);
            run.wait(pause)?;
        }
    }

    if run.plan.has_documents() {
        // Such nodes are not ready before the first document.
        run.wait(Duration::from_secs(1))?;
        run.until_members_agree()?;
        run.apply(0, "main", &routes(&run.plan))?;
    }

    run.until_ready(&run.running.clone())?;
    run.until_members_agree()?;
    let node = run.any_node();
    run.add_document(node, 0);

    Ok(())
}

/// Creates a key for each caller, and starts the callers once all nodes accept the keys. Returns
/// one of them.
fn start_callers(run: &mut ChurnRun) -> Result<ApiKey> {
    let mut affinities = vec![Affinity::InTurn, Affinity::Newest];

    // A broken link affects only callers at one of its ends whose limit the other end owns.
    affinities.resize(
        if run.plan.episode == Episode::BrokenLink {
            8
        } else {
            3
        },
        Affinity::Oldest,
    );

    let node = run.any_node();
    let mut keys = affinities
        .iter()
        .map(|_| run.create_key(node))
        .collect::<Result<Vec<_>>>()?;

    run.inspect_records()?;
    for (caller, (key, affinity)) in keys.iter().zip(affinities).enumerate() {
        run.spawn(Rc::clone(&run.balancer).call(caller, key.secret.clone(), affinity));
    }

    let pause = run.rng.millis(1_000..=3_000);
    run.wait(pause)?;

    Ok(keys.swap_remove(0))
}
