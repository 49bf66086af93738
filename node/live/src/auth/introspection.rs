//! Asks an issuer whether a token is valid (RFC 7662), and caches its claims. Each route checks its
//! own rules against them.

mod refusal_budget;

use super::{
    issuer_document,
    issuer_keys::{self, IssuerError},
};
use crate::snapshot::SharedState;
use actors::credentials::{
    api_keys::ApiKeyRegistry,
    claims::Claims,
    identity::{Identity, fingerprint},
    long_integers::keep_digits,
    token_verifier::{TokenRefusal, introspection},
};
use cluster::{lock, url_secrets};
use config::{IntrospectionPolicy, ProviderName, SecretPlace, TokenPolicy};
use http::StatusCode;
use outbound::{
    Outbound,
    answer_cache::{AnswerCache, Reuse},
    client_proof::{ClientProof, IssuerEndpoint, PostError},
    http_client::{ConnectionPool, HttpClientError},
    issuer_pause::IssuerPause,
};
use refusal_budget::RefusalBudget;
use serde_json::Value;
use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};
use telemetry::metrics::{INTROSPECTIONS, Metrics};
use tls::UpstreamTls;
use tokio::{sync::Semaphore, time::timeout};

/// The most calls at a time for new tokens, and again for those that have been valid.
const CALLS_MAX: usize = 32;

/// The memory of parsed claims, as a multiple of their text.
const CLAIMS_WEIGHT: usize = 6;

/// How long before `exp` an issuer may call a token expired, because it counts whole seconds.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub enum IntrospectionRefusal {
    Token(TokenRefusal),
    /// The issuer has not answered, or was not asked because too many tokens were invalid.
    Unavailable,
}

/// Why the issuer has not said whether a token is valid. No variant holds the token or the body of
/// an answer.
#[derive(Debug, thiserror::Error)]
enum IntrospectionError {
    #[error(
        "throttling token introspection for {from}: too many of its recent tokens were invalid or \
         could not be verified"
    )]
    Throttled { from: IpAddr },
    #[error("{issuer}: {}", HttpClientError::TimedOut)]
    TimedOut { issuer: String },
    #[error("{why}")]
    ClientProof { why: String },
    #[error("invalid introspection endpoint URL: {0}")]
    Address(#[source] http::Error),
    #[error(transparent)]
    Issuer(#[from] IssuerError),
    #[error(
        "invalid introspection response from {}: expected JSON with an `active` field",
        url_secrets::hide(.url)
    )]
    NoVerdict { url: Arc<str> },
    #[error("{}: {description}", url_secrets::hide(.url))]
    Status { url: Arc<str>, description: String },
}

impl From<PostError<IssuerError>> for IntrospectionError {
    fn from(error: PostError<IssuerError>) -> Self {
        match error {
            PostError::NoCredentials(why) => Self::ClientProof { why },
            PostError::Address(error) => Self::Address(error),
            PostError::Send(error) => Self::Issuer(error),
        }
    }
}

type Answer = Result<Arc<Identity>, IntrospectionRefusal>;

pub struct Introspector {
    provider: ProviderName,
    tokens: Arc<TokenPolicy>,
    pub policy: Arc<IntrospectionPolicy>,
    proof: ClientProof,
    tls: UpstreamTls,
    pool: ConnectionPool,
    records: Arc<ApiKeyRegistry>,
    metrics: Arc<Metrics>,
    state: Arc<IntrospectionState>,
}

/// What outlives a reload that leaves the settings as they are.
struct IntrospectionState {
    answers: AnswerCache<Answer>,
    /// The endpoint from the issuer's OpenID configuration.
    endpoint: tokio::sync::Mutex<Option<(Arc<str>, SecretPlace)>>,
    new_calls: Semaphore,
    known_calls: Semaphore,
    budget: Mutex<RefusalBudget>,
    /// Anybody can invent tokens until the issuer asks for a pause, so that pause does not hold for
    /// tokens that have been valid.
    pause_of_new: IssuerPause,
    pause_of_known: IssuerPause,
    last_error: Mutex<Option<IntrospectionError>>,
}

impl Introspector {
    pub(super) fn new(
        provider: &ProviderName,
        (tokens, policy): (&Arc<TokenPolicy>, &Arc<IntrospectionPolicy>),
        (proof, tls): (ClientProof, UpstreamTls),
        before: Option<&Arc<Self>>,
        shared: &SharedState<'_>,
    ) -> Self {
        let new = || IntrospectionState {
            answers: AnswerCache::default(),
            endpoint: tokio::sync::Mutex::default(),
            new_calls: Semaphore::new(CALLS_MAX),
            known_calls: Semaphore::new(CALLS_MAX),
            budget: Mutex::new(RefusalBudget::new(shared.now)),
            pause_of_new: IssuerPause::default(),
            pause_of_known: IssuerPause::default(),
            last_error: Mutex::default(),
        };

        Self {
            provider: provider.clone(),
            tokens: tokens.clone(),
            policy: policy.clone(),
            proof,
            tls,
            pool: ConnectionPool::default(),
            records: shared.keys.clone(),
            metrics: shared.metrics.clone(),
            state: before.map_or_else(|| Arc::new(new()), |before| before.state.clone()),
        }
    }

    /// Returns the answer if the issuer need not be asked.
    pub fn known(&self, token: &[u8], wall: SystemTime) -> Option<Answer> {
        self.state
            .answers
            .get(token, &self.records.issued.forgotten, wall)
            .or_else(|| {
                let of_key = || {
                    self.records
                        .contains_imported_key(token)
                        .then_some(TokenRefusal::Malformed("expected a token, got an API key"))
                };

                introspection::check_before_asking(&self.tokens, token)
                    .err()
                    .or_else(of_key)
                    .map(IntrospectionRefusal::Token)
                    .map(Err)
            })
    }

    /// Whether the issuer's last answer about this token was that it is valid.
    pub fn has_been_valid(&self, token: &[u8]) -> bool {
        self.state.answers.was_granted(token)
    }

    /// Whether the issuer has said anything about this token lately.
    pub fn has_seen(&self, token: &[u8]) -> bool {
        self.state.answers.has_any(token)
    }

    /// Whether this provider still has the issuer that has accepted a token.
    pub(super) fn still_accepts(&self, identity: &Identity) -> bool {
        identity.verified_by == Some(self.issuer_id())
    }

    fn issuer_id(&self) -> u64 {
        fingerprint(self.policy.issuer.as_bytes())
    }

    /// Returns the current answer about a token that has been accepted. `None` from the time at
    /// which the token may have expired, because an issuer calls such a token inactive, too, and
    /// for the token of another issuer.
    pub async fn ask_again(
        &self,
        accepted: &Identity,
        from: IpAddr,
        outbound: &Outbound,
    ) -> Option<Answer> {
        let token = accepted.introspected.as_ref()?.reveal().as_bytes();
        let may_have_expired = || {
            let wall = outbound.world.wall_time();
            introspection::time_left(&accepted.claims, Duration::MAX, wall) <= EXPIRY_MARGIN
        };
        if may_have_expired() || !self.still_accepts(accepted) {
            return None;
        }

        let answer = match self.known(token, outbound.world.wall_time()) {
            Some(answer) => answer,
            None => Box::pin(self.ask(token, from, outbound)).await,
        };
        (!may_have_expired()).then_some(answer)
    }

    pub async fn ask(&self, token: &[u8], from: IpAddr, outbound: &Outbound) -> Answer {
        let call = async {
            let (result, answer) = match self.call_in_turn(token, from, outbound).await {
                None => {
                    let why = IntrospectionError::Throttled { from };
                    lock(&self.state.last_error).get_or_insert(why);
                    ("throttled", None)
                }
                Some(Ok((answer, reuse))) => {
                    *lock(&self.state.last_error) = None;
                    (
                        if answer.is_ok() { "granted" } else { "refused" },
                        Some((answer, reuse)),
                    )
                }
                Some(Err(error)) => {
                    *lock(&self.state.last_error) = Some(error);
                    ("failed", None)
                }
            };

            self.metrics
                .counter(&INTROSPECTIONS, &[self.provider.as_str(), result])
                .add(1);
            answer.unwrap_or((Err(IntrospectionRefusal::Unavailable), Reuse::Failure))
        };

        self.state
            .answers
            .get_or_ask(
                token,
                &self.records.issued.forgotten,
                &*outbound.world,
                call,
            )
            .await
    }

    /// Returns `None` if the issuer has asked for a pause, or the call is beyond the budget. Tokens
    /// that have been valid need no budget, and wait behind no others.
    async fn call_in_turn(
        &self,
        token: &[u8],
        from: IpAddr,
        outbound: &Outbound,
    ) -> Option<Result<(Answer, Reuse), IntrospectionError>> {
        let (state, world) = (&*self.state, &*outbound.world);
        let is_new = !state.answers.was_granted(token);
        let pause = if is_new {
            &state.pause_of_new
        } else {
            &state.pause_of_known
        };
        if pause.is_on(world.now())
            || state.pause_of_known.is_on(world.now())
            || (is_new && !lock(&state.budget).has_room(from, world.now()))
        {
            return None;
        }

        let call = async {
            let _turn = if is_new {
                &state.new_calls
            } else {
                &state.known_calls
            }
            .acquire()
            .await
            .ok()?;

            let mut charge = None;
            if is_new {
                charge = Some(lock(&state.budget).take(from, world.now())?);
            }

            let called = self.call(token, pause, outbound).await;
            if let Some(charge) = charge
                && matches!(called, Ok((Ok(_), _)))
            {
                lock(&state.budget).refund(charge);
            }

            Some(called)
        };

        let timed_out = || {
            Some(Err(IntrospectionError::TimedOut {
                issuer: self.policy.issuer.to_string(),
            }))
        };

        timeout(self.policy.timeout, call)
            .await
            .unwrap_or_else(|_elapsed| timed_out())
    }

    async fn call(
        &self,
        token: &[u8],
        pause: &IssuerPause,
        outbound: &Outbound,
    ) -> Result<(Answer, Reuse), IntrospectionError> {
        let wall = outbound.world.wall_time();
        let (url, secret_in) = self.endpoint(outbound).await?;
        let to = IssuerEndpoint {
            url: &url,
            issuer: Some(&self.policy.issuer),
            client: &self.policy.client,
            secret_in,
        };
        let text = String::from_utf8_lossy(token);
        let form = [("token", &*text), ("token_type_hint", "access_token")];
        let send = |request| {
            let issuer = (&self.provider, Some(&self.tls));
            issuer_keys::send(
                outbound,
                issuer,
                Some(&self.pool),
                request,
                self.policy.timeout,
            )
        };

        let (response, proof) = self.proof.post(to, &form, &*outbound.world, send).await?;
        pause.note(&response, &*outbound.world);

        let members: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let identity = match (
            response.status.as_u16(),
            members["active"].as_bool(),
            members,
        ) {
            (200, Some(true), Value::Object(members)) => introspection::identify(
                &self.tokens,
                token,
                Claims::new(keep_digits(members, &response.body)),
                wall,
            ),
            (200, Some(false), _) => Err(TokenRefusal::Inactive),
            (200, ..) => return Err(IntrospectionError::NoVerdict { url }),
            (400, _, members) if members["error"] == "unsupported_token_type" => {
                Err(TokenRefusal::Inactive)
            }
            (_, _, members) => {
                let status = response.status;
                if status == StatusCode::NOT_FOUND || status.is_redirection() {
                    *self.state.endpoint.lock().await = None;
                }

                return Err(IntrospectionError::Status {
                    url,
                    description: proof.describe_failure(status, &members),
                });
            }
        };

        Ok(match identity {
            Ok(identity) => {
                let ttl = introspection::time_left(&identity.claims, self.policy.cache, wall);
                let reuse = Reuse::Grant {
                    ttl,
                    names: identity.names(),
                    weight: CLAIMS_WEIGHT * response.body.len() + token.len(),
                };
                (Ok(Arc::new(identity.verified_by(self.issuer_id()))), reuse)
            }
            Err(why) => (
                Err(IntrospectionRefusal::Token(why)),
                Reuse::Refusal {
                    ttl: self.policy.cache,
                },
            ),
        })
    }

    async fn endpoint(&self, outbound: &Outbound) -> Result<(Arc<str>, SecretPlace), IssuerError> {
        if let Some(url) = &self.policy.url {
            return Ok((url.clone(), SecretPlace::Header));
        }

        let mut known = self.state.endpoint.lock().await;
        if let Some(known) = &*known {
            return Ok(known.clone());
        }

        let address = issuer_document::configuration_url(&self.policy.issuer);
        let (document, _) =
            issuer_keys::get(outbound, (&self.provider, Some(&self.tls)), &address).await?;
        Ok(known
            .insert(issuer_document::introspection_endpoint(
                &self.tokens.issuer,
                &address,
                &document,
            )?)
            .clone())
    }

    /// Why the last call has failed, or was not sent.
    pub fn last_error(&self) -> Option<String> {
        lock(&self.state.last_error)
            .as_ref()
            .map(ToString::to_string)
    }

    pub fn certificate(&self) -> Option<(&Path, SystemTime)> {
        self.proof.certificate()
    }
}
