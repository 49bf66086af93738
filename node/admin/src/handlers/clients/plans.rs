//! Compares the plans that operators give to keys and clients with the plans that limits are for. A
//! plan that no limit names counts as the provider's default plan.

use crate::exchange::request::AdminRequest;
use std::{collections::BTreeSet, sync::Arc};

/// The plans that this node has limits for.
pub(super) struct LimitedPlans(BTreeSet<Arc<str>>);

impl LimitedPlans {
    /// Gives a plan the letter case that the limits use, unless that is ambiguous.
    pub(super) fn respell(&self, plan: &mut String) {
        let mut alike = self
            .0
            .iter()
            .filter(|known| known.eq_ignore_ascii_case(plan));
        if let (Some(known), None) = (alike.next(), alike.next()) {
            *plan = known.to_string();
        }
    }

    pub(super) fn warning(&self, plan: &str) -> Option<String> {
        (!self.0.contains(plan)).then(|| {
            format!(
                "no limit on this node applies to plan `{plan}`, so limits use the provider's \
                 `plan` instead"
            )
        })
    }
}

impl AdminRequest<'_> {
    pub(super) fn limited_plans(&self) -> LimitedPlans {
        let snapshot = self.node.snapshot.load();
        let plans = snapshot.limits().filter_map(|live| live.limit.plan.clone());
        LimitedPlans(plans.collect())
    }

    pub(super) fn respell_plan(&self, plan: Option<&mut String>) {
        if let Some(plan) = plan {
            self.limited_plans().respell(plan);
        }
    }
}
