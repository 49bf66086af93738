//! Detects problems with the CAs and revocation lists for client certificates, on one node and
//! between nodes.

use crate::node::Node;
use api::problems::{ListenerRevocations, RevocationListAge};
use config::unix_seconds;
use records::clients::format_date;
use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::problems::{FoundProblems, ProblemKind};
use tls::ClientTrust;

/// How long before its expiry a CA is reported.
const ENDS_SOON: Duration = Duration::from_secs(14 * 86_400);

/// A node that accepts certificates which another node may know to be revoked.
pub(super) struct LaggingNode<'a> {
    pub(super) node: &'a str,
    pub(super) listener: &'a str,
    pub(super) cause: String,
}

pub(super) fn report(node: &Node, found: &mut FoundProblems) {
    let wall = node.world.wall_time();
    for tls in node.listeners.all_tls().values() {
        if let Some(trust) = tls.client_trust() {
            report_lists(&trust, wall, found);
            report_authorities(&trust, wall, found);
        }
    }
}

fn report_lists(trust: &ClientTrust, wall: SystemTime, found: &mut FoundProblems) {
    let mut causes = Vec::new();
    if let Some(due) = trust.next_update()
        && due <= wall
    {
        causes.push(format!(
            "revocation list update was due at {}; certificates revoked since then are still \
             accepted",
            format_date(due)
        ));
    }
    causes.extend(trust.findings().iter().map(ToString::to_string));

    if !causes.is_empty() {
        let file = trust.list_file().display();
        found.add(ProblemKind::RevocationsOutdated, file, causes.join(". "));
    }
}

fn report_authorities(trust: &ClientTrust, wall: SystemTime, found: &mut FoundProblems) {
    let file = trust.ca_file().display();

    // Bundles keep old CAs long after their last caller.
    let has_valid_one = trust.authority_expiries().any(|ca| wall < ca.not_after);
    let kind = if has_valid_one {
        ProblemKind::CertificateEnding
    } else {
        ProblemKind::CertificateExpired
    };

    for ca in trust.authority_expiries() {
        if ca.not_after < wall + ENDS_SOON {
            let end = format_date(ca.not_after);
            let cause =
                format!("client certificates issued by this CA in {file} are rejected after {end}");
            found.add(kind, ca.name, cause);
        }
    }
}

/// Describes the lists of each listener that asks for client certificates.
pub(crate) fn lists_in_use(node: &Node) -> Vec<ListenerRevocations> {
    let mut all = Vec::new();
    for (listener, tls) in node.listeners.all_tls() {
        let Some(trust) = tls.client_trust() else {
            continue;
        };

        let mut lists = BTreeMap::new();
        for list in trust.lists_in_use() {
            let age = RevocationListAge {
                issued_s: unix_seconds(list.issued),
                number: list.number.and_then(|number| number.parse().ok()),
            };
            let newest = lists.entry(list.ca).or_insert(age);
            *newest = age.max(*newest);
        }
        all.push(ListenerRevocations { listener, lists });
    }

    all
}

/// Compares the lists of nodes at listeners of the same name.
pub(super) fn lagging_nodes<'a>(
    of_nodes: &[(&'a str, &'a ListenerRevocations)],
) -> Vec<LaggingNode<'a>> {
    let mut lagging = Vec::new();
    for (node, own) in of_nodes {
        let cause = of_nodes
            .iter()
            .filter(|(_, other)| other.listener == own.listener)
            .find_map(|(other_node, other)| lag_behind(own, other, other_node));

        if let Some(cause) = cause {
            lagging.push(LaggingNode {
                node,
                listener: &own.listener,
                cause,
            });
        }
    }

    lagging
}

fn lag_behind(
    own: &ListenerRevocations,
    other: &ListenerRevocations,
    other_node: &str,
) -> Option<String> {
    if own.lists.is_empty() && !other.lists.is_empty() {
        return Some(format!(
            "`client_crl` is set on {other_node} but not on this node"
        ));
    }

    let (ca, newer) = other
        .lists
        .iter()
        .find(|(ca, age)| own.lists.get(*ca).is_some_and(|own| own < age))?;
    Some(format!(
        "{other_node} has a newer revocation list for `{ca}` (issued at {}); copy it to every node",
        format_date(UNIX_EPOCH + Duration::from_secs(newer.issued_s))
    ))
}
