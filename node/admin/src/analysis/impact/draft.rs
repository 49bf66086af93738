//! Prepares a proposed configuration for replaying sampled requests, without affecting the running
//! node. Unchanged parts come from the served snapshot, which a replay only reads. The other parts
//! get their own limiter, metrics and pools, which nothing uses.

use crate::node::Node;
use actors::limiter::{Limiter, LimiterOptions};
use config::{GatewayConfig, ProviderName, catch_panic};
use live::{
    auth::LiveAuthMethod,
    snapshot::{LiveProvider, SharedState, Snapshot},
};
use outbound::{kubernetes::PodWatches, upstream::Upstreams};
use std::{path::Path, sync::Arc};
use telemetry::metrics::Metrics;
use tls::ReadFile;

pub(super) struct PreparedDraft {
    pub(super) snapshot: Snapshot,
    /// The authentication providers whose settings are unchanged in the proposed configuration, but
    /// whose key or password file has changed.
    pub(super) providers_with_new_files: Vec<ProviderName>,
}

impl PreparedDraft {
    /// Prepares a proposed configuration so that sampled requests can be replayed against it.
    /// Blocks while reading files.
    pub(super) fn new(
        node: &Node,
        served: &Snapshot,
        draft: Arc<GatewayConfig>,
    ) -> Result<Self, String> {
        let world = &node.world;
        let disk = node.world.disk();
        let shared = SharedState {
            upstreams: &Upstreams::default(),
            limiter: &Limiter::new(LimiterOptions {
                capacity: 1,
                seed: [0; 16],
                epoch: world.now(),
            }),
            // Without room for series, routes create none in advance.
            metrics: &Arc::new(Metrics::new(0)),
            roots: &node.outbound.system_roots,
            world,
            keys: &Arc::default(),
            pods: &PodWatches::new(world.clone()),
            now: world.now(),
            // A changed service or provider must not share health, budgets or keys with the one
            // that is served.
            previous: None,
        };

        let read = |path: &Path| draft.carried.read(path).unwrap_or_else(|| disk.read(path));
        let prepared = catch_panic(|| {
            Snapshot::prepare_beside(
                Some(served),
                draft.clone(),
                &shared,
                &read,
                world.wall_time(),
            )
        })
        .map_err(|why| {
            format!("internal error while preparing the draft: {why}; please report this as a bug")
        })?;

        let snapshot = prepared.map_err(|problems| {
            problems
                .iter()
                .map(|problem| problem.error.to_string())
                .collect::<Vec<_>>()
                .join("\n")
        })?;

        let changed = served
            .route_providers()
            .iter()
            .filter(|live| has_new_file(live, &draft, &shared, &read));

        Ok(Self {
            providers_with_new_files: changed.map(|live| live.provider.name.clone()).collect(),
            snapshot,
        })
    }
}

/// Whether the key or password file of an authentication provider has changed. It uses the same
/// test as a reload, which keeps the provider's verifier only if the file has the same content.
fn has_new_file(
    served: &LiveProvider,
    draft: &GatewayConfig,
    shared: &SharedState<'_>,
    read: ReadFile<'_>,
) -> bool {
    let Some(same) = draft
        .providers
        .iter()
        .find(|provider| provider.method == served.provider.method)
    else {
        return false;
    };

    let read = &|path: &Path| {
        draft
            .kept_file(&same.place, path)
            .unwrap_or_else(|| read(path))
    };
    let prepare = || {
        LiveAuthMethod::prepare(
            same,
            Some(served),
            shared,
            None,
            read,
            shared.world.wall_time(),
        )
    };

    match &served.method {
        LiveAuthMethod::Token(before) => {
            !matches!(prepare(), Ok(LiveAuthMethod::Token(after)) if Arc::ptr_eq(before, &after))
        }
        LiveAuthMethod::Basic(before) => {
            !matches!(prepare(), Ok(LiveAuthMethod::Basic(after)) if Arc::ptr_eq(before, &after))
        }
        LiveAuthMethod::ApiKey
        | LiveAuthMethod::Certificate(_)
        | LiveAuthMethod::External(_)
        | LiveAuthMethod::Introspection(_)
        | LiveAuthMethod::Webhook(_)
        | LiveAuthMethod::Login(_) => false,
    }
}
