use super::*;
use crate::service::{
    Balancer, BalancerTarget, Breaker, EndpointFailure, EndpointRank, EndpointState, LevelShares,
    Prober, ServiceEndpoint, VerdictReason,
    breaker::tests::{breaker, outlier},
    endpoint_state::tests::epoch,
};
use cluster::BoxFuture;
use config::{
    BalancePolicy, HealthPolicy, Locality, OsSource, ProbeKind, Ratio, SlowStart, SpreadPolicy,
};
use futures_util::FutureExt;
use std::{
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Returns the scripted outcomes, and then lets every probe pass.
#[derive(Default)]
struct ScriptedProber {
    answers: Mutex<Vec<Result<(), ProbeError>>>,
    asked: AtomicU64,
}

impl Prober for ScriptedProber {
    fn probe(&self, _: &HealthPolicy) -> BoxFuture<'static, Result<(), ProbeError>> {
        self.asked.fetch_add(1, Relaxed);
        let answer = self
            .answers
            .lock()
            .expect("no thread panics while it holds the lock")
            .pop()
            .unwrap_or(Ok(()));
        Box::pin(std::future::ready(answer))
    }
}

fn health() -> HealthPolicy {
    HealthPolicy {
        probe: ProbeKind::Tcp,
        port: None,
        interval: Duration::from_secs(5),
        jitter: Ratio(0.0),
        timeout: Duration::from_secs(1),
        unhealthy: 3,
        healthy: 2,
    }
}

fn spread() -> SpreadPolicy {
    let slow_start = SlowStart {
        window: Duration::from_secs(30),
        weight_min: Ratio(0.1),
    };
    SpreadPolicy {
        panic_threshold: Ratio(0.5),
        slow_start,
        ignores_zones: false,
        spill: 1.4,
        hysteresis: Duration::from_secs(30),
    }
}

/// A service whose first `near` endpoints are nearer than the others, and its actor.
struct ServiceActorFixture {
    watch: Arc<ServiceState>,
    probers: Vec<Arc<ScriptedProber>>,
    loads: Vec<Arc<EndpointState>>,
    life: ServiceActor,
    now: Instant,
}

fn name(at: usize) -> Arc<str> {
    format!("10.0.0.{at}:80").into()
}

/// A mock environment with this many cluster nodes, for a service that needs no DNS lookups.
struct EnvironmentWithoutNames(u32);

impl ServiceEnvironment for EnvironmentWithoutNames {
    fn lookup(&self, question: DnsQuery) -> BoxFuture<'static, DnsResponse> {
        panic!("no endpoint has a name: {question:?}")
    }

    fn known_pods(&self, _: &KubernetesService) -> Option<Arc<ServicePods>> {
        None
    }

    fn next_pods(
        &self,
        service: &KubernetesService,
        _: Option<Arc<ServicePods>>,
    ) -> BoxFuture<'static, Option<Arc<ServicePods>>> {
        panic!("no endpoint is a pod of {service}")
    }

    fn publish(
        &self,
        _: Arc<ServiceConfig>,
        endpoints: Arc<[LocatedEndpoint]>,
    ) -> BoxFuture<'static, ()> {
        panic!("addresses do not change: {endpoints:?}")
    }

    fn node_count(&self, _: &str) -> u32 {
        self.0
    }

    fn warn_too_many_addresses(&self, name: &str, _: usize, _: usize) {
        panic!("no endpoint is called {name}")
    }
}

/// A service from a configuration text, with fixed policies.
fn written(endpoints: &[String], health: Option<HealthPolicy>) -> Arc<ServiceConfig> {
    let text = format!(
        "[service.up]\nendpoints = {endpoints:?}\n[[route]]\nid = \"all\"\nmatch = \"/**\"\n\
         service = \"up\"\n"
    );
    let loaded = config_reader::load_text(Path::new("test.toml"), &text, &OsSource::default());
    let service = ServiceConfig::clone(&loaded.gateway.expect("a good text").services[0]);

    Arc::new(ServiceConfig {
        health: health.map(Box::new),
        outlier: Some(outlier()),
        breaker: breaker(),
        spread: spread(),
        ..service
    })
}

fn roster(
    loads: &[Arc<EndpointState>],
    probers: &[Arc<ScriptedProber>],
    near: usize,
    health: Option<HealthPolicy>,
    now: Instant,
) -> EndpointSet {
    let rank = |at: usize| EndpointRank {
        priority: u16::from(at >= near),
        locality: Locality::Zone,
        is_region_degraded: false,
    };

    let target = |(at, load): (usize, &Arc<EndpointState>)| BalancerTarget {
        weight: 1,
        id: at as u64,
        rank: rank(at),
        drain: false,
        load: load.clone(),
    };

    let balancer = Balancer::new(
        &BalancePolicy::PeakEwma,
        &spread(),
        loads.iter().enumerate().map(target).collect(),
        now,
    );

    let watched = |(at, (load, prober)): (usize, (&Arc<EndpointState>, &Arc<ScriptedProber>))| {
        ServiceEndpoint {
            endpoint: name(at),
            drain: false,
            load: load.clone(),
            prober: prober.clone(),
        }
    };

    let endpoints: Vec<String> = (0..loads.len())
        .map(|at| format!("http://{}", name(at)))
        .collect();
    let service = written(&endpoints, health);
    EndpointSet {
        located: EndpointList::new(&service, now).endpoints().clone(),
        service,
        balancer: Arc::new(balancer),
        endpoints: loads.iter().zip(probers).enumerate().map(watched).collect(),
    }
}

impl ServiceActorFixture {
    fn new(endpoints: usize, near: usize) -> Self {
        let now = epoch();
        let made = Arc::new(Breaker::new(&breaker(), Some(&outlier())));
        let loads: Vec<_> = (0..endpoints)
            .map(|_| Arc::new(EndpointState::with_breaker(made.clone(), now)))
            .collect();

        let probers: Vec<_> = (0..endpoints)
            .map(|_| Arc::new(ScriptedProber::default()))
            .collect();
        let watch = ServiceState::new(made, roster(&loads, &probers, near, Some(health()), now));
        let life = ServiceActor::new(
            watch.clone(),
            Arc::new(EnvironmentWithoutNames(1)),
            &ActorContext::new(now, &|| 0, 64),
        );

        Self {
            watch,
            probers,
            loads,
            life,
            now,
        }
    }

    /// Lets time pass, and runs the actor whenever it is due.
    fn pass(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while let Some(due) = self.life.deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            let mut turn = ActorContext::new(self.now, &|| 0, 64);
            self.life.expire(&mut turn);
            for task in turn.take_tasks() {
                let order = task.now_or_never().expect("a script answers at once");
                self.life
                    .handle(order, &mut ActorContext::new(self.now, &|| 0, 64));
            }
        }

        self.now = until;
    }

    /// Replaces the actor by a new one, as after a kill.
    fn kill(&mut self) {
        self.life = ServiceActor::new(
            self.watch.clone(),
            Arc::new(EnvironmentWithoutNames(1)),
            &ActorContext::new(self.now, &|| 0, 64),
        );
    }

    fn fails(&self, at: usize, times: usize) {
        let mut answers = self.probers[at]
            .answers
            .lock()
            .expect("no thread panics while it holds the lock");
        answers.extend(std::iter::repeat_n(Err(ProbeError::Timeout), times));
    }

    fn verdicts(&self) -> String {
        self.watch
            .report(self.now)
            .endpoints
            .iter()
            .map(|judged| judged.verdict.as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn shares(&self) -> LevelShares {
        self.watch.endpoint_set().balancer.shares()
    }
}

#[test]
fn an_endpoint_that_fails_its_probes_is_out_until_it_passes_them() {
    let mut fixture = ServiceActorFixture::new(3, 3);
    fixture.fails(1, 3);
    fixture.pass(9);
    assert_eq!(
        fixture.verdicts(),
        "healthy healthy healthy",
        "two failures are not enough"
    );

    fixture.pass(5);
    assert_eq!(fixture.verdicts(), "healthy unhealthy healthy");

    let judged = fixture.watch.report(fixture.now).endpoints[1].clone();
    assert_eq!(
        (judged.why, judged.last_probe_error.map(|error| error.what)),
        (Some(VerdictReason::Probes), Some("timed out".into()))
    );

    fixture.pass(10);
    assert_eq!(fixture.verdicts(), "healthy healthy healthy");

    let grown = fixture
        .watch
        .endpoint_set()
        .balancer
        .slow_start_factor(1, fixture.now);
    assert!((0.1..0.5).contains(&grown), "slow start: {grown}");

    let counted = fixture.watch.counters();
    assert_eq!(
        (counted.probes_failed, counted.probes_passed > 10),
        (3, true)
    );
}

#[test]
fn a_service_without_probes_rests_until_requests_come_and_not_while_an_endpoint_is_out() {
    let mut fixture = ServiceActorFixture::new(3, 1);
    fixture.watch.set_endpoints(
        roster(&fixture.loads, &fixture.probers, 1, None, fixture.now),
        fixture.now,
    );
    fixture.kill();

    let pause = |fixture: &ServiceActorFixture| {
        fixture.life.deadline().expect("it is always due again") - fixture.now
    };

    fixture.pass(6);
    assert!(pause(&fixture) > RESTING_INTERVAL / 2);

    for _ in 0..5 {
        fixture.loads[0]
            .force_admit(fixture.now)
            .record_failure(EndpointFailure::Timeout, fixture.now);
    }

    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );
    fixture.pass(8);
    assert!(pause(&fixture) <= CHECK_INTERVAL);
    assert_eq!(
        fixture
            .watch
            .counters()
            .ejections
            .iter()
            .map(|(_, count)| count)
            .sum::<u64>(),
        1
    );
}

#[test]
fn nodes_share_the_work_of_probing() {
    let asked = |nodes| {
        let mut fixture = ServiceActorFixture::new(1, 1);
        fixture.life = ServiceActor::new(
            fixture.watch.clone(),
            Arc::new(EnvironmentWithoutNames(nodes)),
            &ActorContext::new(fixture.now, &|| 0, 64),
        );
        fixture.pass(300);
        fixture.probers[0].asked.load(Relaxed)
    };

    let [alone, of_three, of_many] = [1, 3, 500].map(asked);
    assert!(
        alone.abs_diff(3 * of_three) <= 6 && alone.abs_diff(10 * of_many) <= 20,
        "{alone} {of_three} {of_many}"
    );
}

#[test]
fn ejections_by_requests_are_noticed_and_counted() {
    let mut fixture = ServiceActorFixture::new(3, 1);
    assert_eq!(format!("{:?}", fixture.shares()), "100");

    for _ in 0..5 {
        fixture.loads[0]
            .force_admit(fixture.now)
            .record_failure(EndpointFailure::Timeout, fixture.now);
    }

    fixture.pass(1);
    assert_eq!(fixture.verdicts(), "ejected healthy healthy");
    assert_eq!(
        format!("{:?}", fixture.shares()),
        "0 100",
        "the farther level gets everything"
    );

    let counted = fixture.watch.counters().ejections;
    assert!(
        counted.contains(&(VerdictReason::ConsecutiveLocalOriginFailure, 1)),
        "{counted:?}"
    );
}

#[test]
fn a_restarted_actor_changes_nothing() {
    let mut fixture = ServiceActorFixture::new(4, 2);
    fixture.fails(0, 100);
    fixture.fails(1, 3);
    fixture.pass(15);
    assert_eq!(fixture.verdicts(), "unhealthy unhealthy healthy healthy");

    fixture.pass(10);
    assert_eq!(fixture.verdicts(), "unhealthy healthy healthy healthy");

    let before = fixture.shares();
    assert_eq!(
        format!("{before:?}"),
        "0 100",
        "the nearer level has to wait"
    );

    for _ in 0..3 {
        fixture.kill();
        assert_eq!(
            (fixture.verdicts().as_str(), fixture.shares()),
            ("unhealthy healthy healthy healthy", before)
        );

        fixture.pass(1);
        assert_eq!(
            (fixture.verdicts().as_str(), fixture.shares()),
            ("unhealthy healthy healthy healthy", before)
        );
    }

    fixture.pass(35);
    assert_eq!(format!("{:?}", fixture.shares()), "70 30");
}

#[test]
fn requests_eject_endpoints_without_the_actor() {
    let mut fixture = ServiceActorFixture::new(3, 3);

    // The actor does not run while an endpoint fails, comes back and fails again.
    for _ in 0..5 {
        fixture.loads[2]
            .force_admit(fixture.now)
            .record_failure(EndpointFailure::Reset, fixture.now);
    }

    assert_eq!(fixture.verdicts(), "healthy healthy ejected");
    fixture.now += Duration::from_secs(6);
    assert_eq!(fixture.verdicts(), "healthy healthy half_open");

    fixture.loads[2]
        .admit(fixture.now)
        .expect("it may be tried")
        .record_failure(EndpointFailure::Reset, fixture.now);
    assert_eq!(fixture.verdicts(), "healthy healthy ejected");

    fixture.kill();
    assert_eq!(fixture.verdicts(), "healthy healthy ejected");
}

#[test]
fn removed_endpoints_are_not_probed_and_take_no_place() {
    let mut fixture = ServiceActorFixture::new(3, 3);
    for _ in 0..5 {
        fixture.loads[2]
            .force_admit(fixture.now)
            .record_failure(EndpointFailure::Reset, fixture.now);
    }

    assert_eq!(fixture.watch.breaker().endpoints_out(), 1);

    fixture.watch.set_endpoints(
        roster(
            &fixture.loads[..2],
            &fixture.probers[..2],
            2,
            Some(health()),
            fixture.now,
        ),
        fixture.now,
    );
    assert_eq!(fixture.watch.breaker().endpoints_out(), 0);

    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );

    let asked = fixture.probers[2].asked.load(Relaxed);
    fixture.pass(20);
    assert_eq!(
        (
            fixture.probers[2].asked.load(Relaxed),
            fixture.verdicts().as_str()
        ),
        (asked, "healthy healthy")
    );

    // When it comes back, its state is as before.
    fixture.watch.set_endpoints(
        roster(
            &fixture.loads,
            &fixture.probers,
            3,
            Some(health()),
            fixture.now,
        ),
        fixture.now,
    );

    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );
    assert_eq!(fixture.watch.breaker().endpoints_out(), 1);

    fixture.pass(20);
    assert!(fixture.probers[2].asked.load(Relaxed) > asked);
}

#[test]
fn endpoints_become_healthy_when_probes_are_turned_off() {
    let mut fixture = ServiceActorFixture::new(2, 2);
    fixture.fails(0, 3);
    fixture.pass(15);
    assert_eq!(fixture.verdicts(), "unhealthy healthy");

    fixture.watch.set_endpoints(
        roster(&fixture.loads, &fixture.probers, 2, None, fixture.now),
        fixture.now,
    );
    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );

    assert_eq!(fixture.verdicts(), "healthy healthy");
    assert_eq!(
        fixture.watch.report(fixture.now).endpoints[0].last_probe_error,
        None
    );
}

#[test]
fn outcomes_for_removed_endpoints_change_nothing() {
    let mut fixture = ServiceActorFixture::new(2, 2);
    let probed = ProbeResult {
        endpoint: "10.0.0.9:80".into(),
        number: 1,
        outcome: Err(ProbeError::Timeout),
    };
    fixture.life.handle(
        ServiceCommand::Probed(probed),
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );
    assert_eq!(fixture.watch.counters().probes_failed, 0);
}

#[test]
fn an_inspection_contains_every_endpoint_and_its_next_probe() {
    let mut fixture = ServiceActorFixture::new(2, 1);
    fixture.pass(1);

    let shown = fixture.life.inspect(fixture.now);
    assert_eq!(
        shown["endpoints"]["endpoints"].as_array().map(Vec::len),
        Some(2),
        "{shown}"
    );
    assert!(
        shown["probes"][0]["next_in_ms"]
            .as_u64()
            .is_some_and(|wait| wait <= 5_500),
        "{shown}"
    );
    assert_eq!(shown["levels"], "100");
}

mod drained;
mod named;

#[test]
fn a_node_of_a_large_cluster_finds_a_reported_failure_as_soon_as_a_single_node_and_believes_only_its_own_probes()
 {
    let mut fixture = ServiceActorFixture::new(2, 2);
    fixture.life = ServiceActor::new(
        fixture.watch.clone(),
        Arc::new(EnvironmentWithoutNames(10)),
        &ActorContext::new(fixture.now, &|| 0, 64),
    );

    fixture.pass(6);
    fixture.fails(0, 3);
    fixture.watch.request_probe(name(0));
    fixture.watch.request_probe(name(1));
    fixture.pass(11);
    assert_eq!(
        (&*fixture.verdicts(), fixture.probers[1].asked.load(Relaxed)),
        ("unhealthy healthy", 2)
    );
}
