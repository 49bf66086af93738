//! The table `[cluster]`, and its values: names and addresses.

use super::{
    reader::{ConfigReader, ConfigValue, TomlNode},
    reference::{ExternalText, InputFile},
    section::section,
    value::SpannedList,
    value_schema::{TextSchema, ValueSchema},
};
use config::{Secret, SeedAddress, is_dns_label, problem::codes};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

section! {
    /// How nodes of a cluster find and trust each other.
    ClusterTable {
        /// Name of the cluster, the same on all nodes: lower-case letters, digits and `-`.
        name: ClusterName = required,
        /// Address and port for connections from other nodes.
        bind: SocketAddr = required,
        /// Address at which other nodes reach this node, with or without a port. Default: the value
        /// of `bind`; with `authority` and a `bind` to all addresses, the local address that leads
        /// to the nodes in `join`.
        advertise: AdvertisedAddress,
        /// Seed addresses at which this node finds other nodes: `"host:port"`, `"dns:name:port"`
        /// (every address of the name) or `"srv:_name._tcp.domain"`. One reachable node is enough.
        /// A node with a persistent `state_dir` remembers the others.
        join: SpannedList<SeedAddressValue> = [],
        /// Whether this node may start a new cluster although the `dns:` and `srv:` names in `join`
        /// list no other node. Otherwise it waits, because DNS may be hiding the nodes that have
        /// the API keys. A change needs no restart.
        only_replica: bool = false,
        /// How long the other nodes remember this node after it disappears without leaving the
        /// cluster, from one minute to one day. Shorten it if killed nodes return under a new name,
        /// as pods do.
        forget_after: Duration = "24h",
        /// Join token from `shoal cluster token`, for a node without a certificate.
        token: Secret,
        /// Secret of this node's region, created by `shoal cluster secrets` or by the Helm chart. A
        /// node with this secret signs its own certificate, so it needs neither a join token nor a
        /// `state_dir`.
        authority: Secret,
        /// Your own certificates for connections between nodes, instead of those that the cluster
        /// issues.
        tls: ClusterTlsTable,
        /// The secrets that all nodes share to hash limit keys and API keys and to sign join
        /// tokens. Create them with `shoal keyring new`. Required with `tls`. Nodes that join with
        /// a token receive them with their certificate.
        secrets: Secret,
    }
}

section! {
    /// A node certificate from an external CA. Changed files are reloaded without a restart.
    ClusterTlsTable {
        /// PEM file with the node's certificate and its chain, in any order. The node's name must
        /// be the end of its SPIFFE ID or its first DNS name.
        cert: InputFile = required,
        /// PEM file with the private key of the node's certificate.
        key: InputFile = required,
        /// PEM file with the CA certificates used to verify the certificates of nodes.
        ca: InputFile = required,
    }
}

/// The name of a cluster, which must be a DNS label.
#[derive(Clone, Debug)]
pub(crate) struct ClusterName(pub(crate) Arc<str>);

impl ConfigValue for ClusterName {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a name",
            example: "shop",
            pattern: Some("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if !is_dns_label(text) {
            r.problems
                .error(
                    codes::BAD_LABEL,
                    node.at,
                    format!("invalid cluster name `{text}`"),
                )
                .help("use up to 63 lowercase letters, digits and `-`, for example \"shop\"");
            return None;
        }

        Some(Self(text.into()))
    }
}

/// Placeholder for an address that is known only on the machine of the node (RFC 5737).
const PLACEHOLDER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// An IP address with an optional port, often from the environment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdvertisedAddress {
    pub(crate) ip: IpAddr,
    pub(crate) port: Option<u16>,
}

impl ConfigValue for AdvertisedAddress {
    fn schema() -> ValueSchema {
        ExternalText::schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let ExternalText {
            text, is_external, ..
        } = ExternalText::read(node, r)?;
        if is_external && !r.has_external_values() {
            return Some(Self {
                ip: IpAddr::V4(PLACEHOLDER_ADDRESS),
                port: None,
            });
        }

        let bare = text
            .trim_start_matches('[')
            .trim_end_matches(']')
            .parse::<IpAddr>()
            .ok()
            .map(|ip| Self { ip, port: None });

        let whole = || {
            text.parse::<SocketAddr>().ok().map(|address| Self {
                ip: address.ip(),
                port: Some(address.port()),
            })
        };

        let read = bare.or_else(whole).filter(|read| read.port != Some(0));
        if read.is_none() {
            r.problems
                .error(
                    codes::BAD_ADDRESS,
                    node.at,
                    format!("`{text}` is not a valid address to advertise to other nodes"),
                )
                .help(
                    "use 192.0.2.7, 192.0.2.7:7900 or { env = \"POD_IP\" }; host names are not \
                     resolved here",
                );
        }

        read
    }
}

/// An address at which other nodes may be found.
#[derive(Clone, Debug)]
pub(crate) struct SeedAddressValue(pub(crate) SeedAddress);

impl ConfigValue for SeedAddressValue {
    fn schema() -> ValueSchema {
        ValueSchema::text("a seed address", "10.0.0.7:7900")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let seed = SeedAddress::parse(text);
        if seed.is_none() {
            r.problems
                .error(
                    codes::BAD_SEED,
                    node.at,
                    format!("invalid node address `{text}`"),
                )
                .help(
                    "use \"host:port\", \"dns:name:port\" (all addresses of a DNS name) or \
                     \"srv:_name._tcp.domain\"",
                );
        }

        seed.map(Self)
    }
}
