//! Orders the ACME certificates that are due, one at a time.
//!
//! Cluster members take turns in an order given by rendezvous hashing: the first starts at once,
//! and each further member starts a little later unless another has started. A member stores a
//! record of its attempt, waits until the record is replicated, and continues only if no other
//! attempt has replaced it. During a network partition two members may both place an order; both
//! certificates are valid, and the later one is kept.

use crate::{
    Acme, CertificateAdvice,
    authority::Authority,
    order::Ordering,
    schedule::{self, ATTEMPT_MAX, OrderFailure},
    settings_hash, time_of,
};
use cluster::{
    log::{LogArea, LogLevel},
    offload,
};
use config::{AcmeConfig, unix_seconds};
use records::{
    acme::{AcmeGroup as _, AuthorityPause, OpenOrder, StoredCertificate, name_id},
    clients::format_date,
};
use std::{
    hash::Hasher as _,
    sync::Arc,
    time::{Duration, Instant},
};
use telemetry::events::{Event, EventKind};
use tls::{IssuedCertificate, TlsError};
use tokio::time::{sleep, timeout};

/// How often the ACME task checks whether a certificate is due, and whether the keyring can now
/// decrypt a private key that was unreadable.
const INTERVAL: Duration = Duration::from_secs(1);

/// The delay between the turns of cluster members to order a due certificate. No member waits more
/// than `TURNS_MAX` turns.
const TURN: Duration = Duration::from_secs(10);
const TURNS_MAX: usize = 12;

/// How many turns (periods of `TURN`) a node waits before it orders an ACME certificate if it sees
/// no other member. The node may be new, and about to find a cluster that has the certificates.
const TURNS_ALONE: usize = 2;

/// How long a node waits after storing its ACME attempt, so that a competing attempt of another
/// member can arrive.
const RIVAL_WAIT: Duration = Duration::from_millis(500);

/// The pause after this node has failed to store the record of its attempt to order a certificate.
const ERROR_WAIT: Duration = Duration::from_secs(10);

/// How long the CA's renewal advice (RFC 9773) is cached if the CA names no time, in seconds.
/// `ADVICE_KEPT_BOUNDS` clamps any such time.
const ADVICE_KEPT: u64 = 6 * 3_600;
const ADVICE_KEPT_BOUNDS: (u64, u64) = (60, 24 * 3_600);

impl Acme {
    /// Orders and renews certificates until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut revisions = self.snapshot.changes();
        while self.config().is_none() {
            if revisions.changed().await.is_err() {
                return;
            }
        }

        tokio::join!(biased; self.follow_records(), self.order_when_due(), self.follow_advice());
    }

    async fn follow_records(self: &Arc<Self>) {
        loop {
            // Also without a change of records: the pepper of a key may have arrived.
            let has_changed = timeout(INTERVAL, self.records.acme_changed.notified())
                .await
                .is_ok();
            if has_changed || self.state().has_unreadable {
                let acme = self.clone();
                offload(&*self.outbound.world, move || acme.load()).await;
            }
        }
    }

    async fn order_when_due(self: &Arc<Self>) {
        // Since when something is due that no member has begun.
        let mut waiting: Option<Instant> = None;
        loop {
            sleep(INTERVAL).await;
            let Some(config) = self.config() else {
                continue;
            };
            if !self.may_order() {
                continue;
            }

            // With hundreds of names this takes too long for a thread that serves.
            let acme = self.clone();
            let looked_at = config.clone();
            let find_due = move || {
                looked_at
                    .names
                    .iter()
                    .filter(|name| acme.is_due(&looked_at, name))
                    .cloned()
                    .collect()
            };

            let due: Vec<Arc<str>> = offload(&*self.outbound.world, find_due).await;
            let now = self.outbound.world.now();
            waiting = if due.is_empty() {
                None
            } else {
                waiting.or(Some(now))
            };

            let place = self.member.as_ref().map_or(0, |member| {
                member
                    .place_for(&config.directory)
                    .unwrap_or(TURNS_ALONE)
                    .min(TURNS_MAX)
            });
            if waiting.is_none_or(|since| now < since + TURN * place as u32) {
                continue;
            }

            for name in &due {
                if self.config().as_ref() == Some(&config)
                    && self.may_order()
                    && self.is_due(&config, name)
                {
                    self.attempt(&config, name).await;
                }
            }

            waiting = None;
        }
    }

    /// Whether this node may order ACME certificates now. A node that is still fetching the
    /// replicated records may lack a certificate that the cluster has, and one that is draining
    /// would not finish the order.
    fn may_order(&self) -> bool {
        self.status.is_started()
            && self.records.catching_up().is_none()
            && !self.status.drain.is_announced()
            && self.records.seal(&[]).is_some()
    }

    fn is_due(&self, config: &AcmeConfig, name: &str) -> bool {
        self.next_attempt(config, name, &self.latest_attempt(config, name)) <= self.wall_seconds()
    }

    async fn attempt(self: &Arc<Self>, config: &AcmeConfig, name: &Arc<str>) {
        let id = name_id(&config.directory, name);
        let before = self.latest_attempt(config, name);
        let begun = schedule::begun(
            &before,
            self.records.origin.clone(),
            settings_hash(config),
            self.wall_seconds(),
        );
        let stored = self.store(id, vec![begun.encoded()]).await;
        self.state().store_error = stored.as_ref().err().map(|why| {
            format!("cannot order a certificate: this node failed to save the order state: {why}")
        });

        if stored.is_err() {
            return sleep(ERROR_WAIT).await;
        }
        if self.member.is_some() {
            sleep(RIVAL_WAIT).await;
        }
        if self.latest_attempt(config, name) != begun {
            return;
        }

        // The other members have sent back what this node lacked. If this fails, the attempt runs
        // out.
        if self.next_attempt(config, name, &before) > self.wall_seconds() {
            let _ = self.store(id, vec![before.encoded()]).await;
            return;
        }

        let failure = match self.order(config, name).await {
            Ok((certificate, issued)) => {
                let lifetime =
                    unix_seconds(issued.not_after).saturating_sub(unix_seconds(issued.not_before));
                let done = schedule::succeeded(begun.by.clone(), lifetime, self.wall_seconds());
                match self
                    .store(
                        id,
                        vec![
                            certificate.encoded(),
                            done.encoded(),
                            OpenOrder::default().encoded(),
                        ],
                    )
                    .await
                {
                    Ok(()) => {
                        return self.report(
                            LogLevel::Info,
                            "issued",
                            name,
                            format!(
                                "issued certificate for {name}, valid until {}",
                                format_date(issued.not_after)
                            ),
                        );
                    }
                    Err(why) => OrderFailure {
                        text: format!("cannot store the certificate: {why}"),
                        ..OrderFailure::default()
                    },
                }
            }
            Err(failure) => failure,
        };

        let (failed, pause) = schedule::failed(&begun, &failure, self.wall_seconds());
        let next = format_date(time_of(failed.next.max(pause.unwrap_or(0))));
        let error = failed.error.as_deref().unwrap_or_default();
        if !failure.is_waiting || before.error != failed.error {
            self.report(
                LogLevel::Error,
                "not_issued",
                name,
                format!("failed to obtain certificate for {name}: {error}; next attempt at {next}"),
            );
        }

        // An attempt that another member has made meanwhile stays.
        let mut groups = Vec::new();
        if self.latest_attempt(config, name).by == begun.by {
            groups.push(failed.encoded());
            if failure.is_counted {
                groups.push(OpenOrder::default().encoded());
            }
        }

        groups.extend(pause.map(|paused_until| AuthorityPause { paused_until }.encoded()));
        let _ = self.store(id, groups).await;
    }

    async fn order(
        &self,
        config: &AcmeConfig,
        name: &Arc<str>,
    ) -> Result<(StoredCertificate, IssuedCertificate), OrderFailure> {
        let authority = self.authority(config).await.map_err(|error| OrderFailure {
            text: error.to_string(),
            ..OrderFailure::default()
        })?;

        let replaces = self
            .state()
            .advice
            .get(name)
            .filter(|advice| advice.renewal.is_some())
            .map(|advice| advice.id.clone());

        let failures = self.latest_attempt(config, name).failures;
        let mut ordering = Ordering {
            acme: self,
            config,
            authority,
            name,
            replaces,
            failures,
            open: None,
            is_hopeless: false,
        };

        match timeout(ATTEMPT_MAX, ordering.run()).await {
            Ok(ended) => ended.map_err(|error| ordering.failure(&error)),
            Err(_) => Err(ordering.unfinished()),
        }
    }

    async fn authority(&self, config: &AcmeConfig) -> Result<Authority, TlsError> {
        let config = config.clone();
        let outbound = self.outbound.clone();
        offload(&*self.outbound.world, move || {
            Authority::new(&config, outbound)
        })
        .await
    }

    /// Keeps asking the ACME CA when each certificate should be renewed (RFC 9773). The CA may
    /// advise an early renewal, for instance before it revokes certificates.
    async fn follow_advice(&self) {
        loop {
            sleep(INTERVAL).await;
            let Some(config) = self.config() else {
                continue;
            };

            for name in config.names.iter() {
                let Some(id) = self
                    .shown_from(&config, name)
                    .and_then(|(_, issued)| issued.id.clone())
                else {
                    continue;
                };

                let known = self
                    .state()
                    .advice
                    .get(name)
                    .filter(|advice| advice.id == id)
                    .map(|it| (it.renewal, it.kept_until));
                if known.is_some_and(|(_, kept_until)| self.wall_seconds() < kept_until) {
                    continue;
                }

                let mut window = None;
                let mut kept = None;
                if let Ok(authority) = self.authority(&config).await {
                    window = authority.renewal_window(&config.directory, &id).await;
                    kept = authority.latest().and_then(|(_, seconds)| seconds);
                }

                // The same moment of the window on all nodes, and another one for each certificate.
                let mut hash = fnv::FnvHasher::default();
                hash.write(id.1.as_bytes());

                let renewal = window
                    .map(|(start, end)| start + hash.finish() % (end - start))
                    .or(known.and_then(|(renewal, _)| renewal));
                let kept_until = self.wall_seconds()
                    + kept
                        .unwrap_or(ADVICE_KEPT)
                        .clamp(ADVICE_KEPT_BOUNDS.0, ADVICE_KEPT_BOUNDS.1);

                self.state().advice.insert(
                    name.clone(),
                    CertificateAdvice {
                        id,
                        renewal,
                        kept_until,
                    },
                );
            }
        }
    }

    fn report(&self, level: LogLevel, what: &'static str, name: &str, text: String) {
        let event = Event::new(
            EventKind::Certificate,
            what,
            name,
            text,
            self.records.wall(),
        );
        self.events.log(level, LogArea::Acme, event);
    }
}
