//! Checks the cluster's list of problems: a lasting fault must be listed, and a stable, healthy
//! cluster must list none.

use super::{
    super::{
        caller::is_served,
        calls::{Call, Who},
        ledger::NEVER,
        promises::Promise,
        routes::{Route, SLOTS, TEAMS},
    },
    Operator, PAUSE,
};
use crate::{rng::SeededRng, shim};
use hyper::Method;
use serde_json::Value;
use std::time::Duration;
use tokio::time::sleep;

/// The maximum number of polls of the cluster's list of problems, which take a minute in total.
const ASKS_MAX: usize = 30;

const CALLS_IN_A_PAUSE: u32 = 16;

impl Operator {
    async fn problems(&self, node: usize) -> Vec<Value> {
        let page = self
            .machines
            .ask(
                node,
                "viewer",
                Method::GET,
                "/v1/cluster/problems",
                Value::Null,
            )
            .await;
        self.expect_success(Promise::Truth, "a request for the problems", &page);

        let items = page.body["items"].as_array().into_iter().flatten();
        let problems: Vec<_> = items
            .filter(|item| item["severity"] == "problem")
            .cloned()
            .collect();
        self.expect_incidents(&page.body, &problems);
        problems
    }

    /// Expects each problem to belong to an incident, and a service to be in only one.
    fn expect_incidents(&self, page: &Value, problems: &[Value]) {
        let incidents = page["incidents"].as_array().map_or(&[][..], Vec::as_slice);
        for problem in problems {
            let is_listed = incidents.iter().any(|it| it["id"] == problem["incident"]);
            let mut of_service = problems.iter().filter(|other| {
                other["service"].is_string() && other["service"] == problem["service"]
            });
            if !is_listed || of_service.any(|other| other["incident"] != problem["incident"]) {
                let evidence = format!("{problem} is not in the one incident of its cause: {page}");
                self.ledger
                    .lock()
                    .note(Promise::Truth, "incidents", evidence);
            }
        }
    }

    /// Expects a problem of one of these kinds.
    pub(super) async fn expect_problem(&self, node: usize, kinds: &[&str]) {
        let problems = self.problems(node).await;
        if !problems
            .iter()
            .any(|problem| kinds.iter().any(|kind| problem["kind"] == *kind))
        {
            self.ledger.lock().note(
                Promise::Truth,
                "all is well",
                format!(
                    "there is no problem of {kinds:?}, only {}",
                    Value::from(problems)
                ),
            );
        }
    }

    /// Lets the callers of a route succeed, and then fail for a cause that is drawn. Within a
    /// minute, the route has to have a problem.
    pub(super) async fn fail_a_route(&mut self) {
        self.rng = SeededRng::named(self.ledger.lock().calls.len() as u64, "incident");
        let (team, slot) = (self.rng.below(TEAMS.len()), self.rng.below(SLOTS.len()));
        let status = *self
            .rng
            .pick(&[0, 200, 200, 400, 401, 403, 404, 429, 500, 501]);

        // Where the endpoints work, the tokens are signed with another key.
        let who = if status == 200 { Who::Forger } else { Who::Ann };
        self.ledger.lock().fixed_status = Some(200);
        if self.served_in_a_pause(team, slot, Who::Ann).await < CALLS_IN_A_PAUSE {
            return;
        }

        self.ledger.lock().fixed_status = Some(status);
        let end = shim::elapsed() + Duration::from_secs(60);
        while shim::elapsed() < end {
            if self.served_in_a_pause(team, slot, who).await > 0 {
                return;
            }

            let node = self.some_node();
            if let Some(problem) = self
                .problems(node)
                .await
                .iter()
                .find(|problem| problem["page"][0] == "routes")
            {
                return self
                    .ledger
                    .lock()
                    .trace
                    .line("operator", format_args!("the incident is named: {problem}"));
            }
        }

        let evidence = format!(
            "route {slot} of {} has failed for a minute, while its endpoints answered {status}",
            TEAMS[team]
        );
        self.ledger
            .lock()
            .note(Promise::Truth, "all is well", evidence);
    }

    async fn served_in_a_pause(&mut self, team: usize, slot: usize, who: Who) -> u32 {
        let mut served = 0;
        for _ in 0..CALLS_IN_A_PAUSE {
            // A slow route must not thin out its callers.
            let pause = sleep(PAUSE / CALLS_IN_A_PAUSE);
            served += u32::from(
                is_served(Call {
                    who,
                    ..Call::aimed(self.some_node(), team, slot)
                })
                .await,
            );
            pause.await;
        }

        served
    }

    async fn call_each_route(&self) {
        for (team, slot) in
            (0..TEAMS.len()).flat_map(|team| (0..SLOTS.len()).map(move |slot| (team, slot)))
        {
            for node in &self.machines.running {
                // Each method may be an operation of its own, and some routes take only writes.
                for method in [Method::GET, Method::PUT, Method::POST] {
                    let call = Call {
                        method,
                        ..Call::aimed(*node, team, slot)
                    };

                    let document = self.current(team);
                    let route = document.route_for(&call);
                    if !route.is_some_and(|route| always_refuses(route, &call)) {
                        is_served(call).await;
                    }
                }
            }
        }
    }

    /// Gives each route that serves only files the one that [`Self::call_each_route`] asks for.
    /// Without it, a route that was changed into such a route really fails for good.
    fn provide_files(&self) {
        let documents = self.ledger.lock().current.clone();
        for document in &documents {
            for slot in 0..SLOTS.len() {
                // With `priority`, a wider route takes the paths of the others.
                let route = document.route_for(&Call::aimed(0, document.team, slot));
                if !route.is_some_and(|route| route.has("files.only")) {
                    continue;
                }

                for node in &self.machines.running {
                    let path = Call::aimed(*node, document.team, slot).path;
                    let file = format!("/srv/{}{path}", TEAMS[document.team]);
                    self.machines.write(*node, &file, "a page");
                }
            }
        }
    }

    /// Expects the cluster to list no problems, except for queued messages that were lost or left
    /// behind under a queue's old name, and for the mirrors that really are dead.
    pub(super) async fn expect_no_problem(&mut self) {
        let actions = self.ledger.lock().actions(Duration::ZERO, NEVER);
        let lasting = [
            ("queue_lost", &["damage", "restore"][..]),
            (
                "queue_stranded",
                &["rename", "apply", "reload", "roll-back", "restore"],
            ),
        ];
        let is_true = |problem: &Value| {
            // Once its endpoint is ejected, such a service stays down without further copies.
            let service = problem["service"].as_str().unwrap_or_default();
            let is_dead_mirror = problem["kind"] == "service_down" && service.ends_with("-dead");

            is_dead_mirror
                || lasting.iter().any(|(kind, by)| {
                    problem["kind"] == *kind && by.iter().any(|action| actions.contains(action))
                })
        };

        let node = self.some_node();

        // Only a success ends a problem of requests.
        self.ledger.lock().fixed_status = Some(200);
        self.provide_files();
        self.call_each_route().await;
        let mut left = Vec::new();
        for _ in 0..ASKS_MAX {
            left = self.problems(node).await;
            left.retain(|problem| !is_true(problem));
            if left.is_empty() {
                return;
            }
            let pause = sleep(PAUSE);

            // A split may have sent all those calls to its other service, and an outage lasts until
            // successes are back at a part of their usual rate.
            let needs_calls = |problem: &Value| {
                problem["kind"] == "credentials_refused" || problem["kind"] == "route_failing"
            };
            if left.iter().any(needs_calls) {
                self.call_each_route().await;
            }

            pause.await;
        }

        self.ledger.lock().note(
            Promise::Truth,
            "false alarm",
            format!(
                "a minute after the last step there is {}",
                Value::from(left)
            ),
        );
    }
}

/// Whether such calls would make the route really fail: static files refuse every write, and a read
/// that becomes a write has no body for the schema.
fn always_refuses(route: &Route, call: &Call) -> bool {
    if call.is_write() {
        route.has("files.only")
    } else {
        route.has("request.method.write") && route.has("validate")
    }
}
