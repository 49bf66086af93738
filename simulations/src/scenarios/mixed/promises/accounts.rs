//! Checks the guarantee "accounted for": queued messages, usage counts and quota counts are kept,
//! or their loss is reported.

use super::{
    super::{
        calls::Call,
        features::Names,
        ledger::{Ledger, NEVER, SpanKind},
        routes::TEAMS,
        texts::QUOTA,
    },
    Finding, Promise, tunnels,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The time within which each node learns the other nodes' quota usage and saves it to disk.
const COUNTED_WITHIN: Duration = Duration::from_secs(10);

/// Whether a node's writes between `from` and `until` may have been lost because its disk was
/// replaced.
fn is_unwritten(ledger: &Ledger, node: usize, from: Duration, until: Duration) -> bool {
    ledger.had(from, until, |kind| kind == SpanKind::Unwritten { node })
}

/// Checks that each 202 response belongs to a new queued message or to a repeat of an identical
/// request, and that the queues account for all undelivered messages.
pub(super) fn messages(ledger: &Ledger) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut taken = BTreeMap::<&str, &Call>::new();
    for call in ledger
        .calls
        .iter()
        .filter(|call| call.status() == Some(202))
    {
        let id = call
            .answer
            .as_ref()
            .and_then(|answer| answer.message_id.as_deref())
            .unwrap_or_default();
        let first = *taken.entry(id).or_insert(call);

        // Another node knows nothing of the key, and stores the request under the same id.
        let is_dropped = call
            .answer
            .as_ref()
            .is_some_and(|answer| answer.text.contains("idempotent-replayed"));

        let is_stored = |other: &Call| {
            other.status() == Some(202)
                && other.sent <= call.sent
                && is_same_request(other, call)
                && !std::ptr::eq(other, call)
        };

        if is_dropped && !is_same_request(first, call) && !ledger.calls.iter().any(is_stored) {
            found.push(Finding::new(
                ledger,
                call,
                Promise::AccountedFor,
                "dropped as repeated",
                format!("gets 202 and counts as {first}"),
            ));
        }
    }

    let arrived = ledger
        .arrivals
        .iter()
        .filter(|arrival| arrival.status == 200);
    let delivered: BTreeSet<String> = arrived
        .filter_map(|arrival| arrival.header("x-shoal-message-id"))
        .collect();

    // A queue on disk is as safe as that one disk.
    let is_excused =
        |call: &Call| is_unwritten(ledger, call.node, call.sent, call.ended.unwrap_or(NEVER));
    let missing: Vec<&Call> = taken
        .into_iter()
        .filter(|(id, call)| !delivered.contains(*id) && !is_excused(call))
        .map(|(_, call)| call)
        .collect();

    if let Some(kept) = ledger
        .messages_kept
        .filter(|kept| missing.len() as u64 > *kept)
    {
        let evidence = format!(
            "is one of {} messages that have not arrived, and the queues tell of {kept}",
            missing.len()
        );

        let mut finding = Finding::new(
            ledger,
            missing[0],
            Promise::AccountedFor,
            "message lost",
            evidence,
        );
        finding
            .involved
            .extend(ledger.actions(missing[0].sent, NEVER));
        found.push(finding);
    }

    found
}

fn is_same_request(one: &Call, other: &Call) -> bool {
    (&one.method, one.resource(), &one.query, one.body())
        == (&other.method, other.resource(), &other.query, other.body())
}

/// Checks that a usage report which claims to be complete counts all answered requests, and no more
/// than were sent. The connection of a tunnel counts as a request.
pub(super) fn usage(ledger: &Ledger) -> Option<Finding> {
    let reported = ledger.usage?.saturating_sub(ledger.login_requests);
    let answered = ledger
        .calls
        .iter()
        .filter(|call| call.answer.is_some())
        .count() as u64;

    let connections = tunnels::counted(ledger);
    let expected = answered + connections.start()..=ledger.calls.len() as u64 + connections.end();

    let involved: Names = ledger.actions(Duration::ZERO, NEVER);
    let evidence = format!(
        "usage has {reported} requests and says that none is missing; {answered} of {} were \
         answered, and tunnels have had {connections:?} connections",
        ledger.calls.len()
    );

    (!expected.contains(&reported)).then_some(Finding {
        promise: Promise::AccountedFor,
        symptom: "usage",
        involved,
        at: NEVER,
        evidence,
    })
}

/// Once all nodes can know that a team's quota is used up, none admits its caller.
pub(super) fn quotas(ledger: &Ledger) -> Vec<Finding> {
    let counts = |call: &&Call| {
        call.is_shopper
            && call.is_served()
            && ledger
                .routes_for(call)
                .into_iter()
                .all(|route| route.is_some_and(|route| route.has("limit.quota")))
    };

    // A kill or a cut may cost the last counts, and a node that is alone forgets them with its
    // disk.
    let is_sure = |call: &&Call| {
        let is_disturbed = |kind| {
            matches!(
                kind,
                SpanKind::Cut
                    | SpanKind::Down {
                        is_killed: true,
                        ..
                    }
            )
        };

        !ledger.had(call.sent, call.sent + COUNTED_WITHIN, is_disturbed)
    };

    let beyond = |team: usize| {
        let mut served = ledger
            .calls
            .iter()
            .filter(|call| call.team == team)
            .filter(counts);

        let used_up = served.by_ref().filter(is_sure).nth(QUOTA - 1)?.ended?;
        let call = served.find(|call| call.sent > used_up + COUNTED_WITHIN)?;
        let mut finding = Finding::new(
            ledger,
            call,
            Promise::AccountedFor,
            "quota",
            format!("is served, and the quota was used up at {used_up:?}"),
        );
        finding.involved.extend(ledger.actions(used_up, call.sent));
        Some(finding)
    };

    (0..TEAMS.len()).filter_map(beyond).collect()
}
