//! Gets and renews the certificate of a running node.

use super::{CertificateSource, ClusterNode};
use crate::{
    authority::{CertificateSigner, whole_seconds},
    certificate_renewal::{renewal_due, renewal_retry_delay},
    enrolment::{
        CertificateRequest, EnrolError, EnrolledCredentials, EnrolmentClient, EnrolmentGrant,
        EnrolmentHosts, EnrolmentOutcome,
    },
    tls::{CertificateNames, TlsAuthenticator, peer_certificate},
};
use cluster::{
    BoxFuture, BoxStream,
    join_token::{JoinToken, JoinTokenRefusal},
    keyring::Keyring,
    lock,
    log::LogLevel,
    offload,
    peer_authenticator::{PeerAuthenticator, PeerIdentity},
    peers::{self, PeerCallError, Reason},
    store::{Credentials, RegionAuthority},
};
use config::{strip_bom, unix_seconds};
use records::CatchUpReason;
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    future::pending,
    io,
    net::SocketAddr,
    path::PathBuf,
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};
use telemetry::events::{Event, EventKind};

/// How often a certificate request may be forwarded to a member that can sign.
pub(super) const HOPS: u32 = 2;

/// How often certificate files of an operator are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The longest sleep while waiting for a certificate's renewal time. The wall clock is then read
/// again, because an operator may have changed it.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// How long a node that has a certificate tries to join again with a token, before it checks
/// whether that is still necessary.
const REJOIN_MAX: Duration = Duration::from_secs(30);

/// The pause after a failed renewal: if a new link or a lock-out is a reason to hurry, and at most.
const RETRY_SOON: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(60);

impl ClusterNode {
    pub(super) async fn certify(self: Arc<Self>) -> String {
        // Drawn once. A new draw after a refused link could make the renewal due just when the node
        // has missed a lock-out.
        let mut random_bits = None;
        loop {
            let next = match &*self.identity.source() {
                CertificateSource::None => CertificateStep::Nothing,
                CertificateSource::Token(token) => CertificateStep::Join(token.clone()),
                CertificateSource::Cluster(tls) => CertificateStep::Renew(tls.clone()),
                CertificateSource::External(tls) => CertificateStep::Watch(tls.clone()),
            };

            match next {
                CertificateStep::Nothing => return pending().await,
                CertificateStep::Join(token) => {
                    if let Err(why) = self.join(token).await {
                        return why;
                    }
                }
                CertificateStep::Renew(tls) => {
                    self.renew(
                        &tls,
                        *random_bits.get_or_insert_with(|| self.world.random_u64()),
                    )
                    .await
                }
                CertificateStep::Watch(tls) => self.watch(&tls).await,
            }
        }
    }

    /// Requests a certificate with a token until a member grants it.
    async fn enrol_with_token(&self, token: JoinToken) -> Result<EnrolledCredentials, String> {
        let client =
            EnrolmentClient::with_token(&self.cluster_config.name, &self.node_config.name, token)
                .map_err(|error| error.to_string())?;
        let hosts = SeedHosts {
            cluster_node: self,
            authenticator: OutgoingJoinAuthenticator(client.authenticator(&self.world)),
        };

        client.run(&*self.world, &hosts).await.map_err(|error| {
            let error = error.to_string();
            self.log_as(LogLevel::Error, "join", &gist(&error), &error);
            error
        })
    }

    async fn join(&self, token: JoinToken) -> Result<(), String> {
        let number = token.unverified_grant().number;
        let enrolled = self.enrol_with_token(token).await?;
        let names = CertificateNames::Cluster {
            cluster: self.cluster_config.name.clone(),
        };
        let tls = TlsAuthenticator::new(self.world.clone(), names, &enrolled.credentials)
            .map_err(|error| error.to_string())?;
        let tls = Arc::new(tls);

        // However long joining took, this node has none of the cluster's records yet.
        self.environment()
            .inspect(|environment| environment.records.start_catching_up(CatchUpReason::Joined));
        tls.set_lock_outs(enrolled.keyring.lock_outs());
        self.replace_keyring(|_| Some(enrolled.keyring.clone()));
        self.identity.set_certificate(tls);
        self.seeds.search_now();

        self.log(
            LogLevel::Info,
            "join",
            &format!(
                "node {} joined cluster {}",
                self.node_config.name, self.cluster_config.name
            ),
        );
        self.save_enrolment(enrolled, Some(number)).await;

        Ok(())
    }

    /// Joins again with the join token that was not needed at the start, if the cluster has
    /// replaced its secrets while this node was down. The node's certificate is still valid then,
    /// but no peer links with it.
    async fn refresh_keyring(&self, tls: &TlsAuthenticator) {
        let token = self.identity.spare_token().clone();
        let Some(token) = token.filter(|token| self.has_outdated_secrets(token)) else {
            return;
        };

        let number = token.unverified_grant().number;
        self.log(
            LogLevel::Warn,
            "join",
            "the cluster's secrets were replaced; rejoining with this node's join token",
        );

        // Meanwhile the other nodes may accept this node's secrets again, and then there is nothing
        // to request.
        let enrolled = match tokio::time::timeout(REJOIN_MAX, self.enrol_with_token(token)).await {
            Ok(Ok(enrolled)) => enrolled,
            Ok(Err(_)) => return *self.identity.spare_token() = None,
            Err(_) => return,
        };

        if let Err(error) = tls.replace(&enrolled.credentials) {
            return self.log(
                LogLevel::Error,
                "certificate",
                &format!("cannot use the new certificate: {error}"),
            );
        }

        *self.identity.spare_token() = None;
        self.replace_keyring(|ours| ours.map(|ours| enrolled.keyring.merged(ours)));
        self.peers.dial_again();
        self.log(
            LogLevel::Info,
            "join",
            &format!(
                "node {} rejoined cluster {}",
                self.node_config.name, self.cluster_config.name
            ),
        );
        self.save_enrolment(enrolled, Some(number)).await;
    }

    /// After peers have refused this node for different cluster secrets, decides whether its own
    /// are the outdated ones. Linked peers may be outdated too, so it is true if there are none or
    /// more peers refuse than are linked, and also if the join token was signed with a key that
    /// this node lacks.
    fn has_outdated_secrets(&self, token: &JoinToken) -> bool {
        let claims = token.unverified_grant();
        let verified = self.store.keyring().map(|keyring| {
            token
                .verify(&keyring, claims.authority, self.world.wall_time())
                .map(|_| ())
        });

        let linked = self.peers.links().len();
        let refused = self
            .peers
            .failed_links()
            .iter()
            .filter(|peer| peer.refused == Some(Reason::Secrets))
            .count();

        self.identity.tls().is_some_and(|tls| tls.is_locked_out())
            || linked == 0
            || refused > linked
            || matches!(verified, Some(Err(JoinTokenRefusal::UnknownKey(_))))
    }

    /// Waits until the certificate is due for renewal, and renews it.
    async fn renew(&self, tls: &TlsAuthenticator, random_bits: u64) {
        loop {
            let due = if self.has_replaced_issuer(tls) {
                Duration::ZERO
            } else {
                renewal_due(tls.validity(), self.world.wall_time(), random_bits)
            };

            if !due.is_zero() {
                self.note_renewal(None);
            }

            tokio::select! {
                biased;
                () = self.identity.keyring_mismatch.notified() => return self.refresh_keyring(tls).await,
                () = self.secrets.lock_outs_changed.notified() => continue,
                () = tokio::time::sleep(due.min(SLEEP_MAX)) => {}
            }

            if due <= SLEEP_MAX {
                break;
            }
        }

        let mut links = self.peers.changes();

        // A signer that has missed a lock-out would replace its admitted certificate by a refused
        // one.
        let (validity, wall) = (tls.validity(), self.world.wall_time());
        let has_time = validity.not_before <= wall
            && wall + 10 * RETRY_MAX < validity.not_after
            && !self.has_replaced_issuer(tls);
        if has_time && self.earlier_peers.count() > 0 && self.own_authority().is_some() {
            let _ = tokio::time::timeout(RETRY_MAX, async {
                while self.peers.links().is_empty() && links.changed().await.is_ok() {}
            })
            .await;
        }

        let Err(why) = self.renew_certificate(tls).await else {
            return;
        };

        self.note_renewal(Some(&why));
        self.log(
            LogLevel::Warn,
            "certificate",
            &format!(
                "failed to renew the cluster certificate: {why}; the current one is valid until {}",
                expiry(tls)
            ),
        );

        let before = tls.validity();
        let longest = if self.has_replaced_issuer(tls) {
            RETRY_SOON
        } else {
            RETRY_MAX
        };

        let mut pause = pin!(tokio::time::timeout(
            renewal_retry_delay(before, self.world.wall_time()).min(longest),
            async {
                // A new link may lead to a signer.
                tokio::time::sleep(RETRY_SOON).await;
                links.changed().await
            }
        ));

        // A peer with other secrets refuses this node again and again, which must not lead to more
        // renewal requests.
        while tls.validity() == before {
            tokio::select! {
                biased;
                () = self.identity.keyring_mismatch.notified() => self.refresh_keyring(tls).await,
                _ = &mut pause => return,
            }
        }
    }

    fn has_replaced_issuer(&self, tls: &TlsAuthenticator) -> bool {
        self.keyring().is_some_and(|keyring| {
            keyring
                .lock_outs()
                .replacement_for(&tls.certificate())
                .is_some()
        })
    }

    /// Counts a renewal and adds its event. Call it before waiting for the disk, so that the
    /// counter rises together with the expiry metric.
    fn count_renewal(&self, tls: &TlsAuthenticator) {
        self.identity.count_renewal();
        let name = &*self.node_config.name;
        let text = format!(
            "renewed the cluster certificate of {name}, now valid until {}",
            expiry(tls)
        );

        self.add_event(Event::new(
            EventKind::Certificate,
            "renewed",
            name,
            text,
            self.world.wall_time(),
        ));
    }

    async fn renew_certificate(&self, tls: &TlsAuthenticator) -> Result<(), String> {
        if let Some(signer) = self.own_authority() {
            return self.sign_own_renewal(tls, &signer).await;
        }

        let credentials = self
            .store
            .credentials()
            .ok_or("the current certificate is missing from the node's stored state")?;
        let client = EnrolmentClient::for_renewal(
            &self.cluster_config.name,
            &credentials,
            self.world.wall_time(),
        )
        .map_err(|error| error.to_string())?;

        let grant = self.request_renewal(&client).await?;
        let enrolled = client
            .accept(grant, self.world.wall_time())
            .map_err(|error: EnrolError| error.to_string())?;
        tls.replace(&enrolled.credentials)
            .map_err(|error| error.to_string())?;
        self.count_renewal(tls);

        // The signer may not have the latest keys of a rotation yet, so the keyring of this node is
        // replaced only by one that adds keys.
        let theirs = &enrolled.keyring;
        self.replace_keyring(|ours| {
            let adds_keys = |ours: &&Keyring| {
                theirs.includes(ours)
                    && !ours.includes(theirs)
                    && theirs.has_only_newer_keys_than(ours)
            };
            ours.filter(adds_keys).map(|ours| theirs.merged(ours))
        });

        self.save_enrolment(enrolled, None).await;
        Ok(())
    }

    /// Renews this node's certificate by signing it with the region's CA, which this node holds.
    /// The old certificate is not checked: after a wrong clock, it may be invalid for all members.
    async fn sign_own_renewal(
        &self,
        tls: &TlsAuthenticator,
        signer: &RegionAuthority,
    ) -> Result<(), String> {
        let authority = CertificateSigner::open(&self.cluster_config.name, signer)
            .map_err(|error| error.to_string())?;
        let credentials = authority
            .issue_first(&self.node_config.name, self.world.wall_time())
            .map_err(|error| error.to_string())?;
        tls.replace(&credentials)
            .map_err(|error| error.to_string())?;
        self.count_renewal(tls);

        let store = self.store.clone();
        if let Err(error) =
            offload(&*self.world, move || store.keep_credentials(&credentials)).await
        {
            self.log(
                LogLevel::Error,
                "memory",
                &format!("failed to save the cluster certificate: {error}"),
            );
        }

        Ok(())
    }

    /// A signer may not have heard of a lock-out yet.
    fn admits(&self, chain: &str) -> bool {
        let names = CertificateNames::Cluster {
            cluster: self.cluster_config.name.clone(),
        };
        let certificate = self
            .identity
            .tls()
            .and_then(|tls| peer_certificate(chain, &tls.roots(), &names).ok());
        self.keyring()
            .zip(certificate)
            .is_none_or(|(keyring, certificate)| keyring.lock_outs().admits(&certificate))
    }

    async fn request_renewal(&self, client: &EnrolmentClient) -> Result<EnrolmentGrant, String> {
        let mut last = "no peers are connected".to_string();
        for name in self.linked_peers() {
            match self
                .peers
                .enrol(&name, client.request().to_wire(HOPS))
                .await
            {
                Ok(reply) if !self.admits(&reply.chain) => {
                    last =
                        format!("the certificate returned by {name} is signed by a superseded CA")
                }
                Ok(reply) => return Ok(EnrolmentGrant::from_wire(reply, &self.node_config.region)),
                Err(why) => last = format!("{name}: {why}"),
            }
        }

        Err(last)
    }

    /// Stores the certificate and keyring, and the number of the token that they were requested
    /// with.
    async fn save_enrolment(&self, enrolled: EnrolledCredentials, token: Option<u64>) {
        let store = self.store.clone();
        let keep = move || {
            enrolled
                .save_certificate(&store)
                .and(token.map_or(Ok(()), |token| store.save_join_token_number(token)))
        };

        if let Err(error) = offload(&*self.world, keep).await {
            self.log(
                LogLevel::Error,
                "memory",
                &format!("failed to save the cluster certificate: {error}"),
            );
        }
    }

    /// Uses new certificate files when an operator has renewed them.
    async fn watch(&self, tls: &TlsAuthenticator) {
        let mut current: Option<Credentials> = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(credentials) = self.read_files().await else {
                self.log(
                    LogLevel::Error,
                    "certificate",
                    &format!(
                        "cannot read the `[cluster] tls` files; the current certificate is valid \
                         until {}",
                        expiry(tls)
                    ),
                );
                continue;
            };

            if current.as_ref() == Some(&credentials) {
                continue;
            }

            match tls.replace(&credentials) {
                // The first check reads the same files as the start.
                Ok(()) if current.is_none() => {}
                Ok(()) => self.count_renewal(tls),
                // The files may have been read in the middle of a renewal; the next check reads
                // them again.
                Err(error) => {
                    self.log(
                        LogLevel::Error,
                        "certificate",
                        &format!("cannot load the `[cluster] tls` files: {error}"),
                    );
                    continue;
                }
            }

            current = Some(credentials);
        }
    }

    async fn read_files(&self) -> Option<Credentials> {
        let files = self.cluster_config.tls.clone()?;
        let disk = self.world.disk();
        offload(&*self.world, move || {
            let text = |file: &PathBuf| {
                disk.read(file)
                    .ok()
                    .and_then(|bytes| Some(strip_bom(&String::from_utf8(bytes).ok()?).to_string()))
            };

            Some(Credentials {
                chain: text(&files.identity.cert)?.into(),
                key: config::Secret::new(text(&files.identity.key)?),
                roots: text(&files.ca)?.into(),
            })
        })
        .await
    }

    pub(super) fn certificate_json(&self) -> Value {
        let (kind, tls) = match &*self.identity.source() {
            CertificateSource::None => ("none", None),
            CertificateSource::Token(_) => ("token", None),
            CertificateSource::Cluster(tls) => ("own", Some(tls.clone())),
            CertificateSource::External(tls) => ("outside", Some(tls.clone())),
        };

        json!({
            "by": kind,
            "not_after_s": tls.map(|tls| unix_seconds(tls.validity().not_after)),
            "renewals": self.identity.renewals(),
        })
    }

    /// Expiry of this node's certificate.
    pub fn certificate_ends(&self) -> Option<SystemTime> {
        Some(self.identity.tls()?.validity().not_after)
    }
}

enum CertificateStep {
    Nothing,
    Join(JoinToken),
    Renew(Arc<TlsAuthenticator>),
    Watch(Arc<TlsAuthenticator>),
}

/// The members that this node asks for a certificate.
struct SeedHosts<'a> {
    cluster_node: &'a ClusterNode,
    authenticator: OutgoingJoinAuthenticator,
}

impl EnrolmentHosts for SeedHosts<'_> {
    fn seeds(&self) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(async {
            let mut seeds = self.cluster_node.seed_addresses().await;
            if seeds.is_empty() {
                self.cluster_node.log(
                    LogLevel::Error,
                    "join",
                    "a join token is set but there is no node to join; set `join = \
                     [\"host:port\"]` in [cluster]",
                );
            }

            // Linked peers have the same outdated secrets, so a node that joins again does not ask
            // them.
            let linked: BTreeSet<SocketAddr> = self
                .cluster_node
                .peers
                .links()
                .iter()
                .map(|link| link.peer.address)
                .collect();
            seeds.retain(|seed| !linked.contains(seed));
            seeds
        })
    }

    fn request<'a>(
        &'a self,
        seed: SocketAddr,
        request: &'a CertificateRequest,
    ) -> BoxFuture<'a, EnrolmentOutcome> {
        Box::pin(async move {
            match peers::enrol(
                &*self.cluster_node.world,
                &self.authenticator,
                seed,
                request.to_wire(HOPS),
            )
            .await
            {
                Ok(reply) => EnrolmentOutcome::Granted(Box::new(EnrolmentGrant::from_wire(
                    reply,
                    &request.region,
                ))),
                Err(PeerCallError::Refused(no)) => EnrolmentOutcome::Refused {
                    last: no.reason() == Reason::Token,
                    why: no.message.into(),
                },
                Err(unreachable) => {
                    EnrolmentOutcome::Failed(io::Error::other(unreachable.to_string()))
                }
            }
        })
    }

    fn report_failure(&self, seed: SocketAddr, why: &str) {
        *lock(&self.cluster_node.first_sync.reason) =
            format!("the node has no certificate yet and cannot join via {seed}: {why}");
        self.cluster_node.log_as(
            LogLevel::Warn,
            &format!("join {seed}"),
            &gist(why),
            &format!("failed to join the cluster via {seed}: {why}"),
        );
    }
}

/// The authenticator for outgoing connections of a node that joins with a token. It verifies the
/// member, and presents no certificate itself.
struct OutgoingJoinAuthenticator(crate::tls::JoinAuthenticator);

impl PeerAuthenticator for OutgoingJoinAuthenticator {
    fn accept(
        &self,
        _stream: BoxStream,
    ) -> BoxFuture<'_, io::Result<(BoxStream, Option<PeerIdentity>)>> {
        Box::pin(async {
            Err(io::Error::new(
                io::ErrorKind::NotConnected,
                "this node cannot accept peers until it joins the cluster",
            ))
        })
    }

    fn connect(&self, stream: BoxStream) -> BoxFuture<'_, io::Result<(BoxStream, PeerIdentity)>> {
        self.0.connect(stream)
    }
}

/// Removes the digits of a line, so that lines that differ only in numbers count as the same.
fn gist(line: &str) -> String {
    line.chars().filter(|c| !c.is_ascii_digit()).collect()
}

fn expiry(tls: &TlsAuthenticator) -> String {
    format_date(tls.validity().not_after)
}

/// Formats a time as `2026-11-24 17:05:09 UTC`.
fn format_date(time: SystemTime) -> String {
    let date = whole_seconds(time).date();
    let time = whole_seconds(time).time();
    format!(
        "{date} {:02}:{:02}:{:02} UTC",
        time.hour(),
        time.minute(),
        time.second()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn times_are_logged_as_dates() {
        for (seconds, expected) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (1_795_539_909, "2026-11-24 17:05:09 UTC"),
        ] {
            assert_eq!(
                format_date(UNIX_EPOCH + Duration::from_secs(seconds)),
                expected
            );
        }
    }

    #[test]
    fn lines_that_differ_only_in_numbers_count_as_the_same() {
        let expired = |ago| {
            JoinTokenRefusal::Expired {
                ago: Duration::from_secs(ago),
            }
            .to_string()
        };

        assert!(expired(2) != expired(31) && gist(&expired(2)) == gist(&expired(31)));
        assert_ne!(
            gist(&expired(2)),
            gist(&JoinTokenRefusal::Forged.to_string())
        );
    }
}
