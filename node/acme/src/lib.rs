//! Manages the cluster's ACME certificates: loads them from the replicated records into the
//! listeners, and reports the status of each host name.
//!
//! Each name has its own certificate, so that a name that no longer points to the cluster does not
//! block the renewal of others. `task.rs` orders certificates at the times that `schedule.rs`
//! decides.
//!
//! It needs `records` for the certificates, `outbound` to reach the CA, and `live` for the
//! listeners.

mod authority;
mod order;
mod schedule;
mod task;

pub use authority::load_tls;

use aws_lc_rs::digest;
use bytes::Bytes;
use cluster::{
    BoxFuture, lock, offload,
    replica::{Record, RecordId},
};
use config::{AcmeConfig, unix_seconds};
use live::{current_snapshot::CurrentSnapshot, status::NodeStatus};
use outbound::Outbound;
use records::{
    RecordWriteError, ReplicatedRecords,
    acme::{AcmeGroup as _, AuthorityPause, OrderAttempt, SealedKey, StoredCertificate, name_id},
};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::events::EventLog;
use tls::{IssuedCertificate, IssuedCertificates};

/// The end of the year 9999, in seconds since 1970.
const TIME_MAX: u64 = 253_402_300_799;

/// What ACME orders need of the node's membership in its cluster.
pub trait OrderingMember: Send + Sync {
    /// Returns this node's position in the order in which live members take on `task`; 0 is first.
    /// `None` if it sees no other member.
    fn place_for(&self, task: &str) -> Option<usize>;

    fn send(&self, record: &Record);

    /// Waits until the reachable cluster members have stored this replicated record, but only for a
    /// few seconds.
    fn wait_for<'a>(&'a self, record: &'a Record) -> BoxFuture<'a, ()>;
}

pub struct Acme {
    pub snapshot: Arc<CurrentSnapshot>,
    pub outbound: Arc<Outbound>,
    pub records: Arc<ReplicatedRecords>,
    pub status: Arc<NodeStatus>,
    pub events: Arc<EventLog>,
    /// The node's membership in its cluster. `None` without a cluster.
    pub member: Option<Arc<dyn OrderingMember>>,
    /// The ACME certificates that listeners present.
    pub issued: Arc<IssuedCertificates>,
    pub state: Mutex<AcmeState>,
}

#[derive(Default)]
pub struct AcmeState {
    /// Each certificate in use by its host name, with the stored record that it was made from.
    loaded: BTreeMap<Arc<str>, (StoredCertificate, Arc<IssuedCertificate>)>,
    /// Whether the private key of an ACME certificate is encrypted with a secret of the cluster's
    /// keyring (a pepper) that this node lacks.
    has_unreadable: bool,
    advice: BTreeMap<Arc<str>, CertificateAdvice>,
    /// Why the record of this node's latest attempt to order an ACME certificate could not be
    /// stored.
    store_error: Option<String>,
}

/// The ACME CA's cached advice on when to renew a certificate (RFC 9773).
struct CertificateAdvice {
    id: (String, String),
    renewal: Option<u64>,
    kept_until: u64,
}

/// The state of the ACME certificate and orders of one host name.
pub struct NameStatus {
    pub name: Arc<str>,
    /// When the certificate in use expires, and the node that has ordered it.
    pub certificate: Option<(SystemTime, Arc<str>)>,
    pub next_attempt: SystemTime,
    /// The node that is ordering a certificate for the name now.
    pub ordering: Option<Arc<str>>,
    pub failures: u32,
    pub error: Option<String>,
}

impl Acme {
    /// Gives listeners the ACME certificates from the replicated records, for the host names of the
    /// current configuration. Blocks.
    ///
    /// Until a new CA has issued a certificate, that of an earlier CA is used.
    pub fn load(&self) {
        let mut state = self.state();
        let mut loaded = BTreeMap::<_, (StoredCertificate, Arc<IssuedCertificate>)>::new();
        let mut has_unreadable = false;
        if let Some(config) = self.config() {
            let rank = |stored: &StoredCertificate, issued: &IssuedCertificate| {
                (stored.directory == config.directory, issued.not_before)
            };

            for stored in self
                .records
                .acme_certificates()
                .into_iter()
                .filter(|stored| config.names.binary_search(&stored.host).is_ok())
            {
                let known = state
                    .loaded
                    .get(&stored.host)
                    .filter(|(known, _)| *known == stored)
                    .map(|(_, issued)| issued.clone());

                let open = || {
                    IssuedCertificate::new(
                        &stored.host,
                        &stored.chain,
                        self.records.unseal(&stored.key)?,
                    )
                    .ok()
                    .map(Arc::new)
                };

                let Some(issued) = known.or_else(open) else {
                    has_unreadable |= stored.directory == config.directory;
                    continue;
                };

                if loaded
                    .get(&stored.host)
                    .is_none_or(|other| rank(&other.0, &other.1) < rank(&stored, &issued))
                {
                    loaded.insert(stored.host.clone(), (stored, issued));
                }
            }

            // One that was shown stays if its successor cannot be read.
            for (name, shown) in state
                .loaded
                .iter()
                .filter(|(name, _)| config.names.binary_search(name).is_ok())
            {
                loaded.entry(name.clone()).or_insert_with(|| shown.clone());
            }
        }

        self.issued.store(Arc::new(
            loaded
                .iter()
                .map(|(name, (_, issued))| (name.clone(), issued.clone()))
                .collect(),
        ));

        state.advice.retain(|name, advice| {
            loaded
                .get(name)
                .is_some_and(|(_, issued)| issued.id.as_ref() == Some(&advice.id))
        });

        (state.loaded, state.has_unreadable) = (loaded, has_unreadable);
    }

    pub fn statuses(&self) -> Vec<NameStatus> {
        let (Some(config), now) = (self.config(), self.wall_seconds()) else {
            return Vec::new();
        };

        let status = |name: &Arc<str>| {
            let attempt = self.latest_attempt(&config, name);
            let next = self.next_attempt(&config, name, &attempt);

            // The other side of a partition may have got the certificate that this attempt was for.
            let is_wanted = attempt.is_requested
                || self
                    .renewal_time(&config, name)
                    .is_none_or(|renewal| renewal <= now);
            let attempt = if is_wanted {
                attempt
            } else {
                OrderAttempt::default()
            };

            let state = self.state();
            let store_error = if next <= now {
                state.store_error.clone()
            } else {
                None
            };

            NameStatus {
                name: name.clone(),
                certificate: state
                    .loaded
                    .get(name)
                    .map(|(stored, issued)| (issued.not_after, stored.ordered_by.clone())),
                next_attempt: time_of(next.max(now)),
                ordering: (now < attempt.running_until).then_some(attempt.by),
                failures: attempt.failures.max(store_error.is_some().into()),
                error: store_error.or(attempt.error),
            }
        };

        config.names.iter().map(status).collect()
    }

    /// Requests a new certificate for a host name as soon as the CA allows it. `None` if the node
    /// has no such name. Blocks.
    pub fn request_renewal(&self, name: &str) -> Option<Result<(), RecordWriteError>> {
        let name = &name.trim_end_matches('.').to_ascii_lowercase();
        let config = self
            .config()
            .filter(|config| config.names.iter().any(|known| **known == **name))?;
        let requested = schedule::requested(&self.latest_attempt(&config, name));
        let written = self.records.write(vec![
            self.records
                .acme_edit(name_id(&config.directory, name), vec![requested.encoded()]),
        ]);

        if let (Ok(changed), Some(member)) = (&written, &self.member) {
            for record in changed {
                member.send(record);
            }
        }

        Some(written.map(drop))
    }

    fn config(&self) -> Option<Arc<AcmeConfig>> {
        self.snapshot.load().gateway.acme.clone()
    }

    /// Returns the ACME certificate in use for a host name and its encrypted private key, if the
    /// certificate is from the configured CA.
    fn shown_from(
        &self,
        config: &AcmeConfig,
        name: &str,
    ) -> Option<(SealedKey, Arc<IssuedCertificate>)> {
        let state = self.state();
        let (stored, issued) = state
            .loaded
            .get(name)
            .filter(|(stored, _)| stored.directory == config.directory)?;
        Some((stored.key.clone(), issued.clone()))
    }

    fn latest_attempt(&self, config: &AcmeConfig, name: &str) -> OrderAttempt {
        self.records
            .acme_group(name_id(&config.directory, name))
            .unwrap_or_default()
    }

    /// Returns when a host name's ACME certificate is due for renewal. `None` if there is none from
    /// the configured CA whose stored private key this node could decrypt after a restart.
    fn renewal_time(&self, config: &AcmeConfig, name: &str) -> Option<u64> {
        let (_, issued) = self
            .shown_from(config, name)
            .filter(|(key, _)| self.records.unseal(key).is_some())?;
        let advised = self
            .state()
            .advice
            .get(name)
            .and_then(|advice| advice.renewal);

        Some(schedule::renewal_time(
            unix_seconds(issued.not_before),
            unix_seconds(issued.not_after),
            advised,
        ))
    }

    fn next_attempt(&self, config: &AcmeConfig, name: &str, attempt: &OrderAttempt) -> u64 {
        let pause = self
            .records
            .acme_group::<AuthorityPause>(name_id(&config.directory, name));
        schedule::next_attempt(
            self.renewal_time(config, name),
            attempt,
            pause.map_or(0, |pause| pause.paused_until),
            settings_hash(config),
        )
    }

    /// Writes an ACME record to the disk, sends it to the other members, and waits for them.
    async fn store(&self, id: RecordId, groups: Vec<(u32, Bytes)>) -> Result<(), RecordWriteError> {
        let records = self.records.clone();
        let edit = self.records.acme_edit(id, groups);
        let changed = offload(&*self.outbound.world, move || records.write(vec![edit])).await?;
        if let Some((member, record)) = self.member.as_ref().zip(changed.first()) {
            member.send(record);
            member.wait_for(record).await;
        }

        Ok(())
    }

    fn wall_seconds(&self) -> u64 {
        unix_seconds(self.records.wall())
    }

    fn state(&self) -> MutexGuard<'_, AcmeState> {
        lock(&self.state)
    }
}

/// Hashes the ACME settings that may make a CA refuse an order.
fn settings_hash(config: &AcmeConfig) -> u64 {
    let external = config
        .external_account
        .as_ref()
        .map(|external| (&external.id, external.key.reveal()));
    let hash = digest::digest(
        &digest::SHA256,
        serde_json::json!([
            config.contact,
            config.ca.as_deref().map(Path::to_string_lossy),
            external
        ])
        .to_string()
        .as_bytes(),
    );

    hash.as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u32::from_le_bytes)
        .into()
}

fn time_of(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.min(TIME_MAX))
}
