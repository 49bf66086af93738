//! The scene `spike`: chooses which services of a configuration get a load spike, and writes the
//! report for each.
//!
//! All callers are in the first region, because each region decides about overload for itself.

use super::{
    super::spike::{
        CAPACITY, IN_TIME_FACTOR, PLACES, SETTLING, SpikeFigures, SpikeOutcome, SpikeRequest,
        SpikeRoute, SpikeTimes, WORK, percent,
    },
    LATENCIES,
    demand::RequestFlow,
    sim_config::SimConfig,
    summary::aligned,
};
use crate::invariants::Violation;
use cluster::lock;
use config::{Importance, LimitMode, OverloadPolicy, ServiceConfig, ServiceName};
use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use strum::VariantArray;

pub(super) const TIMES: SpikeTimes = SpikeTimes {
    first: Duration::from_secs(5),
    begins: Duration::from_secs(15),
    ends: Duration::from_secs(23),
    last: Duration::from_secs(38),
};

/// So many callers share the requests, so that limits for each caller let a spike through, as they
/// would in production.
pub(super) const CALLERS: u32 = 1_000;

/// Most services that get a spike. Each adds about 15,000 requests to the run.
const SERVICES_MAX: usize = 8;

pub(super) struct SpikedService {
    pub(super) name: ServiceName,
    policy: Option<OverloadPolicy>,
    pub(super) in_time: Duration,
    pub(super) asked: Arc<Mutex<Vec<SpikeRequest>>>,
}

/// The services to which a route sends all its requests, those with `overload` first.
pub(super) fn choose(sim_config: &SimConfig, flows: &[RequestFlow]) -> Vec<SpikedService> {
    let spiked = |service: &Arc<ServiceConfig>| {
        let is_near = sim_config.regions_of(&service.name, 0).contains(&0);
        let own_time = if is_near {
            WORK
        } else {
            WORK + 2 * LATENCIES.far.1
        };

        SpikedService {
            name: service.name.clone(),
            policy: service.overload,
            in_time: IN_TIME_FACTOR * own_time,
            asked: Arc::default(),
        }
    };

    let mut services: Vec<_> = sim_config
        .gateway
        .services
        .iter()
        .map(spiked)
        .filter(|service| !service.routes(flows).is_empty())
        .collect();
    services.sort_by_key(|service| service.policy.is_none());
    services.truncate(SERVICES_MAX);
    services
}

impl SpikedService {
    pub(super) fn routes(&self, flows: &[RequestFlow]) -> Vec<SpikeRoute> {
        let route = |flow: &RequestFlow| SpikeRoute {
            importance: flow.importance,
            port: flow.port,
            method: flow.method.clone(),
            target: flow.target.clone(),
            headers: flow.headers.clone(),
            named_by: flow.named_by.clone(),
        };

        flows
            .iter()
            .filter(|flow| flow.services == std::slice::from_ref(&self.name))
            .map(route)
            .collect()
    }

    pub(super) fn asked(&self) -> MutexGuard<'_, Vec<SpikeRequest>> {
        lock(&self.asked)
    }

    fn figures(&self) -> SpikeFigures {
        SpikeFigures::new(&self.asked(), &TIMES, TIMES.begins + SETTLING)
    }

    /// Returns why the overload invariants do not apply to this service as configured, or `None` if
    /// they apply.
    fn why_not_judged(&self) -> Option<String> {
        let name = &self.name;
        match self.policy {
            None => Some(format!(
                "set `overload = true` in [service.{name}] to shed excess load"
            )),
            Some(OverloadPolicy {
                mode: LimitMode::Shadow,
                ..
            }) => Some(format!(
                "set `mode = \"enforce\"` in `overload` of [service.{name}] to shed excess load"
            )),
            Some(OverloadPolicy {
                latency: Some(latency),
                ..
            }) if latency > self.in_time => Some(format!(
                "its `latency` of {} ms accepts responses that are late here",
                latency.as_millis()
            )),
            Some(_) => None,
        }
    }

    pub(super) fn is_judged(&self) -> bool {
        self.why_not_judged().is_none()
    }

    pub(super) fn violations(&self) -> Vec<Violation> {
        if self.is_judged() {
            self.figures().violations(self.name.as_str())
        } else {
            Vec::new()
        }
    }

    /// A row for each importance that has requests, the highest first.
    fn rows(&self) -> Vec<[String; 7]> {
        let asked = self.asked();
        let spans = [
            TIMES.first..TIMES.begins,
            TIMES.begins + SETTLING..TIMES.ends,
            TIMES.ends + SETTLING..TIMES.last,
        ];
        let row = |importance: Importance| {
            let during = |span: usize| {
                let span = &spans[span];
                asked
                    .iter()
                    .filter(move |asked| asked.importance == importance && span.contains(&asked.at))
            };

            let share = |span, outcome| {
                percent(
                    during(span)
                        .filter(|asked| asked.outcome == outcome)
                        .count() as f64
                        / during(span).count().max(1) as f64,
                )
            };

            let rate = during(1).count() as f64 / (spans[1].end - spans[1].start).as_secs_f64();
            let [before, meanwhile, afterwards] =
                [0, 1, 2].map(|span| share(span, SpikeOutcome::InTime));
            let importance = importance.as_str().to_owned();
            let refused = share(1, SpikeOutcome::Refused);
            (rate > 0.0).then(|| {
                [
                    String::new(),
                    importance,
                    before,
                    meanwhile,
                    afterwards,
                    format!("{rate:.0}/s"),
                    refused,
                ]
            })
        };

        let mut rows: Vec<_> = Importance::VARIANTS
            .iter()
            .copied()
            .rev()
            .filter_map(row)
            .collect();
        rows.iter_mut()
            .take(1)
            .for_each(|row| row[0] = self.name.to_string());
        rows
    }
}

/// A table of what was served in time, and a few lines for each service.
pub(super) fn describe(sim_config: &SimConfig, services: &[SpikedService]) -> String {
    let heads = [
        "service",
        "importance",
        "in time before",
        "meanwhile",
        "afterwards",
        "asked meanwhile",
        "refused",
    ]
    .map(str::to_owned);
    let rows: Vec<_> = [heads]
        .into_iter()
        .chain(services.iter().flat_map(SpikedService::rows))
        .collect();

    let mut out = format!(
        "each service has {PLACES} places of {} ms, for {CAPACITY:.0} requests a second\n",
        WORK.as_millis()
    );
    out += &(aligned(&rows) + "\n");

    for service in services {
        let name = &service.name;
        let SpikeFigures {
            used, well_after, ..
        } = service.figures();
        let asked = service.asked();
        let over_limit = asked
            .iter()
            .filter(|asked| asked.outcome == SpikeOutcome::OverLimit)
            .count();

        let of = if over_limit > 0 {
            "its capacity, or of what limits left,"
        } else {
            "its capacity"
        };

        out += &format!(
            "service   {name}: {} of {of} was served within {} ms in the spike\n",
            percent(used),
            service.in_time.as_millis()
        );

        out += &match well_after {
            Some(after) => format!(
                "          all was well {:.1} s after it\n",
                after.as_secs_f64()
            ),
            None => format!(
                "          it had not recovered {} s after it\n",
                (TIMES.last - TIMES.ends).as_secs()
            ),
        };

        out += &format!(
            "          {} requests, {over_limit} over a limit\n",
            asked.len()
        );
        out.extend(
            service
                .why_not_judged()
                .map(|why| format!("          nothing is promised: {why}\n")),
        );
    }

    for service in sim_config
        .gateway
        .services
        .iter()
        .filter(|service| services.iter().all(|tried| tried.name != service.name))
    {
        let why = if services.len() == SERVICES_MAX {
            "too many services"
        } else {
            "no request is known that goes to this service alone"
        };
        out += &format!("not tried service {}: {why}\n", service.name);
    }

    out
}

#[cfg(test)]
mod tests {
    use super::{super::demand::flows, *};

    /// The importance of the routes of a service with this line, and why it is not judged.
    fn check(line: &str) -> (Vec<Importance>, Option<String>) {
        let text = format!(
            r#"
            [listen.main]
            bind = "127.0.0.1:8080"
            [service.shop]
            endpoints = ["http://127.0.0.1:9000"]
            {line}
            [service.unused]
            endpoints = ["http://127.0.0.1:9001"]
            [[route]]
            match = "/checkout"
            service = "shop"
            importance = "critical"
            [[route]]
            match = "/**"
            service = "shop"
            importance = "low"
            "#
        );

        let sim_config = SimConfig::from_text(&text).expect("it can be played");
        let flows = flows(&sim_config).0;
        let [shop] = &choose(&sim_config, &flows)[..] else {
            panic!("one service has routes")
        };

        (
            shop.routes(&flows)
                .iter()
                .map(|route| route.importance)
                .collect(),
            shop.why_not_judged(),
        )
    }

    #[test]
    fn overload_and_importance_come_from_the_file() {
        assert_eq!(
            check("overload = true"),
            (vec![Importance::Critical, Importance::Low], None)
        );
        assert_eq!(check(r#"overload = { latency = "200ms" }"#).1, None);
    }

    #[test]
    fn a_service_that_promises_nothing_is_told_why() {
        for (line, why) in [
            ("", "set `overload = true` in [service.shop]"),
            (
                r#"overload = { mode = "shadow" }"#,
                r#"set `mode = "enforce"`"#,
            ),
            (
                r#"overload = { latency = "1s" }"#,
                "its `latency` of 1000 ms",
            ),
        ] {
            assert!(
                check(line).1.is_some_and(|said| said.starts_with(why)),
                "{line}"
            );
        }
    }
}
