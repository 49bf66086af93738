//! The settings with which a node fetches secrets from Azure Key Vault.

use super::serialize_duration;
use crate::{
    AZURE_METADATA_SERVICE, ManagedIdentity, UpstreamCredentials, VaultSecret, WorkloadIdentity,
    vault_secret::{DOMAINS, domain},
};
use serde::Serialize;
use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

/// How a node reaches Azure Key Vault, from `[key_vault]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct KeyVaultConfig {
    pub identity: VaultIdentity,
    /// PEM file with the CAs of the vaults. `None` means the system's.
    pub ca: Option<PathBuf>,
    #[serde(serialize_with = "serialize_duration")]
    pub refresh: Duration,
}

/// The identity that a node uses for a vault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum VaultIdentity {
    /// The Azure identity that is configured in `credentials`. That setting also names the resource
    /// that its access tokens are for.
    Written(UpstreamCredentials),
    /// The identity that Azure's environment variables name. The resource for which access tokens
    /// are requested is derived from each vault's address.
    Found(UpstreamCredentials),
}

impl VaultIdentity {
    /// The identity of a virtual machine.
    pub fn for_machine(client_id: Option<Arc<str>>) -> ManagedIdentity {
        ManagedIdentity {
            resource: "".into(),
            client_id,
            endpoint: AZURE_METADATA_SERVICE.into(),
            identity_header: None,
        }
    }

    pub fn credentials_for(&self, secret: &VaultSecret) -> UpstreamCredentials {
        let resource = format!("https://{}", domain(secret.vault()).unwrap_or(DOMAINS[0]));
        match self.clone() {
            Self::Found(UpstreamCredentials::AzureManagedIdentity(identity)) => {
                UpstreamCredentials::AzureManagedIdentity(ManagedIdentity {
                    resource: resource.into(),
                    ..identity
                })
            }
            Self::Found(UpstreamCredentials::AzureWorkloadIdentity(identity)) => {
                UpstreamCredentials::AzureWorkloadIdentity(WorkloadIdentity {
                    scopes: vec![format!("{resource}/.default").into()],
                    ..identity
                })
            }
            Self::Found(credentials) | Self::Written(credentials) => credentials,
        }
    }
}

/// The settings that a node needs to fetch secrets from Azure Key Vault. They are read before the
/// rest of the node's file, which may refer to those secrets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyVaultAccess {
    pub config: KeyVaultConfig,
    pub state_dir: Option<PathBuf>,
    pub dns: Vec<SocketAddr>,
}
