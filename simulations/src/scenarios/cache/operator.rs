//! An operator at each node. It makes the changes that are due, and records which nodes have
//! confirmed their purges.

use super::{
    endpoint::CHANGE,
    ledger::{ApiKey, Confirmation, HOST, Means, Resource, Scope, SharedLedger},
};
use crate::{
    history::RequestOutcome,
    scenarios::{
        client::{AdminClient, AdminError, connect, exchange, listed},
        cluster::{NODE_PORT, plan::ClusterPlan},
    },
    shim,
    trace::Trace,
};
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use serde_json::{Value, json};
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, task::spawn_local, time::timeout};

/// The client of each API key. Two keys of one client are two callers.
pub(super) const KEY_CLIENTS: [&str; 3] = ["ann", "ann", "bob"];

/// When the operator of the first node makes the keys.
const KEYS_DUE: Duration = Duration::from_secs(3);

const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// A change is not made if its node was down for so long after it was due.
const LATE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct CacheOperator {
    pub(super) node: usize,
    pub(super) plan: Arc<ClusterPlan>,
    pub(super) ledger: SharedLedger,
    pub(super) trace: Trace,
}

impl CacheOperator {
    /// Creates the API keys (at the first node only) and makes the planned changes, until `stop` is
    /// notified.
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

            for number in self.take_due() {
                spawn_local(self.clone().change(number, admin, token.to_owned()));
            }
        }

        Ok(())
    }

    async fn make_keys(&self, mut admin: AdminClient<'_>) -> Result<(), AdminError> {
        // The next look tries again.
        if admin.ask(Method::GET, "/readyz", String::new()).await?.0 != 200 {
            return Ok(());
        }

        for client in KEY_CLIENTS {
            let made = post(&mut admin, "/v1/apikeys", &json!({ "client": client })).await?;
            let text = |name: &str| {
                made[name]
                    .as_str()
                    .map(str::to_owned)
                    .ok_or("a new key has an id and a secret")
            };

            self.ledger.lock().keys.push(ApiKey {
                id: text("id")?,
                secret: text("key")?,
            });
        }

        Ok(())
    }

    fn take_due(&self) -> Vec<usize> {
        let (now, mut due) = (shim::elapsed(), Vec::new());
        for (number, change) in self.ledger.lock().changes.iter_mut().enumerate() {
            if change.node == self.node
                && !change.is_sent
                && (change.due..change.due + LATE_MAX).contains(&now)
            {
                change.is_sent = true;
                due.push(number);
            }
        }

        due
    }

    async fn change(self, number: usize, admin: SocketAddr, token: String) {
        let (sent, (scope, means)) = (shim::elapsed(), {
            let change = &self.ledger.lock().changes[number];
            (change.scope, change.means)
        });
        self.trace.line(
            "operator",
            format_args!(
                "c{number} at {}: {means:?} of {scope:?}",
                self.plan.nodes[self.node]
            ),
        );

        let confirmed = match means {
            Means::Write => self.write(number, scope).await,
            Means::Purge | Means::SoftPurge => {
                self.purge(number, purge_order(scope, means), admin, &token)
                    .await
            }
        };

        match confirmed {
            Ok((version, nodes)) => {
                let names: Vec<&str> = nodes.iter().map(|node| self.plan.nodes[*node]).collect();
                self.trace.line(
                    "operator",
                    format_args!("c{number} is v{version}, confirmed by {}", names.join(" ")),
                );

                let confirmation = Confirmation {
                    scope,
                    version,
                    nodes,
                    sent,
                    answered: shim::elapsed(),
                };
                self.ledger
                    .lock()
                    .confirmations
                    .extend((means != Means::SoftPurge).then_some(confirmation));
            }
            Err(error) => self
                .trace
                .line("operator", format_args!("c{number} has failed: {error}")),
        }
    }

    /// Changes the data and purges it through the admin API. Returns the new version, and the nodes
    /// that have confirmed the purge.
    async fn purge(
        &self,
        number: usize,
        order: Value,
        admin: SocketAddr,
        token: &str,
    ) -> Result<(usize, Vec<usize>), AdminError> {
        let version = self.ledger.lock().make_change(number);
        let answer = post(
            &mut AdminClient::connect(admin, token).await?,
            "/v1/cache/purge",
            &order,
        )
        .await?;
        let confirmed = listed(&answer["confirmed"])?;

        Ok((
            version,
            (0..self.plan.nodes.len())
                .filter(|node| confirmed.contains(&json!(self.plan.nodes[*node])))
                .collect(),
        ))
    }

    /// Like [`Self::purge`]. Only the node that answers a write is known to have purged.
    async fn write(&self, number: usize, scope: Scope) -> Result<(usize, Vec<usize>), AdminError> {
        let item = scope.item.ok_or("a write names an item")?;
        let request = match scope.page {
            Some(page) => Request::put(Resource { page, item }.to_string()),
            None => Request::post(format!("/items/{item}")),
        };

        let key = self
            .ledger
            .lock()
            .keys
            .first()
            .cloned()
            .ok_or("no API key has been made")?;
        let request = request
            .header(header::HOST, HOST)
            .header("x-api-key", key.secret)
            .header(CHANGE, number)
            .body(Full::default())?;

        match exchange(
            &mut connect((Ipv4Addr::LOCALHOST, NODE_PORT).into()).await?,
            request,
        )
        .await
        {
            RequestOutcome::Whole {
                status: StatusCode::OK,
                echo,
                ..
            } => Ok((echo.parse()?, vec![self.node])),
            RequestOutcome::Whole { echo: why, .. }
            | RequestOutcome::Broken(why)
            | RequestOutcome::None(why) => Err(why.into()),
        }
    }
}

fn purge_order(scope: Scope, means: Means) -> Value {
    let mut order = match (scope.page, scope.item) {
        (Some(page), Some(item)) => {
            json!({ "urls": [format!("http://{HOST}{}", Resource { page, item })] })
        }
        (Some(page), None) => json!({ "routes": [page.name()] }),
        (None, Some(item)) => json!({ "tags": [format!("item:{item}")] }),
        (None, None) => json!({ "all": true }),
    };

    order["soft"] = json!(means == Means::SoftPurge);
    order
}

async fn post(admin: &mut AdminClient<'_>, path: &str, order: &Value) -> Result<Value, AdminError> {
    let (status, body) = admin.ask(Method::POST, path, order.to_string()).await?;
    let answer: Value = serde_json::from_slice(&body)?;
    if status < 300 {
        Ok(answer)
    } else {
        Err(format!("{path}: {answer}").into())
    }
}
