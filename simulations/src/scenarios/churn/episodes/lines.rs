//! The episodes in which all nodes live, and the lines between them are broken, slow or usable in
//! one direction only.

use super::{
    super::{files::NODES, ledger::Expected, network::REJOINED_WITHIN, plan::Place, run::ChurnRun},
    WATCHED_FOR,
};
use crate::{scenarios::cluster::SETTLED_WITHIN, shim};
use std::time::Duration;
use turmoil::Result;

/// The time after which a broken link has to be a problem.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);

/// The time in which a side that is cut off replaces a node.
const REPLACED_WITHIN: Duration = Duration::from_secs(20);

/// How many seconds the large document takes on its line.
const TRANSFER_SECONDS: usize = 7;

/// Cuts the link between two of the first three nodes, which are either neighbours or the only
/// nodes of their regions.
pub(super) fn break_link(run: &mut ChurnRun) -> Result {
    let (began, ends) = (shim::elapsed(), [0, 1 + run.rng.below(2)]);
    run.cut(&ends[..1], &ends[1..]);
    run.allow(&run.running, 429, began..began + SETTLED_WITHIN);
    for node in ends {
        run.create_key(node)?;
    }

    run.wait_until(began + REPORTED_WITHIN)?;
    let asked = run.any_node();
    run.inspect_problems(
        asked,
        Expected::Between(NODES[ends[0]], vec![NODES[ends[1]]]),
    )?;

    let author = *run.rng.pick(&ends);
    run.add_document(author, 0);
    run.inspect_records()?;
    run.heal();

    Ok(())
}

/// Lets one node or region connect to the others, but not they to it. An outage ends the old links,
/// and both sides create a key in it.
pub(super) fn connect_in_one_direction(run: &mut ChurnRun) -> Result {
    let inside = run.any_node();
    let side = if run.plan.regions.len() > 1 {
        run.running_in(|place| place.region == run.hosts[inside].place.region)
    } else {
        vec![inside]
    };

    let outside = run.running_except(&side)[0];
    let ends = shim::elapsed() + run.rng.millis(12_000..=18_000);
    run.block_connections_to(&side);
    run.isolate(&side, ends);

    let pause = run.rng.millis(0..=10_000);
    run.wait(pause)?;
    run.create_key(inside)?;
    run.create_key(outside)?;
    run.wait_until(ends)?;
    run.heal();
    run.inspect_records()?;
    run.wait_until(ends + REJOINED_WITHIN + WATCHED_FOR)?;

    if run.plan.has_documents() {
        run.add_document(inside, 0);
        run.add_document(outside, 0);
        run.inspect_records()?;
    }

    run.block_connections_to(&[]);
    Ok(())
}

pub(super) fn send_large_document(run: &mut ChurnRun) -> Result {
    let (bandwidth, author) = (run.rng.between(30_000..=125_000) as u32, run.any_node());
    run.slow_down(bandwidth);
    run.add_document(author, TRANSFER_SECONDS * bandwidth as usize);
    run.inspect_records()
}

/// Imports keys while the regions are apart, so that they cross a slow line together. Then a new
/// node needs them all.
pub(super) fn send_many_keys(run: &mut ChurnRun) -> Result {
    let (bandwidth, author) = (run.rng.between(16_000..=32_000) as u32, run.any_node());
    let ends = shim::elapsed() + SETTLED_WITHIN;
    run.slow_down(bandwidth);
    run.isolate(&[author], ends);
    run.import_keys(author)?;
    run.import_keys(author)?;
    run.wait_until(ends)?;
    run.heal();
    run.inspect_records()?;
    run.until_members_agree()?;

    let added = run.start(Place { region: 1, zone: 1 })?;
    run.until_ready(&[added])?;
    run.wait(WATCHED_FOR)
}

/// Cuts off the first region, or the first zone of the only region, and revokes a key on the other
/// side.
pub(super) fn cut_off_minority(run: &mut ChurnRun) -> Result {
    let mut side = run.running_in(|place| {
        if run.plan.regions.len() > 1 {
            place.region == 0
        } else {
            place.zone == 0
        }
    });
    let outside = run.running_except(&side)[0];
    let key = run.create_key(outside)?;
    run.inspect_records()?;

    let refused_from = shim::elapsed() + SETTLED_WITHIN + run.plan.stale_ok.unwrap_or_default();
    let mut ends = refused_from + WATCHED_FOR;
    if run.plan.replaces_while_cut_off {
        ends += REPLACED_WITHIN;
    }

    run.isolate(&side, ends);
    run.revoke_key(outside, &key)?;
    run.inspect_revoked(&key, refused_from)?;

    if run.plan.replaces_while_cut_off {
        let rest = run.running_except(&side);
        let new = run.start(run.hosts[side[0]].place)?;
        run.cut(&[new], &rest);
        for status in [429, 503] {
            run.allow(&[new], status, refused_from..ends + REJOINED_WITHIN);
        }

        run.until_ready(&[new])?;
        run.inspect_revoked(&key, refused_from)?;
        run.stop(std::mem::replace(&mut side[0], new))?;
        run.inspect_revoked(&key, shim::elapsed() + WATCHED_FOR)?;
    }

    run.wait_until(ends)?;
    run.inspect_problems(side[0], Expected::Kind("keys_stale"))?;
    run.heal();

    // A node that accepts keys again before it has the revocation would let the key work once more.
    while shim::elapsed() < ends + REJOINED_WITHIN {
        run.inspect_revoked(&key, refused_from)?;
        run.wait(Duration::from_millis(500))?;
    }

    Ok(())
}
