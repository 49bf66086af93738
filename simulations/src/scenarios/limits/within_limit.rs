//! Checks that a key which one ideal bucket never refuses gets no refusal from a cluster.
//!
//! Callers send evenly, at random or in batches, and move between nodes and regions, while nodes
//! are killed, stalled and replaced. A caller leaves out each request that the ideal bucket would
//! refuse, so random callers come as close to the limit as is possible.

use super::{per_hour, per_minute, per_second, seconds};
use crate::{
    invariants::Violation,
    limit_cluster::{IdealBuckets, LimitCluster, LimitClusterSetup},
    rng::SeededRng,
    trace::Trace,
};
use config::Rate;
use std::time::Duration;

/// Rates per second, each with its burst.
const LIMITS: [(u64, u64); 9] = [
    (100, 100),
    (100, 20),
    (30, 30),
    (1_000, 100),
    (10, 10),
    (10, 100),
    (2, 10),
    (2, 2),
    (3, 3),
];

/// Rates whose bursts the callers use up, because little is refilled during a trial.
const SLOW_LIMITS: [(Rate, u64); 4] = [
    (per_hour(20), 20),
    (per_hour(8), 8),
    (per_minute(120), 120),
    (per_hour(300), 300),
];

/// A node rounds the time for a token up to its ticks. With a rate such as 3/s, it lacks a
/// few nanoseconds for a request in the very millisecond in which the token is complete.
const ROUNDED_RATE: f64 = 0.999_99;

const CALLERS: usize = 6;

/// How long callers send before a fault, and after it.
const CALM: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    Kill,
    Stall,
    /// A stall that lasts until other nodes have taken over keys.
    LongStall,
    Rollout,
    /// Each caller exceeds its limit once. Refusals count from when it has repaid that.
    Excess,
    /// One of two or three regions dies. Callers use up to the shares of the others.
    RegionLoss,
}

#[derive(Clone, Copy, Debug)]
enum Arrivals {
    Even,
    Random,
    Batches(u64),
}

#[derive(Clone, Copy, Debug)]
enum Movement {
    /// The caller moves only when its node stops serving.
    Stays,
    NextNodeEachTime,
    AnyNodeForEachRequest,
    NextNodeEvery(Duration),
}

#[derive(Debug)]
struct Caller {
    arrivals: Arrivals,
    movement: Movement,
    /// Requests per second.
    rate: f64,
    node: usize,
    moved_at: Duration,
    sends_at: Duration,
    sent: u64,
    refused_at: Vec<Duration>,
    excused_until: Duration,
}

/// One cluster with its callers.
struct Trial {
    cluster: LimitCluster,
    /// The rate, and the burst.
    limit: (Rate, u64),
    nodes: usize,
    regions: usize,
    callers: Vec<Caller>,
    ideal: IdealBuckets,
    rng: SeededRng,
}

/// Plays each kind of fault under a fast rate and some under a slow one, in a cluster and with callers that the seed chooses.
pub(crate) fn run(seed: u64, trace: &Trace) -> Vec<Violation> {
    let mut violations = Vec::new();
    let fast_limits = LIMITS.map(|(rate, burst)| (per_second(rate), burst));
    for (fault, limits, name) in [
        (Fault::None, &fast_limits[..], ""),
        (Fault::Kill, &fast_limits, ""),
        (Fault::Stall, &fast_limits, ""),
        (Fault::Rollout, &fast_limits, ""),
        (Fault::RegionLoss, &fast_limits, ""),
        (Fault::Excess, &fast_limits, ""),
        (Fault::None, &SLOW_LIMITS, "slow"),
        (Fault::Kill, &SLOW_LIMITS, "slow"),
        (Fault::Stall, &SLOW_LIMITS, "slow"),
        (Fault::LongStall, &SLOW_LIMITS, "slow"),
    ] {
        let mut rng = SeededRng::named(seed, &format!("{name}{fault:?}"));
        let (rate, burst) = *rng.pick(limits);
        let mut trial = Trial::new(rate, burst, fault, rng);
        trial.play(fault);

        let Trial { nodes, regions, .. } = trial;
        for caller in &trial.callers {
            let line = format!(
                "{fault:?}, {nodes} nodes in {regions} regions, {rate} with burst {burst}: {}",
                caller.describe()
            );
            trace.line("limits", &line);
            if !caller.refused_at.is_empty() {
                violations.push(Violation::new(
                    209,
                    "a key that one ideal bucket never refuses is not refused",
                    line,
                ));
            }
        }
    }
    violations
}

impl Trial {
    fn new(rate: Rate, burst: u64, fault: Fault, mut rng: SeededRng) -> Self {
        let (regions, usable) = match fault {
            Fault::RegionLoss => *rng.pick(&[(2, 0.5), (3, 2.0 / 3.0)]),
            _ => (1 + rng.below(3), 1.0),
        };
        let nodes = regions * (3 + rng.below(2));
        let cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst,
            callers: CALLERS,
            ..LimitClusterSetup::new(rng.draw(), nodes, regions)
        });

        let usable_rate = Rate {
            per: rate.per.div_f64(usable * ROUNDED_RATE),
            ..rate
        };
        let usable_burst = (burst as f64 * usable) as u64;
        let pace = if SLOW_LIMITS.contains(&(rate, burst)) {
            usable_rate.per_second() + burst as f64 / CALM.as_secs_f64() / 1.5
        } else {
            usable_rate.per_second()
        };

        let mut callers = Vec::new();
        for _ in 0..CALLERS {
            callers.push(Caller::draw(pace, usable_burst, nodes, &mut rng));
        }

        let ideal = IdealBuckets::new(usable_rate, usable_burst, CALLERS);
        Self {
            cluster,
            limit: (rate, burst),
            nodes,
            regions,
            callers,
            ideal,
            rng,
        }
    }

    fn play(&mut self, fault: Fault) {
        let before = CALM + self.rng.millis(0..=1_000);
        self.send_for(before);

        let victim = self.rng.below(self.nodes);
        match fault {
            Fault::None => self.send_for(CALM),
            Fault::Excess => self.exceed_once(),
            Fault::Kill => self.kill(victim),
            Fault::Stall => self.stall(victim),
            Fault::LongStall => self.stall_for_long(victim),
            Fault::Rollout => self.roll_out(),
            Fault::RegionLoss => self.lose_region(victim % self.regions),
        }

        self.send_for(CALM);
    }

    fn exceed_once(&mut self) {
        let (rate, burst) = self.limit;
        for (number, caller) in self.callers.iter_mut().enumerate() {
            for _ in 0..burst + burst / 3 {
                self.ideal.take(number, self.cluster.now);
                self.cluster.ask_for(number, caller.node % self.nodes, 0);
            }

            // The cluster may have admitted all of them, and only the unused rate repays them.
            let repaid_in = 2.0 * burst as f64 / (rate.per_second() - caller.rate);
            caller.excused_until = self.cluster.now + seconds(3.0 + repaid_in);
        }

        self.send_for(2 * CALM);
    }

    fn kill(&mut self, node: usize) {
        self.cluster.kill(node);
        let unnoticed = self.rng.millis(2_000..=6_000);
        self.send_for(unnoticed);

        self.cluster.update_visibility();
        self.send_for(seconds(3.0));

        self.cluster.restart(node);
        self.cluster.update_visibility();
    }

    fn stall(&mut self, node: usize) {
        self.cluster.stall(node);
        let lasts = self.rng.millis(200..=4_000);
        self.send_for(lasts);
        self.cluster.resume(node);
    }

    fn stall_for_long(&mut self, node: usize) {
        self.cluster.stall(node);
        self.send_for(seconds(2.0));

        self.cluster.lose_links(node);
        let unnoticed = self.rng.millis(0..=3_000);
        self.send_for(unnoticed);

        if !self.rng.one_in(3) {
            self.cluster.declare_gone(node);
        }
        let lasts = self.rng.millis(500..=3_000);
        self.send_for(lasts);

        for from in 0..self.nodes {
            if self.rng.one_in(2) {
                self.cluster.close_link(from, node);
            }
        }
        self.cluster.resume(node);
        let unnoticed = self.rng.millis(0..=1_000);
        self.send_for(unnoticed);
        self.cluster.declare_back(node);
    }

    fn roll_out(&mut self) {
        for node in 0..self.nodes {
            self.cluster.drain(node);
            self.send_for(seconds(0.5));

            self.cluster.leave(node);
            self.send_for(seconds(0.3));

            self.cluster.restart(node);
            self.cluster.update_visibility();
            let settles = self.rng.millis(200..=1_000);
            self.send_for(settles);
        }
    }

    fn lose_region(&mut self, region: usize) {
        for node in (region..self.nodes).step_by(self.regions) {
            self.cluster.kill(node);
        }
        for other in (0..self.regions).filter(|other| *other != region) {
            self.cluster.cut(region, other);
        }

        self.send_for(seconds(12.0));
    }

    fn send_for(&mut self, duration: Duration) {
        let until = self.cluster.now + duration;
        while self.cluster.now < until {
            self.cluster.tick();
            for caller in 0..CALLERS {
                while self.callers[caller].sends_at <= self.cluster.now {
                    self.send(caller);
                }
            }
        }
    }

    /// Sends the next request or batch of a caller.
    fn send(&mut self, number: usize) {
        let now = self.cluster.now;
        let caller = &mut self.callers[number];
        let count = caller.plan_next(&mut self.rng);
        if caller.moves(now) {
            caller.node += 1;
            caller.moved_at = now;
        }

        for _ in 0..count {
            let (is_within_limit, _) = self.ideal.take(number, now);
            if !is_within_limit {
                continue;
            }

            if matches!(caller.movement, Movement::AnyNodeForEachRequest) {
                caller.node = self.rng.below(self.nodes);
            }
            while !self.cluster.is_serving(caller.node % self.nodes) {
                caller.node += 1;
            }

            caller.sent += 1;
            let is_admitted = self.cluster.ask_for(number, caller.node % self.nodes, 0);
            if !is_admitted && now >= caller.excused_until {
                caller.refused_at.push(now);
            }
        }
    }
}

impl Caller {
    fn draw(rate: f64, burst: u64, nodes: usize, rng: &mut SeededRng) -> Self {
        let batch = Arrivals::Batches(rng.between(burst.div_ceil(3)..=burst));
        let staying = Movement::NextNodeEvery(rng.millis(100..=4_000));
        Self {
            arrivals: *rng.pick(&[Arrivals::Even, Arrivals::Random, batch, batch]),
            movement: *rng.pick(&[
                Movement::Stays,
                Movement::NextNodeEachTime,
                Movement::AnyNodeForEachRequest,
                staying,
            ]),
            rate: rate * (0.3 + 0.65 * rng.fraction()),
            node: rng.below(nodes),
            moved_at: Duration::ZERO,
            sends_at: rng.millis(1..=1_000),
            sent: 0,
            refused_at: Vec::new(),
            excused_until: Duration::ZERO,
        }
    }

    /// Sets the time of the next requests, and returns how many are sent now.
    fn plan_next(&mut self, rng: &mut SeededRng) -> u64 {
        let (count, intervals) = match self.arrivals {
            Arrivals::Even => (1, 1.0),
            Arrivals::Random => (1, rng.pause()),
            Arrivals::Batches(size) => (size, size as f64),
        };
        self.sends_at += seconds(intervals / self.rate);
        count
    }

    fn moves(&self, now: Duration) -> bool {
        match self.movement {
            Movement::Stays | Movement::AnyNodeForEachRequest => false,
            Movement::NextNodeEachTime => true,
            Movement::NextNodeEvery(interval) => now >= self.moved_at + interval,
        }
    }

    fn describe(&self) -> String {
        let Self {
            rate,
            arrivals,
            movement,
            sent,
            ..
        } = self;
        let first = self
            .refused_at
            .first()
            .map(|at| format!(", the first at {at:?}"));
        format!(
            "{rate:.1}/s, {arrivals:?}, {movement:?}: {} of {sent} refused{}",
            self.refused_at.len(),
            first.unwrap_or_default()
        )
    }
}
