//! The bans of a node, shared by requests, peers and operators. `cluster::bans` decides which
//! callers are banned; this module finds the bans that apply to a request.

mod saved;
mod trial;

pub use trial::StruckAt;
pub use trial::TrialBans;

use arc_swap::ArcSwapOption;
use cluster::{
    bans::{
        Ban, BanKeeper, BanKey, BanMessage, BanSubject, BanTable, BanTime, Received, TEXT_MAX,
        address_subject, subject_network,
    },
    lock,
};
use config::{BanKeyKind, BanRule, ErrorCode, GatewayConfig, OPERATOR_BAN};
use ipnet::IpNet;
use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The bans of a node. Code that needs both locks takes `keeper` before `table`.
pub struct Bans {
    keeper: Mutex<BanKeeper>,
    table: RwLock<BanTable>,
    /// Whether the ban table has entries. It spares requests the lock while the table is empty.
    is_used: AtomicBool,
    /// Whether lookups also have to check [`TrialBans`], the bans caused by a configuration that is
    /// still being tried out.
    is_on_trial: AtomicBool,
    members: arc_swap::ArcSwap<BTreeSet<IpAddr>>,
    /// Notified when there are strikes or bans to report to peers or operators.
    pub changed: Notify,
    /// Notified when the ban table has changed and has to be saved.
    unsaved: Notify,
    /// The state of the ban table when it was last saved. Comparing with it avoids writing an
    /// unchanged table.
    written: tokio::sync::Mutex<(u64, usize)>,
    /// Whether the file has bans that could not be loaded, and so must not be replaced yet.
    is_file_unread: AtomicBool,
}

/// The ban rules and trusted proxies of one revision.
pub struct BanSettings {
    pub rules: Vec<Arc<BanRule>>,
    trusted_proxies: Vec<IpNet>,
    /// The bans caused by a draft configuration that this node is trying out. `None` if no draft is
    /// being tried out.
    pub trial: ArcSwapOption<TrialBans>,
}

/// The properties of a request by which bans are looked up.
#[derive(Clone, Copy)]
pub struct BanCaller<'a> {
    pub address: IpAddr,
    /// Whether bans of the caller's IP address apply to this request. If not, only bans of its
    /// client are looked up.
    pub is_address_judged: bool,
    pub client: Option<&'a Arc<str>>,
    /// The id of the request's route.
    pub route: Option<&'a str>,
}

/// A ban that applies to a request: its rule, the banned address or client, and the remaining time.
pub struct FoundBan {
    /// The rule that has caused the ban. `None` for a ban by an operator.
    pub rule: Option<Arc<BanRule>>,
    pub subject: BanSubject,
    pub left: Duration,
}

impl BanSettings {
    pub fn new(gateway: &GatewayConfig) -> Self {
        Self {
            rules: gateway.bans.clone(),
            trusted_proxies: gateway.node.trusted_proxies.to_vec(),
            trial: ArcSwapOption::empty(),
        }
    }

    /// Pairs a stored ban with its rule. `None` if the ban is by a rule that this configuration
    /// does not have, or that now bans clients instead of addresses or vice versa.
    pub fn judge(&self, key: &BanKey, ban: &Ban, now: Instant) -> Option<FoundBan> {
        let is_own = |rule: &&Arc<BanRule>| {
            key.rule.as_ref() == Some(&rule.name)
                && (rule.key == BanKeyKind::Client) == matches!(key.subject, BanSubject::Client(_))
        };

        let rule = if key.rule.is_some() {
            Some(self.rules.iter().find(is_own)?.clone())
        } else {
            None
        };

        Some(FoundBan {
            rule,
            subject: key.subject.clone(),
            left: ban.until.saturating_duration_since(now),
        })
    }
}

impl FoundBan {
    pub fn name(&self) -> &str {
        self.rule.as_ref().map_or(OPERATOR_BAN, |rule| &rule.name)
    }

    pub fn is_shadow(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.is_shadow())
    }
}

impl Bans {
    /// Creates an empty set of bans. `id` is a random number.
    pub fn new(id: u64, now: Instant) -> Self {
        let keeper = Mutex::new(BanKeeper::new(id, now));
        Self {
            keeper,
            table: RwLock::default(),
            is_used: false.into(),
            is_on_trial: false.into(),
            members: Default::default(),
            changed: Notify::new(),
            unsaved: Notify::new(),
            written: Default::default(),
            is_file_unread: AtomicBool::new(false),
        }
    }

    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Returns the longest-lasting ban that refuses the caller, or else a ban in shadow mode.
    pub fn find(
        &self,
        settings: &BanSettings,
        caller: BanCaller<'_>,
        now: Instant,
    ) -> Option<FoundBan> {
        let of_trial = self.is_on_trial.load(Relaxed).then(|| {
            settings
                .trial
                .load()
                .as_ref()?
                .own
                .find_own(settings, caller, now)
        });

        self.find_own(settings, caller, now)
            .into_iter()
            .chain(of_trial.flatten())
            .max_by_key(|found| (!found.is_shadow(), found.left))
    }

    fn find_own(
        &self,
        settings: &BanSettings,
        caller: BanCaller<'_>,
        now: Instant,
    ) -> Option<FoundBan> {
        let table = self.table();
        let subjects = caller
            .is_address_judged
            .then(|| address_subject(caller.address))
            .into_iter();
        let subjects = subjects.chain(caller.client.map(|name| BanSubject::Client(name.clone())));

        let applies = |found: &FoundBan| {
            found
                .rule
                .as_ref()
                .is_none_or(|rule| rule.applies_to(caller.address, caller.route))
                && (matches!(found.subject, BanSubject::Client(_))
                    || !self.is_exempt(settings, caller.address))
        };

        let found = subjects
            .flat_map(|subject| table.covering(subject, now))
            .filter_map(|(key, ban)| settings.judge(key, ban, now));
        found
            .filter(applies)
            .max_by_key(|found| (!found.is_shadow(), found.left))
    }

    /// Whether an address is exempt from bans, as trusted proxies and members are.
    fn is_exempt(&self, settings: &BanSettings, address: IpAddr) -> bool {
        let address = address.to_canonical();
        settings
            .trusted_proxies
            .iter()
            .any(|network| network.contains(&address))
            || self.members.load().contains(&address)
    }

    /// Whether a ban of this address or network would refuse nobody, because all of it is exempt,
    /// as trusted proxies are.
    pub fn exempts_all_of(&self, settings: &BanSettings, subject: &BanSubject) -> bool {
        subject_network(subject).is_some_and(|banned| {
            settings
                .trusted_proxies
                .iter()
                .any(|network| network.contains(&banned))
                || banned.prefix_len() == banned.max_prefix_len()
                    && self.is_exempt(settings, banned.addr())
        })
    }

    /// Records a strike against the caller for each ban rule that counts this response status or
    /// error code.
    pub fn count(
        &self,
        settings: &BanSettings,
        caller: BanCaller<'_>,
        (status, code): (u16, Option<ErrorCode>),
        at: StruckAt<'_>,
        time: BanTime,
    ) {
        for rule in settings.rules.iter().filter(|rule| {
            rule.counts(status, code) && rule.applies_to(caller.address, caller.route)
        }) {
            let subject = match (rule.key, caller.client) {
                (BanKeyKind::ClientIp, _) if !self.is_exempt(settings, caller.address) => {
                    address_subject(caller.address)
                }
                (BanKeyKind::Client, Some(name)) if name.len() <= TEXT_MAX => {
                    BanSubject::Client(name.clone())
                }
                _ => continue,
            };

            let key = BanKey {
                subject,
                rule: Some(rule.name.clone()),
            };

            match settings
                .trial
                .load()
                .as_ref()
                .filter(|trial| trial.has_caused(rule, at))
            {
                Some(trial) => trial.own.strike(rule, key, time),
                None => self.strike(rule, key, time),
            }
        }
    }

    fn strike(&self, rule: &Arc<BanRule>, key: BanKey, time: BanTime) {
        if !self.table().counts_strikes(&key, Duration::ZERO, time.now) {
            return;
        }

        let is_reached = self.keeper().strike(rule, &key, time.now);
        if is_reached {
            self.change(|_, table| table.ban_by_rule(key, rule.duration, time));
        }
        self.changed.notify_one();
    }

    pub fn set_on_trial(&self, is_on_trial: bool) {
        self.change(|_, _| self.is_on_trial.store(is_on_trial, Relaxed));
    }

    pub fn receive(
        &self,
        settings: &BanSettings,
        from: (&Arc<str>, bool),
        message: BanMessage,
        time: BanTime,
    ) -> Received {
        let received = self
            .change(|keeper, table| keeper.receive(table, &settings.rules, from, message, time));
        self.changed.notify_one();
        received
    }

    pub fn change<R>(&self, change: impl FnOnce(&mut BanKeeper, &mut BanTable) -> R) -> R {
        let mut keeper = self.keeper();
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        let before = table.state();
        let result = change(&mut keeper, &mut table);
        if table.state() != before {
            self.unsaved.notify_one();
        }

        self.is_used
            .store(!table.is_empty() || self.is_on_trial.load(Relaxed), Relaxed);
        result
    }

    pub fn set_members(&self, addresses: BTreeSet<IpAddr>) {
        self.members.store(Arc::new(addresses));
    }

    pub fn keeper(&self) -> MutexGuard<'_, BanKeeper> {
        lock(&self.keeper)
    }

    pub fn table(&self) -> RwLockReadGuard<'_, BanTable> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}
