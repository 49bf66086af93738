//! Runs the lookups of an admitted request, and then the parts of admission that read their
//! results.
//!
//! A lookup starts as soon as those that it reads have ended, so all others run at the same time.
//! `request` builds what a lookup sends, and `fetch` gets and parses its response.

mod fetch;
mod request;

use self::fetch::{Ended, Failure};
use crate::{
    live::{auth::HeaderEdit, snapshot::LiveLookup},
    request::{
        admit::{
            action::{self, ReceivedTarget},
            conditions,
        },
        rejection::Rejection,
        state::{
            admitted::{AdmittedRequest, ResolvedAction},
            context::RequestContext,
            lookup_results::LookupResults,
        },
    },
    telemetry::{otlp::CallPurpose, rule_notes::LookupResult},
};
use config::LookupFailure;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{HeaderName, HeaderValue, request::Parts};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// Names the lookups without which a response was made.
const X_SHOAL_INCOMPLETE: HeaderName = HeaderName::from_static("x-shoal-incomplete");

pub(super) async fn run(
    admitted: &mut AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let evaluated = admitted.checked.evaluated.get_or_insert_default();
    evaluated.lookups = Some(LookupResults::new(admitted.live_route.route.lookups()));

    let began = context.world().now();
    let ended = match time_left(admitted, context) {
        Some(left) => timeout(left, run_all(admitted, parts, context))
            .await
            .unwrap_or(Err(Rejection::DeadlinePassed)),
        None => run_all(admitted, parts, context).await,
    };

    let now = context.world().now();
    let waited = now.saturating_duration_since(began);
    context.attempts.count_as_waited(waited, now);
    ended?;

    conditions::evaluate_after_lookups(admitted, parts, context)?;
    resolve_target_again(admitted, parts, context)
}

/// Returns what is left of the route's `total` deadline, if it has one.
fn time_left(admitted: &AdmittedRequest<'_>, context: &RequestContext) -> Option<Duration> {
    let ResolvedAction::Forward(target) = &admitted.action else {
        return None;
    };

    let route = &admitted.live_route.route;
    let total = route.deadlines_at(&target.to.service.service).total?;
    Some((context.started() + total).saturating_duration_since(context.world().now()))
}

/// Runs all lookups of the route. The first that ends the request cancels the others.
async fn run_all(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let results = admitted.checked.lookups().expect("`run` has made them");
    let mut waiting = Vec::new();
    for config in admitted.live_route.route.lookups() {
        let lookup = context.snapshot.lookup(&config.name);
        waiting.push(Arc::clone(lookup.ok_or(Rejection::LookupFailed)?));
    }

    let mut running = FuturesUnordered::new();
    loop {
        let is_ready = |lookup: &mut Arc<LiveLookup>| {
            let mut needs = lookup.config.needs.iter();
            needs.all(|need| results.has_ended(need))
        };
        for lookup in waiting.extract_if(.., is_ready) {
            let name = &lookup.config.name;
            let trace = context.begin_call(CallPurpose::Lookup, name, &parts.headers);
            let mut own = context.for_lookup(&lookup.route, parts);
            running.push(async move {
                let ended = fetch::run(&lookup, admitted, parts, trace, &mut own).await;
                (lookup, ended)
            });
        }

        let Some((lookup, ended)) = running.next().await else {
            break;
        };
        conclude(&lookup, ended, results, context)?;
    }

    // `check` refuses cycles, so none can be left.
    if waiting.is_empty() {
        Ok(())
    } else {
        Err(Rejection::LookupFailed)
    }
}

/// Records how a lookup has ended, and decides whether the request goes on.
fn conclude(
    lookup: &LiveLookup,
    ended: Ended,
    results: &LookupResults,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let config = &lookup.config;
    let result = ended.result();
    lookup.count(result);
    context.end_call(
        &config.name,
        result.as_str(),
        result == LookupResult::Failed,
    );
    let notes = context.report.rules.get_or_insert_default();
    notes.lookups.push((config.name.clone(), result));

    let failure = match ended {
        Ended::Answered { value, .. } => {
            results.set(&config.name, Some(value));
            return Ok(());
        }
        Ended::Refused { status, headers } => {
            context.service_edits.extend(headers);
            return Err(Rejection::LookupStatus(status));
        }
        Ended::Failed(failure) => failure,
    };

    let goes_on = config.failure == LookupFailure::Pass && !failure.is_forced_by_caller();
    if !goes_on || notes.lookup_error.is_none() {
        notes.lookup_error = Some(format!("{}: {failure}", config.name));
        notes.lookup_service = Some(config.service.clone());
    }

    if !goes_on {
        return Err(match failure {
            Failure::Value(rejection) => rejection,
            _ => Rejection::LookupFailed,
        });
    }

    results.set(&config.name, None);
    if let Ok(name) = HeaderValue::from_str(&config.name) {
        let edit = HeaderEdit::Add(X_SHOAL_INCOMPLETE, name);
        context.service_edits.push(edit);
    }
    Ok(())
}

/// Makes the path and query for the route's service again, now with the values of the lookups.
fn resolve_target_again(
    admitted: &mut AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let ResolvedAction::Forward(target) = &mut admitted.action else {
        return Ok(());
    };

    let sent = ReceivedTarget {
        uri: &parts.uri,
        declared_length: None,
    };
    let (live, identity) = (admitted.live_route, admitted.identity.as_deref());
    let checked = &admitted.checked;
    let again = action::forward_target(live, target.to, checked, identity, parts, sent, context)
        .inspect_err(|why| {
            let notes = context.report.rules.get_or_insert_default();
            notes.lookup_error = Some(why.detail().into_owned());
        })?;

    target.path = again.path;
    Ok(())
}
