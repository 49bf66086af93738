//! A node's table of bans. It also decides which version wins when two nodes have different
//! versions of the same ban.

use super::{BanKey, BanSubject, BanTime, millis, subject::with_wider};
use config::{BAN_DURATION_MAX, BanRule, unix_millis};
use proto::bans::{BanVersion, SavedBans, SentBan};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
    time::{Duration, Instant},
};

/// The most bans in the table. Once it is reached, rules ban no further callers.
pub const BANS_MAX: usize = 50_000;

/// The entries that the ban table may hold beyond `BANS_MAX`, for bans that operators add or lift.
const OPERATORS_MAX: usize = 10_000;

/// An ended ban is kept for this long, so that a peer whose copy ends a little later does not bring
/// it back.
const ENDED_KEPT: Duration = Duration::from_secs(10);

/// How long an operator's ban or lift is kept after its end, so that it wins against the other side
/// of a partition.
const DECISION_KEPT: Duration = Duration::from_secs(24 * 3600);

/// The most new bans that are remembered for [`BanTable::take_begun`].
const BEGUN_MAX: usize = 10;

#[derive(Default, Debug)]
pub struct BanTable {
    bans: BTreeMap<BanKey, Ban>,
    /// The keys of all bans, by the sequence number of each ban's last change.
    changed: BTreeMap<u64, BanKey>,
    last_change: u64,
    /// The prefix lengths of banned networks that are wider than one caller, as one bit set each
    /// for IPv4 and IPv6.
    prefixes: [u64; 2],
    begun: (Vec<(BanKey, Ban)>, u64),
    /// How often a ban rule could not ban a caller because the ban table was full.
    pub overflowed: u64,
}

#[derive(Clone, Debug)]
pub struct Ban {
    /// When the ban ends. For a lifted ban, when this node learned that it was lifted.
    pub until: Instant,
    pub reason: Option<Arc<str>>,
    version: BanVersion,
    kept_until: Instant,
    change: u64,
}

impl Ban {
    /// Whether the ban is in effect. `until` alone does not tell, because another thread may have
    /// lifted the ban after `now` was read.
    fn is_active(&self, now: Instant) -> bool {
        self.version.is_ban && self.until > now
    }

    fn time_left(&self, now: Instant) -> Duration {
        if self.is_active(now) {
            self.until - now
        } else {
            Duration::ZERO
        }
    }
}

impl BanTable {
    pub fn is_empty(&self) -> bool {
        self.bans.is_empty()
    }

    /// The bans that have not ended.
    pub fn current(&self, now: Instant) -> impl Iterator<Item = (&BanKey, &Ban)> {
        self.bans.iter().filter(move |(_, ban)| ban.is_active(now))
    }

    /// Returns the active bans of a subject and of the networks that contain it.
    pub fn covering(
        &self,
        subject: BanSubject,
        now: Instant,
    ) -> impl Iterator<Item = (&BanKey, &Ban)> {
        with_wider(subject, self.prefixes)
            .flat_map(|subject| self.for_subject(subject))
            .filter(move |(_, ban)| ban.is_active(now))
    }

    fn for_subject(&self, subject: BanSubject) -> impl Iterator<Item = (&BanKey, &Ban)> {
        self.bans
            .range(
                BanKey {
                    subject: subject.clone(),
                    rule: None,
                }..,
            )
            .take_while(move |(key, _)| key.subject == subject)
    }

    /// Whether strikes (responses that match a ban rule) of this age count towards a new ban of the
    /// caller. Those from before its last ban ended or was lifted do not.
    pub fn counts_strikes(&self, key: &BanKey, age: Duration, now: Instant) -> bool {
        self.bans.get(key).is_none_or(|ban| ban.until + age <= now)
    }

    pub fn ban_by_rule(&mut self, key: BanKey, duration: Duration, time: BanTime) {
        let generation = self.bans.get(&key).map_or(0, |ban| ban.version.generation);
        if !self.make(key, generation, duration, None, time) {
            self.overflowed += 1;
        }
    }

    /// Adds an operator's ban, replacing an earlier one of the subject. Returns false if the table
    /// is full.
    pub fn add(
        &mut self,
        subject: BanSubject,
        duration: Duration,
        reason: Option<Arc<str>>,
        time: BanTime,
    ) -> bool {
        let key = BanKey {
            subject,
            rule: None,
        };
        let generation = self
            .bans
            .get(&key)
            .map_or(0, |ban| ban.version.generation)
            .saturating_add(1);
        self.make(key, generation, duration, reason, time)
    }

    fn make(
        &mut self,
        key: BanKey,
        generation: u32,
        duration: Duration,
        reason: Option<Arc<str>>,
        time: BanTime,
    ) -> bool {
        let ends_at_ms = unix_millis(time.wall + duration);
        let left_ms = millis(duration);
        let kept_ms = millis(
            duration
                + if generation > 0 {
                    DECISION_KEPT
                } else {
                    ENDED_KEPT
                },
        );

        self.put(
            SentBan {
                key,
                version: BanVersion {
                    generation,
                    is_ban: true,
                    ends_at_ms,
                },
                left_ms,
                kept_ms,
                reason,
            },
            time.now,
        )
    }

    /// Returns the keys of all bans that a network or client has here, or may have on the other
    /// side of a network partition: one per ban rule, and one for an operator's ban.
    pub(super) fn keys_of(&self, subject: &BanSubject, rules: &[Arc<BanRule>]) -> Vec<BanKey> {
        let known = self
            .for_subject(subject.clone())
            .map(|(key, _)| key.rule.clone());
        let mut names: Vec<_> = rules
            .iter()
            .map(|rule| Some(rule.name.clone()))
            .chain([None])
            .chain(known)
            .collect();
        names.sort();
        names.dedup();

        names
            .into_iter()
            .map(|rule| BanKey {
                subject: subject.clone(),
                rule,
            })
            .collect()
    }

    /// Lifts the bans with these keys. Returns how many were active, or `None` if the table is too
    /// full to record that they were lifted.
    pub(super) fn lift(&mut self, keys: Vec<BanKey>, now: Instant) -> Option<usize> {
        let mut lifted = 0;
        let mut is_remembered = false;
        for key in keys {
            let ban = self.bans.get(&key);
            lifted += usize::from(ban.is_some_and(|ban| ban.is_active(now)));

            // By two, so that it also wins against a ban that an operator has added on the other
            // side of a partition.
            let generation = ban
                .map_or(0, |ban| ban.version.generation)
                .saturating_add(2);
            let kept = ban
                .map_or(Duration::ZERO, |ban| ban.time_left(now))
                .max(DECISION_KEPT);

            let version = BanVersion {
                generation,
                is_ban: false,
                ends_at_ms: 0,
            };
            is_remembered |= self.put(
                SentBan {
                    key,
                    version,
                    left_ms: 0,
                    kept_ms: millis(kept),
                    reason: None,
                },
                now,
            );
        }

        is_remembered.then_some(lifted)
    }

    /// Stores a peer's version of a ban if it wins against this node's. Returns whether it was
    /// stored.
    pub(super) fn merge(&mut self, sent: SentBan, now: Instant) -> bool {
        let wins = |own: &Ban| {
            let is_next = |own: BanVersion| {
                own.is_ban && own.generation == sent.version.generation && own != sent.version
            };

            // A ban that follows an ended one may come from a node whose clock is behind.
            sent.version > own.version && (sent.left_ms > 0 || !is_next(own.version))
                || !own.is_active(now) && sent.left_ms > millis(ENDED_KEPT) && is_next(own.version)
        };

        self.bans
            .get(&sent.key)
            .map_or(sent.left_ms > 0 || sent.version.generation > 0, wins)
            && self.put(sent, now)
    }

    fn put(
        &mut self,
        SentBan {
            key,
            version,
            left_ms,
            kept_ms,
            reason,
        }: SentBan,
        now: Instant,
    ) -> bool {
        let before = self.bans.get(&key);
        if before.is_none()
            && self.bans.len()
                >= BANS_MAX
                    + if version.generation > 0 {
                        OPERATORS_MAX
                    } else {
                        0
                    }
        {
            return false;
        }

        let after = |ms: u64| now + Duration::from_millis(ms).min(BAN_DURATION_MAX + DECISION_KEPT);
        self.last_change += 1;

        let ban = Ban {
            until: after(left_ms),
            reason,
            version,
            kept_until: after(kept_ms),
            change: self.last_change,
        };
        if ban.is_active(now) && before.is_none_or(|before| !before.is_active(now)) {
            self.begun.1 += 1;
            self.begun
                .0
                .extend((self.begun.0.len() < BEGUN_MAX).then(|| (key.clone(), ban.clone())));
        }

        before.inspect(|before| _ = self.changed.remove(&before.change));
        note_prefix(&mut self.prefixes, &key.subject);
        self.changed.insert(ban.change, key.clone());
        self.bans.insert(key, ban);

        true
    }

    /// Returns the first few bans that have started since the last call, and how many have started
    /// in total.
    pub fn take_begun(&mut self) -> (Vec<(BanKey, Ban)>, u64) {
        std::mem::take(&mut self.begun)
    }

    pub(super) fn last_change(&self) -> u64 {
        self.last_change
    }

    /// Returns at most `count` bans that have changed since sequence number `after`, and the
    /// sequence number of the last change that they cover.
    pub(super) fn changes(&self, after: u64, count: usize, now: Instant) -> (Vec<SentBan>, u64) {
        let mut changed = self.changed.range((Excluded(after), Unbounded));
        let sent = |(_, key): (_, &BanKey)| {
            let ban = &self.bans[key];
            let left_ms = millis(ban.time_left(now));
            let kept_ms = millis(ban.kept_until.saturating_duration_since(now));
            SentBan {
                key: key.clone(),
                version: ban.version,
                left_ms,
                kept_ms,
                reason: ban.reason.clone(),
            }
        };

        let bans = changed.by_ref().take(count).map(sent).collect();
        (
            bans,
            changed
                .next()
                .map_or(self.last_change, |(change, _)| change - 1),
        )
    }

    /// Returns a change marker of the ban table, which differs after each change of what
    /// [`Self::saved`] returns.
    pub fn state(&self) -> (u64, usize) {
        (self.last_change, self.bans.len())
    }

    pub fn saved(&self, time: BanTime) -> SavedBans {
        SavedBans {
            saved_at_ms: unix_millis(time.wall),
            bans: self.changes(0, usize::MAX, time.now).0,
        }
    }

    /// Restores the bans that were saved before a restart, shortened by the time that has passed
    /// since. They are not reported as new.
    pub fn restore(&mut self, saved: SavedBans, time: BanTime) {
        let passed = unix_millis(time.wall).saturating_sub(saved.saved_at_ms);
        for ban in saved.bans.into_iter().filter(|ban| ban.kept_ms > passed) {
            self.merge(
                SentBan {
                    left_ms: ban.left_ms.saturating_sub(passed),
                    kept_ms: ban.kept_ms - passed,
                    ..ban
                },
                time.now,
            );
        }

        self.take_begun();
    }

    pub fn sweep(&mut self, now: Instant) {
        self.prefixes = [0; 2];
        self.bans.retain(|key, ban| {
            if ban.is_active(now) {
                note_prefix(&mut self.prefixes, &key.subject);
            }
            ban.kept_until > now || self.changed.remove(&ban.change).is_none()
        });
    }
}

fn note_prefix(prefixes: &mut [u64; 2], subject: &BanSubject) {
    match *subject {
        BanSubject::V4(_, prefix @ ..32) => prefixes[0] |= 1 << prefix,
        BanSubject::V6(_, prefix @ ..64) => prefixes[1] |= 1 << prefix,
        _ => {}
    }
}
