//! The titles of incidents, and the advice for them.

use super::few;
use api::{
    incidents::Incident,
    outcomes::{Change, Reason},
    problems::NodeProblem,
};
use telemetry::problems::ProblemKind;

/// Says what fails. `subjects` are those of all problems of the same kind as `cause`.
pub(super) fn title(
    cause: &NodeProblem,
    subjects: &[String],
    lost_regions: &[String],
    reason: Option<&Reason>,
) -> String {
    let names = |names: &[String]| {
        few(names
            .iter()
            .map(|name| quoted(name))
            .collect::<Vec<_>>()
            .iter())
    };
    if let Some(limit) = reason.and_then(|reason| reason.limit.as_ref()) {
        return format!("Limit `{limit}` is rejecting callers that were previously served");
    }

    if reason.is_some_and(|reason| reason.setting.as_deref() == Some("trusted_proxies")) {
        return "A proxy in front of shoal is missing from `trusted_proxies`".into();
    }

    let texts = ProblemKind::named(&cause.kind).and_then(for_kind);
    match (lost_regions, subjects, texts) {
        ([region], ..) => format!("Region `{region}` is unreachable"),
        ([_, ..], ..) => format!("Regions {} are unreachable", names(lost_regions)),
        ([], [subject], Some((title, _))) => title.replace("{}", &quoted(subject)),
        _ => {
            let mut letters = cause.title.chars();
            let first = letters.next().unwrap_or_default().to_uppercase();
            format!("{first}{}: {}", letters.as_str(), names(subjects))
        }
    }
}

/// Says of a service's incident that most nodes do not have it.
pub(super) fn narrow_to_nodes(incident: &mut Incident, node_count: usize) {
    let nodes = few(incident.nodes.iter());
    incident.title += &format!(", seen only from {nodes}");
    incident.details.push(format!(
        "not seen on {} of {node_count} nodes; percentages are based on {nodes} only",
        node_count - incident.nodes.len()
    ));
    incident.advice = format!(
        "If other nodes also use this service, check {nodes} for local or network problems \
         reaching the endpoints. {}",
        incident.advice
    );
}

fn quoted(subject: &str) -> String {
    match subject.rsplit_once(" of ") {
        Some((part, service)) => format!("`{part}` of `{service}`"),
        None => format!("`{subject}`"),
    }
}

pub(super) fn advice(
    kind: Option<ProblemKind>,
    reason: &Reason,
    change: Option<&Change>,
) -> String {
    match (reason.setting.as_deref(), change) {
        (Some("trusted_proxies"), _) => {
            "Add the load balancer's address to `trusted_proxies` in [node].".into()
        }
        (Some("pool.idle"), _) => {
            "Set the service's `pool.idle` below the endpoints' keep-alive timeout, and check \
             whether the endpoints are crashing."
                .into()
        }
        (_, Some(_)) => "Review the change, and roll it back if it is the cause.".into(),
        (Some(setting), None) if reason.service.is_none() => {
            format!("Check whether `{setting}` is appropriate for these requests.")
        }
        _ => kind
            .and_then(for_kind)
            .map_or("Run the suggested command for details.", |(_, advice)| {
                advice
            })
            .into(),
    }
}

/// Says what follows from a cause although no request fails.
pub(super) fn effects(kind: Option<ProblemKind>, has_lost_region: bool) -> Vec<String> {
    use ProblemKind::*;

    let effects: &[&str] = match kind {
        Some(MemberGone) if has_lost_region => &[
            "each region enforces its own share of rate limits",
            "changes are not replicated across the partition",
        ],
        Some(MemberGone) => &["the node will not receive changes until it rejoins"],
        Some(RecordsDiffer) => &["new keys and revocations may not apply on all nodes"],
        Some(ReloadRefused) => &["the previous configuration remains active"],
        Some(DiskFailing) => &["changes may be lost on restart"],
        Some(RevocationsOutdated) => &["revoked certificates may be accepted"],
        _ => &[],
    };
    effects.iter().map(ToString::to_string).collect()
}

pub(super) fn is_about_node(kind: Option<ProblemKind>) -> bool {
    use ProblemKind::*;

    matches!(
        kind,
        Some(
            MemberGone
                | MemberSilent
                | NodeRefused
                | NodeNotReady
                | KeysStale
                | WaitingForRecords
                | ViewsDisagree
        )
    )
}

/// Returns the title for one subject, which replaces `{}`, and the advice. Notes have neither.
fn for_kind(kind: ProblemKind) -> Option<(&'static str, &'static str)> {
    use ProblemKind::*;

    Some(match kind {
        NodeRefused => (
            "Node {} was rejected by the cluster",
            "Configure the node with the cluster's secrets and a unique name.",
        ),
        WaitingForRecords => (
            "Node {} is waiting for the cluster's API keys",
            "Start a node that has the cluster's clients and API keys, or run `shoal force-ready`.",
        ),
        NodeNotReady => (
            "Node {} is not ready",
            "Check the node's events to see what it is waiting for.",
        ),
        MemberGone => (
            "Node {} is down or unreachable",
            "Check the node and its network connectivity. It rejoins automatically; if it is \
             permanently gone, remove it with `shoal force-leave`.",
        ),
        MemberSilent => (
            "Node {} is not reporting its status",
            "Check whether the node is paused or overloaded.",
        ),
        ViewsDisagree => (
            "Some nodes cannot reach node {}",
            "Check firewall rules and routing between these nodes.",
        ),
        LinkBroken => (
            "Nodes {} have no direct link",
            "Open the cluster port between these nodes.",
        ),
        RecordsDiffer => (
            "API keys or other replicated data differ between nodes: {}",
            "Check the nodes' disks and the links between the nodes.",
        ),
        KeysStale => (
            "Node {} is partitioned and rejecting valid API keys",
            "Reconnect the node, or remove it from the load balancer.",
        ),
        ClockWrong => (
            "Node {} has clock skew",
            "Fix the node's time synchronisation.",
        ),
        DiskFailing => (
            "Node {} cannot write to its disk",
            "Free up space in `state_dir`, or fix its permissions.",
        ),
        StateLost => ("Node {} lost persisted state", "Restore the latest backup."),
        BackupFailing => (
            "Backups of node {} are failing",
            "Check the backup target and passphrase.",
        ),
        NodeOverloaded => (
            "Node {} is overloaded",
            "Add nodes or memory, or rate-limit the busiest callers.",
        ),
        OutOfDescriptors => (
            "Node {} is out of file descriptors",
            "Raise the open file limit.",
        ),
        ListenerFull => (
            "Listener {} is refusing connections",
            "Raise `max_connections`, or find the caller that is holding the connections open.",
        ),
        ActorDown => (
            "Actor {} keeps failing",
            "Check the actor's failure reason. This may be a bug in shoal.",
        ),
        ReloadRefused => (
            "Node {} rejected a configuration reload",
            "Fix the configuration and reload. The previous configuration remains active.",
        ),
        DocumentHeld => (
            "Configuration document {} failed to load",
            "Fix the document, or roll it back.",
        ),
        ObjectNotServed => (
            "Kubernetes object {} is only partially applied",
            "Check the object's status, and fix the affected rule.",
        ),
        KubernetesFailing => (
            "Kubernetes watch is failing: {}",
            "Check the API server and shoal's permissions.",
        ),
        ServiceDown => (
            "Service {} is down",
            "Start the service's endpoints, or check network connectivity and TLS settings.",
        ),
        ServiceEmpty => (
            "Service {} has no endpoints",
            "Check the service's DNS names or pods.",
        ),
        EndpointFailing => (
            "Endpoint {} is failing",
            "Restart the endpoint, or remove it from the service.",
        ),
        EndpointRefusing => (
            "Endpoint {} is rejecting requests",
            "Drain the endpoint, and compare its version and settings with the other endpoints.",
        ),
        EndpointSlow => (
            "Endpoint {} is slow",
            "Drain the endpoint, and check its host.",
        ),
        DiscoveryFailing => (
            "DNS resolution is failing for {}",
            "Check the DNS records and the name servers.",
        ),
        ServiceOverloaded => (
            "Service {} is overloaded",
            "Add endpoints, or rate-limit the busiest callers.",
        ),
        CredentialsFailing => (
            "Cannot fetch an access token for service {}",
            "Check the token server and the service's `credentials`.",
        ),
        CredentialsRefused => (
            "Service {} is rejecting shoal's credentials",
            "Renew the service's `credentials`, and check the account's billing status.",
        ),
        MethodsUnknown => (
            "Cannot discover the gRPC methods of service {}",
            "Enable gRPC reflection on the service, or configure its descriptors.",
        ),
        UploadsRefused => (
            "Node {} is out of space for buffering uploads",
            "Free up disk space, or raise the limit for buffered uploads.",
        ),
        ProcessorFailing => (
            "Processor {} is failing",
            "Check the processor's service and its `timeout`.",
        ),
        ApplicationRefused => (
            "The issuer of login provider {} is rejecting the client credentials",
            "Renew the client secret or certificate.",
        ),
        RefreshesFailing => (
            "Cannot refresh sessions of login provider {}",
            "Check the issuer.",
        ),
        LoginFailing => (
            "Logins are failing on {}",
            "Check the issuer and the login provider's settings.",
        ),
        IssuerUnreachable => (
            "Cannot fetch the signing keys of provider {}",
            "Check the issuer and network connectivity to it.",
        ),
        IntrospectionFailing => (
            "Provider {} cannot verify new tokens",
            "Check the issuer and the provider's credentials.",
        ),
        RevocationsOutdated => (
            "Certificate revocation lists for {} are outdated or not in use",
            "Download the latest revocation lists to every node.",
        ),
        ApiKeysRefused => (
            "Node {} is missing the pepper for some API keys",
            "Give the node the keyring of the other nodes, or add the pepper from an earlier \
             secret. If it is gone for good, revoke the keys that are listed as `unknown`.",
        ),
        RecordsFull => (
            "Storage for {} is nearly full",
            "Remove clients and API keys that are no longer needed. If the audit log is full, new \
             entries go only to the access log.",
        ),
        CertificateExpired => (
            "Certificate {} is missing or expired",
            "For one from ACME, remove the cause that the CA gives, and run `shoal certificates \
             --renew NAME`. shoal reloads one from a file as soon as it changes.",
        ),
        RenewalFailing => (
            "Renewal of certificate {} is failing",
            "Check the CA's response, and make sure the CA can reach this cluster.",
        ),
        SignerMissing => (
            "No node can sign certificates in region {}",
            "Start a node that has the region's CA.",
        ),
        AuthorityEnding => (
            "Cluster CA {} expires soon",
            "Replace the CA before it expires.",
        ),
        SecretOutdated => (
            "Node {} is configured with an outdated cluster secret",
            "Run `shoal cluster export-secret`, and replace the node's secret with the result.",
        ),
        RedisUnreachable => (
            "Redis is unreachable for {}",
            "Check Redis and network connectivity to it.",
        ),
        KeyVaultFailing => (
            "Cannot fetch secret {} from Key Vault",
            "Check the vault and the node's identity.",
        ),
        ListenerFailing => (
            "Connections or requests are failing on listener {}",
            "Inspect the rejected connections and requests.",
        ),
        ProviderFailing => (
            "Provider {} is rejecting callers",
            "Compare a rejected credential with the provider's settings, and check the issuer.",
        ),
        ServiceFailing => (
            "Service {} is failing",
            "Check the service's logs and its latest deployment.",
        ),
        ServerErrors => ("Route {} is failing", "Inspect the failed requests."),
        RouteFailing => (
            "Route {} is rejecting requests that it previously served",
            "Inspect the rejected requests.",
        ),
        RouteUnreached => (
            "Route {} no longer matches the requests that it previously served",
            "Compare the route's `match` with the rejected requests.",
        ),
        QueueUnavailable => (
            "Queue {} cannot store messages",
            "Check the queue's broker or disk.",
        ),
        QueueLost => (
            "Queue {} lost messages",
            "Resubmit the lost messages from their source.",
        ),
        QueueStranded => (
            "Queue {} has stranded messages that no node is delivering",
            "Restart the node that holds the messages, or add the queue back to the configuration.",
        ),
        QueueFailing => (
            "Deliveries from queue {} are failing",
            "Check the queue's target service.",
        ),
        QueueFull => (
            "Queue {} is nearly full",
            "Increase the queue's delivery throughput or its `size`.",
        ),
        TelemetryLost => (
            "Telemetry is being dropped: {}",
            "Check the collector, or the disk that holds the access log.",
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::problems::Severity;
    use strum::VariantArray as _;

    #[test]
    fn each_kind_of_problem_has_a_title_and_advice() {
        for kind in ProblemKind::VARIANTS {
            let is_problem = kind.facts().severity == Severity::Problem;
            assert_eq!(for_kind(*kind).is_some(), is_problem, "{kind:?}");
        }
    }
}
