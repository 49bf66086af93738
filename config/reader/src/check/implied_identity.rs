//! Gives a node with a region's secret the name and the region that `[node]` leaves out, so that all
//! nodes can have the same file.

use crate::file::{ClusterTable, ConfigReader, NodeTable};
use config::{Secret, is_dns_name, problem::codes};
use serde::Deserialize;
use std::sync::Arc;

/// The name under which a [`ConfigSource`](config::ConfigSource) gives the machine's host name as a
/// variable. No real variable has it, so a file's own `{ env = "HOSTNAME" }` is not affected.
pub const HOST_NAME_VARIABLE: &str = "(host name)";

/// Whether `[node]` lacks a key that [`complete`] fills in. A key that is not written has the
/// location of its table.
pub(super) fn is_incomplete(node: &NodeTable) -> bool {
    node.name.at == node.meta.at || node.region.at == node.meta.at
}

/// Whether `authority` is written, perhaps with an error.
pub(super) fn has_authority(cluster: &ClusterTable) -> bool {
    cluster.authority.is_some() || !cluster.meta.has_valid(&["authority"])
}

pub(super) fn complete(node: &mut NodeTable, cluster: &ClusterTable, r: &mut ConfigReader<'_>) {
    let Some(authority) = &cluster.authority else {
        // A secret that cannot be read has been reported, and the name is not missing as well.
        if has_authority(cluster) && node.name.at == node.meta.at {
            node.name.at = cluster.meta.at;
        }
        return;
    };

    if node.region.at == node.meta.at
        && let Some(region) = region_of(&authority.value)
    {
        node.region.value.text = region;
        node.region.at = authority.at;
    }

    if node.name.at != node.meta.at || !node.meta.has_valid(&["name"]) {
        return;
    }

    // A check on another machine knows no name, and keeps the default.
    node.name.at = authority.at;
    if !r.source().has_external_values() {
        return;
    }

    let host = r
        .implied_variable("HOSTNAME")
        .filter(|host| !host.is_empty())
        .or_else(|| r.implied_variable(HOST_NAME_VARIABLE))
        .unwrap_or_default();
    match node_name_of(&host) {
        Some(name) => node.name.value.text = name,
        None => {
            let message = format!(
                "`name` is not set in [node], and host name `{host}` is not usable as a node name"
            );
            r.problems
                .error(codes::NAMELESS_NODE, authority.at, message)
                .help(
                    "set a unique host name that contains only letters, digits, `-` and `.`, or \
                     add `name = { env = \"NODE_NAME\" }` to [node]",
                );
        }
    }
}

/// `None` for a malformed secret, which is reported where the whole of it is read.
fn region_of(secret: &Secret) -> Option<Arc<str>> {
    #[derive(Deserialize)]
    struct RegionSecret {
        region: String,
    }

    let read: RegionSecret = serde_json::from_str(secret.reveal().trim()).ok()?;
    Some(read.region.into())
}

fn node_name_of(host: &str) -> Option<Arc<str>> {
    let name = host.trim().trim_end_matches('.').to_ascii_lowercase();

    // Machines that nobody has named would all be the same node.
    let is_placeholder = name.split('.').next() == Some("localhost");
    (is_dns_name(&name) && !is_placeholder).then(|| name.into())
}
