//! An operator that polls endpoints and actors through the admin API, records what has changed, and
//! starts drills.

use super::{
    super::client::{AdminClient, AdminError, listed},
    ENDPOINTS, SERVICE,
    plan::Drill,
};
use crate::{shim, trace::Trace};
use cluster::lock;
use hyper::Method;
use serde_json::json;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// Time between two polls.
pub(super) const EVERY: Duration = Duration::from_millis(100);

/// One poll: the verdict on each endpoint in the order of [`ENDPOINTS`], and the state and restarts
/// of each actor by its id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EndpointPoll {
    pub(super) at: Duration,
    pub(super) verdicts: Vec<String>,
    /// Connections to each endpoint, as the node counts them and as the endpoint does.
    pub(super) connections: Vec<(u64, usize)>,
    pub(super) actors: BTreeMap<String, (String, u64)>,
}

/// What the operator has recorded.
#[derive(Default)]
pub(super) struct UpstreamsFindings {
    pub(super) polls: Vec<EndpointPoll>,
    /// Killed actors: time, id, and restarts before that.
    pub(super) killed: Vec<(Duration, String, u64)>,
}

#[derive(Clone)]
pub(super) struct UpstreamsOperator {
    /// Open connections at each endpoint.
    open: Vec<Arc<AtomicUsize>>,
    drills: Vec<Drill>,
    findings: Arc<Mutex<UpstreamsFindings>>,
    trace: Trace,
}

impl UpstreamsOperator {
    pub(super) fn new(
        open: Vec<Arc<AtomicUsize>>,
        drills: Vec<Drill>,
        findings: Arc<Mutex<UpstreamsFindings>>,
        trace: Trace,
    ) -> Self {
        Self {
            open,
            drills,
            findings,
            trace,
        }
    }

    /// Polls and starts drills until `stop`, and polls once more after it.
    pub(super) async fn work(
        mut self,
        admin: SocketAddr,
        token: &str,
        stop: &Notify,
    ) -> Result<(), AdminError> {
        let mut admin = AdminClient::connect(admin, token).await?;
        self.drills.reverse();
        let mut before = None;
        loop {
            let poll = self.poll(&mut admin).await?;
            self.note(before.as_ref(), &poll);
            while let Some(drill) = self.drills.pop_if(|drill| drill.at <= poll.at) {
                self.drill(&mut admin, drill, &poll).await?;
            }

            before = Some(poll);
            if timeout(EVERY, stop.notified()).await.is_ok() {
                break;
            }
        }

        let last = self.poll(&mut admin).await?;
        self.note(before.as_ref(), &last);
        drop(admin);

        // The closed connection has to reach the node.
        sleep(Duration::from_millis(50)).await;

        Ok(())
    }

    async fn drill(
        &self,
        admin: &mut AdminClient<'_>,
        drill: Drill,
        poll: &EndpointPoll,
    ) -> Result<(), AdminError> {
        let (id, (_, restarts)) = poll
            .actors
            .iter()
            .nth((drill.choice % poll.actors.len() as u64) as usize)
            .ok_or("a service has actors")?;
        let order = match drill.stall {
            Some(stall) => {
                json!({ "actor": id, "do": "stall", "for": format!("{}ms", stall.as_millis()) })
            }
            None => json!({ "actor": id, "do": "kill" }),
        };

        let status = admin
            .ask(Method::POST, "/v1/drills", order.to_string())
            .await?
            .0;
        self.trace
            .line("operator", format_args!("{order}: {status}"));

        if drill.stall.is_none() && status == 202 {
            self.findings()
                .killed
                .push((shim::elapsed(), id.clone(), *restarts));
        }

        Ok(())
    }

    /// Records a poll, and traces what has changed since the last one.
    fn note(&self, before: Option<&EndpointPoll>, poll: &EndpointPoll) {
        for (at, verdict) in poll.verdicts.iter().enumerate() {
            if before.is_none_or(|before| before.verdicts.get(at) != Some(verdict)) {
                self.trace
                    .line("operator", format_args!("{} is {verdict}", ENDPOINTS[at]));
            }
        }

        for (id, (state, restarts)) in &poll.actors {
            if before
                .is_none_or(|before| before.actors.get(id) != Some(&(state.clone(), *restarts)))
            {
                self.trace.line(
                    "operator",
                    format_args!("{id} is {state} after {restarts} restarts"),
                );
            }
        }

        for id in before
            .iter()
            .flat_map(|before| before.actors.keys())
            .filter(|id| !poll.actors.contains_key(*id))
        {
            self.trace.line("operator", format_args!("{id} is gone"));
        }

        self.findings().polls.push(poll.clone());
    }

    fn findings(&self) -> std::sync::MutexGuard<'_, UpstreamsFindings> {
        lock(&self.findings)
    }
}

impl UpstreamsOperator {
    async fn poll(&self, admin: &mut AdminClient<'_>) -> Result<EndpointPoll, AdminError> {
        let upstreams = admin.get("/v1/upstreams").await?;
        let mut verdicts = vec![String::new(); ENDPOINTS.len()];
        let mut connections = vec![(0, 0); ENDPOINTS.len()];
        for endpoint in listed(&upstreams[0]["endpoints"])? {
            let shown = |host: &str| endpoint["host"] == format!("{host}.internal");
            let at = ENDPOINTS
                .iter()
                .position(|host| shown(host))
                .ok_or_else(|| format!("{endpoint} is nobody's"))?;
            endpoint["verdict"]
                .as_str()
                .unwrap_or("nothing")
                .clone_into(&mut verdicts[at]);

            connections[at] = (
                endpoint["connections"].as_u64().unwrap_or_default(),
                self.open[at].load(Relaxed),
            );
        }

        let mut actors = BTreeMap::new();
        let tree = admin
            .get(&format!(
                "/v1/actors?under=root/services/{SERVICE}&limit=100"
            ))
            .await?;

        for actor in listed(&tree)? {
            let id = actor["id"].as_str().ok_or("an actor has an id")?;
            let state = actor["state"].as_str().ok_or("an actor has a state")?;
            actors.insert(
                id.to_owned(),
                (
                    state.to_owned(),
                    actor["restarts"].as_u64().unwrap_or_default(),
                ),
            );
        }

        Ok(EndpointPoll {
            at: shim::elapsed(),
            verdicts,
            connections,
            actors,
        })
    }
}

/// Whether this is the id of the actor for an endpoint's connection pool.
pub(super) fn is_pool(id: &str) -> bool {
    id.strip_prefix("root/services/")
        .and_then(|id| id.strip_prefix(SERVICE))
        .is_some_and(|id| id.starts_with("/pool:"))
}

/// Whether the id of a pool has a resolved address.
pub(super) fn has_address(pool: &str) -> bool {
    pool.contains('@')
}
