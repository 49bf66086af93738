//! Chooses the configuration with which a node starts.
//!
//! Normally that is the current version of the cluster's configuration documents. The node starts
//! with an earlier version instead if the current one cannot be loaded, or if it has crashed with
//! it several times. It is then on [`Hold`], and tries the current version again later.
//!
//! The [`CrashGuard`] counts the crashes. Before each load it records on disk what is being loaded,
//! so that the next start knows which version to blame.

use super::{Hold, HoldCause, Serving, ServingState, Unprepared};
use crate::composer::{Composer, Version};
use cluster::{
    World,
    documents::{BlobId, CrashGuard, StartChoice},
};
use config::{ConfigOrigin, GatewayConfig};
use live::start_error::StartError;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Instant,
};

/// The most documents that the reason for a hold names.
const SUSPECTS_NAMED: usize = 5;

/// A version of the configuration that the node can start with.
struct Loaded<T> {
    version: Arc<Version>,
    gateway: Arc<GatewayConfig>,
    /// What the caller's `prepare` has returned for `gateway`.
    prepared: T,
}

/// What a node knows when it chooses its first configuration.
struct StartConditions {
    /// Which version the crash guard allows.
    choice: StartChoice,
    /// A copy of the crash guard as the node's previous runs left it. Each load changes the
    /// original.
    guard: CrashGuard,
    current: Arc<Version>,
    now: Instant,
}

/// What a node starts with.
struct Start<T> {
    /// `None` if the node starts without the cluster's documents.
    loaded: Option<Loaded<T>>,
    /// Why the current version is not served, if it should be.
    hold: Option<Hold>,
    /// The id of the loaded version, if the crash guard has recorded it as being served.
    guarded: Option<BlobId>,
}

impl Composer {
    /// Chooses the configuration with which the node starts. `own` is the node's local file, and
    /// `prepare` runs the steps of serving a configuration that can fail. Blocks.
    ///
    /// Returns the result of `prepare` for the chosen configuration, or `None` if the node starts
    /// with its local file alone, and the state with which the node follows later changes.
    pub fn first<T>(
        &self,
        own: &Arc<GatewayConfig>,
        world: &dyn World,
        mut prepare: impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> (Option<T>, Serving) {
        if own.config.source != ConfigOrigin::Cluster {
            return (None, Serving::default());
        }

        let start = self.choose(own, world, &mut prepare);
        let mut state = ServingState {
            served: start.loaded.as_ref().map(|loaded| loaded.version.clone()),
            hold: start.hold,
            guarded: start.guarded,
            ..ServingState::default()
        };

        // An earlier version may leave routes open that the current one restricts. The node has to
        // know those from its first request on, so that it can refuse requests to them.
        if let Some(Loaded { gateway, .. }) = &start.loaded
            && let Some(hold) = &state.hold
        {
            let current = self.current(world.now());
            state.first_protection =
                self.newer_protection(gateway, &current.contents, hold.reads_current());
            state.compared = Some((gateway.revision.clone(), current.id));
        }

        let serving = Serving {
            state: Mutex::new(state),
            ..Serving::default()
        };
        (start.loaded.map(|loaded| loaded.prepared), serving)
    }

    /// Loads the current version if the crash guard allows it, and otherwise, or if that fails, an
    /// earlier one.
    fn choose<T>(
        &self,
        own: &GatewayConfig,
        world: &dyn World,
        prepare: &mut impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> Start<T> {
        let now = world.now();
        let choice = self.library.guard(CrashGuard::start);
        let current = self.current(now);

        let conditions = StartConditions {
            choice,
            guard: self.library.guard(|guard| guard.clone()),
            current,
            now,
        };

        match choice {
            StartChoice::Current => self.start_normally(own, &conditions, prepare),
            StartChoice::Fallback | StartChoice::Nothing => {
                self.start_after_crashes(own, &conditions, world, prepare)
            }
        }
    }

    /// Loads the current version. If that fails, loads an earlier one and goes on hold.
    fn start_normally<T>(
        &self,
        own: &GatewayConfig,
        conditions: &StartConditions,
        prepare: &mut impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> Start<T> {
        let current = &conditions.current;
        let now = conditions.now;

        let hold = if current.has_changes() {
            self.update_crash_guard(|guard| guard.before_loading(current.id));
            match self.load_at_start(own, current, prepare) {
                Ok(loaded) => {
                    self.library.guard(|guard| guard.serves(current.id, now));
                    return Start {
                        loaded: Some(loaded),
                        hold: None,
                        guarded: Some(current.id),
                    };
                }
                Err(why) => Some(Hold::unusable(current, why, now)),
            }
        } else {
            // In a cluster without any change so far, there is no current version to load.
            None
        };

        Start {
            loaded: self.load_earlier(own, conditions, prepare),
            hold,
            guarded: None,
        }
    }

    /// Loads an earlier version, if the crash guard allows any, and goes on hold.
    fn start_after_crashes<T>(
        &self,
        own: &GatewayConfig,
        conditions: &StartConditions,
        world: &dyn World,
        prepare: &mut impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> Start<T> {
        let loaded = self.load_earlier(own, conditions, prepare);
        let served = loaded.as_ref().map(|loaded| &*loaded.version);
        if let Some(served) = served {
            // Makes this version the first candidate of later starts. They cannot rely on the
            // version before the latest change: after a rollback, that is the one that crashes.
            self.update_crash_guard(|guard| guard.good = Some(served.id));
        }

        let guard = &conditions.guard;
        let last_attempt = self.version_of_list(guard.attempt, conditions.now);
        let crashed = last_attempt.as_ref().unwrap_or(&conditions.current);
        let retry_at = conditions.now + guard.retry_delay(world.random_u64());
        let hold = hold_after_crashes(guard, crashed, served, retry_at);

        Start {
            loaded,
            hold: Some(hold),
            guarded: None,
        }
    }

    /// Tries earlier versions in their order, and returns the first that loads.
    fn load_earlier<T>(
        &self,
        own: &GatewayConfig,
        conditions: &StartConditions,
        prepare: &mut impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> Option<Loaded<T>> {
        let candidates = self.earlier_candidates(conditions);
        if candidates.is_empty() {
            // The node runs without documents, so a crash cannot be blamed on them.
            self.update_crash_guard(CrashGuard::suspend);
            return None;
        }

        self.update_crash_guard(CrashGuard::before_fallback);
        candidates
            .iter()
            .find_map(|version| self.load_at_start(own, version, prepare).ok())
    }

    /// Assembles and prepares a version. If a single document cannot be prepared, tries again with
    /// that document held back, so that the others are served.
    fn load_at_start<T>(
        &self,
        own: &GatewayConfig,
        version: &Arc<Version>,
        prepare: &mut impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> Result<Loaded<T>, String> {
        let mut unprepared = Unprepared::default();
        loop {
            let fallbacks = unprepared.fallbacks(own, &[]);
            let assembled = self.assemble(own, &version.contents, Some(fallbacks));
            let gateway = assembled.map_err(|unusable| unusable.summary())?.gateway;

            let error = match prepare(&gateway) {
                Ok(prepared) => {
                    return Ok(Loaded {
                        version: version.clone(),
                        gateway,
                        prepared,
                    });
                }
                Err(error) => error,
            };
            let may_retry = unprepared.record(&error, &[]);
            if !may_retry {
                return Err(error.to_string());
            }
        }
    }

    /// Returns the versions to try instead of the current one, the best first.
    fn earlier_candidates(&self, conditions: &StartConditions) -> Vec<Arc<Version>> {
        let guard = &conditions.guard;
        let now = conditions.now;

        let candidates = match conditions.choice {
            // The current version does not load. The node has not crashed with the one that it
            // served last, so that comes before the one that is known to be good.
            StartChoice::Current => [
                self.version_of_list(guard.last, now),
                self.version_of_list(guard.good, now),
            ],
            // The node keeps crashing, so the version that it served last is a suspect.
            StartChoice::Fallback => [
                self.version_of_list(guard.good, now),
                self.before_latest_change(&conditions.current, now),
            ],
            StartChoice::Nothing => return Vec::new(),
        };
        candidates.into_iter().flatten().collect()
    }

    /// Returns the version that the crash guard names by the id of its list of documents. `None`
    /// without an id, or if the node no longer has the list.
    fn version_of_list(&self, id: Option<BlobId>, now: Instant) -> Option<Arc<Version>> {
        let list = self.library.list(id?)?;
        Some(self.earlier(list, now))
    }

    /// Returns the configuration version that was served just before the latest change, at the node
    /// through which that change was made.
    fn before_latest_change(&self, current: &Version, now: Instant) -> Option<Arc<Version>> {
        let list = self.library.list_before(current.merged.heads.latest()?)?;
        (!list.is_empty()).then(|| self.earlier(list, now))
    }

    /// Changes the crash guard and writes it to the disk.
    fn update_crash_guard(&self, change: impl FnOnce(&mut CrashGuard)) {
        self.library.guard(change);

        // A disk that is full keeps no node from starting. The node reports it once it runs.
        let _ = self.library.write();
    }
}

/// Builds the hold of a node that has crashed with the version `crashed`, and now serves `served`.
fn hold_after_crashes(
    guard: &CrashGuard,
    crashed: &Version,
    served: Option<&Version>,
    retry_at: Instant,
) -> Hold {
    let suspects = suspects(crashed, served);
    let named: Vec<&str> = suspects
        .iter()
        .take(SUSPECTS_NAMED)
        .map(|(name, _)| &**name)
        .collect();
    let more = if suspects.len() > named.len() {
        " and others"
    } else {
        ""
    };

    let why = format!(
        "the node exited uncleanly {} times shortly after loading the current version of {}{more}; \
         run `shoal rollback` to revert, or make any change to one of these documents (even a \
         comment) to retry immediately",
        guard.unclean_ends(),
        named.join(", ")
    );

    Hold {
        why,
        retry_at,
        cause: HoldCause::Crashes {
            suspects,
            reads_current: !guard.has_failed_fallback(),
        },
    }
}

/// Returns the documents that may have caused the crashes: those in which `crashed` differs from
/// `served`. Each comes with its content in `crashed`, or `None` if it is absent there.
fn suspects(crashed: &Version, served: Option<&Version>) -> Vec<(Arc<str>, Option<BlobId>)> {
    let mut names: BTreeSet<&Arc<str>> = crashed.contents.names().into_iter().collect();
    if let Some(served) = served {
        names.extend(served.contents.names());
    }

    let mut suspects = Vec::new();
    for name in names {
        let content = crashed.contents.get(name);
        if content != served.and_then(|served| served.contents.get(name)) {
            suspects.push((name.clone(), content.copied()));
        }
    }

    suspects
}
