//! Admin API handlers that drain or undrain an endpoint, on this node or on all members, and report
//! where the command took effect.
//!
//! This node runs the command first, so a command that it refuses changes nothing anywhere. Each
//! member checks for itself whether the endpoint is its last healthy one. Commands are not stored,
//! so a member that misses one keeps its previous state.

use super::upstreams::upstream_path;
use crate::{
    analysis::member_answers::read_answers,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
        state::AdminState,
    },
    node::Node,
};
use actors::service::{DrainCommand, DrainError, DrainResult};
use api::{
    SilentMember,
    upstreams::{DrainReport, DrainRequest, EndpointAtMember, NamedUpstream, UndrainRequest},
};
use cluster::log::{LogArea, LogLevel};
use membership::member_api::{DrainOutcome, DrainRequests, MemberAnswer, MemberDrainRequest};
use records::audit::AuditChanges;
use serde::de::DeserializeOwned;
use telemetry::events::{Event, EventKind};

impl AdminRequest<'_> {
    /// Stops new requests to an endpoint. Repeating it is harmless.
    pub(crate) fn drain(self, service: &str, endpoint: &str) -> AdminResult<DrainReport> {
        self.query.expect_empty()?;
        let DrainRequest { force, all_nodes } = self.switches(&["force", "all_nodes"])?;
        let order = MemberDrainRequest {
            service: service.into(),
            endpoint: endpoint.into(),
            draining: true,
            force: force.unwrap_or_default(),
        };
        self.request_drain(order, all_nodes.unwrap_or_default())
    }

    /// Lets an endpoint get new requests again.
    pub(crate) fn undrain(self, service: &str, endpoint: &str) -> AdminResult<DrainReport> {
        self.query.expect_empty()?;
        let UndrainRequest { all_nodes } = self.switches(&["all_nodes"])?;
        let order = MemberDrainRequest {
            service: service.into(),
            endpoint: endpoint.into(),
            draining: false,
            force: false,
        };
        self.request_drain(order, all_nodes.unwrap_or_default())
    }

    fn request_drain(self, order: MemberDrainRequest, all_nodes: bool) -> AdminResult<DrainReport> {
        let mut report = self.drain_here(&order)?;
        let mut changes = AuditChanges::one(
            "draining",
            report.draining != report.changed,
            report.draining,
        );

        if all_nodes {
            changes = changes.with("all_nodes", true);
        }
        let reply = Reply::json(&report).audited(changes);

        let Some(cluster) = self.node.cluster_node.clone() else {
            return Ok(reply);
        };

        Ok(reply.then(async move |context| {
            let mut answers = match all_nodes {
                true => cluster.request_drain(&order).await,
                false => {
                    cluster
                        .ask_all_members(&upstream_path(&order.service), "")
                        .await
                }
            };

            answers.extend(cluster.gone_members(context.node.world.now()));
            match all_nodes {
                true => add_outcomes(&mut report, answers),
                false => add_others(&mut report, answers),
            }

            Ok(Reply::json(&report))
        }))
    }

    fn drain_here(&self, order: &MemberDrainRequest) -> Result<DrainReport, AdminError> {
        let service = order.service.clone();
        let endpoint = order.endpoint.clone();
        match drain(self.node, order) {
            None => Err(AdminError::NoService { service }),
            Some(Err(DrainError::UnknownEndpoint)) => {
                Err(AdminError::NoEndpoint { service, endpoint })
            }
            Some(Err(DrainError::LastHealthyEndpoint)) => {
                Err(AdminError::LastEndpoint { service, endpoint })
            }
            Some(Err(DrainError::DrainedByConfiguration)) => {
                Err(AdminError::DrainedByFile { endpoint })
            }
            Some(Ok(DrainResult { changed, in_flight })) => Ok(DrainReport {
                service,
                endpoint,
                draining: order.draining,
                changed,
                active_requests: in_flight.into(),
                confirmed: vec![self.node.snapshot.load().gateway.node.name.to_string()],
                ..DrainReport::default()
            }),
        }
    }

    /// Reads a body whose fields are all true or false. The message of serde would not name the
    /// field with a wrong value.
    fn switches<T: DeserializeOwned>(&self, known: &[&str]) -> Result<T, AdminError> {
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        let body = self.json()?;
        let fields = body.as_object().ok_or_else(|| {
            invalid(format!(
                "request body must be a JSON object such as {{}} or {{\"{}\": true}}",
                known[0]
            ))
        })?;

        for (name, value) in fields {
            if !known.contains(&name.as_str()) {
                return Err(invalid(format!(
                    "unknown field `{name}`; expected `{}`",
                    known.join("` or `")
                )));
            }

            if !value.is_boolean() && !value.is_null() {
                return Err(invalid(format!("`{name}` must be `true` or `false`")));
            }
        }

        self.body()
    }
}

impl DrainRequests for AdminState {
    fn carry_out(&self, order: &MemberDrainRequest) -> DrainOutcome {
        let refused = |why: &str| DrainOutcome::Refused { why: why.into() };
        match drain(&self.node, order) {
            Some(Ok(DrainResult { changed, in_flight })) => DrainOutcome::Done {
                changed,
                active_requests: in_flight,
            },
            // It sends nothing to an endpoint that it lacks, and has no drain to end.
            None | Some(Err(DrainError::UnknownEndpoint)) => DrainOutcome::Done {
                changed: false,
                active_requests: 0,
            },
            Some(Err(DrainError::LastHealthyEndpoint)) => {
                refused("no other endpoint is healthy on that member; use `force` to drain anyway")
            }
            Some(Err(DrainError::DrainedByConfiguration)) => {
                refused("the endpoint is drained in that member's configuration")
            }
        }
    }
}

/// Drains an endpoint on this node or ends its drain, and logs a change. `None` if there is no such
/// service.
fn drain(node: &Node, order: &MemberDrainRequest) -> Option<Result<DrainResult, DrainError>> {
    let MemberDrainRequest {
        service, endpoint, ..
    } = order;
    let snapshot = node.snapshot.load();
    let live = snapshot
        .services
        .iter()
        .find(|live| live.service.name.as_str() == service)?;

    let command = command_of(order);
    let drained = node.supervision.drain(live, endpoint, command);
    if let Ok(DrainResult { changed: true, .. }) = drained {
        let what = if command == DrainCommand::End {
            "undrained"
        } else {
            "drained"
        };

        let about = format!("{endpoint} of {service}");
        let text = format!("endpoint {about} was {what} by an operator");
        let event = Event::new(
            EventKind::Endpoint,
            what,
            about,
            text,
            node.world.wall_time(),
        );
        node.telemetry
            .events
            .log(LogLevel::Info, LogArea::Upstreams, event);
    }

    Some(drained)
}

fn command_of(order: &MemberDrainRequest) -> DrainCommand {
    if order.draining {
        DrainCommand::Begin { force: order.force }
    } else {
        DrainCommand::End
    }
}

/// Adds the other members' results of a drain order to the report.
fn add_outcomes(report: &mut DrainReport, answers: Vec<MemberAnswer>) {
    let (outcomes, silent) = read_answers::<DrainOutcome>(answers);
    for (member, outcome) in outcomes {
        match outcome {
            DrainOutcome::Done {
                changed,
                active_requests,
            } => {
                report.changed |= changed;
                report.active_requests += u64::from(active_requests);
                report.confirmed.push(member.to_string());
            }
            DrainOutcome::Refused { why } => report.unconfirmed.push(SilentMember {
                name: member.to_string(),
                why: why.into(),
            }),
        }
    }

    report.unconfirmed.extend(silent);
}

/// Adds to a drain report the state of the endpoint at the other members, which were not asked to
/// drain it.
fn add_others(report: &mut DrainReport, answers: Vec<MemberAnswer>) {
    let (replies, silent) = read_answers::<NamedUpstream>(answers);
    for (member, reply) in replies {
        if let Some(endpoint) = reply.endpoint(&report.endpoint) {
            let name = member.to_string();
            report.others.push(EndpointAtMember {
                name,
                draining: endpoint.is_draining(),
                active_requests: endpoint.active_requests,
            });
        }
    }

    report.silent = silent;
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::time::UNIX_EPOCH;

    fn answer(member: &str, page: Result<Value, &str>) -> MemberAnswer {
        MemberAnswer {
            member: member.into(),
            reply: page.map_err(api::NoAnswer::from),
            waited: UNIX_EPOCH..UNIX_EPOCH,
        }
    }

    fn drained_at_a() -> DrainReport {
        DrainReport {
            endpoint: "x:1".into(),
            draining: true,
            active_requests: 1,
            confirmed: vec!["a".into()],
            ..DrainReport::default()
        }
    }

    #[test]
    fn only_a_member_that_says_so_has_confirmed() {
        let mut report = drained_at_a();
        let answers = vec![
            answer(
                "b",
                Ok(json!({ "outcome": "done", "changed": true, "active_requests": 2 })),
            ),
            answer(
                "c",
                Ok(json!({ "outcome": "refused", "why": "it is the last one" })),
            ),
            answer("d", Ok(json!({ "status": 500 }))),
            answer("e", Err("it is gone")),
        ];
        add_outcomes(&mut report, answers);

        assert_eq!(report.confirmed, ["a", "b"]);
        assert_eq!(
            report
                .unconfirmed
                .iter()
                .map(|member| &member.name)
                .collect::<Vec<_>>(),
            ["c", "d", "e"]
        );
        assert_eq!((report.changed, report.active_requests), (true, 3));
    }

    #[test]
    fn a_local_drain_lists_the_members_that_have_the_endpoint() {
        let having = |endpoint: &str, verdict: &str| {
            Ok(json!({
                "service": { "endpoints": [{ "endpoint": endpoint, "verdict": verdict }] },
            }))
        };

        let mut report = drained_at_a();
        let answers = vec![
            answer("b", having("x:1", "healthy")),
            answer("c", having("x:1", "draining")),
            answer("d", having("y:1", "healthy")),
            answer("e", Ok(json!({ "service": null }))),
            answer("f", Err("it is gone")),
        ];
        add_others(&mut report, answers);

        assert_eq!(
            report
                .others
                .iter()
                .map(|other| (&*other.name, other.draining))
                .collect::<Vec<_>>(),
            [("b", false), ("c", true)]
        );
        assert_eq!(
            report.silent,
            [SilentMember {
                name: "f".into(),
                why: "it is gone".into()
            }]
        );
        assert_eq!(report.confirmed, ["a"]);
    }
}
