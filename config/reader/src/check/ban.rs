//! Checks `[ban.NAME]`.

use super::{Definitions, place};
use crate::file::{ConfigReader, ban::BanTable};
use config::{
    BAN_DURATION_MAX, BanRoute, BanRule, OPERATOR_BAN, Route, problem::codes, source_text::Spanned,
};
use std::{sync::Arc, time::Duration};

const RULES_MAX: usize = 16;
const SECOND: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(86_400);

pub(super) fn rule(
    name: &Arc<str>,
    table: Spanned<BanTable>,
    r: &mut ConfigReader<'_>,
) -> Option<BanRule> {
    let errors = r.problems.errors();
    if !table.meta.is_valid() {
        return None;
    }

    let count = table.count.as_ref()?;
    let after = table.after.as_ref()?;

    if **name == *OPERATOR_BAN {
        let problem = r.problems.error(
            codes::DUPLICATE_NAME,
            table.at,
            format!("the name `{name}` is reserved for bans added by operators"),
        );
        problem.help("rename the ban rule");
    }

    if count.0.is_empty() {
        r.problems
            .error(
                codes::CONTRADICTION,
                count.at,
                "`count` is empty, so this ban rule never triggers",
            )
            .help("set `count = [401]`, for example, or remove the rule");
    }

    if !(SECOND..=PERIOD_MAX).contains(&after.per) {
        r.problems
            .error(
                codes::OUT_OF_RANGE,
                after.at,
                "the time window in `after` must be between 1 second and 1 day",
            )
            .help("use a value such as \"20/min\"");
    }

    if !(SECOND..=BAN_DURATION_MAX).contains(&table.r#for.value) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            table.r#for.at,
            "ban duration (`for`) must be between 1 second and 30 days",
        );
        problem.help("to block a network permanently, use `deny` in [defaults]");
    }

    if let Some(routes) = &table.routes
        && routes.0.is_empty()
    {
        let problem = r.problems.error(
            codes::EMPTY,
            routes.at,
            "`routes` is empty, so this ban rule never triggers",
        );
        problem.help("list route IDs, or remove `routes` to count all requests");
    }

    (r.problems.errors() == errors).then(|| BanRule {
        name: Arc::clone(name),
        count: count.0.iter().map(|cause| cause.value).collect(),
        after: after.value,
        duration: table.r#for.value,
        key: table.key.value,
        except: table.except.iter().map(|network| network.value).collect(),
        routes: table
            .routes
            .iter()
            .flat_map(|routes| &routes.0)
            .map(|id| BanRoute(id.value.clone()))
            .collect(),
        mode: table.mode.value,
        place: place(table.at, r),
    })
}

/// Returns the ban rules. Reports too many rules, and route ids that do not exist. `routes` is
/// `None` if not all routes are known.
pub(super) fn rules(
    defined: Definitions<BanRule>,
    routes: Option<&[Arc<Route>]>,
    r: &mut ConfigReader<'_>,
) -> Vec<Arc<BanRule>> {
    if let Some(routes) = routes {
        report_unknown_routes(&defined, routes, r);
    }

    if let Some(excess) = defined.all.get(RULES_MAX) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            excess.at,
            format!("too many ban rules (maximum {RULES_MAX})"),
        );
        problem.help("merge some rules; one rule can count several statuses and error codes");
    }

    defined.into_values()
}

fn report_unknown_routes(
    defined: &Definitions<BanRule>,
    routes: &[Arc<Route>],
    r: &mut ConfigReader<'_>,
) {
    for (at, rule) in defined.valid() {
        for id in rule.routes.iter().filter(|id| !names_a_route(id, routes)) {
            let message = format!("unknown route ID `{}`", id.0);
            // The route may come and go with another document.
            let is_mistake = !r.is_in_document(at);
            r.problems
                .ineffective(is_mistake, codes::UNKNOWN_NAME, at, message)
                .help("set `id` on the route; run `shoal routes` to list route IDs");
        }
    }
}

fn names_a_route(id: &BanRoute, routes: &[Arc<Route>]) -> bool {
    routes
        .iter()
        .flat_map(|route| std::iter::once(route).chain(route.inner_routes()))
        .any(|route| id.covers(route.id.as_str()))
}
