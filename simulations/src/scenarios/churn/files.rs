//! The names and the configuration of the nodes.

use super::plan::{Place, Plan};
use crate::scenarios::cluster::{NODE_PORT, PEER_PORT, SEEDS, STATE, loopback};

/// The nodes in the order of their starts. As with pods, the order of the names says nothing about
/// age. No name is part of another.
pub(super) const NODES: [&str; 16] = [
    "m00", "c01", "t02", "h03", "x04", "a05", "p06", "e07", "w08", "k09", "b10", "s11", "g12",
    "y13", "d14", "q15",
];

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];
pub(super) const CLUSTER: &str = "sim";
pub(super) const ADMIN_PORT: u16 = 9900;
pub(super) const ADMIN_TOKEN: &str = "the-admin-token-of-the-simulated-operator";

/// The requests per second that a client may send to `/rate`.
pub(super) const RATE: u32 = 6;

/// The quota of a tenant. It is weekly, because a run begins at the turn of a year.
pub(super) const QUOTA: u64 = 100;

/// The DNS name that lists all current nodes of a region, ready or not.
pub(super) fn seed_name(region: usize) -> String {
    format!("{}.{SEEDS}", REGIONS[region])
}

/// Returns a node's file. `joining` has the keys of `[cluster]` that admit it.
pub(super) fn node_file(plan: &Plan, node: usize, place: Place, joining: &str) -> String {
    let seeds: Vec<String> = (0..plan.regions.len())
        .map(|region| format!("dns:{}:{PEER_PORT}", seed_name(region)))
        .collect();
    format!(
        r#"
        [node]
        name = "{name}"
        region = "{region}"
        zone = "{region}-{zone}"
        {state_dir}

        [cluster]
        name = "{CLUSTER}"
        bind = "{address}:{PEER_PORT}"
        join = {seeds:?}
        only_replica = {only_replica}
        {joining}

        [listen.plain]
        bind = "0.0.0.0:{NODE_PORT}"
        http = ["h1"]
        tls = "none"
        serve = ["health"]

        [admin]
        bind = "{address}:{ADMIN_PORT}"
        token.env = "ADMIN_TOKEN"

        [telemetry]
        access_log.to = "off"

        {routes}"#,
        name = NODES[node],
        region = REGIONS[place.region],
        zone = place.zone,
        only_replica = plan.regions == [1],
        state_dir = if plan.has_disk(node) {
            format!("state_dir = '{STATE}'")
        } else {
            String::new()
        },
        address = loopback(node),
        routes = if plan.has_documents() {
            "[config]\nsource = 'cluster'".to_owned()
        } else {
            routes(plan)
        },
    )
}

/// Returns the provider, the limits and the routes, for a node's file or for the first document.
pub(super) fn routes(plan: &Plan) -> String {
    let mut text = "[auth.keys]\ntype = 'api_key'\n".to_owned();
    text.extend(
        plan.stale_ok
            .map(|time| format!("stale_ok = '{}s'\n", time.as_secs())),
    );
    text += &format!("[limit.rate]\nrate = '{RATE}/s'\nkey = 'client'\n");
    text.extend(plan.keeps_share.then_some("partitioned = 'keep'\n"));
    text += &route("key", "");
    text += &route("rate", "limit = 'rate'");

    if plan.tenants > 0 {
        text += &format!("[limit.plan]\nquota = '{QUOTA}/week'\nkey = 'header:x-tenant'\n");
        text += &route("one", "auth = 'none'\nlimit = 'plan'");
        text += &route(
            "half",
            &format!("auth = 'none'\nlimit = 'plan'\ncost = {}", QUOTA / 2),
        );
    }

    text
}

pub(super) fn route(name: &str, settings: &str) -> String {
    format!("[[route]]\nmatch = '/{name}'\nrespond.body = 'hello'\n{settings}\n")
}
