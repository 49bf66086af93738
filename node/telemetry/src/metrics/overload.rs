//! The metrics of a service that has overload protection (`overload`).

use super::{Counter, Gauge, Metrics, OVERLOAD_LIMIT, OVERLOAD_REFUSALS};
use config::{Importance, LimitMode};
use strum::{EnumCount, VariantArray};

#[derive(Debug)]
pub struct OverloadMetrics {
    pub limit: Gauge,
    refusals: [Counter; Importance::COUNT],
}

impl OverloadMetrics {
    pub fn new(metrics: &Metrics, service: &str, mode: LimitMode) -> Self {
        let mode = if mode == LimitMode::Enforce {
            "enforce"
        } else {
            "shadow"
        };

        Self {
            limit: metrics.gauge(&OVERLOAD_LIMIT, &[service]),
            refusals: std::array::from_fn(|at| {
                let importance = Importance::VARIANTS[at];
                metrics.counter(&OVERLOAD_REFUSALS, &[service, importance.as_str(), mode])
            }),
        }
    }

    pub fn count_refusal(&self, importance: Importance) {
        self.refusals[importance as usize].add(1);
    }
}
