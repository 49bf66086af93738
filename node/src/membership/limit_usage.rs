//! Finds out what the whole cluster has admitted for a key of a limit. The key's owner knows it.

use crate::{
    live::{snapshot::LiveLimit, supervision::Supervision},
    membership::{
        cluster_node::ClusterNode,
        member_pages::{MemberPageReply, MemberPageRequest},
    },
};
use actors::limiter::{KeyHash, Limiter};
use cluster::limits::{AccountStatus, KeyOwners, LimitKey, QuotaAccount, place_account::PlaceAccount};
use serde_json::{Value, json};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// What this node knows of a key, and which node owns it.
pub struct KeyUsageReport {
    pub local: Value,
    /// The key among the nodes, and the name of its owner. `None` if each node counts for itself.
    pub owner: Option<(LimitKey, Arc<str>)>,
}

pub(crate) struct LimitUsage {
    pub(crate) limiter: Arc<Limiter>,
    /// Has the actors that keep the accounts of the keys which this node owns.
    pub(crate) supervision: Arc<Supervision>,
    pub(crate) cluster_node: Option<Arc<ClusterNode>>,
}

impl LimitUsage {
    /// The key among the nodes, and the name of its owner in this region. `None` without a cluster.
    pub(crate) fn key_owner(&self, live: &LiveLimit, key: KeyHash, now: Instant) -> Option<(LimitKey, Arc<str>)> {
        let part = self.cluster_node.as_ref()?;
        let subject = self.limiter.limit_key(&live.policy, key);
        if live.limit.concurrent.is_some() {
            return Some((subject, part.place_sync().other_owner(key).unwrap_or(part.node_name()).clone()));
        }
        let mut owners = KeyOwners::new(part.node_name().clone(), part.region().clone());
        owners.apply_view(&part.membership().view(), now);
        Some((subject, owners.owner_in_region(subject.key)))
    }

    /// Adds the cluster's usage, which the owner of the key knows, to what this node knows.
    pub(crate) async fn add_owner_usage(&self, usage: KeyUsageReport) -> Value {
        let KeyUsageReport { local: mut shown, owner: owned } = usage;
        let (Some((subject, owner)), Some(part)) = (owned, &self.cluster_node) else { return shown };
        let mut account = if owner == *part.node_name() {
            self.account_json(subject).await
        } else {
            let asked = MemberPageRequest {
                member: owner.to_string(),
                path: format!("/v1/accounts/{}", format_limit_key(subject)),
                query: String::new(),
            };
            match part.request_member_page(&asked).await {
                MemberPageReply::Page { status: 200, body, .. } => serde_json::from_slice(&body).unwrap_or(Value::Null),
                MemberPageReply::Page { status, .. } => json!({ "unknown": format!("it answers {status}") }),
                MemberPageReply::Unreachable { why, .. } => json!({ "unknown": why }),
            }
        };
        if let Some(account) = account.as_object_mut() {
            account.insert("owner".into(), json!(owner));
        }
        // This node may not know what the others have admitted if it had no request with this key lately.
        let left = match (shown["quota"].is_null(), account["admitted"].as_u64()) {
            (false, Some(used)) => shown["burst"].as_u64().map(|quota| quota.saturating_sub(used)),
            _ if account["in_flight"].is_u64() => {
                shown["burst"].as_u64().zip(account["in_flight"].as_u64()).map(|(places, held)| places.saturating_sub(held))
            }
            _ => account["level"].as_f64().map(|level| level.max(0.0) as u64),
        };
        if let Some(left) = left.filter(|left| Some(*left) < shown["remaining"].as_u64()) {
            shown["remaining"] = json!(left);
        }
        shown["cluster"] = account;
        shown
    }

    /// What this node, as its owner, has counted for a key.
    pub(crate) async fn account_json(&self, subject: LimitKey) -> Value {
        if let Some(part) = self.cluster_node.as_ref().filter(|_| self.limiter.is_concurrent(&subject)) {
            return places_json(part.place_sync().account(subject));
        }
        if let Ok(account) = self.limiter.quota_account(&subject) {
            let account = account.as_ref();
            return json!({ "admitted": account.map_or(0, QuotaAccount::total), "nodes": account.map_or(0, QuotaAccount::member_count) });
        }
        let (shown, names) = match self.supervision.shards.account_status(subject).await {
            Some(Some(known)) => known,
            Some(None) => return json!({ "admitted": 0, "may_exceed_by": self.limiter.unreported_max(&subject), "idle": true }),
            None => return json!({ "unknown": "it is too busy" }),
        };
        let AccountStatus {
            admitted,
            unreported_max: unheard,
            admitted_in_region: here,
            demand,
            level,
            share,
            saturated,
            partitioned: blind,
            nodes,
            regions,
            age,
        } = shown;
        let region = |((admitted, age), name): (&(f64, Duration), &Arc<str>)| json!({ "region": name, "admitted": whole(*admitted), "age_ms": age.as_millis() as u64 });
        json!({
            "admitted": whole(admitted),
            "may_exceed_by": whole(unheard.ceil()),
            "region": { "admitted": whole(here), "asked_per_s": whole(demand), "nodes": nodes, "share": (share * 1e3).round() / 1e3 },
            "regions": regions.values().zip(&names).map(region).collect::<Vec<_>>(),
            "level": (level * 1e3).round() / 1e3,
            "saturated": saturated,
            "partitioned": blind,
            "since_s": seconds(age),
        })
    }
}

/// The account of a limit on requests at once; `None` for an idle key.
fn places_json(account: Option<&PlaceAccount>) -> Value {
    json!({
        "in_flight": account.map_or(0, PlaceAccount::held),
        "nodes": account.map_or(0, PlaceAccount::holders),
        "divided": account.is_some_and(PlaceAccount::is_divided),
    })
}

/// The key as a segment of a path; [`parse_limit_key`] reads it.
fn format_limit_key(LimitKey { key, check, limit }: LimitKey) -> String {
    format!("{limit:016x}-{key:016x}-{check:08x}")
}

pub(crate) fn parse_limit_key(text: &str) -> Option<LimitKey> {
    let mut parts = text.split('-');
    let mut number = || parts.next().filter(|part| part.len() <= 16).and_then(|part| u64::from_str_radix(part, 16).ok());
    let (limit, key, check) = (number()?, number()?, u32::try_from(number()?).ok()?);
    parts.next().is_none().then_some(LimitKey { key, check, limit })
}

/// Counts of an account are floating-point numbers.
fn whole(number: f64) -> u64 {
    // `as` saturates.
    number.round() as u64
}

pub(crate) fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_limit_key_parses_to_the_same_key() {
        let subject = LimitKey { key: u64::MAX, check: 7, limit: 0x0102 };
        assert_eq!(parse_limit_key(&format_limit_key(subject)), Some(subject));
        for text in ["", "1-2", "1-2-3-4", "1-2-100000000", "x-2-3", "1-2-", "00000000000000001-2-3"] {
            assert_eq!(parse_limit_key(text), None, "{text}");
        }
    }
}
