//! Charges limits with the cost that a response reports, such as its LLM token count.
//! `bodies::cost` reads the number and computes the charge.
//!
//! The charge is made when the request ends, in whatever way, and before the caller gets the last
//! piece of the response.

use super::stream_usage;
use crate::request::state::{
    admitted::AdmittedRequest,
    context::RequestContext,
    pending_cost::{PendingCost, SharedMeter},
    prepared::PreparedAction,
    response_body::ResponseBody,
};
use bodies::cost::CostMeter;
use cache::outcome::CacheResult;
use config::CostSource;
use http::{Response, request::Parts};
use live::snapshot::LiveCost;
use std::sync::{Arc, Mutex};

/// Notes the limits and keys to which the response's cost will be charged. The keys may depend on
/// request headers, which are gone by the time of the response.
#[inline(always)]
pub(crate) fn begin(admitted: &AdmittedRequest<'_>, parts: &Parts, context: &mut RequestContext) {
    if let Some(live) = &admitted.live_route.cost {
        context.cost = Some(PendingCost::new(live, admitted, parts));
    }
}

/// Begins to read the request's rate limit cost from the response, if an endpoint has made the
/// response for this request.
#[inline(always)]
pub(crate) fn watch(
    response: &mut Response<ResponseBody>,
    action: &PreparedAction<'_>,
    context: &RequestContext,
) {
    if let Some(cost) = &context.cost {
        let reports_cost = match action {
            // A cost in the JSON of a translated call is left to `watch_translated`.
            PreparedAction::Forward(forward) => forward.call.is_none() || !cost.is_in_json(),
            // Behind the cache, only a miss has a body that the endpoint has just made.
            _ => context
                .report
                .cache
                .is_some_and(|cache| cache.result == CacheResult::Miss),
        };

        if reports_cost {
            cost.watch(response);
        }
        stream_usage::hide(response);
    }
}

/// Begins to read the request's rate limit cost from a gRPC response that was translated to JSON,
/// if the cost is in a JSON field. A cost in the trailers has to be read before the translation.
pub(crate) fn watch_translated(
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
                for key in inputs.counted_keys(limit).unwrap_or_default() {
                    buckets.push((limit.policy.clone(), key));
                }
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
}
