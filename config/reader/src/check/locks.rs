//! Prevents other configuration documents from turning off the `locked` keys of `[defaults]`, and
//! keeps their queues within the limits that `[defaults]` sets.
//!
//! Locks are checked twice: [`enforce`] looks at the keys that a route writes, and
//! [`check_protection`] at what the finished route really asks of its callers.

use super::{ConfigDefinitions, auth::is_open, limit, span_of, values_of};
use crate::file::{
    ConfigReader, RouteTable,
    auth::AuthChoice,
    bodies::OperationTable,
    defaults::{DefaultsTable, LockedKey},
    value::SpannedList,
};
use config::{
    ByteSize, NetworkRules, Protection, QueueStore, Route,
    problem::codes,
    source_text::{SourceTexts, Span, Spanned},
};
use std::collections::BTreeMap;

/// The hint for a list that a route may narrow but not widen.
const ONLY_SOME: &str = "remove this key, or use a subset of the values in [defaults]";

/// Where a setting comes from. Locks do not bind the author of `[defaults]`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Author<'t> {
    Document(&'t str),
    File(u32),
}

fn author(at: Span, texts: &SourceTexts) -> Author<'_> {
    match texts.document_of(at.file) {
        Some(name) => Author::Document(name),
        None => Author::File(at.file),
    }
}

fn locks_apply(route: &RouteTable, defaults: &DefaultsTable, r: &ConfigReader<'_>) -> bool {
    !defaults.locked.is_empty()
        && author(route.meta.at, &r.texts) != author(defaults.meta.at, &r.texts)
}

/// Reports a route or an operation whose effective access restrictions are weaker than the `locked`
/// keys of `[defaults]` require, whichever of its settings causes that.
pub(super) fn check_protection(
    route: &Route,
    table: &RouteTable,
    defaults: Option<&DefaultsTable>,
    r: &mut ConfigReader<'_>,
) {
    let Some(defaults) = defaults else {
        return;
    };
    if !locks_apply(table, defaults, r) {
        return;
    }

    let networks = NetworkRules {
        allow: match &defaults.allow {
            Some(allowed) => values_of(allowed),
            None => Vec::new(),
        },
        deny: Vec::new(),
    };

    let own_auth = if table.meta.is_written("auth") {
        table.auth.as_ref()
    } else {
        None
    };
    for lock in broken_locks(route, defaults, &networks) {
        if lock.0 == "allow" {
            report_widened_allow(lock, table.allow.at, r);
        } else if let Some(auth) = own_auth {
            report_evaded_lock(lock, route, auth.at, r);
        }
    }

    // An operation without an `auth` of its own has the providers that were checked above.
    for inner in route.inner_routes() {
        let settings = operation_settings(inner, table);
        let Some(auth) = settings.and_then(|settings| settings.auth.as_ref()) else {
            continue;
        };

        for lock in broken_locks(inner, defaults, &networks) {
            // A widened `allow` is reported for the route, and not for each operation.
            if lock.0 != "allow" {
                report_evaded_lock(lock, inner, auth.at, r);
            }
        }
    }
}

fn report_widened_allow(lock: &Spanned<LockedKey>, at: Span, r: &mut ConfigReader<'_>) {
    r.problems
        .error(codes::LOCKED, at, "`allow` is locked in [defaults]")
        .help(ONLY_SOME)
        .also(lock.at);
}

/// Reports locked scopes, roles or claims that are not enforced, because the `auth` at `auth_at`
/// names only providers in shadow mode, which let every caller pass.
fn report_evaded_lock(
    lock: &Spanned<LockedKey>,
    route: &Route,
    auth_at: Span,
    r: &mut ConfigReader<'_>,
) {
    let message = format!(
        "`{}` is locked in [defaults], but is not enforced on route `{}`: its auth providers are \
         all in shadow mode, which lets every caller through",
        lock.0, route.id
    );
    r.problems
        .error(codes::LOCKED, auth_at, message)
        .help("use a provider that is not in shadow mode")
        .also(lock.at);
}

/// Returns the entry of a route's `operations` that one of its inner routes was built from.
fn operation_settings<'t>(inner: &Route, table: &'t RouteTable) -> Option<&'t OperationTable> {
    let operation = inner.operation.as_ref()?.described();
    let (_, settings) = table
        .operations
        .0
        .iter()
        .find(|(key, _)| operation.is_named(key))?;
    Some(settings)
}

/// Returns the locks, other than that of `auth`, whose restrictions the route does not enforce.
/// `networks` are those of `[defaults]`.
fn broken_locks<'d>(
    route: &Route,
    defaults: &'d DefaultsTable,
    networks: &NetworkRules,
) -> Vec<&'d Spanned<LockedKey>> {
    // A route cannot override a locked `scopes`, `roles` or `claims`, so its own values stand in
    // for those of `[defaults]`.
    let required = Protection::for_defaults(&route.access, networks);

    route
        .protection()
        .lacks_of(required)
        .filter(|guard| guard.key() != "auth")
        .filter_map(|guard| defaults.locked.iter().find(|lock| lock.0 == guard.key()))
        .collect()
}

/// Reports the keys of a route that violate `locked` of `[defaults]`, and adds the locked lists to
/// the route's own. Runs before the defaults are applied. Returns whether any lock applies to the
/// route.
pub(super) fn enforce(
    route: &mut RouteTable,
    defaults: &DefaultsTable,
    r: &mut ConfigReader<'_>,
) -> bool {
    if !locks_apply(route, defaults, r) {
        return false;
    }

    for lock in defaults.locked.iter() {
        if let Some(at) = broken_by_route(lock.value, route, defaults) {
            report_broken_lock(lock, at, r);
        }
        add_locked_entries(lock.value, route, defaults);

        // The scopes, roles and claims of an operation that is chosen by the request body add to
        // those of its route, so they cannot weaken a lock.
        let is_chosen_by_body = route.mcp.value || route.operations_by.is_some();
        if is_chosen_by_body && matches!(lock.0, "scopes" | "roles" | "claims") {
            continue;
        }

        for (_, operation) in &route.operations.0 {
            if let Some(at) = broken_by_operation(lock.value, operation, defaults) {
                report_broken_lock(lock, at, r);
            }
        }
    }

    true
}

fn report_broken_lock(lock: &Spanned<LockedKey>, at: Span, r: &mut ConfigReader<'_>) {
    let message = format!("`{}` is locked in [defaults]", lock.0);
    let help = match lock.0 {
        "limit" | "deny" | "process" => {
            "remove this key; a route can extend the setting in [defaults], but cannot disable it"
        }
        "listen" => ONLY_SOME,
        "max_body" => "remove `max_body`, or set a smaller size",
        _ => {
            "remove this key; only routes in the same file or configuration document as [defaults] \
             can override it"
        }
    };

    r.problems
        .error(codes::LOCKED, at, message)
        .help(help)
        .also(lock.at);
}

/// Puts the entries of a locked list that routes may add to, such as `deny`, into the route's own.
fn add_locked_entries(LockedKey(key): LockedKey, route: &mut RouteTable, defaults: &DefaultsTable) {
    // A route that does not write the key gets the default later.
    if !route.meta.is_written(key) {
        return;
    }

    match key {
        "limit" => {
            let locked = defaults.limit.as_ref().map(|names| &names.0);
            prepend_locked(&mut route.limit.value.0, locked);
        }
        "deny" => prepend_locked(&mut route.deny.value, defaults.deny.as_deref()),
        "process" => {
            let locked = defaults.process.as_ref().map(|names| &names.0);
            prepend_locked(&mut route.process.value.0, locked);
        }
        _ => {}
    }
}

/// Returns the location at which a route overrides a locked key of `[defaults]`, if it does.
fn broken_by_route(
    LockedKey(key): LockedKey,
    route: &RouteTable,
    defaults: &DefaultsTable,
) -> Option<Span> {
    let is_written = route.meta.is_written(key);

    match key {
        // A route that does not write one of these gets the default.
        "limit" | "deny" | "process" | "listen" | "max_body" if !is_written => None,
        // A route may add to these three lists, but not turn them off, as with `deny = []`.
        "limit" => {
            let turns_off = route.limit.0.iter().all(|name| *name.value == *limit::NONE);
            turns_off.then_some(route.limit.at)
        }
        "deny" => route.deny.is_empty().then_some(route.deny.at),
        "process" => route.process.0.is_empty().then_some(route.process.at),
        "listen" => {
            let widens = !is_within(&route.listen, defaults.listen.as_deref());
            widens.then_some(route.listen.at)
        }
        "max_body" => exceeds(route.max_body.0, defaults).then_some(route.max_body.at),
        // `check_protection` compares the networks.
        "allow" => None,
        "auth" => span_of(&route.auth),
        "scopes" if is_written => Some(route.scopes.at),
        "roles" if is_written => Some(route.roles.at),
        "claims" if is_written => Some(route.claims.at),
        // An `auth` that needs no credential would turn these three off, too.
        "scopes" | "roles" | "claims" => open_auth_at(&route.auth),
        "cors" => span_of(&route.cors),
        "cost" => is_written.then_some(route.cost.at),
        "importance" => is_written.then_some(route.importance.at),
        "cache" => is_written.then_some(route.cache.at),
        "websocket" => is_written.then_some(route.websocket.at),
        "transparent" => is_written.then_some(route.transparent.at),
        "access_log" => is_written.then_some(route.access_log.at),
        "path_case" => is_written.then_some(route.path_case.at),
        "double_slash" => is_written.then_some(route.double_slash.at),
        "encoded_slash" => is_written.then_some(route.encoded_slash.at),
        "semicolon" => is_written.then_some(route.semicolon.at),
        "double_escape" => is_written.then_some(route.double_escape.at),
        _ => unreachable!("`{key}` is not among the keys that can be locked"),
    }
}

/// Returns the location of an `auth` that lets callers without a credential pass.
fn open_auth_at(auth: &Option<Spanned<AuthChoice>>) -> Option<Span> {
    let auth = auth.as_ref()?;
    is_open(auth).then_some(auth.at)
}

/// Returns the location at which an API operation overrides a locked key of `[defaults]`, if it
/// does. Its limits and networks never count as overriding: they only add to those of its route.
fn broken_by_operation(
    LockedKey(key): LockedKey,
    operation: &OperationTable,
    defaults: &DefaultsTable,
) -> Option<Span> {
    match key {
        "max_body" => operation
            .max_body
            .as_ref()
            .filter(|size| exceeds(size.0, defaults))
            .map(|size| size.at),
        "auth" => span_of(&operation.auth),
        "scopes" => span_of(&operation.scopes).or(open_auth_at(&operation.auth)),
        "roles" => span_of(&operation.roles).or(open_auth_at(&operation.auth)),
        "claims" => span_of(&operation.claims).or(open_auth_at(&operation.auth)),
        "cost" => span_of(&operation.cost),
        "importance" => span_of(&operation.importance),
        "cache" => span_of(&operation.cache),
        "websocket" => span_of(&operation.websocket),
        _ => None,
    }
}

/// Puts the entries of a list that `[defaults]` locks in front of the route's own list, which then
/// has each of them once.
fn prepend_locked<T: Clone + PartialEq>(own: &mut SpannedList<T>, locked: Option<&SpannedList<T>>) {
    let Some(locked) = locked else {
        return;
    };

    own.retain(|entry| !contains(locked, &entry.value));
    own.splice(..0, locked.iter().cloned());
}

fn contains<T: PartialEq>(list: &SpannedList<T>, value: &T) -> bool {
    list.iter().any(|entry| entry.value == *value)
}

/// Whether every entry of `own` is in `all`. An empty list stands for all entries.
fn is_within<T: PartialEq>(own: &SpannedList<T>, all: Option<&SpannedList<T>>) -> bool {
    match all {
        Some(all) if !all.is_empty() => {
            !own.is_empty() && own.iter().all(|entry| contains(all, &entry.value))
        }
        _ => true,
    }
}

/// Whether a `max_body` is larger than that of `[defaults]`. `None` stands for no limit.
fn exceeds(own: Option<ByteSize>, defaults: &DefaultsTable) -> bool {
    let max = match &defaults.max_body {
        Some(size) => size.0,
        None => Some(DefaultsTable::MAX_BODY),
    };

    let Some(max) = max else {
        return false;
    };

    own.is_none_or(|own| own.0 > max.0)
}

/// Reports queues that exceed the size or length limit of `[defaults]`. The queues of one document
/// or file count together, or two small ones could replace a large one.
pub(super) fn check_queues(
    known: &ConfigDefinitions,
    defaults: &DefaultsTable,
    r: &mut ConfigReader<'_>,
) {
    // The total `size` and the total `length` of each author's queues.
    let mut sums = BTreeMap::new();
    for (at, queue) in known.queues.valid() {
        let queue = &queue.config;
        let Some(bound) = queue_bound(&queue.store, defaults) else {
            continue;
        };
        let queue_author = author(at, &r.texts);
        if queue_author == author(defaults.meta.at, &r.texts) {
            continue;
        }

        let key = bound.key;
        let sum: &mut u64 = sums.entry((key, queue_author)).or_default();
        *sum += bound.used;

        if *sum > bound.max {
            let message = format!(
                "queue `{}` exceeds the limit in [defaults]: the combined `{key}` of all queues in \
                 one file or document must be at most {}",
                queue.name, bound.max_text
            );
            r.problems
                .error(codes::LOCKED, at, message)
                .help(format!("reduce `{key}` on one or more of the queues"))
                .also(bound.max_at);
        }
    }
}

/// The limit of `[defaults]` that applies to a queue, and how much of it the queue takes.
struct QueueBound {
    key: &'static str,
    used: u64,
    max: u64,
    max_text: String,
    max_at: Span,
}

fn queue_bound(store: &QueueStore, defaults: &DefaultsTable) -> Option<QueueBound> {
    match *store {
        QueueStore::Disk { size } => {
            let max = defaults.queue_size_max?;
            Some(QueueBound {
                key: "size",
                used: size.0,
                max: max.0.0,
                max_text: max.0.to_string(),
                max_at: max.at,
            })
        }
        QueueStore::Redis { length } => {
            let max = defaults.queue_length_max?;
            Some(QueueBound {
                key: "length",
                used: length,
                max: max.get(),
                max_text: max.0.to_string(),
                max_at: max.at,
            })
        }
        QueueStore::Amqp(_) | QueueStore::Servicebus(_) => None,
    }
}
