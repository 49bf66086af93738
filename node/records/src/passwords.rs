//! Checks the passwords of users, for `/auth` and the admin API.
//!
//! Password hashing is deliberately expensive in time and memory. It runs on separate threads with
//! limited concurrency, and a successful check is cached for a few minutes. A caller cannot
//! distinguish a wrong password from a user that is unknown, disabled or without a password, either
//! by the response or by its timing.

mod argon2id;
#[cfg(test)]
mod tests;

pub(crate) use self::argon2id::hash_password;

use crate::ReplicatedRecords;
use actors::credentials::{
    api_keys::ApiKeyRegistry,
    identity::{Client, User},
    login_throttle::LoginThrottle,
};
use argon2id::{STAND_IN, is_right, is_usable};
use cluster::{World, lock, offload, replica::RecordId};
use siphasher::sip128::{Hasher128, SipHasher24};
use std::{
    collections::HashMap,
    fmt,
    hash::Hasher,
    net::IpAddr,
    num::NonZero,
    sync::{Arc, Mutex, OnceLock},
    thread,
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// For how long a password that was right is not hashed again.
const REMEMBERED: Duration = Duration::from_secs(300);
/// The most correct passwords that are remembered.
const REMEMBERED_MAX: usize = 1_000;
/// The most passwords that are being hashed or wait for it. Further ones are refused at once.
const WAITING_MAX: usize = 100;
/// The most passwords that are hashed at once, each with 19 MiB of memory.
const HASHING_MAX: usize = 4;

/// A user whose password was right.
#[derive(Clone, Debug)]
pub struct PasswordUser {
    pub client: Arc<Client>,
    /// The client's record.
    pub record: RecordId,
    pub user: Arc<User>,
}

/// Why a name and password are not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PasswordError {
    /// The name or the password is wrong, or the user is disabled. Callers are not told which.
    Wrong,
    /// There were too many wrong passwords. The next one is checked after this time.
    Throttled(Duration),
    /// Too many passwords are being checked.
    Busy,
}

/// A node's state for checking logins: the throttle for failed attempts, and the password checks in
/// progress or recently passed.
#[derive(Default)]
pub struct Logins {
    /// Throttles logins after wrong secrets or passwords of any kind.
    pub throttle: Arc<LoginThrottle>,
    passwords: PasswordChecks,
}

/// The passwords that are being checked, and those that were right lately.
struct PasswordChecks {
    places: Arc<Semaphore>,
    cores: Arc<Semaphore>,
    /// The hasher for password fingerprints. Its key is random, so that a fingerprint says nothing
    /// about a password.
    fingerprints: OnceLock<SipHasher24>,
    /// When each remembered password was hashed, by its fingerprint.
    remembered: Mutex<HashMap<u128, Instant>>,
}

/// The parts of the node that a password check uses, such as the registry of clients and the login
/// throttle.
#[derive(Clone, Copy)]
struct PasswordContext<'a> {
    world: &'a dyn World,
    clients: &'a ApiKeyRegistry,
    throttle: &'a LoginThrottle,
}

impl Logins {
    /// Checks the name and password of a user. `from` is the address of the caller.
    pub async fn check_password(
        &self,
        records: &ReplicatedRecords,
        name: &str,
        password: &[u8],
        from: IpAddr,
    ) -> Result<PasswordUser, PasswordError> {
        let context = PasswordContext {
            world: &*records.world,
            clients: &records.keys,
            throttle: &self.throttle,
        };
        self.passwords.check(context, name, password, from).await
    }
}

impl Default for PasswordChecks {
    fn default() -> Self {
        // Requests have the other cores.
        let cores = thread::available_parallelism().map_or(1, NonZero::get) / 2;
        Self {
            places: Arc::new(Semaphore::new(WAITING_MAX)),
            cores: Arc::new(Semaphore::new(cores.clamp(1, HASHING_MAX))),
            fingerprints: OnceLock::new(),
            remembered: Mutex::default(),
        }
    }
}

impl PasswordChecks {
    async fn check(
        &self,
        context: PasswordContext<'_>,
        name: &str,
        password: &[u8],
        from: IpAddr,
    ) -> Result<PasswordUser, PasswordError> {
        let PasswordContext {
            world,
            clients,
            throttle,
        } = context;

        let counted = format!("user:{name}");
        let may_try = || {
            throttle
                .check(&counted, from, world.now())
                .map_err(PasswordError::Throttled)
        };

        may_try()?;
        if let Some(user) = find_user(clients, name)
            && self.is_remembered(self.fingerprint(world, &user, password), world.now())
        {
            throttle.record_success(&counted, from, world.now());
            return Ok(user);
        }

        let place = self
            .places
            .clone()
            .try_acquire_owned()
            .map_err(|_| PasswordError::Busy)?;

        let core = self
            .cores
            .clone()
            .acquire_owned()
            .await
            .expect("it is never closed");

        // Others of the same name may have been wrong while this one waited.
        may_try()?;
        let user = find_user(clients, name);
        let hash = user.as_ref().map(|user| user.user.password_hash.clone());
        let given = password.to_vec();

        // The next password is hashed once this one is counted. If the caller leaves, hashing goes
        // on and keeps its place for as long.
        let (is_right, _held) = offload(world, move || {
            let hash = hash.as_ref().map_or(STAND_IN, |hash| hash.reveal());
            (is_right(hash, &given), (place, core))
        })
        .await;

        let verified = if is_right { user } else { None };
        match verified.and_then(|user| user.refreshed()) {
            Some(user) => {
                self.remember(self.fingerprint(world, &user, password), world.now());
                throttle.record_success(&counted, from, world.now());
                Ok(user)
            }
            None => {
                throttle.record_failure(&counted, from, world.now());
                Err(PasswordError::Wrong)
            }
        }
    }

    /// Returns the fingerprint under which a correct password is remembered. It includes the stored
    /// hash, so a change of password invalidates it.
    fn fingerprint(&self, world: &dyn World, user: &PasswordUser, password: &[u8]) -> u128 {
        let mut hasher = *self
            .fingerprints
            .get_or_init(|| SipHasher24::new_with_keys(world.random_u64(), world.random_u64()));
        for part in [
            user.client.name.as_bytes(),
            user.user.password_hash.reveal().as_bytes(),
            password,
        ] {
            hasher.write_usize(part.len());
            hasher.write(part);
        }

        hasher.finish128().as_u128()
    }

    fn is_remembered(&self, fingerprint: u128, now: Instant) -> bool {
        let remembered = lock(&self.remembered);
        remembered
            .get(&fingerprint)
            .is_some_and(|hashed| is_fresh(*hashed, now))
    }

    fn remember(&self, fingerprint: u128, now: Instant) {
        let mut remembered = lock(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.retain(|_, hashed| is_fresh(*hashed, now));
        }
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(fingerprint, now);
    }
}

impl PasswordUser {
    /// Returns the current state of this user. `None` if the user was disabled or got another
    /// password after the password check.
    pub fn refreshed(&self) -> Option<Self> {
        let user = self
            .client
            .user()
            .filter(|user| user.password_hash.reveal() == self.user.password_hash.reveal())?;
        self.client.is_active().then(|| Self {
            user,
            ..self.clone()
        })
    }
}

impl fmt::Debug for PasswordChecks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordChecks").finish_non_exhaustive()
    }
}

/// Returns the user with this name, if that user may sign in.
fn find_user(clients: &ApiKeyRegistry, name: &str) -> Option<PasswordUser> {
    let (record, client) = clients
        .client_named(name)
        .filter(|(_, client)| client.is_active())?;
    let user = client
        .user()
        .filter(|user| is_usable(user.password_hash.reveal()))?;
    Some(PasswordUser {
        client,
        record,
        user,
    })
}

fn is_fresh(hashed: Instant, now: Instant) -> bool {
    now.saturating_duration_since(hashed) < REMEMBERED
}
