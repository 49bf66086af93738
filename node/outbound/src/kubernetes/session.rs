//! Sends consecutive requests to the Kubernetes API server over one keep-alive connection.

use super::{ApiConnection, ApiError, KubernetesApi, RESPONSE_MAX, TIMEOUT, answer};
use crate::http_client::{BodyLimit, HttpClientError, KeptConnection};
use http::{HeaderValue, Method, header};
use serde_json::Value;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a connection to the Kubernetes API server is reused before the service account's token
/// is read again. This is also less than proxies let a connection be idle.
const AGE_MAX: Duration = Duration::from_secs(30);

const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

pub struct ApiSession {
    api: Arc<KubernetesApi>,
    open: Option<(ApiConnection, KeptConnection, Instant)>,
}

impl ApiSession {
    pub fn new(api: Arc<KubernetesApi>) -> Self {
        Self { api, open: None }
    }

    pub async fn get(&mut self, path: &str) -> Result<Value, ApiError> {
        self.list(path, false).await
    }

    /// Sends a GET request for a list. With `only_metadata`, the Kubernetes objects come without
    /// their content.
    pub async fn list(&mut self, path: &str, only_metadata: bool) -> Result<Value, ApiError> {
        self.exchange(Method::GET, path, None, only_metadata).await
    }

    /// Sends a Kubernetes object to the API server. A PATCH is a merge patch.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        object: &Value,
    ) -> Result<Value, ApiError> {
        self.exchange(method, path, Some(object), false).await
    }

    async fn exchange(
        &mut self,
        method: Method,
        path: &str,
        object: Option<&Value>,
        only_metadata: bool,
    ) -> Result<Value, ApiError> {
        let world = &*self.api.world;
        let now = self.api.world.now();
        let kept = self.open.take().filter(|(_, connection, since)| {
            connection.is_open() && now.saturating_duration_since(*since) < AGE_MAX
        });
        let (prepared, mut connection, since) = match kept {
            Some(kept) => kept,
            None => {
                let prepared = self.api.prepare().await?;
                let connection = prepared
                    .target()
                    .keep_open(world, TIMEOUT)
                    .await
                    .map_err(ApiError::Http)?;
                (prepared, connection, now)
            }
        };

        let mut request = prepared.request(method, path, object)?;
        if only_metadata {
            request
                .headers_mut()
                .insert(header::ACCEPT, HeaderValue::from_static(METADATA_LIST));
        }

        let sent = tokio::time::timeout(
            TIMEOUT,
            connection.send(request, BodyLimit::Whole(RESPONSE_MAX)),
        )
        .await;
        let response = sent
            .unwrap_or(Err(HttpClientError::TimedOut))
            .map_err(ApiError::Http)?;
        self.open = Some((prepared, connection, since));

        answer(&response)
    }
}
