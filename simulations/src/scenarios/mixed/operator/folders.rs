//! The step that applies both teams' configuration documents as one change. A killed node, a
//! partition or an aborted command may interrupt the change.

use super::{
    super::{
        NODES,
        caller::send,
        calls::Call,
        ledger::{SharedLedger, SpanKind},
        promises::Promise,
        routes::{Document, TEAMS},
        texts::document_text,
    },
    Operator, PAUSE,
    accidents::NOTICED,
    changes::{TAKEN_BACK, content, invalid_drafts},
};
use crate::{scenarios::cluster::SETTLED_WITHIN, shim};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::{
    task::spawn_local,
    time::{sleep, timeout},
};

const PATH: &str = "/v1/changes?allow_open&accept_refusals";

/// The time within which the trial of a configuration change ends after the command that started it
/// was aborted.
const LEASE: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Interruption {
    Nothing,
    CommandEnds,
    NodeDies,
    Cut,
}

fn folder(texts: [String; 2]) -> Value {
    let [first, second] = texts;
    json!({ "documents": { TEAMS[0]: content(0, first), TEAMS[1]: content(1, second) } })
}

async fn stamp_at(ledger: &SharedLedger, node: usize, team: usize) -> Option<u32> {
    let answer = send(ledger.clone(), Call::for_stamp(node, team))
        .await
        .answer
        .filter(|answer| answer.status == 200)?;
    answer
        .body
        .as_u64()
        .and_then(|stamp| u32::try_from(stamp).ok())
}

/// Checks that a node switches both teams' documents atomically. If it serves one team's new
/// document before and after a request, it must serve the other team's new document for that
/// request. The same holds for the old documents.
async fn watch(ledger: SharedLedger, node: usize, stamps: [u32; 2]) {
    for team in [0, 1].into_iter().cycle().take(2_000) {
        sleep(Duration::from_millis(80)).await;
        if !ledger.lock().is_ready[node] {
            continue;
        }

        let mut seen = Vec::new();
        for team in [team, 1 - team, team] {
            seen.extend(
                stamp_at(&ledger, node, team)
                    .await
                    .map(|stamp| stamp == stamps[team]),
            );
        }

        if let [before, other, after] = seen[..]
            && before == after
            && before != other
        {
            let evidence = format!(
                "{} serves only one of the versions {stamps:?}, which are one change",
                NODES[node]
            );
            ledger
                .lock()
                .note(Promise::Truth, "part of a folder", evidence);
        }
    }
}

impl Operator {
    pub(super) async fn apply_folder(&mut self) {
        if !self.machines.plan.has_documents {
            return self.apply_changes(0).await;
        }

        let before = [0, 1].map(|team| self.current(team));
        let next = [0, 1].map(|team| self.draw_next(team));
        let stamps = next.each_ref().map(|document| document.stamp);
        let node = self.some_node();
        let watching: Vec<_> = self
            .running()
            .into_iter()
            .map(|node| spawn_local(watch(self.ledger.clone(), node, stamps)))
            .collect();

        let faulty = self.rng.pick(&invalid_drafts(&next[1])).clone();
        if self
            .machines
            .ask(
                node,
                "admin",
                Method::POST,
                PATH,
                folder([document_text(&next[0]), faulty]),
            )
            .await
            .is_success()
        {
            self.ledger.lock().note(
                Promise::Truth,
                "invalid and accepted",
                "a folder with an invalid document is applied".into(),
            );
        }

        next.iter()
            .for_each(|document| self.ledger.lock().offer(document));

        let is_confirmed = self
            .send_folder(node, folder(next.each_ref().map(document_text)))
            .await;
        if self.settle_on(&before, &next, is_confirmed).await && self.rng.one_in(2) {
            before
                .iter()
                .for_each(|document| self.ledger.lock().offer(document));
            let path = format!(
                "/v1/documents/{}/rollback?allow_open",
                self.rng.pick(&TEAMS)
            );

            let node = self.some_node();
            let reply = self
                .machines
                .ask(node, "admin", Method::POST, &path, json!({}))
                .await;
            let is_confirmed =
                self.expect_success(Promise::Undo, "the rollback of a folder", &reply);
            self.settle_on(&next, &before, Some(is_confirmed)).await;
        }

        watching.iter().for_each(|task| task.abort());
        self.probe_all().await;
    }

    /// Sends both teams' documents as one change, and may interrupt it. Returns whether the
    /// response says that the change is stored, or `None` without a response. All nodes run and
    /// reach each other afterwards.
    async fn send_folder(&mut self, node: usize, body: Value) -> Option<bool> {
        let interruption = *self.rng.pick(&[
            Interruption::Nothing,
            Interruption::CommandEnds,
            Interruption::NodeDies,
            Interruption::Cut,
        ]);
        let is_tried = self.rng.one_in(2);
        let path = format!("{PATH}&now={}", !is_tried);

        // Most fall into the time in which members prepare and store the change.
        let delay = Duration::from_millis(
            self.rng.between(0..=300)
                + if is_tried && !self.rng.one_in(3) {
                    2_000
                } else {
                    0
                },
        );

        let asking = self.machines.ask(node, "admin", Method::POST, &path, body);
        let reply = match interruption {
            Interruption::Nothing => Some(asking.await),
            Interruption::CommandEnds | Interruption::NodeDies => timeout(delay, asking).await.ok(),
            Interruption::Cut => {
                let span = self.ledger.lock().begin(SpanKind::Cut);
                let cut = async {
                    sleep(delay).await;
                    self.machines.set_cut(node, true);
                    sleep(NOTICED).await;
                };

                let (reply, ()) = tokio::join!(asking, cut);
                self.machines.set_cut(node, false);
                sleep(SETTLED_WITHIN).await;
                self.ledger.lock().end(span);
                Some(reply)
            }
        };

        match interruption {
            Interruption::Nothing => {
                if let Some(reply) = reply.as_ref().filter(|it| !it.has_code(TAKEN_BACK)) {
                    self.expect_success(Promise::Teams, "a folder", reply);
                }
            }
            Interruption::NodeDies => {
                self.machines.stop(node, true).await;
                sleep(NOTICED).await;
                self.start(node).await;
                sleep(PAUSE).await;
            }
            Interruption::CommandEnds => sleep(LEASE).await,
            Interruption::Cut => {}
        }

        reply
            .filter(|reply| reply.status != 0)
            .map(|reply| reply.is_success())
    }

    /// Determines which documents all nodes must serve after a change, in line with its response,
    /// if any. Returns whether that is `next`.
    async fn settle_on(
        &mut self,
        before: &[Document; 2],
        next: &[Document; 2],
        is_confirmed: Option<bool>,
    ) -> bool {
        sleep(PAUSE / 4).await;
        let first = self.running()[0];
        let is_stored = match is_confirmed {
            Some(is_confirmed) => is_confirmed,
            None => stamp_at(&self.ledger, first, 0).await == Some(next[0].stamp),
        };

        let mut ledger = self.ledger.lock();
        if !is_stored {
            next.iter()
                .for_each(|document| ledger.withdraw(document, shim::elapsed()));
        }

        ledger.current = if is_stored { next } else { before }.to_vec();
        for node in 0..NODES.len() {
            ledger.settle(0, node);
            ledger.settle(1, node);
        }

        is_stored
    }
}
