//! Runs a canary trial of a draft configuration: some members serve it and are compared with the
//! others, and then the draft is withdrawn. `verdict.rs` decides whether the trial has failed.

use super::{
    ChangeError, Documents,
    member_side::{Call, Observation, Task},
    members::{CallError, Impact, Participant, Survey},
    trial_watch::without_version,
    verdict::{self, Evidence, Forecast, REQUESTS_MIN},
};
use api::documents::{DraftImpact, ImpactReport, TrialStageReport};
use cluster::documents::{BlobId, Head};
use config::{TrialScope, TrialStage};
use data_plane::live::endpoint_watch::WaitingEndpoint;
use futures_util::future::join_all;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The most times that a stage of a canary trial asks members for their response counters, however
/// long it is.
const LOOKS_MAX: u32 = 120;

const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// The most calls that wait for one member to roll back a canary trial. Each waits for a second.
const ROLLBACK_CALLS_MAX: usize = 5;

/// The most members that form the control group of a canary trial, in addition to this node.
const CONTROLS_MAX: usize = 3;

pub(super) struct Trial {
    documents: Arc<Documents>,
    revision: BlobId,
    accepts_refusals: bool,
    /// The cluster members that have been asked to serve the configuration change on trial.
    members: Arc<Mutex<Vec<Arc<str>>>>,
    impact: Option<Impact>,
    stages: Vec<TrialStageReport>,
}

/// A member's name, with its response counters from before the current stage of a change's trial.
type Watched = (Arc<str>, Observation);

/// What a stage of the canary trial of a configuration change has observed so far.
struct Look {
    /// The number of requests that were answered with the configuration change on trial.
    requests: u64,
    /// The number of requests in the canary trial that the response cache has answered alone. They
    /// say nothing about endpoints.
    hits: u64,
    refusals: u64,
    /// The number of the canary trial's requests to changed routes, without cache hits. `None` if
    /// the changed routes are not known.
    changed_requests: Option<u64>,
    /// The member outside the canary trial with the most requests to the changed routes, if it has
    /// enough of them to be a better canary. This node is chosen only if no other member qualifies.
    busiest: Option<Arc<str>>,
    /// The endpoints with unanswered requests, for each member that serves the configuration change
    /// as a canary.
    waiting: Vec<Vec<WaitingEndpoint>>,
    /// A member, with an endpoint that the change adds and that has not passed a probe there.
    unproven: Option<(Arc<str>, String)>,
}

impl Trial {
    pub(super) fn new(documents: &Arc<Documents>, draft: &Head, accepts_refusals: bool) -> Self {
        Self {
            documents: documents.clone(),
            revision: draft.id,
            accepts_refusals,
            members: Arc::default(),
            impact: None,
            stages: Vec::new(),
        }
    }

    /// Runs all stages of the canary trial of a configuration change. Does nothing if no stage is
    /// configured, or no member serves configuration documents.
    pub(super) async fn run(&mut self, survey: &Survey) -> Result<(), ChangeError> {
        let stages = self.documents.gateway().config.trial.clone();
        let following: Vec<Participant> = survey
            .present
            .iter()
            .filter(|member| member.status.follows)
            .cloned()
            .collect();

        if stages.is_empty() {
            return Ok(());
        }
        let Some(first) = following.first() else {
            return Ok(());
        };

        let impact = self.documents.impact(&following, self.revision).await;
        match impact.failures.first() {
            Some((name, error)) if error.is_fatal() && *name == first.name => {
                return Err(taken_back(name, error));
            }
            Some(_) => {
                return Err(ChangeError::Members(
                    impact
                        .failures
                        .iter()
                        .map(|(name, error)| (name.clone(), error.sentence()))
                        .collect(),
                ));
            }
            None => self.impact = Some(impact),
        }

        let mut better = None;
        for stage in &stages {
            // This node should outlive the trial, so it is tried only if it is alone or has the
            // requests.
            let is_in_region = |member: &Participant| {
                member.region == first.region && member.name != self.documents.name
            };
            let is_tried = |member: &&Participant| {
                member.name == first.name
                    || stage.scope == TrialScope::Region && is_in_region(member)
            };

            let (tried, others): (Vec<&Participant>, Vec<&Participant>) =
                following.iter().partition(is_tried);
            let (report, look) = self.during(self.stage(stage, &tried, &others)).await?;
            self.stages.push(report);
            let has_too_few = look
                .changed_requests
                .is_some_and(|requests| requests < REQUESTS_MIN);
            better = if has_too_few { look.busiest } else { None };
        }

        if let Some(better) = better {
            let (tried, others): (Vec<&Participant>, Vec<&Participant>) = following
                .iter()
                .partition(|member| member.name == first.name || member.name == better);
            let (report, _) = self.during(self.stage(&stages[0], &tried, &others)).await?;
            self.stages.push(report);
        }

        Ok(())
    }

    async fn stage(
        &self,
        stage: &TrialStage,
        tried: &[&Participant],
        others: &[&Participant],
    ) -> Result<(TrialStageReport, Look), ChangeError> {
        let world = &self.documents.world;
        let on_trial = super::lock(&self.members).clone();
        let others = others
            .iter()
            .map(|member| member.name.clone())
            .filter(|name| !on_trial.contains(name));

        let others = others
            .enumerate()
            .filter(|(at, name)| *at < CONTROLS_MAX || *name == self.documents.name)
            .map(|(_, name)| name);
        let controls = self.observe(others.collect(), None).await;
        let controls: Vec<Watched> = controls
            .into_iter()
            .filter_map(|(name, seen)| Some((name, seen.ok()?)))
            .collect();

        let watched = join_all(
            tried
                .iter()
                .map(|member| self.begin(member.name.clone()))
                .collect::<Vec<_>>(),
        )
        .await;
        let watched = watched
            .into_iter()
            .collect::<Result<Vec<Watched>, ChangeError>>()?;
        let ends = world.now() + stage.duration;
        let interval = LOOK_INTERVAL.max(stage.duration / LOOKS_MAX);

        // The first look in the second half.
        let mut halfway = None;
        loop {
            sleep(interval.min(ends.saturating_duration_since(world.now()))).await;
            let is_last = world.now() >= ends;
            let asked_at = world.now();
            let look = self.look(&watched, &controls).await?;
            if !is_last {
                if halfway.is_none()
                    && ends.saturating_duration_since(asked_at) <= stage.duration / 2
                {
                    halfway = Some((world.now(), look.waiting));
                }
                continue;
            }

            // After slow looks too little time may lie between the two.
            if let Some((at, earlier)) = halfway
                .filter(|(at, _)| asked_at.saturating_duration_since(*at) >= stage.duration / 4)
            {
                for (((name, _), then), now) in watched.iter().zip(&earlier).zip(&look.waiting) {
                    if let Some(why) =
                        verdict::hang(then, now, asked_at.saturating_duration_since(at))
                    {
                        return Err(ChangeError::TakenBack((name.clone(), why)));
                    }
                }
            }

            if let Some((member, endpoint)) = look.unproven {
                let why = format!(
                    "{endpoint} has not passed a health probe; start it, and apply the change again"
                );
                return Err(ChangeError::TakenBack((member, why)));
            }

            let report = TrialStageReport {
                stage: stage.to_string(),
                members: watched.iter().map(|(name, _)| name.clone()).collect(),
                requests: look.requests,
                hits: look.hits,
                refusals: look.refusals,
                changed_requests: look.changed_requests,
                judged: look.requests.saturating_sub(look.hits) >= REQUESTS_MIN,
            };
            return Ok((report, look));
        }
    }

    async fn begin(&self, member: Arc<str>) -> Result<Watched, ChangeError> {
        if super::lock(&self.members).contains(&member) {
            let seen = self
                .documents
                .call(
                    &member,
                    Call::Observe {
                        trial: Some(self.revision),
                    },
                )
                .await;
            return seen
                .map_err(|error| taken_back(&member, &error))
                .map(|seen| (member, seen));
        }

        super::lock(&self.members).push(member.clone());
        let begun = self
            .documents
            .run_task(&member, Task::Trial, self.revision)
            .await
            .map_err(|error| match error {
                CallError::Refused(why) if !error.is_fatal() => {
                    ChangeError::Members(vec![(member.clone(), why)])
                }
                error => taken_back(&member, &error),
            })?;

        match begun["refused"].as_str() {
            Some(why) => Err(ChangeError::TakenBack((member, why.into()))),
            None => Ok((member, serde_json::from_value(begun).unwrap_or_default())),
        }
    }

    async fn look(&self, watched: &[Watched], controls: &[Watched]) -> Result<Look, ChangeError> {
        let names = |members: &[Watched]| members.iter().map(|(name, _)| name.clone()).collect();
        let (tried, others) = tokio::join!(
            self.observe(names(watched), Some(self.revision)),
            self.observe(names(controls), None)
        );

        let mut evidence = Evidence::default();
        let mut changed = BTreeSet::new();
        let mut changed_requests = 0;
        let mut waiting = Vec::new();
        let mut unproven = None;
        let mut hits = 0;
        for ((name, before), (_, now)) in watched.iter().zip(tried) {
            let now = now.map_err(|error| taken_back(name, &error))?;
            if now.panics > before.panics {
                return Err(ChangeError::TakenBack((
                    name.clone(),
                    "it has panicked; its log says where".into(),
                )));
            }

            let earlier = |seen: &Observation, route: &str| {
                seen.earlier_failures.get(route).copied().unwrap_or(0)
            };

            evidence.add_tried(&before.answers, &now.answers, |route| {
                earlier(&now, route).saturating_sub(earlier(before, route))
            });
            evidence.add_earlier(&before.answers, &before.in_trials);
            changed_requests += requests_to(&now.changed_routes, before, &now);
            hits += now
                .hits
                .keys()
                .map(|id| hits_of(id, before, &now))
                .sum::<u64>();

            changed.extend(now.changed_routes);
            waiting.push(now.waiting);
            unproven = unproven.or(now
                .unproven_endpoint
                .map(|endpoint| (name.clone(), endpoint)));
        }

        let mut busy = Vec::new();
        for ((name, before), (_, now)) in controls.iter().zip(others) {
            let Ok(now) = now else { continue };
            evidence.add_other(&before.answers, &now.answers);
            busy.push((
                *name != self.documents.name,
                requests_to(&changed, before, &now),
                name.clone(),
            ));
        }

        let busiest = busy
            .into_iter()
            .filter(|(_, requests, _)| *requests >= REQUESTS_MIN)
            .max()
            .map(|(.., name)| name);

        let impact = self.impact.as_ref().map(|impact| &impact.report);
        let forecast = |route: Option<&str>, statuses: &RangeInclusive<u16>| {
            let of = |report: &ImpactReport| Forecast {
                share: report.foretold_share(route, statuses),
                is_doubted: report.doubts(route, statuses),
            };
            impact.map(of).unwrap_or_default()
        };

        match verdict::rise(&evidence, self.accepts_refusals, forecast) {
            Some(rise) => {
                let members: Vec<Arc<str>> = names(watched);
                let note = (members.join(", ").into(), rise.description);
                Err(if rise.is_refusal {
                    ChangeError::UnexpectedRefusals(note)
                } else {
                    ChangeError::TakenBack(note)
                })
            }
            None => {
                let changed_requests = (!changed.is_empty()).then_some(changed_requests);
                Ok(Look {
                    requests: evidence.requests(),
                    hits,
                    refusals: evidence.refusals(),
                    changed_requests,
                    busiest,
                    waiting,
                    unproven,
                })
            }
        }
    }

    async fn observe(
        &self,
        members: Vec<Arc<str>>,
        trial: Option<BlobId>,
    ) -> Vec<(Arc<str>, Result<Observation, CallError>)> {
        join_all(members.into_iter().map(|name| async move {
            (
                name.clone(),
                self.documents.call(&name, Call::Observe { trial }).await,
            )
        }))
        .await
    }

    /// Keeps the canary trial from expiring while `work` runs, by renewing its lease at the members
    /// that serve the change.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                let documents = &self.documents;
                let revision = self.revision;
                documents
                    .offload(move |it| it.library.touch(revision, it.world.now()))
                    .await;

                // A trial that has ended is noticed at the next look.
                self.tell_members(Call::Renew { trial: revision }).await;
            }
        };

        tokio::select! {
            biased;
            done = work => done,
            never = renew => never,
        }
    }

    /// Tells the members to end the canary trial of the configuration change, and waits until they
    /// have rolled it back. A member that is not reached ends the trial when its lease expires.
    pub(super) async fn take_back(&self) {
        let members = super::lock(&self.members).clone();
        let end_at = |name: Arc<str>| async move {
            until_rolled_back(|| {
                self.documents.call(
                    &name,
                    Call::EndTrial {
                        trial: self.revision,
                    },
                )
            })
            .await;
        };

        join_all(members.into_iter().map(end_at)).await;
    }

    async fn tell_members(&self, call: Call) {
        let members = super::lock(&self.members).clone();
        let call = &call;
        join_all(
            members
                .into_iter()
                .map(|name| async move { self.documents.call::<Value>(&name, call.clone()).await }),
        )
        .await;
    }

    pub(super) fn passed_stages(&self) -> Vec<TrialStageReport> {
        self.stages.clone()
    }

    /// Returns what the proposed configuration would do with the members' recent requests. `None`
    /// if its canary trial has not run.
    pub(super) fn impact(&self, survey: &Survey) -> Option<DraftImpact> {
        self.impact.as_ref().map(|impact| impact.shown(survey))
    }
}

fn requests_to(routes: &BTreeSet<String>, before: &Observation, now: &Observation) -> u64 {
    let answers = now
        .answers
        .iter()
        .filter(|(id, _)| routes.contains(*id) || routes.contains(without_version(id)));

    let earlier = |id: &str| before.answers.get(id).map_or(0, |before| before.total);
    answers
        .map(|(id, answers)| {
            answers
                .total
                .saturating_sub(earlier(id) + hits_of(id, before, now))
        })
        .sum()
}

fn hits_of(route: &str, before: &Observation, now: &Observation) -> u64 {
    let [before, now] = [before, now].map(|seen| seen.hits.get(route).copied().unwrap_or(0));
    now.saturating_sub(before)
}

fn taken_back(member: &Arc<str>, error: &CallError) -> ChangeError {
    ChangeError::TakenBack((member.clone(), error.sentence()))
}

/// Repeats the call that ends a member's canary trial while the reply is `null`, which means that
/// the member is still rolling back.
async fn until_rolled_back<F: Future<Output = Result<Value, CallError>>>(
    mut end_trial: impl FnMut() -> F,
) {
    for _ in 0..ROLLBACK_CALLS_MAX {
        if !matches!(end_trial().await, Ok(Value::Null)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn a_rollback_waits_a_limited_time_for_a_slow_member_and_not_for_an_unreachable_one() {
        let done = Ok(json!({ "done": true }));
        let unreachable = Err(CallError::Silent("no link".into()));
        for (busy_calls, last, expected) in [
            (0, &done, 1),
            (2, &done, 3),
            (0, &unreachable, 1),
            (100, &done, ROLLBACK_CALLS_MAX),
        ] {
            let mut calls = 0;
            let end_trial = || {
                calls += 1;
                std::future::ready(if calls <= busy_calls {
                    Ok(Value::Null)
                } else {
                    last.clone()
                })
            };

            until_rolled_back(end_trial).await;
            assert_eq!(calls, expected, "{busy_calls} times busy, then {last:?}");
        }
    }
}
