//! What a node asks of the issuer of a login: its configuration, tokens for a code or a refresh token, and the user's claims.

mod refreshes;

pub(crate) use refreshes::{RefreshOrder, RefreshingMember};

use super::{Issuer, issuer_document::LoginEndpoints, issuer_keys};
use crate::{
    outbound::{
        Outbound,
        http_client::HttpResponse,
        upstream_credentials::{basic_authorization, encoded, post_form, secret_value, token_lifetime},
    },
    telemetry::metrics::{LOGINS, Metrics},
};
use actors::credentials::{
    api_keys::ApiKeyRegistry,
    identity::Identity,
    session::{Grant, PendingLogin, SessionSeal},
    token_verifier::TokenRefusal,
    unix_seconds,
};
use bytes::Bytes;
use config::LoginPolicy;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use refreshes::Refreshes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Mutex, Semaphore};

/// For each request to the issuer. A refresh token whose answer is given up may be spent all the same.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long the issuer's configuration is used, and how long the failure to get it.
const ENDPOINTS_KEPT: Duration = Duration::from_secs(60 * 60);
const FAILURE_KEPT: Duration = Duration::from_secs(2);

/// Codes that are exchanged at once. Anybody can send one.
const EXCHANGES_MAX: usize = 256;

/// A token that lives shorter is not refreshed more often.
const LIFETIME_MIN: u64 = 5;

/// The values of `event` in `shoal_logins_total`.
const EVENTS: [&str; 7] = ["begun", "completed", "failed", "refreshed", "refresh_refused", "refresh_failed", "ended"];

/// What the issuer's discovery document has said, or why it could not be read.
type Discovery = Result<Arc<LoginEndpoints>, String>;

pub(crate) struct LiveLogin {
    pub(crate) policy: Arc<LoginPolicy>,
    pub(crate) issuer: Arc<Issuer>,
    pub(crate) keys: Arc<ApiKeyRegistry>,
    metrics: Arc<Metrics>,
    endpoints: Mutex<Option<(Instant, Discovery)>>,
    exchanges: Semaphore,
    refreshes: Refreshes,
}

/// Why there are no tokens. The texts are for operators.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum GrantError {
    /// The code or the refresh token is not good any more.
    Refused(String),
    /// The issuer is away, or it and the configuration do not fit together.
    Failed(String),
}

impl From<String> for GrantError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl LiveLogin {
    pub(super) fn new(policy: Arc<LoginPolicy>, issuer: Arc<Issuer>, keys: Arc<ApiKeyRegistry>, metrics: Arc<Metrics>) -> Self {
        for event in EVENTS {
            metrics.counter(&LOGINS, &[issuer.name().as_str(), event]);
        }
        let endpoints = Mutex::new(None);
        let exchanges = Semaphore::new(EXCHANGES_MAX);
        Self { policy, issuer, keys, metrics, endpoints, exchanges, refreshes: Refreshes::default() }
    }

    pub(crate) fn name(&self) -> &str {
        self.issuer.name().as_str()
    }

    pub(crate) fn count(&self, event: &'static str) {
        self.metrics.counter(&LOGINS, &[self.name(), event]).add(1);
    }

    pub(crate) fn seal(&self, purpose: &str, host: &str) -> SessionSeal<'_> {
        SessionSeal::new(&self.keys, purpose, (self.name(), &self.policy), host)
    }

    /// Those that were fetched last stay in use while the issuer is away.
    pub(crate) async fn endpoints(&self, outbound: &Outbound) -> Result<Arc<LoginEndpoints>, String> {
        let mut known = self.endpoints.lock().await;
        if let Some((_, result)) = known.as_ref().filter(|(until, _)| outbound.world.now() < *until) {
            return result.clone();
        }
        let fetched = issuer_keys::configuration(outbound, &self.issuer, &self.policy.issuer).await;
        let fetched = fetched.and_then(|document| LoginEndpoints::read(&self.policy.issuer, &document));
        let (kept, result) = match (fetched, known.take()) {
            (Ok(endpoints), _) => (ENDPOINTS_KEPT, Ok(Arc::new(endpoints))),
            (Err(_), Some((_, Ok(earlier)))) => (ENDPOINTS_KEPT / 60, Ok(earlier)),
            (Err(why), _) => (FAILURE_KEPT, Err(format!("the issuer cannot be used: {why}"))),
        };
        known.insert((outbound.world.now() + kept, result)).1.clone()
    }

    /// Verifies an ID token or a logout token. It waits for the issuer's keys if it has to.
    pub(crate) async fn verify(&self, token: &[u8], outbound: &Outbound) -> Result<Arc<Identity>, TokenRefusal> {
        let now = outbound.world.now();
        let wall = outbound.world.wall_time();
        match self.issuer.verify(token, wall) {
            Err(refusal) if self.issuer.may_have_new_keys(&refusal) => self.issuer.verify_with_new_keys(token, refusal, now, wall).await,
            verified => verified,
        }
    }

    pub(crate) async fn exchange(
        &self,
        code: &str,
        pending: &PendingLogin,
        callback: &str,
        outbound: &Outbound,
    ) -> Result<Grant, GrantError> {
        let _place = self.exchanges.try_acquire().map_err(|_| format!("{EXCHANGES_MAX} other logins are waiting for the issuer"))?;
        let fields =
            [("grant_type", "authorization_code"), ("code", code), ("redirect_uri", callback), ("code_verifier", &pending.verifier)];
        let (mut grant, answer) = self.ask_for_tokens(&fields, outbound).await?;
        let is_of_login = |claims: &Map<String, Value>| claims.get("nonce").is_some_and(|nonce| *nonce == pending.nonce());
        grant.claims = Some(self.claims(&answer, (is_of_login, "its `nonce` is not that of this login"), outbound).await?);
        Ok(grant)
    }

    async fn refresh_at_issuer(&self, order: &RefreshOrder, outbound: &Outbound) -> Result<Grant, GrantError> {
        let asked = self.ask_for_tokens(&[("grant_type", "refresh_token"), ("refresh_token", &order.token)], outbound).await;
        let (mut grant, answer) = asked.inspect_err(|error| match error {
            GrantError::Refused(_) => self.count("refresh_refused"),
            GrantError::Failed(_) => self.count("refresh_failed"),
        })?;
        self.count("refreshed");
        // The old token is spent, so the new one is kept even without claims.
        let is_of_user = |claims: &Map<String, Value>| claims["sub"] == order.subject;
        grant.claims = self.claims(&answer, (is_of_user, "it is about another user"), outbound).await.ok();
        Ok(grant)
    }

    /// Also returns the issuer's whole answer.
    async fn ask_for_tokens(&self, fields: &[(&str, &str)], outbound: &Outbound) -> Result<(Grant, Value), GrantError> {
        let endpoints = self.endpoints(outbound).await?;
        let policy = &self.policy;
        let secret = policy.client_secret.as_ref().map(config::Secret::reveal);
        let in_header = secret.filter(|_| endpoints.takes_basic);
        let mut fields = fields.to_vec();
        if in_header.is_none() {
            fields.push(("client_id", &policy.client_id));
            fields.extend(secret.map(|secret| ("client_secret", secret)));
        }
        let mut request = post_form(&endpoints.token, &fields).map_err(|error| format!("the token endpoint is no address: {error}"))?;
        if let Some(secret) = in_header {
            request.headers_mut().insert(header::AUTHORIZATION, basic_authorization(&encoded(&policy.client_id), &encoded(secret)));
        }
        let response = self.send(request, outbound).await?;
        let wall = outbound.world.wall_time();
        let answer: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let token = |name: &str| answer[name].as_str().filter(|token| !token.is_empty()).map(String::from);
        let Some(access_token) = token("access_token").filter(|_| response.status.is_success()) else {
            let said = ["error", "error_description"].into_iter().filter_map(token).collect::<Vec<_>>().join(": ");
            // An issuer may repeat what it was sent.
            let sent = fields.iter().filter(|(name, _)| ["code", "refresh_token"].contains(name)).map(|(_, value)| *value).chain(secret);
            let said = sent.filter(|it| it.len() >= 8).fold(said, |said, secret| said.replace(secret, "[redacted]"));
            let why = format!("the token endpoint answers {} without a token: {said}", response.status.as_u16());
            let error = token("error").unwrap_or_default();
            let is_refusal =
                response.status.is_client_error() && (error == "invalid_grant" || error.ends_with("_required") || error == "access_denied");
            return Err(if is_refusal { GrantError::Refused(why) } else { GrantError::Failed(why) });
        };
        let lifetime = token_lifetime(&answer, wall).as_secs().max(LIFETIME_MIN);
        let grant = Grant { claims: None, access_token, refresh_token: token("refresh_token"), issued: unix_seconds(wall), lifetime };
        Ok((grant, answer))
    }

    /// Those of the ID token, which has to pass `check`, and those that only the endpoint for user info has.
    async fn claims(
        &self,
        answer: &Value,
        (check, otherwise): (impl Fn(&Map<String, Value>) -> bool, &str),
        outbound: &Outbound,
    ) -> Result<Map<String, Value>, String> {
        let token = answer["id_token"].as_str().ok_or("the issuer has sent no ID token")?;
        let refused = |why: &dyn std::fmt::Display| format!("the ID token is not accepted: {why}");
        let mut claims = self.verify(token.as_bytes(), outbound).await.map_err(|why| refused(&why))?.claims.members().clone();
        if !claims.contains_key("exp") || claims.get("sub").and_then(Value::as_str).is_none_or(str::is_empty) {
            return Err(refused(&"it lacks `sub` or `exp`"));
        }
        if claims.get("azp").is_some_and(|party| *party != *self.policy.client_id) {
            return Err(refused(&"it was issued to another application"));
        }
        if !check(&claims) {
            return Err(refused(&otherwise));
        }
        if let Some(url) = self.endpoints(outbound).await?.userinfo.as_ref().filter(|_| self.policy.asks_userinfo) {
            let asked = self.userinfo(url, answer["access_token"].as_str().unwrap_or_default(), &claims["sub"], outbound).await;
            for (name, value) in asked.map_err(|why| format!("{why}; with userinfo = false, the ID token's claims are enough"))? {
                claims.entry(name).or_insert(value);
            }
        }
        // RFC 6749, section 5.1: without `scope`, all were granted.
        claims.insert("scope".into(), answer["scope"].as_str().map_or_else(|| self.policy.scopes.join(" "), String::from).into());
        Ok(claims)
    }

    async fn userinfo(&self, url: &str, token: &str, subject: &Value, outbound: &Outbound) -> Result<Map<String, Value>, String> {
        let bearer = secret_value(&format!("Bearer {token}")).ok_or("the access token cannot be sent in a header")?;
        let request = Request::get(url).header(header::AUTHORIZATION, bearer).header(header::ACCEPT, "application/json");
        let response =
            self.send(request.body(Full::default()).map_err(|error| format!("`{url}` is no address: {error}"))?, outbound).await?;
        let claims = serde_json::from_slice::<Map<String, Value>>(&response.body).ok();
        claims
            .filter(|claims| response.status == StatusCode::OK && claims.get("sub") == Some(subject))
            .ok_or_else(|| format!("{url} answers {} without the claims of this user as JSON", response.status.as_u16()))
    }

    async fn send(&self, request: Request<Full<Bytes>>, outbound: &Outbound) -> Result<HttpResponse, String> {
        issuer_keys::send(outbound, &self.issuer, request, TIMEOUT).await
    }
}
