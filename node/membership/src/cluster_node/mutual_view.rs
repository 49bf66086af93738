//! Decides whether a node that has just started and the other members see each other.
//!
//! Nodes report the usage of quotas to the members of their view, and gossip brings a new member
//! into the views a second or more after its links are up. Until then the node and its peers would
//! each admit all that is left of a quota.

use super::admin_backend::read_seen_members;
use cluster::member::ClusterView;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Whether gossip and the open links agree: every linked peer is alive with its generation, and
/// every live member of this region is linked. False without links.
pub(super) fn matches_links(view: &ClusterView, linked: &BTreeMap<Arc<str>, u64>) -> bool {
    let mut neighbours = view
        .for_region(&view.region)
        .filter(|member| member.is_alive() && member.name != view.me);
    !linked.is_empty()
        && linked
            .iter()
            .all(|(name, generation)| is_alive(view, name, *generation))
        && neighbours.all(|member| linked.contains_key(&member.name))
}

/// Whether another member sees this node as alive in its current run, and sees no live member that
/// this node does not. `page` is that member's response to `/v1/sees`.
pub(super) fn matches_page(view: &ClusterView, page: &Value) -> bool {
    let Some(page) = read_seen_members(page) else {
        return false;
    };

    let generation = |name: &str| page.generations.get(name).copied();
    let own_generation = view.members.get(&view.me).map(|me| me.generation);
    let mut alive = page.sees.iter().filter(|(_, seen)| *seen == "alive");
    page.sees.get(&*view.me).is_some_and(|seen| seen == "alive")
        && generation(&view.me) == own_generation
        && alive.all(|(name, _)| is_alive(view, name, generation(name).unwrap_or_default()))
}

fn is_alive(view: &ClusterView, name: &str, generation_min: u64) -> bool {
    view.members
        .get(name)
        .is_some_and(|member| member.is_alive() && member.generation >= generation_min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn view() -> ClusterView {
        ClusterView::new("a", &[("eu", "a"), ("eu", "b"), ("us", "c")])
    }

    #[test]
    fn a_link_does_not_count_before_gossip_has_brought_its_peer() {
        for (linked, expected, why) in [
            (&[("b", 1)][..], true, "other regions need no link"),
            (&[], false, "no links"),
            (&[("c", 1)], false, "no link to a member of this region"),
            (
                &[("b", 1), ("d", 1)],
                false,
                "a peer that is not a member yet",
            ),
            (
                &[("b", 2)],
                false,
                "the view has the previous run of the peer",
            ),
        ] {
            let linked = linked
                .iter()
                .map(|(name, generation)| (Arc::from(*name), *generation))
                .collect();
            assert_eq!(matches_links(&view(), &linked), expected, "{why}");
        }
    }

    #[test]
    fn a_member_has_to_see_this_run_and_no_member_that_this_node_misses() {
        for (page, expected) in [
            (
                json!({
                    "sees": { "a": "alive", "b": "alive", "d": "gone" },
                    "generations": { "a": 1, "b": 1 },
                }),
                true,
            ),
            (
                json!({
                    "sees": { "a": "alive", "b": "alive" },
                    "generations": { "a": 0, "b": 1 },
                }),
                false,
            ),
            (
                json!({
                    "sees": { "a": "alive", "c": "alive" },
                    "generations": { "a": 1, "c": 2 },
                }),
                false,
            ),
            (
                json!({
                    "sees": { "a": "alive", "d": "alive" },
                    "generations": { "a": 1, "d": 1 },
                }),
                false,
            ),
            (json!({ "sees": { "a": "gone", "b": "alive" } }), false),
            (json!({ "sees": { "b": "alive" } }), false),
            (json!([]), false),
        ] {
            assert_eq!(matches_page(&view(), &page), expected, "{page}");
        }
    }
}
