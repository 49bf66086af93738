//! Chooses the configuration with which a node starts: the current configuration documents, or
//! earlier ones if it has crashed with those or can serve none of them.

use super::{Hold, HoldCause, Serving, ServingState, Unprepared};
use crate::documents::composer::{Composer, Version};
use cluster::{
    World,
    documents::{BlobId, CrashGuard, StartChoice},
};
use config::{ConfigOrigin, GatewayConfig};
use data_plane::live::start_error::StartError;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Instant,
};

impl Composer {
    /// Chooses the configuration with which the node starts, and returns the result of `prepare`
    /// for it. The result is `None` if the node starts with its local file alone, without the
    /// cluster's documents. Blocks.
    pub(crate) fn first<T>(
        &self,
        own: &Arc<GatewayConfig>,
        world: &dyn World,
        mut prepare: impl FnMut(&Arc<GatewayConfig>) -> Result<T, StartError>,
    ) -> (Option<T>, Serving) {
        let mut state = ServingState::default();
        let mut prepared = None;
        if own.config.source == ConfigOrigin::Cluster {
            let load = |version: &Version| {
                let mut unprepared = Unprepared::default();
                loop {
                    let assembled =
                        self.assemble(own, &version.contents, Some(unprepared.fallbacks(own, &[])));
                    let gateway = assembled.map_err(|unusable| unusable.summary())?.gateway;
                    match prepare(&gateway) {
                        Ok(ready) => break prepared = Some((ready, gateway)),
                        Err(error) if unprepared.note(&error, &[]) => {}
                        Err(error) => return Err(error.to_string()),
                    }
                }

                Ok(())
            };

            state = self.choose(world, load);
        }

        if let Some(((_, gateway), hold)) = prepared.as_ref().zip(state.hold.as_ref()) {
            let current = self.current(world.now());
            state.first_protection =
                self.newer_protection(gateway, &current.contents, hold.reads_current());
            state.compared = Some((gateway.revision.clone(), current.id));
        }

        (
            prepared.map(|(ready, _)| ready),
            Serving {
                state: Mutex::new(state),
                ..Serving::default()
            },
        )
    }

    fn choose(
        &self,
        world: &dyn World,
        mut load: impl FnMut(&Version) -> Result<(), String>,
    ) -> ServingState {
        let now = world.now();
        let choice = self.library.guard(CrashGuard::start);
        let current = self.current(now);
        let guard = self.library.guard(|guard| guard.clone());
        let stored = |list: Option<BlobId>| Some(self.earlier(self.library.list(list?)?, now));
        let mut why = None;
        if choice == StartChoice::Current && current.merged.heads.latest().is_some() {
            self.note(|guard| guard.before_loading(current.id));
            match load(&current) {
                Ok(()) => {
                    self.library.guard(|guard| guard.serves(current.id, now));
                    return ServingState {
                        guarded: Some(current.id),
                        served: Some(current),
                        ..ServingState::default()
                    };
                }
                Err(failure) => why = Some(failure),
            }
        }

        let earlier = match choice {
            StartChoice::Current => [stored(guard.last), stored(guard.good)],
            StartChoice::Fallback => [stored(guard.good), self.before_latest_change(&current, now)],
            StartChoice::Nothing => [None, None],
        };

        self.note(if earlier.iter().any(Option::is_some) {
            CrashGuard::before_fallback
        } else {
            CrashGuard::suspend
        });

        let served = earlier
            .into_iter()
            .flatten()
            .find(|version| load(version).is_ok());
        if let Some(served) = &served
            && choice == StartChoice::Fallback
        {
            // After a rollback, the configuration before the latest change is the one that crashes.
            // So the node returns to this one.
            self.note(|guard| guard.good = Some(served.id));
        }

        let hold = match choice {
            StartChoice::Current => why.map(|why| Hold::unusable(&current, why, now)),
            StartChoice::Fallback | StartChoice::Nothing => {
                let crashed = stored(guard.attempt).unwrap_or(current);
                Some(after_crashes(
                    &guard,
                    &crashed,
                    served.as_deref(),
                    now + guard.retry_delay(world.random_u64()),
                ))
            }
        };

        ServingState {
            served,
            hold,
            ..ServingState::default()
        }
    }

    /// Returns the configuration version that was served just before the latest change, at the node
    /// through which that change was made.
    fn before_latest_change(&self, current: &Version, now: Instant) -> Option<Arc<Version>> {
        let list = self.library.list_before(current.merged.heads.latest()?)?;
        (!list.is_empty()).then(|| self.earlier(list, now))
    }

    fn note(&self, change: impl FnOnce(&mut CrashGuard)) {
        self.library.guard(change);

        // A disk that is full keeps no node from starting. The node reports it once it runs.
        let _ = self.library.write();
    }
}

fn after_crashes(
    guard: &CrashGuard,
    crashed: &Version,
    served: Option<&Version>,
    retry_at: Instant,
) -> Hold {
    let content = |version: Option<&Version>, name: &str| {
        version.and_then(|version| version.contents.get(name).copied())
    };

    let names: BTreeSet<&Arc<str>> = crashed
        .contents
        .names()
        .into_iter()
        .chain(
            served
                .into_iter()
                .flat_map(|served| served.contents.names()),
        )
        .collect();

    let differing = names
        .into_iter()
        .filter(|name| content(Some(crashed), name) != content(served, name));
    let suspects: Vec<_> = differing
        .map(|name| (name.clone(), content(Some(crashed), name)))
        .collect();
    let named: Vec<&str> = suspects.iter().take(5).map(|(name, _)| &**name).collect();
    let more = if suspects.len() > named.len() {
        " and others"
    } else {
        ""
    };

    let why = format!(
        "it has ended uncleanly {} times soon after it had loaded the current version of {}{more}; \
         `shoal rollback` takes a change back, and any other change of such a document, \
         even of a comment, has it try again at once",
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
