//! The settings for connecting to Redis, which can hold the counters of limits.

use crate::{ClientCertificateFiles, Secret, UpstreamCredentials};
use serde::{Serialize, Serializer};
use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

/// The settings for connecting to Redis, which can hold the counters of limits. A request waits for
/// Redis at most `wait`.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RedisConfig {
    /// The Redis servers, tried in this order until one answers.
    pub servers: Vec<RedisServer>,
    /// With this, `servers` are Sentinels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<RedisSentinel>,
    pub tls: bool,
    /// PEM file with the trusted CAs; `None` means those of the system.
    pub ca: Option<PathBuf>,
    /// The files that the Redis settings name and that are bundled in a cluster-stored
    /// configuration document. They are read for each connection.
    #[serde(skip)]
    pub carried: crate::CarriedFiles,
    /// Client certificate for servers that ask for one.
    pub identity: Option<ClientCertificateFiles>,
    pub user: Option<Arc<str>>,
    #[serde(skip)]
    pub password: Option<Secret>,
    /// Credentials with which the node fetches access tokens. It sends these tokens to Redis in
    /// place of `password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<UpstreamCredentials>,
    /// Prefix of all keys in Redis.
    pub prefix: Arc<str>,
    pub database: u16,
    /// Longest time that a request waits for Redis.
    pub wait: Duration,
}

/// How Redis Sentinel is asked for the primary.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RedisSentinel {
    /// The name under which the Sentinels monitor the primary.
    pub name: Arc<str>,
    pub user: Option<Arc<str>>,
    #[serde(skip)]
    pub password: Option<Secret>,
}

/// Address of a Redis server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedisServer {
    pub host: Arc<str>,
    pub port: u16,
}

impl fmt::Display for RedisServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

impl Serialize for RedisServer {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}
