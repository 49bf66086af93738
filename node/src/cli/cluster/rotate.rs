//! `shoal cluster rotate`: says what a rotation does, and has a member carry it out.

use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient,
    keyring::KeyPurposeArg,
};
use ::cluster::keyring::KeyPurpose;
use api::{
    SilentMember,
    keyring::{RotationReport, RotationRequest},
};
use serde_json::json;
use std::io;

const PATH: &str = "/v1/cluster/rotate";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[arg(value_enum)]
    secret: KeyPurposeArg,
    /// Perform the rotation. Without this flag, the command only shows what would happen and exits
    /// with 1.
    #[arg(long)]
    yes: bool,
    /// Create a new key even if the old key from the last rotation has not been removed yet.
    #[arg(long)]
    new: bool,
    /// Continue even if some members are down. They catch up when they return.
    #[arg(long)]
    accept_missing: bool,
    /// When rotating the pepper, also replace the signing keys for `/auth` tokens, which
    /// invalidates those tokens.
    #[arg(long)]
    end_tokens: bool,
    /// Remove the old `hash` key even if a broker still holds messages. Messages signed with that
    /// key are delivered without the caller's identity.
    #[arg(long)]
    drop_callers: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn rotate(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let Args {
        new,
        accept_missing,
        end_tokens,
        drop_callers,
        ..
    } = *args;

    let secret = KeyPurpose::from(args.secret);
    let request = |confirm| {
        json!(RotationRequest {
            secret: secret.to_string(),
            confirm,
            new,
            accept_missing,
            end_tokens,
            drop_callers
        })
    };

    let mut report = args
        .admin
        .order::<RotationReport>(PATH, &request(false), context)?;
    print_effects(&report.effects, terminal)?;
    if args.yes {
        report = args.admin.order(PATH, &request(true), context)?;
    }

    if args.output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", report.json)?;
    } else {
        report
            .steps
            .iter()
            .try_for_each(|step| writeln!(terminal.out, "{step}"))?;
    }

    print_missing(&report.missing, terminal)?;
    let (old, again) = (
        report.old.join(" and "),
        format!("{} cluster rotate {secret} --yes", context.program),
    );
    let outlook = if !args.yes {
        "pass `--yes` to proceed".into()
    } else if old.is_empty() {
        format!(
            "rotation complete: {} is the only {secret} key",
            report.active
        )
    } else if report.missing.is_empty() {
        format!("old key {old} is kept until you run `{again}`")
    } else {
        format!(
            "old key {old} is kept; run `{again}` once all members are back or have been removed"
        )
    };

    let has_failed = report.steps.is_empty();
    writeln!(
        terminal.err,
        "{}{outlook}",
        if has_failed {
            "nothing was changed; "
        } else {
            ""
        }
    )?;

    Ok(if has_failed { Exit::Failed } else { Exit::Ok })
}

pub(super) fn print_effects(effects: &[String], terminal: &mut Terminal<'_>) -> io::Result<()> {
    effects
        .iter()
        .try_for_each(|effect| writeln!(terminal.err, "effect: {effect}"))
}

pub(super) fn print_missing(
    missing: &[SilentMember],
    terminal: &mut Terminal<'_>,
) -> io::Result<()> {
    missing.iter().try_for_each(|SilentMember { name, why }| {
        writeln!(terminal.err, "not confirmed by {name}: {why}")
    })
}
