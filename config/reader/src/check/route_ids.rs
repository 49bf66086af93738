//! Gives each route its id: as written, or derived from its match and numbered if needed.

use crate::file::{ConfigReader, RouteTable};
use config::{
    RouteId,
    names::route_id_from_match,
    problem::codes,
    routing_table::SegmentHashBuilder,
    source_text::{Span, Spanned},
};
use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

/// The preferred id of a route, written in the configuration or derived. The route gets it unless
/// another route has it.
pub(super) enum WantedId {
    Written(Spanned<Arc<str>>),
    Derived(Arc<str>),
}

impl WantedId {
    pub(super) fn from_table(table: &RouteTable) -> Self {
        match (&table.id, &table.r#match) {
            (Some(id), _) => Self::Written(Spanned {
                value: Arc::clone(&id.value.0),
                at: id.at,
            }),
            (None, Some(written)) => Self::Derived(route_id_from_match(&written.text).into()),
            (None, None) => Self::Derived("route".into()),
        }
    }
}

/// Returns the ids of all routes, in their order.
pub(super) fn ids(wanted: &[&WantedId], r: &mut ConfigReader<'_>) -> Vec<RouteId> {
    let mut taken = written_ids(wanted, r);

    // The ids that have been given a number, and the last number that was tried for each base.
    let mut numbered: HashSet<Arc<str>> = HashSet::new();
    let mut last_numbers: HashMap<&str, u32> = HashMap::new();

    let mut ids = Vec::with_capacity(wanted.len());
    for wanted in wanted {
        let id = match wanted {
            WantedId::Written(id) => Arc::clone(id),
            WantedId::Derived(base) if !taken.contains_key(&**base) && !numbered.contains(base) => {
                taken.insert(base, None);
                Arc::clone(base)
            }
            // The first free one of `base-2`, `base-3` and so on.
            WantedId::Derived(base) => loop {
                let number = last_numbers.entry(base).or_insert(1);
                *number += 1;
                let id: Arc<str> = format!("{base}-{number}").into();
                if !taken.contains_key(&*id) && numbered.insert(Arc::clone(&id)) {
                    break id;
                }
            },
        };
        ids.push(RouteId::new(id));
    }

    ids
}

/// The ids that routes have, with the location of each that is written in the configuration.
type TakenIds<'a> = HashMap<&'a str, Option<Span>, SegmentHashBuilder>;

/// Collects the written ids, which take precedence over derived ones, and reports duplicates.
fn written_ids<'a>(wanted: &[&'a WantedId], r: &mut ConfigReader<'_>) -> TakenIds<'a> {
    let mut taken = TakenIds::with_capacity_and_hasher(wanted.len(), Default::default());
    for wanted in wanted {
        let WantedId::Written(id) = wanted else {
            continue;
        };

        let first = *taken.entry(id).or_insert(Some(id.at));
        if let Some(first) = first
            && first != id.at
        {
            let message = format!("duplicate route ID `{}`", id.value);
            r.problems
                .error(codes::DUPLICATE_NAME, id.at, message)
                .help("rename one of the routes")
                .also(first);
        }
    }

    taken
}
