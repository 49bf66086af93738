//! Handles to the metrics of a listener.

use super::{
    CONNECTIONS, CONNECTIONS_ENDED, CONNECTIONS_REFUSED, Counter, Gauge,
    HTTP_SERVER_ACTIVE_REQUESTS, Metrics,
};
use crate::outcomes::CounterHandle;
use std::sync::Arc;
use strum::{EnumCount, IntoStaticStr, VariantArray};

/// The metrics of a listener.
#[derive(Debug)]
pub struct ListenerMetrics {
    pub connections: Gauge,
    pub active_requests: Gauge,
    pub outcomes: CounterHandle,
    refusal_counters: [Counter; ConnectionRefusal::COUNT],
    end_counters: [Counter; ConnectionEnd::COUNT],
}

/// Why the node closed a connection that it served, or why the connection failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ConnectionEnd {
    /// No request for longer than `keep_alive`.
    Idle,
    /// The head of a request did not arrive in time.
    HeadTimeout,
    /// The caller did not read the response.
    WriteStall,
    /// The head of a request was larger than the parser accepts.
    HeadTooLarge,
    /// The data was not HTTP.
    Malformed,
    /// Too many control frames of HTTP/2.
    #[strum(serialize = "h2_flood")]
    Flood,
    /// The caller disconnected during a request, or the network failed.
    Broken,
    /// The node was short of memory, and closed the connection because it held memory while waiting
    /// for its caller.
    Memory,
}

impl ConnectionEnd {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Why a connection was closed before its first request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, EnumCount, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ConnectionRefusal {
    /// The node's maximum number of connections is open.
    NodeFull,
    /// The listener's maximum number of connections is open.
    ListenerFull,
    /// The maximum number of connections from one address is open.
    AddressFull,
    /// A required PROXY protocol header was missing, or one was sent and is not allowed.
    ProxyHeader,
    TlsHandshake,
    /// The handshake, the PROXY header or the first head did not arrive in time.
    Slow,
    /// The node is shutting down.
    Draining,
    /// The kernel had no file descriptor or memory for the connection.
    Resources,
    /// The node is near its memory limit, or its workers are behind.
    Overloaded,
}

impl ConnectionRefusal {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl ListenerMetrics {
    pub fn new(metrics: &Arc<Metrics>, listener: &str) -> Self {
        Self {
            connections: metrics.gauge(&CONNECTIONS, &[listener]),
            active_requests: metrics.gauge(&HTTP_SERVER_ACTIVE_REQUESTS, &[listener]),
            outcomes: CounterHandle::default(),
            refusal_counters: std::array::from_fn(|at| {
                let reason = ConnectionRefusal::VARIANTS[at];
                metrics.counter(&CONNECTIONS_REFUSED, &[listener, reason.as_str()])
            }),
            end_counters: std::array::from_fn(|at| {
                let reason = ConnectionEnd::VARIANTS[at];
                metrics.counter(&CONNECTIONS_ENDED, &[listener, reason.as_str()])
            }),
        }
    }

    pub fn count_refusal(&self, reason: ConnectionRefusal) {
        self.refusal_counters[reason as usize].add(1);
    }

    pub fn count_end(&self, reason: ConnectionEnd) {
        self.end_counters[reason as usize].add(1);
    }
}
