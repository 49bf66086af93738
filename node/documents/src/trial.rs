//! Runs a canary trial of a draft configuration: some members serve it and are compared with the
//! others, and then the draft is withdrawn. `verdict.rs` decides whether the trial has failed.

use crate::{
    ChangeError, Documents, lock,
    member_side::{Call, Observation, Task},
    members::{CallError, Impact, Participant, Survey},
    trial_watch::without_version,
    verdict::{self, Evidence, Forecast, REQUESTS_MIN},
};
use api::documents::{DraftImpact, TrialStageReport};
use cluster::documents::{BlobId, Head};
use config::{TrialScope, TrialStage};
use futures_util::future::join_all;
use live::endpoint_watch::WaitingEndpoint;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::zip,
    ops::RangeInclusive,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The most times that a stage of a canary trial asks members for their response counters, however
/// long it is.
const POLLS_MAX: u32 = 120;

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

/// A member that a stage of a trial observes.
struct Watched {
    name: Arc<str>,
    /// Its response counters from before the stage.
    before: Observation,
}

/// The requests that had no answer yet at the first poll in the second half of a stage. If they
/// still have none at its end, their endpoint may hang.
struct Halfway {
    at: Instant,
    /// For each canary, its endpoints with unanswered requests.
    waiting: Vec<Vec<WaitingEndpoint>>,
}

/// What a stage of the canary trial of a configuration change has observed so far.
struct StageProgress {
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

impl StageProgress {
    /// Returns the member that should join the trial, if too few requests have reached the changed
    /// routes at the canaries.
    fn busier_canary(self) -> Option<Arc<str>> {
        match self.changed_requests {
            Some(requests) if requests < REQUESTS_MIN => self.busiest,
            _ => None,
        }
    }
}

/// The sum of what the canaries report in one poll, counted from the start of the stage.
#[derive(Default)]
struct CanaryTotals {
    evidence: Evidence,
    changed_routes: BTreeSet<String>,
    changed_requests: u64,
    hits: u64,
    waiting: Vec<Vec<WaitingEndpoint>>,
    unproven: Option<(Arc<str>, String)>,
}

impl CanaryTotals {
    fn add(&mut self, Watched { name, before }: &Watched, now: Observation) {
        self.evidence
            .add_tried(&before.answers, &now.answers, |route| {
                growth(route, &before.earlier_failures, &now.earlier_failures)
            });
        self.evidence
            .add_earlier(&before.answers, &before.in_trials);

        self.changed_requests += requests_to(&now.changed_routes, before, &now);
        for route in now.hits.keys() {
            self.hits += growth(route, &before.hits, &now.hits);
        }

        self.changed_routes.extend(now.changed_routes);
        self.waiting.push(now.waiting);
        if self.unproven.is_none()
            && let Some(endpoint) = now.unproven_endpoint
        {
            self.unproven = Some((name.clone(), endpoint));
        }
    }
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

        self.impact = Some(self.predict_impact(&following, first).await?);

        // Only the result of the last stage counts for this.
        let mut busier_canary = None;
        for stage in &stages {
            let (canaries, others): (Vec<_>, Vec<_>) = following
                .iter()
                .partition(|member| self.is_canary(member, first, stage));
            let progress = self.run_stage(stage, &canaries, &others).await?;
            busier_canary = progress.busier_canary();
        }

        // Too few requests have reached the changed routes, so a member that has more of them joins
        // the trial.
        if let Some(busier) = busier_canary {
            let (canaries, others): (Vec<_>, Vec<_>) = following
                .iter()
                .partition(|member| member.name == first.name || member.name == busier);
            self.run_stage(&stages[0], &canaries, &others).await?;
        }

        Ok(())
    }

    /// Has all `members` predict the effect of the change. Fails if one of them cannot.
    async fn predict_impact(
        &self,
        members: &[Participant],
        first: &Participant,
    ) -> Result<Impact, ChangeError> {
        let impact = self.documents.impact(members, self.revision).await;
        let Some((name, error)) = impact.failures.first() else {
            return Ok(impact);
        };
        if error.is_fatal() && *name == first.name {
            return Err(taken_back(name, error));
        }

        let refusals = impact
            .failures
            .iter()
            .map(|(name, error)| (name.clone(), error.sentence()))
            .collect();
        Err(ChangeError::Members(refusals))
    }

    fn is_canary(&self, member: &Participant, first: &Participant, stage: &TrialStage) -> bool {
        if member.name == first.name {
            return true;
        }

        // A change may crash its canaries, and this node has to survive to roll it back. So it is
        // a canary only as `first`, if no other member serves documents, or as the busier member
        // that `run` adds at the end.
        stage.scope == TrialScope::Region
            && member.region == first.region
            && member.name != self.documents.name
    }

    /// Runs one stage, and adds its report to `stages` if it passes.
    async fn run_stage(
        &mut self,
        stage: &TrialStage,
        canaries: &[&Participant],
        others: &[&Participant],
    ) -> Result<StageProgress, ChangeError> {
        let watching = self.watch_stage(stage, canaries, others);
        let progress = self.keep_alive_during(watching).await?;

        self.stages.push(TrialStageReport {
            stage: stage.to_string(),
            members: canaries.iter().map(|member| member.name.clone()).collect(),
            requests: progress.requests,
            hits: progress.hits,
            refusals: progress.refusals,
            changed_requests: progress.changed_requests,
            judged: progress.requests.saturating_sub(progress.hits) >= REQUESTS_MIN,
        });
        Ok(progress)
    }

    /// Has the `canaries` serve the change, and polls them until the stage is over or has failed.
    async fn watch_stage(
        &self,
        stage: &TrialStage,
        canaries: &[&Participant],
        others: &[&Participant],
    ) -> Result<StageProgress, ChangeError> {
        let controls = self.control_group(others).await;
        let canaries = self.begin_at_all(canaries).await?;
        let progress = self.poll_until_end(stage, &canaries, &controls).await?;

        if let Some((member, endpoint)) = progress.unproven {
            let why = format!(
                "{endpoint} has not passed a health check; start the endpoint, then apply the \
                 change again"
            );
            return Err(ChangeError::TakenBack((member, why)));
        }

        Ok(progress)
    }

    /// Polls for the duration of a stage, and returns the result of the last poll. Fails as soon as
    /// a poll does, or at the end if an endpoint has hung during the second half.
    async fn poll_until_end(
        &self,
        stage: &TrialStage,
        canaries: &[Watched],
        controls: &[Watched],
    ) -> Result<StageProgress, ChangeError> {
        let world = &self.documents.world;
        let ends = world.now() + stage.duration;
        let interval = POLL_INTERVAL.max(stage.duration / POLLS_MAX);
        let mut halfway = None;

        let (progress, asked_at) = loop {
            sleep(interval.min(ends.saturating_duration_since(world.now()))).await;
            let asked_at = world.now();
            let progress = self.poll(canaries, controls).await?;
            if asked_at >= ends {
                break (progress, asked_at);
            }

            let is_second_half = ends.saturating_duration_since(asked_at) <= stage.duration / 2;
            if is_second_half && halfway.is_none() {
                halfway = Some(Halfway {
                    at: world.now(),
                    waiting: progress.waiting,
                });
            }
        };

        if let Some(halfway) = halfway {
            // Slow polls can put the halfway poll so close to the last one that a request which is
            // open at both need not hang.
            let waited = asked_at.saturating_duration_since(halfway.at);
            if waited >= stage.duration / 4 {
                check_for_hangs(canaries, &halfway, &progress, waited)?;
            }
        }

        Ok(progress)
    }

    /// Chooses the members with which the canaries are compared, and reads their counters. Those
    /// that do not answer are left out.
    async fn control_group(&self, others: &[&Participant]) -> Vec<Watched> {
        let on_trial = lock(&self.members).clone();
        let mut names = Vec::new();
        for Participant { name, .. } in others {
            // This node is a control even beyond the limit.
            let has_room = names.len() < CONTROLS_MAX || *name == self.documents.name;
            if has_room && !on_trial.contains(name) {
                names.push(name.clone());
            }
        }

        let observations = self.observe(&names, None).await;
        let mut controls = Vec::new();
        for (name, observation) in zip(names, observations) {
            if let Ok(before) = observation {
                controls.push(Watched { name, before });
            }
        }

        controls
    }

    async fn begin_at_all(&self, canaries: &[&Participant]) -> Result<Vec<Watched>, ChangeError> {
        let beginnings: Vec<_> = canaries
            .iter()
            .map(|member| self.begin_at(member.name.clone()))
            .collect();
        join_all(beginnings).await.into_iter().collect()
    }

    /// Has a member serve the change, unless it does so since an earlier stage.
    async fn begin_at(&self, name: Arc<str>) -> Result<Watched, ChangeError> {
        if lock(&self.members).contains(&name) {
            let trial = Some(self.revision);
            return match self.documents.call(&name, Call::Observe { trial }).await {
                Ok(before) => Ok(Watched { name, before }),
                Err(error) => Err(taken_back(&name, &error)),
            };
        }

        lock(&self.members).push(name.clone());
        let reply = match self
            .documents
            .run_task(&name, Task::Trial, self.revision)
            .await
        {
            Ok(reply) => reply,
            // The member has declined the change without crashing, for example for a missing
            // secret. That refuses the change; it is not a failed trial.
            Err(error @ CallError::Refused(_)) => {
                return Err(ChangeError::Members(vec![(name, error.sentence())]));
            }
            Err(error) => return Err(taken_back(&name, &error)),
        };
        if let Some(why) = reply["refused"].as_str() {
            return Err(ChangeError::TakenBack((name, why.into())));
        }

        let before = serde_json::from_value(reply).unwrap_or_default();
        Ok(Watched { name, before })
    }

    /// Reads the counters of all watched members, and fails if the canaries have too many errors.
    async fn poll(
        &self,
        canaries: &[Watched],
        controls: &[Watched],
    ) -> Result<StageProgress, ChangeError> {
        let canary_names = names_of(canaries);
        let control_names = names_of(controls);
        let (of_canaries, of_controls) = tokio::join!(
            self.observe(&canary_names, Some(self.revision)),
            self.observe(&control_names, None)
        );

        let mut totals = CanaryTotals::default();
        for (canary, now) in zip(canaries, of_canaries) {
            let now = now.map_err(|error| taken_back(&canary.name, &error))?;
            if now.panics > canary.before.panics {
                let why = "the member panicked; see its log for details".into();
                return Err(ChangeError::TakenBack((canary.name.clone(), why)));
            }
            totals.add(canary, now);
        }

        // The control group gives the error rates to compare with, and may have a better canary.
        let mut evidence = totals.evidence;
        let mut candidates = Vec::new();
        for (Watched { name, before }, now) in zip(controls, of_controls) {
            let Ok(now) = now else { continue };
            evidence.add_other(&before.answers, &now.answers);
            candidates.push((name, requests_to(&totals.changed_routes, before, &now)));
        }
        self.check_error_rates(&evidence, &canary_names)?;

        let knows_changed_routes = !totals.changed_routes.is_empty();
        Ok(StageProgress {
            requests: evidence.requests(),
            hits: totals.hits,
            refusals: evidence.refusals(),
            changed_requests: knows_changed_routes.then_some(totals.changed_requests),
            busiest: self.busiest(candidates),
            waiting: totals.waiting,
            unproven: totals.unproven,
        })
    }

    /// Chooses [`StageProgress::busiest`] among members with their requests to the changed routes.
    fn busiest(&self, candidates: Vec<(&Arc<str>, u64)>) -> Option<Arc<str>> {
        let (name, _) = candidates
            .into_iter()
            .filter(|&(_, requests)| requests >= REQUESTS_MIN)
            .max_by_key(|&(name, requests)| {
                let is_peer = *name != self.documents.name;
                (is_peer, requests, name)
            })?;
        Some(name.clone())
    }

    fn check_error_rates(
        &self,
        evidence: &Evidence,
        canaries: &[Arc<str>],
    ) -> Result<(), ChangeError> {
        let rise = verdict::rise(evidence, self.accepts_refusals, |route, statuses| {
            self.forecast(route, statuses)
        });
        let Some(rise) = rise else { return Ok(()) };

        let note = (canaries.join(", ").into(), rise.description);
        if rise.is_refusal {
            Err(ChangeError::UnexpectedRefusals(note))
        } else {
            Err(ChangeError::TakenBack(note))
        }
    }

    /// Returns what the predicted impact says about `statuses` on a route, or on all for `None`.
    fn forecast(&self, route: Option<&str>, statuses: &RangeInclusive<u16>) -> Forecast {
        let Some(impact) = &self.impact else {
            return Forecast::default();
        };

        Forecast {
            share: impact.report.foretold_share(route, statuses),
            is_doubted: impact.report.doubts(route, statuses),
        }
    }

    async fn observe(
        &self,
        members: &[Arc<str>],
        trial: Option<BlobId>,
    ) -> Vec<Result<Observation, CallError>> {
        let calls: Vec<_> = members
            .iter()
            .map(|name| self.documents.call(name, Call::Observe { trial }))
            .collect();
        join_all(calls).await
    }

    /// Keeps the canary trial from expiring while `work` runs, by renewing its lease at the members
    /// that serve the change.
    pub(super) async fn keep_alive_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                let documents = &self.documents;
                let revision = self.revision;
                documents
                    .offload(move |documents| {
                        documents.library.touch(revision, documents.world.now())
                    })
                    .await;

                // A trial that has ended is noticed at the next poll.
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
    pub(super) async fn roll_back(&self) {
        let members = lock(&self.members).clone();
        join_all(members.into_iter().map(|name| self.roll_back_at(name))).await;
    }

    async fn roll_back_at(&self, member: Arc<str>) {
        let trial = self.revision;
        until_rolled_back(|| self.documents.call(&member, Call::EndTrial { trial })).await;
    }

    async fn tell_members(&self, call: Call) {
        let members = lock(&self.members).clone();
        let calls: Vec<_> = members
            .iter()
            .map(|name| self.documents.call::<Value>(name, call.clone()))
            .collect();
        join_all(calls).await;
    }

    pub(super) fn passed_stages(&self) -> Vec<TrialStageReport> {
        self.stages.clone()
    }

    /// Returns what the proposed configuration would do with the members' recent requests. `None`
    /// if its canary trial has not run.
    pub(super) fn impact(&self, survey: &Survey) -> Option<DraftImpact> {
        self.impact.as_ref().map(|impact| impact.to_api(survey))
    }
}

fn names_of(members: &[Watched]) -> Vec<Arc<str>> {
    members.iter().map(|member| member.name.clone()).collect()
}

/// Fails if an endpoint of a canary has left too many requests unanswered since `halfway`.
fn check_for_hangs(
    canaries: &[Watched],
    halfway: &Halfway,
    at_end: &StageProgress,
    waited: Duration,
) -> Result<(), ChangeError> {
    for (canary, (then, now)) in zip(canaries, zip(&halfway.waiting, &at_end.waiting)) {
        if let Some(why) = verdict::hang(then, now, waited) {
            return Err(ChangeError::TakenBack((canary.name.clone(), why)));
        }
    }

    Ok(())
}

/// Counts the requests to `routes` between two observations, without cache hits.
fn requests_to(routes: &BTreeSet<String>, before: &Observation, now: &Observation) -> u64 {
    let mut requests = 0;
    for (id, answers) in &now.answers {
        if routes.contains(id) || routes.contains(without_version(id)) {
            let earlier = before.answers.get(id).map_or(0, |answers| answers.total);
            let hits = growth(id, &before.hits, &now.hits);
            requests += answers.total.saturating_sub(earlier + hits);
        }
    }

    requests
}

/// Returns by how much the counter of one route has grown.
fn growth(route: &str, before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> u64 {
    let before = before.get(route).copied().unwrap_or(0);
    let now = now.get(route).copied().unwrap_or(0);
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
