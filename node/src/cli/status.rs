//! `shoal status`: says in a few lines whether all is well, and which command to run next.

mod findings;

use self::findings::{Finding, Level, StatusPages};
use super::{CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient, count, members::all_members, pause};
use serde_json::json;
use std::time::Duration;

/// Nodes begin to count requests when they are first asked for their overview.
const COUNTING_TIME: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[command(after_help = "It ends with 0 if there is no problem, and with 1 if there is one. Notes do not change that.\n\
                        Certificates and issuers are those of the node that is asked; all else is about the whole cluster.")]
pub(super) struct Args {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn status(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let get = |path| args.admin.get(path, context);
    let members = all_members(&args.admin, context)?;
    get("/v1/cluster/overview")?;
    pause(COUNTING_TIME);
    let pages = StatusPages {
        members,
        readiness: args.admin.get_text("/readyz", context)?,
        overviews: get("/v1/cluster/overview")?,
        failures: get("/v1/cluster/failures")?,
        events: get("/v1/cluster/events?kind=config")?,
        conflicts: get("/v1/config/conflicts")?,
        queues: get("/v1/cluster/queues")?,
        certificates: get("/v1/certificates")?,
        providers: get("/v1/auth")?,
    };
    let summary = pages.summary();
    let findings = pages.findings();
    let problems = findings.iter().filter(|finding| finding.level == Level::Problem).count();
    match args.output {
        OutputFormat::Json => {
            writeln!(terminal.out, "{:#}", json!({ "is_well": problems == 0, "summary": summary, "findings": findings }))?
        }
        OutputFormat::Text => {
            let verdict = if problems == 0 { "all is well".into() } else { count(problems, "problem") };
            writeln!(terminal.out, "{verdict}: {summary}")?;
            for Finding { level, text, next } in &findings {
                let level = if *level == Level::Problem { "problem" } else { "note" };
                writeln!(terminal.out, "{level:<9}{}\n{:<9}next: shoal {next}", text.replace(char::is_control, " "), "")?;
            }
        }
    }
    Ok(if problems == 0 { Exit::Ok } else { Exit::Failed })
}
