//! What the secrets of a cluster's regions are made from.

use super::random_key;
use crate::cli::CliError;
use cluster::keyring::Keyring;
use membership::{authority::RootAuthority, region_secret::RegionSecret};
use std::time::{Duration, SystemTime};

/// The root CA, and the secrets that all nodes share.
pub(crate) struct ClusterRoot {
    pub(crate) authority: RootAuthority,
    pub(crate) keyring: Keyring,
}

impl ClusterRoot {
    pub(crate) fn create(cluster: &str, wall: SystemTime) -> Result<Self, CliError> {
        Ok(Self {
            authority: RootAuthority::create(cluster, wall)?,
            keyring: Keyring::new([random_key()?, random_key()?, random_key()?]),
        })
    }

    /// Creates a region's secret with a new CA, whose certificates are valid for `life`.
    pub(crate) fn region_secret(
        &self,
        cluster: &str,
        region: &str,
        life: Duration,
        wall: SystemTime,
    ) -> Result<RegionSecret, CliError> {
        let root = &self.authority;
        Ok(RegionSecret {
            authority: root.create_region_authority(cluster, region, life, wall)?,
            keyring: self.keyring.clone(),
        })
    }
}
