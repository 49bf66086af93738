//! Decides which cached responses the routes of a configuration document may purge by tag. They may
//! purge any response, unless the document's last author has access to only some documents. Routes
//! from Kubernetes objects are confined to their namespace.

use arc_swap::ArcSwap;
use config::{GatewayConfig, is_within_confinement};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// For each configuration document that was last changed by an operator with access to only some
/// documents, the patterns of the document names that this operator may access.
pub type Confinements = BTreeMap<Arc<str>, Arc<[Arc<str>]>>;

pub struct PurgeScopes {
    has_objects: bool,
    /// The patterns of the document names that the last author of each configuration document may
    /// access, if that access is restricted. They are not part of the configuration, and so outlive
    /// snapshots.
    confinements: Arc<ArcSwap<Confinements>>,
    /// The configuration documents that have a route with a cache.
    pub(crate) with_cache: BTreeSet<Arc<str>>,
}

impl PurgeScopes {
    pub(super) fn prepare(
        gateway: &GatewayConfig,
        uses_cache: bool,
        previous: Option<&Self>,
    ) -> Self {
        let with_cache = gateway
            .routes
            .iter()
            .take_while(|_| uses_cache)
            .chain(gateway.lookups.iter().map(|lookup| &lookup.route))
            .filter(|route| route.has_cache())
            .filter_map(|route| route.place.document())
            .collect::<BTreeSet<_>>();

        Self {
            confinements: previous
                .map(|previous| previous.confinements.clone())
                .unwrap_or_default(),
            has_objects: gateway.objects.is_some(),
            with_cache: with_cache.into_iter().map(Arc::from).collect(),
        }
    }

    pub fn set_confinements(&self, confinements: Arc<Confinements>) {
        self.confinements.store(confinements);
    }

    /// Returns the configuration documents whose cached responses a route of `document` may purge.
    /// `None` stands for all responses.
    pub fn get(&self, document: Option<&str>) -> Vec<Option<&str>> {
        let confinements = self.confinements.load();
        match document.and_then(|document| confinements.get(document)) {
            Some(patterns) => self
                .with_cache
                .iter()
                .filter(|name| is_within_confinement(patterns, name))
                .map(|name| Some(&**name))
                .collect(),
            None if !self.has_objects => vec![None],
            None => match document.and_then(namespace_of) {
                Some(own) => self
                    .with_cache
                    .iter()
                    .filter(|name| namespace_of(name) == Some(own))
                    .map(|name| Some(&**name))
                    .collect(),
                None => vec![None],
            },
        }
    }
}

/// Returns the namespace from the name of a configuration document that stands for a Kubernetes
/// object. The object's cache purges stay within that namespace.
fn namespace_of(document: &str) -> Option<&str> {
    document.strip_prefix("k8s/")?.split('/').next()
}
