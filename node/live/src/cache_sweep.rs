//! Removes cached responses that a purge or a configuration change has invalidated.
//!
//! Purges and configuration changes do not visit the cache entries, and a changed route no longer
//! looks up its old cache keys. Without this sweep, such entries would stay until the cache is
//! full.

use crate::current_snapshot::CurrentSnapshot;
use cache::ResponseCache;
use cluster::{World, offload};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The minimum time between two sweeps of the response cache, each of which visits every entry.
const PAUSE: Duration = Duration::from_secs(30);

/// Sweeps the cache and repeats purges until the future is dropped.
pub async fn run(world: Arc<dyn World>, snapshot: Arc<CurrentSnapshot>, cache: Arc<ResponseCache>) {
    tokio::join!(biased; cache.repeat_purges(), sweep(world, snapshot, &cache));
}

async fn sweep(world: Arc<dyn World>, snapshot: Arc<CurrentSnapshot>, cache: &Arc<ResponseCache>) {
    let mut revisions = snapshot.changes();
    let mut changed = world.now();
    loop {
        tokio::select! {
            biased;
            Ok(()) = revisions.changed() => changed = world.now(),
            () = cache.purged.notified() => {}
        }

        if cache.store.used() == 0 {
            continue;
        }

        let current = snapshot.load_full();
        let cache = cache.clone();
        offload(&*world, move || {
            let routes = current
                .served_routes()
                .filter_map(|live| live.cache.as_ref());
            let since: BTreeMap<_, _> = routes.map(|route| (route.tags[0], route.since)).collect();

            // A route that is unknown here has been removed, or belongs to another node of the
            // region.
            cache.sweep(|response| {
                response.began >= *since.get(&response.tags[0]).unwrap_or(&changed)
            });
        })
        .await;
        tokio::time::sleep(PAUSE).await;
    }
}
