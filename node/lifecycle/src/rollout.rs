//! Activates a configuration in two steps: prepare and commit.
//!
//! The first step may fail or panic, and changes nothing: [`Preparation`] reads certificates and
//! builds the next snapshot, and [`Rollout::bind`] opens the sockets that are new. The second step,
//! [`Rollout::commit`], cannot fail.
//!
//! Startup commits a node's first configuration. A reload commits the next one, which reuses the
//! unchanged parts. `shoal check` and `shoal explain` stop before [`Rollout::bind`] (`dry_run.rs`).

mod listeners;

pub(crate) use listeners::{HeldAddresses, bind, serve_late_callers};

use actors::limiter::Limiter;
use admin::{analysis::node_metrics::remove_stale_series, node::Node};
use cluster::{World, offload};
use config::{GatewayConfig, ListenerConfig, ListenerTls};
use fnv::FnvHasher;
use listeners::NewSocket;
use live::{
    listeners::{ListenerSettings, tls_by_section},
    snapshot::{SharedState, Snapshot},
    start_error::{StartError, StartProblem, prepare_part},
};
use outbound::redis;
use std::{collections::BTreeMap, hash::Hasher, path::Path, sync::Arc, time::SystemTime};
use tls::{ReadFile, ServerTls};

/// The result of preparing a configuration for serving: its snapshot, listeners and admin TLS, each
/// either ready or with its errors.
pub(crate) struct Preparation {
    pub(crate) snapshot: Result<Snapshot, Vec<StartProblem>>,
    pub(crate) listeners: Vec<Result<Arc<ListenerSettings>, StartProblem>>,
    pub(crate) admin_tls: Result<Option<Arc<ServerTls>>, StartError>,
}

/// A prepared configuration that is ready to go live: its snapshot, listener settings and new
/// sockets.
pub(crate) struct Rollout {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) listeners: Vec<Arc<ListenerSettings>>,
    /// The TLS of the admin listener. After an error, a reload keeps the previous certificate.
    pub(crate) admin_tls: Result<Option<Arc<ServerTls>>, StartError>,
    sockets: Vec<NewSocket>,
}

impl Preparation {
    /// Prepares each part of a configuration, and blocks on files. TLS whose files have not changed
    /// is taken over from the `previous` listeners, with its sessions.
    pub(crate) fn new(
        gateway: &Arc<GatewayConfig>,
        shared: &SharedState<'_>,
        previous: &[Arc<ListenerSettings>],
        previous_admin: Option<&ServerTls>,
    ) -> Self {
        let disk = shared.world.disk();
        let wall = shared.world.wall_time();
        let read = |path: &Path| {
            gateway
                .carried
                .read(path)
                .unwrap_or_else(|| disk.read(path))
        };

        let prepare = || Self {
            snapshot: Snapshot::prepare(gateway.clone(), shared, &read, wall),
            listeners: listener_settings(&gateway.listeners, previous, &read, wall),
            admin_tls: gateway
                .admin
                .tls
                .as_ref()
                .map(|tls| server_tls("[admin]", tls, (true, false), previous_admin, &read, wall))
                .transpose(),
        };

        // Services, providers and certificates report their own panics, with their names. This is
        // for all the rest.
        prepare_part("the configuration", || Ok(prepare())).unwrap_or_else(|error| Self {
            snapshot: Err(vec![StartProblem { place: None, error }]),
            listeners: Vec::new(),
            admin_tls: Ok(None),
        })
    }

    /// Returns the errors from preparing a configuration's services, listeners and admin TLS, in
    /// the order in which a start would meet them.
    pub(crate) fn into_problems(self) -> Vec<StartProblem> {
        let services = self.snapshot.err().into_iter().flatten();
        let listeners = self.listeners.into_iter().filter_map(Result::err);
        let admin = self
            .admin_tls
            .err()
            .map(|error| StartProblem { place: None, error });
        services.chain(listeners).chain(admin).collect()
    }

    /// Returns the prepared configuration, ready to go live, or the first error from preparing its
    /// snapshot or listeners.
    pub(crate) fn into_rollout(self) -> Result<Rollout, StartError> {
        let snapshot = self.snapshot.map_err(|problems| {
            problems
                .into_iter()
                .next()
                .expect("a snapshot fails for a reason")
                .error
        })?;

        let listeners = self
            .listeners
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|problem| problem.error)?;

        Ok(Rollout {
            snapshot: Arc::new(snapshot),
            listeners,
            admin_tls: self.admin_tls,
            sockets: Vec::new(),
        })
    }
}

impl Rollout {
    /// Fails if the admin listener's certificate could not be loaded. A start needs it.
    pub(crate) fn require_admin_tls(self) -> Result<Self, StartError> {
        let admin_tls = Ok(self.admin_tls?);
        Ok(Self { admin_tls, ..self })
    }

    /// Opens the sockets that the node does not have yet. They accept nothing before
    /// [`Rollout::commit`].
    pub(crate) async fn bind(
        &mut self,
        world: &dyn World,
        held: &HeldAddresses,
    ) -> Result<(), StartError> {
        self.sockets = listeners::bind_new(world, &self.listeners, held).await?;
        Ok(())
    }

    /// Closes the newly bound sockets. A starting node does this while it still has to load its
    /// routes from Kubernetes objects.
    pub(crate) fn release_sockets(&mut self) {
        self.sockets.clear();
    }

    /// Returns the TLS of the listeners and of the admin listener, by their sections.
    fn all_tls(&self) -> BTreeMap<String, Arc<ServerTls>> {
        let admin = self.admin_tls.as_ref().ok().cloned().flatten();
        tls_by_section(&self.listeners, admin)
    }

    /// Makes the configuration live. Connections stay open; those of a listener that is gone are
    /// drained.
    pub(crate) async fn commit(self, node: &Arc<Node>) {
        crate::saved_revocations::restore(node, self.all_tls()).await;

        let gateway = self.snapshot.gateway.clone();
        if let Ok(tls) = self.admin_tls {
            node.listeners.admin_tls.store(tls);
        }

        node.world.log().configure(gateway.telemetry.log);
        node.telemetry
            .metrics
            .set_series_max(gateway.telemetry.max_series);
        node.telemetry
            .access_log
            .send_to(&gateway.telemetry.access_log.to);
        node.telemetry
            .access_log
            .set_exported(self.snapshot.reporting.otlp.sends_logs());
        node.outbound.upstreams.name_servers.set(&gateway.node.dns);
        node.outbound.upstreams.name_servers.guard.follow(&gateway);
        node.outbound.configure_redis(&gateway);

        if let Some(key_vault) = &node.outbound.key_vault {
            key_vault.mark_served(&gateway.files);
        }

        node.cache.store.set_config(&gateway.cache);
        if node.cluster_node.is_none() {
            set_limiter_seed(&node.limiter, &gateway);
        }

        self.snapshot.activate_limits(&node.limiter, &*node.world);
        rescale_buckets(node, true).await;

        let replaced = node.snapshot.replace(self.snapshot);
        node.outbound.pods.retain(&gateway);
        rescale_buckets(node, false).await;
        for tls in self
            .listeners
            .iter()
            .filter_map(|settings| settings.tls.as_deref())
        {
            tls.show_issued(&node.acme.issued);
        }

        if gateway.acme.is_some() || replaced.gateway.acme.is_some() {
            let acme = node.acme.clone();
            offload(&*node.world, move || acme.load()).await;
        }

        listeners::replace_listeners(
            node,
            &self.listeners,
            self.sockets,
            gateway.node.drain_bound,
        );

        let admin_tls = node.listeners.admin_tls.load_full();
        let certificates = self
            .listeners
            .iter()
            .filter_map(|settings| settings.tls.as_deref())
            .chain(admin_tls.as_deref());
        node.telemetry
            .stats
            .set_revision(&gateway.revision, certificates);

        // With thousands of services and routes this takes too long for a thread that serves, and
        // so does freeing the old ones.
        let node = node.clone();
        let world = node.world.clone();
        offload(&*world, move || {
            node.supervision.log_unsupervised(&node.supervision.apply());
            remove_stale_series(&node, &replaced);
            drop(replaced);
        })
        .await;
    }
}

/// Adapts the limiter's buckets to changed rates on another thread: visiting every key takes too
/// long for a thread that serves requests.
async fn rescale_buckets(node: &Node, slower: bool) {
    let limiter = node.limiter.clone();
    let world = node.world.clone();
    offload(&*node.world, move || {
        limiter.rescale_buckets(slower, || world.now())
    })
    .await;
}

/// Derives the limiter's seed from the Redis settings: nodes without a cluster that share a Redis
/// have to hash the keys of limits alike.
fn set_limiter_seed(limiter: &Limiter, gateway: &GatewayConfig) {
    if let Some(redis) = &gateway.redis {
        limiter.set_cluster_seed(redis::limiter_seed(redis));
    }
}

fn listener_settings(
    listeners: &[Arc<ListenerConfig>],
    previous: &[Arc<ListenerSettings>],
    read: ReadFile<'_>,
    wall: SystemTime,
) -> Vec<Result<Arc<ListenerSettings>, StartProblem>> {
    let mut all: Vec<Result<Arc<ListenerSettings>, StartProblem>> = Vec::new();
    for listener in listeners {
        let ListenerConfig { http1, http2, .. } = **listener;
        let before = previous
            .iter()
            .find(|settings| settings.listener.name == listener.name);

        // The files of a Gateway never change under their paths, and there may be thousands.
        if let Some(same) = before
            .filter(|it| Arc::ptr_eq(&it.listener, listener) && listener.gateway_port.is_some())
        {
            all.push(Ok(same.clone()));
            continue;
        }

        let fingerprint = listener
            .tls
            .as_ref()
            .map_or(0, |tls| fingerprint(tls, http1, http2, read));
        let same = |settings: &&Arc<ListenerSettings>| settings.tls_fingerprint == fingerprint;
        let known = all
            .iter()
            .flatten()
            .chain(previous)
            .find(same)
            .and_then(|settings| settings.tls.clone());

        let tls = match (&listener.tls, known) {
            (None, _) => Ok(None),
            (Some(_), Some(known)) => Ok(Some(known)),
            (Some(tls), None) => {
                let before = before.and_then(|settings| settings.tls.as_deref());
                server_tls(
                    &format!("[listen.{}] tls", listener.name),
                    tls,
                    (http1, http2),
                    before,
                    read,
                    wall,
                )
                .map(Some)
            }
        };

        all.push(match tls {
            Ok(tls) => Ok(Arc::new(ListenerSettings {
                listener: listener.clone(),
                tls,
                tls_fingerprint: fingerprint,
            })),
            Err(error) => Err(StartProblem {
                place: Some(listener.place.clone()),
                error,
            }),
        });
    }

    all
}

/// A hash over the TLS settings of a listener and the content of their files. It is never 0, which
/// stands for no TLS.
fn fingerprint(tls: &ListenerTls, http1: bool, http2: bool, read: ReadFile<'_>) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(format!("{tls:?} {http1} {http2}").as_bytes());

    let files = tls
        .certificates
        .iter()
        .flat_map(|files| [&files.cert, &files.key])
        .chain(&tls.client_ca)
        .chain(&tls.client_crl);
    for file in files {
        // A file that cannot be read is reported when the certificate is loaded.
        hash.write(&read(file).unwrap_or_default());
    }

    hash.finish().max(1)
}

fn server_tls(
    part: &str,
    tls: &ListenerTls,
    versions: (bool, bool),
    previous: Option<&ServerTls>,
    read: ReadFile<'_>,
    wall: SystemTime,
) -> Result<Arc<ServerTls>, StartError> {
    prepare_part(part, || {
        let loaded = ServerTls::load_beside(previous, tls, versions, read, wall);
        loaded.map(Arc::new).map_err(|error| StartError::Tls {
            part: part.to_string(),
            error,
        })
    })
}
