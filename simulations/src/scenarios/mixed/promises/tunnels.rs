//! Checks the connections of tunnels: who reaches which endpoint, that nothing but a documented
//! cause ends a connection early, and that limits hold.

#[cfg(test)]
mod tests;

use super::{
    super::{
        calls::Place,
        features::Names,
        ledger::{Ledger, SpanKind},
        tunnels::{
            AGE_MAX, BURST, IDLE_MAX, OPEN_MAX, PER_MINUTE, Tunnels,
            connections::{Connection, Ending, Outcome},
        },
    },
    Finding, Promise,
};
use crate::scenarios::cluster::SETTLED_WITHIN;
use std::{ops::RangeInclusive, time::Duration};

/// More than it takes to connect through a node, or to pass an end on.
const TRANSIT: Duration = Duration::from_millis(500);

/// The time within which a node closes the connections of a banned caller.
const BAN_NOTICED_WITHIN: Duration = Duration::from_secs(5);

/// How long after a key has asked for too many slots its bound holds for the whole cluster.
const SLOTS_DIVIDED: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(5);

/// The period over which new connections are compared with their rate.
const RATE_PERIOD: Duration = Duration::from_secs(15);

/// A broken promise with its symptom, and what the connection did.
type Breach = (Promise, &'static str, String);

pub(super) fn findings(ledger: &Ledger) -> Vec<Finding> {
    let checks = [
        access, admission, service, stickiness, bytes, deadlines, ban, open_count, rate,
    ];

    let mut found = Vec::new();
    for connection in &ledger.connections {
        let seen = Seen { ledger, connection };
        let breaches = checks.iter().filter_map(|check| check(seen));
        found.extend(breaches.map(|breach| seen.finding(breach)));
    }
    found
}

/// Returns how many connections usage has to count, and how many it may. One counts when it ends,
/// which a node that is killed does not see. What ends with a drain is only on the node's own disk.
pub(super) fn counted(ledger: &Ledger) -> RangeInclusive<u64> {
    let accepted = || ledger.connections.iter().filter(|it| it.address.is_some());
    let is_sure = |connection: &&Connection| {
        let Connection { node, caller, .. } = **connection;
        let had = |wanted| ledger.had(caller.from, caller.until + TRANSIT, |kind| kind == wanted);
        let was_down = |is_killed| had(SpanKind::Down { node, is_killed });
        let is_lost = was_down(true) || was_down(false) && had(SpanKind::Unwritten { node });
        !is_lost
    };

    accepted().filter(is_sure).count() as u64..=accepted().count() as u64
}

/// A connection in its run.
#[derive(Clone, Copy)]
struct Seen<'l> {
    ledger: &'l Ledger,
    connection: &'l Connection,
}

impl<'l> Seen<'l> {
    /// Returns when the connection reached an endpoint, or else was refused.
    fn decided(self) -> Duration {
        let Connection {
            caller, endpoint, ..
        } = self.connection;
        endpoint.map_or(caller.until, |(_, leg)| leg.from)
    }

    /// Returns when the first of its ends was done, and when the last.
    fn ends(self) -> (Duration, Duration) {
        let one = self.connection.caller.until;
        let other = self.connection.endpoint.map_or(one, |(_, leg)| leg.until);
        (one.min(other), one.max(other))
    }

    /// Returns the versions of the tunnels by which it may have been admitted.
    fn versions(self) -> impl Iterator<Item = &'l Tunnels> {
        self.ledger
            .tunnels_during(self.connection.caller.from, self.decided())
    }

    fn features(self) -> impl Iterator<Item = &'l Names> {
        self.versions()
            .map(move |version| version.tunnel_for(self.connection.server_name).1)
    }

    fn may_have(self, feature: &str) -> bool {
        self.features().any(|features| features.contains(feature))
    }

    fn has(self, feature: &str) -> bool {
        self.features().all(|features| features.contains(feature))
    }

    fn is_admitted_by(self, version: &Tunnels) -> bool {
        let Connection {
            from, server_name, ..
        } = *self.connection;
        version.admits(server_name, from) && !(self.ledger.denies_street && from == Place::Street)
    }

    fn is_node_down(self, from: Duration, until: Duration) -> bool {
        let own = self.connection.node;
        self.ledger.had(
            from,
            until,
            |kind| matches!(kind, SpanKind::Down { node, .. } if node == own),
        )
    }

    /// Whether its node was stopped, or its caller may have been banned, while it was open.
    fn is_disturbed(self) -> bool {
        let (from, until) = (self.connection.caller.from, self.ends().1);
        let is_ban = |kind| kind == SpanKind::Ban { is_sure: false };
        self.is_node_down(from, until)
            || self.connection.from == Place::Street && self.ledger.had(from, until, is_ban)
    }

    /// Whether its tunnel began to refuse such a caller while it was open.
    fn has_lost_access(self) -> bool {
        let Connection {
            caller,
            endpoint,
            from,
            server_name,
            ..
        } = *self.connection;
        let mut versions = self.ledger.tunnels_during(caller.from, self.ends().1);
        endpoint.is_some_and(|(target, _)| {
            versions.any(|it| !it.admits_at(target.tunnel, server_name, from))
        })
    }

    /// Returns the connections that reached the same tunnel up to this one, while the tunnel has
    /// had this feature without a break.
    fn sharing(self, feature: &'static str) -> impl Iterator<Item = Self> {
        let Self { ledger, connection } = self;
        let tunnel = connection.endpoint.map(|(target, _)| target.tunnel);
        let has_feature = move |version: &Tunnels| {
            let features = tunnel.and_then(|tunnel| version.0[tunnel].as_ref());
            features.is_some_and(|features| features.contains(feature))
        };

        let is_used = self.may_have(feature);
        let all = ledger.connections.iter().take_while(move |_| is_used);
        all.filter(move |other| {
            other
                .endpoint
                .is_some_and(|(at, _)| Some(at.tunnel) == tunnel)
        })
        .map(move |connection| Self { ledger, connection })
        .filter(move |other| other.decided() <= self.decided())
        .filter(move |other| {
            ledger
                .tunnels_during(other.connection.caller.from, self.decided())
                .all(has_feature)
        })
    }

    /// Returns the number of nodes that count together, if all have reached each other from `from`
    /// until this connection was admitted.
    fn united_nodes(self, from: Duration) -> Option<usize> {
        let splits = |kind| {
            matches!(
                kind,
                SpanKind::Cut | SpanKind::Down { .. } | SpanKind::Action("add-node" | "replace")
            )
        };
        let from = from.saturating_sub(SETTLED_WITHIN);
        (!self.ledger.had(from, self.decided(), splits)).then(|| self.nodes())
    }

    fn nodes(self) -> usize {
        let starts = self.ledger.first_starts.values();
        starts.filter(|start| **start <= self.decided()).count()
    }

    fn finding(self, (promise, symptom, evidence): Breach) -> Finding {
        let caller = self.connection.caller;
        let features = self.features().flatten().copied();
        Finding {
            promise,
            symptom,
            involved: features
                .chain(self.ledger.actions(caller.from, caller.until))
                .chain(["tunnel"])
                .collect(),
            at: caller.from,
            evidence: format!("{} {evidence}", self.connection),
        }
    }
}

/// Checks that a caller whom the configuration refuses reaches no endpoint.
fn access(seen: Seen<'_>) -> Option<Breach> {
    let (target, _) = seen.connection.endpoint?;
    (!seen.versions().any(|version| seen.is_admitted_by(version))).then(|| {
        let evidence = format!("reaches {target:?}, and the configuration refuses it");
        (Promise::Access, "connection not admitted", evidence)
    })
}

/// Checks that a caller whom nothing may refuse reaches an endpoint.
fn admission(seen: Seen<'_>) -> Option<Breach> {
    let is_limited = seen.may_have("limit.concurrent") || seen.may_have("limit.rate");
    let is_excused = seen.is_disturbed() || is_limited && !seen.connection.is_within_limits;
    let is_admitted = seen.versions().all(|version| seen.is_admitted_by(version));

    let promise = if is_limited {
        Promise::ConnectionLimits
    } else {
        Promise::Relay
    };
    (seen.connection.endpoint.is_none() && is_admitted && !is_excused)
        .then(|| (promise, "connection refused", "reaches no endpoint".into()))
}

/// Checks that a connection reaches a service of the tunnel that takes its server name.
fn service(seen: Seen<'_>) -> Option<Breach> {
    let (target, _) = seen.connection.endpoint?;
    let leads_there = |version: &Tunnels| {
        let (tunnel, features) = version.tunnel_for(seen.connection.server_name);
        tunnel == target.tunnel && (target.side == 0 || features.contains("split"))
    };

    (!seen.versions().any(leads_there)).then(|| {
        let evidence = format!("reaches {target:?}");
        (Promise::Relay, "wrong service", evidence)
    })
}

fn stickiness(seen: Seen<'_>) -> Option<Breach> {
    let (target, _) = seen.connection.endpoint?;
    let mut of_caller = seen
        .sharing("sticky")
        .map(|other| other.connection)
        .filter(|other| other.from == seen.connection.from);

    let other = of_caller.find(|other| other.endpoint.is_some_and(|(at, _)| at != target))?;
    let evidence = format!("reaches another service than {other}");
    Some((Promise::Relay, "not sticky", evidence))
}

/// Checks that both ends read all that the other wrote, in order, and then its half-close. No
/// partition excuses a cut, and no change of the configuration unless it refuses the caller.
fn bytes(seen: Seen<'_>) -> Option<Breach> {
    let Connection { caller, script, .. } = *seen.connection;
    let at_endpoint = seen.connection.endpoint.map(|(_, leg)| leg.outcome);
    let had = |outcome| caller.outcome == outcome || at_endpoint == Some(outcome);

    let age = seen.ends().0 - caller.from;
    let is_timed_out = seen.may_have("deadlines.total") && seen.ends().1 - caller.from >= AGE_MAX
        || seen.may_have("deadlines.idle") && script.is_quiet && age >= IDLE_MAX;
    let is_abandoned = script.ending == Ending::Abandoned && age >= script.lasts();
    let may_be_cut = at_endpoint.is_none()
        || is_abandoned
        || is_timed_out
        || seen.is_disturbed()
        || seen.has_lost_access();

    let symptom = if had(Outcome::Garbled) {
        "wrong bytes"
    } else if had(Outcome::Stalled) {
        "connection stalls"
    } else if had(Outcome::Cut) && !may_be_cut {
        "connection cut"
    } else {
        return None;
    };

    let evidence = format!(
        "is {:?} at the caller and {at_endpoint:?} at the endpoint, after {age:?}",
        caller.outcome
    );
    Some((Promise::Relay, symptom, evidence))
}

fn deadlines(seen: Seen<'_>) -> Option<Breach> {
    let age = seen.ends().1.saturating_sub(seen.decided());
    let is_too_old = seen.has("deadlines.total") && age > AGE_MAX + TRANSIT;

    // A node looks for data four times in each idle period.
    let is_idle = seen.has("deadlines.idle")
        && seen.connection.script.is_quiet
        && age > IDLE_MAX + IDLE_MAX / 2 + TRANSIT;

    (is_too_old || is_idle).then(|| {
        let evidence = format!("is open for {age:?}");
        (Promise::Relay, "deadline ignored", evidence)
    })
}

/// Checks that the banned host `street` gets no new connection once a node has been ready for a
/// second, and loses those that it has.
fn ban(seen: Seen<'_>) -> Option<Breach> {
    let caller = seen.connection.caller;
    if seen.connection.endpoint.is_none() || seen.connection.from != Place::Street {
        return None;
    }

    let a_second_before = caller.from.saturating_sub(Duration::from_secs(1));
    let must_know = !seen.is_node_down(a_second_before, seen.decided());
    let mut bans = seen.ledger.spans.iter();
    let is_ignored = bans.any(|span| {
        let is_new = span.from <= caller.from && seen.decided() <= span.until && must_know;
        let open_for = (span.until.min(seen.ends().1)).saturating_sub(span.from.max(caller.from));
        span.kind == SpanKind::Ban { is_sure: true }
            && (is_new || open_for > BAN_NOTICED_WITHIN + TRANSIT)
    });

    is_ignored.then(|| {
        let evidence = "is relayed during a ban".into();
        (Promise::Access, "banned connection", evidence)
    })
}

/// Checks that no connection is admitted beyond `concurrent + N − 1`. While nodes may not reach each
/// other, or have not divided the slots yet, that holds for each of them.
fn open_count(seen: Seen<'_>) -> Option<Breach> {
    let are_united = seen.united_nodes(seen.decided()).is_some() && are_slots_divided(seen);
    let open = seen
        .sharing("limit.concurrent")
        .filter(|other| are_united || other.connection.node == seen.connection.node)
        .filter(|other| other.ends().0 > seen.decided())
        .count();

    let max = OPEN_MAX + seen.nodes().saturating_sub(1);
    (open > max).then(|| {
        let evidence = format!("is one of {open} open connections, and {max} are allowed");
        (Promise::ConnectionLimits, "too many open", evidence)
    })
}

/// Whether an earlier caller of the tunnel has found all slots taken, long enough ago and lately
/// enough.
fn are_slots_divided(seen: Seen<'_>) -> bool {
    let Some((target, _)) = seen.connection.endpoint else {
        return false;
    };
    let holders: Vec<_> = seen.sharing("limit.concurrent").collect();

    let asks_for_too_many = |other: Seen<'_>| {
        let asked = other.connection.caller.from;
        let needs_slot = |version: &Tunnels| {
            let (tunnel, _) = version.tunnel_for(other.connection.server_name);
            tunnel == target.tunnel && other.is_admitted_by(version)
        };
        let taken = holders
            .iter()
            .filter(|it| it.decided() < asked && it.ends().0 > other.decided());

        SLOTS_DIVIDED.contains(&seen.decided().saturating_sub(other.decided()))
            && taken.count() >= OPEN_MAX
            && other.versions().all(needs_slot)
            && !other.is_disturbed()
    };

    let mut all = seen.ledger.connections.iter();
    !holders.is_empty() && all.any(|connection| asks_for_too_many(Seen { connection, ..seen }))
}

/// Checks that a period has no more new connections than the rate and a burst for each node. While
/// nodes may not reach each other, each admits at most the whole limit between its restarts.
fn rate(seen: Seen<'_>) -> Option<Breach> {
    let from = seen.decided().saturating_sub(RATE_PERIOD);
    let united = seen.united_nodes(from);
    let is_of_process = |other: &Seen<'_>| {
        other.connection.node == seen.connection.node
            && !seen.is_node_down(other.connection.caller.from, seen.decided())
    };

    let admitted = seen
        .sharing("limit.rate")
        .filter(|other| other.connection.caller.from >= from)
        .filter(|other| united.is_some() || is_of_process(other))
        .count();

    let max = PER_MINUTE * RATE_PERIOD.as_secs() as usize / 60 + BURST * united.unwrap_or(1);
    (admitted > max).then(|| {
        let evidence = format!("is one of {admitted} in {RATE_PERIOD:?}, and {max} are allowed");
        (Promise::ConnectionLimits, "too many new", evidence)
    })
}
