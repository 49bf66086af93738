//! Once a second, polls the state that background tasks and requests publish, and adds changes to
//! the node's event log.

pub(crate) mod actor_watch;
pub(crate) mod certificate_watch;
pub(crate) mod endpoint_watch;
pub(crate) mod pause_watch;
pub(crate) mod refusal_watch;
pub(crate) mod view_watch;

use super::overload;
use actor_watch::ActorWatch;
use actors::service::{EndpointReport, EndpointVerdict};
use certificate_watch::{CertificateChange, CertificateWatch};
use cluster::{
    World,
    log::{LogArea, LogLevel},
    offload,
};
use config::ServiceName;
use endpoint_watch::{EndpointChange, EndpointWatch};
use live::{
    current_snapshot::CurrentSnapshot, listeners::Listeners, snapshot::Snapshot,
    supervision::Supervision,
};
use membership::cluster_node::ClusterNode;
use pause_watch::{Pause, PauseWatch};
use records::clients::format_date;
use refusal_watch::{RefusalBurst, RefusalChange, RefusalWatch};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};
use telemetry::events::{Event, EventKind, EventLog};
use view_watch::ViewWatch;

const INTERVAL: Duration = Duration::from_secs(1);

/// Certificates, and which member sees which, are checked once in this many rounds of the node's
/// watch loop.
const SLOW_ROUNDS: u64 = 5;

/// The most restarted actors that get an event of their own in one round of the node's periodic
/// checks. Further ones are only counted.
const ACTORS_MAX: usize = 5;

/// The parts of a node that are watched for changes, and the log that gets the events.
pub struct WatchedParts {
    pub world: Arc<dyn World>,
    pub snapshot: Arc<CurrentSnapshot>,
    pub listeners: Arc<Listeners>,
    pub supervision: Arc<Supervision>,
    pub cluster_node: Option<Arc<ClusterNode>>,
    pub events: Arc<EventLog>,
}

#[derive(Default)]
struct NodeWatch {
    endpoints: EndpointWatch,
    overloads: BTreeMap<ServiceName, SeenOverload>,
    refusals: RefusalWatch,
    actors: ActorWatch,
    certificates: CertificateWatch,
    views: ViewWatch,
    round: u64,
}

/// The overload state of a service at the last check.
#[derive(Default)]
struct SeenOverload {
    /// How often the service has become overloaded.
    episodes: u64,
    is_overloaded: bool,
}

/// One point in time, on both the monotonic clock and the wall clock.
#[derive(Clone, Copy)]
struct Moment {
    now: Instant,
    wall: SystemTime,
}

impl Moment {
    fn wall_at(self, at: Instant) -> SystemTime {
        self.wall - self.now.saturating_duration_since(at)
    }
}

/// Reports the node's changes and pauses as events, until the future is dropped.
pub async fn run(parts: Arc<WatchedParts>) {
    // Side by side, so that a look that takes long does not count as a pause.
    tokio::join!(report_changes(&parts), report_pauses(&parts));
}

async fn report_pauses(parts: &WatchedParts) {
    let mut watch = PauseWatch::new(parts.world.now(), parts.world.wall_time());
    loop {
        tokio::time::sleep(pause_watch::INTERVAL).await;
        let wall = parts.world.wall_time();
        for pause in watch.update(parts.world.now(), wall) {
            let name = parts.snapshot.load().gateway.node.name.clone();
            let (what, text) = match pause {
                Pause::NotRun(span) => {
                    let causes = "the process was suspended, or the host was paused or overloaded";
                    (
                        "paused",
                        format!("node {name} stalled for {}: {causes}", rounded(span)),
                    )
                }
                Pause::ClockJumped(span) => {
                    let causes = "the host was suspended, or the system time was changed";
                    (
                        "clock_jumped",
                        format!(
                            "clock on {name} jumped forward by {}: {causes}",
                            rounded(span)
                        ),
                    )
                }
            };

            parts.events.log(
                LogLevel::Warn,
                LogArea::Node,
                Event::new(EventKind::Node, what, &*name, text, wall),
            );
        }
    }
}

async fn report_changes(parts: &Arc<WatchedParts>) {
    let mut watch = NodeWatch::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let looked_at = parts.clone();

        // With thousands of endpoints this takes too long for a thread that serves.
        watch = offload(&*parts.world, move || {
            watch.look(&looked_at);
            watch
        })
        .await;
    }
}

impl NodeWatch {
    fn look(&mut self, parts: &WatchedParts) {
        let moment = Moment {
            now: parts.world.now(),
            wall: parts.world.wall_time(),
        };
        let snapshot = parts.snapshot.load_full();
        self.look_at_endpoints(parts, &snapshot, moment);
        self.look_at_overloads(parts, &snapshot, moment);
        self.look_at_limits(parts, &snapshot, moment);
        self.look_at_actors(parts, moment);

        if self.round.is_multiple_of(SLOW_ROUNDS) {
            self.look_at_certificates(parts, moment);
            self.look_at_views(parts, moment);
        }

        self.round += 1;
    }

    fn look_at_endpoints(&mut self, parts: &WatchedParts, snapshot: &Snapshot, moment: Moment) {
        for live in parts.supervision.awake(snapshot) {
            let name = &live.service.name;
            let mut report = None;
            for target in &live.state.endpoint_set().endpoints {
                let verdict = if target.drain {
                    EndpointVerdict::Draining
                } else {
                    target.load.verdict(moment.now)
                };

                let since = moment.now - target.load.unchanged_for(moment.now).unwrap_or_default();
                let Some(change) = self
                    .endpoints
                    .update(name, &target.endpoint, verdict, since)
                else {
                    continue;
                };

                let about = format!("{} of {name}", target.endpoint);
                let (what, text) = match change {
                    EndpointChange::Out(verdict) => {
                        let report = report.get_or_insert_with(|| live.state.report(moment.now));
                        (
                            verdict.as_str(),
                            out_text(&about, verdict, report.endpoint(&target.endpoint)),
                        )
                    }
                    EndpointChange::Back { after } => (
                        "back",
                        format!("endpoint {about} recovered after {}", rounded(after)),
                    ),
                };

                let at = moment.wall_at(since);
                let event = Event::new(EventKind::Endpoint, what, about, text, at);
                parts.events.log(LogLevel::Debug, LogArea::Health, event);
            }
        }

        self.endpoints.end_round();
    }

    fn look_at_overloads(&mut self, parts: &WatchedParts, snapshot: &Snapshot, moment: Moment) {
        let mut before = std::mem::take(&mut self.overloads);
        for live in snapshot
            .services
            .iter()
            .filter(|live| live.load.has_been_overloaded())
        {
            let name = &live.service.name;
            let status = live.load.status();
            let Some((since, last, _)) = &status.overloaded else {
                continue;
            };

            let is_overloaded = status
                .decision
                .as_ref()
                .is_some_and(|decision| decision.limit.is_some());
            let SeenOverload {
                episodes,
                is_overloaded: was_overloaded,
            } = before.remove(name).unwrap_or_default();

            let log = |level, what, text, at| {
                parts.events.log(
                    level,
                    LogArea::Upstreams,
                    Event::new(
                        EventKind::Endpoint,
                        what,
                        name.as_str(),
                        text,
                        moment.wall_at(at),
                    ),
                )
            };

            if status.episodes != episodes {
                let mode = live.service.overload.map(|policy| policy.mode);
                log(
                    LogLevel::Warn,
                    "overloaded",
                    overload::beginning(name.as_str(), mode, &status).unwrap_or_default(),
                    *since,
                );
            } else if was_overloaded && !is_overloaded {
                log(
                    LogLevel::Info,
                    "overload_over",
                    format!(
                        "{name} recovered from overload after {}",
                        rounded(*last - *since)
                    ),
                    *last,
                );
            }

            self.overloads.insert(
                name.clone(),
                SeenOverload {
                    episodes: status.episodes,
                    is_overloaded,
                },
            );
        }
    }

    fn look_at_limits(&mut self, parts: &WatchedParts, snapshot: &Snapshot, moment: Moment) {
        // The limits of a queue set its pace, and refuse nobody.
        for live in snapshot
            .limits()
            .filter(|live| !live.limit.name.as_str().starts_with("queue:"))
        {
            let name = &live.limit.name;
            let Some(change) = self
                .refusals
                .update(name, live.policy.counts().refused, moment.now)
            else {
                continue;
            };

            let event = match change {
                RefusalChange::Began => {
                    let text = format!("limit {name} started rejecting requests");
                    Event::new(
                        EventKind::Limit,
                        "refuses",
                        name.as_str(),
                        text,
                        moment.wall,
                    )
                }
                RefusalChange::Ended(RefusalBurst {
                    first,
                    last,
                    refused,
                }) => {
                    let text = format!(
                        "limit {name} stopped rejecting requests after {}",
                        rounded(last - first)
                    );
                    let event = Event::new(
                        EventKind::Limit,
                        "refuses_no_more",
                        name.as_str(),
                        text,
                        moment.wall_at(last),
                    );

                    Event {
                        refused: Some(refused),
                        ..event
                    }
                }
            };

            parts.events.add(event);
        }

        self.refusals.end_round();
    }

    fn look_at_actors(&mut self, parts: &WatchedParts, moment: Moment) {
        let restarted = self.actors.update(parts.supervision.tree());
        for status in restarted.iter().take(ACTORS_MAX) {
            let (at, why) = match &status.failure {
                Some((at, why)) => (moment.wall_at(*at), format!(": {why}")),
                None => (moment.wall, String::new()),
            };

            let text = format!("actor {} was restarted{why}", status.id);
            parts.events.add(Event::new(
                EventKind::Actor,
                "restarted",
                status.id.as_str(),
                text,
                at,
            ));
        }

        if restarted.len() > ACTORS_MAX {
            let text = format!(
                "{} more actors were restarted; see `shoal actors`",
                restarted.len() - ACTORS_MAX
            );
            parts.events.add(Event::new(
                EventKind::Actor,
                "restarted",
                "others",
                text,
                moment.wall,
            ));
        }
    }

    fn look_at_certificates(&mut self, parts: &WatchedParts, moment: Moment) {
        let listeners = parts.listeners.settings();
        let admin = parts.listeners.admin_tls.load_full();
        let shown = listeners
            .iter()
            .filter_map(|settings| settings.tls.as_deref())
            .chain(admin.as_deref());

        for (file, not_after, change) in self
            .certificates
            .update(shown.flat_map(|tls| tls.not_after()), moment.wall)
        {
            let file = file.display().to_string();
            let until = format_date(not_after);
            let (what, text) = match change {
                CertificateChange::Renewed => (
                    "renewed",
                    format!("certificate {file} was renewed and is valid until {until}"),
                ),
                CertificateChange::EndsWithin(left) => {
                    let hours = left.as_secs() / 3_600;
                    let left = if hours < 48 {
                        format!("{hours} hours")
                    } else {
                        format!("{} days", hours / 24)
                    };

                    (
                        "ends_soon",
                        format!("certificate {file} expires in {left} ({until})"),
                    )
                }
                CertificateChange::Expired => {
                    ("expired", format!("certificate {file} expired at {until}"))
                }
            };

            parts.events.add(Event::new(
                EventKind::Certificate,
                what,
                file,
                text,
                moment.wall,
            ));
        }
    }

    fn look_at_views(&mut self, parts: &WatchedParts, moment: Moment) {
        let Some(cluster_node) = &parts.cluster_node else {
            return;
        };

        let unseen = view_watch::unseen_members(&cluster_node.membership().view());
        let (what, text) = match self.views.update(!unseen.is_empty(), moment.now) {
            Some(true) => ("views_disagree", view_watch::difference_text(&unseen)),
            Some(false) => ("views_agree", "membership views agree again".to_string()),
            None => return,
        };

        parts.events.add(Event::new(
            EventKind::Member,
            what,
            "views",
            text,
            moment.wall,
        ));
    }
}

/// Why an endpoint is out of rotation, in a sentence.
fn out_text(about: &str, verdict: EndpointVerdict, report: Option<&EndpointReport>) -> String {
    let state = match verdict {
        EndpointVerdict::Open => "tripped its circuit breaker",
        EndpointVerdict::Unhealthy => "became unhealthy",
        _ => "was ejected",
    };

    let last = |report: &EndpointReport| {
        let error = if verdict == EndpointVerdict::Unhealthy {
            &report.last_probe_error
        } else {
            &report.last_error
        };
        error.as_ref().map(|error| error.what.to_string())
    };

    // That probes made it unhealthy goes without saying.
    let why = report
        .and_then(|report| report.why)
        .filter(|why| why.is_ejection())
        .map(|why| why.as_str().to_string());
    let why: Vec<String> = why.into_iter().chain(report.and_then(last)).collect();
    if why.is_empty() {
        format!("endpoint {about} {state}")
    } else {
        format!("endpoint {about} {state}: {}", why.join(", "))
    }
}

pub fn rounded(span: Duration) -> String {
    match span.as_secs_f64().round() as u64 {
        0 => "less than 1 s".to_string(),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::service::{LastError, RequestCounts, VerdictReason};

    #[test]
    fn an_outage_is_told_with_its_cause() {
        let error = |what: &str| {
            Some(LastError {
                what: what.into(),
                age: Duration::ZERO,
            })
        };

        let report = |verdict, why| EndpointReport {
            endpoint: "a:80".into(),
            verdict,
            checked: true,
            unchanged_for: None,
            why,
            out_for: None,
            times_out: 1,
            last_error: error("answered 503"),
            last_probe_error: error("not connected"),
            in_flight: 0,
            requests: RequestCounts::default(),
        };

        for (verdict, why, expected) in [
            (
                EndpointVerdict::Ejected,
                Some(VerdictReason::Consecutive5xx),
                "endpoint a:80 of shop was ejected: consecutive_5xx, answered 503",
            ),
            (
                EndpointVerdict::Unhealthy,
                Some(VerdictReason::Probes),
                "endpoint a:80 of shop became unhealthy: not connected",
            ),
            (
                EndpointVerdict::Open,
                None,
                "endpoint a:80 of shop tripped its circuit breaker: answered 503",
            ),
        ] {
            assert_eq!(
                out_text("a:80 of shop", verdict, Some(&report(verdict, why))),
                expected
            );
        }

        assert_eq!(
            out_text("a:80 of shop", EndpointVerdict::Ejected, None),
            "endpoint a:80 of shop was ejected"
        );
    }
}
