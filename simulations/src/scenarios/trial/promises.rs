//! The invariants of an operator's configuration under faults.

use super::{
    super::cluster::{
        SETTLED_WITHIN,
        plan::{Fault, FaultKind},
        scale_rate,
    },
    DRAIN_OPTIONS, TrialRun,
    caller::TrialRequest,
    demand::{Bucket, RequestFlow},
};
use crate::invariants::Violation;
use cluster::limits;
use config::Rate;
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};

struct TrialInvariant {
    number: u32,
    sentence: &'static str,
    check: fn(&TrialRun) -> Result<(), String>,
}

/// The invariants of this scenario. Their numbers are unique among all scenarios.
const ALL: [TrialInvariant; 10] = [
    TrialInvariant {
        number: 33,
        sentence: "a request fails only if its node or every endpoint is gone or was just now",
        check: failures_are_explained,
    },
    TrialInvariant {
        number: 34,
        sentence: "no limit admits more than the nodes say it may at worst",
        check: within_bounds,
    },
    TrialInvariant {
        number: 35,
        sentence: "where nothing is wrong a limit admits what it allows",
        check: enough_is_admitted,
    },
    TrialInvariant {
        number: 36,
        sentence: "a file with mistakes is refused, and a sound one is served by all soon after",
        check: reloaded,
    },
    TrialInvariant {
        number: 37,
        sentence: "when all is over all nodes see each other",
        check: all_nodes_are_visible,
    },
    TrialInvariant {
        number: 38,
        sentence: "who starts while its file has mistakes serves what it served last",
        check: saved_configuration_is_served,
    },
    TrialInvariant {
        number: 40,
        sentence: "who leaves with a goodbye is missed by nobody",
        check: leaving_nodes_are_not_missed,
    },
    TrialInvariant {
        number: 41,
        sentence: "every node starts and serves until it is told to end",
        check: run_is_complete,
    },
    TrialInvariant {
        number: 42,
        sentence: "a limit that a store counts is counted there while that answers",
        check: store_is_asked,
    },
    TrialInvariant {
        number: 43,
        sentence: "a node that has nothing on its way leaves at once",
        check: drains_are_fast,
    },
];

pub(super) fn violations(run: &TrialRun) -> Vec<Violation> {
    let broken = ALL.iter().filter_map(|invariant| {
        let evidence = (invariant.check)(run).err()?;
        Some(Violation::new(
            invariant.number,
            invariant.sentence,
            evidence,
        ))
    });
    broken.collect()
}

/// How long a node takes to notice that an endpoint can be reached, or cannot.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);

/// How long requests take to return to near endpoints, which must have been healthy for some time
/// (`locality.hysteresis`).
const RETURN_WITHIN: Duration = Duration::from_secs(45);

/// The window over which admissions are counted.
const WINDOW: Duration = Duration::from_secs(10);

fn failures_are_explained(run: &TrialRun) -> Result<(), String> {
    let plan = &run.script.plan;
    for asked in run.asked.iter().filter(|asked| asked.is_failed()) {
        let flow = &run.flows[asked.flow];
        let since = asked.at.saturating_sub(KNOWN_WITHIN);
        let mut around = plan.during(asked.at, asked.ended);
        if around
            .any(|fault| matches!(fault.kind, FaultKind::Crash { node, .. } if node == asked.node))
        {
            continue;
        }

        // Requests that hang or take a detour look like a queue at the service. Without a fault no
        // refusal has a cause, because endpoints answer at once.
        let delays = |fault: &Fault| {
            matches!(
                fault.kind,
                FaultKind::Cut { .. } | FaultKind::Slow { .. } | FaultKind::Loss { .. }
            )
        };

        if asked.is_shed && plan.during(since, asked.ended).any(delays) {
            continue;
        }

        let gone = |region: usize| {
            let (node, endpoint) = (plan.nodes[asked.node], plan.endpoints[region]);
            plan.during(since, asked.ended).any(|fault| {
                fault.kind == FaultKind::Loss { region }
                    || fault
                        .kind
                        .disturbed_paths()
                        .any(|path| *path == (node, endpoint) || *path == (endpoint, node))
            })
        };

        // A service is chosen at random if there are several, so each of them must be reachable.
        let here = plan.places[asked.node].region;
        let regions = |service| run.sim_config.regions_of(service, here);
        if flow
            .services
            .iter()
            .any(|service| regions(service).into_iter().all(gone))
        {
            continue;
        }

        // Requests that moved to another region stay there for some time, and those in progress
        // fail when that region is cut off.
        let moved = plan.during(asked.at.saturating_sub(RETURN_WITHIN), asked.ended);
        let moved = moved
            .filter(|fault| fault.kind == FaultKind::Loss { region: here })
            .count()
            > 0;

        if moved
            && flow
                .services
                .iter()
                .any(|service| regions(service).into_iter().any(gone))
        {
            continue;
        }

        let status = asked
            .status
            .map_or_else(|| "nothing".to_owned(), |status| status.to_string());
        return Err(format!(
            "{} asked {} at {:?} and got {status} at {:?}",
            flow.route, plan.nodes[asked.node], asked.at, asked.ended
        ));
    }

    Ok(())
}

/// The tokens of each bucket, ordered by the time of the request.
pub(super) fn admitted(run: &TrialRun) -> BTreeMap<&Bucket, Vec<(&TrialRequest, u64)>> {
    let mut admitted: BTreeMap<&Bucket, Vec<(&TrialRequest, u64)>> = BTreeMap::new();
    for asked in run.asked.iter().filter(|asked| asked.is_admitted()) {
        let flow = &run.flows[asked.flow];
        for bucket in &flow.buckets {
            admitted.entry(bucket).or_default().push((asked, flow.cost));
        }
    }

    for all in admitted.values_mut() {
        all.sort_by_key(|(asked, _)| asked.at);
    }

    admitted
}

/// Requests that were sent and answered within a window. `all` is ordered by the time of the
/// request.
fn inside<'a, 'b>(
    all: &'b [(&'a TrialRequest, u64)],
    from: Duration,
    to: Duration,
) -> impl Iterator<Item = &'b (&'a TrialRequest, u64)> {
    let first = all.partition_point(|(asked, _)| asked.at < from);
    all[first..]
        .iter()
        .take_while(move |(asked, _)| asked.at <= to)
        .filter(move |(asked, _)| asked.ended <= to)
}

/// Tokens within a window. The exact time of an admission is between request and response.
fn within(all: &[(&TrialRequest, u64)], from: Duration, to: Duration) -> u64 {
    inside(all, from, to).map(|(_, cost)| cost).sum()
}

/// After this silence a member's share of a limit gradually goes to the others.
const HOLD: Duration = Duration::from_secs(60);

/// The worst-case rates per second of a limit, and its burst, as the nodes report them.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct WorstRates {
    pub(super) connected: f64,
    pub(super) regions_apart: f64,
    pub(super) regions_lost: f64,
    pub(super) at_once: f64,
}

pub(super) fn worst(run: &TrialRun, limit: &str) -> Option<WorstRates> {
    let limit = run
        .findings
        .limits
        .get(limit)
        .filter(|limit| limit["quota"].is_null())?;
    let rate = |name: &str| {
        limit["at_worst"][name]
            .as_str()
            .and_then(|rate| Rate::parse(rate).ok())
            .map(Rate::per_second)
    };

    Some(WorstRates {
        connected: rate("connected")?,
        regions_apart: rate("regions_apart")?,
        regions_lost: rate("regions_lost")?,
        at_once: limit["at_worst"]["burst"].as_f64()?,
    })
}

/// The highest permitted rate in a window, given the recent faults.
pub(super) fn bound(
    run: &TrialRun,
    limit: &str,
    worst: WorstRates,
    from: Duration,
    to: Duration,
) -> f64 {
    let mut bound = worst.connected;
    for fault in run
        .script
        .plan
        .during(from.saturating_sub(SETTLED_WITHIN), to)
    {
        bound = bound.max(match fault.kind {
            FaultKind::Cut { .. } | FaultKind::Slow { .. } | FaultKind::Crash { .. }
                if fault.ends.min(to) > fault.begins + HOLD =>
            {
                worst.regions_lost
            }
            // A node that has just started knows no other members and counts alone for a moment.
            FaultKind::Cut { .. } | FaultKind::Slow { .. } | FaultKind::Crash { .. } => {
                worst.regions_apart
            }
            // Without the store, each node continues from what it has seen the store admit.
            FaultKind::Store => worst.regions_apart,
            // A returning node takes its share in addition to the others' until it hears them.
            FaultKind::Restart { .. } if fault.ends <= to => {
                worst.connected
                    * (1.0
                        + limits::reachable_share(1, run.script.plan.nodes.len(), Duration::ZERO))
            }
            FaultKind::Restart { .. }
            | FaultKind::Loss { .. }
            | FaultKind::Move
            | FaultKind::Clock { .. }
            | FaultKind::Disk { .. } => bound,
            FaultKind::Edit { .. } | FaultKind::Amend { .. } => bound,
        });
    }

    bound * limit_factor(run, limit, from, to)
}

/// The highest factor by which rates were changed in a window. Nodes read a new file within some
/// seconds.
fn limit_factor(run: &TrialRun, limit: &str, from: Duration, to: Duration) -> f64 {
    let Some(rate) = run.sim_config.scalable_rate(limit) else {
        return 1.0;
    };

    let part = |percent| scale_rate(rate, percent).per_second() / rate.per_second();
    let amendments = || {
        run.script
            .plan
            .during(from, to)
            .filter_map(|fault| Some((fault, fault.kind.limit_percent()?)))
    };

    let lasting =
        amendments().find(|(fault, _)| fault.begins + SETTLED_WITHIN <= from && fault.ends >= to);
    match lasting {
        Some((_, percent)) => part(percent),
        None => amendments()
            .map(|(_, percent)| part(percent))
            .fold(1.0, f64::max),
    }
}

/// All windows of ten seconds that begin on a full second.
fn windows(run: &TrialRun) -> impl Iterator<Item = (Duration, Duration)> {
    let last = run.lasted.saturating_sub(WINDOW).as_secs();
    (3..last).map(|from| {
        (
            Duration::from_secs(from),
            Duration::from_secs(from) + WINDOW,
        )
    })
}

fn within_bounds(run: &TrialRun) -> Result<(), String> {
    for (bucket, all) in admitted(run) {
        let Some(worst) = worst(run, &bucket.limit) else {
            continue;
        };

        for (from, to) in windows(run) {
            let most = bound(run, &bucket.limit, worst, from, to) * WINDOW.as_secs_f64() * 1.05
                + worst.at_once;
            let found = within(&all, from, to);
            if found as f64 > most {
                return Err(format!(
                    "{bucket} gave {found} from {from:?} to {to:?}, where {most:.0} is the most"
                ));
            }
        }
    }

    Ok(())
}

/// Tokens that a single bucket would give to these requests if it was empty at `from`.
fn tokens_from_empty_bucket<'a>(
    rate: f64,
    burst: f64,
    from: Duration,
    asks: impl Iterator<Item = &'a (&'a TrialRequest, u64)>,
) -> f64 {
    let (mut level, mut since, mut given) = (0.0, from, 0.0);
    for (asked, cost) in asks {
        let (at, cost) = (asked.at, *cost as f64);
        level = f64::min(level + (at - since).as_secs_f64() * rate, burst);
        since = at;
        if level >= cost {
            level -= cost;
            given += cost;
        }
    }

    given
}

/// Checks that limits admit enough requests. Skips buckets whose requests also have another limit,
/// which might refuse them.
fn enough_is_admitted(run: &TrialRun) -> Result<(), String> {
    let alone = |flow: &&RequestFlow| flow.buckets.len() == 1 && !flow.has_places;
    for flow in run.flows.iter().filter(alone) {
        let bucket = &flow.buckets[0];
        let Some(worst) = worst(run, &bucket.limit) else {
            continue;
        };

        // With `strict`, the owner of the key decides, and its replies may be late. A small bucket
        // overflows in random pauses between requests.
        let limit = &run.findings.limits[&*bucket.limit];
        let room = limit["burst"].as_f64().unwrap_or_default();
        if !limit["strict"].is_null()
            || room < 0.4 * worst.connected
            || room < 4.0 * flow.cost as f64
        {
            continue;
        }

        let of_bucket = |asked: &&TrialRequest| run.flows[asked.flow].buckets.contains(bucket);
        let mut all: Vec<(&TrialRequest, u64)> = run
            .asked
            .iter()
            .filter(of_bucket)
            .map(|asked| (asked, run.flows[asked.flow].cost))
            .collect();
        all.sort_by_key(|(asked, _)| asked.at);

        let through: Vec<(&TrialRequest, u64)> = all
            .iter()
            .copied()
            .filter(|(asked, _)| asked.is_admitted())
            .collect();

        for (from, to) in windows(run) {
            let calm = run
                .script
                .plan
                .during(from.saturating_sub(SETTLED_WITHIN), to)
                .next()
                .is_none()
                && from > SETTLED_WITHIN;

            // Regions need a moment to get their share when demand moves.
            let moves = run
                .script
                .demand
                .iter()
                .any(|demand| demand.from <= to.as_secs() && demand.to + 2 >= from.as_secs());

            let allowed = worst.connected * WINDOW.as_secs_f64();
            if !calm || moves || (within(&all, from, to) as f64) < 1.5 * allowed {
                continue;
            }

            let found = within(&through, from, to);
            let least =
                tokens_from_empty_bucket(worst.connected, room, from, inside(&all, from, to));

            // A request may reach a node that does not have the available token, and each node may
            // have granted one just before the window.
            if (found as f64) < 0.9 * least - least.sqrt().max(run.script.plan.nodes.len() as f64) {
                return Err(format!(
                    "{bucket} gave {found} from {from:?} to {to:?}, where an empty one would have \
                     given {least}"
                ));
            }

            // Regions with the same demand must get similar shares.
            let part = allowed / run.sim_config.regions.len() as f64;
            for (region, name) in run.sim_config.regions.iter().enumerate() {
                let of_region = |all: &[(&TrialRequest, u64)]| {
                    let tokens = inside(all, from, to)
                        .filter(|(asked, _)| asked.region == region)
                        .map(|(_, cost)| cost);
                    tokens.sum::<u64>() as f64
                };

                if part >= 20.0 && of_region(&all) >= 1.5 * part && of_region(&through) < 0.4 * part
                {
                    return Err(format!(
                        "{bucket} gave {name} {} from {from:?} to {to:?}, where {part:.0} is its \
                         part",
                        of_region(&through)
                    ));
                }
            }
        }
    }

    Ok(())
}

/// The time within which a node reloads a changed file. Nodes check their files once per second,
/// and once more after a change.
const READ_WITHIN: Duration = Duration::from_millis(2_500);

fn reloaded(run: &TrialRun) -> Result<(), String> {
    let plan = &run.script.plan;
    let edits: Vec<(Duration, bool)> = plan
        .faults
        .iter()
        .flat_map(|fault| match fault.kind {
            FaultKind::Edit { sound } => vec![(fault.begins, sound)],
            FaultKind::Amend { .. } => vec![(fault.begins, true), (fault.ends, true)],
            _ => Vec::new(),
        })
        .collect();

    for (number, (at, sound)) in edits.iter().enumerate() {
        let until = edits
            .get(number + 1)
            .map_or(*at + READ_WITHIN, |(next, _)| *next);
        for (node, reads) in run.reads.iter().enumerate() {
            let away = plan
                .during(at.saturating_sub(READ_WITHIN), until)
                .any(|fault| fault.kind.ends_process() == Some(node));
            let read = reads
                .iter()
                .rfind(|(read, _)| (*at..until).contains(read))
                .map(|(_, revision)| revision.is_some());

            // A file that is replaced sooner than nodes check may be skipped.
            let is_heard = until - *at >= READ_WITHIN;
            if !away && (read.is_some_and(|read| read != *sound) || (read.is_none() && is_heard)) {
                let name = plan.nodes[node];
                return Err(format!(
                    "{name} made {read:?} of a file at {at:?} that {}",
                    if *sound { "is sound" } else { "has mistakes" }
                ));
            }
        }
    }

    Ok(())
}

/// Checks that nodes consult the external limit store. Only requests in its region count: elsewhere
/// its reply may come after the timeout.
fn store_is_asked(run: &TrialRun) -> Result<(), String> {
    let all: Vec<Duration> = run
        .asked
        .iter()
        .filter(|asked| asked.region == 0 && run.flows[asked.flow].stored)
        .map(|asked| asked.at)
        .collect();

    for (from, to) in windows(run) {
        let calm = run
            .script
            .plan
            .during(from.saturating_sub(SETTLED_WITHIN), to)
            .next()
            .is_none()
            && from > SETTLED_WITHIN;

        let within = |all: &[Duration]| all.iter().filter(|at| (from..to).contains(*at)).count();
        let (wanted, found) = (within(&all), within(&run.stored));
        if calm && 10 * found < 9 * wanted {
            return Err(format!(
                "the store was asked {found} times from {from:?} to {to:?}, for {wanted} requests"
            ));
        }
    }

    Ok(())
}

/// The time that a draining node gets to announce its departure and close idle connections.
const LEAVES_WITHIN: Duration = Duration::from_secs(2);

fn drains_are_fast(run: &TrialRun) -> Result<(), String> {
    let plan = &run.script.plan;
    let restarts = plan
        .faults
        .iter()
        .filter(|fault| matches!(fault.kind, FaultKind::Restart { .. }));

    // Drains in the order in which they ended: restarts first, then all nodes at the end of the
    // run.
    let mut left = run.left_within.iter();
    let calm = |fault: &Fault| {
        plan.during(
            fault.begins.saturating_sub(SETTLED_WITHIN),
            fault.begins + DRAIN_OPTIONS.bound,
        )
        .all(|other| other == fault)
    };

    let quiet = restarts
        .zip(&mut left)
        .filter(|(fault, _)| calm(fault))
        .map(|(_, within)| within)
        .collect::<Vec<_>>();

    match quiet
        .into_iter()
        .chain(left)
        .max()
        .filter(|within| **within > DRAIN_OPTIONS.wait + LEAVES_WITHIN)
    {
        Some(within) => Err(format!(
            "it took {within:?}, with a wait of {:?}",
            DRAIN_OPTIONS.wait
        )),
        None => Ok(()),
    }
}

fn all_nodes_are_visible(run: &TrialRun) -> Result<(), String> {
    let plan = &run.script.plan;
    for (node, name) in plan.nodes.iter().enumerate() {
        let poll = run
            .findings
            .polls
            .iter()
            .rfind(|poll| poll.by == node)
            .ok_or_else(|| format!("nobody has looked at {name}"))?;
        let alive = poll
            .members
            .values()
            .filter(|member| member.seen == "alive")
            .count();

        if alive != plan.nodes.len() {
            return Err(format!(
                "{name} sees {alive} of {} at {:?}",
                plan.nodes.len(),
                poll.at
            ));
        }
    }

    Ok(())
}

fn run_is_complete(run: &TrialRun) -> Result<(), String> {
    run.broke_off.clone().map_or(Ok(()), Err)
}

fn leaving_nodes_are_not_missed(run: &TrialRun) -> Result<(), String> {
    let plan = &run.script.plan;
    for fault in &plan.faults {
        let FaultKind::Restart { node } = fault.kind else {
            continue;
        };

        // A goodbye that has to be relayed may be lost.
        if plan
            .during(fault.begins.saturating_sub(SETTLED_WITHIN), fault.ends)
            .any(|other| other != fault && other.kind.may_lose_messages())
        {
            continue;
        }

        let meanwhile = run
            .findings
            .polls
            .iter()
            .filter(|poll| (fault.begins..fault.ends).contains(&poll.at) && poll.by != node);

        if let Some(poll) = meanwhile.into_iter().find(|poll| {
            poll.members
                .get(&node)
                .is_some_and(|member| member.seen == "gone")
        }) {
            return Err(format!(
                "{} misses {} at {:?}",
                plan.nodes[poll.by], plan.nodes[node], poll.at
            ));
        }
    }

    Ok(())
}

fn saved_configuration_is_served(run: &TrialRun) -> Result<(), String> {
    for (node, (reads, starts)) in run.reads.iter().zip(&run.starts).enumerate() {
        for (number, start) in starts
            .iter()
            .enumerate()
            .filter(|(_, start)| !start.is_sound)
        {
            let began = starts[..number]
                .iter()
                .map(|before| (before.at, &before.serves));
            let served = reads
                .iter()
                .filter(|(at, _)| *at < start.at)
                .filter_map(|(at, revision)| Some((*at, revision.as_ref()?)));

            let last = began.chain(served).max_by_key(|(at, _)| *at);
            if last.is_some_and(|(_, revision)| *revision != start.serves) {
                return Err(format!(
                    "{} began with {} at {:?}, after {last:?}",
                    run.script.plan.nodes[node], start.serves, start.at
                ));
            }
        }
    }

    Ok(())
}

/// A limit in the notation of the configuration.
pub(super) fn limit_text(limit: &Value) -> String {
    let word = |name: &str| limit[name].as_str().unwrap_or_default().to_owned();
    match limit["quota"].as_str() {
        Some(quota) => quota.to_owned(),
        None => format!("{} burst {}", word("rate"), limit["burst"]),
    }
}
