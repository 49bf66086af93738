//! Judges the canary trial of a configuration change: whether errors have risen, and whether
//! requests hang.

use live::endpoint_watch::WaitingEndpoint;
use std::{ops::RangeInclusive, time::Duration};
use telemetry::{
    answer_counts::{AnswerCounts, RouteAnswers, add_growth},
    histogram::REQUEST_BOUNDS,
};

/// The fewest requests needed to judge the canary trial of a configuration change. With fewer, a
/// trial that has found no fault is reported as not judged.
pub(super) const REQUESTS_MIN: u64 = 20;

/// The prefix that turns a message queue's name into the id under which its deliveries are counted
/// beside routes. No route id has a colon.
pub(super) const QUEUE_PREFIX: &str = "queue:";

/// The prefix that turns the name of a service with a fallback into the id under which its own
/// responses are counted. The same requests are also counted under their routes.
pub(super) const SERVICE_PREFIX: &str = "service:";

/// The fewest errors that can count as a rise of the error rate in the canary trial of a
/// configuration change.
const ERRORS_MIN: u64 = 5;

/// The smallest rise of an error rate that fails the canary trial of a configuration change.
const RISE_MIN: f64 = 0.02;

/// By how many standard deviations an error rate has to rise to fail a canary trial. It is high
/// because every route is judged twice a second.
const DEVIATIONS_MIN: f64 = 4.5;

/// The tolerance that a canary trial adds to a predicted error rate, as a fraction of that rate or
/// of one minus it, whichever is smaller. The prediction comes from other traffic than the trial's.
const PREDICTION_MARGIN: f64 = 0.5;

/// The significance level for failing a canary trial because a new endpoint has answered no
/// request. The trial fails if the probability that the service's usual latency explains the
/// silence is at most this.
const BY_CHANCE_MAX: f64 = 0.001;

/// A baseline without any error counts as having at least this many requests. Otherwise a quiet
/// route would leave so much uncertainty that no rise could be significant.
const FAULTLESS_REQUESTS_MIN: u64 = 1_000;

/// Response statuses whose rate is judged together.
struct ErrorClass {
    name: &'static str,
    statuses: &'static [RangeInclusive<u16>],
    count: fn(&RouteAnswers) -> u64,
    /// Whether a canary trial counts this class of error statuses on a route without earlier
    /// requests to compare with. A new route may rightly refuse requests or answer 404. Even if
    /// this is false, the class counts where the change's predicted effect could not rule it out,
    /// as on a route that takes requests from other routes.
    counts_on_new_routes: bool,
    /// Whether these statuses are refusals, such as 401 or 429. An operator can declare that more
    /// refusals must not fail a canary trial.
    is_refusal: bool,
}

impl ErrorClass {
    /// Whether the prediction could not rule out that the change causes statuses of this class.
    fn is_doubted(&self, route: Option<&str>, forecast: &Forecaster<'_>) -> bool {
        self.statuses
            .iter()
            .any(|statuses| forecast(route, statuses).is_doubted)
    }

    fn predicted_share(&self, route: Option<&str>, forecast: &Forecaster<'_>) -> f64 {
        let shares = self
            .statuses
            .iter()
            .map(|statuses| forecast(route, statuses).share);
        shares.sum::<f64>().min(1.0)
    }
}

#[expect(
    clippy::single_range_in_vec_init,
    reason = "each class has a list of ranges"
)]
const CLASSES: [ErrorClass; 5] = [
    ErrorClass {
        name: "5xx",
        statuses: &[500..=599],
        count: |answers| answers.failed,
        counts_on_new_routes: true,
        is_refusal: false,
    },
    ErrorClass {
        name: "401 or 403",
        statuses: &[401..=401, 403..=403],
        count: |answers| answers.refused,
        counts_on_new_routes: false,
        is_refusal: true,
    },
    ErrorClass {
        name: "404",
        statuses: &[404..=404],
        count: |answers| answers.not_found,
        counts_on_new_routes: false,
        is_refusal: false,
    },
    ErrorClass {
        name: "429",
        statuses: &[429..=429],
        count: |answers| answers.limited,
        counts_on_new_routes: false,
        is_refusal: true,
    },
    ErrorClass {
        name: "400 or other 4xx",
        statuses: &[400..=400, 402..=402, 405..=428, 430..=498],
        count: |answers| answers.invalid,
        counts_on_new_routes: false,
        is_refusal: true,
    },
];

/// How often a configuration change is predicted to cause certain statuses, on one route or on all.
#[derive(Clone, Copy, Default)]
pub(super) struct Forecast {
    /// The share of requests that the proposed configuration is known to answer with these
    /// statuses.
    pub(super) share: f64,
    /// Whether a part of the configuration change whose effect could not be predicted may cause
    /// these response statuses.
    pub(super) is_doubted: bool,
}

/// Returns the forecast for some statuses on one route, or on all for `None`.
type Forecaster<'f> = dyn Fn(Option<&str>, &RangeInclusive<u16>) -> Forecast + 'f;

/// The response counts by which a trial is judged. Each is kept by id: that of a route, or the name
/// of a queue or service with its prefix. Functions that take an optional id add up all routes for
/// `None`.
#[derive(Default)]
pub(super) struct Evidence {
    /// The counts of the responses given with the configuration change on trial.
    tried: AnswerCounts,
    /// The response counts of the members that serve the configuration change as canaries, from
    /// before they began to.
    earlier: AnswerCounts,
    /// The response counts, during the trial, of members that do not serve the change.
    others: AnswerCounts,
}

impl Evidence {
    /// Adds a member's response counts from the canary trial. `earlier_failures` says how many 5xx
    /// responses of a route may belong to requests that began before the trial.
    pub(super) fn add_tried(
        &mut self,
        before: &AnswerCounts,
        now: &AnswerCounts,
        earlier_failures: impl Fn(&str) -> u64,
    ) {
        let mut tried = AnswerCounts::new();
        add_growth(&mut tried, before, now);
        for (route, answers) in &mut tried {
            let earlier = earlier_failures(route).min(answers.failed);
            answers.failed -= earlier;
            answers.total = answers.total.saturating_sub(earlier);
        }

        add_growth(&mut self.tried, &AnswerCounts::new(), &tried);
    }

    /// Adds a member's response counts from before the canary trial, as a baseline. It subtracts
    /// the responses of earlier trials (`in_trials`), because their errors would raise the baseline
    /// and let a broken change pass at a later attempt.
    pub(super) fn add_earlier(&mut self, before: &AnswerCounts, in_trials: &AnswerCounts) {
        add_growth(&mut self.earlier, in_trials, before);
    }

    pub(super) fn add_other(&mut self, before: &AnswerCounts, now: &AnswerCounts) {
        add_growth(&mut self.others, before, now);
    }

    pub(super) fn requests(&self) -> u64 {
        self.tried
            .iter()
            .filter(|(id, _)| !id.starts_with(SERVICE_PREFIX))
            .map(|(_, answers)| answers.total)
            .sum()
    }

    pub(super) fn refusals(&self) -> u64 {
        CLASSES
            .iter()
            .filter(|class| class.is_refusal)
            .map(|class| ErrorRate::new(&self.tried, None, class).errors)
            .sum()
    }

    /// Returns the rates that a rate in the trial is compared with: that of the other members and
    /// the earlier one, as far as they have requests. `None` if the class is not judged for `id`.
    fn baselines(
        &self,
        id: Option<&str>,
        class: &ErrorClass,
        forecast: &Forecaster<'_>,
    ) -> Option<Vec<ErrorRate>> {
        let mut others = ErrorRate::new(&self.others, id, class);
        let mut earlier = ErrorRate::new(&self.earlier, id, class);

        // A new route has no counts outside the trial, so it is compared with all routes. That does
        // not hold for queues and services, which are judged in every class even if they are new:
        // a message that is refused becomes a dead letter in a new queue, too.
        let is_route = matches!(Subject::from_id(id), Subject::Route(_) | Subject::AllRoutes);
        if is_route && others.requests == 0 && earlier.requests == 0 {
            if !class.counts_on_new_routes && !class.is_doubted(id, forecast) {
                return None;
            }
            others = ErrorRate::new(&self.others, None, class);
            earlier = ErrorRate::new(&self.earlier, None, class);
        }

        if earlier.requests == 0 {
            Some(vec![others])
        } else if others.requests == 0 {
            Some(vec![earlier])
        } else {
            Some(vec![others, earlier])
        }
    }

    /// Returns the share of the trial's `requests` to `id` that the change is predicted to answer
    /// with a status of `class`.
    fn predicted_rise(
        &self,
        id: Option<&str>,
        requests: u64,
        class: &ErrorClass,
        forecast: &Forecaster<'_>,
    ) -> f64 {
        let predicted = class.predicted_share(id, forecast);
        if id.is_some() {
            return predicted;
        }

        // The requests of the trial may be spread over the routes differently from those that the
        // prediction has sampled.
        let errors_by_route: f64 = self
            .tried
            .iter()
            .map(|(id, answers)| answers.total as f64 * class.predicted_share(Some(id), forecast))
            .sum();
        predicted.max(errors_by_route / requests as f64).min(1.0)
    }
}

/// What the counts with a certain id are of.
#[derive(Clone, Copy)]
enum Subject<'a> {
    AllRoutes,
    Route(&'a str),
    Queue(&'a str),
    Service(&'a str),
}

impl<'a> Subject<'a> {
    fn from_id(id: Option<&'a str>) -> Self {
        let Some(id) = id else {
            return Self::AllRoutes;
        };

        if let Some(queue) = id.strip_prefix(QUEUE_PREFIX) {
            Self::Queue(queue)
        } else if let Some(service) = id.strip_prefix(SERVICE_PREFIX) {
            Self::Service(service)
        } else {
            Self::Route(id)
        }
    }
}

/// A number of errors, and the number of requests among which they occurred.
#[derive(Clone, Copy, Default)]
struct ErrorRate {
    errors: u64,
    requests: u64,
}

impl ErrorRate {
    /// Returns the rate of one route, queue or service, or of all routes if `id` is `None`.
    fn new(counts: &AnswerCounts, id: Option<&str>, class: &ErrorClass) -> Self {
        let mut rate = Self::default();
        if let Some(id) = id {
            if let Some(answers) = counts.get(id) {
                rate.add(answers, class);
            }
            return rate;
        }

        // Only the ids of queues and services have a colon.
        for (_, answers) in counts.iter().filter(|(id, _)| !id.contains(':')) {
            rate.add(answers, class);
        }
        rate
    }

    fn add(&mut self, answers: &RouteAnswers, class: &ErrorClass) {
        self.errors += (class.count)(answers);
        self.requests += answers.total;
    }

    fn ratio(self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }

    /// Whether this error rate clearly exceeds the baseline `usual` plus the `predicted` rise, by a
    /// two-proportion test. If `usual` has no error, none is expected, however few its requests
    /// were.
    fn exceeds(self, mut usual: Self, predicted: f64) -> bool {
        if usual.errors == 0 {
            usual.requests = usual.requests.max(FAULTLESS_REQUESTS_MIN);
        }

        let margin = predicted.min(1.0 - predicted) * PREDICTION_MARGIN;
        let expected = (usual.ratio() + predicted + margin).min(1.0);

        // The standard deviation that the difference of the two rates has if both samples come from
        // the same, pooled rate.
        let ours = self.requests as f64;
        let theirs = usual.requests as f64;
        let pooled = (self.errors as f64 + expected * theirs) / (ours + theirs);
        let deviation = (pooled * (1.0 - pooled) * (1.0 / ours + 1.0 / theirs)).sqrt();

        let rise = self.ratio() - expected;
        self.errors >= ERRORS_MIN && rise > RISE_MIN.max(DEVIATIONS_MIN * deviation)
    }
}

/// An error rate that has risen in a canary trial.
#[derive(PartialEq, Debug)]
pub(super) struct ErrorRise {
    pub(super) description: String,
    /// Whether the errors are refusals that the operator can accept.
    pub(super) is_refusal: bool,
}

/// Describes the first error rate that has risen clearly in the canary trial of a configuration
/// change, beyond both the other members' and the earlier rate.
pub(super) fn rise(
    evidence: &Evidence,
    accepts_refusals: bool,
    forecast: impl Fn(Option<&str>, &RangeInclusive<u16>) -> Forecast,
) -> Option<ErrorRise> {
    // Each route, queue and service is judged by itself, and then all routes together.
    let ids = evidence
        .tried
        .keys()
        .filter(|id| !id.is_empty())
        .map(|id| Some(id.as_str()));

    for id in ids.chain([None]) {
        let subject = Subject::from_id(id);
        for class in &CLASSES {
            // A message that is refused becomes a dead letter, which the operator cannot accept.
            let is_refusal = class.is_refusal && !matches!(subject, Subject::Queue(_));
            let tried = ErrorRate::new(&evidence.tried, id, class);
            if (is_refusal && accepts_refusals) || tried.errors < ERRORS_MIN {
                continue;
            }
            let Some(baselines) = evidence.baselines(id, class, &forecast) else {
                continue;
            };

            let predicted = evidence.predicted_rise(id, tried.requests, class, &forecast);
            if baselines
                .iter()
                .all(|usual| tried.exceeds(*usual, predicted))
            {
                return Some(ErrorRise {
                    description: describe_rise(subject, class, tried, baselines[0]),
                    is_refusal,
                });
            }
        }
    }

    None
}

fn describe_rise(
    subject: Subject<'_>,
    class: &ErrorClass,
    tried: ErrorRate,
    usual: ErrorRate,
) -> String {
    let whose = match subject {
        Subject::AllRoutes => String::new(),
        Subject::Route(route) => format!(" on route `{route}`"),
        Subject::Queue(queue) => format!(" to deliveries from queue `{queue}`"),
        Subject::Service(service) => format!(" from service `{service}` (before fallback)"),
    };
    let hint = match subject {
        Subject::Queue(_) => {
            "; run `shoal queues replay` to resend the dead letters from this trial"
        }
        _ if class.is_refusal => "; the impact analysis did not predict these rejections",
        _ => "",
    };

    let usual_percent = 100.0 * usual.ratio();
    format!(
        "{} of {} responses{whose} were {}, compared with {usual_percent:.1}% without the \
         change{hint}",
        tried.errors, tried.requests, class.name
    )
}

/// Describes an endpoint that has left clearly more requests unanswered for `waited` than is usual
/// for its service, if there is one. `then` has the endpoints' counts from `waited` ago. Any
/// response since then is taken to answer an earlier request, so that unanswered requests are never
/// overcounted.
pub(super) fn hang(
    then: &[WaitingEndpoint],
    now: &[WaitingEndpoint],
    waited: Duration,
) -> Option<String> {
    for now in now {
        let then = then
            .iter()
            .find(|then| then.service == now.service && then.endpoint == now.endpoint);
        if let Some(then) = then
            && let Some(why) = hang_of_endpoint(then, now, waited)
        {
            return Some(why);
        }
    }

    None
}

fn hang_of_endpoint(
    then: &WaitingEndpoint,
    now: &WaitingEndpoint,
    waited: Duration,
) -> Option<String> {
    let unanswered = ErrorRate {
        errors: then.sent.saturating_sub(now.ended + now.in_flight_before),
        requests: then.sent,
    };
    let usual = usually_slower_than(now, waited)?;

    // An endpoint that hangs gets few requests, because callers wait for their answers and the
    // balancer avoids it. They may be too few for `exceeds`. So a new endpoint also fails if it has
    // answered nothing, and it is unlikely that all its requests are slow by chance. The chance of
    // one slow request is estimated by Laplace's rule of succession, so that it is never zero.
    let chance_of_one = (usual.errors + 1) as f64 / (usual.requests + 2) as f64;
    let chance_of_all = chance_of_one.powf(unanswered.errors as f64);
    let is_silent =
        now.is_new && now.ended == 0 && unanswered.errors >= 2 && chance_of_all <= BY_CHANCE_MAX;
    if !is_silent && !unanswered.exceeds(usual, 0.0) {
        return None;
    }

    Some(format!(
        "{} of {} requests to {} of service `{}` had no response after {:.1}s, compared with \
         {:.1}% without the change",
        unanswered.errors,
        unanswered.requests,
        now.endpoint,
        now.service,
        waited.as_secs_f64(),
        100.0 * usual.ratio()
    ))
}

/// Returns how many requests to an endpoint's service usually take longer than `waited`, by its
/// latency histogram. `None` if `waited` is below the first bucket.
fn usually_slower_than(endpoint: &WaitingEndpoint, waited: Duration) -> Option<ErrorRate> {
    let bucket = REQUEST_BOUNDS
        .partition_point(|bound| u128::from(*bound) <= waited.as_nanos())
        .checked_sub(1)?;

    // The histogram is cumulative, so its last bucket counts all requests.
    let requests = endpoint.usual[REQUEST_BOUNDS.len()];

    Some(ErrorRate {
        errors: requests.saturating_sub(endpoint.usual[bucket]),
        requests,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A route's id, its number of requests, and its numbers of 5xx and 403 responses.
    type Row = (&'static str, u64, u64, u64);

    fn judged(tried: &[Row], earlier: &[Row], others: &[Row], foretold: f64) -> Option<String> {
        let counts = |rows: &[Row]| -> AnswerCounts {
            rows.iter()
                .map(|&(route, total, failed, refused)| {
                    (
                        route.into(),
                        RouteAnswers {
                            total,
                            failed,
                            refused,
                            ..RouteAnswers::default()
                        },
                    )
                })
                .collect()
        };

        rise(
            &Evidence {
                tried: counts(tried),
                earlier: counts(earlier),
                others: counts(others),
            },
            false,
            |_, statuses| Forecast {
                share: if statuses.contains(&401) {
                    0.0
                } else {
                    foretold
                },
                is_doubted: false,
            },
        )
        .map(|found| found.description)
    }

    #[test]
    fn a_small_route_that_breaks_is_found_beside_a_large_one() {
        let usual = [("large", 100_000, 500, 0), ("small", 60, 0, 0)];
        let why = judged(
            &[("large", 30_000, 150, 0), ("small", 20, 20, 0)],
            &usual,
            &usual,
            0.0,
        );
        assert_eq!(
            why.as_deref(),
            Some(
                "20 of 20 responses on route `small` were 5xx, compared with 0.0% without the \
                 change"
            )
        );

        assert!(
            judged(
                &[("a", 31, 0, 15)],
                &[("a", 10, 0, 0)],
                &[("a", 15, 0, 0)],
                0.0
            )
            .is_some(),
            "also beside few requests"
        );
        assert!(
            judged(&[("new", 8, 8, 0)], &[], &[], 0.0).is_some(),
            "also the first route of a single node"
        );
    }

    #[test]
    fn errors_that_the_change_does_not_cause_or_that_were_foretold_do_not_count() {
        let calm = [("a", 1_000, 0, 0)];
        let failing = [("a", 1_000, 300, 0)];
        assert_eq!(
            judged(&failing, &calm, &failing, 0.0),
            None,
            "the service fails for all nodes"
        );

        assert_eq!(
            judged(&failing, &failing, &calm, 0.0),
            None,
            "it has failed for this node before"
        );
        assert_eq!(judged(&[("a", 1_000, 0, 250)], &calm, &calm, 0.2), None);
        assert!(
            judged(&[("a", 1_000, 0, 900)], &calm, &calm, 0.2).is_some(),
            "far more than foretold"
        );
        assert!(
            judged(&[("a", 1_000, 0, 1_000)], &calm, &calm, 0.7).is_some(),
            "all, where most were foretold"
        );
        assert_eq!(
            judged(&[("a", 4, 4, 0)], &calm, &calm, 0.0),
            None,
            "too few"
        );
        assert_eq!(
            judged(
                &[("a", 1_000, 62, 0)],
                &[("a", 900, 45, 0)],
                &[("a", 3_000, 150, 0)],
                0.0
            ),
            None,
            "chance"
        );
    }

    #[test]
    fn refusals_that_could_not_be_judged_count_also_on_a_new_route_unless_they_are_accepted() {
        let counts = |id: &str, total, refused| {
            (
                id.to_string(),
                RouteAnswers {
                    total,
                    refused,
                    ..RouteAnswers::default()
                },
            )
        };

        let tried = [counts("large", 100_000, 0), counts("new", 50, 50)].into();
        let evidence = Evidence {
            tried,
            earlier: [counts("large", 100_000, 0)].into(),
            others: AnswerCounts::new(),
        };
        let rises = |accepts, is_doubted| {
            rise(&evidence, accepts, |_, _| Forecast {
                share: 0.0,
                is_doubted,
            })
            .is_some()
        };

        assert_eq!(
            [rises(false, true), rises(true, true), rises(false, false)],
            [true, false, false]
        );
    }

    #[test]
    fn foretold_refusals_do_not_count_if_their_route_has_become_busier() {
        let counts = |id: &str, total, refused| {
            (
                id.to_string(),
                RouteAnswers {
                    total,
                    refused,
                    ..RouteAnswers::default()
                },
            )
        };

        let tried = [counts("closed", 480, 480), counts("other", 70, 0)].into();
        let evidence = Evidence {
            tried,
            earlier: [counts("other", 1_000, 0)].into(),
            others: AnswerCounts::new(),
        };

        let forecast = |route: Option<&str>, statuses: &RangeInclusive<u16>| match route {
            Some("closed") if statuses.contains(&403) => Forecast {
                share: 1.0,
                is_doubted: false,
            },
            None if statuses.contains(&403) => Forecast {
                share: 0.1,
                is_doubted: false,
            },
            _ => Forecast::default(),
        };
        assert_eq!(rise(&evidence, false, forecast), None);
    }

    #[test]
    fn failures_of_requests_from_before_the_trial_do_not_count() {
        let counts = |total, failed| {
            AnswerCounts::from([(
                "a".into(),
                RouteAnswers {
                    total,
                    failed,
                    ..RouteAnswers::default()
                },
            )])
        };

        let judged = |earlier_failures| {
            let mut evidence = Evidence::default();
            evidence.add_tried(&counts(1_000, 0), &counts(1_160, 80), |_| earlier_failures);
            evidence.add_earlier(&counts(1_000, 0), &AnswerCounts::new());
            (
                rise(&evidence, false, |_, _| Forecast::default()).is_some(),
                evidence.requests(),
            )
        };

        assert_eq!(
            [0, 20, 80, 500].map(judged),
            [(true, 160), (true, 140), (false, 80), (false, 80)]
        );
    }

    #[test]
    fn requests_that_hang_count_unless_the_service_is_known_to_be_slow() {
        // `usual` has the earlier answers that were quick, and those that took more than ten
        // seconds.
        let hangs = |sent_then, ended, in_flight_before, usual: (u64, u64)| {
            let usual = std::array::from_fn(|bucket| {
                if bucket < REQUEST_BOUNDS.len() {
                    usual.0
                } else {
                    usual.0 + usual.1
                }
            });

            let is_new = in_flight_before == 0;
            let now = WaitingEndpoint {
                sent: 2 * sent_then,
                ended,
                in_flight_before,
                is_new,
                usual,
                ..WaitingEndpoint::default()
            };
            hang(
                &[WaitingEndpoint {
                    sent: sent_then,
                    ended: 0,
                    ..now.clone()
                }],
                &[now],
                Duration::from_secs(5),
            )
            .is_some()
        };

        assert!(
            hangs(40, 0, 0, (1_000, 0)) && hangs(40, 0, 0, (0, 0)) && hangs(40, 20, 3, (1_000, 0))
        );
        assert!(
            hangs(2, 0, 0, (1_000, 0)),
            "two callers that wait for each answer"
        );
        assert!(
            !hangs(1, 0, 0, (1_000, 0)) && !hangs(2, 0, 0, (0, 0)),
            "too few"
        );
        assert!(
            !hangs(40, 48, 0, (1_000, 0)),
            "four seconds are slow, and no more"
        );
        assert!(!hangs(40, 0, 0, (10, 990)), "long polls");
        assert!(!hangs(40, 5, 240, (1_000, 0)), "as many were open before");
    }
}
