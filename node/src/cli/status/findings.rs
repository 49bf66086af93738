//! Decides from pages of the admin API what is wrong in a cluster. There is one finding for each kind, however large the cluster is.

use crate::cli::{
    count,
    table::{list, word},
};
use config::{ColdCollect as _, ColdSort as _};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The most names in one finding.
const NAMES_MAX: usize = 4;

/// A route is a problem if at least one in this many of its responses is a server error, and there are `ERRORS_MIN` of those.
const ERRORS_ONE_IN: u64 = 20;
const ERRORS_MIN: u64 = 5;

/// For so long, a single server error is worth a note.
const RECENT_MS: i64 = 5 * 60 * 1_000;

/// A certificate in a file is renewed by hand. The alert `ShoalCertificateFileEnds` has the same time.
const FILE_ENDS_S: u64 = 14 * 86_400;

#[derive(Default)]
pub(super) struct StatusPages {
    pub(super) members: Vec<Value>,
    /// The body of `/readyz`.
    pub(super) readiness: String,
    pub(super) overviews: Value,
    pub(super) failures: Value,
    /// Those about the configuration, the newest first.
    pub(super) events: Value,
    pub(super) conflicts: Value,
    pub(super) queues: Value,
    pub(super) certificates: Value,
    pub(super) providers: Value,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    /// Requests or messages fail, or will without an operator.
    Problem,
    Note,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) text: String,
    /// The command that tells more, without the program's name.
    pub(super) next: &'static str,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    /// Adds nothing if there are no names.
    fn add<N: AsRef<str> + Ord>(&mut self, level: Level, what: &str, names: impl IntoIterator<Item = N>, next: &'static str) {
        let names: BTreeSet<N> = names.into_iter().cold_collect();
        if names.is_empty() {
            return;
        }
        let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
        let more = if names.len() > NAMES_MAX { format!(" and {} more", names.len() - NAMES_MAX) } else { String::new() };
        self.0.push(Finding { level, text: format!("{what}: {}{more}", shown.join(", ")), next });
    }
}

impl StatusPages {
    pub(super) fn summary(&self) -> String {
        let members: Vec<_> = self.members.iter().filter(|member| member["seen"] != "left").collect();
        let regions: BTreeSet<_> = members.iter().map(|member| word(&member["region"])).cold_collect();
        let place = if regions.len() > 1 { format!(" in {} regions", regions.len()) } else { String::new() };
        let services = self.of_nodes("services").map(|services| number(&services["count"])).max().unwrap_or_default();
        let rate = |traffic: &Value| {
            let responses: u64 = list(&traffic["items"]).iter().flat_map(|route| list(&route["responses"])).map(number).sum();
            responses as f64 * 1e3 / number(&traffic["for_ms"]).max(1) as f64
        };
        let rate = self.of_nodes("traffic").map(rate).sum::<f64>().round();
        // A node reports only its busiest routes.
        let is_cut = self.of_nodes("traffic").any(|traffic| number(&traffic["count"]) > list(&traffic["items"]).len() as u64);
        let nodes = count(members.len(), "node");
        let services = count(services as usize, "service");
        format!("{nodes}{place}, {services}, {}{} a second", if is_cut { "at least " } else { "" }, count(rate as usize, "request"))
    }

    /// Problems come first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut found = Findings::default();
        self.nodes(&mut found);
        self.configuration(&mut found);
        self.services(&mut found);
        self.requests(&mut found);
        self.queues(&mut found);
        self.credentials(&mut found);
        found.0.cold_sort_by_key(|finding| finding.level);
        found.0
    }

    /// This part of each node's overview.
    fn of_nodes(&self, part: &'static str) -> impl Iterator<Item = &Value> {
        self.overviews["members"].as_object().into_iter().flatten().map(move |(_, overview)| &overview[part])
    }

    fn nodes(&self, found: &mut Findings) {
        let reasons = self.readiness.lines().skip_while(|line| *line != "not ready").skip(1);
        found.add(Level::Problem, "this node is not ready", reasons, "events");
        let gone = names(&self.members, "name", |member| member["seen"] == "gone");
        let silent = names(list(&self.overviews["silent"]), "name", |_| true);
        found.add(Level::Problem, "nodes that are down or cut off", gone.chain(silent), "members --views");
        let is_busy = |member: &Value| member["seen"] == "alive" && member["state"] != "serving" && member["self"] != true;
        found.add(Level::Note, "nodes that are starting or leaving", names(&self.members, "name", is_busy), "members");
    }

    fn configuration(&self, found: &mut Findings) {
        let mut last_reloads = BTreeMap::new();
        for event in list(&self.events["items"]).iter().filter(|event| event["what"] == "reloaded" || event["what"] == "not_reloaded") {
            for node in list(&event["nodes"]) {
                last_reloads.entry(word(node)).or_insert(&event["what"]);
            }
        }
        let refusing = last_reloads.into_iter().filter(|(_, what)| **what == "not_reloaded").map(|(node, _)| node);
        found.add(Level::Problem, "nodes that have refused their file and serve the one before", refusing, "events --kind config");
        let is_held = |member: &Value| member["hold"].is_string() || member["disk"].is_string() || !list(&member["held"]).is_empty();
        let held = names(list(&self.conflicts["members"]), "name", is_held);
        found.add(Level::Problem, "nodes that cannot serve or store all documents", held, "config conflicts");
        let lost = names(list(&self.conflicts["items"]), "document", |_| true);
        found.add(Level::Note, "documents with a change that is not served", lost, "config conflicts");
        let differs = |member: &Value| member["seen"] == "alive" && member["configuration_differs"] == true;
        found.add(Level::Note, "nodes that serve another configuration", names(&self.members, "name", differs), "members");
    }

    fn services(&self, found: &mut Findings) {
        let troubled: Vec<&Value> = self.of_nodes("services").flat_map(|services| list(&services["troubled"])).collect();
        let works = |endpoint: &Value| endpoint["verdict"] == "healthy" && endpoint["connect_error"].is_null();
        let is_down = |service: &Value| !list(&service["endpoints"]).is_empty() && !list(&service["endpoints"]).iter().any(works);
        found.add(
            Level::Problem,
            "services without an endpoint that works",
            names(troubled.iter().copied(), "service", is_down),
            "upstreams",
        );
        let mut failing = Vec::new();
        for service in troubled.iter().filter(|service| !is_down(service)) {
            let endpoints = list(&service["endpoints"]).iter().filter(|endpoint| !works(endpoint) && endpoint["verdict"] != "draining");
            failing.extend(endpoints.map(|endpoint| format!("{} of {}", word(&endpoint["endpoint"]), word(&service["service"]))));
        }
        found.add(Level::Problem, "endpoints that fail", failing, "upstreams");
        let overloaded = names(troubled, "service", |service| service["overload"]["overloaded"] == true);
        found.add(Level::Problem, "services that are overloaded", overloaded, "upstreams");
    }

    fn requests(&self, found: &mut Findings) {
        let mut routes: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for route in self.of_nodes("traffic").flat_map(|traffic| list(&traffic["items"])) {
            let (all, errors) = routes.entry(route["route"].as_str().unwrap_or("(no route)")).or_default();
            *all += list(&route["responses"]).iter().map(number).sum::<u64>();
            *errors += number(&route["responses"][4]);
        }
        routes.retain(|_, (all, errors)| *errors >= ERRORS_MIN && *errors * ERRORS_ONE_IN >= *all);
        let erring = routes.iter().map(|(route, (all, errors))| format!("{route} ({} %)", errors * 100 / all));
        found.add(Level::Problem, "routes with many server errors", erring, "requests --status 5xx");

        let now = self.events["now_ms"].as_i64().unwrap_or_default();
        let is_recent = |request: &Value| word(&request["ts"]).parse().is_ok_and(|at: Timestamp| now - at.as_millisecond() < RECENT_MS);
        let newest = list(&self.failures["items"]).iter().map(|row| &row["newest"]);
        let failed = newest.filter(|request| number(&request["status"]) >= 500 && is_recent(request));
        let failed = failed.map(|request| request["route"].as_str().unwrap_or("(no route)")).filter(|route| !routes.contains_key(route));
        found.add(Level::Note, "routes with a server error in the last five minutes", failed, "requests --status 5xx");

        // The limits of a queue set its pace, and refuse no caller.
        let refuses = |limit: &Value| number(&limit["refused"]) > 0 && !word(&limit["name"]).starts_with("queue:");
        let limits = self.of_nodes("limits").flat_map(|limits| list(&limits["items"]));
        found.add(Level::Note, "limits that refuse requests", names(limits, "name", refuses), "limits");
    }

    fn queues(&self, found: &mut Findings) {
        let mut add = |level, what, holds: &dyn Fn(&Value) -> bool| {
            found.add(level, what, names(list(&self.queues["items"]), "queue", holds), "queues");
        };
        let waits = |queue: &Value, states: &[&str]| number(&queue["waiting"]) > 0 && states.contains(&word(&queue["state"]));
        add(Level::Problem, "queues that have lost messages", &|queue| queue["has_lost"] == true);
        add(Level::Problem, "queues whose messages nothing delivers", &|queue| waits(queue, &["stranded", "unconfigured"]));
        add(Level::Note, "paused queues with messages", &|queue| waits(queue, &["paused"]));
        add(Level::Note, "queues with dead letters", &|queue| number(&queue["dead"]) > 0);
    }

    fn credentials(&self, found: &mut Findings) {
        let mut add = |level, what, holds: &dyn Fn(&Value) -> bool| {
            let items = list(&self.certificates["items"]).iter().filter(|item| holds(item));
            found.add(level, what, items.map(|item| word(&item["names"][0])), "certificates");
        };
        let left = |item: &Value| number(&item["left_s"]);
        add(Level::Problem, "certificates that are missing or have expired", &|item| left(item) == 0);
        add(Level::Problem, "certificates whose renewal fails", &|item| left(item) > 0 && number(&item["acme"]["failures"]) > 0);
        add(Level::Note, "certificates that end within 14 days", &|item| {
            item["source"] == "file" && (1..FILE_ENDS_S).contains(&left(item))
        });
        let unreachable = names(list(&self.providers), "provider", |provider| provider["issuer"]["last_error"].is_string());
        found.add(Level::Problem, "providers whose issuer's keys cannot be fetched", unreachable, "auth status");
    }
}

/// The member `name` of the items that `holds` selects.
fn names<'a>(
    items: impl IntoIterator<Item = &'a Value>,
    name: &'static str,
    holds: impl Fn(&Value) -> bool,
) -> impl Iterator<Item = &'a str> {
    items.into_iter().filter(move |item| holds(item)).map(move |item| word(&item[name]))
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn found(pages: StatusPages) -> Vec<String> {
        pages.findings().iter().map(|finding| format!("{:?} {}", finding.level, finding.text)).collect()
    }

    #[test]
    fn a_region_that_is_gone_is_one_line_and_a_node_that_has_left_is_none() {
        let mut members: Vec<_> = (1..=6).map(|number| json!({ "name": format!("us-{number}"), "region": "us", "seen": "gone" })).collect();
        members.push(json!({ "name": "old", "region": "asia", "seen": "left" }));
        let pages = StatusPages { members, overviews: json!({ "silent": [{ "name": "us-1" }] }), ..Default::default() };
        assert_eq!(pages.summary(), "6 nodes, 0 services, 0 requests a second");
        assert_eq!(found(pages), ["Problem nodes that are down or cut off: us-1, us-2, us-3, us-4 and 2 more"]);
    }

    #[test]
    fn a_refused_file_counts_until_that_node_has_reloaded() {
        let events = json!({ "items": [{ "what": "reloaded", "nodes": ["a"] }, { "what": "not_reloaded", "nodes": ["a", "b"] }] });
        let pages = StatusPages { events, ..Default::default() };
        assert_eq!(found(pages), ["Problem nodes that have refused their file and serve the one before: b"]);
    }

    #[test]
    fn many_server_errors_are_a_problem_a_recent_one_is_a_note_and_an_old_one_is_nothing() {
        let route = |name: &str, good: u64, bad: u64| json!({ "route": name, "responses": [0, good, 0, 0, bad] });
        let traffic = json!({ "traffic": { "for_ms": 1_000, "items": [route("bad", 10, 3), route("busy", 1_000, 3)] } });
        let failure = |name: &str, ts: &str| json!({ "newest": { "route": name, "status": 502, "ts": format!("1970-01-01T00:{ts}:00Z") } });
        let pages = StatusPages {
            overviews: json!({ "members": { "a": traffic, "b": traffic } }),
            failures: json!({ "items": [failure("bad", "09"), failure("busy", "09"), failure("old", "01")] }),
            events: json!({ "now_ms": 600_000 }),
            ..Default::default()
        };
        let expected =
            ["Problem routes with many server errors: bad (23 %)", "Note routes with a server error in the last five minutes: busy"];
        assert_eq!(found(pages), expected);
    }

    #[test]
    fn only_certificates_that_need_an_operator_are_named() {
        let item = |name: &str, source: &str, left: Option<u64>| json!({ "names": [name], "source": source, "left_s": left });
        let items =
            [item("a", "acme", Some(60)), item("b", "acme", None), item("c", "file", Some(60)), item("d", "file", Some(FILE_ENDS_S))];
        let pages = StatusPages { certificates: json!({ "items": items }), ..Default::default() };
        assert_eq!(
            found(pages),
            ["Problem certificates that are missing or have expired: b", "Note certificates that end within 14 days: c"]
        );
    }
}
