//! Tests of what is written to the Kubernetes API server, when, and by which node.

use super::{Site, http_route, key};
use serde_json::{Value, json};
use shoal_translate::objects::{Write, WritePlan, WriteResult};
use std::time::{Duration, SystemTime};

const ROUTE: &str = "HTTPRoute shop/all";

fn with_route() -> (Site, WritePlan) {
    let mut site = Site::new();
    site.apply(&http_route(
        "shop/all",
        "shop.test",
        "[{backendRefs: [{name: web, port: 80}]}]",
    ));
    (site, WritePlan::default())
}

/// Advances the clock by `seconds`, and returns the API server writes that are then due on a node
/// with this `rank` among the writers.
fn due(site: &mut Site, plan: &mut WritePlan, rank: u32, seconds: u64) -> Vec<Write> {
    site.served();
    site.now += Duration::from_secs(seconds);
    plan.set_desired_states(site.translator.desired_states(&site.store, &site.host));

    let wall = SystemTime::UNIX_EPOCH + Duration::from_secs(site.version);
    plan.due(
        (&site.store, "shoal/shoal"),
        &|_| Some(rank),
        (site.now, wall),
        100,
    )
    .0
}

fn set_status(site: &mut Site, object: &str, status: Value) {
    let mut changed = site.objects[&key(object)].clone();
    changed["status"] = status;
    site.put(changed);
}

fn carry_out(site: &mut Site, plan: &mut WritePlan, writes: Vec<Write>) {
    for write in writes {
        set_status(site, &write.key.to_string(), write.body["status"].clone());
        plan.finish(&write, WriteResult::Done(site.version.to_string().into()));
    }
}

#[test]
fn nothing_is_written_while_nothing_changes_not_even_by_a_new_node() {
    let (mut site, mut plan) = with_route();
    let writes = due(&mut site, &mut plan, 0, 0);
    assert_eq!(
        writes
            .iter()
            .map(|write| write.key.to_string())
            .collect::<Vec<_>>(),
        ["GatewayClass shoal", "Gateway edge/main", ROUTE]
    );

    carry_out(&mut site, &mut plan, writes);
    assert!(due(&mut site, &mut plan, 0, 3_600).is_empty());
    assert!(due(&mut site, &mut WritePlan::default(), 0, 0).is_empty());
}

#[test]
fn the_next_node_writes_what_has_stayed_wrong_for_five_seconds() {
    let (mut site, mut plan) = with_route();
    assert!(due(&mut site, &mut plan, 1, 0).is_empty());
    assert!(due(&mut site, &mut plan, 1, 4).is_empty());
    assert_eq!(due(&mut site, &mut plan, 1, 1).len(), 3);
}

#[test]
fn a_write_that_has_failed_is_tried_again() {
    let (mut site, mut plan) = with_route();
    for write in due(&mut site, &mut plan, 0, 0) {
        plan.finish(&write, WriteResult::Failed);
    }
    assert!(due(&mut site, &mut plan, 0, 0).is_empty());
    assert_eq!(due(&mut site, &mut plan, 0, 1).len(), 3);
}

#[test]
fn the_entries_of_other_controllers_keep_their_places() {
    let (mut site, mut plan) = with_route();
    let foreign = json!({
        "controllerName": "example.com/other",
        "parentRef": { "name": "theirs" },
        "conditions": [],
    });
    set_status(&mut site, ROUTE, json!({ "parents": [foreign] }));

    let parents = |site: &Site| {
        site.objects[&key(ROUTE)]["status"]["parents"]
            .as_array()
            .expect("a list")
            .clone()
    };

    let writes = due(&mut site, &mut plan, 0, 0);
    carry_out(&mut site, &mut plan, writes);
    assert_eq!((parents(&site).len(), &parents(&site)[0]), (2, &foreign));

    let mut moved = site.objects[&key(ROUTE)].clone();
    moved["spec"]["parentRefs"] = json!([{ "name": "theirs" }]);
    site.put(moved);
    let writes = due(&mut site, &mut plan, 0, 1);
    carry_out(&mut site, &mut plan, writes);
    assert_eq!(parents(&site), [foreign]);
}
