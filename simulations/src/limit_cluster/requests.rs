//! The requests of a simulated cluster, and how they are decided.

use super::{
    InFlightMessage, LimitCluster, LimitClusterSetup, PendingDecision, RequestRate, number,
};
use actors::limiter::{DecidedBy, LimitCheck, RemoteVerdict};
use cluster::limits::{DecisionReply, DecisionRequest, LimitMessage};
use config::LimitBackend;
use std::{sync::mpsc, time::Duration};

/// Least and greatest time before a retry, in milliseconds.
const RETRY_DELAY_MS: (u64, u64) = (5, 50);

impl LimitCluster {
    /// Runs until `until`, with requests at the rate that `load` gives for each node.
    pub(crate) fn run(&mut self, until: Duration, load: &RequestRate) {
        while self.now < until {
            self.tick();
            let mut requests = Vec::new();
            for at in 0..self.nodes.len() {
                let mut waits = self.nodes[at].waits - load(at, self.now) / 1_000.0;
                while waits < 0.0 {
                    waits += self.rng.pause();
                    requests.push(at);
                }
                self.nodes[at].waits = waits;
            }

            for from in 1..requests.len() {
                let to = self.rng.between(0..=from as u64) as usize;
                requests.swap(from, to);
            }

            for at in requests {
                self.ask(at);
            }

            while let Some(entry) = self
                .retry_queue
                .first_entry()
                .filter(|entry| entry.key().0 <= self.now)
            {
                let (at, caller, left) = entry.remove();
                self.ask_for(caller, at, left);
            }
        }
    }

    /// Sends one request to a node now. Returns whether it was admitted at once.
    pub(crate) fn ask(&mut self, at: usize) -> bool {
        let callers = self.keys.len() as u64;
        let caller = if callers > 1 {
            self.rng.between(0..=callers - 1) as usize
        } else {
            0
        };
        self.ask_for(caller, at, self.setup.retries)
    }

    /// Like `ask`, for this caller, which retries a refused request this often.
    pub(crate) fn ask_for(&mut self, caller: usize, at: usize, retries: u32) -> bool {
        let refused_elsewhere = self.setup.refused_elsewhere > 0
            && self.rng.draw() % 1_000 < self.setup.refused_elsewhere;
        if !refused_elsewhere && self.ideal.take(caller, self.now).0 {
            self.log.admit_ideally(self.now);
        }
        if !self.nodes[at].up {
            return false;
        }

        let granted = self.decide(caller, at, refused_elsewhere);
        if granted && !refused_elsewhere {
            self.log.admit(self.now);
        } else if !granted && retries > 0 {
            let retry_at = self.now
                + Duration::from_millis(self.rng.between(RETRY_DELAY_MS.0..=RETRY_DELAY_MS.1));
            self.sequence += 1;
            self.retry_queue
                .insert((retry_at, self.sequence), (at, caller, retries - 1));
        }

        granted
    }

    /// Whether the limit grants the request at once. If the owner of the key decides, its reply is
    /// counted when it arrives.
    fn decide(&mut self, caller: usize, at: usize, refused_elsewhere: bool) -> bool {
        let (now, key) = (self.start + self.now, self.keys[caller]);
        let node = &mut self.nodes[at];
        let take = LimitCheck {
            policy: &node.policy,
            key,
            cost: 1,
        };

        let LimitClusterSetup {
            strict, backend, ..
        } = self.setup;
        if backend == LimitBackend::Redis && self.store_answers {
            let (granted, time_to_full) = self.store.take(caller, self.now);
            node.limiter.apply_remote_verdict(
                &take,
                RemoteVerdict {
                    granted,
                    time_to_full,
                },
                now,
            );
            return granted;
        }

        let Some(strict) = strict else {
            if !refused_elsewhere {
                return node.limiter.admit(&[take], now).is_granted();
            }

            let held = node.limiter.reserve(&[take], now);
            let granted = held.decision().is_granted();
            held.cancel();
            return granted;
        };

        let subject = node.limiter.limit_key(&node.policy, key);
        let (reply_sender, answer) = mpsc::channel();
        let request = DecisionRequest {
            cost: 1,
            time_to_full_us: node.limiter.time_to_full(key, now).as_micros() as u64,
        };

        match node.remote_decisions.ask(
            &node.view,
            subject,
            request,
            strict,
            move |reply| _ = reply_sender.send(reply),
            now,
        ) {
            DecidedBy::ThisNode => node.limiter.admit(&[take], now).is_granted(),
            DecidedBy::Unavailable => false,
            DecidedBy::Owner {
                name: owner, item, ..
            } => {
                node.waiting.push(PendingDecision {
                    caller,
                    asked: self.now,
                    until: self.now + strict.wait,
                    item,
                    answer,
                });

                self.send(InFlightMessage {
                    from: at,
                    to: number(&owner),
                    message: LimitMessage {
                        items: vec![item],
                        ..LimitMessage::default()
                    },
                });

                false
            }
        }
    }

    /// Configures the limit to count costs that are charged after a request was admitted.
    pub(crate) fn carry_debt(&self) {
        self.nodes.iter().for_each(|node| node.policy.carry_debt());
    }

    /// Charges the first caller `cost` additional tokens at node `at`, which has admitted its
    /// request.
    pub(crate) fn charge(&self, at: usize, cost: u64) {
        let node = &self.nodes[at];
        node.limiter.charge(
            &LimitCheck {
                policy: &node.policy,
                key: self.keys[0],
                cost,
            },
            self.start + self.now,
        );
    }

    /// Counts the replies of owners, and drops requests that have waited for too long.
    pub(super) fn collect_replies(&mut self) {
        let now = self.start + self.now;
        for node in &mut self.nodes {
            let (remote_decisions, limiter, policy) =
                (&node.remote_decisions, &node.limiter, &node.policy);
            let (log, elapsed, start, keys) = (&mut self.log, self.now, self.start, &self.keys);
            node.waiting.retain_mut(
                |PendingDecision {
                     caller,
                     asked,
                     until,
                     item,
                     answer,
                 }| match answer.try_recv() {
                    Ok(DecisionReply {
                        granted,
                        time_to_full_us: time_to_full,
                        ..
                    }) => {
                        if granted {
                            log.admit(elapsed);
                        }

                        let remote_verdict = RemoteVerdict {
                            granted,
                            time_to_full: Duration::from_micros(time_to_full),
                        };
                        limiter.apply_remote_verdict(
                            &LimitCheck {
                                policy,
                                key: keys[*caller],
                                cost: 1,
                            },
                            remote_verdict,
                            start + *asked,
                        );

                        false
                    }
                    Err(_) if *until <= elapsed => {
                        remote_decisions.give_up(item, now);
                        false
                    }
                    Err(_) => true,
                },
            );
        }
    }
}
