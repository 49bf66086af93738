//! Redeems each refresh token only once, however many requests present it on however many nodes.
//!
//! One cluster member calls the issuer on behalf of all nodes, and keeps the result for requests
//! that still carry the old cookie. A refresh runs in its own task: if it were cancelled with its
//! request, the new token would be lost.

use super::{GrantError, LiveLogin, LoginError};
use actors::credentials::session::Grant;
use aws_lc_rs::digest;
use bytes::Bytes;
use cluster::{BoxFuture, lock};
use outbound::Outbound;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How long the result of a token refresh is kept. The response with the new cookie may never have
/// arrived.
const RESULT_KEPT: Duration = Duration::from_secs(10 * 60);
/// The duration from which an OAuth token refresh counts as slow. The requests that waited for a
/// slow refresh may have ended without its result, so the result is kept for as long as the session
/// can last.
const SLOW: Duration = Duration::from_secs(1);
/// How long a token refresh that failed because the issuer was down is remembered. The session does
/// not retry meanwhile.
const FAILURE_KEPT: Duration = Duration::from_secs(10);

/// The memory limit for the cached results of OAuth token refreshes. Beyond it, the results that
/// would expire first are dropped.
const BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 512;

/// A request to refresh a session's tokens. It holds a secret, so it cannot be printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct RefreshRequest {
    pub provider: String,
    /// The issuer of the tokens. Nodes may have different issuers under one provider name.
    pub issuer: String,
    pub session: u64,
    /// Distinguishes successive refreshes of a session if the issuer does not rotate the refresh
    /// token.
    pub round: u32,
    pub subject: String,
    pub token: String,
}

/// Access to the cluster member that refreshes a login session's tokens on behalf of all nodes.
pub trait RefreshingMember: Send + Sync {
    /// Has the chosen member refresh a session, and returns its result as JSON. `None` if that
    /// member is this node or lacks the provider.
    fn refresh<'a>(
        &'a self,
        order: &'a RefreshRequest,
    ) -> BoxFuture<'a, Option<Result<Bytes, LoginError>>>;
}

/// A running or finished refresh of a login session's tokens, with its start time and a channel for
/// its result.
#[derive(Clone)]
pub struct Refresh {
    pub began: Instant,
    /// The result of the refresh as JSON, which takes less memory and is what peers are sent.
    result: watch::Receiver<Option<Bytes>>,
}

#[derive(Default)]
pub(super) struct Refreshes(Mutex<Table>);

#[derive(Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    /// The expiry time and entry number of each remembered token refresh, the earliest first.
    ends: BTreeSet<(Instant, u64)>,
    numbers: HashMap<Vec<u8>, u64>,
    next: u64,
    bytes: usize,
}

struct Entry {
    key: Vec<u8>,
    refresh: Refresh,
    until: Instant,
    bytes: usize,
}

impl Refresh {
    pub async fn json(mut self) -> Option<Bytes> {
        self.result.wait_for(Option::is_some).await.ok()?.clone()
    }

    pub async fn result(self) -> Result<Grant, GrantError> {
        let result = self
            .json()
            .await
            .and_then(|json| serde_json::from_slice(&json).ok());
        result.unwrap_or_else(|| {
            Err(GrantError::Failed(
                "the token refresh was interrupted".into(),
            ))
        })
    }
}

impl Refreshes {
    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.0)
    }
}

impl Table {
    fn remove(&mut self, number: u64) {
        if let Some(entry) = self.entries.remove(&number) {
            self.numbers.remove(&entry.key);
            self.ends.remove(&(entry.until, number));
            self.bytes -= entry.bytes;
        }
    }

    fn trim(&mut self, now: Instant) {
        while let Some((_, number)) = self
            .ends
            .first()
            .filter(|(until, _)| *until <= now || self.bytes > BYTES_MAX)
        {
            self.remove(*number);
        }
    }

    fn keep_result(&mut self, number: u64, bytes: usize, until: Instant) {
        let Some(entry) = self.entries.get_mut(&number) else {
            return;
        };
        self.ends.remove(&(entry.until, number));
        self.ends.insert((until, number));
        entry.until = until;
        entry.bytes += bytes;
        self.bytes += bytes;
    }
}

impl LiveLogin {
    /// Starts an OAuth token refresh, or returns the running or finished one that this node has for
    /// this refresh token. `member` reaches the cluster member that refreshes for all nodes;
    /// without it, this node contacts the issuer itself.
    pub fn refresh(
        self: &Arc<Self>,
        order: RefreshRequest,
        outbound: &Arc<Outbound>,
        member: Option<Arc<dyn RefreshingMember>>,
    ) -> Refresh {
        let key = digest::digest(
            &digest::SHA256,
            format!("{} {} {}", order.session, order.round, order.token).as_bytes(),
        )
        .as_ref()
        .to_vec();

        let now = outbound.world.now();
        let mut table = self.refreshes.table();
        if let Some(number) = table.numbers.get(&key).copied() {
            if table.entries[&number].until > now {
                return table.entries[&number].refresh.clone();
            }
            table.remove(number);
        }

        table.trim(now);
        let (sender, result) = watch::channel(None);
        let number = table.next;
        let refresh = Refresh { began: now, result };

        table.next += 1;
        table.bytes += ENTRY_BYTES;
        table.numbers.insert(key.clone(), number);
        table.entries.insert(
            number,
            Entry {
                key,
                refresh: refresh.clone(),
                until: now + RESULT_KEPT,
                bytes: ENTRY_BYTES,
            },
        );

        table.ends.insert((now + RESULT_KEPT, number));
        drop(table);
        let login = self.clone();
        let outbound = outbound.clone();
        tokio::spawn(async move {
            let of_member = match &member {
                Some(member) => member.refresh(&order).await,
                None => None,
            };

            let result = match of_member {
                None => login.refresh_at_issuer(&order, &outbound).await,
                // The member may have spent the token, so this node must not.
                Some(Err(why)) => Err(why.into()),
                Some(Ok(json)) => serde_json::from_slice(&json)
                    .unwrap_or_else(|_| Err(LoginError::MemberAnswer.into())),
            };

            let json =
                Bytes::from(serde_json::to_vec(&result).expect("texts and numbers are JSON"));
            let ended = outbound.world.now();
            let kept = match result {
                Err(GrantError::Failed(_)) => FAILURE_KEPT,
                Ok(_) if ended.saturating_duration_since(now) >= SLOW => {
                    login.policy.session.max(RESULT_KEPT)
                }
                _ => RESULT_KEPT,
            };

            login
                .refreshes
                .table()
                .keep_result(number, json.len(), ended + kept);
            sender.send_replace(Some(json));
        });

        refresh
    }
}
