//! Rotations and lock-outs that a kill or a partition interrupts, and that the operator repeats at
//! any node.

use super::Years;
use crate::scenarios::{churn::files::NODES, client::listed};
use hyper::Method;
use serde_json::{Value, json};
use std::{rc::Rc, time::Duration};
use turmoil::Result;

const ROTATE: &str = "/v1/cluster/rotate";
const LOCK_OUT: &str = "/v1/cluster/lock-out";

/// How often the operator repeats a command once the cluster is whole, and the pause before that.
const REPEATS: usize = 8;
const PAUSE: Duration = Duration::from_secs(5);

impl Years<'_> {
    /// Kills a node or cuts it off, a moment from now. It is more often one of `likely`.
    pub(super) fn disturb(&mut self, likely: &[usize]) -> Result {
        let (delay, lasts) = (
            self.run.rng.millis(0..=1_500),
            self.run.rng.millis(2_500..=12_000),
        );
        self.run.wait(delay)?;

        let node = *self.run.rng.pick(&[likely, &self.run.running].concat());
        if self.run.rng.one_in(2) {
            self.run.switch_off(node);
            self.killed = Some(node);
        } else {
            let region = self.run.hosts[node].place.region;
            let side = if region > 0 {
                self.run.running_in(|place| place.region == region)
            } else {
                vec![node]
            };
            self.run.cut(&side, &self.run.running_except(&side));
        }

        self.run.wait(lasts)
    }

    pub(super) fn recover(&mut self) -> Result {
        self.run.heal();
        self.killed.take().inspect(|node| self.run.switch_on(*node));
        self.run.until_ready(&self.run.running.clone())?;
        self.run.until_members_agree()
    }

    pub(super) fn rotate(&mut self, secret: &str, newest: &str) -> Result {
        let node = self.run.any_node();
        let before = self
            .run
            .command(node, Method::POST, ROTATE, json!({ "secret": secret }))?["active"]
            .take();

        let body =
            json!({ "secret": secret, "confirm": true, "accept_missing": self.run.rng.one_in(2) });
        self.run.send(node, ROTATE, body.clone());
        self.disturb(&[node])?;
        if self.run.rng.one_in(2) {
            let other = self.run.any_node();
            self.run.send(other, ROTATE, body);
            self.run.wait(Duration::from_secs(3))?;
        }

        self.recover()?;
        self.finish_rotation(secret, &before, newest)
    }

    /// The node may also miss the removal of the old key, if the operator has given it up.
    pub(super) fn rotate_without(&mut self, away: usize, secret: &str, newest: &str) -> Result {
        let node = self.run.any_node();
        let before = self
            .run
            .command(node, Method::POST, ROTATE, json!({ "secret": secret }))?["active"]
            .take();

        let report = self.run.command(
            node,
            Method::POST,
            ROTATE,
            json!({ "secret": secret, "confirm": true, "accept_missing": true }),
        )?;

        if !listed(&report["missing"])?
            .iter()
            .any(|member| member["name"] == NODES[away])
        {
            return Err(format!("a rotation has not named {}: {report}", NODES[away]).into());
        }

        if self.run.rng.one_in(2) {
            self.retire(away)?;
            self.finish_rotation(secret, &before, newest)?;
        }

        self.killed = Some(away);
        self.recover()?;

        self.finish_rotation(secret, &before, newest)
    }

    fn finish_rotation(&mut self, secret: &str, before: &Value, newest: &str) -> Result {
        let mut last = Value::Null;
        for _ in 0..REPEATS {
            let node = self.run.any_node();
            let state =
                self.run
                    .command(node, Method::POST, ROTATE, json!({ "secret": secret }))?;
            if state["active"] != *before && listed(&state["old"])?.is_empty() {
                return Ok(());
            }

            last = self
                .run
                .ask(
                    node,
                    Method::POST,
                    ROTATE,
                    json!({ "secret": secret, "confirm": true }),
                )?
                .1;

            self.run.trace.line(
                "operator",
                format_args!(
                    "{} has done {} {}",
                    NODES[node], last["steps"], last["detail"]
                ),
            );

            for key in [self.idle.clone(), newest.into()] {
                let balancer = Rc::clone(&self.run.balancer);
                let answer = self.run.finish(async move {
                    balancer
                        .get(node, "/key", Some(("x-api-key", &key)))
                        .await
                        .answer
                })?;
                self.run.ledger().answers.push(answer);
            }

            if last["old"] != json!([]) {
                self.run.wait(PAUSE)?;
            }
        }

        Err(format!("the rotation of the {secret} does not end: {last}").into())
    }

    /// The node keeps running, and is restarted from its disk in half of the cases.
    pub(super) fn lock_out(&mut self, target: usize) -> Result {
        self.run.abandon(target);
        let node = self.run.any_node();
        let body = self.lock_out_request(node, target)?;
        self.run.send(node, LOCK_OUT, body);
        self.disturb(&[node])?;
        self.run.heal();
        self.killed.take().inspect(|node| self.run.switch_on(*node));
        self.run.wait(3 * PAUSE)?;

        let mut last = Value::Null;
        for _ in 0..REPEATS {
            let node = self.run.any_node();
            let body = self.lock_out_request(node, target)?;
            last = self.run.ask(node, Method::POST, LOCK_OUT, body)?.1;
            if last["missing"] == json!([]) {
                if self.run.rng.one_in(2) {
                    self.run.switch_off(target);
                    self.run.sim.bounce(NODES[target]);
                }
                return self.recover();
            }

            self.run.wait(PAUSE)?;
        }

        Err(format!(
            "the lock-out of {} is not confirmed: {} {}",
            NODES[target], last["missing"], last["detail"]
        )
        .into())
    }

    fn lock_out_request(&mut self, node: usize, target: usize) -> Result<Value> {
        let plan = self.run.command(
            node,
            Method::POST,
            LOCK_OUT,
            json!({ "name": NODES[target] }),
        )?;
        self.run.trace.line(
            "operator",
            format_args!(
                "{} locks {} out, with new CAs for {}",
                NODES[node], NODES[target], plan["regions"]
            ),
        );

        let mut authorities = Vec::new();
        for region in listed(&plan["regions"])?.iter().filter_map(Value::as_str) {
            let made = self
                .run
                .secrets
                .new_authority(region, &self.run.hosts[node].world)?;
            authorities
                .push(json!({ "region": region, "chain": made.chain, "key": made.key.reveal() }));
        }

        Ok(json!({ "name": NODES[target], "confirm": true, "authorities": authorities }))
    }
}
