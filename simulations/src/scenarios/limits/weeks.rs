//! Measurements that need days of simulated time: counters that wrap, debts older than a day, and
//! new quota windows.
//!
//! Time jumps from one event to the next, so that hours with few events cost little.

use super::{MeasurementTable, RELIABLE, seconds};
use crate::{
    limit_cluster::{LimitCluster, LimitClusterSetup, LimitNetworkOptions},
    rng::SeededRng,
};
use config::Rate;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Demand of a region as a multiple of the rate, drawn anew every hour.
const DEMAND: [f64; 6] = [0.0, 0.1, 0.4, 0.9, 1.5, 3.0];

/// Time after which all nodes know that a node has died or is back.
const NOTICED: Duration = Duration::from_secs(2);

const NODES: usize = 9;
const REGIONS: usize = 3;

/// One message in 100 is lost.
const LOSSY: LimitNetworkOptions = LimitNetworkOptions {
    lost: 10,
    ..RELIABLE
};

impl MeasurementTable<'_> {
    pub(super) fn weeks(&mut self) {
        self.minutes();
        self.seldom();
        self.days();
    }

    /// A limit of 60 per minute that is used for three minutes of every hour, each time in other
    /// regions. Some hours have a fault.
    fn minutes(&mut self) {
        let rate = Rate {
            count: 60,
            per: MINUTE,
        };
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 60,
            network: LOSSY,
            ..LimitClusterSetup::new(self.seed, NODES, REGIONS)
        });

        let mut rng = SeededRng::named(self.seed, "weeks");
        let (mut least, mut more, mut most_with_fault) = (f64::INFINITY, 0.0_f64, 0.0_f64);
        for hour in (0..7 * 24).map(|hour| hour * HOUR) {
            cluster.skip_to(hour);
            let demand: [f64; REGIONS] = std::array::from_fn(|_| DEMAND[rng.below(DEMAND.len())]);
            let (node, fault) = (rng.below(NODES), rng.one_in(4).then(|| rng.below(4)));
            self.ask_until(&mut cluster, hour + MINUTE, demand, &mut rng);

            match fault {
                None => {}
                Some(0) => cluster.kill(node),
                Some(1) => cluster.cut_one_way(0, 1),
                Some(2) => cluster.cut(0, 1),
                Some(_) => [(0, 1), (0, 2), (1, 2)]
                    .into_iter()
                    .for_each(|(one, other)| cluster.cut(one, other)),
            }

            self.ask_until(&mut cluster, hour + MINUTE + NOTICED, demand, &mut rng);
            cluster.update_visibility();
            self.ask_until(&mut cluster, hour + 2 * MINUTE, demand, &mut rng);
            match fault {
                None => {}
                Some(0) => cluster.restart(node),
                Some(_) => cluster.heal(),
            }

            self.ask_until(&mut cluster, hour + 2 * MINUTE + NOTICED, demand, &mut rng);
            cluster.update_visibility();
            self.ask_until(&mut cluster, hour + 3 * MINUTE, demand, &mut rng);
            let (from, to) = (hour.as_secs_f64(), (hour + HOUR).as_secs_f64());

            // With few requests the ratio says nothing.
            let (admitted, ideal) = (cluster.log.admitted(from, to), cluster.log.ideal(from, to));
            if ideal < 100.0 {
                continue;
            }

            if fault.is_some() {
                most_with_fault = most_with_fault.max(admitted / ideal);
            } else {
                (least, more) = (least.min(admitted / ideal), more.max(admitted - ideal));
            }
        }

        let what = "a week of 60 a minute, 9 nodes, 3 regions";
        self.row(what, "of what one bucket admits", 0.97..=1.0, least);

        // Nodes reserve half of a burst for themselves until they know of the demand at other
        // nodes.
        self.row(what, "more tokens in any hour", 0.0..=30.0, more);
        self.row(
            what,
            "with a node or links gone",
            0.97..=2.0,
            most_with_fault,
        );
    }

    fn ask_until(
        &self,
        cluster: &mut LimitCluster,
        until: Duration,
        demand: [f64; REGIONS],
        rng: &mut SeededRng,
    ) {
        let sum: f64 = demand.iter().sum();
        loop {
            let next = if sum > 0.0 {
                cluster.now + seconds(rng.pause() / sum)
            } else {
                until
            };

            cluster.skip_to(next.min(until));
            if next >= until {
                return;
            }

            let mut at = rng.fraction() * sum;
            let region = demand.iter().position(|demand| {
                at -= demand;
                at < 0.0
            });
            cluster.ask(region.unwrap_or(0) + REGIONS * rng.below(NODES / REGIONS));
        }
    }

    /// A limit of ten per week, used every few hours at random nodes: tokens that were taken days
    /// ago still count.
    fn seldom(&mut self) {
        let rate = Rate {
            count: 10,
            per: WEEK,
        };
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            rate,
            burst: 10,
            network: LOSSY,
            ..LimitClusterSetup::new(self.seed, NODES, REGIONS)
        });

        let mut rng = SeededRng::named(self.seed, "seldom");
        while cluster.now < 4 * WEEK {
            cluster.skip_to(cluster.now + rng.millis(60_000..=24 * 3_600_000));
            cluster.ask(rng.below(NODES));
        }

        let until = cluster.now.as_secs_f64() + 1.0;
        let admitted = cluster.log.admitted(0.0, until) / cluster.log.ideal(0.0, until);
        self.row(
            "four weeks of 10 a week, one caller",
            "of what one bucket admits",
            1.0..=1.0,
            admitted,
        );
    }

    /// Every day has its own quota, and the demand is twice as high.
    fn days(&mut self) {
        let mut cluster = LimitCluster::new(LimitClusterSetup {
            quota: Some(1_000),
            network: LOSSY,
            ..LimitClusterSetup::new(self.seed, NODES, REGIONS)
        });

        let mut rng = SeededRng::named(self.seed, "days");
        let (mut least, mut most) = (f64::INFINITY, 0.0_f64);
        for day in 1..=28 {
            self.ask_until(
                &mut cluster,
                day * DAY,
                [2_000.0 / DAY.as_secs_f64() / REGIONS as f64; REGIONS],
                &mut rng,
            );

            let admitted = cluster
                .log
                .admitted(((day - 1) * DAY).as_secs_f64(), (day * DAY).as_secs_f64())
                / 1_000.0;
            (least, most) = (least.min(admitted), most.max(admitted));
        }

        let what = "four weeks of 1,000 a day, twice as much is wanted";
        self.row(what, "any day, of the quota", 1.0..=1.01, most);
        self.row(what, "the least of any day", 1.0..=1.01, least);
    }
}
