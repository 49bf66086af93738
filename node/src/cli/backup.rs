//! `shoal backup`: saves the state of a node to one encrypted file.
//!
//! The backup of any node has all clients and API keys of the cluster. The backup of a node that
//! can sign certificates also has the region's CA, so it can restore a region that has lost all its
//! disks.

mod directory;
mod guard;
mod job;
mod reporting;
pub(super) mod restore;

use self::reporting::Outcome;
use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal, configured_node::ConfiguredNode, duration,
    error, signals::Signals,
};
use ::cluster::{
    Disk,
    backoff::Backoff,
    store::{Backup, BackupError, BackupLabel, PASSPHRASE_MIN},
};
use config::{Secret, format_duration, strip_bom};
use job::{BackupFailure, BackupJob};
use reporting::Reporter;
use serde::Serialize;
use std::{
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The file name that stands for standard output or input.
const STREAM: &str = "-";

/// With `shoal backup --every`, the first and the longest time between two checks of whether a
/// backup is due.
const LOOK_PAUSE_MIN: Duration = Duration::from_secs(10);
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(300);

#[derive(clap::Args, Debug)]
pub(super) struct BackupArgs {
    /// The node's configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// Where to write the backup: a file, a directory (one file per backup), or `-` for standard
    /// output.
    #[arg(long, value_name = "PATH", required_unless_present = "forget")]
    to: Option<PathBuf>,
    /// Keep only this many backups of this node in the directory.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Keep running, and create a backup whenever this node's newest backup in the directory
    /// reaches this age.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    every: Option<Duration>,
    /// How often cron or another scheduler runs this command, so that `shoal status` can report
    /// overdue backups.
    #[arg(long, value_name = "DURATION", value_parser = duration, env = "SHOAL_BACKUP_EXPECT_EVERY")]
    expect_every: Option<Duration>,
    /// Create the backup even if the node has lost data that the previous backup contains.
    #[arg(long, conflicts_with = "every")]
    accept_loss: bool,
    /// Clear the backup status shown by `shoal status`, without creating a backup.
    #[arg(long, conflicts_with = "to")]
    forget: bool,
    /// Apply `--every` and `--keep` to the backups of all nodes in the directory. Use this if node
    /// names change.
    #[arg(long, conflicts_with = "queues")]
    any_node: bool,
    /// Include the messages in this node's disk queues. Messages delivered after the backup are
    /// delivered again after a restore.
    #[arg(long)]
    queues: bool,
    /// Exclude usage statistics and the last-used times of API keys.
    #[arg(long)]
    no_usage: bool,
    #[command(flatten)]
    sealed: PassphraseArgs,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// The passphrase that encrypts a backup.
#[derive(clap::Args, Debug)]
pub(super) struct PassphraseArgs {
    /// Read the passphrase from this file.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The backup passphrase. Intended to be set in the environment by a secret store.
    #[arg(
        long,
        env = "SHOAL_BACKUP_PASSPHRASE",
        hide_env_values = true,
        hide = true,
        conflicts_with = "passphrase_file"
    )]
    passphrase: Option<String>,
}

/// What `-o json` says of a backup.
#[derive(Serialize)]
struct BackupSummary {
    file: String,
    bytes: usize,
    cluster: Option<Arc<str>>,
    region: Arc<str>,
    node: Arc<str>,
    #[serde(rename = "made")]
    created_at: String,
    records: usize,
    has_documents: bool,
    has_usage: bool,
    has_queues: bool,
    /// The `state_dir` into which the backup was restored. `None` unless the command is a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    restored_into: Option<String>,
}

impl BackupSummary {
    fn new(file: &Path, bytes: usize, label: BackupLabel, backup: &Backup) -> Self {
        Self {
            file: file.display().to_string(),
            bytes,
            cluster: label.cluster,
            region: label.region,
            node: label.node,
            created_at: label.created_at,
            records: backup.len(),
            has_documents: backup.has_documents(),
            has_usage: has_directory(backup, usage::DIRECTORY),
            has_queues: has_directory(backup, queues::DIRECTORY),
            restored_into: None,
        }
    }
}

impl PassphraseArgs {
    fn passphrase(&self, disk: &dyn Disk) -> Result<Secret, CliError> {
        let text = match (&self.passphrase_file, &self.passphrase) {
            (Some(file), _) => {
                let content = disk
                    .read(file)
                    .map_err(|error| refused(format!("cannot read {}: {error}", file.display())))?;
                String::from_utf8(content)
                    .map_err(|_| refused(format!("{} is not valid UTF-8", file.display())))?
            }
            (None, Some(text)) => text.clone(),
            (None, None) => {
                let help = "pass `--passphrase-file FILE` or set SHOAL_BACKUP_PASSPHRASE; keep \
                            the passphrase secret, because anyone with it and a backup can \
                            impersonate any node";
                return Err(CliError::usage("a backup passphrase is required", help));
            }
        };

        Ok(Secret::new(strip_bom(&text).trim_end_matches(['\r', '\n'])))
    }
}

pub(super) fn backup(
    args: &BackupArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let here = ConfiguredNode::with_state_dir(args.config.as_ref(), context, terminal);
    let Some(to) = &args.to else {
        return reporting::forget(&here?.directory, context, terminal);
    };

    let reporter = Reporter::new(args, to, here.as_ref().ok(), context);
    let made = match here.and_then(|here| prepare(args, to, here, context)) {
        Ok(job) => match args.every {
            Some(every) => return repeat(every, &job, &reporter, terminal),
            None => job.make(terminal),
        },
        Err(error) => Err(error.into()),
    };

    reporter.record(Outcome::from(&made), terminal)?;
    made.map(|_| Exit::Ok).map_err(BackupFailure::into_error)
}

/// Checks the arguments.
fn prepare<'a>(
    args: &'a BackupArgs,
    to: &'a Path,
    here: ConfiguredNode,
    context: &'a CliContext,
) -> Result<BackupJob<'a>, CliError> {
    let passphrase = args.sealed.passphrase(&*context.world.disk())?;
    if passphrase.reveal().len() < PASSPHRASE_MIN {
        return Err(BackupError::ShortPassphrase.into());
    }

    if to == Path::new(STREAM) && (args.output == OutputFormat::Json || io::stdout().is_terminal())
    {
        let help = "redirect the output (`--to - > shoal.backup`), omit `-o json`, and run \
                    kubectl or docker without `-t`";
        return Err(CliError::usage(
            "`--to -` cannot write to a terminal or be combined with `-o json`",
            help,
        ));
    }

    if args
        .every
        .is_some_and(|every| every < Duration::from_secs(1))
    {
        return Err(CliError::usage(
            "`--every` must be at least 1s",
            "use a longer interval, such as `--every 24h`",
        ));
    }

    let job = BackupJob {
        args,
        to,
        here,
        passphrase,
        context,
    };
    job.directory()?;

    Ok(job)
}

/// Makes backups until a signal comes. A failed backup does not end the loop, because a pod whose
/// container has ended gets no requests.
fn repeat(
    every: Duration,
    job: &BackupJob<'_>,
    reporter: &Reporter<'_>,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let world = &job.context.world;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut signals = runtime.block_on(async { Signals::new() })?;

    writeln!(
        terminal.err,
        "backing up to {} whenever the newest backup is {} old",
        job.to.display(),
        format_duration(every)
    )?;
    reporter.record(Outcome::Pending, terminal)?;

    let mut pauses = Backoff::new(every.min(LOOK_PAUSE_MIN), every.min(LOOK_PAUSE_MAX));
    let mut is_compared = false;
    loop {
        // At random, so that nodes that start together do not all find the same backup due.
        let pause = pauses.next_delay_with_jitter(world.random_u64());
        if runtime
            .block_on(async { tokio::time::timeout(pause, signals.leaving()).await })
            .is_ok()
        {
            return Ok(Exit::Ok);
        }

        let recent = job
            .directory()
            .ok()
            .flatten()
            .and_then(|directory| directory.recent(job.own_name(), every, world.wall_time()));
        let made = match recent {
            None => job.make(terminal),
            // A loss is reported now, and not only when the next backup is due.
            Some(made) if !is_compared || job.last_reported().is_none() => {
                job.compare().and_then(|is_whole| {
                    if is_whole {
                        Ok(made)
                    } else {
                        job.make(terminal)
                    }
                })
            }
            Some(made) => Ok(made),
        };

        is_compared = made.is_ok();

        // A node that is still starting has its own problem, and its backup becomes overdue.
        let outcome = match &made {
            Err(BackupFailure::NoState(_)) => Outcome::Pending,
            other => other.into(),
        };
        reporter.record(outcome, terminal)?;

        if let Err(failure) = made {
            writeln!(
                terminal.err,
                "backup failed and will be retried: {}",
                failure.text()
            )?;
        }
    }
}

fn has_directory(backup: &Backup, directory: &str) -> bool {
    backup
        .files
        .keys()
        .any(|path| Path::new(path).starts_with(directory))
}

fn contents(backup: &Backup) -> String {
    let parts = [
        (
            true,
            "clients, keys, the audit log, quotas and certificates",
        ),
        (backup.has_documents(), "configuration documents"),
        (
            has_directory(backup, usage::DIRECTORY),
            "usage statistics and key last-used times stored on this node",
        ),
        (
            has_directory(backup, queues::DIRECTORY),
            "messages in this node's disk queues (`shoal backup --queues`)",
        ),
        (
            false,
            "the node's configuration file and the files and secrets it references",
        ),
        (false, "messages in brokers, and cached responses"),
    ];

    let list = |is_in: bool| {
        parts
            .iter()
            .filter(|(has, _)| *has == is_in)
            .map(|(_, part)| *part)
            .collect::<Vec<_>>()
            .join("; ")
    };

    format!("included: {}\nnot included: {}\n", list(true), list(false))
}

fn refused(message: String) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::BACKUP,
        message,
        help: None,
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        let help = match &error {
            BackupError::FileExists(_) => {
                Some("stop the node if it is running, and move the existing files away".to_string())
            }
            BackupError::ShortPassphrase => Some(format!(
                "use a passphrase of at least {PASSPHRASE_MIN} bytes; generate one with `openssl \
                 rand -base64 24`"
            )),
            _ => None,
        };

        Self {
            help,
            ..refused(error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::cluster::World;
    use real_world::RealWorld;

    #[test]
    fn a_passphrase_file_may_have_a_byte_order_mark_and_a_line_end() {
        let directory = tempfile::tempdir().expect("a folder");
        let file = directory.path().join("passphrase");
        let disk = RealWorld::new().disk();
        for saved in [
            "correct horse",
            "correct horse\n",
            "\u{feff}correct horse\r\n",
        ] {
            disk.replace(&file, saved.as_bytes()).expect("a file");
            let sealed = PassphraseArgs {
                passphrase_file: Some(file.clone()),
                passphrase: None,
            };
            assert_eq!(
                sealed.passphrase(&*disk).expect("it is text").reveal(),
                "correct horse",
                "{saved:?}"
            );
        }
    }
}
