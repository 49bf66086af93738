//! The set-up of the tests in `events`.

use crate::cluster::Node;
use serde_json::Value;

/// The timeline at a node, the oldest event first, as `kind what about`.
pub fn told(page: &Value) -> Vec<String> {
    let word = |item: &Value, member: &str| item[member].as_str().expect("text").to_string();
    let items = page["items"].as_array().expect("a list").iter().rev();
    items
        .map(|item| {
            ["kind", "what", "about"]
                .map(|member| word(item, member))
                .join(" ")
        })
        .collect()
}

/// Waits until the timeline has an event that so many nodes have reported.
pub async fn until_told(node: &Node, event: &str, nodes: usize) -> Value {
    node.until_page("/v1/cluster/events?limit=500", |page| {
        let place = told(page).iter().rposition(|told| told == event);
        let items = page["items"].as_array().expect("a list");
        place.is_some_and(|place| {
            items[items.len() - 1 - place]["nodes"]
                .as_array()
                .is_some_and(|by| by.len() == nodes)
        })
    })
    .await
}
