//! The journeys that need other programs, the previous release, or timers on the real clock.
//!
//! `cargo test --workspace` leaves them out. `.ci/run` installs what they need and runs them; a
//! test whose program is missing fails.

#![expect(
    clippy::disallowed_methods,
    reason = "a node is met from outside here, over real sockets and with real files"
)]

mod system {
    mod acme;
    mod applications;
    mod basic_authentication;
    mod bodies;
    mod browser_logins;
    mod cache;
    mod callers;
    mod ciphers;
    mod cluster;
    mod cluster_limits;
    mod compression;
    mod console;
    mod converters;
    mod cost;
    mod deadlines;
    mod described;
    mod destinations;
    mod discovery;
    mod documents;
    mod drain;
    mod drained;
    mod envoy_limits;
    mod events;
    mod examples;
    mod external_auth;
    mod fallbacks;
    mod files;
    mod first_hour;
    mod frameworks;
    mod grpc;
    mod grpc_callers;
    mod grpc_conformance;
    mod helm;
    mod issuer_logins;
    mod issuers;
    mod key_vault;
    mod keys;
    mod kubernetes;
    mod logins;
    mod mcp;
    mod memory;
    mod mirrors;
    mod names;
    mod oauth;
    mod oauth_clients;
    mod objects;
    mod otlp;
    mod overload;
    mod peers;
    mod policy_services;
    mod problems;
    mod processors;
    mod proxied_endpoints;
    mod queues;
    mod readme;
    mod redis;
    mod redis_failovers;
    mod released;
    mod requests;
    mod restarts;
    mod rotations;
    mod soap;
    mod socket_activation;
    mod tls;
    mod together;
    mod tokens;
    mod tunnels;
    mod upgrades;
    mod workers;
}
