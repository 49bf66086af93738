//! The runtime state of a lookup: the route to its service, with its cache, and its counters.

use super::{LiveDestination, LiveRoute, RouteSetup};
use config::{LookupConfig, LookupWithRoute};
use std::{collections::BTreeMap, sync::Arc};
use strum::{EnumCount, VariantArray};
use telemetry::{
    metrics::{Counter, LOOKUP_RESULTS},
    rule_notes::LookupResult,
};

pub(super) type LiveLookups = BTreeMap<Arc<str>, Arc<LiveLookup>>;

pub struct LiveLookup {
    pub config: Arc<LookupConfig>,
    pub route: Arc<LiveRoute>,
    results: [Counter; LookupResult::COUNT],
}

impl LiveLookup {
    pub(super) fn prepare_all(all: &[LookupWithRoute], setup: &RouteSetup<'_>) -> LiveLookups {
        all.iter()
            .map(|it| (it.config.name.clone(), Arc::new(Self::prepare(it, setup))))
            .collect()
    }

    fn prepare(
        LookupWithRoute { config, route }: &LookupWithRoute,
        setup: &RouteSetup<'_>,
    ) -> Self {
        let results = std::array::from_fn(|at| {
            let labels = [&config.name, LookupResult::VARIANTS[at].as_str()];
            setup.shared.metrics.counter(&LOOKUP_RESULTS, &labels)
        });

        let before = setup.shared.previous.and_then(|it| it.lookup(&config.name));
        let before = before.map(|live| &*live.route);
        Self {
            config: config.clone(),
            route: Arc::new(LiveRoute::for_lookup(route, before, setup)),
            results,
        }
    }

    pub fn destination(&self) -> &LiveDestination {
        &self.route.sides()[0]
    }

    pub fn count(&self, result: LookupResult) {
        self.results[result as usize].add(1);
    }
}
