//! Read-only operator steps: running `explain`, reading every admin API path that a viewer may, and
//! fetching final usage and queue counts.

use super::{
    super::{
        caller::{HOST, headers, send},
        calls::{Call, Place, SESSIONS},
        endpoint::PROCESSOR_REFUSES,
        features::Names,
        ledger::NEVER,
        lookups,
        promises::Promise,
        routes::{Document, TEAMS},
        texts::document_text,
    },
    Operator, PAUSE,
    changes::{content, invalid_drafts},
};
use hyper::Method;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// How many calls are explained and then sent.
const EXPLAINED: usize = 30;

/// The admin API path of the run's usage report. The range starts early, because clock skew can put
/// a node on the previous day.
const USAGE: &str = "/v1/usage?by=none&since=2025-12-30&until=2026-01-03";

impl Operator {
    pub(super) async fn explain(&mut self) {
        let habits: Names = self
            .machines
            .plan
            .habits
            .iter()
            .copied()
            .filter(|habit| ["accents", "odd-paths", SESSIONS].contains(habit))
            .collect();

        for _ in 0..EXPLAINED {
            let node = self.some_node();
            let team = self.rng.below(TEAMS.len());
            let document = self.current(team);
            let call = Call {
                case: 0,
                ..Call::draw(&mut self.rng, node, &document, Place::Office, &habits)
            };
            let key = {
                let ledger = self.ledger.lock();
                ledger
                    .key_of(call.who)
                    .map(|key| ledger.keys[key].value.clone())
            };

            let mut explained = self
                .machines
                .ask(
                    node,
                    "viewer",
                    Method::POST,
                    "/v1/explain",
                    question(&call, key.as_deref()),
                )
                .await;

            let had_origin = call.is_of_app();
            let call = send(
                self.ledger.clone(),
                Call {
                    case: usize::MAX,
                    ..call
                },
            )
            .await;

            // A call gets its number when it is sent, and the number decides whether it has an
            // `Origin`. Then it was another request.
            if call.is_of_app() != had_origin && !agrees(&explained.body["verdict"], &call) {
                explained = self
                    .machines
                    .ask(
                        node,
                        "viewer",
                        Method::POST,
                        "/v1/explain",
                        question(&call, key.as_deref()),
                    )
                    .await;
            }

            // `explain` sends no lookups, so it cannot know their verdict.
            let route = document.route_for(&call);
            let is_refused_by_lookup = call.status() == Some(403)
                && route.is_some_and(|route| lookups::refuses(route, &call));

            if !is_refused_by_lookup && !agrees(&explained.body["verdict"], &call) {
                let evidence = format!(
                    "`explain` says {} of {call}, which then gets {:?}",
                    explained.body["verdict"],
                    call.status()
                );
                self.ledger
                    .lock()
                    .note(Promise::Truth, "explained otherwise", evidence);
            }

            let is_copied = explained.body["rules"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|rule| rule["result"] == "copied");

            if is_copied
                && (explained.body["cache"]["result"] == "hit" || call.status() == Some(202))
            {
                self.ledger.lock().note(
                    Promise::Truth,
                    "explained as copied",
                    format!("{call} reaches no service, and so no mirror"),
                );
            }
        }
    }

    /// A viewer reads every page that the admin API describes, and compares drafts.
    pub(super) async fn view(&mut self) {
        let node = self.some_node();
        let described = self
            .machines
            .ask(node, "viewer", Method::GET, "/v1/openapi.json", Value::Null)
            .await;

        for (path, _) in described.body["paths"]
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(_, methods)| methods["get"].is_object())
        {
            for path in self.filled(path) {
                let page = self
                    .machines
                    .ask(node, "viewer", Method::GET, &path, Value::Null)
                    .await;
                if page.status == 0 || page.status == 500 {
                    self.expect_success(Promise::Truth, &format!("GET {path}"), &page);
                }
            }
        }

        let mirrors = self
            .machines
            .ask(node, "viewer", Method::GET, "/v1/mirrors", Value::Null)
            .await;

        for route in mirrors.body["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|mirror| mirror["route"].as_str())
        {
            self.machines
                .ask(
                    node,
                    "viewer",
                    Method::GET,
                    &format!("/v1/cluster/mirrors?route={route}"),
                    Value::Null,
                )
                .await;
        }

        for (team, name) in TEAMS.iter().enumerate() {
            let next = self.draw_next(team);
            for mut draft in invalid_drafts(&self.current(team))
                .into_iter()
                .chain([document_text(&next), prying_draft(&next)])
            {
                // A node with files compares a draft with all of them.
                if !self.machines.plan.has_documents {
                    draft = format!(
                        "{draft}\n{}",
                        super::super::texts::main_document(self.machines.plan.defaults())
                    );
                }

                let path = format!("/v1/documents/{name}/diff?impact");
                let compared = self
                    .machines
                    .ask(node, "viewer", Method::POST, &path, content(team, draft))
                    .await;

                if compared.body["impact"]["text"]
                    .as_str()
                    .is_some_and(|text| text.contains("false: claim.name"))
                {
                    self.ledger.lock().note(
                        Promise::Secrets,
                        "claim shown to a viewer",
                        "the impact says whose name is before B".into(),
                    );
                }
            }
        }
    }

    /// Expands an OpenAPI path template into one path for each possible value of its parameter.
    fn filled(&self, path: &str) -> Vec<String> {
        let Some((before, after)) = path
            .split_once('{')
            .and_then(|(before, rest)| Some((before, rest.split_once('}')?.1)))
        else {
            return vec![path.to_owned()];
        };

        let of_teams = TEAMS.iter().flat_map(|team| {
            ["", "-0", "-1", "-2", "-audit", "-quota"].map(|end| format!("{team}{end}"))
        });

        let keys: Vec<String> = self
            .ledger
            .lock()
            .keys
            .iter()
            .map(|key| key.id.clone())
            .collect();
        let names = of_teams
            .chain(keys)
            .chain(["main", "acme", "a", "root"].map(String::from));

        // A second parameter is a revision, an endpoint or a page of a member, of which the first
        // lists all that it has.
        if after.contains('{') {
            Vec::new()
        } else {
            names.map(|name| format!("{before}{name}{after}")).collect()
        }
    }

    /// Lets all calls end, and asks for usage and for the messages that the queues still have.
    pub(super) async fn close_books(&mut self) {
        self.ledger.lock().are_callers_active = false;
        sleep(2 * PAUSE).await;
        let mut kept = 0;
        for node in &self.machines.running {
            let queues = self
                .machines
                .ask(*node, "viewer", Method::GET, "/v1/queues", Value::Null)
                .await;
            self.ledger
                .lock()
                .trace
                .line("operator", format_args!("queues: {}", queues.body));

            let reports = queues
                .body
                .as_array()
                .or(queues.body["items"].as_array())
                .into_iter()
                .flatten();

            for report in reports {
                let counters = &report["books"];
                let count = |values: &[&Value]| {
                    values
                        .iter()
                        .filter_map(|value| value.as_u64())
                        .sum::<u64>()
                };

                let undelivered = count(&[&report["waiting"], &report["dead"], &counters["lost"]]);
                kept += undelivered;
                if counters.is_object()
                    && counters["taken"]
                        != undelivered + count(&[&counters["delivered"], &counters["discarded"]])
                {
                    self.ledger.lock().note(
                        Promise::AccountedFor,
                        "books",
                        format!("the books do not add up: {report}"),
                    );
                }

                if count(&[&counters["lost"]]) > 0
                    && !self
                        .ledger
                        .lock()
                        .actions(Duration::ZERO, NEVER)
                        .contains("damage")
                {
                    self.ledger.lock().note(
                        Promise::AccountedFor,
                        "books",
                        format!("messages count as lost without any damage: {report}"),
                    );
                }
            }

            self.machines.read_access_log(*node);
        }

        let node = self.some_node();
        let usage = self
            .machines
            .ask(node, "viewer", Method::GET, USAGE, Value::Null)
            .await;
        let list = |name: &str| usage.body[name].as_array().cloned().unwrap_or_default();
        let is_complete = self.expect_success(Promise::AccountedFor, "a report of usage", &usage)
            && list("silent").is_empty()
            && list("missing").is_empty();

        let mut ledger = self.ledger.lock();
        ledger
            .trace
            .line("operator", format_args!("usage: {}", usage.body));
        ledger.usage = is_complete.then(|| {
            list("items")
                .iter()
                .filter_map(|row| row["requests"].as_u64())
                .sum()
        });

        ledger.messages_kept = Some(kept);
    }
}

/// Returns a draft configuration whose impact report could leak information about a claim in each
/// caller's token.
fn prying_draft(document: &Document) -> String {
    let keys = "auth = 'staff'\nrequire = \"claim.name > 'B'\"\nrespond.body = ''";
    let route = format!("match = '/{}/reports/1'\n{keys}", TEAMS[document.team]);
    format!("{}\n[[route]]\n{route}\n", document_text(document))
}

/// Builds the body of an `explain` request for a call from the host `office` with the API key
/// `key`.
fn question(call: &Call, key: Option<&str>) -> Value {
    let headers: Map<String, Value> = headers(call, key)
        .into_iter()
        .map(|(name, value)| (name.into(), value.into()))
        .collect();

    json!({
        "method": call.method.as_str(),
        "url": format!("http://{HOST}{}", call.target()),
        "listener": "plain",
        "headers": headers,
        "client_ip": turmoil::lookup("office").to_string(),
        // Without one, `explain` checks only the head.
        "body": call.body().unwrap_or_default(),
    })
}

/// Whether the verdict of `explain` matches the actual response. Limits and overload may decide
/// differently a moment later, and a verdict does not predict the response from static files, a
/// processor or an endpoint.
fn agrees(verdict: &Value, call: &Call) -> bool {
    let Some(answer) = &call.answer else {
        return false;
    };

    let may_differ = |status: u64| status == 429 || status == 503;
    match (verdict["kind"].as_str(), verdict["status"].as_u64()) {
        _ if may_differ(answer.status.into()) || answer.status == PROCESSOR_REFUSES => true,
        (Some("files" | "awaits_identity"), _) => true,
        (Some("forward"), _) => call.is_served() || answer.created.is_some(),
        (_, Some(status)) => may_differ(status) || status == u64::from(answer.status),
        _ => false,
    }
}
