//! The step in which the caller host `street` is banned, because of its own requests or by an
//! operator, and the ban is lifted again.

use super::{
    super::{ledger::SpanKind, texts::STRIKES},
    Operator, PAUSE, Promise,
    changes::How,
};
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// The time within which a ban, or its removal, takes effect on all nodes.
const SPREAD_WITHIN: Duration = Duration::from_secs(1);

impl Operator {
    /// Bans the caller host `street` for a while. During the ban, a configuration document changes
    /// or a node that has peers restarts.
    pub(super) async fn ban(&mut self, team: usize) {
        let street = json!({ "address": turmoil::lookup("street").to_string() });
        let possible = self.ledger.lock().begin(SpanKind::Ban { is_sure: false });
        if self.rng.one_in(2) {
            let node = self.some_node();
            let reply = self
                .machines
                .ask(node, "admin", Method::POST, "/v1/bans", street.clone())
                .await;
            self.expect_success(Promise::Truth, "a ban", &reply);
        } else {
            self.ledger.lock().strikes_wanted = STRIKES;
            sleep(2 * PAUSE).await;
        }

        sleep(SPREAD_WITHIN).await;
        let sure = self.ledger.lock().begin(SpanKind::Ban { is_sure: true });
        sleep(PAUSE).await;

        if self.machines.running.len() > 1 && self.rng.one_in(2) {
            let node = self.some_node();
            let is_killed = self.rng.one_in(2);
            self.machines.stop(node, is_killed).await;
            self.start(node).await;
        } else {
            let document = self.draw_next(team);
            self.change(document, How::Now).await;
        }

        sleep(2 * PAUSE).await;
        self.ledger.lock().end(sure);

        let node = self.some_node();
        let reply = self
            .machines
            .ask(node, "admin", Method::POST, "/v1/bans/lift", street)
            .await;
        self.expect_success(Promise::Truth, "a lift", &reply);
        sleep(SPREAD_WITHIN).await;
        self.ledger.lock().end(possible);
    }
}
