//! Admin API handlers for health problems, and for the outcomes of requests in the last hour.

use crate::{
    analysis::{
        incidents::Acknowledgements,
        problems::{check_problems, client_trust, merge, outcomes, own_problem},
    },
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::{
    incidents::{Acknowledgement, AcknowledgementOrder, AcknowledgementReport},
    outcomes::{OutcomeHistories, OutcomeHistory, RecentOutcomes, SubjectKind},
    problems::{ClusterProblems, NodeProblems},
};
use config::{format_duration, parse_duration};
use records::{audit::AuditChanges, clients::format_date};
use std::time::Duration;

const DEFAULT_ACKNOWLEDGEMENT: Duration = Duration::from_secs(3600);
const NOTE_MAX: usize = 200;

impl AdminRequest<'_> {
    pub(crate) fn problems(self) -> AdminResult<NodeProblems> {
        self.query.expect_empty()?;
        let node = self.node;

        let (current, outcomes) = check_problems(node);
        let items = current
            .into_iter()
            .map(|problem| own_problem(problem, node))
            .collect();
        Ok(Reply::json(&NodeProblems {
            items,
            outcomes,
            revocations: client_trust::lists_in_use(node),
            acknowledgements: self.acknowledgements.report(node.world.now()),
        }))
    }

    pub(crate) fn cluster_problems(self) -> AdminResult<ClusterProblems> {
        self.query.expect_empty()?;
        let world = self.node.world.clone();
        Ok(Reply::for_all_members(
            "/v1/problems",
            String::new(),
            move |answers| merge::merge(answers, world.wall_time()),
        ))
    }

    pub(crate) fn acknowledge(self) -> AdminResult<AcknowledgementReport> {
        self.query.expect_empty()?;
        let order: AcknowledgementOrder = self.body()?;
        let lasts = acknowledged_time(&order)?;
        let acknowledgement = Acknowledgement {
            by: self.operator.name.to_string(),
            note: order.note.clone(),
            lasts_ms: lasts.as_millis() as u64,
            ..Acknowledgement::default()
        };

        let summary = format!("{:.200} for {}", order.incident, format_duration(lasts));
        let acknowledgements = self.acknowledgements.clone();
        let reply = Reply::after(async move |context| {
            let world = &context.node.world;
            let answers = context.ask_all_members("/v1/problems", "").await;
            let current = merge::merge(answers, world.wall_time());
            let Some(incident) = current.incidents.iter().find(|it| it.id == order.incident) else {
                return Err(invalid(format!(
                    "no active incident with id `{:.200}`; run `shoal status` to list incident ids",
                    order.incident
                )));
            };

            acknowledgements.add(incident, &current.items, acknowledgement, world.now());
            let problems = current
                .items
                .iter()
                .filter(|it| it.incident.as_ref() == Some(&incident.id));
            Ok(Reply::json(&AcknowledgementReport {
                incident: order.incident,
                until: format_date(world.wall_time() + lasts),
                problems: problems.count(),
            }))
        });

        Ok(reply.audited(AuditChanges::summary("acknowledged", summary)))
    }

    pub(crate) fn recent_outcomes(self, kind: &str) -> AdminResult<OutcomeHistories> {
        let kind = subject_kind(kind)?;
        let (names, count) = self.query.recent_outcomes()?;
        let subjects = &self.node.telemetry.outcomes;
        let mut reply = OutcomeHistories {
            current_minute: outcomes::current_minute(self.node),
            ..OutcomeHistories::default()
        };

        for name in names {
            let mut minutes = subjects.last_hour(kind, &name, reply.current_minute);
            minutes.drain(..minutes.len().saturating_sub(count));
            if minutes.iter().any(|counts| counts.all() > 0) {
                let per_second = subjects.recent_rates(kind, &name, self.node.world.now());
                reply.items.insert(
                    name,
                    RecentOutcomes {
                        minutes,
                        per_second,
                    },
                );
            }
        }

        Ok(Reply::json(&reply))
    }

    pub(crate) fn cluster_recent_outcomes(self, kind: &str) -> AdminResult<OutcomeHistories> {
        self.query.recent_outcomes()?;
        Ok(Reply::for_all_members(
            format!("/v1/outcomes/{}", subject_kind(kind)?.as_str()),
            self.head.uri.query().unwrap_or_default().into(),
            merge::sum_recent,
        ))
    }

    pub(crate) fn outcomes(self, kind: &str, name: &str) -> AdminResult<OutcomeHistory> {
        self.query.expect_empty()?;
        let node = self.node;
        let current_minute = outcomes::current_minute(node);
        let minutes = node
            .telemetry
            .outcomes
            .last_hour(subject_kind(kind)?, name, current_minute);

        Ok(Reply::json(&OutcomeHistory {
            minutes,
            current_minute,
            silent: Vec::new(),
        }))
    }

    pub(crate) fn cluster_outcomes(self, kind: &str) -> AdminResult<OutcomeHistory> {
        self.query.expect_empty()?;
        subject_kind(kind)?;
        Ok(Reply::for_all_members(
            self.head.uri.path().replacen("/cluster", "", 1),
            String::new(),
            merge::sum_histories,
        ))
    }
}

fn subject_kind(word: &str) -> Result<SubjectKind, AdminError> {
    word.parse().map_err(|_| AdminError::UnknownPath)
}

fn invalid(detail: String) -> AdminError {
    AdminError::InvalidBody { detail }
}

/// Checks an order, and returns for how long it acknowledges.
fn acknowledged_time(order: &AcknowledgementOrder) -> Result<Duration, AdminError> {
    if order.note.len() > NOTE_MAX || order.note.contains(char::is_control) {
        return Err(invalid(format!(
            "`note` must be a single line of at most {NOTE_MAX} bytes"
        )));
    }

    let lasts = match &order.duration {
        Some(text) => {
            parse_duration(text).map_err(|why| invalid(format!("invalid `for`: {}", why.0)))?
        }
        None => DEFAULT_ACKNOWLEDGEMENT,
    };
    if lasts > Acknowledgements::LASTS_MAX {
        return Err(invalid("`for` must be at most 7d".into()));
    }
    Ok(lasts)
}
