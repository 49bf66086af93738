//! The runtime state of an external processor, which inspects requests and may refuse or change
//! them: its service and its counters.

use super::{LiveDestination, LiveRoute, RouteSetup};
use config::{ProcessorConfig, ProcessorWithRoute};
use std::sync::Arc;
use strum::{EnumCount, VariantArray};
use telemetry::{
    metrics::{Counter, PROCESSOR_RESULTS},
    rule_notes::ProcessorResult,
};

pub struct LiveProcessor {
    pub config: Arc<ProcessorConfig>,
    pub route: LiveRoute,
    results: [Counter; ProcessorResult::COUNT],
}

impl LiveProcessor {
    pub(super) fn prepare(
        ProcessorWithRoute { config, route }: &ProcessorWithRoute,
        setup: &RouteSetup<'_>,
    ) -> Self {
        let results = std::array::from_fn(|at| {
            let result = ProcessorResult::VARIANTS[at];
            setup
                .shared
                .metrics
                .counter(&PROCESSOR_RESULTS, &[&config.name, result.as_str()])
        });

        Self {
            config: config.clone(),
            route: LiveRoute::prepare(route, setup),
            results,
        }
    }

    pub fn service(&self) -> &LiveDestination {
        &self.route.sides()[0]
    }

    pub fn count(&self, result: ProcessorResult) {
        self.results[result as usize].add(1);
    }
}
