use super::*;
use crate::service::endpoint_state::tests::epoch;
use proptest::prelude::*;

const NAME: &str = "orders.internal";

fn policy() -> DiscoveryPolicy {
    let seconds = Duration::from_secs;
    DiscoveryPolicy {
        srv: None,
        family: AddressFamily::Auto,
        ttl_min: seconds(1),
        ttl_max: seconds(60),
        stale: seconds(300),
    }
}

/// A name, a clock in seconds, and the addresses that result from the effects.
struct DiscoveryFixture {
    epoch: Instant,
    discovery: Discovery,
    queries: Vec<String>,
    changes: Vec<String>,
    used: BTreeMap<SocketAddr, DiscoveredAddress>,
}

fn question(name: &str, kind: DnsRecordType) -> DnsQuery {
    DnsQuery {
        name: name.into(),
        kind,
    }
}

impl DiscoveryFixture {
    fn new(wanted: DiscoveryMode, policy: DiscoveryPolicy) -> Self {
        let epoch = epoch();
        let discovery = Discovery::new(NAME.into(), wanted, policy, epoch);
        let mut fixture = Self {
            epoch,
            discovery,
            queries: Vec::new(),
            changes: Vec::new(),
            used: BTreeMap::new(),
        };
        fixture.wake(0.0);
        fixture
    }

    fn addresses(family: AddressFamily) -> Self {
        Self::new(
            DiscoveryMode::Addresses { port: 80 },
            DiscoveryPolicy { family, ..policy() },
        )
    }

    fn services() -> Self {
        Self::new(
            DiscoveryMode::SrvRecords,
            DiscoveryPolicy {
                family: AddressFamily::Ipv4,
                ..policy()
            },
        )
    }

    fn at(&self, seconds: f64) -> Instant {
        self.epoch + Duration::from_secs_f64(seconds)
    }

    /// Runs everything that is due by then. Chance is always 0, so responses are valid for their
    /// whole time to live.
    fn wake(&mut self, seconds: f64) {
        let until = self.at(seconds);
        while let Some(due) = self.discovery.deadline().filter(|due| *due <= until) {
            self.discovery.expire(due, 0);
            self.apply();
        }
    }

    fn answer(&mut self, seconds: f64, name: &str, kind: DnsRecordType, answer: DnsResponse) {
        self.wake(seconds);
        self.discovery
            .observe(&question(name, kind), answer, self.at(seconds), 0);
        self.apply();
    }

    /// Responds to both address queries, in the notation of [`answer`].
    fn both(&mut self, seconds: f64, a: &str, aaaa: &str) {
        self.answer(seconds, NAME, DnsRecordType::A, answer(a, 30));
        self.answer(seconds, NAME, DnsRecordType::Aaaa, answer(aaaa, 30));
    }

    fn apply(&mut self) {
        for effect in self.discovery.take_effects() {
            match effect {
                DiscoveryEffect::Lookup(query) => self
                    .queries
                    .push(format!("{:?} {}", query.kind, query.name)),
                DiscoveryEffect::Added(found) => {
                    self.changes.push(format!("+{}", found.address));
                    assert!(
                        self.used.insert(found.address, found).is_none(),
                        "it was there already"
                    );
                }
                DiscoveryEffect::Changed(found) => {
                    self.changes.push(format!("~{}", found.address));
                    assert!(
                        self.used.insert(found.address, found).is_some(),
                        "it was not there"
                    );
                }
                DiscoveryEffect::Removed(address) => {
                    self.changes.push(format!("-{address}"));
                    assert!(self.used.remove(&address).is_some(), "it was not there");
                }
                DiscoveryEffect::TooMany { found, used } => {
                    self.changes.push(format!("{used} of {found}"))
                }
            }
        }

        let used: Vec<&DiscoveredAddress> = self.used.values().collect();
        let mut found: Vec<&DiscoveredAddress> = self.discovery.found().iter().collect();
        found.sort_by_key(|found| found.address);
        assert_eq!(used, found, "the effects match the addresses found");
    }

    #[track_caller]
    fn expect(&mut self, changes: &str) {
        assert_eq!(std::mem::take(&mut self.changes).join(" "), changes);
    }

    fn shown(&self) -> String {
        self.discovery
            .found()
            .iter()
            .map(|found| found.address.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// Addresses separated by spaces, `nx` for a name that does not exist, `none` for no such record,
/// `fail` for a failure.
fn answer(text: &str, ttl: u64) -> DnsResponse {
    match text {
        "nx" => DnsResponse::NotFound(DnsNotFound::NoName),
        "none" => DnsResponse::NotFound(DnsNotFound::NoRecord),
        "fail" => DnsResponse::Failed("SERVFAIL".into()),
        _ => {
            let records = text
                .split(' ')
                .map(|ip| DnsRecord::Address(ip.parse().expect("an address")))
                .collect();
            DnsResponse::Records {
                records,
                ttl: Duration::from_secs(ttl),
            }
        }
    }
}

/// `priority weight port target`, separated by commas.
fn services(text: &str) -> DnsResponse {
    let record = |text: &str| {
        let parts: Vec<&str> = text.split(' ').collect();
        let number = |at: usize| parts[at].parse().expect("a number");
        DnsRecord::Srv {
            priority: number(0),
            weight: number(1),
            port: number(2),
            target: parts[3].into(),
        }
    };

    DnsResponse::Records {
        records: text.split(", ").map(record).collect(),
        ttl: Duration::from_secs(30),
    }
}

#[test]
fn a_name_is_queried_once_for_each_ip_version() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
    assert_eq!(
        fixture.queries,
        ["A orders.internal", "Aaaa orders.internal"]
    );

    fixture.wake(1.0);
    assert_eq!(fixture.queries.len(), 2);
    assert_eq!(fixture.discovery.state(), DiscoveryState::Unknown);
    assert_eq!(
        DiscoveryFixture::addresses(AddressFamily::Ipv4).queries,
        ["A orders.internal"]
    );
    assert_eq!(
        DiscoveryFixture::addresses(AddressFamily::Ipv6).queries,
        ["Aaaa orders.internal"]
    );
}

#[test]
fn a_response_is_valid_for_its_time_to_live_within_the_bounds() {
    let check = |ttl: u64, random_bits: u64, expected: f64| {
        let mut fixture = DiscoveryFixture::addresses(AddressFamily::Ipv4);
        fixture.discovery.observe(
            &question(NAME, DnsRecordType::A),
            answer("10.0.0.1", ttl),
            fixture.at(5.0),
            random_bits,
        );

        let next = fixture.discovery.deadline().expect("it is asked again") - fixture.at(5.0);
        assert!(
            (next.as_secs_f64() - expected).abs() < 1e-3,
            "ttl {ttl}, chance {random_bits:x}: {next:?}"
        );
    };

    check(30, 0, 30.0);
    check(30, u64::MAX, 27.0);
    check(0, 0, 1.0);
    check(0, u64::MAX, 1.0);
    check(3_600, 0, 60.0);
    check(3_600, u64::MAX, 54.0);
    check(u64::MAX, 0, 60.0);
}

#[test]
fn addresses_missing_from_a_response_are_removed() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
    fixture.both(0.1, "10.0.0.2 10.0.0.1 10.0.0.2", "none");
    fixture.expect("+10.0.0.1:80 +10.0.0.2:80");
    assert_eq!(fixture.discovery.state(), DiscoveryState::Fresh);

    fixture.both(30.2, "10.0.0.2 10.0.0.3", "none");
    fixture.expect("+10.0.0.3:80 -10.0.0.1:80");
    fixture.both(60.3, "10.0.0.3 10.0.0.2", "none");
    fixture.expect("");
}

#[test]
fn the_last_addresses_are_used_while_queries_fail() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
    fixture.both(0.1, "10.0.0.1", "none");
    fixture.expect("+10.0.0.1:80");
    for hour in 1..50 {
        fixture.both(f64::from(hour) * 3_600.0, "fail", "fail");
        fixture.expect("");
    }

    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Stale { why, .. } if &*why == "SERVFAIL"
    ));

    fixture.both(200_000.0, "10.0.0.2", "none");
    fixture.expect("+10.0.0.2:80 -10.0.0.1:80");
    assert_eq!(fixture.discovery.state(), DiscoveryState::Fresh);
}

#[test]
fn the_state_of_a_name_gives_the_most_relevant_problem() {
    let check = |known: &str, problem: [&str; 2], expected: &str| {
        let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
        if !known.is_empty() {
            fixture.both(0.0, known, "none");
        }

        fixture.both(40.0, problem[0], problem[1]);
        let (since, why) = match fixture.discovery.state() {
            DiscoveryState::Stale { since, why } | DiscoveryState::Empty { since, why } => {
                (since, why)
            }
            other => panic!("{known} {problem:?}: {other:?}"),
        };

        assert_eq!(&*why, expected, "{known} {problem:?}");
        assert!(
            known.is_empty() || since == fixture.at(40.0),
            "{known} {problem:?}: the problem began at 40 s"
        );
    };

    check("10.0.0.1", ["fail", "none"], "SERVFAIL");
    check("10.0.0.1", ["fail", "fail"], "SERVFAIL");
    check("10.0.0.1", ["nx", "nx"], "the DNS name does not exist");
    check("", ["fail", "none"], "SERVFAIL");
    check("", ["none", "fail"], "SERVFAIL");
    check(
        "",
        ["none", "none"],
        "the DNS name has no records of the requested type",
    );
}

#[test]
fn the_addresses_of_a_missing_name_are_removed_after_a_while() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
    fixture.both(0.0, "10.0.0.1", "none");
    fixture.expect("+10.0.0.1:80");

    // The name was missing only briefly, and nothing changes.
    fixture.both(30.0, "nx", "nx");
    fixture.both(90.0, "10.0.0.1", "none");

    // A failure in between does not restart the time.
    fixture.both(120.0, "nx", "nx");
    fixture.both(200.0, "fail", "fail");
    fixture.wake(419.9);
    fixture.expect("");
    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Stale { .. }
    ));

    fixture.wake(420.0);
    fixture.expect("-10.0.0.1:80");
    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Empty { since, .. } if since == fixture.at(420.0)
    ));

    fixture.both(500.0, "10.0.0.9", "none");
    fixture.expect("+10.0.0.9:80");
}

#[test]
fn a_host_is_one_endpoint_unless_both_ip_versions_are_configured() {
    let check = |family: AddressFamily, a: &str, aaaa: &str, expected: &str| {
        let mut fixture = DiscoveryFixture::addresses(family);
        fixture.both(0.1, a, aaaa);
        assert_eq!(fixture.shown(), expected, "{family:?} {a} {aaaa}");

        // The same if the responses arrive in the other order.
        let mut fixture = DiscoveryFixture::addresses(family);
        fixture.answer(0.1, NAME, DnsRecordType::Aaaa, answer(aaaa, 30));
        fixture.answer(0.2, NAME, DnsRecordType::A, answer(a, 30));
        assert_eq!(fixture.shown(), expected, "{family:?} {aaaa} {a}");
    };

    check(AddressFamily::Auto, "127.0.0.1", "::1", "127.0.0.1:80");
    check(AddressFamily::Auto, "none", "::1", "[::1]:80");
    check(AddressFamily::Auto, "fail", "::1", "[::1]:80");
    check(
        AddressFamily::Both,
        "127.0.0.2 127.0.0.1",
        "::2 ::1",
        "127.0.0.1:80 127.0.0.2:80 [::1]:80 [::2]:80",
    );
    check(AddressFamily::Both, "fail", "::1", "[::1]:80");
    check(AddressFamily::Ipv4, "127.0.0.1", "::1", "127.0.0.1:80");
    check(AddressFamily::Ipv6, "127.0.0.1", "::1", "[::1]:80");
    check(AddressFamily::Auto, "nx", "nx", "");
}

#[test]
fn one_address_of_each_ip_version_makes_one_endpoint_with_a_fallback() {
    let check = |family: AddressFamily, name: &str, a: &str, aaaa: &str, expected: &str| {
        let epoch = epoch();
        let policy = DiscoveryPolicy { family, ..policy() };
        let mut discovery = Discovery::new(
            name.into(),
            DiscoveryMode::Addresses { port: 80 },
            policy,
            epoch,
        );
        discovery.observe(&question(name, DnsRecordType::A), answer(a, 30), epoch, 0);

        discovery.observe(
            &question(name, DnsRecordType::Aaaa),
            answer(aaaa, 30),
            epoch,
            0,
        );

        let other = |found: &DiscoveredAddress| {
            found
                .fallback_address
                .map_or(String::new(), |other| format!(" or {other}"))
        };

        let found: Vec<String> = discovery
            .found()
            .iter()
            .map(|found| format!("{}{}", found.address, other(found)))
            .collect();
        assert_eq!(found.join(", "), expected, "{family:?} {name} {a} {aaaa}");
    };

    check(
        AddressFamily::Auto,
        NAME,
        "10.0.0.1",
        "::1",
        "10.0.0.1:80 or [::1]:80",
    );
    check(AddressFamily::Auto, NAME, "10.0.0.1", "none", "10.0.0.1:80");
    check(AddressFamily::Auto, NAME, "none", "::1", "[::1]:80");

    // It is unknown which addresses belong together.
    check(
        AddressFamily::Auto,
        NAME,
        "10.0.0.1 10.0.0.2",
        "::1 ::2",
        "10.0.0.1:80, 10.0.0.2:80",
    );
    check(
        AddressFamily::Both,
        NAME,
        "10.0.0.1",
        "::1",
        "10.0.0.1:80, [::1]:80",
    );

    check(
        AddressFamily::Both,
        "localhost",
        "127.0.0.1",
        "::1",
        "127.0.0.1:80 or [::1]:80",
    );
    check(
        AddressFamily::Both,
        "shop.LocalHost.",
        "127.0.0.1",
        "::1",
        "127.0.0.1:80 or [::1]:80",
    );

    check(
        AddressFamily::Ipv4,
        "localhost",
        "127.0.0.1",
        "::1",
        "127.0.0.1:80",
    );
    check(
        AddressFamily::Ipv6,
        "localhost",
        "127.0.0.1",
        "::1",
        "[::1]:80",
    );
}

#[test]
fn addresses_are_removed_at_once_if_only_one_ip_version_ends() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Both);
    fixture.both(0.1, "10.0.0.1", "::1");
    fixture.expect("+10.0.0.1:80 +[::1]:80");
    fixture.answer(31.0, NAME, DnsRecordType::A, answer("fail", 0));
    fixture.answer(31.0, NAME, DnsRecordType::Aaaa, answer("none", 0));
    fixture.expect("-[::1]:80");
    fixture.answer(62.0, NAME, DnsRecordType::A, answer("nx", 0));
    fixture.expect("");

    // If both queries say that the name does not exist, the addresses stay for a while.
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Both);
    fixture.both(0.1, "10.0.0.1", "::1");
    fixture.both(31.0, "nx", "nx");
    fixture.expect("+10.0.0.1:80 +[::1]:80");
}

#[test]
fn the_first_responses_wait_briefly_for_each_other() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Both);
    fixture.answer(0.1, NAME, DnsRecordType::A, answer("10.0.0.1", 30));
    fixture.expect("");
    fixture.wake(1.9);
    fixture.expect("");
    fixture.wake(2.0);
    fixture.expect("+10.0.0.1:80");
    fixture.answer(3.0, NAME, DnsRecordType::Aaaa, answer("::1", 30));
    fixture.expect("+[::1]:80");
}

#[test]
fn a_query_without_a_response_fails_and_is_repeated() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Ipv4);
    fixture.wake(9.9);
    assert_eq!(fixture.queries.len(), 1);

    fixture.wake(11.0);
    assert_eq!(fixture.queries.len(), 2);
    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Empty { why, .. } if why.contains("timed out")
    ));
}

#[test]
fn a_response_without_usable_records_counts_as_empty() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Ipv4);
    fixture.answer(0.1, NAME, DnsRecordType::A, answer("0.0.0.0 ::1", 30));
    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Empty { why, .. } if why.contains("no records of the requested type")
    ));

    fixture.answer(
        0.2,
        "other.internal",
        DnsRecordType::A,
        answer("10.0.0.1", 30),
    );
    fixture.expect("");
}

#[test]
fn srv_records_set_ports_priorities_and_weights() {
    let mut fixture = DiscoveryFixture::services();
    assert_eq!(fixture.queries, ["Srv orders.internal"]);

    fixture.answer(
        0.1,
        NAME,
        DnsRecordType::Srv,
        services("1 5 81 b, 0 10 80 a, 0 30 8080 a"),
    );
    fixture.wake(0.1);
    assert_eq!(fixture.queries[1..], ["A a", "A b"]);

    fixture.answer(0.2, "b", DnsRecordType::A, answer("10.0.0.2", 30));
    fixture.expect("");
    fixture.answer(0.3, "a", DnsRecordType::A, answer("10.0.0.1", 30));
    fixture.expect("+10.0.0.1:80 +10.0.0.1:8080 +10.0.0.2:81");

    let found: Vec<String> = fixture
        .discovery
        .found()
        .iter()
        .map(|f| format!("{} {} {} {}", f.address, f.host, f.priority, f.weight))
        .collect();
    assert_eq!(
        found,
        [
            "10.0.0.1:80 a 0 10",
            "10.0.0.1:8080 a 0 30",
            "10.0.0.2:81 b 1 5"
        ]
    );

    fixture.answer(
        30.5,
        NAME,
        DnsRecordType::Srv,
        services("0 10 80 a, 0 0 8080 a"),
    );

    fixture.expect("~10.0.0.1:80 ~10.0.0.1:8080 -10.0.0.2:81");
    assert_eq!(
        fixture
            .discovery
            .found()
            .iter()
            .map(|found| found.weight)
            .collect::<Vec<_>>(),
        [1_000, 1]
    );

    fixture.answer(
        60.6,
        NAME,
        DnsRecordType::Srv,
        services("0 0 80 a, 0 0 8080 a"),
    );

    assert_eq!(
        fixture
            .discovery
            .found()
            .iter()
            .map(|found| found.weight)
            .collect::<Vec<_>>(),
        [1, 1]
    );
}

#[test]
fn a_failing_target_keeps_its_addresses_and_a_removed_one_loses_them() {
    let mut fixture = DiscoveryFixture::services();
    fixture.answer(
        0.1,
        NAME,
        DnsRecordType::Srv,
        services("0 1 80 a, 0 1 80 b"),
    );

    fixture.answer(0.2, "a", DnsRecordType::A, answer("10.0.0.1", 30));
    fixture.answer(0.2, "b", DnsRecordType::A, answer("10.0.0.2", 30));
    fixture.expect("+10.0.0.1:80 +10.0.0.2:80");
    fixture.answer(31.0, "a", DnsRecordType::A, answer("fail", 0));
    fixture.answer(31.0, NAME, DnsRecordType::Srv, answer("fail", 0));
    fixture.expect("");
    assert!(matches!(
        fixture.discovery.state(),
        DiscoveryState::Stale { .. }
    ));

    fixture.answer(40.0, NAME, DnsRecordType::Srv, services("0 1 80 a"));
    fixture.expect("-10.0.0.2:80");

    // A new target waits for its own addresses.
    fixture.answer(
        71.0,
        NAME,
        DnsRecordType::Srv,
        services("0 1 80 a, 0 1 80 c"),
    );
    fixture.expect("");
    fixture.answer(72.0, "c", DnsRecordType::A, answer("10.0.0.3", 30));
    fixture.expect("+10.0.0.3:80");
}

#[test]
fn old_targets_are_used_until_a_new_one_has_an_address() {
    let mut fixture = DiscoveryFixture::services();
    fixture.answer(0.1, NAME, DnsRecordType::Srv, services("0 1 80 a"));
    fixture.answer(0.2, "a", DnsRecordType::A, answer("10.0.0.1", 30));
    fixture.expect("+10.0.0.1:80");
    fixture.answer(
        31.0,
        NAME,
        DnsRecordType::Srv,
        services("0 1 80 b, 0 1 80 c"),
    );
    fixture.expect("");
    fixture.answer(31.1, "b", DnsRecordType::A, answer("fail", 0));
    fixture.answer(
        31.1,
        "c",
        DnsRecordType::A,
        DnsResponse::NotFound(DnsNotFound::NoName),
    );
    fixture.expect("");
    fixture.answer(41.2, "c", DnsRecordType::A, answer("10.0.0.3", 30));
    fixture.expect("+10.0.0.3:80 -10.0.0.1:80");
}

#[test]
fn the_targets_of_a_missing_service_are_removed_after_a_while() {
    let mut fixture = DiscoveryFixture::services();
    fixture.answer(0.0, NAME, DnsRecordType::Srv, services("0 1 80 a"));
    fixture.answer(0.0, "a", DnsRecordType::A, answer("10.0.0.1", 3_600));
    fixture.expect("+10.0.0.1:80");
    fixture.answer(30.0, NAME, DnsRecordType::Srv, services("0 0 0 ."));

    for minute in 1..6 {
        fixture.answer(
            30.0 + f64::from(minute) * 59.0,
            "a",
            DnsRecordType::A,
            answer("10.0.0.1", 3_600),
        );
    }

    fixture.expect("");
    fixture.wake(330.0);
    fixture.expect("-10.0.0.1:80");
}

#[test]
fn with_too_many_addresses_those_in_use_stay_and_one_warning_is_given() {
    let many = |range: std::ops::Range<u16>| {
        range
            .map(|at| format!("10.0.{}.{}", at >> 8, at & 255))
            .collect::<Vec<_>>()
            .join(" ")
    };

    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Ipv4);
    fixture.answer(0.1, NAME, DnsRecordType::A, answer(&many(300..400), 30));
    assert_eq!(fixture.changes.len(), 100);

    fixture.changes.clear();
    fixture.answer(31.0, NAME, DnsRecordType::A, answer(&many(1..500), 30));
    assert_eq!(fixture.changes[0], "256 of 499");
    assert_eq!(fixture.changes.len(), 1 + 156, "no address was removed");

    fixture.changes.clear();
    fixture.answer(62.0, NAME, DnsRecordType::A, answer(&many(1..501), 30));
    fixture.expect("");
    fixture.answer(93.0, NAME, DnsRecordType::A, answer(&many(1..10), 30));
    fixture.changes.clear();
    fixture.answer(124.0, NAME, DnsRecordType::A, answer(&many(1..300), 30));
    assert_eq!(fixture.changes[0], "256 of 299");
}

#[test]
fn too_many_targets_are_reported() {
    let mut fixture = DiscoveryFixture::services();
    let targets: Vec<String> = (0..100).map(|at| format!("0 1 80 t{at:03}")).collect();
    fixture.answer(0.1, NAME, DnsRecordType::Srv, services(&targets.join(", ")));
    fixture.wake(0.1);
    assert_eq!(fixture.queries.len(), 1 + TARGETS_MAX);

    fixture.answer(0.2, "t000", DnsRecordType::A, answer("10.0.0.1", 30));
    fixture.wake(2.0);
    fixture.expect("1 of 37 +10.0.0.1:80");
}

#[test]
fn unreachable_addresses_are_queried_again_but_not_too_often() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Ipv4);
    fixture.answer(0.0, NAME, DnsRecordType::A, answer("10.0.0.1", 60));
    fixture.discovery.refresh_soon(fixture.at(0.5));
    fixture.wake(0.9);
    assert_eq!(fixture.queries.len(), 1);

    fixture.wake(1.0);
    assert_eq!(fixture.queries.len(), 2);

    fixture.answer(2.0, NAME, DnsRecordType::A, answer("10.0.0.2", 60));
    fixture.discovery.refresh_soon(fixture.at(30.0));
    fixture.wake(30.0);
    assert_eq!(fixture.queries.len(), 3);
}

#[test]
fn a_reload_with_another_policy_keeps_known_addresses() {
    let mut fixture = DiscoveryFixture::addresses(AddressFamily::Auto);
    fixture.both(0.1, "10.0.0.1", "::1");
    fixture.expect("+10.0.0.1:80");

    let both = DiscoveryPolicy {
        family: AddressFamily::Both,
        ttl_max: Duration::from_secs(5),
        ..policy()
    };
    let now = fixture.at(1.0);
    fixture.discovery.reconfigure(both, now);
    fixture.apply();
    fixture.expect("~10.0.0.1:80 +[::1]:80");
    assert_eq!(fixture.discovery.deadline(), Some(fixture.at(5.1)));

    let now = fixture.at(2.0);
    fixture.discovery.reconfigure(
        DiscoveryPolicy {
            family: AddressFamily::Ipv6,
            ..policy()
        },
        now,
    );
    fixture.apply();
    fixture.expect("-10.0.0.1:80");
}

/// Generates DNS responses of the kinds in `what`: 0 is a failure, 1 a missing name, 2 a missing
/// record, and higher values are addresses.
fn outcome(what: std::ops::Range<u8>) -> impl Strategy<Value = (DnsRecordType, DnsResponse)> {
    let kind = prop_oneof![Just(DnsRecordType::A), Just(DnsRecordType::Aaaa)];
    let addresses = prop::collection::vec(0..6u8, 0..4);
    (kind, addresses, any::<u64>(), what).prop_map(|(kind, last, ttl, what)| {
        let address = |last: u8| match kind {
            DnsRecordType::Aaaa => IpAddr::from([0, 0, 0, 0, 0, 0, 0, u16::from(last)]),
            _ => IpAddr::from([10, 0, 0, last]),
        };

        let answer = match what {
            0 => DnsResponse::Failed("timed out".into()),
            1 => DnsResponse::NotFound(DnsNotFound::NoName),
            2 => DnsResponse::NotFound(DnsNotFound::NoRecord),
            _ => DnsResponse::Records {
                records: last
                    .into_iter()
                    .map(address)
                    .map(DnsRecord::Address)
                    .collect(),
                ttl: Duration::from_millis(ttl >> 40),
            },
        };

        (kind, answer)
    })
}

fn family() -> impl Strategy<Value = AddressFamily> {
    prop_oneof![
        Just(AddressFamily::Auto),
        Just(AddressFamily::Ipv4),
        Just(AddressFamily::Ipv6),
        Just(AddressFamily::Both)
    ]
}

proptest! {
    /// For any responses, queries are repeated within the bounds, and the effects match the
    /// addresses found ([`DiscoveryFixture::apply`]).
    #[test]
    fn the_bounds_hold_for_any_responses(
        family in family(),
        steps in prop::collection::vec((outcome(0..6), 0..40_000u64, any::<u64>()), 1..60),
    ) {
        let mut fixture = DiscoveryFixture::addresses(family);
        let mut queries: BTreeMap<DnsRecordType, Instant> = BTreeMap::new();
        let mut now = fixture.epoch;
        for ((kind, answer), step, random_bits) in steps {
            let until = now + Duration::from_millis(step);
            while let Some(due) = fixture.discovery.deadline().filter(|due| *due <= until) {
                now = due.max(now);
                fixture.discovery.expire(now, random_bits);
                for effect in &fixture.discovery.effects {
                    if let DiscoveryEffect::Lookup(query) = effect
                        && let Some(answered) = queries.remove(&query.kind)
                    {
                        let waited = now - answered;
                        prop_assert!(
                            waited >= policy().ttl_min && waited <= policy().ttl_max,
                            "asked after {waited:?}"
                        );
                    }
                }

                fixture.apply();

                // Queries that timed out count as answered as well, at a time that this test does
                // not track.
                queries.retain(|_, answered| now - *answered < Duration::from_secs(10));
            }

            now = until;
            fixture
                .discovery
                .observe(&question(NAME, kind), answer, now, random_bits);
            queries.insert(kind, now);

            fixture.apply();
            prop_assert!(
                fixture.discovery.deadline().is_some_and(|due| due >= now),
                "there is always another query, in the future"
            );
            prop_assert!(
                fixture
                    .discovery
                    .found()
                    .windows(2)
                    .all(|pair| pair[0].address < pair[1].address)
            );
        }
    }

    #[test]
    fn failures_never_empty_a_known_set(
        family in family(),
        known in outcome(3..4),
        steps in prop::collection::vec((any::<bool>(), 0..4_000_000u64, any::<u64>()), 1..40),
    ) {
        let mut fixture = DiscoveryFixture::addresses(family);
        let (kind, answer) = known;
        for answered in [DnsRecordType::A, DnsRecordType::Aaaa] {
            let answer = if answered == kind {
                answer.clone()
            } else {
                DnsResponse::Failed("SERVFAIL".into())
            };

            fixture
                .discovery
                .observe(&question(NAME, answered), answer, fixture.at(0.0), 0);
        }

        fixture.apply();
        let before = fixture.shown();
        let mut now = fixture.at(2.0);
        for (v4, step, random_bits) in steps {
            now += Duration::from_millis(step);
            let kind = if v4 {
                DnsRecordType::A
            } else {
                DnsRecordType::Aaaa
            };

            fixture.discovery.expire(now, random_bits);
            fixture.discovery.observe(
                &question(NAME, kind),
                DnsResponse::Failed("SERVFAIL".into()),
                now,
                random_bits,
            );
            fixture.apply();
            prop_assert_eq!(&fixture.shown(), &before);
        }
    }
}
