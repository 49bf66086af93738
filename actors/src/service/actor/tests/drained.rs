//! Tests with endpoints that an operator drains.

use super::*;
use crate::service::{DrainCommand, DrainError, TriedEndpoints};

const GENTLY: DrainCommand = DrainCommand::Begin { force: false };
const BY_FORCE: DrainCommand = DrainCommand::Begin { force: true };

impl ServiceActorFixture {
    /// Gives a drain command. Returns whether it changed anything.
    fn order(&self, at: usize, command: DrainCommand) -> Result<bool, DrainError> {
        self.watch
            .drain(&name(at), command, self.now)
            .map(|drained| drained.changed)
    }

    /// Replaces the state of every endpoint, as after a reload that changes the connection
    /// settings.
    fn replace_loads(&mut self) {
        self.loads = self
            .loads
            .iter()
            .map(|_| {
                Arc::new(EndpointState::with_breaker(
                    self.watch.breaker().clone(),
                    self.now,
                ))
            })
            .collect();
        self.follow(self.loads.len());
    }

    /// Replaces the endpoints by the first `count` of them.
    fn follow(&mut self, count: usize) {
        let roster = roster(
            &self.loads[..count],
            &self.probers[..count],
            count,
            Some(health()),
            self.now,
        );
        self.watch.set_endpoints(roster, self.now);
        self.life.handle(
            ServiceCommand::EndpointsChanged,
            &mut ActorContext::new(self.now, &|| 0, 64),
        );
    }

    fn is_picked(&self, at: usize) -> bool {
        let balancer = self.watch.endpoint_set().balancer.clone();
        (0..200u64).any(|random_bits| {
            balancer.pick(random_bits << 55, self.now, None, TriedEndpoints::default()) == Some(at)
        })
    }
}

#[test]
fn an_endpoint_drains_until_an_operator_ends_it() {
    let mut fixture = ServiceActorFixture::new(3, 3);
    let flight = fixture.loads[1].force_admit(fixture.now);
    let drained = fixture
        .watch
        .drain(&name(1), GENTLY, fixture.now)
        .expect("two others are well");
    assert_eq!((drained.changed, drained.in_flight), (true, 1));
    assert!(!fixture.is_picked(1) && fixture.is_picked(2));

    flight.record_response(200, fixture.now);
    drop(flight);
    let judged = fixture.watch.report(fixture.now).endpoints[1].clone();
    assert_eq!(
        (judged.verdict, judged.why),
        (EndpointVerdict::Draining, Some(VerdictReason::DrainByHand))
    );
    assert_eq!(fixture.order(1, GENTLY), Ok(false));

    fixture.kill();
    fixture.pass(20);
    assert_eq!(
        fixture.verdicts(),
        "healthy draining healthy",
        "neither probes nor a restart of the actor end it"
    );
    assert_eq!(fixture.order(1, DrainCommand::End), Ok(true));
    assert_eq!(
        (
            fixture.order(1, DrainCommand::End),
            fixture.verdicts().as_str()
        ),
        (Ok(false), "healthy healthy healthy")
    );

    assert!(
        fixture
            .watch
            .endpoint_set()
            .balancer
            .slow_start_factor(1, fixture.now)
            < 0.2,
        "slow start"
    );
    assert!(fixture.is_picked(1));
}

#[test]
fn a_drain_command_lasts_until_the_endpoint_is_removed() {
    let mut fixture = ServiceActorFixture::new(3, 3);
    fixture.order(2, GENTLY).expect("two others are well");
    fixture.follow(3);
    assert_eq!(fixture.verdicts(), "healthy healthy draining");

    fixture.replace_loads();
    assert_eq!(fixture.verdicts(), "healthy healthy draining");
    assert_eq!(fixture.order(2, DrainCommand::End), Ok(true));

    fixture.replace_loads();
    assert_eq!(fixture.verdicts(), "healthy healthy healthy");

    fixture.order(2, GENTLY).expect("two others are well");
    fixture.follow(2);
    assert_eq!(
        fixture.order(2, DrainCommand::End),
        Err(DrainError::UnknownEndpoint)
    );

    fixture.follow(3);
    assert_eq!(
        fixture.verdicts(),
        "healthy healthy healthy",
        "an endpoint that comes back counts as new"
    );
}

#[test]
fn the_last_healthy_endpoint_drains_only_by_force() {
    let mut fixture = ServiceActorFixture::new(3, 3);
    fixture.fails(0, 100);
    fixture.pass(20);

    assert_eq!(fixture.verdicts(), "unhealthy healthy healthy");
    assert_eq!(fixture.order(1, GENTLY), Ok(true));
    assert_eq!(
        fixture.order(2, GENTLY),
        Err(DrainError::LastHealthyEndpoint)
    );
    assert_eq!(
        fixture.order(0, GENTLY),
        Ok(true),
        "an unhealthy endpoint is not needed"
    );
    assert_eq!(fixture.order(2, BY_FORCE), Ok(true));
    assert!((0..3).all(|at| {
        fixture.watch.endpoint_set().endpoints[at]
            .load
            .is_draining()
    }));
    assert!(
        (0..3).any(|at| fixture.is_picked(at)),
        "requests are still sent, because there is no other endpoint"
    );
}

#[test]
fn a_single_endpoint_drains_only_by_force() {
    let fixture = ServiceActorFixture::new(1, 1);
    assert_eq!(
        fixture.order(0, GENTLY),
        Err(DrainError::LastHealthyEndpoint)
    );
    assert_eq!(
        (fixture.order(0, BY_FORCE), fixture.order(0, GENTLY)),
        (Ok(true), Ok(false))
    );
}

#[test]
fn draining_endpoints_take_no_place() {
    let mut fixture = ServiceActorFixture::new(4, 4);
    assert_eq!(fixture.watch.breaker().endpoints_out_max(), 2);

    fixture.order(0, GENTLY).expect("others are well");
    fixture.order(1, GENTLY).expect("others are well");
    assert_eq!(
        (
            fixture.watch.breaker().endpoints_out(),
            fixture.watch.breaker().endpoints_out_max()
        ),
        (0, 1)
    );

    for _ in 0..5 {
        fixture.loads[2]
            .force_admit(fixture.now)
            .record_failure(EndpointFailure::Timeout, fixture.now);
    }

    fixture.pass(1);
    assert_eq!(fixture.verdicts(), "draining draining ejected healthy");

    fixture.order(0, DrainCommand::End).expect("it drains");
    assert_eq!(
        (
            fixture.watch.breaker().endpoints_out(),
            fixture.watch.breaker().endpoints_out_max()
        ),
        (1, 1)
    );
}

#[test]
fn a_level_that_drains_leaves_its_share_to_the_next() {
    let mut fixture = ServiceActorFixture::new(4, 2);
    fixture.order(0, GENTLY).expect("others are well");
    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );
    assert_eq!(format!("{:?}", fixture.shares()), "70 30");

    fixture.order(1, GENTLY).expect("the farther ones are well");
    assert!(!fixture.is_picked(1), "this works without the actor");

    fixture.life.handle(
        ServiceCommand::EndpointsChanged,
        &mut ActorContext::new(fixture.now, &|| 0, 64),
    );
    assert_eq!(format!("{:?}", fixture.shares()), "0 100");
}

#[test]
fn endpoints_without_weight_or_drained_by_configuration_take_no_place() {
    let fixture = ServiceActorFixture::new(4, 4);
    let now = fixture.now;
    let withdrawn = |drain: bool| {
        let mut roster = roster(&fixture.loads, &fixture.probers, 4, Some(health()), now);
        roster.endpoints[0].drain = drain;
        fixture.watch.set_endpoints(roster, now);
        (
            fixture.watch.breaker().endpoints_out(),
            fixture.watch.breaker().endpoints_out_max(),
        )
    };

    assert_eq!(withdrawn(true), (0, 1));
    fixture.loads[0].set_healthy(false, now);
    assert_eq!(
        withdrawn(true),
        (0, 1),
        "the health of a drained endpoint does not matter"
    );
    assert_eq!(withdrawn(false), (1, 2));

    let mut weighted = roster(&fixture.loads, &fixture.probers, 4, Some(health()), now);
    let located = weighted.located.iter().enumerate().map(|(at, located)| {
        let mut located = located.clone();
        located.endpoint.weight = u32::from(at == 1);
        located
    });
    weighted.located = located.collect();

    fixture.watch.set_endpoints(weighted, now);
    assert_eq!(
        fixture.watch.breaker().endpoints_out_max(),
        0,
        "only one endpoint gets requests"
    );
    assert_eq!(
        fixture.order(1, GENTLY),
        Err(DrainError::LastHealthyEndpoint)
    );
    assert_eq!(fixture.order(2, GENTLY), Ok(true));
}
