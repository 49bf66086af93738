//! Exchanges the caller's token (the subject token) for the one that a service needs (the exchanged
//! token). A request passes up to three functions:
//!
//! 1. `begin` asks the issuer right after admission, before an upload could outlast the subject
//!    token. The request keeps the result. A request that a file or the cache may answer skips this.
//! 2. `before_cache` refuses a caller that the issuer refuses. For a token that the issuer has
//!    accepted before, it waits only briefly.
//! 3. `attach` adds the token when the request is sent. Only here does an outage of the issuer fail the
//!    request. A fallback or a mirror gets its token here for the first time.

use crate::request::{
    rejection::{AuthenticationRejection, CredentialRefusal, Rejection},
    state::{
        admitted::{AdmittedRequest, ResolvedAction},
        caller_tokens::CallerTokens,
        context::RequestContext,
    },
};
use actors::credentials::{forgotten::ForgottenAnswers, token_verifier::TokenRefusal};
use config::CacheSharing;
use http::{HeaderMap, HeaderValue, header};
use live::snapshot::LiveService;
use outbound::upstream_credentials::{
    ExchangeContext, ExchangeError, Exchanged, Exchanger, SubjectToken, TOKEN_WAIT,
};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::timeout;

/// How long a request that the cache may answer waits for the issuer.
const CACHE_WAIT: Duration = Duration::from_secs(1);

/// What the exchange would do for a request, for `shoal explain`.
pub struct ExchangeProspect {
    pub token_url: Arc<str>,
    /// Whether the node has the service's token for this caller, and would not ask the issuer.
    pub is_cached: bool,
    pub rejection: Option<Rejection>,
}

/// Exchanges the caller's token for the service that admission has chosen, if that needs one.
pub(crate) async fn begin(
    admitted: &AdmittedRequest<'_>,
    may_be_cached: bool,
    context: &mut RequestContext,
) {
    let Some((service, _)) = chosen_exchange(admitted) else {
        return;
    };
    let route = &admitted.live_route.route;

    let exchanged = if admitted.identity.is_none() {
        Err(ExchangeError::Anonymous)
    } else if let Some(caller) = &context.caller_tokens {
        if route.files.is_some() || may_be_cached {
            return;
        }
        let total = route.deadlines_at(&service.service).total;
        let exchanged = exchange(service, caller, time_for_issuer(total, context)).await;
        exchanged.unwrap_or(Err(ExchangeError::Unavailable))
    } else {
        // The caller has another credential, such as an API key.
        Err(ExchangeError::Refused)
    };

    keep(service, exchanged, context);
}

fn keep(service: &LiveService, exchanged: Exchanged, context: &mut RequestContext) {
    let environment = &context.connection.environment;
    let kept = CallerTokens::get_or_insert(&mut context.caller_tokens, environment);
    kept.exchanged = Some((service.service.name.clone(), exchanged));
}

/// Returns how long a request with this total deadline may wait for the issuer.
fn time_for_issuer(total: Option<Duration>, context: &RequestContext) -> Duration {
    let Some(total) = total else {
        return TOKEN_WAIT;
    };

    let elapsed = context
        .world()
        .now()
        .saturating_duration_since(context.started());
    total.saturating_sub(elapsed).min(TOKEN_WAIT)
}

/// Exchanges the token of a request that the cache may answer, and refuses a caller that the issuer
/// refuses. During an outage of the issuer the cache may still answer a token that the issuer has
/// accepted before.
pub(crate) async fn before_cache(
    admitted: &AdmittedRequest<'_>,
    headers: &mut HeaderMap,
    context: &mut RequestContext,
) -> Result<(), Rejection> {
    let (Some((service, exchanger)), Some(caller)) =
        (chosen_exchange(admitted), &context.caller_tokens)
    else {
        return Ok(());
    };

    // A response may name `Authorization` in `Vary`. The exchanged token changes and may be
    // missing, so a hash of the subject token stands in until `attach` replaces it.
    let subject = exchanger.subject_among(&caller.tokens);
    if let Some(subject) = subject {
        headers.insert(header::AUTHORIZATION, subject.stand_in());
    }

    // With `per = "caller"`, only what was fetched for this very token can be found.
    let live = admitted.live_route;
    let finds_only_own = live
        .cache
        .as_ref()
        .is_some_and(|cache| cache.policy.per == CacheSharing::Caller);
    let is_known = finds_only_own || subject.is_some_and(|it| exchanger.was_granted(it));

    let mut within = time_for_issuer(live.route.deadlines_at(&service.service).total, context);
    if is_known && exchanger.is_failing() {
        within = Duration::ZERO;
    } else if is_known {
        within = within.min(CACHE_WAIT);
    }

    let exchanged = match kept_result(service, caller) {
        Some(kept) => Some(kept),
        None => exchange(service, caller, within).await,
    };

    match exchanged {
        Some(Ok(token)) => keep(service, Ok(token), context),
        Some(Err(ExchangeError::Unavailable)) if is_known => {
            keep(service, Err(ExchangeError::Unavailable), context);
        }
        Some(Err(why)) => return Err(why.into()),
        None if is_known => {}
        None => return Err(ExchangeError::Unavailable.into()),
    }
    Ok(())
}

/// Gives a request the service's token for its caller. Waits at most `within` for the issuer.
pub(super) async fn attach(
    service: &Arc<LiveService>,
    caller: Option<&Arc<CallerTokens>>,
    headers: &mut HeaderMap,
    within: Duration,
) -> Result<(), Rejection> {
    let caller = caller.ok_or(ExchangeError::Refused)?;
    let token = match kept_result(service, caller) {
        Some(exchanged) => exchanged?,
        None => exchange(service, caller, within)
            .await
            .ok_or(ExchangeError::Unavailable)??,
    };

    headers.insert(header::AUTHORIZATION, token.authorization.clone());
    Ok(())
}

/// Drops the exchanged token in `sent` from the cache, because an endpoint has answered it with
/// 401. The next request then gets a new one.
pub(super) fn note_refusal(service: &LiveService, caller: &CallerTokens, sent: &HeaderMap) {
    if let Some(exchanger) = exchanger_of(service)
        && let Some(subject) = exchanger.subject_among(&caller.tokens)
        && let Some(token) = sent.get(header::AUTHORIZATION)
    {
        let environment = &caller.environment;
        let forgotten = &environment.keys.issued.forgotten;
        exchanger.note_refusal(subject, token, forgotten, environment.world.wall_time());
    }
}

/// Picks the subject token for this service from the tokens that a caller has shown.
pub(crate) fn subject_for<'t>(
    service: &LiveService,
    tokens: &'t [SubjectToken],
) -> Option<&'t SubjectToken> {
    exchanger_of(service)?.subject_among(tokens)
}

/// Predicts the exchange without asking the issuer. `None` if the request needs none.
///
/// `forgotten` has the callers whose cached tokens an operator has dropped with `auth forget`.
pub fn prospect(
    admitted: &AdmittedRequest<'_>,
    tokens: &[SubjectToken],
    forgotten: &ForgottenAnswers,
    wall: SystemTime,
) -> Option<ExchangeProspect> {
    let (_, exchanger) = chosen_exchange(admitted)?;
    let cached = if admitted.identity.is_none() {
        Some(Err(ExchangeError::Anonymous))
    } else if let Some(subject) = exchanger.subject_among(tokens) {
        exchanger.cached(subject, forgotten, wall)
    } else {
        Some(Err(ExchangeError::Refused))
    };

    Some(ExchangeProspect {
        token_url: exchanger.settings.token_url.clone(),
        is_cached: matches!(cached, Some(Ok(_))),
        rejection: cached.and_then(Result::err).map(Rejection::from),
    })
}

fn chosen_exchange<'a>(
    admitted: &AdmittedRequest<'a>,
) -> Option<(&'a Arc<LiveService>, &'a Exchanger)> {
    let ResolvedAction::Forward(target) = &admitted.action else {
        return None;
    };
    if admitted.live_route.route.sets_authorization() {
        return None;
    }

    let service = &target.to.service;
    Some((service, exchanger_of(service)?))
}

fn exchanger_of(service: &LiveService) -> Option<&Exchanger> {
    service.credentials.as_ref()?.exchanger()
}

/// Returns the result of [`begin`] if it is for this service, and its token has not run out during
/// a long upload.
fn kept_result(service: &LiveService, caller: &CallerTokens) -> Option<Exchanged> {
    let (kept_for, exchanged) = caller.exchanged.as_ref()?;
    let wall = caller.environment.world.wall_time();
    let has_ended = exchanged.as_ref().is_ok_and(|token| token.ends <= wall);
    if *kept_for != service.service.name || has_ended {
        return None;
    }

    Some(exchanged.clone())
}

/// Returns `None` if the issuer has not answered `within` this time.
async fn exchange(
    service: &Arc<LiveService>,
    caller: &Arc<CallerTokens>,
    within: Duration,
) -> Option<Exchanged> {
    let (Some(exchanger), Some(subject)) =
        (exchanger_of(service), subject_for(service, &caller.tokens))
    else {
        return Some(Err(ExchangeError::Refused));
    };

    let environment = &caller.environment;
    let forgotten = &environment.keys.issued.forgotten;
    if let Some(cached) = exchanger.cached(subject, forgotten, environment.world.wall_time()) {
        return Some(cached);
    }

    // Other requests may share the call, so it goes on when this one gives up.
    let call = tokio::spawn(ask(service.clone(), subject.clone(), caller.clone()));
    timeout(within, call).await.ok()?.ok()
}

async fn ask(
    service: Arc<LiveService>,
    subject: SubjectToken,
    caller: Arc<CallerTokens>,
) -> Exchanged {
    let environment = &caller.environment;
    let context = ExchangeContext {
        service: &service.service.name,
        outbound: &environment.pages.outbound,
        metrics: &environment.telemetry.metrics,
        forgotten: &environment.keys.issued.forgotten,
    };

    let exchanger = exchanger_of(&service).ok_or(ExchangeError::Refused)?;
    exchanger.ask(&subject, context).await
}

impl From<ExchangeError> for Rejection {
    fn from(error: ExchangeError) -> Self {
        // Clients get or renew a token after a 401 (RFC 6750, section 3.1).
        let (why, challenge) = match error {
            ExchangeError::Refused => return Self::NotExchanged,
            ExchangeError::Unavailable => return Self::NoCredentials,
            ExchangeError::Anonymous => (None, r#"Bearer realm="shoal""#),
            ExchangeError::Expired => (
                Some(CredentialRefusal::Token(TokenRefusal::Expired {
                    seconds_ago: 0,
                })),
                r#"Bearer realm="shoal", error="invalid_token""#,
            ),
        };

        Self::Unidentified(AuthenticationRejection {
            why,
            challenges: vec![HeaderValue::from_static(challenge)],
        })
    }
}
