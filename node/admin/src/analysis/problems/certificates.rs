//! Detects health problems with the node's certificates and with the signing keys of token issuers.

use crate::node::Node;
use live::snapshot::Snapshot;
use records::clients::format_date;
use std::time::Duration;
use telemetry::problems::{FoundProblems, ProblemKind};

/// How long before its expiry a certificate file, which is renewed by hand, is reported. The alert
/// `ShoalCertificateFileEnds` uses the same time.
const FILE_ENDS_SOON: Duration = Duration::from_secs(14 * 86_400);

pub(super) fn report(node: &Node, snapshot: &Snapshot, found: &mut FoundProblems) {
    let wall = node.world.wall_time();
    for status in node.acme.statuses() {
        let is_valid = status
            .certificate
            .is_some_and(|(not_after, _)| wall < not_after);
        let cause = status
            .error
            .map_or("ACME order is still pending".into(), |error| {
                error.to_string()
            });

        if !is_valid {
            found.add(ProblemKind::CertificateExpired, &status.name, cause);
        } else if status.failures > 0 {
            found.add(ProblemKind::RenewalFailing, &status.name, cause);
        }
    }

    let listeners = node.listeners.settings();
    let admin = node.listeners.admin_tls.load_full();
    let shown = listeners
        .iter()
        .filter_map(|settings| settings.tls.as_deref())
        .chain(admin.as_deref());

    let logins = || {
        snapshot
            .providers
            .iter()
            .filter_map(|live| live.method.login())
    };

    let of_introspection = snapshot
        .providers
        .iter()
        .filter_map(|live| live.method.introspector()?.certificate());

    let of_exchanges = snapshot
        .services
        .iter()
        .filter_map(|live| live.credentials.as_ref()?.exchanger()?.certificate());
    let for_issuers = logins()
        .filter_map(|login| login.certificate())
        .chain(of_introspection)
        .chain(of_exchanges);
    let for_issuers = for_issuers.map(|(file, not_after)| (file, &[][..], not_after));

    for (file, names, not_after) in shown.flat_map(|tls| tls.files()).chain(for_issuers) {
        let subject = names
            .first()
            .cloned()
            .unwrap_or_else(|| file.display().to_string());

        let (file, end) = (file.display(), format_date(not_after));
        if not_after <= wall {
            found.add(
                ProblemKind::CertificateExpired,
                subject,
                format_args!("a certificate in {file} expired at {end}"),
            );
        } else if not_after < wall + FILE_ENDS_SOON {
            found.add(
                ProblemKind::CertificateEnding,
                subject,
                format_args!("a certificate in {file} expires at {end}"),
            );
        }
    }

    if let Some(not_after) = node
        .cluster_node
        .as_ref()
        .and_then(|member| member.certificate_ends())
        .filter(|not_after| *not_after <= wall)
    {
        let cause = format!(
            "the node's cluster certificate expired at {}",
            format_date(not_after)
        );
        found.add(
            ProblemKind::CertificateExpired,
            &snapshot.gateway.node.name,
            cause,
        );
    }

    for live in snapshot.providers.iter() {
        if let Some(cause) = live
            .method
            .introspector()
            .and_then(|introspector| introspector.last_error())
        {
            found.add(
                ProblemKind::IntrospectionFailing,
                &live.provider.name,
                cause,
            );
        }

        if let Some(cause) = live
            .method
            .issuer()
            .and_then(|issuer| issuer.status(wall).last_error)
        {
            found.add(ProblemKind::IssuerUnreachable, &live.provider.name, cause);
        }
    }

    for login in logins() {
        let health = login.health();
        if let Some(cause) = health.client_refusal(node.world.now()) {
            found.add(ProblemKind::ApplicationRefused, login.name(), cause);
        }
        if let Some(cause) = health.outage(node.world.now()) {
            found.add(ProblemKind::RefreshesFailing, login.name(), cause);
        }
    }
}
