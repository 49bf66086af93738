//! The signing keys and revocations of the tokens that the cluster issues, as read from its
//! replicated records.

pub(super) mod signing_key;

use crate::credentials::{
    forgotten::{ForgetCommand, ForgottenAnswers},
    jwt::KeySet,
    record_content::from_json,
};
use arc_swap::ArcSwap;
use cluster::{
    lock,
    replica::{Record, RecordId, RecordKind},
};
use config::unix_seconds;
use serde_json::{Value, json};
use signing_key::SigningKey;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::SystemTime,
};

/// The number of the field group that holds the key in a signing key's replicated record.
pub const SIGNING_KEY_GROUP: u32 = 1;

/// The most issued tokens that may be revoked within a day, so that no client can fill the storage
/// that API keys need.
const REVOKED_MAX: usize = 100_000;

/// How long a revocation is kept, in seconds: the longest lifetime of a token, plus an hour for
/// clock skew.
const REVOKED_KEPT: u64 = 25 * 60 * 60;

/// The signing keys and revocations of the tokens that the cluster issues, read from its records.
#[derive(Default)]
pub struct IssuedTokens {
    /// The signing keys, newest first.
    pub(super) keys: ArcSwap<Vec<Arc<SigningKey>>>,
    /// The ids of revocation records, each with the time of the revocation in seconds since 1970.
    revoked: Mutex<HashMap<RecordId, u64>>,
    /// A counter that grows whenever a signing key or a revocation is applied.
    version: AtomicU64,
    pub forgotten: ForgottenAnswers,
}

impl IssuedTokens {
    /// Applies a replicated record of a token signing key or of a revoked token.
    pub(crate) fn apply_record(&self, record: &Record) {
        match record.kind {
            RecordKind::SIGNING_KEY => {
                let key = if record.end.is_none() {
                    from_json(record.content(SIGNING_KEY_GROUP))
                } else {
                    None
                };

                let key = key.map(|content| Arc::new(SigningKey::new(record.id, content)));
                self.keys.rcu(|keys| {
                    let others = keys.iter().filter(|known| known.id != record.id);
                    let mut keys: Vec<_> = others.chain(&key).cloned().collect();
                    keys.sort_by_key(|key| (std::cmp::Reverse(key.content.created_at), key.id));
                    keys
                });
            }
            RecordKind::REVOKED_TOKEN => {
                let at = unix_seconds(record.stamp().wall_time());
                self.revoked().insert(record.id, at);
                if let Some(order) = from_json::<ForgetCommand>(record.content(1)) {
                    self.forgotten.add(order.forget);
                }
                self.forget_revoked(at, 2 * REVOKED_MAX);
            }
            _ => return,
        }

        self.version.fetch_add(1, SeqCst);
    }

    /// Whether another token may be revoked.
    pub fn can_revoke(&self, wall: SystemTime) -> bool {
        self.forget_revoked(unix_seconds(wall), REVOKED_MAX);
        self.revoked().len() < REVOKED_MAX
    }

    /// Drops the revocations of tokens that have expired, if at least `count` revocations are
    /// stored.
    fn forget_revoked(&self, now: u64, count: usize) {
        let mut revoked = self.revoked();
        if revoked.len() >= count {
            revoked.retain(|_, at| *at + REVOKED_KEPT > now);
        }
    }

    pub(super) fn revoked_at(&self, id: RecordId) -> Option<u64> {
        self.revoked().get(&id).copied()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// The keys that verify tokens.
    pub(crate) fn key_set(&self, wall: SystemTime) -> KeySet {
        KeySet::parse(self.jwks(wall).to_string().as_bytes()).unwrap_or_default()
    }

    /// Returns the public keys that verify the cluster's tokens, as a JWKS (RFC 7517).
    pub fn jwks(&self, wall: SystemTime) -> Value {
        let keys = self.keys.load();
        json!({
            "keys": keys
                .iter()
                .filter(|key| key.verifies(wall))
                .map(|key| key.to_jwk())
                .collect::<Vec<_>>(),
        })
    }

    pub(super) fn revoked(&self) -> MutexGuard<'_, HashMap<RecordId, u64>> {
        lock(&self.revoked)
    }
}
