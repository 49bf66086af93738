use super::*;
use cluster::stable_hash;
use protocol::caller_address::ConnectionFacts;
use real_world::RealWorld;

/// A request sample for tests, with its own clock and reproducible random numbers.
struct Traffic {
    sample: RequestSample,
    now: Instant,
    sent: u64,
    drawn: u64,
}

impl Traffic {
    fn new() -> Self {
        Self {
            sample: RequestSample::default(),
            now: RealWorld::new().now(),
            sent: 0,
            drawn: 0,
        }
    }

    /// Offers `count` requests for a route to the sample. The route's id is used as the request
    /// target.
    fn send(&mut self, route: &str, count: u64) {
        let slot = SampleSlot::for_route(route);
        for _ in 0..count {
            self.sent += 1;
            let Some(weight) = self
                .sample
                .draw(slot, stable_hash(&[&self.sent.to_le_bytes()]) as u32)
            else {
                continue;
            };

            self.drawn += 1;
            let request = SampledRequest {
                at: self.now,
                weight,
                random_bits: 0,
                listener: "main".into(),
                connection: ConnectionFacts {
                    peer: [127, 0, 0, 1].into(),
                    proxied: None,
                    tls: false,
                },
                method: http::Method::GET,
                version: http::Version::HTTP_11,
                target: route.into(),
                headers: KeptHeaders::default(),
                declared_length: Some(0),
                shape: Default::default(),
                refused_in: Default::default(),
                hidden_matches: Vec::new(),
                answers: Vec::new(),
            };
            self.sample.add(slot, Some(request));
        }
    }

    fn for_seconds(&mut self, seconds: u64, mut each: impl FnMut(&mut Self, u64)) {
        for second in 0..seconds {
            each(self, second);
            self.now += Duration::from_secs(1);
            self.sample.pass_second(self.now);
        }
    }

    /// The number of sampled requests of a route, and the number that they stand for.
    fn kept(&self, route: &str) -> (u64, u64) {
        let requests = self.sample.requests(self.now);
        let of_route = requests.iter().filter(|request| *request.target == *route);
        of_route.fold((0, 0), |(count, weight), request| {
            (count + 1, weight + u64::from(request.weight))
        })
    }
}

#[test]
fn a_quiet_node_keeps_every_request() {
    let mut traffic = Traffic::new();
    traffic.send("a", 400);
    traffic.for_seconds(500, |traffic, _| traffic.send("a", 5));
    assert_eq!(traffic.kept("a"), (2_900, 2_900));
}

#[test]
fn a_busy_node_estimates_its_busy_route_and_keeps_all_of_a_rare_one() {
    let mut traffic = Traffic::new();
    traffic.for_seconds(500, |traffic, second| {
        traffic.send("busy", 2_000);
        traffic.send("rare", u64::from(second % 50 == 0));
    });
    assert_eq!(traffic.kept("rare"), (10, 10));

    let (sampled, estimated) = traffic.kept("busy");
    assert!(
        sampled < 1_600 && (900_000..1_100_000).contains(&estimated),
        "{sampled} stand for {estimated}"
    );
}

#[test]
fn a_rare_route_is_kept_beside_a_hundred_busy_ones() {
    let mut traffic = Traffic::new();
    let busy: Vec<_> = (0..100).map(|number| format!("busy-{number}")).collect();
    traffic.for_seconds(500, |traffic, second| {
        for route in busy.iter() {
            traffic.send(route, 50);
        }
        traffic.send("rare", u64::from(second >= 200 && second % 100 == 0));
    });

    assert_eq!(traffic.kept("rare"), (3, 3));
}

#[test]
fn a_flood_costs_a_few_samples_for_each_doubling() {
    let mut traffic = Traffic::new();
    traffic.send("a", 1_000);
    let before = traffic.drawn;
    traffic.send("a", 1_000_000);
    assert!(traffic.drawn - before < 60, "{}", traffic.drawn - before);
}

#[test]
fn a_flood_over_all_routes_is_sampled_at_the_rate_of_the_node() {
    let mut traffic = Traffic::new();
    let routes: Vec<_> = (0..10_000)
        .map(|number| format!("route-{number}"))
        .collect();
    traffic.for_seconds(60, |traffic, _| {
        for route in &routes {
            traffic.send(route, 1);
        }
    });

    assert!(traffic.drawn < 2_100, "{}", traffic.drawn);
}

#[test]
fn after_a_flood_every_request_is_kept_again() {
    let mut traffic = Traffic::new();
    traffic.send("a", 1_000_000);
    traffic.for_seconds(601, |_, _| {});
    assert_eq!(traffic.sample.lock().bytes, 0, "old requests are freed");
    traffic.send("a", 300);
    assert_eq!(traffic.kept("a"), (300, 300));
}

#[test]
fn large_requests_stay_within_the_memory_and_push_no_others_out() {
    let mut traffic = Traffic::new();
    let large = "l".repeat(8_000);
    traffic.send("rare", 1);
    traffic.for_seconds(590, |traffic, _| traffic.send(&large, 100));
    assert!(traffic.sample.lock().bytes <= BYTES_MAX);
    assert_eq!(traffic.kept("rare"), (1, 1));
}
