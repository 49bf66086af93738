//! The invariants that apply to every simulation run. Each has a number, a description and a
//! function that checks it.

use crate::{
    faults::LinkFaults,
    history::{Exchange, Id, RequestOutcome, RunRecord},
};
use hyper::{Method, StatusCode};
use std::{collections::BTreeMap, fmt, time::Duration};

/// The settings of the simulated gateway that the invariants depend on.
pub(crate) struct GatewayPromises {
    /// Rate of the route with a limit.
    pub(crate) rate_per_second: u64,
    pub(crate) burst: u64,
    /// From the first byte of a request to the last byte of its response.
    pub(crate) deadline: Duration,
    /// Most attempts for a safe request, including the first.
    pub(crate) attempts: u32,
    /// How many times nodes drain in the run.
    pub(crate) nodes: usize,
    /// Longest duration of a drain.
    pub(crate) drain: Duration,
    /// Greatest latency in one direction without faults.
    pub(crate) latency_max: Duration,
}

/// A finished run.
pub(crate) struct FinishedRun<'a> {
    pub(crate) record: &'a RunRecord,
    pub(crate) faults: &'a LinkFaults,
    pub(crate) promises: &'a GatewayPromises,
}

struct RunInvariant {
    number: u32,
    sentence: &'static str,
    check: fn(&FinishedRun<'_>) -> Result<(), String>,
}

/// The invariant that looks for causes of errors only among faults of links and misbehaviour of the
/// service.
pub(crate) const EXCUSED_ERRORS: u32 = 3;

const ALL: [RunInvariant; 12] = [
    RunInvariant {
        number: 1,
        sentence: "every request gets exactly one answer, unless its caller goes away",
        check: one_answer,
    },
    RunInvariant {
        number: 2,
        sentence: "every answer is the right one for its request",
        check: right_answer,
    },
    RunInvariant {
        number: EXCUSED_ERRORS,
        sentence: "an error of the node's own has a cause outside of it",
        check: excused_errors,
    },
    RunInvariant {
        number: 4,
        sentence: "no request waits longer than its deadline",
        check: deadline,
    },
    RunInvariant {
        number: 5,
        sentence: "no more is admitted than rate times time plus burst",
        check: limit_holds,
    },
    RunInvariant {
        number: 6,
        sentence: "nobody is refused whom the limit admits",
        check: refusals_are_due,
    },
    RunInvariant {
        number: 7,
        sentence: "only a safe request reaches the service twice",
        check: arrivals,
    },
    RunInvariant {
        number: 8,
        sentence: "after the drain nothing is left open",
        check: nothing_left,
    },
    RunInvariant {
        number: 9,
        sentence: "nothing panics",
        check: no_panic,
    },
    RunInvariant {
        number: 10,
        sentence: "nothing runs on a thread of its own",
        check: one_thread,
    },
    RunInvariant {
        number: 11,
        sentence: "every answer has its line in the access log, and nothing has two",
        check: access_log,
    },
    RunInvariant {
        number: 32,
        sentence: "who is refused is told when it can be of use to come again, and not much later",
        check: retry_after_is_right,
    },
];

/// An invariant that a run has broken.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Violation {
    pub(crate) number: u32,
    sentence: &'static str,
    evidence: String,
}

impl Violation {
    pub(crate) fn new(number: u32, sentence: &'static str, evidence: String) -> Self {
        Self {
            number,
            sentence,
            evidence,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invariant {} broken ({}): {}",
            self.number, self.sentence, self.evidence
        )
    }
}

impl FinishedRun<'_> {
    pub(crate) fn violations(&self) -> Vec<Violation> {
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

    fn exchanges(&self) -> impl Iterator<Item = (Id, &Exchange)> {
        self.record
            .exchanges
            .iter()
            .map(|(id, exchange)| (*id, exchange))
    }

    /// Whether something outside the node explains an error that its caller saw at `at`.
    fn excused(&self, exchange: &Exchange, at: Duration) -> bool {
        // The node notices a closed connection only after the latency of the network.
        let known = |closed_by_service: &Duration| {
            (exchange.asked.saturating_sub(self.promises.latency_max)..=at)
                .contains(closed_by_service)
        };

        exchange.service_misbehaved
            || self.record.closed_by_service.iter().any(known)
            || self.faults.may_delay_service(exchange.asked, at)
    }
}

fn one_answer(run: &FinishedRun<'_>) -> Result<(), String> {
    let is_answered = |exchange: &Exchange| match exchange.answers.len() {
        0 => exchange.given_up || exchange.crashed,
        answers => answers == 1 && !exchange.given_up,
    };

    match run.exchanges().find(|(_, exchange)| !is_answered(exchange)) {
        Some((id, exchange)) => Err(format!("{id} got {}", exchange.answers.len())),
        None => Ok(()),
    }
}

fn right_answer(run: &FinishedRun<'_>) -> Result<(), String> {
    for (id, exchange) in run.exchanges() {
        match exchange.answer() {
            Some((
                _,
                RequestOutcome::Whole {
                    status: StatusCode::OK,
                    id: answered_id,
                    echo,
                    ..
                },
            )) => {
                if *answered_id != Some(id) {
                    return Err(format!("{id} got the answer to {answered_id:?}"));
                }

                if *echo != exchange.echo {
                    return Err(format!(
                        "{id} got {echo:?} where {:?} is right",
                        exchange.echo
                    ));
                }
            }
            Some((
                _,
                RequestOutcome::Whole {
                    status: StatusCode::TOO_MANY_REQUESTS,
                    ..
                },
            )) if exchange.limited => {}
            Some((_, RequestOutcome::Whole { status, .. })) if status.is_server_error() => {}
            Some((_, RequestOutcome::Broken(_) | RequestOutcome::None(_))) if exchange.crashed => {}
            Some((at, RequestOutcome::Broken(_)))
                if exchange.cut || run.faults.may_lose_bytes(exchange.asked, *at) => {}
            Some((_, answer)) => return Err(format!("{id} got {answer:?}")),
            None => {}
        }
    }

    Ok(())
}

fn excused_errors(run: &FinishedRun<'_>) -> Result<(), String> {
    for (id, exchange) in run.exchanges() {
        if let Some((at, RequestOutcome::Whole { status, .. })) = exchange.answer()
            && status.is_server_error()
            && !run.excused(exchange, *at)
        {
            return Err(format!(
                "{id} got {status} at {at:?} and nothing had gone wrong"
            ));
        }
    }

    Ok(())
}

fn deadline(run: &FinishedRun<'_>) -> Result<(), String> {
    for (id, exchange) in run.exchanges() {
        let Some((at, _)) = exchange.answer() else {
            continue;
        };

        // Latency there and back, and one tick of the simulation at each of the three hosts.
        let network = 2 * run.promises.latency_max + Duration::from_millis(3);
        let bound =
            run.promises.deadline + network + run.faults.caller_stall_time(exchange.asked, *at);
        let waited = *at - exchange.asked;
        if waited > bound {
            return Err(format!("{id} waited {waited:?} of {bound:?}"));
        }
    }

    Ok(())
}

/// Checks that no time window admits more than the rate limit allows. An admission happens at an
/// unknown time between request and response, so a window counts only requests that are completely
/// inside it. That can be too few, but never too many.
fn limit_holds(run: &FinishedRun<'_>) -> Result<(), String> {
    let admitted: Vec<(Duration, Duration)> = admitted(run).collect();
    for (from, _) in &admitted {
        for (_, to) in &admitted {
            let inside = admitted
                .iter()
                .filter(|(asked, answered)| asked >= from && answered <= to)
                .count();

            let bound = run.promises.rate_per_second as f64
                * to.saturating_sub(*from).as_secs_f64()
                + run.promises.burst as f64;
            if inside as f64 > bound {
                return Err(format!(
                    "{inside} were admitted between {from:?} and {to:?}, where {bound:.2} is the \
                     most"
                ));
            }
        }
    }

    Ok(())
}

/// Request and response times of all requests that may have taken a token. Whether a request took
/// one is unknown if its caller gave up.
fn perhaps_admitted(run: &FinishedRun<'_>) -> impl Iterator<Item = (Duration, Duration)> {
    let given_up = run
        .exchanges()
        .filter(|(_, exchange)| exchange.limited && exchange.given_up);
    admitted(run).chain(given_up.map(|(_, exchange)| (exchange.asked, Duration::MAX)))
}

/// A refusal is correct if there is a window in which one more request would have exceeded the
/// limit. The window begins with an admission and ends with the refusal. It is taken as short as
/// possible, and counts every request that may have been admitted in it.
fn refusals_are_due(run: &FinishedRun<'_>) -> Result<(), String> {
    let admitted: Vec<(Duration, Duration)> = perhaps_admitted(run).collect();
    for (id, refused) in run.exchanges().filter(|(_, exchange)| exchange.refused()) {
        let Some((refused_at, _)) = refused.answer() else {
            continue;
        };

        let due = admitted
            .iter()
            .filter(|(asked, _)| asked <= refused_at)
            .any(|(first_asked, first_answered)| {
                let before = admitted
                    .iter()
                    .filter(|(asked, answered)| answered >= first_asked && asked <= refused_at)
                    .count();
                let window = refused.asked.saturating_sub(*first_answered).as_secs_f64();
                before as f64 + 1.0
                    > run.promises.rate_per_second as f64 * window + run.promises.burst as f64
            });
        if !due {
            return Err(format!("{id} was refused at {refused_at:?}"));
        }
    }

    Ok(())
}

/// Checks the `Retry-After` of refusals. Assumes that the bucket was as full as possible: each
/// admission happened as early as possible, and pending requests were admitted after the refusal.
fn retry_after_is_right(run: &FinishedRun<'_>) -> Result<(), String> {
    let interval = 1.0 / run.promises.rate_per_second as f64;
    let mut admitted: Vec<(Duration, Duration)> = admitted(run).collect();
    admitted.sort();

    for (id, refused) in run.exchanges() {
        let Some((
            at,
            RequestOutcome::Whole {
                status: StatusCode::TOO_MANY_REQUESTS,
                again,
                ..
            },
        )) = refused.answer()
        else {
            continue;
        };

        // An empty bucket has a token again after one interval. `Retry-After` has whole seconds.
        let Some(again) = again.filter(|again| *again as f64 <= interval.ceil()) else {
            return Err(format!(
                "{id} was refused at {at:?} and told to come in {again:?} s, where a token comes \
                 every {interval:.3} s"
            ));
        };

        let before = admitted
            .iter()
            .filter(|(_, answered)| *answered <= refused.asked)
            .map(|(asked, _)| asked.as_secs_f64());
        let full_at = before.fold(0.0, |full_at: f64, taken| full_at.max(taken) + interval);
        let useful = full_at + interval - run.promises.burst as f64 * interval;
        let allowed_at = at.as_secs_f64() + again as f64;
        if useful > allowed_at + 1e-6 {
            return Err(format!(
                "{id} was refused at {at:?} and told to come in {again} s, where {useful:.3} is \
                 the earliest"
            ));
        }
    }

    Ok(())
}

/// Request and response times of all requests that certainly took a token.
fn admitted(run: &FinishedRun<'_>) -> impl Iterator<Item = (Duration, Duration)> {
    let limited = run
        .exchanges()
        .filter(|(_, exchange)| exchange.limited && !exchange.refused());
    limited.filter_map(|(_, exchange)| exchange.answer().map(|(at, _)| (exchange.asked, *at)))
}

fn arrivals(run: &FinishedRun<'_>) -> Result<(), String> {
    for (id, exchange) in run.exchanges() {
        // An attempt on a reused connection that was closed as idle is repeated on a new
        // connection.
        let most = if exchange.method == Method::GET {
            run.promises.attempts + exchange.reused
        } else {
            1
        };

        if exchange.arrivals > most {
            return Err(format!(
                "{id}, a {}, arrived {} times",
                exchange.method, exchange.arrivals
            ));
        }

        if exchange.refused() && exchange.arrivals > 0 {
            return Err(format!("{id} was refused and arrived all the same"));
        }
    }

    Ok(())
}

fn nothing_left(run: &FinishedRun<'_>) -> Result<(), String> {
    let drained = run.record.left.len();
    if drained != run.promises.nodes {
        return Err(format!(
            "the drain has ended {drained} times where there are {} nodes",
            run.promises.nodes
        ));
    }

    for left in &run.record.left {
        if left.connections + left.listeners + left.tasks > 0 {
            return Err(format!("{left:?}"));
        }
        if left.drained_in > run.promises.drain {
            return Err(format!("it took {:?}", left.drained_in));
        }
    }

    Ok(())
}

fn no_panic(run: &FinishedRun<'_>) -> Result<(), String> {
    run.record
        .panics
        .first()
        .map_or(Ok(()), |panic| Err(panic.clone()))
}

fn one_thread(run: &FinishedRun<'_>) -> Result<(), String> {
    if run.record.threads.is_empty() {
        Ok(())
    } else {
        Err(run.record.threads.join(", "))
    }
}

fn access_log(run: &FinishedRun<'_>) -> Result<(), String> {
    let mut lines: BTreeMap<Id, Vec<StatusCode>> = BTreeMap::new();
    for (id, status) in &run.record.logged {
        lines.entry(*id).or_default().push(*status);
    }

    for (id, exchange) in run.exchanges() {
        let statuses = lines.remove(&id).unwrap_or_default();
        let is_logged = match exchange.answer() {
            Some((_, RequestOutcome::Whole { status, .. })) => {
                statuses == [*status] || (exchange.crashed && statuses.is_empty())
            }
            // It is unknown whether the request reached the node.
            Some((_, RequestOutcome::Broken(_) | RequestOutcome::None(_))) | None => {
                statuses.len() <= 1
            }
        };

        if !is_logged {
            return Err(format!(
                "{id} got {:?} and is logged with {statuses:?}",
                exchange.answers
            ));
        }
    }

    match lines.keys().next() {
        Some(id) => Err(format!("{id} is logged and was never asked")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::Left, rng::SeededRng};

    const SOUND: Left = Left {
        connections: 0,
        listeners: 0,
        tasks: 0,
        drained_in: Duration::ZERO,
    };

    /// Checks a record of GETs against all invariants and compares the numbers of the broken ones.
    /// Each exchange is the time of the request in milliseconds, the response, and its time.
    /// Responses are `200`, `429`, `503`, and `-` for none; `429*` has `Retry-After: 0`, `429+` has
    /// 2 where 1 is enough, `429~` has none; `200!` answers another request, `200?` is missing from
    /// the access log.
    fn check(exchanges: &[(u64, &str, u64)], left: Option<Left>, broken: &[u32]) {
        let mut record = RunRecord {
            left: left.into_iter().collect(),
            ..RunRecord::default()
        };

        for (number, (asked, answer, answered)) in (0..).zip(exchanges) {
            let id = Id { caller: 0, number };
            let answered_id = if answer.ends_with('!') {
                Id { caller: 9, number }
            } else {
                id
            };

            let again = match answer.strip_prefix("429") {
                Some("*") => Some(0),
                Some("+") => Some(2),
                Some("") => Some(1),
                _ => None,
            };

            let whole = |status| RequestOutcome::Whole {
                status,
                id: Some(answered_id),
                echo: String::new(),
                again,
            };

            let answers = match answer.trim_end_matches(['!', '?', '*', '+', '~']) {
                "-" => vec![],
                "broken" => vec![RequestOutcome::Broken("reset".to_owned())],
                "none" => vec![RequestOutcome::None("reset".to_owned())],
                status => vec![whole(
                    StatusCode::from_bytes(status.as_bytes()).expect("the case names a status"),
                )],
            };

            if let Ok(status) =
                StatusCode::from_bytes(answer.trim_end_matches(['!', '*', '+', '~']).as_bytes())
            {
                record.logged.push((id, status));
            }

            let exchange = Exchange {
                method: Method::GET,
                limited: true,
                echo: String::new(),
                asked: Duration::from_millis(*asked),
                answers: answers
                    .into_iter()
                    .map(|answer| (Duration::from_millis(*answered), answer))
                    .collect(),
                given_up: false,
                arrivals: 0,
                reused: 0,
                service_misbehaved: false,
                cut: false,
                crashed: false,
            };
            record.exchanges.insert(id, exchange);
        }

        let promises = GatewayPromises {
            rate_per_second: 10,
            burst: 2,
            deadline: Duration::from_secs(1),
            attempts: 2,
            nodes: 1,
            drain: Duration::from_secs(1),
            latency_max: Duration::from_millis(40),
        };
        let mut never = SeededRng::resume(0);
        let faults = loop {
            let faults = LinkFaults::draw(&mut never, Duration::from_secs(1));
            if faults.end() == Duration::ZERO {
                break faults;
            }
        };

        let run = FinishedRun {
            record: &record,
            faults: &faults,
            promises: &promises,
        };
        let numbers: Vec<u32> = run
            .violations()
            .iter()
            .map(|violation| violation.number)
            .collect();
        assert_eq!(numbers, broken, "{:?}", run.violations());
    }

    #[test]
    fn a_run_without_errors_breaks_nothing() {
        check(
            &[(0, "200", 50), (100, "200", 150), (200, "200", 250)],
            Some(SOUND),
            &[],
        );
    }

    #[test]
    fn a_request_without_an_answer_is_found() {
        check(&[(0, "-", 0)], Some(SOUND), &[1]);
    }

    #[test]
    fn the_answer_to_another_request_is_found() {
        check(&[(0, "200!", 50)], Some(SOUND), &[2]);
    }

    #[test]
    fn a_connection_that_breaks_by_itself_is_found() {
        check(&[(0, "broken", 50)], Some(SOUND), &[2]);
        check(&[(0, "none", 50)], Some(SOUND), &[2]);
    }

    #[test]
    fn an_error_without_a_cause_is_found() {
        check(&[(0, "503", 50)], Some(SOUND), &[3]);
    }

    #[test]
    fn an_answer_after_the_deadline_is_found() {
        check(&[(0, "200", 1_200)], Some(SOUND), &[4]);
    }

    #[test]
    fn one_more_than_the_burst_at_once_is_found() {
        check(
            &[(0, "200", 50), (1, "200", 50), (2, "200", 50)],
            Some(SOUND),
            &[5],
        );
    }

    #[test]
    fn a_refusal_is_due_only_when_the_bucket_is_empty() {
        check(
            &[(0, "200", 5), (1, "200", 5), (2, "429", 7)],
            Some(SOUND),
            &[],
        );
        check(&[(0, "200", 5), (500, "429", 505)], Some(SOUND), &[6]);

        // Both may have been admitted just before the refusal.
        check(
            &[(0, "200", 500), (1, "200", 500), (450, "429", 505)],
            Some(SOUND),
            &[],
        );
    }

    #[test]
    fn a_wait_that_is_too_short_is_found() {
        check(
            &[(0, "200", 5), (1, "200", 5), (6, "429*", 7)],
            Some(SOUND),
            &[32],
        );
    }

    #[test]
    fn a_wait_that_is_too_long_or_missing_is_found() {
        check(
            &[(0, "200", 5), (1, "200", 5), (6, "429+", 7)],
            Some(SOUND),
            &[32],
        );
        check(
            &[(0, "200", 5), (1, "200", 5), (6, "429~", 7)],
            Some(SOUND),
            &[32],
        );
    }

    #[test]
    fn an_answer_that_is_missing_from_the_access_log_is_found() {
        check(&[(0, "200?", 50)], Some(SOUND), &[11]);
    }

    #[test]
    fn what_a_drain_leaves_open_is_found() {
        check(&[], None, &[8]);
        check(&[], Some(Left { tasks: 1, ..SOUND }), &[8]);
        check(
            &[],
            Some(Left {
                drained_in: Duration::from_secs(2),
                ..SOUND
            }),
            &[8],
        );
    }
}
