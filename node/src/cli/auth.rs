//! `shoal auth`: the providers that authenticate callers.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::AdminClient,
    keys::changes::{MissingMembersArgs, replication_text},
    table::aligned,
};
use api::auth::{
    CallerToForget, EndedSessions, ForgottenCaller, IssuerReport, LogoutOrder, ProviderReport,
};
use http::Method;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Show auth providers and issuer keys, including key age, the last fetch error and why any key
    /// is unused.
    Status(StatusArgs),
    /// Sign a user out of all browser sessions, on all nodes.
    Logout(LogoutArgs),
    /// Clear cached introspection results, external authorization decisions and exchanged tokens on
    /// all nodes.
    Forget(ForgetArgs),
}

#[derive(clap::Args, Debug)]
pub(super) struct ForgetArgs {
    /// A client, or a user's `sub`, `username` or `email`. Default: all callers.
    client: Option<String>,
    #[command(flatten)]
    missing: MissingMembersArgs,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct LogoutArgs {
    /// The user's `sub`, `oid`, `email` or `preferred_username`, or the client name shown by `shoal
    /// requests`.
    user: String,
    /// Revoke only sessions from this provider.
    #[arg(long)]
    provider: Option<String>,
    #[command(flatten)]
    missing: MissingMembersArgs,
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

pub(super) fn perform(
    verb: &Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match verb {
        Verb::Status(args) => status(args, context, terminal),
        Verb::Forget(args) => forget(args, context, terminal),
        Verb::Logout(args) => logout(args, context, terminal),
    }
}

fn forget(
    args: &ForgetArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let order = CallerToForget {
        client: args.client.clone(),
    };
    let done = args.admin.submit::<ForgottenCaller>(
        Method::POST,
        "/v1/auth/forget?wait=cluster",
        &order,
        context,
    )?;
    if let Some(warning) = &done.warning {
        writeln!(terminal.err, "warning: {warning}")?;
    }

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", done.json)?,
        OutputFormat::Text => {
            let callers = args.client.as_deref().unwrap_or("all callers");
            writeln!(
                terminal.out,
                "cleared cached auth results for {callers} {}",
                replication_text(done.held_by.as_ref())
            )?;
        }
    }

    args.missing.exit_status(done.held_by.as_ref(), terminal)
}

fn logout(
    args: &LogoutArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let order = LogoutOrder {
        user: args.user.clone(),
        provider: args.provider.clone(),
    };
    let done = args.admin.submit::<EndedSessions>(
        Method::POST,
        "/v1/auth/logout?wait=cluster",
        &order,
        context,
    )?;
    if let Some(warning) = &done.warning {
        writeln!(terminal.err, "warning: {warning}")?;
    }

    let held_by = done.held_by.as_ref();
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", done.json)?,
        OutputFormat::Text => {
            writeln!(
                terminal.out,
                "revoked all sessions for {} (providers: {}) {}",
                args.user,
                done.providers.join(", "),
                replication_text(held_by)
            )?;
            writeln!(
                terminal.err,
                "the user can sign in again unless the account is disabled at the issuer"
            )?;
        }
    }

    args.missing.exit_status(held_by, terminal)
}

fn status(
    args: &StatusArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let providers = args
        .admin
        .fetch::<Vec<ProviderReport>>("/v1/auth", context)?;
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", providers.json)?,
        OutputFormat::Text if providers.is_empty() => writeln!(
            terminal.out,
            "no auth providers configured; callers need no credentials"
        )?,
        OutputFormat::Text => write!(terminal.out, "{}", status_text(&providers))?,
    }

    Ok(Exit::Ok)
}

fn status_text(providers: &[ProviderReport]) -> String {
    let mut rows = vec![
        [
            "provider",
            "type",
            "issuer",
            "keys",
            "age",
            "next fetch",
            "last error",
        ]
        .map(str::to_string),
    ];

    let mut unused = String::new();
    for provider in providers {
        for key in provider
            .issuer
            .iter()
            .flat_map(|issuer| &issuer.unused_keys)
        {
            let id = key.id.as_ref().map_or_else(
                || "without id".to_string(),
                |id| id.escape_debug().to_string(),
            );
            unused += &format!("{}: key {id} is ignored: {}\n", provider.provider, key.why);
        }

        let [issuer, keys, age, next_fetch, last_error] = provider
            .issuer
            .as_ref()
            .map_or_else(|| ["-"; 5].map(String::from), issuer_cells);
        rows.push([
            provider.provider.clone(),
            provider.r#type.clone(),
            issuer,
            keys,
            age,
            next_fetch,
            last_error,
        ]);
    }

    aligned(&rows) + &unused
}

fn issuer_cells(issuer: &IssuerReport) -> [String; 5] {
    let duration = |seconds: Option<u64>| {
        seconds.map_or_else(
            || "-".to_string(),
            |seconds| format_duration(seconds * 1_000),
        )
    };

    let keys = if !issuer.keys.is_empty() {
        issuer
            .keys
            .iter()
            .map(|key| key.id.as_deref().unwrap_or("without id"))
            .collect::<Vec<_>>()
            .join(", ")
    } else if issuer.keys_from.is_empty() {
        "-".into()
    } else if issuer.unused_keys.is_empty() {
        "none yet".into()
    } else {
        "none usable".into()
    };

    let last_error = issuer.last_error.as_deref().unwrap_or("-").into();
    [
        issuer.name.clone(),
        keys,
        duration(issuer.fetched_s_ago),
        duration(issuer.next_fetch_in_s),
        last_error,
    ]
}
