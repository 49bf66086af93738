use super::*;
use crate::{
    inputs::input_size,
    service::{
        discovery::{DnsNotFound, DnsRecord, DnsRecordType},
        endpoint_state::tests::epoch,
    },
};
use config::OsSource;
use proptest::prelude::*;
use std::{path::Path, time::Duration};

/// One configured service, a clock in seconds, and the last published endpoints.
struct ResolverFixture {
    epoch: Instant,
    resolver: EndpointList,
    published: Arc<[LocatedEndpoint]>,
    queries: Vec<String>,
    warnings: Vec<String>,
}

fn configured_service(keys: &str) -> Arc<ServiceConfig> {
    let text = format!(
        "[service.up]\n{keys}\n[[route]]\nid = \"all\"\nmatch = \"/**\"\nservice = \"up\"\n"
    );
    let loaded = config_reader::load_text(Path::new("test.toml"), &text, &OsSource::default());
    let problems: Vec<_> = loaded.problems.iter().map(ToString::to_string).collect();
    let gateway = loaded
        .gateway
        .unwrap_or_else(|| panic!("{}", problems.join("\n")));
    Arc::clone(&gateway.services[0])
}

impl ResolverFixture {
    fn new(keys: &str) -> Self {
        let epoch = epoch();
        let resolver = EndpointList::new(&configured_service(keys), epoch);
        let published = Arc::clone(resolver.endpoints());
        let mut fixture = Self {
            epoch,
            resolver,
            published,
            queries: Vec::new(),
            warnings: Vec::new(),
        };
        fixture.wake(0.0);
        fixture
    }

    fn at(&self, seconds: f64) -> Instant {
        self.epoch + Duration::from_secs_f64(seconds)
    }

    /// Runs everything that is due by then. Chance is always 0, so responses are valid for their
    /// whole time to live.
    fn wake(&mut self, seconds: f64) {
        let until = self.at(seconds);
        while let Some(due) = self.resolver.deadline().filter(|due| *due <= until) {
            self.resolver.expire(due, 0);
            self.apply();
        }
    }

    fn answer(&mut self, seconds: f64, name: &str, kind: DnsRecordType, answer: &DnsResponse) {
        self.wake(seconds);
        self.resolver.observe(
            &DnsQuery {
                name: name.into(),
                kind,
            },
            answer,
            self.at(seconds),
            0,
        );
        self.apply();
    }

    fn reload(&mut self, seconds: f64, keys: &str) {
        self.resolver
            .reconfigure(&configured_service(keys), self.at(seconds));
        self.apply();
    }

    fn apply(&mut self) {
        for effect in self.resolver.take_effects() {
            match effect {
                EndpointListEffect::Lookup(query) => self
                    .queries
                    .push(format!("{:?} {}", query.kind, query.name)),
                EndpointListEffect::Endpoints(endpoints) => {
                    assert_ne!(endpoints, self.published, "only changes are published");
                    self.published = endpoints;
                }
                EndpointListEffect::TooMany { name, found, used } => {
                    self.warnings.push(format!("{name}: {used} of {found}"))
                }
            }
        }

        assert_eq!(
            &self.published,
            self.resolver.endpoints(),
            "the last published list is the current one"
        );
    }

    /// `authority@address weight priority`, with `?` for an unknown address.
    #[track_caller]
    fn expect(&self, expected: &str) {
        let shown = |located: &LocatedEndpoint| {
            let address = located
                .address
                .map_or_else(|| "?".into(), |address| address.to_string());
            let Endpoint {
                weight, priority, ..
            } = located.endpoint;
            format!(
                "{}@{address} {weight} {priority}",
                located.endpoint.authority()
            )
        };

        assert_eq!(
            self.published
                .iter()
                .map(shown)
                .collect::<Vec<_>>()
                .join(", "),
            expected
        );
    }
}

fn a(ips: &str) -> DnsResponse {
    let records = ips
        .split(' ')
        .map(|ip| DnsRecord::Address(ip.parse().expect("an address")))
        .collect();
    DnsResponse::Records {
        records,
        ttl: Duration::from_secs(30),
    }
}

fn gone() -> DnsResponse {
    DnsResponse::NotFound(DnsNotFound::NoName)
}

fn failure() -> DnsResponse {
    DnsResponse::Failed("SERVFAIL".into())
}

const TWO: &str = "endpoints = [{ url = \"http://10.0.0.9:90\", weight = 3 }, { url = \
                   \"http://orders:80\", weight = 2, priority = 1 }]\n\
                   discovery = { family = \"ipv4\" }";

#[test]
fn a_name_stays_in_the_list_until_it_has_addresses() {
    let mut fixture = ResolverFixture::new(TWO);
    assert_eq!(fixture.queries, ["A orders"]);

    fixture.expect("10.0.0.9:90@10.0.0.9:90 3 0, orders:80@? 2 1");
    fixture.answer(0.1, "orders", DnsRecordType::A, &failure());
    fixture.wake(1.0);
    fixture.expect("10.0.0.9:90@10.0.0.9:90 3 0, orders:80@? 2 1");
    fixture.answer(1.1, "orders", DnsRecordType::A, &a("10.0.0.2 10.0.0.1"));
    fixture.expect(
        "10.0.0.9:90@10.0.0.9:90 3 0, orders:80@10.0.0.1:80 2 1, orders:80@10.0.0.2:80 2 1",
    );
    fixture.answer(32.0, "orders", DnsRecordType::A, &a("10.0.0.3 10.0.0.2"));
    fixture.expect(
        "10.0.0.9:90@10.0.0.9:90 3 0, orders:80@10.0.0.2:80 2 1, orders:80@10.0.0.3:80 2 1",
    );
}

#[test]
fn a_name_that_no_longer_exists_returns_to_the_list() {
    let mut fixture = ResolverFixture::new(TWO);
    fixture.answer(0.1, "orders", DnsRecordType::A, &a("10.0.0.1"));
    fixture.answer(31.0, "orders", DnsRecordType::A, &gone());
    fixture.wake(300.0);
    fixture.expect("10.0.0.9:90@10.0.0.9:90 3 0, orders:80@10.0.0.1:80 2 1");
    assert!(matches!(
        fixture.resolver.states().next(),
        Some((name, DiscoveryState::Stale { .. })) if **name == *"orders"
    ));

    fixture.wake(400.0);
    fixture.expect("10.0.0.9:90@10.0.0.9:90 3 0, orders:80@? 2 1");
}

#[test]
fn a_service_with_addresses_sends_no_queries() {
    let fixture = ResolverFixture::new("endpoints = [\"http://10.0.0.1:80\", \"http://[::1]:80\"]");
    assert!(fixture.queries.is_empty());
    assert_eq!(fixture.resolver.deadline(), None);
    fixture.expect("10.0.0.1:80@10.0.0.1:80 1 0, [::1]:80@[::1]:80 1 0");
}

#[test]
fn a_name_with_several_ports_is_queried_once() {
    let mut fixture = ResolverFixture::new(
        "endpoints = [\"http://orders:80\", \"http://orders:81\"]\n\
         discovery = { family = \"ipv4\", ttl_max = \"20s\" }",
    );
    assert_eq!(fixture.queries, ["A orders"]);

    fixture.answer(0.1, "orders", DnsRecordType::A, &a("10.0.0.1"));
    fixture.expect("orders:80@10.0.0.1:80 1 0, orders:81@10.0.0.1:81 1 0");
    fixture.wake(21.0);
    assert_eq!(fixture.queries, ["A orders", "A orders"]);
}

#[test]
fn srv_records_add_endpoints_named_after_their_targets() {
    let mut fixture = ResolverFixture::new(
        "discovery = { name = \"_http._tcp.orders\", kind = \"srv\", family = \"ipv4\", \
         scheme = \"https\" }",
    );
    assert_eq!(fixture.queries, ["Srv _http._tcp.orders"]);
    fixture.expect("");

    let record = |priority, weight, target: &str| DnsRecord::Srv {
        priority,
        weight,
        port: 8443,
        target: target.into(),
    };

    let records = vec![record(1, 5, "b.test."), record(0, 7, "a.test.")];
    fixture.answer(
        0.1,
        "_http._tcp.orders",
        DnsRecordType::Srv,
        &DnsResponse::Records {
            records,
            ttl: Duration::from_secs(30),
        },
    );
    fixture.wake(0.1);
    assert_eq!(fixture.queries[1..], ["A a.test.", "A b.test."]);

    fixture.answer(0.2, "b.test.", DnsRecordType::A, &a("10.0.0.2"));
    fixture.expect("");
    fixture.answer(0.3, "a.test.", DnsRecordType::A, &a("10.0.0.1"));
    fixture.expect("a.test:8443@10.0.0.1:8443 7 0, b.test:8443@10.0.0.2:8443 5 1");
    assert!(fixture.published.iter().all(|located| located.endpoint.tls));
}

#[test]
fn a_reload_keeps_the_addresses_of_names_that_remain() {
    let mut fixture = ResolverFixture::new(TWO);
    fixture.answer(0.1, "orders", DnsRecordType::A, &a("10.0.0.1"));
    fixture.reload(
        1.0,
        "endpoints = [{ url = \"http://orders:80\", weight = 5 }, \"http://carts:80\"]\n\
         discovery = { family = \"ipv4\" }",
    );
    fixture.expect("orders:80@10.0.0.1:80 5 0, carts:80@? 1 0");
    fixture.wake(1.0);
    assert_eq!(fixture.queries, ["A orders", "A carts"]);

    fixture.answer(1.1, "carts", DnsRecordType::A, &a("10.0.0.5"));
    fixture.reload(
        2.0,
        "endpoints = [\"http://carts:80\"]\ndiscovery = { family = \"ipv4\" }",
    );
    fixture.expect("carts:80@10.0.0.5:80 1 0");
    fixture.answer(2.1, "orders", DnsRecordType::A, &a("10.0.0.7"));
    fixture.expect("carts:80@10.0.0.5:80 1 0");
}

#[test]
fn a_changed_setting_applies_to_every_address_of_a_name() {
    let mut fixture = ResolverFixture::new(TWO);
    fixture.answer(0.1, "orders", DnsRecordType::A, &a("10.0.0.1 10.0.0.2"));
    fixture.reload(
        1.0,
        "endpoints = [{ url = \"http://orders:80\", drain = true }, \"http://10.0.0.9:90\"]\n\
         discovery = { family = \"ipv4\" }",
    );

    assert_eq!(
        fixture
            .published
            .iter()
            .filter(|located| located.endpoint.drain)
            .count(),
        2
    );
}

#[test]
fn only_the_unreachable_host_is_queried_again() {
    let mut fixture = ResolverFixture::new(
        "endpoints = [\"http://orders:80\", \"http://carts:80\"]\n\
         discovery = { family = \"ipv4\" }",
    );
    fixture.answer(0.0, "orders", DnsRecordType::A, &a("10.0.0.1"));
    fixture.answer(0.0, "carts", DnsRecordType::A, &a("10.0.0.2"));
    fixture.queries.clear();
    fixture
        .resolver
        .refresh_host_soon("orders", fixture.at(10.0));
    fixture.wake(10.0);
    assert_eq!(fixture.queries, ["A orders"]);
}

#[test]
fn too_many_addresses_are_reported_with_the_name() {
    let mut fixture = ResolverFixture::new(TWO);
    let many: Vec<String> = (0..300)
        .map(|at| format!("10.1.{}.{}", at / 100, at % 100))
        .collect();
    fixture.answer(0.1, "orders", DnsRecordType::A, &a(&many.join(" ")));
    assert_eq!(fixture.warnings, ["orders: 256 of 300"]);
    assert_eq!(fixture.published.len(), 257);
}

/// A response for one of three names: a failure, no such name, or up to three addresses.
fn outcome() -> impl Strategy<Value = (usize, DnsResponse)> {
    let addresses = prop::collection::vec(1..5u8, 1..4).prop_map(|last| {
        let records = last
            .into_iter()
            .map(|last| DnsRecord::Address([10, 0, 0, last].into()))
            .collect();
        DnsResponse::Records {
            records,
            ttl: Duration::from_secs(10),
        }
    });

    (
        0..3usize,
        prop_oneof![1 => Just(failure()), 1 => Just(gone()), 4 => addresses],
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(input_size(32, 256)))]

    /// For any responses, there is always another query to come, and every configured endpoint is
    /// in the list, by its addresses or by its name. [`ResolverFixture::apply`] compares the
    /// effects with the list.
    #[test]
    fn a_configured_endpoint_never_disappears(
        steps in prop::collection::vec((outcome(), 0..60_000u64), 1..60),
    ) {
        let hosts = ["a", "b", "c"];
        let mut fixture = ResolverFixture::new(
            "endpoints = [\"http://a:80\", \"http://b:80\", \"http://c:80\"]\n\
             discovery = { family = \"ipv4\" }",
        );

        let mut seconds = 0.0;
        for ((host, answer), step) in steps {
            seconds += step as f64 / 1e3;
            fixture.answer(seconds, hosts[host], DnsRecordType::A, &answer);
            let listed: Vec<&str> = fixture
                .published
                .iter()
                .map(|located| &*located.endpoint.host)
                .collect();
            prop_assert!(listed.is_sorted(), "the order is that of the configuration");

            for host in hosts {
                prop_assert!(listed.contains(&host));
                let of: Vec<_> = fixture
                    .published
                    .iter()
                    .filter(|located| *located.endpoint.host == *host)
                    .collect();
                prop_assert!(of.iter().all(|located| located.address.is_some()) || of.len() == 1);
            }

            prop_assert!(
                fixture
                    .resolver
                    .deadline()
                    .is_some_and(|due| due >= fixture.at(seconds))
            );
        }
    }

    /// At any moment, a new instance continues with the same endpoints, and keeps them if all
    /// queries fail from then on.
    #[test]
    fn a_new_instance_has_the_same_endpoints(
        steps in prop::collection::vec((outcome(), any::<bool>(), 0..60_000u64), 1..40),
        srv in any::<bool>(),
    ) {
        let hosts = if srv {
            ["a.", "b.", "_http._tcp.a"]
        } else {
            ["a", "b", "_http._tcp.a"]
        };

        let written_as =
            "endpoints = [\"http://a:80\", \"http://b:80\"]\ndiscovery = { family = \"auto\" }";
        let found_by = "discovery = { kind = \"srv\", name = \"_http._tcp.a\" }";
        let keys = if srv { found_by } else { written_as };
        let service = configured_service(keys);
        let mut fixture = ResolverFixture::new(keys);
        let mut seconds = 0.0;

        for ((host, answer), v6, step) in steps {
            seconds += step as f64 / 1e3;
            let record = |priority, port, target: &str| DnsRecord::Srv {
                priority,
                weight: 3,
                port,
                target: target.into(),
            };

            let (kind, answer) = match (host, answer) {
                (2, DnsResponse::Records { records, ttl }) => {
                    let targets = if records.len() > 1 {
                        vec![record(0, 81, "a."), record(1, 82, "b.")]
                    } else {
                        vec![record(0, 83, "b.")]
                    };

                    (
                        DnsRecordType::Srv,
                        DnsResponse::Records {
                            records: targets,
                            ttl,
                        },
                    )
                }
                (2, other) => (DnsRecordType::Srv, other),
                (_, DnsResponse::Records { ttl, .. }) if v6 => (
                    DnsRecordType::Aaaa,
                    DnsResponse::Records {
                        records: vec![DnsRecord::Address("fd00::1".parse().expect("an address"))],
                        ttl,
                    },
                ),
                (_, other) => (
                    if v6 {
                        DnsRecordType::Aaaa
                    } else {
                        DnsRecordType::A
                    },
                    other,
                ),
            };

            fixture.answer(seconds, hosts[host], kind, &answer);
            let now = fixture.at(seconds);
            let mut next = EndpointList::resume(&service, &fixture.resolver.known(), now);
            prop_assert_eq!(next.endpoints(), fixture.resolver.endpoints());

            next.expire(now, 0);
            let queries = next.take_effects();
            prop_assert!(!queries.is_empty());

            for effect in queries {
                let EndpointListEffect::Lookup(query) = effect else {
                    panic!("{effect:?} before any response")
                };
                next.observe(&query, &failure(), now, 0);
            }

            // A failure may lead to addresses of the other IP version, but removes none.
            let mut found = fixture
                .resolver
                .endpoints()
                .iter()
                .filter(|located| located.address.is_some());
            prop_assert!(found.all(|located| next.endpoints().contains(located)));
        }
    }

    #[test]
    fn failures_change_nothing(
        known in prop::collection::vec(outcome(), 1..6),
        steps in prop::collection::vec((0..3usize, 0..4_000_000u64), 1..30),
    ) {
        let hosts = ["a", "b", "c"];
        let mut fixture = ResolverFixture::new(
            "endpoints = [\"http://a:80\", \"http://b:80\", \"http://c:80\"]\n\
             discovery = { family = \"ipv4\" }",
        );

        for (host, answer) in known.into_iter().filter(|(_, answer)| *answer != gone()) {
            fixture.answer(0.1, hosts[host], DnsRecordType::A, &answer);
        }

        fixture.wake(3.0);
        let before = Arc::clone(&fixture.published);
        let mut now = fixture.at(3.0);
        for (host, step) in steps {
            now += Duration::from_millis(step);
            fixture.resolver.expire(now, 0);
            fixture.resolver.observe(
                &DnsQuery {
                    name: hosts[host].into(),
                    kind: DnsRecordType::A,
                },
                &failure(),
                now,
                0,
            );
            fixture.apply();
            prop_assert_eq!(&fixture.published, &before);
        }
    }
}

#[test]
fn pods_are_endpoints_beside_others_and_stay_across_reloads() {
    use crate::service::pods::tests::{pods, slice};
    use config::{KubernetesService, KubernetesServicePort, PodEndpoints};

    let orders = KubernetesService {
        namespace: "shop".into(),
        name: "orders".into(),
    };
    let with_pods = |keys: &str, port: u16| {
        let written = PodEndpoints::new(orders.clone(), KubernetesServicePort::Number(port), false);
        ServiceConfig {
            pods: vec![written],
            ..ServiceConfig::clone(&configured_service(keys))
        }
    };

    let now = epoch();
    let mut list = EndpointList::new(&with_pods("endpoints = [\"http://10.9.9.9:1\"]", 80), now);
    let names = |list: &EndpointList| {
        list.endpoints()
            .iter()
            .map(LocatedEndpoint::name)
            .collect::<Vec<_>>()
            .join(" ")
    };

    assert_eq!(
        (
            names(&list).as_str(),
            list.states().next().map(|(_, state)| state)
        ),
        ("10.9.9.9:1", Some(DiscoveryState::Unknown))
    );

    let known = Arc::new(pods([slice(
        "a",
        "IPv4",
        "http=8080 admin=9",
        "10.0.0.1/ready 10.0.0.2/ending",
    )]));
    list.observe_pods(&orders, &known, now);
    assert_eq!(
        names(&list),
        "10.9.9.9:1 orders.shop.svc@10.0.0.1:8080 orders.shop.svc@10.0.0.2:8080"
    );

    let endpoint = |at: usize| &list.endpoints()[at].endpoint;
    assert_eq!(
        (
            endpoint(1).drain,
            endpoint(2).drain,
            endpoint(1).zone.as_deref()
        ),
        (false, true, Some("a"))
    );

    list.reconfigure(&with_pods("endpoints = [\"http://10.9.9.8:1\"]", 9000), now);
    assert_eq!(
        names(&list),
        "10.9.9.8:1 orders.shop.svc@10.0.0.1:9 orders.shop.svc@10.0.0.2:9"
    );

    let mut failing = ServicePods::clone(&known);
    failing.set_error("no answer", now);
    list.observe_pods(&orders, &Arc::new(failing), now);
    assert_eq!(list.endpoints().len(), 3);
    assert!(matches!(
        list.states().next(),
        Some((name, DiscoveryState::Stale { .. })) if **name == *"orders.shop"
    ));

    list.observe_pods(&orders, &Arc::new(pods([])), now);
    assert_eq!(names(&list), "10.9.9.8:1");
    assert!(matches!(
        list.states().next(),
        Some((_, DiscoveryState::Empty { .. }))
    ));
}
