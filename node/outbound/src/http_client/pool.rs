//! Keeps the connections to an issuer open between the calls that callers' requests cause.

use super::{FetchOptions, HttpClientError, HttpResponse, HttpTarget, KeptConnection};
use bytes::Bytes;
use cluster::{World, lock};
use http::{HeaderValue, Request};
use http_body_util::Full;
use std::{
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::time::timeout;

const IDLE_CONNECTIONS_MAX: usize = 32;

/// How long an unused connection is trusted. Firewalls drop idle ones without a word.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// After this long a connection is replaced, so that a change in DNS takes effect.
const AGE_MAX: Duration = Duration::from_secs(5 * 60);

/// Only for requests that may be sent twice.
#[derive(Default)]
pub struct ConnectionPool {
    /// The most recently used one comes last.
    idle: Mutex<Vec<PooledConnection>>,
}

struct PooledConnection {
    connection: KeptConnection,
    authority: HeaderValue,
    is_tls: bool,
    opened: Instant,
    used: Instant,
}

impl ConnectionPool {
    pub(super) async fn send(
        &self,
        target: &HttpTarget<'_>,
        world: &dyn World,
        request: Request<Full<Bytes>>,
        options: &FetchOptions<'_>,
    ) -> Result<HttpResponse, HttpClientError> {
        let sending = async {
            if let Some(pooled) = self.take(target, world.now()) {
                match self.send_on(pooled, request.clone(), world, options).await {
                    // The server may have closed the connection just now.
                    Err(HttpClientError::Head(_)) => {}
                    answered => return answered,
                }
            }

            let new = PooledConnection {
                connection: target.keep_open(world, options.within).await?,
                authority: target.authority.clone(),
                is_tls: target.tls.is_some(),
                opened: world.now(),
                used: world.now(),
            };
            self.send_on(new, request, world, options).await
        };

        let sent = timeout(options.within, sending).await;
        sent.unwrap_or(Err(HttpClientError::TimedOut))
    }

    fn take(&self, target: &HttpTarget<'_>, now: Instant) -> Option<PooledConnection> {
        let mut idle = lock(&self.idle);
        idle.retain(|pooled| {
            pooled.connection.is_open()
                && now < pooled.used + IDLE_MAX
                && now < pooled.opened + AGE_MAX
                && pooled.authority == target.authority
                && pooled.is_tls == target.tls.is_some()
        });
        idle.pop()
    }

    async fn send_on(
        &self,
        mut pooled: PooledConnection,
        request: Request<Full<Bytes>>,
        world: &dyn World,
        options: &FetchOptions<'_>,
    ) -> Result<HttpResponse, HttpClientError> {
        let response = pooled.connection.send(request, options.body).await?;
        pooled.used = world.now();

        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(pooled);
        }
        Ok(response)
    }
}
