//! Decides which sections a configuration file may have. Per-node sections are in the node's local
//! file; those that all nodes share may be in configuration documents stored in the cluster.

use crate::file::{ClusterTable, ConfigReader, ConfigValue, NodeTable, Root};
use config::{MAIN_DOCUMENT, problem::codes, source_text::Span};
use toml::de::{DeTable, DeValue};

/// The top-level configuration sections that differ between nodes.
pub(crate) const NODE_SECTIONS: [&str; 11] = [
    "node",
    "cluster",
    "config",
    "listen",
    "acme",
    "cache",
    "kubernetes",
    "key_vault",
    "admin",
    "telemetry",
    "drills",
];
/// The configuration sections that apply to the routes of all documents (the configuration files
/// stored in the cluster).
const MAIN_SECTIONS: [&str; 5] = ["defaults", "auth", "ban", "tokens", "redis"];
/// The cluster-wide sections that any configuration document may have, and not only the one named
/// `main`.
const DOCUMENT_SECTIONS: [&str; 8] = [
    "service",
    "api",
    "queue",
    "processor",
    "lookup",
    "route",
    "tunnel",
    "limit",
];

/// The role in which a configuration file and its includes are read. It decides which sections are
/// allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileRole<'d> {
    /// The node's local configuration file, when it may have every section.
    Own,
    /// The node's own file, when routes and the other shared sections come from documents stored in
    /// the cluster.
    OwnBesideDocuments,
    /// The node's local configuration file, read only for its `[key_vault]` and `[node]` sections.
    KeyVaultAccess,
    /// The node's local configuration file, read only for the keys that say which node it is and
    /// where its state is.
    Identity {
        with_authority: bool,
    },
    Document(&'d str),
    /// A file that is being packed to be stored in the cluster as a document, whose name is not
    /// known yet.
    Draft,
    /// Any file, read only for its `[[test]]`. No other role reads those, so a mistake in a test
    /// stops neither a node nor a rollback.
    Tests,
}

/// A cluster-wide configuration section, such as `[service]`, found in the node's local file.
pub(crate) struct SharedSection {
    pub(crate) name: &'static str,
    pub(crate) at: Span,
}

impl FileRole<'_> {
    /// Removes the sections that a configuration file in this role does not use, so that their
    /// files and variables are never read. Returns the cluster-wide sections of the node's own file
    /// except `[auth]`, which may be there to authenticate operators.
    pub(crate) fn select_sections(
        self,
        file: u32,
        table: &mut DeTable<'_>,
        r: &mut ConfigReader<'_>,
    ) -> Vec<SharedSection> {
        if self != Self::Tests {
            table.remove("test");
        }

        match self {
            Self::Tests => keep_only::<Root>(table, &["include", "test"]),
            Self::Own => return shared_sections(file, table),
            Self::OwnBesideDocuments => {
                let shared = shared_sections(file, table);
                for section in &shared {
                    table.remove(section.name);
                }
                return shared;
            }
            Self::KeyVaultAccess => {
                keep_only::<Root>(table, &["version", "include", "key_vault", "node"])
            }
            Self::Identity { with_authority } => keep_identity(table, with_authority),
            Self::Draft | Self::Document(MAIN_DOCUMENT) => remove_node_sections(file, table, r),
            Self::Document(_) => {
                remove_node_sections(file, table, r);
                remove_main_sections(file, table, r);
            }
        }

        Vec::new()
    }
}

fn shared_sections(file: u32, table: &DeTable<'_>) -> Vec<SharedSection> {
    let mut found = Vec::new();
    for name in DOCUMENT_SECTIONS.into_iter().chain(MAIN_SECTIONS) {
        if name != "auth"
            && let Some((key, _)) = table.get_key_value(name)
        {
            found.push(SharedSection {
                name,
                at: Span::new(file, key.span()),
            });
        }
    }

    found
}

fn keep_identity(table: &mut DeTable<'_>, with_authority: bool) {
    keep_only::<Root>(table, &["version", "include", "node", "cluster"]);
    if let Some(DeValue::Table(node)) = table.get_mut("node").map(toml::Spanned::get_mut) {
        keep_only::<NodeTable>(node, &["name", "region", "state_dir"]);
    }

    if let Some(DeValue::Table(cluster)) = table.get_mut("cluster").map(toml::Spanned::get_mut) {
        let wanted: &[&str] = if with_authority {
            &["name", "bind", "authority"]
        } else {
            &["name", "bind"]
        };
        keep_only::<ClusterTable>(cluster, wanted);
    }
}

/// Removes a section, and returns where it was.
fn remove_section(name: &str, file: u32, table: &mut DeTable<'_>) -> Option<Span> {
    let at = Span::new(file, table.get_key_value(name)?.0.span());
    table.remove(name);
    Some(at)
}

fn remove_node_sections(file: u32, table: &mut DeTable<'_>, r: &mut ConfigReader<'_>) {
    for name in NODE_SECTIONS {
        if let Some(at) = remove_section(name, file, table) {
            let message =
                format!("[{name}] has no effect in a file that is uploaded with `shoal apply`");
            r.problems
                .warning(codes::NODE_SECTION, at, message)
                .help("move this section to each node's configuration file");
        }
    }
}

fn remove_main_sections(file: u32, table: &mut DeTable<'_>, r: &mut ConfigReader<'_>) {
    for name in MAIN_SECTIONS {
        if let Some(at) = remove_section(name, file, table) {
            let message = format!("[{name}] is only allowed in the `{MAIN_DOCUMENT}` document");
            let help = format!(
                "move the section to that document, or apply this file with `--name {MAIN_DOCUMENT}`"
            );
            r.problems
                .error(codes::MAIN_SECTION, at, message)
                .help(help);
        }
    }
}

/// Removes the keys of `T` that are not `wanted`. Unknown keys stay, so that a misspelt one is
/// reported.
fn keep_only<T: ConfigValue>(table: &mut DeTable<'_>, wanted: &[&str]) {
    let schema = T::schema();
    let keys = (schema.table().expect("a section is a table").keys)();
    for key in keys.iter().filter(|key| !wanted.contains(&key.name)) {
        table.remove(key.name);
    }
}

impl SharedSection {
    /// Reports that this section may not be in the local configuration file, because the node gets
    /// it from the cluster.
    pub(crate) fn report(&self, r: &mut ConfigReader<'_>) {
        let header = if matches!(self.name, "route" | "tunnel") {
            format!("[[{}]]", self.name)
        } else {
            format!("[{}]", self.name)
        };

        let message = format!(
            "{header} is not allowed in the node's configuration file when source = \"cluster\""
        );
        let help = match self.name {
            "auth" => {
                "move the provider to the file that you upload with `shoal apply FILE --name \
                 main`; only providers used by [[admin.operators]] stay in this file"
            }
            _ => "move this section to a separate file and upload it with `shoal apply FILE`",
        };

        r.problems
            .error(codes::SHARED_SECTION, self.at, message)
            .help(help);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_section_is_either_of_a_node_or_shared() {
        let schema = Root::schema();
        let mut keys: Vec<&str> = (schema.table().expect("a table").keys)()
            .iter()
            .map(|key| key.name)
            .collect();

        let mut known = [
            &NODE_SECTIONS[..],
            &MAIN_SECTIONS,
            &DOCUMENT_SECTIONS,
            &["version", "include", "test"],
        ]
        .concat();
        keys.sort_unstable();
        known.sort_unstable();
        assert_eq!(keys, known);
    }
}
