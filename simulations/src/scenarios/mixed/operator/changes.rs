//! Steps that change the configuration: through the admin API with a team's restricted token, or by
//! editing and reloading each node's file.

use super::{
    super::{
        NODES,
        caller::send,
        calls::Call,
        features::with_feature,
        ledger::{Arrival, SpanKind},
        machines::Reply,
        plan::draw_change,
        promises::Promise,
        routes::{Document, Route, SLOTS, Site, TEAMS},
        texts::{self, FILE, document_text, secret_file, secret_variable},
    },
    Operator, PAUSE,
};
use crate::shim;
use hyper::Method;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::{task::spawn_local, time::sleep};

const OPENS: &str = "E9055";
pub(super) const TAKEN_BACK: &str = "E9058";

/// The minimum number of requests that the trial of a configuration change needs to reach a
/// verdict.
pub(super) const JUDGED_FROM: usize = 20;

/// How long a node may still serve a configuration change after the change has failed its trial
/// there.
pub(super) const TAKING_BACK: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum How {
    Now,
    AfterTrial,
    ByRollback,
}

/// The body that sends a team's document with its files.
pub(super) fn content(team: usize, text: String) -> Value {
    let files: Map<String, Value> = texts::public_files(team)
        .into_iter()
        .chain([("a.toml".to_owned(), text)])
        .map(|(name, text)| (name, text.into()))
        .collect();
    json!({ "main": "a.toml", "files": files })
}

/// Drafts that no node can serve. Two of them name a secret where none belongs, and the last one a
/// variable that is not the team's.
pub(super) fn invalid_drafts(document: &Document) -> [String; 4] {
    let team = document.team;
    let text = document_text(document);
    let mistakes = [
        "limit = ['nowhere']".to_owned(),
        format!("max_body.env = '{}'", secret_variable(team)),
        format!("validate = '{}'", secret_file(team, document.secret)),
        "request.set.x-key.env = 'FORBIDDEN'".to_owned(),
    ];

    mistakes.map(|line| {
        format!(
            "{text}\n[[route]]\nmatch = '/{0}/new'\nauth = 'keys'\nservice = '{0}-audit'\n{line}\n",
            TEAMS[team]
        )
    })
}

impl Operator {
    /// Applies the initial configuration documents with the unrestricted admin token, which grants
    /// each team its part of the gateway.
    pub(super) async fn apply_first_documents(&self, documents: &[Document]) -> Result<(), String> {
        let teams = documents.iter().map(|document| {
            (
                TEAMS[document.team],
                content(document.team, document_text(document)),
            )
        });

        let main = texts::main_document(self.machines.plan.defaults());
        for (name, body) in [(
            "main",
            json!({ "main": "a.toml", "files": { "a.toml": main } }),
        )]
        .into_iter()
        .chain(teams)
        {
            let reply = self
                .machines
                .ask(
                    0,
                    "admin",
                    Method::PUT,
                    &format!("/v1/documents/{name}?now"),
                    body,
                )
                .await;

            if !reply.is_success() {
                return Err(format!(
                    "the first version of `{name}` is answered with {}",
                    reply.summary()
                ));
            }
        }

        if let Some(tunnels) = &self.machines.plan.tunnels {
            let reply = self.apply_tunnels(0, &tunnels.first).await;
            if !reply.is_success() {
                return Err(format!("the tunnels are answered with {}", reply.summary()));
            }
        }

        Ok(())
    }

    /// Returns the configuration document with a new, unique version number.
    pub(super) fn stamped(&mut self, document: Document) -> Document {
        self.stamps += 1;
        Document {
            stamp: self.stamps,
            ..document
        }
    }

    pub(super) fn draw_next(&mut self, team: usize) -> Document {
        let changed = draw_change(
            &mut self.rng,
            &self.ledger.lock().current[team],
            &self.machines.plan.features,
        );
        self.stamped(changed)
    }

    /// Applies a valid configuration change, with `allow_open` if the cluster asks for it. Only a
    /// failed trial may refuse the change.
    pub(super) async fn change(&mut self, document: Document, how: How) -> bool {
        let mut reply = self.try_change(&document, how, "").await;
        if reply.has_code(OPENS) {
            reply = self.try_change(&document, how, "&allow_open").await;
        }

        let what = format!(
            "{} of {}",
            if how == How::ByRollback {
                "a rollback"
            } else {
                "a change"
            },
            TEAMS[document.team]
        );

        !reply.has_code(TAKEN_BACK) && self.expect_success(Promise::Teams, &what, &reply)
    }

    async fn try_change(&mut self, document: &Document, how: How, options: &str) -> Reply {
        let team = document.team;
        let before = self.current(document.team);
        self.ledger
            .lock()
            .trace
            .line("operator", format_args!("next: {document:?}"));
        self.ledger.lock().offer(document);

        let node = self.some_node();
        let path = format!("/v1/documents/{}", TEAMS[team]);
        let reply = match how {
            _ if !self.machines.plan.has_documents => self.change_files(document).await,
            How::ByRollback => {
                self.machines
                    .ask(
                        node,
                        TEAMS[team],
                        Method::POST,
                        &format!("{path}/rollback?now{options}"),
                        json!({}),
                    )
                    .await
            }
            How::Now | How::AfterTrial => {
                let path = format!("{path}?now={}{options}", how == How::Now);
                self.machines
                    .ask(
                        node,
                        TEAMS[team],
                        Method::PUT,
                        &path,
                        content(team, document_text(document)),
                    )
                    .await
            }
        };

        let mut ledger = self.ledger.lock();
        if !reply.is_success() {
            ledger.withdraw(document, shim::elapsed() + TAKING_BACK);
            return reply;
        }

        if self.machines.plan.has_documents && !options.contains("allow_open") {
            ledger
                .unflagged
                .push((shim::elapsed(), before, document.clone()));
        }

        ledger.current[team] = document.clone();
        for node in self.confirming(&reply) {
            ledger.settle(team, node);
        }

        reply
    }

    /// Writes the document into each node's configuration file, and reloads the nodes. Returns the
    /// first refusal, or else the last reply.
    async fn change_files(&self, document: &Document) -> Reply {
        let mut documents = self.ledger.lock().current.clone();
        documents[document.team] = document.clone();
        for node in &self.machines.members {
            self.machines.write_own_file(*node, &documents);
        }
        self.reload_all().await
    }

    pub(super) async fn reload_all(&self) -> Reply {
        let mut reply = Reply {
            status: 200,
            body: Value::Null,
            text: String::new(),
        };

        for node in &self.machines.running {
            if reply.is_success() {
                reply = self
                    .machines
                    .ask(*node, "admin", Method::POST, "/v1/reload", json!({}))
                    .await;
            }
        }

        reply
    }

    pub(super) async fn reload(&mut self) {
        let reply = self.reload_all().await;
        self.expect_success(Promise::Truth, "a reload", &reply);
        self.probe_all().await;
    }

    pub(super) async fn apply_changes(&mut self, team: usize) {
        for how in [How::AfterTrial, How::Now, How::Now] {
            let document = self.draw_next(team);
            self.change(document, how).await;
            self.probe_all().await;
        }
    }

    /// The team undoes its own last change.
    pub(super) async fn roll_back(&mut self, team: usize) {
        let before = self.current(team);
        let document = self.draw_next(team);
        if self.change(document, How::Now).await {
            sleep(PAUSE / 2).await;
            self.change(before, How::ByRollback).await;
            self.probe_all().await;
        }
    }

    /// Points a route's service at a site that fails every request, while that route has many
    /// callers.
    pub(super) async fn apply_broken(&mut self, team: usize) {
        let before = self.current(team);
        let slots: Vec<usize> = (0..SLOTS.len())
            .filter(|slot| {
                before.routes[*slot]
                    .as_ref()
                    .is_some_and(Route::has_service)
            })
            .collect();
        if slots.is_empty() {
            return;
        }

        let slot = *self.rng.pick(&slots);
        let mut broken = self.stamped(before.clone());
        broken.routes[slot]
            .as_mut()
            .expect("the slot has a route")
            .site = *self.rng.pick(&[Site::Wrong, Site::Failing]);

        let error = self.ledger.lock().begin(SpanKind::TeamOutage { team });
        let ledger = self.ledger.clone();
        let is_stored = self.rng.one_in(2);

        // Each call is for another page, so that no cache answers it.
        let page = move |node: usize, number: usize| Call {
            query: format!("v=2&page={number}"),
            prefers_async: is_stored,
            ..Call::aimed(node, team, slot)
        };

        let crowd = spawn_local(async move {
            for number in 0..200 {
                for node in ledger.lock().ready_nodes() {
                    spawn_local(send(ledger.clone(), page(node, number)));
                }
                sleep(Duration::from_millis(40)).await;
            }
        });

        sleep(PAUSE / 4).await;
        let first = self.ledger.lock().arrivals.len();
        let has_passed = self.change(broken, How::AfterTrial).await;
        crowd.abort();

        if has_passed {
            let is_failed = |arrival: &&Arrival| {
                arrival.site != Site::Right && arrival.header("x-shoal-copy").is_none()
            };
            let failed = self.ledger.lock().arrivals[first..]
                .iter()
                .filter(is_failed)
                .count();

            // A request may be tried three times.
            if self.machines.plan.has_documents && failed >= 2 * JUDGED_FROM {
                let evidence = format!(
                    "a change of {} passes its trial, in which its endpoint has failed all \
                     {failed} requests",
                    TEAMS[team]
                );
                self.ledger
                    .lock()
                    .note(Promise::Undo, "passes its trial", evidence);
            }

            self.change(before, How::ByRollback).await;

            // The manual asks for a purge if new endpoints answer differently.
            let node = self.some_node();
            self.machines
                .ask(
                    node,
                    "admin",
                    Method::POST,
                    "/v1/cache/purge",
                    json!({ "all": true }),
                )
                .await;
        }

        sleep(PAUSE / 4).await;
        self.ledger.lock().end(error);
        sleep(PAUSE / 4).await;

        let ready = self.ledger.lock().ready_nodes();
        self.send_all(
            ready
                .into_iter()
                .flat_map(|node| (20..40).map(move |number| page(node, number))),
        )
        .await;
    }

    /// A team insists on a draft that no node can serve. The other team can still change its own
    /// document.
    pub(super) async fn apply_invalid(&mut self, team: usize) {
        let current = self.current(team);
        let node = self.some_node();
        if !self.machines.plan.has_documents {
            self.machines.write(node, FILE, "[[route]\nmatch = ");
            if self
                .machines
                .ask(node, "admin", Method::POST, "/v1/reload", json!({}))
                .await
                .is_success()
            {
                self.ledger.lock().note(
                    Promise::Truth,
                    "invalid and accepted",
                    "a file that is no TOML is reloaded".into(),
                );
            }

            self.probe(node).await;
            let documents = self.ledger.lock().current.clone();
            self.machines.write_own_file(node, &documents);
            return;
        }

        let skipped: String = self
            .machines
            .running
            .iter()
            .map(|node| format!("&skip={}", NODES[*node]))
            .collect();

        let draft = self.rng.pick(&invalid_drafts(&current)).clone();
        let path = format!(
            "/v1/documents/{}?now{}",
            TEAMS[team],
            if self.rng.one_in(2) { &skipped } else { "" }
        );
        let reply = self
            .machines
            .ask(node, TEAMS[team], Method::PUT, &path, content(team, draft))
            .await;

        self.probe_all().await;
        let others = self.draw_next(1 - team);
        self.change(others, How::Now).await;
        if reply.is_success() {
            let mended = self.stamped(current);
            self.change(mended, How::Now).await;
        }
    }

    /// Renames a team's routes and queues while its service is down. The other team then reuses the
    /// name of one of those queues.
    pub(super) async fn rename(&mut self, team: usize) {
        let before = self.current(team);
        let node = self.some_node();
        let error = self.ledger.lock().begin(SpanKind::TeamOutage { team });
        self.ledger.lock().is_away[team] = true;
        self.send_all((0..SLOTS.len()).map(|slot| Call {
            method: Method::POST,
            prefers_async: true,
            ..Call::aimed(node, team, slot)
        }))
        .await;

        let mut renamed = self.stamped(before.clone());
        for (slot, route) in renamed.routes.iter_mut().enumerate() {
            if let Some(route) = route {
                route.id = format!("{}-{slot}-{}", TEAMS[team], self.stamps);
                route.queue = route.id.clone();
            }
        }

        let freed = before
            .routes
            .iter()
            .flatten()
            .find(|route| route.has_queue())
            .map(|route| route.queue.clone());

        if self.change(renamed, How::Now).await
            && let Some(freed) = freed.filter(|_| self.machines.plan.has_documents)
        {
            let mut others = self.stamped(self.current(1 - team));
            let slot = (0..SLOTS.len())
                .find(|slot| others.routes[*slot].as_ref().is_some_and(Route::has_queue))
                .unwrap_or(SLOTS.len() - 1);
            let kept = others.routes[slot].take().filter(Route::has_queue);
            let route = kept.unwrap_or_else(|| {
                Route::new(1 - team, slot, with_feature(&["auth"].into(), "enqueue"))
            });

            others.routes[slot] = Some(Route {
                queue: freed,
                ..route
            });

            // The name may be refused.
            self.try_change(&others, How::Now, "&allow_open").await;
        }

        sleep(PAUSE).await;
        self.ledger.lock().is_away[team] = false;
        self.ledger.lock().end(error);
    }
}
