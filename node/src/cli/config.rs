//! `shoal config`: shows the cluster's configuration documents, the JSON Schema of configuration
//! files, the configuration in effect with all defaults, and the stored records.

use super::{
    CliContext, CliError, Exit, Terminal,
    admin_client::{AdminClient, SendFailure},
    configured_node::{ConfiguredNode, memory_error},
    documents,
};
use ::cluster::store::{RECORDS_FILE, RecordStore};
use api::configuration::ConfigDescription;
use records::clients;
use std::path::PathBuf;

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// List the cluster's configuration documents.
    List(documents::ReadArgs),
    /// Print a document as it was applied.
    Get(documents::GetArgs),
    /// Export all documents to a directory, in the format accepted by `shoal apply`.
    Export(documents::ExportArgs),
    /// Remove a document from the cluster, trying the removal on a canary node first.
    Remove(documents::RemoveArgs),
    /// Show changes that did not take effect because of a conflict. Also lists members that are not
    /// serving the cluster's configuration.
    Conflicts(documents::ReadArgs),
    /// Print the JSON Schema for configuration files, for use in editors.
    Schema {
        #[command(flatten)]
        _output: JsonOnly,
    },
    /// Print the effective configuration as JSON, including defaults and source locations but no
    /// secrets.
    Show {
        /// Read this file instead of querying the running node.
        file: Option<PathBuf>,
        #[command(flatten)]
        admin: AdminClient,
        #[command(flatten)]
        _output: JsonOnly,
    },
    /// Print the clients, API keys and audit log stored on this node as JSON lines, without
    /// secrets. The node does not need to be running.
    Dump {
        /// The node's configuration file. Default: ./shoal.toml.
        #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
        config: Option<PathBuf>,
        #[command(flatten)]
        _output: JsonOnly,
    },
}

#[derive(clap::Args, Debug)]
pub(super) struct JsonOnly {
    /// Has no effect: the output is always JSON.
    #[arg(short = 'o', long = "output", value_name = "OUTPUT", value_parser = ["json"])]
    _format: Option<String>,
}

pub(super) fn perform(
    verb: Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let shown = match verb {
        Verb::List(args) => return documents::list(&args, context, terminal),
        Verb::Get(args) => return documents::get(&args, context, terminal),
        Verb::Export(args) => return documents::export(&args, context, terminal),
        Verb::Remove(args) => return documents::remove(&args, context, terminal),
        Verb::Conflicts(args) => return documents::conflicts(&args, context, terminal),
        Verb::Schema { .. } => config_reader::json_schema(),
        Verb::Show { file, admin, .. } => {
            let path = match file {
                Some(file) => file,
                None => match admin.try_fetch::<ConfigDescription>("/v1/config", context) {
                    Ok(served) => {
                        writeln!(terminal.out, "{:#}", served.json)?;
                        return Ok(Exit::Ok);
                    }
                    Err(SendFailure::Other(failure)) => return Err(failure),
                    Err(SendFailure::ConnectionRefused(failure)) => {
                        let file = context.file(None).map_err(|_| failure.clone())?;
                        writeln!(
                            terminal.err,
                            "{}; showing the file {} instead",
                            failure.message,
                            file.display()
                        )?;
                        file
                    }
                },
            };

            let loaded = context.load(&path);
            for problem in &loaded.problems {
                write!(terminal.err, "{problem}")?;
            }

            let Some(gateway) = loaded.gateway else {
                return Err(CliError::problems(&loaded.problems));
            };
            gateway.describe()
        }
        Verb::Dump { config, .. } => return dump(config.as_ref(), context, terminal),
    };

    writeln!(terminal.out, "{shown:#}")?;
    Ok(Exit::Ok)
}

fn dump(
    config: Option<&PathBuf>,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let here = ConfiguredNode::with_state_dir(config, context, terminal)?;
    let disk = context.world.disk();

    // Opening a missing file would create it, owned by the current user.
    disk.stamp(&here.directory.join(RECORDS_FILE))
        .map_err(|error| {
            memory_error(format!(
                "{}: {error}",
                here.directory.join(RECORDS_FILE).display()
            ))
        })?;

    let mut dumped = String::new();
    let archived = RecordStore::read_shared(disk, &here.directory, |record| {
        dumped += &format!("{}\n", clients::record_json(&record))
    });
    let archived = archived.map_err(|error| memory_error(error.to_string()))?;
    write!(terminal.out, "{dumped}")?;

    if archived.damaged > 0 {
        writeln!(
            terminal.err,
            "skipped {} corrupt records; other nodes may still have intact copies",
            archived.damaged
        )?;
        return Ok(Exit::Failed);
    }

    Ok(Exit::Ok)
}
