//! Exchanges a caller's token for one that is meant for a service: by RFC 8693, or by Entra ID's
//! on-behalf-of flow.

mod fault;

pub use fault::ExchangeError;

use self::fault::{ExchangeFailure, ExchangeHealth, IssuerFault};
use super::{
    token_fetcher::RESPONSE_MAX, token_request::parameter_text, token_response::read_token,
};
use crate::{
    Outbound,
    answer_cache::{AnswerCache, Reuse},
    client_proof::{ClientProof, IssuerEndpoint},
    http_client::{BodyLimit, ConnectionPool, FetchOptions, HttpClientError, fetch_with},
    issuer_pause::IssuerPause,
};
use actors::credentials::{
    forgotten::ForgottenAnswers, identity::Identity, token_verifier::introspection::time_left,
};
use api::upstreams::UpstreamToken;
use aws_lc_rs::digest;
use cluster::{lock, url_secrets};
use config::{
    AuthProvider, EndpointProtocol, EndpointTls, Secret, SecretPlace, ServiceName, TokenExchange,
    TokenIssuer,
};
use http::HeaderValue;
use real_world::address_guard::ConnectingPart;
use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use telemetry::metrics::{Metrics, TOKEN_EXCHANGES};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};
use tokio::{sync::Semaphore, time::timeout};

/// The time for an exchange, with the wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(5);
const CALLS_MAX: usize = 64;

/// The longest time for which a token is used, so that a change of rights or keys at the issuer
/// takes effect.
const TTL_MAX: Duration = Duration::from_secs(5 * 60);

/// If an endpoint also refuses the successor of a token that it has refused, the next one is
/// fetched only after this long. Otherwise each request would be a call to the issuer.
const REPLACED_AFTER: Duration = Duration::from_secs(10);

/// A token that is refused this close to its end counts as expired, because clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(5);

/// How the value begins that holds the place of a token which is yet to be attached.
const STAND_IN: &str = "Pending ";

/// A caller's token that a provider has accepted.
#[derive(Clone)]
pub struct SubjectToken {
    pub provider: Arc<AuthProvider>,
    pub token: Secret,
    pub identity: Arc<Identity>,
}

/// The token that a service gets for a caller.
pub struct ExchangedToken {
    pub authorization: HeaderValue,
    issued: SystemTime,
    pub ends: SystemTime,
    /// Whether an endpoint has answered this token with 401, and whether it did so for the one
    /// before.
    is_refused: AtomicBool,
    replaces_refused: bool,
}

pub type Exchanged = Result<Arc<ExchangedToken>, ExchangeError>;

/// The parts of the node that an exchange needs.
#[derive(Clone, Copy)]
pub struct ExchangeContext<'a> {
    pub service: &'a ServiceName,
    pub outbound: &'a Outbound,
    pub metrics: &'a Metrics,
    pub forgotten: &'a ForgottenAnswers,
}

pub struct Exchanger {
    pub settings: Arc<TokenExchange>,
    proof: ClientProof,
    tls: Option<UpstreamTls>,
    pool: ConnectionPool,
    state: Arc<ExchangeState>,
}

/// What outlives a reload that leaves the settings as they are.
struct ExchangeState {
    /// By the caller's whole token.
    tokens: AnswerCache<Exchanged>,
    calls: Semaphore,
    /// By the URL, because an issuer may have a limit for each tenant.
    pauses: Mutex<HashMap<String, IssuerPause>>,
    health: Mutex<ExchangeHealth>,
}

impl Exchanger {
    /// Blocks on files.
    pub(super) fn prepare(
        settings: &Arc<TokenExchange>,
        before: Option<&Self>,
        roots: &SystemRoots,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Self, TlsError> {
        let proof = ClientProof::prepare(&settings.client, settings.is_on_behalf_of, read)?;
        let mut tls = None;
        if settings.token_url.starts_with("https:") {
            let files = EndpointTls {
                ca: settings.ca.clone(),
                ..EndpointTls::default()
            };
            tls = Some(UpstreamTls::load(
                &files,
                EndpointProtocol::H1,
                roots,
                read,
                wall,
            )?);
        }

        let state = match before {
            Some(before) if before.settings == *settings => before.state.clone(),
            _ => Arc::new(ExchangeState {
                tokens: AnswerCache::default(),
                calls: Semaphore::new(CALLS_MAX),
                pauses: Mutex::default(),
                health: Mutex::default(),
            }),
        };

        Ok(Self {
            settings: settings.clone(),
            proof,
            tls,
            pool: ConnectionPool::default(),
            state,
        })
    }

    /// Returns the one of a caller's tokens that may be sent to the token endpoint.
    pub fn subject_among<'t>(&self, tokens: &'t [SubjectToken]) -> Option<&'t SubjectToken> {
        tokens
            .iter()
            .find(|token| self.settings.takes_tokens_of(&token.provider))
    }

    /// Returns the result for a caller if the issuer need not be asked.
    pub fn cached(
        &self,
        subject: &SubjectToken,
        forgotten: &ForgottenAnswers,
        wall: SystemTime,
    ) -> Option<Exchanged> {
        let cached = self.state.tokens.get(subject.key(), forgotten, wall)?;
        match &cached {
            Ok(token) if token.needs_replacing(wall) => None,
            _ => Some(cached),
        }
    }

    /// Whether the issuer's last verdict on this token was to accept it, however long ago.
    pub fn was_granted(&self, subject: &SubjectToken) -> bool {
        self.state.tokens.was_granted(subject.key())
    }

    /// Asks the issuer for the caller's token. Requests with the same token share one call.
    pub async fn ask(&self, subject: &SubjectToken, context: ExchangeContext<'_>) -> Exchanged {
        let world = &*context.outbound.world;
        let tokens = &self.state.tokens;
        let cached = tokens.get(subject.key(), context.forgotten, world.wall_time());
        let replaces_refused =
            matches!(cached, Some(Ok(token)) if token.needs_replacing(world.wall_time()));
        if replaces_refused {
            tokens.remove_grant(subject.key());
        }

        let call = self.call(subject, replaces_refused, context);
        tokens
            .get_or_ask(subject.key(), context.forgotten, world, call)
            .await
    }

    /// Notes that an endpoint has answered 401 to the token `sent`, so that it is not used again.
    pub fn note_refusal(
        &self,
        subject: &SubjectToken,
        sent: &HeaderValue,
        forgotten: &ForgottenAnswers,
        wall: SystemTime,
    ) {
        if let Some(Ok(token)) = self.state.tokens.get(subject.key(), forgotten, wall)
            && token.authorization == sent
        {
            token.is_refused.store(true, Relaxed);
        }
    }

    /// Makes one exchange, records how it has ended, and says for whom the result holds.
    async fn call(
        &self,
        subject: &SubjectToken,
        replaces_refused: bool,
        context: ExchangeContext<'_>,
    ) -> (Exchanged, Reuse) {
        let world = &*context.outbound.world;
        if self.is_paused_for(subject, world.now()) {
            return (Err(ExchangeError::Unavailable), Reuse::Failure);
        }

        let issued = world.wall_time();
        let subject_lasts = time_left(&subject.identity.claims, TTL_MAX, issued);
        let exchanged = match timeout(TIMEOUT, self.exchange(subject, context)).await {
            Ok(exchanged) => exchanged,
            Err(_elapsed) => Err(ExchangeFailure::outage(
                HttpClientError::TimedOut.to_string(),
            )),
        };

        let (label, result, reuse) = match exchanged {
            Ok((authorization, lifetime)) => {
                lock(&self.state.health).succeeded();

                // The token has to last until the endpoint has read it.
                let reuse = Reuse::Grant {
                    ttl: subject_lasts.min(lifetime * 3 / 4),
                    names: subject.identity.names(),
                    weight: authorization.len(),
                };
                let token = ExchangedToken {
                    authorization,
                    issued,
                    ends: issued + lifetime,
                    is_refused: AtomicBool::new(false),
                    replaces_refused,
                };
                ("granted", Ok(Arc::new(token)), reuse)
            }
            Err(failure) => {
                let fault = failure.fault;
                let has_expired = subject_lasts <= CLOCK_SKEW;
                let caller = (!has_expired).then_some(&subject.identity.credential);
                lock(&self.state.health).failed(failure, caller, world.now());

                let remembered = Reuse::Refusal { ttl: TTL_MAX };
                match fault {
                    IssuerFault::Caller if has_expired => {
                        ("refused", Err(ExchangeError::Expired), remembered)
                    }
                    IssuerFault::Caller => ("refused", Err(ExchangeError::Refused), remembered),
                    IssuerFault::Configuration => {
                        ("failed", Err(ExchangeError::Unavailable), remembered)
                    }
                    IssuerFault::Outage => {
                        ("failed", Err(ExchangeError::Unavailable), Reuse::Failure)
                    }
                }
            }
        };

        let labels = [context.service.as_str(), label];
        context.metrics.counter(&TOKEN_EXCHANGES, &labels).add(1);
        (result, reuse)
    }

    /// Returns the value of `Authorization` for the service, and for how long it is valid.
    async fn exchange(
        &self,
        subject: &SubjectToken,
        context: ExchangeContext<'_>,
    ) -> Result<(HeaderValue, Duration), ExchangeFailure> {
        let calls = &self.state.calls;
        let _turn = calls
            .acquire()
            .await
            .expect("the semaphore is never closed");

        let settings = &*self.settings;
        let url = self
            .url_for(subject)
            .ok_or_else(ExchangeFailure::no_tenant)?;
        let to = IssuerEndpoint {
            url: &url,
            issuer: subject.issuer().filter(|issuer| url.starts_with(issuer)),
            client: &settings.client,
            secret_in: if settings.is_on_behalf_of {
                SecretPlace::Body
            } else {
                SecretPlace::Header
            },
        };

        let outbound = context.outbound;
        let world = &*outbound.world;
        let part = ConnectingPart::Service(context.service.clone());
        let name_servers = outbound.upstreams.name_servers.for_part(part);
        let send = |request| {
            let options = FetchOptions {
                protocol: EndpointProtocol::Auto,
                tls: self.tls.as_ref(),
                proxy: &outbound.proxy,
                name_servers: &name_servers,
                within: TIMEOUT,
                body: BodyLimit::Whole(RESPONSE_MAX),
            };
            fetch_with(Some(&self.pool), world, request, options)
        };

        let form = fields(settings, subject.token.reveal());
        let (response, proof) = self.proof.post(to, &form, world, send).await?;
        if !response.status.is_success() {
            let mut pauses = lock(&self.state.pauses);
            pauses
                .entry(url.clone())
                .or_default()
                .note(&response, world);
            pauses.retain(|_, pause| pause.is_on(world.now()));
            return Err(ExchangeFailure::for_response(&response, &proof));
        }

        let issued = read_token(&response, world.wall_time());
        let issued = issued.map_err(|error| ExchangeFailure::outage(error.what))?;
        Ok((issued.authorization, issued.lifetime))
    }

    fn url_for(&self, subject: &SubjectToken) -> Option<String> {
        let tenant = subject.identity.claims.text("tid");
        Some(self.settings.token_url_for(tenant.as_deref())?.to_string())
    }

    fn is_paused_for(&self, subject: &SubjectToken, now: Instant) -> bool {
        let Some(url) = self.url_for(subject) else {
            return false;
        };
        let pauses = lock(&self.state.pauses);
        pauses.get(&url).is_some_and(|pause| pause.is_on(now))
    }

    pub fn certificate(&self) -> Option<(&Path, SystemTime)> {
        self.proof.certificate()
    }

    /// Whether the last exchange has failed through no fault of its caller.
    pub fn is_failing(&self) -> bool {
        lock(&self.state.health).has_issuer_failed()
    }

    pub(super) fn failure(&self) -> Option<String> {
        let why = lock(&self.state.health).problem()?;
        Some(format!(
            "{}: {why}",
            url_secrets::hide(&self.settings.token_url)
        ))
    }

    pub(super) fn describe(&self, now: Instant) -> UpstreamToken {
        UpstreamToken {
            token_server: url_secrets::hide(&self.settings.token_url),
            token: "per_caller".into(),
            age_ms: None,
            ends_in_ms: None,
            fetched_in_ms: 0,
            last_error: lock(&self.state.health).last_error(now),
        }
    }
}

impl SubjectToken {
    /// Returns a value for `Authorization` that differs for each token, and opens nothing.
    pub fn stand_in(&self) -> HeaderValue {
        let hash = digest::digest(&digest::SHA256, self.key());
        let text = format!("{STAND_IN}{}", hex::encode(hash));
        HeaderValue::try_from(text).expect("digits are valid in a header")
    }

    pub fn is_stand_in(value: &HeaderValue) -> bool {
        value.as_bytes().starts_with(STAND_IN.as_bytes())
    }

    fn key(&self) -> &[u8] {
        self.token.reveal().as_bytes()
    }

    fn issuer(&self) -> Option<&str> {
        match &self.provider.token_policy()?.issuer {
            TokenIssuer::Exact(issuer) => Some(issuer),
            TokenIssuer::Any | TokenIssuer::Entra(_) => None,
        }
    }
}

impl ExchangedToken {
    fn needs_replacing(&self, wall: SystemTime) -> bool {
        self.is_refused.load(Relaxed)
            && (!self.replaces_refused || self.issued + REPLACED_AFTER <= wall)
    }
}

/// Returns the form of the request. `parameters` can replace each field except the token.
fn fields<'a>(settings: &'a TokenExchange, token: &'a str) -> Vec<(&'a str, &'a str)> {
    let (grant_type, kind, name) = if settings.is_on_behalf_of {
        (
            "urn:ietf:params:oauth:grant-type:jwt-bearer",
            ("requested_token_use", "on_behalf_of"),
            "assertion",
        )
    } else {
        let kind = (
            "subject_token_type",
            "urn:ietf:params:oauth:token-type:access_token",
        );
        (
            "urn:ietf:params:oauth:grant-type:token-exchange",
            kind,
            "subject_token",
        )
    };

    let mut fields = BTreeMap::from([("grant_type", grant_type), kind]);
    fields.extend(
        settings
            .parameters
            .iter()
            .map(|(name, value)| (&**name, parameter_text(value))),
    );
    fields.insert(name, token);
    fields.into_iter().collect()
}
