//! Remembers the networks from which each account has signed in lately. Only a successful login
//! adds a network, so an attacker cannot fill the table. An account with many networks evicts its
//! own oldest ones.

use super::{LoginKey, bounded_map::BoundedMap};
use std::time::{Duration, Instant};

/// How long login throttling remembers a network after an account's last successful login from it.
const KNOWN_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The most login names for which the networks of successful logins are remembered. Together they
/// take at most 13 MB.
const NAMES_MAX: usize = 8192;
/// The most networks of successful logins that are remembered per login name.
const NETWORKS_MAX: usize = 50;

#[derive(Debug)]
pub(super) struct KnownNetworks(BoundedMap<NameSignIns>);

#[derive(Debug)]
struct NameSignIns {
    last: Instant,
    networks: Vec<SignIn>,
}

#[derive(Debug)]
struct SignIn {
    caller: u64,
    last: Instant,
}

impl Default for KnownNetworks {
    fn default() -> Self {
        Self(BoundedMap::new(NAMES_MAX))
    }
}

impl KnownNetworks {
    pub(super) fn contains(&self, key: LoginKey, now: Instant) -> bool {
        let is_known = |known: &SignIn| {
            known.caller == key.caller && now.saturating_duration_since(known.last) < KNOWN_FOR
        };
        self.0
            .get(key.name)
            .is_some_and(|name| name.networks.iter().any(is_known))
    }

    pub(super) fn insert(&mut self, key: LoginKey, now: Instant) {
        let name = self.0.get_or_insert(
            key.name,
            |name| name.last,
            |_| NameSignIns {
                last: now,
                networks: Vec::new(),
            },
        );
        name.last = now;

        if let Some(known) = name
            .networks
            .iter_mut()
            .find(|known| known.caller == key.caller)
        {
            known.last = now;
            return;
        }

        if name.networks.len() >= NETWORKS_MAX
            && let Some(oldest) = (0..NETWORKS_MAX).min_by_key(|at| name.networks[*at].last)
        {
            name.networks.swap_remove(oldest);
        }

        name.networks.push(SignIn {
            caller: key.caller,
            last: now,
        });
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.values().map(|name| name.networks.len()).sum()
    }
}
