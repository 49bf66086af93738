//! The set-up of the tests in `mirrors`.

use crate::{cluster::Node, in_front_of};
use serde_json::Value;

pub const LISTENER: &str = "[listen.main]\nbind = '127.0.0.1:0'\nserve = ['health']\n";

pub fn mirrored(present: &str, next: &str, route: &str) -> String {
    format!(
        "{LISTENER}[service.next]\nendpoints = ['{next}']\n{}",
        in_front_of(present, route)
    )
}

/// The report on the first mirror, once so many copies have this result.
pub async fn report(
    node: &Node,
    result: &str,
    count: u64,
    will_do: impl Fn(&Value) -> bool,
) -> Value {
    let is_done =
        |page: &Value| page["items"][0]["copies"][result] == count && will_do(&page["items"][0]);
    node.until_page("/v1/cluster/mirrors?route=all", is_done)
        .await["items"][0]
        .take()
}

pub fn differences(report: &Value, are_noise: bool) -> Vec<String> {
    let all = report["differences"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|it| it["is_noise"] == are_noise);

    let mut found: Vec<_> = all
        .map(|it| {
            ["path", "difference"]
                .map(|key| it[key].as_str().unwrap_or_default())
                .join(": ")
        })
        .collect();
    found.sort();
    found
}

pub fn is_checked(report: &Value) -> bool {
    report["differences"]
        .as_array()
        .into_iter()
        .flatten()
        .all(|it| it["checked"] != 0)
}
