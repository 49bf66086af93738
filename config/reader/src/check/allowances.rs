//! Checks `[[config.allow]]`, and collects the node's private resources, which no entry can grant
//! to a configuration document.

use super::{NodeSections, values_of};
use crate::{
    file::{ConfigReader, allowance::AllowTable, permission::OwnResource},
    sections::NODE_SECTIONS,
};
use config::{
    Allowances, ConfigOrigin, TOKEN_DIRECTORIES,
    allowances::{Allowance, NodeResource},
    check_document_pattern,
    gateway::OPERATORS_PREFIX,
    problem::codes,
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The keys of `[admin]` and `[cluster]` whose files and environment variables are not secret.
/// Those of all other keys count as secret.
const PUBLIC_KEYS: [&str; 4] = ["cert", "ca", "client_ca", "advertise"];

pub(super) fn allowance(table: &AllowTable, r: &mut ConfigReader<'_>) -> Allowance {
    for pattern in table.documents.iter().flat_map(|patterns| &patterns.0) {
        if let Err(why) = check_document_pattern(pattern) {
            r.problems.error(codes::BAD_NAME, pattern.at, why);
        }
    }

    let files = table.files.0.iter().map(|path| path.value.0.clone());
    let secrets = table
        .key_vault
        .0
        .iter()
        .map(|pattern| Arc::clone(&pattern.value.0));
    let hosts = table
        .hosts
        .0
        .iter()
        .map(|name| name.to_ascii_lowercase().into());

    Allowance {
        documents: table
            .documents
            .as_ref()
            .map(|patterns| values_of(&patterns.0)),
        files: files.collect(),
        env: values_of(&table.env.0),
        key_vault: secrets.collect(),
        identities: values_of(&table.identities.0),
        addresses: values_of(&table.addresses.0),
        providers: values_of(&table.providers.0),
        limits: values_of(&table.limits.0),
        hosts: hosts.collect(),
    }
}

impl NodeSections {
    pub(crate) fn is_served_from_file(&self) -> bool {
        self.config.source == ConfigOrigin::File
    }

    /// Decides which of the node's resources, such as files and environment variables,
    /// configuration documents may name. Must be called after the node's own files have been read,
    /// and before any document.
    ///
    /// `served` lists the resources that the node's own files name. Those that a section such as a
    /// route or a service names there are allowed without an entry in `[[config.allow]]`.
    pub(crate) fn set_allowances(&mut self, served: Vec<OwnResource>, r: &mut ConfigReader<'_>) {
        self.config.allowances = Arc::new(self.allowances(served, r));
        r.permissions.allowances = Arc::clone(&self.config.allowances);
    }

    pub(super) fn allowances(&self, served: Vec<OwnResource>, r: &ConfigReader<'_>) -> Allowances {
        let mut already_served = Allowance::default();
        for own in served.into_iter().filter(is_named_by_shared_section) {
            already_served.add(own.resource);
        }

        let own_files = r.texts.sources().into_iter().map(|(path, _)| path);
        let mut allowances = Allowances {
            granted: self
                .allowed
                .iter()
                .cloned()
                .chain([already_served])
                .collect(),
            private_paths: own_files
                .chain(token_directories(r))
                .chain(self.node.state_dir.clone())
                .collect(),
            private_variables: Vec::new(),
            private_secrets: Vec::new(),
            admin: self.admin.as_ref().and_then(|admin| admin.bind),
            cluster: self
                .cluster
                .iter()
                .flatten()
                .flat_map(|cluster| [cluster.bind, cluster.advertise])
                .collect(),
            own_file: r.texts.path(self.at.file).to_path_buf(),
        };

        let own_resources = r.permissions.own.iter();
        for secret in own_resources.filter(|own| self.is_secret(&own.keys)) {
            match &secret.resource {
                NodeResource::Path(path) => allowances.private_paths.push(path.clone()),
                NodeResource::Variable(name) => allowances.private_variables.push(Arc::clone(name)),
                NodeResource::Secret(secret) => allowances.private_secrets.push(secret.clone()),
                NodeResource::Identity(_) | NodeResource::Address(..) => {}
            }
        }

        allowances
    }

    /// Whether the setting at this path of keys is a secret that lets its holder act as an operator
    /// or as a node.
    fn is_secret(&self, keys: &[String]) -> bool {
        match keys {
            // `KEY = { key_vault = "…" }` is as secret as `KEY` itself.
            [outer @ .., key] if key == "key_vault" && !outer.is_empty() => self.is_secret(outer),
            [section, .., key] if section == "admin" || section == "cluster" => {
                !PUBLIC_KEYS.contains(&&**key)
            }
            [section, .., key] if section == "key_vault" => key == "client_secret",
            [section, provider, key] if section == "auth" && key == "secret" => {
                self.is_provider_of_operators(provider)
            }
            _ => false,
        }
    }

    /// Whether operators sign in to the admin API by the auth provider of this name.
    fn is_provider_of_operators(&self, provider: &str) -> bool {
        self.admin
            .iter()
            .flat_map(|admin| &admin.operators)
            .any(|rule| rule.auth.as_str().strip_prefix(OPERATORS_PREFIX) == Some(provider))
    }
}

/// Whether the section that names this resource could also stand in a document, as a route can and
/// `[admin]` cannot.
fn is_named_by_shared_section(own: &OwnResource) -> bool {
    own.keys
        .first()
        .is_none_or(|section| !NODE_SECTIONS.contains(&section.as_str()))
}

/// Returns the directories in which a node may keep the admin token that it has generated.
fn token_directories(r: &ConfigReader<'_>) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    for (variable, directory) in TOKEN_DIRECTORIES {
        if let Some(base) = r.implied_variable(variable)
            && !base.is_empty()
        {
            directories.push(Path::new(&base).join(directory));
        }
    }

    directories
}
