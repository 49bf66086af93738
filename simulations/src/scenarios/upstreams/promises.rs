//! The invariants of a run with faulty endpoints and drills, in addition to those of every run.

use super::{
    ENDPOINTS, MIN_HEALTHY, PROBE_EVERY, PROBE_WITHIN, PROBES_FAIL, PROMISES, RECOVERED_WITHIN,
    operator::{EVERY, EndpointPoll, UpstreamsFindings, has_address, is_pool},
    plan::{EndpointFault, UpstreamsPlan},
};
use crate::{
    history::{Exchange, RequestOutcome, RunRecord},
    invariants::Violation,
};
use hyper::{Method, StatusCode};
use std::time::Duration;

/// The records of a finished run.
pub(super) struct UpstreamsRecords<'a> {
    pub(super) record: &'a RunRecord,
    pub(super) findings: &'a UpstreamsFindings,
    pub(super) plan: &'a UpstreamsPlan,
}

struct UpstreamsInvariant {
    number: u32,
    sentence: &'static str,
    check: fn(&UpstreamsRecords<'_>) -> Result<(), String>,
}

/// The invariants of this scenario. Their numbers follow those of the invariants that apply to
/// every run.
const ALL: [UpstreamsInvariant; 8] = [
    UpstreamsInvariant {
        number: 12,
        sentence: "a request fails only while an endpoint is in trouble",
        check: failures_have_a_fault,
    },
    UpstreamsInvariant {
        number: 13,
        sentence: "with an endpoint that is well, few safe requests fail",
        check: few_failures,
    },
    UpstreamsInvariant {
        number: 14,
        sentence: "an endpoint without trouble is never out",
        check: healthy_endpoints_stay,
    },
    UpstreamsInvariant {
        number: 15,
        sentence: "requests never put out more endpoints than min_healthy allows",
        check: enough_endpoints_stay,
    },
    UpstreamsInvariant {
        number: 16,
        sentence: "an endpoint that cannot be reached is out within its bound",
        check: unreachable_endpoints_are_out,
    },
    UpstreamsInvariant {
        number: 17,
        sentence: "after all trouble every endpoint is healthy",
        check: all_healthy,
    },
    UpstreamsInvariant {
        number: 18,
        sentence: "after all drills the same actors run, and who was killed has been started again",
        check: actors_are_running,
    },
    UpstreamsInvariant {
        number: 39,
        sentence: "in the end a node counts no connection that is not there",
        check: connection_counts_are_right,
    },
];

/// Percentage of safe requests that may fail in a run.
const FAILED_PERCENT: usize = 2;

impl UpstreamsRecords<'_> {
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

    /// Whether a fault was active between `from` and `to`, or its effects may have lasted until
    /// then.
    fn had_fault(&self, of: impl Fn(&EndpointFault) -> bool, from: Duration, to: Duration) -> bool {
        self.plan
            .faults()
            .iter()
            .any(|fault| of(fault) && fault.begins <= to && fault.ends + RECOVERED_WITHIN >= from)
    }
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

fn is_out(verdict: &str) -> bool {
    !matches!(verdict, "healthy" | "half_open")
}

fn failures_have_a_fault(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    // A connection that lost bytes looks healthy until the next request, so faults of all endpoints
    // count.
    for (id, exchange) in run
        .record
        .exchanges
        .iter()
        .filter(|(_, exchange)| failed(exchange))
    {
        let until = exchange
            .answer()
            .map_or(exchange.asked + PROMISES.deadline, |(at, _)| *at);
        if !run.had_fault(|_| true, exchange.asked, until) {
            return Err(format!(
                "{id} got {:?} while all were well",
                exchange.answers
            ));
        }
    }

    Ok(())
}

fn few_failures(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    let safe = || {
        run.record
            .exchanges
            .values()
            .filter(|exchange| exchange.method == Method::GET)
    };

    let (all, failures) = (
        safe().count(),
        safe().filter(|exchange| failed(exchange)).count(),
    );

    if failures * 100 > all * FAILED_PERCENT {
        Err(format!("{failures} of {all} failed"))
    } else {
        Ok(())
    }
}

fn healthy_endpoints_stay(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    for EndpointPoll { at, verdicts, .. } in &run.findings.polls {
        for (endpoint, verdict) in verdicts.iter().enumerate() {
            if is_out(verdict) && !run.had_fault(|fault| fault.endpoint == endpoint, *at, *at) {
                return Err(format!("{} is {verdict} at {at:?}", ENDPOINTS[endpoint]));
            }
        }
    }

    Ok(())
}

/// Checks that enough endpoints stay in load balancing. Unreachable ones may be removed beyond the
/// maximum, so they count as staying.
fn enough_endpoints_stay(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    for EndpointPoll { at, verdicts, .. } in &run.findings.polls {
        let stay = |(endpoint, verdict): &(usize, &String)| {
            !is_out(verdict)
                || run.had_fault(
                    |fault| fault.endpoint == *endpoint && fault.kind.is_unreachable(),
                    *at,
                    *at,
                )
        };

        let staying = verdicts.iter().enumerate().filter(stay).count();
        if staying < MIN_HEALTHY {
            return Err(format!("{staying} stay in at {at:?}: {verdicts:?}"));
        }
    }

    Ok(())
}

fn unreachable_endpoints_are_out(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    if !run.plan.probes {
        return Ok(());
    }

    // An interval may be a tenth longer, a probe may have begun just before the fault, and polls
    // are [`EVERY`] apart.
    let found = (PROBE_EVERY * 11 / 10 + PROBE_WITHIN) * (PROBES_FAIL + 1) + 2 * EVERY;
    let stalls = run
        .plan
        .drills()
        .into_iter()
        .filter_map(|drill| Some((drill.at, drill.stall?)));
    let stalls: Vec<(Duration, Duration)> = stalls.collect();

    for fault in run
        .plan
        .faults()
        .iter()
        .filter(|fault| fault.kind.is_unreachable())
    {
        // The actor that evaluates the probes may be stalled.
        let late: Duration = stalls
            .iter()
            .filter(|(at, _)| *at <= fault.ends)
            .map(|(_, stall)| *stall)
            .sum();
        let due = fault.begins + found + late;
        let then = run
            .findings
            .polls
            .iter()
            .filter(|poll| (due..fault.ends).contains(&poll.at));

        for poll in then {
            if !is_out(&poll.verdicts[fault.endpoint])
                && poll.verdicts[fault.endpoint] != "half_open"
            {
                return Err(format!(
                    "{fault} since {:?} and is {} at {:?}",
                    fault.begins, poll.verdicts[fault.endpoint], poll.at
                ));
            }
        }
    }

    Ok(())
}

fn all_healthy(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    let last = run.findings.polls.last().ok_or("nobody has looked")?;
    match last
        .verdicts
        .iter()
        .position(|verdict| verdict != "healthy")
    {
        Some(at) => Err(format!("{} is {}", ENDPOINTS[at], last.verdicts[at])),
        None => Ok(()),
    }
}

/// Checks that the node counts no more connections than the endpoint, which also counts those of
/// probes. Only an excess in both of the last two polls fails, because a connection that is just
/// being opened exists by the next poll.
fn connection_counts_are_right(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    let polls = &run.findings.polls;
    let (lately, last) = (
        &polls[polls.len().saturating_sub(2)..],
        polls.last().ok_or("nobody has looked")?,
    );
    let exceeds = |at: &usize| {
        lately
            .iter()
            .all(|poll| poll.connections[*at].0 > poll.connections[*at].1 as u64)
    };

    match (0..ENDPOINTS.len()).find(exceeds) {
        Some(at) => Err(format!(
            "{} has {} and the node counts {}",
            ENDPOINTS[at], last.connections[at].1, last.connections[at].0
        )),
        None => Ok(()),
    }
}

fn actors_are_running(run: &UpstreamsRecords<'_>) -> Result<(), String> {
    let polls = &run.findings.polls;

    // Each endpoint gets a new pool when its name is first resolved, so the first polls are
    // incomplete.
    let complete = |poll: &&EndpointPoll| {
        let pools: Vec<&String> = poll.actors.keys().filter(|id| is_pool(id)).collect();
        pools.len() == ENDPOINTS.len() && pools.iter().all(|id| has_address(id))
    };

    let first = polls
        .iter()
        .find(complete)
        .ok_or("never had every endpoint an actor")?;

    let last = polls.last().ok_or("nobody has looked")?;
    if !first.actors.keys().eq(last.actors.keys()) {
        return Err(format!(
            "{:?} have become {:?}",
            first.actors.keys(),
            last.actors.keys()
        ));
    }

    if let Some((id, (state, _))) = last
        .actors
        .iter()
        .find(|(_, (state, _))| state != "running")
    {
        return Err(format!("{id} is {state}"));
    }

    for (at, id, restarts) in &run.findings.killed {
        // Pools from before the first resolution may be gone.
        if last
            .actors
            .get(id)
            .is_some_and(|(_, after)| after <= restarts)
        {
            return Err(format!(
                "{id}, killed at {at:?} after {restarts} restarts, has had no other life"
            ));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests;
