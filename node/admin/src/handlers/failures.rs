//! Admin API handlers that list recent requests with problems. Equal failures are merged into one
//! row with a count.

use crate::{
    analysis::member_answers::read_answers,
    exchange::{
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::traffic::{ClusterFailures, EqualFailures, FailedRequest, RecentFailures};
use membership::member_api::MemberAnswer;
use std::collections::{BTreeMap, btree_map::Entry};
use telemetry::recent_requests::{RecentRequests, RequestKind};

const ROWS_MAX: usize = 50;

impl AdminRequest<'_> {
    pub(crate) fn failures(self) -> AdminResult<RecentFailures> {
        self.query.expect_empty()?;
        Ok(Reply::json(&recent_failures(
            &self.node.telemetry.recent_requests,
        )))
    }

    pub(crate) fn cluster_failures(self) -> AdminResult<ClusterFailures> {
        self.query.expect_empty()?;
        Ok(Reply::for_all_members("/v1/failures", String::new(), merge))
    }
}

fn recent_failures(recent: &RecentRequests) -> RecentFailures {
    let records = recent.all().into_iter();
    let has_forgotten = recent.forgotten().any(|kind| kind != RequestKind::Sampled);
    summarise(
        records.map(|(kind, record)| (kind, record.to_json())),
        has_forgotten,
    )
}

/// `records` are the recent requests as JSON.
fn summarise(
    records: impl Iterator<Item = (RequestKind, Vec<u8>)>,
    has_forgotten: bool,
) -> RecentFailures {
    let failures = records
        .filter(|(kind, _)| *kind != RequestKind::Sampled)
        .filter_map(|(_, record)| serde_json::from_slice::<FailedRequest>(&record).ok());
    let rows = failures.map(|newest| EqualFailures {
        count: 1,
        since: newest.ts.clone(),
        nodes: [newest.node.clone()].into(),
        newest,
    });
    let (items, more) = joined(rows);

    RecentFailures {
        items,
        more,
        has_forgotten,
    }
}

/// Merges failures with the same cause. Returns them newest first, and whether some were left out.
fn joined(rows: impl Iterator<Item = EqualFailures>) -> (Vec<EqualFailures>, bool) {
    let mut by_cause = BTreeMap::new();
    for row in rows {
        let FailedRequest {
            kind,
            status,
            error_code,
            route,
            ..
        } = &row.newest;
        match by_cause.entry((*status, kind.clone(), error_code.clone(), route.clone())) {
            Entry::Vacant(place) => _ = place.insert(row),
            Entry::Occupied(place) => add_failures(place.into_mut(), row),
        }
    }

    let mut rows: Vec<EqualFailures> = by_cause.into_values().collect();

    // The times have the same form, so their order as text is their order in time.
    rows.sort_by(|a, b| b.newest.ts.cmp(&a.newest.ts));
    let more = rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);

    (rows, more)
}

fn add_failures(known: &mut EqualFailures, other: EqualFailures) {
    known.count = known.count.saturating_add(other.count);
    known.nodes.extend(other.nodes);
    if other.since < known.since {
        known.since = other.since;
    }
    if other.newest.ts > known.newest.ts {
        known.newest = other.newest;
    }
}

fn merge(answers: Vec<MemberAnswer>) -> ClusterFailures {
    let (replies, silent) = read_answers::<RecentFailures>(answers);
    let was_cut = replies.iter().any(|(_, reply)| reply.more);
    let has_forgotten = replies.iter().any(|(_, reply)| reply.has_forgotten);

    let (items, more) = joined(replies.into_iter().flat_map(|(_, reply)| reply.items));
    ClusterFailures {
        failures: RecentFailures {
            items,
            more: more || was_cut,
            has_forgotten,
        },
        silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::time::UNIX_EPOCH;

    fn answer(node: &str, requests: &[(RequestKind, u16, &str)]) -> MemberAnswer {
        let records = requests.iter().map(|(kind, status, ts)| {
            let record = json!({
                "kind": kind.name(),
                "status": status,
                "route": "shop",
                "ts": ts,
                "request_id": ts,
                "node": node,
            });

            (*kind, record.to_string().into_bytes())
        });

        MemberAnswer {
            member: node.into(),
            reply: Ok(json!(summarise(records, false))),
            waited: UNIX_EPOCH..UNIX_EPOCH,
        }
    }

    #[test]
    fn equal_failures_of_all_members_are_one_row_and_a_silent_member_is_named() {
        use RequestKind::{Failed, Sampled};

        let silent = MemberAnswer {
            reply: Err("it is gone".into()),
            ..answer("c", &[])
        };

        let a = answer(
            "a",
            &[
                (Failed, 502, "2"),
                (Failed, 504, "3"),
                (Failed, 502, "4"),
                (Sampled, 200, "9"),
            ],
        );

        let merged = merge(vec![a, answer("b", &[(Failed, 502, "1")]), silent]);
        let row = |row: &EqualFailures| {
            json!([
                row.newest.status,
                row.count,
                row.since,
                row.newest.request_id,
                row.nodes
            ])
        };

        let rows: Value = merged.failures.items.iter().map(row).collect();
        assert_eq!(
            rows,
            json!([[502, 3, "1", "4", ["a", "b"]], [504, 1, "3", "3", ["a"]]])
        );
        assert_eq!(
            json!(merged.silent),
            json!([{ "name": "c", "why": "it is gone" }])
        );
    }
}
