//! Tunnels: routes that relay a whole connection instead of forwarding requests.
//!
//! A `[[tunnel]]` becomes a [`Route`] whose matcher has a [`TunnelKind`]. So it has an id, limits,
//! a `Protection` and destinations like any route, and only the way to find it differs.

use crate::{Deadlines, HostPattern, ListenerConfig, Route, RouteMatcher, ServiceConfig};
use serde::Serialize;
use std::{sync::Arc, time::Duration};

/// How long a tunnel may be silent by default. Databases keep idle connections for long.
pub const TUNNEL_IDLE: Duration = Duration::from_secs(60 * 60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TunnelKind {
    /// Relays what the listener receives, decrypted if the listener has TLS.
    Plain,
    /// Relays a TLS connection without decrypting it.
    Passthrough,
}

/// A protocol that asks for TLS in its own way before the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StartTls {
    Postgres,
}

/// How the TLS of a tunnel begins, if that is not the usual way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TunnelHandshake {
    /// The protocols that may be chosen by ALPN, the preferred one first.
    pub alpn: Vec<Arc<str>>,
    pub starttls: Option<StartTls>,
}

impl TunnelKind {
    pub fn terminates_tls(self, listener: &ListenerConfig) -> bool {
        self == Self::Plain && listener.tls.is_some()
    }
}

impl RouteMatcher {
    pub fn alpn(&self) -> &[Arc<str>] {
        self.handshake.as_ref().map_or(&[], |own| &own.alpn)
    }

    pub fn starttls(&self) -> Option<StartTls> {
        self.handshake.as_ref()?.starttls
    }

    /// Whether this is a tunnel without `host`, which leaves nothing of its listeners to routes.
    pub fn takes_whole_listener(&self) -> bool {
        self.tunnel.is_some() && self.host == HostPattern::Any
    }
}

impl Route {
    pub fn is_tunnel(&self) -> bool {
        self.matcher.tunnel.is_some()
    }

    /// Returns "route" or "tunnel", for messages.
    pub fn noun(&self) -> &'static str {
        if self.is_tunnel() { "tunnel" } else { "route" }
    }

    /// Returns the timeouts of a tunnel's connections to this service.
    pub fn tunnel_deadlines_at(&self, service: &ServiceConfig) -> Deadlines {
        let mut deadlines = self.deadlines_at(service);
        if !deadlines.is_idle_written {
            deadlines.idle = TUNNEL_IDLE;
        }
        deadlines
    }
}
