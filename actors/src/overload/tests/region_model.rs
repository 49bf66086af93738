//! Simulates the nodes of a region in front of a service with a fixed number of worker slots and a
//! queue, in steps of a millisecond.

use crate::overload::*;
use cluster::{load::LoadMessage, stable_hash};
use config::{Importance, LimitMode, OverloadPolicy};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

pub(super) const ENFORCE: Option<OverloadPolicy> = Some(OverloadPolicy {
    mode: LimitMode::Enforce,
    latency: None,
});

/// Caller ids from this number on stand for deliveries from a message queue.
pub(super) const DELIVERIES: u64 = 1 << 63;

pub(super) struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    pub(super) fn share(&mut self) -> f64 {
        ((self.next() >> 11) as f64 + 0.5) / (1u64 << 53) as f64
    }

    pub(super) fn below(&mut self, count: u64) -> u64 {
        self.next() % count
    }

    /// A time whose 99th percentile is ten times its median.
    pub(super) fn long_tailed(&mut self, median: f64) -> f64 {
        let normal =
            (-2.0 * self.share().ln()).sqrt() * (std::f64::consts::TAU * self.share()).cos();
        median * (normal * 10f64.ln() / 2.326).exp()
    }
}

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) importance: Importance,
    pub(super) caller: u64,
    pub(super) route: usize,
    /// The time that the service needs to process the request, in seconds.
    pub(super) work: f64,
    /// Whether the request occupies one of the service's worker slots. A long poll and a fast error
    /// do not.
    pub(super) is_queued: bool,
    pub(super) is_error: bool,
}

impl Request {
    /// Creates a request from one of a thousand callers. One request in ten has critical
    /// importance.
    pub(super) fn usual(work: f64, random: &mut Random) -> Self {
        let importance = if random.below(10) == 0 {
            Importance::Critical
        } else {
            Importance::Normal
        };

        Self {
            importance,
            caller: random.below(1_000),
            route: 0,
            work,
            is_queued: true,
            is_error: false,
        }
    }
}

pub(super) struct Outcome {
    pub(super) at: f64,
    pub(super) request: Request,
    /// The request's latency in seconds; `None` if the request was refused.
    pub(super) latency: Option<f64>,
}

pub(super) struct Model {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    pub(super) places: usize,
    pub(super) policy: Option<OverloadPolicy>,
    pub(super) seconds: f64,
    /// A request is given up after this many seconds. The service works on it all the same.
    pub(super) deadline: f64,
    /// The requests per second, as a function of time.
    pub(super) rate: fn(f64) -> f64,
    pub(super) request: fn(f64, &mut Random) -> Request,
    /// As a function of time: how many deliveries a message queue at the first node may have in
    /// flight, and the seconds of work for each.
    pub(super) backlog: fn(f64) -> (usize, f64),
    /// Returns the side of a network partition that a node is on at a given time; `None` while the
    /// node is down.
    pub(super) side: fn(usize, f64) -> Option<usize>,
}

impl Default for Model {
    /// A service with a capacity of 400 requests a second. It gets 200 a second, and 1,200 from
    /// second 12 to 24.
    fn default() -> Self {
        Self {
            seed: 1,
            nodes: 1,
            places: 20,
            policy: ENFORCE,
            seconds: 30.0,
            deadline: 60.0,
            rate: |at| {
                if (12.0..24.0).contains(&at) {
                    1_200.0
                } else {
                    200.0
                }
            },
            request: |_, random| Request::usual(0.05, random),
            backlog: |_| (0, 0.0),
            side: |_, _| Some(0),
        }
    }
}

pub(super) struct Run {
    pub(super) outcomes: Vec<Outcome>,
    /// The service's load status as the last node sees it.
    pub(super) status: LoadStatus,
}

struct ModelNode {
    name: Arc<str>,
    load: Arc<ServiceLoad>,
    routes: [Arc<RouteLoad>; 2],
    region: RegionLoad,
    phase: u64,
}

impl Model {
    #[expect(clippy::disallowed_methods, reason = "an instant to count from")]
    pub(super) fn run(&self) -> Run {
        let start = Instant::now();
        let mut random = Random(self.seed);
        let mut nodes: Vec<_> = (0..self.nodes)
            .map(|number| self.node(number, &mut random))
            .collect();

        let mut free_at: BinaryHeap<_> = (0..self.places).map(|_| Reverse(0u64)).collect();
        let mut answers = BinaryHeap::<Reverse<(u64, usize, usize)>>::new();
        let mut messages = VecDeque::<(usize, usize, LoadMessage)>::new();
        let mut outcomes = Vec::<Outcome>::new();
        let mut next_arrival = 0.0;
        let mut delivering = 0;
        let mut next_delivery = 0.0;

        for milli in 0..(self.seconds * 1e3) as u64 {
            let at = milli as f64 / 1e3;
            let now = start + Duration::from_millis(milli);
            while let Some(Reverse((_, node, outcome))) = answers
                .peek()
                .copied()
                .filter(|Reverse((due, ..))| *due <= milli * 1_000)
            {
                answers.pop();
                let Outcome {
                    request, latency, ..
                } = &outcomes[outcome];
                let ModelNode { load, routes, .. } = &nodes[node];
                load.end();
                delivering -= usize::from(request.caller >= DELIVERIES);

                match latency.unwrap_or_default() {
                    latency if latency > self.deadline => load.fail(
                        &routes[request.route],
                        Duration::from_secs_f64(self.deadline),
                    ),
                    latency => routes[request.route]
                        .record(Duration::from_secs_f64(latency), request.is_error),
                }
            }

            while next_arrival <= at || delivering < (self.backlog)(at).0 && next_delivery <= at {
                let (request, chosen) = if next_arrival <= at {
                    next_arrival -= random.share().ln() / (self.rate)(at);
                    (
                        (self.request)(at, &mut random),
                        random.below(self.nodes as u64) as usize,
                    )
                } else {
                    let usual = Request::usual((self.backlog)(at).1, &mut random);
                    let caller = DELIVERIES | random.next();
                    (
                        Request {
                            importance: Importance::Background,
                            caller,
                            route: 1,
                            ..usual
                        },
                        0,
                    )
                };

                let node = (chosen..)
                    .map(|node| node % self.nodes)
                    .find(|node| (self.side)(*node, at).is_some())
                    .expect("a node is up");
                let load = &nodes[node].load;
                let caller = stable_hash(&[&request.caller.to_le_bytes()]);
                let verdict = self.policy.map_or(Verdict::Pass, |_| {
                    load.admit(request.importance, caller, || random.next())
                });
                let is_refused = verdict != Verdict::Pass
                    && self
                        .policy
                        .is_some_and(|policy| policy.mode == LimitMode::Enforce);

                if request.caller >= DELIVERIES {
                    (delivering, next_delivery) = if is_refused {
                        (delivering, at + 0.05)
                    } else {
                        (delivering + 1, at)
                    };
                }

                let latency = (!is_refused).then(|| {
                    let begins = if request.is_queued {
                        free_at.pop().expect("a place").0.max(milli * 1_000)
                    } else {
                        milli * 1_000
                    };

                    let ends = begins + (request.work * 1e6) as u64;
                    free_at.extend(request.is_queued.then_some(Reverse(ends)));
                    answers.push(Reverse((
                        ends.min(((at + self.deadline) * 1e6) as u64),
                        node,
                        outcomes.len(),
                    )));
                    load.begin();
                    ends as f64 / 1e6 - at
                });

                outcomes.push(Outcome {
                    at,
                    request,
                    latency,
                });
            }

            for (from, to, message) in std::mem::take(&mut messages) {
                if (self.side)(from, at) == (self.side)(to, at) {
                    let from = nodes[from].name.clone();
                    nodes[to].region.receive(&from, message, now);
                }
            }

            for node in 0..self.nodes {
                if milli % TICK.as_millis() as u64 == nodes[node].phase
                    && (self.side)(node, at).is_some()
                {
                    // Links notice a change after a second.
                    let heard: Vec<_> = (0..self.nodes)
                        .filter(|other| {
                            (self.side)(*other, at - 1.0) == (self.side)(node, at - 1.0)
                        })
                        .collect();
                    let members = RegionMembers {
                        decider: (heard[0] != node).then(|| nodes[heard[0]].name.clone()),
                        count: heard.len() as u32,
                    };

                    match nodes[node].region.tick(
                        &members,
                        now,
                        UNIX_EPOCH + Duration::from_millis(milli),
                    ) {
                        Outgoing::ToDecider(_, message) => {
                            messages.push_back((node, heard[0], message))
                        }
                        Outgoing::ToRegion(message) => messages
                            .extend(heard[1..].iter().map(|to| (node, *to, message.clone()))),
                    }
                }
            }
        }

        Run {
            outcomes,
            status: nodes[self.nodes - 1].load.status(),
        }
    }

    fn node(&self, number: usize, random: &mut Random) -> ModelNode {
        let load = ServiceLoad::new("shop");
        let mut region = RegionLoad::default();
        let routes = ["first", "second"].map(|route| load.route(route));
        region.set_service(&load, self.policy);
        ModelNode {
            name: number.to_string().into(),
            load,
            routes,
            region,
            phase: random.below(TICK.as_millis() as u64),
        }
    }
}

impl Run {
    pub(super) fn during(&self, seconds: Range<f64>) -> impl Iterator<Item = &Outcome> {
        self.outcomes
            .iter()
            .filter(move |outcome| seconds.contains(&outcome.at))
    }

    /// Requests per second that were answered within `in_time`.
    pub(super) fn goodput(&self, seconds: Range<f64>, in_time: f64) -> f64 {
        self.during(seconds.clone())
            .filter(|outcome| outcome.is_good(in_time))
            .count() as f64
            / (seconds.end - seconds.start)
    }

    /// The share of these requests that was answered within `in_time`.
    pub(super) fn share_good(
        &self,
        seconds: Range<f64>,
        in_time: f64,
        which: impl Fn(&Request) -> bool,
    ) -> f64 {
        let chosen: Vec<_> = self
            .during(seconds)
            .filter(|outcome| which(&outcome.request))
            .collect();
        chosen
            .iter()
            .filter(|outcome| outcome.is_good(in_time))
            .count() as f64
            / chosen.len() as f64
    }

    pub(super) fn share_refused(&self) -> f64 {
        1.0 - self.share_good(0.0..f64::MAX, f64::MAX, |_| true)
    }
}

impl Outcome {
    fn is_good(&self, in_time: f64) -> bool {
        self.latency.is_some_and(|latency| latency <= in_time)
    }
}
