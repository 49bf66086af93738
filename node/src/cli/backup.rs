//! `shoal backup`: saves the state of a node to one encrypted file.
//!
//! The backup of any node has all clients and API keys of the cluster. The backup of a node that can sign certificates also has the
//! region's CA, so it can restore a region that has lost all its disks.

mod folder;
pub(super) mod restore;

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal, backup_files,
    cluster::{ConfiguredNode, retry_while_in_use},
    duration, error,
    signals::Signals,
};
use ::cluster::{
    Disk,
    store::{Backup, BackupError, BackupLabel, PASSPHRASE_MIN},
};
use config::{Secret, format_duration, strip_bom};
use data_plane::{queues, records::clients::format_date, usage};
use folder::BackupFolder;
use serde::Serialize;
use serde_json::json;
use std::{
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The file name that stands for standard output or input.
const STREAM: &str = "-";

/// With `shoal backup --every`, the longest time between two checks of whether a backup is due. The wait before the first check also gives
/// a new node time to get the cluster's records.
const LOOK_PAUSE: Duration = Duration::from_secs(300);

#[derive(clap::Args, Debug)]
pub(super) struct BackupArgs {
    /// The configuration file of this node; ./shoal.toml if not set.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// The file to write, a directory in which each backup gets its own name, or - for standard output.
    #[arg(long, value_name = "PATH")]
    to: PathBuf,
    /// Keep only this many backups of this node in the directory.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Keep running, and make a backup whenever this node's newest backup in the directory reaches this age.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    every: Option<Duration>,
    /// Make --every and --keep count the backups of all nodes in the directory, for nodes whose names change.
    #[arg(long, conflicts_with = "queues")]
    any_node: bool,
    /// Include the messages in this node's queues on disk. After a restore, messages that were delivered after the backup are delivered
    /// again.
    #[arg(long)]
    queues: bool,
    /// Leave out the usage statistics and the times at which API keys were last used.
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
    /// The file with the passphrase.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// The passphrase itself, for use with a secret store.
    #[arg(long, env = "SHOAL_BACKUP_PASSPHRASE", hide_env_values = true, hide = true, conflicts_with = "passphrase_file")]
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
    made: String,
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
            made: label.made,
            records: backup.len(),
            has_documents: backup.has_documents(),
            has_usage: has_folder(backup, usage::FOLDER),
            has_queues: has_folder(backup, queues::FOLDER),
            restored_into: None,
        }
    }
}

impl PassphraseArgs {
    fn passphrase(&self, disk: &dyn Disk) -> Result<Secret, CliError> {
        let text = match (&self.passphrase_file, &self.passphrase) {
            (Some(file), _) => {
                let content = disk.read(file).map_err(|error| refused(format!("{} cannot be read: {error}", file.display())))?;
                String::from_utf8(content).map_err(|_| refused(format!("{} is not text", file.display())))?
            }
            (None, Some(text)) => text.clone(),
            (None, None) => {
                let help = "use --passphrase-file FILE, or set SHOAL_BACKUP_PASSPHRASE; keep it secret: with a backup and its passphrase, anyone can act as any node";
                return Err(CliError::usage("a backup needs a passphrase", help));
            }
        };
        Ok(Secret::new(strip_bom(&text).trim_end_matches(['\r', '\n'])))
    }
}

pub(super) fn backup(args: &BackupArgs, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let here = ConfiguredNode::with_state_dir(args.config.as_ref(), context, terminal)?;
    let disk = context.world.disk();
    let passphrase = args.sealed.passphrase(&*disk)?;
    let is_stream = args.to == Path::new(STREAM);
    if is_stream && (args.output == OutputFormat::Json || io::stdout().is_terminal()) {
        let help = "send it to a file, as in `--to - > shoal.backup`, without `-o json`, and without `-t` for kubectl or docker";
        return Err(CliError::usage("with `--to -`, standard output has the backup alone, and must not be a terminal", help));
    }
    let flags = [(args.keep.is_some(), "--keep"), (args.every.is_some(), "--every")];
    if let Some((_, flag)) = flags.into_iter().find(|(is_set, _)| *is_set && (is_stream || disk.list(&args.to).is_err())) {
        return Err(refused(format!("{} is not a directory, which {flag} needs; create it first", args.to.display())));
    }
    match args.every {
        Some(every) => repeat(every, args, (&here, &passphrase), context, terminal)?,
        None => make(args, (&here, &passphrase), context, terminal)?,
    }
    Ok(Exit::Ok)
}

type Source<'a> = (&'a ConfiguredNode, &'a Secret);

/// Makes backups until a signal comes. A failed backup does not end the loop, because a pod whose container has ended gets no requests.
fn repeat(
    every: Duration,
    args: &BackupArgs,
    source: Source<'_>,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    if every < Duration::from_secs(1) {
        return Err(CliError::usage("--every is too short", "use at least 1s, as in --every 24h"));
    }
    if source.1.reveal().len() < PASSPHRASE_MIN {
        return Err(BackupError::ShortPassphrase.into());
    }
    let world = &context.world;
    let node = (!args.any_node).then_some(&*source.0.gateway.node.name);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { Signals::new() })?;
    writeln!(terminal.err, "a backup goes to {} whenever the newest there is {} old", args.to.display(), format_duration(every))?;
    loop {
        // At random, so that nodes that start together do not all find the same backup due.
        let pause = every.min(LOOK_PAUSE).mul_f64(0.5 + (world.random_u64() % 500) as f64 / 1_000.0);
        if runtime.block_on(async { tokio::time::timeout(pause, signals.leaving()).await }).is_ok() {
            return Ok(());
        }
        let is_due = BackupFolder::read(&*world.disk(), &args.to).ok().is_none_or(|folder| folder.is_due(node, every, world.wall_time()));
        if is_due && let Err(error) = make(args, source, context, terminal) {
            writeln!(terminal.err, "the backup has failed, and is tried again: {}", error.message)?;
        }
    }
}

fn make(args: &BackupArgs, (here, passphrase): Source<'_>, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    let world = &context.world;
    let disk = context.world.disk();
    let mut backup = retry_while_in_use(|| Backup::read_from(disk.clone(), &here.folder))?;
    if backup.is_empty() {
        return Err(refused(format!("there is no state of a node in {}", here.folder.display())));
    }
    if backup.lacks_records() && data_plane::membership::cluster_node::needs_records(&here.gateway) {
        return Err(CliError {
            help: Some("back up a node that is ready; `shoal status` says what this one waits for".into()),
            ..refused(format!("the node in {} does not have the clients and API keys of its cluster yet", here.folder.display()))
        });
    }
    let room = backup.room();
    // The books come before the messages, so that they know of none that the backup lacks.
    let folders = [(!args.no_usage, usage::FOLDER, 1), (args.queues, queues::BOOKS_FOLDER, 1), (args.queues, queues::FOLDER, 2)];
    for (_, folder, rounds) in folders.into_iter().filter(|(is_wanted, ..)| *is_wanted) {
        backup_files::copy(&*disk, (&here.folder, folder), rounds, room, &mut backup.files).map_err(|error| CliError {
            help: (error.kind() == io::ErrorKind::FileTooLarge)
                .then(|| "a backup has at most 1 GiB; leave out --queues or add --no-usage, and copy that directory by other means".into()),
            ..refused(format!("{} cannot be put into the backup: {error}", here.folder.join(folder).display()))
        })?;
    }
    let node = &here.gateway.node;
    let made = format_date(world.wall_time());
    let cluster = here.gateway.cluster.as_ref().map(|cluster| cluster.name.clone());
    let label = BackupLabel { cluster, region: node.region.clone(), node: node.name.clone(), made };

    let is_stream = args.to == Path::new(STREAM);
    let folder = if is_stream { None } else { BackupFolder::read(&*disk, &args.to).ok() };
    let file = if folder.is_some() { args.to.join(folder::file_name(&label)) } else { args.to.clone() };
    let mut salt = [0; 16];
    let source = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    source.fill(&mut salt).map_err(|_| refused("the operating system returned no random data".into()))?;
    let content = backup.encrypt(label.clone(), passphrase, salt)?;
    let written =
        if is_stream { terminal.out.write_all(&content).and_then(|()| terminal.out.flush()) } else { disk.replace_secret(&file, &content) };
    written.map_err(|error| refused(format!("{} cannot be written: {error}", file.display())))?;
    match args.output {
        _ if is_stream => {}
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json!(BackupSummary::new(&file, content.len(), label, &backup)))?,
        OutputFormat::Text => writeln!(terminal.out, "{}", file.display())?,
    }
    writeln!(terminal.err, "{} records and the state of this node, in {} bytes", backup.len(), content.len())?;
    write!(terminal.err, "{}", contents(&backup))?;
    if here.gateway.cluster.as_ref().is_some_and(|cluster| cluster.tls.is_none()) && !backup.can_restore_region(&node.region) {
        writeln!(
            terminal.err,
            "this node cannot sign certificates: to recover a region whose nodes are all lost, you need a backup of a node that can"
        )?;
    }

    if let (Some(keep), Some(folder)) = (args.keep, folder) {
        let others = folder.newest_first((!args.any_node).then_some(&*node.name)).filter(|other| other.path != file);
        for old in others.skip(usize::from(keep) - 1) {
            let removed = disk.remove(&old.path).or_else(::cluster::unless_missing);
            removed.map_err(|error| refused(format!("{} cannot be removed: {error}", old.path.display())))?;
        }
    }
    Ok(())
}

fn has_folder(backup: &Backup, folder: &str) -> bool {
    backup.files.keys().any(|path| Path::new(path).starts_with(folder))
}

fn contents(backup: &Backup) -> String {
    let parts = [
        (true, "clients, keys, the audit log, quotas and certificates"),
        (backup.has_documents(), "documents of the configuration"),
        (has_folder(backup, usage::FOLDER), "usage and the last uses of keys, as far as this node has stored them"),
        (has_folder(backup, queues::FOLDER), "messages in this node's queues on disk (`shoal backup --queues`)"),
        (false, "the node's configuration file, and the files and secrets that it names"),
        (false, "messages in brokers, and the cache"),
    ];
    let list = |is_in: bool| parts.iter().filter(|(has, _)| *has == is_in).map(|(_, part)| *part).collect::<Vec<_>>().join("; ");
    format!("in it: {}\nnot in it: {}\n", list(true), list(false))
}

fn refused(message: String) -> CliError {
    CliError { exit: Exit::Failed, code: error::BACKUP, message, help: None }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        let help = match &error {
            BackupError::FileExists(_) => Some("stop the node if it is running, and move the existing files away".to_string()),
            BackupError::ShortPassphrase => {
                Some(format!("it needs at least {PASSPHRASE_MIN} bytes; `openssl rand -base64 24` prints a good one"))
            }
            _ => None,
        };
        Self { help, ..refused(error.to_string()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::cluster::World;
    use data_plane::world::RealWorld;

    #[test]
    fn a_passphrase_file_may_have_a_byte_order_mark_and_a_line_end() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("passphrase");
        let disk = RealWorld::new().disk();
        for saved in ["correct horse", "correct horse\n", "\u{feff}correct horse\r\n"] {
            disk.replace(&file, saved.as_bytes()).expect("a file");
            let sealed = PassphraseArgs { passphrase_file: Some(file.clone()), passphrase: None };
            assert_eq!(sealed.passphrase(&*disk).expect("it is text").reveal(), "correct horse", "{saved:?}");
        }
    }
}
