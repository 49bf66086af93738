//! Determines the addresses of a name from DNS responses.
//!
//! A name is queried for its IPv4 and IPv6 addresses, or for SRV records and then for the addresses
//! of each target.
//! Each query is repeated when its response expires (`discovery/dns_lookup.rs`). All responses
//! together determine the set of addresses, whatever order they arrive in.
//!
//! DNS fails more often than the endpoints behind it. A failed or empty response therefore never
//! removes an address, and a response that the name does not exist does so only after a while. An
//! address that is missing from a response with other addresses is removed.
//!
//! Nothing here sends queries or waits: [`DiscoveryEffect::Lookup`] says what to query, and
//! [`Discovery::observe`] takes the result.

mod dns_lookup;
mod dns_records;

pub use cluster::dns::{DnsNotFound, DnsQuery, DnsRecord, DnsRecordType, DnsResponse};

use self::{
    dns_lookup::{DnsLookup, LookupState},
    dns_records::{SrvTarget, sanitize},
};
use config::{AddressFamily, DiscoveryPolicy};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// Most addresses that are used of one name. If there are more, those already in use stay, then the
/// lowest ones are added.
pub const ADDRESSES_MAX: usize = 256;

/// Most targets of SRV records whose addresses are queried.
pub const TARGETS_MAX: usize = 64;

/// How long discovery waits for all initial DNS responses before it publishes addresses. The
/// addresses of a name then appear together, and none counts as newer than the others.
const FIRST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(2);

/// A discovered address with its attributes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiscoveredAddress {
    pub address: SocketAddr,
    /// The same endpoint's address of the other IP version, if the host has exactly one of each.
    /// Used if nothing responds at `address`, for example because a program listens only on `::1`.
    pub fallback_address: Option<SocketAddr>,
    /// The host name for TLS: the queried name, or the target of its SRV record without the
    /// trailing dot.
    pub host: Arc<str>,
    /// The address's failover priority: that of its SRV record, or 0 without one.
    pub priority: u16,
    /// The address's balancing weight, at least 1. An SRV record with weight 0 gets next to nothing
    /// if others have more.
    pub weight: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryEffect {
    /// Send this query and pass the result to [`Discovery::observe`].
    Lookup(DnsQuery),
    Added(DiscoveredAddress),
    /// The priority, weight or host has changed. Connections can stay.
    Changed(DiscoveredAddress),
    /// The address gets no new requests. Its connections end within the pool's drain time.
    Removed(SocketAddr),
    /// The DNS name has more addresses or SRV targets than are used. Reported once until the number
    /// falls.
    TooMany {
        found: usize,
        used: usize,
    },
}

/// Whether a DNS name is resolved to its own addresses or through its SRV records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryMode {
    /// Every address of the name, at this port.
    Addresses { port: u16 },
    /// The addresses of the targets in the name's SRV records.
    SrvRecords,
}

/// The DNS records in use, by query, with which a restarted or reconfigured discovery can continue.
pub type KnownRecords = BTreeMap<DnsQuery, Vec<DnsRecord>>;

/// How current the addresses of a name are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryState {
    /// No response yet.
    Unknown,
    /// The latest responses to all DNS queries for the name are valid.
    Fresh,
    /// A DNS query has been failing since `since`, for the reason `why`. The last known addresses
    /// are used.
    Stale { since: Instant, why: Arc<str> },
    /// There is no address: none was ever found, or the name has not existed for too long.
    Empty { since: Instant, why: Arc<str> },
}

/// Tracks the addresses of one DNS name, and decides when to query them again.
#[derive(Debug)]
pub struct Discovery {
    name: Arc<str>,
    mode: DiscoveryMode,
    policy: DiscoveryPolicy,
    lookups: BTreeMap<DnsQuery, DnsLookup>,
    /// The addresses in use, sorted by priority and address.
    found: Vec<DiscoveredAddress>,
    /// For SRV lookups, the DNS records from which the addresses in `found` were derived. If
    /// `outdated` is set, they are still used because no address of the new SRV targets is known
    /// yet.
    found_by: KnownRecords,
    outdated: bool,
    has_too_many: bool,
    empty_since: Instant,
    waits_until: Option<Instant>,
    effects: Vec<DiscoveryEffect>,
}

impl DiscoveryState {
    /// Returns the discovery state of `name` as JSON for the admin API.
    pub fn to_json(&self, name: &str, now: Instant) -> Value {
        let (state, problem) = match self {
            Self::Unknown => ("unknown", None),
            Self::Fresh => ("fresh", None),
            Self::Stale { since, why } => ("stale", Some((since, why))),
            Self::Empty { since, why } => ("empty", Some((since, why))),
        };

        let for_ms =
            problem.map(|(since, _)| now.saturating_duration_since(*since).as_millis() as u64);
        json!({
            "name": name,
            "state": state,
            "for_ms": for_ms,
            "why": problem.map(|(_, why)| why),
        })
    }
}

impl Discovery {
    /// Starts without records and queries everything at once.
    pub fn new(name: Arc<str>, mode: DiscoveryMode, policy: DiscoveryPolicy, now: Instant) -> Self {
        Self::resume(name, mode, policy, &KnownRecords::new(), now)
    }

    /// Starts with the DNS records of a previous instance and repeats all queries at once.
    /// Addresses from these records are not reported as added.
    pub fn resume(
        name: Arc<str>,
        mode: DiscoveryMode,
        policy: DiscoveryPolicy,
        known: &KnownRecords,
        now: Instant,
    ) -> Self {
        let mut discovery = Self {
            name,
            mode,
            policy,
            lookups: BTreeMap::new(),
            found: Vec::new(),
            found_by: KnownRecords::new(),
            outdated: false,
            has_too_many: false,
            empty_since: now,
            waits_until: Some(now + FIRST_RESPONSES_TIMEOUT),
            effects: Vec::new(),
        };
        discovery.update_queries_from(known, now);
        if !discovery.lookups.values().all(DnsLookup::is_unheard) {
            discovery.waits_until = None;
        }

        discovery.update(now);
        discovery.effects.clear();
        discovery
    }

    /// Applies the result of a DNS query. `random_bits` is random bits that jitter the next query, so
    /// that nodes do not query at the same time. Results of queries that are no longer needed are
    /// ignored.
    pub fn observe(
        &mut self,
        query: &DnsQuery,
        response: DnsResponse,
        now: Instant,
        random_bits: u64,
    ) {
        let Some(lookup) = self.lookups.get_mut(query) else {
            return;
        };
        lookup.observe(
            sanitize(query.kind, response),
            &self.policy,
            now,
            random_bits,
        );
        self.update(now);
    }

    /// When the next query is due or a kept record expires.
    pub fn deadline(&self) -> Option<Instant> {
        self.lookups
            .values()
            .map(|lookup| lookup.deadline(&self.policy))
            .chain(self.waits_until)
            .min()
    }

    /// Starts the DNS queries that are due. A query without a response for too long counts as
    /// failed. `random_bits` is random bits for jitter.
    pub fn expire(&mut self, now: Instant, random_bits: u64) {
        for (query, lookup) in &mut self.lookups {
            if lookup.expire(&self.policy, now, random_bits) {
                self.effects.push(DiscoveryEffect::Lookup(query.clone()));
            }
        }
        self.update(now);
    }

    /// Repeats all queries at the next call of `expire`, even if their responses are still valid,
    /// but not more often than `ttl_min` allows. Called when all connections to an address fail,
    /// because the name may have moved.
    pub fn refresh_soon(&mut self, now: Instant) {
        for lookup in self.lookups.values_mut() {
            lookup.ask_soon(&self.policy, now);
        }
    }

    /// Applies the policy of a reload. Known records stay.
    pub fn reconfigure(&mut self, policy: DiscoveryPolicy, now: Instant) {
        self.policy = policy;
        for lookup in self.lookups.values_mut() {
            lookup.clamp(&self.policy, now);
        }
        self.update_queries(now);
        self.update(now);
    }

    /// Takes the pending actions, such as DNS queries to send, which the caller has to carry out in
    /// this order.
    pub fn take_effects(&mut self) -> Vec<DiscoveryEffect> {
        std::mem::take(&mut self.effects)
    }

    /// The addresses in use, by priority and address.
    pub fn found(&self) -> &[DiscoveredAddress] {
        &self.found
    }

    /// Returns the DNS records with which a restarted discovery can continue. There are none until
    /// the first responses have been applied together.
    pub fn known(&self) -> impl Iterator<Item = (&DnsQuery, &[DnsRecord])> {
        let settled = self
            .lookups
            .iter()
            .filter(|_| self.waits_until.is_none() && !self.outdated);

        let before = self
            .found_by
            .iter()
            .filter(|_| self.outdated)
            .map(|(query, records)| (query, &records[..]));

        settled
            .filter_map(|(query, lookup)| Some((query, lookup.known()?)))
            .chain(before)
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub fn mode(&self) -> &DiscoveryMode {
        &self.mode
    }

    pub fn state(&self) -> DiscoveryState {
        // Reports the problem that keeps old records in use before one that only leaves records
        // missing. That a name has no addresses of one IP version matters least.
        let weight = |lookup: &DnsLookup| {
            (
                lookup.records().is_empty(),
                lookup.state() == LookupState::Lacking,
            )
        };

        let problems = self
            .lookups
            .values()
            .filter_map(|lookup| Some((weight(lookup), lookup.problem()?)));
        let problem = problems
            .min_by_key(|(weight, (since, _))| (*weight, *since))
            .map(|(_, problem)| problem);

        if !self.found.is_empty() {
            return match problem {
                Some((since, why)) if !self.is_complete() => DiscoveryState::Stale { since, why },
                _ => DiscoveryState::Fresh,
            };
        }

        match problem {
            _ if self.lookups.values().any(DnsLookup::is_unheard) => DiscoveryState::Unknown,
            Some((_, why)) => DiscoveryState::Empty {
                since: self.empty_since,
                why,
            },
            None => DiscoveryState::Empty {
                since: self.empty_since,
                why: "the DNS name resolved to no addresses".into(),
            },
        }
    }

    /// Whether all addresses in use come from current DNS responses, and none is only kept because
    /// a query is failing.
    fn is_complete(&self) -> bool {
        let roots_fresh = match self.mode {
            DiscoveryMode::SrvRecords => self
                .own_lookup(DnsRecordType::Srv)
                .is_some_and(|lookup| lookup.state() == LookupState::Fresh),
            DiscoveryMode::Addresses { .. } => true,
        };

        roots_fresh
            && self.hosts().iter().all(|host| {
                let lookups: Vec<&DnsLookup> =
                    self.lookups_of(host).map(|(_, lookup)| lookup).collect();
                let fresh = lookups
                    .iter()
                    .any(|lookup| lookup.state() == LookupState::Fresh);
                let kept = lookups.iter().any(|lookup| {
                    lookup.state() == LookupState::Failing && !lookup.records().is_empty()
                });
                fresh && !kept
            })
    }

    /// Updates the queries and the addresses after a change, and reports the differences.
    fn update(&mut self, now: Instant) {
        self.update_queries(now);
        if self.waits_until.is_some_and(|until| now < until)
            && self.lookups.values().any(DnsLookup::is_unheard)
        {
            return;
        }

        self.waits_until = None;
        self.forget_missing_families();
        let addresses = self.select_addresses();
        if self.mode == DiscoveryMode::SrvRecords
            && addresses.is_empty()
            && !self.found.is_empty()
            && self.is_incomplete(now)
        {
            // All targets are new, for example after a rollout. The previous addresses stay in use
            // until one of the new targets has an address.
            self.outdated = true;
            return;
        }

        self.outdated = false;
        if self.mode == DiscoveryMode::SrvRecords {
            self.found_by = self
                .known()
                .map(|(query, records)| (query.clone(), records.to_vec()))
                .collect();
        }

        let before: BTreeMap<SocketAddr, DiscoveredAddress> = std::mem::take(&mut self.found)
            .into_iter()
            .map(|found| (found.address, found))
            .collect();
        let after: BTreeSet<SocketAddr> = addresses.iter().map(|found| found.address).collect();

        for found in &addresses {
            match before.get(&found.address) {
                None => self.effects.push(DiscoveryEffect::Added(found.clone())),
                Some(known) if known != found => {
                    self.effects.push(DiscoveryEffect::Changed(found.clone()))
                }
                Some(_) => {}
            }
        }

        self.effects.extend(
            before
                .keys()
                .filter(|address| !after.contains(address))
                .copied()
                .map(DiscoveryEffect::Removed),
        );

        if addresses.is_empty() && !before.is_empty() {
            self.empty_since = now;
        }
        self.found = addresses;
    }

    /// Whether a host has no addresses yet and may still get some.
    fn is_incomplete(&self, now: Instant) -> bool {
        // A new name may not exist in DNS for the first seconds.
        let is_recent = |lookup: &DnsLookup| {
            lookup
                .problem()
                .is_some_and(|(since, _)| now < since + self.policy.stale)
        };

        let unknown = |lookup: &DnsLookup| match lookup.state() {
            LookupState::Unheard => true,
            LookupState::Failing => lookup.records().is_empty(),
            LookupState::Gone | LookupState::Lacking => {
                lookup.records().is_empty() && is_recent(lookup)
            }
            LookupState::Fresh => false,
        };

        self.lookups
            .iter()
            .any(|(query, lookup)| query.kind != DnsRecordType::Srv && unknown(lookup))
    }

    /// Adds new queries, which are due at once, and removes those for targets that are no longer
    /// listed.
    fn update_queries(&mut self, now: Instant) {
        self.update_queries_from(&KnownRecords::new(), now);
    }

    fn update_queries_from(&mut self, known: &KnownRecords, now: Instant) {
        let new_lookup = |query: &DnsQuery| {
            known.get(query).map_or_else(
                || DnsLookup::new(now),
                |records| DnsLookup::resume(records, now),
            )
        };

        if self.mode == DiscoveryMode::SrvRecords {
            let query = DnsQuery {
                name: Arc::clone(&self.name),
                kind: DnsRecordType::Srv,
            };
            self.lookups.entry(query).or_insert_with_key(new_lookup);
        }

        let hosts = self.hosts();
        let kinds: &[DnsRecordType] = match self.policy.family {
            AddressFamily::Ipv4 => &[DnsRecordType::A],
            AddressFamily::Ipv6 => &[DnsRecordType::Aaaa],
            AddressFamily::Auto | AddressFamily::Both => &[DnsRecordType::A, DnsRecordType::Aaaa],
        };

        let kept = |query: &DnsQuery| {
            query.kind == DnsRecordType::Srv
                || (hosts.contains(&query.name) && kinds.contains(&query.kind))
        };

        self.lookups.retain(|query, _| kept(query));
        for name in &hosts {
            for kind in kinds {
                self.lookups
                    .entry(DnsQuery {
                        name: Arc::clone(name),
                        kind: *kind,
                    })
                    .or_insert_with_key(new_lookup);
            }
        }
    }

    /// Drops a host's cached A or AAAA records if DNS says that it has none of that type while it
    /// has addresses of the other type. Such an empty response is final and not a problem.
    fn forget_missing_families(&mut self) {
        let known = |lookup: &DnsLookup| {
            matches!(lookup.state(), LookupState::Fresh | LookupState::Failing)
                && !lookup.records().is_empty()
        };

        let hosts: BTreeSet<Arc<str>> = self
            .lookups
            .iter()
            .filter(|(query, lookup)| query.kind != DnsRecordType::Srv && known(lookup))
            .map(|(query, _)| Arc::clone(&query.name))
            .collect();

        for (query, lookup) in &mut self.lookups {
            if query.kind != DnsRecordType::Srv
                && lookup.state() == LookupState::Lacking
                && hosts.contains(&query.name)
            {
                lookup.forget();
            }
        }
    }

    /// The hosts whose addresses are queried.
    fn hosts(&self) -> BTreeSet<Arc<str>> {
        match self.mode {
            DiscoveryMode::Addresses { .. } => BTreeSet::from([Arc::clone(&self.name)]),
            DiscoveryMode::SrvRecords => {
                let mut hosts = BTreeSet::new();
                for service in self.srv_targets() {
                    if hosts.len() < TARGETS_MAX {
                        hosts.insert(service.target);
                    }
                }

                hosts
            }
        }
    }

    /// The SRV records in use, in order of preference.
    fn srv_targets(&self) -> Vec<SrvTarget> {
        let records = self
            .own_lookup(DnsRecordType::Srv)
            .map(DnsLookup::records)
            .unwrap_or_default();
        let mut srv_targets: Vec<SrvTarget> =
            records.iter().filter_map(SrvTarget::from_record).collect();
        srv_targets.sort();
        srv_targets.dedup_by(|a, b| (&a.target, a.port) == (&b.target, b.port));
        srv_targets
    }

    fn own_lookup(&self, kind: DnsRecordType) -> Option<&DnsLookup> {
        self.lookups.get(&DnsQuery {
            name: Arc::clone(&self.name),
            kind,
        })
    }

    fn lookups_of<'a>(
        &'a self,
        host: &'a str,
    ) -> impl Iterator<Item = (&'a DnsQuery, &'a DnsLookup)> {
        self.lookups
            .iter()
            .filter(move |(query, _)| *query.name == *host && query.kind != DnsRecordType::Srv)
    }

    /// Selects the addresses to use, by priority and address.
    fn select_addresses(&mut self) -> Vec<DiscoveredAddress> {
        let mut candidates: Vec<DiscoveredAddress> = Vec::new();
        let mut overlooked = 0;
        match &self.mode {
            DiscoveryMode::Addresses { port } => {
                let fallback_address = self
                    .other_family_address(&self.name)
                    .map(|ip| SocketAddr::new(ip, *port));
                let found = |ip| DiscoveredAddress {
                    address: SocketAddr::new(ip, *port),
                    fallback_address,
                    host: Arc::clone(&self.name),
                    priority: 0,
                    weight: 1,
                };

                candidates.extend(self.addresses(&self.name).into_iter().map(found));
            }
            DiscoveryMode::SrvRecords => {
                let srv_targets = self.srv_targets();

                // Beside heavier records, a weight of 0 becomes 1 and the others are multiplied
                // by 100.
                let mixed = srv_targets.iter().any(|service| service.weight == 0)
                    && srv_targets.iter().any(|service| service.weight > 0);
                let weight = |weight: u16| {
                    if mixed {
                        (u32::from(weight) * 100).max(1)
                    } else {
                        u32::from(weight).max(1)
                    }
                };

                let hosts = self.hosts();
                for service in srv_targets {
                    if !hosts.contains(&service.target) {
                        overlooked += 1;
                        continue;
                    }

                    let fallback_address = self
                        .other_family_address(&service.target)
                        .map(|ip| SocketAddr::new(ip, service.port));
                    candidates.extend(self.addresses(&service.target).into_iter().map(|ip| {
                        DiscoveredAddress {
                            address: SocketAddr::new(ip, service.port),
                            fallback_address,
                            host: service
                                .target
                                .strip_suffix('.')
                                .unwrap_or(&service.target)
                                .into(),
                            priority: service.priority,
                            weight: weight(service.weight),
                        }
                    }));
                }
            }
        }

        // If two records lead to the same address, the first one counts.
        candidates.sort_by(|a, b| {
            (a.address, a.priority, &a.host).cmp(&(b.address, b.priority, &b.host))
        });
        candidates.dedup_by_key(|found| found.address);
        let all = candidates.len() + overlooked;

        if candidates.len() > ADDRESSES_MAX {
            let used: BTreeSet<SocketAddr> = self.found.iter().map(|found| found.address).collect();
            candidates.sort_by_key(|found| {
                (
                    !used.contains(&found.address),
                    found.priority,
                    found.address,
                )
            });

            candidates.truncate(ADDRESSES_MAX);
        }

        candidates.sort_by_key(|found| (found.priority, found.address));
        let has_too_many = all > candidates.len();
        if has_too_many && !self.has_too_many {
            self.effects.push(DiscoveryEffect::TooMany {
                found: all,
                used: candidates.len(),
            });
        }

        self.has_too_many = has_too_many;
        candidates
    }

    /// The addresses of one host: of both IP versions, or only of the first that has any.
    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let mut addresses = Vec::new();
        for (_, lookup) in self.lookups_of(host) {
            addresses.extend(lookup.records().iter().filter_map(|record| match record {
                DnsRecord::Address(ip) => Some(*ip),
                DnsRecord::Srv { .. } => None,
            }));

            if self.joins_families(host) && (!addresses.is_empty() || lookup.is_unheard()) {
                break;
            }
        }

        addresses
    }

    /// The second address of a host that has exactly one of each IP version. With more it is
    /// unknown which belong together.
    fn other_family_address(&self, host: &str) -> Option<IpAddr> {
        let records: Vec<&[DnsRecord]> = self
            .lookups_of(host)
            .map(|(_, lookup)| lookup.records())
            .collect();
        match records[..] {
            [
                [DnsRecord::Address(_)],
                [DnsRecord::Address(other_family_address)],
            ] if self.joins_families(host) => Some(*other_family_address),
            _ => None,
        }
    }

    /// Whether the addresses of both IP versions lead to the same endpoint. For the local machine
    /// they always do: a program may listen on one of them only, and the other would be an endpoint
    /// that does not exist.
    fn joins_families(&self, host: &str) -> bool {
        match self.policy.family {
            AddressFamily::Auto => true,
            AddressFamily::Both => is_this_machine(host),
            AddressFamily::Ipv4 | AddressFamily::Ipv6 => false,
        }
    }
}

/// Whether the host is `localhost` or a name below it (RFC 6761, section 6.3).
fn is_this_machine(host: &str) -> bool {
    host.trim_end_matches('.')
        .rsplit('.')
        .next()
        .is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
}

#[cfg(test)]
mod tests;
