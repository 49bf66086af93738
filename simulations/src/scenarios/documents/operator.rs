//! An operator at each node. It sends the changes that are due to the admin API, and records what
//! the node serves.

use super::ledger::{Action, Answer, FinalReport, Mark, Served, SharedLedger, mark_of};
use crate::{
    scenarios::client::{AdminClient, AdminError, listed},
    shim,
    trace::Trace,
};
use config::GatewayConfig;
use hyper::Method;
use node::RunningNode;
use serde_json::{Value, json};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::Notify, task::spawn_local, time::timeout};

/// A change is not sent if its node was down for so long after it was due.
const LATE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct DocumentOperator {
    pub(super) node: usize,
    pub(super) name: &'static str,
    /// Time between two looks at the node.
    pub(super) tick: Duration,
    pub(super) ledger: SharedLedger,
    pub(super) trace: Trace,
}

impl DocumentOperator {
    /// Sends the changes that are due and records what the node serves, until `stop` is notified.
    pub(crate) async fn work(
        &self,
        running: &RunningNode,
        admin: SocketAddr,
        stop: &Notify,
    ) -> Result<(), AdminError> {
        let token = running.admin_token().reveal();
        let mut before: Option<Arc<GatewayConfig>> = None;
        loop {
            let gateway = running.gateway();
            if before
                .replace(Arc::clone(&gateway))
                .is_none_or(|before| !Arc::ptr_eq(&before, &gateway))
            {
                let served = self.served(&gateway);
                self.trace.line(
                    "operator",
                    format_args!("{} serves {:?}", self.name, served.marks),
                );
                self.ledger.lock().served.push(served);
            }

            for mark in self.take_due() {
                spawn_local(self.clone().send(mark, admin, token.to_owned()));
            }

            if self.owes_report() {
                let report = self
                    .report(&gateway, AdminClient::connect(admin, token).await?)
                    .await?;
                self.ledger.lock().reports.insert(self.node, report);
            }

            if timeout(self.tick, stop.notified()).await.is_ok() {
                return Ok(());
            }
        }
    }

    fn served(&self, gateway: &GatewayConfig) -> Served {
        let mut served = Served {
            at: shim::elapsed(),
            node: self.node,
            ..Served::default()
        };

        for route in gateway.routes.iter() {
            let marks = served
                .marks
                .entry(route.place.document().unwrap_or_default().to_owned())
                .or_default();
            marks.extend(mark_of(route.id.as_str()));
            if !route.protection().is_protected() {
                served.open.insert(route.id.as_str().to_owned());
            }
        }

        served
    }

    fn take_due(&self) -> Vec<Mark> {
        let (now, mut due) = (shim::elapsed(), Vec::new());
        for (mark, change) in self.ledger.lock().changes.iter_mut().enumerate() {
            if change.node == self.node
                && change.sent.is_none()
                && (change.due..change.due + LATE_MAX).contains(&now)
            {
                change.sent = Some(now);
                due.push(mark);
            }
        }

        due
    }

    fn owes_report(&self) -> bool {
        let ledger = self.ledger.lock();
        ledger.is_closing && !ledger.reports.contains_key(&self.node)
    }

    async fn send(self, mark: Mark, admin: SocketAddr, token: String) {
        let (method, path, body) = self.request(mark);
        let action = self.ledger.lock().changes[mark].action;
        self.trace.line(
            "operator",
            format_args!("m{mark} at {}: {action:?}: {method} {path}", self.name),
        );

        let asked = async {
            AdminClient::connect(admin, &token)
                .await?
                .ask(method, &path, body)
                .await
        };

        match asked.await {
            Ok((status, body)) => {
                let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                let said = if status < 300 {
                    body["revision"].to_string()
                } else {
                    body.to_string()
                };

                self.trace
                    .line("operator", format_args!("m{mark} got {status}: {said}"));
                self.ledger.lock().changes[mark].answer = Some(Answer {
                    at: shim::elapsed(),
                    status,
                    body,
                });
            }
            Err(error) => self
                .trace
                .line("operator", format_args!("m{mark} got no answer: {error}")),
        }
    }

    fn request(&self, mark: Mark) -> (Method, String, String) {
        let ledger = self.ledger.lock();
        let change = &ledger.changes[mark];
        let (method, page, body) = match change.action {
            Action::Put(content) => (
                Method::PUT,
                "",
                content.body(change.document, mark).to_string(),
            ),
            Action::Remove => (Method::DELETE, "", String::new()),
            Action::Undo => (Method::POST, "/rollback", "{}".to_owned()),
            Action::Restore(index) => {
                let revisions = ledger
                    .changes
                    .iter()
                    .filter(|it| it.document == change.document)
                    .filter_map(|it| it.revision());
                (
                    Method::POST,
                    "/rollback",
                    json!({ "revision": revisions.cycle().nth(index) }).to_string(),
                )
            }
        };

        let mut path = format!("/v1/documents/{}{page}?message=m{mark}", change.document);
        path.extend((!change.with_trial).then_some("&now"));
        path.extend(change.allow_open.then_some("&allow_open"));
        path.extend(change.skip.iter().map(|node| format!("&skip={node}")));

        (method, path, body)
    }

    async fn report(
        &self,
        gateway: &GatewayConfig,
        mut admin: AdminClient<'_>,
    ) -> Result<FinalReport, AdminError> {
        let (conflicts, history) = (
            admin.get("/v1/config/conflicts").await?,
            admin.get("/v1/revisions?limit=500").await?,
        );
        let own = listed(&conflicts["members"])?
            .iter()
            .find(|member| member["name"] == self.name)
            .ok_or("a node lists itself")?;

        self.trace
            .line("operator", format_args!("{} lists {conflicts}", self.name));

        Ok(FinalReport {
            served: self.served(gateway),
            revision: gateway.revision.to_string(),
            hold: own["hold"].as_str().map(str::to_owned),
            conflicts: listed(&conflicts)?.clone(),
            history: listed(&history)?.clone(),
        })
    }
}
