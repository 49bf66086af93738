//! Charges rate limits a cost that only the response reveals, such as the tokens that a language
//! model has used. A minimum is charged at admission, and the rest when the request ends, however
//! it ends.

use super::attempts::Attempts;
use crate::request::environment::RequestEnvironment;
use actors::limiter::{KeyHash, LimitCheck, LimitPolicy};
use bodies::{
    copy::BodyWatcher,
    cost::{Charge, CostMeter, RequestEnd},
};
use bytes::Bytes;
use cluster::lock;
use http_body::Frame;
use live::snapshot::LiveCost;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};
use telemetry::access_log::AttemptOutcome;
use tokio::runtime::Handle;

/// The cost of a request whose response has not ended.
pub(crate) struct PendingCost {
    /// The route's settings and metrics for costs.
    pub(crate) live: Arc<LiveCost>,
    /// The rate limit buckets that were charged the minimum cost at admission. They are charged the
    /// rest when the request ends.
    pub(crate) buckets: Vec<Bucket>,
    pub(crate) meter: SharedMeter,
    /// See [`RequestEnd::read_path`].
    pub(crate) read_path: Option<u64>,
}

type Bucket = (Arc<LimitPolicy>, KeyHash);

impl PendingCost {
    /// Charges the request's cost to its limits. `has_caller_left` says whether the caller left
    /// before the head of a response.
    #[inline(never)]
    pub(crate) fn settle(
        &mut self,
        has_caller_left: bool,
        attempts: &Attempts,
        environment: &RequestEnvironment,
        now: Instant,
    ) -> Charge {
        let end = self.request_end(has_caller_left, attempts);
        let (charge, newly_charged) = self
            .meter
            .lock()
            .charge(end, &environment.bodies.charged_work);
        // Each poll for a language model's background job reports the job's full cost. The other
        // nodes are told what is charged, so that they do not charge it again.
        if let Some((work_id, tokens)) = newly_charged
            && let Some(cluster) = &environment.cluster_node
        {
            cluster.tell_charged_work(work_id, tokens);
        }

        self.live
            .metrics
            .count(charge.basis as usize, charge.basis.as_str(), charge.cost);

        let unpaid = charge.cost - self.live.settings.min;
        if unpaid != 0 {
            self.charge_buckets(unpaid, environment, now);
        }

        charge
    }

    fn request_end(&self, has_caller_left: bool, attempts: &Attempts) -> RequestEnd {
        let last = attempts.last.as_ref();
        RequestEnd {
            // If the caller has left or the attempt has timed out, the endpoint still has the
            // request, and bills for it.
            is_abandoned: last.is_some_and(|last| {
                has_caller_left || last.outcome == Some(AttemptOutcome::Timeout)
            }),
            is_failed_call: last
                .and_then(|last| last.grpc_status())
                .is_some_and(|status| status.failure().is_some()),
            bytes_in: attempts.upload.as_ref().map_or(0, |upload| upload.bytes()),
            read_path: self.read_path,
        }
    }

    fn charge_buckets(&mut self, cost: u64, environment: &RequestEnvironment, now: Instant) {
        let mut buckets = std::mem::take(&mut self.buckets);

        // Buckets that Redis keeps are charged locally too, so that this node can go on from its
        // own count if Redis stops answering.
        for bucket in &buckets {
            environment.limiter.charge(&limit_check(bucket, cost), now);
        }

        buckets.retain(|(policy, _)| policy.is_store_backed());

        // There is no runtime if the request ends because the process does.
        if !buckets.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let store = environment.redis_store.clone();
            runtime.spawn(async move {
                let checks: Vec<_> = buckets
                    .iter()
                    .map(|bucket| limit_check(bucket, cost))
                    .collect();
                store.charge(&checks).await;
            });
        }
    }
}

fn limit_check(bucket: &Bucket, cost: u64) -> LimitCheck<'_> {
    let (policy, key) = bucket;
    LimitCheck {
        policy,
        key: *key,
        cost,
    }
}

/// The meter of a response's cost. The response body writes it, and the request, which outlives the
/// body, reads it.
#[derive(Clone)]
pub(crate) struct SharedMeter(pub(crate) Arc<Mutex<CostMeter>>);

impl SharedMeter {
    pub(crate) fn lock(&self) -> MutexGuard<'_, CostMeter> {
        lock(&self.0)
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
