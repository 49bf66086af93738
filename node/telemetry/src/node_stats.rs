//! The node's counters that are independent of any configuration revision.

use crate::{
    descriptor_shortage::DescriptorShortage,
    metrics::{Metrics, NodeMetrics, ProcessMetrics, UnroutedMetrics},
    refused_callers::RefusedCallers,
    unreadable_requests::UnreadableRequests,
};
use cluster::{World, lock};
use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Mutex},
    time::SystemTime,
};
use tls::ServerTls;

pub struct NodeStats {
    pub node: NodeMetrics,
    /// Requests for which there is no route.
    pub unrouted: UnroutedMetrics,
    pub refused_callers: RefusedCallers,
    pub unread_requests: UnreadableRequests,
    pub hints: crate::hints::HintLog,
    pub descriptor_shortage: DescriptorShortage,
    pub process: ProcessMetrics,
    /// The names of the certificates whose expiry is exported as a metric.
    certificates: Mutex<HashSet<String>>,
}

impl NodeStats {
    pub fn new(metrics: &Arc<Metrics>, world: &dyn World) -> Self {
        Self {
            node: NodeMetrics::new(metrics),
            unrouted: UnroutedMetrics::new(metrics),
            refused_callers: RefusedCallers::default(),
            unread_requests: UnreadableRequests::default(),
            hints: Default::default(),
            descriptor_shortage: DescriptorShortage::default(),
            process: ProcessMetrics::new(metrics, world.wall_time()),
            certificates: Mutex::default(),
        }
    }

    /// Sets the metrics for the served revision and for the expiry of its certificates.
    pub fn set_revision<'a>(
        &self,
        revision: &config::Revision,
        tls: impl Iterator<Item = &'a ServerTls>,
    ) {
        self.node.set_config(env!("CARGO_PKG_VERSION"), &revision.0);

        // Files in different folders may have the same name: the metric has the one that ends
        // first.
        let mut ends: BTreeMap<String, SystemTime> = BTreeMap::new();
        for (file, not_after) in tls.flat_map(ServerTls::not_after) {
            let name = file
                .file_name()
                .unwrap_or(file.as_os_str())
                .to_string_lossy()
                .into_owned();
            let first = ends.entry(name).or_insert(not_after);
            *first = not_after.min(*first);
        }

        for (name, not_after) in &ends {
            self.node.set_certificate_expiry(name, *not_after);
        }
        *lock(&self.certificates) = ends.into_keys().collect();
    }

    pub fn certificates(&self) -> HashSet<String> {
        lock(&self.certificates).clone()
    }
}
