//! The step that applies a configuration change which refuses all callers of a route. The change's
//! predicted impact is compared with its trial on one node, and with its actual effect.

use super::{
    super::{
        caller::send,
        calls::Call,
        endpoint::{PROCESSOR_PORT, STORE},
        ledger::SpanKind,
        promises::Promise,
        routes::TEAMS,
        texts::document_text,
    },
    Operator, PAUSE,
    changes::{How, JUDGED_FROM, TAKEN_BACK, TAKING_BACK, content},
};
use crate::shim;
use hyper::Method;
use serde_json::Value;
use std::time::Duration;
use tokio::{task::spawn_local, time::sleep};

/// Route settings that refuse the route's callers, each with the kind of finding that the change's
/// impact report must contain.
const GUARDS: [(&str, &str); 4] = [
    ("allow = ['203.0.113.0/24']", "refused"),
    ("require = \"query.city == 'Ulm'\"", "refused"),
    ("limit = '1/h per client_ip'", "not_judged"),
    (
        "process = '$TEAM-gate'\n[service.$TEAM-gate]\nendpoints = ['$URL']\n\
         [processor.$TEAM-gate]\nservice = '$TEAM-gate'",
        "not_judged",
    ),
];

impl Operator {
    pub(super) async fn apply_refusing(&mut self, team: usize) {
        if !self.machines.plan.has_documents {
            return self.apply_broken(team).await;
        }

        let name = TEAMS[team];
        let before = self.current(team);
        let next = self.stamped(before.clone());
        let (guard, expected) = *self.rng.pick(&GUARDS);
        let guard = guard
            .replace("$TEAM", name)
            .replace("$URL", &format!("http://{STORE}:{PROCESSOR_PORT}"));

        let gate = format!(
            "[[route]]\nid = '{name}-gate'\nmatch = '/{name}/stamp'\nquery.city = 'Bonn'\n\
             priority = 1\nauth = 'none'"
        );
        let body = content(
            team,
            format!(
                "{}\n{gate}\nrespond.body = '{}'\n{guard}\n",
                document_text(&next),
                next.stamp
            ),
        );

        let call = move |node: usize| Call {
            query: "city=Bonn".into(),
            ..Call::for_stamp(node, team)
        };

        let ledger = self.ledger.clone();
        let crowd = spawn_local(async move {
            for _ in 0..200 {
                ledger
                    .lock()
                    .ready_nodes()
                    .into_iter()
                    .for_each(|node| drop(spawn_local(send(ledger.clone(), call(node)))));
                sleep(Duration::from_millis(40)).await;
            }
        });
        sleep(PAUSE / 2).await;

        let node = self.some_node();
        let path = format!("/v1/documents/{name}");
        let preview = self
            .machines
            .ask(
                node,
                name,
                Method::PUT,
                &format!("{path}?dry_run&impact"),
                body.clone(),
            )
            .await;

        let findings = preview.body["impact"]["report"]["findings"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        if !findings.iter().any(|finding| finding["kind"] == expected) {
            self.ledger.lock().note(
                Promise::Truth,
                "impact is silent",
                format!("of `{guard}`, it has only {}", Value::from(findings)),
            );
        }

        let error = self.ledger.lock().begin(SpanKind::TeamOutage { team });
        self.ledger.lock().offer(&next);
        let accepts = self.rng.one_in(3);
        let reply = self
            .machines
            .ask(
                node,
                name,
                Method::PUT,
                &format!("{path}?accept_refusals={accepts}"),
                body,
            )
            .await;

        crowd.abort();
        let refusals = reply.body["trial"][0]["refusals"].as_u64().unwrap_or(0);
        if accepts || expected == "refused" {
            self.expect_success(
                Promise::Truth,
                "a change whose refusals are foretold or accepted",
                &reply,
            );
        } else if !reply.has_code(TAKEN_BACK)
            && (!reply.is_success() || refusals >= 2 * JUDGED_FROM as u64)
        {
            let evidence = format!(
                "`{guard}` has refused {refusals} requests unforetold, and the answer is {}",
                reply.summary()
            );
            self.ledger
                .lock()
                .note(Promise::Undo, "passes its trial", evidence);
        }

        if reply.is_success() {
            self.ledger.lock().current[team] = next;

            // A limit admits the first.
            send(self.ledger.clone(), call(node)).await;
            if send(self.ledger.clone(), call(node)).await.is_served() {
                self.ledger.lock().note(
                    Promise::Truth,
                    "impact is wrong",
                    format!("`{guard}` refuses nobody"),
                );
            }

            self.change(before, How::ByRollback).await;
        } else {
            self.ledger
                .lock()
                .withdraw(&next, shim::elapsed() + TAKING_BACK);
        }

        sleep(PAUSE / 4).await;
        self.ledger.lock().end(error);
        for node in self.running() {
            if !send(self.ledger.clone(), call(node)).await.is_served() {
                self.ledger.lock().note(
                    Promise::Undo,
                    "refusal stays",
                    format!("`{guard}` still refuses after it was taken back"),
                );
            }
        }
    }
}
