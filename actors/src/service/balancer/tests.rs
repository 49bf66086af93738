use super::*;
use crate::service::{
    EndpointFailure,
    endpoint_state::{InFlightRequest, tests::epoch},
};
use config::{KeyPart, Ratio, SlowStart};
use proptest::prelude::*;
use std::{collections::VecDeque, time::Duration};

/// A balancer with endpoints of given weights, a clock, and seeded random numbers.
struct BalancerFixture {
    balancer: Balancer,
    loads: Vec<Arc<EndpointState>>,
    now: Instant,
    random_bits: u64,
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

/// An endpoint in the nearest level.
fn target(id: u64, weight: u32, load: &Arc<EndpointState>) -> BalancerTarget {
    BalancerTarget {
        weight,
        id,
        rank: rank(0),
        drain: false,
        load: Arc::clone(load),
    }
}

fn rank(priority: u16) -> EndpointRank {
    EndpointRank {
        priority,
        locality: Locality::Zone,
        is_region_degraded: false,
    }
}

fn hashing(bound: f64) -> BalancePolicy {
    BalancePolicy::Hash {
        key: KeyPart::ClientIp,
        bound,
    }
}

impl BalancerFixture {
    fn new(balance: &BalancePolicy, weights: &[u32]) -> Self {
        let now = epoch();
        let loads: Vec<_> = weights
            .iter()
            .map(|_| Arc::new(EndpointState::new(now)))
            .collect();
        let targets = weights
            .iter()
            .enumerate()
            .map(|(at, weight)| target(at as u64 + 1, *weight, &loads[at]))
            .collect();

        Self {
            balancer: Balancer::new(balance, &spread(), targets, now),
            loads,
            now: now + Duration::from_secs(1),
            random_bits: 1,
        }
    }

    /// Endpoints of weight 1 with these priorities. The configuration drains those in `drain`.
    fn levels(balance: &BalancePolicy, priorities: &[u16], drain: &[usize]) -> Self {
        let mut fixture = Self::new(balance, &vec![1; priorities.len()]);
        let targets = priorities
            .iter()
            .enumerate()
            .map(|(at, priority)| BalancerTarget {
                rank: rank(*priority),
                drain: drain.contains(&at),
                ..target(at as u64 + 1, 1, &fixture.loads[at])
            });
        fixture.balancer = Balancer::new(balance, &spread(), targets.collect(), fixture.now);
        fixture
    }

    /// Updates the shares of the levels, as the service's actor does.
    fn update_shares(&self) {
        self.balancer.set_shares(
            LevelAllocator::new(spread(), &self.balancer.capacities(self.now)).shares(),
        );
    }

    fn counts(&mut self, picks: usize) -> Vec<usize> {
        let mut counts = vec![0; self.loads.len()];
        for _ in 0..picks {
            counts[self.pick()] += 1;
        }
        counts
    }

    fn pick_with(&mut self, key: Option<u64>, tried: TriedEndpoints) -> Option<usize> {
        self.random_bits = mix(self.random_bits.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.balancer.pick(self.random_bits, self.now, key, tried)
    }

    fn pick(&mut self) -> usize {
        self.pick_with(None, TriedEndpoints::default())
            .expect("there are endpoints")
    }

    /// Sends `requests` with `at_once` of them in flight, and returns how many each endpoint got.
    /// Endpoint `i` takes `millis[i]`.
    fn serve(&mut self, requests: usize, at_once: usize, millis: &[u64]) -> Vec<usize> {
        self.serve_with(requests, at_once, millis, |_, _| 200)
    }

    /// Sends requests like `serve`. `status` chooses each response's status from the endpoint's
    /// index and a random number.
    fn serve_with(
        &mut self,
        requests: usize,
        at_once: usize,
        millis: &[u64],
        status: impl Fn(usize, u64) -> u16,
    ) -> Vec<usize> {
        let mut counts = vec![0; self.loads.len()];
        let mut flights: VecDeque<(Instant, InFlightRequest, u16)> = VecDeque::new();
        for _ in 0..requests {
            while flights.len() >= at_once {
                // The request that finishes first ends first.
                let first = (0..flights.len())
                    .min_by_key(|at| flights[*at].0)
                    .expect("a request is in flight");
                let (done, flight, status) = flights.remove(first).expect("it is there");
                self.now = self.now.max(done);
                flight.record_response(status, self.now);
            }

            let picked = self.pick();
            counts[picked] += 1;
            let done = self.now + Duration::from_millis(millis[picked]);
            flights.push_back((
                done,
                self.loads[picked].force_admit(self.now),
                status(picked, mix(!self.random_bits)),
            ));
        }

        counts
    }
}

fn assert_near(counts: &[usize], expected: &[f64], tolerance: f64) {
    let sum: usize = counts.iter().sum();
    let parts: f64 = expected.iter().sum();
    for (count, part) in counts.iter().zip(expected) {
        let expected = sum as f64 * part / parts;
        assert!(
            (*count as f64 - expected).abs() <= expected * tolerance,
            "{counts:?} is not like {expected:?} of {parts}"
        );
    }
}

fn methods() -> [BalancePolicy; 4] {
    [
        BalancePolicy::PeakEwma,
        BalancePolicy::LeastRequests,
        BalancePolicy::RoundRobin,
        hashing(1.25),
    ]
}

#[test]
fn a_single_endpoint_is_always_picked() {
    for method in methods() {
        assert_eq!(
            BalancerFixture::new(&method, &[]).pick_with(None, TriedEndpoints::default()),
            None
        );

        let mut one = BalancerFixture::new(&method, &[0]);
        one.loads[0].set_eligible(false);
        assert_eq!(
            one.pick_with(None, TriedEndpoints::default().with(0)),
            Some(0)
        );
    }
}

#[test]
fn every_method_distributes_by_weight() {
    for method in methods() {
        let mut quiet = BalancerFixture::new(&method, &[1, 2, 3, 0, 4]);
        let counts: Vec<usize> =
            (0..40_000)
                .map(|_| quiet.pick())
                .fold(vec![0; 5], |mut counts, at| {
                    counts[at] += 1;
                    counts
                });
        assert_near(&counts, &[1.0, 2.0, 3.0, 0.0, 4.0], 0.05);

        let mut busy = BalancerFixture::new(&method, &[1, 2, 3, 0, 4]);
        assert_near(
            &busy.serve(20_000, 100, &[10; 5]),
            &[1.0, 2.0, 3.0, 0.0, 4.0],
            0.12,
        );
    }
}

#[test]
fn weights_of_zero_are_equal() {
    for method in methods() {
        let mut fixture = BalancerFixture::new(&method, &[0, 0, 0, 0]);
        let counts = (0..20_000)
            .map(|_| fixture.pick())
            .fold(vec![0; 4], |mut counts, at| {
                counts[at] += 1;
                counts
            });
        assert_near(&counts, &[1.0; 4], 0.05);
    }
}

#[test]
fn a_slow_endpoint_gets_few_requests() {
    let millis = [10, 10, 200, 10, 10];
    let by_latency =
        BalancerFixture::new(&BalancePolicy::PeakEwma, &[1; 5]).serve(20_000, 40, &millis);
    assert!(by_latency[2] < 20_000 / 100, "{by_latency:?}");

    let by_requests =
        BalancerFixture::new(&BalancePolicy::LeastRequests, &[1; 5]).serve(20_000, 40, &millis);
    assert!(by_requests[2] < 20_000 / 25, "{by_requests:?}");

    let in_turn =
        BalancerFixture::new(&BalancePolicy::RoundRobin, &[1; 5]).serve(20_000, 40, &millis);
    assert_eq!(in_turn, [4_000; 5]);
}

#[test]
fn an_endpoint_that_refuses_quickly_gets_no_more_than_its_share() {
    for balance in [BalancePolicy::PeakEwma, BalancePolicy::LeastRequests] {
        for (status, at_once, millis) in [
            (401, 1, &[1, 250][..]),
            (404, 40, &[1, 250]),
            (429, 40, &[1, 250, 250, 250]),
        ] {
            let mut fixture = BalancerFixture::new(&balance, &vec![1; millis.len()]);
            let counts = fixture.serve_with(4_000, at_once, millis, |endpoint, _| {
                if endpoint == 0 { status } else { 200 }
            });
            assert!(
                counts[0] < 4_300 / millis.len(),
                "{balance:?} {status}: {counts:?}"
            );
        }
    }
}

#[test]
fn refusals_that_all_endpoints_give_do_not_help_a_slow_one() {
    let half_missing = |_, random_bits: u64| {
        if random_bits.is_multiple_of(2) {
            404
        } else {
            200
        }
    };
    let counts = BalancerFixture::new(&BalancePolicy::PeakEwma, &[1; 5]).serve_with(
        20_000,
        40,
        &[10, 10, 200, 10, 10],
        half_missing,
    );
    assert!(counts[2] < 20_000 / 25, "{counts:?}");
}

#[test]
fn a_slow_endpoint_gets_requests_again_when_it_has_recovered() {
    let mut fixture = BalancerFixture::new(&BalancePolicy::PeakEwma, &[1; 3]);
    fixture.serve(2_000, 12, &[10, 10, 500]);
    let still_avoided = fixture.serve(6_000, 12, &[10; 3]);
    assert!(still_avoided[2] < 6_000 / 20, "{still_avoided:?}");

    fixture.serve(60_000, 12, &[10; 3]);
    let recovered = fixture.serve(6_000, 12, &[10; 3]);
    assert!(recovered[2] > 6_000 / 4, "{recovered:?}");
}

#[test]
fn an_endpoint_that_always_fails_gets_few_requests() {
    let mut fixture = BalancerFixture::new(&BalancePolicy::PeakEwma, &[1; 4]);
    let mut counts = [0; 4];
    for _ in 0..10_000 {
        let at = fixture.pick();
        counts[at] += 1;
        let flight = fixture.loads[at].force_admit(fixture.now);
        fixture.now += Duration::from_millis(1);
        if at == 1 {
            flight.record_failure(EndpointFailure::Reset, fixture.now);
        } else {
            flight.record_response(200, fixture.now + Duration::from_millis(9));
        }
    }

    assert!(counts[1] < 100, "{counts:?}");
}

#[test]
fn round_robin_is_exact() {
    let mut fixture = BalancerFixture::new(&BalancePolicy::RoundRobin, &[5, 1, 1]);
    let order: Vec<usize> = (0..14).map(|_| fixture.pick()).collect();
    assert_eq!(order, [0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 1, 2, 0, 0]);

    // The remaining endpoints take exact turns.
    let mut fixture = BalancerFixture::new(&BalancePolicy::RoundRobin, &[1; 4]);
    fixture.loads[2].set_eligible(false);
    let order: Vec<usize> = (0..6).map(|_| fixture.pick()).collect();
    assert_eq!(order, [0, 1, 3, 0, 1, 3]);
}

#[test]
fn keys_keep_their_endpoint_when_another_is_removed() {
    for weights in [[1, 1, 1, 1, 1], [1, 2, 3, 2, 1]] {
        let mut all = BalancerFixture::new(&hashing(1.25), &weights);
        let before: Vec<_> = (0..5_000)
            .map(|key| all.pick_with(Some(mix(key)), TriedEndpoints::default()))
            .collect();

        // Removed from the configuration, which changes the indexes of those behind it.
        let targets: Vec<_> = [0, 1, 3, 4]
            .map(|at| target(at as u64 + 1, weights[at], &all.loads[at]))
            .into();
        let fewer = Balancer::new(&hashing(1.25), &spread(), targets, all.now);

        // Excluded by its verdict, which changes no index.
        all.loads[2].set_eligible(false);

        for (key, before) in (0..).zip(&before) {
            let after = fewer
                .pick(0, all.now, Some(mix(key)), TriedEndpoints::default())
                .map(|at| [0, 1, 3, 4][at]);
            assert_eq!(
                after,
                all.pick_with(Some(mix(key)), TriedEndpoints::default())
            );
            assert!(
                after == *before || *before == Some(2),
                "key {key} moved from {before:?} to {after:?}"
            );
        }
    }
}

#[test]
fn requests_with_one_key_spread_when_their_endpoint_is_at_its_limit() {
    let mut fixture = BalancerFixture::new(&hashing(1.5), &[1, 1, 2]);
    let mut flights = Vec::new();
    for sent in 1..=400u32 {
        let at = fixture
            .pick_with(Some(7), TriedEndpoints::default())
            .expect("there are endpoints");
        flights.push(fixture.loads[at].force_admit(fixture.now));
        for (load, share) in fixture.loads.iter().zip([0.25, 0.25, 0.5]) {
            assert!(f64::from(load.in_flight()) <= (1.5 * f64::from(sent) * share).ceil());
        }
    }

    let preferred = fixture
        .loads
        .iter()
        .zip([4.0, 4.0, 2.0])
        .map(|(load, part)| f64::from(load.in_flight()) * part / 400.0);
    assert!(
        preferred.into_iter().any(|share| share > 1.4),
        "the key's preferred endpoint is used up to its limit"
    );
}

#[test]
fn the_nearest_level_gets_everything_that_it_can_carry() {
    for method in methods() {
        let mut fixture = BalancerFixture::levels(&method, &[0, 0, 0, 0, 1, 1], &[]);
        assert_eq!(fixture.counts(2_000)[4..], [0, 0]);

        // One of four is unhealthy: the other three can carry the traffic.
        fixture.loads[0].set_eligible(false);
        fixture.update_shares();
        let counts = fixture.counts(2_000);
        assert_eq!((counts[0], &counts[4..]), (0, &[0, 0][..]));

        // Two of four carry 70 %.
        fixture.loads[1].set_eligible(false);
        fixture.update_shares();

        let counts = fixture.counts(20_000);
        assert_near(
            &[counts[2], counts[3], counts[4], counts[5]],
            &[0.35, 0.35, 0.15, 0.15],
            0.12,
        );
        assert!(!fixture.balancer.shares().any_panicking());
    }
}

#[test]
fn a_level_that_fails_between_two_updates_is_avoided_at_once() {
    for method in methods() {
        let mut fixture = BalancerFixture::levels(&method, &[0, 0, 1], &[]);
        fixture.loads[0].set_eligible(false);
        fixture.loads[1].set_eligible(false);
        assert_eq!(fixture.counts(100), [0, 0, 100]);
    }
}

#[test]
fn a_retry_prefers_a_farther_level_to_the_same_endpoint() {
    for method in methods() {
        let mut fixture = BalancerFixture::levels(&method, &[0, 1], &[]);
        assert_eq!(
            fixture.pick_with(None, TriedEndpoints::default().with(0)),
            Some(1)
        );
    }
}

#[test]
fn in_panic_health_is_ignored_and_the_shares_say_so() {
    for method in methods() {
        let mut fixture = BalancerFixture::levels(&method, &[0; 5], &[4]);
        for load in &fixture.loads[..3] {
            load.set_eligible(false);
        }

        assert_eq!(
            fixture.counts(100)[3],
            100,
            "health counts until the shares are updated"
        );

        fixture.update_shares();
        assert!(fixture.balancer.shares().is_panicking(0));
        assert_near(&fixture.counts(10_000)[..4], &[1.0; 4], 0.1);

        fixture.loads[0].set_eligible(true);
        fixture.now += Duration::from_secs(30);
        fixture.update_shares();
        assert!(!fixture.balancer.shares().any_panicking());
        assert_near(&fixture.counts(10_000), &[1.0, 0.0, 0.0, 1.0, 0.0], 0.1);
    }
}

#[test]
fn keys_keep_their_level_while_the_shares_are_the_same() {
    let mut fixture = BalancerFixture::levels(&hashing(2.0), &[0, 0, 1], &[]);
    fixture.loads[0].set_eligible(false);
    fixture.update_shares();
    let homes = |fixture: &mut BalancerFixture| {
        (0..2_000)
            .map(|key| fixture.pick_with(Some(mix(key)), TriedEndpoints::default()))
            .collect::<Vec<_>>()
    };

    let before = homes(&mut fixture);
    let spilt = before
        .iter()
        .filter(|preferred| **preferred == Some(2))
        .count();
    assert!((540..660).contains(&spilt), "{spilt} of 2000 are not 30 %");
    assert_eq!(homes(&mut fixture), before);
}

#[test]
fn an_endpoint_drained_by_an_operator_stays_drained_after_a_reload() {
    for method in methods() {
        let mut fixture = BalancerFixture::new(&method, &[1; 3]);
        fixture.loads[1].set_draining(true, fixture.now);
        assert!(fixture.balancer.is_draining(1));
        assert_eq!(fixture.counts(300)[1], 0);

        let mut after = BalancerFixture::new(&method, &[1; 3]);
        after.balancer.inherit_from(&fixture.balancer, after.now);
        assert_eq!(after.counts(300)[1], 0);

        after.loads[1].set_draining(false, after.now);
        after.now += Duration::from_secs(30);
        assert!(after.counts(300)[1] > 50);
    }
}

#[test]
fn a_recovered_endpoint_gets_its_share_gradually() {
    for method in methods() {
        let fixed = BalancerFixture::new(&method, &[1; 4]);
        fixed.loads[3].mark_new(fixed.now);
        let mut parts = Vec::new();
        for second in [0, 8, 15, 23, 30] {
            // Only time passes: all requests have ended.
            let mut at = BalancerFixture {
                now: fixed.now + Duration::from_secs(second),
                random_bits: 7,
                loads: fixed.loads.clone(),
                balancer: Balancer::new(
                    &method,
                    &spread(),
                    (0..4)
                        .map(|at| target(at as u64 + 1, 1, &fixed.loads[at]))
                        .collect(),
                    fixed.now,
                ),
            };
            parts.push(at.counts(8_000)[3]);
        }

        let fair = 2_000;
        assert!(
            (fair / 20..fair / 4).contains(&parts[0]),
            "{method:?}: {parts:?}"
        );
        assert!(
            parts.windows(2).all(|pair| pair[0] < pair[1] + 40),
            "{method:?}: {parts:?}"
        );
        assert!(parts[4] > fair * 9 / 10, "{method:?}: {parts:?}");
    }
}

#[test]
fn slow_start_works_with_two_endpoints() {
    for method in methods() {
        let mut pair = BalancerFixture::new(&method, &[1; 2]);
        pair.loads[1].mark_new(pair.now);
        let slow = pair.serve(4_000, 4, &[10; 2])[1];
        assert!((40..900).contains(&slow), "{method:?}: {slow} of 4000");
    }
}

#[test]
fn an_endpoint_in_slow_start_is_preferred_to_a_failing_one() {
    for method in [BalancePolicy::PeakEwma, BalancePolicy::LeastRequests] {
        let mut pair = BalancerFixture::new(&method, &[1; 2]);
        pair.loads[1].mark_new(pair.now);
        let _flight = pair.loads[0].force_admit(pair.now);
        pair.loads[0]
            .force_admit(pair.now)
            .record_failure(EndpointFailure::Timeout, pair.now);
        assert_eq!(pair.counts(100)[0], 0, "{method:?}");
    }
}

#[test]
fn there_is_no_slow_start_if_all_endpoints_are_new() {
    for method in methods() {
        let mut fixture = BalancerFixture::new(&method, &[1; 2]);
        assert_eq!(fixture.balancer.slow_start_factor(0, fixture.now), 1.0);

        // The same endpoint again, with a new one beside it.
        let newcomer = Arc::new(EndpointState::new(fixture.now));
        let targets = vec![target(1, 1, &fixture.loads[0]), target(9, 1, &newcomer)];
        let grown = Balancer::new(&method, &spread(), targets.clone(), fixture.now);
        grown.inherit_from(&fixture.balancer, fixture.now);
        assert_eq!(
            [0, 1].map(|at| grown.slow_start_factor(at, fixture.now)),
            [1.0, 0.1]
        );

        // All endpoints replaced at once.
        let fresh = Arc::new(EndpointState::new(fixture.now));
        let replaced = Balancer::new(&method, &spread(), vec![target(11, 1, &fresh)], fixture.now);
        replaced.inherit_from(&grown, fixture.now);
        assert_eq!(replaced.slow_start_factor(0, fixture.now), 1.0);

        fixture.now += Duration::from_secs(31);
        assert_eq!(grown.slow_start_factor(1, fixture.now), 1.0);
    }
}

#[test]
fn levels_keep_their_shares_across_a_reload() {
    let fixture = BalancerFixture::levels(&BalancePolicy::PeakEwma, &[0, 1], &[]);
    fixture
        .balancer
        .set_shares(LevelShares::new([(40, false), (60, false)].into_iter()));
    let same = BalancerFixture::levels(&BalancePolicy::PeakEwma, &[0, 1], &[]);
    same.balancer.inherit_from(&fixture.balancer, same.now);
    assert_eq!(same.balancer.shares(), fixture.balancer.shares());

    let other = BalancerFixture::levels(&BalancePolicy::PeakEwma, &[0, 2], &[]);
    other.balancer.inherit_from(&fixture.balancer, other.now);
    assert_eq!(other.balancer.shares().percent(0), 100);
}

#[test]
fn ranks_beyond_the_last_level_share_it() {
    let priorities: Vec<u16> = (0..20).collect();
    let fixture = BalancerFixture::levels(&BalancePolicy::PeakEwma, &priorities, &[]);
    assert_eq!(
        fixture
            .balancer
            .capacities(fixture.now)
            .iter()
            .map(|level| level.total)
            .collect::<Vec<_>>(),
        [1, 1, 1, 1, 1, 1, 1, 13]
    );
    assert_eq!(
        [0, 6, 7, 19].map(|endpoint| fixture.balancer.level_of(endpoint)),
        [Some(0), Some(6), Some(7), Some(7)]
    );
}

#[test]
fn peeking_does_not_advance_round_robin() {
    for method in methods() {
        let fixture = BalancerFixture::levels(&method, &[0, 0, 1], &[]);
        for random_bits in 0..50 {
            let peeked =
                fixture
                    .balancer
                    .peek(random_bits, fixture.now, None, TriedEndpoints::default());
            assert_eq!(
                peeked,
                fixture
                    .balancer
                    .peek(random_bits, fixture.now, None, TriedEndpoints::default())
            );
            assert_eq!(
                peeked,
                fixture
                    .balancer
                    .pick(random_bits, fixture.now, None, TriedEndpoints::default())
            );
        }
    }
}

/// Weight, eligible, tried, in flight, priority, and drained: 0 for no, 1 by the configuration, 2
/// by an operator.
type GeneratedEndpoint = (u32, bool, bool, usize, u16, u8);

proptest! {
    #[test]
    fn the_best_available_endpoint_is_always_picked(
        method in 0..4usize,
        endpoints in prop::collection::vec(
            (
                0..4u32,
                any::<bool>(),
                any::<bool>(),
                0..3usize,
                0..3u16,
                0..3u8,
            ),
            1..12,
        ),
        decided: bool,
        slow: bool,
        key: Option<u64>,
        random_bits: u64,
    ) {
        let weights: Vec<u32> = endpoints.iter().map(|(weight, ..)| *weight).collect();
        let mut fixture = BalancerFixture::new(&methods()[method], &weights);
        let targets = endpoints.iter().enumerate().map(
            |(at, &(weight, .., priority, drain)): (usize, &GeneratedEndpoint)| BalancerTarget {
                rank: rank(priority),
                drain: drain == 1,
                ..target(at as u64 + 1, weight, &fixture.loads[at])
            },
        );

        fixture.balancer = Balancer::new(
            &methods()[method],
            &spread(),
            targets.collect(),
            fixture.now,
        );
        fixture.random_bits = random_bits;

        let mut tried = TriedEndpoints::default();
        let mut flights = Vec::new();
        for (at, (_, eligible, was_tried, in_flight, ..)) in endpoints.iter().enumerate() {
            fixture.loads[at].set_eligible(*eligible);
            fixture.loads[at].set_draining(endpoints[at].5 == 2, fixture.now);
            tried = if *was_tried { tried.with(at) } else { tried };
            flights.extend((0..*in_flight).map(|_| fixture.loads[at].force_admit(fixture.now)));
        }

        if slow {
            fixture.loads[0].mark_new(fixture.now);
        }
        if decided {
            fixture.update_shares();
        }

        let shares = fixture.balancer.shares();
        let quality = |at: usize| {
            let (weight, eligible, was_tried, _, _, drain) = endpoints[at];
            let weighted = weight > 0 || weights.iter().all(|weight| *weight == 0);
            let panicking = fixture
                .balancer
                .level_of(at)
                .is_some_and(|level| shares.is_panicking(level));

            let stays = drain == 0;
            (
                weighted,
                stays,
                stays && (eligible || panicking),
                !was_tried,
            )
        };

        fixture.random_bits = mix(fixture.random_bits);
        let picked = fixture
            .balancer
            .pick(fixture.random_bits, fixture.now, key, tried)
            .expect("there are endpoints");
        prop_assert_eq!(
            quality(picked),
            (0..endpoints.len())
                .map(quality)
                .max()
                .expect("there are endpoints")
        );
    }

    #[test]
    fn no_endpoint_exceeds_its_limit_for_hashed_keys(
        bound in 1.0..3.0f64,
        keys in prop::collection::vec(0..5u64, 1..80),
        weights in prop::collection::vec(1..5u32, 2..8),
    ) {
        let mut fixture = BalancerFixture::new(&hashing(bound), &weights);
        let mut flights = Vec::new();
        let sum = f64::from(weights.iter().sum::<u32>());
        for key in keys {
            let at = fixture
                .pick_with(Some(mix(key)), TriedEndpoints::default())
                .expect("there are endpoints");
            flights.push(fixture.loads[at].force_admit(fixture.now));

            let share = f64::from(weights[at]) / sum;
            prop_assert!(
                f64::from(fixture.loads[at].in_flight())
                    <= (bound * flights.len() as f64 * share + 1e-9).ceil()
            );
        }
    }
}

#[test]
fn a_degraded_region_comes_after_others_and_before_unhealthy_endpoints() {
    for balance in methods() {
        let mut fixture = BalancerFixture::new(&balance, &[1, 1, 1, 1]);
        let targets = (0..4).map(|at| BalancerTarget {
            rank: EndpointRank {
                priority: 0,
                locality: Locality::Elsewhere,
                is_region_degraded: at < 2,
            },
            ..target(at as u64 + 1, 1, &fixture.loads[at])
        });
        fixture.balancer = Balancer::new(&balance, &spread(), targets.collect(), fixture.now);
        let counts = fixture.counts(400);
        assert_eq!(counts[..2], [0, 0], "{balance:?}: {counts:?}");

        // This node's own verdicts take precedence: unhealthy endpoints are avoided whatever their
        // region reports.
        fixture.loads[2].set_healthy(false, fixture.now);
        fixture.loads[3].set_healthy(false, fixture.now);
        fixture.update_shares();
        let counts = fixture.counts(400);
        assert_eq!(counts[2..], [0, 0], "{balance:?}: {counts:?}");
    }
}
