//! Caches the Key Vault secrets that a node uses, and schedules their fetches.
//!
//! A cached value stays in use if later fetches fail, so that a vault failure never stops a node.
//! After a vault has failed, requests to it are paused for a while, so that a node that starts with
//! many secrets waits for the vault only once. Only values that a live configuration has used are
//! saved to disk.

use super::{
    answer::{Failure, FailureExtent, VaultError},
    kept_copies::SecretCopy,
};
use cluster::backoff::doubled;
use config::{Secret, VaultSecret};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime},
};

/// The limit on Key Vault secrets that a node uses.
const SECRETS_MAX: usize = 1_000;

/// A Key Vault secret that has not been read or checked for changes for this long is forgotten.
/// Those of the live configuration are checked every second.
const UNUSED_MAX: Duration = Duration::from_secs(300);

/// The initial backoff after a failed fetch of a Key Vault secret.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest backoff after a failed fetch of a Key Vault secret.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The longest `Retry-After` that is followed.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// How many times a read of a Key Vault secret that has no value yet waits out the backoff and
/// retries, if the vault fails.
const WAITED_ATTEMPTS: u32 = 2;
/// A read of a Key Vault secret that has no value yet waits for a retry only if the backoff is no
/// longer than this.
const WAITED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How often unchanged copies of secrets are written to disk again, so that their age is about
/// right after a restart.
const KEEP_INTERVAL: Duration = Duration::from_secs(3_600);

const REFUSED: &str = "the new secret values were not applied because they would prevent the node \
                       from starting; run `shoal reload` to retry";

#[derive(Default)]
pub(super) struct Secrets {
    entries: BTreeMap<VaultSecret, Entry>,
    /// The backoff of each Key Vault that has failed, by its host name. No request is sent to the
    /// vault until that ends.
    pauses: BTreeMap<String, Pause>,
    /// When the copies of Key Vault secrets next have to be written to disk.
    keep_at: Option<Instant>,
    /// How often the value of any Key Vault secret has changed.
    changes: u64,
}

struct Entry {
    /// The secret's current value, which reads return.
    copy: Option<SecretCopy>,
    /// The value that was last returned to code reading this secret. It may be older than the
    /// current one in `copy`.
    read: Option<Secret>,
    /// The secret's value that the latest live configuration has used.
    served: Option<SecretCopy>,
    /// A value of this secret with which the node could not start. It is ignored when the vault
    /// returns it again.
    refused: Option<Secret>,
    /// When the secret is next fetched from Key Vault. `None` if it was loaded from the disk and
    /// this process has not fetched it yet.
    due: Option<Instant>,
    /// Why the last fetch of the secret has failed, and how many have in a row.
    failure: Option<(VaultError, u32)>,
    /// The count of changes to all secrets, `Secrets::changes`, when this secret's value was set.
    changed: u64,
    used: Instant,
}

impl Entry {
    fn new(copy: Option<SecretCopy>, now: Instant) -> Self {
        Self {
            served: copy.clone(),
            copy,
            read: None,
            refused: None,
            due: None,
            failure: None,
            changed: 0,
            used: now,
        }
    }

    /// Whether the secret's current value differs from the one that the latest live configuration
    /// has used.
    fn is_ahead(&self) -> bool {
        self.served
            .as_ref()
            .zip(self.copy.as_ref())
            .is_some_and(|(served, copy)| served.value != copy.value)
    }
}

struct Pause {
    until: Instant,
    what: VaultError,
    failures: u32,
}

/// A secret that the node uses, for metrics.
pub struct SecretStatus {
    pub secret: VaultSecret,
    /// The time since the vault last returned the secret. `None` if it never has.
    pub age: Option<Duration>,
    pub is_failing: bool,
}

impl Secrets {
    pub(super) fn add_copies(&mut self, copies: Vec<(VaultSecret, SecretCopy)>, now: Instant) {
        for (secret, copy) in copies {
            self.entries
                .entry(secret)
                .or_insert(Entry::new(Some(copy), now));
        }
    }

    /// Whether a read of this secret has to fetch it from Key Vault first, instead of being
    /// answered from memory.
    pub(super) fn has_to_ask(&self, secret: &VaultSecret, now: Instant) -> bool {
        match self.entries.get(secret) {
            None => self.entries.len() < SECRETS_MAX,
            Some(entry) => entry
                .due
                .is_none_or(|due| entry.copy.is_none() && due <= now),
        }
    }

    pub(super) fn value(
        &mut self,
        secret: &VaultSecret,
        now: Instant,
    ) -> Result<Secret, VaultError> {
        let too_many = || {
            VaultError::Other(format!(
                "too many Key Vault secrets: the limit is {SECRETS_MAX} per node"
            ))
        };
        let entry = self.entries.get_mut(secret).ok_or_else(too_many)?;
        (entry.used, entry.read) = (now, entry.copy.as_ref().map(|copy| copy.value.clone()));

        entry.read.clone().ok_or_else(|| {
            entry
                .failure
                .clone()
                .map_or(VaultError::Other(String::new()), |(error, _)| error)
        })
    }

    /// How long a read of a secret without a value should wait before it retries the vault. `None`
    /// if it should not retry.
    pub(super) fn wait_for_retry(&self, secret: &VaultSecret, now: Instant) -> Option<Duration> {
        let pause = self
            .pauses
            .get(secret.vault())
            .filter(|pause| pause.failures < WAITED_ATTEMPTS)?;

        let has_none = self
            .entries
            .get(secret)
            .is_some_and(|entry| entry.copy.is_none());
        Some(pause.until.saturating_duration_since(now))
            .filter(|wait| has_none && *wait <= WAITED_PAUSE_MAX)
    }

    /// Records that a configuration has gone live with the values it read for these secrets, and
    /// schedules those values to be saved to disk.
    pub(super) fn mark_served(&mut self, secrets: impl Iterator<Item = VaultSecret>, now: Instant) {
        for secret in secrets {
            let Some(entry) = self
                .entries
                .get_mut(&secret)
                .filter(|entry| entry.served.is_none() || entry.is_ahead())
            else {
                continue;
            };

            if let Some(copy) = entry
                .copy
                .clone()
                .filter(|copy| Some(&copy.value) == entry.read.as_ref())
            {
                (entry.served, self.keep_at) = (Some(copy), Some(now));
            }
        }
    }

    /// Reverts Key Vault secrets to the values that the last live configuration used, until the
    /// vault has new ones. Returns whether any has changed.
    pub(super) fn return_to_served(&mut self) -> bool {
        let ahead: Vec<_> = self
            .entries
            .values_mut()
            .filter(|entry| entry.is_ahead())
            .collect();
        let has_any = !ahead.is_empty();

        for entry in ahead {
            entry.refused =
                std::mem::replace(&mut entry.copy, entry.served.clone()).map(|copy| copy.value);
            entry.failure = Some((VaultError::Other(REFUSED.into()), 0));
        }

        has_any
    }

    /// Returns a number that changes whenever the secret's value does, and marks the secret as
    /// used.
    pub(super) fn changes(&mut self, secret: &VaultSecret, now: Instant) -> u64 {
        self.entries.get_mut(secret).map_or(0, |entry| {
            entry.used = now;
            entry.changed
        })
    }

    pub(super) fn has_work(&self, now: Instant) -> bool {
        let is_due = |entry: &Entry| {
            entry.due.is_some_and(|due| due <= now) || entry.used + UNUSED_MAX <= now
        };
        self.keep_at.is_some_and(|at| at <= now) || self.entries.values().any(is_due)
    }

    pub(super) fn make_all_due(&mut self, now: Instant) {
        for entry in self
            .entries
            .values_mut()
            .filter(|entry| entry.due.is_some())
        {
            (entry.due, entry.refused) = (Some(now), None);
        }
    }

    /// Returns the secrets that are due for a refresh, and forgets those that are no longer used.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<VaultSecret> {
        let before = self.entries.len();
        self.entries
            .retain(|_, entry| now < entry.used + UNUSED_MAX);
        if self.entries.len() < before {
            self.keep_at = Some(now);
            self.pauses
                .retain(|vault, _| self.entries.keys().any(|secret| secret.vault() == vault));
        }

        self.entries
            .iter()
            .filter(|(_, entry)| entry.due.is_some_and(|due| due <= now))
            .map(|(secret, _)| secret.clone())
            .collect()
    }

    /// Returns the failure to use in place of an answer while requests to the secret's vault are
    /// paused.
    pub(super) fn pause_of(&self, secret: &VaultSecret, now: Instant) -> Option<Failure> {
        let pause = self
            .pauses
            .get(secret.vault())
            .filter(|pause| now < pause.until)?;
        Some(Failure {
            what: pause.what.clone(),
            extent: FailureExtent::NotAsked,
        })
    }

    /// Records the result of fetching a Key Vault secret, and returns a line to log if there is
    /// news. The failure of a secret that has no value is not logged here, because `value` returns
    /// it as an error.
    pub(super) fn record(
        &mut self,
        secret: &VaultSecret,
        answer: Result<Secret, Failure>,
        refresh: Duration,
        now: Instant,
        wall: SystemTime,
        random_bits: u64,
    ) -> Option<String> {
        let retry = |failures: u32| doubled(RETRY_MIN, failures, RETRY_MAX).min(refresh);
        match answer
            .as_ref()
            .map_err(|failure| (failure.extent, &failure.what))
        {
            Ok(_) | Err((FailureExtent::Secret, _)) => _ = self.pauses.remove(secret.vault()),
            Err((FailureExtent::Vault(after), what)) => {
                let failures = self
                    .pauses
                    .get(secret.vault())
                    .map_or(0, |pause| pause.failures + 1);
                let until =
                    now + retry(failures).max(after.unwrap_or_default().min(RETRY_AFTER_MAX));
                self.pauses.insert(
                    secret.vault().to_string(),
                    Pause {
                        until,
                        what: what.clone(),
                        failures,
                    },
                );
            }
            Err((FailureExtent::NotAsked, _)) => {}
        }

        let entry = self
            .entries
            .entry(secret.clone())
            .or_insert(Entry::new(None, now));
        let before = entry.failure.take();

        match answer {
            Ok(value) if entry.refused.as_ref() == Some(&value) => {
                (entry.due, entry.failure) = (
                    Some(now + refresh),
                    Some((VaultError::Other(REFUSED.into()), 0)),
                );
                None
            }
            Ok(value) => {
                // Nodes that have started together do not go on asking together.
                entry.due =
                    Some(now + refresh.mul_f64(1.0 - (random_bits % 1000) as f64 / 10_000.0));
                let old = entry.copy.replace(SecretCopy {
                    value: value.clone(),
                    confirmed: wall,
                });

                if old.as_ref().is_some_and(|old| old.value == value) {
                    if let Some(served) = &mut entry.served
                        && served.value == value
                    {
                        served.confirmed = wall;
                    }

                    self.keep_at.get_or_insert(now);
                    return before.map(|_| format!("fetched {secret} after earlier failures"));
                }

                self.changes += 1;
                (entry.changed, entry.refused) = (self.changes, None);
                old.map(|_| format!("fetched a new value for {secret}"))
            }
            Err(Failure { what, .. }) => {
                let failures = before.as_ref().map_or(0, |(_, failures)| failures + 1);
                entry.due = Some(
                    self.pauses
                        .get(secret.vault())
                        .map_or(now + retry(failures), |pause| pause.until),
                );
                entry.failure = Some((what.clone(), failures));

                let is_new = before.is_none_or(|(known, _)| known != what);
                (is_new && entry.copy.is_some()).then(|| {
                    format!("failed to refresh {secret}, keeping the last known value: {what}")
                })
            }
        }
    }

    /// Returns the Key Vault secrets to save to disk, if a write is due. Another write is due soon
    /// unless [`Self::mark_kept`] confirms this one.
    pub(super) fn copies_to_keep(
        &mut self,
        now: Instant,
    ) -> Option<Vec<(VaultSecret, SecretCopy)>> {
        self.keep_at.filter(|at| *at <= now)?;
        self.keep_at = Some(now + RETRY_MAX);
        Some(
            self.entries
                .iter()
                .filter_map(|(secret, entry)| Some((secret.clone(), entry.served.clone()?)))
                .collect(),
        )
    }

    pub(super) fn mark_kept(&mut self, now: Instant) {
        self.keep_at = (!self.entries.is_empty()).then(|| now + KEEP_INTERVAL);
    }

    pub(super) fn statuses(&self, wall: SystemTime) -> Vec<SecretStatus> {
        let status = |(secret, entry): (&VaultSecret, &Entry)| SecretStatus {
            secret: secret.clone(),
            age: entry
                .copy
                .as_ref()
                .map(|copy| wall.duration_since(copy.confirmed).unwrap_or_default()),
            is_failing: entry.failure.is_some() || entry.is_ahead(),
        };

        self.entries
            .iter()
            .filter(|(_, entry)| entry.due.is_some())
            .map(status)
            .collect()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn secret(name: &str) -> VaultSecret {
        VaultSecret::parse(&format!("https://shop.vault.azure.net/secrets/{name}"))
            .expect("an address")
    }

    fn record(
        secrets: &mut Secrets,
        name: &str,
        answer: Result<&str, FailureExtent>,
        now: Instant,
    ) -> Option<String> {
        let answer = answer.map(Secret::new).map_err(|extent| Failure {
            what: VaultError::Other("no".into()),
            extent,
        });

        secrets.record(
            &secret(name),
            answer,
            MINUTE,
            now,
            SystemTime::UNIX_EPOCH,
            0,
        )
    }

    #[test]
    fn only_a_new_value_changes_the_stamp_and_no_failure_takes_a_value_away() {
        let mut secrets = Secrets::default();
        let now = Instant::now();
        let a = secret("a");
        record(&mut secrets, "a", Ok("one"), now);

        let first = secrets.changes(&a, now);
        assert_eq!(
            (
                secrets.take_due(now + MINUTE / 2),
                secrets.take_due(now + MINUTE)
            ),
            (vec![], vec![a.clone()])
        );
        assert_eq!(record(&mut secrets, "a", Ok("one"), now), None);
        assert!(record(&mut secrets, "a", Err(FailureExtent::Secret), now).is_some());
        assert_eq!(
            record(&mut secrets, "a", Err(FailureExtent::Secret), now),
            None,
            "a reason is logged once"
        );
        assert_eq!(
            (secrets.changes(&a, now), secrets.value(&a, now)),
            (first, Ok(Secret::new("one")))
        );

        record(&mut secrets, "a", Ok("two"), now);
        assert_ne!(secrets.changes(&a, now), first);
    }

    #[test]
    fn a_vault_that_throttles_is_not_asked_for_any_secret_before_its_time() {
        let mut secrets = Secrets::default();
        let now = Instant::now();
        record(
            &mut secrets,
            "a",
            Err(FailureExtent::Vault(Some(2 * MINUTE))),
            now,
        );
        assert!(secrets.pause_of(&secret("b"), now + MINUTE).is_some());
        assert!(secrets.pause_of(&secret("b"), now + 2 * MINUTE).is_none());

        record(&mut secrets, "a", Err(FailureExtent::Secret), now);
        assert!(
            secrets.pause_of(&secret("b"), now).is_none(),
            "one missing secret says nothing about others"
        );
    }

    #[test]
    fn a_secret_that_is_no_longer_used_leaves_memory_and_disk() {
        let mut secrets = Secrets::default();
        let now = Instant::now();
        record(&mut secrets, "a", Ok("one"), now);
        record(&mut secrets, "b", Ok("two"), now);
        for name in ["a", "b"].iter() {
            let _ = secrets.value(&secret(name), now);
        }

        secrets.mark_served([secret("a"), secret("b")].into_iter(), now);
        secrets.mark_kept(now);
        secrets.changes(&secret("a"), now + MINUTE);
        assert_eq!(secrets.take_due(now + UNUSED_MAX), [secret("a")]);
        assert_eq!(
            secrets
                .copies_to_keep(now + UNUSED_MAX)
                .map(|copies| copies.len()),
            Some(1)
        );
    }
}
