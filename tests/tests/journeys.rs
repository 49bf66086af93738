//! What a caller, an endpoint and an operator can rely on, each as one sentence.
//!
//! Every test starts a whole node on loopback from the text of a configuration, and meets it only
//! over sockets. Tests that depend on time have a paused clock, and sockets in memory. Those that
//! need other programs or the real clock are in `system.rs`.

#![expect(
    clippy::disallowed_methods,
    reason = "a node is met from outside here, over real sockets and with real files"
)]

#[path = "../support/inputs.rs"]
mod inputs;

mod journeys {
    mod acme;
    mod actors;
    mod addresses;
    mod admin;
    mod attempts;
    mod audit;
    mod balancing;
    mod bans;
    mod base_paths;
    mod bodies;
    mod bounds;
    mod browsers;
    mod by_caller;
    mod cache;
    mod callers;
    mod checked_values;
    mod ciphers;
    mod client_certificates;
    mod cluster;
    mod cluster_expiry;
    mod cluster_failover;
    mod cluster_limits;
    mod cluster_memory;
    mod cluster_readiness;
    mod cluster_rollouts;
    mod cluster_trust;
    mod command_lists;
    mod compression;
    mod concurrent_limits;
    mod connections;
    mod console;
    mod converters;
    mod cost;
    mod cut_regions;
    mod deadlines;
    mod described;
    mod destinations;
    mod documents;
    mod drain;
    mod drained;
    mod edits;
    mod endpoints;
    mod entra;
    mod envoy_limits;
    mod events;
    mod examples;
    mod external_auth;
    mod fallbacks;
    mod files;
    mod floods;
    mod forwarding;
    mod framing;
    mod grpc;
    mod h2;
    mod h2_callers;
    mod h2_endpoints;
    mod hints;
    mod https;
    mod incidents;
    mod issuer_errors;
    mod judging;
    mod key_import;
    mod keys;
    mod kubernetes;
    mod latency;
    mod limits;
    mod locality;
    mod locked_out;
    mod log_formats;
    mod login_pages;
    mod login_refreshes;
    mod login_setups;
    mod lookups;
    mod loops;
    mod mcp;
    mod mirrors;
    mod model_providers;
    mod moving;
    mod names;
    mod node_overload;
    mod oauth;
    mod one_client;
    mod open_streams;
    mod operators;
    mod other_routes;
    mod otlp;
    mod overload;
    mod owners;
    mod panics;
    mod paths;
    mod placeholders;
    mod policy_services;
    mod problems;
    mod processors;
    mod proxy_protocol;
    mod queues;
    mod quotas;
    mod readme;
    mod released;
    mod reload;
    mod resets;
    mod restarts;
    mod retries;
    mod revocation_lists;
    mod revoked_streams;
    mod route_answers;
    mod route_choices;
    mod route_tests;
    mod routing;
    mod rules;
    mod signatures;
    mod slow;
    mod starting;
    mod streaming;
    mod targets;
    mod telemetry;
    mod tls;
    mod tls_sessions;
    mod together;
    mod tokens;
    mod traces;
    mod transparent;
    mod tunnels;
    mod uploads;
    mod upstream_credentials;
    mod usage;
    mod users;
    mod versions;
    mod webhooks;
    mod websocket;
    mod windows_logins;
}
