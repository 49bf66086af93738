//! Decides what a node writes to the Kubernetes API server, and when. There is no leader election.
//!
//! Each node compares the desired state with the observed state. The nodes are ranked for each
//! object: the first writes at once, and each further node waits five seconds longer and writes if
//! the object is still wrong. Every write names the `resourceVersion` that it replaces.
//! `node/src/objects/writer.rs` sends the writes.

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

const TAKEOVER: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(60);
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
    wish: Arc<str>,
}

impl Write {
    /// Returns the `resourceVersion` of the Kubernetes object that this write replaces. It is an
    /// empty string if the object does not exist.
    fn replaces(&self) -> Option<&str> {
        self.body["metadata"]["resourceVersion"]
            .as_str()
            .or(self.body["preconditions"]["resourceVersion"].as_str())
            .or(Some(""))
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

#[derive(Default)]
pub struct WritePlan {
    /// The Kubernetes objects with a desired state, in the order in which they are written.
    wishes: Vec<(ObjectKey, Progress)>,
    positions: HashMap<ObjectKey, usize>,
}

struct Progress {
    wish: Arc<str>,
    /// The `resourceVersion` that the Kubernetes object had when it was last compared with its
    /// desired state.
    compared: Option<Arc<str>>,
    /// The Kubernetes `resourceVersion` that this node's write produced. It counts as correct, even
    /// if an older CRD dropped fields from it.
    written: Option<Arc<str>>,
    /// Since when and how the object differs from its desired state. `None` while it does not.
    wrong: Option<(Instant, Difference)>,
    /// The number of writes of this desired state. Writes back off, so that nodes which disagree do
    /// not flood the API server.
    attempts: u32,
    written_at: Option<Instant>,
}

impl WritePlan {
    pub fn set_wishes(&mut self, wishes: Vec<(ObjectKey, Arc<str>)>) {
        let mut earlier: Vec<_> = std::mem::take(&mut self.wishes)
            .into_iter()
            .map(|(_, progress)| Some(progress))
            .collect();
        let positions =
            std::mem::replace(&mut self.positions, HashMap::with_capacity(wishes.len()));
        self.wishes.reserve_exact(wishes.len());

        for (key, wish) in wishes {
            if self.positions.contains_key(&key) {
                continue;
            }

            let progress = match positions
                .get(&key)
                .and_then(|position| earlier[*position].take())
            {
                Some(known) if Arc::ptr_eq(&known.wish, &wish) || known.wish == wish => known,
                Some(known) => Progress {
                    wish,
                    compared: None,
                    written: None,
                    attempts: 0,
                    ..known
                },
                None => Progress {
                    wish,
                    compared: None,
                    written: None,
                    wrong: None,
                    attempts: 0,
                    written_at: None,
                },
            };

            self.positions.insert(key.clone(), self.wishes.len());
            self.wishes.push((key, progress));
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
        let time = jiff::Timestamp::try_from(wall)
            .unwrap_or_default()
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string();

        let mut writes = Vec::new();
        let mut next = None::<Instant>;
        for (key, progress) in &mut self.wishes {
            let present = store.get(key);
            let version = present.map_or("", |object| &object.version);
            let mut write = None;
            if progress.compared.as_deref() != Some(version) {
                let is_own_write =
                    !version.is_empty() && progress.written.as_deref() == Some(version);
                write = if is_own_write {
                    None
                } else {
                    compare(key, &progress.wish, present, (controller, &time))
                };

                progress.compared = Some(
                    present
                        .map(|object| Arc::clone(&object.version))
                        .unwrap_or_default(),
                );

                let since = progress.wrong.take().map_or(now, |(since, _)| since);
                progress.wrong = write.as_ref().map(|(_, difference)| (since, *difference));
            }

            let Some((since, difference)) = progress.wrong else {
                continue;
            };
            let Some(rank) =
                rank(key).filter(|rank| difference == Difference::Meaning || *rank == 0)
            else {
                continue;
            };

            let least = if matches!(key.kind, ObjectKind::Gateway | ObjectKind::ListenerSet) {
                GATEWAY_PAUSE
            } else {
                Duration::ZERO
            };

            let pause = if progress.attempts == 0 {
                least
            } else {
                (RETRY_MIN * (1 << (progress.attempts - 1).min(8))).clamp(least, RETRY_MAX)
            };

            let due =
                (since + TAKEOVER * rank).max(progress.written_at.map_or(since, |at| at + pause));
            if due > now || writes.len() == max {
                next = Some(next.map_or(due, |next| next.min(due)));
                continue;
            }

            (progress.attempts, progress.written_at) = (progress.attempts + 1, Some(now));
            writes.extend(
                write
                    .or_else(|| compare(key, &progress.wish, present, (controller, &time)))
                    .map(|(write, _)| write),
            );
        }

        (writes, next)
    }

    pub fn finish(&mut self, write: &Write, result: WriteResult) {
        let Some((_, progress)) = self
            .positions
            .get(&write.key)
            .map(|position| &mut self.wishes[*position])
        else {
            return;
        };

        // The wish has changed while the write was on its way.
        if progress.wish != write.wish {
            return;
        }

        match result {
            // What the watch shows next is compared again.
            WriteResult::Done(version) => {
                let is_outdated = progress.compared.as_deref() != write.replaces()
                    && progress.compared.as_ref() != Some(&version);
                if !is_outdated {
                    progress.wrong = None;
                }

                progress.written = Some(version);
                if write.key.kind == ObjectKind::Service && write.method == WriteMethod::Create {
                    // It may be gone again before the node has looked.
                    progress.compared = None;
                }
            }
            WriteResult::Outdated if write.key.kind == ObjectKind::Event => progress.wrong = None,
            WriteResult::Outdated | WriteResult::Failed => {}
        }
    }
}

/// Compares a Kubernetes object with its desired state `text`, and returns the write that corrects
/// it. `None` if none is needed.
fn compare(
    key: &ObjectKey,
    text: &Arc<str>,
    present: Option<&Object>,
    (controller, now): (&str, &str),
) -> Option<(Write, Difference)> {
    let mut wish: Value = serde_json::from_str(text).ok()?;
    let write = |method, path, body| Write {
        key: key.clone(),
        method,
        path,
        body,
        wish: Arc::clone(text),
    };

    let write = match (key.kind, present) {
        (ObjectKind::Event, _) => {
            (wish["firstTimestamp"], wish["lastTimestamp"]) = (now.into(), now.into());
            write(WriteMethod::Create, key.kind.path(&key.namespace), wish)
        }
        (ObjectKind::Service, None) if wish.is_null() => return None,
        (ObjectKind::Service, None) => {
            wish["metadata"]["name"] = (*key.name).into();
            write(WriteMethod::Create, key.kind.path(&key.namespace), wish)
        }
        (ObjectKind::Service, Some(present)) if wish.is_null() => write(
            WriteMethod::Delete,
            key.path(),
            json!({ "preconditions": { "resourceVersion": present.version } }),
        ),
        (ObjectKind::Service, Some(present)) => {
            let mut patch = service_patch(&wish, &present.body.value())?;
            patch["metadata"]["resourceVersion"] = (*present.version).into();
            write(WriteMethod::Patch, key.path(), patch)
        }
        (ObjectKind::ConfigMap, None) if wish["metadata"]["resourceVersion"].is_null() => {
            write(WriteMethod::Create, key.kind.path(&key.namespace), wish)
        }
        // The wish was made from one version, and must not replace a later one.
        (ObjectKind::ConfigMap, Some(present))
            if wish["metadata"]["resourceVersion"] != *present.version =>
        {
            return None;
        }
        (ObjectKind::ConfigMap, Some(_)) => write(WriteMethod::Patch, key.path(), wish),
        (_, None) => return None,
        (_, Some(present)) => {
            let writer = Writer {
                controller,
                generation: present.body.generation,
                now,
            };
            let (status, difference) = writer.merge(
                &wish,
                &serde_json::from_str(&present.status).unwrap_or_default(),
            );

            let body =
                json!({ "metadata": { "resourceVersion": present.version }, "status": status });
            return (difference != Difference::None).then(|| {
                (
                    write(WriteMethod::Patch, format!("{}/status", key.path()), body),
                    difference,
                )
            });
        }
    };

    Some((write, Difference::Meaning))
}
