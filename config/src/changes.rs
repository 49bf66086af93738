//! What differs between two configurations. The reader's `diff` finds it.

mod affected_routes;

use crate::QueueConfig;
use serde::Serialize;
use std::{fmt, sync::Arc};

/// The difference between two configurations.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct ConfigDiff {
    pub listeners: ResourceChanges,
    pub services: ResourceChanges,
    pub routes: ResourceChanges,
    /// The changes to the limits defined in `[limit.NAME]`. A limit that is written inline counts
    /// as part of its route.
    pub limits: ResourceChanges,
    /// Authentication providers.
    pub auth: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub queues: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub processors: ResourceChanges,
    #[serde(skip_serializing_if = "ResourceChanges::is_empty")]
    pub bans: ResourceChanges,
    /// Whether `[node]` has changed. Each flag below says the same of the section of its name.
    pub node: bool,
    pub cluster: bool,
    /// Whether `[config]` has changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub config: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub acme: bool,
    pub admin: bool,
    pub telemetry: bool,
    pub drills: bool,
    pub redis: bool,
    pub kubernetes: bool,
    /// Whether the settings of the cluster's own tokens have changed.
    pub tokens: bool,
    /// The routes that required credentials, allowed only some networks or had conditions before
    /// the change, and now admit every caller.
    pub opened: Vec<Arc<str>>,
    /// The routes whose access checks become weaker without admitting every caller, each with the
    /// keys of those checks. Set only for a proposed configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weakened: Vec<Arc<str>>,
    /// The sections, such as `[listen.main]`, that still ask for client certificates but no longer
    /// have revocation lists.
    #[serde(skip)]
    pub without_revocations: Vec<String>,
    /// The changed settings that take effect only when the node restarts, by their names in the
    /// configuration file.
    pub later: Vec<&'static str>,
    /// If some changed settings could not be applied and keep their old value, the message that
    /// says why.
    pub kept: Option<String>,
    /// The old settings of the queues that the change removes or gives another type.
    #[serde(skip)]
    pub abandoned_queues: Vec<Arc<QueueConfig>>,
    /// Messages for the operator about what is still stored, on the node that applied the change,
    /// in the queues that the change removes or gives another type.
    #[serde(skip)]
    pub left_behind: Vec<String>,
}

/// The names of the resources of one kind, such as services, that a configuration change adds,
/// removes or changes, in the order of the files.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ResourceChanges {
    pub added: Vec<Arc<str>>,
    pub removed: Vec<Arc<str>>,
    pub changed: Vec<Arc<str>>,
}

impl ConfigDiff {
    /// Returns whether the two compared configurations are equal. `kept`, which reports settings
    /// that could not be applied, is ignored.
    pub fn is_empty(&self) -> bool {
        let no_changes = Self {
            kept: self.kept.clone(),
            ..Self::default()
        };
        *self == no_changes
    }

    /// Returns a warning about routes that the change opens to every caller, and about messages
    /// left in queues that it removes or gives another type. `None` if there are neither.
    pub fn warning(&self) -> Option<String> {
        let removed_lists = self.without_revocations.iter().map(|section| {
            format!(
                "`client_crl` was removed from {section}, so revoked certificates are accepted \
                 again"
            )
        });

        self.opened_text()
            .into_iter()
            .chain(removed_lists)
            .chain(self.left_behind.iter().cloned())
            .reduce(|all, next| format!("{all}; {next}"))
    }

    /// Returns a sentence that names the routes that were protected before the change and now admit
    /// every caller, or `None` if there are none.
    pub fn opened_text(&self) -> Option<String> {
        const NAMED_MAX: usize = 5;

        let mut routes = self.opened[..self.opened.len().min(NAMED_MAX)].join(", ");
        if routes.is_empty() {
            return None;
        }
        if self.opened.len() > NAMED_MAX {
            routes += &format!(" and {} more", self.opened.len() - NAMED_MAX);
        }

        Some(format!(
            "previously protected routes are now open to all callers: {routes}"
        ))
    }
}

impl ResourceChanges {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.changed.is_empty()
    }
}

/// Formats the configuration changes as one log line, with the numbers of added, removed and
/// changed items: `routes +1 -2 ~3, services ~1, admin`.
impl fmt::Display for ConfigDiff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            ("listeners", &self.listeners),
            ("services", &self.services),
            ("routes", &self.routes),
            ("limits", &self.limits),
            ("auth", &self.auth),
            ("queues", &self.queues),
            ("processors", &self.processors),
            ("bans", &self.bans),
        ];
        let mut parts: Vec<String> = kinds
            .iter()
            .filter(|(_, changes)| !changes.is_empty())
            .map(|(kind, changes)| format!("{kind}{changes}"))
            .collect();

        let sections = [
            ("node", self.node),
            ("cluster", self.cluster),
            ("config", self.config),
            ("cache", self.cache),
            ("acme", self.acme),
            ("admin", self.admin),
            ("telemetry", self.telemetry),
            ("drills", self.drills),
            ("redis", self.redis),
            ("kubernetes", self.kubernetes),
            ("tokens", self.tokens),
        ];

        for (name, has_changed) in sections {
            if has_changed {
                parts.push(name.to_string());
            }
        }

        if parts.is_empty() {
            f.write_str("nothing")
        } else {
            f.write_str(&parts.join(", "))
        }
    }
}

impl fmt::Display for ResourceChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ('+', self.added.len()),
            ('-', self.removed.len()),
            ('~', self.changed.len()),
        ];
        for (sign, count) in counts {
            if count > 0 {
                write!(f, " {sign}{count}")?;
            }
        }

        Ok(())
    }
}

/// A list from the old configuration, and the same list from the new one.
pub type OldAndNew<'a, T> = (&'a [Arc<T>], &'a [Arc<T>]);

/// Strips the common prefix and suffix of two lists. After a change of one document, only that
/// document's parts remain.
pub fn without_common_ends<T>(
    (old, new): OldAndNew<'_, T>,
    is_common: fn(&Arc<T>, &Arc<T>) -> bool,
) -> OldAndNew<'_, T> {
    let start = old
        .iter()
        .zip(new)
        .take_while(|(a, b)| is_common(a, b))
        .count();
    let old = &old[start..];
    let new = &new[start..];

    let end = old
        .iter()
        .rev()
        .zip(new.iter().rev())
        .take_while(|(a, b)| is_common(a, b))
        .count();

    (&old[..old.len() - end], &new[..new.len() - end])
}
