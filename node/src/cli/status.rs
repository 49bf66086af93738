//! `shoal status`: prints the cluster's incidents and notes, and which command to run next. The nodes
//! detect the problems, and this command only displays them.

mod text;

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient, count,
    keys::text::escaped, pause,
};
use api::incidents::{AcknowledgementOrder, AcknowledgementReport, Incident};
use api::{
    ByMember,
    members::ClusterMember,
    problems::{ClusterProblems, Finding, NodeProblem},
    traffic::NodeOverview,
};
use config::parse_duration;
use http::Method;
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

/// How long `shoal status` lets nodes count requests, which they begin when they are first asked
/// for their overview.
const COUNTING_TIME: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Checks the whole cluster. Exits with 1 if there are problems, otherwise 0. Notes \
                  and acknowledged incidents do not affect the exit code."
)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Acknowledge an incident, temporarily excluding it from the exit code of `shoal status`.
    /// Metrics and alerts are not affected.
    Acknowledge(Acknowledge),
}

#[derive(clap::Args, Debug)]
struct Acknowledge {
    /// Incident ID, such as `service:orders`.
    incident: String,
    /// How long the acknowledgement lasts, up to 7d. Use 0s to clear it.
    #[arg(long = "for", value_name = "DURATION", default_value = "1h")]
    duration: String,
    /// One-line note for other operators.
    #[arg(long, default_value = "", hide_default_value = true)]
    note: String,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Serialize)]
struct Status {
    is_well: bool,
    summary: String,
    incidents: Vec<Incident>,
    incident_count: usize,
    findings: Vec<Finding>,
    problems: Vec<NodeProblem>,
}

pub(super) fn status(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Some(Verb::Acknowledge(args)) = &args.verb {
        return acknowledge(args, context, terminal);
    }

    let overviews = || {
        args.admin
            .fetch::<ByMember<NodeOverview>>("/v1/cluster/overview", context)
    };

    let members = super::members::fetch_members(&args.admin, context)?;
    overviews()?;
    pause(COUNTING_TIME);

    let overviews = overviews()?;
    let problems = args
        .admin
        .fetch::<ClusterProblems>("/v1/cluster/problems", context)?
        .content;

    let ClusterProblems {
        is_well,
        incidents,
        incident_count,
        findings,
        items,
        ..
    } = problems;
    let status = Status {
        is_well,
        summary: summary(&members, &overviews),
        incidents,
        incident_count,
        findings,
        problems: items,
    };

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", serde_json::json!(status))?,
        OutputFormat::Text => write!(terminal.out, "{}", text::render(&status))?,
    }

    Ok(if is_well { Exit::Ok } else { Exit::Failed })
}

fn acknowledge(
    args: &Acknowledge,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let order = AcknowledgementOrder {
        incident: args.incident.clone(),
        duration: Some(args.duration.clone()),
        note: args.note.clone(),
    };
    let done = args.admin.submit::<AcknowledgementReport>(
        Method::POST,
        "/v1/cluster/acknowledgements",
        &order,
        context,
    )?;

    let incident = escaped(&done.incident);
    let is_ended = parse_duration(&args.duration).is_ok_and(|lasts| lasts.is_zero());
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", done.json)?,
        OutputFormat::Text if is_ended => {
            writeln!(terminal.out, "{incident} is no longer acknowledged")?
        }
        OutputFormat::Text => writeln!(
            terminal.out,
            "{incident} is acknowledged until {}",
            escaped(&done.until)
        )?,
    }
    Ok(Exit::Ok)
}

fn summary(members: &[ClusterMember], overviews: &ByMember<NodeOverview>) -> String {
    let members: Vec<_> = members
        .iter()
        .filter(|member| member.seen != "left")
        .collect();
    let regions: BTreeSet<_> = members.iter().map(|member| &member.region).collect();
    let place = if regions.len() > 1 {
        format!(" in {} regions", regions.len())
    } else {
        String::new()
    };

    let all = || overviews.members.values();
    let services = all()
        .map(|overview| overview.services.count)
        .max()
        .unwrap_or_default();

    let rate = |overview: &NodeOverview| {
        let responses: u64 = overview.traffic.total.responses.iter().sum();
        responses as f64 * 1e3 / overview.traffic.for_ms.max(1) as f64
    };

    let rate = all().map(rate).sum::<f64>().round();

    let nodes = count(members.len(), "node");
    let services = count(services, "service");
    format!(
        "{nodes}{place}, {services}, {} per second",
        count(rate as usize, "request")
    )
}
