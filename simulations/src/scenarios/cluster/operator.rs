//! An operator at each node. It polls the admin API for members and links, and records what has
//! changed.

use super::{
    super::client::{AdminClient, AdminError, listed},
    PEER_PORT,
    key_operator::{KeyOperator, KeyRegister},
    loopback,
    plan::ClusterPlan,
};
use crate::{invariants::Violation, rng::SeededRng, shim, trace::Trace, world::SimWorld};
use cluster::lock;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// Time between two polls, and the same in runs of several hours.
const EVERY: Duration = Duration::from_millis(500);
const RARELY: Duration = Duration::from_secs(5);

/// What one node reports at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberPoll {
    pub(crate) at: Duration,
    pub(crate) by: usize,
    /// Number of restarts of this node so far.
    pub(crate) restarts: u32,
    pub(crate) members: BTreeMap<usize, Seen>,
}

/// How a node sees another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    /// `alive`, `gone` or `left`.
    pub(crate) seen: String,
    pub(crate) generation: u64,
    /// `None` without a link, otherwise whether this node dialed it.
    pub(crate) link: Option<bool>,
    pub(crate) represents: bool,
}

/// The final visibility matrix as one node reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Views {
    pub(crate) by: usize,
    pub(crate) members: Vec<String>,
    /// Observer, observed member, and state, as the admin API reports them.
    pub(crate) cells: Vec<(String, String, String)>,
    pub(crate) disagree: usize,
}

/// How long after the last fault API keys are still created and changed.
const ORDERS_AFTERWARDS: Duration = Duration::from_secs(2);

/// The age from which a connection to a peer counts as a link. A node that has not dialed its link
/// opens a separate, short-lived connection for each request to that peer.
const QUESTION_TIME_MAX: Duration = Duration::from_secs(2);

/// What the operators have recorded.
#[derive(Default)]
pub(crate) struct ClusterFindings {
    pub(crate) polls: Vec<MemberPoll>,
    pub(crate) views: Vec<Views>,
    /// The final entry of each limit in the admin API, with its worst-case rates.
    pub(crate) limits: BTreeMap<String, Value>,
    /// Open connections from one node to another at the end.
    pub(crate) dialed: BTreeMap<(usize, usize), usize>,
}

impl ClusterFindings {
    /// Checks that no two nodes have more than one link. An unused second link would stay open as
    /// long as both nodes run.
    pub(crate) fn violations(&self, nodes: &[&str]) -> Vec<Violation> {
        let open = |one, two| self.dialed.get(&(one, two)).copied().unwrap_or_default();
        let pairs = (0..nodes.len()).flat_map(|two| (0..two).map(move |one| (one, two)));
        let doubled = pairs
            .into_iter()
            .find(|(one, two)| open(*one, *two) + open(*two, *one) > 1);
        let broken = doubled.map(|(one, two)| {
            let evidence = format!(
                "{} has made {} to {}, and that one {}",
                nodes[one],
                open(one, two),
                nodes[two],
                open(two, one)
            );
            Violation::new(
                48,
                "when all has healed two nodes have one connection at most",
                evidence,
            )
        });

        broken.into_iter().collect()
    }
}

#[derive(Clone)]
pub(crate) struct ClusterOperator {
    seed: u64,
    node: usize,
    plan: Arc<ClusterPlan>,
    findings: Arc<Mutex<ClusterFindings>>,
    register: Arc<Mutex<KeyRegister>>,
    trace: Trace,
}

impl ClusterOperator {
    pub(crate) fn new(
        (seed, node): (u64, usize),
        plan: &Arc<ClusterPlan>,
        findings: &Arc<Mutex<ClusterFindings>>,
        register: &Arc<Mutex<KeyRegister>>,
        trace: &Trace,
    ) -> Self {
        let plan = Arc::clone(plan);
        let findings = Arc::clone(findings);
        let register = Arc::clone(register);
        Self {
            seed,
            node,
            plan,
            findings,
            register,
            trace: trace.clone(),
        }
    }

    /// Records the connections to the other nodes.
    pub(crate) fn count(&self, world: &SimWorld) {
        let peers = (0..self.plan.nodes.len()).filter(|peer| *peer != self.node);
        let dialed = peers.map(|peer| {
            (
                (self.node, peer),
                world.dialed((loopback(peer), PEER_PORT).into(), QUESTION_TIME_MAX),
            )
        });
        self.findings().dialed.extend(dialed);
    }

    /// Polls until `stop`, and once more after it.
    pub(crate) async fn work(
        &self,
        restarts: u32,
        admin: SocketAddr,
        token: &str,
        stop: &Notify,
    ) -> Result<(), AdminError> {
        let mut admin = AdminClient::connect(admin, token).await?;
        let every = if self.plan.is_long { RARELY } else { EVERY };
        let mut before = None;
        let mut key_operator = KeyOperator {
            node: self.node,
            name: self.plan.nodes[self.node],
            rng: SeededRng::named(self.seed, &format!("registrar {}/{restarts}", self.node)),
            until: self.plan.end() + ORDERS_AFTERWARDS,
            waits_for_cluster: self.plan.has_unreliable_disk(),
            register: &self.register,
        };

        loop {
            let poll = self.poll(restarts, &mut admin).await?;
            self.note(before.as_ref(), &poll);
            before = Some(poll);
            key_operator.send_random_request(&mut admin).await?;
            if timeout(every, stop.notified()).await.is_ok() {
                break;
            }
        }

        key_operator.poll(&mut admin).await?;
        let views = admin.get("/v1/views").await?;
        let views = self.views(&views)?;
        self.trace.line(
            "operator",
            format_args!("{} draws {views:?}", self.plan.nodes[self.node]),
        );

        self.findings().views.push(views);
        for limit in listed(&admin.get("/v1/limits?limit=500").await?)? {
            let name = limit["name"].as_str().ok_or("a limit has a name")?;
            self.findings()
                .limits
                .insert(name.to_owned(), limit.clone());
        }

        drop(admin);

        // The closed connection has to reach the node.
        sleep(Duration::from_millis(50)).await;

        Ok(())
    }

    async fn poll(
        &self,
        restarts: u32,
        admin: &mut AdminClient<'_>,
    ) -> Result<MemberPoll, AdminError> {
        let mut members = BTreeMap::new();
        for member in listed(&admin.get("/v1/members?limit=100").await?)? {
            let text = |key: &str| {
                member[key]
                    .as_str()
                    .ok_or_else(|| format!("{member} has no {key}"))
            };

            let name = text("name")?;
            let number = self
                .plan
                .nodes
                .iter()
                .position(|node| *node == name)
                .ok_or_else(|| format!("{name} is nobody"))?;

            let seen = Seen {
                seen: text("seen")?.to_owned(),
                generation: member["generation"]
                    .as_u64()
                    .ok_or("a member has a generation")?,
                link: member["link"]["dialed_by_us"].as_bool(),
                represents: member["representative"].as_bool().unwrap_or_default(),
            };
            members.insert(number, seen);
        }

        Ok(MemberPoll {
            at: shim::elapsed(),
            by: self.node,
            restarts,
            members,
        })
    }

    /// Records a poll, and traces what has changed since the last one.
    fn note(&self, before: Option<&MemberPoll>, poll: &MemberPoll) {
        for (number, seen) in &poll.members {
            if before.and_then(|before| before.members.get(number)) != Some(seen) {
                let link = match seen.link {
                    None => "no link",
                    Some(true) => "a link to it",
                    Some(false) => "a link from it",
                };

                let whether = if seen.represents {
                    ", representative"
                } else {
                    ""
                };

                let by = self.plan.nodes[self.node];
                let seen_node = self.plan.nodes[*number];
                let Seen {
                    seen, generation, ..
                } = seen;
                self.trace.line(
                    "operator",
                    format_args!(
                        "{by} sees {seen_node} {seen} as {generation} with {link}{whether}"
                    ),
                );
            }
        }

        for number in before
            .iter()
            .flat_map(|before| before.members.keys())
            .filter(|number| !poll.members.contains_key(number))
        {
            self.trace.line(
                "operator",
                format_args!(
                    "{} does not know {} any more",
                    self.plan.nodes[self.node], self.plan.nodes[*number]
                ),
            );
        }

        self.findings().polls.push(poll.clone());
    }

    fn views(&self, views: &Value) -> Result<Views, AdminError> {
        let text = |value: &Value| {
            value
                .as_str()
                .map(str::to_owned)
                .ok_or_else(|| format!("{value} is not text"))
        };

        let mut cells = Vec::new();
        for row in listed(&views["views"])? {
            let by = text(&row["by"])?;
            if row["told_by"] != "itself" {
                cells.push((
                    by,
                    "nobody".to_owned(),
                    format!("as told by {} because {}", row["told_by"], row["why"]),
                ));
                continue;
            }

            for (name, how) in row["sees"].as_object().ok_or("a row sees somebody")? {
                cells.push((by.clone(), name.clone(), text(how)?));
            }
        }

        Ok(Views {
            by: self.node,
            members: listed(&views["members"])?
                .iter()
                .map(text)
                .collect::<Result<_, _>>()?,
            cells,
            disagree: listed(&views["disagree"])?.len(),
        })
    }

    fn findings(&self) -> MutexGuard<'_, ClusterFindings> {
        lock(&self.findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_connections_between_two_nodes_are_found() {
        let broken = |dialed: &[((usize, usize), usize)]| {
            let findings = ClusterFindings {
                dialed: dialed.iter().copied().collect(),
                ..ClusterFindings::default()
            };
            findings.violations(&["a", "b", "c"]).len()
        };

        assert_eq!(
            broken(&[((0, 1), 1), ((2, 1), 1), ((2, 0), 1), ((1, 0), 0)]),
            0
        );
        assert_eq!(
            [broken(&[((0, 1), 1), ((1, 0), 1)]), broken(&[((2, 1), 2)])],
            [1, 1]
        );
    }
}
