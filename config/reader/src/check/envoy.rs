//! Checks the limits that count Envoy rate limit descriptors, and the listeners that answer Envoy's
//! rate limit calls.
//!
//! A descriptor is the list of keys and values by which Envoy describes a request, such as
//! `["generic_key=api", "remote_address"]`. An entry without a value matches any value.

use super::{ConfigDefinitions, Definitions, span_of};
use crate::file::{
    ConfigReader,
    limit::{EnvoyTable, LimitTable},
    value::LimitBackendKeyword,
};
use config::{
    ClientAuth, DescriptorEntry, DescriptorTable, EnvoyMatch, Limit, LimitName, ListenerConfig,
    descriptor_table::ENTRIES_MAX,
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

    let domain = envoy.domain.as_ref()?;
    let written = envoy.descriptor.as_ref()?;
    if domain.is_empty() {
        r.problems
            .error(codes::EMPTY, domain.at, "`domain` must not be empty")
            .help("use the `domain` from Envoy's rate limit filter");
    }

    if !(1..=ENTRIES_MAX).contains(&written.0.len()) && envoy.meta.has_valid(&["descriptor"]) {
        let problem = r.problems.error(
            codes::OUT_OF_RANGE,
            written.at,
            format!("`descriptor` must have between 1 and {ENTRIES_MAX} entries"),
        );
        problem.help(
            "add one entry per Envoy rate limit action, for example [\"generic_key=api\", \
             \"remote_address\"]",
        );
    }

    let descriptor: Vec<_> = written.0.iter().map(|text| entry(text, envoy, r)).collect();
    check_shared_and_shown(envoy, &descriptor, r);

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

/// Checks that the keys in `shared` and `show` name entries whose value varies.
fn check_shared_and_shown(
    envoy: &EnvoyTable,
    descriptor: &[DescriptorEntry],
    r: &mut ConfigReader<'_>,
) {
    // The default of `show` is exempt, because it is not written for this descriptor.
    let shown = if envoy.meta.is_written("show") {
        &envoy.show[..]
    } else {
        &[]
    };

    for key in envoy.shared.iter().chain(shown) {
        let has_entry = descriptor
            .iter()
            .any(|entry| entry.key == key.value && takes_several_values(entry.value.as_deref()));
        if !has_entry {
            let message = format!(
                "`descriptor` has no entry `{}` that can match more than one value",
                key.value
            );
            r.problems
                .error(codes::BAD_KEY, key.at, message)
                .help("use the key of an entry that has no value, or whose value contains `*`");
        }
    }
}

fn takes_several_values(value: Option<&str>) -> bool {
    value.is_none_or(|value| value.contains('*'))
}

fn entry(
    text: &Spanned<Arc<str>>,
    envoy: &EnvoyTable,
    r: &mut ConfigReader<'_>,
) -> DescriptorEntry {
    let (key, value) = match text.split_once('=') {
        Some((key, value)) => (key, Some(value)),
        None => (&*text.value, None),
    };
    if key.is_empty() || key.trim() != key || value == Some("") {
        let problem = r
            .problems
            .error(codes::BAD_KEY, text.at, "invalid descriptor entry");
        problem.help("use `KEY=VALUE` with no spaces around `=`, or just `KEY` to match any value");
    }

    // Each value gets a counter of its own, unless `shared` makes all values share one.
    let is_counted =
        takes_several_values(value) && !envoy.shared.iter().any(|shared| *shared.value == *key);
    let is_shown = is_counted && envoy.show.iter().any(|shown| *shown.value == *key);
    DescriptorEntry {
        key: key.into(),
        value: value.map(Arc::from),
        is_counted,
        is_shown,
    }
}

/// Reports the keys of a limit that cannot be combined with `envoy`, or with its `verdict`.
fn check_conflicts(envoy: &Spanned<EnvoyTable>, table: &LimitTable, r: &mut ConfigReader<'_>) {
    const NO_WAITING: &str = "`strict` and `backend = \"redis\"` cannot be used with `envoy`: \
                              Envoy times out after 20ms, so each node must decide locally";
    const COUNTS_NOTHING: &str = "this key cannot be used with `verdict`: the limit always \
                                  returns that verdict and does not count requests";

    // Each key with its location, and the reason why it conflicts.
    let mut conflicts = Vec::new();
    if table.meta.is_written("key") {
        let message = "`key` cannot be used with `envoy`: the limit is keyed by its descriptor \
                       values";
        conflicts.push(("key", table.key.at, message));
    }
    if table.meta.is_written("missing") {
        let message = "`missing` cannot be used with `envoy`: a descriptor with a missing entry \
                       never matches";
        conflicts.push(("missing", table.missing.at, message));
    }
    if let Some(plan) = &table.plan {
        let message = "`plan` cannot be used with `envoy`: to limit by plan, have Envoy send the \
                       plan as a descriptor entry";
        conflicts.push(("plan", plan.at, message));
    }
    if let Some(concurrent) = &table.concurrent {
        let message = "`concurrent` cannot be used with `envoy`: Envoy does not report when a \
                       request completes";
        conflicts.push(("concurrent", concurrent.at, message));
    }
    if let Some(strict) = &table.strict {
        conflicts.push(("strict", strict.at, NO_WAITING));
    }
    if table.backend.value == LimitBackendKeyword::Redis {
        conflicts.push(("backend", table.backend.at, NO_WAITING));
    }

    if envoy.verdict.is_some() {
        let amounts = [
            ("rate", span_of(&table.rate)),
            ("burst", span_of(&table.burst)),
            ("quota", span_of(&table.quota)),
        ];
        for (key, at) in amounts {
            if let Some(at) = at {
                conflicts.push((key, at, COUNTS_NOTHING));
            }
        }

        if envoy.reported.value {
            conflicts.push(("reported", envoy.reported.at, COUNTS_NOTHING));
        }
        if envoy.by_override.value {
            conflicts.push(("by_override", envoy.by_override.at, COUNTS_NOTHING));
        }
    }

    for (key, at, message) in conflicts {
        r.problems
            .error(codes::EXCLUSIVE_KEYS, at, message)
            .help(format!("remove `{key}`"))
            .also(envoy.at);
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
                "the Envoy rate limit service uses gRPC, which requires HTTP/2",
            )
            .help("add \"h2\" to `http`");
    }

    let knows_callers = listener
        .tls
        .as_ref()
        .is_some_and(|tls| tls.client_auth == ClientAuth::Required);
    let is_local = listener
        .bind
        .iter()
        .all(|address| address.ip().is_loopback());

    if !knows_callers && !is_local {
        let message = format!(
            "listener `{}` does not authenticate Envoy, so anyone who can reach it could exhaust \
             every client's limits",
            listener.name
        );
        let problem = r.problems.error(codes::ENVOY_EXPOSED, at, message);
        problem.help(
            "require client certificates with `tls = { cert = \"…\", key = \"…\", client_ca = \
             \"…\" }`, or bind to 127.0.0.1",
        );
    }
}

/// Whether any listener answers Envoy. A listener with errors is assumed to.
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
    // No route names these limits, and they must not be reported as unused.
    known.limits.use_where(|limit| limit.envoy.is_some());

    warn_if_not_served(known, r);
    check_descriptors(&known.limits, r);
}

fn warn_if_not_served(known: &ConfigDefinitions, r: &mut ConfigReader<'_>) {
    let first_limit = known
        .limits
        .valid()
        .find(|(_, limit)| limit.envoy.is_some());
    if let Some((at, _)) = first_limit
        && !r.is_for_any_node
        && !is_served(known)
    {
        let message = "limits with `envoy` have no effect: no listener serves the Envoy rate limit \
                       API";
        r.problems
            .warning(codes::UNUSED, at, message)
            .help("add `serve = [\"envoy_ratelimit\"]` to a listener");
    }
}

/// Reports two limits with the same descriptor, and wrong names in `replaces`.
fn check_descriptors(limits: &Definitions<Limit>, r: &mut ConfigReader<'_>) {
    let mut table = DescriptorTable::default();
    for (position, defined) in limits.all.iter().enumerate() {
        let Some(limit) = &defined.value else {
            continue;
        };
        let Some(envoy) = &limit.envoy else {
            continue;
        };

        if let Some(earlier) = table.insert(position, limit) {
            let earlier = &limits.all[earlier];
            let message = format!(
                "limits `{}` and `{}` have the same descriptor",
                earlier.name, defined.name
            );
            let help = "remove one of the limits, or configure Envoy to send a second descriptor \
                        with a different `generic_key`";
            r.problems
                .error(codes::CONTRADICTION, defined.at, message)
                .help(help)
                .also(earlier.at);
        }

        for replaced in &envoy.replaces {
            if *replaced == limit.name || !is_in_domain(replaced, &envoy.domain, limits) {
                let message = format!(
                    "`replaces` refers to `{replaced}`, which is not another limit in domain `{}`",
                    envoy.domain
                );
                r.problems
                    .error(codes::UNKNOWN_LIMIT, defined.at, message)
                    .help("use the name of another [limit.NAME] section in the same domain");
            }
        }
    }
}

/// Whether a limit of this name counts descriptors of this domain. One with errors is assumed to.
fn is_in_domain(name: &LimitName, domain: &str, limits: &Definitions<Limit>) -> bool {
    let Some(definition) = limits.get(name.as_str()) else {
        return false;
    };
    let Some(limit) = &definition.value else {
        return true;
    };

    limit
        .envoy
        .as_ref()
        .is_some_and(|envoy| *envoy.domain == *domain)
}
