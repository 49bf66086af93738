//! Changes the tunnels while their connections are open, and checks at the end that those have left
//! nothing behind.

use super::{
    super::{
        ledger::NEVER,
        machines::Reply,
        promises::Promise,
        tunnels::{
            OPEN_MAX, SERVER_NAMES, TUNNELS, Tunnels,
            connections::{Connection, Ending, Script, hold},
        },
    },
    Operator, PAUSE,
};
use crate::shim;
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::{task::spawn_local, time::sleep};

/// More than any connection lasts.
const ALL_END_WITHIN: Duration = Duration::from_secs(30);

/// The time after which a key that has asked for too many slots may use all of them at any node.
const SLOTS_POOLED_AFTER: Duration = Duration::from_secs(6);

const OPEN_GAUGE: &str = "shoal_tunnel_open_connections{";
const SLOTS_GAUGE: &str = "shoal_ratelimit_in_flight{policy=\"tunnel-";

/// Lasts longer than it takes to open all such connections and read the gauges, and meets no
/// deadline.
const LAST_SCRIPT: Script = Script {
    piece: 10,
    pauses: 4,
    pause: Duration::from_millis(600),
    is_quiet: false,
    ending: Ending::CallerFirst,
};

impl Operator {
    pub(super) async fn apply_tunnels(&self, node: usize, tunnels: &Tunnels) -> Reply {
        let files = json!({ "a.toml": tunnels.table().to_string() });
        let body = json!({ "main": "a.toml", "files": files });
        let path = "/v1/documents/tunnels?now&allow_open";
        self.machines
            .ask(node, "admin", Method::PUT, path, body)
            .await
    }

    /// Applies the change that is planned for the pause before a step, if there is one.
    pub(super) async fn change_tunnels_before(&self, step: usize) {
        let plan = self.machines.plan.tunnels.as_ref();
        if let Some(next) = plan.and_then(|plan| plan.changes.get(step)?.as_ref()) {
            self.change_tunnels(next).await;
        }
    }

    async fn change_tunnels(&self, next: &Tunnels) {
        self.ledger.lock().offer_tunnels(next);
        let reply = if self.machines.plan.has_documents {
            self.apply_tunnels(self.running()[0], next).await
        } else {
            let documents = self.ledger.lock().current.clone();
            for node in &self.machines.members {
                self.machines.write_own_file(*node, &documents);
            }
            self.reload_all().await
        };

        if self.expect_success(Promise::Truth, "a change of tunnels", &reply) {
            self.ledger.lock().settle_tunnels();
        }
    }

    /// Lets no more connections begin. Also removes the dead endpoint, which is a true problem, and
    /// the rate, whose excess would have to be repaid.
    pub(super) async fn wind_down_tunnels(&self) {
        self.ledger.lock().are_tunnels_used = false;
        let current = self.ledger.lock().current_tunnels();
        if let Some(current) = current {
            self.change_tunnels(&current.without(&["retry", "limit.rate"]))
                .await;
        }
    }

    /// Expects all gauges to be back at zero, and all slots to be free: takes them at one node,
    /// which has to count and log exactly these connections.
    pub(super) async fn inspect_tunnels(&self) {
        let Some(tunnels) = self.ledger.lock().current_tunnels() else {
            return;
        };

        self.until_tunnels_rest(SLOTS_POOLED_AFTER).await;
        for node in self.running() {
            self.expect_gauges(node, &[(OPEN_GAUGE.into(), 0), (SLOTS_GAUGE.into(), 0)])
                .await;
        }

        let node = *self.running().last().expect("a node runs");
        let logged = || self.machines.access_log(node).matches("tunnel_end").count();
        let logged_before = logged();
        self.take_all_slots(node, &tunnels).await;
        self.expect_gauges(node, &gauges_when_full(&tunnels)).await;

        self.until_tunnels_rest(PAUSE).await;
        self.expect_gauges(node, &[(OPEN_GAUGE.into(), 0), (SLOTS_GAUGE.into(), 0)])
            .await;

        let all = tunnels.0.iter().flatten();
        let expected = OPEN_MAX * all.filter(|it| !it.contains("access_log")).count();
        let lines = logged() - logged_before;
        if lines != expected {
            let evidence = format!("the access log has {lines} new connections, not {expected}");
            self.ledger
                .lock()
                .note(Promise::AccountedFor, "connections logged", evidence);
        }
    }

    /// Waits until the last connection has been over for this long.
    async fn until_tunnels_rest(&self, rest: Duration) {
        let last_end = || {
            let ledger = self.ledger.lock();
            let ends = ledger.connections.iter().map(|it| it.caller.until);
            ends.max().unwrap_or_default()
        };

        let given_up = shim::elapsed() + ALL_END_WITHIN;
        while last_end() == NEVER && shim::elapsed() < given_up {
            sleep(PAUSE / 4).await;
        }
        sleep((last_end().min(given_up) + rest).saturating_sub(shim::elapsed())).await;
    }

    async fn take_all_slots(&self, node: usize, tunnels: &Tunnels) {
        for _ in 0..OPEN_MAX {
            for (server_name, features) in SERVER_NAMES.into_iter().zip(&tunnels.0) {
                if features.is_some() {
                    let connection = Connection {
                        is_within_limits: true,
                        ..Connection::new(node, server_name, LAST_SCRIPT)
                    };
                    spawn_local(hold(self.ledger.clone(), connection));
                }
            }
            sleep(PAUSE / 8).await;
        }
    }

    /// Expects the series of a node that begin with each text to have this sum.
    async fn expect_gauges(&self, node: usize, expected: &[(String, usize)]) {
        let metrics = self
            .machines
            .ask(node, "viewer", Method::GET, "/metrics", Value::Null)
            .await;
        self.expect_success(Promise::Truth, "a request for metrics", &metrics);

        for (start, expected) in expected {
            let series = metrics.text.lines().filter(|it| it.starts_with(start));
            let sum: f64 = series
                .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
                .sum();

            if sum != *expected as f64 {
                let evidence = format!("node {node} has {sum} in {start}…, not {expected}");
                self.ledger
                    .lock()
                    .note(Promise::ConnectionLimits, "gauge", evidence);
            }
        }
    }
}

/// Returns what a node has to report while it has `OPEN_MAX` connections of each tunnel.
fn gauges_when_full(tunnels: &Tunnels) -> Vec<(String, usize)> {
    let count = tunnels.0.iter().flatten().count();
    let mut gauges = vec![(OPEN_GAUGE.to_owned(), count * OPEN_MAX)];
    for ((name, _), features) in TUNNELS.iter().zip(&tunnels.0) {
        let has = |feature| features.as_ref().is_some_and(|it| it.contains(feature));
        if has("id") {
            gauges.push((format!("{OPEN_GAUGE}route=\"tunnel-{name}\""), OPEN_MAX));
        }
        if has("limit.concurrent") {
            gauges.push((format!("{SLOTS_GAUGE}{name}-open\""), OPEN_MAX));
        }
    }

    gauges
}
