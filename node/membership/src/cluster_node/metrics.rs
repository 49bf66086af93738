//! Metrics of the cluster: members, links, shared limits and the certificate for peers.

use super::ClusterNode;
use cluster::{
    gossip::Membership,
    member::{Member, MemberLiveness},
    peers::FrameKind,
    visibility::{Visibility, VisibilityMatrix},
};
use config::unix_seconds;
use proto::Reason;
use std::sync::atomic::Ordering::Relaxed;
use strum::VariantArray;
use telemetry::metrics::{
    CLUSTER_CERT_NOT_AFTER, CLUSTER_CERT_RENEWALS, CLUSTER_CLOCK_OFFSET, CLUSTER_CONFIGURATIONS,
    CLUSTER_DROPPED, CLUSTER_FRAME_BYTES, CLUSTER_FRAMES, CLUSTER_LINKS, CLUSTER_MEMBERS,
    CLUSTER_MEMORY_TROUBLE, CLUSTER_REFUSED, CLUSTER_REGIONS, CLUSTER_VIEWS_DISAGREE, Metrics,
    RATELIMIT_ACCOUNTS, RATELIMIT_OWED, RATELIMIT_SHARED_KEYS,
};

impl ClusterNode {
    /// Updates the metrics from counters that are kept elsewhere.
    pub fn update_metrics(&self, metrics: &Metrics) {
        let view = self.operator_view();
        let count_members = |which: fn(&MemberLiveness) -> bool| {
            view.members
                .values()
                .filter(|member| which(&member.liveness))
                .count() as f64
        };

        metrics
            .gauge(&CLUSTER_MEMBERS, &["alive"])
            .set(count_members(|liveness| *liveness == MemberLiveness::Alive));
        metrics
            .gauge(&CLUSTER_MEMBERS, &["gone"])
            .set(count_members(|liveness| {
                matches!(liveness, MemberLiveness::Gone { .. })
            }));

        metrics
            .gauge(&CLUSTER_MEMBERS, &["left"])
            .set(count_members(|liveness| *liveness == MemberLiveness::Left));

        let reachable = view
            .regions
            .values()
            .filter(|region| region.reachable)
            .count();
        metrics
            .gauge(&CLUSTER_REGIONS, &["yes"])
            .set(reachable as f64);
        metrics
            .gauge(&CLUSTER_REGIONS, &["no"])
            .set((view.regions.len() - reachable) as f64);
        metrics
            .gauge(&CLUSTER_CONFIGURATIONS, &[])
            .set(view.configurations().len() as f64);

        let matrix = VisibilityMatrix::from_view(&self.gossip.view());
        let alive = |name: &str| view.members.get(name).is_some_and(Member::is_alive);
        let disagree = matrix
            .rows
            .iter()
            .filter(|(by, _)| alive(by))
            .flat_map(|(_, cells)| matrix.names.iter().zip(cells.iter().flatten()));

        let disagree = disagree
            .filter(|(name, cell)| {
                alive(name) && matches!(cell, Visibility::Gone | Visibility::Unknown)
            })
            .count();
        metrics
            .gauge(&CLUSTER_VIEWS_DISAGREE, &[])
            .set(disagree as f64);

        let links = self.peers.links();
        metrics
            .gauge(&CLUSTER_LINKS, &["up"])
            .set(links.len() as f64);
        metrics.gauge(&CLUSTER_LINKS, &["down"]).set(
            self.peers
                .failed_links()
                .iter()
                .filter(|unlinked| unlinked.node.is_some())
                .count() as f64,
        );

        let offset = links
            .iter()
            .filter_map(|link| link.offset_micros)
            .map(i64::unsigned_abs)
            .max()
            .unwrap_or_default();
        metrics
            .gauge(&CLUSTER_CLOCK_OFFSET, &[])
            .set(offset as f64 / 1e6);

        let limit_counts = self.limiter.shared_key_counts();
        for (family, state, count) in [
            (&RATELIMIT_SHARED_KEYS, "answered", limit_counts.with_owner),
            (&RATELIMIT_SHARED_KEYS, "alone", limit_counts.without_owner),
            (
                &RATELIMIT_ACCOUNTS,
                "whole",
                limit_counts.connected_accounts,
            ),
            (
                &RATELIMIT_ACCOUNTS,
                "partitioned",
                limit_counts.partitioned_accounts,
            ),
        ] {
            metrics.gauge(family, &[state]).set(count as f64);
        }

        metrics
            .gauge(&RATELIMIT_OWED, &[])
            .set(limit_counts.tokens_owed as f64);

        if let Some(ends) = self.certificate_ends() {
            let seconds = unix_seconds(ends);
            metrics
                .gauge(&CLUSTER_CERT_NOT_AFTER, &[])
                .set(seconds as f64);
        }

        metrics
            .counter(&CLUSTER_CERT_RENEWALS, &[])
            .raise_to(self.identity.renewals());
        metrics
            .gauge(&CLUSTER_MEMORY_TROUBLE, &[])
            .set(if self.store.last_error().is_some() {
                1.0
            } else {
                0.0
            });

        let counts = self.peers.counts();
        for &kind in FrameKind::VARIANTS {
            let name = kind.to_string();
            for (direction, traffic) in [("in", &counts.received), ("out", &counts.sent)] {
                metrics
                    .counter(&CLUSTER_FRAMES, &[&name, direction])
                    .raise_to(traffic.frames(kind));
                metrics
                    .counter(&CLUSTER_FRAME_BYTES, &[&name, direction])
                    .raise_to(traffic.bytes(kind));
            }
        }

        for &reason in Reason::VARIANTS {
            let name = format!("{reason:?}").to_lowercase();
            for (by, refused) in [("here", &counts.refused), ("there", &counts.refused_to_us)] {
                metrics
                    .counter(&CLUSTER_REFUSED, &[&name, by])
                    .raise_to(refused.get(reason));
            }
        }

        let (traffic, refused) = (self.gossip.traffic(), self.gossip.rejections());
        for (why, count) in [
            ("unknown_kind", counts.skipped.load(Relaxed)),
            ("overtaken", counts.dropped.load(Relaxed)),
            ("malformed", counts.malformed.load(Relaxed)),
            ("implausible", counts.implausible_beats.load(Relaxed)),
            ("turned_away", counts.rejected_connections.load(Relaxed)),
            ("unfinished", counts.unfinished_handshakes.load(Relaxed)),
            ("records_refused", self.refused_records()),
            ("gossip_full", traffic.dropped),
            ("gossip_foreign", traffic.wrong_region),
            ("gossip_unreadable", refused.unreadable),
            ("gossip_oversized", refused.oversized),
            ("gossip_forged", refused.forged),
        ] {
            metrics.counter(&CLUSTER_DROPPED, &[why]).raise_to(count);
        }
    }
}
