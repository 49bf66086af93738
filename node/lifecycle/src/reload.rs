//! Reloads the configuration on demand or when one of its files has changed, and makes the node
//! serve the result.
//!
//! The times, size and inode of each file are compared once a second. This also works where
//! notifications do not: on network file systems, and with the symbolic links of Kubernetes.
//!
//! Editors and deployments may empty a file before they write it again. So changed files are read
//! once they have stayed the same for a while, and a configuration that has lost all its listeners
//! or all its routes is applied only with `--allow-empty`. One that opens a protected route is
//! applied only if it says that the route is open.

use crate::{
    problem_counts::ProblemCounts, reload_audit, running_node::RunningNode, saved_revocations,
};
use api::configuration::ReloadReport;
use cluster::{FileStamp, World, log, offload};
use config::{ConfigSource, RecordedInputs, source::WithoutSecrets};
use config_reader::LoadResult;
use documents::Unusable;
use live::{
    reload_request::{ReloadRequest, ReloadResult},
    start_error::StartError,
};
use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use telemetry::{
    events::{Event, EventKind},
    problems::ProblemKind,
};
use tokio::sync::mpsc;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the files that a configuration names may not fit each other before that is a problem. A
/// renewal replaces a certificate and its key one after the other.
const FILES_REPLACED_WITHIN: Duration = Duration::from_secs(15);

/// How long changed files must stay the same before they are read.
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);

/// The most checks for whether changed configuration files have stopped changing. After these, the
/// files are read anyway.
const SETTLE_CHECKS_MAX: usize = 20;

/// The most times that the configuration files are read again because one of them changed while
/// they were read. After that, the last result is used.
const REREADS_MAX: usize = 3;

/// How long after a failed write the copies of the revocation lists are written again.
const SAVE_LISTS_AGAIN_AFTER: Duration = Duration::from_secs(10);

type FileStamps = BTreeMap<PathBuf, Option<FileStamp>>;

/// The result of one reload of the configuration files.
pub enum ReloadOutcome {
    /// The revision is served now.
    Applied {
        revision: config::Revision,
        diff: Box<config::ConfigDiff>,
    },
    /// The previous revision is still served.
    Rejected {
        problems: Vec<config::ConfigProblem>,
        error: Option<String>,
    },
}

/// The files of a configuration, and how to read them.
#[derive(Clone)]
pub struct ConfigFiles {
    pub path: PathBuf,
    /// The environment variables of the process.
    pub environment: Arc<std::collections::HashMap<String, String>>,
}

/// The configuration that a node starts with, and what it was read from.
pub struct StartupLoad {
    pub loaded: LoadResult,
    inputs: RecordedInputs,
}

impl ConfigFiles {
    pub fn source(&self, world: &dyn World) -> DiskSource {
        DiskSource {
            disk: world.disk(),
            environment: self.environment.clone(),
        }
    }

    /// Reads and parses the configuration file with all files that it refers to. Blocks.
    pub fn load(&self, world: &dyn World) -> LoadResult {
        config_reader::load(&self.path, &self.source(world))
    }

    /// As [`ConfigFiles::load`], for a node that will call [`ConfigFiles::watch_since`].
    pub fn load_for_startup(&self, world: &dyn World) -> StartupLoad {
        let (loaded, inputs) = config_reader::load_recorded(&self.path, &self.source(world));
        StartupLoad { loaded, inputs }
    }

    /// As [`ConfigFiles::load`], but does not need the variables, secrets and certificates that the
    /// files refer to.
    pub fn load_without_secrets(&self, world: &dyn World) -> LoadResult {
        config_reader::load(&self.path, &WithoutSecrets::new(&self.source(world)))
    }

    /// As [`ConfigFiles::load_without_secrets`], with `text` in place of the main file.
    pub fn load_text_without_secrets(&self, world: &dyn World, text: &str) -> LoadResult {
        config_reader::load_text(&self.path, text, &WithoutSecrets::new(&self.source(world)))
    }

    /// Reads only which node the files describe. Blocks.
    pub fn load_identity(
        &self,
        world: &dyn World,
        with_authority: bool,
    ) -> Result<config_reader::NodeIdentity, Vec<config::ConfigProblem>> {
        config_reader::node_identity(&self.path, with_authority, &self.source(world))
    }

    /// Reads the file as an OpenAPI document, and returns a starter configuration for it. Blocks.
    pub fn convert_openapi(&self, world: &dyn World) -> Result<String, Box<config::ConfigProblem>> {
        translate::convert_openapi(&self.path.to_string_lossy(), &self.source(world))
    }

    /// Converts `text` as an nginx configuration, whose includes are resolved relative to this
    /// file. Blocks.
    pub fn convert_nginx(
        &self,
        world: &dyn World,
        text: &str,
        ignore: &[String],
    ) -> Result<translate::Conversion, translate::ConvertError> {
        translate::convert_nginx(&self.path, text, &self.source(world), ignore)
    }

    /// As [`ConfigFiles::load`], without blocking the caller's thread.
    pub async fn load_offloaded(&self, world: &Arc<dyn World>) -> LoadResult {
        let files = self.clone();
        let inner = world.clone();
        offload(&**world, move || files.load(&*inner)).await
    }

    /// As [`ConfigFiles::load_offloaded`], but reads again if a file has changed meanwhile, so that
    /// a partly deployed configuration is not used. Also returns the metadata of `watched` and of
    /// all files that were read, as they were when they were read.
    async fn load_consistent(
        &self,
        world: &Arc<dyn World>,
        watched: &[PathBuf],
    ) -> (LoadResult, FileStamps) {
        let mut before = stamps(world, watched).await;
        let mut loaded = self.load_offloaded(world).await;
        for _ in 0..REREADS_MAX {
            // This includes files that are referred to for the first time, which may still be
            // incomplete.
            let read = [watched, &loaded.files, &loaded.directories].concat();
            let after = stamps(world, &read).await;
            if after == before {
                break;
            }

            before = after;
            loaded = self.load_offloaded(world).await;
        }

        (loaded, before)
    }

    /// As [`ConfigFiles::load_consistent`], but returns the configuration of the start if its files
    /// still have the same content. The node then keeps its routes and services: building them a
    /// second time would leave their memory full of gaps.
    async fn load_unless_unchanged(
        &self,
        world: &Arc<dyn World>,
        watched: &[PathBuf],
        startup: Option<StartupLoad>,
    ) -> (LoadResult, FileStamps) {
        if let Some(StartupLoad { loaded, inputs }) = startup {
            let read = [watched, &loaded.files, &loaded.directories].concat();
            let before = stamps(world, &read).await;
            let source = self.source(&**world);
            if offload(&**world, move || inputs.are_current(&source)).await {
                return (loaded, before);
            }
        }

        self.load_consistent(world, watched).await
    }

    /// Whether a configuration without routes is meant. That is so where the files are replaced in
    /// one step, as those of a ConfigMap are.
    fn may_lack_routes(&self, loaded: &LoadResult) -> bool {
        let value = self.environment.get("SHOAL_ALLOW_EMPTY");
        let is_allowed = value.is_some_and(|value| matches!(&**value, "true" | "1"));
        let gateway = loaded.gateway.as_ref();

        is_allowed && gateway.is_some_and(|gateway| !gateway.listeners.is_empty())
    }

    /// Applies a configuration if it has no errors. Also returns the files to watch from now on.
    async fn apply(
        running: &RunningNode,
        loaded: LoadResult,
        allow_empty: bool,
    ) -> (ReloadOutcome, Vec<PathBuf>) {
        // The folders of `include` patterns are watched for new files.
        let files = [&loaded.files[..], &loaded.directories].concat();
        let Some(gateway) = loaded.gateway else {
            running.count_rejected_revision();
            return (
                ReloadOutcome::Rejected {
                    problems: loaded.problems,
                    error: None,
                },
                watched(running, files),
            );
        };

        let mut reload = match running.node.documents.begin_reload(gateway).await {
            Ok(reload) => reload,
            Err(unusable) => {
                running.count_rejected_revision();
                let outcome = match unusable {
                    Unusable::Problems(problems) => ReloadOutcome::Rejected {
                        problems,
                        error: None,
                    },
                    Unusable::Other(why) => ReloadOutcome::Rejected {
                        problems: loaded.problems,
                        error: Some(why),
                    },
                };

                return (outcome, watched(running, files));
            }
        };

        let gateway = reload.gateway.clone();

        // The routes and listeners of objects are added later, and stay as long as the file asks
        // for them.
        let served = if gateway.kubernetes.is_some() {
            running.switch.base()
        } else {
            running.gateway()
        };

        let missing = if allow_empty {
            None
        } else {
            missing_section(&served, &gateway)
        };
        if let Some(error) = missing.or_else(|| silent_opening(&served, &gateway)) {
            running.count_rejected_revision();
            return (
                ReloadOutcome::Rejected {
                    problems: loaded.problems,
                    error: Some(error),
                },
                watched(running, files),
            );
        }

        let mut applied = running.switch.apply(gateway).await;
        while let Err(error) = &applied
            && running
                .node
                .documents
                .retry_reload(&mut reload, error)
                .await
        {
            applied = running.switch.apply(reload.gateway.clone()).await;
        }

        let outcome = match applied {
            Ok(diff) => {
                let revision = reload.gateway.revision.clone();
                running.node.documents.finish_reload(reload);
                ReloadOutcome::Applied {
                    revision,
                    diff: Box::new(diff),
                }
            }
            Err(error) => {
                if matches!(error, StartError::InDocument { .. }) {
                    running.count_rejected_revision();
                }

                ReloadOutcome::Rejected {
                    problems: loaded.problems,
                    error: Some(error.to_string()),
                }
            }
        };

        (outcome, watched(running, files))
    }

    /// Reloads on each request and whenever a file has changed, for as long as the node runs. Calls
    /// `report` after each reload.
    pub async fn watch(
        &self,
        running: &RunningNode,
        requests: mpsc::Receiver<ReloadRequest>,
        report: impl FnMut(ReloadOutcome),
    ) {
        self.watch_since(None, running, requests, report).await;
    }

    /// As [`ConfigFiles::watch`], for a node that was started with `startup`.
    pub async fn watch_since(
        &self,
        startup: Option<StartupLoad>,
        running: &RunningNode,
        mut requests: mpsc::Receiver<ReloadRequest>,
        mut report: impl FnMut(ReloadOutcome),
    ) {
        let world = running.world().clone();

        // A file may have changed since the start has read it.
        let (loaded, before) = self
            .load_unless_unchanged(&world, &watched(running, Vec::new()), startup)
            .await;
        let (outcome, mut watched) = Self::apply(running, loaded, false).await;
        let mut seen = stamps_as_read(&world, &watched, before).await;

        match &outcome {
            ReloadOutcome::Applied { diff, .. } if diff.is_empty() => {}
            _ => {
                outcome.publish(&self.path, reload_audit::reload_trigger(None), running);
                report(outcome);
            }
        }

        // The start may have failed to save them.
        let mut save_lists_at = Some(world.now());

        loop {
            if save_lists_at.is_some_and(|at| at <= world.now()) {
                let are_saved = saved_revocations::save(&running.node).await;
                save_lists_at = (!are_saved).then(|| world.now() + SAVE_LISTS_AGAIN_AFTER);
            }

            let request = tokio::select! {
                // Without a sender this branch is disabled, and files are still watched.
                Some(request) = requests.recv() => Some(request),
                () = tokio::time::sleep(CHECK_INTERVAL) => None,
            };

            // A change of documents may have named other secrets. They are read once more, because
            // they may have changed since.
            if running
                .gateway()
                .files
                .iter()
                .any(|file| watched.binary_search(file).is_err())
            {
                watched = self::watched(running, watched);
            }

            if let Some(key_vault) = running.node.outbound.key_vault.clone()
                && request.is_some()
            {
                key_vault.refresh_all(&*world).await;
            }

            let now = stamps(&world, &watched).await;
            if now != seen {
                log_changed_files(&*world, &seen, &now);
                wait_until_unchanged(&world, &watched, now).await;
            } else if request.is_none() {
                continue;
            }

            let by = reload_audit::reload_trigger(request.as_ref());
            let ReloadRequest { allow_empty, reply } = request.unwrap_or_default();
            let (loaded, before) = self.load_consistent(&world, &watched).await;
            log_loaded(&*world, &loaded);
            let allow_empty = allow_empty || self.may_lack_routes(&loaded);
            let outcome;
            let served = running.gateway().revision.clone();
            (outcome, watched) = Self::apply(running, loaded, allow_empty).await;
            running.switch.refresh_revocation_lists().await;
            if !saved_revocations::save(&running.node).await {
                save_lists_at = Some(world.now() + SAVE_LISTS_AGAIN_AFTER);
            }
            reload_audit::record_reload(&running.node, by, &served, &outcome).await;
            seen = stamps_as_read(&world, &watched, before).await;

            if let Some(reply) = reply {
                // Fails if the operator's connection has ended. The result is also in the log.
                let _ = reply.send(outcome.result());
            }

            outcome.publish(&self.path, by, running);
            report(outcome);
        }
    }
}

fn log_changed_files(world: &dyn World, seen: &FileStamps, now: &FileStamps) {
    for (path, stamp) in now {
        if seen.get(path) != Some(stamp) {
            let change = if stamp.is_some() {
                "changed"
            } else {
                "disappeared"
            };
            log!(
                world.log(),
                Debug,
                Config,
                "file {} {change}",
                path.display()
            );
        }
    }
}

fn log_loaded(world: &dyn World, loaded: &LoadResult) {
    let log = world.log();
    for path in &loaded.files {
        log!(log, Debug, Config, "reload uses {}", path.display());
    }
    log!(
        log,
        Debug,
        Config,
        "reload found {}",
        ProblemCounts::from_problems(&loaded.problems)
    );
}

impl ReloadOutcome {
    /// Describes the reload of the files at `path` in one line. `serving` is the revision that is
    /// served now.
    pub fn summary(&self, path: &impl fmt::Display, serving: &str) -> String {
        match self {
            Self::Applied { revision, diff } => {
                let later = if diff.later.is_empty() {
                    String::new()
                } else {
                    format!("; restart required for: {}", diff.later.join(", "))
                };

                let kept = diff.kept.as_ref().map_or(String::new(), |why| {
                    format!("; kept previous settings: {why}")
                });

                // A certificate or a secret may have changed although the files have not.
                let changed = if diff.is_empty() {
                    "configuration files unchanged; certificates and secrets were reloaded".into()
                } else {
                    diff.to_string()
                };

                let opened = diff
                    .warning()
                    .map_or(String::new(), |text| format!("; warning: {text}"));
                format!("reloaded {path} ({revision}): {changed}{opened}{later}{kept}")
            }
            Self::Rejected { problems, error } => {
                let why = error
                    .clone()
                    .unwrap_or_else(|| ProblemCounts::from_problems(problems).to_string());
                format!("reload failed: {why}; still serving revision {serving}")
            }
        }
    }

    /// Adds the reload to the node's events, and raises or clears the problem of a refused reload.
    fn publish(&self, path: &Path, by: &str, running: &RunningNode) {
        let telemetry = &running.node.telemetry;
        let name = running.gateway().node.name.clone();
        let event = self.event(path, by, running);
        match self {
            Self::Applied { .. } => telemetry.problems.clear(ProblemKind::ReloadRefused, name),
            Self::Rejected { error: Some(_), .. } if by == reload_audit::FILES => {
                let from = running.world().now() + FILES_REPLACED_WITHIN;
                let problems = &telemetry.problems;
                problems.raise_later(ProblemKind::ReloadRefused, name, &event.text, from)
            }
            Self::Rejected { .. } => {
                telemetry
                    .problems
                    .raise(ProblemKind::ReloadRefused, name, &event.text, None)
            }
        }

        telemetry.events.add(event);
    }

    /// Describes the reload as an event, with its trigger and its first error.
    fn event(&self, path: &Path, by: &str, running: &RunningNode) -> Event {
        let path = path.display();
        let gateway = running.gateway();
        let mut text = format!("{} ({by})", self.summary(&path, &gateway.revision.0));
        let (what, about) = match self {
            // Nodes that have got the same files report the same event.
            Self::Applied { .. } => ("reloaded", gateway.shared_revision().0.to_string()),
            Self::Rejected { problems, error } => {
                if let Some(first) = problems
                    .iter()
                    .find(|problem| problem.is_error() && error.is_none())
                {
                    text += &format!(": {} {} {}", first.place, first.code, first.message);
                }

                ("not_reloaded", path.to_string())
            }
        };

        Event::new(
            EventKind::Config,
            what,
            about,
            text,
            running.world().wall_time(),
        )
    }

    fn result(&self) -> ReloadResult {
        match self {
            Self::Applied { revision, diff } => Ok(ReloadReport {
                revision: revision.0.to_string(),
                changed: diff.to_string(),
                later: diff.later.iter().map(ToString::to_string).collect(),
                kept: diff.kept.clone(),
                warning: diff.warning(),
            }),
            Self::Rejected {
                error: Some(error), ..
            } => Err(error.clone()),
            Self::Rejected {
                problems,
                error: None,
            } => {
                let errors = problems
                    .iter()
                    .filter(|problem| problem.severity == config::Severity::Error);
                let errors: Vec<String> = errors
                    .map(|problem| {
                        format!("{} {} {}", problem.place, problem.code, problem.message)
                    })
                    .collect();
                Err(errors.join("; "))
            }
        }
    }
}

/// Returns an error if the new configuration has no listener or no route while the current one has
/// some: it is probably incomplete.
fn missing_section(current: &config::GatewayConfig, new: &config::GatewayConfig) -> Option<String> {
    let parts = [
        ("listener", current.listeners.len(), new.listeners.len()),
        ("route", current.routes.len(), new.routes.len()),
    ];
    let (part, served, _) = parts
        .into_iter()
        .find(|(_, served, new)| *served > 0 && *new == 0)?;
    if part == "route" && new.config.source == config::ConfigOrigin::Cluster {
        return Some(format!(
            "the configuration stored in the cluster has no routes, but this node currently serves \
             {served}; add the routes to the cluster with `shoal apply` first"
        ));
    }

    Some(format!(
        "the new configuration has no {part}s, but this node currently serves {served}; if this is \
         intended, use `shoal reload --allow-empty`"
    ))
}

/// Returns the error for files that open a protected route without saying so, as when the included
/// file with the only provider is gone. For documents, `shoal apply` has asked about that.
fn silent_opening(current: &config::GatewayConfig, new: &config::GatewayConfig) -> Option<String> {
    if new.config.source == config::ConfigOrigin::Cluster {
        return None;
    }

    let opened = config_reader::silently_opened_routes(current, new);
    let more = match opened.len().checked_sub(1)? {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        "the new configuration would open route {}{more} to callers that it refuses now; restore the protection, \
         or say on that route or in [defaults] that it is meant to be open: `auth = \"none\"`, and `allow = []` or \
         `require = []` if it had that key. Before you remove all routes of a file, open them in that way",
        opened[0]
    ))
}

/// Returns once the files have stayed the same for [`SETTLE_INTERVAL`], or after
/// [`SETTLE_CHECKS_MAX`] of these intervals.
async fn wait_until_unchanged(world: &Arc<dyn World>, watched: &[PathBuf], mut last: FileStamps) {
    for _ in 0..SETTLE_CHECKS_MAX {
        tokio::time::sleep(SETTLE_INTERVAL).await;
        let now = stamps(world, watched).await;
        if now == last {
            return;
        }
        last = now;
    }
}

/// Returns the files to watch: `files`, which may be of a refused configuration, and those of the
/// served one, so that a correction is noticed.
fn watched(running: &RunningNode, files: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut watched = files;
    watched.extend(running.gateway().files.iter().cloned());
    watched.sort();
    watched.dedup();
    watched
}

/// Returns the metadata (times, size, inode) of the watched files. It prefers that from when they
/// were read (`before`), so that later changes are noticed at the next check.
async fn stamps_as_read(
    world: &Arc<dyn World>,
    watched: &[PathBuf],
    before: FileStamps,
) -> FileStamps {
    let mut seen = stamps(world, watched).await;
    seen.extend(before);
    seen.retain(|file, _| watched.binary_search(file).is_ok());
    seen
}

async fn stamps(world: &Arc<dyn World>, files: &[PathBuf]) -> FileStamps {
    let disk = world.disk();
    let files = files.to_vec();
    offload(&**world, move || {
        files
            .into_iter()
            .map(|file| {
                // A missing file is not an error: its removal is a change.
                let stamp = disk.stamp(&file).ok();
                (file, stamp)
            })
            .collect()
    })
    .await
}

/// Reads configurations from the disk of a [`World`].
pub struct DiskSource {
    disk: Arc<dyn cluster::Disk>,
    environment: Arc<std::collections::HashMap<String, String>>,
}

impl ConfigSource for DiskSource {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.disk.read(path)
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk.real_path(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(directory)
    }

    fn env(&self, name: &str) -> Option<String> {
        self.environment.get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{
        BoxFuture, BoxStream, Disk, Listener,
        dns::{DnsQuery, DnsResponse},
    };
    use real_world::RealWorld;
    use std::{
        net::SocketAddr,
        sync::Mutex,
        time::{Instant, SystemTime},
    };

    const MAIN: &str = "include = [\"a.toml\", \"b.toml\"]\n[admin]\nenabled = false\n[telemetry]\n\
                        access_log = { to = \"off\" }\n";

    /// A world with two included files. Both are replaced right after certain reads of the first
    /// one.
    struct DeployingWorld {
        real: RealWorld,
        disk: Arc<DeployedDisk>,
    }

    struct DeployedDisk {
        /// How many times the first included file has been read.
        reads: Mutex<u64>,
        /// Whether a new revision is deployed after this read.
        deploys: fn(u64) -> bool,
        revision: Mutex<u64>,
    }

    impl World for DeployingWorld {
        fn now(&self) -> Instant {
            self.real.now()
        }

        fn wall_time(&self) -> SystemTime {
            self.real.wall_time()
        }

        fn random_u64(&self) -> u64 {
            self.real.random_u64()
        }

        fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
            self.real.listen(address)
        }

        fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
            self.real.connect(address)
        }

        fn lookup<'a>(
            &'a self,
            servers: &'a [SocketAddr],
            question: &'a DnsQuery,
        ) -> BoxFuture<'a, DnsResponse> {
            self.real.lookup(servers, question)
        }

        fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
            work();
            Box::pin(std::future::ready(()))
        }

        fn disk(&self) -> Arc<dyn Disk> {
            self.disk.clone()
        }
    }

    impl Disk for DeployedDisk {
        fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
            let mut revision = self.revision.lock().expect("no test panics in here");
            let name = path
                .file_stem()
                .and_then(|name| name.to_str())
                .unwrap_or_default();
            if name == "main" {
                return Ok(MAIN.into());
            }

            let route = format!(
                "[[route]]\nid = \"{name}\"\nmatch = \"/{name}\"\n\
                 respond = {{ body = \"{revision}\" }}\n"
            );

            if name == "a" {
                let mut reads = self.reads.lock().expect("no test panics in here");
                *reads += 1;
                *revision += u64::from((self.deploys)(*reads));
            }

            Ok(route.into())
        }

        fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn replace_secret(&self, _: &Path, _: &[u8]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn open(&self, _: &Path) -> io::Result<Box<dyn cluster::DiskFile>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn append(&self, _: &Path, _: &[u8]) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn stamp(&self, _: &Path) -> io::Result<FileStamp> {
            let revision = *self.revision.lock().expect("no test panics in here");
            Ok(FileStamp {
                modified: Duration::ZERO,
                changed: Duration::ZERO,
                length: 0,
                identity: revision,
            })
        }
    }

    fn deployment(deploys: fn(u64) -> bool) -> (ConfigFiles, Arc<dyn World>) {
        let disk = Arc::new(DeployedDisk {
            reads: Mutex::default(),
            deploys,
            revision: Mutex::new(1),
        });
        let world: Arc<dyn World> = Arc::new(DeployingWorld {
            real: RealWorld::new(),
            disk,
        });

        let files = ConfigFiles {
            path: "main.toml".into(),
            environment: Arc::default(),
        };

        (files, world)
    }

    /// Loads the configuration during a deployment. `expected` has the revisions from which the two
    /// routes must have been read.
    async fn check(deploys: fn(u64) -> bool, expected: [&str; 2]) {
        let (files, world) = deployment(deploys);
        let watched = ["main.toml", "a.toml", "b.toml"].map(PathBuf::from);
        let (loaded, _) = files.load_consistent(&world, &watched).await;
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        let bodies: Vec<String> = gateway
            .routes
            .iter()
            .map(|route| match &route.action {
                config::RouteAction::Respond(respond) => respond.body.to_string(),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(bodies, expected);
    }

    /// Whether the node keeps the routes of its start, if `deploys` changes the files during it.
    async fn keeps_routes_of_start(deploys: fn(u64) -> bool) -> bool {
        let (files, world) = deployment(deploys);
        let startup = files.load_for_startup(&*world);
        let started = startup.loaded.gateway.clone().expect("valid files");

        let (loaded, _) = files
            .load_unless_unchanged(&world, &[], Some(startup))
            .await;
        Arc::ptr_eq(
            &started.routes,
            &loaded.gateway.expect("valid files").routes,
        )
    }

    #[tokio::test]
    async fn the_configuration_of_the_start_is_built_again_only_if_a_file_has_changed() {
        assert!(keeps_routes_of_start(|_| false).await);
        assert!(!keeps_routes_of_start(|reads| reads == 1).await);
    }

    #[tokio::test]
    async fn a_deployment_is_not_read_by_half() {
        check(|_| false, ["1", "1"]).await;
        check(|reads| reads == 1, ["2", "2"]).await;
        check(|reads| reads <= 2, ["3", "3"]).await;
        check(|_| true, ["4", "5"]).await;
    }
}
