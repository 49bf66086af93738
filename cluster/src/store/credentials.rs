//! The stored form of certificates and keys.

use config::Secret;
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// The certificates with which a node authenticates itself and its peers, in PEM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Credentials {
    /// The node's own certificate and its chain, including the root.
    pub chain: Arc<str>,
    pub key: Secret,
    /// The root certificates against which other nodes' certificates are verified.
    pub roots: Arc<str>,
}

/// The CA of a region, which issues certificates for its nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionAuthority {
    pub region: Arc<str>,
    /// The certificates of the region's CA and of the root CA, in PEM.
    pub chain: Arc<str>,
    pub key: Secret,
    /// The lifetime of the certificates that this CA signs.
    pub life: Duration,
}

#[derive(Serialize, Deserialize)]
struct CredentialsJson {
    chain: Arc<str>,
    key: Arc<str>,
    roots: Arc<str>,
}

#[derive(Serialize, Deserialize)]
struct RegionAuthorityJson {
    chain: Arc<str>,
    key: Arc<str>,
    life_seconds: u64,
}

impl Credentials {
    pub(super) fn written(&self) -> Vec<u8> {
        let written = CredentialsJson {
            chain: self.chain.clone(),
            key: self.key.reveal().into(),
            roots: self.roots.clone(),
        };
        serde_json::to_vec(&written).expect("text is JSON")
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let written: CredentialsJson = serde_json::from_slice(bytes).ok()?;
        Some(Self {
            chain: written.chain,
            key: Secret::new(written.key),
            roots: written.roots,
        })
    }
}

impl RegionAuthority {
    pub(super) fn written(&self) -> Vec<u8> {
        let written = RegionAuthorityJson {
            chain: self.chain.clone(),
            key: self.key.reveal().into(),
            life_seconds: self.life.as_secs(),
        };
        serde_json::to_vec(&written).expect("text and numbers are JSON")
    }

    pub(super) fn read(region: &str, bytes: &[u8]) -> Option<Self> {
        let written: RegionAuthorityJson = serde_json::from_slice(bytes).ok()?;
        let life = Duration::from_secs(written.life_seconds);
        Some(Self {
            region: region.into(),
            chain: written.chain,
            key: Secret::new(written.key),
            life,
        })
    }
}
