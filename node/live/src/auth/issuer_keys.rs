//! Fetches the signing keys of all JWT issuers.
//! [`KeyRefresh`](actors::credentials::token_verifier::key_refresh::KeyRefresh) schedules the
//! fetches for each issuer.
//!
//! In a cluster, one member fetches the keys from the issuer, and the other nodes get them from
//! that member. A node that cannot reach that member contacts the issuer directly.

use super::{
    issuer::{Issuer, RemoteKeys},
    issuer_document::{self, IssuerDocumentError},
    saved_keys::SavedKeys,
};
use crate::current_snapshot::CurrentSnapshot;
use actors::{
    credentials::token_verifier::{KeySet, key_refresh::FETCH_INTERVAL},
    runtime::background_task::BackgroundTask,
};
use bytes::Bytes;
use cluster::{BoxFuture, World, log, offload, url_secrets};
use config::{EndpointProtocol, TokenKeySource};
use futures_util::future::join_all;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::Full;
use outbound::{
    Outbound,
    http_client::{
        BodyLimit, ConnectionPool, FetchOptions, HttpClientError, HttpResponse, fetch_with,
        redirect_note,
    },
};
use real_world::address_guard::ConnectingPart;
use serde_json::{Value, json};
use std::{
    future::pending,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

/// The timeout for fetching one document from an issuer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The largest response body that is read from a token issuer, such as its JWKS or OpenID
/// configuration, in bytes.
const DOCUMENT_MAX: usize = 256 << 10;

/// The minimum time before an issuer's unchanged signing keys are written to disk again.
const SAVE_INTERVAL: Duration = Duration::from_secs(4 * 60);

/// An issuer's key set as it was fetched, from the issuer or from another member.
pub struct FetchedKeys {
    pub source: Vec<u8>,
    /// How long a JWT issuer's signing keys may be used before they are fetched again. `None` if
    /// the issuer does not say.
    pub lifetime: Option<Duration>,
    /// The cluster member that has fetched the JWT issuer's signing keys; `None` for this node.
    pub by: Option<Arc<str>>,
}

/// Why this node has no fresh signing keys of an issuer.
#[derive(Debug, thiserror::Error)]
pub enum IssuerKeysError {
    #[error("no URL is configured for the issuer's signing keys")]
    NoAddress,
    #[error(transparent)]
    Issuer(#[from] IssuerError),
    #[error("invalid key set (JWKS): {why}")]
    Unusable { why: String },
    #[error("the issuer's signing keys have not been fetched yet")]
    NotArrived,
}

/// Access to the cluster member that fetches a JWT issuer's signing keys on behalf of all nodes.
pub trait FetchingMember: Send + Sync {
    /// Asks the fetching member for an issuer's keys. Returns `None` if that member is this node,
    /// has no keys, or does not reply.
    fn issuer_keys<'a>(
        &'a self,
        source: &'a str,
        ids: &'a [String],
    ) -> BoxFuture<'a, Option<FetchedKeys>>;
}

/// The background task that refreshes the signing keys of all JWT issuers.
pub struct IssuerKeysTask {
    pub snapshot: Arc<CurrentSnapshot>,
    pub outbound: Arc<Outbound>,
    /// Reaches the cluster member that fetches JWT signing keys for all nodes. `None` without a
    /// cluster.
    pub member: Option<Arc<dyn FetchingMember>>,
}

impl BackgroundTask for IssuerKeysTask {
    fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let mut revisions = self.snapshot.changes();
            loop {
                revisions.mark_unchanged();
                let issuers: Vec<_> = remote_issuers(&self.snapshot).collect();
                let mut keeping = pin!(keep_all_fresh(&self, &issuers));

                // A revision with the same issuers does not interrupt a fetch.
                while has_issuers(&self.snapshot, &issuers) {
                    tokio::select! {
                        () = &mut keeping => {}
                        changed = revisions.changed() => if changed.is_err() {
                            return "node is shutting down".into();
                        },
                    }
                }
            }
        })
    }

    fn inspect(&self, _now: Instant) -> Value {
        json!({ "issuers": remote_issuers(&self.snapshot).count() })
    }
}

fn remote_issuers(current: &CurrentSnapshot) -> impl Iterator<Item = Arc<Issuer>> {
    let snapshot = current.load_full();
    let issuers = snapshot
        .providers
        .iter()
        .filter_map(|live| live.method.issuer());
    issuers
        .filter(|issuer| issuer.remote().is_some())
        .cloned()
        .collect::<Vec<_>>()
        .into_iter()
}

fn has_issuers(current: &CurrentSnapshot, issuers: &[Arc<Issuer>]) -> bool {
    let present = remote_issuers(current).map(|issuer| Arc::as_ptr(&issuer));
    present.eq(issuers.iter().map(Arc::as_ptr))
}

/// Never returns, also if there are no issuers.
async fn keep_all_fresh(task: &IssuerKeysTask, issuers: &[Arc<Issuer>]) {
    let mut refreshes = Vec::new();
    for issuer in issuers {
        if let Some(remote) = issuer.remote() {
            refreshes.push(keep_fresh(task, issuer, remote));
        }
    }

    join_all(refreshes).await;
    pending().await
}

async fn keep_fresh(task: &IssuerKeysTask, issuer: &Issuer, remote: &RemoteKeys) {
    let world = &*task.outbound.world;

    // When the keys were saved, and which ones.
    let mut saved: Option<(Instant, Option<String>)> = None;
    loop {
        let due = remote.lock().refresh.due();
        let wait = due.saturating_duration_since(world.now());
        if !wait.is_zero() {
            // A token that waits may have made it due earlier.
            let _ = tokio::time::timeout(wait, remote.wanted.notified()).await;
            continue;
        }

        let (number, wanted_ids) = remote.begin(world.now());
        let fetched = fetch_keys(task, issuer, remote, &wanted_ids).await;
        take_over(issuer, remote, wanted_ids, fetched, world);
        remote.end(number);

        let now = world.now();
        let keys = issuer.verifier().other_keys();
        let is_saved = saved.as_ref().is_some_and(|(at, which)| {
            *which == keys && now.saturating_duration_since(*at) < SAVE_INTERVAL
        });
        if !is_saved && remote.lock().last_error.is_none() {
            saved = Some((now, keys));
            save(world, issuer, remote).await;
        }
    }
}

async fn save(world: &dyn World, issuer: &Issuer, remote: &RemoteKeys) {
    let Some(address) = issuer.verifier().policy().keys.address() else {
        return;
    };
    let (Some(file), Some(source)) = (remote.file.clone(), issuer.verifier().key_source()) else {
        return;
    };

    let disk = world.disk();
    let content = SavedKeys::encode(address, &source, world.wall_time());

    // A disk that hangs must not hold up the next fetch.
    if let Ok(Err(error)) = tokio::time::timeout(
        FETCH_INTERVAL,
        offload(world, move || disk.replace(&file, &content)),
    )
    .await
    {
        log!(
            world.log(),
            Warn,
            Auth,
            "failed to save the signing keys of {} for the next start (they remain in use): \
             {error}",
            issuer.name()
        );
    }
}

fn take_over(
    issuer: &Issuer,
    remote: &RemoteKeys,
    wanted_ids: Vec<String>,
    fetched: Result<FetchedKeys, IssuerKeysError>,
    world: &dyn World,
) {
    let now = world.now();
    let parsed = fetched.and_then(|fetched| match KeySet::parse(&fetched.source) {
        Ok(set) => Ok((fetched, set)),
        Err(why) => Err(IssuerKeysError::Unusable { why }),
    });

    match parsed {
        Ok((fetched, set)) => {
            log!(
                world.log(),
                Debug,
                Auth,
                "fetched the signing keys of {} from {}",
                issuer.name(),
                fetched.by.as_deref().unwrap_or("the issuer")
            );
            issuer.verifier().set_keys(&fetched.source, set);
            let missing = wanted_ids
                .into_iter()
                .filter(|id| !issuer.verifier().knows_key(id));
            let mut state = remote.lock();
            state.is_restored = false;
            state.refresh.succeeded(fetched.lifetime, missing, now);
            if state.forget_arrived(issuer) {
                state.refresh.wanted_keys_arrived();
            }

            state.fetched_by = fetched.by;
            if state.last_error.take().is_some() {
                log!(
                    world.log(),
                    Info,
                    Auth,
                    "fetched the signing keys of {} after earlier failures",
                    issuer.name()
                );
            }
        }
        Err(why) => {
            log!(
                world.log(),
                Debug,
                Auth,
                "signing keys of {} not refreshed: {why}",
                issuer.name()
            );
            let mut state = remote.lock();
            state.refresh.failed(now);

            // The address of the keys may have changed.
            state.key_set_url = None;
            if state.refresh.is_stale(now) {
                issuer.verifier().clear_keys();
            }

            if state
                .last_error
                .as_ref()
                .is_none_or(|logged| logged.to_string() != why.to_string())
            {
                log!(
                    world.log(),
                    Warn,
                    Auth,
                    "failed to fetch the signing keys of {}: {why}",
                    issuer.name()
                );
            }

            state.last_error = Some(Arc::new(why));
        }
    }
}

/// Gets a JWT issuer's signing keys from the cluster member that fetches them for all, or else from
/// the issuer: this node may reach it when the other cannot.
async fn fetch_keys(
    task: &IssuerKeysTask,
    issuer: &Issuer,
    remote: &RemoteKeys,
    wanted_ids: &[String],
) -> Result<FetchedKeys, IssuerKeysError> {
    let policy = issuer.verifier().policy();
    let source = policy.keys.address().ok_or(IssuerKeysError::NoAddress)?;
    let is_asked_for_others = std::mem::take(&mut remote.lock().fetches_for_others);
    if !is_asked_for_others
        && let Some(member) = &task.member
        && let Some(fetched) = member.issuer_keys(source, wanted_ids).await
    {
        return Ok(fetched);
    }

    let configuration_url = match &policy.keys {
        TokenKeySource::Discovery(address) => Some(issuer_document::configuration_url(address)),
        TokenKeySource::Configuration(address) => Some(address.to_string()),
        _ => None,
    };

    let known = remote.lock().key_set_url.clone();
    let url = match (configuration_url, known) {
        (None, _) => source.to_string(),
        (Some(_), Some(url)) => url,
        (Some(address), None) => {
            let (document, _) = get(&task.outbound, issuer.access(), &address).await?;
            let url = issuer_document::key_set_url(&policy.issuer, &address, &document)
                .map_err(IssuerError::Document)?;
            remote.lock().key_set_url = Some(url.clone());
            url
        }
    };

    let (source, lifetime) = get(&task.outbound, issuer.access(), &url).await?;
    Ok(FetchedKeys {
        source,
        lifetime,
        by: None,
    })
}

/// Why a request to a token issuer has brought no usable answer.
#[derive(Debug, thiserror::Error)]
pub enum IssuerError {
    #[error("invalid URL `{}`: {source}", url_secrets::hide(.url))]
    Address { url: String, source: http::Error },
    #[error("{}: {}", url_secrets::hide(.url), .source.for_issuer())]
    Fetch {
        url: String,
        source: HttpClientError,
    },
    #[error(
        "{} returned status {}{}",
        url_secrets::hide(.url),
        .status.as_u16(),
        redirect_note(.status)
    )]
    Status { url: String, status: StatusCode },
    #[error(transparent)]
    Document(#[from] IssuerDocumentError),
}

/// The provider for which an issuer is asked, and the CAs of that issuer.
pub(super) type IssuerAccess<'a> = (&'a config::ProviderName, Option<&'a tls::UpstreamTls>);

pub(super) async fn send(
    outbound: &Outbound,
    (provider, tls): IssuerAccess<'_>,
    pool: Option<&ConnectionPool>,
    mut request: Request<Full<Bytes>>,
    within: Duration,
) -> Result<HttpResponse, IssuerError> {
    request
        .headers_mut()
        .insert(header::USER_AGENT, HeaderValue::from_static("shoal"));

    let options = FetchOptions {
        protocol: EndpointProtocol::Auto,
        tls,
        proxy: &outbound.proxy,
        name_servers: &outbound
            .upstreams
            .name_servers
            .for_part(ConnectingPart::Provider(provider.clone())),
        within,
        body: BodyLimit::Whole(DOCUMENT_MAX),
    };

    let url = request.uri().clone();
    fetch_with(pool, &*outbound.world, request, options)
        .await
        .map_err(|source| IssuerError::Fetch {
            url: url.to_string(),
            source,
        })
}

/// Fetches a JSON document from a token issuer, such as its JWKS. Returns the body and how long it
/// may be cached.
pub(super) async fn get(
    outbound: &Outbound,
    issuer: IssuerAccess<'_>,
    url: &str,
) -> Result<(Vec<u8>, Option<Duration>), IssuerError> {
    let request = Request::get(url)
        .header(header::ACCEPT, "application/json")
        .body(Full::default());
    let response = send(
        outbound,
        issuer,
        None,
        request.map_err(|source| IssuerError::Address {
            url: url.into(),
            source,
        })?,
        TIMEOUT,
    )
    .await?;

    if response.status != StatusCode::OK {
        return Err(IssuerError::Status {
            url: url.into(),
            status: response.status,
        });
    }

    Ok((response.body, issuer_document::lifetime(&response.headers)))
}

fn has_key_source(issuer: &Issuer, source: &str) -> bool {
    let address = issuer.verifier().policy().keys.address();
    address.is_some_and(|url| **url == *source)
}

/// Answers another member's request for a JWT issuer's keys. Fetches them first if one of
/// `wanted_ids` is unknown. `None` if this node does not have the issuer.
pub async fn serve_to_peer(
    current: &CurrentSnapshot,
    world: &dyn World,
    source: &str,
    wanted_ids: &[String],
) -> Option<Result<FetchedKeys, Arc<IssuerKeysError>>> {
    let issuer = remote_issuers(current).find(|issuer| has_key_source(issuer, source))?;
    let remote = issuer.remote()?;
    let is_missing = |id: &&String| !issuer.verifier().knows_key(id);

    // The other member would take the keys of an earlier run for fresh ones.
    let is_restored = remote.lock().is_restored;
    let mut unknown = wanted_ids.iter().find(is_missing).cloned();
    if unknown.is_none() && is_restored {
        unknown = issuer.verifier().other_keys();
    }

    if unknown.is_some() || issuer.verifier().key_source().is_none() {
        // Two members may take each other for the one that fetches, while their views differ.
        remote.lock().fetches_for_others = true;
        issuer.wait_for_keys(unknown.as_deref(), world.now()).await;
    }

    let state = remote.lock();
    let source = if state.is_restored {
        None
    } else {
        issuer.verifier().key_source()
    };

    match (source, &state.last_error) {
        (Some(source), None) => {
            let lifetime = state.refresh.due().saturating_duration_since(world.now());
            Some(Ok(FetchedKeys {
                source,
                lifetime: Some(lifetime),
                by: None,
            }))
        }
        (_, Some(error)) => Some(Err(error.clone())),
        (None, None) => Some(Err(Arc::new(IssuerKeysError::NotArrived))),
    }
}
