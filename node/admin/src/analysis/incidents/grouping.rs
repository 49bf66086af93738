//! Decides which problems have one cause.
//!
//! Each problem has a key, which names what it blames, such as a service. Problems with the same key
//! belong together. Groups are then joined if one is known to cause the other, if the same thing
//! fails in both, or if both have begun with the same change.

use api::{
    outcomes::{Reason, SubjectKind, SubjectOutcomes, WeightedReason},
    problems::NodeProblem,
};
use config::ErrorCode;
use std::collections::BTreeMap;
use telemetry::{outcomes::verdict, problems::ProblemKind};

/// Problems begin together if they are noticed within this many seconds.
const TOGETHER_SECONDS: u64 = 45;

/// A problem, and what is known about its requests.
pub(super) struct Member<'a> {
    /// Its position in the list of all problems, in which causes come before their effects.
    pub(super) position: usize,
    pub(super) problem: &'a NodeProblem,
    /// `None` for a kind of a later release.
    pub(super) kind: Option<ProblemKind>,
    pub(super) key: String,
    pub(super) outcomes: Option<&'a SubjectOutcomes>,
    /// `None` unless the problem was found by counting requests.
    pub(super) leading: Option<&'a WeightedReason>,
}

impl<'a> Member<'a> {
    pub(super) fn new(
        position: usize,
        problem: &'a NodeProblem,
        all: &'a [SubjectOutcomes],
    ) -> Self {
        use ProblemKind::*;

        let kind = ProblemKind::named(&problem.kind);
        let subject_kind = kind.and_then(ProblemKind::subject_kind);
        let outcomes = all
            .iter()
            .find(|it| Some(it.kind) == subject_kind && it.name == problem.subject);
        let is_counted = matches!(
            kind,
            Some(ListenerFailing | ProviderFailing | ServiceFailing | ServerErrors | RouteFailing)
        );
        let counted = if is_counted { outcomes } else { None };

        let key = match (&problem.service, subject_kind) {
            (Some(service), _) => format!("service:{service}"),
            (None, Some(SubjectKind::Route)) => counted
                .and_then(key_of_reason)
                .unwrap_or_else(|| format!("route:{}", problem.subject)),
            (None, Some(other)) => format!("{}:{}", other.as_str(), problem.subject),
            (None, None) => problem.kind.clone(),
        };

        Self {
            position,
            problem,
            kind,
            key,
            outcomes,
            leading: counted.and_then(verdict::leading_reason),
        }
    }

    pub(super) fn reason(&self) -> Option<&'a Reason> {
        Some(&self.leading?.reason)
    }

    /// Whether this problem is known to bring about the other.
    fn causes(&self, other: &Self) -> bool {
        let (Some(kind), Some(other_kind)) = (self.kind, other.kind) else {
            return false;
        };

        // A node that the cluster refuses is gone for the others, and makes itself unready.
        let is_absent = matches!(
            other_kind,
            ProblemKind::MemberGone | ProblemKind::NodeNotReady
        );
        if kind == ProblemKind::NodeRefused && is_absent {
            return self.problem.subject == other.problem.subject;
        }

        let (kinds, codes) = consequences(kind);
        let code = other.reason().and_then(|reason| reason.code.as_deref());
        let is_of_code = codes.iter().any(|it| Some(it.as_str()) == code);
        // A listener's refusals with a code are those of requests, not of connections.
        let is_of_kind = kinds.contains(&other_kind)
            && (other_kind != ProblemKind::ListenerFailing || code.is_none());

        let is_of_cluster = matches!(kind, ProblemKind::MemberGone | ProblemKind::MemberSilent);
        let shares_node = self
            .problem
            .nodes
            .iter()
            .any(|node| other.problem.nodes.contains(node));
        (is_of_kind || is_of_code) && (shares_node || is_of_cluster)
    }

    /// Whether two problems that no third explains have the same cause.
    fn is_twin_of(&self, other: &Self) -> bool {
        let (own, others) = (self.problem, other.problem);
        if own.for_s.abs_diff(others.for_s) > TOGETHER_SECONDS {
            return false;
        }

        let is_same_change = match (&own.change, &others.change) {
            (Some(one), Some(other)) => one.revision.is_some() && one.revision == other.revision,
            _ => false,
        };
        let is_same_failure = match (self.leading, other.leading) {
            (Some(one), Some(other)) if one.reason.service.is_none() => one.reason == other.reason,
            (Some(one), Some(other)) => {
                one.reason.text == other.reason.text
                    && one
                        .endpoints
                        .keys()
                        .any(|it| other.endpoints.contains_key(it))
            }
            _ if own.kind != others.kind => false,
            _ if self.kind == Some(ProblemKind::DiscoveryFailing) => true,
            _ => own.cause == others.cause && self.endpoint() == other.endpoint(),
        };

        is_same_change || is_same_failure
    }

    /// Whether this is a service that fails at several endpoints, counting those of its group that
    /// get no requests any more.
    pub(super) fn is_service_wide(&self, group: &[Self]) -> bool {
        let (Some(ProblemKind::ServiceFailing), Some(leading)) = (self.kind, self.leading) else {
            return false;
        };
        let Some(main) = leading.main_endpoint() else {
            return !leading.endpoints.is_empty();
        };

        group.iter().any(|other| {
            other.kind == Some(ProblemKind::EndpointFailing) && other.endpoint() != Some(main)
        })
    }

    /// Whether requests fail on their way to a service's endpoints, or at them.
    pub(super) fn is_of_endpoints(&self) -> bool {
        use ProblemKind::*;

        let is_of_kind = matches!(
            self.kind,
            Some(ServiceDown | ServiceFailing | EndpointFailing | DiscoveryFailing)
        );
        // With an answer of the endpoint, the way to it works.
        is_of_kind && self.reason().is_none_or(|reason| reason.code.is_some())
    }

    /// Returns the endpoint of a subject that is written `ENDPOINT of SERVICE`.
    fn endpoint(&self) -> Option<&str> {
        Some(self.problem.subject.rsplit_once(" of ")?.0)
    }

    /// A name that does not resolve leaves its service without endpoints, and so comes first.
    fn rank(&self) -> (bool, usize) {
        (
            self.kind != Some(ProblemKind::DiscoveryFailing),
            self.position,
        )
    }
}

/// Returns the key of the provider, limit or service that fails a route's requests.
pub(super) fn key_of_reason(route: &SubjectOutcomes) -> Option<String> {
    let reason = &verdict::leading_reason(route)?.reason;
    let blamed = [
        ("provider", &reason.provider),
        ("limit", &reason.limit),
        ("service", &reason.service),
    ];
    blamed
        .into_iter()
        .find_map(|(kind, name)| Some(format!("{kind}:{}", name.as_ref()?)))
}

/// Returns the kinds of problems, and the errors of requests, that a problem brings about.
fn consequences(kind: ProblemKind) -> (&'static [ProblemKind], &'static [ErrorCode]) {
    use ErrorCode as Code;
    use ProblemKind::*;

    match kind {
        MemberGone | MemberSilent | NodeRefused => (
            &[
                MemberSilent,
                ViewsDisagree,
                LinkBroken,
                RecordsDiffer,
                KeysStale,
                WaitingForRecords,
                SignerMissing,
                QueueStranded,
            ],
            &[],
        ),
        ViewsDisagree => (&[LinkBroken, RecordsDiffer], &[]),
        LinkBroken => (&[RecordsDiffer], &[]),
        WaitingForRecords => (&[NodeNotReady], &[Code::CredentialsUnverifiable]),
        KeysStale => (&[NodeNotReady], &[Code::CredentialsUnverifiable]),
        ClockWrong => (
            &[CertificateExpired],
            &[
                Code::ExpiredOrRevokedCredentials,
                Code::SignatureOutOfTolerance,
            ],
        ),
        DiskFailing => (
            &[
                BackupFailing,
                QueueUnavailable,
                TelemetryLost,
                UploadsRefused,
            ],
            &[Code::AccountNotStored, Code::LogoutNotRecorded],
        ),
        StateLost => (&[BackupFailing], &[]),
        NodeOverloaded => (
            &[TelemetryLost],
            &[Code::NodeOverloaded, Code::NoMemoryForBody],
        ),
        OutOfDescriptors => (
            &[ListenerFull, ListenerFailing, DiskFailing],
            &[Code::EndpointUnreachable],
        ),
        DocumentHeld | ObjectNotServed => (&[], &[Code::RouteClosed, Code::InvalidIngress]),
        UploadsRefused => (&[], &[Code::NoSpaceForUpload]),
        ProcessorFailing => (&[], &[Code::ProcessorFailed, Code::ResponseNotProcessed]),
        ApplicationRefused | IssuerUnreachable => (&[LoginFailing], &[Code::LoginUnavailable]),
        LoginFailing => (&[], &[Code::LoginUnavailable]),
        ApiKeysRefused => (&[], &[Code::CredentialsUnverifiable]),
        CertificateExpired | RevocationsOutdated => (&[ListenerFailing, RenewalFailing], &[]),
        RedisUnreachable => (&[QueueUnavailable], &[]),
        QueueUnavailable => (
            &[QueueFailing],
            &[
                Code::QueueUnavailable,
                Code::QueueUnconfirmed,
                Code::QueueStatusUnavailable,
            ],
        ),
        QueueFailing => (&[QueueFull], &[]),
        QueueFull => (&[], &[Code::QueueFull]),
        _ => (&[], &[]),
    }
}

/// Returns the groups of problems that have one cause. Each begins with that cause.
pub(super) fn by_cause(members: Vec<Member<'_>>) -> Vec<Vec<Member<'_>>> {
    let mut by_key = BTreeMap::<String, Vec<Member<'_>>>::new();
    for member in members {
        by_key.entry(member.key.clone()).or_default().push(member);
    }

    let mut apart: Vec<_> = by_key.into_values().collect();
    for group in &mut apart {
        put_cause_first(group);
    }
    apart.sort_by_key(|group| group[0].rank());

    let mut joined: Vec<Vec<Member<'_>>> = Vec::new();
    for group in apart {
        match joined
            .iter_mut()
            .find(|earlier| belong_together(earlier, &group))
        {
            Some(earlier) => earlier.extend(group),
            None => joined.push(group),
        }
    }

    for group in &mut joined {
        put_cause_first(group);
    }
    joined
}

fn put_cause_first(group: &mut [Member<'_>]) {
    group.sort_by_key(Member::rank);

    // If all endpoints fail alike, it is chance which of them has been ejected.
    if group[0].kind == Some(ProblemKind::EndpointFailing)
        && let Some(service) = group.iter().position(|it| it.is_service_wide(group))
    {
        group[..=service].rotate_right(1);
    }
}

fn belong_together(earlier: &[Member<'_>], later: &[Member<'_>]) -> bool {
    // Only the first problem of a group may be explained from outside. The others have their cause.
    let (first, next) = (&earlier[0], &later[0]);
    earlier.iter().any(|member| member.causes(next)) || next.causes(first) || first.is_twin_of(next)
}
