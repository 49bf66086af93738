//! The invariants of a cluster with partitions, in addition to those of every run.

use super::{
    super::cluster::{
        operator::{ClusterFindings, MemberPoll},
        plan::ClusterPlan,
    },
    KNOWN_WITHIN, NODES, SETTLED_WITHIN,
};
use crate::{
    history::{Exchange, RequestOutcome, RunRecord},
    invariants::Violation,
};
use hyper::StatusCode;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The records of a finished run.
pub(super) struct CutsRecords<'a> {
    pub(super) record: &'a RunRecord,
    pub(super) findings: &'a ClusterFindings,
    pub(super) plan: &'a ClusterPlan,
}

struct CutsInvariant {
    number: u32,
    sentence: &'static str,
    check: fn(&CutsRecords<'_>) -> Result<(), String>,
}

/// The invariants of this scenario. Their numbers follow those of the scenario `upstreams`.
const ALL: [CutsInvariant; 7] = [
    CutsInvariant {
        number: 19,
        sentence: "a node that is up and reaches an endpoint answers well, whoever it is cut off \
                   from",
        check: failures_are_explained,
    },
    CutsInvariant {
        number: 20,
        sentence: "soon after a change a node sees alive exactly those whom it reaches",
        check: reachable_nodes_are_alive,
    },
    CutsInvariant {
        number: 21,
        sentence: "whom a node has known and does not reach it sees gone, as long as that lasts",
        check: unreachable_nodes_are_gone,
    },
    CutsInvariant {
        number: 22,
        sentence: "no generation goes back",
        check: generations_grow,
    },
    CutsInvariant {
        number: 23,
        sentence: "soon after a change both ends of a way agree on one link, and the open ways \
                   have one",
        check: one_link,
    },
    CutsInvariant {
        number: 24,
        sentence: "when all has healed all see all as they are",
        check: all_nodes_are_visible,
    },
    CutsInvariant {
        number: 25,
        sentence: "when all has healed the views of all agree",
        check: views_agree,
    },
];

impl CutsRecords<'_> {
    pub(super) fn violations(&self) -> Vec<Violation> {
        let broken = ALL.iter().filter_map(|invariant| {
            let evidence = (invariant.check)(self).err()?;
            Some(Violation::new(
                invariant.number,
                invariant.sentence,
                evidence,
            ))
        });
        broken.collect()
    }

    /// The last poll of each node.
    fn last(&self) -> Result<Vec<&MemberPoll>, String> {
        let last = |node: usize| self.findings.polls.iter().rfind(|poll| poll.by == node);
        let all = (0..self.plan.places.len())
            .map(|node| last(node).ok_or_else(|| format!("nobody has looked at {}", NODES[node])));
        all.collect()
    }
}

/// Checks that a request fails only if no endpoint is available to its node, that is, has been
/// reachable for [`KNOWN_WITHIN`].
fn failures_are_explained(run: &CutsRecords<'_>) -> Result<(), String> {
    for (id, exchange) in run
        .record
        .exchanges
        .iter()
        .filter(|(_, exchange)| !exchange.crashed && failed(exchange))
    {
        let until = exchange.answer().map_or(exchange.asked, |(at, _)| *at);
        let (node, since) = (
            NODES[id.caller as usize],
            exchange.asked.saturating_sub(KNOWN_WITHIN),
        );
        let touches = |endpoint: &str, path: &(&str, &str)| {
            *path == (node, endpoint) || *path == (endpoint, node)
        };

        let was_cut = |endpoint: &str| {
            run.plan.faults.iter().any(|fault| {
                fault.kind.paths().any(|path| touches(endpoint, path))
                    && fault.begins <= until
                    && fault.ends >= since
            })
        };

        if let Some(reached) = run
            .plan
            .endpoints
            .iter()
            .find(|endpoint| !was_cut(endpoint))
        {
            return Err(format!(
                "{id} asked {node} at {:?} and got {:?}, and {reached} was there",
                exchange.asked, exchange.answers
            ));
        }
    }

    Ok(())
}

/// Whether the last change is so long ago that all nodes must know of it.
fn settled(plan: &ClusterPlan, at: Duration) -> bool {
    at >= plan.last_reachability_change(at) + SETTLED_WITHIN
}

fn failed(exchange: &Exchange) -> bool {
    !matches!(
        exchange.answer(),
        Some((
            _,
            RequestOutcome::Whole {
                status: StatusCode::OK,
                ..
            }
        ))
    )
}

fn names(numbers: &BTreeSet<usize>) -> String {
    numbers.iter().map(|number| NODES[*number]).collect()
}

/// Checks that each node lists the nodes that it can reach as alive. A node can dial only the seeds
/// and the nodes that it has seen.
fn reachable_nodes_are_alive(run: &CutsRecords<'_>) -> Result<(), String> {
    let mut seen: BTreeSet<(usize, usize)> = BTreeSet::new();
    for poll in &run.findings.polls {
        seen.extend(poll.members.keys().map(|member| (poll.by, *member)));
        if !settled(run.plan, poll.at) {
            continue;
        }

        let alive: BTreeSet<usize> = poll
            .members
            .iter()
            .filter(|(_, member)| member.seen == "alive")
            .map(|(number, _)| *number)
            .collect();

        let within = run.plan.reached_from(poll.by, poll.at, |_, _| true);
        let reached = run.plan.reached_from(poll.by, poll.at, |one, two| {
            run.plan.seeds.contains(&two) || seen.contains(&(one, two))
        });
        if !alive.is_subset(&within) || !reached.is_subset(&alive) {
            let since = run.plan.last_reachability_change(poll.at);
            return Err(format!(
                "{} reaches {} since {since:?} and sees {} alive at {:?}",
                NODES[poll.by],
                names(&reached),
                names(&alive),
                poll.at
            ));
        }
    }

    Ok(())
}

fn unreachable_nodes_are_gone(run: &CutsRecords<'_>) -> Result<(), String> {
    let mut known: BTreeMap<(usize, u32), BTreeSet<usize>> = BTreeMap::new();
    for poll in &run.findings.polls {
        let known = known.entry((poll.by, poll.restarts)).or_default();
        known.extend(poll.members.keys());
        if !settled(run.plan, poll.at) {
            continue;
        }

        let reached = run.plan.reached_from(poll.by, poll.at, |_, _| true);
        for other in known.difference(&reached) {
            let seen = poll
                .members
                .get(other)
                .map_or("nowhere", |member| &member.seen);
            if seen != "gone" {
                return Err(format!(
                    "{} sees {} {seen} at {:?}",
                    NODES[poll.by], NODES[*other], poll.at
                ));
            }
        }
    }

    Ok(())
}

fn generations_grow(run: &CutsRecords<'_>) -> Result<(), String> {
    let mut shown: BTreeMap<(usize, u32, usize), u64> = BTreeMap::new();
    let mut own_generations: BTreeMap<usize, (u32, u64)> = BTreeMap::new();
    for poll in &run.findings.polls {
        for (number, member) in &poll.members {
            let before = shown.insert((poll.by, poll.restarts, *number), member.generation);
            if let Some(before) = before.filter(|before| *before > member.generation) {
                let (by, seen_node) = (NODES[poll.by], NODES[*number]);
                return Err(format!(
                    "{by} sees {seen_node} as {} at {:?}, which was {before}",
                    member.generation, poll.at
                ));
            }
        }

        let Some(own) = poll.members.get(&poll.by) else {
            return Err(format!("{} does not know itself", NODES[poll.by]));
        };

        let (restarts, generation) = own_generations
            .insert(poll.by, (poll.restarts, own.generation))
            .unwrap_or((poll.restarts, own.generation));
        if poll.restarts > restarts && own.generation <= generation {
            return Err(format!(
                "{} is {} in its life {}, and was {generation} before",
                NODES[poll.by], own.generation, poll.restarts
            ));
        }
    }

    Ok(())
}

/// Inside a region all nodes that reach each other have a link. The two ends agree on which of them
/// dialed it.
fn one_link(run: &CutsRecords<'_>) -> Result<(), String> {
    let mut latest: BTreeMap<usize, &MemberPoll> = BTreeMap::new();
    for poll in &run.findings.polls {
        latest.insert(poll.by, poll);
        if !settled(run.plan, poll.at) {
            continue;
        }

        let closed = run.plan.closed(poll.at);
        for (peer, there) in latest
            .iter()
            .filter(|(peer, there)| **peer != poll.by && settled(run.plan, there.at))
        {
            if run.plan.is_down(*peer, poll.at)
                || run.plan.last_reachability_change(there.at)
                    != run.plan.last_reachability_change(poll.at)
            {
                continue;
            }

            let (us, them) = (NODES[poll.by], NODES[*peer]);
            let unacquainted =
                !poll.members.contains_key(peer) && !there.members.contains_key(&poll.by);
            let one_is_seed = [poll.by, *peer]
                .iter()
                .any(|node| run.plan.seeds.contains(node));

            let here = poll.members.get(peer).and_then(|member| member.link);
            let there = there.members.get(&poll.by).and_then(|member| member.link);
            let is_cut = closed.contains(&(us, them)) || closed.contains(&(them, us));
            let neighbours = run.plan.places[poll.by].region == run.plan.places[*peer].region;
            let right = match (here, there) {
                (Some(here), Some(there)) => here != there && !is_cut,
                (None, None) => is_cut || !neighbours || (unacquainted && !one_is_seed),
                // Unused links between regions are closed, and the two polls are not at the same
                // instant.
                (Some(_), None) | (None, Some(_)) => !neighbours,
            };

            if !right {
                return Err(format!(
                    "{us} and {them} at {:?} (cut: {is_cut}): dialed by us {here:?}, and {there:?}",
                    poll.at
                ));
            }
        }
    }

    Ok(())
}

fn all_nodes_are_visible(run: &CutsRecords<'_>) -> Result<(), String> {
    let last = run.last()?;
    let own = |node: usize| {
        last[node]
            .members
            .get(&node)
            .map_or(0, |member| member.generation)
    };

    for poll in &last {
        for (node, name) in NODES.iter().enumerate().take(last.len()) {
            match poll.members.get(&node) {
                Some(member) if member.seen == "alive" && member.generation == own(node) => {}
                other => {
                    return Err(format!(
                        "{} sees {name}, who is {}, as {other:?}",
                        NODES[poll.by],
                        own(node)
                    ));
                }
            }
        }
    }

    Ok(())
}

fn views_agree(run: &CutsRecords<'_>) -> Result<(), String> {
    if run.findings.views.len() != run.plan.places.len() {
        return Err(format!(
            "{} of {} have drawn one",
            run.findings.views.len(),
            run.plan.places.len()
        ));
    }

    let all: Vec<&str> = NODES[..run.plan.places.len()].to_vec();
    for views in &run.findings.views {
        let by = NODES[views.by];
        if views.members != all || views.disagree > 0 {
            return Err(format!(
                "{by} draws {:?} with {} who disagree",
                views.members, views.disagree
            ));
        }

        if let Some((observer, observed, how)) =
            views.cells.iter().find(|(_, _, how)| how != "alive")
        {
            return Err(format!("{by} draws that {observer} sees {observed} {how}"));
        }

        if views.cells.len() != all.len() * all.len() {
            return Err(format!("{by} draws {:?}", views.cells));
        }
    }

    Ok(())
}

/// Greatest delay between an answer and its line in the access log.
pub(super) const LOGGED_WITHIN: Duration = Duration::from_secs(1);
