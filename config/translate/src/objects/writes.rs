//! Decides what a node writes to the Kubernetes API server, and when. There is no leader election.
//!
//! Each node compares the desired state with the observed state. The nodes are ranked for each
//! object: the first writes at once, and each further node waits five seconds longer and writes if
//! the object is still wrong. Every write names the `resourceVersion` that it replaces.
//! `node/kubernetes/src/writer.rs` sends the writes.

use super::{
    Object, ObjectKey, ObjectKind, ObjectStore,
    gateways::service_patch,
    status::{Difference, Writer},
};
use serde_json::{Value, json};
use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

/// How much longer each node waits than the one ranked before it.
const TAKEOVER: Duration = Duration::from_secs(5);
/// The pause before a write is repeated. It doubles with each attempt, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(60);
const RETRY_DOUBLINGS_MAX: u32 = 8;
/// The pause between writes of a Gateway's status, whose `attachedRoutes` changes with every route.
const GATEWAY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteMethod {
    Create,
    /// Updates the Kubernetes object with a JSON merge patch.
    Patch,
    Delete,
}

#[derive(Debug)]
pub struct Write {
    pub key: ObjectKey,
    pub method: WriteMethod,
    pub path: String,
    pub body: Value,
    /// The desired state, as JSON, that this write to the Kubernetes API is made for.
    desired: Arc<str>,
}

impl Write {
    /// Returns the `resourceVersion` of the Kubernetes object that this write replaces. It is an
    /// empty string if the object does not exist.
    fn replaces(&self) -> &str {
        let of_patch = self.body["metadata"]["resourceVersion"].as_str();
        let of_delete = self.body["preconditions"]["resourceVersion"].as_str();
        of_patch.or(of_delete).unwrap_or_default()
    }
}

pub enum WriteResult {
    /// The write succeeded. Holds the object's new `resourceVersion`.
    Done(Arc<str>),
    /// The write was refused because the Kubernetes object was changed, deleted or created in the
    /// meantime. The watch on the API server will deliver that change.
    Outdated,
    Failed,
}

/// The desired state of each object, and how far this node has got with writing it.
#[derive(Default)]
pub struct WritePlan {
    /// The Kubernetes objects with a desired state, in the order in which they are written.
    objects: Vec<(ObjectKey, Progress)>,
    /// The index of each object in `objects`.
    positions: HashMap<ObjectKey, usize>,
}

/// The desired state of one object, as JSON, and what this node has seen and written of it.
struct Progress {
    desired: Arc<str>,
    /// The `resourceVersion` that the Kubernetes object had when it was last compared with its
    /// desired state, or an empty string if it did not exist. `None` if a comparison is due.
    compared: Option<Arc<str>>,
    /// The `resourceVersion` that this node's write produced. That version counts as correct
    /// without a comparison. An older CRD drops fields that it does not know, and the node would
    /// otherwise write them again and again.
    written: Option<Arc<str>>,
    /// `None` while the object has its desired state.
    mismatch: Option<Mismatch>,
    /// The number of writes of this desired state. Writes back off, so that nodes which disagree do
    /// not flood the API server.
    attempts: u32,
    written_at: Option<Instant>,
}

/// Since when and how an object differs from its desired state.
#[derive(Clone, Copy)]
struct Mismatch {
    since: Instant,
    difference: Difference,
}

impl Progress {
    fn new(desired: Arc<str>) -> Self {
        Self {
            desired,
            compared: None,
            written: None,
            mismatch: None,
            attempts: 0,
            written_at: None,
        }
    }

    /// Starts again if the desired state has changed. The times that delay the next write stay.
    fn with_desired(self, desired: Arc<str>) -> Self {
        if Arc::ptr_eq(&self.desired, &desired) || self.desired == desired {
            return self;
        }

        Self {
            mismatch: self.mismatch,
            written_at: self.written_at,
            ..Self::new(desired)
        }
    }

    /// Compares an object with its desired state and updates `mismatch`, unless this version of it
    /// was compared before. If it finds a difference, it returns the correcting write, which saves
    /// building it again.
    fn observe(&mut self, comparison: &Comparison<'_>, now: Instant) -> Option<Write> {
        let version = comparison.present.map_or("", |object| &object.version);
        if self.compared.as_deref() == Some(version) {
            return None;
        }
        self.compared = Some(match comparison.present {
            Some(object) => Arc::clone(&object.version),
            None => Arc::default(),
        });

        let earlier = self.mismatch.take();
        let is_own_write = !version.is_empty() && self.written.as_deref() == Some(version);
        if is_own_write {
            return None;
        }

        let (write, difference) = comparison.correction(&self.desired)?;
        let since = earlier.map_or(now, |mismatch| mismatch.since);
        self.mismatch = Some(Mismatch { since, difference });
        Some(write)
    }

    /// Records that `write` has succeeded, and has given the object this `version`.
    fn record_success(&mut self, write: &Write, version: Arc<str>) {
        // The watch may already have delivered a version from another writer. The result of
        // comparing that version is newer than this write, so it stands.
        let compared = self.compared.as_deref();
        let is_latest_change = compared == Some(write.replaces()) || compared == Some(&*version);
        if is_latest_change {
            self.mismatch = None;
        }

        self.written = Some(version);
        if write.key.kind == ObjectKind::Service && write.method == WriteMethod::Create {
            // The Service may be deleted again before this node has seen it. It would then look
            // unchanged, as missing, so the next comparison must not be skipped.
            self.compared = None;
        }
    }

    /// Returns when the node of this `rank` may write an object that has been wrong `since` then.
    fn due_at(&self, kind: ObjectKind, since: Instant, rank: u32) -> Instant {
        let own_turn = since + TAKEOVER * rank;
        let Some(written_at) = self.written_at else {
            return own_turn;
        };

        let pause_min = match kind {
            ObjectKind::Gateway | ObjectKind::ListenerSet => GATEWAY_PAUSE,
            _ => Duration::ZERO,
        };
        let backoff = match self.attempts {
            0 => Duration::ZERO,
            attempts => RETRY_MIN * 2_u32.pow((attempts - 1).min(RETRY_DOUBLINGS_MAX)),
        };

        own_turn.max(written_at + backoff.clamp(pause_min, RETRY_MAX))
    }
}

impl WritePlan {
    /// Replaces the desired state of all objects. Of two entries for one object, the first counts.
    pub fn set_desired_states(&mut self, states: Vec<(ObjectKey, Arc<str>)>) {
        let mut earlier: HashMap<ObjectKey, Progress> =
            std::mem::take(&mut self.objects).into_iter().collect();
        self.positions = HashMap::with_capacity(states.len());
        self.objects.reserve_exact(states.len());

        for (key, desired) in states {
            if self.positions.contains_key(&key) {
                continue;
            }

            let progress = match earlier.remove(&key) {
                Some(known) => known.with_desired(desired),
                None => Progress::new(desired),
            };
            self.positions.insert(key.clone(), self.objects.len());
            self.objects.push((key, progress));
        }
    }

    /// Returns up to `max` writes to the Kubernetes API that are due, and when the next one is.
    /// `rank` gives this node's position among the writers of an object, from 0, or `None` while a
    /// write of that object is in flight.
    pub fn due(
        &mut self,
        (store, controller): (&ObjectStore, &str),
        rank: &dyn Fn(&ObjectKey) -> Option<u32>,
        (now, wall): (Instant, SystemTime),
        max: usize,
    ) -> (Vec<Write>, Option<Instant>) {
        let timestamp = jiff::Timestamp::try_from(wall)
            .unwrap_or_default()
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string();

        let mut writes = Vec::new();
        let mut next_due: Option<Instant> = None;
        for (key, progress) in &mut self.objects {
            let comparison = Comparison {
                key,
                present: store.get(key),
                controller,
                timestamp: &timestamp,
            };
            let fresh_write = progress.observe(&comparison, now);

            let Some(mismatch) = progress.mismatch else {
                continue;
            };
            let Some(rank) = rank(key) else {
                continue;
            };

            // Only the first node corrects a mere difference of wording. Messages change between
            // releases, so the nodes would otherwise overwrite each other during an upgrade.
            if rank > 0 && mismatch.difference != Difference::Meaning {
                continue;
            }

            let due = progress.due_at(key.kind, mismatch.since, rank);
            if due > now || writes.len() == max {
                next_due = Some(next_due.unwrap_or(due).min(due));
                continue;
            }

            progress.attempts += 1;
            progress.written_at = Some(now);

            // `observe` has built the write only if it compared the object in this call.
            if let Some(write) = fresh_write {
                writes.push(write);
            } else if let Some((write, _)) = comparison.correction(&progress.desired) {
                writes.push(write);
            }
        }

        (writes, next_due)
    }

    /// Records the result of a write that [`Self::due`] has returned.
    pub fn finish(&mut self, write: &Write, result: WriteResult) {
        let Some(position) = self.positions.get(&write.key) else {
            return;
        };
        let (_, progress) = &mut self.objects[*position];

        // The desired state has changed while the write was in flight.
        if progress.desired != write.desired {
            return;
        }

        match result {
            WriteResult::Done(version) => progress.record_success(write, version),
            // The Event exists already, because another node has created it.
            WriteResult::Outdated if write.key.kind == ObjectKind::Event => {
                progress.mismatch = None
            }
            WriteResult::Outdated | WriteResult::Failed => {}
        }
    }
}

/// The observed state of one object, to be compared with its desired state.
struct Comparison<'a> {
    key: &'a ObjectKey,
    present: Option<&'a Object>,
    controller: &'a str,
    /// The current time in RFC 3339 format.
    timestamp: &'a str,
}

/// A request to the API server that corrects an object.
struct Request {
    method: WriteMethod,
    path: String,
    body: Value,
    difference: Difference,
}

impl Comparison<'_> {
    /// Returns the write that gives the object its `desired` state, or `None` if none is needed.
    fn correction(&self, desired: &Arc<str>) -> Option<(Write, Difference)> {
        let state: Value = serde_json::from_str(desired).ok()?;
        let request = match self.key.kind {
            ObjectKind::Event => self.create_event(state),
            ObjectKind::Service => self.correct_service(state)?,
            ObjectKind::ConfigMap => self.correct_config_map(state)?,
            _ => self.correct_status(&state)?,
        };

        let write = Write {
            key: self.key.clone(),
            method: request.method,
            path: request.path,
            body: request.body,
            desired: Arc::clone(desired),
        };
        Some((write, request.difference))
    }

    fn create_event(&self, mut event: Value) -> Request {
        event["firstTimestamp"] = self.timestamp.into();
        event["lastTimestamp"] = self.timestamp.into();
        self.request(WriteMethod::Create, event)
    }

    /// A `desired` state of `null` means that the Service should not exist.
    fn correct_service(&self, mut desired: Value) -> Option<Request> {
        match self.present {
            None if desired.is_null() => None,
            None => {
                desired["metadata"]["name"] = (*self.key.name).into();
                Some(self.request(WriteMethod::Create, desired))
            }
            Some(present) if desired.is_null() => {
                let options = json!({ "preconditions": { "resourceVersion": present.version } });
                Some(self.request(WriteMethod::Delete, options))
            }
            Some(present) => {
                let mut patch = service_patch(&desired, &present.body.value())?;
                patch["metadata"]["resourceVersion"] = (*present.version).into();
                Some(self.request(WriteMethod::Patch, patch))
            }
        }
    }

    /// The `desired` ConfigMap names the `resourceVersion` that it was computed from. Nothing is
    /// written if the present one has another version, because it would overwrite later changes.
    fn correct_config_map(&self, desired: Value) -> Option<Request> {
        let made_from = &desired["metadata"]["resourceVersion"];
        let method = match self.present {
            None if made_from.is_null() => WriteMethod::Create,
            Some(present) if *made_from == *present.version => WriteMethod::Patch,
            _ => return None,
        };

        Some(self.request(method, desired))
    }

    fn correct_status(&self, desired: &Value) -> Option<Request> {
        let present = self.present?;
        let writer = Writer {
            controller: self.controller,
            generation: present.body.generation,
            now: self.timestamp,
        };
        let present_status = serde_json::from_str(&present.status).unwrap_or_default();
        let (status, difference) = writer.merge(desired, &present_status);
        if difference == Difference::None {
            return None;
        }

        let key = self.key;
        let collection = key.kind.path_in(present.api_version(), &key.namespace);
        Some(Request {
            method: WriteMethod::Patch,
            path: format!("{collection}/{}/status", key.name),
            body: json!({ "metadata": { "resourceVersion": present.version }, "status": status }),
            difference,
        })
    }

    /// Returns a request for the object itself, as opposed to its status.
    fn request(&self, method: WriteMethod, body: Value) -> Request {
        let path = match method {
            WriteMethod::Create => self.key.kind.path(&self.key.namespace),
            WriteMethod::Patch | WriteMethod::Delete => self.key.path(),
        };

        Request {
            method,
            path,
            body,
            difference: Difference::Meaning,
        }
    }
}
