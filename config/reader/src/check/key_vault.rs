//! Checks `[key_vault]`. If the table configures no Azure identity, the node's identity is detected
//! from its environment.

use super::{credentials, node, single, take_sections};
use crate::{
    file::{ConfigReader, key_vault::KeyVaultTable},
    loader::FileLoader,
    sections::FileRole,
};
use config::{
    ConfigSource, KeyVaultAccess, KeyVaultConfig, Secret, UpstreamCredentials, VaultIdentity,
    problem::codes, source_text::Spanned,
};
use std::{path::Path, sync::Arc, time::Duration};

const REFRESH_MIN: Duration = Duration::from_secs(1);

/// Reads `[key_vault]` and `[node]` of the node's own file, and nothing else of it. `None` if
/// `[key_vault]` cannot be read; loading the whole file says why.
pub fn key_vault_access(path: &Path, source: &dyn ConfigSource) -> Option<KeyVaultAccess> {
    let r = &mut ConfigReader::new(source);
    let mut roots = FileLoader::new(r, FileRole::KeyVaultAccess)
        .load(path, source.read(path))
        .roots;

    // In a file that is empty or has an unreadable table header, `[key_vault]` may only seem to be
    // absent. The node would then use the identity of its environment, not the configured one.
    let at = roots.first()?.meta.at;
    if r.lost_header || r.texts.is_blank(at.file) {
        return None;
    }

    let tables = take_sections(&mut roots, |root| root.key_vault.take());
    let table = single(tables, "[key_vault]", at, r);
    let node_tables = take_sections(&mut roots, |root| root.node.take());
    let node = node::node(single(node_tables, "[node]", at, r), r);

    let errors = r.problems.errors();
    let config = key_vault(&table, r)?;
    if !table.meta.is_valid() || r.texts.is_damaged(table.at) || r.problems.errors() != errors {
        return None;
    }

    Some(KeyVaultAccess {
        config,
        state_dir: node.state_dir,
        dns: node.dns,
    })
}

pub(super) fn key_vault(
    table: &Spanned<KeyVaultTable>,
    r: &mut ConfigReader<'_>,
) -> Option<KeyVaultConfig> {
    if table.refresh.value < REFRESH_MIN {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.refresh.at,
            "`refresh` must be at least 1s",
        );
        problem.help(
            "use \"1s\" or longer; Key Vault throttles all of a vault's callers if it is polled \
             too often",
        );
    }

    let identity = match &table.credentials {
        None => VaultIdentity::Found(identity_of_environment(r)),
        Some(written) => match credentials::credentials(written, r)? {
            UpstreamCredentials::Basic { .. } | UpstreamCredentials::Header { .. } => {
                let problem = r.problems.error(
                    codes::EXCLUSIVE_KEYS,
                    written.at,
                    "Key Vault accepts only Microsoft Entra ID tokens",
                );
                problem.help(
                    "set `type` to \"azure_managed_identity\", \"azure_workload_identity\" or \
                     \"oauth2\"",
                );
                return None;
            }
            credentials => VaultIdentity::Written(credentials),
        },
    };

    Some(KeyVaultConfig {
        identity,
        ca: table.ca.as_ref().map(|file| file.value.0.clone()),
        refresh: table.refresh.value,
    })
}

/// Finds the node's Azure identity from its environment, in the order of Microsoft's libraries: the
/// workload identity of a pod, the identity of an app, that of the machine.
fn identity_of_environment(r: &ConfigReader<'_>) -> UpstreamCredentials {
    let client_id = variable("AZURE_CLIENT_ID", r);
    let tenant = variable("AZURE_TENANT_ID", r);
    let token_file = variable("AZURE_FEDERATED_TOKEN_FILE", r);
    if let (Some(tenant), Some(client_id), Some(token_file)) = (tenant, &client_id, token_file) {
        let host = variable("AZURE_AUTHORITY_HOST", r);
        let identity =
            credentials::workload_identity_of(tenant, Arc::clone(client_id), &token_file, host);
        return UpstreamCredentials::AzureWorkloadIdentity(identity);
    }

    let mut identity = VaultIdentity::for_machine(client_id);
    let header = variable("IDENTITY_HEADER", r);
    let endpoint = variable("IDENTITY_ENDPOINT", r);
    if let (Some(endpoint), Some(header)) = (endpoint, header)
        && config::header_text(&header).is_ok()
    {
        identity.endpoint = endpoint;
        identity.identity_header = Some(Secret::new(header));
    }

    UpstreamCredentials::AzureManagedIdentity(identity)
}

/// Returns an environment variable, unless it is empty.
fn variable(name: &str, r: &ConfigReader<'_>) -> Option<Arc<str>> {
    r.implied_variable(name)
        .filter(|value| !value.is_empty())
        .map(Arc::from)
}
