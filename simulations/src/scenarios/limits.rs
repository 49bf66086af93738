//! Runs one rate limit in simulated clusters, and prints a table that compares guaranteed and
//! measured values.
//!
//! Each group of rows is a [`LimitCluster`], which runs the production types on a simulated network
//! without nodes. The table is the trace. `docs/how/limits.md` gives the reasons for the bounds.

mod costs;
pub(super) mod over_limit;
mod weeks;
pub(super) mod within_limit;

use crate::{
    invariants::Violation,
    limit_cluster::{LimitCluster, LimitClusterSetup, LimitNetworkOptions, RELIABLE, RequestRate},
    rng::SeededRng,
    scenarios::ClusterSize,
    trace::Trace,
};
use config::{LimitBackend, Rate, StrictMode, StrictScope};
use std::{fmt::Display, ops::RangeInclusive, time::Duration};

/// All measurements in clusters of up to 30 nodes, or an overload of one cluster of this size.
pub(super) fn run(seed: u64, size: Option<ClusterSize>, trace: &Trace) -> Vec<Violation> {
    let mut table = MeasurementTable::new(seed, trace);
    if let Some(ClusterSize { nodes, regions }) = size {
        table.overload(
            &format!("{nodes} nodes, {regions} regions"),
            nodes.into(),
            regions.into(),
            RELIABLE,
        );
        table.few_tokens_per_node(nodes.into(), regions.into());
        return table.violations;
    }

    table.overload("3 nodes, 1 region", 3, 1, RELIABLE);
    table.overload("3 nodes, 3 regions", 3, 3, RELIABLE);
    table.overload("30 nodes, 3 regions", 30, 3, RELIABLE);
    table.overload("30 nodes, one message in ten lost", 30, 3, unreliable());
    table.few_tokens_per_node(100, 3);
    table.below_the_rate();
    table.one_node_after_the_other();
    table.simultaneous_requests();
    table.sequential(20, 1);
    table.sequential(20, 3);
    table.recorded();
    table.cut();
    table.two_regions_cut();
    table.hanging_links(1);
    table.hanging_links(2);
    table.isolated(3);
    table.isolated(5);
    table.new_key_while_cut();
    table.owners_die();
    table.two_owners();
    table.changed_rate();
    table.cut_in_part();
    table.dead_region();
    table.returning_region();
    table.refused_elsewhere();
    table.refused_elsewhere_alone();
    table.retrying_callers();
    table.redis_store();
    table.many_callers();
    table.strict(RELIABLE, 0.99);
    table.strict(unreliable(), 0.6);
    table.strict_steady(8.0);
    table.strict_steady(20.0);
    table.quotas();
    table.reported_costs();
    table.violations
}

/// Measurements that need days of simulated time.
pub(super) fn run_weeks(seed: u64, trace: &Trace) -> Vec<Violation> {
    let mut table = MeasurementTable::new(seed, trace);
    table.weeks();
    table.violations
}

fn unreliable() -> LimitNetworkOptions {
    LimitNetworkOptions {
        lost: 100,
        duplicated: 20,
        delayed: (20, 200),
        ..RELIABLE
    }
}

/// Decisions of real processes, written by `bench/cluster.py record`.
const RECORDED: &str = include_str!("limits/recorded.txt");

struct MeasurementTable<'a> {
    seed: u64,
    trace: &'a Trace,
    violations: Vec<Violation>,
}

const fn per_second(count: u64) -> Rate {
    Rate {
        count,
        per: Duration::from_secs(1),
    }
}

const fn per_minute(count: u64) -> Rate {
    Rate {
        count,
        per: Duration::from_mins(1),
    }
}

const fn per_hour(count: u64) -> Rate {
    Rate {
        count,
        per: Duration::from_hours(1),
    }
}

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// The same rate at every node, `total` requests per second together.
fn evenly(total: f64, nodes: usize) -> RequestRate {
    Box::new(move |_, _| total / nodes as f64)
}

impl<'a> MeasurementTable<'a> {
    fn new(seed: u64, trace: &'a Trace) -> Self {
        let table = Self {
            seed,
            trace,
            violations: Vec::new(),
        };
        table.line(format_args!(
            "{:56} {:28} {:>14} {:>8}",
            "what happens", "what is measured", "promised", "measured"
        ));
        table
    }
}

impl MeasurementTable<'_> {
    fn line(&self, line: impl Display) {
        self.trace.line("limits", line);
    }

    fn row(&mut self, what: &str, measure: &str, promised: RangeInclusive<f64>, measured: f64) {
        let promise = format!("{} to {}", promised.start(), promised.end());

        // The sum of an empty range of floats is -0.0.
        let measured = measured + 0.0;
        let line = format!("{what:56} {measure:28} {promise:>14} {measured:>8.3}");
        if !promised.contains(&measured) {
            self.violations.push(Violation::new(
                30,
                "a limit of a cluster keeps what its page promises",
                line.clone(),
            ));
        }

        self.line(line);
    }

    /// A cluster with a limit of 1,000 per second and a burst of 100.
    fn cluster(&self, nodes: usize, regions: usize, network: LimitNetworkOptions) -> LimitCluster {
        LimitCluster::new(LimitClusterSetup {
            network,
            ..LimitClusterSetup::new(self.seed, nodes, regions)
        })
    }

    fn overload(&mut self, what: &str, nodes: usize, regions: usize, network: LimitNetworkOptions) {
        // With fewer than 20 tokens per second for each node, random variation is larger than the
        // error of the limit.
        let rate = 1_000_u64.max(20 * nodes as u64);
        let burst = rate / 10;
        let asked = 4.0 * rate as f64;
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate: per_second(rate),
            burst,
            network,
            ..LimitClusterSetup::new(self.seed, nodes, regions)
        });
        cluster.run(seconds(25.0), &evenly(asked, nodes));

        let rate = rate as f64;
        let what = &format!("four times the rate, {what}");
        let (least, most) = cluster.log.windows(1.0, 5.0, 25.0);
        self.row(what, "any second, of the rate", 0.9..=1.05, most / rate);
        self.row(what, "the least of any second", 0.9..=1.05, least / rate);

        let (least, most) = cluster.log.windows(10.0, 5.0, 25.0);
        self.row(what, "any ten seconds", 0.99..=1.01, most / 10.0 / rate);
        self.row(
            what,
            "the least of any ten",
            0.99..=1.01,
            least / 10.0 / rate,
        );
        self.row(
            what,
            "KB/s a node",
            0.0..=1.0,
            cluster.log.bytes as f64 / nodes as f64 / 25.0 / 1_000.0,
        );
    }

    /// With about one token per second for each node, leases are portions of the requests instead
    /// of rates.
    fn few_tokens_per_node(&mut self, nodes: usize, regions: usize) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate: per_second(100),
            ..LimitClusterSetup::new(self.seed, nodes, regions)
        });
        cluster.run(seconds(35.0), &evenly(400.0, nodes));

        let (least, most) = cluster.log.windows(10.0, 5.0, 35.0);
        let what = &format!("four times 100 a second, {nodes} nodes, {regions} regions");
        self.row(what, "any ten seconds", 0.97..=1.03, most / 1_000.0);
        self.row(what, "the least of any ten", 0.97..=1.03, least / 1_000.0);
    }

    fn below_the_rate(&mut self) {
        let mut cluster = self.cluster(30, 3, RELIABLE);
        cluster.run(seconds(25.0), &evenly(800.0, 30));
        self.row(
            "four fifths of the rate, 30 nodes",
            "of what one bucket admits",
            0.997..=1.0,
            cluster.log.admitted(0.0, 25.0) / cluster.log.ideal(0.0, 25.0),
        );
    }

    /// A caller far below the limit that uses one node after the other, for longer than an empty
    /// bucket takes to fill.
    fn one_node_after_the_other(&mut self) {
        for (rate, burst, asked, seconds_played) in [(10, 100, 6.0, 60.0), (100, 100, 60.0, 30.0)] {
            let mut cluster = LimitCluster::new(LimitClusterSetup {
                rate: per_second(rate),
                burst,
                ..LimitClusterSetup::new(self.seed, 5, 2)
            });

            let mut node = 0;
            while cluster.now < seconds(seconds_played) {
                cluster.run(cluster.now + seconds(1.0 / asked), &evenly(0.0, 5));
                cluster.ask(node % 5);
                node += 1;
            }

            let admitted =
                cluster.log.admitted(0.0, seconds_played) / cluster.log.ideal(0.0, seconds_played);
            self.row(
                &format!("{asked} a second of {rate}, at one node after the other"),
                "of what one bucket admits",
                1.0..=1.0,
                admitted,
            );
        }
    }

    /// 30 requests at each of five nodes at the same instant, repeatedly.
    fn simultaneous_requests(&mut self) {
        for every in [1, 3] {
            let mut cluster = LimitCluster::new(LimitClusterSetup {
                rate: per_second(10),
                burst: 10,
                ..LimitClusterSetup::new(self.seed, 5, 2)
            });

            for volley in 0..20 {
                cluster.run(seconds(f64::from(volley * every)), &evenly(0.0, 5));
                for asked in 0..150 {
                    cluster.ask(asked % 5);
                }
            }

            let until = f64::from(20 * every);
            cluster.run(seconds(until), &evenly(0.0, 5));
            let admitted = cluster.log.admitted(5.0, until) / (10.0 * (until - 5.0));
            self.row(
                &format!("150 at once at five nodes, every {every} s"),
                "of the rate",
                0.5..=1.25,
                admitted,
            );
        }
    }

    /// One caller at random nodes, with at least a second between two requests, so that nodes have
    /// told each other of the last one.
    fn sequential(&mut self, nodes: usize, regions: usize) {
        let rate = Rate {
            count: 5,
            per: Duration::from_secs(60),
        };
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 5,
            ..LimitClusterSetup::new(self.seed, nodes, regions)
        });

        let mut rng = SeededRng::named(self.seed, "caller");
        let mut wrong = 0;
        let mut next = Duration::ZERO;
        while cluster.now < seconds(300.0) {
            cluster.tick();
            if cluster.now >= next {
                let before = cluster.log.ideal(0.0, 300.0);
                let granted = cluster.ask(rng.between(0..=nodes as u64 - 1) as usize);
                wrong += u32::from(granted != (cluster.log.ideal(0.0, 300.0) > before));
                next = cluster.now + rng.millis(1_000..=9_000);
            }
        }

        let what = format!("5 a minute, one caller, {nodes} nodes, {regions} regions");
        if regions == 1 {
            self.row(&what, "decided otherwise", 0.0..=0.0, f64::from(wrong));
        }

        // State from another region is as old as the latency. A token that became available less
        // than a tenth of a second ago may therefore be granted to the next request only, or not
        // before the end.
        let fewer = cluster.log.ideal(0.0, 300.0) - cluster.log.admitted(0.0, 300.0);
        self.row(&what, "fewer than one bucket admits", 0.0..=1.0, fewer);
    }

    /// Repeats recorded requests at the same nodes and times. The decisions have to be the same.
    fn recorded(&mut self) {
        let rate = Rate {
            count: 20,
            per: Duration::from_secs(60),
        };

        let loopback = LimitNetworkOptions {
            near: (100, 1_500),
            far: (100, 1_500),
            ..RELIABLE
        };
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 5,
            network: loopback,
            ..LimitClusterSetup::new(self.seed, 5, 2)
        });

        let no_requests = evenly(0.0, 5);
        let mut requests = 0;
        let mut wrong = 0;
        for line in RECORDED.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split(' ');
            let millis = words.next();
            let name = words.next().unwrap_or_default();
            let status = words.next();
            let millis: u64 = millis
                .and_then(|millis| millis.parse().ok())
                .expect("a line begins with a time");
            let node = ["eu-1", "us-1", "eu-2", "us-2", "eu-3"]
                .iter()
                .position(|known| *known == name)
                .expect("it is one of the five");

            // The first request must not come before the first millisecond has passed.
            cluster.run(Duration::from_millis(millis + 1), &no_requests);
            requests += 1;
            wrong += u32::from(cluster.ask(node) != (status == Some("200")));
        }

        self.row(
            &format!("{requests} requests that real processes decided"),
            "decided otherwise",
            0.0..=0.0,
            f64::from(wrong),
        );
    }

    fn cut(&mut self) {
        let mut cluster = self.cluster(30, 3, RELIABLE);
        let load = evenly(2_000.0, 30);
        cluster.run(seconds(15.0), &load);
        cluster.cut(0, 1);
        cluster.cut(0, 2);
        cluster.run(seconds(35.0), &load);
        cluster.heal();
        cluster.run(seconds(50.0), &load);

        let what = "one region of three cut off, demand as before";
        self.row(
            what,
            "while it is",
            0.97..=1.03,
            cluster.log.admitted(15.0, 35.0) / 20_000.0,
        );
        self.row(
            what,
            "the least second after it",
            0.9..=1.1,
            cluster.log.windows(1.0, 35.0, 45.0).0 / 1_000.0,
        );
    }

    /// The same demand as in `bench/cluster.py cut`.
    fn two_regions_cut(&mut self) {
        let mut cluster = self.cluster(5, 2, RELIABLE);
        let load = evenly(3_000.0, 5);
        cluster.run(seconds(15.0), &load);
        cluster.cut(0, 1);
        cluster.run(seconds(45.0), &load);

        let (least, most) = cluster.log.windows(1.0, 15.0, 45.0);
        let what = "two regions of five nodes cut from each other";
        self.row(
            what,
            "any second while they are",
            0.95..=1.05,
            most / 1_000.0,
        );

        self.row(
            what,
            "the least second while they are",
            0.95..=1.05,
            least / 1_000.0,
        );
    }

    /// All connections hang for 0.7 s, repeatedly.
    fn hanging_links(&mut self, regions: usize) {
        let mut cluster = self.cluster(5, regions, RELIABLE);
        let load = evenly(3_000.0, 5);
        cluster.run(seconds(10.0), &load);
        for round in 0..6 {
            cluster.hang_messages(seconds(0.7));
            cluster.run(seconds(15.0 + 5.0 * f64::from(round)), &load);
        }

        let what = format!("links hang for 0.7 s of every 5 s, 5 nodes, {regions} regions");
        let (least, most) = cluster.log.windows(1.0, 10.0, 40.0);
        self.row(&what, "any second", 0.95..=1.05, most / 1_000.0);
        self.row(
            &what,
            "the least of any second",
            0.95..=1.05,
            least / 1_000.0,
        );
    }

    /// The worst case: one region uses the whole rate when all regions are cut off, and then all
    /// want it.
    fn isolated(&mut self, regions: usize) {
        let mut cluster = self.cluster(30, regions, RELIABLE);
        let one: RequestRate =
            Box::new(move |node, _| if node % regions == 0 { 400.0 } else { 0.0 });
        let all = evenly(5_000.0, 30);

        cluster.run(seconds(10.0), &one);
        (0..regions)
            .flat_map(|one| (0..one).map(move |other| (one, other)))
            .for_each(|(one, other)| cluster.cut(one, other));
        cluster.run(seconds(12.0), &one);
        cluster.run(seconds(30.0), &all);
        cluster.heal();
        cluster.run(seconds(45.0), &all);

        let what = format!("all {regions} regions cut off, demand moves everywhere");
        // A region that is asked for just its share of the rate may also use its burst.
        let most = 2.0 - 1.0 / regions as f64 + 100.0 / 15_000.0;
        self.row(
            &what,
            "while they are",
            1.0..=(most * 1_000.0).ceil() / 1_000.0,
            cluster.log.admitted(15.0, 30.0) / 15_000.0,
        );

        self.row(
            &what,
            "the least second after it",
            0.9..=2.0,
            cluster.log.windows(1.0, 30.0, 45.0).0 / 1_000.0,
        );
        self.row(
            &what,
            "from a second after it on",
            0.95..=1.05,
            cluster.log.admitted(31.0, 41.0) / 10_000.0,
        );
    }

    /// The key is new when all regions are cut off, so no region knows the demand of the others.
    fn new_key_while_cut(&mut self) {
        let mut cluster = self.cluster(30, 3, RELIABLE);
        cluster.run(seconds(10.0), &evenly(0.0, 30));
        (0..3)
            .flat_map(|one| (0..one).map(move |other| (one, other)))
            .for_each(|(one, other)| cluster.cut(one, other));
        cluster.run(seconds(40.0), &evenly(5_000.0, 30));

        let what = "all 3 regions cut off, and a new key for all of them";
        self.row(
            what,
            "until members have noticed",
            1.0..=3.05,
            cluster.log.admitted(11.0, 16.0) / 5_000.0,
        );
        self.row(
            what,
            "from a second after that on",
            0.95..=1.05,
            cluster.log.admitted(17.0, 40.0) / 23_000.0,
        );
    }

    /// The owners of all regions and three other nodes die, which the others notice after two
    /// seconds.
    fn owners_die(&mut self) {
        let mut cluster = self.cluster(30, 3, RELIABLE);
        let load = evenly(3_000.0, 30);
        cluster.run(seconds(10.0), &load);

        let mut dead: Vec<usize> = (0..3)
            .filter_map(|region| cluster.owner_of(region))
            .collect();
        for other in [3, 10, 20] {
            if !dead.contains(&other) {
                dead.push(other);
            }
        }

        dead.iter().for_each(|node| cluster.kill(*node));
        cluster.run(seconds(12.0), &load);
        cluster.update_visibility();
        cluster.run(seconds(25.0), &load);
        dead.iter().for_each(|node| cluster.restart(*node));
        cluster.run(seconds(26.0), &load);
        cluster.update_visibility();
        cluster.run(seconds(35.0), &load);

        let what = "the owners and three more of 30 nodes die";
        self.row(
            what,
            "the least second of it",
            0.6..=1.0,
            cluster.log.windows(1.0, 10.0, 16.0).0 / 1_000.0,
        );
        self.row(
            what,
            "from five seconds on",
            0.97..=1.03,
            cluster.log.admitted(15.0, 25.0) / 10_000.0,
        );

        // Each of the six nodes starts with a full burst.
        self.row(
            "they come back",
            "the most of any second",
            0.9..=1.7,
            cluster.log.windows(1.0, 25.0, 35.0).1 / 1_000.0,
        );
        self.row(
            "they come back",
            "from three seconds after it on",
            0.95..=1.05,
            cluster.log.admitted(28.0, 35.0) / 7_000.0,
        );
    }

    fn two_owners(&mut self) {
        let mut cluster = self.cluster(12, 1, RELIABLE);
        let load = evenly(3_000.0, 12);
        cluster.run(seconds(10.0), &load);

        (0..12).for_each(|node| {
            cluster.set_visible(
                node,
                if node < 6 {
                    (0..6).collect()
                } else {
                    (6..12).collect()
                },
            )
        });

        cluster.run(seconds(25.0), &load);
        self.row(
            "two halves of a region, each with its owner",
            "while it is so",
            0.95..=1.5,
            cluster.log.admitted(10.0, 25.0) / 15_000.0,
        );

        (0..12).for_each(|node| {
            cluster.set_visible(
                node,
                if node < 8 {
                    (0..8).collect()
                } else {
                    (8..12).collect()
                },
            )
        });

        cluster.run(seconds(40.0), &load);
        self.row(
            "two thirds and a third of a region",
            "while it is so",
            0.95..=1.5,
            cluster.log.admitted(26.0, 40.0) / 14_000.0,
        );

        cluster.update_visibility();
        cluster.run(seconds(50.0), &load);
        self.row(
            "one owner again",
            "ten seconds after it",
            0.9..=1.05,
            cluster.log.admitted(40.0, 50.0) / 10_000.0,
        );
    }

    fn changed_rate(&mut self) {
        let mut cluster = self.cluster(30, 3, RELIABLE);
        let load = evenly(4_000.0, 30);
        cluster.run(seconds(10.0), &load);
        cluster.change_rate(per_second(500), 50);
        cluster.run(seconds(25.0), &load);
        cluster.change_rate(per_second(2_000), 200);
        cluster.run(seconds(40.0), &load);

        self.row(
            "the rate is halved",
            "from a second after it on",
            0.98..=1.02,
            cluster.log.admitted(11.0, 25.0) / 7_000.0,
        );
        self.row(
            "and made four times as much",
            "from a second after it on",
            0.98..=1.02,
            cluster.log.admitted(26.0, 40.0) / 28_000.0,
        );
    }
    /// Two of three regions cannot reach each other, or only in one direction. The third relays
    /// their messages.
    fn cut_in_part(&mut self) {
        for (what, one_way) in [
            ("two of three regions cannot reach each other", false),
            ("one cannot reach another one", true),
        ] {
            let mut cluster = self.cluster(30, 3, RELIABLE);
            let load = evenly(3_000.0, 30);
            cluster.run(seconds(10.0), &load);
            cluster.cut_one_way(0, 1);
            if !one_way {
                cluster.cut_one_way(1, 0);
            }

            cluster.run(seconds(30.0), &load);
            let (least, most) = cluster.log.windows(10.0, 10.0, 30.0);
            self.row(what, "any ten seconds", 0.98..=1.02, most / 10_000.0);
            self.row(what, "the least of any ten", 0.98..=1.02, least / 10_000.0);
        }

        let mut cluster = self.cluster(20, 2, RELIABLE);
        let load = evenly(3_000.0, 20);
        cluster.run(seconds(10.0), &load);
        cluster.cut_one_way(0, 1);
        cluster.run(seconds(30.0), &load);

        self.row(
            "one of two regions does not hear the other",
            "while it is so",
            0.75..=1.5,
            cluster.log.admitted(10.0, 30.0) / 20_000.0,
        );
    }

    /// The share of a dead region is reserved for some time and then goes to the others.
    fn dead_region(&mut self) {
        let rate = per_second(200);
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 20,
            ..LimitClusterSetup::new(self.seed, 9, 3)
        });

        let load = evenly(600.0, 9);
        cluster.run(seconds(10.0), &load);
        (0..9).step_by(3).for_each(|node| cluster.kill(node));
        cluster.cut(0, 1);
        cluster.cut(0, 2);
        cluster.run(seconds(240.0), &load);

        let what = "a region of three dies";
        self.row(
            what,
            "in the first minute",
            0.64..=0.72,
            cluster.log.admitted(12.0, 60.0) / 9_600.0,
        );
        self.row(
            what,
            "in the fourth",
            0.97..=1.03,
            cluster.log.admitted(200.0, 240.0) / 8_000.0,
        );
    }

    /// One of two regions dies and comes back, while each asks for the whole rate. The rate is so
    /// small that a few tokens between the levels of the two owners decide who gets it.
    fn returning_region(&mut self) {
        let nodes = 6;
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate: per_second(10),
            burst: 20,
            ..LimitClusterSetup::new(self.seed, nodes, 2)
        });

        let load = evenly(20.0, nodes);
        let lost = || (1..nodes).step_by(2);
        cluster.run(seconds(15.0), &load);
        lost().for_each(|node| cluster.kill(node));
        cluster.cut(0, 1);
        cluster.run(seconds(45.0), &load);
        lost().for_each(|node| cluster.restart(node));
        cluster.heal();
        cluster.update_visibility();
        cluster.run(seconds(55.0), &load);

        let mut rng = SeededRng::named(self.seed, "caller");
        let mut admitted = [0_u32; 2];
        while cluster.now < seconds(115.0) {
            cluster.skip_to(cluster.now + seconds(rng.pause() / 20.0));
            let node = rng.below(nodes);
            admitted[node % 2] += u32::from(cluster.ask(node));
        }

        self.row(
            "a region of two dies and comes back, 10 a second",
            "the lesser part of the rate",
            0.45..=0.51,
            f64::from(admitted[0].min(admitted[1])) / 600.0,
        );
    }

    /// Half of the requests are refused for another reason after the limit has granted them, and
    /// give their tokens back.
    fn refused_elsewhere(&mut self) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            refused_elsewhere: 500,
            ..LimitClusterSetup::new(self.seed, 30, 3)
        });
        cluster.run(seconds(25.0), &evenly(4_000.0, 30));

        let (least, most) = cluster.log.windows(10.0, 5.0, 25.0);
        let what = "every second request gives its token back";
        self.row(what, "any ten seconds", 0.98..=1.02, most / 10_000.0);
        self.row(what, "the least of any ten", 0.98..=1.02, least / 10_000.0);
    }

    /// Like `refused_elsewhere`, but with a single node, where the tokens return to the node's own
    /// bucket.
    fn refused_elsewhere_alone(&mut self) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            refused_elsewhere: 500,
            ..LimitClusterSetup::new(self.seed, 1, 1)
        });
        cluster.run(seconds(25.0), &evenly(4_000.0, 1));

        let (_, most) = cluster.log.windows(10.0, 5.0, 25.0);
        self.row(
            "every second request gives its token back, one node",
            "any ten seconds",
            0.98..=1.01,
            most / 10_000.0,
        );
    }

    /// Refused callers retry up to five times, so that there are several times as many requests as
    /// callers want.
    fn retrying_callers(&mut self) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            retries: 5,
            ..LimitClusterSetup::new(self.seed, 30, 3)
        });
        cluster.run(seconds(10.0), &evenly(800.0, 30));
        cluster.run(seconds(25.0), &evenly(2_000.0, 30));
        cluster.run(seconds(40.0), &evenly(800.0, 30));

        let what = "twice the rate, and who is refused retries five times";
        let (_, most) = cluster.log.windows(10.0, 11.0, 25.0);
        self.row(what, "any ten seconds", 0.98..=1.02, most / 10_000.0);

        // The sudden demand gets more than the limit in its first second, and repays that in the
        // next two. So a window has all three of them, or none.
        let first = cluster.log.admitted(10.0, 20.0);
        let (least, _) = cluster.log.windows(10.0, 13.0, 25.0);
        self.row(what, "the first ten", 0.98..=1.02, first / 10_000.0);
        self.row(what, "the least of any ten", 0.98..=1.02, least / 10_000.0);

        let admitted = cluster.log.admitted(28.0, 40.0) / cluster.log.ideal(28.0, 40.0);
        self.row(
            "and less than the rate again",
            "of what one bucket admits",
            0.97..=1.02,
            admitted,
        );
    }

    /// Redis counts the limit, fails, and comes back with its data.
    fn redis_store(&mut self) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            backend: LimitBackend::Redis,
            ..LimitClusterSetup::new(self.seed, 30, 3)
        });

        let load = evenly(3_000.0, 30);
        cluster.run(seconds(15.0), &load);
        cluster.store_answers = false;
        cluster.run(seconds(30.0), &load);
        cluster.store_answers = true;
        cluster.run(seconds(45.0), &load);

        let what = "a Redis counts";
        self.row(
            what,
            "any second",
            0.99..=1.01,
            cluster.log.windows(1.0, 1.0, 15.0).1 / 1_000.0,
        );
        self.row(
            "it is lost",
            "the most of any second",
            0.9..=2.0,
            cluster.log.windows(1.0, 15.0, 30.0).1 / 1_000.0,
        );

        self.row(
            "it is lost",
            "from five seconds on",
            0.98..=1.02,
            cluster.log.admitted(20.0, 30.0) / 10_000.0,
        );
        self.row(
            "and is back",
            "the most of any second",
            0.9..=1.2,
            cluster.log.windows(1.0, 30.0, 45.0).1 / 1_000.0,
        );
    }

    /// Each caller has its own bucket and sends twice its rate, spread over all nodes.
    fn many_callers(&mut self) {
        let callers = 300;
        let rate = per_second(10);
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            callers,
            rate,
            burst: 10,
            ..LimitClusterSetup::new(self.seed, 10, 2)
        });
        cluster.run(seconds(15.0), &evenly(20.0 * callers as f64, 10));

        let what = "300 callers at 10 nodes, each at twice its rate";
        self.row(
            what,
            "of what one bucket admits",
            0.95..=1.05,
            cluster.log.admitted(3.0, 15.0) / cluster.log.ideal(3.0, 15.0),
        );
        self.row(
            what,
            "KB/s a node and caller",
            0.0..=1.0,
            cluster.log.bytes as f64 / 10.0 / callers as f64 / 15.0 / 1_000.0,
        );
    }

    /// Every ten seconds each node gets two requests, all in the same millisecond, so that no node
    /// knows what the others admit.
    fn strict(&mut self, network: LimitNetworkOptions, least: f64) {
        let strict = Some(StrictMode {
            within: StrictScope::Cluster,
            wait: Duration::from_millis(300),
        });

        let lost = network.lost / 10;
        let rate = Rate {
            count: 60,
            per: Duration::from_secs(60),
        };

        let nodes = 30;
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 10,
            network,
            strict,
            ..LimitClusterSetup::new(self.seed, nodes, 3)
        });

        for round in 0..15 {
            cluster.run(seconds(10.0 * f64::from(round)), &evenly(0.0, nodes));
            for asked in 0..2 * nodes {
                cluster.ask(asked % nodes);
            }
        }

        cluster.run(seconds(151.0), &evenly(0.0, nodes));
        let admitted = cluster.log.admitted(0.0, 151.0) / cluster.log.ideal(0.0, 151.0);
        let what = format!("strict, 60 callers at once at 30 nodes, {lost} % lost");
        self.row(&what, "of what one bucket admits", least..=1.0, admitted);
    }

    /// A limit of ten per second whose owner is in another region than most callers.
    fn strict_steady(&mut self, asked: f64) {
        let strict = Some(StrictMode {
            within: StrictScope::Cluster,
            wait: Duration::from_millis(300),
        });

        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate: per_second(10),
            burst: 10,
            strict,
            ..LimitClusterSetup::new(self.seed, 3, 3)
        });
        cluster.run(seconds(60.0), &evenly(asked, 3));
        cluster.run(seconds(61.0), &evenly(0.0, 3));

        let admitted = cluster.log.admitted(0.0, 61.0) / cluster.log.ideal(0.0, 61.0);
        self.row(
            &format!("strict, 10 a second, asked for {asked}"),
            "of what one bucket admits",
            0.98..=1.01,
            admitted,
        );
    }

    /// All nodes share the quota of a day. After a partition each side continues with what was
    /// left.
    fn quotas(&mut self) {
        let cluster = |quota, network| {
            LimitCluster::new(LimitClusterSetup {
                quota: Some(quota),
                network,
                ..LimitClusterSetup::new(self.seed, 30, 3)
            })
        };

        let mut rows = Vec::new();
        for (network, lost, most) in [(RELIABLE, 0, 1.1), (unreliable(), 10, 1.2)] {
            let mut cluster = cluster(5_000, network);
            cluster.run(seconds(20.0), &evenly(500.0, 30));
            let what = format!("5,000 a day, 500 a second at 30 nodes, {lost} % lost");
            rows.push((
                what,
                "of the quota",
                1.0..=most,
                cluster.log.admitted(0.0, 20.0) / 5_000.0,
            ));
        }

        let mut roaming = cluster(50, RELIABLE);
        for turn in 0..100 {
            roaming.run(roaming.now + seconds(0.4), &evenly(0.0, 30));
            roaming.ask(turn % 30);
        }

        rows.push((
            "50 a day, at one node after the other".into(),
            "of the quota",
            1.0..=1.0,
            roaming.log.admitted(0.0, 41.0) / 50.0,
        ));

        let mut cluster = cluster(5_000, RELIABLE);
        let load = evenly(500.0, 30);
        cluster.run(seconds(5.0), &load);
        [(0, 1), (0, 2), (1, 2)]
            .into_iter()
            .for_each(|(one, other)| cluster.cut(one, other));
        cluster.run(seconds(30.0), &load);
        cluster.heal();
        cluster.run(seconds(40.0), &load);

        let what = "all 3 regions cut off with half of a quota left";
        rows.push((
            what.into(),
            "of the quota",
            1.0..=2.3,
            cluster.log.admitted(0.0, 40.0) / 5_000.0,
        ));

        rows.push((
            what.into(),
            "after it",
            0.0..=0.0,
            cluster.log.admitted(32.0, 40.0),
        ));
        (0..30).for_each(|node| cluster.restart_with_quotas(node));
        cluster.run(seconds(50.0), &load);

        rows.push((
            "all nodes are restarted once it is used up".into(),
            "after it",
            0.0..=0.0,
            cluster.log.admitted(40.0, 50.0),
        ));
        rows.into_iter()
            .for_each(|(what, measure, promised, measured)| {
                self.row(&what, measure, promised, measured)
            });
    }
}
