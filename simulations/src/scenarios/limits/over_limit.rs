//! Checks that a key gets no more from a cluster without faults than its burst and its rate, plus
//! the margin and the requests that are admitted while a report is on its way.
//!
//! Callers exceed their limit with pauses, or spread requests over the nodes and then stay at one.
//! Each does so several times, so an excess that is granted anew adds up and breaks the bound.

use super::{per_hour, per_minute, per_second, seconds};
use crate::{
    invariants::Violation,
    limit_cluster::{IdealBuckets, LimitCluster, LimitClusterSetup},
    rng::SeededRng,
    trace::Trace,
};
use config::Rate;
use std::time::Duration;

/// Rates with their bursts, for callers that exceed the rate for seconds.
const FAST_LIMITS: [(Rate, u64); 7] = [
    (per_second(100), 100),
    (per_second(100), 20),
    (per_second(30), 30),
    (per_second(10), 10),
    (per_second(10), 100),
    (per_second(2), 10),
    (per_minute(120), 120),
];

/// Rates with their bursts, for callers that use up the burst.
const SLOW_LIMITS: [(Rate, u64); 4] = [
    (per_hour(1_000), 1_000),
    (per_hour(200), 200),
    (per_minute(600), 600),
    (per_minute(120), 120),
];

/// How long other nodes take at most to act on a request: in one region, and in several.
const REPORT_TIME: Duration = Duration::from_millis(150);
const REPORT_TIME_BETWEEN_REGIONS: Duration = Duration::from_millis(500);

/// The margin of the shared bucket, as the time in which the bucket gains it.
const MARGIN: Duration = Duration::from_millis(1_500);

/// The part by which a caller may get more in total than from the ideal bucket: a debt that is left
/// when it pauses is repaid by refill that the ideal bucket has no room for.
const REPAID_IN_PAUSES: f64 = 0.1;

/// The part of the burst that nodes may forget without a report, if they are chosen at random.
const FORGOTTEN_AT_RANDOM: f64 = 0.1;

/// More keys of another limit than one shard of all nodes has room to share.
const VISITORS: usize = 1_100;

/// One caller with one key in a cluster, beside an ideal bucket that gets the same requests.
struct Trial {
    cluster: LimitCluster,
    rate: Rate,
    burst: u64,
    nodes: usize,
    regions: usize,
    ideal: IdealBuckets,
    admitted: u64,
    admitted_ideally: u64,
    /// What a bucket without a bottom lacks if it is charged for each admitted request, and when.
    lacks: (f64, Duration),
    /// The most requests beyond the burst and the rate, over any time.
    excess_max: f64,
    /// The most requests a second that the caller has sent.
    pace_max: f64,
    /// The most requests that nodes may forget, because the caller spreads them unevenly.
    forgotten_max: f64,
    rng: SeededRng,
}

/// Plays each kind of caller once, in a cluster and under a limit that the seed chooses.
pub(crate) fn run(seed: u64, trace: &Trace) -> Vec<Violation> {
    type Play = fn(&mut Trial) -> String;
    let callers: [(&str, &[_], Play); 4] = [
        ("pauses", &FAST_LIMITS, Trial::exceed_with_pauses),
        ("stays", &SLOW_LIMITS, |trial| trial.spread_and_stay(2)),
        ("upgrade", &SLOW_LIMITS, Trial::stay_during_upgrade),
        ("visitors", &[(per_hour(5), 5)], Trial::follow_visitors),
    ];

    let mut violations = Vec::new();
    for (name, limits, play) in callers {
        let mut trial = Trial::new(limits, SeededRng::named(seed, name));
        let caller = play(&mut trial);
        let line = trial.describe(&caller);
        trace.line("limits", &line);
        if !trial.keeps_bounds() {
            violations.push(Violation::new(
                217,
                "a key gets no more than from one ideal bucket, but for the documented excess",
                line,
            ));
        }
    }
    violations
}

impl Trial {
    fn new(limits: &[(Rate, u64)], mut rng: SeededRng) -> Self {
        let (rate, burst) = *rng.pick(limits);
        let regions = 1 + rng.below(3);
        let nodes = regions * (3 + rng.below(2));
        let cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst,
            visitors: VISITORS * nodes / regions,
            ..LimitClusterSetup::new(rng.draw(), nodes, regions)
        });

        Self {
            cluster,
            rate,
            burst,
            nodes,
            regions,
            ideal: IdealBuckets::new(rate, burst, 1),
            admitted: 0,
            admitted_ideally: 0,
            lacks: (0.0, Duration::ZERO),
            excess_max: 0.0,
            pace_max: 0.0,
            forgotten_max: 0.0,
            rng,
        }
    }

    /// Sends at four times the rate for some seconds, pauses, and begins again.
    fn exceed_with_pauses(&mut self) -> String {
        let (on, off) = (self.rng.between(4..=8), self.rng.millis(1_000..=8_000));
        let pace = 4.0 * self.rate.per_second();
        let takes_turns = self.rng.one_in(2);
        if !takes_turns {
            self.forgotten_max = FORGOTTEN_AT_RANDOM * self.burst as f64;
        }

        // The burst lasts for the first rounds.
        for _ in 0..10 + self.burst / (pace as u64 * on / 2) {
            for request in 0..pace as usize * on as usize {
                let any = self.rng.below(self.nodes);
                self.send(if takes_turns { request } else { any }, pace);
            }
            self.pause(off);
        }

        let order = if takes_turns { "the next" } else { "any" };
        format!("{pace}/s to {order} node, {on} s on and {off:?} off")
    }

    /// Sends to several nodes so little that they need not report it, pauses, and then uses up the
    /// limit at one node.
    fn spread_and_stay(&mut self, rounds: usize) -> String {
        let refill = self.burst as f64 / self.rate.per_second();
        let pace = (self.burst as f64 / 10.0).min(50.0);
        let each = self.burst as usize / 2 / self.nodes * (6 + self.rng.below(5)) / 10;
        let spread_over = self.nodes - self.rng.below(self.nodes / 2);
        let pause = seconds(0.4 * refill * self.rng.fraction().powi(2));

        for _ in 0..rounds {
            for request in 0..each * spread_over {
                self.send(request / each, pace);
            }
            self.pause(pause);

            let node = self.rng.below(self.nodes);
            for _ in 0..2 * self.burst {
                self.send(node, pace);
            }
            self.pause(seconds(2.5 * refill));
        }

        format!("{pace}/s, {each} to each of {spread_over} nodes, and after {pause:.0?} to one")
    }

    /// Like `spread_and_stay`, while some links cannot carry what nodes have regained. That usage
    /// is forgotten anew in each round, so there is only one.
    fn stay_during_upgrade(&mut self) -> String {
        let old_nodes = 1 + self.rng.below(self.nodes - 1);
        self.cluster.use_oldest_protocol(old_nodes);
        self.forgotten_max = self.burst as f64 / 2.0;

        let caller = self.spread_and_stay(1);
        format!("{caller}, with {old_nodes} old nodes")
    }

    /// Sends slowly to one node after the other, after more keys of another limit than can be
    /// shared.
    fn follow_visitors(&mut self) -> String {
        let visitors = VISITORS * self.nodes / self.regions;
        for visitor in 0..visitors {
            self.cluster.visit(visitor % self.nodes);
            if visitor % 50 == 0 {
                self.pause(Duration::from_millis(20));
            }
        }

        let pause = self.rng.millis(0..=8_000);
        self.pause(pause);
        for request in 0..3 * self.burst as usize {
            self.send(request, 1.5);
        }

        format!("to the next node, {pause:?} after {visitors} keys of another limit")
    }

    /// Sends one request, and waits for the time of the next at `pace` requests a second.
    fn send(&mut self, node: usize, pace: f64) {
        self.pace_max = self.pace_max.max(pace);
        self.admitted_ideally += u64::from(self.ideal.take(0, self.cluster.now).0);
        if self.cluster.ask(node % self.nodes) {
            let (lacked, since) = self.lacks;
            let gained = self.rate.per_second() * (self.cluster.now - since).as_secs_f64();
            self.lacks = ((lacked - gained).max(0.0) + 1.0, self.cluster.now);
            self.excess_max = self.excess_max.max(self.lacks.0 - self.burst as f64);
            self.admitted += 1;
        }
        self.pause(seconds(1.0 / pace));
    }

    fn pause(&mut self, duration: Duration) {
        self.cluster.skip_to(self.cluster.now + duration);
    }

    fn keeps_bounds(&self) -> bool {
        let lead = self.admitted.saturating_sub(self.admitted_ideally) as f64;
        let lead_allowed = REPAID_IN_PAUSES * self.admitted_ideally as f64;
        self.excess_max <= self.excess_allowed() && lead <= lead_allowed.max(self.excess_allowed())
    }

    /// The formula of `docs/how/limits.md`.
    fn excess_allowed(&self) -> f64 {
        let report_time = match self.regions {
            1 => REPORT_TIME,
            _ => REPORT_TIME_BETWEEN_REGIONS,
        };
        let margin = self.rate.per_second() * MARGIN.as_secs_f64();
        let on_their_way = self.pace_max * report_time.as_secs_f64() + (self.nodes - 1) as f64;
        (margin + on_their_way + self.forgotten_max).ceil()
    }

    fn describe(&self, caller: &str) -> String {
        let Self {
            rate,
            burst,
            nodes,
            regions,
            admitted,
            admitted_ideally,
            excess_max,
            ..
        } = self;
        format!(
            "{nodes} nodes in {regions} regions, {rate} with burst {burst}: {caller}: \
             {admitted} admitted, {admitted_ideally} by one bucket, excess {excess_max:.1} of {}",
            self.excess_allowed()
        )
    }
}
