//! Checks `[key_vault]`. If the table configures no Azure identity, the node's identity is detected
//! from its environment.

use super::{credentials, node, single};
use crate::{
    ConfigSource, KeyVaultAccess, KeyVaultConfig, ManagedIdentity, Secret, UpstreamCredentials,
    VaultIdentity,
    file::{ConfigReader, key_vault::KeyVaultTable},
    loader::FileLoader,
    problem::codes,
    sections::FileRole,
    source_text::Spanned,
};
use http::HeaderValue;
use std::{path::Path, sync::Arc, time::Duration};

const REFRESH_MIN: Duration = Duration::from_secs(1);

/// Reads `[key_vault]` and `[node]` of the node's own file, and nothing else of it. `None` if
/// `[key_vault]` cannot be read; loading the whole file says why.
pub fn key_vault_access(path: &Path, source: &dyn ConfigSource) -> Option<KeyVaultAccess> {
    let r = &mut ConfigReader::new(source);
    let mut roots = FileLoader::new(r, FileRole::KeyVaultAccess)
        .load(path, source.read(path))
        .roots;

    // A table that is lost in a damaged file would be taken for absent, and another identity for
    // the node's.
    let at = roots
        .first()
        .filter(|root| !r.lost_header && !r.texts.is_blank(root.meta.at.file))?
        .meta
        .at;
    let table = single(
        roots
            .iter_mut()
            .filter_map(|root| root.key_vault.take())
            .collect(),
        "[key_vault]",
        at,
        r,
    );

    let node = node::node(
        single(
            roots
                .iter_mut()
                .filter_map(|root| root.node.take())
                .collect(),
            "[node]",
            at,
            r,
        ),
        r,
    );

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
            "`refresh` is less than a second",
        );
        problem.help(
            "write \"1s\" or more; a vault refuses all its callers when it is asked too often",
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
                    "write type = \"azure_managed_identity\", \"azure_workload_identity\" or \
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
    let variable = |name: &str| {
        r.implied_variable(name)
            .filter(|value| !value.is_empty())
            .map(Arc::<str>::from)
    };

    let client_id = variable("AZURE_CLIENT_ID");
    if let (Some(tenant), Some(client_id), Some(file)) = (
        variable("AZURE_TENANT_ID"),
        &client_id,
        variable("AZURE_FEDERATED_TOKEN_FILE"),
    ) {
        let identity = credentials::workload_identity_of(
            tenant,
            Arc::clone(client_id),
            &file,
            variable("AZURE_AUTHORITY_HOST"),
        );
        return UpstreamCredentials::AzureWorkloadIdentity(identity);
    }

    let machine = VaultIdentity::of_machine(client_id);
    let header = variable("IDENTITY_HEADER").filter(|header| HeaderValue::from_str(header).is_ok());
    UpstreamCredentials::AzureManagedIdentity(match variable("IDENTITY_ENDPOINT").zip(header) {
        Some((endpoint, header)) => ManagedIdentity {
            endpoint,
            identity_header: Some(Secret::new(header)),
            ..machine
        },
        None => machine,
    })
}
