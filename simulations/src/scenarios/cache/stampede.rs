//! A cache stampede: ten complete nodes in one region get four waves of simultaneous cache misses.
//!
//! The first wave requests one response, and the second requests it again after a purge. The third
//! requests an uncacheable response. The fourth requests many responses while a node is killed or
//! freezes. The scenario cannot tell which node owns a cache key, but with so many keys the failing
//! node nearly always owns some. A freeze is simulated by a partition, which leaves connections
//! open and silent.

use super::{
    caller::{CacheCaller, PATIENCE},
    endpoint::Conduct,
    ledger::{Change, LANGUAGES, Ledger, Means, Page, Question, Resource, Scope},
    operator::KEY_CLIENTS,
    promises,
    run::{CacheRun, READY},
};
use crate::{
    history::History,
    invariants::Violation,
    rng::SeededRng,
    scenarios::cluster::{
        TICK,
        plan::{ClusterPlan, Fault, FaultKind, NodePlace},
    },
    shim,
    trace::Trace,
};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

const NODES: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
const ENDPOINT: &str = "shop";

const CALLERS: usize = 1_000;

/// How many of the callers at each node take part in the third wave, and in the fourth, where each
/// asks for a response of its own.
const UNSTORABLE_PER_NODE: usize = 20;
const KEYS_IN_FAULT: usize = 40;

const RESPONSE_TIME: Duration = Duration::from_millis(300);

/// The time allowed for connections and messages between the caller, its node, the cache key's
/// owner and the endpoint.
const TRAVEL_TIME: Duration = Duration::from_millis(200);

/// The time within which nodes notice a failed peer. A link counts as silent after a second, and
/// links are checked four times a second.
const NOTICED_WITHIN: Duration = Duration::from_millis(1_500);

const WAVES: [Duration; 4] = [
    READY,
    Duration::from_millis(6_500),
    Duration::from_millis(7_500),
    Duration::from_secs(9),
];
const PURGED: Duration = Duration::from_secs(6);

/// How much earlier than the other nodes one node gets its requests, so that it is the one that
/// fetches for the region.
const HEAD_START: Duration = Duration::from_millis(100);

/// What one wave has shown, without the requests at the node that fails.
#[derive(Clone, Copy, Default, Debug)]
struct WaveFindings {
    fetches: usize,
    served: usize,
    slowest: Duration,
}

/// Returns a summary and the broken invariants.
pub(crate) fn run(seed: u64, trace: &Trace, history: &History) -> (String, Vec<Violation>) {
    let mut rng = SeededRng::named(seed, "stampede");
    let (failing, freezes, fetches) = (
        rng.below(NODES.len()),
        seed.is_multiple_of(2),
        matches!(seed % 4, 1 | 2),
    );

    // An owner may also fail just before it is asked.
    let fails = if fetches {
        WAVES[3] + rng.millis(0..=150)
    } else {
        WAVES[3] - HEAD_START + rng.millis(0..=400)
    };

    let ends = WAVES[3] + PATIENCE + TRAVEL_TIME;
    let plan = Arc::new(plan(Fault {
        kind: fault(failing, freezes),
        begins: fails,
        ends,
    }));

    let mut run = CacheRun::new(
        seed,
        &plan,
        TICK,
        Conduct::Steady(RESPONSE_TIME),
        trace,
        history,
    );

    // The keys, and so their owners, depend on the path.
    let first_item = 1 + rng.below(1_000_000);
    let wanted = Resource {
        page: if rng.one_in(2) {
            Page::Plain
        } else {
            Page::Varied
        },
        item: first_item + KEYS_IN_FAULT,
    };
    let scope = Scope {
        page: None,
        item: Some(wanted.item),
    };

    run.ledger.lock().changes.push(Change::new(
        PURGED,
        rng.below(NODES.len()),
        scope,
        Means::Purge,
    ));

    let caller = |number: usize| {
        let (node, place) = (number % NODES.len(), number / NODES.len());
        let mut reads = vec![(WAVES[0], wanted), (WAVES[1], wanted)];
        reads.extend((place < UNSTORABLE_PER_NODE).then_some((
            WAVES[2],
            Resource {
                page: Page::Unstorable,
                item: first_item,
            },
        )));

        let last_wave = if node == failing {
            fetches.then_some(WAVES[3] - HEAD_START)
        } else {
            Some(WAVES[3])
        };

        reads.extend(last_wave.filter(|_| place < KEYS_IN_FAULT).map(|at| {
            (
                at,
                Resource {
                    page: Page::Plain,
                    item: first_item + place,
                },
            )
        }));

        call(run.caller(node), number % KEY_CLIENTS.len(), reads)
    };

    let callers: Vec<_> = (0..CALLERS).map(caller).collect();
    let ended = run.play(callers, ends);
    let ledger = run.ledger.lock();
    let waves = [0, 1, 2, 3].map(|wave| findings(&ledger, wave, failing));
    let mut broken = Vec::from_iter(ended.err());
    broken.extend(promises::content_violations(&ledger, &plan));
    broken.extend(violations(&waves));

    (summary(&waves), broken)
}

fn fault(node: usize, freezes: bool) -> FaultKind {
    let others: Vec<&str> = NODES
        .into_iter()
        .filter(|name| *name != NODES[node])
        .chain([ENDPOINT])
        .collect();

    if freezes {
        FaultKind::cut("around a frozen node", &[NODES[node]], &others, false)
    } else {
        FaultKind::Crash { node, power: false }
    }
}

fn plan(fault: Fault) -> ClusterPlan {
    let places = vec![
        NodePlace {
            region: 0,
            zone: 1,
            starts: Duration::ZERO
        };
        NODES.len()
    ];

    ClusterPlan {
        nodes: NODES.to_vec(),
        places,
        endpoints: vec![ENDPOINT],
        seeds: vec![0],
        faults: vec![fault],
        ..ClusterPlan::default()
    }
}

async fn call(mut caller: CacheCaller, key: usize, reads: Vec<(Duration, Resource)>) {
    for (at, resource) in reads {
        sleep(at.saturating_sub(shim::elapsed())).await;
        caller
            .read(Question {
                resource,
                key,
                language: LANGUAGES[0],
            })
            .await;
    }
}

fn findings(ledger: &Ledger, wave: usize, failing: usize) -> WaveFindings {
    let span = WAVES[wave] - HEAD_START
        ..WAVES
            .get(wave + 1)
            .map_or(Duration::MAX, |next| *next - HEAD_START);
    let reads = || {
        ledger
            .reads
            .iter()
            .filter(|read| span.contains(&read.began) && (wave < 3 || read.node != failing))
    };

    WaveFindings {
        fetches: ledger
            .fetches
            .iter()
            .filter(|at| span.contains(*at))
            .count(),
        served: reads().filter(|read| read.answer.is_some()).count(),
        slowest: reads().map(|read| read.took).max().unwrap_or_default(),
    }
}

fn summary(waves: &[WaveFindings; 4]) -> String {
    let describe = |(name, wave): (&str, &WaveFindings)| {
        format!(
            "{name}: {} by {} fetches in {:?}",
            wave.served, wave.fetches, wave.slowest
        )
    };

    ["cold", "purged", "unstorable", "with a fault"]
        .into_iter()
        .zip(waves)
        .map(describe)
        .collect::<Vec<_>>()
        .join(", ")
}

fn violations(waves: &[WaveFindings; 4]) -> Vec<Violation> {
    let [cold, purged, unstorable, with_fault] = waves;
    let has_one_fetch = |wave: &WaveFindings| {
        wave.fetches == 1 && wave.served == CALLERS && wave.slowest <= RESPONSE_TIME + TRAVEL_TIME
    };

    let two_responses = 2 * RESPONSE_TIME + TRAVEL_TIME;
    let promises = [
        (
            146,
            "1,000 misses at once in a region are served by one fetch, and after a purge by one \
             more",
            has_one_fetch(cold) && has_one_fetch(purged),
        ),
        (
            147,
            "a response that cannot be stored takes at most two response times, and is fetched for \
             each caller",
            unstorable.served == UNSTORABLE_PER_NODE * NODES.len()
                && unstorable.fetches == unstorable.served
                && unstorable.slowest <= two_responses,
        ),
        (
            148,
            "a node that dies or freezes fails no request at another, and delays none for longer \
             than it takes to notice that",
            with_fault.served == KEYS_IN_FAULT * (NODES.len() - 1)
                && with_fault.slowest <= NOTICED_WITHIN + two_responses,
        ),
    ];

    promises
        .into_iter()
        .filter(|(.., holds)| !holds)
        .map(|(number, sentence, _)| Violation::new(number, sentence, summary(waves)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_just_beyond_a_bound_break_its_invariant() {
        let wave = |fetches, served, millis| WaveFindings {
            fetches,
            served,
            slowest: Duration::from_millis(millis),
        };

        let sound = [
            wave(1, 1_000, 500),
            wave(1, 1_000, 500),
            wave(200, 200, 800),
            wave(400, 360, 2_300),
        ];
        assert_eq!(violations(&sound), []);

        for (index, found, expected) in [
            (0, wave(2, 1_000, 500), 146),
            (0, wave(1, 999, 500), 146),
            (1, wave(0, 1_000, 500), 146),
            (1, wave(1, 1_000, 501), 146),
            (2, wave(199, 200, 800), 147),
            (2, wave(200, 200, 801), 147),
            (3, wave(400, 359, 2_300), 148),
            (3, wave(400, 360, 2_301), 148),
        ] {
            let mut waves = sound;
            waves[index] = found;
            assert_eq!(
                violations(&waves)
                    .iter()
                    .map(|violation| violation.number)
                    .collect::<Vec<_>>(),
                [expected]
            );
        }
    }
}
