//! Verifies the JWTs of one issuer. If a token is signed with an unknown key, its request waits
//! until the issuer's keys have been fetched again.

use super::{AuthSetupError, issuer_keys::IssuerKeysError, saved_keys::SavedKeys};
use actors::credentials::{
    api_keys::ApiKeyRegistry,
    identity::Identity,
    token_verifier::{
        KeySet, TokenRefusal, TokenVerifier, UnusedKey,
        key_refresh::{KeyRefresh, UnknownKey},
    },
};
use cluster::{lock, log::NodeLog};
use config::{ProviderName, TokenIssuer, TokenKeySource, TokenPolicy};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime},
};
use tls::{ReadFile, UpstreamTls};
use tokio::sync::{Notify, watch};

/// How long a request whose JWT names an unknown signing key waits for the issuer's keys to be
/// fetched.
const WAIT: Duration = Duration::from_secs(5);

/// Requests that may wait for the keys of one issuer. Further ones are refused at once.
const WAITING_MAX: usize = 1_000;

/// A function that parses JWT verification keys from the content of a file.
type ReadKeys = fn(&[u8]) -> Result<KeySet, String>;

pub struct Issuer {
    name: ProviderName,
    verifier: TokenVerifier,
    /// The state of fetching the issuer's keys. `None` if the keys are in the configuration or in a
    /// file.
    remote: Option<RemoteKeys>,
}

/// What `Issuer::prepare` needs in addition to the provider.
pub(super) struct IssuerSetup<'a> {
    /// The provider's token issuer in the previous configuration revision. It is reused if nothing
    /// has changed; otherwise the new issuer takes over its signing keys.
    pub(super) before: Option<&'a Arc<Issuer>>,
    pub(super) records: &'a Arc<ApiKeyRegistry>,
    pub(super) state_dir: Option<&'a Path>,
    pub(super) read: ReadFile<'a>,
    pub(super) now: Instant,
    pub(super) wall: SystemTime,
    pub(super) log: &'a NodeLog,
}

/// The fetch state of an issuer whose keys come from a URL.
pub(super) struct RemoteKeys {
    state: Mutex<FetchState>,
    /// Wakes the background task that fetches the issuer's signing keys.
    pub(super) wanted: Notify,
    /// The number of the last key fetch that has ended. Fetches are numbered in the order in which
    /// they begin.
    ended: watch::Sender<u64>,
    waiting: AtomicUsize,
    pub(super) tls: UpstreamTls,
    /// The file that keeps the JWT issuer's signing keys for the next start. `None` without a
    /// `state_dir`.
    pub(super) file: Option<PathBuf>,
}

pub(super) struct FetchState {
    pub(super) refresh: KeyRefresh,
    /// The ids of unknown signing keys for which requests with JWTs are waiting.
    wanted_ids: BTreeSet<String>,
    begun: u64,
    /// The URL of the key set, from the issuer's OpenID configuration.
    pub(super) key_set_url: Option<String>,
    pub(super) last_error: Option<Arc<IssuerKeysError>>,
    /// Whether another member relies on this node for the next fetch of the JWT issuer's signing
    /// keys.
    pub(super) fetches_for_others: bool,
    /// The node that has fetched the JWT issuer's signing keys; `None` for this one.
    pub(super) fetched_by: Option<Arc<str>>,
    /// Whether the JWT issuer's signing keys were restored from the file of an earlier run.
    pub(super) is_restored: bool,
}

/// The outcome of waiting for an issuer's keys.
pub(super) enum KeyWait {
    Fetched,
    /// No fetch of the token issuer's keys was started, because a very recent fetch did not return
    /// the wanted signing key, or because the keys do not come from a URL.
    NotFound,
    /// The token issuer is down or too slow, or too many requests are already waiting for its
    /// signing keys.
    Failed,
}

/// The status of a JWT issuer for operators: its signing keys, their source, and the times and the
/// last error of key fetches.
pub struct IssuerStatus {
    /// The id and type of each signing key of the JWT issuer.
    pub keys: Vec<(Option<String>, &'static str)>,
    pub unused_keys: Vec<UnusedKey>,
    pub source: String,
    pub fetched: Option<Instant>,
    pub next_fetch: Option<Instant>,
    pub fetched_by: Option<Arc<str>>,
    pub last_error: Option<String>,
}

impl Issuer {
    /// Creates a provider's issuer, or reuses the unchanged one of the previous revision. Blocks on
    /// files.
    pub(super) fn prepare(
        name: &ProviderName,
        policy: &Arc<TokenPolicy>,
        setup: &IssuerSetup<'_>,
        tls: impl FnOnce() -> Result<UpstreamTls, AuthSetupError>,
    ) -> Result<Arc<Self>, AuthSetupError> {
        let IssuerSetup {
            before,
            records,
            read,
            ..
        } = *setup;
        let unchanged = before.filter(|before| before.verifier.policy() == policy);
        let (file, read_keys) = match &policy.keys {
            TokenKeySource::Discovery(address)
            | TokenKeySource::Configuration(address)
            | TokenKeySource::Url(address) => {
                return match unchanged {
                    Some(before) => Ok(before.clone()),
                    None => Ok(Self::with_remote_keys(name, policy, address, tls()?, setup)),
                };
            }
            TokenKeySource::Cluster => {
                let verifier = || TokenVerifier::for_cluster(policy.clone(), records.clone());
                return Ok(unchanged.cloned().unwrap_or_else(|| {
                    Arc::new(Self {
                        name: name.clone(),
                        verifier: verifier(),
                        remote: None,
                    })
                }));
            }
            TokenKeySource::Secret(secret) | TokenKeySource::Base64Secret(secret) => {
                let is_text = matches!(policy.keys, TokenKeySource::Secret(_));
                let set = if is_text {
                    KeySet::from_secret(secret)
                } else {
                    KeySet::from_base64_secret(secret)
                };

                let set = set.map_err(|why| AuthSetupError::Content {
                    file: None,
                    why: why.to_string(),
                })?;
                return Ok(unchanged
                    .cloned()
                    .unwrap_or_else(|| Self::with_local_keys(name, policy, &[], set)));
            }
            TokenKeySource::Introspection(_) => unreachable!("such a provider has no keys"),
            TokenKeySource::File(file) => (file, KeySet::parse as ReadKeys),
            TokenKeySource::PublicKey(file) => (file, KeySet::from_pem as ReadKeys),
        };

        let content = read(file).map_err(|error| AuthSetupError::Unreadable {
            file: file.clone(),
            error,
        })?;
        if let Some(before) = unchanged.filter(|before| before.verifier.has_keys_of(&content)) {
            return Ok(before.clone());
        }

        let set = read_keys(&content).map_err(|why| AuthSetupError::Content {
            file: Some(file.clone()),
            why,
        })?;

        Ok(Self::with_local_keys(name, policy, &content, set))
    }

    fn with_local_keys(
        name: &ProviderName,
        policy: &Arc<TokenPolicy>,
        source: &[u8],
        set: KeySet,
    ) -> Arc<Self> {
        let verifier = TokenVerifier::new(policy.clone());
        verifier.set_keys(source, set);
        Arc::new(Self {
            name: name.clone(),
            verifier,
            remote: None,
        })
    }

    /// Creates a token issuer whose signing keys are fetched from a URL. Until the first fetch, it
    /// uses the keys of the previous configuration revision or process run, if they came from the
    /// same URL.
    fn with_remote_keys(
        name: &ProviderName,
        policy: &Arc<TokenPolicy>,
        address: &str,
        tls: UpstreamTls,
        setup: &IssuerSetup<'_>,
    ) -> Arc<Self> {
        let verifier = TokenVerifier::new(policy.clone());
        let take = |source: &[u8]| {
            KeySet::parse(source)
                .map(|set| verifier.set_keys(source, set))
                .is_ok()
        };

        let file = setup
            .state_dir
            .map(|directory| SavedKeys::file(directory, name));
        let mut refresh = KeyRefresh::new(setup.now);
        let mut is_restored = false;
        if let Some(before) = setup
            .before
            .filter(|before| before.verifier.policy().keys == policy.keys)
        {
            before
                .verifier
                .key_source()
                .inspect(|source| _ = take(source));

            if let Some(state) = before.remote.as_ref().map(RemoteKeys::lock) {
                (refresh, is_restored) = (state.refresh.clone(), state.is_restored);
            }
        } else if let Some((source, age)) = file
            .as_ref()
            .and_then(|file| SavedKeys::read(file, address, setup.read, setup.wall, setup.log))
            && take(&source)
        {
            refresh.restored(setup.now.checked_sub(age).unwrap_or(setup.now));
            is_restored = true;
        }

        let state = FetchState {
            refresh,
            is_restored,
            wanted_ids: BTreeSet::new(),
            begun: 0,
            key_set_url: None,
            last_error: None,
            fetches_for_others: false,
            fetched_by: None,
        };
        let remote = RemoteKeys {
            state: Mutex::new(state),
            wanted: Notify::new(),
            ended: watch::Sender::new(0),
            waiting: AtomicUsize::new(0),
            tls,
            file,
        };

        Arc::new(Self {
            name: name.clone(),
            verifier,
            remote: Some(remote),
        })
    }

    pub fn name(&self) -> &ProviderName {
        &self.name
    }

    pub(super) fn access(&self) -> super::issuer_keys::IssuerAccess<'_> {
        (&self.name, self.remote.as_ref().map(|remote| &remote.tls))
    }

    pub(super) fn verifier(&self) -> &TokenVerifier {
        &self.verifier
    }

    pub(super) fn remote(&self) -> Option<&RemoteKeys> {
        self.remote.as_ref()
    }

    /// Verifies a token with the keys at hand.
    pub fn verify(&self, token: &[u8], wall: SystemTime) -> Result<Arc<Identity>, TokenRefusal> {
        self.verifier.verify(token, wall)
    }

    pub(super) fn still_accepts(&self, identity: &Identity, wall: SystemTime) -> bool {
        self.verifier.still_accepts(identity, wall)
    }

    /// Whether a token that is refused for this reason may be accepted once the issuer's signing
    /// keys have been fetched again.
    pub fn may_have_new_keys(&self, refusal: &TokenRefusal) -> bool {
        self.remote.is_some()
            && matches!(
                refusal,
                TokenRefusal::NoKeys
                    | TokenRefusal::UnknownKey(_)
                    | TokenRefusal::UnusedKey(_)
                    | TokenRefusal::Signature
            )
    }

    /// Waits for the next fetch of the issuer's signing keys, if a fetch is possible soon, and then
    /// verifies the token.
    pub async fn verify_with_new_keys(
        &self,
        token: &[u8],
        refusal: TokenRefusal,
        now: Instant,
        wall: SystemTime,
    ) -> Result<Arc<Identity>, TokenRefusal> {
        let (id, is_probably_good) = match &refusal {
            TokenRefusal::NoKeys => (None, true),
            TokenRefusal::UnknownKey(Some(id)) if !self.verifier.knows_key(id) => {
                (Some(id.clone()), true)
            }
            _ => (self.verifier.other_keys(), false),
        };

        match self.wait_for_keys(id.as_deref(), now).await {
            KeyWait::NotFound => Err(refusal),
            // Its caller should come again, and not give the token up.
            KeyWait::Failed if is_probably_good => {
                self.verify(token, wall).map_err(|_| TokenRefusal::NoKeys)
            }
            KeyWait::Fetched | KeyWait::Failed => self.verify(token, wall),
        }
    }

    /// Requests a fetch of the issuer's keys. Waits for a fetch that begins after this call, or
    /// until an earlier one brings the key `id`.
    pub(super) async fn wait_for_keys(&self, id: Option<&str>, now: Instant) -> KeyWait {
        let Some(remote) = &self.remote else {
            return KeyWait::NotFound;
        };

        let mut ended = remote.ended.subscribe();
        let has_arrived = || {
            id.map_or_else(
                || self.verifier.with_keys(|keys| !keys.is_empty()),
                |id| self.verifier.knows_key(id),
            )
        };

        let needed = {
            let mut state = remote.lock();
            if has_arrived() {
                return KeyWait::Fetched;
            }
            if state.refresh.unknown_key(id.unwrap_or_default(), now) == UnknownKey::NotFound {
                return KeyWait::NotFound;
            }

            state.wanted_ids.extend(id.map(str::to_string));
            state.begun + 1
        };

        let _place = WaitingSlot(&remote.waiting);
        if remote.waiting.fetch_add(1, Relaxed) >= WAITING_MAX {
            return KeyWait::Failed;
        }

        remote.wanted.notify_one();
        let arrival = ended.wait_for(|ended| *ended >= needed || has_arrived());
        let is_fetched = tokio::time::timeout(WAIT, arrival).await.is_ok()
            && (has_arrived() || remote.lock().last_error.is_none());
        if is_fetched {
            KeyWait::Fetched
        } else {
            KeyWait::Failed
        }
    }

    pub fn status(&self, wall: SystemTime) -> IssuerStatus {
        self.verifier.follow_records(wall);
        let state = self.remote.as_ref().map(RemoteKeys::lock);
        IssuerStatus {
            keys: self.verifier.with_keys(|keys| {
                keys.iter()
                    .map(|key| (key.id.clone(), key.type_name()))
                    .collect()
            }),
            unused_keys: self.verifier.unused_keys(),
            source: match &self.verifier.policy().keys {
                TokenKeySource::Discovery(url)
                | TokenKeySource::Configuration(url)
                | TokenKeySource::Url(url) => url.to_string(),
                TokenKeySource::File(file) | TokenKeySource::PublicKey(file) => {
                    file.display().to_string()
                }
                TokenKeySource::Secret(_) | TokenKeySource::Base64Secret(_) => "secret".to_string(),
                TokenKeySource::Introspection(policy) => policy.issuer.to_string(),
                TokenKeySource::Cluster => "cluster".to_string(),
            },
            fetched: state.as_ref().and_then(|state| state.refresh.fetched()),
            next_fetch: state.as_ref().map(|state| state.refresh.due()),
            fetched_by: state.as_ref().and_then(|state| state.fetched_by.clone()),
            last_error: state
                .as_ref()
                .and_then(|state| state.last_error.as_ref().map(ToString::to_string)),
        }
    }

    /// Describes the accepted token issuer for operators: its `iss` value, the Entra ID authority
    /// with its tenants, `cluster` or `any`.
    pub fn issuer_text(&self) -> String {
        match &self.verifier.policy().issuer {
            TokenIssuer::Any if self.verifier.policy().keys == TokenKeySource::Cluster => {
                "cluster".to_string()
            }
            TokenIssuer::Any => "any".to_string(),
            TokenIssuer::Exact(issuer) => issuer.to_string(),
            TokenIssuer::Entra(entra) if entra.tenants.is_empty() => {
                format!("{} (all organisations)", entra.cloud.authority())
            }
            TokenIssuer::Entra(entra) => {
                format!("{} ({})", entra.cloud.authority(), entra.tenants.join(", "))
            }
        }
    }
}

/// A request's slot among those that wait for a token issuer's signing keys. Dropping it frees the
/// slot, also if the caller disconnects.
struct WaitingSlot<'a>(&'a AtomicUsize);

impl Drop for WaitingSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl FetchState {
    /// Removes the key ids that have arrived from `wanted_ids`, which may have grown during the
    /// fetch. Returns whether none is left.
    pub(super) fn forget_arrived(&mut self, issuer: &Issuer) -> bool {
        self.wanted_ids.retain(|id| !issuer.verifier.knows_key(id));
        self.wanted_ids.is_empty()
    }
}

impl RemoteKeys {
    pub(super) fn lock(&self) -> MutexGuard<'_, FetchState> {
        lock(&self.state)
    }

    /// Records the start of a key fetch. Returns its number, and the key ids that tokens wait for.
    pub(super) fn begin(&self, now: Instant) -> (u64, Vec<String>) {
        let mut state = self.lock();
        state.refresh.started(now);
        state.begun += 1;
        (
            state.begun,
            std::mem::take(&mut state.wanted_ids).into_iter().collect(),
        )
    }

    /// Records that a key fetch has ended and its keys are in use, which wakes the requests that
    /// waited for it.
    pub(super) fn end(&self, number: u64) {
        self.ended.send_replace(number);
    }
}
