//! Admin API handlers for limits: all limits with their counters, and the usage of one key on this
//! node and in the whole cluster.
//!
//! The member that coordinates a key (its owner) knows how much the cluster has admitted for that
//! key. If the owner is another node, the handler queries it. If the owner does not reply, the
//! response says so and covers this node only.

mod worst_case;

use self::worst_case::ClusterSize;
use crate::{
    analysis::limits::setting_word,
    exchange::{
        error::AdminError,
        key_detection,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use actors::credentials::caller_name::CallerName;
use actors::limiter::{KeyHash, LimitCheck, LimitCounts};
use api::{
    List, Page,
    limits::{
        LimitKeyAccount, LimitKeyAtNode, LimitKeyReset, LimitKeyStatus, LimitKeyToReset,
        LimitLease, LimitReport, LimitRequests, LimitStrictness, LimitTotals, RefusedLimitKey,
    },
};
use cluster::limits::{LimitKey, WindowStart};
use config::{KeyPart, LimitScope, StrictMode};
use data_plane::request::values::limit_keys::key_text::key_part_name;
use live::snapshot::{EnvoyLimit, LiveLimit, Snapshot};
use membership::limit_usage::{KeyUsageReport, parse_limit_key, seconds};
use protocol::caller_address::address_key;
use records::audit::AuditChanges;
use serde_json::json;
use std::{net::IpAddr, sync::Arc, time::Instant};
use telemetry::refused_callers::{CALLERS_MAX, RefusalCount};

/// A rate limit key that was reset on this node, and has yet to be reset on the other members or in
/// Redis.
#[derive(Default)]
pub(crate) struct PendingKeyReset {
    warning: Option<String>,
    /// The usage before the reset, unless it is known to be some, or a store has it.
    usage: Option<KeyUsageReport>,
    /// The limit key that was reset and the start of its window, if the limit is counted together
    /// with the other cluster members.
    shared: Option<(LimitKey, WindowStart)>,
    /// The limit's name and the key's hash, if the limit is counted in the store of `[redis]`.
    stored: Option<(String, KeyHash)>,
    /// What the audit log records about this reset of a rate limit key.
    pub(crate) changes: Option<AuditChanges>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeyLookupError {
    UnknownLimit,
    /// The given values do not form a key of this limit. The string says which values are expected.
    InvalidKey(String),
}

impl AdminRequest<'_> {
    pub(crate) fn limits(self) -> AdminResult<Page<LimitReport>> {
        let wanted = self.query.page()?;
        let mut limits = page(self.node, wanted.after.as_deref(), wanted.limit + 1);
        let more = limits.len() > wanted.limit;
        limits.truncate(wanted.limit);

        let last = if more {
            limits.last().map(|limit| limit.name.clone())
        } else {
            None
        };

        Ok(Reply::page(
            limits,
            last.as_deref(),
            &format!("/v1/limits?limit={}", wanted.limit),
        ))
    }

    pub(crate) fn limit_totals(self) -> AdminResult<LimitTotals> {
        self.query.expect_empty()?;
        let totals = |live: &LiveLimit| {
            let LimitCounts {
                granted,
                refused,
                shadow_refused,
                overflowed,
                ..
            } = live.policy.counts();

            (granted + refused + shadow_refused > 0).then(|| {
                (
                    live.limit.name.to_string(),
                    [granted, refused, shadow_refused, overflowed],
                )
            })
        };

        Ok(Reply::json(
            &self
                .node
                .snapshot
                .load()
                .limits_by_name()
                .iter()
                .filter_map(totals)
                .collect(),
        ))
    }

    /// The query is `?top=COUNT`. Lists the keys that this node refused most often in the last
    /// minutes.
    pub(crate) fn refused(self, limit: &str) -> AdminResult<List<RefusedLimitKey>> {
        let count = self.query.top(CALLERS_MAX)?;
        let items =
            refused(self.node, limit, count, self.now).ok_or_else(|| AdminError::NoLimit {
                name: limit.to_string(),
            })?;
        Ok(Reply::json(&List { items }))
    }

    pub(crate) fn reset(self, limit: &str) -> AdminResult<LimitKeyReset> {
        self.query.expect_empty()?;
        let LimitKeyToReset { key: values } = self.body().map_err(|error| match error {
            AdminError::InvalidBody { .. } => AdminError::InvalidBody {
                detail: "`key` must be a list with one value for each part of the limit's key"
                    .into(),
            },
            other => other,
        })?;

        match reset(self.node, limit, &values, self.now) {
            Ok(reset) => {
                let changes = reset.changes.clone();
                Ok(Reply::after(async move |context| {
                    Ok(Reply::json(&reset.notify_others(&context.node).await))
                })
                .audited(changes))
            }
            Err(KeyLookupError::UnknownLimit) => Err(AdminError::NoLimit {
                name: limit.to_string(),
            }),
            Err(KeyLookupError::InvalidKey(detail)) => Err(AdminError::InvalidBody { detail }),
        }
    }

    /// Reports the usage of one key of a limit. The query is `?limit=NAME&key=VALUE`, with one
    /// `key` for each part of the limit's key.
    pub(crate) fn usage(self) -> AdminResult<LimitKeyStatus> {
        let (limit, key) = self.query.usage()?;
        match usage(self.node, &limit, &key, self.now) {
            Ok((local, report)) => Ok(Reply::after(async move |context| {
                let usage = context.node.limit_usage.add_owner_usage(report).await;
                Ok(Reply::json(&LimitKeyStatus {
                    remaining: usage.remaining,
                    cluster: usage.account,
                    ..local
                }))
            })),
            Err(KeyLookupError::UnknownLimit) => Err(AdminError::NoLimit { name: limit }),
            Err(KeyLookupError::InvalidKey(detail)) => Err(AdminError::Parameter { detail }),
        }
    }

    pub(crate) fn account(self, subject: &str) -> AdminResult<LimitKeyAccount> {
        self.query.expect_empty()?;
        let subject = parse_limit_key(subject).ok_or(AdminError::UnknownPath)?;
        Ok(Reply::after(async move |context| {
            Ok(Reply::json(
                &context.node.limit_usage.account(subject).await,
            ))
        }))
    }
}

/// All limits that routes or Envoy use, sorted by name.
pub(crate) fn page(node: &Node, after: Option<&str>, count: usize) -> Vec<LimitReport> {
    let snapshot = node.snapshot.load();
    let size = node
        .cluster_node
        .as_ref()
        .map_or(ClusterSize::ALONE, |part| {
            ClusterSize::from_view(&part.membership().view())
        });

    let all = snapshot.limits_by_name();
    let first = all.partition_point(|live| Some(live.limit.name.as_str()) <= after);
    all[first..]
        .iter()
        .take(count)
        .map(|live| limit_report(live, size))
        .collect()
}

fn refused(node: &Node, limit: &str, count: usize, now: Instant) -> Option<Vec<RefusedLimitKey>> {
    let snapshot = node.snapshot.load();
    let live = snapshot
        .limits()
        .find(|live| live.limit.name.as_str() == limit)?;
    let most = node
        .telemetry
        .stats
        .refused_callers
        .top(&live.limit.name, count, now)
        .into_iter();

    Some(
        most.map(
            |(
                key,
                RefusalCount {
                    refused,
                    error_bound,
                },
            )| RefusedLimitKey {
                key,
                refused,
                at_least: refused - error_bound,
            },
        )
        .collect(),
    )
}

impl PendingKeyReset {
    /// Resets the rate limit key on the other nodes and in Redis. The result names the nodes that
    /// did not confirm; they apply the reset once they are reachable again.
    pub(crate) async fn notify_others(self, node: &Arc<Node>) -> LimitKeyReset {
        let was_unused = match self.usage {
            Some(usage) => is_unused(usage, node).await,
            None => false,
        };

        let unheard = match (self.shared, &node.cluster_node) {
            (Some((subject, opening)), Some(part)) => part.reset_key(subject, opening).await,
            _ => Vec::new(),
        };

        // Without this, a restart would load the old usage from the disk.
        node.quotas.save_all().await;
        let stored = match &self.stored {
            Some((limit, key)) => node.outbound.redis_store.reset_key(limit, *key).await,
            None => true,
        };

        LimitKeyReset {
            reset: stored,
            was_unused,
            warning: self.warning,
            unheard: unheard.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Asks the key's owner, which has not heard of the reset yet, whether other nodes have counted
/// anything.
async fn is_unused(usage: KeyUsageReport, node: &Node) -> bool {
    match node.limit_usage.add_owner_usage(usage).await.account {
        Some(account) => account.admitted == Some(0),
        None => true,
    }
}

pub(crate) fn reset(
    node: &Node,
    limit: &str,
    values: &[String],
    now: Instant,
) -> Result<PendingKeyReset, KeyLookupError> {
    let snapshot = node.snapshot.load();
    let live = snapshot
        .limits()
        .find(|live| live.limit.name.as_str() == limit)
        .ok_or(KeyLookupError::UnknownLimit)?;
    let values = &counted_values(node, live, values)?;
    let key = key(&snapshot, live, values).map_err(KeyLookupError::InvalidKey)?;

    if live.limit.concurrent.is_some() {
        return Err(KeyLookupError::InvalidKey(format!(
            "cannot reset `{limit}`: it is a concurrency limit, and each slot is released when \
             its request completes"
        )));
    }

    let (local, report) = usage(node, limit, values, now).ok().unzip();
    let before = local.as_ref().map(|local| local.remaining);
    let may_be_unused = !live.policy.is_store_backed()
        && local
            .is_some_and(|local| local.remaining == local.burst && local.here.admitted == Some(0));

    let opening = node
        .limiter
        .reset_key(&live.policy, key, node.world.wall_time(), now);
    let shared = node.cluster_node.is_some() && live.limit.scope == LimitScope::Cluster;

    let mut shown = displayed_descriptor(&snapshot, live, values)
        .unwrap_or_else(|| redacted_key(&live.limit.key, values));
    for value in &mut shown {
        if key_detection::has_key(value, &node.records.keys) {
            *value = "[redacted]".into();
        }
    }

    let mut parts = live.limit.key.iter().zip(values);
    let client = parts.find(|(part, _)| matches!(part, KeyPart::Client));
    let warning = client.and_then(|(_, name)| {
        CallerName::parse(name, &snapshot.gateway.providers).why_no_client(&node.records.keys)
    });

    Ok(PendingKeyReset {
        warning,
        usage: if may_be_unused { report } else { None },
        shared: shared.then(|| (node.limiter.limit_key(&live.policy, key), opening)),
        stored: live
            .policy
            .is_store_backed()
            .then(|| (live.limit.name.to_string(), key)),
        changes: Some(
            AuditChanges::one("remaining", before, live.policy.burst()).with("key", shown),
        ),
    })
}

/// Replaces each API key among the values of a limit's key by what the limit counts for it: its id
/// or its client.
fn counted_values(
    node: &Node,
    live: &LiveLimit,
    values: &[String],
) -> Result<Vec<String>, KeyLookupError> {
    let keys = &node.records.keys;
    let mut counted = values.to_vec();
    for (part, value) in live.limit.key.iter().zip(&mut counted) {
        // Such a limit counts the text that callers send, which may well be their key.
        if matches!(part, KeyPart::Header(_) | KeyPart::Cookie(_) | KeyPart::All)
            || !key_detection::has_key(value, keys)
        {
            continue;
        }

        let key = keys.peek(value.trim().as_bytes(), node.world.wall_time());
        *value = match (part, key) {
            (KeyPart::ApiKey, Ok(key)) => key.identity().credential.id().to_string(),
            (KeyPart::Client, Ok(key)) => key.identity().client.name.to_string(),
            _ => return Err(KeyLookupError::InvalidKey(key_detection::REFUSAL.into())),
        };
    }

    Ok(counted)
}

/// Returns the values of a rate limit key for the audit log. Headers and cookies are redacted,
/// because they may be secrets.
fn redacted_key(parts: &[KeyPart], values: &[String]) -> Vec<String> {
    let secret = |part: &KeyPart| matches!(part, KeyPart::Header(_) | KeyPart::Cookie(_));
    parts
        .iter()
        .zip(values)
        .map(|(part, value)| {
            if secret(part) {
                "[redacted]".into()
            } else {
                value.clone()
            }
        })
        .collect()
}

fn limit_report(live: &LiveLimit, size: ClusterSize) -> LimitReport {
    let limit = &live.limit;
    let mut report: LimitReport = serde_json::from_value(json!(limit))
        .expect("a report has the settings in the form of their description");
    if let Some(verdict) = limit.fixed_verdict() {
        report.rate = Some(verdict.allows().to_string());
        report.burst = 0;
    } else if limit.concurrent.is_some() {
        report.rate = None;
    }

    let LimitCounts {
        granted,
        refused,
        shadow_refused,
        overflowed,
        ..
    } = live.policy.counts();

    LimitReport {
        requests: LimitRequests {
            granted,
            refused,
            shadow_refused,
            overflowed,
        },
        at_worst: size.worst_case(limit),
        ..report
    }
}

/// Returns this node's status of one key of a limit, and what is needed to ask the member that owns
/// the key.
pub(crate) fn usage(
    node: &Node,
    limit: &str,
    values: &[String],
    now: Instant,
) -> Result<(LimitKeyStatus, KeyUsageReport), KeyLookupError> {
    let snapshot = node.snapshot.load();
    let live = snapshot
        .limits()
        .find(|live| live.limit.name.as_str() == limit)
        .ok_or(KeyLookupError::UnknownLimit)?;
    let values = &counted_values(node, live, values)?;
    let key = key(&snapshot, live, values).map_err(KeyLookupError::InvalidKey)?;
    let (limit, site) = (&live.limit, &snapshot.gateway.node);
    let owner = if limit.scope == LimitScope::Cluster {
        node.limit_usage.key_owner(live, key, now)
    } else {
        None
    };

    let mut status = LimitKeyStatus {
        limit: limit.name.to_string(),
        key: values.to_vec(),
        concurrent: limit.concurrent,
        burst: limit.concurrent.unwrap_or(limit.burst),
        mode: setting_word(limit.mode),
        scope: setting_word(limit.scope),
        here: LimitKeyAtNode {
            node: site.name.to_string(),
            region: site.region.to_string(),
            ..LimitKeyAtNode::default()
        },
        ..LimitKeyStatus::default()
    };

    if let Some(slots) = limit.concurrent {
        let here = node.limiter.slot_usage(&live.policy, key);
        status.remaining = slots.saturating_sub(here.held.into());
        status.here.in_flight = Some(here.held);
        status.here.share = Some(here.allowed);
    } else {
        let decision = node.limiter.peek(
            &[LimitCheck {
                policy: &live.policy,
                key,
                cost: 1,
            }],
            now,
        );
        let verdict = decision
            .verdicts()
            .next()
            .ok_or(KeyLookupError::UnknownLimit)?;

        status.shown_as = displayed_descriptor(&snapshot, live, values);
        status.rate = Some(limit.rate.to_string());
        status.quota = Some(limit.quota.map(|quota| quota.to_string()));
        status.backend = Some(setting_word(limit.backend));
        status.strict = Some(limit.strict.map(strictness));
        status.remaining = verdict.remaining();
        status.reset_s = Some(seconds(verdict.reset()));

        let here = node.limiter.usage(&live.policy, key);
        status.here.admitted = Some(here.map_or(0, |usage| usage.admitted));
        status.here.asked = Some(
            limit
                .quota
                .is_none()
                .then(|| here.map_or(0, |usage| usage.offered)),
        );
        status.here.lease =
            Some(
                node.limiter
                    .current_lease(key)
                    .map(|lease| match lease.portion > 0.0 {
                        true => LimitLease {
                            rate: None,
                            portion: Some(lease.portion),
                        },
                        false => LimitLease {
                            rate: Some(lease.rate),
                            portion: None,
                        },
                    }),
            );
    }

    let report = KeyUsageReport {
        is_quota: limit.quota.is_some(),
        burst: status.burst,
        remaining: status.remaining,
        owner,
    };
    Ok((status, report))
}

fn strictness(strict: StrictMode) -> LimitStrictness {
    LimitStrictness {
        within: setting_word(strict.within),
        wait: config::format_duration(strict.wait),
    }
}

fn for_envoy<'a>(snapshot: &'a Snapshot, live: &LiveLimit) -> Option<&'a EnvoyLimit> {
    snapshot
        .envoy
        .limits
        .iter()
        .find(|it| it.live.limit.name == live.limit.name)
}

/// Returns the values of an Envoy rate limit descriptor as usage reports and `shoal limits top`
/// show them. `None` unless the limit is for Envoy.
fn displayed_descriptor(
    snapshot: &Snapshot,
    live: &LiveLimit,
    values: &[String],
) -> Option<Vec<String>> {
    Some(for_envoy(snapshot, live)?.displayed_key(values.iter().map(String::as_bytes)))
}

fn descriptor_key(limit: &EnvoyLimit, values: &[String]) -> Result<KeyHash, String> {
    let names: Vec<&str> = limit.envoy.counted().map(|entry| &*entry.key).collect();
    match limit.envoy.verdict {
        Some(verdict) => Err(format!(
            "limit `{}` allows {}, so it has no per-key counters",
            limit.live.limit.name,
            verdict.allows()
        )),
        None if names.len() == values.len() => Ok(limit.key(values.iter().map(String::as_bytes))),
        None if names.is_empty() => {
            Err("this limit has a single bucket and does not accept a `key`".into())
        }
        None => Err(format!(
            "`key` requires one value for each descriptor entry, in order: {}",
            names.join(", ")
        )),
    }
}

/// Returns the hash that identifies a rate limit key. `values` has one value for each part of the
/// key, such as a client IP.
pub(crate) fn key(
    snapshot: &Snapshot,
    live: &LiveLimit,
    values: &[String],
) -> Result<KeyHash, String> {
    if let Some(limit) = for_envoy(snapshot, live) {
        return descriptor_key(limit, values);
    }

    let parts = &live.limit.key;
    if parts.len() != values.len() {
        let names: Vec<String> = parts.iter().map(key_part_name).collect();
        let values = if parts.len() == 1 {
            "exactly one value"
        } else {
            "one value for each part, in order"
        };

        return Err(format!("`key` requires {values}: {}", names.join(", ")));
    }

    let mut hasher = live.policy.key_hasher();
    for (part, value) in parts.iter().zip(values) {
        match part {
            KeyPart::ClientIp => {
                let address: IpAddr = value.parse().map_err(|_| {
                    format!("invalid key `{value}`: this limit requires an IP address")
                })?;
                hasher.value(&address_key(address));
            }
            KeyPart::All => _ = hasher.value(b"all"),
            // Requests without a value share one bucket.
            _ if value.is_empty() => _ = hasher.absent(),
            _ => _ = hasher.value(value.as_bytes()),
        }
    }

    Ok(hasher.finish())
}
