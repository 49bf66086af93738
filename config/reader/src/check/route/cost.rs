//! Checks `cost` against the limits and the action of its route.
//!
//! A cost is how much one request counts against limits. It is a fixed number, or it is reported by
//! the endpoint's response, as the number of tokens that a language model has used is.

use crate::{
    check::limit::check_cost,
    file::{
        ConfigReader, RouteTable,
        bodies::{CostChoice, CostTable},
        value::OneOrMany,
    },
};
use config::{
    COST_PATH_NAME_MAX, COST_PATHS_MAX, CostFields, CostSource, JsonPath, JsonStep, Limit,
    ReportedCost,
    pattern::is_inline_limit,
    problem::codes,
    source_text::{Span, Spanned},
    spelling::closest_match,
};
use http::HeaderName;
use std::sync::Arc;

/// The fixed cost that a route's requests count against its limits, and the settings for a cost
/// that the response reports, if any. With those, the fixed cost is 1.
type CheckedCost = (u64, Option<Arc<ReportedCost>>);

/// A limit, and one text by which `cost.limit` can name it.
pub(crate) struct WrittenLimit {
    text: Arc<str>,
    limit: Arc<Limit>,
}

impl WrittenLimit {
    fn new(text: Arc<str>, limit: &Arc<Limit>) -> Self {
        Self {
            text,
            limit: Arc::clone(limit),
        }
    }
}

/// Pairs the `limits` that were resolved from `entries` with their texts: an inline limit with its
/// entry, and any other with its name and with each `PREFIX*` that matches it. The two lists differ
/// in length if an entry is such a pattern.
pub(crate) fn written_limits(
    entries: &[Spanned<Arc<str>>],
    limits: &[Arc<Limit>],
) -> Vec<WrittenLimit> {
    let mut inline_entries = entries.iter().filter(|entry| is_inline_limit(entry));
    let mut written = Vec::new();
    for limit in limits {
        let name = limit.name.as_str();

        // Only the generated names of inline limits contain `#`.
        if name.contains('#')
            && let Some(entry) = inline_entries.next()
        {
            written.push(WrittenLimit::new(entry.value.clone(), limit));
            continue;
        }

        written.push(WrittenLimit::new(limit.name.clone().into(), limit));
        for entry in entries {
            if entry
                .strip_suffix('*')
                .is_some_and(|prefix| name.starts_with(prefix))
            {
                written.push(WrittenLimit::new(entry.value.clone(), limit));
            }
        }
    }

    written
}

/// Checks `cost` of a route, and returns its fixed and its reported cost. `limits` is `None` if the
/// route's limits have errors.
pub(super) fn for_route(
    table: &RouteTable,
    limits: Option<&[Arc<Limit>]>,
    r: &mut ConfigReader<'_>,
) -> CheckedCost {
    let all = limits.unwrap_or_default();
    let cost = match &table.cost.value {
        CostChoice::Fixed(cost) => {
            check_cost(*cost, table.cost.at, all, r);
            return (*cost, None);
        }
        CostChoice::Reported(cost) => cost,
    };

    if table.service.is_none() && table.split.is_none() && table.api.is_none() {
        let message = "`cost` is read from upstream responses, but this route has no service";
        r.problems
            .error(codes::NO_EFFECT, table.cost.at, message)
            .help("use a fixed number, or remove `cost`");
    }

    if table.meta.is_written("websocket") && table.websocket.value {
        r.problems
            .warning(
                codes::INACTIVE_SETTING,
                table.websocket.at,
                "`cost` cannot be measured from WebSocket messages",
            )
            .help(
                "serve WebSockets from a separate route without this `cost`, and limit them with \
                 `concurrent`",
            );
    }

    let written = written_limits(&table.limit.0, all);

    // A `cost` from `[defaults]` also applies to routes that have turned their limits off. It is no
    // error that such a route lacks the limits which `cost.limit` names.
    let checks_names = limits.is_some() && (table.meta.is_written("cost") || !all.is_empty());
    (1, reported(cost, table.cost.at, &written, checks_names, r))
}

/// Checks `cost` of an operation, which defaults to that of its route. `limits` and `written` have
/// the limits of both the route and the operation.
pub(crate) fn for_operation(
    own: Option<&Spanned<CostChoice>>,
    table: &RouteTable,
    limits: &[Arc<Limit>],
    written: &[WrittenLimit],
    r: &mut ConfigReader<'_>,
) -> CheckedCost {
    let choice = own.unwrap_or(&table.cost);
    match &choice.value {
        CostChoice::Fixed(cost) => {
            check_cost(*cost, choice.at, limits, r);
            (*cost, None)
        }
        CostChoice::Reported(cost) => {
            // The names in the route's `cost` have been checked with the route.
            let checks_names = own.is_some();
            (1, reported(cost, choice.at, written, checks_names, r))
        }
    }
}

/// Checks a cost that responses report. With `checks_names`, each name in `cost.limit` has to be
/// one of `written`.
fn reported(
    table: &CostTable,
    at: Span,
    written: &[WrittenLimit],
    checks_names: bool,
    r: &mut ConfigReader<'_>,
) -> Option<Arc<ReportedCost>> {
    check_bounds(table, r);
    if checks_names && let Some(names) = &table.limit {
        for name in &names.0 {
            check_name(name, written, r);
        }
    }

    let counting = counting_limits(table, written);
    check_cost(table.min.get(), table.min.at, &counting, r);

    Some(Arc::new(ReportedCost {
        source: source(table, at, r)?,
        limits: counting.iter().map(|limit| limit.name.clone()).collect(),
        min: table.min.get(),
        max: table.max.get(),
        missing: table.missing.map(|missing| missing.get()),
    }))
}

/// Checks that `min`, `missing` and `max` are in this order.
fn check_bounds(table: &CostTable, r: &mut ConfigReader<'_>) {
    let min: u64 = table.min.get();
    let max: u64 = table.max.get();
    if min > max {
        r.problems
            .error(
                codes::CONTRADICTION,
                table.max.at,
                format!("`max` must not be less than `min` ({min})"),
            )
            .help("increase `max`, or reduce `min`");
    } else if let Some(missing) = table.missing
        && !(min..=max).contains(&missing.get())
    {
        let message = format!("`missing` must be between `min` ({min}) and `max` ({max})");
        r.problems
            .error(codes::CONTRADICTION, missing.at, message)
            .help("use a value in that range");
    }
}

/// Returns the limits that the cost counts against, each once: those in `cost.limit`, or else all.
/// Limits on requests in flight count no cost.
fn counting_limits(table: &CostTable, written: &[WrittenLimit]) -> Vec<Arc<Limit>> {
    let mut counting: Vec<Arc<Limit>> = Vec::new();
    for WrittenLimit { text, limit } in written {
        let is_selected = match &table.limit {
            Some(names) => names.0.iter().any(|name| name.value == *text),
            None => true,
        };
        let is_new = counting.iter().all(|earlier| earlier.name != limit.name);
        if limit.concurrent.is_none() && is_selected && is_new {
            counting.push(limit.clone());
        }
    }

    counting
}

/// Checks a name in `cost.limit`. A pattern such as `llm-*` is valid if any of its limits can count
/// a cost.
fn check_name(name: &Spanned<Arc<str>>, written: &[WrittenLimit], r: &mut ConfigReader<'_>) {
    let named: Vec<&Arc<Limit>> = written
        .iter()
        .filter(|written| written.text == name.value)
        .map(|written| &written.limit)
        .collect();
    let Some(first) = named.first() else {
        return report_unknown_name(name, written, r);
    };

    if named.iter().all(|limit| limit.concurrent.is_some()) {
        let message = format!(
            "`cost` does not apply to limit `{}`, which counts concurrent requests",
            first.name
        );
        r.problems
            .error(codes::CONTRADICTION, name.at, message)
            .help("use a limit with a `rate` or a `quota`");
    }
}

fn report_unknown_name(
    name: &Spanned<Arc<str>>,
    written: &[WrittenLimit],
    r: &mut ConfigReader<'_>,
) {
    let near = closest_match(name, written.iter().map(|written| &*written.text));
    let suggestion = near
        .map(|near| format!("; did you mean `{near}`?"))
        .unwrap_or_default();

    let message = format!(
        "limit `{}` is not used by this route{suggestion}",
        name.value
    );
    r.problems
        .error(codes::UNKNOWN_LIMIT, name.at, message)
        .help("use one of the named limits in the route's `limit`");
}

/// Returns where responses report the cost, which exactly one of four keys has to say.
fn source(table: &CostTable, at: Span, r: &mut ConfigReader<'_>) -> Option<CostSource> {
    const HELP: &str = "set exactly one source, for example `tokens = \"openai\"`, `json = \
                        \"usage.units\"`, `header = \"x-cost\"` or `trailer = \"x-cost\"`";

    match (&table.tokens, &table.json, &table.header, &table.trailer) {
        (Some(api), None, None, None) => Some(CostSource::Json(api.fields())),
        (None, Some(written), None, None) => {
            let terms: Vec<_> = written
                .0
                .iter()
                .map(|term| json_paths(&term.value.0, r))
                .collect();
            check_count(terms.iter().map(Vec::len).sum(), written.at, table, r);
            Some(CostSource::Json(CostFields {
                terms,
                signs: Vec::new(),
                api: None,
            }))
        }
        (None, None, Some(names), None) => Some(CostSource::Headers(header_names(names, table, r))),
        (None, None, None, Some(names)) => {
            Some(CostSource::Trailers(header_names(names, table, r)))
        }
        (None, None, None, None) => {
            if table.meta.is_valid() {
                let message = "`cost` must specify which part of the response reports the cost";
                r.problems.error(codes::MISSING_KEY, at, message).help(HELP);
            }
            None
        }
        _ => {
            let message =
                "`tokens`, `json`, `header` and `trailer` are mutually exclusive in `cost`";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, at, message)
                .help(HELP);
            None
        }
    }
}

fn check_count(count: usize, at: Span, table: &CostTable, r: &mut ConfigReader<'_>) {
    if !(1..=COST_PATHS_MAX).contains(&count) && table.meta.is_valid() {
        let message = format!(
            "`cost` must list 1 to {COST_PATHS_MAX} JSON fields, headers or trailers, got {count}"
        );
        r.problems
            .error(codes::OUT_OF_RANGE, at, message)
            .help("list the fields or headers that make up the cost");
    }
}

fn json_paths(written: &[Spanned<JsonPath>], r: &mut ConfigReader<'_>) -> Vec<JsonPath> {
    for path in written {
        check_path(path, r);
    }
    written.iter().map(|path| path.value.clone()).collect()
}

fn check_path(path: &Spanned<JsonPath>, r: &mut ConfigReader<'_>) {
    if path.0.contains(&JsonStep::AnyDepth) {
        let message = "`**` is not allowed in a cost path: request data echoed in the response \
                       could set the cost";
        r.problems
            .error(codes::BAD_JSON_PATH, path.at, message)
            .help(
                "list the paths explicitly, for example [[\"usage.units\", \
                 \"result.usage.units\"]]",
            );
    } else if path
        .0
        .iter()
        .any(|step| matches!(step, JsonStep::Name(name) if name.len() > COST_PATH_NAME_MAX))
    {
        let message =
            format!("field names in a cost path must be at most {COST_PATH_NAME_MAX} bytes");
        r.problems
            .error(codes::BAD_JSON_PATH, path.at, message)
            .help("replace the long name with `*`");
    }
}

fn header_names(
    written: &Spanned<OneOrMany<Arc<str>>>,
    table: &CostTable,
    r: &mut ConfigReader<'_>,
) -> Vec<HeaderName> {
    let mut names = Vec::new();
    for name in &written.0 {
        match r.header_names.parse(name) {
            Ok(header) => names.push(header),
            Err(error) => {
                r.report::<()>(error, name.at, name);
            }
        }
    }

    check_count(written.0.len(), written.at, table, r);
    names
}
