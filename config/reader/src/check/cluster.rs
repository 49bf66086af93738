//! Checks `[cluster]`: names, the advertised address, and certificates.

use super::{implied_identity::has_authority, place};
use crate::file::{ClusterTable, ClusterTlsTable, ConfigReader, NodeTable};
use config::{
    CertificateFiles, ClusterConfig, ClusterTls, is_dns_label, is_dns_name, names::is_label_value,
    problem::codes, source_text::Spanned,
};
use std::{net::SocketAddr, time::Duration};

/// The minimum of `forget_after`, the time for which the cluster keeps listing an unresponsive
/// node. With a shorter time, a node that only restarts would be removed.
const FORGET_AFTER_MIN: Duration = Duration::from_secs(60);

/// The maximum of `forget_after`, the time for which the cluster keeps listing an unresponsive
/// node. No member is kept for longer.
const FORGET_AFTER_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn cluster(
    cluster: Spanned<ClusterTable>,
    node: &NodeTable,
    r: &mut ConfigReader<'_>,
) -> Option<ClusterConfig> {
    let Spanned { value: table, at } = cluster;
    let errors = r.problems.errors();
    check_names(node, r);

    let advertise = advertise(&table, r);
    check_certificate_source(&table, r);

    if !(FORGET_AFTER_MIN..=FORGET_AFTER_MAX).contains(&table.forget_after.value) {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                table.forget_after.at,
                "`forget_after` must be between 1m and 24h",
            )
            .help("to remove a member immediately, run `shoal force-leave`");
    }

    let place = place(at, r);
    let name = table.name?.value.0;
    let bind = table.bind?.value;
    let advertise = advertise?;
    let tls = match &table.tls {
        Some(tls) => Some(tls_files(tls)?),
        None => None,
    };

    (r.problems.errors() == errors).then(|| ClusterConfig {
        name,
        bind,
        advertise,
        forget_after: table.forget_after.value,
        join: table
            .join
            .value
            .into_iter()
            .map(|seed| seed.value.0)
            .collect(),
        only_replica: table.only_replica.value,
        token: table.token.map(|token| token.value),
        authority: table.authority.map(|authority| authority.value),
        tls,
        secrets: table.secrets.map(|secrets| secrets.value),
        place,
    })
}

/// Reports keys that do not fit how the node gets its certificate: from files (`tls`), by signing
/// it (`authority`), or from the cluster (`token`).
fn check_certificate_source(table: &ClusterTable, r: &mut ConfigReader<'_>) {
    if let Some(tls) = &table.tls {
        if table.secrets.is_none() && table.meta.has_valid(&["secrets"]) {
            r.problems
                .error(
                    codes::MISSING_KEY,
                    tls.at,
                    "`secrets` is required with `tls`, because a node with an externally issued \
                     certificate does not receive the cluster's shared keys when it joins",
                )
                .help(
                    "create a keyring with `shoal keyring new FILE`, copy it to every node, and \
                     set `secrets = { file = \"…\" }`",
                );
        }

        if let Some(authority) = &table.authority {
            r.problems
                .error(
                    codes::EXCLUSIVE_KEYS,
                    authority.at,
                    "`authority` and `tls` are mutually exclusive: both provide the node's \
                     certificate",
                )
                .help("remove either `authority` or `tls`")
                .also(tls.at);
        }

        if let Some(token) = &table.token {
            r.problems
                .error(
                    codes::NO_EFFECT,
                    token.at,
                    "`token` has no effect when `tls` is set: join tokens are only used by nodes \
                     without a certificate",
                )
                .help("remove either `token` or `tls`")
                .also(tls.at);
        }
    } else if let Some(secrets) = &table.secrets {
        r.problems
            .error(
                codes::EXCLUSIVE_KEYS,
                secrets.at,
                "`secrets` can only be used with `tls`: without `tls`, the node gets the cluster's \
                 shared keys from `authority` or when it joins with a token",
            )
            .help("remove `secrets`, or add `tls`");
    }

    if let (Some(authority), Some(token)) = (&table.authority, &table.token) {
        r.problems
            .error(
                codes::NO_EFFECT,
                token.at,
                "`token` has no effect when `authority` is set: the node signs its own certificate",
            )
            .help("remove either `token` or `authority`")
            .also(authority.at);
    }
}

/// Checks the names of node and region, which appear in certificates, and the zone, which may come
/// from a Kubernetes label.
pub(super) fn check_names(node: &NodeTable, r: &mut ConfigReader<'_>) {
    const LABEL: &str = "use up to 63 lowercase letters, digits and `-`";

    // A key that is not written has the location of its table.
    let is_name_missing = node.name.at == node.meta.at;
    if is_name_missing {
        if node.meta.has_valid(&["name"]) {
            r.problems
                .error(
                    codes::NAMELESS_NODE,
                    node.meta.at,
                    "each node in a cluster must have a unique `name`",
                )
                .help(
                    "add `name = \"west-1\"` to [node]; the name defaults to the host name only \
                     if `authority` is set in [cluster]",
                );
        }
    } else if !is_dns_name(&node.name.text) && node.meta.has_valid(&["name"]) {
        let message = format!("invalid name `{}` for a cluster node", node.name.text);
        r.problems
            .error(codes::BAD_LABEL, node.name.at, message)
            .help(format!(
                "{LABEL}, optionally in several dot-separated parts"
            ));
    }

    if !is_dns_label(&node.region.text) && node.meta.has_valid(&["region"]) {
        let message = format!("invalid region `{}` for a cluster node", node.region.text);
        r.problems
            .error(codes::BAD_LABEL, node.region.at, message)
            .help(LABEL);
    }

    if !is_label_value(&node.zone.text) && node.meta.has_valid(&["zone"]) {
        let message = format!("invalid zone `{}` for a cluster node", node.zone.text);

        let help = "use up to 63 letters, digits, `-`, `_` and `.`, starting and ending with a \
                    letter or digit";
        r.problems
            .error(codes::BAD_LABEL, node.zone.at, message)
            .help(help);
    }
}

/// Returns the address at which other nodes reach this one. Reports addresses that they cannot
/// reach.
fn advertise(table: &ClusterTable, r: &mut ConfigReader<'_>) -> Option<SocketAddr> {
    let bind = table.bind.as_ref()?;
    // Without `advertise`, other nodes use the address in `bind`.
    let (address, at) = match &table.advertise {
        Some(written) => (
            SocketAddr::new(written.ip, written.port.unwrap_or(bind.port())),
            written.at,
        ),
        None if table.meta.has_valid(&["advertise"]) => (bind.value, bind.at),
        None => return None,
    };

    // Nodes with one file cannot name their own addresses in it, so each finds its own at its start.
    if address.ip().is_unspecified() && table.advertise.is_none() && has_authority(table) {
        return Some(address);
    }

    if address.ip().is_unspecified() || address.ip().is_multicast() {
        let message = format!(
            "cannot advertise {} to other nodes: not a unicast address",
            address.ip()
        );
        r.problems
            .error(codes::UNREACHABLE_NODE, at, message)
            .help("set `advertise` to an address that other nodes can reach");
        return None;
    }

    if address.ip().is_loopback() && !bind.ip().is_loopback() {
        let message = format!(
            "advertised address {} is not reachable from other machines",
            address.ip()
        );
        r.problems.error(codes::UNREACHABLE_NODE, at, message).help(
            "set `advertise` to a reachable address; if all nodes run on this machine, set \
                 `bind` to a loopback address too",
        );
        return None;
    }

    Some(address)
}

fn tls_files(table: &ClusterTlsTable) -> Option<ClusterTls> {
    Some(ClusterTls {
        identity: CertificateFiles {
            cert: table.cert.as_ref()?.0.clone(),
            key: table.key.as_ref()?.0.clone(),
        },
        ca: table.ca.as_ref()?.0.clone(),
    })
}
