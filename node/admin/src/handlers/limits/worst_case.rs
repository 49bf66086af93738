//! Computes the most requests that a limit admits for one key while nodes or regions cannot reach
//! each other. `docs/how/limits.md` explains the numbers.

use api::limits::LimitWorstCase;
use cluster::member::{ClusterView, MemberLiveness};
use config::{Limit, LimitScope, PartitionPolicy, Quota, Rate, StrictMode, StrictScope};
use std::collections::BTreeSet;

/// The number of nodes and regions that count a limit together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ClusterSize {
    nodes: u64,
    regions: u64,
}

impl ClusterSize {
    pub(super) const ALONE: Self = Self {
        nodes: 1,
        regions: 1,
    };

    /// Counts the nodes and regions of a cluster. Members that are gone count too, because they may
    /// still serve. Those that have left do not.
    pub(super) fn from_view(view: &ClusterView) -> Self {
        let there = || {
            view.members
                .values()
                .filter(|member| member.liveness != MemberLiveness::Left)
        };

        let regions: BTreeSet<_> = there().map(|member| &member.info.region).collect();
        Self {
            nodes: there().count().max(1) as u64,
            regions: regions.len().max(1) as u64,
        }
    }

    pub(super) fn worst_case(self, limit: &Limit) -> LimitWorstCase {
        let Self { nodes, regions } = self;
        if let Some(slots) = limit.concurrent {
            return self.worst_case_at_once(slots, limit.scope);
        }

        let once = (1, 1);
        let each = (nodes, 1);
        let each_region = (regions, 1);
        let shared = (2 * regions - 1, regions);
        let (connected, regions_apart, regions_lost) = match (limit.scope, limit.partitioned) {
            (LimitScope::Node, _) => (each, each, each),
            (LimitScope::Cluster, PartitionPolicy::Local) => (once, each_region, each_region),
            (LimitScope::Cluster, PartitionPolicy::Keep) => (once, shared, shared),
            // `deny` refuses only until the separated part has chosen a new owner.
            (LimitScope::Cluster, PartitionPolicy::Share | PartitionPolicy::Deny) => {
                (once, shared, each_region)
            }
        };

        let at_once = match limit.strict {
            Some(StrictMode {
                within: StrictScope::Cluster,
                ..
            }) => 1,
            Some(StrictMode {
                within: StrictScope::Region,
                ..
            }) => regions,
            None => nodes,
        };

        let admitted = |factor| match limit.quota {
            _ if limit.fixed_verdict().is_some() => limit.rate_text(),
            Some(quota) => Quota {
                count: times(quota.count, factor),
                ..quota
            }
            .to_string(),
            None => Rate {
                count: times(limit.rate.count, factor),
                ..limit.rate
            }
            .to_string(),
        };

        // Each separated part may use what was left of the quota.
        let (regions_apart, regions_lost) = if limit.quota.is_some() {
            (each_region, each_region)
        } else {
            (regions_apart, regions_lost)
        };

        LimitWorstCase {
            nodes,
            regions,
            connected: admitted(connected),
            regions_apart: admitted(regions_apart),
            regions_lost: admitted(regions_lost),
            nodes_apart: admitted(each),
            burst: limit
                .fixed_verdict()
                .map_or(limit.burst.saturating_mul(at_once), |_| 0),
        }
    }

    /// Computes the most requests that a concurrency limit admits at once, with and without network
    /// partitions. Each group of nodes that reach each other admits the limit, plus one request for
    /// each node of the group after the first.
    fn worst_case_at_once(self, slots: u64, scope: LimitScope) -> LimitWorstCase {
        let Self { nodes, regions } = self;
        let in_groups = |groups: u64| {
            let groups = if scope == LimitScope::Node {
                nodes
            } else {
                groups
            };
            format!("{} at once", groups * slots + nodes - groups)
        };

        LimitWorstCase {
            nodes,
            regions,
            connected: in_groups(1),
            regions_apart: in_groups(regions),
            regions_lost: in_groups(regions),
            nodes_apart: in_groups(nodes),
            burst: slots * nodes,
        }
    }
}

fn times(count: u64, (times, of): (u64, u64)) -> u64 {
    count.saturating_mul(times).div_ceil(of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn regions_apart_admit_less_than_twice_the_rate_and_nodes_apart_as_often_as_there_are_nodes() {
        let check = |nodes, regions, scope, expected: [&str; 4]| {
            let rate = Rate {
                count: 30,
                per: Duration::from_secs(60),
            };
            let worst = ClusterSize { nodes, regions }.worst_case(&Limit {
                scope,
                ..Limit::new("a".into(), rate, 5)
            });

            let found = [
                worst.connected,
                worst.regions_apart,
                worst.regions_lost,
                worst.nodes_apart,
            ];
            assert_eq!(found, expected, "{nodes} nodes in {regions} regions");
        };

        check(
            1,
            1,
            LimitScope::Cluster,
            ["30/min", "30/min", "30/min", "30/min"],
        );
        check(
            3,
            2,
            LimitScope::Cluster,
            ["30/min", "45/min", "60/min", "90/min"],
        );

        check(
            7,
            3,
            LimitScope::Cluster,
            ["30/min", "50/min", "90/min", "210/min"],
        );
        check(
            7,
            3,
            LimitScope::Node,
            ["210/min", "210/min", "210/min", "210/min"],
        );
    }

    #[test]
    fn each_group_of_nodes_admits_the_places_and_one_more_for_each_further_node() {
        let limit = Limit {
            scope: LimitScope::Cluster,
            concurrent: Some(10),
            ..Limit::new(
                "a".into(),
                Rate {
                    count: 10,
                    per: Duration::from_secs(1),
                },
                10,
            )
        };

        let worst = ClusterSize {
            nodes: 5,
            regions: 2,
        }
        .worst_case(&limit);
        let found = [worst.connected, worst.regions_apart, worst.nodes_apart];
        assert_eq!(found, ["14 at once", "23 at once", "50 at once"]);
    }

    #[test]
    fn each_separated_region_may_use_the_rest_of_a_quota() {
        let quota = Some(Quota {
            count: 100,
            window: config::QuotaWindow::Day,
        });

        let rate = Rate {
            count: 100,
            per: Duration::from_secs(86_400),
        };
        let worst = ClusterSize {
            nodes: 7,
            regions: 3,
        }
        .worst_case(&Limit {
            scope: LimitScope::Cluster,
            quota,
            ..Limit::new("a".into(), rate, 100)
        });

        let found = [
            worst.connected,
            worst.regions_apart,
            worst.regions_lost,
            worst.nodes_apart,
        ];
        assert_eq!(found, ["100/day", "300/day", "300/day", "700/day"]);
    }

    #[test]
    fn strict_mode_and_partition_policy_change_the_worst_case() {
        let check = |partitioned, within: Option<StrictScope>, expected: (&str, &str, u64)| {
            let strict = within.map(|within| StrictMode {
                within,
                wait: Duration::from_millis(5),
            });

            let rate = Rate {
                count: 30,
                per: Duration::from_secs(60),
            };
            let limit = Limit {
                scope: LimitScope::Cluster,
                partitioned,
                strict,
                ..Limit::new("a".into(), rate, 5)
            };

            let worst = ClusterSize {
                nodes: 7,
                regions: 3,
            }
            .worst_case(&limit);
            assert_eq!(
                (&*worst.regions_apart, &*worst.regions_lost, worst.burst),
                expected,
                "{partitioned:?}, {within:?}"
            );
        };

        check(PartitionPolicy::Keep, None, ("50/min", "50/min", 35));
        check(PartitionPolicy::Local, None, ("90/min", "90/min", 35));
        check(
            PartitionPolicy::Share,
            Some(StrictScope::Region),
            ("50/min", "90/min", 15),
        );
        check(
            PartitionPolicy::Deny,
            Some(StrictScope::Cluster),
            ("50/min", "90/min", 5),
        );
    }
}
