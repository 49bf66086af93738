//! Prevents other configuration documents from turning off the `locked` keys of `[defaults]`, and
//! keeps their queues within the limits that `[defaults]` sets.

use super::{ConfigDefinitions, auth::is_open, limit};
use crate::{
    ByteSize, NetworkRules, Protection, QueueStore, Route,
    file::{
        ConfigReader, RouteTable,
        bodies::OperationTable,
        defaults::{DefaultsTable, LockedKey},
        value::SpannedList,
    },
    problem::codes,
    source_text::{Span, Spanned},
};
use std::collections::BTreeMap;

const ONLY_SOME: &str = "remove it, or name only some of those of [defaults]";

/// Returns the source of the setting at this location: the name of its document, or else the number
/// of its file.
fn author<'r>(at: Span, r: &'r ConfigReader<'_>) -> Result<&'r str, u32> {
    r.texts.document_of(at.file).ok_or(at.file)
}

fn hold_for(route: &RouteTable, defaults: &DefaultsTable, r: &ConfigReader<'_>) -> bool {
    !defaults.locked.is_empty() && author(route.meta.at, r) != author(defaults.meta.at, r)
}

/// Reports a route or an operation whose effective access restrictions are weaker than the `locked`
/// keys of `[defaults]` require, whichever of its settings causes that.
pub(super) fn check_protection(
    route: &Route,
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    r: &mut ConfigReader<'_>,
) {
    let Some(defaults) = defaults.filter(|defaults| hold_for(table, defaults, r)) else {
        return;
    };
    let networks = NetworkRules {
        allow: defaults
            .allow
            .iter()
            .flat_map(|all| all.iter())
            .map(|it| it.value)
            .collect(),
        deny: Vec::new(),
    };

    // The route has the values of a locked `scopes`, `roles` or `claims`, because it cannot write
    // others.
    let broken_locks = |route: &Route| {
        let lacking = route
            .protection()
            .lacks_of(Protection::of_defaults(&route.access, &networks));
        lacking
            .filter_map(|guard| {
                defaults
                    .locked
                    .iter()
                    .find(|lock| lock.0 == guard.key() && lock.0 != "auth")
            })
            .collect::<Vec<_>>()
    };

    let of_operations = route.inner_routes().filter_map(|inner| {
        let operation = inner.operation.as_ref()?.described();
        Some((
            &**inner,
            table
                .operations
                .0
                .iter()
                .find(|(key, _)| operation.is_named(key))?
                .1
                .auth
                .as_ref(),
        ))
    });

    for (inner, auth) in [(
        route,
        if table.meta.is_written("auth") {
            table.auth.as_ref()
        } else {
            None
        },
    )]
    .into_iter()
    .chain(of_operations)
    {
        for lock in broken_locks(inner) {
            if lock.0 == "allow" && inner.operation.is_none() {
                r.problems
                    .error(
                        codes::LOCKED,
                        table.allow.at,
                        "`allow` is locked in [defaults]",
                    )
                    .help(ONLY_SOME)
                    .also(lock.at);
            } else if let Some(auth) = auth
                && lock.0 != "allow"
            {
                let message = format!(
                    "`{}` is locked in [defaults], and `{}` has only providers that refuse no \
                     caller",
                    lock.0, inner.id
                );
                r.problems
                    .warning(codes::EVADED_LOCK, auth.at, message)
                    .help("name a provider that is not in shadow mode")
                    .also(lock.at);
            }
        }
    }
}

/// Reports the keys of a route that violate `locked` of `[defaults]`, and adds the locked lists to
/// the route's own. Runs before the defaults are applied. Returns whether any lock applies to the
/// route.
pub(super) fn enforce(
    route: &mut RouteTable,
    defaults: &DefaultsTable,
    r: &mut ConfigReader<'_>,
) -> bool {
    if !hold_for(route, defaults, r) {
        return false;
    }

    for lock in defaults.locked.iter() {
        let of_route = broken_by_route(lock.value, route, defaults);

        // An operation that the body chooses asks for these in addition to its route.
        let is_added = (route.mcp.value || route.operations_by.is_some())
            && matches!(lock.0, "scopes" | "roles" | "claims");
        let operations = if is_added {
            &[]
        } else {
            &route.operations.0[..]
        };

        let of_operations = operations
            .iter()
            .filter_map(|(_, operation)| broken_by_operation(lock.value, operation, defaults));
        for at in of_route.into_iter().chain(of_operations) {
            let help = match lock.0 {
                "limit" | "deny" | "process" => {
                    "remove it; what a route writes here counts in addition to the default"
                }
                "listen" => ONLY_SOME,
                "max_body" => "remove it, or write a smaller size",
                _ => "remove it, or ask the owners of [defaults] for a route in their document",
            };

            r.problems
                .error(
                    codes::LOCKED,
                    at,
                    format!("`{}` is locked in [defaults]", lock.0),
                )
                .help(help)
                .also(lock.at);
        }
    }

    true
}

fn broken_by_route(
    LockedKey(key): LockedKey,
    route: &mut RouteTable,
    defaults: &DefaultsTable,
) -> Option<Span> {
    let is_written = route.meta.is_written(key);
    let written = |at: Span| is_written.then_some(at);
    let opens = || {
        route
            .auth
            .as_ref()
            .filter(|auth| is_open(auth))
            .map(|auth| auth.at)
    };

    match key {
        "limit" => {
            let turns_off = route.limit.0.iter().all(|name| *name.value == *limit::NONE);
            add_to(
                &mut route.limit.value.0,
                defaults.limit.as_ref().map(|it| &it.0),
                is_written,
            );

            if turns_off {
                written(route.limit.at)
            } else {
                None
            }
        }
        "deny" => {
            let turns_off = route.deny.is_empty();
            add_to(&mut route.deny.value, defaults.deny.as_deref(), is_written);
            if turns_off {
                written(route.deny.at)
            } else {
                None
            }
        }
        "process" => {
            let turns_off = route.process.0.is_empty();
            add_to(
                &mut route.process.value.0,
                defaults.process.as_ref().map(|it| &it.0),
                is_written,
            );

            if turns_off {
                written(route.process.at)
            } else {
                None
            }
        }
        "listen" => {
            if is_within(&route.listen, defaults.listen.as_deref()) {
                None
            } else {
                written(route.listen.at)
            }
        }
        // `check_protection` compares the networks.
        "allow" => None,
        "max_body" => {
            if exceeds(route.max_body.0, defaults) {
                written(route.max_body.at)
            } else {
                None
            }
        }
        "auth" => route.auth.as_ref().map(|it| it.at),
        "scopes" => written(route.scopes.at).or_else(opens),
        "roles" => written(route.roles.at).or_else(opens),
        "claims" => written(route.claims.at).or_else(opens),
        "cors" => route.cors.as_ref().map(|it| it.at),
        "cost" => written(route.cost.at),
        "importance" => written(route.importance.at),
        "cache" => written(route.cache.at),
        "websocket" => written(route.websocket.at),
        "transparent" => written(route.transparent.at),
        "access_log" => written(route.access_log.at),
        "path_case" => written(route.path_case.at),
        "double_slash" => written(route.double_slash.at),
        "encoded_slash" => written(route.encoded_slash.at),
        "semicolon" => written(route.semicolon.at),
        "double_escape" => written(route.double_escape.at),
        _ => unreachable!("`{key}` is not among the keys that can be locked"),
    }
}

/// Returns the location at which an API operation overrides a locked key of `[defaults]`, if it
/// does. Its limits and networks never count as overriding: they only add to those of its route.
fn broken_by_operation(
    LockedKey(key): LockedKey,
    operation: &OperationTable,
    defaults: &DefaultsTable,
) -> Option<Span> {
    fn at<T>(written: &Option<Spanned<T>>) -> Option<Span> {
        written.as_ref().map(|it| it.at)
    }

    let opens = || {
        operation
            .auth
            .as_ref()
            .filter(|auth| is_open(auth))
            .map(|auth| auth.at)
    };

    match key {
        "max_body" => operation
            .max_body
            .as_ref()
            .filter(|size| exceeds(size.0, defaults))
            .map(|it| it.at),
        "auth" => at(&operation.auth),
        "scopes" => at(&operation.scopes).or_else(opens),
        "roles" => at(&operation.roles).or_else(opens),
        "claims" => at(&operation.claims).or_else(opens),
        "cost" => at(&operation.cost),
        "importance" => at(&operation.importance),
        "cache" => at(&operation.cache),
        "websocket" => at(&operation.websocket),
        _ => None,
    }
}

/// Puts the entries of a list that `[defaults]` locks in front of the route's own list. Does
/// nothing if the route does not set the list (`is_written`), because it then gets the default
/// anyway.
fn add_to<T: Clone + PartialEq>(
    own: &mut SpannedList<T>,
    locked: Option<&SpannedList<T>>,
    is_written: bool,
) {
    let locked = if is_written {
        locked.map_or(&[][..], |list| list)
    } else {
        &[]
    };
    own.retain(|entry| locked.iter().all(|other| other.value != entry.value));
    own.splice(..0, locked.iter().cloned());
}

/// Whether every entry of `own` is in `all`. An empty list stands for all entries.
fn is_within<T: PartialEq>(own: &SpannedList<T>, all: Option<&SpannedList<T>>) -> bool {
    all.filter(|all| !all.is_empty()).is_none_or(|all| {
        !own.is_empty()
            && own
                .iter()
                .all(|own| all.iter().any(|it| it.value == own.value))
    })
}

fn exceeds(own: Option<ByteSize>, defaults: &DefaultsTable) -> bool {
    let max = defaults
        .max_body
        .as_ref()
        .map_or(Some(DefaultsTable::MAX_BODY), |size| size.0);
    max.is_some_and(|max| own.is_none_or(|own| own.0 > max.0))
}

/// Reports queues that exceed the size or length limit of `[defaults]`. The queues of one document
/// or file count together, or two small ones could replace a large one.
pub(super) fn check_queues(
    known: &ConfigDefinitions,
    defaults: &DefaultsTable,
    r: &mut ConfigReader<'_>,
) {
    let mut sums = BTreeMap::new();
    for (at, queue) in known
        .queues
        .all
        .iter()
        .filter_map(|definition| Some((definition.at, &definition.value.as_ref()?.config)))
    {
        let (key, own, max) = match queue.store {
            QueueStore::Disk { size } => (
                "size",
                size.0,
                defaults
                    .queue_size_max
                    .map(|max| (max.0.0, max.0.to_string(), max.at)),
            ),
            QueueStore::Redis { length } => (
                "length",
                length,
                defaults
                    .queue_length_max
                    .map(|max| (max.get(), max.0.to_string(), max.at)),
            ),
            QueueStore::Amqp(_) | QueueStore::Servicebus(_) => continue,
        };

        let Some((max, max_text, max_at)) = max else {
            continue;
        };
        if author(at, r) == author(defaults.meta.at, r) {
            continue;
        }

        let sum: &mut u64 = sums
            .entry((key, author(at, r).map(str::to_string)))
            .or_default();
        *sum += own;

        if *sum > max {
            let message = format!(
                "with queue `{}`, the queues here have a `{key}` of more than {max_text} together",
                queue.name
            );
            r.problems
                .error(codes::LOCKED, at, message)
                .help(format!("write a smaller `{key}` into them"))
                .also(max_at);
        }
    }
}
