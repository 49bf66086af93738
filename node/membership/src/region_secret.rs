//! The secret of a region: the region's CA, and the keyring that all nodes of the cluster share.
//!
//! A node that has it in its configuration signs its own certificate. Containers without a disk
//! need that, because after an outage of the whole region there would be no member left that could
//! let them join.

use crate::{
    authority::{AuthorityError, CertificateSigner},
    tls::valid_authorities,
};
use ::cluster::{
    join_token::{JoinGrant, JoinRole, JoinToken},
    keyring::{Keyring, KeyringError},
    store::RegionAuthority,
};
use config::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{
    fmt,
    str::FromStr,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The limit on the length of a region's secret, in bytes. A usual one has about 2,500.
const LENGTH_MAX: usize = 256 * 1024;

#[derive(Clone, Debug)]
pub struct RegionSecret {
    pub authority: RegionAuthority,
    pub keyring: Keyring,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegionSecretError {
    /// The text does not have the form of a region's secret.
    Malformed(&'static str),
    Keyring(KeyringError),
    Authority(AuthorityError),
    OtherRegion {
        secret: Arc<str>,
        configured: Arc<str>,
    },
    OtherCluster {
        secret: Arc<str>,
        configured: Arc<str>,
    },
}

#[derive(Serialize, Deserialize)]
struct RegionSecretJson {
    version: u32,
    region: Arc<str>,
    chain: Arc<str>,
    key: String,
    life_seconds: u64,
    keyring: Map<String, Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keyring_history: Option<String>,
}

impl RegionSecret {
    /// Reads the text of `[cluster] authority` for a node of this cluster and region.
    pub fn for_node(
        text: &Secret,
        cluster: &str,
        region: &Arc<str>,
    ) -> Result<Self, RegionSecretError> {
        text.reveal().parse::<Self>()?.for_region(cluster, region)
    }

    /// Returns the secret with the last of these CAs that no lock-out has replaced, if there is one.
    pub fn current(
        authorities: impl IntoIterator<Item = RegionAuthority>,
        keyring: Keyring,
    ) -> Option<Self> {
        let authority = valid_authorities(authorities, keyring.lock_outs()).pop()?;
        Some(Self { authority, keyring })
    }

    /// Issues a token with which nodes without a secret join `region`.
    pub fn join_token(
        &self,
        cluster: &str,
        region: &str,
        role: JoinRole,
        expires: SystemTime,
        number: u64,
    ) -> Result<JoinToken, AuthorityError> {
        let grant = JoinGrant {
            number,
            authority: CertificateSigner::open(cluster, &self.authority)?.hash(),
            region: region.into(),
            role,
            expires,
        };
        Ok(JoinToken::issue(grant, &self.keyring))
    }

    /// Returns this region secret (the region's CA and the cluster's keyring) if a node of this
    /// cluster and region can use it.
    pub fn for_region(self, cluster: &str, region: &Arc<str>) -> Result<Self, RegionSecretError> {
        if self.authority.region != *region {
            return Err(RegionSecretError::OtherRegion {
                secret: self.authority.region,
                configured: region.clone(),
            });
        }

        self.for_cluster(cluster)
    }

    /// Returns this secret if it can sign for a cluster of this name.
    pub fn for_cluster(self, cluster: &str) -> Result<Self, RegionSecretError> {
        let signer = CertificateSigner::open(cluster, &self.authority)
            .map_err(RegionSecretError::Authority)?;
        match signer.names_cluster() {
            Some(other) if other != cluster => Err(RegionSecretError::OtherCluster {
                secret: other.into(),
                configured: cluster.into(),
            }),
            _ => Ok(self),
        }
    }

    /// Whether both secrets are for the same region, and have the same root CA.
    pub fn is_for_same_nodes_as(&self, other: &Self) -> bool {
        let root_of = |secret: &Self| {
            let signer = CertificateSigner::open("", &secret.authority);
            signer.ok().map(|signer| signer.hash())
        };
        self.authority.region == other.authority.region && root_of(self) == root_of(other)
    }

    /// Returns the whole region secret as JSON, including the private key of the region's CA and
    /// the cluster's keyring.
    pub fn reveal(&self) -> Secret {
        let mut keyring: Map<String, Value> = serde_json::from_str(self.keyring.reveal().reveal())
            .expect("a keyring is written as JSON");
        let written = RegionSecretJson {
            version: 1,
            region: self.authority.region.clone(),
            chain: self.authority.chain.clone(),
            key: self.authority.key.reveal().to_string(),
            life_seconds: self.authority.life.as_secs(),
            keyring_history: keyring.remove("history").map(|it| it.to_string()),
            keyring,
        };
        Secret::new(serde_json::to_string(&written).expect("text and numbers are JSON"))
    }
}

impl FromStr for RegionSecret {
    type Err = RegionSecretError;

    fn from_str(text: &str) -> Result<Self, RegionSecretError> {
        if text.len() > LENGTH_MAX {
            return Err(RegionSecretError::Malformed("value is too long"));
        }

        // The error of serde is not passed on, because it may quote the text.
        let read: RegionSecretJson = serde_json::from_str(text.trim())
            .map_err(|_| RegionSecretError::Malformed("not in the expected JSON format"))?;
        if read.version != 1 {
            return Err(RegionSecretError::Malformed("unsupported version"));
        }

        let mut keyring = read.keyring;
        if let Some(history) = read.keyring_history {
            keyring.insert(
                "history".into(),
                serde_json::from_str(&history).unwrap_or_default(),
            );
        }

        Ok(Self {
            authority: RegionAuthority {
                region: read.region,
                chain: read.chain,
                key: Secret::new(read.key),
                life: Duration::from_secs(read.life_seconds),
            },
            keyring: Value::from(keyring)
                .to_string()
                .parse()
                .map_err(RegionSecretError::Keyring)?,
        })
    }
}

impl fmt::Display for RegionSecretError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(why) => write!(
                f,
                "invalid region secret: {why}; use the entire contents of a file from `shoal \
                 cluster secrets` or `shoal cluster export-secret`"
            ),
            Self::Keyring(error) => write!(f, "invalid keyring in the region secret: {error}"),
            Self::Authority(error) => write!(
                f,
                "cannot sign certificates with the region secret: {error}"
            ),
            Self::OtherCluster { secret, configured } => {
                write!(
                    f,
                    "the secret is for cluster `{secret}`, but `[cluster] name` is `{configured}`"
                )
            }
            Self::OtherRegion { secret, configured } => {
                write!(
                    f,
                    "the secret is for region `{secret}`, but `[node] region` is `{configured}`"
                )
            }
        }
    }
}

impl std::error::Error for RegionSecretError {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, TestWorld, keyring};

    #[test]
    fn a_secret_is_read_as_it_was_written() {
        let shop = TestCluster::new(&TestWorld::new());
        let authority = shop
            .store("west")
            .region_authority("west")
            .expect("its own authority");

        let written = RegionSecret {
            authority,
            keyring: keyring(1),
        }
        .reveal();
        let read: RegionSecret = format!("{}\n", written.reveal())
            .parse()
            .expect("what was written");
        assert_eq!(read.reveal().reveal(), written.reveal());
        assert!(read.clone().for_region("shop", &"west".into()).is_ok());

        let foreign = read
            .clone()
            .for_region("mall", &"west".into())
            .expect_err("another cluster");
        assert_eq!(
            foreign.to_string(),
            "the secret is for cluster `shop`, but `[cluster] name` is `mall`"
        );

        let other = read
            .for_region("shop", &"east".into())
            .expect_err("another region");
        assert_eq!(
            other.to_string(),
            "the secret is for region `west`, but `[node] region` is `east`"
        );
    }

    #[test]
    fn anything_else_is_refused_without_being_quoted() {
        for (text, expected) in [
            ("", "not in the expected JSON format"),
            (
                "-----BEGIN CERTIFICATE-----",
                "not in the expected JSON format",
            ),
            (
                r#"{"version":2,"region":"a","chain":"","key":"","life_seconds":1,"keyring":{}}"#,
                "unsupported version",
            ),
            (
                r#"{"version":1,"region":"a","chain":"","key":"","life_seconds":1,"keyring":{}}"#,
                "invalid keyring in the region secret",
            ),
        ] {
            let error = text
                .parse::<RegionSecret>()
                .expect_err("not a secret")
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
