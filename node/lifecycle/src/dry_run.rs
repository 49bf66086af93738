//! Prepares a configuration as a starting node would, but binds no address and serves nothing.
//! `shoal check` uses this to find the configuration's problems, and `shoal explain` to show how a
//! request would be handled.

mod certificate_warnings;

use crate::rollout::{Preparation, Rollout};
use actors::{
    credentials::{
        api_keys::ApiKeyRegistry, login_throttle::LoginThrottle, token_verifier::KeyFault,
    },
    limiter::{self, Limiter},
};
use admin::explain::{ExplainContext, ExplainRequest, Explanation, ListenerPorts};
use cluster::World;
use config::{AuthMethod, ConfigProblem, GatewayConfig, SourceLocation};
use live::{
    auth::LiveAuthMethod,
    grpc_methods::GrpcMethods,
    listeners::ListenerSettings,
    snapshot::{SharedState, Snapshot},
    start_error::{StartError, StartProblem},
};
use membership::{join_method::JoinMethodError, region_secret::RegionSecret};
use outbound::{kubernetes::PodWatches, redis, upstream::Upstreams};
use std::{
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
    rollout: Rollout,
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
    fn new(world: Arc<dyn World>, gateway: &GatewayConfig) -> Self {
        Self {
            limiter: Limiter::new(limiter::LimiterOptions {
                capacity: LIMIT_KEYS,
                seed: [0; 16],
                epoch: world.now(),
            }),
            pods: PodWatches::new(world.clone()),
            world,
            metrics: Arc::new(Metrics::new(gateway.telemetry.max_series)),
            upstreams: Upstreams::default(),
            roots: SystemRoots::default(),
            keys: Arc::default(),
        }
    }

    fn prepare(&self, gateway: &Arc<GatewayConfig>) -> Preparation {
        let Self {
            world,
            limiter,
            metrics,
            upstreams,
            roots,
            keys,
            pods,
        } = self;

        let shared = SharedState {
            upstreams,
            limiter,
            metrics,
            roots,
            world,
            keys,
            pods,
            now: world.now(),
            previous: None,
        };

        Preparation::new(gateway, &shared, &[], None)
    }
}

/// Reads the files that a configuration refers to. Blocks.
pub fn check_files(world: Arc<dyn World>, gateway: GatewayConfig) -> FileReport {
    let scratch = ScratchState::new(world.clone(), &gateway);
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
        let scratch = ScratchState::new(world, &gateway);
        let rollout = scratch
            .prepare(&Arc::new(gateway))
            .into_rollout()?
            .require_admin_tls()?;
        let ScratchState { world, limiter, .. } = scratch;
        rollout.snapshot.activate_limits(&limiter, &*world);

        Ok(Self {
            world,
            limiter,
            rollout,
        })
    }

    pub fn snapshot(&self) -> &Snapshot {
        &self.rollout.snapshot
    }

    /// Explains how a request would be handled, assuming full token buckets and idle endpoints.
    /// `Err` says why `question` is invalid.
    pub fn explain(&self, question: &ExplainRequest) -> Result<Explanation, String> {
        let ports = |settings: &Arc<ListenerSettings>| ListenerPorts {
            settings: settings.clone(),
            ports: settings
                .listener
                .bind
                .iter()
                .map(|address| address.port())
                .collect(),
        };

        ExplainContext {
            world: &*self.world,
            snapshot: &self.rollout.snapshot,
            limiter: &self.limiter,
            cache: None,
            bans: None,
            // API keys are records of a running node. Here every key is unknown.
            keys: &ApiKeyRegistry::default(),
            login_throttle: &LoginThrottle::default(),
            region_silence: Duration::ZERO,
            listeners: self.rollout.listeners.iter().map(ports).collect(),
        }
        .explain(question)
    }
}
