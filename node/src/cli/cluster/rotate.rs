//! `shoal cluster rotate`: says what a rotation does, and has a member carry it out.

use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient,
    keyring::KeyPurposeArg, table::aligned,
};
use ::cluster::keyring::KeyPurpose;
use api::{
    SilentMember,
    keyring::{DependentCredential, RotationReport, RotationRequest},
};
use serde_json::json;
use std::io;

const PATH: &str = "/v1/cluster/rotate";

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    #[arg(value_enum)]
    secret: KeyPurposeArg,
    /// Do it. Without this, the command only says what would happen, and exits with 1.
    #[arg(long)]
    yes: bool,
    /// Make a new key even if the old one of the last rotation is still there.
    #[arg(long)]
    new: bool,
    /// Go on without members that are down. They follow when they are back.
    #[arg(long)]
    accept_missing: bool,
    /// Revoke the credentials that still need an old pepper. NUMBER is how many the command has
    /// listed.
    #[arg(long, value_name = "NUMBER")]
    drop_credentials: Option<u64>,
    /// With the pepper, also replace the keys that sign the tokens of /auth, which ends these
    /// tokens.
    #[arg(long)]
    end_tokens: bool,
    /// Remove the old `hash` key although messages are still in a broker. Those that it has signed
    /// are delivered without their caller.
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
        drop_credentials,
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
            drop_credentials,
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
        write!(terminal.out, "{}", dependents_table(&report.dependents))?;
    }

    print_missing(&report.missing, terminal)?;
    let (old, again) = (
        report.old.join(" and "),
        format!("{} cluster rotate {secret} --yes", context.program),
    );
    let outlook = match report.dependents.len() {
        _ if !args.yes => "add --yes to go on".into(),
        _ if old.is_empty() => format!(
            "the rotation is complete: {} is the only {secret} key",
            report.active
        ),
        0 if report.missing.is_empty() => {
            format!("the old key {old} stays until you run `{again}`")
        }
        0 => format!(
            "the old key {old} stays until all members are back or removed, and you run `{again}`"
        ),
        count => {
            format!(
                "the old key {old} stays; run `{again}` when these have been used, \
                 or revoke them with --drop-credentials {count}"
            )
        }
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

pub(in crate::cli) fn dependents_table(dependents: &[DependentCredential]) -> String {
    if dependents.is_empty() {
        return String::new();
    }

    let rows: Vec<_> = dependents
        .iter()
        .map(|it| [format!("  {}", it.id), it.kind.clone(), it.owner.clone()])
        .collect();

    format!(
        "credentials that need the old pepper: {}\n{}",
        rows.len(),
        aligned(&rows)
    )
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
