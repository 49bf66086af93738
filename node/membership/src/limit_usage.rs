//! Looks up the cluster-wide usage of a limit's key by asking the node that owns the key.

use crate::{
    cluster_node::ClusterNode,
    member_api::{MemberApiReply, MemberApiRequest},
};
use actors::limiter::{KeyHash, Limiter};
use api::limits::{LimitKeyAccount, LimitKeyInOtherRegion, LimitKeyInOwnRegion};
use cluster::limits::{
    AccountStatus, KeyOwners, LimitKey, QuotaAccount, slot_account::SlotAccount,
};
use live::{snapshot::LiveLimit, supervision::Supervision};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// This node's own figures for one key of a limit or quota, and the node that owns the key, that
/// is, counts it for the region.
pub struct KeyUsageReport {
    pub is_quota: bool,
    /// The full allowance of the limit: what remains for a key that has used nothing yet.
    pub burst: u64,
    pub remaining: u64,
    /// The rate limit key as nodes identify it to each other, and the name of the node that owns
    /// it. `None` if each node counts for itself.
    pub owner: Option<(LimitKey, Arc<str>)>,
}

/// The remaining allowance of a limit's key, combining this node's count with that of the node
/// which owns the key.
pub struct ClusterKeyUsage {
    pub remaining: u64,
    /// The usage of the rate limit key, as counted by the node that owns it. `None` if each node
    /// counts for itself.
    pub account: Option<LimitKeyAccount>,
}

pub struct LimitUsage {
    pub limiter: Arc<Limiter>,
    /// The supervision tree, whose limiter actors count the usage of the limit keys that this node
    /// owns.
    pub supervision: Arc<Supervision>,
    pub cluster_node: Option<Arc<ClusterNode>>,
}

impl LimitUsage {
    /// Returns the rate limit key as nodes identify it to each other, and the name of the node that
    /// owns it in this region. `None` without a cluster.
    pub fn key_owner(
        &self,
        live: &LiveLimit,
        key: KeyHash,
        now: Instant,
    ) -> Option<(LimitKey, Arc<str>)> {
        let part = self.cluster_node.as_ref()?;
        let subject = self.limiter.limit_key(&live.policy, key);
        if live.limit.concurrent.is_some() {
            return Some((
                subject,
                part.slot_sync()
                    .other_owner(key)
                    .unwrap_or(part.node_name())
                    .clone(),
            ));
        }

        let mut owners = KeyOwners::new(part.node_name().clone(), part.region().clone());
        owners.apply_view(&part.membership().view(), now);

        Some((subject, owners.owner_in_region(subject.key)))
    }

    /// Adds the cluster-wide usage of a rate limit key, from the node that owns the key, to this
    /// node's own figures.
    pub async fn add_owner_usage(&self, usage: KeyUsageReport) -> ClusterKeyUsage {
        let KeyUsageReport {
            is_quota,
            burst,
            remaining,
            owner,
        } = usage;
        let (Some((subject, owner)), Some(part)) = (owner, &self.cluster_node) else {
            return ClusterKeyUsage {
                remaining,
                account: None,
            };
        };

        let mut account = if owner == *part.node_name() {
            self.account(subject).await
        } else {
            ask_owner(part, &owner, subject).await
        };
        account.owner = Some(owner.to_string());

        // This node may not know what the others have admitted if it had no request with this key
        // lately.
        let left = match (account.admitted, account.in_flight) {
            (Some(used), _) if is_quota => Some(burst.saturating_sub(used)),
            (_, Some(held)) => Some(burst.saturating_sub(held)),
            _ => account.level.map(|level| level.max(0.0) as u64),
        };

        ClusterKeyUsage {
            remaining: left.map_or(remaining, |left| left.min(remaining)),
            account: Some(account),
        }
    }

    /// Returns the usage that this node has counted for a key that it owns, of a rate limit, a
    /// quota or a concurrency limit.
    pub async fn account(&self, subject: LimitKey) -> LimitKeyAccount {
        if let Some(part) = &self.cluster_node
            && self.limiter.is_concurrent(&subject)
        {
            return account_of_slots(part.slot_sync().account(subject));
        }

        if let Ok(account) = self.limiter.quota_account(&subject) {
            return account_of_quota(account.as_ref());
        }

        match self.supervision.shards.account_status(subject).await {
            Some(Some((status, region_names))) => account_of_rate(&status, &region_names),
            Some(None) => LimitKeyAccount {
                admitted: Some(0),
                may_exceed_by: Some(self.limiter.unreported_max(&subject)),
                idle: Some(true),
                ..LimitKeyAccount::default()
            },
            None => unknown_account("the node is too busy to respond".into()),
        }
    }
}

async fn ask_owner(part: &ClusterNode, owner: &str, subject: LimitKey) -> LimitKeyAccount {
    let asked = MemberApiRequest {
        member: owner.to_string(),
        path: format!("/v1/accounts/{}", format_limit_key(subject)),
        query: String::new(),
    };

    match part.request_from_member(&asked).await {
        MemberApiReply::Response {
            status: 200, body, ..
        } => serde_json::from_slice(&body).unwrap_or_else(|error| {
            unknown_account(format!("cannot parse the member's response: {error}"))
        }),
        MemberApiReply::Response { status, .. } => {
            unknown_account(format!("the member returned status {status}"))
        }
        MemberApiReply::Unreachable { why, .. } => unknown_account(why),
    }
}

fn unknown_account(why: String) -> LimitKeyAccount {
    LimitKeyAccount {
        unknown: Some(why),
        ..LimitKeyAccount::default()
    }
}

/// Converts the owning node's counts for a concurrency limit's key for the admin API. `account` is
/// `None` for an idle key.
fn account_of_slots(account: Option<&SlotAccount>) -> LimitKeyAccount {
    LimitKeyAccount {
        in_flight: Some(account.map_or(0, SlotAccount::held)),
        nodes: Some(account.map_or(0, SlotAccount::holders)),
        divided: Some(account.is_some_and(SlotAccount::is_divided)),
        ..LimitKeyAccount::default()
    }
}

fn account_of_quota(account: Option<&QuotaAccount>) -> LimitKeyAccount {
    LimitKeyAccount {
        admitted: Some(account.map_or(0, QuotaAccount::total)),
        nodes: Some(account.map_or(0, QuotaAccount::node_count)),
        ..LimitKeyAccount::default()
    }
}

fn account_of_rate(status: &AccountStatus, region_names: &[Arc<str>]) -> LimitKeyAccount {
    let own_region = LimitKeyInOwnRegion {
        admitted: whole(status.admitted_in_region),
        asked_per_s: whole(status.demand),
        nodes: status.nodes,
        share: (status.share * 1e3).round() / 1e3,
    };

    let other_regions = status
        .regions
        .values()
        .zip(region_names)
        .map(|((admitted, age), name)| LimitKeyInOtherRegion {
            region: name.to_string(),
            admitted: whole(*admitted),
            age_ms: age.as_millis() as u64,
        });

    LimitKeyAccount {
        admitted: Some(whole(status.admitted)),
        may_exceed_by: Some(whole(status.unreported_max.ceil())),
        region: Some(own_region),
        regions: Some(other_regions.collect()),
        level: Some((status.level * 1e3).round() / 1e3),
        saturated: Some(status.saturated),
        partitioned: Some(status.partitioned),
        since_s: Some(seconds(status.age)),
        ..LimitKeyAccount::default()
    }
}

/// Formats a rate limit key as a URL path segment; [`parse_limit_key`] reads it.
fn format_limit_key(LimitKey { key, check, limit }: LimitKey) -> String {
    format!("{limit:016x}-{key:016x}-{check:08x}")
}

pub fn parse_limit_key(text: &str) -> Option<LimitKey> {
    let mut parts = text.split('-');
    let mut number = || {
        parts
            .next()
            .filter(|part| part.len() <= 16)
            .and_then(|part| u64::from_str_radix(part, 16).ok())
    };

    let (limit, key, check) = (number()?, number()?, u32::try_from(number()?).ok()?);
    parts
        .next()
        .is_none()
        .then_some(LimitKey { key, check, limit })
}

/// Rounds a usage count of a rate limit key, which is a floating-point number, to an integer.
fn whole(number: f64) -> u64 {
    // `as` saturates.
    number.round() as u64
}

pub fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_limit_key_parses_to_the_same_key() {
        let subject = LimitKey {
            key: u64::MAX,
            check: 7,
            limit: 0x0102,
        };
        assert_eq!(parse_limit_key(&format_limit_key(subject)), Some(subject));

        for text in [
            "",
            "1-2",
            "1-2-3-4",
            "1-2-100000000",
            "x-2-3",
            "1-2-",
            "00000000000000001-2-3",
        ] {
            assert_eq!(parse_limit_key(text), None, "{text}");
        }
    }
}
