//! `shoal restore`: puts a backup into the empty `state_dir` of a node.

use super::{
    BackupSummary, PassphraseArgs, STREAM, contents, directory::BackupDirectory, has_directory,
    refused,
};
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    configured_node::{ConfiguredNode, memory_error, retry_while_in_use},
};
use ::cluster::{
    Disk,
    store::{BACKUP_MAX, Backup, BackupError, BackupLabel, NodeStore, RegionAuthority, StoreError},
};
use config::{Secret, unix_seconds};
use membership::{authority::CertificateSigner, region_secret::RegionSecret};
use serde_json::json;
use std::{
    io::{self, Read as _},
    path::{Path, PathBuf},
};
use usage::{HISTORY_FILE, History};

#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {
    /// A backup file, a directory of backups, or `-` for standard input. For a directory, this
    /// node's newest backup is used, falling back to the newest from any node.
    file: PathBuf,
    /// The node's configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// Verify that the backup is readable and show its contents, without restoring it.
    #[arg(long)]
    check: bool,
    /// Do nothing if the node already has state, such as when a pod restarts. With this flag,
    /// usage statistics and queues are restored only from this node's own backup.
    #[arg(long, conflicts_with = "check")]
    if_empty: bool,
    #[command(flatten)]
    sealed: PassphraseArgs,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// A backup that has been read and decrypted.
pub(crate) struct OpenedBackup {
    file: PathBuf,
    bytes: usize,
    label: BackupLabel,
    backup: Backup,
}

impl OpenedBackup {
    /// Reads and decrypts a backup. From a directory it takes the newest backup of `node`, or else
    /// the newest of all.
    pub(crate) fn open(
        path: &Path,
        node: Option<&str>,
        sealed: &PassphraseArgs,
        disk: &dyn Disk,
    ) -> Result<Self, CliError> {
        let passphrase = sealed.passphrase(disk)?;
        let file = match BackupDirectory::read(disk, path)? {
            Some(directory) => {
                let newest = directory
                    .newest_first(node)
                    .chain(directory.newest_first(None))
                    .next();
                newest
                    .ok_or_else(|| {
                        refused(format!(
                            "no backup (`shoal-NODE-TIME.backup`) found in {}",
                            path.display()
                        ))
                    })?
                    .path
                    .clone()
            }
            None => path.to_path_buf(),
        };

        let content = read(disk, &file)
            .map_err(|error| refused(format!("cannot read {}: {error}", file.display())))?;
        let (label, backup) =
            decrypt(&content, &passphrase).map_err(|error| match file == path {
                true => CliError::from(error),
                // An older backup is not taken unasked, because it would undo revocations.
                false => CliError {
                    help: Some(
                        "check the passphrase; if the file is corrupt, specify an older backup \
                         from the directory"
                            .into(),
                    ),
                    ..refused(format!(
                        "cannot open the newest backup {}: {error}",
                        file.display()
                    ))
                },
            })?;

        Ok(Self {
            file,
            bytes: content.len(),
            label,
            backup,
        })
    }

    /// Returns the region's CA and the keyring, as the region's Kubernetes Secret had them when the
    /// backup was made.
    pub(crate) fn region_secret(
        &self,
        cluster: &str,
        region: &str,
    ) -> Result<RegionSecret, CliError> {
        let Self {
            file,
            label,
            backup,
            ..
        } = self;
        let secret = if label.cluster.as_deref() == Some(cluster) {
            backup.region_authority(region).zip(backup.keyring())
        } else {
            None
        };

        let (authority, keyring) = secret.ok_or_else(|| CliError {
            help: Some(
                "use the backup's cluster name and region, or restore a backup from this region"
                    .into(),
            ),
            ..refused(format!(
                "{} contains no CA for region `{region}` of cluster `{cluster}`; the backup is \
                 from {}",
                file.display(),
                origin(label)
            ))
        })?;

        Ok(RegionSecret { authority, keyring })
    }
}

fn origin(label: &BackupLabel) -> String {
    match &label.cluster {
        Some(cluster) => format!(
            "node `{}` in region `{}` of cluster `{cluster}`",
            label.node, label.region
        ),
        None => format!("standalone node `{}`", label.node),
    }
}

/// Fails unless both region CAs have the same root. A node with `[cluster] authority` takes its
/// keys from there, and another cluster's keys would make all API keys in the backup unusable.
pub(crate) fn check_same_root(
    cluster: &str,
    restored: &RegionAuthority,
    present: &RegionAuthority,
) -> Result<(), CliError> {
    if CertificateSigner::open(cluster, restored)?.hash()
        == CertificateSigner::open(cluster, present)?.hash()
    {
        return Ok(());
    }

    Err(CliError {
        help: Some(
            "uninstall the chart, delete its volumes and its root and region Secrets, then \
             reinstall with `restore.file`"
                .into(),
        ),
        ..refused(
            "the region's Secret was recreated after the backup and belongs to a different root CA"
                .into(),
        )
    })
}

pub(crate) fn restore(
    args: &RestoreArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let disk = context.world.disk();
    let here = if args.check {
        None
    } else {
        Some(ConfiguredNode::with_authority(
            args.config.as_ref(),
            context,
            terminal,
        )?)
    };

    if let Some(here) = &here
        && args.if_empty
        && has_state(here, context)?
    {
        writeln!(
            terminal.err,
            "skipped the restore: {} already contains node state",
            here.directory.display()
        )?;
        return Ok(Exit::Ok);
    }

    let own_name = here.as_ref().map(|here| &*here.node.name);
    let OpenedBackup {
        file,
        bytes,
        label,
        backup,
    } = OpenedBackup::open(&args.file, own_name, &args.sealed, &*disk)?;
    let of = origin(&label);
    let summary = BackupSummary::new(&file, bytes, label.clone(), &backup);

    match args.output {
        OutputFormat::Json if args.check => writeln!(terminal.out, "{:#}", json!(summary))?,
        OutputFormat::Json => {}
        OutputFormat::Text => {
            writeln!(
                terminal.out,
                "backup of {of}, taken at {}, with {} records",
                label.created_at,
                backup.len()
            )?;
            write!(terminal.out, "{}", contents(&backup))?;
        }
    }

    let Some(here) = here else {
        return Ok(Exit::Ok);
    };

    let node = &here.node;
    let cluster = node.cluster.as_ref();
    let name = cluster.map(|cluster| cluster.name.clone());
    if label.cluster.is_some() && label.cluster != name {
        let ours = name.map_or("no cluster".to_string(), |name| format!("cluster `{name}`"));
        return Err(refused(format!(
            "cluster mismatch: the backup is from {of}, but {} specifies {ours}",
            here.file.display()
        )));
    }

    let made_here = cluster.is_some_and(|cluster| !cluster.has_external_certificates)
        && label.cluster.is_some();
    let same = (&label.node, &label.region) == (&node.name, &node.region);
    if made_here && !same && !backup.can_restore_region(&node.region) {
        return Err(CliError {
            help: Some(
                "use a backup of a node that can sign certificates for the region, \
                 or join with a token if the cluster still has members"
                    .into(),
            ),
            ..refused(format!(
                "the backup contains no certificate for node `{}` in region `{}` and no CA to \
                 sign one; it is from {of}",
                node.name, node.region
            ))
        });
    }

    let present = cluster.and_then(|it| {
        Some((
            &it.name,
            it.authority
                .as_ref()?
                .reveal()
                .parse::<RegionSecret>()
                .ok()?,
        ))
    });

    if let Some(((cluster, present), restored)) = present.zip(backup.region_authority(&node.region))
    {
        check_same_root(cluster, &restored, &present.authority)?;
    }

    let mut backup = backup.for_node(&label.node, &node.name);

    // Several pods may start from one backup, and would each count its usage and deliver its
    // messages.
    if args.if_empty && label.node != node.name && !std::mem::take(&mut backup.files).is_empty() {
        writeln!(
            terminal.err,
            "skipped the usage statistics and queues of node `{}`",
            label.node
        )?;
    }

    note_restore(&mut backup, &label, (&here.directory, &node.name), context);
    backup.restore(&disk, &here.directory)?;
    if let Some(cluster) = cluster
        && made_here
        && backup.can_restore_region(&node.region)
    {
        certify(&here.directory, &cluster.name, node, context)?;
    }

    if args.output == OutputFormat::Json {
        let restored = BackupSummary {
            restored_into: Some(here.directory.display().to_string()),
            ..summary
        };
        writeln!(terminal.out, "{:#}", json!(restored))?;
        return Ok(Exit::Ok);
    }

    if args.if_empty {
        writeln!(terminal.out, "restored into {}", here.directory.display())?;
        return Ok(Exit::Ok);
    }

    let program = &context.program;
    let file = here.file.display();
    writeln!(
        terminal.out,
        "restored into {}\n\nnext:\n  1. {}",
        here.directory.display(),
        context.start_command(&here.file)
    )?;

    if made_here {
        writeln!(
            terminal.out,
            "  2. {program} cluster token -c {file}   prints a token for the next node"
        )?;
    }

    Ok(Exit::Ok)
}

/// Marks the time since the backup as missing in usage reports, unless the `state_dir` still has
/// its own usage files.
fn note_restore(
    backup: &mut Backup,
    label: &BackupLabel,
    (state_dir, node): (&Path, &str),
    context: &CliContext,
) {
    if context
        .world
        .disk()
        .list(&state_dir.join(usage::DIRECTORY))
        .is_ok_and(|files| !files.is_empty())
    {
        // Files with the same name may be newer there.
        let is_there = |path: &String| context.world.disk().stamp(&state_dir.join(path)).is_ok();
        return backup
            .files
            .retain(|path, _| !Path::new(path).starts_with(usage::DIRECTORY) || !is_there(path));
    }

    let path = format!("{}/{HISTORY_FILE}", usage::DIRECTORY);
    let now = unix_seconds(context.world.wall_time());
    let made = label
        .created_at
        .parse::<jiff::Timestamp>()
        .map_or(now, |time| time.as_second().try_into().unwrap_or_default());

    let of_backup = backup
        .files
        .get(&path)
        .and_then(|json| serde_json::from_slice(json).ok());

    let of_backup = of_backup.or_else(|| {
        has_directory(backup, usage::DIRECTORY).then_some(History {
            began: made,
            doubts: Vec::new(),
        })
    });
    backup.files.insert(
        path,
        json!(History::restored(of_backup, node, made, now))
            .to_string()
            .into(),
    );
}

pub(super) fn decrypt(
    content: &[u8],
    passphrase: &Secret,
) -> Result<(BackupLabel, Backup), BackupError> {
    // Version 0.1.0 and older included the byte order mark of the passphrase file in the
    // passphrase.
    let marked = || {
        Backup::decrypt(
            content,
            &Secret::new(format!("\u{feff}{}", passphrase.reveal())),
        )
    };

    Backup::decrypt(content, passphrase).or_else(|error| marked().or(Err(error)))
}

/// Whether a node has state. A damaged file counts, because the node starts all the same, and
/// nothing may overwrite it.
fn has_state(here: &ConfiguredNode, context: &CliContext) -> Result<bool, CliError> {
    match Backup::read_from(context.world.disk(), &here.directory) {
        Err(error @ StoreError::NotReadable { .. }) => Err(memory_error(error.to_string())),
        read => Ok(!read.is_ok_and(|state| state.is_empty())),
    }
}

/// Reads a backup, which may be larger than the limit for other files.
pub(super) fn read(disk: &dyn Disk, file: &Path) -> io::Result<Vec<u8>> {
    if file == Path::new(STREAM) {
        let mut content = Vec::new();
        io::stdin()
            .take(BACKUP_MAX as u64 + 1)
            .read_to_end(&mut content)?;
        return if content.len() > BACKUP_MAX {
            Err(io::ErrorKind::FileTooLarge.into())
        } else {
            Ok(content)
        };
    }

    let length = usize::try_from(disk.stamp(file)?.length)
        .ok()
        .filter(|length| *length <= BACKUP_MAX);
    let mut content = vec![0; length.ok_or(io::ErrorKind::FileTooLarge)?];
    disk.open_to_serve(&disk.real_path(file)?)?
        .0
        .read_at(0, &mut content)?;

    Ok(content)
}

/// Issues a new certificate if the one in the backup has expired or belongs to another node.
fn certify(
    directory: &Path,
    cluster: &str,
    node: &config_reader::NodeIdentity,
    context: &CliContext,
) -> Result<(), CliError> {
    let memory =
        retry_while_in_use(|| NodeStore::open_shared(context.world.disk(), Some(directory)))?;
    let signer = memory
        .region_authority(&node.region)
        .ok_or_else(|| memory_error("cannot read the region's CA".into()))?;
    let credentials = CertificateSigner::open(cluster, &signer)?
        .issue_first(&node.name, context.world.wall_time())?;
    retry_while_in_use(|| memory.keep_credentials(&credentials))
}
