//! Exchanges a caller's token for one that is meant for a service: by RFC 8693, or by Entra ID's
//! on-behalf-of flow.

use super::{
    token_fetcher::RESPONSE_MAX, token_request::parameter_text, token_response::read_token,
};
use crate::{
    outbound::{
        Outbound,
        answer_cache::{AnswerCache, Reuse},
        client_proof::ClientProof,
        http_client::{BodyLimit, FetchOptions, HttpClientError, fetch},
    },
    protocol::tls::{ReadFile, SystemRoots, TlsError, UpstreamTls},
    telemetry::metrics::{Metrics, TOKEN_EXCHANGES},
    world::address_guard::ConnectingPart,
};
use actors::credentials::{
    forgotten::ForgottenAnswers, identity::Identity, token_verifier::introspection::time_left,
};
use api::upstreams::{UpstreamFailure, UpstreamToken};
use cluster::lock;
use config::{
    AuthProvider, EndpointProtocol, EndpointTls, Secret, SecretPlace, ServiceName, TokenExchange,
};
use http::{HeaderValue, StatusCode};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};
use tokio::{sync::Semaphore, time::timeout};

/// The time for an exchange, with the wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(5);
const CALLS_MAX: usize = 64;

/// The longest time for which a token is used, so that a change of rights or keys at the issuer
/// takes effect.
const TTL_MAX: Duration = Duration::from_secs(5 * 60);

/// A caller's token that a provider has accepted.
#[derive(Clone)]
pub(crate) struct SubjectToken {
    pub(crate) provider: Arc<AuthProvider>,
    pub(crate) token: Secret,
    pub(crate) identity: Arc<Identity>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExchangeError {
    /// The issuer gives no token for this caller.
    Refused,
    /// The issuer is down, or does not accept shoal's settings.
    Unavailable,
}

pub struct Exchanger {
    pub(crate) settings: Arc<TokenExchange>,
    proof: ClientProof,
    tls: Option<UpstreamTls>,
    state: Arc<ExchangeState>,
}

/// What outlives a reload that leaves the settings as they are.
struct ExchangeState {
    /// The values of `Authorization`, by the caller's whole token.
    tokens: AnswerCache<Result<HeaderValue, ExchangeError>>,
    calls: Semaphore,
    /// How the last exchange has failed, and when.
    error: Mutex<Option<(ExchangeError, String, Instant)>>,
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
        let files = EndpointTls {
            ca: settings.ca.clone(),
            ..EndpointTls::default()
        };
        let load = || UpstreamTls::load(&files, EndpointProtocol::H1, roots, read, wall);

        let new = || {
            Arc::new(ExchangeState {
                tokens: AnswerCache::default(),
                calls: Semaphore::new(CALLS_MAX),
                error: Mutex::default(),
            })
        };

        Ok(Self {
            settings: settings.clone(),
            proof: ClientProof::prepare(&settings.client, settings.is_on_behalf_of, read)?,
            tls: settings
                .token_url
                .starts_with("https:")
                .then(load)
                .transpose()?,
            state: before
                .filter(|before| before.settings == *settings)
                .map_or_else(new, |before| before.state.clone()),
        })
    }

    /// Returns the value of `Authorization` for this caller.
    pub(crate) async fn authorization(
        &self,
        subject: &SubjectToken,
        service: &ServiceName,
        within: Duration,
        (outbound, metrics, forgotten): (&Outbound, &Metrics, &ForgottenAnswers),
    ) -> Result<HeaderValue, ExchangeError> {
        let world = &*outbound.world;
        let call = async {
            let longest = time_left(&subject.identity.claims, TTL_MAX, world.wall_time());
            let exchanged = timeout(
                within.min(TIMEOUT),
                self.exchange(subject.token.reveal(), service, outbound),
            )
            .await;
            let exchanged =
                exchanged.unwrap_or_else(|_elapsed| Err(unavailable(HttpClientError::TimedOut)));
            *lock(&self.state.error) = exchanged
                .as_ref()
                .err()
                .map(|(error, why)| (*error, why.clone(), world.now()));

            let (result, reuse) = match &exchanged {
                // The token has to last until the endpoint has read it.
                Ok((token, lifetime)) => (
                    "granted",
                    Reuse::Grant {
                        ttl: longest.min(*lifetime * 3 / 4),
                        names: subject.identity.names(),
                        weight: token.len(),
                    },
                ),
                Err((ExchangeError::Refused, _)) => ("refused", Reuse::Refusal { ttl: TTL_MAX }),
                Err((ExchangeError::Unavailable, _)) => ("failed", Reuse::Failure),
            };

            metrics
                .counter(&TOKEN_EXCHANGES, &[service.as_str(), result])
                .add(1);
            (
                exchanged
                    .map(|(token, _)| token)
                    .map_err(|(error, _)| error),
                reuse,
            )
        };

        self.state
            .tokens
            .get_or_ask(subject.token.reveal().as_bytes(), forgotten, world, call)
            .await
    }

    async fn exchange(
        &self,
        token: &str,
        service: &ServiceName,
        outbound: &Outbound,
    ) -> Result<(HeaderValue, Duration), (ExchangeError, String)> {
        let _turn = self
            .state
            .calls
            .acquire()
            .await
            .expect("the semaphore is never closed");

        let (settings, world) = (&*self.settings, &*outbound.world);
        let usual = if settings.is_on_behalf_of {
            SecretPlace::Body
        } else {
            SecretPlace::Header
        };

        let proof = self
            .proof
            .show(&settings.client, &settings.token_url, usual, world)
            .await
            .map_err(unavailable)?;
        let request = proof
            .post(&settings.token_url, &fields(settings, token))
            .map_err(unavailable)?;

        let options = FetchOptions {
            protocol: EndpointProtocol::Auto,
            tls: self.tls.as_ref(),
            proxy: &outbound.proxy,
            name_servers: &outbound
                .upstreams
                .name_servers
                .for_part(ConnectingPart::Service(service.clone())),
            within: TIMEOUT,
            body: BodyLimit::Whole(RESPONSE_MAX),
        };

        let response = fetch(world, request, options).await.map_err(unavailable)?;
        if !response.status.is_success() {
            let members = serde_json::from_slice(&response.body).unwrap_or_default();
            return Err((
                error_of(response.status, &members),
                proof.describe_failure(response.status, &members),
            ));
        }

        let issued =
            read_token(&response, world.wall_time()).map_err(|error| unavailable(error.what))?;
        Ok((issued.authorization, issued.lifetime))
    }

    pub fn certificate(&self) -> Option<(&Path, SystemTime)> {
        self.proof.certificate()
    }

    pub(super) fn failure(&self) -> Option<String> {
        let (error, why, _) = lock(&self.state.error).clone()?;
        (error == ExchangeError::Unavailable).then(|| format!("{}: {why}", self.settings.token_url))
    }

    pub(super) fn describe(&self, now: Instant) -> UpstreamToken {
        let failure = |(_, what, at)| UpstreamFailure {
            what,
            age_ms: now.saturating_duration_since(at).as_millis() as u64,
        };

        UpstreamToken {
            token_server: self.settings.token_url.to_string(),
            token: "per_caller".into(),
            age_ms: None,
            ends_in_ms: None,
            fetched_in_ms: 0,
            last_error: lock(&self.state.error).clone().map(failure),
        }
    }
}

fn unavailable(why: impl ToString) -> (ExchangeError, String) {
    (ExchangeError::Unavailable, why.to_string())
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

/// RFC 8693 has `invalid_request` for a token that the issuer does not accept, and Entra ID
/// `invalid_grant` or `interaction_required`.
fn error_of(status: StatusCode, members: &Value) -> ExchangeError {
    let code = members["error"].as_str().unwrap_or_default();
    let is_of_caller = matches!(
        code,
        "invalid_request" | "invalid_grant" | "invalid_token" | "invalid_scope" | "access_denied"
    );
    if matches!(status.as_u16(), 400 | 403) && (is_of_caller || code.ends_with("_required")) {
        ExchangeError::Refused
    } else {
        ExchangeError::Unavailable
    }
}
