//! The entries of `[[config.allow]]`.

use super::{
    key_vault::VaultPattern,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use config::{
    allowances::{AllowedAddress, NodeIdentity},
    problem::codes,
};
use std::path::PathBuf;

section! {
    /// Resources of this node that configuration documents may use. The permissions of all entries
    /// are combined.
    AllowTable {
        /// Names of the documents to which this entry applies, such as `["orders*"]`; `*` matches
        /// any characters. Default: all documents. Kubernetes objects need a pattern that begins
        /// with `k8s/`, such as `["k8s/shop/*"]` for a namespace.
        documents: OneOrMany<SharedStr>,
        /// Files and directories (with everything below them) that configuration documents may
        /// name. A symbolic link counts as its target.
        files: OneOrMany<AllowedPath> = [],
        /// Environment variables that configuration documents may read, such as `["SHOP_*"]`.
        env: OneOrMany<SharedStr> = [],
        /// Key Vault secrets and certificates that configuration documents may read, in any
        /// version, such as `["https://shop.vault.azure.net/secrets/orders-*"]`.
        key_vault: OneOrMany<VaultPattern> = [],
        /// Identities of the node that configuration documents may use. `azure`: its managed
        /// identity and workload identity, for `credentials`. `kubernetes`: its service account,
        /// for `k8s://` endpoints. `clients`: its authority over clients, for `account`, which
        /// issues keys with any scope, and for `clients = "records"`. `tokens`: its access to
        /// callers' tokens, for an exchange or introspection at a host that is no issuer of the
        /// node's file or the document `main`.
        identities: OneOrMany<NodeIdentity> = [],
        /// Restricted addresses that configuration documents may connect to, each an address with
        /// or without a port, or a network. Restricted are link-local addresses, cloud metadata
        /// services, and addresses with the port of this node's admin API or cluster listener.
        /// Other addresses need no entry.
        addresses: OneOrMany<AllowedAddress> = [],
        /// Names of the `[auth.NAME]` providers in this configuration that Kubernetes objects may
        /// refer to.
        providers: OneOrMany<SharedStr> = [],
        /// Names of the `[limit.NAME]` limits in this configuration that Kubernetes objects may
        /// refer to.
        limits: OneOrMany<SharedStr> = [],
        /// Hosts that Kubernetes objects may use, such as
        /// `["oauth2-proxy.auth.svc.cluster.local"]`: the targets of ExternalName Services, and the
        /// IP addresses and Services in other namespaces that their authentication providers call.
        hosts: OneOrMany<SharedStr> = [],
    }
}

/// A file or a directory, which need not exist.
#[derive(Clone, Debug)]
pub(crate) struct AllowedPath(pub(crate) PathBuf);

impl ConfigValue for AllowedPath {
    fn schema() -> ValueSchema {
        ValueSchema::text("a path", "/run/secrets/shop")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let path = r.text(node, &Self::schema())?;
        if path.is_empty() || path.contains('*') {
            let problem = r.problems.error(
                codes::BAD_TEXT,
                node.at,
                format!("invalid file or directory path `{path}`"),
            );
            problem.help(
                "use a directory without `*`, for example \"/run/secrets/shop\"; a directory \
                 includes everything below it",
            );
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
            let problem = r.problems.error(
                codes::BAD_ADDRESS,
                node.at,
                format!("`{text}` is not a valid IP address or network"),
            );
            problem.help(
                "use an address or network such as 169.254.20.10:8080, 169.254.20.10 or \
                 10.1.0.0/16; to allow a host name, list the addresses it resolves to",
            );
        }

        address
    }
}
