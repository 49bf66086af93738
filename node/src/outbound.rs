//! Connections that a node opens: to endpoints, Redis and the API server of Kubernetes, and for requests of its own.

pub(crate) mod added_headers;
pub(crate) mod http_client;
pub(crate) mod kubernetes;
pub(crate) mod redis;
pub(crate) mod request_body;
pub(crate) mod upstream;
pub(crate) mod upstream_credentials;
