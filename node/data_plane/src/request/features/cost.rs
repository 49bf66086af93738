//! Charges limits with the cost that a response reports, such as its LLM token count.
//! `crate::bodies::cost` reads the number and computes the charge.
//!
//! The charge is made when the request ends, in whatever way, and before the caller gets the last
//! piece of the response.

use crate::{
    bodies::{
        copy::BodyWatcher,
        cost::{Charge, CostMeter, RequestEnd},
    },
    cache::outcome::CacheResult,
    live::snapshot::LiveCost,
    request::{
        AdmittedRequest, RequestContext, ResponseBody,
        environment::RequestEnvironment,
        send::{forward::Attempts, prepare::PreparedAction, stream_usage},
    },
    telemetry::access_log::AttemptOutcome,
};
use actors::limiter::{KeyHash, LimitCheck, LimitPolicy};
use bytes::Bytes;
use cluster::lock;
use config::CostSource;
use http::{Response, request::Parts};
use http_body::Frame;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};

/// The cost of a request whose response has not ended.
pub(crate) struct PendingCost {
    live: Arc<LiveCost>,
    /// The rate limit buckets that were charged the minimum cost at admission. They are charged the
    /// rest when the request ends.
    buckets: Vec<(Arc<LimitPolicy>, KeyHash)>,
    meter: SharedMeter,
    read_path: Option<u64>,
}

/// The meter of a response's cost. The response body writes it, and the request, which outlives the
/// body, reads it.
#[derive(Clone)]
struct SharedMeter(Arc<Mutex<CostMeter>>);

/// Notes the rate limit keys to which the cost that the response reports will be charged, while the
/// request still has its headers.
#[inline(always)]
pub(in crate::request) fn begin(
    admitted: &AdmittedRequest<'_>,
    parts: &Parts,
    context: &mut RequestContext,
) {
    if let Some(live) = &admitted.live_route.cost {
        context.cost = Some(PendingCost::new(live, admitted, parts));
    }
}

/// Begins to read the request's rate limit cost from the response, if an endpoint has made the
/// response for this request.
#[inline(always)]
pub(in crate::request) fn watch(
    response: &mut Response<ResponseBody>,
    action: &PreparedAction<'_>,
    context: &RequestContext,
) {
    if let Some(cost) = &context.cost {
        let is_own = match action {
            PreparedAction::Forward(forward) => forward.call.is_none() || !cost.is_in_json(),
            _ => context
                .report
                .cache
                .is_some_and(|cache| cache.result == CacheResult::Miss),
        };

        if is_own {
            cost.watch(response);
        }
        stream_usage::hide(response);
    }
}

/// Begins to read the request's rate limit cost from a gRPC response that was translated to JSON,
/// if the cost is in a JSON field. A cost in the trailers has to be read before the translation.
pub(in crate::request) fn watch_translated(
    mut response: Response<ResponseBody>,
    context: &RequestContext,
) -> Response<ResponseBody> {
    if let Some(cost) = &context.cost
        && cost.is_in_json()
    {
        cost.watch(&mut response);
    }
    response
}

impl PendingCost {
    #[inline(never)]
    fn new(live: &Arc<LiveCost>, admitted: &AdmittedRequest<'_>, parts: &Parts) -> Box<Self> {
        let inputs = admitted.checked.key_inputs(
            &parts.headers,
            &admitted.live_route.route,
            admitted.identity.as_deref(),
        );

        let mut buckets = Vec::new();
        for (index, limit) in admitted.live_route.limits.iter().enumerate() {
            if live.is_counted_by[index] && admitted.limit_result.is_granted_by(index) {
                buckets.extend(
                    inputs
                        .counted_keys(limit)
                        .into_iter()
                        .flatten()
                        .map(|key| (limit.policy.clone(), key)),
                );
            }
        }

        let meter = SharedMeter(Arc::new(Mutex::new(CostMeter::new(live.settings.clone()))));
        let read_path = parts
            .method
            .is_safe()
            .then(|| cluster::stable_hash(&[admitted.checked.path.text.as_bytes()]));

        Box::new(Self {
            live: live.clone(),
            buckets,
            meter,
            read_path,
        })
    }

    fn is_in_json(&self) -> bool {
        matches!(self.live.settings.source, CostSource::Json(_))
    }

    #[inline(never)]
    fn watch(&self, response: &mut Response<ResponseBody>) {
        let needs_body = self
            .meter
            .lock()
            .read_head(response.status(), response.headers());
        if needs_body {
            response.body_mut().show_to(Box::new(self.meter.clone()));
        }
    }

    /// Charges the request's cost to its limits. `has_caller_left` says whether the caller left
    /// before the head of a response.
    #[inline(never)]
    pub(in crate::request) fn settle(
        &mut self,
        has_caller_left: bool,
        attempts: &Attempts,
        environment: &RequestEnvironment,
        now: Instant,
    ) -> Charge {
        let end = RequestEnd {
            // An endpoint that has not answered in time has the request, and bills it.
            is_abandoned: attempts.last.as_ref().is_some_and(|last| {
                has_caller_left || last.outcome == Some(AttemptOutcome::Timeout)
            }),
            is_failed_call: attempts
                .last
                .as_ref()
                .and_then(|last| last.grpc_status())
                .is_some_and(|status| status.failure().is_some()),
            bytes_in: attempts.upload.as_ref().map_or(0, |upload| upload.bytes()),
            read_path: self.read_path,
        };

        let (charge, news) = self
            .meter
            .lock()
            .charge(end, &environment.bodies.charged_work);
        if let (Some((id, tokens)), Some(cluster)) = (news, &environment.cluster_node) {
            cluster.tell_charged_work(id, tokens);
        }

        self.live
            .metrics
            .count(charge.basis as usize, charge.basis.as_str(), charge.cost);
        let cost = charge.cost - self.live.settings.min;
        if cost == 0 {
            return charge;
        }
        let mut buckets = std::mem::take(&mut self.buckets);

        // Also those of a store, so that this node can go on from there if the store stops
        // answering.
        for (policy, key) in buckets.iter() {
            environment.limiter.charge(
                &LimitCheck {
                    policy,
                    key: *key,
                    cost,
                },
                now,
            );
        }

        buckets.retain(|(policy, _)| policy.is_store_backed());

        // There is no runtime if the request ends because the process does.
        if !buckets.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let store = environment.redis_store.clone();
            runtime.spawn(async move {
                store
                    .charge(
                        &buckets
                            .iter()
                            .map(|(policy, key)| LimitCheck {
                                policy,
                                key: *key,
                                cost,
                            })
                            .collect::<Vec<_>>(),
                    )
                    .await;
            });
        }

        charge
    }
}

impl BodyWatcher for SharedMeter {
    fn read(&mut self, frame: Option<&Frame<Bytes>>, is_last: bool) {
        let mut meter = self.lock();
        if let Some(data) = frame.and_then(Frame::data_ref) {
            meter.read_data(data);
        } else if let Some(trailers) = frame.and_then(Frame::trailers_ref) {
            meter.read_trailers(trailers);
        }

        if is_last {
            meter.end();
        }
    }
}

impl SharedMeter {
    fn lock(&self) -> MutexGuard<'_, CostMeter> {
        lock(&self.0)
    }
}
