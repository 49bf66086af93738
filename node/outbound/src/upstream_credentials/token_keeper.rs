//! Holds the access token for a service or for `[redis]`, and signals when the next fetch is due.
//! [`TokenRenewal`] computes the schedule.

use super::{
    renewal::TokenRenewal,
    token_request::TokenGrant,
    token_response::{IssuedToken, TokenError},
};
use api::upstreams::{UpstreamFailure, UpstreamToken};
use arc_swap::ArcSwapOption;
use cluster::World;
use config::{EndpointProtocol, EndpointTls, Secret, UpstreamCredentials};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use tls::{ReadFile, SystemRoots, TlsError, UpstreamTls};
use tokio::{sync::watch, time::timeout};

/// How long a request waits for its service's first access token.
pub const TOKEN_WAIT: Duration = Duration::from_secs(5);

/// How many requests can wait for a service's first access token at a time.
const WAITING_MAX: usize = 10_000;

/// Holds the current access token and its renewal schedule. It outlives the task that renews the
/// token.
pub struct TokenKeeper {
    grant: TokenGrant,
    state: watch::Sender<TokenState>,
    tls: ArcSwapOption<UpstreamTls>,
}

struct TokenState {
    renewal: TokenRenewal,
    /// The `Authorization` value with the latest token, which may have expired.
    authorization: Option<HeaderValue>,
    /// Why the last fetch of an access token has failed, and when. `None` once a fetch has
    /// succeeded.
    error: Option<(Arc<str>, Instant)>,
}

impl TokenState {
    fn current(&self, now: Instant) -> Option<HeaderValue> {
        self.renewal.current(now).and(self.authorization.clone())
    }

    /// Returns the latest token without `Bearer`. It may have expired.
    fn bare_token(&self) -> Option<&str> {
        self.authorization
            .as_ref()?
            .to_str()
            .ok()?
            .strip_prefix("Bearer ")
    }
}

impl TokenKeeper {
    /// Creates the token keeper for these credentials. Returns `before` if its tokens are issued
    /// for the same settings, and `None` for credentials with a fixed value.
    pub fn new(
        credentials: &UpstreamCredentials,
        before: Option<&Arc<Self>>,
        now: Instant,
    ) -> Option<Arc<Self>> {
        let grant = TokenGrant::from_credentials(credentials)?;
        if let Some(before) = before.filter(|before| before.grant == grant) {
            return Some(before.clone());
        }

        let state = TokenState {
            renewal: TokenRenewal::new(now),
            authorization: None,
            error: None,
        };

        Some(Arc::new(Self {
            grant,
            state: watch::Sender::new(state),
            tls: ArcSwapOption::empty(),
        }))
    }

    /// Loads the CAs of the token endpoint. Returns `None` if it does not use TLS. Blocks on files.
    pub fn load_tls(
        &self,
        roots: &SystemRoots,
        read: ReadFile<'_>,
        wall: SystemTime,
    ) -> Result<Option<Arc<UpstreamTls>>, TlsError> {
        let files = EndpointTls {
            ca: self.grant.ca().map(Path::to_path_buf),
            ..EndpointTls::default()
        };
        let load =
            || UpstreamTls::load(&files, EndpointProtocol::H1, roots, read, wall).map(Arc::new);
        self.grant
            .server()
            .starts_with("https:")
            .then(load)
            .transpose()
    }

    pub(super) fn grant(&self) -> &TokenGrant {
        &self.grant
    }

    pub(super) fn set_tls(&self, tls: Option<Arc<UpstreamTls>>) {
        self.tls.store(tls);
    }

    pub(super) fn tls(&self) -> Option<Arc<UpstreamTls>> {
        self.tls.load_full()
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.state.borrow().renewal.fetch_at() <= now
    }

    /// Waits until a token has to be fetched.
    pub(super) async fn until_due(&self, world: &dyn World) {
        let mut changes = self.state.subscribe();
        loop {
            let fetch_at = changes.borrow_and_update().renewal.fetch_at();
            let wait = fetch_at.saturating_duration_since(world.now());
            if wait.is_zero() {
                return;
            }

            // An endpoint that refuses the token changes the time of the next fetch.
            let _ = timeout(wait, changes.changed()).await;
        }
    }

    /// Stores the token or the error of a fetch that began at `asked`, and schedules the next
    /// fetch.
    pub(super) fn keep(
        &self,
        asked: Instant,
        fetched: Result<IssuedToken, TokenError>,
        now: Instant,
        random: u64,
    ) {
        self.state.send_modify(|state| match fetched {
            Ok(token) => {
                (state.authorization, state.error) = (Some(token.authorization), None);
                state.renewal.fetched(asked, token.lifetime, now, random);
            }
            Err(error) => {
                state.error = Some((error.what.into(), now));
                state.renewal.failed(error.retry, now, random);
            }
        });
    }

    /// Why the last fetch of an access token has failed.
    pub fn last_error(&self) -> Option<Arc<str>> {
        self.state
            .borrow()
            .error
            .as_ref()
            .map(|(what, _)| what.clone())
    }

    /// Waits for an access token that has not expired and differs from `known`, and returns it
    /// without the prefix `Bearer`.
    pub async fn next_token(&self, known: Option<&Secret>, world: &dyn World) -> Secret {
        let is_new = |state: &TokenState| {
            state.renewal.current(world.now()).is_some()
                && state
                    .bare_token()
                    .is_some_and(|token| Some(token) != known.map(Secret::reveal))
        };

        let mut changes = self.state.subscribe();
        let state = changes
            .wait_for(is_new)
            .await
            .expect("the keeper has the sender");

        Secret::new(state.bare_token().unwrap_or_default())
    }

    /// Requests a new access token because `token`, from [`Self::next_token`], was refused. Does
    /// nothing if `token` has been replaced by now.
    pub fn token_refused(&self, token: &Secret, now: Instant) {
        self.state.send_if_modified(|state| {
            state.bare_token() == Some(token.reveal()) && state.renewal.refused(now)
        });
    }

    /// Adds the access token to an upstream request, unless its route has set `Authorization`.
    /// Returns `false` if there is no token at the moment.
    pub fn attach(&self, headers: &mut HeaderMap, now: Instant) -> bool {
        if headers.contains_key(header::AUTHORIZATION) {
            return true;
        }

        let token = self.state.borrow().current(now);
        token
            .map(|token| headers.insert(header::AUTHORIZATION, token))
            .is_some()
    }

    /// Waits for an access token and adds it to an upstream request. Returns false after `within`,
    /// or as soon as the next fetch is known to come later than that.
    pub async fn wait_and_attach(
        &self,
        headers: &mut HeaderMap,
        world: &dyn World,
        within: Duration,
    ) -> bool {
        if self.state.receiver_count() > WAITING_MAX {
            return false;
        }

        let until = world.now() + within;
        let mut changes = self.state.subscribe();
        let is_over = |state: &TokenState| {
            state.current(world.now()).is_some() || state.renewal.fetch_at() >= until
        };
        let _ = timeout(within, changes.wait_for(is_over)).await;
        self.attach(headers, world.now())
    }

    /// Triggers a renewal of the access token if the endpoint has refused it with a 401. `headers`
    /// are those of the request, whose token may have been replaced by now.
    pub fn response_received(&self, status: StatusCode, headers: &HeaderMap, world: &dyn World) {
        if status == StatusCode::UNAUTHORIZED {
            let sent = headers.get(header::AUTHORIZATION);
            let now = world.now();
            self.state.send_if_modified(|state| {
                state.authorization.as_ref() == sent && state.renewal.refused(now)
            });
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.state
            .borrow()
            .error
            .as_ref()
            .map(|(what, _)| format!("{}: {what}", self.grant.server()))
    }

    pub(super) fn describe(&self, now: Instant) -> UpstreamToken {
        let state = self.state.borrow();
        let life = state.renewal.current(now);
        let millis = |duration: Duration| duration.as_millis() as u64;
        let last_error = state.error.as_ref();
        UpstreamToken {
            token_server: self.grant.server(),
            token: if life.is_some() { "valid" } else { "missing" }.into(),
            age_ms: life.map(|life| millis(now.saturating_duration_since(life.fetched))),
            ends_in_ms: life.map(|life| millis(life.ends - now)),
            fetched_in_ms: millis(state.renewal.fetch_at().saturating_duration_since(now)),
            last_error: last_error.map(|(what, at)| UpstreamFailure {
                what: what.to_string(),
                age_ms: millis(now.saturating_duration_since(*at)),
            }),
        }
    }
}
