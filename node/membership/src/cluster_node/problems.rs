//! The problems of the cluster as this node sees it: absent members, broken links, views and
//! configurations that differ, and its own clock.

use super::ClusterNode;
use cluster::{
    gossip::Membership as _,
    member::{Member, MemberLiveness},
    topology,
    visibility::{Visibility, VisibilityMatrix},
};
use config::format_duration;
use std::{sync::Arc, time::Duration};
use telemetry::problems::{FoundProblems, ProblemKind};

/// The clock difference that counts as a wrong clock. From there on, tokens and certificates may be
/// taken for expired or not yet valid, and quotas begin at other times.
const CLOCK_WRONG: Duration = Duration::from_secs(30);
const CLOCK_DIFFERS: Duration = Duration::from_secs(1);

impl ClusterNode {
    pub fn report_problems(&self, found: &mut FoundProblems) {
        let view = self.operator_view();
        for member in view
            .members
            .values()
            .filter(|member| matches!(member.liveness, MemberLiveness::Gone { .. }))
        {
            let region = &member.info.region;
            let is_reachable = view
                .regions
                .get(region)
                .is_none_or(|region| region.reachable);
            let cause = if is_reachable {
                "the member is unreachable".into()
            } else {
                format!("all nodes in region {region} are unreachable")
            };
            found.add(ProblemKind::MemberGone, &member.name, cause);
        }

        self.report_broken_links(found);
        self.report_refused_nodes(found);
        self.report_missing_records(found);
        self.report_differing_records(found);
        self.report_stale_keys(found);
        self.report_expiries(found);
        self.report_outdated_secret(found);

        let matrix = VisibilityMatrix::from_view(&self.gossip.view());
        let is_alive = |name: &str| view.members.get(name).is_some_and(Member::is_alive);
        for (by, cells) in matrix.rows.iter().filter(|(by, _)| is_alive(by)) {
            for (name, cell) in matrix.names.iter().zip(cells.iter().flatten()) {
                if is_alive(name) && matches!(cell, Visibility::Gone | Visibility::Unknown) {
                    found.add(
                        ProblemKind::ViewsDisagree,
                        name,
                        format_args!("{by} does not see this member as alive"),
                    );
                }
            }
        }

        let configurations = view.configurations();
        let most = configurations
            .iter()
            .filter(|(revision, _)| !revision.is_empty())
            .max_by_key(|(_, members)| members.len());

        if let (Some((usual, _)), Some(own)) = (most, view.members.get(&view.me))
            && *own.info.configuration != **usual
            && !own.info.configuration.is_empty()
        {
            found.add(
                ProblemKind::ConfigurationDiffers,
                &view.me,
                format_args!(
                    "the node serves configuration {} while other nodes serve {usual}",
                    own.info.configuration
                ),
            );
        }

        let offsets: Vec<_> = self
            .peers
            .links()
            .into_iter()
            .filter_map(|link| Some((link.peer.node.clone(), link.offset_micros?)))
            .collect();
        if let Some((kind, cause)) = judge_clock(offsets) {
            found.add(kind, &view.me, cause);
        }
    }

    /// Returns the region of a member if no node of that region can be reached.
    pub fn lost_region_of(&self, member: &str) -> Option<String> {
        let view = self.operator_view();
        let region = &view.members.get(member)?.info.region;
        (!view.regions.get(region)?.reachable).then(|| region.to_string())
    }

    /// Reports the live members to which this node should have a link and has none. Both ends use
    /// the same subject.
    fn report_broken_links(&self, found: &mut FoundProblems) {
        let view = self.gossip.view();
        let failures = self.peers.failed_links();
        for topology::LinkTarget { name, address } in topology::link_targets(&view) {
            if !view.members.get(&name).is_some_and(Member::is_alive)
                || self.peers.is_peer_alive(&name)
            {
                continue;
            }

            let failure = failures
                .iter()
                .find(|failure| failure.node.as_ref() == Some(&name));
            let why = failure.map_or("no data received from the peer", |failure| &failure.why);
            let subject = format!("{} and {}", (&name).min(&view.me), (&name).max(&view.me));
            found.add(
                ProblemKind::LinkBroken,
                subject,
                format_args!("{} cannot connect to {name} at {address}: {why}", view.me),
            );
        }
    }
}

/// Decides whether this node's clock is a problem. `offsets` say by how many microseconds the
/// clocks of peers are ahead. This node is blamed if it differs from more than half of them, so
/// both of two nodes are.
fn judge_clock(mut offsets: Vec<(Arc<str>, i64)>) -> Option<(ProblemKind, String)> {
    offsets.sort_by_key(|(_, offset)| offset.unsigned_abs());
    let (peer, offset) = offsets.get(offsets.len().checked_sub(1)? / 2)?;
    let apart = Duration::from_micros(offset.unsigned_abs());
    let kind = match apart {
        _ if apart >= CLOCK_WRONG => ProblemKind::ClockWrong,
        _ if apart >= CLOCK_DIFFERS => ProblemKind::ClockDiffers,
        _ => return None,
    };

    let apart = format_duration(Duration::from_secs(apart.as_secs_f64().round() as u64));
    Some((
        kind,
        format!(
            "the node's clock is {apart} {} the clock on {peer}",
            if *offset > 0 { "behind" } else { "ahead of" }
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_that_differs_from_most_is_blamed_and_both_of_two() {
        let judged = |seconds: &[i64]| {
            judge_clock(
                seconds
                    .iter()
                    .map(|seconds| ("b".into(), seconds * 1_000_000))
                    .collect(),
            )
        };

        assert_eq!(
            judged(&[7_200]),
            Some((
                ProblemKind::ClockWrong,
                "the node's clock is 2h behind the clock on b".into()
            ))
        );
        assert_eq!(
            judged(&[-3, -3]),
            Some((
                ProblemKind::ClockDiffers,
                "the node's clock is 3s ahead of the clock on b".into()
            ))
        );
        assert_eq!(
            [judged(&[]), judged(&[7_200, 0]), judged(&[0, 7_200, 0])],
            [None, None, None]
        );
    }
}
