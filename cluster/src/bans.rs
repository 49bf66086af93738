//! Decides which callers are banned, and which messages the nodes exchange about bans.
//!
//! A strike is a response that matches a ban rule. Every node receives the strikes of all nodes
//! that it can reach, and bans a caller when their sum reaches the rule's threshold. No single node
//! is responsible for a caller, and each side of a network partition decides for itself. Bans are
//! replicated as well, so that they reach nodes that have missed strikes, and so that operators'
//! changes reach all nodes.
//!
//! Each region's representatives (its nodes with links to other regions) relay strikes between
//! regions. The node's `node/membership/src/ban_task.rs` sends the messages.

mod counts;
mod strike_exchange;
mod subject;
mod table;
mod table_exchange;

pub use proto::bans::{BanKey, BanMessage, BanSubject, SavedBans, StrikeBatch, TEXT_MAX};
pub use strike_exchange::Relay;
pub use subject::{address_subject, parse_network, subject_network, subject_text};
pub use table::{BANS_MAX, Ban, BanTable};

use config::BanRule;
use counts::StrikeCounts;
use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use strike_exchange::StrikeExchange;
use table_exchange::TableExchange;

/// A node's state for banning callers: strike counts and their exchange with peers. The ban table
/// is separate, because requests read it under a lock of its own.
#[derive(Debug)]
pub struct BanKeeper {
    counts: StrikeCounts,
    strikes: StrikeExchange,
    tables: TableExchange,
}

/// What a node has to send after a peer's message about bans: a reply, and a message to relay.
#[derive(Default, Debug)]
pub struct Received {
    pub reply: Option<BanMessage>,
    pub relay: Option<(Relay, BanMessage)>,
}

#[derive(Clone, Copy, Debug)]
pub struct BanTime {
    pub now: Instant,
    pub wall: SystemTime,
}

impl BanKeeper {
    /// Creates a node's ban state. `id` is a random number that identifies it to peers.
    pub fn new(id: u64, now: Instant) -> Self {
        Self {
            counts: StrikeCounts::new(now),
            strikes: StrikeExchange::new(id, now),
            tables: TableExchange::new(id),
        }
    }

    /// Counts a strike: a response of this node that matches a ban rule. Returns whether the caller
    /// has to be banned now.
    pub fn strike(&mut self, rule: &BanRule, key: &BanKey, now: Instant) -> bool {
        self.strikes.add(key);
        self.counts.add(rule, key, 1, Duration::ZERO, now)
    }

    /// Lifts the bans of a network or client, and forgets its strikes (responses that match a ban
    /// rule). Returns how many bans were in effect, or `None` if the table is too full to record
    /// that they were lifted.
    pub fn lift(
        &mut self,
        table: &mut BanTable,
        subject: &BanSubject,
        rules: &[Arc<BanRule>],
        now: Instant,
    ) -> Option<usize> {
        let keys = table.keys_of(subject, rules);
        for key in &keys {
            self.counts.forget(key);
        }
        table.lift(keys, now)
    }

    /// Takes the strikes (responses that match a ban rule) that other nodes have not been sent.
    /// With `has_rules`, an empty batch is returned from time to time.
    pub fn take_strikes(&mut self, has_rules: bool, now: Instant) -> Option<BanMessage> {
        self.strikes.take(has_rules, now).map(BanMessage::Strikes)
    }

    /// Returns the next messages with changes of the ban table for `peers`, which are all peers
    /// that the node has a link to.
    pub fn take_changes(
        &mut self,
        table: &BanTable,
        peers: &[Arc<str>],
        now: Instant,
    ) -> Vec<(Arc<str>, BanMessage)> {
        self.tables.take(table, peers, now)
    }

    pub fn has_unsent_changes(&self, table: &BanTable) -> bool {
        self.tables.is_behind(table)
    }

    pub fn receive(
        &mut self,
        table: &mut BanTable,
        rules: &[Arc<BanRule>],
        (peer, is_of_other_region): (&Arc<str>, bool),
        message: BanMessage,
        time: BanTime,
    ) -> Received {
        let now = time.now;
        match message {
            BanMessage::Strikes(batch) => {
                let Some(age) = self.strikes.hear(&batch, now) else {
                    return Received::default();
                };

                for (key, count) in &batch.strikes {
                    let Some(rule) = rules
                        .iter()
                        .find(|rule| key.rule.as_ref() == Some(&rule.name))
                    else {
                        continue;
                    };

                    if table.counts_strikes(key, age, now)
                        && self.counts.add(rule, key, *count, age, now)
                    {
                        table.ban_by_rule(key.clone(), rule.duration, time);
                    }
                }

                let relay = Relay::new(&batch, is_of_other_region);
                Received {
                    reply: None,
                    relay: relay.map(|to| {
                        (
                            to,
                            BanMessage::Strikes(StrikeBatch {
                                has_crossed: true,
                                ..batch
                            }),
                        )
                    }),
                }
            }
            BanMessage::Changes {
                table: id,
                after,
                upto,
                bans,
            } => {
                for ban in bans {
                    let key = ban.key.clone();
                    if table.merge(ban, now) {
                        self.counts.forget(&key);
                    }
                }

                Received {
                    reply: self.tables.hear(peer, id, after, upto),
                    relay: None,
                }
            }
            BanMessage::Resend { table: id, after } => {
                self.tables.go_back(peer, id, after);
                Received::default()
            }
        }
    }

    /// Drops expired strikes, and the state of nodes that have long been silent.
    pub fn sweep(&mut self, rules: &[Arc<BanRule>], now: Instant) {
        self.counts.sweep(rules, now);
        self.strikes.sweep(now);
    }

    /// Returns the number of callers that have strikes (responses that match a ban rule).
    pub fn counted(&self) -> usize {
        self.counts.len()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
