//! Tests with a service whose endpoints are discovered through DNS.

use super::*;
use crate::service::{
    DrainCommand,
    discovery::{DiscoveryState, DnsNotFound, DnsRecord, DnsRecordType},
};
use cluster::lock;

const NAME: &str = "orders.test";

/// A node with one service, and the DNS servers that it queries.
struct NamedServiceNode {
    watch: Arc<ServiceState>,
    breaker: Arc<Breaker>,
    says: Mutex<DnsResponse>,
    asked: AtomicU64,
    published: AtomicU64,
    /// The state of each endpoint by its name. Entries are kept after an endpoint is removed.
    loads: Mutex<BTreeMap<String, Arc<EndpointState>>>,
    refuses: Mutex<bool>,
    pods: Mutex<Option<Arc<ServicePods>>>,
    prober: Arc<ScriptedProber>,
}

struct NamedServiceEnvironment(Arc<NamedServiceNode>, Instant);

impl ServiceEnvironment for NamedServiceEnvironment {
    fn lookup(&self, question: DnsQuery) -> BoxFuture<'static, DnsResponse> {
        self.0
            .asked
            .fetch_add(u64::from(question.kind == DnsRecordType::A), Relaxed);

        let says = match question.kind {
            DnsRecordType::A => lock(&self.0.says).clone(),
            DnsRecordType::Aaaa | DnsRecordType::Srv => {
                DnsResponse::NotFound(DnsNotFound::NoRecord)
            }
        };

        Box::pin(std::future::ready(says))
    }

    fn known_pods(&self, _: &KubernetesService) -> Option<Arc<ServicePods>> {
        lock(&self.0.pods).clone()
    }

    fn next_pods(
        &self,
        _: &KubernetesService,
        known: Option<Arc<ServicePods>>,
    ) -> BoxFuture<'static, Option<Arc<ServicePods>>> {
        let pods = lock(&self.0.pods).clone();
        Box::pin(std::future::ready(
            pods.filter(|pods| Some(pods) != known.as_ref()),
        ))
    }

    fn publish(
        &self,
        service: Arc<ServiceConfig>,
        endpoints: Arc<[LocatedEndpoint]>,
    ) -> BoxFuture<'static, ()> {
        let Self(node, now) = self;
        if !*lock(&node.refuses) {
            node.published.fetch_add(1, Relaxed);
            node.watch
                .set_endpoints(node.roster(service, endpoints, *now), *now);
        }

        Box::pin(std::future::ready(()))
    }

    fn node_count(&self, _: &str) -> u32 {
        1
    }

    fn warn_too_many_addresses(&self, name: &str, _: usize, _: usize) {
        panic!("{name} has two addresses")
    }
}

fn made(
    breaker: &Arc<Breaker>,
    loads: &Mutex<BTreeMap<String, Arc<EndpointState>>>,
    service: Arc<ServiceConfig>,
    located: Arc<[LocatedEndpoint]>,
    prober: &Arc<ScriptedProber>,
    now: Instant,
) -> EndpointSet {
    let mut loads = lock(loads);
    let endpoints: Vec<ServiceEndpoint> = located
        .iter()
        .map(|located| ServiceEndpoint {
            endpoint: located.name().into(),
            drain: false,
            load: loads
                .entry(located.name())
                .or_insert_with(|| Arc::new(EndpointState::with_breaker(breaker.clone(), now)))
                .clone(),
            prober: prober.clone(),
        })
        .collect();

    let target = |(at, watched): (usize, &ServiceEndpoint)| BalancerTarget {
        weight: 1,
        id: at as u64,
        rank: EndpointRank {
            priority: 0,
            locality: Locality::Zone,
            is_region_degraded: false,
        },
        drain: false,
        load: watched.load.clone(),
    };

    let targets = endpoints.iter().enumerate().map(target).collect();
    let balancer = Arc::new(Balancer::new(
        &BalancePolicy::PeakEwma,
        &spread(),
        targets,
        now,
    ));

    EndpointSet {
        service,
        located,
        balancer,
        endpoints,
    }
}

impl NamedServiceNode {
    fn roster(
        &self,
        service: Arc<ServiceConfig>,
        located: Arc<[LocatedEndpoint]>,
        now: Instant,
    ) -> EndpointSet {
        made(
            &self.breaker,
            &self.loads,
            service,
            located,
            &self.prober,
            now,
        )
    }
}

/// A node with the actor of its service.
struct NamedServiceFixture {
    node: Arc<NamedServiceNode>,
    life: ServiceActor,
    now: Instant,
}

impl NamedServiceFixture {
    fn new() -> Self {
        Self::probed(None)
    }

    fn probed(health: Option<HealthPolicy>) -> Self {
        Self::from_service(written(&[format!("http://{NAME}:80")], health))
    }

    fn from_service(service: Arc<ServiceConfig>) -> Self {
        let now = epoch();
        let prober = Arc::new(ScriptedProber::default());
        let breaker = Arc::new(Breaker::new(&breaker(), Some(&outlier())));
        let loads = Mutex::default();
        let located = EndpointList::new(&service, now).endpoints().clone();
        let watch = ServiceState::new(
            breaker.clone(),
            made(&breaker, &loads, service, located, &prober, now),
        );

        let node = Arc::new(NamedServiceNode {
            watch,
            breaker,
            says: Mutex::new(addresses(&["10.0.0.1", "10.0.0.2"])),
            asked: AtomicU64::new(0),
            published: AtomicU64::new(0),
            loads,
            refuses: Mutex::new(false),
            pods: Mutex::default(),
            prober,
        });
        let life = begun(&node, now);
        Self { node, life, now }
    }

    fn kill(&mut self) {
        self.life = begun(&self.node, self.now);
    }

    fn says(&self, answer: DnsResponse) {
        *lock(&self.node.says) = answer;
    }

    /// Lets time pass, and runs the actor whenever it is due.
    fn pass(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        while let Some(due) = self.life.deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            let mut turn = ActorContext::new(self.now, &|| 0, 64);
            self.life.expire(&mut turn);

            let mut tasks = turn.take_tasks();
            while let Some(task) = tasks.pop() {
                let mut turn = ActorContext::new(self.now, &|| 0, 64);
                self.life.handle(
                    task.now_or_never().expect("scripts reply at once"),
                    &mut turn,
                );
                tasks.extend(turn.take_tasks());
            }
        }

        self.now = until;
    }

    fn endpoints(&self) -> String {
        self.node
            .watch
            .endpoint_set()
            .located
            .iter()
            .map(LocatedEndpoint::name)
            .collect::<Vec<_>>()
            .join(" ")
            .replace("orders.test@", "")
    }

    fn state(&self) -> DiscoveryState {
        self.node.watch.resolved().states[0].1.clone()
    }
}

fn begun(node: &Arc<NamedServiceNode>, now: Instant) -> ServiceActor {
    ServiceActor::new(
        node.watch.clone(),
        Arc::new(NamedServiceEnvironment(node.clone(), now)),
        &ActorContext::new(now, &|| 0, 64),
    )
}

fn addresses(ips: &[&str]) -> DnsResponse {
    let records = ips
        .iter()
        .map(|ip| DnsRecord::Address(ip.parse().expect("an address")))
        .collect();
    DnsResponse::Records {
        records,
        ttl: Duration::from_secs(60),
    }
}

#[test]
fn every_address_of_a_name_is_an_endpoint_of_its_own() {
    let mut fixture = NamedServiceFixture::new();
    assert_eq!(
        fixture.endpoints(),
        "orders.test:80",
        "the name is in the list until it has addresses"
    );

    fixture.pass(0);
    assert_eq!(
        (fixture.endpoints().as_str(), fixture.state()),
        ("10.0.0.1:80 10.0.0.2:80", DiscoveryState::Fresh)
    );

    fixture.says(addresses(&["10.0.0.2", "10.0.0.3"]));
    let kept = fixture.node.watch.endpoint_set().endpoints[1].load.clone();
    fixture.pass(60_000);
    assert_eq!(fixture.endpoints(), "10.0.0.2:80 10.0.0.3:80");
    assert!(Arc::ptr_eq(
        &kept,
        &fixture.node.watch.endpoint_set().endpoints[0].load
    ));
    assert_eq!(fixture.node.published.load(Relaxed), 2);
}

#[test]
fn a_restarted_actor_keeps_the_addresses_in_use() {
    for answer in [
        DnsResponse::Failed("SERVFAIL".into()),
        DnsResponse::NotFound(DnsNotFound::NoName),
    ] {
        let mut fixture = NamedServiceFixture::new();
        fixture.pass(0);
        fixture.says(answer);

        for _ in 0..3 {
            fixture.kill();
            fixture.pass(5_000);
            assert_eq!(
                (
                    fixture.endpoints().as_str(),
                    fixture.node.published.load(Relaxed)
                ),
                ("10.0.0.1:80 10.0.0.2:80", 1)
            );
        }

        assert!(
            matches!(fixture.state(), DiscoveryState::Stale { .. }),
            "{:?}",
            fixture.state()
        );
    }
}

#[test]
fn a_publication_without_effect_is_repeated() {
    let mut fixture = NamedServiceFixture::new();
    *lock(&fixture.node.refuses) = true;
    fixture.pass(2_000);
    assert_eq!(fixture.endpoints(), "orders.test:80");

    *lock(&fixture.node.refuses) = false;
    fixture.pass(500);
    assert_eq!(fixture.endpoints(), "10.0.0.1:80 10.0.0.2:80");
}

#[test]
fn a_name_is_queried_again_when_no_request_can_connect() {
    let mut fixture = NamedServiceFixture::new();
    fixture.pass(10_000);
    let asked = || fixture.node.asked.load(Relaxed);
    let before = asked();

    let loads: Vec<_> = fixture
        .node
        .watch
        .endpoint_set()
        .endpoints
        .iter()
        .map(|watched| watched.load.clone())
        .collect();
    loads[0]
        .force_admit(fixture.now)
        .record_failure(EndpointFailure::Connect, fixture.now);

    loads[1]
        .force_admit(fixture.now)
        .record_failure(EndpointFailure::Timeout, fixture.now);
    fixture.pass(1_000);
    assert_eq!(
        fixture.node.asked.load(Relaxed),
        before,
        "one of the addresses accepted a connection"
    );

    for load in &loads {
        load.force_admit(fixture.now)
            .record_failure(EndpointFailure::Connect, fixture.now);
    }

    fixture.says(addresses(&["10.0.0.3"]));
    fixture.pass(1_000);
    assert_eq!(fixture.endpoints(), "10.0.0.3:80");
}

#[test]
fn a_name_is_queried_again_when_no_probe_can_connect() {
    let refused = ProbeError::Connect("refused".into());
    for (said, other, moves) in [
        (&refused, &refused, true),
        (&refused, &ProbeError::Timeout, true),
        (&refused, &ProbeError::Status(500), false),
    ] {
        let mut fixture = NamedServiceFixture::probed(Some(health()));
        fixture.pass(20_000);
        fixture.says(addresses(&["10.0.0.3"]));

        // Probes alternate between the two endpoints.
        lock(&fixture.node.prober.answers).extend(
            [Err(other.clone()), Err(said.clone())]
                .into_iter()
                .cycle()
                .take(40),
        );

        fixture.pass(11_000);
        assert_eq!(
            fixture.endpoints() == "10.0.0.3:80",
            moves,
            "{said} and {other}"
        );
    }
}

#[test]
fn draining_endpoints_do_not_keep_a_name_from_being_queried_again() {
    let mut fixture = NamedServiceFixture::new();
    fixture.pass(10_000);

    let loads: Vec<_> = fixture
        .node
        .watch
        .endpoint_set()
        .endpoints
        .iter()
        .map(|watched| watched.load.clone())
        .collect();

    fixture
        .node
        .watch
        .drain(
            "orders.test@10.0.0.2:80",
            DrainCommand::Begin { force: false },
            fixture.now,
        )
        .expect("the other one is well");

    loads[0]
        .force_admit(fixture.now)
        .record_failure(EndpointFailure::Connect, fixture.now);
    fixture.says(addresses(&["10.0.0.3"]));
    fixture.pass(1_000);
    assert_eq!(fixture.endpoints(), "10.0.0.3:80");
}

#[test]
fn pods_are_followed_and_a_restarted_actor_keeps_them() {
    use crate::service::pods::tests::{pods, slice};
    use config::{KubernetesServicePort, PodEndpoints};

    let orders = KubernetesService {
        namespace: "shop".into(),
        name: "orders".into(),
    };

    let service = ServiceConfig::clone(&written(&["http://10.9.9.9:1".to_string()], None));
    let written = PodEndpoints::new(orders, KubernetesServicePort::Number(80), false);
    let mut fixture = NamedServiceFixture::from_service(Arc::new(ServiceConfig {
        endpoints: Vec::new(),
        pods: vec![written],
        ..service
    }));
    fixture.pass(1_000);

    assert_eq!(
        (
            fixture.endpoints().as_str(),
            fixture.node.published.load(Relaxed)
        ),
        ("", 0)
    );

    let says = |fixture: &NamedServiceFixture, written: &str| {
        *lock(&fixture.node.pods) = Some(Arc::new(pods([slice("a", "IPv4", "http=80", written)])));
    };

    says(&fixture, "10.0.0.1/ready 10.0.0.2/ready");
    fixture.pass(500);
    assert_eq!(
        fixture.endpoints(),
        "orders.shop.svc@10.0.0.1:80 orders.shop.svc@10.0.0.2:80"
    );

    fixture.kill();
    fixture.pass(1_000);
    assert_eq!(fixture.node.published.load(Relaxed), 1);

    says(&fixture, "10.0.0.2/ready");
    fixture.pass(500);
    assert_eq!(
        (fixture.endpoints().as_str(), fixture.state()),
        ("orders.shop.svc@10.0.0.2:80", DiscoveryState::Fresh)
    );
}
