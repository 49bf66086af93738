//! The entries of `[[config.allow]]`.

use super::{
    key_vault::VaultPattern,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use crate::{
    allowances::{AllowedAddress, NodeIdentity},
    problem::codes,
};
use std::path::PathBuf;

section! {
    /// What documents may name of this node. Entries add up.
    AllowTable {
        /// The documents that this entry is for, such as `["orders*"]`; `*` stands for any characters. Default: all. Objects of Kubernetes need a pattern
        /// that begins with `k8s/`, as in `["k8s/shop/*"]` for a namespace.
        documents: OneOrMany<SharedStr>,
        /// Files, and folders with everything below them. Symbolic links count as what they lead to.
        files: OneOrMany<AllowedPath> = [],
        /// Environment variables, such as `["SHOP_*"]`.
        env: OneOrMany<SharedStr> = [],
        /// Secrets and certificates in Key Vault, such as `["https://shop.vault.azure.net/secrets/orders-*"]`, in all their versions.
        key_vault: OneOrMany<VaultPattern> = [],
        /// `azure`: the node's managed identity and workload identity, for `credentials`. `kubernetes`: its account, for `k8s://` endpoints.
        identities: OneOrMany<NodeIdentity> = [],
        /// Addresses that documents may reach although they are link-local, a cloud's metadata service, or at the port of this node's admin
        /// API or cluster: an address with or without a port, or a network. All other addresses need no entry.
        addresses: OneOrMany<AllowedAddress> = [],
        /// For objects of Kubernetes: the `[auth.NAME]` of this configuration that their settings may name.
        providers: OneOrMany<SharedStr> = [],
        /// The same for `[limit.NAME]`.
        limits: OneOrMany<SharedStr> = [],
        /// For objects of Kubernetes: the targets of Services of type ExternalName, and the IP addresses and Services of other namespaces
        /// that their providers may ask, such as `["oauth2-proxy.auth.svc.cluster.local"]`.
        hosts: OneOrMany<SharedStr> = [],
    }
}

/// A file or a folder, which need not exist.
#[derive(Clone, Debug)]
pub(crate) struct AllowedPath(pub(crate) PathBuf);

impl ConfigValue for AllowedPath {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "/run/secrets/shop")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = r.text(node, &Self::schema())?;
        if path.is_empty() || path.contains('*') {
            let problem = r.problems.error(codes::BAD_TEXT, node.at, format!("`{path}` is no file or folder"));
            problem.help("write a folder without `*`, as in \"/run/secrets/shop\": it includes everything below it");
            return None;
        }
        r.node_path(path, node.at).map(Self)
    }
}

impl ConfigValue for AllowedAddress {
    fn schema() -> ValueSchema {
        ValueSchema::text("an address or a network", "169.254.20.10:8080")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let address = Self::parse(text);
        if address.is_none() {
            let problem = r.problems.error(codes::BAD_ADDRESS, node.at, format!("`{text}` is no address and no network"));
            problem.help("write 169.254.20.10:8080, 169.254.20.10 or 10.1.0.0/16; a name is judged by the addresses that it has");
        }
        address
    }
}
