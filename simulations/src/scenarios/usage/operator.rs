//! An operator at each node. It fetches reports when the run asks for them; that of the first node
//! also makes the API keys.

use super::{
    ledger::{CLIENTS, COLUMNS, Report, SharedLedger, Sums, add},
    run::NODES,
};
use crate::{
    scenarios::client::{AdminClient, AdminError, listed},
    shim,
    trace::Trace,
};
use hyper::Method;
use serde_json::{Value, json};
use std::{net::SocketAddr, time::Duration};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// When the operator of the first node makes the keys.
const KEYS_DUE: Duration = Duration::from_secs(3);

const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const MEMBERS_INTERVAL: Duration = Duration::from_millis(300);

/// The time range of usage reports, around the end of the month. `until` is explicit, because the
/// nodes' clocks differ.
const TIME: &str = "since=2026-01-31T12:00:00Z&until=2026-02-02";

/// The usage reports to fetch, one for each resolution of the usage files, with the fields to group
/// by.
const QUESTIONS: [(&str, &str); 3] = [
    ("day", "client,route,day"),
    ("hour", "client,route,hour"),
    ("minute", "route,minute"),
];

#[derive(Clone)]
pub(crate) struct UsageOperator {
    pub(super) node: usize,
    pub(super) ledger: SharedLedger,
    pub(super) trace: Trace,
}

impl UsageOperator {
    pub(crate) fn clock_ahead(&self) -> Duration {
        self.ledger.lock().clock_ahead
    }

    /// Creates the API keys (at the first node only) and fetches usage reports on demand, until
    /// `stop` is notified.
    pub(crate) async fn work(
        &self,
        admin: SocketAddr,
        token: &str,
        stop: &Notify,
    ) -> Result<(), AdminError> {
        while timeout(LOOK_INTERVAL, stop.notified()).await.is_err() {
            if self.node == 0 && shim::elapsed() >= KEYS_DUE && self.ledger.lock().keys.is_empty() {
                self.make_keys(AdminClient::connect(admin, token).await?)
                    .await?;
            }

            let awaited = self.ledger.lock().awaited_members[self.node];
            if let Some(awaited) = awaited {
                let members = AdminClient::connect(admin, token)
                    .await?
                    .get("/v1/members")
                    .await?;

                if listed(&members)?
                    .iter()
                    .filter(|member| member["seen"] == "alive" && member["state"] == "serving")
                    .count()
                    == awaited
                {
                    self.ledger.lock().awaited_members[self.node] = None;
                } else {
                    sleep(MEMBERS_INTERVAL).await;
                }
            }

            if self.ledger.lock().is_asked[self.node] {
                let [day, hour, minute] =
                    QUESTIONS.map(|question| self.fetch_report(admin, token, question));
                tokio::try_join!(biased; day, hour, minute)?;
                self.ledger.lock().is_asked[self.node] = false;
            }
        }

        Ok(())
    }

    async fn make_keys(&self, mut admin: AdminClient<'_>) -> Result<(), AdminError> {
        // The next look tries again.
        if admin.ask(Method::GET, "/readyz", String::new()).await?.0 != 200 {
            return Ok(());
        }

        for client in CLIENTS {
            let (_, body) = admin
                .ask(
                    Method::POST,
                    "/v1/apikeys",
                    json!({ "client": client }).to_string(),
                )
                .await?;
            let made: Value = serde_json::from_slice(&body)?;
            self.ledger.lock().keys.push(
                made["key"]
                    .as_str()
                    .ok_or_else(|| format!("{made} has no key"))?
                    .to_owned(),
            );
        }

        Ok(())
    }

    async fn fetch_report(
        &self,
        admin: SocketAddr,
        token: &str,
        (step, by): (&'static str, &str),
    ) -> Result<(), AdminError> {
        let time = if step == "day" {
            "since=2026-01-31&until=2026-02-02"
        } else {
            TIME
        };

        let asked = shim::elapsed();
        let page = AdminClient::connect(admin, token)
            .await?
            .get(&format!("/v1/usage?by={by}&{time}"))
            .await?;

        let (text, mut sums) = (
            |value: &Value| value.as_str().unwrap_or_default().to_owned(),
            Sums::new(),
        );

        for row in listed(&page)? {
            add(
                &mut sums,
                &text(&row["client"]),
                &text(&row["route"]),
                COLUMNS.map(|column| row[column].as_u64().unwrap_or_default()),
            );
        }

        let missing: Vec<_> = listed(&page["missing"])?
            .iter()
            .map(|entry| (text(&entry["kind"]), text(&entry["node"])))
            .collect();

        let (name, silent, requests) = (
            NODES[self.node],
            &page["silent"],
            sums.values().map(|counts| counts[0]).sum::<u64>(),
        );
        self.trace.line(
            "operator",
            format_args!(
                "{name} reports {requests} requests by {step}; missing {missing:?}, silent {silent}"
            ),
        );

        let has_silent = !listed(silent)?.is_empty();
        self.ledger.lock().reports.push(Report {
            node: self.node,
            step,
            asked,
            at: shim::elapsed(),
            sums,
            has_silent,
            missing,
            after: None,
        });

        Ok(())
    }
}
