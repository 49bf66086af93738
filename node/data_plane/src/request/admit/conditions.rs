//! Evaluates a route's CEL expressions after authentication: its `require` conditions, the `when`
//! conditions of its limits, and computed values.
//!
//! An evaluation error never benefits the caller: `require` refuses the request, the limit applies,
//! and the computed header is removed. Nor does an ambiguous path: `require` has to hold for every
//! interpretation, and a limit applies if its condition holds for any. `values/as_served.rs` lists
//! the interpretations.
//!
//! Expressions that read lookups are evaluated once those have returned.

use super::identify::Identification;
use crate::request::{
    features::conditions::{ConditionHooks, ExpressionUse, Request},
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest,
        head::{CheckedRequest, Evaluated},
    },
};
use config::{Expression, LimitName};
use http::request::Parts;
use live::snapshot::LiveRoute;
use std::sync::Arc;

/// Evaluates the CEL expressions of a route. A caller that fails a `require` condition is treated
/// like one that lacks a scope: its request is still charged to the limits that do not count by
/// client, and to no others.
#[inline(always)]
pub(crate) fn evaluate(
    live: &LiveRoute,
    checked: &mut CheckedRequest<'_>,
    caller: &mut Identification,
    parts: &Parts,
    hooks: &mut impl ConditionHooks,
) {
    if live.has_expressions {
        checked.evaluated = evaluate_all(live, checked, caller, parts, hooks);
    }
}

#[inline(never)]
fn evaluate_all(
    live: &LiveRoute,
    checked: &CheckedRequest<'_>,
    caller: &mut Identification,
    parts: &Parts,
    hooks: &mut impl ConditionHooks,
) -> Option<Box<Evaluated>> {
    let request = Request {
        live,
        checked,
        parts,
        identity: caller.identity(),
    };
    if !caller.is_refused() && unmet_condition(&request, Moment::Admission, hooks).is_some() {
        *caller = Identification::Decided(Err(Rejection::Condition));
    }

    // A caller that has just been refused has no identity any more.
    let request = Request {
        live,
        checked,
        parts,
        identity: caller.identity(),
    };
    let exempt = exempt_limits(&request, caller.is_refused(), hooks);
    let values = if caller.is_refused() {
        Vec::new()
    } else {
        computed_values(&request, Moment::Admission, hooks)
    };

    if exempt.is_empty() && values.is_empty() {
        return None;
    }
    Some(Box::new(Evaluated {
        exempt,
        values,
        lookups: None,
    }))
}

/// Evaluates the conditions and values that read the route's lookups.
pub(crate) fn evaluate_after_lookups(
    admitted: &mut AdmittedRequest<'_>,
    parts: &Parts,
    hooks: &mut impl ConditionHooks,
) -> Result<(), Rejection> {
    let request = Request {
        live: admitted.live_route,
        checked: &admitted.checked,
        parts,
        identity: admitted.identity.as_deref(),
    };

    if let Some((condition, holds)) = unmet_condition(&request, Moment::AfterLookups, hooks) {
        // A condition that cannot do without a failed lookup says nothing about the caller.
        let results = request.checked.lookups();
        let is_missing = |name: &Arc<str>| results.and_then(|all| all.whole(name)).is_none();
        return Err(if holds.is_none() && condition.lookups().any(is_missing) {
            Rejection::LookupFailed
        } else {
            Rejection::Condition
        });
    }

    let values = computed_values(&request, Moment::AfterLookups, hooks);
    let evaluated = admitted.checked.evaluated.get_or_insert_default();
    evaluated.values.extend(values);
    Ok(())
}

/// When an expression is evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    Admission,
    AfterLookups,
}

impl Moment {
    fn new(expression: &Expression, live: &LiveRoute) -> Self {
        if live.has_lookups && expression.reads_lookups() {
            Self::AfterLookups
        } else {
            Self::Admission
        }
    }
}

/// Returns the first condition that does not hold, with `None` if its evaluation has failed.
fn unmet_condition<'r>(
    request: &Request<'r>,
    moment: Moment,
    hooks: &mut impl ConditionHooks,
) -> Option<(&'r Expression, Option<bool>)> {
    let conditions = request.live.route.conditions().iter();
    conditions
        .filter(|condition| Moment::new(condition, request.live) == moment)
        .map(|it| (&**it, request.holds(it, ExpressionUse::Require, hooks)))
        .find(|(_, holds)| *holds != Some(true))
}

/// Returns the limits that do not count the request, because their `when` is false or a limit whose
/// `when` is true replaces them.
fn exempt_limits(
    request: &Request<'_>,
    is_refused: bool,
    hooks: &mut impl ConditionHooks,
) -> Vec<LimitName> {
    let limits = &request.live.route.limits;
    let mut exempt = Vec::new();

    for limit in limits.iter() {
        let Some(when) = &limit.when else {
            continue;
        };

        // `holds` reports its result, and `judge` does not. A refused caller has no claims, so an
        // expression that fails for it is no error worth reporting.
        let purpose = ExpressionUse::When(&limit.name);
        let holds = if is_refused {
            request.judge(when, purpose, hooks).ok()
        } else {
            request.holds(when, purpose, hooks)
        };

        match holds {
            Some(false) => exempt.push(limit.name.clone()),
            Some(true) => {
                let replaced = limits.iter().filter(|other| other.is_replaced_by(limit));
                exempt.extend(replaced.map(|other| other.name.clone()));
            }
            // The evaluation has failed, so the limit applies, and replaces no other.
            None => {}
        }
    }

    exempt
}

/// Returns the route's computed values, without those that fail or have no result.
fn computed_values(
    request: &Request<'_>,
    moment: Moment,
    hooks: &mut impl ConditionHooks,
) -> Vec<(Arc<Expression>, String)> {
    let mut values = Vec::new();
    for (key, expression) in request.live.route.computed_values() {
        if Moment::new(expression, request.live) != moment {
            continue;
        }

        let result = request.run(expression, hooks, Expression::text);
        let has_value = result.as_ref().map(Option::is_some).map_err(String::as_str);
        hooks.expression_evaluated(expression, ExpressionUse::Value(key), has_value);

        if let Ok(Some(value)) = result {
            values.push((expression.clone(), value));
        }
    }

    values
}
