//! Prepares a configuration as a starting node would, but binds no address and serves nothing.
//! `shoal check` uses this to find the configuration's problems, `shoal explain` to show how a
//! request would be handled, and both `check` and `apply` to run its tests.

mod certificate_warnings;
mod stand_ins;

use crate::rollout::Preparation;
use actors::{
    credentials::{
        api_keys::ApiKeyRegistry, login_throttle::LoginThrottle, token_verifier::KeyFault,
    },
    limiter::{self, Limiter},
};
use admin::explain::{ExplainContext, ExplainRequest, Explanation, ListenerPorts};
use cluster::World;
use config::{AuthMethod, ConfigProblem, GatewayConfig, RouteTest, SourceLocation, TestResult};
use live::{
    auth::LiveAuthMethod,
    grpc_methods::GrpcMethods,
    listeners::ListenerSettings,
    snapshot::{SharedState, Snapshot},
    start_error::{StartError, StartProblem, prepare_part},
};
use membership::{join_method::JoinMethodError, region_secret::RegionSecret};
use outbound::{kubernetes::PodWatches, redis, upstream::Upstreams};
use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};
use telemetry::metrics::Metrics;
use tls::SystemRoots;

/// The limiter's capacity for keys in a dry run, where no request takes tokens.
const LIMIT_KEYS: usize = 1;

/// A configuration that has gone through the preparation steps of a node's startup, but is not
/// served.
pub struct DryRun {
    world: Arc<dyn World>,
    limiter: Limiter,
    snapshot: Arc<Snapshot>,
    listeners: Vec<ListenerPorts>,
}

/// The problems and warnings found in the files that a configuration refers to.
#[derive(Default)]
pub struct FileReport {
    /// Warnings about certificates of listeners and of the admin API that expire soon, files of
    /// passwords or keys that should be changed, paths of gRPC methods that are not served, and a
    /// memory limit that this system cannot keep.
    pub warnings: Vec<ConfigProblem>,
    /// Everything that would fail a start, or keep limits from being counted in Redis.
    pub problems: Vec<StartProblem>,
}

/// Temporary stand-ins for the state of a node, made for preparing one configuration.
struct ScratchState {
    world: Arc<dyn World>,
    limiter: Limiter,
    metrics: Arc<Metrics>,
    upstreams: Upstreams,
    roots: SystemRoots,
    keys: Arc<ApiKeyRegistry>,
    pods: PodWatches,
}

impl ScratchState {
    fn new(world: Arc<dyn World>) -> Self {
        Self {
            limiter: Limiter::new(limiter::LimiterOptions {
                capacity: LIMIT_KEYS,
                seed: [0; 16],
                epoch: world.now(),
            }),
            pods: PodWatches::new(world.clone()),
            world,
            // Without room for series, routes create none in advance.
            metrics: Arc::new(Metrics::new(0)),
            upstreams: Upstreams::default(),
            roots: SystemRoots::default(),
            keys: Arc::default(),
        }
    }

    fn prepare(&self, gateway: &Arc<GatewayConfig>) -> Preparation {
        Preparation::new(gateway, &self.shared(), &[], None)
    }

    fn shared(&self) -> SharedState<'_> {
        let Self {
            world,
            limiter,
            metrics,
            upstreams,
            roots,
            keys,
            pods,
        } = self;

        SharedState {
            upstreams,
            limiter,
            metrics,
            roots,
            world,
            keys,
            pods,
            now: world.now(),
            previous: None,
        }
    }
}

/// Reads the files that a configuration refers to. Blocks.
pub fn check_files(world: Arc<dyn World>, gateway: GatewayConfig) -> FileReport {
    let scratch = ScratchState::new(world.clone());
    let wall = world.wall_time();
    let gateway = Arc::new(gateway);
    let prepared = scratch.prepare(&gateway);
    let mut warnings = certificate_warnings::find(&gateway, &prepared, wall);
    warnings.extend(prepared.snapshot.iter().flat_map(password_file_warnings));

    warnings.extend(
        prepared
            .snapshot
            .iter()
            .flat_map(|snapshot| unused_keys(snapshot, wall)),
    );
    warnings.extend(prepared.snapshot.iter().flat_map(unmapped_paths));
    warnings.extend(unusable_region_secret(&gateway));

    let mut problems = prepared.into_problems();
    if let Some(Err(error)) = gateway
        .redis
        .as_ref()
        .map(|settings| redis::check_files(settings, &scratch.roots, &*world))
    {
        problems.push(StartProblem {
            place: None,
            error: StartError::Tls {
                part: "[redis]".to_string(),
                error,
            },
        });
    }

    let with_own_authorities = gateway
        .acme
        .as_ref()
        .filter(|settings| settings.ca.is_some());

    if let Some(Err(error)) =
        with_own_authorities.map(|settings| acme::load_tls(settings, &scratch.roots, &*world))
    {
        problems.push(StartProblem {
            place: None,
            error: StartError::Tls {
                part: "[acme]".to_string(),
                error,
            },
        });
    }

    for queue in gateway.queues.iter().map(|queue| &queue.config) {
        if let Some(Err(error)) = queue
            .store
            .amqp()
            .map(|settings| amqp::check_files(settings, &scratch.roots, &*world))
        {
            let error = StartError::Tls {
                part: format!("[queue.{}]", queue.name),
                error,
            };
            problems.push(StartProblem {
                place: Some(queue.place.clone()),
                error,
            });
        }
    }

    FileReport { warnings, problems }
}

fn unusable_region_secret(gateway: &GatewayConfig) -> Option<ConfigProblem> {
    let cluster = gateway.cluster.as_ref()?;
    let secret = cluster.authority.as_ref()?;
    let error = RegionSecret::for_node(secret, &cluster.name, &gateway.node.region).err()?;
    let message = JoinMethodError::RegionSecret(error).to_string();
    Some(ConfigProblem::region_secret(cluster.place.clone(), message))
}

fn password_file_warnings(snapshot: &Snapshot) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    for provider in &snapshot.providers {
        if let (AuthMethod::Basic { file, .. }, LiveAuthMethod::Basic(passwords)) =
            (&provider.provider.method, &provider.method)
        {
            let file = Arc::new(file.clone());
            found.extend(passwords.warnings().iter().map(|warning| {
                let place = SourceLocation {
                    file: file.clone(),
                    line: warning.line,
                    column: 1,
                };
                ConfigProblem::password_file(place, warning.message.clone(), warning.help)
            }));
        }
    }

    found
}

fn unused_keys(snapshot: &Snapshot, wall: SystemTime) -> Vec<ConfigProblem> {
    let mut found = Vec::new();
    for live in &snapshot.providers {
        let LiveAuthMethod::Token(issuer) = &live.method else {
            continue;
        };

        for key in issuer.status(wall).unused_keys {
            let place = live.provider.place.clone();
            let message = format!("[auth.{}]: {key}", live.provider.name);
            match key.why {
                KeyFault::Size(_) => found.push(ConfigProblem::key_size(place, message)),
                KeyFault::Private => found.push(ConfigProblem::private_key(place, message)),
                _ => {}
            }
        }
    }

    found
}

fn unmapped_paths(snapshot: &Snapshot) -> Vec<ConfigProblem> {
    const HELP: &str = "fix the `google.api.http` option; until then, the method is only available \
                        at POST /package.Service/Method";

    let mut found = Vec::new();
    for live in snapshot.services.iter() {
        let Some(transcoder) = live.methods.as_ref().and_then(GrpcMethods::transcoder) else {
            continue;
        };

        found.extend(transcoder.unmapped_paths().iter().map(|path| {
            let place = path.place.as_ref().unwrap_or(&live.service.place);
            ConfigProblem::unmapped_path(
                place.clone(),
                format!("[service.{}] grpc: {}", live.service.name, path.message),
                HELP,
            )
        }));
    }

    found
}

impl DryRun {
    /// Prepares a configuration, and blocks on its files. Fails where [`start`](crate::startup::start)
    /// would, except for addresses that cannot be bound.
    pub fn new(world: Arc<dyn World>, gateway: GatewayConfig) -> Result<Self, StartError> {
        let scratch = ScratchState::new(world);
        let rollout = scratch
            .prepare(&Arc::new(gateway))
            .into_rollout()?
            .require_admin_tls()?;
        Ok(Self::from_parts(
            scratch,
            rollout.snapshot,
            rollout.listeners,
        ))
    }

    /// Prepares a configuration without its certificates, keys and passwords, so that it verifies no
    /// credential. Only the definitions of gRPC services are read from the disk.
    pub fn without_secrets(
        world: Arc<dyn World>,
        gateway: &GatewayConfig,
    ) -> Result<Self, StartError> {
        let scratch = ScratchState::new(world.clone());
        let disk = world.disk();
        let read = |path: &Path| match path == stand_ins::NO_PASSWORDS {
            true => Ok(Vec::new()),
            false => (gateway.carried.read(path)).unwrap_or_else(|| disk.read(path)),
        };

        let stripped = Arc::new(stand_ins::without_secret_files(gateway));
        let snapshot = prepare_part("the configuration", || {
            Snapshot::prepare(stripped, &scratch.shared(), &read, world.wall_time())
                .map_err(|mut problems| problems.swap_remove(0).error)
        })?;

        let listeners = gateway.listeners.iter().cloned();
        let listeners = listeners.map(stand_ins::without_certificates).collect();
        Ok(Self::from_parts(scratch, Arc::new(snapshot), listeners))
    }

    fn from_parts(
        ScratchState { world, limiter, .. }: ScratchState,
        snapshot: Arc<Snapshot>,
        listeners: Vec<Arc<ListenerSettings>>,
    ) -> Self {
        snapshot.activate_limits(&limiter, &*world);
        Self {
            world,
            limiter,
            snapshot,
            listeners: listeners.into_iter().map(with_ports).collect(),
        }
    }

    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Explains how a request would be handled, assuming full token buckets and idle endpoints.
    /// `Err` says why `question` is invalid.
    pub fn explain(&self, question: &ExplainRequest) -> Result<Explanation, String> {
        let (keys, throttle) = Default::default();
        self.context(question.listener.as_deref(), &keys, &throttle)
            .explain(question)
    }

    pub fn run_tests(&self, tests: &[RouteTest]) -> Vec<TestResult> {
        let (keys, throttle) = Default::default();
        let context = |test: &RouteTest| self.context(test.listener.as_deref(), &keys, &throttle);
        tests.iter().map(|it| context(it).run_test(it)).collect()
    }

    /// `keys` is empty: API keys are records of a running node. Documents without a node's file get
    /// the listener that the request names.
    fn context<'c>(
        &'c self,
        listener: Option<&str>,
        keys: &'c ApiKeyRegistry,
        login_throttle: &'c LoginThrottle,
    ) -> ExplainContext<'c> {
        let listeners = if self.listeners.is_empty() {
            stand_ins::listeners(listener).map(with_ports).collect()
        } else {
            self.listeners.clone()
        };

        ExplainContext {
            world: &*self.world,
            snapshot: &self.snapshot,
            limiter: &self.limiter,
            cache: None,
            bans: None,
            keys,
            login_throttle,
            region_silence: Duration::ZERO,
            listeners,
        }
    }
}

fn with_ports(settings: Arc<ListenerSettings>) -> ListenerPorts {
    let addresses = settings.listener.bind.iter();
    ListenerPorts {
        ports: addresses.map(|address| address.port()).collect(),
        settings,
    }
}
