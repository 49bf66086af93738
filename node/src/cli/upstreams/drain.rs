//! `shoal upstreams drain` and `undrain`: take an endpoint out of load balancing or put it back,
//! and report on which nodes that applies.

use crate::cli::cluster_pages::report_silent;
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, Received, percent_encoded},
    count, duration, pause,
};
use api::{
    ByMember, SilentMember,
    upstreams::{DrainReport, DrainRequest, NamedUpstream, UndrainRequest},
};
use http::Method;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

/// How often `--wait` checks whether the endpoint is still in use.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    one: EndpointArgs,
    /// Drain the endpoint even if no other endpoint is healthy.
    #[arg(long)]
    force: bool,
    /// Wait until the affected nodes have no in-flight requests or open connections to the
    /// endpoint.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration, requires = "wait")]
    timeout: Duration,
}

#[derive(clap::Args, Debug)]
pub(super) struct EndpointArgs {
    /// Service that the endpoint belongs to.
    service: String,
    /// Endpoint, as shown by `shoal upstreams`: `address:port`, or `NAME@address:port` if resolved
    /// from a name.
    endpoint: String,
    /// Apply to all cluster members, not only the node that receives the command.
    #[arg(long)]
    all_nodes: bool,
    /// Exit with 0 instead of 7 if some members have not confirmed.
    #[arg(long, requires = "all_nodes")]
    accept_missing: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn drain(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let one = &args.one;
    let mut report = one.order(
        "drain",
        &DrainRequest {
            force: Some(args.force),
            all_nodes: Some(one.all_nodes),
        },
        context,
    )?;

    if !args.wait {
        return one.print(&report, terminal);
    }

    let usage = wait_until_unused(args, &report, context, terminal)?;
    report.content.active_requests = usage.active_requests;
    report.json = json!(report.content);
    if usage.obstacles.is_empty() {
        return one.print(&report, terminal);
    }

    if one.output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", report.json)?;
    }

    let waited = format_duration(args.timeout.as_millis() as u64);
    writeln!(
        terminal.err,
        "{} of {} is still in use after {waited}: {}",
        report.endpoint,
        report.service,
        usage.obstacles.join("; ")
    )?;
    report_missing(&report, terminal)?;

    Ok(Exit::TimedOut)
}

pub(super) fn undrain(
    args: &EndpointArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let report = args.order(
        "undrain",
        &UndrainRequest {
            all_nodes: Some(args.all_nodes),
        },
        context,
    )?;
    args.print(&report, terminal)
}

impl EndpointArgs {
    fn order(
        &self,
        verb: &str,
        body: &impl Serialize,
        context: &CliContext,
    ) -> Result<Received<DrainReport>, CliError> {
        let path = format!(
            "/v1/upstreams/{}/endpoints/{}/{verb}",
            percent_encoded(&self.service),
            percent_encoded(&self.endpoint)
        );
        self.admin.submit(Method::POST, &path, body, context)
    }

    fn print(
        &self,
        report: &Received<DrainReport>,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        match self.output {
            OutputFormat::Json => writeln!(terminal.out, "{:#}", report.json)?,
            OutputFormat::Text => write!(
                terminal.out,
                "{}\n{}",
                result_line(report),
                others_line(report)
            )?,
        }

        report_missing(report, terminal)?;

        Ok(if report.unconfirmed.is_empty() || self.accept_missing {
            Exit::Ok
        } else {
            Exit::TimedOut
        })
    }

    /// Fetches the state of the service from the nodes that have confirmed the drain.
    fn look(
        &self,
        report: &DrainReport,
        context: &CliContext,
    ) -> Result<ByMember<NamedUpstream>, CliError> {
        let service = percent_encoded(&self.service);
        if self.all_nodes {
            let mut page: ByMember<NamedUpstream> = self
                .admin
                .fetch(&format!("/v1/cluster/upstreams/{service}"), context)?
                .content;
            page.members
                .retain(|name, _| report.confirmed.contains(name));
            page.silent
                .retain(|member| report.confirmed.contains(&member.name));
            return Ok(page);
        }

        let own = self
            .admin
            .fetch(&format!("/v1/upstreams/{service}"), context)?
            .content;

        let name = report.confirmed.first().map_or("the node", String::as_str);
        Ok(ByMember {
            members: [(name.to_string(), own)].into(),
            silent: Vec::new(),
        })
    }
}

/// The remaining use of a draining endpoint by the cluster's nodes.
#[derive(Default)]
struct EndpointUse {
    active_requests: u64,
    /// Why the drain is not complete: one phrase for each node that uses the endpoint, or may do
    /// so.
    obstacles: Vec<String>,
}

impl EndpointUse {
    fn new(endpoint: &str, page: &ByMember<NamedUpstream>) -> Self {
        let mut usage = Self::default();
        for (name, service) in &page.members {
            let Some(endpoint) = service.endpoint(endpoint) else {
                continue;
            };
            usage.active_requests += u64::from(endpoint.active_requests);

            if !endpoint.is_draining() {
                usage
                    .obstacles
                    .push(format!("{name} is no longer draining the endpoint"));
            } else if endpoint.active_requests > 0 || endpoint.connections > 0 {
                let requests = count(endpoint.active_requests as usize, "request");
                usage.obstacles.push(format!(
                    "{name} has {requests} in flight and {}",
                    count(endpoint.connections, "connection")
                ));
            }
        }

        usage.obstacles.extend(
            page.silent
                .iter()
                .map(|SilentMember { name, why }| format!("{name} did not respond: {why}")),
        );

        usage
    }
}

/// Polls until no node uses the draining endpoint, and returns its last known use, whose
/// `obstacles` are empty unless the wait timed out. Polling does not repeat the drain command, so
/// that the audit log has only one entry for it.
fn wait_until_unused(
    args: &Args,
    report: &DrainReport,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<EndpointUse, CliError> {
    let began = context.world.now();
    let look = || {
        args.one
            .look(report, context)
            .map(|page| EndpointUse::new(&report.endpoint, &page))
    };

    let mut usage = look()?;
    if !usage.obstacles.is_empty() {
        writeln!(terminal.err, "waiting: {}", usage.obstacles.join("; "))?;
    }

    while !usage.obstacles.is_empty()
        && context.world.now().saturating_duration_since(began) < args.timeout
    {
        pause(WAIT_INTERVAL);
        usage = look()?;
    }

    Ok(usage)
}

/// Formats the result of a drain or undrain. Says "no requests in flight" only if that is known of
/// the whole cluster, and will stay so.
fn result_line(report: &DrainReport) -> String {
    let DrainReport {
        service, endpoint, ..
    } = report;
    let is_all_known = report.unconfirmed.is_empty() && report.silent.is_empty();
    let is_alone = is_all_known && report.confirmed.len() <= 1 && report.others.is_empty();
    let place = if is_alone {
        String::new()
    } else {
        format!(" on {}", report.confirmed.join(", "))
    };

    let already = if report.changed { "" } else { " already" };
    if !report.draining {
        return format!("{endpoint} of {service} is{already} in service{place}");
    }

    let is_idle_elsewhere = is_all_known
        && report
            .others
            .iter()
            .all(|other| other.draining && other.active_requests == 0);
    let left = match usize::try_from(report.active_requests).unwrap_or(usize::MAX) {
        0 if is_idle_elsewhere => "no requests in flight".to_string(),
        0 => "idle there, but other nodes may have requests in flight".to_string(),
        more if report.confirmed.len() > 1 => {
            format!(
                "{} in flight; pass `--wait` to wait for completion",
                count(more, "request")
            )
        }
        more => format!(
            "{} in flight, see `shoal upstreams {service}`",
            count(more, "request")
        ),
    };

    format!("{endpoint} of {service} is{already} draining{place}: {left}")
}

/// Names the members at which a drain or undrain of one node has no effect. Empty if there are
/// none.
fn others_line(report: &DrainReport) -> String {
    let differing = report
        .others
        .iter()
        .filter(|other| other.draining != report.draining);
    let names: Vec<&str> = differing.map(|other| other.name.as_str()).collect();

    match names.join(", ") {
        names if names.is_empty() => names,
        names if report.draining => {
            format!(
                "the endpoint is still in service on {names}; pass `--all-nodes` to drain it on \
                 all members\n"
            )
        }
        names => format!(
            "the endpoint is still draining on {names}; pass `--all-nodes` to undrain it on all \
             members\n"
        ),
    }
}

fn report_missing(report: &DrainReport, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    for SilentMember { name, why } in &report.unconfirmed {
        writeln!(
            terminal.err,
            "{name} did not confirm: {why}; the command will not be retried on that node"
        )?;
    }

    report_silent(&report.silent, terminal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::upstreams::EndpointAtMember;

    fn report(draining: bool, changed: bool, active_requests: u64) -> DrainReport {
        DrainReport {
            service: "shop".into(),
            endpoint: "10.0.0.1:80".into(),
            draining,
            changed,
            active_requests,
            ..DrainReport::default()
        }
    }

    #[track_caller]
    fn check(report: DrainReport, expected: &str) {
        assert_eq!(
            format!("{}\n{}", result_line(&report), others_line(&report)),
            format!("10.0.0.1:80 of shop {expected}\n")
        );
    }

    #[test]
    fn a_drain_is_reported_in_one_line() {
        check(report(true, true, 0), "is draining: no requests in flight");
        check(
            report(true, false, 1),
            "is already draining: 1 request in flight, see `shoal upstreams shop`",
        );
        check(report(false, true, 0), "is in service");
        check(report(false, false, 4), "is already in service");
    }

    #[test]
    fn a_local_order_names_the_members_at_which_it_does_not_hold() {
        let beside = |draining: bool, b: bool, active_requests: u32| DrainReport {
            confirmed: vec!["a".into()],
            others: vec![EndpointAtMember {
                name: "b".into(),
                draining: b,
                active_requests,
            }],
            ..report(draining, true, 0)
        };

        check(
            beside(true, false, 0),
            "is draining on a: idle there, but other nodes may have requests in flight\n\
             the endpoint is still in service on b; pass `--all-nodes` to drain it on all members",
        );
        check(
            beside(true, true, 1),
            "is draining on a: idle there, but other nodes may have requests in flight",
        );
        check(
            beside(true, true, 0),
            "is draining on a: no requests in flight",
        );
        check(
            beside(false, true, 0),
            "is in service on a\n\
             the endpoint is still draining on b; pass `--all-nodes` to undrain it on all members",
        );
    }

    #[test]
    fn nothing_is_in_flight_only_if_all_members_have_confirmed() {
        let all = |active_requests| DrainReport {
            confirmed: vec!["a".into(), "b".into()],
            ..report(true, true, active_requests)
        };

        check(all(0), "is draining on a, b: no requests in flight");
        check(
            all(2),
            "is draining on a, b: 2 requests in flight; pass `--wait` to wait for completion",
        );
        check(
            DrainReport {
                unconfirmed: vec![SilentMember::default()],
                ..all(0)
            },
            "is draining on a, b: idle there, but other nodes may have requests in flight",
        );
    }

    #[test]
    fn a_wait_goes_on_while_a_node_may_use_the_endpoint() {
        let with = |verdict: &str, active_requests: u32, connections: u32| {
            let endpoint = json!({
                "endpoint": "x:1",
                "verdict": verdict,
                "active_requests": active_requests,
                "connections": connections,
            });

            json!({ "service": { "endpoints": [endpoint] } })
        };

        let page = json!({
            "members": {
                "a": with("draining", 0, 0),
                "b": with("draining", 2, 1),
                "c": with("draining", 0, 1),
                "d": with("healthy", 0, 0),
                "e": { "service": null },
            },
            "silent": [{ "name": "f", "why": "it is gone" }],
        });

        let usage = EndpointUse::new("x:1", &serde_json::from_value(page).expect("a page"));
        let expected = [
            "b has 2 requests in flight and 1 connection",
            "c has 0 requests in flight and 1 connection",
            "d is no longer draining the endpoint",
            "f did not respond: it is gone",
        ];
        assert_eq!(usage.obstacles, expected);
        assert_eq!(usage.active_requests, 2);
    }
}
