//! Takes the first endpoint of each route with a fallback or with MCP sessions out of rotation: by
//! its probes, or else by a drain.

use super::{
    super::{
        endpoint::{STORE, port},
        features::has_any,
        ledger::SpanKind,
        promises::Promise,
        routes::{Role, Route, TEAMS},
    },
    Operator, PAUSE,
};
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// The time in which probes at an interval of a second change an endpoint's health.
const NOTICED_WITHIN: Duration = Duration::from_secs(5);

impl Operator {
    /// Returns these routes with their teams and slots. A drain needs the address of the endpoint.
    pub(super) fn routes_with_alternatives(&self) -> Vec<(usize, usize, Route)> {
        let of_team = |team| {
            self.current(team)
                .routes
                .into_iter()
                .enumerate()
                .filter_map(move |(slot, route)| Some((team, slot, route?)))
        };

        let can_go_out = |route: &Route| {
            route.has("service.health")
                || !has_any(&route.features, &["service.discovery", "service.socket"])
        };

        (0..TEAMS.len())
            .flat_map(of_team)
            .filter(|(.., route)| {
                has_any(&route.features, &["fallback", "mcp"]) && can_go_out(route)
            })
            .collect()
    }

    pub(super) async fn take_out(&mut self) {
        self.set_out(true).await;
        let routes = self.routes_with_alternatives().into_iter();
        let spans: Vec<_> = routes
            .map(|(team, slot, _)| self.ledger.lock().begin(SpanKind::KnownDown { team, slot }))
            .collect();
        self.probe_all().await;
        sleep(PAUSE).await;

        for span in spans {
            self.ledger.lock().end(span);
        }
        self.set_out(false).await;
    }

    async fn set_out(&self, is_out: bool) {
        let (probed, drained): (Vec<_>, Vec<_>) = self
            .routes_with_alternatives()
            .into_iter()
            .partition(|(.., route)| route.has("service.health"));

        for (team, slot, route) in drained {
            let (order, body) = if is_out {
                ("drain", json!({ "force": true }))
            } else {
                ("undrain", json!({}))
            };

            let path = format!(
                "/v1/upstreams/{}-{slot}/endpoints/{STORE}:{}/{order}",
                TEAMS[team],
                port(team, route.site, Role::First)
            );

            for node in &self.machines.running {
                self.expect_success(
                    Promise::Truth,
                    order,
                    &self
                        .machines
                        .ask(*node, "admin", Method::POST, &path, body.clone())
                        .await,
                );
            }
        }

        if !probed.is_empty() {
            self.ledger.lock().fails_probes = is_out;
            sleep(NOTICED_WITHIN).await;
        }
    }
}
