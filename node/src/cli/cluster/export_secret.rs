//! `shoal cluster export-secret`: gets the current secret from a running node, which needs no disk.

use super::{authority_error, read_text, write_secret};
use crate::cli::{CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient};
use api::keyring::ExportedSecret;
use cluster::keyring::Keyring;
use config::Secret;
use membership::region_secret::RegionSecret;
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The file to write. An existing file is replaced only if it contains an earlier secret for
    /// the same region. Default: standard output.
    file: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn export(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let path = "/v1/cluster/export-secret";
    let exported = args
        .admin
        .order::<ExportedSecret>(path, &json!({}), context)?;
    let ExportedSecret { region, secret } = &exported.content;

    let Some(file) = &args.file else {
        match args.output {
            OutputFormat::Json => writeln!(terminal.out, "{:#}", exported.json)?,
            OutputFormat::Text => writeln!(terminal.out, "{secret}")?,
        }
        return Ok(Exit::Ok);
    };

    refuse_other_content(file, &exported, context)?;
    write_secret(file, &Secret::new(&**secret), context)?;

    let file = file.display().to_string();
    match args.output {
        OutputFormat::Json => writeln!(
            terminal.out,
            "{:#}",
            json!({ "region": region, "file": file })
        )?,
        OutputFormat::Text => writeln!(
            terminal.out,
            "wrote the current secret of region `{region}` to {file}"
        )?,
    }
    Ok(Exit::Ok)
}

/// The file may be the only copy of another region's secret, or of the root key.
fn refuse_other_content(
    file: &Path,
    exported: &ExportedSecret,
    context: &CliContext,
) -> Result<(), CliError> {
    if context.world.disk().stamp(file).is_err() {
        return Ok(());
    }

    let present = read_text(file, context)?;
    let is_earlier = match exported.secret.parse::<RegionSecret>() {
        Ok(new) => present
            .parse()
            .is_ok_and(|old: RegionSecret| old.is_for_same_nodes_as(&new)),
        Err(_) => present.parse::<Keyring>().is_ok(),
    };
    if is_earlier || present.trim().is_empty() {
        return Ok(());
    }

    let (file, region) = (file.display(), &exported.region);
    Err(CliError {
        help: Some(
            "specify a different file, or use `--admin` to select a node in that file's region"
                .into(),
        ),
        ..authority_error(format!(
            "refusing to overwrite {file}: not a secret for region `{region}` of this cluster"
        ))
    })
}
