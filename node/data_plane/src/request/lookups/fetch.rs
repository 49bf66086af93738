//! Gets the response of one lookup, from the cache or from its service, and parses it.

use super::request::Values;
use crate::request::{
    features::{
        bodies,
        cache::{self, StoredBodyId},
        overload, whole_response,
    },
    rejection::{Rejection, ValueRefusal},
    send::forward::ForwardContext,
    state::{
        admitted::AdmittedRequest,
        context::RequestContext,
        lookup_results::LookupValues,
        prepared::{Outgoing, PreparedForward},
        response_body::{ResponseBody, ResponseError},
    },
};
use ::bodies::{
    content_head::ContentHead,
    fault::BodyFault,
    looked_up::{LookedUp, LookupUse},
    memory::{MemoryBudget, ReservedMemory},
};
use ::cache::{
    outcome::CacheResult,
    store::{Item, looked_up_key},
};
use actors::service::choice::Affinity;
use bytes::Bytes;
use config::{GivenAnswer, LookupConfig, ValueTemplatePart};
use http::{HeaderMap, Response, StatusCode, header, request::Parts};
use live::{auth::HeaderEdit, snapshot::LiveLookup};
use std::{sync::Arc, time::Duration};
use telemetry::rule_notes::LookupResult;
use tokio::time::timeout;

/// How much later than its attempts a lookup times out. They end first, so that a timeout counts
/// against the endpoint.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(2);

pub(super) enum Ended {
    Answered {
        value: LookupValues,
        is_cached: bool,
    },
    /// The service has answered with one of `pass_statuses`.
    Refused {
        status: StatusCode,
        /// What the caller needs to try again.
        headers: Vec<HeaderEdit>,
    },
    Failed(Failure),
}

/// No variant contains a value of the request or the response.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// A placeholder has no usable value. The rejection is for a lookup that the route needs.
    #[error("{}", .0.detail())]
    Value(Rejection),
    #[error("an expression failed: {0}")]
    Expression(String),
    #[error("an expression has no value")]
    NoValue,
    #[error("{} ({})", .0.title(), .0.code())]
    Forward(Rejection),
    #[error("no complete response within `timeout`")]
    TimedOut,
    #[error("the service responded with status {}", .0.as_u16())]
    Status(StatusCode),
    #[error("the response is larger than `max_body`, or cannot be decompressed")]
    TooLarge,
    #[error("{0}")]
    Body(BodyFault),
}

impl Ended {
    pub(super) fn result(&self) -> LookupResult {
        match self {
            Self::Answered {
                is_cached: true, ..
            } => LookupResult::Cached,
            Self::Answered { .. } => LookupResult::Fetched,
            Self::Refused { .. } => LookupResult::Refused,
            Self::Failed(Failure::Value(_) | Failure::NoValue) => LookupResult::Skipped,
            Self::Failed(_) => LookupResult::Failed,
        }
    }
}

impl Failure {
    pub(super) fn into_rejection(self) -> Rejection {
        match self {
            Self::Value(rejection) => rejection,
            _ => Rejection::LookupFailed,
        }
    }

    fn refusal(&self) -> Option<&ValueRefusal> {
        match self {
            Self::Value(Rejection::Value(refusal)) => Some(refusal),
            _ => None,
        }
    }

    /// Whether the caller has sent no such value. A header is then left out, as on a route.
    pub(super) fn is_missing_of_caller(&self) -> bool {
        match self.refusal() {
            Some(ValueRefusal::Missing(value)) => !matches!(value, ValueTemplatePart::Lookup(_)),
            _ => matches!(self, Self::NoValue),
        }
    }

    /// Whether the caller's request or credential lacks a value that the lookup needs.
    pub(super) fn is_withheld_by_caller(&self) -> bool {
        self.refusal().is_some() && self.is_missing_of_caller()
    }

    pub(super) fn is_of_expression(&self) -> bool {
        matches!(self, Self::Expression(_) | Self::NoValue)
    }

    /// Whether the service is up and has rejected this very request, for example for its length.
    pub(super) fn is_rejection_by_service(&self) -> bool {
        let Self::Status(status) = self else {
            return false;
        };

        // These say that there is no such thing. A 429 is no outage, because a caller can use up
        // its own allowance at the service.
        status.is_client_error() && ![404, 410].contains(&status.as_u16())
    }

    /// Whether the caller has sent a value that cannot be used. `failure = "pass"` does not apply
    /// then, or anybody could get past the lookup.
    pub(super) fn is_forced_by_caller(&self) -> bool {
        match self.refusal() {
            Some(ValueRefusal::NoSegment(value)) => !matches!(value, ValueTemplatePart::Lookup(_)),
            Some(_) => false,
            None => matches!(self, Self::Value(_)),
        }
    }
}

/// Runs a lookup for the request `admitted`. `context` is the lookup's own, and `trace` has the
/// headers of its span.
pub(super) async fn run(
    lookup: &LiveLookup,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    trace: HeaderMap,
    context: &mut RequestContext,
) -> Ended {
    let within = lookup.config.timeout + TIMEOUT_MARGIN;
    let fetching = async {
        let response = response(lookup, admitted, parts, trace, context).await?;
        judge(lookup, response, admitted, context).await
    };

    let ended = timeout(within, fetching).await;
    ended
        .unwrap_or(Err(Failure::TimedOut))
        .unwrap_or_else(Ended::Failed)
}

async fn response(
    lookup: &LiveLookup,
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    trace: HeaderMap,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Failure> {
    let values = Values {
        admitted,
        parts,
        listener: &context.connection.settings.listener.name,
        facts: &*context,
    };
    let to = Outgoing {
        route: &lookup.route,
        destination: lookup.destination(),
        affinity: Affinity::None,
    };
    let forward = PreparedForward {
        request: to.build(values.request(lookup, trace)?),
        to,
        call: None,
        sent: None,
    };

    let answer = match cache::answer_lookup(&lookup.config, &forward, admitted, context).await {
        Ok(Some(response)) => Ok(response),
        Ok(None) => send(forward, admitted, context).await,
        Err(rejection) => Err(rejection),
    };

    let status = answer
        .as_ref()
        .map_or_else(Rejection::status, Response::status);
    context.report.status = Some(status);
    answer.map_err(Failure::Forward)
}

async fn send(
    forward: PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<Response<ResponseBody>, Rejection> {
    overload::check_before_fetch(&forward, admitted, context)?;

    let PreparedForward { to, request, .. } = forward;
    let path = request.path.clone();
    let environment = &context.connection.environment;
    let sending = ForwardContext::own(&environment.world, &mut context.attempts);
    let of_request = (&**context.snapshot, &context.report.request_id);

    let answer = to.send_built(request, of_request, sending).await;
    let answered = answer.as_ref().map(Response::status);
    to.count_outcome("a lookup", &path, answered, environment);
    answer
}

async fn judge(
    lookup: &LiveLookup,
    mut response: Response<ResponseBody>,
    admitted: &AdmittedRequest<'_>,
    context: &mut RequestContext,
) -> Result<Ended, Failure> {
    let config = &lookup.config;
    let status = response.status();

    let used = use_by(admitted, config);

    let stored = response.extensions().get::<StoredBodyId>();
    let stored = stored.map(|body| (looked_up_key(body.id, used.fingerprint()), body.route));
    if status.is_success()
        && let Some((key, _)) = stored
        && let Some(Item::LookedUp(values, _)) = context.environment().cache.store.get(key)
    {
        return Ok(answered(values, None, context));
    }

    // The body of an error is read too, so that its connection can be used again.
    let body = read_in_time(config, &mut response, context).await;
    if config.pass_statuses.contains(&status.as_u16()) {
        let mut headers = Vec::new();
        for name in [header::WWW_AUTHENTICATE, header::RETRY_AFTER] {
            let values = response.headers().get_all(&name).iter().cloned();
            headers.extend(values.map(|value| HeaderEdit::Add(name.clone(), value)));
        }
        return Ok(Ended::Refused { status, headers });
    }
    if !status.is_success() {
        return Err(Failure::Status(status));
    }

    let head = ContentHead::from_headers(response.headers());
    let memory = context.environment().bodies.memory.clone();
    let parse = move |body: &[u8]| used.parse(body, &head, &memory);
    let parsed = bodies::work_on(body?, parse, context).await;
    let (values, memory) = parsed.map_err(Failure::Body)?;

    let values = Arc::new(values);
    if let Some((key, route)) = stored {
        let store = &context.environment().cache.store;
        store.insert(key, Item::LookedUp(values.clone(), route));
    }
    Ok(answered(values, Some(memory), context))
}

/// Judges the answer that a test gives, as [`judge`] does a service's.
pub(super) fn judge_given(
    lookup: &LiveLookup,
    given: &GivenAnswer,
    admitted: &AdmittedRequest<'_>,
) -> Result<Ended, Failure> {
    let (config, status) = (&lookup.config, given.status);
    if config.pass_statuses.contains(&status.as_u16()) {
        let headers = Vec::new();
        return Ok(Ended::Refused { status, headers });
    }
    if !status.is_success() {
        return Err(Failure::Status(status));
    }
    if given.body.len() as u64 > config.max_body.0 {
        return Err(Failure::TooLarge);
    }

    let head = ContentHead::from_headers(&given.headers);
    let parsed = use_by(admitted, config).parse(&given.body, &head, &MemoryBudget::default());
    let value = LookupValues {
        values: Arc::new(parsed.map_err(Failure::Body)?.0),
        _memory: None,
    };
    Ok(Ended::Answered {
        value,
        is_cached: false,
    })
}

fn use_by(admitted: &AdmittedRequest<'_>, config: &Arc<LookupConfig>) -> LookupUse {
    // The request may begin at a fallback of its route, and go on to another.
    let routes = [admitted.primary_route, admitted.live_route];
    let reads = routes.map(|live| live.route.named_headers.lookup_reads());
    LookupUse::new(config, reads.into_iter().flatten())
}

/// Reads the body. Unlike a route's `total`, which a slow caller can use up, a lookup's `timeout`
/// counts against an endpoint that has not sent all of it by then.
async fn read_in_time(
    config: &LookupConfig,
    response: &mut Response<ResponseBody>,
    context: &mut RequestContext,
) -> Result<Bytes, Failure> {
    let due = context.started() + config.timeout;
    let left = due.saturating_duration_since(context.world().now());
    let read = timeout(
        left,
        whole_response::read(response, config.max_body.0, context),
    )
    .await;

    match read {
        Ok(Ok(body)) => Ok(body.bytes),
        Ok(Err(Rejection::ResponseUnprocessed)) => Err(Failure::TooLarge),
        Ok(Err(why)) if context.world().now() < due => Err(Failure::Forward(why)),
        Ok(Err(_)) | Err(_) => {
            context.attempts.break_off(&ResponseError::Idle);
            Err(Failure::TimedOut)
        }
    }
}

fn answered(
    values: Arc<LookedUp>,
    memory: Option<ReservedMemory>,
    context: &RequestContext,
) -> Ended {
    let cached = context.report.cache.map(|outcome| outcome.result);
    Ended::Answered {
        value: LookupValues {
            values,
            _memory: memory,
        },
        is_cached: cached.is_some_and(|result| result != CacheResult::Miss),
    }
}
