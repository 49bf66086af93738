//! Authenticates API keys and checks their permissions.
//!
//! Requests read the registry without waiting: keys are in short lists, each of which is replaced
//! as a whole when one of its keys changes. A key is found by its id and verified by its SHA-256,
//! compared in constant time. For 256 random bits, that needs neither a slow hash nor a secret.
//! After the first verification, a key is recognised by a shorter hash, which costs less and never
//! leaves the process.
//!
//! Keys of other gateways can be imported (`imported.rs`). They may be weak, so they are hashed with
//! a secret (`lookup_keys.rs`). They have no id in them and are found by their hash.
//!
//! The registry does not persist the replicated records of keys and clients. It receives them
//! through [`ApiKeyRegistry::apply_records`].

mod imported;
mod lookup_keys;
mod peppers;
mod refusal;
mod short_hash;
mod shortcuts;
#[cfg(test)]
pub(crate) mod tests;

pub use super::api_key_format::{ApiKeyId, ENV_MAX, OPERATOR_ENV, strip_bearer};
pub use imported::{IMPORTED_ENV, ImportedApiKey};
pub use lookup_keys::lookup_key_record_id;
pub use refusal::{KeyRefusal, RefusedApiKey};

use crate::credentials::accounts;
use crate::credentials::{
    api_key_format::{self, ID_LENGTH, ParsedApiKey, find_id},
    identity::{AccessDenial, AssertionKeys, Client, Credential, Identity, User},
    jwt::KeySet,
    record_content::{
        API_KEY_PROOF_GROUP, ApiKeyProof, ApiKeyTerms, CLIENT_KEYS_GROUP, CLIENT_PROFILE_GROUP,
        ClientKeys, ClientProfile, ImportedTerms, Superseded, USER_PASSWORD_GROUP,
        USER_TERMS_GROUP, UserPassword, from_json,
    },
    shards::Shards,
    token_records::IssuedTokens,
};
use arc_swap::{ArcSwap, Guard};
use aws_lc_rs::{constant_time::verify_slices_are_equal, digest, hmac};
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};
use cluster::{
    keyring::KeyId,
    lock,
    replica::{Record, RecordId, RecordKind},
};
use config::{Secret, unix_millis};
use imported::ImportState;
use lookup_keys::{LookupKeys, StoredLookupKeys};
use peppers::HashKey;
use short_hash::ShortHash;
use shortcuts::KeyShortcuts;
use smallvec::SmallVec;
use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The number of shards of the API key registry. With 100,000 keys, each has about six. A lookup
/// searches one shard, and a change copies it.
const SHARDS: usize = 1 << 14;

/// One shard of API keys. Each key is listed with a part of its id's hash, so that a lookup reads
/// no other key. A lookup costs two reads of memory that is probably not in the cache: the shard
/// and the key.
type ApiKeyShard = SmallVec<(u32, Arc<ApiKey>), 8>;

/// An API key's id and its new state in the registry; `None` if the key's replicated record is not
/// valid.
type ShardChange = (ApiKeyId, Option<Arc<ApiKey>>);

/// All API keys that a node knows.
#[derive(Default)]
pub struct ApiKeyRegistry {
    /// The keys, sharded by id. Allocated for the first key, so that a node without keys does not
    /// allocate, search and drop shards.
    shards: OnceLock<Shards<ApiKeyShard>>,
    /// The clients, by the ids of their records.
    clients: Mutex<BTreeMap<RecordId, Arc<Client>>>,
    /// The id of each key, after the [`client_tag`] of its client.
    ids_by_client: Mutex<BTreeSet<(u32, Option<ApiKeyId>)>>,
    /// Grows after each change of a client.
    clients_version: AtomicU64,
    /// The secrets with which stored keys are encrypted, the active one first.
    peppers: ArcSwap<Vec<HashKey>>,
    stored_lookup_keys: Mutex<StoredLookupKeys>,
    /// What follows from `stored_lookup_keys` and `peppers`, for requests to read.
    lookup_keys: ArcSwap<LookupKeys>,
    /// The imported keys whose id is not the start of their hash, each after that start.
    ids_by_hash: RwLock<BTreeSet<(ApiKeyId, Option<ApiKeyId>)>>,
    /// Grows after each change of an imported key or of the lookup keys, which may show that a
    /// verified key has a second record.
    imports_version: AtomicU64,
    /// The fast keyed hash that recognises API keys which were verified before. Its coefficients
    /// are derived from the first pepper (a secret of the cluster) that the node received.
    short: OnceLock<ShortHash>,
    /// Whether the registry has ever held an API key imported from another gateway. If not, unknown
    /// keys are refused without hashing them.
    has_imported: AtomicBool,
    /// A cache from the text of an imported API key to the key's position in the shards.
    shortcuts: OnceLock<KeyShortcuts>,
    /// The default terms of use of an API key (scopes, plan, expiry and so on), which most keys
    /// share.
    default_terms: Arc<ApiKeyTerms>,
    /// The signing keys and revocations of the JWTs that the cluster issues to clients in exchange
    /// for their secrets.
    pub issued: IssuedTokens,
    /// Whether the node still waits for the records of its cluster, so that any key or revocation
    /// may be missing.
    pub is_incomplete: AtomicBool,
    /// Whether the cluster refuses the node for good, so that no revocation reaches it.
    pub is_refused: AtomicBool,
    /// Whether the node is in a cluster, whose other members may run an earlier release.
    pub has_peers: AtomicBool,
}

/// An API key and its terms of use, such as scopes and expiry. The fields that every request reads
/// come first: with the reference counts of the [`Arc`], they fit into one cache line.
#[repr(C)]
pub struct ApiKey {
    pub id: ApiKeyId,
    /// When the key was last used, in minutes since 1970; 0 if never.
    used: AtomicU32,
    /// A fast keyed hash of the API key's text, stored after its first full verification so that
    /// later requests are checked faster; 0 before. Guessing its 64 bits at a million requests per
    /// second would take more than 100,000 years.
    proven: AtomicU64,
    pub client: Arc<Client>,
    pub terms: Arc<ApiKeyTerms>,
    /// `None` if `hash` is a plain SHA-256.
    pub lookup_key: Option<KeyId>,
    pub purpose: ApiKeyPurpose,
    /// Set for a key that was imported from another gateway.
    import: Option<ImportState>,
    ended: bool,
    /// When any node last used the key, also in earlier runs, in minutes since 1970; 0 if never.
    used_anywhere: AtomicU32,
    /// The caller's identity, made when the key is first used: most keys are never presented to
    /// this node.
    identity: OnceLock<Arc<Identity>>,
    hash: [u8; 32],
}

/// The kind of an API key, which decides whether routes, the admin API or `/auth` accept it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApiKeyPurpose {
    /// A caller's key, which routes accept.
    Caller,
    /// An operator's key, which the admin API accepts.
    Operator,
    /// A client's secret, for which `/auth` issues a token.
    ClientSecret,
}

/// A new key.
pub struct GeneratedApiKey {
    pub id: ApiKeyId,
    /// The full API key. It is shown once and not stored.
    pub secret: Secret,
    lookup_key: Option<KeyId>,
    hash: [u8; 32],
}

impl ApiKeyRegistry {
    /// Authenticates a caller's key. Refusing a wrong key costs less than verifying a correct one.
    pub fn authenticate(
        &self,
        presented: &[u8],
        wall: SystemTime,
    ) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.authenticate_as(presented, ApiKeyPurpose::Caller, wall)
    }

    /// Answers as [`authenticate`](Self::authenticate) does, without noting the key as used.
    pub fn peek(&self, presented: &[u8], wall: SystemTime) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.find_valid(presented, ApiKeyPurpose::Caller, unix_millis(wall))
    }

    /// Authenticates an operator's key.
    pub fn authenticate_operator(
        &self,
        presented: &[u8],
        wall: SystemTime,
    ) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.authenticate_as(presented, ApiKeyPurpose::Operator, wall)
    }

    /// Authenticates a client secret. The calling code has to check that the result's `client` is
    /// the expected one.
    pub fn authenticate_client_secret(
        &self,
        presented: &[u8],
        wall: SystemTime,
    ) -> Result<Arc<ApiKey>, RefusedApiKey> {
        self.authenticate_as(presented, ApiKeyPurpose::ClientSecret, wall)
    }

    fn authenticate_as(
        &self,
        presented: &[u8],
        purpose: ApiKeyPurpose,
        wall: SystemTime,
    ) -> Result<Arc<ApiKey>, RefusedApiKey> {
        let now = unix_millis(wall);
        self.find_valid(presented, purpose, now)
            .inspect(|key| key.record_use(now))
    }

    #[inline(always)]
    fn find_valid(
        &self,
        presented: &[u8],
        purpose: ApiKeyPurpose,
        now: u64,
    ) -> Result<Arc<ApiKey>, RefusedApiKey> {
        let key = self.prove(presented, purpose).or_else(|| {
            if purpose == ApiKeyPurpose::Caller {
                self.prove_imported(presented, now)
            } else {
                None
            }
        });
        let key = key.ok_or(RefusedApiKey {
            reason: KeyRefusal::Unknown,
            key: None,
        })?;

        match key.check_valid_at(now) {
            Ok(()) => Ok(key),
            Err(why) => Err(RefusedApiKey {
                reason: why,
                key: Some(key),
            }),
        }
    }

    /// Verifies the text `presented` and returns the cluster's API key that it matches, even an expired
    /// or revoked one. Returns `None` if any part of the text is wrong.
    fn prove(&self, presented: &[u8], purpose: ApiKeyPurpose) -> Option<Arc<ApiKey>> {
        let key = self
            .find(find_id(presented)?)
            .filter(|key| key.purpose == purpose && !key.is_imported())?;
        let short = self.short.get()?.hash_of(presented)?;
        if !key.is_proven_by(short) {
            let signed = ParsedApiKey::parse(presented)?.signed;
            let hash = match key.lookup_key {
                None => sha256(signed),
                Some(id) => self.lookup_keys.load().get(id)?.hash(signed),
            };

            verify_slices_are_equal(&hash, &key.hash).ok()?;
            key.remember_proof(short);
        }

        Some(key)
    }

    pub fn get(&self, id: ApiKeyId) -> Option<Arc<ApiKey>> {
        self.find(id.bytes())
    }

    /// Whether the node knows that it may lack keys or revocations of its cluster.
    #[inline]
    pub fn lacks_records(&self) -> bool {
        self.is_incomplete.load(Relaxed) | self.is_refused.load(Relaxed)
    }

    /// Returns the shards that hold or have held a key.
    fn shards(&self) -> impl Iterator<Item = Guard<Arc<ApiKeyShard>>> {
        self.shards.get().into_iter().flat_map(Shards::iter)
    }

    fn find(&self, id: &[u8; ID_LENGTH]) -> Option<Arc<ApiKey>> {
        let (shard, tag) = shard_and_tag(id);
        self.shards
            .get()?
            .load(shard)?
            .iter()
            .find(|(known, key)| *known == tag && key.id.bytes() == id)
            .map(|(_, key)| key.clone())
    }

    fn all(&self) -> impl Iterator<Item = Arc<ApiKey>> {
        self.shards()
            .flat_map(|shard| ApiKeyShard::clone(&shard))
            .map(|(_, key)| key)
    }

    /// The keys and secrets of all clients that have or had this name, in any order.
    pub fn keys_of_client(&self, name: &str) -> Vec<Arc<ApiKey>> {
        let tag = client_tag(name);
        let ids_by_client = lock(&self.ids_by_client);
        let ids = ids_by_client
            .range((tag, None)..)
            .take_while(|(own, _)| *own == tag);

        ids.filter_map(|(_, id)| self.get((*id)?))
            .filter(|key| key.purpose != ApiKeyPurpose::Operator && *key.client.name == *name)
            .collect()
    }

    fn update_ids_by_client(&self, before: Option<&ApiKey>, after: Option<&ApiKey>) {
        let mut ids_by_client = lock(&self.ids_by_client);
        if let Some(key) = before {
            ids_by_client.remove(&(client_tag(&key.client.name), Some(key.id)));
        }
        if let Some(key) = after {
            ids_by_client.insert((client_tag(&key.client.name), Some(key.id)));
        }
    }

    /// Returns the name in each client record, in any order.
    pub fn client_names(&self) -> Vec<Arc<str>> {
        self.clients()
            .values()
            .filter(|client| client.is_known() && !client.name.is_empty())
            .map(|client| client.name.clone())
            .collect()
    }

    /// Whether there is a client, a user or an operator's key.
    pub fn has_clients(&self) -> bool {
        self.clients().values().any(|client| !client.is_ended())
    }

    /// Whether there is the record of a client, even of a revoked one.
    pub fn has_client_records(&self) -> bool {
        self.clients().values().any(|client| client.is_known())
    }

    /// Merges the last-use times of API keys. Calls `latest` with the minute of each key's last use
    /// on this node, or 0, and stores the result as its last use on any node.
    pub fn exchange_last_uses(&self, mut latest: impl FnMut(ApiKeyId, u32) -> u32) {
        for shard in self.shards() {
            for (_, key) in shard.iter() {
                key.used_anywhere
                    .store(latest(key.id, key.used.load(Relaxed)), Relaxed);
            }
        }
    }

    pub fn len(&self) -> usize {
        self.shards().map(|shard| shard.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Generates an API key, which is accepted once its replicated record has arrived. `None` while
    /// the node has no pepper (cluster secret).
    ///
    /// The random bytes in `random_bits` need not be secret, because the key also depends on the pepper.
    pub fn generate(
        &self,
        env: &str,
        id: ApiKeyId,
        random_bits: &[u8; 32],
    ) -> Option<GeneratedApiKey> {
        let pepper = self.peppers.load().first().cloned()?;
        let bits = hmac::sign(
            &pepper.key,
            &[&b"secret "[..], id.bytes(), random_bits].concat(),
        );
        let secret = api_key_format::format_key(env, id, bits.as_ref().first_chunk()?);
        let signed = ParsedApiKey::parse(secret.reveal().as_bytes())?.signed;

        // A cluster gets its lookup key once no member runs 0.6.0, which knows only this hash.
        let (lookup_key, hash) = if self.has_peers.load(Relaxed) && !self.has_lookup_key() {
            (Some(pepper.id), pepper.hash(signed))
        } else {
            (None, sha256(signed))
        };

        Some(GeneratedApiKey {
            id,
            secret,
            lookup_key,
            hash,
        })
    }

    /// Applies replicated records of clients, API keys, lookup keys and issued tokens to the
    /// registry. Ignores records of other kinds.
    pub fn apply_records(&self, records: impl IntoIterator<Item = impl Borrow<Record>>) {
        let mut changed: BTreeMap<usize, Vec<ShardChange>> = BTreeMap::new();
        for record in records {
            let record = record.borrow();
            match record.kind {
                RecordKind::CLIENT => self.apply_client(record),
                RecordKind::API_KEY => {
                    let Some(id) = ApiKeyId::from_record_id(record.id) else {
                        continue;
                    };
                    changed
                        .entry(shard_and_tag(id.bytes()).0)
                        .or_default()
                        .push((id, self.parse_record(id, record).map(Arc::new)));
                }
                RecordKind::LOOKUP_KEY => self.apply_lookup_key(record),
                _ => self.issued.apply_record(record),
            }
        }

        let mut has_changed_import = false;
        for (shard, keys) in changed {
            let shard = self
                .shards
                .get_or_init(|| Shards::new(SHARDS))
                .get_or_create(shard);
            let mut next = ApiKeyShard::clone(&shard.load());
            for (id, key) in keys {
                let before = next
                    .iter()
                    .position(|(_, known)| known.id == id)
                    .map(|at| next.swap_remove(at).1);
                self.update_ids_by_client(before.as_deref(), key.as_deref());

                if let Some(key) = key {
                    if key.is_imported() {
                        has_changed_import = true;
                        self.make_searchable(&key);
                    }
                    if let Some(before) = before {
                        key.used.store(before.used.load(Relaxed), Relaxed);
                        key.used_anywhere
                            .store(before.used_anywhere.load(Relaxed), Relaxed);
                    }
                    next.push((shard_and_tag(id.bytes()).1, key));
                }
            }

            next.shrink_to_fit();
            shard.store(Arc::new(next));
        }

        if has_changed_import {
            self.imports_version.fetch_add(1, SeqCst);
        }
    }

    fn apply_client(&self, record: &Record) {
        let ended = record.end.is_some();

        // The profile of a deleted client is removed after a while, and its keys still have to be
        // refused.
        let profile = from_json::<ClientProfile>(record.content(CLIENT_PROFILE_GROUP))
            .or_else(|| ended.then(ClientProfile::default));
        let Some(mut profile) = profile else { return };
        if !accounts::may_use_reference(&profile) {
            profile.reference = None;
        }

        let client = self.client(record.id, &profile.name);
        client.update(profile, ended);

        let password: Option<UserPassword> = from_json(record.content(USER_PASSWORD_GROUP));
        let user = password
            .filter(|password| !password.hash.is_empty() && !ended)
            .map(|password| User {
                password_hash: Secret::new(&*password.hash),
                terms: from_json(record.content(USER_TERMS_GROUP)).unwrap_or_default(),
            });
        client.set_user(user);

        let keys: Option<ClientKeys> = if ended {
            None
        } else {
            from_json(record.content(CLIENT_KEYS_GROUP))
        };

        let keys = keys.and_then(|content| {
            Some((
                KeySet::parse_any(content.public.as_bytes()).ok()?,
                content.scopes,
            ))
        });
        client.set_assertion_keys(keys.map(|(keys, scopes)| AssertionKeys { keys, scopes }));
        self.clients_version.fetch_add(1, SeqCst);
    }

    pub(super) fn clients_version(&self) -> u64 {
        self.clients_version.load(SeqCst)
    }

    /// The client with this name, unless it was revoked, and the id of its record.
    pub fn client_named(&self, name: &str) -> Option<(RecordId, Arc<Client>)> {
        let clients = self.clients();
        (0..CLIENT_NUMBERS_MAX)
            .map(|number| client_record_id(name, number))
            .map_while(|id| Some((id, clients.get(&id)?.clone())))
            .find(|(_, client)| client.is_known() && !client.is_ended())
    }

    /// Returns the client with this record id, even if the client was revoked.
    pub(crate) fn client_of_record(&self, id: RecordId) -> Option<Arc<Client>> {
        self.clients().get(&id).cloned()
    }

    /// Whether API keys refer to this client while the client's own replicated record is missing:
    /// it has yet to arrive, or was lost.
    pub fn is_client_missing(&self, client: RecordId) -> bool {
        self.clients()
            .get(&client)
            .is_some_and(|client| !client.is_known())
    }

    /// Returns the client with this record id, or adds a placeholder: a key's record may arrive
    /// before its client's.
    fn client(&self, id: RecordId, name: &Arc<str>) -> Arc<Client> {
        self.clients()
            .entry(id)
            .or_insert_with(|| Arc::new(Client::new(name.clone())))
            .clone()
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<RecordId, Arc<Client>>> {
        lock(&self.clients)
    }

    fn parse_record(&self, id: ApiKeyId, record: &Record) -> Option<ApiKey> {
        let proof: ApiKeyProof = from_json(record.content(API_KEY_PROOF_GROUP))?;
        let hash = BASE64.decode(proof.hash.as_bytes()).ok()?.try_into().ok()?;
        let lookup_key = proof.lookup_key.map(|id| id.parse()).transpose().ok()?;
        let terms = ApiKeyTerms::from_record(record);
        let import = match proof.source {
            Some(_) => Some(ImportState::new(
                record,
                &ImportedTerms::from_record(record)?,
            )),
            None => None,
        };
        let is_dropped = import.is_some_and(|it| it.superseded == Some(Superseded::Dropped));

        Some(ApiKey {
            id,
            identity: OnceLock::new(),
            client: self.client(RecordId::parse(&proof.owner)?, &proof.client),
            terms: if terms == *self.default_terms {
                self.default_terms.clone()
            } else {
                Arc::new(terms)
            },
            purpose: match &*proof.env {
                _ if import.is_some() => ApiKeyPurpose::Caller,
                OPERATOR_ENV => ApiKeyPurpose::Operator,
                _ if proof.is_secret => ApiKeyPurpose::ClientSecret,
                _ => ApiKeyPurpose::Caller,
            },
            import,
            ended: record.end.is_some() || is_dropped,
            lookup_key,
            hash,
            used: AtomicU32::new(0),
            used_anywhere: AtomicU32::new(0),
            proven: AtomicU64::new(0),
        })
    }
}

/// Returns a hash of a client's name, which takes less memory for each key than the name.
fn client_tag(name: &str) -> u32 {
    cluster::stable_hash(&[name.as_bytes()]) as u32
}

/// Returns the registry shard of an API key's id, and the hash bits (tag) that find the key in that
/// shard. Nodes generate the ids, so callers cannot fill one shard.
fn shard_and_tag(id: &[u8; ID_LENGTH]) -> (usize, u32) {
    let [a, b, c, d, e, f, g, h, i, j, k, l] = *id;
    let one = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
    let two = u64::from(u32::from_le_bytes([i, j, k, l]));

    // Fibonacci hashing spreads similar ids (Knuth, The Art of Computer Programming 3, section
    // 6.4).
    let hash = (one ^ two << 17).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((hash >> 32) as usize % SHARDS, hash as u32)
}

impl ApiKey {
    /// Returns the identity of a caller that presents this API key. It is created once and shared
    /// by all requests.
    pub fn identity(&self) -> &Arc<Identity> {
        self.identity.get_or_init(|| {
            let ApiKeyTerms { scopes, plan, .. } = &*self.terms;
            Arc::new(Identity::new(
                self.client.clone(),
                Credential::ApiKey(self.id),
                scopes.clone(),
                plan.clone(),
            ))
        })
    }

    /// Refuses a key that is not valid at this time.
    pub fn check_valid(&self, wall: SystemTime) -> Result<(), KeyRefusal> {
        self.check_valid_at(unix_millis(wall))
    }

    /// Refuses a key that is not valid at `now`, in milliseconds since 1970.
    fn check_valid_at(&self, now: u64) -> Result<(), KeyRefusal> {
        let client = &*self.client;

        // Operators have no client record.
        if self.purpose != ApiKeyPurpose::Operator && !client.is_known() {
            return Err(KeyRefusal::Unknown);
        }
        if self.ended || client.is_ended() {
            return Err(KeyRefusal::Revoked);
        }
        if self.terms.valid_until().is_some_and(|ends| ends <= now) {
            return Err(KeyRefusal::Expired);
        }

        if self.terms.disabled || client.is_disabled() {
            Err(KeyRefusal::Disabled)
        } else {
            Ok(())
        }
    }

    /// Whether the key may be used from this address and for this method.
    pub fn check_access(&self, from: IpAddr, method: &http::Method) -> Result<(), AccessDenial> {
        let ApiKeyTerms {
            networks, methods, ..
        } = &*self.terms;
        if !networks.is_empty() && !networks.iter().any(|network| network.contains(&from)) {
            return Err(AccessDenial::Network);
        }

        // `GET` includes `HEAD`.
        let allowed = |name: &str| methods.iter().any(|allowed| **allowed == *name);
        let head = method == http::Method::HEAD && allowed("GET");
        if methods.is_empty() || allowed(method.as_str()) || head {
            Ok(())
        } else {
            Err(AccessDenial::Method)
        }
    }

    /// When this node last accepted the key, to the minute.
    pub fn last_used(&self) -> Option<SystemTime> {
        time_of_minute(self.used.load(Relaxed))
    }

    /// When any node last accepted the key, to the minute, as far as this node knows.
    pub fn last_used_anywhere(&self) -> Option<SystemTime> {
        time_of_minute(
            self.used
                .load(Relaxed)
                .max(self.used_anywhere.load(Relaxed)),
        )
    }

    fn is_proven_by(&self, short: u64) -> bool {
        short != 0 && self.proven.load(Relaxed) == short
    }

    fn remember_proof(&self, short: u64) {
        self.proven.store(short, Relaxed);
    }

    /// Records the time of the key's last use. It writes once a minute, so that threads do not
    /// contend for the cache line.
    fn record_use(&self, now: u64) {
        let now = (now / 60_000) as u32;
        if self.used.load(Relaxed) != now {
            self.used.store(now, Relaxed);
        }
    }
}

fn time_of_minute(minute: u32) -> Option<SystemTime> {
    (minute > 0).then(|| UNIX_EPOCH + Duration::from_secs(60 * u64::from(minute)))
}

impl GeneratedApiKey {
    /// Returns what the API key's replicated record stores to verify the key: its hash and owner,
    /// without the secret.
    pub fn to_proof(
        &self,
        client: Arc<str>,
        owner: RecordId,
        env: Arc<str>,
        wall: SystemTime,
    ) -> ApiKeyProof {
        let made = unix_millis(wall);
        proof_content((self.lookup_key, &self.hash), client, owner, env, made)
    }
}

fn proof_content(
    (lookup_key, hash): (Option<KeyId>, &[u8; 32]),
    client: Arc<str>,
    owner: RecordId,
    env: Arc<str>,
    made: u64,
) -> ApiKeyProof {
    ApiKeyProof {
        client,
        owner: owner.to_string().into(),
        env,
        lookup_key: lookup_key.map(|id| id.to_string().into()),
        hash: BASE64.encode(hash).into(),
        created_at: made,
        command_hash: None,
        source: None,
        is_secret: false,
        rest: BTreeMap::new(),
    }
}

fn sha256(text: &[u8]) -> [u8; 32] {
    let hash = digest::digest(&digest::SHA256, text);
    std::array::from_fn(|at| hash.as_ref()[at])
}

/// Whether a header's value is an API key, valid or not.
pub fn contains_api_key(value: &[u8]) -> bool {
    ParsedApiKey::parse(strip_bearer(value).unwrap_or(value)).is_some()
}

/// Whether a word is an API key, or one with a few characters too many or too few, which is as good
/// as the key.
pub fn resembles_api_key(word: &str) -> bool {
    const LENGTH_MIN: usize = 48;

    let start = &word.as_bytes()[..word.len().min(16)];
    let marks: [&[u8]; 4] = [b"shl_", b"hl_live_", b"sl_live_", b"sh_live_"];
    word.len() >= LENGTH_MIN
        && (word.starts_with("shllive_")
            || marks
                .iter()
                .any(|mark| start.windows(mark.len()).any(|it| it == *mark)))
}

/// The most clients that can have the same name, one after another as each is revoked.
pub const CLIENT_NUMBERS_MAX: u32 = 1_000;

/// The id of a client's record. `number` counts the clients that have had this name before.
pub fn client_record_id(name: &str, number: u32) -> RecordId {
    RecordId::from_name(RecordKind::CLIENT, format!("{name}/{number}").as_bytes())
}

impl std::fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ApiKey({} of {})", self.id, self.client.name)
    }
}
