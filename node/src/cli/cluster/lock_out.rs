//! `shoal cluster lock-out`: has a member lock a node out. New CAs are made here, so that no node
//! sees the root key.

use super::{
    authority_error,
    rotate::{print_effects, print_missing},
};
use crate::cli::{CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient};
use api::keyring::{LockOutReport, LockOutRequest, NewAuthority};
use config::strip_bom;
use membership::authority::{NODE_LIFE, RootAuthority};
use serde_json::json;
use std::{
    io::{self, Read as _},
    path::{Path, PathBuf},
};

const PATH: &str = "/v1/cluster/lock-out";
const KEY_MAX: u64 = 64 << 10;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The node's name, as listed by `shoal members`.
    name: String,
    /// Perform the lock-out. Without this flag, the command only shows what would happen and exits
    /// with 1.
    #[arg(long)]
    yes: bool,
    /// The root CA's key file, or `-` for standard input. Required if the node holds a region's CA.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// Also replace this region's CA, if an attacker may have obtained its key. May be repeated.
    #[arg(long, value_name = "REGION")]
    region: Vec<String>,
    /// Allow a `--region` that is unknown to the cluster because it has a secret but no nodes.
    #[arg(long, requires = "region")]
    unused_region: bool,
    /// Lock out an unknown node without replacing any CA. Use only if the node holds no CA key.
    #[arg(long, conflicts_with = "region")]
    no_signer: bool,
    /// Repeat an earlier lock-out of this name in full: lock out a node that has joined under it
    /// since, and replace the CA of each `--region` again.
    #[arg(long)]
    again: bool,
    /// Exit with 0 instead of 7 if some members do not confirm.
    #[arg(long)]
    accept_missing: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn lock_out(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let name = &args.name;
    let request = LockOutRequest {
        name: name.clone(),
        regions: args.region.clone(),
        unused_region: args.unused_region,
        no_signer: args.no_signer,
        again: args.again,
        ..LockOutRequest::default()
    };
    let mut report = args
        .admin
        .order::<LockOutReport>(PATH, &json!(request), context)?;
    print_effects(&report.effects, terminal)?;

    if args.yes {
        let authorities = match &args.root_key {
            Some(file) if !report.regions.is_empty() => new_authorities(file, &report, context)?,
            _ => Vec::new(),
        };

        report = args.admin.order(
            PATH,
            &json!(LockOutRequest {
                confirm: true,
                authorities,
                ..request
            }),
            context,
        )?;
    }

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", report.json)?,
        OutputFormat::Text if report.locked_out => writeln!(
            terminal.out,
            "{name} is locked out on {}",
            report.confirmed.join(", ")
        )?,
        OutputFormat::Text => {}
    }

    print_missing(&report.missing, terminal)?;
    if !report.locked_out {
        writeln!(
            terminal.err,
            "nothing was changed; pass `--yes`{} to proceed",
            if report.regions.is_empty() {
                ""
            } else {
                " and `--root-key`"
            }
        )?;
        return Ok(Exit::Failed);
    }

    if !report.missing.is_empty() {
        writeln!(
            terminal.err,
            "these members may still accept {name} until they reconnect to the cluster; run the \
             command again once they do"
        )?;
    }

    writeln!(
        terminal.err,
        "{name} still knows the cluster's shared secrets `pepper` and `hash`; rotate both with \
         `{} cluster rotate`",
        context.program
    )?;

    Ok(if report.missing.is_empty() || args.accept_missing {
        Exit::Ok
    } else {
        Exit::TimedOut
    })
}

fn new_authorities(
    file: &Path,
    plan: &LockOutReport,
    context: &CliContext,
) -> Result<Vec<NewAuthority>, CliError> {
    let key = match file == Path::new("-") {
        true => io::read_to_string(io::stdin().take(KEY_MAX)).map(String::into_bytes),
        false => context.world.disk().read(file),
    };

    let key =
        key.map_err(|error| authority_error(format!("cannot read {}: {error}", file.display())))?;
    let root = RootAuthority::read(&plan.root, strip_bom(&String::from_utf8_lossy(&key)));
    let root = root.map_err(|error| {
        authority_error(format!(
            "{} is not this cluster's root key: {error}",
            file.display()
        ))
    })?;
    let create = |region: &String| {
        let made = root.create_region_authority(
            &plan.cluster,
            region,
            NODE_LIFE,
            context.world.wall_time(),
        )?;
        Ok(NewAuthority {
            region: region.clone(),
            chain: made.chain.to_string(),
            key: made.key.reveal().into(),
        })
    };

    plan.regions.iter().map(create).collect()
}
