//! Fetches the Secrets and ConfigMaps that Kubernetes objects refer to, and finds out whether they
//! have certificates.

use crate::watch::Change;
use base64::{Engine, engine::general_purpose::STANDARD};
use cluster::{World, lock, log, offload};
use futures_util::future::join_all;
use outbound::kubernetes::{ApiError, ApiSession, KubernetesApi};
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use translate::objects::{DEFAULTS_KEY, ObjectData, ObjectKey, ObjectKind, defaults_of_definition};

/// The limit on concurrent requests for Secrets and ConfigMaps.
const LANES: usize = 4;
const RETRY_WAIT: Duration = Duration::from_secs(2);

pub(super) struct Fetcher {
    api: Arc<KubernetesApi>,
    failed: Mutex<HashMap<ObjectKey, Failure>>,
}

struct Failure {
    retry_at: Instant,
    /// Whether the API server has refused access. Otherwise it has not answered.
    is_forbidden: bool,
}

impl Fetcher {
    pub(super) fn new(api: Arc<KubernetesApi>) -> Self {
        Self {
            api,
            failed: Mutex::default(),
        }
    }

    /// Fetches the wanted Secrets and ConfigMaps. One that cannot be fetched keeps its known
    /// content.
    pub(super) async fn fetch(
        &self,
        mut wanted: Vec<(ObjectKey, Arc<str>)>,
        world: &Arc<dyn World>,
    ) -> Vec<Change> {
        {
            let now = world.now();
            let mut failed = lock(&self.failed);
            failed.retain(|key, _| wanted.iter().any(|(other, _)| other == key));
            wanted.retain(|(key, _)| {
                failed
                    .get(key)
                    .is_none_or(|failure| failure.retry_at <= now)
            });
        }

        let lanes = wanted
            .chunks(wanted.len().div_ceil(LANES).max(1))
            .map(|lane| self.fetch_in_turn(lane, world));
        join_all(lanes).await.into_iter().flatten().collect()
    }

    async fn fetch_in_turn(
        &self,
        wanted: &[(ObjectKey, Arc<str>)],
        world: &Arc<dyn World>,
    ) -> Vec<Change> {
        let mut session = ApiSession::new(self.api.clone());
        let mut fetched = Vec::new();
        let mut is_away = false;
        for (key, version) in wanted {
            // An API server that is away would otherwise take its timeout for each.
            let answer = if is_away {
                None
            } else {
                Some(session.get(&key.path()).await)
            };

            match answer {
                Some(Ok(object)) => {
                    let (kind, version) = (key.kind, version.clone());
                    fetched.push(Change::Data(
                        key.clone(),
                        offload(&**world, move || read(kind, &object, version)).await,
                    ));
                    lock(&self.failed).remove(key);
                }
                Some(Err(error)) if error.is_not_found() => {
                    fetched.push(Change::Gone(key.clone(), version.clone()));
                    lock(&self.failed).remove(key);
                }
                failed => {
                    let error = failed.and_then(Result::err);
                    is_away = !error.as_ref().is_some_and(ApiError::is_forbidden);

                    let earlier = lock(&self.failed).insert(
                        key.clone(),
                        Failure {
                            retry_at: world.now() + RETRY_WAIT,
                            is_forbidden: !is_away,
                        },
                    );

                    if let Some(error) = error
                        && earlier.is_none()
                    {
                        log!(
                            world.log(),
                            Warn,
                            Kubernetes,
                            "cannot read {key}, using the last known version: {error}"
                        );
                    }
                }
            }
        }

        fetched
    }

    pub(super) fn next_attempt(&self) -> Option<Instant> {
        lock(&self.failed)
            .values()
            .map(|failure| failure.retry_at)
            .min()
    }

    /// Returns the Secrets and ConfigMaps for which the API server has given neither the content
    /// nor a refusal.
    pub(super) fn unanswered(&self) -> Vec<ObjectKey> {
        lock(&self.failed)
            .iter()
            .filter(|(_, failure)| !failure.is_forbidden)
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// Reads the data of a Secret, ConfigMap or CRD. `version` is the one that the watch has shown. The
/// object is at least as new.
fn read(kind: ObjectKind, object: &Value, version: Arc<str>) -> ObjectData {
    let mut files = BTreeMap::<String, Arc<[u8]>>::new();
    if kind == ObjectKind::CustomResourceDefinition {
        files.insert(DEFAULTS_KEY.into(), defaults_of_definition(object).into());
    }

    for (field, is_encoded) in [("data", kind == ObjectKind::Secret), ("binaryData", true)] {
        for (key, text) in object[field]
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(key, text)| Some((key, text.as_str()?)))
        {
            let content = if is_encoded {
                STANDARD.decode(text).ok()
            } else {
                Some(text.as_bytes().to_vec())
            };
            files.extend(content.map(|content| (key.clone(), content.into())));
        }
    }

    let read = |path: &std::path::Path| {
        let content = path.to_str().and_then(|key| files.get(key));
        content
            .map(|content| content.to_vec())
            .ok_or_else(|| std::io::Error::other("key not found"))
    };

    let pair_problem = tls::check_key_pair("tls.crt".as_ref(), "tls.key".as_ref(), &read)
        .err()
        .map(|error| error.to_string());
    let authorities_problem = tls::check_authorities("ca.crt".as_ref(), &read)
        .err()
        .map(|error| error.to_string());

    ObjectData {
        version,
        files,
        pair_problem,
        authorities_problem,
        ..ObjectData::default()
    }
}
