//! Watches Kubernetes objects and writes their status. `translate::objects` converts them to
//! configuration and decides what to write.
//!
//! The watches put changes into an inbox. One task takes the changes from there, fetches the
//! Secrets that the objects refer to, makes the node serve the result
//! (`node/lifecycle/src/objects.rs`), and then starts the writes to the API server that are due.
//!
//! The client of the API server is in `outbound`.

mod data;
mod host;
mod saved_copy;
mod watch;
mod writer;

pub use host::NodeObjectHost;

use cluster::{World, lock, log, offload};
use config::{GatewayConfig, OBJECT_PREFIX};
use data::Fetcher;
use live::{start_error::StartError, status::NodeStatus};
use membership::cluster_node::ClusterNode;
use outbound::{
    Outbound,
    kubernetes::{ApiServer, KubernetesApi},
};
use saved_copy::SavedCopy;
use serde_json::Value;
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use telemetry::{
    Telemetry,
    metrics::{KUBERNETES_FAULTY, KUBERNETES_OBJECTS, KUBERNETES_WATCH_FAILING},
    problems::{FoundProblems, ProblemKind},
};
use tokio::time::timeout;
use translate::objects::{
    ObjectCounts, ObjectKey, ObjectKind, ObjectStore, Translator, WatchedObjects, WritePlan,
};
use watch::{Change, ChangeBatch, Inbox, WatchState};
use writer::Writer;

/// How long a start waits for the first lists of Kubernetes objects. The node is not ready without
/// them, unless it has a saved copy of the objects.
const FIRST_LISTS: Duration = Duration::from_secs(5);

/// The limit on rounds of fetching Secrets and ConfigMaps. Fetched settings may name further
/// Secrets.
const FETCH_ROUNDS_MAX: usize = 4;

pub struct Objects {
    world: Arc<dyn World>,
    watched: WatchedObjects,
    api: Arc<KubernetesApi>,
    host: NodeObjectHost,
    status: Arc<NodeStatus>,
    telemetry: Arc<Telemetry>,
    inbox: Arc<Inbox>,
    state: Mutex<State>,
    counts: Mutex<ObjectCounts>,
    /// Notes on the Kubernetes objects whose routes are missing or refuse requests, each with the
    /// reason.
    faults: Mutex<Vec<translate::objects::ObjectNote>>,
    fetcher: Fetcher,
    writer: Writer,
    copy: SavedCopy,
}

#[derive(Default)]
struct State {
    store: ObjectStore,
    translator: Translator,
    /// Whether the store has all Kubernetes objects: from the API server's lists, or from the saved
    /// copy.
    is_complete: bool,
    plan: WritePlan,
    /// The object store's change counter and the configuration for which the writes to the
    /// Kubernetes API were last planned.
    planned: Option<(u64, Arc<GatewayConfig>)>,
}

pub struct ObjectEnvironment {
    pub outbound: Arc<Outbound>,
    pub host: NodeObjectHost,
    pub status: Arc<NodeStatus>,
    pub telemetry: Arc<Telemetry>,
    pub cluster_node: Option<Arc<ClusterNode>>,
}

impl Objects {
    /// Prepares to follow Kubernetes objects, or returns `None` if the node serves none. Nothing
    /// runs yet.
    pub fn new(first: &GatewayConfig, environment: ObjectEnvironment) -> Option<Arc<Self>> {
        let ObjectEnvironment {
            outbound,
            host,
            status,
            telemetry,
            cluster_node,
        } = environment;

        let watched = WatchedObjects::from_gateway(first)?;
        let world = outbound.world.clone();
        let api = Arc::new(KubernetesApi::new(
            world.clone(),
            ApiServer::from(&watched.api),
        ));
        let inbox = Arc::new(Inbox::new(watched.collections.len()));
        status.set_awaits_objects(true);

        Some(Arc::new(Self {
            fetcher: Fetcher::new(api.clone()),
            writer: Writer::new(api.clone(), inbox.clone(), cluster_node, telemetry.clone()),
            copy: SavedCopy::new(world.clone(), first.node.state_dir.as_deref()),
            state: Mutex::default(),
            counts: Mutex::default(),
            faults: Mutex::default(),
            world,
            watched,
            api,
            host,
            status,
            telemetry,
            inbox,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            state.translator.forget();
            self.state.clear_poison();
            state
        })
    }

    async fn offload<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let objects = self.clone();
        offload(&*self.world, move || work(&objects)).await
    }

    /// Returns a watch for each collection of Kubernetes objects. They run for as long as the node
    /// does.
    pub fn watches(&self) -> impl Iterator<Item = impl Future<Output = ()> + use<>> {
        self.watched
            .collections
            .iter()
            .enumerate()
            .map(|(position, (kind, namespace))| {
                let world = self.world.clone();
                let api = self.api.clone();
                let inbox = self.inbox.clone();
                let events = self.telemetry.events.clone();
                watch::Watch {
                    world,
                    api,
                    inbox,
                    events,
                    position,
                    kind: *kind,
                    namespace: namespace.clone(),
                }
                .run()
            })
    }

    /// Waits up to `FIRST_LISTS` for the API server's initial lists of Kubernetes objects. If they
    /// do not all arrive, it uses the copy of the objects that the node saved before its start.
    pub async fn load_first(self: &Arc<Self>) {
        let lists = async {
            while !self.inbox.are_all_listed() && !self.inbox.has_failing_watch() {
                self.inbox.changed().await;
            }
        };

        let _ = timeout(FIRST_LISTS, lists).await;
        let Some(mut store) = self.offload(|it| it.copy.read()).await else {
            return;
        };

        // The Secrets are always taken, because the copy may have a certificate that was kept in
        // place of a broken renewal.
        let is_complete = !self.inbox.are_all_listed();
        store.retain(|key| {
            let has_it = |(kind, namespace): &(ObjectKind, Arc<str>)| {
                *kind == key.kind && (namespace.is_empty() || *namespace == key.namespace)
            };
            (is_complete || key.kind.has_data()) && self.watched.collections.iter().any(has_it)
        });

        if is_complete {
            log!(
                self.world.log(),
                Warn,
                Kubernetes,
                "serving objects saved by the previous run until the API server \
                 returns the current list"
            );
        }

        *self.state() = State {
            store,
            is_complete,
            ..State::default()
        };
    }

    /// Applies the changes that the Kubernetes watches have collected, and fetches the Secrets and
    /// ConfigMaps that objects name.
    pub async fn catch_up(self: &Arc<Self>, base: Arc<GatewayConfig>) {
        let mut batch = self.inbox.take();
        for _ in 0..FETCH_ROUNDS_MAX {
            let base = base.clone();
            let unfetched = self.offload(move |it| it.apply(batch, &base)).await;
            batch = ChangeBatch {
                changes: self.fetcher.fetch(unfetched, &self.world).await,
                are_all_listed: false,
            };

            if batch.changes.is_empty() {
                return;
            }
        }

        self.offload(move |it| it.apply(batch, &base)).await;
    }

    /// Applies changes to the store of Kubernetes objects. Returns the Secrets and ConfigMaps to
    /// fetch, each with its version.
    fn apply(&self, batch: ChangeBatch, base: &Arc<GatewayConfig>) -> Vec<(ObjectKey, Arc<str>)> {
        let state = &mut *self.state();
        for change in batch.changes {
            match change {
                Change::Put(object) => state.store.put(object),
                Change::Remove(key) => state.store.remove(&key),
                Change::List(kind, namespace, objects) => {
                    state.store.replace(kind, &namespace, objects)
                }
                Change::Unknown(kind, namespace) => state.store.set_unknown(kind, &namespace),
                Change::Data(key, data) => state.store.put_data(&key, data),
                Change::Gone(key, version)
                    if state.store.unfetched_version(&key) == Some(&version) =>
                {
                    state.store.remove(&key)
                }
                Change::Gone(..) => {}
                Change::Written(write, result) => state.plan.finish(&write, result),
            }
        }

        state.is_complete |= batch.are_all_listed;
        if !state.is_complete {
            return Vec::new();
        }

        self.translate_in(state, base);
        let unfetched = state.translator.unfetched(&mut state.store).into_iter();
        unfetched
            .filter_map(|key| Some((state.store.unfetched_version(&key)?.clone(), key)))
            .map(|(version, key)| (key, version))
            .collect()
    }

    /// Returns `base` extended by the translation of all Kubernetes objects. Blocks.
    pub fn translate(&self, base: &Arc<GatewayConfig>) -> Arc<GatewayConfig> {
        self.translate_in(&mut self.state(), base)
    }

    fn translate_in(&self, state: &mut State, base: &Arc<GatewayConfig>) -> Arc<GatewayConfig> {
        if !state.is_complete {
            return base.clone();
        }

        state.translator.translate(
            &state.store,
            (base, self.is_configured(base)),
            &self.host,
            self.world.now(),
        )
    }

    /// Whether the node has its base configuration, to which Kubernetes objects are added. That
    /// matters because the cluster's first configuration documents may have defaults that protect
    /// Ingresses.
    fn is_configured(&self, base: &GatewayConfig) -> bool {
        !self.status.awaits_configuration() || !base.carried.documents().is_empty()
    }

    /// Returns what the node would serve with another base configuration and with these Kubernetes
    /// objects applied. It changes nothing. Blocks.
    pub fn draft(
        &self,
        base: &Arc<GatewayConfig>,
        applied: &[(ObjectKind, &Value)],
    ) -> (Arc<GatewayConfig>, Translator) {
        let (mut store, mut translator) = {
            let state = self.state();
            (state.store.clone(), state.translator.clone())
        };

        for (kind, object) in applied {
            store.put_draft(*kind, object);
        }

        let base = (base, self.is_configured(base));
        translator.translate(&store, base, &self.host, self.world.now());

        // A draft must not have the node read a Secret.
        for key in translator
            .unfetched(&mut store)
            .iter()
            .filter(|key| key.kind == ObjectKind::Secret)
        {
            store.put_draft(
                key.kind,
                &serde_json::json!({
                    "metadata": { "namespace": key.namespace, "name": key.name },
                }),
            );
        }

        (
            translator.translate(&store, base, &self.host, self.world.now()),
            translator,
        )
    }

    /// Returns the notes from translating the current Kubernetes objects, for comparison with those
    /// of a proposed change. Blocks.
    pub fn notes(&self) -> Vec<translate::objects::ObjectNote> {
        self.state().translator.notes()
    }

    /// Adjusts the translation of Kubernetes objects after a start error. Returns whether
    /// translating again may avoid it. Blocks.
    pub fn recover(&self, error: &StartError, is_first: bool) -> bool {
        let is_of_object = |part: &str| part.starts_with(&format!("[listen.{OBJECT_PREFIX}"));
        let translator = &mut self.state().translator;

        match error {
            StartError::Bind { part, address, .. }
            | StartError::AddressConflict { part, address, .. }
                if is_of_object(part) =>
            {
                log!(
                    self.world.log(),
                    Warn,
                    Kubernetes,
                    "{error}; assigning a different port to the Gateway"
                );
                translator.avoid_port(address.port())
            }
            StartError::InDocument { document, .. } if is_first && document.starts_with("k8s/") => {
                translator.forget();
                true
            }
            _ => false,
        }
    }

    /// Begins the due writes of Kubernetes objects' status, and returns when the next work is due.
    /// To be called once `served` is being served.
    pub async fn finish(self: &Arc<Self>, served: Arc<GatewayConfig>) -> Option<Instant> {
        self.offload(move |it| it.plan(&served)).await
    }

    fn plan(&self, served: &Arc<GatewayConfig>) -> Option<Instant> {
        let state = &mut *self.state();
        if !state.is_complete {
            return None;
        }

        // Without a Secret that exists, a new pod would close routes that the others serve.
        let lacks_data = self
            .fetcher
            .unanswered()
            .iter()
            .any(|key| !state.store.has_data(key));
        if !lacks_data {
            self.status.set_awaits_objects(false);
        }

        if !state
            .planned
            .as_ref()
            .is_some_and(|(clock, of)| *clock == state.store.clock() && Arc::ptr_eq(of, served))
        {
            state.planned = Some((state.store.clock(), served.clone()));
            state
                .plan
                .set_desired_states(state.translator.desired_states(&state.store, &self.host));
            *lock(&self.counts) = state.translator.counts();
            *lock(&self.faults) = state.translator.faults();
        }

        // What a node with a broken watch knows may be out of date.
        if lacks_data || !self.inbox.are_all_listed() || self.inbox.has_failing_watch() {
            return self.fetcher.next_attempt();
        }

        let gateway = served
            .objects
            .as_ref()
            .and_then(|objects| objects.settings.gateway.as_ref());
        let controller = gateway
            .map(config::GatewayApiSettings::controller)
            .unwrap_or_default();
        let next_write =
            self.writer
                .plan(&mut state.plan, (&state.store, &controller), &*self.world);

        [
            next_write,
            self.copy.save_if_due(&state.store),
            self.fetcher.next_attempt(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sends the planned writes, such as status updates, to the Kubernetes API server, and saves
    /// the copy of the Kubernetes objects to disk, for as long as the node runs.
    pub async fn write(&self) {
        tokio::join!(self.writer.run(&*self.world), self.copy.run());
    }

    /// Waits until Kubernetes objects or the base configuration have changed, or until `due`.
    /// Without `due`, waits at most a minute.
    pub async fn wait(&self, due: Option<Instant>) {
        let longest = due.map_or(Duration::from_secs(60), |due| {
            due.saturating_duration_since(self.world.now())
        });
        let _ = timeout(longest, self.inbox.changed()).await;
    }

    /// Wakes the task that translates Kubernetes objects, because the base configuration has
    /// changed.
    pub fn wake(&self) {
        self.inbox.wake();
    }

    pub fn report_problems(&self, found: &mut FoundProblems) {
        if self.inbox.has_failing_watch() {
            found.add(
                ProblemKind::KubernetesFailing,
                "objects",
                "the API server is unreachable or rejecting requests; serving the last known \
                 objects",
            );
        }

        for (kind, namespace) in self
            .inbox
            .watches_in(WatchState::Forbidden)
            .into_iter()
            .map(|it| &self.watched.collections[it])
        {
            let why = format_args!(
                "the API server denied permission to list {} objects in this namespace; grant the \
                 permission, or remove the namespace from the configuration",
                kind.name()
            );
            found.add(
                ProblemKind::KubernetesFailing,
                format!("{} in {namespace}", kind.name()),
                why,
            );
        }

        for key in self.fetcher.unanswered() {
            found.add(
                ProblemKind::KubernetesFailing,
                key.to_string(),
                "the API server is not responding to requests for this object; serving the last \
                 known version",
            );
        }

        for note in lock(&self.faults).iter() {
            found.add(
                ProblemKind::ObjectNotServed,
                &note.object,
                format_args!("{}: {}", note.reason, note.message),
            );
        }
    }

    pub fn update_metrics(&self) {
        let metrics = &self.telemetry.metrics;
        let counts = lock(&self.counts);
        metrics
            .gauge(&KUBERNETES_WATCH_FAILING, &[])
            .set(f64::from(u8::from(self.inbox.has_failing_watch())));

        for kind in [
            ObjectKind::HttpRoute,
            ObjectKind::GrpcRoute,
            ObjectKind::TlsRoute,
            ObjectKind::TcpRoute,
            ObjectKind::Ingress,
        ]
        .map(ObjectKind::name)
        {
            let (all, faulty) = counts.get(kind).copied().unwrap_or_default();
            metrics.gauge(&KUBERNETES_OBJECTS, &[kind]).set(all as f64);
            metrics
                .gauge(&KUBERNETES_FAULTY, &[kind])
                .set(faulty as f64);
        }
    }
}
