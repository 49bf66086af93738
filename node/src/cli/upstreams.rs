//! `shoal upstreams`: the endpoints of all services with their health, and draining of one endpoint.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, percent_encoded},
    count, error,
    table::{aligned, list, word},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Show only this service.
    service: Option<String>,
    /// With `-o json`: the answers of all nodes, by node. Text has what differs elsewhere anyway.
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Stop new requests to an endpoint, until `undrain` or until it is removed from its service.
    Drain {
        #[command(flatten)]
        one: EndpointArgs,
        /// Do it even if no other endpoint is healthy.
        #[arg(long)]
        force: bool,
    },
    /// Let an endpoint get new requests again, slowly at first.
    Undrain(EndpointArgs),
}

#[derive(clap::Args, Debug)]
struct EndpointArgs {
    /// The service of the endpoint.
    service: String,
    /// The endpoint, as in `shoal upstreams`: `address:port`, or `NAME@address:port` if it was found by a name.
    endpoint: String,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn upstreams(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    match &args.verb {
        None => {}
        Some(Verb::Drain { one, force }) => return one.order("drain", &json!({ "force": force }), context, terminal),
        Some(Verb::Undrain(one)) => return one.order("undrain", &json!({}), context, terminal),
    }
    if args.cluster && args.output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", args.admin.get("/v1/cluster/upstreams", context)?)?;
        return Ok(Exit::Ok);
    }
    let answer = args.admin.get("/v1/upstreams", context)?;
    let all = answer.as_array().ok_or_else(|| args.admin.version_mismatch("it answered no list of services"))?;
    let wanted = |service: &&Value| args.service.as_deref().is_none_or(|name| service["service"] == name);
    let services: Vec<&Value> = all.iter().filter(wanted).collect();
    if let (Some(name), true) = (&args.service, services.is_empty()) {
        let names: Vec<&str> = all.iter().map(|service| word(&service["service"])).collect();
        return Err(CliError {
            exit: Exit::Failed,
            code: error::NO_SERVICE,
            message: format!("there is no service `{name}`"),
            help: Some(format!("there is {}", if names.is_empty() { "none".to_string() } else { names.join(", ") })),
        });
    }
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json!(services))?,
        OutputFormat::Text => {
            write!(terminal.out, "{}", table(&services))?;
            // A node of an earlier release does not have this page.
            if let Ok(page) = args.admin.get("/v1/cluster/upstreams", context) {
                write!(terminal.out, "{}", differences(&services, &page))?;
                report_silent(&page, terminal)?;
            }
        }
    }
    Ok(Exit::Ok)
}

/// Names the members that did not answer.
pub(super) fn report_silent(page: &Value, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    for member in list(&page["silent"]) {
        writeln!(terminal.err, "{} does not answer: {}", word(&member["name"]), word(&member["why"]))?;
    }
    Ok(())
}

/// One line for each endpoint that other nodes judge in another way than the one that was asked.
fn differences(services: &[&Value], page: &Value) -> String {
    let mut notes = String::new();
    for service in services {
        for endpoint in list(&service["endpoints"]) {
            let own = verdict(endpoint);
            let mut others: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for (member, theirs) in page["members"].as_object().into_iter().flatten() {
                let theirs = list(theirs).iter().find(|theirs| theirs["service"] == service["service"]);
                let theirs =
                    theirs.and_then(|theirs| list(&theirs["endpoints"]).iter().find(|theirs| theirs["endpoint"] == endpoint["endpoint"]));
                // A node that has not used an endpoint yet has no judgement of its own.
                let Some(theirs) = theirs.map(verdict).filter(|theirs| *theirs != own && theirs != "not checked") else { continue };
                others.entry(theirs).or_default().push(member);
            }
            for (verdict, members) in others {
                notes +=
                    &format!("{}: {} is {verdict} at {}\n", word(&service["service"]), word(&endpoint["endpoint"]), members.join(", "));
            }
        }
    }
    notes
}

impl EndpointArgs {
    fn order(&self, what: &str, order: &Value, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
        let Self { service, endpoint, admin, output } = self;
        let path = format!("/v1/upstreams/{}/endpoints/{}/{what}", percent_encoded(service), percent_encoded(endpoint));
        let ordered = admin.post(&path, order, context)?;
        match output {
            OutputFormat::Json => writeln!(terminal.out, "{ordered:#}")?,
            OutputFormat::Text => writeln!(terminal.out, "{}", drain_result_text(&ordered))?,
        }
        Ok(Exit::Ok)
    }
}

/// The result of `drain` or `undrain`.
fn drain_result_text(ordered: &Value) -> String {
    let service = word(&ordered["service"]);
    let endpoint = word(&ordered["endpoint"]);
    let already = if ordered["changed"] == true { "" } else { " already" };
    if ordered["draining"] != true {
        return format!("{endpoint} of {service} takes requests{already}");
    }
    let left = match ordered["active_requests"].as_u64().unwrap_or_default() {
        0 => "nothing is in flight".to_string(),
        more => format!("{} in flight, see `shoal upstreams {service}`", count(usize::try_from(more).unwrap_or(usize::MAX), "request")),
    };
    format!("{endpoint} of {service} drains{already}: {left}")
}

const HEADS: [&str; 9] = ["service", "endpoint", "verdict", "for", "in flight", "latency", "level", "slow start", "why"];

fn table(services: &[&Value]) -> String {
    let mut rows = vec![HEADS.map(str::to_string)];
    let mut notes = String::new();
    for service in services {
        let name = word(&service["service"]);
        rows.extend(list(&service["endpoints"]).iter().map(|endpoint| row(name, service, endpoint)));
        for known in list(&service["names"]).iter().filter(|known| known["state"] != "fresh") {
            let why = known["why"].as_str().map_or(String::new(), |why| format!(": {why}"));
            let span = known["for_ms"].as_u64().map_or(String::new(), |millis| format!(" for {}", format_duration(millis)));
            notes += &format!("{name}: the addresses of {} are {}{span}{why}\n", word(&known["name"]), word(&known["state"]));
        }
        let credentials = &service["credentials"];
        let error = &service["credentials"]["last_error"];
        if let Some(why) = error["what"].as_str() {
            let left = credentials["ends_in_ms"]
                .as_u64()
                .map_or("there is none".to_string(), |left| format!("the last one ends in {}", format_duration(left)));
            notes += &format!("{name}: no new token from {}: {why}; {left}\n", word(&credentials["token_server"]));
        }
        if let Some(text) = service["overload"]["text"].as_str() {
            notes += &format!("{text}\n");
        }
        for level in list(&service["levels"]).iter().filter(|level| level["panic"] == true) {
            notes += &format!("{name}: too few endpoints of level {} are healthy, so health is ignored there\n", level["level"]);
        }
    }
    aligned(&rows) + &notes
}

fn row(name: &str, service: &Value, endpoint: &Value) -> [String; HEADS.len()] {
    let level = &endpoint["level"];
    let percent = list(&service["levels"]).iter().find(|of| of["level"] == *level).map(|of| &of["share_percent"]);
    let started = endpoint["slow_start_percent"].as_f64().filter(|percent| *percent < 100.0 && endpoint["verdict"] == "healthy");
    [
        name.to_string(),
        word(&endpoint["endpoint"]).to_string(),
        verdict(endpoint),
        endpoint["for_ms"].as_u64().map_or("-".to_string(), format_duration),
        endpoint["active_requests"].to_string(),
        format!("{:.1}ms", endpoint["latency_ms"].as_f64().unwrap_or_default()),
        percent.map_or("-".to_string(), |percent| format!("{level} ({percent}%)")),
        started.map_or("-".to_string(), |percent| format!("{percent}%")),
        reasons(endpoint),
    ]
}

/// The health of an endpoint. `healthy` is shown only after a request or a probe has succeeded, and if the last connection did not fail.
fn verdict(endpoint: &Value) -> String {
    let healthy = endpoint["verdict"] == "healthy";
    match () {
        () if healthy && endpoint["connect_error"].is_object() => "not connected".to_string(),
        () if healthy && endpoint["checked"] == false => "not checked".to_string(),
        () => word(&endpoint["verdict"]).replace('_', "-"),
    }
}

/// Why an endpoint is not healthy, its last errors, and when it is tried again.
fn reasons(endpoint: &Value) -> String {
    let mut reasons = Vec::new();
    // `connect_error` has the reason of the same failure, so it is shown only once.
    let connect = &endpoint["connect_error"];
    let last =
        if connect.is_object() && endpoint["last_error"]["what"] == "not connected" { &Value::Null } else { &endpoint["last_error"] };
    let mut error = |what: &str, error: &Value| {
        if let Some(said) = error["what"].as_str() {
            reasons.push(format!("{what}{said} {} ago", format_duration(error["age_ms"].as_u64().unwrap_or_default())));
        }
    };
    error("not connected: ", connect);
    error("", last);
    error("probe: ", &endpoint["last_probe_error"]);
    if let Some(why) = endpoint["why"].as_str() {
        reasons.insert(0, why.to_string());
    }
    if let Some(wait) = endpoint["tried_in_ms"].as_u64() {
        reasons.push(format!("tried again in {}", format_duration(wait)));
    }
    reasons.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_is_reported_in_one_line() {
        let check = |draining: bool, changed: bool, in_flight: u64, expected: &str| {
            let ordered = json!({
                "service": "shop", "endpoint": "10.0.0.1:80", "draining": draining, "changed": changed, "active_requests": in_flight,
            });
            assert_eq!(drain_result_text(&ordered), expected);
        };
        check(true, true, 0, "10.0.0.1:80 of shop drains: nothing is in flight");
        check(true, false, 1, "10.0.0.1:80 of shop drains already: 1 request in flight, see `shoal upstreams shop`");
        check(false, true, 0, "10.0.0.1:80 of shop takes requests");
        check(false, false, 4, "10.0.0.1:80 of shop takes requests already");
    }

    #[test]
    fn what_other_nodes_see_differently_is_a_line_each() {
        let service = |verdicts: [&str; 2]| {
            let endpoint = |(number, verdict)| json!({ "endpoint": format!("10.0.0.{number}:80"), "verdict": verdict, "checked": true });
            json!({ "service": "shop", "endpoints": verdicts.into_iter().enumerate().map(endpoint).collect::<Vec<_>>() })
        };
        let own = service(["healthy", "healthy"]);
        let other = service(["healthy", "ejected"]);
        let page = json!({ "members": { "a": [own.clone()], "b": [other.clone()], "c": [other] } });
        assert_eq!(differences(&[&own], &page), "shop: 10.0.0.1:80 is ejected at b, c\n");
    }

    #[test]
    fn endpoints_are_a_table() {
        let service = json!({
            "service": "shop",
            "names": [
                { "name": "a.test", "state": "fresh", "for_ms": null, "why": null },
                { "name": "b.test", "state": "stale", "for_ms": 12_000, "why": "no DNS server answered in time" },
            ],
            "credentials": {
                "token_server": "https://login.test/token", "ends_in_ms": 300_000,
                "last_error": { "what": "it answers with status 503", "age_ms": 700 },
            },
            "levels": [
                { "level": 1, "share_percent": 100, "panic": false },
                { "level": 2, "share_percent": 0, "panic": true },
            ],
            "endpoints": [
                {
                    "endpoint": "10.0.0.1:80", "verdict": "healthy", "active_requests": 3, "latency_ms": 1.25, "level": 1,
                    "slow_start_percent": 55.0, "for_ms": 12_000,
                },
                {
                    "endpoint": "10.0.0.2:80", "verdict": "ejected", "why": "consecutive_5xx", "active_requests": 0, "latency_ms": 80,
                    "level": 2, "slow_start_percent": 100.0, "for_ms": 700, "tried_in_ms": 4_300,
                    "last_error": { "what": "answered 500", "age_ms": 700 },
                    "last_probe_error": { "what": "not answered in time", "age_ms": 65_000 },
                },
                {
                    "endpoint": "10.0.0.3:80", "verdict": "healthy", "checked": true, "active_requests": 0, "latency_ms": 0, "level": 1,
                    "last_error": { "what": "not connected", "age_ms": 800 },
                    "connect_error": { "what": "connection refused", "age_ms": 800 },
                },
                {
                    "endpoint": "10.0.0.4:80", "verdict": "healthy", "checked": false, "active_requests": 0, "latency_ms": 0, "level": 1,
                    "connect_error": null,
                },
            ],
        });
        let expected = "\
service  endpoint     verdict        for    in flight  latency  level     slow start  why
shop     10.0.0.1:80  healthy        12s    3          1.2ms    1 (100%)  55%
shop     10.0.0.2:80  ejected        700ms  0          80.0ms   2 (0%)    -           consecutive_5xx; answered 500 700ms ago; probe: not answered in time 1m05s ago; tried again in 4s
shop     10.0.0.3:80  not connected  -      0          0.0ms    1 (100%)  -           not connected: connection refused 800ms ago
shop     10.0.0.4:80  not checked    -      0          0.0ms    1 (100%)  -
shop: the addresses of b.test are stale for 12s: no DNS server answered in time
shop: no new token from https://login.test/token: it answers with status 503; the last one ends in 5m00s
shop: too few endpoints of level 2 are healthy, so health is ignored there
";
        assert_eq!(table(&[&service]), expected);
    }
}
