//! Decides whether a request gets another attempt.

use super::{
    ForwardContext,
    attempt::{Attempt, Resend},
    deadlines::AttemptDeadlines,
};
use crate::request::state::{attempts::failure::AttemptFailure, prepared::Outgoing};
use actors::service::{TriedEndpoints, choice::Affinity};
use cluster::{World, backoff::backoff};
use config::RetryPolicy;
use std::time::Duration;
use telemetry::metrics::RetryResult;

pub(super) struct Retries<'a> {
    policy: &'a RetryPolicy,
    to: &'a Outgoing<'a>,
    pub(super) tried: TriedEndpoints,
    /// A request that meets a pooled connection which the endpoint has closed is sent again for
    /// free, but only once for each endpoint.
    has_resent_for_free: bool,
    needs_new_connection: bool,
}

pub(super) enum AfterFailure {
    ResendAtOnce,
    RetryAfter(Duration),
    GiveUp,
}

impl<'a> Retries<'a> {
    #[inline(always)]
    pub(super) fn new(to: &'a Outgoing<'a>) -> Self {
        Self {
            policy: to.route.route.retry_at(&to.service().service),
            to,
            tried: TriedEndpoints::default(),
            has_resent_for_free: false,
            needs_new_connection: false,
        }
    }

    /// Whether the attempt that begins now has to open a new connection.
    #[inline(always)]
    pub(super) fn takes_new_connection(&mut self) -> bool {
        std::mem::take(&mut self.needs_new_connection)
    }

    /// Returns the delay before the next attempt if a response with this status is retried.
    #[inline(always)]
    pub(super) fn after_status(
        &mut self,
        status: u16,
        attempt: &Attempt<'_>,
        deadlines: &AttemptDeadlines<'_>,
        context: &mut ForwardContext<'_>,
    ) -> Option<Duration> {
        // `policy.statuses` has only errors, so the first test spares most responses the search.
        let is_retried = status >= 400
            && self.policy.statuses.contains(&status)
            && attempt.is_repeatable()
            && !self.to.affinity.is_bound();
        if !is_retried {
            return None;
        }

        self.tried = self.tried_with(attempt.endpoint);
        let delay = self.next_delay(attempt, Resend::Elsewhere, deadlines, context)?;

        // The response is recorded already, both for the endpoint's health and for the access log,
        // so there is no failure or outcome to add.
        context.attempt_failed(None, None);
        Some(delay)
    }

    /// Records an attempt that has brought no response, and decides what follows.
    pub(super) fn after_failure(
        &mut self,
        failure: &mut AttemptFailure,
        attempt: &mut Attempt<'_>,
        deadlines: &AttemptDeadlines<'_>,
        context: &mut ForwardContext<'_>,
    ) -> AfterFailure {
        attempt.note_refused_handshake(failure, &**context.world);
        let resend = attempt.resend_after(failure);
        let was_closed = matches!(resend, Resend::OnNewConnection | Resend::Unprocessed);
        if was_closed && !self.has_resent_for_free {
            self.has_resent_for_free = true;
            self.needs_new_connection = resend == Resend::OnNewConnection;
            return AfterFailure::ResendAtOnce;
        }

        // An endpoint that has not looked at the request may receive it again.
        if resend != Resend::Unprocessed {
            self.tried = self.tried_with(attempt.endpoint);
            self.has_resent_for_free = false;
        }

        context.attempts.has_lost_reused_connection = attempt.has_lost_reused_connection(failure);
        context.attempt_failed(failure.endpoint_failure(), Some(failure.outcome()));
        if resend == Resend::Never {
            return AfterFailure::GiveUp;
        }

        match self.next_delay(attempt, resend, deadlines, context) {
            Some(delay) => AfterFailure::RetryAfter(delay),
            None => AfterFailure::GiveUp,
        }
    }

    /// Returns the delay before the next attempt, and charges that attempt to the retry budget.
    /// `None` if no time, endpoint, retry or budget is left.
    fn next_delay(
        &self,
        attempt: &Attempt<'_>,
        resend: Resend,
        deadlines: &AttemptDeadlines<'_>,
        context: &ForwardContext<'_>,
    ) -> Option<Duration> {
        let world = context.world;
        let delay = backoff(
            context.attempts.retries + 1,
            world.random_u64(),
            self.policy.backoff_min,
            self.policy.backoff_max,
        );

        let may_repeat_endpoint = resend == Resend::Unprocessed;
        let is_allowed = !deadlines.is_over(world.now() + delay)
            && (may_repeat_endpoint || self.has_endpoint_besides(self.tried))
            && context.attempts.may_retry(self.policy.max)
            // A trial request finds out for all others whether a failing endpoint has recovered, so
            // its retry is not charged to the budget.
            && (attempt.is_trial || self.withdraw(&**world));

        is_allowed.then_some(delay)
    }

    /// Whether the retry policy would send the request to another endpoint if this one answered
    /// with a retryable status.
    pub(super) fn may_retry_after_status(
        &self,
        endpoint: usize,
        context: &ForwardContext<'_>,
    ) -> bool {
        context.attempts.may_retry(self.policy.max)
            && !self.policy.statuses.is_empty()
            && !self.to.affinity.is_bound()
            && self.has_endpoint_besides(self.tried_with(endpoint))
    }

    /// Returns the endpoints that the next attempt avoids if one at `endpoint` fails.
    fn tried_with(&self, endpoint: usize) -> TriedEndpoints {
        let tried = self.tried.with(endpoint);
        if self.policy.same_endpoint && !self.has_endpoint_besides(tried) {
            return TriedEndpoints::default();
        }

        tried
    }

    fn has_endpoint_besides(&self, tried: TriedEndpoints) -> bool {
        !matches!(self.to.affinity, Affinity::Require(_))
            && (0..self.to.service().endpoints.load().upstreams.len())
                .any(|endpoint| !tried.contains(endpoint))
    }

    /// Pays for one retry from the service's retry budget. Returns false if that is used up.
    fn withdraw(&self, world: &dyn World) -> bool {
        let is_affordable = self.to.service().budget.withdraw(world.now());
        if !is_affordable {
            self.to
                .service()
                .metrics
                .count_retry(RetryResult::OverBudget);
        }

        is_affordable
    }
}
