//! Checks the limits that count Envoy rate limit descriptors, and the listeners that answer Envoy's
//! rate limit calls.

use super::ConfigDefinitions;
use crate::{
    ClientAuth, DescriptorEntry, DescriptorTable, EnvoyMatch, LimitName, ListenerConfig,
    descriptor_table::ENTRIES_MAX,
    file::{
        ConfigReader,
        limit::{EnvoyTable, LimitTable},
        value::LimitBackendKeyword,
    },
    problem::codes,
    source_text::{Span, Spanned},
};
use std::sync::Arc;

pub(super) fn envoy_match(
    envoy: &Spanned<EnvoyTable>,
    table: &LimitTable,
    r: &mut ConfigReader<'_>,
) -> Option<EnvoyMatch> {
    let errors = r.problems.errors();
    check_conflicts(envoy, table, r);
    let (domain, written) = (envoy.domain.as_ref()?, envoy.descriptor.as_ref()?);
    if domain.is_empty() {
        r.problems
            .error(codes::EMPTY, domain.at, "the domain is empty")
            .help("write the `domain` of Envoy's filter");
    }

    if !(1..=ENTRIES_MAX).contains(&written.0.len()) && envoy.meta.has_valid(&["descriptor"]) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            written.at,
            format!("a descriptor has 1 to {ENTRIES_MAX} entries"),
        );
        problem.help(
            "write one for each of Envoy's actions, as in [\"generic_key=api\", \
             \"remote_address\"]",
        );
    }

    let descriptor: Vec<_> = written.0.iter().map(|text| entry(text, envoy, r)).collect();
    let shown = if envoy.meta.is_written("show") {
        &envoy.show[..]
    } else {
        &[]
    };

    for key in envoy.shared.iter().chain(shown) {
        if !descriptor
            .iter()
            .any(|entry| entry.key == key.value && is_open(entry.value.as_deref()))
        {
            let message = format!(
                "the descriptor has no entry `{}` that takes several values",
                key.value
            );
            r.problems
                .error(codes::BAD_KEY, key.at, message)
                .help("name a key that stands alone, or whose value has a `*`");
        }
    }

    (r.problems.errors() == errors).then(|| EnvoyMatch {
        domain: domain.value.clone(),
        descriptor,
        verdict: envoy.verdict.as_ref().map(|verdict| verdict.value),
        replaces: envoy
            .replaces
            .iter()
            .map(|name| LimitName::new(name.value.clone()))
            .collect(),
        reported: envoy.reported.value,
        by_override: envoy.by_override.value,
    })
}

fn is_open(value: Option<&str>) -> bool {
    value.is_none_or(|value| value.contains('*'))
}

fn entry(
    text: &Spanned<Arc<str>>,
    envoy: &EnvoyTable,
    r: &mut ConfigReader<'_>,
) -> DescriptorEntry {
    let (key, value) = text
        .split_once('=')
        .map_or((&*text.value, None), |(key, value)| (key, Some(value)));
    if key.is_empty() || key.trim() != key || value == Some("") {
        let problem = r.problems.error(
            codes::BAD_KEY,
            text.at,
            "this is not an entry of a descriptor",
        );
        problem.help("write `KEY=VALUE` without spaces around `=`, or `KEY` alone for any value");
    }

    let is_counted = is_open(value) && !envoy.shared.iter().any(|shared| *shared.value == *key);
    let is_shown = is_counted && envoy.show.iter().any(|shown| *shown.value == *key);
    DescriptorEntry {
        key: key.into(),
        value: value.map(Arc::from),
        is_counted,
        is_shown,
    }
}

fn check_conflicts(envoy: &Spanned<EnvoyTable>, table: &LimitTable, r: &mut ConfigReader<'_>) {
    const NO_WAITING: &str = "Envoy waits only 20 ms for an answer, so each node decides at once";

    let written = |key: &str, at: Span| table.meta.is_written(key).then_some(at);
    let fixed = |at: Option<Span>| if envoy.verdict.is_some() { at } else { None };
    let counts_nothing = "a limit with a `verdict` counts nothing";
    let conflicts = [
        (
            "key",
            written("key", table.key.at),
            "a limit with `envoy` counts by the values of its descriptor",
        ),
        (
            "missing",
            written("missing", table.missing.at),
            "a descriptor that lacks an entry does not match",
        ),
        (
            "plan",
            table.plan.as_ref().map(|it| it.at),
            "descriptors have no plan, unless it is one of their entries",
        ),
        (
            "concurrent",
            table.concurrent.as_ref().map(|it| it.at),
            "Envoy does not tell when a request ends",
        ),
        ("strict", table.strict.as_ref().map(|it| it.at), NO_WAITING),
        (
            "backend",
            (table.backend.value == LimitBackendKeyword::Redis).then_some(table.backend.at),
            NO_WAITING,
        ),
        (
            "rate",
            fixed(table.rate.as_ref().map(|it| it.at)),
            counts_nothing,
        ),
        (
            "burst",
            fixed(table.burst.as_ref().map(|it| it.at)),
            counts_nothing,
        ),
        (
            "quota",
            fixed(table.quota.as_ref().map(|it| it.at)),
            counts_nothing,
        ),
        (
            "reported",
            fixed(envoy.reported.value.then_some(envoy.reported.at)),
            counts_nothing,
        ),
        (
            "by_override",
            fixed(envoy.by_override.value.then_some(envoy.by_override.at)),
            counts_nothing,
        ),
    ];

    for (key, at, message) in conflicts {
        if let Some(at) = at {
            r.problems
                .error(codes::EXCLUSIVE_KEYS, at, message)
                .help(format!("remove `{key}`"))
                .also(envoy.at);
        }
    }
}

/// Checks that a listener which serves Envoy's rate limit API has HTTP/2 and is not open to anyone.
/// `at` is where `serve` names that API.
pub(super) fn check_listener(listener: &ListenerConfig, at: Span, r: &mut ConfigReader<'_>) {
    if !listener.http2 {
        r.problems
            .error(
                codes::CONTRADICTION,
                at,
                "Envoy calls by gRPC, which needs HTTP/2",
            )
            .help("add \"h2\" to `http`");
    }

    let knows_callers = listener
        .tls
        .as_ref()
        .is_some_and(|tls| tls.client_auth == ClientAuth::Required);

    if !knows_callers
        && listener
            .bind
            .iter()
            .any(|address| !address.ip().is_loopback())
    {
        let message = format!(
            "anyone who reaches listener `{}` could use up the limits of all clients",
            listener.name
        );
        let problem = r.problems.error(codes::ENVOY_EXPOSED, at, message);
        problem.help(
            "require client certificates with tls = { cert = \"…\", key = \"…\", \
             client_ca = \"…\" }, or bind to 127.0.0.1",
        );
    }
}

fn is_served(known: &ConfigDefinitions) -> bool {
    known.listeners.all.iter().any(|listener| {
        listener
            .value
            .as_ref()
            .is_none_or(|listener| listener.serve_envoy_ratelimit)
    })
}

/// Checks the limits with `envoy` in all files and documents against each other.
pub(super) fn check_limits(known: &mut ConfigDefinitions, r: &mut ConfigReader<'_>) {
    known.limits.use_where(|limit| limit.envoy.is_some());
    let mut should_be_served = !r.is_for_any_node && !is_served(known);
    let mut table = DescriptorTable::default();
    for (position, defined) in known.limits.all.iter().enumerate() {
        let Some((limit, envoy)) = defined
            .value
            .as_ref()
            .and_then(|limit| Some((limit, limit.envoy.as_ref()?)))
        else {
            continue;
        };

        if std::mem::take(&mut should_be_served) {
            let problem = r.problems.warning(
                codes::UNUSED,
                defined.at,
                "no listener answers Envoy, so limits with `envoy` count nothing",
            );
            problem.help("add serve = [\"envoy_ratelimit\"] to a listener");
        }

        if let Some(earlier) = table
            .insert(position, limit)
            .map(|earlier| &known.limits.all[earlier])
        {
            let message = format!(
                "limits `{}` and `{}` have the same descriptor",
                earlier.name, defined.name
            );
            let problem = r.problems.error(codes::CONTRADICTION, defined.at, message);
            problem
                .help(
                    "a descriptor has one limit; have Envoy send a second one, with a \
                     `generic_key` of its own",
                )
                .also(earlier.at);
        }

        for replaced in &envoy.replaces {
            let is_neighbour = |other: &Arc<crate::Limit>| {
                other
                    .envoy
                    .as_ref()
                    .is_some_and(|other| other.domain == envoy.domain)
            };

            let other = if *replaced == limit.name {
                None
            } else {
                known.limits.get(replaced.as_str())
            };

            if !other.is_some_and(|other| other.value.as_ref().is_none_or(is_neighbour)) {
                let message = format!(
                    "`replaces` names `{replaced}`, which is not another limit of the domain `{}`",
                    envoy.domain
                );
                r.problems
                    .error(codes::UNKNOWN_LIMIT, defined.at, message)
                    .help("write the NAME of its [limit.NAME]");
            }
        }
    }
}
