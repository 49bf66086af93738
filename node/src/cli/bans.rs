//! `shoal bans`: the callers that are banned, and adding and lifting bans.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    table::aligned,
};
use crate::admin::request_story::text;
use serde_json::{Value, json};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Only the bans that cover this address, or whose caller or rule has this text.
    #[arg(long)]
    search: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Ban an address, a network or a client on all nodes.
    Add {
        #[command(flatten)]
        caller: Caller,
        /// How long, at most 30d.
        #[arg(long = "for", value_name = "DURATION", default_value = "1h")]
        duration: String,
        /// For other operators. The caller is not told.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Lift the bans of an address, a network or a client on all nodes, and forget its strikes.
    Lift(Caller),
}

#[derive(clap::Args, Debug)]
struct Caller {
    /// An address or a network, such as 203.0.113.7 or 203.0.113.0/24.
    #[arg(required_unless_present = "client", conflicts_with = "client")]
    address: Option<String>,
    /// The name of a client, instead of an address.
    #[arg(long)]
    client: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn bans(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    match &args.verb {
        None => list(args, context, terminal)?,
        Some(Verb::Add { caller, duration, reason }) => {
            let order = json!({ "address": caller.address, "client": caller.client, "for": duration, "reason": reason });
            let ban = caller.admin.post("/v1/bans", &order, context)?;
            match caller.output {
                OutputFormat::Json => writeln!(terminal.out, "{ban:#}")?,
                OutputFormat::Text => writeln!(terminal.out, "{} is banned until {}", text(&ban["subject"]), text(&ban["until"]))?,
            }
        }
        Some(Verb::Lift(caller)) => {
            let done = caller.admin.post("/v1/bans/lift", &json!({ "address": caller.address, "client": caller.client }), context)?;
            let subject = text(&done["subject"]);
            match caller.output {
                OutputFormat::Json => writeln!(terminal.out, "{done:#}")?,
                OutputFormat::Text if done["lifted"] == 0 => {
                    writeln!(terminal.out, "{subject} had no ban of its own; its strikes are forgotten")?
                }
                OutputFormat::Text => writeln!(terminal.out, "the ban of {subject} is lifted")?,
            }
            if let Some(network) = done["still_banned_by"].get(0).map(text) {
                writeln!(terminal.err, "it is still refused, because its network is banned: `shoal bans lift {network}` lifts that")?;
            }
        }
    }
    Ok(Exit::Ok)
}

fn list(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    let search = percent_encoded(args.search.as_deref().unwrap_or_default());
    let bans = args.admin.list(&format!("/v1/bans?limit=500&search={search}"), context)?;
    let row = |ban: &Value| {
        let caller = format!("{}{}", if ban["kind"] == "client" { "client " } else { "" }, text(&ban["subject"]));
        let by = format!("{}{}", text(&ban["by"]), if ban["mode"] == "shadow" { " (shadow)" } else { "" });
        [caller, by, text(&ban["until"]), text(&ban["reason"])]
    };
    let rows: Vec<_> = [["caller", "by", "until", "why"].map(String::from)].into_iter().chain(bans.iter().map(row)).collect();
    Ok(match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json!({ "items": bans })),
        OutputFormat::Text if bans.is_empty() && args.search.is_some() => writeln!(terminal.out, "no such caller is banned"),
        OutputFormat::Text if bans.is_empty() => writeln!(terminal.out, "nobody is banned"),
        OutputFormat::Text => write!(terminal.out, "{}", aligned(&rows)),
    }?)
}
