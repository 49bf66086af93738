//! `shoal status`: prints the cluster's list of problems, and which command to run next. The nodes
//! detect the problems, and this command only displays them.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient, count, pause,
};
use api::{
    ByMember,
    members::ClusterMember,
    problems::{ClusterProblems, Finding, NodeProblem, Severity},
    traffic::NodeOverview,
};
use serde::Serialize;
use std::{collections::BTreeSet, time::Duration};

/// How long `shoal status` lets nodes count requests, which they begin when they are first asked
/// for their overview.
const COUNTING_TIME: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Checks the whole cluster. Exits with 0 if there is no problem, \
                  and with 1 if there is one. Notes are not problems."
)]
pub(super) struct Args {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Serialize)]
struct Status {
    is_well: bool,
    summary: String,
    findings: Vec<Finding>,
    problems: Vec<NodeProblem>,
}

pub(super) fn status(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let overviews = || {
        args.admin
            .fetch::<ByMember<NodeOverview>>("/v1/cluster/overview", context)
    };

    let members = super::members::fetch_members(&args.admin, context)?;
    overviews()?;
    pause(COUNTING_TIME);

    let overviews = overviews()?;
    let (problems, well) = match args
        .admin
        .fetch_if_known::<ClusterProblems>("/v1/cluster/problems", context)?
    {
        Some(fetched) => (fetched.content, "no problem"),
        None => (of_earlier_release(&overviews), "no node is down"),
    };

    let ClusterProblems {
        is_well,
        findings,
        items,
        ..
    } = problems;
    let status = Status {
        is_well,
        summary: summary(&members, &overviews),
        findings,
        problems: items,
    };

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", serde_json::json!(status))?,
        OutputFormat::Text => {
            let problems = status
                .findings
                .iter()
                .filter(|finding| finding.level == Severity::Problem)
                .count();
            let verdict = match status.findings.len() - problems {
                _ if !is_well => count(problems, "problem"),
                0 => "all is well".into(),
                notes => format!("{well}, {}", count(notes, "note")),
            };

            writeln!(terminal.out, "{verdict}: {}", status.summary)?;
            for Finding {
                level,
                text,
                details,
                next,
            } in &status.findings
            {
                writeln!(
                    terminal.out,
                    "{:<9}{}",
                    level.as_str(),
                    text.replace(char::is_control, " ")
                )?;

                for line in details.iter().chain([&format!("next: shoal {next}")]) {
                    writeln!(
                        terminal.out,
                        "{:<9}{}",
                        "",
                        line.replace(char::is_control, " ")
                    )?;
                }
            }
        }
    }

    Ok(if is_well { Exit::Ok } else { Exit::Failed })
}

/// Builds the problem list for a node of 0.3.0, which keeps none: only the members that do not
/// answer are known.
fn of_earlier_release(overviews: &ByMember<NodeOverview>) -> ClusterProblems {
    let finding = |level, text: String, next: &str| Finding {
        level,
        text,
        details: Vec::new(),
        next: next.into(),
    };

    let silent: Vec<&str> = overviews
        .silent
        .iter()
        .map(|member| member.name.as_str())
        .collect();

    let mut findings = Vec::new();
    if !silent.is_empty() {
        findings.push(finding(
            Severity::Problem,
            format!("nodes that are down or cut off: {}", silent.join(", ")),
            "members --views",
        ));
    }

    let text = "this node's release is too old to report problems: ask a node of this release, \
                or use the `shoal` that the node runs";
    findings.push(finding(Severity::Note, text.into(), "members"));

    ClusterProblems {
        is_well: silent.is_empty(),
        findings,
        ..ClusterProblems::default()
    }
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
        let responses: u64 = overview
            .traffic
            .items
            .iter()
            .flat_map(|route| &route.responses)
            .sum();
        responses as f64 * 1e3 / overview.traffic.for_ms.max(1) as f64
    };

    let rate = all().map(rate).sum::<f64>().round();

    // A node reports only its busiest routes.
    let is_cut = all().any(|overview| overview.traffic.count > overview.traffic.items.len());

    let nodes = count(members.len(), "node");
    let services = count(services, "service");
    format!(
        "{nodes}{place}, {services}, {}{} a second",
        if is_cut { "at least " } else { "" },
        count(rate as usize, "request")
    )
}
