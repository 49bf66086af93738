//! Admin API handlers for recent requests: those that this node remembers, and those of all
//! members.

use crate::{
    analysis::{member_answers::read_answers, request_story},
    exchange::{
        filters::RequestFilter,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
};
use api::requests::{ClusterRequests, FoundRequests, RecentRequest};
use membership::member_api::MemberAnswer;
use std::collections::BTreeSet;
use telemetry::{outcomes::OWN_PAGES, recent_requests::RecentRequests};

/// The newest requests of this node that match.
fn find(recent: &RecentRequests, filter: &RequestFilter) -> FoundRequests {
    let mut found = Vec::new();
    let mut oldest = None::<String>;
    if filter.listener.is_some() {
        found.extend(
            recent
                .connections()
                .into_iter()
                .filter(|record| filter.matches(record)),
        );
    }

    // The console asks for the requests of one subject every few seconds, so those without its name
    // are not parsed.
    let name = [&filter.route, &filter.service, &filter.provider]
        .into_iter()
        .flatten()
        .next();
    let name =
        name.filter(|name| *name != OWN_PAGES && !name.contains(['"', '\\']) && name.is_ascii());
    let mut last_kind = None;

    for (kind, packed) in recent.all() {
        let is_oldest_of_kind = last_kind.replace(kind) != Some(kind);
        if !is_oldest_of_kind && name.is_some_and(|name| !packed.may_contain(name.as_str())) {
            continue;
        }

        let Ok(record) = serde_json::from_slice::<RecentRequest>(&packed.to_json()) else {
            continue;
        };
        if oldest.as_ref().is_none_or(|oldest| record.ts < *oldest) {
            oldest = Some(record.ts.clone());
        }
        if filter.matches(&record) {
            found.push(record);
        }
    }

    let more = found.len() > filter.limit;
    let forgotten = recent
        .forgotten()
        .map(|kind| kind.name().to_string())
        .collect();

    FoundRequests {
        items: newest_first(found, filter.limit),
        more,
        forgotten,
        oldest,
    }
}

fn newest_first(mut records: Vec<RecentRequest>, limit: usize) -> Vec<RecentRequest> {
    // The times have the same form, so their order as text is their order in time.
    records.sort_by(|a, b| b.ts.cmp(&a.ts));
    records.truncate(limit);
    records
}

/// Merges the recent requests of all members into one list, and names the members that did not
/// answer. With `stories`, each request gets a description of what happened to it.
fn merge(answers: Vec<MemberAnswer>, limit: usize, stories: bool) -> ClusterRequests {
    let (replies, silent) = read_answers::<FoundRequests>(answers);
    let oldest = replies
        .iter()
        .filter_map(|(_, reply)| reply.oldest.clone())
        .min();

    let mut items = Vec::new();
    let mut forgotten = BTreeSet::new();
    let mut more = false;
    for (_, reply) in replies {
        more |= reply.more;
        items.extend(reply.items);
        forgotten.extend(reply.forgotten);
    }

    more |= items.len() > limit;
    let mut items = newest_first(items, limit);
    if stories {
        for record in &mut items {
            record.story = request_story::lines(record)
                .into_iter()
                .map(|(topic, line)| [topic.to_string(), line])
                .collect();
        }
    }

    ClusterRequests {
        found: FoundRequests {
            items,
            more,
            forgotten: forgotten.into_iter().collect(),
            oldest,
        },
        silent,
    }
}

impl AdminRequest<'_> {
    pub(crate) fn requests(self) -> AdminResult<FoundRequests> {
        let filter = RequestFilter {
            slow: Some(self.gateway().telemetry.requests.slow),
            ..self.query.requests()?
        };
        Ok(Reply::json(&find(
            &self.node.telemetry.recent_requests,
            &filter,
        )))
    }

    pub(crate) fn cluster_requests(self) -> AdminResult<ClusterRequests> {
        let filter = self.query.requests()?;
        let (limit, stories) = (filter.limit, filter.id.is_some());
        let query = self.head.uri.query().unwrap_or_default().to_string();
        Ok(Reply::for_all_members(
            "/v1/requests",
            query,
            move |answers| merge(answers, limit, stories),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::UNIX_EPOCH;

    fn record(ts: &str) -> RecentRequest {
        let record = json!({
            "ts": ts,
            "request_id": "r-1",
            "trace_id": "t-1",
            "route": "orders@v1",
            "status": 502,
            "client": "acme",
            "kind": "failed",
            "error_code": "E5021",
            "upstream": "10.0.0.7:80",
            "attempts": [
                { "upstream": "10.0.0.9:80", "outcome": "refused" },
                { "upstream": "10.0.0.7:80", "outcome": "reset" },
            ],
            "of_a_later_release": 1,
        });

        serde_json::from_value(record).expect("a record")
    }

    #[test]
    fn a_request_is_found_by_each_of_its_facts() {
        let record = record("2026-01-02T03:04:05.678Z");
        let filter = |set: fn(&mut RequestFilter, String), value: &str| {
            let mut filter = RequestFilter {
                limit: 1,
                ..RequestFilter::default()
            };
            set(&mut filter, value.to_string());
            filter.matches(&record)
        };

        type Set = fn(&mut RequestFilter, String);

        let cases: [(Set, &[&str], &str); 8] = [
            (
                |filter, value| filter.id = Some(value),
                &["r-1", "t-1"],
                "r-2",
            ),
            (
                |filter, value| filter.route = Some(value),
                &["orders", "orders@v1"],
                "order",
            ),
            (
                |filter, value| filter.status = Some(value),
                &["502", "5xx"],
                "4xx",
            ),
            (
                |filter, value| filter.client = Some(value),
                &["acme"],
                "globex",
            ),
            (
                |filter, value| filter.endpoint = Some(value),
                &["10.0.0.7:80", "http://10.0.0.9:80"],
                "10.0.0.8:80",
            ),
            (
                |filter, value| filter.reason = Some(value),
                &["E5021", "e5021", "refused"],
                "timeout",
            ),
            (
                |filter, value| filter.kind = Some(value),
                &["failed", "slow,failed"],
                "slow",
            ),
            (
                |filter, value| filter.after = Some(value),
                &["2026-01-02T03:04:05.000Z"],
                "2026-01-02T03:04:05.678Z",
            ),
        ];

        for (set, found, not_found) in cases {
            assert!(found.iter().all(|value| filter(set, value)), "{found:?}");
            assert!(!filter(set, not_found), "{not_found}");
        }
    }

    #[test]
    fn a_member_that_does_not_answer_is_named() {
        let page = |ts| json!({ "items": [record(ts)], "more": false, "forgotten": ["refused"], "oldest": ts });
        let waited = UNIX_EPOCH..UNIX_EPOCH;
        let answers = vec![
            MemberAnswer {
                member: "a".into(),
                reply: Ok(page("2026-01-02T03:04:05.678Z")),
                waited: waited.clone(),
            },
            MemberAnswer {
                member: "b".into(),
                reply: Ok(page("2026-01-02T03:04:06.000Z")),
                waited: waited.clone(),
            },
            MemberAnswer {
                member: "c".into(),
                reply: Err("it does not respond in time".into()),
                waited,
            },
        ];

        let merged = merge(answers, 1, false);
        assert_eq!(
            merged.found.items,
            [record("2026-01-02T03:04:06.000Z")],
            "the newest one"
        );

        let merged = json!(merged);
        assert_eq!(merged["items"][0]["of_a_later_release"], 1);
        assert_eq!(
            merged["silent"],
            json!([{ "name": "c", "why": "it does not respond in time" }])
        );
        assert_eq!(
            (&merged["forgotten"], &merged["oldest"]),
            (&json!(["refused"]), &json!("2026-01-02T03:04:05.678Z"))
        );
    }

    #[test]
    fn a_status_is_a_number_or_a_class() {
        for (text, expected) in [
            ("502", true),
            ("5xx", true),
            ("5", false),
            ("600", false),
            ("5xy", false),
            ("5x", false),
            ("", false),
        ] {
            assert_eq!(RequestFilter::is_status(text), expected, "{text}");
        }
    }
}
