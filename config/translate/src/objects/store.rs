//! The node's store of Kubernetes objects. Each change gets a stamp (a counter value), by which a
//! translation can tell whether the objects that it has read have changed.

use super::{
    Object, ObjectData, ObjectKey, ObjectKind,
    object::{Body, CLASS_LABEL},
    specs::{EndpointSlice, Service},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

#[derive(Clone, Default)]
pub struct ObjectStore {
    objects: HashMap<ObjectKey, (Object, u64)>,
    /// The collections of Kubernetes objects, by kind and namespace.
    collections: BTreeMap<(ObjectKind, Arc<str>), Collection>,
    /// The EndpointSlices of each Service.
    slices: HashMap<ObjectKey, Collection>,
    /// The keys of the Kubernetes Services that shoal has created for Gateways, and a stamp of
    /// their last change.
    gateway_services: (BTreeSet<ObjectKey>, u64),
    kind_stamps: HashMap<ObjectKind, u64>,
    data: HashMap<ObjectKey, Arc<ObjectData>>,
    /// The collections that the API server refuses to list, by kind and namespace. They may have
    /// objects that are not here.
    unknown: BTreeSet<(ObjectKind, Arc<str>)>,
    clock: u64,
}

#[derive(Clone, Default)]
struct Collection {
    names: BTreeSet<Arc<str>>,
    stamp: u64,
}

/// The saved copy of the Kubernetes objects that a node starts with while its API server is down.
#[derive(Serialize, Deserialize)]
struct SavedObjects {
    format: u32,
    objects: Vec<Object>,
    data: Vec<(ObjectKey, Arc<ObjectData>)>,
}

const FORMAT: u32 = 1;

impl ObjectStore {
    /// Adds or replaces a Kubernetes object. If only its status has changed, its change stamp stays
    /// the same.
    pub fn put(&mut self, mut object: Object) {
        if let Some((known, _)) = self
            .objects
            .get_mut(object.key())
            .filter(|(known, _)| known.body == object.body)
        {
            object.body = Arc::clone(&known.body);
            *known = object;
            return;
        }

        let key = object.key().clone();

        // A Secret that was made anew has nothing of the old one.
        let data = if self
            .get(&key)
            .is_some_and(|known| known.body.uid == object.body.uid)
        {
            self.data.get(&key).cloned()
        } else {
            None
        };

        self.remove(&key);
        self.data.extend(data.map(|data| (key.clone(), data)));
        self.index(&object.body, true);
        self.objects.insert(key, (object, self.clock));
    }

    pub fn remove(&mut self, key: &ObjectKey) {
        self.data.remove(key);
        if let Some((object, _)) = self.objects.remove(key) {
            self.index(&object.body, false);
        }
    }

    pub fn retain(&mut self, is_kept: impl Fn(&ObjectKey) -> bool) {
        let others: Vec<ObjectKey> = self
            .objects
            .keys()
            .filter(|key| !is_kept(key))
            .cloned()
            .collect();
        for key in &others {
            self.remove(key);
        }
    }

    /// Replaces all Kubernetes objects of a kind with `listed`, in one namespace or, if that is
    /// empty, in all.
    pub fn replace(&mut self, kind: ObjectKind, namespace: &str, listed: Vec<Object>) {
        self.clock += u64::from(self.unknown.remove(&(kind, namespace.into())));
        let present: HashSet<&ObjectKey> = listed.iter().map(Object::key).collect();
        let gone: Vec<ObjectKey> = self
            .all(kind, namespace)
            .map(|body| body.key.clone())
            .filter(|key| !present.contains(key))
            .collect();
        for key in &gone {
            self.remove(key);
        }

        for object in listed {
            self.put(object);
        }
    }

    /// Records that the API server does not list this kind in this namespace. Objects that are
    /// already stored stay.
    pub fn set_unknown(&mut self, kind: ObjectKind, namespace: &str) {
        self.clock += u64::from(self.unknown.insert((kind, namespace.into())));
    }

    pub(super) fn is_unknown(&self, kind: ObjectKind, namespace: &str) -> bool {
        self.unknown
            .iter()
            .any(|(own_kind, own)| *own_kind == kind && (own.is_empty() || **own == *namespace))
    }

    /// Returns false if the API server has refused to list GatewayClasses, Gateways or HTTPRoutes.
    /// Otherwise an object of these kinds that is not in the store does not exist.
    pub(super) fn knows_gateway_api(&self) -> bool {
        !self
            .unknown
            .iter()
            .any(|(kind, _)| kind.is_core_of_gateway_api())
    }

    /// Whether the store has the data of a Secret or ConfigMap, even if it is from an older
    /// version.
    pub fn has_data(&self, key: &ObjectKey) -> bool {
        self.data.contains_key(key)
    }

    fn index(&mut self, body: &Body, is_present: bool) {
        self.clock += 1;
        let key = &body.key;
        let clock = self.clock;
        let change = |collection: &mut Collection| {
            collection.stamp = clock;
            if is_present {
                collection.names.insert(Arc::clone(&key.name))
            } else {
                collection.names.remove(&key.name)
            };

            collection.names.is_empty()
        };

        self.kind_stamps.insert(key.kind, clock);
        let place = (key.kind, Arc::clone(&key.namespace));
        if change(self.collections.entry(place.clone()).or_default()) {
            self.collections.remove(&place);
        }

        if key.kind == ObjectKind::EndpointSlice {
            let name = body
                .read::<EndpointSlice>()
                .unwrap_or_default()
                .service
                .into();
            let service = ObjectKey {
                kind: ObjectKind::Service,
                name,
                ..key.clone()
            };
            if change(self.slices.entry(service.clone()).or_default()) {
                self.slices.remove(&service);
            }
        }

        if key.kind == ObjectKind::Service
            && body
                .read::<Service>()
                .is_ok_and(|service| service.labels.contains_key(CLASS_LABEL))
        {
            let (services, stamp) = &mut self.gateway_services;
            *stamp = clock;
            if is_present {
                services.insert(key.clone())
            } else {
                services.remove(key)
            };
        }
    }

    /// Stores the fetched data of a Secret or ConfigMap.
    pub fn put_data(&mut self, key: &ObjectKey, data: ObjectData) {
        let Some((_, stamp)) = self.objects.get_mut(key) else {
            return;
        };

        self.clock += 1;
        *stamp = self.clock;
        let data = data.following(self.data.get(key).map(|earlier| &**earlier));
        self.data.insert(key.clone(), Arc::new(data));
    }

    /// Returns the `resourceVersion` of a Secret or ConfigMap if the data of that version has yet
    /// to be fetched.
    pub fn unfetched_version(&self, key: &ObjectKey) -> Option<&Arc<str>> {
        let version = &self.get(key)?.version;
        self.data
            .get(key)
            .is_none_or(|data| data.version != *version)
            .then_some(version)
    }

    pub(super) fn retain_data(&mut self, is_named: impl Fn(&ObjectKey) -> bool) {
        self.data.retain(|key, _| is_named(key));
    }

    /// Returns the store's change counter. It changes with every change to the Kubernetes objects
    /// that may affect their translation into configuration.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    pub fn get(&self, key: &ObjectKey) -> Option<&Object> {
        self.objects.get(key).map(|(object, _)| object)
    }

    pub(super) fn data(&self, key: &ObjectKey) -> Option<&ObjectData> {
        self.data.get(key).map(|data| &**data)
    }

    /// Returns the Kubernetes objects of a kind in a namespace, or in all namespaces if it is
    /// empty.
    pub(super) fn all(
        &self,
        kind: ObjectKind,
        namespace: &str,
    ) -> impl Iterator<Item = &Arc<Body>> {
        let first: Arc<str> = namespace.into();
        let is_wanted = move |(own_kind, own): &(ObjectKind, Arc<str>)| {
            *own_kind == kind && (namespace.is_empty() || **own == *namespace)
        };

        let collections = self
            .collections
            .range((kind, first)..)
            .take_while(move |(place, _)| is_wanted(place));
        collections
            .flat_map(move |((_, namespace), collection)| self.bodies(kind, namespace, collection))
    }

    fn bodies<'s>(
        &'s self,
        kind: ObjectKind,
        namespace: &'s Arc<str>,
        collection: &'s Collection,
    ) -> impl Iterator<Item = &'s Arc<Body>> {
        let key = move |name: &Arc<str>| ObjectKey {
            kind,
            namespace: Arc::clone(namespace),
            name: Arc::clone(name),
        };

        collection
            .names
            .iter()
            .filter_map(move |name| Some(&self.get(&key(name))?.body))
    }

    pub(super) fn slices_of<'s>(
        &'s self,
        service: &'s ObjectKey,
    ) -> impl Iterator<Item = &'s Arc<Body>> {
        self.slices
            .get(service)
            .into_iter()
            .flat_map(|slices| self.bodies(ObjectKind::EndpointSlice, &service.namespace, slices))
    }

    pub(super) fn gateway_services(&self) -> impl Iterator<Item = &Arc<Body>> {
        self.gateway_services
            .0
            .iter()
            .filter_map(|key| Some(&self.get(key)?.body))
    }

    /// Returns the store's change counter as of the last change to a Kubernetes object, or 0 if the
    /// object does not exist.
    pub(super) fn stamp(&self, key: &ObjectKey) -> u64 {
        self.objects.get(key).map_or(0, |(_, stamp)| *stamp)
    }

    /// Returns the store's change counter as of the last change to a Kubernetes kind in a namespace
    /// (in any, if that is empty), or 0 if there is no such collection.
    pub(super) fn collection_stamp(&self, kind: ObjectKind, namespace: &Arc<str>) -> u64 {
        if namespace.is_empty() {
            return self.kind_stamps.get(&kind).copied().unwrap_or_default();
        }
        self.collections
            .get(&(kind, Arc::clone(namespace)))
            .map_or(0, |collection| collection.stamp)
    }

    pub(super) fn pods_stamp(&self, service: &ObjectKey) -> (u64, u64) {
        (
            self.stamp(service),
            self.slices.get(service).map_or(0, |slices| slices.stamp),
        )
    }

    pub(super) fn gateway_services_stamp(&self) -> u64 {
        self.gateway_services.1
    }

    /// Returns a closure that serializes the store, which takes long and no longer needs the store.
    /// The copy includes the Secrets that objects name.
    pub fn copy(&self) -> impl FnOnce() -> Vec<u8> + Send + use<> {
        let is_kept = |object: &&Object| {
            !object.key().kind.has_data() || self.data.contains_key(object.key())
        };

        let without_status = |object: &Object| Object {
            status: Arc::default(),
            ..object.clone()
        };

        let objects = self
            .objects
            .values()
            .map(|(object, _)| object)
            .filter(is_kept)
            .map(without_status)
            .collect();
        let saved = SavedObjects {
            format: FORMAT,
            objects,
            data: self.data.clone().into_iter().collect(),
        };

        move || {
            let mut copy = Vec::with_capacity(saved.objects.iter().map(Object::size_in_copy).sum());
            serde_json::to_writer(&mut copy, &saved).expect("texts and bytes are JSON");
            copy
        }
    }

    /// Restores a store from a saved copy. Returns `None` if the copy is damaged or from a later
    /// release.
    pub fn of_copy(copy: &[u8]) -> Option<Self> {
        let saved = serde_json::from_slice::<SavedObjects>(copy)
            .ok()
            .filter(|saved| saved.format == FORMAT)?;
        let mut store = Self::default();
        for object in saved.objects {
            store.put(object);
        }

        store.data = saved.data.into_iter().collect();
        Some(store)
    }
}
