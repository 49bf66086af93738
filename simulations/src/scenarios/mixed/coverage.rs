//! Counts which features have acted on one route, and which have served requests during each
//! operator action.
//!
//! Each run writes that into its trace, and a sweep adds up the lines of all its runs.

use super::{
    calls::Call,
    features::{CACHE, FEATURES, Names, with_feature},
    known::KNOWN_FAILURES,
    ledger::{Arrival, Ledger, SpanKind},
    plan::{ACTIONS, ROUND, VIEW},
    routes::{Role, SLOTS},
    texts,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

/// The label in the host column of the trace lines that record coverage.
const COUNTED: &str = "counted";

/// A route with one of these sends no GET to a service, so its cache has nothing to store.
const NEVER_CACHED: [&str; 5] = [
    "enqueue",
    "redirect",
    "respond",
    "files.only",
    "request.method.write",
];

/// Writes the features of each route that have acted on a request, and those that have served one
/// during each action.
pub(super) fn write(ledger: &Ledger, known: &BTreeSet<&str>) {
    let mut routes = BTreeMap::<&Names, Names>::new();
    let mut met = BTreeMap::<&str, Names>::new();
    for call in ledger.calls.iter().filter(|call| call.is_served()) {
        let possible: BTreeSet<Option<&Names>> = ledger
            .routes_for(call)
            .into_iter()
            .map(|route| Some(&route?.features))
            .collect();
        let (Some(Some(features)), 1) = (possible.first(), possible.len()) else {
            continue;
        };

        routes.entry(features).or_default().extend(
            features
                .iter()
                .filter(|feature| has_acted(feature, call, ledger)),
        );

        for span in ledger
            .spans
            .iter()
            .filter(|span| (span.from..=span.until).contains(&call.sent))
        {
            if let SpanKind::Action(action) = span.kind {
                met.entry(action).or_default().extend(*features);
            }
        }
    }

    let words = |names: &Names| names.iter().copied().collect::<Vec<_>>().join(" ");
    for features in routes.values() {
        ledger
            .trace
            .line(COUNTED, format_args!("together: {}", words(features)));
    }

    for (action, features) in &met {
        ledger
            .trace
            .line(COUNTED, format_args!("{action}: {}", words(features)));
    }

    for what in known {
        ledger.trace.line(COUNTED, format_args!("known: {what}"));
    }
}

/// Whether a feature of its route has acted on a request that was served. Most act on every
/// request.
fn has_acted(feature: &str, call: &Call, ledger: &Ledger) -> bool {
    let arrival = call
        .answer
        .as_ref()
        .and_then(|answer| answer.created)
        .map(|made| &ledger.arrivals[made]);
    let is_of = |role| arrival.is_some_and(|arrival| arrival.role == role);
    let is_for_call = |arrival: &Arrival| {
        arrival.header("x-case").and_then(|case| case.parse().ok()) == Some(call.case)
    };

    match feature {
        "split" => is_of(Role::Side),
        "fallback" | "fallback.statuses" => is_of(Role::Fallback),
        "operations.service" => is_of(Role::Operation),
        "operations.refund" => call.is_refund(),
        "mcp" => call.mcp_session.is_some() && arrival.is_some(),
        "mirror" => ledger.mirrored.iter().any(is_for_call),
        "cache" | "cache.stale" => arrival.is_some_and(|arrival| !is_for_call(arrival)),
        _ if feature.starts_with("enqueue") || feature.starts_with("queue.") => {
            call.status() == Some(202)
        }
        _ => true,
    }
}

/// What the runs of a sweep have covered.
#[derive(Default)]
pub(crate) struct Coverage {
    /// The combinations that were tested: pairs of two features, or of an operator action and a
    /// feature.
    pairs: BTreeSet<(String, String)>,
    /// How many runs have met each known failure.
    known: BTreeMap<String, u64>,
    runs: u64,
}

impl Coverage {
    pub(crate) fn add(&mut self, trace: &str) {
        self.runs += 1;
        let marker = format!(" {COUNTED}  ");
        for (kind, rest) in trace
            .lines()
            .filter_map(|line| line.split_once(&marker)?.1.split_once(": "))
        {
            if kind == "known" {
                *self.known.entry(rest.to_owned()).or_default() += 1;
                continue;
            }

            let firsts = if kind == "together" { rest } else { kind };
            self.pairs.extend(firsts.split(' ').flat_map(|one| {
                rest.split(' ')
                    .map(move |other| (one.to_owned(), other.to_owned()))
            }));
        }
    }

    /// Returns a coverage report, and whether the coverage is sufficient. A sweep of `ROUND` seeds
    /// must cover all combinations.
    pub(crate) fn report(&self) -> (String, bool) {
        let names = || FEATURES.iter().map(|feature| feature.name);
        let pairs = names()
            .enumerate()
            .flat_map(|(at, one)| names().skip(at + 1).map(move |other| (one, other)));
        let pairs =
            pairs.filter(|(one, other)| !(NEVER_CACHED.contains(one) && CACHE.contains(other)));

        // Asking the product about each pair takes a minute without optimisation, so a shorter
        // sweep counts those that it refuses, too.
        let pairs: Vec<(&str, &str)> = pairs
            .filter(|(one, other)| self.runs < ROUND || can_stand_together(one, other))
            .collect();
        let meetings: Vec<(&str, &str)> = ACTIONS
            .into_iter()
            .chain([VIEW])
            .flat_map(|action| names().map(move |name| (action, name)))
            .collect();

        let mut text = String::new();
        let mut is_whole = true;
        for (what, all) in [
            ("pairs of features have acted on one route", pairs),
            ("pairs of action and feature have met", meetings),
        ] {
            let missing: Vec<String> = (all.iter().filter(|(one, other)| {
                !self.pairs.contains(&(one.to_string(), other.to_string()))
            }))
            .map(|(one, other)| format!("{one} + {other}"))
            .collect();
            let _ = writeln!(
                text,
                "{} of {} {what}",
                all.len() - missing.len(),
                all.len()
            );

            if self.runs >= ROUND && !missing.is_empty() {
                let _ = writeln!(text, "  missing: {}", missing.join(", "));
                is_whole = false;
            }
        }

        for what in KNOWN_FAILURES
            .iter()
            .map(|known| known.what)
            .collect::<BTreeSet<_>>()
        {
            let runs = self.known.get(what).copied().unwrap_or_default();
            let _ = writeln!(
                text,
                "known failure, in {runs} of {} runs: {what}",
                self.runs
            );
            is_whole &= runs > 0 || self.runs < ROUND;
        }

        (text, is_whole)
    }
}

fn can_stand_together(one: &'static str, other: &'static str) -> bool {
    let features = with_feature(&with_feature(&Names::new(), one), other);
    let reversed = with_feature(&with_feature(&Names::new(), other), one);
    (0..SLOTS.len())
        .any(|slot| texts::check(slot, &features).is_ok() || texts::check(slot, &reversed).is_ok())
}
