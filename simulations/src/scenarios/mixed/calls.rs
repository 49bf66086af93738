//! The requests (calls) that simulated callers send, and how they are generated at random.

use super::{
    features::Names,
    routes::{Document, SLOTS, TEAMS},
};
use crate::rng::SeededRng;
use hyper::Method;
use serde_json::{Value, json};
use std::{fmt, time::Duration};

/// The optional behaviours (habits) that a run's callers may have in addition to plain reads and
/// writes.
pub(super) const HABITS: [&str; 13] = [
    "accents",
    "conditions",
    "cookies",
    GRPC,
    "gzip",
    "h2",
    HIDDEN_PATHS,
    "hosts",
    "keys",
    "leaving",
    LOCKS,
    "odd-paths",
    "ranges",
];

pub(super) const GRPC: &str = "grpc";

/// The caller behaviour whose runs also have a `require` rule in `[defaults]`. Runs with `LOCKS`
/// have a locked `deny` there.
pub(super) const HIDDEN_PATHS: &str = "hidden-paths";
pub(super) const LOCKS: &str = "locks";

/// The habit of runs that have a login: some callers are browsers that have signed in.
pub(super) const SESSIONS: &str = "sessions";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Who {
    Nobody,
    /// An API key with the scope `admin`.
    Acme,
    /// An API key without scopes and only for GET, which operators revoke.
    Globex,
    /// A token with the scope and the role `admin`, from the department `sales`.
    Ann,
    /// A token without a scope, a role or a department.
    Jorg,
    /// Ann's token with another signature.
    Forger,
    /// A browser whose session has what Ann's token has.
    Dana,
    /// A browser whose session has no scope, role or department, and which operators sign out.
    Ole,
}

/// The hosts of callers. Routes with `allow` or `deny` admit only the office.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Place {
    Office,
    Street,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The number of the call, or of the one that it repeats. It is in a header, and in the body of
    /// a write.
    pub(super) case: usize,
    pub(super) node: usize,
    pub(super) team: usize,
    pub(super) from: Place,
    pub(super) who: Who,
    /// The index of the request's API key or session in `Ledger::keys`.
    pub(super) key: Option<usize>,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) is_beta: bool,
    /// Whether this is a cross-site request.
    pub(super) is_foreign: bool,
    /// The load balancer cookie that the request sends back, with the number of the call that
    /// received it.
    pub(super) returned: Option<(usize, String)>,
    pub(super) mcp_session: Option<String>,
    /// Whether the request counts against quotas.
    pub(super) is_shopper: bool,
    pub(super) prefers_async: bool,
    /// Whether the request body matches the schema.
    pub(super) is_valid: bool,
    pub(super) idempotency_key: Option<u64>,
    pub(super) range: Option<&'static str>,
    /// The response that the browser has cached for this URL, with its `ETag`.
    pub(super) held: Option<(String, Value)>,
    /// The optional caller behaviours that this request uses, such as `gzip` or `h2`.
    pub(super) habits: Names,
    pub(super) sent: Duration,
    pub(super) ended: Option<Duration>,
    pub(super) answer: Option<Answer>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    /// The HTTP status. For a gRPC call, the HTTP equivalent of its gRPC status.
    pub(super) status: u16,
    /// The index in `Ledger::arrivals` of the upstream request for which an endpoint produced this
    /// response.
    pub(super) created: Option<usize>,
    pub(super) message_id: Option<String>,
    pub(super) etag: Option<String>,
    /// The new value of the session's cookie, which `text` does not have.
    pub(super) session: Option<String>,
    /// The name and value of the load balancer cookie that the response sets.
    pub(super) sticky: Option<String>,
    /// The id of an MCP session, if the gateway has marked it.
    pub(super) mcp_session: Option<String>,
    pub(super) cache_control: String,
    /// What the caller has now: the body if it is JSON, or the copy that a 304 has confirmed.
    pub(super) body: Value,
    /// Head and body.
    pub(super) text: String,
}

impl Call {
    /// Creates a plain GET request from the host `office`, without credentials.
    pub(super) fn new(node: usize, team: usize, path: &str) -> Self {
        Self {
            case: usize::MAX,
            node,
            team,
            from: Place::Office,
            who: Who::Nobody,
            key: None,
            method: Method::GET,
            path: format!("/{}{path}", TEAMS[team]),
            query: String::new(),
            is_beta: false,
            is_foreign: false,
            returned: None,
            mcp_session: None,
            is_shopper: false,
            prefers_async: false,
            is_valid: true,
            idempotency_key: None,
            range: None,
            held: None,
            habits: Names::new(),
            sent: Duration::ZERO,
            ended: None,
            answer: None,
        }
    }

    /// Asks which version of the team's document the node serves.
    pub(super) fn for_stamp(node: usize, team: usize) -> Self {
        Self::new(node, team, "/stamp")
    }

    /// Creates a GET request that the route with index `slot` matches and admits, whatever features
    /// the route has.
    pub(super) fn aimed(node: usize, team: usize, slot: usize) -> Self {
        let path = ["/reports/1", "/items/12", "/items/1"][slot];
        Self {
            who: Who::Ann,
            is_beta: true,
            query: "v=2".into(),
            ..Self::new(node, team, path)
        }
    }

    /// Generates a random request. Half of them are built to pass a route's checks, so that even
    /// the strictest route serves some.
    pub(super) fn draw(
        rng: &mut SeededRng,
        node: usize,
        document: &Document,
        from: Place,
        habits: &Names,
    ) -> Self {
        if rng.one_in(10) {
            return Self {
                from,
                ..Self::for_stamp(node, document.team)
            };
        }

        let slot = rng.below(SLOTS.len());
        let mut call = Self {
            from,
            ..Self::aimed(node, document.team, slot)
        };

        if rng.one_in(2) {
            call.who = *rng.pick(&[
                Who::Nobody,
                Who::Nobody,
                Who::Acme,
                Who::Globex,
                Who::Ann,
                Who::Jorg,
                Who::Jorg,
                Who::Forger,
            ]);
            call.is_beta = !rng.one_in(3);
            call.query = (*rng.pick(&["", "", "v=2", "v=2", "2", "v=2&city=Bonn"])).into();
            call.is_shopper = rng.one_in(4);
            call.is_valid = !rng.one_in(8);
        }

        if rng.one_in(6) {
            let names = [
                "page-1",
                "vault",
                "catalog",
                "catalog",
                &format!("key-{}", document.secret),
            ];
            call.path = format!("/{}/{}", TEAMS[call.team], rng.pick(&names));
        } else if rng.one_in(6) {
            call.method = rng.pick(&[Method::PUT, Method::POST]).clone();
        } else if slot == 0
            && document.routes[0]
                .as_ref()
                .is_some_and(|route| route.has("files.only"))
        {
            call.path = format!("/{}/page-1", TEAMS[call.team]);
        }

        call.prefers_async = call.is_write() && rng.one_in(2);
        for habit in habits {
            if rng.one_in(3) {
                call.show(habit, rng);
            }
        }

        call.is_foreign = call.is_of_browser() && rng.one_in(4);
        call
    }

    fn show(&mut self, habit: &'static str, rng: &mut SeededRng) {
        match habit {
            "accents" if self.who != Who::Jorg => self.query = "v=2&city=K%C3%B6ln".into(),
            "keys" => self.idempotency_key = Some(rng.between(0..=40)),
            "odd-paths" if !self.is_write() => {
                self.path = format!(
                    "/{}{}",
                    TEAMS[self.team],
                    rng.pick(&[
                        "/ITEMS/1",
                        "//items/1",
                        "/items/1;2",
                        "/items/1%2F2",
                        "/items/1%252F2"
                    ])
                );
            }
            GRPC if self.is_write() && self.is_valid => {}
            HIDDEN_PATHS if !self.is_write() && rng.one_in(3) => {
                self.path = format!(
                    "/{}{}",
                    TEAMS[self.team],
                    rng.pick(&["/hidden/1", "/Hidden/1", "/hidden//1"])
                );
            }
            "hosts" if !self.is_write() => {}
            "ranges" if self.path.ends_with("/page-1") => self.range = Some("bytes=0-"),
            "ranges" if !self.is_write() => self.range = Some(*rng.pick(&["0-9", "10-19"])),
            // A session holds only on its host.
            SESSIONS if self.habits.contains("hosts") => return,
            SESSIONS if self.who == Who::Ann => self.who = Who::Dana,
            SESSIONS if self.who == Who::Jorg => self.who = Who::Ole,
            GRPC | HIDDEN_PATHS | "hosts" | LOCKS | "odd-paths" | "ranges" | SESSIONS => return,
            "conditions" if self.is_write() => return,
            _ => {}
        }

        self.habits.insert(habit);
    }

    pub(super) fn is_for_stamp(&self) -> bool {
        self.path.ends_with("/stamp")
    }

    pub(super) fn host(&self) -> &'static str {
        if self.habits.contains("hosts") {
            "other.test"
        } else {
            super::caller::HOST
        }
    }

    pub(super) fn is_write(&self) -> bool {
        self.method != Method::GET
    }

    pub(super) fn is_of_browser(&self) -> bool {
        matches!(self.who, Who::Dana | Who::Ole)
    }

    /// Whether the request has the `Origin` header that `cors` allows. False until the request has
    /// been given its number.
    pub(super) fn is_of_app(&self) -> bool {
        self.case != usize::MAX && self.case.is_multiple_of(5) && !self.is_of_browser()
    }

    /// The path without double slashes.
    pub(super) fn resource(&self) -> String {
        self.path.replace("//", "/")
    }

    pub(super) fn target(&self) -> String {
        if self.query.is_empty() {
            self.path.clone()
        } else {
            format!("{}?{}", self.path, self.query)
        }
    }

    pub(super) fn body(&self) -> Option<String> {
        let qty = if self.is_valid {
            json!(1)
        } else {
            json!("one")
        };

        let kind = if self.is_refund() { "refund" } else { "order" };
        let body = json!({
            "case": self.case,
            "qty": qty,
            "price": 0,
            "kind": kind,
            "method": "tools/call",
            "params": { "name": kind },
        });

        self.is_write().then(|| body.to_string())
    }

    /// Whether the request body names the refund operation, which only the host `office` may call.
    pub(super) fn is_refund(&self) -> bool {
        self.is_write() && self.case.is_multiple_of(2)
    }

    /// The subject of its token or session.
    pub(super) fn subject(&self) -> Option<&'static str> {
        match self.who {
            Who::Ann | Who::Forger => Some("ann"),
            Who::Jorg => Some("jorg"),
            Who::Dana => Some("dana"),
            Who::Ole => Some("ole"),
            Who::Nobody | Who::Acme | Who::Globex => None,
        }
    }

    pub(super) fn status(&self) -> Option<u16> {
        self.answer.as_ref().map(|answer| answer.status)
    }

    pub(super) fn is_served(&self) -> bool {
        self.status().is_some_and(|status| status < 400)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = super::NODES[self.node];
        write!(
            f,
            "c{} ({} {} at {node} by {:?} from {:?}",
            self.case,
            self.method,
            self.target(),
            self.who,
            self.from
        )?;

        for habit in &self.habits {
            write!(f, ", {habit}")?;
        }

        f.write_str(")")
    }
}
