//! The visibility matrix of a region: which member sees which. Each member publishes its own row.

pub use crate::member::{ROW_MAX, Visibility, VisibilityRow};

use crate::member::{ClusterView, MemberLiveness};
use std::{collections::BTreeMap, sync::Arc};

/// Which member of a region sees which other, built from the report that each member publishes by
/// gossip.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VisibilityMatrix {
    /// The names of the region's members, sorted. They are the columns of the matrix of which
    /// member sees which.
    pub names: Vec<Arc<str>>,
    /// How each cluster member sees the members in `names`; `None` if it has not published that by
    /// gossip.
    pub rows: BTreeMap<Arc<str>, Option<Vec<Visibility>>>,
}

impl VisibilityMatrix {
    /// Builds the matrix of which member sees which in this node's own region, without members that
    /// have left.
    pub fn from_view(view: &ClusterView) -> Self {
        let members = || {
            view.for_region(&view.region)
                .filter(|member| member.liveness != MemberLiveness::Left)
        };

        let names: Vec<Arc<str>> = members().map(|member| Arc::clone(&member.name)).collect();
        let published = |name: &Arc<str>| view.rows.get(name).map(|row| row.cells(name, &names));
        let rows = members()
            .map(|member| (Arc::clone(&member.name), published(&member.name)))
            .collect();
        Self { names, rows }
    }

    /// Whether all cluster members that have published which members they see agree on which are
    /// alive.
    pub fn agrees(&self) -> bool {
        let seen =
            |cell: &Visibility| matches!(cell, Visibility::Linked | Visibility::AliveWithoutLink);
        let mut rows = self
            .rows
            .values()
            .flatten()
            .map(|cells| cells.iter().map(seen).collect::<Vec<bool>>());
        let Some(first) = rows.next() else {
            return true;
        };

        rows.all(|row| row == first)
    }
}

#[cfg(test)]
mod tests;
