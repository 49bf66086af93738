//! Measures how far a caller can exceed a limit that counts costs reported in responses.
//! `docs/cost.md` states the maximum.

use super::{MeasurementTable, seconds, unreliable};
use crate::limit_cluster::{LimitCluster, LimitClusterSetup};
use config::{Rate, StrictMode, StrictScope};
use std::time::Duration;

/// 60,000 tokens a minute, which may all be used at once.
const RATE: Rate = Rate {
    count: BURST,
    per: Duration::from_secs(60),
};
const BURST: u64 = 60_000;

/// How long a response takes, and how long a refused caller waits.
const RESPONSE_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);

const SECONDS: f64 = 300.0;

impl MeasurementTable<'_> {
    pub(super) fn reported_costs(&mut self) {
        let setup = |nodes, regions| LimitClusterSetup {
            rate: RATE,
            burst: BURST,
            ..LimitClusterSetup::new(self.seed, nodes, regions)
        };

        let strict = Some(StrictMode {
            within: StrictScope::Cluster,
            wait: Duration::from_millis(240),
        });

        // The promise is the requests in flight, one more that is admitted while a charge travels,
        // and one for each node if messages are lost. An eighth of the quota is another seven.
        let cases = [
            ("1 node, 8 in flight", setup(1, 1), 8, 5_000, 8.0),
            ("5 nodes, 1 in flight", setup(5, 1), 1, 5_000, 2.0),
            ("5 nodes, 8 in flight", setup(5, 1), 8, 5_000, 9.0),
            (
                "6 nodes, 3 regions, 8 in flight",
                setup(6, 3),
                8,
                5_000,
                9.0,
            ),
            (
                "the same, 10 % lost",
                LimitClusterSetup {
                    network: unreliable(),
                    ..setup(6, 3)
                },
                8,
                5_000,
                14.0,
            ),
            (
                "the same, strict",
                LimitClusterSetup {
                    strict,
                    ..setup(6, 3)
                },
                8,
                5_000,
                9.0,
            ),
            (
                "the same, a quota",
                LimitClusterSetup {
                    quota: Some(5 * BURST),
                    ..setup(6, 3)
                },
                8,
                5_000,
                16.0,
            ),
            ("5 nodes, three bursts each", setup(5, 1), 1, 3 * BURST, 2.0),
        ];

        for (what, setup, in_flight, cost, most) in cases {
            let (beyond, used) = play(setup, in_flight, cost);
            let what = format!("cost afterwards: {what}");
            self.row(
                &what,
                "costs beyond the limit",
                0.0..=most,
                beyond / cost as f64,
            );
            self.row(&what, "of what the limit allows", 0.9..=2.2, used);
        }
    }
}

/// A caller keeps `in_flight` requests going, each at the next node. Returns the most tokens by
/// which its admitted requests were ever ahead of the limit, and the part of the limit that it has
/// got in the end.
fn play(setup: LimitClusterSetup, in_flight: usize, cost: u64) -> (f64, f64) {
    let (nodes, quota) = (setup.nodes, setup.quota);
    let allowed = |now: Duration| {
        quota.map_or(
            BURST as f64 + RATE.per_second() * now.as_secs_f64(),
            |quota| quota as f64,
        )
    };

    let mut cluster = LimitCluster::new(setup);
    cluster.carry_debt();

    // For each request in flight, its node and when its response ends.
    let mut open: Vec<(usize, Duration)> = Vec::new();
    let (mut used, mut beyond, mut turn) = (0.0, 0.0_f64, 0);
    while cluster.now < seconds(SECONDS) {
        let now = cluster.now;
        open.extract_if(.., |(_, ends)| *ends <= now)
            .for_each(|(node, _)| cluster.charge(node, cost - 1));
        let (node, before) = (turn % nodes, cluster.log.admitted(0.0, SECONDS + 1.0));
        if open.len() < in_flight {
            cluster.ask(node);
            turn += 1;
        }

        // The owner of a strict limit has replied by then.
        cluster.skip_to(now + PAUSE);
        if cluster.log.admitted(0.0, SECONDS + 1.0) > before {
            open.push((node, now + RESPONSE_TIME));
            used += cost as f64;
            beyond = beyond.max(used - allowed(now));
        }
    }

    (beyond, used / allowed(cluster.now))
}
