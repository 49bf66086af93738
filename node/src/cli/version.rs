//! `shoal version`

use super::{CliError, Exit, OutputFormat, Terminal};
use serde_json::json;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn version(args: &Args, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let (os, arch) = (std::env::consts::OS, std::env::consts::ARCH);
    match args.output {
        OutputFormat::Text => writeln!(terminal.out, "shoal {VERSION} ({os}, {arch})")?,
        OutputFormat::Json => writeln!(
            terminal.out,
            "{}",
            json!({ "version": VERSION, "os": os, "arch": arch })
        )?,
    }

    Ok(Exit::Ok)
}
