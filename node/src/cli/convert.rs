//! `shoal convert`: a first configuration for an OpenAPI document, or for the limits of envoyproxy/ratelimit.

use super::{CliContext, CliError, Exit, Terminal};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A document of OpenAPI 3.0 or 3.1, as JSON or YAML. The configuration names it by this path, so save that in the current folder.
    /// Or the YAML of envoyproxy/ratelimit, also within ConfigMaps.
    file: PathBuf,
}

pub(super) fn convert(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let text = context.world.disk().read(&args.file).ok().and_then(|content| String::from_utf8(content).ok());
    if let Some(converted) = text.and_then(|text| ::config::convert_envoy_limits(&text)) {
        let text = converted.map_err(|error| CliError {
            exit: Exit::Failed,
            code: error.code,
            message: format!("{}: {}", args.file.display(), error.message),
            help: Some("this was read as a configuration of envoyproxy/ratelimit; correct it there".into()),
        })?;
        write!(terminal.out, "{text}")?;
        for note in text.lines().filter_map(|line| line.strip_prefix("# differs: ")).collect::<std::collections::BTreeSet<_>>() {
            writeln!(terminal.err, "differs: {note}")?;
        }
        return Ok(Exit::Ok);
    }
    match context.files(&args.file).convert_openapi(&*context.world) {
        Ok(text) => write!(terminal.out, "{text}")?,
        Err(problem) => {
            let place = if problem.place.file.as_os_str().is_empty() { String::new() } else { format!("{}: ", problem.place) };
            return Err(CliError {
                exit: Exit::Failed,
                code: problem.code,
                message: format!("{place}{}", problem.message),
                help: problem.help,
            });
        }
    }
    Ok(Exit::Ok)
}
