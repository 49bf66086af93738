//! `shoal upstreams`: the endpoints of all services with their health, and draining of one
//! endpoint.

mod drain;

use self::drain::EndpointArgs;
use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, Received},
    error,
    table::aligned,
};
use api::{
    ByMember,
    upstreams::{UpstreamCredentialsReport, UpstreamEndpoint, UpstreamFailure, UpstreamReport},
};
use std::collections::BTreeMap;

/// The services of each member.
type ClusterUpstreams = ByMember<Vec<UpstreamReport>>;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Show only this service.
    service: Option<String>,
    /// With `-o json`, print each node's response. Text output always shows differences between
    /// nodes.
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Stop sending new requests to an endpoint until it is undrained or removed from its service.
    /// To drain a shoal node, use `shoal drain`.
    Drain(drain::Args),
    /// Return a drained endpoint to load balancing, with slow start.
    Undrain(EndpointArgs),
}

pub(super) fn upstreams(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match &args.verb {
        None => {}
        Some(Verb::Drain(args)) => return drain::drain(args, context, terminal),
        Some(Verb::Undrain(args)) => return drain::undrain(args, context, terminal),
    }

    let of_cluster = || {
        args.admin
            .fetch::<ClusterUpstreams>("/v1/cluster/upstreams", context)
    };

    if args.cluster && args.output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", of_cluster()?.json)?;
        return Ok(Exit::Ok);
    }

    let mut services: Received<Vec<UpstreamReport>> = args.admin.fetch("/v1/upstreams", context)?;
    if let Some(name) = &args.service {
        let names: Vec<&str> = services
            .iter()
            .map(|service| service.service.as_str())
            .collect();

        if !names.contains(&name.as_str()) {
            return Err(CliError {
                exit: Exit::Failed,
                code: error::NO_SERVICE,
                message: format!("service `{name}` not found"),
                help: Some(format!(
                    "available services: {}",
                    if names.is_empty() {
                        "none".to_string()
                    } else {
                        names.join(", ")
                    }
                )),
            });
        }

        services = services
            .into_items()
            .filter(|service| service.service == *name)
            .collect();
    }

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", services.json)?,
        OutputFormat::Text => {
            write!(terminal.out, "{}", table(&services))?;

            // The node's own table is of use without the others' judgement, too.
            if let Ok(page) = of_cluster() {
                write!(terminal.out, "{}", differences(&services, &page))?;
                super::cluster_pages::report_silent(&page.silent, terminal)?;
            }
        }
    }

    Ok(Exit::Ok)
}

/// Formats a line for each endpoint whose health at other nodes differs from its health at the node
/// that the command has asked.
fn differences(services: &[UpstreamReport], page: &ClusterUpstreams) -> String {
    let mut notes = String::new();
    for service in services {
        for endpoint in &service.endpoints {
            let own = verdict(endpoint);
            let mut others: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for (member, theirs) in &page.members {
                let theirs = theirs
                    .iter()
                    .find(|theirs| theirs.service == service.service);
                let theirs = theirs.and_then(|theirs| theirs.endpoint(&endpoint.endpoint));

                // A node that has not used an endpoint yet has no judgement of its own.
                let Some(theirs) = theirs
                    .map(verdict)
                    .filter(|theirs| *theirs != own && theirs != "not checked")
                else {
                    continue;
                };

                others.entry(theirs).or_default().push(member);
            }

            for (verdict, members) in others {
                notes += &format!(
                    "{}: {} is {verdict} on {}\n",
                    service.service,
                    endpoint.endpoint,
                    members.join(", ")
                );
            }
        }
    }

    notes
}

const HEADS: [&str; 9] = [
    "service",
    "endpoint",
    "health",
    "for",
    "in flight",
    "latency",
    "level",
    "slow start",
    "reason",
];

fn table(services: &[UpstreamReport]) -> String {
    let mut rows = vec![HEADS.map(str::to_string)];
    let mut notes = String::new();
    for service in services {
        let name = &service.service;
        rows.extend(
            service
                .endpoints
                .iter()
                .map(|endpoint| row(service, endpoint)),
        );

        for known in service.names.iter().filter(|known| known.state != "fresh") {
            let why = known
                .why
                .as_ref()
                .map_or(String::new(), |why| format!(": {why}"));

            let span = known.for_ms.map_or(String::new(), |millis| {
                format!(" for {}", format_duration(millis))
            });
            notes += &format!(
                "{name}: address list for {} is {}{span}{why}\n",
                known.name, known.state
            );
        }

        if let Some(UpstreamCredentialsReport::Token(token)) = &service.credentials
            && let Some(error) = &token.last_error
        {
            let left = token
                .ends_in_ms
                .map_or("no token available".to_string(), |left| {
                    format!("the current token expires in {}", format_duration(left))
                });
            notes += &format!(
                "{name}: cannot fetch a new token from {}: {}; {left}\n",
                token.token_server, error.what
            );
        }

        if let Some(text) = &service.overload.text {
            notes += &format!("{text}\n");
        }

        for level in service.levels.iter().filter(|level| level.panic) {
            notes += &format!(
                "{name}: priority level {} is in panic mode: too few healthy endpoints, routing to \
                 unhealthy ones too\n",
                level.level
            );
        }
    }

    aligned(&rows) + &notes
}

fn row(service: &UpstreamReport, endpoint: &UpstreamEndpoint) -> [String; HEADS.len()] {
    let level = service
        .levels
        .iter()
        .find(|level| Some(level.level) == endpoint.level);

    let starts_slowly =
        endpoint.slow_start_percent < 100.0 && endpoint.verdict.as_deref() == Some("healthy");
    [
        service.service.clone(),
        endpoint.endpoint.clone(),
        verdict(endpoint),
        endpoint.for_ms.map_or("-".to_string(), format_duration),
        endpoint.active_requests.to_string(),
        format!("{:.1}ms", endpoint.latency_ms),
        level.map_or("-".to_string(), |level| {
            format!("{} ({}%)", level.level, level.share_percent)
        }),
        if starts_slowly {
            format!("{}%", endpoint.slow_start_percent)
        } else {
            "-".to_string()
        },
        reasons(endpoint),
    ]
}

/// The health of an endpoint. `healthy` is shown only after a request or a probe has succeeded, and
/// if the last connection did not fail.
fn verdict(endpoint: &UpstreamEndpoint) -> String {
    match endpoint.verdict.as_deref().unwrap_or("-") {
        "healthy" if endpoint.connect_error.is_some() => "not connected".to_string(),
        "healthy" if endpoint.checked == Some(false) => "not checked".to_string(),
        verdict => verdict.replace('_', "-"),
    }
}

/// Why an endpoint is not healthy, its last errors, and when it is tried again.
fn reasons(endpoint: &UpstreamEndpoint) -> String {
    let connect = endpoint.connect_error.as_ref();

    // `connect_error` has the reason of the same failure, so it is shown only once.
    let last = endpoint
        .last_error
        .as_ref()
        .filter(|last| connect.is_none() || last.what != "not connected");

    let mut reasons = Vec::from_iter(endpoint.why.clone());
    for (label, error) in [
        ("not connected: ", connect),
        ("", last),
        ("probe: ", endpoint.last_probe_error.as_ref()),
    ] {
        if let Some(UpstreamFailure { what, age_ms }) = error {
            reasons.push(format!("{label}{what} {} ago", format_duration(*age_ms)));
        }
    }

    if let Some(wait) = endpoint.tried_in_ms {
        reasons.push(format!("next attempt in {}", format_duration(wait)));
    }

    reasons.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn what_other_nodes_see_differently_is_a_line_each() {
        let service = |verdicts: [&str; 2]| {
            let endpoint = |(number, verdict)| {
                json!({
                    "endpoint": format!("10.0.0.{number}:80"),
                    "verdict": verdict,
                    "checked": true,
                })
            };

            json!({
                "service": "shop",
                "endpoints": verdicts.into_iter().enumerate().map(endpoint).collect::<Vec<_>>(),
            })
        };

        let own = service(["healthy", "healthy"]);
        let other = service(["healthy", "ejected"]);
        let page = json!({ "members": { "a": [own.clone()], "b": [other.clone()], "c": [other] } });
        assert_eq!(
            differences(
                &[from_value(own).expect("a service")],
                &from_value(page).expect("a page")
            ),
            "shop: 10.0.0.1:80 is ejected on b, c\n"
        );
    }

    #[test]
    fn endpoints_are_a_table() {
        let service = json!({
            "service": "shop",
            "names": [
                { "name": "a.test", "state": "fresh", "for_ms": null, "why": null },
                {
                    "name": "b.test",
                    "state": "stale",
                    "for_ms": 12_000,
                    "why": "no DNS server answered in time",
                },
            ],
            "credentials": {
                "token_server": "https://login.test/token",
                "ends_in_ms": 300_000,
                "last_error": { "what": "it answers with status 503", "age_ms": 700 },
            },
            "levels": [
                { "level": 1, "share_percent": 100, "panic": false },
                { "level": 2, "share_percent": 0, "panic": true },
            ],
            "endpoints": [
                {
                    "endpoint": "10.0.0.1:80",
                    "verdict": "healthy",
                    "active_requests": 3,
                    "latency_ms": 1.25,
                    "level": 1,
                    "slow_start_percent": 55.0,
                    "for_ms": 12_000,
                },
                {
                    "endpoint": "10.0.0.2:80",
                    "verdict": "ejected",
                    "why": "consecutive_5xx",
                    "active_requests": 0,
                    "latency_ms": 80,
                    "level": 2,
                    "slow_start_percent": 100.0,
                    "for_ms": 700,
                    "tried_in_ms": 4_300,
                    "last_error": { "what": "answered 500", "age_ms": 700 },
                    "last_probe_error": { "what": "not answered in time", "age_ms": 65_000 },
                },
                {
                    "endpoint": "10.0.0.3:80",
                    "verdict": "healthy",
                    "checked": true,
                    "active_requests": 0,
                    "latency_ms": 0,
                    "level": 1,
                    "last_error": { "what": "not connected", "age_ms": 800 },
                    "connect_error": { "what": "connection refused", "age_ms": 800 },
                    "slow_start_percent": 100.0,
                },
                {
                    "endpoint": "10.0.0.4:80",
                    "verdict": "healthy",
                    "checked": false,
                    "active_requests": 0,
                    "latency_ms": 0,
                    "level": 1,
                    "connect_error": null,
                    "slow_start_percent": 100.0,
                },
            ],
        });

        let expected = "\
service  endpoint     health         for    in flight  latency  level     slow start  reason
shop     10.0.0.1:80  healthy        12s    3          1.2ms    1 (100%)  55%
shop     10.0.0.2:80  ejected        700ms  0          80.0ms   2 (0%)    -           consecutive_5xx; answered 500 700ms ago; probe: not answered in time 1m05s ago; next attempt in 4s
shop     10.0.0.3:80  not connected  -      0          0.0ms    1 (100%)  -           not connected: connection refused 800ms ago
shop     10.0.0.4:80  not checked    -      0          0.0ms    1 (100%)  -
shop: address list for b.test is stale for 12s: no DNS server answered in time
shop: cannot fetch a new token from https://login.test/token: it answers with status 503; the current token expires in 5m00s
shop: priority level 2 is in panic mode: too few healthy endpoints, routing to unhealthy ones too
";
        assert_eq!(table(&[from_value(service).expect("a service")]), expected);
    }
}
