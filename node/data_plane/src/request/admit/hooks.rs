//! The hooks through which [`admit`](crate::request::admit) gets outside state and reports its
//! steps. For real requests the hooks have effects; for `explain` and `diff --impact` they only
//! record the steps.

use super::{
    identify::{self, MatchedRequest, PendingIdentity},
    sampling::RoutedRequest,
    slots::SlotVerdict,
};
use crate::request::{
    features::{conditions::ConditionHooks, overload::OverloadHooks},
    rejection::{CredentialRefusal, Rejection},
    state::{
        facts::{ChoiceHooks, RequestFacts},
        head::{CheckedRequest, KeyInputs},
        limit_result::LimitResult,
    },
};
use actors::{
    credentials::{
        api_keys::{ApiKey, RefusedApiKey},
        certificate::PresentedCertificate,
        identity::Identity,
        token_verifier::TokenRefusal,
    },
    limiter::{Decision, LimitCheck},
};
use bytes::Bytes;
use config::{Route, RoutingRequest, RoutingTable, Secret};
use http::{HeaderMap, request::Parts};
use live::{
    auth::{HeaderEdit, LoginAttempt},
    bans::{BanCaller, FoundBan},
    snapshot::{LiveProvider, LiveRoute},
};
use protocol::incoming_body::IncomingBody;
use std::{borrow::Cow, sync::Arc, time::Duration};
use telemetry::{
    hints::Hint,
    request_sample::{ProviderAnswer, SampleSlot},
};

/// All hooks that the admission stage needs. Each step asks only for those that it uses.
pub trait AdmitHooks:
    RoutingHooks
    + BodyHooks
    + AuthHooks
    + BanHooks
    + ConditionHooks
    + ChoiceHooks
    + OverloadHooks
    + LimitHooks
{
}

/// Finds the route, and is told how the head was checked and routed.
pub trait RoutingHooks {
    /// Reports that the request head has been checked. Called again if the route keeps repeated
    /// slashes, and the path is therefore replaced by the form that has them.
    fn head_checked(&mut self, checked: &CheckedRequest<'_>);

    /// Shows the headers of an untrusted peer before its forwarded headers are removed.
    fn forwarding_ignored(&mut self, _headers: &HeaderMap) {}

    fn find_route<'t>(
        &mut self,
        table: &'t RoutingTable,
        request: &RoutingRequest<'_>,
    ) -> Option<&'t Arc<Route>>;

    /// Reports the route that has matched. Called again for the route of the version that the
    /// request gets.
    fn route_found(&mut self, live: &Arc<LiveRoute>, headers: &HeaderMap);

    /// Reports that the route is `transparent` (it passes requests on as sent), so the caller's
    /// request id and the listener's limits for such routes apply.
    fn route_is_transparent(&mut self, _headers: &HeaderMap) {}

    /// Reports that the request goes on without a header that its caller may rely on.
    fn something_dropped(&mut self, _hint: Hint) {}

    /// Offers the request to the sample of recent traffic after routing, while the head still has
    /// its credentials. Called once, unless the request has ended before.
    #[inline(always)]
    fn offer_to_sample<'r>(
        &mut self,
        _slot: SampleSlot,
        _request: impl FnOnce() -> RoutedRequest<'r>,
    ) {
    }

    /// Refuses a request if the certificate of its connection has been revoked, has expired or has
    /// lost its CA since the handshake.
    fn check_certificate(&self) -> Result<(), Rejection> {
        Ok(())
    }
}

/// Gives access to the body, for the signature of a webhook and the name of an operation.
#[expect(
    async_fn_in_trait,
    reason = "each task knows the type of its hooks, and so whether their futures are `Send`"
)]
pub trait BodyHooks {
    /// Returns the request body, if it is available without waiting.
    fn known_body(&self) -> Option<&[u8]> {
        None
    }

    /// Reads the whole request body, and leaves it in `body` for the next reader. `None` if the
    /// body is not available, as when a sampled request is replayed.
    async fn whole_body(
        &mut self,
        _body: &mut IncomingBody,
        _live: &LiveRoute,
    ) -> Result<Option<Bytes>, Rejection> {
        Ok(None)
    }

    /// Runs CPU work whose time grows with the size of the body, so that an implementation can move
    /// it to another thread.
    async fn work_on_body<T: Send + 'static>(
        &mut self,
        body: Bytes,
        work: impl FnOnce(&[u8]) -> T + Send + 'static,
    ) -> T {
        work(&body)
    }
}

/// Verifies credentials, and is told what each provider has decided.
#[expect(
    async_fn_in_trait,
    reason = "each task knows the type of its hooks, and so whether their futures are `Send`"
)]
pub trait AuthHooks: RequestFacts {
    /// Returns a provider's recorded answer for a sampled request, whose credential is gone. With
    /// `None` the provider is asked.
    #[inline(always)]
    fn recorded_answer(&mut self, _provider: &LiveProvider) -> Option<ProviderAnswer> {
        None
    }

    /// The certificate that the listener has verified, if the caller has shown one.
    fn client_certificate(&self) -> Option<&PresentedCertificate> {
        None
    }

    /// Verifies an API key.
    fn authenticate_key(&self, shown: &[u8]) -> Result<Arc<ApiKey>, RefusedApiKey>;

    /// Checks whether a login's password may be verified now. `Err` is how long the caller has to
    /// wait because of earlier wrong passwords for the same user name.
    fn check_login(&self, login: &LoginAttempt) -> Result<(), Duration>;

    /// Reports whether a password that was checked against cached results, without slow hashing, is
    /// right.
    fn login_checked(&self, _login: &LoginAttempt, _is_right: bool) {}

    /// Reports that the caller has shown a credential of this identity. `is_refused` if the
    /// credential was revoked, has expired or is disabled.
    fn caller_identified(&mut self, identity: &Arc<Identity>, is_refused: bool);

    /// Reports that the caller has shown a valid API key that does not allow this request.
    /// `is_from_wrong_network` if the key may not be used from the caller's address.
    fn key_denied(&mut self, identity: &Arc<Identity>, _is_from_wrong_network: bool) {
        let is_refused = false;
        self.caller_identified(identity, is_refused);
    }

    /// Takes a provider's header edits, which apply to whatever response the request gets.
    fn edit_response(&mut self, _edits: Vec<HeaderEdit>) {}

    /// Returns for how long the node has been cut off from another region, or from half of its own.
    /// Keys may have been revoked there.
    fn region_silence(&self) -> Duration;

    /// Whether the node still waits for the records of its cluster, such as API keys and
    /// revocations.
    fn lacks_records(&self) -> bool {
        false
    }

    /// Reports the answer of one authentication provider. `result` is its label in metrics, such as
    /// `granted`.
    fn provider_tried(
        &mut self,
        _provider: &LiveProvider,
        _result: &'static str,
        _why: Option<&CredentialRefusal>,
    ) {
    }

    /// Reports that a provider has refused a credential. The caller gets this refusal, unless a
    /// later provider is reported or accepts the caller.
    fn credential_refused(&mut self, _provider: &LiveProvider, _why: Cow<'static, str>) {}

    /// Reports that a provider has accepted the caller as this identity.
    fn provider_accepted(&mut self, provider: &LiveProvider, _identity: &Arc<Identity>) {
        self.provider_tried(provider, identify::GRANTED, None);
    }

    /// Offers the token that a provider has accepted, for services that exchange it.
    fn token_accepted(
        &mut self,
        _provider: &LiveProvider,
        _identity: &Arc<Identity>,
        _token: impl FnOnce() -> Option<Secret>,
    ) {
    }

    /// Reports that an authentication provider cannot decide without waiting. `why` is the reason
    /// why a token is not accepted with the issuer's keys at hand.
    fn provider_waits(&mut self, _provider: &LiveProvider, _why: Option<&TokenRefusal>) {}

    /// Asks the authentication providers that have to wait: for an issuer's keys, a slow hash, the
    /// body or an external service.
    async fn ask_providers(
        &mut self,
        pending: PendingIdentity,
        request: &MatchedRequest<'_>,
        parts: &mut Parts,
        body: &mut IncomingBody,
    ) -> Result<Option<Arc<Identity>>, Rejection>;
}

/// Looks up bans.
pub trait BanHooks {
    /// Whether the node knows of any ban.
    #[inline(always)]
    fn has_bans(&self) -> bool {
        false
    }

    fn find_ban(&mut self, _caller: BanCaller<'_>) -> Option<FoundBan> {
        None
    }
}

/// Charges rate limits and takes the slots of concurrency limits.
#[expect(
    async_fn_in_trait,
    reason = "each task knows the type of its hooks, and so whether their futures are `Send`"
)]
pub trait LimitHooks {
    /// Takes a slot of a concurrency limit.
    fn take_slot(&mut self, check: &LimitCheck<'_>) -> SlotVerdict;

    /// Charges a request to its rate limits. `None` where another node or a store has to decide.
    fn take_from_limits(&mut self, checks: &[LimitCheck<'_>]) -> Option<Decision>;

    /// Returns what these rate limits would decide now, without charging them. `None` where another
    /// node or a store has to decide.
    fn peek_limits(&self, checks: &[LimitCheck<'_>]) -> Option<Decision>;

    /// Asks another node or a store to decide the limits that [`Self::take_from_limits`]
    /// could not decide locally.
    async fn take_remotely(&mut self, limits: &mut LimitResult<'_>) -> Result<(), Rejection>;

    /// Reports that a limit has refused the request, which has these values for the limit's key.
    fn limit_refused(&mut self, _why: &Rejection, _keys: &KeyInputs<'_>) {}
}
