//! The OpenID Connect client for browser logins. It fetches the issuer's configuration, exchanges
//! authorization codes and refresh tokens for tokens, and gets the user's claims.

mod refreshes;
mod token_answer;
mod token_health;
mod user_claims;

pub use refreshes::{RefreshRequest, RefreshingMember};

use super::{
    Issuer,
    issuer_document::{LoginEndpoints, configuration_url},
    issuer_keys::{self, IssuerError},
};
use crate::snapshot::SharedState;
use actors::credentials::{
    api_keys::ApiKeyRegistry,
    identity::Identity,
    session::{Grant, PendingLogin, SessionSeal},
    token_verifier::TokenRefusal,
};
use cluster::lock;
use config::LoginPolicy;
use outbound::{
    Outbound,
    client_proof::{ClientProof, IssuerEndpoint, PostError},
};
use refreshes::Refreshes;
use serde::{Deserialize, Serialize};
use std::{
    path::Path,
    sync::{Arc, MutexGuard},
    time::{Duration, Instant, SystemTime},
};
use telemetry::metrics::{LOGINS, Metrics};
use token_answer::{GrantKind, TokenAnswer, TokenFault};
use token_health::TokenHealth;
use tokio::sync::{Mutex, Semaphore, TryAcquireError};

/// The timeout of each request to the issuer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a token refresh. It is longer than any request waits, because the issuer may
/// consume the refresh token even if shoal stops waiting for the response.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the endpoints from an issuer's OpenID configuration are cached.
const ENDPOINTS_KEPT: Duration = Duration::from_secs(60 * 60);
/// How long a failure to fetch an issuer's OpenID configuration is cached.
const FAILURE_KEPT: Duration = Duration::from_secs(2);

/// The limit on concurrent exchanges of authorization codes. It is needed because unauthenticated
/// callers can send codes.
const EXCHANGES_MAX: usize = 256;

/// The values of `event` in `shoal_logins_total`.
const EVENTS: [&str; 7] = [
    "begun",
    "completed",
    "failed",
    "refreshed",
    "refresh_refused",
    "refresh_failed",
    "ended",
];

/// The login endpoints from the issuer's OpenID discovery document, or why that document could not
/// be read.
type Discovery = Result<Arc<LoginEndpoints>, Arc<IssuerError>>;

pub struct LiveLogin {
    pub policy: Arc<LoginPolicy>,
    pub issuer: Arc<Issuer>,
    pub keys: Arc<ApiKeyRegistry>,
    metrics: Arc<Metrics>,
    endpoints: Mutex<Option<(Instant, Discovery)>>,
    exchanges: Semaphore,
    refreshes: Arc<Refreshes>,
    pub(super) proof: ClientProof,
    health: std::sync::Mutex<TokenHealth>,
}

/// Why a login or a token refresh cannot go on, through no fault of the user.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error("OpenID discovery failed: {0}")]
    Discovery(#[source] Arc<IssuerError>),
    #[error(
        "too many concurrent logins: {} are already waiting for the issuer",
        EXCHANGES_MAX
    )]
    Busy(#[source] TryAcquireError),
    #[error("invalid token endpoint URL: {0}")]
    TokenEndpoint(#[source] http::Error),
    #[error(
        "`forward = true` requires an access token, but the issuer returned none; add an API scope \
         to `scopes`"
    )]
    NoAccessToken,
    #[error("the access token is not a valid header value")]
    InvalidAccessToken,
    #[error("the issuer returned no ID token")]
    NoIdToken,
    #[error("member {owner}, which refreshes this session's tokens, is not responding")]
    MemberSilent { owner: Arc<str> },
    /// The parser's error is left out, because it may quote a token.
    #[error("cannot parse the session refresh response from another member")]
    MemberAnswer,
}

/// Why the issuer has granted no tokens. The reasons are for operators, and are text because
/// members send them to each other.
#[derive(Clone, Serialize, Deserialize)]
pub enum GrantError {
    /// The OAuth authorization code or refresh token is no longer valid.
    Refused(String),
    /// The token issuer is down, or the provider's configuration does not match the issuer.
    Failed(String),
    /// The authentication provider does not accept this user. Only a login, not a token refresh,
    /// ends with this error.
    Denied(String),
}

impl GrantError {
    pub(crate) fn into_text(self) -> String {
        let (Self::Refused(why) | Self::Failed(why) | Self::Denied(why)) = self;
        why
    }
}

impl From<LoginError> for GrantError {
    fn from(error: LoginError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<IssuerError> for GrantError {
    fn from(error: IssuerError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl LiveLogin {
    /// Creates the runtime state of an OpenID Connect login. It takes over the token refreshes of
    /// `before`, the login that it replaces, because their old refresh tokens are spent.
    pub(super) fn new(
        policy: Arc<LoginPolicy>,
        proof: ClientProof,
        issuer: Arc<Issuer>,
        before: Option<&Arc<Self>>,
        shared: &SharedState<'_>,
    ) -> Self {
        for event in EVENTS {
            shared
                .metrics
                .counter(&LOGINS, &[issuer.name().as_str(), event]);
        }

        Self {
            policy,
            issuer,
            keys: shared.keys.clone(),
            metrics: shared.metrics.clone(),
            endpoints: Mutex::new(None),
            exchanges: Semaphore::new(EXCHANGES_MAX),
            refreshes: before
                .map(|before| before.refreshes.clone())
                .unwrap_or_default(),
            proof,
            health: Default::default(),
        }
    }

    pub fn health(&self) -> MutexGuard<'_, TokenHealth> {
        lock(&self.health)
    }

    /// Returns the file of the certificate with which shoal authenticates to the issuer as an OAuth
    /// client, and when that certificate expires. `None` if it uses another method.
    pub fn certificate(&self) -> Option<(&Path, SystemTime)> {
        self.proof.certificate()
    }

    pub fn name(&self) -> &str {
        self.issuer.name().as_str()
    }

    pub fn count(&self, event: &'static str) {
        self.metrics.counter(&LOGINS, &[self.name(), event]).add(1);
    }

    pub fn seal(&self, purpose: &str, host: &str) -> SessionSeal<'_> {
        SessionSeal::new(&self.keys, purpose, (self.name(), &self.policy), host)
    }

    /// Returns the issuer's login endpoints. The last fetched ones stay in use while the issuer is
    /// down.
    pub async fn endpoints(&self, outbound: &Outbound) -> Result<Arc<LoginEndpoints>, LoginError> {
        let mut known = self.endpoints.lock().await;
        if let Some((_, result)) = known
            .as_ref()
            .filter(|(until, _)| outbound.world.now() < *until)
        {
            return result.clone().map_err(LoginError::Discovery);
        }

        let address = self
            .policy
            .discovery
            .as_deref()
            .map_or_else(|| configuration_url(&self.policy.issuer), String::from);
        let fetched = issuer_keys::get(outbound, self.issuer.access(), &address).await;
        let fetched = fetched.and_then(|(document, _)| {
            LoginEndpoints::read(&self.policy.tokens.issuer, &address, &document)
                .map_err(IssuerError::Document)
        });

        let (kept, result) = match (fetched, known.take()) {
            (Ok(endpoints), _) => (ENDPOINTS_KEPT, Ok(Arc::new(endpoints))),
            (Err(_), Some((_, Ok(earlier)))) => (ENDPOINTS_KEPT / 60, Ok(earlier)),
            (Err(why), _) => (FAILURE_KEPT, Err(Arc::new(why))),
        };

        known
            .insert((outbound.world.now() + kept, result))
            .1
            .clone()
            .map_err(LoginError::Discovery)
    }

    /// Verifies an ID token or a logout token. It waits for the issuer's keys if it has to.
    pub async fn verify(
        &self,
        token: &[u8],
        outbound: &Outbound,
    ) -> Result<Arc<Identity>, TokenRefusal> {
        let now = outbound.world.now();
        let wall = outbound.world.wall_time();
        match self.issuer.verify(token, wall) {
            Err(refusal) if self.issuer.may_have_new_keys(&refusal) => {
                self.issuer
                    .verify_with_new_keys(token, refusal, now, wall)
                    .await
            }
            verified => verified,
        }
    }

    pub async fn exchange(
        &self,
        code: &str,
        pending: &PendingLogin,
        callback: &str,
        outbound: &Outbound,
    ) -> Result<Grant, GrantError> {
        let _place = self.exchanges.try_acquire().map_err(LoginError::Busy)?;
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", callback),
            ("code_verifier", &pending.verifier),
        ];
        let (mut grant, answer) = self
            .ask_for_tokens(GrantKind::Code, &fields, outbound)
            .await?;
        self.add_claims_of_login(&mut grant, &answer, &pending.nonce(), outbound)
            .await?;

        Ok(grant)
    }

    async fn refresh_at_issuer(
        &self,
        order: &RefreshRequest,
        outbound: &Outbound,
    ) -> Result<Grant, GrantError> {
        let fields = [
            ("grant_type", "refresh_token"),
            ("refresh_token", &order.token),
        ];
        let refreshed = async {
            let (mut grant, answer) = self
                .ask_for_tokens(GrantKind::RefreshToken, &fields, outbound)
                .await?;
            self.add_claims_of_refresh(&mut grant, &answer, &order.subject, outbound)
                .await?;
            Ok(grant)
        };

        let result = refreshed.await;
        match &result {
            Err(GrantError::Failed(why)) => self.health().refresh_failed(why, outbound.world.now()),
            Ok(Grant {
                has_user_info_failed: true,
                remark: Some(why),
                ..
            }) => self.health().refresh_failed(why, outbound.world.now()),
            Ok(_) | Err(GrantError::Refused(_) | GrantError::Denied(_)) => {
                self.health().refresh_answered()
            }
        }

        self.count(match &result {
            Ok(_) => "refreshed",
            Err(GrantError::Refused(_) | GrantError::Denied(_)) => "refresh_refused",
            Err(GrantError::Failed(_)) => "refresh_failed",
        });

        result
    }

    /// Requests tokens from the issuer's token endpoint. The returned grant has no claims yet.
    async fn ask_for_tokens(
        &self,
        kind: GrantKind,
        fields: &[(&str, &str)],
        outbound: &Outbound,
    ) -> Result<(Grant, TokenAnswer), GrantError> {
        let world = &*outbound.world;
        let client_fault = |why: String| {
            self.health().client_refused(&why, world.now());
            GrantError::Failed(why)
        };

        let endpoints = self.endpoints(outbound).await?;
        let scope = self.policy.scopes.join(" ");
        let mut form = fields.to_vec();

        // Azure AD B2C sends a refresh token only if this request asks for it, too. The names of
        // its user flows begin like this.
        if endpoints.token.to_ascii_lowercase().contains("b2c_1") {
            form.push(("scope", &scope));
        }

        let timeout = if kind == GrantKind::Code {
            TIMEOUT
        } else {
            REFRESH_TIMEOUT
        };

        let to = IssuerEndpoint {
            url: &endpoints.token,
            issuer: (!self.policy.is_entra()).then_some(&*self.policy.issuer),
            client: &self.policy.client,
            secret_in: endpoints.secret_in,
        };
        let send =
            |request| issuer_keys::send(outbound, self.issuer.access(), None, request, timeout);
        let (response, proof) = match self.proof.post(to, &form, world, send).await {
            Ok(answered) => answered,
            Err(PostError::NoCredentials(why)) => return Err(client_fault(why)),
            Err(PostError::Address(error)) => return Err(LoginError::TokenEndpoint(error).into()),
            Err(PostError::Send(error)) => return Err(error.into()),
        };

        let answer = TokenAnswer::new(response.status, &response.body);
        let grant = answer.grant(kind, world.wall_time()).map_err(|fault| {
            let sent = fields
                .iter()
                .filter(|(name, _)| ["code", "refresh_token"].contains(name))
                .map(|(_, value)| *value);
            let why = answer.describe(sent.chain(proof.secret.as_deref()));
            match fault {
                TokenFault::Refused => GrantError::Refused(why),
                TokenFault::ClientRefused => client_fault(why + proof.advice()),
                TokenFault::Outage => GrantError::Failed(why),
            }
        })?;

        self.health().got_tokens();
        if self.policy.tokens.forward && grant.access_token.is_empty() {
            return Err(LoginError::NoAccessToken.into());
        }

        Ok((grant, answer))
    }
}
