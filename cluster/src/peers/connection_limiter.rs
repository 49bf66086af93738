//! Limits the number of connections on the cluster port that carry no established peer link yet.
//! Any host that reaches the port can open such connections.
//!
//! Each connection is counted in its current stage of setup. The stages have separate limits, so
//! that connections that never complete a handshake cannot displace those with a certificate.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// The limit on all peer connections that have not been authenticated yet.
    pub handshaking: usize,
    /// The limit on peer connections from one address that have not been authenticated yet.
    pub handshaking_per_address: usize,
    /// The limits on peer connections without a certificate, which may only request one (enrol): in
    /// total, and (next field) per address, so that one address cannot take all slots.
    pub anonymous: usize,
    pub anonymous_per_address: usize,
    /// The limit on connections with a certificate but without a link, for each node name.
    pub authenticated_per_node: usize,
}

#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    limits: ConnectionLimits,
    handshaking: BTreeMap<IpAddr, usize>,
    anonymous: BTreeMap<IpAddr, usize>,
    authenticated: BTreeMap<Arc<str>, usize>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ConnectionStage {
    Handshaking(IpAddr),
    Anonymous(IpAddr),
    Authenticated(Arc<str>),
}

impl ConnectionLimiter {
    pub(super) fn new(limits: ConnectionLimits) -> Self {
        Self {
            limits,
            handshaking: BTreeMap::new(),
            anonymous: BTreeMap::new(),
            authenticated: BTreeMap::new(),
        }
    }

    /// Counts a peer connection in a stage of its setup, such as the handshake, and returns whether
    /// there was room for it. Each `true` must be followed by a [`ConnectionLimiter::leave`] with
    /// the same stage.
    pub(super) fn enter(&mut self, stage: &ConnectionStage) -> bool {
        match stage {
            ConnectionStage::Handshaking(ip) => {
                let room = count(&self.handshaking) < self.limits.handshaking;
                room && enter(
                    &mut self.handshaking,
                    ip,
                    self.limits.handshaking_per_address,
                )
            }
            ConnectionStage::Anonymous(ip) => {
                let room = count(&self.anonymous) < self.limits.anonymous;
                room && enter(&mut self.anonymous, ip, self.limits.anonymous_per_address)
            }
            ConnectionStage::Authenticated(node) => enter(
                &mut self.authenticated,
                node,
                self.limits.authenticated_per_node,
            ),
        }
    }

    pub(super) fn leave(&mut self, stage: &ConnectionStage) {
        match stage {
            ConnectionStage::Handshaking(ip) => leave(&mut self.handshaking, ip),
            ConnectionStage::Anonymous(ip) => leave(&mut self.anonymous, ip),
            ConnectionStage::Authenticated(node) => leave(&mut self.authenticated, node),
        }
    }
}

fn count<K>(counts: &BTreeMap<K, usize>) -> usize {
    counts.values().sum()
}

fn enter<K: Ord + Clone>(counts: &mut BTreeMap<K, usize>, key: &K, max: usize) -> bool {
    let open = counts.get(key).copied().unwrap_or(0);
    if open >= max {
        return false;
    }
    counts.insert(key.clone(), open + 1);
    true
}

/// Lowers the number of connections for a key. Entries at zero are removed, so that the maps do not
/// grow.
fn leave<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(open) if *open > 1 => *open -= 1,
        _ => {
            counts.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{
        prelude::{any, prop_assert},
        proptest,
    };

    const LIMITS: ConnectionLimits = ConnectionLimits {
        handshaking: 3,
        handshaking_per_address: 2,
        anonymous: 3,
        anonymous_per_address: 2,
        authenticated_per_node: 1,
    };

    fn stage(n: u8) -> ConnectionStage {
        match n % 7 {
            0..=2 => ConnectionStage::Handshaking(IpAddr::from([192, 0, 2, n % 7])),
            3 | 4 => ConnectionStage::Anonymous(IpAddr::from([192, 0, 2, n % 7])),
            5 => ConnectionStage::Authenticated("a".into()),
            _ => ConnectionStage::Authenticated("b".into()),
        }
    }

    #[test]
    fn each_stage_has_its_own_room() {
        let mut connection_limiter = ConnectionLimiter::new(LIMITS);
        let handshaking = [(0, true), (0, true), (0, false), (1, true), (2, false)];
        let anonymous = [(3, true), (3, true), (3, false), (4, true), (4, false)];
        let authenticated = [(5, true), (5, false), (6, true)];
        for (n, room) in handshaking
            .into_iter()
            .chain(anonymous)
            .chain(authenticated)
        {
            assert_eq!(connection_limiter.enter(&stage(n)), room, "{:?}", stage(n));
        }

        for leaves in [0, 3] {
            connection_limiter.leave(&stage(leaves));
        }

        assert!(
            [2, 4]
                .into_iter()
                .all(|enters| connection_limiter.enter(&stage(enters))),
            "a closed connection makes room"
        );
    }

    proptest! {
        #[test]
        fn the_counters_match_the_open_connections(
            moves in proptest::collection::vec((any::<u8>(), any::<bool>()), 0..200),
        ) {
            let mut connection_limiter = ConnectionLimiter::new(LIMITS);
            let mut open: Vec<ConnectionStage> = Vec::new();
            for (n, enters) in moves {
                if enters {
                    if connection_limiter.enter(&stage(n)) {
                        open.push(stage(n));
                    }
                } else if !open.is_empty() {
                    connection_limiter.leave(&open.swap_remove(n as usize % open.len()));
                }

                let handshaking = open
                    .iter()
                    .filter(|stage| matches!(stage, ConnectionStage::Handshaking(_)))
                    .count();

                let anonymous = open
                    .iter()
                    .filter(|stage| matches!(stage, ConnectionStage::Anonymous(_)))
                    .count();
                prop_assert!(
                    handshaking <= 3 && count(&connection_limiter.handshaking) == handshaking
                );
                prop_assert!(
                    anonymous <= 3
                        && count(&connection_limiter.anonymous) == anonymous
                        && connection_limiter.authenticated.len() <= 2
                );
            }

            for stage in open.drain(..) {
                connection_limiter.leave(&stage);
            }

            prop_assert!(
                connection_limiter.handshaking.is_empty()
                    && connection_limiter.authenticated.is_empty()
                    && connection_limiter.anonymous.is_empty()
            );
        }
    }
}
