//! Slows down the guessing of secrets and passwords.
//!
//! Two rules decide whether the secret of a login attempt is checked at all:
//!
//! - One address, one login name: after `FREE_TRIES` failed logins the address has to wait, and the
//!   wait doubles with each further failure. The correct secret is also refused during the wait, so
//!   an attempt reveals nothing.
//! - Many addresses, one login name: after `FREE_TRIES_OF_NAME` failed logins from addresses where
//!   the account has not signed in lately, only one such address may try at a time (`turns.rs`).
//!   Addresses with a recent successful login are exempt, so that an attacker cannot lock out the
//!   account's owner.
//!
//! A name that does not exist is treated like any other. Names and addresses are kept as keyed
//! hashes, in memory of a fixed size.
//!
//! Call [`LoginThrottle::check`] before verifying a secret, and again right before a slow password
//! hash, because other logins may have failed while the request waited for a thread. The check
//! reserves nothing, so any number of concurrent requests with the correct secret pass.

mod bounded_map;
mod known_networks;
#[cfg(test)]
mod tests;
mod turns;
mod wrong_secrets;

use self::{
    known_networks::KnownNetworks,
    turns::Turns,
    wrong_secrets::{WrongSecrets, is_forgotten},
};
use cluster::{backoff::doubled, lock};
use std::{
    hash::{BuildHasher, RandomState},
    net::{IpAddr, Ipv6Addr},
    sync::{
        Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The number of failed logins for one name from one address after which that address has to wait
/// before it tries again.
const FREE_TRIES: u32 = 5;
/// How long an address has to wait after `FREE_TRIES` failed logins for one name. The wait doubles
/// with each further failure.
const WAIT_MIN: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// The number of failed logins for one name, from addresses where it has not signed in lately,
/// after which these addresses may only try one at a time.
const FREE_TRIES_OF_NAME: u32 = 20;

/// A count of failed logins is forgotten after this time without another failure.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60 * 60);

/// The most login names, and the most pairs of name and address, whose failed logins are counted.
/// Both tables together take 14 MB when full.
const ENTRIES_MAX: usize = 65_536;

/// Successful logins are recorded only once per this interval for each pair of login name and
/// address.
const SUCCESS_INTERVAL: Duration = Duration::from_secs(10 * 60);
const SUCCESS_SLOTS: usize = 1024;

/// Slows down the guessing of passwords and secrets by counting failed logins per login name and
/// address.
#[derive(Debug)]
pub struct LoginThrottle {
    hasher: RandomState,
    /// Whether any failed login is remembered. If not, [`Self::check`] takes no lock.
    has_wrong: AtomicBool,
    /// The successful logins that were recorded lately, as hashes of name and network. A login
    /// found here is not recorded again, so most requests with a correct secret take no lock.
    successes: Box<[AtomicU64]>,
    /// The time of the first successful login, from which the intervals in `successes` are
    /// numbered.
    began: OnceLock<Instant>,
    state: Mutex<ThrottleState>,
}

#[derive(Debug)]
struct ThrottleState {
    /// The counts of failed logins by login name and network, with the time when a successful login
    /// last cleared each count.
    callers: WrongSecrets<Option<Instant>>,
    /// The counts of failed logins by login name. Once a name has too many, its entry also tracks
    /// which caller may try next.
    names: WrongSecrets<Option<Turns>>,
    known: KnownNetworks,
    /// The time of the last failed login for any name; `None` if none is remembered.
    last_wrong: Option<Instant>,
}

/// The keys under which login attempts are counted: a hash of the login name, and one of the name
/// together with the caller's network.
#[derive(Clone, Copy)]
struct LoginKey {
    name: u64,
    caller: u64,
}

impl Default for LoginThrottle {
    fn default() -> Self {
        Self::with_capacity(ENTRIES_MAX)
    }
}

impl LoginThrottle {
    /// Creates a throttle that counts failed logins for up to `capacity` login names, and for as
    /// many pairs of name and address.
    fn with_capacity(capacity: usize) -> Self {
        let state = ThrottleState {
            callers: WrongSecrets::new(capacity, FREE_TRIES - 1),
            names: WrongSecrets::new(capacity, FREE_TRIES_OF_NAME / 2),
            known: KnownNetworks::default(),
            last_wrong: None,
        };

        Self {
            hasher: RandomState::new(),
            has_wrong: AtomicBool::new(false),
            successes: (0..SUCCESS_SLOTS).map(|_| AtomicU64::new(0)).collect(),
            began: OnceLock::new(),
            state: Mutex::new(state),
        }
    }

    /// Checks whether a login for this name from this address may be tried now. The error is how
    /// long the caller has to wait.
    #[inline]
    pub fn check(&self, name: &str, from: IpAddr, now: Instant) -> Result<(), Duration> {
        if self.has_wrong.load(Relaxed) {
            self.check_counts(name, from, now)
        } else {
            Ok(())
        }
    }

    /// Returns what [`Self::check`] would, without entering the caller in the lottery for the next
    /// login attempt on a throttled account.
    pub fn peek(&self, name: &str, from: IpAddr, now: Instant) -> Result<(), Duration> {
        let key = self.key(name, from);
        let mut state = self.lock();
        let mut turns = state.turns(key, now).copied();
        state.check_caller(key, now).and_then(|wrong| {
            turns.as_mut().map_or(Ok(()), |turns| {
                turns.ask(key.caller, wrong, &self.hasher, now)
            })
        })
    }

    fn check_counts(&self, name: &str, from: IpAddr, now: Instant) -> Result<(), Duration> {
        let key = self.key(name, from);
        let mut state = self.lock();
        if state.forget(now) {
            self.has_wrong.store(false, Relaxed);
            return Ok(());
        }

        let wrong = state.check_caller(key, now)?;
        state.turns(key, now).map_or(Ok(()), |turns| {
            turns.ask(key.caller, wrong, &self.hasher, now)
        })
    }

    /// Counts a login with a wrong password or secret for `name` from the address `from`.
    pub fn record_failure(&self, name: &str, from: IpAddr, now: Instant) {
        let key = self.key(name, from);
        self.lock().record_wrong(key, now);
        self.has_wrong.store(true, Relaxed);

        // The next success forgives, so it must not be skipped.
        self.success_slot(key).store(0, Relaxed);
    }

    /// Records a successful login for `name` from this address. It clears the count of failed
    /// logins there only once per `FORGOTTEN_AFTER`, or the owner's logins would keep giving new
    /// tries to an attacker who shares the address.
    ///
    /// It is cheap enough to call for each request.
    pub fn record_success(&self, name: &str, from: IpAddr, now: Instant) {
        let key = self.key(name, from);
        let began = self.began.get_or_init(|| now);
        let interval = now.saturating_duration_since(*began).as_secs() / SUCCESS_INTERVAL.as_secs();
        let slot = self.success_slot(key);
        let recorded = key.caller ^ interval;
        if slot.load(Relaxed) != recorded {
            let mut state = self.lock();
            state.record_success(key, now);
            slot.store(recorded, Relaxed);
        }
    }

    /// Returns the slot in `successes` for a name and network. It uses the hash's upper bits,
    /// because the stored lower bits vary with time.
    fn success_slot(&self, key: LoginKey) -> &AtomicU64 {
        &self.successes[(key.caller >> 32) as usize % SUCCESS_SLOTS]
    }

    fn key(&self, name: &str, from: IpAddr) -> LoginKey {
        let name = self.hasher.hash_one(name);
        LoginKey {
            name,
            caller: self.hasher.hash_one((name, network(from))),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ThrottleState> {
        lock(&self.state)
    }
}

impl ThrottleState {
    /// Returns the number of failed logins for this name from this address. The error is how long
    /// the caller still has to wait because of them.
    fn check_caller(&mut self, key: LoginKey, now: Instant) -> Result<u32, Duration> {
        let Some(caller) = self.callers.get(key.caller, now) else {
            return Ok(0);
        };

        let left = (caller.last + wait_after(caller.count)).saturating_duration_since(now);
        if left.is_zero() {
            Ok(caller.count)
        } else {
            Err(left)
        }
    }

    /// Returns the state that lets one caller at a time try this login name, if it applies to this
    /// caller: the name has had too many failed logins, and has not signed in from the caller's
    /// network lately.
    fn turns(&mut self, key: LoginKey, now: Instant) -> Option<&mut Turns> {
        let turns = self.names.get(key.name, now)?.more.as_mut()?;
        (!self.known.contains(key, now)).then_some(turns)
    }

    fn record_wrong(&mut self, key: LoginKey, now: Instant) {
        self.last_wrong = self.last_wrong.max(Some(now));
        self.callers.count(key.caller, now);
        if self.known.contains(key, now) {
            return;
        }

        let name = self.names.count(key.name, now);
        if name.count >= FREE_TRIES_OF_NAME {
            name.more
                .get_or_insert_with(|| Turns::new(now))
                .end_turn(key.caller);
        }
    }

    fn record_success(&mut self, key: LoginKey, now: Instant) {
        self.known.insert(key, now);
        if let Some(caller) = self.callers.get(key.caller, now)
            && caller
                .more
                .is_none_or(|forgiven| now.saturating_duration_since(forgiven) >= FORGOTTEN_AFTER)
        {
            caller.count = 0;
            caller.more = Some(now);
        }
    }

    /// Clears the tables of failed logins if all their counts have expired. Returns whether no
    /// failed login is remembered any more.
    fn forget(&mut self, now: Instant) -> bool {
        let is_over = self.last_wrong.is_none_or(|last| is_forgotten(last, now));
        if is_over && self.last_wrong.take().is_some() {
            self.callers.clear();
            self.names.clear();
        }
        is_over
    }
}

/// Returns how long an address has to wait after its last failed login, when it has had `wrong` of
/// them for one name.
fn wait_after(wrong: u32) -> Duration {
    match wrong.checked_sub(FREE_TRIES) {
        None => Duration::ZERO,
        Some(further) => doubled(WAIT_MIN, further, WAIT_MAX),
    }
}

/// The part of an address that one caller cannot choose freely: all of IPv4, the first 64 bits of
/// IPv6.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}
