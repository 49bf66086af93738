//! The record of everything that callers, endpoints and operators observed in a run. The invariants
//! are checked against this record alone.

use super::{
    NODES,
    calls::{Answer, Call, Who},
    features::Names,
    promises::{Finding, Promise},
    routes::{Document, Role, Route, Site, TEAMS},
    texts::SECRET_MARK,
    tunnels::{Tunnels, connections::Connection},
};
use crate::{shim, trace::Trace};
use cluster::lock;
use hyper::HeaderMap;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// The end of a span that has not ended yet.
pub(super) const NEVER: Duration = Duration::from_secs(1_000_000);

#[derive(Clone)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) trace: Trace,
    /// For each team, the configuration document that the cluster confirmed last.
    pub(super) current: Vec<Document>,
    pub(super) is_ready: [bool; NODES.len()],
    /// When each node was started for the first time.
    pub(super) first_starts: BTreeMap<usize, Duration>,
    pub(super) are_callers_active: bool,
    /// Whether callers open new connections to tunnels.
    pub(super) are_tunnels_used: bool,
    /// Empty in a run without tunnels.
    pub(super) tunnel_versions: Vec<TunnelVersion>,
    pub(super) connections: Vec<Connection>,
    /// Whether `[defaults]` has a locked `deny` for the caller host `street`.
    pub(super) denies_street: bool,
    /// How many more requests that count towards a ban the caller host `street` should send.
    pub(super) strikes_wanted: usize,
    /// For each team, whether its endpoints answer 503.
    pub(super) is_away: [bool; TEAMS.len()],
    /// Whether the first endpoint of each route fails its health probes.
    pub(super) fails_probes: bool,
    /// The status with which all endpoints answer once the books are closed. Such requests are not
    /// recorded.
    pub(super) fixed_status: Option<u16>,
    /// The last MCP session that has begun for each path.
    pub(super) mcp_sessions: BTreeMap<String, String>,
    pub(super) keys: Vec<ApiKey>,
    pub(super) calls: Vec<Call>,
    /// The number of requests to the login pages, which are not recorded in `calls`.
    pub(super) login_requests: u64,
    pub(super) arrivals: Vec<Arrival>,
    /// The copies that the mirror has got.
    pub(super) mirrored: Vec<Arrival>,
    /// The changes to the endpoints' data, by path. The first change creates version 1.
    pub(super) changes: BTreeMap<String, Vec<DataChange>>,
    /// The browser cache that all callers share: the `ETag` and the body for each URL.
    copies: BTreeMap<String, (String, Value)>,
    /// The last cookie that a balancer has set for each path, with the call that got it.
    cookies: BTreeMap<String, (usize, String)>,
    windows: Vec<Window>,
    /// The version numbers of the configuration documents whose last change was refused.
    refused: Vec<u32>,
    /// The documents before and after each change that passed without `allow_open`.
    pub(super) unflagged: Vec<(Duration, Document, Document)>,
    /// For each team, when its secret was replaced.
    pub(super) rotations: [Vec<Duration>; TEAMS.len()],
    pub(super) spans: Vec<Span>,
    /// The violations that were detected during the run rather than by the checks afterwards.
    pub(super) findings: Vec<Finding>,
    /// The request count in the final usage report. `None` if the report says that it is
    /// incomplete.
    pub(super) usage: Option<u64>,
    pub(super) messages_kept: Option<u64>,
}

/// An API key, or the cookie of a session.
pub(super) struct ApiKey {
    pub(super) who: Who,
    pub(super) id: String,
    pub(super) value: String,
    /// When its revocation was asked for, and from when each node has to refuse it.
    pub(super) revoked: Option<(Duration, [Duration; NODES.len()])>,
}

/// A request at an endpoint.
#[derive(Clone)]
pub(super) struct Arrival {
    pub(super) at: Duration,
    pub(super) team: usize,
    pub(super) site: Site,
    pub(super) role: Role,
    pub(super) status: u16,
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Value,
}

pub(super) struct DataChange {
    pub(super) at: Duration,
    /// The index in `Ledger::arrivals` of the write request that changed the data. `None` if an
    /// operator changed it.
    pub(super) arrival: Option<usize>,
    /// When the operator's purge was answered, and the nodes that the answer did not name as
    /// missing.
    pub(super) purged: Option<(Duration, Vec<usize>)>,
}

/// The time in which a node may serve a document.
struct Window {
    node: usize,
    document: Arc<Document>,
    from: Duration,
    until: Duration,
}

/// The time in which nodes may serve a version of the tunnels.
pub(super) struct TunnelVersion {
    tunnels: Tunnels,
    pub(super) from: Duration,
    until: Duration,
}

pub(super) struct Span {
    pub(super) kind: SpanKind,
    pub(super) from: Duration,
    pub(super) until: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SpanKind {
    Action(&'static str),
    Cut,
    /// A period in which the caller host `street` may be banned, or must be if `is_sure` is set.
    Ban {
        is_sure: bool,
    },
    /// From the kill or the stop of a node until it is ready again.
    Down {
        node: usize,
        is_killed: bool,
    },
    /// A period in which all nodes know that the first endpoint of this route is drained or
    /// unhealthy.
    KnownDown {
        team: usize,
        slot: usize,
    },
    /// A period whose writes the node has lost, because its disk was replaced.
    Unwritten {
        node: usize,
    },
    /// A period in which the team's endpoints are down, or the team has made a mistake or lost its
    /// secret.
    TeamOutage {
        team: usize,
    },
}

impl SharedLedger {
    pub(super) fn new(trace: Trace, current: Vec<Document>) -> Self {
        Self(Arc::new(Mutex::new(Ledger {
            trace,
            current,
            ..Ledger::default()
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }
}

impl Arrival {
    pub(super) fn header(&self, name: &str) -> Option<String> {
        self.headers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    }
}

impl Ledger {
    pub(super) fn ready_nodes(&self) -> Vec<usize> {
        (0..NODES.len())
            .filter(|node| self.is_ready[*node])
            .collect()
    }

    /// The newest key of a caller.
    pub(super) fn key_of(&self, who: Who) -> Option<usize> {
        self.keys.iter().rposition(|key| key.who == who)
    }

    /// Records the start of a request, and fills in its number, its credential and the browser's
    /// cached response. Returns the number.
    pub(super) fn begin_call(&mut self, mut call: Call) -> usize {
        let number = self.calls.len();
        (call.case, call.sent) = (call.case.min(number), shim::elapsed());
        call.key = self.key_of(call.who);
        call.held = self
            .copies
            .get(&url(&call))
            .filter(|_| call.habits.contains("conditions") && call.range.is_none())
            .cloned();

        call.returned = self
            .cookies
            .get(&call.path)
            .filter(|_| call.habits.contains("cookies"))
            .cloned();
        self.calls.push(call);

        number
    }

    pub(super) fn end_call(&mut self, number: usize, answer: Option<Answer>, now: Duration) {
        let call = &mut self.calls[number];
        if let Some(Answer {
            status: 200,
            etag: Some(etag),
            body,
            ..
        }) = answer
            .as_ref()
            .filter(|_| !call.is_write() && call.range.is_none())
        {
            self.copies.insert(url(call), (etag.clone(), body.clone()));
        }

        if let Some(cookie) = answer.as_ref().and_then(|answer| answer.sticky.clone()) {
            self.cookies.insert(call.path.clone(), (number, cookie));
        }

        match answer.as_ref().map(|answer| &answer.mcp_session) {
            Some(Some(session)) => _ = self.mcp_sessions.insert(call.path.clone(), session.clone()),
            // A client begins anew when its session is gone.
            Some(None)
                if call.mcp_session.is_some()
                    && answer
                        .as_ref()
                        .is_some_and(|it| it.status == 404 || it.created.is_some()) =>
            {
                _ = self.mcp_sessions.remove(&call.path)
            }
            _ => {}
        }

        let renewed = answer
            .as_ref()
            .and_then(|answer| answer.session.clone())
            .filter(|value| call.is_of_browser() && !value.is_empty());
        if let Some((key, value)) = call.key.zip(renewed) {
            self.keys[key].value = value;
        }

        call.ended = Some(now);
        call.answer = answer;
    }

    pub(super) fn version(&self, path: &str) -> usize {
        self.changes.get(path).map_or(0, Vec::len)
    }

    /// Makes the next version of the data at a path, and returns its number.
    pub(super) fn change(&mut self, path: &str, arrival: Option<usize>) -> usize {
        self.changes
            .entry(path.to_owned())
            .or_default()
            .push(DataChange {
                at: shim::elapsed(),
                arrival,
                purged: None,
            });

        self.trace.line(
            "store",
            format_args!("{path} is at v{}", self.version(path)),
        );

        self.version(path)
    }

    /// From now on, every node may serve this document.
    pub(super) fn offer(&mut self, document: &Document) {
        self.refused.retain(|stamp| *stamp != document.stamp);
        let document = Arc::new(document.clone());
        let from = shim::elapsed();
        self.windows.extend((0..NODES.len()).map(|node| Window {
            node,
            document: document.clone(),
            from,
            until: NEVER,
        }));
    }

    /// From `until` on, no node may serve this document, which was offered last.
    pub(super) fn withdraw(&mut self, document: &Document, until: Duration) {
        self.refused.push(document.stamp);
        for window in self
            .windows
            .iter_mut()
            .rev()
            .filter(|window| *window.document == *document)
            .take(NODES.len())
        {
            window.until = until;
        }
    }

    pub(super) fn was_refused(&self, stamp: u32) -> bool {
        self.refused.contains(&stamp)
    }

    /// From now on, this node may serve only the current document of the team.
    pub(super) fn settle(&mut self, team: usize, node: usize) {
        for window in self
            .windows
            .iter_mut()
            .filter(|window| window.node == node && window.document.team == team)
        {
            if *window.document != self.current[team] {
                window.until = window.until.min(shim::elapsed());
            }
        }
    }

    /// The documents by which a call may have been served.
    pub(super) fn documents_for(&self, call: &Call) -> impl Iterator<Item = &Document> {
        let node = call.node;
        let team = call.team;
        let sent = call.sent;
        let ended = call.ended.unwrap_or(NEVER);
        let is_open = move |window: &&Window| window.from <= ended && window.until > sent;
        self.windows
            .iter()
            .filter(move |it| it.node == node && it.document.team == team)
            .filter(is_open)
            .map(|window| &*window.document)
    }

    /// Returns the route that matches a request in each configuration document that may have served
    /// it.
    pub(super) fn routes_for(&self, call: &Call) -> Vec<Option<&Route>> {
        self.documents_for(call)
            .map(|document| document.route_for(call))
            .collect()
    }

    /// From now on, every node may serve these tunnels.
    pub(super) fn offer_tunnels(&mut self, tunnels: &Tunnels) {
        self.trace
            .line("operator", format_args!("next: {tunnels:?}"));
        self.tunnel_versions.push(TunnelVersion {
            tunnels: tunnels.clone(),
            from: shim::elapsed(),
            until: NEVER,
        });
    }

    /// From now on, nodes may serve only the tunnels that were offered last.
    pub(super) fn settle_tunnels(&mut self) {
        for version in self.tunnel_versions.iter_mut().rev().skip(1) {
            version.until = version.until.min(shim::elapsed());
        }
    }

    pub(super) fn current_tunnels(&self) -> Option<Tunnels> {
        Some(self.tunnel_versions.last()?.tunnels.clone())
    }

    /// The versions of the tunnels that nodes may have served in this time.
    pub(super) fn tunnels_during(
        &self,
        from: Duration,
        until: Duration,
    ) -> impl Iterator<Item = &Tunnels> {
        self.tunnel_versions
            .iter()
            .filter(move |version| version.from <= until && version.until >= from)
            .map(|version| &version.tunnels)
    }

    /// Returns whether the node may accept the request's API key or session, and whether it must,
    /// given the time of any revocation.
    pub(super) fn key_validity(&self, call: &Call) -> (bool, bool) {
        match call.key.and_then(|key| self.keys[key].revoked) {
            Some((asked, due)) => (
                call.sent <= due[call.node],
                call.ended.is_some_and(|ended| ended < asked),
            ),
            None => (true, true),
        }
    }

    /// Begins a span, and returns its number.
    pub(super) fn begin(&mut self, kind: SpanKind) -> usize {
        self.spans.push(Span {
            kind,
            from: shim::elapsed(),
            until: NEVER,
        });
        self.spans.len() - 1
    }

    pub(super) fn end(&mut self, span: usize) {
        self.spans[span].until = shim::elapsed();
    }

    /// Whether a recorded period whose kind satisfies `is_meant` overlaps the time from `from` to
    /// `until`.
    pub(super) fn had(
        &self,
        from: Duration,
        until: Duration,
        is_meant: impl Fn(SpanKind) -> bool,
    ) -> bool {
        self.spans
            .iter()
            .any(|span| is_meant(span.kind) && span.from <= until && span.until >= from)
    }

    /// What operators were doing in this time.
    pub(super) fn actions(&self, from: Duration, until: Duration) -> Names {
        let spans = self
            .spans
            .iter()
            .filter(|span| span.from <= until && span.until >= from);

        spans
            .filter_map(|span| {
                if let SpanKind::Action(name) = span.kind {
                    Some(name)
                } else {
                    None
                }
            })
            .collect()
    }

    /// The features of a call's routes, its habits, and what operators were doing.
    pub(super) fn involved(&self, call: &Call) -> Names {
        let features = self
            .routes_for(call)
            .into_iter()
            .flatten()
            .flat_map(|route| &route.features);
        features
            .chain(&call.habits)
            .copied()
            .chain(self.actions(call.sent, call.ended.unwrap_or(call.sent)))
            .collect()
    }

    /// Records a violation at the current time. The features of all routes are listed as possibly
    /// involved.
    pub(super) fn note(&mut self, promise: Promise, symptom: &'static str, evidence: String) {
        let now = shim::elapsed();
        let involved = self
            .current
            .iter()
            .flat_map(Document::features)
            .chain(self.actions(now, now))
            .collect();

        self.findings.push(Finding {
            promise,
            symptom,
            involved,
            at: now,
            evidence,
        });
    }

    /// The first secret in a text, with what stands before it.
    pub(super) fn secret_in(&self, text: &str) -> Option<String> {
        let mut secrets = self.keys.iter().map(|key| &*key.value).chain([SECRET_MARK]);
        let at = secrets.find_map(|secret| text.find(secret))?;
        let before: Vec<char> = text[..at].chars().rev().take(60).collect();
        Some(
            before
                .into_iter()
                .rev()
                .chain(text[at..].chars().take(24))
                .filter(|character| !character.is_control())
                .collect(),
        )
    }

    pub(super) fn look_for_secrets(&mut self, place: &str, text: &str) {
        if let Some(found) = self.secret_in(text) {
            self.note(
                Promise::Secrets,
                "shown to operators",
                format!("{place} has a secret: …{found}…"),
            );
        }
    }
}

fn url(call: &Call) -> String {
    format!("{}{}", call.host(), call.target())
}
