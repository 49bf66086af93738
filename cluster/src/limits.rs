//! Rate limits and quotas that all nodes of a cluster count together, without a central store and
//! without delaying requests.
//!
//! Each node admits or refuses requests from its local state. It reports how much it admitted and
//! how much was requested ([`UsageReport`]) to the key's *owner*, the node that coordinates the key
//! in its region. `placement` determines the owner. The owner keeps the key's state in an
//! [`Account`], which it can rebuild from reports, and replies with a [`LeaseGrant`]:
//!
//! - While there are enough tokens, the grant carries the level of the region's bucket. A node
//!   lowers its own bucket to it, and never raises it. All nodes then share one bucket, with a
//!   short delay.
//! - Once the bucket has run empty, the grant carries a lease: a rate that the node may admit by
//!   itself, or a portion of the requests. All leases together equal what the region may admit, so
//!   that the delay costs nothing.
//!
//! Owners of the same key in different regions exchange what their regions admitted and how much
//! was requested ([`RegionReport`]). Each takes the max-min fair share (`fair_share`) of its
//! region. The level is charged with what all regions admitted. Regions correct an excess or a
//! shortfall by admitting slightly less or more than the rate.
//!
//! A node keeps quiet about a key that is far below its limit, until an owner sends it the key's
//! level. What its own bucket has regained by then goes to one owner for all regions
//! ([`RegainedUsage`]), which charges what the shared bucket cannot have regained.
//!
//! Quotas are not divided among nodes. They need only the sum of what all nodes have admitted,
//! which `quota_ledger` keeps. Concurrency limits have their own accounts, in `slot_account`.
//!
//! [`KeyOwners`] determines the owners of keys, and [`AccountLedger`] holds the accounts of one
//! node.
//!
//! Every item in a message, such as a report or a grant, is cumulative or replaces the previous
//! one. Lost, repeated and reordered items are therefore harmless.

pub mod account;
pub mod account_ledger;
pub mod fair_share;
pub mod key_owners;
mod key_ranking;
pub mod placement;
pub mod quota_ledger;
pub mod slot_account;
mod small_map;

pub use account::{Account, AccountContext, AccountOutput, AccountStatus, LEASE_DEMAND_MIN};
pub use account_ledger::AccountLedger;
pub use key_owners::{KeyOwners, MissedNodes};
pub use key_ranking::KeyRanking;
pub use proto::limits::{
    DecisionReply, DecisionRequest, ItemBody, ItemHeader, KeyReset, Lease, LeaseGrant, LimitItem,
    LimitMessage, QUOTA_USED_MAX, QuotaRow, QuotaTotal, QuotaUsed, RateRow, RegainedUsage,
    RegionReport, UsageReport,
};
pub use quota_ledger::{QuotaAccount, QuotaLedger, WindowStart};

use config::PartitionPolicy;
use proto::limits;
use std::{
    cmp::Ordering,
    time::{Duration, Instant},
};

/// The longest that a rate limit key is blocked to pay off costs that were charged after its
/// requests were admitted. Debt beyond that is dropped.
pub const CARRIED_DEBT_MAX: Duration = Duration::from_secs(31 * 24 * 3_600);

/// Ten years: longer than any bucket takes to fill, and short enough to add to an instant.
const FULL_IN_MAX: Duration = Duration::from_hours(10 * 365 * 24);

/// The token bucket parameters, such as rate and burst, that a rate limit applies to each of its
/// keys.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RateTerms {
    /// The refill rate, in tokens per second.
    pub rate: f64,
    pub burst: f64,
    /// What a region may admit under this rate limit while a network partition cuts it off from the
    /// other regions.
    pub partitioned: PartitionPolicy,
    /// Whether requests are charged after they were admitted. Such charges arrive in unpredictable
    /// bursts that a lease cannot pace. Nodes are therefore sent the bucket's level after each
    /// charge, and a debt is kept until the refill has covered it.
    pub carries_debt: bool,
}

impl RateTerms {
    pub const fn new(rate: f64, burst: f64) -> Self {
        Self {
            rate,
            burst,
            partitioned: PartitionPolicy::Share,
            carries_debt: false,
        }
    }

    /// Returns when a bucket that has `level` tokens now is full, or `FULL_IN_MAX` from now.
    pub fn full_at(self, level: f64, now: Instant) -> Instant {
        let seconds = ((self.burst - level) / self.rate).max(0.0);
        now + Duration::from_secs_f64(seconds.min(FULL_IN_MAX.as_secs_f64()))
    }

    pub fn from_message(written: limits::LimitTerms) -> Self {
        Self::new(written.rate.into(), written.burst.into())
    }

    pub fn to_message(self) -> limits::LimitTerms {
        limits::LimitTerms {
            rate: self.rate as f32,
            burst: self.burst as f32,
        }
    }
}

/// One key of one limit, as all nodes of the cluster identify it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LimitKey {
    /// This field and `check` are two parts of a hash of the limit's name and the limit key's
    /// values. `key` is used to look the limit key up, and `check` to verify the match.
    pub key: u64,
    pub check: u32,
    /// A hash of the limit's name.
    pub limit: u64,
}

/// Orders the items, such as usage reports, in one node's rate limit messages: by the sender's
/// incarnation, then by sequence number. Later items replace earlier ones. Items of different
/// senders have no order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ItemStamp {
    pub sender: u32,
    pub incarnation: u64,
    pub number: u32,
}

impl ItemStamp {
    /// Whether a rate limit message item with this stamp is late or repeated: it is from the same
    /// sender as `known`, and no newer.
    pub fn is_stale(self, known: Self) -> bool {
        self.sender == known.sender
            && (self.incarnation, self.number) <= (known.incarnation, known.number)
    }
}

/// Returns the fraction, from 0 to 1, of a region's share of a rate limit that a group of its nodes
/// may use. The group reaches `seen` of the region's `known` members, and the others have been
/// unreachable for the time `lost`.
///
/// A node cannot distinguish dead members from unreachable ones. A group that sees more than half
/// of the region assumes that the others are dead and takes the whole share. A smaller group takes
/// a part in proportion to its size, and more once the others have been away for so long that they
/// are probably dead. Exactly half takes 0.7, because in a region of two nodes, a node fails more
/// often than the connection between them. However a region is split, its groups together take at
/// most one and a half times its share, until they begin to assume that the others are dead.
pub fn reachable_share(seen: usize, known: usize, lost: Duration) -> f64 {
    let part = match (2 * seen).cmp(&known) {
        Ordering::Greater => return 1.0,
        Ordering::Equal => 0.7,
        Ordering::Less => seen as f64 / known as f64,
    };

    let reserved = (1.0 - part) * account::share_left_after(lost);
    if reserved < RESERVED_MIN {
        1.0
    } else {
        1.0 - reserved
    }
}

/// A smaller part of a limit is no longer reserved for lost members, so that the others stop
/// counting as partitioned.
const RESERVED_MIN: f64 = 0.01;

/// Work that can wait is done at multiples of this interval. Messages for the same peer then leave
/// together, and threads wake up less often.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// Replaces `ROUND_INTERVAL` for limit keys whose usage is far below the limit: their non-urgent
/// work runs at multiples of this interval.
const CALM_ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when non-urgent work on limits that is due `at` runs: at the next multiple of a fixed
/// interval, counted from `epoch`, so that such work is batched. `calm` selects the longer interval
/// for keys that are far below their limits.
pub fn next_round(at: Instant, epoch: Instant, calm: bool) -> Instant {
    let round = if calm {
        CALM_ROUND_INTERVAL
    } else {
        ROUND_INTERVAL
    };

    let rounds = at
        .saturating_duration_since(epoch)
        .as_nanos()
        .div_ceil(round.as_nanos());

    // The number of intervals overflows only after years.
    u32::try_from(rounds)
        .ok()
        .and_then(|rounds| epoch.checked_add(round.checked_mul(rounds)?))
        .unwrap_or(at)
}

/// After this time without a message about a rate limit key, a node ignores the bucket level that
/// the key's owner node last sent, and the owner ignores the usage that a node last reported.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A node's lease (its assigned part of a rate limit) allows a burst of the tokens that it earns in
/// this many seconds.
pub const LEASE_BURST_SECONDS: f32 = 0.06;
/// The minimum burst of a node's lease (its assigned part of a rate limit), in tokens. With a
/// single token, the lease would earn nothing while it waits for the next request.
pub const LEASE_BURST_MIN: f32 = 2.0;
