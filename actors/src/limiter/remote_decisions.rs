//! Strict rate limits: one cluster member (the key's owner) decides every request for a key. The
//! node that receives a request asks that member.
//!
//! The owner decides from its local token bucket, whose usage it reports to the cluster like that
//! of any other bucket. This module neither waits nor sends messages. If the owner does not answer
//! in time, the asking node decides locally. After several missed replies, that node stops asking
//! for every request.

use super::{Limiter, REPLY_WANTED, RemoteVerdict, recent_resets::ReportValidity};
use cluster::{
    limits::{
        DecisionReply, DecisionRequest, ItemBody, ItemHeader, KeyOwners, KeyReset, LimitItem,
        LimitKey, LimitMessage,
    },
    lock,
    member::ClusterView,
};
use config::{StrictMode, StrictScope};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

/// The most requests that may wait for another node's rate limit decision at the same time. This
/// node decides further ones itself.
const WAITING_MAX: usize = 4_096;

/// After this many missing replies in a row, a member is asked for rate limit decisions only once
/// per [`RETRY_AFTER`] until it answers.
const MISSES_MAX: u32 = 5;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The pending rate limit decisions that this node has requested from other cluster members.
pub struct RemoteDecisions(Mutex<PendingDecisions>);

struct PendingDecisions {
    owners: KeyOwners,
    number: u32,
    waiting: BTreeMap<u32, PendingDecision>,
    missed_replies: BTreeMap<Arc<str>, MissedReplies>,
}

struct PendingDecision {
    owner: Arc<str>,
    /// When the request stops waiting for the other node's rate limit decision.
    until: Instant,
    then: Box<dyn FnOnce(DecisionReply) + Send>,
}

/// The missing replies of one member.
#[derive(Clone, Copy)]
struct MissedReplies {
    misses: u32,
    asked: Instant,
}

/// Which node decides whether a request passes a strict rate limit.
pub enum DecidedBy {
    /// This node owns the rate limit key, and so decides itself.
    ThisNode,
    /// The node that owns the rate limit key does not answer, or too many requests are waiting for
    /// remote decisions.
    Unavailable,
    Owner {
        name: Arc<str>,
        /// Whether the node that owns the rate limit key is in another region.
        in_other_region: bool,
        item: LimitItem,
    },
}

impl RemoteDecisions {
    pub fn new(me: Arc<str>, region: Arc<str>) -> Self {
        let owners = KeyOwners::new(me, region);
        Self(Mutex::new(PendingDecisions {
            owners,
            number: 0,
            waiting: BTreeMap::new(),
            missed_replies: BTreeMap::new(),
        }))
    }

    /// Finds the cluster member that decides each request for a key of a strict rate limit and, if
    /// that is another node, creates the message item to send to it. `then` is called with the
    /// reply, if one comes.
    pub fn ask(
        &self,
        view: &ClusterView,
        limit_key: LimitKey,
        request: DecisionRequest,
        strict: StrictMode,
        then: impl FnOnce(DecisionReply) + Send + 'static,
        now: Instant,
    ) -> DecidedBy {
        let mut pending = self.open();
        if pending.owners.apply_view(view, now) {
            pending
                .missed_replies
                .retain(|name, _| view.members.contains_key(name));
        }

        let (name, in_other_region) = match strict.within {
            StrictScope::Region => (pending.owners.owner_in_region(limit_key.key), false),
            StrictScope::Cluster => pending.owners.owner_in_cluster(limit_key.key),
        };

        if name == *pending.owners.own_name() {
            return DecidedBy::ThisNode;
        }

        if let Some(missed) = pending.missed_replies.get_mut(&name)
            && missed.misses >= MISSES_MAX
        {
            if now < missed.asked + RETRY_AFTER {
                return DecidedBy::Unavailable;
            }
            missed.asked = now;
        }

        if pending.waiting.len() >= WAITING_MAX {
            // Requests whose callers have gone are still in the list.
            pending.waiting.retain(|_, waiting| now < waiting.until);
            if pending.waiting.len() >= WAITING_MAX {
                return DecidedBy::Unavailable;
            }
        }

        pending.number = pending.number.wrapping_add(1);
        let number = pending.number;
        pending.waiting.insert(
            number,
            PendingDecision {
                owner: Arc::clone(&name),
                until: now + strict.wait,
                then: Box::new(then),
            },
        );

        let LimitKey { key, check, limit } = limit_key;
        DecidedBy::Owner {
            name,
            in_other_region,
            item: LimitItem {
                header: ItemHeader {
                    key,
                    check,
                    limit,
                    number,
                },
                body: ItemBody::DecisionRequest(request),
            },
        }
    }

    /// Stops waiting for the reply to `item`, and counts a missed reply for the key's owner.
    pub fn give_up(&self, item: &LimitItem, now: Instant) {
        let mut pending = self.open();
        if let Some(PendingDecision { owner, .. }) = pending.waiting.remove(&item.header.number) {
            let missed = pending
                .missed_replies
                .entry(owner)
                .or_insert(MissedReplies {
                    misses: 0,
                    asked: now,
                });
            *missed = MissedReplies {
                misses: missed.misses.saturating_add(1),
                asked: now,
            };
        }
    }

    /// Handles and removes the requests for rate limit decisions, and the replies to such requests,
    /// in a peer's message. Returns the replies to send.
    pub fn receive(
        &self,
        limiter: &Limiter,
        from: &str,
        message: &mut LimitMessage,
        now: Instant,
    ) -> Vec<LimitItem> {
        let mut replies = Vec::new();
        message.items.retain(|LimitItem { header, body }| {
            match body {
                ItemBody::DecisionRequest(DecisionRequest {
                    cost,
                    time_to_full_us: time_to_full,
                }) => {
                    let limit_key = LimitKey {
                        key: header.key,
                        check: header.check,
                        limit: header.limit,
                    };
                    let mut time_to_full = Duration::from_micros(*time_to_full);
                    if let ReportValidity::Outdated { stamp, tell } =
                        limiter.recent_resets.check_report(&limit_key, from, now)
                    {
                        // The sender has not applied a recent reset, so its value is outdated.
                        time_to_full = Duration::ZERO;

                        if tell {
                            replies.push(LimitItem {
                                header: ItemHeader {
                                    number: REPLY_WANTED,
                                    ..*header
                                },
                                body: ItemBody::KeyReset(KeyReset { stamp }),
                            });
                        }
                    }

                    let decided =
                        limiter.decide_for_peer(limit_key, u64::from(*cost), time_to_full, now);
                    let RemoteVerdict {
                        granted,
                        time_to_full,
                    } = decided.unwrap_or(RemoteVerdict {
                        granted: false,
                        time_to_full: Duration::ZERO,
                    });

                    let time_to_full = u64::try_from(time_to_full.as_micros()).unwrap_or(u64::MAX);
                    let reply = DecisionReply {
                        request_number: header.number,
                        has_limit: decided.is_some(),
                        granted,
                        time_to_full_us: time_to_full,
                    };
                    replies.push(LimitItem {
                        header: *header,
                        body: ItemBody::DecisionReply(reply),
                    });
                }
                ItemBody::DecisionReply(reply) => self.apply_reply(from, *reply),
                _ => return true,
            }

            false
        });

        replies
    }

    fn apply_reply(&self, from: &str, reply: DecisionReply) {
        let mut pending = self.open();
        if pending
            .waiting
            .get(&reply.request_number)
            .is_some_and(|waiting| *waiting.owner == *from)
            && let Some(PendingDecision { owner, then, .. }) =
                pending.waiting.remove(&reply.request_number)
        {
            pending.missed_replies.remove(&owner);
            drop(pending);
            then(reply);
        }
    }

    fn open(&self) -> MutexGuard<'_, PendingDecisions> {
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests;
