//! Runs the lookups of an admitted request, and then the parts of admission that read their
//! results.
//!
//! A lookup starts as soon as those that it reads have ended, so all others run at the same time.
//! `request` builds what a lookup sends, `fetch` gets and parses its response, and `needed_values`
//! finds what the route lacks afterwards.

mod fetch;
mod needed_values;
mod request;

use self::fetch::{Ended, Failure};
use crate::request::{
    admit::{
        action::{self, ReceivedTarget},
        conditions,
    },
    features::conditions::ConditionHooks,
    finish::privacy::FOR_CDNS,
    rejection::Rejection,
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        context::RequestContext,
        facts::RequestFacts,
        head::Arrival,
        lookup_results::LookupResults,
    },
};
use config::{GivenAnswers, LookupConfig, LookupFailure, Route};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use live::{auth::HeaderEdit, snapshot::LiveLookup};
use std::{sync::Arc, time::Duration};
use telemetry::{otlp::CallPurpose, rule_notes::LookupResult};
use tokio::time::timeout;

/// Names the lookups without which a response was made.
const X_MISSING_LOOKUPS: HeaderName = HeaderName::from_static("x-missing-lookups");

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

    complete(admitted, parts, context).map_err(|(rejection, note)| {
        if note.is_some() {
            context.report.rules.get_or_insert_default().lookup_error = note;
        }
        rejection
    })
}

/// Runs the lookups as [`run`] does, with the answers that a test gives. `Err` names a lookup that
/// would have to be sent.
pub fn run_given(
    admitted: &mut AdmittedRequest<'_>,
    (parts, arrival): (&Parts, &Arrival<'_, '_>),
    answers: &GivenAnswers,
    hooks: &mut impl ConditionHooks,
) -> Result<Result<(), Rejection>, Arc<str>> {
    let route = &admitted.live_route.route;
    let evaluated = admitted.checked.evaluated.get_or_insert_default();
    evaluated.lookups = Some(LookupResults::new(route.lookups()));
    let results = admitted.checked.lookups().expect("they were just made");

    let is_next = |config: &&Arc<LookupConfig>| {
        !results.has_ended(&config.name) && config.needs.iter().all(|it| results.has_ended(it))
    };
    while let Some(config) = route.lookups().iter().find(is_next) {
        let name = &config.name;
        let Some(lookup) = arrival.snapshot.lookup(name) else {
            return Ok(Err(Rejection::LookupFailed));
        };

        let values = request::Values {
            admitted,
            parts,
            listener: &arrival.connection.listener.name,
            facts: &*hooks,
        };
        let ended = match values.request(lookup, HeaderMap::new()) {
            Ok(_) => fetch::judge_given(lookup, answers.get(name).ok_or(name.clone())?, admitted),
            Err(failure) => Err(failure),
        };

        match ended.unwrap_or_else(Ended::Failed) {
            Ended::Answered { value, .. } => results.set(name, Some(value)),
            Ended::Refused { status, .. } => return Ok(Err(Rejection::LookupStatus(status))),
            Ended::Failed(why) if goes_on(config, &why, admitted) => results.set(name, None),
            Ended::Failed(why) => return Ok(Err(why.into_rejection())),
        }
    }

    Ok(complete(admitted, parts, hooks).map_err(|(rejection, _)| rejection))
}

/// Runs the parts of admission that read lookups. A rejection may come with a note for the log.
fn complete(
    admitted: &mut AdmittedRequest<'_>,
    parts: &Parts,
    hooks: &mut impl ConditionHooks,
) -> Result<(), (Rejection, Option<String>)> {
    conditions::evaluate_after_lookups(admitted, parts, hooks).map_err(|why| (why, None))?;
    if let Some(missing) = needed_values::first_missing(admitted, parts, hooks) {
        let note = format!("no usable value for {}", missing.value);
        return Err((missing.rejection, Some(note)));
    }

    resolve_target_again(admitted, parts, hooks).map_err(|why| {
        let note = why.detail().into_owned();
        (why, Some(note))
    })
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
        conclude(&lookup, ended, admitted, context)?;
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
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let results = admitted.checked.lookups().expect("`run` has made them");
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

    let goes_on = goes_on(config, &failure, admitted);
    if !goes_on || notes.lookup_error.is_none() {
        notes.lookup_error = Some(format!("{}: {failure}", config.name));
        notes.lookup_service = (result == LookupResult::Failed).then(|| config.service.clone());
    }

    if !goes_on {
        return Err(failure.into_rejection());
    }

    results.set(&config.name, None);
    if let Ok(name) = config::header_text(&config.name) {
        context.service_edits.extend([
            HeaderEdit::Add(X_MISSING_LOOKUPS, name),
            HeaderEdit::Set(header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        ]);
        context
            .service_edits
            .extend(FOR_CDNS.map(HeaderEdit::Remove));
    }
    Ok(())
}

/// Whether the request goes on without a lookup that has failed.
fn goes_on(config: &LookupConfig, failure: &Failure, admitted: &AdmittedRequest<'_>) -> bool {
    let results = admitted.checked.lookups().expect("`run` has made them");

    // A route may allow for the outage of a guard, which a caller must not be able to feign.
    let has_needs = config.needs.iter().all(|it| results.whole(it).is_some());
    let may_be_feigned = failure.is_withheld_by_caller()
        || (failure.is_of_expression() && has_needs)
        || failure.is_rejection_by_service();
    let is_evaded = failure.is_forced_by_caller()
        || (may_be_feigned && is_guard(config, &admitted.live_route.route));

    config.failure == LookupFailure::Pass && !is_evaded
}

/// Whether a lookup's answer may refuse a request: by its status, through a condition, or through
/// another lookup that reads it.
fn is_guard(lookup: &LookupConfig, route: &Route) -> bool {
    let mut read_by_conditions = route.conditions().iter().flat_map(|it| it.lookups());
    let mut others = route.lookups().iter();

    !lookup.pass_statuses.is_empty()
        || read_by_conditions.any(|name| *name == lookup.name)
        || others.any(|other| other.needs.contains(&lookup.name) && is_guard(other, route))
}

/// Makes the path and query for the route's service again, now with the values of the lookups.
fn resolve_target_again(
    admitted: &mut AdmittedRequest<'_>,
    parts: &Parts,
    facts: &mut impl RequestFacts,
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
    let again = action::forward_target(live, target.to, checked, identity, parts, sent, facts)?;

    target.path = again.path;
    Ok(())
}
