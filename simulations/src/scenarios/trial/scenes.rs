//! The scenes: faults that operators can try on their configuration, with times in seconds.

use super::{
    super::{
        cluster::plan::{ClusterPlan, Fault, FaultKind, between},
        spike::SpikeTimes,
    },
    guessers, spiked_services,
};
use crate::{rng::SeededRng, world::DiskFault};
use std::{fmt, time::Duration};

/// A scene that can run on an operator's configuration.
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(super) write: fn(&mut TrialScript),
}

pub(crate) const SCENES: [Scene; 24] = [
    Scene {
        name: "partition",
        about: "Two regions cannot reach each other for half a minute",
        write: |script| script.during(15, 45, script.apart(0, 1)),
    },
    Scene {
        name: "islands",
        about: "No region can reach any other for half a minute",
        write: |script| {
            for one in 0..script.plan.regions() {
                for two in one + 1..script.plan.regions() {
                    script.during(15, 45, script.apart(one, two));
                }
            }
        },
    },
    Scene {
        name: "region-loss",
        about: "A region is gone with all that is in it, and comes back",
        write: |script| {
            script.during(15, 45, FaultKind::Loss { region: 1 });
            for node in script.plan.nodes_of(1).collect::<Vec<_>>() {
                script.during(15, 45, FaultKind::Crash { node, power: true });
            }
        },
    },
    Scene {
        name: "rolling",
        about: "Every node is restarted, one after the other",
        write: |script| {
            for (node, at) in (0..script.plan.nodes.len()).zip((15..).step_by(16)) {
                script.during(at, at + 8, FaultKind::Restart { node });
            }
        },
    },
    Scene {
        name: "cold-start",
        about: "All nodes lose power at once, and start from their disks",
        write: |script| {
            for (node, back) in (0..script.plan.nodes.len()).zip(17..) {
                script.during(15, back, FaultKind::Crash { node, power: true });
            }
        },
    },
    Scene {
        name: "reloads",
        about: "The file is replaced every two seconds, every other time by one with mistakes, \
                while nodes are restarted",
        write: |script| {
            for (at, sound) in (15..45).step_by(2).zip([false, true].into_iter().cycle()) {
                script.during(at, at + 1, FaultKind::Edit { sound });
            }

            // Two nodes restart meanwhile, with whatever file they have at that time.
            script.during(
                20,
                24,
                FaultKind::Crash {
                    node: 0,
                    power: false,
                },
            );
            script.during(30, 36, FaultKind::Restart { node: 1 });
        },
    },
    Scene {
        name: "lower-limits",
        about: "All named limits are halved for half a minute",
        write: |script| script.during(15, 45, FaultKind::Amend { percent: 50 }),
    },
    Scene {
        name: "hot-key",
        about: "One region asks for five times as much as before",
        write: |script| {
            script.demand.push(Demand {
                region: 0,
                from: 15,
                to: 45,
                times: 5.0,
            })
        },
    },
    Scene {
        name: "spike",
        about: "Services are asked for three times as much as they can answer",
        write: |script| script.spike = Some(spiked_services::TIMES),
    },
    Scene {
        name: "moving-demand",
        about: "Callers go from region to region, ten seconds in each",
        write: |script| {
            let regions = script.plan.regions();
            for (at, here) in (15..55).step_by(10).zip((0..regions).cycle()) {
                let times = |region| if region == here { regions as f64 } else { 0.0 };
                script.demand.extend((0..regions).map(|region| Demand {
                    region,
                    from: at,
                    to: at + 10,
                    times: times(region),
                }));
            }
        },
    },
    Scene {
        name: "far-away",
        about: "Words between two regions take 400 ms for half a minute",
        write: |script| {
            let paths = between(&script.plan.hosts_of(0), &script.plan.hosts_of(1), false);
            script.during(
                15,
                45,
                FaultKind::Slow {
                    what: script.between(0, 1),
                    paths,
                    latency: Duration::from_millis(400),
                },
            );
        },
    },
    Scene {
        name: "clocks",
        about: "The clock of one node after the other is wrong by an hour",
        write: |script| {
            for (node, at) in (0..script.plan.nodes.len()).zip((15..).step_by(8)) {
                script.during(
                    at,
                    at + 12,
                    FaultKind::Clock {
                        node,
                        ahead: if node % 2 == 0 { 3_600 } else { -3_600 },
                    },
                );
            }
        },
    },
    Scene {
        name: "full-disks",
        about: "No disk takes anything for half a minute, and one node crashes meanwhile",
        write: |script| {
            for node in 0..script.plan.nodes.len() {
                script.during(
                    15,
                    45,
                    FaultKind::Disk {
                        node,
                        disk_fault: DiskFault::Full,
                    },
                );
            }

            script.during(
                25,
                30,
                FaultKind::Crash {
                    node: 0,
                    power: false,
                },
            );
        },
    },
    Scene {
        name: "slow-disks",
        about: "Whatever any disk does takes half a second, for half a minute, and one node is \
                restarted meanwhile",
        write: |script| {
            for node in 0..script.plan.nodes.len() {
                script.during(
                    15,
                    45,
                    FaultKind::Disk {
                        node,
                        disk_fault: DiskFault::Slow,
                    },
                );
            }

            script.during(25, 33, FaultKind::Restart { node: 0 });
        },
    },
    Scene {
        name: "forgetful-disks",
        about: "Disks say that they have written what they have not, and one node after the other \
                loses power",
        write: |script| {
            for (node, at) in (0..script.plan.nodes.len()).zip((15..).step_by(16)) {
                script.during(
                    at - 10,
                    at + 1,
                    FaultKind::Disk {
                        node,
                        disk_fault: DiskFault::Forgetful,
                    },
                );
                script.during(at, at + 5, FaultKind::Crash { node, power: true });
            }
        },
    },
    Scene {
        name: "written-alone",
        about: "One node after the other is cut off, is given orders, and loses power before any \
                other node has received them",
        write: |script| {
            for (node, at) in (0..script.plan.nodes.len()).zip((15..).step_by(24)) {
                let one = [script.plan.nodes[node]];
                let others: Vec<&'static str> = script
                    .plan
                    .nodes
                    .iter()
                    .copied()
                    .filter(|other| *other != one[0])
                    .collect();
                script.during(
                    at,
                    at + 20,
                    FaultKind::cut(&format!("around {}", one[0]), &one, &others, false),
                );
                script.during(at + 13, at + 16, FaultKind::Crash { node, power: true });
            }
        },
    },
    Scene {
        name: "strangers",
        about: "Somebody says nonsense to every port of every node for half a minute",
        write: |script| {
            script.extra_clients.push(ExtraClient {
                by: ExtraClientKind::InvalidClient,
                from: 15,
                to: 45,
            })
        },
    },
    Scene {
        name: "invented-keys",
        about: "Somebody is another caller every few requests, for half a minute",
        write: |script| {
            script.extra_clients.push(ExtraClient {
                by: ExtraClientKind::NewKeyClient,
                from: 15,
                to: 45,
            })
        },
    },
    Scene {
        name: "bans",
        about: "Callers reach the threshold of each ban at all nodes in turn, before and while two \
                regions cannot reach each other",
        write: |script| script.during(guessers::CUT.0, guessers::CUT.1, script.apart(0, 1)),
    },
    Scene {
        name: "store",
        about: "The Redis that counts limits is gone for a while, and then it hangs",
        write: |script| {
            script.during(15, 30, FaultKind::Store);
            let store: Vec<&'static str> = script.plan.store.into_iter().collect();
            let hung = FaultKind::cut(
                "between the nodes and the store",
                &script.plan.nodes,
                &store,
                false,
            );
            script.during(50, 65, hung);
        },
    },
    Scene {
        name: "moved-endpoints",
        about: "The names of all endpoints lead to other addresses, and half a minute later nobody \
                is left at the old ones",
        write: |script| script.during(15, 45, FaultKind::Move),
    },
    Scene {
        name: "soak",
        about: "Ten minutes of everything, one after the other, as the seed wants it",
        write: |script| soak(script, 600, 30, 25),
    },
    Scene {
        name: "long-soak",
        about: "The same for an hour",
        write: |script| soak(script, 3_600, 30, 25),
    },
    Scene {
        name: "quiet-hours",
        about: "Two hours in which little is asked, and something is wrong now and then for up to \
                half an hour",
        write: |script| {
            script.plan.is_long = true;
            soak(script, 7_200, 1_800, 1_800);
        },
    },
];

/// In runs of several hours, callers send requests at the usual rate for this time after each
/// change, and then at this fraction of it.
const BUSY: Duration = Duration::from_secs(30);
const SELDOM: f64 = 0.02;

/// What reports call the spike.
pub(super) const SPIKE: &str = "three times the capacity of each service";

/// A region's demand as a multiple of the usual one, between two times in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) region: usize,
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) times: f64,
}

/// Additional clients.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExtraClientKind {
    /// Sends invalid bytes to all ports.
    InvalidClient,
    /// Changes the key by which limits identify callers every few requests.
    NewKeyClient,
}

impl fmt::Display for ExtraClientKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InvalidClient => "somebody says nonsense to every port",
            Self::NewKeyClient => "somebody invents callers",
        })
    }
}

/// When an additional client is active, in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExtraClient {
    pub(super) by: ExtraClientKind,
    pub(super) from: u64,
    pub(super) to: u64,
}

pub(super) struct TrialScript {
    /// Names of the regions.
    pub(super) regions: Vec<String>,
    pub(super) plan: ClusterPlan,
    pub(super) demand: Vec<Demand>,
    pub(super) extra_clients: Vec<ExtraClient>,
    /// With a spike, its callers take the place of the usual ones.
    pub(super) spike: Option<SpikeTimes>,
    pub(super) rng: SeededRng,
}

impl TrialScript {
    fn during(&mut self, from: u64, to: u64, kind: FaultKind) {
        self.plan.faults.push(Fault {
            kind,
            begins: Duration::from_secs(from),
            ends: Duration::from_secs(to),
        });
    }

    fn between(&self, one: usize, two: usize) -> String {
        format!("between {} and {}", self.regions[one], self.regions[two])
    }

    /// Cuts two regions off from each other.
    fn apart(&self, one: usize, two: usize) -> FaultKind {
        FaultKind::cut(
            &self.between(one, two),
            &self.plan.hosts_of(one),
            &self.plan.hosts_of(two),
            false,
        )
    }

    /// The demand of a region as a multiple of the usual one.
    pub(super) fn times(&self, region: usize, at: Duration) -> f64 {
        let now = |demand: &&Demand| {
            demand.region == region && (demand.from..demand.to).contains(&at.as_secs())
        };

        let usual = if self.plan.is_long && at - self.plan.last_change(at) > BUSY {
            SELDOM
        } else {
            1.0
        };

        self.demand
            .iter()
            .find(now)
            .map_or(usual, |demand| demand.times)
    }

    /// When callers that have slowed down send requests at the usual rate again.
    pub(super) fn busy_again_at(&self, at: Duration) -> Option<Duration> {
        if self.plan.is_long {
            self.plan.next_change(at)
        } else {
            None
        }
    }

    /// Everything unusual in the run: begin, end and description.
    pub(super) fn unusual_events(&self) -> Vec<(Duration, Duration, String)> {
        let seconds = Duration::from_secs;
        let faults = self
            .plan
            .faults
            .iter()
            .map(|fault| (fault.begins, fault.ends, self.plan.name(&fault.kind)));

        let extra_clients = self.extra_clients.iter().map(|extra_client| {
            (
                seconds(extra_client.from),
                seconds(extra_client.to),
                extra_client.by.to_string(),
            )
        });

        let asks = |demand: &Demand| {
            format!(
                "{} asks {} times as much",
                self.regions[demand.region], demand.times
            )
        };

        let demand = self.demand.iter().filter(|demand| demand.times > 1.0);
        let demand = demand.map(|demand| (seconds(demand.from), seconds(demand.to), asks(demand)));
        let spike = self
            .spike
            .map(|spike| (spike.begins, spike.ends, SPIKE.to_owned()));
        let mut all: Vec<_> = faults
            .chain(extra_clients)
            .chain(demand)
            .chain(spike)
            .collect();
        all.sort_by_key(|(from, ..)| *from);
        all
    }

    /// The beginning of the first unusual event; `None` if there is none.
    pub(super) fn begin(&self) -> Option<Duration> {
        let others = self.demand.iter().map(|demand| demand.from).chain(
            self.extra_clients
                .iter()
                .map(|extra_client| extra_client.from),
        );

        self.plan
            .faults
            .iter()
            .map(|fault| fault.begins)
            .chain(others.map(Duration::from_secs))
            .chain(self.spike.map(|spike| spike.begins))
            .min()
    }

    /// The end of the last unusual event.
    pub(super) fn end(&self) -> Duration {
        let others = self.demand.iter().map(|demand| demand.to).chain(
            self.extra_clients
                .iter()
                .map(|extra_client| extra_client.to),
        );
        self.plan
            .end()
            .max(Duration::from_secs(others.max().unwrap_or_default()))
            .max(self.spike.map_or(Duration::ZERO, |spike| spike.ends))
    }
}

/// Least time in seconds between two faults, in which the cluster has to recover.
const REST: u64 = 25;

/// Adds one random fault after the other until `until`, each up to `longest` seconds long and
/// followed by a pause of up to `rest` seconds.
fn soak(script: &mut TrialScript, until: u64, longest: u64, rest: u64) {
    let nodes = script.plan.nodes.len() as u64;
    let regions = script.plan.regions() as u64;
    let mut at = 15;
    while at < until {
        let lasts = script.rng.between(1..=longest);
        let node = script.rng.between(0..=nodes - 1) as usize;
        let region = script.rng.between(0..=regions - 1) as usize;
        let other = (region + script.rng.between(1..=regions - 1) as usize) % regions as usize;
        let kind = match script.rng.between(0..=8) {
            0 | 1 => script.apart(region, other),
            2 => FaultKind::Crash { node, power: true },
            3 => FaultKind::Restart { node },
            4 => FaultKind::Loss { region },
            5 => FaultKind::Clock { node, ahead: 600 },
            6 => FaultKind::Disk {
                node,
                disk_fault: DiskFault::Full,
            },
            7 => FaultKind::Amend {
                percent: script.rng.between(20..=300),
            },
            _ => FaultKind::Edit {
                sound: script.rng.one_in(2),
            },
        };

        // A process needs some seconds to drain.
        let lasts = if kind.ends_process().is_some() {
            lasts.max(5)
        } else {
            lasts
        };

        script.during(at, at + lasts, kind);
        at += lasts
            + if rest > REST {
                script.rng.between(REST..=rest)
            } else {
                REST
            };
    }
}
