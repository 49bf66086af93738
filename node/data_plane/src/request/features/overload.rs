//! Decides whether a service with `overload` has room for a request: at admission, before a fetch
//! of the cache, and at a fallback.

pub(crate) mod importance;
pub(crate) mod pressure;

use crate::request::{
    rejection::Rejection,
    state::{
        admitted::AdmittedRequest, context::RequestContext, facts::RequestFacts, head::KeyInputs,
        prepared::PreparedForward,
    },
};
use actors::{credentials::identity::Credential, overload::Verdict};
use cluster::stable_hash;
use config::{Importance, LimitMode};
use live::snapshot::LiveService;
use protocol::caller_address::address_key;
use std::{sync::Arc, time::Duration};

/// The largest `Retry-After` for a request that is refused for overload, in seconds. The value
/// varies from 1 to this, so that callers do not all come back at once.
const RETRY_AFTER_MAX: u64 = 4;

/// Knows whether the node and a service have room for a request.
pub trait OverloadHooks: RequestFacts {
    /// Refuses the request if the node itself is too overloaded for one of this importance.
    fn check_pressure(&self, _importance: impl FnOnce() -> Importance) -> Result<(), Rejection> {
        Ok(())
    }

    /// Decides whether a service with `overload` protection has capacity for the request. `caller`
    /// is a hash that identifies the caller.
    fn ask_service_load(
        &mut self,
        service: &LiveService,
        importance: Importance,
        caller: u64,
    ) -> Verdict;

    /// Reports that a service has no room for the request. The request goes on unless
    /// `is_enforced`.
    fn overload_refused(
        &mut self,
        _service: &Arc<LiveService>,
        _importance: Importance,
        _is_enforced: bool,
    ) {
    }
}

/// Makes the overload check for a request that the cache cannot answer. At admission it was put
/// off, because a hit costs the service nothing.
pub(crate) fn check_before_fetch(
    forward: &PreparedForward<'_>,
    admitted: &AdmittedRequest<'_>,
    hooks: &mut impl OverloadHooks,
) -> Result<(), Rejection> {
    let keys = admitted.checked.key_inputs(
        &forward.request.headers,
        &admitted.live_route.route,
        admitted.identity.as_deref(),
    );
    let service = forward.to.service();
    if service.service.overload.is_none() {
        return Ok(());
    }

    decide(service, &keys, hooks)
}

/// Refuses a request for which the service has no room, unless its `overload` is in shadow mode.
pub(crate) fn decide(
    service: &Arc<LiveService>,
    request: &KeyInputs<'_>,
    hooks: &mut impl OverloadHooks,
) -> Result<(), Rejection> {
    let importance = importance::importance(request);
    if hooks.ask_service_load(service, importance, caller_hash(request)) == Verdict::Pass {
        return Ok(());
    }

    let is_enforced = service
        .service
        .overload
        .is_some_and(|policy| policy.mode == LimitMode::Enforce);
    hooks.overload_refused(service, importance, is_enforced);

    if is_enforced {
        Err(Rejection::Overloaded {
            importance,
            retry_after: retry_after(hooks.random_u64()),
        })
    } else {
        Ok(())
    }
}

pub(crate) fn retry_after(random: u64) -> Duration {
    Duration::from_secs(1 + random % RETRY_AFTER_MAX)
}

/// Returns a hash of the caller that is the same on every node. Different users of one application
/// get different hashes, while all API keys of one client get the same.
fn caller_hash(request: &KeyInputs<'_>) -> u64 {
    match request.identity {
        Some(identity) if matches!(identity.credential, Credential::ApiKey(_)) => {
            stable_hash(&[identity.client.name.as_bytes()])
        }
        Some(identity) => stable_hash(&[identity.credential.id().as_bytes()]),
        None => stable_hash(&[&address_key(request.client_ip)]),
    }
}

impl OverloadHooks for RequestContext {
    #[inline]
    fn check_pressure(&self, importance: impl FnOnce() -> Importance) -> Result<(), Rejection> {
        pressure::admit(self, importance)
    }

    fn ask_service_load(
        &mut self,
        service: &LiveService,
        importance: Importance,
        caller: u64,
    ) -> Verdict {
        service
            .load
            .admit(importance, caller, || self.world().random_u64())
    }

    fn overload_refused(
        &mut self,
        service: &Arc<LiveService>,
        importance: Importance,
        is_enforced: bool,
    ) {
        if let Some(metrics) = &service.overload_metrics {
            metrics.count_refusal(importance);
        }

        if is_enforced {
            // The access log and the metrics attribute the refusal to the service, although no
            // endpoint is asked.
            self.attempts.service = Some(service.clone());
        }
    }
}
