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
    /// Each object, with the stamp of its last change.
    objects: HashMap<ObjectKey, (Object, u64)>,
    /// The collections of Kubernetes objects, by kind and namespace.
    collections: BTreeMap<(ObjectKind, Arc<str>), Collection>,
    /// The EndpointSlices of each Service.
    slices: HashMap<ObjectKey, Collection>,
    /// The Kubernetes Services that shoal has created for Gateways.
    gateway_services: BTreeSet<ObjectKey>,
    gateway_services_stamp: u64,
    /// The stamp of the last change to any object of a kind.
    kind_stamps: HashMap<ObjectKind, u64>,
    /// The content of Secrets and ConfigMaps. It is fetched only for those that other objects name.
    data: HashMap<ObjectKey, Arc<ObjectData>>,
    /// The collections that the API server refuses to list, by kind and namespace. They may have
    /// objects that are not here.
    unknown: BTreeSet<(ObjectKind, Arc<str>)>,
    /// Counts the changes. A stamp is its value at the time of a change.
    clock: u64,
}

#[derive(Clone, Default)]
struct Collection {
    names: BTreeSet<Arc<str>>,
    stamp: u64,
}

/// What has happened to an object. One that is replaced is removed, and then added.
#[derive(Clone, Copy)]
enum Change {
    Added,
    Removed,
}

impl Collection {
    fn update(&mut self, name: &Arc<str>, change: Change, stamp: u64) {
        self.stamp = stamp;
        match change {
            Change::Added => self.names.insert(Arc::clone(name)),
            Change::Removed => self.names.remove(name),
        };
    }
}

/// The saved copy of the Kubernetes objects that a node starts with while its API server is down.
#[derive(Serialize, Deserialize)]
struct SavedObjects {
    format: u32,
    objects: Vec<Object>,
    data: Vec<(ObjectKey, Arc<ObjectData>)>,
}

/// The version of the layout of [`SavedObjects`].
const FORMAT: u32 = 1;

impl ObjectStore {
    /// Adds or replaces a Kubernetes object. If only its status has changed, its change stamp stays
    /// the same.
    pub fn put(&mut self, mut object: Object) {
        if let Some((known, _)) = self.objects.get_mut(object.key())
            && known.body == object.body
        {
            // Translations recognise an unchanged body by its address, so the old `Arc` stays.
            object.body = Arc::clone(&known.body);
            *known = object;
            return;
        }

        let key = object.key().clone();
        let is_same_object = self
            .get(&key)
            .is_some_and(|known| known.body.uid == object.body.uid);
        let data = self.data.remove(&key);
        self.remove(&key);

        // A Secret that was deleted and created again does not inherit the data of the old one.
        if is_same_object && let Some(data) = data {
            self.data.insert(key.clone(), data);
        }

        self.index(&object.body, Change::Added);
        self.objects.insert(key, (object, self.clock));
    }

    pub fn remove(&mut self, key: &ObjectKey) {
        self.data.remove(key);
        if let Some((object, _)) = self.objects.remove(key) {
            self.index(&object.body, Change::Removed);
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
        if self.unknown.remove(&(kind, namespace.into())) {
            self.clock += 1;
        }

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
        if self.unknown.insert((kind, namespace.into())) {
            self.clock += 1;
        }
    }

    /// Whether the API server refuses to list this kind in this namespace, or in all namespaces.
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

    /// Advances the clock, and enters an added or removed object in all indexes.
    fn index(&mut self, body: &Body, change: Change) {
        self.clock += 1;
        let key = &body.key;
        self.kind_stamps.insert(key.kind, self.clock);

        let place = (key.kind, Arc::clone(&key.namespace));
        let collection = self.collections.entry(place.clone()).or_default();
        collection.update(&key.name, change, self.clock);
        if collection.names.is_empty() {
            self.collections.remove(&place);
        }

        match key.kind {
            ObjectKind::EndpointSlice => self.index_slice(body, change),
            ObjectKind::Service => self.index_service(body, change),
            _ => {}
        }
    }

    fn index_slice(&mut self, body: &Body, change: Change) {
        let slice: EndpointSlice = body.read().unwrap_or_default();
        let service = ObjectKey {
            kind: ObjectKind::Service,
            name: slice.service.into(),
            ..body.key.clone()
        };

        let slices = self.slices.entry(service.clone()).or_default();
        slices.update(&body.key.name, change, self.clock);
        if slices.names.is_empty() {
            self.slices.remove(&service);
        }
    }

    fn index_service(&mut self, body: &Body, change: Change) {
        let service: Service = body.read().unwrap_or_default();
        if !service.labels.contains_key(CLASS_LABEL) {
            return;
        }

        self.gateway_services_stamp = self.clock;
        match change {
            Change::Added => self.gateway_services.insert(body.key.clone()),
            Change::Removed => self.gateway_services.remove(&body.key),
        };
    }

    /// Stores the fetched data of a Secret or ConfigMap.
    pub fn put_data(&mut self, key: &ObjectKey, data: ObjectData) {
        let Some((_, stamp)) = self.objects.get_mut(key) else {
            return;
        };

        self.clock += 1;
        *stamp = self.clock;
        let data = data.following(self.data(key));
        self.data.insert(key.clone(), Arc::new(data));
    }

    /// Returns the `resourceVersion` of a Secret or ConfigMap if the data of that version has yet
    /// to be fetched.
    pub fn unfetched_version(&self, key: &ObjectKey) -> Option<&Arc<str>> {
        let version = &self.get(key)?.version;
        let is_fetched = self.data(key).is_some_and(|data| data.version == *version);
        (!is_fetched).then_some(version)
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
        // The empty namespace sorts first, so the range then starts with the first of this kind.
        self.collections
            .range((kind, Arc::from(namespace))..)
            .take_while(move |((own_kind, own_namespace), _)| {
                *own_kind == kind && (namespace.is_empty() || **own_namespace == *namespace)
            })
            .flat_map(move |((_, namespace), collection)| self.bodies(kind, namespace, collection))
    }

    fn bodies<'s>(
        &'s self,
        kind: ObjectKind,
        namespace: &'s Arc<str>,
        collection: &'s Collection,
    ) -> impl Iterator<Item = &'s Arc<Body>> {
        collection.names.iter().filter_map(move |name| {
            let key = ObjectKey {
                kind,
                namespace: Arc::clone(namespace),
                name: Arc::clone(name),
            };
            Some(&self.get(&key)?.body)
        })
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

    /// Returns the stamps of a Service and of its EndpointSlices, which together decide its pods.
    pub(super) fn pods_stamp(&self, service: &ObjectKey) -> (u64, u64) {
        (
            self.stamp(service),
            self.slices.get(service).map_or(0, |slices| slices.stamp),
        )
    }

    pub(super) fn gateway_services_stamp(&self) -> u64 {
        self.gateway_services_stamp
    }

    /// Returns a closure that serializes a snapshot of the store. Serializing takes long, and the
    /// closure can do it without borrowing the store. Of Secrets and ConfigMaps, the copy has only
    /// those that objects name, with their data.
    pub fn copy(&self) -> impl FnOnce() -> Vec<u8> + Send + use<> {
        let mut objects = Vec::new();
        for (key, (object, _)) in &self.objects {
            if !key.kind.has_data() || self.has_data(key) {
                objects.push(Object {
                    status: Arc::default(),
                    ..object.clone()
                });
            }
        }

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
    pub fn from_copy(copy: &[u8]) -> Option<Self> {
        let saved: SavedObjects = serde_json::from_slice(copy).ok()?;
        if saved.format != FORMAT {
            return None;
        }

        let mut store = Self::default();
        for object in saved.objects {
            store.put(object);
        }

        store.data = saved.data.into_iter().collect();
        Some(store)
    }
}
