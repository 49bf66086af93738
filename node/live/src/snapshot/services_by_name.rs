//! Finds the services of a configuration snapshot by name. Snapshots share the index for as long as
//! the names stay the same.

use super::LiveService;
use config::ServiceName;
use fnv::FnvHashMap;
use std::{ops::Index, sync::Arc};

pub(super) struct ServicesByName {
    pub(super) configured: Arc<[Arc<LiveService>]>,
    /// Placeholder services that stand in for the service of a queue that has none.
    of_queues: Vec<Arc<LiveService>>,
    /// The position of each service in `configured`, by name.
    positions: Arc<FnvHashMap<ServiceName, usize>>,
}

impl ServicesByName {
    /// Indexes the services by name. The first `configured` of `all` come from the configuration,
    /// the rest from queues.
    pub(super) fn new(
        mut all: Vec<Arc<LiveService>>,
        configured: usize,
        previous: Option<&Self>,
    ) -> Self {
        let of_queues = all.split_off(configured);
        let has_same_names = |previous: &&Self| {
            let is_same = |(a, b): (&Arc<LiveService>, &Arc<LiveService>)| {
                Arc::ptr_eq(a, b) || a.service.name == b.service.name
            };
            previous.configured.len() == all.len()
                && previous.configured.iter().zip(&all).all(is_same)
        };

        let index = || {
            Arc::new(
                all.iter()
                    .enumerate()
                    .map(|(at, live)| (live.service.name.clone(), at))
                    .collect(),
            )
        };

        let positions = previous
            .filter(has_same_names)
            .map_or_else(index, |previous| previous.positions.clone());

        Self {
            configured: all.into(),
            of_queues,
            positions,
        }
    }

    pub(super) fn get(&self, name: &ServiceName) -> Option<&Arc<LiveService>> {
        self.positions
            .get(name)
            .map(|at| &self.configured[*at])
            .or_else(|| {
                self.of_queues
                    .iter()
                    .find(|live| live.service.name == *name)
            })
    }
}

impl Index<&ServiceName> for ServicesByName {
    type Output = Arc<LiveService>;

    fn index(&self, name: &ServiceName) -> &Self::Output {
        self.get(name)
            .expect("routes name only services that there are")
    }
}
