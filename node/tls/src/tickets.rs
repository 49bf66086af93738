//! The keys of TLS session tickets, which the nodes of a region share in memory.
//!
//! A node seals tickets with the newest key that it knows, and makes a random one when that is too
//! old. `membership` sends it to the region's other nodes. A ticket opens only in its scope: at a
//! listener of the same name.

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac, rand,
};
use cluster::{World, lock};
use rustls::server::ProducesTickets;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

const KEY_LIFE: Duration = Duration::from_secs(6 * 60 * 60);

/// A key seals no tickets once it has less than this left.
const TICKET_LIFE: Duration = Duration::from_secs(4 * 60 * 60);

/// Each node replaces a key up to this much earlier, so that the first does it for the whole
/// region.
const LEAD_MAX: Duration = Duration::from_secs(10 * 60);

const KEYS_MAX: usize = 64;

type KeyId = [u8; 8];
type Salt = [u8; 16];

pub struct TicketKeys {
    world: Arc<dyn World>,
    list: Mutex<KeyList>,
    /// Notified when this node has made a key.
    pub created: Notify,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct TicketKey {
    id: KeyId,
    secret: [u8; 32],
}

/// The message between nodes. Keys come with the time that they have left, so that clocks need not
/// agree.
#[derive(Serialize, Deserialize)]
struct SharedKeys {
    keyring: u64,
    keys: Vec<(TicketKey, Duration)>,
}

#[derive(Default)]
struct KeyList {
    /// Identifies the state of the cluster's keyring, which each lock-out changes. Keys do not pass
    /// from one state to another.
    keyring: u64,
    /// The keys with their expiry, the newest first.
    keys: Vec<(TicketKey, Instant)>,
    lead: Option<Duration>,
}

impl KeyList {
    fn expire(&mut self, now: Instant) {
        self.keys.retain(|(_, until)| now < *until);
    }

    fn find(&self, id: &KeyId) -> Option<TicketKey> {
        self.keys
            .iter()
            .map(|(key, _)| *key)
            .find(|key| key.id == *id)
    }

    fn add(&mut self, key: TicketKey, until: Instant) {
        if self.find(&key.id).is_none() {
            self.keys.insert(
                self.keys.partition_point(|(_, other)| *other > until),
                (key, until),
            );
            self.keys.truncate(KEYS_MAX);
        }
    }

    fn sealing(&self, now: Instant) -> Option<TicketKey> {
        self.keys
            .first()
            .filter(|(_, until)| now + TICKET_LIFE + self.lead.unwrap_or_default() < *until)
            .map(|(key, _)| *key)
    }
}

impl TicketKeys {
    pub fn new(world: Arc<dyn World>) -> Self {
        Self {
            world,
            list: Mutex::default(),
            created: Notify::new(),
        }
    }

    fn list(&self) -> MutexGuard<'_, KeyList> {
        let mut list = lock(&self.list);
        list.expire(self.world.now());
        list
    }

    /// Drops all keys if the keyring is another than before.
    pub fn set_keyring(&self, keyring: u64) {
        let mut list = self.list();
        if list.keyring != keyring {
            *list = KeyList {
                keyring,
                ..KeyList::default()
            };
        }
    }

    /// Returns the keys as a message for a peer, if there are any.
    pub fn reveal(&self) -> Option<String> {
        let (list, now) = (self.list(), self.world.now());
        let keys = list
            .keys
            .iter()
            .map(|(key, until)| (*key, until.saturating_duration_since(now)))
            .collect();

        if list.keys.is_empty() {
            None
        } else {
            serde_json::to_string(&SharedKeys {
                keyring: list.keyring,
                keys,
            })
            .ok()
        }
    }

    /// Adds the keys of a peer's message. `None` if it is malformed, or the peer has another
    /// keyring.
    pub fn merge(&self, message: &str) -> Option<()> {
        let shared: SharedKeys = serde_json::from_str(message).ok()?;
        let (mut list, now) = (self.list(), self.world.now());
        (shared.keyring == list.keyring).then(|| {
            for (key, left) in shared.keys.into_iter().take(KEYS_MAX) {
                list.add(key, now + left.min(KEY_LIFE));
            }
        })
    }

    fn sealing(&self) -> Option<TicketKey> {
        let (mut list, now) = (self.list(), self.world.now());
        list.lead.get_or_insert_with(|| {
            Duration::from_secs(self.world.random_u64() % LEAD_MAX.as_secs())
        });

        if list.sealing(now).is_none() {
            list.add(
                TicketKey {
                    id: random()?,
                    secret: random()?,
                },
                now + KEY_LIFE,
            );
            self.created.notify_one();
        }

        list.sealing(now)
    }
}

/// Uses the generator of TLS itself. From the state of the `World`'s, all earlier numbers can be
/// computed.
fn random<const N: usize>() -> Option<[u8; N]> {
    rand::generate(&rand::SystemRandom::new())
        .ok()
        .map(rand::Random::expose)
}

impl TicketKey {
    /// Each ticket has a key of its own, so that no nonce is repeated however many the region
    /// seals.
    fn cipher(&self, salt: &Salt) -> Option<(LessSafeKey, Nonce)> {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret), salt);
        Some((
            LessSafeKey::new(UnboundKey::new(&AES_256_GCM, derived.as_ref()).ok()?),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        ))
    }
}

pub(super) struct ScopedTickets {
    pub(super) keys: Arc<TicketKeys>,
    pub(super) scope: Vec<u8>,
}

impl ProducesTickets for ScopedTickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        TICKET_LIFE.as_secs() as u32
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let (key, salt) = (self.keys.sealing()?, random()?);
        let (cipher, nonce) = key.cipher(&salt)?;
        let mut sealed = session.to_vec();
        cipher
            .seal_in_place_append_tag(nonce, Aad::from(&self.scope), &mut sealed)
            .ok()?;
        Some([&key.id[..], &salt, &sealed].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (id, rest) = ticket.split_first_chunk()?;
        let (salt, sealed) = rest.split_first_chunk()?;
        let key = self.keys.list().find(id)?;
        let (cipher, nonce) = key.cipher(salt)?;
        Some(
            cipher
                .open_in_place(nonce, Aad::from(&self.scope), &mut sealed.to_vec())
                .ok()?
                .to_vec(),
        )
    }
}

impl fmt::Debug for ScopedTickets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScopedTickets")
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;
    use real_world::RealWorld;

    fn node() -> ScopedTickets {
        ScopedTickets {
            keys: Arc::new(TicketKeys::new(Arc::new(RealWorld::new()))),
            scope: b"main".to_vec(),
        }
    }

    #[test]
    fn a_key_seals_for_two_hours_and_opens_for_six() {
        let (mut list, start) = (KeyList::default(), Instant::now());
        list.add(
            TicketKey {
                id: [1; 8],
                secret: [2; 32],
            },
            start + KEY_LIFE,
        );

        for (minutes, seals, opens) in [
            (119, true, true),
            (120, false, true),
            (359, false, true),
            (360, false, false),
        ] {
            let now = start + Duration::from_secs(60 * minutes);
            list.expire(now);
            assert_eq!(
                (list.sealing(now).is_some(), list.find(&[1; 8]).is_some()),
                (seals, opens),
                "{minutes}"
            );
        }
    }

    #[test]
    fn a_key_from_before_a_lock_out_opens_nothing_and_does_not_come_back() {
        let (a, b) = (node(), node());
        let (ticket, message) = (a.encrypt(b"session").unwrap(), a.keys.reveal().unwrap());
        assert_eq!(
            (b.keys.merge(&message), b.decrypt(&ticket)),
            (Some(()), Some(b"session".to_vec()))
        );

        b.keys.set_keyring(1);
        assert_eq!((b.keys.merge(&message), b.decrypt(&ticket)), (None, None));
        assert_eq!(a.decrypt(&b.encrypt(b"session").unwrap()), None);
    }

    #[test]
    fn a_changed_or_shortened_ticket_does_not_open() {
        let node = node();
        let ticket = node.encrypt(b"session").unwrap();
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            changed[at] ^= 1;
            assert_eq!(
                (node.decrypt(&changed), node.decrypt(&ticket[..at])),
                (None, None)
            );
        }
    }
}
