//! Leases and their unspent tokens. A lease is this node's share of a cluster-wide rate limit,
//! granted by the node that owns the key.
//!
//! A lease earns tokens either at a fixed rate or as a fraction of the tokens requested. Earned
//! tokens that are not spent yet are its *balance*. The balance is small: the lease sets the rate,
//! and the balance only absorbs requests that arrive together.

use super::bucket::TickClock;
use cluster::limits::{LEASE_BURST_MIN, LEASE_BURST_SECONDS, Lease};

/// A lease (this node's share of a rate limit) in 64 bits. From the top: its rate (`f32`), the
/// fraction of requested tokens that it admits (the upper half of an `f32`), and two bits that say
/// whether there is a lease, and whether it is in effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PackedLease(pub(crate) u64);

const LEASE_SET: u64 = 1;
const LEASE_BINDING: u64 = 2;

impl PackedLease {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn binding(lease: Lease) -> Self {
        Self(Self::standby(lease).0 | LEASE_BINDING)
    }

    /// Packs a lease that is not in effect. It keeps the rate for a time when the key is over its
    /// limit and its owner is silent.
    pub(crate) fn standby(lease: Lease) -> Self {
        let rate = u64::from(lease.rate.max(0.0).to_bits());
        let portion = u64::from(lease.portion.clamp(0.0, 1.0).to_bits() >> 16);
        Self(rate << 32 | portion << 16 | LEASE_SET)
    }

    pub(crate) fn lease(self) -> Lease {
        let portion = (self.0 >> 16) as u32 & 0xffff;
        Lease {
            rate: f32::from_bits((self.0 >> 32) as u32),
            portion: f32::from_bits(portion << 16),
        }
    }

    #[inline]
    pub(crate) fn is_binding(self) -> bool {
        self.0 & LEASE_BINDING != 0
    }
}

/// The unspent tokens of a lease (this node's share of a rate limit). The upper bits hold them in
/// signed units of 1/65536 token, and the lower bits hold the time up to which they were accrued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseBalance(pub(crate) u64);

/// The unit of the last refill time in a [`LeaseBalance`], in clock ticks as a power of two: 66 µs.
/// The time wraps around after 18 minutes.
const BALANCE_TIME_UNIT: u32 = 14;
const BALANCE_TIME_BITS: u32 = 24;
const BALANCE_TIME: u64 = (1 << BALANCE_TIME_BITS) - 1;
const TOKEN: f32 = 65_536.0;
/// The smallest refill that is credited to a rate limit lease, in 1/65536 tokens. Smaller ones are
/// deferred, because each credit loses a little by rounding.
const GAIN_MIN: i64 = 256;
const UNITS_PER_SECOND: f32 = TickClock::TICKS_PER_SECOND as f32 / (1 << BALANCE_TIME_UNIT) as f32;

impl LeaseBalance {
    pub(crate) fn new(tokens: f32, now: u64) -> Self {
        Self::from_parts((tokens * TOKEN) as i64, now >> BALANCE_TIME_UNIT)
    }

    fn from_parts(parts: i64, time: u64) -> Self {
        const MOST: i64 = (1 << (63 - BALANCE_TIME_BITS)) - 1;
        Self((parts.clamp(-MOST, MOST) as u64) << BALANCE_TIME_BITS | time & BALANCE_TIME)
    }

    fn parts(self) -> i64 {
        self.0 as i64 >> BALANCE_TIME_BITS
    }

    pub(crate) fn tokens(self) -> f32 {
        self.parts() as f32 / TOKEN
    }

    /// Returns this balance plus the tokens that the lease (this node's share of a rate limit) has
    /// accrued: by its rate since the last call or, if it grants a fraction of all requested
    /// tokens, that fraction of `asked`.
    pub(crate) fn accrued(self, lease: Lease, now: u64, asked: u64) -> Self {
        let time = now >> BALANCE_TIME_UNIT;
        let passed = time.wrapping_sub(self.0) & BALANCE_TIME;

        // A request with an older time than the balance earns nothing.
        let passed = if passed > BALANCE_TIME / 2 { 0 } else { passed };
        let balance_max = (balance_max(lease) * TOKEN) as i64;
        let mut parts = self.parts();
        let mut since = self.0;
        if lease.portion > 0.0 {
            parts += (lease.portion * asked as f32 * TOKEN) as i64;
            since = time;
        } else {
            let mut gained = (lease.rate / UNITS_PER_SECOND * passed as f32 * TOKEN) as i64;
            if parts + gained >= balance_max {
                since = time;
            } else if gained < GAIN_MIN {
                gained = 0;
            } else {
                let used = (gained as f32 * UNITS_PER_SECOND / (lease.rate * TOKEN)).ceil() as u64;
                since = self.0.wrapping_add(used.min(passed));
            }

            parts += gained;
        }

        Self::from_parts(parts.min(balance_max.max(self.parts())), since)
    }

    /// Whether the unspent tokens of a rate limit lease cover `cost`. A cost above the maximum
    /// balance is granted by a full balance, which then becomes negative.
    #[inline]
    pub(crate) fn can_afford(self, lease: Lease, cost: u64) -> bool {
        self.parts() as f32 >= (cost as f32).min(balance_max(lease)) * TOKEN * (1.0 - 1e-6)
    }

    pub(crate) fn minus(self, cost: u64) -> Self {
        Self::from_parts(self.parts() - (cost << 16) as i64, self.0)
    }

    pub(crate) fn plus(self, tokens: u64) -> Self {
        Self::from_parts(self.parts() + (tokens << 16) as i64, self.0)
    }

    /// Returns the clock ticks until the rate limit lease has accrued enough tokens for `cost`.
    pub(crate) fn wait(self, lease: Lease, cost: u64) -> u64 {
        let lacks = (cost as f32).min(balance_max(lease)) - self.tokens();
        let seconds = if lease.rate > 0.0 {
            (lacks / lease.rate).clamp(0.0, 60.0)
        } else {
            1.0
        };
        (seconds * TickClock::TICKS_PER_SECOND as f32) as u64
    }
}

/// Returns the most unspent tokens that a lease (this node's share of a rate limit) can accumulate.
fn balance_max(lease: Lease) -> f32 {
    if lease.portion > 0.0 {
        1.0 + lease.portion
    } else {
        (lease.rate * LEASE_BURST_SECONDS).max(LEASE_BURST_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{bucket::BucketRule, cell::BucketCell, key::KeyHash},
        *,
    };

    const SECOND: u64 = TickClock::TICKS_PER_SECOND;

    /// How many of `asked` requests for `cost` tokens each are granted, evenly spread over
    /// `seconds`.
    fn granted(lease: Lease, cost: u64, asked: u64, seconds: u64) -> u64 {
        let mut balance = LeaseBalance::new(0.0, 0);
        let grants = |request: u64| {
            let now = request * seconds * SECOND / asked;
            balance = balance.accrued(lease, now, cost);
            let affords = balance.can_afford(lease, cost);
            if affords {
                balance = balance.minus(cost);
            }
            affords
        };

        (1..=asked).map(grants).filter(|granted| *granted).count() as u64
    }

    #[test]
    fn a_cost_that_no_balance_can_cover_is_refused() {
        let (key, rule) = (
            KeyHash { hash: 11, check: 1 },
            BucketRule {
                interval: 10,
                tolerance: 20,
                burst: 2,
            },
        );

        let cell = BucketCell::default();
        cell.assign(key, 1, 0);
        cell.set_lease(
            PackedLease::binding(Lease {
                rate: 0.001,
                portion: 0.0,
            }),
            1.0,
            0,
        );

        assert!(matches!(
            cell.take_leased(key, rule, 10, u64::MAX),
            Some(Err(_))
        ));
    }

    #[test]
    fn a_lease_by_time_admits_its_rate_whatever_the_demand() {
        let lease = |rate| Lease { rate, portion: 0.0 };
        let check = |rate, cost, asked, seconds, expected: u64| {
            let granted = granted(lease(rate), cost, asked, seconds);
            assert!(
                granted.abs_diff(expected) * 200 <= expected + 200,
                "{granted} of {asked}, {expected} expected"
            );
        };

        check(10.0, 1, 100, 10, 100);
        check(10.0, 1, 1_000, 10, 100);
        check(10.0, 1, 1_000_000, 10, 100);
        check(0.1, 1, 10_000, 100, 10);
        check(100_000.0, 1, 1_000_000, 1, 100_000);
        check(100.0, 50, 100_000, 100, 200);
    }

    #[test]
    fn a_lease_by_request_admits_its_portion_whatever_the_time() {
        let lease = Lease {
            rate: 0.0,
            portion: 0.125,
        };
        assert_eq!(granted(lease, 1, 1_000, 1), 125);
        assert_eq!(granted(lease, 1, 1_000, 1_000), 125);
        assert_eq!(
            granted(
                Lease {
                    rate: 0.0,
                    portion: 1.0
                },
                3,
                50,
                1
            ),
            50
        );
    }

    #[test]
    fn a_packed_lease_unpacks_to_the_same_values() {
        let lease = Lease {
            rate: 123.5,
            portion: 0.0078125,
        };
        let [binding, standby] = [PackedLease::binding(lease), PackedLease::standby(lease)];
        assert_eq!([binding.lease(), standby.lease()], [lease; 2]);
        assert_eq!(
            [binding, standby, PackedLease::NONE].map(PackedLease::is_binding),
            [true, false, false]
        );
        assert_ne!(PackedLease::standby(Lease::default()), PackedLease::NONE);
    }
}
