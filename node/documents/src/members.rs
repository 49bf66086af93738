//! Asks members, this node among them, about their configuration, and has them evaluate, prepare or
//! try a proposed change.

use crate::{
    Documents,
    jobs::{CALL_WAIT, JobLoss},
    member_side::{CALL_PAGE, Call, MemberStatus, Task},
};
use api::{
    NoAnswer, SilentMember,
    documents::{DraftImpact, ImpactReport},
};
use bytes::Bytes;
use cluster::{documents::BlobId, member::MemberLiveness};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node that is called by an unknown member waits for gossip to list that member.
const GOSSIP_WAIT: Duration = Duration::from_secs(3);

/// How long a member may take to load a proposed configuration, after the last progress of its
/// transfer.
const JOB_TIMEOUT: Duration = Duration::from_secs(120);

/// The longest that a transfer which makes progress can postpone [`JOB_TIMEOUT`]. It is enough for
/// the largest document on the slowest usable network link.
const TRANSFER_MAX: Duration = Duration::from_secs(2 * 60 * 60);

#[derive(Clone, Debug)]
pub(super) struct OtherMember {
    pub(super) name: Arc<str>,
    pub(super) region: Arc<str>,
    pub(super) is_alive: bool,
}

/// A cluster member that has reported its status, and so can take part in a configuration change.
#[derive(Clone, Debug)]
pub(super) struct Participant {
    pub(super) name: Arc<str>,
    pub(super) region: Arc<str>,
    pub(super) status: MemberStatus,
}

/// The name of a cluster member, and a sentence about it for the report of a change, such as why it
/// was skipped.
pub(crate) type MemberNote = (Arc<str>, String);

/// The members of the cluster, grouped by how they have answered a request for their status.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The members that have reported the state of their configuration. This node is the last.
    pub(super) present: Vec<Participant>,
    /// The members that have reported their status, but that the operator has excluded from the
    /// configuration change.
    pub(super) skipped: Vec<Participant>,
    /// The members that are down or have not answered.
    pub(super) away: Vec<MemberNote>,
}

#[derive(Clone, Debug)]
pub(super) enum CallError {
    /// The member could not be reached.
    Silent(String),
    /// The member has answered with an error.
    Refused(String),
    /// The member has crashed while it worked on the call.
    Crashed(JobLoss),
}

impl CallError {
    /// Reads the error in a member's reply.
    fn from_reply(text: String) -> Self {
        text.parse().map_or(Self::Refused(text), Self::Crashed)
    }

    /// Whether this failed call means that the called cluster member may have crashed.
    pub(super) fn is_fatal(&self) -> bool {
        match self {
            Self::Silent(_) | Self::Crashed(_) => true,
            Self::Refused(_) => false,
        }
    }

    pub(super) fn sentence(&self) -> String {
        match self {
            Self::Silent(why) => format!("the member stopped responding ({why})"),
            Self::Refused(why) => why.clone(),
            Self::Crashed(JobLoss::Restarted) => {
                "the member restarted while loading the change".into()
            }
            Self::Crashed(JobLoss::Panicked) => {
                "the member panicked while loading the change".into()
            }
        }
    }
}

/// The predicted effect of a configuration change on the recent requests of all members, and the
/// members that could not report theirs.
#[derive(Default)]
pub(super) struct Impact {
    pub(super) report: ImpactReport,
    pub(super) failures: Vec<(Arc<str>, CallError)>,
}

impl Impact {
    pub(super) fn to_api(&self, survey: &Survey) -> DraftImpact {
        let failed = self
            .failures
            .iter()
            .map(|(name, error)| (name.clone(), error.sentence()));
        let missing: Vec<MemberNote> = failed.chain(survey.away.iter().cloned()).collect();

        DraftImpact {
            text: self.report.text(),
            report: self.report.clone(),
            missing: Some(silent_members(&missing)),
            judged: None,
        }
    }
}

pub(super) fn silent_members(notes: &[MemberNote]) -> Vec<SilentMember> {
    notes
        .iter()
        .map(|(name, why)| SilentMember {
            name: name.to_string(),
            why: why.clone().into(),
        })
        .collect()
}

impl Documents {
    /// Returns the other members of the cluster that have not left.
    pub(super) fn other_members(&self) -> Vec<OtherMember> {
        let Some(cluster_node) = &self.node.cluster_node else {
            return Vec::new();
        };

        let view = cluster_node.operator_view();
        let others = view
            .members
            .values()
            .filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);

        others
            .map(|member| OtherMember {
                name: member.name.clone(),
                region: member.info.region.clone(),
                is_alive: member.is_alive(),
            })
            .collect()
    }

    pub(super) fn is_live_peer(&self, name: &str) -> bool {
        self.other_members()
            .iter()
            .any(|member| member.is_alive && *member.name == *name)
    }

    /// Waits up to `GOSSIP_WAIT` until gossip lists `member`. A node that has just joined may be
    /// called by a member that it cannot ask yet.
    pub(super) async fn wait_until_known(&self, member: &str) {
        if *member == *self.name {
            return;
        }

        let deadline = self.world.now() + GOSSIP_WAIT;
        while !self.is_live_peer(member) && self.world.now() < deadline {
            tokio::time::sleep(GOSSIP_WAIT / 50).await;
        }
    }

    /// Requests a page (a path) of another member's API for documents.
    pub(super) async fn ask(
        &self,
        member: &str,
        page: &str,
        query: &str,
        within: Duration,
    ) -> Result<Bytes, CallError> {
        let cluster_node = self.node.cluster_node.as_ref().ok_or(CallError::Silent(
            "this node is not part of a cluster".into(),
        ))?;

        cluster_node
            .call_documents(member, page, query, within)
            .await
            .map_err(|failure| match failure {
                NoAnswer::OlderRelease => CallError::Refused(failure.into()),
                NoAnswer::Other(why) => CallError::Silent(why),
            })
    }

    /// Sends a call to a member, or answers it directly if the member is this node.
    pub(super) async fn call<T: DeserializeOwned>(
        self: &Arc<Self>,
        member: &str,
        call: Call,
    ) -> Result<T, CallError> {
        let reply = if *member == *self.name {
            self.answer(call).await
        } else {
            let query = json!(call).to_string();
            let body = self.ask(member, CALL_PAGE, &query, CALL_TIMEOUT).await?;
            serde_json::from_slice(&body).map_err(unreadable_reply)?
        };

        let value = reply.map_err(CallError::from_reply)?;
        serde_json::from_value(value).map_err(unreadable_reply)
    }

    /// Has a member evaluate, try or prepare a configuration revision that this node has, and waits
    /// for the result.
    pub(super) async fn run_task(
        self: &Arc<Self>,
        member: &str,
        task: Task,
        revision: BlobId,
    ) -> Result<Value, CallError> {
        let job = self.world.random_u64();
        let begun = self.world.now();
        let mut next_call = Call::Start {
            job,
            task,
            revision,
            from: self.name.clone(),
        };

        let mut last_progress = None;
        while self.world.now() < job_deadline(begun, last_progress) {
            // Only the first call starts the job. All later ones ask for its result.
            let call = std::mem::replace(&mut next_call, Call::Continue { job });
            let mut reply: Value = match self.call(member, call).await {
                // A member that is fetching a large change may answer late, because the transfer
                // fills its network link.
                Err(CallError::Silent(_)) if self.may_still_answer(member, last_progress) => {
                    tokio::time::sleep(CALL_WAIT).await;
                    continue;
                }
                reply => reply?,
            };

            if let Some(done) = reply.get_mut("done") {
                return Ok(done.take());
            }

            if reply["transferring"] == true {
                let now = self.world.now();
                last_progress = Some(now);
                // Keeps this node from discarding the draft while the member is fetching it.
                self.offload(move |documents| documents.library.touch(revision, now))
                    .await;
            }
        }

        Err(CallError::Refused(format!(
            "the member did not load the change within {}s",
            JOB_TIMEOUT.as_secs()
        )))
    }

    /// Runs a task for a proposed configuration at all members. Loading the configuration may crash
    /// a node, so the first member does it alone, and the others only if it still answers.
    pub(super) async fn run_everywhere(
        self: &Arc<Self>,
        members: &[Participant],
        task: Task,
        revision: BlobId,
    ) -> Vec<(Arc<str>, Result<Value, CallError>)> {
        let Some((first, others)) = members.split_first() else {
            return Vec::new();
        };

        let first_result = self.run_task(&first.name, task, revision).await;
        let may_have_crashed = first_result.as_ref().is_err_and(CallError::is_fatal);
        let mut results = vec![first_result];
        if !may_have_crashed {
            let tasks: Vec<_> = others
                .iter()
                .map(|member| self.run_task(&member.name, task, revision))
                .collect();
            results.extend(join_all(tasks).await);
        }

        let names = members.iter().map(|member| member.name.clone());
        names.zip(results).collect()
    }

    pub(super) async fn impact(
        self: &Arc<Self>,
        members: &[Participant],
        revision: BlobId,
    ) -> Impact {
        let mut impact = Impact::default();
        for (name, result) in self.run_everywhere(members, Task::Impact, revision).await {
            match result {
                Ok(report) => {
                    let report = serde_json::from_value(report).unwrap_or_default();
                    impact.report.merge(report);
                }
                Err(error) => impact.failures.push((name, error)),
            }
        }

        impact
    }

    /// Whether no ready member is ahead of this node in fetching changes. The only node that had
    /// the contents of a change may be lost, and then no member can ever fetch it.
    pub async fn is_as_current_as_others(self: &Arc<Self>) -> bool {
        let survey = self.survey().await;
        let fewest = survey
            .present
            .iter()
            .filter(|member| member.status.is_ready)
            .map(|member| member.status.fetching)
            .min();
        fewest.is_some_and(|fewest| fewest >= self.pending_changes().len())
    }

    /// Asks all members for the state of their configuration. Those that answer are sorted so that
    /// the first is the best one to try a change on.
    pub(super) async fn survey(self: &Arc<Self>) -> Survey {
        let region = self.gateway().node.region.clone();

        let members = self.other_members();
        let calls: Vec<_> = members
            .iter()
            .map(|member| self.status_if_alive(member))
            .collect();
        let replies = join_all(calls).await;

        let mut survey = Survey::default();
        for (member, reply) in members.into_iter().zip(replies) {
            match reply {
                Some(Ok(status)) => survey.present.push(Participant {
                    name: member.name,
                    region: member.region,
                    status,
                }),
                Some(Err(error)) => survey.away.push((member.name, error.sentence())),
                None => survey
                    .away
                    .push((member.name, "the member is gone (unreachable)".into())),
            }
        }

        survey
            .present
            .sort_by_key(|member| CanaryDrawbacks::new(member, &region));
        survey.present.push(Participant {
            name: self.name.clone(),
            region,
            status: self.member_status(),
        });

        survey
    }

    async fn status_if_alive(
        self: &Arc<Self>,
        member: &OtherMember,
    ) -> Option<Result<MemberStatus, CallError>> {
        if !member.is_alive {
            return None;
        }
        Some(self.call(&member.name, Call::Status).await)
    }
}

/// What speaks against trying a change on a member, the most important first. `false` sorts before
/// `true`, so the best canary has the lowest value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CanaryDrawbacks {
    serves_local_files: bool,
    is_on_hold: bool,
    is_not_ready: bool,
    has_no_connections: bool,
    is_in_other_region: bool,
}

impl CanaryDrawbacks {
    fn new(member: &Participant, own_region: &str) -> Self {
        let status = &member.status;
        Self {
            serves_local_files: !status.follows,
            is_on_hold: status.hold.is_some(),
            is_not_ready: !status.is_ready,
            has_no_connections: status.connections == 0,
            is_in_other_region: *member.region != *own_region,
        }
    }
}

/// Returns when a job is given up. Progress of its transfer extends that, up to `TRANSFER_MAX`.
fn job_deadline(begun: Instant, last_progress: Option<Instant>) -> Instant {
    last_progress.unwrap_or(begun).min(begun + TRANSFER_MAX) + JOB_TIMEOUT
}

fn unreadable_reply(_: serde_json::Error) -> CallError {
    CallError::Refused("this release cannot parse the member's response".into())
}
