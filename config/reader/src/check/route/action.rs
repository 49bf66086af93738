//! Checks the keys that say what a route does with a request, such as `service` and `redirect`.

use super::{answers, identity, span_of};
use crate::{
    check::{ConfigDefinitions, api, limit, oauth, queue},
    file::{
        ConfigReader, RedirectTable, RouteTable, SplitTable,
        text::{CaptureUses, RedirectTarget},
        value::RedirectQueryRule,
    },
};
use config::{
    BalancePolicy, ForwardAction, KeyPart, PathPattern, RedirectAction, RouteAction, ServiceConfig,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{collections::HashMap, sync::Arc};

/// Checks and returns the route's action. A route has only one key for it, except that `enqueue`
/// may stand next to `service`, and `files` next to `service`, `split` or `api`. The action is then
/// to forward.
pub(super) fn action(
    table: &Spanned<RouteTable>,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<RouteAction> {
    check_has_one_action(table, r)?;
    check_sticky(table, path, r);

    if let Some(name) = &table.service {
        // The queue is looked up only to report an unknown name, and to mark the queue as used.
        if let Some(enqueue) = &table.enqueue {
            known
                .queues
                .resolve(&enqueue.queue, codes::UNKNOWN_QUEUE, r);
        }

        let service = known.services.resolve(name, codes::UNKNOWN_SERVICE, r)??;
        check_balance_capture(&service, name.at, path, r);
        return Some(forward_to(service));
    }

    if let Some(name) = &table.api {
        let api = known.apis.resolve(name, codes::UNKNOWN_API, r)??;
        let name = api::default_service(&api)?;
        let service = known.services.resolve(&name, codes::UNKNOWN_SERVICE, r)??;
        return Some(forward_to(service));
    }

    if let Some(enqueue) = &table.enqueue {
        return Some(forward_to(queue::service(&enqueue.queue, known, r)?));
    }

    if let Some(written) = &table.split {
        let sticky = table.sticky.as_deref().cloned().map(Arc::new);
        let is_valid = table.meta.has_valid(&["split"]);
        let split = split(written, is_valid, path, known, r)?;
        return Some(RouteAction::Forward(ForwardAction { split, sticky }));
    }

    if let Some(written) = &table.redirect {
        return Some(RouteAction::Redirect(Box::new(redirect(written, path, r)?)));
    }

    if let Some(written) = &table.account {
        let account = oauth::account(written, path?, r)?;
        return Some(RouteAction::Account(Arc::new(account)));
    }

    if table.files.is_some() {
        return Some(RouteAction::Files);
    }

    let response = answers::respond(table.respond.as_ref()?, path, r)?;
    Some(RouteAction::Respond(Arc::new(response)))
}

fn forward_to(service: Arc<ServiceConfig>) -> RouteAction {
    RouteAction::Forward(ForwardAction {
        split: vec![(service, 1)],
        sticky: None,
    })
}

/// Reports a route with no action or with several, and returns `None` then.
fn check_has_one_action(table: &Spanned<RouteTable>, r: &mut ConfigReader<'_>) -> Option<()> {
    let keys = [
        ("service", span_of(&table.service)),
        ("split", span_of(&table.split)),
        ("api", span_of(&table.api)),
        ("enqueue", span_of(&table.enqueue)),
        ("files", span_of(&table.files)),
        ("redirect", span_of(&table.redirect)),
        ("respond", span_of(&table.respond)),
        ("account", span_of(&table.account)),
    ];

    let mut actions = Vec::new();
    for (key, at) in keys {
        // Next to a service, `enqueue` and `files` are additions to it, and no actions.
        let goes_with_service = match key {
            "enqueue" => table.service.is_some(),
            "files" => table.service.is_some() || table.split.is_some() || table.api.is_some(),
            _ => false,
        };
        if let Some(at) = at
            && !goes_with_service
        {
            actions.push((key, at));
        }
    }

    match actions[..] {
        [_] => Some(()),
        [(first, first_at), (second, second_at), ..] => {
            let message = format!("`{first}` and `{second}` cannot be used on the same route");
            r.problems
                .error(codes::EXCLUSIVE_KEYS, second_at, message)
                .help("remove one of them")
                .also(first_at);
            None
        }
        [] => {
            if table.meta.has_valid(&keys.map(|(key, _)| key)) && !r.texts.is_damaged(table.at) {
                let help = "add one of `service`, `split`, `api`, `enqueue`, `files`, `redirect` \
                            or `respond`";
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, table.at, "this route has no action")
                    .help(help);
            }
            None
        }
    }
}

fn check_sticky(table: &RouteTable, path: Option<&PathPattern>, r: &mut ConfigReader<'_>) {
    let Some(sticky) = &table.sticky else { return };
    limit::check_key_capture(sticky, sticky.at, path, r);

    if table.split.is_none() && table.meta.has_valid(&["split"]) {
        let message = "`sticky` requires `split`";
        r.problems
            .error(codes::EXCLUSIVE_KEYS, sticky.at, message)
            .help("remove `sticky`, or use `split` instead of `service`");
    }
}

/// Warns of a service that hashes a capture which the route does not have: all requests would go to
/// one endpoint.
fn check_balance_capture(
    service: &ServiceConfig,
    at: Span,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) {
    if let BalancePolicy::Hash { key, .. } = &service.balance
        && let KeyPart::Path(name) = key
        && let Some(path) = path
        && !path.capture_names().any(|known| known == &**name)
    {
        let message = format!(
            "service `{}` uses path capture `{name}` in `balance.hash`, but this route's `match` \
             does not define that capture",
            service.name
        );
        r.problems
            .warning(codes::INACTIVE_SETTING, at, message)
            .help(format!("add a `{{{name}}}` segment to `match`"));
    }
}

/// Returns the services of a `split` with their weights. `is_valid` says whether the key was read
/// without errors.
fn split(
    written: &Spanned<Vec<Spanned<SplitTable>>>,
    is_valid: bool,
    path: Option<&PathPattern>,
    known: &mut ConfigDefinitions,
    r: &mut ConfigReader<'_>,
) -> Option<Vec<(Arc<ServiceConfig>, u32)>> {
    if is_valid {
        check_has_weight(written, r);
    }

    let mut split = Vec::with_capacity(written.len());
    let mut seen: HashMap<&str, Span> = HashMap::new();
    for part in written.iter() {
        let Some(name) = &part.service else { continue };

        if let Some(earlier) = seen.insert(&name.value, name.at) {
            let problem = r.problems.error(
                codes::DUPLICATE_NAME,
                name.at,
                format!("service `{}` is listed twice in this split", name.value),
            );
            problem
                .help("merge the entries and sum their weights")
                .also(earlier);
        }

        let service = known.services.resolve(name, codes::UNKNOWN_SERVICE, r);
        if let Some(service) = service.flatten() {
            check_balance_capture(&service, name.at, path, r);
            split.push((service, part.weight.get()));
        }
    }

    let has_all_services = split.len() == written.len();
    (is_valid && has_all_services).then_some(split)
}

/// Reports a split in which no service would get requests.
fn check_has_weight(written: &Spanned<Vec<Spanned<SplitTable>>>, r: &mut ConfigReader<'_>) {
    if written.is_empty() {
        r.problems
            .error(
                codes::EMPTY,
                written.at,
                "`split` must list at least one service",
            )
            .help("add a service, for example `split = [{ service = \"…\", weight = 1 }]`");
    } else if written.iter().all(|part| part.weight.0 == 0) {
        r.problems
            .error(
                codes::NO_WEIGHT,
                written.at,
                "all services in this split have weight 0",
            )
            .help("set a positive `weight` on at least one service");
    }
}

/// Checks `redirect`, which has either the whole location in `to`, or the parts of the request's
/// URL that change.
fn redirect(
    table: &Spanned<RedirectTable>,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> Option<RedirectAction> {
    let first_part_at = span_of(&table.scheme)
        .or(span_of(&table.host))
        .or(span_of(&table.port))
        .or(span_of(&table.path));

    match (&table.to, first_part_at) {
        (Some(to), None) => Some(redirect_to(to, table, path, r)),
        (None, Some(_)) => Some(redirect_by_parts(table, path, r)),
        (Some(to), Some(part_at)) => {
            let message = "`to` sets the whole redirect URL and cannot be combined with individual \
                           URL parts";
            r.problems
                .error(codes::EXCLUSIVE_KEYS, part_at, message)
                .help("use either `to`, or any of `scheme`, `host`, `port` and `path`")
                .also(to.at);
            None
        }
        (None, None) => {
            let keys = ["to", "scheme", "host", "port", "path"];
            if table.meta.has_valid(&keys) && !r.texts.is_damaged(table.at) {
                let message = "`redirect` has no target";
                r.problems
                    .error(codes::EXCLUSIVE_KEYS, table.at, message)
                    .help("add `to`, or at least one of `scheme`, `host`, `port` or `path`");
            }
            None
        }
    }
}

fn redirect_by_parts(
    table: &RedirectTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> RedirectAction {
    if let Some(written) = &table.path {
        check_captures(&written.uses, path, r);
    }

    RedirectAction {
        status: table.status.0,
        scheme: table
            .scheme
            .as_ref()
            .map(|scheme| Arc::clone(&scheme.value.0)),
        host: table.host.as_ref().map(|host| Arc::clone(&host.value.0)),
        port: table.port.map(|port| port.get()),
        path: table.path.as_ref().map(|written| written.template.clone()),
        keep_query: table.query.value == RedirectQueryRule::Keep,
    }
}

/// Builds a redirect whose whole location is written in `to`.
fn redirect_to(
    to: &Spanned<RedirectTarget>,
    table: &RedirectTable,
    path: Option<&PathPattern>,
    r: &mut ConfigReader<'_>,
) -> RedirectAction {
    let keep_query = table.query.value == RedirectQueryRule::Keep;
    if to.has_query && keep_query {
        let message = "`to` cannot contain a query string when `query` is \"keep\"";
        r.problems
            .error(codes::CONTRADICTION, to.at, message)
            .help("add `query = \"drop\"`");
    }

    check_captures(&to.uses, path, r);

    RedirectAction {
        status: table.status.0,
        scheme: to.scheme.clone(),
        host: to.host.clone(),
        port: to.port,
        path: to.path.clone(),
        keep_query,
    }
}

fn check_captures(uses: &CaptureUses, path: Option<&PathPattern>, r: &mut ConfigReader<'_>) {
    let Some(path) = path else { return };
    for (name, at) in uses {
        identity::check_capture(name, *at, path, r);
    }
}
