//! Names and passwords in the format of Apache's `htpasswd`, for basic authentication (RFC 7617).
//!
//! Password hashing is deliberately slow (milliseconds), so it runs on a limited number of separate
//! threads, and the result is cached for a few minutes. When the file changes, a new
//! [`PasswordFile`] is created with an empty cache.
//!
//! [`LoginThrottle`] is consulted before a password is checked, and again right before the password
//! is hashed. The throttle counts every wrong password, even if the result comes from the cache.

mod error;
mod md5_crypt;
mod password_hash;
#[cfg(test)]
mod tests;

pub use error::{PasswordFileError, PasswordLineError};

use actors::credentials::{
    identity::{Client, Credential, Identity, fingerprint},
    login_throttle::LoginThrottle,
};
use arc_swap::ArcSwapOption;
use cluster::{World, lock, offload};
use config::unix_seconds;
use password_hash::PasswordHash;
use protocol::basic_credentials::BasicCredentials;
use siphasher::sip128::{Hasher128, SipHasher24};
use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    hash::Hasher,
    net::IpAddr,
    num::NonZero,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};
use tokio::sync::Semaphore;

/// Seconds for which a password is remembered after its last use, and a wrong one after it was
/// checked.
const REMEMBERED: u64 = 300;

/// How many wrong passwords are remembered. A program that repeats one every second would otherwise
/// occupy a core.
const WRONG_MAX: usize = 10_000;

/// The limit on passwords that are being hashed or wait for it. Further ones are refused at once.
const WAITING_MAX: usize = 100;

/// The limit on the length of a name and password together, in bytes.
const CREDENTIALS_MAX: usize = 1024;

/// A parsed `htpasswd` file: its users, the remembered results of password checks, and the limits
/// on concurrent hashing.
pub struct PasswordFile {
    content: Vec<u8>,
    /// The users of the file, sorted by name.
    users: Vec<User>,
    warnings: Vec<PasswordFileWarning>,
    /// Computes the fingerprints under which password checks are cached. Its key is random, so that
    /// an attacker cannot predict collisions.
    fingerprints: SipHasher24,
    /// When each remembered wrong password was checked, by the fingerprint (a keyed hash) of the
    /// password.
    wrong: Mutex<HashMap<u128, u64>>,
    places: Arc<Semaphore>,
    /// Limits how many passwords are hashed at once: half of the cores, so that requests have the
    /// others.
    cores: Arc<Semaphore>,
}

struct User {
    identity: Arc<Identity>,
    hash: PasswordHash,
    /// The last password that was right.
    verified: ArcSwapOption<VerifiedPassword>,
}

struct VerifiedPassword {
    fingerprint: u128,
    /// When the password was last used, in seconds since 1970.
    used: AtomicU64,
}

/// A warning about a line of a password file that works but should be changed.
#[derive(Debug)]
pub struct PasswordFileWarning {
    /// The line number, counted from 1.
    pub line: u32,
    pub message: String,
    pub help: &'static str,
}

/// Why a name and password are not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PasswordRefusal {
    /// The header is not one of the scheme `Basic`.
    Malformed,
    /// The name or the password is wrong. Callers are not told which.
    Wrong,
    /// There were too many wrong passwords. The next one is checked after this time.
    Throttled(Duration),
    /// Too many passwords are being checked.
    Busy,
}

impl PasswordFile {
    /// Parses an `htpasswd` file. `seed` is random, and keys the hashes of remembered passwords. An
    /// error names the line and quotes nothing of it.
    pub fn parse(content: &[u8], seed: [u64; 2]) -> Result<Self, PasswordFileError> {
        let mut users = BTreeMap::new();
        let mut warnings = Vec::new();
        let mut weak = Vec::new();
        for (number, line) in (1..).zip(content.split(|byte| *byte == b'\n')) {
            // Files that were joined have a byte order mark in any line.
            let line = line
                .strip_prefix(b"\xef\xbb\xbf")
                .unwrap_or(line)
                .trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }

            let user = parse_line(line).map_err(|source| PasswordFileError {
                line: number,
                source,
            })?;

            match users.entry(user.identity.client.name.clone()) {
                Entry::Vacant(place) => {
                    if user.hash.is_weak() {
                        weak.push(number);
                    }
                    place.insert(user);
                }
                Entry::Occupied(_) => warnings.push(PasswordFileWarning {
                    line: number,
                    message: "duplicate user name: only the first entry is used".into(),
                    help: "remove one of the entries",
                }),
            }
        }

        if let Some(line) = weak.first() {
            let count = if weak.len() == 1 {
                "this password uses".into()
            } else {
                format!("{} passwords (the first on this line) use", weak.len())
            };

            let message = format!("{count} a weak hash (MD5 or SHA-1)");
            warnings.push(PasswordFileWarning {
                line: *line,
                message,
                help: "rehash with `htpasswd -B FILE NAME`",
            });
        }

        if users.is_empty() {
            let message = "the file contains no users, so all passwords are rejected".into();
            warnings.push(PasswordFileWarning {
                line: 1,
                message,
                help: "add a user with `htpasswd -B FILE NAME`",
            });
        }

        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        Ok(Self {
            content: content.to_vec(),
            users: users.into_values().collect(),
            warnings,
            fingerprints: SipHasher24::new_with_keys(seed[0], seed[1]),
            wrong: Mutex::default(),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
            cores: Arc::new(Semaphore::new((cores / 2).max(1))),
        })
    }

    pub(crate) fn was_read_from(&self, content: &[u8]) -> bool {
        self.content == content
    }

    pub fn warnings(&self) -> &[PasswordFileWarning] {
        &self.warnings
    }

    /// Checks a password against the remembered results. `None` if the password has to be hashed
    /// first.
    pub fn check_remembered(
        &self,
        login: &LoginAttempt,
        wall: SystemTime,
    ) -> Option<Result<Arc<Identity>, PasswordRefusal>> {
        let fingerprint = self.fingerprint(login.credentials.as_bytes());
        let now = unix_seconds(wall);
        if let Some(user) = self.user(login.name())
            && let Some(verified) = &*user.verified.load()
            && verified.fingerprint == fingerprint
        {
            let used = verified.used.load(Relaxed);
            if used != now {
                verified.used.store(now, Relaxed);
            }
            return is_remembered(used, now).then(|| Ok(user.identity.clone()));
        }

        let wrong = lock(&self.wrong);
        wrong
            .get(&fingerprint)
            .is_some_and(|checked| is_remembered(*checked, now))
            .then_some(Err(PasswordRefusal::Wrong))
    }

    /// Whether the file still has the user of an identity, with the same password.
    pub(super) fn still_accepts(&self, identity: &Identity) -> bool {
        self.user(identity.credential.id().as_bytes())
            .is_some_and(|user| user.identity.verified_by == identity.verified_by)
    }

    /// Checks a password by hashing it on another thread.
    pub async fn check(
        self: &Arc<Self>,
        world: &dyn World,
        throttle: &Arc<LoginThrottle>,
        login: LoginAttempt,
    ) -> Result<Arc<Identity>, PasswordRefusal> {
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            return Err(PasswordRefusal::Busy);
        };

        let core = self
            .cores
            .clone()
            .acquire_owned()
            .await
            .expect("it is never closed");
        let wall = world.wall_time();
        let now = world.now();

        // Meanwhile others may have tried too many wrong ones, or the same one.
        throttle
            .check(&login.counted_name, login.from, now)
            .map_err(PasswordRefusal::Throttled)?;
        if let Some(checked) = self.check_remembered(&login, wall) {
            match checked {
                Ok(_) => throttle.record_success(&login.counted_name, login.from, now),
                Err(_) => throttle.record_failure(&login.counted_name, login.from, now),
            }
            return checked;
        }

        let file = self.clone();
        let throttle = throttle.clone();
        offload(world, move || {
            // Hashing goes on if the caller leaves, and keeps its place for as long. The result is
            // remembered, so it has to be counted, too.
            let _held = (place, core);
            file.check_hash(&login, &throttle, wall, now)
        })
        .await
    }

    /// Checks a password against its hash. Takes as long for an unknown user name as for a known
    /// one, to prevent user enumeration.
    fn check_hash(
        &self,
        login: &LoginAttempt,
        throttle: &LoginThrottle,
        wall: SystemTime,
        now: Instant,
    ) -> Result<Arc<Identity>, PasswordRefusal> {
        let fingerprint = self.fingerprint(login.credentials.as_bytes());
        let known = self.user(login.name());
        let is_right = known
            .or_else(|| self.stand_in(login.name()))
            .is_some_and(|compared| compared.hash.verify(login.password()));
        let verified = if is_right { known } else { None };

        match verified {
            Some(user) => {
                user.verified.store(Some(Arc::new(VerifiedPassword {
                    fingerprint,
                    used: AtomicU64::new(unix_seconds(wall)),
                })));
                throttle.record_success(&login.counted_name, login.from, now);
                Ok(user.identity.clone())
            }
            None => {
                self.remember_wrong(fingerprint, unix_seconds(wall));
                throttle.record_failure(&login.counted_name, login.from, now);
                Err(PasswordRefusal::Wrong)
            }
        }
    }

    fn remember_wrong(&self, fingerprint: u128, now: u64) {
        let mut wrong = lock(&self.wrong);
        if wrong.len() >= WRONG_MAX {
            wrong.retain(|_, checked| is_remembered(*checked, now));
        }
        if wrong.len() >= WRONG_MAX {
            wrong.clear();
        }
        wrong.insert(fingerprint, now);
    }

    fn user(&self, name: &[u8]) -> Option<&User> {
        let at = self
            .users
            .binary_search_by(|user| user.identity.client.name.as_bytes().cmp(name))
            .ok()?;
        Some(&self.users[at])
    }

    /// Picks the user whose hash is computed in place of an unknown name's. A name always gets the
    /// same user, because hashes in a file may differ in cost.
    fn stand_in(&self, name: &[u8]) -> Option<&User> {
        let count = u128::try_from(self.users.len())
            .ok()
            .filter(|count| *count > 0)?;
        usize::try_from(self.fingerprint(name) % count)
            .ok()
            .map(|at| &self.users[at])
    }

    fn fingerprint(&self, text: &[u8]) -> u128 {
        let mut hasher = self.fingerprints;
        hasher.write(text);
        hasher.finish128().as_u128()
    }
}

impl User {
    fn new(name: Arc<str>, hash: &str) -> Result<Self, PasswordLineError> {
        let identity = Identity::new(
            Arc::new(Client::external(name.clone())),
            Credential::Password(name),
            Vec::new(),
            None,
        );
        Ok(Self {
            identity: Arc::new(identity.verified_by(fingerprint(hash))),
            hash: PasswordHash::parse(hash)?,
            verified: ArcSwapOption::empty(),
        })
    }
}

/// Parses a `NAME:HASH` line of an `htpasswd` file. As in Apache, the hash ends at the next colon.
fn parse_line(line: &[u8]) -> Result<User, PasswordLineError> {
    let line = str::from_utf8(line).map_err(PasswordLineError::NotUtf8)?;
    let (name, rest) = line.split_once(':').ok_or(PasswordLineError::NoColon)?;
    if name.is_empty() {
        return Err(PasswordLineError::NoName);
    }

    let hash = rest.split(':').next().unwrap_or_default();
    User::new(name.into(), hash.trim_ascii())
}

/// The user name and password that a caller has sent. The password may contain colons. It need not
/// be UTF-8, because the stored hash may have been computed from another encoding.
pub struct LoginAttempt {
    credentials: BasicCredentials,
    /// The name for which [`LoginThrottle`] counts wrong passwords.
    pub counted_name: String,
    pub from: IpAddr,
}

impl LoginAttempt {
    /// Parses Basic credentials from the value of an `Authorization` header.
    pub fn parse(value: &[u8], provider: &str, from: IpAddr) -> Result<Self, PasswordRefusal> {
        let credentials = decode_credentials(value).ok_or(PasswordRefusal::Malformed)?;
        let counted_name = [
            "basic:",
            provider,
            ":",
            &String::from_utf8_lossy(credentials.name()),
        ]
        .concat();

        Ok(Self {
            credentials,
            counted_name,
            from,
        })
    }

    fn name(&self) -> &[u8] {
        self.credentials.name()
    }

    fn password(&self) -> &[u8] {
        self.credentials.password()
    }
}

fn decode_credentials(value: &[u8]) -> Option<BasicCredentials> {
    BasicCredentials::parse(value).filter(|credentials| {
        // RFC 7617 excludes control characters, and hashes of C programs end at a zero.
        let text = credentials.as_bytes();
        text.len() <= CREDENTIALS_MAX && !text.iter().any(u8::is_ascii_control)
    })
}

fn is_remembered(since: u64, now: u64) -> bool {
    now.saturating_sub(since) < REMEMBERED
}
