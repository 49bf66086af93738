//! Every kind of problem, with its severity, its title and the command that tells more.
//! docs/reference/problems.md says when each is raised.

use api::{outcomes::SubjectKind, problems::Severity};
use std::time::Duration;
use strum::VariantArray;

pub struct KindFacts {
    /// The problem's name in the admin API and in `shoal_problems`. A released name does not
    /// change.
    pub name: &'static str,
    pub severity: Severity,
    /// How long a new problem is not shown, because it also happens for a moment when all is well.
    pub delay: Duration,
    /// The problem's title, which is followed by its subjects.
    pub title: &'static str,
    /// The command that tells more about the problem, without the program's name.
    pub next: &'static str,
}

macro_rules! kinds {
    ($($kind:ident $name:literal $severity:ident $delay:literal $title:literal $next:literal;)*) => {
        /// The kinds of problems, in the order in which they are shown: causes before their
        /// effects.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
        pub enum ProblemKind {
            $($kind,)*
        }

        impl ProblemKind {
            pub fn facts(self) -> KindFacts {
                let (name, severity, delay, title, next) = match self {
                    $(Self::$kind => ($name, Severity::$severity, $delay, $title, $next),)*
                };
                KindFacts { name, severity, delay: Duration::from_secs(delay), title, next }
            }

            /// Returns the facts of every kind.
            pub fn all_facts() -> Vec<KindFacts> {
                vec![$(Self::$kind.facts(),)*]
            }
        }
    };
}

kinds! {
    NodeRefused "node_refused" Problem 0
        "nodes rejected by the cluster and not receiving revocations"
        "actors inspect cluster/links";
    WaitingForRecords "waiting_for_records" Problem 0
        "new nodes waiting to sync clients and API keys" "actors inspect cluster/links";
    NodeNotReady "node_not_ready" Problem 0 "nodes that are not ready" "events";
    MemberGone "member_gone" Problem 0 "down or unreachable nodes" "members --views";
    MemberSilent "member_silent" Problem 0
        "nodes that did not report their status in time" "members";
    ViewsDisagree "views_disagree" Problem 10
        "nodes unreachable from some of their peers" "members --views";
    LinkBroken "link_broken" Problem 15
        "nodes that can reach each other only indirectly" "actors inspect cluster/links";
    RecordsDiffer "records_differ" Problem 20
        "API keys or configuration documents that differ between nodes"
        "actors inspect cluster/records";
    KeysStale "keys_stale" Problem 0
        "isolated nodes rejecting valid API keys with 503" "members";
    ClockWrong "clock_wrong" Problem 0 "nodes with excessive clock skew" "members";
    DiskFailing "disk_failing" Problem 0 "nodes that cannot write to disk" "events";
    StateLost "state_lost" Problem 0
        "nodes missing data that is in their last backup" "error E6019";
    BackupFailing "backup_failing" Problem 0
        "nodes with a failed or overdue backup" "error E6019";
    NodeOverloaded "node_overloaded" Problem 0
        "overloaded nodes rejecting requests" "events --kind node";
    OutOfDescriptors "out_of_descriptors" Problem 0
        "nodes that are out of file descriptors" "events";
    ListenerFull "listener_full" Problem 0
        "listeners refusing connections" "requests --kind refused";
    ActorDown "actor_down" Problem 0 "repeatedly failing actors" "actors";
    ReloadRefused "reload_refused" Problem 0
        "nodes still on their previous configuration after a failed reload"
        "events --kind config";
    DocumentHeld "document_held" Problem 0
        "configuration documents that a node cannot load" "config conflicts";
    ObjectNotServed "object_not_served" Problem 0
        "Kubernetes objects with blocked or skipped rules" "routes";
    KubernetesFailing "kubernetes_failing" Problem 0
        "failing Kubernetes watches" "events --kind config";
    ServiceDown "service_down" Problem 0 "services with no healthy endpoints" "upstreams";
    ServiceEmpty "service_empty" Problem 5 "services with no endpoints" "upstreams";
    EndpointFailing "endpoint_failing" Problem 10 "failing endpoints" "upstreams";
    EndpointRefusing "endpoint_refusing" Problem 0
        "endpoints rejecting requests that other endpoints accept" "requests --kind refused";
    EndpointSlow "endpoint_slow" Problem 0
        "endpoints that are much slower than the others" "upstreams";
    DiscoveryFailing "discovery_failing" Problem 5
        "endpoint names that cannot be resolved" "upstreams";
    ServiceOverloaded "service_overloaded" Problem 0 "overloaded services" "upstreams";
    CredentialsFailing "credentials_failing" Problem 0
        "services whose access token cannot be fetched" "upstreams";
    CredentialsRefused "credentials_refused" Problem 0
        "services rejecting shoal's credentials" "requests --kind refused,retried";
    MethodsUnknown "methods_unknown" Problem 0
        "gRPC services with no method descriptors" "upstreams";
    UploadsRefused "uploads_refused" Problem 0
        "nodes without space to buffer uploads" "requests --reason E5314";
    ProcessorFailing "processor_failing" Problem 0 "failing external processors" "requests";
    ApplicationRefused "application_refused" Problem 0
        "login providers whose client credentials were rejected by the issuer"
        "requests --reason E5311";
    RefreshesFailing "refreshes_failing" Problem 0
        "login providers that cannot refresh sessions" "requests";
    LoginFailing "login_failing" Problem 0 "hosts with failing logins" "requests --reason E5311";
    IssuerUnreachable "issuer_unreachable" Problem 0
        "auth providers that cannot fetch their issuer's keys" "auth status";
    IntrospectionFailing "introspection_failing" Problem 0
        "auth providers that cannot validate new tokens" "auth status";
    RevocationsOutdated "revocations_outdated" Problem 0
        "outdated or unusable revocation lists" "events";
    ApiKeysRefused "api_keys_refused" Problem 0
        "nodes missing the pepper for some API keys" "keys list";
    RecordsFull "records_full" Problem 0
        "nearly full storage for clients, API keys or the audit log" "keys list";
    CertificateExpired "certificate_expired" Problem 0
        "missing or expired certificates" "certificates";
    RenewalFailing "renewal_failing" Problem 0 "certificates failing to renew" "certificates";
    SignerMissing "signer_missing" Problem 0
        "regions with no node that can sign certificates" "members";
    AuthorityEnding "authority_ending" Problem 0
        "cluster CAs that expire soon" "error E6016";
    SecretOutdated "secret_outdated" Problem 10
        "nodes with an outdated cluster secret" "cluster export-secret --help";
    RedisUnreachable "redis_unreachable" Problem 0 "failing Redis connections" "limits";
    KeyVaultFailing "key_vault_failing" Problem 0
        "secrets that cannot be fetched from Key Vault" "events";
    ListenerFailing "listener_failing" Problem 0
        "listeners with failing connections or unmatched requests" "requests --kind failed,refused";
    ProviderFailing "provider_failing" Problem 0
        "auth providers with a high failure rate" "requests --kind failed,refused";
    ServiceFailing "service_failing" Problem 0
        "services with failing requests" "requests --kind failed,refused,retried";
    ServerErrors "server_errors" Problem 0
        "routes with many server errors" "requests --kind failed";
    RouteFailing "route_failing" Problem 0
        "routes rejecting requests that used to succeed" "requests --kind failed,refused";
    RouteUnreached "route_unreached" Problem 0
        "routes receiving no requests since a configuration change" "requests --kind refused";
    QueueUnavailable "queue_unavailable" Problem 5
        "queues with an unavailable broker or storage" "queues";
    QueueLost "queue_lost" Problem 0 "queues that lost messages" "queues";
    QueueStranded "queue_stranded" Problem 0
        "queues with messages that no node is delivering" "queues";
    QueueFailing "queue_failing" Problem 0 "queues with failing deliveries" "queues";
    QueueFull "queue_full" Problem 0 "queues that are nearly full" "queues";
    TelemetryLost "telemetry_lost" Problem 0 "dropped logs or traces" "events --kind node";
    NodeChanging "node_changing" Note 0 "nodes that are starting or leaving" "members";
    RecordsInMemory "records_in_memory" Note 0
        "nodes storing clients and API keys in memory only" "keys list";
    UploadsStreamed "uploads_streamed" Note 0
        "nodes streaming large uploads despite `buffer_uploads`" "members";
    NodeOlder "node_older" Note 0 "nodes running a version too old to report problems" "members";
    ClockDiffers "clock_differs" Note 0 "nodes with minor clock skew" "members";
    ConfigurationDiffers "configuration_differs" Note 0
        "nodes serving a different configuration" "members";
    ChangeNotServed "change_not_served" Note 0
        "configuration documents with a change not applied because of a conflict"
        "config conflicts";
    EndpointOut "endpoint_out" Note 0
        "failing endpoints whose traffic is served by other endpoints" "upstreams";
    EndpointUntried "endpoint_untried" Note 0
        "failed endpoints that have not been retried yet" "upstreams";
    ServiceWasOverloaded "service_was_overloaded" Note 0
        "recently overloaded services" "upstreams";
    RecentServerError "recent_server_error" Note 0
        "routes with a server error in the last five minutes" "requests --kind failed";
    ServiceDrained "service_drained" Note 0 "services whose endpoints are all drained" "upstreams";
    ListenerRefusing "listener_refusing" Note 0
        "listeners with some failed connections or unmatched requests" "requests --kind refused";
    ListenerSilent "listener_silent" Note 0 "listeners no longer receiving traffic" "traffic";
    ProviderRefusing "provider_refusing" Note 0
        "auth providers rejecting many credentials" "requests --kind refused";
    RouteRefusing "route_refusing" Note 0
        "routes with many rejected requests" "requests --kind refused";
    SlowRequests "slow_requests" Note 0
        "routes with slow requests in the last five minutes" "requests --kind slow";
    RefusedBySetting "refused_by_setting" Note 0
        "settings that caused requests to be rejected in the last five minutes"
        "requests --kind refused";
    LoginsRefused "logins_refused" Note 0
        "hosts with failed or rejected logins in the last five minutes"
        "requests --reason E4016";
    LimitRefusing "limit_refusing" Note 0 "limits rejecting requests" "limits";
    LimitKeysUnshared "limit_keys_unshared" Note 0
        "limits with more keys than the nodes can count together" "limits";
    CacheDefeated "cache_defeated" Note 0
        "routes whose cache misses because a request header keeps changing" "routes";
    QueuePaused "queue_paused" Note 0 "paused queues with messages" "queues";
    DeadLetters "dead_letters" Note 0 "queues with dead letters" "queues";
    CertificateEnding "certificate_ending" Note 0
        "certificates that expire within 14 days" "certificates";
    SeriesMerged "series_merged" Note 0 "nodes with more metric series than `max_series`" "traffic";
}

impl ProblemKind {
    /// What the subject of such a problem is, if its requests are counted.
    pub fn subject_kind(self) -> Option<SubjectKind> {
        use ProblemKind::*;

        Some(match self {
            ListenerFull | ListenerFailing | ListenerRefusing | ListenerSilent => {
                SubjectKind::Listener
            }
            ProviderFailing | ProviderRefusing | IssuerUnreachable | ApplicationRefused
            | RefreshesFailing => SubjectKind::Provider,
            IntrospectionFailing => SubjectKind::Provider,
            ServerErrors | RouteUnreached | RouteFailing | RouteRefusing | RecentServerError
            | SlowRequests => SubjectKind::Route,
            ServiceDown | ServiceEmpty | ServiceOverloaded | ServiceWasOverloaded
            | ServiceFailing | ServiceDrained => SubjectKind::Service,
            CredentialsFailing | CredentialsRefused | MethodsUnknown => SubjectKind::Service,
            _ => return None,
        })
    }

    /// Returns the service of a subject that is written `ENDPOINT of SERVICE`.
    pub fn service_in(self, subject: &str) -> Option<&str> {
        use ProblemKind::*;

        match self {
            EndpointFailing | EndpointRefusing | EndpointSlow | EndpointOut | EndpointUntried
            | DiscoveryFailing => Some(
                subject
                    .rsplit_once(" of ")
                    .map_or(subject, |(_, service)| service),
            ),
            _ => None,
        }
    }

    /// Returns the note that grows into a problem of this kind, which keeps its beginning.
    pub(super) fn precursor(self) -> Option<Self> {
        (self == Self::EndpointFailing).then_some(Self::EndpointOut)
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::VARIANTS
            .iter()
            .copied()
            .find(|kind| kind.facts().name == name)
    }

    /// Returns the command that tells more about one subject.
    pub fn next_for(self, subject: &str) -> String {
        let next = self.facts().next;
        let is_word = subject
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "_-.:@/".contains(it));
        let word = if is_word {
            subject.into()
        } else {
            format!("'{}'", subject.replace('\'', r"'\''"))
        };

        match self.subject_kind() {
            Some(kind) if next.starts_with("requests --kind") => {
                format!("{next} --{} {word}", kind.as_str())
            }
            _ => next.into(),
        }
    }

    /// Returns the address of the console's page for a subject, in segments.
    pub fn page_for(self, subject: &str) -> Vec<String> {
        use ProblemKind::*;

        if let Some(kind) = self.subject_kind() {
            return vec![format!("{}s", kind.as_str()), subject.into()];
        }

        if let Some(service) = self.service_in(subject) {
            return vec!["services".into(), service.into()];
        }

        let segments: &[&str] = match self {
            QueueUnavailable | QueueLost | QueueStranded | QueueFailing | QueueFull
            | QueuePaused | DeadLetters => &["queues", subject],
            LimitRefusing | LimitKeysUnshared => &["limits", subject],
            CertificateExpired | CertificateEnding | RenewalFailing => &["certificates"],
            DocumentHeld | ChangeNotServed | ReloadRefused => &["configuration"],
            ProcessorFailing | LoginFailing | LoginsRefused | RefusedBySetting => &["requests"],
            ObjectNotServed | CacheDefeated => &["routes"],
            ActorDown => &["actors"],
            _ => &[],
        };

        segments.iter().map(ToString::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_each_kind_with_its_severity() {
        let page = include_str!("../../../../docs/reference/problems.md");
        let (problems, notes) = page.split_once("## Notes").expect("a section for notes");
        for KindFacts { name, severity, .. } in
            ProblemKind::VARIANTS.iter().map(|kind| kind.facts())
        {
            let section = if severity == Severity::Problem {
                problems
            } else {
                notes
            };
            assert!(section.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
