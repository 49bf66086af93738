//! The table `[key_vault]`, and the addresses of secrets.

use super::{
    credentials::CredentialsTable,
    reader::{ConfigReader, ConfigValue, TomlNode},
    reference::InputFile,
    section::section,
    value_schema::ValueSchema,
};
use config::{VaultSecret, problem::codes};
use std::{sync::Arc, time::Duration};

section! {
    /// How this node accesses Azure Key Vault.
    KeyVaultTable {
        /// Identity with which the node gets tokens for `https://vault.azure.net`. Default: the
        /// workload identity or app identity named by Azure's environment variables, or else the
        /// machine's managed identity.
        credentials: CredentialsTable,
        /// PEM file with the CA certificates used to verify Key Vault. Default: the system's CA
        /// certificates.
        ca: InputFile,
        /// How often each secret is fetched again from Key Vault, at least `"1s"`.
        refresh: Duration = "1m",
    }
}

const EXAMPLE: &str = "https://shop.vault.azure.net/secrets/db";

impl ConfigValue for VaultSecret {
    fn schema() -> ValueSchema {
        ValueSchema::text("a secret URL", EXAMPLE)
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        if r.current_keys().len() > 1 && r.current_keys()[0] == "key_vault" {
            let problem = r.problems.error(
                codes::EXCLUSIVE_KEYS,
                node.at,
                "[key_vault] settings cannot themselves be read from Key Vault",
            );
            problem.help("use { env = \"NAME\" } or { file = \"/path\" }");
            return None;
        }

        let secret = Self::parse(text).map_err(|why| {
            r.problems
                .error(
                    codes::BAD_TEXT,
                    node.at,
                    format!("invalid Key Vault secret URL `{text}`: {why}"),
                )
                .help(format!("use a URL like {EXAMPLE}"));
        });
        let secret = secret.ok()?;
        r.permit_secret(&secret, node.at).map(|()| secret)
    }
}

/// Secrets of one vault that documents may name: an address in lower case, in whose name `*` stands
/// for any characters.
#[derive(Clone, Debug)]
pub(crate) struct VaultPattern(pub(crate) Arc<str>);

impl ConfigValue for VaultPattern {
    fn schema() -> ValueSchema {
        ValueSchema::text(
            "a secret URL pattern",
            "https://shop.vault.azure.net/secrets/orders-*",
        )
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let pattern = text
            .trim_end_matches('/')
            .rsplit_once('/')
            .and_then(|(directory, name)| {
                let plain =
                    VaultSecret::parse(&format!("{directory}/{}", name.replace('*', "a"))).ok()?;
                if plain.without_version() != plain.as_str() {
                    return None;
                }

                let (directory, _) = plain.as_str().rsplit_once('/')?;
                Some(Self(
                    format!("{directory}/{}", name.to_ascii_lowercase()).into(),
                ))
            });

        if pattern.is_none() {
            let problem = r.problems.error(
                codes::BAD_TEXT,
                node.at,
                format!("invalid Key Vault secret pattern `{text}`"),
            );
            problem.help(
                "use a URL like https://shop.vault.azure.net/secrets/orders-*, with `*` only in \
                 the secret name and no version",
            );
        }

        pattern
    }
}
