//! `shoal log`: shows the log levels of the nodes, or changes them temporarily.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received},
    table,
};
use api::{
    ByMember, SilentMember,
    log::{LogLevelOrder, LogLevelReport},
};
use config::format_duration;
use http::Method;
use membership::log_order::LogOrder;
use std::time::Duration;

const PATH: &str = "/v1/cluster/log";

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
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
    /// Change log levels for a limited time.
    Set {
        /// `error`, `warn`, `info` or `debug`, for all areas or for some: `dns=debug,tls=debug`.
        /// Areas with debug output: `auth`, `cluster`, `config`, `dns`, `health`, `pools`, `tls`
        /// and `upstreams`. Replaces any earlier temporary level.
        level: String,
        /// Restore the configured levels after this time, up to 24h.
        #[arg(long = "for", value_name = "DURATION", default_value = "10m")]
        duration: String,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Restore the configured log levels now.
    Reset(Nodes),
}

#[derive(clap::Args, Debug)]
struct Nodes {
    /// Change the levels on all members of the cluster.
    #[arg(long)]
    all_nodes: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn log(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match &args.verb {
        None => {
            let reports = args.admin.fetch(PATH, context)?;
            print_reports(
                &reports,
                args.output,
                "cannot read the log levels of",
                terminal,
            )?;
            Ok(Exit::Ok)
        }
        Some(Verb::Set {
            level,
            duration,
            nodes,
        }) => {
            let order = LogLevelOrder {
                level: Some(level.clone()),
                duration: Some(duration.clone()),
                all_nodes: None,
            };
            change(order, nodes, context, terminal)
        }
        Some(Verb::Reset(nodes)) => change(LogLevelOrder::default(), nodes, context, terminal),
    }
}

fn change(
    mut order: LogLevelOrder,
    nodes: &Nodes,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Err(error) = LogOrder::from_request(&order) {
        let example = "for example, run `shoal log set dns=debug --for 5m`";
        return Err(CliError::usage(error.to_string(), example));
    }

    order.all_nodes = Some(nodes.all_nodes);
    let reports = nodes.admin.submit(Method::POST, PATH, &order, context)?;
    print_reports(
        &reports,
        nodes.output,
        "cannot confirm the change on",
        terminal,
    )?;

    Ok(if reports.silent.is_empty() {
        Exit::Ok
    } else {
        Exit::Failed
    })
}

fn print_reports(
    reports: &Received<ByMember<LogLevelReport>>,
    output: OutputFormat,
    failure: &str,
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    match output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", reports.json)?,
        OutputFormat::Text => write!(terminal.out, "{}", levels_table(reports))?,
    }

    for SilentMember { name, why } in &reports.silent {
        writeln!(terminal.err, "warning: {failure} `{name}`: {why}")?;
    }
    Ok(())
}

fn levels_table(reports: &ByMember<LogLevelReport>) -> String {
    let mut rows =
        vec![["node", "level", "expires in", "configured", "dropped lines"].map(String::from)];
    for (name, report) in &reports.members {
        let expires = match report.expires_in_ms {
            Some(left) => format_duration(Duration::from_secs(left.div_ceil(1_000))),
            None => "-".into(),
        };

        rows.push([
            name.clone(),
            report.level.clone(),
            expires,
            report.configured.clone(),
            report.dropped.to_string(),
        ]);
    }

    table::aligned(&rows)
}
