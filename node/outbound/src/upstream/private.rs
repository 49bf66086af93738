//! Upstream connections that are pinned to one downstream connection.
//!
//! NTLM and Negotiate authenticate a connection, and the endpoint attributes every later request on
//! that connection to the same user. So a connection that has carried such credentials never
//! returns to the shared pool. It is kept for the same caller's next request, and is closed
//! together with the downstream connection.

use super::{Upstream, UpstreamH1};
use cluster::lock;
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use std::{
    net::IpAddr,
    sync::{Arc, Mutex, Weak},
    task::{Context, Waker},
};

/// The most idle upstream connections that are pinned to one downstream connection, as with NTLM.
/// Beyond that the oldest is closed, and the caller has to sign in again.
const KEPT_MAX: usize = 8;

/// The idle upstream connections that are pinned to one downstream connection, because NTLM or
/// Negotiate has authenticated them.
#[derive(Default)]
pub struct PrivateConnections(Mutex<IdleConnections>);

type IdleConnections = Vec<Box<UpstreamH1>>;

pub(super) struct ConnectionOwner {
    connections: Weak<PrivateConnections>,
    upstream: Weak<Upstream>,
    /// The caller's address. A trusted proxy may send the requests of many callers over one
    /// connection.
    client_ip: IpAddr,
}

pub fn signs_in_connection(headers: &HeaderMap) -> bool {
    headers
        .get_all(AUTHORIZATION)
        .iter()
        .any(has_connection_scheme)
}

pub(super) fn has_connection_scheme(authorization: &HeaderValue) -> bool {
    let begins = |scheme: &str| {
        authorization
            .as_bytes()
            .get(..scheme.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(scheme.as_bytes()))
    };

    begins("NTLM") || begins("Negotiate") || begins("Kerberos")
}

impl PrivateConnections {
    /// Makes an upstream connection private, so that it returns to this list after each response.
    pub fn adopt(
        self: &Arc<Self>,
        connection: &mut UpstreamH1,
        upstream: &Arc<Upstream>,
        client_ip: IpAddr,
    ) {
        connection.owner = Some(Box::new(ConnectionOwner {
            connections: Arc::downgrade(self),
            upstream: Arc::downgrade(upstream),
            client_ip,
        }));
    }

    pub fn has_any(&self) -> bool {
        !lock(&self.0).is_empty()
    }

    /// Whether an idle connection of this caller leads to one of `upstreams`.
    pub fn lead_to(&self, upstreams: &[Arc<Upstream>], client_ip: IpAddr) -> bool {
        lock(&self.0)
            .iter()
            .any(|connection| endpoint_of(connection, upstreams, client_ip).is_some())
    }

    /// Takes an idle upstream connection that is pinned to this caller, as with NTLM, and leads to
    /// one of `upstreams`. Also returns its index in `upstreams`.
    #[cold]
    pub fn take(
        &self,
        upstreams: &[Arc<Upstream>],
        client_ip: IpAddr,
    ) -> Option<(usize, Box<UpstreamH1>)> {
        let endpoint_of = |connection: &UpstreamH1| endpoint_of(connection, upstreams, client_ip);
        let mut idle = lock(&self.0);
        while let Some((at, endpoint)) = idle
            .iter()
            .enumerate()
            .rev()
            .find_map(|(at, connection)| Some((at, endpoint_of(connection)?)))
        {
            let mut connection = idle.remove(at);
            let now = upstreams[endpoint].current_tick();
            if !connection.is_closing(now)
                && connection.is_alive(&mut Context::from_waker(Waker::noop()))
            {
                connection.taken_at = now;
                return Some((endpoint, connection));
            }
        }

        None
    }

    /// Returns a pinned upstream connection (as with NTLM) to the idle list of its downstream
    /// connection, or closes it if that is gone.
    #[cold]
    pub(super) fn give_back(connection: Box<UpstreamH1>) {
        let Some(connections) = connection
            .owner
            .as_ref()
            .and_then(|owner| owner.connections.upgrade())
        else {
            return;
        };

        let mut idle = lock(&connections.0);
        if idle.len() == KEPT_MAX {
            idle.remove(0);
        }
        idle.push(connection);
    }
}

fn endpoint_of(
    connection: &UpstreamH1,
    upstreams: &[Arc<Upstream>],
    client_ip: IpAddr,
) -> Option<usize> {
    let owner = connection
        .owner
        .as_ref()
        .filter(|owner| owner.client_ip == client_ip)?;
    upstreams
        .iter()
        .position(|upstream| Arc::as_ptr(upstream) == owner.upstream.as_ptr())
}
