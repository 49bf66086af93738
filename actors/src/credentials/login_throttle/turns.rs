//! Decides which address may try to log in to an account that is under attack from many addresses.
//!
//! Time is divided into rounds. Each address that attempts a login during a round enters a lottery,
//! and only the winner may try in the next round, until it sends a wrong secret. Frequent attempts
//! do not help, because an address keeps the same lottery number for a whole round. Addresses with
//! fewer failed logins win first, so the account's owner at a new address comes before all
//! attackers that have already tried.

use std::{
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

pub(super) const ROUND: Duration = Duration::from_secs(5 * 60);

#[derive(Clone, Copy, Debug)]
pub(super) struct Turns {
    round_ends: Instant,
    /// The hash of the one caller that may try a login name which has had too many failed logins,
    /// in the current time slot (round).
    turn: Option<u64>,
    /// The leading entry in the lottery that decides which caller may try the throttled login name
    /// in the next round.
    next: Option<Lot>,
}

/// A caller's entry in the lottery for the next login attempt under a throttled name. The lowest
/// entry wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Lot {
    wrong: u32,
    number: u64,
    caller: u64,
}

impl Turns {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            round_ends: now + ROUND,
            turn: None,
            next: None,
        }
    }

    /// Checks whether this caller is the one that may try to log in to a throttled account in the
    /// current time slot (round). The error is the time left in the round. `wrong` is the number of
    /// the caller's failed logins.
    pub(super) fn ask(
        &mut self,
        caller: u64,
        wrong: u32,
        hasher: &RandomState,
        now: Instant,
    ) -> Result<(), Duration> {
        if now >= self.round_ends {
            let next = self.next.take();
            let winner = if now < self.round_ends + ROUND {
                next
            } else {
                None
            };

            self.round_ends = if winner.is_some() {
                self.round_ends + ROUND
            } else {
                now + ROUND
            };

            // If no caller had to wait in the last round, the first one of this round has its turn
            // at once.
            self.turn = Some(winner.map_or(caller, |lot| lot.caller));
        }

        if self.turn == Some(caller) {
            return Ok(());
        }

        let lot = Lot {
            wrong,
            number: hasher.hash_one((caller, self.round_ends)),
            caller,
        };
        self.next = Some(self.next.map_or(lot, |best| best.min(lot)));

        Err(self.round_ends.saturating_duration_since(now))
    }

    /// Takes away the caller's permission to try the throttled login name in the current time slot,
    /// because it has sent a wrong secret.
    pub(super) fn end_turn(&mut self, caller: u64) {
        if self.turn == Some(caller) {
            self.turn = None;
        }
    }
}
