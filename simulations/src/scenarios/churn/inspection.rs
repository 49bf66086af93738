//! Asks single nodes for their records, quota counts and problems, and writes the results into the
//! ledger.

use super::{
    balancer::Response,
    files::{NODES, QUOTA},
    ledger::{Answer, Expected, Problem, QuotaCount, Status},
    network::names,
    operator::{ApiKey, Record},
    promises::is_as_expected,
    run::ChurnRun,
};
use crate::{scenarios::client::listed, shim};
use futures_util::future::join_all;
use hyper::Method;
use serde_json::Value;
use std::{rc::Rc, time::Duration};
use turmoil::Result;

/// The time in which a record reaches all connected nodes or is reported as a problem, and in which
/// a problem ends after its cause.
const REPAIRED_WITHIN: Duration = Duration::from_secs(45);

/// The ten seconds in which nodes learn of each other's quota counts, and time for the messages.
const COUNTED_WITHIN: Duration = Duration::from_secs(11);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl ChurnRun {
    pub(super) fn try_key(&mut self, node: usize, key: &ApiKey) -> Result<Answer> {
        let (balancer, secret) = (Rc::clone(&self.balancer), key.secret.clone());
        self.finish(async move {
            balancer
                .get(node, "/key", Some(("x-api-key", &secret)))
                .await
                .answer
        })
    }

    fn look_up(&mut self, node: usize, record: &Record) -> Result<Answer> {
        match record {
            Record::Key(key) => self.try_key(node, key),
            Record::ImportedKey { id } => {
                let (status, _) =
                    self.ask(node, Method::GET, &format!("/v1/apikeys/{id}"), Value::Null)?;
                Ok(Answer {
                    at: shim::elapsed(),
                    node: NODES[node],
                    status,
                })
            }
            Record::Document { name } => {
                let (balancer, path) = (Rc::clone(&self.balancer), format!("/{name}"));
                self.finish(async move { balancer.get(node, &path, None).await.answer })
            }
        }
    }

    /// Waits for each running node to hold each record. If only some do in the end, that has to be
    /// a problem.
    pub(super) fn inspect_records(&mut self) -> Result {
        let deadline = shim::elapsed() + REPAIRED_WITHIN;
        for record in self.records.clone() {
            let mut lacking = Vec::new();
            for node in self.running.clone() {
                let mut answer = self.look_up(node, &record)?;
                while answer.status != 200 && answer.at < deadline {
                    self.wait(POLL_INTERVAL)?;
                    answer = self.look_up(node, &record)?;
                }

                lacking.extend([401, 404].contains(&answer.status).then_some(node));
                self.ledger().lookups.push((record.name(), answer));
            }

            self.trace.line(
                "operator",
                format_args!("{} is unknown to {:?}", record.name(), names(&lacking)),
            );

            let holders = self.running_except(&lacking);
            if let (Some(node), Some(holder)) = (lacking.first(), holders.first()) {
                self.inspect_problems(*holder, Expected::Between(NODES[*node], names(&holders)))?;
            }
        }

        Ok(())
    }

    /// Tries a revoked key at all nodes, as soon as they have to refuse it.
    pub(super) fn inspect_revoked(&mut self, key: &ApiKey, refused_from: Duration) -> Result {
        self.wait_until(refused_from)?;
        for node in self.running.clone() {
            let answer = self.try_key(node, key)?;
            self.trace.line(
                "caller",
                format_args!("the revoked key got {} from {}", answer.status, answer.node),
            );
            self.ledger().revoked.push((refused_from, answer));
        }

        Ok(())
    }

    fn status(&mut self, node: usize, expected: Expected) -> Result<Status> {
        let page = self.command(node, Method::GET, "/v1/cluster/problems", Value::Null)?;
        let problem = |item: &Value| Problem {
            kind: item["kind"].as_str().unwrap_or_default().to_owned(),
            text: format!(
                "{} at {}: {}",
                item["subject"], item["nodes"], item["cause"]
            )
            .replace('"', ""),
        };

        let problems: Vec<_> = listed(&page)?
            .iter()
            .filter(|item| item["severity"] == "problem")
            .map(problem)
            .collect();
        self.trace.line(
            "operator",
            format_args!("{} lists {problems:?}", NODES[node]),
        );

        Ok(Status {
            at: shim::elapsed(),
            node: NODES[node],
            expected,
            problems,
        })
    }

    pub(super) fn inspect_problems(&mut self, node: usize, expected: Expected) -> Result {
        let status = self.status(node, expected)?;
        self.ledger().statuses.push(status);
        Ok(())
    }

    /// Waits for the problems with links and records to end.
    pub(super) fn inspect_healing(&mut self) -> Result {
        let (node, deadline) = (self.any_node(), shim::elapsed() + REPAIRED_WITHIN);
        loop {
            let status = self.status(node, Expected::Healed)?;
            if is_as_expected(&status) || status.at > deadline {
                self.ledger().statuses.push(status);
                return Ok(());
            }
            self.wait(2 * POLL_INTERVAL)?;
        }
    }

    /// Sends one request for each tenant. The tenants take these nodes in turn.
    fn call_as_tenants(&mut self, nodes: &[usize], path: &'static str) -> Result<Vec<Response>> {
        let call = |tenant: usize| {
            let (balancer, node) = (Rc::clone(&self.balancer), nodes[tenant % nodes.len()]);
            async move {
                balancer
                    .get(node, path, Some(("x-tenant", &tenant.to_string())))
                    .await
            }
        };

        let calls = join_all((0..self.plan.tenants).map(call));
        let responses = self.finish(calls)?;
        self.trace.line(
            "caller",
            format_args!(
                "{} tenants have asked {:?} for {path}",
                responses.len(),
                names(nodes)
            ),
        );

        self.ledger()
            .answers
            .extend(responses.iter().map(|response| response.answer));

        Ok(responses)
    }

    /// Uses half of each quota at these nodes, and gives them the time to pass the counts on.
    pub(super) fn use_quotas(&mut self, nodes: &[usize]) -> Result {
        self.call_as_tenants(nodes, "/half")?;
        self.wait(COUNTED_WITHIN)
    }

    /// Reads each count from a tenant's second request to a node, because a node may fetch a count
    /// only after the first.
    pub(super) fn inspect_quotas(&mut self) -> Result {
        let nodes = self.running.clone();
        self.call_as_tenants(&nodes, "/one")?;
        self.wait(COUNTED_WITHIN)?;

        for (tenant, Response { answer, remaining }) in self
            .call_as_tenants(&nodes, "/one")?
            .into_iter()
            .enumerate()
        {
            let counted = QUOTA.saturating_sub(
                remaining.ok_or("a response does not say what is left of its quota")?,
            );
            self.ledger().counts.push(QuotaCount {
                tenant,
                node: answer.node,
                used: QUOTA / 2 + 2,
                counted,
            });
        }

        Ok(())
    }
}
