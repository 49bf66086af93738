//! Decides how a node joins its cluster, from its options, its configuration and what it has
//! stored.

use crate::{
    authority::{AuthorityError, CertificateSigner},
    region_secret::{RegionSecret, RegionSecretError},
    tls::{CertificateNames, CredentialsError, TlsAuthenticator, valid_authorities},
};
use ::cluster::{
    World,
    join_token::{AuthorityHash, JoinToken, JoinTokenError},
    keyring::{Keyring, KeyringError, SecretKey},
    store::{Credentials, NodeStore},
};
use aws_lc_rs::digest;
use config::{ClusterConfig, Secret};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{fmt, net::SocketAddr, path::PathBuf, sync::Arc};
use tls::ReadFile;

/// How a node joins its cluster, and authenticates peers.
pub enum JoinMethod {
    /// The node joins without authentication: `--insecure-dev`.
    Insecure { keyring: Keyring },
    /// The node joins with a certificate. `own` is whether a CA of the cluster has signed it.
    Certificate {
        tls: TlsAuthenticator,
        credentials: Credentials,
        keyring: Keyring,
        own: bool,
    },
    /// The node has no certificate yet, and requests one with this join token.
    Token(JoinToken),
}

/// Why a node cannot join its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JoinMethodError {
    /// `--insecure-dev` with an address that other machines can reach.
    InsecureAddress {
        address: SocketAddr,
    },
    /// The node has neither a certificate nor a join token.
    NoCredentials,
    /// The stored certificate is for another node, and there is no join token with which to get a
    /// new one.
    OtherNode {
        certificate: Arc<str>,
        configured: Arc<str>,
    },
    Unreadable {
        file: PathBuf,
        why: Arc<str>,
    },
    Credentials(CredentialsError),
    /// The region's secret in `[cluster] authority` cannot be used.
    RegionSecret(RegionSecretError),
    /// The node could sign its own certificate, but the CA of its region is not valid.
    Authority(AuthorityError),
    Keyring(KeyringError),
    /// There is a certificate and no keyring.
    NoKeyring,
    Token(JoinTokenError),
    /// The node belongs to a cluster already, and the token is for another one.
    OtherCluster,
    /// The token is for another region than `[node] region`.
    OtherRegion {
        token: Arc<str>,
        configured: Arc<str>,
    },
}

impl JoinMethod {
    /// Decides how this node joins its cluster. `given` is the token of the command line, which
    /// takes precedence over the configuration.
    pub fn choose(
        cluster: &ClusterConfig,
        node: &config::NodeConfig,
        insecure_dev: bool,
        given: Option<&Secret>,
        store: &NodeStore,
        read: ReadFile<'_>,
        world: &Arc<dyn World>,
    ) -> Result<Self, JoinMethodError> {
        if insecure_dev {
            let exposed = [cluster.bind, cluster.advertise]
                .into_iter()
                .find(|address| !address.ip().is_loopback());
            return match exposed {
                Some(address) => Err(JoinMethodError::InsecureAddress { address }),
                None => Ok(Self::Insecure {
                    keyring: insecure_keyring(&cluster.name),
                }),
            };
        }

        if let Some(files) = &cluster.tls {
            let text = |file: &PathBuf| -> Result<String, JoinMethodError> {
                let unreadable = |why: String| JoinMethodError::Unreadable {
                    file: file.clone(),
                    why: why.into(),
                };
                let content = read(file).map_err(|error| unreadable(error.to_string()))?;
                String::from_utf8(content).map_err(|_| unreadable("not a PEM file".to_string()))
            };

            let credentials = Credentials {
                chain: text(&files.identity.cert)?.into(),
                key: Secret::new(text(&files.identity.key)?),
                roots: text(&files.ca)?.into(),
            };

            let mut keyring = cluster
                .secrets
                .as_ref()
                .ok_or(JoinMethodError::NoKeyring)?
                .reveal()
                .parse()
                .map_err(JoinMethodError::Keyring)?;

            if store.keyring().is_some_and(|stored| stored.has_history()) {
                keyring = store.keyring_at_start(&keyring);
                store.hold_keyring(&keyring);
            }

            return certified(
                CertificateNames::External,
                credentials,
                keyring,
                node,
                world,
            );
        }

        let names = CertificateNames::Cluster {
            cluster: cluster.name.clone(),
        };

        if let Some(secret) = &cluster.authority {
            let secret = RegionSecret::for_node(secret, &cluster.name, &node.region);
            return with_region_secret(
                secret.map_err(JoinMethodError::RegionSecret)?,
                &cluster.name,
                node,
                store,
                world,
            );
        }

        let token = given.or(cluster.token.as_ref());
        let stored = store.credentials().map(|credentials| {
            let keyring = store.keyring().ok_or(JoinMethodError::NoKeyring)?;
            let method = certified(names.clone(), credentials, keyring.clone(), node, world);
            let outdated = matches!(
                method,
                Err(JoinMethodError::Credentials(
                    CredentialsError::Expired | CredentialsError::NotYetValid
                ))
            );

            // A node that can sign for its region creates a new certificate itself, however long it
            // was off or however wrong its clock was.
            let Some(signer) =
                valid_authorities(store.region_authority(&node.region), keyring.lock_outs()).pop()
            else {
                return method;
            };

            if !outdated {
                return method;
            }

            let own = CertificateSigner::open(&cluster.name, &signer)
                .and_then(|authority| authority.issue_first(&node.name, world.wall_time()));
            let own = own.map_err(JoinMethodError::Authority)?;

            // If it cannot be stored, the next start creates another one.
            let _ = store.keep_credentials(&own);
            certified(names, own, keyring, node, world)
        });

        match (stored, token) {
            (Some(Ok(method)), Some(token)) if method.is_of_other_cluster_than(token) => {
                Err(JoinMethodError::OtherCluster)
            }
            (Some(Ok(method)), _) => Ok(method),
            (Some(Err(error)), None) => Err(error),
            (None, None) => Err(JoinMethodError::NoCredentials),
            // The stored certificate cannot be used, so the node joins with the token like a new
            // one.
            (Some(Err(_)) | None, Some(token)) => {
                let token: JoinToken = token.reveal().parse().map_err(JoinMethodError::Token)?;
                let region = &token.unverified_grant().region;
                if *region != node.region {
                    return Err(JoinMethodError::OtherRegion {
                        token: region.clone(),
                        configured: node.region.clone(),
                    });
                }

                Ok(Self::Token(token))
            }
        }
    }

    /// Whether the token is for a cluster with another root CA than this node's. A token that
    /// cannot be read is not, because the node does not need it.
    fn is_of_other_cluster_than(&self, token: &Secret) -> bool {
        let Self::Certificate { credentials, .. } = self else {
            return false;
        };
        let Ok(token) = token.reveal().parse::<JoinToken>() else {
            return false;
        };

        let wanted = token.unverified_grant().authority;
        let mut roots = CertificateDer::pem_slice_iter(credentials.roots.as_bytes()).flatten();
        !roots.any(|root| AuthorityHash::from_certificate(&root) == wanted)
    }
}

/// Starts from a region's secret. What the node has stored may be later, after a rotation or a
/// lock-out.
fn with_region_secret(
    secret: RegionSecret,
    cluster: &Arc<str>,
    node: &config::NodeConfig,
    store: &NodeStore,
    world: &Arc<dyn World>,
) -> Result<JoinMethod, JoinMethodError> {
    let names = CertificateNames::Cluster {
        cluster: cluster.clone(),
    };
    let stored = store
        .credentials()
        .filter(|stored| secret.authority.chain.ends_with(&*stored.roots));
    if stored.is_none() {
        // Any stored keyring is of another cluster.
        store.hold_keyring(&secret.keyring);
    }

    let keyring = store.keyring_at_start(&secret.keyring);
    store.hold_keyring(&keyring);
    let held = store
        .region_authority(&node.region)
        .into_iter()
        .chain([secret.authority.clone()]);
    let valid = valid_authorities(held, keyring.lock_outs()).pop();
    let can_sign = valid.is_some();
    let authority = valid.unwrap_or(secret.authority);

    // With it the node renews its certificate, and lets others join. A failed write is repeated
    // with the next one.
    let _ = store.save_region_authority(&authority);

    // A lock-out that this node has missed admits only the certificate that it had.
    let known = stored.filter(|stored| !can_sign || stored.chain.ends_with(&*authority.chain));
    if let Some(method) =
        known.and_then(|known| certified(names.clone(), known, keyring.clone(), node, world).ok())
    {
        return Ok(method);
    }

    let own = CertificateSigner::open(cluster, &authority)
        .and_then(|signer| signer.issue_first(&node.name, world.wall_time()));
    let own = own.map_err(JoinMethodError::Authority)?;
    let _ = store.keep_credentials(&own);

    certified(names, own, keyring, node, world)
}

fn certified(
    names: CertificateNames,
    credentials: Credentials,
    keyring: Keyring,
    node: &config::NodeConfig,
    world: &Arc<dyn World>,
) -> Result<JoinMethod, JoinMethodError> {
    let own = names != CertificateNames::External;
    let tls = TlsAuthenticator::new(world.clone(), names, &credentials)
        .map_err(JoinMethodError::Credentials)?;
    tls.set_lock_outs(keyring.lock_outs());

    let identity = tls.identity();
    let named = |node: &str, region: &Option<Arc<str>>| {
        region
            .as_ref()
            .map_or(node.to_string(), |region| format!("{node}` in `{region}"))
    };

    if identity.node != node.name
        || identity
            .region
            .as_ref()
            .is_some_and(|region| *region != node.region)
    {
        let configured = named(
            &node.name,
            &identity.region.as_ref().map(|_| node.region.clone()),
        );
        return Err(JoinMethodError::OtherNode {
            certificate: named(&identity.node, &identity.region).into(),
            configured: configured.into(),
        });
    }

    Ok(JoinMethod::Certificate {
        tls,
        credentials,
        keyring,
        own,
    })
}

/// Returns a keyring that only depends on the name of the cluster, because all nodes need the same
/// one. It protects nothing.
fn insecure_keyring(cluster: &str) -> Keyring {
    Keyring::new(["hash", "pepper", "token"].map(|purpose| {
        let bits = digest::digest(
            &digest::SHA256,
            format!("insecure-dev {cluster} {purpose}").as_bytes(),
        );
        SecretKey::new(bits.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }))
}

impl fmt::Display for JoinMethodError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InsecureAddress { address } => write!(
                f,
                "`--insecure-dev` requires a loopback address because it would trust any program \
                 that can reach {address}; bind to loopback, or create certificates with `shoal \
                 cluster init`"
            ),
            Self::NoCredentials => f.write_str(
                "this node has no cluster certificate; create a secret for `[cluster] authority` \
                 with `shoal cluster secrets`, create a new cluster with `shoal cluster init`, \
                 pass `--join-token` with a token from `shoal cluster token` on an existing \
                 member, or set `[cluster] tls` to externally issued certificate files; to try \
                 shoal on one machine, use `--insecure-dev`",
            ),
            Self::OtherNode {
                certificate,
                configured,
            } => write!(
                f,
                "the certificate was issued for node `{certificate}`, but this node is configured \
                 as `{configured}`; revert the change to [node], or rejoin with a join token"
            ),
            Self::Unreadable { file, why } => write!(f, "cannot read {}: {why}", file.display()),
            Self::Credentials(error) => write!(f, "{error}"),
            Self::RegionSecret(error) => write!(f, "[cluster] authority: {error}"),
            Self::Authority(error) => write!(
                f,
                "this node's certificate is not currently valid and cannot be renewed: {error}"
            ),
            Self::Keyring(error) => write!(f, "[cluster] secrets: {error}"),
            Self::NoKeyring => f.write_str(
                "this node has a certificate but no keyring; rejoin the cluster with a join token",
            ),
            Self::Token(error) => write!(f, "{error}"),
            Self::OtherCluster => f.write_str(
                "the join token does not match the cluster stored in this node's `state_dir`; to \
                 join the token's cluster, move `state_dir` aside and restart without running \
                 `shoal cluster init`; to stay in the current cluster, start without the token",
            ),
            Self::OtherRegion { token, configured } => {
                write!(
                    f,
                    "the join token is for region `{token}`, but `[node] region` is `{configured}`"
                )
            }
        }
    }
}

impl std::error::Error for JoinMethodError {}

#[cfg(test)]
mod tests;
