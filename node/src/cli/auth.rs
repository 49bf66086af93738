//! `shoal auth`: the providers that authenticate callers.

use super::{CliContext, CliError, Exit, OutputFormat, Terminal, actors::format_duration, admin_client::AdminClient, table::aligned};
use serde_json::{Value, json};

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Show the providers with the keys of their issuers: their age, why the last fetch failed, and why a key is not used.
    Status(StatusArgs),
    /// End all sessions that a user has in browsers, on all nodes.
    Logout(LogoutArgs),
}

#[derive(clap::Args, Debug)]
pub(super) struct LogoutArgs {
    /// The user's `sub`, `oid`, `email` or `preferred_username`, or the client as `shoal requests` shows it.
    user: String,
    /// Only the sessions of this provider.
    #[arg(long)]
    provider: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn perform(verb: &Verb, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    match verb {
        Verb::Status(args) => status(args, context, terminal),
        Verb::Logout(args) => logout(args, context, terminal),
    }
}

fn logout(args: &LogoutArgs, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let done = args.admin.post("/v1/auth/logout", &json!({ "user": args.user, "provider": args.provider }), context)?;
    let providers: Vec<_> = done["providers"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{done:#}")?,
        OutputFormat::Text => {
            writeln!(terminal.out, "any session that {} has at {} has ended", args.user, providers.join(", "))?;
            writeln!(terminal.err, "the user can sign in again, unless the account is disabled at the issuer")?;
        }
    }
    Ok(Exit::Ok)
}

fn status(args: &StatusArgs, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let answer = args.admin.get("/v1/auth", context)?;
    let providers = answer.as_array().ok_or_else(|| args.admin.version_mismatch("it answered no list of providers"))?;
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{answer:#}")?,
        OutputFormat::Text if providers.is_empty() => writeln!(terminal.out, "no provider: callers need no credentials")?,
        OutputFormat::Text => write!(terminal.out, "{}", status_text(providers))?,
    }
    Ok(Exit::Ok)
}

fn status_text(providers: &[Value]) -> String {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_string();
    let mut rows = vec![["provider", "type", "issuer", "keys", "age", "next fetch", "last error"].map(str::to_string)];
    let mut unused = String::new();
    for provider in providers {
        for key in provider["issuer"]["unused_keys"].as_array().into_iter().flatten() {
            let id = key["id"].as_str().map_or_else(|| "without id".to_string(), |id| id.escape_debug().to_string());
            unused += &format!("{}: key {id} is not used: {}\n", text(&provider["provider"]), text(&key["why"]));
        }
        let issuer = &provider["issuer"];
        let seconds = |name: &str| issuer[name].as_u64().map_or_else(|| "-".to_string(), |seconds| format_duration(seconds * 1_000));
        let keys = issuer["keys"].as_array().map_or_else(
            || "-".to_string(),
            |keys| {
                let ids: Vec<_> = keys.iter().map(|key| key["id"].as_str().unwrap_or("without id").to_string()).collect();
                let has_unused = issuer["unused_keys"].as_array().is_some_and(|unused| !unused.is_empty());
                if ids.is_empty() { if has_unused { "none usable" } else { "none yet" }.to_string() } else { ids.join(", ") }
            },
        );
        rows.push([
            text(&provider["provider"]),
            text(&provider["type"]),
            text(&issuer["name"]),
            keys,
            seconds("fetched_s_ago"),
            seconds("next_fetch_in_s"),
            text(&issuer["last_error"]),
        ]);
    }
    aligned(&rows) + &unused
}
